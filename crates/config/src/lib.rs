//! The agent's configuration: the clusters to back up, the destinations and the schedules.
//!
//! The YAML file is validated completely before the agent acts on it. The doc comments on these
//! types are the descriptions in the JSON schema and in `docs/configuration.md`.

mod aliases;
pub mod drill_probe;
pub mod etcd_flags;
mod http;
mod load;
pub mod reference;
mod retention;
pub mod risks;
pub mod schedule;
pub mod static_pod;
mod unattended;
pub mod units;
mod validate;

pub use http::{Access, Http, Role, ServerTls};
pub use load::ConfigError;
pub use reference::{reference, schema};
pub use retention::EffectiveRetention;
pub use unattended::{Unattended, UnattendedHost};
pub use units::{
    Bytes, Period, Secret, fill_pattern, parse_bytes, parse_date_from_name, parse_duration,
};

use rekindle_archive::format::Fingerprint;
use rekindle_archive::{
    Location, Recipient, Retention, RetentionMode, RetentionPolicy, StoreOptions,
};
use rekindle_client::{Credentials, TlsFiles};
use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The top level of the agent's configuration file.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Config {
    /// Directory for the agent's local state: journals, job history, a copy of this file, and the
    /// fingerprints of known archives. Keep it off etcd's data disk.
    #[serde(rename = "stateDir", alias = "state", default = "default_state")]
    pub state: PathBuf,
    /// Listen address of the dashboard, the API and the metrics. An address without a host
    /// (`:8379`) means 127.0.0.1. `off` disables the listener.
    #[serde(default = "default_listen")]
    pub listen: String,
    /// TLS and access control for the dashboard and the API.
    #[serde(default)]
    pub http: Http,
    /// The etcd clusters to back up and monitor.
    pub clusters: Vec<Cluster>,
    /// Thresholds for alerts.
    #[serde(rename = "alerts", alias = "alarms", default)]
    pub alarms: Alarms,
    /// HTTP endpoints that receive alert notifications.
    #[serde(default)]
    pub webhooks: Vec<Webhook>,
    /// A URL that the agent requests regularly, so that an external monitor can detect a stopped
    /// agent (dead man's switch).
    pub heartbeat: Option<Heartbeat>,
    /// How long the job history is kept. The last successful run of each job is always kept.
    #[serde(rename = "jobHistoryRetention", alias = "keepRecords", default = "days::<31>")]
    pub keep_records: Period,
}

/// An etcd cluster and its backups.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Cluster {
    /// Name of the cluster in metrics and in the job history. Use lower-case letters, digits and
    /// hyphens.
    pub name: String,
    /// Client URLs of the cluster, such as `https://10.0.0.1:2379`. Other members are discovered
    /// automatically. If empty, the endpoints are read from `manifest`.
    #[serde(default)]
    pub endpoints: Vec<String>,
    /// Path of the local etcd's static pod manifest. It supplies the endpoints and certificates
    /// that are not set here.
    pub manifest: Option<PathBuf>,
    /// CA bundle that verifies etcd's server certificates.
    pub cacert: Option<PathBuf>,
    /// Client certificate file for etcd.
    pub cert: Option<PathBuf>,
    /// Private key file of the client certificate.
    pub key: Option<PathBuf>,
    /// etcd user name, if authentication is enabled.
    pub user: Option<String>,
    /// Password of the etcd user.
    pub password: Option<Secret>,
    /// Pauses all scheduled jobs of this cluster. The value is the reason, which alerts and the
    /// dashboard show.
    pub paused: Option<String>,
    /// The etcd member on this host, for commands that stop, replace or recover it. Not needed if
    /// `manifest` is set.
    pub member: Option<LocalMember>,
    /// Health checks of the cluster's members.
    #[serde(rename = "healthCheck", alias = "check", default)]
    pub check: Check,
    /// Archives that receive the cluster's backups. Agents also use the first archive to
    /// coordinate, so that each job runs only once.
    #[serde(default)]
    pub archives: Vec<Archive>,
    /// Continuous backup into the archives.
    #[serde(default)]
    pub capture: Capture,
    /// Scheduled snapshot files. etcdutl can restore them (after `age -d` if they are encrypted).
    #[serde(default)]
    pub snapshots: Vec<Snapshots>,
    /// Automatic recovery of the cluster after quorum loss. If omitted, recovery is manual.
    #[serde(rename = "autoRecovery", alias = "unattended")]
    pub unattended: Option<Unattended>,
    /// Scheduled defragmentation of members whose database has much free space. It runs only while
    /// all members are healthy, one member at a time, with the leader last.
    pub defragment: Option<Defragment>,
}

