//! Advice that another process has sent as text without parts, as older releases do.
//!
//! This is the only code that finds the structure of advice in its sentences.

use super::{Advice, Part};
use crate::command::ShellCommand;
use rekindle_protocol::diagnostics::Role;

/// The wording of [`super::run_again`] in those releases. It must not be reworded.
const RUN_AGAIN: &str = ". Then run this command again";

/// Reads the text of a remedy.
pub fn read(text: &str) -> Advice {
    let mut advice = mark_run_again(text);
    if advice.flags().next().is_some() {
        advice.parts.push(Part::Unstructured);
    }
    advice
}

fn mark_run_again(text: &str) -> Advice {
    match text.split_once(RUN_AGAIN) {
        Some((before, after)) => {
            let again = Advice::from(RUN_AGAIN).in_role(Role::RunAgain);
            Advice::from(before).then(again).then(mark_run_again(after))
        }
        None => text.into(),
    }
}

/// Removes the clauses that name a rejected flag from advice that came from [`read`]. A line that
/// loses all its clauses stays as an empty line. Other advice is not changed.
pub fn without_flags(advice: Advice, is_rejected: impl Fn(&str) -> bool) -> Advice {
    if !advice.leaves().contains(&&Part::Unstructured) {
        return advice;
    }
    let names_flag = |text: &str| Advice::from(text).flags().any(&is_rejected);
    // A flag after `rekindle`, or in backticks, belongs to that command.
    let is_wrong = |clause: &&str| {
        clause.split('`').step_by(2).any(|text| text.split("rekindle ").take(1).any(names_flag))
    };
    let without_wrong = |line: &str| {
        let sentences = line.split(". ").map(|sentence| {
            let choices = sentence.split(", or ").map(|choice| {
                let clauses = choice.split("; ").take_while(|clause| !is_wrong(clause));
                join(clauses.map(str::to_owned), "; ")
            });
            join(choices, ", or ")
        });
        join(sentences, ". ")
    };
    let text = advice.to_string();
    let kept = Vec::from_iter(text.split('\n').map(without_wrong)).join("\n");
    if kept == text {
        return advice;
    }
    let suggestions = advice.suggestions().filter(|suggestion| {
        let line = ShellCommand::from(*suggestion).to_string();
        kept.contains(&line) || !text.contains(&line)
    });
    Advice::from(&kept).describing(suggestions.cloned())
}

fn join(parts: impl Iterator<Item = String>, separator: &str) -> String {
    parts.filter(|part| !part.is_empty()).collect::<Vec<_>>().join(separator)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_request_to_run_again_is_recognised() {
        let text = "free some space. Then run this command again. Or wait";
        assert_eq!(read(text).to_string(), text);
        assert_eq!(read(text).without_run_again().to_string(), "free some space. Or wait");
    }

    #[test]
    fn only_text_of_an_older_release_is_cut() {
        let text = "wait. Then delete the member named --spool";
        assert_eq!(without_flags(text.into(), |_| true), text.into());
        assert_eq!(without_flags(read(text), |_| true).to_string(), "wait");
    }
}
