//! Simulates a supervisor that restarts etcd between any two disk operations of a fence. No etcd
//! that it started keeps running once the fence is in place.

use rekindle_datadir::{Disk, Error, Fence, Fenced, Lock, NewFile, Place, RealDisk, Stat};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Hosts, Members};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

const DEADLINE: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A real disk that calls `hook` before the operation with the index `hook_at`.
struct HookedDisk<'a> {
    operations: AtomicUsize,
    hook_at: usize,
    hook: &'a (dyn Fn() + Sync),
}

impl HookedDisk<'_> {
    fn disk(&self) -> &'static RealDisk {
        if self.operations.fetch_add(1, Ordering::Relaxed) == self.hook_at {
            (self.hook)();
        }
        &RealDisk
    }
}

impl Disk for HookedDisk<'_> {
    fn create_directory(&self, path: &Path, mode: u32) -> io::Result<()> {
        self.disk().create_directory(path, mode)
    }

    fn create_files(&self, paths: &[&Path], mode: u32) -> io::Result<Box<dyn NewFile + '_>> {
        self.disk().create_files(paths, mode)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk().rename(from, to)
    }

    fn exchange(&self, one: &Path, other: &Path) -> io::Result<()> {
        self.disk().exchange(one, other)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.disk().remove_file(path)
    }

    fn remove_tree(&self, path: &Path) -> io::Result<()> {
        self.disk().remove_tree(path)
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        self.disk().sync_directory(path)
    }

    fn stat(&self, path: &Path) -> io::Result<Option<Stat>> {
        self.disk().stat(path)
    }

    fn read(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        self.disk().read(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.disk().list(path)
    }

    fn adopt(&self, path: &Path, like: &Path) -> io::Result<()> {
        self.disk().adopt(path, like)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Lock>> {
        self.disk().lock(path)
    }

    fn is_locked(&self, path: &Path) -> io::Result<bool> {
        self.disk().is_locked(path)
    }
}

/// An etcd process that runs on a data directory, and is killed when dropped.
struct Etcd(Child);

impl Etcd {
    fn start(data: &Path) -> Self {
        let mut command = Command::new(Version::LATEST.binary("etcd"));
        command.env_clear().arg("--data-dir").arg(data);
        // Any port works, because no client connects.
        command.args([
            "--listen-client-urls=http://127.0.0.1:0",
            "--listen-peer-urls=http://127.0.0.1:0",
        ]);
        command.arg("--advertise-client-urls=http://127.0.0.1:0");
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        Self(command.spawn().expect("failed to start etcd"))
    }

    /// Waits until the database is locked or etcd has exited, for at most 3 seconds. etcd may be
    /// blocked on a lock that another process holds.
    fn wait_for_start(&mut self, database: &Path) {
        let deadline = Instant::now() + Duration::from_secs(3);
        while Instant::now() < deadline && self.0.try_wait().unwrap().is_none() {
            if RealDisk.is_locked(database).unwrap_or(false) {
                return;
            }
            std::thread::park_timeout(POLL_INTERVAL);
        }
    }

    fn wait_for_exit(&mut self) {
        let deadline = Instant::now() + DEADLINE;
        while self.0.try_wait().unwrap().is_none() {
            assert!(Instant::now() < deadline, "etcd is still running");
            std::thread::park_timeout(POLL_INTERVAL);
        }
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let path = entry.unwrap().path();
        let target = to.join(path.file_name().unwrap());
        if path.is_dir() {
            copy(&path, &target);
        } else {
            fs::copy(&path, target).unwrap();
        }
    }
}

/// Returns a copy of the data directory of a stopped single-member cluster.
fn member_data(directory: &Path) -> PathBuf {
    let hosts = Hosts::start(Version::LATEST, Members(1), false);
    hosts.etcdctl(&["put", "/a", "1"]);
    let host = hosts.host(0);
    host.end();
    let data = directory.join("data");
    copy(&host.data_dir, &data);
    data
}

#[test]
fn an_etcd_started_between_two_steps_does_not_survive_the_fence() {
    let directory = tempfile::tempdir().unwrap();
    let original = member_data(directory.path());
    let mut refusals = 0;
    for hook_at in 0.. {
        let data = directory.path().join(format!("data-{hook_at}"));
        copy(&original, &data);
        let place = Place::new(&data, None, &[]);
        let fence = Fence::new(&place, "f1").unwrap();
        let started = Mutex::new(None);
        let start = || {
            let mut etcd = Etcd::start(&data);
            etcd.wait_for_start(&data.join("member/snap/db"));
            *started.lock().unwrap() = Some(etcd);
        };
        let disk = HookedDisk { operations: AtomicUsize::new(0), hook_at, hook: &start };
        match fence.put(&disk, "why") {
            Ok(()) => {}
            // etcd locked the directory first. Stop it, then retry the fence.
            Err(Error::InUse { .. }) => {
                refusals += 1;
                drop(started.lock().unwrap().take());
                fence.put(&RealDisk, "why").unwrap();
            }
            Err(error) => panic!("{hook_at}: {error}"),
        }
        let operations = disk.operations.load(Ordering::Relaxed);
        let Some(mut etcd) = started.into_inner().unwrap() else {
            if operations <= hook_at {
                assert!(refusals > 0 && hook_at > 5, "{refusals} of {hook_at}");
                return;
            }
            continue;
        };
        etcd.wait_for_exit();
        assert_eq!(fence.state(&RealDisk).unwrap(), Fenced::Yes, "{hook_at}");
        assert!(data.is_file(), "{hook_at}: the fence file was replaced");
        let mut again = Etcd::start(&data);
        again.wait_for_exit();
        fence.undo(&RealDisk).unwrap();
        assert!(data.join("member/wal").is_dir());
    }
}

/// If the database file of a running etcd is replaced, the lock on the WAL still shows that the
/// directory is in use.
#[test]
fn a_running_etcd_is_detected_by_its_wal_lock() {
    let directory = tempfile::tempdir().unwrap();
    let data = member_data(directory.path());
    let place = Place::new(&data, None, &[]);
    let fence = Fence::new(&place, "f1").unwrap();
    let (database, other) = (data.join("member/snap/db"), directory.path().join("other"));
    fs::copy(&database, &other).unwrap();
    let mut etcd = Etcd::start(&data);
    etcd.wait_for_start(&database);
    let log = data.join("member/wal/0000000000000000-0000000000000000.wal");
    let deadline = Instant::now() + DEADLINE;
    while !RealDisk.is_locked(&log).unwrap() {
        assert!(Instant::now() < deadline, "etcd did not lock its WAL");
        std::thread::park_timeout(POLL_INTERVAL);
    }
    fs::rename(&other, &database).unwrap();
    assert!(!RealDisk.is_locked(&database).unwrap());
    let refused = fence.put(&RealDisk, "why");
    assert!(matches!(refused, Err(Error::InUse { .. })), "{refused:?}");
    assert!(data.join("member").is_dir());
    drop(etcd);
    fence.put(&RealDisk, "why").unwrap();
}
