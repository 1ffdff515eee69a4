//! The first bytes of a frame, which can be decoded even if the rest is lost.

use super::{RECORD_MAX, WalReason, record_type};
use crate::ids::RaftIndex;

/// The size of a frame header, in bytes. Each frame starts at a multiple of it.
pub(super) const FRAME_HEADER: usize = 8;

/// The protobuf tags of the first three fields, as varints.
const VARINT_TAGS: [u8; 3] = [0x08, 0x10, 0x18];
/// The protobuf tag of a record's `data`.
const DATA_TAG: u8 = 0x1a;

/// The length of the record that a frame header announces, in bytes and without the padding.
pub(super) fn record_length(header: [u8; FRAME_HEADER]) -> Result<usize, WalReason> {
    let field = u64::from_le_bytes(header);
    let length = field & ((1 << 56) - 1);
    let padding = if field >> 63 == 1 { field >> 56 & 7 } else { 0 };
    let is_aligned = (length + padding).is_multiple_of(FRAME_HEADER as u64);
    let record = usize::try_from(length).ok().filter(|length| is_aligned && *length <= RECORD_MAX);
    record.ok_or(WalReason::RecordLength { got: length })
}

/// The type of a record, with the raft index in it.
#[derive(Clone, Copy, Debug)]
pub(super) enum HeadKind {
    Entry(RaftIndex),
    /// A hard state with this commit index.
    HardState(RaftIndex),
    Snapshot,
    /// The CRC or the metadata at the start of a segment.
    Preamble,
}

/// The header of a frame and the start of its record, not verified by a CRC.
#[derive(Clone, Copy, Debug)]
pub(super) struct Head {
    pub kind: HeadKind,
    /// The record's length according to the header, in bytes.
    announced: usize,
    /// The record's length according to its fields, in bytes.
    encoded: u64,
}

impl Head {
    /// The number of bytes that [`Self::parse`] may need.
    pub(super) const BYTES_MAX: usize = 128;

    /// `None` unless `bytes` start as etcd encodes a frame.
    pub(super) fn parse(bytes: &[u8]) -> Option<Self> {
        let (header, record) = bytes.split_first_chunk()?;
        let announced = record_length(*header).ok()?;
        let [type_tag, crc_tag, _] = VARINT_TAGS;
        let mut rest = record;
        let kind = take_field(&mut rest, type_tag)?.cast_signed();
        take_field(&mut rest, crc_tag)?;
        let data = if kind == record_type::CRC { 0 } else { take_field(&mut rest, DATA_TAG)? };
        let encoded = data.checked_add((record.len() - rest.len()) as u64)?;
        let mut rest = rest.get(..usize::try_from(data).ok()?).unwrap_or(rest);
        // An entry's index and a hard state's commit index are both field 3. Zeros may be omitted.
        let [_, _, index] = VARINT_TAGS.map(|tag| take_field(&mut rest, tag).unwrap_or(0));
        let kind = match kind {
            record_type::ENTRY => HeadKind::Entry(RaftIndex(index)),
            record_type::HARD_STATE => HeadKind::HardState(RaftIndex(index)),
            record_type::SNAPSHOT => HeadKind::Snapshot,
            record_type::CRC | record_type::METADATA => HeadKind::Preamble,
            _ => return None,
        };
        Some(Self { kind, announced, encoded })
    }

    /// Whether the header and the record agree on the length.
    pub(super) fn is_consistent(&self) -> bool {
        self.announced as u64 == self.encoded
    }

    /// The size of the whole frame, in bytes.
    pub(super) fn frame_bytes(&self) -> u64 {
        (FRAME_HEADER + self.announced.next_multiple_of(FRAME_HEADER)) as u64
    }
}

/// Removes `tag` and the varint after it from the start of `bytes`. A varint that ends with a zero
/// after other bytes was cut off by an unwritten sector, and is not taken.
fn take_field(bytes: &mut &[u8], tag: u8) -> Option<u64> {
    let rest = bytes.strip_prefix(&[tag])?;
    let last = rest.iter().take(10).position(|byte| byte & 0x80 == 0)?;
    let (varint, rest) = rest.split_at_checked(last + 1)?;
    if varint.ends_with(&[0]) && (last > 0 || tag == DATA_TAG) {
        return None;
    }
    *bytes = rest;
    Some(varint.iter().rev().fold(0, |value, byte| value << 7 | u64::from(byte & 0x7f)))
}
