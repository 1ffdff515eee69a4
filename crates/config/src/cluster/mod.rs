//! Settings for one etcd cluster: its connection, continuous backup, health checks and
//! defragmentation.

pub(crate) mod auto_recovery;

use crate::{
    Archive, AutoRecovery, Bytes, Env, Period, Secret, Snapshots, Store, defaults,
    is_same_location, parse_date_from_name,
};
use rekindle_client::{Credentials, TlsFiles};
use schemars::JsonSchema;
use serde::Deserialize;
use std::path::PathBuf;

/// An etcd cluster and its backups.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Cluster {
    /// Name of the cluster in metrics and in job runs. Use lower-case letters, digits and
    /// hyphens.
    pub name: String,
    /// Client URLs of the cluster, such as `https://10.0.0.1:2379`. Other members are discovered
    /// automatically. If empty, the endpoints are read from `manifest` or `localEtcd`.
    #[serde(default)]
    pub endpoints: Vec<String>,
    /// Path of the local etcd's static pod manifest. It supplies the endpoints and certificates
    /// that are not set here.
    pub manifest: Option<PathBuf>,
    /// The etcd on this host: a systemd unit, the path of a manifest, configuration file or
    /// environment file, `auto` to search for it, or `none`. It supplies the member's settings and,
    /// if `endpoints` is empty, the endpoints and certificates. If all `endpoints` start with
    /// `http://` and no certificate is set, it supplies the certificates for the other members.
    pub local_etcd: Option<String>,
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
    /// `manifest` or `localEtcd` is set.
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
    /// Defaults for `rekindle recover`.
    #[serde(default)]
    pub recover: Recover,
    /// Automatic recovery of the cluster after quorum loss. If omitted, recovery is manual.
    #[serde(rename = "autoRecovery", alias = "unattended")]
    pub auto_recovery: Option<AutoRecovery>,
    /// Scheduled defragmentation of members whose database has much free space. It runs only while
    /// all members are healthy, one member at a time, with the leader last.
    pub defragment: Option<Defragment>,
}

impl Cluster {
    /// Whether `manifest` or `localEtcd` names an etcd on this host.
    pub fn names_local_etcd(&self) -> bool {
        self.manifest.is_some() || self.local_etcd.as_ref().is_some_and(|which| which != "none")
    }

    /// Whether continuous backup runs for this cluster.
    pub fn has_capture(&self) -> bool {
        self.capture.enabled && !self.archives.is_empty()
    }

    /// The TLS files for etcd, or `None` if none is set.
    pub fn tls(&self) -> Option<TlsFiles> {
        let tls = TlsFiles {
            ca_cert: self.cacert.clone(),
            cert: self.cert.clone(),
            key: self.key.clone(),
            insecure_skip_verify: false,
        };
        (tls.ca_cert.is_some() || tls.cert.is_some() || tls.key.is_some()).then_some(tls)
    }

    /// Whether endpoints are set, all start with `http://`, and no TLS file is set. The other members
    /// may still advertise TLS.
    pub fn has_only_plain_endpoints(&self) -> bool {
        let is_plain = self.endpoints.iter().all(|url| url.starts_with("http://"));
        is_plain && !self.endpoints.is_empty() && self.tls().is_none()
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
        let file = self.password.as_ref().and_then(Secret::file).map(PathBuf::from);
        Credentials::from_flags(user, password.as_deref())
            .map(|credentials| Some(credentials.with_password_file(file)))
            .map_err(|error| error.to_string())
    }

    /// Finds the configured archive at a location.
    pub fn archive(&self, place: &str) -> Option<&Archive> {
        self.archives.iter().find(|archive| is_same_location(&archive.place, place))
    }

    /// The snapshot job that writes to `target`, which is a date pattern or a name that one produces.
    pub fn snapshots_to(&self, target: &str) -> Option<&Snapshots> {
        let target = crate::units::name_before_kept(target).unwrap_or(target);
        let matches = |to: &String| {
            is_same_location(to, target) || parse_date_from_name(to, target).is_some()
        };
        self.snapshots.iter().find(|job| job.to.iter().any(matches))
    }

    /// The storage settings for a location: those of the archive there, or else of a snapshot job
    /// that writes to the same bucket.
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

/// Defaults for `rekindle recover`. Its flags take precedence.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Recover {
    /// Amount by which the revision of restored data is increased, as with `--bump-revision`. 0
    /// keeps the revision. By default, it is a multiple of 1000000000.
    pub bump_revision: Option<u64>,
    /// Marks all revisions before the bumped revision as compacted, so that watchers reload their
    /// data. Required if `bumpRevision` is above 0.
    #[serde(default)]
    pub mark_compacted: bool,
}

