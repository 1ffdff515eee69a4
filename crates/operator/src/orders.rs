//! Translates one `EtcdBackupConfiguration` into a cluster entry of the agent configuration, with
//! the files that it references.
//!
//! The agent's own parser validates the result, so an agent never receives a configuration that it
//! would reject. Each error names the field of the custom resource. The entry uses the original key
//! names, which agents of every version accept.

use crate::places;
use crate::resources::{
    Azure, ConfigurationSpec, EncryptedSnapshots, Etcd, EtcdBackupConfiguration, Gcs, NamedSecret,
    RemoteStorage, Retention, S3,
};
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use rekindle_agent::config::Config;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// The agents' state directory. It has the same path on a control-plane node and in the container,
/// so the configuration can be used on the node while Kubernetes is down.
pub const STATE: &str = "/var/lib/rekindle";
/// Directory for the agent configuration and the files that it references.
pub const GIVEN: &str = "/var/lib/rekindle/given";
/// Path of etcd's static pod manifest on kubeadm-style nodes.
const MANIFEST: &str = "/etc/kubernetes/manifests/etcd.yaml";
/// Directory with a control-plane node's certificates, keys and manifests.
pub const NODE_FILES: &str = "/etc/kubernetes";
/// Placeholder for the node's IP address, which the agent's pod substitutes.
pub const NODE_IP: &str = "${NODE_IP}";

/// The Secrets of the namespace, by name.
pub type Secrets = BTreeMap<String, Arc<Secret>>;

/// A validation error in a configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// Path of the field below `spec`, such as `remoteStorage.s3.secretRef`.
    pub field: String,
    /// Description of the problem, with advice.
    pub what: String,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "spec.{}: {}", self.field, self.what)
    }
}

/// Joins `faults` into one line.
pub(crate) fn told(faults: &[Fault]) -> String {
    faults.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

fn fault(field: &str, what: impl Into<String>) -> Fault {
    Fault { field: field.to_owned(), what: what.into() }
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
}

/// Everything that an agent needs to run one configuration.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Orders {
    /// The cluster's entry in the agent configuration.
    pub cluster: Value,
    /// Contents of the files that the entry references, by file name.
    pub files: BTreeMap<String, Vec<u8>>,
    /// Archives to create if they are missing.
    pub archives: Vec<Archive>,
    /// Errors that affect only a part of the configuration. The rest runs.
    pub lacks: Vec<Fault>,
}

/// One storage location for backups.
struct Storage {
    name: String,
    /// Base path or URL, without a trailing slash.
    place: String,
    store: Value,
    /// Maximum age of snapshots in this location, in seconds.
    ttl: Option<i64>,
}

impl Orders {
    /// Translates a configuration. `before` is its currently deployed version, whose files replace
    /// missing Secrets.
    ///
    /// # Errors
    /// Returns the faults that prevent the whole configuration from running.
    pub fn of(
        configuration: &EtcdBackupConfiguration,
        secrets: &Secrets,
        before: Option<&Self>,
    ) -> Result<Self, Vec<Fault>> {
        let (name, spec) = (configuration.name_any(), &configuration.spec);
        let mut maker = Maker { name: &name, secrets, before, orders: Self::default() };
        for (field, _, remote) in remotes(spec) {
            if let Remote::S3(S3 { endpoint: Some(endpoint), .. }) = remote {
                let refused = |what| vec![fault(&format!("{field}.endpoint"), what)];
                places::check(endpoint).map_err(refused)?;
            }
        }
        let mut cluster = json!({"name": name});
        match &spec.etcd {
            None => cluster["manifest"] = MANIFEST.into(),
            Some(etcd) => maker.reaching(&mut cluster, etcd).map_err(|fault| vec![fault])?,
        }
        if spec.paused {
            cluster["paused"] = "spec.paused is true in the EtcdBackupConfiguration".into();
        }
        let storages = maker.storages(spec);
        if storages.is_empty() {
            return Err(maker.orders.lacks);
        }
        if let Some(schedule) = &spec.schedule {
            let node = if spec.etcd.is_none() { NODE_IP } else { &name };
            let job = |storage: &Storage| snapshots(storage, schedule, spec, node);
            cluster["snapshots"] = storages.iter().map(job).collect();
        }
        if let Some(capture) = &spec.capture {
            let archives: Result<Vec<_>, _> =
                storages.iter().map(|storage| maker.archive(storage, spec)).collect();
            cluster["archives"] = archives.map_err(|fault| vec![fault])?.into();
            let mut how = json!({});
            put(&mut how, "flushInterval", capture.flush_interval.as_ref());
            put(&mut how, "bases", capture.bases.as_ref());
            // The default schedule is an hourly interval, which has no time zone.
            let bases = capture.bases.as_deref().unwrap_or(EVERY);
            put(&mut how, "timeZone", zone(spec, Some(bases)));
            cluster["capture"] = how;
        }
        maker.orders.cluster = cluster;
        maker.orders.check()?;
        Ok(maker.orders)
    }

