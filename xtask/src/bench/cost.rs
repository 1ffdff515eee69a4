//! What a capture costs the etcd that it follows: how long puts take beside it.
//!
//! That is held against a watch whose events are thrown away. Whatever shares a disk with etcd's log delays it, so a
//! capture is measured with its archive and spool there, and with both in memory. A save to a file of that disk is held against
//! etcd's own.

use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::Bench;
use super::data::{self, Server, Snapshot};
use super::follow::{Finding, Load, STEADY_RATE, remove_archive};
use super::measure;
use super::series::Verdict;
use crate::background::Background;
use crate::{checkout, etcd};

pub const COST: &str = "cost of a capture to etcd";

/// For how long is measured how long puts take.
const SECONDS: u64 = 15;
/// How many times as long as beside the watch the slowest hundredth of them may take.
const TAIL_MAX: f64 = 1.05;
const BASE_MAX: f64 = 1.25;
/// When that is measured.
const PHASES: [(&str, f64); 3] = [
    ("during its first base", BASE_MAX),
    ("of the tail", TAIL_MAX),
    ("during a later base", BASE_MAX),
];
/// A capture takes snapshots a minute apart.
const SNAPSHOTS_APART: Duration = Duration::from_secs(62);
/// A file system in memory.
pub const MEMORY: &str = "/dev/shm";

/// 99th percentiles of one round, in milliseconds.
#[derive(Clone, Copy, Debug)]
struct Round {
    /// Beside a watch whose events are thrown away.
    watch: f64,
    /// While a snapshot is taken besides, and thrown away, too.
    snapshot: f64,
    /// While one is digested and written to a file that is never synced, which is removed then: the least of a base.
    passing: f64,
    /// Beside a capture, in each phase.
    on_disk: [f64; PHASES.len()],
    in_memory: [f64; PHASES.len()],
    /// While a snapshot is saved, by us and by etcd's own tool.
    saves: [f64; 2],
}

