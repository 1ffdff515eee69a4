//! `EtcdBackupConfiguration`: the etcd cluster to back up, the schedule and the storage.

use super::pod_template::PodTemplate;
use super::secret::NamedSecret;
use super::status::ConfigurationStatus;
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Backup settings for one etcd cluster: what to back up, the schedule and the storage.
#[derive(CustomResource, KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "rekindle.dev",
    version = "v1alpha1",
    kind = "EtcdBackupConfiguration",
    namespaced,
    shortname = "ebc",
    category = "rekindle",
    status = "ConfigurationStatus",
    derive = "PartialEq",
    doc = "Configures the backups of one etcd cluster: the schedule, the storage and the \
           retention. Deleting this resource does not delete any backup.",
    validation = ("self.metadata.name.size() <= 40 && !self.metadata.name.contains('.')",
        "metadata.name must have at most 40 characters and no dots"),
    printcolumn(name = "Ready", type_ = "string", json_path = r#".status.conditions[?(@.type=="Ready")].status"#),
    printcolumn(name = "Schedule", type_ = "string", json_path = ".spec.schedule"),
    printcolumn(name = "Last success", type_ = "date", json_path = ".status.lastSuccess"),
    printcolumn(name = "Newest point", type_ = "date", json_path = ".status.restorePoints.newest"),
    printcolumn(name = "Message", type_ = "string", json_path = r#".status.conditions[?(@.type=="Ready")].message"#, priority = 1),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[x_kube(
    validation = ("has(self.schedule) || has(self.capture)",
        "no backup is configured: set schedule for snapshots, or capture for continuous backup"),
    validation = ("has(self.localStorage) || has(self.remoteStorage) || has(self.moreRemoteStorage)",
        "no storage is configured: set localStorage or remoteStorage"),
    validation = ("!has(self.etcd) || !has(self.localStorage)",
        "localStorage cannot be used with spec.etcd (an external cluster), because localStorage \
         is a directory on the control-plane nodes. Use remoteStorage"),
    validation = ("!has(self.etcd) || !(has(self.hostPaths) || has(self.nodeSelector))",
        "hostPaths and nodeSelector cannot be used with spec.etcd (an external cluster)"),
    validation = ("!has(self.capture) || has(self.encryption)",
        "capture requires encryption: set encryption.recipients, or encryption.unencrypted: true"),
    validation = ("!has(self.hostFiles) || (!has(self.etcd) && has(self.capture) && has(self.encryption) && !self.encryption.unencrypted)",
        "hostFiles requires capture and encryption.recipients, because the files include private \
         keys. hostFiles cannot be used for an external etcd cluster")
)]
#[serde(rename_all = "camelCase")]
pub struct ConfigurationSpec {
    /// Connection settings for an external etcd cluster. If omitted, the etcd on this Kubernetes
    /// cluster's control-plane nodes is backed up; it is discovered from the files on each node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etcd: Option<Etcd>,
    /// Directories with etcd's settings or certificates, such as `/var/lib/rancher/k3s/server`.
    /// They are mounted read-only, and must exist on every node that runs an agent. The default is
    /// kubeadm's `/etc/kubernetes/pki/etcd`. `/etc/kubernetes/manifests` is always mounted.
    #[schemars(
        length(max = 10),
        inner(length(min = 2, max = 200), regex(pattern = r"^(/[A-Za-z0-9._@+-]+)+/?$"))
    )]
    #[x_kube(validation = ("self.all(it, !it.matches('/[.][.]?(/|$)'))",
        "invalid path: expected an absolute path without . or .. components"))]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub host_paths: Vec<String>,
    /// Labels of the nodes that run etcd. The default is the control-plane nodes. One agent per
    /// node runs all configurations, so give them all the same labels.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub node_selector: BTreeMap<String, String>,
    /// Schedule for snapshots, which are files that etcdutl can restore: a five-field cron
    /// expression, a shortcut such as `@daily`, or an interval such as `@every 10m`.
    #[schemars(length(min = 1, max = 100))]
    #[x_kube(validation = ("self.matches('^[@A-Za-z0-9*/,?# -]+$')", "invalid schedule: expected a value such \
                                                                      as 0 */6 * * *, @daily or @every 10m"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schedule: Option<String>,
    /// Time zone of all schedules in this configuration, such as `Europe/Berlin`. The default is
    /// UTC.
    #[schemars(length(min = 1, max = 64))]
    #[x_kube(validation = ("self.matches('^[A-Za-z0-9_+/-]+$')", "invalid time zone: expected a name such \
                                                                  as Europe/Berlin"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    /// If true, scheduled jobs do not run. Continuous backup (`capture`) keeps running.
    #[serde(default)]
    pub paused: bool,
    /// Stores backups in a directory on each control-plane node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub local_storage: Option<LocalStorage>,
    /// Stores backups in object storage. Each configured provider receives its own copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remote_storage: Option<RemoteStorage>,
    /// Additional object storage locations that receive a copy of the backups, such as a bucket in
    /// another region.
    #[schemars(length(max = 5))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".to_owned()]))]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub more_remote_storage: Vec<FurtherStorage>,
    /// Enables continuous backup: every revision is written to an archive in each storage location,
    /// which allows point-in-time recovery.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub capture: Option<Capture>,
    /// Encryption settings for archives and snapshots. Keep a recipient's private key outside the
    /// cluster, because a restore needs it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encryption: Option<Encryption>,
    /// Backs up `/etc/kubernetes` (certificates, keys and manifests) of each control-plane node to
    /// each archive whenever the files change. Restore them with `rekindle restore-files`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host_files: Option<HostFiles>,
    /// Retention rules that select the backups to keep. By default, snapshots are kept unless
    /// `localStorage.ttl` expires them, and archives keep 7 days of change log plus 7 daily, 4
    /// weekly and 6 monthly restore points. Rules set here replace the daily, weekly and monthly
    /// defaults. An encrypted archive is pruned only if `encryption.identitySecretRef` is set. The
    /// newest backup is always kept, and so is the last snapshot taken before the cluster was
    /// rolled back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retention: Option<Retention>,
    /// Scheduled verification, which reads each archive and compares it with the hashes that the
    /// etcd members reported.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verify: Option<Verify>,
    /// Enables scheduled drills: test restores of each archive's newest restore point and of one
    /// random restore point.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drill: Option<Drill>,
    /// Settings for the pods of this configuration's agents, and of the Jobs that restore its
    /// backups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod_template: Option<PodTemplate>,
}

