//! Injects an I/O error and a power loss at each disk operation of a fence.
//!
//! These invariants hold after every fault:
//!
//! - The old data still exists, complete, at some path.
//! - etcd's data path holds the old data, the new data, or a file.
//! - Repeating the remaining steps reaches the intended state.

use rekindle_datadir::{Error, Fence, Fenced, ORIGIN_FILE, Place, RealDisk, fence_at};
use rekindle_testkit::sim_disk::SimDisk;
use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};

const DATA: &str = "/var/lib/etcd";
const WAL: &str = "/wal/etcd";
const LOG: &str = "0000000000000000-0000000000000000.wal";
const ID: &str = "r1";
const SEEDS: u64 = 6;

type Tree = BTreeMap<String, Option<Vec<u8>>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Put,
    Stage,
    Open,
    OpenEmpty,
    Undo,
}
use Step::{Open, OpenEmpty, Put, Stage, Undo};

#[derive(Clone)]
struct Scenario {
    disk: SimDisk,
    place: Place,
    old: Vec<(PathBuf, Tree)>,
}

impl Scenario {
    fn new(disk: SimDisk, wal: Option<&str>, mounts: &[&str]) -> Self {
        let mounts: Vec<_> = mounts.iter().map(PathBuf::from).collect();
        let place = Place::new(Path::new(DATA), wal.map(Path::new), &mounts);
        let log = wal.map_or(format!("{DATA}/member/wal"), str::to_owned);
        disk.put(&Path::new(DATA).join("member/snap/db"), b"the old database");
        disk.put(&Path::new(&log).join(LOG), b"the old log");
        let old = |path: &Path| (path.to_owned(), disk.tree(path));
        let mut trees = vec![old(place.swapped())];
        trees.extend(wal.map(|wal| old(Path::new(wal))));
        Self { old: trees, disk, place }
    }

    fn fence(&self) -> Fence<'_> {
        Fence::new(&self.place, ID).unwrap()
    }

    /// Writes the files that a restore would stage.
    fn stage(&self) -> Result<(), Error> {
        let data = self.fence().staged_data_dir();
        if self.fence().state(&self.disk)? == Fenced::Yes {
            let log = self.fence().staged_wal_dir().unwrap_or(data.join("member/wal"));
            self.disk.put(&data.join("member/snap/db"), b"the new database");
            self.disk.put(&log.join(LOG), b"the new log");
        }
        Ok(())
    }

    /// Runs the steps in order. On failure, returns the index of the failed step and its error.
    fn run(&self, steps: &[Step]) -> Result<(), (usize, Error)> {
        let fence = self.fence();
        let run = |step: &Step| match step {
            Put => fence.put(&self.disk, "why"),
            Stage => self.stage(),
            Open => fence.open(&self.disk),
            OpenEmpty => fence.open_empty(&self.disk),
            Undo => fence.undo(&self.disk),
        };
        let mut steps = steps.iter().enumerate();
        steps.try_for_each(|(number, step)| run(step).map_err(|error| (number, error)))
    }

    fn read_file(&self, path: &Path) -> Option<Vec<u8>> {
        self.disk.tree(path).get("")?.clone()
    }

    /// Returns the database and the WAL that etcd would find.
    fn found(&self) -> (Option<Vec<u8>>, Option<Vec<u8>>) {
        let data = Path::new(DATA);
        let log = self.place.wal.as_ref().map(|wal| wal.wal_dir.clone());
        let log = log.unwrap_or(data.join("member/wal"));
        (self.read_file(&data.join("member/snap/db")), self.read_file(&log.join(LOG)))
    }

    #[track_caller]
    fn check_final_state(&self, steps: &[Step], context: &str) {
        let text = |text: &str| Some(text.as_bytes().to_vec());
        let expected = match steps.last() {
            Some(Open) => (text("the new database"), text("the new log")),
            Some(Undo) => (text("the old database"), text("the old log")),
            _ => (None, None),
        };
        let has_log = self.place.wal.as_ref().is_none_or(|wal| !wal.is_mount_point);
        let found = self.found();
        assert_eq!(found.0, expected.0, "{context}");
        assert!(
            found.1 == expected.1 || !has_log && expected.1.is_none(),
            "{context}: {:?}",
            self.disk.tree(Path::new("/wal")).keys()
        );
        let fenced = fence_at(&self.disk, &self.place).unwrap();
        assert_eq!(fenced.is_some(), matches!(steps.last(), Some(Put | Stage)), "{context}");
        if steps.last() != Some(&Undo) {
            let aside = self.disk.tree(&self.fence().set_aside());
            assert_eq!(aside, self.old[0].1, "{context}");
        }
    }

    /// Checks that the old database still exists, and that old and new data are not mixed. This
    /// must hold after any interruption.
    fn check_invariants(&self, context: &str) {
        let database = self.old[0].1.iter().find(|(name, _)| name.ends_with("snap/db")).unwrap();
        let places = [self.place.swapped().to_owned(), self.fence().set_aside()];
        let has = |path: &PathBuf| self.disk.tree(path).get(database.0) == Some(database.1);
        assert!(places.iter().any(has), "{context}: the old database is gone");
        let (db, log) = self.found();
        // etcd must never find an old database with a new WAL, or the reverse.
        let is_old =
            |it: &Option<Vec<u8>>| it.as_ref().is_some_and(|it| it.starts_with(b"the old"));
        let is_new =
            |it: &Option<Vec<u8>>| it.as_ref().is_some_and(|it| it.starts_with(b"the new"));
        assert!(!(is_old(&db) && is_new(&log) || is_new(&db) && is_old(&log)), "{context}");
    }
}

