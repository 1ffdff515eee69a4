//! Lists what was created, changed and deleted in a period. It has names and field paths, but no values.

use crate::changes::object_changes;
use crate::keyspace::Entry;
use crate::put_back::{Revert, field_managers, without_server_fields, writers_between};
use crate::undo::kind_of;
use crate::value::Secrets;
use rekindle_etcd::{KeyValue, RecordKey, Revision};
use rekindle_k8s::{
    Decoder, Object, ObjectKey, is_derived, is_left_to_controller, is_routine, is_transient,
};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// Number of keys that are created and deleted in a period, from which their kind counts as short-lived.
const TEMPORARY_KEYS_MIN: usize = 3;
/// Similar changes with pauses of at most this time share a line, in milliseconds.
const GROUP_PAUSE_MS: i64 = 60_000;

/// What happened to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChangeAction {
    /// The key was created.
    Created,
    /// Its value changed.
    Changed,
    /// It was deleted, or marked for deletion.
    Deleted,
}

/// One write that is not routine.
#[derive(Clone, Debug)]
pub struct ListedChange {
    /// The revision of the write.
    pub revision: Revision,
    /// Its time, in milliseconds since the Unix epoch.
    pub at: i64,
    /// The etcd key.
    pub key: Box<[u8]>,
    /// The object that the key names.
    pub name: Option<ObjectKey>,
    /// What the write did.
    pub action: ChangeAction,
    /// The field managers of the write. Kubernetes records none for a removal.
    pub managers: BTreeSet<String>,
    /// The paths of the changed fields of an object that can be decoded.
    pub fields: Vec<String>,
    /// Whether the key is one of several of its kind that were created and then deleted in the period, or was as
    /// short-lived as those.
    pub is_temporary: bool,
    /// For a deletion, the number of revisions for which the key has existed.
    lifetime: Option<i64>,
}

/// Collects the writes of a period, in revision order.
#[derive(Debug)]
pub struct ChangeList<'a> {
    decoder: &'a Decoder,
    /// The last version of each key. Only objects need their values.
    values: HashMap<Box<[u8]>, Entry>,
    /// The indexes of the changes of each key that was created in the period.
    new_keys: HashMap<Box<[u8]>, Vec<usize>>,
    /// The writes that are not routine.
    pub changes: Vec<ListedChange>,
    /// The number of routine writes of each resource. Changes to an object count as `status` or `by controllers`.
    pub routine: BTreeMap<String, u64>,
}

/// Whether a controller would overwrite a revert of the object.
pub(crate) fn is_managed(name: &ObjectKey, object: &Object) -> bool {
    is_derived(object)
        || is_left_to_controller(name, Some(object))
        || (is_routine(name) && object.owners().iter().any(|owner| owner.is_controller))
}

/// What a write has changed in an existing object.
pub(crate) enum Update {
    /// Only the status, or the progress of its deletion.
    Status,
    /// Also metadata that a controller keeps.
    Bookkeeping,
    /// The object was marked for deletion.
    Terminating,
    /// Other fields, with their paths. `is_by_client` is false if all belong to controllers.
    Fields { paths: Vec<String>, is_by_client: bool },
}

impl Update {
    pub(crate) fn between(before: &Object, after: &Object) -> Self {
        if after.is_terminating() {
            return if before.is_terminating() { Self::Status } else { Self::Terminating };
        }
        let Some(is_by_client) = Revert::default().concerns(before, after) else {
            return Self::Status;
        };
        let [before, after] = [before, after].map(without_server_fields);
        let paths = object_changes(&before, &after, Secrets::Hidden).into_iter().map(|it| it.path);
        let paths = Vec::from_iter(paths.filter(|path| {
            !path.starts_with("status") && !path.contains("last-applied-configuration")
        }));
        let is_renewal = after.kind == "Lease" && paths == ["spec.renewTime"];
        // A script that has once written a status looks like a controller.
        if is_renewal || (!is_by_client && paths.iter().all(|path| path.starts_with("metadata"))) {
            return Self::Bookkeeping;
        }
        Self::Fields { paths, is_by_client }
    }
}

impl<'a> ChangeList<'a> {
    /// Whether the list needs the value that a key had before `first`, its first record of the period.
    pub fn needs_earlier_value(decoder: &Decoder, first: &KeyValue<'_>) -> bool {
        // A tombstone has version 0.
        decoder.key(first.key).map_or(first.version == 0, |name| {
            // Hand-written Endpoints that were emptied look like those of a controller.
            let is_counted = || {
                name.resource != "endpoints"
                    && decoder
                        .decode(first.key, first.value, 0)
                        .is_ok_and(|it| is_managed(&name, &it))
            };
            !(first.version == 1 || is_transient(&name) || (is_routine(&name) && is_counted()))
        })
    }

    /// `values` has the objects at the start of the period.
    pub fn new(decoder: &'a Decoder, values: HashMap<Box<[u8]>, Entry>) -> Self {
        Self {
            decoder,
            values,
            new_keys: HashMap::new(),
            changes: Vec::new(),
            routine: BTreeMap::new(),
        }
    }

