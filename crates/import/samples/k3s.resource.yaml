# Converted from a k3s configuration. Review this file, then run: kubectl apply --dry-run=server -f FILE
# - The storage server's TLS certificate is not verified. Prefer a CA certificate in storage.cacert (operator: caSecretRef).
# - The original schedule uses the host's time zone. Set timeZone if that is not UTC.
# - Set etcd-disable-snapshots: true in the original configuration, or both tools will take snapshots.
# - Settings that were not converted: cluster-init, tls-san, etcd-s3-access-key, etcd-s3-secret-key, etcd-s3-proxy, etcd-s3-timeout, etcd-snapshot-compress, token
apiVersion: rekindle.dev/v1alpha1
kind: EtcdBackupConfiguration
metadata:
  name: main
spec:
  # The operator discovers this cluster's etcd from the static pods on the control-plane nodes.
  # k3s has no static pod for etcd: on k3s, set etcd.endpoints and etcd.tlsSecretRef, and remove localStorage.
  schedule: "*/30 * * * *"
  localStorage:
    path: "/var/lib/rancher/k3s/server/db/snapshots/rekindle"
  remoteStorage:
    s3:
      bucket: "backups"
      dir: "one"
      endpoint: "https://minio:9000"
      region: "eu-west-1"
      skipTLSVerify: true
      # kubectl create secret generic etcd-backups --from-literal=ACCESS_KEY=... --from-literal=SECRET_KEY=...
      secretRef:
        name: "etcd-backups"
  retention:
    last: 72
