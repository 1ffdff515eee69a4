# A kubeadm control-plane node. Use the same file on every node: endpoints and certificates are read from the local etcd manifest.
# Under systemd, the agent needs access to files that only root can read. See dist/systemd/rekindle.service.
# The nodes have no private key. Run prune, a daily verify and drill on a separate host that has one.
#
#   rekindle archive init s3://backup/etcd --endpoint-url https://minio.example:9000 --recipient age1... --recipient age1...
clusters:
- name: kubernetes
  manifest: /etc/kubernetes/manifests/etcd.yaml
  capture: {baseBackupSchedule: auto}
  archives:
  - url: s3://backup/etcd                      # storage outside the cluster
    storage:
      endpointUrl: https://minio.example:9000
      cacert: /etc/rekindle/minio-ca.crt
      env:
        AWS_ACCESS_KEY_ID: backup
        AWS_SECRET_ACCESS_KEY: file:/etc/rekindle/s3-secret
    hostFiles: {}                              # certificates, manifests and the keys for encryption at rest
  snapshots:
  - name: local
    schedule: '@every 10m'
    destinations: ['/var/backups/etcd/%Y%m%dT%H%M%SZ.db']
    retention: {hourly: 6, daily: 3}
