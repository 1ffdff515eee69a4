//! The agent's configuration: the clusters to back up, the destinations and the schedules.
//!
//! The YAML file is validated completely before the agent acts on it. The doc comments on these
//! types are the descriptions in the JSON schema and in `docs/configuration.md`.

mod alerts;
mod aliases;
mod cluster;
mod defaults;
mod destination;
pub mod drill_probe;
mod error;
pub mod etcd_flags;
mod http;
mod keep;
mod load;
mod name_pattern;
mod point_name;
pub mod reference;
mod retention;
pub mod risks;
pub mod schedule;
pub mod static_pod;
mod store;
pub mod units;
mod validate;

pub use alerts::{ACCEPTABLE_WARNINGS, Alarms, Heartbeat, Webhook, WebhookFormat};
pub use cluster::auto_recovery::{AutoRecovery, AutoRecoveryHost};
pub use cluster::{Capture, Check, Cluster, Defragment, LocalMember, Recover};
pub use destination::{Archive, Drill, HostFiles, Prune, Snapshots, Verify, VerifyLevel};
pub use error::ConfigError;
pub use http::{Access, Http, Role, ServerTls};
pub use keep::Keep;
pub use name_pattern::{fill_pattern, parse_date_from_name};
pub use point_name::parse_point_name;
pub use reference::{reference, schema};
pub use retention::EffectiveRetention;
pub use store::{Sse, Store, VariableKind, is_same_location};
pub use units::{
    Bytes, Period, Secret, parse_bytes, parse_bytes_or_zero, parse_duration, parse_seconds,
};

use schemars::JsonSchema;
use serde::Deserialize;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// The top level of the agent's configuration file.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Config {
    /// Directory for the agent's local state: journals, job runs, a copy of this file, and the
    /// fingerprints of known archives. Keep it off etcd's data disk.
    #[serde(rename = "stateDir", alias = "state", default = "defaults::state_dir")]
    pub state: PathBuf,
    /// Listen address of the dashboard, the API and the metrics. An address without a host
    /// (`:8379`) means 127.0.0.1. `off` disables the listener.
    #[serde(default = "defaults::listen")]
    pub listen: String,
    /// TLS and access control for the dashboard and the API.
    #[serde(default)]
    pub http: Http,
    /// The etcd clusters to back up and monitor.
    pub clusters: Vec<Cluster>,
    /// Thresholds for alerts, and accepted warnings.
    #[serde(rename = "alerts", alias = "alarms", default)]
    pub alarms: Alarms,
    /// HTTP endpoints that receive alert notifications.
    #[serde(default)]
    pub webhooks: Vec<Webhook>,
    /// A URL that the agent requests regularly, so that an external monitor can detect a stopped
    /// agent (dead man's switch).
    pub heartbeat: Option<Heartbeat>,
    /// How long job runs are kept. The last successful run of each job is always kept.
    #[serde(
        rename = "jobHistoryRetention",
        alias = "keepRecords",
        default = "defaults::days::<31>"
    )]
    pub keep_records: Period,
    /// The keys of jobs that the file has without a value, and their line numbers.
    #[serde(skip)]
    pub empty_jobs: Vec<(String, u64)>,
}

/// A function that looks up an environment variable.
pub type Env<'a> = &'a dyn Fn(&str) -> Option<String>;

impl Config {
    /// The address of the HTTP server, or `None` if it is disabled.
    ///
    /// # Errors
    /// The address is invalid.
    pub fn listen(&self) -> Result<Option<SocketAddr>, String> {
        if self.listen == "off" {
            return Ok(None);
        }
        let text = match self.listen.strip_prefix(':') {
            Some(port) => format!("127.0.0.1:{port}"),
            None => self.listen.clone(),
        };
        text.parse().map(Some).map_err(|_| {
            format!(
                "invalid address \"{}\": expected IP:PORT, such as 127.0.0.1:8379, or off",
                self.listen
            )
        })
    }