    /// Returns the cluster's name in the agent configuration.
    pub(crate) fn name(&self) -> &str {
        self.cluster["name"].as_str().unwrap_or_default()
    }

    /// Whether any archive also backs up the node's files.
    pub(crate) fn keeps_files(&self) -> bool {
        let archives = self.cluster["archives"].as_array().into_iter().flatten();
        archives.into_iter().any(|archive| !archive["hostFiles"].is_null())
    }

    /// Returns the storage endpoint and file name pattern of each snapshot job. Pruning treats
    /// every file that matches a job's pattern as its own.
    pub(crate) fn names(&self) -> impl Iterator<Item = String> {
        let jobs = self.cluster["snapshots"].as_array().into_iter().flatten();
        jobs.map(|job| format!("{} {}", job["store"]["endpointUrl"], job["to"][0]))
    }

    /// Checks that no other configuration uses the same snapshot names.
    pub(crate) fn check_names(&self, owners: &BTreeMap<String, String>) -> Result<(), Vec<Fault>> {
        match self.names().find_map(|name| owners.get(&name)) {
            None => Ok(()),
            Some(owner) => Err(vec![fault(
                "localStorage or remoteStorage",
                format!(
                    "configuration {owner} already writes snapshots to this location, and the \
                         two configurations would delete each other's snapshots. Choose another \
                         `path` or `dir`"
                ),
            )]),
        }
    }

    /// Validates the entry with the agent's configuration parser.
    fn check(&self) -> Result<(), Vec<Fault>> {
        let whole = json!({"state": STATE, "clusters": [self.cluster]});
        let parsed = Config::parse(&whole.to_string());
        parsed.map(drop).map_err(|faults| {
            let told =
                |found: rekindle_agent::config::Fault| fault(field_of(&found.path), found.what);
            faults.into_iter().map(told).collect()
        })
    }
}

/// Maps a path in the agent configuration to the field of the custom resource. The path may use the
/// original or the current key names.
fn field_of(path: &str) -> &'static str {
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
const LOG: &str = "7d";
/// Prefix of interval schedules, which take no time zone.
const EVERY: &str = "@every";

fn zone<'a>(spec: &'a ConfigurationSpec, schedule: Option<&str>) -> Option<&'a String> {
    spec.time_zone.as_ref().filter(|_| !schedule.is_some_and(|it| it.starts_with(EVERY)))
}

fn put(object: &mut Value, name: &str, value: Option<impl serde::Serialize>) {
    if let Some(value) = value {
        object[name] = json!(value);
    }
}

fn snapshots(storage: &Storage, schedule: &str, spec: &ConfigurationSpec, node: &str) -> Value {
    let to = format!("{}/snapshot-etcd-%Y%m%d-%H%M%S-{node}.db", storage.place);
    let mut job = json!({"name": storage.name, "schedule": schedule, "to": [to]});
    put(&mut job, "timeZone", zone(spec, Some(schedule)));
    if !storage.store.is_null() {
        job["store"] = storage.store.clone();
    }
    let mut keep = spec.retention.as_ref().map_or(json!({}), rules);
    if let Some(rules) = keep.as_object_mut() {
        // Snapshots have no change log.
        rules.remove("log");
    }
    put(&mut keep, "ttl", storage.ttl);
    job["keep"] = keep;
    if let Some(encryption) = spec.encryption.as_ref().filter(|it| !it.recipients.is_empty()) {
        let is_remote = storage.place.contains("://");
        match encryption.snapshots.unwrap_or_default() {
            EncryptedSnapshots::None => job["unencrypted"] = true.into(),
            EncryptedSnapshots::Remote if !is_remote => {}
            EncryptedSnapshots::Remote | EncryptedSnapshots::All => {
                job["recipients"] = json!(encryption.recipients);
            }
        }
    }
    job
}

fn rules(retention: &Retention) -> Value {
    let mut keep = json!({});
    put(&mut keep, "log", retention.log.as_ref());
    put(&mut keep, "within", retention.within.as_ref());
    put(&mut keep, "hourly", retention.hourly);
    put(&mut keep, "daily", retention.daily);
    put(&mut keep, "weekly", retention.weekly);
    put(&mut keep, "monthly", retention.monthly);
    put(&mut keep, "last", retention.last);
    keep
}

struct Maker<'a> {
    name: &'a str,
    secrets: &'a Secrets,
    before: Option<&'a Orders>,
    orders: Orders,
}

