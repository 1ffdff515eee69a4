//! Tests of single rules. `crates/cli/tests/restore_points` tests whole answers on generated archives.

use super::candidates::{Candidate, last_with_data};
use super::resolve::{Miss, RETIRED_AFTER_MS, Resolver, current_at};
use super::*;
use crate::catalog::{Archive, Listing};
use crate::error::Error;
use crate::format::header::Moment;
use crate::format::header::tests::sample_facts;
use crate::format::{Generation, Header, ObjectFacts, ObjectKind, TimelineId};
use crate::plan::entry::BaseEntry;
use crate::store::Store;
use rekindle_etcd::{ClusterId, RaftIndex, RaftTerm, Revision};

const NOW: Moment = Moment(1_000_000);

/// A base backup with the given cluster, timeline, revision and time.
fn base(cluster: u64, timeline: u8, revision: i64, time: i64) -> BaseEntry {
    let facts = ObjectFacts {
        cluster: ClusterId(cluster),
        timeline: TimelineId([timeline; 16]),
        last: Revision::new(revision).unwrap(),
        compact: None,
        term: RaftTerm(1),
        index: RaftIndex(revision.unsigned_abs() + 100),
        state_at: Moment(time),
        has_erased: false,
        ..sample_facts(ObjectKind::Base)
    };
    let generation = Generation::NONE;
    let header = Header { facts, flags: 0, generation, body_bytes: 0, body_digest: [0; 32] };
    let name = format!("timelines/{timeline}/bases/{cluster}-{revision}-{time}.base");
    BaseEntry { name, bytes: 0, header }
}

fn revision(number: i64) -> Position {
    Position::Revision(Revision::new(number).unwrap())
}

fn time(milliseconds: i64) -> Position {
    Position::Time(Moment(milliseconds))
}

fn in_cluster(cluster: u64, at: Position) -> Selector {
    Selector::in_cluster(ClusterId(cluster), at)
}

fn in_timeline(timeline: u8, at: Position) -> Selector {
    Selector::in_timeline(TimelineId([timeline; 16]), at)
}

fn named(name: &str) -> Selector {
    Selector { base: Some(name.to_owned()), ..Position::Base.into() }
}

fn empty_archive() -> Archive {
    Archive::init_unencrypted(Store::memory().unwrap(), Moment(0)).unwrap()
}

/// Checks the file name of the resolved base backup, or the start of the variant that explains why
/// there is none.
#[track_caller]
fn check(bases: &[BaseEntry], selector: impl Into<Selector>, want: &str) {
    let archive = empty_archive();
    let catalog = Catalog::new(&archive, Listing { bases: bases.to_vec(), unreadable: Vec::new() });
    let got = match resolve(&catalog, &selector.into(), NOW).unwrap().outcome {
        Outcome::Point(point) => point.entry.file_name().to_owned(),
        Outcome::Ambiguous(ambiguity) => format!("{:?}", ambiguity.cause),
        Outcome::Unavailable(reason) => format!("{reason:?}"),
    };
    assert!(got.starts_with(want), "{got}");
}

/// The file name of the base backup from which the search for a position starts.
fn select_base(listing: Listing, at: Position) -> Result<String, Miss> {
    let archive = empty_archive();
    let catalog = Catalog::new(&archive, listing);
    let resolver =
        Resolver { catalog: &catalog, listing: catalog.listing(), now: NOW, notes: Vec::new() };
    resolver.select_base(&at.into()).map(|base| base.file_name().to_owned())
}

#[test]
fn selector_names_one_base() {
    let one = [base(1, 1, 5, 100), base(1, 1, 7, 200), base(1, 1, 9, 300)];
    check(&one, Position::Latest, "1-9-300.base");
    check(&one, Position::Base, "1-9-300.base");
    check(&one, revision(7), "1-7-200.base");
    check(&one, named("1-5-100.base"), "1-5-100.base");
    // A suffix of a name is not enough.
    check(&one, named(".base"), "NoBase");
    check(&one, named("00.base"), "NoBase");
    // A clock that went wrong does not make an old state the newest.
    check(&[base(1, 1, 9, 100), base(1, 1, 7, 200)], Position::Latest, "1-9-100.base");
    // An interrupted `archive forget` leaves the erased base backup beside the original.
    let [_, _, whole] = one;
    let mut erased = BaseEntry { name: "erased.base".to_owned(), ..whole.clone() };
    erased.header.facts.has_erased = true;
    check(&[erased.clone(), whole.clone()], Position::Latest, "erased.base");
    check(&[whole, erased], Position::Latest, "erased.base");
}

#[test]
fn time_selects_the_last_base_that_is_certainly_earlier() {
    for (case, times, at, want) in [
        ("at the time", [100, 200, 300], 200, "1-7-200.base"),
        ("just before", [100, 200, 300], 199, "1-5-100.base"),
        ("slow clock", [100, 300, 90], 200, "1-5-100.base"),
        ("fast clock", [900, 100, 300], 200, "1-7-100.base"),
        ("reset clock", [100, 0, 300], 200, "1-5-100.base"),
        ("clock in the future", [100, i64::MAX, 300], 400, "1-9-300.base"),
    ] {
        let bases = [5, 7, 9].into_iter().zip(times).map(|(last, time)| base(1, 1, last, time));
        let listing = Listing { bases: bases.collect(), unreadable: Vec::new() };
        assert_eq!(select_base(listing, time(at)).unwrap(), want, "{case}");
    }
}

