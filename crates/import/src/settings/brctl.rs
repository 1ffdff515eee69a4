//! Reads etcdbrctl's settings from its flags, its configuration file or an etcd-druid `Etcd` resource.

use super::document::Document;
use super::flags::Flags;
use super::{
    Bucket, Cluster, ConvertError, Job, Note, S3_CREDENTIAL_VARS, Settings, UNKNOWN_BUCKET,
    container, join_location,
};
use jiff::SignedDuration;
use rekindle_launch::{Command, Shell, UNRESOLVED};
use rekindle_os::provider::Provider;

/// The settings that the flags, the file and the resource have in common.
#[derive(Default)]
struct BrctlSettings {
    schedule: Option<String>,
    delta_period: Option<String>,
    provider: Option<String>,
    container: Option<String>,
    prefix: Option<String>,
    endpoint: Option<String>,
    region: Option<String>,
    /// The number of backups to keep, or `None` for the exponential policy.
    max_backups: Option<String>,
}

/// Default of etcdbrctl's `--delta-snapshot-period`.
const DEFAULT_DELTA_PERIOD: &str = "20s";
/// Default of etcdbrctl's `--schedule` for full snapshots.
const DEFAULT_SCHEDULE: &str = "0 */1 * * *";

/// Default of etcdbrctl's `--max-backups`.
const DEFAULT_MAX_BACKUPS: &str = "7";

const DEFRAGMENT_NOTE: &str = "The defragmentation schedule was not converted. Set `defragment` on the cluster to \
     defragment members when they need it.";

/// Reads an etcd-druid `Etcd` resource (API group `druid.gardener.cloud`).
pub(super) fn from_druid(document: &Document) -> Result<Settings, ConvertError> {
    let tool = "an etcd-druid Etcd resource";
    let has = |pointer: &str| !document.peek(pointer).is_null();
    if !document.peek("/spec/backup/store").is_object() {
        return Err(ConvertError::Empty { tool, what: "spec.backup.store is missing" });
    }
    let backup = |name: &str| document.text(&format!("/spec/backup/{name}"));
    let is_limited = backup("garbageCollectionPolicy").as_deref() == Some("LimitBased");
    let parsed = BrctlSettings {
        schedule: backup("fullSnapshotSchedule"),
        delta_period: backup("deltaSnapshotPeriod"),
        provider: backup("store/provider"),
        container: backup("store/container"),
        prefix: backup("store/prefix"),
        endpoint: backup("store/endpointOverride"),
        region: backup("store/region"),
        max_backups: is_limited.then(|| {
            backup("maxBackupsLimitBasedGC").unwrap_or_else(|| DEFAULT_MAX_BACKUPS.to_owned())
        }),
    };
    let name = document.text("/metadata/name").unwrap_or_else(|| "etcd".to_owned());
    let namespace = document.text("/metadata/namespace").unwrap_or_else(|| "default".to_owned());
    let port = document.number("/spec/etcd/clientPort").unwrap_or(2379);
    let has_tls = has("/spec/etcd/clientUrlTls");
    let scheme = if has_tls { "https" } else { "http" };
    let endpoint = format!("{scheme}://{name}-client.{namespace}.svc:{port}");
    let cluster = Cluster { endpoints: vec![endpoint], ..Cluster::default() };
    let mut notes = Vec::new();
    if has_tls {
        notes.push(
            "Add the cluster's TLS files (cacert, cert, key). They are in the Secrets listed in \
             spec.etcd.clientUrlTls."
                .into(),
        );
    }
    if has("/spec/backup/store/secretRef") {
        notes.push(
            "Add the storage credentials. They are in the Secret given in \
             spec.backup.store.secretRef, which may also set an endpoint and a region."
                .into(),
        );
    }
    if has("/spec/etcd/defragmentationSchedule") {
        notes.push(Note::Agent(DEFRAGMENT_NOTE.to_owned()));
    }
    Ok(to_settings(tool, parsed, cluster, notes))
}

