//! Generates sequences of incidents, and compares the catalogue's answers with the true history.
//!
//! `REKINDLE_SEEDS` sets the number of sequences, and `REKINDLE_SEED=N` runs only one.

use crate::generator::{Cluster, Event, Generator, START};
use crate::keyspaces::{Keyspace, a_spool, revision};
use rekindle_archive::format::TimelineId;
use rekindle_archive::format::header::Moment;
use rekindle_archive::points::{
    Ambiguity, Catalog, CurrentBackups, Decision, DecisionSource, MemberEvidence, Outcome,
    Position, Selector, displaced_history, record_decision, resolve,
};
use rekindle_archive::{
    Archive, HistoryEvent, HistoryPoint, PruneRequest, RestoreNote, RetentionPolicy, Store,
    plan_prune,
};
use rekindle_etcd::ClusterId;
use rekindle_testkit::content::noise;
use std::collections::BTreeMap;

const SEEDS: u64 = 120;
const RARE_SEEDS: [u64; 13] = [
    343,  // A slow clock dates a recovery at the last backup of its predecessor.
    445,  // An empty start continues the first timeline, with dates in the future.
    1255, // The same, with dates in the past.
    740,  // A copy without its record follows an empty start.
    785,  // The same, with another empty start after it.
    503,  // A recovery follows a rollback whose record is lost.
    850,  // A rollback whose record is lost has dates in the future.
    977,  // A recovery is dated before its source, and an empty start follows.
    229,  // An offline restore is dated before its source.
    640,  // A rollback returns to an empty start that has outgrown the real history.
    1079, // The second of two recoveries without backups loses its record.
    1923, // An empty start continues the source of an offline restore.
    1989, // An empty start continues a history that was replaced three times.
];
const MAX_INCIDENTS: usize = 6;
const RECORDS: &str = "records/_history";
/// The ID that etcd computes on every empty start.
const FIRST_ID: u64 = 0xa1;

/// One life of a cluster, from its start to its replacement. A rollback resumes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Life {
    Real(u64),
    Empty,
    Copy,
}

/// A state of the real history that the archive has held.
#[derive(Clone)]
struct State {
    life: Life,
    /// A time at which this was the cluster's state.
    time: Moment,
    /// Whether its backup was dated by a wrong clock.
    is_misdated: bool,
    timeline: TimelineId,
    keyspace: Keyspace,
}

/// What a recovery has replaced.
struct Replaced {
    cluster: Cluster,
    life: Life,
    states: usize,
    latest: State,
}

/// The quality of an answer, worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Answer {
    Wrong,
    /// A refusal that recommends another history.
    Misadvised,
    Refused,
    Right,
}

struct World<'a> {
    archive: &'a Archive,
    generator: Generator<'a>,
    random: Vec<u8>,
    /// Whether changes are captured. Otherwise there are only base backups.
    captures: bool,
    life: Life,
    lives: BTreeMap<TimelineId, Life>,
    states: Vec<State>,
    /// The last backed-up state of the real history.
    latest: Option<State>,
    undo: Vec<Replaced>,
    copy: Option<Cluster>,
    next_id: u64,
    /// Whether every decision has its record, and every clock was right.
    is_reliable: bool,
    had_wrong_clock: bool,
    story: Vec<String>,
}

impl<'a> World<'a> {
    fn new(archive: &'a Archive, seed: u64) -> Self {
        let mut world = Self {
            archive,
            generator: Generator::new(archive),
            random: noise(seed, 256),
            captures: seed.is_multiple_of(2),
            life: Life::Real(FIRST_ID),
            lives: BTreeMap::new(),
            states: Vec::new(),
            latest: None,
            undo: Vec::new(),
            copy: None,
            next_id: 0xb0,
            is_reliable: true,
            had_wrong_clock: false,
            story: Vec::new(),
        };
        world.generator.apply(Event::Write(2));
        world.run();
        world
    }

    fn below(&mut self, limit: usize) -> usize {
        usize::from(self.random.pop().unwrap()) % limit
    }

