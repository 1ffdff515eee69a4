//! Polls the agents for their status. Each agent has its own task, so a hung agent does not delay
//! the others.

use crate::agent_status::{AgentStatus, AgentStatuses, ClusterReport, JobRecord};
use crate::desired::Access;
use crate::progress::AgentProgress;
use crate::settings::{AGENT, PORT};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use parking_lot::Mutex;
use rekindle_agent::monitor::overview::ClusterView;
use rekindle_net::proxy::Proxies;
use rekindle_net::tls::{Authorities, Verifier};
use rekindle_os::text::root_cause;
use reqwest::redirect::Policy;
use reqwest::{Client, Method, RequestBuilder};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::AbortHandle;

/// Interval between two polls of an agent.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Path prefix of the agents' HTTP API.
const API_PREFIX: &str = "/api/v1";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of polls between two fetches of the job history, which the agent reads from disk.
const POLLS_PER_HISTORY_FETCH: u32 = 6;
/// Number of consecutive failed polls after which an agent counts as unreachable. This tolerates an
/// agent that is starting or busy.
const FAILURE_THRESHOLD: u32 = 3;
const RECORDS_MAX: usize = 20;

/// Polling tasks and last known status of all agent pods.
pub(super) struct Agents {
    statuses: Arc<Mutex<AgentStatuses>>,
    pollers: BTreeMap<String, Poller>,
    changed: Arc<Notify>,
}

struct Poller {
    client: AgentClient,
    /// Credentials with which the polling task was started.
    access: Access,
    task: AbortHandle,
}

impl Drop for Poller {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// An authenticated HTTP client for one agent.
#[derive(Clone)]
pub(super) struct AgentClient {
    address: IpAddr,
    token: String,
    client: Client,
}

impl Agents {
    pub(super) fn new(changed: Arc<Notify>) -> Self {
        Self { statuses: Arc::default(), pollers: BTreeMap::new(), changed }
    }

    /// Returns each agent's status as of its last poll.
    pub(super) fn statuses(&self) -> AgentStatuses {
        self.statuses.lock().clone()
    }

    /// Returns the client of each agent, keyed by node or pod name.
    pub(super) fn clients(&self) -> BTreeMap<String, AgentClient> {
        let doors = self.pollers.iter().map(|(name, it)| (name.clone(), it.client.clone()));
        doors.collect()
    }

    /// Starts polling new pods, and stops polling pods that are gone.
    pub(super) fn sync_pollers(&mut self, pods: &[Arc<Pod>], access: &Access) {
        let mut running = BTreeMap::new();
        for pod in pods {
            let Some((address, group)) = pod_address(pod) else { continue };
            running.insert(agent_name(pod), (address, group));
        }
        self.pollers.retain(|name, followed| {
            let is_it = |(address, _): &(IpAddr, String)| *address == followed.client.address;
            running.get(name).is_some_and(is_it) && followed.access == *access
        });
        self.statuses.lock().retain(|name, _| running.contains_key(name));
        for (name, (address, group)) in running {
            if self.pollers.contains_key(&name) {
                continue;
            }
            let Some(door) = AgentClient::new(address, access) else { continue };
            // Register the agent before its first response, so that on-demand requests wait for it.
            let begins = AgentStatus { workload: group.clone(), ..AgentStatus::default() };
            self.statuses.lock().entry(name.clone()).or_insert(begins);
            let (statuses, changed) = (Arc::clone(&self.statuses), Arc::clone(&self.changed));
            let asking = poll_agent(name.clone(), group, door.clone(), statuses, changed);
            let task = tokio::spawn(asking).abort_handle();
            self.pollers.insert(name, Poller { client: door, access: access.clone(), task });
        }
    }

    /// Asks an agent to run `jobs` of `cluster` once for the request `id`, and returns its
    /// progress. The call can be repeated.
    pub(super) async fn poll_request(
        &self,
        agent: &str,
        cluster: &str,
        id: &str,
        (jobs, naming): (&[String], &str),
    ) -> Result<AgentProgress, String> {
        let Some(Poller { client, .. }) = self.pollers.get(agent) else {
            return Err("the agent is no longer running".to_owned());
        };
        let path = format!("clusters/{cluster}/requests?id={id}&jobs={}{naming}", jobs.join(","));
        client.call(Method::POST, &path).await
    }