/// Health checks of a cluster's members.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(rename = "HealthCheck")]
pub struct Check {
    /// Whether health checks run.
    #[serde(default = "defaults::enabled")]
    pub enabled: bool,
    /// Interval between health checks.
    #[serde(rename = "interval", alias = "every", default = "defaults::seconds::<30>")]
    pub every: Period,
    /// Number of consecutive failed checks before a problem is reported.
    #[serde(rename = "failureThreshold", alias = "failsAfter", default = "defaults::count::<3>")]
    pub fails_after: u32,
    /// Number of consecutive successful checks before a problem counts as resolved.
    #[serde(rename = "successThreshold", alias = "wellAfter", default = "defaults::count::<2>")]
    pub well_after: u32,
    /// Automatically restart the local etcd member after a crash, and replace it if its data is
    /// missing or corrupt. Repairs run only while the other members are healthy. Members are
    /// repaired one at a time, each at most once an hour.
    #[serde(rename = "autoRepair", alias = "repair", default)]
    pub repair: bool,
}

impl Default for Check {
    fn default() -> Self {
        let (every, fails_after, well_after) =
            (defaults::seconds::<30>(), defaults::count::<3>(), defaults::count::<2>());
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

/// Continuous backup of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Capture {
    /// Whether continuous backup runs. It requires at least one archive.
    #[serde(default = "defaults::enabled")]
    pub enabled: bool,
    /// Interval between writes of new changes to the archives. Changes since the last write are
    /// lost in a disaster (RPO).
    #[serde(default = "defaults::seconds::<5>")]
    pub flush_interval: Period,
    /// Schedule of base backups. A restore reads one base backup and the change log after it. `auto`
    /// takes one a day, and earlier if that log would take 5 s to restore. It is hourly without
    /// continuous backup, and on an etcd 3.4 that serves no metrics.
    #[serde(rename = "baseBackupSchedule", alias = "bases", default = "defaults::base_schedule")]
    pub bases: String,
    /// Time zone of the cron schedule, such as `Europe/Berlin`. The default is UTC.
    pub time_zone: Option<String>,
    /// Interval between HashKV requests to the members. The hashes are stored for verification. `0`
    /// disables the requests.
    #[serde(
        rename = "hashCheckInterval",
        alias = "witnessInterval",
        default = "defaults::seconds::<3600>"
    )]
    pub witness_interval: Period,
    /// Whether each member scans its database for every HashKV, which blocks its writes meanwhile.
    /// By default, the hashes that etcd remembers from its compactions are used, or else a scan that
    /// is expected to take less than 50 ms.
    #[serde(default)]
    pub force_hash_scan: bool,
    /// Maximum size of the journal, the local buffer of recent changes.
    #[serde(default = "defaults::journal_size")]
    pub journal: Bytes,
}

impl Capture {
    /// The value of `baseBackupSchedule` that lets continuous backup decide.
    pub const AUTO: &str = "auto";
}

impl Cluster {
    /// The schedule of the job that takes base backups.
    pub fn base_schedule(&self) -> &str {
        match self.capture.bases.as_str() {
            Capture::AUTO if self.has_capture() => "53 1 * * *",
            Capture::AUTO => "53 * * * *",
            schedule => schedule,
        }
    }
}

impl Default for Capture {
    fn default() -> Self {
        Self {
            enabled: true,
            flush_interval: defaults::seconds::<5>(),
            bases: defaults::base_schedule(),
            time_zone: None,
            witness_interval: defaults::seconds::<3600>(),
            force_hash_scan: false,
            journal: defaults::journal_size(),
        }
    }
}

/// Scheduled defragmentation of a cluster's members.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Defragment {
    /// Schedule on which the agent checks whether a member needs defragmentation.
    #[serde(default = "defaults::defragment_schedule")]
    pub schedule: String,
    /// Time zone of the cron schedule, such as `Europe/Berlin`. The default is UTC.
    pub time_zone: Option<String>,
    /// Minimum free space in a member's database file before the member is defragmented.
    /// `freePercent` must also be reached.
    #[serde(default = "defaults::defragment_free_bytes")]
    pub free_bytes: Bytes,
    /// Minimum free space in a member's database file before the member is defragmented, as a
    /// percentage of the file size.
    #[serde(default = "defaults::defragment_free_percent")]
    pub free_percent: u64,
}
