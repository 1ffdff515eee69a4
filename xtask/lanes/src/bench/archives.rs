//! Creates the archives for the benchmarks, one per use, from a server restored from a snapshot.

use anyhow::{Context, Result};
use serde_json::Value;
use xtask::{checkout, etcd};

use super::Bench;
use super::archive_rows::{self as names, Kept};
use super::data::{self, Server, Snapshot};
use super::minio::Minio;
use super::rows::Row;
use super::runner::Outcome;
use super::series::Verdict;

/// Rows that read an archive in a local directory.
const READING: [&str; 5] =
    [names::RESTORE, names::RESTORE_SEALED, names::BOOT_SEALED, names::PROVE, names::PROVE_SEALED];

/// Change log benchmarks: the row name, and whether the archive is encrypted.
const LOGS: [(&str, bool); 2] = [(names::RESTORE_LOG, false), (names::RESTORE_LOG_SEALED, true)];
const LOG_UPDATES: u64 = 300_000;
/// Number of keys in the base backup that precedes each change log.
pub const LOG_KEYS: &str = "20000";

/// Maximum requests per GB of keyspace for a restore.
const REQUESTS_PER_GB: f64 = 400.0;

/// Results of the archive benchmarks.
#[derive(Default)]
pub struct Archives {
    pub outcomes: Vec<Outcome>,
    /// Counts of requests and objects, as rows of [`super::report::SIZES`].
    pub requests: Vec<Vec<String>>,
}

