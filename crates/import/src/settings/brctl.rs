//! Reads etcdbrctl's settings from its flags or from an etcd-druid `Etcd` resource.

use super::{
    Bucket, Cluster, ConvertError, Job, Note, S3_CREDENTIAL_VARS, Settings, as_text, cron,
    mapping_keys, unconverted_note, value_at,
};
use serde_json::Value;

/// The settings that the flags and the resource have in common.
#[derive(Default)]
struct BrctlSettings {
    schedule: Option<String>,
    delta_period: Option<String>,
    provider: Option<String>,
    container: Option<String>,
    prefix: Option<String>,
    endpoint: Option<String>,
    region: Option<String>,
    policy: Option<String>,
    max_backups: Option<String>,
}

/// Default of etcdbrctl's `--delta-snapshot-period`.
const DEFAULT_DELTA_PERIOD: &str = "20s";
/// Default of etcdbrctl's `--schedule` for full snapshots.
const DEFAULT_SCHEDULE: &str = "0 */1 * * *";

/// Flags that are converted or need no equivalent.
const CONVERTED_FLAGS: [&str; 15] = [
    "--schedule",
    "--delta-snapshot-period",
    "--storage-provider",
    "--store-container",
    "--store-prefix",
    "--store-endpoint-override",
    "--garbage-collection-policy",
    "--max-backups",
    "--endpoints",
    "--cacert",
    "--cert",
    "--key",
    "--compress-snapshots",
    "--compression-policy",
    "--defragmentation-schedule",
];
const DEFRAGMENT_NOTE: &str = "The defragmentation schedule was not converted. Set `defragment` on the cluster to \
     defragment members when they need it.";

/// Reads an etcd-druid `Etcd` resource (API group `druid.gardener.cloud`).
pub(super) fn from_druid(document: &Value) -> Result<Settings, ConvertError> {
    let tool = "an etcd-druid Etcd resource";
    let backup = value_at(document, "/spec/backup");
    let store = value_at(backup, "/store");
    if !store.is_object() {
        return Err(ConvertError::Empty { tool, what: "spec.backup.store is missing" });
    }
    let parsed = BrctlSettings {
        schedule: as_text(value_at(backup, "/fullSnapshotSchedule")),
        delta_period: as_text(value_at(backup, "/deltaSnapshotPeriod")),
        provider: as_text(value_at(store, "/provider")),
        container: as_text(value_at(store, "/container")),
        prefix: as_text(value_at(store, "/prefix")),
        endpoint: None,
        region: as_text(value_at(store, "/region")),
        policy: as_text(value_at(backup, "/garbageCollectionPolicy")),
        max_backups: as_text(value_at(backup, "/maxBackupsLimitBasedGC")),
    };
    let name = as_text(value_at(document, "/metadata/name")).unwrap_or_else(|| "etcd".to_owned());
    let namespace =
        as_text(value_at(document, "/metadata/namespace")).unwrap_or_else(|| "default".to_owned());
    let endpoint = format!("https://{name}-client.{namespace}.svc:2379");
    let cluster = Cluster { endpoints: vec![endpoint], ..Cluster::default() };
    let mut notes = vec![
        "Add the cluster's TLS files (cacert, cert, key). They are in the Secrets listed in \
         spec.etcd.clientUrlTls."
            .into(),
    ];
    if !value_at(store, "/secretRef").is_null() {
        notes.push(
            "Add the storage credentials. They are in the Secret given in \
             spec.backup.store.secretRef."
                .into(),
        );
    }
    let carried = [
        "fullSnapshotSchedule",
        "deltaSnapshotPeriod",
        "store",
        "garbageCollectionPolicy",
        "maxBackupsLimitBasedGC",
        "compression",
    ];
    notes.extend(unconverted_note(mapping_keys(backup), &carried));
    if !value_at(document, "/spec/etcd/defragmentationSchedule").is_null() {
        notes.push(Note::Agent(DEFRAGMENT_NOTE.to_owned()));
    }
    Ok(to_settings(tool, parsed, cluster, notes))
}

