//! Runs the checks that a change must pass, in two tiers of lanes that each have a time budget.
//!
//! The last line on stdout is always `N passed, N failed`. A lane that fails without a failing test
//! (it did not compile, for example) counts as one failed, so that the line agrees with the exit
//! code. A lane over its time budget is only a warning, because the machine may be slow or busy.

mod catalog;
mod lanes;
mod libtest;
mod needs;
mod pool;
mod report;
mod runner;
mod supervisor;
mod tier;

use std::panic::resume_unwind;
use std::process::ExitCode;
use std::thread;
use std::time::Instant;

use anyhow::{Result, bail};
use lexopt::{Arg, Parser, ValueExt};

use crate::{Command, prerequisites};
use lanes::{LANES, Lane, Role, Run};
use report::{Count, Report};
use tier::Tier;

pub const COMMAND: Command = Command {
    name: "test",
    summary: "Run the first tier of tests, or with --all every check of CI",
    help: "
Usage: cargo xtask test [--all | --second-tier] [--lane NAME]... [--costs] [FILTER...]

The first tier runs by default:
  build   600 s  compile the tests
  unit    300 s  all tests without real servers, with their first seeds; includes tidy
  real    300 s  get etcd 3.4, etcd 3.7 and MinIO; run the tests in xtask/first-tier.txt

The second tier:
  tools   400 s  get the other servers and tools (`cargo xtask tools`)
  fmt      20 s  rustfmt and gofmt
  clippy  300 s  clippy with warnings as errors, on the fuzz targets too; go vet; oxlint
  shell    20 s  shellcheck; skipped if it cannot be installed
  doc      40 s  examples in documentation
  rest   1500 s  the other tests of real servers, and the remaining seeds of tests named seeded_*
  seeds   300 s  a few fixed seeds of `cargo xtask disasters` and `protection`, beside `rest`; skipped without root and network namespaces

  --all          Run both tiers
  --second-tier  Run only the second tier
  --lane NAME    Run only this lane, of either tier
  --costs        List the 30 tests that used the most CPU time, with their servers and commands
  FILTER         Run only the tier's tests whose names contain FILTER, and no linter

A lane that exceeds its time budget prints a warning. Missing tools are reported before the first
lane. Tests named needs_root_* require root, and those named needs_sshd_* also network namespaces.
Without these, the summary lists them as skipped. The last line is `N passed, N failed`.",
    run,
};

/// The lanes and tests that the command line selects.
struct Selection {
    tiers: &'static [Tier],
    lanes: Vec<String>,
    filters: Vec<String>,
}

fn run(mut args: Parser) -> Result<ExitCode> {
    let mut selection = Selection { tiers: &[Tier::First], lanes: Vec::new(), filters: Vec::new() };
    let mut shows_costs = false;
    while let Some(arg) = args.next()? {
        match arg {
            Arg::Long("all") => selection.tiers = &[Tier::First, Tier::Second],
            Arg::Long("second-tier") => selection.tiers = &[Tier::Second],
            Arg::Long("lane") => selection.lanes.push(args.value()?.string()?),
            Arg::Long("costs") => shows_costs = true,
            Arg::Long(supervisor::FLAG) => return supervisor::run(args.raw_args()?),
            Arg::Value(filter) => selection.filters.push(filter.string()?),
            other => return Err(other.unexpected().into()),
        }
    }

    let lanes = choose(&selection)?;
    let needed = lanes.iter().map(|lane| needs::programs(lane.name)).collect::<Result<Vec<_>>>()?;
    prerequisites::check("test", &needed.concat())?;

    let run = Run::new(&lanes, selection.filters);
    let mut reports = Vec::new();
    let has_failed = |reports: &[Report]| reports.iter().any(|report| report.count.failed > 0);
    for together in lanes.chunk_by(|one, next| next.beside == Some(one.name)) {
        let finished = run_lanes(together, &run);
        let is_setup_broken = together[0].role == Role::Setup && has_failed(&finished);
        reports.extend(finished);
        if is_setup_broken {
            break; // Without its servers and crates, every other lane fails for the same reason.
        }
    }

    if shows_costs {
        print!("\n{}", report::most_expensive(&reports));
    }
    println!("\n{}", report::summary(&reports, run.remainder()));
    Ok(if has_failed(&reports) { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

fn choose(selection: &Selection) -> Result<Vec<&'static Lane>> {
    let Selection { tiers, lanes: names, filters } = selection;
    if let Some(unknown) = names.iter().find(|name| LANES.iter().all(|lane| lane.name != **name)) {
        let known: Vec<&str> = LANES.iter().map(|lane| lane.name).collect();
        bail!("unknown lane `{unknown}`; available lanes: {}", known.join(", "));
    }

    let is_wanted = |lane: &&Lane| {
        if names.is_empty() {
            tiers.contains(&lane.tier) && (filters.is_empty() || lane.role != Role::Check)
        } else {
            names.iter().any(|name| name == lane.name)
        }
    };
    Ok(LANES.iter().filter(is_wanted).collect())
}

/// Runs the lanes at the same time.
fn run_lanes(lanes: &[&Lane], run: &Run) -> Vec<Report> {
    thread::scope(|threads| {
        let running =
            Vec::from_iter(lanes.iter().map(|lane| threads.spawn(|| run_lane(lane, run))));
        running
            .into_iter()
            .map(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic)))
            .collect()
    })
}

