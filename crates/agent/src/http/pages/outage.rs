//! The card that comes first while a cluster is down: the cause and the next action.

use super::parts::{absolute_time, advice, age, alert_list, capitalize, command};
use crate::http::Server;
use crate::http::request::ApiRequest;
use crate::http::response::Reply;
use crate::http::restore_commands::ClusterCommands;
use crate::monitor::overview::ClusterView;
use crate::state::ClusterState;
use crate::state::alert::Alarm;
use crate::state::health::ProblemKey;
use crate::text::group_digits;
use jiff::Timestamp;
use maud::{Markup, html};
use rekindle_os::command::ShellCommand;
use rekindle_protocol::auto_recovery::Phase;
use rekindle_protocol::health::{Decision, FindingKind, Step};

/// Renders the card. Returns `None` if the cluster is not known to be down.
pub(super) fn card(
    server: &Server,
    request: &ApiRequest,
    view: &ClusterView,
) -> Result<Option<Markup>, Reply> {
    let rendered_at = request.rendered_at;
    server.with_cluster(request, |name, state| {
        let (health, cause) = (&state.health, state.health.outage()?);
        let problem = health.problems.get(&ProblemKey::of(cause));
        let silent = health.report.members.iter().filter(|member| !member.serves);
        Some(html! {
            section .verdict .bad .outage {
                h1 { @if cause.name == FindingKind::NoQuorum { "The cluster is down." } @else { "The cluster is unreachable." } }
                p {
                    strong { "Cause: " } (capitalize(&cause.what)) "."
                    @if let Some(problem) = problem { " First seen " (age(problem.since, rendered_at)) "." }
                }
                ul { @for member in silent { @if let Some(error) = &member.error {
                    li { strong { (member.name) } " " (error) }
                } } }
                p {
                    strong { "Newest restore point: " }
                    @match &view.newest {
                        Some(newest) => {
                            (absolute_time(newest.at)) " (" (age(newest.at, rendered_at)) ")"
                            @if let Some(revision) = newest.revision { ", revision " (group_digits(revision)) }
                        }
                        None => "none is known",
                    }
                }
                h2 { "Next action" }
                (next_action(server, state, view))
                @if view.newest.is_some() && view.destinations.iter().any(|it| it.is_archive) {
                    p { a .button href={ "/clusters/" (name) "/points" } { "Choose another restore point" } }
                }
            }
        })
    })
}

fn next_action(server: &Server, state: &ClusterState, view: &ClusterView) -> Markup {
    let automatic = state.auto_recovery.as_ref();
    if let Some(status) = automatic.filter(|status| status.phase == Phase::AtWork) {
        return html! { p { "Wait. Automatic recovery is in progress: " (status.what) } };
    }
    let next = state.health.report.next.as_ref();
    // The health check may advise something else, such as a distribution's own procedure.
    let other = next.filter(|next| next.step != Some(Step::Recover) || next.by_distribution);
    if let Some(other) = other.and_then(|next| next.command.as_deref()) {
        return html! { p { (advice(&capitalize(other))) } };
    }
    html! {
        @if let Some(why) = next.filter(|next| next.decision == Decision::Wait).and_then(|next| next.why.as_ref()) {
            p { (advice(&capitalize(why))) "." }
        }
        p { "Start the members that are down. If they cannot start, preview the recovery on host "
            (server.settings.host) ". The preview changes nothing, and shows which data would be \
            lost. To recover, run it again without " code { "--dry-run" } "." }
        @if let Some(preview) = preview(server, state, view) { (command(&preview)) }
    }
}

/// Returns the dry run of a recovery with the newest backup, if there is one.
fn preview(server: &Server, state: &ClusterState, view: &ClusterView) -> Option<ShellCommand> {
    let commands = ClusterCommands::new(server, state)?;
    let archives = &state.cluster.as_ref()?.archives;
    let with_backup = view.destinations.iter().filter(|it| it.newest.is_some());
    // A destination that works comes first, and of equally new ones the first.
    let newest = with_backup.rev().max_by_key(|it| {
        (it.failure.is_none(), it.newest.as_ref().map(|newest| newest.at.as_second()))
    });
    let place = newest.and_then(|destination| destination.restore_source(state));
    let recover = commands.recover(place).arg("--dry-run");
    Some(match archives.iter().find(|archive| Some(&*archive.place) == place) {
        Some(archive) => commands.reading(archive, recover),
        None => commands.configured(recover),
    })
}

/// Renders the alerts collapsed, because in an outage most of them repeat its cause.
pub(super) fn collapsed_alerts(alarms: &[Alarm], rendered_at: Timestamp) -> Markup {
    html! { @if !alarms.is_empty() {
        details .related { summary { "Firing alerts: " (alarms.len()) } (alert_list(alarms, rendered_at)) }
    } }
}