/// Health checks of a cluster's members.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(rename = "HealthCheck")]
pub struct Check {
    /// Whether health checks run.
    #[serde(default = "yes")]
    pub enabled: bool,
    /// Interval between health checks.
    #[serde(rename = "interval", alias = "every", default = "seconds::<30>")]
    pub every: Period,
    /// Number of consecutive failed checks before a problem is reported.
    #[serde(rename = "failureThreshold", alias = "failsAfter", default = "thrice")]
    pub fails_after: u32,
    /// Number of consecutive successful checks before a problem counts as resolved.
    #[serde(rename = "successThreshold", alias = "wellAfter", default = "twice")]
    pub well_after: u32,
    /// Automatically restart the local etcd member after a crash, and replace it if its data is
    /// missing or corrupt. Repairs run only while the other members are healthy. Members are
    /// repaired one at a time, each at most once an hour.
    #[serde(rename = "autoRepair", alias = "repair", default)]
    pub repair: bool,
}

impl Default for Check {
    fn default() -> Self {
        let (every, fails_after, well_after) = (seconds::<30>(), thrice(), twice());
        Self { enabled: true, every, fails_after, well_after, repair: false }
    }
}

/// The etcd member that runs on this host.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct LocalMember {
    /// Member name, as in etcd's `--name`.
    pub name: String,
    /// Peer URLs of the member.
    pub peer_urls: Vec<String>,
    /// Data directory of the member.
    pub data_dir: PathBuf,
    /// WAL directory of the member, if it is outside the data directory.
    pub wal_dir: Option<PathBuf>,
    /// The systemd unit that runs the member.
    pub unit: Option<String>,
    /// Shell command that starts the member. It receives the member's settings in
    /// `ETCD_INITIAL_CLUSTER` and related environment variables.
    pub start: Option<String>,
    /// Shell command that stops the member and prevents its supervisor from restarting it.
    pub stop: Option<String>,
}

/// An archive and its maintenance jobs.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Archive {
    /// Name of the archive in metrics and in the job history. Required if the cluster has several
    /// archives.
    #[serde(default = "main_name")]
    pub name: String,
    /// Location of the archive: an absolute path, or a URL such as `s3://BUCKET/PREFIX`. Create the
    /// archive with `rekindle init` or `rekindle archive init`.
    #[serde(rename = "url", alias = "place")]
    pub place: String,
    /// Connection settings for the archive's object storage.
    #[serde(rename = "storage", alias = "store", default)]
    pub store: Store,
    /// Private key files (age identities). Pruning, verification and drills of an encrypted archive
    /// require one. Keep a copy on another host.
    #[serde(rename = "identityFiles", alias = "identities", default)]
    pub identities: Vec<PathBuf>,
    /// Signing key file. Required if the archive accepts only signed backups.
    pub signing_key: Option<PathBuf>,
    /// Expected fingerprint of the archive's public keys, as printed when the archive was created.
    /// If omitted, the agent remembers the fingerprint when it first opens the archive, and expects
    /// that value afterwards.
    #[schemars(with = "Option<String>")]
    #[serde(default, deserialize_with = "fingerprint")]
    pub fingerprint: Option<Fingerprint>,
    /// Scheduled deletion of old restore points. If omitted, all restore points are kept.
    pub prune: Option<Prune>,
    /// Scheduled verification of the stored backups.
    pub verify: Option<Verify>,
    /// Scheduled test restores. Each drill restores the latest restore point and a random one into
    /// a temporary etcd.
    pub drill: Option<Drill>,
    /// Backs up the certificates, manifests and configuration files of each agent's host when they
    /// change. Requires an encrypted archive.
    pub host_files: Option<HostFiles>,
}

