//! Measures the slowest put while capture records member hashes.

use std::time::Duration;

use anyhow::{Result, ensure};
use xtask::{checkout, etcd};

use super::Bench;
use super::data::{self, Server};
use super::gateway::{self, Plan, Writers};
use super::measure;
use super::overhead::Objects;
use super::parts::Found;
use super::report::{Finding, Section};
use super::series::Verdict;

pub const SECTION: Section = Section {
    title: "Effect of hash checks on write latency",
    method: "One server holds keys of 2 KB, receives 200 puts/s and is compacted every 10 s. It shares its disk with \
             the archive. Each row covers 60 s after the first base backup. Capture checks hashes every 10 s instead of \
             every hour. The hashes are counted in the archive, which must then pass \
             `archive verify --level proven`. The ratio compares the slowest put with that of the first row.",
    columns: &["Keys", "During", "Hashes recorded", "p99", "Slowest put", "Ratio"],
};

const RATE: u64 = 200;
const COMPACTION_INTERVAL: Duration = Duration::from_secs(10);
/// Number of compactions before and during a measurement.
const WARM_UP_COMPACTIONS: u32 = 2;
const MEASURED_COMPACTIONS: u32 = 6;

/// The slowest put must be within this ratio of the slowest without capture, or below `SLOWEST_MS_MAX`.
const RATIO_MAX: f64 = 1.5;
const SLOWEST_MS_MAX: f64 = 100.0;

/// Put latencies of one measurement, in milliseconds.
#[derive(Clone, Copy, Debug)]
struct Latency {
    p99: f64,
    slowest: f64,
}

impl Bench<'_> {
    /// Measures a database of `size` GB without capture, and then with it.
    pub fn hash_checks(&self, size: f64, found: Found<'_>) -> Result<()> {
        let (server, keys) = (self.store.durable_server()?, data::keys(size));
        let fill = Plan {
            keys,
            value_bytes: 2000,
            puts: keys,
            puts_per_transaction: 100,
            rate: None,
            connections: 4,
        };
        Writers::start(&server.endpoint(), fill)?.finish(self.runner.interrupt)?;
        let load = Writers::start(&server.endpoint(), Plan::steady(RATE, keys))?;
        measure::settle()?;
        self.compact_regularly(&server, &load, WARM_UP_COMPACTIONS)?;
        let baseline = self.compact_regularly(&server, &load, MEASURED_COMPACTIONS)?;
        let finding = |during: &str, hashes: usize, latency: Latency| Finding {
            section: &SECTION,
            cells: vec![
                keys.to_string(),
                during.to_owned(),
                hashes.to_string(),
                format!("{:.1} ms", latency.p99),
                format!("{:.0} ms", latency.slowest),
                format!("{:.2}x", latency.slowest / baseline.slowest),
            ],
            verdicts: Vec::new(),
        };
        found(finding("no capture", 0, baseline));
        let (hashes, latency) = self.beside_capture(&server, &load)?;
        let verdicts = vec![verdict(latency.slowest, baseline.slowest).to_string()];
        found(Finding { verdicts, ..finding("capture", hashes, latency) });
        load.stop().map(drop)
    }

    /// Measures the load during a capture into a new archive. Also returns the number of hashes recorded meanwhile.
    fn beside_capture(&self, server: &Server, load: &Writers) -> Result<(usize, Latency)> {
        let (archive, flags) = (self.in_folder("hashes", false), &["--hash-check-interval=10s"]);
        self.init(&archive)?;
        let mut capture = self.start_capture("writer", server, &archive, flags)?;
        capture.wait_for("writing to archive", self.runner.interrupt)?;
        measure::settle()?;
        self.compact_regularly(server, load, WARM_UP_COMPACTIONS)?;
        let before = Objects::count(&archive);
        let latency = self.compact_regularly(server, load, MEASURED_COMPACTIONS)?;
        let hashes = Objects::count(&archive).since(before).witnesses;
        ensure!(hashes > 0, "no hash was recorded during the measurement:\n{}", capture.printed()?);
        capture.stop()?;
        let verify =
            [&self.programs.rekindle, "archive", "verify", &archive.place, "--level=proven"];
        checkout::run_quietly(&mut etcd::command(&verify))?;
        data::remove(&archive.files)?;
        Ok((hashes, latency))
    }

    /// Lets the load run for `count` compaction intervals, and returns its latency in that time.
    fn compact_regularly(&self, server: &Server, load: &Writers, count: u32) -> Result<Latency> {
        load.take_latencies();
        for _ in 0..count {
            // The revision is not the newest by the time it is compacted, as with Kubernetes.
            let revision = load.revision();
            self.pause(Duration::from_secs(1))?;
            gateway::compact(&server.endpoint(), revision)?;
            self.pause(COMPACTION_INTERVAL - Duration::from_secs(1))?;
        }
        let mut latencies = load.take_latencies();
        latencies.sort_unstable();
        let puts = latencies.len();
        let planned = RATE * COMPACTION_INTERVAL.as_secs() * u64::from(count);
        ensure!(puts as u64 > planned / 2, "etcd acknowledged only {puts} of {planned} puts");
        let milliseconds = |rank: usize| latencies[rank].as_secs_f64() * 1000.0;
        Ok(Latency { p99: milliseconds(puts * 99 / 100), slowest: milliseconds(puts - 1) })
    }
}

fn verdict(slowest_ms: f64, baseline_ms: f64) -> Verdict {
    let most = SLOWEST_MS_MAX.max(RATIO_MAX * baseline_ms);
    Verdict::amount(slowest_ms, most, |milliseconds| format!("{milliseconds:.0} ms"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn either_limit_reaches_the_target() {
        let cases = [(90.0, 20.0), (140.0, 100.0), (110.0, 20.0), (160.0, 100.0)];
        let reached = cases.map(|(slowest, baseline)| verdict(slowest, baseline).reached);
        assert_eq!(reached, [true, true, false, false]);
    }
}
