//! All versions of a key.

use crate::change_list::{Update, is_managed};
use crate::keyspace::Entry;
use rekindle_etcd::{KeyValue, RecordKey};
use rekindle_k8s::{Decoder, is_left_to_controller, is_transient};
use std::collections::BTreeMap;

/// One version of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyVersion {
    /// Revision and sub-revision of the change.
    pub record_key: RecordKey,
    /// The written value and its metadata, or `None` if the key was deleted.
    pub entry: Option<Entry>,
}

/// What a version means for a user who looks for a bad change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VersionKind {
    /// Only an object's status or a controller's metadata has changed.
    Bookkeeping,
    /// Nothing has changed that a revert would touch.
    Automatic,
    /// A client has changed the value.
    Edit,
    /// The object was marked for deletion.
    Terminating,
    /// The key was deleted.
    Deletion,
    /// The key was created, is not worth restoring, or cannot be compared with its previous version.
    Irreversible,
}

impl KeyVersion {
    /// Classifies this version of `key`. `before` is the previous version that is known.
    pub fn kind(&self, before: Option<&Self>, key: &[u8], decoder: &Decoder) -> VersionKind {
        let Some(before) = before.and_then(|it| it.entry.as_ref()) else {
            return VersionKind::Irreversible;
        };
        let Some(name) = decoder.key(key) else {
            return match &self.entry {
                _ if before.lease != 0 || decoder.is_internal(key) => VersionKind::Irreversible,
                None => VersionKind::Deletion,
                Some(entry) if entry.version == 1 => VersionKind::Irreversible,
                Some(entry) if entry.value == before.value => VersionKind::Automatic,
                Some(_) => VersionKind::Edit,
            };
        };
        let decode = |entry: &Entry| decoder.decode(key, entry.value.as_deref()?, 0).ok();
        let earlier = decode(before);
        let deletion = if is_transient(&name) || is_left_to_controller(&name, earlier.as_ref()) {
            VersionKind::Irreversible
        } else if self.entry.is_some() {
            VersionKind::Terminating
        } else {
            VersionKind::Deletion
        };
        let Some(entry) = &self.entry else { return deletion };
        // A field that is not decoded may have changed too.
        let objects = earlier.zip(decode(entry)).filter(|(one, other)| {
            one.is_whole && other.is_whole && entry.create_revision == before.create_revision
        });
        let Some((earlier, later)) = objects else { return VersionKind::Irreversible };
        let is_left =
            is_transient(&name) || [&earlier, &later].iter().all(|it| is_managed(&name, it));
        match Update::between(&earlier, &later) {
            // An undo has ended the deletion.
            _ if earlier.is_terminating() && !later.is_terminating() => VersionKind::Irreversible,
            Update::Terminating => deletion,
            Update::Status | Update::Bookkeeping if entry.version.abs_diff(before.version) == 1 => {
                VersionKind::Bookkeeping
            }
            Update::Fields { is_by_client: true, .. } if !is_left => VersionKind::Edit,
            _ => VersionKind::Automatic,
        }
    }
}

/// Collects the versions of one key. Records may arrive in any order and more than once.
#[derive(Debug)]
pub struct KeyHistory {
    key: Vec<u8>,
    versions: BTreeMap<RecordKey, Option<Entry>>,
}

impl KeyHistory {
    /// Starts collecting the versions of `key`.
    pub fn new(key: &[u8]) -> Self {
        Self { key: key.to_vec(), versions: BTreeMap::new() }
    }

    /// Adds a record. Records of other keys are ignored.
    pub fn add(&mut self, record_key: RecordKey, kv: &KeyValue<'_>) {
        if kv.key == self.key {
            let entry = || (!record_key.tombstone).then(|| Entry::new(kv, true));
            self.versions.entry(record_key).or_insert_with(entry);
        }
    }

    /// Returns the versions, oldest first.
    pub fn finish(self) -> Vec<KeyVersion> {
        self.versions
            .into_iter()
            .map(|(record_key, entry)| KeyVersion { record_key, entry })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::tests::feed_records;

    #[test]
    fn deduplicates_versions() {
        let mut history = KeyHistory::new(b"a");
        for _ in 0..2 {
            feed_records(&["a=1", "b=1", "a=22", "a", "a=3"], |key, kv| history.add(key, kv));
        }
        let shown =
            |it: &KeyVersion| (it.record_key.revision.get(), it.entry.as_ref().map(|it| it.bytes));
        let versions: Vec<_> = history.finish().iter().map(shown).collect();
        assert_eq!(versions, [(2, Some(1)), (4, Some(2)), (5, None), (6, Some(1))]);
    }
}
