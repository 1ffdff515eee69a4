# Converted from a crontab line. Review this file, then run: rekindle agent --config FILE --check
# - Dates in file names are in UTC.
# - The etcd user and password were not converted. Set `user` and `password` on the cluster (operator: etcd.userSecretRef).
# - Settings that were not converted: --user
# - Variables that were not converted: MAILTO
# - cron uses the host's time zone, but this schedule uses UTC. Set timeZone to keep the same times.
clusters:
  - name: main
    endpoints:
      - "https://10.0.0.1:2379"
    cacert: "/pki/ca.crt"
    cert: "/pki/c.crt"
    key: "/pki/c.key"
    snapshots:
      - name: snapshots
        schedule: "15 2 * * *"
        destinations:
          - "/backup/snap-%F.db"
