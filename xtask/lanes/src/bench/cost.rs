//! Measures the latency of puts while a routine job uses etcd's disk.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::Result;
use xtask::background::Background;
use xtask::{checkout, etcd};

use super::data::{self, Server};
use super::follow::Load;
use super::report::{Finding, Section};
use super::rows::line;
use super::series::Verdict;
use super::{Bench, measure};

pub const LATENCY: Section = Section {
    title: "Write latency during backups",
    method: "One member with a database of 0.8 GB takes 200 puts a second, with real fsync. Its data, the spool and \
             the encrypted archive share one disk. The jobs run in turn, 7 s apart. The load lasts until a job has ended and \
             everything is on the disk. Each figure is the median of the runs, with the maximum in brackets. The \
             ratio is the p99 divided by that during `etcdctl snapshot save`. The discarded snapshot shows etcd's own \
             share, and `dd` that of the disk. `rm` shows the cost of freeing a file at once.",
    columns: &["While this runs", "p99 of a put", "Slowest put", "Ratio", "Duration"],
};

/// Size of the database, in GB.
const SIZE: f64 = 0.8;
const RATE: &str = "200";
/// A virtual machine returns freed memory to its host 2 s and 4 s later, which can stall its disk during the next job.
const PAUSE: Duration = Duration::from_secs(7);
const PEER: &str = "`etcdctl snapshot save`";
/// An in-memory file system.
pub const MEMORY: &str = "/dev/shm";

/// The p99 and the slowest put in milliseconds, and the job's duration in seconds.
type Figures = [f64; 3];

