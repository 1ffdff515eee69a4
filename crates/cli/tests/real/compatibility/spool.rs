//! The spool that a released `capture` left: its journal, digest tables and pinned keys.

use crate::compatibility::golden::{Release, Scratch, for_each_release};
use rekindle_archive::format::header::Moment;
use rekindle_archive::{
    Archive, BaseComparison, BaseRequest, Journal, SnapshotOrigin, Store, WriteProgress,
    prepare_base,
};
use rekindle_etcd::Backend;
use std::fs;

const SPOOL: &str = "state/clusters/prod/spool";

fn the_released_journal_and_digest_table_are_used(release: Release) {
    let scratch = Scratch::new(release);
    let archive = Archive::open(Store::directory(&scratch.path("encrypted")).unwrap()).unwrap();
    let base = archive.list().unwrap().bases.pop().unwrap().header.facts;
    let now = || Moment(base.ended_at.0 + 60_000);
    let spool = scratch.path(SPOOL);
    let directory = spool.join(format!("journal-{}", base.cluster));
    let journal = Journal::open(&directory, 1 << 30).unwrap();
    assert_eq!(journal.linked_timeline(archive.id()), Some(base.timeline));
    let (first, last) = (journal.first().unwrap(), journal.last().unwrap());
    assert_eq!((first.get(), last.get()), (5, 11));

    // Without the private key, only the table and the journal can show that the archive has every record.
    let mut snapshot = fs::read(scratch.path("snapshot.db")).unwrap();
    snapshot.truncate(snapshot.len() - 32);
    let (cluster, member, etcd) = (base.cluster, base.member, base.etcd_version.clone());
    let origin = SnapshotOrigin {
        cluster,
        member,
        etcd_version: etcd,
        state_at: now(),
        is_linearizable: true,
    };
    let progress = WriteProgress { bytes_done: &0.into(), stop: &false.into() };
    let log = journal.view(base.timeline, last);
    let plain = BaseRequest::new(&archive, &origin, &now, progress);
    let request = BaseRequest { table_dir: Some(&spool), journal: Some(&log), ..plain };
    let prepared = prepare_base(&request, &Backend::open(snapshot).unwrap()).unwrap();
    let written = prepared.publish(now()).unwrap();
    assert!(
        matches!(written.comparison, BaseComparison::Agreed { .. }),
        "{:?}",
        written.comparison
    );
    assert_eq!((written.objects, written.facts.timeline), (0, base.timeline));
    let verify = ["archive", "verify", "encrypted", "--level=proven", "--identity=identity.txt"];
    scratch.expect(0, &verify);
}

fn a_released_pin_protects_an_archive_that_is_not_mounted(release: Release) {
    let scratch = Scratch::new(release);
    let archive = scratch.path("encrypted");
    fs::remove_dir_all(&archive).unwrap();
    let closed = rekindle_testkit::HeldPort::new();
    let endpoints = format!("--endpoints=http://127.0.0.1:{}", closed.number());
    scratch.expect(4, &["save", archive.to_str().unwrap(), "--spool", SPOOL, &endpoints]);
}

for_each_release!(
    the_released_journal_and_digest_table_are_used,
    a_released_pin_protects_an_archive_that_is_not_mounted
);
