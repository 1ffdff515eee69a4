//! Translates one `EtcdBackupConfiguration` into a cluster entry of the agent configuration, with
//! the files that it references.
//!
//! The agent's own parser validates the result, so an agent never receives a configuration that it
//! would reject. Each error names the field of the custom resource. The entry uses the original key
//! names, which agents of every version accept.

mod credentials;

use crate::nodes::NodeSettings;
use crate::resources::{
    Azure, ConfigurationSpec, EncryptedSnapshots, Etcd, EtcdBackupConfiguration, Gcs, PodTemplate,
    RemoteStorage, Retention, S3,
};
use crate::url_policy;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use rekindle_config::{Capture, Config};
use rekindle_os::provider::Provider;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// The agents' state directory. It has the same path on a control-plane node and in the container,
/// so the configuration can be used on the node while Kubernetes is down.
pub const STATE_DIR: &str = "/var/lib/rekindle";
/// Directory for the agent configuration and the files that it references.
pub const CONFIG_DIR: &str = "/var/lib/rekindle/given";
/// Marks the node's own etcd in a form that agents of every version accept. A pod that has a
/// discovery container replaces it with a search.
const ETCD_MANIFEST: &str = "/etc/kubernetes/manifests/etcd.yaml";
/// Directory with a control-plane node's certificates, keys and manifests.
pub(crate) const NODE_FILES_DIR: &str = "/etc/kubernetes";
/// Placeholder for the node's IP address, which the agent's pod substitutes.
pub const NODE_IP: &str = "${NODE_IP}";

/// The Secrets of the namespace and those that are referenced in others, by
/// [`id`](crate::resources::NamedSecret::id).
pub type Secrets = BTreeMap<String, Arc<Secret>>;

/// A validation error in a configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldError {
    /// Path of the field below `spec`, such as `remoteStorage.s3.secretRef`.
    pub field: String,
    /// Description of the problem, with advice.
    pub message: String,
}

impl fmt::Display for FieldError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "spec.{}: {}", self.field, self.message)
    }
}

/// Joins `errors` into one line.
pub(crate) fn join_errors(errors: &[FieldError]) -> String {
    errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

fn field_error(field: &str, message: impl Into<String>) -> FieldError {
    FieldError { field: field.to_owned(), message: message.into() }
}

/// An archive that the agent's pod creates if it is missing.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Archive {
    /// Name of the cluster in the agent configuration.
    pub cluster: String,
    /// Path or URL of the archive.
    pub place: String,
    /// Public keys to encrypt the archive to. If empty, the archive is unencrypted.
    pub recipients: Vec<String>,
    /// Whether to create the archive in single-writer mode.
    #[serde(default, rename = "singleWriter", skip_serializing_if = "std::ops::Not::not")]
    pub is_single_writer: bool,
}

/// Everything that an agent needs to run one configuration.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ClusterPlan {
    /// The cluster's entry in the agent configuration.
    pub cluster: Value,
    /// Contents of the files that the entry references, by file name.
    pub files: BTreeMap<String, Vec<u8>>,
    /// Archives to create if they are missing. One in object storage is left out once it has had a backup.
    pub archives: Vec<Archive>,
    /// Errors that affect only a part of the configuration. The rest runs.
    pub partial_errors: Vec<FieldError>,
}

/// One storage location for backups.
struct Storage {
    name: String,
    /// Base path or URL, without a trailing slash.
    location: String,
    store: Value,
    /// Maximum age of snapshots in this location, in seconds.
    ttl: Option<i64>,
    is_single_writer: bool,
}

