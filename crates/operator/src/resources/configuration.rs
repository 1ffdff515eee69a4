//! `EtcdBackupConfiguration`: which etcd is backed up, when, and to where.

use super::status::ConfigurationStatus;
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Which etcd is backed up, when, and to where.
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
    doc = "Which etcd is backed up, when, and to where. Deleting one deletes no backup.",
    validation = ("self.metadata.name.size() <= 40 && !self.metadata.name.contains('.')",
        "its name has at most 40 characters, and no dots"),
    printcolumn(name = "Ready", type_ = "string", json_path = r#".status.conditions[?(@.type=="Ready")].status"#),
    printcolumn(name = "Schedule", type_ = "string", json_path = ".spec.schedule"),
    printcolumn(name = "Last success", type_ = "date", json_path = ".status.lastSuccess"),
    printcolumn(name = "Newest point", type_ = "date", json_path = ".status.restorePoints.newest"),
    printcolumn(name = "What", type_ = "string", json_path = r#".status.conditions[?(@.type=="Ready")].message"#, priority = 1),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[x_kube(
    validation = ("has(self.schedule) || has(self.capture)",
        "nothing says when: give a schedule for snapshots, or capture to follow the cluster"),
    validation = ("has(self.localStorage) || has(self.remoteStorage) || has(self.moreRemoteStorage)",
        "nothing says where to: give localStorage or remoteStorage"),
    validation = ("!has(self.etcd) || !has(self.localStorage)",
        "localStorage is a directory of control-plane nodes: backups of another etcd go to remoteStorage"),
    validation = ("!has(self.capture) || has(self.encryption)",
        "capture makes archives: say in encryption who can read them (recipients), or unencrypted: true"),
    validation = ("!has(self.hostFiles) || (!has(self.etcd) && has(self.capture) && has(self.encryption) && !self.encryption.unencrypted)",
        "hostFiles are keys of control-plane nodes: they go into archives (capture) that are encrypted (encryption.recipients)")
)]
#[serde(rename_all = "camelCase")]
pub struct ConfigurationSpec {
    /// Another etcd than that of this cluster's control-plane nodes, which is found by its static pods.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etcd: Option<Etcd>,
    /// When snapshots are made, as files that etcd's own tools read: a cron of five fields, `@daily` and the like, or
    /// `@every 10m`.
    #[schemars(length(min = 1, max = 100))]
    #[x_kube(validation = ("self.matches('^[@A-Za-z0-9*/,?# -]+$')", "no schedule such as 0 */6 * * *, @daily or @every 10m"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schedule: Option<String>,
    /// Zone of all schedules here, such as `Europe/Berlin`; without it UTC.
    #[schemars(length(min = 1, max = 64))]
    #[x_kube(validation = ("self.matches('^[A-Za-z0-9_+/-]+$')", "no zone such as Europe/Berlin"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    /// Nothing is done by schedule while this is true; capture goes on.
    #[serde(default)]
    pub paused: bool,
    /// A directory of each control-plane node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub local_storage: Option<LocalStorage>,
    /// Object stores; each gets its own copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remote_storage: Option<RemoteStorage>,
    /// Further object stores, such as a bucket of another region.
    #[schemars(length(max = 5))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".to_owned()]))]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub more_remote_storage: Vec<FurtherStorage>,
    /// The cluster is followed, revision by revision, into an archive in each storage: any second can be brought back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub capture: Option<Capture>,
    /// Who can read archives and remote snapshots.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encryption: Option<Encryption>,
    /// Certificates, keys and manifests of each control-plane node, all of `/etc/kubernetes`, are kept in each archive whenever they
    /// have changed: `rekindle restore-files` brings them back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host_files: Option<HostFiles>,
    /// Which backups stay. Without it all snapshots do that no `ttl` takes away, and of archives the log of 7 days, and of 7
    /// days, 4 weeks and 6 months one restore point each. Rules given here replace those daily, weekly and monthly
    /// defaults. An encrypted archive is pruned only with `encryption.identitySecretRef`. The last snapshot from before the
    /// cluster went back is kept in spite of all rules.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retention: Option<Retention>,
    /// Archives are read, and compared with what the cluster said.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verify: Option<Verify>,
    /// The newest restore point of each archive, and another by chance, are restored for a trial.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drill: Option<Drill>,
}

/// An etcd that is reached by the network.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Etcd {
    /// Where its members are, such as `https://10.0.0.1:2379`; one is enough.
    #[schemars(length(min = 1, max = 9), inner(length(max = 250)))]
    #[x_kube(validation = ("self.all(it, it.matches('^https?://[A-Za-z0-9.:_\\\\[\\\\]-]+:[0-9]+$'))",
        "an endpoint looks like https://10.0.0.1:2379"))]
    pub endpoints: Vec<String>,
    /// Secret with `ca.crt`, and where the cluster wants a client certificate `tls.crt` and `tls.key`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_secret_ref: Option<NamedSecret>,
    /// Secret with `username` and `password`, where the cluster asks for them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user_secret_ref: Option<NamedSecret>,
}

