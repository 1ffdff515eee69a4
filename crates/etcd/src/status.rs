//! Computes the result of `snapshot status` and checks the database, in one pass.

use crate::backend::{Backend, Compaction};
use crate::crc::Crc32c;
use crate::error::{Error, RecordDamage, RecordFault};
use crate::keytable::KeyTable;
use crate::kv::KeyValue;
use crate::records::{Records, RecordsError};
use crate::revision::{RecordKey, Revision};
use crate::schema;
use rekindle_bolt::{Damage, Halt, Pair, Part, ReadAt, Report, Visit, check};

/// Maximum number of invalid records that a status lists. Further ones are only counted.
const LISTED_FAULTS_MAX: usize = 1000;

/// Statistics of a database, and the result of checking it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The CRC-32C of every bucket's name, keys and values: etcdutl's `HASH`. It also covers
    /// metadata such as the raft index and the members, so it identifies the file, not the
    /// keyspace.
    pub hash: u32,
    /// The revision of the last record, or 0 if there is none: etcdutl's `REVISION`.
    pub revision: Revision,
    /// Number of live keys: etcdutl 3.6's `TOTAL KEYS`. `None` if [`KeyCount::Computed`] cannot
    /// determine it.
    pub live_keys: Option<u64>,
    /// Logical size in bytes: etcdutl's `TOTAL SIZE`.
    pub total_size: u64,
    /// Number of records in the `key` bucket, including tombstones.
    pub records: u64,
    /// Number of tombstones.
    pub tombstones: u64,
    /// The part of the keyspace that belongs to Kubernetes.
    pub kubernetes: Share,
    /// The size of each bucket, sorted by name.
    pub buckets: Vec<BucketUse>,
    /// The result of checking the bbolt file.
    pub report: Report,
    /// The first 1,000 invalid records.
    pub record_damage: Vec<RecordDamage>,
    /// The total number of invalid records.
    pub record_damage_total: u64,
}

impl Status {
    /// Number of pairs in all buckets, which etcdutl up to 3.5 prints as `TOTAL KEYS`.
    pub fn pairs(&self) -> u64 {
        self.buckets.iter().map(|bucket| bucket.pairs).sum()
    }

    /// Whether the file and all of its records are valid.
    pub fn is_sound(&self) -> bool {
        self.report.is_sound() && self.record_damage_total == 0
    }
}

/// The size of a part of the keyspace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Share {
    /// Number of live keys, or `None` if [`KeyCount::Computed`] cannot determine it.
    pub live_keys: Option<u64>,
    /// Number of records, including old versions and tombstones.
    pub records: u64,
    /// The total size of those records, in bytes.
    pub bytes: u64,
}

/// The size of a bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketUse {
    /// The name of the bucket.
    pub name: Vec<u8>,
    /// Number of pairs.
    pub pairs: u64,
    /// The total size of the keys and values, in bytes.
    pub bytes: u64,
}

/// The method of counting live keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyCount {
    /// Tracks every key, which needs about 22 bytes of memory per key.
    Remembered,
    /// Derives the count from the records, in constant memory. Each put that compaction has kept
    /// counts as one key. After the compact revision, a first version adds a key and a tombstone
    /// removes one. This gives no result while a compaction is in progress.
    Computed,
}

impl<S: ReadAt> Backend<S> {
    /// Reads and checks the whole database.
    ///
    /// # Errors
    /// [`Error::Bolt`] if a read fails, or [`Error::TooManyRecords`]. Corruption is not an error:
    /// it is reported in the status.
    pub fn status(&self, count: KeyCount) -> Result<Status, Error> {
        self.walk(count, None).map_err(|halt| match halt {
            RecordsError::Database(error) => error,
            // Unreachable: there is no external record source.
            RecordsError::Records(_) => Error::NotEtcd,
        })
    }

