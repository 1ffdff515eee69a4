//! Injects an I/O error, a kill and a power loss at each disk operation of a restore.
//!
//! These invariants hold after every fault:
//!
//! - The old data directory still exists, complete, at some path.
//! - etcd's data path holds the old directory, the new one, or nothing that etcd can start on.
//! - `resume` and `roll_back` can each end the interrupted restore.

use rekindle_bolt::{BulkWriter, Db, Layout};
use rekindle_datadir::{
    Disk, Ended, Error, Job, NewSnapshot, Place, Progress, Restored, Target, check_target, restore,
    resume, roll_back,
};
use rekindle_etcd::restore::{BumpRequest, LeaseAction, Plan, Request, SourceFacts, plan};
use rekindle_etcd::wal::{Chain, SegmentReader};
use rekindle_etcd::{Backend, InitialCluster, KeyCount, KeyValue, RecordKey, Revision, snap};
use rekindle_os::gentle::DiskUse;
use rekindle_testkit::sim_disk::SimDisk;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// Consecutive timestamps, in the format used in directory names.
const T1: &str = "20261120T100001Z";
const T2: &str = "20261120T100002Z";
const T3: &str = "20261120T100003Z";

const DATA: &str = "/var/lib/etcd";
const WAL: &str = "/wal/etcd";
const SEEDS: u64 = 6;

/// Builds a database with a few records.
fn source_database() -> Vec<u8> {
    let layout = Layout::new(4096, 4096).unwrap();
    let mut bucket = BulkWriter::new(Vec::new(), layout).unwrap().bucket(b"key").unwrap();
    for revision in 2..40 {
        let key = RecordKey::first_of(Revision::new(revision).unwrap());
        let kv = KeyValue {
            key: format!("k{revision}").as_bytes(),
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            value: &[7; 300],
            lease: 0,
        }
        .to_bytes();
        bucket.put(&key.to_bytes(), &kv).unwrap();
    }
    let finished = bucket.finish().unwrap().finish().unwrap();
    let mut bytes = finished.out;
    bytes[..finished.metas.len()].copy_from_slice(&finished.metas);
    bytes
}

/// The paths below a directory. Each file has its contents, and each directory has `None`.
type Tree = BTreeMap<String, Option<Vec<u8>>>;

/// A data directory layout on a simulated disk, and the restore to run on it.
#[derive(Clone)]
struct Scenario {
    disk: SimDisk,
    place: Place,
    /// The trees that must never be lost, with their initial paths.
    old: Vec<(PathBuf, Tree)>,
    source: Vec<u8>,
    plan: Plan,
}

impl Scenario {
    fn new(disk: SimDisk, wal: Option<&str>, mounts: &[&str]) -> Self {
        let source = source_database();
        let cluster = InitialCluster::parse("m=http://h:1").unwrap().with_token("t").unwrap();
        let facts = Backend::open(&source).unwrap().facts().unwrap();
        let highest = facts.revision();
        let facts = SourceFacts { facts: &facts, highest };
        let request = Request { cluster, bump: BumpRequest::Never, leases: LeaseAction::Restore };
        let plan = plan(&facts, &request).unwrap();
        let mounts: Vec<_> = mounts.iter().map(PathBuf::from).collect();
        let place = Place::new(Path::new(DATA), wal.map(Path::new), &mounts);
        Self { disk, place, old: Vec::new(), source, plan }
    }

    /// Adds the data of an existing member.
    fn with_old(mut self) -> Self {
        let data = Path::new(DATA);
        self.disk.put(&data.join("member/snap/db"), b"the old database");
        self.disk.put(&data.join("member/snap/0001.snap"), b"the old snapshot");
        let wal = self.place.wal.as_ref().map(|wal| wal.wal_dir.clone());
        let wal = wal.unwrap_or_else(|| data.join("member/wal"));
        self.disk.put(&wal.join("0000000000000000-0000000000000000.wal"), b"the old log");
        self.disk.put(&wal.join("0000000000000001-0000000000000009.wal"), b"the newer log");
        let swapped = self.place.swapped().to_owned();
        self.old.push((swapped.clone(), self.disk.tree(&swapped)));
        if self.place.wal.is_some() {
            self.old.push((wal.clone(), self.disk.tree(&wal)));
        }
        self
    }

