//! Selects what the short forms of the help show: the common commands, and their common flags.
//!
//! Only the parser gets the shortened definition. A man page would lose the description of each
//! flag that `-h` leaves out.

use super::{help, map_commands};
use clap::{Arg, Command};
use std::ffi::OsString;

/// The commands that the top-level help lists without `--all`.
const COMMON_COMMANDS: [&str; 13] = [
    "init", "agent", "save", "undo", "restore", "recover", "replace", "rebuild", "status", "drill",
    "archive", "check", "doctor",
];

/// The flags that `-h` leaves out, unless the command requires them or its examples use them. Each
/// string is a group of names without dashes.
const ADVANCED_FLAGS: &[&str] = &[
    // Configuration and logging.
    "config-cluster debug log-format log-level",
    // The connection to etcd.
    "from-manifest insecure-skip-tls-verify local-etcd password",
    // Timeouts and intervals.
    "catch-up-timeout command-timeout dial-timeout hash-check-interval keepalive-time \
     keepalive-timeout peer-timeout ready-timeout stall-timeout start-timeout",
    // Object storage.
    "bandwidth object-lock object-lock-mode old-versions other-endpoint-url other-region \
     other-store-cacert single-writer sse sse-kms-key-id storage-class storage-provider \
     store-cacert store-container store-prefix versions-before virtual-host-style",
    // Keys and local directories.
    "fingerprint journal keys-dir recipients-file source-wal-dir spool state-dir wal-dir",
    // Overrides of safety checks. A refusal names the flag that it needs.
    "accept-auth-from accept-loss allow-healthy-cluster allow-history-loss allow-live-peers \
     allow-no-auth allow-no-quorum allow-wal-loss copy-already-erased ignore-deleted-archive max-removals \
     skip-gc-reset skip-hash-check skip-space-check",
    // Details of the restored data.
    "bump-revision compact initial-cluster-token leases mark-compacted quota-backend-bytes \
     timeline unless-newer",
    // Unusual hosts and deployments.
    "declare-dead drop-leases etcd-prefix reason remote-command ssh start-command stop-command",
    // Details of checks.
    "failure-threshold force-hash-scan old-tombstone-rule show-recorded-hashes state \
     success-threshold",
];

const OTHER_COMMANDS_NOTE: &str = "
These are the common commands. Run 'rekindle help --all' to list all commands.
Run 'rekindle COMMAND -h' for a command's common flags, or '--help' for all its flags.
";

/// Removes `--all` from a request such as `rekindle help --all`, and returns whether it was there.
/// clap's own `help` command cannot have flags.
pub(super) fn take_all_flag(arguments: &mut Vec<OsString>) -> bool {
    let count = arguments.len();
    if arguments.get(1).is_some_and(|word| word == "help" || word == "--help" || word == "-h") {
        arguments.retain(|word| word != "--all");
    }
    arguments.len() < count
}

/// Limits the top-level help to the common commands, and each `-h` to the common flags.
pub(super) fn shorten(root: Command) -> Command {
    let root = help::list_commands(root, is_common_command, OTHER_COMMANDS_NOTE);
    map_commands(hide_advanced_flags(root), "", shorten_command)
}

fn is_common_command(name: &str) -> bool {
    COMMON_COMMANDS.contains(&name)
}

fn shorten_command(command: Command, names: &str) -> Command {
    let command = hide_advanced_flags(command);
    if !command.get_arguments().any(Arg::is_hide_short_help_set) {
        return command;
    }
    let long = command.get_after_help().cloned().unwrap_or_default();
    let separator = if command.get_after_help().is_some() { "\n\n" } else { "" };
    let mut short = long.clone();
    short.push_str(&format!(
        "{separator}These are the common flags. Run 'rekindle {names} --help' to list all flags."
    ));
    command.after_help(short).after_long_help(long)
}

