cluster-init: true
tls-san:
  - one.example
etcd-snapshot-schedule-cron: "*/30 * * * *"
etcd-snapshot-retention: 72
etcd-s3: true
etcd-s3-endpoint: minio:9000
etcd-s3-skip-ssl-verify: true
etcd-s3-bucket: backups
etcd-s3-folder: one
etcd-s3-access-key: canary-access
etcd-s3-secret-key: canary-secret
etcd-s3-region: eu-west-1
etcd-s3-insecure: false
etcd-s3-proxy: http://user:canary-password@proxy:3128
etcd-s3-timeout: 2m
etcd-snapshot-name: half-hourly
etcd-snapshot-compress: true
etcd-disable-snapshots: false
token: canary-token
