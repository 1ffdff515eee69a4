//! Updates the total duration and execution count of each target in docs/internals/fuzzing.md.

use std::fs::{self, File};
use std::time::Duration;

use anyhow::{Context, Result};
use xtask::checkout;

const FUZZ: &str = "docs/internals/fuzzing.md";

/// The duration and execution count of one run of one target.
#[derive(Clone, Copy)]
pub struct Run {
    pub took: Duration,
    pub executions: u64,
}

/// Adds a run to the file. The file is locked, because runs of several targets may end at once.
pub fn add(target: &str, run: Run) -> Result<()> {
    let path = checkout::root().join(FUZZ);
    let locked = File::open(&path).with_context(|| format!("cannot open {FUZZ}"))?;
    locked.lock().with_context(|| format!("cannot lock {FUZZ}"))?;
    let text = fs::read_to_string(&path).with_context(|| format!("cannot read {FUZZ}"))?;
    fs::write(&path, with_run(&text, target, run)).with_context(|| format!("cannot write {FUZZ}"))
}

/// Returns `text` with the run added to the target's row. A new target is appended to the table.
fn with_run(text: &str, target: &str, run: Run) -> String {
    let row = |seconds: u64, executions: u64| {
        let seconds = seconds + run.took.as_secs();
        let executions = executions + run.executions;
        format!("| {target} | {seconds} | {executions} |")
    };
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    let mut after_table = lines.len();
    for (index, line) in lines.iter_mut().enumerate() {
        if !line.starts_with('|') {
            continue;
        }
        after_table = index + 1;
        let cells: Vec<&str> = line.trim_matches('|').split('|').map(str::trim).collect();
        if let [name, seconds, executions] = cells[..]
            && name == target
        {
            *line = row(seconds.parse().unwrap_or(0), executions.parse().unwrap_or(0));
            return lines.join("\n") + "\n";
        }
    }
    lines.insert(after_table, row(0, 0));
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_raises_its_row_or_adds_one() {
        let table = "# Fuzzing\n\n| target | s | n |\n|---|---|---|\n";
        let run = |seconds| Run { took: Duration::from_secs(seconds), executions: 1000 };
        let once = with_run(&format!("{table}\nMore.\n"), "wal", run(60));
        assert_eq!(once, format!("{table}| wal | 60 | 1000 |\n\nMore.\n"));
        let twice = with_run(&once, "wal", run(30));
        assert_eq!(twice, format!("{table}| wal | 90 | 2000 |\n\nMore.\n"));
        let other = with_run(&twice, "snap", run(1));
        assert_eq!(other, format!("{table}| wal | 90 | 2000 |\n| snap | 1 | 1000 |\n\nMore.\n"));
    }
}
