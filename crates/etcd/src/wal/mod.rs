//! The write-ahead log: frames in segment files, chained by a running CRC.
//!
//! ```text
//! frame
//!    0  7  record length, little-endian
//!    7  1  0x80 + padding, or 0
//!    8  .  record (walpb.Record: 1 type, 2 crc, 3 data), then padding to a multiple of 8
//! ```
//!
//! A frame of length 0, or the end of the file, ends a segment. One CRC-32C runs over the `data` of
//! all records in all segments. Each record stores the CRC after its own data. The first record of
//! a segment stores the final CRC of the previous segment. Source: etcd
//! `server/storage/wal/{wal,encoder,decoder,util}.go`, `walpb/record.proto`.
//!
//! [`SegmentReader`] decodes one segment. Only [`read_segments`] knows whether records are lost.

mod frame;
mod read;
mod remains;
#[cfg(test)]
mod sweep;

pub use read::{Ending, WalCorruption, read_segments};

use crate::crc::Crc32c;
use crate::ids::RaftIndex;
use crate::raft::{Entry, HardState, Metadata, SnapshotMark};
use crate::wire::{self, Fields, WireFault};
use frame::{FRAME_HEADER, Head, record_length};
use std::io::{self, Read};

/// The sector size, in bytes. A torn write leaves whole sectors zeroed (`decoder.go`,
/// minSectorSize).
const SECTOR: usize = 512;
/// Maximum size of a record, in bytes. etcd's records are below 10 MB unless the request size limit
/// is raised.
const RECORD_MAX: usize = 512 << 20;
/// The size that etcd preallocates for a segment, in bytes (`wal.go`, SegmentSizeBytes).
pub const SEGMENT_BYTES: u64 = 64 * 1000 * 1000;

mod record_type {
    pub const METADATA: i64 = 1;
    pub const ENTRY: i64 = 2;
    pub const HARD_STATE: i64 = 3;
    pub const CRC: i64 = 4;
    pub const SNAPSHOT: i64 = 5;
}

/// The name of a segment file: its number and the index of its first entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SegmentName {
    /// The sequence number of the segment, counted from 0.
    pub sequence: u64,
    /// The index of the first entry that the segment may contain.
    pub first: RaftIndex,
}

impl SegmentName {
    /// Parses a name such as `0000000000000000-0000000000000000.wal`. Upper-case digits are
    /// rejected, so that formatting a parsed name gives the original name.
    pub fn parse(name: &str) -> Option<Self> {
        let (sequence, first) = name.strip_suffix(".wal")?.split_once('-')?;
        let number = |text: &str| {
            let digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
            let hex = text.len() == 16 && text.bytes().all(digit);
            hex.then(|| u64::from_str_radix(text, 16).ok())?
        };
        Some(Self { sequence: number(sequence)?, first: RaftIndex(number(first)?) })
    }
}

impl std::fmt::Display for SegmentName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:016x}-{:016x}.wal", self.sequence, self.first.0)
    }
}

/// A record of a WAL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record<'a> {
    /// The member and the cluster that the WAL belongs to.
    Metadata(Metadata),
    /// An entry of the raft log.
    Entry(Entry<'a>),
    /// A new term, vote and commit index.
    HardState(HardState),
    /// The position of a raft snapshot.
    Snapshot(SnapshotMark),
}

/// Why the rest of a WAL cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("WAL segment {segment} at offset {offset}: {reason}")]
pub struct WalDamage {
    /// The segment's file name.
    pub segment: String,
    /// Byte offset of the frame.
    pub offset: u64,
    /// What is wrong.
    pub reason: WalReason,
}

