//! Builds data directories with a seeded workload on real servers.

use super::database::{Database, read_buckets};
use super::layout::Layout;
use crate::harness::{done, rekindle};
use crate::restore::command::database;
use rekindle_client::{Client, Compaction, Compare, CompareIs, Config, Keys, Op, Put, Txn};
use rekindle_etcd::Backend;
use rekindle_testkit::content::{files, noise};
use rekindle_testkit::etcd::{Cluster, Setup};
use rekindle_testkit::{Version, poll_again};
use serde_json::Value;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};
use tokio::runtime::{Builder, Runtime};

/// Number of distinct keys. With [`VALUE_BYTES`], the `key` tree gets two levels of branches.
const KEYS: usize = 800;
const VALUE_BYTES: Range<usize> = 400..1100;
/// Sizes of the values that take several pages.
const LARGE_VALUE_BYTES: Range<usize> = 9_000..20_000;
/// The IDs of the leases. Their TTL outlasts the tests.
const LEASES: Range<usize> = 1..5;

/// A seeded random number generator (SplitMix64).
pub struct Random(pub u64);

impl Random {
    pub fn within(&mut self, range: Range<usize>) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        range.start + (mixed ^ (mixed >> 31)) as usize % range.len()
    }

    pub fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.within(0..items.len())]
    }

    pub fn bytes(&mut self, length: usize) -> Vec<u8> {
        noise(self.within(0..usize::MAX) as u64, length)
    }
}

/// A cluster that commits its database after `operations` writes, and never on a timer.
pub fn committing_every(version: Version, operations: usize) -> Setup {
    let limit = format!("--backend-batch-limit={operations}");
    Cluster::with(version).flag(limit).flag("--backend-batch-interval=1h")
}

/// The name of a key of the workload.
pub fn key(number: usize) -> String {
    format!("key/{number:04}")
}

/// Whether the tests use etcd's own pages instead of those of a [`Layout`].
pub fn has_etcd_layout() -> bool {
    std::env::var_os("REKINDLE_SALVAGE_LAYOUT").is_some_and(|layout| layout == "etcd")
}

/// The only client of a cluster. If etcd commits every write, the writer can copy the first member's
/// database into a [`Layout`], in transactions that do not depend on etcd's timing.
pub struct Writer {
    runtime: Runtime,
    client: Client,
    random: Random,
    db: PathBuf,
    pub layout: Layout,
}

impl Writer {
    pub fn new(cluster: &Cluster, seed: u64) -> Self {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let client = Client::new(Config::new([cluster.member(0).client_url()])).unwrap();
        let db = database(cluster.member(0).data_dir());
        Self { runtime, client, random: Random(seed), db, layout: Layout::default() }
    }

    /// Starts a cluster that commits every write, and waits until its own first entries are applied.
    pub fn start(setup: Setup, seed: u64) -> (Cluster, Self) {
        let cluster = setup.start();
        let writer = Self::new(&cluster, seed);
        let deadline = Instant::now() + Duration::from_secs(90);
        let has_version = |bytes: Vec<u8>| {
            let facts = Backend::open(bytes).and_then(|backend| backend.facts());
            facts.is_ok_and(|facts| facts.marks.cluster.is_some())
        };
        while !has_version(fs::read(&writer.db).unwrap()) {
            assert!(poll_again(deadline), "etcd has not set the cluster version");
        }
        (cluster, writer)
    }

    /// Ends a transaction of the layout.
    pub fn commit(&mut self) {
        self.layout.commit(read_buckets(&fs::read(&self.db).unwrap()));
    }

    /// Puts each key with a request of its own, in transactions of up to `batch` keys.
    pub fn commit_each(&mut self, keys: Range<usize>, batch: usize) {
        for first in keys.clone().step_by(batch) {
            self.put_each(first..keys.end.min(first + batch));
            self.commit();
        }
    }

    /// The db file as of the last commit.
    fn file(&self) -> Vec<u8> {
        if has_etcd_layout() { fs::read(&self.db).unwrap() } else { self.layout.bytes().to_vec() }
    }

    /// Stops the first member, and returns its data with the pages of the layout.
    pub fn finish(mut self, cluster: &Cluster) -> Original {
        self.commit();
        let db = Database::new(self.file());
        // An open connection would delay the server's shutdown.
        drop(self);
        let stopped = Original::stop(cluster);
        assert_eq!(db.hash, stopped.db.hash, "the layout lacks a write");
        Original { db, ..stopped }
    }

