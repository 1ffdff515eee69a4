//! Concurrent operations on one archive, interleaved in an order determined by a seed.
//!
//! `REKINDLE_SEEDS` sets the number of interleavings for each test. The default is small.

use crate::keyspaces::{
    CLUSTER, Keyspace, Pairs, a_spool, all_of, cut_at, forget, forget_in, prepare, read_back,
    read_up_to, revision, verdict,
};
use object_store::memory::InMemory;
use parking_lot::Mutex;
use rekindle_archive::format::ObjectId;
use rekindle_archive::format::header::Moment;
use rekindle_archive::{
    Archive, Error, FindingKind, GRACE_PERIOD_MS, Journal, MergeScheduler, PruneRequest,
    PruneSummary, PublishedBase, RetentionPolicy, Store, Transfer, TransferSummary,
    VerificationLevel, VerifyProgress, VerifyRequest, plan_prune,
};
use rekindle_etcd::KeyValue;
use rekindle_testkit::fault_store::Op;
use rekindle_testkit::seeds;
use rekindle_testkit::turns::{Pace, Turns};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use tempfile::TempDir;

const HOUR: i64 = 3_600_000;

/// No store request takes longer than the second half of the grace period.
const SLOW: Pace =
    Pace { begins: 1_790_000_000_000, step: 1000, jump_max: 6 * HOUR, wait_max: 8 * HOUR };

/// A capture may be frozen for days, and then continues unaware of the pause.
const FROZEN: Pace = Pace { wait_max: i64::MAX, ..SLOW };

/// The initial state: an archive with several base backups.
struct Given {
    objects: InMemory,
    spool: TempDir,
    keyspace: Keyspace,
}

impl Given {
    fn new(bases: usize) -> Self {
        let objects = Arc::new(InMemory::new());
        let store = Store::from_backend(objects.clone(), "given").unwrap();
        let archive = Archive::init_unencrypted(store, Moment(0)).unwrap();
        let spool = a_spool();
        let mut keyspace = Keyspace::new();
        let at = AtomicU64::new(1_780_000_000_000);
        let now = || Moment(at.fetch_add(1000, std::sync::atomic::Ordering::Relaxed).cast_signed());
        for _ in 0..bases {
            go_on(&mut keyspace);
            let tables = Some(spool.path());
            prepare(&archive, &keyspace, tables, &now, |prepared| prepared.publish(now())).unwrap();
        }
        go_on(&mut keyspace);
        Self { objects: objects.fork(), spool, keyspace }
    }
}

fn go_on(keyspace: &mut Keyspace) {
    let before = keyspace.revision;
    for n in 0..6 {
        keyspace.write(&[(&format!("/key/{n}"), n == 3), ("/lease", false)], 40);
    }
    keyspace.compact(before);
}

/// One interleaving of the actors' operations.
struct Round {
    turns: Turns,
    objects: Arc<InMemory>,
}

impl Round {
    fn new(given: &Given, seed: u64, actors: usize, pace: Pace) -> Self {
        Self { turns: Turns::new(seed, actors, pace), objects: Arc::new(given.objects.fork()) }
    }

    /// The archive as an actor sees it.
    fn archive(&self, actor: usize) -> Result<Archive, Error> {
        let objects = self.turns.store(actor, self.objects.clone());
        Archive::open(Store::from_backend(objects, "turns").unwrap())
    }

    /// The archive after all actors have finished.
    fn after(&self) -> Archive {
        Archive::open(Store::from_backend(self.objects.clone(), "after").unwrap()).unwrap()
    }

    fn now(&self) -> Moment {
        Moment(self.turns.now())
    }

