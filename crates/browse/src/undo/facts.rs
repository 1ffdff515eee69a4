//! What a raw write must know about a key: its object, and that object's links to others.

use crate::keyspace::Entry;
use crate::put_back::has_finished;
use rekindle_k8s::{Decoder, Object, ObjectKey, Owner, Resource};
use serde_json::Value;

const NAMESPACES: &str = "namespaces";
const DEFINITIONS: &str = "customresourcedefinitions";

/// Whether an object is a namespace or a CustomResourceDefinition. Its deletion deletes its contents.
#[must_use]
pub fn is_container(name: &ObjectKey) -> bool {
    name.namespace.is_none() && [NAMESPACES, DEFINITIONS].contains(&name.resource.as_str())
}

/// The namespace and the CustomResourceDefinition that an object needs.
pub fn containers_of(name: &ObjectKey) -> impl Iterator<Item = ObjectKey> + use<> {
    let cluster_scoped = |resource: &str, group: Option<&str>, name: String| ObjectKey {
        resource: resource.to_owned(),
        group: group.map(str::to_owned),
        namespace: None,
        name,
    };
    let namespace = name.namespace.clone().map(|name| cluster_scoped(NAMESPACES, None, name));
    let definition = name.group.as_ref().filter(|_| name.is_custom()).map(|group| {
        let full_name = format!("{}.{group}", name.resource);
        cluster_scoped(DEFINITIONS, Some("apiextensions.k8s.io"), full_name)
    });
    namespace.into_iter().chain(definition)
}

/// One version of a key.
#[derive(Clone, Debug)]
pub struct KeyState {
    /// The etcd key.
    pub key: Box<[u8]>,
    /// The value and its metadata.
    pub entry: Entry,
    /// The object that the key names. `None` for the key of another application.
    pub name: Option<ObjectKey>,
    /// `None` if the value is not an object, or cannot be decrypted.
    pub facts: Option<ObjectFacts>,
}

impl KeyState {
    /// Decodes the value of `entry`.
    #[must_use]
    pub fn new(decoder: &Decoder, key: &[u8], entry: Entry) -> Self {
        let name = decoder.key(key);
        let value = entry.value.as_deref().unwrap_or_default();
        let object = name.as_ref().and_then(|_| decoder.decode(key, value, 0).ok());
        Self { key: key.into(), name, facts: object.as_ref().map(ObjectFacts::of), entry }
    }

    /// The stored bytes.
    #[must_use]
    pub fn value(&self) -> &[u8] {
        self.entry.value.as_deref().unwrap_or_default()
    }

    /// Whether the object is known to be marked for deletion.
    #[must_use]
    pub fn is_terminating(&self) -> bool {
        self.facts.as_ref().is_some_and(|facts| facts.is_terminating)
    }

    /// Whether Kubernetes creates this object at once in every active namespace that lacks it.
    #[must_use]
    pub fn is_created_with_namespace(&self) -> bool {
        let name = self.name.as_ref().map(|name| (name.resource.as_str(), name.name.as_str()));
        matches!(name, Some(("serviceaccounts", "default") | ("configmaps", "kube-root-ca.crt")))
    }

    pub(super) fn uid(&self) -> Option<&str> {
        self.facts.as_ref()?.uid.as_deref()
    }

    pub(super) fn is_resource(&self, resource: &str) -> bool {
        self.name.as_ref().is_some_and(|name| name.resource == resource && !name.is_custom())
    }

    /// The links by which other objects can refer to this one.
    pub(super) fn identities(&self) -> impl Iterator<Item = Link> {
        let uid = self.uid().map(|uid| Link::Uid(uid.to_owned()));
        uid.into_iter().chain(self.name.clone().map(Link::Name))
    }

