//! Describes why a pod or a Job has not finished starting or stopping.

use super::ObservedJob;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;

/// Whether a Job can try to connect to the pod.
pub(super) fn has_started(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_none()
        && pod.status.as_ref().is_some_and(|status| {
            status.pod_ip.is_some() && status.phase.as_deref() == Some("Running")
        })
}

/// Whether the kubelet reports the pod as ready.
pub(super) fn is_ready(pod: &Pod) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

/// Names the pod and its state.
pub(super) fn describe(pod: &Pod) -> String {
    obstacle(pod).unwrap_or_else(|| {
        let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
        format!("pod {} is {}", pod.name_any(), phase.unwrap_or("Pending").to_lowercase())
    })
}

/// Names the pod and the reason, if it is terminating, unschedulable or has a waiting container.
pub(super) fn obstacle(pod: &Pod) -> Option<String> {
    let name = pod.name_any();
    if pod.metadata.deletion_timestamp.is_some() {
        let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_ref());
        let node = node.map(|node| format!(" on node {node}")).unwrap_or_default();
        let finalizers = match pod.finalizers() {
            [] => String::new(),
            names => format!(" (finalizers: {})", names.join(", ")),
        };
        return Some(format!("pod {name} is terminating{node}{finalizers}"));
    }
    let status = pod.status.as_ref()?;
    let unscheduled = (status.conditions.iter().flatten())
        .filter(|condition| condition.type_ == "PodScheduled" && condition.status == "False")
        .map(|condition| (&condition.reason, &condition.message));
    let containers = status.init_container_statuses.iter().chain(&status.container_statuses);
    let waiting = (containers.flatten())
        .filter_map(|container| container.state.as_ref()?.waiting.as_ref())
        .map(|state| (&state.reason, &state.message));
    let (reason, message) = unscheduled.chain(waiting).next()?;
    let details: Vec<_> = reason.iter().chain(message).map(String::as_str).collect();
    Some(format!("pod {name} is waiting ({})", details.join(": ")))
}

/// Names an unfinished Job, and the state of its pod.
pub(super) fn describe_job(job: &ObservedJob) -> String {
    match job.pods.last() {
        Some(pod) => describe(pod),
        None => format!("Job {} has no pod (if this continues, check the Job's events)", job.name),
    }
}
