//! Defines the benchmark rows: the tools and commands that each row times. Nothing is run here.

use std::path::{Path, PathBuf};

use xtask::etcd::{self, Site};

use super::archive_rows::MEMORY_PER_LIVE_KEY;
use super::data::{KEEP_REVISION, Snapshot};
use super::series::Target;

/// One row of a results table.
#[derive(Clone, Debug)]
pub struct Row {
    pub name: String,
    /// The first job is Rekindle's.
    pub jobs: Vec<Job>,
    pub targets: Vec<Target>,
    /// Limit on Rekindle's anonymous memory in bytes. Memory is measured only if this is set.
    pub memory_max: Option<u64>,
    /// Whether Rekindle and the peer must print the same output.
    pub same_output: bool,
    /// Explains the gap between Rekindle's time and the limit, for docs/internals/benchmarks.md.
    pub note: &'static str,
}

/// The tool that a job measures.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Who {
    Us,
    Peer,
    /// A named baseline that Rekindle is compared with.
    Reference(&'static str),
}

/// Commands that run one after the other and are timed together.
#[derive(Clone, Debug)]
pub struct Job {
    pub who: Who,
    /// Untimed setup commands.
    pub before: Vec<Vec<String>>,
    pub lines: Vec<Vec<String>>,
    pub input: Input,
    /// If set, the job also starts etcd on its output and waits until it serves.
    pub boots: Option<Site>,
    /// Run only once, because the figure is only indicative.
    pub once: bool,
}

/// The required page cache state of a job's input file or directory when the job starts.
#[derive(Clone, Debug, PartialEq)]
pub enum Input {
    None,
    InPageCache(PathBuf),
    NotInPageCache(PathBuf),
}

/// Paths of the programs that the benchmarks run. A path in `xtask/programs` is empty if no requested part needs it.
#[derive(Clone, Debug)]
pub struct Programs {
    pub rekindle: String,
    pub etcd: String,
    pub etcdctl: String,
    pub etcdutl: String,
    pub limits: String,
    pub drain: String,
    pub fill: String,
    pub churn: String,
    pub kubernetes: String,
    pub levels: String,
    pub changes: String,
    pub many_bases: String,
    pub a_log: String,
    pub puts: String,
    pub drain_watch: String,
    pub fleet: String,
}

/// Memory limit that is independent of the database size.
const MEMORY_MAX: u64 = 64 << 20;
/// Additional bytes of memory allowed for each key that must be tracked.
const MEMORY_PER_KEY: u64 = 24;
/// Size of each value that `xtask/programs/src/bin/fill.rs` writes.
const VALUE_BYTES: u64 = 2000;

/// Builds the rows for one snapshot and one output path.
pub struct Maker<'a> {
    pub programs: &'a Programs,
    pub snapshot: &'a Snapshot,
    /// A job's output file or directory. It is removed between runs.
    pub output: PathBuf,
}

