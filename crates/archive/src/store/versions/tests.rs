//! Tables for the selection of versions.

use super::hidden::{deleted_revision_after, unexplained_deletions};
use super::history::Histories;
use super::kind::Content;
use super::rules::{Evidence, keep_own_deletions, select_by_name};
use super::*;
use crate::format::{ObjectId, TimelineId};
use crate::names::{self, Epoch, SegmentName};
use rekindle_etcd::{RaftIndex, Revision};
use std::collections::BTreeSet;

const HOUR_MS: i64 = 3_600_000;
const TIMELINE: TimelineId = TimelineId([1; 16]);

fn base(revision: i64, id: u8) -> String {
    names::base(TIMELINE, Revision::new(revision).unwrap(), RaftIndex(1), ObjectId([id; 16]))
}

fn pack(id: u8) -> String {
    names::pack(TIMELINE, ObjectId([id; 16]))
}

fn segment(level: u8, first: i64, last: i64) -> String {
    let (first, last) = (Revision::new(first).unwrap(), Revision::new(last).unwrap());
    let name = SegmentName { level, epoch: Epoch(1), first, last };
    names::segment(TIMELINE, name, ObjectId([1; 16]))
}

/// Parses `a5` as content `a` written in hour 5, and `-5` as a deletion in that hour.
fn version(text: &str) -> Version {
    let (content, hour) = text.split_at(1);
    let bytes = (content != "-").then(|| u64::from(content.as_bytes()[0]));
    let created = Moment(hour.parse::<i64>().unwrap() * HOUR_MS);
    Version { id: text.into(), created, bytes, e_tag: bytes.map(|_| content.into()) }
}

/// Builds a history from versions that are given oldest first.
fn history(name: &str, versions: &str, before: Option<Moment>) -> History {
    let mut listed = versions.rsplit(' ').map(version);
    let mut history = History::new(name, listed.next().unwrap(), before);
    listed.for_each(|version| history.add_older(version, false, before));
    history
}

/// An object's name, its versions, and the expected version or decision.
type Row<'a> = (&'a str, &'a str, &'a str);

