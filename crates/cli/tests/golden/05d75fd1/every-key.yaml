stateDir: /var/lib/rekindle
listen: 127.0.0.1:8379
jobHistoryRetention: 31d
http:
  tls: {cert: /etc/rekindle/tls.crt, key: /etc/rekindle/tls.key, clientCa: /etc/rekindle/ca.crt}
  allowedHosts: [backup.example]
  access:
  - {name: admin, token: "${ADMIN_TOKEN}", roles: [view, readSecrets, operate]}
  - {name: viewer, certificate: viewer}
alerts: {maxLag: 5m, missedRuns: 2, certExpiryWarning: 28d, repeatInterval: 1.5d, accept: [OneDestination]}
webhooks:
- {url: "https://hooks.example/a", format: json, headers: {Authorization: "file:/etc/rekindle/hook"}}
- {url: "https://hooks.example/b", format: alertmanager}
- {url: "https://hooks.example/c", format: text}
- {name: chat, url: "https://hooks.example/d", format: slack}
- {url: "https://hooks.example/e", format: pagerduty, routingKey: "${PAGERDUTY_KEY}"}
- {url: "https://hooks.example/f", format: teams}
- {url: "https://hooks.example/g", format: discord}
heartbeat: {url: "https://heartbeat.example/", interval: 1m}
clusters:
- name: prod
  endpoints: ["https://10.0.0.1:2379"]
  cacert: /etc/etcd/ca.crt
  cert: /etc/etcd/client.crt
  key: /etc/etcd/client.key
  user: root
  password: "${ETCD_PASSWORD}"
  member: {name: m1, peerUrls: ["https://10.0.0.1:2380"], dataDir: /var/lib/etcd, walDir: /var/lib/wal, unit: etcd.service}
  healthCheck: {enabled: true, interval: 30s, failureThreshold: 3, successThreshold: 2, autoRepair: true}
  capture: {enabled: true, flushInterval: 5s, baseBackupSchedule: "0 * * * *", timeZone: Europe/Berlin, hashCheckInterval: 1h, forceHashScan: true, journal: 2Gi}
  recover: {bumpRevision: 1000000, markCompacted: true}
  defragment: {schedule: 23 2 * * *, timeZone: UTC, freeBytes: 1.5GiB, freePercent: 45}
  archives:
  - name: main
    url: s3://backups/prod
    storage:
      endpointUrl: https://s3.example:9000
      region: eu-1
      virtualHostStyle: true
      cacert: /etc/rekindle/s3-ca.crt
      skipTlsVerify: false
      bandwidth: 50MB
      objectLock: 30d
      objectLockMode: governance
      sse: "aws:kms"
      sseKmsKeyId: alias/backup
      storageClass: STANDARD_IA
      env: {AWS_ACCESS_KEY_ID: rekindle, AWS_SECRET_ACCESS_KEY: "${S3_SECRET}"}
    identityFiles: [/etc/rekindle/identity.txt]
    signingKey: /etc/rekindle/signing-key.txt
    fingerprint: "4b5037dd754a89f40696c95980060d3fb745beaa1df86116abb3212fe6da1454"
    prune:
      schedule: 17 3 * * *
      timeZone: UTC
      retention: {pitrWindow: 7d, within: 1mo, hourly: 24, daily: 7, weekly: 4, monthly: 6, last: 3, maxAge: 1y, maxBackups: 500}
    verify: {schedule: 41 4 * * 0, timeZone: UTC, level: proven}
    drill: {schedule: 29 5 * * *, timeZone: UTC, etcd: /usr/bin/etcd, probes: [/registry/=10], maxDuration: 10m}
    hostFiles: {schedule: "0 * * * *", timeZone: UTC, host: node-1, paths: [/etc/kubernetes]}
  - {name: second, url: /backup/second, verify: {level: read}}
  - {name: third, url: "s3://locked/prod", storage: {objectLock: 1d, objectLockMode: compliance, sse: AES256}, verify: {level: listed}}
  snapshots:
  - name: hourly
    schedule: 0 * * * *
    timeZone: UTC
    jitter: 1m
    destinations: ["/backup/etcd-%Y%m%dT%H%M%SZ.db"]
    storage: {region: eu-1, sse: "aws:kms:dsse"}
    retention: {last: 24}
    recipients: [age1dq0xrvt25826u5xtgrzrklecj3ghwk663v8rsxwdh50vlrg59yxstz779c]
  - {name: remote, schedule: "@daily", destinations: ["s3://backups/etcd.db"], unencrypted: true}
  autoRecovery:
    archive: main
    signingKey: /etc/rekindle/unattended-key.txt
    leaderlessTimeout: 30s
    bootGracePeriod: 10m
    coordinationTimeout: 10m
    etcd: /usr/bin/etcd
    hosts:
    - {name: m1, peerUrls: ["https://10.0.0.1:2380"], key: "a5fd62d4d4d763e2a35d0109a990d9a8ec1f547d426f29938e73d807841c32d8"}
    - {name: m2, peerUrls: ["https://10.0.0.2:2380"], key: "b27722389d481c33208e6d16267aa43865ac73fa06ba9f102ebdc79553ea5fe5"}
    - {name: m3, peerUrls: ["https://10.0.0.3:2380"], key: "a70f4a6c315f5256df064670c85ffa742395ca16fdd16816c45f4b92bb0d1aba"}
- name: kubeadm
  manifest: /etc/kubernetes/manifests/etcd.yaml
  paused: maintenance
  archives: [{url: /backup/kubeadm}]
- name: discovered
  localEtcd: etcd.service
  capture: {baseBackupSchedule: auto}
  archives: [{url: /backup/discovered}]
- name: scripted
  endpoints: ["http://10.0.1.1:2379"]
  member: {name: m1, peerUrls: ["http://10.0.1.1:2380"], dataDir: /var/lib/other, start: /usr/local/bin/start-etcd, stop: /usr/local/bin/stop-etcd}
  archives: [{url: /backup/scripted}]
