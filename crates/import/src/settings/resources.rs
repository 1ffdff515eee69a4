//! Reads the backup resources of OpenShift and Alauda.

use super::document::Document;
use super::{
    Bucket, Cluster, ConvertError, Job, Note, S3_CREDENTIAL_VARS, Settings, UNVERIFIED_TLS_NOTE,
    join_location, literal,
};
use jiff::SignedDuration;
use rekindle_os::provider::Provider;

/// The number of backups that OpenShift keeps by default.
const OPENSHIFT_DEFAULT_BACKUPS: u64 = 15;
const OPENSHIFT_DIRECTORY: &str = "/var/lib/etcd-backup";
const OPENSHIFT_FILE: &str = "snapshot-%Y%m%dT%H%M%SZ.db";
const NODE_NOTE: &str = "Replace NODE with the name of this control-plane node. Each node needs \
     its own configuration file.";

/// Reads a `Backup` resource (API group `config.openshift.io`).
pub(super) fn from_openshift(document: &Document) -> Result<Settings, ConvertError> {
    let tool = "an OpenShift Backup resource";
    let Some(schedule) = document.text("/spec/etcd/schedule") else {
        return Err(ConvertError::Empty { tool, what: "spec.etcd.schedule is missing" });
    };
    let mut notes = vec![Note::Agent(NODE_NOTE.to_owned())];
    if let Some(claim) = document.text("/spec/etcd/pvcName") {
        let what = format!(
            "The PersistentVolumeClaim {claim} is not mounted. Set a directory or a bucket as the \
             destination."
        );
        notes.push(what.into());
    }
    let policy = "/spec/etcd/retentionPolicy";
    let mut keep = Vec::new();
    if document.text(&format!("{policy}/retentionType")).as_deref() == Some("RetentionSize") {
        notes.push(
            "retentionSize was not converted. Set the number of backups to keep in `retention`."
                .into(),
        );
    } else {
        let number = document.number(&format!("{policy}/retentionNumber/maxNumberOfBackups"));
        keep.push(("last", number.unwrap_or(OPENSHIFT_DEFAULT_BACKUPS).to_string()));
    }
    let to = vec![join_location(OPENSHIFT_DIRECTORY, &[OPENSHIFT_FILE])];
    let time_zone = document.text("/spec/etcd/timeZone");
    let job = Job { schedule, time_zone, destinations: to, retention: keep, ..Job::default() };
    Ok(Settings { tool, cluster: openshift_cluster(), paused: None, job, notes })
}

/// Reads a container that runs OpenShift's `cluster-backup.sh`. The caller adds the schedule.
///
/// The script runs on a node, usually through `oc debug` and `chroot`, so only its argument is read.
pub(super) fn from_cluster_backup(document: &Document, container: &str) -> Option<Settings> {
    let lists = ["command", "args"].map(|it| document.elements(&format!("{container}/{it}")));
    let words: Vec<_> =
        lists.iter().flatten().filter_map(|at| document.peek(at).as_str()).collect();
    let script = words.join(" ");
    let (_, arguments) = script.split_once("cluster-backup.sh")?;
    let argument = arguments.split_whitespace().find(|word| !word.starts_with('-'));
    let is_plain = |path: &&str| path.starts_with('/') && !path.contains(['$', '`']);
    let directory = argument.map(|word| word.trim_matches(['"', '\'', ';'])).filter(is_plain);
    let directory = literal(directory.unwrap_or(OPENSHIFT_DIRECTORY));
    let notes = vec![
        Note::Agent(NODE_NOTE.to_owned()),
        "The commands around cluster-backup.sh were not converted. Check the destination, and set \
         `retention` to delete old snapshots."
            .into(),
        "cluster-backup.sh also saves the static pod resources, which a restore needs. A snapshot \
         does not contain them: see docs/host-files.md."
            .into(),
    ];
    let destinations = vec![join_location(&directory, &["rekindle", OPENSHIFT_FILE])];
    let job = Job { destinations, ..Job::default() };
    let tool = "an OpenShift backup CronJob";
    Some(Settings { tool, cluster: openshift_cluster(), paused: None, job, notes })
}

