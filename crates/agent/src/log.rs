//! The agent's log messages. The caller decides where they are written.

use std::sync::Arc;

/// One message of the agent log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogLine {
    /// The message's severity.
    pub level: Level,
    /// The cluster that the message is about, if any.
    pub cluster: Option<String>,
    /// The job that the message is about, if any.
    pub job: Option<String>,
    /// The message text.
    pub text: String,
}

/// Severity of a log message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// Normal operation.
    Info,
    /// A problem that is retried or worked around.
    Warning,
    /// An alert started firing.
    Alert,
}

/// Receives log messages.
pub type Log = Arc<dyn Fn(LogLine) + Send + Sync>;