fn run_lane(lane: &Lane, run: &Run) -> Report {
    eprintln!("\n== {}", lane.name);
    let began = Instant::now();
    let skipped = (lane.requires)().err().map(|reason| format!("{reason:#}"));
    let count = match &skipped {
        Some(reason) => {
            eprintln!("skipped: {reason}");
            Count::default()
        }
        None => (lane.run)(run).unwrap_or_else(|error| {
            eprintln!("error: {error:#}");
            Count::new(0, 1)
        }),
    };
    Report { name: lane.name, count, skipped, took: began.elapsed(), budget: lane.budget }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lane_that_the_machine_cannot_run_is_reported_as_skipped() {
        let lane = Lane {
            requires: || bail!("it requires root"),
            run: |_| Ok(Count::new(6, 0)),
            ..LANES[0]
        };
        let report = run_lane(&lane, &Run::new(&[&lane], Vec::new()));
        assert_eq!(report.count, Count::default());
        assert!(report::summary(&[report], None).contains("skipped: it requires root"));
    }

    fn chosen(
        tiers: &'static [Tier],
        lanes: &[&str],
        filters: &[&str],
    ) -> Result<Vec<&'static str>> {
        let owned = |words: &[&str]| words.iter().map(|&word| word.to_owned()).collect();
        let selection = Selection { tiers, lanes: owned(lanes), filters: owned(filters) };
        Ok(choose(&selection)?.iter().map(|lane| lane.name).collect())
    }

    #[test]
    fn the_two_tiers_run_each_lane_once() {
        let first = chosen(&[Tier::First], &[], &[]).unwrap();
        let second = chosen(&[Tier::Second], &[], &[]).unwrap();
        assert_eq!(first, ["build", "unit", "real"]);
        assert_eq!([first, second].concat(), Vec::from_iter(LANES.iter().map(|lane| lane.name)));
    }

    #[test]
    fn lanes_are_chosen_by_name_or_by_what_a_filter_can_select() {
        let filtered = chosen(&[Tier::First, Tier::Second], &[], &["undo"]).unwrap();
        assert_eq!(filtered, ["build", "unit", "real", "tools", "rest"]);
        assert_eq!(chosen(&[Tier::First], &["fmt", "real"], &["undo"]).unwrap(), ["real", "fmt"]);
        assert!(chosen(&[Tier::First], &["slow"], &[]).is_err());
    }

    #[test]
    fn the_help_states_every_lane_and_its_budget() {
        for lane in LANES {
            let line = format!("  {:<7}{:>4} s  ", lane.name, lane.budget.as_secs());
            assert!(COMMAND.help.contains(&line), "{line}");
        }
    }
}
