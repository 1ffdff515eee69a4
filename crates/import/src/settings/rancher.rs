//! Reads the snapshot settings of the embedded etcd in k3s and rke2.

use super::document::Document;
use super::{
    Bucket, Cluster, ConvertError, Job, Note, S3_CREDENTIAL_VARS, Settings, UNKNOWN_BUCKET,
    UNVERIFIED_TLS_NOTE, join_location, literal,
};
use rekindle_os::provider::Provider;

/// Whether `document` is a k3s or rke2 configuration with etcd settings.
pub(super) fn is_rancher_config(document: &Document) -> bool {
    let keys = document.peek("").as_object().into_iter().flat_map(|fields| fields.keys());
    keys.into_iter().any(|key| key.starts_with("etcd-") || key == "cluster-init")
}

pub(super) fn from_config(document: &Document, path: &str) -> Result<Settings, ConvertError> {
    let (tool, kind) = match path.contains("rke2") {
        true => ("an rke2 configuration", "rke2"),
        false => ("a k3s configuration", "k3s"),
    };
    let setting = |name: &str| document.text(&format!("/{name}"));
    if document.is_true("/etcd-disable-snapshots") {
        return Err(ConvertError::Empty {
            tool,
            what: "snapshots are disabled by etcd-disable-snapshots",
        });
    }
    let data = setting("data-dir").unwrap_or_else(|| format!("/var/lib/rancher/{kind}"));
    let own = setting("etcd-snapshot-dir").unwrap_or_else(|| format!("{data}/server/db/snapshots"));
    let name = setting("etcd-snapshot-name").unwrap_or_else(|| "etcd-snapshot".to_owned());
    let file = format!("{}-%Y%m%dT%H%M%SZ.db", literal(&name));
    let mut to = vec![join_location(&literal(&own), &["rekindle", &file])];
    let mut notes = Vec::new();
    if kind == "k3s" {
        notes.push(Note::Agent(
            "The paths are for k3s. On rke2, replace k3s with rke2 in each path.".to_owned(),
        ));
    }
    let mut store = Bucket::default();
    if document.is_true("/etcd-s3") {
        let bucket = setting("etcd-s3-bucket").unwrap_or_else(|| UNKNOWN_BUCKET.to_owned());
        let folder = literal(&setting("etcd-s3-folder").unwrap_or_default());
        to.push(join_location(&Provider::S3.url(""), &[&bucket, &folder, &file]));
        store = read_bucket(document);
        if store.skip_tls_verify {
            notes.push(UNVERIFIED_TLS_NOTE.into());
        }
    }
    let tls = |file: &str| Some(join_location(&data, &["server/tls/etcd", file]));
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
            document.number("/etcd-snapshot-retention").unwrap_or(5).to_string(),
        )],
        flush_interval: None,
    };
    notes.push(
        "The original schedule uses the host's time zone. Set timeZone if that is not UTC.".into(),
    );
    notes.push(
        "Set etcd-disable-snapshots: true in the original configuration, or both tools will take \
         snapshots."
            .into(),
    );
    Ok(Settings { tool, cluster, paused: None, job, notes })
}

fn read_bucket(document: &Document) -> Bucket {
    let scheme = if document.is_true("/etcd-s3-insecure") { "http" } else { "https" };
    let endpoint = document.text("/etcd-s3-endpoint").filter(|it| it != "s3.amazonaws.com");
    let url = |host: String| if host.contains("://") { host } else { format!("{scheme}://{host}") };
    Bucket {
        endpoint_url: endpoint.map(url),
        region: document.text("/etcd-s3-region"),
        ca: document.text("/etcd-s3-endpoint-ca"),
        credential_vars: S3_CREDENTIAL_VARS,
        skip_tls_verify: document.is_true("/etcd-s3-skip-ssl-verify"),
        ..Bucket::default()
    }
}
