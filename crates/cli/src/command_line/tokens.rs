//! Splits a command line into command, flags and positional arguments, in any order that etcdctl
//! accepts. clap then validates the result.

use super::table::{Row, Trait};
use clap::{Arg, ArgAction, Args, Command};
use rekindle_ops::inspect::browse::open::LIVE_SOURCE;
use rekindle_ops::runtime::options::ConnectOptions;
use rekindle_ops::runtime::options::parse_switch;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

/// One flag, with its value if it has one.
#[derive(Debug)]
pub(super) struct Flag {
    /// The long name without dashes. An alias or short form is resolved.
    name: String,
    value: Option<OsString>,
    /// The arguments that are passed to clap.
    arguments: Vec<OsString>,
}

/// A command line in canonical order.
#[derive(Debug, Default)]
pub(super) struct Invocation {
    program: OsString,
    /// The command and its subcommand, separated by a space.
    pub command: String,
    has_connection_flags: bool,
    flags: Vec<Flag>,
    pub positionals: Vec<OsString>,
    /// Arguments that contain a mistake or a request for help. They are passed to clap unchanged.
    unparsed: Vec<OsString>,
}

impl Invocation {
    /// Returns `None` for a line that is not understood. clap reports the error for such a line.
    pub(super) fn scan(root: &Command, arguments: &[OsString]) -> Option<Self> {
        let (program, arguments) = arguments.split_first()?;
        let mut invocation = Self::scan_subcommand(&[], root, &[], arguments)?;
        invocation.program.clone_from(program);
        Some(invocation).filter(|invocation| !invocation.command.is_empty())
    }

    /// Finds the subcommand of `command` in `arguments`. `leading` came before `command` itself.
    ///
    /// Only the final command knows which flags take a value, so each word that names a subcommand
    /// is tried until all words before it are complete flags.
    fn scan_subcommand(
        parents: &[&Command],
        command: &Command,
        leading: &[OsString],
        arguments: &[OsString],
    ) -> Option<Self> {
        let mut mistaken = None;
        for (index, word) in arguments.iter().enumerate() {
            let Some(subcommand) = command.find_subcommand(word) else { continue };
            let (before, after) = arguments.split_at(index);
            // Only flags and their values can come before a subcommand.
            let is_flag = |word: &OsString| word.as_bytes().starts_with(b"-");
            if before.first().is_some_and(|word| !is_flag(word)) {
                break;
            }
            let leading = [leading, before].concat();
            let parents = [parents, &[command]].concat();
            if let Some(mut found) =
                Self::scan_subcommand(&parents, subcommand, &leading, &after[1..])
            {
                let names = format!("{} {}", subcommand.get_name(), found.command);
                found.command = names.trim_end().to_owned();
                if found.unparsed.is_empty() {
                    return Some(found);
                }
                mistaken.get_or_insert(found);
            }
        }
        if mistaken.is_some() {
            return mistaken;
        }
        let has_connection_flags = has_group::<ConnectOptions>(command);
        let mut found = Self { has_connection_flags, ..Self::default() };
        // A group such as `member` is reached only if its subcommand is missing or mistyped.
        if command.is_subcommand_required_set() {
            let unparsed = if arguments.is_empty() { leading } else { arguments }.to_vec();
            return Some(Self { unparsed, ..found });
        }
        found.read_arguments(parents, command, leading)?;
        if !found.positionals.is_empty() {
            return None;
        }
        let is_valid = found.read_arguments(parents, command, arguments).is_some()
            && (!command.has_subcommands() || found.positionals.is_empty());
        if !is_valid {
            // The mistake goes first, so that clap reports it and not a flag before the command.
            return Some(Self { unparsed: [arguments, leading].concat(), ..Self::default() });
        }
        Some(found)
    }

    /// Adds flags and positional arguments. Returns `None` at an unknown or incomplete flag.
    fn read_arguments(
        &mut self,
        parents: &[&Command],
        command: &Command,
        arguments: &[OsString],
    ) -> Option<()> {
        let takes_anything = command.get_positionals().any(Arg::is_trailing_var_arg_set);
        let mut arguments = arguments.iter();
        while let Some(word) = arguments.next() {
            if word == "--" {
                self.positionals.extend(arguments.by_ref().cloned());
            } else if !word.as_bytes().starts_with(b"-") || word == "-" {
                self.positionals.push(word.clone());
            } else if let Some((arg, attached)) = find_flag(parents, command, word) {
                let is_separate = attached.is_none()
                    && arg.get_action().takes_values()
                    && !arg.is_require_equals_set();
                let separate = if is_separate { Some(arguments.next()?) } else { None };
                let value = attached.or(separate.map(OsString::as_os_str)).map(OsStr::to_owned);
                let name = arg.get_long().unwrap_or_default().to_owned();
                let arguments = [word].into_iter().chain(separate).cloned().collect();
                self.add_flag(arg, Flag { name, value, arguments })?;
            } else if !takes_anything {
                return None;
            }
        }
        Some(())
    }

