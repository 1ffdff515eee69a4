//! One writer and its standbys on an in-memory store, in simulated time and with default settings.

use super::*;
use rekindle_archive::format::{ObjectId, TimelineId};
use rekindle_archive::{
    Change, EncryptionMode, Identity, Journal, LogWriter, MergeScheduler, Protection,
    SegmentBuilder, SourceMember, Store,
};
use rekindle_etcd::KeyValue;
use rekindle_testkit::fault_store::{FaultStore, Op};
use std::sync::Arc;

const TIMELINE: TimelineId = TimelineId([1; 16]);
const START: Moment = Moment(1_790_000_000_000);
const STEP: Duration = Duration::from_millis(250);

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// What the cluster and the writer do.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Phase {
    /// The cluster changes at every step, and the writer flushes and merges.
    Busy,
    /// The writer writes heartbeats.
    Idle,
    /// The cluster changes, and the writer only writes liveness markers.
    Blocked,
    /// The cluster changes, and the writer is dead.
    BusyAlone,
    /// The cluster is idle, and the writer is dead.
    IdleAlone,
}

struct Scene {
    objects: Arc<FaultStore>,
    archive: Archive,
    writer: LogWriter,
    builder: SegmentBuilder,
    journal: Journal,
    merges: MergeScheduler,
    last_write: Duration,
    standbys: Vec<Standby>,
    observed: Observed,
    elapsed: Duration,
    _spool: tempfile::TempDir,
}

impl Scene {
    fn new(standbys: usize) -> Self {
        let (objects, spool) = (FaultStore::in_memory(), tempfile::tempdir().unwrap());
        let store = Store::from_backend(objects.clone(), "counted").unwrap();
        let encryption = EncryptionMode::Recipients(vec![Identity::generate().public()]);
        let protection = Protection { encryption, signers: Vec::new() };
        let archive = Archive::init(store, START, &protection).unwrap();
        let writer = archive.claim(TIMELINE, ObjectId([2; 16]), "writer", START).unwrap();
        let end = Revision::new(9).unwrap();
        let standby =
            |_| Standby::new(CaptureSettings::default(), archive.activity(TIMELINE).unwrap(), end);
        Self {
            standbys: (0..standbys).map(standby).collect(),
            objects,
            archive,
            writer,
            builder: SegmentBuilder::new(end.later(1).unwrap()),
            journal: Journal::open(spool.path(), 1 << 30).unwrap(),
            merges: MergeScheduler::default(),
            last_write: Duration::ZERO,
            observed: Observed { head: Some(end), is_watching: true, ..Observed::default() },
            elapsed: Duration::ZERO,
            _spool: spool,
        }
    }

    fn wall(&self) -> Moment {
        later(START, self.elapsed)
    }

    fn write(&mut self, phase: Phase) {
        let (settings, now) = (CaptureSettings::default(), self.wall());
        if !matches!(phase, Phase::Idle | Phase::IdleAlone) {
            self.observed.head = Some(self.builder.next());
            let kv = KeyValue { key: b"key", ..KeyValue::default() };
            self.builder.add(&[Change { kv, is_delete: false }], now).unwrap();
        }
        let interval = match phase {
            Phase::Busy | Phase::Blocked => settings.flush_interval,
            Phase::Idle => settings.heartbeat_interval(),
            Phase::BusyAlone | Phase::IdleAlone => return,
        };
        if self.elapsed < self.last_write + interval {
            return;
        }
        self.last_write = self.elapsed;
        if phase == Phase::Blocked {
            return self.writer.liveness_writer().write_marker().unwrap();
        }
        let cut = self.builder.take_segment(SourceMember::default(), now).unwrap();
        let written = self.writer.append(&cut, now).unwrap();
        if !cut.is_empty() {
            self.journal.add(&cut).unwrap();
            self.merges.record_segment(self.journal.newest().unwrap().clone(), written);
        }
        while let Some(merge) = self.merges.next_due(now) {
            let merged = self.writer.merger().merge(&merge, || now).unwrap();
            self.merges.record_result(&merge, Ok(merged), now);
        }
    }