    /// Runs `work` as an actor, and marks the actor as finished even on a panic.
    fn act<T>(&self, actor: usize, work: impl FnOnce() -> T) -> T {
        struct Finish<'a>(&'a Turns, usize);
        impl Drop for Finish<'_> {
            fn drop(&mut self) {
                self.0.finish(self.1);
            }
        }
        let _finish = Finish(&self.turns, actor);
        work()
    }

    fn save(
        &self,
        actor: usize,
        spool: &Path,
        keyspace: &Keyspace,
    ) -> Result<PublishedBase, Error> {
        let archive = self.archive(actor)?;
        let now = || self.now();
        prepare(&archive, keyspace, Some(spool), &now, |prepared| prepared.publish(now()))
    }

    fn prune(&self, archive: &Archive, last: usize, grace: i64) -> Result<PruneSummary, Error> {
        let policy = RetentionPolicy { last, ..RetentionPolicy::default() };
        let request =
            PruneRequest { policy, max_deletions: 1000, grace_ms: grace, now: self.now() };
        plan_prune(archive, &request)?.execute(archive)
    }

    /// Prunes several times, as a scheduled job would.
    fn prune_often(&self, actor: usize, grace: i64) {
        for last in [3, 2, 1, 1] {
            let archive = self.archive(actor).unwrap();
            let done = self.prune(&archive, last, grace);
            assert!(done.as_ref().err().is_none_or(was_gone), "{done:?}");
        }
    }

    /// Checks that every base backup verifies. Returns their names and records.
    fn check_sound(&self) -> Vec<(String, Pairs)> {
        let archive = self.after();
        let verdict = verdict(&archive, self.now()).unwrap();
        let harmless =
            |word: &FindingKind| matches!(word, FindingKind::Uploading | FindingKind::Orphan);
        assert!(verdict.findings.iter().all(|it| harmless(&it.kind)), "{:?}", verdict.findings);
        assert!(
            verdict.points.iter().all(|point| point.level == Some(VerificationLevel::HashVerified))
        );
        let bases = archive.list().unwrap().bases.into_iter();
        bases.map(|it| (it.name.clone(), read_back(&archive, &it).unwrap())).collect()
    }

    /// Checks that unneeded objects are deleted once all actors have finished and the grace period
    /// has ended.
    fn check_collects(&self) {
        let archive = self.after();
        for _ in 0..2 {
            self.prune(&archive, 1000, 0).unwrap();
        }
        assert_eq!(verdict(&archive, self.now()).unwrap().findings, [], "left over");
    }
}

/// Whether the error reports a missing object.
fn was_gone(error: &Error) -> bool {
    match error {
        Error::Store(fault) => fault.kind == rekindle_archive::StoreErrorKind::NotFound,
        Error::Missing { .. } | Error::LogMissing { .. } => true,
        _ => false,
    }
}

/// A copy of the original host's spool if `is_same`, otherwise the empty spool of a new host.
fn spool(given: &Given, is_same: bool) -> TempDir {
    let spool = a_spool();
    for found in std::fs::read_dir(given.spool.path()).unwrap().filter(|_| is_same) {
        let found = found.unwrap();
        std::fs::copy(found.path(), spool.path().join(found.file_name())).unwrap();
    }
    spool
}

/// Runs `check` for each seed. The seed is printed first, so that it precedes any failure.
fn every_order(name: &str, few: u64, check: impl Fn(u64)) {
    for seed in seeds(few) {
        println!("{name}: seed {seed}");
        check(seed);
    }
}

#[test]
fn seeded_two_writers() {
    let givens = [Given::new(0), Given::new(2)];
    every_order("two writers", 50, |seed| {
        let given = &givens[(seed % 2) as usize];
        let round = Round::new(given, seed / 2, 2, Pace::default());
        // The second one's member is ahead, or compacts at another pace.
        let mut ahead = given.keyspace.clone();
        if seed % 3 != 0 {
            ahead.write(&[("/ahead", false)], 10);
        }
        if seed % 5 == 0 {
            ahead.compact(ahead.revision - 2);
        }
        let spools = [spool(given, true), spool(given, seed % 7 != 0)];
        let (one, two) = std::thread::scope(|scope| {
            let other = scope.spawn(|| round.act(1, || round.save(1, spools[1].path(), &ahead)));
            let one = round.act(0, || round.save(0, spools[0].path(), &given.keyspace));
            (one, other.join().unwrap())
        });
        let points = round.check_sound();
        for (written, keyspace) in [(one.unwrap(), &given.keyspace), (two.unwrap(), &ahead)] {
            let found = points.iter().find(|(name, _)| *name == written.name).unwrap();
            assert!(found.1 == keyspace.pairs());
        }
        round.check_collects();
    });
}

