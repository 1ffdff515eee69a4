//! The `rekindle` command: parses flags, runs a command, and prints its result.
//!
//! Errors are returned as [`Failure`] and printed once, here.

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

mod allocator;
mod args;
mod color;
mod command_line;
mod commands;
#[cfg(test)]
mod compatibility;
#[cfg(test)]
mod documented;
mod local_agent;
mod logging;
mod manual;
mod operator_node;
mod output;
mod progress;
mod screen;
mod several_archives;
#[cfg(test)]
mod suggested;
mod terminal;

use command_line::{AccessFlags, ParseError, RejectedFlags};
use commands::{Args, Command};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::error::overrides::with_safe_command_first;
use rekindle_ops::source::completion::complete_failure;
use rekindle_os::text::escape_controls_in_lines;
use rekindle_protocol::diagnostics::ERROR_PREFIX;
use rekindle_protocol::exit::Code;
use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use terminal::Terminal;

/// Inserts `operator` if the program runs as a kubectl plugin, as in `kubectl rekindle backup`.
fn normalize_args(mut arguments: impl Iterator<Item = OsString>) -> Vec<OsString> {
    let program = arguments.next().unwrap_or_default();
    let is_plugin = Path::new(&program).file_name().is_some_and(|name| name == "kubectl-rekindle");
    let prefix = [Some(program), is_plugin.then(|| "operator".into())];
    prefix.into_iter().flatten().chain(arguments).collect()
}

