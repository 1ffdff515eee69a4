//! Reads the snapshot settings of the embedded etcd in k3s and rke2.

use super::{
    Bucket, Cluster, ConvertFault, Job, Note, S3_SECRETS, Settings, UNVERIFIED, names, not_carried,
    text,
};
use serde_json::Value;

/// Settings that are converted. The bucket's keys are not copied, and the user must supply them.
const CARRIED: [&str; 14] = [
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
pub(super) fn is_one(document: &Value) -> bool {
    let keys = document.as_object().into_iter().flat_map(|fields| fields.keys());
    keys.into_iter().any(|key| key.starts_with("etcd-") || key == "cluster-init")
}

pub(super) fn of(document: &Value, path: &str) -> Result<Settings, ConvertFault> {
    let (tool, kind) = match path.contains("rke2") {
        true => ("an rke2 configuration", "rke2"),
        false => ("a k3s configuration", "k3s"),
    };
    let said = |name: &str| text(document.get(name).unwrap_or(&Value::Null));
    if said("etcd-disable-snapshots").as_deref() == Some("true") {
        return Err(ConvertFault::Empty {
            tool,
            what: "snapshots are disabled by etcd-disable-snapshots",
        });
    }
    let data = said("data-dir").unwrap_or_else(|| format!("/var/lib/rancher/{kind}"));
    let own = said("etcd-snapshot-dir").unwrap_or_else(|| format!("{data}/server/db/snapshots"));
    let name = said("etcd-snapshot-name").unwrap_or_else(|| "etcd-snapshot".to_owned());
    let file = format!("{name}-%Y%m%dT%H%M%SZ.db");
    let mut to = vec![format!("{own}/rekindle/{file}")];
    let mut notes = Vec::new();
    if kind == "k3s" {
        notes.push(Note::Agent(
            "The paths are for k3s. On rke2, replace k3s with rke2 in each path.".to_owned(),
        ));
    }
    let mut store = Bucket::default();
    if said("etcd-s3").as_deref() == Some("true") {
        let bucket = said("etcd-s3-bucket").unwrap_or_else(|| "BUCKET".to_owned());
        let parts = [Some(bucket), said("etcd-s3-folder"), Some(file)];
        to.push(format!("s3://{}", parts.into_iter().flatten().collect::<Vec<_>>().join("/")));
        let scheme =
            if said("etcd-s3-insecure").as_deref() == Some("true") { "http" } else { "https" };
        let endpoint = said("etcd-s3-endpoint").filter(|it| !it.ends_with("amazonaws.com"));
        store = Bucket {
            endpoint_url: endpoint.map(|it| format!("{scheme}://{it}")),
            region: said("etcd-s3-region"),
            ca: said("etcd-s3-endpoint-ca"),
            secrets: S3_SECRETS,
            skip_tls_verify: said("etcd-s3-skip-ssl-verify").as_deref() == Some("true"),
            ..Bucket::default()
        };
        if store.skip_tls_verify {
            notes.push(UNVERIFIED.into());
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
        schedule: said("etcd-snapshot-schedule-cron").unwrap_or_else(|| "0 */12 * * *".to_owned()),
        time_zone: None,
        to,
        store,
        keep: vec![("last", said("etcd-snapshot-retention").unwrap_or_else(|| "5".to_owned()))],
        follows: None,
    };
    let own = names(document).filter(|it| it.starts_with("etcd-s"));
    notes.extend(not_carried(own, &CARRIED));
    notes.push(
        "Set etcd-disable-snapshots: true in the original configuration, or both tools will take \
         snapshots."
            .into(),
    );
    Ok(Settings { tool, cluster, paused: None, job, notes })
}