/// Whether `document` is a file for etcdbrctl's `--config-file`.
pub(super) fn is_config(document: &Document) -> bool {
    document.peek("/snapstoreConfig").is_object()
}

/// Reads etcdbrctl's configuration file.
pub(super) fn from_config(document: &Document) -> Settings {
    let snapshotter = |name: &str| document.text(&format!("/snapshotterConfig/{name}"));
    let store = |name: &str| document.text(&format!("/snapstoreConfig/{name}"));
    let is_limited = snapshotter("garbageCollectionPolicy").as_deref() == Some("LimitBased");
    let parsed = BrctlSettings {
        schedule: snapshotter("schedule"),
        delta_period: snapshotter("deltaSnapshotPeriod"),
        provider: store("provider"),
        container: store("container"),
        prefix: store("prefix"),
        endpoint: store("endpointOverride"),
        region: None,
        max_backups: is_limited
            .then(|| snapshotter("maxBackups").unwrap_or_else(|| DEFAULT_MAX_BACKUPS.to_owned())),
    };
    let listed = document.elements("/etcdConnectionConfig/endpoints");
    let mut endpoints: Vec<_> = listed.iter().filter_map(|at| document.text(at)).collect();
    if endpoints.is_empty() {
        endpoints.push("127.0.0.1:2379".to_owned());
    }
    let [cacert, cert, key] = ["caFile", "certFile", "keyFile"].map(|name| {
        let path = document.text(&format!("/etcdConnectionConfig/{name}"))?;
        Some(if path.starts_with('/') { path } else { format!("/{UNRESOLVED}PWD/{path}") })
    });
    let cluster = Cluster { endpoints, cacert, cert, key, manifest: None };
    let mut notes = Vec::new();
    if !document.peek("/defragmentationSchedule").is_null() {
        notes.push(Note::Agent(DEFRAGMENT_NOTE.to_owned()));
    }
    to_settings("an etcdbrctl configuration", parsed, cluster, notes)
}

/// Reads the etcdbrctl container of a pod, of a workload such as a StatefulSet, or of an excerpt.
pub(super) fn from_workload(document: &Document) -> Option<Settings> {
    let lists = ["/spec/template/spec/containers", "/spec/containers", "/containers", "/args"];
    let containers = lists.into_iter().flat_map(|list| document.elements(list));
    containers.chain([String::new()]).find_map(|at| {
        let settings = from_shell(&container::read_command(document, &at).ok()?)?;
        container::mark_command(document, &at);
        Some(settings)
    })
}

/// Reads a script that runs etcdbrctl, or only its flags, on one or several lines.
pub(super) fn from_text(text: &str) -> Option<Settings> {
    let mut shell = Shell::default();
    shell.read(text).ok()?;
    let mut joined: Vec<Command> = Vec::new();
    for command in std::mem::take(&mut shell.commands) {
        let is_flag = command.words.first().is_some_and(|word| word.text().starts_with('-'));
        match joined.last_mut().filter(|_| is_flag) {
            Some(previous) => previous.words.extend(command.words),
            None => joined.push(command),
        }
    }
    shell.commands = joined;
    from_shell(&shell)
}

fn from_shell(shell: &Shell) -> Option<Settings> {
    let is_brctl = |command: &Command| Flags::new(command, 0, None).has("storage-provider");
    let position = shell.commands.iter().position(is_brctl)?;
    let mut flags = Flags::new(shell.commands.get(position)?, 0, None);
    let is_limited = flags.text("garbage-collection-policy").as_deref() == Some("LimitBased");
    let container = flags.text("store-container");
    let parsed = BrctlSettings {
        schedule: flags.text("schedule"),
        delta_period: flags.text("delta-snapshot-period"),
        provider: flags.text("storage-provider"),
        container: container.or_else(|| Some(flags.variable("STORAGE_CONTAINER")?.text())),
        prefix: flags.text("store-prefix"),
        endpoint: flags.text("store-endpoint-override"),
        region: None,
        max_backups: is_limited
            .then(|| flags.text("max-backups").unwrap_or_else(|| DEFAULT_MAX_BACKUPS.to_owned())),
    };
    let cluster = flags.connection();
    let defragments = flags.has("defragmentation-schedule");
    let others = shell.commands.iter().enumerate().filter(|(index, _)| *index != position);
    let mut notes = flags.into_notes(shell, others.map(|(_, it)| it.label()).collect());
    notes.extend(defragments.then(|| Note::Agent(DEFRAGMENT_NOTE.to_owned())));
    Some(to_settings("etcdbrctl flags", parsed, cluster, notes))
}

