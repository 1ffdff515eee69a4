//! Runs the scenario files in `testdata` through the real survey and planner.
//!
//! ```text
//! # One sentence that states the rule.
//! m1 m2: stopped revision=90
//! archive: revision=80
//! $ recover --all-members
//! ----
//! The plan or the refusal, up to the next empty line.
//! ```
//!
//! [`facts`] lists what a scenario can state. `REKINDLE_RECORD_SCENARIOS=1` rewrites the results.

#![cfg(test)]

mod cluster;
mod command;
mod facts;
mod host;
mod refusals;
mod world;

use command::Output;
use facts::Facts;
use std::path::{Path, PathBuf};
use std::{env, fs};

const TESTDATA: &str = "src/engine/plan/tests/testdata";
const RECORD: &str = "REKINDLE_RECORD_SCENARIOS";
/// Separates a scenario from its result.
const RESULT: &str = "\n----\n";
/// The column at which results are wrapped.
const WIDTH: usize = 110;

/// The sorted paths of the scenario files.
fn scenario_files(directory: &str) -> Vec<PathBuf> {
    let directory = Path::new(&env::var("CARGO_MANIFEST_DIR").unwrap()).join(directory);
    let mut paths: Vec<_> = fs::read_dir(directory).unwrap().map(|it| it.unwrap().path()).collect();
    paths.sort();
    paths
}

/// Each scenario of a file, with its recorded result.
fn scenarios(file: &str) -> impl Iterator<Item = (&str, &str)> {
    let blocks = file.split("\n\n").map(str::trim).filter(|block| !block.is_empty());
    blocks.map(|block| block.split_once(RESULT).unwrap_or((block, "")))
}

/// The present result of a scenario.
fn run(scenario: &str) -> Result<Output, String> {
    if !scenario.starts_with("# ") {
        return Err("a scenario begins with a comment that states its rule".to_owned());
    }
    let (facts, command) = scenario.rsplit_once("\n$ ").ok_or("the scenario has no command")?;
    let facts = Facts::parse(facts.lines().filter(|line| !line.starts_with('#')))?;
    let output = command::run(&facts, command)?;
    Ok(Output { text: wrapped(&output.text), ..output })
}

/// `text` as a scenario file has it.
pub(in crate::engine) fn wrapped(text: &str) -> String {
    Vec::from_iter(text.lines().filter(|line| !line.is_empty()).map(wrap)).join("\n")
}

fn wrap(mut line: &str) -> String {
    let indent = " ".repeat(line.len() - line.trim_start().len() + 4);
    let mut wrapped = String::new();
    let mut room = WIDTH;
    while line.len() > room
        && let Some((at, _)) = line.rmatch_indices(' ').find(|(at, _)| *at <= room)
    {
        wrapped += &format!("{}\n{indent}", &line[..at]);
        line = &line[at + 1..];
        room = WIDTH - indent.len();
    }
    wrapped + line
}

#[test]
fn scenarios_have_their_recorded_results() {
    assert_recorded(TESTDATA, |scenario| Ok(run(scenario)?.text));
}

/// Compares the results in the files of `directory` with what `run` returns, or records them.
pub(in crate::engine) fn assert_recorded(
    directory: &str,
    run: impl Fn(&str) -> Result<String, String>,
) {
    let is_recording = env::var_os(RECORD).is_some();
    let mut differences = Vec::new();
    for path in scenario_files(directory) {
        let mut blocks = Vec::new();
        for (scenario, recorded) in scenarios(&fs::read_to_string(&path).unwrap()) {
            let place = format!("{}:\n{scenario}", path.display());
            let result = run(scenario).unwrap_or_else(|error| panic!("{place}\n{error}"));
            if result != recorded && !is_recording {
                differences.push(format!("{place}\n---- recorded\n{recorded}\n---- now\n{result}"));
            }
            blocks.push(format!("{scenario}{RESULT}{result}\n"));
        }
        if is_recording {
            fs::write(&path, blocks.join("\n")).unwrap();
        }
    }
    assert!(
        differences.is_empty(),
        "{}\n\nIf these changes are intended, run this test with {RECORD}=1.",
        differences.join("\n\n")
    );
}
