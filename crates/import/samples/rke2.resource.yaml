# Converted from an rke2 configuration. Review this file, then run: kubectl apply --dry-run=server -f FILE
# - Set etcd-disable-snapshots: true in the original configuration, or both tools will take snapshots.
apiVersion: rekindle.dev/v1alpha1
kind: EtcdBackupConfiguration
metadata:
  name: main
spec:
  # The operator discovers this cluster's etcd from the static pods on the control-plane nodes.
  # k3s has no static pod for etcd: on k3s, set etcd.endpoints and etcd.tlsSecretRef, and remove localStorage.
  schedule: "0 */12 * * *"
  localStorage:
    path: "/backup/rekindle"
  retention:
    last: 10
