//! Measures how soon the plan of a restore appears from a week's archive in distant object storage.

use std::time::Duration;

use anyhow::{Context, Result};
use rekindle_testkit::proxy::{Fault, Proxy};
use xtask::{checkout, etcd};

use super::archive_rows::Kept;
use super::minio::Minio;
use super::report::{Finding, Section};
use super::rows::{Input, Job, Who, row};
use super::series::Verdict;
use super::{Bench, cost, data};

pub const NAME: &str = "busy week";

pub const SECTION: Section = Section {
    title: "A busy week on S3",
    method: "An encrypted archive holds a week, merged and pruned with the agent's defaults, just before its daily prune. \
             The first five hours have the load of 1,000 nodes. After them, each flush has one update, so the archive \
             has a busy cluster's number of objects but not its size. MinIO keeps them in memory and shares the cores. \
             A proxy adds 20 ms to each request. The time is that of `restore --dry-run`.",
    columns: &["Point", "Objects", "Plan", "Requests", "Listings among them"],
};

const NODES: &str = "1000";
/// Minutes of full load. They fill a segment of the last merge level, and exceed what a plan scans for lost changes.
const BUSY_MINUTES: u64 = 300;
const LATENCY: Duration = Duration::from_millis(20);
const SECONDS_MAX: f64 = 2.0;

impl Bench<'_> {
    pub fn week(&self, found: &mut impl FnMut(Finding)) -> Result<()> {
        eprintln!("{NAME}");
        let memory = tempfile::tempdir_in(cost::MEMORY)?;
        let files = memory.path().join("archive");
        let local = Kept { place: files.display().to_string(), ..self.in_folder("week", true) };
        let start = self.write_week(&local)?;
        let minio = Minio::start(&memory.path().join("minio"))?;
        let (stored, endpoint) = (minio.archive(local.clone()), minio.endpoint_url());
        let words = [&*local.place, "--upload", &stored.place, endpoint];
        let upload = Kept { options: Vec::new(), ..stored.clone() };
        let objects = output(&upload.command(&self.programs.a_log, &words))?;
        data::remove(&files)?;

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
            let listings = requests.iter().filter(|line| line.contains("list-type=2")).count();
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

fn output(words: &[String]) -> Result<String> {
    let printed = checkout::run_quietly(&mut etcd::command(words))?.stdout;
    Ok(String::from_utf8_lossy(&printed).trim().to_owned())
}
