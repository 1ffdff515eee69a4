//! Flags that a command accepts without needing them, and commands that only etcdctl has.
//!
//! Shell aliases and scripts pass the same flags to every command. A flag is ignored only where that
//! cannot mislead: `agent` and `operator` connect to etcd with their own configuration, so they
//! reject connection flags.

use super::table::{Row, Trait};
use super::tokens::Invocation;
use clap::{Arg, ArgAction, Command};
use rekindle_ops::runtime::error::Failure;

/// etcdctl's global flags that take a value.
const CONNECTION_VALUE_FLAGS: [&str; 14] = [
    "--endpoints",
    "--cacert",
    "--cert",
    "--key",
    "--user",
    "--password",
    "--dial-timeout",
    "--command-timeout",
    "--keepalive-time",
    "--keepalive-timeout",
    "--discovery-srv",
    "--discovery-srv-name",
    "--max-recv-bytes",
    "--max-request-bytes",
];

/// etcdctl's global switches.
const CONNECTION_SWITCHES: [&str; 5] = [
    "--insecure-skip-tls-verify",
    "--insecure-transport",
    "--insecure-discovery",
    "--debug",
    "--hex",
];

/// Commands of etcdctl and etcdutl that Rekindle does not have, with the program that has them.
const FOREIGN_COMMANDS: [(&str, &str); 23] = [
    ("alarm disarm", "etcdctl"),
    ("auth", "etcdctl"),
    ("compact", "etcdctl"),
    ("compaction", "etcdctl"),
    ("del", "etcdctl"),
    ("diagnosis", "etcdctl"),
    ("downgrade", "etcdctl"),
    ("elect", "etcdctl"),
    ("lease", "etcdctl"),
    ("lock", "etcdctl"),
    ("make-mirror", "etcdctl"),
    ("member add", "etcdctl"),
    ("member promote", "etcdctl"),
    ("member remove", "etcdctl"),
    ("member update", "etcdctl"),
    ("move-leader", "etcdctl"),
    ("put", "etcdctl"),
    ("role", "etcdctl"),
    ("txn", "etcdctl"),
    ("user", "etcdctl"),
    ("watch", "etcdctl"),
    ("backup", "etcdutl"),
    ("migrate", "etcdutl"),
];

/// Adds the ignored flags and the foreign commands, all hidden.
pub(super) fn add_to(mut root: Command) -> Command {
    for (names, _) in FOREIGN_COMMANDS {
        let foreign = |name: &'static str| {
            let rest = Arg::new("rest").num_args(0..).trailing_var_arg(true);
            Command::new(name)
                .about("Only etcdctl or etcdutl has this command")
                .hide(true)
                .arg(rest)
        };
        root = match names.split_once(' ') {
            Some((parent, _)) if root.find_subcommand(parent).is_none() => root,
            Some((parent, name)) => root.mut_subcommand(parent, |it| it.subcommand(foreign(name))),
            None => root.subcommand(foreign(names)),
        };
    }
    let global: Vec<_> = root.get_arguments().filter_map(Arg::get_long).map(String::from).collect();
    root.mut_subcommands(|command| add_flags(command, "", &global))
}

fn add_flags(command: Command, parent: &str, global: &[String]) -> Command {
    let names = format!("{parent} {}", command.get_name()).trim_start().to_owned();
    let row = Row::of(&names);
    if row.has(Trait::ConnectsByConfig) {
        return command;
    }
    if command.has_subcommands() {
        return command.mut_subcommands(|below| add_flags(below, &names, global));
    }
    // The ID keeps the dashes, so that it differs from every field name.
    let flag = |flag: &'static str| Arg::new(flag).long(flag.trim_start_matches('-')).hide(true);
    let value = |name| flag(name).action(ArgAction::Append);
    let mut flags: Vec<_> = CONNECTION_VALUE_FLAGS.map(value).into();
    flags.extend(CONNECTION_SWITCHES.map(|name| flag(name).action(ArgAction::SetTrue)));
    if row.has(Trait::IgnoresIdentity) {
        flags.push(value("--identity"));
    }
    if row.has(Trait::IgnoresFingerprint) {
        flags.push(value("--fingerprint"));
    }
    if row.has(Trait::IgnoresFormat) {
        flags.push(value("--write-out").short('w'));
    }
    flags.retain(|flag| {
        !command.get_arguments().any(|own| own.get_long() == flag.get_long())
            && !global.iter().any(|name| flag.get_long() == Some(name))
    });
    command.args(flags)
}

/// Fails for a command of etcdctl or etcdutl, and names the program that has it.
pub(super) fn refuse_etcdctl_command(invocation: &Invocation) -> Result<(), Failure> {
    let first = invocation.positionals.first().and_then(|word| word.to_str());
    let (names, program) = match (&*invocation.command, first) {
        ("check", Some(test @ ("perf" | "datascale"))) => (format!("check {test}"), "etcdctl"),
        (names, _) => match FOREIGN_COMMANDS.iter().find(|(foreign, _)| *foreign == names) {
            Some((_, program)) => (names.to_owned(), *program),
            None => return Ok(()),
        },
    };
    let alternative = match &*names {
        "backup" => "; to take a backup, run rekindle save FILE",
        "member add" | "member remove" => "; to replace a failed member, run rekindle replace",
        _ => "",
    };
    Err(Failure::usage(format!("\"{names}\" is a command of {program}, not of rekindle"))
        .remedy(format!("run {program} {names} with the same arguments{alternative}")))
}