fn openshift_cluster() -> Cluster {
    let certs = "/etc/kubernetes/static-pod-resources/etcd-certs";
    Cluster {
        endpoints: vec!["https://localhost:2379".to_owned()],
        cacert: Some(format!("{certs}/configmaps/etcd-all-bundles/server-ca-bundle.crt")),
        cert: Some(format!("{certs}/secrets/etcd-all-certs/etcd-peer-NODE.crt")),
        key: Some(format!("{certs}/secrets/etcd-all-certs/etcd-peer-NODE.key")),
        manifest: None,
    }
}

/// Reads an `EtcdBackupConfiguration` resource (API group `enhancement.cluster.alauda.io`).
pub(super) fn from_alauda(document: &Document) -> Result<Settings, ConvertError> {
    let tool = "an Alauda EtcdBackupConfiguration";
    let Some(schedule) = document.text("/spec/schedule") else {
        return Err(ConvertError::Empty { tool, what: "spec.schedule is missing" });
    };
    let file = "snapshot-etcd-%Y%m%d-%H%M%S.db";
    let (mut to, mut notes) = (Vec::new(), Vec::new());
    if let Some(path) = document.text("/spec/localStorage/path") {
        to.push(join_location(&literal(&path), &[file]));
    }
    let s3 = |name: &str| document.text(&format!("/spec/remoteStorage/s3/{name}"));
    let mut store = Bucket::default();
    if let Some(bucket) = s3("bucket") {
        to.push(join_location(
            &Provider::S3.url(""),
            &[&bucket, &literal(&s3("dir").unwrap_or_default()), file],
        ));
        let ca_secret = s3("caSecretRef").or_else(|| s3("caSecretRef/name"));
        store = Bucket {
            endpoint_url: s3("endpoint"),
            region: s3("region"),
            ca: None,
            credential_vars: S3_CREDENTIAL_VARS,
            secret: s3("secretRef").or_else(|| s3("secretRef/name")),
            skip_tls_verify: ca_secret.is_none()
                && document.is_true("/spec/remoteStorage/s3/skipTLSVerify"),
            ca_secret,
        };
        notes.push(Note::Agent(
            "Set the environment variables below to the values of ACCESS_KEY and SECRET_KEY. Both \
             are in the Secret that secretRef names."
                .to_owned(),
        ));
        if store.ca_secret.is_some() {
            notes.push(Note::Agent(
                "Save the storage server's CA certificate to a file, and set storage.cacert to \
                 its path."
                    .to_owned(),
            ));
        } else if store.skip_tls_verify {
            notes.push(UNVERIFIED_TLS_NOTE.into());
        }
    }
    if to.is_empty() {
        return Err(ConvertError::Empty { tool, what: "no storage location is configured" });
    }
    let ttl = document.parsed("/spec/localStorage/ttl", parse_seconds);
    let keep: Vec<_> = ttl.map(|ttl| ("ttl", ttl.to_string())).into_iter().collect();
    if !keep.is_empty() && to.len() > 1 {
        notes.push(Note::Agent(
            "maxAge (converted from ttl) also applies to the copies in the bucket.".to_owned(),
        ));
    }
    let paused = document
        .is_true("/spec/paused")
        .then(|| "the original EtcdBackupConfiguration was paused".to_owned());
    let job = Job {
        schedule,
        time_zone: None,
        destinations: to,
        store,
        retention: keep,
        flush_interval: None,
    };
    let cluster =
        Cluster { manifest: Some("/etc/kubernetes/manifests/etcd.yaml"), ..Cluster::default() };
    Ok(Settings { tool, cluster, paused, job, notes })
}

/// Parses a number of seconds, or a duration such as `168h`.
fn parse_seconds(text: &str) -> Option<u64> {
    text.parse().ok().or_else(|| text.parse::<SignedDuration>().ok()?.as_secs().try_into().ok())
}
