//! Cached objects of the namespace. While the API server is unreachable, the last known state stays
//! in use.

use crate::agent_config::Secrets;
use crate::desired::FLEET_PREFIX;
use crate::resources::{EtcdBackup, EtcdBackupConfiguration, EtcdDrill, NamedSecret};
use crate::settings::CONTROL_PLANE;
use crate::workloads::MANAGER;
use futures_util::StreamExt;
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment};
use k8s_openapi::api::core::v1::{Pod, Secret};
use k8s_openapi::serde::de::DeserializeOwned;
use kube::runtime::WatchStreamExt;
use kube::runtime::reflector::{self, Store};
use kube::runtime::watcher::{self, Event, watcher};
use kube::{Api, Client, Resource, ResourceExt};
use parking_lot::Mutex;
use rekindle_agent::log::{Level, Log, LogLine};
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::hash::Hash;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::task::JoinSet;

/// Minimum interval between two reads of a Secret in another namespace.
const FETCH_INTERVAL: Duration = Duration::from_secs(15);
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// Time after which such a Secret is forgotten if nothing refers to it.
const FETCHED_TTL: Duration = Duration::from_secs(600);

/// The last read of a Secret in another namespace.
struct FetchedSecret {
    at: Instant,
    secret: Option<Arc<Secret>>,
}

/// Caches of the watched objects. Dropping this value stops the watches.
pub(super) struct WatchCache {
    configurations: Store<EtcdBackupConfiguration>,
    secrets: Store<Secret>,
    /// The Secrets of other namespaces, by ID. The operator may get them, but not watch them.
    fetched: Mutex<BTreeMap<String, FetchedSecret>>,
    pods: Store<Pod>,
    daemon_sets: Store<DaemonSet>,
    deployments: Store<Deployment>,
    pub(super) backups: Store<EtcdBackup>,
    pub(super) drills: Store<EtcdDrill>,
    _watchers: JoinSet<()>,
}

impl WatchCache {
    pub(super) fn start(
        client: &Client,
        namespace: &str,
        changed: &Arc<Notify>,
        log: &Log,
    ) -> Self {
        let mut watchers = Watchers {
            client: client.clone(),
            namespace: namespace.to_owned(),
            changed: Arc::clone(changed),
            log: Arc::clone(log),
            tasks: JoinSet::new(),
        };
        let own = format!("app.kubernetes.io/managed-by={MANAGER}");
        Self {
            configurations: watchers.watch(None),
            secrets: watchers.watch(None),
            fetched: Mutex::default(),
            pods: watchers.watch(Some(&own)),
            daemon_sets: watchers.watch(Some(&own)),
            deployments: watchers.watch(Some(&own)),
            backups: watchers.watch(None),
            drills: watchers.watch(None),
            _watchers: watchers.tasks,
        }
    }

    /// Waits for the initial list of every kind. After that, an object that is not cached does not
    /// exist.
    pub(super) async fn wait_until_synced(&self) {
        let (a, b, c, d, e, f, g) = tokio::join!(
            self.configurations.wait_until_ready(),
            self.secrets.wait_until_ready(),
            self.pods.wait_until_ready(),
            self.daemon_sets.wait_until_ready(),
            self.deployments.wait_until_ready(),
            self.backups.wait_until_ready(),
            self.drills.wait_until_ready(),
        );
        // These fail only if their watcher is dropped, and `self` owns the watchers.
        drop((a, b, c, d, e, f, g));
    }

    /// Returns the configurations that are not being deleted.
    pub(super) fn configurations(&self) -> Vec<Arc<EtcdBackupConfiguration>> {
        let all = self.configurations.state();
        all.into_iter().filter(|it| it.metadata.deletion_timestamp.is_none()).collect()
    }

    pub(super) fn secrets(&self) -> Secrets {
        let own = self.secrets.state().into_iter().map(|secret| (secret.name_any(), secret));
        let fetched = self.fetched.lock();
        own.chain(fetched.iter().filter_map(|(id, it)| Some((id.clone(), it.secret.clone()?))))
            .collect()
    }

