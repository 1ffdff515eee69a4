//! Per-block Bloom filters, which show whether a block may contain an etcd key.
//!
//! Let *a* be the first 8 bytes of a key's BLAKE3 hash and *b* the next 8. The key sets bits `(a +
//! i * b) mod m` for i from 0 to 6, in 64-bit arithmetic. The filter size m is ten bits per key,
//! rounded up to whole bytes, and at least 64 bits. The false positive rate is about 1%.

/// Number of filter bits that each key sets.
const HASH_COUNT: u64 = 7;
/// Filter size per distinct key, in bits.
const BITS_PER_KEY: usize = 10;
/// Minimum filter size, in bytes.
const MIN_FILTER_BYTES: usize = 8;

/// The 128-bit hash that represents an etcd key in a Bloom filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyHash {
    a: u64,
    b: u64,
}

impl KeyHash {
    /// Hashes an etcd key.
    pub fn of(key: &[u8]) -> Self {
        let digest = blake3::hash(key);
        let (numbers, _) = digest.as_bytes().as_chunks::<8>();
        let mut numbers = numbers.iter().map(|bytes| u64::from_le_bytes(*bytes));
        let mut next = || numbers.next().unwrap_or_default();
        Self { a: next(), b: next() }
    }

    /// Serializes the hash. The result is the first 16 bytes of the key's BLAKE3 hash.
    pub fn to_bytes(self) -> [u8; 16] {
        (u128::from(self.a) | u128::from(self.b) << 64).to_le_bytes()
    }

    /// The inverse of [`Self::to_bytes`].
    pub fn from_bytes(bytes: [u8; 16]) -> Self {
        let (a, b) = bytes.split_at(8);
        let number = |half: &[u8]| half.first_chunk().map_or(0, |half| u64::from_le_bytes(*half));
        Self { a: number(a), b: number(b) }
    }

    /// The byte index and bit mask of each of the key's bits, in a filter of `len` bytes.
    fn bit_positions(self, len: usize) -> impl Iterator<Item = (usize, u8)> {
        let bits = (len as u64).saturating_mul(8).max(1);
        (0..HASH_COUNT).map(move |i| {
            let bit = self.a.wrapping_add(i.wrapping_mul(self.b)) % bits;
            (usize::try_from(bit / 8).unwrap_or(usize::MAX), 1 << (bit % 8))
        })
    }
}

/// Builds the Bloom filter of a block that contains `keys`.
pub fn build(mut keys: Vec<KeyHash>) -> Vec<u8> {
    keys.sort_unstable();
    keys.dedup();
    let mut filter = vec![0; (keys.len() * BITS_PER_KEY).div_ceil(8).max(MIN_FILTER_BYTES)];
    for key in keys {
        for (byte, mask) in key.bit_positions(filter.len()) {
            if let Some(byte) = filter.get_mut(byte) {
                *byte |= mask;
            }
        }
    }
    filter
}

/// Whether the filter's block may contain `key`. There are no false negatives.
pub fn may_contain(filter: &[u8], key: KeyHash) -> bool {
    let mut places = key.bit_positions(filter.len());
    places.all(|(byte, mask)| filter.get(byte).is_none_or(|byte| byte & mask != 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_false_negatives_and_few_false_positives() {
        for count in [0_u32, 1, 7, 1000] {
            let keys: Vec<_> = (0..count).map(|n| KeyHash::of(&n.to_le_bytes())).collect();
            let filter = build([&keys[..], &keys[..]].concat());
            assert_eq!(filter.len(), (count as usize * 10).div_ceil(8).max(8), "each key once");
            assert!(keys.iter().all(|key| may_contain(&filter, *key)));
            let others = (count..count + 10_000).map(|n| KeyHash::of(&n.to_le_bytes()));
            let wrong = others.filter(|key| may_contain(&filter, *key)).count();
            assert!(wrong < 200, "{wrong} of 10,000 with {count} keys");
        }
        assert!(may_contain(&[], KeyHash::of(b"x")), "no filter excludes nothing");
    }
}