/// Connection settings for an external etcd cluster.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Etcd {
    /// Client URLs of the etcd members, such as `https://10.0.0.1:2379`. One URL is enough; the
    /// other members are discovered.
    #[schemars(length(min = 1, max = 9), inner(length(max = 250)))]
    #[x_kube(validation = ("self.all(it, it.matches('^https?://[A-Za-z0-9.:_\\\\[\\\\]-]+:[0-9]+$'))",
        "invalid endpoint: expected a URL such as https://10.0.0.1:2379"))]
    pub endpoints: Vec<String>,
    /// Secret with etcd's CA certificate in `ca.crt`. If etcd requires a client certificate, the
    /// Secret must also contain `tls.crt` and `tls.key`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_secret_ref: Option<NamedSecret>,
    /// Secret with the keys `username` and `password`. Required if etcd has authentication enabled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user_secret_ref: Option<NamedSecret>,
    /// Secret with etcd's CA certificate in `ca.crt`, if it is not in `tlsSecretRef`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca_secret_ref: Option<NamedSecret>,
    /// Name of etcd's user, if it is not in `userSecretRef`.
    #[schemars(length(min = 1, max = 253))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub username: Option<String>,
}

/// A backup directory on each control-plane node.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LocalStorage {
    /// Absolute path of the backup directory, which is created if it is missing. Use a dedicated
    /// directory, preferably not on etcd's disk.
    #[schemars(length(min = 2, max = 200))]
    #[x_kube(
        validation = ("self.matches('^(/[A-Za-z0-9._-]+)+$') && !self.matches('/[.][.]?(/|$)')",
            "invalid path: expected an absolute path such as /var/backups/etcd, with only \
             letters, digits, dots, underscores and hyphens, and no . or .. components"),
        validation = ("!self.matches('^/(bin|boot|dev|etc|lib|lib64|proc|root|run|sbin|sys|tmp|usr|var/run|var/lib/(etcd|kubelet|containerd|docker|rekindle))(/|$)') \
            && !(self in ['/home', '/media', '/mnt', '/opt', '/srv', '/var', '/var/lib', '/var/log'])",
            "the path is a system directory: use a dedicated directory such as /var/backups/etcd")
    )]
    pub path: String,
    /// Maximum age of local snapshots, in seconds. Older snapshots are deleted, but the newest
    /// snapshot is always kept.
    #[schemars(range(min = 60, max = 3_153_600_000_u64))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl: Option<i64>,
}

