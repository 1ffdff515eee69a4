//! Reads the progress and the outcome of a restore's Job from its status and its pods.

use super::machine::{Activity, ObservedJob};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{ContainerState, Pod};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use rekindle_protocol::restore_job::Outcome;

/// A pod that has not started within this time is not about to start.
const START_TIME: SignedDuration = SignedDuration::from_secs(30);

/// Describes the Job `name` with these pods. `job` is `None` if only its pods are left.
pub fn observe(name: String, job: Option<&Job>, pods: Vec<Pod>, now: Timestamp) -> ObservedJob {
    let status = job.and_then(|job| job.status.clone()).unwrap_or_default();
    let ended = status.failed.unwrap_or(0) + status.succeeded.unwrap_or(0);
    let has_lost_pod = usize::try_from(ended).is_ok_and(|ended| ended > pods.len())
        && job.is_some_and(|job| job.metadata.deletion_timestamp.is_none());
    let activity = if has_lost_pod || pods.iter().any(has_started) {
        Activity::Started
    } else if pods.iter().any(|pod| is_starting(pod, now)) {
        Activity::Starting
    } else {
        Activity::Idle
    };
    let is_running =
        |pod: &Pod| pod_phase(pod) == "Running" && pod.metadata.deletion_timestamp.is_none();
    let deadline = job.filter(|_| pods.iter().any(is_running)).and_then(|job| {
        let seconds = job.spec.as_ref()?.active_deadline_seconds?;
        job.creation_timestamp()?.0.checked_add(SignedDuration::from_secs(seconds)).ok()
    });
    let ends = pods.iter().flat_map(states).filter_map(|state| state.terminated.as_ref());
    let busy_until = ends.filter_map(|end| Some(end.finished_at.as_ref()?.0)).chain(deadline).max();
    ObservedJob {
        name,
        outcome: job.and_then(|job| outcome(job, &pods)),
        pods,
        activity,
        busy_until,
    }
}

fn states(pod: &Pod) -> impl Iterator<Item = &ContainerState> {
    let containers =
        pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
    containers.filter_map(|container| container.state.as_ref())
}

/// Whether the pod has run. The kubelet also reports a pod that was deleted before as failed.
fn has_started(pod: &Pod) -> bool {
    let was_never_created = |state: &ContainerState| {
        state.terminated.as_ref().is_some_and(|end| end.started_at.is_none())
    };
    let is_cancelled = pod.metadata.deletion_timestamp.is_some()
        && pod_phase(pod) == "Failed"
        && states(pod).all(was_never_created);
    pod_phase(pod) != "Pending" && !is_cancelled
}

/// Whether the pod is new on a node, and nothing is known to keep it from starting.
fn is_starting(pod: &Pod, now: Timestamp) -> bool {
    let mut reasons = states(pod).filter_map(|state| state.waiting.as_ref()?.reason.as_deref());
    pod_phase(pod) == "Pending"
        && pod.spec.as_ref().is_some_and(|spec| spec.node_name.is_some())
        && pod.creation_timestamp().is_none_or(|at| now.duration_since(at.0) < START_TIME)
        && reasons.all(|reason| ["ContainerCreating", "PodInitializing"].contains(&reason))
}

/// Returns the phase of a pod, such as `Pending`.
pub fn pod_phase(pod: &Pod) -> &str {
    pod.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or("Pending")
}

/// Returns the outcome of a Job with these pods, or `None` as long as a pod runs or may start.
pub fn outcome(job: &Job, pods: &[Pod]) -> Option<Outcome> {
    if pods.iter().any(|pod| !matches!(pod_phase(pod), "Succeeded" | "Failed")) {
        return None;
    }
    let name = job.name_any();
    if let Some(pod) = pods.iter().find(|pod| pod_phase(pod) == "Succeeded") {
        let text = termination(pod).and_then(|(_, message)| message).unwrap_or_default();
        return Some(serde_json::from_str(text).unwrap_or_else(|error| Outcome::Failed {
            message: format!("cannot read the result of Job {name}: {error}"),
        }));
    }
    let mut conditions = job.status.as_ref()?.conditions.iter().flatten();
    let end =
        conditions.find(|it| it.status == "True" && matches!(&*it.type_, "Complete" | "Failed"))?;
    let reason = match &*end.type_ {
        "Complete" => "its pod was deleted",
        _ => end.message.as_deref().unwrap_or("it failed"),
    };
    let last = pods.iter().max_by_key(|pod| pod.creation_timestamp()).and_then(termination);
    let detail = last.map(|(reason, log)| {
        let line = log.and_then(|log| log.lines().rfind(|line| !line.trim().is_empty()));
        format!("; last pod: {reason}{}", line.map(|line| format!(": {line}")).unwrap_or_default())
    });
    let detail = detail.unwrap_or_default();
    Some(Outcome::Failed {
        message: format!("Job {name} ended without a result: {reason}{detail}"),
    })
}

/// Returns the reason and the message with which the Job's container ended.
fn termination(pod: &Pod) -> Option<(&str, Option<&str>)> {
    let mut containers = pod.status.as_ref()?.container_statuses.iter().flatten();
    let ended = containers.find(|it| it.name == "restore")?.state.as_ref()?.terminated.as_ref()?;
    Some((ended.reason.as_deref().unwrap_or("Error"), ended.message.as_deref()))
}