impl Maker<'_> {
    fn file(&self) -> String {
        self.snapshot.path.display().to_string()
    }

    pub(super) fn output(&self) -> String {
        self.output.display().to_string()
    }

    pub(super) fn hot(&self, who: Who, lines: Vec<Vec<String>>) -> Job {
        let input = Input::InPageCache(self.snapshot.path.clone());
        Job { who, before: Vec::new(), lines, input, boots: None, once: false }
    }

    fn ours(&self, words: &[&str]) -> Job {
        self.hot(Who::Us, vec![line(&self.programs.rekindle, words)])
    }

    fn peers(&self, words: &[&str]) -> Job {
        self.hot(Who::Peer, vec![line(&self.programs.etcdutl, words)])
    }

    pub(super) fn limit(&self, name: &'static str, words: &[&str]) -> Job {
        self.hot(Who::Reference(name), vec![line(&self.programs.limits, words)])
    }

    fn memory_of_a_scan(&self) -> Option<u64> {
        Some(MEMORY_MAX + MEMORY_PER_KEY * self.snapshot.keys)
    }

    pub(super) fn restores(&self, options: &[&str]) -> Vec<Job> {
        let (file, output) = (self.file(), self.output());
        let words = |verbs: &[&str]| {
            let mut words: Vec<String> = verbs.iter().map(|&verb| verb.to_owned()).collect();
            words.extend([file.clone(), "--data-dir".into(), output.clone()]);
            words.extend(options.iter().map(|&option| option.to_owned()));
            words
        };
        let (mut ours, peers) = (words(&["restore"]), words(&["snapshot", "restore"]));
        if !options.contains(&"--mark-compacted") {
            ours.push(KEEP_REVISION.to_owned());
        }
        vec![self.ours(&strs(&ours)), self.peers(&strs(&peers))]
    }

    pub fn restore(&self) -> Row {
        let mut jobs = self.restores(&[]);
        jobs.push(self.limit("SHA-256 alone", &["sha256", &self.file()]));
        Row {
            targets: vec![Target::FasterThanPeer(2.6), Target::TimesReference(1.1)],
            memory_max: Some(MEMORY_MAX),
            note: "One core computes SHA-256 while the other reads, builds and writes. The hash takes longer.",
            ..row("restore, one member, file in page cache", jobs)
        }
    }

    /// Measures a restore with a revision bump, which is Rekindle's default.
    pub fn restore_bumped(&self) -> Row {
        let jobs = self.restores(&["--bump-revision=1000000000", "--mark-compacted"]);
        Row {
            targets: vec![Target::FasterThanPeer(2.6)],
            memory_max: Some(MEMORY_MAX + MEMORY_PER_LIVE_KEY * self.snapshot.keys),
            note: "A first pass selects the live keys while the other core computes SHA-256.",
            ..row("restore with a revision bump, file in page cache", jobs)
        }
    }

    pub fn restore_cold(&self) -> Row {
        let mut row = self.restore();
        for job in &mut row.jobs {
            job.input = Input::NotInPageCache(self.snapshot.path.clone());
        }
        Row {
            name: "restore, one member, file not in page cache".into(),
            targets: vec![Target::FasterThanPeer(4.0)],
            memory_max: None,
            note: "The input is read once, sequentially, from the disk that also receives the output.",
            ..row
        }
    }

    /// `restored` is the size of the restored database in bytes.
    pub fn restore_unhashed(&self, restored: u64) -> Row {
        let mut jobs = self.restores(&["--skip-hash-check"]);
        let written = restored.to_string();
        jobs.push(self.limit("write + fsync of the output", &["write", &self.output(), &written]));
        Row {
            targets: vec![Target::FasterThanPeer(5.0)],
            note: "Without the hash, the work is reading, copying and writing.",
            ..row("restore --skip-hash-check", jobs)
        }
    }

    pub fn restore_members(&self, members: &[Site]) -> Row {
        let (file, output) = (self.file(), self.output());
        let cluster = etcd::initial_cluster(members);
        let words =
            ["restore", &file, KEEP_REVISION, "--members", &output, "--initial-cluster", &cluster];
        let each = members.iter().map(|site| {
            let (data_dir, peer_url) = (format!("{output}/{}", site.name), site.peer_url());
            let words = ["snapshot", "restore", &file, "--name", &site.name];
            let place = ["--data-dir", &data_dir, "--initial-cluster", &cluster];
            let url = ["--initial-advertise-peer-urls", &peer_url];
            line(&self.programs.etcdutl, &[&words[..], &place, &url].concat())
        });
        let mut one = self.restores(&[]).swap_remove(0);
        one.who = Who::Reference("restore of one member");
        Row {
            targets: vec![Target::TimesReference(2.5)],
            note: "The database is read, hashed and built once. Three files are written and synced.",
            ..row(
                "restore of three members",
                vec![self.ours(&words), self.hot(Who::Peer, each.collect()), one],
            )
        }
    }

    pub fn restore_and_boot(&self, site: &Site) -> Row {
        let mut jobs = self.restores(&[]);
        for job in &mut jobs {
            job.boots = Some(site.clone());
        }
        Row {
            targets: vec![Target::FasterThanPeer(2.0)],
            note: "Both times include the start of etcd, which reads the whole database to index the keys.",
            ..row("restore, then etcd until it answers", jobs)
        }
    }

    pub fn status(&self) -> Row {
        let file = self.file();
        let jobs = vec![
            self.ours(&["status", &file]),
            self.peers(&["snapshot", "status", &file]),
            self.limit("memory scan", &["scan", &file]),
        ];
        Row {
            targets: vec![Target::FasterThanPeer(3.0)],
            memory_max: self.memory_of_a_scan(),
            note: "Rekindle computes etcdutl's CRC over all keys and values, and also checks every page and key \
                   version.",
            ..row("status", jobs)
        }
    }

    /// `copy` is a copy of the snapshot for the peer, which modifies its input.
    pub fn hashkv(&self, copy: &Path, kind: &str, faster: f64) -> Row {
        let (file, copied) = (self.file(), copy.display().to_string());
        let mut peers = self.peers(&["hashkv", &copied, "-w", "simple"]);
        peers.input = Input::InPageCache(copy.to_path_buf());
        let jobs = vec![
            self.ours(&["hashkv", &file, "-w", "simple"]),
            peers,
            self.limit("memory scan", &["scan", &file]),
        ];
        Row {
            targets: vec![Target::FasterThanPeer(faster)],
            memory_max: self.memory_of_a_scan(),
            same_output: true,
            note: "A CRC over all keys and values. A compacted database also requires finding the newest version of \
                   each key first.",
            ..row(&format!("hashkv, {kind}"), jobs)
        }
    }

    /// `endpoint` is a server that holds the snapshot's keys.
    pub fn save(&self, endpoint: &str) -> Row {
        let output = self.output();
        let etcdctl = ["snapshot", "save", &output, "--endpoints", endpoint];
        let mut jobs = vec![
            self.ours(&["save", &output, "--endpoints", endpoint]),
            self.hot(Who::Peer, vec![line(&self.programs.etcdctl, &etcdctl)]),
            self.hot(
                Who::Reference("receiving the stream"),
                vec![line(&self.programs.drain, &[endpoint])],
            ),
        ];
        for job in &mut jobs {
            job.input = Input::None;
        }
        Row {
            targets: vec![Target::FasterThanPeer(1.5), Target::TimesReference(1.15)],
            memory_max: Some(MEMORY_MAX),
            note: "Sending and receiving the stream already compete for the cores. SHA-256, writing and the check add \
                   to that.",
            ..row("save to a file", jobs)
        }
    }

    /// Measures the steps that every save and every base backup must do first.
    pub fn least_save(&self, endpoint: &str) -> Row {
        let drain = |words: &[&str]| vec![line(&self.programs.drain, words)];
        let mut jobs = vec![
            self.hot(Who::Us, drain(&[endpoint, &self.output()])),
            self.hot(Who::Reference("receiving the stream"), drain(&[endpoint])),
        ];
        for job in &mut jobs {
            job.input = Input::None;
        }
        let note = "Every save and every base backup includes these steps.";
        Row { note, ..row("minimum for a save: SHA-256 and write", jobs) }
    }

    /// Measures the minimum work for a first base backup. Only the complete snapshot shows which pages are in use, and
    /// in what order.
    pub fn least_base(&self, endpoint: &str) -> Row {
        // Values do not compress.
        let packs = self.snapshot.keys * VALUE_BYTES;
        let output = self.output();
        let [spool, archive] = ["spool", "archive"].map(|name| format!("{output}/{name}"));
        let mut ours = self.hot(
            Who::Us,
            vec![
                line(&self.programs.drain, &[endpoint, &spool]),
                line(&self.programs.limits, &["write", &archive, &packs.to_string()]),
            ],
        );
        ours.before = vec![line("mkdir", &[&output])];
        let drained = vec![line(&self.programs.drain, &[endpoint])];
        let mut jobs = vec![ours, self.hot(Who::Reference("receiving the stream"), drained)];
        for job in &mut jobs {
            job.input = Input::None;
        }
        let note = "No key version is parsed or compressed.";
        Row { note, ..row("minimum for a first base backup: SHA-256, write and sync", jobs) }
    }
}

impl Row {
    /// Converts the row to one point of the scaling series. Targets are dropped, and the peer runs once.
    pub fn into_point(mut self, size: &str) -> Self {
        self.name = format!("linear {size} GB: {}", self.name);
        self.jobs.retain(|job| matches!(job.who, Who::Us | Who::Peer));
        for job in &mut self.jobs {
            job.once = job.who == Who::Peer;
        }
        self.targets.clear();
        self
    }
}

pub(super) fn row(name: &str, jobs: Vec<Job>) -> Row {
    let name = name.to_owned();
    Row { name, jobs, targets: Vec::new(), memory_max: None, same_output: false, note: "" }
}

pub(super) fn line(program: &str, words: &[&str]) -> Vec<String> {
    [program].iter().chain(words).map(|&word| word.to_owned()).collect()
}

fn strs(words: &[String]) -> Vec<&str> {
    words.iter().map(String::as_str).collect()
}
