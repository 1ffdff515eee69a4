//! HashKV: the hash of the keyspace by which members are compared.
//!
//! The hash is a CRC-32C of the bucket name `key`, followed by the key and value of each record in
//! order. It covers the records up to the hashed revision, without those that a compaction at the
//! compact revision removes. Two hashes are comparable only if both revisions are equal. Source:
//! etcd `server/storage/mvcc/hash.go` and `kvstore.go`; verified against 3.4, 3.5, 3.6 and 3.7.

use crate::backend::{Backend, Facts};
use crate::bits::Bits;
use crate::crc::{Crc32c, replace_prefix};
use crate::error::{Error, RecordDamage};
use crate::keytable::KeyTable;
use crate::records::{Records, RecordsError};
use crate::revision::Revision;
use crate::schema;
use crate::status::read_record;
use crate::version::Version;
use rekindle_bolt::{Pair, ReadAt, Scan};
use std::ops::ControlFlow;

/// The parameters of a HashKV computation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HashRequest {
    /// The last revision to hash; `None` for the latest.
    pub revision: Option<Revision>,
    /// The compact revision to assume; `None` for the database's own.
    pub compact_revision: Option<Revision>,
    /// The tombstone rule of the server whose hash the result is compared with.
    pub tombstones: TombstonesAtCompaction,
}

/// How HashKV treats a tombstone whose revision equals the compact revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum TombstonesAtCompaction {
    /// The tombstone is not hashed. This applies from etcd 3.4.34, 3.5.16 and 3.6.0 on (PR 18475).
    #[default]
    Skipped,
    /// The tombstone is hashed if it is present. This applies to earlier releases.
    Hashed,
    /// Like `Skipped`, for the hash that a server computes while it compacts at the hashed revision.
    /// That compaction keeps the revision's tombstones, which changes the hash if no key is live.
    SkippedWhileCompacting,
}

impl TombstonesAtCompaction {
    /// The rule of a release of etcd.
    pub fn of(version: Version) -> Self {
        let skips_from = match (version.major, version.minor) {
            (..=3, ..=3) => return Self::Hashed,
            (3, 4) => 34,
            (3, 5) => 16,
            _ => 0,
        };
        if version.patch >= skips_from { Self::Skipped } else { Self::Hashed }
    }

    /// The rules by which a server of this version may have computed a hash, the usual one first.
    /// Its response does not say whether it scanned or remembered the hash from a compaction.
    pub fn possible(version: &str) -> &'static [Self] {
        match Version::parse(version).map(Self::of) {
            Some(Self::Hashed) => &[Self::Hashed],
            _ => &[Self::Skipped, Self::SkippedWhileCompacting],
        }
    }
}

/// A HashKV. The hash is meaningful only together with the two revisions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashKv {
    /// The hash.
    pub hash: u32,
    /// The revision up to which records were hashed.
    pub revision: Revision,
    /// The compact revision; `None` if there was never a compaction, which etcd reports as -1.
    pub compact_revision: Option<Revision>,
}

impl<S: ReadAt> Backend<S> {
    /// Computes the HashKV that etcd would return for this database. Needs about 30 bytes of memory
    /// per live key if there is a compact revision, and almost none otherwise.
    ///
    /// # Errors
    /// [`Error::Compacted`], [`Error::FutureRevision`] or [`Error::CompactRevision`] for an invalid
    /// request; [`Error::Bolt`] or [`Error::Record`] if the database is corrupt.
    pub fn hash_kv(&self, request: &HashRequest) -> Result<HashKv, Error> {
        let mut hasher = HashKvHasher::new(request, &self.facts()?)?;
        let bucket = self.key_bucket()?;
        let mut scan = Scan::new(self.db(), &bucket);
        while let Some(leaf) = scan.next_leaf()? {
            for pair in leaf.pairs() {
                if hasher.add(pair)?.is_break() {
                    return Ok(hasher.finish());
                }
            }
        }
        Ok(hasher.finish())
    }

    /// Like [`Self::hash_kv`], but hashes `records` instead of the database's own `key` bucket.
    ///
    /// # Errors
    /// Those of [`Self::hash_kv`]; [`RecordsError::Records`].
    pub fn hash_kv_of(
        &self,
        records: &mut dyn Records,
        request: &HashRequest,
    ) -> Result<HashKv, RecordsError> {
        let mut hasher = HashKvHasher::new(request, &self.facts()?)?;
        while let Some(pair) = records.next_record().map_err(RecordsError::Records)? {
            if hasher.add(pair)?.is_break() {
                break;
            }
        }
        Ok(hasher.finish())
    }
}

