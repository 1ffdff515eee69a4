//! Runs all checks that a change must pass, in lanes that each have a time budget.
//!
//! The last line on stdout is always `N passed, N failed`. A lane that fails without a failing test
//! (it did not compile, for example) counts as one failed, so that the line agrees with the exit
//! code. A lane over its time budget is only a warning, because the machine may be slow or busy.

mod lanes;
mod libtest;
mod needs;

use std::panic::resume_unwind;
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use lexopt::{Arg, Parser};

use crate::{Command, prerequisites};
use lanes::{LANES, Lane};
use libtest::{Count, Skipped};

pub const COMMAND: Command = Command {
    name: "test",
    summary: "Run every check and test, in lanes with time budgets",
    help: "
Usage: cargo xtask test [--lane NAME]... [FILTER...]

Lanes, in this order. A lane that exceeds its time budget prints a warning:
  setup  1200 s  get the real servers (`cargo xtask tools`), fetch and compile
  fmt      20 s  rustfmt and gofmt
  clippy  240 s  clippy with warnings as errors, on the fuzz targets too; go vet; oxlint
  shell    20 s  shellcheck; skipped if it cannot be installed
  unit    260 s  tests of libraries, binaries and tests/*.rs; includes tidy
  doc      40 s  examples in documentation
  real   1000 s  tests/real*.rs: the integration tests that run real servers and tools
  seeds   240 s  a few fixed seeds of `cargo xtask disasters` and `protection`, beside `real`; skipped without root and network namespaces

With a FILTER, runs the setup, unit and real lanes, and only the tests whose names contain it.
Missing tools are reported before the first lane. Tests named needs_root_* require root, and those
named needs_sshd_* also network namespaces. Without these, the summary lists them as skipped.
The last line is `N passed, N failed`.",
    run,
};

fn run(mut args: Parser) -> Result<ExitCode> {
    let mut names: Vec<String> = Vec::new();
    let mut filters: Vec<String> = Vec::new();
    while let Some(arg) = args.next()? {
        match arg {
            Arg::Long("lane") => names.push(args.value()?.to_string_lossy().into_owned()),
            Arg::Value(filter) => filters.push(filter.to_string_lossy().into_owned()),
            other => return Err(other.unexpected().into()),
        }
    }
    let lanes = choose(&names, !filters.is_empty())?;
    let needed = lanes.iter().map(|lane| needs::programs(lane.name)).collect::<Result<Vec<_>>>()?;
    prerequisites::check("test", &needed.concat())?;
    let mut reports = Vec::new();
    for together in lanes.chunk_by(|one, next| next.beside == Some(one.name)) {
        reports.extend(run_lanes(together, &filters));
        if reports.iter().any(|report| report.name == "setup" && report.count.failed > 0) {
            break; // Without its servers and crates, every other lane fails for the same reason.
        }
    }
    println!("\n{}", summary(&reports));
    let failed = reports.iter().any(|report| report.count.failed > 0);
    Ok(if failed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

fn choose(names: &[String], filtered: bool) -> Result<Vec<&'static Lane>> {
    if let Some(unknown) = names.iter().find(|name| LANES.iter().all(|lane| lane.name != **name)) {
        let known: Vec<&str> = LANES.iter().map(|lane| lane.name).collect();
        bail!("unknown lane `{unknown}`; available lanes: {}", known.join(", "));
    }
    let wanted = |lane: &&Lane| match names {
        [] => !filtered || ["setup", "unit", "real"].contains(&lane.name),
        _ => names.iter().any(|name| name == lane.name),
    };
    Ok(LANES.iter().filter(wanted).collect())
}

/// Runs the lanes at the same time.
fn run_lanes(lanes: &[&Lane], filters: &[String]) -> Vec<Report> {
    thread::scope(|threads| {
        let running =
            Vec::from_iter(lanes.iter().map(|it| threads.spawn(|| run_lane(it, filters))));
        running
            .into_iter()
            .map(|it| it.join().unwrap_or_else(|panic| resume_unwind(panic)))
            .collect()
    })
}

fn run_lane(lane: &Lane, filters: &[String]) -> Report {
    eprintln!("\n== {}", lane.name);
    let began = Instant::now();
    let skipped = (lane.requires)().err().map(|reason| format!("{reason:#}"));
    let count = match &skipped {
        Some(reason) => {
            eprintln!("skipped: {reason}");
            Count::default()
        }
        None => (lane.run)(filters).unwrap_or_else(|error| {
            eprintln!("error: {error:#}");
            Count::new(0, 1)
        }),
    };
    Report { name: lane.name, count, skipped, took: began.elapsed(), budget: lane.budget }
}

/// The result of one lane.
struct Report {
    name: &'static str,
    count: Count,
    /// Why the lane did not run.
    skipped: Option<String>,
    took: Duration,
    budget: Duration,
}

impl Report {
    fn is_over_budget(&self) -> bool {
        self.took > self.budget
    }

    fn verdict(&self) -> String {
        if let Some(reason) = &self.skipped {
            return format!("skipped: {}", reason.lines().next().unwrap_or_default());
        }
        let Count { passed, failed, skipped, .. } = &self.count;
        let counts = [(*passed, "passed"), (*failed, "failed"), (skipped.len() as u64, "skipped")];
        let counts = counts.iter().filter(|(count, _)| *count > 0);
        let parts: Vec<_> = counts.map(|(count, outcome)| format!("{count} {outcome}")).collect();
        let result = if parts.is_empty() { "ok".to_owned() } else { parts.join(", ") };
        if self.is_over_budget() { result + ", warning: over budget" } else { result }
    }
}

fn summary(reports: &[Report]) -> String {
    let mut text = format!("{:<8}{:>9}{:>9}  result\n", "lane", "took", "budget");
    for report in reports {
        text += &format!(
            "{:<8}{:>7.1} s{:>7} s  {}\n",
            report.name,
            report.took.as_secs_f64(),
            report.budget.as_secs(),
            report.verdict()
        );
    }
    let total: Count = reports.iter().map(|report| report.count.clone()).sum();
    if !total.skipped.is_empty() {
        text += &format!("{} skipped:\n", total.skipped.len());
    }
    for Skipped { test, reason } in &total.skipped {
        text += &format!("  {test} ({})\n", reason.lines().next().unwrap_or_default());
    }
    // A CI system may keep only the end of the log.
    text + &total.panics + &format!("{} passed, {} failed", total.passed, total.failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn a_report(name: &'static str, passed: u64, failed: u64, seconds: u64) -> Report {
        Report {
            name,
            count: Count::new(passed, failed),
            skipped: None,
            took: Duration::from_secs(seconds),
            budget: Duration::from_secs(100),
        }
    }

    #[track_caller]
    fn check_summary(reports: &[Report], expected: &str) {
        assert_eq!(summary(reports), expected.trim_matches('\n'));
    }

    #[test]
    fn a_summary_ends_in_the_panics_and_the_totals() {
        let mut real = a_report("real", 3, 1, 100);
        real.count.panics = "thread 'a' panicked at a.rs:1:2:\nwhy\n".to_owned();
        check_summary(
            &[a_report("fmt", 0, 0, 1), a_report("unit", 40, 0, 7), real],
            "
lane         took   budget  result
fmt         1.0 s    100 s  ok
unit        7.0 s    100 s  40 passed
real      100.0 s    100 s  3 passed, 1 failed
thread 'a' panicked at a.rs:1:2:
why
43 passed, 1 failed",
        );
    }

    #[test]
    fn a_lane_over_its_budget_is_a_warning() {
        check_summary(
            &[a_report("unit", 40, 0, 101)],
            "
lane         took   budget  result
unit      101.0 s    100 s  40 passed, warning: over budget
40 passed, 0 failed",
        );
    }

    #[test]
    fn a_lane_that_the_machine_cannot_run_is_reported_as_skipped() {
        let lane = Lane {
            beside: None,
            name: "seeds",
            budget: Duration::from_secs(100),
            requires: || bail!("it requires root"),
            run: |_| Ok(Count::new(6, 0)),
        };
        check_summary(
            &[Report { took: Duration::ZERO, ..run_lane(&lane, &[]) }],
            "
lane         took   budget  result
seeds       0.0 s    100 s  skipped: it requires root
0 passed, 0 failed",
        );
    }

    #[test]
    fn skipped_tests_are_named_and_do_not_count_as_passed() {
        let mut report = a_report("real", 3, 0, 7);
        report.count.skipped.push(Skipped { test: "a::b".into(), reason: "requires root".into() });
        check_summary(
            &[report],
            "
lane         took   budget  result
real        7.0 s    100 s  3 passed, 1 skipped
1 skipped:
  a::b (requires root)
3 passed, 0 failed",
        );
    }

    #[track_caller]
    fn check_lanes(names: &[&str], filtered: bool, expected: &[&str]) {
        let names: Vec<String> = names.iter().map(|&name| name.to_owned()).collect();
        let chosen: Vec<&str> =
            choose(&names, filtered).unwrap().iter().map(|lane| lane.name).collect();
        assert_eq!(chosen, expected);
    }

    #[test]
    fn lanes_are_chosen_by_name_or_by_what_a_filter_can_select() {
        check_lanes(
            &[],
            false,
            &["setup", "fmt", "clippy", "shell", "unit", "doc", "real", "seeds"],
        );
        check_lanes(&[], true, &["setup", "unit", "real"]);
        check_lanes(&["real", "fmt"], true, &["fmt", "real"]);
        assert!(choose(&["slow".to_owned()], false).is_err());
    }

    #[test]
    fn the_help_states_every_lane_and_its_budget() {
        for lane in LANES {
            let line = format!("  {:<7}{:>4} s  ", lane.name, lane.budget.as_secs());
            assert!(COMMAND.help.contains(&line), "{line}");
        }
    }
}
