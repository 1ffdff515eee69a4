//! The command line and the exit codes that the manual of 0.5.0 shows still work.
//!
//! These checks need the binary's own types. `tests/real/compatibility` has the others.

use crate::commands::Args;
use clap::{Arg, Command, CommandFactory, Parser};
use rekindle_protocol::exit::Code;

const COMMAND_LINES: &str = include_str!("../tests/golden/05d75fd1/command-line.txt");

/// Checks a recorded flag such as `--write-out,-w=table|json`, and returns its current definition.
fn check_flag<'a>(command: &'a Command, recorded: &str) -> Result<&'a Arg, &'static str> {
    let (names, values) = recorded.split_once('=').map_or((recorded, None), |(a, b)| (a, Some(b)));
    let names = names.trim_start_matches(['!', '-']).trim_end_matches('[');
    let (long, short) = names.split_once(",-").unwrap_or((names, ""));
    let has_long = |arg: &&Arg| {
        arg.get_long() == Some(long) || arg.get_all_aliases().unwrap_or_default().contains(&long)
    };
    let arg = command.get_arguments().find(has_long).ok_or("is gone")?;
    let has_short = |short: char| {
        arg.get_short() == Some(short)
            || arg.get_all_short_aliases().unwrap_or_default().contains(&short)
    };
    if !short.chars().all(has_short) {
        return Err("has lost its short form");
    }
    let count = arg.get_num_args().unwrap_or_default();
    let takes_separate_value = count.takes_values() && !arg.is_require_equals_set();
    let is_same_kind = match values {
        None => count.min_values() == 0 && !takes_separate_value,
        Some("]") => count.min_values() == 0 && count.takes_values(),
        Some(_) => takes_separate_value,
    };
    if !is_same_kind {
        return Err("takes its value in another way");
    }
    let possible = arg.get_possible_values();
    let accepts = |value| possible.is_empty() || possible.iter().any(|it| it.matches(value, false));
    let mut choices = values.filter(|it| it.contains('|')).into_iter().flat_map(|it| it.split('|'));
    if choices.all(accepts) { Ok(arg) } else { Err("has lost a value") }
}

/// The ways in which a command no longer accepts its recorded arguments.
fn breaking_changes(command: &Command, recorded: &str) -> Vec<String> {
    let (mut found, mut required) = (Vec::new(), Vec::new());
    let mut positionals = command.get_positionals();
    for word in recorded.split_whitespace() {
        let is_repeated = |arg: &&Arg| arg.get_num_args().is_some_and(|it| it.max_values() > 1);
        let arg = match word.starts_with(['<', '[']) {
            true => positionals
                .next()
                .filter(|arg| !word.ends_with("...") || is_repeated(arg))
                .ok_or("is gone"),
            false => check_flag(command, word),
        };
        match arg {
            Ok(arg) if word.starts_with(['<', '!']) => required.push(arg.get_id()),
            Ok(_) => {}
            Err(fault) => found.push(format!("{word} {fault}")),
        }
    }
    let is_newly_required = |arg: &&Arg| arg.is_required_set() && !required.contains(&arg.get_id());
    let newly_required = command.get_arguments().filter(is_newly_required);
    found.extend(newly_required.map(|arg| format!("{} is required now", arg.get_id())));
    found
}

#[test]
fn documented_commands_and_flags_are_accepted() {
    let mut root = <Args>::command();
    root.build();
    let mut found = Vec::new();
    for line in COMMAND_LINES.lines() {
        let (path, recorded) = line.split_once(':').unwrap();
        match path.split(' ').skip(1).try_fold(&root, Command::find_subcommand) {
            Some(command) => {
                found.extend(
                    breaking_changes(command, recorded).iter().map(|it| format!("{path}: {it}")),
                );
            }
            None => found.push(format!("{path} is gone")),
        }
    }
    assert!(found.is_empty(), "{found:#?}");
}

#[test]
fn a_renamed_flag_passes_only_with_its_old_name_as_an_alias() {
    let count = |arg: Arg| {
        let mut command = Command::new("example").arg(arg);
        command.build();
        breaking_changes(&command, "--old,-o=").len()
    };
    let renamed = || Arg::new("new").long("new").short('o');
    assert_eq!(count(renamed().alias("old")), 0);
    assert_eq!(count(renamed()), 1);
    assert_eq!(count(renamed().alias("old").short('n')), 1);
    assert_eq!(count(renamed().alias("old").required(true)), 1);
    assert_eq!(count(renamed().alias("old").action(clap::ArgAction::SetTrue)), 1);
}

#[test]
fn released_exit_codes_keep_their_numbers() {
    use Code::*;
    let failures = [Failed, Usage, BadData, Refused, Transient, NotFound, Interrupted];
    assert_eq!(failures.map(|code| code as u8), [1, 2, 3, 4, 5, 6, 130]);
    assert_eq!([Degraded, NoQuorum, Unreachable].map(|code| code as u8), [10, 11, 12]);
}

/// `rebuild` restores etcd's unit as it was saved, and etcd does not start if this command fails.
#[test]
fn reconfigure_accepts_the_earlier_flags_in_a_saved_unit() {
    let line = "rekindle reconfigure --initial-cluster m1=https://10.0.0.1:2380 \
                --environment /run/etcd.env --allow-fresh --answer-within 5s --store-ca /ca.crt";
    <Args>::try_parse_from(line.split(' ')).unwrap();
}
