//! Measures the duration of member replacement and cluster recovery on real etcd servers.

use std::process::{Command as Process, ExitCode};

use anyhow::{Context, Result};
use lexopt::Parser;
use xtask::{checkout, tools};

use crate::Command;

pub const COMMAND: Command = Command {
    name: "recovery-times",
    help: "
Usage: cargo xtask recovery-times

Builds rekindle in release mode, starts real etcd clusters of 3 and 5 members on this machine, and
writes 1 GB to one of them. Prints how long it takes to check the clusters, to replace a member
(alternating with the manual etcdctl procedure), to recover all three members from an archive
(alternating with the manual etcdutl procedure), and how long clients cannot write while a healthy
cluster returns to its backup (alternating with a restart of all members).
Takes about fifteen minutes and 15 GB. Run it on an otherwise idle machine.",
    run,
};

fn run(mut args: Parser) -> Result<ExitCode> {
    if let Some(arg) = args.next()? {
        return Err(arg.unexpected().into());
    }
    tools::folder("etcd-3.7")?;
    let build = ["build", "--release", "--package=rekindle", "--bin=rekindle"];
    let rekindle = checkout::root().join("target/release/rekindle").display().to_string();
    let measure =
        ["run", "--quiet", "--package=xtask-programs", "--bin=recovery_times", "--", &rekindle];
    for words in [&build[..], &measure[..]] {
        let mut command = Process::new(env!("CARGO"));
        command.args(words).current_dir(checkout::root());
        let status = command.status().with_context(|| checkout::missing(&command))?;
        if !status.success() {
            return Ok(ExitCode::FAILURE);
        }
    }
    Ok(ExitCode::SUCCESS)
}