/// Uses the real grace period, and a store that may take hours to respond.
#[test]
fn seeded_write_during_prune() {
    let given = Given::new(4);
    every_order("a writer with a pruner", 250, |seed| {
        let round = Round::new(&given, seed, 2, SLOW);
        let spool = spool(&given, seed.is_multiple_of(2));
        let written = std::thread::scope(|scope| {
            scope.spawn(|| round.act(1, || round.prune_often(1, GRACE_PERIOD_MS)));
            round.act(0, || {
                let mut keyspace = given.keyspace.clone();
                for _ in 0..3 {
                    match round.save(0, spool.path(), &keyspace) {
                        Ok(_) | Err(Error::TimeLimitExceeded) => {}
                        Err(error) => panic!("{error}"),
                    }
                    go_on(&mut keyspace);
                }
                round.save(0, spool.path(), &keyspace).ok().map(|it| (it, keyspace))
            })
        });
        let points = round.check_sound();
        if let Some((written, keyspace)) = written {
            let found = points.iter().find(|(name, _)| *name == written.name).unwrap();
            assert!(found.1 == keyspace.pairs());
        }
        round.check_collects();
    });
}

/// Without a grace period, a prune may delete objects that a base backup in progress needs. That
/// backup then does not appear. All other listed backups are complete.
#[test]
fn seeded_write_during_prune_without_grace() {
    let given = Given::new(3);
    every_order("a writer with a hasty pruner", 250, |seed| {
        let round = Round::new(&given, seed, 2, Pace::default());
        let spool = spool(&given, seed.is_multiple_of(2));
        let written = std::thread::scope(|scope| {
            scope.spawn(|| round.act(1, || round.prune_often(1, 0)));
            round.act(0, || round.save(0, spool.path(), &given.keyspace))
        });
        match written {
            Ok(written) => check_lost_later(&round, &written),
            Err(Error::Vanished { object }) => {
                let store = round.after().store().clone();
                let name = object.trim_start_matches("turns/");
                let gone = !store.list("timelines").unwrap().iter().any(|it| it.name == name);
                assert!(gone, "{name} is there");
                let points = round.check_sound();
                // If the prune deleted the older backups in favour of that one, none remains. The
                // grace period exists to prevent this.
                if !points.is_empty() {
                    round.check_collects();
                }
            }
            Err(error) => panic!("{error}"),
        }
    });
}

/// Checks that any object missing from a base backup was deleted after its writer's last check.
fn check_lost_later(round: &Round, written: &PublishedBase) {
    let log = round.turns.log();
    let looked = log.iter().rposition(|(actor, ..)| *actor == 0).unwrap();
    let archive = round.after();
    let verdict = verdict(&archive, round.now()).unwrap();
    for found in verdict.findings.iter().filter(|found| found.kind == FindingKind::Lost) {
        let removed = |it: &(usize, Op, String)| it.1 == Op::Remove && it.2 == found.object;
        let removed = |it: &_| removed(it) || found.is_gap;
        assert!(log[looked..].iter().any(removed), "{found:?}");
    }
    let lost = |level: Option<VerificationLevel>| level.is_none();
    let others = verdict.points.iter().filter(|point| point.entry.name != written.name);
    assert!(others.into_iter().all(|point| !lost(point.level)), "{verdict:?}");
}

