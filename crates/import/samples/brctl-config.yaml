etcdConnectionConfig:
  endpoints: ["https://10.0.0.1:2379", "https://10.0.0.2:2379"]
  caFile: /etc/etcd/ca.crt
  certFile: /etc/etcd/client.crt
  keyFile: /etc/etcd/client.key
  username: root
  password: canary-password
  connectionTimeout: 1m
  insecureTransport: false
snapstoreConfig:
  provider: S3
  container: backups
  prefix: one
  maxParallelChunkUploads: 3
  tempDir: /var/tmp
snapshotterConfig:
  schedule: "15 */2 * * *"
  deltaSnapshotPeriod: 45s
  deltaSnapshotMemoryLimit: 52428800
  garbageCollectionPolicy: LimitBased
  garbageCollectionPeriod: 30m
  maxBackups: 12
defragmentationSchedule: "30 2 * * 0"
serverConfig: {port: 8081}
restorationConfig: {name: one, restoreDataDir: /var/lib/etcd, maxFetchers: 4}
