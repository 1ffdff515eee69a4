stateDir: /srv/golden/lost-state
clusters:
- name: prod
  archives: [{url: /srv/golden/lost}]
  endpoints: [http://127.0.0.1:1]
  capture: {enabled: false}
