//! Parses the etcd keys of Kubernetes objects.

use crate::Resource;
use crate::resource::BUILT_IN;

/// The object that an etcd key names.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectKey {
    /// The plural name of the resource in the API, such as `deployments` or `nodes`. (The etcd keys
    /// of nodes use `minions`.)
    pub resource: String,
    /// The API group; `None` for the core group.
    pub group: Option<String>,
    /// The namespace; `None` for a cluster-scoped object.
    pub namespace: Option<String>,
    /// The object's name.
    pub name: String,
}

impl ObjectKey {
    /// Parses a key under `prefix`, which is usually `/registry`. Returns `None` if it is not the
    /// key of an object.
    pub fn parse(key: &[u8], prefix: &str) -> Option<Self> {
        let path = std::str::from_utf8(key).ok()?.strip_prefix(prefix.trim_end_matches('/'))?;
        let path = path.strip_prefix('/')?;
        let (resource, group, rest) = match Resource::at(path) {
            Some((found, rest)) => (found.plural.clone(), found.group.clone(), rest),
            None => split_unknown_resource(path)?,
        };
        let (namespace, name) = match rest.split_once('/') {
            Some((namespace, name)) => (Some(namespace.to_owned()), name),
            None => (None, rest),
        };
        let named = !name.is_empty() && !name.contains('/') && namespace.as_deref() != Some("");
        named.then(|| Self { resource, group, namespace, name: name.to_owned() })
    }

    /// The object as an argument of kubectl, such as `deployments.apps/web`.
    pub fn kubectl_name(&self) -> String {
        let group = self.group.as_ref().map(|group| format!(".{group}")).unwrap_or_default();
        format!("{}{group}/{}", self.resource, self.name)
    }

    /// Whether a CustomResourceDefinition defines the object's resource.
    pub fn is_custom(&self) -> bool {
        let is_own = |it: &Resource| it.plural == self.resource && it.group == self.group;
        self.group.is_some() && !BUILT_IN.iter().any(is_own)
    }
}

/// The internal state of API servers: their leases, and the allocated IP addresses and ports. These
/// keys are not API objects.
pub(crate) const API_SERVER_STATE: [&str; 3] = ["masterleases", "peerserverleases", "ranges"];

/// Splits the path of a resource that is not built in. A custom resource is stored as
/// `GROUP/RESOURCE/…`. Its group must contain a dot, and no built-in resource name does.
fn split_unknown_resource(path: &str) -> Option<(String, Option<String>, &str)> {
    let (first, rest) = path.split_once('/')?;
    if API_SERVER_STATE.contains(&first) {
        return None;
    }
    if !first.contains('.') {
        return Some((first.to_owned(), None, rest));
    }
    let (resource, rest) = rest.split_once('/')?;
    Some((resource.to_owned(), Some(first.to_owned()), rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check_key(key: &str, expected: &str) {
        let text = ObjectKey::parse(key.as_bytes(), "/registry").map_or("none".to_owned(), |key| {
            let group = key.group.map_or(String::new(), |group| format!(".{group}"));
            let namespace =
                key.namespace.map_or(String::new(), |namespace| format!("{namespace}/"));
            format!("{}{group} {namespace}{}", key.resource, key.name)
        });
        assert_eq!(text, expected);
    }

    #[test]
    fn keys_name_objects() {
        check_key("/registry/pods/shop/web-1", "pods shop/web-1");
        check_key("/registry/minions/node-1", "nodes node-1");
        check_key("/registry/services/specs/shop/web", "services shop/web");
        check_key("/registry/services/endpoints/shop/web", "endpoints shop/web");
        check_key("/registry/deployments/shop/web", "deployments.apps shop/web");
        check_key(
            "/registry/clusterroles/system:node",
            "clusterroles.rbac.authorization.k8s.io system:node",
        );
        check_key(
            "/registry/apiextensions.k8s.io/customresourcedefinitions/widgets.shop.example",
            "customresourcedefinitions.apiextensions.k8s.io widgets.shop.example",
        );
        check_key("/registry/shop.example/widgets/shop/w", "widgets.shop.example shop/w");
        check_key("/registry/shop.example/planets/earth", "planets.shop.example earth");
        check_key("/registry/somethings/shop/new", "somethings shop/new");
    }

    #[test]
    fn keys_of_non_objects_are_rejected() {
        check_key("compact_rev_key", "none");
        check_key("/registry", "none");
        check_key("/registry/health", "none");
        check_key("/registryx/pods/a/b", "none");
        check_key("/registry/ranges/serviceips", "none");
        check_key("/registry/masterleases/192.0.2.1", "none");
        check_key("/registry/pods/", "none");
        check_key("/registry/pods//b", "none");
        check_key("/registry/pods/a/b/c", "none");
        assert_eq!(ObjectKey::parse(b"/registry/pods/a/\xff", "/registry"), None);
        assert!(ObjectKey::parse(b"/a/b/pods/shop/web", "/a/b/").is_some());
    }
}
