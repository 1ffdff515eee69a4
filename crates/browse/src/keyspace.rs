//! The keys that exist at a revision.

use crate::key_filter::KeyFilter;
use rekindle_etcd::{KeyValue, RecordKey};
use std::collections::BTreeMap;

/// A key's metadata and, optionally, its value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    /// Revision at which the key was last created.
    pub create_revision: i64,
    /// Revision of the key's last modification.
    pub mod_revision: i64,
    /// Number of writes since the key was created, starting at 1.
    pub version: i64,
    /// ID of the attached lease, or 0 for none.
    pub lease: i64,
    /// Size of the value in bytes.
    pub bytes: u64,
    /// The value, if values were requested and it fit in the memory limit.
    pub value: Option<Box<[u8]>>,
}

impl Entry {
    /// Creates an entry from a put record.
    pub fn new(kv: &KeyValue<'_>, with_value: bool) -> Self {
        Self {
            create_revision: kv.create_revision,
            mod_revision: kv.mod_revision,
            version: kv.version,
            lease: kv.lease,
            bytes: kv.value.len() as u64,
            value: with_value.then(|| kv.value.into()),
        }
    }
}

/// Replays records in revision order to find the keys that exist at the end. Memory use grows with
/// the number of selected keys.
#[derive(Debug)]
pub struct Keyspace {
    filter: KeyFilter,
    /// Remaining memory budget for values, in bytes.
    value_budget: u64,
    keys: BTreeMap<Box<[u8]>, Entry>,
}

impl Keyspace {
    /// Collects the keys in `wanted` without their values.
    pub fn keys_only(wanted: KeyFilter) -> Self {
        Self::with_values_up_to(0, wanted)
    }

    /// Collects the keys in `wanted` with all their values.
    pub fn with_values(wanted: KeyFilter) -> Self {
        Self::with_values_up_to(u64::MAX, wanted)
    }

    /// Collects the keys in `wanted`, keeping values up to a total of `bytes`.
    pub fn with_values_up_to(bytes: u64, wanted: KeyFilter) -> Self {
        Self { filter: wanted, value_budget: bytes, keys: BTreeMap::new() }
    }

    /// Applies the next record.
    pub fn add(&mut self, key: RecordKey, kv: &KeyValue<'_>) {
        // A record without a key is a revision bump or an erased record.
        if kv.key.is_empty() || !self.filter.matches(kv.key) {
            return;
        }
        let known = self.keys.get_mut(kv.key);
        self.value_budget +=
            known.as_ref().and_then(|it| it.value.as_ref()).map_or(0, |it| it.len() as u64);
        if key.tombstone {
            self.keys.remove(kv.key);
            return;
        }
        let entry =
            Entry::new(kv, kv.value.len() as u64 <= self.value_budget && self.value_budget > 0);
        if entry.value.is_some() {
            self.value_budget -= entry.bytes;
        }
        match known {
            Some(known) => *known = entry,
            None => _ = self.keys.insert(kv.key.into(), entry),
        }
    }

    /// Returns the keys that exist after the last record.
    pub fn finish(self) -> BTreeMap<Box<[u8]>, Entry> {
        self.keys
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use rekindle_etcd::Revision;

    /// Calls `on_record` for each put (`key=value`) and delete (`key`), with one revision each,
    /// starting at 2.
    pub(crate) fn feed_records(
        records: &[&str],
        mut on_record: impl FnMut(RecordKey, &KeyValue<'_>),
    ) {
        let mut known: BTreeMap<&str, (i64, i64)> = BTreeMap::new();
        for (revision, record) in (2..).zip(records) {
            let (key, value) =
                record.split_once('=').map_or((*record, None), |(k, v)| (k, Some(v)));
            let tombstone = value.is_none();
            let place = RecordKey { revision: Revision::new(revision).unwrap(), sub: 0, tombstone };
            let Some(value) = value else {
                // etcd writes no tombstone for a missing key.
                if known.remove(key).is_some() {
                    on_record(place, &KeyValue { key: key.as_bytes(), ..KeyValue::default() });
                }
                continue;
            };
            let (created, version) = known.entry(key).or_insert((revision, 0));
            *version += 1;
            on_record(
                place,
                &KeyValue {
                    key: key.as_bytes(),
                    create_revision: *created,
                    mod_revision: revision,
                    version: *version,
                    value: value.as_bytes(),
                    lease: 0,
                },
            );
        }
    }

    #[test]
    fn keeps_only_live_keys() {
        let mut keyspace = Keyspace::with_values(KeyFilter::prefix(b"a/"));
        let records = ["a/1=x", "b/1=x", "a/2=y", "a/1=xyz", "a/3=z", "a/3", "", "a/2", "a/2=w"];
        feed_records(&records, |key, kv| keyspace.add(key, kv));
        let keys = keyspace.finish();
        let names: Vec<_> = keys.keys().map(|key| str::from_utf8(key).unwrap()).collect();
        assert_eq!(names, ["a/1", "a/2"]);
        let first = &keys[&b"a/1"[..]];
        assert_eq!((first.create_revision, first.mod_revision, first.version), (2, 5, 2));
        assert_eq!((first.bytes, first.value.as_deref()), (3, Some(&b"xyz"[..])));
        assert_eq!(keys[&b"a/2"[..]].version, 1, "the key was created again");
    }

    #[test]
    fn keeps_values_within_budget() {
        let mut keyspace = Keyspace::with_values_up_to(5, KeyFilter::prefix(b""));
        // The second value fits only after the first has shrunk. A delete frees its value's budget.
        let records = ["a=four", "b=two", "a=2", "b=to", "c=123", "a", "d=12"];
        feed_records(&records, |key, kv| keyspace.add(key, kv));
        let keys = keyspace.finish();
        let has: Vec<_> = keys.values().map(|it| it.value.is_some()).collect();
        assert_eq!(has, [true, false, true]);
    }
}
