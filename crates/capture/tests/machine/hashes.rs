//! The schedule of HashKV checks, and the choice of compactions.

use rekindle_archive::SourceMember;
use rekindle_archive::format::header::Moment;
use rekindle_archive::format::segment::Compaction;
use rekindle_capture::{
    Action, CaptureSettings, Event, EventTime, HashSource, Machine, WatchUpdate,
};
use rekindle_etcd::{ClusterId, MemberId, RaftTerm, Revision};
use std::collections::BTreeSet;
use std::time::Duration;

const HEAD: i64 = 100;

fn revision(number: i64) -> Revision {
    Revision::new(number).unwrap()
}

/// A machine that follows an idle cluster into one archive, and a clock.
struct Scene {
    machine: Machine,
    elapsed: Duration,
}

impl Scene {
    /// Starts with a base backup whose compact revision is `compact`.
    fn new(compact: Option<i64>) -> Self {
        let machine = Machine::new(CaptureSettings::default(), 1, None);
        let mut scene = Self { machine, elapsed: Duration::ZERO };
        scene.step(Event::Tick);
        let head = revision(HEAD);
        let witness =
            SourceMember { cluster: ClusterId(1), member: MemberId(2), term: RaftTerm(3) };
        let message = WatchUpdate::Started { from: head, witness, newest: head };
        scene.step(Event::Watch { watch: 0, message });
        scene.progress();
        scene.step(Event::Opened {
            archive: 0,
            end: None,
            has_hole: false,
            is_marked: false,
            backlog: None,
            base_age: Duration::ZERO,
        });
        scene.step(Event::Snapshot { revision: head, compact: compact.map(revision) });
        scene.progress();
        scene.step(Event::Base { archive: 0, revision: Some(head), is_new_timeline: false });
        scene
    }

    fn step(&mut self, event: Event) -> Vec<Action> {
        self.machine
            .step(event, EventTime { wall: Moment(1), elapsed: self.elapsed })
            .unwrap()
            .into()
    }

    fn progress(&mut self) -> Vec<Action> {
        let message = WatchUpdate::Progress { revision: revision(HEAD) };
        self.step(Event::Watch { watch: 0, message })
    }

    fn wait(&mut self, seconds: u64) -> Option<Vec<i64>> {
        self.elapsed += Duration::from_secs(seconds);
        requested(&self.progress())
    }

    fn compact(&mut self, at: i64) -> Option<Vec<i64>> {
        let compaction = Compaction { revision: revision(at), seen_at: revision(HEAD) };
        requested(&self.step(Event::Compacted { watch: 0, compaction }))
    }

    fn answer(&mut self, at: i64) -> Vec<Action> {
        let (source, suspects) = (HashSource::Remembered, BTreeSet::new());
        self.step(Event::Hashed { revision: revision(at), source, suspects })
    }
}

/// The compactions of the HashKV request among `actions`.
fn requested(actions: &[Action]) -> Option<Vec<i64>> {
    actions.iter().find_map(|action| match action {
        Action::RequestHashes { compactions } => {
            Some(compactions.iter().map(|it| it.get()).collect())
        }
        _ => None,
    })
}

#[test]
fn first_verifiable_compaction_is_requested_at_once() {
    let mut scene = Scene::new(Some(10));
    assert_eq!(scene.compact(10), None);
    assert_eq!(scene.wait(60), Some(vec![]), "the newest compaction may cause a scan");
    scene.step(Event::HashUnavailable);
    assert_eq!(scene.compact(20), None, "the base backup lacks the history before revision 10");
    assert_eq!(scene.compact(30), Some(vec![20]));

    let mut scene = Scene::new(None);
    assert_eq!(scene.compact(10), None);
    assert_eq!(scene.compact(20), Some(vec![10]));
}

#[test]
fn stored_compaction_is_not_requested_again() {
    let mut scene = Scene::new(None);
    scene.compact(10);
    assert_eq!(scene.compact(20), Some(vec![10]));
    let store = Action::StoreHashes { archive: 0 };
    assert!(!scene.answer(10).contains(&store), "the watch must outlive the request");
    assert!(scene.progress().contains(&store));
    assert_eq!((scene.compact(30), scene.compact(40)), (None, None));
    // The periodic base backup is due at the same time, and fails here.
    scene.elapsed += CaptureSettings::default().witness_interval.unwrap();
    let mut actions = scene.progress();
    actions.extend(scene.step(Event::SnapshotFailed));
    assert_eq!(requested(&actions), Some(vec![30, 20]));
}

#[test]
fn forgotten_hash_is_replaced_by_that_of_the_next_compaction() {
    let mut scene = Scene::new(None);
    scene.compact(10);
    assert_eq!(scene.compact(20), Some(vec![10]));
    assert_eq!(requested(&scene.step(Event::HashUnavailable)), None);
    assert_eq!(scene.compact(30), Some(vec![20, 10]));
}

#[test]
fn members_are_compared_again_soon_only_while_one_differs() {
    for suspects in [BTreeSet::new(), BTreeSet::from([MemberId(7)])] {
        let mut scene = Scene::new(None);
        assert_eq!(scene.wait(60), Some(vec![]));
        let differs = !suspects.is_empty();
        let source = HashSource::Scan { took: Duration::from_millis(1) };
        scene.step(Event::Hashed { revision: revision(HEAD), source, suspects });
        scene.progress();
        assert_eq!(scene.wait(29), None);
        assert_eq!(scene.wait(1).is_some(), differs);
    }
}
