//! Decides for each deleted key whether it can be written into the running cluster.

use super::facts::{KeyState, Link, ObjectFacts, containers_of};
use super::order::transactions;
use super::versions::DeletedKey;
use rekindle_k8s::{Decoder, Fault, ObjectKey, Owner, Resource, encryption_key_of};
use std::collections::{BTreeMap, BTreeSet};

/// What an undo does with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UndoAction {
    /// Create the key, which is missing.
    Create,
    /// Replace a terminating object, if it still has this modification revision.
    Revive(i64),
    /// Do nothing, because the object exists.
    Unchanged,
    /// Do not write the key.
    Skip(UndoSkip),
}

/// The reason why a deleted key is not restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UndoSkip {
    /// The object, its namespace, its CRD or its owner is terminating.
    Terminating,
    /// The API server may be unable to decrypt the value.
    EncryptionKey,
    /// The API server may be unable to decode the stored API version.
    StorageVersion,
    /// Another Service has the cluster IP address or a node port.
    AddressInUse,
    /// The object's namespace, its CRD or all of its owners are missing.
    MissingParent,
    /// Another object has the name, or the key was written again.
    NameReused,
    /// The key was attached to a lease.
    Lease,
    /// A controller starts a new pod.
    Pod,
}

/// A consequence of restoring a key that the user should know.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UndoNote {
    /// The volume's storage was probably deleted with its claim.
    VolumeData,
    /// The version may already be terminating.
    Uncertain,
}

/// The plan for one key.
#[derive(Clone, Copy, Debug)]
pub struct UndoStep<'a> {
    /// The version from before the deletion.
    pub state: &'a KeyState,
    /// What is done with it.
    pub action: UndoAction,
    /// What the user should know about the write.
    pub note: Option<UndoNote>,
}

impl UndoStep<'_> {
    /// The modification revision that the write expects, or `None` if nothing is written.
    #[must_use]
    pub fn expected_revision(&self) -> Option<i64> {
        match self.action {
            UndoAction::Create => Some(0),
            UndoAction::Revive(revision) => Some(revision),
            UndoAction::Unchanged | UndoAction::Skip(_) => None,
        }
    }
}

/// The parts of the running cluster that an undo depends on.
#[derive(Debug)]
pub struct ClusterState {
    /// A decoder with only the encryption keys that the API server has now.
    decoder: Decoder,
    /// Whether the cluster has a value that `decoder` cannot decrypt, so that its keys are outdated.
    has_other_keys: bool,
    resources: Vec<Resource>,
    keys: BTreeMap<Box<[u8]>, KeyState>,
    /// For each resource, the forms in which its objects are stored.
    formats: BTreeMap<(String, Option<String>), BTreeSet<StoredFormat>>,
    /// The Service that has each cluster IP address and node port.
    addresses: BTreeMap<String, Box<[u8]>>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum StoredFormat {
    /// Encrypted with this provider and key.
    Encrypted(String),
    /// Not encrypted, in this API version.
    Plain(String),
}

impl StoredFormat {
    fn of(state: &KeyState) -> Option<Self> {
        let plain = || Some(Self::Plain(state.facts.as_ref()?.api_version.clone()));
        encryption_key_of(state.value()).map(Self::Encrypted).or_else(plain)
    }
}

impl ClusterState {
    /// An empty state. `resources` resolve the kinds in owner references.
    #[must_use]
    pub fn new(decoder: Decoder, resources: Vec<Resource>) -> Self {
        let (keys, formats, addresses) = Default::default();
        Self { decoder, has_other_keys: false, resources, keys, formats, addresses }
    }

    /// The keys that [`Self::add`] must be given: the deleted ones, their owners and their containers.
    #[must_use]
    pub fn keys_to_read(&self, deleted: &[DeletedKey]) -> BTreeSet<Vec<u8>> {
        let mut keys = BTreeSet::new();
        for DeletedKey { state, .. } in deleted {
            keys.insert(state.key.to_vec());
            let containers = state.name.iter().flat_map(containers_of);
            keys.extend(containers.filter_map(|name| self.etcd_key(&name)));
            let owners = state.facts.iter().flat_map(|facts| &facts.owners);
            keys.extend(owners.filter_map(|owner| self.owner_key(owner, state)));
        }
        keys
    }

    /// Adds a key of the cluster.
    pub fn add(&mut self, state: KeyState) {
        self.keys.insert(state.key.clone(), state);
    }

    /// The key prefix of each resource among `deleted`, with whether all of its objects must be
    /// given to [`Self::sample`].
    #[must_use]
    pub fn prefixes_to_sample(&self, deleted: &[DeletedKey]) -> BTreeMap<Vec<u8>, bool> {
        let prefix = |DeletedKey { state, .. }: &DeletedKey| {
            let resource = self.resource_of(state.name.as_ref()?)?;
            let prefix = resource.key_prefix(self.decoder.prefix(), None).into_bytes();
            Some((prefix, state.is_resource("services")))
        };
        deleted.iter().filter_map(prefix).collect()
    }

