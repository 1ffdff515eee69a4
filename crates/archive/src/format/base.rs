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
use super::cursor::{Cursor, Put};
use super::digest::DIGEST;
use super::fault::FormatFault;
use super::id::{ObjectId, TimelineId};
use rekindle_etcd::RecordKey;
use roaring::RoaringBitmap;

/// Maximum uncompressed size of the frame, in bytes. Leases make up most of a frame, at about 40
/// bytes each.
pub const FRAME_MAX: usize = 256 << 20;
/// Maximum number of parts in a base backup. With 8 MiB packs, this allows 8 TiB.
const PARTS_MAX: u64 = 1 << 20;

/// Type bytes that distinguish a pack part from a change-log part.
const A_PACK: u8 = 1;
const A_RANGE: u8 = 2;

/// Bits of the flags byte, which is the second field of a base backup.
const KUBERNETES: u8 = 1;
const ERASED: u8 = 2;

const WHAT: &str = "the base backup";

/// The content of a base backup: the cluster's state at one revision.
#[derive(Clone, Debug, PartialEq)]
pub struct Base {
    /// HashKV at the base backup's revision and compact revision, by etcd 3.6's rule: tombstones at
    /// the compact revision are excluded.
    pub hash: u32,
    /// Whether any record has a Kubernetes key.
    pub kubernetes: bool,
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
    /// The timeline that stores the part.
    pub timeline: TimelineId,
    /// Key of the part's first record.
    pub first: RecordKey,
    /// Key of the part's last record.
    pub last: RecordKey,
    /// Number of records in the part, including dead records.
    pub records: u64,
    /// Stored size in bytes: of the pack, or of the segments that originally held the change-log
    /// range.
    pub bytes: u64,
    /// Zero-based indices of the part's records that do not belong to the base backup.
    pub dead: RoaringBitmap,
    /// Whether the part is a pack or a change-log range.
    pub what: PartKind,
}

/// The storage type of a [`Part`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartKind {
    /// The records are stored in one pack object.
    Pack {
        /// The ID in the pack's object name.
        id: ObjectId,
        /// BLAKE3 digest of the pack's body.
        body_digest: [u8; DIGEST],
        /// BLAKE3 digest of the pack's index.
        index_digest: [u8; DIGEST],
    },
    /// All change-log records from the first record's revision to the last record's, regardless of
    /// how they are split into segments.
    Log {
        /// Digest of the range's records; see [`super::LogDigest`].
        digest: [u8; DIGEST],
    },
}

impl Part {
    /// Number of the part's records that belong to the base backup.
    #[must_use]
    pub fn living(&self) -> u64 {
        self.records.saturating_sub(self.dead.len())
    }
}

impl Base {
    /// Number of records that belong to the base backup, or `None` if the sum overflows.
    #[must_use]
    pub fn living(&self) -> Option<u64> {
        self.parts.iter().try_fold(0_u64, |sum, part| sum.checked_add(part.living()))
    }

    /// Serializes the base backup as the content of its object.
    ///
    /// # Errors
    /// [`FormatFault::Compression`] if zstd runs out of memory; [`FormatFault::TooLarge`] if the
    /// frame exceeds [`FRAME_MAX`].
    pub fn encode(&self) -> Result<Vec<u8>, FormatFault> {
        check_frame(self.frame.len())?;
        let mut out = Vec::new();
        out.extend_from_slice(&self.hash.to_le_bytes());
        let erased = if self.erased > 0 { ERASED } else { 0 };
        out.push(u8::from(self.kubernetes) | erased);
        if self.erased > 0 {
            out.put_varint(self.erased);
        }
        out.put_varint(self.parts.len() as u64);
        self.parts.iter().for_each(|part| part.put(&mut out));
        let frame = zstd::bulk::compress(&self.frame, 3).map_err(|_| FormatFault::Compression {
            what: "the etcd metadata of the base backup",
        })?;
        out.put_varint(self.frame.len() as u64);
        out.put_sized(&frame);
        Ok(out)
    }

    /// Parses the content of a base backup object.
    ///
    /// # Errors
    /// Fails if the content is malformed or has an unknown part type.
    pub fn parse(content: &[u8]) -> Result<Self, FormatFault> {
        let mut cursor = Cursor::new(content, WHAT);
        let hash = u32::from_le_bytes(cursor.array()?);
        let [flags] = cursor.array()?;
        let kubernetes = flags & KUBERNETES != 0;
        let erased = if flags & ERASED != 0 { cursor.varint()? } else { 0 };
        if flags & !(KUBERNETES | ERASED) != 0 || (flags & ERASED != 0) != (erased > 0) {
            return Err(cursor.senseless());
        }
        let count = cursor.varint()?;
        if count > PARTS_MAX {
            return Err(cursor.senseless());
        }
        let mut parts: Vec<Part> = Vec::new();
        for _ in 0..count {
            let part = Part::parse(&mut cursor)?;
            if parts.last().is_some_and(|before| before.last >= part.first) {
                return Err(cursor.senseless());
            }
            parts.push(part);
        }
        let raw = cursor.length()?;
        check_frame(raw)?;
        let frame = zstd::bulk::decompress(cursor.sized()?, raw).ok();
        let frame = frame.filter(|frame| frame.len() == raw);
        let frame = frame
            .ok_or(FormatFault::Compression { what: "the etcd metadata of the base backup" })?;
        cursor.end()?;
        Ok(Self { hash, kubernetes, erased, parts, frame })
    }
}

