//! Finds the updates that change an immutable field, and the steps that restore those objects.

use super::api::KubeClient;
use super::{PutBackOptions, format_object_key};
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use rekindle_browse::{ObjectAction, ObjectRestore, ObjectStep};
use rekindle_k8s::{Object, ObjectKey};
use rekindle_os::command::ShellCommand;
use std::collections::BTreeMap;

/// How the API server says that no update can change a field.
const MESSAGES: [&str; 6] = [
    "immutable",
    "cannot change",
    "may not change",
    "may not be changed",
    "can not be less",
    "Forbidden: updates to",
];
/// The resources whose deletion also deletes data or other objects.
const WITH_CONTENTS: [&str; 5] = [
    "customresourcedefinitions",
    "namespaces",
    "nodes",
    "persistentvolumeclaims",
    "persistentvolumes",
];

/// The objects whose update the API server rejects because of an immutable field.
pub(super) fn find<'a>(
    api: &KubeClient,
    request: &ObjectRestore<'_>,
    steps: &'a [ObjectStep],
    current: &BTreeMap<ObjectKey, Object>,
) -> Result<Vec<&'a ObjectKey>, Failure> {
    let mut found = Vec::new();
    for step in steps.iter().filter(|step| matches!(step.action, ObjectAction::Update(_))) {
        let Some(live) = current.get(&step.key) else { continue };
        let patch = request.patch(step, live, &BTreeMap::new());
        let message =
            api.validate(&step.key, &step.object.api_version, &patch)?.unwrap_or_default();
        // The message begins with the object's name.
        let (_, causes) = message.split_once(" is invalid").unwrap_or_default();
        found.extend(MESSAGES.iter().any(|it| causes.contains(it)).then_some(&step.key));
    }
    Ok(found)
}

/// The lines of the plan for one such object. `source` selects exactly the restore point.
pub(super) fn steps_text(
    context: &Context,
    options: &PutBackOptions,
    source: &str,
    key: &ObjectKey,
) -> String {
    let title =
        format!("  {} cannot be updated, because a field is immutable.", format_object_key(key));
    if WITH_CONTENTS.contains(&&*key.resource) {
        return format!(
            "{title} Do not delete it: that can delete data. Change its other fields with kubectl.\n"
        );
    }
    let select = |command: ShellCommand| {
        command
            .arg(key.kubectl_name())
            .optional_flag("--namespace", key.namespace.as_ref())
            .optional_flag("--kubeconfig", options.kubeconfig.as_ref().map(|path| path.display()))
            .optional_flag("--context", options.context.as_ref())
    };
    let mut delete = select(ShellCommand::new("kubectl").arg("delete"));
    let create = options
        .commands(context)
        .with_decoding(select(ShellCommand::rekindle("put-back").location(source)));
    let effect = match &*key.resource {
        _ if key.is_custom() => {
            " Its operator may then delete the resources that belong to it, including data."
        }
        "statefulsets" => {
            delete = delete.flag("--cascade", "orphan");
            " Its pods will keep running."
        }
        "jobs" | "pods" => " It will then run again.",
        "daemonsets" | "deployments" | "replicasets" => {
            " Its pods will stop until it is created again."
        }
        "clusterrolebindings" | "rolebindings" => {
            " Check first that your own access does not depend on it."
        }
        "services" => " It can lose its external address.",
        _ => "",
    };
    format!(
        "{title} To restore it as a whole, delete it and create it again.{effect}\n    {delete}\n    {create}\n"
    )
}
