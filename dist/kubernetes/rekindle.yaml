apiVersion: v1
kind: Namespace
metadata:
  labels:
    pod-security.kubernetes.io/enforce: privileged
    pod-security.kubernetes.io/warn: privileged
  name: rekindle
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: etcdbackupconfigurations.rekindle.dev
spec:
  group: rekindle.dev
  names:
    categories:
    - rekindle
    kind: EtcdBackupConfiguration
    plural: etcdbackupconfigurations
    shortNames:
    - ebc
    singular: etcdbackupconfiguration
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - jsonPath: .spec.schedule
      name: Schedule
      type: string
    - jsonPath: .status.lastSuccess
      name: Last success
      type: date
    - jsonPath: .status.restorePoints.newest
      name: Newest point
      type: date
    - jsonPath: .status.conditions[?(@.type=="Ready")].message
      name: Message
      priority: 1
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: 'Configures the backups of one etcd cluster: the schedule, the
          storage and the retention. Deleting this resource does not delete any backup.'
        properties:
          spec:
            description: 'Backup settings for one etcd cluster: what to back up, the
              schedule and the storage.'
            properties:
              capture:
                description: |-
                  Enables continuous backup: every revision is written to an archive in each storage location,
                  which allows point-in-time recovery.
                nullable: true
                properties:
                  bases:
                    description: |-
                      Schedule for base backups. The default is every hour. `auto` takes one a day, and earlier if
                      the changes after it would take 5 s to restore.
                    maxLength: 100
                    nullable: true
                    type: string
                  flushInterval:
                    description: |-
                      How often changes are written to the archive. The default is `5s`. Changes since the last
                      write are lost in a disaster (RPO).
                    maxLength: 20
                    nullable: true
                    pattern: ^([0-9]+(ms|s|m|h))*[0-9]+(\.[0-9]+)?(ms|s|m|h)$
                    type: string
                type: object
              drill:
                description: |-
                  Enables scheduled drills: test restores of each archive's newest restore point and of one
                  random restore point.
                nullable: true
                properties:
                  schedule:
                    description: Schedule for drills (test restores). The default
                      is once a day.
                    maxLength: 100
                    nullable: true
                    type: string
                type: object
              encryption:
                description: |-
                  Encryption settings for archives and snapshots. Keep a recipient's private key outside the
                  cluster, because a restore needs it.
                nullable: true
                properties:
                  identitySecretRef:
                    description: |-
                      Secret with a recipient's private key (age identity) in the key `identity`. Verification,
                      pruning and drills of encrypted archives require it. Anyone who can read this Secret can
                      decrypt the archives.
                    nullable: true
                    properties:
                      keys:
                        additionalProperties:
                          type: string
                        description: 'The Secret''s own name for each key, if it differs:
                          `{password: etcd-root-password}`.'
                        maxProperties: 8
                        type: object
                      name:
                        description: Name of the Secret.
                        maxLength: 253
                        minLength: 1
                        pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                        type: string
                      namespace:
                        description: |-
                          Namespace of the Secret. The default is the operator's. In any other, the operator's service
                          account needs the right to get this Secret.
                        maxLength: 63
                        minLength: 1
                        nullable: true
                        pattern: ^[a-z0-9]([a-z0-9-]*[a-z0-9])?$
                        type: string
                    required:
                    - name
                    type: object
                  recipients:
                    description: |-
                      Public age keys (`age1…`) to which backups are encrypted. List at least two, in case one
                      private key is lost. Each new snapshot is encrypted to this list. An archive uses the list
                      from the time of its creation; change that with `rekindle archive rekey`.
                    items:
                      maxLength: 120
                      pattern: ^age1[a-z0-9]+$
                      type: string
                    maxItems: 20
                    type: array
                  snapshots:
                    description: |-
                      Which snapshots are encrypted with the keys in `recipients`. `Remote` (the default): snapshots
                      in object storage. `All`: also snapshots in `localStorage`. `None`: no snapshots. An unencrypted
                      snapshot exposes every Secret of the cluster, including the private key in `identitySecretRef`.
                    enum:
                    - Remote
                    - All
                    - None
                    nullable: true
                    type: string
                  unencrypted:
                    default: false
                    description: If true, backups are not encrypted, and anyone with
                      access to the storage can read them.
                    type: boolean
                type: object
                x-kubernetes-validations:
                - message: 'set either recipients or unencrypted: true, but not both'
                  rule: self.unencrypted != (has(self.recipients) && self.recipients.size()
                    > 0)
              etcd:
                description: |-
                  Connection settings for an external etcd cluster. If omitted, the etcd on this Kubernetes
                  cluster's control-plane nodes is backed up; it is discovered from the files on each node.
                nullable: true
                properties:
                  caSecretRef:
                    description: Secret with etcd's CA certificate in `ca.crt`, if
                      it is not in `tlsSecretRef`.
                    nullable: true
                    properties:
                      keys:
                        additionalProperties:
                          type: string
                        description: 'The Secret''s own name for each key, if it differs:
                          `{password: etcd-root-password}`.'
                        maxProperties: 8
                        type: object
                      name:
                        description: Name of the Secret.
                        maxLength: 253
                        minLength: 1
                        pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                        type: string
                      namespace:
                        description: |-
                          Namespace of the Secret. The default is the operator's. In any other, the operator's service
                          account needs the right to get this Secret.
                        maxLength: 63
                        minLength: 1
                        nullable: true
                        pattern: ^[a-z0-9]([a-z0-9-]*[a-z0-9])?$
                        type: string
                    required:
                    - name
                    type: object
                  endpoints:
                    description: |-
                      Client URLs of the etcd members, such as `https://10.0.0.1:2379`. One URL is enough; the
                      other members are discovered.
                    items:
                      maxLength: 250
                      type: string
                    maxItems: 9
                    minItems: 1
                    type: array
                    x-kubernetes-validations:
                    - message: 'invalid endpoint: expected a URL such as https://10.0.0.1:2379'
                      rule: self.all(it, it.matches('^https?://[A-Za-z0-9.:_\\[\\]-]+:[0-9]+$'))
                  tlsSecretRef:
                    description: |-
                      Secret with etcd's CA certificate in `ca.crt`. If etcd requires a client certificate, the
                      Secret must also contain `tls.crt` and `tls.key`.
                    nullable: true
                    properties:
                      keys:
                        additionalProperties:
                          type: string
                        description: 'The Secret''s own name for each key, if it differs:
                          `{password: etcd-root-password}`.'
                        maxProperties: 8
                        type: object
                      name:
                        description: Name of the Secret.
                        maxLength: 253
                        minLength: 1
                        pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                        type: string
                      namespace:
                        description: |-
                          Namespace of the Secret. The default is the operator's. In any other, the operator's service
                          account needs the right to get this Secret.
                        maxLength: 63
                        minLength: 1
                        nullable: true
                        pattern: ^[a-z0-9]([a-z0-9-]*[a-z0-9])?$
                        type: string
                    required:
                    - name
                    type: object
                  userSecretRef:
                    description: Secret with the keys `username` and `password`. Required
                      if etcd has authentication enabled.
                    nullable: true
                    properties:
                      keys:
                        additionalProperties:
                          type: string
                        description: 'The Secret''s own name for each key, if it differs:
                          `{password: etcd-root-password}`.'
                        maxProperties: 8
                        type: object
                      name:
                        description: Name of the Secret.
                        maxLength: 253
                        minLength: 1
                        pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                        type: string
                      namespace:
                        description: |-
                          Namespace of the Secret. The default is the operator's. In any other, the operator's service
                          account needs the right to get this Secret.
                        maxLength: 63
                        minLength: 1
                        nullable: true
                        pattern: ^[a-z0-9]([a-z0-9-]*[a-z0-9])?$
                        type: string
                    required:
                    - name
                    type: object
                  username:
                    description: Name of etcd's user, if it is not in `userSecretRef`.
                    maxLength: 253
                    minLength: 1
                    nullable: true
                    type: string
                required:
                - endpoints
                type: object
              hostFiles:
                description: |-
                  Backs up `/etc/kubernetes` (certificates, keys and manifests) of each control-plane node to
                  each archive whenever the files change. Restore them with `rekindle restore-files`.
                nullable: true
                properties:
                  schedule:
                    description: Schedule for checking the node's files for changes.
                      The default is every 15 minutes.
                    maxLength: 100
                    nullable: true
                    type: string
                type: object
              hostPaths:
                description: |-
                  Directories with etcd's settings or certificates, such as `/var/lib/rancher/k3s/server`.
                  They are mounted read-only, and must exist on every node that runs an agent. The default is
                  kubeadm's `/etc/kubernetes/pki/etcd`. `/etc/kubernetes/manifests` is always mounted.
                items:
                  maxLength: 200
                  minLength: 2
                  pattern: ^(/[A-Za-z0-9._@+-]+)+/?$
                  type: string
                maxItems: 10
                type: array
                x-kubernetes-validations:
                - message: 'invalid path: expected an absolute path without . or ..
                    components'
                  rule: self.all(it, !it.matches('/[.][.]?(/|$)'))
              localStorage:
                description: Stores backups in a directory on each control-plane node.
                nullable: true
                properties:
                  path:
                    description: |-
                      Absolute path of the backup directory, which is created if it is missing. Use a dedicated
                      directory, preferably not on etcd's disk.
                    maxLength: 200
                    minLength: 2
                    type: string
                    x-kubernetes-validations:
                    - message: 'invalid path: expected an absolute path such as /var/backups/etcd,
                        with only letters, digits, dots, underscores and hyphens,
                        and no . or .. components'
                      rule: self.matches('^(/[A-Za-z0-9._-]+)+$') && !self.matches('/[.][.]?(/|$)')
                    - message: 'the path is a system directory: use a dedicated directory
                        such as /var/backups/etcd'
                      rule: '!self.matches(''^/(bin|boot|dev|etc|lib|lib64|proc|root|run|sbin|sys|tmp|usr|var/run|var/lib/(etcd|kubelet|containerd|docker|rekindle))(/|$)'')
                        && !(self in [''/home'', ''/media'', ''/mnt'', ''/opt'', ''/srv'',
                        ''/var'', ''/var/lib'', ''/var/log''])'
                  ttl:
                    description: |-
                      Maximum age of local snapshots, in seconds. Older snapshots are deleted, but the newest
                      snapshot is always kept.
                    format: int64
                    maximum: 3.1536e+09
                    minimum: 60
                    nullable: true
                    type: integer
                required:
                - path
                type: object
              moreRemoteStorage:
                description: |-
                  Additional object storage locations that receive a copy of the backups, such as a bucket in
                  another region.
                items:
                  description: An object storage location in addition to those in
                    `remoteStorage`.
                  properties:
                    azure:
                      description: Stores backups in Azure Blob Storage.
                      nullable: true
                      properties:
                        account:
                          description: Name of the storage account, if it is not in
                            `secretRef`.
                          maxLength: 24
                          minLength: 3
                          nullable: true
                          pattern: ^[a-z0-9]+$
                          type: string
                        container:
                          description: Name of the Azure Blob Storage container.
                          maxLength: 63
                          minLength: 3
                          pattern: ^[a-z0-9][a-z0-9-]+$
                          type: string
                        dir:
                          description: Prefix (directory) in the container under which
                            backups are stored.
                          maxLength: 200
                          nullable: true
                          type: string
                          x-kubernetes-validations:
                          - message: 'invalid dir: use only letters, digits, dots,
                              underscores, hyphens and single slashes, and no . or
                              .. components'
                            rule: self.matches('^/?([A-Za-z0-9._-]+/?)*$') && !self.matches('(^|/)[.][.]?(/|$)')
                        secretRef:
                          description: |-
                            Secret with the Azure storage account name in `ACCOUNT`, and the account key in
                            `ACCOUNT_KEY` or a shared access signature in `SAS_TOKEN`. If omitted, the workload identity
                            of the pod is used; see `podTemplate.serviceAccountName`.
                          nullable: true
                          properties:
                            keys:
                              additionalProperties:
                                type: string
                              description: 'The Secret''s own name for each key, if
                                it differs: `{password: etcd-root-password}`.'
                              maxProperties: 8
                              type: object
                            name:
                              description: Name of the Secret.
                              maxLength: 253
                              minLength: 1
                              pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                              type: string
                            namespace:
                              description: |-
                                Namespace of the Secret. The default is the operator's. In any other, the operator's service
                                account needs the right to get this Secret.
                              maxLength: 63
                              minLength: 1
                              nullable: true
                              pattern: ^[a-z0-9]([a-z0-9-]*[a-z0-9])?$
                              type: string
                          required:
                          - name
                          type: object
                        storageClass:
                          description: 'Access tier of new blobs: `Hot`, `Cool` or
                            `Cold`. The default is the storage account''s.'
                          maxLength: 4
                          nullable: true
                          pattern: ^(Hot|Cool|Cold)$
                          type: string
                      required:
                      - container
                      type: object
                    gcs:
                      description: Stores backups in Google Cloud Storage.
                      nullable: true
                      properties:
                        bucket:
                          description: Name of the Google Cloud Storage bucket.
                          maxLength: 63
                          minLength: 3
                          pattern: ^[a-z0-9][a-z0-9._-]+$
                          type: string
                        dir:
                          description: Prefix (directory) in the bucket under which
                            backups are stored.
                          maxLength: 200
                          nullable: true
                          type: string
                          x-kubernetes-validations:
                          - message: 'invalid dir: use only letters, digits, dots,
                              underscores, hyphens and single slashes, and no . or
                              .. components'
                            rule: self.matches('^/?([A-Za-z0-9._-]+/?)*$') && !self.matches('(^|/)[.][.]?(/|$)')
                        secretRef:
                          description: |-
                            Secret with a Google Cloud service account key in `key.json`. If omitted, the identity of
                            the pod is used; see `podTemplate.serviceAccountName`.
                          nullable: true
                          properties:
                            keys:
                              additionalProperties:
                                type: string
                              description: 'The Secret''s own name for each key, if
                                it differs: `{password: etcd-root-password}`.'
                              maxProperties: 8
                              type: object
                            name:
                              description: Name of the Secret.
                              maxLength: 253
                              minLength: 1
                              pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                              type: string
                            namespace:
                              description: |-
                                Namespace of the Secret. The default is the operator's. In any other, the operator's service
                                account needs the right to get this Secret.
                              maxLength: 63
                              minLength: 1
                              nullable: true
                              pattern: ^[a-z0-9]([a-z0-9-]*[a-z0-9])?$
                              type: string
                          required:
                          - name
                          type: object
                        storageClass:
                          description: |-
                            Storage class of new objects: `STANDARD`, `NEARLINE`, `COLDLINE` or `ARCHIVE`. The default
                            is the bucket's.
                          maxLength: 8
                          nullable: true
                          pattern: ^(STANDARD|NEARLINE|COLDLINE|ARCHIVE)$
                          type: string
                      required:
                      - bucket
                      type: object
                    name:
                      description: Name of this storage location. It appears in job
                        names such as `snapshot-NAME`.
                      maxLength: 20
                      minLength: 1
                      pattern: ^[a-z0-9]([a-z0-9-]*[a-z0-9])?$
                      type: string
                      x-kubernetes-validations:
                      - message: 'the name is reserved: choose a name other than local,
                          s3, gcs, azure, etcd or encryption'
                        rule: '!(self in [''local'', ''s3'', ''gcs'', ''azure'', ''etcd'',
                          ''encryption''])'
                    s3:
                      description: Stores backups in Amazon S3 or S3-compatible storage.
                      nullable: true
                      properties:
                        bucket:
                          description: Name of the S3 bucket.
                          maxLength: 63
                          minLength: 3
                          pattern: ^[A-Za-z0-9][A-Za-z0-9._-]+$
                          type: string
                        caSecretRef:
                          description: |-
                            Secret with the CA certificate of the S3 server in `ca.crt`. Required if a private CA signed
                            the server's certificate.
                          nullable: true
                          properties:
                            keys:
                              additionalProperties:
                                type: string
                              description: 'The Secret''s own name for each key, if
                                it differs: `{password: etcd-root-password}`.'
                              maxProperties: 8
                              type: object
                            name:
                              description: Name of the Secret.
                              maxLength: 253
                              minLength: 1
                              pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                              type: string
                            namespace:
                              description: |-
                                Namespace of the Secret. The default is the operator's. In any other, the operator's service
                                account needs the right to get this Secret.
                              maxLength: 63
                              minLength: 1
                              nullable: true
                              pattern: ^[a-z0-9]([a-z0-9-]*[a-z0-9])?$
                              type: string
                          required:
                          - name
                          type: object
                        dir:
                          description: Prefix (directory) in the bucket under which
                            backups are stored.
                          maxLength: 200
                          nullable: true
                          type: string
                          x-kubernetes-validations:
                          - message: 'invalid dir: use only letters, digits, dots,
                              underscores, hyphens and single slashes, and no . or
                              .. components'
                            rule: self.matches('^/?([A-Za-z0-9._-]+/?)*$') && !self.matches('(^|/)[.][.]?(/|$)')
                        endpoint:
                          description: URL of an S3-compatible server, such as `https://minio.example:9000`.
                            Omit it for Amazon S3.
                          maxLength: 250
                          nullable: true
                          type: string
                          x-kubernetes-validations:
                          - message: 'invalid endpoint: expected a URL such as https://minio.example:9000'
                            rule: self.matches('^https?://[A-Za-z0-9.:_\\[\\]-]+/?$')
                          - message: the endpoint must not be a cloud metadata address,
                              because that service exposes credentials
                            rule: '!self.matches(''^https?://(169[.]254[.]|100[.]100[.]100[.]200|metadata|\\[fe80:|\\[fd00:ec2:)'')'
                        region:
                          description: Region of the S3 bucket, such as `eu-central-1`.
                          maxLength: 64
                          nullable: true
                          pattern: ^[A-Za-z0-9-]+$
                          type: string
                        secretRef:
                          description: |-
                            Secret with the S3 credentials in the keys `ACCESS_KEY` and `SECRET_KEY`. If omitted, the
                            identity of the pod is used; see `podTemplate.serviceAccountName`.
                          nullable: true
                          properties:
                            keys:
                              additionalProperties:
                                type: string
                              description: 'The Secret''s own name for each key, if
                                it differs: `{password: etcd-root-password}`.'
                              maxProperties: 8
                              type: object
                            name:
                              description: Name of the Secret.
                              maxLength: 253
                              minLength: 1
                              pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                              type: string
                            namespace:
                              description: |-
                                Namespace of the Secret. The default is the operator's. In any other, the operator's service
                                account needs the right to get this Secret.
                              maxLength: 63
                              minLength: 1
                              nullable: true
                              pattern: ^[a-z0-9]([a-z0-9-]*[a-z0-9])?$
                              type: string
                          required:
                          - name
                          type: object
                        singleWriter:
                          description: |-
                            If true, a new archive is created in single-writer mode, for a server without conditional
                            writes. Requires `spec.etcd`, because each control-plane node would be a writer.
                          type: boolean
                        skipTLSVerify:
                          default: false
                          description: |-
                            If true, the S3 server's TLS certificate is not verified. An attacker on the network can
                            then read unencrypted snapshots and delete backups. Prefer `caSecretRef`.
                          type: boolean
                        sse:
                          description: |-
                            Server-side encryption of new objects: `AES256`, `aws:kms` or `aws:kms:dsse`. The default is
                            the bucket's.
                          maxLength: 12
                          nullable: true
                          pattern: ^(AES256|aws:kms|aws:kms:dsse)$
                          type: string
                        sseKmsKeyId:
                          description: 'ID, alias or ARN of the KMS key that encrypts
                            new objects. Implies `sse: aws:kms`.'
                          maxLength: 2048
                          nullable: true
                          pattern: ^[A-Za-z0-9:/._-]+$
                          type: string
                        storageClass:
                          description: Storage class of new objects, such as `STANDARD_IA`.
                            The default is the bucket's.
                          maxLength: 64
                          nullable: true
                          pattern: ^[A-Za-z0-9_-]+$
                          type: string
                          x-kubernetes-validations:
                          - message: the storage class must allow reading objects
                              at once
                            rule: self != 'GLACIER' && self != 'DEEP_ARCHIVE'
                      required:
                      - bucket
                      type: object
                      x-kubernetes-validations:
                      - message: 'skipTLSVerify and caSecretRef cannot be used together:
                          skipTLSVerify would ignore the CA certificate'
                        rule: '!self.skipTLSVerify || !has(self.caSecretRef)'
                      - message: 'sseKmsKeyId requires sse: aws:kms, not AES256'
                        rule: '!has(self.sseKmsKeyId) || !has(self.sse) || self.sse
                          != ''AES256'''
                  required:
                  - name
                  type: object
                  x-kubernetes-validations:
                  - message: 'set exactly one storage provider: s3, gcs or azure'
                    rule: '(has(self.s3) ? 1 : 0) + (has(self.gcs) ? 1 : 0) + (has(self.azure)
                      ? 1 : 0) == 1'
                maxItems: 5
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
              nodeSelector:
                additionalProperties:
                  type: string
                description: |-
                  Labels of the nodes that run etcd. The default is the control-plane nodes. One agent per
                  node runs all configurations, so give them all the same labels.
                type: object
              paused:
                default: false
                description: If true, scheduled jobs do not run. Continuous backup
                  (`capture`) keeps running.
                type: boolean
              podTemplate:
                description: |-
                  Settings for the pods of this configuration's agents, and of the Jobs that restore its
                  backups.
                nullable: true
                properties:
                  affinity:
                    description: Affinity. Requires `spec.etcd`. Jobs that mount a
                      volume are placed like etcd instead.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  annotations:
                    additionalProperties:
                      type: string
                    description: Additional annotations.
                    type: object
                  env:
                    description: 'Proxy variables: `HTTPS_PROXY`, `HTTP_PROXY`, `ALL_PROXY`
                      and `NO_PROXY`.'
                    items:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    type: array
                  labels:
                    additionalProperties:
                      type: string
                    description: Additional labels.
                    type: object
                  nodeSelector:
                    additionalProperties:
                      type: string
                    description: Node labels. Requires `spec.etcd`. Jobs that mount
                      a volume are placed like etcd instead.
                    type: object
                  priorityClassName:
                    description: The priority class.
                    nullable: true
                    type: string
                  resources:
                    description: Requests and limits. They replace the defaults.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  securityContext:
                    description: |-
                      The pod's security context. For agents of other clusters, it replaces the default user and
                      `fsGroup`, 65532. Jobs keep etcd's user, groups and other settings.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  serviceAccountName:
                    description: |-
                      The service account, for workload identity and pull secrets. It must exist in the operator's
                      namespace for agents, and in the StatefulSet's namespace for Jobs.
                    nullable: true
                    type: string
                  tolerations:
                    description: Additional tolerations.
                    items:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    type: array
                type: object
              remoteStorage:
                description: Stores backups in object storage. Each configured provider
                  receives its own copy.
                nullable: true
                properties:
                  azure:
                    description: Stores backups in Azure Blob Storage.
                    nullable: true
                    properties:
                      account:
                        description: Name of the storage account, if it is not in
                          `secretRef`.
                        maxLength: 24
                        minLength: 3
                        nullable: true
                        pattern: ^[a-z0-9]+$
                        type: string
                      container:
                        description: Name of the Azure Blob Storage container.
                        maxLength: 63
                        minLength: 3
                        pattern: ^[a-z0-9][a-z0-9-]+$
                        type: string
                      dir:
                        description: Prefix (directory) in the container under which
                          backups are stored.
                        maxLength: 200
                        nullable: true
                        type: string
                        x-kubernetes-validations:
                        - message: 'invalid dir: use only letters, digits, dots, underscores,
                            hyphens and single slashes, and no . or .. components'
                          rule: self.matches('^/?([A-Za-z0-9._-]+/?)*$') && !self.matches('(^|/)[.][.]?(/|$)')
                      secretRef:
                        description: |-
                          Secret with the Azure storage account name in `ACCOUNT`, and the account key in
                          `ACCOUNT_KEY` or a shared access signature in `SAS_TOKEN`. If omitted, the workload identity
                          of the pod is used; see `podTemplate.serviceAccountName`.
                        nullable: true
                        properties:
                          keys:
                            additionalProperties:
                              type: string
                            description: 'The Secret''s own name for each key, if
                              it differs: `{password: etcd-root-password}`.'
                            maxProperties: 8
                            type: object
                          name:
                            description: Name of the Secret.
                            maxLength: 253
                            minLength: 1
                            pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                            type: string
                          namespace:
                            description: |-
                              Namespace of the Secret. The default is the operator's. In any other, the operator's service
                              account needs the right to get this Secret.
                            maxLength: 63
                            minLength: 1
                            nullable: true
                            pattern: ^[a-z0-9]([a-z0-9-]*[a-z0-9])?$
                            type: string
                        required:
                        - name
                        type: object
                      storageClass:
                        description: 'Access tier of new blobs: `Hot`, `Cool` or `Cold`.
                          The default is the storage account''s.'
                        maxLength: 4
                        nullable: true
                        pattern: ^(Hot|Cool|Cold)$
                        type: string
                    required:
                    - container
                    type: object
                  gcs:
                    description: Stores backups in Google Cloud Storage.
                    nullable: true
                    properties:
                      bucket:
                        description: Name of the Google Cloud Storage bucket.
                        maxLength: 63
                        minLength: 3
                        pattern: ^[a-z0-9][a-z0-9._-]+$
                        type: string
                      dir:
                        description: Prefix (directory) in the bucket under which
                          backups are stored.
                        maxLength: 200
                        nullable: true
                        type: string
                        x-kubernetes-validations:
                        - message: 'invalid dir: use only letters, digits, dots, underscores,
                            hyphens and single slashes, and no . or .. components'
                          rule: self.matches('^/?([A-Za-z0-9._-]+/?)*$') && !self.matches('(^|/)[.][.]?(/|$)')
                      secretRef:
                        description: |-
                          Secret with a Google Cloud service account key in `key.json`. If omitted, the identity of
                          the pod is used; see `podTemplate.serviceAccountName`.
                        nullable: true
                        properties:
                          keys:
                            additionalProperties:
                              type: string
                            description: 'The Secret''s own name for each key, if
                              it differs: `{password: etcd-root-password}`.'
                            maxProperties: 8
                            type: object
                          name:
                            description: Name of the Secret.
                            maxLength: 253
                            minLength: 1
                            pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                            type: string
                          namespace:
                            description: |-
                              Namespace of the Secret. The default is the operator's. In any other, the operator's service
                              account needs the right to get this Secret.
                            maxLength: 63
                            minLength: 1
                            nullable: true
                            pattern: ^[a-z0-9]([a-z0-9-]*[a-z0-9])?$
                            type: string
                        required:
                        - name
                        type: object
                      storageClass:
                        description: |-
                          Storage class of new objects: `STANDARD`, `NEARLINE`, `COLDLINE` or `ARCHIVE`. The default
                          is the bucket's.
                        maxLength: 8
                        nullable: true
                        pattern: ^(STANDARD|NEARLINE|COLDLINE|ARCHIVE)$
                        type: string
                    required:
                    - bucket
                    type: object
                  s3:
                    description: Stores backups in Amazon S3 or S3-compatible storage.
                    nullable: true
                    properties:
                      bucket:
                        description: Name of the S3 bucket.
                        maxLength: 63
                        minLength: 3
                        pattern: ^[A-Za-z0-9][A-Za-z0-9._-]+$
                        type: string
                      caSecretRef:
                        description: |-
                          Secret with the CA certificate of the S3 server in `ca.crt`. Required if a private CA signed
                          the server's certificate.
                        nullable: true
                        properties:
                          keys:
                            additionalProperties:
                              type: string
                            description: 'The Secret''s own name for each key, if
                              it differs: `{password: etcd-root-password}`.'
                            maxProperties: 8
                            type: object
                          name:
                            description: Name of the Secret.
                            maxLength: 253
                            minLength: 1
                            pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                            type: string
                          namespace:
                            description: |-
                              Namespace of the Secret. The default is the operator's. In any other, the operator's service
                              account needs the right to get this Secret.
                            maxLength: 63
                            minLength: 1
                            nullable: true
                            pattern: ^[a-z0-9]([a-z0-9-]*[a-z0-9])?$
                            type: string
                        required:
                        - name
                        type: object
                      dir:
                        description: Prefix (directory) in the bucket under which
                          backups are stored.
                        maxLength: 200
                        nullable: true
                        type: string
                        x-kubernetes-validations:
                        - message: 'invalid dir: use only letters, digits, dots, underscores,
                            hyphens and single slashes, and no . or .. components'
                          rule: self.matches('^/?([A-Za-z0-9._-]+/?)*$') && !self.matches('(^|/)[.][.]?(/|$)')
                      endpoint:
                        description: URL of an S3-compatible server, such as `https://minio.example:9000`.
                          Omit it for Amazon S3.
                        maxLength: 250
                        nullable: true
                        type: string
                        x-kubernetes-validations:
                        - message: 'invalid endpoint: expected a URL such as https://minio.example:9000'
                          rule: self.matches('^https?://[A-Za-z0-9.:_\\[\\]-]+/?$')
                        - message: the endpoint must not be a cloud metadata address,
                            because that service exposes credentials
                          rule: '!self.matches(''^https?://(169[.]254[.]|100[.]100[.]100[.]200|metadata|\\[fe80:|\\[fd00:ec2:)'')'
                      region:
                        description: Region of the S3 bucket, such as `eu-central-1`.
                        maxLength: 64
                        nullable: true
                        pattern: ^[A-Za-z0-9-]+$
                        type: string
                      secretRef:
                        description: |-
                          Secret with the S3 credentials in the keys `ACCESS_KEY` and `SECRET_KEY`. If omitted, the
                          identity of the pod is used; see `podTemplate.serviceAccountName`.
                        nullable: true
                        properties:
                          keys:
                            additionalProperties:
                              type: string
                            description: 'The Secret''s own name for each key, if
                              it differs: `{password: etcd-root-password}`.'
                            maxProperties: 8
                            type: object
                          name:
                            description: Name of the Secret.
                            maxLength: 253
                            minLength: 1
                            pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                            type: string
                          namespace:
                            description: |-
                              Namespace of the Secret. The default is the operator's. In any other, the operator's service
                              account needs the right to get this Secret.
                            maxLength: 63
                            minLength: 1
                            nullable: true
                            pattern: ^[a-z0-9]([a-z0-9-]*[a-z0-9])?$
                            type: string
                        required:
                        - name
                        type: object
                      singleWriter:
                        description: |-
                          If true, a new archive is created in single-writer mode, for a server without conditional
                          writes. Requires `spec.etcd`, because each control-plane node would be a writer.
                        type: boolean
                      skipTLSVerify:
                        default: false
                        description: |-
                          If true, the S3 server's TLS certificate is not verified. An attacker on the network can
                          then read unencrypted snapshots and delete backups. Prefer `caSecretRef`.
                        type: boolean
                      sse:
                        description: |-
                          Server-side encryption of new objects: `AES256`, `aws:kms` or `aws:kms:dsse`. The default is
                          the bucket's.
                        maxLength: 12
                        nullable: true
                        pattern: ^(AES256|aws:kms|aws:kms:dsse)$
                        type: string
                      sseKmsKeyId:
                        description: 'ID, alias or ARN of the KMS key that encrypts
                          new objects. Implies `sse: aws:kms`.'
                        maxLength: 2048
                        nullable: true
                        pattern: ^[A-Za-z0-9:/._-]+$
                        type: string
                      storageClass:
                        description: Storage class of new objects, such as `STANDARD_IA`.
                          The default is the bucket's.
                        maxLength: 64
                        nullable: true
                        pattern: ^[A-Za-z0-9_-]+$
                        type: string
                        x-kubernetes-validations:
                        - message: the storage class must allow reading objects at
                            once
                          rule: self != 'GLACIER' && self != 'DEEP_ARCHIVE'
                    required:
                    - bucket
                    type: object
                    x-kubernetes-validations:
                    - message: 'skipTLSVerify and caSecretRef cannot be used together:
                        skipTLSVerify would ignore the CA certificate'
                      rule: '!self.skipTLSVerify || !has(self.caSecretRef)'
                    - message: 'sseKmsKeyId requires sse: aws:kms, not AES256'
                      rule: '!has(self.sseKmsKeyId) || !has(self.sse) || self.sse
                        != ''AES256'''
                type: object
                x-kubernetes-validations:
                - message: 'set at least one storage provider: s3, gcs or azure'
                  rule: has(self.s3) || has(self.gcs) || has(self.azure)
              retention:
                description: |-
                  Retention rules that select the backups to keep. By default, snapshots are kept unless
                  `localStorage.ttl` expires them, and archives keep 7 days of change log plus 7 daily, 4
                  weekly and 6 monthly restore points. Rules set here replace the daily, weekly and monthly
                  defaults. An encrypted archive is pruned only if `encryption.identitySecretRef` is set. The
                  newest backup is always kept, and so is the last snapshot taken before the cluster was
                  rolled back.
                nullable: true
                properties:
                  daily:
                    description: 'Number of daily backups to keep: the newest backup
                      of each day (UTC).'
                    format: int32
                    maximum: 100000
                    minimum: 0
                    nullable: true
                    type: integer
                  hourly:
                    description: 'Number of hourly backups to keep: the newest backup
                      of each hour.'
                    format: int32
                    maximum: 100000
                    minimum: 0
                    nullable: true
                    type: integer
                  last:
                    description: Number of most recent backups to keep.
                    format: int32
                    maximum: 100000
                    minimum: 0
                    nullable: true
                    type: integer
                  log:
                    description: |-
                      How long archives keep the change log for point-in-time recovery. The default is `7d`, even
                      if other rules are set.
                    maxLength: 20
                    nullable: true
                    pattern: ^([0-9]+[smhd])*[0-9]+(\.[0-9]+)?[smhd]$
                    type: string
                  monthly:
                    description: 'Number of monthly backups to keep: the newest backup
                      of each month.'
                    format: int32
                    maximum: 100000
                    minimum: 0
                    nullable: true
                    type: integer
                  weekly:
                    description: 'Number of weekly backups to keep: the newest backup
                      of each week.'
                    format: int32
                    maximum: 100000
                    minimum: 0
                    nullable: true
                    type: integer
                  within:
                    description: Keep all backups that are newer than this duration,
                      such as `36h`.
                    maxLength: 20
                    nullable: true
                    pattern: ^([0-9]+[smhd])*[0-9]+(\.[0-9]+)?[smhd]$
                    type: string
                type: object
              schedule:
                description: |-
                  Schedule for snapshots, which are files that etcdutl can restore: a five-field cron
                  expression, a shortcut such as `@daily`, or an interval such as `@every 10m`.
                maxLength: 100
                minLength: 1
                nullable: true
                type: string
                x-kubernetes-validations:
                - message: 'invalid schedule: expected a value such as 0 */6 * * *,
                    @daily or @every 10m'
                  rule: self.matches('^[@A-Za-z0-9*/,?# -]+$')
              timeZone:
                description: |-
                  Time zone of all schedules in this configuration, such as `Europe/Berlin`. The default is
                  UTC.
                maxLength: 64
                minLength: 1
                nullable: true
                type: string
                x-kubernetes-validations:
                - message: 'invalid time zone: expected a name such as Europe/Berlin'
                  rule: self.matches('^[A-Za-z0-9_+/-]+$')
              verify:
                description: |-
                  Scheduled verification, which reads each archive and compares it with the hashes that the
                  etcd members reported.
                nullable: true
                properties:
                  schedule:
                    description: |-
                      Schedule for verifying the archives. The default is once a week, or once a day with
                      `capture.bases: auto`.
                    maxLength: 100
                    nullable: true
                    type: string
                type: object
            type: object
            x-kubernetes-validations:
            - message: 'no backup is configured: set schedule for snapshots, or capture
                for continuous backup'
              rule: has(self.schedule) || has(self.capture)
            - message: 'no storage is configured: set localStorage or remoteStorage'
              rule: has(self.localStorage) || has(self.remoteStorage) || has(self.moreRemoteStorage)
            - message: localStorage cannot be used with spec.etcd (an external cluster),
                because localStorage is a directory on the control-plane nodes. Use
                remoteStorage
              rule: '!has(self.etcd) || !has(self.localStorage)'
            - message: hostPaths and nodeSelector cannot be used with spec.etcd (an
                external cluster)
              rule: '!has(self.etcd) || !(has(self.hostPaths) || has(self.nodeSelector))'
            - message: 'capture requires encryption: set encryption.recipients, or
                encryption.unencrypted: true'
              rule: '!has(self.capture) || has(self.encryption)'
            - message: hostFiles requires capture and encryption.recipients, because
                the files include private keys. hostFiles cannot be used for an external
                etcd cluster
              rule: '!has(self.hostFiles) || (!has(self.etcd) && has(self.capture)
                && has(self.encryption) && !self.encryption.unencrypted)'
          status:
            default:
              conditions:
              - lastTransitionTime: "1970-01-01T00:00:00Z"
                message: No operator has handled this resource yet. Check that the
                  operator runs, and that this resource is in the operator's namespace.
                  It ignores all others.
                reason: NotHandled
                status: Unknown
                type: Ready
            description: |-
              Observed state of the configuration, written by the operator. Backups do not depend on this
              status.
            nullable: true
            properties:
              agents:
                description: Name of the DaemonSet or Deployment whose agents run
                  this configuration.
                nullable: true
                type: string
              archives:
                description: |-
                  URLs of the archives in object storage that have had a backup. If one of them goes missing,
                  the agents do not create it again.
                items:
                  type: string
                type: array
              conditions:
                description: |-
                  Conditions of the configuration: `Ready`, `RemoteReachable`, `Capturing` (continuous backup
                  is running), `Proven` (the archives were verified) and `Drilled` (a test restore succeeded).
                  If a condition is False, its message explains what to do.
                items:
                  description: One aspect of the configuration's current state.
                  properties:
                    lastTransitionTime:
                      description: Time at which the condition's status last changed.
                      format: date-time
                      type: string
                    message:
                      default: ""
                      description: |-
                        Human-readable explanation of the condition's status. After a failure, it includes the
                        recommended action.
                      type: string
                    observedGeneration:
                      description: The `metadata.generation` of the configuration
                        that this condition describes.
                      format: int64
                      nullable: true
                      type: integer
                    reason:
                      description: Machine-readable reason for the condition's status,
                        in CamelCase.
                      type: string
                    status:
                      description: 'Status of the condition: `True`, `False` or `Unknown`.'
                      type: string
                    type:
                      description: Type of the condition, such as `Ready`.
                      type: string
                  required:
                  - lastTransitionTime
                  - reason
                  - status
                  - type
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              estimatedRestoreSeconds:
                description: Estimated restore time in seconds, as measured by the
                  last drill.
                format: int64
                nullable: true
                type: integer
              lastSuccess:
                description: Time of the last successful backup to any storage location.
                format: date-time
                nullable: true
                type: string
              observedGeneration:
                description: The `metadata.generation` of the configuration that this
                  status describes.
                format: int64
                nullable: true
                type: integer
              records:
                description: Recent job runs, newest first. `rekindle records` shows
                  the full history.
                items:
                  description: One run of a job on one agent.
                  properties:
                    backupTimestamp:
                      description: Time at which the job started.
                      format: date-time
                      type: string
                    fileName:
                      description: File name of the snapshot that the job saved.
                      nullable: true
                      type: string
                    job:
                      description: Name of the job, such as `snapshot-local`, `base`
                        or `drill-s3`.
                      type: string
                    node:
                      description: Name of the node or pod on which the job ran.
                      type: string
                    reason:
                      description: Reason why the job did not succeed, and the recommended
                        action.
                      nullable: true
                      type: string
                    result:
                      description: |-
                        Result of the job: `Done`, `Failed`, `Refused` (by a safety check), `Away` (etcd or the
                        storage was unreachable) or `Interrupted`.
                      type: string
                    revision:
                      description: The etcd revision that the job saved or restored.
                      format: int64
                      nullable: true
                      type: integer
                    size:
                      description: Number of bytes that the job wrote.
                      format: int64
                      nullable: true
                      type: integer
                  required:
                  - backupTimestamp
                  - job
                  - node
                  - result
                  type: object
                type: array
              restorePoints:
                description: Time range of the available restore points.
                nullable: true
                properties:
                  newest:
                    description: Time of the newest restore point in any storage location.
                      Updated every 2 minutes.
                    format: date-time
                    nullable: true
                    type: string
                  oldest:
                    description: Time of the oldest restore point in any archive.
                    format: date-time
                    nullable: true
                    type: string
                type: object
            type: object
        required:
        - spec
        title: EtcdBackupConfiguration
        type: object
        x-kubernetes-validations:
        - message: metadata.name must have at most 40 characters and no dots
          rule: self.metadata.name.size() <= 40 && !self.metadata.name.contains('.')
    served: true
    storage: true
    subresources:
      status: {}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: etcdbackups.rekindle.dev
