//! Connects the deletion of an object with that of its owner. A tombstone has no value, so the owners come from
//! earlier writes.

use super::deletions::Deletion;
use super::facts::KeyState;
use super::grouping::SWEEP_MS;
use super::rates::hash;
use rekindle_etcd::{KeyValue, Revision};
use rekindle_k8s::{Decoder, ObjectKey, Owner};
use std::collections::{HashMap, HashSet};

/// Maximum number of dependents whose owners are remembered.
const DEPENDENTS_MAX: usize = 100_000;

/// The hash of what an object's key and a reference to the object have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct ObjectId(u64);

impl ObjectId {
    /// A key has the resource and a reference has the kind. Both begin with the same letters.
    fn new(kind: &str, namespace: Option<&str>, name: &str) -> Self {
        Self(hash((kind.get(..3).map(str::to_ascii_lowercase), namespace, name)))
    }

    fn of(name: &ObjectKey) -> Self {
        Self::new(&name.resource, name.namespace.as_deref(), &name.name)
    }

    /// An owner is in the namespace of its `dependent`, or in none.
    fn of_owners(dependent: &ObjectKey, owners: &[Owner]) -> Box<[Self]> {
        let places = [dependent.namespace.as_deref(), None];
        owners.iter().flat_map(|it| places.map(|at| Self::new(&it.kind, at, &it.name))).collect()
    }
}

/// The owners of objects, and the recent deletions.
#[derive(Clone, Debug, Default)]
pub struct Owners {
    /// The owners of each object, by the hash of its key.
    of_dependent: HashMap<u64, Box<[ObjectId]>>,
    /// The revision at which the deletion of each object began, and the time of its last step.
    deleted: HashMap<ObjectId, (Revision, i64)>,
    pruned_at: i64,
}

impl Owners {
    /// Adds the owners of objects whose last write may be older than the records that are read. Returns whether a
    /// new one is among `deletions`.
    pub fn learn<'a>(
        &mut self,
        states: impl Iterator<Item = &'a KeyState>,
        deletions: impl Iterator<Item = &'a Deletion>,
    ) -> bool {
        let deleted: HashSet<_> = deletions.flat_map(|it| &it.name).map(ObjectId::of).collect();
        let known = self.of_dependent.len();
        for state in states {
            let Some((name, facts)) = state.name.as_ref().zip(state.facts.as_ref()) else {
                continue;
            };
            let owners = ObjectId::of_owners(name, &facts.owners);
            if !rekindle_k8s::is_routine(name) && owners.iter().any(|it| deleted.contains(it)) {
                self.of_dependent.insert(hash(&*state.key), owners);
            }
        }
        self.of_dependent.len() > known
    }

    pub(super) fn write(&mut self, decoder: &Decoder, name: &ObjectKey, kv: &KeyValue<'_>) {
        let key = hash(kv.key);
        if !decoder.may_have_owners(kv.key, kv.value) {
            self.of_dependent.remove(&key);
        } else if !self.of_dependent.contains_key(&key)
            && self.of_dependent.len() < DEPENDENTS_MAX
            && let Ok(object) = decoder.decode(kv.key, kv.value, 0)
        {
            self.of_dependent.insert(key, ObjectId::of_owners(name, &object.owners()));
        }
    }

    /// Records that an object exists, and is not terminating.
    pub(super) fn keep(&mut self, name: &ObjectKey) {
        self.deleted.remove(&ObjectId::of(name));
    }

    /// Records a step of an object's deletion. Returns the revision at which the deletion of an owner began.
    pub(super) fn delete(
        &mut self,
        (key, name): (&[u8], &ObjectKey),
        revision: Revision,
        at: i64,
    ) -> Option<Revision> {
        if at.abs_diff(self.pruned_at) > SWEEP_MS.unsigned_abs() {
            self.pruned_at = at;
            self.deleted.retain(|_, (_, time)| at.saturating_sub(*time) <= SWEEP_MS);
        }
        let owners = self.of_dependent.remove(&hash(key)).unwrap_or_default();
        let cause = owners.iter().filter_map(|it| Some(self.deleted.get(it)?.0)).max();
        if self.deleted.len() < DEPENDENTS_MAX {
            self.deleted.entry(ObjectId::of(name)).or_insert((revision, at)).1 = at;
        }
        cause
    }
}
