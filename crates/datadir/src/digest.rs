//! Computes and verifies the SHA-256 of a snapshot file or stream.

use rekindle_etcd::digest::{DIGEST_BYTES, DigestFault, Sha256Digest, has_digest};
use ring::digest::{Context, SHA256};
use std::fmt;

/// Hashes a snapshot that arrives in chunks of any size. The last 32 bytes are its stored checksum.
#[derive(Clone)]
pub struct SnapshotDigest {
    /// On a processor without SHA instructions, ring is twice as fast as the sha2 crate.
    sha: Context,
    /// The last 32 bytes so far. They are not hashed yet, because they may be the checksum.
    tail: Vec<u8>,
    length: u64,
}

impl fmt::Debug for SnapshotDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotDigest").field("length", &self.length).finish_non_exhaustive()
    }
}

impl Default for SnapshotDigest {
    fn default() -> Self {
        Self::new()
    }
}

impl SnapshotDigest {
    /// Starts with empty input.
    pub fn new() -> Self {
        Self { sha: Context::new(&SHA256), tail: Vec::with_capacity(2 * DIGEST_BYTES), length: 0 }
    }

    /// Adds the next chunk.
    pub fn update(&mut self, bytes: &[u8]) {
        self.length += bytes.len() as u64;
        match bytes.split_last_chunk::<DIGEST_BYTES>() {
            Some((before, last)) => {
                self.sha.update(&self.tail);
                self.sha.update(before);
                self.tail.clear();
                self.tail.extend_from_slice(last);
            }
            None => {
                self.tail.extend_from_slice(bytes);
                let excess = self.tail.len().saturating_sub(DIGEST_BYTES);
                self.sha.update(self.tail.drain(..excess).as_slice());
            }
        }
    }

    /// Number of bytes added so far, including any stored checksum.
    pub fn length(&self) -> u64 {
        self.length
    }

    /// The SHA-256 of the entire input. Appending it to a database makes a snapshot.
    pub fn of_all(mut self) -> Sha256Digest {
        self.sha.update(&self.tail);
        finish(self.sha)
    }

    /// Verifies the stored checksum, and returns it.
    pub fn finish(self) -> Result<Sha256Digest, DigestFault> {
        let stored = self.tail.try_into().ok().filter(|_| has_digest(self.length));
        let stored = Sha256Digest(stored.ok_or(DigestFault::Length { length: self.length })?);
        let computed = finish(self.sha);
        if stored == computed {
            Ok(stored)
        } else {
            Err(DigestFault::Mismatch { stored, computed })
        }
    }
}

fn finish(sha: Context) -> Sha256Digest {
    let mut digest = [0; DIGEST_BYTES];
    digest.copy_from_slice(sha.finish().as_ref());
    Sha256Digest(digest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use sha2::{Digest, Sha256};

    fn snapshot(sectors: usize) -> Vec<u8> {
        let mut bytes: Vec<u8> = (0..sectors * 512).map(|n| (n % 251) as u8).collect();
        bytes.extend(Sha256::digest(&bytes));
        bytes
    }

    fn digest(bytes: &[u8], part: usize) -> Result<Sha256Digest, DigestFault> {
        let mut digest = SnapshotDigest::new();
        bytes.chunks(part.max(1)).for_each(|part| digest.update(part));
        digest.finish()
    }

    proptest! {
        #[test]
        fn verifies_with_any_chunk_size(sectors in 0_usize..5, part in 1_usize..600) {
            prop_assert!(digest(&snapshot(sectors), part).is_ok());
        }

        #[test]
        fn any_changed_bit_is_found(sectors in 0_usize..5, bit: usize, part in 1_usize..600) {
            let mut bytes = snapshot(sectors);
            let bit = bit % (bytes.len() * 8);
            bytes[bit / 8] ^= 1 << (bit % 8);
            let fault = digest(&bytes, part).unwrap_err();
            let is_mismatch = matches!(fault, DigestFault::Mismatch { .. });
            prop_assert!(is_mismatch);
        }
    }

    #[test]
    fn digest_of_a_database_is_its_snapshot_checksum() {
        for sectors in [0, 1, 3] {
            let whole = snapshot(sectors);
            let mut digest = SnapshotDigest::new();
            whole[..sectors * 512].chunks(100).for_each(|part| digest.update(part));
            assert_eq!(digest.of_all().0, whole[sectors * 512..]);
        }
    }

    #[test]
    fn truncated_snapshot_is_rejected() {
        let bytes = snapshot(3);
        for len in 0..bytes.len() {
            assert!(digest(&bytes[..len], 100).is_err(), "cut to {len}");
        }
        assert_eq!(digest(&bytes[..512], 7), Err(DigestFault::Length { length: 512 }));
    }
}
