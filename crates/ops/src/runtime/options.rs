//! Options that several workflows share. Each field is a command-line flag, and its doc comment is
//! the flag's help.
//!
//! A help heading also applies to the flags that follow the group in a command.

use clap::Args;
use clap::builder::{ArgPredicate, PossibleValue, PossibleValuesParser, TypedValueParser};
use jiff::Timestamp;
use rekindle_archive::format::Fingerprint;
use rekindle_archive::{
    Recipient, RetentionMode, RetentionPolicy, ServerSideEncryption, UsersSource,
};
use rekindle_config::static_pod::KUBEADM_PATH;
use rekindle_config::{parse_bytes, parse_duration, parse_seconds};
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::time::Duration;

const STORAGE_HEADING: &str = "Object storage";

/// Settings for object storage, used if a location is a URL.
#[derive(Clone, Debug, Default, Args)]
pub struct StorageOptions {
    /// URL of the storage service, such as https://minio:9000 [default: AWS_ENDPOINT_URL_S3,
    /// AWS_ENDPOINT_URL, STORAGE_EMULATOR_HOST or AZURE_STORAGE_ENDPOINT, else the provider's
    /// public URL]
    #[arg(long, value_name = "URL", help_heading = STORAGE_HEADING)]
    pub endpoint_url: Option<String>,
    /// Region of the bucket [default: AWS_REGION or the AWS profile's, unless the server names another]
    #[arg(long, help_heading = STORAGE_HEADING)]
    pub region: Option<String>,
    /// Use virtual-hosted addressing (BUCKET.HOST) instead of HOST/BUCKET with a custom endpoint.
    #[arg(long, help_heading = STORAGE_HEADING)]
    pub virtual_host_style: bool,
    /// Additional CA bundle for verifying the storage service's certificate [default:
    /// AWS_CA_BUNDLE]
    #[arg(long = "store-cacert", value_name = "FILE", help_heading = STORAGE_HEADING)]
    pub store_ca: Option<PathBuf>,
    /// Limit transfers to and from object storage to this many bytes per second, such as 50MiB.
    #[arg(long, value_name = "BYTES", value_parser = parse_bytes,
          help_heading = STORAGE_HEADING)]
    pub bandwidth: Option<NonZeroU64>,
    /// Protect new objects from deletion with S3 Object Lock for this duration, such as 30d.
    #[arg(long, value_name = "DURATION", value_parser = parse_lock_duration,
          help_heading = STORAGE_HEADING)]
    pub object_lock: Option<Duration>,
    /// Object Lock mode: privileged users can remove a governance lock; a compliance lock cannot be
    /// removed.
    #[arg(long, value_name = "MODE", default_value = "compliance", requires = "object_lock",
          value_parser = lock_mode_parser(), help_heading = STORAGE_HEADING)]
    pub object_lock_mode: RetentionMode,
    /// Server-side encryption of new objects in S3: AES256, aws:kms or aws:kms:dsse [default: the
    /// bucket's]
    #[arg(long, value_name = "KIND", help_heading = STORAGE_HEADING)]
    pub sse: Option<ServerSideEncryption>,
    /// ID, alias or ARN of the KMS key that encrypts new objects. Implies --sse aws:kms.
    #[arg(long, value_name = "KEY", help_heading = STORAGE_HEADING)]
    pub sse_kms_key_id: Option<String>,
    /// Storage class or Azure access tier of new objects, such as STANDARD_IA, NEARLINE or Cool
    /// [default: the bucket's]
    #[arg(long, value_name = "CLASS", help_heading = STORAGE_HEADING)]
    pub storage_class: Option<String>,
    /// In a versioned S3 bucket, read the first version of each object, even if it was deleted or
    /// overwritten. For archive copy and archive repair, this applies to the source.
    #[arg(long, default_value_if("versions_before", ArgPredicate::IsPresent, "true"),
          help_heading = STORAGE_HEADING)]
    pub old_versions: bool,
    /// Ignore object versions that were written at or after this time, such as the start of an
    /// attack. Implies --old-versions.
    #[arg(long, value_name = "TIME", value_parser = parse_time, help_heading = STORAGE_HEADING)]
    pub versions_before: Option<Timestamp>,
    /// Storage provider, as in etcdbrctl: S3, GCS, ABS, ECS, OCS or Local.
    #[arg(long, value_name = "PROVIDER", help_heading = STORAGE_HEADING)]
    pub storage_provider: Option<String>,
    /// Bucket, container or directory for --storage-provider [default: STORAGE_CONTAINER]
    #[arg(long, value_name = "NAME", help_heading = STORAGE_HEADING)]
    pub store_container: Option<String>,
    /// Object name prefix for --storage-provider.
    #[arg(long, value_name = "PREFIX", help_heading = STORAGE_HEADING)]
    pub store_prefix: Option<String>,
    /// In a workflow with two locations, the location that these settings apply to.
    #[arg(skip)]
    pub role: LocationRole,
    /// Whether the store gets a cache, for a command that reads an archive.
    #[arg(skip)]
    pub has_read_cache: bool,
}

