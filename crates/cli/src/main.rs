//! The `rekindle` command: parses flags, runs a command, and prints its result.
//!
//! Errors are returned as [`failure::Failure`] and printed once, here.

/// Prints a line to standard error through [`logging`]. Unlike the macro in std, it does not panic
/// if the reader has gone (`2>&1 | head`).
macro_rules! eprintln {
    ($($words:tt)*) => {
        $crate::logging::message(&format!($($words)*))
    };
}

/// Prints text to standard error at every log level, without a line break.
macro_rules! eprint {
    ($($words:tt)*) => {
        $crate::logging::print(&format!($($words)*))
    };
}

mod args;
mod color;
mod command_line;
mod commands;
#[cfg(test)]
mod compatibility;
#[cfg(test)]
mod documented;
mod logging;
mod manual;
mod ops;
mod output;
mod progress;
mod recovery;
mod screen;
mod terminal;

use args::{Args, Command};
use command_line::ParseError;
use commands::browse::{diff, get, history, keys};
use commands::convert;
use commands::etcdctl::{defrag, endpoint};
use ops::error::Failure;
use ops::{configured, put_back};
use recovery::member::steps;
use recovery::{diagnose, participant, reconfigure, replace};
use rekindle_protocol::exit::Code;
use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

/// Megabyte buffers are allocated and freed on several threads. glibc returns each to the kernel,
/// which took a large part of the time of `archive verify`, and musl has one global lock. The cost
/// of mimalloc is that freed memory stays resident for another second.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Redacts age private keys, so that a key passed to the wrong flag does not reach a terminal or
/// log. Returns `None` if the text has none.
fn redact_secrets(text: &str) -> Option<String> {
    const SECRET: &str = "AGE-SECRET-KEY-";
    let upper = text.to_ascii_uppercase();
    let mut kept = String::new();
    let mut at = 0;
    while let Some(found) = upper.get(at..)?.find(SECRET) {
        let begin = at + found + SECRET.len();
        let key = upper.get(begin..)?.find(|c: char| !c.is_ascii_alphanumeric());
        kept += text.get(at..begin)?;
        kept += "…";
        at = key.map_or(text.len(), |len| begin + len);
    }
    kept += text.get(at..)?;
    (kept != text).then_some(kept)
}

/// What was typed. As a plugin of kubectl it is the operator's: `kubectl rekindle backup`.
fn normalize_args(mut typed: impl Iterator<Item = OsString>) -> Vec<OsString> {
    let program = typed.next().unwrap_or_default();
    let is_plugin = Path::new(&program).file_name().is_some_and(|name| name == "kubectl-rekindle");
    let begin = [Some(program), is_plugin.then(|| "operator".into())];
    begin.into_iter().flatten().chain(typed).collect()
}

fn main() -> ExitCode {
    let args = match command_line::parse(normalize_args(std::env::args_os())) {
        Ok(args) => args,
        Err(ParseError::Failure(failure)) => return report_failure(&failure),
        Err(ParseError::Clap(error)) => {
            // clap returns help and version as errors too.
            let code = if error.use_stderr() { Code::Usage as u8 } else { 0 };
            match redact_secrets(&error.to_string()) {
                Some(text) => eprint!("{text}"),
                None => _ = error.print(),
            }
            return ExitCode::from(code);
        }
    };
    match run(args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => report_failure(&failure),
    }
}

fn report_failure(failure: &Failure) -> ExitCode {
    logging::failure(failure);
    ExitCode::from(failure.code as u8)
}

/// Ends the process with the exit code that Rust uses for a panic of the main thread.
fn exit_after_panic() -> ! {
    let what = "internal error (panic); exiting so that this process can be restarted";
    logging::failure(&Failure::new(Code::Failed, what));
    std::process::exit(101)
}