    fn true_time(&self) -> Moment {
        Moment(START.0 + self.generator.elapsed_s * 1000)
    }

    /// The running cluster is backed up, and writes. So does a copy.
    fn run(&mut self) {
        let writes = 1 + self.below(4);
        if self.captures {
            self.backed_up(Event::Capture);
            (0..writes).for_each(|_| self.backed_up(Event::Write(1)));
        } else {
            self.backed_up(Event::Save);
            self.generator.apply(Event::Write(writes));
            self.backed_up(Event::Save);
        }
        if let Some(copy) = &mut self.copy {
            std::mem::swap(&mut self.generator.cluster, copy);
            self.generator.apply(Event::Write(3));
            self.generator.apply(Event::Save);
            self.lives.insert(self.generator.timeline.unwrap(), Life::Copy);
            std::mem::swap(&mut self.generator.cluster, copy);
        }
    }

    fn backed_up(&mut self, event: Event) {
        self.generator.apply(event);
        let timeline = self.generator.timeline.unwrap();
        self.lives.insert(timeline, self.life);
        if self.life != Life::Empty {
            let keyspace = self.generator.cluster.keyspace.clone();
            let time = Moment(self.true_time().0 + 1000);
            let is_misdated = self.generator.now() != self.true_time();
            self.states.push(State { life: self.life, time, is_misdated, timeline, keyspace });
            self.latest = self.states.last().cloned();
        }
    }

    fn record(
        &mut self,
        event: HistoryEvent,
        id: u64,
        source: Option<&State>,
        old: Vec<MemberEvidence>,
    ) {
        self.generator.apply(Event::Wait(5));
        let decision = Decision {
            source: source.map(|state| DecisionSource::Point(point(state))),
            replaced: old,
            ..Decision::new(event, &format!("recover-{id:x}"), Some(ClusterId(id)))
        };
        record_decision(&Catalog::read(self.archive).unwrap(), &decision, self.generator.now())
            .unwrap();
    }

    /// A new cluster with the data of a state that the archive still has.
    fn restored(&mut self) -> Option<(State, Cluster)> {
        let at = |state: &State| Position::Revision(revision(state.keyspace.revision));
        let mut states = self.states.clone();
        states.retain(|state| self.is_retained(state, at(state)));
        let source = states.get(self.below(states.len().max(1)))?.clone();
        self.next_id += 1;
        let mut keyspace = source.keyspace.restored_as(self.next_id);
        keyspace.elections = 0;
        Some((source, Cluster::new(ClusterId(self.next_id), keyspace)))
    }

    fn restore(&mut self) {
        let Some((source, cluster)) = self.restored() else { return };
        let (id, old) = (cluster.id.0, self.generator.evidence());
        self.undo.push(Replaced {
            cluster: std::mem::replace(&mut self.generator.cluster, cluster),
            life: std::mem::replace(&mut self.life, Life::Real(id)),
            states: self.states.len(),
            latest: self.latest.replace(source.clone()).unwrap(),
        });
        let [is_bumped, has_disks, is_offline, is_backed_up] =
            [self.below(2) == 0, self.below(2) == 0, self.below(5) == 0, self.below(5) > 0];
        self.story.push(format!(
            "restore {:?}:{} as {id:x}, bumped {is_bumped}, disks {has_disks}, offline \
             {is_offline}, backed up {is_backed_up}",
            source.life, source.keyspace.revision
        ));
        if is_bumped {
            self.generator.apply(Event::Bump);
        }
        if is_offline {
            self.undo.clear();
            self.back_up_with_note(&source, None);
            return self.run();
        }
        self.record(
            HistoryEvent::Restore,
            id,
            Some(&source),
            Vec::from_iter(has_disks.then_some(old)),
        );
        if is_backed_up {
            self.run();
        }
    }