    /// Puts each key with a request of its own.
    pub fn put_each(&mut self, keys: Range<usize>) {
        for number in keys {
            let put = self.put(number, VALUE_BYTES);
            self.runtime.block_on(self.client.put(put)).unwrap();
        }
    }

    /// Puts a key in a transaction whose condition is true.
    pub fn put_conditionally(&mut self, number: usize) {
        let condition = Compare::version(key(number), CompareIs::Less, i64::MAX);
        let txn = Txn::new().when(condition).then(Op::Put(self.put(number, VALUE_BYTES)));
        self.runtime.block_on(self.client.txn(txn)).unwrap();
    }

    pub fn delete(&self, keys: Range<usize>) {
        let keys = match keys.len() {
            1 => Keys::one(key(keys.start)),
            _ => Keys::between(key(keys.start), key(keys.end)),
        };
        self.runtime.block_on(self.client.delete(keys)).unwrap();
    }

    pub fn revision(&self) -> i64 {
        self.runtime.block_on(self.client.linearizable_revision()).unwrap()
    }

    /// Compacts physically, and keeps the last `kept` revisions.
    pub fn compact(&self, kept: i64) {
        let compact = self.client.compact(self.revision() - kept, Compaction::Finished);
        self.runtime.block_on(compact).unwrap();
    }

    fn put(&mut self, number: usize, sizes: Range<usize>) -> Put {
        let size = self.random.within(sizes);
        Put::new(key(number), self.random.bytes(size))
    }

    /// Puts `keys`, and deletes `deleted`, in one revision.
    fn transaction(&mut self, keys: Range<usize>, deleted: Option<usize>) {
        let puts = keys.map(|number| Op::Put(self.put(number, VALUE_BYTES)));
        let delete = deleted.map(|number| Op::Delete(Keys::one(key(number))));
        let txn = puts.chain(delete).fold(Txn::new(), Txn::then);
        self.runtime.block_on(self.client.txn(txn)).unwrap();
    }

    fn load(&mut self) {
        for id in LEASES {
            self.runtime.block_on(self.client.lease_grant(id as i64, 36_000)).unwrap();
        }
        for first in (0..KEYS).step_by(16) {
            self.transaction(first..first + 16, None);
            if first % 160 == 0 {
                self.commit();
            }
        }
    }

    /// Sends one random request. It may attach a key to one of `leases`.
    fn step(&mut self, leases: Range<usize>) {
        let number = self.random.within(0..KEYS);
        let several = number..number + self.random.within(2..9);
        let put = match self.random.within(0..20) {
            0..6 => return self.transaction(several.clone(), Some(several.end)),
            6..8 => return self.delete(number..number + 1),
            8 => return self.delete(several),
            9..11 => return self.put_conditionally(number),
            11 => self.put(number, LARGE_VALUE_BYTES),
            12..14 => self.put(number, VALUE_BYTES).lease(self.random.within(leases) as i64),
            _ => self.put(number, VALUE_BYTES),
        };
        self.runtime.block_on(self.client.put(put)).unwrap();
    }

    /// Runs three rounds with a compaction between them, and returns copies of the db file.
    fn run(&mut self) -> Vec<Vec<u8>> {
        let mut copies = Vec::new();
        for lease in LEASES.take(3) {
            if lease > LEASES.start {
                self.compact(10);
                self.commit();
            }
            for _ in 0..3 {
                for _ in 0..5 {
                    (0..7).for_each(|_| self.step(lease..LEASES.end));
                    self.commit();
                }
                copies.push(self.file());
            }
            self.runtime.block_on(self.client.lease_revoke(lease as i64)).unwrap();
        }
        // The last leaves hold only unconditional puts, which can be replayed after any loss.
        self.commit_each(100..124, 10);
        copies
    }
}

/// The files of a directory, by relative path.
#[derive(Default)]
pub struct Directory(Vec<(PathBuf, Vec<u8>)>);