spec:
  group: rekindle.dev
  names:
    categories:
    - rekindle
    kind: EtcdBackup
    plural: etcdbackups
    shortNames:
    - eb
    singular: etcdbackup
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.configuration
      name: Configuration
      type: string
    - jsonPath: .status.phase
      name: Phase
      type: string
    - jsonPath: .status.message
      name: Message
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: Requests one on-demand backup. Deleting this resource does not
          delete the backup.
        properties:
          spec:
            description: Specification of an on-demand backup.
            properties:
              configuration:
                description: Name of the EtcdBackupConfiguration to take a backup
                  for.
                maxLength: 63
                minLength: 1
                type: string
              keepFor:
                description: |-
                  Duration for which prune keeps the named restore point, such as 30d. If omitted, it is kept
                  until its name is removed.
                nullable: true
                pattern: ^([0-9]{1,4}[smhd]){0,3}[0-9]{1,4}(\.[0-9]{1,4})?[smhd]$
                type: string
              pointName:
                description: Name of the new restore point in each archive. ARCHIVE@NAME
                  selects it, and prune keeps it.
                nullable: true
                pattern: ^[a-z][a-z0-9.-]{0,62}$
                type: string
              ttlSecondsAfterFinished:
                description: |-
                  Seconds after completion until this EtcdBackup is deleted, as for a Job. The backup itself
                  is kept. If omitted, the resource is never deleted automatically.
                format: int64
                maximum: 2.147483647e+09
                minimum: 0
                nullable: true
                type: integer
            required:
            - configuration
            type: object
            x-kubernetes-validations:
            - message: 'the spec is immutable: create a new EtcdBackup to take another
                backup'
              rule: self == oldSelf
          status:
            default:
              message: No operator has handled this resource yet. Check that the operator
                runs, and that this resource is in the operator's namespace. It ignores
                all others.
              phase: Waiting
            description: Progress and result of an on-demand backup or drill.
            nullable: true
            properties:
              completionTime:
                description: Time at which the last job of the request finished.
                format: date-time
                nullable: true
                type: string
              message:
                default: ""
                description: Result of the request, or the reason why it is still
                  waiting.
                type: string
              phase:
                default: Waiting
                description: 'Current phase of the request: `Waiting`, `Running`,
                  `Done` or `Failed`.'
                enum:
                - Waiting
                - Running
                - Done
                - Failed
                type: string
              records:
                description: Job runs for this request, one for each agent and storage
                  location.
                items:
                  description: One run of a job on one agent.
                  properties:
                    backupTimestamp:
                      description: Time at which the job started.
                      format: date-time
                      type: string
                    fileName:
                      description: File name of the snapshot that the job saved.
                      nullable: true
                      type: string
                    job:
                      description: Name of the job, such as `snapshot-local`, `base`
                        or `drill-s3`.
                      type: string
                    node:
                      description: Name of the node or pod on which the job ran.
                      type: string
                    reason:
                      description: Reason why the job did not succeed, and the recommended
                        action.
                      nullable: true
                      type: string
                    result:
                      description: |-
                        Result of the job: `Done`, `Failed`, `Refused` (by a safety check), `Away` (etcd or the
                        storage was unreachable) or `Interrupted`.
                      type: string
                    revision:
                      description: The etcd revision that the job saved or restored.
                      format: int64
                      nullable: true
                      type: integer
                    size:
                      description: Number of bytes that the job wrote.
                      format: int64
                      nullable: true
                      type: integer
                  required:
                  - backupTimestamp
                  - job
                  - node
                  - result
                  type: object
                type: array
            type: object
        required:
        - spec
        title: EtcdBackup
        type: object
    served: true
    storage: true
    subresources:
      status: {}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: etcddrills.rekindle.dev
