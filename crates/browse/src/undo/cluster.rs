//! The parts of the running cluster that decide whether a raw write is safe.

use super::addresses::address_key;
use super::facts::{KeyState, containers_of};
use super::plan::UndoSkip;
use rekindle_k8s::{Decoder, Fault, ObjectKey, Owner, Resource, ServiceAddress, encryption_key_id};
use std::collections::{BTreeMap, BTreeSet};

/// The parts of the running cluster that an undo depends on.
#[derive(Debug)]
pub struct ClusterState {
    /// A decoder with only the encryption keys that the API server has now.
    decoder: Decoder,
    /// Whether the cluster has a value that `decoder` cannot decrypt, so that its keys are outdated.
    has_other_keys: bool,
    resources: Vec<Resource>,
    keys: BTreeMap<Box<[u8]>, KeyState>,
    /// The keys that this undo has written, and that were not deleted since.
    pub(super) restored: BTreeSet<Box<[u8]>>,
    /// The forms in which objects are stored, by the key prefix of their resource.
    formats: BTreeMap<Vec<u8>, BTreeSet<StoredFormat>>,
    /// The objects that hold an allocation, by the key prefix of their resource and the allocation.
    holders: BTreeMap<(Vec<u8>, String), Vec<Holder>>,
}

#[derive(Debug)]
struct Holder {
    key: Box<[u8]>,
    mod_revision: i64,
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
        encryption_key_id(state.value()).map(Self::Encrypted).or_else(plain)
    }
}

/// A resource whose objects must be given to [`ClusterState::sample`].
#[derive(Debug, Default)]
pub struct Sampling {
    /// The formats of the values that are to be written.
    formats: BTreeSet<StoredFormat>,
    /// Whether every object is needed, because it may hold an allocation.
    needs_all: bool,
}

impl Sampling {
    /// The sampling that the write of `states` needs, by the key prefix of each resource.
    pub fn of<'a>(states: impl Iterator<Item = &'a KeyState>) -> BTreeMap<&'a [u8], Self> {
        let mut all: BTreeMap<_, Self> = BTreeMap::new();
        for state in states {
            let Some(prefix) = state.resource_prefix() else { continue };
            let sampling = all.entry(prefix).or_default();
            sampling.formats.extend(StoredFormat::of(state));
            sampling.needs_all |= !state.allocations().is_empty();
        }
        all
    }
}

impl ClusterState {
    /// An empty state. `resources` resolve the kinds in owner references.
    pub fn new(decoder: Decoder, resources: Vec<Resource>) -> Self {
        let (keys, restored, formats, holders) = Default::default();
        Self { decoder, has_other_keys: false, resources, keys, restored, formats, holders }
    }

