//! Chooses the keys that were deleted together, and the version of each from before the deletion.

use super::deletions::Deletion;
use super::facts::{KeyState, Link, ObjectFacts, VOLUMES, is_container};
use crate::keyspace::Entry;
use rekindle_etcd::{KeyValue, RecordKey, Revision};
use rekindle_k8s::{Decoder, is_transient};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, HashMap};

#[derive(Debug)]
enum Version {
    /// A value that is not known to be terminating.
    Present(Entry),
    Terminating,
    Removed,
}

/// The versions of one key.
#[derive(Debug, Default)]
struct Versions(BTreeMap<Revision, Version>);

impl Versions {
    /// The start of the deletion that was under way at `revision`.
    fn deletion_start(&self, revision: Revision) -> Revision {
        let earlier = self.0.range(..revision).rev();
        let marks = earlier.take_while(|(_, version)| matches!(version, Version::Terminating));
        marks.last().map_or(revision, |(first, _)| *first)
    }

    /// The start of the newest deletion.
    fn last_deletion(&self) -> Option<Revision> {
        let last = self.0.iter().rfind(|(_, version)| !matches!(version, Version::Present(_)));
        last.map(|(revision, _)| self.deletion_start(*revision))
    }

    /// The start of the first deletion from `revision` on.
    fn next_deletion(&self, revision: Revision) -> Option<Revision> {
        let mut later = self.0.range(revision..);
        later.find(|(_, version)| !matches!(version, Version::Present(_))).map(|(at, _)| *at)
    }

    /// Whether the key was deleted and written again between two revisions.
    fn has_returned(&self, from: Revision, to: Revision) -> bool {
        let is_present = |(_, version): &(_, &Version)| matches!(version, Version::Present(_));
        from < to && self.0.range(from..to).skip_while(is_present).any(|it| is_present(&it))
    }

    /// The last revision from `from` on at which the key was created with the value of `state`.
    fn return_of(&self, state: &KeyState, from: Revision) -> Option<Revision> {
        let is_return = |(_, version): &(_, &Version)| matches!(version, Version::Present(it) if it.version == 1 && it.value == state.entry.value);
        self.0.range(from..).rfind(is_return).map(|(revision, _)| *revision)
    }

    /// The value just before `revision`, unless the key was missing or terminating then.
    fn before(&self, revision: Revision) -> Option<&Entry> {
        // If no earlier version is known, the first one is the nearest.
        let nearest = self.0.range(..revision).next_back().or_else(|| self.0.first_key_value());
        match nearest? {
            (_, Version::Present(entry)) if entry.create_revision < revision.get() => Some(entry),
            _ => None,
        }
    }
}

/// A key to restore.
#[derive(Clone, Debug)]
pub struct DeletedKey {
    /// The key's last version from before the deletion began.
    pub state: KeyState,
    /// Whether the version may already be terminating, because it cannot be decrypted.
    pub is_uncertain: bool,
    /// The revision at which the deletion of the key, or of its earliest parent, began.
    pub began: Revision,
    /// Whether another deleted object may have had this one as its owner.
    pub had_dependents: bool,
    /// The revision at which the key was last created again with this value, as by an earlier undo.
    pub returned_at: Option<Revision>,
}

/// The links among the keys of a [`VersionLog`].
#[derive(Debug, Default)]
struct References<'a> {
    /// The keys that refer to each object in any version.
    dependents: BTreeMap<Link, Vec<&'a [u8]>>,
    /// The UIDs and the names in all owner references.
    owners: BTreeSet<String>,
    /// The newest deletion of an object whose owners are unknown, because it cannot be decrypted.
    last_unreadable: Option<Revision>,
}

impl References<'_> {
    /// Whether an object whose deletion began at `began` may have had dependents.
    fn may_own(&self, state: &KeyState, began: Revision) -> bool {
        match (state.uid(), &state.name) {
            (Some(uid), _) => self.owners.contains(uid) || self.last_unreadable >= Some(began),
            (None, name) => name.as_ref().is_some_and(|name| self.owners.contains(&name.name)),
        }
    }
}

