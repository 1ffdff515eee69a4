//! Compares two arbitrary keyspaces with little memory.
//!
//! Each keyspace is read twice. The first pass keeps only digests, 32 bytes per existing key. The
//! second pass collects the names of the keys that differ.

use crate::differences::{ChangeKind, Differences, KeyMetadata};
use crate::digest::KeyDigest;
use crate::key_filter::KeyFilter;
use rekindle_etcd::{KeyValue, RecordKey};

/// Minimum number of entries before superseded ones are discarded.
const COMPACTION_THRESHOLD_MIN: usize = 1 << 16;

/// Key for the value digests. A random seed prevents crafted collisions.
#[derive(Clone, Copy, Debug)]
pub struct DigestSeed(pub [u8; 32]);

impl DigestSeed {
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
    seed: DigestSeed,
    filter: KeyFilter,
    before: KeyspaceDigests,
    after: KeyspaceDigests,
}

impl Comparison {
    /// Starts a comparison of the keys in `wanted`.
    pub fn new(seed: DigestSeed, wanted: KeyFilter) -> Self {
        Self {
            seed,
            filter: wanted,
            before: KeyspaceDigests::default(),
            after: KeyspaceDigests::default(),
        }
    }

    /// Adds the next record of the first keyspace.
    pub fn before(&mut self, key: RecordKey, kv: &KeyValue<'_>) {
        if self.filter.matches(kv.key) {
            self.before.add(&self.seed, key, kv);
        }
    }

    /// Adds the next record of the second keyspace.
    pub fn after(&mut self, key: RecordKey, kv: &KeyValue<'_>) {
        if self.filter.matches(kv.key) {
            self.after.add(&self.seed, key, kv);
        }
    }

    /// Ends the first pass, and returns the digests of the keys that differ.
    pub fn finish(self) -> DifferingKeys {
        let (before, after) = (self.before.finish(), self.after.finish());
        let mut rows = Vec::new();
        let mut others = after.iter().peekable();
        for mark in &before {
            while let Some(added) = others.next_if(|other| other.key < mark.key) {
                rows.push(DigestRow::new(added.key, ChangeKind::Added));
            }
            match others.next_if(|other| other.key == mark.key) {
                None => rows.push(DigestRow::new(mark.key, ChangeKind::Removed)),
                Some(other) if other.value != mark.value => {
                    rows.push(DigestRow::new(mark.key, ChangeKind::Changed));
                }
                Some(_) => {}
            }
        }
        rows.extend(others.map(|added| DigestRow::new(added.key, ChangeKind::Added)));
        DifferingKeys { names: Vec::new(), rows }
    }
}

/// The digests of one record.
#[derive(Clone, Copy, Debug)]
struct RecordDigest {
    key: KeyDigest,
    /// Sequence number of the record. The lowest bit marks a delete.
    sequence: u64,
    /// Digest of the value and the lease.
    value: u64,
}

impl RecordDigest {
    fn is_delete(&self) -> bool {
        self.sequence & 1 == 1
    }
}

/// The record digests of one keyspace.
#[derive(Debug, Default)]
struct KeyspaceDigests {
    digests: Vec<RecordDigest>,
    count: u64,
    /// Number of entries at which superseded ones are next discarded.
    compact_at: usize,
}

impl KeyspaceDigests {
    fn add(&mut self, seed: &DigestSeed, key: RecordKey, kv: &KeyValue<'_>) {
        if kv.key.is_empty() {
            return;
        }
        if self.digests.len() >= self.compact_at.max(COMPACTION_THRESHOLD_MIN) {
            self.compact();
            self.compact_at = self.digests.len() / 2 * 3;
        }
        let value = if key.tombstone { 0 } else { seed.digest(kv) };
        let order = self.count << 1 | u64::from(key.tombstone);
        self.digests.push(RecordDigest { key: KeyDigest::of(kv.key), sequence: order, value });
        self.count += 1;
    }

    /// Keeps only the newest entry of each existing key, sorted by key digest.
    fn compact(&mut self) {
        self.digests.sort_unstable_by_key(|mark| (mark.key, mark.sequence));
        self.digests.dedup_by(|next, kept| {
            let is_same = next.key == kept.key;
            if is_same {
                *kept = *next;
            }
            is_same
        });
        self.digests.retain(|mark| !mark.is_delete());
    }

    fn finish(mut self) -> Vec<RecordDigest> {
        self.compact();
        self.digests.shrink_to_fit();
        self.digests
    }
}

/// The second pass of a comparison. It takes all records again to find the names of the differing
/// keys.
#[derive(Debug)]
pub struct DifferingKeys {
    names: Vec<u8>,
    /// The differing keys, sorted by digest.
    rows: Vec<DigestRow>,
}

#[derive(Debug)]
struct DigestRow {
    key: KeyDigest,
    /// Offset and length of the key in `names`. The length is 0 until the key has been seen.
    name: (usize, u32),
    change: ChangeKind,
    before: KeyMetadata,
    after: KeyMetadata,
}

impl DigestRow {
    fn new(key: KeyDigest, change: ChangeKind) -> Self {
        Self {
            key,
            name: (0, 0),
            change,
            before: KeyMetadata::default(),
            after: KeyMetadata::default(),
        }
    }
}

impl DifferingKeys {
    /// Whether no key differs, in which case the second pass can be skipped.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Adds the next record of the first keyspace.
    pub fn add_before(&mut self, key: RecordKey, kv: &KeyValue<'_>) {
        if let Some(row) = self.find_row(key, kv) {
            row.before = KeyMetadata::from_kv(kv);
        }
    }