fn scenarios() -> Vec<(&'static str, Scenario)> {
    vec![
        ("plain", Scenario::new(SimDisk::new(), None, &[])),
        ("separate WAL", Scenario::new(SimDisk::new(), Some(WAL), &[])),
        ("mount point", Scenario::new(SimDisk::new(), None, &[DATA])),
        ("both mount points", Scenario::new(SimDisk::new(), Some(WAL), &[DATA, WAL])),
        ("no exchange", Scenario::new(SimDisk::new().without_exchange(), None, &[])),
    ]
}

const SEQUENCES: &[&[Step]] = &[
    &[Put],
    &[Put, OpenEmpty],
    &[Put, Undo],
    &[Put, Stage, Undo],
    &[Put, Stage, Open],
    &[Put, Stage, Open, Undo],
];

#[test]
fn each_step_can_be_repeated_after_any_interruption() {
    for (name, scenario) in scenarios() {
        for sequence in SEQUENCES {
            let uninterrupted = Scenario { disk: scenario.disk.clone(), ..scenario.clone() };
            uninterrupted
                .run(sequence)
                .unwrap_or_else(|error| panic!("{name} {sequence:?}: {error:?}"));
            uninterrupted.check_final_state(sequence, &format!("{name} {sequence:?}"));
            for at in 0..uninterrupted.disk.operations() {
                check_interruption(
                    &scenario,
                    sequence,
                    at,
                    &format!("{name} {sequence:?} at {at}"),
                );
            }
        }
    }
}

fn check_interruption(scenario: &Scenario, sequence: &[Step], at: u64, context: &str) {
    let failing = scenario.clone();
    failing.disk.fail_at(at);
    let Err((number, first)) = failing.run(sequence) else { return };
    let killed = scenario.clone();
    killed.disk.cut_power_at(at);
    let _ = killed.run(sequence);
    let cuts = (0..SEEDS).map(|seed| (format!("cut {seed}"), killed.disk.after_power_cut(seed)));
    let afterwards = [("failed".to_owned(), failing.disk.after_kill())].into_iter().chain(cuts);
    for (fault, disk) in afterwards {
        let context = format!("{context}, {fault}, {first:?}");
        let after = Scenario { disk, ..scenario.clone() };
        after.check_invariants(&context);
        after.run(&sequence[number..]).unwrap_or_else(|error| panic!("{context}: {error:?}"));
        after.check_final_state(sequence, &context);
    }
}

#[test]
fn a_fence_leaves_other_files_in_place() {
    let Scenario { disk, place, .. } = Scenario::new(SimDisk::new(), None, &[]);
    disk.put(&Path::new(DATA).join("name"), b"node-a");
    let (before, fence) =
        (disk.tree(Path::new(DATA)), || Fence::locate(&disk, &place, ID).unwrap());
    fence().put(&disk, "why").unwrap();
    assert_eq!(fence_at(&disk, &place).unwrap().as_deref(), Some(ID));
    assert!(disk.tree(Path::new(DATA)).contains_key("/name"));
    fence().undo(&disk).unwrap();
    assert_eq!(disk.tree(Path::new(DATA)), before);
}

