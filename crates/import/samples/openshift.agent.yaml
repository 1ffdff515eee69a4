# Converted from an OpenShift Backup resource. Review this file, then run: rekindle agent --config FILE --check
# - Replace NODE with the name of this control-plane node. Each node needs its own configuration file.
# - The PersistentVolumeClaim etcd-backup is not mounted. Set a directory or a bucket as the destination.
clusters:
  - name: main
    endpoints:
      - "https://localhost:2379"
    cacert: "/etc/kubernetes/static-pod-resources/etcd-certs/configmaps/etcd-all-bundles/server-ca-bundle.crt"
    cert: "/etc/kubernetes/static-pod-resources/etcd-certs/secrets/etcd-all-certs/etcd-peer-NODE.crt"
    key: "/etc/kubernetes/static-pod-resources/etcd-certs/secrets/etcd-all-certs/etcd-peer-NODE.key"
    snapshots:
      - name: snapshots
        schedule: "20 4 * * *"
        timeZone: "UTC"
        destinations:
          - "/var/lib/etcd-backup/snapshot-%Y%m%dT%H%M%SZ.db"
        retention:
          last: 5
