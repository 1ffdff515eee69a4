//! Measures `undo` of a large deletion at the end of a day of change log.

use std::fs;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use xtask::checkout;

use super::parts::Found;
use super::report::{Finding, Section, mebibytes};
use super::rows::{Input, Job, Row, Who, line, row};
use super::{Bench, data};
use xtask::etcd;

pub const NAME: &str = "undo";

pub const SECTION: Section = Section {
    title: "Undo",
    method: "An encrypted archive has a day of merged change log of `xtask/programs/src/bin/kubernetes` with 100 nodes, \
             and no base backup during that day. A namespace with 5,000 objects is deleted in the last minute. The \
             ratio is the time divided by that of `restore` from the same archive. The time with writes includes \
             the 10 s that `undo` waits before it reads back. Memory is the peak of `RssAnon`.",
    columns: &["Work", "Updates in the log", "Time", "Ratio", "Memory"],
};

const NODES: &str = "100";
const MINUTES: u64 = 24 * 60;
const OBJECTS: usize = 5000;
const MEMORY_MAX: u64 = 256 << 20;

impl Bench<'_> {
    pub fn undo(&self, found: Found<'_>) -> Result<()> {
        let run = |words: &[&str]| checkout::run_quietly(&mut etcd::command(words));
        let (archive, records) = (self.in_folder(NAME, true), self.store.kept("undo-records"));
        self.init(&archive)?;
        fs::create_dir(&records)?;
        let mut steps = vec!["0".to_owned(), "create-shop".to_owned()];
        steps.extend((1..MINUTES - 2).map(|minute| minute.to_string()));
        steps.push("delete-shop".to_owned());
        let files: Vec<_> = steps.iter().map(|it| records.join(it).display().to_string()).collect();
        for (step, file) in steps.iter().zip(&files) {
            self.runner.interrupt.check()?;
            run(&[&self.programs.kubernetes, "-", NODES, step, file])?;
        }
        let identity = archive.identity.as_deref().context("the archive has no private key")?;
        let mut fill =
            vec![&*self.programs.a_log, &archive.place, "--encrypted-kubernetes", identity];
        fill.extend(files.iter().map(String::as_str));
        let sizes: Value = serde_json::from_slice(&run(&fill)?.stdout)?;
        data::remove(&records)?;

        let server = self.store.durable_server()?;
        let (endpoint, output) = (server.endpoint(), self.store.output().display().to_string());
        run(&[&self.programs.kubernetes, &endpoint, NODES, "0"])?;
        let job = |who, words: &[&str]| Job {
            who,
            before: ["/registry/secrets/shop/", "/registry/namespaces/shop"]
                .map(|it| {
                    line(&self.programs.etcdctl, &["del", "--prefix", it, "--endpoints", &endpoint])
                })
                .into(),
            lines: vec![archive.reading(&self.programs.rekindle, words)],
            input: Input::InPageCache(archive.files.clone()),
            boots: None,
            once: false,
        };
        let point = format!("{}@latest", archive.place);
        let undo =
            |flag| vec!["undo", &point, "-n=shop", flag, "-w=json", "--endpoints", &endpoint];
        // The simulated day begins at the Unix epoch.
        let [since, until] = ["--since=1970-01-01T23:40:00Z", "--until=1970-01-01T23:50:00Z"];
        for (work, words) in [
            ("`history --since` for ten minutes", vec!["history", &point, since, until, "-w=json"]),
            ("plan for 5,000 objects", undo("--dry-run")),
            ("plan and writes", undo("--yes")),
        ] {
            let jobs = vec![
                job(Who::Us, &words),
                job(Who::Reference("restore"), &["restore", &point, "--data-dir", &output]),
            ];
            let row = Row { memory_max: Some(MEMORY_MAX), ..row(&format!("{NAME}: {work}"), jobs) };
            let outcome = self.runner.run(row)?;
            let report: Value = serde_json::from_str(&outcome.printed)?;
            if let Some(items) = report["items"].as_array() {
                let count = items.iter().filter(|item| item["reason"].is_null()).count();
                ensure!(count == OBJECTS, "undo selected {count} objects");
            } else {
                let leases = report["routine"]["leases"].as_u64();
                ensure!(leases >= Some(6000), "the list has {leases:?} renewals of leases");
            }
            let undo = outcome.time(|who| who == Who::Us).context("a time is missing")?;
            let (_, restore) = outcome.reference().context("a time is missing")?;
            let memory = outcome.memory(Who::Us).context("the memory is missing")?;
            let cells = vec![
                work.to_owned(),
                sizes["updates"].to_string(),
                undo.to_string(),
                format!("{:.2}x", undo.median() / restore.median()),
                mebibytes(memory as f64),
            ];
            found(Finding { section: &SECTION, cells, verdicts: Vec::new() });
        }
        data::remove(&archive.files)
    }
}
