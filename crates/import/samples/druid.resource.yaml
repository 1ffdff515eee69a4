# Converted from an etcd-druid Etcd resource. Review this file, then run: kubectl apply --dry-run=server -f FILE
# - Add the cluster's TLS files (cacert, cert, key). They are in the Secrets listed in spec.etcd.clientUrlTls.
# - Add the storage credentials. They are in the Secret given in spec.backup.store.secretRef.
# - Settings that were not converted: deltaSnapshotMemoryLimit, garbageCollectionPeriod, port
# - To import the existing backups, run: rekindle archive import OLD-LOCATION NEW-ARCHIVE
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
