//! Revisions, and the keys under which records are stored in the `key` bucket.
//!
//! ```text
//! record key (17 bytes, 18 for a tombstone; big-endian)
//!    0  8  revision
//!    8  1  separator
//!    9  8  sub-revision
//!   17  1  tombstone mark
//! ```
//!
//! Source: etcd `server/storage/mvcc/revision.go`. Byte order is revision order, and a tombstone
//! sorts after a put of the same revision.

use std::fmt;

const SEPARATOR_AT: usize = 8;
const SUB_AT: usize = SEPARATOR_AT + 1;
const MARK_AT: usize = SUB_AT + 8;
const SEPARATOR: u8 = b'_';
const MARK: u8 = b't';

/// A revision of the keyspace. An empty store has revision 1, and each transaction that changes a
/// key adds 1. A revision is never negative.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision(i64);

impl Revision {
    /// The revision of a store in which nothing was ever written.
    pub const FIRST: Self = Self(1);
    /// The greatest revision that can be represented.
    pub const MAX: Self = Self(i64::MAX);

    /// Returns `None` if `number` is negative.
    pub const fn new(number: i64) -> Option<Self> {
        if number < 0 { None } else { Some(Self(number)) }
    }

    /// The revision as an integer.
    pub const fn get(self) -> i64 {
        self.0
    }

    /// Adds `amount` to the revision. Returns `None` on overflow.
    pub fn later(self, amount: u64) -> Option<Self> {
        self.0.checked_add_unsigned(amount).map(Self)
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The key of a record in the `key` bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RecordKey {
    /// The revision of the transaction that wrote the record.
    pub revision: Revision,
    /// The sub-revision: the index of the change in its transaction, counted from 0.
    pub sub: i64,
    /// Whether the change is a deletion.
    pub tombstone: bool,
}

/// Why a record key is invalid. etcd panics on such a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RecordKeyFault {
    /// The key has neither 17 nor 18 bytes.
    #[error("invalid revision key length: found {got} bytes, expected 17 or 18")]
    Length {
        /// The actual length, in bytes.
        got: usize,
    },
    /// The byte between the revision and the sub-revision is not `_`.
    #[error("invalid separator in the revision key: found {got:#04x}, expected 0x5f")]
    Separator {
        /// The actual byte.
        got: u8,
    },
    /// The 18th byte is not `t`.
    #[error("invalid tombstone marker in the revision key: found {got:#04x}, expected 0x74")]
    Mark {
        /// The actual byte.
        got: u8,
    },
    /// The revision or the sub-revision is negative.
    #[error("the revision key contains a negative revision")]
    Negative,
}

impl RecordKey {
    /// Parses a key of the `key` bucket.
    pub fn parse(bytes: &[u8]) -> Result<Self, RecordKeyFault> {
        let length = RecordKeyFault::Length { got: bytes.len() };
        let (revision, rest) = bytes.split_first_chunk::<8>().ok_or(length)?;
        let (separator, rest) = rest.split_first().ok_or(length)?;
        let (sub, rest) = rest.split_first_chunk::<8>().ok_or(length)?;
        if *separator != SEPARATOR {
            return Err(RecordKeyFault::Separator { got: *separator });
        }
        let tombstone = match rest {
            [] => false,
            [MARK] => true,
            [got] => return Err(RecordKeyFault::Mark { got: *got }),
            _ => return Err(length),
        };
        let sub = i64::from_be_bytes(*sub);
        let revision = Revision::new(i64::from_be_bytes(*revision));
        match revision {
            Some(revision) if sub >= 0 => Ok(Self { revision, sub, tombstone }),
            _ => Err(RecordKeyFault::Negative),
        }
    }

    /// Encodes the key as etcd stores it.
    pub fn to_bytes(self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(MARK_AT + 1);
        self.put(&mut bytes);
        bytes
    }

    /// Appends the encoded key to `out`.
    pub fn put(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.revision.0.to_be_bytes());
        out.push(SEPARATOR);
        out.extend_from_slice(&self.sub.to_be_bytes());
        if self.tombstone {
            out.push(MARK);
        }
    }

    /// The key of a revision's first change, as the `meta` bucket stores revisions.
    pub fn first_of(revision: Revision) -> Self {
        Self { revision, sub: 0, tombstone: false }
    }
}

impl fmt::Display for RecordKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mark = if self.tombstone { " (delete)" } else { "" };
        write!(f, "{}/{}{mark}", self.revision, self.sub)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_as_etcd_writes_them() {
        let key = RecordKey { revision: Revision(5), sub: 1, tombstone: true };
        let bytes = *b"\0\0\0\0\0\0\0\x05_\0\0\0\0\0\0\0\x01t";
        assert_eq!(key.to_bytes(), bytes);
        assert_eq!(RecordKey::parse(&bytes), Ok(key));
        let put = RecordKey { tombstone: false, ..key };
        assert_eq!(put.to_bytes(), bytes[..17]);
        assert_eq!(RecordKey::parse(&bytes[..17]), Ok(put));
        assert!(put < key);
    }

    #[test]
    fn invalid_keys_are_rejected() {
        let parse = |change: fn(&mut Vec<u8>)| {
            let mut bytes = RecordKey::first_of(Revision(7)).to_bytes();
            change(&mut bytes);
            RecordKey::parse(&bytes).unwrap_err()
        };
        assert_eq!(parse(Vec::clear), RecordKeyFault::Length { got: 0 });
        assert_eq!(parse(|b| b.truncate(16)), RecordKeyFault::Length { got: 16 });
        assert_eq!(parse(|b| b.extend(b"tt")), RecordKeyFault::Length { got: 19 });
        assert_eq!(parse(|b| b[8] = b'-'), RecordKeyFault::Separator { got: b'-' });
        assert_eq!(parse(|b| b.push(b'x')), RecordKeyFault::Mark { got: b'x' });
        assert_eq!(parse(|b| b[0] = 0x80), RecordKeyFault::Negative);
        assert_eq!(parse(|b| b[9] = 0x80), RecordKeyFault::Negative);
    }
}
