//! Reads etcdbrctl's settings from its flags or from an etcd-druid `Etcd` resource.

use super::{
    Bucket, Cluster, ConvertFault, Job, Note, S3_SECRETS, Settings, at, line, names, not_carried,
    text,
};
use serde_json::Value;

/// The settings that the flags and the resource have in common.
#[derive(Default)]
struct Told {
    schedule: Option<String>,
    delta_period: Option<String>,
    provider: Option<String>,
    container: Option<String>,
    prefix: Option<String>,
    endpoint: Option<String>,
    region: Option<String>,
    policy: Option<String>,
    most: Option<String>,
}

/// Default of etcdbrctl's `--delta-snapshot-period`.
const DELTA_PERIOD: &str = "20s";
/// Default of etcdbrctl's `--schedule` for full snapshots.
const SCHEDULE: &str = "0 */1 * * *";

/// Flags that are converted or need no equivalent.
const CARRIED: [&str; 15] = [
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
const DEFRAGMENTS: &str = "The defragmentation schedule was not converted. Set `defragment` on the cluster to \
     defragment members when they need it.";

/// Reads an etcd-druid `Etcd` resource (API group `druid.gardener.cloud`).
pub(super) fn of_druid(document: &Value) -> Result<Settings, ConvertFault> {
    let tool = "an etcd-druid Etcd resource";
    let backup = at(document, "/spec/backup");
    let store = at(backup, "/store");
    if !store.is_object() {
        return Err(ConvertFault::Empty { tool, what: "spec.backup.store is missing" });
    }
    let told = Told {
        schedule: text(at(backup, "/fullSnapshotSchedule")),
        delta_period: text(at(backup, "/deltaSnapshotPeriod")),
        provider: text(at(store, "/provider")),
        container: text(at(store, "/container")),
        prefix: text(at(store, "/prefix")),
        endpoint: None,
        region: text(at(store, "/region")),
        policy: text(at(backup, "/garbageCollectionPolicy")),
        most: text(at(backup, "/maxBackupsLimitBasedGC")),
    };
    let name = text(at(document, "/metadata/name")).unwrap_or_else(|| "etcd".to_owned());
    let namespace =
        text(at(document, "/metadata/namespace")).unwrap_or_else(|| "default".to_owned());
    let endpoint = format!("https://{name}-client.{namespace}.svc:2379");
    let cluster = Cluster { endpoints: vec![endpoint], ..Cluster::default() };
    let mut notes = vec![
        "Add the cluster's TLS files (cacert, cert, key). They are in the Secrets listed in \
         spec.etcd.clientUrlTls."
            .into(),
    ];
    if !at(store, "/secretRef").is_null() {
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
    notes.extend(not_carried(names(backup), &carried));
    if !at(document, "/spec/etcd/defragmentationSchedule").is_null() {
        notes.push(Note::Agent(DEFRAGMENTS.to_owned()));
    }
    Ok(settings(tool, told, cluster, notes))
}

/// Reads an etcdbrctl command line, or only its flags, on one or several lines.
pub(super) fn of_flags(text: &str) -> Option<Settings> {
    let words = line::words(text);
    let flag = |name: &str| line::flag(&words, name);
    let told = Told {
        schedule: flag("schedule"),
        delta_period: flag("delta-snapshot-period"),
        provider: flag("storage-provider"),
        container: flag("store-container"),
        prefix: flag("store-prefix"),
        endpoint: flag("store-endpoint-override"),
        region: None,
        policy: flag("garbage-collection-policy"),
        most: flag("max-backups"),
    };
    told.provider.as_ref()?;
    let mut notes: Vec<_> = not_carried(line::flags(&words), &CARRIED).into_iter().collect();
    if flag("defragmentation-schedule").is_some() {
        notes.push(Note::Agent(DEFRAGMENTS.to_owned()));
    }
    Some(settings("etcdbrctl flags", told, line::cluster(&words, ""), notes))
}

fn settings(tool: &'static str, told: Told, cluster: Cluster, mut notes: Vec<Note>) -> Settings {
    let provider = told.provider.as_deref().unwrap_or_default().to_lowercase();
    let container = told.container.as_deref().unwrap_or("BUCKET").trim_matches('/');
    let prefix = told.prefix.as_deref().unwrap_or_default().trim_matches('/');
    let (scheme, secrets) = match provider.as_str() {
        "s3" | "aws" | "ecs" | "ocs" => ("s3://", S3_SECRETS),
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
            ("s3://", S3_SECRETS)
        }
    };
    if matches!(provider.as_str(), "ecs" | "ocs") && told.endpoint.is_none() {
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
    let keep = match told.policy.as_deref() {
        Some("LimitBased") => vec![("last", told.most.unwrap_or_else(|| "7".to_owned()))],
        // etcdbrctl's exponential policy keeps the last hour, then one backup per hour, day and
        // week.
        _ => [("within", "1h"), ("hourly", "24"), ("daily", "7"), ("weekly", "4")]
            .map(|(rule, value)| (rule, value.to_owned()))
            .to_vec(),
    };
    let follows = told.delta_period.unwrap_or_else(|| DELTA_PERIOD.to_owned());
    if follows.starts_with('0') {
        notes.push(
            "Delta snapshots were disabled. This configuration backs up changes every 5s.".into(),
        );
    }
    let store =
        Bucket { endpoint_url: told.endpoint, region: told.region, secrets, ..Bucket::default() };
    let job = Job {
        schedule: told.schedule.unwrap_or_else(|| SCHEDULE.to_owned()),
        time_zone: None,
        to: vec![place],
        store,
        keep,
        follows: Some(if follows.starts_with('0') { "5s".to_owned() } else { follows }),
    };
    Settings { tool, cluster, paused: None, job, notes }
}