/// Computes the HashKV of a keyspace from its records, in order.
///
/// Up to the compact revision, only the newest record of each live key counts, and which record
/// that is becomes known only at the end. All records are therefore hashed as they arrive, and the
/// running hash is saved after each candidate. The hash of the bytes between two saved states can
/// then be combined without rereading them.
pub struct HashKvHasher {
    revision: Revision,
    compact_revision: Option<Revision>,
    tombstones: TombstonesAtCompaction,
    crc: Crc32c,
    newest: KeyTable,
    /// Number of records added so far.
    ordinal: u64,
    /// The hash state after each record up to the compact revision.
    marks: Marks,
    /// Number of bytes hashed after the compact revision.
    tail_bytes: u64,
    /// The compact revision is above the database's own, so compacted records are still present.
    simulates_compaction: bool,
    /// The records that this simulated compaction keeps. Set at the first record after it.
    survivors: Option<Bits>,
    /// Whether the hashed revision has a tombstone that the server's compaction keeps.
    keeps_tombstone: bool,
}

impl HashKvHasher {
    /// Starts a hash of the database that `facts` describes.
    ///
    /// # Errors
    /// [`Error::Compacted`], [`Error::FutureRevision`] or [`Error::CompactRevision`] for an invalid
    /// request.
    pub fn new(request: &HashRequest, facts: &Facts) -> Result<Self, Error> {
        let latest = facts.revision();
        let revision = request.revision.unwrap_or(latest);
        let own = facts.compaction.revision();
        let compact_revision = request.compact_revision.or(own);
        if let Some(compact) = own.filter(|own| compact_revision < Some(*own)) {
            let asked = compact_revision.unwrap_or_default();
            return Err(Error::CompactRevision { asked, compact });
        }
        if let Some(compact) = compact_revision.filter(|compact| revision < *compact) {
            return Err(Error::Compacted { asked: revision, compact });
        }
        if revision > latest {
            return Err(Error::FutureRevision { asked: revision, latest });
        }
        Ok(Self {
            revision,
            compact_revision,
            tombstones: request.tombstones,
            crc: initial_crc(),
            newest: KeyTable::new(),
            ordinal: 0,
            marks: Marks::default(),
            tail_bytes: 0,
            simulates_compaction: compact_revision > own,
            survivors: None,
            keeps_tombstone: false,
        })
    }