/// The staging directory for snapshots.
#[derive(Clone, Debug, Default, Args)]
pub struct SpoolOptions {
    /// Staging directory for a snapshot that is uploaded, downloaded or added to an archive. Do not
    /// use etcd's disk [default: /var/lib/rekindle/spool for root, else ~/.cache/rekindle/spool]
    #[arg(long, value_name = "DIR")]
    pub spool: Option<PathBuf>,
}

impl SpoolOptions {
    /// Stages snapshots in `directory` instead of the default directory.
    pub fn at(directory: impl Into<PathBuf>) -> Self {
        Self { spool: Some(directory.into()) }
    }

    /// The directory given with `--spool`.
    pub fn directory(&self) -> Option<&Path> {
        self.spool.as_deref()
    }
}

/// Identifies one location of a workflow that may have two.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LocationRole {
    /// The workflow has one location.
    #[default]
    Only,
    /// The first of two locations. Either may be a path.
    First,
    /// The second of two locations. See [`OtherStorageOptions`].
    Second,
}

/// Storage settings of the second location, if they differ from those of the first.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Second location")]
pub struct OtherStorageOptions {
    /// URL of the second location's storage service. To set credentials or other provider variables
    /// for the second location, add the prefix REKINDLE_OTHER_ to their names [default:
    /// REKINDLE_OTHER_AWS_ENDPOINT_URL, else --endpoint-url]
    #[arg(long, value_name = "URL")]
    pub other_endpoint_url: Option<String>,
    /// Region of the second location's bucket.
    #[arg(long, value_name = "REGION")]
    pub other_region: Option<String>,
    /// Additional CA bundle for verifying the second location's certificate.
    #[arg(long = "other-store-cacert", value_name = "FILE")]
    pub other_store_ca: Option<PathBuf>,
}

