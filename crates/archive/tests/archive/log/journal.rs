//! Tests of the journal, a host's local buffer of captured changes.

use super::following::Following;
use crate::keyspaces::{Keyspace, a_spool, advance, now_is};
use crate::keyspaces::{cut, revision};
use rekindle_archive::format::TimelineId;
use rekindle_archive::{Error, GRACE_PERIOD_MS, Journal};
use std::path::Path;

#[test]
fn journal_persists_entries() {
    let (directory, keyspace) = (a_spool(), {
        let mut keyspace = Keyspace::new();
        (0..40).for_each(|number| keyspace.write(&[("k", number % 3 == 0)], 500));
        keyspace
    });
    let path = directory.path().join("journal");
    let cuts: Vec<_> = (0..4).map(|n| cut(&keyspace, 2 + n * 10, 11 + n * 10)).collect();
    let id = {
        let mut journal = Journal::open(&path, 1 << 30).unwrap();
        let other = Journal::open(&path, 1 << 30).unwrap_err();
        assert!(other.to_string().contains("locked by another continuous backup"), "{other}");
        cuts.iter().for_each(|cut| journal.add(cut).unwrap());
        journal.writer_id().unwrap()
    };
    let archive = following_id();
    let mut journal = Journal::open(&path, 1 << 30).unwrap();
    assert_eq!(journal.writer_id().unwrap(), id);
    assert_eq!((journal.first(), journal.last()), (Some(revision(2)), Some(revision(41))));
    for (number, cut) in cuts.iter().enumerate() {
        let at = revision(5 + 10 * number as i64);
        assert_eq!(journal.entry_containing(at).unwrap().read().unwrap(), *cut);
    }
    assert!(
        journal.entry_containing(revision(1)).is_none()
            && journal.entry_containing(revision(42)).is_none()
    );
    let newest = journal.newest().unwrap().last_records().unwrap();
    assert_eq!(newest.iter().map(|(key, _)| key.revision.get()).collect::<Vec<_>>(), [41]);

    let timeline = TimelineId([3; 16]);
    assert_eq!(journal.linked_timeline(archive), None);
    journal.link(archive, timeline, None).unwrap();
    drop(journal);
    let mut journal = Journal::open(&path, 1 << 30).unwrap();
    assert_eq!(journal.linked_timeline(archive), Some(timeline));
    journal.clear().unwrap();
    assert_eq!((journal.first(), journal.linked_timeline(archive)), (None, None));

    // The journal has a size limit, and keeps entries on both sides of a gap.
    drop(journal);
    let bytes = cuts[0].content.len() as u64;
    let mut journal = Journal::open(&path, bytes * 2 + bytes / 2).unwrap();
    [0, 1, 3].iter().for_each(|n| journal.add(&cuts[*n]).unwrap());
    assert_eq!((journal.first(), journal.last()), (Some(revision(12)), Some(revision(41))));
    assert!(journal.entry_containing(revision(25)).is_none());
    // An entry at an earlier revision belongs to another timeline, so it clears the journal.
    journal.link(archive, timeline, None).unwrap();
    journal.add(&cuts[1]).unwrap();
    assert_eq!((journal.first(), journal.last()), (Some(revision(12)), Some(revision(21))));
    assert_eq!(journal.linked_timeline(archive), None);

    // A busy archive may read an entry after the journal has been moved. The open file must stay
    // readable.
    let kept = journal.newest().unwrap().clone();
    let file = kept.open_file();
    assert_eq!(journal.retire_to(&directory.path().join("aside")).unwrap(), None);
    let aside = Journal::open(&directory.path().join("aside"), 1 << 30).unwrap();
    assert!(kept.read().is_err() && aside.newest().unwrap().read().is_ok());
    assert_eq!(kept.read_from(file).unwrap(), cuts[1]);
    journal.add(&cuts[0]).unwrap();
    drop(journal);
    let mut journal = Journal::open(&path, 1 << 30).unwrap();
    assert_eq!(journal.last(), Some(cuts[0].last), "it goes on where it lay");

    // If the journal cannot be moved, nothing may carry over into the next timeline.
    let in_the_way = directory.path().join("file");
    std::fs::write(&in_the_way, "").unwrap();
    assert_eq!(journal.retire_to(&in_the_way).unwrap(), Some(cuts[0].last));
    assert_eq!(journal.last(), None);
}

