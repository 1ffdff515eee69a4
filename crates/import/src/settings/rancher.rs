//! Reads the snapshot settings of the embedded etcd in k3s and rke2.

use super::{
    Bucket, Cluster, ConvertError, Job, Note, S3_CREDENTIAL_VARS, Settings, UNVERIFIED_TLS_NOTE,
    as_text, mapping_keys, unconverted_note,
};
use serde_json::Value;

/// Settings that are converted. The bucket's keys are not copied, and the user must supply them.
const CONVERTED_SETTINGS: [&str; 14] = [
    "etcd-snapshot-dir",
    "etcd-snapshot-name",
    "etcd-snapshot-schedule-cron",
    "etcd-snapshot-retention",
    "etcd-s3",
    "etcd-s3-bucket",
    "etcd-s3-folder",
    "etcd-s3-endpoint",
    "etcd-s3-region",
    "etcd-s3-endpoint-ca",
    "etcd-s3-insecure",
    "etcd-s3-skip-ssl-verify",
    "etcd-s3-access-key",
    "etcd-s3-secret-key",
];

/// Whether `document` is a k3s or rke2 configuration with etcd settings.
pub(super) fn is_rancher_config(document: &Value) -> bool {
    let keys = document.as_object().into_iter().flat_map(|fields| fields.keys());
    keys.into_iter().any(|key| key.starts_with("etcd-") || key == "cluster-init")
}

pub(super) fn from_config(document: &Value, path: &str) -> Result<Settings, ConvertError> {
    let (tool, kind) = match path.contains("rke2") {
        true => ("an rke2 configuration", "rke2"),
        false => ("a k3s configuration", "k3s"),
    };
    let setting = |name: &str| as_text(document.get(name).unwrap_or(&Value::Null));
    if setting("etcd-disable-snapshots").as_deref() == Some("true") {
        return Err(ConvertError::Empty {
            tool,
            what: "snapshots are disabled by etcd-disable-snapshots",
        });
    }
    let data = setting("data-dir").unwrap_or_else(|| format!("/var/lib/rancher/{kind}"));
    let own = setting("etcd-snapshot-dir").unwrap_or_else(|| format!("{data}/server/db/snapshots"));
    let name = setting("etcd-snapshot-name").unwrap_or_else(|| "etcd-snapshot".to_owned());
    let file = format!("{name}-%Y%m%dT%H%M%SZ.db");
    let mut to = vec![format!("{own}/rekindle/{file}")];
    let mut notes = Vec::new();
    if kind == "k3s" {
        notes.push(Note::Agent(
            "The paths are for k3s. On rke2, replace k3s with rke2 in each path.".to_owned(),
        ));
    }
    let mut store = Bucket::default();
    if setting("etcd-s3").as_deref() == Some("true") {
        let bucket = setting("etcd-s3-bucket").unwrap_or_else(|| "BUCKET".to_owned());
        let parts = [Some(bucket), setting("etcd-s3-folder"), Some(file)];
        to.push(format!("s3://{}", parts.into_iter().flatten().collect::<Vec<_>>().join("/")));
        let scheme =
            if setting("etcd-s3-insecure").as_deref() == Some("true") { "http" } else { "https" };
        let endpoint = setting("etcd-s3-endpoint").filter(|it| !it.ends_with("amazonaws.com"));
        store = Bucket {
            endpoint_url: endpoint.map(|it| format!("{scheme}://{it}")),
            region: setting("etcd-s3-region"),
            ca: setting("etcd-s3-endpoint-ca"),
            credential_vars: S3_CREDENTIAL_VARS,
            skip_tls_verify: setting("etcd-s3-skip-ssl-verify").as_deref() == Some("true"),
            ..Bucket::default()
        };
        if store.skip_tls_verify {
            notes.push(UNVERIFIED_TLS_NOTE.into());
        }
    }
    let tls = |file: &str| Some(format!("{data}/server/tls/etcd/{file}"));
    let cluster = Cluster {
        endpoints: vec!["https://127.0.0.1:2379".to_owned()],
        cacert: tls("server-ca.crt"),
        cert: tls("client.crt"),
        key: tls("client.key"),
        manifest: None,
    };
    let job = Job {
        schedule: setting("etcd-snapshot-schedule-cron")
            .unwrap_or_else(|| "0 */12 * * *".to_owned()),
        time_zone: None,
        destinations: to,
        store,
        retention: vec![(
            "last",
            setting("etcd-snapshot-retention").unwrap_or_else(|| "5".to_owned()),
        )],
        flush_interval: None,
    };
    let own = mapping_keys(document).filter(|it| it.starts_with("etcd-s"));
    notes.extend(unconverted_note(own, &CONVERTED_SETTINGS));
    notes.push(
        "Set etcd-disable-snapshots: true in the original configuration, or both tools will take \
         snapshots."
            .into(),
    );
    Ok(Settings { tool, cluster, paused: None, job, notes })
}