/// How to connect to etcd. Unset fields fall back to the configuration, then to the environment.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Connection")]
pub struct ConnectOptions {
    /// Comma-separated etcd endpoints [default: from the etcd on this host, else 127.0.0.1:2379]
    #[arg(long, value_name = "URLS")]
    pub endpoints: Option<String>,
    /// Use all endpoints from the cluster's member list.
    #[arg(long)]
    pub cluster: bool,
    /// CA bundle for verifying the etcd servers' certificates.
    #[arg(long, value_name = "FILE")]
    pub cacert: Option<PathBuf>,
    /// Client certificate.
    #[arg(long, value_name = "FILE")]
    pub cert: Option<PathBuf>,
    /// Private key of the client certificate.
    #[arg(long, value_name = "FILE")]
    pub key: Option<PathBuf>,
    /// etcd user, as USER[:PASSWORD]. Prompts for the password if none is given.
    #[arg(long)]
    pub user: Option<String>,
    /// Password of the etcd user. Prefer ETCDCTL_PASSWORD, which does not appear in the process
    /// list.
    #[arg(long)]
    pub password: Option<String>,
    /// Do not verify the servers' certificates. Only for tests.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true",
          value_name = "BOOL", value_parser = parse_bool)]
    pub insecure_skip_tls_verify: Option<bool>,
    /// Timeout for connecting to an endpoint [default: 2s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub dial_timeout: Option<Duration>,
    /// Timeout for short requests [default: 5s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub command_timeout: Option<Duration>,
    /// Abort a snapshot if no data arrives for this duration [default: 30s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub stall_timeout: Option<Duration>,
    /// Idle time before a keepalive ping is sent [default: 10s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub keepalive_time: Option<Duration>,
    /// Timeout for the reply to a keepalive ping [default: 6s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub keepalive_timeout: Option<Duration>,
    /// Read endpoints and certificates from a static pod manifest, by default kubeadm's. If no
    /// endpoint is given, the etcd on this host is found automatically.
    #[arg(long, value_name = "FILE", num_args = 0..=1, require_equals = true,
          default_missing_value = KUBEADM_PATH)]
    pub from_manifest: Option<PathBuf>,
    /// Read endpoints and certificates from the etcd on this host. WHICH is auto, a systemd unit,
    /// the path of a manifest, configuration file or environment file, a process ID, or none. If no
    /// endpoint is given, the host is searched unless WHICH or REKINDLE_LOCAL_ETCD is none.
    #[arg(long, value_name = "WHICH", num_args = 0..=1, require_equals = true,
          default_missing_value = "auto", conflicts_with = "from_manifest",
          value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub local_etcd: Option<String>,
    /// Ignored; accepted for compatibility with etcdctl. The endpoint's scheme selects TLS.
    #[arg(long, hide = true, num_args = 0..=1, require_equals = true, value_parser = parse_bool)]
    pub insecure_transport: Option<Option<bool>>,
    /// Not supported; use --endpoints instead.
    #[arg(short = 'd', long, hide = true)]
    pub discovery_srv: Option<String>,
}

/// Selects a restore point, as an alternative to `@POINT`.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Restore point")]
pub struct PointOptions {
    /// The revision or time.
    #[command(flatten)]
    pub moment: MomentOptions,
    /// Timeline to use, if the archive has several. rekindle archive list shows their IDs.
    #[arg(long, value_name = "ID")]
    pub timeline: Option<String>,
}

/// The revision or time of a restore point. At most one field is set.
#[derive(Clone, Debug, Default, Args)]
#[group(multiple = false)]
pub struct MomentOptions {
    /// Use the data as it was at this revision.
    #[arg(long, value_name = "REVISION")]
    pub to_revision: Option<String>,
    /// Use the data as it was at this time, such as "10 minutes ago", 10m, yesterday, "2026-11-20
    /// 10:00" (this host's time zone) or 2026-11-20T10:00:00Z.
    #[arg(long, value_name = "TIME")]
    pub to_time: Option<String>,
    /// Use the newest restore point (the default).
    #[arg(long)]
    pub latest: bool,
}

/// Keys for reading an encrypted archive or snapshot.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Keys")]
pub struct ReadKeyOptions {
    /// File with a private key (age identity) that decrypts the backup; can be repeated [default:
    /// REKINDLE_IDENTITY, a colon-separated list]
    #[arg(long = "identity", value_name = "FILE")]
    pub identities: Vec<PathBuf>,
    /// Expected fingerprint of the archive's keys. An archive with other keys is refused.
    #[arg(long, value_name = "FINGERPRINT", value_parser = parse_fingerprint)]
    pub fingerprint: Option<Fingerprint>,
}

/// Keys for writing to an encrypted or signed archive.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Keys")]
pub struct WriteKeyOptions {
    /// Signing key file, for an archive that accepts only signed backups [default:
    /// REKINDLE_SIGNING_KEY]
    #[arg(long, value_name = "FILE")]
    pub signing_key: Option<PathBuf>,
    /// Expected fingerprint of the archive's keys, as printed by archive init or archive rekey
    /// [default: the fingerprint that this host recorded when it first saved to the archive]
    #[arg(long, value_name = "FINGERPRINT", value_parser = parse_fingerprint)]
    pub fingerprint: Option<Fingerprint>,
}