/// A prune deletes base backups after two verifications have read them. While the verifications
/// store their results, and afterwards, none of these backups counts as lost.
#[test]
fn seeded_verifications_end_after_prune() {
    let given = Given::new(3);
    every_order("two verifications after a prune", 50, |seed| {
        let round = Round::new(&given, seed, 3, Pace::default());
        let found = verdict(&round.after(), round.now()).unwrap();
        assert_eq!(round.prune(&round.after(), 1, GRACE_PERIOD_MS).unwrap().bases, 2);
        let save = |actor: usize| {
            round.act(actor, || round.archive(actor)?.save_verdict(&found, round.now())).unwrap();
        };
        let lost = std::thread::scope(|scope| {
            scope.spawn(|| save(1));
            scope.spawn(|| save(2));
            round.act(0, || {
                let archive = round.archive(0).unwrap();
                (0..3).flat_map(|_| archive.known_lost_bases()).collect::<Vec<_>>()
            })
        });
        assert_eq!(round.after().known_lost_bases(), []);
        assert_eq!(lost, []);
        assert_eq!(round.after().verified().unwrap().len(), 1);
    });
}

/// A save during an erasure may reintroduce the records. A second erasure removes them, and every
/// base backup is complete at all times.
#[test]
fn seeded_write_during_erasure_and_prune() {
    let given = Given::new(3);
    let what = all_of("/key/2");
    every_order("a writer, one who forgets, a pruner", 150, |seed| {
        let round = Round::new(&given, seed, 3, SLOW);
        let spool = spool(&given, seed.is_multiple_of(2));
        std::thread::scope(|scope| {
            scope.spawn(|| {
                round.act(1, || {
                    let archive = round.archive(1).unwrap();
                    match forget(&archive, &what, &|| round.now()) {
                        Ok(_) | Err(Error::TimeLimitExceeded | Error::Vanished { .. }) => {}
                        Err(error) => assert!(was_gone(&error), "{error}"),
                    }
                });
            });
            scope.spawn(|| round.act(2, || round.prune_often(2, GRACE_PERIOD_MS)));
            round.act(0, || {
                let mut keyspace = given.keyspace.clone();
                for _ in 0..2 {
                    match round.save(0, spool.path(), &keyspace) {
                        Ok(_) | Err(Error::TimeLimitExceeded | Error::Vanished { .. }) => {}
                        Err(error) => assert!(was_gone(&error), "{error}"),
                    }
                    go_on(&mut keyspace);
                }
            });
        });
        round.check_sound();
        forget(&round.after(), &what, &|| round.now()).unwrap();
        let gone = |(_, value): &(Vec<u8>, Vec<u8>)| {
            !KeyValue::parse(value).unwrap().key.starts_with(&what.key)
        };
        assert!(round.check_sound().iter().all(|(_, pairs)| pairs.iter().all(gone)));
        round.check_collects();
    });
}

/// Two concurrent erasures, of the same or different keys, lose no restore point during a prune.
#[test]
fn seeded_two_erasures_during_prune() {
    let given = Given::new(2);
    let before = Round::new(&given, 0, 0, Pace::default()).check_sound();
    let (one, other) = (all_of("/key/2"), all_of("/key/4"));
    every_order("two who forget, a pruner", 150, |seed| {
        let whats = [&one, if seed.is_multiple_of(2) { &one } else { &other }];
        let round = Round::new(&given, seed, 3, SLOW);
        let erase = |actor: usize| {
            round.act(actor, || {
                let archive = round.archive(actor).unwrap();
                match forget(&archive, whats[actor], &|| round.now()) {
                    Ok(_) | Err(Error::TimeLimitExceeded | Error::Vanished { .. }) => {}
                    Err(error) => assert!(was_gone(&error), "{error}"),
                }
            });
        };
        let policy = RetentionPolicy { last: 1000, ..RetentionPolicy::default() };
        let prune = |archive: &Archive, grace| {
            let request = PruneRequest {
                policy: policy.clone(),
                max_deletions: 1000,
                grace_ms: grace,
                now: round.now(),
            };
            plan_prune(archive, &request)?.execute(archive)
        };
        std::thread::scope(|scope| {
            scope.spawn(|| erase(1));
            scope.spawn(|| {
                round.act(2, || {
                    for _ in 0..4 {
                        let done = prune(&round.archive(2).unwrap(), GRACE_PERIOD_MS);
                        assert!(done.as_ref().err().is_none_or(was_gone), "{done:?}");
                    }
                });
            });
            erase(0);
        });
        round.check_sound();
        for what in whats {
            forget(&round.after(), what, &|| round.now()).unwrap();
        }
        (0..2).for_each(|_| drop(prune(&round.after(), 0).unwrap()));
        let left = round.check_sound();
        assert_eq!(left.len(), before.len(), "each restore point, once");
        for ((_, pairs), (_, whole)) in left.iter().zip(&before) {
            let mut want = whole.clone();
            for what in whats {
                forget_in(&mut want, std::str::from_utf8(&what.key).unwrap());
            }
            assert!(*pairs == want);
        }
    });
}

