//! Progress of an on-demand backup or drill.
//!
//! A request is complete when every agent has a record of a run that started after the request was
//! created. Progress is derived only from these records, so an operator that restarts does not
//! trigger a second backup once the first is recorded.

use crate::agent_status::{AgentStatuses, ClusterReport};
use crate::report::{to_run, truncate_message};
use crate::resources::{Phase, RunStatus};
use k8s_openapi::jiff::Timestamp;

/// A job that must still be requested from an agent.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct JobTrigger {
    /// Node or pod name of the agent.
    pub agent: String,
    /// Name of the cluster.
    pub cluster: String,
    /// Name of the job.
    pub job: String,
}

/// An on-demand request for some jobs of one cluster.
#[derive(Clone, Copy, Debug)]
pub struct RunRequest<'a> {
    /// Name of the cluster.
    pub cluster: &'a str,
    /// Name of the workload whose agents back up the cluster.
    pub workload: Option<&'a str>,
    /// Names of the jobs to run. Empty if the configuration has no job of the requested kind.
    pub jobs: &'a [String],
    /// Creation time of the request. Earlier runs do not count.
    pub created: Timestamp,
}

/// Returns the status of a request, and the jobs that have not run yet.
#[must_use]
pub fn progress(request: RunRequest<'_>, statuses: &AgentStatuses) -> (RunStatus, Vec<JobTrigger>) {
    let waits = |message: &str| RunStatus { message: message.to_owned(), ..RunStatus::default() };
    let Some(group) = request.workload else {
        return (
            waits(
                "no agent runs this configuration; check the conditions of the \
                 EtcdBackupConfiguration",
            ),
            Vec::new(),
        );
    };
    if request.jobs.is_empty() {
        let message = "the EtcdBackupConfiguration defines no job of this kind".to_owned();
        let completion_time = Some(request.created);
        let phase = Phase::Failed;
        return (RunStatus { phase, message, completion_time, records: Vec::new() }, Vec::new());
    }
    let of_group = || statuses.iter().filter(|(_, agent)| agent.workload == group);
    // Agents that have not reported on the cluster may also have jobs to run.
    let unheard = of_group().filter(|(_, it)| !it.clusters.contains_key(request.cluster)).count();
    let clusters =
        of_group().filter_map(|(node, it)| Some((node, it.clusters.get(request.cluster)?)));
    let (mut records, mut asks, mut failed, mut ended) = (Vec::new(), Vec::new(), 0, None);
    for (node, cluster) in clusters {
        for job in request.jobs {
            let Some(record) = first_run_since(cluster, job, request.created) else {
                let (agent, cluster) = (node.clone(), request.cluster.to_owned());
                asks.push(JobTrigger { agent, cluster, job: job.clone() });
                continue;
            };
            failed += usize::from(!record.is_done());
            ended = ended.max(Some(record.ended));
            records.push(to_run(node, record));
        }
    }
    let all = records.len() + asks.len();
    let (phase, message) = match (all, asks.len(), failed) {
        (0, ..) => return (waits("waiting for the agents to respond"), Vec::new()),
        (_, 0, _) if unheard > 0 => {
            (Phase::Running, format!("waiting for {unheard} of the agents to respond"))
        }
        (_, 0, 0) => (Phase::Done, format!("{all} of {all} jobs done")),
        (_, 0, _) => {
            let why = records.iter().find_map(|record| record.reason.clone()).unwrap_or_default();
            (Phase::Failed, truncate_message(&format!("{failed} of {all} jobs failed: {why}")))
        }
        (_, left, _) => (Phase::Running, format!("{} of {all} jobs done", all - left)),
    };
    let completion_time = ended.filter(|_| phase.is_final());
    (RunStatus { phase, message, completion_time, records }, asks)
}

/// Returns the first run of `job` that started at or after `since`.
fn first_run_since<'a>(
    cluster: &'a ClusterReport,
    job: &str,
    since: Timestamp,
) -> Option<&'a crate::agent_status::JobRecord> {
    let runs = cluster.records.iter().filter(|it| it.job == job && it.began >= since);
    runs.min_by_key(|it| it.began)
}
