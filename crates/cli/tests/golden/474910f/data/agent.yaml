state: /srv/golden/state
listen: 127.0.0.1:0
keepRecords: 36500d
clusters:
- name: prod
  endpoints: [http://127.0.0.1:37981]
  check: {every: 1s}
  capture: {flushInterval: 1s, witnessInterval: 2s}
  archives:
  - {name: plain, place: /srv/golden/plain}
  - {name: encrypted, place: /srv/golden/encrypted}
  - {name: signed, place: /srv/golden/signed, signingKey: /srv/golden/signing-key.txt}
