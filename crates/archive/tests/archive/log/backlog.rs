//! Tests of delivering a journal without a capture.

use super::following::Following;
use crate::keyspaces::{
    CLUSTER, Keyspace, advance, all_of, cut, cut_at, cut_received, forget, now, now_is, read_up_to,
    revision,
};
use rekindle_archive::format::header::Moment;
use rekindle_archive::points::{Catalog, Outcome, Position, Selector, resolve};
use rekindle_archive::{Backlog, Error, GRACE_PERIOD_MS, Journal};
use rekindle_etcd::Revision;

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
fn a_journal_that_a_timeline_has_passed_is_detached_if_it_differs() {
    for is_same in [false, true] {
        let mut following = Following::new();
        let (archive, own) = (following.saving.archive.clone(), following.writer.timeline());
        let base = following.end;
        following.write(2);
        following.follow();
        let mut other = following.keyspace.clone();
        following.write(5);
        (0..20).for_each(|_| other.write(&[("/always", false)], 100));
        let keyspace = if is_same { following.keyspace.clone() } else { other };
        let journal = standby(&following, &keyspace, &[(base + 1, keyspace.revision)]);
        advance(60_000);
        following.write(5);
        following.follow();
        assert!(find(&following, &journal).is_none_or(|it| !it.is_deliverable()));
        assert_eq!(is_empty(&following, &journal), is_same);
        let detached = Backlog::detach(&archive, &journal.contents().unwrap(), now_is()).unwrap();
        assert_eq!(detached.is_none(), is_same);
        let Some(detached) = detached else { continue };
        detached.deliver(&archive, "there", now).unwrap();
        assert!(is_empty(&following, &journal));

        assert_eq!(archive.current_timeline_of(CLUSTER).unwrap(), Some(own));
        let catalog = Catalog::read(&archive).unwrap();
        assert!(!catalog.has_forked(CLUSTER, now_is()).unwrap());
        let point = |selector| match resolve(&catalog, &selector, now_is()).unwrap().outcome {
            Outcome::Point(point) => point,
            other => panic!("{other:?}"),
        };
        for at in
            [Position::Latest, Position::Time(now_is()), Position::Revision(revision(base + 3))]
        {
            assert_eq!(point(at.into()).timeline(), own, "{at:?}");
        }
        let named = point(Selector::in_timeline(detached.timeline(), Position::Latest));
        assert_eq!(named.revision(), revision(keyspace.revision));
        assert_eq!(
            read_up_to(&archive, &named.entry, keyspace.revision).unwrap(),
            keyspace.pairs()
        );
        following.write(1);
        assert_eq!(following.saving.save(&following.keyspace).facts.timeline, own);
    }
}

/// Another host saves a base backup. Within two seconds, the cluster is reverted and passes its revision.
#[test]
fn revisions_that_were_received_late_do_not_confirm_a_base_backup() {
    for is_late in [false, true] {
        let mut following = Following::new();
        let (archive, end) = (following.saving.archive.clone(), following.end);
        let timeline = following.writer.timeline();
        following.journal.link(archive.id(), timeline, Some(revision(end))).unwrap();
        following.write(2);
        let saved_at = following.saving.save(&following.keyspace).facts.state_at;
        following.write(3);
        let at = |_| Moment(saved_at.0 + 1000);
        let entry = cut_received(&following.keyspace, (end + 1, end + 5), at, is_late);
        following.journal.add(&entry).unwrap();
        let view = following.journal.view(timeline, Revision::MAX);
        let view = view.with_link(following.journal.link_to(archive.id()));
        let until = view.continues_until(&archive.log_end(CLUSTER).unwrap().unwrap());
        assert_ne!(until, Some(Revision::MAX));
        assert_eq!(archive.has_observed_log_end(&view, &|it| it).unwrap(), !is_late);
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
