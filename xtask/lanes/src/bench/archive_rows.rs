//! Defines the archive benchmarks. Nothing is run here.

use std::path::{Path, PathBuf};

use xtask::etcd::Site;

use super::data::{KEEP_REVISION, QUOTA};
use super::rows::{Input, Job, Maker, Row, Who, line, row};
use super::series::Target;

pub const FIRST: &str = "first base backup";
pub const SECOND: &str = "second base backup, 1 % of keys changed";
pub const RESTORE: &str = "restore of a base backup";
pub const RESTORE_SEALED: &str = "restore of a base backup, encrypted";
pub const BOOT_SEALED: &str = "restore of a base backup, encrypted, until the first write";
pub const RESTORE_S3: &str = "restore of a base backup, from MinIO";
pub const PROVE: &str = "archive verify --level proven";
pub const PROVE_SEALED: &str = "archive verify --level proven, encrypted";
pub const RESTORE_LOG: &str = "restore of 300,000 updates of 1 KB from the log";
pub const RESTORE_LOG_SEALED: &str = "restore of 300,000 updates of 1 KB from the log, encrypted";
pub const RESTORE_LOG_IN_MEMORY: &str =
    "restore of 300,000 updates of 1 KB from the log, encrypted, into memory";
pub const RESTORE_KUBERNETES: &str =
    "restore of 20,000 Kubernetes keys after 300,000 updates, until the first write";
const HISTORY_MERGED: &str = "history of a key in 5 GB of merged log, encrypted";
pub const LIST: &str = "archive list of 10,000 base backups";

/// Number of base backups in the listing benchmark.
pub const BASES: u64 = 10_000;

/// Size of each value in a change log.
pub const UPDATE_BYTES: u64 = 1000;

/// Memory limit that is independent of the database size.
const MEMORY_MAX: u64 = 128 << 20;

/// Additional memory of a restore that compacts.
pub const MEMORY_PER_LIVE_KEY: u64 = 64;

/// Percentage of keys changed between two base backups.
const CHANGED_PERCENT: &str = "1";

/// An archive that exists for the duration of its benchmarks.
#[derive(Clone, Debug, Default)]
pub struct Kept {
    /// A path, or a URL.
    pub place: String,
    /// The spool directory for saves to this archive.
    pub spool: String,
    /// Private key file, if the archive is encrypted.
    pub identity: Option<String>,
    /// Flags that every command requires if the location is a URL.
    pub options: Vec<String>,
    /// The complete environment for commands on this archive. If empty, the default environment is used.
    pub variables: Vec<String>,
    /// The directory that stores the archive's objects.
    pub files: PathBuf,
}

impl Kept {
    /// Builds a command line with this archive's flags and environment.
    pub fn command(&self, rekindle: &str, words: &[&str]) -> Vec<String> {
        let mut command = Vec::new();
        if !self.variables.is_empty() {
            command = line("env", &["--ignore-environment"]);
            command.extend_from_slice(&self.variables);
        }
        command.extend(line(rekindle, words));
        command.extend_from_slice(&self.options);
        command
    }

    /// Builds a command line that can also decrypt the archive.
    pub fn reading(&self, rekindle: &str, words: &[&str]) -> Vec<String> {
        let identity = self.identity.iter().flat_map(|file| ["--identity", file]);
        self.command(rekindle, &words.iter().copied().chain(identity).collect::<Vec<_>>())
    }

    pub fn save(&self, rekindle: &str, endpoint: &str) -> Vec<String> {
        let from = ["--spool", &self.spool, "--endpoints", endpoint];
        self.command(rekindle, &[&["save", &self.place, "-w", "json"], &from[..]].concat())
    }

    fn input(&self) -> Input {
        Input::InPageCache(self.files.clone())
    }
}