    /// Records how an object of the cluster is stored, and the addresses that it has.
    pub fn sample(&mut self, state: &KeyState) {
        let Some(name) = &state.name else { return };
        let formats = self.formats.entry((name.resource.clone(), name.group.clone())).or_default();
        formats.extend(StoredFormat::of(state));
        let is_in_file = encryption_key_of(state.value()).is_some_and(|it| !it.starts_with("kms:"));
        self.has_other_keys |=
            is_in_file && self.decoder.is_terminating(&state.key, state.value()).is_none();
        let addresses = state.facts.iter().flat_map(|facts| &facts.addresses);
        self.addresses.extend(addresses.map(|address| (address.clone(), state.key.clone())));
    }

    /// Whether the samples so far show that the API server can read every deleted key with a prefix.
    #[must_use]
    pub fn has_formats(&self, deleted: &[DeletedKey], prefix: &[u8]) -> bool {
        let mut own = deleted.iter().filter(|key| key.state.key.starts_with(prefix));
        own.all(|key| self.is_format_in_use(&key.state))
    }

    fn resource_of(&self, name: &ObjectKey) -> Option<&Resource> {
        self.resources.iter().find(|it| it.plural == name.resource && it.group == name.group)
    }

    fn etcd_key(&self, name: &ObjectKey) -> Option<Vec<u8>> {
        let namespace = name.namespace.as_deref();
        let prefix = self.resource_of(name)?.key_prefix(self.decoder.prefix(), namespace);
        Some((prefix + &name.name).into_bytes())
    }

    fn owner_key(&self, owner: &Owner, of: &KeyState) -> Option<Vec<u8>> {
        let resource = self.resources.iter().find(|resource| resource.is_type_of(owner))?;
        let prefix =
            resource.key_prefix(self.decoder.prefix(), of.name.as_ref()?.namespace.as_deref());
        Some((prefix + &owner.name).into_bytes())
    }

    fn formats_of(&self, state: &KeyState) -> Option<&BTreeSet<StoredFormat>> {
        let name = state.name.as_ref()?;
        self.formats.get(&(name.resource.clone(), name.group.clone()))
    }

    fn is_format_in_use(&self, state: &KeyState) -> bool {
        let known = self.formats_of(state).zip(StoredFormat::of(state));
        known.is_some_and(|(formats, own)| formats.contains(&own))
    }

    /// Why the API server could not read a value. One such value makes every list of its resource
    /// fail. `definition` is the CRD of a custom resource.
    fn format_fault(&self, state: &KeyState, definition: Option<&KeyState>) -> Option<UndoSkip> {
        let formats = self.formats_of(state);
        let has_plain =
            formats.into_iter().flatten().any(|it| matches!(it, StoredFormat::Plain(_)));
        let is_encrypted = encryption_key_of(state.value()).is_some();
        let is_readable =
            match is_encrypted.then(|| self.decoder.decode(&state.key, state.value(), 0)) {
                Some(Err(Fault::DecryptionFailed { .. })) => false,
                Some(Err(Fault::Encrypted { .. })) => self.is_format_in_use(state),
                Some(_) => !self.has_other_keys || self.is_format_in_use(state),
                None => has_plain || formats.is_none_or(BTreeSet::is_empty),
            };
        if !is_readable {
            return Some(UndoSkip::EncryptionKey);
        }
        let version = state.facts.as_ref()?.api_version.rsplit('/').next()?;
        let is_served = match definition.and_then(|it| it.facts.as_ref()) {
            Some(facts) => facts.defined_versions.iter().any(|defined| defined == version),
            // Kubernetes removes only alpha and beta versions.
            None => {
                let is_stable = !version.contains("alpha") && !version.contains("beta");
                is_stable || is_encrypted || !has_plain || self.is_format_in_use(state)
            }
        };
        (!is_served).then_some(UndoSkip::StorageVersion)
    }
}

/// Returns the plan for each key, owners first.
#[must_use]
pub fn plan_undo<'a>(
    deleted: &'a [DeletedKey],
    cluster: &ClusterState,
    include_terminating: bool,
) -> Vec<UndoStep<'a>> {
    let states: Vec<_> = deleted.iter().map(|key| &key.state).collect();
    let mut planner = Planner { cluster, include_terminating, planned: BTreeMap::new() };
    // The members of a cycle of owners are assumed to be restored until they are decided.
    for state in &states {
        planner.planned.extend(state.identities().map(|link| (link, (*state, UndoAction::Create))));
    }
    let ordered = transactions(&states).into_iter().flatten();
    let step = |DeletedKey { state, is_uncertain }: &'a DeletedKey| {
        let action = planner.decide(state);
        planner.planned.extend(state.identities().map(|link| (link, (state, action))));
        let loses_data = state.facts.as_ref().is_some_and(|facts| facts.loses_data);
        let note = loses_data.then_some(UndoNote::VolumeData);
        let note = note.or(is_uncertain.then_some(UndoNote::Uncertain));
        UndoStep { state, action, note: note.filter(|_| action == UndoAction::Create) }
    };
    ordered.filter_map(|index| deleted.get(index)).map(step).collect()
}

