stateDir: /srv/golden/auto-recovery/state-m1
clusters:
- name: prod
  endpoints: [http://127.0.0.1:21379, http://127.0.0.1:22379, http://127.0.0.1:23379]
  member: {name: m1, peerUrls: [http://127.0.0.1:21380], dataDir: /srv/m1/data, start: /srv/bin/start-m1, stop: /srv/bin/stop-m1}
  archives: [{url: /srv/golden/auto-recovery/archive}]
  autoRecovery:
    signingKey: /srv/golden/auto-recovery/m1.key
    leaderlessTimeout: 2s
    bootGracePeriod: 0s
    coordinationTimeout: 8s
    hosts:
    - {name: m1, peerUrls: [http://127.0.0.1:21380], key: '4f517fb2b87852c03320937c609e5dded9cd6723002fc0ad423b2734d68a05b5'}
    - {name: m2, peerUrls: [http://127.0.0.1:22380], key: 'e16fb6b749d638f81f8492489b220810458ee248c2173c8d5fafb78d13cfeddc'}
    - {name: m3, peerUrls: [http://127.0.0.1:23380], key: 'b65c0b5b7dc8ae0094556ed77ed55e0308ed1411ca567fa0c62cf9291ec109e2'}
