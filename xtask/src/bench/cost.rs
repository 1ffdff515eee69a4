//! What a capture costs the etcd that it follows: how long puts take beside it, against a watch whose events are thrown away.
//!
//! On a shared machine the 99th percentile of one minute is several times that of the next. So there are two servers with the
//! same keys, one with each follower, and the load goes to them in turn, for seconds. What is not measured is frozen meanwhile.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::Bench;
use super::data::{Server, Snapshot};
use super::follow::{Finding, Load, STEADY_RATE};
use super::measure;
use super::series::Verdict;
use crate::background::Background;
use crate::etcd;

pub const COST: &str = "cost of a capture to etcd";

/// Seconds of one turn: at this load, what makes one flush.
const TURN: u64 = 2;
/// Turns of the tail for each run that is asked for.
const TAIL_TURNS: usize = 20;
/// How many times as long as beside the watch the slowest hundredth of puts may take.
const TAIL_MAX: f64 = 1.05;
const BASE_MAX: f64 = 1.25;
/// Of a base that is read slowly.
const BANDWIDTH: &str = "--snapshot-bandwidth=20MiB";
/// A capture takes snapshots a minute apart.
const SNAPSHOTS_APART: Duration = Duration::from_secs(62);
/// What is frozen first takes in what the watch has still to say, or it would find itself behind.
const DRAINS: Duration = Duration::from_millis(100);
/// No base takes more turns.
const TURNS_MAX: usize = 400;
/// A file system in memory.
pub const MEMORY: &str = "/dev/shm";

/// 99th percentiles in milliseconds, of one turn each: beside what is measured, and beside the watch alone.
type Pair = (f64, f64);

/// Two servers, of which the first is watched by what throws all away.
struct Stage {
    watched: Server,
    followed: Server,
    _watch: Background,
}

impl Bench<'_> {
    pub fn cost(&self, source: &Snapshot) -> Result<Vec<Finding>> {
        let memory = tempfile::tempdir_in(MEMORY).context("cannot make a folder in memory")?;
        let disk = self.store.kept("servers");
        std::fs::create_dir(&disk)?;
        let places = [
            ("etcd in memory, as on a disk of its own", memory.path()),
            ("all on one disk", &disk),
        ];
        let mut findings = Vec::new();
        for (name, place) in places {
            eprintln!("{COST}, {name}");
            let watched = self.store.server_in(place, source)?;
            let followed = self.store.server_in(place, source)?;
            let stage = Stage { _watch: self.drain(&watched)?, watched, followed };
            let [tail, base] = self.beside_capture(&stage)?;
            let all = [
                ("the tail", tail, Some(TAIL_MAX)),
                (
                    "a base with `--snapshot-bandwidth 20MiB`",
                    self.beside_slow_base(&stage)?,
                    Some(BASE_MAX),
                ),
                ("a base at full speed", base, Some(BASE_MAX)),
                (
                    "no capture, a snapshot that is thrown away",
                    self.beside_snapshots(&stage)?,
                    None,
                ),
            ];
            findings.extend(
                all.map(|(what, pairs, most)| finding(&format!("{name}: {what}"), &pairs, most)),
            );
        }
        Ok(findings)
    }

    /// While it follows the tail, and while it makes bases after its first.
    fn beside_capture(&self, stage: &Stage) -> Result<[Vec<Pair>; 2]> {
        let capture = self.begin(stage, &[])?;
        let mut snapshot = Instant::now();
        let turns =
            (0..TAIL_TURNS * self.runner.runs).map(|_| self.pair(stage, &stage.followed, &capture));
        let (tail, mut bases) = (turns.collect::<Result<_>>()?, Vec::new());
        for _ in 0..self.runner.runs {
            thread::sleep(SNAPSHOTS_APART.saturating_sub(snapshot.elapsed()));
            snapshot = Instant::now();
            bases.extend(self.beside_base(stage, &capture)?);
        }
        Ok([tail, bases])
    }

    fn beside_slow_base(&self, stage: &Stage) -> Result<Vec<Pair>> {
        let capture = self.begin(stage, &[BANDWIDTH])?;
        thread::sleep(SNAPSHOTS_APART);
        self.beside_base(stage, &capture)
    }

    /// A capture into a new archive, once that has its first base.
    fn begin(&self, stage: &Stage, flags: &[&str]) -> Result<Background> {
        let archive = self.store.kept("cost");
        self.init_anew(&archive)?;
        let mut capture = self.capture(&stage.followed, &archive, flags)?;
        capture.wait_for("writing into", self.runner.interrupt)?;
        measure::settle()?;
        Ok(capture)
    }

    /// From the request for a base until it is there.
    fn beside_base(&self, stage: &Stage, capture: &Background) -> Result<Vec<Pair>> {
        let made = |capture: &Background| {
            Ok::<_, anyhow::Error>(capture.said()?.matches("equal to what was there").count())
        };
        let (before, mut pairs) = (made(capture)?, Vec::new());
        capture.signal("-USR1")?;
        while made(capture)? == before {
            ensure!(pairs.len() < TURNS_MAX, "no base was made:\n{}", capture.said()?);
            pairs.push(self.pair(stage, &stage.followed, capture)?);
        }
        Ok(pairs)
    }

    /// What any snapshot at full speed costs, whoever reads it.
    fn beside_snapshots(&self, stage: &Stage) -> Result<Vec<Pair>> {
        let (words, log) =
            ([&self.programs.drain, &stage.watched.endpoint()], self.store.kept("snapshot.log"));
        let mut pairs = Vec::new();
        for _ in 0..self.runner.runs {
            let mut taking = Background::start(etcd::command(&words), &log)?;
            while !taking.has_ended()? {
                pairs.push(self.pair(stage, &stage.watched, &taking)?);
            }
        }
        Ok(pairs)
    }

    /// A turn of a server beside a program, and one of the watch alone.
    fn pair(&self, stage: &Stage, server: &Server, beside: &Background) -> Result<Pair> {
        let ours = self.p99(server)?;
        thread::sleep(DRAINS);
        beside.signal("-STOP")?;
        let watch = self.p99(&stage.watched)?;
        beside.signal("-CONT")?;
        Ok((ours, watch))
    }

    /// The 99th percentile of the puts of a turn, in milliseconds.
    fn p99(&self, server: &Server) -> Result<f64> {
        let mut load = self.puts(server, STEADY_RATE, TURN)?;
        self.wait_until_over(&mut load)?;
        Ok(Load::parse(&load.said()?)?.p99_ms)
    }
}

