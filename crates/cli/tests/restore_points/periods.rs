//! A cluster that runs again after another one has taken its place is not the latest one.

use crate::generator::Event::{self, *};
use crate::generator::{Generator, START};
use crate::keyspaces::revision;
use Answer::{Asks, Selects};
use rekindle_archive::format::header::Moment;
use rekindle_archive::points::{
    Ambiguity, Catalog, CurrentBackups, Decision, DecisionSource, LiveCluster, MemberEvidence,
    Outcome, Position, Selector, displaced_history, record_decision, resolve,
};
use rekindle_archive::{Archive, HistoryEvent, HistoryPoint, Store};
use rekindle_etcd::ClusterId;

const OLD: u64 = 0xa1;
const NEW: u64 = 0xb2;
const THIRD: u64 = 0xc3;

/// The ways in which the replaced cluster returns, and passes the revision of its successor.
const RETURNS: [&[Event]; 3] = [
    &[Switch, Restart, Capture, Write(9)],
    &[Switch, Restart, Write(9), Save],
    // The returning members lack the last archived writes.
    &[Switch, Revert, Restart, Capture, Write(9)],
];

#[derive(Debug, PartialEq, Eq)]
enum Answer {
    /// A restore point of this cluster.
    Selects(u64),
    /// A refusal, and the cluster that it recommends.
    Asks(Option<u64>),
}

impl From<Ambiguity> for Answer {
    fn from(ambiguity: Ambiguity) -> Self {
        assert!(ambiguity.choices.len() > 1, "{ambiguity:?}");
        let recommended = ambiguity.choices.iter().find(|choice| choice.is_recommended);
        Asks(recommended.map(|choice| choice.span.cluster.0))
    }
}

struct Site<'a> {
    archive: &'a Archive,
    generator: Generator<'a>,
}

fn empty_archive() -> Archive {
    Archive::init_unencrypted(Store::memory().unwrap(), START).unwrap()
}

impl<'a> Site<'a> {
    fn new(archive: &'a Archive, events: &[Event]) -> Self {
        let mut site = Self { archive, generator: Generator::new(archive) };
        site.run(events);
        site
    }

    /// A recovery has given up the old cluster, and the new one has backups.
    fn recovered(archive: &'a Archive) -> Self {
        let mut site = Self::new(archive, &[Write(5), Image, Capture, Write(2)]);
        site.recover_as(NEW);
        site
    }

    fn run(&mut self, events: &[Event]) {
        events.iter().for_each(|event| self.generator.apply(*event));
    }

    /// Records a decision that continues from the last base backup.
    fn record(&mut self, event: HistoryEvent, cluster: u64) {
        self.run(&[Wait(5)]);
        let timeline = self.generator.timeline.unwrap();
        let point = HistoryPoint { timeline, revision: revision(6) };
        let operation = format!("{event:?}-{timeline}");
        let decision = Decision {
            source: Some(DecisionSource::Point(point)),
            ..Decision::new(event, &operation, Some(ClusterId(cluster)))
        };
        record_decision(&self.catalog(), &decision, self.generator.now()).unwrap();
    }

    fn recover_as(&mut self, cluster: u64) {
        self.record(HistoryEvent::Restore, cluster);
        self.run(&[Restore(cluster), Capture, Write(3)]);
    }

    /// Does what `save --allow-history-loss` does.
    fn keep(&mut self) {
        self.run(&[Save]);
        self.record(HistoryEvent::Start, self.generator.cluster.id.0);
    }

