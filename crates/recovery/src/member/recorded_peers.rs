//! Collects peer URLs from a member's data. A member is replaced because some of its files are
//! damaged, so the database, the raft snapshots and the WAL are each read alone.

use super::VotersAt;
use rekindle_etcd::wal::{Chain, Record, SegmentName, SegmentReader};
use rekindle_etcd::{snap, v2};
use rekindle_ops::source::Source;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};

/// Size limit of a raft snapshot that is read, in bytes. Without v2 keys, one has a few kilobytes.
const SNAPSHOT_BYTES_MAX: u64 = 64 << 20;

/// The peer URLs of present and former members. `data` is a data directory or its `member` directory.
pub(crate) fn read(data: &Path, wal: &Path) -> Vec<String> {
    let member = data.join("member");
    let snap = if member.is_dir() { member.join("snap") } else { data.join("snap") };
    let mut urls = BTreeSet::from_iter(in_database(&snap.join("db")).unwrap_or_default());
    urls.extend(files(&snap).iter().filter_map(|path| in_snapshot(path)).flatten());
    urls.extend(in_wal(wal));
    urls.into_iter().collect()
}

fn in_database(path: &Path) -> Option<Vec<String>> {
    let recorded = VotersAt::from_source(&Source::open(path, None).ok()?).ok()?;
    let voters = recorded.iter().flat_map(|at| at.voters.sets()).flatten();
    Some(voters.flat_map(|voter| voter.peer_urls.clone()).collect())
}

fn in_snapshot(path: &Path) -> Option<Vec<String>> {
    if path.extension()? != "snap" || path.metadata().ok()?.len() > SNAPSHOT_BYTES_MAX {
        return None;
    }
    Some(v2::peer_urls(snap::decode(&std::fs::read(path).ok()?).ok()?.1))
}

/// Reads each segment up to its first damaged record.
fn in_wal(directory: &Path) -> Vec<String> {
    let mut urls = Vec::new();
    for path in files(directory) {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let (Some(_), Ok(file)) = (SegmentName::parse(&name), File::open(&path)) else { continue };
        let mut reader = SegmentReader::new(BufReader::new(file), name, Chain::start());
        while let Ok(Some(record)) = reader.next_record() {
            if let Record::Entry(entry) = record {
                urls.extend(entry.changed_member().into_iter().flat_map(|member| member.peer_urls));
            }
        }
    }
    urls
}

fn files(directory: &Path) -> Vec<PathBuf> {
    directory.read_dir().into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}
