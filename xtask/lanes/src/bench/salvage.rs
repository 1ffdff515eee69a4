//! Compares the salvage of a corrupt snapshot with a restore of the intact one.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use super::data::{self, Snapshot};
use super::parts::Found;
use super::report::{Finding, Section, mebibytes};
use super::rows::{Input, Row, Who, line, row};
use super::runner::Outcome;
use super::series::{Target, Verdict};
use super::{Bench, targets};

pub const NAME: &str = "salvage";

pub const SECTION: Section = Section {
    title: "Salvage",
    method: "`salvage --accept-loss` reads a copy of the snapshot in which a branch page and 20 other pages are zeroed. In \
             the second case, both meta pages, the root page and the top page of the `key` bucket are zeroed too. The \
             ratio is its time divided by that of `restore` with the intact snapshot. Memory is the peak of `RssAnon`.",
    columns: &["Corruption", "Database", "Salvage", "Per GB", "Ratio", "Memory"],
};

const CASES: [&str; 2] = ["a branch and 20 pages", "also the meta pages and the root"];
const ZEROED_PAGES: usize = 20;
const SEED: u64 = 1;
const TIMES_RESTORE_MAX: f64 = 3.0;
const MEMORY_MAX: u64 = 256 << 20;
/// Maximum time per GB, as a multiple of that for a database of a tenth of the size.
const GROWTH_MAX: f64 = 1.5;
/// A salvage that recovers a smaller share of the keys has not done the work.
const RECOVERED_MIN: f64 = 0.95;

/// Size of a bbolt page header, and of each element after it.
const ELEMENT: u64 = 16;
const BRANCH_FLAG: u64 = 1;

impl Bench<'_> {
    /// Measures both cases at a tenth of `size` GB, and at `size` GB.
    pub fn salvage(&self, size: f64, found: Found<'_>) -> Result<()> {
        let mut per_gb_before = [None; CASES.len()];
        // The size is part of a file name, so it is rounded.
        for size in [(size * 100.0).round() / 1000.0, size] {
            let snapshot = self.store.plain(size)?;
            let gigabytes = snapshot.bytes as f64 / 1e9;
            let copy = self.store.copy(&snapshot)?;
            let file = BoltFile::open(&copy)?;
            for ((case, pages), before) in CASES.iter().zip(file.victims()?).zip(&mut per_gb_before)
            {
                pages.into_iter().try_for_each(|page| file.zero(page))?;
                let outcome = self.runner.run(self.salvage_row(&snapshot, &copy, case))?;
                data::remove(&self.store.output())?;
                let report: Value = serde_json::from_str(&outcome.printed)?;
                let keys = report["keys"].as_f64().context("the report has no `keys`")?;
                ensure!(keys >= RECOVERED_MIN * snapshot.keys as f64, "only {keys} keys recovered");
                found(finding(case, gigabytes, &outcome, before).context("a figure is missing")?);
            }
            data::remove(&copy)?;
        }
        Ok(())
    }

    fn salvage_row(&self, intact: &Snapshot, corrupt: &Path, case: &str) -> Row {
        let maker = self.maker(intact);
        let (source, output) = (corrupt.display().to_string(), maker.output());
        let words = ["salvage", &source, "--output", &output, "--accept-loss", "-w", "json"];
        let mut salvage = maker.hot(Who::Us, vec![line(&self.programs.rekindle, &words)]);
        salvage.input = Input::InPageCache(corrupt.into());
        let mut restore = maker.restores(&[]).swap_remove(0);
        restore.who = Who::Reference("restore");
        Row {
            targets: vec![Target::TimesReference(TIMES_RESTORE_MAX)],
            memory_max: Some(MEMORY_MAX),
            ..row(&format!("{NAME}: {case}"), vec![salvage, restore])
        }
    }
}

/// Applies the first of [`CASES`] to a copy of a snapshot.
pub fn corrupt(copy: &Path) -> Result<()> {
    let file = BoltFile::open(copy)?;
    let [pages, _] = file.victims()?;
    pages.into_iter().try_for_each(|page| file.zero(page))
}

/// Formats one row. `before` carries the case's time per GB from one size to the next.
fn finding(
    case: &str,
    gigabytes: f64,
    outcome: &Outcome,
    before: &mut Option<f64>,
) -> Option<Finding> {
    let (salvage, (_, restore)) = (outcome.time(|who| who == Who::Us)?, outcome.reference()?);
    let per_gb = salvage.median() / gigabytes;
    let growth = before.replace(per_gb).map(|before| {
        Verdict::at_most(per_gb / before, GROWTH_MAX, "of the smaller database's time per GB")
    });
    let verdicts = targets::verdicts(outcome).into_iter().chain(growth);
    Some(Finding {
        section: &SECTION,
        cells: vec![
            case.to_owned(),
            format!("{gigabytes:.2} GB"),
            salvage.to_string(),
            format!("{per_gb:.2} s"),
            format!("{:.2}x", salvage.median() / restore.median()),
            mebibytes(outcome.memory(Who::Us)? as f64),
        ],
        verdicts: verdicts.map(|verdict| verdict.to_string()).collect(),
    })
}

/// A bbolt file to corrupt. `crates/bolt/src/format.rs` describes the offsets.
struct BoltFile {
    file: File,
    page_size: u64,
}

impl BoltFile {
    fn open(path: &Path) -> Result<Self> {
        let file = File::options().read(true).write(true).open(path)?;
        let mut bolt = Self { file, page_size: 0 };
        bolt.page_size = bolt.number(0, 24, 4)?;
        Ok(bolt)
    }

    /// Reads a little-endian number of `size` bytes.
    fn number(&self, page: u64, offset: u64, size: usize) -> Result<u64> {
        let mut bytes = [0; 8];
        self.file.read_exact_at(&mut bytes[..size], page * self.page_size + offset)?;
        Ok(u64::from_le_bytes(bytes))
    }

    fn zero(&self, page: u64) -> Result<()> {
        Ok(self.file.write_all_at(&vec![0; self.page_size as usize], page * self.page_size)?)
    }

    /// The pages that each of [`CASES`] zeroes, in addition to those of the case before it.
    fn victims(&self) -> Result<[Vec<u64>; 2]> {
        let mut state = SEED;
        let mut below = |limit: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 33) % limit
        };
        // In a snapshot, the first meta page is the newer one.
        let (root, pages) = (self.number(0, 32, 8)?, self.number(0, 56, 8)?);
        let top = self.key_bucket(root)?;
        let (mut branch, mut child) = (top, top);
        while self.number(child, 8, 2)? == BRANCH_FLAG {
            branch = child;
            let element = ELEMENT * (1 + below(self.number(branch, 10, 2)?));
            child = self.number(branch, element + 8, 8)?;
        }
        let scattered = (0..ZEROED_PAGES).map(|_| 2 + below(pages - 2));
        Ok([scattered.chain([branch]).collect(), vec![0, 1, root, top]])
    }

    /// The top page of the `key` bucket, which the leaf `root` names.
    fn key_bucket(&self, root: u64) -> Result<u64> {
        let name = u64::from_le_bytes(*b"key\0\0\0\0\0");
        for element in (1..=self.number(root, 10, 2)?).map(|index| index * ELEMENT) {
            let key = element + self.number(root, element + 4, 4)?;
            if self.number(root, element + 8, 4)? == 3 && self.number(root, key, 3)? == name {
                return self.number(root, key + 3, 8);
            }
        }
        bail!("the snapshot has no `key` bucket")
    }
}
