//! The unencrypted header of every object, which identifies the object without any key.
//!
//! ```text
//! header (256 bytes; 320 with a signature)
//!    0   8  magic "rekindle"
//!    8   2  format version
//!   10   1  kind
//!   11   1  flags
//!   12   4  generation of keys, 0 where not sealed
//!   16  16  archive
//!   32  16  timeline
//!   48  16  the object's own id
//!   64   8  first revision
//!   72   8  last revision
//!   80   8  compact revision, -1 for none
//!   88   8  raft term
//!   96   8  raft index
//!  104   8  state as of, milliseconds since 1970
//!  112   8  ended, milliseconds since 1970
//!  120   8  records
//!  128   8  live keys; leases of a segment
//!  136   8  bytes before compression
//!  144   8  bytes newly written
//!  152   8  cluster id
//!  160   8  member id
//!  168  16  etcd version, text filled up with zeros
//!  184   8  body length
//!  192  32  BLAKE3 of the body
//!  224  32  BLAKE3 of all before
//!  256  64  Ed25519 signature, where the flag says so
//! ```
//!
//! The first 184 bytes are the *facts*. Fields that a kind of object does not use are zero, except
//! for the compact revision, which is -1.

use super::LayoutRow;
use super::digest::{DIGEST_LEN, DigestDomain};
use super::error::FormatError;
use super::id::{ArchiveId, ObjectId, TimelineId};
use super::keys::Generation;
use rekindle_etcd::{ClusterId, MemberId, RaftIndex, RaftTerm, Revision};
use std::fmt;

/// The magic bytes at the start of every object.
pub const MAGIC: [u8; 8] = *b"rekindle";
/// The newest format version that this build writes and reads.
pub const VERSION: u16 = 1;
/// Header flag: the body is encrypted with the archive's key.
pub const FLAG_ENCRYPTED: u8 = 1;
/// Header flag: a signature follows the header.
pub const FLAG_SIGNED: u8 = 1 << 1;
/// Header flag: records of this base backup or segment were erased on request.
pub(crate) const FLAG_ERASED: u8 = 1 << 2;
/// Length of an Ed25519 signature, in bytes.
pub(crate) const SIGNATURE_LEN: usize = 64;

/// Byte offsets of the header fields.
pub mod at {
    use super::{DIGEST_LEN, LayoutRow};

    /// Offset of the magic bytes, [`super::MAGIC`].
    pub const MAGIC: usize = 0;
    /// Offset of the format version (2 bytes).
    pub const VERSION: usize = MAGIC + 8;
    /// Offset of the object's [`super::ObjectKind`].
    pub(crate) const KIND: usize = VERSION + 2;
    /// Offset of the `FLAG_*` bits.
    pub(crate) const FLAGS: usize = KIND + 1;
    /// Offset of the key generation that encrypts the body; the field is 0 if the body is
    /// unencrypted.
    pub(crate) const GENERATION: usize = FLAGS + 1;
    /// Offset of the archive ID.
    pub const ARCHIVE: usize = GENERATION + 4;
    /// Offset of the timeline ID.
    pub(crate) const TIMELINE: usize = ARCHIVE + 16;
    /// Offset of the object ID.
    pub(crate) const ID: usize = TIMELINE + 16;
    /// Offset of the first record's revision.
    pub const FIRST: usize = ID + 16;
    /// Offset of the last record's revision. In a base backup, the field is the revision that it
    /// restores.
    pub(crate) const LAST: usize = FIRST + 8;
    /// Offset of the compact revision: the greater of the scheduled and the finished compaction.
    pub(crate) const COMPACT: usize = LAST + 8;
    /// Offset of the snapshot's raft term.
    pub const TERM: usize = COMPACT + 8;
    /// Offset of the snapshot's raft index.
    pub(crate) const INDEX: usize = TERM + 8;
    /// Offset of the latest time at which the cluster had the recorded state.
    pub(crate) const STATE: usize = INDEX + 8;
    /// Offset of the time at which the object was finished.
    pub(crate) const ENDED: usize = STATE + 8;
    /// Offset of the number of records.
    pub(crate) const RECORDS: usize = ENDED + 8;
    /// Offset of the number of live keys (base backup) or leases (segment).
    pub const KEYS: usize = RECORDS + 8;
    /// Offset of the uncompressed size.
    pub(crate) const LOGICAL: usize = KEYS + 8;
    /// Offset of the total size of the packs that were newly written for a base backup.
    pub const NEW: usize = LOGICAL + 8;
    /// Offset of the source cluster's ID.
    pub const CLUSTER: usize = NEW + 8;
    /// Offset of the source member's ID.
    pub const MEMBER: usize = CLUSTER + 8;
    /// Offset of the source member's etcd version.
    pub(crate) const ETCD: usize = MEMBER + 8;
    /// Offset of the body length.
    pub(crate) const BODY: usize = ETCD + 16;
    /// Offset of the body's digest.
    pub(crate) const BODY_DIGEST: usize = BODY + 8;
    /// Offset of the header checksum, which covers all preceding bytes.
    pub const CHECKSUM: usize = BODY_DIGEST + DIGEST_LEN;
    /// Length of a header without a signature, in bytes.
    pub const END: usize = CHECKSUM + DIGEST_LEN;
    const _: () = assert!(END == 256);