impl Maker<'_> {
    /// Measures the first base backup, with a new archive for each run.
    pub fn first_base(&self, endpoint: &str) -> Row {
        let output = self.output();
        let [place, spool] = ["archive", "spool"].map(|name| format!("{output}/{name}"));
        let init = ["archive", "init", &place, "--unencrypted"];
        let kept = Kept { place: place.clone(), spool, ..Kept::default() };
        let mut ours = self.hot(Who::Us, vec![kept.save(&self.programs.rekindle, endpoint)]);
        ours.before = vec![line(&self.programs.rekindle, &init)];
        Row {
            targets: vec![Target::TimesReference(1.8)],
            memory_max: Some(MEMORY_MAX),
            note: "The snapshot is staged and checked as for a save. One pass computes HashKV and hashes and \
                   compresses each key version. A second read compares it with the received data. The server uses the \
                   same cores.",
            ..row(FIRST, self.beside_draining(ours, endpoint))
        }
    }

    /// Measures a later base backup. Keys are changed before each run, so it differs from the previous run's backup.
    pub fn second_base(&self, kept: &Kept, endpoint: &str) -> Row {
        let mut ours = self.hot(Who::Us, vec![kept.save(&self.programs.rekindle, endpoint)]);
        let keys = self.snapshot.keys.to_string();
        ours.before = vec![line(&self.programs.churn, &[endpoint, &keys, CHANGED_PERCENT])];
        Row {
            targets: vec![
                Target::TimesReference(1.3),
                Target::Percent { of: "size", part: "newBytes", most: 3.0 },
            ],
            note: "Little is compressed or written, but the whole snapshot is still staged, checked and compared.",
            ..row(SECOND, self.beside_draining(ours, endpoint))
        }
    }

    fn beside_draining(&self, ours: Job, endpoint: &str) -> Vec<Job> {
        let drained = line(&self.programs.drain, &[endpoint]);
        let mut jobs = vec![ours, self.hot(Who::Reference("receiving the stream"), vec![drained])];
        for job in &mut jobs {
            job.input = Input::None;
        }
        jobs
    }

    pub fn restore_base(&self, kept: &Kept) -> Row {
        let peer = self.restores(&[]).into_iter().find(|job| job.who == Who::Peer);
        Row {
            targets: vec![Target::FasterThanPeer(4.5)],
            memory_max: Some(MEMORY_MAX),
            note: "Rekindle checks BLAKE3 digests and decompresses while it writes the database. etcdutl hashes the \
                   snapshot, copies it and edits the copy.",
            ..row(RESTORE, [self.restoring(Who::Us, kept)].into_iter().chain(peer).collect())
        }
    }

    pub fn restore_sealed(&self, sealed: &Kept, plain: &Kept) -> Row {
        let not_sealed = self.restoring(Who::Reference("not encrypted"), plain);
        let peer = self.restores(&[]).swap_remove(1);
        Row {
            targets: vec![Target::FasterThanPeer(4.0), Target::TimesReference(1.35)],
            memory_max: Some(MEMORY_MAX),
            note: "Every byte is also decrypted with ChaCha20-Poly1305.",
            ..row(RESTORE_SEALED, vec![self.restoring(Who::Us, sealed), peer, not_sealed])
        }
    }

    /// Measures the time from the command to a serving etcd. The limit is etcd's start alone.
    pub fn restore_sealed_and_boot(&self, sealed: &Kept, site: &Site) -> Row {
        let ours = self.restoring(Who::Us, sealed);
        let who = Who::Reference("start of etcd alone");
        let start = Job { who, before: ours.lines.clone(), lines: Vec::new(), ..ours.clone() };
        let jobs = [ours, self.restores(&[]).swap_remove(1), start];
        Row {
            note: "etcd reads the whole database to index the keys. Its election timeout is 50 ms on both sides.",
            ..row(BOOT_SEALED, jobs.map(|job| Job { boots: Some(site.clone()), ..job }).into())
        }
    }

    /// Measures the restore of a base backup with 20,000 keys, followed by `updates` updates.
    pub fn restore_log(&self, name: &str, kept: &Kept, updates: u64) -> Row {
        let values = (updates * UPDATE_BYTES).to_string();
        let disk = self.limit("write + fsync of the values", &["write", &self.output(), &values]);
        Row {
            targets: vec![Target::Revisions { count: updates, least: 500_000.0 }],
            memory_max: Some(MEMORY_MAX),
            note: "Segments are read, checked against their digests and decompressed. Key versions are written \
                   unchanged.",
            ..row(name, vec![self.restoring(Who::Us, kept), disk])
        }
    }

    /// `snapshot` has the same records as the archive, for etcdutl.
    pub fn restore_kubernetes(&self, kept: &Kept, snapshot: &str, site: &Site, keys: u64) -> Row {
        let output = self.output();
        let words = ["snapshot", "restore", snapshot, "--data-dir", &output];
        let words = [&words[..], &["--bump-revision=1000000000", "--mark-compacted"]].concat();
        let mut peer = self.hot(Who::Peer, vec![line(&self.programs.etcdutl, &words)]);
        peer.input = Input::InPageCache(snapshot.into());
        let jobs = [self.restoring_with(Who::Us, kept, &[]), peer];
        let jobs = jobs.map(|job| Job { boots: Some(site.clone()), ..job });
        Row {
            targets: vec![Target::FasterThanPeer(2.5)],
            memory_max: Some(MEMORY_MAX + MEMORY_PER_LIVE_KEY * keys),
            note: "Rekindle reads the change log once and writes only live keys. etcdutl copies all versions, and etcd \
                   indexes them.",
            ..row(RESTORE_KUBERNETES, jobs.into())
        }
    }

    /// Like `restore_log`, but restores to an in-memory directory so that the disk is not the bottleneck.
    pub fn restore_log_into(&self, memory: &Path, kept: &Kept, updates: u64) -> Row {
        let output = memory.join("restored").display().to_string();
        let restore = kept.reading(
            &self.programs.rekindle,
            &["restore", &kept.place, KEEP_REVISION, "--data-dir", &output],
        );
        let before = vec![line("rm", &["-rf", &output])];
        let job = Job { before, input: kept.input(), ..self.hot(Who::Us, vec![restore]) };
        Row { jobs: vec![job], ..self.restore_log(RESTORE_LOG_IN_MEMORY, kept, updates) }
    }

    /// Measures `history` for a key that is rewritten every 20,000 updates.
    pub fn history(&self, kept: &Kept) -> Row {
        let words = ["history", &kept.place, "/bench/000004711", "-w", "simple"];
        let mut job = self.hot(Who::Us, vec![kept.reading(&self.programs.rekindle, &words)]);
        job.input = Input::InPageCache(kept.files.clone());
        Row {
            targets: vec![Target::Seconds(1.0)],
            memory_max: Some(MEMORY_MAX),
            ..row(HISTORY_MERGED, vec![job])
        }
    }

    /// Measures a restore from local S3-compatible object storage.
    pub fn restore_s3(&self, kept: &Kept) -> Row {
        let peer = self.restores(&[]).into_iter().find(|job| job.who == Who::Peer);
        Row {
            targets: vec![Target::FasterThanPeer(2.5)],
            memory_max: Some(MEMORY_MAX),
            note: "MinIO shares the cores, while etcdutl reads a local file.",
            ..row(RESTORE_S3, [self.restoring(Who::Us, kept)].into_iter().chain(peer).collect())
        }
    }

    fn restoring(&self, who: Who, kept: &Kept) -> Job {
        self.restoring_with(who, kept, &[KEEP_REVISION])
    }

    fn restoring_with(&self, who: Who, kept: &Kept, flags: &[&str]) -> Job {
        let output = self.output();
        let words = [&["restore", &kept.place, QUOTA, "--data-dir", &output], flags].concat();
        let command = kept.reading(&self.programs.rekindle, &words);
        let mut job = self.hot(who, vec![command]);
        job.input = kept.input();
        job
    }

    /// Measures verification. `bytes` is the size of the verified keyspace.
    pub fn prove(&self, kept: &Kept, bytes: u64) -> Row {
        let words = ["archive", "verify", &kept.place, "--level", "proven"];
        let command = kept.reading(&self.programs.rekindle, &words);
        let mut job = self.hot(Who::Us, vec![command]);
        job.input = kept.input();
        let (name, least) = match kept.identity {
            None => (PROVE, 2.0),
            Some(_) => (PROVE_SEALED, 1.2),
        };
        Row {
            targets: vec![Target::Rate { bytes, least }],
            note: "All objects are read, hashed and decompressed, and HashKV is computed.",
            ..row(name, vec![job])
        }
    }

    /// Measures the listing of an archive with [`BASES`] base backups at `place`.
    pub fn list(&self, place: &str) -> Row {
        let mut job =
            self.hot(Who::Us, vec![line(&self.programs.rekindle, &["archive", "list", place])]);
        job.input = Input::InPageCache(place.into());
        Row {
            targets: vec![Target::Seconds(2.0)],
            note: "The header of each base backup is read.",
            ..row(LIST, vec![job])
        }
    }
}
