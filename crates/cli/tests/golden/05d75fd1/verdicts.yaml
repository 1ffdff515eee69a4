stateDir: {dir}/fresh-state
listen: {listen}
clusters:
- name: live
  endpoints: ["{endpoint}"]
  capture: {flushInterval: 1s}
  archives: [{url: {dir}/fresh}]
- name: lost
  endpoints: ["{closed}"]
  capture: {enabled: false}
  archives: [{url: {dir}/lost}]
- name: empty
  endpoints: ["{closed}"]
  capture: {enabled: false}
  archives: [{url: {dir}/empty}]
