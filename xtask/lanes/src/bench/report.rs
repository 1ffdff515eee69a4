//! Formats the results as the tables of docs/internals/benchmarks.md. Nothing is measured here.

use std::fmt;

use serde_json::Value;

use super::rows::Who;
use super::runner::Outcome;
use super::series::{Series, Target};

/// One table of the page, with its heading and the method behind its figures.
#[derive(Debug, PartialEq)]
pub struct Section {
    pub title: &'static str,
    pub method: &'static str,
    pub columns: &'static [&'static str],
}

impl Section {
    /// The section as Markdown. A section without rows is omitted.
    pub fn render(&self, rows: impl IntoIterator<Item = Vec<String>>) -> String {
        let rows: String = rows.into_iter().map(|row| table_row(&row)).collect();
        if rows.is_empty() { rows } else { self.head() + &rows }
    }

    /// A row of this section that is compared with no target.
    pub fn finding(&'static self, cells: Vec<String>) -> Finding {
        Finding { section: self, cells, verdicts: Vec::new() }
    }

    fn findings(&'static self, rows: impl Iterator<Item = Vec<String>>) -> Vec<Finding> {
        rows.map(|cells| self.finding(cells)).collect()
    }

    /// Everything before the first row.
    pub fn head(&self) -> String {
        let (title, method, columns) = (self.title, self.method, self.columns.join(" | "));
        let rule = "|---".repeat(self.columns.len());
        format!("## {title}\n\n{method}\n\n| {columns} |\n{rule}|\n")
    }
}

/// One row of a section.
#[derive(Clone, Debug)]
pub struct Finding {
    pub section: &'static Section,
    pub cells: Vec<String>,
    /// Comparisons with the targets. They are printed to the terminal, not written to the page.
    pub verdicts: Vec<String>,
}

impl fmt::Display for Finding {
    /// Formats the row and its verdicts for the terminal.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}  {}", table_row(&self.cells), self.verdicts.join("; "))
    }
}

pub const COMPARED: Section = Section {
    title: "Compared with etcd's tools",
    method: "The peer is `etcdutl`, or `etcdctl` for a save. The ratio is the peer's time divided by Rekindle's, so higher is \
             better. The limit is the part of the work that cannot be avoided, or a simpler form of the same work, measured on \
             its own. The factor after it is Rekindle's time divided by the limit. Rows that start with \"minimum\" time a \
             test program that does only the unavoidable steps.",
    columns: &["Work", "Rekindle", "Peer", "Ratio", "Limit"],
};

pub const ALONE: Section = Section {
    title: "Other commands",
    method: "These commands were measured without a peer.",
    columns: &["Work", "Rekindle"],
};

pub const MEMORY: Section = Section {
    title: "Memory",
    method: "Peak anonymous memory (`RssAnon`), measured in a separate run.",
    columns: &["Work", "Rekindle", "Peer"],
};

pub const SIZES: Section = Section {
    title: "Sizes and requests",
    method: "These figures come from the same runs as the times.",
    columns: &["Measure", "Result"],
};

pub const EXPLAINED: Section = Section {
    title: "Where the time goes",
    method: "Busy cores are averaged over the run and include the server. The figure for the limit is in brackets. If all \
             cores are busy, only less work can reduce the time.",
    columns: &["Work", "Busy cores", "Explanation"],
};

pub const SCALING: Section = Section {
    title: "Scaling with database size",
    method: "The same work on other database sizes than that of the first table. The peer runs once at each size.",
    columns: &["Work", "Database", "Rekindle", "Per GB", "Memory", "Peer"],
};

/// The times, in one section for the rows that have a peer or a limit and in one for the others.
pub fn times(outcomes: &[Outcome]) -> Vec<Finding> {
    let finding = |outcome: &Outcome| {
        let ours = outcome.time(|who| who == Who::Us)?;
        let mut row = vec![outcome.row.name.clone(), with_rates(outcome, ours)];
        let (peer, limit) = (outcome.time(|who| who == Who::Peer), limit(outcome, ours));
        if peer.is_none() && limit.is_none() {
            return Some(ALONE.finding(row));
        }
        let ratio = peer.map(|peer| format!("{:.2}x", peer.median() / ours.median()));
        row.extend([peer.map(ToString::to_string), ratio, limit].map(Option::unwrap_or_default));
        Some(COMPARED.finding(row))
    };
    outcomes.iter().filter_map(finding).collect()
}

