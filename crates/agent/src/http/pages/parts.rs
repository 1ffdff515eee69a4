//! What several pages are made of.

use crate::alarms::{Alarm, Severity};
use crate::overview::Standing;
use crate::words::{ago, iso, moment};
use jiff::Timestamp;
use maud::{Markup, html};

/// How long ago it was. The browser goes on counting.
pub(super) fn age(at: Timestamp, drawn: Timestamp) -> Markup {
    html! { time .age datetime=(iso(at)) title={ (moment(at)) " UTC" } { (ago(at, drawn)) } }
}

/// A moment as it is.
pub(super) fn when(at: Timestamp) -> Markup {
    html! { time datetime=(iso(at)) { (moment(at)) } }
}

/// How a cluster stands, as a class of the style.
pub(super) fn class(standing: Standing) -> &'static str {
    match standing {
        Standing::Lost | Standing::Urgent => "bad",
        Standing::Warned => "warn",
        Standing::Begins => "unknown",
        Standing::Well => "well",
    }
}

/// A table that is a list of cards where there is no room for it. The roles hold where the style makes it one.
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

/// A command, and a button that copies it; which is there only where it works.
pub(super) fn command(command: &str) -> Markup {
    html! {
        div .command {
            // A word that is cut in two is hard to read, and to type.
            code { @for (number, word) in command.split(' ').enumerate() {
                @if number > 0 { " " }
                span { (word) }
            } }
            button .copy type="button" hidden { "Copy" }
        }
    }
}

/// What is wrong, and what to do.
pub(super) fn alarms(alarms: &[Alarm], drawn: Timestamp) -> Markup {
    html! {
        @if !alarms.is_empty() {
            section .alarms aria-label="Alerts" {
                @for alarm in alarms {
                    @let is_bad = alarm.severity == Severity::Critical;
                    article .bad[is_bad] .warn[!is_bad] {
                        h2 { (said(&alarm.summary)) }
                        p .todo { strong { "What to do: " } (alarm.remedy) }
                        p .quiet {
                            (if is_bad { "Critical" } else { "Warning" }) ", " (alarm.name)
                            @if !alarm.subject.is_empty() { " " (alarm.subject) }
                            ", started " (age(alarm.since, drawn))
                        }
                    }
                }
            }
        }
    }
}

/// A sentence begins with a capital letter.
pub(super) fn said(text: &str) -> String {
    let mut chars = text.chars();
    let is_word = text.split(' ').next().is_some_and(|it| it.chars().all(char::is_alphabetic));
    match chars.next() {
        Some(first) if is_word => first.to_uppercase().chain(chars).collect(),
        _ => text.to_owned(),
    }
}
