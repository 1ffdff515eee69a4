//! Measures capture's peak resident memory under a burst of updates.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::Bench;
use super::data;
use super::gateway::{Plan, Writers};
use super::measure;
use super::overhead::Objects;
use super::report::{Finding, Section, mebibytes};
use super::series::Verdict;

pub const SECTION: Section = Section {
    title: "Memory of continuous backup",
    method: "`capture` runs with default settings and an encrypted archive. 300,000 updates of 1 KB to 20,000 keys are \
             written as fast as etcd accepts them. The figures are the peak resident memory (`VmHWM`) once the \
             archive has every update and its merges have finished, and again after a base backup.",
    columns: &["Load", "Watches abandoned", "Merged segments", "Peak", "Peak with a base backup"],
};

/// Updates per transaction in each run.
pub const TRANSACTION_SIZES: [u64; 2] = [1, 10];
const UPDATES: u64 = 300_000;
const KEYS: u64 = 20_000;
const RESIDENT_MAX: u64 = 128 << 20;
/// Merges are finished once no merged segment has appeared for this long, which is three flushes.
const MERGE_PAUSE: Duration = Duration::from_secs(15);

impl Bench<'_> {
    pub fn resident_memory(&self, puts_per_transaction: u64) -> Result<Finding> {
        let name = format!("resident-{puts_per_transaction}");
        let (server, archive) = (self.store.empty_server()?, self.in_folder(&name, true));
        self.init(&archive)?;
        let mut capture = self.start_capture("writer", &server, &archive, &[])?;
        capture.wait_for("writing to archive", self.runner.interrupt)?;
        let steady = Plan::steady(10, KEYS);
        let burst =
            Plan { puts: UPDATES, puts_per_transaction, rate: None, connections: 32, ..steady };
        let rate = Writers::start(&server.endpoint(), burst)?.finish(self.runner.interrupt)?;
        // A merge starts after a flush, so a light load keeps the flushes going.
        let load = Writers::start(&server.endpoint(), steady)?;
        self.wait_until_it_has(&name, self.revision(&server)?)?;
        let merged = loop {
            let before = Objects::count(&archive).merged_segments;
            self.pause(MERGE_PAUSE)?;
            if Objects::count(&archive).merged_segments == before {
                break before;
            }
        };
        let peak = measure::peak_resident(capture.pid())?;
        self.take_base_backup(&capture)?;
        let peaks = [peak, measure::peak_resident(capture.pid())?].map(|bytes| bytes as f64);
        let abandoned = capture.printed()?.matches("catching up from a snapshot").count();
        // Updates that arrive in a snapshot are not merged.
        ensure!(merged > 0 || abandoned > 0, "no segment was merged:\n{}", capture.printed()?);
        load.stop()?;
        capture.stop()?;
        data::remove(&archive.files)?;
        let verdict = |peak| Verdict::amount(peak, RESIDENT_MAX as f64, mebibytes).to_string();
        Ok(Finding {
            section: &SECTION,
            cells: vec![
                format!("{rate:.0} writes/s, {puts_per_transaction} per transaction"),
                abandoned.to_string(),
                merged.to_string(),
                mebibytes(peaks[0]),
                mebibytes(peaks[1]),
            ],
            verdicts: peaks.map(verdict).into(),
        })
    }
}
