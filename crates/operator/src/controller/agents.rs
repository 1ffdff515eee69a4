//! Polls the agents for their status. Each agent has its own task, so a hung agent does not delay
//! the others.

use crate::desired::{AGENT, Access, PORT};
use crate::heard::{Agent, Cluster, Heard, Record};
use crate::progress::Ask;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use rekindle_agent::overview::ClusterView;
use reqwest::redirect::Policy;
use reqwest::{Certificate, Client, Method, RequestBuilder};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::AbortHandle;

/// Interval between two polls of an agent.
const ASKS_EVERY: Duration = Duration::from_secs(5);
/// Path prefix of the agents' HTTP API.
const API: &str = "/api/v1";
const ANSWERS_WITHIN: Duration = Duration::from_secs(10);
/// Maximum number of polls between two fetches of the job history, which the agent reads from disk.
const RECORDS_EVERY: u32 = 6;
/// Number of consecutive failed polls after which an agent counts as unreachable. This tolerates an
/// agent that is starting or busy.
const SILENT_AFTER: u32 = 3;
const RECORDS_MAX: usize = 20;

/// Polling tasks and last known status of all agent pods.
pub(super) struct Agents {
    heard: Arc<Mutex<Heard>>,
    followed: BTreeMap<String, Followed>,
    changed: Arc<Notify>,
}

struct Followed {
    door: Door,
    /// Credentials with which the polling task was started.
    access: Access,
    task: AbortHandle,
}

impl Drop for Followed {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// An authenticated HTTP client for one agent.
#[derive(Clone)]
pub(super) struct Door {
    address: IpAddr,
    token: String,
    client: Client,
}

impl Agents {
    pub(super) fn new(changed: Arc<Notify>) -> Self {
        Self { heard: Arc::default(), followed: BTreeMap::new(), changed }
    }

    /// Returns each agent's status as of its last poll.
    pub(super) fn heard(&self) -> Heard {
        lock(&self.heard).clone()
    }

    /// Returns the client of each agent, keyed by node or pod name.
    pub(super) fn doors(&self) -> BTreeMap<String, Door> {
        let doors = self.followed.iter().map(|(name, it)| (name.clone(), it.door.clone()));
        doors.collect()
    }

    /// Starts polling new pods, and stops polling pods that are gone.
    pub(super) fn follow(&mut self, pods: &[Arc<Pod>], access: &Access) {
        let mut there = BTreeMap::new();
        for pod in pods {
            let Some((address, group)) = place(pod) else { continue };
            there.insert(who(pod), (address, group));
        }
        self.followed.retain(|name, followed| {
            let is_it = |(address, _): &(IpAddr, String)| *address == followed.door.address;
            there.get(name).is_some_and(is_it) && followed.access == *access
        });
        lock(&self.heard).retain(|name, _| there.contains_key(name));
        for (name, (address, group)) in there {
            if self.followed.contains_key(&name) {
                continue;
            }
            let Some(door) = Door::new(address, access) else { continue };
            // Register the agent before its first response, so that on-demand requests wait for it.
            let begins = Agent { group: group.clone(), ..Agent::default() };
            lock(&self.heard).entry(name.clone()).or_insert(begins);
            let (heard, changed) = (Arc::clone(&self.heard), Arc::clone(&self.changed));
            let asking = ask_on(name.clone(), group, door.clone(), heard, changed);
            let task = tokio::spawn(asking).abort_handle();
            self.followed.insert(name, Followed { door, access: access.clone(), task });
        }
    }