impl Part {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(match self.what {
            PartKind::Pack { .. } => A_PACK,
            PartKind::Log { .. } => A_RANGE,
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
        out.put_sized(&dead);
        match &self.what {
            PartKind::Pack { id, body_digest, index_digest } => {
                out.extend_from_slice(&id.0);
                out.extend_from_slice(body_digest);
                out.extend_from_slice(index_digest);
            }
            PartKind::Log { digest } => out.extend_from_slice(digest),
        }
    }

    fn parse(cursor: &mut Cursor<'_>) -> Result<Self, FormatFault> {
        let [sort] = cursor.array()?;
        let timeline = TimelineId(cursor.array()?);
        let (first, last) = (key(cursor)?, key(cursor)?);
        let (records, bytes) = (cursor.varint()?, cursor.varint()?);
        let dead = dead_set(cursor.sized()?, records).ok_or_else(|| cursor.senseless())?;
        let what = match sort {
            A_PACK => PartKind::Pack {
                id: ObjectId(cursor.array()?),
                body_digest: cursor.array()?,
                index_digest: cursor.array()?,
            },
            A_RANGE => PartKind::Log { digest: cursor.array()? },
            _ => {
                return Err(FormatFault::NotYet {
                    what: "a base backup that has a part of an unknown type",
                });
            }
        };
        match first <= last && records > 0 {
            true => Ok(Self { timeline, first, last, records, bytes, dead, what }),
            false => Err(cursor.senseless()),
        }
    }
}

/// Parses the dead set of a part that has `records` records. Returns `None` if the set is invalid.
fn dead_set(bytes: &[u8], records: u64) -> Option<RoaringBitmap> {
    if bytes.is_empty() {
        return Some(RoaringBitmap::new());
    }
    let mut rest = bytes;
    let dead = RoaringBitmap::deserialize_from(&mut rest).ok()?;
    let max = dead.max().filter(|_| rest.is_empty())?;
    (u64::from(max) < records).then_some(dead)
}

fn check_frame(bytes: usize) -> Result<(), FormatFault> {
    match bytes > FRAME_MAX {
        true => {
            let (got, max) = (bytes as u64, FRAME_MAX as u64);
            Err(FormatFault::TooLarge { what: "the etcd metadata of the base backup", got, max })
        }
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::block::tests::a_key;
    use super::*;

    fn a_part(first: i64, last: i64, dead: &[u32], what: PartKind) -> Part {
        Part {
            timeline: TimelineId([9; 16]),
            first: a_key(first, 0, false),
            last: a_key(last, 3, true),
            records: 100,
            bytes: 1000,
            dead: dead.iter().copied().collect(),
            what,
        }
    }

    fn a_pack(first: i64, last: i64, dead: &[u32]) -> Part {
        let id = ObjectId([first as u8; 16]);
        let (body_digest, index_digest) = ([last as u8; DIGEST], [8; DIGEST]);
        a_part(first, last, dead, PartKind::Pack { id, body_digest, index_digest })
    }

    fn a_base() -> Base {
        let range = a_part(10, 12, &[7], PartKind::Log { digest: [5; DIGEST] });
        let parts = vec![a_pack(2, 5, &[]), a_pack(6, 9, &[0, 1, 2, 50, 99]), range];
        Base { hash: 0xdead_beef, kubernetes: true, erased: 300, parts, frame: vec![7; 5000] }
    }

    #[test]
    fn what_is_written_is_read() {
        let empty = Base { erased: 0, parts: Vec::new(), frame: Vec::new(), ..a_base() };
        for base in [a_base(), empty] {
            assert_eq!(Base::parse(&base.encode().unwrap()).unwrap(), base);
        }
        assert_eq!(a_base().parts[1].living(), 95);
    }

    #[test]
    fn no_cut_and_no_addition_is_a_base() {
        let content = a_base().encode().unwrap();
        for length in 0..content.len() {
            assert!(Base::parse(&content[..length]).is_err(), "{length} bytes");
        }
        let extra = FormatFault::Extra { what: WHAT, extra: 1 };
        assert_eq!(Base::parse(&[&content[..], &[0]].concat()).unwrap_err(), extra);
    }

    #[test]
    fn bases_that_make_no_sense() {
        let check = |change: fn(&mut Base)| {
            let mut base = a_base();
            change(&mut base);
            let fault = Base::parse(&base.encode().unwrap()).unwrap_err();
            assert_eq!(fault, FormatFault::Senseless { what: WHAT });
        };
        check(|base| base.parts.reverse());
        check(|base| base.parts[1].first = base.parts[0].last);
        check(|base| base.parts[1].records = 99);
        check(|base| base.parts[0].records = 0);
        check(|base| base.parts[0].last = a_key(1, 0, false));
        let large = Base { frame: vec![0; FRAME_MAX + 1], ..a_base() };
        assert!(matches!(large.encode(), Err(FormatFault::TooLarge { .. })));
    }
}
