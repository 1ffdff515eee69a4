//! Tests the settings of docs/containers.md with containerd. The scenarios are in `run.sh`.

use std::path::PathBuf;
use std::process::{Command as Process, ExitCode};

use anyhow::{Context, Result};
use lexopt::{Arg, Parser};
use xtask::{checkout, packages, tools};

use crate::Command;

pub const COMMAND: Command = Command {
    name: "containers",
    help: "
Usage: cargo xtask containers [--rekindle FILE]

Requires root, and Debian 12 with iproute2. Downloads containerd and runc, and installs no package.

Runs one and three etcd containers in private namespaces, with the settings of docs/containers.md. Takes a backup, causes
an incident, and runs the command that doctor prints. Takes about a minute.

  --rekindle FILE  Test this binary instead of building one.",
    run,
};

fn run(mut args: Parser) -> Result<ExitCode> {
    let mut rekindle = None;
    while let Some(arg) = args.next()? {
        match arg {
            Arg::Long("rekindle") => rekindle = Some(PathBuf::from(args.value()?)),
            other => return Err(other.unexpected().into()),
        }
    }
    packages::require_root("the containers require root")?;
    let rekindle = rekindle.map_or_else(|| checkout::build_workspace("rekindle"), Ok)?;
    let mut script = Process::new(checkout::root().join("xtask/lanes/src/containers/run.sh"));
    script.arg(rekindle).arg(tools::folder("etcd-3.6")?);
    let status = script.status().with_context(|| checkout::missing(&script))?;
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
