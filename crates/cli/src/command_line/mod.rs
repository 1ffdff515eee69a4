//! Parses the command line. It accepts etcdctl's grammar in addition to what [`Args`] defines.

mod access_flags;
mod configured_archive;
mod default_config;
mod foreign_advice;
mod help;
mod ignored;
mod old_versions;
mod short_form;
mod short_help;
mod table;
#[cfg(test)]
mod tests;
mod tokens;

use crate::commands::{Args, with_commands};
pub(crate) use access_flags::AccessFlags;
use clap::error::ErrorKind;
use clap::{Command, CommandFactory, FromArgMatches};
pub(crate) use default_config::{host_configs, keep_in_advice};
pub(crate) use foreign_advice::RejectedFlags;
use rekindle_ops::access::cluster::{env_var, etcdctl_var};
use rekindle_ops::runtime::context::KeyPrecedence;
use rekindle_ops::runtime::error::Failure;
use std::ffi::{OsStr, OsString};
use table::{Row, Trait};
#[cfg(test)]
pub(crate) use tests::check_syntax;
use tokens::Invocation;

/// Why a command line gives no command to run.
#[derive(Debug)]
pub(crate) enum ParseError {
    /// A usage error from clap, or a request for help or the version.
    Clap(clap::Error),
    /// An etcdctl command that Rekindle does not have, or an archive that cannot be determined.
    Failure(Failure),
}

/// The complete command line: the source of the full help, man pages and completions.
pub(crate) fn definition() -> Command {
    old_versions::hide_in_writers(help::add_to(<Args>::command()))
}

/// The part of [`definition`] that a command line of these words can reach, without the help.
fn definition_for(words: &[impl AsRef<OsStr>]) -> Command {
    with_commands(&Vec::from_iter(words.iter().filter_map(|word| word.as_ref().to_str())))
}

/// Changes every command below `parent`, whose own names are `path`. `change` also gets the names
/// of the command, such as `archive list`.
fn map_commands(parent: Command, path: &str, change: fn(Command, &str) -> Command) -> Command {
    parent.mut_subcommands(|command| {
        let names = format!("{path} {}", command.get_name()).trim_start().to_owned();
        change(map_commands(command, &names, change), &names)
    })
}

/// Parses the program name and its arguments. Also returns the flags that suggestions inherit.
pub(crate) fn parse(arguments: Vec<OsString>) -> Result<(Args, AccessFlags), ParseError> {
    parse_with(arguments, &host_configs(), None)
}

/// Like [`parse`], with the location of the configured archive that the command uses.
pub(crate) fn parse_for(
    arguments: Vec<OsString>,
    archive: &str,
) -> Result<(Args, AccessFlags), Failure> {
    parse_with(arguments, &host_configs(), Some(archive)).map_err(|error| match error {
        ParseError::Failure(failure) => failure,
        ParseError::Clap(error) => Failure::usage(error.to_string()),
    })
}

/// Like [`parse`], on a host with these default configurations.
fn parse_with(
    mut arguments: Vec<OsString>,
    configs: &[&str],
    archive: Option<&str>,
) -> Result<(Args, AccessFlags), ParseError> {
    let wants_all = short_help::take_all_flag(&mut arguments);
    let parser = |root: Command| ignored::add_to(root).disable_help_subcommand(false);
    let mut root = parser(definition_for(&arguments));
    let (mut config_note, mut several_archives) = (None, None);
    let mut key_precedence = KeyPrecedence::default();
    let arguments = match Invocation::scan(&root, &arguments) {
        Some(mut invocation) => {
            if wants_json(&invocation) {
                crate::logging::request_json_failure();
            }
            ignored::refuse_etcdctl_command(&invocation).map_err(ParseError::Failure)?;
            old_versions::refuse_in_writers(&invocation).map_err(ParseError::Failure)?;
            refuse_split_endpoints(&invocation).map_err(ParseError::Failure)?;
            configured_archive::expand_names(&mut invocation, configs);
            config_note = default_config::insert(&mut invocation, configs, &env_var)
                .map_err(ParseError::Failure)?;
            key_precedence = choose_key_precedence(&invocation, config_note.is_some());
            several_archives = configured_archive::insert_archive(&mut invocation, archive)
                .map_err(ParseError::Failure)?;
            invocation.into_arguments()
        }
        None => arguments,
    };

    let matches = root.try_get_matches_from_mut(&arguments).map_err(|error| {
        if error.kind() == ErrorKind::DisplayVersion {
            return ParseError::Clap(error);
        }
        // The help and the usage errors need the complete definition.
        let complete = if wants_all { definition() } else { short_help::shorten(definition()) };
        ParseError::Clap(parser(complete).try_get_matches_from(&arguments).err().unwrap_or(error))
    })?;

    let args = <Args>::from_arg_matches(&matches).map_err(|error| error.format(&mut root));
    let access_flags = AccessFlags::new(&root, &matches);
    Ok((
        Args { config_note, key_precedence, several_archives, ..args.map_err(ParseError::Clap)? },
        access_flags,
    ))
}

/// `is_discovered` tells whether the configuration, if there is one, was found without `--config`.
fn choose_key_precedence(invocation: &Invocation, is_discovered: bool) -> KeyPrecedence {
    // An agent's job inherits the agent's variables, and tests the configured key.
    let is_job = rekindle_protocol::diagnostics::is_requested();
    if Row::of(&invocation.command).has(Trait::TestsBackup) && !is_job {
        KeyPrecedence::Variable
    } else if is_discovered {
        KeyPrecedence::Both
    } else {
        KeyPrecedence::Configuration
    }
}

/// A shell splits `--endpoints a, b` in two. clap would only call `b` unexpected, or take it for a file.
fn refuse_split_endpoints(invocation: &Invocation) -> Result<(), Failure> {
    let is_split =
        invocation.value("endpoints").is_some_and(|it| it.as_encoded_bytes().ends_with(b","));
    let has_port = |word: &OsString| {
        let port = word.to_str().and_then(|it| it.rsplit_once(':')?.1.parse::<u16>().ok());
        port.is_some_and(|port| port >= 1024)
    };
    if is_split && invocation.positionals.iter().any(has_port) {
        return Err(Failure::usage("invalid --endpoints: there is a space after a comma")
            .remedy("separate the endpoints with commas, without spaces"));
    }
    Ok(())
}

/// Whether the flag or the environment selects JSON output.
fn wants_json(invocation: &Invocation) -> bool {
    match invocation.value("write-out") {
        Some(format) => format == "json",
        None => etcdctl_var(&env_var, "WRITE_OUT").is_some_and(|format| format == "json"),
    }
}
