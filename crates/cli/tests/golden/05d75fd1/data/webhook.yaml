stateDir: /srv/golden/webhook-state
listen: off
webhooks: [{name: closed, url: "http://127.0.0.1:1/"}]
clusters:
- name: prod
  endpoints: [http://127.0.0.1:1]
  archives: [{url: /srv/golden/plain}]
