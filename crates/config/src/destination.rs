//! Backup destinations (archives and snapshot files) and the jobs that maintain them.

use crate::{Keep, Period, Store, defaults};
use rekindle_archive::Recipient;
use rekindle_archive::format::Fingerprint;
use schemars::JsonSchema;
use serde::Deserialize;
use serde::de::value::MapDeserializer;
use std::path::PathBuf;

/// An archive and its maintenance jobs.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Archive {
    /// Name of the archive in metrics and in job runs. Required if the cluster has several
    /// archives.
    #[serde(default = "defaults::archive_name")]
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
    #[serde(default, deserialize_with = "enabled_if_empty")]
    pub verify: Option<Verify>,
    /// Scheduled test restores. Each drill restores the latest restore point and a random one into
    /// a temporary etcd.
    #[serde(default, deserialize_with = "enabled_if_empty")]
    pub drill: Option<Drill>,
    /// Backs up the certificates, manifests and configuration files of each agent's host when they
    /// change. Requires an encrypted archive.
    #[serde(default, deserialize_with = "enabled_if_empty")]
    pub host_files: Option<HostFiles>,
}

/// Reads a key without a value as `{}`. Only for jobs that neither delete nor repair.
fn enabled_if_empty<'de, D: serde::Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    let empty =
        || T::deserialize(MapDeserializer::<_, D::Error>::new(std::iter::empty::<(&str, &str)>()));
    Option::deserialize(deserializer)?.map_or_else(empty, Ok).map(Some)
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

/// Scheduled pruning of an archive. If verification finds missing or corrupt data, pruning is
/// suspended for up to 30 days.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Prune {
    /// Schedule of pruning.
    #[serde(default = "defaults::prune_schedule")]
    pub schedule: String,
    /// Time zone of the cron schedule, such as `Europe/Berlin`. The default is UTC.
    pub time_zone: Option<String>,
    /// Retention rules. The default is `{pitrWindow: 7d, daily: 7, weekly: 4, monthly: 6}`. Rules
    /// given here replace the default, except for `pitrWindow`.
    #[serde(rename = "retention", alias = "keep", default = "Keep::usual")]
    pub keep: Keep,
}

/// Scheduled verification of an archive.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Verify {
    /// Schedule of verification.
    #[serde(default = "defaults::verify_schedule")]
    pub schedule: String,
    /// Time zone of the cron schedule, such as `Europe/Berlin`. The default is UTC.
    pub time_zone: Option<String>,
    /// Verification level.
    #[serde(default)]
    pub level: VerifyLevel,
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
    pub fn name(self) -> &'static str {
        match self {
            Self::Listed => "listed",
            Self::Read => "read",
            Self::Proven => "proven",
        }
    }
}

/// Scheduled test restores (drills) from an archive.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Drill {
    /// Schedule of drills.
    #[serde(default = "defaults::drill_schedule")]
    pub schedule: String,
    /// Time zone of the cron schedule, such as `Europe/Berlin`. The default is UTC.
    pub time_zone: Option<String>,
    /// Path of the etcd binary to start on the restored data. It must match the cluster's version.
    /// The default is `etcd` in `PATH`, else the binary of this host's static pod. If no etcd is
    /// found, the drill only checks the restored data and its HashKV, and notes this in the job
    /// run.
    pub etcd: Option<PathBuf>,
    /// Key prefixes that must exist after the restore: `PREFIX` for at least one key, or
    /// `PREFIX=COUNT` for at least COUNT keys. Probes require an etcd binary.
    #[serde(default)]
    pub probes: Vec<String>,
    /// Maximum duration of a drill. A drill that takes longer fails.
    #[serde(rename = "maxDuration", alias = "within")]
    pub within: Option<Period>,
}

/// Backup of the host's configuration files and certificates.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct HostFiles {
    /// Schedule on which the agent checks the files for changes.
    #[serde(default = "defaults::host_files_schedule")]
    pub schedule: String,
    /// Time zone of the cron schedule, such as `Europe/Berlin`. The default is UTC.
    pub time_zone: Option<String>,
    /// Name of this host in the archive. The default is the hostname.
    pub host: Option<String>,
    /// Absolute paths of the files and directories to back up. By default, these files are backed
    /// up if they exist: the files of etcd, its distribution and the kubelet, and the keys for
    /// Kubernetes encryption at rest.
    #[serde(default)]
    pub paths: Vec<PathBuf>,
}

/// A job that saves snapshot files on a schedule.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Snapshots {
    /// Name of the job in metrics and in job runs.
    pub name: String,
    /// Schedule of the snapshots.
    pub schedule: String,
    /// Time zone of the cron schedule, such as `Europe/Berlin`. The default is UTC.
    pub time_zone: Option<String>,
    /// Maximum delay before each run. The delay differs between jobs, to spread the load.
    #[serde(default = "defaults::seconds::<0>")]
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
    /// private key, so keep one outside the cluster. By default, a snapshot that goes to a URL is
    /// encrypted to the recipients of the cluster's encrypted archives.
    #[serde(default)]
    pub recipients: Vec<String>,
    /// Saves plain text, even if the cluster has an encrypted archive or the previous snapshot is
    /// encrypted.
    #[serde(default)]
    pub unencrypted: bool,
}

impl Snapshots {
    /// Whether the archives of the cluster decide how the snapshots of a destination are encrypted.
    pub fn uses_archive_recipients(&self, destination: &str) -> bool {
        let is_remote = destination.contains("://") && !destination.starts_with("file://");
        is_remote && !self.unencrypted && self.recipients.is_empty()
    }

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
