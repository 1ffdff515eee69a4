//! Tests restores that are killed partway. At every point, the old directory stays intact, etcd
//! cannot start on a mix of old and new data, and the restore can be resumed or rolled back.

use crate::harness::{BINARY, CleanEnv, done, failed, rekindle};
use crate::restore::booted::hashes;
use crate::restore::command::restore_alone;
use crate::restore::listing::{Entry, aside, listing, names};
use crate::restore::sources::Source;
use rekindle_testkit::Version;
use rekindle_testkit::etcd::Cluster;
use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The signal that a process gets when it exceeds its file size limit.
const SIGXFSZ: i32 = 25;

/// Number of attempts to kill a restore at a given step. On a busy machine, the kill can come too
/// late.
const ATTEMPTS: usize = 20;

/// A stopped etcd, and the arguments of the restore that replaces its data directory.
struct Scene {
    cluster: Cluster,
    old: Vec<Entry>,
    args: Vec<String>,
    _kept: tempfile::TempDir,
}

impl Scene {
    fn new() -> Self {
        let cluster = Cluster::with(Version::LATEST).start();
        cluster.etcdctl(["put", "old", "content"]);
        cluster.member(0).stop();
        let kept = tempfile::tempdir().unwrap();
        let snapshot = Source::kubernetes().write(kept.path());
        let args = restore_alone(&snapshot, cluster.sites(), &["--bump-revision=0", "--yes"]);
        let old = listing(cluster.member(0).data_dir());
        Self { cluster, old, args, _kept: kept }
    }

    fn data_dir(&self) -> &Path {
        self.cluster.member(0).data_dir()
    }

    fn beside(&self, suffix: &str) -> PathBuf {
        let name = self.data_dir().file_name().unwrap().to_str().unwrap();
        self.data_dir().with_file_name(format!("{name}{suffix}"))
    }

    /// Whether an interrupted restore has left its journal.
    fn is_interrupted(&self) -> bool {
        self.journal().exists()
    }

    fn journal(&self) -> PathBuf {
        self.beside(".restore.json")
    }

    fn is_old_in_place(&self) -> bool {
        self.data_dir().is_dir() && listing(self.data_dir()) == self.old
    }

    /// Checks that exactly one intact copy of the old directory exists, wherever it was moved.
    fn check_old_is_whole(&self) {
        let mut places = aside(self.data_dir(), "before");
        places.extend([self.data_dir().to_owned(), self.beside(".blocked")]);
        places.retain(|place| place.is_dir() && listing(place) == self.old);
        assert_eq!(places.len(), 1, "{:?}", names(self.data_dir().parent().unwrap()));
        if self.data_dir().is_file() {
            let mut etcd = Command::new(Version::LATEST.binary("etcd"));
            etcd.env_clear().arg("--data-dir").arg(self.data_dir());
            etcd.args(["--listen-peer-urls=http://127.0.0.1:0"]);
            etcd.args(["--listen-client-urls=http://127.0.0.1:0", "--advertise-client-urls="]);
            let output = etcd.output().unwrap();
            let told = String::from_utf8_lossy(&output.stderr);
            assert!(!output.status.success() && told.contains("not a directory"), "{told}");
        }
    }

    /// Checks that the restored directory is in place and serves the right data, then rolls it
    /// back.
    fn check_restored_and_roll_back(&self) {
        let before = aside(self.data_dir(), "before");
        assert_eq!(before.len(), 1, "{before:?}");
        assert_eq!(listing(&before[0]), self.old);
        let member = self.cluster.member(0);
        member.start();
        let source = Source::kubernetes();
        assert_eq!(hashes(&self.cluster, source.revision), [source.hash]);
        assert_eq!(self.cluster.etcdctl(["get", "old"]), "");
        self.cluster.etcdctl(["put", "written", "after the restore"]);
        member.stop();
        self.end_earlier("--rollback");
        for undone in aside(self.data_dir(), "undone") {
            fs::remove_dir_all(undone).unwrap();
        }
        self.check_nothing_is_left();
    }