impl Bench<'_> {
    pub fn cost(&self, source: &Snapshot) -> Result<Vec<Finding>> {
        eprintln!("{COST}");
        let server = self.store.server(source)?;
        let memory = tempfile::tempdir_in(MEMORY).context("cannot make a folder in memory")?;
        let in_memory = memory.path().join("archive");
        let (mut rounds, mut left) = (Vec::new(), Vec::new());
        for round in 0..self.runner.runs {
            self.runner.interrupt.check()?;
            let on_disk = self.store.kept(&format!("cost-{round}"));
            let saved = ["rekindle", "etcdctl"]
                .map(|tool| self.store.kept(&format!("cost-{round}-{tool}.db")));
            let found = self.round(&server, &on_disk, &in_memory, &saved)?;
            eprintln!("  p99 in ms: {found:.2?}");
            rounds.push(found);
            remove_archive(&in_memory)?;
            // A disk that is told what is free keeps etcd waiting meanwhile, so nothing is removed from it before the end.
            left.push(on_disk);
            left.extend(saved);
        }
        left.iter().try_for_each(|path| remove_archive(path))?;
        Ok(findings(&rounds))
    }

    fn round(
        &self,
        server: &Server,
        on_disk: &Path,
        in_memory: &Path,
        [ours, theirs]: &[PathBuf; 2],
    ) -> Result<Round> {
        let drained = self.drain(server)?;
        measure::settle()?;
        let watch = self.p99(server)?;
        measure::settle()?;
        let words = [self.programs.drain.as_str(), &server.endpoint()];
        let taken = Background::start(etcd::command(&words), &self.store.kept("snapshot.log"))?;
        let snapshot = self.p99(server)?;
        drop(taken);
        let passing = self.beside_passing(server)?;
        drop(drained);
        let on_disk = self.beside_capture(server, on_disk)?;
        let in_memory = self.beside_capture(server, in_memory)?;
        let saves = [
            self.beside_save(server, &[&self.programs.rekindle, "save"], ours)?,
            self.beside_save(server, &[&self.programs.etcdctl, "snapshot", "save"], theirs)?,
        ];
        Ok(Round { watch, snapshot, passing, on_disk, in_memory, saves })
    }

    /// While a snapshot passes through a file of etcd's disk.
    fn beside_passing(&self, server: &Server) -> Result<f64> {
        measure::settle()?;
        let (file, endpoint) = (self.store.kept("passing.db"), server.endpoint());
        let mut load = self.puts(server, STEADY_RATE, SECONDS)?;
        let words = [&self.programs.drain, &endpoint, &file.display().to_string()];
        checkout::run_quietly(&mut etcd::command(&words))?;
        data::remove(&file)?;
        self.wait_until_over(&mut load)?;
        Ok(Load::parse(&load.said()?)?.p99_ms)
    }

    /// While a snapshot is saved to a file.
    fn beside_save(&self, server: &Server, save: &[&str], file: &Path) -> Result<f64> {
        measure::settle()?;
        let mut command = etcd::command(save);
        command.arg(file).args(["--endpoints", &server.endpoint()]);
        let mut saving = Background::start(command, &self.store.kept("save.log"))?;
        let found = self.p99(server)?;
        self.wait_until_over(&mut saving)?;
        ensure!(file.exists(), "nothing was saved:\n{}", saving.said()?);
        Ok(found)
    }

    /// Beside a capture into a new archive, in each phase.
    fn beside_capture(&self, server: &Server, archive: &Path) -> Result<[f64; PHASES.len()]> {
        self.init_anew(archive)?;
        measure::settle()?;
        let began = Instant::now();
        let mut follower = self.capture(server, archive, &[])?;
        let first_base = self.p99(server)?;
        follower.wait_for("writing into", self.runner.interrupt)?;
        measure::settle()?;
        let of_tail = self.p99(server)?;
        thread::sleep(SNAPSHOTS_APART.saturating_sub(began.elapsed()));
        measure::settle()?;
        follower.signal("-USR1")?;
        let later_base = self.p99(server)?;
        follower.wait_for("equal to what was there", self.runner.interrupt)?;
        Ok([first_base, of_tail, later_base])
    }

    /// The 99th percentile of puts, in milliseconds.
    fn p99(&self, server: &Server) -> Result<f64> {
        let mut load = self.puts(server, STEADY_RATE, SECONDS)?;
        self.wait_until_over(&mut load)?;
        Ok(Load::parse(&load.said()?)?.p99_ms)
    }
}

fn findings(rounds: &[Round]) -> Vec<Finding> {
    let median = |of: &dyn Fn(&Round) -> f64| median(rounds.iter().map(of).collect());
    let (watch, snapshot) = (median(&|round| round.watch), median(&|round| round.snapshot));
    let passing = median(&|round| round.passing);
    let finding = |place: &str, phase: &str, ours: f64, most: f64| Finding {
        work: format!("{COST}, {STEADY_RATE} writes/s, {place}, {phase}"),
        found: format!(
            "p99 of puts {ours:.2} ms; beside a watch that throws all away {watch:.2} ms, and while a snapshot is \
             thrown away, too, {snapshot:.2} ms; while one passes through a file of that disk, {passing:.2} ms"
        ),
        verdicts: vec![Verdict::at_most(ours / watch, most, "of a watch").to_string()],
    };
    let [ours, theirs] = [0, 1].map(|tool| median(&|round| round.saves[tool]));
    let mut findings = vec![Finding {
        work: format!("{COST}: what a save to a file of etcd's disk costs, {STEADY_RATE} writes/s"),
        found: format!("p99 of puts {ours:.0} ms; beside etcdctl snapshot save {theirs:.0} ms"),
        verdicts: vec![Verdict::at_most(ours / theirs, 1.0, "of that").to_string()],
    }];
    for (number, (phase, most)) in PHASES.into_iter().enumerate() {
        let on_disk = median(&|round| round.on_disk[number]);
        let in_memory = median(&|round| round.in_memory[number]);
        findings.push(finding("all on one disk", phase, on_disk, most));
        findings.push(finding("archive and spool in memory", phase, in_memory, most));
    }
    findings
}

pub fn median(mut all: Vec<f64>) -> f64 {
    all.sort_by(f64::total_cmp);
    all.get(all.len() / 2).copied().unwrap_or(f64::NAN)
}
