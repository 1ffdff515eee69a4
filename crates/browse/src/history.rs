//! All versions of a key.

use crate::keyspace::Entry;
use rekindle_etcd::{KeyValue, RecordKey};
use std::collections::BTreeMap;

/// One version of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    /// Revision and sub-revision of the change.
    pub place: RecordKey,
    /// The written value and its metadata, or `None` if the key was deleted.
    pub entry: Option<Entry>,
}

/// Collects the versions of one key. Records may arrive in any order and more than once.
#[derive(Debug)]
pub struct History {
    key: Vec<u8>,
    versions: BTreeMap<RecordKey, Option<Entry>>,
}

impl History {
    /// Starts collecting the versions of `key`.
    #[must_use]
    pub fn of(key: &[u8]) -> Self {
        Self { key: key.to_vec(), versions: BTreeMap::new() }
    }

    /// Adds a record. Records of other keys are ignored.
    pub fn add(&mut self, place: RecordKey, kv: &KeyValue<'_>) {
        if kv.key == self.key {
            let entry = || (!place.tombstone).then(|| Entry::new(kv, true));
            self.versions.entry(place).or_insert_with(entry);
        }
    }

    /// Returns the versions, oldest first.
    #[must_use]
    pub fn finish(self) -> Vec<Version> {
        self.versions.into_iter().map(|(place, entry)| Version { place, entry }).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::tests::tell;

    #[test]
    fn each_version_once() {
        let mut history = History::of(b"a");
        for _ in 0..2 {
            tell(&["a=1", "b=1", "a=22", "a", "a=3"], |key, kv| history.add(key, kv));
        }
        let shown = |it: &Version| (it.place.revision.get(), it.entry.as_ref().map(|it| it.bytes));
        let versions: Vec<_> = history.finish().iter().map(shown).collect();
        assert_eq!(versions, [(2, Some(1)), (4, Some(2)), (5, None), (6, Some(1))]);
    }
}