/// A Secret of the same namespace.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NamedSecret {
    /// Its name.
    #[schemars(length(min = 1, max = 253), regex(pattern = r"^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$"))]
    pub name: String,
}

/// A directory of each control-plane node.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LocalStorage {
    /// Its whole path; it is made where it is missing, and should be for backups alone. Not on etcd's own disk, where there
    /// is another.
    #[schemars(length(min = 2, max = 200))]
    #[x_kube(
        validation = ("self.matches('^(/[A-Za-z0-9._-]+)+$') && !self.matches('/[.][.]?(/|$)')",
            "write the whole path, such as /var/backups/etcd, of letters, digits, dots and hyphens, without . and .."),
        validation = ("!self.matches('^/(bin|boot|dev|etc|lib|lib64|proc|root|run|sbin|sys|tmp|usr|var/run|var/lib/(etcd|kubelet|containerd|docker|rekindle))(/|$)') \
            && !(self in ['/home', '/media', '/mnt', '/opt', '/srv', '/var', '/var/lib', '/var/log'])",
            "that directory is the system's: name one for backups alone, such as /var/backups/etcd")
    )]
    pub path: String,
    /// Snapshots older than this go, in seconds; the newest stays.
    #[schemars(range(min = 60, max = 3_153_600_000_u64))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl: Option<i64>,
}

/// Object stores.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[x_kube(validation = ("has(self.s3) || has(self.gcs) || has(self.azure)", "name a store: s3, gcs or azure"))]
#[serde(rename_all = "camelCase")]
pub struct RemoteStorage {
    /// Amazon S3, or what speaks as it does.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub s3: Option<S3>,
    /// Google Cloud Storage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gcs: Option<Gcs>,
    /// Azure Blob Storage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub azure: Option<Azure>,
}

/// An object store besides those of `remoteStorage`.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[x_kube(validation = ("(has(self.s3) ? 1 : 0) + (has(self.gcs) ? 1 : 0) + (has(self.azure) ? 1 : 0) == 1",
    "name one store: s3, gcs or azure"))]
#[serde(rename_all = "camelCase")]
pub struct FurtherStorage {
    /// What its backups are called, as in `snapshot-NAME`.
    #[schemars(length(min = 1, max = 20), regex(pattern = r"^[a-z0-9]([a-z0-9-]*[a-z0-9])?$"))]
    #[x_kube(validation = ("!(self in ['local', 's3', 'gcs', 'azure', 'etcd', 'encryption'])", "these are called so already: give it another name"))]
    pub name: String,
    /// Amazon S3, or what speaks as it does.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub s3: Option<S3>,
    /// Google Cloud Storage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gcs: Option<Gcs>,
    /// Azure Blob Storage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub azure: Option<Azure>,
}

/// A bucket of Amazon S3, or of what speaks as it does.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[x_kube(validation = ("!self.skipTLSVerify || !has(self.caSecretRef)",
    "with skipTLSVerify nobody looks at the authority of caSecretRef: leave one of them out"))]
#[serde(rename_all = "camelCase")]
pub struct S3 {
    /// Where the store is, if not at Amazon, such as `https://minio.example:9000`.
    #[schemars(length(max = 250))]
    #[x_kube(
        validation = ("self.matches('^https?://[A-Za-z0-9.:_\\\\[\\\\]-]+/?$')",
            "an endpoint looks like https://minio.example:9000"),
        validation = ("!self.matches('^https?://(169[.]254[.]|100[.]100[.]100[.]200|metadata|\\\\[fe80:|\\\\[fd00:ec2:)')",
            "that is where a cloud tells machines their secrets, and no store")
    )]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// Its bucket.
    #[schemars(length(min = 3, max = 63), regex(pattern = r"^[A-Za-z0-9][A-Za-z0-9._-]+$"))]
    pub bucket: String,
    /// What all names in it begin with.
    #[schemars(length(max = 200))]
    #[x_kube(validation = ("self.matches('^/?([A-Za-z0-9._-]+/?)*$') && !self.matches('(^|/)[.][.]?(/|$)')",
        "letters, digits, dots, hyphens and single slashes, without . and .."))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dir: Option<String>,
    /// Its region.
    #[schemars(length(max = 64), regex(pattern = r"^[A-Za-z0-9-]+$"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
    /// Secret with `ACCESS_KEY` and `SECRET_KEY`.
    pub secret_ref: NamedSecret,
    /// Secret with the authority of the store's certificate in `ca.crt`, where that is no public one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca_secret_ref: Option<NamedSecret>,
    /// Take any certificate for the store's: whoever is on the way there can then read plain snapshots, and take them away. Give
    /// `caSecretRef` instead.
    #[serde(default, rename = "skipTLSVerify")]
    pub skip_tls_verify: bool,
}

/// A bucket of Google Cloud Storage.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Gcs {
    /// Its name.
    #[schemars(length(min = 3, max = 63), regex(pattern = r"^[a-z0-9][a-z0-9._-]+$"))]
    pub bucket: String,
    /// What all names in it begin with.
    #[schemars(length(max = 200))]
    #[x_kube(validation = ("self.matches('^/?([A-Za-z0-9._-]+/?)*$') && !self.matches('(^|/)[.][.]?(/|$)')",
        "letters, digits, dots, hyphens and single slashes, without . and .."))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dir: Option<String>,
    /// Secret with a service account's key in `key.json`.
    pub secret_ref: NamedSecret,
}