/// The flush interval for a delta snapshot period. etcdbrctl takes no delta snapshots below 1s.
fn flush_interval(period: Option<String>, notes: &mut Vec<Note>) -> String {
    let period = period.unwrap_or_else(|| DEFAULT_DELTA_PERIOD.to_owned());
    if period.parse::<SignedDuration>().is_ok_and(|it| it.as_secs() >= 1) {
        return period;
    }
    let note = "The delta snapshot period is disabled or unknown. This configuration backs up \
                changes every 5s.";
    notes.push(note.into());
    "5s".to_owned()
}

fn to_settings(
    tool: &'static str,
    parsed: BrctlSettings,
    cluster: Cluster,
    mut notes: Vec<Note>,
) -> Settings {
    let provider = parsed.provider.as_deref().unwrap_or_default().to_lowercase();
    let container = parsed.container.as_deref().unwrap_or(UNKNOWN_BUCKET);
    let prefix = parsed.prefix.as_deref().unwrap_or_default();
    let storage = match provider.as_str() {
        "s3" | "aws" | "ecs" | "ocs" => Some(Provider::S3),
        "gcs" | "gcp" => Some(Provider::Gcs),
        "abs" | "azure" => Some(Provider::Azure),
        "local" | "" => None,
        other => {
            let what = format!(
                "The storage provider {other} is accessed through its S3 API. Set the storage \
                 endpoint."
            );
            notes.push(what.into());
            Some(Provider::S3)
        }
    };
    let secrets: &[&str] = match storage {
        Some(Provider::S3) => S3_CREDENTIAL_VARS,
        Some(Provider::Gcs) => &["GOOGLE_APPLICATION_CREDENTIALS"],
        Some(Provider::Azure) => &["AZURE_STORAGE_ACCOUNT_NAME", "AZURE_STORAGE_ACCOUNT_KEY"],
        None => &[],
    };
    let root = storage.map_or_else(|| "/".to_owned(), |storage| storage.url(""));
    if matches!(provider.as_str(), "ecs" | "ocs") && parsed.endpoint.is_none() {
        notes.push("Set the storage endpoint to the value of ECS_ENDPOINT or OCS_ENDPOINT.".into());
    }
    // Use a separate prefix, so that the old tool's backups stay restorable.
    let place = join_location(&root, &[container, prefix, "rekindle"]);
    notes.push(
        "To import the existing backups, run: rekindle archive import OLD-LOCATION NEW-ARCHIVE"
            .into(),
    );
    let keep = match parsed.max_backups {
        Some(count) => vec![("last", count)],
        // etcdbrctl's exponential policy keeps the last hour, then one backup per hour, day and
        // week.
        None => [("within", "1h"), ("hourly", "24"), ("daily", "7"), ("weekly", "4")]
            .map(|(rule, value)| (rule, value.to_owned()))
            .to_vec(),
    };
    let store = Bucket {
        endpoint_url: parsed.endpoint,
        region: parsed.region,
        credential_vars: secrets,
        ..Bucket::default()
    };
    let job = Job {
        schedule: parsed.schedule.unwrap_or_else(|| DEFAULT_SCHEDULE.to_owned()),
        time_zone: None,
        destinations: vec![place],
        store,
        retention: keep,
        flush_interval: Some(flush_interval(parsed.delta_period, &mut notes)),
    };
    Settings { tool, cluster, paused: None, job, notes }
}