    /// The objects whose controllers create or delete this one.
    pub(super) fn parents(&self) -> Vec<Link> {
        let mut parents = Vec::from_iter(self.facts.iter().flat_map(|facts| facts.parents.clone()));
        let Some(name) = &self.name else { return parents };
        if self.is_created_with_namespace() {
            parents.extend(containers_of(name).map(Link::Name));
        } else if self.is_resource("endpoints") {
            parents.push(Link::Name(ObjectKey { resource: "services".into(), ..name.clone() }));
        }
        parents
    }

    pub(super) fn containers(&self) -> impl Iterator<Item = Link> {
        self.name.iter().flat_map(containers_of).map(Link::Name)
    }
}

/// A reference to an object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Link {
    Uid(String),
    Name(ObjectKey),
}

/// The fields of an object that decide whether and when it can be written.
#[derive(Clone, Debug)]
pub struct ObjectFacts {
    /// The object's UID.
    pub uid: Option<String>,
    /// The API version in which the object is stored.
    pub api_version: String,
    /// The object's owner references.
    pub owners: Vec<Owner>,
    /// The cluster IP addresses and node ports of a Service.
    pub addresses: Vec<String>,
    /// The resource that a CustomResourceDefinition defines.
    pub defines: Option<Resource>,
    pub(super) defined_versions: Vec<String>,
    /// The owners, and the claim, Service or service account that the object belongs to.
    parents: Vec<Link>,
    pub(super) is_terminating: bool,
    pub(super) has_finished: bool,
    /// Whether this is a volume whose storage is deleted with its claim.
    pub(super) loses_data: bool,
    /// The number of finalizers in a namespace's spec.
    pub(super) finalizers: usize,
}

impl ObjectFacts {
    fn of(object: &Object) -> Self {
        let text = |pointer: &str| Some(object.value.pointer(pointer)?.as_str()?.to_owned());
        let list = |pointer: &str| {
            object.value.pointer(pointer).and_then(Value::as_array).into_iter().flatten()
        };
        let owners = object.owners();
        let mut parents = Vec::from_iter(owners.iter().map(|owner| Link::Uid(owner.uid.clone())));
        let mut addresses = Vec::new();
        match (object.api_version.as_str(), object.kind.as_str()) {
            ("v1", "PersistentVolume") => parents.extend(text("/spec/claimRef/uid").map(Link::Uid)),
            ("v1", "Secret") => parents.extend(
                text("/metadata/annotations/kubernetes.io~1service-account.uid").map(Link::Uid),
            ),
            (_, "IPAddress") => parents.extend(text("/spec/parentRef/name").map(|name| {
                Link::Name(ObjectKey {
                    resource: text("/spec/parentRef/resource").unwrap_or_default(),
                    group: None,
                    namespace: text("/spec/parentRef/namespace"),
                    name,
                })
            })),
            ("v1", "Service") => {
                let ips = list("/spec/clusterIPs").chain(object.value.pointer("/spec/clusterIP"));
                let ips = ips.filter_map(Value::as_str).filter(|ip| !["", "None"].contains(ip));
                let ports = list("/spec/ports").filter_map(|port| port.get("nodePort"));
                let ports = ports.chain(object.value.pointer("/spec/healthCheckNodePort"));
                let ports = ports.filter_map(Value::as_i64).filter(|port| *port != 0);
                addresses.extend(ips.map(str::to_owned).chain(ports.map(|port| port.to_string())));
            }
            _ => {}
        }
        let version_name = |version: &Value| Some(version.get("name")?.as_str()?.to_owned());
        Self {
            uid: object.uid().map(str::to_owned),
            api_version: object.api_version.clone(),
            owners,
            addresses,
            defines: Resource::of_definition(object),
            defined_versions: list("/spec/versions").filter_map(version_name).collect(),
            parents,
            is_terminating: object.is_terminating(),
            has_finished: has_finished(object),
            loses_data: text("/spec/persistentVolumeReclaimPolicy")
                .is_some_and(|policy| policy != "Retain"),
            finalizers: list("/spec/finalizers").count(),
        }
    }

    pub(super) fn has_controller(&self) -> bool {
        self.owners.iter().any(|owner| owner.is_controller)
    }
}
