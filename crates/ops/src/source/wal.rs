//! Reads a stopped member's write-ahead log.

use crate::error::Failure;
use rekindle_etcd::LogState;
use rekindle_etcd::wal::{Chain, SegmentEnd, SegmentName, SegmentReader, WalDamage, WalReason};
use rekindle_protocol::exit::Code;
use std::fs::File;
use std::io::{self, BufReader};
use std::path::Path;

/// A summary of a member's WAL.
#[derive(Debug, Default)]
pub struct WalSummary {
    /// The raft state that the valid records add up to.
    pub state: LogState,
    /// Number of WAL files found; 0 if the WAL is in another directory.
    pub segments: usize,
    /// The corruption that stopped the read, if any.
    pub damage: Option<WalDamage>,
    /// The last WAL file, and the position after the last valid record.
    pub end: Option<(SegmentName, SegmentEnd)>,
}

impl WalSummary {
    /// The WAL's corruption, if any. A torn final write after a power failure does not count: it
    /// was never acknowledged, and etcd repairs it at startup.
    pub fn corruption(&self) -> Option<&WalDamage> {
        let last = self.end.map(|(name, _)| name.to_string());
        let is_repairable = |damage: &&WalDamage| {
            damage.reason == WalReason::Torn && Some(&damage.segment) == last.as_ref()
        };
        self.damage.as_ref().filter(|damage| !is_repairable(damage))
    }
}

/// Reads the WAL files in a directory, up to the first corrupt record.
pub fn read_wal(directory: &Path) -> Result<WalSummary, Failure> {
    let failure = |error: io::Error| Failure::io("reading", directory, &error);
    let mut segments = Vec::new();
    for entry in std::fs::read_dir(directory).map_err(failure)? {
        let name = entry.map_err(failure)?.file_name();
        segments.extend(name.to_str().and_then(SegmentName::parse));
    }
    segments.sort();
    let last = segments.last().copied();
    let mut log = WalSummary { segments: segments.len(), ..WalSummary::default() };
    let mut chain = Chain::start();
    for name in segments {
        let path = directory.join(name.to_string());
        let file = File::open(&path).map_err(|error| Failure::io("opening", &path, &error))?;
        let mut reader = SegmentReader::new(BufReader::new(file), name.to_string(), chain);
        loop {
            match reader.next_record() {
                Ok(Some(record)) => log.state.add(&record),
                Ok(None) => break,
                Err(damage) => {
                    log.damage = Some(damage);
                    log.end = last.zip(Some(reader.end()));
                    return Ok(log);
                }
            }
        }
        log.end = last.zip(Some(reader.end()));
        chain = reader.into_chain();
    }
    Ok(log)
}

/// Reads the WAL in a directory that the user named. Fails if the directory has no WAL files.
pub(super) fn read_required_wal(directory: &Path) -> Result<WalSummary, Failure> {
    let log = read_wal(directory)?;
    if log.segments == 0 {
        let message = format!("no WAL files found in {}", directory.display());
        return Err(Failure::new(Code::NotFound, message)
            .remedy("specify the directory that etcd uses as its --wal-dir"));
    }
    Ok(log)
}
