# Objects whose resource or API version is specific to Kubernetes 1.37.
apiVersion: certificates.k8s.io/v1beta1
kind: PodCertificateRequest
metadata: {name: web-1, namespace: shop}
spec:
  signerName: shop.example/pods
  podName: web-1
  podUID: pod-1
  serviceAccountName: robot
  serviceAccountUID: robot-1
  nodeName: node-1
  nodeUID: node-1
  maxExpirationSeconds: 86400
  pkixPublicKey: PUBLIC-KEY
  proofOfPossession: PROOF
---
apiVersion: storagemigration.k8s.io/v1
kind: StorageVersionMigration
metadata: {name: migration}
spec: {resource: {group: apps, resource: deployments}}
---
apiVersion: scheduling.k8s.io/v1beta1
kind: Workload
metadata: {name: training, namespace: shop}
spec: {podGroupTemplates: [{name: workers, schedulingPolicy: {gang: {minCount: 2}}}]}
---
apiVersion: scheduling.k8s.io/v1beta1
kind: PodGroup
metadata: {name: workers, namespace: shop}
spec: {workloadRef: {workloadName: training, templateName: workers}, schedulingPolicy: {gang: {minCount: 2}}}
---
apiVersion: scheduling.k8s.io/v1alpha3
kind: CompositePodGroup
metadata: {name: all, namespace: shop}
spec: {workloadRef: {workloadName: training, templateName: all}, schedulingPolicy: {gang: {minGroupCount: 1}}}
---
apiVersion: lifecycle.k8s.io/v1alpha1
kind: EvictionRequest
metadata: {name: web-1, namespace: shop}
spec: {target: {pod: {name: web-1, uid: 00000000-0000-4000-8000-000000000001}}, requester: shop.example/drainer, intent: Eviction}
---
apiVersion: lifecycle.k8s.io/v1alpha1
kind: Eviction
metadata: {name: web-1, namespace: shop}
spec: {target: {pod: {name: web-1, uid: 00000000-0000-4000-8000-000000000001}}}
---
apiVersion: resource.k8s.io/v1alpha3
kind: ResourcePoolStatusRequest
metadata: {name: gpus}
spec: {driver: gpu.example}