#[test]
fn a_fence_on_the_entire_directory_is_found_after_files_appeared() {
    let scenario = Scenario::new(SimDisk::new(), None, &[]);
    scenario.run(&[Put, Stage, Open]).unwrap();
    scenario.disk.put(&Path::new(DATA).join("fixtures/peer/cert.pem"), b"");
    Fence::locate(&scenario.disk, &scenario.place, ID).unwrap().undo(&scenario.disk).unwrap();
    scenario.check_final_state(&[Undo], "undone");
    let next = Fence::locate(&scenario.disk, &scenario.place, "r2").unwrap();
    assert_eq!(next.exchanged(), Path::new(DATA));
}

/// A data directory alone, with a separate WAL, and both as mount points.
fn layouts() -> [Scenario; 3] {
    [(None, &[][..]), (Some(WAL), &[][..]), (Some(WAL), &[DATA, WAL][..])]
        .map(|(wal, mounts)| Scenario::new(SimDisk::new(), wal, mounts))
}

#[test]
fn each_rollback_keeps_staged_data_that_has_an_origin() {
    for scenario in layouts() {
        for name in ["kept-r1", "kept-r1-2"] {
            scenario.run(&[Put, Stage]).unwrap();
            let origin = scenario.fence().staged_data_dir().join("member").join(ORIGIN_FILE);
            scenario.disk.put(&origin, b"{}");
            scenario.run(&[Undo]).unwrap();
            let kept = scenario.place.swapped().with_added_extension(name).join("member/snap/db");
            assert_eq!(scenario.read_file(&kept).unwrap(), b"the new database");
            assert_eq!(scenario.found().0.unwrap(), b"the old database");
            assert_eq!(scenario.found().1.unwrap(), b"the old log");
        }
    }
}

#[test]
fn a_retired_fence_is_put_again_and_keeps_both_old_directories() {
    for scenario in layouts() {
        scenario.run(&[Put, Stage, Open]).unwrap();
        let fence = scenario.fence();
        let first = scenario.disk.tree(&fence.set_aside());
        let second = scenario.disk.tree(fence.exchanged());
        fence.retire(&scenario.disk).unwrap();
        scenario.run(&[Put]).unwrap();
        assert_eq!(fence.state(&scenario.disk).unwrap(), Fenced::Yes);
        assert_eq!(scenario.disk.tree(&fence.set_aside().with_extension("fenced-r1-2")), first);
        assert_eq!(scenario.disk.tree(&fence.set_aside()), second);
    }
}

#[test]
fn a_fence_with_another_id_is_not_changed() {
    let scenario = Scenario::new(SimDisk::new(), None, &[]);
    scenario.run(&[Put]).unwrap();
    let other = Fence::new(&scenario.place, "r2").unwrap();
    for refused in
        [other.put(&scenario.disk, ""), other.undo(&scenario.disk), other.open(&scenario.disk)]
    {
        assert!(matches!(refused, Err(Error::FencedBy { .. })), "{refused:?}");
    }
    assert!(matches!(Fence::new(&scenario.place, "../x"), Err(Error::FenceId { .. })));
    assert!(matches!(scenario.fence().open(&scenario.disk), Err(Error::NothingTo { .. })));
    assert_eq!(fence_at(&scenario.disk, &scenario.place).unwrap().as_deref(), Some(ID));
}

/// etcd locks its database with flock(2) and its WAL with fcntl(2).
#[test]
fn a_locked_directory_is_not_fenced() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("etcd");
    let place = Place::new(&data, None, &[]);
    for path in ["member/snap/db", "member/wal/0.wal"] {
        let path = data.join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, "x").unwrap();
    }
    let fence = Fence::new(&place, ID).unwrap();
    let database = File::open(data.join("member/snap/db")).unwrap();
    database.lock().unwrap();
    assert!(matches!(fence.put(&RealDisk, ""), Err(Error::InUse { .. })));
    drop(database);
    fence.put(&RealDisk, "").unwrap();
    assert!(data.is_file());
    fence.undo(&RealDisk).unwrap();
    assert_eq!(std::fs::read(data.join("member/wal/0.wal")).unwrap(), b"x");
}
