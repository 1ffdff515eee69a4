//! Lists what was created, changed and deleted in a period. It has names and field paths, but no values.

use crate::changes::object_changes;
use crate::put_back::{Revert, field_managers, without_server_fields, writers_between};
use crate::undo::kind_of;
use crate::value::Secrets;
use rekindle_etcd::{KeyValue, RecordKey, Revision};
use rekindle_k8s::{
    Decoder, Object, ObjectKey, is_derived, is_left_to_controller, is_routine, is_transient,
};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// Like changes with pauses of at most this time share a line, in milliseconds.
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
    /// Whether the key was created and then deleted in the period.
    pub is_temporary: bool,
}

/// Collects the writes of a period, in revision order.
#[derive(Debug)]
pub struct ChangeList<'a> {
    decoder: &'a Decoder,
    /// The last value of each object.
    values: HashMap<Box<[u8]>, Box<[u8]>>,
    /// The indexes of the changes of each key that was created in the period.
    new_keys: HashMap<Box<[u8]>, Vec<usize>>,
    /// The writes that are not routine.
    pub changes: Vec<ListedChange>,
    /// The number of routine writes of each resource. Changes to an object count as `status` or `by controllers`.
    pub routine: BTreeMap<String, u64>,
}

fn is_managed(name: &ObjectKey, object: &Object) -> bool {
    is_derived(object) || is_left_to_controller(name, Some(object))
}

impl<'a> ChangeList<'a> {
    /// Whether the list needs the value that a key had before `first`, its first record of the period.
    pub fn needs_earlier_value(decoder: &Decoder, first: &KeyValue<'_>) -> bool {
        decoder.key(first.key).is_some_and(|name| {
            let is_counted =
                || decoder.decode(first.key, first.value, 0).is_ok_and(|it| is_managed(&name, &it));
            !(first.version == 1 || is_transient(&name) || (is_routine(&name) && is_counted()))
        })
    }

    /// `values` has the objects at the start of the period.
    pub fn new(decoder: &'a Decoder, values: HashMap<Box<[u8]>, Box<[u8]>>) -> Self {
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
        let Some(name) = &change.name else {
            let is_internal = self.decoder.is_internal(kv.key) || kv.key == b"compact_rev_key";
            return is_internal.then(|| "API server state".to_owned());
        };
        if is_transient(name) {
            return Some(name.resource.clone());
        }
        let decode = |value: &[u8]| self.decoder.decode(kv.key, value, 0).ok();
        let before = self.values.insert(kv.key.into(), kv.value.into()).and_then(|it| decode(&it));
        let after = decode(kv.value).filter(|_| change.action != ChangeAction::Deleted);
        let mut versions = before.iter().chain(&after).peekable();
        if versions.peek().is_some() && versions.all(|it| is_managed(name, it)) {
            return Some(name.resource.clone());
        }
        let is_terminating = |object: &Option<Object>| object.as_ref().map(Object::is_terminating);
        match (is_terminating(&before), is_terminating(&after)) {
            (Some(true), None | Some(true)) => return Some("status".to_owned()),
            (_, Some(true)) => {
                change.action = ChangeAction::Deleted;
                return None;
            }
            _ => {}
        }
        let after = after?;
        let Some(before) = before else {
            change
                .managers
                .extend(field_managers(&after, "").into_iter().filter(|_| kv.version == 1));
            return None;
        };
        match Revert::default().concerns(&before, &after) {
            None => return Some("status".to_owned()),
            Some(false) => return Some("by controllers".to_owned()),
            Some(true) => {}
        }
        change.managers = writers_between(&before, &after);
        let [before, after] = [&before, &after].map(without_server_fields);
        let paths = object_changes(&before, &after, Secrets::Hidden).into_iter().map(|it| it.path);
        change.fields = paths
            .filter(|path| {
                !path.starts_with("status") && !path.contains("last-applied-configuration")
            })
            .collect();
        None
    }

    /// Groups the changes that did the same to one kind of key at about the same time. The temporary keys of a
    /// kind are one group.
    pub fn groups(&self) -> Vec<Vec<&ListedChange>> {
        let (mut groups, mut open) = (Vec::<Vec<_>>::new(), BTreeMap::new());
        for change in &self.changes {
            let what =
                (!change.is_temporary).then_some((change.action, &change.managers, &change.fields));
            let (index, last) = open
                .entry((kind_of(&change.key, change.name.is_some()), what))
                .or_insert((groups.len(), change.at));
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
