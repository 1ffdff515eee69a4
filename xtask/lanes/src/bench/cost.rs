//! Measures the effect of continuous backup on put latency, compared with a watch that discards its events.
//!
//! On a shared machine, p99 latency varies several-fold from one minute to the next. So two servers hold the same keys,
//! one with a capture and one with the baseline watch, and the load alternates between them every few seconds. The
//! capture is frozen during the baseline's turn. If everything is on one disk, the kernel's writeback for the capture
//! may still fall into that turn.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use xtask::background::Background;
use xtask::etcd;

use super::Bench;
use super::data::{Server, Snapshot};
use super::follow::{Load, STEADY_RATE};
use super::measure;
use super::report::{Finding, Section};
use super::series::Verdict;

const COST: &str = "cost of a capture to etcd";

pub const LATENCY: Section = Section {
    title: "Effect of continuous backup on write latency",
    method: "Two single-member servers hold the database described above. A load of 2,000 writes/s alternates between \
             them in turns of 2 s. The baseline server has only a watch that discards its events. The figures are the \
             99th percentile (p99) of put latency. Use the worse of the two ratios: the median hides a rare stall, and \
             one stall of the baseline hides the cost in the overall p99. Data in memory stands in for a dedicated \
             disk. The rows without capture show etcd's own share of the cost.",
    columns: &[
        "etcd's data",
        "During",
        "Turns",
        "p99",
        "Baseline p99",
        "Ratio",
        "Median ratio per turn (95 % interval)",
    ],
};

/// Length of one turn in seconds. At this load, one turn causes one flush.
const TURN: u64 = 2;
/// Number of turns per run while capture only streams changes.
const TAIL_TURNS: usize = 20;
/// Number of HashKV turns per run.
const HASHES: usize = 3;
/// etcdctl's default timeout of 5 s is too short for a large database under load.
const PATIENT: &str = "--command-timeout=120s";
/// The measured phases, each with its maximum p99 latency as a multiple of the baseline.
const PHASES: [(&str, Option<f64>); 5] = [
    ("capture", Some(1.05)),
    ("the first base backup", Some(1.25)),
    ("a later base backup", Some(1.25)),
    ("a discarded snapshot, without capture", None),
    ("a HashKV request, without capture", None),
];
/// Capture waits a minute between snapshots.
const SNAPSHOTS_APART: Duration = Duration::from_secs(62);
/// Time for capture to receive pending watch events before it is frozen. Otherwise it would detect that it is behind.
const DRAINS: Duration = Duration::from_millis(100);
/// Upper bound on the turns that a base backup takes.
const TURNS_MAX: usize = 100;
/// An in-memory file system.
pub const MEMORY: &str = "/dev/shm";

/// One measured turn and one baseline turn.
type Pair = [Load; 2];

/// Two servers: `watched` has the baseline watch that discards its events, and `followed` has the capture.
struct Stage {
    watched: Server,
    followed: Server,
    _watch: Background,
}

