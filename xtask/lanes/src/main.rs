//! The benchmarks and slow lanes. `cargo xtask LANE` builds this program and passes its arguments on.
//!
//! A new lane needs an entry in `COMMANDS` here, and one in `xtask::lanes::LANES`.

mod alerts;
mod bench;
mod containers;
mod fuzz;
mod kubeadm;
mod kubernetes;
mod operator;
mod package;
mod pages;
mod planted;
mod recovery_times;
mod runbooks;
mod soak;
mod stores;
mod systemd;

use std::process::ExitCode;

use anyhow::{Context, Result};
use lexopt::{Parser, ValueExt};
use xtask::lanes::LANES;

/// The implementation of one lane.
struct Command {
    name: &'static str,
    /// Text that `--help` prints after the lane's summary.
    help: &'static str,
    run: fn(Parser) -> Result<ExitCode>,
}

const COMMANDS: &[Command] = &[
    stores::COMMAND,
    bench::COMMAND,
    soak::COMMAND,
    fuzz::COMMAND,
    planted::COMMAND,
    recovery_times::COMMAND,
    alerts::COMMAND,
    pages::COMMAND,
    systemd::COMMAND,
    containers::COMMAND,
    kubeadm::COMMAND,
    operator::COMMAND,
    package::COMMAND,
    kubernetes::OBJECTS,
    kubernetes::TYPES,
    kubernetes::PUT_BACK,
    kubernetes::UNDO,
];

fn main() -> ExitCode {
    xtask::exit_code(run(Parser::from_env()))
}

fn run(mut args: Parser) -> Result<ExitCode> {
    let name = args.value()?.string()?;
    let lane = LANES.iter().find(|lane| lane.name == name);
    let command = COMMANDS.iter().find(|command| command.name == name);
    let (lane, command) = lane.zip(command).with_context(|| format!("unknown lane `{name}`"))?;
    if xtask::wants_help() {
        println!("{}\n\n{}", lane.summary, command.help.trim());
        return Ok(ExitCode::SUCCESS);
    }
    (command.run)(args)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_lane_is_listed_and_explained() {
        let listed: Vec<_> = LANES.iter().map(|lane| lane.name).collect();
        let implemented: Vec<_> = COMMANDS.iter().map(|command| command.name).collect();
        assert_eq!(listed, implemented);
        for command in COMMANDS {
            assert!(command.help.trim().starts_with("Usage: cargo xtask "), "{}", command.name);
        }
    }
}