/// Connection settings for object storage.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(rename = "Storage")]
pub struct Store {
    /// Endpoint URL, such as `https://minio:9000`. If omitted, the provider's public endpoint is
    /// used.
    pub endpoint_url: Option<String>,
    /// Region of the bucket.
    pub region: Option<String>,
    /// Use virtual-hosted-style URLs (BUCKET.HOST) instead of path-style URLs (HOST/BUCKET).
    #[serde(default)]
    pub virtual_host_style: bool,
    /// Additional CA bundle that verifies the storage server's certificate.
    #[serde(rename = "cacert", alias = "ca")]
    pub ca: Option<PathBuf>,
    /// Do not verify the storage server's certificate. This is insecure: an attacker on the network
    /// can read and intercept unencrypted snapshots. Set `cacert` instead.
    #[serde(default)]
    pub skip_tls_verify: bool,
    /// Bandwidth limit for uploads and downloads, in bytes per second.
    pub bandwidth: Option<Bytes>,
    /// Object Lock period for new objects. A locked object cannot be deleted until the period ends.
    pub object_lock: Option<Period>,
    /// Object Lock mode, which decides whether privileged users can remove a lock.
    #[serde(default)]
    pub object_lock_mode: LockMode,
    /// Environment variables for the storage provider, such as `AWS_ACCESS_KEY_ID` and
    /// `AWS_SECRET_ACCESS_KEY`. If you set one variable of a provider here, set all that it needs:
    /// the agent then ignores that provider's variables in its own environment.
    #[serde(rename = "env", alias = "variables", default)]
    pub variables: BTreeMap<String, Secret>,
}

/// The S3 Object Lock mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum LockMode {
    /// Users with the required permission can remove a lock.
    Governance,
    /// No user can remove a lock.
    #[default]
    Compliance,
}

/// Continuous backup of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Capture {
    /// Whether continuous backup runs. It requires at least one archive.
    #[serde(default = "yes")]
    pub enabled: bool,
    /// Interval between writes of new changes to the archives. Changes since the last write are
    /// lost in a disaster (RPO).
    #[serde(default = "seconds::<5>")]
    pub flush_interval: Period,
    /// Schedule of base backups. A restore reads one base backup and the change log after it.
    #[serde(rename = "baseBackupSchedule", alias = "bases", default = "hourly")]
    pub bases: String,
    /// Time zone of the cron schedule, such as `Europe/Berlin`. The default is UTC.
    pub time_zone: Option<String>,
    /// Interval between HashKV requests to the members. The hashes are stored for verification. `0`
    /// disables the requests.
    #[serde(rename = "hashCheckInterval", alias = "witnessInterval", default = "seconds::<3600>")]
    pub witness_interval: Period,
    /// Maximum size of the journal, the local buffer of recent changes.
    #[serde(default = "journal")]
    pub journal: Bytes,
}

impl Default for Capture {
    fn default() -> Self {
        Self {
            enabled: true,
            flush_interval: seconds::<5>(),
            bases: hourly(),
            time_zone: None,
            witness_interval: seconds::<3600>(),
            journal: journal(),
        }
    }
}

/// A job that saves snapshot files on a schedule.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Snapshots {
    /// Name of the job in metrics and in the job history.
    pub name: String,
    /// Schedule of the snapshots.
    pub schedule: String,
    /// Time zone of the cron schedule, such as `Europe/Berlin`. The default is UTC.
    pub time_zone: Option<String>,
    /// Maximum delay before each run. The delay differs between jobs, to spread the load.
    #[serde(default = "seconds::<0>")]
    pub jitter: Period,
    /// Files or URLs to write, in this order. Each destination is written independently. Date
    /// patterns such as `%Y%m%dT%H%M%SZ` are expanded in UTC.
    #[serde(rename = "destinations", alias = "to")]
    pub to: Vec<String>,
    /// Connection settings for destinations in object storage.
    #[serde(rename = "storage", alias = "store", default)]
    pub store: Store,
    /// Retention rules for snapshots with a date in their name. Without rules, all snapshots are
    /// kept. If the cluster is restored to an earlier revision, the last snapshot from before the
    /// restore is kept for at least a week. It is deleted only after a newer snapshot has reached
    /// its revision.
    #[serde(rename = "retention", alias = "keep", default)]
    pub keep: Keep,
    /// Public age keys (`age1...`) used to encrypt these snapshots. A restore needs a matching
    /// private key, so keep one outside the cluster.
    #[serde(default)]
    pub recipients: Vec<String>,
    /// Confirms that these snapshots are unencrypted on purpose, so that `rekindle agent --check`
    /// does not warn about them.
    #[serde(default)]
    pub unencrypted: bool,
}