impl Bench<'_> {
    pub fn cost(&self, source: &Snapshot) -> Result<Vec<Finding>> {
        let memory =
            tempfile::tempdir_in(MEMORY).context("cannot create an in-memory directory")?;
        let disk = self.store.kept("servers");
        std::fs::create_dir(&disk)?;
        let places = [("in memory", memory.path()), ("on the shared disk", &disk)];
        let mut findings = Vec::new();
        for (name, place) in places {
            eprintln!("{COST}, {name}");
            let watched = self.store.server_in(place, source)?;
            let followed = self.store.server_in(place, source)?;
            let stage = Stage { _watch: self.drain(&watched)?, watched, followed };
            let mut phases = [const { Vec::new() }; PHASES.len()];
            for _ in 0..self.runner.runs {
                phases.iter_mut().zip(self.round(&stage)?).for_each(|(all, more)| all.extend(more));
            }
            let found = PHASES.iter().zip(phases);
            findings.extend(found.map(|((what, most), pairs)| finding(name, what, &pairs, *most)));
        }
        Ok(findings)
    }

    /// Runs a capture into a new archive and measures every phase.
    fn round(&self, stage: &Stage) -> Result<[Vec<Pair>; PHASES.len()]> {
        let archive = self.store.kept("cost");
        self.init_anew(&archive)?;
        measure::settle()?;
        let (began, capture) = (Instant::now(), self.capture(&stage.followed, &archive, &[])?);
        let first_base = self.until_it_says(stage, &capture, "writing to archive")?;
        measure::settle()?;
        let tail = (0..TAIL_TURNS).map(|_| self.pair(stage, &stage.followed, &capture));
        let tail = tail.collect::<Result<_>>()?;
        thread::sleep(SNAPSHOTS_APART.saturating_sub(began.elapsed()));
        capture.signal("-USR1")?;
        let later_base = self.until_it_says(stage, &capture, "consistent with the archive")?;
        drop(capture);
        measure::settle()?;
        Ok([tail, first_base, later_base, self.beside_snapshot(stage)?, self.beside_hash(stage)?])
    }

    fn until_it_says(&self, stage: &Stage, capture: &Background, text: &str) -> Result<Vec<Pair>> {
        let mut pairs = Vec::new();
        while !capture.printed()?.contains(text) {
            ensure!(pairs.len() < TURNS_MAX, "no base backup was created:\n{}", capture.printed()?);
            pairs.push(self.pair(stage, &stage.followed, capture)?);
        }
        Ok(pairs)
    }

    /// Measures the cost of a snapshot itself, independent of the client that reads it.
    fn beside_snapshot(&self, stage: &Stage) -> Result<Vec<Pair>> {
        let drain = etcd::command(&[&self.programs.drain, &stage.watched.endpoint()]);
        let mut taking = Background::start(drain, &self.store.kept("snapshot.log"))?;
        let mut pairs = Vec::new();
        while !taking.has_ended()? {
            pairs.push(self.pair(stage, &stage.watched, &taking)?);
        }
        taking.finish()?;
        Ok(pairs)
    }

    /// Measures the cost of a HashKV request. The work runs in etcd and cannot be frozen, so the baseline turn waits
    /// for it.
    fn beside_hash(&self, stage: &Stage) -> Result<Vec<Pair>> {
        let endpoint = stage.watched.endpoint();
        let ask = [&self.programs.etcdctl, "endpoint", "hashkv", "--endpoints", &endpoint, PATIENT];
        let pair = |_| {
            let mut asking = Background::start(etcd::command(&ask), &self.store.kept("hash.log"))?;
            let ours = self.turn(&stage.watched)?;
            self.wait_until_over(&mut asking)?;
            asking.finish()?;
            Ok([ours, self.turn(&stage.watched)?])
        };
        (0..HASHES).map(pair).collect()
    }

    /// Runs one turn on `server` while `beside` runs, then one baseline turn while `beside` is frozen.
    fn pair(&self, stage: &Stage, server: &Server, beside: &Background) -> Result<Pair> {
        let ours = self.turn(server)?;
        thread::sleep(DRAINS);
        beside.signal("-STOP")?;
        let watch = self.turn(&stage.watched)?;
        beside.signal("-CONT")?;
        Ok([ours, watch])
    }

    fn turn(&self, server: &Server) -> Result<Load> {
        let mut load = self.puts(server, STEADY_RATE, TURN)?;
        self.wait_until_over(&mut load)?;
        Load::parse(&load.printed()?)
    }
}

fn finding(place: &str, what: &str, pairs: &[Pair], most: Option<f64>) -> Finding {
    let [ours, watch] = [0, 1].map(|side| p99(pairs.iter().flat_map(|pair| &pair[side].took)));
    let ratios: Vec<_> =
        pairs.iter().map(|[ours, watch]| p99(&ours.took) / p99(&watch.took)).collect();
    let (overall, typical) = (ours / watch, median(ratios.clone()));
    let spread = confidence(ratios).map(|(low, high)| format!(" ({low:.2}–{high:.2})"));
    Finding {
        section: &LATENCY,
        cells: vec![
            place.to_owned(),
            what.to_owned(),
            pairs.len().to_string(),
            format!("{ours:.1} ms"),
            format!("{watch:.1} ms"),
            format!("{overall:.2}x"),
            format!("{typical:.2}x{}", spread.unwrap_or_default()),
        ],
        verdicts: vec![verdict(overall, typical, most)],
    }
}

/// Judges by the worse of the two ratios. The median hides a rare stall caused by capture. One stall in a baseline turn
/// hides capture's cost in the overall percentile.
fn verdict(overall: f64, typical: f64, most: Option<f64>) -> String {
    let worse = overall.max(typical);
    match most {
        Some(most) => Verdict::at_most(worse, most, "of the watch").to_string(),
        None => format!("{worse:.2}x of the watch"),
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

/// Returns the 95 % confidence interval of the median: about √n ranks on either side of the middle (normal
/// approximation of the binomial). Requires at least six values.
fn confidence(mut all: Vec<f64>) -> Option<(f64, f64)> {
    all.sort_by(f64::total_cmp);
    let count = all.len() as f64;
    let low = ((count / 2.0 - 0.98 * count.sqrt()) as usize).saturating_sub(1);
    (all.len() >= 6).then(|| (all[low], all[all.len() - 1 - low]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_of_a_hundred_lies_between_the_40th_and_the_61st() {
        assert_eq!(confidence((1..=100).rev().map(f64::from).collect()), Some((40.0, 61.0)));
        assert_eq!(confidence(vec![2.0, 1.0]), None);
    }

    #[test]
    fn a_stall_beside_the_watch_reaches_no_target() {
        assert!(verdict(0.24, 2.56, Some(1.25)).ends_with("**not reached**"));
        assert!(verdict(2.56, 1.0, Some(1.25)).ends_with("**not reached**"));
        assert!(verdict(1.2, 1.1, Some(1.25)).ends_with(": reached"));
    }

    #[test]
    fn one_slow_turn_of_many_counts_in_the_percentile() {
        assert_eq!(p99(&[(900, 10), (12, 500), (15, 490)]), 1.5);
        assert_eq!(p99(&[(900, 11), (12, 500), (15, 489)]), 90.0);
    }
}
