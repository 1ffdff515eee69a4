//! Memory use tests, which need their own process.

#[path = "archive/log/following.rs"]
#[allow(dead_code, reason = "not every test needs all of it")]
mod following;
mod keyspaces;

use following::Following;
use keyspaces::{now, now_is, revision};
use rekindle_archive::{Change, SegmentBuilder, SourceMember};
use rekindle_etcd::KeyValue;

/// The peak memory of this process since the previous call, in MiB.
fn peak() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    std::fs::write("/proc/self/clear_refs", "5").unwrap();
    peak.trim().trim_end_matches(" kB").parse::<u64>().unwrap() / 1024
}

/// Comparing a base backup with the log does not decompress a small but highly compressed segment
/// all at once.
#[test]
fn a_log_that_compresses_well_is_compared_block_by_block() {
    const REVISIONS: i64 = 400;
    let mut following = Following::new();
    let (first, value) = (following.end + 1, vec![b'x'; 1 << 20]);
    let mut cutter = SegmentBuilder::new(revision(first));
    for mod_revision in first..first + REVISIONS {
        let kv = KeyValue { key: b"/big", value: &value, mod_revision, ..KeyValue::default() };
        cutter.add(&[Change { kv, is_delete: false }], now_is()).unwrap();
    }
    following
        .writer
        .append(&cutter.take_segment(SourceMember::default(), now_is()).unwrap(), now())
        .unwrap();
    following.keyspace.revision = first + REVISIONS - 2;
    following.keyspace.write(&[("/big", false)], 1);
    following.keyspace.compact(first + REVISIONS - 1);
    let before = peak();
    following.try_save(&following.keyspace, None).unwrap();
    let after = peak();
    assert!(after < before + 64, "{before} MiB, then {after} MiB");
}