impl Snapshots {
    /// Parses the public keys to encrypt to.
    ///
    /// # Errors
    /// A key is invalid. The message does not repeat it, because it may be a private key.
    pub fn parsed_recipients(&self) -> Result<Vec<Recipient>, String> {
        let parse = |(index, text): (usize, &String)| {
            text.parse().map_err(|fault| format!("invalid recipient {}: {fault}", index + 1))
        };
        self.recipients.iter().enumerate().map(parse).collect()
    }
}

/// Retention rules. A backup is kept if any rule selects it, unless `maxAge` or `maxBackups`
/// removes it. The newest backup is always kept.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(rename = "Retention")]
pub struct Keep {
    /// How far back point-in-time recovery is possible. The change log of this period is kept, with
    /// the base backup that it starts from. Applies only to archives.
    #[serde(rename = "pitrWindow", alias = "log")]
    pub log: Option<Period>,
    /// Keep all backups that are newer than this duration.
    pub within: Option<Period>,
    /// Number of hourly backups to keep: the newest backup of each hour.
    #[serde(default)]
    pub hourly: usize,
    /// Number of daily backups to keep: the newest backup of each day (UTC).
    #[serde(default)]
    pub daily: usize,
    /// Number of weekly backups to keep: the newest backup of each week.
    #[serde(default)]
    pub weekly: usize,
    /// Number of monthly backups to keep: the newest backup of each month.
    #[serde(default)]
    pub monthly: usize,
    /// Number of newest backups to keep.
    #[serde(default)]
    pub last: usize,
    /// Maximum age of a backup. Older backups are deleted, even if another rule selects them.
    pub max_age: Option<Period>,
    /// Maximum age of a backup, in seconds. Use `maxAge` instead.
    pub ttl: Option<u64>,
    /// Maximum number of backups to keep, even if other rules select more.
    pub max_backups: Option<usize>,
}

impl Keep {
    /// The default rules, used if `prune` has none.
    #[must_use]
    pub fn usual() -> Self {
        Self { log: Some(days::<7>()), daily: 7, weekly: 4, monthly: 6, ..Self::default() }
    }

    /// Whether no rule is set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The age limit in seconds, from `maxAge` or `ttl`.
    #[must_use]
    pub fn max_age_seconds(&self) -> Option<u64> {
        self.max_age.map(|age| age.0.as_secs()).or(self.ttl)
    }

    /// Converts the rules to the archive's retention policy.
    #[must_use]
    pub fn policy(&self) -> RetentionPolicy {
        let ms = |time: Duration| i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
        RetentionPolicy {
            pitr_window: self.log.map(|it| ms(it.0)),
            within: self.within.map(|it| ms(it.0)),
            last: self.last,
            hourly: self.hourly,
            daily: self.daily,
            weekly: self.weekly,
            monthly: self.monthly,
            max_age: self.max_age_seconds().map(|seconds| ms(Duration::from_secs(seconds))),
            max_bases: self.max_backups,
        }
    }
}

/// Scheduled pruning of an archive. If verification finds missing or corrupt data, pruning is
/// suspended for up to 30 days.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Prune {
    /// Schedule of pruning.
    #[serde(default = "nightly")]
    pub schedule: String,
    /// Time zone of the cron schedule, such as `Europe/Berlin`. The default is UTC.
    pub time_zone: Option<String>,
    /// Retention rules. The default is `{pitrWindow: 7d, daily: 7, weekly: 4, monthly: 6}`. Any
    /// rule given here replaces the entire default: without `pitrWindow`, no change log is kept for
    /// point-in-time recovery.
    #[serde(rename = "retention", alias = "keep", default = "Keep::usual")]
    pub keep: Keep,
}