/// Collects versions in any order. Of those before a floor, it keeps only the last value of each key.
#[derive(Debug)]
pub struct VersionLog<'a> {
    decoder: &'a Decoder,
    floor: Revision,
    keys: BTreeMap<Box<[u8]>, Versions>,
    /// The versions that have been decoded. Most are needed several times.
    decoded: RefCell<HashMap<VersionId, Option<ObjectFacts>>>,
}

/// A key and the revision of one of its versions.
type VersionId = (Box<[u8]>, i64);

impl<'a> VersionLog<'a> {
    /// A log for deletions that began at `floor` or later.
    pub fn new(decoder: &'a Decoder, floor: Revision) -> Self {
        Self { decoder, floor, keys: BTreeMap::new(), decoded: RefCell::default() }
    }

    /// Adds a record.
    pub fn add(&mut self, record: RecordKey, kv: &KeyValue<'_>) {
        let version = if record.tombstone {
            Version::Removed
        } else if self.decoder.is_terminating(kv.key, kv.value) == Some(true) {
            Version::Terminating
        } else {
            Version::Present(Entry::new(kv, true))
        };
        let Versions(versions) = self.keys.entry(kv.key.into()).or_default();
        versions.insert(record.revision, version);
        let mut earlier = versions.range(..self.floor);
        if let Some((&last, _)) = earlier.rfind(|(_, it)| matches!(it, Version::Present(_))) {
            *versions = versions.split_off(&last);
        }
    }

    /// The earliest known revision of a deletion. It is before the floor if the object was
    /// terminating for a long time.
    pub fn start_of(&self, deletion: &Deletion) -> Revision {
        let versions = self.keys.get(&deletion.key);
        versions.map_or(deletion.revision, |versions| versions.deletion_start(deletion.revision))
    }

    /// Whether the log has the version from before a deletion.
    pub fn has_version_before(&self, deletion: &Deletion) -> bool {
        self.entry(&deletion.key, self.start_of(deletion)).is_some()
    }

    /// The newest value of each key, terminating ones excepted.
    pub fn newest(&self, is_wanted: impl Fn(&[u8]) -> bool) -> impl Iterator<Item = KeyState> {
        self.keys.iter().filter(move |(key, _)| is_wanted(key)).filter_map(|(key, versions)| {
            versions.0.values().rev().find_map(|version| match version {
                Version::Present(entry) => Some(self.decode(key, entry.clone())),
                _ => None,
            })
        })
    }

    fn decode(&self, key: &[u8], entry: Entry) -> KeyState {
        let (id, mut decoded) = ((key.into(), entry.mod_revision), self.decoded.borrow_mut());
        if let Some(facts) = decoded.get(&id) {
            return KeyState {
                name: self.decoder.key(key),
                key: id.0,
                entry,
                facts: facts.clone(),
            };
        }
        let state = KeyState::new(self.decoder, key, entry);
        decoded.insert(id, state.facts.clone());
        state
    }

    fn entry(&self, key: &[u8], before: Revision) -> Option<&Entry> {
        self.keys.get(key)?.before(before)
    }

    fn state(&self, key: &[u8], before: Revision) -> Option<KeyState> {
        Some(self.decode(key, self.entry(key, before)?.clone()))
    }

