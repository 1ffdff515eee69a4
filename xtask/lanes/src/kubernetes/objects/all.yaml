# One object of every stored resource that the API server does not create itself.
# `cargo xtask kubernetes-objects` and `cargo xtask put-back` create these. Namespaced objects are in `shop`.
# Objects specific to one minor version are in the files next to this one.
apiVersion: v1
kind: Namespace
metadata: {name: shop, labels: {team: "7", note: "yes"}}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: settings
  namespace: shop
  annotations: {motd: "a line that is long enough to be broken somewhere by whoever prints it: it's over a hundred characters"}
data:
  app.yaml: |
    listen: 0.0.0.0:8080
    debug: no
  empty: ""
  number: "0123"
  tabs: "a\tb\nc"
  trailing: "space \n"
  10.conf: a
  9.conf: b
binaryData: {blob: AAEC/w==}
---
apiVersion: v1
kind: Secret
metadata: {name: db, namespace: shop}
type: kubernetes.io/basic-auth
stringData: {username: admin, password: "correct horse"}
immutable: true
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: robot, namespace: shop}
automountServiceAccountToken: false
imagePullSecrets: [{name: registry}]
---
apiVersion: v1
kind: LimitRange
metadata: {name: limits, namespace: shop}
spec: {limits: [{type: Container, default: {cpu: 500m, memory: 1Gi}, max: {cpu: "2", memory: 2e9}}]}
---
apiVersion: v1
kind: ResourceQuota
metadata: {name: quota, namespace: shop}
spec: {hard: {pods: "100", requests.memory: 1.5Ti}, scopeSelector: {matchExpressions: [{scopeName: PriorityClass, operator: Exists}]}}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: disk}
spec:
  capacity: {storage: 10Gi}
  accessModes: [ReadWriteOnce]
  hostPath: {path: /data, type: Directory}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: disk, operator: In, values: [ssd]}]}]}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data, namespace: shop}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}, storageClassName: ""}
---
apiVersion: v1
kind: Node
metadata: {name: node-1}
spec: {podCIDR: 10.1.0.0/24, podCIDRs: [10.1.0.0/24], taints: [{key: dedicated, effect: NoSchedule}]}
status: {capacity: {cpu: "4", memory: 8Gi}, nodeInfo: {kernelVersion: "6.1", osImage: x, architecture: amd64}}
---
apiVersion: v1
kind: Pod
metadata: {name: web-1, namespace: shop, labels: {app: web}, finalizers: [shop.example/keep]}
spec:
  serviceAccountName: robot
  terminationGracePeriodSeconds: 5
  securityContext: {runAsUser: 1000, fsGroup: 0, supplementalGroups: [1, 2], sysctls: [{name: kernel.shm_rmid_forced, value: "0"}]}
  affinity: {podAntiAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [{weight: 1, podAffinityTerm: {topologyKey: zone, labelSelector: {matchLabels: {app: web}}}}]}}
  topologySpreadConstraints: [{maxSkew: 1, topologyKey: zone, whenUnsatisfiable: ScheduleAnyway}]
  initContainers: [{name: init, image: busybox, restartPolicy: Always}]
  containers:
  - name: web
    image: nginx:1.27
    command: [nginx, -g, "daemon off;"]
    args: [--]
    ports: [{containerPort: 80, name: http}]
    env:
    - {name: A, value: ""}
    - {name: B, valueFrom: {secretKeyRef: {name: db, key: password, optional: false}}}
    - {name: C, valueFrom: {resourceFieldRef: {resource: limits.cpu, divisor: 1m}}}
    resources: {limits: {cpu: 1500m, memory: 128Mi, ephemeral-storage: 1e9}, requests: {cpu: 0.1}}
    livenessProbe: {httpGet: {path: /, port: http, httpHeaders: [{name: X, value: "1"}]}, periodSeconds: 5}
    readinessProbe: {tcpSocket: {port: 80}}
    startupProbe: {grpc: {port: 80}}
    lifecycle: {preStop: {sleep: {seconds: 1}}}
    securityContext: {capabilities: {drop: [ALL]}, readOnlyRootFilesystem: true}
    volumeMounts: [{name: all, mountPath: /all}, {name: tmp, mountPath: /tmp}]
  volumes:
  - {name: tmp, emptyDir: {sizeLimit: 1Gi}}
  - name: all
    projected:
      sources:
      - {configMap: {name: settings, items: [{key: app.yaml, path: a, mode: 256}]}}
      - {downwardAPI: {items: [{path: labels, fieldRef: {fieldPath: metadata.labels}}]}}
      - {serviceAccountToken: {path: token, expirationSeconds: 3600}}
  - name: claim
    ephemeral: {volumeClaimTemplate: {spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}}
  tolerations: [{operator: Exists, tolerationSeconds: 30, effect: NoExecute}]
