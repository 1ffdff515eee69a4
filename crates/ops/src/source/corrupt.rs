//! Points from the error about a corrupt database to `rekindle salvage`.

use super::{STDIN_PATH, Source, SourceKind};
use crate::context::Context;
use crate::error::{CORRUPT_REMEDY, Failure};
use rekindle_bolt::salvage::Pages;
use rekindle_etcd::Error;
use rekindle_os::command::ShellCommand;
use rekindle_protocol::exit::Code;
use std::path::Path;

/// The output file in suggested `salvage` commands.
pub const SALVAGED_FILE: &str = "salvaged.db";

/// The command that salvages the database at `source`.
pub fn salvage_command(source: &Path) -> ShellCommand {
    ShellCommand::rekindle("salvage").location(source.display()).flag("--output", SALVAGED_FILE)
}

/// Adds the `salvage` command to the remedy, if `failure` reports that a database which `context`
/// opened is corrupt.
#[must_use]
pub fn suggest_salvage(context: &Context, mut failure: Failure) -> Failure {
    let sources = context.opened_sources();
    let is_meant = |path: &Path| {
        let rest = failure.message.strip_prefix(&*path.to_string_lossy());
        sources.len() == 1 || rest.is_some_and(|rest| rest.starts_with([':', ' ']))
    };
    // In reverse order, a path comes before those that are its prefixes.
    let source = sources.iter().rev().flatten().find(|path| is_meant(path));
    if let (Some(source), Some(remedy)) = (source, &mut failure.remedy)
        && failure.code == Code::BadData
        && remedy.to_string().contains(CORRUPT_REMEDY)
    {
        let command = context.suggest(salvage_command(source));
        *remedy = remedy
            .clone()
            .then(format!(". Without an intact backup, recover the keys with `{command}`"));
    }
    failure
}

impl Source {
    /// The path that `salvage` could read; `None` for an archive and for standard input.
    pub(super) fn salvage_path(&self) -> Option<&Path> {
        let is_file =
            !matches!(self.kind, SourceKind::Base(_)) && !self.path.starts_with(STDIN_PATH);
        is_file.then_some(&*self.path)
    }

    /// The failure for a database that cannot be opened.
    pub(super) fn open_failure(&self, error: Error) -> Failure {
        use rekindle_bolt::Error::{Empty, NotBolt};
        let is_data_dir = matches!(self.kind, SourceKind::DataDir(_));
        let remedy = match &error {
            // Only the meta pages may be lost.
            Error::Bolt(NotBolt { .. }) if is_data_dir || Pages::open(self).is_ok() => {
                Some(CORRUPT_REMEDY.to_owned())
            }
            Error::Bolt(Empty) if is_data_dir => Some(lost_database_remedy(&self.path)),
            _ => None,
        };
        let failure = Failure::from(error).with_path(&self.path);
        Failure { remedy: remedy.map(Into::into).or(failure.remedy), ..failure }
    }
}

/// The advice for a data directory whose db file is empty or missing.
pub(super) fn lost_database_remedy(data_dir: &Path) -> String {
    let doctor = ShellCommand::rekindle("doctor").flag("--data-dir", data_dir.display());
    format!("the member's database is lost; run `{doctor}` to find out how to recover the member")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recording::{Answer, RecordingUi};

    #[test]
    fn salvage_is_suggested_only_for_the_corrupt_database() {
        let hint = "`rekindle salvage 'a b' --output salvaged.db`";
        for (sources, message, remedy, want) in [
            (&[Some("a b")][..], "page 3", CORRUPT_REMEDY, true),
            (&[Some("a"), Some("a b"), None], "a b: page 3", CORRUPT_REMEDY, true),
            (&[Some("a b"), None], "archive: page 3", CORRUPT_REMEDY, false),
            (&[Some("a b")], "a b: not a bbolt database", "specify a snapshot file", false),
        ] {
            let (_, context) = RecordingUi::with_context(Answer::No);
            sources.iter().for_each(|path| context.record_source(path.map(Path::new)));
            let failure = Failure::new(Code::BadData, message).remedy(remedy);
            let remedy = suggest_salvage(&context, failure).remedy_text();
            assert_eq!(remedy.ends_with(hint), want, "{message}: {remedy}");
        }
    }
}
