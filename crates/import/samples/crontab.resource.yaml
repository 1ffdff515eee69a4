# Converted from a crontab line. Review this file, then run: kubectl apply --dry-run=server -f FILE
# - Dates in file names are in UTC.
# - The etcd user and password were not converted. Set `user` and `password` on the cluster (operator: etcd.userSecretRef).
# - Settings that were not converted: --user
# - Variables that were not converted: MAILTO
# - cron uses the host's time zone, but this schedule uses UTC. Set timeZone to keep the same times.
apiVersion: rekindle.dev/v1alpha1
kind: EtcdBackupConfiguration
metadata:
  name: main
spec:
  etcd:
    endpoints:
      - "https://10.0.0.1:2379"
    # kubectl create secret generic etcd-tls --from-file=ca.crt=/pki/ca.crt --from-file=tls.crt=/pki/c.crt --from-file=tls.key=/pki/c.key
    tlsSecretRef: {name: etcd-tls}
  schedule: "15 2 * * *"
  # The local directory "/backup" cannot be used for an external etcd cluster. Set a bucket in remoteStorage.