    /// Takes the first backup of a cluster that `restore` has created.
    fn back_up_with_note(&mut self, source: &State, copy_of: Option<Vec<u64>>) {
        self.generator.apply(Event::Wait(5));
        let spool = a_spool();
        let note = RestoreNote {
            cluster: self.generator.cluster.id,
            time: self.generator.now(),
            revision: revision(source.keyspace.revision),
            source: Some((self.archive.id().to_string(), point(source))),
            copy_of,
        };
        note.write(spool.path()).unwrap();
        self.backed_up(Event::Save);
        let bases = self.archive.list().unwrap().bases;
        let first = bases.iter().find(|base| base.cluster() == note.cluster).unwrap();
        self.archive.record_origin(&[spool.path().to_owned()], &first.header.facts).unwrap();
    }

    fn roll_back(&mut self) {
        let Some(Replaced { cluster, life, states, latest }) = self.undo.pop() else { return };
        let mut keyspace = cluster.keyspace;
        keyspace.elections += 1;
        let cluster = Cluster::new(cluster.id, keyspace);
        let id = std::mem::replace(&mut self.generator.cluster, cluster).id.0;
        self.story.push(format!("roll back {id:x}"));
        (self.life, self.latest) = (life, Some(latest));
        self.states.truncate(states);
        self.record(HistoryEvent::Rollback, id, None, Vec::new());
        self.run();
    }

    fn start_empty(&mut self) {
        let writes = [0, 1, 12][self.below(3)];
        self.story.push(format!("start empty, {writes} writes"));
        self.generator.apply(Event::Create(FIRST_ID));
        self.life = Life::Empty;
        self.undo.clear();
        if self.captures {
            self.backed_up(Event::Capture);
        }
        self.generator.apply(Event::Write(writes));
        self.backed_up(Event::Save);
    }

    fn make_copy(&mut self) {
        let Some((source, mut cluster)) = self.restored() else { return };
        self.story.push(format!("copy {:?} as {}", source.life, cluster.id));
        std::mem::swap(&mut self.generator.cluster, &mut cluster);
        let own = (self.life, self.states.clone(), self.latest.clone());
        self.life = Life::Copy;
        self.back_up_with_note(&source, Some(Vec::new()));
        (self.life, self.states, self.latest) = own;
        self.copy = Some(std::mem::replace(&mut self.generator.cluster, cluster));
    }

    fn prune(&mut self) {
        self.story.push("prune".to_owned());
        let policy = RetentionPolicy { last: 1, ..RetentionPolicy::default() };
        let request =
            PruneRequest { policy, max_deletions: 100, grace_ms: 0, now: self.true_time() };
        let doomed = || {
            let plan = plan_prune(self.archive, &request).unwrap();
            plan.bases_to_delete().map(|base| base.name.clone()).collect::<Vec<_>>()
        };
        assert_eq!(doomed(), self.without_records(doomed), "records must not change a prune");
        plan_prune(self.archive, &request).unwrap().execute(self.archive).unwrap();
    }

    fn incident(&mut self) {
        match self.below(11) {
            0..=2 => self.restore(),
            3 | 4 => self.roll_back(),
            5 | 6 => self.start_empty(),
            7 => self.make_copy(),
            8 => self.prune(),
            9 => {
                let skew = [-3600, -45, 0, 45, 3600][self.below(5)];
                self.story.push(format!("the clock is wrong by {skew} s"));
                self.generator.apply(Event::Skew(skew));
                self.had_wrong_clock |= skew != 0;
                self.is_reliable &= skew == 0;
            }
            _ => {
                let records = self.archive.store().list(RECORDS).unwrap();
                // Their names are digests, so sort them by content.
                let read = |name: &str| self.archive.store().read(name, 1 << 20).unwrap();
                let time = |name: &String| {
                    let text = String::from_utf8(read(name).to_vec()).unwrap();
                    text.split("\"time\"").nth(1).unwrap().to_owned()
                };
                let mut names: Vec<_> = records.into_iter().map(|found| found.name).collect();
                names.sort_by_cached_key(time);
                if !names.is_empty() {
                    let number = self.below(names.len());
                    self.story.push(format!("lose record {number}"));
                    self.archive.store().remove(&names[number]).unwrap();
                    self.is_reliable = false;
                }
            }
        }
    }

