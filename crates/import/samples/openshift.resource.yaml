# Converted from an OpenShift Backup resource. Review this file, then run: kubectl apply --dry-run=server -f FILE
# - The PersistentVolumeClaim etcd-backup is not mounted. Set a directory or a bucket as the destination.
apiVersion: rekindle.dev/v1alpha1
kind: EtcdBackupConfiguration
metadata:
  name: main
spec:
  # The operator discovers this cluster's etcd from the static pods on the control-plane nodes.
  # k3s has no static pod for etcd: on k3s, set etcd.endpoints and etcd.tlsSecretRef, and remove localStorage.
  schedule: "20 4 * * *"
  timeZone: "UTC"
  localStorage:
    path: "/var/lib/etcd-backup"
  retention:
    last: 5
