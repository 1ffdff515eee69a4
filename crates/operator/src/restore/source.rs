//! Derives the backup location and the credentials of a restore's Jobs from an
//! `EtcdBackupConfiguration`.
//!
//! The Jobs get an agent configuration with one cluster and one storage location. Its archive entry
//! holds the storage settings and the identity, even if no archive exists. It has a snapshot job
//! only if the source is a snapshot; that job's pattern tells this cluster's snapshots from others
//! in the same folder.

use crate::agent_config::{ClusterPlan, FieldError, STATE_DIR, Secrets, pod_template_file};
use crate::desired::CONFIG_KEY;
use crate::resources::{
    Capture, ConfigurationSpec, EncryptedSnapshots, Encryption, Etcd, EtcdBackupConfiguration,
    EtcdRestoreSpec, FurtherStorage, NamedSecret, PodTemplate, RemoteStorage, RestorePoint,
    RestoreSource,
};
use crate::url_policy;
use kube::ResourceExt;
use rekindle_os::provider::Provider;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Schedule of the snapshot job, which must have one although it never runs.
const UNUSED_SCHEDULE: &str = "@daily";

/// The backups that a restore reads, with the credentials for them and for the members.
#[derive(Clone, PartialEq, Eq)]
pub struct Source {
    /// The contents of the temporary Secret, by key.
    pub files: BTreeMap<String, Vec<u8>>,
    /// The path of the identity in a Job, if there is one.
    pub identity: Option<String>,
    /// The URL of an archive, a snapshot, or a folder of snapshots.
    pub location: String,
    /// The restore point, as after `ARCHIVE@`.
    pub point: String,
    /// The configuration's settings for pods.
    pub pod_template: PodTemplate,
    /// A text without secrets that changes when the location or one of the files changes.
    pub version: String,
}

/// Resolves the source of a restore. `configuration` is the one that `spec` names, if it exists.
///
/// # Errors
/// Returns the reason to refuse the restore, and its remedy.
pub fn resolve(
    spec: &EtcdRestoreSpec,
    configuration: Option<&EtcdBackupConfiguration>,
    secrets: &Secrets,
) -> Result<Source, String> {
    let name = spec.configuration();
    let Some(configuration) = configuration else {
        return Err(format!(
            "EtcdBackupConfiguration {name} not found in the operator's namespace: list the \
             configurations with `kubectl get etcdbackupconfigurations --all-namespaces`"
        ));
    };
    let ConfigurationSpec { etcd, capture, encryption, pod_template, .. } = &configuration.spec;
    if spec.member.is_some() {
        return without_backups(spec, configuration, secrets);
    }
    let storage = select_storage(spec, &storages(&configuration.spec))?;
    let etcd = etcd.as_ref().ok_or_else(|| {
        format!(
            "cannot restore the control plane's etcd with an EtcdRestore: configuration {name} \
             has no spec.etcd, so it backs up the etcd of this Kubernetes cluster. Run `rekindle \
             recover` on a control-plane node"
        )
    })?;
    let is_archive = capture.is_some() && spec.source.snapshot.is_none();
    let point = restore_point(spec, is_archive)?;
    let reduced = ConfigurationSpec {
        etcd: Some(connection(spec, etcd)?),
        schedule: (!is_archive).then(|| UNUSED_SCHEDULE.to_owned()),
        capture: Some(Capture::default()),
        encryption: Some(decryption(spec, encryption.as_ref(), is_archive)?),
        pod_template: pod_template.clone(),
        ..storage
    };
    let reduced = EtcdBackupConfiguration { spec: reduced, ..configuration.clone() };
    let plan = ClusterPlan::build(&reduced, secrets, None).map_err(|errors| {
        errors.iter().map(|error| describe(error, spec)).collect::<Vec<_>>().join("; ")
    })?;
    let archive = plan.cluster["archives"][0]["place"].as_str().unwrap_or_default();
    let folder = archive.rsplit_once('/').map_or(archive, |(folder, _)| folder);
    let location = match &spec.source.snapshot {
        Some(file) => format!("{folder}/{}", check_file_name(file)?),
        None if is_archive => archive.to_owned(),
        None => folder.to_owned(),
    };
    let identity = plan.cluster["archives"][0]["identities"][0].as_str().map(str::to_owned);
    let config = json!({"state": STATE_DIR, "clusters": [plan.cluster]}).to_string();
    let version = version(&config, &json!(reduced.spec), secrets);
    let pod_template = pod_template.clone().unwrap_or_default();
    let mut files = plan.files;
    files.remove(&pod_template_file(name));
    files.insert(CONFIG_KEY.to_owned(), config.into_bytes());
    Ok(Source { files, identity, location, point, pod_template, version })
}