impl ClusterPlan {
    /// Translates a configuration. `before` is its currently deployed version, whose files replace
    /// missing Secrets.
    ///
    /// # Errors
    /// Returns the errors that prevent the whole configuration from running.
    pub(crate) fn build(
        configuration: &EtcdBackupConfiguration,
        secrets: &Secrets,
        before: Option<&Self>,
    ) -> Result<Self, Vec<FieldError>> {
        let (name, spec) = (configuration.name_any(), &configuration.spec);
        let namespace = configuration.metadata.namespace.as_deref().unwrap_or_default();
        let mut maker = PlanBuilder {
            name: &name,
            namespace,
            secrets,
            deployed: before,
            plan: Self::default(),
        };
        for (field, _, remote) in remotes(spec) {
            if let Remote::S3(S3 { endpoint: Some(endpoint), .. }) = remote {
                let refused = |message| vec![field_error(&format!("{field}.endpoint"), message)];
                url_policy::check_url(endpoint).map_err(refused)?;
            }
            if spec.etcd.is_none() && matches!(remote, Remote::S3(s3) if s3.single_writer) {
                let message = "only one host may write, but each control-plane node would write to \
                               the archive. Set spec.etcd, or use a storage with conditional writes";
                return Err(vec![field_error(&format!("{field}.singleWriter"), message)]);
            }
        }
        maker
            .add_pod_template(spec)
            .map_err(|message| vec![field_error("podTemplate", message)])?;
        let mut cluster = json!({"name": name});
        match &spec.etcd {
            None => maker.add_local_etcd(&mut cluster, spec).map_err(|fault| vec![fault])?,
            Some(etcd) => maker.add_connection(&mut cluster, etcd).map_err(|fault| vec![fault])?,
        }
        if spec.paused {
            cluster["paused"] = "spec.paused is true in the EtcdBackupConfiguration".into();
        }
        let storages = maker.storages(spec);
        if storages.is_empty() {
            return Err(maker.plan.partial_errors);
        }
        if let Some(schedule) = &spec.schedule {
            let node = if spec.etcd.is_none() { NODE_IP } else { &name };
            let job = |storage: &Storage| snapshot_job(storage, schedule, spec, node);
            cluster["snapshots"] = storages.iter().map(job).collect();
        }
        if let Some(capture) = &spec.capture {
            let archives: Result<Vec<_>, _> =
                storages.iter().map(|storage| maker.archive(storage, spec)).collect();
            cluster["archives"] = archives.map_err(|fault| vec![fault])?.into();
            let mut how = json!({});
            set_if_some(&mut how, "flushInterval", capture.flush_interval.as_ref());
            set_if_some(&mut how, "bases", capture.bases.as_ref());
            // The default schedule is an hourly interval, which has no time zone.
            let bases = capture.bases.as_deref().unwrap_or(INTERVAL_PREFIX);
            set_if_some(&mut how, "timeZone", time_zone_for(spec, Some(bases)));
            cluster["capture"] = how;
        }
        let used = configuration.status.as_ref().map_or(&[][..], |status| &status.archives);
        maker.plan.archives.retain(|archive| !used.contains(&archive.place));
        maker.plan.cluster = cluster;
        maker.plan.validate()?;
        Ok(maker.plan)
    }

    /// Translates only the connection to `etcd`, and checks the settings for pods.
    ///
    /// # Errors
    /// Returns the errors in those two parts.
    pub(crate) fn without_backups(
        configuration: &EtcdBackupConfiguration,
        etcd: &Etcd,
        secrets: &Secrets,
    ) -> Result<Self, Vec<FieldError>> {
        let name = configuration.name_any();
        let namespace = configuration.metadata.namespace.as_deref().unwrap_or_default();
        let mut maker =
            PlanBuilder { name: &name, namespace, secrets, deployed: None, plan: Self::default() };
        let added = maker.add_pod_template(&configuration.spec);
        added.map_err(|message| vec![field_error("podTemplate", message)])?;
        // A cluster must have a backup job. This one never runs, and names no real storage.
        let to = format!("{STATE_DIR}/unused.db");
        let unused = json!({"name": "unused", "schedule": "@daily", "to": [to]});
        let mut cluster = json!({"name": name, "snapshots": [unused]});
        maker.add_connection(&mut cluster, etcd).map_err(|fault| vec![fault])?;
        maker.plan.cluster = cluster;
        maker.plan.validate()?;
        Ok(maker.plan)
    }

    /// Returns the cluster's name in the agent configuration.
    pub(crate) fn name(&self) -> &str {
        self.cluster["name"].as_str().unwrap_or_default()
    }

    /// Returns the settings for the DaemonSet.
    pub(crate) fn node_settings(&self) -> NodeSettings {
        let file = self.files.get(&node_settings_file(self.name()));
        file.and_then(|bytes| serde_json::from_slice(bytes).ok()).unwrap_or_default()
    }

    /// Returns the settings for the agent's pod.
    pub(crate) fn pod_template(&self) -> PodTemplate {
        let file = self.files.get(&pod_template_file(self.name()));
        file.and_then(|bytes| serde_json::from_slice(bytes).ok()).unwrap_or_default()
    }