fn run(args: Args) -> Result<(), Failure> {
    let Args { config, config_cluster, log, command } = args;
    let mode = match command {
        Command::Capture(_) | Command::Unattended(_) => logging::Mode::Foreground,
        Command::OnHost(_) => logging::Mode::HostStep,
        _ => logging::Mode::Command,
    };
    logging::init(&log, mode)?;
    // Other commands join their threads, and clean up while they unwind.
    if let Command::Agent(_) | Command::Capture(_) | Command::Operator(_) | Command::Unattended(_) =
        command
    {
        rekindle_os::panics::on_uncaught(exit_after_panic);
    }
    if let Command::Init(args) = command {
        return ops::init::run(&args, config.as_deref(), config_cluster.as_deref());
    }
    if let Command::Agent(args) = command {
        return commands::agent::run(&args, config.as_deref(), config_cluster.as_deref());
    }
    // `top` shows all clusters, so none is selected.
    if let Command::Top(args) = command {
        return commands::top::run(&args, config.as_deref());
    }
    match &config {
        Some(path) => configured::load(path, config_cluster.as_deref())?,
        None if config_cluster.is_some() => {
            return Err(Failure::usage("--config-cluster requires --config"));
        }
        None => {}
    }
    match command {
        Command::Save(args) => ops::save::run(&args),
        Command::Capture(args) => commands::capture::run(&args),
        Command::Status(args) => commands::status::run(&args),
        Command::Hashkv(args) => commands::hashkv::run(&args),
        Command::Restore(args) => ops::restore::run(&args),
        Command::Keys(args) => keys(&args),
        Command::Get(args) => get(&args),
        Command::History(args) => history(&args),
        Command::Diff(args) => diff(&args),
        Command::PutBack(args) => put_back::run(&args),
        Command::Archive(args) => commands::archive::run(&args.command),
        Command::Drill(args) => ops::drill::run(&args),
        Command::Runbook(args) => recovery::runbook::run(&args),
        Command::Convert(args) => convert::run(&args),
        Command::Check(args) => commands::check::run(&args),
        Command::Doctor(args) => diagnose::run(&args),
        Command::Replace(args) => replace::run(&args),
        Command::Reconfigure(args) => reconfigure::run(&args),
        Command::Recover(args) => recovery::recover::run(&args),
        Command::OnHost(args) => steps::run(&args),
        Command::Unattended(args) => participant::run(&args),
        Command::Defragment(args) => commands::defragment::run(&args),
        Command::SaveFiles(args) => commands::host_files::save(&args),
        Command::RestoreFiles(args) => commands::host_files::restore(&args),
        Command::Operator(args) => commands::operator::run(&args),
        Command::Records(args) => commands::records::run(&args),
        Command::PruneSnapshots(args) => commands::prune_snapshots::run(&args),
        Command::Snapshot(command) => commands::etcdctl::snapshot(command),
        Command::Member(command) => commands::etcdctl::member(&command),
        Command::Endpoint(command) => endpoint(&command),
        Command::Alarm(command) => commands::etcdctl::alarm(&command),
        Command::Defrag(args) => defrag(&args),
        Command::Version => commands::etcdctl::version(),
        Command::Completion(args) => manual::completion(&args),
        Command::Manual(args) => manual::manual(&args),
        Command::Init(_) | Command::Agent(_) | Command::Top(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubectl_plugin_runs_operator_commands() {
        let typed =
            |program: &str| normalize_args([program, "backup"].map(OsString::from).into_iter());
        assert_eq!(typed("/usr/bin/rekindle"), ["/usr/bin/rekindle", "backup"]);
        let plugin = "/usr/local/bin/kubectl-rekindle";
        assert_eq!(typed(plugin), [plugin, "operator", "backup"]);
    }

    #[test]
    fn secret_keys_are_not_printed() {
        let text = "invalid value 'AGE-SECRET-KEY-1ABC' for '--recipient': age-secret-key-1xyz";
        let want = "invalid value 'AGE-SECRET-KEY-…' for '--recipient': age-secret-key-…";
        assert_eq!(redact_secrets(text).as_deref(), Some(want));
        assert_eq!(redact_secrets("none"), None);
    }
}