    /// Like [`Self::status`], but with `records` in place of the database's own `key` bucket.
    /// [`Status::report`] and [`Status::total_size`] still describe the database file alone.
    ///
    /// # Errors
    /// Those of [`Self::status`]; [`Error::NotEtcd`] if the database has no `key` bucket;
    /// [`RecordsError::Records`].
    pub fn status_of(
        &self,
        records: &mut dyn Records,
        count: KeyCount,
    ) -> Result<Status, RecordsError> {
        self.walk(count, Some(records))
    }

    /// Like [`Self::status`], and also passes the database's contents to a visitor during the same
    /// walk.
    ///
    /// # Errors
    /// The errors of [`Self::status`], or the error with which the visitor ends the walk.
    pub fn status_along<V: Visit>(
        &self,
        count: KeyCount,
        along: &mut V,
    ) -> Result<Status, Ended<V::Stop>> {
        let walk = self.begin(count, None);
        let mut both = CombinedVisitor { walk, along };
        let report = check(self.db(), &mut both).map_err(|halt| match halt {
            Halt::Read(error) => Ended::Status(error.into()),
            Halt::Stopped(ended) => ended,
        })?;
        Ok(both.walk.finish(self.db().size(), report))
    }

    fn walk(
        &self,
        count: KeyCount,
        external: Option<&mut dyn Records>,
    ) -> Result<Status, RecordsError> {
        let mut walk = self.begin(count, external);
        let report = check(self.db(), &mut walk).map_err(|halt| match halt {
            Halt::Read(error) => Error::from(error).into(),
            Halt::Stopped(error) => error,
        })?;
        // If the external records were not consumed, the database has no `key` bucket.
        if walk.external.is_some() {
            return Err(Error::NotEtcd.into());
        }
        Ok(walk.finish(self.db().size(), report))
    }

    fn begin<'r>(&self, count: KeyCount, external: Option<&'r mut dyn Records>) -> Walk<'r> {
        // If the database's metadata is unreadable, keys are not counted; the walk reports the
        // cause.
        let compaction = self.facts().ok().map(|facts| facts.compaction);
        Walk::new(
            [KeyCounter::new(count, compaction), KeyCounter::new(count, compaction)],
            external,
        )
    }
}

/// The reason why a walk with a visitor ended early.
#[derive(Debug)]
pub enum Ended<E> {
    /// The status could not be computed.
    Status(Error),
    /// The visitor ended the walk with this error.
    Along(E),
}

/// Combines the status walk with a caller's visitor.
struct CombinedVisitor<'r, 'v, V> {
    walk: Walk<'r>,
    along: &'v mut V,
}

impl<V: Visit> CombinedVisitor<'_, '_, V> {
    fn own(walked: Result<(), RecordsError>) -> Result<(), Ended<V::Stop>> {
        walked.map_err(|error| match error {
            RecordsError::Database(error) => Ended::Status(error),
            // Unreachable: there is no external record source.
            RecordsError::Records(_) => Ended::Status(Error::NotEtcd),
        })
    }
}

impl<V: Visit> Visit for CombinedVisitor<'_, '_, V> {
    type Stop = Ended<V::Stop>;

    fn bucket(&mut self, name: &[u8]) -> Result<(), Self::Stop> {
        Self::own(self.walk.bucket(name))?;
        self.along.bucket(name).map_err(Ended::Along)
    }

    fn pair(&mut self, pair: Pair<'_>) -> Result<(), Self::Stop> {
        Self::own(self.walk.pair(pair))?;
        self.along.pair(pair).map_err(Ended::Along)
    }

    fn damage(&mut self, part: Part, damage: &Damage) -> Result<(), Self::Stop> {
        self.along.damage(part, damage).map_err(Ended::Along)
    }
}

/// Counts the live keys during a walk.
enum KeyCounter {
    Remembered(KeyTable),
    Computed {
        /// Up to this revision, only live keys remain, with one record each.
        compacted: Revision,
        count: i64,
    },
    Unknown,
}

