stateDir: /srv/golden/state
listen: 127.0.0.1:0
jobHistoryRetention: 36500d
webhooks:
- {name: json, format: json, url: 'http://127.0.0.1:18080/json'}
- {name: alertmanager, format: alertmanager, url: 'http://127.0.0.1:18080/alertmanager'}
- {name: text, format: text, url: 'http://127.0.0.1:18080/text'}
- {name: slack, format: slack, url: 'http://127.0.0.1:18080/slack'}
- {name: pagerduty, format: pagerduty, url: 'http://127.0.0.1:18080/pagerduty', routingKey: golden-routing-key}
- {name: teams, format: teams, url: 'http://127.0.0.1:18080/teams'}
- {name: discord, format: discord, url: 'http://127.0.0.1:18080/discord'}
clusters:
- name: prod
  endpoints: [http://127.0.0.1:2379]
  healthCheck: {interval: 1s}
  capture: {flushInterval: 1s, hashCheckInterval: 4s}
  archives:
  - {name: plain, url: /srv/golden/plain}
  - {name: encrypted, url: /srv/golden/encrypted, identityFiles: [/srv/golden/identity.txt]}
  - {name: signed, url: /srv/golden/signed, signingKey: /srv/golden/signing-key.txt}