    /// Returns the keys of `selected`, those that were deleted with them, and the deleted namespaces
    /// and CRDs that they need. A routine deletion is selected only if no controller explains it.
    pub fn deleted_with<'d>(
        &self,
        selected: impl IntoIterator<Item = &'d Deletion>,
    ) -> Vec<DeletedKey> {
        let mut pending = Vec::new();
        for deletion in selected {
            let start = self.start_of(deletion);
            let Some(state) = self.state(&deletion.key, start) else { continue };
            let is_explained = match &state.facts {
                Some(facts) => facts.has_controller() || facts.has_finished,
                None => true,
            };
            if !(deletion.is_routine && is_explained) || state.entry.lease != 0 {
                pending.push((start, state, false));
            }
        }
        let references = self.references();
        let starts: BTreeMap<_, _> =
            pending.iter().map(|(start, state, _)| (state.key.clone(), *start)).collect();
        // A key that has returned since its parent's deletion has a later deletion of its own.
        let is_separate = |key: &[u8], start: Revision| {
            let own = starts.get(key).zip(self.keys.get(key));
            own.is_some_and(|(own, versions)| versions.has_returned(start, *own))
        };
        // A dependent takes the earliest start among its parents, so those are visited first.
        pending.sort_by_key(|(start, ..)| std::cmp::Reverse(*start));
        let mut found: BTreeMap<Box<[u8]>, DeletedKey> = BTreeMap::new();
        while let Some((start, state, is_dependent)) = pending.pop() {
            if found.contains_key(&state.key) {
                continue;
            }
            for link in state.identities() {
                for key in references.dependents.get(&link).into_iter().flatten() {
                    let Some(child) = self.state(key, start).filter(|_| !is_separate(key, start))
                    else {
                        continue;
                    };
                    // The contents of a container count even if the sweep has not reached them.
                    let was_deleted = self.keys.get(*key).and_then(Versions::last_deletion);
                    if child.containers().any(|container| container == link)
                        || (was_deleted >= Some(start) && child.parents().contains(&link))
                    {
                        pending.push((start, self.last_version(child, start), true));
                    }
                }
            }
            let is_opaque = state.name.is_some() && state.facts.is_none();
            // An object is never created as terminating.
            let is_uncertain = is_opaque && !is_dependent && state.entry.version > 1;
            let had_dependents = references.may_own(&state, start);
            let returned_at = self.keys.get(&state.key).and_then(|it| it.return_of(&state, start));
            let deleted =
                DeletedKey { state, is_uncertain, began: start, had_dependents, returned_at };
            found.insert(deleted.state.key.clone(), deleted);
        }
        let mut deleted: Vec<_> = found.into_values().collect();
        deleted.extend(self.deleted_containers(&deleted, &references));
        deleted
    }

    /// The last version of a dependent before its own deletion. `child` is its version at `start`,
    /// when the deletion of its parent began.
    fn last_version(&self, child: KeyState, start: Revision) -> KeyState {
        // A later write has released a volume, and may have marked an unreadable object for deletion.
        if child.facts.is_none() || child.is_resource(VOLUMES) {
            return child;
        }
        let last = self.keys.get(&child.key).and_then(|versions| {
            let end = versions.next_deletion(start);
            match versions.0.iter().rfind(|(at, _)| end.is_none_or(|end| **at < end))? {
                (_, Version::Present(entry)) if *entry != child.entry => Some(entry.clone()),
                _ => None,
            }
        });
        last.map(|entry| self.decode(&child.key, entry)).unwrap_or(child)
    }

    fn references(&self) -> References<'_> {
        let mut found = References::default();
        for (key, versions) in &self.keys {
            for version in versions.0.values() {
                let Version::Present(entry) = version else { continue };
                let state = self.decode(key, entry.clone());
                if state.name.as_ref().is_none_or(is_transient) {
                    break;
                }
                if state.facts.is_none() {
                    found.last_unreadable = found.last_unreadable.max(versions.last_deletion());
                }
                let owners = state.facts.iter().flat_map(|facts| &facts.owners);
                found.owners.extend(owners.flat_map(|it| [it.uid.clone(), it.name.clone()]));
                for link in state.containers().chain(state.parents()) {
                    let keys = found.dependents.entry(link).or_default();
                    if keys.last() != Some(&&**key) {
                        keys.push(key);
                    }
                }
            }
        }
        found
    }

    /// The deleted namespaces and CRDs that `keys` need and do not include.
    fn deleted_containers(
        &self,
        keys: &[DeletedKey],
        references: &References<'_>,
    ) -> Vec<DeletedKey> {
        let mut needed: BTreeSet<_> = keys.iter().flat_map(|key| key.state.containers()).collect();
        for link in keys.iter().flat_map(|key| key.state.identities()) {
            needed.remove(&link);
        }
        let restore = |key: &[u8], versions: &Versions| {
            let name = self.decoder.key(key).filter(is_container)?;
            needed.contains(&Link::Name(name)).then_some(())?;
            let began = versions.last_deletion()?;
            let state = self.state(key, began)?;
            let had_dependents = references.may_own(&state, began);
            let returned_at = versions.return_of(&state, began);
            Some(DeletedKey { state, is_uncertain: false, began, had_dependents, returned_at })
        };
        self.keys.iter().filter_map(|(key, versions)| restore(key, versions)).collect()
    }
}
