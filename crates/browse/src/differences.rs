//! The differences between two keyspaces.

use crate::key_filter::KeyFilter;
use rekindle_etcd::{KeyValue, RecordKey, Revision};
use std::collections::BTreeMap;
use std::ops::Range;

/// The way in which a key differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    /// The key exists only in the second keyspace.
    Added,
    /// The key exists only in the first keyspace.
    Removed,
    /// The key has a different value or lease.
    Changed,
}

/// Metadata of a key in one of the two keyspaces.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyMetadata {
    /// Revision of the key's last modification.
    pub mod_revision: i64,
    /// Size of the value in bytes.
    pub bytes: u32,
}

impl KeyMetadata {
    /// Extracts the metadata from a put record.
    pub fn from_kv(kv: &KeyValue<'_>) -> Self {
        let bytes = u32::try_from(kv.value.len()).unwrap_or(u32::MAX);
        Self { mod_revision: kv.mod_revision, bytes }
    }
}

/// A key that differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Difference<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The way in which the key differs.
    pub change: ChangeKind,
    /// The key in the first keyspace. `None` if it is absent there, or was not read ([`RevisionDiff`]).
    pub before: Option<KeyMetadata>,
    /// The key in the second keyspace. `None` if it is absent there, or was not read.
    pub after: Option<KeyMetadata>,
}

/// Totals for a set of differences.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiffTotals {
    /// Number of keys that exist only in the second keyspace.
    pub added: u64,
    /// Number of keys that exist only in the first keyspace.
    pub removed: u64,
    /// Number of keys with a different value or lease.
    pub changed: u64,
    /// Total bytes of the known values in the first keyspace.
    pub bytes_before: u64,
    /// Total bytes of the known values in the second keyspace.
    pub bytes_after: u64,
}

impl DiffTotals {
    fn add(&mut self, difference: &Difference<'_>) {
        match difference.change {
            ChangeKind::Added => self.added += 1,
            ChangeKind::Removed => self.removed += 1,
            ChangeKind::Changed => self.changed += 1,
        }
        let bytes = |seen: Option<KeyMetadata>| seen.map_or(0, |seen| u64::from(seen.bytes));
        self.bytes_before += bytes(difference.before);
        self.bytes_after += bytes(difference.after);
    }
}

/// The keys that differ, sorted by key. Each takes about 60 bytes of memory plus its name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Differences {
    names: Vec<u8>,
    rows: Vec<DiffRow>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct DiffRow {
    name: Range<usize>,
    change: ChangeKind,
    before: Option<KeyMetadata>,
    after: Option<KeyMetadata>,
}

impl Differences {
    /// Creates an empty list whose keys will be ranges of `names`.
    pub(crate) fn with_names(names: Vec<u8>) -> Self {
        Self { names, rows: Vec::new() }
    }

    pub(crate) fn push_named(
        &mut self,
        name: Range<usize>,
        change: ChangeKind,
        before: Option<KeyMetadata>,
        after: Option<KeyMetadata>,
    ) {
        self.rows.push(DiffRow { name, change, before, after });
    }

    pub(crate) fn push(&mut self, difference: Difference<'_>) {
        let Difference { key, change, before, after } = difference;
        let start = self.names.len();
        self.names.extend_from_slice(key);
        self.rows.push(DiffRow { name: start..self.names.len(), change, before, after });
    }

    /// Sorts the differences by key.
    pub(crate) fn sort(&mut self) {
        let Self { names, rows } = self;
        let name = |row: &DiffRow| names.get(row.name.clone()).unwrap_or_default();
        rows.sort_unstable_by(|one, other| name(one).cmp(name(other)));
    }

    /// Iterates over the differences in key order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = Difference<'_>> {
        self.rows.iter().map(|row| Difference {
            key: self.names.get(row.name.clone()).unwrap_or_default(),
            change: row.change,
            before: row.before,
            after: row.after,
        })
    }

    /// Whether there are no differences.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Returns the totals of all differences.
    pub fn total(&self) -> DiffTotals {
        let mut total = DiffTotals::default();
        self.iter().for_each(|it| total.add(&it));
        total
    }

    /// Returns the totals for each group that `group_of` assigns keys to.
    pub fn totals_by<G: Ord>(
        &self,
        mut group_of: impl FnMut(&[u8]) -> G,
    ) -> BTreeMap<G, DiffTotals> {
        let mut sums: BTreeMap<G, DiffTotals> = BTreeMap::new();
        self.iter().for_each(|it| sums.entry(group_of(it.key)).or_default().add(&it));
        sums
    }

    /// Returns the differences with the two keyspaces swapped.
    #[must_use]
    pub fn reversed(mut self) -> Self {
        for row in &mut self.rows {
            std::mem::swap(&mut row.before, &mut row.after);
            row.change = match row.change {
                ChangeKind::Added => ChangeKind::Removed,
                ChangeKind::Removed => ChangeKind::Added,
                ChangeKind::Changed => ChangeKind::Changed,
            };
        }
        self
    }
}

/// Collects the changes between two revisions of one keyspace. It reads only the records in between
/// and does not know the earlier values, so a rewritten key counts as changed even if its value is
/// the same.
#[derive(Debug)]
pub struct RevisionDiff {
    filter: KeyFilter,
    after: Revision,
    keys: BTreeMap<Box<[u8]>, (bool, Option<KeyMetadata>)>,
}

impl RevisionDiff {
    /// Starts collecting the changes after revision `after`.
    pub fn since(after: Revision, wanted: KeyFilter) -> Self {
        Self { filter: wanted, after, keys: BTreeMap::new() }
    }

    /// Adds the next record. Records at or before the start revision are ignored.
    pub fn add(&mut self, key: RecordKey, kv: &KeyValue<'_>) {
        if key.revision <= self.after || kv.key.is_empty() || !self.filter.matches(kv.key) {
            return;
        }
        let now = (!key.tombstone).then(|| KeyMetadata::from_kv(kv));
        match self.keys.get_mut(kv.key) {
            Some((_, after)) => *after = now,
            None => {
                let was_there = key.tombstone || kv.create_revision <= self.after.get();
                self.keys.insert(kv.key.into(), (was_there, now));
            }
        }
    }

    /// Returns the collected differences.
    pub fn finish(self) -> Differences {
        let mut differences = Differences::default();
        for (key, (was_there, after)) in self.keys {
            let change = match (was_there, after) {
                (false, None) => continue,
                (false, Some(_)) => ChangeKind::Added,
                (true, None) => ChangeKind::Removed,
                (true, Some(_)) => ChangeKind::Changed,
            };
            differences.push(Difference { key: &key, change, before: None, after });
        }
        differences
    }
}