/// Object storage locations for backups.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[x_kube(validation = ("has(self.s3) || has(self.gcs) || has(self.azure)", "set at least one storage provider: s3, \
                                                                            gcs or azure"))]
#[serde(rename_all = "camelCase")]
pub struct RemoteStorage {
    /// Stores backups in Amazon S3 or S3-compatible storage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub s3: Option<S3>,
    /// Stores backups in Google Cloud Storage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gcs: Option<Gcs>,
    /// Stores backups in Azure Blob Storage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub azure: Option<Azure>,
}

/// An object storage location in addition to those in `remoteStorage`.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[x_kube(validation = ("(has(self.s3) ? 1 : 0) + (has(self.gcs) ? 1 : 0) + (has(self.azure) ? 1 : 0) == 1",
    "set exactly one storage provider: s3, gcs or azure"))]
#[serde(rename_all = "camelCase")]
pub struct FurtherStorage {
    /// Name of this storage location. It appears in job names such as `snapshot-NAME`.
    #[schemars(length(min = 1, max = 20), regex(pattern = r"^[a-z0-9]([a-z0-9-]*[a-z0-9])?$"))]
    #[x_kube(validation = ("!(self in ['local', 's3', 'gcs', 'azure', 'etcd', 'encryption'])", "the name is reserved: choose a name \
                                                                                                other than local, s3, gcs, azure, etcd \
                                                                                                or encryption"))]
    pub name: String,
    /// Stores backups in Amazon S3 or S3-compatible storage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub s3: Option<S3>,
    /// Stores backups in Google Cloud Storage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gcs: Option<Gcs>,
    /// Stores backups in Azure Blob Storage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub azure: Option<Azure>,
}

/// A bucket in Amazon S3 or S3-compatible storage.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[x_kube(validation = ("!self.skipTLSVerify || !has(self.caSecretRef)",
    "skipTLSVerify and caSecretRef cannot be used together: skipTLSVerify would ignore the CA \
     certificate"))]
#[x_kube(validation = ("!has(self.sseKmsKeyId) || !has(self.sse) || self.sse != 'AES256'",
    "sseKmsKeyId requires sse: aws:kms, not AES256"))]
#[serde(rename_all = "camelCase")]
pub struct S3 {
    /// URL of an S3-compatible server, such as `https://minio.example:9000`. Omit it for Amazon S3.
    #[schemars(length(max = 250))]
    #[x_kube(
        validation = ("self.matches('^https?://[A-Za-z0-9.:_\\\\[\\\\]-]+/?$')",
            "invalid endpoint: expected a URL such as https://minio.example:9000"),
        validation = ("!self.matches('^https?://(169[.]254[.]|100[.]100[.]100[.]200|metadata|\\\\[fe80:|\\\\[fd00:ec2:)')",
            "the endpoint must not be a cloud metadata address, because that service exposes \
             credentials")
    )]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// Name of the S3 bucket.
    #[schemars(length(min = 3, max = 63), regex(pattern = r"^[A-Za-z0-9][A-Za-z0-9._-]+$"))]
    pub bucket: String,
    /// Prefix (directory) in the bucket under which backups are stored.
    #[schemars(length(max = 200))]
    #[x_kube(validation = ("self.matches('^/?([A-Za-z0-9._-]+/?)*$') && !self.matches('(^|/)[.][.]?(/|$)')",
        "invalid dir: use only letters, digits, dots, underscores, hyphens and single slashes, \
         and no . or .. components"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dir: Option<String>,
    /// Region of the S3 bucket, such as `eu-central-1`.
    #[schemars(length(max = 64), regex(pattern = r"^[A-Za-z0-9-]+$"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
    /// Secret with the S3 credentials in the keys `ACCESS_KEY` and `SECRET_KEY`. If omitted, the
    /// identity of the pod is used; see `podTemplate.serviceAccountName`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret_ref: Option<NamedSecret>,
    /// If true, a new archive is created in single-writer mode, for a server without conditional
    /// writes. Requires `spec.etcd`, because each control-plane node would be a writer.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub single_writer: bool,
    /// Secret with the CA certificate of the S3 server in `ca.crt`. Required if a private CA signed
    /// the server's certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca_secret_ref: Option<NamedSecret>,
    /// If true, the S3 server's TLS certificate is not verified. An attacker on the network can
    /// then read unencrypted snapshots and delete backups. Prefer `caSecretRef`.
    #[serde(default, rename = "skipTLSVerify")]
    pub skip_tls_verify: bool,
    /// Server-side encryption of new objects: `AES256`, `aws:kms` or `aws:kms:dsse`. The default is
    /// the bucket's.
    #[schemars(length(max = 12), regex(pattern = r"^(AES256|aws:kms|aws:kms:dsse)$"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sse: Option<String>,
    /// ID, alias or ARN of the KMS key that encrypts new objects. Implies `sse: aws:kms`.
    #[schemars(length(max = 2048), regex(pattern = r"^[A-Za-z0-9:/._-]+$"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sse_kms_key_id: Option<String>,
    /// Storage class of new objects, such as `STANDARD_IA`. The default is the bucket's.
    #[schemars(length(max = 64), regex(pattern = r"^[A-Za-z0-9_-]+$"))]
    #[x_kube(validation = ("self != 'GLACIER' && self != 'DEEP_ARCHIVE'",
        "the storage class must allow reading objects at once"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub storage_class: Option<String>,
}

