stateDir: /srv/golden/state-m1
clusters:
- name: prod
  endpoints: [http://127.0.0.1:21379,http://127.0.0.1:22379,http://127.0.0.1:23379]
  member: {name: m1, peerUrls: [http://127.0.0.1:21380], dataDir: /srv/golden/m1/etcd, start: sh /srv/golden/member.sh start 1, stop: sh /srv/golden/member.sh stop 1}
  archives: [{url: /srv/golden/archive, identityFiles: [/srv/golden/identity.txt]}]