spec:
  group: rekindle.dev
  names:
    categories:
    - rekindle
    kind: EtcdDrill
    plural: etcddrills
    shortNames:
    - ed
    singular: etcddrill
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.configuration
      name: Configuration
      type: string
    - jsonPath: .status.phase
      name: Phase
      type: string
    - jsonPath: .status.message
      name: Message
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: 'Requests one on-demand drill: a test restore from each archive.
          The running cluster is not affected.'
        properties:
          spec:
            description: Specification of an on-demand drill (test restore).
            properties:
              configuration:
                description: |-
                  Name of the EtcdBackupConfiguration whose archives are tested. That configuration must have
                  `drill` set.
                maxLength: 63
                minLength: 1
                type: string
              ttlSecondsAfterFinished:
                description: |-
                  Seconds after completion until this EtcdDrill is deleted, as for a Job. If omitted, the
                  resource is never deleted automatically.
                format: int64
                maximum: 2.147483647e+09
                minimum: 0
                nullable: true
                type: integer
            required:
            - configuration
            type: object
            x-kubernetes-validations:
            - message: 'the spec is immutable: create a new EtcdDrill to run another
                drill'
              rule: self == oldSelf
          status:
            default:
              message: No operator has handled this resource yet. Check that the operator
                runs, and that this resource is in the operator's namespace. It ignores
                all others.
              phase: Waiting
            description: Progress and result of an on-demand backup or drill.
            nullable: true
            properties:
              completionTime:
                description: Time at which the last job of the request finished.
                format: date-time
                nullable: true
                type: string
              message:
                default: ""
                description: Result of the request, or the reason why it is still
                  waiting.
                type: string
              phase:
                default: Waiting
                description: 'Current phase of the request: `Waiting`, `Running`,
                  `Done` or `Failed`.'
                enum:
                - Waiting
                - Running
                - Done
                - Failed
                type: string
              records:
                description: Job runs for this request, one for each agent and storage
                  location.
                items:
                  description: One run of a job on one agent.
                  properties:
                    backupTimestamp:
                      description: Time at which the job started.
                      format: date-time
                      type: string
                    fileName:
                      description: File name of the snapshot that the job saved.
                      nullable: true
                      type: string
                    job:
                      description: Name of the job, such as `snapshot-local`, `base`
                        or `drill-s3`.
                      type: string
                    node:
                      description: Name of the node or pod on which the job ran.
                      type: string
                    reason:
                      description: Reason why the job did not succeed, and the recommended
                        action.
                      nullable: true
                      type: string
                    result:
                      description: |-
                        Result of the job: `Done`, `Failed`, `Refused` (by a safety check), `Away` (etcd or the
                        storage was unreachable) or `Interrupted`.
                      type: string
                    revision:
                      description: The etcd revision that the job saved or restored.
                      format: int64
                      nullable: true
                      type: integer
                    size:
                      description: Number of bytes that the job wrote.
                      format: int64
                      nullable: true
                      type: integer
                  required:
                  - backupTimestamp
                  - job
                  - node
                  - result
                  type: object
                type: array
            type: object
        required:
        - spec
        title: EtcdDrill
        type: object
    served: true
    storage: true
    subresources:
      status: {}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: etcdrestores.rekindle.dev