fn finding(what: &str, pairs: &[Pair], most: Option<f64>) -> Finding {
    let side = |of: fn(&Pair) -> f64| {
        let worst = pairs.iter().map(of).fold(0.0, f64::max);
        format!("{:.1} ms (the worst {worst:.0})", median(pairs.iter().map(of).collect()))
    };
    let ratios: Vec<_> = pairs.iter().map(|(ours, watch)| ours / watch).collect();
    let (ratio, (low, high)) = (median(ratios.clone()), confidence(ratios));
    let against = format!("of the watch, {low:.2}–{high:.2} with 95 % confidence");
    Finding {
        work: format!("{COST}, {STEADY_RATE} writes/s, {what}"),
        found: format!(
            "p99 of puts, median of {} turns of {TURN} s: {}; beside a watch that throws all away {}",
            pairs.len(),
            side(|pair| pair.0),
            side(|pair| pair.1)
        ),
        verdicts: vec![match most {
            Some(most) => Verdict::at_most(ratio, most, &against).to_string(),
            None => format!("{ratio:.2}x {against}"),
        }],
    }
}

pub fn median(mut all: Vec<f64>) -> f64 {
    all.sort_by(f64::total_cmp);
    all.get(all.len() / 2).copied().unwrap_or(f64::NAN)
}

/// Where the true median lies 95 times of 100: about √n places either side of the middle (the binomial's normal approximation).
fn confidence(mut all: Vec<f64>) -> (f64, f64) {
    all.sort_by(f64::total_cmp);
    let count = all.len() as f64;
    let low = ((count / 2.0 - 0.98 * count.sqrt()) as usize).saturating_sub(1);
    let at = |value: Option<&f64>| value.copied().unwrap_or(f64::NAN);
    (at(all.get(low)), at(all.iter().rev().nth(low)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_of_a_hundred_lies_between_the_40th_and_the_61st() {
        assert_eq!(confidence((1..=100).rev().map(f64::from).collect()), (40.0, 61.0));
        assert_eq!(confidence(vec![2.0, 1.0]), (1.0, 2.0));
    }
}
