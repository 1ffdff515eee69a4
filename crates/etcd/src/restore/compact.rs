//! Offline compaction: selects the records that etcd's own compaction would keep.
//!
//! Whether a record is superseded shows only later in the bucket, so the selection takes one pass
//! over all records before the database is written. Source: etcd `server/storage/mvcc/key_index.go`.

use crate::error::{Error, RecordDamage};
use crate::hashkv::TombstonesAtCompaction;
use crate::keytable::KeyTable;
use crate::revision::Revision;
use crate::status::read_record;
use rekindle_bolt::Pair;
use std::collections::BTreeMap;

/// Bytes of bbolt's leaf element, which every record needs in addition to its key and value.
const LEAF_ELEMENT_BYTES: u64 = 16;
/// Approximate bytes of memory that a cached record needs in addition to its size.
const CACHE_ENTRY_BYTES: u64 = 96;

/// Selects the records that survive a compaction. Needs about 50 bytes of memory per live key, plus
/// the cache.
#[derive(Debug)]
pub struct Compactor {
    tombstones: TombstonesAtCompaction,
    cache_limit: u64,
    /// The position of each live key's newest record up to the compact revision.
    newest: KeyTable,
    /// The position of the next record, counted from 0.
    position: u64,
    survivors: Survivors,
}

/// The records that survive a compaction.
#[derive(Debug)]
pub struct Survivors {
    compact_revision: Revision,
    records: u64,
    bytes: u64,
    kept: Kept,
}

/// Surviving records by their position in the source.
#[derive(Debug)]
enum Kept {
    /// All of them, with their content. The source does not have to be read again.
    Cached(BTreeMap<u64, CachedRecord>),
    /// Only the sizes, and only up to the compact revision: every later record survives.
    Sizes(BTreeMap<u64, u32>),
}

#[derive(Debug)]
struct CachedRecord {
    /// The key, followed by the value.
    bytes: Box<[u8]>,
    key_len: usize,
}

impl CachedRecord {
    fn pair(&self) -> Pair<'_> {
        let (key, value) = self.bytes.split_at_checked(self.key_len).unwrap_or_default();
        Pair { key, value, is_bucket: false }
    }
}

/// Bytes of a record's key and value. bbolt limits a value to 2 GiB.
fn size_of(pair: Pair<'_>) -> u32 {
    u32::try_from(pair.key.len().saturating_add(pair.value.len())).unwrap_or(u32::MAX)
}

impl Compactor {
    /// Starts a compaction at `compact_revision`. The survivors stay in memory as long as they fit
    /// into `cache_limit` bytes.
    pub fn new(
        compact_revision: Revision,
        tombstones: TombstonesAtCompaction,
        cache_limit: u64,
    ) -> Self {
        let kept = Kept::Cached(BTreeMap::new());
        let survivors = Survivors { compact_revision, records: 0, bytes: 0, kept };
        Self { tombstones, cache_limit, newest: KeyTable::new(), position: 0, survivors }
    }

    /// Adds the next record of the `key` bucket.
    pub fn add(&mut self, pair: Pair<'_>) -> Result<(), Error> {
        let (key, kv) =
            read_record(pair).map_err(|fault| RecordDamage { key: pair.key.to_vec(), fault })?;
        let (position, survivors) = (self.position, &mut self.survivors);
        self.position += 1;
        let is_compacted = key.revision <= survivors.compact_revision;
        if is_compacted {
            let superseded = match key.tombstone {
                true => self.newest.remove(kv.key),
                false => self.newest.insert(kv.key, position).map_err(|_| Error::TooManyRecords)?,
            };
            if let Some(superseded) = superseded {
                survivors.remove(superseded);
            }
            // The releases that leave such a tombstone out of HashKV keep it for watchers.
            let keeps_tombstone = key.revision == survivors.compact_revision
                && self.tombstones == TombstonesAtCompaction::Skipped;
            if key.tombstone && !keeps_tombstone {
                return Ok(());
            }
        }
        survivors.records += 1;
        survivors.bytes += u64::from(size_of(pair));
        if survivors.bytes + survivors.records * CACHE_ENTRY_BYTES > self.cache_limit {
            survivors.drop_cache();
        }
        match &mut survivors.kept {
            Kept::Cached(records) => {
                let bytes = [pair.key, pair.value].concat().into_boxed_slice();
                records.insert(position, CachedRecord { bytes, key_len: pair.key.len() });
            }
            Kept::Sizes(sizes) if is_compacted => _ = sizes.insert(position, size_of(pair)),
            Kept::Sizes(_) => {}
        }
        Ok(())
    }

    /// Ends the pass.
    pub fn finish(self) -> Survivors {
        self.survivors
    }
}

impl Survivors {
    /// The revision of the compaction.
    pub fn compact_revision(&self) -> Revision {
        self.compact_revision
    }

    /// The number of surviving records.
    pub fn records(&self) -> u64 {
        self.records
    }

    /// Bytes that the records occupy in leaves. A database with these records is never smaller.
    pub fn leaf_bytes(&self) -> u64 {
        self.bytes + self.records * LEAF_ELEMENT_BYTES
    }