    /// The header layout as table rows. A test compares it with the module documentation and
    /// docs/internals/format.md.
    pub const TABLE: [LayoutRow; 24] = [
        (MAGIC, VERSION - MAGIC, "magic \"rekindle\""),
        (VERSION, KIND - VERSION, "format version"),
        (KIND, FLAGS - KIND, "kind"),
        (FLAGS, GENERATION - FLAGS, "flags"),
        (GENERATION, ARCHIVE - GENERATION, "generation of keys, 0 where not sealed"),
        (ARCHIVE, TIMELINE - ARCHIVE, "archive"),
        (TIMELINE, ID - TIMELINE, "timeline"),
        (ID, FIRST - ID, "the object's own id"),
        (FIRST, LAST - FIRST, "first revision"),
        (LAST, COMPACT - LAST, "last revision"),
        (COMPACT, TERM - COMPACT, "compact revision, -1 for none"),
        (TERM, INDEX - TERM, "raft term"),
        (INDEX, STATE - INDEX, "raft index"),
        (STATE, ENDED - STATE, "state as of, milliseconds since 1970"),
        (ENDED, RECORDS - ENDED, "ended, milliseconds since 1970"),
        (RECORDS, KEYS - RECORDS, "records"),
        (KEYS, LOGICAL - KEYS, "live keys; leases of a segment"),
        (LOGICAL, NEW - LOGICAL, "bytes before compression"),
        (NEW, CLUSTER - NEW, "bytes newly written"),
        (CLUSTER, MEMBER - CLUSTER, "cluster id"),
        (MEMBER, ETCD - MEMBER, "member id"),
        (ETCD, BODY - ETCD, "etcd version, text filled up with zeros"),
        (BODY, BODY_DIGEST - BODY, "body length"),
        (BODY_DIGEST, CHECKSUM - BODY_DIGEST, "BLAKE3 of the body"),
    ];
}

/// The type of an archive object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
#[repr(u8)]
pub enum ObjectKind {
    /// A pack: records that were written in bulk for a base backup.
    Pack = 1,
    /// A base backup: the cluster's state at one revision.
    Base = 2,
    /// A segment: the change-log records of a range of revisions.
    Segment = 3,
    /// A HashKV that a member reported.
    Witness = 4,
    /// A backup of host files.
    Files = 5,
}

impl ObjectKind {
    const ALL: [Self; 5] = [Self::Pack, Self::Base, Self::Segment, Self::Witness, Self::Files];

    fn from_byte(byte: u8) -> Result<Self, FormatError> {
        let found = Self::ALL.into_iter().find(|kind| *kind as u8 == byte);
        found.ok_or(FormatError::UnknownKind { got: byte })
    }
}

impl fmt::Display for ObjectKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Pack => "pack",
            Self::Base => "base",
            Self::Segment => "segment",
            Self::Witness => "witness",
            Self::Files => "files",
        })
    }
}

/// A point in time, in milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(pub i64);