impl Maker<'_> {
    /// Adds the endpoints and credentials of an external cluster to `cluster`.
    fn reaching(&mut self, cluster: &mut Value, etcd: &Etcd) -> Result<(), Fault> {
        for endpoint in &etcd.endpoints {
            places::check(endpoint).map_err(|what| fault("etcd.endpoints", what))?;
        }
        cluster["endpoints"] = json!(etcd.endpoints);
        if let Some(secret) = &etcd.tls_secret_ref {
            let field = "etcd.tlsSecretRef";
            cluster["cacert"] = self.file(field, secret, "ca.crt", "etcd")?.into();
            if self.has(secret, "tls.crt") {
                cluster["cert"] = self.file(field, secret, "tls.crt", "etcd")?.into();
                cluster["key"] = self.file(field, secret, "tls.key", "etcd")?.into();
            }
        }
        if let Some(secret) = &etcd.user_secret_ref {
            let field = "etcd.userSecretRef";
            let user = self.read(field, secret, "username")?;
            cluster["user"] = String::from_utf8_lossy(&user).trim().into();
            let password = self.file(field, secret, "password", "etcd")?;
            cluster["password"] = format!("file:{password}").into();
        }
        Ok(())
    }

    /// Returns the usable storage locations, and records a fault for each unusable one.
    fn storages(&mut self, spec: &ConfigurationSpec) -> Vec<Storage> {
        let local = spec.local_storage.as_ref().map(|local| Storage {
            name: "local".to_owned(),
            place: local.path.trim_end_matches('/').to_owned(),
            store: Value::Null,
            ttl: local.ttl,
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
                    storages.push(Storage { name: name.to_owned(), place, store, ttl: None });
                }
                Err(fault) => self.orders.lacks.push(fault),
            }
        }
        storages
    }

    fn s3(&mut self, field: &str, name: &str, s3: &S3) -> Result<(String, Value), Fault> {
        let secret_ref = format!("{field}.secretRef");
        let key = self.file(&secret_ref, &s3.secret_ref, "ACCESS_KEY", name)?;
        let secret = self.file(&secret_ref, &s3.secret_ref, "SECRET_KEY", name)?;
        let mut store = json!({"variables": {
            "AWS_ACCESS_KEY_ID": format!("file:{key}"),
            "AWS_SECRET_ACCESS_KEY": format!("file:{secret}"),
        }});
        if let Some(endpoint) = &s3.endpoint {
            store["endpointUrl"] = endpoint.trim_end_matches('/').into();
        }
        put(&mut store, "region", s3.region.as_ref());
        if let Some(secret) = &s3.ca_secret_ref {
            store["ca"] =
                self.file(&format!("{field}.caSecretRef"), secret, "ca.crt", name)?.into();
        }
        if s3.skip_tls_verify {
            store["skipTlsVerify"] = true.into();
        }
        Ok((place("s3", &s3.bucket, s3.dir.as_deref()), store))
    }

    fn gcs(&mut self, field: &str, name: &str, gcs: &Gcs) -> Result<(String, Value), Fault> {
        let key = self.file(&format!("{field}.secretRef"), &gcs.secret_ref, "key.json", name)?;
        let store = json!({"variables": {"GOOGLE_SERVICE_ACCOUNT": key}});
        Ok((place("gs", &gcs.bucket, gcs.dir.as_deref()), store))
    }

    fn azure(&mut self, field: &str, name: &str, azure: &Azure) -> Result<(String, Value), Fault> {
        let field = format!("{field}.secretRef");
        let account = self.file(&field, &azure.secret_ref, "ACCOUNT", name)?;
        let key = self.file(&field, &azure.secret_ref, "ACCOUNT_KEY", name)?;
        let store = json!({"variables": {
            "AZURE_STORAGE_ACCOUNT_NAME": format!("file:{account}"),
            "AZURE_STORAGE_ACCOUNT_KEY": format!("file:{key}"),
        }});
        Ok((place("az", &azure.container, azure.dir.as_deref()), store))
    }

    /// Builds the configuration entry for the archive in `storage`.
    fn archive(&mut self, storage: &Storage, spec: &ConfigurationSpec) -> Result<Value, Fault> {
        let place = format!("{}/archive-{}", storage.place, self.name);
        let mut archive = json!({"name": storage.name, "place": place});
        if !storage.store.is_null() {
            archive["store"] = storage.store.clone();
        }
        let encryption = spec.encryption.clone().unwrap_or_default();
        let identity = encryption.identity_secret_ref.as_ref().map(|secret| {
            self.file("encryption.identitySecretRef", secret, "identity", "encryption")
        });
        let identity = identity.transpose()?;
        // Pruning, verification and drills of an encrypted archive need a private key.
        if identity.is_some() || encryption.recipients.is_empty() {
            let keep = spec.retention.as_ref().map(rules).map(|mut keep| {
                // Rules that limit snapshots must not implicitly remove the point-in-time recovery
                // window.
                if keep["log"].is_null() {
                    keep["log"] = LOG.into();
                }
                keep
            });
            archive["prune"] = json!({});
            put(&mut archive["prune"], "keep", keep);
            archive["verify"] = json!({});
            let verify = spec.verify.as_ref().and_then(|verify| verify.schedule.as_ref());
            put(&mut archive["verify"], "schedule", verify);
            if let Some(drill) = &spec.drill {
                archive["drill"] = json!({});
                put(&mut archive["drill"], "schedule", drill.schedule.as_ref());
            }
            for job in ["prune", "verify", "drill"] {
                if let Some(job) = archive.get_mut(job) {
                    let zone = zone(spec, job["schedule"].as_str());
                    put(job, "timeZone", zone);
                }
            }
        }
        put(&mut archive, "identities", identity.map(|path| [path]));
        if let Some(files) = &spec.host_files {
            let mut kept = json!({"paths": [NODE_FILES]});
            put(&mut kept, "schedule", files.schedule.as_ref());
            put(&mut kept, "timeZone", zone(spec, files.schedule.as_deref().or(Some(EVERY))));
            archive["hostFiles"] = kept;
        }
        let (cluster, recipients) = (self.name.to_owned(), encryption.recipients);
        self.orders.archives.push(Archive { cluster, place, recipients });
        Ok(archive)
    }

    fn has(&self, secret: &NamedSecret, key: &str) -> bool {
        let data = self.secrets.get(&secret.name).and_then(|secret| secret.data.as_ref());
        data.is_some_and(|data| data.contains_key(key))
    }

    fn read(&self, field: &str, secret: &NamedSecret, key: &str) -> Result<Vec<u8>, Fault> {
        let name = &secret.name;
        let Some(found) = self.secrets.get(name) else {
            return Err(fault(
                field,
                format!("Secret {name} not found in this namespace; create the Secret"),
            ));
        };
        let data = found.data.iter().flatten();
        let mut keys = data.map(|(key, value)| (key.as_str(), &value.0));
        if let Some((_, value)) =
            keys.clone().find(|(name, value)| *name == key && !value.is_empty())
        {
            return Ok(value.clone());
        }
        let has = match keys.next() {
            None => "none".to_owned(),
            Some((first, _)) => {
                keys.fold(first.to_owned(), |all, (key, _)| format!("{all}, {key}"))
            }
        };
        Err(fault(
            field,
            format!(
                "Secret {name} has no value for the key {key} (keys found: {has}); add the key"
            ),
        ))
    }

    /// Adds one key of a Secret to the agent's files, and returns its path in the pod.
    fn file(
        &mut self,
        field: &str,
        secret: &NamedSecret,
        key: &str,
        of: &str,
    ) -> Result<String, Fault> {
        let name = format!("{}.{of}.{key}", self.name);
        let value = match self.read(field, secret, key) {
            Ok(value) => value,
            // Keep using the deployed value, and report the missing Secret or key.
            Err(fault) => match self.before.and_then(|before| before.files.get(&name)) {
                Some(before) => {
                    if !self.orders.lacks.contains(&fault) {
                        self.orders.lacks.push(fault);
                    }
                    before.clone()
                }
                None => return Err(fault),
            },
        };
        let path = format!("{GIVEN}/{name}");
        self.orders.files.insert(name, value);
        Ok(path)
    }
}

/// Builds the URL of a directory in a bucket.
fn place(scheme: &str, bucket: &str, dir: Option<&str>) -> String {
    let dir = dir.unwrap_or_default().trim_matches('/');
    format!("{scheme}://{bucket}/{dir}").trim_end_matches('/').to_owned()
}

enum Remote<'a> {
    S3(&'a S3),
    Gcs(&'a Gcs),
    Azure(&'a Azure),
}

/// Lists each object storage location with its field path and its name.
fn remotes(spec: &ConfigurationSpec) -> Vec<(String, &str, Remote<'_>)> {
    let of = |s3, gcs, azure| {
        let (s3, gcs, azure): (&Option<S3>, &Option<Gcs>, &Option<Azure>) = (s3, gcs, azure);
        let s3 = s3.as_ref().map(|it| ("s3", Remote::S3(it)));
        let gcs = gcs.as_ref().map(|it| ("gcs", Remote::Gcs(it)));
        let azure = azure.as_ref().map(|it| ("azure", Remote::Azure(it)));
        [s3, gcs, azure].into_iter().flatten()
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