    fn run(&self) -> Result<Restored, Error> {
        self.run_at(T1)
    }

    fn run_at(&self, time: &str) -> Result<Restored, Error> {
        let db = Db::open(&self.source).unwrap();
        let member = self.plan.cluster.members[0].clone();
        let targets = [Target { member, place: self.place.clone() }];
        let layout = Layout::new(4096, 16384).unwrap();
        let job =
            Job { plan: &self.plan, layout, disk_use: DiskUse::Full, targets: &targets, time };
        restore(&self.disk, (&db).into(), &job, &Progress::default(), || Ok(()))
    }

    fn on(&self, disk: SimDisk) -> Self {
        Self { disk, ..self.clone() }
    }

    fn has(&self, path: &Path, tree: &Tree) -> bool {
        let found = self.disk.tree(path);
        // A WAL directory that is a mount point also contains the files that were moved aside.
        tree.iter().all(|(name, bytes)| found.get(name) == Some(bytes))
    }

    fn is_old(&self) -> bool {
        !self.old.is_empty() && self.old.iter().all(|(path, tree)| self.has(path, tree))
    }

    fn is_absent(&self) -> bool {
        self.disk.tree(self.place.swapped()).is_empty()
    }

    /// Whether a file is at the path where etcd requires a directory.
    fn is_blocked(&self) -> bool {
        self.disk.tree(self.place.swapped()).get("").is_some_and(Option::is_some)
    }

    /// Whether all files of the restored member exist and are valid.
    fn is_new(&self) -> bool {
        let data = self.disk.tree(Path::new(DATA));
        let wal = match &self.place.wal {
            Some(wal) => self.disk.tree(&wal.wal_dir),
            None => self.disk.tree(&Path::new(DATA).join("member/wal")),
        };
        let Some(Some(db)) = data.get("/member/snap/db") else { return false };
        let is_valid = Backend::open(db).is_ok_and(|backend| {
            backend
                .status(KeyCount::Computed)
                .is_ok_and(|status| status.is_sound() && status.records == 38)
        });
        let logs: Vec<_> = wal
            .iter()
            .filter(|(name, _)| name.ends_with(".wal") && name.matches('/').count() == 1)
            .collect();
        let [(_, Some(log))] = logs.as_slice() else { return false };
        let mut reader = SegmentReader::new(log.as_slice(), "w", Chain::start());
        let mut records = 0;
        while let Ok(Some(_)) = reader.next_record() {
            records += 1;
        }
        let is_snap = |name: &str| name.starts_with("/member/") && name.ends_with(".snap");
        let snap = data.iter().find(|(name, _)| is_snap(name));
        let snap = snap.and_then(|(_, bytes)| bytes.as_ref());
        is_valid && records == 5 && snap.is_some_and(|bytes| snap::decode(bytes).is_ok())
    }

    /// Whether each old tree is complete, at its initial path or at a path that it is moved to.
    fn old_is_preserved(&self) -> bool {
        self.old.iter().all(|(path, tree)| {
            let name = path.to_str().unwrap();
            let places = ["", ".before-20261120T100001Z", ".blocked", "/before-20261120T100001Z"];
            places.iter().any(|suffix| self.has(Path::new(&format!("{name}{suffix}")), tree))
                || self.is_partly_moved(path, tree)
        })
    }

    /// Whether each file of `tree` is at `path` or in its `before-` subdirectory. A WAL on a mount
    /// point is moved aside one file at a time.
    fn is_partly_moved(&self, path: &Path, tree: &Tree) -> bool {
        let (here, aside) =
            (self.disk.tree(path), self.disk.tree(&path.join("before-20261120T100001Z")));
        let is_file = |entry: &(&String, &Option<Vec<u8>>)| entry.1.is_some();
        tree.iter()
            .filter(is_file)
            .all(|(name, bytes)| here.get(name) == Some(bytes) || aside.get(name) == Some(bytes))
    }