/// Keys for continuous backup to encrypted or signed archives.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Keys")]
pub struct CaptureKeyOptions {
    /// Signing key file, for archives that accept only signed backups [default:
    /// REKINDLE_SIGNING_KEY]
    #[arg(long, value_name = "FILE")]
    pub signing_key: Option<PathBuf>,
    /// Expected fingerprint of the archive's keys, as printed by archive init or archive rekey.
    /// With several archives, give ARCHIVE=FINGERPRINT for each [default: the fingerprint that this
    /// host recorded when it first saved to the archive]
    #[arg(long = "fingerprint", value_name = "[ARCHIVE=]FINGERPRINT", value_parser = parse_archive_fingerprint)]
    pub fingerprints: Vec<(Option<String>, Fingerprint)>,
}

/// The public keys to which a single snapshot is encrypted.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Encryption of a file or object")]
pub struct EncryptOptions {
    /// Encrypt the snapshot to this age public key (age1...); can be repeated. Decrypt it with --identity, or with age -d
    /// [default: for a URL, the recipients of the cluster's encrypted archives]
    #[arg(long = "recipient", value_name = "PUBLIC-KEY")]
    pub recipients: Vec<Recipient>,
    /// Encrypt the snapshot to the public keys in this file, one on each line.
    #[arg(long = "recipients-file", value_name = "FILE")]
    pub recipients_files: Vec<PathBuf>,
    /// Save plain text, even if the cluster has an encrypted archive or the previous snapshot is encrypted.
    #[arg(long, conflicts_with_all = ["recipients", "recipients_files"])]
    pub unencrypted: bool,
}

/// Parses one of `choices`. It serves the enums of crates that do not depend on clap.
pub(crate) fn choice_parser<T: Copy + Send + Sync + 'static, const N: usize>(
    choices: [(PossibleValue, T); N],
) -> impl TypedValueParser<Value = T> {
    let names = PossibleValuesParser::new(choices.iter().map(|(name, _)| name.clone()));
    names.try_map(move |given| {
        let choice = choices.iter().find(|(name, _)| name.matches(&given, false));
        choice.map(|(_, value)| *value).ok_or("unknown value")
    })
}

fn lock_mode_parser() -> impl TypedValueParser<Value = RetentionMode> {
    choice_parser([
        (PossibleValue::new("governance"), RetentionMode::Governance),
        (PossibleValue::new("compliance"), RetentionMode::Compliance),
    ])
}

/// Parses the value of `--accept-auth-from`.
pub fn users_source_parser() -> impl TypedValueParser<Value = UsersSource> {
    let point =
        PossibleValue::new("point").help("Use the users, roles and passwords of the restore point");
    let latest = PossibleValue::new("latest")
        .help("Use the users, roles and passwords of the newest base backup");
    choice_parser([(point, UsersSource::Point), (latest, UsersSource::Latest)])
}

/// Parses a boolean with the spellings that etcdctl accepts.
pub fn parse_switch(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "True" | "TRUE" => Some(true),
        "0" | "f" | "F" | "false" | "False" | "FALSE" => Some(false),
        _ => None,
    }
}

fn parse_bool(text: &str) -> Result<bool, &'static str> {
    parse_switch(text).ok_or("expected true or false")
}

fn parse_time(text: &str) -> Result<Timestamp, String> {
    crate::runtime::time::parse_time(text, Timestamp::now()).map_err(|failure| failure.message)
}

fn parse_lock_duration(text: &str) -> Result<Duration, String> {
    match parse_duration(text)? {
        Duration::ZERO => Err("the object lock duration must be greater than zero".to_owned()),
        period => Ok(period),
    }
}

fn parse_archive_fingerprint(text: &str) -> Result<(Option<String>, Fingerprint), String> {
    match text.rsplit_once('=') {
        Some((place, text)) => Ok((Some(place.to_owned()), parse_fingerprint(text)?)),
        None => Ok((None, parse_fingerprint(text)?)),
    }
}