fn hide_advanced_flags(command: Command) -> Command {
    let examples = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    let used: Vec<_> =
        examples.split_whitespace().filter_map(|word| word.strip_prefix("--")).collect();
    command.mut_args(|flag| {
        let name = flag.get_long().unwrap_or_default();
        let is_needed = flag.is_required_set() || used.contains(&name);
        let is_left_out = !is_needed && advanced_flags().any(|advanced| advanced == name);
        flag.hide_short_help(is_left_out)
    })
}

fn advanced_flags() -> impl Iterator<Item = &'static str> {
    ADVANCED_FLAGS.iter().flat_map(|group| group.split(' '))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command_line::table::COMMANDS;
    use crate::command_line::{check_syntax, definition};

    fn help_text(arguments: &str) -> String {
        check_syntax(&format!("rekindle {arguments}")).unwrap_err()
    }

    /// The commands that a top-level help lists.
    fn listed_commands(text: &str) -> Vec<&'static str> {
        let names = COMMANDS.iter().map(|row| row.name);
        names.filter(|name| text.contains(&format!("\n  {name}  "))).collect()
    }

    /// Whether a help has an entry for a flag, and does not merely mention it.
    fn lists_flag(text: &str, name: &str) -> bool {
        let mut entries = text.lines().filter_map(|line| line.get(6..)?.strip_prefix("--"));
        entries.any(|entry| entry.split([' ', '[', '=']).next() == Some(name))
    }

    /// The names and the long flags of each command in the table, except the hidden flags.
    fn visible_flags() -> Vec<(&'static str, Vec<String>)> {
        let mut root = definition();
        root.build();
        let mut found = Vec::new();
        for row in COMMANDS.iter().filter(|row| row.name != "help") {
            let command = row.name.split(' ').try_fold(&root, Command::find_subcommand).unwrap();
            let flags = command.get_arguments().filter(|flag| !flag.is_hide_set());
            let flags: Vec<_> = flags.filter_map(Arg::get_long).map(String::from).collect();
            found.push((row.name, flags));
        }
        found
    }

    #[test]
    fn top_level_help_lists_the_common_commands() {
        for arguments in ["", "-h", "--help", "help"] {
            let text = help_text(arguments);
            assert_eq!(listed_commands(&text), COMMON_COMMANDS, "{text}");
            assert!(text.contains("rekindle help --all") && !text.contains("Other:"), "{text}");
        }
    }

    #[test]
    fn help_all_lists_every_command() {
        let rows = COMMANDS.iter().filter(|row| row.listing.is_some());
        let all: Vec<_> = rows.map(|row| row.name).collect();
        for arguments in ["help --all", "--help --all"] {
            assert_eq!(listed_commands(&help_text(arguments)), all);
        }
        assert!(help_text("check --all").contains("unexpected argument '--all'"));
    }

    #[test]
    fn short_help_has_the_common_flags_and_points_to_the_rest() {
        let text = help_text("restore -h");
        assert!(lists_flag(&text, "data-dir") && lists_flag(&text, "config"), "{text}");
        assert!(!lists_flag(&text, "sse") && !lists_flag(&text, "log-level"), "{text}");
        assert!(text.contains("Examples:") && text.contains("restore --help"), "{text}");
    }

    #[test]
    fn short_help_keeps_required_flags_and_those_of_the_examples() {
        assert!(lists_flag(&help_text("agent pause -h"), "reason"));
        assert!(lists_flag(&help_text("salvage -h"), "accept-loss"));
        let text = help_text("recover -h");
        assert!(!lists_flag(&text, "reason") && !lists_flag(&text, "accept-loss"), "{text}");
    }

    #[test]
    fn long_help_has_every_flag() {
        for (names, flags) in visible_flags() {
            let text = help_text(&format!("{names} --help"));
            assert!(!text.contains("These are the common flags"), "{text}");
            for flag in flags {
                assert!(lists_flag(&text, &flag), "--{flag} in {text}");
            }
        }
    }

    #[test]
    fn every_advanced_flag_exists() {
        let all: Vec<_> = visible_flags().into_iter().flat_map(|(_, flags)| flags).collect();
        for name in advanced_flags() {
            assert!(all.iter().any(|flag| flag == name), "--{name}");
        }
    }
}
