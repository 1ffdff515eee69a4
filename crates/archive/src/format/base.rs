//! The format of a base backup, which is the cluster's state at one revision. It lists the packs
//! and change-log ranges that hold its records, and contains etcd's small buckets in full.
//!
//! ```text
//! base backup
//!    4       HashKV at its revision and compact revision, by etcd 3.6's rule
//!    1       flags: 1 if Kubernetes keys were seen, 2 if records were erased
//!    varint  number of erased records; present only with flag 2
//!    varint  number of parts
//!    for each part, in record order and without overlap
//!       1       type: 1 pack, 2 change-log range
//!       16      timeline ID
//!       varint  revision of the first record
//!       varint  2 x its sub-revision, + 1 for a tombstone
//!       the same two fields for the last record
//!       varint  number of records
//!       varint  stored size; for a change-log range, the size when it was first stored
//!       varint  size of the dead set
//!       dead set: zero-based record indices as a portable Roaring bitmap; empty if all are live
//!       for a pack:
//!          16   object ID
//!          32   BLAKE3 of the body, as in the pack's header
//!          32   BLAKE3 of the index
//!       for a change-log range:
//!          32   digest of the records
//!    varint  uncompressed size of the frame
//!    varint  compressed size of the frame
//!    frame: a zstd-compressed bbolt file with all buckets; `key` has only the last record
//! ```

use super::block::{key, put_key};
use super::cursor::{Cursor, EncodeExt};
use super::digest::DIGEST_LEN;
use super::error::FormatError;
use super::id::{ObjectId, TimelineId};
use rekindle_etcd::RecordKey;
use roaring::RoaringBitmap;

/// Maximum uncompressed size of a base backup's frame (the bbolt file of its small buckets), in
/// bytes. Leases make up most of a frame, at about 40 bytes each.
pub(crate) const MAX_FRAME_BYTES: usize = 256 << 20;
/// Maximum number of parts (packs and log ranges) in a base backup. With 8 MiB packs, this allows 8
/// TiB.
const MAX_PARTS: u64 = 1 << 20;

/// Type bytes that distinguish a pack from a change-log range in a base backup's list of parts.
const PART_PACK: u8 = 1;
const PART_LOG_RANGE: u8 = 2;

/// Bits of the flags byte, which is the second field of a base backup.
const FLAG_KUBERNETES: u8 = 1;
const FLAG_ERASED: u8 = 2;

const ERROR_SUBJECT: &str = "the base backup";

/// The content of a base backup: the cluster's state at one revision.
#[derive(Clone, Debug, PartialEq)]
pub struct Base {
    /// HashKV at the base backup's revision and compact revision, by etcd 3.6's rule: tombstones at
    /// the compact revision are excluded.
    pub hash: u32,
    /// Whether any record has a Kubernetes key.
    pub is_kubernetes: bool,
    /// Number of records that were erased on request. [`Self::hash`] excludes them.
    pub erased: u64,
    /// The packs and change-log ranges that store the records, in record order.
    pub parts: Vec<Part>,
    /// A bbolt file with all small buckets. Its `key` bucket contains only the last record.
    pub frame: Vec<u8>,
}

/// A pack or a change-log range that a base backup refers to.
#[derive(Clone, Debug, PartialEq)]
pub struct Part {
    /// The timeline that stores the pack or change-log range.
    pub timeline: TimelineId,
    /// Key of the first record in the pack or change-log range.
    pub first: RecordKey,
    /// Key of the last record in the pack or change-log range.
    pub last: RecordKey,
    /// Number of records in the pack or change-log range, including dead ones, which do not belong
    /// to the base backup.
    pub records: u64,
    /// Stored size in bytes: of the pack, or of the segments that originally held the change-log
    /// range.
    pub bytes: u64,
    /// Zero-based indices of the records in the pack or change-log range that do not belong to the
    /// base backup.
    pub dead: RoaringBitmap,
    /// Whether the part is a pack or a change-log range.
    pub kind: PartKind,
}

/// The storage type of a [`Part`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartKind {
    /// The records are stored in one pack object.
    Pack {
        /// The ID in the pack's object name.
        id: ObjectId,
        /// BLAKE3 digest of the pack's body.
        body_digest: [u8; DIGEST_LEN],
        /// BLAKE3 digest of the pack's index.
        index_digest: [u8; DIGEST_LEN],
    },
    /// All change-log records from the first record's revision to the last record's, regardless of
    /// how they are split into segments.
    Log {
        /// Digest of the range's records; see [`super::LogDigest`].
        digest: [u8; DIGEST_LEN],
    },
}