/// The row's name, Rekindle's time, the limit and Rekindle's memory.
pub fn long_row(outcome: &Outcome) -> Vec<String> {
    let ours = outcome.time(|who| who == Who::Us);
    let time = ours.map(|ours| with_rates(outcome, ours)).unwrap_or_default();
    let limit = ours.and_then(|ours| limit(outcome, ours)).unwrap_or_default();
    vec![outcome.row.name.clone(), time, limit, peak(outcome, Who::Us)]
}

/// The limit's name and time, and Rekindle's time as a multiple of it.
fn limit(outcome: &Outcome, ours: &Series) -> Option<String> {
    let (name, limit) = outcome.reference()?;
    Some(format!("{name}: {limit}; {:.2}x", ours.median() / limit.median()))
}

/// Rekindle's time, followed by the throughput or the share where the row defines one.
fn with_rates(outcome: &Outcome, ours: &Series) -> String {
    let rate = |target: &Target| match *target {
        Target::Rate { bytes, .. } => {
            Some(format!("; {:.2} GB/s", bytes as f64 / 1e9 / ours.median()))
        }
        Target::Revisions { count, .. } => {
            Some(format!("; {:.0},000 revisions/s", count as f64 / ours.median() / 1000.0))
        }
        Target::Percent { of, part, .. } => {
            Some(format!("; `{part}` is {:.2} % of `{of}`", percent(outcome, part, of)?))
        }
        _ => None,
    };
    ours.to_string() + &outcome.row.targets.iter().filter_map(rate).collect::<String>()
}

/// One number of Rekindle's JSON output as a percentage of another.
pub fn percent(outcome: &Outcome, part: &str, of: &str) -> Option<f64> {
    let output: Value = serde_json::from_str(&outcome.printed).ok()?;
    Some(100.0 * output[part].as_f64()? / output[of].as_f64()?)
}

/// Peaks of anonymous memory.
pub fn memory(outcomes: &[Outcome]) -> Vec<Finding> {
    MEMORY.findings(outcomes.iter().filter_map(|outcome| {
        let ours = mebibytes(outcome.memory(Who::Us)? as f64);
        Some(vec![outcome.row.name.clone(), ours, peak(outcome, Who::Peer)])
    }))
}

/// The size of a restored database compared with its source, as a row of [`SIZES`].
pub fn restored_size(restored: u64, source: u64) -> Vec<String> {
    let share = 100.0 * restored as f64 / source as f64;
    let [restored, source] = [restored, source].map(|bytes| bytes as f64 / 1e9);
    let result = format!("{restored:.2} GB from {source:.2} GB ({share:.0} %)");
    vec!["size of a restored database".to_owned(), result]
}

/// What bounds each row's time. An explanation that repeats the previous one is not written again.
pub fn explanations(outcomes: &[Outcome]) -> Vec<Finding> {
    let mut previous = "";
    EXPLAINED.findings(outcomes.iter().map(|outcome| {
        let note = outcome.row.note;
        let is_repeated = std::mem::replace(&mut previous, note) == note;
        let note = if is_repeated { "As above." } else { note };
        vec![outcome.row.name.clone(), busy_cores(outcome).unwrap_or_default(), note.to_owned()]
    }))
}

/// Busy cores during Rekindle's run and during the limit's, for rows that have a limit.
fn busy_cores(outcome: &Outcome) -> Option<String> {
    let busy = |wanted: Who| {
        let at = outcome.row.jobs.iter().position(|job| job.who == wanted)?;
        outcome.cores.get(at).copied()
    };
    let (name, _) = outcome.reference()?;
    Some(format!("{:.1} ({:.1})", busy(Who::Us)?, busy(Who::Reference(name))?))
}

/// The same work at several database sizes, in GB.
pub fn scaling(outcomes: &[(f64, Outcome)]) -> Vec<Finding> {
    SCALING.findings(outcomes.iter().filter_map(|(gigabytes, outcome)| {
        let ours = outcome.time(|who| who == Who::Us)?;
        let (_, work) = outcome.row.name.split_once(": ").unwrap_or(("", &outcome.row.name));
        Some(vec![
            work.to_owned(),
            format!("{gigabytes:.2} GB"),
            ours.to_string(),
            format!("{:.2} s", ours.median() / gigabytes),
            peak(outcome, Who::Us),
            outcome.time(|who| who == Who::Peer).map_or_else(String::new, ToString::to_string),
        ])
    }))
}

