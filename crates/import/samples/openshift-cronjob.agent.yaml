# Converted from an OpenShift backup CronJob. Review this file, then run: rekindle agent --config FILE --check
# - Replace NODE with the name of this control-plane node. Each node needs its own configuration file.
# - The commands around cluster-backup.sh were not converted. Check the destination, and set `retention` to delete old snapshots.
# - cluster-backup.sh also saves the static pod resources, which a restore needs. A snapshot does not contain them: see docs/host-files.md.
# - Settings that were not converted: spec.concurrencyPolicy, spec.jobTemplate.spec.backoffLimit, spec.jobTemplate.spec.template.spec.serviceAccountName, spec.jobTemplate.spec.template.spec.restartPolicy, spec.jobTemplate.spec.template.spec.containers[0].name, spec.jobTemplate.spec.template.spec.containers[0].image, spec.jobTemplate.spec.template.spec.containers[0].command, spec.jobTemplate.spec.template.spec.containers[0].args
clusters:
  - name: main
    endpoints:
      - "https://localhost:2379"
    cacert: "/etc/kubernetes/static-pod-resources/etcd-certs/configmaps/etcd-all-bundles/server-ca-bundle.crt"
    cert: "/etc/kubernetes/static-pod-resources/etcd-certs/secrets/etcd-all-certs/etcd-peer-NODE.crt"
    key: "/etc/kubernetes/static-pod-resources/etcd-certs/secrets/etcd-all-certs/etcd-peer-NODE.key"
    snapshots:
      - name: snapshots
        schedule: "40 1 * * *"
        destinations:
          - "/home/core/nightly/rekindle/snapshot-%Y%m%dT%H%M%SZ.db"