    /// Runs `work` on the archive as a release without history records sees it.
    fn without_records<T>(&self, work: impl FnOnce() -> T) -> T {
        let store = self.archive.store();
        let read = |name: String| (store.read(&name, 1 << 20).unwrap(), name);
        let records: Vec<_> =
            store.list(RECORDS).unwrap().into_iter().map(|it| read(it.name)).collect();
        records.iter().for_each(|(_, name)| store.remove(name).unwrap());
        let result = work();
        records.iter().for_each(|(bytes, name)| store.create(name, bytes.to_vec()).unwrap());
        result
    }

    fn now(&self) -> Moment {
        Moment(self.true_time().0 + 2000)
    }

    /// Whether a position in the timeline of a state still leads to that state.
    fn is_retained(&self, state: &State, at: Position) -> bool {
        self.answer(&Selector::in_timeline(state.timeline, at), state, &[]) == Answer::Right
    }

    fn answer(&self, selector: &Selector, want: &State, evidence: &[MemberEvidence]) -> Answer {
        let catalog = Catalog::read(self.archive).unwrap().with_evidence(evidence);
        let refusal = |ambiguity: Ambiguity| {
            let advised = ambiguity.choices.into_iter().find(|choice| choice.is_recommended);
            let outcome =
                advised.map(|it| resolve(&catalog, &it.selector, self.now()).unwrap().outcome);
            match outcome {
                Some(Outcome::Point(it)) if self.lives[&it.timeline()] != want.life => {
                    Answer::Misadvised
                }
                _ => Answer::Refused,
            }
        };
        let found = match resolve(&catalog, selector, self.now()).unwrap().outcome {
            Outcome::Point(found) => found,
            Outcome::Ambiguous(ambiguity) => return refusal(ambiguity),
            Outcome::Unavailable(_) => return Answer::Refused,
        };
        let longer =
            || displaced_history(&catalog, selector, &found.entry, found.revision(), self.now());
        if *selector == Selector::default()
            && !found.has_given_up_later
            && let Some(ambiguity) = longer().unwrap()
        {
            return refusal(ambiguity);
        }
        let is_right = self.lives[&found.timeline()] == want.life
            && found.revision().get() == want.keyspace.revision;
        if is_right { Answer::Right } else { Answer::Wrong }
    }

    /// The last state of the real history that has left a trace. If a recovery's record is lost before
    /// its first backup, the archive has exactly the objects that it had before that recovery.
    fn latest_with_a_trace(&self) -> &State {
        let store = self.archive.store();
        let records = store.list(RECORDS).unwrap().into_iter();
        let records = records.flat_map(|it| store.read(&it.name, 1 << 20).unwrap().to_vec());
        let records = String::from_utf8(records.collect()).unwrap();
        let has_trace = |life: Life| match life {
            Life::Real(id) if self.lives.values().all(|it| *it != life) => {
                records.contains(&format!("recover-{id:x}"))
            }
            _ => true,
        };
        let earlier = self.undo.iter().rev().map(|it| (it.life, &it.latest));
        let mut lives = [(self.life, self.latest.as_ref().unwrap())].into_iter().chain(earlier);
        lives.find(|(life, _)| has_trace(*life)).unwrap().1
    }