/// The header fields that describe an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectFacts {
    /// The object's type.
    pub kind: ObjectKind,
    /// The archive that the object belongs to.
    pub archive: ArchiveId,
    /// The timeline that the object belongs to.
    pub timeline: TimelineId,
    /// The object's ID, which is also the last part of its name.
    pub id: ObjectId,
    /// The lowest revision of the object's records.
    pub first: Revision,
    /// The highest revision of the object's records. For a base backup, the revision that it
    /// restores.
    pub last: Revision,
    /// The greater of the scheduled and the finished compact revision, if the kind of object has
    /// one.
    pub compact: Option<Revision>,
    /// Raft term of the source snapshot.
    pub term: RaftTerm,
    /// Raft index of the source snapshot.
    pub index: RaftIndex,
    /// The time at which, or shortly before which, the cluster had the recorded state.
    pub state_at: Moment,
    /// The time at which the object was finished.
    pub ended_at: Moment,
    /// Number of records in the object. For a base backup, the number of records that it restores.
    pub records: u64,
    /// For a base backup, the number of live keys at its revision (0 if unknown). For a segment,
    /// the number of leases that it lists.
    pub keys: u64,
    /// Uncompressed size of the object's blocks, in bytes.
    pub logical_bytes: u64,
    /// Total size of the packs that were newly written for a base backup, in bytes. Zero for other
    /// kinds.
    pub new_bytes: u64,
    /// The cluster that the records came from.
    pub cluster: ClusterId,
    /// The member that the records came from, or 0 if unknown.
    pub member: MemberId,
    /// The source member's etcd version, at most 16 bytes. Empty if unknown.
    pub etcd_version: String,
    /// Whether records were erased on request. Applies only to base backups and segments.
    pub has_erased: bool,
}

/// A parsed object header whose checksum has been verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    /// The fields that describe the object.
    pub facts: ObjectFacts,
    /// The header's `FLAG_*` bits.
    pub flags: u8,
    /// The key generation that encrypts the body, or [`Generation::NONE`] if the body is
    /// unencrypted.
    pub generation: Generation,
    /// Length of the stored body, in bytes.
    pub body_bytes: u64,
    /// BLAKE3 digest of the stored body.
    pub body_digest: [u8; DIGEST_LEN],
}

/// Maximum length of a header, including a signature, in bytes.
pub(crate) const MAX_HEADER_LEN: usize = at::END + SIGNATURE_LEN;

impl ObjectFacts {
    /// The digest of the facts, the header fields that describe the object. Every plaintext body
    /// starts with it, which binds the body to its header.
    ///
    /// `flags` and `generation` are those of the header. [`FLAG_ERASED`] may be omitted, because it
    /// is derived from the facts.
    pub fn digest(&self, flags: u8, generation: Generation) -> [u8; DIGEST_LEN] {
        DigestDomain::Facts.digest(&[&self.encode(flags, generation)])
    }

    /// Serializes the facts (descriptive header fields), which end at offset [`at::BODY`] of a
    /// header.
    fn encode(&self, flags: u8, generation: Generation) -> Vec<u8> {
        let mut out = Vec::with_capacity(MAX_HEADER_LEN);
        out.extend_from_slice(&MAGIC);
        out.extend_from_slice(&VERSION.to_le_bytes());
        out.push(self.kind as u8);
        out.push(flags | if self.has_erased { FLAG_ERASED } else { 0 });
        out.extend_from_slice(&generation.0.to_le_bytes());
        out.extend_from_slice(&self.archive.0);
        out.extend_from_slice(&self.timeline.0);
        out.extend_from_slice(&self.id.0);
        let compact = self.compact.map_or(-1, Revision::get);
        for number in [self.first.get(), self.last.get(), compact] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        for number in [self.term.0, self.index.0] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        for moment in [self.state_at, self.ended_at] {
            out.extend_from_slice(&moment.0.to_le_bytes());
        }
        let counts = [self.records, self.keys, self.logical_bytes, self.new_bytes];
        for number in counts.into_iter().chain([self.cluster.0, self.member.0]) {
            out.extend_from_slice(&number.to_le_bytes());
        }
        let etcd = self.etcd_version.bytes().chain(std::iter::repeat(0));
        out.extend(etcd.take(at::BODY - at::ETCD));
        out
    }
}