/// One line of a Markdown table.
pub fn table_row(cells: &[String]) -> String {
    format!("| {} |\n", cells.join(" | "))
}

pub fn peak(outcome: &Outcome, who: Who) -> String {
    outcome.memory(who).map_or_else(String::new, |peak| mebibytes(peak as f64))
}

pub fn mebibytes(bytes: f64) -> String {
    format!("{:.0} MiB", bytes / 1_048_576.0)
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use crate::bench::rows::{Input, Job, Row, row};

    /// The text of findings of one section.
    fn text(findings: &[Finding]) -> String {
        findings[0].section.render(findings.iter().map(|finding| finding.cells.clone()))
    }

    pub fn an_outcome(name: &str, targets: &[Target]) -> Outcome {
        let job = |who| Job {
            who,
            before: Vec::new(),
            lines: Vec::new(),
            input: Input::None,
            boots: None,
            once: false,
        };
        let jobs = [Who::Us, Who::Peer, Who::Reference("SHA-256 alone")].map(job).to_vec();
        let targets = targets.to_vec();
        let row = Row { targets, memory_max: Some(64 << 20), note: "Why.", ..row(name, jobs) };
        let times = [vec![1.0, 1.2, 1.1], vec![3.3], vec![1.0]].map(Series::of).to_vec();
        let memory = vec![(Who::Us, 20 << 20), (Who::Peer, 90 << 20)];
        let cores = vec![1.8, 1.5, 1.0];
        Outcome {
            row,
            times,
            cores,
            memory,
            printed: r#"{"newBytes": 15, "size": 1000}"#.to_owned(),
        }
    }

    #[test]
    fn a_row_shows_the_peer_the_ratio_and_the_limit() {
        let compared = times(&[an_outcome("restore", &[Target::FasterThanPeer(9.0)])]);
        let row =
            "| restore | 1.10 s (1.00–1.20) | 3.30 s | 3.00x | SHA-256 alone: 1.00 s; 1.10x |\n";
        assert_eq!(text(&compared), COMPARED.head() + row);
    }

    #[test]
    fn a_row_without_a_peer_shows_its_throughput() {
        let targets = [
            Target::Rate { bytes: 2_200_000_000, least: 2.5 },
            Target::Revisions { count: 330_000, least: 500_000.0 },
            Target::Percent { of: "size", part: "newBytes", most: 3.0 },
        ];
        let mut outcome = an_outcome("x", &targets);
        outcome.row.jobs.truncate(1);
        let row = "| x | 1.10 s (1.00–1.20); 2.00 GB/s; 300,000 revisions/s; \
                   `newBytes` is 1.50 % of `size` |\n";
        assert_eq!(text(&times(&[outcome])), ALONE.head() + row);
    }

    #[test]
    fn memory_and_sizes_are_shown() {
        let row = "| save | 20 MiB | 90 MiB |\n";
        assert_eq!(text(&memory(&[an_outcome("save", &[])])), MEMORY.head() + row);
        let row = "| status | 0.50 GB | 1.10 s (1.00–1.20) | 2.20 s | 20 MiB | 3.30 s |\n";
        let outcome = an_outcome("linear 0.5 GB: status", &[]);
        assert_eq!(text(&scaling(&[(0.5, outcome)])), SCALING.head() + row);
        assert_eq!(restored_size(940_000_000, 1_640_000_000)[1], "0.94 GB from 1.64 GB (57 %)");
    }

    #[test]
    fn an_explanation_is_not_repeated() {
        let rows = "| a | 1.8 (1.0) | Why. |\n| b | 1.8 (1.0) | As above. |\n";
        let outcomes = [an_outcome("a", &[]), an_outcome("b", &[])];
        assert_eq!(text(&explanations(&outcomes)), EXPLAINED.head() + rows);
    }

    #[test]
    fn a_long_row_shows_the_limit_and_the_memory() {
        let row = ["a", "1.10 s (1.00–1.20)", "SHA-256 alone: 1.00 s; 1.10x", "20 MiB"];
        assert_eq!(long_row(&an_outcome("a", &[])), row);
    }
}