/// A restore either returns all records or reports the missing object.
#[test]
fn seeded_restore_during_prune() {
    let given = Given::new(4);
    let want = Round::new(&given, 0, 0, Pace::default()).check_sound();
    every_order("a restore with a pruner", 50, |seed| {
        let round = Round::new(&given, seed, 2, Pace::default());
        std::thread::scope(|scope| {
            scope.spawn(|| round.act(1, || round.prune_often(1, 0)));
            round.act(0, || {
                let archive = round.archive(0).unwrap();
                let listing = archive.list().unwrap();
                assert!(listing.unreadable.is_empty(), "{:?}", listing.unreadable);
                for entry in &listing.bases {
                    match read_back(&archive, entry) {
                        Ok(pairs) => assert!(want.contains(&(entry.name.clone(), pairs))),
                        Err(error) => assert!(was_gone(&error), "{error}"),
                    }
                }
            });
        });
        round.check_sound();
    });
}

/// Objects that are pruned during a verification are not reported as lost.
#[test]
fn seeded_verification_during_prune() {
    let given = Given::new(4);
    every_order("a verification with a pruner", 100, |seed| {
        let round = Round::new(&given, seed, 2, Pace::default());
        std::thread::scope(|scope| {
            scope.spawn(|| round.act(1, || round.prune_often(1, 0)));
            round.act(0, || {
                let found = verdict(&round.archive(0).unwrap(), round.now()).unwrap();
                assert!(!found.has(FindingKind::Lost), "{:?}", found.findings);
                assert!(
                    found
                        .points
                        .iter()
                        .all(|point| point.level == Some(VerificationLevel::HashVerified))
                );
                assert!(!found.points.is_empty());
            });
        });
    });
}

/// Each base backup is either copied completely or reported as skipped.
#[test]
fn seeded_copy_during_source_prune() {
    let given = Given::new(4);
    every_order("a copy with a pruner", 50, |seed| {
        let round = Round::new(&given, seed, 2, Pace::default());
        let to = Arc::new(InMemory::new());
        let done = std::thread::scope(|scope| {
            scope.spawn(|| round.act(1, || round.prune_often(1, 0)));
            round.act(0, || -> Result<_, Error> {
                let from = round.archive(0)?;
                let to = from.open_or_init_copy(Store::from_backend(to.clone(), "to").unwrap())?;
                copy(&from, to.store(), round.now())
            })
        });
        assert!(done.as_ref().err().is_none_or(was_gone), "{done:?}");
        // A prune of the source during a copy is not reported as corruption.
        let left = done.iter().flat_map(|done| &done.skipped);
        assert!(left.clone().all(|left| left.is_expected), "{:?}", left.collect::<Vec<_>>());
        round.check_sound();
        let copied = Round { turns: round.turns.clone(), objects: to };
        let points = copied.check_sound();
        let newest = round.check_sound().pop().unwrap();
        assert!(points.contains(&newest) || done.is_err_and(|error| was_gone(&error)));
    });
}

