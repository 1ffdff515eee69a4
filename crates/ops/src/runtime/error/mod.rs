//! The error type of all commands: what failed, where, whether a retry can help, and what to do.

mod archive;
mod cluster;
pub mod overrides;
pub mod suggest;

pub(crate) use archive::{host_files_failure, split_name_file};
pub use cluster::explain;

use rekindle_etcd::restore::RebuildError;
use rekindle_os::advice;
use rekindle_os::advice::Advice;
use rekindle_os::command::ShellCommand;
use rekindle_protocol::diagnostics::{
    CommandFailure, ERROR_PREFIX, PointCandidate, REMEDY_PREFIX, TRANSIENT_LINE, UNCHANGED_SUFFIX,
};
use rekindle_protocol::exit::Code;
pub use rekindle_protocol::failure_kind::FailureKind;
use rekindle_protocol::suggestion::Suggestion;
use std::path::{Path, PathBuf};
use std::{fmt, io};

/// The reason why a command failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The exit code.
    pub code: Code,
    /// What kind of failure this is. Other code reacts to the kind, never to the wording.
    pub kind: FailureKind,
    /// The file or directory that the failure concerns.
    pub path: Option<PathBuf>,
    /// The full name of the archive object that the failure concerns.
    pub object: Option<Box<str>>,
    /// The restore points among which the user must choose.
    pub candidates: Vec<PointCandidate>,
    /// The operation that failed, and the cause.
    pub message: String,
    /// Advice for the administrator.
    pub remedy: Option<Advice>,
    /// Whether the message ends with the assurance that nothing was changed.
    pub unchanged: bool,
}

impl Failure {
    /// A failure without a remedy.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        let message = message.into();
        Self {
            code,
            kind: code.into(),
            path: None,
            object: None,
            candidates: Vec::new(),
            message,
            remedy: None,
            unchanged: false,
        }
    }

    /// The user interrupted the command before it changed anything.
    pub fn interrupted() -> Self {
        Self { unchanged: true, ..Self::new(Code::Interrupted, "interrupted") }
    }

    /// The user declined the plan.
    pub fn not_confirmed() -> Self {
        Self {
            unchanged: true,
            ..Self::refused("not confirmed").of_kind(FailureKind::NotConfirmed)
        }
    }

    /// The options or the configuration are invalid.
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(Code::Usage, message)
    }

    /// The operation was refused for safety.
    pub fn refused(message: impl Into<String>) -> Self {
        Self::new(Code::Refused, message)
    }

    /// Sets a kind that is more specific than the exit code.
    pub fn of_kind(self, kind: FailureKind) -> Self {
        Self { kind, ..self }
    }

    /// Sets the advice for the administrator.
    pub fn remedy(self, remedy: impl Into<Advice>) -> Self {
        Self { remedy: Some(remedy.into()), ..self }
    }

    /// Tells programs that the remedy's text offers to repeat the command with more arguments.
    pub fn or_again_with(
        self,
        arguments: impl IntoIterator<Item = impl fmt::Display>,
        purpose: &str,
    ) -> Self {
        let again = ShellCommand::again().args(arguments).purpose(purpose);
        Self { remedy: Some(self.remedy.unwrap_or_default().describing([again])), ..self }
    }

    /// Sets the path that the failure concerns.
    pub fn about(self, path: &Path) -> Self {
        Self { path: Some(path.to_owned()), ..self }
    }

    /// The failure that a child process reported before it exited with `code`.
    pub fn of_child(code: Code, failure: CommandFailure) -> Self {
        let CommandFailure {
            kind,
            path,
            message,
            remedy,
            remedy_parts,
            suggestions,
            candidates,
            unchanged,
            ..
        } = failure;
        let remedy = remedy.map(|text| {
            let advice = if remedy_parts.is_empty() {
                Advice::from(text)
            } else {
                Advice::from_remedy_parts(remedy_parts)
            };
            advice.describing(suggestions)
        });
        Self {
            code,
            kind,
            path: path.as_deref().map(PathBuf::from),
            object: None,
            candidates,
            message,
            remedy,
            unchanged,
        }
    }

    /// The failure as [`Failure::of_child`] reads it: the documented fields, and the remedy's parts.
    pub fn for_parent(&self) -> CommandFailure {
        let remedy_parts = self.remedy.as_ref().map(Advice::to_remedy_parts).unwrap_or_default();
        CommandFailure { remedy_parts, ..self.into() }
    }

    /// The remedy as people read it. Empty if there is none.
    pub fn remedy_text(&self) -> String {
        self.remedy.as_ref().map(Advice::to_string).unwrap_or_default()
    }

    /// Prefixes the message with a path.
    pub(crate) fn with_path(self, path: &Path) -> Self {
        let message = format!("{}: {}", path.display(), self.message);
        Self { message, ..self }.about(path)
    }

    /// Appends a line to the message.
    pub fn append(self, more: &str) -> Self {
        Self { message: format!("{}\n{more}", self.message), ..self }
    }

    /// Appends what was done before the failure, and removes the assurance that nothing was
    /// changed.
    pub fn with_progress(self, done: &str) -> Self {
        Self { unchanged: false, ..self }.append(done)
    }

    /// A file system error. `action` is a verb in the -ing form.
    pub fn io(action: &str, path: &Path, error: &io::Error) -> Self {
        let message = format!("{action} {}: {error}", path.display());
        Self::of_io(error.kind(), message).about(path)
    }

    fn of_io(cause: io::ErrorKind, message: String) -> Self {
        let failure = Self::new(io_code(cause), message);
        match cause {
            io::ErrorKind::PermissionDenied => {
                failure.of_kind(FailureKind::PermissionDenied).remedy(
                    "run as a user with the required permissions; etcd data directories are often \
                 owned by root",
                )
            }
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => failure
                .of_kind(FailureKind::NoSpace)
                .remedy("free up space on the file system; the partially written data was removed"),
            io::ErrorKind::ReadOnlyFilesystem => {
                failure.remedy("choose a path on a writable file system")
            }
            io::ErrorKind::NotFound => failure.remedy("check the path"),
            _ => failure,
        }
    }
}

