//! The list of `rekindle history --since` on the Changes page.

use super::parts::{absolute_time, command, table};
use crate::http::Server;
use crate::http::browse::{ArchiveBrowser, parse_output};
use crate::http::response::Reply;
use crate::supervisor::saved_config_path;
use maud::{Markup, html};
use rekindle_os::command::ShellCommand;
use rekindle_protocol::jobs::browse::{ChangeGroup, PeriodChanges};

const ROWS_MAX: usize = 500;

/// Renders the writes between the request's two restore points, and the command that reverts them.
pub(super) fn writes(
    server: &Server,
    browser: &ArchiveBrowser<'_>,
    prefix: &str,
) -> Result<Markup, Reply> {
    let found: PeriodChanges = parse_output(&browser.period(prefix)?)?;
    let rows: Vec<_> = found.groups.iter().take(ROWS_MAX).map(row).collect();
    let routine =
        Vec::from_iter(found.routine.iter().map(|(kind, count)| format!("{count} {kind}")));
    // The list was read with the agent's private copy of the configuration.
    let saved = saved_config_path(&server.settings.state).display().to_string();
    let own = server.settings.config.display().to_string();
    let revert =
        found.commands.iter().filter_map(|words| words.split_first()).map(|(program, words)| {
            ShellCommand::new(program).args(words.iter().map(|word| word.replace(&saved, &own)))
        });
    Ok(html! {
        @if !found.gaps.is_empty() { p { strong { "Writes may be missing" } ", because the change log has a gap in this period." } }
        @if rows.is_empty() { p { "No writes were found, apart from routine ones." } }
        @else { (table("Writes, oldest first", &["Time", "Change", "Objects or keys", "Field manager", "Fields"], rows)) }
        @if found.groups.len() > ROWS_MAX { p .quiet { "Only the first " (ROWS_MAX) " rows are listed." } }
        @if !routine.is_empty() { p .quiet { "Routine writes, not listed: " (routine.join(", ")) } }
        @if !found.commands.is_empty() {
            h2 { "Revert these changes" }
            p .quiet { "Each command prints its plan and asks for confirmation." }
            @for one in revert { (command(&one)) }
        }
    })
}

fn row(group: &ChangeGroup) -> Vec<Markup> {
    let time = |text: &str| text.parse().map(absolute_time).unwrap_or_default();
    vec![
        time(&group.time),
        html! { (group.action) @if group.writes > 1 { " (" (group.writes) " writes until " (time(&group.until)) ")" } },
        html! { (group.names) },
        html! { (group.managers) },
        html! { (group.fields) },
    ]
}
