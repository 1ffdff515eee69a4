//! Benchmarks of the inspection commands: `keys`, `get`, `history` and `diff`.

use anyhow::Result;
use xtask::{checkout, etcd};

use super::Bench;
use super::data::{self, Snapshot};
use super::rows::{Input, Maker, Row, Who, line, row};
use super::runner::Outcome;
use super::series::Target;

const KEYS: &str = "keys with a prefix, archive with 300,000 updates";
const GET: &str = "get of a key, archive with 300,000 updates";
const HISTORY: &str = "history of a key, archive with 300,000 updates";
const DIFF: &str = "diff of two points with 10,000 updates between them";
const TREE: &str = "keys --tree of a snapshot";
const COMPARE: &str = "diff of two snapshots";

/// Archive contents, about 1 GB of key versions in total.
const ARCHIVED_KEYS: u64 = 700_000;
const UPDATES: u64 = 300_000;
const BETWEEN: u64 = 10_000;

const MEMORY_MAX: u64 = 128 << 20;
/// Memory limit for comparing two snapshots: a fixed part and a part per key.
const COMPARED: u64 = 64 << 20;
const COMPARED_PER_KEY: u64 = 48;

impl Bench<'_> {
    /// Runs all inspection benchmarks.
    pub fn looking(&self, snapshot: &Snapshot, size: f64) -> Result<Vec<Outcome>> {
        let mut outcomes = Vec::new();
        if [KEYS, GET, HISTORY, DIFF].iter().any(|name| self.wants(name)) {
            let place = self.store.kept("looked-into");
            let shown = place.display().to_string();
            let init = [&self.programs.rekindle, "archive", "init", &shown, "--unencrypted"];
            checkout::run_quietly(&mut etcd::command(&init))?;
            let (keys, updates) = (ARCHIVED_KEYS.to_string(), UPDATES.to_string());
            let fill = [&self.programs.a_log, &shown, &keys, &updates];
            checkout::run_quietly(&mut etcd::command(&fill))?;
            outcomes.extend(self.measure(self.maker(snapshot).of_archive(&shown))?);
            data::remove(&place)?;
        }
        outcomes.extend(self.measure([self.maker(snapshot).tree()])?);
        if self.wants(COMPARE) {
            let other = self.store.compacted(size)?;
            outcomes.extend(self.measure([self.maker(snapshot).compare(&other)])?);
        }
        Ok(outcomes)
    }
}

impl Maker<'_> {
    fn looks(&self, name: &str, seconds: f64, words: &[&str]) -> Row {
        let job = self.hot(Who::Us, vec![line(&self.programs.rekindle, words)]);
        let targets = vec![Target::Seconds(seconds)];
        Row { targets, memory_max: Some(MEMORY_MAX), ..row(name, vec![job]) }
    }

    fn of_archive(&self, place: &str) -> [Row; 4] {
        let last = ARCHIVED_KEYS + 1 + UPDATES;
        let [before, after] = [last - BETWEEN, last].map(|point| format!("{place}@{point}"));
        // One of the first keys. It was updated once after the base backup.
        let key = "/bench/000004711";
        let mut rows = [
            Row {
                note: "All key versions are read, because there is no index by prefix.",
                ..self.looks(KEYS, 1.0, &["keys", place, "/bench/0000047"])
            },
            Row {
                note: "Only blocks that may contain the key are read.",
                ..self.looks(GET, 1.0, &["get", place, key])
            },
            Row {
                note: "As for `get`, across all packs and segments of the timeline.",
                ..self.looks(HISTORY, 1.0, &["history", place, key, "-w", "simple"])
            },
            Row {
                note: "Only the change log between the two points is read.",
                ..self.looks(DIFF, 2.0, &["diff", &before, &after])
            },
        ];
        for job in rows.iter_mut().flat_map(|row| &mut row.jobs) {
            job.input = Input::InPageCache(place.into());
        }
        rows
    }

    fn tree(&self) -> Row {
        let file = self.snapshot.path.display().to_string();
        Row {
            note: "One pass over all key versions, with a hash of each key.",
            ..self.looks(TREE, 3.0, &["keys", &file, "--tree"])
        }
    }

    fn compare(&self, other: &Snapshot) -> Row {
        let [one, other] = [self.snapshot, other].map(|it| it.path.display().to_string());
        Row {
            memory_max: Some(COMPARED + COMPARED_PER_KEY * self.snapshot.keys),
            note: "Both are read twice: first for hashes, then for the names of the keys that differ (a quarter of \
                   them).",
            ..self.looks(COMPARE, 10.0, &["diff", &one, &other])
        }
    }
}
