//! What a raw write must know about a key: its object, and that object's links to others.

use crate::keyspace::Entry;
use core::net::IpAddr;
use rekindle_k8s::{
    Decoder, Object, ObjectKey, Owner, Resource, ServiceAddress, allocations, has_finished,
    is_derived, is_left_to_controller, is_routine,
};
use serde_json::Value;

const NAMESPACES: &str = "namespaces";
pub(super) const VOLUMES: &str = "persistentvolumes";
const DEFINITIONS: &str = "customresourcedefinitions";

/// Whether an object is a namespace or a CustomResourceDefinition. Its deletion deletes its contents.
pub fn is_container(name: &ObjectKey) -> bool {
    [NAMESPACES, DEFINITIONS].contains(&name.resource.as_str()) && !name.is_custom()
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
    pub fn new(decoder: &Decoder, key: &[u8], entry: Entry) -> Self {
        let name = decoder.key(key);
        let value = entry.value.as_deref().unwrap_or_default();
        let object = name.as_ref().and_then(|_| decoder.decode(key, value, 0).ok());
        let facts = name.as_ref().zip(object.as_ref()).map(|(name, it)| ObjectFacts::of(name, it));
        Self { key: key.into(), name, facts, entry }
    }

    /// The stored bytes.
    pub fn value(&self) -> &[u8] {
        self.entry.value.as_deref().unwrap_or_default()
    }

    /// Whether the object is known to be marked for deletion.
    pub fn is_terminating(&self) -> bool {
        self.facts.as_ref().is_some_and(|facts| facts.is_terminating)
    }

    /// Whether Kubernetes creates this object at once in every active namespace that lacks it.
    pub fn is_created_with_namespace(&self) -> bool {
        let name = self.name.as_ref().map(|name| (name.resource.as_str(), name.name.as_str()));
        matches!(name, Some(("serviceaccounts", "default") | ("configmaps", "kube-root-ca.crt")))
    }

    /// Whether the object is not written, because only its controller knows its true state.
    pub fn is_left_to_controller(&self) -> bool {
        match &self.facts {
            Some(facts) => facts.is_left_to_controller,
            None => self.name.as_ref().is_some_and(|name| is_left_to_controller(name, None)),
        }
    }

    /// Whether this is a pod or a Job that has run to its end.
    pub fn has_finished(&self) -> bool {
        self.facts.as_ref().is_some_and(|facts| facts.has_finished)
    }

    /// Whether a controller makes up for this object if it does not return.
    pub fn is_replaceable(&self) -> bool {
        let is_routine = self.name.as_ref().is_some_and(is_routine);
        match &self.facts {
            Some(facts) => facts.is_derived || (is_routine && !facts.owners.is_empty()),
            None => self.is_created_with_namespace() || (is_routine && !self.is_resource(VOLUMES)),
        }
    }

    /// Whether this is an object of a built-in resource, such as `secrets`.
    pub fn is_resource(&self, resource: &str) -> bool {
        self.name.as_ref().is_some_and(|name| name.resource == resource && !name.is_custom())
    }

    /// The addresses, volumes or devices that the object holds.
    pub fn allocations(&self) -> &[String] {
        self.facts.as_ref().map_or(&[], |facts| &facts.allocations)
    }

    /// The volume that a claim is bound to.
    pub(super) fn bound_volume(&self) -> Option<ObjectKey> {
        let name =
            self.allocations().first().filter(|_| self.is_resource("persistentvolumeclaims"))?;
        Some(ObjectKey {
            resource: VOLUMES.into(),
            group: None,
            namespace: None,
            name: name.clone(),
        })
    }

    /// Whether this is a Service.
    pub fn is_service(&self) -> bool {
        self.is_resource("services")
    }

    /// The cluster IP addresses and node ports of a Service.
    pub fn service_addresses(&self) -> impl Iterator<Item = ServiceAddress> {
        let allocations = if self.is_service() { self.allocations() } else { &[] };
        allocations.iter().filter_map(|text| ServiceAddress::parse(text))
    }

    /// The address of an IPAddress object.
    pub(super) fn reserved_address(&self) -> Option<IpAddr> {
        self.name.as_ref().filter(|_| self.is_resource("ipaddresses"))?.name.parse().ok()
    }

    /// The object for which an IPAddress object reserves its address.
    pub fn reserved_for(&self) -> Option<&ObjectKey> {
        self.reserved_address()?;
        self.facts.as_ref()?.parents.iter().find_map(|link| match link {
            Link::Name(name) => Some(name),
            _ => None,
        })
    }

    /// Whether this is an IPAddress object that is known to belong to another object than `service`.
    pub(super) fn is_reserved_for_other(&self, service: &Self) -> bool {
        self.reserved_for().is_some_and(|holder| Some(holder) != service.name.as_ref())
    }

    /// For a revision of a Helm release, the name of its first revision.
    pub(super) fn first_helm_revision(&self) -> Option<ObjectKey> {
        let own = self.name.as_ref().filter(|_| Decoder::is_helm_release(&self.key))?;
        Some(ObjectKey { name: format!("{}.v1", own.name.rsplit_once(".v")?.0), ..own.clone() })
    }

    /// The start of the key that all objects of the resource share.
    pub(super) fn resource_prefix(&self) -> Option<&[u8]> {
        let ObjectKey { namespace, name, .. } = self.name.as_ref()?;
        let own = name.len() + namespace.as_ref().map_or(0, |it| it.len() + 1);
        self.key.get(..self.key.len().checked_sub(own)?)
    }

    pub(super) fn uid(&self) -> Option<&str> {
        self.facts.as_ref()?.uid.as_deref()
    }

    /// The links by which other objects can refer to this one.
    pub(super) fn identities(&self) -> impl Iterator<Item = Link> {
        let uid = self.uid().map(|uid| Link::Uid(uid.to_owned()));
        let group = self.facts.as_ref().and_then(|facts| facts.defines.as_ref()?.group.clone());
        uid.into_iter().chain(self.name.clone().map(Link::Name)).chain(group.map(Link::Group))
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
    /// Any CRD of this API group.
    Group(String),
}

/// The fields of an object that decide whether and when it can be written.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct ObjectFacts {
    /// The object's UID.
    pub uid: Option<String>,
    /// The API version in which the object is stored.
    pub api_version: String,
    /// The creation time in RFC 3339, which sorts as text.
    pub(super) created: Option<String>,
    /// The object's owner references.
    pub owners: Vec<Owner>,
    allocations: Vec<String>,
    /// The resource that a CustomResourceDefinition defines.
    pub defines: Option<Resource>,
    pub(super) defined_versions: Vec<String>,
    /// The owners, and the claim, Service or service account that the object belongs to.
    parents: Vec<Link>,
    pub(super) is_terminating: bool,
    /// Whether this is a Helm release that `helm uninstall` has marked, or has kept as its history.
    pub(super) is_uninstalled: bool,
    pub(super) has_finished: bool,
    is_derived: bool,
    is_left_to_controller: bool,
    /// Whether this is a volume whose storage is deleted with its claim.
    pub(super) loses_data: bool,
    /// The number of finalizers in a namespace's spec.
    pub(super) finalizers: usize,
}

