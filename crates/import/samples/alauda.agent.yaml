# Converted from an Alauda EtcdBackupConfiguration. Review this file, then run: rekindle agent --config FILE --check
# - Set the environment variables below to the values of ACCESS_KEY and SECRET_KEY. Both are in the Secret that secretRef names.
# - The storage server's TLS certificate is not verified. Prefer a CA certificate in storage.cacert (operator: caSecretRef).
# - maxAge (converted from ttl) also applies to the copies in the bucket.
clusters:
  - name: main
    manifest: "/etc/kubernetes/manifests/etcd.yaml"
    paused: "the original EtcdBackupConfiguration was paused"
    snapshots:
      - name: snapshots
        schedule: "0 0 * * *"
        destinations:
          - "/cpaas/snapshot-etcd-%Y%m%d-%H%M%S.db"
          - "s3://backups/one/snapshot-etcd-%Y%m%d-%H%M%S.db"
        storage:
          endpointUrl: "https://minio:9000"
          skipTlsVerify: true
          # ${NAME} is read from the agent's environment. Use file:PATH to read a value from a file.
          env:
            AWS_ACCESS_KEY_ID: "${AWS_ACCESS_KEY_ID}"
            AWS_SECRET_ACCESS_KEY: "${AWS_SECRET_ACCESS_KEY}"
        retention:
          maxAge: 7776000s
