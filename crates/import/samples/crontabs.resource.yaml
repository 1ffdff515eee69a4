# Converted from a crontab line. Review this file, then run: kubectl apply --dry-run=server -f FILE
# - Dates in file names are in UTC.
# - Settings that were not converted: --command-timeout
# - The etcd user and password were not converted. Set `user` and `password` on the cluster (operator: etcd.userSecretRef).
# - Settings that were not converted: --user
apiVersion: rekindle.dev/v1alpha1
kind: EtcdBackupConfiguration
metadata:
  name: main
spec:
  etcd:
    endpoints:
      - "https://10.0.0.1:2379"
    tlsSecretRef: {name: etcd-tls}
  schedule: "0 * * * *"
  timeZone: "Europe/Berlin"
  # The local directory "/backup" cannot be used for an external etcd cluster. Set a bucket in remoteStorage.
---
apiVersion: rekindle.dev/v1alpha1
kind: EtcdBackupConfiguration
metadata:
  name: main-2
spec:
  etcd:
    endpoints:
      - "https://10.0.0.1:2379"
    tlsSecretRef: {name: etcd-tls}
  schedule: "30 3 * * *"
  timeZone: "Europe/Berlin"
  # The local directory "/backup" cannot be used for an external etcd cluster. Set a bucket in remoteStorage.
---
apiVersion: rekindle.dev/v1alpha1
kind: EtcdBackupConfiguration
metadata:
  name: main-3
spec:
  etcd:
    endpoints:
      - "https://10.0.9.1:2379"
    tlsSecretRef: {name: etcd-tls}
  schedule: "0 4 * * *"
  timeZone: "Europe/Berlin"
  # The local directory "/backup" cannot be used for an external etcd cluster. Set a bucket in remoteStorage.
---
apiVersion: rekindle.dev/v1alpha1
kind: EtcdBackupConfiguration
metadata:
  name: main-4
spec:
  etcd:
    endpoints:
      - "https://10.0.0.1:2379"
    tlsSecretRef: {name: etcd-tls}
  schedule: "0 5 * * 0"
  timeZone: "Europe/Berlin"
  # The local directory "/backup" cannot be used for an external etcd cluster. Set a bucket in remoteStorage.
