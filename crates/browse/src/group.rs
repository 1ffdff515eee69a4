//! Groups keys for summaries: Kubernetes objects by resource and namespace, other keys by prefix.

use crate::tree::prefixes;
use rekindle_k8s::Decoder;
use std::collections::BTreeMap;

/// A group of keys in a summary.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeyGroup {
    /// Kubernetes objects of one resource and namespace.
    Objects {
        /// Resource name with its API group, such as `deployments.apps`.
        resource: String,
        /// Namespace, or `None` for cluster-scoped objects.
        namespace: Option<String>,
    },
    /// Other keys with this prefix, which ends at the second slash after the first byte.
    Prefix(Vec<u8>),
}

/// Assigns keys to groups. Results are cached by the part up to a key's last slash, which
/// determines the group.
#[derive(Debug)]
pub struct KeyGrouper {
    decoder: Decoder,
    cache: BTreeMap<Vec<u8>, KeyGroup>,
}

impl KeyGrouper {
    /// Creates a grouping that uses `decoder` to recognise Kubernetes keys.
    pub fn new(decoder: Decoder) -> Self {
        Self { decoder, cache: BTreeMap::new() }
    }

    /// Returns the group of `key`.
    pub fn group_of(&mut self, key: &[u8]) -> KeyGroup {
        let folder = key.iter().rposition(|byte| *byte == b'/').and_then(|slash| key.get(..=slash));
        let folder = folder.unwrap_or_default();
        if let Some(group) = self.cache.get(folder) {
            return group.clone();
        }
        let group = match self.decoder.key(key) {
            Some(object) => KeyGroup::Objects {
                resource: match object.group {
                    Some(group) => format!("{}.{group}", object.resource),
                    None => object.resource,
                },
                namespace: object.namespace,
            },
            None => KeyGroup::Prefix(prefixes(key, 0, 2).last().unwrap_or_default().to_vec()),
        };
        self.cache.insert(folder.to_vec(), group.clone());
        group
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_keys_by_resource_or_prefix() {
        let mut groups = KeyGrouper::new(Decoder::default());
        let mut check = |key: &str, want: &str| {
            let got = match groups.group_of(key.as_bytes()) {
                KeyGroup::Objects { resource, namespace } => {
                    format!("{resource} {}", namespace.unwrap_or_default())
                }
                KeyGroup::Prefix(prefix) => String::from_utf8(prefix).unwrap(),
            };
            assert_eq!(got, want);
        };
        check("/registry/deployments/shop/web", "deployments.apps shop");
        check("/registry/deployments/shop/api", "deployments.apps shop");
        check("/registry/minions/one", "nodes ");
        check("/config/a/b/c", "/config/a/");
        check("config/a/b/c", "config/a/");
        check("flat", "");
    }
}
