//! The SHA-256 checksum at the end of a snapshot file or stream.
//!
//! A snapshot is a database followed by its 32-byte SHA-256. Page sizes are multiples of 512 bytes,
//! so a length of 32 modulo 512 shows that the checksum is present (etcd
//! `etcdutl/snapshot/v3_snapshot.go`, hasChecksum).

use std::fmt;

/// The size of a SHA-256, in bytes.
pub const DIGEST_BYTES: usize = 32;
/// The size of every database is a multiple of this many bytes.
const SECTOR: u64 = 512;

/// Whether a file of this length ends with a checksum.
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
