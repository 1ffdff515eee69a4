apiVersion: batch/v1
kind: CronJob
metadata:
  name: etcd-backup
  namespace: kube-system
spec:
  schedule: "0 */6 * * *"
  timeZone: Europe/Berlin
  concurrencyPolicy: Forbid
  successfulJobsHistoryLimit: 2
  jobTemplate:
    spec:
      template:
        spec:
          hostNetwork: true
          restartPolicy: OnFailure
          nodeSelector: {node-role.kubernetes.io/control-plane: ""}
          tolerations: [{operator: Exists}]
          containers:
            - name: backup
              image: etcd
              env: [{name: ETCDCTL_DIAL_TIMEOUT, value: 5s}]
              command: [/bin/sh, -c]
              args:
                - >-
                  ETCDCTL_API=3 etcdctl --endpoints=https://127.0.0.1:2379 --cacert=/certs/ca.crt --cert=/certs/client.crt
                  --key=/certs/client.key snapshot save /backup/etcd-$(date +%Y-%m-%d_%H-%M).db
                  && find /backup -mtime +7 -delete
              volumeMounts:
                - {name: certs, mountPath: /certs, readOnly: true}
                - {name: backup, mountPath: /backup}
          volumes:
            - {name: certs, hostPath: {path: /etc/kubernetes/pki/etcd}}
            - {name: backup, hostPath: {path: /srv/etcd, type: DirectoryOrCreate}}
