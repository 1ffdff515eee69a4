# Converted from an rke2 configuration. Review this file, then run: kubectl apply --dry-run=server -f FILE
# - The original schedule uses the host's time zone. Set timeZone if that is not UTC.
# - Set etcd-disable-snapshots: true in the original configuration, or both tools will take snapshots.
# - Settings that were not converted: etcd-s3-bucket-lookup-type, etcd-s3-retention, etcd-s3-session-token
apiVersion: rekindle.dev/v1alpha1
kind: EtcdBackupConfiguration
metadata:
  name: main
spec:
  # The operator discovers this cluster's etcd from the static pods on the control-plane nodes.
  # k3s has no static pod for etcd: on k3s, set etcd.endpoints and etcd.tlsSecretRef, and remove localStorage.
  schedule: "0 */4 * * *"
  localStorage:
    path: "/backup/rekindle"
  remoteStorage:
    s3:
      bucket: "backups"
      endpoint: "https://s3.example:9000"
      # kubectl create secret generic store-ca --from-file=ca.crt=/etc/rancher/rke2/s3-ca.crt
      caSecretRef:
        name: "store-ca"
      # kubectl create secret generic etcd-backups --from-literal=ACCESS_KEY=... --from-literal=SECRET_KEY=...
      secretRef:
        name: "etcd-backups"
  retention:
    last: 10
