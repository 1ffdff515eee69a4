stateDir: /srv/golden/state-m3
clusters:
- name: prod
  endpoints: [http://127.0.0.1:21379,http://127.0.0.1:22379,http://127.0.0.1:23379]
  member: {name: m3, peerUrls: [http://127.0.0.1:23380], dataDir: /srv/golden/m3/etcd, start: sh /srv/golden/member.sh start 3, stop: sh /srv/golden/member.sh stop 3}
  archives: [{url: /srv/golden/archive}]
