//! Removes advice that only `rekindle restore` can follow from the failures of other commands.
//!
//! `recover` and `reconfigure` restore with the same code, but accept only some of its flags. Advice
//! that names one of the others must do so in an [`alternative`](rekindle_os::advice::alternative).

use super::definition_for;
use crate::commands::Command;
use rekindle_ops::runtime::error::Failure;
use rekindle_os::advice::Advice;
use rekindle_os::command::Input;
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
        let root = definition_for(&[self.command, "restore"]);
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

    /// Removes the alternatives and suggestions that need one of these flags.
    pub(crate) fn remove_from(&self, failure: Failure) -> Failure {
        let Some(remedy) = &failure.remedy else { return failure };
        let rejected = self.list();
        let is_rejected = |flag: &str| rejected.iter().any(|other| other == flag);
        let kept = remedy.clone().without_alternatives(is_rejected);
        let text = close_gaps(&kept.to_string());
        if text == remedy.to_string() {
            return failure;
        }
        let is_usable = |suggestion: &&Suggestion| {
            let mut arguments = suggestion.argv.iter();
            arguments.next() != Some(&Input::COMMAND.into())
                || !arguments.any(|argument| argument.text().split('=').take(1).any(is_rejected))
        };
        let text = if text.is_empty() || text.ends_with(':') { USE_RESTORE } else { &text };
        failure.remedy(Advice::from(text).describing(kept.suggestions().filter(is_usable).cloned()))
    }
}

/// Removes what a caller has put around a remedy that is now empty: a step's number, or a full stop.
fn close_gaps(text: &str) -> String {
    let lines = text.lines().filter(|line| line.contains(char::is_alphabetic));
    Vec::from_iter(lines.map(|line| line.trim_start_matches(". "))).join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_os::advice;

    #[test]
    fn a_remedy_that_is_one_rejected_alternative_leaves_no_gap() {
        let rebuild = RejectedFlags { command: "rebuild", unusable: None };
        let spool = || advice::alternative("use --spool");
        for (remedy, want) in [
            (spool(), USE_RESTORE),
            (advice!(spool(), ". Then b"), "Then b"),
            (advice!("a:\n  1. ", spool(), "\n  2. b"), "a:\n  2. b"),
        ] {
            assert_eq!(
                rebuild.remove_from(Failure::refused("").remedy(remedy)).remedy_text(),
                want
            );
        }
    }

    #[test]
    fn rejected_alternatives_and_their_suggestions_are_removed() {
        let recover = RejectedFlags { command: "recover", unusable: None };
        let remedy = advice!("add --compact", advice::alternative(" or --skip-space-check"));
        let failure = Failure::refused("").remedy(remedy);
        let failure =
            failure.or_again_with(["--compact"], "a").or_again_with(["--skip-space-check"], "b");
        let remedy = recover.remove_from(failure).remedy.unwrap();
        assert_eq!(Vec::from_iter(remedy.flags()), ["--compact"]);
        assert_eq!(Vec::from_iter(remedy.suggestions().map(|it| &*it.purpose)), ["a"]);
    }
}
