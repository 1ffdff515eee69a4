//! Verifies the SHA-256 checksum at the end of a snapshot file or stream.
//!
//! A snapshot is a database followed by its 32-byte SHA-256. Page sizes are multiples of 512 bytes,
//! so a length of 32 modulo 512 shows that the checksum is present (etcd
//! `etcdutl/snapshot/v3_snapshot.go`, hasChecksum).

use sha2::{Digest, Sha256};
use std::fmt;

/// The size of a SHA-256, in bytes.
pub const DIGEST_BYTES: usize = 32;
/// The size of every database is a multiple of this many bytes.
const SECTOR: u64 = 512;

/// Whether a file of this length ends with a checksum.
#[must_use]
pub fn has_digest(file_length: u64) -> bool {
    file_length % SECTOR == DIGEST_BYTES as u64
}

/// A SHA-256.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Sha256Digest(pub [u8; DIGEST_BYTES]);

impl fmt::Display for Sha256Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for Sha256Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Why a snapshot failed checksum verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DigestFault {
    /// The length does not fit a database and a checksum. The file is truncated, or is not a
    /// snapshot.
    #[error(
        "snapshot is truncated or has no checksum: its size ({length} bytes) does not match a \
             database followed by a 32-byte SHA-256 checksum"
    )]
    Length {
        /// The length of the file, in bytes.
        length: u64,
    },
    /// The stored checksum does not match the content.
    #[error(
        "snapshot checksum mismatch: stored SHA-256 is {stored}, computed SHA-256 is {computed}"
    )]
    Mismatch {
        /// The checksum at the end of the snapshot.
        stored: Sha256Digest,
        /// The checksum computed from the content.
        computed: Sha256Digest,
    },
}

/// Hashes a snapshot that arrives in chunks of any size. The last 32 bytes are its stored checksum.
#[derive(Clone)]
pub struct SnapshotDigest {
    sha: Sha256,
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
    #[must_use]
    pub fn new() -> Self {
        Self { sha: Sha256::new(), tail: Vec::with_capacity(2 * DIGEST_BYTES), length: 0 }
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
    #[must_use]
    pub fn length(&self) -> u64 {
        self.length
    }

    /// The SHA-256 of the entire input. Appending it to a database makes a snapshot.
    #[must_use]
    pub fn of_all(mut self) -> Sha256Digest {
        self.sha.update(&self.tail);
        Sha256Digest(self.sha.finalize().into())
    }

    /// Verifies the stored checksum, and returns it.
    pub fn finish(self) -> Result<Sha256Digest, DigestFault> {
        let stored = self.tail.try_into().ok().filter(|_| has_digest(self.length));
        let stored = Sha256Digest(stored.ok_or(DigestFault::Length { length: self.length })?);
        let computed = Sha256Digest(self.sha.finalize().into());
        if stored == computed {
            Ok(stored)
        } else {
            Err(DigestFault::Mismatch { stored, computed })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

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
