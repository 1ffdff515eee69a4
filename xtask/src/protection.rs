//! Builds and runs the protection test.

use std::path::{Path, PathBuf};
use std::process::{Command as Process, ExitCode};

use anyhow::{Context, Result};
use lexopt::{Arg, Parser};

use crate::{Command, checkout, disasters};

pub(crate) const COMMAND: Command = Command {
    name: "protection",
    summary: "Compare what agents report after random faults with what can be restored",
    help: "
Usage: cargo xtask protection [--first-seed N] [--seeds N] [--with TEXT]... [--rekindle FILE]
       cargo xtask protection --only SEED,... [--rekindle FILE]

Requires root. Each seed applies one to three faults to three agents, their storage, its objects,
their credentials and the members. The agents must not report more than an administrator on another
machine can restore, and must be green again after the repair. See docs/internals/protection-test.md.

  --first-seed N   The first seed (default 1)
  --seeds N        Number of seeds (default 10)
  --only SEED,...  Run exactly these seeds
  --rekindle FILE  Test this binary instead of the debug build
  --with TEXT      Skip the seeds whose choices lack this text
  --without TEXT   Skip the seeds whose choices have this text
  --list           Print the choices of the seeds, and run nothing
  --at-once N      Number of seeds that run at the same time (default 5)
  --fail-fast      Start no more seeds after a new failure
  --logs DIR       Directory for the log of each seed (default target/protection)",
    run,
};

fn run(mut args: Parser) -> Result<ExitCode> {
    let mut rekindle = None;
    let mut passed_on = Vec::new();
    while let Some(arg) = args.next()? {
        match arg {
            Arg::Long("rekindle") => rekindle = Some(PathBuf::from(args.value()?)),
            Arg::Long(name) => {
                passed_on.push(format!("--{name}").into());
                passed_on.extend(args.optional_value());
            }
            Arg::Value(value) => passed_on.push(value),
            other => return Err(other.unexpected().into()),
        }
    }
    let rekindle = match rekindle {
        Some(path) => {
            path.canonicalize().with_context(|| format!("cannot find {}", path.display()))?
        }
        None => checkout::build_workspace("rekindle")?,
    };
    let mut test = command(&rekindle)?;
    let status = test.args(passed_on).status().with_context(|| checkout::missing(&test))?;
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns the command that tests the binary `rekindle`.
pub(crate) fn command(rekindle: &Path) -> Result<Process> {
    let mut test = disasters::command(rekindle)?;
    test.arg("--test=protection");
    Ok(test)
}
