//! The project's own commands, run as `cargo xtask COMMAND`.
//!
//! This crate is not part of the product. It requires only the checkout, Rust, Go and the package
//! registries. The quickstart waits for it to compile, so it has few dependencies, and the benchmarks
//! and slow lanes are in `xtask-lanes`, which uses the public modules.

pub mod background;
mod book;
pub mod checkout;
pub mod disasters;
pub mod etcd;
pub mod interrupt;
pub mod lanes;
pub mod packages;
mod prerequisites;
mod protection;
mod quickstart;
mod simulate;
mod test;
pub mod tidy;
pub mod tools;

use std::process::ExitCode;

use anyhow::{Result, bail};
use lexopt::{Arg, Parser};

use lanes::LANES;

/// One `cargo xtask` command.
struct Command {
    name: &'static str,
    /// One-line description, shown in the list of commands.
    summary: &'static str,
    /// Text that `--help` prints after the summary.
    help: &'static str,
    run: fn(Parser) -> Result<ExitCode>,
}

const COMMANDS: &[Command] = &[
    quickstart::COMMAND,
    test::COMMAND,
    simulate::COMMAND,
    disasters::COMMAND,
    protection::COMMAND,
    book::COMMAND,
    tools::COMMAND,
    tidy::COMMAND,
];

/// Prints the error of a command that failed, and returns the exit code of the process.
pub fn exit_code(result: Result<ExitCode>) -> ExitCode {
    match result {
        Ok(code) => code,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Returns whether a command's arguments include `--help`. This is checked before the command parses
/// them, so that `--help` works with invalid arguments.
pub fn wants_help() -> bool {
    std::env::args().skip(2).any(|arg| arg == "-h" || arg == "--help")
}

/// Runs the command that the arguments name.
pub fn run(mut args: Parser) -> Result<ExitCode> {
    let name = match args.next()? {
        None | Some(Arg::Short('h') | Arg::Long("help")) => {
            print!("{}", overview());
            return Ok(ExitCode::SUCCESS);
        }
        Some(Arg::Value(name)) => name.to_string_lossy().into_owned(),
        Some(other) => return Err(other.unexpected().into()),
    };
    if LANES.iter().any(|lane| lane.name == name) {
        return lanes::run();
    }
    let Some(command) = COMMANDS.iter().find(|command| command.name == name) else {
        bail!("unknown command `{name}`\n\n{}", overview());
    };
    if wants_help() {
        println!("{}\n\n{}", command.summary, command.help.trim());
        return Ok(ExitCode::SUCCESS);
    }
    (command.run)(args)
}

fn overview() -> String {
    let mut text = String::from("Usage: cargo xtask COMMAND [ARGUMENTS]\n\nCommands:\n");
    for command in COMMANDS {
        text += &format!("  {:<18} {}\n", command.name, command.summary);
    }
    text += "\nBenchmarks and slow lanes, compiled on first use:\n";
    for lane in LANES {
        text += &format!("  {:<18} {}\n", lane.name, lane.summary);
    }
    text + "\nRun `cargo xtask COMMAND --help` for details.\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_listed_and_explained() {
        for command in COMMANDS {
            assert!(overview().contains(command.summary));
            assert!(command.help.trim().starts_with("Usage: cargo xtask "), "{}", command.name);
        }
        for lane in LANES {
            assert!(overview().contains(lane.summary));
        }
    }
}
