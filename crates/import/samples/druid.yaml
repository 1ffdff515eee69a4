apiVersion: druid.gardener.cloud/v1alpha1
kind: Etcd
metadata:
  name: etcd-main
  namespace: shoot--one
spec:
  replicas: 3
  selector: {matchLabels: {role: main}}
  labels: {role: main}
  annotations: {example.com/owner: platform}
  priorityClassName: control-plane
  storageClass: fast
  storageCapacity: 25Gi
  sharedConfig: {autoCompactionMode: periodic, autoCompactionRetention: 1h}
  etcd:
    clientPort: 2379
    serverPort: 2380
    quota: 4Gi
    metrics: extensive
    heartbeatDuration: 15s
    defragmentationSchedule: "30 2 * * 0"
    resources: {requests: {cpu: 300m, memory: 1Gi}}
    clientUrlTls:
      tlsCASecretRef: {name: etcd-ca}
      serverTLSSecretRef: {name: etcd-server}
      clientTLSSecretRef: {name: etcd-client}
  backup:
    port: 8080
    resources: {requests: {cpu: 50m, memory: 256Mi}}
    fullSnapshotSchedule: "0 */6 * * *"
    deltaSnapshotPeriod: 300s
    deltaSnapshotMemoryLimit: 1Gi
    deltaSnapshotRetentionPeriod: 48h
    garbageCollectionPolicy: Exponential
    garbageCollectionPeriod: 43200s
    compression: {enabled: true, policy: gzip}
    leaderElection: {reelectionPeriod: 5s, etcdConnectionTimeout: 5s}
    store:
      container: backups
      prefix: etcd-main
      provider: aws
      secretRef:
        name: backup-credentials
