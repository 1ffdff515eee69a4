//! A compact hash table that maps each key to a number, usually that of its newest record.
//!
//! An entry has 16 bytes: an 88-bit tag from the key's SHA-256, and a 40-bit ordinal. There are 256
//! shards. Each grows separately, by a quarter, when it is 90% full. A key therefore needs at most
//! about 22 bytes, even while a shard grows. Among 10^8 keys, the probability of two equal tags is
//! about 10^-11.
//!
//! A shard uses ordered linear probing: its entries are sorted by tag, so a search ends early even
//! in a nearly full shard.

use sha2::{Digest, Sha256};

const SHARDS: usize = 256;
const ORDINAL_BITS: u32 = 40;
const ORDINAL_MAX: u64 = (1 << ORDINAL_BITS) - 1;
/// Number of extra slots at the end of a shard, for entries that probing moves past its capacity.
const SPILL: usize = 64;
const FIRST_CAPACITY: usize = 16;

/// A map from keys to ordinals. It stores only hashes, so the keys cannot be listed.
#[derive(Debug)]
pub(crate) struct KeyTable {
    shards: Vec<Shard>,
}

/// The error for an ordinal that does not fit into 40 bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OrdinalTooLarge;

impl KeyTable {
    pub(crate) fn new() -> Self {
        Self { shards: (0..SHARDS).map(|_| Shard::default()).collect() }
    }

    /// Remembers `ordinal` for `key` and returns the ordinal that it replaces.
    pub(crate) fn insert(
        &mut self,
        key: &[u8],
        ordinal: u64,
    ) -> Result<Option<u64>, OrdinalTooLarge> {
        if ordinal > ORDINAL_MAX {
            return Err(OrdinalTooLarge);
        }
        let (shard, tag) = place(key);
        let shard = self.shards.get_mut(shard);
        Ok(shard.and_then(|shard| shard.insert(tag | u128::from(ordinal))).map(ordinal_of))
    }

    /// Forgets `key` and returns its ordinal.
    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<u64> {
        let (shard, tag) = place(key);
        self.shards.get_mut(shard)?.remove(tag).map(ordinal_of)
    }

    /// Number of keys in the table.
    pub(crate) fn len(&self) -> u64 {
        self.shards.iter().map(|shard| shard.len as u64).sum()
    }

    /// The ordinals of all keys, in arbitrary order.
    pub(crate) fn ordinals(&self) -> impl Iterator<Item = u64> {
        let entries = self.shards.iter().flat_map(|shard| &shard.entries);
        entries.copied().filter(|entry| *entry != 0).map(ordinal_of)
    }
}

/// The shard index and the tag of a key. The tag is never 0, and its ordinal bits are clear.
fn place(key: &[u8]) -> (usize, u128) {
    let digest = Sha256::digest(key);
    let (shard, rest) = digest.split_first().unwrap_or((&0, &[]));
    let bits = rest.first_chunk().map_or(0, |chunk| u128::from_be_bytes(*chunk));
    let tag = (bits >> ORDINAL_BITS).max(1) << ORDINAL_BITS;
    (usize::from(*shard), tag)
}

/// One shard: its entries sorted by tag, with 0 in the empty slots.
#[derive(Debug, Default)]
struct Shard {
    entries: Vec<u128>,
    len: usize,
}

impl Shard {
    /// Number of slots, excluding the [`SPILL`] slots at the end.
    fn capacity(&self) -> usize {
        self.entries.len().saturating_sub(SPILL)
    }

    /// The slot that an entry has without collisions. A greater tag never has a lower slot.
    fn home(&self, entry: u128) -> usize {
        let high = entry >> 64;
        usize::try_from((high * self.capacity() as u128) >> 64).unwrap_or_default()
    }

    /// The slot that holds `tag`, or at which it would be inserted.
    fn seek(&self, tag: u128) -> usize {
        let mut at = self.home(tag);
        while self.entries.get(at).is_some_and(|entry| *entry != 0 && tag_of(*entry) < tag) {
            at += 1;
        }
        at
    }

    /// Inserts an entry, and returns the entry with the same tag that it replaces.
    fn insert(&mut self, entry: u128) -> Option<u128> {
        if self.len * 10 >= self.capacity() * 9 {
            self.grow();
        }
        loop {
            let at = self.seek(tag_of(entry));
            let known =
                self.entries.get(at).copied().filter(|found| tag_of(*found) == tag_of(entry));
            if known.is_none() && !self.make_room(at) {
                self.grow();
                continue;
            }
            if let Some(place) = self.entries.get_mut(at) {
                *place = entry;
            }
            self.len += usize::from(known.is_none());
            return known;
        }
    }

