//! Finds the settings of a StatefulSet that would disturb the replacement of one member.

use super::EnvSources;
use super::hazards::{ordinal_if_hooked, removes_member};
use super::launch::Launch;
use crate::resources::EtcdRestoreSpec;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Container, Pod};
use kube::ResourceExt;
use rekindle_protocol::restore_job::SpecAdvice;

/// Returns the index of the pod `name`.
pub(super) fn find(launches: &[Launch], name: &str) -> Result<usize, String> {
    launches.iter().position(|launch| launch.pod == name).ok_or_else(|| {
        let pods: Vec<_> = launches.iter().map(|launch| &*launch.pod).collect();
        format!("{name} is not a pod of the StatefulSet: name one of {}", pods.join(", "))
    })
}

/// Fails if a stop or a start of the pod would change the membership. Returns warnings.
pub(super) fn check(
    set: &StatefulSet,
    pods: &[Pod],
    container: &Container,
    launch: &Launch,
    spec: &EtcdRestoreSpec,
    sources: &EnvSources,
) -> Result<Vec<String>, String> {
    if launch.is_on("force-new-cluster") != Ok(false) {
        return Err("etcd may have --force-new-cluster, with which the new member would start a \
                    cluster of its own: remove that flag and its variable from the pod template"
            .to_owned());
    }
    let existing = pods.iter().find(|pod| pod.name_any() == launch.pod);
    let is_hooked = removes_member(container, Some(launch))
        || existing
            .is_some_and(|pod| ordinal_if_hooked(set, pod, &container.name, sources).is_some());
    if is_hooked && !spec.allow_pre_stop_hook {
        return Err(format!(
            "the preStop hook of pod {} removes its member from the cluster, and would disturb the \
             replacement. Remove the hook (in Bitnami's chart, set \
             removeMemberOnContainerTermination to false), and delete that pod if it still has the \
             hook. If the hook's script is empty in your image, as in Milvus's, {}",
            launch.pod,
            SpecAdvice::AllowPreStopHook
        ));
    }
    let secret = launch.secret.as_ref().map(|name| format!("Secret {name} may set variables"));
    let unchecked = launch.opaque.clone().or(secret).map(|reason| {
        format!(
            "Not all settings were checked, because {reason}. Make sure that no setting forces a \
             new cluster. If etcd has a separate WAL directory, create a new EtcdRestore with \
             spec.overrides.walDir."
        )
    });
    let owner = set.owner_references().iter().find(|owner| owner.controller == Some(true));
    let owned = owner.filter(|_| !spec.owner_paused).map(|owner| {
        format!(
            "{} {} owns the StatefulSet. Pause its controller if that adds or removes members.",
            owner.kind, owner.name
        )
    });
    Ok(unchecked.into_iter().chain(owned).collect())
}