    fn catalog(&self) -> Catalog<'a> {
        Catalog::read(self.archive).unwrap()
    }

    fn now(&self) -> Moment {
        Moment(self.generator.now().0 + 1000)
    }

    fn answer(&self, at: Position, evidence: &[MemberEvidence]) -> Answer {
        let catalog = self.catalog().with_evidence(evidence);
        let selector = Selector::from(at);
        let point = match resolve(&catalog, &selector, self.now()).unwrap().outcome {
            Outcome::Point(point) => point,
            Outcome::Ambiguous(ambiguity) => return ambiguity.into(),
            Outcome::Unavailable(reason) => panic!("{reason:?}"),
        };
        let fork =
            displaced_history(&catalog, &selector, &point.entry, point.revision(), self.now());
        let fork = fork.unwrap().filter(|_| at == Position::Latest);
        fork.map_or(Selects(point.entry.cluster().0), Answer::from)
    }

    fn latest(&self) -> Answer {
        self.answer(Position::Latest, &[])
    }

    /// What `doctor` learns on the running cluster's host.
    fn current(&self) -> CurrentBackups {
        let member = self.generator.evidence();
        let live = LiveCluster {
            id: ClusterId(member.cluster),
            revision: member.revision,
            observed_at: self.now(),
            is_restored: false,
        };
        let catalog = self.catalog().with_evidence(&[member]);
        CurrentBackups::of(&catalog, Some(live), self.now()).unwrap().unwrap()
    }

    /// The cluster whose writes the running one is proven to lack.
    fn left(&self) -> Option<u64> {
        self.current().left.map(|end| end.cluster.0)
    }
}

#[test]
fn later_backups_do_not_cancel_a_recovery() {
    // A capture that only continues its change log takes no base backup.
    let only_log: &[Event] = &[Switch, Restart, Write(9)];
    for events in RETURNS.into_iter().chain([only_log]) {
        let archive = empty_archive();
        let mut site = Site::recovered(&archive);
        site.run(events);
        let stale = [site.generator.evidence()];
        // So far, a rollback whose record is missing would look the same.
        assert_eq!(site.latest(), Asks(None), "{events:?}");
        assert_eq!(site.answer(Position::Latest, &stale), Asks(None), "{events:?}");
        assert_eq!(site.left(), Some(NEW), "{events:?}");
        assert_eq!(site.current().ambiguity.map(Answer::from), Some(Asks(Some(NEW))));

        site.run(&[Switch, Wait(90), Write(1)]);
        for at in [Position::Latest, Position::Time(site.now())] {
            assert_eq!(site.answer(at, &[]), Asks(Some(NEW)), "{events:?}");
            assert_eq!(site.answer(at, &stale), Asks(Some(NEW)), "{events:?}");
            assert_eq!(site.answer(at, &[site.generator.evidence()]), Selects(NEW), "{events:?}");
        }
        assert_eq!(site.left(), None, "{events:?}");

        site.run(&[Wait(3600), Write(1)]);
        assert_eq!(site.latest(), Selects(NEW), "{events:?}");
    }
}

#[test]
fn a_quorum_of_stale_members_does_not_cancel_a_recovery() {
    let archive = empty_archive();
    let mut site = Site::recovered(&archive);
    site.run(&[Switch, Stop, Restart, Write(9)]);
    assert_eq!(site.latest(), Selects(NEW));
    assert_eq!(site.answer(Position::Latest, &[site.generator.evidence()]), Asks(Some(NEW)));
    assert_eq!(site.current().continued.map(|end| end.cluster.0), Some(NEW));
}

#[test]
fn time_does_not_cancel_a_recovery() {
    let archive = empty_archive();
    let mut site = Site::recovered(&archive);
    site.run(RETURNS[0]);
    (0..4).for_each(|_| site.run(&[Wait(24 * 3600), Save]));
    assert_eq!((site.latest(), site.left()), (Asks(None), Some(NEW)));
}

#[test]
fn the_user_can_keep_either_side_and_change_that_choice() {
    for events in RETURNS {
        let archive = empty_archive();
        let mut site = Site::recovered(&archive);
        site.run(events);
        for (kept, other) in [(OLD, NEW), (NEW, OLD), (OLD, NEW)] {
            site.keep();
            site.run(&[Write(1), Save]);
            assert_eq!((site.latest(), site.left()), (Selects(kept), None), "{events:?}");
            site.run(&[Switch, Restart, Write(1), Save]);
            assert_eq!(site.left(), Some(kept), "{events:?}");
            assert!(![Selects(other), Asks(Some(other))].contains(&site.latest()), "{events:?}");
        }
    }
}