/// Serializes a header, without its signature.
pub fn encode(
    facts: &ObjectFacts,
    flags: u8,
    generation: Generation,
    body_bytes: u64,
    body_digest: &[u8; DIGEST_LEN],
) -> Vec<u8> {
    let mut out = facts.encode(flags, generation);
    out.extend_from_slice(&body_bytes.to_le_bytes());
    out.extend_from_slice(body_digest);
    let checksum = DigestDomain::Header.digest(&[&out]);
    out.extend_from_slice(&checksum);
    out
}

/// Length in bytes of a header with these flags, including the signature if [`FLAG_SIGNED`] is set.
pub fn size(flags: u8) -> usize {
    at::END + if flags & FLAG_SIGNED != 0 { SIGNATURE_LEN } else { 0 }
}

impl Header {
    /// Parses the header at the start of an object. The first [`MAX_HEADER_LEN`] bytes are sufficient.
    ///
    /// # Errors
    /// Fails if the header is truncated or corrupt, or has an unsupported version, kind or flag.
    pub fn parse(bytes: &[u8]) -> Result<Self, FormatError> {
        let ends = FormatError::Truncated { what: "the object header" };
        if !bytes.starts_with(&MAGIC) {
            let short = MAGIC.starts_with(bytes) && !bytes.is_empty();
            return Err(if short { ends } else { FormatError::BadMagic });
        }
        let field = FieldReader(bytes);
        let version = u16::from_le_bytes(field.array(at::VERSION)?);
        if version != VERSION {
            return Err(match field.has_corrupt_version() {
                true => FormatError::DigestMismatch { what: "the object header" },
                false => FormatError::UnsupportedVersion { got: version },
            });
        }
        let head = bytes.get(..at::CHECKSUM).ok_or(ends)?;
        if DigestDomain::Header.digest(&[head]) != field.array(at::CHECKSUM)? {
            return Err(FormatError::DigestMismatch { what: "the object header" });
        }
        let [flags] = field.array(at::FLAGS)?;
        if flags & !(FLAG_ENCRYPTED | FLAG_SIGNED | FLAG_ERASED) != 0 {
            return Err(FormatError::UnknownFlags { got: flags });
        }
        let generation = Generation(u32::from_le_bytes(field.array(at::GENERATION)?));
        if (flags & FLAG_ENCRYPTED == 0) != (generation == Generation::NONE) {
            return Err(FormatError::Invalid { what: "the header's key generation" });
        }
        Ok(Self {
            facts: field.facts()?,
            flags,
            generation,
            body_bytes: field.u64(at::BODY)?,
            body_digest: field.array(at::BODY_DIGEST)?,
        })
    }

    /// Length of this header in bytes, including its signature.
    pub fn size(&self) -> usize {
        size(self.flags)
    }

    /// Returns the signed bytes and the signature of `object`, which must start with this header.
    /// Returns `None` if the object is unsigned or truncated.
    pub(crate) fn signature<'a>(
        &self,
        object: &'a [u8],
    ) -> Option<(&'a [u8], &'a [u8; SIGNATURE_LEN])> {
        let (signed, rest) = object.split_at_checked(at::END)?;
        let signature = rest.first_chunk()?;
        (self.flags & FLAG_SIGNED != 0).then_some((signed, signature))
    }

    /// Returns the body of `object`, which must start with this header, after verifying its length
    /// and digest.
    ///
    /// # Errors
    /// Fails if the body's length or digest differs from the header's.
    pub fn body<'a>(&self, object: &'a [u8]) -> Result<&'a [u8], FormatError> {
        let body = object.get(self.size()..).unwrap_or_default();
        let have = body.len() as u64;
        if have < self.body_bytes {
            return Err(FormatError::Truncated { what: "the object body" });
        }
        if have > self.body_bytes {
            let extra = usize::try_from(have - self.body_bytes).unwrap_or(usize::MAX);
            return Err(FormatError::TrailingBytes { what: "the object body", extra });
        }
        if DigestDomain::Body.digest(&[body]) != self.body_digest {
            return Err(FormatError::DigestMismatch { what: "the object body" });
        }
        Ok(body)
    }

    /// Verifies that a plaintext body belongs to this header, and returns the content after the
    /// digest of the header fields.
    ///
    /// # Errors
    /// [`FormatError::BodyMismatch`] if the body belongs to a different header.
    pub fn content<'a>(&self, plaintext: &'a [u8]) -> Result<&'a [u8], FormatError> {
        let (digest, content) = plaintext
            .split_first_chunk::<DIGEST_LEN>()
            .ok_or(FormatError::Truncated { what: "the object body" })?;
        if *digest != self.facts.digest(self.flags, self.generation) {
            return Err(FormatError::BodyMismatch);
        }
        Ok(content)
    }
}