---
apiVersion: v1
kind: PodTemplate
metadata: {name: template, namespace: shop}
template: {metadata: {labels: {a: b}}, spec: {containers: [{name: c, image: i}]}}
---
apiVersion: v1
kind: ReplicationController
metadata: {name: old, namespace: shop}
spec: {replicas: 0, selector: {app: old}, template: {metadata: {labels: {app: old}}, spec: {containers: [{name: c, image: i}]}}}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop}
spec: {selector: {app: web}, ports: [{name: http, port: 80, targetPort: http}, {name: dns, port: 53, protocol: UDP, targetPort: 5353}], sessionAffinity: ClientIP}
---
apiVersion: v1
kind: Endpoints
metadata: {name: outside, namespace: shop}
subsets: [{addresses: [{ip: 192.0.2.1, hostname: a}], notReadyAddresses: [{ip: 192.0.2.2}], ports: [{port: 5432}]}]
---
apiVersion: v1
kind: Event
metadata: {name: web.1, namespace: shop}
involvedObject: {kind: Pod, namespace: shop, name: web-1}
reason: Started
message: "container started\n"
type: Normal
count: 3
firstTimestamp: 2026-11-20T10:00:00Z
lastTimestamp: 2026-11-20T10:05:00Z
source: {component: kubelet, host: node-1}
---
apiVersion: events.k8s.io/v1
kind: Event
metadata: {name: web.2, namespace: shop}
eventTime: 2026-11-20T10:00:00.123456Z
reportingController: shop.example/c
reportingInstance: c-1
action: Start
reason: Started
type: Warning
regarding: {kind: Pod, namespace: shop, name: web-1}
series: {count: 2, lastObservedTime: 2026-11-20T10:00:01.500000Z}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: shop, labels: {app: web}}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  strategy: {rollingUpdate: {maxSurge: 25%, maxUnavailable: 1}}
  template:
    metadata: {labels: {app: web}, annotations: {at: "2026-11-20"}}
    spec: {containers: [{name: web, image: nginx, envFrom: [{configMapRef: {name: settings}, prefix: S_}]}]}
---
apiVersion: apps/v1
kind: ReplicaSet
metadata: {name: web-abc, namespace: shop}
spec: {replicas: 1, selector: {matchExpressions: [{key: app, operator: In, values: [rs]}]}, template: {metadata: {labels: {app: rs}}, spec: {containers: [{name: c, image: i}]}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db, namespace: shop}
spec:
  serviceName: db
  selector: {matchLabels: {app: db}}
  template: {metadata: {labels: {app: db}}, spec: {containers: [{name: c, image: i}]}}
  volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: agent, namespace: shop}
spec: {selector: {matchLabels: {app: agent}}, template: {metadata: {labels: {app: agent}}, spec: {hostNetwork: true, containers: [{name: c, image: i}]}}}
---
apiVersion: apps/v1
kind: ControllerRevision
metadata: {name: db-1, namespace: shop}
revision: 1
data: {spec: {template: {a: [1, 2.5, null], "$patch": replace}}}
---
apiVersion: batch/v1
kind: Job
metadata: {name: once, namespace: shop}
spec:
  completions: 2
  completionMode: Indexed
  podFailurePolicy: {rules: [{action: Ignore, onPodConditions: [{type: DisruptionTarget, status: "True"}]}, {action: FailJob, onExitCodes: {operator: In, values: [1, 2]}}]}
  template: {spec: {restartPolicy: Never, containers: [{name: c, image: i}]}}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: nightly, namespace: shop}
spec: {schedule: "0 3 * * *", timeZone: Europe/Berlin, suspend: true, jobTemplate: {spec: {template: {spec: {restartPolicy: OnFailure, containers: [{name: c, image: i}]}}}}}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: web, namespace: shop}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}
  maxReplicas: 5
  behavior: {scaleDown: {stabilizationWindowSeconds: 0, policies: [{type: Percent, value: 10, periodSeconds: 60}]}}
  metrics: [{type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 60}}}, {type: Pods, pods: {metric: {name: rps}, target: {type: AverageValue, averageValue: 100500m}}}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: web, namespace: shop}
