//! An alert as plain text and commands, short enough for every chat service.

use crate::state::alert::{Alarm, Severity};
use rekindle_os::text::{escape_controls, escape_controls_in_lines, truncate_bytes};

/// Limits in bytes, which also bound characters and UTF-16 units. With every character escaped, a
/// message stays within Discord's limits: 4096 characters for an embed and 6000 in total.
const TITLE_MAX: usize = 150;
const NAME_MAX: usize = 150;
const SUMMARY_MAX: usize = 800;
const REMEDY_MAX: usize = 1700;
/// Bytes of [`REMEDY_MAX`] that are reserved for the markup around each part.
const PART_OVERHEAD: usize = 8;
const ELLIPSIS: &str = "…";

/// Replaces a command that cannot be shown intact. A shortened command could do something else.
pub(super) const COMMAND_OMITTED: &str = "(see the dashboard for the command)";

/// A piece of a remedy. It is never empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Part {
    Text(String),
    /// A command or a configuration key, which must be shown exactly.
    Code(String),
}

/// The contents of a chat message. No field contains markup.
pub(super) struct Message {
    /// The state, the alert's title and name, and the cluster. It contains no text from etcd.
    pub title: String,
    /// `None` if the alert is resolved.
    pub severity: Option<Severity>,
    /// The summary, the subject and the agent's host, each on one line.
    pub lines: Vec<String>,
    /// Empty if the alert is resolved or has no remedy.
    pub remedy: Vec<Part>,
}

impl Message {
    pub(super) fn new(alarm: &Alarm, resolved: bool, host: &str) -> Self {
        let severity = (!resolved).then_some(alarm.severity);
        let state = match severity {
            Some(Severity::Critical) => "Critical",
            Some(Severity::Warning) => "Warning",
            None => "Resolved",
        };
        let alert = format!("{state}: {} ({})", alarm.title(), alarm.name);
        let title = match &*alarm.cluster {
            "" => alert,
            cluster => format!("{alert} in cluster {cluster}"),
        };
        let lines = [
            (if resolved { "Was: " } else { "" }, &*alarm.summary, SUMMARY_MAX),
            ("Subject: ", &*alarm.subject, NAME_MAX),
            ("Agent: ", host, NAME_MAX),
        ];
        let lines = lines.into_iter().filter(|(_, text, _)| !text.is_empty());
        Self {
            title: one_line(&title, TITLE_MAX),
            severity,
            lines: lines
                .map(|(label, text, max)| one_line(&format!("{label}{text}"), max))
                .collect(),
            remedy: if resolved { Vec::new() } else { shorten(split_remedy(&alarm.remedy)) },
        }
    }
}

/// Formats text as one line of at most `max` bytes, without control characters.
pub(super) fn one_line(text: &str, max: usize) -> String {
    truncate_bytes(&escape_controls(&text.replace('\n', " ")), max)
}

/// Splits a remedy, in which code is between backticks.
pub(super) fn split_remedy(remedy: &str) -> Vec<Part> {
    let remedy = escape_controls_in_lines(remedy);
    let mut parts = Vec::new();
    let mut rest = &*remedy;
    while let Some((text, after)) = rest.split_once('`')
        && let Some((code, after)) = split_code(after)
    {
        parts.extend([Part::Text(text.to_owned()), Part::Code(code.to_owned())]);
        rest = after;
    }
    parts.push(Part::Text(rest.to_owned()));
    parts.retain(|(Part::Text(text) | Part::Code(text))| !text.is_empty());
    parts
}

/// Splits at the first backtick that is not inside a quoted shell argument.
fn split_code(text: &str) -> Option<(&str, &str)> {
    let (mut is_quoted, mut is_escaped) = (false, false);
    text.split_once(|letter: char| {
        let is_end = letter == '`' && !is_quoted;
        is_quoted ^= letter == '\'' && !is_escaped;
        is_escaped = letter == '\\' && !is_quoted && !is_escaped;
        is_end
    })
}

/// Keeps a remedy within [`REMEDY_MAX`]. Text is truncated, and code is kept whole or omitted.
fn shorten(parts: Vec<Part>) -> Vec<Part> {
    let mut room = REMEDY_MAX;
    let mut kept = Vec::new();
    for part in parts {
        if room < COMMAND_OMITTED.len() {
            kept.push(Part::Text(ELLIPSIS.to_owned()));
            break;
        }
        let part = match part {
            Part::Text(text) => Part::Text(truncate_bytes(&text, room)),
            Part::Code(code) if code.len() > room => Part::Text(COMMAND_OMITTED.to_owned()),
            code @ Part::Code(_) => code,
        };
        let (Part::Text(text) | Part::Code(text)) = &part;
        room = room.saturating_sub(text.len() + PART_OVERHEAD);
        kept.push(part);
    }
    kept
}