/// A bucket in Google Cloud Storage.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Gcs {
    /// Name of the Google Cloud Storage bucket.
    #[schemars(length(min = 3, max = 63), regex(pattern = r"^[a-z0-9][a-z0-9._-]+$"))]
    pub bucket: String,
    /// Prefix (directory) in the bucket under which backups are stored.
    #[schemars(length(max = 200))]
    #[x_kube(validation = ("self.matches('^/?([A-Za-z0-9._-]+/?)*$') && !self.matches('(^|/)[.][.]?(/|$)')",
        "invalid dir: use only letters, digits, dots, underscores, hyphens and single slashes, \
         and no . or .. components"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dir: Option<String>,
    /// Secret with a Google Cloud service account key in `key.json`. If omitted, the identity of
    /// the pod is used; see `podTemplate.serviceAccountName`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret_ref: Option<NamedSecret>,
    /// Storage class of new objects: `STANDARD`, `NEARLINE`, `COLDLINE` or `ARCHIVE`. The default
    /// is the bucket's.
    #[schemars(length(max = 8), regex(pattern = r"^(STANDARD|NEARLINE|COLDLINE|ARCHIVE)$"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub storage_class: Option<String>,
}

/// A container in Azure Blob Storage.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Azure {
    /// Name of the Azure Blob Storage container.
    #[schemars(length(min = 3, max = 63), regex(pattern = r"^[a-z0-9][a-z0-9-]+$"))]
    pub container: String,
    /// Prefix (directory) in the container under which backups are stored.
    #[schemars(length(max = 200))]
    #[x_kube(validation = ("self.matches('^/?([A-Za-z0-9._-]+/?)*$') && !self.matches('(^|/)[.][.]?(/|$)')",
        "invalid dir: use only letters, digits, dots, underscores, hyphens and single slashes, \
         and no . or .. components"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dir: Option<String>,
    /// Secret with the Azure storage account name in `ACCOUNT`, and the account key in
    /// `ACCOUNT_KEY` or a shared access signature in `SAS_TOKEN`. If omitted, the workload identity
    /// of the pod is used; see `podTemplate.serviceAccountName`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret_ref: Option<NamedSecret>,
    /// Name of the storage account, if it is not in `secretRef`.
    #[schemars(length(min = 3, max = 24), regex(pattern = r"^[a-z0-9]+$"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub account: Option<String>,
    /// Access tier of new blobs: `Hot`, `Cool` or `Cold`. The default is the storage account's.
    #[schemars(length(max = 4), regex(pattern = r"^(Hot|Cool|Cold)$"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub storage_class: Option<String>,
}

/// Continuous backup settings.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Capture {
    /// How often changes are written to the archive. The default is `5s`. Changes since the last
    /// write are lost in a disaster (RPO).
    #[schemars(
        length(max = 20),
        regex(pattern = r"^([0-9]+(ms|s|m|h))*[0-9]+(\.[0-9]+)?(ms|s|m|h)$")
    )]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub flush_interval: Option<String>,
    /// Schedule for base backups. The default is every hour. `auto` takes one a day, and earlier if
    /// the changes after it would take 5 s to restore.
    #[schemars(length(max = 100))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bases: Option<String>,
}

