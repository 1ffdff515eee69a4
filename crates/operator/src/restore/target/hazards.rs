//! Finds the settings of a StatefulSet that would undo or disturb a restore.

use super::EnvSources;
use super::launch::{self, Launch, variable_name};
use crate::resources::EtcdRestoreSpec;
use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetSpec};
use k8s_openapi::api::core::v1::{Container, Pod, PodTemplateSpec};
use kube::ResourceExt;
use rekindle_protocol::restore_job::SpecAdvice;

/// Switches that undo a restore: the flag, its effect, and the remedy.
const SWITCHES: [(&str, &str, &str); 3] = [
    (
        "disaster-recovery",
        "a pod that finds no quorum deletes its data and restores the chart's own snapshot",
        "set the chart value disasterRecovery.enabled to false",
    ),
    (
        "start-from-snapshot",
        "a pod that finds no data restores the chart's own snapshot",
        "set the chart value startFromSnapshot.enabled to false",
    ),
    (
        "force-new-cluster",
        "each member removes all others when it starts",
        "remove --force-new-cluster and its variable from the pod template",
    ),
];

/// Fails if stopping or starting the pods would destroy the old or the restored data.
pub(super) fn check(spec: &StatefulSetSpec, launches: &[Launch]) -> Result<(), String> {
    let retention = spec.persistent_volume_claim_retention_policy.as_ref();
    if retention.and_then(|policy| policy.when_scaled.as_deref()) == Some("Delete") {
        return Err("scaling to zero would delete the volumes: set the StatefulSet's \
                    persistentVolumeClaimRetentionPolicy.whenScaled to Retain"
            .to_owned());
    }
    for launch in launches {
        for (flag, effect, remedy) in SWITCHES {
            let name = variable_name(flag);
            match launch.is_on(flag) {
                Ok(false) => {}
                Ok(true) => {
                    return Err(format!("{name} would undo the restore: {effect}; {remedy}"));
                }
                Err(reason) => {
                    return Err(format!("{name} may undo the restore: {reason}; {remedy}"));
                }
            }
        }
    }
    Ok(())
}

/// Fails if a controller owns the StatefulSet. It would undo the scaling, and some controllers
/// take 0 replicas for a new cluster.
pub(super) fn check_owner(set: &StatefulSet) -> Result<(), String> {
    let Some(owner) = set.owner_references().iter().find(|it| it.controller == Some(true)) else {
        return Ok(());
    };
    let (kind, name, namespace) = (&owner.kind, &owner.name, set.namespace().unwrap_or_default());
    let pause = if owner.api_version.starts_with("druid.gardener.cloud/") {
        format!(
            "run `kubectl -n {namespace} annotate etcd {name} \
             druid.gardener.cloud/suspend-etcd-spec-reconcile=true \
             druid.gardener.cloud/disable-etcd-component-protection=true`"
        )
    } else {
        "scale its operator's Deployment to 0".to_owned()
    };
    Err(format!(
        "{kind} {name} owns the StatefulSet, and its controller would undo the scaling: {pause}, \
         and {}. Resume the controller when the restore has finished",
        SpecAdvice::OwnerPaused
    ))
}

/// Fails if the template has a hook that removes members.
pub(super) fn check_hook(container: &Container, launches: &[Launch]) -> Result<(), String> {
    if !launches.iter().any(|launch| removes_member(container, Some(launch))) {
        return Ok(());
    }
    Err(format!(
        "the preStop hook removes members from the cluster: scaling to zero would make a rollback \
         impossible. Remove the hook (in Bitnami's chart, set removeMemberOnContainerTermination to \
         false). If the hook's script is empty in your image, as in Milvus's, {}",
        SpecAdvice::AllowPreStopHook
    ))
}

/// Fails if an existing pod still has a hook that removes members, in the container `name`.
pub(super) fn check_pods(
    set: &StatefulSet,
    pods: &[Pod],
    name: &str,
    sources: &EnvSources,
) -> Result<(), String> {
    let ordinal_if_hooked = |pod| ordinal_if_hooked(set, pod, name, sources);
    // A rollout begins at the highest ordinal. A lower pod may return with the old template.
    let Some(ordinal) = pods.iter().filter_map(ordinal_if_hooked).max() else { return Ok(()) };
    let pod = format!("{}-{ordinal}", set.name_any());
    let namespace = set.namespace().unwrap_or_default();
    Err(format!(
        "the preStop hook of pod {pod} removes members from the cluster: the pod is from an older \
         template, and scaling to zero would make a rollback impossible. Wait until the pod is \
         replaced. If an unready pod stalls the rollout, run `kubectl -n {namespace} delete pod \
         {pod}`. That runs the hook, which removes this member if the cluster has quorum"
    ))
}

/// The ordinal of an existing pod, if its container `name` has a hook that removes its member.
pub(super) fn ordinal_if_hooked(
    set: &StatefulSet,
    pod: &Pod,
    name: &str,
    sources: &EnvSources,
) -> Option<i64> {
    let ordinal = pod.name_any().rsplit_once('-')?.1.parse().ok()?;
    let container = pod.spec.as_ref()?.containers.iter().find(|it| it.name == name)?;
    let template =
        &PodTemplateSpec { metadata: Some(pod.metadata.clone()), spec: pod.spec.clone() };
    let launch = Launch::read(&launch::Pod { set, template, container, ordinal }, sources);
    removes_member(container, launch.as_ref().ok()).then_some(ordinal)
}

/// Whether stopping the container removes its member. Bitnami's hook also leaves a log that makes
/// the next start delete the data directory.
pub(super) fn removes_member(container: &Container, launch: Option<&Launch>) -> bool {
    let hook = pre_stop_command(container).unwrap_or_default();
    (hook.contains("prestop") || hook.contains("member remove"))
        && launch.is_none_or(|launch| launch.is_on("disable-prestop") != Ok(true))
}

fn pre_stop_command(container: &Container) -> Option<String> {
    let hook = container.lifecycle.as_ref()?.pre_stop.as_ref()?;
    Some(hook.exec.as_ref()?.command.as_ref()?.join(" "))
}

/// Returns sentences about settings that may disturb the restore.
pub(super) fn warnings(launch: &Launch, spec: &EtcdRestoreSpec) -> Vec<String> {
    let mut warnings = Vec::new();
    let secret = launch.secret.as_ref().map(|name| format!("Secret {name} may set variables"));
    if let Some(reason) = launch.opaque.clone().or(secret) {
        warnings.push(format!(
            "Not all settings were checked, because {reason}. Make sure that no setting forces a new \
             cluster or restores a snapshot. If etcd has a separate WAL directory, create a new \
             EtcdRestore with spec.overrides.walDir."
        ));
    }
    let is_set = |flag: &&str| launch.text(flag) != Ok(None);
    let has_password = ["root-password", "root-password-file"].iter().any(is_set);
    if launch.is_bitnami && has_password && !spec.reset_root_password {
        warnings.push(
            "The users and passwords will be those of the backup. The pods become ready only if the \
             chart has the same root password as the backup."
                .to_owned(),
        );
    }
    warnings
}
