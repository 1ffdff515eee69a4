//! All versions of a key.

use crate::keyspace::Entry;
use rekindle_etcd::{KeyValue, RecordKey};
use std::collections::BTreeMap;

/// One version of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyVersion {
    /// Revision and sub-revision of the change.
    pub record_key: RecordKey,
    /// The written value and its metadata, or `None` if the key was deleted.
    pub entry: Option<Entry>,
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
