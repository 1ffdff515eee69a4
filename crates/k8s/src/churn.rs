//! The objects that come and go in the normal operation of a cluster.

use crate::ObjectKey;

/// Resources whose objects Kubernetes deletes in normal operation, or only after another object.
const ROUTINE: [&str; 18] = [
    "certificaterequests",
    "certificatesigningrequests",
    "ciliumendpoints",
    "ciliumidentities",
    "controllerrevisions",
    "csistoragecapacities",
    "endpoints",
    "endpointslices",
    "ipaddresses",
    "jobs",
    "persistentvolumes",
    "podcertificaterequests",
    "pods",
    "policyreports",
    "replicasets",
    "resourceclaims",
    "resourceslices",
    "volumeattachments",
];

/// Whether objects of this resource are deleted in normal operation.
#[must_use]
pub fn is_routine(name: &ObjectKey) -> bool {
    ROUTINE.contains(&name.resource.as_str())
}

/// Whether an object is short-lived, so that its deletion is never undone.
#[must_use]
pub fn is_transient(name: &ObjectKey) -> bool {
    let is_built_in = name.group.as_deref().is_none_or(|group| group.ends_with(".k8s.io"));
    is_built_in && ["events", "leases", "leasecandidates"].contains(&name.resource.as_str())
}
