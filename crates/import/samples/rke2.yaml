etcd-snapshot-retention: 10
etcd-snapshot-dir: /backup
etcd-snapshot-schedule-cron: "0 */4 * * *"
data-dir: /data/rke2
etcd-s3: true
etcd-s3-endpoint: s3.example:9000
etcd-s3-endpoint-ca: /etc/rancher/rke2/s3-ca.crt
etcd-s3-bucket: backups
etcd-s3-bucket-lookup-type: path
etcd-s3-retention: 30
etcd-s3-session-token: canary-session
