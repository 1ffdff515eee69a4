# Converted from a CronJob. Review this file, then run: rekindle agent --config FILE --check
# - Commands that run after the snapshot were not converted. Use `destinations` for uploads (operator: remoteStorage) and `retention` to delete old snapshots.
# - The paths refer to the CronJob's container. Replace them with paths on the host.
clusters:
  - name: main
    endpoints:
      - "https://127.0.0.1:2379"
    cacert: "/certs/ca.crt"
    cert: "/certs/client.crt"
    key: "/certs/client.key"
    snapshots:
      - name: snapshots
        schedule: "0 */6 * * *"
        timeZone: "Europe/Berlin"
        destinations:
          - "/backup/etcd-%Y-%m-%d_%H-%M.db"
