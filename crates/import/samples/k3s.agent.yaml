# Converted from a k3s configuration. Review this file, then run: rekindle agent --config FILE --check
# - The paths are for k3s. On rke2, replace k3s with rke2 in each path.
# - The storage server's TLS certificate is not verified. Prefer a CA certificate in storage.cacert (operator: caSecretRef).
# - Set etcd-disable-snapshots: true in the original configuration, or both tools will take snapshots.
clusters:
  - name: main
    endpoints:
      - "https://127.0.0.1:2379"
    cacert: "/var/lib/rancher/k3s/server/tls/etcd/server-ca.crt"
    cert: "/var/lib/rancher/k3s/server/tls/etcd/client.crt"
    key: "/var/lib/rancher/k3s/server/tls/etcd/client.key"
    snapshots:
      - name: snapshots
        schedule: "*/30 * * * *"
        destinations:
          - "/var/lib/rancher/k3s/server/db/snapshots/rekindle/etcd-snapshot-%Y%m%dT%H%M%SZ.db"
          - "s3://backups/one/etcd-snapshot-%Y%m%dT%H%M%SZ.db"
        storage:
          endpointUrl: "https://minio:9000"
          skipTlsVerify: true
          # ${NAME} is read from the agent's environment. Use file:PATH to read a value from a file.
          env:
            AWS_ACCESS_KEY_ID: "${AWS_ACCESS_KEY_ID}"
            AWS_SECRET_ACCESS_KEY: "${AWS_SECRET_ACCESS_KEY}"
        retention:
          last: 72
