# Converted from a crontab line. Review this file, then run: rekindle agent --config FILE --check
# - Dates in file names are in UTC.
# - Settings that were not converted: --command-timeout
# - The etcd user and password were not converted. Set `user` and `password` on the cluster (operator: etcd.userSecretRef).
# - Settings that were not converted: --user
clusters:
  - name: main
    endpoints:
      - "https://10.0.0.1:2379"
    snapshots:
      - name: snapshots
        schedule: "0 * * * *"
        timeZone: "Europe/Berlin"
        destinations:
          - "/backup/hourly-%H.db"
      - name: snapshots-2
        schedule: "30 3 * * *"
        timeZone: "Europe/Berlin"
        destinations:
          - "/backup/daily-%F.db"
      - name: snapshots-3
        schedule: "0 5 * * 0"
        timeZone: "Europe/Berlin"
        destinations:
          - "/backup/weekly-%F.db"
  - name: main-2
    endpoints:
      - "https://10.0.9.1:2379"
    snapshots:
      - name: snapshots
        schedule: "0 4 * * *"
        timeZone: "Europe/Berlin"
        destinations:
          - "/backup/other-%F.db"