spec: {minAvailable: 50%, selector: {matchLabels: {app: web}}}
---
apiVersion: coordination.k8s.io/v1
kind: Lease
metadata: {name: leader, namespace: shop}
spec: {holderIdentity: a, leaseDurationSeconds: 15, renewTime: 2026-11-20T10:00:00.000001Z}
---
apiVersion: coordination.k8s.io/v1beta1
kind: LeaseCandidate
metadata: {name: candidate, namespace: shop}
spec: {leaseName: leader, binaryVersion: 1.34.0, emulationVersion: 1.34.0, strategy: OldestEmulationVersion, renewTime: 2026-11-20T10:00:00.000000Z}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: web-1, namespace: shop}
addressType: IPv4
endpoints: [{addresses: [192.0.2.3], conditions: {ready: true, serving: false}, zone: a, hints: {forZones: [{name: a}]}}]
ports: [{port: 80, name: http}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web, namespace: shop}
spec:
  ingressClassName: nginx
  tls: [{hosts: [shop.example], secretName: tls}]
  rules: [{host: shop.example, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny, namespace: shop}
spec: {podSelector: {}, policyTypes: [Ingress, Egress], egress: [{ports: [{port: 1000, endPort: 2000}, {port: http}], to: [{ipBlock: {cidr: 10.0.0.0/8, except: [10.1.0.0/16]}}]}]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: reader, namespace: shop}
rules: [{apiGroups: [""], resources: [pods], verbs: [get, list], resourceNames: [a]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: readers, namespace: shop}
subjects: [{kind: ServiceAccount, name: robot, namespace: shop}]
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: reader}
---
apiVersion: resource.k8s.io/v1
kind: ResourceClaim
metadata: {name: gpu, namespace: shop}
spec: {devices: {requests: [{name: gpu, exactly: {deviceClassName: gpu, count: 2, selectors: [{cel: {expression: "device.driver == 'x'"}}]}}], config: [{requests: [gpu], opaque: {driver: gpu.example, parameters: {apiVersion: v1, kind: P, mode: fast}}}]}}
---
apiVersion: resource.k8s.io/v1
kind: ResourceClaimTemplate
metadata: {name: gpu, namespace: shop}
spec: {metadata: {labels: {a: b}}, spec: {devices: {requests: [{name: gpu, firstAvailable: [{name: big, deviceClassName: gpu}]}]}}}
---
apiVersion: storage.k8s.io/v1
kind: CSIStorageCapacity
metadata: {name: pool, namespace: shop}
storageClassName: fast
capacity: 100Gi
nodeTopology: {matchLabels: {zone: a}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: shop-admin}
aggregationRule: {clusterRoleSelectors: [{matchLabels: {shop: "true"}}]}
rules: []
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: shop-admins}
subjects: [{kind: Group, name: shop, apiGroup: rbac.authorization.k8s.io}]
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: shop-admin}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: policy}
spec:
  failurePolicy: Ignore
  matchConstraints: {resourceRules: [{apiGroups: [shop.example], apiVersions: [v9], operations: [CREATE], resources: [nothings]}]}
  validations: [{expression: "object.spec.replicas <= 5", messageExpression: "'too many'"}]
  variables: [{name: v, expression: "1 + 1"}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: binding}
spec: {policyName: policy, validationActions: [Deny], matchResources: {namespaceSelector: {matchLabels: {a: b}}}}
---
apiVersion: admissionregistration.k8s.io/v1beta1
kind: MutatingAdmissionPolicy
metadata: {name: policy}
spec:
  failurePolicy: Ignore
  reinvocationPolicy: Never
  matchConstraints: {resourceRules: [{apiGroups: [shop.example], apiVersions: [v9], operations: [CREATE], resources: [nothings]}]}
  mutations: [{patchType: JSONPatch, jsonPatch: {expression: "[JSONPatch{op: 'remove', path: '/a'}]"}}]