#[test]
fn unreadable_base_blocks_only_points_it_may_match() {
    for (timeline, revision, blocks) in [(1, 5, false), (1, 9, true), (1, 12, true), (2, 5, true)] {
        let timeline = TimelineId([timeline; 16]);
        let object = format!("/place/timelines/{timeline}/bases/{revision:020}-7-x.base");
        let unreadable = vec![Error::Missing { object }];
        let listing = Listing { bases: vec![base(1, 1, 9, 300)], unreadable };
        let selected = select_base(listing, Position::Latest);
        assert_eq!(selected.is_err(), blocks, "{timeline}, {revision}");
    }
}

/// One timeline has a base backup at the revision. Another has the revision inside a later one.
#[test]
fn refuses_revision_in_two_timelines() {
    let histories = [base(1, 1, 5, 100), base(1, 2, 9, 200)];
    check(&histories, revision(5), "Revision");
    check(&histories, in_timeline(1, revision(5)), "1-5-100.base");
    check(&histories, in_timeline(2, revision(5)), "1-9-200.base");
    check(&histories, revision(9), "1-9-200.base");
    check(&histories, revision(7), "1-9-200.base");
    let clusters = [base(1, 1, 5, 100), base(2, 2, 9, 200)];
    check(&clusters, revision(5), "Revision");
    check(&clusters, in_cluster(2, revision(5)), "2-9-200.base");
    let mut compacted = base(1, 2, 9, 200);
    compacted.header.facts.compact = Revision::new(6);
    check(&[base(1, 1, 5, 100), compacted], revision(5), "1-5-100.base");
}

#[test]
fn refuses_ambiguous_cluster_or_timeline() {
    let clusters = [base(1, 1, 5, 100), base(2, 2, 4, 200)];
    check(&clusters, Position::Latest, "Clusters");
    check(&clusters, named("1-5-100.base"), "1-5-100.base");
    check(&clusters, in_cluster(1, Position::Latest), "1-5-100.base");
    check(&clusters, in_cluster(2, revision(4)), "2-4-200.base");
    check(&clusters, in_cluster(1, time(9000)), "1-5-100.base");
    check(&clusters, in_cluster(3, Position::Latest), "NoCluster");
    let histories = [base(1, 1, 5, 100), base(1, 1, 8, 150), base(1, 2, 5, 200)];
    check(&histories, revision(5), "BasesAtRevision");
    check(&histories, revision(8), "1-8-150.base");
    check(&histories, Position::Latest, "1-5-200.base");
    check(&histories, in_timeline(1, Position::Latest), "1-8-150.base");
    check(&histories, in_timeline(1, revision(5)), "1-5-100.base");
    check(&histories, in_timeline(2, revision(5)), "1-5-200.base");
    check(&histories, in_timeline(2, revision(8)), "NoRevision");
}

/// A candidate with a cluster ID, the times of its first and last backup, and a last revision.
fn born(cluster: u64, first: i64, until: i64, last: i64) -> Candidate {
    let span = ClusterSpan {
        cluster: ClusterId(cluster),
        first_seen: Moment(first),
        last_seen: Moment(until),
        last_active: Moment(until),
        last_revision: Revision::new(last).unwrap(),
        max_interval_ms: 0,
    };
    let (id, last_written) = (TimelineId([0; 16]), Moment(until));
    Candidate { span, id, timelines: vec![id], term: 0, is_restored: false, last_written }
}

fn restored(cluster: u64, first: i64, until: i64, last: i64) -> Candidate {
    Candidate { is_restored: true, ..born(cluster, first, until, last) }
}

#[test]
fn recommends_the_last_candidate_with_data() {
    let original = (born(1, 0, 20, 500), 100);
    let day = RETIRED_AFTER_MS / 2;
    for (case, later, want) in [
        (
            "two restores, then emptied",
            vec![
                (restored(2, 30, 40, 90), 9),
                (restored(3, 50, 60, 70), 4),
                (born(1, 70, 80, 1), 0),
            ],
            2,
        ),
        ("emptied, then busy", vec![(born(2, 30, 40, 900), 10)], 0),
        ("rolled back", vec![(born(1, 30, 40, 400), 95)], 0),
        ("restored without proof", vec![(born(2, 30, 40, 400), 95)], 1),
        ("emptied, then restored", vec![(born(1, 30, 40, 1), 0), (restored(2, 50, 60, 90), 9)], 2),
        ("a copy beside the original", vec![(restored(2, 10, 30, 600), 100)], 0),
        ("the original stopped after a move", vec![(restored(2, 10, day, 600), 100)], 1),
    ] {
        let all = [vec![original.clone()], later].concat();
        let counted = all.iter().map(|(candidate, keys)| (candidate, *keys));
        let got = last_with_data(counted, |later, _| later.span.cluster.0 == 1);
        assert_eq!(got, Some(&all[want].0), "{case}");
    }
}