spec:
  group: rekindle.dev
  names:
    categories:
    - rekindle
    kind: EtcdRestore
    plural: etcdrestores
    shortNames:
    - er
    singular: etcdrestore
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.statefulSet.name
      name: StatefulSet
      type: string
    - jsonPath: .status.phase
      name: Phase
      type: string
    - jsonPath: .status.plan.id
      name: Plan
      type: string
    - jsonPath: .status.plan.revision
      name: Revision
      type: integer
    - jsonPath: .status.message
      name: Message
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: Replaces the data of the etcd cluster in a StatefulSet with a
          backup, or one member with a copy from the others. Nothing changes until
          spec.confirm is set to status.plan.id. Old data is renamed, never deleted.
          Deleting this resource rolls back a restore from a backup that has not finished.
        properties:
          spec:
            description: |-
              Specification of a restore. Only `confirm`, `allowLiveCluster`, `allowPreStopHook`,
              `ownerPaused` and `resetRootPassword` can be changed.
            properties:
              allowLiveCluster:
                default: false
                description: |-
                  If true, the cluster is restored even if it has quorum or its quorum cannot be determined.
                  All writes after the restore point are lost.
                type: boolean
              allowPreStopHook:
                description: |-
                  States that the preStop hook of etcd's container removes no member, as in Milvus's image.
                  A hook that does remove members makes a rollback impossible.
                type: boolean
              confirm:
                description: |-
                  ID of the plan to execute, copied from `status.plan.id`. Nothing changes until it matches.
                  A confirmation is valid once: if the restore does not start, the plan gets a new ID.
                maxLength: 64
                nullable: true
                type: string
              etcd:
                description: Credentials for connecting to the members. The default
                  is those of the configuration.
                nullable: true
                properties:
                  caSecretRef:
                    description: Secret with etcd's CA certificate in `ca.crt`, if
                      it is not in `tlsSecretRef`.
                    nullable: true
                    properties:
                      keys:
                        additionalProperties:
                          type: string
                        description: 'The Secret''s own name for each key, if it differs:
                          `{password: etcd-root-password}`.'
                        maxProperties: 8
                        type: object
                      name:
                        description: Name of the Secret.
                        maxLength: 253
                        minLength: 1
                        pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                        type: string
                      namespace:
                        description: |-
                          Namespace of the Secret. The default is the operator's. In any other, the operator's service
                          account needs the right to get this Secret.
                        maxLength: 63
                        minLength: 1
                        nullable: true
                        pattern: ^[a-z0-9]([a-z0-9-]*[a-z0-9])?$
                        type: string
                    required:
                    - name
                    type: object
                  tlsSecretRef:
                    description: |-
                      Secret with etcd's CA certificate in `ca.crt`. If etcd requires a client certificate, the
                      Secret must also contain `tls.crt` and `tls.key`.
                    nullable: true
                    properties:
                      keys:
                        additionalProperties:
                          type: string
                        description: 'The Secret''s own name for each key, if it differs:
                          `{password: etcd-root-password}`.'
                        maxProperties: 8
                        type: object
                      name:
                        description: Name of the Secret.
                        maxLength: 253
                        minLength: 1
                        pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                        type: string
                      namespace:
                        description: |-
                          Namespace of the Secret. The default is the operator's. In any other, the operator's service
                          account needs the right to get this Secret.
                        maxLength: 63
                        minLength: 1
                        nullable: true
                        pattern: ^[a-z0-9]([a-z0-9-]*[a-z0-9])?$
                        type: string
                    required:
                    - name
                    type: object
                  userSecretRef:
                    description: Secret with the keys `username` and `password`. Required
                      if etcd has authentication enabled.
                    nullable: true
                    properties:
                      keys:
                        additionalProperties:
                          type: string
                        description: 'The Secret''s own name for each key, if it differs:
                          `{password: etcd-root-password}`.'
                        maxProperties: 8
                        type: object
                      name:
                        description: Name of the Secret.
                        maxLength: 253
                        minLength: 1
                        pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                        type: string
                      namespace:
                        description: |-
                          Namespace of the Secret. The default is the operator's. In any other, the operator's service
                          account needs the right to get this Secret.
                        maxLength: 63
                        minLength: 1
                        nullable: true
                        pattern: ^[a-z0-9]([a-z0-9-]*[a-z0-9])?$
                        type: string
                    required:
                    - name
                    type: object
                  username:
                    description: Name of etcd's user, if it is not in `userSecretRef`.
                    maxLength: 253
                    minLength: 1
                    nullable: true
                    type: string
                type: object
              identitySecretRef:
                description: |-
                  Secret with the private key (age identity) that decrypts the backup, in the key `identity`.
                  The default is the configuration's `encryption.identitySecretRef`.
                nullable: true
                properties:
                  keys:
                    additionalProperties:
                      type: string
                    description: 'The Secret''s own name for each key, if it differs:
                      `{password: etcd-root-password}`.'
                    maxProperties: 8
                    type: object
                  name:
                    description: Name of the Secret.
                    maxLength: 253
                    minLength: 1
                    pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                    type: string
                  namespace:
                    description: |-
                      Namespace of the Secret. The default is the operator's. In any other, the operator's service
                      account needs the right to get this Secret.
                    maxLength: 63
                    minLength: 1
                    nullable: true
                    pattern: ^[a-z0-9]([a-z0-9-]*[a-z0-9])?$
                    type: string
                required:
                - name
                type: object
              member:
                description: The one member to replace, while the others keep serving.
                  No backup is read.
                nullable: true
                properties:
                  acceptLoss:
                    description: If true, the member is replaced even if it has writes
                      that the cluster lacks.
                    type: boolean
                  configuration:
                    description: Name of the EtcdBackupConfiguration that has etcd's
                      credentials and the settings for pods.
                    maxLength: 63
                    minLength: 1
                    pattern: ^[a-z0-9]([a-z0-9-]*[a-z0-9])?$
                    type: string
                  pod:
                    description: Name of the member's pod.
                    maxLength: 253
                    minLength: 1
                    pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                    type: string
                required:
                - configuration
                - pod
                type: object
              overrides:
                description: Settings that replace those derived from the StatefulSet's
                  pod template.
                nullable: true
                properties:
                  acceptAuthFrom:
                    description: |-
                      The users, roles and passwords to restore if access was revoked after the restore point:
                      `point` for those of the restore point, or `latest` for the newest in the archive.
                    maxLength: 6
                    nullable: true
                    pattern: ^(point|latest)$
                    type: string
                  acceptLoss:
                    description: If true, the cluster is restored even if the result
                      lacks data that the storage visibly has.
                    type: boolean
                  bumpRevision:
                    description: |-
                      Amount by which the revision is raised, so that clients never see it decrease. 0 keeps the
                      backup's revision. The default is the same as for `rekindle restore`.
                    format: int64
                    minimum: 0
                    nullable: true
                    type: integer
                  dataDir:
                    description: Absolute path of the data directory in etcd's container.
                    maxLength: 250
                    minLength: 2
                    nullable: true
                    pattern: ^/
                    type: string
                  group:
                    description: ID of the group that owns the restored files.
                    format: int64
                    maximum: 2.147483647e+09
                    minimum: 0
                    nullable: true
                    type: integer
                  members:
                    description: All members of the restored cluster, in the order
                      of the pods' ordinals.
                    items:
                      description: The name and the URLs of one member.
                      properties:
                        clientURL:
                          description: URL at which other pods in the StatefulSet's
                            namespace reach the member's client port.
                          maxLength: 300
                          nullable: true
                          pattern: ^https?://[A-Za-z0-9.:_\[\]-]+:[0-9]+$
                          type: string
                        name:
                          description: Name of the member, as in etcd's `--name`.
                          maxLength: 253
                          minLength: 1
                          pattern: ^[^\s,=]+$
                          type: string
                        peerURLs:
                          description: Peer URLs of the member, as in etcd's `--initial-advertise-peer-urls`.
                          items:
                            maxLength: 300
                            pattern: ^https?://[A-Za-z0-9.:_\[\]-]+:[0-9]+$
                            type: string
                          maxItems: 5
                          minItems: 1
                          type: array
                      required:
                      - name
                      - peerURLs
                      type: object
                    maxItems: 15
                    type: array
                  quotaBytes:
                    description: etcd's quota in bytes, if the pod template does not
                      show it.
                    format: int64
                    minimum: 1
                    nullable: true
                    type: integer
                  user:
                    description: ID of the user that owns the restored files.
                    format: int64
                    maximum: 2.147483647e+09
                    minimum: 0
                    nullable: true
                    type: integer
                  walDir:
                    description: Absolute path of the separate WAL directory in etcd's
                      container.
                    maxLength: 250
                    minLength: 2
                    nullable: true
                    pattern: ^/
                    type: string
                type: object
              ownerPaused:
                description: |-
                  States that the controller that owns the StatefulSet is paused, and stays so until the
                  restore has finished.
                type: boolean
              point:
                description: The restore point. If omitted, the latest restore point
                  at the time of planning is used.
                nullable: true
                properties:
                  at:
                    description: |-
                      Any restore point that the command line accepts after `ARCHIVE@`, such as `before-upgrade`,
                      `CLUSTER:latest` or `10 minutes ago`. A relative time counts from the creation of the
                      EtcdRestore, and a time without a zone is in UTC.
                    maxLength: 300
                    minLength: 1
                    nullable: true
                    pattern: ^[^@#]+$
                    type: string
                  revision:
                    description: Revision to restore to.
                    format: int64
                    minimum: 1
                    nullable: true
                    type: integer
                  time:
                    description: Time to restore to, in RFC 3339, such as `2026-01-31T12:00:00Z`.
                    format: date-time
                    maxLength: 40
                    nullable: true
                    type: string
                type: object
                x-kubernetes-validations:
                - message: set exactly one of at, time and revision
                  rule: '(has(self.at) ? 1 : 0) + (has(self.time) ? 1 : 0) + (has(self.revision)
                    ? 1 : 0) == 1'
              resetRootPassword:
                description: |-
                  If true, the user `root` gets the password with which the restore logs in, instead of the
                  one in the backup. Use it if the chart has generated a new password. No other user changes.
                type: boolean
              source:
                default:
                  configuration: ""
                description: The backups to restore from. Omit it with `member`.
                properties:
                  configuration:
                    description: Name of an EtcdBackupConfiguration with remote storage.
                      Empty if `member` is set.
                    maxLength: 63
                    pattern: ^([a-z0-9]([a-z0-9-]*[a-z0-9])?)?$
                    type: string
                  snapshot:
                    description: |-
                      File name of a snapshot in the storage location. If omitted, the archive is used, or the
                      newest snapshot if the configuration has no continuous backup.
                    maxLength: 255
                    minLength: 1
                    nullable: true
                    pattern: ^[A-Za-z0-9_][A-Za-z0-9._:+-]*$
                    type: string
                  storage:
                    description: |-
                      Storage location of the configuration: `s3`, `gcs`, `azure`, or a name in
                      `moreRemoteStorage`. The default is the first one.
                    maxLength: 20
                    minLength: 1
                    nullable: true
                    pattern: ^[a-z0-9]([a-z0-9-]*[a-z0-9])?$
                    type: string
                required:
                - configuration
                type: object
              startTimeoutSeconds:
                default: 600
                description: |-
                  Seconds for which a phase waits for pods and Jobs to stop or start, and for the members to
                  become healthy. After this timeout, the restore is refused or rolled back.
                format: int64
                maximum: 86400
                minimum: 1
                type: integer
              statefulSet:
                description: The StatefulSet whose etcd data is replaced.
                properties:
                  container:
                    description: Name of etcd's container. The default is the only
                      container, or the one that runs etcd.
                    maxLength: 63
                    minLength: 1
                    nullable: true
                    pattern: ^[a-z0-9]([a-z0-9-]*[a-z0-9])?$
                    type: string
                  name:
                    description: Name of the StatefulSet.
                    maxLength: 253
                    minLength: 1
                    pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                    type: string
                  namespace:
                    description: |-
                      Namespace of the StatefulSet. The default is the operator's namespace. For any other, grant
                      rights with `rekindle operator manifests --restore-namespace`.
                    maxLength: 63
                    minLength: 1
                    nullable: true
                    pattern: ^[a-z0-9]([a-z0-9-]*[a-z0-9])?$
                    type: string
                required:
                - name
                type: object
            required:
            - statefulSet
            type: object
            x-kubernetes-validations:
            - message: 'the spec is immutable, except for confirm, allowLiveCluster,
                allowPreStopHook, ownerPaused and resetRootPassword: create a new
                EtcdRestore'
              rule: 'self.statefulSet == oldSelf.statefulSet && self.source == oldSelf.source
                && self.startTimeoutSeconds == oldSelf.startTimeoutSeconds && (has(self.point)
                ? has(oldSelf.point) && self.point == oldSelf.point : !has(oldSelf.point))
                && (has(self.member) ? has(oldSelf.member) && self.member == oldSelf.member
                : !has(oldSelf.member)) && (has(self.overrides) ? has(oldSelf.overrides)
                && self.overrides == oldSelf.overrides : !has(oldSelf.overrides))
                && (has(self.etcd) ? has(oldSelf.etcd) && self.etcd == oldSelf.etcd
                : !has(oldSelf.etcd)) && (has(self.identitySecretRef) ? has(oldSelf.identitySecretRef)
                && self.identitySecretRef == oldSelf.identitySecretRef : !has(oldSelf.identitySecretRef))'
            - message: point cannot be used with source.snapshot, because a snapshot
                holds only one revision
              rule: '!has(self.point) || !has(self.source.snapshot)'
            - message: set either source.configuration, to restore all members, or
                member, to replace one
              rule: has(self.member) == (size(self.source.configuration) == 0)
            - message: member cannot be used with point or source, because no backup
                is read
              rule: '!has(self.member) || !(has(self.point) || has(self.source.snapshot)
                || has(self.source.storage))'
          status:
            default:
              message: No operator has handled this resource yet. Check that the operator
                runs, and that this resource is in the operator's namespace. It ignores
                all others.
              phase: Planning
            description: Plan, progress and result of a restore. The operator resumes
              from this status after a restart.
            nullable: true
            properties:
              completionTime:
                description: Time at which the restore reached `Done`, `RolledBack`
                  or `Failed`.
                format: date-time
                nullable: true
                type: string
              conditions:
                description: |-
                  The reason of the condition `Progressing` says what the restore is waiting for. In the phase
                  `Done`, `PodsReady` says whether all pods were ready when the restore finished.
                items:
                  description: One aspect of the configuration's current state.
                  properties:
                    lastTransitionTime:
                      description: Time at which the condition's status last changed.
                      format: date-time
                      type: string
                    message:
                      default: ""
                      description: |-
                        Human-readable explanation of the condition's status. After a failure, it includes the
                        recommended action.
                      type: string
                    observedGeneration:
                      description: The `metadata.generation` of the configuration
                        that this condition describes.
                      format: int64
                      nullable: true
                      type: integer
                    reason:
                      description: Machine-readable reason for the condition's status,
                        in CamelCase.
                      type: string
                    status:
                      description: 'Status of the condition: `True`, `False` or `Unknown`.'
                      type: string
                    type:
                      description: Type of the condition, such as `Ready`.
                      type: string
                  required:
                  - lastTransitionTime
                  - reason
                  - status
                  - type
                  type: object
                type: array
              deadline:
                description: Time at which the current phase stops waiting. It moves
                  while Jobs make progress.
                format: date-time
                nullable: true
                type: string
              externalScaleUps:
                description: Number of times that something else scaled the StatefulSet
                  up while it had to stay stopped.
                format: int32
                nullable: true
                type: integer
              failure:
                description: Reason why the restore was rolled back or failed.
                nullable: true
                type: string
              inputsHash:
                description: |-
                  Hash of the inputs of the last planning attempt. A refused restore is planned again when
                  they change.
                nullable: true
                type: string
              jobs:
                description: The latest Job for each task and member.
                items:
                  description: The latest Job for one task and member.
                  properties:
                    attempt:
                      description: Number of the attempt, starting at 1.
                      format: int32
                      type: integer
                    error:
                      description: Error of a Job that failed.
                      nullable: true
                      type: string
                    interrupted:
                      description: |-
                        True if pods of the StatefulSet started or stopped unexpectedly while the Job ran. Such a Job
                        is repeated if it fails.
                      type: boolean
                    name:
                      description: Name of the Job, in the StatefulSet's namespace.
                      type: string
                    neverStarted:
                      description: True as long as no container of any attempt has
                        started, so that nothing must be undone.
                      type: boolean
                    pod:
                      description: Pod whose volumes the Job changes. Omitted if the
                        task concerns the whole cluster.
                      nullable: true
                      type: string
                    restored:
                      description: Result of a `Stage` Job.
                      nullable: true
                      properties:
                        clusterID:
                          description: ID of the new cluster, in hexadecimal.
                          type: string
                        compactRevision:
                          default: 0
                          description: Compact revision of the restored data, or -1.
                          format: int64
                          type: integer
                        hash:
                          description: HashKV at that revision.
                          format: int64
                          type: integer
                        revision:
                          description: Revision of the restored data, after any bump.
                          format: int64
                          type: integer
                      required:
                      - clusterID
                      - hash
                      - revision
                      type: object
                    succeeded:
                      description: Whether the Job succeeded. Omitted until the Job
                        has finished.
                      nullable: true
                      type: boolean
                    task:
                      description: 'Task of the Job: `Plan`, `Check`, `Stage`, `Activate`,
                        `Verify`, `Deactivate` or `Reinstate`.'
                      enum:
                      - Plan
                      - Check
                      - Stage
                      - Activate
                      - Verify
                      - Deactivate
                      - Reinstate
                      type: string
                  required:
                  - attempt
                  - name
                  - task
                  type: object
                type: array
              message:
                default: ""
                description: What the restore is doing or waiting for, or its result.
                type: string
              observedGeneration:
                description: The `metadata.generation` of the EtcdRestore that this
                  status describes.
                format: int64
                nullable: true
                type: integer
              originalReplicas:
                description: Replica count of the StatefulSet before the restore.
                  A rollback returns to this count.
                format: int32
                nullable: true
                type: integer
              phase:
                default: Planning
                description: |-
                  Current phase: `Planning`, `AwaitingConfirmation`, `Checking`, `Stopping`, `Staging`,
                  `Activating`, `Starting`, `Verifying` and `Done`; or `Refused`, `RollingBack`, `RolledBack`
                  or `Failed`.
                enum:
                - Planning
                - AwaitingConfirmation
                - Refused
                - Checking
                - Stopping
                - Staging
                - Activating
                - Starting
                - Verifying
                - Done
                - RollingBack
                - RolledBack
                - Failed
                type: string
              phaseTime:
                description: Time at which the current phase began.
                format: date-time
                nullable: true
                type: string
              plan:
                description: What the restore will do when it is confirmed.
                nullable: true
                properties:
                  bumpRevision:
                    default: 0
                    description: Amount by which the revision will be raised.
                    format: int64
                    type: integer
                  dataDir:
                    description: Data directory that will be replaced on each member.
                    type: string
                  hasQuorum:
                    description: Whether the cluster had quorum when it was last checked.
                      Omitted if that is unknown.
                    nullable: true
                    type: boolean
                  id:
                    description: ID of the plan. Set `spec.confirm` to this value
                      to start the restore.
                    type: string
                  latestRevision:
                    description: |-
                      Highest revision of a member that responds, or else of the archive. Revisions after
                      `revision` will be lost.
                    format: int64
                    nullable: true
                    type: integer
                  members:
                    default: []
                    description: Members of the restored cluster, or the one member
                      that is replaced.
                    items:
                      description: A member of the restored cluster.
                      properties:
                        claims:
                          default: []
                          description: PersistentVolumeClaims that hold the member's
                            data. Missing claims will be created.
                          items:
                            type: string
                          type: array
                        name:
                          description: Name of the member in etcd.
                          type: string
                        peerURLs:
                          default: []
                          description: Peer URLs of the member.
                          items:
                            type: string
                          type: array
                        pod:
                          description: Name of the member's pod.
                          type: string
                      required:
                      - name
                      - pod
                      type: object
                    type: array
                  resetsRootPassword:
                    description: True if the user `root` will get the present password
                      instead of the one in the backup.
                    type: boolean
                  revision:
                    description: Revision of the backup.
                    format: int64
                    type: integer
                  source:
                    description: The backup that every member is restored from, as
                      a source for `rekindle restore`.
                    type: string
                  steps:
                    description: The steps that replace `spec.member`. Such a plan
                      has no source and no revision.
                    items:
                      type: string
                    type: array
                  time:
                    description: Time of the backup's revision, if it is known.
                    nullable: true
                    type: string
                  walDir:
                    description: Separate WAL directory that will be replaced on each
                      member.
                    nullable: true
                    type: string
                  warnings:
                    description: What will be lost, and other consequences of the
                      restore.
                    items:
                      type: string
                    type: array
                required:
                - dataDir
                - id
                - revision
                - source
                type: object
              refusalKind:
                description: Kind of refusal in the phase `Refused`, such as `LiveCluster`
                  or `NeedsOverrides`.
                nullable: true
                type: string
              restored:
                description: The restored data, which is the same on every member.
                nullable: true
                properties:
                  clusterID:
                    description: ID of the new cluster, in hexadecimal.
                    type: string
                  compactRevision:
                    default: 0
                    description: Compact revision of the restored data, or -1.
                    format: int64
                    type: integer
                  hash:
                    description: HashKV at that revision.
                    format: int64
                    type: integer
                  revision:
                    description: Revision of the restored data, after any bump.
                    format: int64
                    type: integer
                required:
                - clusterID
                - hash
                - revision
                type: object
              statefulSetUID:
                description: UID of the StatefulSet, recorded before the first change.
                nullable: true
                type: string
              stopped:
                description: True if the StatefulSet was last seen with 0 replicas
                  and must stay stopped.
                type: boolean
              target:
                description: Members, volumes and directories, recorded before the
                  first change. The format is internal.
                type: object
                x-kubernetes-preserve-unknown-fields: true
            type: object
        required:
        - spec
        title: EtcdRestore
        type: object
    served: true
    storage: true
    subresources:
      status: {}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  labels:
    app.kubernetes.io/name: rekindle-operator
  name: rekindle-operator
  namespace: rekindle
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  labels:
    app.kubernetes.io/name: rekindle-operator
  name: rekindle-operator
  namespace: rekindle