#[test]
fn a_recovery_from_either_side_ends_the_choice() {
    for source in [&[Image][..], &[Switch, Save, Image]] {
        let archive = empty_archive();
        let mut site = Site::recovered(&archive);
        site.run(RETURNS[0]);
        site.run(source);
        site.recover_as(THIRD);
        assert_eq!((site.latest(), site.left()), (Selects(THIRD), None), "{source:?}");
    }
}

/// A restore with etcdutl leaves no record. Without the private key, the peer URLs are unknown.
#[test]
fn an_old_data_directory_is_not_recommended_after_a_restore_without_a_record() {
    for (events, host) in RETURNS.into_iter().flat_map(|it| [(it, Host(1)), (it, Wait(0))]) {
        let archive = empty_archive();
        let mut site = Site::new(&archive, &[host, Write(5), Image, Capture, Write(2)]);
        site.run(&[Restore(NEW), Capture, Write(3)]);
        assert_eq!((site.latest(), site.left()), (Selects(NEW), None));
        site.run(events);
        assert_eq!((site.latest(), site.left()), (Asks(None), Some(NEW)), "{events:?}, {host:?}");
        assert_eq!(site.current().ambiguity.map(Answer::from), Some(Asks(Some(NEW))));
        site.keep();
        assert_eq!((site.latest(), site.left()), (Selects(OLD), None), "{events:?}, {host:?}");
    }
}

#[test]
fn a_kept_history_is_still_expected_after_a_rollback() {
    let archive = empty_archive();
    let mut site = Site::new(&archive, &[Write(3), Image, Capture, Write(8)]);
    site.run(&[Restore(OLD), Capture, Write(5), Switch, Restart, Capture, Write(2)]);
    site.keep();
    site.run(&[Image, Restart, Write(5), Revert, Restart]);
    let (current, present) = (site.current(), site.generator.evidence().revision);
    assert_eq!(current.expected.map(|end| end.revision.get()), Some(present + 5), "{current:?}");
}

#[test]
fn the_hosts_tell_the_periods_of_two_data_directories() {
    let archive = empty_archive();
    let mut site = Site::new(&archive, &[Host(1), Write(5), Image, Save, Restore(NEW), Save]);
    site.run(&[Write(3), Save]);
    let while_new = Position::Time(site.now());
    site.run(&[Switch, Restart, Write(9)]);
    assert_eq!(site.current().continued.map(|end| end.cluster.0), Some(NEW));
    site.run(&[Save]);
    assert_eq!(site.answer(while_new, &[]), Asks(Some(NEW)));
    site.run(&[Switch, Restart, Wait(90), Save]);
    assert_eq!((site.latest(), site.left()), (Asks(Some(NEW)), None));
    site.keep();
    assert_eq!(site.latest(), Selects(NEW));
}

/// The backups of the empty start seem to begin before those of the real history.
#[test]
fn a_slow_clock_does_not_hide_an_empty_start() {
    let archive = empty_archive();
    let mut site = Site::new(&archive, &[Write(5), Capture, Write(2), Save]);
    site.run(&[Skew(-3600), Create(OLD), Capture, Write(12), Skew(0), Save]);
    assert!(matches!(site.latest(), Asks(_)));
}

#[test]
fn a_copy_or_an_empty_start_does_not_interrupt_a_cluster() {
    let interludes: [&[Event]; 3] = [
        &[Restore(NEW), Host(2), Save, Switch, Restart],
        // Two hosts may have the same peer URL, such as that of localhost.
        &[Restore(NEW), Save, Switch],
        &[Create(NEW), Host(1), Write(1), Save, Switch, Restart],
    ];
    for events in interludes {
        let archive = empty_archive();
        let mut site = Site::new(&archive, &[Host(1), Write(5), Image, Save]);
        site.run(events);
        site.run(&[Write(1), Save]);
        assert_eq!((site.latest(), site.left()), (Asks(Some(OLD)), None), "{events:?}");
    }
}
