//! Archives in format version 1 must stay readable.
//!
//! The example `golden` wrote `tests/golden/v1`, which must never be regenerated. `records.txt`
//! lists the records that each base backup restores.

use crate::keyspaces::{told, told_followed, verdict};
use rekindle_archive::format::TimelineId;
use rekindle_archive::format::base::PartKind;
use rekindle_archive::format::header::Moment;
use rekindle_archive::points::Catalog;
use rekindle_archive::{
    Archive, Dispute, FindingKind, Identity, Store, Verdict, VerificationLevel, read_base,
};
use rekindle_etcd::Revision;
use std::path::{Path, PathBuf};

fn golden(kind: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/v1").join(kind)
}

fn open(kind: &str, identities: &[Identity]) -> Archive {
    let archive = Archive::open(Store::directory(&golden(kind)).unwrap()).unwrap();
    archive.with_identities(identities).unwrap()
}

fn check(kind: &str, identities: &[Identity]) {
    let archive = open(kind, identities);
    check_told(&archive, "records.txt");
    let verdict = verdict(&archive, Moment(1_790_001_000_000)).unwrap();
    assert_eq!(verdict.findings, []);
    check_proven(&verdict);
    // It is worth something only if it has some of everything.
    let bases = archive.list().unwrap().bases;
    let parts: Vec<_> =
        bases.iter().flat_map(|entry| read_base(&archive, entry).unwrap().parts).collect();
    assert!(bases.len() >= 2);
    assert!(
        parts.iter().any(|part| matches!(part.kind, PartKind::Log { .. })),
        "a range of the log"
    );
    assert!(parts.iter().any(|part| matches!(part.kind, PartKind::Pack { .. })), "a pack");
    assert!(parts.iter().any(|part| !part.dead.is_empty()), "a dead set");
    let timelines: std::collections::BTreeSet<_> =
        bases.iter().map(|base| base.header.facts.timeline).collect();
    assert_eq!(timelines.len(), 2, "a timeline that leaves another");
}

fn check_told(archive: &Archive, records: &str) {
    let want = std::fs::read_to_string(golden(records)).unwrap();
    assert!(told(archive).unwrap() == want, "not {records}");
}

fn check_proven(verdict: &Verdict) {
    assert!(
        verdict.points.iter().all(|point| point.level == Some(VerificationLevel::HashVerified))
    );
}

/// Some keys were erased, and the objects that held them have not been pruned yet.
#[test]
fn version_1_erased() {
    let archive = open("erased", &[]);
    check_told(&archive, "erased.txt");
    let verdict = verdict(&archive, Moment(1_790_001_000_000)).unwrap();
    assert!(
        verdict
            .findings
            .iter()
            .all(|it| it.kind == FindingKind::Orphan || it.kind == FindingKind::Uploading)
    );
    check_proven(&verdict);
    let bases = archive.list().unwrap().bases;
    assert!(bases.iter().all(|base| base.header.facts.has_erased));
    let erased = bases.iter().map(|entry| read_base(&archive, entry).unwrap().erased);
    assert!(erased.min() > Some(0));
}

/// A captured cluster whose log was rewritten without erased records, and a backup of host files.
#[test]
fn version_1_captured() {
    let archive = open("followed", &owner());
    let want = std::fs::read_to_string(golden("followed.txt")).unwrap();
    assert!(told_followed(&archive).unwrap() == want, "not followed.txt");
    let verdict = verdict(&archive, Moment(1_790_001_000_000)).unwrap();
    assert!(
        verdict
            .findings
            .iter()
            .all(|it| it.kind == FindingKind::Orphan || it.kind == FindingKind::Uploading)
    );
    check_proven(&verdict);
    let listed = archive.store().list("timelines").unwrap();
    let of_level = |level: &str| listed.iter().filter(|it| it.name.contains(level)).count();
    assert!(of_level("/log/255/") > 0 && of_level("/writers/") > 0);
    assert_eq!(archive.list_host_files().unwrap().0.len(), 1);
}

/// Only the `reason` in `timeline.json` marks a dispute. See `tests/golden/disputed/README.md`.
#[test]
fn version_1_disputed() {
    let disputes = |archive: &Archive| Catalog::read(archive).unwrap().disputes().unwrap();
    let plain = open("plain", &[]);
    assert_eq!(disputes(&plain), []);

    let dispute = Dispute {
        timeline: TimelineId::parse("3381945366e1f8b771f02515450a2ecf").unwrap(),
        first: Revision::new(44).unwrap(),
        disputed_by: TimelineId::parse("6f7c6df3b0630560013948581abeeb26").unwrap(),
    };
    let copy = tempfile::tempdir().unwrap();
    copy_directory(&golden("plain"), copy.path());
    let replaced = copy.path().join(format!("timelines/{}/timeline.json", dispute.disputed_by));
    std::fs::write(replaced, include_bytes!("../golden/disputed/timeline.json")).unwrap();
    let disputed = Archive::open(Store::directory(copy.path()).unwrap()).unwrap();
    assert_eq!(disputes(&disputed), [dispute]);
}

fn copy_directory(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() {
            copy_directory(&from, &to);
        } else {
            std::fs::copy(from, to).unwrap();
        }
    }
}

fn owner() -> Vec<Identity> {
    let identity = std::fs::read_to_string(golden("identity.txt")).unwrap();
    Identity::parse_file(&identity).unwrap()
}

#[test]
fn version_1() {
    check("plain", &[]);
}

#[test]
fn version_1_encrypted() {
    check("sealed", &owner());
    let nobody = Archive::open(Store::directory(&golden("sealed")).unwrap()).unwrap();
    let closed = read_base(&nobody, &nobody.list().unwrap().bases[0]).unwrap_err();
    assert!(closed.to_string().contains("no private key"), "{closed}");
}