fn io_code(kind: io::ErrorKind) -> Code {
    match kind {
        io::ErrorKind::NotFound => Code::NotFound,
        io::ErrorKind::Interrupted | io::ErrorKind::TimedOut => Code::Transient,
        _ => Code::Failed,
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (first, rest) =
            self.message.split_at(self.message.find('\n').unwrap_or(self.message.len()));
        let unchanged = if self.unchanged { UNCHANGED_SUFFIX } else { "" };
        writeln!(f, "{ERROR_PREFIX}{first}{unchanged}{rest}")?;
        if self.code == Code::Transient {
            writeln!(f, "{TRANSIENT_LINE}")?;
        }
        if let Some(remedy) = &self.remedy {
            writeln!(f, "{REMEDY_PREFIX}{remedy}")?;
        }
        Ok(())
    }
}

/// The commands that finish and that undo an interrupted restore.
fn resume_and_rollback(data_dir: &Path) -> [Suggestion; 2] {
    let actions = [("--resume", "finish the restore"), ("--rollback", "undo the restore")];
    actions.map(|(action, purpose)| {
        let restore = ShellCommand::rekindle("restore").arg(action);
        restore.flag("--data-dir", data_dir.display()).purpose(purpose)
    })
}

impl From<&Failure> for CommandFailure {
    fn from(failure: &Failure) -> Self {
        let remedy = failure.remedy.as_ref();
        Self {
            code: Some(failure.code as u8),
            message: failure.message.clone(),
            remedy: remedy.map(Advice::to_string),
            remedy_parts: Vec::new(),
            unchanged: failure.unchanged,
            kind: failure.kind,
            candidates: failure.candidates.clone(),
            path: failure.path.as_ref().map(|path| path.to_string_lossy().into()),
            suggestions: remedy.into_iter().flat_map(Advice::suggestions).cloned().collect(),
        }
    }
}

impl From<rekindle_bolt::Error> for Failure {
    fn from(error: rekindle_bolt::Error) -> Self {
        let message = error.to_string();
        match error {
            rekindle_bolt::Error::Read { kind, .. } => Self::new(io_code(kind), message),
            rekindle_bolt::Error::Empty | rekindle_bolt::Error::NotBolt { .. } => {
                Self::new(Code::BadData, message)
                    .remedy("specify a snapshot file, a db file or an etcd data directory")
            }
            _ => Self::new(Code::BadData, message).of_kind(FailureKind::CorruptDatabase).remedy(
                advice!(
                    "use another backup; run ",
                    suggest::inspect_backup(),
                    " to list all problems of this file"
                ),
            ),
        }
    }
}

