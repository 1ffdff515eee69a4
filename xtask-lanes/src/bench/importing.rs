//! Measures restores from etcdbrctl backups.

use anyhow::Result;
use xtask::{checkout, etcd};

use super::Bench;
use super::data;
use super::rows::{Input, Row, Who, line, row};
use super::runner::Outcome;
use super::series::Target;

const RESTORE: &str = "restore of an etcdbrctl backup with 300,000 changes";
const LONG: &str = "restore of an etcdbrctl backup with 3,000,000 changes";

/// Size in GB of the full snapshot that precedes the changes.
const FULL: f64 = 0.027;
const MEMORY_MAX: u64 = 192 << 20;

impl Bench<'_> {
    /// Measures two numbers of changes. The second shows that the time grows linearly.
    pub fn importing(&self) -> Result<Vec<Outcome>> {
        let mut outcomes = Vec::new();
        for (name, changes, seconds) in [(RESTORE, 300_000, 4.0), (LONG, 3_000_000, 40.0)] {
            if !self.wants(name) {
                continue;
            }
            let full = self.store.plain(FULL)?;
            let place = self.store.kept("etcdbrctl");
            let (from, shown) = (full.path.display().to_string(), place.display().to_string());
            let make = [&self.programs.changes, &from, &shown, &changes.to_string()];
            checkout::run_quietly(&mut etcd::command(&make))?;
            let maker = self.maker(&full);
            let spool = self.store.kept("spool").display().to_string();
            let output = maker.output.display().to_string();
            let words = [
                "restore",
                &shown,
                "--allow-live-peers",
                data::QUOTA,
                "--spool",
                &spool,
                "--data-dir",
                &output,
            ];
            let mut job = maker.hot(Who::Us, vec![line(&self.programs.rekindle, &words)]);
            job.input = Input::InPageCache(place.clone());
            let (targets, memory_max) = (vec![Target::Seconds(seconds)], Some(MEMORY_MAX));
            let note = "Decompressing gzip and parsing JSON share one core and bound the time.";
            outcomes.extend(self.measure([Row {
                targets,
                memory_max,
                note,
                ..row(name, vec![job])
            }])?);
            data::remove(&place)?;
        }
        Ok(outcomes)
    }
}
