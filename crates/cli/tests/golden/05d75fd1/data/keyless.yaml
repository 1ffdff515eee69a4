stateDir: /srv/golden/state
clusters:
- name: prod
  endpoints: [http://127.0.0.1:1]
  archives: [{url: /srv/golden/encrypted}]
