//! Tells the field managers of controllers from those of users and their tools.
//!
//! A manager has the name of its program, and a distribution such as k3s runs all controllers in one program.
//! A controller is therefore recognised by what it writes.

use super::managers::{entries, name_of};
use rekindle_k8s::Object;
use serde_json::Value;
use std::collections::BTreeSet;

/// The programs of upstream Kubernetes.
const UPSTREAM: [&str; 4] =
    ["kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubelet"];

/// The managers that are known to be controllers. They react to the changes of users.
#[derive(Clone, Debug, Default)]
pub struct Controllers(BTreeSet<String>);

impl Controllers {
    /// The ConfigMap that the controller manager writes to every namespace.
    pub const CA_BUNDLE: &str = "kube-root-ca.crt";

    /// Adds the managers that have written the status of `object`, or the data of [`Self::CA_BUNDLE`].
    pub fn learn(&mut self, object: &Value) {
        let is_bundle =
            object.pointer("/metadata/name").is_some_and(|name| name == Self::CA_BUNDLE);
        let is_evidence = |entry: &&Value| {
            entry["subresource"] == "status"
                || (is_bundle && entry.pointer("/fieldsV1/f:data").is_some())
        };
        let names = entries(object).iter().filter(is_evidence).map(name_of);
        // An administrator can edit a status too.
        self.0.extend(names.filter(|name| !name.starts_with("kubectl")).map(str::to_owned));
    }

    /// These controllers, and those of `object` itself.
    pub(super) fn with_those_of(&self, object: &Object) -> Self {
        let mut all = self.clone();
        all.learn(&object.value);
        all
    }

    /// Whether an entry of `managedFields` is that of a controller.
    pub(super) fn has(&self, entry: &Value) -> bool {
        let name = name_of(entry);
        UPSTREAM.contains(&name) || self.0.contains(name) || entry["subresource"] == "status"
    }

    /// Whether a controller has set the replica count of `object`. `None` if it was not scaled.
    pub fn have_scaled(&self, object: &Object) -> Option<bool> {
        let scales = entries(&object.value).iter().filter(|entry| entry["subresource"] == "scale");
        scales.map(|entry| self.with_those_of(object).has(entry)).max()
    }
}
