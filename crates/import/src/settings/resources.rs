//! Reads the backup resources of OpenShift and Alauda.

use super::{
    Bucket, Cluster, ConvertFault, Job, Note, S3_SECRETS, Settings, UNVERIFIED, at, names,
    not_carried, text,
};
use serde_json::Value;

/// Reads a `Backup` resource (API group `config.openshift.io`).
pub(super) fn of_openshift(document: &Value) -> Result<Settings, ConvertFault> {
    let tool = "an OpenShift Backup resource";
    let spec = at(document, "/spec/etcd");
    let Some(schedule) = text(at(spec, "/schedule")) else {
        return Err(ConvertFault::Empty { tool, what: "spec.etcd.schedule is missing" });
    };
    let mut notes = vec![Note::Agent(
        "Replace NODE with the name of this control-plane node. Each node needs its own \
         configuration file."
            .to_owned(),
    )];
    if let Some(claim) = text(at(spec, "/pvcName")) {
        let what = format!(
            "The PersistentVolumeClaim {claim} is not mounted. Set a directory or a bucket as the \
             destination."
        );
        notes.push(what.into());
    }
    let retention = at(spec, "/retentionPolicy");
    let mut keep = Vec::new();
    if let Some(number) = text(at(retention, "/retentionNumber/maxNumberOfBackups")) {
        keep.push(("last", number));
    }
    if !at(retention, "/retentionSize").is_null() {
        notes.push(
            "retentionSize was not converted. Set the number of backups to keep in `retention`."
                .into(),
        );
    }
    notes.extend(not_carried(names(spec), &["schedule", "timeZone", "pvcName", "retentionPolicy"]));
    let certs = "/etc/kubernetes/static-pod-resources/etcd-certs";
    let cluster = Cluster {
        endpoints: vec!["https://localhost:2379".to_owned()],
        cacert: Some(format!("{certs}/configmaps/etcd-all-bundles/server-ca-bundle.crt")),
        cert: Some(format!("{certs}/secrets/etcd-all-certs/etcd-peer-NODE.crt")),
        key: Some(format!("{certs}/secrets/etcd-all-certs/etcd-peer-NODE.key")),
        manifest: None,
    };
    let to = vec!["/var/lib/etcd-backup/snapshot-%Y%m%dT%H%M%SZ.db".to_owned()];
    let time_zone = text(at(spec, "/timeZone"));
    let job = Job { schedule, time_zone, to, keep, ..Job::default() };
    Ok(Settings { tool, cluster, paused: None, job, notes })
}

/// Reads an `EtcdBackupConfiguration` resource (API group `enhancement.cluster.alauda.io`).
pub(super) fn of_alauda(document: &Value) -> Result<Settings, ConvertFault> {
    let tool = "an Alauda EtcdBackupConfiguration";
    let spec = at(document, "/spec");
    let Some(schedule) = text(at(spec, "/schedule")) else {
        return Err(ConvertFault::Empty { tool, what: "spec.schedule is missing" });
    };
    let file = "snapshot-etcd-%Y%m%d-%H%M%S.db";
    let (mut to, mut notes) = (Vec::new(), Vec::new());
    if let Some(path) = text(at(spec, "/localStorage/path")) {
        to.push(format!("{}/{file}", path.trim_end_matches('/')));
    }
    let s3 = at(spec, "/remoteStorage/s3");
    let mut store = Bucket::default();
    if let Some(bucket) = text(at(s3, "/bucket")) {
        let directory = text(at(s3, "/dir")).map(|it| it.trim_matches('/').to_owned());
        let parts = [Some(bucket), directory.filter(|it| !it.is_empty()), Some(file.to_owned())];
        to.push(format!("s3://{}", parts.into_iter().flatten().collect::<Vec<_>>().join("/")));
        store = Bucket {
            endpoint_url: text(at(s3, "/endpoint")),
            region: text(at(s3, "/region")),
            ca: None,
            secrets: S3_SECRETS,
            secret: text(at(s3, "/secretRef/name")),
            ca_secret: text(at(s3, "/caSecretRef/name")),
            skip_tls_verify: at(s3, "/skipTLSVerify") == true && at(s3, "/caSecretRef").is_null(),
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
            notes.push(UNVERIFIED.into());
        }
    }
    if to.is_empty() {
        return Err(ConvertFault::Empty { tool, what: "no storage location is configured" });
    }
    notes
        .extend(not_carried(names(spec), &["schedule", "paused", "localStorage", "remoteStorage"]));
    let keep: Vec<_> =
        text(at(spec, "/localStorage/ttl")).map(|ttl| ("ttl", ttl)).into_iter().collect();
    if !keep.is_empty() && to.len() > 1 {
        notes.push(Note::Agent(
            "maxAge (converted from ttl) also applies to the copies in the bucket.".to_owned(),
        ));
    }
    let paused = (at(spec, "/paused") == true)
        .then(|| "the original EtcdBackupConfiguration was paused".to_owned());
    let job = Job { schedule, time_zone: None, to, store, keep, follows: None };
    let cluster =
        Cluster { manifest: Some("/etc/kubernetes/manifests/etcd.yaml"), ..Cluster::default() };
    Ok(Settings { tool, cluster, paused, job, notes })
}
