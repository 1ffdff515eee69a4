//! The exit codes of every command.

/// Exit codes. Success is 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Code {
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
    pub fn from_exit_code(code: Option<i32>) -> Self {
        let known = [Self::Usage, Self::BadData, Self::Refused, Self::Transient, Self::NotFound];
        known
            .into_iter()
            .find(|known| code == Some(i32::from(*known as u8)))
            .unwrap_or(Self::Failed)
    }
}
