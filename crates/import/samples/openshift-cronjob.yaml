apiVersion: batch/v1
kind: CronJob
metadata:
  name: nightly
  namespace: etcd-backup
spec:
  schedule: "40 1 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 0
      template:
        spec:
          serviceAccountName: etcd-backup
          restartPolicy: Never
          containers:
            - name: backup
              image: ose-cli
              command: [/bin/bash, -c]
              args:
                - >-
                  oc debug node/master-0 -- bash -c
                  'chroot /host /usr/local/bin/cluster-backup.sh /home/core/nightly
                  && chroot /host find /home/core/nightly -type f -mtime +5 -delete'
