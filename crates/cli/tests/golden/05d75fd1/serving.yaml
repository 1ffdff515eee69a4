stateDir: {dir}/fresh-state
listen: {listen}
http:
  access: [{name: test, token: token-of-the-compatibility-test, roles: [view, readSecrets, operate]}]
webhooks: [{name: unreachable, url: "{closed}"}]
clusters:
- name: prod
  endpoints: ["{endpoint}"]
  cacert: {ca}
  healthCheck: {interval: 1s}
  capture: {flushInterval: 1s}
  archives:
  - url: {dir}/fresh
    identityFiles: [{dir}/fresh-identity.txt]
    prune: {}
    verify: {}
    drill: {}
    hostFiles: {schedule: "@every 2s", host: node-1, paths: [{ca}]}
  snapshots: [{name: daily, schedule: "@daily", destinations: [{dir}/daily.db]}]
