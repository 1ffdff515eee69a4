stateDir: {dir}/fresh-state
listen: {listen}
alerts: {maxLag: 2s}
webhooks: [{format: json, url: "{webhooks}/json"}]
clusters:
- name: prod
  endpoints: ["{closed}"]
  healthCheck: {interval: 1s, failureThreshold: 1}
  capture: {flushInterval: 1s}
  archives: [{url: {dir}/plain}]