impl KeyCounter {
    fn new(count: KeyCount, compaction: Option<Compaction>) -> Self {
        match (count, compaction) {
            (KeyCount::Remembered, _) => Self::Remembered(KeyTable::new()),
            (KeyCount::Computed, Some(Compaction { scheduled, finished }))
                if scheduled <= finished =>
            {
                Self::Computed { compacted: finished.unwrap_or_default(), count: 0 }
            }
            (KeyCount::Computed, _) => Self::Unknown,
        }
    }

    fn add(&mut self, key: RecordKey, kv: &KeyValue<'_>) -> Result<(), Error> {
        match self {
            Self::Remembered(keys) if key.tombstone => _ = keys.remove(kv.key),
            Self::Remembered(keys) => {
                keys.insert(kv.key, 0).map_err(|_| Error::TooManyRecords)?;
            }
            Self::Computed { compacted, count } => {
                let survived_compaction = key.revision <= *compacted;
                *count += match (key.tombstone, survived_compaction) {
                    (true, true) => 0,
                    (true, false) => -1,
                    (false, _) => i64::from(survived_compaction || kv.version == 1),
                };
            }
            Self::Unknown => {}
        }
        Ok(())
    }

    fn count(self) -> Option<u64> {
        match self {
            Self::Remembered(keys) => Some(keys.len()),
            // The count is negative only if the records contradict each other.
            Self::Computed { count, .. } => u64::try_from(count).ok(),
            Self::Unknown => None,
        }
    }
}

struct Walk<'r> {
    hash: Crc32c,
    /// The external record source, until the `key` bucket has consumed it.
    external: Option<&'r mut dyn Records>,
    part: BucketKind,
    revision: Revision,
    records: u64,
    tombstones: u64,
    kubernetes: Share,
    /// The counters for Kubernetes keys and for all other keys.
    keys: [KeyCounter; 2],
    buckets: Vec<BucketUse>,
    damage: Vec<RecordDamage>,
    damage_total: u64,
}

/// The kind of bucket that a walk is in.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BucketKind {
    Records,
    /// The `key` bucket, after external records have replaced it. Its own pairs are skipped.
    ReplacedRecords,
    Others,
}

impl<'r> Walk<'r> {
    fn new(keys: [KeyCounter; 2], external: Option<&'r mut dyn Records>) -> Self {
        Self {
            hash: Crc32c::new(),
            external,
            part: BucketKind::Others,
            revision: Revision::default(),
            records: 0,
            tombstones: 0,
            kubernetes: Share::default(),
            keys,
            buckets: Vec::new(),
            damage: Vec::new(),
            damage_total: 0,
        }
    }

    fn finish(self, total_size: u64, report: Report) -> Status {
        let [kubernetes_keys, other_keys] = self.keys.map(KeyCounter::count);
        let kubernetes = Share { live_keys: kubernetes_keys, ..self.kubernetes };
        Status {
            hash: self.hash.value(),
            revision: self.revision,
            live_keys: kubernetes_keys.zip(other_keys).map(|(one, other)| one + other),
            total_size,
            records: self.records,
            tombstones: self.tombstones,
            kubernetes,
            buckets: self.buckets,
            report,
            record_damage: self.damage,
            record_damage_total: self.damage_total,
        }
    }

    fn record(&mut self, pair: Pair<'_>) -> Result<(), Error> {
        let (key, kv) = match read_record(pair) {
            Ok(record) => record,
            Err(fault) => {
                self.damage_total += 1;
                if self.damage.len() < LISTED_FAULTS_MAX {
                    self.damage.push(RecordDamage { key: pair.key.to_vec(), fault });
                }
                return Ok(());
            }
        };
        self.records += 1;
        self.revision = key.revision;
        self.tombstones += u64::from(key.tombstone);
        let [kubernetes_keys, other_keys] = &mut self.keys;
        if schema::is_kubernetes(kv.key) {
            self.kubernetes.records += 1;
            self.kubernetes.bytes += (pair.key.len() + pair.value.len()) as u64;
            kubernetes_keys.add(key, &kv)
        } else {
            other_keys.add(key, &kv)
        }
    }
}