impl Directory {
    /// Reads all files, without most of the zeros that a WAL is preallocated with.
    pub fn read(root: &Path) -> Self {
        const BLANK: [u8; 4096] = [0; 4096];
        let read = |path: PathBuf| {
            let mut bytes = fs::read(&path).unwrap();
            if path.parent().unwrap().ends_with("member/wal") {
                let last = bytes.chunks(BLANK.len()).rposition(|chunk| chunk != BLANK);
                bytes.truncate((last.unwrap_or(0) + 2) * BLANK.len());
                bytes.shrink_to_fit();
            }
            (path.strip_prefix(root).unwrap().to_owned(), bytes)
        };
        Self(files(root).into_iter().map(read).collect())
    }

    pub fn write(&self, root: &Path) {
        for (name, bytes) in &self.0 {
            let path = root.join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, bytes).unwrap();
        }
    }
}

/// A member's data before it is damaged.
pub struct Original {
    pub version: Version,
    pub db: Database,
    pub data_dir: Directory,
    /// Earlier states of the db file.
    pub earlier: Vec<Vec<u8>>,
    /// An archive of the whole workload. Empty except for [`Version::LATEST`].
    pub archive: Directory,
}

impl Original {
    /// The result of the full workload, which runs once for each version.
    pub fn of(version: Version) -> &'static Self {
        static ORIGINALS: [OnceLock<Original>; Version::ALL.len()] =
            [const { OnceLock::new() }; Version::ALL.len()];
        let index = Version::ALL.iter().position(|each| *each == version).unwrap();
        ORIGINALS[index].get_or_init(|| Self::build(version))
    }

    /// Stops the first member, and reads its data directory.
    pub fn stop(cluster: &Cluster) -> Self {
        let member = cluster.member(0);
        member.stop();
        Self {
            version: cluster.version(),
            db: Database::new(fs::read(database(member.data_dir())).unwrap()),
            data_dir: Directory::read(member.data_dir()),
            earlier: Vec::new(),
            archive: Directory::default(),
        }
    }

    /// Runs the full workload.
    pub fn build(version: Version) -> Self {
        let seed = Version::ALL.iter().position(|each| *each == version).unwrap() as u64;
        let (cluster, mut writer) = Writer::start(committing_every(version, 1), seed);
        writer.load();
        let capture = (version == Version::LATEST).then(|| Capture::start(&cluster));
        capture.iter().for_each(|capture| capture.wait_for(writer.revision()));
        let earlier = writer.run();
        let archive = capture.map(|capture| capture.finish(writer.revision())).unwrap_or_default();
        let original = Self { earlier, archive, ..writer.finish(&cluster) };
        assert!(original.db.branches().len() > 2, "{version}: the tree has one level of branches");
        original
    }
}

/// A running `rekindle capture`.
struct Capture {
    process: Child,
    archive: PathBuf,
    _directory: tempfile::TempDir,
}

impl Capture {
    fn start(cluster: &Cluster) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let archive = directory.path().join("archive");
        done(["archive", "init", "--unencrypted", archive.to_str().unwrap()]);
        let endpoint = cluster.member(0).client_url();
        let mut command = rekindle(["capture", "--flush-interval=1s", "--endpoints", endpoint]);
        command.arg("--archive").arg(&archive).arg("--spool").arg(directory.path().join("spool"));
        let process = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        Self { process, archive, _directory: directory }
    }

    /// Waits until the change log or a base backup has reached `revision`.
    fn wait_for(&self, revision: i64) {
        let deadline = Instant::now() + Duration::from_secs(90);
        loop {
            let listed = done(["archive", "list", "-w=json", self.archive.to_str().unwrap()]);
            let listed: Value = serde_json::from_str(&listed).unwrap();
            let reaches = |list: &str, field: &str| {
                let mut entries = listed[list].as_array().into_iter().flatten();
                entries.any(|entry| entry[field].as_i64() >= Some(revision))
            };
            if reaches("log", "last") || reaches("restorePoints", "revision") {
                return;
            }
            assert!(poll_again(deadline), "revision {revision} was not captured: {listed}");
        }
    }

    fn finish(mut self, revision: i64) -> Directory {
        self.wait_for(revision);
        self.kill();
        Directory::read(&self.archive)
    }

    fn kill(&mut self) {
        // Both calls fail only for a process that has already ended.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Drop for Capture {
    fn drop(&mut self) {
        self.kill();
    }
}