impl Part {
    /// Number of records in the pack or change-log range that belong to the base backup.
    pub fn live_records(&self) -> u64 {
        self.records.saturating_sub(self.dead.len())
    }
}

impl Base {
    /// Number of records that belong to the base backup, or `None` if the sum overflows.
    pub fn live_records(&self) -> Option<u64> {
        self.parts.iter().try_fold(0_u64, |sum, part| sum.checked_add(part.live_records()))
    }

    /// Serializes the base backup as the content of its object.
    ///
    /// # Errors
    /// [`FormatError::Compression`] if zstd runs out of memory; [`FormatError::TooLarge`] if the
    /// frame exceeds [`MAX_FRAME_BYTES`].
    pub fn encode(&self) -> Result<Vec<u8>, FormatError> {
        check_frame_size(self.frame.len())?;
        let mut out = Vec::new();
        out.extend_from_slice(&self.hash.to_le_bytes());
        let erased = if self.erased > 0 { FLAG_ERASED } else { 0 };
        out.push(u8::from(self.is_kubernetes) | erased);
        if self.erased > 0 {
            out.put_varint(self.erased);
        }
        out.put_varint(self.parts.len() as u64);
        self.parts.iter().for_each(|part| part.encode_into(&mut out));
        let frame = zstd::bulk::compress(&self.frame, 3).map_err(|_| FormatError::Compression {
            what: "the etcd metadata of the base backup",
        })?;
        out.put_varint(self.frame.len() as u64);
        out.put_length_prefixed(&frame);
        Ok(out)
    }

    /// Parses the content of a base backup object.
    ///
    /// # Errors
    /// Fails if the content is malformed or has an unknown part type.
    pub fn parse(content: &[u8]) -> Result<Self, FormatError> {
        let mut cursor = Cursor::new(content, ERROR_SUBJECT);
        let hash = u32::from_le_bytes(cursor.array()?);
        let [flags] = cursor.array()?;
        let kubernetes = flags & FLAG_KUBERNETES != 0;
        let erased = if flags & FLAG_ERASED != 0 { cursor.varint()? } else { 0 };
        if flags & !(FLAG_KUBERNETES | FLAG_ERASED) != 0
            || (flags & FLAG_ERASED != 0) != (erased > 0)
        {
            return Err(cursor.invalid());
        }
        let count = cursor.varint()?;
        if count > MAX_PARTS {
            return Err(cursor.invalid());
        }
        let mut parts: Vec<Part> = Vec::new();
        for _ in 0..count {
            let part = Part::parse(&mut cursor)?;
            if parts.last().is_some_and(|before| before.last >= part.first) {
                return Err(cursor.invalid());
            }
            parts.push(part);
        }
        let raw = cursor.length()?;
        check_frame_size(raw)?;
        let frame = zstd::bulk::decompress(cursor.length_prefixed()?, raw).ok();
        let frame = frame.filter(|frame| frame.len() == raw);
        let frame = frame
            .ok_or(FormatError::Compression { what: "the etcd metadata of the base backup" })?;
        cursor.expect_end()?;
        Ok(Self { hash, is_kubernetes: kubernetes, erased, parts, frame })
    }
}

impl Part {
    fn encode_into(&self, out: &mut Vec<u8>) {
        out.push(match self.kind {
            PartKind::Pack { .. } => PART_PACK,
            PartKind::Log { .. } => PART_LOG_RANGE,
        });
        out.extend_from_slice(&self.timeline.0);
        put_key(out, self.first);
        put_key(out, self.last);
        out.put_varint(self.records);
        out.put_varint(self.bytes);
        let mut dead = Vec::new();
        if !self.dead.is_empty() {
            // Writing to a Vec cannot fail.
            let _ = self.dead.serialize_into(&mut dead);
        }
        out.put_length_prefixed(&dead);
        match &self.kind {
            PartKind::Pack { id, body_digest, index_digest } => {
                out.extend_from_slice(&id.0);
                out.extend_from_slice(body_digest);
                out.extend_from_slice(index_digest);
            }
            PartKind::Log { digest } => out.extend_from_slice(digest),
        }
    }

