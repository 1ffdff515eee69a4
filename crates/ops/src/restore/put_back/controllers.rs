//! Asks the cluster under which names its controllers write.

use super::api::KubeClient;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use rekindle_browse::Controllers;
use rekindle_k8s::{Object, ObjectKey};
use rekindle_protocol::exit::Code;
use std::collections::{BTreeMap, BTreeSet};

/// The controllers that may have written the `current` objects. A user with few rights gets a warning.
pub(super) fn find(
    context: &Context,
    api: &KubeClient,
    current: &BTreeMap<ObjectKey, Object>,
) -> Result<Controllers, Failure> {
    let mut controllers = Controllers::default();
    match learn(&mut controllers, api, current) {
        Err(failure) if failure.code == Code::Failed => context.warn(format!(
            "the plan may mistake a change by an autoscaler or a controller for a change by a user: {}",
            failure.message
        )),
        result => result?,
    }
    Ok(controllers)
}

fn learn(
    controllers: &mut Controllers,
    api: &KubeClient,
    current: &BTreeMap<ObjectKey, Object>,
) -> Result<(), Failure> {
    let key = |resource: &str, namespace: &str, name: &str| ObjectKey {
        resource: resource.to_owned(),
        group: None,
        namespace: Some(namespace.to_owned()),
        name: name.to_owned(),
    };
    let scaled = current.values().filter(|object| controllers.have_scaled(object) == Some(false));
    for namespace in scaled.filter_map(Object::namespace).collect::<BTreeSet<_>>() {
        let autoscalers =
            api.list(&key("horizontalpodautoscalers", namespace, ""), "autoscaling/v1")?;
        autoscalers.iter().for_each(|autoscaler| controllers.learn(autoscaler));
    }
    let namespace = current.values().find_map(Object::namespace).unwrap_or("kube-system");
    if !current.is_empty()
        && let Some(bundle) =
            api.get(&key("configmaps", namespace, Controllers::CA_BUNDLE), "v1")?
    {
        controllers.learn(&bundle.value);
    }
    Ok(())
}
