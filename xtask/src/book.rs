//! Builds the documentation as an HTML book.

use std::process::{Command as Process, ExitCode};

use anyhow::{Result, ensure};
use lexopt::Parser;

use crate::{Command, checkout, tools};

pub const COMMAND: Command = Command {
    name: "book",
    summary: "Build the documentation as HTML, in target/book",
    help: "
Usage: cargo xtask book

Builds docs/ with mdBook. The pages load no external resources.",
    run,
};

fn run(mut args: Parser) -> Result<ExitCode> {
    if let Some(arg) = args.next()? {
        return Err(arg.unexpected().into());
    }
    let mut build = Process::new(tools::folder("mdbook")?.join("mdbook"));
    build.arg("build").arg(checkout::root().join("docs"));
    let printed = checkout::run_quietly(&mut build)?;
    let printed = String::from_utf8_lossy(&printed.stderr).into_owned();
    // mdBook reports a broken link only as a warning.
    ensure!(!printed.contains("WARN"), "{printed}");
    println!("{}", checkout::root().join("target/book/index.html").display());
    Ok(ExitCode::SUCCESS)
}
