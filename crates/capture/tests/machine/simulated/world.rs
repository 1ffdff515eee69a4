//! Simulates the driver and the archives, with random timing and faults.

mod hosts;

use super::chance::Chance;
use super::cluster::{Cluster, Content, revision};
use rekindle_archive::format::header::Moment;
use rekindle_archive::format::{run, segment};
use rekindle_archive::{PendingSegment, SourceMember};
use rekindle_capture::{
    Action, CaptureSettings, Event, EventTime, HashSource, Machine, Notice, Tail,
};
use rekindle_etcd::{KeyValue, MemberId, RecordKey, Revision};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::{Rc, Weak};
use std::time::Duration;

const ARCHIVES: usize = 2;
/// Steps with faults.
const STEPS: usize = 400;
/// Steps in which nothing fails, but one archive takes longer for a base.
const SLOW_STEPS: usize = 4000;
/// Maximum lag of the other archives during that phase.
const BEHIND_MAX: Duration = Duration::from_secs(120);
/// Steps without faults, in which every archive must catch up.
const GOOD_STEPS: usize = 4000;

/// Records the situations that occurred, to detect when the simulation stops covering one.
#[derive(Default)]
pub(crate) struct Seen(BTreeMap<&'static str, u64>);

impl Seen {
    fn count(&mut self, what: &'static str) {
        *self.0.entry(what).or_default() += 1;
    }

    pub(crate) fn add(&mut self, other: &Self) {
        other.0.iter().for_each(|(what, count)| *self.0.entry(what).or_default() += count);
    }

    /// Asserts that each situation occurred in a thousand simulations.
    pub(crate) fn check(&self) {
        let all = [
            "fed",
            "beat",
            "base",
            "another timeline",
            "behind",
            "lost",
            "another history",
            "gap",
            "missing",
            "killed",
            "resumed",
            "witness",
            "life",
            "two snapshots",
            "host reverted",
            "all reverted",
            "another writer",
            "unproven link",
        ];
        for what in all {
            assert!(self.0.contains_key(what), "{what}: {:?}", self.0);
        }
    }
}

/// An archive.
#[derive(Default)]
struct Archive {
    /// The content that a restore would find at each known revision, from 2 on.
    log: BTreeMap<i64, Content>,
    /// The revision of its newest base; 0 before there is one.
    base: i64,
    timeline: u64,
    /// The last revision acknowledged as written.
    end: i64,
    open: bool,
    /// The timeline that the journal feeds.
    fed: Option<u64>,
    /// The timeline that the journal fed before, and the last revision that belongs to it.
    fed_until: Option<(u64, Revision)>,
    /// The revision up to which the journal's link says that both have one history.
    common: i64,
    /// Whether the cluster is known to have left the archive's timeline.
    left: bool,
    /// Whether the base backup in progress starts the new timeline.
    begins: bool,
    /// Number of timeline changes detected, now and when the archive last started a timeline.
    lives: (u64, u64),
    /// The write in progress.
    order: Option<Order>,
    /// The base backup in progress.
    making: Option<Making>,
    /// The last time at which the archive had all but the newest revisions.
    caught_up: Duration,
    /// Whether the archive is encrypted, so that this host cannot read it.
    sealed: bool,
    /// Whether part of the change log was erased since the last base backup.
    has_hole: bool,
    /// Revision of the base backup that follows the erased part.
    erased_to: i64,
}

impl Archive {
    /// Records that the cluster has left the archive's timeline.
    fn leave(&mut self) {
        (self.left, self.begins) = (true, false);
        self.lives.0 += 1;
    }
}

enum Order {
    Write(PendingSegment),
    Beat,
    ShowLife,
}

/// A snapshot: its revision and all that the cluster had then.
struct Snapshot {
    revision: i64,
    compact: i64,
    contents: Vec<Content>,
}

/// A base backup in progress, and the state when it started.
struct Making {
    snapshot: Rc<Snapshot>,
    /// Whether the archive belongs to the cluster's timeline.
    followed: bool,
    /// Whether the cluster is known to have left the archive's timeline.
    left: bool,
    /// Number of timeline changes detected so far.
    lives: u64,
    /// Whether this base backup takes much longer than the others.
    slow: bool,
}

pub(crate) struct World {
    chance: Chance,
    wild: bool,
    machine: Machine,
    cluster: Cluster,
    wall: i64,
    passed: Duration,
    journal: Vec<PendingSegment>,
    /// Snapshots of the virtual machines.
    images: Vec<hosts::Image>,
    /// Archives that were sent a piece that the journal no longer has.
    missing: Vec<usize>,
    archives: Vec<Archive>,
    timelines: u64,
    /// Whether a snapshot was requested.
    asked: bool,
    snapshot: Option<Rc<Snapshot>>,
    /// Archives in which a base backup from the snapshot was attempted.
    tried: BTreeSet<usize>,
    /// All snapshots that may still be in use.
    snapshots: Vec<Weak<Snapshot>>,
    /// The archive whose base backups are much slower than the others'.
    slow: Option<usize>,
    /// The compactions of the pending HashKV request. `hashed` is the content that the members hashed.
    hashing: Option<Vec<Revision>>,
    hashed: Vec<Content>,
    good: bool,
    ended: bool,
    pub(crate) seen: Seen,
}

/// With `wild`, snapshots and base backups are more frequent.
fn settings(wild: bool) -> CaptureSettings {
    CaptureSettings {
        has_early_bases: false,
        flush_interval: Duration::from_secs(1),
        flush_bytes: 2000,
        max_lag_revisions: 200,
        max_lag_time: Duration::from_secs(2),
        snapshot_interval: Duration::from_secs(if wild { 1 } else { 20 }),
        base_interval: Duration::from_secs(if wild { 3 } else { 60 }),
        witness_interval: Some(Duration::from_secs(2)),
        force_hash_scan: false,
    }
}

impl World {
    pub(crate) fn new(mut chance: Chance) -> Self {
        let wild = chance.once_in(2);
        let mut cluster = Cluster::new(wild);
        let count = chance.below(30);
        cluster.write(count, &mut chance);
        Self {
            chance,
            machine: Machine::new(settings(wild), ARCHIVES, None),
            wild,
            cluster,
            wall: 1_790_000_000_000,
            passed: Duration::ZERO,
            journal: Vec::new(),
            images: Vec::new(),
            missing: Vec::new(),
            archives: (0..ARCHIVES)
                .map(|number| Archive { sealed: number % 2 == 1, ..Archive::default() })
                .collect(),
            timelines: 0,
            asked: false,
            snapshot: None,
            tried: BTreeSet::new(),
            snapshots: Vec::new(),
            slow: None,
            hashing: None,
            hashed: Vec::new(),
            good: false,
            ended: false,
            seen: Seen::default(),
        }
    }

    pub(crate) fn live(&mut self) {
        for _ in 0..STEPS {
            self.step();
        }
        (self.good, self.cluster.good) = (true, true);
        self.live_with_a_slow_one();
        for _ in 0..GOOD_STEPS {
            self.step();
        }
        self.hear(Event::Stop);
        for _ in 0..GOOD_STEPS {
            if self.ended {
                break;
            }
            self.passed += Duration::from_millis(20);
            self.go_on();
            self.hear(Event::Tick);
        }
        assert!(self.ended, "it does not end");
        let head = self.cluster.head();
        for archive in 0..ARCHIVES {
            let end = self.archives[archive].end;
            // The last revisions may have arrived too late.
            assert!(end + 20 >= head, "archive {archive} has {end} of {head}");
            self.check(archive);
        }
    }

    /// One archive's base backup never ends, while all archives need new ones. The others must
    /// still get theirs.
    fn live_with_a_slow_one(&mut self) {
        self.slow = Some(self.chance.below(ARCHIVES as i64) as usize);
        self.archives.iter_mut().for_each(|archive| archive.caught_up = self.passed);
        for _ in 0..SLOW_STEPS {
            if self.chance.once_in(1000)
                && let Some((watch, printed)) = self.cluster.lose_watch()
            {
                self.hear(Event::Watch { watch, message: printed });
            }
            self.step();
            let head = self.cluster.head();
            for (number, archive) in self.archives.iter_mut().enumerate() {
                if archive.end + 20 >= head {
                    archive.caught_up = self.passed;
                }
                let behind = self.passed - archive.caught_up;
                let is_slow = self.slow == Some(number);
                assert!(is_slow || behind < BEHIND_MAX, "archive {number} waits for a slow one");
            }
        }
        self.slow = None;
    }

    fn bad(&mut self, times: i64) -> bool {
        !self.good && self.chance.once_in(times)
    }

    fn step(&mut self) {
        let time = self.chance.below(100) * self.chance.below(4);
        let time = if self.bad(300) { 100_000 } else { time };
        self.passed += Duration::from_millis(time.unsigned_abs());
        self.wall += time;
        match self.chance.below(12) {
            0 => {
                let many = if self.bad(60) { 400 } else { 6 };
                let count = self.chance.below(many);
                // In the fault-free phase the cluster is also idle at times.
                if !self.good || self.chance.once_in(8) {
                    self.cluster.write(count, &mut self.chance);
                }
            }
            1 if self.bad(10) => {
                self.cluster.compact =
                    self.cluster.compact.max(self.chance.below(self.cluster.head() + 1));
            }
            2 if self.bad(if self.wild { 5 } else { 40 }) => self.cluster.go_back(&mut self.chance),
            3 if self.bad(if self.wild { 6 } else { 40 }) => self.kill(),
            4 if self.bad(2) => self.lose_some_journal(),
            5 if self.bad(8) => self.take_image(),
            6 if self.bad(if self.wild { 6 } else { 20 }) => self.revert(),
            7 if self.bad(2) => self.write_from_another_host(),
            _ => {}
        }
        self.go_on();
        self.hear(Event::Tick);
    }

    /// Advances the operations in progress, in random order.
    fn go_on(&mut self) {
        if let Some((watch, printed)) = self.cluster.say(&mut self.chance) {
            self.hear(Event::Watch { watch, message: printed });
        }
        for archive in 0..ARCHIVES {
            if self.good || self.chance.once_in(2) {
                self.serve(archive);
            }
        }
        if let Some((watch, compaction)) = self.cluster.poll_compaction(&mut self.chance) {
            self.hear(Event::Compacted { watch, compaction });
        }
        if let Some(compactions) = self.hashing.take_if(|_| self.chance.once_in(3)) {
            self.hash(&compactions);
        }
        if self.asked && (self.good || self.chance.once_in(4)) {
            self.asked = false;
            self.take_snapshot();
        }
    }

    fn hash(&mut self, compactions: &[Revision]) {
        if self.bad(4) {
            return self.hear(Event::HashFailed);
        }
        self.hashed = self.cluster.histories.last().unwrap().clone();
        let remembered = compactions.iter().find(|it| it.get() < self.cluster.compact);
        let scan = HashSource::Scan { took: Duration::from_micros(10) };
        let (revision, source) = match remembered {
            Some(compaction) => (*compaction, HashSource::Remembered),
            None if self.bad(4) => return self.hear(Event::HashUnavailable),
            None => (revision(self.cluster.head()), scan),
        };
        self.hashed.truncate(revision.get() as usize - 1);
        let suspects = BTreeSet::from([MemberId(if self.bad(8) { 1 } else { 2 })]);
        self.hear(Event::Hashed { revision, source, suspects });
    }

    fn take_snapshot(&mut self) {
        if self.bad(4) {
            return self.hear(Event::SnapshotFailed);
        }
        let contents = self.cluster.histories.last().unwrap().clone();
        let (taken, compact) = (self.cluster.head(), self.cluster.compact);
        let snapshot = Rc::new(Snapshot { revision: taken, compact, contents });
        self.snapshots.retain(|snapshot| snapshot.strong_count() > 0);
        self.snapshots.push(Rc::downgrade(&snapshot));
        match self.snapshots.len() {
            1 => {}
            2..=ARCHIVES => self.seen.count("two snapshots"),
            many => panic!("{many} snapshots are in the spool"),
        }
        (self.snapshot, self.tried) = (Some(snapshot), BTreeSet::new());
        let compact = Revision::new(compact).filter(|it| it.get() > 0);
        self.hear(Event::Snapshot { revision: revision(taken), compact });
    }

    fn serve(&mut self, number: usize) {
        let (close, fail) = (self.bad(60), self.bad(4));
        let archive = &mut self.archives[number];
        if !archive.open {
            if !fail {
                self.open(number);
            }
            return;
        }
        let is_made = |making: &mut Making| !making.slow || self.chance.once_in(50);
        if self.slow != Some(number)
            && !fail
            && let Some(making) = archive.making.take_if(is_made)
        {
            return self.make_base(number, &making);
        }
        if close {
            // Another writer took over. The write in progress gets no response.
            (archive.open, archive.order) = (false, None);
            let overtaken = self.chance.once_in(2);
            return self.hear(Event::Closed { archive: number, overtaken });
        }
        match archive.order.take() {
            Some(order) if fail => archive.order = Some(order),
            Some(Order::ShowLife) => {
                self.seen.count("life");
                self.hear(Event::LivenessWritten { archive: number });
            }
            Some(Order::Beat) => {
                let last = revision(archive.end);
                self.seen.count("beat");
                self.hear(Event::Written { archive: number, last });
            }
            Some(Order::Write(cut)) => {
                for (at, content) in contents(&cut) {
                    // Only revisions past the archive's end are added. Earlier ones are already in
                    // its log or base backup.
                    if at > archive.end {
                        archive.log.insert(at, content);
                    }
                }
                archive.end = archive.end.max(cut.last.get());
                if having(&self.journal, cut.last) == Some(&cut) {
                    archive.common = archive.common.max(cut.last.get());
                }
                self.seen.count("fed");
                self.check(number);
                self.hear(Event::Written { archive: number, last: cut.last });
            }
            None => {}
        }
    }

    fn open(&mut self, number: usize) {
        let archive = &mut self.archives[number];
        (archive.open, archive.order) = (true, None);
        let end = (archive.base > 0).then(|| revision(archive.end));
        let is_proven = archive.end <= archive.common;
        let is_linked = archive.fed == Some(archive.timeline) && archive.base > 0;
        if is_linked && !is_proven {
            self.seen.count("unproven link");
        }
        let base_age = Duration::from_secs(30);
        let has_hole = archive.has_hole || end.is_some() && self.bad(20);
        self.archives[number].has_hole = has_hole;
        let archive = &self.archives[number];
        let fed =
            archive.fed_until.filter(|(timeline, _)| is_proven && *timeline == archive.timeline);
        let backlog = fed.map(|(_, until)| until);
        self.hear(Event::Opened {
            archive: number,
            end,
            has_hole,
            is_marked: is_linked && is_proven,
            backlog,
            base_age,
        });
    }

    /// Asserts that the archive's acknowledged revisions match the cluster's, from one timeline and
    /// without gaps.
    fn check(&self, number: usize) {
        let archive = &self.archives[number];
        let is_it = |history: &&Vec<Content>| {
            (archive.base + 1..=archive.end)
                .all(|at| history.get((at - 2) as usize) == archive.log.get(&at))
                && archive.log.iter().all(|(at, it)| history.get((at - 2) as usize) == Some(it))
        };
        let (base, end) = (archive.base, archive.end);
        assert!(
            self.cluster.histories.iter().any(|history| is_it(&history)),
            "archive {number}: no history has what it has from {base} to {end}"
        );
    }

    /// Writes a base backup. As in the archive crate, one that contradicts the archive starts a new
    /// timeline.
    fn make_base(&mut self, number: usize, making: &Making) {
        if self.bad(5) {
            return self.hear(Event::Base {
                archive: number,
                revision: None,
                is_new_timeline: false,
            });
        }
        let Making { snapshot, followed, left, lives, .. } = making;
        let archive = &mut self.archives[number];
        let at = |at: i64| snapshot.contents.get((at - 2) as usize);
        // The log after the last base backup is either readable, known to match the journal, or
        // unknown.
        let last = archive.end.min(snapshot.revision);
        let is_fed = |at: i64| {
            let kept = having(&self.journal, revision(at)).map(contents);
            kept.is_some_and(|kept| kept.get(&at) == archive.log.get(&at))
        };
        let is_known = !archive.sealed || (archive.base + 1..=archive.end).all(is_fed);
        let compared = if is_known && !left { last } else { archive.base };
        let mut seen = archive.log.range(..=compared.min(snapshot.revision));
        let agrees = seen.all(|(number, it)| at(*number) == Some(it));
        let went_back = archive.base > snapshot.revision;
        let may_go_on = match (archive.end > archive.base, is_known) {
            (false, _) => true,
            (true, true) => *followed || archive.end <= snapshot.revision,
            (true, false) => *followed,
        };
        let moved = archive.base == 0 || !agrees || went_back || *left || !may_go_on;
        let mut there = archive.log.range(..=snapshot.revision);
        let is_one = there.all(|(number, it)| at(*number) == Some(it));
        assert!(moved || is_one, "archive {number}: one timeline, two histories");
        if *left {
            let before = std::mem::replace(&mut archive.lives.1, *lives);
            assert!(
                before < *lives,
                "archive {number}: the cluster changed once, and began two histories"
            );
        }
        if std::mem::take(&mut archive.begins) {
            archive.left = false;
        }
        if moved {
            self.timelines += 1;
            (archive.timeline, archive.end) = (self.timelines, 0);
            archive.log.clear();
            self.seen.count("another timeline");
        }
        for number in 2..=snapshot.revision {
            archive.log.insert(number, snapshot.contents[(number - 2) as usize].clone());
        }
        archive.base = snapshot.revision;
        let was_erased = std::mem::take(&mut archive.has_hole);
        match (moved, was_erased) {
            (true, _) => archive.erased_to = 0,
            (false, true) => archive.erased_to = snapshot.revision,
            (false, false) => {}
        }
        archive.end = archive.end.max(snapshot.revision);
        let made = Some(revision(snapshot.revision));
        self.seen.count("base");
        self.check(number);
        self.hear(Event::Base { archive: number, revision: made, is_new_timeline: moved });
        if moved {
            self.archives[number].open = false;
            self.hear(Event::Closed { archive: number, overtaken: false });
        }
    }

    /// Kills the process and restarts it from its files.
    fn kill(&mut self) {
        self.seen.count("killed");
        if self.chance.once_in(4) {
            self.clear_journal();
        }
        // Drop the segments before the last gap in the journal.
        let breaks = |pair: &[PendingSegment]| pair[0].last.later(1) != Some(pair[1].first);
        if let Some(last) = self.journal.windows(2).rposition(breaks) {
            self.journal.drain(..=last);
        }
        let tail = self.journal.last().map(|cut| {
            let records = records(cut).into_iter().filter(|(key, _)| key.revision == cut.last);
            Tail::new((self.journal[0].first, cut.last), cut.source, records.collect())
        });
        if tail.is_some() {
            self.seen.count("resumed");
        }
        self.machine = Machine::new(settings(self.wild), ARCHIVES, tail);
        self.cluster.end_watch();
        (self.asked, self.snapshot, self.hashing) = (false, None, None);
        for archive in &mut self.archives {
            (archive.open, archive.making, archive.order) = (false, None, None);
        }
        self.passed = Duration::ZERO;
    }

    fn clear_journal(&mut self) {
        self.journal.clear();
        self.archives.iter_mut().for_each(|it| (it.fed, it.fed_until) = (None, None));
    }

    /// Drops the oldest segments, as the journal's size limit does.
    fn lose_some_journal(&mut self) {
        let len = self.journal.len() as i64;
        if len > 1 {
            self.journal.drain(..self.chance.below(len) as usize);
        }
    }

    fn hear(&mut self, event: Event) {
        let now = EventTime { wall: Moment(self.wall), elapsed: self.passed };
        for action in self.machine.step(event, now).unwrap() {
            self.act(action);
        }
        // The results of actions are delivered after all the actions have been executed.
        while let Some(archive) = self.missing.pop() {
            self.hear(Event::PieceMissing { archive });
        }
    }

    fn act(&mut self, action: Action) {
        match action {
            Action::Watch { watch, from, .. } => self.cluster.open_watch(watch, from),
            Action::EndWatch => self.cluster.end_watch(),
            Action::RequestProgress => self.cluster.ask(),
            Action::LookUpLease { .. } => {}
            Action::AppendJournal(cut) => {
                if self.journal.last().is_some_and(|last| cut.first <= last.last) {
                    self.clear_journal();
                }
                self.journal.push(cut);
            }
            Action::ClearJournal => {
                self.archives.iter_mut().for_each(Archive::leave);
                self.clear_journal();
            }
            Action::Mark { archive } => {
                let archive = &mut self.archives[archive];
                archive.common = archive.end;
                (archive.fed, archive.fed_until) = (Some(archive.timeline), None);
                archive.left = false;
            }
            Action::UnmarkAll => {
                let until = self.journal.last().map(|cut| cut.last);
                for archive in &mut self.archives {
                    let fed = archive.fed.take();
                    archive.fed_until = fed.zip(until).or(archive.fed_until);
                }
            }
            Action::Unmark { archive } => {
                let archive = &mut self.archives[archive];
                (archive.fed, archive.fed_until) = (None, None);
            }
            Action::Write { archive, from } => self.write(archive, from),
            Action::WriteLiveness { archive } => {
                assert!(self.archives[archive].order.is_none(), "one thing after the other");
                self.archives[archive].order = Some(Order::ShowLife);
            }
            Action::WriteHeartbeat { archive, cut } => {
                assert!(cut.is_empty());
                assert_eq!(cut.last.get(), self.archives[archive].end);
                self.archives[archive].order = Some(Order::Beat);
            }
            Action::TakeSnapshot => self.asked = true,
            Action::WriteBase { archive, is_same_timeline: followed, .. } => {
                assert!(self.tried.insert(archive), "one that fails is not tried at once again");
                let (snapshot, slow) = (self.snapshot.clone().unwrap(), self.bad(4));
                let archive = &mut self.archives[archive];
                assert!(archive.making.is_none(), "one base after the other");
                let (left, lives) = (archive.left, archive.lives.0);
                archive.begins = left;
                archive.making = Some(Making { snapshot, followed, left, lives, slow });
            }
            Action::DropSnapshot => self.snapshot = None,
            Action::RequestHashes { compactions } => self.hashing = Some(compactions),
            Action::StoreHashes { archive } => {
                self.seen.count("witness");
                let archive = &self.archives[archive];
                let to = self.hashed.len() as i64 + 1;
                assert!(archive.end >= to, "it has not come so far");
                for (at, content) in archive.log.range(..=to) {
                    assert_eq!(
                        self.hashed.get((at - 2) as usize),
                        Some(content),
                        "another history"
                    );
                }
            }
            Action::Notify(notice) => self.note(&notice),
            Action::Exit => self.ended = true,
        }
    }

    fn write(&mut self, archive: usize, from: Revision) {
        let there = &self.archives[archive];
        assert!(there.order.is_none(), "one thing after the other");
        let is_erased = there.has_hole || from.get() <= there.erased_to;
        assert!(!is_erased, "what was erased must not come back");
        match having(&self.journal, from) {
            Some(cut) => self.archives[archive].order = Some(Order::Write(cut.clone())),
            None => {
                self.seen.count("missing");
                self.missing.push(archive);
            }
        }
    }

    fn note(&mut self, notice: &Notice) {
        match notice {
            Notice::WatchStarted { .. }
            | Notice::MemberUnresponsive { .. }
            | Notice::NewTimeline { .. } => {}
            Notice::WatchLagging { .. } => self.seen.count("behind"),
            Notice::MemberLagging { .. } => self.seen.count("lagging"),
            Notice::RevisionsSkipped { .. } => self.seen.count("lost"),
            Notice::Diverged { .. } => self.seen.count("another history"),
            Notice::Gap { archive, first, last } => {
                self.seen.count("gap");
                let of_snapshot = |it: &Rc<Snapshot>| it.compact.min(it.revision);
                let compact = self.snapshot.as_ref().map_or(0, of_snapshot);
                let archive = &self.archives[*archive];
                assert!(last.get() + 1 == compact || last.get() + 1 == archive.base);
                // Revisions captured on the next timeline are unrelated to the archive's end.
                assert!(first <= last && (archive.left || first.get() <= archive.end + 1));
            }
        }
    }
}

fn having(journal: &[PendingSegment], revision: Revision) -> Option<&PendingSegment> {
    journal.iter().find(|cut| cut.first <= revision && cut.last >= revision)
}

fn records(cut: &PendingSegment) -> Vec<(RecordKey, Vec<u8>)> {
    let (_, content) = segment::parse(&cut.content).unwrap();
    let run = run::RunIndex::parse_index(content).unwrap();
    let mut found = Vec::new();
    for (range, entry) in run.blocks() {
        let mut records = run::RunIndex::open_block(content, &range, entry).unwrap();
        while let Some(key) = records.advance() {
            found.push((key, records.value().to_vec()));
        }
    }
    found
}

/// The segment's revisions, in the same text form as the simulated cluster's.
fn contents(cut: &PendingSegment) -> BTreeMap<i64, Content> {
    let mut contents: BTreeMap<i64, Content> = BTreeMap::new();
    for (key, value) in records(cut) {
        let name = String::from_utf8(KeyValue::parse(&value).unwrap().key.to_vec()).unwrap();
        let sign = if key.tombstone { '-' } else { '+' };
        let content = contents.entry(key.revision.get()).or_default();
        let parted = if content.is_empty() { "" } else { " " };
        *content += &format!("{parted}{sign}{name}");
    }
    let _: SourceMember = cut.source;
    contents
}