/// The source for the replacement of one member: etcd's credentials, and none for the backups.
fn without_backups(
    spec: &EtcdRestoreSpec,
    configuration: &EtcdBackupConfiguration,
    secrets: &Secrets,
) -> Result<Source, String> {
    let name = spec.configuration();
    if spec.source != RestoreSource::default() || spec.point.is_some() || spec.reset_root_password {
        return Err("spec.member reads no backup: create a new EtcdRestore without source, point \
                    and resetRootPassword"
            .to_owned());
    }
    let etcd = configuration.spec.etcd.as_ref().ok_or_else(|| {
        format!("configuration {name} has no spec.etcd: name the configuration of this cluster")
    })?;
    let etcd = connection(spec, etcd)?;
    let plan = ClusterPlan::without_backups(configuration, &etcd, secrets).map_err(|errors| {
        errors.iter().map(|error| describe(error, spec)).collect::<Vec<_>>().join("; ")
    })?;
    let config = json!({"state": STATE_DIR, "clusters": [plan.cluster]}).to_string();
    let version = version(&config, &json!(etcd), secrets);
    let mut files = plan.files;
    files.remove(&pod_template_file(name));
    files.insert(CONFIG_KEY.to_owned(), config.into_bytes());
    let pod_template = configuration.spec.pod_template.clone().unwrap_or_default();
    let (location, point) = Default::default();
    Ok(Source { files, identity: None, location, point, pod_template, version })
}

/// See [`Source::version`]. `spec` names the Secrets.
fn version(config: &str, spec: &Value, secrets: &Secrets) -> String {
    let version_of = |secret: &NamedSecret| secrets.get(&secret.id())?.resource_version();
    let versions: Vec<_> = NamedSecret::all_in(spec).iter().map(version_of).collect();
    format!("{config} {versions:?}")
}

/// Lists the remote storage locations by name, each as a configuration with only that location.
fn storages(spec: &ConfigurationSpec) -> Vec<(String, ConfigurationSpec)> {
    let RemoteStorage { s3, gcs, azure } = spec.remote_storage.clone().unwrap_or_default();
    let none = RemoteStorage::default;
    let first = Provider::ALL.map(|provider| {
        let storage = match provider {
            Provider::S3 => RemoteStorage { s3: s3.clone(), ..none() },
            Provider::Gcs => RemoteStorage { gcs: gcs.clone(), ..none() },
            Provider::Azure => RemoteStorage { azure: azure.clone(), ..none() },
        };
        (provider.resource_field(), storage)
    });
    let first = first.into_iter().filter(|(_, storage)| *storage != none());
    let first = first.map(|(name, storage)| {
        (name.to_owned(), ConfigurationSpec { remote_storage: Some(storage), ..Default::default() })
    });
    let more = spec.more_remote_storage.iter().map(|storage: &FurtherStorage| {
        let more_remote_storage = vec![storage.clone()];
        (storage.name.clone(), ConfigurationSpec { more_remote_storage, ..Default::default() })
    });
    first.chain(more).collect()
}