    fn check_invariants(&self, context: &str) {
        assert!(self.old_is_preserved(), "{context}: no complete copy of the old directory exists");
        let states = [self.is_old(), self.is_new(), self.is_blocked(), self.is_absent()];
        assert!(states.contains(&true), "{context}: etcd could start on {:?}", self.names());
        if self.is_new() {
            assert!(!self.is_old(), "{context}");
        }
    }

    /// Checks that no `.blocked` marker remains after a restore was resumed or rolled back.
    fn check_no_marker_remains(&self, context: &str) {
        let names = self.names();
        let left = names.iter().find(|name| name.contains(".blocked"));
        assert_eq!(left, None, "{context}: {names:?}");
    }

    fn names(&self) -> Vec<String> {
        self.disk.tree(Path::new("/")).into_keys().collect()
    }

    /// Checks that a resume, a rollback and a repeated restore each handle the interrupted state.
    fn check_recovery_paths(&self, context: &str) {
        self.check_invariants(context);
        let had_old = !self.old.is_empty();

        let scenario = self.on(self.disk.after_kill());
        match resume(&scenario.disk, &scenario.place) {
            Ok(ended) => {
                assert_eq!(ended, Ended::Completed, "{context}");
                assert!(scenario.is_new(), "{context}: resumed to {:?}", scenario.names());
            }
            Err(Error::NothingTo { .. }) => {
                let is_consistent = scenario.is_new()
                    || if had_old { scenario.is_old() } else { scenario.is_absent() };
                assert!(is_consistent, "{context}: nothing to resume, but {:?}", scenario.names());
            }
            Err(error) => panic!("{context}: resume: {error}"),
        }
        scenario.check_no_marker_remains(context);
        scenario.check_invariants(context);

        let scenario = self.on(self.disk.after_kill());
        match roll_back(&scenario.disk, &scenario.place, T2) {
            Ok(_) | Err(Error::NothingTo { .. }) if had_old => {
                assert!(scenario.is_old(), "{context}: rolled back to {:?}", scenario.names());
            }
            Ok(_) => assert!(scenario.is_absent(), "{context}: {:?}", scenario.names()),
            Err(Error::NothingTo { .. }) => {}
            Err(error) => panic!("{context}: roll back: {error}"),
        }
        scenario.check_no_marker_remains(context);

        // Repeating the restore either succeeds or reports the unfinished restore.
        let scenario = self.on(self.disk.after_kill());
        match scenario.run_at(T3) {
            Ok(_) => {
                assert!(scenario.is_new(), "{context}: restored again to {:?}", scenario.names());
            }
            Err(Error::Unfinished { .. }) => {
                assert!(check_target(&scenario.disk, &scenario.place).is_err(), "{context}");
            }
            Err(error) => panic!("{context}: repeated restore: {error}"),
        }
    }
}

/// Runs a restore with a fault at operation 0, 1, 2 and so on, until it completes without a fault.
fn every_operation(
    name: &str,
    scenario: &Scenario,
    check: impl Fn(&Scenario, &str, u64, Result<Restored, Error>),
    inject_fault: impl Fn(&SimDisk, u64),
) {
    for at in 0.. {
        let scenario = scenario.on(scenario.disk.after_kill());
        inject_fault(&scenario.disk, at);
        let result = scenario.run();
        if at >= scenario.disk.operations() {
            assert!(result.is_ok() && scenario.is_new(), "{name}: without a fault");
            assert!(at > 50, "{name}: only {at} operations");
            return;
        }
        check(&scenario, &format!("{name}, operation {at}"), at, result);
    }
}