    /// Adds the next record of the second keyspace.
    pub fn add_after(&mut self, key: RecordKey, kv: &KeyValue<'_>) {
        if let Some(row) = self.find_row(key, kv) {
            row.after = KeyMetadata::from_kv(kv);
        }
    }

    fn find_row(&mut self, key: RecordKey, kv: &KeyValue<'_>) -> Option<&mut DigestRow> {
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
    pub fn finish(self) -> Differences {
        let Self { names, rows } = self;
        let mut differences = Differences::with_names(names);
        for DigestRow { name: (start, len), change, before, after, .. } in rows {
            let end = usize::try_from(len).map_or(start, |len| start.saturating_add(len));
            let before = (change != ChangeKind::Added).then_some(before);
            let after = (change != ChangeKind::Removed).then_some(after);
            differences.push_named(start..end, change, before, after);
        }
        differences.sort();
        differences
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::differences::{Difference, RevisionDiff};
    use crate::keyspace::{Keyspace, tests::feed_records};
    use proptest::prelude::*;
    use rekindle_etcd::Revision;

    fn compare_records(before: &[&str], after: &[&str]) -> Differences {
        let mut comparison = Comparison::new(DigestSeed([7; 32]), KeyFilter::prefix(b""));
        feed_records(before, |key, kv| comparison.before(key, kv));
        feed_records(after, |key, kv| comparison.after(key, kv));
        let mut found = comparison.finish();
        feed_records(before, |key, kv| found.add_before(key, kv));
        feed_records(after, |key, kv| found.add_after(key, kv));
        found.finish()
    }

    fn format_differences(differences: &Differences) -> Vec<String> {
        let line = |it: Difference<'_>| {
            let key = str::from_utf8(it.key).unwrap();
            let bytes = |seen: Option<KeyMetadata>| seen.map_or(-1, |seen| i64::from(seen.bytes));
            format!("{:?} {key} {} {}", it.change, bytes(it.before), bytes(it.after))
        };
        differences.iter().map(line).collect()
    }

    #[test]
    fn finds_added_removed_and_changed_keys() {
        let before = ["same=1", "gone=22", "other=1", "came and went=1", "came and went"];
        let after = ["new=", "other=1", "other=333", "same=2", "same=1"];
        let differences = compare_records(&before, &after);
        assert_eq!(
            format_differences(&differences),
            ["Removed gone 2 -1", "Added new -1 0", "Changed other 1 3"]
        );
        assert!(compare_records(&before, &before).is_empty());
        let total = differences.total();
        assert_eq!((total.added, total.removed, total.changed), (1, 1, 1));
        assert_eq!((total.bytes_before, total.bytes_after), (3, 3));
        let (back, reversed) = (compare_records(&after, &before), differences.clone().reversed());
        assert!(back.iter().eq(reversed.iter()));
    }

    /// Generates puts and deletes on a small set of keys.
    fn arbitrary_records() -> impl Strategy<Value = Vec<String>> {
        let record = ("[a-f]{1,2}", proptest::option::of("[xy]{0,2}"));
        let text = |(key, value): (String, Option<String>)| match value {
            Some(value) => format!("{key}={value}"),
            None => key,
        };
        proptest::collection::vec(record.prop_map(text), 0..60)
    }

    fn model(records: &[&str]) -> std::collections::BTreeMap<Box<[u8]>, Vec<u8>> {
        let mut keyspace = Keyspace::with_values(KeyFilter::prefix(b""));
        feed_records(records, |key, kv| keyspace.add(key, kv));
        let value = |(key, it): (_, crate::Entry)| (key, it.value.unwrap().to_vec());
        keyspace.finish().into_iter().map(value).collect()
    }

    proptest! {
        #[test]
        fn comparison_matches_map_model(before in arbitrary_records(), after in arbitrary_records()) {
            let (before, after): (Vec<_>, Vec<_>) = (
                before.iter().map(String::as_str).collect(),
                after.iter().map(String::as_str).collect(),
            );
            let (one, other) = (model(&before), model(&after));
            let mut want = Vec::new();
            let keys: std::collections::BTreeSet<_> = one.keys().chain(other.keys()).collect();
            for key in keys {
                match (one.get(key), other.get(key)) {
                    (None, _) => want.push((key.to_vec(), ChangeKind::Added)),
                    (_, None) => want.push((key.to_vec(), ChangeKind::Removed)),
                    (Some(a), Some(b)) if a != b => want.push((key.to_vec(), ChangeKind::Changed)),
                    _ => {}
                }
            }
            let differences = compare_records(&before, &after);
            let got: Vec<_> = differences.iter().map(|it| (it.key.to_vec(), it.change)).collect();
            prop_assert_eq!(got, want);
        }

        /// The records between two revisions give the same result as a full comparison, except for
        /// keys that were rewritten with the same value.
        #[test]
        fn revision_diff_matches_full_comparison(records in arbitrary_records(), part in 0..60_usize) {
            let records: Vec<_> = records.iter().map(String::as_str).collect();
            let part = part.min(records.len());
            let mut between =
                RevisionDiff::since(Revision::new(part as i64 + 1).unwrap(), KeyFilter::prefix(b""));
            feed_records(&records, |key, kv| between.add(key, kv));
            let between = between.finish();
            let (one, other) = (model(&records[..part]), model(&records));
            let is_as_before = |key: &[u8]| one.get(key).is_some_and(|it| other.get(key) == Some(it));
            let got: Vec<_> =
                between.iter().filter(|it| !is_as_before(it.key)).map(|it| (it.key, it.change)).collect();
            let want = compare_records(&records[..part], &records);
            prop_assert_eq!(got, want.iter().map(|it| (it.key, it.change)).collect::<Vec<_>>());
        }
    }
}
