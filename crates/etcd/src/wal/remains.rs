//! Searches the bytes after the last readable record for further records.
//!
//! Corruption breaks the chain of lengths and the running CRC, so frames are recognized by their
//! form. Each starts at a multiple of 8 bytes, and states its length twice: in the header and in the
//! record. The records that are found are only evidence, and are never replayed.

use super::frame::{FRAME_HEADER, Head, HeadKind};
use crate::ids::RaftIndex;
use std::io::{self, Read};

/// Size of each read, in bytes.
const CHUNK_BYTES: u64 = 256 << 10;
const ZEROS: [u8; 4096] = [0; 4096];

/// How far the readable records reach.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Position {
    /// The index of the last entry, or of a later snapshot.
    pub last: RaftIndex,
    pub commit: RaftIndex,
}

/// What follows the last readable record.
#[derive(Debug, Default)]
pub(super) struct Remains {
    readable: Position,
    /// The index of the last entry.
    last_entry: Option<RaftIndex>,
    /// The commit index of the last hard state.
    commit: Option<RaftIndex>,
    /// Whether the records so far end with a sync.
    is_write_complete: bool,
    /// Whether the records cannot be the rest of a write that was never synced.
    pub has_durable_write: bool,
    /// Whether the bytes end with an entry after the corruption, and with intact frames or zeros.
    pub has_intact_end: bool,
}

/// The state of the search in one segment. All values are offsets in that file.
struct Cursor {
    start: u64,
    /// The end of the last frame that was found.
    frame_end: u64,
    /// The end of the frames that follow each other from `start` on. Their contents are not searched,
    /// because a value may look like a frame.
    chain_end: u64,
    first_nonzero: Option<u64>,
}

impl Remains {
    pub(super) fn after(readable: Position) -> Self {
        Self { readable, ..Self::default() }
    }

    /// The highest index that the records name, if it is beyond the readable ones.
    pub(super) fn last_index(&self) -> Option<RaftIndex> {
        self.last_entry.max(self.commit).filter(|index| *index > self.readable.last)
    }

    /// Searches the rest of a segment, which starts at the offset `start`. Returns the offset of
    /// the first 8 bytes that are not all zeros.
    pub(super) fn search(&mut self, input: &mut dyn Read, start: u64) -> io::Result<Option<u64>> {
        let mut cursor = Cursor { start, frame_end: start, chain_end: start, first_nonzero: None };
        let (mut buffer, mut offset) = (Vec::new(), start);
        loop {
            let is_end = input.take(CHUNK_BYTES).read_to_end(&mut buffer)? == 0;
            let searched = if is_end {
                buffer.len()
            } else {
                buffer.len().saturating_sub(Head::BYTES_MAX) / FRAME_HEADER * FRAME_HEADER
            };
            if !is_zeros(&buffer) {
                for at in (0..searched).step_by(FRAME_HEADER) {
                    let bytes = buffer.get(at..).unwrap_or_default();
                    self.inspect(&mut cursor, offset + at as u64, bytes);
                }
            }
            if is_end {
                self.has_intact_end &= cursor.first_nonzero.is_some();
                return Ok(cursor.first_nonzero);
            }
            buffer.drain(..searched);
            offset += searched as u64;
        }
    }

    /// Checks in constant time whether `bytes` start with a frame.
    fn inspect(&mut self, cursor: &mut Cursor, offset: u64, bytes: &[u8]) {
        if offset < cursor.chain_end || bytes.iter().take(FRAME_HEADER).all(|byte| *byte == 0) {
            return;
        }
        cursor.first_nonzero.get_or_insert(offset);
        let Some(head) = Head::parse(bytes).filter(Head::is_consistent) else {
            self.has_intact_end &= offset < cursor.frame_end;
            return;
        };
        let is_adjacent = offset == cursor.frame_end;
        self.has_intact_end &= is_adjacent;
        cursor.frame_end = offset.saturating_add(head.frame_bytes());
        if offset == cursor.chain_end {
            cursor.chain_end = cursor.frame_end;
        }
        // The first frame is the damaged one, so its index may be wrong.
        let is_first = offset == cursor.start;
        let limit = if is_first { self.readable.last.0 } else { u64::MAX };
        // A record that is older than the commit index is a stale copy.
        match head.kind {
            HeadKind::Entry(index) if index > self.readable.commit => {
                self.add_entry(index.min(RaftIndex(limit.saturating_add(1))), is_adjacent);
                self.has_intact_end = !is_first;
            }
            HeadKind::HardState(commit) if commit >= self.readable.commit => {
                self.add_state(commit.min(RaftIndex(limit)));
            }
            HeadKind::Snapshot => {
                self.has_durable_write |= self.is_write_complete || self.last_entry.is_some();
                self.is_write_complete = true;
            }
            _ => {}
        }
    }

    /// etcd writes some entries and at most one hard state, and syncs them before it writes again.
    /// Only a hard state without entries may wait for the next sync (`wal.go`, Save).
    fn add_entry(&mut self, index: RaftIndex, is_adjacent: bool) {
        let follows_state = is_adjacent && self.commit.is_some() && self.last_entry.is_none();
        let skips_entries = index.0 > self.readable.last.0.saturating_add(1);
        self.has_durable_write |= self.is_write_complete || (follows_state && skips_entries);
        self.last_entry = Some(index);
    }

    /// An entry that is committed may have been acknowledged, even if this member did not sync it.
    fn add_state(&mut self, commit: RaftIndex) {
        self.has_durable_write |= self.is_write_complete || commit > self.readable.last;
        self.is_write_complete |= self.last_entry.is_some();
        self.commit = Some(commit);
    }
}

fn is_zeros(bytes: &[u8]) -> bool {
    bytes.chunks(ZEROS.len()).all(|chunk| ZEROS.starts_with(chunk))
}