/// Scheduled verification of an archive.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Verify {
    /// Schedule of verification.
    #[serde(default = "weekly")]
    pub schedule: String,
    /// Time zone of the cron schedule, such as `Europe/Berlin`. The default is UTC.
    pub time_zone: Option<String>,
    /// Verification level.
    #[serde(default)]
    pub level: VerifyLevel,
}

/// Scheduled test restores (drills) from an archive.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Drill {
    /// Schedule of drills.
    #[serde(default = "early")]
    pub schedule: String,
    /// Time zone of the cron schedule, such as `Europe/Berlin`. The default is UTC.
    pub time_zone: Option<String>,
    /// Path of the etcd binary to start on the restored data. It must match the cluster's version.
    /// The default is `etcd` in `PATH`. If no etcd is found, the drill only checks the restored
    /// data and its HashKV, and notes this in the job history.
    pub etcd: Option<PathBuf>,
    /// Key prefixes that must exist after the restore: `PREFIX` for at least one key, or
    /// `PREFIX=COUNT` for at least COUNT keys. Probes require an etcd binary.
    #[serde(default)]
    pub probes: Vec<String>,
    /// Maximum duration of a drill. A drill that takes longer fails.
    #[serde(rename = "maxDuration", alias = "within")]
    pub within: Option<Period>,
}

/// Scheduled defragmentation of a cluster's members.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Defragment {
    /// Schedule on which the agent checks whether a member needs defragmentation.
    #[serde(default = "deep_night")]
    pub schedule: String,
    /// Time zone of the cron schedule, such as `Europe/Berlin`. The default is UTC.
    pub time_zone: Option<String>,
    /// Minimum free space in a member's database file before the member is defragmented.
    /// `freePercent` must also be reached.
    #[serde(default = "hundred_mib")]
    pub free_bytes: Bytes,
    /// Minimum free space in a member's database file before the member is defragmented, as a
    /// percentage of the file size.
    #[serde(default = "nearly_half")]
    pub free_percent: u64,
}

/// Backup of the host's configuration files and certificates.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct HostFiles {
    /// Schedule on which the agent checks the files for changes.
    #[serde(default = "quarterly")]
    pub schedule: String,
    /// Time zone of the cron schedule, such as `Europe/Berlin`. The default is UTC.
    pub time_zone: Option<String>,
    /// Name of this host in the archive. The default is the hostname.
    pub host: Option<String>,
    /// Absolute paths of the files and directories to back up. By default, these files are backed
    /// up if they exist: the files of kubeadm, the kubelet and etcd, and the keys for Kubernetes
    /// encryption at rest.
    #[serde(default)]
    pub paths: Vec<PathBuf>,
}

/// The depth of an archive verification.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum VerifyLevel {
    /// Check that every object that a restore point needs exists.
    Listed,
    /// Read every object and compare its checksums.
    Read,
    /// Read every object, then rebuild the data of each backup and compare its HashKV with the
    /// recorded hash.
    #[default]
    Proven,
}

impl VerifyLevel {
    /// The value of `--level` for this level.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Listed => "listed",
            Self::Read => "read",
            Self::Proven => "proven",
        }
    }
}

/// Thresholds for alerts.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(rename = "Alerts")]
pub struct Alarms {
    /// Alert if an archive lags behind the cluster by more than this duration.
    #[serde(rename = "maxLag", alias = "behind", default = "seconds::<300>")]
    pub behind: Period,
    /// Alert if a job has not succeeded for this number of scheduled runs.
    #[serde(default = "twice")]
    pub missed_runs: u32,
    /// Alert if a certificate in the host files expires within this duration. The alert becomes
    /// critical in the last quarter of that time.
    #[serde(rename = "certExpiryWarning", alias = "expiry", default = "days::<28>")]
    pub expiry: Period,
    /// Interval between repeated notifications for an alert that is still firing.
    #[serde(rename = "repeatInterval", alias = "repeat", default = "days::<1>")]
    pub repeat: Period,
}

