//! Kubernetes resources: their names in the API and in kubectl, and their paths in etcd.

use crate::{Object, Owner};
use std::sync::LazyLock;

/// A resource, built in or custom.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resource {
    /// The plural name, such as `deployments`.
    pub plural: String,
    /// The singular name, such as `deployment`.
    pub singular: String,
    /// The short names, such as `deploy`.
    pub short_names: Vec<String>,
    /// The kind, such as `Deployment`.
    pub kind: String,
    /// The API group; `None` for the core group.
    pub group: Option<String>,
    /// Whether the resource is namespaced.
    pub namespaced: bool,
    /// The path of its keys under the etcd prefix, such as `deployments` or `services/specs`. A path
    /// that starts with a slash has a prefix of its own.
    pub path: String,
}

/// The tables of built-in resources. The columns are the plural, the short names, the kind, the
/// group and the path (`=` if it equals the plural). The singular is the kind in lower case.
const NAMESPACED: &str = include_str!("resources/namespaced.txt");
const CLUSTER_SCOPED: &str = include_str!("resources/cluster.txt");
const OPENSHIFT: &str = include_str!("resources/openshift.txt");

pub(crate) static BUILT_IN: LazyLock<Vec<Resource>> =
    LazyLock::new(|| Resource::built_in().collect());

impl Resource {
    /// All built-in resources, including those that only some Kubernetes versions have.
    pub fn built_in() -> impl Iterator<Item = Self> {
        let rows = |text: &'static str, namespaced| {
            text.lines().filter_map(move |line| Self::of_row(line, namespaced))
        };
        rows(NAMESPACED, true).chain(rows(CLUSTER_SCOPED, false))
    }

    /// The common resources of OpenShift's own API server. Their keys do not show their API groups.
    pub fn of_openshift() -> impl Iterator<Item = Self> {
        OPENSHIFT.lines().filter_map(|line| Self::of_row(line, true))
    }

    fn of_row(line: &str, namespaced: bool) -> Option<Self> {
        let mut words = line.split(' ');
        let (plural, short, kind) = (words.next()?, words.next()?, words.next()?);
        let (group, path) = (words.next()?, words.next()?);
        let short_names = short.split(',').filter(|name| *name != "-");
        Some(Self {
            plural: plural.to_owned(),
            singular: kind.to_lowercase(),
            short_names: short_names.map(str::to_owned).collect(),
            kind: kind.to_owned(),
            group: (group != "-").then(|| group.to_owned()),
            namespaced,
            path: if path == "=" { plural } else { path }.to_owned(),
        })
    }

    /// The custom resource that a CustomResourceDefinition defines.
    pub fn of_definition(definition: &Object) -> Option<Self> {
        if definition.kind != "CustomResourceDefinition" {
            return None;
        }
        let spec = definition.value.get("spec")?;
        let text = |value: Option<&serde_json::Value>| Some(value?.as_str()?.to_owned());
        let names = spec.get("names")?;
        let (group, plural) = (text(spec.get("group"))?, text(names.get("plural"))?);
        let kind = text(names.get("kind"))?;
        let short_names = names.get("shortNames").and_then(|names| names.as_array());
        Some(Self {
            singular: text(names.get("singular")).unwrap_or_else(|| kind.to_lowercase()),
            short_names: short_names.into_iter().flatten().filter_map(|n| text(Some(n))).collect(),
            kind,
            namespaced: spec.get("scope")? == "Namespaced",
            path: format!("{group}/{plural}"),
            group: Some(group),
            plural,
        })
    }

    /// Whether kubectl would resolve `name` to this resource, as with `deploy`, `Deployment`,
    /// `deployments`, `deployments.apps` or `deployment.v1.apps`.
    pub fn is_called(&self, name: &str) -> bool {
        let name = name.to_lowercase();
        let (first, group) =
            name.split_once('.').map_or((name.as_str(), None), |(a, b)| (a, Some(b)));
        let own = self.group.as_deref().unwrap_or_default();
        let in_group = group.is_none_or(|group| {
            // A version may precede the group.
            group == own || group.split_once('.').is_some_and(|(_, group)| group == own)
        });
        let named = first == self.plural
            || first == self.singular
            || first == self.kind.to_lowercase()
            || self.short_names.iter().any(|short| short == first);
        named && in_group
    }

    /// Whether an owner reference names an object of this resource.
    pub fn is_type_of(&self, owner: &Owner) -> bool {
        let group = owner.api_version.split_once('/').map(|(group, _)| group);
        self.kind == owner.kind && self.group.as_deref() == group
    }

    /// The prefix of the resource's keys under `prefix` (usually `/registry`), optionally limited
    /// to one namespace.
    pub fn key_prefix(&self, prefix: &str, namespace: Option<&str>) -> String {
        let all = if self.path.starts_with('/') {
            format!("{}/", self.path)
        } else {
            format!("{}/{}/", prefix.trim_end_matches('/'), self.path)
        };
        match namespace.filter(|_| self.namespaced) {
            Some(namespace) => format!("{all}{namespace}/"),
            None => all,
        }
    }

    /// Splits a path under the etcd prefix into its built-in resource and the rest of the path.
    pub(crate) fn at(path: &str) -> Option<(&'static Self, &str)> {
        BUILT_IN.iter().find_map(|resource| {
            let rest = path.strip_prefix(resource.path.as_str())?.strip_prefix('/')?;
            Some((resource, rest))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check_name(name: &str, expected: &[&str]) {
        let called = Resource::built_in().filter(|resource| resource.is_called(name));
        let found: Vec<String> =
            called.map(|resource| resource.key_prefix("/registry", Some("shop"))).collect();
        assert_eq!(found, expected, "{name}");
    }

    #[test]
    fn names_resolve_as_in_kubectl() {
        for name in ["deploy", "deployment", "Deployment", "deployments.apps", "deployment.v1.apps"]
        {
            check_name(name, &["/registry/deployments/shop/"]);
        }
        check_name("no", &["/registry/minions/"]);
        check_name("svc", &["/registry/services/specs/shop/"]);
        check_name("deployments.batch", &[]);
        check_name("widgets", &[]);
    }

    #[test]
    fn no_path_hides_another() {
        for one in Resource::built_in() {
            let path = format!("{}/x", one.path);
            let (found, rest) = Resource::at(&path).unwrap();
            assert_eq!((&found.plural, rest), (&one.plural, "x"));
        }
    }
}