    /// The records in their order, if they are all in memory.
    pub fn cached(&self) -> Option<impl Iterator<Item = Pair<'_>>> {
        match &self.kept {
            Kept::Cached(records) => Some(records.values().map(CachedRecord::pair)),
            Kept::Sizes(_) => None,
        }
    }

    /// Whether the source's record at `position`, which has `revision`, survives.
    pub(super) fn contains(&self, position: u64, revision: Revision) -> bool {
        revision > self.compact_revision
            || match &self.kept {
                Kept::Cached(records) => records.contains_key(&position),
                Kept::Sizes(sizes) => sizes.contains_key(&position),
            }
    }

    fn remove(&mut self, position: u64) {
        let size = match &mut self.kept {
            Kept::Cached(records) => records.remove(&position).map(|record| size_of(record.pair())),
            Kept::Sizes(sizes) => sizes.remove(&position),
        };
        if let Some(size) = size {
            self.records -= 1;
            self.bytes -= u64::from(size);
        }
    }

    fn drop_cache(&mut self) {
        if let Kept::Cached(records) = &self.kept {
            let sizes =
                records.iter().map(|(position, record)| (*position, size_of(record.pair())));
            self.kept = Kept::Sizes(sizes.collect());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::Backend;
    use crate::hashkv::HashRequest;
    use crate::kv::KeyValue;
    use crate::restore::{Source, copy};
    use crate::revision::RecordKey;
    use crate::schema;
    use proptest::prelude::*;
    use rekindle_bolt::{BulkWriter, Finished, Layout, Scan};

    /// A record's key in the bucket, its user key, and its value in the bucket.
    type Record = (RecordKey, u8, Vec<u8>);

    fn layout() -> Layout {
        Layout::new(1024, 1024).unwrap()
    }

    fn open(finished: Finished<Vec<u8>>) -> Backend<Vec<u8>> {
        let mut bytes = finished.out;
        bytes[..finished.metas.len()].copy_from_slice(&finished.metas);
        Backend::open(bytes).unwrap()
    }

    fn database(records: &[Record]) -> Backend<Vec<u8>> {
        let mut bucket =
            BulkWriter::new(Vec::new(), layout()).unwrap().bucket(schema::KEY).unwrap();
        records.iter().for_each(|(key, _, value)| bucket.put(&key.to_bytes(), value).unwrap());
        let meta = bucket.finish().unwrap().bucket(schema::META).unwrap();
        open(meta.finish().unwrap().finish().unwrap())
    }

    fn record_keys(backend: &Backend<Vec<u8>>) -> Vec<RecordKey> {
        let bucket = backend.key_bucket().unwrap();
        let (mut scan, mut keys) = (Scan::new(backend.db(), &bucket), Vec::new());
        while let Some(leaf) = scan.next_leaf().unwrap() {
            keys.extend(leaf.pairs().map(|pair| RecordKey::parse(pair.key).unwrap()));
        }
        keys
    }

    /// One change per revision from 2 on: a user key, and whether it is deleted.
    fn history(changes: &[(u8, bool)]) -> Vec<Record> {
        let record = |(revision, &(name, tombstone)): (i64, &(u8, bool))| {
            let first = RecordKey::first_of(Revision::new(revision).unwrap());
            let mod_revision = if tombstone { 0 } else { revision };
            let kv = KeyValue { key: &[name], mod_revision, ..KeyValue::default() };
            (RecordKey { tombstone, ..first }, name, kv.to_bytes())
        };
        (2..).zip(changes).map(record).collect()
    }

    proptest! {
        #[test]
        fn a_compacted_copy_has_the_records_that_etcd_keeps(
            changes in proptest::collection::vec((0_u8..6, any::<bool>()), 1..120),
            part in 0.0..=1.0_f64,
            cache_limit in prop_oneof![Just(0_u64), 100_u64..2000, Just(u64::MAX)],
            tombstones in prop_oneof![
                Just(TombstonesAtCompaction::Skipped),
                Just(TombstonesAtCompaction::Hashed),
            ],
        ) {
            let records = history(&changes);
            let at = Revision::new(1 + (changes.len() as f64 * part).ceil() as i64).unwrap();
            let mut compactor = Compactor::new(at, tombstones, cache_limit);
            for (key, _, value) in &records {
                compactor.add(Pair { key: &key.to_bytes(), value, is_bucket: false }).unwrap();
            }
            let (survivors, source) = (compactor.finish(), database(&records));
            let content = Source { survivors: Some(&survivors), ..source.db().into() };
            let copied = open(copy(content, None, layout(), Vec::new()).unwrap().file);

            let survives = |(key, name, _): &&Record| {
                let supersedes = |(later, other, _): &Record| {
                    other == name && later > key && later.revision <= at
                };
                let keeps_tombstone =
                    key.revision == at && tombstones == TombstonesAtCompaction::Skipped;
                key.revision > at
                    || !records.iter().any(supersedes) && (!key.tombstone || keeps_tombstone)
            };
            let expected: Vec<_> = records.iter().filter(survives).map(|record| record.0).collect();
            prop_assert_eq!(survivors.records(), expected.len() as u64);
            prop_assert_eq!(record_keys(&copied), expected);
            prop_assert!(survivors.leaf_bytes() <= copied.db().size());
            let facts = copied.facts().unwrap();
            prop_assert_eq!(facts.revision(), source.facts().unwrap().revision());
            prop_assert_eq!(facts.compaction.finished, Some(at));
            let request = HashRequest { revision: None, compact_revision: Some(at), tombstones };
            prop_assert_eq!(copied.hash_kv(&request).unwrap(), source.hash_kv(&request).unwrap());
        }
    }
}