    fn parse(cursor: &mut Cursor<'_>) -> Result<Self, FormatError> {
        let [sort] = cursor.array()?;
        let timeline = TimelineId(cursor.array()?);
        let (first, last) = (key(cursor)?, key(cursor)?);
        let (records, bytes) = (cursor.varint()?, cursor.varint()?);
        let dead =
            parse_dead_set(cursor.length_prefixed()?, records).ok_or_else(|| cursor.invalid())?;
        let what = match sort {
            PART_PACK => PartKind::Pack {
                id: ObjectId(cursor.array()?),
                body_digest: cursor.array()?,
                index_digest: cursor.array()?,
            },
            PART_LOG_RANGE => PartKind::Log { digest: cursor.array()? },
            _ => {
                return Err(FormatError::Unsupported {
                    what: "a base backup that contains an unknown type of data",
                });
            }
        };
        match first <= last && records > 0 {
            true => Ok(Self { timeline, first, last, records, bytes, dead, kind: what }),
            false => Err(cursor.invalid()),
        }
    }
}

/// Parses the dead set (indices of records excluded from the base backup) of a pack or log range
/// that has `records` records. Returns `None` if the set is invalid.
fn parse_dead_set(bytes: &[u8], records: u64) -> Option<RoaringBitmap> {
    if bytes.is_empty() {
        return Some(RoaringBitmap::new());
    }
    let mut rest = bytes;
    let dead = RoaringBitmap::deserialize_from(&mut rest).ok()?;
    let max = dead.max().filter(|_| rest.is_empty())?;
    (u64::from(max) < records).then_some(dead)
}

fn check_frame_size(bytes: usize) -> Result<(), FormatError> {
    match bytes > MAX_FRAME_BYTES {
        true => {
            let (got, max) = (bytes as u64, MAX_FRAME_BYTES as u64);
            Err(FormatError::TooLarge { what: "the etcd metadata of the base backup", got, max })
        }
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::block::tests::record_key;
    use super::*;

    fn sample_part(first: i64, last: i64, dead: &[u32], what: PartKind) -> Part {
        Part {
            timeline: TimelineId([9; 16]),
            first: record_key(first, 0, false),
            last: record_key(last, 3, true),
            records: 100,
            bytes: 1000,
            dead: dead.iter().copied().collect(),
            kind: what,
        }
    }

    fn sample_pack(first: i64, last: i64, dead: &[u32]) -> Part {
        let id = ObjectId([first as u8; 16]);
        let (body_digest, index_digest) = ([last as u8; DIGEST_LEN], [8; DIGEST_LEN]);
        sample_part(first, last, dead, PartKind::Pack { id, body_digest, index_digest })
    }

    fn sample_base() -> Base {
        let range = sample_part(10, 12, &[7], PartKind::Log { digest: [5; DIGEST_LEN] });
        let parts = vec![sample_pack(2, 5, &[]), sample_pack(6, 9, &[0, 1, 2, 50, 99]), range];
        Base { hash: 0xdead_beef, is_kubernetes: true, erased: 300, parts, frame: vec![7; 5000] }
    }

    #[test]
    fn base_round_trips() {
        let empty = Base { erased: 0, parts: Vec::new(), frame: Vec::new(), ..sample_base() };
        for base in [sample_base(), empty] {
            assert_eq!(Base::parse(&base.encode().unwrap()).unwrap(), base);
        }
        assert_eq!(sample_base().parts[1].live_records(), 95);
    }

    #[test]
    fn rejects_truncated_or_extended_base() {
        let content = sample_base().encode().unwrap();
        for length in 0..content.len() {
            assert!(Base::parse(&content[..length]).is_err(), "{length} bytes");
        }
        let extra = FormatError::TrailingBytes { what: ERROR_SUBJECT, extra: 1 };
        assert_eq!(Base::parse(&[&content[..], &[0]].concat()).unwrap_err(), extra);
    }

    #[test]
    fn rejects_invalid_bases() {
        let check = |change: fn(&mut Base)| {
            let mut base = sample_base();
            change(&mut base);
            let error = Base::parse(&base.encode().unwrap()).unwrap_err();
            assert_eq!(error, FormatError::Invalid { what: ERROR_SUBJECT });
        };
        check(|base| base.parts.reverse());
        check(|base| base.parts[1].first = base.parts[0].last);
        check(|base| base.parts[1].records = 99);
        check(|base| base.parts[0].records = 0);
        check(|base| base.parts[0].last = record_key(1, 0, false));
        let large = Base { frame: vec![0; MAX_FRAME_BYTES + 1], ..sample_base() };
        assert!(matches!(large.encode(), Err(FormatError::TooLarge { .. })));
    }
}
