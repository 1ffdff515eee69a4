//! Measures how soon the plan of a restore appears from a week's archive in distant object storage.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use rekindle_testkit::proxy::{Fault, Proxy};
use xtask::{checkout, etcd};

use super::archive_rows::Kept;
use super::minio::Minio;
use super::parts::Found;
use super::report::{Finding, Section};
use super::rows::{Input, Job, Who, row};
use super::series::Verdict;
use super::{Bench, cost};

pub const NAME: &str = "busy week";

pub const SECTION: Section = Section {
    title: "A busy week on S3",
    method: "An encrypted archive holds a week, merged and pruned with the agent's defaults, just before its daily prune. \
             The first five hours have the load of 1,000 nodes. After them, each flush has one update, so the archive \
             has a busy cluster's number of objects but not its size. MinIO keeps them in memory and shares the cores. \
             A proxy adds 20 ms to each request. The time is that of `restore --dry-run`.",
    columns: &["Point", "Objects", "Plan", "Requests", "Listings among them"],
};

/// Source of the program that writes the week. The week is written again when it changes.
const WRITER: &str = "xtask/programs/src/bin/a_log/week.rs";
const NODES: &str = "1000";
/// Minutes of full load. They fill a segment of the last merge level, and exceed what a plan scans for lost changes.
const BUSY_MINUTES: u64 = 300;
const LATENCY: Duration = Duration::from_millis(20);
const SECONDS_MAX: f64 = 2.0;

impl Bench<'_> {
    pub fn week(&self, found: Found<'_>) -> Result<()> {
        let packed = self.store.cached(("week", "tar"), WRITER, |file| self.pack_week(file))?;
        let memory = tempfile::tempdir_in(cost::MEMORY)?;
        tar("--extract", &packed, memory.path(), &[])?;
        let read = |name| fs::read_to_string(memory.path().join(name));
        let (start, objects) = (read("start")?, read("objects")?);
        let minio = Minio::start(&memory.path().join("minio"))?;
        let (stored, endpoint) =
            (minio.archive(local_archive(memory.path())), minio.endpoint_url());
        let proxy = Proxy::start(endpoint, Fault::Latency(LATENCY));
        let distant = Kept { options: vec!["--endpoint-url".to_owned(), proxy.url()], ..stored };
        let target = self.store.output().display().to_string();
        for (work, point) in [("oldest, by time", &*start), ("newest", "latest")] {
            let source = format!("{}@{point}", distant.place);
            let words = ["restore", &source, "--data-dir", &target, "--dry-run"];
            let lines = vec![distant.reading(&self.programs.rekindle, &words)];
            let job = Job {
                who: Who::Us,
                before: Vec::new(),
                lines,
                input: Input::None,
                boots: None,
                once: false,
            };
            let row = row(&format!("{NAME}: {work}"), vec![job]);
            self.runner.once(&row)?;
            let requests = proxy.take_requests();
            let is_listing =
                |line: &&String| line.contains("list-type=2") || line.contains("?versions");
            let listings = requests.iter().filter(is_listing).count();
            let outcome = self.runner.run(row)?;
            proxy.take_requests();
            let time = outcome.time(|who| who == Who::Us).context("a time is missing")?;
            let verdict = Verdict::amount(time.median(), SECONDS_MAX, |it| format!("{it:.1} s"));
            let mut cells = vec![work.to_owned(), objects.clone(), time.to_string()];
            cells.extend([requests.len(), listings].map(|it| it.to_string()));
            found(Finding { section: &SECTION, cells, verdicts: vec![verdict.to_string()] });
        }
        Ok(())
    }

    /// Writes the week and uploads it. `file` gets MinIO's drive, the private key, a time at the
    /// start of the week and the number of objects.
    fn pack_week(&self, file: &Path) -> Result<()> {
        let memory = tempfile::tempdir_in(cost::MEMORY)?;
        let local = local_archive(memory.path());
        fs::write(memory.path().join("start"), self.write_week(&local)?)?;
        let minio = Minio::start(&memory.path().join("minio"))?;
        let upload = Kept { options: Vec::new(), ..minio.archive(local.clone()) };
        let words = [&*local.place, "--upload", &upload.place, minio.endpoint_url()];
        let objects = output(&upload.command(&self.programs.a_log, &words))?;
        fs::write(memory.path().join("objects"), objects)?;
        drop(minio);
        tar("--create", file, memory.path(), &["minio", "identity", "start", "objects"])
    }

    /// Fills the archive, and returns a time in its first minute of change log.
    fn write_week(&self, archive: &Kept) -> Result<String> {
        self.init(archive)?;
        let records = tempfile::tempdir_in(cost::MEMORY)?;
        let identity = archive.identity.clone().context("the archive has no private key")?;
        let mut words =
            vec![self.programs.a_log.clone(), archive.place.clone(), "--week".to_owned(), identity];
        for minute in (0..=BUSY_MINUTES).map(|minute| minute.to_string()) {
            self.runner.interrupt.check()?;
            let file = records.path().join(&minute).display().to_string();
            checkout::run_quietly(&mut etcd::command(&[
                &*self.programs.kubernetes,
                "-",
                NODES,
                &minute,
                &file,
            ]))?;
            words.push(file);
        }
        Ok(output(&words)?.replace(":00Z", ":30Z"))
    }
}

/// Describes an encrypted archive whose files and private key are in `directory`.
fn local_archive(directory: &Path) -> Kept {
    let path = |name: &str| directory.join(name).display().to_string();
    Kept { place: path("archive"), identity: Some(path("identity")), ..Kept::default() }
}

fn tar(action: &str, file: &Path, directory: &Path, names: &[&str]) -> Result<()> {
    let mut tar = etcd::command(&["tar", action, "--file"]);
    checkout::run_quietly(tar.arg(file).arg("--directory").arg(directory).args(names)).map(drop)
}

fn output(words: &[String]) -> Result<String> {
    let printed = checkout::run_quietly(&mut etcd::command(words))?.stdout;
    Ok(String::from_utf8_lossy(&printed).trim().to_owned())
}
