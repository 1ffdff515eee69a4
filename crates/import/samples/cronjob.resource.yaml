# Converted from a CronJob. Review this file, then run: kubectl apply --dry-run=server -f FILE
# - Dates in file names are in UTC.
# - Variables that were not converted: ETCDCTL_DIAL_TIMEOUT
# - Commands that were not converted (use `destinations` for uploads, or remoteStorage with the operator, and `retention` to delete old snapshots): find
# - Settings that were not converted: spec.concurrencyPolicy, spec.successfulJobsHistoryLimit, spec.jobTemplate.spec.template.spec.hostNetwork, spec.jobTemplate.spec.template.spec.restartPolicy, spec.jobTemplate.spec.template.spec.nodeSelector.node-role.kubernetes.io/control-plane, spec.jobTemplate.spec.template.spec.tolerations[0].operator, spec.jobTemplate.spec.template.spec.containers[0].image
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
    path: "/srv/etcd"