    /// Frees slot `at` by shifting entries one slot to the right. Returns `false` if no later slot
    /// is empty.
    fn make_room(&mut self, at: usize) -> bool {
        let Some(tail) = self.entries.get_mut(at..) else {
            return false;
        };
        let Some(gap) = tail.iter().position(|entry| *entry == 0) else {
            return false;
        };
        tail.copy_within(..gap, 1);
        true
    }

    fn remove(&mut self, tag: u128) -> Option<u128> {
        let at = self.seek(tag);
        let removed = self.entries.get(at).copied().filter(|entry| tag_of(*entry) == tag)?;
        // Move the following displaced entries one slot back towards their home slots.
        let mut gap = at;
        while let Some(next) = self.entries.get(gap + 1).copied() {
            if next == 0 || self.home(next) > gap {
                break;
            }
            self.entries.swap(gap, gap + 1);
            gap += 1;
        }
        if let Some(entry) = self.entries.get_mut(gap) {
            *entry = 0;
        }
        self.len -= 1;
        Some(removed)
    }

    fn grow(&mut self) {
        let old = std::mem::take(&mut self.entries);
        let mut capacity = old.len().saturating_sub(SPILL).max(FIRST_CAPACITY);
        loop {
            capacity += capacity / 4;
            self.entries = vec![0; capacity + SPILL];
            if self.lay_out(&old) {
                return;
            }
        }
    }

    /// Fills the empty shard with sorted entries, each in its home slot or directly after the
    /// previous entry. Returns `false` if they do not fit.
    fn lay_out(&mut self, entries: &[u128]) -> bool {
        let mut next = 0;
        for entry in entries.iter().filter(|entry| **entry != 0) {
            let at = self.home(*entry).max(next);
            let Some(place) = self.entries.get_mut(at) else {
                return false;
            };
            *place = *entry;
            next = at + 1;
        }
        true
    }
}

fn ordinal_of(entry: u128) -> u64 {
    u64::try_from(entry & u128::from(ORDINAL_MAX)).unwrap_or_default()
}

fn tag_of(entry: u128) -> u128 {
    entry >> ORDINAL_BITS << ORDINAL_BITS
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::HashMap;

    proptest! {
        #[test]
        fn behaves_like_a_hash_map(ops in proptest::collection::vec((0_u16..300, any::<bool>()), 0..4000)) {
            let mut table = KeyTable::new();
            let mut model = HashMap::new();
            for (ordinal, (key, put)) in ops.into_iter().enumerate() {
                let ordinal = ordinal as u64;
                if put {
                    let replaced = table.insert(&key.to_be_bytes(), ordinal).unwrap();
                    prop_assert_eq!(replaced, model.insert(key, ordinal));
                } else {
                    let there = table.remove(&key.to_be_bytes());
                    prop_assert_eq!(there, model.remove(&key));
                }
                prop_assert_eq!(table.len(), model.len() as u64);
            }
            let mut got: Vec<_> = table.ordinals().collect();
            let mut want: Vec<_> = model.into_values().collect();
            got.sort_unstable();
            want.sort_unstable();
            prop_assert_eq!(got, want);
        }
    }

    /// Uses a single shard, so that it grows often and becomes nearly full.
    #[test]
    fn keys_stay_findable_while_a_shard_grows() {
        let mut shard = Shard::default();
        let mut tags: Vec<u128> = Vec::new();
        for n in 0..20_000_u64 {
            let (_, tag) = place(&n.to_be_bytes());
            shard.insert(tag | u128::from(n));
            tags.push(tag);
            if n % 3 == 0 {
                let gone = tags.swap_remove(tags.len() / 2);
                shard.remove(gone);
            }
            assert_eq!(shard.len, tags.len());
        }
        for tag in &tags {
            assert_eq!(tag_of(shard.entries[shard.seek(*tag)]), *tag);
        }
        let sorted: Vec<_> = shard.entries.iter().filter(|entry| **entry != 0).collect();
        assert!(sorted.is_sorted());
    }

    #[test]
    fn a_key_costs_less_than_24_bytes() {
        let mut table = KeyTable::new();
        for n in 0..1_000_000_u64 {
            table.insert(&n.to_be_bytes(), n).unwrap();
            if n > 200_000 && n % 10_000 == 0 {
                let bytes: usize = table.shards.iter().map(|s| s.entries.capacity() * 16).sum();
                assert!(bytes as u64 <= table.len() * 24, "{bytes} bytes for {} keys", table.len());
            }
        }
    }

    #[test]
    fn an_ordinal_too_large_is_refused() {
        let mut table = KeyTable::new();
        assert_eq!(table.insert(b"k", 1 << 40), Err(OrdinalTooLarge));
        assert_eq!(table.insert(b"k", (1 << 40) - 1), Ok(None));
    }
}
