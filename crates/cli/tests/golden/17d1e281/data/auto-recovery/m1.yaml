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
    coordinationTimeout: 20s
    hosts:
    - {name: m1, peerUrls: [http://127.0.0.1:21380], key: '34507607be837c44f03b6b869fbb90904d25fc7ec194f84b2a2345cee663cbb4'}
    - {name: m2, peerUrls: [http://127.0.0.1:22380], key: '8f65c99b2d5cc96660dd55f6c387111cc5ec92e56c2ee4ee295f96aa091fbe80'}
    - {name: m3, peerUrls: [http://127.0.0.1:23380], key: 'a16ac89f41989ee039789462fd2613d462ab76b95469925872b6ebb3604fd530'}