    /// Causes a reconciliation after `delay`.
    pub(super) fn reconcile_after(&self, delay: Duration) {
        let changed = Arc::clone(&self.changed);
        tokio::spawn(async move {
            tokio::time::sleep(delay).await;
            changed.notify_one();
        });
    }
}

/// Returns an agent's display name: the node name on the control plane, otherwise the pod name.
fn agent_name(pod: &Pod) -> String {
    let spec = pod.spec.as_ref();
    let node = spec.filter(|it| it.host_network == Some(true)).and_then(|it| it.node_name.clone());
    node.unwrap_or_else(|| pod.name_any())
}

/// Returns the IP address and the workload name of a running agent pod.
fn pod_address(pod: &Pod) -> Option<(IpAddr, String)> {
    let status = pod.status.as_ref()?;
    if pod.metadata.deletion_timestamp.is_some() || status.phase.as_deref() != Some("Running") {
        return None;
    }
    let group = pod.labels().get("app.kubernetes.io/instance")?.clone();
    Some((status.pod_ip.as_ref()?.parse().ok()?, group))
}

async fn poll_agent(
    name: String,
    group: String,
    door: AgentClient,
    statuses: Arc<Mutex<AgentStatuses>>,
    changed: Arc<Notify>,
) {
    let (mut clusters, mut fails) = (BTreeMap::new(), 0);
    for round in 0_u32.. {
        let silent = door.refresh(&mut clusters, round).await.err();
        fails = if silent.is_some() { fails + 1 } else { 0 };
        let silent = silent.filter(|_| fails >= FAILURE_THRESHOLD);
        let agent =
            AgentStatus { workload: group.clone(), poll_error: silent, clusters: clusters.clone() };
        let before = statuses.lock().insert(name.clone(), agent.clone());
        if before.as_ref() != Some(&agent) {
            changed.notify_one();
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[derive(Deserialize)]
struct RecordsResponse {
    records: Vec<JobRecord>,
}

#[derive(Deserialize)]
struct PointsResponse {
    spans: Vec<Span>,
}

#[derive(Deserialize)]
struct Span {
    from: Timestamp,
}

impl AgentClient {
    fn new(address: IpAddr, access: &Access) -> Option<Self> {
        let authorities = Authorities::only(access.get("tls.crt")?.clone().into()).ok()?;
        let client = rekindle_net::http_client(Verifier::new(authorities), Proxies::default())
            .resolve(AGENT, SocketAddr::new(address, PORT))
            .redirect(Policy::none())
            .connect_timeout(REQUEST_TIMEOUT)
            .timeout(REQUEST_TIMEOUT)
            .build();
        let token = String::from_utf8(access.get("token")?.clone()).ok()?;
        Some(Self { address, token, client: client.ok()? })
    }

    /// Builds a request for `path` with the operator's bearer token.
    pub(super) fn request(&self, method: Method, path: &str) -> RequestBuilder {
        let url = format!("https://{AGENT}:{PORT}{path}");
        self.client.request(method, url).bearer_auth(&self.token)
    }

    async fn get<T: DeserializeOwned>(&self, what: &str) -> Result<T, String> {
        self.call(Method::GET, what).await
    }

    async fn call<T: DeserializeOwned>(&self, method: Method, what: &str) -> Result<T, String> {
        let answer = self.request(method, &format!("{API_PREFIX}/{what}")).send().await;
        let answer = answer.map_err(|error| root_cause(&error))?;
        if !answer.status().is_success() {
            return Err(response_error(answer).await);
        }
        let body = answer.bytes().await.map_err(|error| root_cause(&error))?;
        serde_json::from_slice(&body)
            .map_err(|error| format!("cannot parse the agent's response: {error}"))
    }

    /// Refreshes the status of the agent's clusters. The job history is fetched only after a
    /// visible change, and periodically.
    async fn refresh(
        &self,
        clusters: &mut BTreeMap<String, ClusterReport>,
        round: u32,
    ) -> Result<(), String> {
        let views: Vec<ClusterView> = self.get("clusters").await?;
        clusters.retain(|name, _| views.iter().any(|view| view.name == *name));
        for (number, view) in views.into_iter().enumerate() {
            let name = view.name.clone();
            let is_new =
                clusters.get(&name).is_none_or(|old| may_have_new_records(&old.view, &view));
            // Spread the fetches for many clusters over different rounds.
            let is_due =
                (round.wrapping_add(number as u32)).is_multiple_of(POLLS_PER_HISTORY_FETCH);
            let cluster = clusters.entry(name.clone()).or_default();
            let has_archive =
                view.destinations.iter().any(|it| it.is_archive && it.newest.is_some());
            cluster.view = view;
            if !(is_new || is_due) {
                continue;
            }
            let records = format!("clusters/{name}/records?limit={RECORDS_MAX}");
            cluster.records = self.get::<RecordsResponse>(&records).await?.records;
            if has_archive && is_due {
                // An archive that the agent has not listed yet reports no restore points.
                let points =
                    self.get::<PointsResponse>(&format!("clusters/{name}/points?limit=1")).await;
                let oldest = points.ok().and_then(|it| it.spans.iter().map(|span| span.from).min());
                cluster.oldest_point = oldest.or(cluster.oldest_point);
            }
        }
        Ok(())
    }
}

/// Whether a job may have finished between two views. Progress of the change log does not count.
fn may_have_new_records(old: &ClusterView, new: &ClusterView) -> bool {
    let of_files = |view: &ClusterView| {
        let files = view.destinations.iter().filter(|it| !it.is_archive);
        files.map(|it| (it.newest.clone(), it.failure.clone())).collect::<Vec<_>>()
    };
    old.proofs != new.proofs || old.alarms != new.alarms || of_files(old) != of_files(new)
}

async fn response_error(answer: reqwest::Response) -> String {
    #[derive(Deserialize)]
    struct Fault {
        error: String,
    }
    let status = answer.status();
    let body = answer.bytes().await.unwrap_or_default();
    match serde_json::from_slice::<Fault>(&body) {
        Ok(fault) => fault.error,
        Err(_) => format!("the agent returned HTTP status {status}"),
    }
}