/// The reasons for a [`WalDamage`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WalReason {
    /// Reading the file failed.
    #[error("cannot read the file: {0}")]
    Read(io::ErrorKind),
    /// A torn write: the file ends inside a frame, or the rest of the frame is zeros. etcd repairs
    /// this in its last segment.
    #[error("the last WAL record is incomplete (torn write)")]
    Torn,
    /// A record is missing in part or in full, and a torn write does not explain it.
    #[error("the record is zeroed or truncated")]
    Incomplete,
    /// The segment has no records.
    #[error("the segment is empty or zeroed")]
    Empty,
    /// The segment does not continue the CRC of the previous one.
    #[error("the previous segment is missing, zeroed or truncated")]
    Gap,
    /// A frame header has a length that etcd never writes, or that is not the length of its record.
    #[error("invalid WAL record length: {got} bytes")]
    RecordLength {
        /// The length in the frame header, in bytes.
        got: u64,
    },
    /// A record's CRC does not match.
    #[error("CRC mismatch in a WAL record: stored {got:#010x}, computed {want:#010x}")]
    Crc {
        /// The stored CRC.
        got: u32,
        /// The computed CRC.
        want: u32,
    },
    /// A record is not a valid protobuf message.
    #[error("cannot decode a WAL record: {0}")]
    Wire(#[from] WireFault),
    /// A record has an unknown type.
    #[error("unknown WAL record type {got}")]
    Type {
        /// The stored type.
        got: i64,
    },
    /// A record's content or position contradicts its type.
    #[error("a WAL record has the wrong type")]
    WrongType,
}

/// The running CRC, from one segment to the next.
#[derive(Clone, Debug)]
pub struct Chain(Option<Crc32c>);

impl Chain {
    /// The state before the oldest existing segment. Earlier segments may have been purged.
    pub fn start() -> Self {
        Self(None)
    }

    fn check(&mut self, record: &RawRecord<'_>) -> Result<(), WalReason> {
        let got = record.crc;
        let want = if record.kind == record_type::CRC {
            // A segment starts with the final CRC of the previous segment. For the oldest existing
            // segment, that value cannot be verified.
            let left = self.0.as_ref().map_or(got, Crc32c::value);
            self.0 = Some(Crc32c::resume(got));
            left
        } else {
            let crc = self.0.get_or_insert_with(Crc32c::new);
            crc.update(record.data);
            crc.value()
        };
        if got == want { Ok(()) } else { Err(WalReason::Crc { got, want }) }
    }
}

impl Default for Chain {
    fn default() -> Self {
        Self::start()
    }
}

/// The end of the last valid record of a segment, and the running CRC at that point.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SegmentEnd {
    /// The byte offset after the record.
    pub offset: u64,
    crc: u32,
}

impl SegmentEnd {
    /// Encodes records to write at [`Self::offset`], for example to advance the commit index. No
    /// other data may follow them in the segment.
    pub fn with_records(self, records: &[Record<'_>]) -> Vec<u8> {
        let mut writer = SegmentWriter { out: Vec::new(), crc: Crc32c::resume(self.crc) };
        for record in records {
            writer.push(record);
        }
        writer.into_bytes()
    }
}

/// Reads one segment.
#[derive(Debug)]
pub struct SegmentReader<R> {
    input: R,
    segment: String,
    /// The offset of `frame` in the segment.
    frame_offset: u64,
    /// The bytes that have been read of the current frame, with its header and padding.
    frame: Vec<u8>,
    chain: Chain,
    end: SegmentEnd,
}

/// A walpb.Record, which is the content of a frame.
struct RawRecord<'a> {
    kind: i64,
    crc: u32,
    data: &'a [u8],
}

impl<'a> RawRecord<'a> {
    fn parse(message: &'a [u8]) -> Result<Self, WireFault> {
        let mut record = Self { kind: 0, crc: 0, data: &[] };
        for field in Fields::of(message) {
            let field = field?;
            match field.number {
                1 => record.kind = field.int64()?,
                2 => record.crc = field.uint32()?,
                3 => record.data = field.bytes()?,
                _ => {}
            }
        }
        Ok(record)
    }
}

impl<R: Read> SegmentReader<R> {
    /// Starts reading a segment at its beginning. `chain` is the running CRC of the previous
    /// segment.
    pub fn new(input: R, segment: impl Into<String>, chain: Chain) -> Self {
        let (segment, end) = (segment.into(), SegmentEnd::default());
        Self { input, segment, frame_offset: 0, frame: Vec::new(), chain, end }
    }

    /// The end of the last valid record that was read.
    pub fn end(&self) -> SegmentEnd {
        self.end
    }

    /// The running CRC, to pass to the reader of the next segment.
    pub fn into_chain(self) -> Chain {
        self.chain
    }