    /// Reads the referenced Secrets of other namespaces. After a transient error, the last value stays.
    pub(super) async fn fetch_secrets(&self, client: &Client, references: Vec<NamedSecret>) {
        for reference in references {
            let (id, Some(namespace)) = (reference.id(), &reference.namespace) else { continue };
            if self.fetched.lock().get(&id).is_some_and(|it| it.at.elapsed() < FETCH_INTERVAL) {
                continue;
            }
            let api = Api::<Secret>::namespaced(client.clone(), namespace);
            let secret = match tokio::time::timeout(FETCH_TIMEOUT, api.get(&reference.name)).await {
                Ok(Ok(secret)) => Some(Arc::new(secret)),
                Ok(Err(kube::Error::Api(answer))) if [403, 404].contains(&answer.code) => None,
                _ => self.fetched.lock().remove(&id).and_then(|last| last.secret),
            };
            self.fetched.lock().insert(id, FetchedSecret { at: Instant::now(), secret });
        }
        self.fetched.lock().retain(|_, it| it.at.elapsed() < FETCHED_TTL);
    }

    pub(super) fn pods(&self) -> Vec<Arc<Pod>> {
        self.pods.state()
    }

    /// Returns the generation of a workload, if it exists.
    pub(super) fn generation(&self, kind: &str, name: &str) -> Option<i64> {
        let of = |metadata: &k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta| {
            (metadata.name.as_deref() == Some(name)).then_some(metadata.generation)?
        };
        match kind {
            "DaemonSet" => self.daemon_sets.state().iter().find_map(|it| of(&it.metadata)),
            "Deployment" => self.deployments.state().iter().find_map(|it| of(&it.metadata)),
            // A PersistentVolumeClaim has no generation, and manual changes to it are left alone.
            _ => None,
        }
    }

    /// Returns the kind and name of each object that the operator created for agents.
    pub(super) fn managed_objects(&self) -> Vec<(&'static str, String)> {
        let is_own = |name: &String| name == CONTROL_PLANE || name.starts_with(FLEET_PREFIX);
        let daemon_sets =
            self.daemon_sets.state().into_iter().map(|it| ("DaemonSet", it.name_any()));
        let deployments =
            self.deployments.state().into_iter().map(|it| ("Deployment", it.name_any()));
        let secrets = self.secrets.state().into_iter();
        let secrets = secrets
            .filter(|it| {
                it.labels().get("app.kubernetes.io/managed-by").is_some_and(|by| by == MANAGER)
            })
            .map(|it| ("Secret", it.name_any()));
        let all = daemon_sets.chain(deployments).chain(secrets);
        all.filter(|(_, name)| is_own(name)).collect()
    }
}

struct Watchers {
    client: Client,
    namespace: String,
    changed: Arc<Notify>,
    log: Log,
    tasks: JoinSet<()>,
}

impl Watchers {
    /// Watches all objects of kind `K` that match `labels`. A failed watch restarts with backoff.
    fn watch<K>(&mut self, labels: Option<&str>) -> Store<K>
    where
        K: Resource<Scope = k8s_openapi::NamespaceResourceScope>,
        K: Clone + Debug + DeserializeOwned + Send + Sync + 'static,
        K::DynamicType: Clone + Default + Eq + Hash + Send + Sync,
    {
        let api: Api<K> = Api::namespaced(self.client.clone(), &self.namespace);
        let (store, mut writer) = reflector::store();
        let (changed, log) = (Arc::clone(&self.changed), Arc::clone(&self.log));
        let config =
            watcher::Config { label_selector: labels.map(str::to_owned), ..Default::default() };
        let kind = K::kind(&K::DynamicType::default()).into_owned();
        self.tasks.spawn(async move {
            let mut events = pin!(watcher(api, config).default_backoff());
            let mut is_silent = false;
            while let Some(event) = events.next().await {
                match event {
                    Ok(event) => {
                        writer.apply_watcher_event(&event);
                        if !matches!(event, Event::Init | Event::InitApply(_)) {
                            is_silent = false;
                            changed.notify_one();
                        }
                    }
                    Err(error) if !is_silent => {
                        is_silent = true;
                        let text = format!("cannot watch {kind} resources, will retry: {error}");
                        log(LogLine { level: Level::Warning, cluster: None, job: None, text });
                    }
                    Err(_) => {}
                }
            }
        });
        store
    }
}
