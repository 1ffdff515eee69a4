//! Log messages and failures that a `rekindle` process reports to its parent on standard error.
//!
//! Each is one line of JSON, so that the parent does not depend on the wording. A binary that
//! predates this format prints text instead, and [`Decoder`] accepts both.

use crate::failure_kind::FailureKind;
use crate::suggestion::Suggestion;
use serde::{Deserialize, Serialize};

/// Environment variable with which a parent requests JSON lines. Its value is the parent's process
/// ID, so that scripts and other descendants that inherit it still get text.
pub const PARENT_VARIABLE: &str = "REKINDLE_PARENT_PID";
/// Environment variable with the path of the user's configuration file, which suggested commands
/// name in place of the agent's copy.
pub const ORIGINAL_CONFIG_VARIABLE: &str = "REKINDLE_ORIGINAL_CONFIG";
/// Environment variable that sets the log level.
pub const LEVEL_VARIABLE: &str = "REKINDLE_LOG_LEVEL";

// Stored job runs have these markers, so they must not be reworded.
/// Starts the text form of a failure.
pub const ERROR_PREFIX: &str = "error: ";
/// Starts the text form of a warning.
pub const WARNING_PREFIX: &str = "warning: ";
/// The line that marks a failure as temporary in its text form.
pub const TRANSIENT_LINE: &str = "trying again may help";
/// Ends the first line of a failure, in its text form, if the command had no effect.
pub const UNCHANGED_SUFFIX: &str = "; nothing was changed";

/// Maximum number of text lines that are added to a failure after its first line.
const CONTINUATION_LINES_MAX: usize = 40;

/// Whether the parent of this process has requested JSON lines.
pub fn is_requested() -> bool {
    let parent = std::os::unix::process::parent_id().to_string();
    std::env::var(PARENT_VARIABLE).is_ok_and(|requester| requester == parent)
}

/// Severity of a log message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogLevel {
    /// A problem that needs an administrator.
    Error,
    /// A problem that is retried or worked around.
    Warn,
    /// Normal operation.
    Info,
    /// Detail for troubleshooting.
    Debug,
    /// Every request.
    Trace,
}

/// A message that a command logs while it runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogMessage {
    /// The message's severity.
    pub level: LogLevel,
    /// The text, without a level prefix.
    pub message: String,
}

impl LogMessage {
    /// Classifies a line of text by its level prefix, and removes the prefix.
    pub fn from_text(text: &str) -> Self {
        let (level, message) = [(LogLevel::Error, ERROR_PREFIX), (LogLevel::Warn, WARNING_PREFIX)]
            .into_iter()
            .find_map(|(level, prefix)| Some((level, text.strip_prefix(prefix)?)))
            .unwrap_or((LogLevel::Info, text));
        Self { level, message: message.to_owned() }
    }
}

/// The reason why a command failed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CommandFailure {
    /// The command's exit code. The text form does not have it.
    pub code: Option<u8>,
    /// The operation that failed, and the cause. May have several lines.
    pub message: String,
    /// Advice for the administrator.
    pub remedy: Option<String>,
    /// The text of `remedy` in parts, for a parent process that adapts it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub remedy_parts: Vec<RemedyPart>,
    /// Whether the command is known to have had no effect.
    pub unchanged: bool,
    /// What kind of failure this is.
    pub kind: FailureKind,
    /// The file or directory that the failure concerns.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<Box<str>>,
    /// The commands that `remedy` suggests, best first.
    pub suggestions: Vec<Suggestion>,
    /// The restore points among which the user must choose.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub candidates: Vec<PointCandidate>,
}

/// A piece of a remedy's text.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RemedyPart {
    /// The text, with the punctuation that joins it to the other parts.
    pub text: String,
    /// When the text may be left out.
    pub role: Role,
}

/// The function of a part of a remedy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Role {
    /// Asks the user to repeat the command. A caller that knows a better command leaves it out.
    RunAgain,
    /// A way to continue that needs the flags that it names. A command that rejects one leaves it out.
    Alternative,
    /// Text that is always shown.
    #[default]
    Plain,
}

/// A restore point that an ambiguous request may mean.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PointCandidate {
    /// The text that selects this restore point after the `@`, or the path or URL of a snapshot.
    pub point: String,
    /// What distinguishes it from the other candidates.
    pub description: String,
    /// Whether the user most likely means this one.
    pub recommended: bool,
}

impl PointCandidate {
    /// The file name, if the candidate is a snapshot. No point of an archive contains a slash.
    pub fn snapshot_name(&self) -> Option<&str> {
        self.point.rsplit_once('/').map(|(_, name)| name)
    }
}

impl CommandFailure {
    /// A failure without a remedy.
    pub fn new(message: impl Into<String>) -> Self {
        Self { message: message.into(), ..Self::default() }
    }

    /// The message and the remedy, as they are stored in the `reason` of a job run.
    pub fn reason(&self) -> String {
        match &self.remedy {
            Some(remedy) => format!("{}\n{REMEDY_PREFIX}{remedy}", self.message),
            None => self.message.clone(),
        }
    }
}

