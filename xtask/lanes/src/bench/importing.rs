//! Measures restores from etcdbrctl backups.

use anyhow::Result;
use xtask::{checkout, etcd};

use super::Bench;
use super::data;
use super::parts::Found;
use super::report::{self, Section};
use super::rows::{Input, Row, Who, line, row};
use super::runner::Outcome;
use super::series::Target;

pub const SECTION: Section = Section {
    title: "A long etcdbrctl backup",
    method: "This backup has ten times the changes of the one under [Other commands](#other-commands). Memory is the \
             peak of `RssAnon`.",
    columns: &["Work", "Rekindle", "Memory"],
};

const RESTORE: &str = "restore of an etcdbrctl backup with 300,000 changes";
const LONG: &str = "restore of an etcdbrctl backup with 3,000,000 changes";

/// Size in GB of the full snapshot that precedes the changes.
pub const FULL: f64 = 0.027;
const MEMORY_MAX: u64 = 192 << 20;

impl Bench<'_> {
    pub fn importing(&self) -> Result<Option<Outcome>> {
        self.wants(RESTORE).then(|| self.import(RESTORE, 300_000, 4.0)).transpose()
    }

    /// Shows whether the time grows linearly with the number of changes.
    pub fn long_import(&self, found: Found<'_>) -> Result<()> {
        let outcome = self.import(LONG, 3_000_000, 40.0)?;
        let time = outcome.time(|who| who == Who::Us).map(ToString::to_string);
        let cells = [LONG.to_owned(), time.unwrap_or_default(), report::peak(&outcome, Who::Us)];
        found(SECTION.finding(cells.into()));
        Ok(())
    }

    fn import(&self, name: &str, changes: u64, seconds_max: f64) -> Result<Outcome> {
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
            data::KEEP_REVISION,
            "--spool",
            &spool,
            "--data-dir",
            &output,
        ];
        let mut job = maker.hot(Who::Us, vec![line(&self.programs.rekindle, &words)]);
        job.input = Input::InPageCache(place.clone());
        let (targets, memory_max) = (vec![Target::Seconds(seconds_max)], Some(MEMORY_MAX));
        let note = "Decompressing gzip and parsing JSON share one core and bound the time.";
        let outcome = self.runner.run(Row { targets, memory_max, note, ..row(name, vec![job]) });
        data::remove(&place)?;
        outcome
    }
}