/// A container of Azure Blob Storage.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Azure {
    /// Its name.
    #[schemars(length(min = 3, max = 63), regex(pattern = r"^[a-z0-9][a-z0-9-]+$"))]
    pub container: String,
    /// What all names in it begin with.
    #[schemars(length(max = 200))]
    #[x_kube(validation = ("self.matches('^/?([A-Za-z0-9._-]+/?)*$') && !self.matches('(^|/)[.][.]?(/|$)')",
        "letters, digits, dots, hyphens and single slashes, without . and .."))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dir: Option<String>,
    /// Secret with `ACCOUNT` and `ACCOUNT_KEY`.
    pub secret_ref: NamedSecret,
}

/// How the cluster is followed.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Capture {
    /// What has come is written so often, such as `5s` (which it is without this): what came since is what a disaster costs.
    #[schemars(length(max = 20), regex(pattern = r"^([0-9]+(ms|s|m|h))+$"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub flush_interval: Option<String>,
    /// When bases are made, as a schedule; without it every hour. A restore reads one, and what came since.
    #[schemars(length(max = 100))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bases: Option<String>,
}

/// Who can read archives and snapshots. Keep the private key of a recipient outside the cluster: a restore needs it.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[x_kube(validation = ("self.unencrypted != (has(self.recipients) && self.recipients.size() > 0)",
    "give recipients, or unencrypted: true"))]
#[serde(rename_all = "camelCase")]
pub struct Encryption {
    /// Public keys of age, `age1…`, of those who can: two at least, for one may be lost. Each new snapshot is
    /// encrypted to this list. An archive takes it when it is created; `rekindle archive rekey` changes it there.
    #[schemars(length(max = 20), inner(length(max = 120), regex(pattern = r"^age1[a-z0-9]+$")))]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recipients: Vec<String>,
    /// Whoever reads the storage can.
    #[serde(default)]
    pub unencrypted: bool,
    /// Secret with an owner's identity in `identity`: verifying, pruning and drills of encrypted archives need one. Whoever
    /// reads the Secret can read the archives, too.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub identity_secret_ref: Option<NamedSecret>,
    /// Which snapshots are encrypted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshots: Option<EncryptedSnapshots>,
}

/// Which snapshots are encrypted to `recipients`: `Remote` (the default) for those in object storage, `All` for those in
/// `localStorage` too, or `None`. An unencrypted snapshot exposes every Secret of the cluster, including the one that
/// `identitySecretRef` names.
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum EncryptedSnapshots {
    /// Those in object storage.
    #[default]
    Remote,
    /// Those in object storage and in `localStorage`.
    All,
    /// No snapshot is encrypted.
    None,
}

/// Files of control-plane nodes.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HostFiles {
    /// When is looked whether they have changed; without it every quarter of an hour.
    #[schemars(length(max = 100))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schedule: Option<String>,
}

/// Which backups stay: those that any rule keeps. The newest always does.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Retention {
    /// How long archives keep the change log for point-in-time recovery. The default is `7d`, also when other rules are given.
    #[schemars(length(max = 20), regex(pattern = r"^([0-9]+(s|m|h|d))+$"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log: Option<String>,
    /// All that are so young, such as `36h`.
    #[schemars(length(max = 20), regex(pattern = r"^([0-9]+(s|m|h|d))+$"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub within: Option<String>,
    /// The newest of each of so many hours.
    #[schemars(range(min = 0, max = 100_000))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hourly: Option<i32>,
    /// Of so many days, in UTC.
    #[schemars(range(min = 0, max = 100_000))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub daily: Option<i32>,
    /// Of so many weeks.
    #[schemars(range(min = 0, max = 100_000))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub weekly: Option<i32>,
    /// Of so many months.
    #[schemars(range(min = 0, max = 100_000))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub monthly: Option<i32>,
    /// So many of the newest.
    #[schemars(range(min = 0, max = 100_000))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last: Option<i32>,
}

/// Verifying archives.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Verify {
    /// When; without it once a week.
    #[schemars(length(max = 100))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schedule: Option<String>,
}

/// Drills.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Drill {
    /// When; without it once a day.
    #[schemars(length(max = 100))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schedule: Option<String>,
}

/// What an operator begins with where nobody has said anything yet, and it was asked to: a snapshot every six hours on each
/// control-plane node, for a week.
#[must_use]
pub fn first() -> EtcdBackupConfiguration {
    let path = "/var/backups/etcd".to_owned();
    let spec = ConfigurationSpec {
        schedule: Some("0 */6 * * *".to_owned()),
        local_storage: Some(LocalStorage { path, ttl: Some(7 * 86_400) }),
        ..ConfigurationSpec::default()
    };
    EtcdBackupConfiguration::new("etcd", spec)
}
