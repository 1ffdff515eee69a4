# Converted from a k3s configuration. Review this file, then run: rekindle agent --config FILE --check
# - The paths are for k3s. On rke2, replace k3s with rke2 in each path.
# - The storage server's TLS certificate is not verified. Prefer a CA certificate in storage.cacert (operator: caSecretRef).
# - The original schedule uses the host's time zone. Set timeZone if that is not UTC.
# - Set etcd-disable-snapshots: true in the original configuration, or both tools will take snapshots.
# - Settings that were not converted: cluster-init, tls-san, etcd-s3-access-key, etcd-s3-secret-key, etcd-s3-proxy, etcd-s3-timeout, etcd-snapshot-compress, token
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
          - "/var/lib/rancher/k3s/server/db/snapshots/rekindle/half-hourly-%Y%m%dT%H%M%SZ.db"
          - "s3://backups/one/half-hourly-%Y%m%dT%H%M%SZ.db"
        storage:
          endpointUrl: "https://minio:9000"
          region: "eu-west-1"
          skipTlsVerify: true
          # ${NAME} is read from the agent's environment. Use file:PATH to read a value from a file.
          env:
            AWS_ACCESS_KEY_ID: "${AWS_ACCESS_KEY_ID}"
            AWS_SECRET_ACCESS_KEY: "${AWS_SECRET_ACCESS_KEY}"
        retention:
          last: 72