    /// The next record; `None` at the end of the segment.
    ///
    /// # Errors
    /// After a [`WalDamage`], the rest of the WAL cannot be read.
    pub fn next_record(&mut self) -> Result<Option<Record<'_>>, WalDamage> {
        let length = loop {
            match self.next_frame() {
                Ok(None) => return Ok(None),
                Ok(Some((record_type::CRC, _))) => {}
                Ok(Some((_, length))) => break length,
                Err(reason) => return Err(self.damage(reason)),
            }
        };
        let record = RawRecord::parse(record_in(&self.frame, length)).map_err(WalReason::from);
        let record = record.and_then(|raw| parse_record(raw.kind, raw.data));
        record.map(Some).map_err(|reason| self.damage(reason))
    }

    /// The rest of the segment, from the start of the current frame.
    fn into_rest(self) -> impl Read {
        io::Cursor::new(self.frame).chain(self.input)
    }

    fn damage(&self, reason: WalReason) -> WalDamage {
        WalDamage { segment: self.segment.clone(), offset: self.frame_offset, reason }
    }

    /// Reads a frame, and verifies it against the running CRC. Returns the type and the length of
    /// its record; `None` at the end of the segment.
    fn next_frame(&mut self) -> Result<Option<(i64, usize)>, WalReason> {
        self.frame_offset += self.frame.len() as u64;
        self.frame.clear();
        self.fill(FRAME_HEADER)?;
        if self.frame.iter().all(|byte| *byte == 0) {
            return Ok(None);
        }
        let header = self.frame.first_chunk().ok_or(WalReason::Torn)?;
        let length = record_length(*header)?;
        if !self.fill(length.next_multiple_of(FRAME_HEADER))? {
            return Err(self.torn_or_wrong_length(length));
        }
        let record = RawRecord::parse(record_in(&self.frame, length)).map_err(WalReason::from);
        match record.and_then(|record| self.chain.check(&record).map(|()| record)) {
            Ok(RawRecord { kind, crc, .. }) => {
                self.end = SegmentEnd { offset: self.frame_offset + self.frame.len() as u64, crc };
                Ok(Some((kind, length)))
            }
            Err(_) if self.has_zeroed_sector(length) => Err(self.torn_or_wrong_length(length)),
            Err(fault) => Err(fault),
        }
    }

    /// Why a frame runs into zeros or the end of the file. A length that is too high does that too.
    fn torn_or_wrong_length(&self, length: usize) -> WalReason {
        match Head::parse(&self.frame) {
            Some(head) if !head.is_consistent() => WalReason::RecordLength { got: length as u64 },
            _ => WalReason::Torn,
        }
    }

    /// Whether a sector of the record is all zeros, as if it was never written (`decoder.go`,
    /// isTornEntry).
    fn has_zeroed_sector(&self, length: usize) -> bool {
        let record = record_in(&self.frame, length);
        let start = (self.frame_offset + FRAME_HEADER as u64) % SECTOR as u64;
        let start = usize::try_from(start).unwrap_or_default();
        let (first, rest) = record.split_at((SECTOR - start).min(record.len()));
        let zeros = |part: &[u8]| part.iter().all(|byte| *byte == 0);
        (!first.is_empty() && zeros(first)) || rest.chunks(SECTOR).any(zeros)
    }

    /// Appends `bytes` bytes to the frame; false if the file ends first. The buffer grows only with
    /// the bytes actually read, so a corrupt length allocates little.
    fn fill(&mut self, bytes: usize) -> Result<bool, WalReason> {
        let read = (&mut self.input).take(bytes as u64).read_to_end(&mut self.frame);
        Ok(read.map_err(|error| WalReason::Read(error.kind()))? == bytes)
    }
}

/// The record of `length` bytes in a frame.
fn record_in(frame: &[u8], length: usize) -> &[u8] {
    frame.get(FRAME_HEADER..FRAME_HEADER + length).unwrap_or_default()
}

fn parse_record(kind: i64, data: &[u8]) -> Result<Record<'_>, WalReason> {
    Ok(match kind {
        record_type::METADATA => Record::Metadata(Metadata::parse(data)?),
        record_type::ENTRY => Record::Entry(Entry::parse(data)?),
        record_type::HARD_STATE => Record::HardState(HardState::parse(data)?),
        record_type::SNAPSHOT => Record::Snapshot(SnapshotMark::parse(data)?),
        got => return Err(WalReason::Type { got }),
    })
}

/// Writes the first segment of a log.
#[derive(Debug)]
pub(crate) struct SegmentWriter {
    out: Vec<u8>,
    crc: Crc32c,
}