fn check_all(name: &str, scenario: &Scenario) {
    every_operation(
        &format!("{name}, failing"),
        scenario,
        |scenario, context, _, result| {
            let scenario = scenario.on(scenario.disk.after_kill());
            match result {
                // A failed cleanup or undo is allowed, if `check_recovery_paths` passes.
                Ok(_) | Err(Error::Stuck { .. }) => {}
                Err(_) if scenario.old.is_empty() => {}
                Err(error) => assert!(
                    scenario.is_old() || scenario.is_new(),
                    "{context}: {error}, and then {:?}",
                    scenario.names()
                ),
            }
            scenario.check_recovery_paths(context);
        },
        SimDisk::fail_at,
    );
    every_operation(
        &format!("{name}, killed"),
        scenario,
        |scenario, context, _, result| {
            assert!(result.is_err(), "{context}");
            scenario.on(scenario.disk.after_kill()).check_recovery_paths(context);
        },
        SimDisk::cut_power_at,
    );
    every_operation(
        &format!("{name}, power cut"),
        scenario,
        |scenario, context, at, _| {
            for seed in (0..SEEDS).map(|seed| if seed < 2 { seed } else { at * SEEDS + seed }) {
                let after = scenario.on(scenario.disk.after_power_cut(seed));
                after.check_recovery_paths(&format!("{context}, seed {seed}"));
            }
        },
        SimDisk::cut_power_at,
    );
}

#[test]
fn restore_over_an_existing_member() {
    check_all("old", &Scenario::new(SimDisk::new(), None, &[]).with_old());
}

#[test]
fn restore_into_a_new_directory() {
    let scenario = Scenario::new(SimDisk::new(), None, &[]);
    scenario.disk.put(Path::new("/var/lib/other"), b"");
    check_all("new", &scenario);
}

#[test]
fn restore_with_a_separate_wal_directory() {
    check_all("log", &Scenario::new(SimDisk::new(), Some(WAL), &[]).with_old());
}

#[test]
fn restore_on_mount_points() {
    let scenario = Scenario::new(SimDisk::new(), Some(WAL), &[DATA, WAL]).with_old();
    check_all("mounts", &scenario);
}

/// A file that an etcd distribution stores next to `member`.
const SIBLING_FILE: &str = "/var/lib/etcd/name";

#[test]
fn restore_next_to_other_files() {
    let mut scenario = Scenario::new(SimDisk::new(), None, &[]);
    scenario.disk.put(Path::new(SIBLING_FILE), b"node-a");
    scenario.place = scenario.place.for_restore(&scenario.disk).unwrap();
    assert_eq!(scenario.place.swapped(), Path::new(DATA).join("member"));
    let scenario = scenario.with_old();
    let check = |scenario: &Scenario, context: &str, at, _| {
        let scenario = scenario.on(scenario.disk.after_power_cut(at));
        let found =
            Place::new(Path::new(DATA), None, &[]).for_last_restore(&scenario.disk).unwrap();
        assert_eq!(found, scenario.place, "{context}");
        assert!(scenario.disk.read(Path::new(SIBLING_FILE)).unwrap().is_some(), "{context}");
        scenario.check_recovery_paths(context);
    };
    every_operation("other files", &scenario, check, SimDisk::cut_power_at);
}

#[test]
fn a_rollback_keeps_files_that_appeared_after_the_restore() {
    let scenario = Scenario::new(SimDisk::new(), None, &[]).with_old();
    scenario.run().unwrap();
    scenario.disk.put(Path::new(SIBLING_FILE), b"node-a");
    let place = scenario.place.for_last_restore(&scenario.disk).unwrap();
    roll_back(&scenario.disk, &place, T2).unwrap();
    assert!(scenario.is_old(), "{:?}", scenario.names());
    assert!(scenario.disk.read(Path::new(SIBLING_FILE)).unwrap().is_some());
    assert_eq!(scenario.disk.list(Path::new("/var/lib")).unwrap(), ["etcd"]);
}

/// Release 474910f moved the entire data directory aside, even if it contained other files. Such
/// a restore can still be rolled back.
#[test]
fn a_rollback_moves_back_an_entire_directory_with_other_files() {
    let scenario = Scenario::new(SimDisk::new(), None, &[]);
    scenario.disk.put(Path::new(SIBLING_FILE), b"node-a");
    let scenario = scenario.with_old();
    scenario.run().unwrap();
    scenario.disk.put(&Path::new(DATA).join("config"), b"");
    let place = scenario.place.for_last_restore(&scenario.disk).unwrap();
    roll_back(&scenario.disk, &place, T2).unwrap();
    assert!(scenario.is_old(), "{:?}", scenario.names());
}

