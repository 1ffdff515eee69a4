//! Space usage of a keyspace: keys and bytes under each prefix that ends with a slash.

use crate::digest::{IdentityHasher, KeyDigest};
use crate::key_filter::KeyFilter;
use rekindle_etcd::{KeyValue, RecordKey};
use std::collections::{BTreeMap, HashMap};
use std::hash::BuildHasherDefault;
use std::ops::AddAssign;

/// Space used by a set of keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpaceUsage {
    /// Number of existing keys.
    pub keys: u64,
    /// Total bytes of the existing keys and their values.
    pub bytes: u64,
    /// Number of uncompacted key versions and tombstones, including the current versions.
    pub records: u64,
    /// Total bytes of the keys and values of those versions.
    pub record_bytes: u64,
}

impl AddAssign for SpaceUsage {
    fn add_assign(&mut self, other: Self) {
        self.keys += other.keys;
        self.bytes += other.bytes;
        self.records += other.records;
        self.record_bytes += other.record_bytes;
    }
}

/// One prefix in the tree, with its totals.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrefixUsage {
    /// Depth below the requested prefix, which has depth 0.
    pub depth: usize,
    /// The full prefix, including its trailing slash.
    pub prefix: Vec<u8>,
    /// Space used by all keys with this prefix.
    pub total: SpaceUsage,
}

/// Sums records, given in revision order, by prefix. It takes about 50 bytes of memory per existing
/// key, plus the prefixes.
#[derive(Debug)]
pub struct UsageTree {
    root: Vec<u8>,
    depth: usize,
    /// Index into `direct_usage` for each deepest prefix that has keys.
    prefix_indexes: BTreeMap<Vec<u8>, u32>,
    /// Usage of the keys directly under each prefix, excluding deeper prefixes.
    direct_usage: Vec<SpaceUsage>,
    /// For each existing key, its index into `direct_usage` and its size in bytes.
    live_keys: HashMap<KeyDigest, (u32, u32), BuildHasherDefault<IdentityHasher>>,
}

impl UsageTree {
    /// Creates a tree of the keys that start with `top`, with `depth` levels below it.
    pub fn new(top: &[u8], depth: usize) -> Self {
        let (places, own, living) = (BTreeMap::new(), Vec::new(), HashMap::default());
        Self {
            root: top.to_vec(),
            depth,
            prefix_indexes: places,
            direct_usage: own,
            live_keys: living,
        }
    }

    /// Returns the keys whose records the tree needs.
    pub fn key_filter(&self) -> KeyFilter {
        KeyFilter::prefix(&self.root)
    }

    /// Adds the next record.
    pub fn add(&mut self, key: RecordKey, kv: &KeyValue<'_>) {
        if kv.key.is_empty() || !kv.key.starts_with(&self.root) {
            return;
        }
        let slot = self.prefix_index(prefixes(kv.key, self.root.len(), self.depth).last());
        let bytes = kv.key.len().saturating_add(kv.value.len());
        let digest = KeyDigest::of(kv.key);
        let before = match key.tombstone {
            true => self.live_keys.remove(&digest),
            false => {
                self.live_keys.insert(digest, (slot, u32::try_from(bytes).unwrap_or(u32::MAX)))
            }
        };
        let Some(own) = usize::try_from(slot).ok().and_then(|slot| self.direct_usage.get_mut(slot))
        else {
            return;
        };
        own.records += 1;
        own.record_bytes += bytes as u64;
        // All versions of a key count towards the same prefix.
        if let Some((_, bytes)) = before {
            own.keys -= 1;
            own.bytes -= u64::from(bytes);
        }
        if !key.tombstone {
            own.keys += 1;
            own.bytes += bytes as u64;
        }
    }

    fn prefix_index(&mut self, prefix: Option<&[u8]>) -> u32 {
        let prefix = prefix.unwrap_or_default();
        if let Some(slot) = self.prefix_indexes.get(prefix) {
            return *slot;
        }
        let slot = u32::try_from(self.direct_usage.len()).unwrap_or(u32::MAX);
        self.prefix_indexes.insert(prefix.to_vec(), slot);
        self.direct_usage.push(SpaceUsage::default());
        slot
    }

