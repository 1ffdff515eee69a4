//! The digests by which a record of a snapshot is compared with the log and with a digest table.

use crate::error::Error;
use crate::format::filter::KeyHash;
use highway::{HighwayHash, HighwayHasher, Key};
use rekindle_etcd::RecordKey;

pub(crate) const VALUE_HASH_LEN: usize = 16;

pub(crate) const HASH_KEY_LEN: usize = 32;

/// A row of a digest table: one record's position and hashes, by which snapshots are compared with
/// the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DigestRow {
    pub key: RecordKey,
    /// The record's index within its part (pack or log range) of the base backup.
    pub index: u64,
    /// The hash of the record's etcd key.
    pub key_hash: KeyHash,
    /// The keyed hash of the record's value.
    pub value_hash: [u8; VALUE_HASH_LEN],
}

/// Computes keyed hashes of values with HighwayHash, which is much faster than the archive's
/// digests. Only this host knows the key, so collisions cannot be crafted.
#[derive(Clone, Copy)]
pub(crate) struct ValueHasher(pub [u8; HASH_KEY_LEN]);

impl ValueHasher {
    /// Generates a new hash key, for a digest table that does not continue another.
    pub(crate) fn random() -> Result<Self, Error> {
        let mut key = [0; HASH_KEY_LEN];
        getrandom::fill(&mut key).map_err(|error| Error::Os {
            what: "getting random bytes from the operating system",
            cause: error.to_string(),
        })?;
        Ok(Self(key))
    }

    /// Hashes the encoded `KeyValue` of a record.
    pub(crate) fn hash(&self, value: &[u8]) -> [u8; VALUE_HASH_LEN] {
        let (words, _) = self.0.as_chunks();
        let mut key = [0; 4];
        key.iter_mut().zip(words).for_each(|(word, bytes)| *word = u64::from_le_bytes(*bytes));
        let [low, high] = HighwayHasher::new(Key(key)).hash128(value);
        (u128::from(high) << 64 | u128::from(low)).to_le_bytes()
    }
}
