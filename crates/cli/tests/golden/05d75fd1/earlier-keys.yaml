state: /var/lib/rekindle
listen: 127.0.0.1:8379
keepRecords: 31d
http:
  tls: {cert: /etc/rekindle/tls.crt, key: /etc/rekindle/tls.key, clientCa: /etc/rekindle/ca.crt}
  hosts: [backup.example]
  access:
  - {name: admin, token: "${ADMIN_TOKEN}", roles: [view, seeSecrets, operate]}
  - {name: viewer, certificate: viewer}
alarms: {behind: 5m, missedRuns: 2, expiry: 28d, repeat: 1d}
webhooks:
- {url: "https://hooks.example/a", format: json, headers: {Authorization: "file:/etc/rekindle/hook"}}
- {url: "https://hooks.example/b", format: alertmanager}
- {url: "https://hooks.example/c", format: text}
heartbeat: {url: "https://heartbeat.example/", every: 1m}
clusters:
- name: prod
  endpoints: ["https://10.0.0.1:2379"]
  cacert: /etc/etcd/ca.crt
  cert: /etc/etcd/client.crt
  key: /etc/etcd/client.key
  user: root
  password: "${ETCD_PASSWORD}"
  member: {name: m1, peerUrls: ["https://10.0.0.1:2380"], dataDir: /var/lib/etcd, walDir: /var/lib/wal, unit: etcd.service}
  check: {enabled: true, every: 30s, failsAfter: 3, wellAfter: 2, repair: true}
  capture: {enabled: true, flushInterval: 5s, bases: "0 * * * *", timeZone: Europe/Berlin, witnessInterval: 1h, journal: 2GiB}
  defragment: {schedule: 23 2 * * *, timeZone: UTC, freeBytes: 100MiB, freePercent: 45}
  archives:
  - name: main
    place: s3://backups/prod
    store:
      endpointUrl: https://s3.example:9000
      region: eu-1
      virtualHostStyle: true
      ca: /etc/rekindle/s3-ca.crt
      skipTlsVerify: false
      bandwidth: 50MiB
      objectLock: 30d
      objectLockMode: governance
      variables: {AWS_ACCESS_KEY_ID: rekindle, AWS_SECRET_ACCESS_KEY: "${S3_SECRET}"}
    identities: [/etc/rekindle/identity.txt]
    signingKey: /etc/rekindle/signing-key.txt
    fingerprint: "4b5037dd754a89f40696c95980060d3fb745beaa1df86116abb3212fe6da1454"
    prune:
      schedule: 17 3 * * *
      timeZone: UTC
      keep: {log: 7d, within: 2d, hourly: 24, daily: 7, weekly: 4, monthly: 6, last: 3, ttl: 31536000, maxBackups: 500}
    verify: {schedule: 41 4 * * 0, timeZone: UTC, level: proven}
    drill: {schedule: 29 5 * * *, timeZone: UTC, etcd: /usr/bin/etcd, probes: [/registry/=10], within: 10m}
    hostFiles: {schedule: "0 * * * *", timeZone: UTC, host: node-1, paths: [/etc/kubernetes]}
  - {name: second, place: /backup/second, verify: {level: read}}
  - {name: third, place: "s3://locked/prod", store: {objectLock: 1d, objectLockMode: compliance}, verify: {level: listed}}
  snapshots:
  - name: hourly
    schedule: 0 * * * *
    timeZone: UTC
    jitter: 1m
    to: ["/backup/etcd-%Y%m%dT%H%M%SZ.db"]
    store: {region: eu-1}
    keep: {last: 24}
  unattended:
    archive: main
    signingKey: /etc/rekindle/unattended-key.txt
    after: 30s
    afterBoot: 10m
    within: 10m
    etcd: /usr/bin/etcd
    hosts:
    - {name: m1, peerUrls: ["https://10.0.0.1:2380"], key: "a5fd62d4d4d763e2a35d0109a990d9a8ec1f547d426f29938e73d807841c32d8"}
    - {name: m2, peerUrls: ["https://10.0.0.2:2380"], key: "b27722389d481c33208e6d16267aa43865ac73fa06ba9f102ebdc79553ea5fe5"}
    - {name: m3, peerUrls: ["https://10.0.0.3:2380"], key: "a70f4a6c315f5256df064670c85ffa742395ca16fdd16816c45f4b92bb0d1aba"}
- name: kubeadm
  manifest: /etc/kubernetes/manifests/etcd.yaml
  paused: maintenance
  archives: [{place: /backup/kubeadm}]
- name: scripted
  endpoints: ["http://10.0.1.1:2379"]
  member: {name: m1, peerUrls: ["http://10.0.1.1:2380"], dataDir: /var/lib/other, start: /usr/local/bin/start-etcd, stop: /usr/local/bin/stop-etcd}
  archives: [{place: /backup/scripted}]