    /// Runs for at most `duration`, and returns the time after which a standby took over.
    fn run(&mut self, phase: Phase, duration: Duration) -> Option<Duration> {
        let started = self.elapsed;
        while self.elapsed < started + duration {
            self.elapsed += STEP;
            self.write(phase);
            let now = EventTime { wall: self.wall(), elapsed: self.elapsed };
            for (number, standby) in self.standbys.iter_mut().enumerate() {
                let epoch = standby.poll(&self.archive, self.observed, false, now).unwrap();
                if epoch.is_some() {
                    let id = ObjectId([3; 16]);
                    self.writer =
                        self.archive.claim_after(TIMELINE, epoch, id, "next", now.wall).unwrap();
                    self.standbys.remove(number);
                    return Some(self.elapsed - started);
                }
            }
        }
        None
    }
}

/// Dollars for 30 days at S3's list prices. The rest of each budget is for what is not simulated:
/// hourly base backups, and the idle writer's check of its claim.
#[test]
fn requests_of_a_writer_and_two_standbys_stay_within_budget() {
    for (phase, budget) in [(Phase::Busy, 5.1), (Phase::Idle, 0.6)] {
        let mut scene = Scene::new(2);
        let before = scene.objects.log().len();
        assert_eq!(scene.run(phase, seconds(3600)), None, "{phase:?}");
        let log = scene.objects.log().split_off(before);
        let count = |kind| log.iter().filter(|(op, _)| *op == kind).count() as f64;
        let (puts, lists, reads) = (count(Op::Put), count(Op::List), count(Op::Read));
        let dollars = ((puts + lists) * 0.005 + reads * 0.0004) / 1000.0 * 720.0;
        assert!(dollars <= budget, "{phase:?}: ${dollars}: {puts} PUT, {lists} LIST, {reads} GET");
        assert!(!log.iter().any(|(_, name)| name.ends_with("/log")), "the whole log was listed");
    }
}

#[test]
fn takes_over_within_the_timeout_whenever_the_writer_fails() {
    for (phase, lives) in (30..60).map(|it| (Phase::Busy, it)).chain([(Phase::Idle, 370)]) {
        let mut scene = Scene::new(2);
        assert_eq!(scene.run(phase, seconds(lives)), None);
        let took = scene.run(Phase::BusyAlone, seconds(30) + STEP);
        assert!(took > Some(seconds(15)), "{phase:?} for {lives} s: {took:?}");
        // The other standby leaves the new writer its time for a base backup, and then its claim.
        assert_eq!(scene.run(Phase::BusyAlone, seconds(20)), None);
        assert_eq!(scene.run(Phase::Busy, seconds(40)), None);
    }
}

#[test]
fn liveness_markers_keep_the_claim() {
    let mut scene = Scene::new(1);
    assert_eq!(scene.run(Phase::Blocked, seconds(600)), None);
    assert!(scene.run(Phase::BusyAlone, seconds(30)).is_some());
}

#[test]
fn released_claim_is_taken_by_one_standby_within_a_flush_interval() {
    let mut scene = Scene::new(2);
    assert_eq!(scene.run(Phase::Idle, seconds(11)), None);
    scene.writer.claim_handle().release("writer", scene.wall()).unwrap();
    assert!(scene.run(Phase::IdleAlone, seconds(5)).is_some());
    assert_eq!(scene.run(Phase::Idle, seconds(1000)), None);
}

#[test]
fn dead_writer_of_an_idle_cluster_is_replaced_when_something_is_due() {
    let check = |change: fn(&mut Observed, Moment), want: Option<u64>| {
        let mut scene = Scene::new(1);
        assert_eq!(scene.run(Phase::Idle, seconds(400)), None);
        let now = scene.wall();
        change(&mut scene.observed, now);
        let took = scene.run(Phase::IdleAlone, seconds(1000));
        assert_eq!(took.map(|took| took.as_secs()), want);
    };
    // The last heartbeat was at 360 s.
    check(|_, _| {}, Some(350));
    check(|observed, now| observed.base_demand = Some(BaseDemand::signalled(now)), Some(30));
    check(|observed, now| observed.base_demand = Some(BaseDemand::auth_changed(now)), Some(30));
    check(|observed, _| observed.head = Revision::new(3), Some(26));
    // While the cluster is down, no host could write a heartbeat.
    check(|observed, _| observed.is_watching = false, None);
}
