//! Errors of reading an etcd database.

use crate::revision::{RecordKey, RecordKeyFault, Revision};
use crate::wire::WireFault;
use rekindle_bolt as bolt;

/// Why an etcd database could not be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The file is corrupt, unreadable, or not a bbolt file.
    #[error(transparent)]
    Bolt(#[from] bolt::Error),
    /// The bbolt file has no `key` bucket, so it belongs to another program.
    #[error("not an etcd database: the bbolt file has no \"key\" bucket")]
    NotEtcd,
    /// The file has no data at all. etcd leaves such a file if it fails to start without a database.
    #[error("the database is empty: it has no keys, and no \"key\" bucket")]
    Empty,
    /// A record is invalid.
    #[error(transparent)]
    Record(#[from] RecordDamage),
    /// An entry of a metadata bucket is invalid.
    #[error("invalid entry in database bucket {bucket}, key {key}: {fault}")]
    Pair {
        /// The name of the bucket.
        bucket: &'static str,
        /// The key, as text if it is printable, and otherwise in hexadecimal.
        key: String,
        /// What is wrong with the entry.
        fault: PairFault,
    },
    /// A metadata bucket exceeds the size limit.
    #[error(
        "database bucket {bucket} is too large for a valid etcd database (more than {max} bytes)"
    )]
    BucketTooLarge {
        /// The name of the bucket.
        bucket: &'static str,
        /// The limit, in bytes.
        max: usize,
    },
    /// HashKV was requested for a compacted revision.
    #[error(
        "revision {asked} has been compacted: the oldest revision that can be hashed is {compact}"
    )]
    Compacted {
        /// The requested revision.
        asked: Revision,
        /// The compact revision.
        compact: Revision,
    },
    /// HashKV was requested for a future revision.
    #[error("revision {asked} is a future revision: the latest revision is {latest}")]
    FutureRevision {
        /// The requested revision.
        asked: Revision,
        /// The latest revision.
        latest: Revision,
    },
    /// HashKV was requested with a compact revision below the database's own. The records that it
    /// would need have been removed.
    #[error(
        "cannot compute HashKV for compact revision {asked}: the database is already compacted up \
         to revision {compact}"
    )]
    CompactRevision {
        /// The requested compact revision.
        asked: Revision,
        /// The compact revision of the database.
        compact: Revision,
    },
    /// The database has more records than the in-memory key index can number.
    #[error("the database has too many key versions (more than 2^40)")]
    TooManyRecords,
}

impl Error {
    /// Whether the file has no bytes, or is a database without data.
    pub fn is_empty_database(&self) -> bool {
        matches!(self, Self::Empty | Self::Bolt(bolt::Error::Empty))
    }
}

/// An invalid record, which etcd could not read either.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("corrupt key version {}: {fault}", record_text(.key))]
pub struct RecordDamage {
    /// The record's raw key in the `key` bucket.
    pub key: Vec<u8>,
    /// What is wrong.
    pub fault: RecordFault,
}

fn record_text(key: &[u8]) -> String {
    RecordKey::parse(key).map_or_else(|_| text_of(key), |key| key.to_string())
}

/// Formats bytes for a message: as text if they are printable ASCII, and otherwise in hexadecimal.
pub(crate) fn text_of(bytes: &[u8]) -> String {
    let plain = bytes.iter().all(|byte| byte.is_ascii_graphic() || *byte == b' ');
    match std::str::from_utf8(bytes) {
        Ok(text) if plain && !text.is_empty() => text.to_owned(),
        _ => bytes.iter().map(|byte| format!("{byte:02x}")).collect(),
    }
}

/// What is wrong with a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RecordFault {
    /// The record key is invalid.
    #[error(transparent)]
    Key(#[from] RecordKeyFault),
    /// The value is not a valid KeyValue message.
    #[error("the value is not a valid KeyValue message: {0}")]
    Value(#[from] WireFault),
    /// The KeyValue's mod revision differs from the revision in the record key.
    #[error(
        "revision mismatch: the value says that it was modified at revision {got}, but it is \
         stored under a different revision"
    )]
    ModRevision {
        /// The mod revision in the KeyValue.
        got: i64,
    },
    /// The value is a bucket.
    #[error("expected a value, found a nested bucket")]
    Bucket,
}

/// What is wrong with an entry of a metadata bucket.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PairFault {
    /// The value has the wrong length.
    #[error("invalid length: found {got} bytes, expected {want}")]
    Length {
        /// The actual length, in bytes.
        got: usize,
        /// The expected length, in bytes.
        want: usize,
    },
    /// The value is not a valid record key.
    #[error(transparent)]
    RecordKey(#[from] RecordKeyFault),
    /// The entry is not a valid protobuf message.
    #[error(transparent)]
    Wire(#[from] WireFault),
    /// The value is not a valid version number.
    #[error("invalid version \"{got}\"")]
    Version {
        /// The stored text.
        got: String,
    },
    /// The value is not JSON of the expected form.
    #[error("invalid JSON: expected {what}")]
    Json {
        /// A description of the expected form.
        what: &'static str,
    },
    /// The entry is not a valid member ID.
    #[error("invalid member ID")]
    MemberId,
}
