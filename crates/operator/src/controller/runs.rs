//! On-demand requests: `EtcdBackup`, `EtcdDrill`, and the annotation that creates an `EtcdBackup`.

use super::agents::Agents;
use super::cache::WatchCache;
use crate::agent_status::AgentStatuses;
use crate::desired::DesiredState;
use crate::progress::RequestState;
use crate::resources::{
    EtcdBackup, EtcdBackupConfiguration, EtcdBackupSpec, EtcdDrill, Phase, RunStatus,
};
use crate::secret_hints::with_secret_hint;
use crate::workloads::MANAGER;
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::api::{DeleteParams, Patch, PatchParams, PostParams, Preconditions};
use kube::{Api, Client, Resource, ResourceExt};
use rekindle_agent::jobs::jobs_of;
use rekindle_config::Cluster;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Annotation on a configuration that requests a backup. Any value triggers one.
pub(crate) const BACKUP_ANNOTATION: &str = "rekindle.dev/backup";
/// Interval between two polls of a request. It grows with the request's age, divided by
/// `POLL_AGE_DIVISOR`, because the agents log each call.
const POLL_INTERVAL_MIN: Duration = Duration::from_secs(2);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(30);
const POLL_AGE_DIVISOR: u32 = 10;
/// Seconds for which an `EtcdBackup` created from the annotation is kept after it finishes.
const ANNOTATION_BACKUP_TTL_SECS: i64 = 86_400;

pub(super) struct OnDemandRequests {
    client: Client,
    namespace: String,
    /// The unfinished requests, by UID.
    active: BTreeMap<String, ActiveRequest>,
}

struct ActiveRequest {
    state: RequestState,
    first_poll: Instant,
    next_poll: Instant,
}

impl ActiveRequest {
    fn new() -> Self {
        let now = Instant::now();
        Self { state: RequestState::default(), first_poll: now, next_poll: now }
    }

    /// Sends the request `id` to each agent of `workload` that has not finished it.
    async fn poll(
        &mut self,
        id: &str,
        (cluster, jobs, naming): (&str, &[String], &str),
        workload: Option<&str>,
        context: &RequestContext<'_>,
    ) {
        let mut before = std::mem::take(&mut self.state.replies);
        let agents = context.statuses.iter().filter(|(_, it)| Some(&*it.workload) == workload);
        for (name, agent) in agents.filter(|_| !jobs.is_empty()) {
            let reply = match (before.remove(name), &agent.poll_error) {
                (Some(Ok(reply)), _) if reply.pending.is_empty() => Ok(reply),
                (_, Some(why)) => Err(why.clone()),
                _ => context.agents.poll_request(name, cluster, id, (jobs, naming)).await,
            };
            self.state.replies.insert(name.clone(), reply);
        }
        let delay = self.first_poll.elapsed() / POLL_AGE_DIVISOR;
        let delay = delay.clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX);
        self.next_poll = Instant::now() + delay;
        context.agents.reconcile_after(delay);
    }
}

impl OnDemandRequests {
    pub(super) fn new(client: Client, namespace: &str) -> Self {
        Self { client, namespace: namespace.to_owned(), active: BTreeMap::new() }
    }

    pub(super) async fn reconcile(
        &mut self,
        watched: &WatchCache,
        desired: &DesiredState,
        statuses: &AgentStatuses,
        agents: &Agents,
    ) -> Result<(), kube::Error> {
        let (backups, drills) = (watched.backups.state(), watched.drills.state());
        let backup_ids = backups.iter().map(|it| (it.uid(), it.status.as_ref()));
        let drill_ids = drills.iter().map(|it| (it.uid(), it.status.as_ref()));
        let unfinished: BTreeSet<_> = backup_ids
            .chain(drill_ids)
            .filter_map(|(uid, status)| {
                uid.filter(|_| status.is_none_or(|it| !it.phase.is_final()))
            })
            .collect();
        self.active.retain(|uid, _| unfinished.contains(uid));
        let mut result = Ok(());
        for configuration in watched.configurations() {
            result = result.and(self.handle_annotation(&configuration, watched).await);
        }
        let context = RequestContext { watched, desired, statuses, agents };
        for backup in backups {
            // The schema allows no character that a query must escape.
            let fields = [("name", &backup.spec.point_name), ("keepFor", &backup.spec.keep_for)];
            let field =
                |(key, value): (&str, &Option<String>)| Some(format!("&{key}={}", value.as_ref()?));
            let naming: String = fields.into_iter().filter_map(field).collect();
            let of = (&*backup.spec.configuration, &["base", "snapshot-"][..], &*naming);
            let ttl = backup.spec.ttl_seconds_after_finished;
            let status = backup.status.as_ref();
            result = result.and(match is_expired(status, ttl) {
                true => self.delete(&*backup).await,
                false => self.advance(&*backup, status, of, &context).await,
            });
        }
        for drill in drills {
            let drill: &EtcdDrill = &drill;
            let of = (&*drill.spec.configuration, &["drill-"][..], "");
            let status = drill.status.as_ref();
            result = result.and(match is_expired(status, drill.spec.ttl_seconds_after_finished) {
                true => self.delete(drill).await,
                false => self.advance(drill, status, of, &context).await,
            });
        }
        result
    }