impl Bench<'_> {
    pub fn cost(&self) -> Result<Vec<Finding>> {
        let disk = self.store.kept("servers");
        fs::create_dir(&disk)?;
        let server = self.store.server_in(&disk, &self.store.plain(SIZE)?)?;
        let rounds = (0..self.runner.runs).map(|number| self.round(&server, number));
        let rounds = rounds.collect::<Result<Vec<_>>>()?;
        let values =
            |job: usize, figure: usize| rounds.iter().map(move |round| round[job].1[figure]);
        let typical = |job, figure| median(values(job, figure).collect());
        let peer = rounds[0].iter().position(|(name, _)| *name == PEER).unwrap_or_default();
        let finding = |(job, (name, _)): (usize, &(&str, Figures))| {
            let cell = |figure, unit| {
                let most = values(job, figure).fold(0.0, f64::max);
                format!("{:.1} {unit} ({most:.1})", typical(job, figure))
            };
            let ratio = format!("{:.2}x", typical(job, 0) / typical(peer, 0));
            // The target is a tenth of the peer's figure, or ten times the idle one.
            let verdict = |figure| {
                let target = (typical(peer, figure) / 10.0).max(typical(0, figure) * 10.0);
                Verdict::at_most(typical(job, figure) / target, 1.0, "of the target").to_string()
            };
            let cells = vec![(*name).to_owned(), cell(0, "ms"), cell(1, "ms"), ratio, cell(2, "s")];
            Finding {
                section: &LATENCY,
                cells,
                verdicts: (0..2).filter(|_| job > peer).map(verdict).collect(),
            }
        };
        Ok(rounds[0].iter().enumerate().map(finding).collect())
    }

    /// Runs each job once. Rekindle's jobs follow the peer.
    fn round(&self, server: &Server, number: usize) -> Result<Vec<(&'static str, Figures)>> {
        let archive = self.in_folder(&format!("cost-{number}"), true);
        self.init(&archive)?;
        let (programs, endpoint) = (self.programs, &*server.endpoint());
        // A deletion would stall the next job, so each file is kept, with its job's number as its date.
        let (path, old) = (self.store.kept("snapshot.db"), self.store.kept("snapshots"));
        fs::create_dir(&old)?;
        let (file, rekindle) = (&*path.display().to_string(), &*programs.rekindle);
        let copy = [
            &*format!("if={}", self.store.plain(SIZE)?.path.display()),
            &format!("of={file}"),
            "bs=1M",
            "oflag=direct",
        ];
        let drill = ["drill", &archive.place, "--etcd", &programs.etcd, "--spool", &archive.spool];
        let dated = |job: usize| old.join(format!("202001{job:02}.db")).display().to_string();
        let prune = [
            "prune-snapshots",
            &old.join("%Y%m%d.db").display().to_string(),
            "--keep-last=1",
            "--yes",
        ];
        let mut round = Vec::new();
        for (name, words) in [
            ("nothing", line("sleep", &["5"])),
            ("a snapshot that is discarded", line(&programs.drain, &[endpoint])),
            ("a copy of a snapshot by `dd bs=1M oflag=direct`", line("dd", &copy)),
            (
                "`rm` of that copy",
                line("sh", &["-c", "rm \"$0\"/*; sync; sleep 1", &old.display().to_string()]),
            ),
            (PEER, line(&programs.etcdctl, &["snapshot", "save", file, "--endpoints", endpoint])),
            ("`save` to a file", line(rekindle, &["save", file, "--endpoints", endpoint])),
            ("`prune-snapshots` of one file", line(rekindle, &prune)),
            (
                "`save` that replaces a file",
                line(rekindle, &["save", &dated(6), "--endpoints", endpoint]),
            ),
            ("the first base backup", archive.save(rekindle, endpoint)),
            ("a later base backup", archive.save(rekindle, endpoint)),
            ("a drill", archive.reading(rekindle, &drill)),
        ] {
            round.push((name, self.under_puts(server, &words)?));
            if path.exists() {
                fs::rename(&path, dated(round.len()))?;
            }
        }
        let mut capture = self.capture(server, &archive.files, &[])?;
        capture.wait_for("saved base backup", self.runner.interrupt)?;
        round.push(("continuous backup", self.under_puts(server, &line("sleep", &["10"]))?));
        drop(capture);
        data::remove(&old)?;
        data::remove(&archive.files)?;
        Ok(round)
    }

    fn under_puts(&self, server: &Server, job: &[String]) -> Result<Figures> {
        self.runner.interrupt.check()?;
        let running = self.store.kept("running");
        fs::write(&running, "")?;
        measure::settle()?;
        std::thread::sleep(PAUSE);
        let mut puts =
            etcd::command(&[&*self.programs.puts, &server.endpoint(), RATE, "3600", "1"]);
        puts.arg(&running);
        let load = Background::start(puts, &self.store.kept("puts.log"))?;
        let began = Instant::now();
        checkout::run_quietly(&mut etcd::command(job))?;
        let duration = began.elapsed().as_secs_f64();
        measure::settle()?;
        fs::remove_file(running)?;
        let Load { took, .. } = Load::parse(&load.finish()?)?;
        let slowest = took.iter().map(|(tenths, _)| *tenths).max().unwrap_or_default();
        Ok([p99(&took), slowest as f64 / 10.0, duration])
    }
}

/// Returns the 99th percentile in milliseconds from a histogram with buckets of 0.1 ms.
fn p99<'a>(took: impl IntoIterator<Item = &'a (u64, u64)>) -> f64 {
    let mut took: Vec<_> = took.into_iter().copied().collect();
    took.sort_unstable();
    let (all, mut faster) = (took.iter().map(|(_, count)| count).sum::<u64>(), 0);
    let found = took.iter().find(|(_, count)| {
        faster += count;
        faster * 100 >= all * 99
    });
    found.map_or(f64::NAN, |(tenths, _)| *tenths as f64 / 10.0)
}

pub fn median(mut all: Vec<f64>) -> f64 {
    all.sort_by(f64::total_cmp);
    all.get(all.len() / 2).copied().unwrap_or(f64::NAN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_percentile_comes_from_the_histogram() {
        assert_eq!(p99(&[(500, 1), (10, 99)]), 1.0);
        assert_eq!(p99(&[(500, 2), (10, 98)]), 50.0);
    }
}
