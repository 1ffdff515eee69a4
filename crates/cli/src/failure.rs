//! The error type of all commands: what failed, where, whether a retry can help, and what to do.

use rekindle_agent::diagnostics::{CommandFailure, ERROR_PREFIX, TRANSIENT_LINE, UNCHANGED_SUFFIX};
use rekindle_agent::words::REMEDY_PREFIX;
use rekindle_archive as archive;
use rekindle_bolt as bolt;
use rekindle_datadir as datadir;
use rekindle_etcd as etcd;
use rekindle_etcd::restore::RebuildError;
use std::fmt;
use std::io;
use std::path::Path;

/// Exit codes. Success is 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Code {
    /// A general failure.
    Failed = 1,
    /// The command line is invalid.
    Usage = 2,
    /// Data is invalid or corrupt.
    BadData = 3,
    /// The operation was refused for safety.
    Refused = 4,
    /// A temporary failure. A retry may succeed.
    Transient = 5,
    /// A named file, object or revision does not exist.
    NotFound = 6,
    /// The cluster serves requests, but has a critical problem.
    Degraded = 10,
    /// The cluster has no quorum.
    NoQuorum = 11,
    /// No endpoint is reachable, so the cluster's state is unknown.
    Unreachable = 12,
    /// The user interrupted the command.
    Interrupted = 130,
}

impl Code {
    /// Converts the exit code of a child `rekindle` process. Other codes and signals become
    /// `Failed`.
    pub(crate) fn from_exit_code(code: Option<i32>) -> Self {
        let known = [Self::Usage, Self::BadData, Self::Refused, Self::Transient, Self::NotFound];
        known
            .into_iter()
            .find(|known| code == Some(i32::from(*known as u8)))
            .unwrap_or(Self::Failed)
    }
}

/// The reason why a command failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub code: Code,
    /// The operation that failed, and the cause.
    pub message: String,
    /// Advice for the administrator.
    pub remedy: Option<String>,
    /// Whether the message ends with the assurance that nothing was changed.
    pub unchanged: bool,
}