impl Default for Alarms {
    fn default() -> Self {
        Self {
            behind: seconds::<300>(),
            missed_runs: twice(),
            expiry: days::<28>(),
            repeat: days::<1>(),
        }
    }
}

/// An HTTP endpoint that receives alert notifications.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Webhook {
    /// URL that receives each notification as a POST request.
    pub url: Secret,
    /// Format of the request body.
    #[serde(default)]
    pub format: WebhookFormat,
    /// Additional HTTP headers, such as `Authorization`.
    #[serde(default)]
    pub headers: BTreeMap<String, Secret>,
}

/// The body format of an alert notification.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum WebhookFormat {
    /// One JSON object with the fields `status` (firing or resolved), `name`, `severity`,
    /// `cluster`, `subject`, `summary`, `remedy` and `since`.
    #[default]
    Json,
    /// A list of alerts for Alertmanager's `/api/v2/alerts`.
    Alertmanager,
    /// A JSON object with a one-line `text` field, for Slack, Mattermost and compatible services.
    Text,
}

/// A regular request to an external monitor (dead man's switch).
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Heartbeat {
    /// URL that the agent requests with GET while no critical alert is firing.
    pub url: Secret,
    /// Interval between heartbeat requests.
    #[serde(rename = "interval", alias = "every", default = "seconds::<60>")]
    pub every: Period,
}

fn default_state() -> PathBuf {
    PathBuf::from("/var/lib/rekindle")
}

fn default_listen() -> String {
    "127.0.0.1:8379".to_owned()
}

fn main_name() -> String {
    "main".to_owned()
}

fn yes() -> bool {
    true
}

fn seconds<const N: u64>() -> Period {
    Period(Duration::from_secs(N))
}

fn days<const N: u64>() -> Period {
    Period(Duration::from_secs(N * 86_400))
}

fn twice() -> u32 {
    2
}

fn thrice() -> u32 {
    3
}

fn journal() -> Bytes {
    Bytes(NonZeroU64::MIN.saturating_add((2 << 30) - 1))
}

fn hourly() -> String {
    "@every 1h".to_owned()
}

fn quarterly() -> String {
    "@every 15m".to_owned()
}

fn deep_night() -> String {
    "23 2 * * *".to_owned()
}

fn hundred_mib() -> Bytes {
    Bytes(NonZeroU64::MIN.saturating_add((100 << 20) - 1))
}

fn nearly_half() -> u64 {
    45
}

fn nightly() -> String {
    "17 3 * * *".to_owned()
}

fn early() -> String {
    "29 5 * * *".to_owned()
}

fn weekly() -> String {
    "41 4 * * 0".to_owned()
}

fn fingerprint<'de, D: serde::Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Fingerprint>, D::Error> {
    let Some(text) = Option::<String>::deserialize(deserializer)? else { return Ok(None) };
    let parsed = Fingerprint::parse(&text).map(Some);
    parsed.ok_or_else(|| {
        serde::de::Error::custom("invalid fingerprint: expected 64 hexadecimal digits")
    })
}

/// A function that looks up an environment variable.
pub type Env<'a> = &'a dyn Fn(&str) -> Option<String>;

impl Config {
    /// The address of the HTTP server, or `None` if it is disabled.
    ///
    /// # Errors
    /// The address is invalid.
    pub fn listen(&self) -> Result<Option<SocketAddr>, String> {
        if self.listen == "off" {
            return Ok(None);
        }
        let text = match self.listen.strip_prefix(':') {
            Some(port) => format!("127.0.0.1:{port}"),
            None => self.listen.clone(),
        };
        text.parse().map(Some).map_err(|_| {
            format!(
                "invalid address \"{}\": expected IP:PORT, such as 127.0.0.1:8379, or off",
                self.listen
            )
        })
    }

    /// Finds a cluster by name. Without a name, returns the cluster only if there is exactly one.
    #[must_use]
    pub fn cluster(&self, name: Option<&str>) -> Option<&Cluster> {
        match (name, &self.clusters[..]) {
            (None, [only]) => Some(only),
            (None, _) => None,
            (Some(name), clusters) => clusters.iter().find(|cluster| cluster.name == name),
        }
    }

