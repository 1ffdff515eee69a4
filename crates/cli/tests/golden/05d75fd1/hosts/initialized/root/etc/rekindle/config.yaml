# Configuration of rekindle agent, created by rekindle init. `rekindle agent --reference` lists all keys.
# After a change, run `rekindle agent --check --strict` with this file, and reload the agent.
stateDir: /var/lib/rekindle
# Dashboard, API and Prometheus metrics.
listen: "127.0.0.1:8379"
clusters:
- name: "main"
  member: {name: "m1", peerUrls: [http://127.0.0.1:2380], dataDir: /var/lib/etcd}
  endpoints: [http://127.0.0.1:2379]
  # A base backup a day, and more if the change log becomes slow to restore.
  capture: {baseBackupSchedule: auto}
  archives:
  - url: /srv/golden/first
    identityFiles: [/etc/rekindle/identity.txt]
    # Daily: keep every revision for 7 days, and older base backups as listed.
    prune:
      retention: {pitrWindow: 7d, daily: 7, weekly: 4, monthly: 6}
    # Daily: read all backups and compare them with etcd's hashes.
    verify: {schedule: '41 4 * * *'}
    # Daily: restore into a temporary directory, and start the etcd in PATH on the result.
    drill: {}
  - name: second
    url: /srv/golden/second
    identityFiles: [/etc/rekindle/identity.txt]
    prune:
      retention: {pitrWindow: 7d, daily: 7, weekly: 4, monthly: 6}
    verify: {schedule: '41 4 * * *'}
    drill: {}
# To receive alerts, add a webhook:
# webhooks: [{url: 'https://alertmanager.example/api/v2/alerts', format: alertmanager}]