rules:
- apiGroups:
  - rekindle.dev
  resources:
  - etcdbackupconfigurations
  verbs:
  - list
  - watch
  - patch
- apiGroups:
  - rekindle.dev
  resources:
  - etcdbackups
  verbs:
  - list
  - watch
  - create
  - delete
- apiGroups:
  - rekindle.dev
  resources:
  - etcddrills
  verbs:
  - list
  - watch
  - delete
- apiGroups:
  - rekindle.dev
  resources:
  - etcdbackupconfigurations/status
  - etcdbackups/status
  - etcddrills/status
  verbs:
  - patch
- apiGroups:
  - apps
  resources:
  - daemonsets
  - deployments
  verbs:
  - list
  - watch
  - create
  - patch
  - delete
- apiGroups:
  - ""
  resources:
  - secrets
  verbs:
  - get
  - list
  - watch
  - create
  - patch
  - delete
- apiGroups:
  - ""
  resources:
  - pods
  verbs:
  - list
  - watch
- apiGroups:
  - events.k8s.io
  resources:
  - events
  verbs:
  - create
  - patch
- apiGroups:
  - coordination.k8s.io
  resources:
  - leases
  verbs:
  - create
- apiGroups:
  - coordination.k8s.io
  resourceNames:
  - rekindle-operator
  resources:
  - leases
  verbs:
  - get
  - update
