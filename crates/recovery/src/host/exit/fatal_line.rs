//! Finds the fatal line at the end of etcd's log, in each of its formats. Pure.

use serde_json::{Map, Value};
use std::time::SystemTime;

/// Maximum number of characters that are kept of a line.
const CHARS_MAX: usize = 400;
/// The beginnings of the lines with which Go's runtime and its flag parser end a process.
const GO_ERRORS: [&str; 8] = [
    "panic: ",
    "fatal error: ",
    "unexpected fault address",
    "flag provided but not defined",
    "flag needs an argument",
    "bad flag syntax",
    "invalid value \"",
    "invalid boolean value",
];
/// etcd exits after these messages, although they have a lower level.
const FLAG_ERRORS: [&str; 2] = ["failed to verify flags", "error verifying flags"];
/// A learner logs this panic for each `/readyz` probe until it has its member list, and keeps running.
const PROBE_PANIC: &str = "failed to find local ID in cluster members";

enum Entry {
    Fatal(String),
    Ordinary,
}

#[derive(Debug)]
pub(super) struct FatalLine {
    pub at: SystemTime,
    pub text: String,
    /// Whether etcd has started again since.
    pub is_followed: bool,
}

/// The last fatal line, if its time is known.
pub(super) fn find(log: &[(SystemTime, String)]) -> Option<FatalLine> {
    let (mut last, mut lines_since) = (None::<(SystemTime, String)>, 0);
    for (at, line) in log {
        match parse(line) {
            None => {}
            Some(Entry::Ordinary) => lines_since += 1,
            Some(Entry::Fatal(text)) => {
                // Go repeats the message with fewer details, and cleaning up after a panic may panic again.
                let is_repeat = |(_, earlier): &(_, String)| match text.strip_prefix("panic: ") {
                    Some(message) => lines_since == 0 || earlier.contains(message),
                    None => text == "fatal error: fault",
                };
                last = Some((*at, last.filter(is_repeat).map_or(text, |(_, earlier)| earlier)));
                lines_since = 0;
            }
        }
    }
    // A hint, or the line of another thread, may follow.
    let ((at, text), is_followed) = (last?, lines_since > 1);
    let has_own_time = !is_followed || at < log.last()?.0;
    has_own_time.then(|| FatalLine {
        at,
        text: text.chars().take(CHARS_MAX).collect(),
        is_followed,
    })
}

/// `None` for a line of a stack trace, or of another program.
fn parse(line: &str) -> Option<Entry> {
    if GO_ERRORS.iter().any(|start| line.starts_with(start)) || is_failed_spawn(line) {
        return Some(Entry::Fatal(line.to_owned()));
    }
    let (level, text) = parse_zap(line).or_else(|| parse_capnslog(line))?;
    if text.starts_with(PROBE_PANIC) {
        return None;
    }
    let is_fatal = ["fatal", "panic", "C"].contains(&&*level)
        || FLAG_ERRORS.iter().any(|start| text.starts_with(start));
    Some(if is_fatal { Entry::Fatal(text) } else { Entry::Ordinary })
}

/// Whether systemd reports that it could not run the unit's program.
fn is_failed_spawn(line: &str) -> bool {
    line.split_once(' ').is_some_and(|(unit, text)| {
        unit.ends_with(".service:") && text.starts_with("Failed at step ")
    })
}

/// The level and the text of a line in JSON, or with tabs as `--log-format=console` writes it.
fn parse_zap(line: &str) -> Option<(String, String)> {
    let (columns, json) = line.split_at(line.find("{\"").unwrap_or(line.len()));
    let mut fields: Map<String, Value> = serde_json::from_str(json).unwrap_or_default();
    let mut take = |name| Some(fields.remove(name)?.as_str()?.to_owned());
    let (level, message) = match Vec::from_iter(columns.trim_end().split('\t'))[..] {
        [time, level, .., message] if !time.is_empty() => (level.to_owned(), message.to_owned()),
        _ => (take("level")?, take("msg")?),
    };
    // etcd gives every failed start this message.
    let message = Some(message).filter(|message| message != "discovery failed");
    let mut text = Vec::from_iter(message.into_iter().chain(take("error"))).join(": ");
    // Other fields may have the values of keys.
    for (name, value) in &fields {
        if name.ends_with("-version") || ["path", "environment-variable"].contains(&&**name) {
            text += &format!(" {name}={value}");
        }
    }
    Some((level, text))
}

/// The level and the text of a line of etcd 3.4: `DATE TIME LEVEL | PACKAGE: TEXT`.
fn parse_capnslog(line: &str) -> Option<(String, String)> {
    let (head, rest) = line.split_once(" | ")?;
    let level = head.rsplit(' ').next().filter(|level| level.len() == 1)?;
    Some((level.to_owned(), rest.split_once(": ").map_or(rest, |(_, text)| text).to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fatal(lines: &[&str]) -> Option<String> {
        let log = lines.iter().map(|line| (SystemTime::UNIX_EPOCH, (*line).to_owned()));
        find(&Vec::from_iter(log)).map(|line| line.text)
    }

    #[test]
    fn a_restart_does_not_hide_a_line_that_has_its_own_time() {
        let info = r#"{"level":"info","msg":"starting"}"#;
        let time = |second| SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(second);
        let log =
            [(1, "panic: why"), (2, info), (2, info)].map(|(at, line)| (time(at), line.to_owned()));
        let line = find(&log).unwrap();
        assert_eq!((line.at, &*line.text, line.is_followed), (time(1), "panic: why", true));
    }

    #[test]
    fn a_panic_that_ends_only_a_probe_is_no_exit() {
        let logged = format!(r#"{{"level":"panic","msg":"{PROBE_PANIC}"}}"#);
        assert_eq!(fatal(&[&logged]), None);
        assert!(fatal(&[&logged, &format!("panic: {PROBE_PANIC}")]).is_some());
    }

    #[test]
    fn only_the_last_start_counts() {
        let info = r#"{"level":"info","msg":"a key has \"level\":\"fatal\""}"#;
        let panic = r#"{"level":"panic","msg":"failed","error":"why","value":"secret"}"#;
        let flag = "flag provided but not defined: -x";
        assert_eq!(
            fatal(&[info, panic, info, info, "panic: failed", "\tmain.go"]).unwrap(),
            "failed: why"
        );
        assert_eq!(fatal(&[panic, flag, "Usage:"]).unwrap(), flag);
        assert_eq!(fatal(&[flag, info, info]), None);
        let spawn =
            "etcd.service: Failed at step EXEC spawning /bin/etcd: No such file or directory";
        assert_eq!(fatal(&[flag, spawn]).unwrap(), spawn);
        assert_eq!(
            fatal(&["12:00\tfatal\tetcd.go:1\tfailed\t{\"error\": \"why\"}"]).unwrap(),
            "failed: why"
        );
    }
}