struct Planner<'a, 'c> {
    cluster: &'c ClusterState,
    include_terminating: bool,
    planned: BTreeMap<Link, (&'a KeyState, UndoAction)>,
}

impl Planner<'_, '_> {
    fn decide(&self, state: &KeyState) -> UndoAction {
        let is_pod = state.is_resource("pods");
        let write = match self.cluster.keys.get(&state.key) {
            _ if is_pod && state.facts.as_ref().is_some_and(ObjectFacts::has_controller) => {
                return UndoAction::Skip(UndoSkip::Pod);
            }
            None => UndoAction::Create,
            Some(live) if !is_same_object(state, live) => {
                return UndoAction::Skip(UndoSkip::NameReused);
            }
            Some(live) if self.include_terminating && !is_pod && needs_revival(state, live) => {
                UndoAction::Revive(live.entry.mod_revision)
            }
            Some(live) if live.is_terminating() => return UndoAction::Skip(UndoSkip::Terminating),
            Some(_) => return UndoAction::Unchanged,
        };
        self.obstacle(state).map_or(write, UndoAction::Skip)
    }

    fn obstacle(&self, state: &KeyState) -> Option<UndoSkip> {
        if state.entry.lease != 0 {
            return Some(UndoSkip::Lease);
        }
        let name = state.name.as_ref()?;
        let mut definition = None;
        for container in containers_of(name) {
            let key = self.cluster.etcd_key(&container);
            match self.outcome(&Link::Name(container), key, |_| true) {
                Ok(found) => definition = Some(found).filter(|it| !it.is_resource("namespaces")),
                Err(reason) => return Some(reason),
            }
        }
        let facts = state.facts.iter();
        let is_taken =
            |address| self.cluster.addresses.get(address).is_some_and(|it| *it != state.key);
        if facts.flat_map(|facts| &facts.addresses).any(is_taken) {
            return Some(UndoSkip::AddressInUse);
        }
        self.parent_fault(state).or_else(|| self.cluster.format_fault(state, definition))
    }

    /// Why a controller would delete the object again.
    fn parent_fault(&self, state: &KeyState) -> Option<UndoSkip> {
        let owner_fault = |owner: &Owner| {
            let (link, key) = (Link::Uid(owner.uid.clone()), self.cluster.owner_key(owner, state));
            // The garbage collector keeps an object whose owner has an unknown kind.
            key.as_ref()?;
            self.outcome(&link, key, |live| live.uid().is_none_or(|uid| uid == owner.uid)).err()
        };
        let owners = &state.facts.as_ref()?.owners;
        if !owners.is_empty() {
            return owners.iter().map(owner_fault).min().flatten();
        }
        // A volume without its claim would be reclaimed, and an address without its Service freed.
        state.parents().iter().find_map(|link| match self.planned.get(link)?.1 {
            UndoAction::Skip(UndoSkip::Terminating) => Some(UndoSkip::Terminating),
            UndoAction::Skip(_) if !state.containers().any(|it| it == *link) => {
                Some(UndoSkip::MissingParent)
            }
            _ => None,
        })
    }

    /// The object behind `link` as it will be after the undo. `key` is its etcd key, and `is_it` tells
    /// whether the cluster's object under that key is the one that is meant.
    fn outcome(
        &self,
        link: &Link,
        key: Option<Vec<u8>>,
        is_it: impl Fn(&KeyState) -> bool,
    ) -> Result<&KeyState, UndoSkip> {
        let live = key.and_then(|key| self.cluster.keys.get(key.as_slice())).filter(|it| is_it(it));
        match (self.planned.get(link), live) {
            (Some((state, UndoAction::Create | UndoAction::Revive(_))), _) => Ok(state),
            (_, Some(live)) if !live.is_terminating() => Ok(live),
            (_, Some(_)) | (Some((_, UndoAction::Skip(UndoSkip::Terminating))), _) => {
                Err(UndoSkip::Terminating)
            }
            (_, None) => Err(UndoSkip::MissingParent),
        }
    }
}

fn is_same_object(deleted: &KeyState, live: &KeyState) -> bool {
    match deleted.uid().zip(live.uid()) {
        Some((one, other)) => one == other,
        None => {
            deleted.entry.create_revision == live.entry.create_revision
                || deleted.value() == live.value()
        }
    }
}

/// A sweep that ends after a namespace was revived still removes the namespace's finalizer.
fn needs_revival(deleted: &KeyState, live: &KeyState) -> bool {
    let finalizers = |state: &KeyState| state.facts.as_ref().map(|facts| facts.finalizers);
    live.is_terminating()
        || (live.is_resource("namespaces") && finalizers(live) < finalizers(deleted))
}