- apiGroups:
  - rekindle.dev
  resources:
  - etcdrestores
  verbs:
  - list
  - watch
  - patch
- apiGroups:
  - rekindle.dev
  resources:
  - etcdrestores/status
  verbs:
  - update
- apiGroups:
  - ""
  resourceNames:
  - rekindle-restore
  resources:
  - secrets
  verbs:
  - update
- apiGroups:
  - apps
  resources:
  - statefulsets
  verbs:
  - get
- apiGroups:
  - apps
  resources:
  - statefulsets/scale
  verbs:
  - patch
- apiGroups:
  - batch
  resources:
  - jobs
  verbs:
  - list
  - create
  - delete
- apiGroups:
  - ""
  resources:
  - persistentvolumeclaims
  verbs:
  - list
  - create
- apiGroups:
  - ""
  resources:
  - configmaps
  verbs:
  - get
- apiGroups:
  - ""
  resources:
  - pods
  verbs:
  - create
  - delete
- apiGroups:
  - ""
  resources:
  - serviceaccounts
  verbs:
  - get
- apiGroups:
  - ""
  resources:
  - events
  verbs:
  - list
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  labels:
    app.kubernetes.io/name: rekindle-operator
  name: rekindle-operator
  namespace: rekindle
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: rekindle-operator
subjects:
- kind: ServiceAccount
  name: rekindle-operator
  namespace: rekindle
