# Converted from an etcd-druid Etcd resource. Review this file, then run: kubectl apply --dry-run=server -f FILE
# - Add the cluster's TLS files (cacert, cert, key). They are in the Secrets listed in spec.etcd.clientUrlTls.
# - Add the storage credentials. They are in the Secret given in spec.backup.store.secretRef, which may also set an endpoint and a region.
# - To import the existing backups, run: rekindle archive import OLD-LOCATION NEW-ARCHIVE
# - Settings that were not converted: spec.replicas, spec.selector.matchLabels.role, spec.labels.role, spec.annotations.example.com/owner, spec.priorityClassName, spec.storageClass, spec.storageCapacity, spec.sharedConfig.autoCompactionMode, spec.sharedConfig.autoCompactionRetention, spec.etcd.serverPort, spec.etcd.quota, spec.etcd.metrics, spec.etcd.heartbeatDuration, spec.etcd.defragmentationSchedule, spec.etcd.resources.requests.cpu, spec.etcd.resources.requests.memory, spec.etcd.clientUrlTls.tlsCASecretRef.name, spec.etcd.clientUrlTls.serverTLSSecretRef.name, spec.etcd.clientUrlTls.clientTLSSecretRef.name, spec.backup.port, spec.backup.resources.requests.cpu, spec.backup.resources.requests.memory, spec.backup.deltaSnapshotMemoryLimit, spec.backup.deltaSnapshotRetentionPeriod, spec.backup.garbageCollectionPeriod, spec.backup.compression.enabled, spec.backup.compression.policy, spec.backup.leaderElection.reelectionPeriod, spec.backup.leaderElection.etcdConnectionTimeout, spec.backup.store.secretRef.name
apiVersion: rekindle.dev/v1alpha1
kind: EtcdBackupConfiguration
metadata:
  name: main
spec:
  etcd:
    endpoints:
      - "https://etcd-main-client.shoot--one.svc:2379"
    tlsSecretRef: {name: etcd-tls}
  capture:
    flushInterval: "300s"
    bases: "0 */6 * * *"
  encryption:
    # Public keys (age1...) used to encrypt the archive. Create at least two with age-keygen.
    recipients: []
  remoteStorage:
    s3:
      bucket: "backups"
      dir: "etcd-main/rekindle"
      # kubectl create secret generic etcd-backups --from-literal=ACCESS_KEY=... --from-literal=SECRET_KEY=...
      secretRef:
        name: "etcd-backups"
  retention:
    within: 1h
    hourly: 24
    daily: 7
    weekly: 4