fn main() -> ExitCode {
    let (args, access_flags) = match command_line::parse(normalize_args(std::env::args_os())) {
        Ok(parsed) => parsed,
        Err(ParseError::Failure(failure)) => return report_failure(&failure),
        Err(ParseError::Clap(error)) => {
            // clap returns help and version as errors too.
            let code = if error.use_stderr() { Code::Usage as u8 } else { 0 };
            let text = error.to_string();
            if error.use_stderr() {
                let first = text.lines().next().unwrap_or_default();
                logging::failure_for_programs(&Failure::usage(
                    first.strip_prefix(ERROR_PREFIX).unwrap_or(first),
                ));
            }
            // Only clap's own printing has colours, but it neither redacts nor escapes.
            match logging::redact_secrets(&text).is_some()
                || escape_controls_in_lines(&text) != text
            {
                true => eprint!("{text}"),
                false => _ = error.print(),
            }
            return ExitCode::from(code);
        }
    };
    if let Command::Capture(_) = args.command {
        allocator::release_memory_eagerly();
    }
    match run(args, access_flags) {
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

fn run(args: Args, access_flags: AccessFlags) -> Result<(), Failure> {
    let Args {
        config,
        config_cluster,
        config_note,
        key_precedence,
        several_archives,
        log,
        command,
    } = args;
    let mode = match command {
        Command::Capture(_) | Command::AutoRecovery(_) => logging::Mode::Foreground,
        Command::OnHost(_) => logging::Mode::HostStep,
        _ => logging::Mode::Command,
    };
    logging::init(&log, mode)?;
    // Other commands join their threads, and clean up while they unwind.
    if let Command::Agent(_)
    | Command::Capture(_)
    | Command::Operator(_)
    | Command::AutoRecovery(_) = command
    {
        rekindle_os::panics::on_uncaught(exit_after_panic);
    }
    let (config, cluster) = (config.as_deref(), config_cluster.as_deref());
    let default_config = config.filter(|_| config_note.is_some());
    let context = Context::new(Arc::new(Terminal))
        .with_key_precedence(key_precedence)
        .with_inherited_flags(Arc::new(access_flags))
        .with_host_configs(command_line::host_configs().into_iter().map(Into::into));
    if let Some(note) = config_note {
        context.info(note);
    }
    let context = match (&command, config) {
        // `init` creates the configuration, and the others work with all of its clusters.
        (Command::Init(_) | Command::Agent(_) | Command::Top(_), _) => context,
        (Command::Doctor(args), Some(path)) => {
            commands::doctor::with_config(&context, args, path, cluster)?
        }
        (_, Some(path)) => context.with_config(path, cluster)?,
        (_, None) if cluster.is_some() => {
            return Err(Failure::usage("--config-cluster requires --config"));
        }
        (_, None) => context,
    };
    let execute =
        |context: &Context, command| execute(context, command, config, cluster, default_config);
    let Some(several) = several_archives else { return execute(&context, command) };
    several_archives::run(&context, &several, |place| {
        let (args, flags) = command_line::parse_for(normalize_args(std::env::args_os()), place)?;
        execute(&context.for_attempt().with_inherited_flags(Arc::new(flags)), args.command)
    })
}

/// Runs a command, and completes the advice of its error. `default_config` is the configuration if it
/// was found without `--config`.
fn execute(
    context: &Context,
    command: Command,
    config: Option<&Path>,
    cluster: Option<&str>,
    default_config: Option<&Path>,
) -> Result<(), Failure> {
    let rejected = RejectedFlags::of(&command);
    // A diagnosis is itself the safe command, and the coordinator completes the error of a step.
    let may_refuse =
        !matches!(command, Command::Check(_) | Command::Doctor(_) | Command::OnHost(_));
    let given = Vec::from_iter(std::env::args_os().map(|word| word.to_string_lossy().into_owned()));
    dispatch(context, command, config, cluster).map_err(|failure| {
        let failure = complete_failure(context, failure);
        let failure = match rejected {
            Some(rejected) => rejected.remove_from(failure),
            None => failure,
        };
        let failure =
            if may_refuse { with_safe_command_first(context, failure, &given) } else { failure };
        let failure = default_config.into_iter().fold(failure, command_line::keep_in_advice);
        let remedy = failure.remedy.map(|it| it.display_as(|command| context.shorten(command)));
        Failure { remedy, ..failure }
    })
}

/// Runs a command. `config` and `cluster` are the values of `--config` and `--config-cluster`.
fn dispatch(
    context: &Context,
    command: Command,
    config: Option<&Path>,
    cluster: Option<&str>,
) -> Result<(), Failure> {
    match command {
        Command::Init(args) => commands::init::run(context, &args, config, cluster),
        Command::Agent(args) => commands::agent::run(context, &args, config, cluster),
        Command::Top(args) => commands::top::run(&args, config),
        Command::Save(args) => commands::save::run(context, &args),
        Command::Capture(args) => commands::capture::run(context, &args),
        Command::Status(args) => commands::status::run(context, &args),
        Command::Hashkv(args) => commands::hashkv::run(context, &args),
        Command::Restore(args) => commands::restore::run(context, &args),
        Command::Keys(args) => commands::browse::keys(context, &args),
        Command::Get(args) => commands::browse::get(context, &args),
        Command::History(args) => commands::browse::history(context, &args),
        Command::Diff(args) => commands::browse::diff(context, &args),
        Command::Undo(args) => rekindle_ops::restore::undo::run(context, &args.options),
        Command::PutBack(args) => commands::put_back::run(context, &args),
        Command::Archive(args) => commands::archive::run(context, &args),
        Command::Drill(args) => commands::drill::run(context, &args),
        Command::Runbook(args) => commands::runbook::run(context, &args),
        Command::Convert(args) => commands::convert::run(context, &args),
        Command::Check(args) => commands::check::run(context, &args),
        Command::Doctor(args) => {
            commands::doctor::run(context, &args, config, &command_line::host_configs())
        }
        Command::Replace(args) => commands::replace::run(context, &args),
        Command::Reconfigure(args) => commands::reconfigure::run(context, &args),
        Command::Rebuild(args) => commands::rebuild::run(context, &args),
        Command::Recover(args) => commands::recover::run(context, &args),
        Command::Salvage(args) => commands::salvage::run(context, &args),
        Command::OnHost(args) => commands::on_host::run(context, &args),
        Command::AutoRecovery(args) => commands::auto_recovery::run(context, &args),
        Command::Defragment(args) => commands::defragment::run(context, &args),
        Command::SaveFiles(args) => commands::host_files::save::run(context, &args),
        Command::RestoreFiles(args) => commands::host_files::restore::run(context, &args),
        Command::Operator(args) => commands::operator::run(context, &args),
        Command::Records(args) => commands::records::run(context, &args),
        Command::PruneSnapshots(args) => commands::prune_snapshots::run(context, &args),
        Command::Snapshot(command) => commands::etcdctl::snapshot(context, command),
        Command::Member(command) => commands::etcdctl::member(context, &command),
        Command::Endpoint(command) => commands::etcdctl::endpoint(context, &command),
        Command::Alarm(command) => commands::etcdctl::alarm(context, &command),
        Command::Defrag(args) => commands::etcdctl::defrag(context, &args),
        Command::Version => commands::etcdctl::version(),
        Command::Completion(args) => manual::completion(&args),
        Command::Manual(args) => manual::manual(&args),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubectl_plugin_runs_operator_commands() {
        let arguments =
            |program: &str| normalize_args([program, "backup"].map(OsString::from).into_iter());
        assert_eq!(arguments("/usr/bin/rekindle"), ["/usr/bin/rekindle", "backup"]);
        let plugin = "/usr/local/bin/kubectl-rekindle";
        assert_eq!(arguments(plugin), [plugin, "operator", "backup"]);
    }
}