---
apiVersion: apps/v1
kind: Deployment
metadata:
  labels:
    app.kubernetes.io/name: rekindle-operator
  name: rekindle-operator
  namespace: rekindle
spec:
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: rekindle-operator
  template:
    metadata:
      labels:
        app.kubernetes.io/name: rekindle-operator
    spec:
      containers:
      - args:
        - operator
        - --listen=0.0.0.0:8379
        env:
        - name: POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: POD_NAMESPACE
          valueFrom:
            fieldRef:
              fieldPath: metadata.namespace
        - name: REKINDLE_IMAGE
          value: rekindle:0.6.0
        image: rekindle:0.6.0
        imagePullPolicy: IfNotPresent
        livenessProbe:
          httpGet:
            path: /healthz
            port: api
          timeoutSeconds: 5
        name: operator
        ports:
        - containerPort: 8379
          name: api
        readinessProbe:
          httpGet:
            path: /healthz
            port: api
          timeoutSeconds: 5
        resources:
          limits:
            memory: 128Mi
          requests:
            cpu: 20m
            memory: 64Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
      enableServiceLinks: false
      securityContext:
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      serviceAccountName: rekindle-operator
      tolerations:
      - effect: NoSchedule
        key: node-role.kubernetes.io/control-plane
        operator: Exists
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  labels:
    app.kubernetes.io/name: rekindle-operator
  name: rekindle-agent
  namespace: rekindle