#[test]
fn restore_without_atomic_exchange() {
    let disk = SimDisk::new().without_exchange();
    check_all("no exchange", &Scenario::new(disk, Some(WAL), &[]).with_old());
}

#[test]
fn a_running_etcd_is_refused() {
    let scenario = Scenario::new(SimDisk::new(), None, &[]).with_old();
    scenario.disk.lock(&Path::new(DATA).join("member/snap/db"));
    assert!(matches!(scenario.run(), Err(Error::InUse { .. })));
    assert!(scenario.is_old());
    assert_eq!(scenario.disk.list(Path::new("/var/lib")).unwrap(), ["etcd"]);
}

#[test]
fn an_etcd_that_starts_during_the_restore_keeps_its_directory() {
    let scenario = Scenario::new(SimDisk::new(), None, &[]).with_old();
    let db = Db::open(&scenario.source).unwrap();
    let member = scenario.plan.cluster.members[0].clone();
    let targets = [Target { member, place: scenario.place.clone() }];
    let layout = Layout::new(4096, 4096).unwrap();
    let job =
        Job { plan: &scenario.plan, layout, disk_use: DiskUse::Full, targets: &targets, time: T1 };
    let start_etcd = || {
        scenario.disk.lock(&Path::new(DATA).join("member/snap/db"));
        Ok(())
    };
    let result =
        restore::<_, Error>(&scenario.disk, (&db).into(), &job, &Progress::default(), start_etcd);
    assert!(matches!(result, Err(Error::InUse { .. })), "{result:?}");
    assert!(scenario.is_old(), "{:?}", scenario.names());
    assert_eq!(scenario.disk.list(Path::new("/var/lib")).unwrap(), ["etcd"]);
}

#[test]
fn a_finished_restore_can_be_rolled_back_once() {
    for (wal, mounts) in [(None, &[] as &[&str]), (Some(WAL), &[]), (Some(WAL), &[DATA, WAL])] {
        let scenario = Scenario::new(SimDisk::new(), wal, mounts).with_old();
        let restored = scenario.run().unwrap();
        assert_eq!(restored.set_aside, [Some(scenario.place.before(T1))]);
        assert!(scenario.is_new());
        let ended = roll_back(&scenario.disk, &scenario.place, T2).unwrap();
        assert_eq!(ended, Ended::RolledBack { undone: scenario.place.undone(T2) });
        assert!(scenario.is_old(), "{:?}", scenario.names());
        assert!(matches!(
            roll_back(&scenario.disk, &scenario.place, T3),
            Err(Error::NothingTo { .. })
        ));
        assert!(scenario.is_old());
    }
}

/// If a restore into a new directory is killed when only its journal is left, there is nothing to
/// roll back. The journal still blocks the next restore, so the error must suggest `--resume`.
#[test]
fn a_rollback_that_leaves_a_restore_unfinished_suggests_resume() {
    let refusals = Cell::new(0);
    let check = |scenario: &Scenario, context: &str, _, _| {
        let scenario = scenario.on(scenario.disk.after_kill());
        let ended = roll_back(&scenario.disk, &scenario.place, T2);
        if check_target(&scenario.disk, &scenario.place).is_err() {
            let message = ended.expect_err(context).to_string();
            assert!(message.contains("restore --resume"), "{context}: {message}");
            assert_eq!(
                resume(&scenario.disk, &scenario.place).unwrap(),
                Ended::Completed,
                "{context}"
            );
            assert!(
                scenario.is_new() && check_target(&scenario.disk, &scenario.place).is_ok(),
                "{context}"
            );
            refusals.set(refusals.get() + 1);
        }
    };
    let scenario = Scenario::new(SimDisk::new(), None, &[]);
    every_operation("a first restore", &scenario, check, SimDisk::cut_power_at);
    assert!(refusals.get() > 0, "no kill left only the journal");
}

