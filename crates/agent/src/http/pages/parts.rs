//! HTML components shared by several pages.

use crate::monitor::causes::group_by_cause;
use crate::monitor::overview::Standing;
use crate::state::alert::{Alarm, Severity};
use crate::text::{format_age, format_rfc3339, format_utc};
use jiff::Timestamp;
use maud::{Markup, html};
use rekindle_os::command::ShellCommand;
use std::fmt::Display;

/// Renders a relative time such as "5 min ago", which `script.js` keeps current.
pub(super) fn age(at: Timestamp, rendered_at: Timestamp) -> Markup {
    html! { time .age datetime=(format_rfc3339(at)) title={ (format_utc(at)) " UTC" } { (format_age(at, rendered_at)) } }
}

/// Renders an absolute time.
pub(super) fn absolute_time(at: Timestamp) -> Markup {
    html! { time datetime=(format_rfc3339(at)) { (format_utc(at)) } }
}

/// Returns the CSS class for a cluster's status.
pub(super) fn status_class(standing: Standing) -> &'static str {
    match standing {
        Standing::Lost | Standing::Urgent => "bad",
        Standing::Warned => "warn",
        Standing::Begins => "unknown",
        Standing::Well => "well",
    }
}

/// Renders a table that becomes a list of cards on narrow screens. Explicit ARIA roles preserve the
/// table semantics in that layout.
pub(super) fn table(caption: &str, head: &[&str], rows: Vec<Vec<Markup>>) -> Markup {
    html! {
        table role="table" {
            caption { (caption) }
            thead role="rowgroup" { tr role="row" {
                @for name in head { th role="columnheader" scope="col" { (name) } }
            } }
            tbody role="rowgroup" {
                @for row in rows { tr role="row" {
                    @for (name, cell) in head.iter().zip(row) { td role="cell" data-label=(name) { (cell) } }
                } }
            }
        }
    }
}

/// Renders a command with a copy button. `script.js` shows the button only if the clipboard is
/// available.
pub(super) fn command(command: &(impl Display + ?Sized)) -> Markup {
    let command = command.to_string();
    html! {
        div .command {
            // One span per word prevents line breaks inside a word.
            code { @for (number, word) in command.split(' ').enumerate() {
                @if number > 0 { " " }
                span { (word) }
            } }
            button .copy type="button" hidden { "Copy" }
        }
    }
}

/// Renders the command that a job ran, if it ran one.
pub(super) fn recorded_command(words: &[String]) -> Markup {
    html! { @if let [program, args @ ..] = words { (command(&ShellCommand::new(program).args(args))) } }
}

/// Renders advice, with the text between backticks as code. Text whose backticks may be part of a
/// quoted argument is left as it is.
pub(super) fn advice(text: &str) -> Markup {
    html! { @for (number, piece) in split_at_backticks(text).iter().enumerate() {
        @if number.is_multiple_of(2) { (piece) } @else { code { (piece) } }
    } }
}

/// Like [`advice`], as paragraphs, with the first command in a block of its own.
pub(super) fn advice_with_command(text: &str) -> Markup {
    let pieces = split_at_backticks(text);
    let [before, first, rest @ ..] = &*pieces else {
        return html! { p { (capitalize(text)) } };
    };
    let rest = rest.join("`");
    let rest = rest.trim_start_matches(['.', ' ']);
    html! {
        p { (capitalize(before.trim_end())) }
        (command(first))
        @if !rest.is_empty() { p { (advice(rest)) "." } }
    }
}

/// Splits advice into text and code, which alternate.
fn split_at_backticks(text: &str) -> Vec<&str> {
    let pieces: Vec<_> = text.split('`').collect();
    let mut commands = pieces.iter().skip(1).step_by(2);
    let is_whole = |code: &&str| code.matches('\'').count().is_multiple_of(2);
    if pieces.len().is_multiple_of(2) || !commands.all(is_whole) { vec![text] } else { pieces }
}

/// Renders one card for each cause, with its remedy and its effects.
pub(super) fn alert_list(alarms: &[Alarm], rendered_at: Timestamp) -> Markup {
    let describe = |alarm: &Alarm| {
        html! {
            (if alarm.severity == Severity::Critical { "Critical" } else { "Warning" }) ": "
            (alarm.name.label(&alarm.subject)) ", started " (age(alarm.since, rendered_at))
        }
    };
    html! {
        @if !alarms.is_empty() {
            section .alarms aria-label="Alerts" {
                @for group in group_by_cause(alarms) {
                    @let (alarm, is_bad) = (group.leader, group.severity() == Severity::Critical);
                    article .bad[is_bad] .warn[!is_bad] {
                        h2 { (capitalize(&group.summary())) }
                        p .todo { strong { "What to do: " } (advice(&alarm.remedy)) }
                        p .quiet { (describe(alarm)) }
                        @if !group.effects.is_empty() {
                            p .quiet { "With the same cause:" }
                            ul .quiet { @for effect in &group.effects { li title=(effect.summary) { (describe(effect)) } } }
                        }
                    }
                }
            }
        }
    }
}

/// Renders the warnings of a restore point.
pub(super) fn warning_list(warnings: &[String]) -> Markup {
    html! { @for warning in warnings { p .warning { strong { "Warning: " } (advice(warning)) } } }
}

/// Renders the warnings that the configuration accepts.
pub(super) fn accepted_list(accepted: &[Alarm]) -> Markup {
    html! { @for alarm in accepted {
        p .quiet { "Accepted warning: " (alarm.name.label("")) ": " (alarm.summary) "." }
    } }
}

/// Capitalizes a message, unless its first word contains non-letters, as a path or a name might.
pub(super) fn capitalize(text: &str) -> String {
    let mut chars = text.chars();
    let is_word = text.split(' ').next().is_some_and(|it| it.chars().all(char::is_alphabetic));
    match chars.next() {
        Some(first) if is_word => first.to_uppercase().chain(chars).collect(),
        _ => text.to_owned(),
    }
}