/// The destination may prune copied objects before the base backups that need them arrive. Those
/// backups are then withdrawn.
#[test]
fn seeded_copy_during_destination_prune() {
    let given = Given::new(3);
    let from = Round::new(&given, 0, 0, Pace::default()).after();
    every_order("a copy to a pruner", 50, |seed| {
        let to = Arc::new(InMemory::new());
        from.open_or_init_copy(Store::from_backend(to.clone(), "to").unwrap()).unwrap();
        let round = Round { turns: Turns::new(seed, 2, Pace::default()), objects: to };
        let done = std::thread::scope(|scope| {
            scope.spawn(|| round.act(1, || round.prune_often(1, 0)));
            round.act(0, || copy(&from, round.archive(0).unwrap().store(), round.now()))
        });
        done.unwrap();
        let log = round.turns.log();
        let looked = log.iter().rposition(|(actor, ..)| *actor == 0).unwrap();
        if log[looked..].iter().all(|(_, op, _)| *op != Op::Remove) {
            round.check_sound();
        }
    });
}

fn copy(from: &Archive, to: &Store, now: Moment) -> Result<TransferSummary, Error> {
    let request = VerifyRequest { level: VerificationLevel::Read, only: None, now };
    let transfer = Transfer::copy(from, to, &request)?;
    let progress = VerifyProgress { done: &AtomicU64::new(0), stop: &AtomicBool::new(false) };
    transfer.run(progress)
}

/// A turn to write the log, as its writer saw it.
struct LogTurn {
    actor: usize,
    /// The last revision of the log that the writer found after its claim. `None` until it has
    /// listed the log.
    found: Option<i64>,
    /// The first and last revision of each segment that was acknowledged to the writer.
    told: Vec<(i64, i64)>,
}

impl Round {
    /// Captures a cluster into the log with at most two claims, and merges segments along the way.
    fn follow(&self, actor: usize, keyspace: &Keyspace, turns: &Mutex<Vec<LogTurn>>) {
        let (archive, spool) = (self.archive(actor).unwrap(), a_spool());
        let mut journal = Journal::open(spool.path(), 1 << 20).unwrap();
        for _ in 0..2 {
            match self.follow_once(&archive, (actor, keyspace), &mut journal, turns) {
                Ok(()) => return,
                Err(Error::WriterSuperseded { .. }) => {}
                Err(error) => panic!("{error}"),
            }
        }
    }

    fn follow_once(
        &self,
        archive: &Archive,
        (actor, keyspace): (usize, &Keyspace),
        journal: &mut Journal,
        turns: &Mutex<Vec<LogTurn>>,
    ) -> Result<(), Error> {
        let timeline = archive.log_end(CLUSTER)?.unwrap().timeline;
        let id = ObjectId([actor as u8; 16]);
        let mut writer = archive.claim(timeline, id, "a host", self.now())?;
        let number = {
            let mut turns = turns.lock();
            turns.push(LogTurn { actor, found: None, told: Vec::new() });
            turns.len() - 1
        };
        let found = archive.log_end(CLUSTER)?.unwrap().last.get();
        turns.lock()[number].found = Some(found);
        let mut merging = MergeScheduler::default();
        merging.load_unmerged(&writer.merger(), &journal.view(timeline, revision(found)))?;
        for first in (found + 1..=keyspace.revision).step_by(2) {
            let last = keyspace.revision.min(first + 1);
            journal.add(&cut_at(keyspace, first, last, |_| self.now()))?;
            let kept = journal.newest().unwrap().clone();
            let written = writer.append(&kept.read()?, self.now())?;
            turns.lock()[number].told.push((first, last));
            merging.record_segment(kept, written);
            while let Some(merge) = merging.next_due(self.now()) {
                let merged = writer.merger().merge(&merge, || self.now());
                merging.record_result(&merge, merged, self.now());
            }
        }
        Ok(())
    }
}