#[test]
fn a_restore_keeps_files_that_it_did_not_create() {
    let scenario = Scenario::new(SimDisk::new(), None, &[]).with_old();
    scenario.disk.put(Path::new("/var/lib/etcd.part/mine"), b"precious");
    assert!(matches!(scenario.run(), Err(Error::InTheWay { .. })));
    assert!(scenario.is_old());
    assert!(scenario.disk.tree(Path::new("/var/lib/etcd.part")).contains_key("/mine"));

    let scenario = Scenario::new(SimDisk::new(), None, &[]).with_old();
    scenario.disk.put(Path::new("/var/lib/etcd.blocked"), b"precious");
    assert!(scenario.run().is_err());
    assert!(scenario.is_old());
    assert_eq!(
        scenario.disk.read(Path::new("/var/lib/etcd.blocked")).unwrap().unwrap(),
        b"precious"
    );
}

#[test]
fn an_invalid_source_changes_nothing() {
    let scenario = Scenario::new(SimDisk::new(), None, &[]).with_old();
    let db = Db::open(&scenario.source).unwrap();
    let member = scenario.plan.cluster.members[0].clone();
    let targets = [Target { member, place: scenario.place.clone() }];
    let layout = Layout::new(4096, 4096).unwrap();
    let job =
        Job { plan: &scenario.plan, layout, disk_use: DiskUse::Full, targets: &targets, time: T1 };
    let bad = || Err(Error::Interrupted);
    assert!(restore(&scenario.disk, (&db).into(), &job, &Progress::default(), bad).is_err());
    assert!(scenario.is_old());
    assert_eq!(scenario.disk.list(Path::new("/var/lib")).unwrap(), ["etcd"]);
}

/// Saves a snapshot as `rekindle save` does, replacing any older one.
fn save(disk: &SimDisk) -> Result<(), Error> {
    let mut snapshot = NewSnapshot::create(disk, Path::new("/backup/deep/snap.db"))?;
    snapshot.write(&[b"the ", b"new "])?;
    snapshot.write(&[b"snapshot"])?;
    snapshot.publish()
}

/// Returns the contents of the file at the snapshot's path.
fn saved(disk: &SimDisk) -> Option<Vec<u8>> {
    disk.tree(Path::new("/backup/deep")).remove("/snap.db").flatten()
}

#[test]
fn saving_a_snapshot_is_atomic() {
    for old in [None, Some(b"the old snapshot".to_vec())] {
        let fresh = SimDisk::new();
        if let Some(old) = &old {
            fresh.put(Path::new("/backup/deep/snap.db"), old);
        }
        let is_old_or_new = |disk: &SimDisk| {
            let found = saved(disk);
            found == old || found.as_deref() == Some(b"the new snapshot")
        };
        for at in 0.. {
            let disk = fresh.after_kill();
            disk.fail_at(at);
            let result = save(&disk);
            if at >= disk.operations() {
                assert!(result.is_ok() && at > 10, "{result:?} after {at} operations");
                assert_eq!(saved(&disk.after_power_cut(0)).unwrap(), b"the new snapshot");
                break;
            }
            assert!(is_old_or_new(&disk), "failed at {at}");

            let disk = fresh.after_kill();
            disk.cut_power_at(at);
            let _ = save(&disk);
            for seed in 0..SEEDS * 2 {
                let after = disk.after_power_cut(seed);
                assert!(is_old_or_new(&after), "cut at {at}, seed {seed}: {:?}", saved(&after));
                save(&after).unwrap();
                assert_eq!(saved(&after).unwrap(), b"the new snapshot");
            }
        }
    }
}

#[test]
fn a_failed_save_leaves_no_partial_file() {
    let disk = SimDisk::new();
    disk.put(Path::new("/backup/other"), b"");
    let mut snapshot = NewSnapshot::create(&disk, Path::new("/backup/snap.db")).unwrap();
    snapshot.write(&[b"half"]).unwrap();
    drop(snapshot);
    assert_eq!(disk.list(Path::new("/backup")).unwrap(), ["other"]);
    disk.put(Path::new("/backup/snap.db/x"), b"");
    let refused = NewSnapshot::create(&disk, Path::new("/backup/snap.db")).unwrap_err();
    assert!(matches!(refused, Error::NotAFile { .. }), "{refused}");
}