    /// Creates an `EtcdBackup` for a configuration's [`BACKUP_ANNOTATION`], then removes the
    /// annotation. This order and a name derived from the annotation ensure exactly one
    /// `EtcdBackup`, even if the operator stops in between.
    async fn handle_annotation(
        &self,
        configuration: &EtcdBackupConfiguration,
        watched: &WatchCache,
    ) -> Result<(), kube::Error> {
        let Some(value) = configuration.annotations().get(BACKUP_ANNOTATION) else { return Ok(()) };
        let mut hasher = DefaultHasher::new();
        (value, configuration.uid()).hash(&mut hasher);
        let name = configuration.name_any();
        let ttl_seconds_after_finished = Some(ANNOTATION_BACKUP_TTL_SECS);
        let spec = EtcdBackupSpec {
            configuration: name.clone(),
            ttl_seconds_after_finished,
            ..Default::default()
        };
        let mut own = format!("{name}-{:016x}", hasher.finish());
        let before = watched.backups.state();
        let is_done = |it: &Arc<EtcdBackup>| {
            let is_final = it.status.as_ref().is_some_and(|status| status.phase.is_final());
            it.name_any() == own && is_final
        };
        // Setting the same value again is a new request.
        if before.iter().any(is_done) {
            own += &format!("-{}", configuration.resource_version().unwrap_or_default());
        }
        let backup = EtcdBackup::new(&own, spec);
        let backups: Api<EtcdBackup> = Api::namespaced(self.client.clone(), &self.namespace);
        match backups.create(&PostParams::default(), &backup).await {
            Ok(_) => {}
            Err(kube::Error::Api(answer)) if answer.code == 409 => {}
            Err(error) => return Err(error),
        }
        let api: Api<EtcdBackupConfiguration> =
            Api::namespaced(self.client.clone(), &self.namespace);
        // The resource version protects a newer value, which is a new request.
        let patch = json!({"metadata": {
            "resourceVersion": configuration.resource_version(), "annotations": {BACKUP_ANNOTATION: null},
        }});
        match api.patch(&name, &PatchParams::default(), &Patch::Merge(patch)).await {
            Ok(_) => Ok(()),
            Err(kube::Error::Api(answer)) if [404, 409].contains(&answer.code) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Deletes only the Kubernetes resource, never a backup.
    async fn delete<K>(&self, object: &K) -> Result<(), kube::Error>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope>,
        K: Clone + Debug + DeserializeOwned,
    {
        let api: Api<K> = Api::namespaced(self.client.clone(), &self.namespace);
        let uid = object.uid();
        let how =
            DeleteParams::default().preconditions(Preconditions { uid, resource_version: None });
        match api.delete(&object.name_any(), &how).await {
            Ok(_) => Ok(()),
            Err(kube::Error::Api(answer)) if [404, 409].contains(&answer.code) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Sends a request to the agents, and updates its status with their replies.
    async fn advance<K>(
        &mut self,
        object: &K,
        before: Option<&RunStatus>,
        (configuration, jobs, naming): (&str, &[&str], &str),
        context: &RequestContext<'_>,
    ) -> Result<(), kube::Error>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope>,
        K: Clone + Debug + DeserializeOwned,
    {
        if before.is_some_and(|status| status.phase.is_final()) {
            return Ok(());
        }
        let verdict = context.desired.verdicts.get(configuration);
        let jobs = verdict.map(|verdict| job_names(&verdict.cluster, jobs)).unwrap_or_default();
        let workload = verdict.and_then(|verdict| verdict.workload.as_deref());
        let uid = object.uid().unwrap_or_default();
        let request = self.active.entry(uid.clone()).or_insert_with(ActiveRequest::new);
        if Instant::now() < request.next_poll {
            return Ok(());
        }
        request.poll(&uid, (configuration, &jobs, naming), workload, context).await;
        let mut status = request.state.status(workload.map(|_| jobs.len()), Timestamp::now());
        let configurations = context.watched.configurations();
        if status.phase == Phase::Failed
            && let Some(found) = configurations.iter().find(|it| it.name_any() == configuration)
        {
            status.message =
                with_secret_hint(&found.spec, &status.message, &request.state.causes());
        }
        if before == Some(&status) {
            return Ok(());
        }
        let api: Api<K> = Api::namespaced(self.client.clone(), &self.namespace);
        let patch = json!({
            "apiVersion": K::api_version(&()), "kind": K::kind(&()), "status": status,
        });
        let how = PatchParams::apply(MANAGER).force();
        match api.patch_status(&object.name_any(), &how, &Patch::Apply(patch)).await {
            Ok(_) => Ok(()),
            Err(kube::Error::Api(answer)) if answer.code == 404 => Ok(()),
            Err(error) => Err(error),
        }
    }
}

/// Whether a request has finished and its TTL, in seconds, has expired.
fn is_expired(status: Option<&RunStatus>, ttl: Option<i64>) -> bool {
    let ended = status.filter(|it| it.phase.is_final()).and_then(|it| it.completion_time);
    let stays = ttl.map(SignedDuration::from_secs);
    ended.zip(stays).is_some_and(|(ended, stays)| Timestamp::now().duration_since(ended) >= stays)
}

struct RequestContext<'a> {
    watched: &'a WatchCache,
    desired: &'a DesiredState,
    statuses: &'a AgentStatuses,
    agents: &'a Agents,
}

/// Returns the names of the cluster's jobs that start with one of `prefixes`.
fn job_names(cluster: &Value, prefixes: &[&str]) -> Vec<String> {
    let cluster: Result<Cluster, _> = serde_json::from_value(cluster.clone());
    let jobs = cluster.ok().and_then(|cluster| jobs_of(&cluster).ok()).unwrap_or_default();
    let names = jobs.into_iter().map(|job| job.name);
    names.filter(|name| prefixes.iter().any(|prefixes| name.starts_with(prefixes))).collect()
}