fn select_storage(
    spec: &EtcdRestoreSpec,
    storages: &[(String, ConfigurationSpec)],
) -> Result<ConfigurationSpec, String> {
    let (configuration, wanted) = (&spec.source.configuration, spec.source.storage.as_ref());
    let found = storages.iter().find(|(name, _)| wanted.is_none_or(|wanted| wanted == name));
    let names: Vec<_> = storages.iter().map(|(name, _)| &**name).collect();
    match (found, wanted) {
        (Some((_, storage)), _) => Ok(storage.clone()),
        (None, Some(wanted)) if !names.is_empty() => Err(format!(
            "storage {wanted} not found in the remote storage of configuration {configuration}: \
             create a new EtcdRestore with spec.source.storage set to one of: {}",
            names.join(", ")
        )),
        (None, _) => Err(format!(
            "no remote storage in configuration {configuration}: a Job cannot read local storage, \
             which is on the control-plane nodes. Run `rekindle recover` on one of those nodes"
        )),
    }
}

fn restore_point(spec: &EtcdRestoreSpec, is_archive: bool) -> Result<String, String> {
    match &spec.point {
        None => Ok("latest".to_owned()),
        Some(_) if !is_archive => Err(format!(
            "a restore point requires an archive, but the source is a snapshot, which holds only \
             one revision: create a new EtcdRestore without spec.point, or without \
             spec.source.snapshot if configuration {} has `capture`",
            spec.source.configuration
        )),
        // The Plan Job parses the text, and rejects any that could name another location.
        Some(RestorePoint { at: Some(point), time: None, revision: None }) if !point.is_empty() => {
            Ok(point.clone())
        }
        Some(RestorePoint { at: None, time: Some(time), revision: None }) => {
            time.parse::<jiff::Timestamp>().map(|time| time.to_string()).map_err(|_| {
                format!("invalid point.time {time:?}: expected a time such as 2026-01-31T12:00:00Z")
            })
        }
        Some(RestorePoint { at: None, time: None, revision: Some(revision @ 1..) }) => {
            Ok(revision.to_string())
        }
        Some(_) => {
            Err("invalid point: set one of at, time, and a revision of at least 1".to_owned())
        }
    }
}

/// Accepts only the name of a file directly in the storage location, with no character that has a
/// meaning in a URL or a source.
fn check_file_name(name: &str) -> Result<&str, String> {
    let is_allowed = |it: char| it.is_ascii_alphanumeric() || "._:+-".contains(it);
    match !name.is_empty() && !name.starts_with('.') && name.chars().all(is_allowed) {
        true => Ok(name),
        false => Err(format!(
            "invalid source.snapshot {name:?}: expected the name of a file in the configuration's \
             storage location, without a directory"
        )),
    }
}

/// Returns the connection settings for the members. The Jobs ignore the endpoints, which may be
/// those of another cluster.
fn connection(spec: &EtcdRestoreSpec, configured: &Etcd) -> Result<Etcd, String> {
    let members = spec.overrides.iter().flat_map(|overrides| &overrides.members);
    for url in members.filter_map(|member| member.client_url.as_ref()) {
        url_policy::check_url(url)
            .map_err(|why| format!("invalid clientURL in overrides: {why}"))?;
    }
    let own = spec.etcd.clone().unwrap_or_default();
    let mut etcd = configured.clone();
    // Each pair describes one identity, so its parts never come from different resources.
    if own.tls_secret_ref.is_some() || own.ca_secret_ref.is_some() {
        (etcd.tls_secret_ref, etcd.ca_secret_ref) = (own.tls_secret_ref, own.ca_secret_ref);
    }
    if own.user_secret_ref.is_some() {
        (etcd.user_secret_ref, etcd.username) = (own.user_secret_ref, own.username);
    }
    Ok(etcd)
}

/// Returns the encryption settings with the restore's identity.
fn decryption(
    spec: &EtcdRestoreSpec,
    configured: Option<&Encryption>,
    is_archive: bool,
) -> Result<Encryption, String> {
    let mut encryption = configured.cloned().unwrap_or_default();
    encryption.identity_secret_ref =
        spec.identity_secret_ref.clone().or(encryption.identity_secret_ref);
    let is_encrypted = !encryption.recipients.is_empty()
        && (is_archive || encryption.snapshots != Some(EncryptedSnapshots::None));
    match is_encrypted && encryption.identity_secret_ref.is_none() {
        false => Ok(encryption),
        true => Err(format!(
            "no identity for the encrypted backups of configuration {}: put a private key in the \
             key `identity` of a Secret in the operator's namespace, and name that Secret in \
             identitySecretRef of a new EtcdRestore or in the configuration's \
             encryption.identitySecretRef",
            spec.source.configuration
        )),
    }
}

