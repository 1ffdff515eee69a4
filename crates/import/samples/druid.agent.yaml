# Converted from an etcd-druid Etcd resource. Review this file, then run: rekindle agent --config FILE --check
# - Add the cluster's TLS files (cacert, cert, key). They are in the Secrets listed in spec.etcd.clientUrlTls.
# - Add the storage credentials. They are in the Secret given in spec.backup.store.secretRef, which may also set an endpoint and a region.
# - The defragmentation schedule was not converted. Set `defragment` on the cluster to defragment members when they need it.
# - To import the existing backups, run: rekindle archive import OLD-LOCATION NEW-ARCHIVE
# - Settings that were not converted: spec.replicas, spec.selector.matchLabels.role, spec.labels.role, spec.annotations.example.com/owner, spec.priorityClassName, spec.storageClass, spec.storageCapacity, spec.sharedConfig.autoCompactionMode, spec.sharedConfig.autoCompactionRetention, spec.etcd.serverPort, spec.etcd.quota, spec.etcd.metrics, spec.etcd.heartbeatDuration, spec.etcd.defragmentationSchedule, spec.etcd.resources.requests.cpu, spec.etcd.resources.requests.memory, spec.etcd.clientUrlTls.tlsCASecretRef.name, spec.etcd.clientUrlTls.serverTLSSecretRef.name, spec.etcd.clientUrlTls.clientTLSSecretRef.name, spec.backup.port, spec.backup.resources.requests.cpu, spec.backup.resources.requests.memory, spec.backup.deltaSnapshotMemoryLimit, spec.backup.deltaSnapshotRetentionPeriod, spec.backup.garbageCollectionPeriod, spec.backup.compression.enabled, spec.backup.compression.policy, spec.backup.leaderElection.reelectionPeriod, spec.backup.leaderElection.etcdConnectionTimeout, spec.backup.store.secretRef.name
clusters:
  - name: main
    endpoints:
      - "https://etcd-main-client.shoot--one.svc:2379"
    archives:
      # Create the archive first: rekindle archive init --generate-keys one.txt --generate-keys other.txt s3://backups/etcd-main/rekindle
      - url: "s3://backups/etcd-main/rekindle"
        storage:
          # ${NAME} is read from the agent's environment. Use file:PATH to read a value from a file.
          env:
            AWS_ACCESS_KEY_ID: "${AWS_ACCESS_KEY_ID}"
            AWS_SECRET_ACCESS_KEY: "${AWS_SECRET_ACCESS_KEY}"
        prune:
          retention:
            within: 1h
            hourly: 24
            daily: 7
            weekly: 4
    capture:
      flushInterval: "300s"
      baseBackupSchedule: "0 */6 * * *"