    /// Adds a flag with etcdctl's rules: `--switch=false` turns a switch off, and `--endpoints`
    /// can be repeated.
    fn add_flag(&mut self, arg: &Arg, mut flag: Flag) -> Option<()> {
        if matches!(arg.get_action(), ArgAction::SetTrue) {
            let is_on =
                flag.value.as_deref().map_or(Some(true), |it| parse_switch(it.to_str()?))?;
            self.flags.retain(|earlier| earlier.name != flag.name);
            flag.arguments = vec![format!("--{}", flag.name).into()];
            self.flags.extend(is_on.then_some(flag));
        } else if let Some(earlier) = self.value("endpoints").filter(|_| flag.name == "endpoints") {
            let all = [earlier, flag.value.as_deref()?].join(OsStr::new(","));
            self.flags.retain(|earlier| earlier.name != flag.name);
            self.push_flag("endpoints", all);
        } else {
            self.flags.push(flag);
        }
        Some(())
    }

    pub(super) fn push_flag(&mut self, name: &str, value: OsString) {
        let arguments = vec![format!("--{name}").into(), value.clone()];
        self.flags.push(Flag { name: name.to_owned(), value: Some(value), arguments });
    }

    /// Whether the line has neither a mistake nor a request for help.
    pub(super) fn is_parsed(&self) -> bool {
        self.unparsed.is_empty()
    }

    /// Whether the command connects to etcd, and takes the flags for that.
    pub(super) fn connects_to_etcd(&self) -> bool {
        let words = self.positionals.iter().map(OsString::as_os_str).chain(self.value("as"));
        let words: Vec<_> = words.map(|word| word.to_string_lossy().into_owned()).collect();
        self.has_connection_flags && uses_connection_flags(&self.command, &words)
    }

    /// The names and values of the flags.
    pub(super) fn flags(&self) -> impl Iterator<Item = (&str, Option<&OsStr>)> {
        self.flags.iter().map(|flag| (flag.name.as_str(), flag.value.as_deref()))
    }

    pub(super) fn has_flag(&self, name: &str) -> bool {
        self.flags.iter().any(|flag| flag.name == name)
    }

    pub(super) fn value(&self, name: &str) -> Option<&OsStr> {
        self.flags.iter().rfind(|flag| flag.name == name)?.value.as_deref()
    }

    pub(super) fn into_arguments(self) -> Vec<OsString> {
        let mut arguments = vec![self.program];
        arguments.extend(self.command.split(' ').map(OsString::from));
        arguments.extend(self.unparsed);
        arguments.extend(self.flags.into_iter().flat_map(|flag| flag.arguments));
        if self.positionals.iter().any(|word| word.as_bytes().starts_with(b"-")) {
            arguments.push("--".into());
        }
        arguments.extend(self.positionals);
        arguments
    }
}

pub(super) fn has_group<T: Args>(command: &Command) -> bool {
    command.get_groups().any(|group| Some(group.get_id()) == T::group_id().as_ref())
}

/// Whether a command that has the flags of [`ConnectOptions`] uses them with these arguments.
pub(super) fn uses_connection_flags(command: &str, words: &[String]) -> bool {
    let has = |wanted: &str| words.iter().any(|word| word == wanted);
    if command == "put-back" {
        // Its other methods use the Kubernetes API, and reject these flags.
        return has("raw") || has("--as=raw");
    }
    !Row::of(command).has(Trait::ConnectsOnlyToLiveSource) || has(LIVE_SOURCE)
}

/// The definition of the flag in `word`, and the value attached to it (`--flag=VALUE`, `-wVALUE`).
fn find_flag<'a>(
    parents: &[&'a Command],
    command: &'a Command,
    word: &'a OsStr,
) -> Option<(&'a Arg, Option<&'a OsStr>)> {
    let inherited = parents.iter().flat_map(|parent| parent.get_arguments());
    let mut flags = command.get_arguments().chain(inherited.filter(|arg| arg.is_global_set()));
    if let Some(long) = word.as_bytes().strip_prefix(b"--") {
        let mut parts = long.splitn(2, |byte| *byte == b'=');
        let name = str::from_utf8(parts.next()?).ok()?;
        let is_named = |arg: &&Arg| {
            arg.get_long() == Some(name)
                || arg.get_all_aliases().unwrap_or_default().contains(&name)
        };
        return Some((flags.find(is_named)?, parts.next().map(OsStr::from_bytes)));
    }
    let (short, value) = word.as_bytes().get(1..)?.split_first()?;
    let arg = flags.find(|arg| arg.get_short() == Some(char::from(*short)))?;
    let attached = value.strip_prefix(b"=").unwrap_or(value);
    Some((arg, (!value.is_empty()).then(|| OsStr::from_bytes(attached))))
}