impl From<rekindle_etcd::Error> for Failure {
    fn from(error: rekindle_etcd::Error) -> Self {
        let message = error.to_string();
        match error {
            rekindle_etcd::Error::Bolt(error) => error.into(),
            rekindle_etcd::Error::Compacted { .. }
            | rekindle_etcd::Error::FutureRevision { .. }
            | rekindle_etcd::Error::CompactRevision { .. } => Self::new(Code::NotFound, message),
            rekindle_etcd::Error::Record(_) | rekindle_etcd::Error::Pair { .. } => {
                Self::new(Code::BadData, message)
                    .of_kind(FailureKind::CorruptDatabase)
                    .remedy("use another backup")
            }
            _ => Self::new(Code::BadData, message),
        }
    }
}

impl From<rekindle_etcd::RecordsError> for Failure {
    fn from(error: rekindle_etcd::RecordsError) -> Self {
        let message = error.to_string();
        match error {
            rekindle_etcd::RecordsError::Database(error) => error.into(),
            rekindle_etcd::RecordsError::Records(fault) => records_failure(fault),
            _ => Self::new(Code::Failed, message),
        }
    }
}

/// Converts an error from reading key versions, which may come from an archive.
fn records_failure(fault: rekindle_etcd::RecordsFault) -> Failure {
    match fault.downcast::<rekindle_archive::Error>() {
        Ok(error) => (*error).into(),
        Err(fault) => Failure::new(Code::Failed, fault.to_string()),
    }
}

