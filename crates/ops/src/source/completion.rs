//! Completes the failure of a command with what only the whole command knows: which backups it
//! opened, and the flags with which it reached them.

use crate::access::old_versions;
use crate::runtime::context::{Context, OpenedSource};
use crate::runtime::error::{Failure, FailureKind};
use crate::source::salvage_command;
use rekindle_os::advice;
use rekindle_os::command::{Input, ShellCommand};
use rekindle_protocol::suggestion::{Argument, Suggestion};

/// Adds the advice that depends on the opened backups, and makes each suggestion ready to run.
pub fn complete_failure(context: &Context, failure: Failure) -> Failure {
    let source = failed_source(context, &failure);
    let failure = suggest_salvage(source.as_ref(), failure);
    let mut failure = old_versions::explain(context, failure);
    let archive = context.only_archive();
    let backup = source.map(|source| source.path.display().to_string());
    let is_own = |suggestion: &Suggestion| {
        suggestion.argv.first() == Some(&Argument::from("rekindle")) && suggestion.host.is_none()
    };
    let inherit = |suggestion: Suggestion| {
        if !is_own(&suggestion) {
            return suggestion;
        }
        context.suggest(ShellCommand::from(&suggestion)).purpose(suggestion.purpose)
    };
    // A described suggestion is complete, unless it names its backup by an input.
    let supply = |suggestion: Suggestion| {
        let given = ShellCommand::from(&suggestion);
        let mut command = given.clone();
        for (input, location) in [(Input::ARCHIVE, &archive), (Input::BACKUP, &backup)] {
            if let Some(location) = location {
                command = command.supply(input, location);
            }
        }
        if !is_own(&suggestion) || command == given {
            return suggestion;
        }
        inherit(command.purpose(suggestion.purpose))
    };
    failure.remedy =
        failure.remedy.map(|remedy| remedy.map_suggestions(supply).map_displayed(inherit));
    failure
}

/// The source that a failure concerns: the only one, or the one with the failure's path.
fn failed_source(context: &Context, failure: &Failure) -> Option<OpenedSource> {
    let sources = context.opened_sources();
    let is_only = sources.len() == 1;
    let mut repeatable = sources.into_iter().filter(|source| !source.is_stdin());
    repeatable.find(|source| is_only || failure.path.as_ref() == Some(&source.path))
}

fn suggest_salvage(source: Option<&OpenedSource>, mut failure: Failure) -> Failure {
    if failure.kind == FailureKind::CorruptDatabase
        && let Some(source) = source.filter(|source| source.is_salvageable)
        && let Some(remedy) = failure.remedy.take()
    {
        let salvage = salvage_command(&source.path).purpose("recover the readable keys");
        return failure.remedy(advice!(
            remedy,
            ". Without an intact backup, recover the keys with ",
            salvage
        ));
    }
    failure
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::error::suggest;
    use crate::runtime::recording::{Answer, RecordingUi};
    use rekindle_protocol::exit::Code;
    use std::path::Path;

    fn context_with(sources: &[(&str, bool)]) -> Context {
        let (_, context) = RecordingUi::with_context(Answer::No);
        for &(path, is_salvageable) in sources {
            context.record_source(OpenedSource { path: path.into(), is_salvageable });
        }
        context
    }

    #[test]
    fn salvage_is_suggested_only_for_the_corrupt_database() {
        use FailureKind::{BadData, CorruptDatabase};
        let hint = "`rekindle salvage 'a b' --output salvaged.db`";
        for (sources, path, kind, want) in [
            (&[("a b", true)][..], "other", CorruptDatabase, true),
            (&[("a", true), ("a b", true), ("archive", false)], "a b", CorruptDatabase, true),
            (&[("a b", true), ("archive", false)], "archive", CorruptDatabase, false),
            (&[("a b", true)], "a b", BadData, false),
        ] {
            let failure = Failure::new(Code::BadData, "any wording").of_kind(kind);
            let failure = failure.with_path(Path::new(path)).remedy("any remedy");
            let remedy = complete_failure(&context_with(sources), failure).remedy_text();
            assert_eq!(remedy.ends_with(hint), want, "{path}: {remedy}");
        }
    }

    #[test]
    fn a_command_that_the_text_describes_inherits_no_flags() {
        struct Key;
        impl crate::runtime::context::InheritedFlags for Key {
            fn for_command(&self, _: &[String]) -> Vec<Argument> {
                vec!["--identity=k".into()]
            }
        }
        let context = context_with(&[]).with_inherited_flags(std::sync::Arc::new(Key));
        let check = suggest::check_cluster;
        let failure = Failure::new(Code::Failed, "").remedy(advice!(check()).describing([check()]));
        let remedy = complete_failure(&context, failure).remedy.unwrap();
        let lengths: Vec<_> =
            remedy.suggestions().map(|suggestion| suggestion.argv.len()).collect();
        assert_eq!(lengths, [3, 2]);
    }

    #[test]
    fn an_input_is_supplied_only_if_it_has_one_meaning() {
        let remedy = advice!("ARCHIVE ", suggest::repair_archive(), suggest::inspect_backup());
        let failure = Failure::new(Code::BadData, "").remedy(remedy);
        let context = context_with(&[("my archive@5", false)]);
        context.record_archive("my archive");
        assert_eq!(
            complete_failure(&context, failure.clone()).remedy_text(),
            "ARCHIVE `rekindle archive repair 'my archive' --from COPY`\
             `rekindle status 'my archive@5'`"
        );
        context.record_archive("other");
        context.record_source(OpenedSource { path: "other".into(), is_salvageable: false });
        assert_eq!(complete_failure(&context, failure.clone()), failure);
    }
}
