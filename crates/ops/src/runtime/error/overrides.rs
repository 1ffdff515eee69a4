//! The flags that override a safety refusal. An error's advice never begins with one.
//!
//! People and programs run the first command of an error, so a command that changes nothing comes first.

use super::{Failure, suggest};
use crate::runtime::context::Context;
use rekindle_os::advice;
use rekindle_os::advice::Advice;
use rekindle_os::command::{Input, ShellCommand};
use rekindle_protocol::suggestion::Suggestion;
use std::cell::RefCell;

/// What a user should look at before an override.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Subject {
    Cluster,
    Archive,
    Backup,
    /// No command shows it. The text says how to remove the cause.
    Other,
}

const OVERRIDES: [(&str, Subject); 16] = [
    ("--accept-auth-from", Subject::Backup),
    ("--accept-loss", Subject::Cluster),
    ("--allow-healthy-cluster", Subject::Cluster),
    ("--allow-history-loss", Subject::Archive),
    ("--allow-live-cluster", Subject::Other),
    ("--allow-live-peers", Subject::Cluster),
    ("--allow-new-cluster", Subject::Cluster),
    ("--allow-no-auth", Subject::Backup),
    ("--allow-no-quorum", Subject::Cluster),
    ("--allow-pre-stop-hook", Subject::Other),
    ("--allow-wal-loss", Subject::Backup),
    ("--declare-dead", Subject::Cluster),
    ("--exclude-member", Subject::Cluster),
    ("--skip-gc-reset", Subject::Other),
    ("--skip-hash-check", Subject::Backup),
    ("--skip-space-check", Subject::Other),
];
/// The overrides that apply only to the members that they name.
const WITH_NAMES: [&str; 2] = ["--declare-dead", "--exclude-member"];

/// Whether `flag`, with its dashes, overrides a safety refusal.
pub fn is_override(flag: &str) -> bool {
    subject_of_flag(flag).is_some()
}

fn subject_of_flag(flag: &str) -> Option<Subject> {
    OVERRIDES.iter().find(|(name, _)| *name == flag).map(|(_, subject)| *subject)
}

/// The flags and values of a command line, however they are joined.
fn pieces(words: &[String]) -> Vec<&str> {
    words.iter().flat_map(|word| word.split(['=', ','])).collect()
}

/// The subject of the first override in `command` that the user has not `given` already.
fn subject_of_command(command: &Suggestion, given: &[&str]) -> Option<Subject> {
    let words = ShellCommand::from(command).words();
    let pieces = pieces(&words);
    let subject = pieces.iter().enumerate().find_map(|(at, flag)| {
        let name = pieces.get(at + 1).filter(|_| WITH_NAMES.contains(flag));
        let is_given = given.contains(flag) && name.is_none_or(|name| given.contains(name));
        subject_of_flag(flag).filter(|_| !is_given)
    })?;
    Some(if pieces.get(1) == Some(&"archive") { Subject::Archive } else { subject })
}

/// The subject of the override that a program or a person would find first.
fn leading_subject(advice: &Advice, given: &[&str]) -> Option<Subject> {
    let displayed = RefCell::new(Vec::new());
    let _ = advice.clone().map_displayed(|command| {
        displayed.borrow_mut().push(command.clone());
        command
    });
    let for_people = match displayed.borrow().first() {
        Some(command) => subject_of_command(command, given),
        None => advice.flags().next().filter(|it| !given.contains(it)).and_then(subject_of_flag),
    };
    advice.suggestions().next().and_then(|first| subject_of_command(first, given)).or(for_people)
}

/// Puts a safe command first if the advice begins with an override. `given` is the failed command's line.
pub fn with_safe_command_first(context: &Context, failure: Failure, given: &[String]) -> Failure {
    let Some(remedy) = failure.remedy.clone() else { return failure };
    let Some(subject) = leading_subject(&remedy, &pieces(given)) else { return failure };
    let sources = context.opened_sources();
    let is_about_source = sources.iter().any(|source| failure.path.as_ref() == Some(&source.path));
    let subject =
        if is_about_source && subject == Subject::Cluster { Subject::Backup } else { subject };
    let backup = sources.first().filter(|source| sources.len() == 1 && !source.is_stdin());
    let backup = backup.map(|source| source.path.display().to_string());
    let (safe, location) = match (subject, context.only_archive(), backup) {
        (Subject::Other, ..) => {
            let again = ShellCommand::again().purpose("try again after you have removed the cause");
            let again = remedy.suggestions().next().map(|_| again);
            return failure.remedy(Advice::default().describing(again).then(remedy));
        }
        (Subject::Archive, Some(archive), _) => (suggest::list_points(), archive),
        (Subject::Archive | Subject::Backup, _, Some(backup)) => {
            (suggest::inspect_backup(), backup)
        }
        _ => (suggest::check_cluster(), String::new()),
    };
    let command = ShellCommand::from(&safe);
    let command = command.supply(Input::ARCHIVE, &location).supply(Input::BACKUP, &location);
    let purpose = safe.purpose;
    let safe = context.suggest(command).purpose(&purpose);
    failure.remedy(advice!(
        "before you decide, run ",
        safe,
        format!(" to {purpose}. Then "),
        remedy
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::context::OpenedSource;
    use crate::runtime::recording::{Answer, RecordingUi};

    fn command(line: &str) -> Suggestion {
        ShellCommand::new("rekindle").args(line.split(' ')).purpose("continue")
    }

    #[test]
    fn advice_begins_with_a_safe_command() {
        let (_, context) = RecordingUi::with_context(Answer::No);
        context.record_archive("a");
        context.record_source(OpenedSource { path: "b.db".into(), is_salvageable: true });
        let described = |line| Advice::default().describing([command(line)]);
        let (peers, without) = ("recover --allow-live-peers", "recover --exclude-member=m2");
        for (remedy, given, want) in [
            (advice!(command(peers)), "recover", "rekindle check"),
            (described(peers), "recover", "rekindle check"),
            (advice!("add --accept-loss"), "recover", "rekindle check"),
            (advice!(described("doctor"), command(peers)), "recover", "rekindle check"),
            (advice!(command("doctor"), command(peers)), "recover", "rekindle doctor"),
            (advice!(command(peers)), peers, "rekindle recover --allow-live-peers"),
            (described(without), "recover --exclude-member m3", "rekindle check"),
            (described(without), "--exclude-member m3,m2", "rekindle recover --exclude-member=m2"),
            (described("archive repair a --accept-loss"), "prune", "rekindle archive list a"),
            (described("restore --skip-hash-check"), "restore", "rekindle status b.db"),
            (described("undo --skip-gc-reset"), "undo", "COMMAND"),
        ] {
            let given = Vec::from_iter(given.split(' ').map(str::to_owned));
            let failure = Failure::refused("").remedy(remedy.clone());
            let advice = with_safe_command_first(&context, failure, &given).remedy.unwrap();
            let first = ShellCommand::from(advice.suggestions().next().unwrap());
            assert_eq!(first.to_string(), want, "{remedy:?}");
            assert!(advice.to_string().ends_with(&remedy.to_string()));
        }
    }
}
