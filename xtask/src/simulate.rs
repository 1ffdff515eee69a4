//! Builds and runs the recovery simulator.

use std::process::{Command as Process, ExitCode};

use anyhow::{Context, Result};
use lexopt::{Arg, Parser, ValueExt};

use crate::{Command, checkout};

pub(crate) const COMMAND: Command = Command {
    name: "simulate",
    summary: "Run the recovery engine against random incidents in memory",
    help: "
Usage: cargo xtask simulate [--first-seed N] [--seeds N]

Each seed is a deployment with up to three incidents, and an administrator who also types wrong commands.
A failing seed repeats exactly. With --seeds 1, the story is printed even if the seed passes. See
docs/internals/simulator.md.

  --first-seed N  The first seed (default 1)
  --seeds N       Number of seeds (default: as many as `cargo xtask test --all` runs)",
    run,
};

fn run(mut args: Parser) -> Result<ExitCode> {
    let mut variables = Vec::new();
    while let Some(arg) = args.next()? {
        let name = match arg {
            Arg::Long("first-seed") => "REKINDLE_FIRST_SEED",
            Arg::Long("seeds") => "REKINDLE_SEEDS",
            other => return Err(other.unexpected().into()),
        };
        variables.push((name, args.value()?.parse::<u32>()?.to_string()));
    }
    let mut test = Process::new(checkout::build_unit_tests("rekindle_recovery")?);
    test.args([
        "engine::simulator::seeded_incidents_break_no_invariant",
        "--exact",
        "--nocapture",
        "--quiet",
    ])
    .envs(variables);
    let status = test.status().with_context(|| checkout::missing(&test))?;
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
