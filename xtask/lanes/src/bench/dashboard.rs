//! Measures how soon the dashboard's pages appear, and the latency of its API.

use std::path::Path;

use anyhow::{Context, Result};
use xtask::packages;

use super::parts::Found;
use super::report::{Finding, Section};
use super::series::{Series, Verdict};
use super::{Bench, rate};
use crate::pages::browser::Browser;
use crate::pages::{self, PACKAGES, PAGES};

pub const SECTION: Section = Section {
    title: "Dashboard",
    method: "`xtask/programs/src/bin/fleet` serves 200 simulated clusters. Chromium shares the cores, and loads each \
             page that `cargo xtask pages` checks. The blank page shows the browser's own share of the time. Each API \
             path gets 200 requests/s for 10 s.",
    columns: &["Work", "Result"],
};

/// Maximum delay of a page's first paint after that of a blank page, in seconds.
const PAINT_DELAY_MAX: f64 = 0.3;
const LATENCY_MS_MAX: f64 = 50.0;

impl Bench<'_> {
    pub fn dashboard(&self, found: Found<'_>) -> Result<()> {
        packages::install(&PACKAGES)?;
        let (folder, interrupt) = (tempfile::tempdir()?, self.runner.interrupt);
        let fleet = Path::new(&self.programs.fleet);
        let (_agent, url, token) = pages::serve(fleet, folder.path(), &["200"], interrupt)?;
        let browser = Browser::start(folder.path(), interrupt)?;
        browser.look(1024, false)?;
        browser.open(&url)?;
        pages::sign_in(&browser, &token, interrupt)?;
        let paint = |path: &str| self.first_paint(&browser, &format!("{url}{path}"));
        let blank = paint("/healthz")?;
        let painted = PAGES.map(|(_, path)| Ok((path, paint(path)?)));
        let mut painted = painted.into_iter().collect::<Result<Vec<_>>>()?;
        drop(browser);
        painted.sort_by(|(_, one), (_, other)| one.median().total_cmp(&other.median()));
        let (path, slowest) = painted.last().context("no page was loaded")?;
        let delay = slowest.median() - blank.median();
        let verdict = Verdict::amount(delay, PAINT_DELAY_MAX, |it| format!("{it:.2} s later"));
        let row = |work: &str, result: String| SECTION.finding(vec![work.to_owned(), result]);
        found(row("first paint of a blank page", blank.to_string()));
        found(row("first paint of the median page", painted[painted.len() / 2].1.to_string()));
        let slowest =
            row(&format!("first paint of the slowest page, `{path}`"), slowest.to_string());
        found(Finding { verdicts: vec![verdict.to_string()], ..slowest });
        for path in ["/api/v1/status", "/api/v1/clusters"] {
            let latency = rate::slowest_of_most(&url, path, &token)?.as_secs_f64() * 1e3;
            let shown = |milliseconds: f64| format!("{milliseconds:.1} ms");
            let verdicts = vec![Verdict::amount(latency, LATENCY_MS_MAX, shown).to_string()];
            found(Finding { verdicts, ..row(&format!("p99 latency of `{path}`"), shown(latency)) });
        }
        Ok(())
    }

    /// The times until the first paint of a page, after one load that only warms up.
    fn first_paint(&self, browser: &Browser, url: &str) -> Result<Series> {
        let mut seconds = Vec::new();
        for _ in 0..=self.runner.runs {
            self.runner.interrupt.check()?;
            browser.open(url)?;
            let paint = browser.wait_for(pages::MEASURE)?["paint"].as_f64();
            seconds.push(paint.with_context(|| format!("{url} was not painted"))? / 1e3);
        }
        Ok(Series::of(seconds.split_off(1)))
    }
}
