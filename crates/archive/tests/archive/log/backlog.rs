//! Tests of delivering a journal without a capture.

use super::following::Following;
use crate::keyspaces::{Keyspace, advance, all_of, cut, cut_at, forget, now, now_is, revision};
use rekindle_archive::format::header::Moment;
use rekindle_archive::{Backlog, Error, GRACE_PERIOD_MS, Journal};

/// The journal of a standby that has received `ranges` of `keyspace`, long after the writer.
fn standby(following: &Following, keyspace: &Keyspace, ranges: &[(i64, i64)]) -> Journal {
    advance(60_000);
    let directory = following.saving.spool.path().join("standby");
    let mut journal = Journal::open(&directory, 1 << 30).unwrap();
    journal.clear().unwrap();
    for (first, last) in ranges {
        journal.add(&cut(keyspace, *first, *last)).unwrap();
    }
    journal.link_as_standby(following.saving.archive.id(), following.writer.timeline()).unwrap();
    journal
}

fn find(following: &Following, journal: &Journal) -> Option<Backlog> {
    Backlog::find(&following.saving.archive, &journal.contents().unwrap(), now_is()).unwrap()
}

fn is_empty(following: &Following, journal: &Journal) -> bool {
    Backlog::is_empty(&following.saving.archive, &journal.contents().unwrap()).unwrap()
}

#[test]
fn the_writers_journal_is_delivered_up_to_its_limit() {
    let mut following = Following::new();
    let (archive, end) = (following.saving.archive.clone(), following.end);
    following.write(10);
    following.journal.link(archive.id(), following.writer.timeline(), Some(revision(end))).unwrap();
    following.journal.add(&cut(&following.keyspace, end + 1, end + 5)).unwrap();
    following.journal.limit_all_links().unwrap();
    following.journal.add(&cut(&following.keyspace, end + 6, end + 10)).unwrap();
    let backlog = find(&following, &following.journal).unwrap();
    assert_eq!(backlog.deliver(&archive, "here", now).unwrap(), revision(end + 5));
    assert!(matches!(following.writer.check_claim(), Err(Error::WriterSuperseded { .. })));
    let rest = find(&following, &following.journal).unwrap();
    assert_eq!((rest.archived(), rest.is_deliverable()), (revision(end + 5), false));
    assert!(!is_empty(&following, &following.journal));
}

/// After a day, the archive may no longer record which revisions had an erased key.
#[test]
fn an_old_journal_is_delivered_unless_keys_were_erased() {
    for has_erased in [false, true] {
        let mut following = Following::new();
        let (archive, end) = (following.saving.archive.clone(), following.end);
        let timeline = following.writer.timeline();
        following.write(5);
        following.journal.link(archive.id(), timeline, Some(revision(end))).unwrap();
        following.journal.add(&cut(&following.keyspace, end + 1, end + 5)).unwrap();
        if has_erased {
            forget(&archive, &all_of("/key/1"), &now).unwrap();
        }
        advance(30 * GRACE_PERIOD_MS);
        let backlog = find(&following, &following.journal).unwrap();
        assert_eq!(backlog.is_deliverable(), !has_erased);
        if !has_erased {
            backlog.deliver(&archive, "here", now).unwrap();
        }
        assert_eq!(is_empty(&following, &following.journal), !has_erased);
    }
}

/// The timeline has gone on without the host, with the same changes or with other ones.
#[test]
fn a_journal_that_a_timeline_has_passed_is_kept_if_it_differs() {
    let mut following = Following::new();
    let (mut other, base) = (following.keyspace.clone(), following.end);
    following.write(5);
    (0..5).for_each(|_| other.write(&[("/always", false)], 100));
    for (keyspace, is_same) in [(other, false), (following.keyspace.clone(), true)] {
        let journal = standby(&following, &keyspace, &[(base + 1, base + 5)]);
        advance(60_000);
        following.write(5);
        following.follow();
        assert!(find(&following, &journal).is_none());
        assert_eq!(is_empty(&following, &journal), is_same);
    }
}

#[test]
fn a_standbys_journal_is_delivered_only_if_it_continues_the_log() {
    let mut following = Following::new();
    let (mut other, base) = (following.keyspace.clone(), following.end);
    following.write(5);
    following.follow();
    following.write(5);
    (0..10).for_each(|_| other.write(&[("/always", false)], 100));
    let (keyspace, whole) = (&following.keyspace, [(base + 1, base + 10)]);
    for (keyspace, ranges) in
        [(&other, &whole[..]), (keyspace, &[(base + 1, base + 5), (base + 7, base + 10)])]
    {
        let journal = standby(&following, keyspace, ranges);
        assert!(!find(&following, &journal).unwrap().is_deliverable(), "{ranges:?}");
    }
    let journal = standby(&following, keyspace, &whole);
    let backlog = find(&following, &journal).unwrap();
    let reached = backlog.deliver(&following.saving.archive, "there", now).unwrap();
    assert_eq!(reached, revision(base + 10));
    assert!(find(&following, &journal).is_none());
}

/// A cluster was reverted so fast that it reached the same revisions at almost the same times.
#[test]
fn different_key_versions_overrule_similar_times() {
    let mut following = Following::new();
    let (mut other, end, start) = (following.keyspace.clone(), following.end, now_is().0);
    let entry = |keyspace: &Keyspace, number: i64, delay: i64| {
        cut_at(keyspace, end + number, end + number, |_| Moment(start + number * 5000 + delay))
    };
    for _ in 0..3 {
        following.keyspace.write(&[("/one", false)], 100);
        other.write(&[("/two", false)], 100);
    }
    for number in [1, 2] {
        following.writer.append(&entry(&following.keyspace, number, 0), now()).unwrap();
    }
    let (archive, timeline) = (&following.saving.archive, following.writer.timeline());
    for (keyspace, is_same) in [(&other, false), (&following.keyspace, true)] {
        let mut journal = standby(&following, keyspace, &[]);
        (1..=3).for_each(|number| journal.add(&entry(keyspace, number, 1000)).unwrap());
        let view = journal.view(timeline, revision(end + 2));
        assert_eq!(archive.has_observed_log_end(&view, &|it| it).unwrap(), is_same);
        let backlog = find(&following, &journal).filter(|it| it.timeline() == timeline);
        assert_eq!(backlog.is_some_and(|it| it.is_deliverable()), is_same);
    }
}