    /// Checks `latest` and every retained time. Returns the number of answers that the records
    /// have improved.
    fn check(&self, seed: u64) -> usize {
        let latest = self.latest_with_a_trace();
        let times = self.states.iter().map(|state| (Position::Time(state.time), state));
        let exact = Position::Revision(revision(latest.keyspace.revision));
        let questions = times.filter(|(at, state)| self.is_retained(state, *at));
        let last = self.is_retained(latest, exact).then_some((Position::Latest, latest));
        let mut improved = 0;
        for (at, want) in questions.chain(last) {
            let story = format!(
                "REKINDLE_SEED={seed}, {at:?}, want {:?}\n{}",
                want.life,
                self.story.join("\n")
            );
            let answer = self.answer(&at.into(), want, &[]);
            let inferred = self.without_records(|| self.answer(&at.into(), want, &[]));
            // Nothing shows that a clock was wrong for a whole period. Only an unrelated doubt can
            // then have caused a refusal.
            let is_luck = want.is_misdated && at != Position::Latest && inferred < Answer::Right;
            assert!(
                answer >= inferred || is_luck,
                "{answer:?} with records, {inferred:?} without: {story}"
            );
            improved += usize::from(answer > inferred);
            let surveyed = self.answer(&at.into(), want, &[self.generator.evidence()]);
            // The members tell their history, but not whether its backups are dated correctly.
            let is_excused = match at {
                Position::Latest => !std::ptr::eq(latest, self.latest.as_ref().unwrap()),
                _ => self.had_wrong_clock,
            };
            assert!(
                surveyed >= answer || is_excused,
                "{surveyed:?} with evidence, {answer:?} without: {story}"
            );
            if self.is_reliable && self.life != Life::Empty {
                assert_eq!(answer, Answer::Right, "{story}");
            }
            if self.is_reliable && self.life != Life::Empty && at == Position::Latest {
                let catalog = Catalog::read(self.archive).unwrap();
                let current = CurrentBackups::of(&catalog, None, self.now()).unwrap().unwrap();
                let reported =
                    (Life::Real(current.cluster.0), current.newest.0.get(), current.ambiguity);
                assert_eq!(reported, (want.life, want.keyspace.revision, None), "{story}");
            }
        }
        improved
    }
}

fn point(state: &State) -> HistoryPoint {
    HistoryPoint { timeline: state.timeline, revision: revision(state.keyspace.revision) }
}

#[test]
fn seeded_latest_and_times_select_the_true_history() {
    let seeds = rekindle_testkit::seeds(SEEDS);
    let improved = check_seeds(seeds.clone());
    assert!(improved > 0 || seeds.count() == 1, "the records have never mattered");
}

#[test]
fn rare_sequences_select_the_true_history() {
    check_seeds(RARE_SEEDS.into_iter());
}

/// Runs all seeds, even after a failure. Returns the number of answers that the records have improved.
fn check_seeds(seeds: impl Iterator<Item = u64>) -> usize {
    let check = |seed| {
        let archive = Archive::init_unencrypted(Store::memory().unwrap(), START).unwrap();
        let mut world = World::new(&archive, seed);
        let step = |_| {
            world.incident();
            world.check(seed)
        };
        (0..MAX_INCIDENTS).map(step).sum::<usize>()
    };
    let (mut improved, mut failed) = (0, Vec::new());
    for seed in seeds {
        match std::panic::catch_unwind(|| check(seed)) {
            Ok(count) => improved += count,
            Err(_) => failed.push(seed),
        }
    }
    assert!(failed.is_empty(), "failed seeds: {failed:?}");
    improved
}

/// A restore with etcdutl leaves no record. A later recovery and its rollback must not put that
/// cluster in doubt.
#[test]
fn a_rollback_returns_to_a_cluster_that_was_restored_without_a_record() {
    let mut selected = 0;
    for seed in 0..30 {
        let archive = Archive::init_unencrypted(Store::memory().unwrap(), START).unwrap();
        let records = || archive.store().list(RECORDS).unwrap().into_iter().map(|it| it.name);
        let mut world = World::new(&archive, seed);
        world.restore();
        world.run();
        let earlier: Vec<_> = records().collect();
        world.restore();
        world.run();
        for name in records().filter(|name| !earlier.contains(name)) {
            archive.store().remove(&name).unwrap();
        }
        let answers = |world: &World<'_>| {
            let latest = world.latest.as_ref().unwrap();
            [Position::Latest, Position::Time(latest.time)]
                .map(|at| world.answer(&at.into(), latest, &[]))
        };
        let before = answers(&world);
        world.restore();
        if before == [Answer::Right; 2] && !world.undo.is_empty() {
            world.roll_back();
            assert_eq!(answers(&world), before, "seed {seed}\n{}", world.story.join("\n"));
            selected += 1;
        }
    }
    assert!(selected >= 10, "only {selected} seeds reached the rollback");
}