    /// Whether any archive also backs up the node's files.
    pub(crate) fn has_host_files(&self) -> bool {
        let archives = self.cluster["archives"].as_array().into_iter().flatten();
        archives.into_iter().any(|archive| !archive["hostFiles"].is_null())
    }

    /// Returns the storage endpoint and file name pattern of each snapshot job. Pruning treats
    /// every file that matches a job's pattern as its own.
    pub(crate) fn snapshot_patterns(&self) -> impl Iterator<Item = String> {
        let jobs = self.cluster["snapshots"].as_array().into_iter().flatten();
        jobs.map(|job| format!("{} {}", job["store"]["endpointUrl"], job["to"][0]))
    }

    /// Checks that no other configuration uses the same snapshot names.
    pub(crate) fn ensure_unique_patterns(
        &self,
        owners: &BTreeMap<String, String>,
    ) -> Result<(), Vec<FieldError>> {
        match self.snapshot_patterns().find_map(|name| owners.get(&name)) {
            None => Ok(()),
            Some(owner) => Err(vec![field_error(
                "localStorage or remoteStorage",
                format!(
                    "configuration {owner} already writes snapshots to this location, and the \
                         two configurations would delete each other's snapshots. Choose another \
                         `path` or `dir`"
                ),
            )]),
        }
    }

    /// Validates the cluster's entry with the agent's configuration parser.
    fn validate(&self) -> Result<(), Vec<FieldError>> {
        let whole = json!({"state": STATE_DIR, "clusters": [self.cluster]});
        let parsed = Config::parse(&whole.to_string());
        parsed.map(drop).map_err(|errors| {
            let told = |found: rekindle_config::ConfigError| {
                field_error(resource_field(&found.path), found.message)
            };
            errors.into_iter().map(told).collect()
        })
    }
}

/// Maps a path in the agent configuration to the field of the custom resource. The path may use the
/// original or the current key names.
fn resource_field(path: &str) -> &'static str {
    const FIELDS: [(&str, &str); 13] = [
        (".recipients", "encryption.recipients"),
        (".hostFiles", "hostFiles"),
        (".capture.bases", "capture.bases"),
        (".capture.baseBackupSchedule", "capture.bases"),
        (".capture.flushInterval", "capture.flushInterval"),
        (".verify.", "verify.schedule"),
        (".drill.", "drill.schedule"),
        (".prune.", "retention"),
        (".keep", "retention"),
        (".retention", "retention"),
        (".schedule", "schedule"),
        (".timeZone", "timeZone"),
        (".endpoints", "etcd.endpoints"),
    ];
    let found = FIELDS.iter().find(|(part, _)| path.contains(part));
    found.map_or("localStorage or remoteStorage", |(_, field)| field)
}

/// Default point-in-time recovery window of archives.
const DEFAULT_PITR_WINDOW: &str = "7d";
/// Prefix of interval schedules, which take no time zone.
const INTERVAL_PREFIX: &str = "@every";

fn time_zone_for<'a>(spec: &'a ConfigurationSpec, schedule: Option<&str>) -> Option<&'a String> {
    spec.time_zone.as_ref().filter(|_| !schedule.is_some_and(|it| it.starts_with(INTERVAL_PREFIX)))
}

/// Name of the file in the agent's Secret that keeps a configuration's last valid node settings.
fn node_settings_file(name: &str) -> String {
    format!("{name}.nodes.json")
}

/// Name of the file in the agent's Secret that keeps a configuration's last valid pod template.
pub(crate) fn pod_template_file(name: &str) -> String {
    format!("{name}.pod.json")
}

fn set_if_some(object: &mut Value, name: &str, value: Option<impl serde::Serialize>) {
    if let Some(value) = value {
        object[name] = json!(value);
    }
}

