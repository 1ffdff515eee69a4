state: {dir}/fresh-state
listen: {listen}
http:
  access: [{name: test, token: token-of-the-compatibility-test, roles: [view, seeSecrets, operate]}]
clusters:
- name: prod
  endpoints: ["{endpoint}"]
  cacert: {ca}
  check: {every: 1s}
  capture: {flushInterval: 1s}
  archives:
  - place: {dir}/fresh
    identities: [{dir}/fresh-identity.txt]
    prune: {}
    verify: {}
    drill: {}
    hostFiles: {schedule: "@every 2s", host: node-1, paths: [{ca}]}
  snapshots: [{name: daily, schedule: "@daily", to: [{dir}/daily.db]}]
