//! Compares the main commands on a database of etcd's recommended maximum size with the same commands on a smaller one.

use super::data::KEEP_REVISION;
use std::path::Path;
use std::time::Instant;

use anyhow::Result;
use xtask::etcd;

use super::parts::Found;
use super::report::{Finding, Section, mebibytes};
use super::rows::line;
use super::series::Verdict;
use super::{Bench, data, measure, salvage};

pub const NAME: &str = "full size";

pub const SECTION: Section = Section {
    title: "The largest recommended database",
    method: "Each command runs once on 2 million keys of 2 KB (8.2 GB), and once on the database of the first table. \
             The archive is encrypted. Growth is the time per GB divided by that for the smaller database. Memory is \
             the peak of `RssAnon` of the command and its child processes, which include the etcd of a drill.",
    columns: &["Work", "Time", "Per GB", "Growth", "Memory"],
};

/// etcd's recommended maximum, in GB.
const LARGEST: f64 = 8.0;
const GROWTH_MAX: f64 = 1.3;
/// The memory limit of the operator's pods.
const MEMORY_MAX: f64 = (1_u64 << 30) as f64;
const PEER: &str = "restore by etcdutl";
const RESTORE: &str = "restore";

/// The cost of one command.
struct Cost {
    work: &'static str,
    seconds: f64,
    per_gb: f64,
    memory: f64,
}

impl Bench<'_> {
    pub fn full_size(&self, size: f64, found: Found<'_>) -> Result<()> {
        let (small, large) = (self.costs(size)?, self.costs(LARGEST)?);
        let seconds = |work| large.iter().find(|it| it.work == work).map(|it| it.seconds);
        for (small, large) in small.iter().zip(&large) {
            let growth = large.per_gb / small.per_gb;
            let mut verdicts = Vec::new();
            if large.work != PEER {
                verdicts.push(Verdict::at_most(
                    growth,
                    GROWTH_MAX,
                    "of the smaller database's time per GB",
                ));
                verdicts.push(Verdict::amount(large.memory, MEMORY_MAX, mebibytes));
            }
            if let Some(peer) = seconds(PEER).filter(|_| large.work == RESTORE) {
                verdicts.push(Verdict::at_least(peer / large.seconds, 3.0, "as fast"));
            }
            let cells = vec![
                large.work.to_owned(),
                format!("{:.1} s", large.seconds),
                format!("{:.2} s", large.per_gb),
                format!("{growth:.2}x"),
                mebibytes(large.memory),
            ];
            let verdicts = verdicts.iter().map(ToString::to_string).collect();
            found(Finding { section: &SECTION, cells, verdicts });
        }
        Ok(())
    }

    /// Runs each command once on a database of `size` GB.
    fn costs(&self, size: f64) -> Result<Vec<Cost>> {
        let (snapshot, programs) = (self.store.plain(size)?, self.programs);
        let (file, output) = (snapshot.path.display().to_string(), self.maker(&snapshot).output());
        let mut costs = Vec::new();
        let mut run = |work, input: Option<&Path>, words: Vec<String>| -> Result<()> {
            self.runner.interrupt.check()?;
            measure::settle()?;
            input.map(measure::warm).transpose()?;
            let began = Instant::now();
            let memory = measure::peak_memory(etcd::command(&words), measure::LOOK_SELDOM)? as f64;
            let seconds = began.elapsed().as_secs_f64();
            eprintln!("  {NAME}, {size} GB: {work}: {seconds:.1} s, {}", mebibytes(memory));
            costs.push(Cost {
                work,
                seconds,
                per_gb: seconds * 1e9 / snapshot.bytes as f64,
                memory,
            });
            data::remove(&self.store.output())
        };
        let ours = |words: &[&str]| line(&programs.rekindle, words);
        let archive = self.in_folder(&format!("full-{size}"), true);
        self.init(&archive)?;

        let server = self.store.server(&snapshot)?;
        let endpoint = server.endpoint();
        run("save", None, ours(&["save", &output, "--endpoints", &endpoint]))?;
        run("first base backup", None, archive.save(&programs.rekindle, &endpoint))?;
        drop(server);

        let input = Some(&*snapshot.path);
        run(RESTORE, input, ours(&["restore", &file, KEEP_REVISION, "--data-dir", &output]))?;
        let words = ["snapshot", "restore", &file, "--data-dir", &output];
        run(PEER, input, line(&programs.etcdutl, &words))?;

        let (input, place) = (Some(&*archive.files), &*archive.place);
        let reading = |words: &[&str]| archive.reading(&programs.rekindle, words);
        run(
            "restore of a base backup",
            input,
            reading(&["restore", place, KEEP_REVISION, "--data-dir", &output]),
        )?;
        let verify = reading(&["archive", "verify", place, "--level", "proven"]);
        run("archive verify --level proven", input, verify)?;
        run(
            "drill",
            input,
            reading(&["drill", place, "--etcd", &programs.etcd, "--spool", &archive.spool]),
        )?;
        data::remove(&archive.files)?;

        let copy = self.store.copy(&snapshot)?;
        salvage::corrupt(&copy)?;
        let source = copy.display().to_string();
        run(
            "salvage",
            Some(&copy),
            ours(&["salvage", &source, "--output", &output, "--accept-loss"]),
        )?;
        data::remove(&copy)?;
        Ok(costs)
    }
}
