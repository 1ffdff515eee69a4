//! Fuzzes the reader of WAL segments. The result must not depend on the size of the reads.
//!
//! If the segment is truncated or follows another segment, the reader may return fewer records, but
//! never different ones.
#![no_main]

use libfuzzer_sys::fuzz_target;
use rekindle_etcd::wal::{Chain, SegmentReader, WalDamage};
use std::io::{self, Read};

fuzz_target!(|bytes: &[u8]| {
    let (records, damage, chain) = read(bytes, Chain::start());
    let (from_short_reads, same_damage, _) = read(ShortReads(bytes), Chain::start());
    assert_eq!((&from_short_reads, same_damage), (&records, damage));
    let (truncated, ..) = read(&bytes[..bytes.len() / 2], Chain::start());
    assert!(records.starts_with(&truncated));
    let (repeated, ..) = read(bytes, chain);
    assert!(records.starts_with(&repeated));
});

/// Returns all records as text, the corruption that ended the read if any, and the final chain.
fn read(input: impl Read, chain: Chain) -> (Vec<String>, Option<WalDamage>, Chain) {
    let mut reader = SegmentReader::new(input, "segment", chain);
    let mut records = Vec::new();
    loop {
        match reader.next_record() {
            Ok(Some(record)) => records.push(format!("{record:?}")),
            Ok(None) => return (records, None, reader.into_chain()),
            Err(damage) => return (records, Some(damage), reader.into_chain()),
        }
    }
}

/// A reader that returns at most five bytes per call.
struct ShortReads<'a>(&'a [u8]);

impl Read for ShortReads<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let length = buf.len().min(5);
        self.0.read(&mut buf[..length])
    }
}
