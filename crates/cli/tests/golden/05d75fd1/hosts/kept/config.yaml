stateDir: /srv/golden/state
clusters:
- name: prod
  endpoints: [http://127.0.0.1:2379]
  member: {name: m1, peerUrls: [http://127.0.0.1:2380], dataDir: /srv/golden/disk/etcd, start: /srv/golden/bin/start-etcd, stop: /srv/golden/bin/stop-etcd}
  archives: [{url: /srv/golden/archive}]