impl SegmentWriter {
    /// Starts a new log with its initial CRC record.
    pub(crate) fn new() -> Self {
        let mut writer = Self { out: Vec::new(), crc: Crc32c::new() };
        writer.frame(record_type::CRC, None);
        writer
    }

    pub(crate) fn push(&mut self, record: &Record<'_>) {
        let (kind, data) = match record {
            Record::Metadata(metadata) => (record_type::METADATA, metadata.to_bytes()),
            Record::Entry(entry) => (record_type::ENTRY, entry.to_bytes()),
            Record::HardState(state) => (record_type::HARD_STATE, state.to_bytes()),
            Record::Snapshot(mark) => (record_type::SNAPSHOT, mark.to_bytes()),
        };
        self.crc.update(&data);
        self.frame(kind, Some(&data));
    }

    fn frame(&mut self, kind: i64, data: Option<&[u8]>) {
        let mut record = Vec::new();
        wire::put_uint64(&mut record, 1, kind.cast_unsigned());
        wire::put_uint64(&mut record, 2, u64::from(self.crc.value()));
        if let Some(data) = data {
            wire::put_bytes(&mut record, 3, data);
        }
        let padding = record.len().next_multiple_of(8) - record.len();
        let mark = if padding > 0 { (0x80 | padding as u64) << 56 } else { 0 };
        self.out.extend_from_slice(&(record.len() as u64 | mark).to_le_bytes());
        self.out.extend_from_slice(&record);
        self.out.resize(self.out.len() + padding, 0);
    }

    /// The content of the segment. Only zeros may follow it in the file.
    pub(crate) fn into_bytes(self) -> Vec<u8> {
        self.out
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{ClusterId, MemberId, RaftTerm};
    use crate::raft::EntryKind;

    fn records() -> Vec<Record<'static>> {
        let entry = |index, data| {
            Record::Entry(Entry {
                kind: EntryKind::Normal,
                term: RaftTerm(2),
                index: RaftIndex(index),
                data,
            })
        };
        let commit = |commit| {
            Record::HardState(HardState { term: RaftTerm(2), vote: 1, commit: RaftIndex(commit) })
        };
        vec![
            Record::Metadata(Metadata { member: MemberId(7), cluster: ClusterId(9) }),
            Record::Snapshot(SnapshotMark::empty()),
            entry(1, b"one"),
            entry(2, &[0xab; 2000]),
            commit(2),
            entry(3, b""),
        ]
    }

    fn segment() -> Vec<u8> {
        let mut writer = SegmentWriter::new();
        records().iter().for_each(|record| writer.push(record));
        writer.into_bytes()
    }

    /// Returns the number of readable records, and the error after them, if any.
    fn read(bytes: &[u8]) -> (usize, Option<WalReason>) {
        let mut reader = SegmentReader::new(bytes, "s", Chain::start());
        let mut count = 0;
        loop {
            match reader.next_record() {
                Ok(Some(_)) => count += 1,
                Ok(None) => return (count, None),
                Err(damage) => return (count, Some(damage.reason)),
            }
        }
    }

    #[test]
    fn reads_what_it_writes() {
        let bytes = segment();
        assert_eq!(bytes.len() % 8, 0);
        let mut reader = SegmentReader::new(bytes.as_slice(), "s", Chain::start());
        for want in records() {
            assert_eq!(reader.next_record().unwrap(), Some(want));
        }
        assert_eq!(reader.next_record().unwrap(), None);
        let preallocated = [bytes, vec![0; 4096]].concat();
        assert_eq!(read(&preallocated), (6, None));
    }

    #[test]
    fn the_first_bytes_are_those_of_etcdutl() {
        let mut writer = SegmentWriter::new();
        writer.push(&Record::Metadata(Metadata {
            member: MemberId(0xca7a_34e1_6cff_9c1b),
            cluster: ClusterId(0x7821_85fd_d402_bd74),
        }));
        let want = "0400000000000084080410000000000\
                    01f00000000000081080110df9ca1d5071a15089bb8fee7969c8dbdca0110f4fa8aa0ddbfe1907800";
        let got: String = writer.into_bytes().iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(got, want);
    }

