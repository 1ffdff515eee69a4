//! Fixed-size key digests, for tracking keys without storing their names.

use std::hash::Hasher;

/// The first 16 bytes of a key's BLAKE3 hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct KeyDigest(u128);

impl KeyDigest {
    pub(crate) fn of(key: &[u8]) -> Self {
        let digest = blake3::hash(key);
        Self(digest.as_bytes().first_chunk().map_or(0, |first| u128::from_le_bytes(*first)))
    }
}

/// Pass-through hasher for tables of [`KeyDigest`], which is already uniformly distributed.
#[derive(Debug, Default)]
pub(crate) struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        self.0 = bytes.first_chunk().map_or(0, |first| u64::from_le_bytes(*first));
    }
}
