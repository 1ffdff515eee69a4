//! Restores arbitrary bytes as a database. A valid database must be restorable. The result must be
//! valid, have the same records, and have the metadata that the plan specifies.
#![no_main]

use libfuzzer_sys::fuzz_target;
use rekindle_bolt::{BulkError, Layout};
use rekindle_etcd::restore::{
    AlarmAction, BumpRequest, Content, LeaseAction, Plan, RebuildError, Request, SourceFacts,
    directory, plan, rebuild,
};
use rekindle_etcd::wal::{Chain, SegmentReader};
use rekindle_etcd::{
    Backend, Cluster, Error, Facts, HashRequest, InitialCluster, KeyCount, LogState, RecordFault,
    snap,
};
use std::sync::LazyLock;

static CLUSTER: LazyLock<Cluster> = LazyLock::new(|| {
    let text = "a=http://h:1,b=http://h:2,c=http://h:3";
    InitialCluster::parse(text)
        .expect("the URLs are valid")
        .with_token("t")
        .expect("the member IDs are distinct")
});

fuzz_target!(|bytes: &[u8]| {
    let Ok(source) = Backend::open(bytes) else { return };
    let (Ok(facts), Ok(_)) = (source.facts(), source.holds_kubernetes()) else { return };
    let highest = facts.revision();
    let source_facts = SourceFacts { facts: &facts, highest };
    let (cluster, bump) = (CLUSTER.clone(), bump(bytes));
    let leases = match bytes.len() % 3 {
        0 => LeaseAction::Restore,
        1 => LeaseAction::Expire,
        _ => LeaseAction::Detach,
    };
    let request = Request { cluster, bump, leases };
    let Ok(plan) = plan(&source_facts, &request) else { return };
    let layout = Layout::new(1024, 4096).expect("the layout is valid");
    let rebuilt = match rebuild(source.db().into(), &plan, layout, Vec::new()) {
        Ok(rebuilt) => rebuilt,
        Err(error) => return assert!(may_refuse(&source, &error), "{error}"),
    };
    let mut file = rebuilt.file.out;
    file[..rebuilt.file.metas.len()].copy_from_slice(&rebuilt.file.metas);
    let restored = Backend::open(file.as_slice()).expect("the restored database must open");
    let status = restored.status(KeyCount::Computed).expect("in-memory reads cannot fail");
    assert!(status.is_sound(), "{:?} {:?}", status.report.findings, status.record_damage);
    assert_eq!((status.records, status.report.usage.free_bytes()), (rebuilt.records, 0));
    check_facts(&plan, &facts, &restored.facts().expect("the metadata must be readable"));
    if plan.bump.is_none() {
        let hash = |backend: &Backend<_>| backend.hash_kv(&HashRequest::default());
        assert_eq!(hash(&restored), hash(&source));
    }
    check_directory(&plan);
});

/// Derives the revision bump from the last byte of the input, where bbolt allows any value.
fn bump(bytes: &[u8]) -> BumpRequest {
    match bytes.last().copied().unwrap_or_default() {
        0 => BumpRequest::Never,
        1 => BumpRequest::Automatic,
        by => BumpRequest::By(1 << (by % 64)),
    }
}

/// Whether `error` is acceptable. A restore may fail only on corruption, or on data that etcd never
/// writes.
fn may_refuse(source: &Backend<&[u8]>, error: &RebuildError) -> bool {
    match error {
        RebuildError::BucketTooLarge { .. } => true,
        RebuildError::Write(error) => matches!(error, BulkError::KeySize { .. }),
        RebuildError::Source(Error::Record(damage)) if damage.fault == RecordFault::Bucket => true,
        _ => !source.status(KeyCount::Remembered).expect("in-memory reads cannot fail").is_sound(),
    }
}

fn check_facts(plan: &Plan, source: &Facts, restored: &Facts) {
    assert_eq!(restored.revision(), plan.final_revision());
    assert_eq!(restored.members, plan.cluster.members);
    assert_eq!(restored.consistent_index, Some(plan.index()));
    assert_eq!(restored.term, Some(plan.hard_state().term));
    assert_eq!(restored.downgrade, None);
    let kept = plan.alarms.iter().filter_map(|outcome| match outcome {
        AlarmAction::Kept(alarm) => Some(*alarm),
        AlarmAction::Cleared(_) => None,
    });
    assert_eq!(restored.alarms, kept.collect::<Vec<_>>());
    assert_eq!((restored.auth, restored.marks.storage), (source.auth, source.marks.storage));
    assert_eq!(restored.marks.cluster, source.marks.cluster);
}

/// Checks that each member's WAL and `.snap` file parse, and agree on the member's initial state.
fn check_directory(plan: &Plan) {
    for member in &plan.cluster.members {
        let mut log = LogState::default();
        let mut snapshot = None;
        for file in directory(plan, member).files {
            match file.content {
                Content::Bytes(bytes) if file.path.ends_with(".snap") => {
                    snapshot = Some(snap::decode(&bytes).expect("the snapshot must parse").0);
                }
                Content::Bytes(bytes) => {
                    let mut reader = SegmentReader::new(&bytes[..], file.path, Chain::start());
                    while let Some(record) = reader.next_record().expect("the WAL must parse") {
                        log.add(&record);
                    }
                }
                Content::Database => {}
            }
        }
        assert_eq!(log.metadata.map(|metadata| metadata.member), Some(member.id));
        assert_eq!(log.snapshot(), snapshot.as_ref());
        assert_eq!(log.last_entry.map(|(_, last)| last), Some(plan.index()));
    }
}
