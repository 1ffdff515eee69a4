//! Selects Kubernetes objects as kubectl does: by name, by label or by kind.

use crate::key_filter::KeyFilter;
use crate::labels::LabelSelector;
use rekindle_k8s::{Decoder, Object, ObjectKey, Resource};
use std::collections::BTreeSet;

/// The namespaces that a selection covers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Namespaces {
    /// All namespaces, and cluster-scoped objects.
    All,
    /// A single namespace.
    One(String),
}

/// One or all objects of a resource type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// The resource type.
    pub resource: Resource,
    /// Name of the object, or `None` for all objects of the type.
    pub name: Option<String>,
}

impl Target {
    /// Whether an object has this type and, if the target has one, this name.
    pub fn matches(&self, object: &ObjectKey) -> bool {
        self.resource.plural == object.resource
            && self.resource.group == object.group
            && self.name.as_ref().is_none_or(|name| *name == object.name)
    }
}

/// A selection of Kubernetes objects.
#[derive(Clone, Debug)]
pub struct Selection {
    /// Decoder for the cluster's keys and values.
    pub decoder: Decoder,
    /// The selected resources and names. If empty, all resource types are selected.
    pub targets: Vec<Target>,
    /// The selected namespaces. A cluster-scoped object matches only if its resource is a target or
    /// all namespaces are selected.
    pub namespaces: Namespaces,
    /// Label selector that the objects must match.
    pub labels: LabelSelector,
}

impl Selection {
    /// Returns the keys that must be read to evaluate the selection.
    pub fn key_filter(&self) -> KeyFilter {
        let prefix = self.decoder.prefix();
        if self.targets.is_empty() {
            let prefixes = [prefix].into_iter().chain(self.decoder.openshift_prefix());
            return KeyFilter::Prefixes(prefixes.map(|it| format!("{it}/").into_bytes()).collect());
        }
        let namespace = match &self.namespaces {
            Namespaces::All => None,
            Namespaces::One(namespace) => Some(namespace.as_str()),
        };
        let below = |target: &Target| target.resource.key_prefix(prefix, namespace);
        let key = |target: &Target| {
            let is_known = namespace.is_some() || !target.resource.namespaced;
            let name = target.name.as_ref().filter(|_| is_known)?;
            Some((below(target) + name).into_bytes())
        };
        let keys: Option<BTreeSet<_>> = self.targets.iter().map(key).collect();
        match keys {
            Some(keys) => KeyFilter::Keys(keys),
            None => {
                KeyFilter::Prefixes(self.targets.iter().map(|it| below(it).into_bytes()).collect())
            }
        }
    }

    /// Returns the object identity in `key`, if its resource, namespace and name match the
    /// selection.
    pub fn match_key(&self, key: &[u8]) -> Option<ObjectKey> {
        let object = self.decoder.key(key)?;
        let in_namespace = match (&self.namespaces, &object.namespace) {
            (Namespaces::All, _) => true,
            (Namespaces::One(wanted), Some(own)) => own == wanted,
            (Namespaces::One(_), None) => !self.targets.is_empty(),
        };
        let is_meant = in_namespace
            && (self.targets.is_empty() || self.targets.iter().any(|it| it.matches(&object)));
        is_meant.then_some(object)
    }

    /// Whether an object with a matching key also matches the label selector. An undecodable object
    /// (`None`) matches only an empty selector.
    pub fn matches_labels(&self, object: Option<&Object>) -> bool {
        object.map_or(self.labels.is_empty(), |object| self.labels.matches(object))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(name: &str) -> Target {
        let (kind, name) = name.split_once('/').map_or((name, None), |(a, b)| (a, Some(b)));
        let resource = Resource::built_in().find(|resource| resource.is_called(kind)).unwrap();
        Target { resource, name: name.map(str::to_owned) }
    }

    #[track_caller]
    fn check(targets: &[&str], namespace: Option<&str>, wanted: &str, keys: &[&str]) {
        let selection = Selection {
            decoder: Decoder::default(),
            targets: targets.iter().map(|it| target(it)).collect(),
            namespaces: namespace.map_or(Namespaces::All, |it| Namespaces::One(it.to_owned())),
            labels: LabelSelector::default(),
        };
        let text = |keys: Vec<Vec<u8>>| String::from_utf8(keys.join(&b' ')).unwrap();
        let got = match selection.key_filter() {
            KeyFilter::Keys(keys) => format!("= {}", text(keys.into_iter().collect())),
            KeyFilter::Prefixes(prefixes) => text(prefixes),
        };
        assert_eq!(got, wanted);
        let all = [
            "/registry/deployments/shop/web",
            "/registry/deployments/bank/web",
            "/registry/services/specs/shop/web",
            "/registry/minions/one",
            "/registry/shop.example/widgets/shop/w",
            "/registry/health",
        ];
        let found = all.iter().filter(|key| {
            let key = key.as_bytes();
            selection.key_filter().matches(key) && selection.match_key(key).is_some()
        });
        assert_eq!(found.copied().collect::<Vec<_>>(), keys);
    }

    #[test]
    fn selects_by_resource_name_and_namespace() {
        let (web, bank) = ("/registry/deployments/shop/web", "/registry/deployments/bank/web");
        let (service, node) = ("/registry/services/specs/shop/web", "/registry/minions/one");
        let widget = "/registry/shop.example/widgets/shop/w";
        check(&["deploy/web"], Some("shop"), &format!("= {web}"), &[web]);
        check(&["deploy/web"], None, "/registry/deployments/", &[web, bank]);
        check(&["deploy/api"], None, "/registry/deployments/", &[]);
        let both = "/registry/deployments/shop/ /registry/services/specs/shop/";
        check(&["deploy", "svc"], Some("shop"), both, &[web, service]);
        check(&["no/one"], Some("shop"), &format!("= {node}"), &[node]);
        check(&[], Some("shop"), "/registry/ /openshift.io/", &[web, service, widget]);
        check(&[], None, "/registry/ /openshift.io/", &[web, bank, service, node, widget]);
    }
}