    /// Returns the prefixes in depth-first order, with the largest sibling first.
    pub fn finish(self) -> Vec<PrefixUsage> {
        let mut totals: BTreeMap<(usize, Vec<u8>), SpaceUsage> = BTreeMap::new();
        for (deepest, slot) in &self.prefix_indexes {
            let own = usize::try_from(*slot).ok().and_then(|slot| self.direct_usage.get(slot));
            let own = own.copied().unwrap_or_default();
            *totals.entry((0, self.root.clone())).or_default() += own;
            for (depth, prefix) in (1..).zip(prefixes(deepest, self.root.len(), self.depth)) {
                *totals.entry((depth, prefix.to_vec())).or_default() += own;
            }
        }
        let mut levels = Vec::new();
        let mut waiting = vec![(0, self.root)];
        while let Some((depth, prefix)) = waiting.pop() {
            let Some(total) = totals.get(&(depth, prefix.clone())) else { continue };
            let below = totals.range((depth + 1, prefix.clone())..);
            let below =
                below.take_while(|((at, it), _)| *at == depth + 1 && it.starts_with(&prefix));
            let mut below: Vec<_> = below.collect();
            below.sort_by_key(|(_, total)| (total.bytes, total.record_bytes));
            waiting.extend(below.into_iter().map(|(slot, _)| slot.clone()));
            levels.push(PrefixUsage { depth, prefix, total: *total });
        }
        levels
    }
}

/// Returns up to `depth` prefixes of `key` that end with a slash after the first `top` bytes,
/// shortest first. A slash at offset `top` does not end a prefix.
pub(crate) fn prefixes(key: &[u8], top: usize, depth: usize) -> impl Iterator<Item = &[u8]> {
    let slashes = key.iter().enumerate().skip(top.saturating_add(1));
    let ends = slashes.filter(|(_, byte)| **byte == b'/').map(|(at, _)| at + 1);
    ends.take(depth).filter_map(|end| key.get(..end))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::tests::feed_records;

    fn check(top: &str, depth: usize, want: &[&str]) {
        let records = [
            "/r/pods/a/1=xxxx",
            "/r/pods/b/1=xxxxxxxx",
            "/r/pods/a/1=xx",
            "/r/pods/a/2=x",
            "/r/pods/a/2",
            "/r/leases/n=",
            "flat=x",
            "/r/health=ok",
            "/other/x=",
        ];
        let mut tree = UsageTree::new(top.as_bytes(), depth);
        feed_records(&records, |key, kv| tree.add(key, kv));
        let shown = |level: &PrefixUsage| {
            let SpaceUsage { keys, bytes, records, record_bytes } = level.total;
            let prefix = str::from_utf8(&level.prefix).unwrap();
            format!("{} {prefix} {keys} {bytes} {records} {record_bytes}", level.depth)
        };
        assert_eq!(tree.finish().iter().map(shown).collect::<Vec<_>>(), want);
    }

    #[test]
    fn sums_usage_by_prefix() {
        check("", 0, &["0  6 67 9 105"]);
        check(
            "",
            2,
            &[
                "0  6 67 9 105",
                "1 /r/ 4 54 7 92",
                "2 /r/pods/ 2 32 5 70",
                "2 /r/leases/ 1 11 1 11",
                "1 /other/ 1 8 1 8",
            ],
        );
        check(
            "/r/pods/",
            1,
            &["0 /r/pods/ 2 32 5 70", "1 /r/pods/b/ 1 19 1 19", "1 /r/pods/a/ 1 13 4 51"],
        );
        check("/r/po", 1, &["0 /r/po 2 32 5 70", "1 /r/pods/ 2 32 5 70"]);
        check("none", 2, &[]);
    }
}
