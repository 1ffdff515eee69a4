//! The digests of the archive format. They use BLAKE3 in key derivation mode, with a separate
//! context for each kind of data, so that different kinds never share a digest.

use super::block::pack_sub_revision;
use rekindle_etcd::RecordKey;

/// Length of a digest, in bytes.
pub const DIGEST_LEN: usize = 32;

/// The kind of data being digested, which selects the BLAKE3 context.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DigestDomain {
    /// The fields of a header that describe the object ([`super::ObjectFacts`]).
    Facts,
    /// All bytes of a header before its checksum.
    Header,
    /// An object's body, as stored.
    Body,
    /// A compressed block.
    Block,
    /// The block index of a pack or a segment.
    Index,
    /// The metadata sections of a segment.
    Sections,
    /// The records in a range of the change log.
    Log,
    /// The inputs from which a timeline ID is derived.
    Timeline,
    /// The digest table in the spool.
    Table,
    /// The public keys of one key generation.
    Fingerprint,
    /// The entire content of an encrypted key file.
    KeyFile,
    /// A generation's private key. The digest seeds the key that endorses the next generation.
    Endorser,
    /// A signed message that a host publishes in a store.
    Statement,
}

impl DigestDomain {
    /// The BLAKE3 context string of this domain. It is part of the stored format.
    pub const fn context(self) -> &'static str {
        match self {
            Self::Facts => "rekindle 2026 facts",
            Self::Header => "rekindle 2026 header",
            Self::Body => "rekindle 2026 body",
            Self::Block => "rekindle 2026 block",
            Self::Index => "rekindle 2026 index",
            Self::Sections => "rekindle 2026 sections",
            Self::Log => "rekindle 2026 log",
            Self::Timeline => "rekindle 2026 timeline",
            Self::Table => "rekindle 2026 table",
            Self::Fingerprint => "rekindle 2026 fingerprint",
            Self::KeyFile => "rekindle 2026 key object",
            Self::Endorser => "rekindle 2026 endorser",
            Self::Statement => "rekindle 2026 statement",
        }
    }

    /// The digest of the concatenation of `parts`.
    pub fn digest(self, parts: &[&[u8]]) -> [u8; DIGEST_LEN] {
        let mut hasher = self.hasher();
        parts.iter().for_each(|part| hasher.update(part));
        hasher.finalize()
    }

    /// Starts an incremental digest in this domain.
    pub fn hasher(self) -> Hasher {
        Hasher(blake3::Hasher::new_derive_key(self.context()))
    }
}

/// An incremental digest computation.
#[derive(Clone)]
pub struct Hasher(blake3::Hasher);

impl Hasher {
    /// Appends bytes to the digest's input.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// The digest of all bytes added so far.
    pub fn finalize(&self) -> [u8; DIGEST_LEN] {
        *self.0.finalize().as_bytes()
    }
}

/// The BLAKE3 context from which the key of [`ValueDigester`] is derived.
const VALUE_CONTEXT: &str = "rekindle 2026 value";

/// Computes digests of record values. Uses keyed BLAKE3, which is cheaper to initialize than a
/// context.
#[derive(Clone, Copy)]
pub(crate) struct ValueDigester {
    key: [u8; DIGEST_LEN],
}

impl Default for ValueDigester {
    fn default() -> Self {
        Self { key: blake3::derive_key(VALUE_CONTEXT, &[]) }
    }
}

impl ValueDigester {
    /// The digest of a record's KeyValue bytes.
    pub(crate) fn digest(&self, value: &[u8]) -> [u8; DIGEST_LEN] {
        *blake3::keyed_hash(&self.key, value).as_bytes()
    }
}

/// The digest of a change-log range. A base backup uses it to verify its records regardless of how
/// they are split into segments.
///
/// For each record, it covers the revision (8 bytes), twice the sub-revision plus 1 for a tombstone
/// (8 bytes), and the digest of the value.
#[derive(Clone)]
pub(crate) struct LogDigest(Hasher);

impl Default for LogDigest {
    fn default() -> Self {
        Self(DigestDomain::Log.hasher())
    }
}

impl LogDigest {
    /// Appends the next record, given its key and the digest of its value.
    pub(crate) fn add(&mut self, key: RecordKey, value: &[u8; DIGEST_LEN]) {
        self.0.update(&key.revision.get().to_le_bytes());
        self.0.update(&pack_sub_revision(key).to_le_bytes());
        self.0.update(value);
    }

    /// The digest of all records added so far.
    pub(crate) fn value(&self) -> [u8; DIGEST_LEN] {
        self.0.finalize()
    }
}
