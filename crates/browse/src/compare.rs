//! Compares two arbitrary keyspaces with little memory.
//!
//! Each keyspace is read twice. The first pass keeps only digests, 32 bytes per existing key. The
//! second pass collects the names of the keys that differ.

use crate::differences::{Change, Differences, Seen};
use crate::digest::KeyDigest;
use crate::wanted::Wanted;
use rekindle_etcd::{KeyValue, RecordKey};

/// Minimum number of entries before superseded ones are discarded.
const MARKS_MIN: usize = 1 << 16;

/// Key for the value digests. A random seed prevents crafted collisions.
#[derive(Clone, Copy, Debug)]
pub struct Seed(pub [u8; 32]);

impl Seed {
    fn digest(&self, kv: &KeyValue<'_>) -> u64 {
        let mut hasher = blake3::Hasher::new_keyed(&self.0);
        hasher.update(&kv.lease.to_le_bytes());
        hasher.update(kv.value);
        hasher.finalize().as_bytes().first_chunk().map_or(0, |first| u64::from_le_bytes(*first))
    }
}

/// The first pass of a comparison. It takes the records of both keyspaces, each in revision order.
#[derive(Debug)]
pub struct Comparison {
    seed: Seed,
    wanted: Wanted,
    before: Side,
    after: Side,
}

impl Comparison {
    /// Starts a comparison of the keys in `wanted`.
    #[must_use]
    pub fn new(seed: Seed, wanted: Wanted) -> Self {
        Self { seed, wanted, before: Side::default(), after: Side::default() }
    }

    /// Adds the next record of the first keyspace.
    pub fn before(&mut self, key: RecordKey, kv: &KeyValue<'_>) {
        if self.wanted.has(kv.key) {
            self.before.add(&self.seed, key, kv);
        }
    }

    /// Adds the next record of the second keyspace.
    pub fn after(&mut self, key: RecordKey, kv: &KeyValue<'_>) {
        if self.wanted.has(kv.key) {
            self.after.add(&self.seed, key, kv);
        }
    }

    /// Ends the first pass, and returns the digests of the keys that differ.
    #[must_use]
    pub fn finish(self) -> Found {
        let (before, after) = (self.before.finish(), self.after.finish());
        let mut rows = Vec::new();
        let mut others = after.iter().peekable();
        for mark in &before {
            while let Some(added) = others.next_if(|other| other.key < mark.key) {
                rows.push(Row::new(added.key, Change::Added));
            }
            match others.next_if(|other| other.key == mark.key) {
                None => rows.push(Row::new(mark.key, Change::Removed)),
                Some(other) if other.value != mark.value => {
                    rows.push(Row::new(mark.key, Change::Changed));
                }
                Some(_) => {}
            }
        }
        rows.extend(others.map(|added| Row::new(added.key, Change::Added)));
        Found { names: Vec::new(), rows }
    }
}

/// The digests of one record.
#[derive(Clone, Copy, Debug)]
struct Mark {
    key: KeyDigest,
    /// Sequence number of the record. The lowest bit marks a delete.
    order: u64,
    /// Digest of the value and the lease.
    value: u64,
}

impl Mark {
    fn is_delete(&self) -> bool {
        self.order & 1 == 1
    }
}

/// The record digests of one keyspace.
#[derive(Debug, Default)]
struct Side {
    marks: Vec<Mark>,
    count: u64,
    /// Number of entries at which superseded ones are next discarded.
    full: usize,
}

impl Side {
    fn add(&mut self, seed: &Seed, key: RecordKey, kv: &KeyValue<'_>) {
        if kv.key.is_empty() {
            return;
        }
        if self.marks.len() >= self.full.max(MARKS_MIN) {
            self.thin();
            self.full = self.marks.len() / 2 * 3;
        }
        let value = if key.tombstone { 0 } else { seed.digest(kv) };
        let order = self.count << 1 | u64::from(key.tombstone);
        self.marks.push(Mark { key: KeyDigest::of(kv.key), order, value });
        self.count += 1;
    }

    /// Keeps only the newest entry of each existing key, sorted by key digest.
    fn thin(&mut self) {
        self.marks.sort_unstable_by_key(|mark| (mark.key, mark.order));
        self.marks.dedup_by(|next, kept| {
            let is_same = next.key == kept.key;
            if is_same {
                *kept = *next;
            }
            is_same
        });
        self.marks.retain(|mark| !mark.is_delete());
    }

    fn finish(mut self) -> Vec<Mark> {
        self.thin();
        self.marks.shrink_to_fit();
        self.marks
    }
}

/// The second pass of a comparison. It takes all records again to find the names of the differing
/// keys.
#[derive(Debug)]
pub struct Found {
    names: Vec<u8>,
    /// The differing keys, sorted by digest.
    rows: Vec<Row>,
}

#[derive(Debug)]
struct Row {
    key: KeyDigest,
    /// Offset and length of the key in `names`. The length is 0 until the key has been seen.
    name: (usize, u32),
    change: Change,
    before: Seen,
    after: Seen,
}

impl Row {
    fn new(key: KeyDigest, change: Change) -> Self {
        Self { key, name: (0, 0), change, before: Seen::default(), after: Seen::default() }
    }
}

impl Found {
    /// Whether no key differs, in which case the second pass can be skipped.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Adds the next record of the first keyspace.
    pub fn before(&mut self, key: RecordKey, kv: &KeyValue<'_>) {
        if let Some(row) = self.row(key, kv) {
            row.before = Seen::of(kv);
        }
    }

    /// Adds the next record of the second keyspace.
    pub fn after(&mut self, key: RecordKey, kv: &KeyValue<'_>) {
        if let Some(row) = self.row(key, kv) {
            row.after = Seen::of(kv);
        }
    }