fn parse_fingerprint(text: &str) -> Result<Fingerprint, String> {
    Fingerprint::parse(text)
        .ok_or_else(|| "expected a fingerprint of 64 hexadecimal digits".to_owned())
}

/// Retention rules for restore points and snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
#[command(next_help_heading = "Retention rules")]
pub struct RetentionOptions {
    /// Keep an archive's change log for this duration, with the base backup that it needs; 0 keeps
    /// none [default: 7d, if there is another rule]
    #[arg(long = "pitr-window", value_name = "DURATION", value_parser = parse_duration)]
    pub keep_log: Option<Duration>,
    /// Keep all backups newer than this duration (for example, 36h)
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub keep_within: Option<Duration>,
    /// Keep the newest backup per hour, for N hours
    #[arg(long, value_name = "N")]
    pub keep_hourly: Option<usize>,
    /// Keep the newest backup per day, for N days
    #[arg(long, value_name = "N")]
    pub keep_daily: Option<usize>,
    /// Keep the newest backup per week, for N weeks
    #[arg(long, value_name = "N")]
    pub keep_weekly: Option<usize>,
    /// Keep the newest backup per month, for N months
    #[arg(long, value_name = "N")]
    pub keep_monthly: Option<usize>,
    /// Keep the N newest backups
    #[arg(long, value_name = "N")]
    pub keep_last: Option<usize>,
    /// Delete backups older than this duration or number of seconds, even if a --keep-* rule selects
    /// them
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds)]
    pub ttl: Option<u64>,
    /// Keep at most N backups of each cluster, even if --keep-* rules select more
    #[arg(long, value_name = "N")]
    pub max_backups: Option<usize>,
}

impl RetentionOptions {
    /// The policy of these rules. Without any rule, it keeps everything.
    pub fn policy(&self) -> RetentionPolicy {
        if *self == Self::default() {
            return RetentionPolicy {
                last: usize::MAX,
                pitr_window: Some(i64::MAX),
                ..RetentionPolicy::default()
            };
        }
        let ms = |time: Duration| i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
        RetentionPolicy {
            pitr_window: self.keep_log.map(ms),
            within: self.keep_within.map(ms),
            last: self.keep_last.unwrap_or_default(),
            hourly: self.keep_hourly.unwrap_or_default(),
            daily: self.keep_daily.unwrap_or_default(),
            weekly: self.keep_weekly.unwrap_or_default(),
            monthly: self.keep_monthly.unwrap_or_default(),
            max_age: self.ttl.map(|seconds| ms(Duration::from_secs(seconds))),
            max_bases: self.max_backups,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Command, FromArgMatches};

    fn storage(flags: &str) -> Result<StorageOptions, clap::Error> {
        let command = StorageOptions::augment_args(Command::new("test").no_binary_name(true));
        StorageOptions::from_arg_matches(&command.try_get_matches_from(flags.split_whitespace())?)
    }

    #[test]
    fn default_storage_options_equal_those_without_flags() {
        assert_eq!(
            format!("{:?}", storage("").unwrap()),
            format!("{:?}", StorageOptions::default())
        );
    }

    #[test]
    fn versions_before_implies_old_versions() {
        assert!(storage("--versions-before 1h").unwrap().old_versions);
        assert!(storage("--old-versions").unwrap().old_versions);
    }

    #[test]
    fn object_lock_needs_a_positive_duration_and_a_known_mode() {
        let options = storage("--object-lock 30d --object-lock-mode governance").unwrap();
        assert_eq!(options.object_lock, Some(Duration::from_secs(30 * 86_400)));
        assert_eq!(options.object_lock_mode, RetentionMode::Governance);
        for flags in [
            "--object-lock=0s",
            "--object-lock=-1d",
            "--object-lock=1d --object-lock-mode=other",
            "--object-lock-mode=governance",
        ] {
            assert!(storage(flags).is_err(), "{flags}");
        }
    }
}