fn snapshot_job(storage: &Storage, schedule: &str, spec: &ConfigurationSpec, node: &str) -> Value {
    let to = format!("{}/snapshot-etcd-%Y%m%d-%H%M%S-{node}.db", storage.location);
    let mut job = json!({"name": storage.name, "schedule": schedule, "to": [to]});
    set_if_some(&mut job, "timeZone", time_zone_for(spec, Some(schedule)));
    if !storage.store.is_null() {
        job["store"] = storage.store.clone();
    }
    let mut keep = spec.retention.as_ref().map_or(json!({}), retention_rules);
    if let Some(rules) = keep.as_object_mut() {
        // Snapshots have no change log.
        rules.remove("log");
    }
    set_if_some(&mut keep, "ttl", storage.ttl);
    job["keep"] = keep;
    if let Some(encryption) = spec.encryption.as_ref().filter(|it| !it.recipients.is_empty()) {
        let is_remote = storage.location.contains("://");
        match encryption.snapshots.unwrap_or_default() {
            EncryptedSnapshots::None => job["unencrypted"] = true.into(),
            EncryptedSnapshots::Remote if !is_remote => {}
            EncryptedSnapshots::Remote | EncryptedSnapshots::All => {
                job["recipients"] = json!(encryption.recipients);
            }
        }
    }
    if spec.encryption.as_ref().is_some_and(|encryption| encryption.unencrypted)
        && storage.location.contains("://")
    {
        job["unencrypted"] = true.into();
    }
    job
}

fn retention_rules(retention: &Retention) -> Value {
    let mut keep = json!({});
    set_if_some(&mut keep, "log", retention.log.as_ref());
    set_if_some(&mut keep, "within", retention.within.as_ref());
    set_if_some(&mut keep, "hourly", retention.hourly);
    set_if_some(&mut keep, "daily", retention.daily);
    set_if_some(&mut keep, "weekly", retention.weekly);
    set_if_some(&mut keep, "monthly", retention.monthly);
    set_if_some(&mut keep, "last", retention.last);
    keep
}

struct PlanBuilder<'a> {
    name: &'a str,
    /// The operator's namespace.
    namespace: &'a str,
    secrets: &'a Secrets,
    deployed: Option<&'a ClusterPlan>,
    plan: ClusterPlan,
}

impl PlanBuilder<'_> {
    fn add_pod_template(&mut self, spec: &ConfigurationSpec) -> Result<(), String> {
        let Some(template) = &spec.pod_template else { return Ok(()) };
        template.validate()?;
        if spec.etcd.is_none()
            && (template.affinity.is_some() || !template.node_selector.is_empty())
        {
            return Err("these agents must run on etcd's nodes; use spec.nodeSelector instead of \
                        affinity and nodeSelector"
                .to_owned());
        }
        self.plan.files.insert(pod_template_file(self.name), json!(template).to_string().into());
        Ok(())
    }

    /// Makes `cluster` the etcd on the agent's node.
    fn add_local_etcd(
        &mut self,
        cluster: &mut Value,
        spec: &ConfigurationSpec,
    ) -> Result<(), FieldError> {
        cluster["manifest"] = ETCD_MANIFEST.into();
        let nodes = NodeSettings {
            host_paths: spec.host_paths.clone(),
            node_selector: spec.node_selector.clone(),
        };
        nodes.validate().map_err(|(field, message)| field_error(field, message))?;
        if nodes != NodeSettings::default() {
            self.plan.files.insert(node_settings_file(self.name), json!(nodes).to_string().into());
        }
        Ok(())
    }

    /// Returns the usable storage locations, and records an error for each unusable one.
    fn storages(&mut self, spec: &ConfigurationSpec) -> Vec<Storage> {
        let local = spec.local_storage.as_ref().map(|local| Storage {
            name: "local".to_owned(),
            location: local.path.trim_end_matches('/').to_owned(),
            store: Value::Null,
            ttl: local.ttl,
            is_single_writer: false,
        });
        let mut storages: Vec<_> = local.into_iter().collect();
        for (field, name, remote) in remotes(spec) {
            let made = match remote {
                Remote::S3(s3) => self.s3(&field, name, s3),
                Remote::Gcs(gcs) => self.gcs(&field, name, gcs),
                Remote::Azure(azure) => self.azure(&field, name, azure),
            };
            match made {
                Ok((place, store)) => {
                    storages.push(Storage {
                        name: name.to_owned(),
                        location: place,
                        store,
                        ttl: None,
                        is_single_writer: matches!(remote, Remote::S3(s3) if s3.single_writer),
                    });
                }
                Err(fault) => self.plan.partial_errors.push(fault),
            }
        }
        storages
    }

    /// Builds the configuration entry for the archive in `storage`.
    fn archive(
        &mut self,
        storage: &Storage,
        spec: &ConfigurationSpec,
    ) -> Result<Value, FieldError> {
        let place = format!("{}/archive-{}", storage.location, self.name);
        let mut archive = json!({"name": storage.name, "place": place});
        if !storage.store.is_null() {
            archive["store"] = storage.store.clone();
        }
        let encryption = spec.encryption.clone().unwrap_or_default();
        let identity = encryption.identity_secret_ref.as_ref().map(|secret| {
            self.add_file("encryption.identitySecretRef", secret, "identity", "encryption")
        });
        let identity = identity.transpose()?;
        // Pruning, verification and drills of an encrypted archive need a private key.
        if identity.is_some() || encryption.recipients.is_empty() {
            let keep = spec.retention.as_ref().map(retention_rules).map(|mut keep| {
                // Rules that limit snapshots must not implicitly remove the point-in-time recovery
                // window.
                if keep["log"].is_null() {
                    keep["log"] = DEFAULT_PITR_WINDOW.into();
                }
                keep
            });
            archive["prune"] = json!({});
            set_if_some(&mut archive["prune"], "keep", keep);
            archive["verify"] = json!({});
            let verify = spec.verify.as_ref().and_then(|verify| verify.schedule.as_ref());
            // With few base backups, mainly the verification compares the log with the cluster.
            let is_auto =
                spec.capture.as_ref().and_then(|it| it.bases.as_deref()) == Some(Capture::AUTO);
            let verify = verify.map(String::as_str).or(is_auto.then_some("41 4 * * *"));
            set_if_some(&mut archive["verify"], "schedule", verify);
            if let Some(drill) = &spec.drill {
                archive["drill"] = json!({});
                set_if_some(&mut archive["drill"], "schedule", drill.schedule.as_ref());
            }
            for job in ["prune", "verify", "drill"] {
                if let Some(job) = archive.get_mut(job) {
                    let zone = time_zone_for(spec, job["schedule"].as_str());
                    set_if_some(job, "timeZone", zone);
                }
            }
        }
        set_if_some(&mut archive, "identities", identity.map(|path| [path]));
        if let Some(files) = &spec.host_files {
            let mut kept = json!({"paths": [NODE_FILES_DIR]});
            set_if_some(&mut kept, "schedule", files.schedule.as_ref());
            set_if_some(
                &mut kept,
                "timeZone",
                time_zone_for(spec, files.schedule.as_deref().or(Some(INTERVAL_PREFIX))),
            );
            archive["hostFiles"] = kept;
        }
        let (cluster, recipients) = (self.name.to_owned(), encryption.recipients);
        let is_single_writer = storage.is_single_writer;
        self.plan.archives.push(Archive { cluster, place, recipients, is_single_writer });
        Ok(archive)
    }
}