    /// Requests an immediate job run from an agent. A job that is already running is not an error:
    /// the request is repeated later.
    pub(super) async fn ask(&self, ask: &Ask) -> Result<(), String> {
        let Some(Followed { door, .. }) = self.followed.get(&ask.agent) else {
            return Err(format!("agent {} is no longer running", ask.agent));
        };
        let path = format!("{API}/clusters/{}/runs?job={}", ask.cluster, ask.job);
        let answer = door.asks(Method::POST, &path).send().await;
        let answer = answer.map_err(|error| plain(&error))?;
        match answer.status().as_u16() {
            200..=299 | 409 => Ok(()),
            _ => Err(fault(answer).await),
        }
    }
}

fn lock(heard: &Mutex<Heard>) -> MutexGuard<'_, Heard> {
    heard.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns an agent's display name: the node name on the control plane, otherwise the pod name.
fn who(pod: &Pod) -> String {
    let spec = pod.spec.as_ref();
    let node = spec.filter(|it| it.host_network == Some(true)).and_then(|it| it.node_name.clone());
    node.unwrap_or_else(|| pod.name_any())
}

/// Returns the IP address and the workload name of a running agent pod.
fn place(pod: &Pod) -> Option<(IpAddr, String)> {
    let status = pod.status.as_ref()?;
    if pod.metadata.deletion_timestamp.is_some() || status.phase.as_deref() != Some("Running") {
        return None;
    }
    let group = pod.labels().get("app.kubernetes.io/instance")?.clone();
    Some((status.pod_ip.as_ref()?.parse().ok()?, group))
}

async fn ask_on(
    name: String,
    group: String,
    door: Door,
    heard: Arc<Mutex<Heard>>,
    changed: Arc<Notify>,
) {
    let (mut clusters, mut fails) = (BTreeMap::new(), 0);
    for round in 0_u32.. {
        let silent = door.look(&mut clusters, round).await.err();
        fails = if silent.is_some() { fails + 1 } else { 0 };
        let silent = silent.filter(|_| fails >= SILENT_AFTER);
        let agent = Agent { group: group.clone(), silent, clusters: clusters.clone() };
        let before = lock(&heard).insert(name.clone(), agent.clone());
        if before.as_ref() != Some(&agent) {
            changed.notify_one();
        }
        tokio::time::sleep(ASKS_EVERY).await;
    }
}

#[derive(Deserialize)]
struct Records {
    records: Vec<Record>,
}

#[derive(Deserialize)]
struct Points {
    spans: Vec<Span>,
}

#[derive(Deserialize)]
struct Span {
    from: Timestamp,
}

impl Door {
    fn new(address: IpAddr, access: &Access) -> Option<Self> {
        let certificate = Certificate::from_pem(access.get("tls.crt")?).ok()?;
        let client = Client::builder()
            .tls_certs_only([certificate])
            .resolve(AGENT, SocketAddr::new(address, PORT))
            .no_proxy()
            .redirect(Policy::none())
            .connect_timeout(ANSWERS_WITHIN)
            .timeout(ANSWERS_WITHIN)
            .build();
        let token = String::from_utf8(access.get("token")?.clone()).ok()?;
        Some(Self { address, token, client: client.ok()? })
    }

    /// Builds a request for `path` with the operator's bearer token.
    pub(super) fn asks(&self, method: Method, path: &str) -> RequestBuilder {
        let url = format!("https://{AGENT}:{PORT}{path}");
        self.client.request(method, url).bearer_auth(&self.token)
    }

    async fn get<T: DeserializeOwned>(&self, what: &str) -> Result<T, String> {
        let answer = self.asks(Method::GET, &format!("{API}/{what}")).send().await;
        let answer = answer.map_err(|error| plain(&error))?;
        if !answer.status().is_success() {
            return Err(fault(answer).await);
        }
        let body = answer.bytes().await.map_err(|error| plain(&error))?;
        serde_json::from_slice(&body)
            .map_err(|error| format!("cannot parse the agent's response: {error}"))
    }

    /// Refreshes the status of the agent's clusters. The job history is fetched only after a
    /// visible change, and periodically.
    async fn look(
        &self,
        clusters: &mut BTreeMap<String, Cluster>,
        round: u32,
    ) -> Result<(), String> {
        let views: Vec<ClusterView> = self.get("clusters").await?;
        clusters.retain(|name, _| views.iter().any(|view| view.name == *name));
        for (number, view) in views.into_iter().enumerate() {
            let name = view.name.clone();
            let is_new = clusters.get(&name).is_none_or(|old| has_news(&old.view, &view));
            // Spread the fetches for many clusters over different rounds.
            let is_due = (round.wrapping_add(number as u32)).is_multiple_of(RECORDS_EVERY);
            let cluster = clusters.entry(name.clone()).or_default();
            let has_archive =
                view.destinations.iter().any(|it| it.is_archive && it.newest.is_some());
            cluster.view = view;
            if !(is_new || is_due) {
                continue;
            }
            let records = format!("clusters/{name}/records?limit={RECORDS_MAX}");
            cluster.records = self.get::<Records>(&records).await?.records;
            if has_archive && is_due {
                // An archive that the agent has not listed yet reports no restore points.
                let points = self.get::<Points>(&format!("clusters/{name}/points?limit=1")).await;
                let oldest = points.ok().and_then(|it| it.spans.iter().map(|span| span.from).min());
                cluster.oldest = oldest.or(cluster.oldest);
            }
        }
        Ok(())
    }
}

/// Whether a job may have finished between two views. Progress of the change log does not count.
fn has_news(old: &ClusterView, new: &ClusterView) -> bool {
    let of_files = |view: &ClusterView| {
        let files = view.destinations.iter().filter(|it| !it.is_archive);
        files.map(|it| (it.newest.clone(), it.failure.clone())).collect::<Vec<_>>()
    };
    old.proofs != new.proofs || old.alarms != new.alarms || of_files(old) != of_files(new)
}

async fn fault(answer: reqwest::Response) -> String {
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

/// Returns the innermost cause of `error`, which is the most specific one.
pub(super) fn plain(error: &reqwest::Error) -> String {
    let mut cause: &dyn std::error::Error = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    cause.to_string()
}
