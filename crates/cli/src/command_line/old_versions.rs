//! Keeps the flags that read old object versions out of the commands that write to storage.

use super::map_commands;
use super::table::{Row, Trait};
use super::tokens::Invocation;
use clap::Command;
use rekindle_ops::runtime::error::Failure;

/// The flags, without dashes.
const FLAGS: [&str; 2] = ["old-versions", "versions-before"];

/// Hides the flags in the help of the commands that refuse them.
pub(super) fn hide_in_writers(root: Command) -> Command {
    map_commands(root, "", hide)
}

fn hide(command: Command, names: &str) -> Command {
    if !Row::of(names).has(Trait::Writes) {
        return command;
    }
    command.mut_args(|flag| {
        let is_refused = flag.get_long().is_some_and(|name| FLAGS.contains(&name));
        if is_refused { flag.hide(true) } else { flag }
    })
}

/// Fails if a command that writes was given one of the flags.
pub(super) fn refuse_in_writers(invocation: &Invocation) -> Result<(), Failure> {
    let command = &*invocation.command;
    match FLAGS.iter().find(|flag| invocation.has_flag(flag)) {
        Some(flag) if Row::of(command).has(Trait::Writes) => Err(Failure::usage(format!(
            "--{flag} is only for commands that read, but `{command}` writes to the storage"
        ))
        .remedy(format!(
            "remove --{flag}. To make a deleted or overwritten archive writable again, run \
             `rekindle archive undelete` on it first"
        ))),
        _ => Ok(()),
    }
}

/// Whether a suggested command must not inherit `flag`: it writes, or, as with `archive repair`,
/// the flag would apply to another location.
pub(super) fn is_withheld(command: &str, flag: &str) -> bool {
    let row = Row::of(command);
    FLAGS.contains(&flag) && (row.has(Trait::Writes) || row.has(Trait::ReadsSecondLocation))
}

#[cfg(test)]
mod tests {
    use crate::command_line::check_syntax;
    use crate::command_line::table::{COMMANDS, Trait};

    #[test]
    fn only_commands_that_read_accept_old_versions() {
        for flag in ["--old-versions", "--versions-before=1h"] {
            for line in ["restore a", "status a", "archive list a", "archive copy a b", "get a k"] {
                check_syntax(&format!("rekindle {line} {flag}")).unwrap();
            }
            for row in COMMANDS.iter().filter(|row| row.has(Trait::Writes)) {
                let command = row.name;
                let error = check_syntax(&format!("rekindle {command} a {flag}")).unwrap_err();
                assert!(error.contains("only for commands that read"), "{command}: {error}");
            }
        }
    }
}
