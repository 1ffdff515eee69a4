//! Everything that is written to standard error: log levels, log formats and the final error.
//!
//! Only events of Rekindle's own crates are logged, because those of dependencies can contain
//! credentials and request bodies.

use crate::{color, progress};
use clap::{Args as ClapArgs, ValueEnum};
use jiff::Timestamp;
use parking_lot::RwLock;
use rekindle_agent::log::{Level, LogLine};
use rekindle_browse::printable_json;
use rekindle_ops::access::cluster::env_var;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::report::Tone;
use rekindle_os::text::{escape_controls, escape_controls_in_lines};
use rekindle_protocol::diagnostics::{
    self, Diagnostic, ERROR_PREFIX, LEVEL_VARIABLE, LogLevel, LogMessage, WARNING_PREFIX,
};
use serde_json::json;
use std::fmt::{self, Write as _};
use std::io::{IsTerminal, Write as _};
use std::sync::atomic::{AtomicBool, Ordering};
use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::{Event, Metadata, Subscriber, span};

/// Flags that set the log level.
#[derive(Debug, Default, ClapArgs)]
pub(crate) struct LogArgs {
    /// Minimum severity to log: error, warn, info, debug or trace [default: REKINDLE_LOG_LEVEL, or
    /// info]
    #[arg(long, global = true, value_name = "LEVEL", value_parser = parse_level)]
    #[arg(help_heading = "Logging")]
    log_level: Option<LevelFilter>,
    /// Log connections, storage requests and job commands; the same as --log-level debug.
    #[arg(long, global = true, help_heading = "Logging")]
    debug: bool,
}

/// Format of the log of the agent and the operator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogFormat {
    /// One line of text per message.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// How a command uses standard error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Messages are part of a dialogue, such as a plan, so the log level never hides them.
    Command,
    /// Like `Command`, but the caller may be `recover` on another host, which cannot pass an
    /// environment variable through ssh. A failure is printed both as JSON and as text.
    HostStep,
    /// A long-running command. Its messages are log events, printed without a time.
    Foreground,
    /// Messages are log events, printed with time, level, cluster and job.
    Service(LogFormat),
    /// The parent process has requested [`Diagnostic`] lines.
    Child,
}

static MODE: RwLock<Mode> = RwLock::new(Mode::Command);
/// The recent warnings and the last message, up to [`PRINTED_MAX`] lines.
static PRINTED: RwLock<Vec<String>> = RwLock::new(Vec::new());
const PRINTED_MAX: usize = 100;
static IS_FAILURE_SHOWN: AtomicBool = AtomicBool::new(false);
static WANTS_JSON: AtomicBool = AtomicBool::new(false);

fn mode() -> Mode {
    *MODE.read()
}

/// Whether the output goes to a log or to another process, and not to the user who typed the command.
pub(crate) fn is_read_elsewhere() -> bool {
    mode() != Mode::Command
}

/// Selects the mode, unless the parent process has requested its own.
pub(crate) fn set_mode(mode: Mode) {
    let mode = if diagnostics::is_requested() { Mode::Child } else { mode };
    *MODE.write() = mode;
}

/// Starts logging at the level that the flags or the environment select.
pub(crate) fn init(args: &LogArgs, mode: Mode) -> Result<(), Failure> {
    set_mode(mode);
    let level = match args.log_level.or(args.debug.then_some(LevelFilter::DEBUG)) {
        Some(level) => level,
        None => env_var(LEVEL_VARIABLE).map_or(Ok(LevelFilter::INFO), |text| {
            parse_level(&text).map_err(|fault| {
                Failure::usage(format!("invalid {LEVEL_VARIABLE} \"{text}\": {fault}"))
            })
        })?,
    };
    // This fails only if logging is already set up.
    let _ = tracing::subscriber::set_global_default(Logger { level });
    Ok(())
}

/// Also accepts the names of etcd's `--log-level`.
fn parse_level(text: &str) -> Result<LevelFilter, &'static str> {
    match text.to_ascii_lowercase().as_str() {
        "error" | "dpanic" | "panic" | "fatal" => Ok(LevelFilter::ERROR),
        "warn" | "warning" => Ok(LevelFilter::WARN),
        "info" => Ok(LevelFilter::INFO),
        "debug" => Ok(LevelFilter::DEBUG),
        "trace" => Ok(LevelFilter::TRACE),
        _ => Err("expected error, warn, info, debug or trace"),
    }
}

