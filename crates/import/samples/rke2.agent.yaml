# Converted from an rke2 configuration. Review this file, then run: rekindle agent --config FILE --check
# - Set etcd-disable-snapshots: true in the original configuration, or both tools will take snapshots.
clusters:
  - name: main
    endpoints:
      - "https://127.0.0.1:2379"
    cacert: "/var/lib/rancher/rke2/server/tls/etcd/server-ca.crt"
    cert: "/var/lib/rancher/rke2/server/tls/etcd/client.crt"
    key: "/var/lib/rancher/rke2/server/tls/etcd/client.key"
    snapshots:
      - name: snapshots
        schedule: "0 */12 * * *"
        destinations:
          - "/backup/rekindle/etcd-snapshot-%Y%m%dT%H%M%SZ.db"
        retention:
          last: 10