/// Builds the URL of a directory in a bucket.
pub(crate) fn bucket_url(provider: Provider, bucket: &str, dir: Option<&str>) -> String {
    let dir = dir.unwrap_or_default().trim_matches('/');
    provider.url(&format!("{bucket}/{dir}")).trim_end_matches('/').to_owned()
}

/// The settings of one object storage location.
#[derive(Clone, Copy)]
pub(crate) enum Remote<'a> {
    S3(&'a S3),
    Gcs(&'a Gcs),
    Azure(&'a Azure),
}

/// Lists each object storage location with its field path and its name.
pub(crate) fn remotes(spec: &ConfigurationSpec) -> Vec<(String, &str, Remote<'_>)> {
    let of = |s3, gcs, azure| {
        let (s3, gcs, azure): (&Option<S3>, &Option<Gcs>, &Option<Azure>) = (s3, gcs, azure);
        Provider::ALL.into_iter().filter_map(move |provider| {
            let remote = match provider {
                Provider::S3 => Remote::S3(s3.as_ref()?),
                Provider::Gcs => Remote::Gcs(gcs.as_ref()?),
                Provider::Azure => Remote::Azure(azure.as_ref()?),
            };
            Some((provider.resource_field(), remote))
        })
    };
    let first = spec.remote_storage.iter().flat_map(|it| {
        let RemoteStorage { s3, gcs, azure } = it;
        of(s3, gcs, azure).map(|(kind, it)| (format!("remoteStorage.{kind}"), kind, it))
    });
    let more = spec.more_remote_storage.iter().flat_map(|it| {
        let stores = of(&it.s3, &it.gcs, &it.azure);
        stores.map(|(kind, store)| {
            (format!("moreRemoteStorage[{}].{kind}", it.name), &*it.name, store)
        })
    });
    first.chain(more).collect()
}