/// Implements `eprintln!`. A leading `error: ` or `warning: ` sets the message's level.
pub(crate) fn message(text: &str) {
    if let Mode::Command | Mode::HostStep = mode() {
        // Work that opens a backup several times logs the same lines each time. Progress may repeat later.
        let is_repeated = {
            let mut printed = PRINTED.write();
            let is_repeated = printed.iter().any(|line| line == text);
            printed.retain(|line| line.starts_with(WARNING_PREFIX) && line != text);
            printed.push(text.to_owned());
            let excess = printed.len().saturating_sub(PRINTED_MAX);
            printed.drain(..excess);
            is_repeated
        };
        if !is_repeated {
            print(&format!("{text}\n"));
        }
        return;
    }
    let LogMessage { level, message } = LogMessage::from_text(text);
    match level {
        LogLevel::Error => tracing::error!("{message}"),
        LogLevel::Warn => tracing::warn!("{message}"),
        _ => tracing::info!("{message}"),
    }
}

/// Logs a line of the agent or the operator.
pub(crate) fn log(line: LogLine) {
    let (cluster, job, text) = (line.cluster.as_deref(), line.job.as_deref(), &line.text);
    match line.level {
        Level::Info => tracing::info!(cluster, job, "{text}"),
        Level::Warning => tracing::warn!(cluster, job, "{text}"),
        Level::Alert => tracing::error!(cluster, job, alert = true, "{text}"),
    }
}

/// Makes a failure appear as JSON too, because the user asked for JSON output.
pub(crate) fn request_json_failure() {
    WANTS_JSON.store(true, Ordering::Relaxed);
}

/// Leaves out the text of the final failure, because the command's report has shown it.
pub(crate) fn omit_failure_text() {
    IS_FAILURE_SHOWN.store(true, Ordering::Relaxed);
}

/// Prints the failure with which the process exits, at every log level. The JSON comes first,
/// because older parents take everything after the text for a part of it.
pub(crate) fn failure(failure: &Failure) {
    failure_for_programs(failure);
    if mode() != Mode::Child && !IS_FAILURE_SHOWN.load(Ordering::Relaxed) {
        print(&failure.to_string());
    }
}

/// Prints a failure as one line of JSON, if a program may be reading.
pub(crate) fn failure_for_programs(failure: &Failure) {
    let failure = match mode() {
        Mode::HostStep if std::io::stderr().is_terminal() => return,
        Mode::Child | Mode::HostStep => failure.for_parent(),
        _ if WANTS_JSON.load(Ordering::Relaxed) => failure.into(),
        Mode::Command | Mode::Foreground | Mode::Service(_) => return,
    };
    write(&(printable_json(&Diagnostic::Failure(failure).to_json()) + "\n"));
}

/// Implements `eprint!`: writes text for people, in colour on a terminal.
pub(crate) fn print(text: &str) {
    let text = escape_controls_in_lines(text);
    match color::is_enabled(&std::io::stderr()) {
        true => write(&color::highlight(&text, &[])),
        false => write(&text),
    }
}

/// Ignores errors, so that a closed pipe or a lost terminal does not stop the command.
fn write(text: &str) {
    let redacted = redact_secrets(text);
    let text = redacted.as_deref().unwrap_or(text);
    progress::suspend(|| _ = std::io::stderr().write_all(text.as_bytes()));
}

/// Writes events to standard error. Spans are not used.
struct Logger {
    level: LevelFilter,
}

impl Subscriber for Logger {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event()
            && *metadata.level() <= self.level
            && metadata.target().starts_with("rekindle")
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(self.level)
    }

    fn event(&self, event: &Event<'_>) {
        let level = match *event.metadata().level() {
            tracing::Level::ERROR => LogLevel::Error,
            tracing::Level::WARN => LogLevel::Warn,
            tracing::Level::INFO => LogLevel::Info,
            tracing::Level::DEBUG => LogLevel::Debug,
            _ => LogLevel::Trace,
        };
        let mut fields = Fields::default();
        event.record(&mut fields);
        let is_colored = color::is_enabled(&std::io::stderr());
        write(&(fields.render(level, mode(), Timestamp::now(), is_colored) + "\n"));
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}

/// The fields of one event.
#[derive(Default)]
struct Fields {
    message: String,
    cluster: Option<String>,
    job: Option<String>,
    is_alert: bool,
    /// All other fields, each as ` name=value`.
    others: String,
}

impl Visit for Fields {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.record_debug(field, &format_args!("{value}"));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        match field.name() {
            "message" => self.message = format!("{value:?}"),
            "cluster" => self.cluster = Some(format!("{value:?}")),
            "job" => self.job = Some(format!("{value:?}")),
            "alert" => self.is_alert = true,
            name => _ = write!(self.others, " {name}={value:?}"),
        }
    }
}