impl Visit for Walk<'_> {
    type Stop = RecordsError;

    fn bucket(&mut self, name: &[u8]) -> Result<(), RecordsError> {
        self.hash.update(name);
        let is_key = name == schema::KEY;
        self.part = if is_key { BucketKind::Records } else { BucketKind::Others };
        self.buckets.push(BucketUse { name: name.to_vec(), pairs: 0, bytes: 0 });
        if let Some(records) = self.external.take_if(|_| is_key) {
            while let Some(pair) = records.next_record().map_err(RecordsError::Records)? {
                self.pair(pair)?;
            }
            self.part = BucketKind::ReplacedRecords;
        }
        Ok(())
    }

    fn pair(&mut self, pair: Pair<'_>) -> Result<(), RecordsError> {
        if self.part == BucketKind::ReplacedRecords {
            return Ok(());
        }
        self.hash.update(pair.key);
        // For a nested bucket, bbolt gives etcdutl the key and a nil value.
        if !pair.is_bucket {
            self.hash.update(pair.value);
        }
        if let Some(bucket) = self.buckets.last_mut() {
            bucket.pairs += 1;
            bucket.bytes += (pair.key.len() + pair.value.len()) as u64;
        }
        match self.part {
            BucketKind::Records => Ok(self.record(pair)?),
            BucketKind::ReplacedRecords | BucketKind::Others => Ok(()),
        }
    }
}

/// Parses a pair of the `key` bucket, and checks that its key and value have the same revision.
pub fn read_record(pair: Pair<'_>) -> Result<(RecordKey, KeyValue<'_>), RecordFault> {
    let key = RecordKey::parse(pair.key)?;
    if pair.is_bucket {
        return Err(RecordFault::Bucket);
    }
    let kv = KeyValue::parse(pair.value)?;
    // Tombstones and bump records have no mod revision.
    let has_no_revision = key.tombstone || pair.value.is_empty();
    if !has_no_revision && kv.mod_revision != key.revision.get() {
        return Err(RecordFault::ModRevision { got: kv.mod_revision });
    }
    Ok((key, kv))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn revision(number: i64) -> Option<Revision> {
        Revision::new(number)
    }

    /// Counts the live keys. Each record is given as (revision, is tombstone, version).
    fn derived_count(compaction: Compaction, records: &[(i64, bool, i64)]) -> Option<u64> {
        let mut keys = KeyCounter::new(KeyCount::Computed, Some(compaction));
        for (number, tombstone, version) in records {
            let key = RecordKey::first_of(revision(*number).unwrap());
            let kv = KeyValue { version: *version, ..KeyValue::default() };
            keys.add(RecordKey { tombstone: *tombstone, ..key }, &kv).unwrap();
        }
        keys.count()
    }

    #[test]
    fn key_count_is_derived_from_versions_and_tombstones() {
        let never = Compaction::default();
        let history = [(2, false, 1), (3, false, 1), (4, false, 2), (5, true, 0), (6, false, 1)];
        assert_eq!(derived_count(never, &[]), Some(0));
        assert_eq!(derived_count(never, &history), Some(2));
        // A compaction at 4 keeps the second version of the first key, and the other key.
        let at_4 = Compaction { scheduled: revision(4), finished: revision(4) };
        assert_eq!(derived_count(at_4, &history[1..]), Some(2));
        // A tombstone at the compact revision does not reduce the count.
        let at_5 = Compaction { scheduled: revision(5), finished: revision(5) };
        assert_eq!(derived_count(at_5, &history[3..]), Some(1));
        let under_way = Compaction { scheduled: revision(5), finished: revision(4) };
        assert_eq!(derived_count(under_way, &history), None);
        assert_eq!(derived_count(never, &[(2, true, 0)]), None);
    }
}
