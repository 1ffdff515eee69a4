# Converted from etcdbrctl flags. Review this file, then run: rekindle agent --config FILE --check
# - Settings that were not converted: --delta-snapshot-memory-limit, --garbage-collection-period, --compress-snapshots, --compression-policy, --defragmentation-schedule, --data-dir, --etcd-connection-timeout, --insecure-transport, --etcd-username, --etcd-password
# - The defragmentation schedule was not converted. Set `defragment` on the cluster to defragment members when they need it.
# - Set the storage endpoint to the value of ECS_ENDPOINT or OCS_ENDPOINT.
# - To import the existing backups, run: rekindle archive import OLD-LOCATION NEW-ARCHIVE
clusters:
  - name: main
    endpoints:
      - "https://10.0.0.1:2379"
      - "https://10.0.0.2:2379"
    cacert: "/etc/etcd/ca.crt"
    cert: "/etc/etcd/client.crt"
    key: "/etc/etcd/client.key"
    archives:
      # Create the archive first: rekindle archive init --generate-keys one.txt --generate-keys other.txt s3://backups/one/rekindle
      - url: "s3://backups/one/rekindle"
        storage:
          # ${NAME} is read from the agent's environment. Use file:PATH to read a value from a file.
          env:
            AWS_ACCESS_KEY_ID: "${AWS_ACCESS_KEY_ID}"
            AWS_SECRET_ACCESS_KEY: "${AWS_SECRET_ACCESS_KEY}"
        prune:
          retention:
            last: 10
    capture:
      flushInterval: "20s"
      baseBackupSchedule: "0 */1 * * *"