    /// The directory with this host's state for a cluster.
    #[must_use]
    pub fn state_dir_of(&self, cluster: &Cluster) -> PathBuf {
        self.state.join("clusters").join(&cluster.name)
    }

    /// Whether the file contains a secret literally, instead of a reference to a file or variable.
    #[must_use]
    pub fn has_secrets(&self) -> bool {
        let headers = self.webhooks.iter().flat_map(|webhook| webhook.headers.values());
        let passwords = self.clusters.iter().filter_map(|cluster| cluster.password.as_ref());
        let archives = self.clusters.iter().flat_map(|it| &it.archives).map(|it| &it.store);
        let snapshots = self.clusters.iter().flat_map(|it| &it.snapshots).map(|it| &it.store);
        let variables = archives.chain(snapshots).flat_map(|store| store.variables.values());
        let tokens = self.http.access.iter().filter_map(|access| access.token.as_ref());
        headers
            .chain(passwords)
            .chain(variables)
            .chain(tokens)
            .any(|secret| secret.literal().is_some())
    }

    /// The cluster's spool directory, which holds snapshots in transit, the journal and pinned
    /// archive fingerprints.
    #[must_use]
    pub fn spool_dir_of(&self, cluster: &Cluster) -> PathBuf {
        self.state_dir_of(cluster).join("spool")
    }
}

impl Cluster {
    /// Whether continuous backup runs for this cluster.
    #[must_use]
    pub fn has_capture(&self) -> bool {
        self.capture.enabled && !self.archives.is_empty()
    }

    /// The TLS files for etcd, or `None` if none is set.
    #[must_use]
    pub fn tls(&self) -> Option<TlsFiles> {
        let tls = TlsFiles {
            ca_cert: self.cacert.clone(),
            cert: self.cert.clone(),
            key: self.key.clone(),
            insecure_skip_verify: false,
        };
        (tls.ca_cert.is_some() || tls.cert.is_some() || tls.key.is_some()).then_some(tls)
    }

    /// The etcd user and password, if a user is set.
    ///
    /// # Errors
    /// The password is missing or cannot be read.
    pub fn credentials(&self, env: Env<'_>) -> Result<Option<Credentials>, String> {
        let Some(user) = &self.user else { return Ok(None) };
        let password = self.password.as_ref().map(|secret| secret.reveal(env)).transpose();
        let password = password
            .map_err(|fault| format!("cannot get the password of etcd user {user}: {fault}"))?;
        Credentials::from_flags(user, password.as_deref())
            .map(Some)
            .map_err(|error| error.to_string())
    }

    /// Finds the configured archive at a location.
    #[must_use]
    pub fn archive(&self, place: &str) -> Option<&Archive> {
        self.archives.iter().find(|archive| is_same_location(&archive.place, place))
    }

    /// The snapshot job that writes to `target`, which is a date pattern or a name that one produces.
    #[must_use]
    pub fn snapshots_to(&self, target: &str) -> Option<&Snapshots> {
        let matches = |to: &String| {
            is_same_location(to, target) || parse_date_from_name(to, target).is_some()
        };
        self.snapshots.iter().find(|job| job.to.iter().any(matches))
    }

    /// The storage settings for a location: those of the archive there, or else of a snapshot job
    /// that writes to the same bucket.
    #[must_use]
    pub fn store_of(&self, place: &str) -> Option<&Store> {
        let of_archive = self.archive(place).map(|archive| &archive.store);
        let folder = |to: &String| {
            to.split_once("://").map(|(scheme, rest)| {
                let bucket = rest.split('/').next().unwrap_or_default();
                format!("{scheme}://{bucket}")
            })
        };
        let goes_there = |job: &&Snapshots| {
            let mut buckets = job.to.iter().filter_map(folder);
            buckets.any(|bucket| place == bucket || place.starts_with(&format!("{bucket}/")))
        };
        of_archive.or_else(|| self.snapshots.iter().find(goes_there).map(|job| &job.store))
    }
}

