//! Measures reads of change logs of several gigabytes.

use anyhow::Result;
use xtask::{checkout, etcd};

use super::archives::LOG_KEYS;
use super::parts::Found;
use super::report::{self, Section};
use super::series::Verdict;
use super::{Bench, data, importing};

pub const SECTION: Section = Section {
    title: "Long change logs",
    method: "A base backup of 20,000 keys is followed by incompressible updates of 1 KB. The limit is to write and sync \
             the values. `history` reads only each segment's index and the blocks that may contain the key. Memory is \
             the peak of `RssAnon`.",
    columns: &["Work", "Rekindle", "Limit", "Memory"],
};

const RESTORE: &str = "restore of 3,000,000 updates of 1 KB from the log";
const RESTORE_MERGED: &str = "restore of 5 GB of merged log, encrypted";

const UPDATES: u64 = 3_000_000;
/// Number of updates that produce 5 GB of change log, and the maximum number of objects after merging.
const MERGED_UPDATES: u64 = 4_850_000;
const MERGED_OBJECTS: f64 = 99.0;

impl Bench<'_> {
    pub fn long_log(&self, found: Found<'_>) -> Result<()> {
        // A row needs a snapshot, although these do not read it.
        let snapshot = self.store.plain(importing::FULL)?;
        let maker = self.maker(&snapshot);
        let kept = self.in_folder("log", false);
        self.init(&kept)?;
        let words = [&self.programs.a_log, &kept.place, LOG_KEYS, &UPDATES.to_string()];
        checkout::run_quietly(&mut etcd::command(&words))?;
        let outcome = self.runner.run(maker.restore_log(RESTORE, &kept, UPDATES))?;
        found(SECTION.finding(report::long_row(&outcome)));
        data::remove(&kept.files)?;

        let kept = self.in_folder("merged", true);
        self.init(&kept)?;
        let words =
            [&self.programs.a_log, &kept.place, LOG_KEYS, &MERGED_UPDATES.to_string(), "--merged"];
        let printed = checkout::run_quietly(etcd::command(&words).args(&kept.identity))?.stdout;
        let objects = String::from_utf8(printed)?.trim().parse()?;
        eprintln!("  {}", Verdict::amount(objects, MERGED_OBJECTS, |n| format!("{n:.0} objects")));
        for row in [maker.restore_log(RESTORE_MERGED, &kept, MERGED_UPDATES), maker.history(&kept)]
        {
            found(SECTION.finding(report::long_row(&self.runner.run(row)?)));
        }
        let cells = [
            "objects after merging 5 GB of incompressible change log",
            &objects.to_string(),
            "",
            "",
        ];
        found(SECTION.finding(cells.map(str::to_owned).into()));
        Ok(())
    }
}