#[track_caller]
fn check(before_hour: Option<i64>, evidence: &[(&str, bool, &[&str])], rows: &[Row<'_>]) {
    let before = before_hour.map(|hour| Moment(hour * HOUR_MS));
    let histories =
        rows.iter().map(|(name, it, _)| ((*name).to_owned(), history(name, it, before)));
    let mut selection = select_by_name(histories.collect(), before.is_some());
    let evidence = evidence.iter().map(|&(name, erased, objects)| {
        let objects = objects.iter().map(|name| (*name).to_owned()).collect();
        (name.to_owned(), Content { erased, objects, ..Content::default() })
    });
    keep_own_deletions(&mut selection, &evidence.collect::<Evidence>());
    for (name, _, want) in rows {
        let got = match &selection.objects[*name].decision {
            Decision::Show(version) => version.id.to_string(),
            other => format!("{other:?}"),
        };
        assert_eq!(got, *want, "{name}");
    }
}

#[test]
fn deleted_and_overwritten_objects_come_back() {
    let rows = [
        ("archive.json", "a0 x90 -91", "a0"),
        (&base(1, 1), "a1 -5", "a1"),
        (&pack(1), "a1 -90 x91", "a1"),
        (&segment(0, 1, 1), "a1 -30", "Absent"),
        (&segment(1, 1, 2), "a2 -90", "a2"),
        // A merged segment that appeared just before the deletion may be junk.
        (&segment(0, 3, 3), "a3 -90", "a3"),
        (&segment(1, 3, 4), "x89", "x89"),
        ("prune/1.json", "a5 -90", "Outdated"),
        ("verified/1.json", "x90", "Outdated"),
        ("probe/1", "a5 -5", "Ignore"),
        ("other/archive.json", "a1 -2", "Ignore"),
    ];
    check(None, &[], &rows);
}

#[test]
fn a_cut_off_keeps_earlier_deletions_and_drops_later_objects() {
    let rows = [
        ("archive.json", "a0 -90", "a0"),
        (&base(1, 1), "a1 -5", "Absent"),
        (&base(2, 1), "a2 x90", "a2"),
        (&base(3, 1), "x90", "Absent"),
    ];
    check(Some(90), &[], &rows);
}

#[test]
fn plain_snapshots_may_be_overwritten_on_purpose() {
    check(None, &[], &[("live.db", "a1 b2 c3", "c3"), ("deleted.db", "a1 b2 -91", "b2")]);
    check(Some(90), &[], &[("latest.db", "a1 b2 x90 -91", "b2"), ("new.db", "a95", "Ignore")]);
}

#[test]
fn a_snapshot_beside_an_archive_is_a_plain_snapshot() {
    let rows = [
        ("archive.json", "a0", "a0"),
        ("snapshots/latest.db", "a1 b2 -3 c4", "c4"),
        ("records/_history/1.record", "a1 -2 x3", "a1"),
    ];
    check(None, &[], &rows);
}

#[test]
fn a_name_has_the_first_version_of_its_last_lifetime() {
    let many = |text: &str| vec![text; 40].join(" ");
    let buried = format!("{} b3 {}", many("a1 -2"), many("x4"));
    for (before, versions, want) in [
        (None, "a1 x2", "a1"),
        (None, "a1 x2 -3", "a1"),
        (None, "-0 a1 -2 -3", "a1"),
        (None, "a1 -2 b3", "b3"),
        (None, "a1 -2 b3 a4", "b3"),
        (None, "a1 -2 b3 x4 -5", "b3"),
        (None, "a1 -2 b3 -4 c5", "c5"),
        (None, &buried, "b3"),
        (Some(2), "a1 -2 b3", "a1"),
        (Some(3), "a1 -2 b3", "Absent"),
        (Some(4), "a1 -2 b3 -4 c5", "b3"),
        (Some(1), "a1", "Absent"),
    ] {
        check(before, &[], &[("archive.json", "a0", "a0"), ("names/n.json", versions, want)]);
    }
}

#[test]
fn a_snapshot_under_both_keys_has_one_history() {
    for (literal, legacy, want) in
        [("b2", "a1 -3", "b2"), ("b2 -3", "a1", "a1"), ("b2 -3", "a1 -4", "b2")]
    {
        let merged = history("x.db", literal, None).with_legacy(history("x.db", legacy, None));
        let selection = select_by_name([("x.db".to_owned(), merged)].into(), false);
        assert_eq!(&*selection.version("x.db").unwrap().id, want);
    }
}

#[test]
fn erased_objects_stay_deleted_unless_the_mark_is_forged() {
    let (rewritten, marked) = (base(2, 2), pack(2));
    let mark = ("prune/1.json", true, &[marked.as_str()][..]);
    let rows = [
        (base(1, 1), "a1 -5", "Omit(Erased)"),
        (pack(1), "a1 -30", "Omit(Erased)"),
        (base(2, 1), "a2 -41", "Omit(Erased)"),
        (marked.clone(), "a2 -70", "Omit(Erased)"),
        (rewritten.clone(), "a40 -90", "a40"),
        (pack(3), "a2 -90", "a2"),
        ("prune/1.json".to_owned(), "a41 -70", "Outdated"),
    ];
    let rows: Vec<Row<'_>> = rows.iter().map(|(name, it, want)| (&**name, *it, *want)).collect();
    check(None, &[(&rewritten, true, &[]), mark], &rows);
    let forged = [
        (&*base(2, 1), "a2 -90", "a2"),
        (&marked, "a2 -90", "a2"),
        ("prune/1.json", "x89", "Outdated"),
    ];
    check(None, &[mark], &forged);
}

#[test]
fn pruned_backups_with_expired_data_stay_deleted() {
    let expired = pack(1);
    let mark = ("prune/1.json", false, &[expired.as_str()][..]);
    let (old, new) = (base(1, 1), base(2, 1));
    // The second mark was written when no backup was left, so no prune wrote it.
    for (marked, want) in [("a6 -30", "Omit(Incomplete)"), ("x91", "a1")] {
        let rows = [(&*old, "a1 -5", want), (&new, "a2 -90", "a2"), (mark.0, marked, "Outdated")];
        check(None, &[mark], &rows);
    }
}

#[test]
fn a_history_is_bounded_and_keeps_the_first_version() {
    let junk: Vec<_> = (2..2000).map(|hour| format!("x{hour}")).collect();
    let history = history(&pack(1), &format!("a1 {}", junk.join(" ")), None);
    assert_eq!((history.versions.len(), &*history.versions[0].id), (32, "a1"));
    assert_eq!(
        (&*history.current.id, history.changed_at(None)),
        ("x1999", Some(Moment(2 * HOUR_MS)))
    );
}

#[test]
fn pruning_is_not_reported_as_hidden_objects() {
    let count = |changed: (&str, &str)| {
        let (old, new, pruned, needed) = (base(1, 1), base(2, 1), pack(1), pack(2));
        let healthy = [
            ("archive.json", "a0"),
            (&old, "a1 -5"),
            (&new, "a2"),
            (&pruned, "a1 -30"),
            (&needed, "a2"),
        ];
        let all = healthy.into_iter().chain([changed]);
        let all: Histories =
            all.map(|(name, it)| (name.to_owned(), history(name, it, None))).collect();
        unexplained_deletions(&all, Some(&BTreeSet::from([pack(1)])), true).len()
    };
    assert_eq!(count(("prune/1.json", "a5 -30")), 0);
    assert_eq!(count(("archive.json", "a0 -90")), 1);
    assert_eq!(count((&base(2, 1), "a2 -90")), 2, "without a newer one, the old backup counts too");
    assert_eq!(count((&pack(2), "a2 -90")), 1);
}

#[test]
fn only_deletions_after_the_latest_restore_point_are_reported() {
    let latest = (TIMELINE, Revision::new(9).unwrap());
    let find = |is_complete: bool, added: &[(String, &str)]| {
        let healthy = [
            (base(1, 1), "a1 -5"),
            (base(5, 1), "a2"),
            (segment(0, 6, 9), "a3 -30"),
            (segment(1, 6, 9), "a4"),
            (segment(0, 10, 9), "a5 -6"),
        ];
        let all =
            healthy.iter().chain(added).map(|(name, it)| (name.clone(), history(name, it, None)));
        deleted_revision_after(&all.collect(), is_complete, latest).map(Revision::get)
    };
    assert_eq!(find(true, &[]), None);
    assert_eq!(find(false, &[(base(12, 1), "a7 -90")]), Some(12));
    assert_eq!(find(false, &[(segment(0, 10, 11), "a7 -90")]), Some(11));
    assert_eq!(find(true, &[(segment(0, 10, 11), "a7 -90 a91")]), None, "undeleted");
    assert_eq!(find(true, &[(base(9, 1), "a7 -90")]), None, "the log has its revisions");
    let merged_meanwhile = [(segment(0, 10, 11), "a7 -8"), (segment(1, 10, 11), "a8")];
    assert_eq!(find(true, &merged_meanwhile), None);

    let other = |revision| {
        let revision = Revision::new(revision).unwrap();
        names::base(TimelineId([2; 16]), revision, RaftIndex(1), ObjectId([1; 16]))
    };
    assert_eq!(find(true, &[(other(20), "a7 -90")]), Some(20));
    assert_eq!(find(false, &[(other(20), "a7 -90")]), None, "its other backups may be unlisted");
    assert_eq!(find(true, &[(other(20), "a1 -90")]), None, "an earlier timeline was pruned");
    assert_eq!(find(true, &[(other(20), "a7 -9"), (other(21), "a8")]), None, "another cluster");
}
