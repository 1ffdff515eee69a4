//! Tests the units of dist/systemd under a real systemd, installed as described in docs/agent.md.
//!
//! Each printed line reports an observed result. The test stops at the first failure and prints the end of the
//! machine's journal.

mod init;
pub mod machine;
mod recover;
mod steps;

use std::process::ExitCode;

use anyhow::Result;
use lexopt::Parser;

use crate::interrupt::Interrupt;
use crate::{Command, checkout, tools};
use machine::Machine;
use steps::Trial;

pub const COMMAND: Command = Command {
    name: "systemd",
    summary: "Test the units of dist/systemd under a real systemd in an isolated test machine",
    help: "
Usage: cargo xtask systemd

Requires root and access to Debian packages. The first run creates a root filesystem with mmdebstrap. It is cached in
$REKINDLE_MACHINES, or by default next to the tools of `cargo xtask tools`.

Boots systemd in separate namespaces and a separate cgroup, and installs rekindle as described in docs/agent.md. Then:
  - starts, kills, freezes, reloads and stops the agent
  - saves a snapshot from a timer
  - fences and recovers an etcd unit with the commands in docs/runbooks

Uses the newest pinned etcd. The etcd that the agent backs up runs outside the machine, on a free port of 127.0.0.1.",
    run,
};

const ETCD: &str = "etcd-3.7";

fn run(mut args: Parser) -> Result<ExitCode> {
    if let Some(arg) = args.next()? {
        return Err(arg.unexpected().into());
    }
    let interrupt = Interrupt::listen()?;
    let root = machine::root()?;
    let etcd = tools::folder(ETCD)?;
    let rekindle = checkout::build_workspace("rekindle")?;
    interrupt.check()?;
    let machine = Machine::boot(&root, &interrupt)?;
    let trial = Trial::begin(machine, &etcd, &rekindle, &interrupt)?;
    let Err(error) = trial.run() else { return Ok(ExitCode::SUCCESS) };
    eprintln!("{}\nerror: {error:#}", trial.machine.journal_end()?.trim_end());
    Ok(ExitCode::FAILURE)
}
