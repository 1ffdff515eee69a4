//! Measures how much longer commands take if the bucket is far away.

use std::time::Duration;

use anyhow::{Context, Result};
use rekindle_testkit::proxy::{Fault, Proxy};
use xtask::{checkout, etcd};

use super::archive_rows::Kept;
use super::data::KEEP_REVISION;
use super::minio::Minio;
use super::parts::Found;
use super::report::{Finding, Section, mebibytes};
use super::rows::{Input, Job, Row, Who, line, row};
use super::series::Verdict;
use super::{Bench, cost};

pub const NAME: &str = "distant storage";

pub const SECTION: Section = Section {
    title: "Distant storage",
    method: "An encrypted archive in MinIO has one base backup. MinIO keeps it in memory and shares the cores. Each \
             command runs through a proxy that adds no delay, and through one that adds 100 ms to each request. The \
             peer downloads a plain snapshot through the second proxy with curl, and restores it with `etcdutl`. \
             Memory is the peak of `RssAnon`.",
    columns: &["Work", "Near", "Distant", "Peer", "Memory"],
};

const LATENCY: Duration = Duration::from_millis(100);
/// The target for a distant restore: this multiple of a near one, plus a second.
const SLOWDOWN_MAX: f64 = 1.5;
const MEMORY_MAX: u64 = 160 << 20;

impl Bench<'_> {
    pub fn distant(&self, found: Found<'_>) -> Result<()> {
        let (rekindle, memory) = (&*self.programs.rekindle, tempfile::tempdir_in(cost::MEMORY)?);
        let minio = Minio::start(memory.path())?;
        let archive = minio.archive(self.in_folder("distant", true));
        self.init(&archive)?;
        let server = self.store.server(&self.store.plain(self.size())?)?;
        let (snapshot, endpoint) = (format!("{}.db", archive.place), server.endpoint());
        let save = archive.command(rekindle, &["save", &snapshot, "--endpoints", &endpoint]);
        for words in [archive.save(rekindle, &endpoint), save] {
            checkout::run_quietly(&mut etcd::command(&words))?;
        }
        drop(server);

        let [near, far] = [Duration::ZERO, LATENCY]
            .map(|it| Proxy::start(minio.endpoint_url(), Fault::Latency(it)));
        let (place, output) = (&*archive.place, self.store.output().display().to_string());
        let job = |who, lines| Job {
            who,
            before: Vec::new(),
            lines,
            input: Input::None,
            boots: None,
            once: false,
        };
        let restore = ["restore", place, KEEP_REVISION, "--data-dir", &output];
        for (work, words) in [
            ("restore", &restore[..]),
            ("archive verify", &["archive", "verify", place]),
            ("archive list", &["archive", "list", place]),
            ("archive stats", &["archive", "stats", place]),
            ("archive prune", &["archive", "prune", place, "--keep-last=1", "--yes"]),
        ] {
            let through = |proxy: &Proxy| {
                let options = vec!["--endpoint-url".to_owned(), proxy.url()];
                vec![Kept { options, ..archive.clone() }.reading(rekindle, words)]
            };
            let mut jobs =
                vec![job(Who::Us, through(&far)), job(Who::Reference("near"), through(&near))];
            if words == restore {
                let file = self.store.kept("download").display().to_string();
                let words = ["snapshot", "restore", &file, "--data-dir", &output];
                let download = minio.download(&far.url(), &snapshot, &file);
                jobs.push(job(Who::Peer, vec![download, line(&self.programs.etcdutl, &words)]));
            }
            let row = Row { memory_max: Some(MEMORY_MAX), ..row(&format!("{NAME}: {work}"), jobs) };
            let outcome = self.runner.run(row)?;
            let distant = outcome.time(|who| who == Who::Us).context("a time is missing")?;
            let (_, near) = outcome.reference().context("a time is missing")?;
            let peer = outcome.time(|who| who == Who::Peer);
            let limit = near.median() * SLOWDOWN_MAX + 1.0;
            let verdict =
                peer.map(|_| Verdict::amount(distant.median(), limit, |it| format!("{it:.1} s")));
            let cells = vec![
                work.to_owned(),
                near.to_string(),
                distant.to_string(),
                peer.map(ToString::to_string).unwrap_or_default(),
                mebibytes(outcome.memory(Who::Us).context("the memory is missing")? as f64),
            ];
            let verdicts = verdict.iter().map(ToString::to_string).collect();
            found(Finding { section: &SECTION, cells, verdicts });
        }
        Ok(())
    }
}