/// Encryption settings for archives and snapshots. Keep a recipient's private key outside the
/// cluster, because a restore needs it.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[x_kube(validation = ("self.unencrypted != (has(self.recipients) && self.recipients.size() > 0)",
    "set either recipients or unencrypted: true, but not both"))]
#[serde(rename_all = "camelCase")]
pub struct Encryption {
    /// Public age keys (`age1…`) to which backups are encrypted. List at least two, in case one
    /// private key is lost. Each new snapshot is encrypted to this list. An archive uses the list
    /// from the time of its creation; change that with `rekindle archive rekey`.
    #[schemars(length(max = 20), inner(length(max = 120), regex(pattern = r"^age1[a-z0-9]+$")))]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recipients: Vec<String>,
    /// If true, backups are not encrypted, and anyone with access to the storage can read them.
    #[serde(default)]
    pub unencrypted: bool,
    /// Secret with a recipient's private key (age identity) in the key `identity`. Verification,
    /// pruning and drills of encrypted archives require it. Anyone who can read this Secret can
    /// decrypt the archives.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub identity_secret_ref: Option<NamedSecret>,
    /// Which snapshots are encrypted to `recipients`: `Remote` (the default) for those in object
    /// storage, `All` for those in `localStorage` too, or `None`. An unencrypted snapshot exposes
    /// every Secret of the cluster, including the one that `identitySecretRef` names.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshots: Option<EncryptedSnapshots>,
}

/// Which snapshots are encrypted with the keys in `recipients`. `Remote` (the default): snapshots
/// in object storage. `All`: also snapshots in `localStorage`. `None`: no snapshots. An unencrypted
/// snapshot exposes every Secret of the cluster, including the private key in `identitySecretRef`.
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum EncryptedSnapshots {
    /// Snapshots in object storage are encrypted.
    #[default]
    Remote,
    /// Snapshots in object storage and in `localStorage` are encrypted.
    All,
    /// No snapshot is encrypted.
    None,
}

/// Settings for backing up the files of control-plane nodes.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HostFiles {
    /// Schedule for checking the node's files for changes. The default is every 15 minutes.
    #[schemars(length(max = 100))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schedule: Option<String>,
}

/// Retention rules. A backup is kept if any rule selects it, and the newest backup is always kept.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Retention {
    /// How long archives keep the change log for point-in-time recovery. The default is `7d`, even
    /// if other rules are set.
    #[schemars(length(max = 20), regex(pattern = r"^([0-9]+[smhd])*[0-9]+(\.[0-9]+)?[smhd]$"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log: Option<String>,
    /// Keep all backups that are newer than this duration, such as `36h`.
    #[schemars(length(max = 20), regex(pattern = r"^([0-9]+[smhd])*[0-9]+(\.[0-9]+)?[smhd]$"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub within: Option<String>,
    /// Number of hourly backups to keep: the newest backup of each hour.
    #[schemars(range(min = 0, max = 100_000))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hourly: Option<i32>,
    /// Number of daily backups to keep: the newest backup of each day (UTC).
    #[schemars(range(min = 0, max = 100_000))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub daily: Option<i32>,
    /// Number of weekly backups to keep: the newest backup of each week.
    #[schemars(range(min = 0, max = 100_000))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub weekly: Option<i32>,
    /// Number of monthly backups to keep: the newest backup of each month.
    #[schemars(range(min = 0, max = 100_000))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub monthly: Option<i32>,
    /// Number of most recent backups to keep.
    #[schemars(range(min = 0, max = 100_000))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last: Option<i32>,
}

/// Archive verification settings.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Verify {
    /// Schedule for verifying the archives. The default is once a week, or once a day with
    /// `capture.bases: auto`.
    #[schemars(length(max = 100))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schedule: Option<String>,
}

/// Settings for drills (test restores).
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Drill {
    /// Schedule for drills (test restores). The default is once a day.
    #[schemars(length(max = 100))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schedule: Option<String>,
}

/// Returns the default configuration for `--first-configuration`: a snapshot every six hours on
/// each control-plane node, kept for a week.
pub fn default_configuration() -> EtcdBackupConfiguration {
    let path = "/var/backups/etcd".to_owned();
    let spec = ConfigurationSpec {
        schedule: Some("0 */6 * * *".to_owned()),
        local_storage: Some(LocalStorage { path, ttl: Some(7 * 86_400) }),
        ..ConfigurationSpec::default()
    };
    EtcdBackupConfiguration::new("etcd", spec)
}
