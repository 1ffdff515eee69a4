//! Describes what the restore of a Kubernetes cluster means for the systems that keep running.

use crate::text::printable;
use rekindle_k8s::{Object, ObjectKey, Resource, has_finished, is_routine, is_transient};
use serde_json::Value;
use std::collections::BTreeMap;

/// Maximum number of objects that a line names.
const NAMES_SHOWN_MAX: usize = 10;
/// The fields that identify a volume in its storage system.
const VOLUME_HANDLES: [&str; 7] = [
    "/spec/csi/volumeHandle",
    "/spec/awsElasticBlockStore/volumeID",
    "/spec/gcePersistentDisk/pdName",
    "/spec/azureDisk/diskURI",
    "/spec/nfs/path",
    "/spec/local/path",
    "/spec/hostPath/path",
];

/// What happened to an object after the restore point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LaterChange {
    /// The restored cluster will lack it.
    Created,
    /// The restored cluster will have it again.
    Deleted,
    /// It will revert to an earlier version.
    Modified,
}

/// A changed object, with its value at the restore point or else its last one, if that is known.
type ChangedObject = (LaterChange, ObjectKey, Option<Object>);

/// The line that names an object, as its position and its text, and the object's detail.
fn classify((change, name, object): &ChangedObject) -> Option<((u8, &'static str), Option<&str>)> {
    use LaterChange::{Created, Deleted, Modified};
    let text = |pointer: &str| object.as_ref()?.value.pointer(pointer).and_then(Value::as_str);
    let handle = || VOLUME_HANDLES.into_iter().find_map(text);
    let is_balancer = text("/spec/type") == Some("LoadBalancer");
    let address = || {
        text("/status/loadBalancer/ingress/0/ip")
            .or(text("/status/loadBalancer/ingress/0/hostname"))
    };
    let was_finished = *change != Created && object.as_ref().is_some_and(has_finished);
    Some(match (name.resource.as_str(), change) {
        _ if name.is_custom() => return None,
        ("nodes", Created) => ((0, "Nodes that will be missing from the cluster"), None),
        ("nodes", Deleted) => ((1, "deleted Nodes that the cluster will list again"), None),
        ("persistentvolumes", Created) => (
            (
                2,
                "PersistentVolumes that will be missing in Kubernetes, although their storage \
                 may still exist",
            ),
            handle(),
        ),
        ("persistentvolumes", Deleted) => {
            ((3, "deleted volumes that Kubernetes will expect to exist"), handle())
        }
        ("services", Created) if is_balancer => {
            ((4, "load balancers that Kubernetes will no longer track"), address())
        }
        ("services", Deleted) if is_balancer => {
            ((5, "deleted load balancers that Kubernetes will expect to exist"), address())
        }
        ("jobs", _) if !was_finished => ((6, "Jobs that may run again"), None),
        ("secrets", Modified) => ((7, "Secrets that will revert"), None),
        ("secrets", Created) => ((8, "Secrets that will be missing"), None),
        _ => return None,
    })
}

/// Whether a change is more than the cluster's normal operation.
fn is_notable((change, name, _): &ChangedObject) -> bool {
    let is_heartbeat = name.resource == "nodes" && *change == LaterChange::Modified;
    !(is_transient(name) || is_routine(name) || is_heartbeat)
}

/// Whether an undo of the deletions would repair most of what has changed.
pub fn is_mostly_deleted(changes: &[ChangedObject]) -> bool {
    let notable = || changes.iter().filter(|change| is_notable(change));
    notable().filter(|(change, ..)| *change == LaterChange::Deleted).count() * 2 > notable().count()
}

/// The words that follow a number of objects of the resource `plural`, or of `keys`. The singular
/// of a custom resource is unknown.
pub fn resource_noun(count: usize, plural: &str) -> String {
    if count != 1 {
        return plural.to_owned();
    }
    if plural == "keys" {
        return "key".to_owned();
    }
    Resource::built_in()
        .chain(Resource::of_openshift())
        .find(|resource| resource.plural == plural)
        .map_or_else(|| format!("object of {plural}"), |resource| resource.singular)
}

/// One line for each kind of consequence, the most serious first.
pub fn describe_consequences(changes: &[ChangedObject]) -> Vec<String> {
    let mut named: BTreeMap<_, Vec<String>> = BTreeMap::new();
    let mut counted: BTreeMap<_, BTreeMap<String, usize>> = BTreeMap::new();
    for changed in changes {
        let (change, name, _) = changed;
        if let Some((line, detail)) = classify(changed) {
            let namespace = name.namespace.as_ref().map(|it| format!("{it}/")).unwrap_or_default();
            let detail = detail.map(|detail| format!(" ({detail})")).unwrap_or_default();
            named.entry(line).or_default().push(format!("{namespace}{}{detail}", name.name));
        } else if is_notable(changed) {
            let group = name.group.iter().filter(|_| name.is_custom());
            let kind = group.fold(name.resource.clone(), |kind, group| format!("{kind}.{group}"));
            *counted.entry((!name.is_custom(), *change)).or_default().entry(kind).or_default() += 1;
        }
    }
    let named = named.into_iter().map(|((_, title), names)| (title.to_owned(), names));
    let counted = counted.into_iter().map(|((is_built_in, change), kinds)| {
        let subject = if is_built_in { "Kubernetes objects" } else { "custom resources" };
        let action = match change {
            LaterChange::Created => "be missing",
            LaterChange::Deleted => "exist again",
            LaterChange::Modified => "revert to their older content",
        };
        let kinds = kinds
            .into_iter()
            .map(|(kind, count)| format!("{count} {}", resource_noun(count, &kind)));
        (format!("{subject} that will {action}"), kinds.collect::<Vec<_>>())
    });
    let line = |(title, names): (String, Vec<String>)| {
        let shown = names.iter().take(NAMES_SHOWN_MAX).map(String::as_str).collect::<Vec<_>>();
        let more = names.len() - shown.len();
        let more = if more == 0 { String::new() } else { format!(" and {more} more") };
        format!("{title}: {}{more}", printable(shown.join(", ").as_bytes()))
    };
    named.chain(counted).map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::LaterChange::{Created, Deleted, Modified};
    use super::*;
    use serde_json::json;

    fn changed(change: LaterChange, path: &str, kind: &str, value: Value) -> ChangedObject {
        let name = ObjectKey::parse(format!("/registry/{path}").as_bytes(), "/registry").unwrap();
        let object = Object { api_version: "v1".into(), kind: kind.into(), value, is_whole: true };
        (change, name, Some(object))
    }

    #[test]
    fn names_what_exists_outside_the_cluster_and_omits_churn() {
        let plain = |change, path| changed(change, path, "", json!({}));
        let balancer = json!({
            "spec": {"type": "LoadBalancer"},
            "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.7"}]}},
        });
        let done = json!({"status": {"conditions": [{"type": "Complete", "status": "True"}]}});
        let changes = [
            plain(Created, "events/shop/e"),
            plain(Deleted, "pods/shop/p"),
            plain(Modified, "minions/old"),
            plain(Created, "minions/new"),
            changed(
                Created,
                "persistentvolumes/v",
                "",
                json!({"spec": {"csi": {"volumeHandle": "vol-1"}}}),
            ),
            changed(Deleted, "services/specs/shop/web", "Service", balancer),
            changed(Deleted, "jobs/shop/finished", "Job", done),
            changed(Modified, "jobs/shop/billing", "Job", json!({})),
            plain(Modified, "secrets/shop/tls"),
            plain(Deleted, "shop.example/widgets/shop/w"),
        ];
        let want = [
            "Nodes that will be missing from the cluster: new",
            "PersistentVolumes that will be missing in Kubernetes, although their storage may still exist: v (vol-1)",
            "deleted load balancers that Kubernetes will expect to exist: shop/web (192.0.2.7)",
            "Jobs that may run again: shop/billing",
            "Secrets that will revert: shop/tls",
            "custom resources that will exist again: 1 object of widgets.shop.example",
        ];
        assert_eq!(describe_consequences(&changes), want);
        assert!(!is_mostly_deleted(&changes));
        assert!(is_mostly_deleted(&changes[5..]));
    }

    #[test]
    fn one_object_has_a_singular_noun() {
        let nouns = ["ingresses", "routes", "keys"].map(|plural| resource_noun(1, plural));
        assert_eq!(nouns, ["ingress", "route", "key"]);
        assert_eq!(resource_noun(2, "ingresses"), "ingresses");
    }
}
