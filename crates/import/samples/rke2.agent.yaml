# Converted from an rke2 configuration. Review this file, then run: rekindle agent --config FILE --check
# - The original schedule uses the host's time zone. Set timeZone if that is not UTC.
# - Set etcd-disable-snapshots: true in the original configuration, or both tools will take snapshots.
# - Settings that were not converted: etcd-s3-bucket-lookup-type, etcd-s3-retention, etcd-s3-session-token
clusters:
  - name: main
    endpoints:
      - "https://127.0.0.1:2379"
    cacert: "/data/rke2/server/tls/etcd/server-ca.crt"
    cert: "/data/rke2/server/tls/etcd/client.crt"
    key: "/data/rke2/server/tls/etcd/client.key"
    snapshots:
      - name: snapshots
        schedule: "0 */4 * * *"
        destinations:
          - "/backup/rekindle/etcd-snapshot-%Y%m%dT%H%M%SZ.db"
          - "s3://backups/etcd-snapshot-%Y%m%dT%H%M%SZ.db"
        storage:
          endpointUrl: "https://s3.example:9000"
          cacert: "/etc/rancher/rke2/s3-ca.crt"
          # ${NAME} is read from the agent's environment. Use file:PATH to read a value from a file.
          env:
            AWS_ACCESS_KEY_ID: "${AWS_ACCESS_KEY_ID}"
            AWS_SECRET_ACCESS_KEY: "${AWS_SECRET_ACCESS_KEY}"
        retention:
          last: 10