    /// The keys that [`Self::add`] must be given: those of `states`, their owners, their containers and
    /// their IPAddress objects.
    pub fn keys_to_read<'a>(
        &self,
        states: impl Iterator<Item = &'a KeyState>,
    ) -> BTreeSet<Vec<u8>> {
        let mut keys = BTreeSet::new();
        for state in states {
            keys.insert(state.key.to_vec());
            let containers = state.name.iter().flat_map(containers_of);
            keys.extend(
                containers
                    .chain(state.first_helm_revision())
                    .chain(state.bound_volume())
                    .filter_map(|name| self.etcd_key(&name)),
            );
            keys.extend(self.address_keys(state));
            let owners = state.facts.iter().flat_map(|facts| &facts.owners);
            keys.extend(owners.filter_map(|owner| self.owner_key(owner, state)));
        }
        keys
    }

    /// Adds a key of the cluster. `written_at` is the revision at which this undo has written it.
    pub fn add(&mut self, state: KeyState, written_at: Option<i64>) {
        if written_at.is_some_and(|revision| state.entry.create_revision <= revision) {
            self.restored.insert(state.key.clone());
        }
        self.keys.insert(state.key.clone(), state);
    }

    /// The cluster's version of a key.
    pub(super) fn get(&self, key: &[u8]) -> Option<&KeyState> {
        self.keys.get(key)
    }

    /// Records how an object of the cluster is stored, and what it holds.
    pub fn sample(&mut self, state: &KeyState) {
        let Some(prefix) = state.resource_prefix() else { return };
        self.formats.entry(prefix.to_vec()).or_default().extend(StoredFormat::of(state));
        let is_in_file = encryption_key_id(state.value()).is_some_and(|it| !it.starts_with("kms:"));
        self.has_other_keys |=
            is_in_file && self.decoder.is_terminating(&state.key, state.value()).is_none();
        for allocation in state.allocations() {
            let holder = Holder { key: state.key.clone(), mod_revision: state.entry.mod_revision };
            self.holders.entry((prefix.to_vec(), allocation.clone())).or_default().push(holder);
        }
    }

    /// Whether more objects of the resource with this key prefix would add nothing.
    pub fn has_sampled(&self, prefix: &[u8], sampling: &Sampling) -> bool {
        let formats = self.formats.get(prefix);
        !sampling.needs_all && formats.is_some_and(|seen| seen.is_superset(&sampling.formats))
    }

    pub(super) fn etcd_key(&self, name: &ObjectKey) -> Option<Vec<u8>> {
        let mut resources = self.resources.iter();
        let resource = resources.find(|it| it.plural == name.resource && it.group == name.group)?;
        let prefix = resource.key_prefix(self.decoder.prefix(), name.namespace.as_deref());
        Some((prefix + &name.name).into_bytes())
    }

    pub(super) fn owner_key(&self, owner: &Owner, of: &KeyState) -> Option<Vec<u8>> {
        let resource = self.resources.iter().find(|resource| resource.is_type_of(owner))?;
        let prefix =
            resource.key_prefix(self.decoder.prefix(), of.name.as_ref()?.namespace.as_deref());
        Some((prefix + &owner.name).into_bytes())
    }

    /// The keys of the IPAddress objects of a Service.
    fn address_keys(&self, state: &KeyState) -> impl Iterator<Item = Vec<u8>> {
        state.service_addresses().filter_map(|address| match address {
            ServiceAddress::Ip(address) => Some(address_key(&self.decoder, address)),
            ServiceAddress::NodePort(_) => None,
        })
    }

    /// Whether another object has been given something that `state` held. An object that is
    /// unchanged since the revision `deleted_at` has shared it before, which Services never may.
    pub(super) fn is_taken(&self, state: &KeyState, deleted_at: i64) -> bool {
        let prefix = state.resource_prefix().unwrap_or_default();
        let holders =
            |allocation: &String| self.holders.get(&(prefix.to_vec(), allocation.clone()));
        let mut holders = state.allocations().iter().filter_map(holders).flatten();
        let since = if state.is_service() { 0 } else { deleted_at };
        let mut addresses = self.address_keys(state).filter_map(|key| self.get(&key));
        holders.any(|holder| holder.key != state.key && holder.mod_revision >= since)
            || addresses.any(|address| address.is_reserved_for_other(state))
    }

    /// Why the API server could not read a value. One such value makes every list of its resource
    /// fail. `definition` is the CRD of a custom resource.
    pub fn format_fault(
        &self,
        state: &KeyState,
        definition: Option<&KeyState>,
    ) -> Option<UndoSkip> {
        let formats = self.formats.get(state.resource_prefix()?);
        let is_in_use =
            formats.zip(StoredFormat::of(state)).is_some_and(|(all, own)| all.contains(&own));
        let has_plain =
            formats.into_iter().flatten().any(|it| matches!(it, StoredFormat::Plain(_)));
        let is_encrypted = encryption_key_id(state.value()).is_some();
        let is_readable =
            match is_encrypted.then(|| self.decoder.decode(&state.key, state.value(), 0)) {
                Some(Err(Fault::DecryptionFailed { .. })) => false,
                Some(Err(Fault::Encrypted { .. })) => is_in_use,
                Some(_) => !self.has_other_keys || is_in_use,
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
                is_stable || is_encrypted || !has_plain || is_in_use
            }
        };
        (!is_served).then_some(UndoSkip::StorageVersion)
    }
}
