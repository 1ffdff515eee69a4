//! Reads all segments of a WAL, and decides whether the readable records are the whole log.
//!
//! etcd takes a zero length or a zeroed sector in its last segment for the end of the log, and
//! erases what follows. Here, they end the log only if a power failure during one write can have
//! left what follows.

use super::remains::{Position, Remains};
use super::{Chain, Record, SECTOR, SegmentEnd, SegmentName, SegmentReader, WalDamage, WalReason};
use crate::ids::RaftIndex;
use crate::raft::EntryKind;
use std::fmt;
use std::io::Read;

/// How the readable records of a WAL end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Ending {
    /// Only zeros follow them.
    #[default]
    Complete,
    /// An interrupted write follows them. It was never synced, and etcd discards it at startup.
    Torn(WalDamage),
    /// Records that etcd had saved cannot be read.
    Corrupt(WalCorruption),
}

/// The corruption of a WAL, and what it hides.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalCorruption {
    /// Where and why reading stopped.
    pub damage: WalDamage,
    /// The raft index that the readable records reach.
    pub last_read: RaftIndex,
    /// The last raft index that was seen from the corruption on, if it is after `last_read`.
    pub last_seen: Option<RaftIndex>,
    /// Whether the WAL is known to end at `last_seen`.
    pub is_end_known: bool,
}

impl WalCorruption {
    /// Whether the unreadable records may include entries after `index`.
    pub fn may_hide_entries_after(&self, index: RaftIndex) -> bool {
        !self.is_end_known || self.last_seen.is_none_or(|last| last > index)
    }
}

impl fmt::Display for WalCorruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.last_read.0 {
            0 => write!(f, "no entry is readable")?,
            index => write!(f, "it is readable only up to raft index {index}")?,
        }
        if let Some(last) = self.last_seen {
            write!(f, ", although it has entries up to index {last}")?;
        }
        write!(f, ". Details: {}", self.damage)
    }
}

/// Passes each record of a WAL to `visit`, up to the first that cannot be read. `names` are its
/// segments in ascending order. Also returns the end of the last record in its segment.
///
/// # Errors
/// Returns the first error of `open`.
pub fn read_segments<E>(
    names: &[SegmentName],
    mut open: impl FnMut(SegmentName) -> Result<Box<dyn Read>, E>,
    mut visit: impl FnMut(&Record<'_>),
) -> Result<(Ending, SegmentEnd), E> {
    let mut reader = LogReader::default();
    for (number, name) in names.iter().enumerate() {
        reader.read(*name, open(*name)?, number + 1 == names.len(), &mut visit);
    }
    Ok(reader.finish())
}

#[derive(Default)]
struct LogReader {
    chain: Chain,
    position: Position,
    end: SegmentEnd,
    /// The first record that cannot be read, and what has been found from there on.
    stop: Option<(WalDamage, Remains)>,
}

impl LogReader {
    fn read(
        &mut self,
        name: SegmentName,
        mut input: Box<dyn Read>,
        is_last: bool,
        visit: &mut dyn FnMut(&Record<'_>),
    ) {
        if let Some((_, remains)) = &mut self.stop {
            let is_searched = remains.search(&mut input, 0).is_ok();
            remains.has_intact_end &= is_searched;
            return;
        }
        let mut reader = SegmentReader::new(input, name.to_string(), self.chain.clone());
        let stopped = self.visit_records(&mut reader, visit);
        self.end = reader.end();
        self.chain = reader.chain.clone();
        let offset = reader.frame_offset;
        let mut remains = Remains::after(self.position);
        let searched = remains.search(&mut reader.into_rest(), offset);
        remains.has_intact_end &= searched.is_ok();
        let reason = match (stopped, searched) {
            (Err(WalReason::Crc { .. }), _) if offset == 0 => WalReason::Gap,
            (Err(WalReason::Torn) | Ok(()), Err(error)) => WalReason::Read(error.kind()),
            (Err(reason), _) => reason,
            (Ok(()), Ok(None)) if self.end.offset == 0 => WalReason::Empty,
            // If an earlier segment ends too soon, the CRC at the start of the next one shows it.
            (Ok(()), Ok(None)) => return,
            // A sector is written whole or not at all.
            (Ok(()), Ok(Some(nonzero))) if nonzero / SECTOR as u64 == offset / SECTOR as u64 => {
                WalReason::Incomplete
            }
            (Ok(()), Ok(Some(_))) => WalReason::Torn,
        };
        // etcd syncs a segment, and the start of the next one, before that gets its name.
        let is_durable = !is_last || offset == 0 || remains.has_durable_write;
        let reason =
            if reason == WalReason::Torn && is_durable { WalReason::Incomplete } else { reason };
        self.stop = Some((WalDamage { segment: name.to_string(), offset, reason }, remains));
    }

    fn visit_records(
        &mut self,
        reader: &mut SegmentReader<Box<dyn Read>>,
        visit: &mut dyn FnMut(&Record<'_>),
    ) -> Result<(), WalReason> {
        let mut is_first = true;
        while let Some(record) = reader.next_record().map_err(|damage| damage.reason)? {
            if !has_plausible_type(&record, std::mem::take(&mut is_first)) {
                return Err(WalReason::WrongType);
            }
            match &record {
                Record::Entry(entry) => self.position.last = entry.index,
                Record::Snapshot(mark) => self.position.last = self.position.last.max(mark.index),
                Record::HardState(state) => self.position.commit = state.commit,
                Record::Metadata(_) => {}
            }
            visit(&record);
        }
        Ok(())
    }

    fn finish(self) -> (Ending, SegmentEnd) {
        let ending = match self.stop {
            None => Ending::Complete,
            Some((damage, _)) if damage.reason == WalReason::Torn => Ending::Torn(damage),
            Some((damage, remains)) => Ending::Corrupt(WalCorruption {
                damage,
                last_read: self.position.last,
                last_seen: remains.last_index(),
                is_end_known: remains.has_intact_end,
            }),
        };
        (ending, self.end)
    }
}

/// The CRC does not cover a record's type, and one flipped bit turns an entry into a hard state or
/// the reverse. The term and the entry's type, which are both field 1, then take each other's place.
fn has_plausible_type(record: &Record<'_>, is_first: bool) -> bool {
    match record {
        Record::Metadata(_) => is_first,
        _ if is_first => false,
        Record::Entry(entry) => entry.kind == EntryKind::Normal || !entry.data.is_empty(),
        Record::HardState(state) => state.term.0 > 0,
        Record::Snapshot(_) => true,
    }
}
