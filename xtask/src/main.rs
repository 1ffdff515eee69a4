//! The project's own commands, run as `cargo xtask COMMAND`.
//!
//! This crate is not part of the product. It requires only the checkout, Rust, Go and the package
//! registries.

mod alerts;
mod background;
mod bench;
mod book;
mod checkout;
mod etcd;
mod fuzz;
mod interrupt;
mod kubernetes;
mod node;
mod operator;
mod package;
mod packages;
mod pages;
mod partitions;
mod planted;
mod quickstart;
mod recovery_times;
mod runbooks;
mod soak;
mod stores;
mod systemd;
mod test;
mod tidy;
mod tools;

use std::process::ExitCode;

use anyhow::{Result, bail};
use lexopt::{Arg, Parser};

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
    stores::COMMAND,
    bench::COMMAND,
    soak::COMMAND,
    fuzz::COMMAND,
    planted::COMMAND,
    partitions::COMMAND,
    recovery_times::COMMAND,
    alerts::COMMAND,
    pages::COMMAND,
    systemd::COMMAND,
    node::COMMAND,
    operator::COMMAND,
    package::COMMAND,
    book::COMMAND,
    kubernetes::OBJECTS,
    kubernetes::TYPES,
    kubernetes::PUT_BACK,
    tools::COMMAND,
    tidy::COMMAND,
];

fn main() -> ExitCode {
    match run(Parser::from_env()) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(mut args: Parser) -> Result<ExitCode> {
    let name = match args.next()? {
        None | Some(Arg::Short('h') | Arg::Long("help")) => {
            print!("{}", overview());
            return Ok(ExitCode::SUCCESS);
        }
        Some(Arg::Value(name)) => name.to_string_lossy().into_owned(),
        Some(other) => return Err(other.unexpected().into()),
    };
    let Some(command) = COMMANDS.iter().find(|command| command.name == name) else {
        bail!("unknown command `{name}`\n\n{}", overview());
    };
    // Checked before the command parses its arguments, so that `--help` works with invalid ones.
    if std::env::args().skip(2).any(|arg| arg == "-h" || arg == "--help") {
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
    }
}
