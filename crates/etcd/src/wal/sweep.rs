//! Damages every block of a WAL, and requires that no saved entry is lost without a report.

use super::*;
use crate::ids::{ClusterId, MemberId, RaftTerm};
use crate::raft::EntryKind;
use std::ops::Range;

const PREALLOCATED: usize = 8192;

/// A WAL as etcd writes it.
struct Writer {
    closed: Vec<Vec<u8>>,
    tail: SegmentWriter,
    last: u64,
}

impl Writer {
    fn new() -> Self {
        let mut writer = Self { closed: Vec::new(), tail: SegmentWriter::new(), last: 0 };
        writer.metadata();
        writer.tail.push(&Record::Snapshot(SnapshotMark::empty()));
        writer
    }

    /// A WAL with this many committed writes in each of its segments.
    fn with(segments: &[u64]) -> Self {
        let mut writer = Self::new();
        for (number, writes) in segments.iter().enumerate() {
            if number > 0 {
                writer.cut();
            }
            for write in 0..*writes {
                writer.entry(&vec![b'v'; 20 + (write * 97 % 700) as usize]);
                writer.commit(writer.last);
            }
        }
        writer
    }

    fn metadata(&mut self) {
        self.tail.push(&Record::Metadata(Metadata { member: MemberId(7), cluster: ClusterId(9) }));
    }

    fn entry(&mut self, data: &[u8]) {
        self.last += 1;
        let (kind, term, index) = (EntryKind::Normal, RaftTerm(2), RaftIndex(self.last));
        self.tail.push(&Record::Entry(Entry { kind, term, index, data }));
    }

    fn commit(&mut self, index: u64) {
        let state = HardState { term: RaftTerm(2), vote: 7, commit: RaftIndex(index) };
        self.tail.push(&Record::HardState(state));
    }

    fn cut(&mut self) {
        self.closed.push(std::mem::take(&mut self.tail.out));
        self.tail.frame(record_type::CRC, None);
        self.metadata();
        self.commit(self.last);
    }

    /// The end of the records in the last segment.
    fn offset(&self) -> usize {
        self.tail.out.len()
    }

    fn files(&self) -> Vec<Vec<u8>> {
        let tail = [self.tail.out.clone(), vec![0; PREALLOCATED]].concat();
        self.closed.iter().cloned().chain([tail]).collect()
    }
}

/// The entries that are read, each as its index and the size of its data, and the ending.
fn read(files: &[Vec<u8>]) -> (Vec<(u64, usize)>, Ending) {
    let name = |sequence| SegmentName { sequence, first: RaftIndex(0) };
    let names: Vec<_> = (0..files.len() as u64).map(name).collect();
    let open = |name: SegmentName| -> Result<Box<dyn Read>, ()> {
        Ok(Box::new(io::Cursor::new(files[name.sequence as usize].clone())))
    };
    let mut entries = Vec::new();
    let visit = |record: &Record<'_>| {
        if let Record::Entry(entry) = record {
            entries.push((entry.index.0, entry.data.len()));
        }
    };
    let (ending, _) = read_segments(&names, open, visit).unwrap();
    (entries, ending)
}

#[track_caller]
fn corruption(files: &[Vec<u8>]) -> WalCorruption {
    match read(files).1 {
        Ending::Corrupt(corruption) => corruption,
        other => panic!("{other:?}"),
    }
}

fn filled(files: &[Vec<u8>], file: usize, range: Range<usize>, byte: u8) -> Vec<Vec<u8>> {
    let mut files = files.to_vec();
    let end = range.end.min(files[file].len());
    files[file][range.start..end].fill(byte);
    files
}

#[test]
fn an_intact_wal_is_complete() {
    let (entries, ending) = read(&Writer::with(&[5, 0, 5]).files());
    assert_eq!((entries.len(), ending), (10, Ending::Complete));
}

/// Only the last hard state must survive.
#[test]
fn every_overwritten_block_is_reported() {
    let writer = Writer::with(&[12, 12, 24]);
    let files = writer.files();
    let (whole, _) = read(&files);
    let last_state = writer.offset() - 32;
    for (size, step) in [(1, 3), (8, 8), (100, 7), (512, 8), (1500, 61), (4096, 8), (1 << 20, 8)] {
        for (file, bytes) in files.iter().enumerate() {
            let end = if file == 2 { last_state.saturating_sub(size) } else { bytes.len() };
            for (start, byte) in (0..end).step_by(step).flat_map(|at| [(at, 0), (at, 0xa5)]) {
                let (entries, ending) = read(&filled(&files, file, start..start + size, byte));
                let case = format!("{size} bytes of {byte} at {start} in {file}: {ending:?}");
                let Ending::Corrupt(corruption) = ending else {
                    assert_eq!(entries, whole, "{case}");
                    continue;
                };
                assert!(whole.starts_with(&entries), "{case}");
                assert_eq!(corruption.last_read.0, entries.len() as u64, "{case}");
                if entries != whole {
                    assert_eq!(corruption.last_seen, Some(RaftIndex(48)), "{case}");
                }
            }
        }
    }
}

