# Converted from etcdbrctl flags. Review this file, then run: kubectl apply --dry-run=server -f FILE
# - Settings that were not converted: --delta-snapshot-memory-limit, --garbage-collection-period, --compress-snapshots, --compression-policy, --defragmentation-schedule, --data-dir, --etcd-connection-timeout, --insecure-transport, --etcd-username, --etcd-password
# - Set the storage endpoint to the value of ECS_ENDPOINT or OCS_ENDPOINT.
# - To import the existing backups, run: rekindle archive import OLD-LOCATION NEW-ARCHIVE
apiVersion: rekindle.dev/v1alpha1
kind: EtcdBackupConfiguration
metadata:
  name: main
spec:
  etcd:
    endpoints:
      - "https://10.0.0.1:2379"
      - "https://10.0.0.2:2379"
    # kubectl create secret generic etcd-tls --from-file=ca.crt=/etc/etcd/ca.crt --from-file=tls.crt=/etc/etcd/client.crt --from-file=tls.key=/etc/etcd/client.key
    tlsSecretRef: {name: etcd-tls}
  capture:
    flushInterval: "20s"
    bases: "0 */1 * * *"
  encryption:
    # Public keys (age1...) used to encrypt the archive. Create at least two with age-keygen.
    recipients: []
  remoteStorage:
    s3:
      bucket: "backups"
      dir: "one/rekindle"
      # kubectl create secret generic etcd-backups --from-literal=ACCESS_KEY=... --from-literal=SECRET_KEY=...
      secretRef:
        name: "etcd-backups"
  retention:
    last: 10