impl Fields {
    fn render(self, level: LogLevel, mode: Mode, now: Timestamp, is_colored: bool) -> String {
        let Self { message, cluster, job, is_alert, others } = self;
        let text = message + &others;
        let (label, tone) = match level {
            LogLevel::Error if is_alert => ("ALERT", Some(Tone::Bad)),
            LogLevel::Error => ("error", Some(Tone::Bad)),
            LogLevel::Warn => ("warning", Some(Tone::Warning)),
            LogLevel::Info => ("info", None),
            LogLevel::Debug => ("debug", None),
            LogLevel::Trace => ("trace", None),
        };
        let paint = |word: &str| match tone.filter(|_| is_colored) {
            Some(tone) => color::paint(tone, word),
            None => word.to_owned(),
        };
        // Log processors match the JSON level "alarm", so it differs from the text label.
        let json_level = if label == "ALERT" { "alarm" } else { label };
        match (mode, level) {
            (Mode::Child, _) => Diagnostic::Log(LogMessage { level, message: text }).to_json(),
            (Mode::Service(LogFormat::Json), _) => {
                let line = json!({
                    "time": now, "level": json_level, "cluster": cluster, "job": job,
                    "text": text,
                });
                printable_json(&line.to_string())
            }
            (Mode::Service(LogFormat::Text), _) | (_, LogLevel::Debug | LogLevel::Trace) => {
                let about = [cluster, job].into_iter().flatten().collect::<Vec<_>>().join(" ");
                let colon = if about.is_empty() { "" } else { ": " };
                let text = rekindle_os::text::join_lines(&text);
                let time = now.strftime("%Y-%m-%dT%H:%M:%S%.3fZ");
                let (about, text) = (escape_controls(&about), escape_controls_in_lines(&text));
                format!("{time} {} {about}{colon}{text}", paint(label))
            }
            (_, LogLevel::Error) => paint(ERROR_PREFIX) + escape_controls_in_lines(&text).as_ref(),
            (_, LogLevel::Warn) => paint(WARNING_PREFIX) + escape_controls_in_lines(&text).as_ref(),
            (_, LogLevel::Info) => escape_controls_in_lines(&text).into_owned(),
        }
    }
}

/// Redacts age private keys, so that a key passed to the wrong flag does not reach a terminal or
/// log. Returns `None` if the text has none.
pub(crate) fn redact_secrets(text: &str) -> Option<String> {
    const SECRET: &str = "AGE-SECRET-KEY-";
    let upper = text.to_ascii_uppercase();
    let mut kept = String::new();
    let mut at = 0;
    while let Some(found) = upper.get(at..)?.find(SECRET) {
        let begin = at + found + SECRET.len();
        let key = upper.get(begin..)?.find(|c: char| !c.is_ascii_alphanumeric());
        kept += text.get(at..begin)?;
        kept += "…";
        at = key.map_or(text.len(), |len| begin + len);
    }
    kept += text.get(at..)?;
    (kept != text).then_some(kept)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped_in_every_format() {
        for mode in
            [Mode::Foreground, Mode::Service(LogFormat::Text), Mode::Service(LogFormat::Json)]
        {
            let text = "m\x1b[2J\u{9b}\r\u{202e}";
            let fields =
                Fields { message: text.into(), job: Some(text.into()), ..Fields::default() };
            let line = fields.render(LogLevel::Warn, mode, Timestamp::UNIX_EPOCH, false);
            assert!(line.chars().all(rekindle_os::text::is_printable), "{line:?}");
        }
    }

    #[test]
    fn etcds_level_names_are_accepted() {
        assert_eq!(parse_level("WARN"), Ok(LevelFilter::WARN));
        assert_eq!(parse_level("fatal"), Ok(LevelFilter::ERROR));
        assert!(parse_level("loud").is_err());
    }

    #[test]
    fn the_released_line_formats_are_kept() {
        let render = |level, mode| {
            let fields = Fields {
                message: "one\n two".to_owned(),
                cluster: Some("prod".to_owned()),
                is_alert: level == LogLevel::Error,
                ..Fields::default()
            };
            fields.render(level, mode, Timestamp::UNIX_EPOCH, false)
        };
        assert_eq!(
            render(LogLevel::Warn, Mode::Service(LogFormat::Text)),
            "1970-01-01T00:00:00.000Z warning prod: one; two"
        );
        assert_eq!(
            render(LogLevel::Error, Mode::Service(LogFormat::Json)),
            r#"{"time":"1970-01-01T00:00:00Z","level":"alarm","cluster":"prod","job":null,"text":"one\n two"}"#
        );
        assert_eq!(render(LogLevel::Warn, Mode::Foreground), "warning: one\n two");
        assert_eq!(render(LogLevel::Info, Mode::Foreground), "one\n two");
    }

    #[test]
    fn secret_keys_are_not_printed() {
        let text = "invalid value 'AGE-SECRET-KEY-1ABC' for '--recipient': age-secret-key-1xyz";
        let want = "invalid value 'AGE-SECRET-KEY-…' for '--recipient': age-secret-key-…";
        assert_eq!(redact_secrets(text).as_deref(), Some(want));
        assert_eq!(redact_secrets("none"), None);
    }
}
