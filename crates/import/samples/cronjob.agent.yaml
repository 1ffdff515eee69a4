# Converted from a CronJob. Review this file, then run: rekindle agent --config FILE --check
# - Dates in file names are in UTC.
# - Variables that were not converted: ETCDCTL_DIAL_TIMEOUT
# - Commands that were not converted (use `destinations` for uploads, or remoteStorage with the operator, and `retention` to delete old snapshots): find
# - Settings that were not converted: spec.concurrencyPolicy, spec.successfulJobsHistoryLimit, spec.jobTemplate.spec.template.spec.hostNetwork, spec.jobTemplate.spec.template.spec.restartPolicy, spec.jobTemplate.spec.template.spec.nodeSelector.node-role.kubernetes.io/control-plane, spec.jobTemplate.spec.template.spec.tolerations[0].operator, spec.jobTemplate.spec.template.spec.containers[0].image
clusters:
  - name: main
    endpoints:
      - "https://127.0.0.1:2379"
    cacert: "/etc/kubernetes/pki/etcd/ca.crt"
    cert: "/etc/kubernetes/pki/etcd/client.crt"
    key: "/etc/kubernetes/pki/etcd/client.key"
    snapshots:
      - name: snapshots
        schedule: "0 */6 * * *"
        timeZone: "Europe/Berlin"
        destinations:
          - "/srv/etcd/etcd-%Y-%m-%d_%H-%M.db"
