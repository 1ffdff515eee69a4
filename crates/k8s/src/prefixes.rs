//! Finds the key prefixes of the Kubernetes clusters that share an etcd.

use crate::decode::{PROTOBUF, is_under};
use crate::resource::BUILT_IN;
use crate::{Decoder, ObjectKey, Resource, encryption_key_of};
use std::collections::BTreeSet;

/// The key of the namespace that identifies a Kubernetes cluster, below its prefix.
pub const SYSTEM_NAMESPACE: &str = "/namespaces/kube-system";

/// The `--etcd-prefix` of each API server that has written one of the added records.
#[derive(Clone, Debug, Default)]
pub struct Prefixes(BTreeSet<String>);

impl Prefixes {
    /// The prefixes under which `key` would be a built-in or a custom object.
    pub fn possible(key: &[u8]) -> impl Iterator<Item = &str> {
        let key = std::str::from_utf8(key).unwrap_or_default();
        key.match_indices('/').filter_map(move |(at, _)| {
            let prefix = key.get(..at)?;
            let path = key.get(at + 1..)?;
            let is_custom = || path.split_once('/').is_some_and(|(group, _)| group.contains('.'));
            (is_custom() || Resource::at(path).is_some()).then_some(prefix)
        })
    }

    /// Adds a record. It shows a prefix if it is a built-in object under the key of that object.
    pub fn add(&mut self, key: &[u8], value: &[u8]) {
        if !value.starts_with(PROTOBUF) && !value.starts_with(b"{") {
            let system = key.strip_suffix(SYSTEM_NAMESPACE.as_bytes());
            let system = system.filter(|_| encryption_key_of(value).is_some());
            self.0.extend(system.and_then(|prefix| String::from_utf8(prefix.to_vec()).ok()));
            return;
        }
        // Most records belong to a known cluster, and need no decoding.
        if self.0.iter().any(|prefix| built_in_resource(key, prefix).is_some()) {
            return;
        }
        let has_type = |prefix: &&str| {
            built_in_resource(key, prefix).is_some_and(|resource| {
                // A custom resource can have the kind and the plural of a built-in one.
                Decoder::default().decode(key, value, 0).is_ok_and(|object| {
                    let group = object.api_version.split_once('/').map(|(group, _)| group);
                    object.kind == resource.kind && group == resource.group.as_deref()
                })
            })
        };
        self.0.extend(Self::possible(key).find(has_type).map(str::to_owned));
    }

    /// The prefixes in order, without a slash at the end.
    pub fn all(&self) -> &BTreeSet<String> {
        &self.0
    }

    /// The prefix of the cluster that `key` belongs to. One prefix can be inside another.
    pub fn owner(&self, key: &[u8]) -> Option<&String> {
        let inside = self.0.iter().rfind(|prefix| is_under(key, prefix));
        inside.or_else(|| self.0.iter().find(|prefix| Decoder::new(prefix).key(key).is_some()))
    }

    /// The start of the keys of the built-in resource that `key` belongs to. They show no further prefix.
    pub fn resource_start(&self, key: &[u8]) -> Option<String> {
        let prefix = self.owner(key)?;
        Some(built_in_resource(key, prefix)?.key_prefix(prefix, None))
    }
}

/// The built-in resource of which `key` is an object under `prefix`.
fn built_in_resource(key: &[u8], prefix: &str) -> Option<&'static Resource> {
    let name = ObjectKey::parse(key, prefix)?;
    BUILT_IN.iter().find(|resource| {
        resource.plural == name.resource
            && resource.group == name.group
            && resource.namespaced == name.namespace.is_some()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_built_in_objects_show_a_prefix() {
        let mut prefixes = Prefixes::default();
        for (key, version, kind) in [
            ("/registry/batch.volcano.sh/jobs/shop/a", "batch.volcano.sh/v1alpha1", "Job"),
            ("/registry/configmaps/configmaps/a", "v1", "ConfigMap"),
            ("/registry/a.b/secrets/shop/a", "v1", "Secret"),
            ("/app/pods/shop/a", "v1", "Other"),
        ] {
            let value = format!(r#"{{"apiVersion":"{version}","kind":"{kind}"}}"#);
            prefixes.add(key.as_bytes(), value.as_bytes());
        }
        prefixes.add(b"/sealed/namespaces/kube-system", b"k8s:enc:kms:v2:away:????");
        assert_eq!(Vec::from_iter(prefixes.all()), ["/registry", "/registry/a.b", "/sealed"]);
        let owner = |key: &str| prefixes.owner(key.as_bytes()).map(String::as_str);
        assert_eq!(owner("/registry/a.b/pods/shop/a"), Some("/registry/a.b"));
        assert_eq!(owner("/openshift.io/routes/shop/a"), Some("/registry"));
        assert_eq!(owner("/registry-two/pods/shop/a"), None);
    }
}