    /// Checks that the old directory is in place, and that no files of a restore remain beside it.
    fn check_nothing_is_left(&self) {
        assert!(self.is_old_in_place());
        assert_eq!(names(self.cluster.sites().dir()), ["m0", "m0.log"]);
    }

    /// Runs `restore --resume` or `restore --rollback`, as given in `verb`.
    fn end_earlier(&self, verb: &str) -> String {
        let data_dir = format!("--data-dir={}", self.data_dir().display());
        done(["restore", verb, "--yes", &data_dir])
    }

    /// Runs the restore, and kills it as soon as `reached` returns true.
    fn kill_when(&self, reached: fn(&Self) -> bool) {
        let mut command = rekindle(&self.args);
        let mut child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        while child.try_wait().unwrap().is_none() && !reached(self) {
            std::thread::yield_now();
        }
        child.kill().unwrap();
        child.wait().unwrap();
    }

    /// Completes the restore from any interrupted state, using `way` if it cannot simply be
    /// repeated.
    fn go_on(&self, way: &str) {
        if !self.is_interrupted() {
            if self.is_old_in_place() {
                done(&self.args);
            }
            return;
        }
        let again = rekindle(&self.args).output().unwrap();
        if again.status.success() {
            return;
        }
        let told = String::from_utf8(again.stderr).unwrap();
        assert!(told.contains("restore --resume"), "{told}");
        self.end_earlier(way);
        if way == "--rollback" {
            assert!(self.is_old_in_place());
            done(&self.args);
        }
    }
}

/// File size limits in 512-byte blocks. They stop the restore while it writes the journal, writes
/// the database, and preallocates the WAL.
const LIMITS: [u32; 3] = [0, 8, 60_000];

#[test]
fn restore_killed_while_building_can_be_repeated() {
    let scene = Scene::new();
    let data_dir = format!("--data-dir={}", scene.data_dir().display());
    for blocks in LIMITS {
        let die = || {
            let limited = format!("ulimit -c 0; ulimit -f {blocks}; exec \"$@\"");
            let mut command = Command::new("sh");
            command.clean_env().args(["-c", &limited, "sh", BINARY]);
            let output = command.args(&scene.args).output().unwrap();
            assert_eq!(output.status.signal(), Some(SIGXFSZ), "{blocks} blocks: {output:?}");
            assert!(scene.is_old_in_place());
        };
        die();
        done(&scene.args);
        scene.check_restored_and_roll_back();
        if blocks > 0 {
            // With a journal present, --resume and --rollback must also clean up.
            die();
            let told = failed(6, ["restore", "--resume", &data_dir]);
            assert!(told.contains("Run the restore again"), "{told}");
            scene.check_nothing_is_left();
            die();
            scene.end_earlier("--rollback");
            scene.check_nothing_is_left();
        }
    }
}

/// Conditions on the file system that show how far a restore has progressed.
const MOMENTS: [fn(&Scene) -> bool; 8] = [
    Scene::is_interrupted,
    |scene| scene.beside(".part/member/snap/db").exists(),
    |scene| scene.beside(".part/member/wal/0000000000000000-0000000000000000.wal").exists(),
    |scene| scene.beside(".blocked").exists(),
    |scene| fs::read_to_string(scene.journal()).is_ok_and(|text| text.contains("swapping")),
    |scene| scene.data_dir().is_file(),
    |scene| !aside(scene.data_dir(), "before").is_empty(),
    |scene| scene.data_dir().is_dir() && !aside(scene.data_dir(), "before").is_empty(),
];

#[test]
fn killed_restore_can_be_resumed_or_rolled_back() {
    let scene = Scene::new();
    // The scheduler decides which steps are hit. Tests on a simulated disk cover every step
    // deterministically.
    let mut met = 0;
    for reached in MOMENTS {
        for way in ["--resume", "--rollback"] {
            let came_in_time = (0..ATTEMPTS).any(|_| {
                scene.kill_when(reached);
                scene.check_old_is_whole();
                let interrupted = scene.is_interrupted();
                scene.go_on(way);
                scene.check_restored_and_roll_back();
                interrupted
            });
            met += usize::from(came_in_time);
        }
    }
    assert!(met > 0, "no restore was interrupted");
}