/// Bounds-checked access to header fields by offset.
struct FieldReader<'a>(&'a [u8]);

impl FieldReader<'_> {
    fn array<const N: usize>(&self, at: usize) -> Result<[u8; N], FormatError> {
        let found = self.0.get(at..).and_then(<[u8]>::first_chunk);
        found.copied().ok_or(FormatError::Truncated { what: "the object header" })
    }

    /// Whether the checksum matches if the version field is replaced with [`VERSION`]. If so, the
    /// version field is corrupt, and the object is not from a newer release.
    fn has_corrupt_version(&self) -> bool {
        let before = self.0.get(..at::VERSION);
        before.zip(self.0.get(at::KIND..at::CHECKSUM)).is_some_and(|(before, after)| {
            let digest = DigestDomain::Header.digest(&[before, &VERSION.to_le_bytes(), after]);
            self.array(at::CHECKSUM) == Ok(digest)
        })
    }

    fn u64(&self, at: usize) -> Result<u64, FormatError> {
        self.array(at).map(u64::from_le_bytes)
    }

    fn i64(&self, at: usize) -> Result<i64, FormatError> {
        self.array(at).map(i64::from_le_bytes)
    }

    fn revision(&self, at: usize) -> Result<Revision, FormatError> {
        Revision::new(self.i64(at)?)
            .ok_or(FormatError::Invalid { what: "the header's first or last revision" })
    }

    fn facts(&self) -> Result<ObjectFacts, FormatError> {
        let senseless = |what| FormatError::Invalid { what };
        let [kind] = self.array(at::KIND)?;
        let compact = match self.i64(at::COMPACT)? {
            -1 => None,
            number => {
                Some(Revision::new(number).ok_or(senseless("the header's compact revision"))?)
            }
        };
        let etcd: [u8; at::BODY - at::ETCD] = self.array(at::ETCD)?;
        let length = etcd.iter().position(|byte| *byte == 0).unwrap_or(etcd.len());
        let (etcd, zeros) = etcd.split_at(length);
        let etcd = std::str::from_utf8(etcd)
            .ok()
            .filter(|text| text.bytes().all(|byte| byte.is_ascii_graphic()));
        if zeros.iter().any(|byte| *byte != 0) {
            return Err(senseless("the header's etcd version"));
        }
        let (kind, [flags]) = (ObjectKind::from_byte(kind)?, self.array(at::FLAGS)?);
        let (first, last) = (self.revision(at::FIRST)?, self.revision(at::LAST)?);
        // In an empty segment, the first revision is the last revision plus one.
        let is_empty = kind == ObjectKind::Segment
            && self.u64(at::RECORDS)? == 0
            && last.later(1) == Some(first);
        if first > last && !is_empty {
            return Err(senseless("the header's revision range"));
        }
        let erased = flags & FLAG_ERASED != 0;
        if erased && !matches!(kind, ObjectKind::Base | ObjectKind::Segment) {
            return Err(FormatError::UnknownFlags { got: flags });
        }
        Ok(ObjectFacts {
            kind,
            archive: ArchiveId(self.array(at::ARCHIVE)?),
            timeline: TimelineId(self.array(at::TIMELINE)?),
            id: ObjectId(self.array(at::ID)?),
            first,
            last,
            compact,
            term: RaftTerm(self.u64(at::TERM)?),
            index: RaftIndex(self.u64(at::INDEX)?),
            state_at: Moment(self.i64(at::STATE)?),
            ended_at: Moment(self.i64(at::ENDED)?),
            records: self.u64(at::RECORDS)?,
            keys: self.u64(at::KEYS)?,
            logical_bytes: self.u64(at::LOGICAL)?,
            new_bytes: self.u64(at::NEW)?,
            cluster: ClusterId(self.u64(at::CLUSTER)?),
            member: MemberId(self.u64(at::MEMBER)?),
            etcd_version: etcd.ok_or(senseless("the header's etcd version"))?.to_owned(),
            has_erased: erased,
        })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn sample_facts(kind: ObjectKind) -> ObjectFacts {
        let revision = |number| Revision::new(number).unwrap();
        ObjectFacts {
            kind,
            archive: ArchiveId([1; 16]),
            timeline: TimelineId([2; 16]),
            id: ObjectId([3; 16]),
            first: revision(3),
            last: revision(1 << 40),
            compact: Some(revision(77)),
            term: RaftTerm(4),
            index: RaftIndex(5),
            state_at: Moment(1_790_000_000_000),
            ended_at: Moment(1_790_000_001_234),
            records: 6,
            keys: 7,
            logical_bytes: 8,
            new_bytes: 9,
            cluster: ClusterId(10),
            member: MemberId(11),
            etcd_version: "3.6.16".to_owned(),
            has_erased: false,
        }
    }

    fn build_object(facts: &ObjectFacts, content: &[u8], flags: u8) -> Vec<u8> {
        let generation = Generation(if flags & FLAG_ENCRYPTED == 0 { 0 } else { 3 });
        let body = [&facts.digest(flags, generation)[..], content].concat();
        let digest = DigestDomain::Body.digest(&[&body]);
        let mut object = encode(facts, flags, generation, body.len() as u64, &digest);
        object.extend([9; SIGNATURE_LEN].iter().filter(|_| flags & FLAG_SIGNED != 0));
        object.extend(body);
        object
    }

    /// The layout tables in the module documentation and in docs/internals/format.md match the constants.
    #[test]
    fn layout_tables_match_constants() {
        let rest = [
            (at::CHECKSUM, DIGEST_LEN, "BLAKE3 of all before"),
            (at::END, SIGNATURE_LEN, "Ed25519 signature, where the flag says so"),
        ];
        let rows: Vec<LayoutRow> = at::TABLE.into_iter().chain(rest).collect();
        let head = rows.iter().map(|(at, len, name)| format!("//!  {at:3}  {len:2}  {name}\n"));
        let head: String = head.collect();
        assert!(include_str!("header.rs").contains(&head), "{head}");
        let doc = rows.iter().map(|(at, len, name)| format!("| {at} | {len} | {name} |\n"));
        let doc: String = doc.collect();
        assert!(include_str!("../../../../docs/internals/format.md").contains(&doc), "{doc}");
        let end = rows.iter().fold(0, |end, (at, len, name)| {
            assert_eq!(*at, end, "{name}");
            at + len
        });
        assert_eq!(end, MAX_HEADER_LEN);
    }

    #[test]
    fn header_round_trips() {
        let without = ObjectFacts {
            compact: None,
            etcd_version: String::new(),
            ..sample_facts(ObjectKind::Segment)
        };
        let long = ObjectFacts {
            etcd_version: "3.6.16-rc.12+gke".to_owned(),
            ..sample_facts(ObjectKind::Pack)
        };
        let erased = ObjectFacts { has_erased: true, ..sample_facts(ObjectKind::Base) };
        for facts in [sample_facts(ObjectKind::Base), erased, without, long] {
            for flags in [0, FLAG_ENCRYPTED, FLAG_SIGNED] {
                let object = build_object(&facts, b"content", flags);
                let header = Header::parse(&object).unwrap();
                let flags = flags | if facts.has_erased { FLAG_ERASED } else { 0 };
                assert_eq!((&header.facts, header.flags), (&facts, flags));
                let body = header.body(&object).unwrap();
                assert_eq!(header.content(body).unwrap(), b"content");
            }
        }
    }

    /// Flipping any bit, truncating the object or appending to it is detected.
    #[test]
    fn detects_any_modification() {
        let facts = sample_facts(ObjectKind::Base);
        let object = build_object(&facts, b"content", 0);
        let read = |object: &[u8]| {
            let header = Header::parse(object)?;
            Ok::<_, FormatError>(header.content(header.body(object)?)?.to_vec())
        };
        assert_eq!(read(&object).unwrap(), b"content");
        for bit in 0..object.len() * 8 {
            let mut changed = object.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            let error = read(&changed).unwrap_err();
            let want = match bit / 8 {
                0..at::VERSION => matches!(error, FormatError::BadMagic),
                at::VERSION..at::END => {
                    error == FormatError::DigestMismatch { what: "the object header" }
                }
                _ => error == FormatError::DigestMismatch { what: "the object body" },
            };
            assert!(want, "bit {bit}: {error}");
        }
        for length in 0..object.len() {
            let error = read(&object[..length]).unwrap_err();
            let want = matches!(error, FormatError::Truncated { .. }) || length == 0;
            assert!(want, "{length} bytes: {error}");
        }
        let extra = FormatError::TrailingBytes { what: "the object body", extra: 1 };
        assert_eq!(read(&[&object[..], &[0]].concat()).unwrap_err(), extra);
    }

    /// Invalid fields are rejected even if the checksum is valid, as in a deliberately crafted
    /// header.
    #[test]
    fn rejects_invalid_header_fields() {
        let check = |change: fn(&mut Vec<u8>), want: FormatError| {
            let mut bytes = build_object(&sample_facts(ObjectKind::Base), b"", 0);
            change(&mut bytes);
            let checksum = DigestDomain::Header.digest(&[&bytes[..at::CHECKSUM]]);
            bytes[at::CHECKSUM..at::END].copy_from_slice(&checksum);
            assert_eq!(Header::parse(&bytes).unwrap_err(), want);
        };
        let senseless = |what| FormatError::Invalid { what };
        check(|b| b[at::VERSION] = 2, FormatError::UnsupportedVersion { got: 2 });
        check(|b| b[at::KIND] = 0, FormatError::UnknownKind { got: 0 });
        check(|b| b[at::KIND] = 99, FormatError::UnknownKind { got: 99 });
        check(|b| b[at::FLAGS] = 8, FormatError::UnknownFlags { got: 8 });
        let an_erased_pack = |b: &mut Vec<u8>| {
            b[at::KIND] = ObjectKind::Pack as u8;
            b[at::FLAGS] = FLAG_ERASED;
        };
        check(an_erased_pack, FormatError::UnknownFlags { got: FLAG_ERASED });
        check(|b| b[at::GENERATION] = 1, senseless("the header's key generation"));
        check(|b| b[at::FLAGS] = FLAG_ENCRYPTED, senseless("the header's key generation"));
        check(|b| b[at::FIRST + 7] = 0x80, senseless("the header's first or last revision"));
        check(|b| b[at::COMPACT + 7] = 0x80, senseless("the header's compact revision"));
        check(|b| b[at::ETCD] = 0, senseless("the header's etcd version"));
        check(|b| b[at::ETCD] = 0xff, senseless("the header's etcd version"));
        check(|b| b[at::ETCD] = 0x1b, senseless("the header's etcd version"));
        check(|b| b[at::FIRST + 6] = 1, senseless("the header's revision range"));
    }

    #[test]
    fn rejects_body_of_another_header() {
        let facts = sample_facts(ObjectKind::Pack);
        let object = build_object(&facts, b"content", 0);
        let body = &object[at::END..];
        let other = ObjectFacts { records: 99, ..facts };
        let digest = DigestDomain::Body.digest(&[body]);
        let header = encode(&other, 0, Generation::NONE, body.len() as u64, &digest);
        let swapped = [&header[..], body].concat();
        let header = Header::parse(&swapped).unwrap();
        let body = header.body(&swapped).unwrap();
        assert_eq!(header.content(body), Err(FormatError::BodyMismatch));
    }
}