/// Describes an error as one of the resource that sets the field.
fn describe(error: &FieldError, spec: &EtcdRestoreSpec) -> String {
    let own = spec.etcd.clone().unwrap_or_default();
    let FieldError { field, message } = error;
    let own_field = match &**field {
        "etcd.tlsSecretRef" => own.tls_secret_ref.map(|_| &**field),
        "etcd.caSecretRef" => own.ca_secret_ref.map(|_| &**field),
        "etcd.userSecretRef" => own.user_secret_ref.map(|_| &**field),
        "encryption.identitySecretRef" => {
            spec.identity_secret_ref.as_ref().map(|_| "identitySecretRef")
        }
        _ => None,
    };
    match own_field {
        Some(field) => format!("cannot use spec.{field}: {message}"),
        None => format!("cannot use configuration {}: {error}", spec.configuration()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::Secret;
    use rekindle_config::Config;
    use std::sync::Arc;

    fn secrets(version: &str) -> Secrets {
        let secret = |name: &str| {
            let secret = json!({
                "metadata": {"resourceVersion": version},
                "data": {
                    "ACCESS_KEY": "YQ==", "SECRET_KEY": "YQ==", "ca.crt": "YQ==",
                    "key.json": "YQ==", "identity": "YQ==",
                },
            });
            (name.to_owned(), Arc::new(serde_json::from_value::<Secret>(secret).unwrap()))
        };
        ["s3", "gcs", "tls", "key"].map(secret).into()
    }

    /// Resolves a restore with these changes to a usual configuration and to a minimal spec.
    fn resolved(configuration: &Value, restore: &Value, version: &str) -> Result<Source, String> {
        let changed = |mut base: Value, changes: &Value| {
            base.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
            base
        };
        let usual = json!({
            "etcd": {"endpoints": ["https://etcd.db:2379"], "tlsSecretRef": {"name": "tls"}},
            "schedule": "@hourly", "capture": {}, "encryption": {"unencrypted": true},
            "remoteStorage": {"s3": {"bucket": "one", "dir": "a", "secretRef": {"name": "s3"}}},
            "moreRemoteStorage": [
                {"name": "far", "gcs": {"bucket": "two", "secretRef": {"name": "gcs"}}},
            ],
        });
        let configuration = serde_json::from_value(changed(usual, configuration)).unwrap();
        let minimal = json!({"statefulSet": {"name": "etcd"}, "source": {"configuration": "prod"}});
        let spec = serde_json::from_value(changed(minimal, restore)).unwrap();
        let mut configuration = EtcdBackupConfiguration::new("prod", configuration);
        // Only the first archive has had a backup.
        configuration.status.get_or_insert_default().archives =
            vec!["s3://one/a/archive-prod".to_owned()];
        resolve(&spec, Some(&configuration), &secrets(version))
    }

    fn source(field: &str, value: &str) -> Value {
        json!({"source": {"configuration": "prod", field: value}})
    }

    #[test]
    fn one_member_gets_no_credentials_for_the_backups() {
        let member = json!({"pod": "etcd-1", "configuration": "prod"});
        let restore = json!({"member": member, "source": {"configuration": ""}});
        let source = resolved(&json!({}), &restore, "1").unwrap();
        let config = Config::parse(str::from_utf8(&source.files[CONFIG_KEY]).unwrap()).unwrap();
        let cluster = config.cluster(None).unwrap();
        assert!(cluster.archives.is_empty() && !source.version.contains("s3://"));
        assert_eq!(source.files.len(), 2, "{:?}", source.files.keys());
        assert!(resolved(&json!({}), &json!({"member": member}), "1").is_err());
    }

    #[test]
    fn resolves_location_and_point() {
        let time = json!({"point": {"time": "2026-01-31T13:00:00+01:00"}});
        for (configuration, restore, want) in [
            (json!({}), json!({}), "s3://one/a/archive-prod latest"),
            (json!({}), json!({"point": {"revision": 7}}), "s3://one/a/archive-prod 7"),
            (json!({}), json!({"point": {"at": "a1:10m"}}), "s3://one/a/archive-prod a1:10m"),
            (json!({}), time, "s3://one/a/archive-prod 2026-01-31T12:00:00Z"),
            (json!({}), source("storage", "far"), "gs://two/archive-prod latest"),
            (json!({}), source("snapshot", "x.db"), "s3://one/a/x.db latest"),
            (json!({"capture": null}), json!({}), "s3://one/a latest"),
            (json!({"capture": null, "remoteStorage": null}), json!({}), "gs://two latest"),
        ] {
            let source = resolved(&configuration, &restore, "1").unwrap();
            assert_eq!(format!("{} {}", source.location, source.point), want);
            let config = Config::parse(str::from_utf8(&source.files[CONFIG_KEY]).unwrap()).unwrap();
            assert!(config.cluster(None).unwrap().store_of(&source.location).is_some(), "{want}");
        }
    }

    #[test]
    fn copies_only_the_credentials_of_the_chosen_storage() {
        let mut restore = source("storage", "far");
        restore["identitySecretRef"] = json!({"name": "key"});
        let source = resolved(&json!({}), &restore, "1").unwrap();
        let want =
            [CONFIG_KEY, "prod.encryption.identity", "prod.etcd.ca.crt", "prod.far.key.json"];
        assert_eq!(source.files.keys().collect::<Vec<_>>(), want);
        assert!(source.identity.as_ref().unwrap().ends_with(want[1]));
        assert_ne!(source.version, resolved(&json!({}), &restore, "2").unwrap().version);
    }

    #[test]
    fn refuses_unusable_sources() {
        let local = json!({
            "etcd": null, "remoteStorage": null, "moreRemoteStorage": [],
            "localStorage": {"path": "/backup"},
        });
        let encrypted = json!({"encryption": {"recipients": ["age1x"]}});
        let tls = json!({"etcd": {"tlsSecretRef": {"name": "missing"}}});
        for (configuration, restore, want) in [
            (json!({}), source("storage", "near"), "storage near not found"),
            (local, json!({}), "no remote storage"),
            (json!({"etcd": null}), json!({}), "cannot restore the control plane's etcd"),
            (encrypted.clone(), json!({}), "no identity"),
            (encrypted, source("snapshot", "x.db"), "no identity"),
            (json!({}), source("snapshot", "../b/x.db"), "invalid source.snapshot"),
            (json!({}), source("snapshot", ".."), "invalid source.snapshot"),
            (json!({}), source("snapshot", "archive-other@5"), "invalid source.snapshot"),
            (
                json!({"capture": null}),
                json!({"point": {"revision": 7}}),
                "a restore point requires",
            ),
            (json!({}), json!({"point": {"time": "10m"}}), "invalid point.time"),
            (json!({}), json!({"point": {"at": "a", "revision": 7}}), "invalid point"),
            (json!({}), tls, "cannot use spec.etcd.tlsSecretRef: Secret missing not found"),
        ] {
            let refusal = resolved(&configuration, &restore, "1").err().unwrap();
            assert!(refusal.starts_with(want), "{refusal}");
        }
        for restore in [source("storage", "near"), json!({"point": {"revision": 7}})] {
            let refusal = resolved(&json!({"capture": null}), &restore, "1").err().unwrap();
            assert!(refusal.contains("create a new EtcdRestore"), "{refusal}");
        }
        let refusal = resolve(&EtcdRestoreSpec::default(), None, &secrets("1")).err().unwrap();
        assert!(refusal.contains("not found"), "{refusal}");
    }
}