/// Whether two paths or URLs name the same location.
#[must_use]
pub fn is_same_location(one: &str, other: &str) -> bool {
    let canonical = |text: &str| match Location::parse(text) {
        // A directory that does not exist yet cannot be canonicalised.
        Ok(Location::Directory(path)) => std::fs::canonicalize(&path)
            .or_else(|_| std::path::absolute(&path))
            .map_or(path, |canonical| canonical.components().collect()),
        place => place.map_or_else(|_| text.to_owned(), |it| it.to_string()).into(),
    };
    one == other || canonical(one) == canonical(other)
}

impl Store {
    /// Combines these settings with the process environment into options for opening the store.
    ///
    /// # Errors
    /// A secret or the CA file cannot be read.
    pub fn options(
        &self,
        mut environment: BTreeMap<String, String>,
    ) -> Result<StoreOptions, String> {
        let provider = |name: &str| name.split('_').next().unwrap_or_default().to_owned();
        let own: Vec<_> = self.variables.keys().map(|name| provider(name)).collect();
        let mut variables = BTreeMap::new();
        for (name, secret) in &self.variables {
            let value = secret.reveal(&|name| environment.get(name).cloned());
            variables.insert(name.clone(), value.map_err(|fault| format!("{name}: {fault}"))?);
        }
        environment.retain(|name, _| !own.contains(&provider(name)));
        environment.append(&mut variables);
        let mode = match self.object_lock_mode {
            LockMode::Governance => RetentionMode::Governance,
            LockMode::Compliance => RetentionMode::Compliance,
        };
        Ok(StoreOptions {
            endpoint_url: self.endpoint_url.clone(),
            region: self.region.clone(),
            virtual_host_style: self.virtual_host_style,
            ca: self.ca.as_deref().map(read).transpose()?,
            skip_tls_verify: self.skip_tls_verify,
            bandwidth: self.bandwidth.map(|it| it.0),
            retention: self.object_lock.map(|period| Retention { mode, period: period.0 }),
            variables: environment,
        })
    }
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    std::fs::read(path).map_err(|error| format!("reading {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(yaml: &str) -> Cluster {
        let head = "clusters:\n- name: a\n  endpoints: [127.0.0.1:2379]\n";
        Config::parse(&format!("{head}{yaml}")).unwrap().clusters.remove(0)
    }

    #[test]
    fn store_credentials_override_environment() {
        let cluster = cluster(
            "  archives:
  - place: s3://bucket/etcd
    store: {endpointUrl: 'http://minio', variables: {AWS_ACCESS_KEY_ID: '${KEY}'}}
  snapshots:
  - {name: s, schedule: '@daily', to: ['s3://other/a/%Y.db'], store: {region: there}}
",
        );
        let environment = [("KEY", "k"), ("AWS_SESSION_TOKEN", "of another"), ("AZURE_X", "x")];
        let environment = environment.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let environment = BTreeMap::from(environment);
        let store = cluster.store_of("s3://bucket/etcd").unwrap();
        let options = store.options(environment.clone()).unwrap();
        assert_eq!(options.endpoint_url.as_deref(), Some("http://minio"));
        assert_eq!(options.variables["AWS_ACCESS_KEY_ID"], "k");
        assert!(!options.variables.contains_key("AWS_SESSION_TOKEN"));
        assert_eq!(options.variables["AZURE_X"], "x");
        let missing = store.options(BTreeMap::new()).unwrap_err();
        assert_eq!(missing, "AWS_ACCESS_KEY_ID: environment variable KEY is not set");
        let of_snapshots = cluster.store_of("s3://other/a/2026.db").unwrap();
        assert_eq!(of_snapshots.region.as_deref(), Some("there"));
        assert!(cluster.store_of("s3://others/a").is_none());
    }

    #[test]
    fn nothing_is_kept_by_no_rule() {
        assert!(Keep::default().is_empty() && !Keep::usual().is_empty());
        let policy = Keep { ttl: Some(3600), ..Keep::default() }.policy();
        assert_eq!(
            policy,
            RetentionPolicy { max_age: Some(3_600_000), ..RetentionPolicy::default() }
        );
        assert_eq!(Keep::usual().policy().pitr_window, Some(7 * 86_400_000));
    }
}
