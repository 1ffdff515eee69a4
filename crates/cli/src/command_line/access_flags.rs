//! Chooses the flags that a suggested command inherits from the running command, so that it
//! reaches the same cluster and storage.

use super::old_versions::is_withheld;
use super::table::{Row, Trait};
use super::tokens::{has_group, uses_connection_flags};
use super::{definition_for, host_configs, short_form};
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};
use rekindle_ops::access::arguments::{Arguments, Audience, ToArgs};
use rekindle_ops::access::cluster::env_var;
use rekindle_ops::access::key_files::is_pipe;
use rekindle_ops::runtime::context::InheritedFlags;
use rekindle_ops::runtime::options::{ConnectOptions, ReadKeyOptions, StorageOptions};
use rekindle_os::command::{Input, ShellCommand};
use rekindle_protocol::suggestion::Argument;
use std::path::PathBuf;

/// The flags with which the running command reaches a cluster, a store and its keys. Each is one
/// word, and none holds a secret.
#[derive(Debug)]
pub(crate) struct AccessFlags {
    /// The flags of [`ConnectOptions`]. Some commands use the same names for other purposes.
    connection: Vec<Argument>,
    /// The flags that have the same meaning in every command.
    common: Vec<Argument>,
}

impl AccessFlags {
    /// Collects the flags from a parsed command line.
    pub(super) fn new(mut command: &Command, mut matches: &ArgMatches) -> Self {
        let mut names = Vec::new();
        while let Some((name, below)) = matches.subcommand()
            && let Some(subcommand) = command.find_subcommand(name)
        {
            command = subcommand;
            matches = below;
            names.push(name);
        }
        let mut storage = group::<StorageOptions>(command, matches);
        if Row::of(&names.join(" ")).has(Trait::RestoresOldVersions) {
            storage.old_versions = false;
            storage.versions_before = None;
        }
        let path = |id| matches.try_get_one::<PathBuf>(id).ok().flatten();
        let text = |id| matches.try_get_one::<String>(id).ok().flatten();
        let keys = group::<ReadKeyOptions>(command, matches);
        let piped_key = keys.identities.iter().any(|path| is_pipe(path));
        let piped_key = piped_key.then(|| Input::IDENTITY_FILE.between("--identity=", ""));
        let mut common = Arguments::new(Audience::Person);
        common
            .path("--config", path("config"))
            .optional("--config-cluster", text("config_cluster"))
            .group(&storage)
            .group(&keys)
            .path("--signing-key", path("signing_key"));
        let connect = group::<ConnectOptions>(command, matches);
        // `restore` has this flag outside the group.
        let local_etcd = connect.local_etcd.clone().or_else(|| text("local_etcd").cloned());
        let connection = ConnectOptions { local_etcd, ..connect }.suggested_flags();
        let common = common.into_words();
        let common = common.iter().map(|word| Argument::from(word.to_string_lossy().into_owned()));
        Self {
            connection: connection.into_iter().map(Argument::from).collect(),
            common: common.chain(piped_key).collect(),
        }
    }
}

impl InheritedFlags for AccessFlags {
    fn shorten(&self, command: &ShellCommand) -> ShellCommand {
        // An alert, or the output of a step on another host, is read in a shell with other variables.
        if crate::logging::is_read_elsewhere() {
            return command.clone();
        }
        short_form::shorten(command, &host_configs(), &env_var)
    }

    fn for_command(&self, words: &[String]) -> Vec<Argument> {
        if self.connection.is_empty() && self.common.is_empty() {
            return Vec::new();
        }
        let mut root = definition_for(words);
        root.build();
        let mut target = &root;
        let mut names = Vec::new();
        for word in words.iter().skip(1) {
            let Some(subcommand) = target.find_subcommand(word) else { break };
            target = subcommand;
            names.push(subcommand.get_name());
        }
        let names = names.join(" ");
        let connects = has_group::<ConnectOptions>(target) && uses_connection_flags(&names, words);
        let present: Vec<_> = words.iter().filter_map(|word| find_flag(target, word)).collect();
        let excludes = |one: &Arg, other: &Arg| target.get_arg_conflicts_with(one).contains(&other);
        let is_inherited = |word: &&Argument| {
            find_flag(target, &word.text()).is_some_and(|flag| {
                let clashes =
                    |own: &&Arg| *own == flag || excludes(own, flag) || excludes(flag, own);
                !is_withheld(&names, flag.get_long().unwrap_or_default())
                    && !present.iter().any(clashes)
            })
        };
        let connection = self.connection.iter().filter(|_| connects);
        self.common.iter().chain(connection).filter(is_inherited).cloned().collect()
    }
}