    /// Finds a cluster by name. Without a name, returns the cluster only if there is exactly one.
    pub fn cluster(&self, name: Option<&str>) -> Option<&Cluster> {
        match (name, &self.clusters[..]) {
            (None, [only]) => Some(only),
            (None, _) => None,
            (Some(name), clusters) => clusters.iter().find(|cluster| cluster.name == name),
        }
    }

    /// The directory with this host's state for a cluster.
    pub fn state_dir_of(&self, cluster: &Cluster) -> PathBuf {
        self.state.join("clusters").join(&cluster.name)
    }

    /// Whether the file contains a secret literally, instead of a reference to a file or variable.
    pub fn has_secrets(&self) -> bool {
        let headers = self.webhooks.iter().flat_map(|webhook| webhook.headers.values());
        let webhooks = self.webhooks.iter().filter_map(|webhook| match webhook.format {
            WebhookFormat::Slack | WebhookFormat::Teams | WebhookFormat::Discord => {
                Some(&webhook.url)
            }
            _ => webhook.routing_key.as_ref(),
        });
        let passwords = self.clusters.iter().filter_map(|cluster| cluster.password.as_ref());
        let is_secret = |name: &str| {
            VariableKind::of(name) == VariableKind::Credential && !name.ends_with("_ID")
        };
        let variables = self.stores().flat_map(|store| &store.variables);
        let variables = variables.filter_map(|(name, value)| is_secret(name).then_some(value));
        let tokens = self.http.access.iter().filter_map(|access| access.token.as_ref());
        headers
            .chain(webhooks)
            .chain(passwords)
            .chain(variables)
            .chain(tokens)
            .any(|secret| secret.literal().is_some())
    }

    /// The keys, certificates and other files that the agent must be able to read.
    pub fn input_files(&self) -> Vec<&Path> {
        let mut files: Vec<&PathBuf> = Vec::new();
        for cluster in &self.clusters {
            let tls = [&cluster.manifest, &cluster.cacert, &cluster.cert, &cluster.key];
            files.extend(tls.into_iter().flatten());
        }
        files.extend(self.stores().flat_map(|store| &store.ca));
        if let Some(tls) = &self.http.tls {
            files.extend(std::iter::once(&tls.cert).chain(&tls.client_ca));
        }
        files.into_iter().map(PathBuf::as_path).chain(self.secret_files()).collect()
    }

    /// The files with the agent's own private keys and credentials. etcd's client key is not among
    /// them, because it belongs to the cluster.
    pub fn secret_files(&self) -> Vec<&Path> {
        let mut files: Vec<&PathBuf> = Vec::new();
        let mut secrets: Vec<&Secret> = Vec::new();
        for cluster in &self.clusters {
            secrets.extend(&cluster.password);
            for archive in &cluster.archives {
                files.extend(archive.identities.iter().chain(&archive.signing_key));
            }
        }
        secrets.extend(self.stores().flat_map(|store| store.variables.values()));
        files.extend(self.http.tls.iter().map(|tls| &tls.key));
        secrets.extend(self.http.access.iter().flat_map(|access| &access.token));
        for webhook in &self.webhooks {
            secrets.extend(webhook.headers.values().chain(&webhook.routing_key));
            secrets.push(&webhook.url);
        }
        secrets.extend(self.heartbeat.iter().map(|heartbeat| &heartbeat.url));
        let files = files.into_iter().map(PathBuf::as_path);
        files.chain(secrets.into_iter().filter_map(Secret::file)).collect()
    }

    /// The storage settings of all archives and snapshot jobs.
    pub fn stores(&self) -> impl Iterator<Item = &Store> {
        self.clusters.iter().flat_map(|cluster| {
            let of_archives = cluster.archives.iter().map(|archive| &archive.store);
            of_archives.chain(cluster.snapshots.iter().map(|job| &job.store))
        })
    }

    /// The cluster's spool directory, which holds snapshots in transit, the journal and pinned
    /// archive fingerprints.
    pub fn spool_dir_of(&self, cluster: &Cluster) -> PathBuf {
        self.state_dir_of(cluster).join("spool")
    }
}