/// Two captures merge segments while a prune runs. Either may be frozen at any operation while the
/// other takes over. The second may see a different history from some revision on. That fork must
/// be reported, and the two histories never confused.
#[test]
fn seeded_two_captures_during_prune() {
    let given = Given::new(2);
    let mut common = given.keyspace.clone();
    (0..8).for_each(|_| common.write(&[("/key/1", false), ("/lease", false)], 40));
    let on = |len| {
        let mut keyspace = common.clone();
        (0..12).for_each(|_| keyspace.write(&[("/key/2", false)], len));
        keyspace
    };
    let (one, same, other) = (on(40), on(40), on(41));
    every_order("two who follow a cluster, a pruner", 250, |seed| {
        let is_forked = seed % 5 == 4;
        let seen = [&one, if is_forked { &other } else { &same }];
        let round = Round::new(&given, seed, 3, FROZEN);
        let turns = Mutex::new(Vec::new());
        std::thread::scope(|scope| {
            scope.spawn(|| round.act(1, || round.follow(1, seen[1], &turns)));
            scope.spawn(|| round.act(2, || round.prune_often(2, GRACE_PERIOD_MS)));
            round.act(0, || round.follow(0, seen[0], &turns));
        });
        let turns = turns.into_inner();
        check_told_before(&turns);
        let archive = round.after();
        let entry = archive.list().unwrap().bases.pop().unwrap();
        for turn in &turns {
            let Some((first, _)) = turn.told.first() else { continue };
            let (_, last) = turn.told.last().unwrap();
            match read_up_to(&archive, &entry, *last) {
                Ok(pairs) => {
                    let mut want = seen[turn.actor].clone();
                    want.records.retain(|(number, ..), _| (first..=last).contains(&number));
                    let want = want.pairs();
                    assert!(pairs.ends_with(&want), "{first} to {last} of {}", turn.actor);
                }
                Err(Error::Forked { .. }) if is_forked => {}
                Err(error) => panic!("{first} to {last}: {error}"),
            }
        }
        if !is_forked {
            round.check_sound();
            round.check_collects();
        }
    });
}

/// Checks that each writer found all segments that were acknowledged to earlier writers.
fn check_told_before(turns: &[LogTurn]) {
    for (number, turn) in turns.iter().enumerate() {
        let Some((_, told)) = turn.told.last() else { continue };
        for later in turns[number + 1..].iter().filter_map(|later| later.found) {
            assert!(*told <= later, "{told} was called written, and {later} was the last one");
        }
    }
}

/// A host that has not saved for days builds on its last base backup. The log after it is marked
/// for deletion, because another host saved a full backup. The new backup must not depend on
/// objects that are being deleted.
#[test]
fn seeded_stalled_writer_during_prune() {
    let mut given = Given::new(1);
    {
        let objects = Arc::new(given.objects.fork());
        let archive =
            Archive::open(Store::from_backend(objects.clone(), "given").unwrap()).unwrap();
        let at = AtomicU64::new(1_780_000_100_000);
        let now = || Moment(at.fetch_add(1000, std::sync::atomic::Ordering::Relaxed).cast_signed());
        let facts = archive.list().unwrap().bases.remove(0).header.facts;
        let mut writer = archive.claim(facts.timeline, ObjectId([7; 16]), "there", now()).unwrap();
        let from = facts.last.get() + 1;
        let cut = cut_at(&given.keyspace, from, given.keyspace.revision, |_| now());
        writer.append(&cut, now()).unwrap();
        prepare(&archive, &given.keyspace, None, &now, |it| it.publish(now())).unwrap();
        given.keyspace.write(&[("/key/1", false)], 40);
        given.objects = objects.fork();
    }
    every_order("a writer that was away", 100, |seed| {
        let round = Round::new(&given, seed, 2, SLOW);
        let spool = spool(&given, true);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                round.act(1, || {
                    for _ in 0..6 {
                        let done = round.prune(&round.archive(1).unwrap(), 1000, GRACE_PERIOD_MS);
                        assert!(done.as_ref().err().is_none_or(was_gone), "{done:?}");
                    }
                });
            });
            round.act(0, || {
                // Start the save at a varying point in the grace period.
                (0..seed % 60).for_each(|_| drop(round.archive(0).unwrap()));
                let saved = round.save(0, spool.path(), &given.keyspace);
                match saved {
                    Ok(_) | Err(Error::TimeLimitExceeded) => {}
                    Err(error) => assert!(was_gone(&error), "{error}"),
                }
            });
        });
        round.check_sound();
    });
}
