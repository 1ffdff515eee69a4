# Converted from an Alauda EtcdBackupConfiguration. Review this file, then run: kubectl apply --dry-run=server -f FILE
# - The storage server's TLS certificate is not verified. Prefer a CA certificate in storage.cacert (operator: caSecretRef).
apiVersion: rekindle.dev/v1alpha1
kind: EtcdBackupConfiguration
metadata:
  name: main
spec:
  # The operator discovers this cluster's etcd from the static pods on the control-plane nodes.
  # k3s has no static pod for etcd: on k3s, set etcd.endpoints and etcd.tlsSecretRef, and remove localStorage.
  paused: true # the original EtcdBackupConfiguration was paused
  schedule: "0 0 * * *"
  localStorage:
    path: "/cpaas"
    ttl: 7776000
  remoteStorage:
    s3:
      bucket: "backups"
      dir: "one"
      endpoint: "https://minio:9000"
      skipTLSVerify: true
      secretRef:
        name: "s3"
