//! The entry point of `cargo xtask`.

use std::process::ExitCode;

use lexopt::Parser;

fn main() -> ExitCode {
    xtask::exit_code(xtask::run(Parser::from_env()))
}
