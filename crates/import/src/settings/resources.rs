//! Reads the backup resources of OpenShift and Alauda.

use super::{
    Bucket, Cluster, ConvertError, Job, Note, S3_CREDENTIAL_VARS, Settings, UNVERIFIED_TLS_NOTE,
    as_text, mapping_keys, unconverted_note, value_at,
};
use serde_json::Value;

/// Reads a `Backup` resource (API group `config.openshift.io`).
pub(super) fn from_openshift(document: &Value) -> Result<Settings, ConvertError> {
    let tool = "an OpenShift Backup resource";
    let spec = value_at(document, "/spec/etcd");
    let Some(schedule) = as_text(value_at(spec, "/schedule")) else {
        return Err(ConvertError::Empty { tool, what: "spec.etcd.schedule is missing" });
    };
    let mut notes = vec![Note::Agent(
        "Replace NODE with the name of this control-plane node. Each node needs its own \
         configuration file."
            .to_owned(),
    )];
    if let Some(claim) = as_text(value_at(spec, "/pvcName")) {
        let what = format!(
            "The PersistentVolumeClaim {claim} is not mounted. Set a directory or a bucket as the \
             destination."
        );
        notes.push(what.into());
    }
    let retention = value_at(spec, "/retentionPolicy");
    let mut keep = Vec::new();
    if let Some(number) = as_text(value_at(retention, "/retentionNumber/maxNumberOfBackups")) {
        keep.push(("last", number));
    }
    if !value_at(retention, "/retentionSize").is_null() {
        notes.push(
            "retentionSize was not converted. Set the number of backups to keep in `retention`."
                .into(),
        );
    }
    notes.extend(unconverted_note(
        mapping_keys(spec),
        &["schedule", "timeZone", "pvcName", "retentionPolicy"],
    ));
    let certs = "/etc/kubernetes/static-pod-resources/etcd-certs";
    let cluster = Cluster {
        endpoints: vec!["https://localhost:2379".to_owned()],
        cacert: Some(format!("{certs}/configmaps/etcd-all-bundles/server-ca-bundle.crt")),
        cert: Some(format!("{certs}/secrets/etcd-all-certs/etcd-peer-NODE.crt")),
        key: Some(format!("{certs}/secrets/etcd-all-certs/etcd-peer-NODE.key")),
        manifest: None,
    };
    let to = vec!["/var/lib/etcd-backup/snapshot-%Y%m%dT%H%M%SZ.db".to_owned()];
    let time_zone = as_text(value_at(spec, "/timeZone"));
    let job = Job { schedule, time_zone, destinations: to, retention: keep, ..Job::default() };
    Ok(Settings { tool, cluster, paused: None, job, notes })
}

/// Reads an `EtcdBackupConfiguration` resource (API group `enhancement.cluster.alauda.io`).
pub(super) fn from_alauda(document: &Value) -> Result<Settings, ConvertError> {
    let tool = "an Alauda EtcdBackupConfiguration";
    let spec = value_at(document, "/spec");
    let Some(schedule) = as_text(value_at(spec, "/schedule")) else {
        return Err(ConvertError::Empty { tool, what: "spec.schedule is missing" });
    };
    let file = "snapshot-etcd-%Y%m%d-%H%M%S.db";
    let (mut to, mut notes) = (Vec::new(), Vec::new());
    if let Some(path) = as_text(value_at(spec, "/localStorage/path")) {
        to.push(format!("{}/{file}", path.trim_end_matches('/')));
    }
    let s3 = value_at(spec, "/remoteStorage/s3");
    let mut store = Bucket::default();
    if let Some(bucket) = as_text(value_at(s3, "/bucket")) {
        let directory = as_text(value_at(s3, "/dir")).map(|it| it.trim_matches('/').to_owned());
        let parts = [Some(bucket), directory.filter(|it| !it.is_empty()), Some(file.to_owned())];
        to.push(format!("s3://{}", parts.into_iter().flatten().collect::<Vec<_>>().join("/")));
        store = Bucket {
            endpoint_url: as_text(value_at(s3, "/endpoint")),
            region: as_text(value_at(s3, "/region")),
            ca: None,
            credential_vars: S3_CREDENTIAL_VARS,
            secret: as_text(value_at(s3, "/secretRef/name")),
            ca_secret: as_text(value_at(s3, "/caSecretRef/name")),
            skip_tls_verify: value_at(s3, "/skipTLSVerify") == true
                && value_at(s3, "/caSecretRef").is_null(),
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
    notes.extend(unconverted_note(
        mapping_keys(spec),
        &["schedule", "paused", "localStorage", "remoteStorage"],
    ));
    let keep: Vec<_> =
        as_text(value_at(spec, "/localStorage/ttl")).map(|ttl| ("ttl", ttl)).into_iter().collect();
    if !keep.is_empty() && to.len() > 1 {
        notes.push(Note::Agent(
            "maxAge (converted from ttl) also applies to the copies in the bucket.".to_owned(),
        ));
    }
    let paused = (value_at(spec, "/paused") == true)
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