impl Bench<'_> {
    /// Runs all archive benchmarks at one database size.
    pub fn archives(&self, snapshot: &Snapshot) -> Result<Archives> {
        let mut all = Archives::default();
        let of_a_server = [names::FIRST, names::SECOND, names::RESTORE_S3];
        if of_a_server.iter().chain(&READING).any(|name| self.wants(name)) {
            self.of_a_server(snapshot, &mut all)?;
        }
        for (name, sealed) in LOGS.into_iter().filter(|(name, ..)| self.wants(name)) {
            let kept = self.in_folder("log", sealed);
            self.init(&kept)?;
            let words = [&self.programs.a_log, &kept.place, LOG_KEYS, &LOG_UPDATES.to_string()];
            checkout::run_quietly(&mut etcd::command(&words))?;
            let row = self.maker(snapshot).restore_log(name, &kept, LOG_UPDATES);
            let memory = tempfile::tempdir_in(super::cost::MEMORY)?;
            let unbound = sealed
                .then(|| self.maker(snapshot).restore_log_into(memory.path(), &kept, LOG_UPDATES));
            all.outcomes.extend(self.measure([row].into_iter().chain(unbound))?);
            data::remove(&kept.files)?;
        }
        if self.wants(names::RESTORE_KUBERNETES) {
            self.registry_log(snapshot, &mut all)?;
        }
        if self.wants(names::LIST) {
            let place = self.store.kept("many").display().to_string();
            let count = names::BASES.to_string();
            let words = [&self.programs.many_bases, &place, &count];
            checkout::run_quietly(&mut etcd::command(&words))?;
            all.outcomes.extend(self.measure([self.maker(snapshot).list(&place)])?);
        }
        Ok(all)
    }

    fn of_a_server(&self, snapshot: &Snapshot, all: &mut Archives) -> Result<()> {
        let maker = self.maker(snapshot);
        let server = self.store.server(snapshot)?;
        let endpoint = server.endpoint();
        all.outcomes
            .extend(self.measure([maker.first_base(&endpoint), maker.least_base(&endpoint)])?);
        let is_read = READING.iter().any(|name| self.wants(name));
        let read = is_read.then(|| self.two_kept(&server)).transpose()?;
        let stored = self.wants(names::RESTORE_S3).then(|| self.in_minio(&server)).transpose()?;
        if self.wants(names::SECOND) {
            let kept = self.in_folder("churned", false);
            self.fill(&kept, &server)?;
            all.outcomes.extend(self.measure([maker.second_base(&kept, &endpoint)])?);
        }
        // Stop the server so that the remaining benchmarks have all cores.
        drop(server);
        if let Some((plain, sealed, bytes)) = read {
            let [site] = etcd::Site::find(["default"])?;
            all.outcomes.extend(self.measure([
                maker.restore_base(&plain),
                maker.restore_sealed(&sealed, &plain),
                maker.restore_sealed_and_boot(&sealed, &site),
                maker.prove(&plain, bytes),
                maker.prove(&sealed, bytes),
            ])?);
        }
        if let Some((minio, kept, bytes)) = stored {
            let row = maker.restore_s3(&kept);
            all.requests.push(self.count(&minio, &row, bytes)?);
            all.outcomes.extend(self.measure([row])?);
        }
        Ok(())
    }

    /// Creates an unencrypted and an encrypted archive. Also returns the size of their keyspace in bytes.
    fn two_kept(&self, server: &Server) -> Result<(Kept, Kept, u64)> {
        let (plain, sealed) = (self.in_folder("plain", false), self.in_folder("sealed", true));
        self.fill(&sealed, server)?;
        let bytes = self.fill(&plain, server)?;
        Ok((plain, sealed, bytes))
    }

    fn registry_log(&self, snapshot: &Snapshot, all: &mut Archives) -> Result<()> {
        let kept = self.in_folder("registry", false);
        self.init(&kept)?;
        let words = [&self.programs.a_log, &kept.place, LOG_KEYS, "300000", "--registry"];
        checkout::run_quietly(&mut etcd::command(&words))?;
        let exported = self.store.kept("registry.db");
        let file = exported.display().to_string();
        let export =
            kept.command(&self.programs.rekindle, &["archive", "export", &kept.place, &file]);
        checkout::run_quietly(&mut etcd::command(&export))?;
        let ([site], keys) = (etcd::Site::find(["default"])?, LOG_KEYS.parse()?);
        let row = self.maker(snapshot).restore_kubernetes(&kept, &file, &site, keys);
        let mebibytes = |bytes: u64| bytes as f64 / f64::from(1 << 20);
        let size = mebibytes(self.runner.restored_bytes(&row)?);
        let live = mebibytes(keys * names::UPDATE_BYTES);
        let with_history = mebibytes(exported.metadata()?.len());
        eprintln!(
            "  size: {}",
            Verdict::amount(size / live, 2.0, |n| format!("{n:.2}x of live data"))
        );
        all.requests.push(vec![
            "size of the database restored from 20,000 Kubernetes keys after 300,000 updates".to_owned(),
            format!("{size:.0} MiB for {live:.0} MiB of live values ({with_history:.0} MiB with history)"),
        ]);
        all.outcomes.extend(self.measure([row])?);
        data::remove(&exported)?;
        data::remove(&kept.files)
    }

    /// Describes an archive in a local directory. It is encrypted if `sealed` is set.
    pub fn in_folder(&self, name: &str, sealed: bool) -> Kept {
        let path = |part: &str| self.store.kept(&format!("{name}{part}")).display().to_string();
        Kept {
            place: path(""),
            spool: path("-spool"),
            identity: sealed.then(|| path("-identity")),
            files: self.store.kept(name),
            ..Kept::default()
        }
    }

    fn in_minio(&self, server: &Server) -> Result<(Minio, Kept, u64)> {
        let minio = Minio::start(&self.store.kept("minio"))?;
        let kept = minio.archive(self.in_folder("minio", false));
        let bytes = self.fill(&kept, server)?;
        Ok((minio, kept, bytes))
    }

    /// Creates the archive and saves a base backup to it. Returns the size of its key versions in bytes.
    fn fill(&self, kept: &Kept, server: &Server) -> Result<u64> {
        self.init(kept)?;
        let save = kept.save(&self.programs.rekindle, &server.endpoint());
        let printed = checkout::run_quietly(&mut etcd::command(&save))?.stdout;
        let printed: Value =
            serde_json::from_slice(&printed).context("`save` did not print JSON")?;
        printed["size"].as_u64().context("`save` did not print a size")
    }

    pub fn init(&self, kept: &Kept) -> Result<()> {
        let rekindle = &self.programs.rekindle;
        let init = ["archive", "init", &kept.place];
        let init = match &kept.identity {
            None => kept.command(rekindle, &[&init[..], &["--unencrypted"]].concat()),
            Some(file) => kept.command(rekindle, &[&init[..], &["--generate-keys", file]].concat()),
        };
        checkout::run_quietly(&mut etcd::command(&init)).map(drop)
    }

    /// Counts the requests of one restore.
    fn count(&self, minio: &Minio, restore: &Row, bytes: u64) -> Result<Vec<String>> {
        let before = minio.requests_at_rest()?;
        self.runner.once(restore)?;
        let requests = (minio.requests_at_rest()? - before) as f64;
        let gigabytes = bytes as f64 / 1e9;
        let verdict = Verdict::amount(requests / gigabytes, REQUESTS_PER_GB, |n| format!("{n:.0}"));
        eprintln!("  requests per GB: {verdict}");
        Ok(vec![
            format!("requests to restore {gigabytes:.2} GB of key versions from MinIO"),
            format!("{requests} ({:.0} per GB)", requests / gigabytes),
        ])
    }
}