impl Failure {
    pub(crate) fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), remedy: None, unchanged: false }
    }

    /// The user interrupted the command before it changed anything.
    pub(crate) fn interrupted() -> Self {
        Self { unchanged: true, ..Self::new(Code::Interrupted, "interrupted") }
    }

    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self::new(Code::Usage, message)
    }

    pub(crate) fn refused(message: impl Into<String>) -> Self {
        Self::new(Code::Refused, message)
    }

    pub(crate) fn remedy(self, remedy: impl Into<String>) -> Self {
        Self { remedy: Some(remedy.into()), ..self }
    }

    /// The failure that a child process reported before it exited with `code`.
    pub(crate) fn of_child(code: Code, failure: CommandFailure) -> Self {
        let CommandFailure { message, remedy, unchanged, .. } = failure;
        Self { code, message, remedy, unchanged }
    }

    /// Prefixes the message with a path.
    pub(crate) fn with_path(self, path: &Path) -> Self {
        Self { message: format!("{}: {}", path.display(), self.message), ..self }
    }

    /// Appends a line to the message.
    pub(crate) fn append(self, more: &str) -> Self {
        Self { message: format!("{}\n{more}", self.message), ..self }
    }

    /// Appends what was done before the failure, and removes the assurance that nothing was
    /// changed.
    pub(crate) fn with_progress(self, done: &str) -> Self {
        Self { unchanged: false, ..self }.append(done)
    }

    /// A file system error. `action` is a verb in the -ing form.
    pub(crate) fn io(action: &str, path: &Path, error: &io::Error) -> Self {
        let message = format!("{action} {}: {error}", path.display());
        let failure = Self::new(io_code(error.kind()), message);
        match io_remedy(error.kind()) {
            Some(remedy) => failure.remedy(remedy),
            None => failure,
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

fn io_remedy(kind: io::ErrorKind) -> Option<&'static str> {
    match kind {
        io::ErrorKind::PermissionDenied => Some(
            "run as a user with the required permissions; etcd data directories are often \
                  owned by root",
        ),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            Some("free up space on the file system; the partially written data was removed")
        }
        io::ErrorKind::ReadOnlyFilesystem => Some("choose a path on a writable file system"),
        io::ErrorKind::NotFound => Some("check the path"),
        _ => None,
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

impl From<&Failure> for CommandFailure {
    fn from(failure: &Failure) -> Self {
        let Failure { code, message: what, remedy, unchanged } = failure.clone();
        Self { code: Some(code as u8), message: what, remedy, unchanged }
    }
}

impl From<bolt::Error> for Failure {
    fn from(error: bolt::Error) -> Self {
        let message = error.to_string();
        match error {
            bolt::Error::Read { kind, .. } => Self::new(io_code(kind), message),
            bolt::Error::Empty | bolt::Error::NotBolt { .. } => Self::new(Code::BadData, message)
                .remedy("specify a snapshot file, a db file or an etcd data directory"),
            _ => Self::new(Code::BadData, message).remedy(
                "use another backup; run `rekindle status` on this file to list all of its \
                 problems",
            ),
        }
    }
}

impl From<etcd::Error> for Failure {
    fn from(error: etcd::Error) -> Self {
        let message = error.to_string();
        match error {
            etcd::Error::Bolt(error) => error.into(),
            etcd::Error::Compacted { .. }
            | etcd::Error::FutureRevision { .. }
            | etcd::Error::CompactRevision { .. } => Self::new(Code::NotFound, message),
            _ => Self::new(Code::BadData, message),
        }
    }
}

impl From<etcd::RecordsError> for Failure {
    fn from(error: etcd::RecordsError) -> Self {
        let message = error.to_string();
        match error {
            etcd::RecordsError::Database(error) => error.into(),
            etcd::RecordsError::Records(fault) => records_failure(fault),
            _ => Self::new(Code::Failed, message),
        }
    }
}

/// Converts an error from reading key versions, which may come from an archive.
fn records_failure(fault: etcd::RecordsFault) -> Failure {
    match fault.downcast::<archive::Error>() {
        Ok(error) => (*error).into(),
        Err(fault) => Failure::new(Code::Failed, fault.to_string()),
    }
}

impl From<datadir::Error> for Failure {
    fn from(error: datadir::Error) -> Self {
        let message = error.to_string();
        match error {
            datadir::Error::Io { action, path, error } => Self::io(action, &path, &error),
            datadir::Error::Rebuild(RebuildError::Source(error)) => error.into(),
            datadir::Error::Rebuild(RebuildError::Records(fault)) => records_failure(fault),
            datadir::Error::Rebuild(RebuildError::Write(bolt::BulkError::Write(error))) => {
                let failure = Self::new(io_code(error.kind()), message);
                match io_remedy(error.kind()) {
                    Some(remedy) => failure.remedy(remedy),
                    None => failure,
                }
            }
            datadir::Error::Rebuild(RebuildError::KubernetesAfterAll) => Self::refused(message)
                .remedy(
                    "add --bump-revision 1000000000 --mark-compacted, or add --bump-revision 0 to \
                     keep the revision unchanged",
                ),
            datadir::Error::InUse { .. } => Self::refused(message).remedy(
                "stop etcd first: move its static pod manifest out of the manifests directory, or \
                 run `systemctl stop etcd`",
            ),
            datadir::Error::AtWork { .. } => {
                Self::new(Code::Transient, message).remedy("wait for the other process to finish")
            }
            datadir::Error::Unfinished { .. } => Self::refused(message).remedy(
                "finish the restore with `rekindle restore --resume`, or undo it with `rekindle \
                 restore --rollback`",
            ),
            datadir::Error::NothingTo { .. } => Self::new(Code::NotFound, message),
            datadir::Error::Journal { .. } => Self::new(Code::BadData, message),
            datadir::Error::InTheWay { .. } => Self::refused(message)
                .remedy("check what the path in the error contains, and move it elsewhere"),
            datadir::Error::NotADirectory { .. } => Self::refused(message).remedy(
                "specify etcd's data directory (its --data-dir), or a path that does not exist yet",
            ),
            datadir::Error::NotADataDir { .. } => Self::refused(message).remedy(
                "specify etcd's data directory (its --data-dir), an empty directory, or a new \
                 path; a restore would move aside everything in the given directory",
            ),
            datadir::Error::LogElsewhere { .. } => Self::refused(message).remedy(
                "pass etcd's WAL directory as --wal-dir, because the data and the WAL must be \
                 replaced together. If the WAL is lost, first move the member's remaining data \
                 elsewhere",
            ),
            datadir::Error::NotAFile { .. } => Self::usage(message).remedy(
                "specify a file name inside the directory, for example DIR/etcd-%Y%m%dT%H%M%SZ.db",
            ),
            datadir::Error::Stuck { .. } => Self::new(Code::Failed, message).remedy(
                "fix the file system error, then run `rekindle restore --resume` or `rekindle \
                 restore --rollback`. The old data directory is intact, and etcd cannot start \
                 until then",
            ),
            datadir::Error::Interrupted => Self::interrupted(),
            _ => Self::new(Code::Failed, message),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_agent::diagnostics::{Decoder, Diagnostic};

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
                assert_eq!(Failure::of_child(code, decoder.finish().unwrap()), failure);
            }
        }
        assert_eq!(
            (Code::from_exit_code(None), Code::from_exit_code(Some(255))),
            (Code::Failed, Code::Failed)
        );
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
        assert_eq!(Failure::from(bolt::Error::Empty).code, Code::BadData);
        assert_eq!(Failure::from(etcd::Error::NotEtcd).code, Code::BadData);
        assert_eq!(Failure::from(datadir::Error::Interrupted).code, Code::Interrupted);
    }
}
