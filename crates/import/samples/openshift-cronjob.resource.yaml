# Converted from an OpenShift backup CronJob. Review this file, then run: kubectl apply --dry-run=server -f FILE
# - The commands around cluster-backup.sh were not converted. Check the destination, and set `retention` to delete old snapshots.
# - cluster-backup.sh also saves the static pod resources, which a restore needs. A snapshot does not contain them: see docs/host-files.md.
# - Settings that were not converted: spec.concurrencyPolicy, spec.jobTemplate.spec.backoffLimit, spec.jobTemplate.spec.template.spec.serviceAccountName, spec.jobTemplate.spec.template.spec.restartPolicy, spec.jobTemplate.spec.template.spec.containers[0].name, spec.jobTemplate.spec.template.spec.containers[0].image, spec.jobTemplate.spec.template.spec.containers[0].command, spec.jobTemplate.spec.template.spec.containers[0].args
apiVersion: rekindle.dev/v1alpha1
kind: EtcdBackupConfiguration
metadata:
  name: main
spec:
  # The operator discovers this cluster's etcd from the static pods on the control-plane nodes.
  # k3s has no static pod for etcd: on k3s, set etcd.endpoints and etcd.tlsSecretRef, and remove localStorage.
  schedule: "40 1 * * *"
  localStorage:
    path: "/home/core/nightly/rekindle"