    fn row(&mut self, key: RecordKey, kv: &KeyValue<'_>) -> Option<&mut Row> {
        if key.tombstone || kv.key.is_empty() {
            return None;
        }
        let digest = KeyDigest::of(kv.key);
        let place = self.rows.binary_search_by_key(&digest, |row| row.key).ok()?;
        let row = self.rows.get_mut(place)?;
        if row.name.1 == 0 {
            row.name = (self.names.len(), u32::try_from(kv.key.len()).ok()?);
            self.names.extend_from_slice(kv.key);
        }
        Some(row)
    }

    /// Ends the second pass, and returns the differences sorted by key.
    #[must_use]
    pub fn finish(self) -> Differences {
        let Self { names, rows } = self;
        let mut differences = Differences::named(names);
        for Row { name: (start, len), change, before, after, .. } in rows {
            let end = usize::try_from(len).map_or(start, |len| start.saturating_add(len));
            let before = (change != Change::Added).then_some(before);
            let after = (change != Change::Removed).then_some(after);
            differences.push_named(start..end, change, before, after);
        }
        differences.sort();
        differences
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::differences::{Between, Difference};
    use crate::keyspace::{Keyspace, tests::tell};
    use proptest::prelude::*;
    use rekindle_etcd::Revision;

    fn compared(before: &[&str], after: &[&str]) -> Differences {
        let mut comparison = Comparison::new(Seed([7; 32]), Wanted::prefix(b""));
        tell(before, |key, kv| comparison.before(key, kv));
        tell(after, |key, kv| comparison.after(key, kv));
        let mut found = comparison.finish();
        tell(before, |key, kv| found.before(key, kv));
        tell(after, |key, kv| found.after(key, kv));
        found.finish()
    }

    fn shown(differences: &Differences) -> Vec<String> {
        let line = |it: Difference<'_>| {
            let key = str::from_utf8(it.key).unwrap();
            let bytes = |seen: Option<Seen>| seen.map_or(-1, |seen| i64::from(seen.bytes));
            format!("{:?} {key} {} {}", it.change, bytes(it.before), bytes(it.after))
        };
        differences.iter().map(line).collect()
    }

    #[test]
    fn what_differs() {
        let before = ["same=1", "gone=22", "other=1", "came and went=1", "came and went"];
        let after = ["new=", "other=1", "other=333", "same=2", "same=1"];
        let differences = compared(&before, &after);
        assert_eq!(
            shown(&differences),
            ["Removed gone 2 -1", "Added new -1 0", "Changed other 1 3"]
        );
        assert!(compared(&before, &before).is_empty());
        let total = differences.total();
        assert_eq!((total.added, total.removed, total.changed), (1, 1, 1));
        assert_eq!((total.bytes_before, total.bytes_after), (3, 3));
        let (back, reversed) = (compared(&after, &before), differences.clone().reversed());
        assert!(back.iter().eq(reversed.iter()));
    }

    /// Generates puts and deletes on a small set of keys.
    fn some_records() -> impl Strategy<Value = Vec<String>> {
        let record = ("[a-f]{1,2}", proptest::option::of("[xy]{0,2}"));
        let text = |(key, value): (String, Option<String>)| match value {
            Some(value) => format!("{key}={value}"),
            None => key,
        };
        proptest::collection::vec(record.prop_map(text), 0..60)
    }

    fn model(records: &[&str]) -> std::collections::BTreeMap<Box<[u8]>, Vec<u8>> {
        let mut keyspace = Keyspace::with_values(Wanted::prefix(b""));
        tell(records, |key, kv| keyspace.add(key, kv));
        let value = |(key, it): (_, crate::Entry)| (key, it.value.unwrap().to_vec());
        keyspace.finish().into_iter().map(value).collect()
    }

    proptest! {
        #[test]
        fn as_two_maps_differ(before in some_records(), after in some_records()) {
            let (before, after): (Vec<_>, Vec<_>) = (
                before.iter().map(String::as_str).collect(),
                after.iter().map(String::as_str).collect(),
            );
            let (one, other) = (model(&before), model(&after));
            let mut want = Vec::new();
            let keys: std::collections::BTreeSet<_> = one.keys().chain(other.keys()).collect();
            for key in keys {
                match (one.get(key), other.get(key)) {
                    (None, _) => want.push((key.to_vec(), Change::Added)),
                    (_, None) => want.push((key.to_vec(), Change::Removed)),
                    (Some(a), Some(b)) if a != b => want.push((key.to_vec(), Change::Changed)),
                    _ => {}
                }
            }
            let differences = compared(&before, &after);
            let got: Vec<_> = differences.iter().map(|it| (it.key.to_vec(), it.change)).collect();
            prop_assert_eq!(got, want);
        }

        /// The records between two revisions give the same result as a full comparison, except for
        /// keys that were rewritten with the same value.
        #[test]
        fn what_lies_between_is_what_differs(records in some_records(), part in 0..60_usize) {
            let records: Vec<_> = records.iter().map(String::as_str).collect();
            let part = part.min(records.len());
            let mut between =
                Between::behind(Revision::new(part as i64 + 1).unwrap(), Wanted::prefix(b""));
            tell(&records, |key, kv| between.add(key, kv));
            let between = between.finish();
            let (one, other) = (model(&records[..part]), model(&records));
            let is_as_before = |key: &[u8]| one.get(key).is_some_and(|it| other.get(key) == Some(it));
            let got: Vec<_> =
                between.iter().filter(|it| !is_as_before(it.key)).map(|it| (it.key, it.change)).collect();
            let want = compared(&records[..part], &records);
            prop_assert_eq!(got, want.iter().map(|it| (it.key, it.change)).collect::<Vec<_>>());
        }
    }
}
