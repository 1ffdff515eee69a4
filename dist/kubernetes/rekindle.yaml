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
      name: What
      priority: 1
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: Which etcd is backed up, when, and to where. Deleting one deletes
          no backup.
        properties:
          spec:
            description: Which etcd is backed up, when, and to where.
            properties:
              capture:
                description: 'The cluster is followed, revision by revision, into
                  an archive in each storage: any second can be brought back.'
                nullable: true
                properties:
                  bases:
                    description: When bases are made, as a schedule; without it every
                      hour. A restore reads one, and what came since.
                    maxLength: 100
                    nullable: true
                    type: string
                  flushInterval:
                    description: 'What has come is written so often, such as `5s`
                      (which it is without this): what came since is what a disaster
                      costs.'
                    maxLength: 20
                    nullable: true
                    pattern: ^([0-9]+(ms|s|m|h))+$
                    type: string
                type: object
              drill:
                description: The newest restore point of each archive, and another
                  by chance, are restored for a trial.
                nullable: true
                properties:
                  schedule:
                    description: When; without it once a day.
                    maxLength: 100
                    nullable: true
                    type: string
                type: object
              encryption:
                description: Who can read archives and remote snapshots.
                nullable: true
                properties:
                  identitySecretRef:
                    description: |-
                      Secret with an owner's identity in `identity`: verifying, pruning and drills of encrypted archives need one. Whoever
                      reads the Secret can read the archives, too.
                    nullable: true
                    properties:
                      name:
                        description: Its name.
                        maxLength: 253
                        minLength: 1
                        pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                        type: string
                    required:
                    - name
                    type: object
                  recipients:
                    description: |-
                      Public keys of age, `age1…`, of those who can: two at least, for one may be lost. Each new snapshot is
                      encrypted to this list. An archive takes it when it is created; `rekindle archive rekey` changes it there.
                    items:
                      maxLength: 120
                      pattern: ^age1[a-z0-9]+$
                      type: string
                    maxItems: 20
                    type: array
                  snapshots:
                    description: |-
                      Which snapshots are encrypted to `recipients`: `Remote` (the default) for those in object storage, `All` for those in
                      `localStorage` too, or `None`. An unencrypted snapshot exposes every Secret of the cluster, including the one that
                      `identitySecretRef` names.
                    enum:
                    - Remote
                    - All
                    - None
                    nullable: true
                    type: string
                  unencrypted:
                    default: false
                    description: Whoever reads the storage can.
                    type: boolean
                type: object
                x-kubernetes-validations:
                - message: 'give recipients, or unencrypted: true'
                  rule: self.unencrypted != (has(self.recipients) && self.recipients.size()
                    > 0)
              etcd:
                description: Another etcd than that of this cluster's control-plane
                  nodes, which is found by its static pods.
                nullable: true
                properties:
                  endpoints:
                    description: Where its members are, such as `https://10.0.0.1:2379`;
                      one is enough.
                    items:
                      maxLength: 250
                      type: string
                    maxItems: 9
                    minItems: 1
                    type: array
                    x-kubernetes-validations:
                    - message: an endpoint looks like https://10.0.0.1:2379
                      rule: self.all(it, it.matches('^https?://[A-Za-z0-9.:_\\[\\]-]+:[0-9]+$'))
                  tlsSecretRef:
                    description: Secret with `ca.crt`, and where the cluster wants
                      a client certificate `tls.crt` and `tls.key`.
                    nullable: true
                    properties:
                      name:
                        description: Its name.
                        maxLength: 253
                        minLength: 1
                        pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                        type: string
                    required:
                    - name
                    type: object
                  userSecretRef:
                    description: Secret with `username` and `password`, where the
                      cluster asks for them.
                    nullable: true
                    properties:
                      name:
                        description: Its name.
                        maxLength: 253
                        minLength: 1
                        pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                        type: string
                    required:
                    - name
                    type: object
                required:
                - endpoints
                type: object
              hostFiles:
                description: |-
                  Certificates, keys and manifests of each control-plane node, all of `/etc/kubernetes`, are kept in each archive whenever they
                  have changed: `rekindle restore-files` brings them back.
                nullable: true
                properties:
                  schedule:
                    description: When is looked whether they have changed; without
                      it every quarter of an hour.
                    maxLength: 100
                    nullable: true
                    type: string
                type: object
              localStorage:
                description: A directory of each control-plane node.
                nullable: true
                properties:
                  path:
                    description: |-
                      Its whole path; it is made where it is missing, and should be for backups alone. Not on etcd's own disk, where there
                      is another.
                    maxLength: 200
                    minLength: 2
                    type: string
                    x-kubernetes-validations:
                    - message: write the whole path, such as /var/backups/etcd, of
                        letters, digits, dots and hyphens, without . and ..
                      rule: self.matches('^(/[A-Za-z0-9._-]+)+$') && !self.matches('/[.][.]?(/|$)')
                    - message: 'that directory is the system''s: name one for backups
                        alone, such as /var/backups/etcd'
                      rule: '!self.matches(''^/(bin|boot|dev|etc|lib|lib64|proc|root|run|sbin|sys|tmp|usr|var/run|var/lib/(etcd|kubelet|containerd|docker|rekindle))(/|$)'')
                        && !(self in [''/home'', ''/media'', ''/mnt'', ''/opt'', ''/srv'',
                        ''/var'', ''/var/lib'', ''/var/log''])'
                  ttl:
                    description: Snapshots older than this go, in seconds; the newest
                      stays.
                    format: int64
                    maximum: 3.1536e+09
                    minimum: 60
                    nullable: true
                    type: integer
                required:
                - path
                type: object
              moreRemoteStorage:
                description: Further object stores, such as a bucket of another region.
                items:
                  description: An object store besides those of `remoteStorage`.
                  properties:
                    azure:
                      description: Azure Blob Storage.
                      nullable: true
                      properties:
                        container:
                          description: Its name.
                          maxLength: 63
                          minLength: 3
                          pattern: ^[a-z0-9][a-z0-9-]+$
                          type: string
                        dir:
                          description: What all names in it begin with.
                          maxLength: 200
                          nullable: true
                          type: string
                          x-kubernetes-validations:
                          - message: letters, digits, dots, hyphens and single slashes,
                              without . and ..
                            rule: self.matches('^/?([A-Za-z0-9._-]+/?)*$') && !self.matches('(^|/)[.][.]?(/|$)')
                        secretRef:
                          description: Secret with `ACCOUNT` and `ACCOUNT_KEY`.
                          properties:
                            name:
                              description: Its name.
                              maxLength: 253
                              minLength: 1
                              pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                              type: string
                          required:
                          - name
                          type: object
                      required:
                      - container
                      - secretRef
                      type: object
                    gcs:
                      description: Google Cloud Storage.
                      nullable: true
                      properties:
                        bucket:
                          description: Its name.
                          maxLength: 63
                          minLength: 3
                          pattern: ^[a-z0-9][a-z0-9._-]+$
                          type: string
                        dir:
                          description: What all names in it begin with.
                          maxLength: 200
                          nullable: true
                          type: string
                          x-kubernetes-validations:
                          - message: letters, digits, dots, hyphens and single slashes,
                              without . and ..
                            rule: self.matches('^/?([A-Za-z0-9._-]+/?)*$') && !self.matches('(^|/)[.][.]?(/|$)')
                        secretRef:
                          description: Secret with a service account's key in `key.json`.
                          properties:
                            name:
                              description: Its name.
                              maxLength: 253
                              minLength: 1
                              pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                              type: string
                          required:
                          - name
                          type: object
                      required:
                      - bucket
                      - secretRef
                      type: object
                    name:
                      description: What its backups are called, as in `snapshot-NAME`.
                      maxLength: 20
                      minLength: 1
                      pattern: ^[a-z0-9]([a-z0-9-]*[a-z0-9])?$
                      type: string
                      x-kubernetes-validations:
                      - message: 'these are called so already: give it another name'
                        rule: '!(self in [''local'', ''s3'', ''gcs'', ''azure'', ''etcd'',
                          ''encryption''])'
                    s3:
                      description: Amazon S3, or what speaks as it does.
                      nullable: true
                      properties:
                        bucket:
                          description: Its bucket.
                          maxLength: 63
                          minLength: 3
                          pattern: ^[A-Za-z0-9][A-Za-z0-9._-]+$
                          type: string
                        caSecretRef:
                          description: Secret with the authority of the store's certificate
                            in `ca.crt`, where that is no public one.
                          nullable: true
                          properties:
                            name:
                              description: Its name.
                              maxLength: 253
                              minLength: 1
                              pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                              type: string
                          required:
                          - name
                          type: object
                        dir:
                          description: What all names in it begin with.
                          maxLength: 200
                          nullable: true
                          type: string
                          x-kubernetes-validations:
                          - message: letters, digits, dots, hyphens and single slashes,
                              without . and ..
                            rule: self.matches('^/?([A-Za-z0-9._-]+/?)*$') && !self.matches('(^|/)[.][.]?(/|$)')
                        endpoint:
                          description: Where the store is, if not at Amazon, such
                            as `https://minio.example:9000`.
                          maxLength: 250
                          nullable: true
                          type: string
                          x-kubernetes-validations:
                          - message: an endpoint looks like https://minio.example:9000
                            rule: self.matches('^https?://[A-Za-z0-9.:_\\[\\]-]+/?$')
                          - message: that is where a cloud tells machines their secrets,
                              and no store
                            rule: '!self.matches(''^https?://(169[.]254[.]|100[.]100[.]100[.]200|metadata|\\[fe80:|\\[fd00:ec2:)'')'
                        region:
                          description: Its region.
                          maxLength: 64
                          nullable: true
                          pattern: ^[A-Za-z0-9-]+$
                          type: string
                        secretRef:
                          description: Secret with `ACCESS_KEY` and `SECRET_KEY`.
                          properties:
                            name:
                              description: Its name.
                              maxLength: 253
                              minLength: 1
                              pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                              type: string
                          required:
                          - name
                          type: object
                        skipTLSVerify:
                          default: false
                          description: |-
                            Take any certificate for the store's: whoever is on the way there can then read plain snapshots, and take them away. Give
                            `caSecretRef` instead.
                          type: boolean
                      required:
                      - bucket
                      - secretRef
                      type: object
                      x-kubernetes-validations:
                      - message: 'with skipTLSVerify nobody looks at the authority
                          of caSecretRef: leave one of them out'
                        rule: '!self.skipTLSVerify || !has(self.caSecretRef)'
                  required:
                  - name
                  type: object
                  x-kubernetes-validations:
                  - message: 'name one store: s3, gcs or azure'
                    rule: '(has(self.s3) ? 1 : 0) + (has(self.gcs) ? 1 : 0) + (has(self.azure)
                      ? 1 : 0) == 1'
                maxItems: 5
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
              paused:
                default: false
                description: Nothing is done by schedule while this is true; capture
                  goes on.
                type: boolean
              remoteStorage:
                description: Object stores; each gets its own copy.
                nullable: true
                properties:
                  azure:
                    description: Azure Blob Storage.
                    nullable: true
                    properties:
                      container:
                        description: Its name.
                        maxLength: 63
                        minLength: 3
                        pattern: ^[a-z0-9][a-z0-9-]+$
                        type: string
                      dir:
                        description: What all names in it begin with.
                        maxLength: 200
                        nullable: true
                        type: string
                        x-kubernetes-validations:
                        - message: letters, digits, dots, hyphens and single slashes,
                            without . and ..
                          rule: self.matches('^/?([A-Za-z0-9._-]+/?)*$') && !self.matches('(^|/)[.][.]?(/|$)')
                      secretRef:
                        description: Secret with `ACCOUNT` and `ACCOUNT_KEY`.
                        properties:
                          name:
                            description: Its name.
                            maxLength: 253
                            minLength: 1
                            pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                            type: string
                        required:
                        - name
                        type: object
                    required:
                    - container
                    - secretRef
                    type: object
                  gcs:
                    description: Google Cloud Storage.
                    nullable: true
                    properties:
                      bucket:
                        description: Its name.
                        maxLength: 63
                        minLength: 3
                        pattern: ^[a-z0-9][a-z0-9._-]+$
                        type: string
                      dir:
                        description: What all names in it begin with.
                        maxLength: 200
                        nullable: true
                        type: string
                        x-kubernetes-validations:
                        - message: letters, digits, dots, hyphens and single slashes,
                            without . and ..
                          rule: self.matches('^/?([A-Za-z0-9._-]+/?)*$') && !self.matches('(^|/)[.][.]?(/|$)')
                      secretRef:
                        description: Secret with a service account's key in `key.json`.
                        properties:
                          name:
                            description: Its name.
                            maxLength: 253
                            minLength: 1
                            pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                            type: string
                        required:
                        - name
                        type: object
                    required:
                    - bucket
                    - secretRef
                    type: object
                  s3:
                    description: Amazon S3, or what speaks as it does.
                    nullable: true
                    properties:
                      bucket:
                        description: Its bucket.
                        maxLength: 63
                        minLength: 3
                        pattern: ^[A-Za-z0-9][A-Za-z0-9._-]+$
                        type: string
                      caSecretRef:
                        description: Secret with the authority of the store's certificate
                          in `ca.crt`, where that is no public one.
                        nullable: true
                        properties:
                          name:
                            description: Its name.
                            maxLength: 253
                            minLength: 1
                            pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                            type: string
                        required:
                        - name
                        type: object
                      dir:
                        description: What all names in it begin with.
                        maxLength: 200
                        nullable: true
                        type: string
                        x-kubernetes-validations:
                        - message: letters, digits, dots, hyphens and single slashes,
                            without . and ..
                          rule: self.matches('^/?([A-Za-z0-9._-]+/?)*$') && !self.matches('(^|/)[.][.]?(/|$)')
                      endpoint:
                        description: Where the store is, if not at Amazon, such as
                          `https://minio.example:9000`.
                        maxLength: 250
                        nullable: true
                        type: string
                        x-kubernetes-validations:
                        - message: an endpoint looks like https://minio.example:9000
                          rule: self.matches('^https?://[A-Za-z0-9.:_\\[\\]-]+/?$')
                        - message: that is where a cloud tells machines their secrets,
                            and no store
                          rule: '!self.matches(''^https?://(169[.]254[.]|100[.]100[.]100[.]200|metadata|\\[fe80:|\\[fd00:ec2:)'')'
                      region:
                        description: Its region.
                        maxLength: 64
                        nullable: true
                        pattern: ^[A-Za-z0-9-]+$
                        type: string
                      secretRef:
                        description: Secret with `ACCESS_KEY` and `SECRET_KEY`.
                        properties:
                          name:
                            description: Its name.
                            maxLength: 253
                            minLength: 1
                            pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                            type: string
                        required:
                        - name
                        type: object
                      skipTLSVerify:
                        default: false
                        description: |-
                          Take any certificate for the store's: whoever is on the way there can then read plain snapshots, and take them away. Give
                          `caSecretRef` instead.
                        type: boolean
                    required:
                    - bucket
                    - secretRef
                    type: object
                    x-kubernetes-validations:
                    - message: 'with skipTLSVerify nobody looks at the authority of
                        caSecretRef: leave one of them out'
                      rule: '!self.skipTLSVerify || !has(self.caSecretRef)'
                type: object
                x-kubernetes-validations:
                - message: 'name a store: s3, gcs or azure'
                  rule: has(self.s3) || has(self.gcs) || has(self.azure)
              retention:
                description: |-
                  Which backups stay. Without it all snapshots do that no `ttl` takes away, and of archives the log of 7 days, and of 7
                  days, 4 weeks and 6 months one restore point each. Rules given here replace those daily, weekly and monthly
                  defaults. An encrypted archive is pruned only with `encryption.identitySecretRef`. The last snapshot from before the
                  cluster went back is kept in spite of all rules.
                nullable: true
                properties:
                  daily:
                    description: Of so many days, in UTC.
                    format: int32
                    maximum: 100000
                    minimum: 0
                    nullable: true
                    type: integer
                  hourly:
                    description: The newest of each of so many hours.
                    format: int32
                    maximum: 100000
                    minimum: 0
                    nullable: true
                    type: integer
                  last:
                    description: So many of the newest.
                    format: int32
                    maximum: 100000
                    minimum: 0
                    nullable: true
                    type: integer
                  log:
                    description: How long archives keep the change log for point-in-time
                      recovery. The default is `7d`, also when other rules are given.
                    maxLength: 20
                    nullable: true
                    pattern: ^([0-9]+(s|m|h|d))+$
                    type: string
                  monthly:
                    description: Of so many months.
                    format: int32
                    maximum: 100000
                    minimum: 0
                    nullable: true
                    type: integer
                  weekly:
                    description: Of so many weeks.
                    format: int32
                    maximum: 100000
                    minimum: 0
                    nullable: true
                    type: integer
                  within:
                    description: All that are so young, such as `36h`.
                    maxLength: 20
                    nullable: true
                    pattern: ^([0-9]+(s|m|h|d))+$
                    type: string
                type: object
              schedule:
                description: |-
                  When snapshots are made, as files that etcd's own tools read: a cron of five fields, `@daily` and the like, or
                  `@every 10m`.
                maxLength: 100
                minLength: 1
                nullable: true
                type: string
                x-kubernetes-validations:
                - message: no schedule such as 0 */6 * * *, @daily or @every 10m
                  rule: self.matches('^[@A-Za-z0-9*/,?# -]+$')
              timeZone:
                description: Zone of all schedules here, such as `Europe/Berlin`;
                  without it UTC.
                maxLength: 64
                minLength: 1
                nullable: true
                type: string
                x-kubernetes-validations:
                - message: no zone such as Europe/Berlin
                  rule: self.matches('^[A-Za-z0-9_+/-]+$')
              verify:
                description: Archives are read, and compared with what the cluster
                  said.
                nullable: true
                properties:
                  schedule:
                    description: When; without it once a week.
                    maxLength: 100
                    nullable: true
                    type: string
                type: object
            type: object
            x-kubernetes-validations:
            - message: 'nothing says when: give a schedule for snapshots, or capture
                to follow the cluster'
              rule: has(self.schedule) || has(self.capture)
            - message: 'nothing says where to: give localStorage or remoteStorage'
              rule: has(self.localStorage) || has(self.remoteStorage) || has(self.moreRemoteStorage)
            - message: 'localStorage is a directory of control-plane nodes: backups
                of another etcd go to remoteStorage'
              rule: '!has(self.etcd) || !has(self.localStorage)'
            - message: 'capture makes archives: say in encryption who can read them
                (recipients), or unencrypted: true'
              rule: '!has(self.capture) || has(self.encryption)'
            - message: 'hostFiles are keys of control-plane nodes: they go into archives
                (capture) that are encrypted (encryption.recipients)'
              rule: '!has(self.hostFiles) || (!has(self.etcd) && has(self.capture)
                && has(self.encryption) && !self.encryption.unencrypted)'
          status:
            description: What is known of a configuration. The operator writes it;
              backups need none of it.
            nullable: true
            properties:
              agents:
                description: The workload whose agents do what is wanted.
                nullable: true
                type: string
              conditions:
                description: '`Ready`, `RemoteReachable`, `Capturing`, `Proven` and
                  `Drilled`, each with what to do where it is False.'
                items:
                  description: A state that something is in, or is not.
                  properties:
                    lastTransitionTime:
                      description: Since when it is so.
                      format: date-time
                      type: string
                    message:
                      default: ""
                      description: Why, and what to do.
                      type: string
                    observedGeneration:
                      description: The generation that it is of.
                      format: int64
                      nullable: true
                      type: integer
                    reason:
                      description: Why, in a word.
                      type: string
                    status:
                      description: '`True`, `False` or `Unknown`.'
                      type: string
                    type:
                      description: What is said of it.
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
                description: How long the last drill took to restore it.
                format: int64
                nullable: true
                type: integer
              lastSuccess:
                description: When a backup was last made, anywhere.
                format: date-time
                nullable: true
                type: string
              observedGeneration:
                description: The generation that the rest is of.
                format: int64
                nullable: true
                type: integer
              records:
                description: What was done, the newest first; `rekindle records` has
                  all.
                items:
                  description: A run of a job.
                  properties:
                    backupTimestamp:
                      description: When it began.
                      format: date-time
                      type: string
                    fileName:
                      description: The file of a snapshot.
                      nullable: true
                      type: string
                    job:
                      description: What was done, such as `snapshot-local`, `base`
                        or `drill-s3`.
                      type: string
                    node:
                      description: The node, or the pod, that did it.
                      type: string
                    reason:
                      description: Why it was not done, and what to do.
                      nullable: true
                      type: string
                    result:
                      description: '`Done`, `Failed`, `Refused`, `Away` or `Interrupted`.'
                      type: string
                    revision:
                      description: The revision of what was saved or restored.
                      format: int64
                      nullable: true
                      type: integer
                    size:
                      description: Bytes that were written.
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
                description: What can be brought back.
                nullable: true
                properties:
                  newest:
                    description: The newest one, wherever it is. It is told every
                      other minute.
                    format: date-time
                    nullable: true
                    type: string
                  oldest:
                    description: The oldest one of archives.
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
        - message: its name has at most 40 characters, and no dots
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
      name: What
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: A backup that is wanted now. It is made once; deleting this deletes
          no backup.
        properties:
          spec:
            description: A backup that is wanted now.
            properties:
              configuration:
                description: The EtcdBackupConfiguration of which it is wanted.
                maxLength: 63
                minLength: 1
                type: string
              ttlSecondsAfterFinished:
                description: So many seconds after it has ended this resource goes,
                  as a Job does; what it has made stays. Without it it stays, too.
                format: int64
                maximum: 2.147483647e+09
                minimum: 0
                nullable: true
                type: integer
            required:
            - configuration
            type: object
            x-kubernetes-validations:
            - message: 'it is done once: make another one'
              rule: self == oldSelf
          status:
            description: How far it is.
            nullable: true
            properties:
              completionTime:
                description: When the last of it ended.
                format: date-time
                nullable: true
                type: string
              message:
                default: ""
                description: What came of it, or what it waits for.
                type: string
              phase:
                default: Waiting
                description: How far it is.
                enum:
                - Waiting
                - Running
                - Done
                - Failed
                type: string
              records:
                description: What was done, by each agent and for each storage.
                items:
                  description: A run of a job.
                  properties:
                    backupTimestamp:
                      description: When it began.
                      format: date-time
                      type: string
                    fileName:
                      description: The file of a snapshot.
                      nullable: true
                      type: string
                    job:
                      description: What was done, such as `snapshot-local`, `base`
                        or `drill-s3`.
                      type: string
                    node:
                      description: The node, or the pod, that did it.
                      type: string
                    reason:
                      description: Why it was not done, and what to do.
                      nullable: true
                      type: string
                    result:
                      description: '`Done`, `Failed`, `Refused`, `Away` or `Interrupted`.'
                      type: string
                    revision:
                      description: The revision of what was saved or restored.
                      format: int64
                      nullable: true
                      type: integer
                    size:
                      description: Bytes that were written.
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
      name: What
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: 'A drill that is wanted now: archives are restored for a trial.
          The cluster is not touched.'
        properties:
          spec:
            description: A drill that is wanted now.
            properties:
              configuration:
                description: The EtcdBackupConfiguration whose archives are meant;
                  it has a `drill`.
                maxLength: 63
                minLength: 1
                type: string
              ttlSecondsAfterFinished:
                description: So many seconds after it has ended this resource goes,
                  as a Job does; what it has made stays. Without it it stays, too.
                format: int64
                maximum: 2.147483647e+09
                minimum: 0
                nullable: true
                type: integer
            required:
            - configuration
            type: object
            x-kubernetes-validations:
            - message: 'it is done once: make another one'
              rule: self == oldSelf
          status:
            description: How far it is.
            nullable: true
            properties:
              completionTime:
                description: When the last of it ended.
                format: date-time
                nullable: true
                type: string
              message:
                default: ""
                description: What came of it, or what it waits for.
                type: string
              phase:
                default: Waiting
                description: How far it is.
                enum:
                - Waiting
                - Running
                - Done
                - Failed
                type: string
              records:
                description: What was done, by each agent and for each storage.
                items:
                  description: A run of a job.
                  properties:
                    backupTimestamp:
                      description: When it began.
                      format: date-time
                      type: string
                    fileName:
                      description: The file of a snapshot.
                      nullable: true
                      type: string
                    job:
                      description: What was done, such as `snapshot-local`, `base`
                        or `drill-s3`.
                      type: string
                    node:
                      description: The node, or the pod, that did it.
                      type: string
                    reason:
                      description: Why it was not done, and what to do.
                      nullable: true
                      type: string
                    result:
                      description: '`Done`, `Failed`, `Refused`, `Away` or `Interrupted`.'
                      type: string
                    revision:
                      description: The revision of what was saved or restored.
                      format: int64
                      nullable: true
                      type: integer
                    size:
                      description: Bytes that were written.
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
          value: rekindle:0.1.0
        image: rekindle:0.1.0
        imagePullPolicy: IfNotPresent
        name: operator
        ports:
        - containerPort: 8379
          name: api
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
