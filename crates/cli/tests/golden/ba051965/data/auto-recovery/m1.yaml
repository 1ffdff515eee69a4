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
    - {name: m1, peerUrls: [http://127.0.0.1:21380], key: '144089b4f6ef1d8ef00b4ec42fd9b83dcae8eee8eb85d6dc3bd0ac4b6d8b3d43'}
    - {name: m2, peerUrls: [http://127.0.0.1:22380], key: '29fafa717d0f5818c6fa42f0df8366b7e752b7bf222501334256b9c35b97bf62'}
    - {name: m3, peerUrls: [http://127.0.0.1:23380], key: '030e8b2fd705b585de998c3624b79ff9e8d68358e8375dba30719e1ef37ac35d'}