    #[test]
    fn crc_continues_across_segments() {
        let mut first = SegmentWriter::new();
        records().iter().for_each(|record| first.push(record));
        let mut second = SegmentWriter { out: Vec::new(), crc: first.crc.clone() };
        second.frame(record_type::CRC, None);
        second.push(&records()[2]);
        let (first, second) = (first.into_bytes(), second.into_bytes());

        let mut reader = SegmentReader::new(first.as_slice(), "1", Chain::start());
        while reader.next_record().unwrap().is_some() {}
        let mut reader = SegmentReader::new(second.as_slice(), "2", reader.into_chain());
        assert_eq!(reader.next_record().unwrap(), Some(records()[2].clone()));
        // The previous segment may be missing, but it must not be a different one.
        assert_eq!(read(&second), (1, None));
        let mut other = Chain::start();
        let mut reader = SegmentReader::new(&first[..16], "1", other.clone());
        while reader.next_record().unwrap().is_some() {}
        other = reader.into_chain();
        let mut reader = SegmentReader::new(second.as_slice(), "2", other);
        let damage = reader.next_record().unwrap_err();
        assert!(matches!(damage.reason, WalReason::Crc { want: 0, .. }), "{damage}");
    }

    /// This also works after a torn write, whose remains are overwritten.
    #[test]
    fn hard_state_can_be_appended_after_the_last_valid_record() {
        let whole = segment();
        for left in [whole.len(), whole.len() - 9] {
            let mut reader = SegmentReader::new(&whole[..left], "s", Chain::start());
            let mut count = 0;
            while let Ok(Some(_)) = reader.next_record() {
                count += 1;
            }
            let state = HardState { term: RaftTerm(2), vote: 1, commit: RaftIndex(3) };
            let mut bytes = whole[..usize::try_from(reader.end().offset).unwrap()].to_vec();
            bytes.extend(reader.end().with_records(&[Record::HardState(state)]));
            assert_eq!(read(&bytes), (count + 1, None), "{left}");
        }
    }

    #[test]
    fn truncated_segment_is_torn_or_ends_early() {
        let whole = segment();
        for len in 0..whole.len() {
            let (count, reason) = read(&whole[..len]);
            assert!(count < 6 || len > whole.len() - 8, "{len}");
            assert!(matches!(reason, None | Some(WalReason::Torn)), "{len}: {reason:?}");
        }
    }

    #[test]
    fn a_sector_of_zeros_is_a_torn_write() {
        let mut bytes = segment();
        bytes[1024..1536].fill(0);
        assert_eq!(read(&bytes), (3, Some(WalReason::Torn)));
    }

    #[test]
    fn a_flipped_bit_in_the_data_is_found() {
        let whole = segment();
        let first = whole.iter().position(|byte| *byte == 0xab).unwrap();
        for bit in first * 8..(first + 2000) * 8 {
            let mut bytes = whole.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            let (count, reason) = read(&bytes);
            assert!(count == 3 && matches!(reason, Some(WalReason::Crc { .. })), "bit {bit}");
        }
    }

    #[test]
    fn flipped_bit_never_causes_a_panic() {
        let whole = segment();
        for bit in 0..whole.len() * 8 {
            let mut bytes = whole.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            // The CRC does not cover a record's type, so the initial CRC record may be counted too.
            assert!(read(&bytes).0 <= 7, "bit {bit}");
        }
    }

    #[test]
    fn an_absurd_length_allocates_nothing() {
        let mut bytes = segment();
        bytes[16..24].copy_from_slice(&0x00ff_ffff_ffff_ffff_u64.to_le_bytes());
        assert_eq!(read(&bytes).1, Some(WalReason::RecordLength { got: 0x00ff_ffff_ffff_ffff }));
        bytes[16..24].copy_from_slice(&(500_u64 << 20).to_le_bytes());
        assert_eq!(read(&bytes).1, Some(WalReason::RecordLength { got: 500 << 20 }));
    }

    #[test]
    fn segment_names() {
        let name = SegmentName { sequence: 1, first: RaftIndex(0x2a) };
        assert_eq!(name.to_string(), "0000000000000001-000000000000002a.wal");
        assert_eq!(SegmentName::parse(&name.to_string()), Some(name));
        for bad in [
            "0.tmp",
            "1-2.wal",
            "000000000000000+-0000000000000000.wal",
            "0000000000000001-000000000000002A.wal",
        ] {
            assert_eq!(SegmentName::parse(bad), None, "{bad}");
        }
    }
}