/// One JSON line on standard error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "rekindle", rename_all = "lowercase")]
pub enum Diagnostic {
    /// The command continues.
    Log(LogMessage),
    /// The command is about to exit.
    Failure(CommandFailure),
}

impl Diagnostic {
    /// Encodes the line, without a line break.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    /// Decodes a line. Returns `None` for any other output.
    pub fn parse(line: &str) -> Option<Self> {
        serde_json::from_str(line).ok()
    }
}

/// Separates the log messages in a command's standard error from its failure.
#[derive(Debug, Default)]
pub struct Decoder {
    structured: Option<CommandFailure>,
    /// The last failure in text form, as usage errors and commands over ssh print it. Used only if there
    /// is no structured one.
    text: Option<CommandFailure>,
    /// Number of lines that followed the first line of `text`.
    continuation_lines: usize,
}

impl Decoder {
    /// Consumes the next line, and returns it if it should be logged.
    pub fn push(&mut self, line: &str) -> Option<LogMessage> {
        match Diagnostic::parse(line) {
            Some(Diagnostic::Log(message)) => Some(message),
            Some(Diagnostic::Failure(failure)) => {
                self.structured = Some(failure);
                None
            }
            None => self.push_text(line),
        }
    }

    fn push_text(&mut self, line: &str) -> Option<LogMessage> {
        if let Some(first) = line.strip_prefix(ERROR_PREFIX) {
            let shortened = first.strip_suffix(UNCHANGED_SUFFIX);
            let failure = CommandFailure::new(shortened.unwrap_or(first));
            self.text = Some(CommandFailure { unchanged: shortened.is_some(), ..failure });
            self.continuation_lines = 0;
            return None;
        }
        let is_open = self.continuation_lines < CONTINUATION_LINES_MAX;
        if let Some(failure) = self.text.as_mut().filter(|_| is_open) {
            self.continuation_lines += 1;
            if line == TRANSIENT_LINE {
                return None;
            }
            if let Some(remedy) = line.strip_prefix(REMEDY_PREFIX) {
                failure.remedy = Some(remedy.to_owned());
                return None;
            }
            let continued = failure.remedy.as_mut().unwrap_or(&mut failure.message);
            continued.push('\n');
            continued.push_str(line);
        }
        Some(LogMessage::from_text(line))
    }

    /// The failure that the command reported, if any.
    pub fn finish(self) -> Option<CommandFailure> {
        self.structured.or(self.text)
    }
}

/// Label of the line that gives the remedy for an error. Commands print it and job runs store it
/// in their `reason`, so it is part of the stored format.
pub const REMEDY_PREFIX: &str = "what to do: ";

/// Splits a command's error output into the error and its remedy, if it has one.
pub fn split_remedy(reason: &str) -> (&str, Option<&str>) {
    match reason.split_once(&format!("\n{REMEDY_PREFIX}")) {
        Some((error, remedy)) => (error, Some(remedy)),
        None => (reason, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode(stderr: &str) -> (Vec<(LogLevel, String)>, Option<CommandFailure>) {
        let mut decoder = Decoder::default();
        let logged = stderr.lines().filter_map(|line| decoder.push(line));
        (logged.map(|log| (log.level, log.message)).collect(), decoder.finish())
    }

    #[test]
    fn a_structured_failure_does_not_depend_on_its_wording() {
        let stderr = r#"{"rekindle":"log","level":"debug","message":"error: not a failure"}
{"rekindle":"failure","code":4,"message":"a\nwhat to do: b","remedy":"c\nd","kind":"Future","future":1}
error: the same failure as text"#;
        let failure = CommandFailure {
            code: Some(4),
            remedy: Some("c\nd".to_owned()),
            ..CommandFailure::new("a\nwhat to do: b")
        };
        let logged = vec![(LogLevel::Debug, "error: not a failure".to_owned())];
        assert_eq!(decode(stderr), (logged, Some(failure)));
    }

    #[test]
    fn the_text_form_of_a_failure_is_understood() {
        let stderr = "error: an earlier one\nwarning: slow\nerror: interrupted; nothing was changed\n\
                      detail\ntrying again may help\nwhat to do: wait\n";
        let (logged, failure) = decode(stderr);
        assert_eq!(logged[0], (LogLevel::Warn, "slow".to_owned()));
        let failure = failure.unwrap();
        assert_eq!(failure.reason(), "interrupted\ndetail\nwhat to do: wait");
        assert!(failure.unchanged);
        assert_eq!(decode("Killed\n{\"other\": 1}\n").1, None);
    }

    #[test]
    fn a_text_failure_has_a_limited_size() {
        let (logged, failure) = decode(&format!("error: first\n{}", "more\n".repeat(1000)));
        assert_eq!(logged.len(), 1000);
        assert_eq!(failure.unwrap().message.lines().count(), 1 + CONTINUATION_LINES_MAX);
    }

    #[test]
    fn a_remedy_is_split_from_its_error() {
        assert_eq!(split_remedy("denied\nwhat to do: retry"), ("denied", Some("retry")));
        assert_eq!(split_remedy("denied"), ("denied", None));
    }
}
