# Converted from a CronJob. Review this file, then run: kubectl apply --dry-run=server -f FILE
# - Commands that run after the snapshot were not converted. Use `destinations` for uploads (operator: remoteStorage) and `retention` to delete old snapshots.
# - The paths refer to the CronJob's container. Replace them with paths on the host.
apiVersion: rekindle.dev/v1alpha1
kind: EtcdBackupConfiguration
metadata:
  name: main
spec:
  # The operator discovers this cluster's etcd from the static pods on the control-plane nodes.
  # k3s has no static pod for etcd: on k3s, set etcd.endpoints and etcd.tlsSecretRef, and remove localStorage.
  schedule: "0 */6 * * *"
  timeZone: "Europe/Berlin"
  localStorage:
    path: "/backup"