spec:
  egress:
  - to:
    - namespaceSelector: {}
    - ipBlock:
        cidr: 0.0.0.0/0
        except:
        - 100.100.100.200/32
        - 169.254.0.0/16
    - ipBlock:
        cidr: ::/0
        except:
        - fd00:ec2::/32
        - fe80::/10
  - ports:
    - port: 53
      protocol: UDP
    - port: 53
      protocol: TCP
    to:
    - ipBlock:
        cidr: 169.254.0.0/16
  - ports:
    - port: 80
      protocol: TCP
    to:
    - ipBlock:
        cidr: 169.254.170.23/32
    - ipBlock:
        cidr: fd00:ec2::23/128
  - ports:
    - port: 988
      protocol: TCP
    to:
    - ipBlock:
        cidr: 169.254.169.252/32
  ingress:
  - from:
    - namespaceSelector: {}
    ports:
    - port: 8379
      protocol: TCP
  podSelector:
    matchLabels:
      app.kubernetes.io/name: rekindle-agent
  policyTypes:
  - Ingress
  - Egress
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  labels:
    app.kubernetes.io/name: rekindle-operator
    rbac.authorization.k8s.io/aggregate-to-view: "true"
  name: rekindle-view-rekindle
rules:
- apiGroups:
  - rekindle.dev
  resources:
  - etcdbackupconfigurations
  - etcdbackups
  - etcddrills
  - etcdrestores
  verbs:
  - get
  - list
  - watch
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  labels:
    app.kubernetes.io/name: rekindle-operator
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
  name: rekindle-edit-rekindle
rules:
- apiGroups:
  - rekindle.dev
  resources:
  - etcdbackupconfigurations
  - etcdbackups
  - etcddrills
  - etcdrestores
  verbs:
  - create
  - update
  - patch
  - delete
