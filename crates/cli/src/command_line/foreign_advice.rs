//! Removes advice that only `rekindle restore` can follow from the failures of other commands.
//!
//! `recover` and `reconfigure` restore with the same code, but accept only some of its flags. The
//! advice may come from an older release on another host, so it is available only as text.

use super::definition;
use crate::commands::Command;
use rekindle_ops::runtime::error::Failure;
use rekindle_os::advice::Advice;
use rekindle_os::command::{Input, ShellCommand};
use rekindle_protocol::suggestion::Suggestion;

/// Flags of `restore` that advice also names as etcd's own.
const ETCD_FLAGS: [&str; 2] = ["--initial-cluster", "--quota-backend-bytes"];
/// The flag that `recover` accepts only with `--members`.
const OFFLINE_ONLY: &str = "--allow-live-peers";
/// The remedy if no other is left.
const USE_RESTORE: &str =
    "use `rekindle restore` on each host, because this command has no option for this case";

/// The flags of `restore` that a command rejects.
pub(crate) struct RejectedFlags {
    command: &'static str,
    /// A flag that the command has, but rejects with its present arguments.
    unusable: Option<&'static str>,
}

impl RejectedFlags {
    /// `None` for a command that does not restore. The user of `recover` reads what `on-host` prints.
    pub(crate) fn of(command: &Command) -> Option<Self> {
        match command {
            Command::Recover(args) => {
                let unusable = args.options.offline.members.is_none().then_some(OFFLINE_ONLY);
                Some(Self { command: "recover", unusable })
            }
            Command::OnHost(_) => Some(Self { command: "recover", unusable: Some(OFFLINE_ONLY) }),
            Command::Rebuild(_) => Some(Self { command: "rebuild", unusable: None }),
            Command::Reconfigure(_) => Some(Self { command: "reconfigure", unusable: None }),
            _ => None,
        }
    }

    fn list(&self) -> Vec<String> {
        let root = definition();
        let flags = |name| {
            let arguments =
                root.find_subcommand(name).into_iter().flat_map(clap::Command::get_arguments);
            let names = arguments.flat_map(|argument| {
                argument
                    .get_all_aliases()
                    .unwrap_or_default()
                    .into_iter()
                    .chain(argument.get_long())
            });
            names.map(|name| format!("--{name}")).collect::<Vec<_>>()
        };
        let (accepted, mut rejected) = (flags(self.command), flags("restore"));
        rejected.retain(|flag| !accepted.contains(flag) && !ETCD_FLAGS.contains(&&**flag));
        rejected.extend(self.unusable.map(str::to_owned));
        rejected
    }

    /// Removes the parts of the remedy that advise one of these flags.
    pub(crate) fn remove_from(&self, failure: Failure) -> Failure {
        let Some(remedy) = &failure.remedy else { return failure };
        let rejected = self.list();
        let names_flag = |text: &str| {
            let mut words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
            words.any(|word| rejected.iter().any(|flag| flag == word))
        };
        // A flag after `rekindle`, or in backticks, belongs to that command.
        let is_wrong = |clause: &&str| {
            clause.split('`').step_by(2).any(|text| text.split("rekindle ").take(1).any(names_flag))
        };
        let text = remedy.to_string();
        let without_wrong = |line: &str| {
            let sentences = line.split(". ").map(|sentence| {
                let choices = sentence.split(", or ").map(|choice| {
                    let clauses = choice.split("; ").take_while(|it| !is_wrong(it));
                    join(clauses.map(str::to_owned), "; ")
                });
                join(choices, ", or ")
            });
            join(sentences, ". ")
        };
        // Only the number of a step may be left of a line.
        let lines = text.lines().map(without_wrong).filter(|it| it.contains(char::is_alphabetic));
        let kept = join(lines, "\n");
        if kept == text {
            return failure;
        }
        let is_kept = |suggestion: &&Suggestion| {
            let line = ShellCommand::from(*suggestion).to_string();
            if suggestion.argv.first() == Some(&Input::COMMAND.into()) {
                !names_flag(&line)
            } else {
                kept.contains(&line) || !text.contains(&line)
            }
        };
        let suggestions: Vec<_> = remedy.suggestions().filter(is_kept).cloned().collect();
        let kept = if kept.is_empty() || kept.ends_with(':') { USE_RESTORE } else { &kept };
        failure.remedy(Advice::from(kept).describing(suggestions))
    }
}

fn join(parts: impl Iterator<Item = String>, separator: &str) -> String {
    parts.filter(|part| !part.is_empty()).collect::<Vec<_>>().join(separator)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_advice_that_the_command_can_follow_is_kept() {
        let recover = RejectedFlags { command: "recover", unusable: Some("--allow-live-peers") };
        let reconfigure = RejectedFlags { command: "reconfigure", unusable: None };
        let auth = "add --accept-auth-from point, or repair the archive";
        let other = "run `rekindle restore --skip-space-check`; raise --quota-backend-bytes";
        for (command, remedy, want) in [
            (&recover, "free space. Try --skip-space-check; nothing is changed", "free space"),
            (&recover, "free space. Try --allow-little-space", "free space"),
            (&recover, "stop etcd; if not, add --allow-live-peers. Wait", "stop etcd. Wait"),
            (&recover, "choose:\n  - Wait\n  - Add --skip-space-check", "choose:\n  - Wait"),
            (&recover, "steps:\n  1. Add --skip-space-check", USE_RESTORE),
            (&recover, auth, auth),
            (&recover, other, other),
            (&reconfigure, auth, "repair the archive"),
            (&reconfigure, "use --to-revision 4", USE_RESTORE),
        ] {
            let failure = command.remove_from(Failure::refused("").remedy(remedy));
            assert_eq!(failure.remedy_text(), want);
        }
        let failure = Failure::refused("").remedy("add --compact, or --skip-space-check");
        let failure =
            failure.or_again_with(["--compact"], "a").or_again_with(["--skip-space-check"], "b");
        let remedy = recover.remove_from(failure).remedy.unwrap();
        assert_eq!(Vec::from_iter(remedy.suggestions().map(|it| &*it.purpose)), ["a"]);
    }
}
