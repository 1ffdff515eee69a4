//! Tests the units of dist/systemd under a real systemd, installed as described in docs/agent.md.
//!
//! Each printed line reports an observed result. Each machine's test stops at its first failure and prints the end
//! of the machine's journal.

pub mod deployment;
mod init;
pub mod layouts;
mod lost_host;
mod lost_site;
pub mod machine;
mod recover;
mod start;
mod steps;
mod tls_cluster;

use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result};
use lexopt::{Arg, Parser};
use rekindle_testkit::Version;
use xtask::interrupt::Interrupt;
use xtask::{checkout, tools};

use crate::Command;
use deployment::Deployment;
use layouts::LAYOUTS;
use machine::Machine;
use start::GettingStarted;
use steps::Trial;

pub const COMMAND: Command = Command {
    name: "systemd",
    help: "
Usage: cargo xtask systemd [--start | --layouts | --rebuild] [--rekindle FILE] [--keep DIR]

Requires root and access to Debian packages. The first run creates a root filesystem with mmdebstrap. It is cached in
$REKINDLE_MACHINES, or by default next to the tools of `cargo xtask tools`.

Boots systemd in separate namespaces and a separate cgroup, and installs rekindle as described in docs/agent.md. Then:
  - starts, kills, freezes, reloads and stops the agent
  - saves a snapshot from a timer
  - fences and recovers an etcd unit with the commands in docs/incident.md

Then follows docs/start.md on a second machine, with the service user. As root, it runs every command that writes and changes
etcd's password and certificates. Every job must still succeed. --start runs only this part, which needs port 8379.

Then boots one machine for each unit layout in docs/deployments.md, and backs up and recovers its etcd without flags.
--layouts runs only this part.

Then loses three hosts of etcd 3.4 with TLS, and rebuilds them: at the same addresses, at new ones with the command
killed twice, and on one host. In between, it replaces one host under constant writes, at the same address and at a new one.
--rebuild runs only this part. It has the requirements of `cargo xtask kubeadm`, and its --keep.

--rekindle tests FILE instead of building a binary.

The other parts use the newest pinned etcd. The etcd that the agent backs up runs outside the machine, on a free port of 127.0.0.1.",
    run,
};

const ETCD: Version = Version::V3_7;

/// A part of the lane that can run alone.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Units,
    Start,
    Layouts,
    Rebuild,
}

fn run(mut args: Parser) -> Result<ExitCode> {
    let (mut only, mut rekindle, mut keep) = (None, None, None);
    while let Some(arg) = args.next()? {
        match arg {
            Arg::Long("layouts") => only = Some(Part::Layouts),
            Arg::Long("start") => only = Some(Part::Start),
            Arg::Long("rebuild") => only = Some(Part::Rebuild),
            Arg::Long("rekindle") => rekindle = Some(fs::canonicalize(args.value()?)?),
            Arg::Long("keep") => keep = Some(PathBuf::from(args.value()?)),
            other => return Err(other.unexpected().into()),
        }
    }
    let interrupt = Interrupt::listen()?;
    let etcd = tools::folder(ETCD.tool_name())?;
    let rekindle = rekindle.map_or_else(|| checkout::build_workspace("rekindle"), Ok)?;
    interrupt.check()?;
    let boot = || -> Result<Machine> {
        let machine = Machine::boot(&machine::root()?, &interrupt)?;
        fs::copy(&rekindle, machine.path("/usr/local/bin/rekindle"))?;
        Ok(machine)
    };
    let mut has_passed = true;
    let runs = |part| only.is_none_or(|only| only == part);
    if runs(Part::Units) {
        let trial = Trial::begin(Machine::boot(&machine::root()?, &interrupt)?, &etcd, &rekindle);
        has_passed &= report(&trial.machine, trial.run())?;
    }
    if runs(Part::Start) {
        let machine = boot()?;
        let layout = LAYOUTS.iter().find(|layout| layout.has_tls).context("no layout has TLS")?;
        let etcd = Deployment::install(&machine, layout, &etcd)?;
        has_passed &= report(&machine, GettingStarted { machine: &machine, etcd: &etcd }.run())?;
    }
    for layout in LAYOUTS.iter().filter(|_| runs(Part::Layouts)) {
        let machine = boot()?;
        let result = Deployment::install(&machine, layout, &etcd)?.run();
        let printed = result.map(|line| println!("{:<12} {line}", layout.name));
        has_passed &=
            report(&machine, printed.with_context(|| format!("layout `{}`", layout.name)))?;
    }
    if runs(Part::Rebuild) {
        lost_site::run(rekindle, keep.as_deref(), interrupt)?;
    }
    Ok(if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Prints a failure with the end of the machine's journal. Returns whether the test passed.
fn report(machine: &Machine, result: Result<()>) -> Result<bool> {
    if let Err(error) = &result {
        eprintln!("{}\nerror: {error:#}", machine.journal_end()?.trim_end());
    }
    Ok(result.is_ok())
}