/// Reads an etcdbrctl command line, or only its flags, on one or several lines.
pub(super) fn from_flags(text: &str) -> Option<Settings> {
    let words = cron::split_words(text);
    let flag = |name: &str| cron::flag_value(&words, name);
    let parsed = BrctlSettings {
        schedule: flag("schedule"),
        delta_period: flag("delta-snapshot-period"),
        provider: flag("storage-provider"),
        container: flag("store-container"),
        prefix: flag("store-prefix"),
        endpoint: flag("store-endpoint-override"),
        region: None,
        policy: flag("garbage-collection-policy"),
        max_backups: flag("max-backups"),
    };
    parsed.provider.as_ref()?;
    let mut notes: Vec<_> =
        unconverted_note(cron::flag_names(&words), &CONVERTED_FLAGS).into_iter().collect();
    if flag("defragmentation-schedule").is_some() {
        notes.push(Note::Agent(DEFRAGMENT_NOTE.to_owned()));
    }
    Some(to_settings("etcdbrctl flags", parsed, cron::parse_connection(&words, ""), notes))
}

fn to_settings(
    tool: &'static str,
    parsed: BrctlSettings,
    cluster: Cluster,
    mut notes: Vec<Note>,
) -> Settings {
    let provider = parsed.provider.as_deref().unwrap_or_default().to_lowercase();
    let container = parsed.container.as_deref().unwrap_or("BUCKET").trim_matches('/');
    let prefix = parsed.prefix.as_deref().unwrap_or_default().trim_matches('/');
    let (scheme, secrets) = match provider.as_str() {
        "s3" | "aws" | "ecs" | "ocs" => ("s3://", S3_CREDENTIAL_VARS),
        "gcs" | "gcp" => ("gs://", &["GOOGLE_SERVICE_ACCOUNT"][..]),
        "abs" | "azure" => {
            ("az://", &["AZURE_STORAGE_ACCOUNT_NAME", "AZURE_STORAGE_ACCOUNT_KEY"][..])
        }
        "local" | "" => ("", &[][..]),
        other => {
            let what = format!(
                "The storage provider {other} is accessed through its S3 API. Set the storage \
                 endpoint."
            );
            notes.push(what.into());
            ("s3://", S3_CREDENTIAL_VARS)
        }
    };
    if matches!(provider.as_str(), "ecs" | "ocs") && parsed.endpoint.is_none() {
        notes.push("Set the storage endpoint to the value of ECS_ENDPOINT or OCS_ENDPOINT.".into());
    }
    // Use a separate prefix, so that the old tool's backups stay restorable.
    let root =
        if scheme.is_empty() { format!("/{container}") } else { format!("{scheme}{container}") };
    let place = [root.as_str(), prefix, "rekindle"]
        .into_iter()
        .filter(|part| !part.is_empty())
        .collect::<Vec<_>>()
        .join("/");
    notes.push(
        "To import the existing backups, run: rekindle archive import OLD-LOCATION NEW-ARCHIVE"
            .into(),
    );
    let keep = match parsed.policy.as_deref() {
        Some("LimitBased") => vec![("last", parsed.max_backups.unwrap_or_else(|| "7".to_owned()))],
        // etcdbrctl's exponential policy keeps the last hour, then one backup per hour, day and
        // week.
        _ => [("within", "1h"), ("hourly", "24"), ("daily", "7"), ("weekly", "4")]
            .map(|(rule, value)| (rule, value.to_owned()))
            .to_vec(),
    };
    let follows = parsed.delta_period.unwrap_or_else(|| DEFAULT_DELTA_PERIOD.to_owned());
    if follows.starts_with('0') {
        notes.push(
            "Delta snapshots were disabled. This configuration backs up changes every 5s.".into(),
        );
    }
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
        flush_interval: Some(if follows.starts_with('0') { "5s".to_owned() } else { follows }),
    };
    Settings { tool, cluster, paused: None, job, notes }
}