---
apiVersion: admissionregistration.k8s.io/v1beta1
kind: MutatingAdmissionPolicyBinding
metadata: {name: binding}
spec: {policyName: policy}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: hooks}
webhooks:
- name: a.shop.example
  admissionReviewVersions: [v1]
  sideEffects: None
  failurePolicy: Ignore
  clientConfig: {service: {name: web, namespace: shop, path: /}, caBundle: ""}
  rules: [{apiGroups: [shop.example], apiVersions: [v9], operations: ["*"], resources: [nothings]}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata: {name: hooks}
webhooks: [{name: a.shop.example, admissionReviewVersions: [v1], sideEffects: None, failurePolicy: Ignore, clientConfig: {url: "https://127.0.0.1/"}, rules: []}]
---
apiVersion: certificates.k8s.io/v1beta1
kind: ClusterTrustBundle
metadata: {name: bundle}
spec: {trustBundle: CERTIFICATE}
---
apiVersion: certificates.k8s.io/v1
kind: CertificateSigningRequest
metadata: {name: robot}
spec: {signerName: shop.example/robots, usages: [client auth], expirationSeconds: 3600, request: REQUEST}
---
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: FlowSchema
metadata: {name: shop}
spec: {matchingPrecedence: 500, priorityLevelConfiguration: {name: shop}, distinguisherMethod: {type: ByUser}, rules: [{subjects: [{kind: Group, group: {name: shop}}], nonResourceRules: [{verbs: [get], nonResourceURLs: [/x]}]}]}
---
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: PriorityLevelConfiguration
metadata: {name: shop}
spec: {type: Limited, limited: {nominalConcurrencyShares: 0, lendablePercent: 0, limitResponse: {type: Queue, queuing: {queues: 4, handSize: 2, queueLengthLimit: 5}}}}
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: nginx}
spec: {controller: shop.example/c, parameters: {kind: P, name: p, apiGroup: shop.example, scope: Cluster}}
---
apiVersion: node.k8s.io/v1
kind: RuntimeClass
metadata: {name: sandboxed}
handler: runsc
overhead: {podFixed: {memory: 64Mi}}
scheduling: {nodeSelector: {sandbox: "1"}}
---
apiVersion: resource.k8s.io/v1
kind: DeviceClass
metadata: {name: gpu}
spec: {selectors: [{cel: {expression: "device.driver == 'gpu.example'"}}]}
---
apiVersion: resource.k8s.io/v1
kind: ResourceSlice
metadata: {name: gpus}
spec:
  driver: gpu.example
  nodeName: node-1
  pool: {name: p, generation: 1, resourceSliceCount: 1}
  devices: [{name: gpu-0, attributes: {model: {string: x}, ok: {bool: true}, count: {int: 0}, firmware: {version: 1.0.0}}, capacity: {memory: {value: 80Gi}}}]
---
apiVersion: resource.k8s.io/v1alpha3
kind: DeviceTaintRule
metadata: {name: broken}
spec: {deviceSelector: {driver: gpu.example}, taint: {key: broken, effect: NoSchedule}}
---
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata: {name: low}
value: -5
description: "null"
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: fast}
provisioner: shop.example/disks
parameters: {type: ssd}
allowedTopologies: [{matchLabelExpressions: [{key: zone, values: [a]}]}]
---
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: disks.shop.example}
spec: {attachRequired: false, tokenRequests: [{audience: "", expirationSeconds: 3600}]}
---
apiVersion: storage.k8s.io/v1
kind: CSINode
metadata: {name: node-1}
spec: {drivers: [{name: disks.shop.example, nodeID: "1", topologyKeys: [zone], allocatable: {count: 0}}]}
---
apiVersion: storage.k8s.io/v1
kind: VolumeAttachment
metadata: {name: attached}
spec: {attacher: disks.shop.example, nodeName: node-1, source: {persistentVolumeName: disk}}
---
apiVersion: storage.k8s.io/v1
kind: VolumeAttributesClass
metadata: {name: gold}
driverName: disks.shop.example
parameters: {iops: "1000"}
---
apiVersion: internal.apiserver.k8s.io/v1alpha1
kind: StorageVersion
metadata: {name: shop.example.widgets}
spec: {}
---
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v1.metrics.shop.example}
spec: {group: metrics.shop.example, version: v1, groupPriorityMinimum: 100, versionPriority: 100}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.shop.example}
spec:
  group: shop.example
  names: {kind: Widget, plural: widgets, singular: widget, shortNames: [wd]}
  scope: Namespaced
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}, scale: {specReplicasPath: .spec.replicas, statusReplicasPath: .status.replicas}}
    additionalPrinterColumns: [{name: Size, type: number, jsonPath: .spec.size}]
    schema:
      openAPIV3Schema:
        type: object
        description: "A widget: what the shop sells, described at such a length that the text has to be broken into several lines when it is printed."
        properties:
          spec:
            type: object
            required: [size]
            x-kubernetes-validations: [{rule: "self.size >= 0.5", message: "too small"}]
            properties:
              size: {type: number, minimum: 0.5, maximum: 100, default: 1.5}
              replicas: {type: integer, format: int32}
              port: {x-kubernetes-int-or-string: true, anyOf: [{type: integer}, {type: string}]}
              colours: {type: array, items: {type: string, enum: [red, "null", "1"]}, x-kubernetes-list-type: set}
              labels: {type: object, additionalProperties: {type: string}}
              free: {type: object, x-kubernetes-preserve-unknown-fields: true}
          status: {type: object, x-kubernetes-preserve-unknown-fields: true}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: planets.shop.example}
spec:
  group: shop.example
  names: {kind: Planet, plural: planets}
  scope: Cluster
  versions: [{name: v1beta1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: orders.sales.shop.example}
spec:
  group: sales.shop.example
  names: {kind: Order, plural: orders}
  scope: Namespaced
  versions: [{name: v2, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]