/// Checks the selected cluster ID. IDs from 100 on are unrelated to those below.
#[track_caller]
fn check_current(all: &[Candidate], at: i64, want: Option<u64>) {
    let family = |candidate: &Candidate| candidate.span.cluster.0 / 100;
    let choices: Vec<_> = all.iter().collect();
    let selected = current_at(&choices, Moment(at), |a, b| family(a) != family(b));
    assert_eq!(selected.map(|candidate| candidate.span.cluster.0), want, "{all:?} at {at}");
}

#[test]
fn follows_restores_to_lower_revisions() {
    let mut all = vec![born(1, 10, 20, 500), restored(2, 30, 40, 90), restored(3, 50, 60, 70)];
    check_current(&all, i64::MAX, Some(3));
    // etcd is emptied, and has the ID of the original cluster again.
    all.push(born(1, 70, 80, 1));
    for (at, want) in [(i64::MAX, None), (65, Some(3)), (35, Some(2)), (15, Some(1))] {
        check_current(&all, at, want);
    }
    all.push(restored(4, 90, 95, 70));
    check_current(&all, i64::MAX, Some(4));
    // The first restore was rolled back.
    check_current(
        &[born(1, 10, 50, 500), restored(2, 30, 40, 90), restored(3, 60, 70, 80)],
        99,
        Some(3),
    );
}

#[test]
fn does_not_follow_copies_or_unrelated_clusters() {
    let original = born(1, 10, 20, 500);
    for later in [
        vec![restored(2, 15, 40, 90)],
        vec![restored(100, 30, 40, 90)],
        vec![born(100, 30, 40, 900)],
        vec![born(100, 12, 22, 900), restored(2, 30, 40, 90)],
    ] {
        check_current(&[vec![original.clone()], later].concat(), i64::MAX, None);
    }
}

/// A restored cluster is selected without an explicit cluster ID.
#[test]
fn selects_successor_cluster() {
    let chain = [born(1, 10, 20, 500), born(2, 30, 40, 600), born(3, 50, 50, 600)];
    for (at, want) in [(i64::MAX, 3), (50, 3), (49, 2), (30, 2), (29, 1), (10, 1)] {
        check_current(&chain, at, Some(want));
    }
    check_current(&chain, 9, None);
    check_current(&[], 9, None);
    check_current(&chain[..1], 9, None);
    check_current(&chain[..1], 10, Some(1));
}

#[test]
fn does_not_select_concurrent_or_empty_clusters() {
    check_current(&[born(1, 10, 31, 500), born(2, 30, 40, 600)], i64::MAX, None);
    check_current(&[born(1, 10, 30, 500), born(2, 30, 40, 600)], i64::MAX, None);
    let empty = [born(1, 10, 20, 500), born(2, 30, 40, 7)];
    check_current(&empty, i64::MAX, None);
    check_current(&empty, 29, Some(1));
}

/// After `restore --rollback`, the original cluster is selected once the restored one has
/// retired.
#[test]
fn ignores_retired_cluster() {
    const DAY: i64 = 24 * 3_600_000;
    let given_up = [born(1, 0, 20 * DAY, 500), born(2, 10 * DAY, 10 * DAY + 9, 1_000_000_500)];
    for (at, want) in [(i64::MAX, Some(1)), (13 * DAY, Some(1)), (5 * DAY, Some(1))] {
        check_current(&given_up, at, want);
    }
    // The restored cluster may still be in use.
    check_current(&given_up, 11 * DAY, None);
    // The old cluster briefly overlapped with its successor.
    let slow = [born(1, 0, 10 * DAY + 9, 500), born(2, 10 * DAY, 20 * DAY, 600)];
    check_current(&slow, i64::MAX, Some(2));
    let nightly = [born(1, 0, 20 * DAY, 500), born(2, 9, 19 * DAY, 600)];
    check_current(&nightly, i64::MAX, None);
    let mut weekly = [born(1, 0, 20 * DAY, 500), born(2, 9, 16 * DAY, 600)];
    weekly.iter_mut().for_each(|candidate| candidate.span.max_interval_ms = 7 * DAY);
    check_current(&weekly, i64::MAX, None);
}

#[test]
fn time_before_a_rolled_back_restore_selects_the_original() {
    let original = born(1, 10, 50, 500);
    let rolled_back = [original.clone(), restored(2, 30, 40, 90)];
    for (at, want) in [(20, Some(1)), (29, Some(1)), (30, None), (45, None), (i64::MAX, None)] {
        check_current(&rolled_back, at, want);
    }
    // Neither of these is proven to come from the original, so it may have existed at the time.
    check_current(&[original.clone(), born(2, 30, 40, 90)], 20, None);
    check_current(&[original, restored(100, 30, 40, 90)], 20, None);
}