impl ObjectFacts {
    fn of(name: &ObjectKey, object: &Object) -> Self {
        let text = |pointer: &str| Some(object.value.pointer(pointer)?.as_str()?.to_owned());
        let list = |pointer: &str| {
            object.value.pointer(pointer).and_then(Value::as_array).into_iter().flatten()
        };
        let owners = object.owners();
        let mut parents = Vec::from_iter(owners.iter().map(|owner| Link::Uid(owner.uid.clone())));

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
            (_, "APIService") if is_derived(object) => {
                parents.extend(text("/spec/group").map(Link::Group));
            }
            _ => {}
        }
        let version_name = |version: &Value| Some(version.get("name")?.as_str()?.to_owned());
        Self {
            uid: object.uid().map(str::to_owned),
            api_version: object.api_version.clone(),
            created: text("/metadata/creationTimestamp"),
            owners,
            allocations: allocations(name, object),
            defines: Resource::of_definition(object),
            defined_versions: list("/spec/versions").filter_map(version_name).collect(),
            parents,
            is_terminating: object.is_terminating(),
            is_uninstalled: matches!(object.helm_status(), Some("uninstalling" | "uninstalled")),
            has_finished: has_finished(object),
            is_derived: is_derived(object),
            is_left_to_controller: is_left_to_controller(name, Some(object)),
            loses_data: text("/spec/persistentVolumeReclaimPolicy")
                .is_some_and(|policy| policy != "Retain"),
            finalizers: list("/spec/finalizers").count(),
        }
    }

    pub(super) fn has_controller(&self) -> bool {
        self.owners.iter().any(|owner| owner.is_controller)
    }
}
