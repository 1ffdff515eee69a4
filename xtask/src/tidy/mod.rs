//! Checks the code against ARCHITECTURE.md and the project's style rules.
//!
//! Every rule is a pure function from the project to findings, with tests that trigger it. The last
//! test here checks the checkout itself, so that the test suite enforces the rules.

mod advice;
mod allowed;
mod architecture;
mod cycles;
mod dependencies;
mod manual;
mod metrics;
mod paths;
mod pins;
mod places;
mod project;
mod purity;
mod sizes;
mod source;
mod words;

use std::fmt;
use std::process::{Command as Process, ExitCode};

use anyhow::Result;
use lexopt::{Arg, Parser};

use crate::{Command, checkout, tools};
use project::Project;

pub(crate) const COMMAND: Command = Command {
    name: "tidy",
    summary: "Check the code against ARCHITECTURE.md and the style rules",
    help: "
Usage: cargo xtask tidy [--deny]

Prints one line per violation: file, line, rule and how to fix it. The same check runs as a test in
the `unit` lane. Exceptions and their reasons are listed in xtask/tidy-allowed, which may only
shrink.

--deny also runs cargo-deny to check the licences and sources of all dependencies against deny.toml.
Building cargo-deny takes a few minutes. Security advisories require a database from the internet,
so check them separately with `cargo deny check`.",
    run,
};

/// Crates without I/O, clock, environment or randomness, by name; see ARCHITECTURE.md.
const PURE: &[&str] = &["bolt", "etcd", "k8s", "browse"];

/// One violation: its location, the rule, and how to fix it.
#[derive(Clone, Debug, PartialEq)]
struct Finding {
    path: String,
    /// Counted from 1.
    line: usize,
    rule: &'static str,
    message: String,
}

impl Finding {
    fn new(path: &str, line: usize, rule: &'static str, message: impl Into<String>) -> Self {
        Self { path: path.to_owned(), line, rule, message: message.into() }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}: {}", self.path, self.line, self.rule, self.message)
    }
}

const RULES: &[fn(&Project) -> Vec<Finding>] = &[
    advice::check,
    architecture::check,
    cycles::check,
    dependencies::check,
    manual::check,
    metrics::check,
    paths::check,
    pins::check,
    places::check,
    purity::check,
    sizes::check,
    words::check,
];

fn run(mut args: Parser) -> Result<ExitCode> {
    while let Some(arg) = args.next()? {
        match arg {
            Arg::Long("deny") => deny()?,
            other => return Err(other.unexpected().into()),
        }
    }
    let findings = all_findings(&Project::read()?);
    for finding in &findings {
        println!("{finding}");
    }
    if findings.is_empty() {
        println!("tidy");
        return Ok(ExitCode::SUCCESS);
    }
    println!("{} to tidy", findings.len());
    Ok(ExitCode::FAILURE)
}

/// Fails if a dependency's licence, source or a ban in deny.toml prevents distribution.
pub fn deny() -> Result<()> {
    let mut deny = Process::new(tools::folder("cargo-deny")?.join("cargo-deny"));
    deny.args(["--locked", "check", "licenses", "bans", "sources"]).current_dir(checkout::root());
    checkout::run_quietly(&mut deny).map(drop)
}

fn all_findings(project: &Project) -> Vec<Finding> {
    let mut findings: Vec<Finding> = RULES.iter().flat_map(|rule| rule(project)).collect();
    findings.sort_by(|a, b| (&a.path, a.line, a.rule).cmp(&(&b.path, b.line, b.rule)));
    allowed::without_exceptions(project, findings)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A project of files given as (path, text).
    pub fn a_project(files: &[(&str, &str)]) -> Project {
        Project::of(files.iter().map(|&(path, text)| (path.to_owned(), text.to_owned())))
    }

    /// Asserts a rule's findings. Each expected string is a part of `path:line: rule: message`.
    #[track_caller]
    pub fn check(rule: fn(&Project) -> Vec<Finding>, files: &[(&str, &str)], expected: &[&str]) {
        check_project(rule, &a_project(files), expected);
    }

    #[track_caller]
    pub fn check_project(rule: fn(&Project) -> Vec<Finding>, project: &Project, expected: &[&str]) {
        let found: Vec<String> = rule(project).iter().map(ToString::to_string).collect();
        let equal = found.len() == expected.len()
            && found.iter().zip(expected).all(|(found, part)| found.contains(part));
        assert!(equal, "found {found:#?}, expected {expected:#?}");
    }

    #[test]
    fn the_checkout_is_tidy() {
        let findings = all_findings(&Project::read().unwrap());
        let lines: Vec<String> = findings.iter().map(ToString::to_string).collect();
        assert!(lines.is_empty(), "\n{}", lines.join("\n"));
    }
}