/// The values of a group of options, or its defaults if the command lacks the group.
fn group<T: Args + FromArgMatches + Default>(command: &Command, matches: &ArgMatches) -> T {
    let parsed = has_group::<T>(command).then(|| T::from_arg_matches(matches).ok());
    parsed.flatten().unwrap_or_default()
}

/// The flag of `command` that a word such as `--name` or `--name=value` sets.
fn find_flag<'a>(command: &'a Command, word: &str) -> Option<&'a Arg> {
    let name = word.strip_prefix("--")?.split('=').next();
    command.get_arguments().find(|flag| flag.get_long() == name)
}

#[cfg(test)]
mod tests {
    use crate::command_line::{check_syntax, parse};
    use rekindle_ops::runtime::context::InheritedFlags;

    /// The flags that `suggested` inherits from `given`. The completed command must be valid.
    fn inherited(given: &str, suggested: &str) -> String {
        let words = |line| format!("rekindle {line}").split(' ').map(str::to_owned).collect();
        let given: Vec<String> = words(given);
        let (_, access_flags) = parse(given.into_iter().map(Into::into).collect()).unwrap();
        let flags = access_flags.for_command(&words(suggested));
        let flags = flags.iter().map(super::Argument::text).collect::<Vec<_>>().join(" ");
        check_syntax(&format!("rekindle {suggested} {flags}")).unwrap();
        flags
    }

    #[test]
    fn accepted_flags_are_repeated_without_secrets() {
        let given = "put-back a k --identity /k --store-cacert /ca --yes --endpoints e:1 \
                     --user root:secret --password secret";
        assert_eq!(inherited(given, "archive verify a"), "--store-cacert=/ca --identity=/k");
        assert_eq!(inherited(given, "save a"), "--store-cacert=/ca --endpoints=e:1 --user=root");
    }

    #[test]
    fn a_key_from_a_pipe_becomes_an_input() {
        let (reader, _writer) = std::io::pipe().unwrap();
        let given =
            format!("get a k --identity /dev/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&reader));
        assert_eq!(inherited(&given, "keys a"), "--identity=IDENTITY-FILE");
    }

    #[test]
    fn a_command_keeps_its_own_flags() {
        let given = "doctor --endpoints e:1 --from-manifest=/m";
        assert_eq!(inherited(given, "check"), "--from-manifest=/m --endpoints=e:1");
        assert_eq!(inherited(given, "check --endpoints=e:2 --local-etcd=auto"), "");
    }

    #[test]
    fn connection_flags_go_only_to_commands_that_connect() {
        let given = "put-back a k --from-manifest=/m";
        assert_eq!(inherited(given, "keys live"), "--from-manifest=/m");
        assert_eq!(inherited(given, "keys a"), "");
        // For `restore`, the flag would select the data directory that is replaced.
        assert_eq!(inherited(given, "restore a"), "");
    }

    #[test]
    fn only_commands_that_read_inherit_old_versions() {
        let given = "restore a --old-versions";
        assert_eq!(inherited(given, "archive list a"), "--old-versions");
        assert_eq!(inherited(given, "save a"), "");
        assert_eq!(inherited(given, "archive repair a --from b"), "");
    }

    #[test]
    fn nothing_inherits_old_versions_from_undelete() {
        let given = "archive undelete s3://b/p --versions-before=1h --region r";
        assert_eq!(inherited(given, "archive verify s3://b/p"), "--region=r");
    }
}