fn following_id() -> rekindle_archive::format::ArchiveId {
    rekindle_archive::format::ArchiveId([5; 16])
}

/// Journal entries before a gap survive a restart while a linked archive still needs them.
#[test]
fn entries_before_gap_wait_for_their_archive() {
    let mut keyspace = Keyspace::new();
    (0..40).for_each(|_| keyspace.write(&[("k", false)], 50));
    let (archive, timeline) = (following_id(), TimelineId([3; 16]));
    for waits in [true, false] {
        let directory = a_spool();
        let open = || Journal::open(directory.path(), 1 << 30).unwrap();
        let mut journal = open();
        journal.add(&cut(&keyspace, 2, 11)).unwrap();
        journal.add(&cut(&keyspace, 12, 21)).unwrap();
        if waits {
            journal.link(archive, timeline, None).unwrap();
        }
        journal.limit_all_links().unwrap();
        // A second gap does not discard the entries before the first.
        journal.add(&cut(&keyspace, 24, 28)).unwrap();
        journal.limit_all_links().unwrap();
        journal.add(&cut(&keyspace, 32, 36)).unwrap();
        journal.add(&cut(&keyspace, 37, 41)).unwrap();
        drop(journal);
        let journal = open();
        assert_eq!(journal.contiguous_start(), Some(revision(32)));
        assert_eq!(journal.first(), Some(revision(if waits { 2 } else { 32 })));
        assert_eq!(journal.linked_timeline(archive), None);
        assert_eq!(
            journal.link_to(archive).writer.and_then(|link| Some((link.timeline, link.until?))),
            waits.then_some((timeline, revision(21)))
        );
    }
}

#[test]
fn corrupt_journal_is_discarded() {
    let directory = a_spool();
    let path = directory.path().join("journal");
    let mut keyspace = Keyspace::new();
    (0..20).for_each(|_| keyspace.write(&[("k", false)], 100));
    let mut journal = Journal::open(&path, 1 << 30).unwrap();
    let names = |path: &Path| {
        let files = std::fs::read_dir(path).unwrap().map(|file| file.unwrap().path());
        let mut files: Vec<_> =
            files.filter(|it| it.extension().is_some_and(|it| it == "cut")).collect();
        files.sort();
        files
    };
    let cuts = [cut(&keyspace, 2, 11), cut(&keyspace, 12, 21)];
    cuts.iter().for_each(|cut| journal.add(cut).unwrap());
    drop(journal);
    let newest = names(&path).pop().unwrap();
    let whole = std::fs::read(&newest).unwrap();
    for at in (0..whole.len()).step_by(7) {
        for change in [true, false] {
            let mut bytes = whole.clone();
            if change {
                bytes[at] ^= 1;
            } else {
                bytes.truncate(at);
            }
            std::fs::write(&newest, bytes).unwrap();
            let journal = Journal::open(&path, 1 << 30).unwrap();
            assert_eq!(journal.last(), Some(revision(11)), "byte {at}");
        }
    }
    // Corruption of an older entry is detected only if the entry is read.
    let mut journal = Journal::open(&path, 1 << 30).unwrap();
    journal.add(&cuts[1]).unwrap();
    let oldest = names(&path).remove(0);
    let mut bytes = std::fs::read(&oldest).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&oldest, bytes).unwrap();
    assert!(matches!(
        journal.entry_containing(revision(3)).unwrap().read(),
        Err(Error::Journal { .. })
    ));
}

/// The journal holds changes in plaintext, so it evicts old entries even if the cluster is mostly
/// idle.
#[test]
fn journal_evicts_old_entries() {
    let mut following = Following::new();
    for _ in 0..30 {
        following.write(1);
        following.follow();
        advance(GRACE_PERIOD_MS);
    }
    let first = |following: &Following| following.journal.first().unwrap().get();
    let all = first(&following);
    // Entries that an archive still lacks are kept.
    following.journal.evict_old(revision(all + 3), now_is()).unwrap();
    assert_eq!(first(&following), all + 4);
    following.journal.evict_old(revision(following.end), now_is()).unwrap();
    assert_eq!(first(&following), following.end);
}