    /// Adds the next record. Returns `Break` at the first record after the hashed revision.
    pub fn add(&mut self, pair: Pair<'_>) -> Result<ControlFlow<()>, Error> {
        let (key, kv) =
            read_record(pair).map_err(|fault| RecordDamage { key: pair.key.to_vec(), fault })?;
        if key.revision > self.revision {
            return Ok(ControlFlow::Break(()));
        }
        let Some(compact) = self.compact_revision else {
            self.hash(pair);
            return Ok(ControlFlow::Continue(()));
        };
        if self.simulates_compaction && key.revision > compact && self.survivors.is_none() {
            self.survivors = Some(self.live_records());
        }
        if key.tombstone {
            self.newest.remove(kv.key);
            self.keeps_tombstone = key.revision == self.revision
                && self.tombstones == TombstonesAtCompaction::SkippedWhileCompacting;
        } else {
            self.newest.insert(kv.key, self.ordinal).map_err(|_| Error::TooManyRecords)?;
        }
        self.ordinal += 1;
        let skipped = self.tombstones != TombstonesAtCompaction::Hashed
            && key.tombstone
            && key.revision == compact;
        let bytes = if skipped { 0 } else { self.hash(pair) };
        if key.revision > compact {
            self.tail_bytes += bytes;
        } else {
            self.marks.push(Mark { crc: self.crc.value(), bytes });
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Hashes a record, and returns the number of bytes hashed.
    fn hash(&mut self, pair: Pair<'_>) -> u64 {
        self.crc.update(pair.key);
        self.crc.update(pair.value);
        (pair.key.len() + pair.value.len()) as u64
    }

    /// The HashKV of the records that were added.
    pub fn finish(self) -> HashKv {
        let hash = match (self.newest.len(), &self.survivors) {
            _ if self.keeps_tombstone => self.hash_of(&self.live_records()),
            // If no key is live, a server hashes every record that its compaction has kept.
            (0, Some(survivors)) => self.hash_of(survivors),
            (0, None) if !self.simulates_compaction => self.crc.value(),
            _ => self.hash_of(&self.live_records()),
        };
        HashKv { hash, revision: self.revision, compact_revision: self.compact_revision }
    }

    /// The records up to the compact revision that are the newest of a live key.
    fn live_records(&self) -> Bits {
        let live = self.newest.ordinals().filter(|ordinal| *ordinal < self.marks.len);
        Bits::of(live, self.marks.len)
    }

    /// The hash of the `kept` records up to the compact revision, and of all later records.
    fn hash_of(&self, kept: &Bits) -> u32 {
        let start = initial_crc().value();
        // `total` is the hash of the kept records before the current run of kept records. `before`
        // and `after` are the running hash at the start and the end of that run, and `bytes` is its
        // length.
        let (mut total, mut before, mut after, mut bytes) = (start, start, start, 0);
        for (ordinal, mark) in (0..).zip(self.marks.iter()) {
            if kept.contains(ordinal) {
                bytes += mark.bytes;
            } else {
                total = replace_prefix(total, before, after, bytes);
                (before, bytes) = (mark.crc, 0);
            }
            after = mark.crc;
        }
        replace_prefix(total, before, self.crc.value(), bytes + self.tail_bytes)
    }
}

/// The hash state before the first record.
fn initial_crc() -> Crc32c {
    let mut crc = Crc32c::new();
    crc.update(schema::KEY);
    crc
}

/// The running hash after a record.
struct Mark {
    crc: u32,
    /// Bytes of the record that were hashed.
    bytes: u64,
}

/// A list of marks, eight bytes each. It can be very long, so it grows in chunks instead of being
/// reallocated.
#[derive(Default)]
struct Marks {
    chunks: Vec<Vec<(u32, u32)>>,
    len: u64,
}

/// Number of marks in a chunk.
const CHUNK_MARKS: usize = 1 << 14;

impl Marks {
    fn push(&mut self, mark: Mark) {
        // bbolt limits a value to 2 GiB.
        let mark = (mark.crc, u32::try_from(mark.bytes).unwrap_or(u32::MAX));
        self.len += 1;
        match self.chunks.last_mut().filter(|chunk| chunk.len() < CHUNK_MARKS) {
            Some(chunk) => chunk.push(mark),
            None => {
                let mut chunk = Vec::with_capacity(CHUNK_MARKS);
                chunk.push(mark);
                self.chunks.push(chunk);
            }
        }
    }

    fn iter(&self) -> impl Iterator<Item = Mark> {
        let marks = self.chunks.iter().flatten();
        marks.map(|(crc, bytes)| Mark { crc: *crc, bytes: u64::from(*bytes) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::KeyValue;
    use crate::records::RecordsFault;
    use crate::revision::RecordKey;
    use proptest::prelude::*;
    use rekindle_bolt::{BulkWriter, Layout};
    use std::collections::HashMap;

    /// One change: a key, and whether it is deleted.
    type Op = (u16, bool);

    /// The records of these changes, one per revision from revision 2 on.
    fn records(ops: &[Op]) -> Vec<(RecordKey, Vec<u8>, u16)> {
        let record = |(number, (key, deleted)): (i64, &Op)| {
            let at = RecordKey::first_of(Revision::new(number).unwrap());
            let name = key.to_be_bytes();
            let revision = if *deleted { 0 } else { number };
            let kv = KeyValue { key: &name, mod_revision: revision, ..KeyValue::default() };
            (RecordKey { tombstone: *deleted, ..at }, kv.to_bytes(), *key)
        };
        (2..).zip(ops).map(record).collect()
    }

    fn a_database(records: &[(RecordKey, Vec<u8>, u16)]) -> Vec<u8> {
        let layout = Layout::new(1024, 1024).unwrap();
        let writer = BulkWriter::new(Vec::new(), layout).unwrap();
        let mut bucket = writer.bucket(schema::KEY).unwrap();
        for (key, value, _) in records {
            bucket.put(&key.to_bytes(), value).unwrap();
        }
        let finished = bucket.finish().unwrap().bucket(schema::META).unwrap().finish().unwrap();
        let finished = finished.finish().unwrap();
        let mut bytes = finished.out;
        bytes[..finished.metas.len()].copy_from_slice(&finished.metas);
        bytes
    }

    /// A record source: the records, the index of the next one, and the current record's key.
    struct ExternalRecords(Vec<(RecordKey, Vec<u8>, u16)>, usize, Vec<u8>);

    impl Records for ExternalRecords {
        fn next_record(&mut self) -> Result<Option<Pair<'_>>, RecordsFault> {
            let Some((key, value, _)) = self.0.get(self.1) else { return Ok(None) };
            self.1 += 1;
            self.2 = key.to_bytes();
            Ok(Some(Pair { key: &self.2, value, is_bucket: false }))
        }
    }

    /// A direct implementation of the definition of HashKV.
    fn model(records: &[(RecordKey, Vec<u8>, u16)], request: &HashRequest) -> u32 {
        let until = request.revision.unwrap();
        let records: Vec<_> = records.iter().filter(|(key, ..)| key.revision <= until).collect();
        let live_at = |revision| {
            let mut newest = HashMap::new();
            for (place, (key, _, name)) in records.iter().enumerate() {
                match (key.revision <= revision, key.tombstone) {
                    (false, _) => break,
                    (true, true) => newest.remove(name),
                    (true, false) => newest.insert(name, place),
                };
            }
            newest
        };
        let compact = request.compact_revision.unwrap();
        let newest = Some(live_at(until)).filter(|live| !live.is_empty());
        let newest = newest.unwrap_or_else(|| live_at(compact));
        let mut crc = Crc32c::new();
        crc.update(schema::KEY);
        for (place, (key, value, name)) in records.iter().enumerate() {
            let kept = newest.get(name) == Some(&place);
            let skipped = key.tombstone
                && key.revision == compact
                && request.tombstones == TombstonesAtCompaction::Skipped;
            if (key.revision > compact || kept) && !skipped {
                crc.update(&key.to_bytes());
                crc.update(value);
            }
        }
        crc.value()
    }

    fn revision(ops: usize, part: f64) -> Option<Revision> {
        Revision::new(1 + (ops as f64 * part) as i64)
    }

    #[test]
    fn compaction_hash_differs_only_if_no_key_is_live() {
        let hash = |records: &[(RecordKey, Vec<u8>, u16)], compact, tombstones| {
            let compact_revision = Revision::new(compact);
            let request = HashRequest { revision: None, compact_revision, tombstones };
            Backend::open(a_database(records)).unwrap().hash_kv(&request).unwrap().hash
        };
        use TombstonesAtCompaction::{Skipped, SkippedWhileCompacting};
        let live = records(&[(1, false), (2, false), (1, true)]);
        assert_eq!(hash(&live, 2, SkippedWhileCompacting), hash(&live, 2, Skipped));
        let emptied = records(&[(1, false), (1, true)]);
        assert_ne!(hash(&emptied, 2, SkippedWhileCompacting), hash(&emptied, 2, Skipped));
        // Only the tombstone is hashed.
        assert_eq!(hash(&emptied, 2, SkippedWhileCompacting), hash(&emptied[1..], 1, Skipped));
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]
        /// With few keys, compaction keeps few records, and with many keys it keeps most. Together
        /// these cases give runs of kept and of removed records of many lengths.
        #[test]
        fn hash_covers_the_records_that_compaction_keeps(
            keys in prop_oneof![1_u16..9, 300_u16..3000],
            deletes in prop_oneof![Just(0.0), Just(0.02), Just(0.5)],
            choices in proptest::collection::vec((any::<u16>(), 0.0..1.0), 1..2500),
            (until, compact) in (0.0..=1.0, 0.0..=1.0),
            hashed in any::<bool>(),
        ) {
            let op = |(key, chance): &(u16, f64)| (key % keys, *chance < deletes);
            let ops: Vec<Op> = choices.iter().map(op).collect();
            let records = records(&ops);
            let revision = revision(ops.len(), until);
            let request = HashRequest {
                revision,
                compact_revision: self::revision(ops.len(), until * compact),
                tombstones: match hashed {
                    true => TombstonesAtCompaction::Hashed,
                    false => TombstonesAtCompaction::Skipped,
                },
            };
            let backend = Backend::open(a_database(&records)).unwrap();
            let got = backend.hash_kv(&request).unwrap();
            prop_assert_eq!(got.hash, model(&records, &request));
            // The hash is the same if the records come from an external source.
            let small = Backend::open(a_database(&records[records.len() - 1..])).unwrap();
            let mut external = ExternalRecords(records, 0, Vec::new());
            prop_assert_eq!(small.hash_kv_of(&mut external, &request).unwrap(), got);
        }
    }
}