    /// Adds a record that was written at the time `at`.
    pub fn add(&mut self, record: RecordKey, kv: &KeyValue<'_>, at: i64) {
        let action = match (record.tombstone, kv.version) {
            (true, _) => ChangeAction::Deleted,
            (false, 1) => ChangeAction::Created,
            (false, _) => ChangeAction::Changed,
        };
        let mut change = ListedChange {
            revision: record.revision,
            at,
            key: kv.key.into(),
            name: self.decoder.key(kv.key),
            action,
            managers: BTreeSet::new(),
            fields: Vec::new(),
            is_temporary: false,
            lifetime: None,
        };
        if let Some(kind) = self.describe(&mut change, kv) {
            *self.routine.entry(kind).or_default() += 1;
            return;
        }
        if change.action == ChangeAction::Created {
            self.new_keys.insert(kv.key.into(), Vec::new());
        }
        self.new_keys.get_mut(kv.key).into_iter().for_each(|own| own.push(self.changes.len()));
        let ended = (change.action == ChangeAction::Deleted).then(|| self.new_keys.remove(kv.key));
        self.changes.push(change);
        for index in ended.flatten().unwrap_or_default() {
            self.changes.get_mut(index).into_iter().for_each(|change| change.is_temporary = true);
        }
    }

    /// Adds the managers and the fields to `change`. Returns what it counts as, if it is routine.
    fn describe(&mut self, change: &mut ListedChange, kv: &KeyValue<'_>) -> Option<String> {
        if let Some(name) = change.name.as_ref().filter(|name| is_transient(name)) {
            return Some(name.resource.clone());
        }
        let earlier = self.values.insert(kv.key.into(), Entry::new(kv, change.name.is_some()));
        change.lifetime =
            earlier.as_ref().map(|it| change.revision.get().saturating_sub(it.create_revision));
        let Some(name) = &change.name else {
            if self.decoder.is_internal(kv.key) || kv.key == b"compact_rev_key" {
                return Some("API server state".to_owned());
            }
            let has_lease =
                kv.lease != 0 || earlier.is_some_and(|it| it.lease != 0 && kv.version == 0);
            return has_lease.then(|| "keys with a lease".to_owned());
        };
        let decode = |value: &[u8]| self.decoder.decode(kv.key, value, 0).ok();
        let before = earlier.and_then(|it| decode(it.value.as_deref()?));
        let after = decode(kv.value).filter(|_| change.action != ChangeAction::Deleted);
        let mut versions = before.iter().chain(&after).peekable();
        if versions.peek().is_some() && versions.all(|it| is_managed(name, it)) {
            return Some(name.resource.clone());
        }
        let Some(after) = after else {
            return before.is_some_and(|it| it.is_terminating()).then(|| "status".to_owned());
        };
        match before.as_ref().map(|before| (before, Update::between(before, &after))) {
            Some((_, Update::Status)) => return Some("status".to_owned()),
            Some((_, Update::Bookkeeping)) => return Some("by controllers".to_owned()),
            Some((before, Update::Fields { paths, .. })) => {
                change.managers = writers_between(before, &after);
                change.fields = paths;
            }
            _ if after.is_terminating() => change.action = ChangeAction::Deleted,
            _ if kv.version == 1 => change.managers = field_managers(&after, ""),
            _ => {}
        }
        None
    }

    /// Sorts the changes, and finds the short-lived keys that were created just before the period.
    pub fn finish(&mut self) {
        self.changes.sort_by_key(|change| change.revision);
        let kind = |change: &ListedChange| kind_of(&change.key, change.name.is_some()).to_vec();
        let deletions = self.changes.iter_mut().filter(|it| it.action == ChangeAction::Deleted);
        let (temporary, others): (Vec<_>, Vec<_>) = deletions.partition(|it| it.is_temporary);
        let mut usual = HashMap::<_, (usize, i64)>::new();
        for change in temporary {
            let (count, longest) = usual.entry(kind(change)).or_default();
            *count += 1;
            *longest = change.lifetime.unwrap_or_default().max(*longest);
        }
        usual.retain(|_, (count, _)| *count >= TEMPORARY_KEYS_MIN);
        for change in others {
            let ages = usual.get(&kind(change)).zip(change.lifetime);
            change.is_temporary = ages.is_some_and(|((_, longest), own)| own / 2 <= *longest);
        }
        for change in self.changes.iter_mut().filter(|it| it.is_temporary) {
            change.is_temporary = usual.contains_key(&kind(change));
        }
    }

    /// Groups the changes that did the same to one kind of key at about the same time. The temporary keys of a
    /// kind are one group.
    pub fn groups(&self) -> Vec<Vec<&ListedChange>> {
        let (mut groups, mut open) = (Vec::<Vec<_>>::new(), BTreeMap::new());
        for change in &self.changes {
            let what =
                (!change.is_temporary).then_some((change.action, &change.managers, &change.fields));
            // A loop makes the same change in many namespaces.
            let kind = match &change.name {
                Some(name) if what.is_some() && !change.fields.is_empty() => {
                    name.resource.as_bytes()
                }
                name => kind_of(&change.key, name.is_some()),
            };
            let (index, last) = open.entry((kind, what)).or_insert((groups.len(), change.at));
            if change.at.saturating_sub(std::mem::replace(last, change.at)) > GROUP_PAUSE_MS
                && !change.is_temporary
            {
                *index = groups.len();
            }
            match groups.get_mut(*index) {
                Some(group) => group.push(change),
                None => groups.push(vec![change]),
            }
        }
        groups
    }
}