impl From<rekindle_datadir::Error> for Failure {
    fn from(error: rekindle_datadir::Error) -> Self {
        let message = error.to_string();
        match error {
            rekindle_datadir::Error::Io { action, path, error } => Self::io(action, &path, &error),
            rekindle_datadir::Error::Rebuild(RebuildError::Source(error)) => error.into(),
            rekindle_datadir::Error::Rebuild(RebuildError::Records(fault)) => {
                records_failure(fault)
            }
            rekindle_datadir::Error::Rebuild(RebuildError::Write(
                rekindle_bolt::BulkError::Write(error),
            )) => Self::of_io(error.kind(), message),
            rekindle_datadir::Error::InUse { .. } => Self::refused(message).of_kind(FailureKind::DataDirInUse).remedy(
                advice!("stop etcd first: move its static pod manifest out of the manifests directory, or run ", ShellCommand::new("systemctl").args(["stop", "etcd"]).purpose("stop etcd, if it is a systemd service")),
            ),
            rekindle_datadir::Error::AtWork { .. } => {
                Self::new(Code::Transient, message).remedy("wait for the other process to finish")
            }
            rekindle_datadir::Error::Unfinished { data_dir, .. } => {
                let [resume, rollback] = resume_and_rollback(&data_dir);
                Self::refused(message).of_kind(FailureKind::UnfinishedRestore).remedy(advice!(
                    "finish the restore with ",
                    resume,
                    ", or undo it with ",
                    rollback
                ))
            }
            rekindle_datadir::Error::NothingTo { .. } => Self::new(Code::NotFound, message),
            rekindle_datadir::Error::Journal { .. } => Self::new(Code::BadData, message),
            rekindle_datadir::Error::InTheWay { .. } => Self::refused(message)
                .remedy("check what the path in the error contains, and move it elsewhere"),
            rekindle_datadir::Error::NotADirectory { .. } => Self::refused(message).remedy(advice!(
                advice::alternative("specify etcd's data directory (its --data-dir), or "),
                "a path that does not exist yet"
            )),
            rekindle_datadir::Error::NotADataDir { .. } => Self::refused(message).remedy(advice!(
                advice::alternative("specify etcd's data directory (its --data-dir), an empty directory, or "),
                "a new path. If etcd does use this directory, create an empty subdirectory named member in it"
            )),
            rekindle_datadir::Error::LogElsewhere { .. } => Self::refused(message).remedy(advice!(
                advice::alternative("set --wal-dir to etcd's WAL directory. "),
                "The data and the WAL must be replaced together.\n  If the WAL is lost, move the \
                 contents of the data directory elsewhere, and run this command again"
            )),
            rekindle_datadir::Error::MountInside { .. } => Self::refused(message).remedy(advice!(
                "stop etcd. Mount that file system at the data directory itself, with etcd's files \
                 in the subdirectory member",
                advice::alternative(". Or mount it outside the data directory, and use it as etcd's --wal-dir"),
                ". Change /etc/fstab too"
            )),
            rekindle_datadir::Error::NotAFile { .. } => Self::usage(message).remedy(
                "specify a file name inside the directory, for example DIR/etcd-%Y%m%dT%H%M%SZ.db",
            ),
            rekindle_datadir::Error::Stuck { data_dir, .. } => {
                let [resume, rollback] = resume_and_rollback(&data_dir);
                Self::new(Code::Failed, message).of_kind(FailureKind::UnfinishedRestore).remedy(
                    advice!(
                        "fix the file system error, then run ",
                        resume,
                        " or ",
                        rollback,
                        ". Until then, etcd cannot start. The old data directory is intact"
                    ),
                )
            }
            rekindle_datadir::Error::Interrupted => Self::interrupted(),
            _ => Self::new(Code::Failed, message),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_protocol::diagnostics::{Decoder, Diagnostic};

    #[test]
    fn displays_message_and_remedy() {
        let failure = Failure::new(Code::Transient, "no answer").remedy("wait");
        let want = "error: no answer\ntrying again may help\nwhat to do: wait\n";
        assert_eq!(failure.to_string(), want);
        assert_eq!(Failure::usage("bad flag").to_string(), "error: bad flag\n");
    }

    #[test]
    fn a_failure_survives_both_the_json_and_the_text_form() {
        for failure in [
            Failure::new(Code::Transient, "no answer\nof anybody").remedy("wait"),
            Failure::refused("it runs"),
            Failure { code: Code::Failed, ..Failure::interrupted().append("more") },
        ] {
            for stderr in [Diagnostic::Failure((&failure).into()).to_json(), failure.to_string()] {
                let mut decoder = Decoder::default();
                stderr.lines().for_each(|line| _ = decoder.push(line));
                let code = Code::from_exit_code(Some(i32::from(failure.code as u8)));
                let decoded = Failure::of_child(code, decoder.finish().unwrap());
                assert_eq!(decoded.to_string(), failure.to_string());
                // The text form has no kind.
                let kind =
                    if stderr.starts_with('{') { failure.kind } else { FailureKind::Unknown };
                assert_eq!(decoded.kind, kind);
            }
        }
        assert_eq!(
            (Code::from_exit_code(None), Code::from_exit_code(Some(255))),
            (Code::Failed, Code::Failed)
        );
    }

    #[test]
    fn a_parent_gets_the_parts_of_a_remedy() {
        let failure = Failure::refused("it runs").remedy(advice!("wait", advice::run_again()));
        let mut decoder = Decoder::default();
        decoder.push(&Diagnostic::Failure(failure.for_parent()).to_json());
        assert_eq!(Failure::of_child(failure.code, decoder.finish().unwrap()), failure);
    }

    #[test]
    fn a_failure_after_a_change_does_not_claim_that_nothing_was_changed() {
        assert_eq!(Failure::interrupted().to_string(), "error: interrupted; nothing was changed\n");
        assert_eq!(
            Failure::interrupted().with_progress("done").to_string(),
            "error: interrupted\ndone\n"
        );
    }

    #[test]
    fn maps_error_kinds_to_exit_codes() {
        let code = |kind| Failure::io("reading", Path::new("f"), &io::Error::from(kind)).code;
        assert_eq!(code(io::ErrorKind::NotFound), Code::NotFound);
        assert_eq!(code(io::ErrorKind::PermissionDenied), Code::Failed);
        assert_eq!(Failure::from(rekindle_bolt::Error::Empty).code, Code::BadData);
        assert_eq!(Failure::from(rekindle_etcd::Error::NotEtcd).code, Code::BadData);
        assert_eq!(Failure::from(rekindle_datadir::Error::Interrupted).code, Code::Interrupted);
    }
}