/// The last entry is not followed by a hard state, as after a kill.
#[test]
fn every_flipped_bit_is_reported_or_harmless() {
    let mut writer = Writer::with(&[2, 3]);
    writer.entry(b"acknowledged");
    let files = writer.files();
    let (whole, _) = read(&files);
    for (file, bytes) in [files[0].len(), writer.offset()].into_iter().enumerate() {
        for bit in 0..bytes * 8 {
            let mut files = files.clone();
            files[file][bit / 8] ^= 1 << (bit % 8);
            let (entries, ending) = read(&files);
            let is_reported = matches!(ending, Ending::Corrupt(_));
            assert!(is_reported || entries == whole, "bit {bit} of {file}: {ending:?}");
        }
    }
}

#[test]
fn a_truncated_or_missing_segment_is_reported() {
    let files = Writer::with(&[4, 4, 4]).files();
    for file in 0..2 {
        for length in 0..files[file].len() {
            let mut files = files.clone();
            files[file].truncate(length);
            assert_eq!(corruption(&files).last_seen, Some(RaftIndex(12)), "{length} of {file}");
        }
    }
    let gap = corruption(&[files[0].clone(), files[2].clone()]);
    assert_eq!((gap.damage.reason, gap.last_read.0), (WalReason::Gap, 4));
    assert_eq!(corruption(&filled(&files, 2, 0..usize::MAX, 0)).damage.reason, WalReason::Empty);
    // etcd purges its oldest segments.
    assert_eq!(read(&files[1..]).1, Ending::Complete);
}

/// A power failure can leave any subset of the sectors of the last write, and any length of file.
#[test]
fn no_remains_of_an_unsynced_write_are_corruption() {
    for shift in (0..SECTOR).step_by(8) {
        let mut writer = Writer::with(&[3, 3]);
        writer.entry(&vec![b'v'; shift]);
        writer.entry(b"synced");
        let (synced, start) = (writer.last, writer.offset());
        writer.commit(synced - 1);
        [300, 10, 1200, 40, 600].iter().for_each(|size| writer.entry(&vec![b'w'; *size]));
        writer.commit(synced);
        let check = |files: &[Vec<u8>]| {
            let (entries, ending) = read(files);
            assert!(!matches!(ending, Ending::Corrupt(_)), "{shift}: {ending:?}");
            assert!(entries.len() as u64 >= synced);
        };
        let sectors = start / SECTOR..writer.offset().div_ceil(SECTOR);
        for unwritten in 0..1_u32 << sectors.len() {
            let mut files = writer.files();
            for (bit, sector) in sectors.clone().enumerate() {
                if unwritten >> bit & 1 == 1 {
                    files[1][start.max(sector * SECTOR)..(sector + 1) * SECTOR].fill(0);
                }
            }
            check(&files);
        }
        for length in (start..writer.offset()).step_by(13) {
            let mut files = writer.files();
            files[1].truncate(length);
            check(&files);
        }
    }
}

#[test]
fn a_value_that_holds_a_wal_does_not_make_a_torn_write_corrupt() {
    let inner = Writer::with(&[20]).files().remove(0);
    for alignment in 0..8 {
        let mut writer = Writer::with(&[1]);
        writer.entry(&[&vec![b'v'; 2048 + alignment][..], &inner].concat());
        let (_, ending) = read(&filled(&writer.files(), 0, 1024..1536, 0));
        assert!(matches!(ending, Ending::Torn(_)), "{ending:?}");
    }
}

/// A follower can save several batches before it learns that any of them is committed.
#[test]
fn a_second_write_shows_that_the_first_was_synced() {
    let mut writer = Writer::with(&[1]);
    writer.entry(&[b'v'; 2000]);
    writer.commit(1);
    writer.entry(b"later");
    for lost in [1024..1536, Writer::with(&[1]).offset()..1024] {
        let corruption = corruption(&filled(&writer.files(), 0, lost, 0));
        assert_eq!((corruption.last_read.0, corruption.last_seen), (1, Some(RaftIndex(3))));
    }
}

#[test]
fn the_end_is_known_only_if_the_last_entry_is_intact() {
    let writer = Writer::with(&[10, 10]);
    let files = filled(&writer.files(), 0, 0..SECTOR, 0);
    let hides =
        |files: &[Vec<u8>], index| corruption(files).may_hide_entries_after(RaftIndex(index));
    assert!(hides(&files, 19) && !hides(&files, 20));
    let end = writer.offset();
    assert!(hides(&filled(&files, 1, end - 600..end, 0xa5), 20));
    assert!(hides(&filled(&files, 1, 0..end, 0), 20));
}

/// If each candidate were read to its end, this search would read 4 TB.
#[test]
fn frames_that_overlap_are_searched_in_one_pass() {
    let mut writer = Writer::new();
    let start = writer.offset();
    writer.entry(&vec![b'v'; 16 << 20]);
    let head = &writer.tail.out[start..start + 32];
    let bytes = [&writer.tail.out[..start], &[0; 8], &head.repeat(1 << 19)].concat();
    assert_eq!(corruption(&[bytes]).last_seen, Some(RaftIndex(1)));
}
