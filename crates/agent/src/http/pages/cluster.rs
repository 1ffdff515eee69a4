//! The Overview and Members pages of a cluster.

use super::super::{Server, api};
use super::parts::{
    absolute_time, accepted_list, advice, age, alert_list, capitalize, command, status_class, table,
};
use super::{Page, Part, outage, trends};
use crate::http::member::Member;
use crate::http::request::ApiRequest;
use crate::http::response::Reply;
use crate::jobs::records::Outcome;
use crate::monitor::overview::{ClusterView, Destination, Proof};
use crate::state::alert::AlertName;
use crate::text::{bytes, group_digits};
use jiff::Timestamp;
use maud::{Markup, html};
use rekindle_config::Role;
use rekindle_os::command::ShellCommand;
use rekindle_protocol::assessment::Outcome as Answered;
use rekindle_protocol::protection::{CheckResult, Protection, Restorable};
use std::sync::Arc;

/// Names of the cluster's alerts that the Members page shows.
const MEMBER_ALERTS: [AlertName; 6] = [
    AlertName::NoQuorum,
    AlertName::MemberUnwell,
    AlertName::ClusterUnwell,
    AlertName::RecoveryWanted,
    AlertName::NotChecked,
    AlertName::MembersDiffer,
];

/// Renders the Overview page.
pub(in super::super) fn cluster(server: &Server, request: &ApiRequest) -> Result<Page, Reply> {
    let (view, jobs) = (api::cluster_view(server, request)?, api::job_views(server, request)?);
    let rendered_at = request.rendered_at;
    let (verdict, alarms) = match outage::card(server, request, &view)? {
        Some(card) => (card, outage::collapsed_alerts(&view.alarms, rendered_at)),
        None => (verdict(&view, rendered_at), alert_list(&view.alarms, rendered_at)),
    };
    let series = server.with_cluster(request, |_, state| Arc::clone(&state.trends))?;
    let backup_now = ShellCommand::rekindle("agent backup-now --wait");
    let backup_now = server.suggest(request, |it| Some(it.configured(backup_now)))?;
    let parts = vec![
        Part { id: "verdict", html: verdict },
        Part { id: "alarms", html: html! { (alarms) (accepted_list(&view.accepted)) } },
        Part { id: "trends", html: trends::charts(&series, request.now) },
        Part { id: "destinations", html: destinations(&view, rendered_at) },
        Part { id: "proofs", html: verifications_section(&view.proofs, rendered_at) },
        Part { id: "jobs", html: jobs_table(&jobs, &view, request, backup_now) },
    ];
    Ok(Page { title: view.name, tab: Some(""), parts })
}

fn verdict(view: &ClusterView, rendered_at: Timestamp) -> Markup {
    let points = format!("/clusters/{}/points", view.name);
    html! {
        section .verdict .(status_class(view.standing)) {
            h1 { (view.verdict) }
            @if view.protection.state == Restorable::Nothing {
                @for it in &view.destinations { @if let Some(why) = &it.failure {
                    p { code { (it.place) } ": " (why) }
                } }
            }
            @for clause in view.assessment.clauses(Answered::Unknown) { p { "Unknown " (clause) } }
            @for clause in view.assessment.clauses(Answered::NotApplicable) {
                p .quiet { "Not asked " (clause) }
            }
            // Without a restore point, past verifications and restore times are irrelevant.
            @if view.newest.is_some() {
                (facts(view, rendered_at))
                p { a .button href=(points) { "Choose a restore point" } }
            }
        }
    }
}

fn fact(name: &str, value: Markup, more: Markup) -> Markup {
    html! { div { dt { (name) } dd { (value) } dd .quiet { (more) } } }
}

fn facts(view: &ClusterView, rendered_at: Timestamp) -> Markup {
    let newest = view.newest.as_ref().map(|newest| {
        let revision = newest.revision.map(|it| format!(", revision {}", group_digits(it)));
        let more = html! { (absolute_time(newest.at)) (revision.unwrap_or_default()) };
        fact("Newest restore point", age(newest.at, rendered_at), more)
    });
    let proven = match view.proofs.first() {
        Some(proof) => fact("Last verified", age(proof.at, rendered_at), html! { (proof.words) }),
        None => fact(
            "Last verified",
            html! { "not checked" },
            html! { "run a drill to verify the backup" },
        ),
    };
    let takes = match view.restore_seconds {
        Some(time) => (format!("{time:.1} s"), "measured by the last drill"),
        None => ("unknown".to_owned(), "no drill has stored it in an archive yet"),
    };
    let members = view.members.map(|it| {
        let serve = html! { (it.serving) " of " (it.voters) " available" };
        fact("Members", serve, html! { "quorum: " (it.quorum) })
    });
    html! {
        dl .facts {
            @if let Some(newest) = newest { (newest) }
            (proven)
            (fact("Host files", html! { (view.protection.host_files.label()) }, html! { "needed to rebuild a host" }))
            (fact("Estimated restore time", html! { (takes.0) }, html! { (takes.1) }))
            @if let Some(members) = members { (members) }
        }
    }
}

fn destinations(view: &ClusterView, rendered_at: Timestamp) -> Markup {
    let head = ["Location", "Newest restore point", "Revision", "Size", "Status"];
    let state = |it: &Destination| match (&it.failure, it.protection) {
        (Some(why), _) => html! { span .state .bad { "Unreachable" } " " (why) },
        (None, Protection { verification: CheckResult::Failed, .. }) => {
            html! { span .state .bad { "Corrupt" } " " (it.protection.summary()) "." }
        }
        (None, Protection { is_protected: true, .. }) => html! {
            span .state .well { "Healthy" } @if it.stands_by { " (written by another host)" }
        },
        (None, Protection { state: Restorable::Nothing, .. }) => {
            html! { span .state .unknown { "No backup" } }
        }
        (None, Protection { state: Restorable::Unknown, .. }) => {
            html! { span .state .unknown { "Unknown" } }
        }
        (None, _) => html! { span .state .warn { "Outdated" } " A newer backup was expected." },
    };
    let row = |it: &Destination| {
        vec![
            html! { code { (it.place) } },
            html! { @match &it.newest { Some(newest) => (age(newest.at, rendered_at)), None => "none" } },
            html! { (it.newest.as_ref().and_then(|it| it.revision).map_or("–".to_owned(), group_digits)) },
            html! { (it.stored_bytes.map_or("–".to_owned(), bytes)) },
            state(it),
        ]
    };
    table("Backup destinations", &head, view.destinations.iter().map(row).collect())
}

fn verifications_section(proofs: &[Proof], rendered_at: Timestamp) -> Markup {
    html! {
        @if !proofs.is_empty() {
            section {
                h2 { "Verification results" }
                ul .proofs { @for proof in proofs {
                    li { (age(proof.at, rendered_at)) ": " (proof.words) " " code { (proof.place) } }
                } }
            }
        }
    }
}

fn jobs_table(
    jobs: &[api::JobView],
    view: &ClusterView,
    request: &ApiRequest,
    backup_now: Option<ShellCommand>,
) -> Markup {
    let (rendered_at, may) = (request.rendered_at, request.principal.has_role(Role::Operate));
    let head = ["Job", "Next run", "Last success", "Status"];
    let state = |job: &api::JobView| match (job.running, job.outcome) {
        (Some(since), _) => html! { "Running, started " (age(since, rendered_at)) },
        (None, None) => html! { span .quiet { "Not run yet" } },
        (None, Some(Outcome::Done)) => html! { span .state .well { "Succeeded" } },
        (None, Some(outcome)) => html! {
            span .state .warn { (outcome.label()) } " " (job.reason.as_deref().and_then(|why| why.lines().next()).unwrap_or_default())
        },
    };
    let row = |job: &api::JobView| {
        vec![
            html! { a href={ "/clusters/" (view.name) "/records?job=" (job.name) } { (job.name) } },
            html! { @match (&view.paused, job.next) {
                (Some(_), _) => "paused",
                (None, Some(next)) => (absolute_time(next)),
                (None, None) => "–",
            } },
            html! { @match job.succeeded { Some(at) => (age(at, rendered_at)), None => "–" } },
            html! { (state(job)) @if may && job.running.is_none() && api::is_on_demand(&job.name) {
                form .now method="post" action={ "/clusters/" (view.name) "/runs" } {
                    input type="hidden" name="job" value=(job.name);
                    button { "Run now" span .unseen { ": " (job.name) } }
                }
            } },
        ]
    };
    let wanted =
        jobs.iter().find(|job| request.field("asked") == Some(&job.name) && job.running.is_none());
    html! {
        (table("Scheduled jobs", &head, jobs.iter().map(row).collect()))
        @if let Some(job) = wanted { p role="status" { strong { (job.name) " was queued." } " The Job runs page will show the result." } }
        @if let Some(backup_now) = backup_now.filter(|_| !may) {
            p .quiet { "To take a backup before an upgrade, run this command on the agent's host:" }
            (command(&backup_now))
        }
    }
}

/// Queues a job, then redirects to the Overview page.
pub(in super::super) fn run(server: &Server, request: &ApiRequest) -> Result<Reply, Reply> {
    api::run_now(server, request)?;
    let (name, job) = (request.cluster.as_deref().unwrap_or_default(), request.field("job"));
    Ok(Reply::redirect(&format!("/clusters/{name}?asked={}#jobs", job.unwrap_or_default())))
}

/// Renders the Members page.
pub(in super::super) fn members(server: &Server, request: &ApiRequest) -> Result<Page, Reply> {
    let view = api::members_view(server, request)?;
    let findings = api::cluster_view(server, request)?;
    let card = outage::card(server, request, &findings)?;
    let mut wrong = findings.alarms;
    wrong.retain(|alarm| alarm.is_about_agent() || MEMBER_ALERTS.contains(&alarm.name));
    let alarms = match card {
        Some(_) => outage::collapsed_alerts(&wrong, request.rendered_at),
        None => alert_list(&wrong, request.rendered_at),
    };
    let next = view.next.as_ref().and_then(|next| next.command.as_deref());
    let told = html! {
        @if let Some(card) = &card { (card) }
        section {
            @if card.is_none() { h1 { "Members" } }
            @match (view.at, &view.failure) {
                (_, Some(why)) => p .wrong { "Cannot check the health of the members: " (why) },
                (Some(at), None) => p .quiet { "Last health check: " (age(at, request.rendered_at)) },
                (None, None) => p .quiet { "No health check has run yet, or health checks are \
                                            disabled in the configuration." },
            }
            @if let Some((at, message)) = &view.compared {
                p { "Last consistency check (HashKV): " (message) ", " (age(*at, request.rendered_at)) "." }
            }
            @if let Some(next) = next.filter(|_| card.is_none()) {
                p { strong { "Next action: " } (advice(&capitalize(next))) }
            }
        }
    };
    let head = [
        "Name and ID",
        "Endpoint",
        "Status",
        "Version",
        "Revision",
        "Quota use",
        "Read latency",
        "Certificate expiry",
    ];
    let rows = view.members.iter().map(|it| member_row(it, request.rendered_at)).collect();
    let parts = vec![
        Part { id: "told", html: told },
        Part { id: "alarms", html: alarms },
        Part { id: "members", html: table("Member status", &head, rows) },
    ];
    Ok(Page { title: format!("Members of {}", findings.name), tab: Some("/members"), parts })
}

fn member_row(member: &Member, rendered_at: Timestamp) -> Vec<Markup> {
    let behind = member.raft_index.zip(member.applied_index);
    let behind = behind.map(|(last, applied)| last.saturating_sub(applied));
    vec![
        html! {
            strong { @if member.name.is_empty() { "not started" } @else { (member.name) } }
            @if member.leader { " " span .state .unknown { "Leader" } }
            @if member.learner { " " span .state .unknown { "Learner" } }
            @if let Some(id) = &member.id { div { code .short { (id) } } }
        },
        html! { @match &member.endpoint { Some(endpoint) => code { (endpoint) }, None => "–" } },
        html! {
            @if member.serves { span .state .well { "Healthy" } } @else if member.unchecked { span .state .unknown { "Not checked" } } @else { span .state .bad { "Unhealthy" } }
            @if let Some(error) = &member.error { div .quiet { (error) } }
        },
        html! { span .short { (member.version.as_deref().unwrap_or("–")) } },
        html! {
            span .short { (member.revision.map_or("–".to_owned(), group_digits)) }
            @if let Some(behind) = behind.filter(|behind| *behind > 0) { div .quiet { "unapplied entries: " (behind) } }
        },
        quota_use(member),
        html! { (member.read_seconds.map_or("–".to_owned(), |it| format!("{:.0} ms", it * 1000.0))) },
        html! { @match member.certificate_expires { Some(at) => (age(at, rendered_at)), None => "–" } },
    ]
}

/// Renders the database size against the quota. etcd counts the whole file, including free pages.
fn quota_use(member: &Member) -> Markup {
    let Some(size) = member.db_size else { return html! { "–" } };
    html! {
        @match member.db_size_quota.filter(|quota| *quota > 0) {
            Some(quota) => {
                @let percent = size.saturating_mul(100) / quota;
                span .short { meter min="0" max="100" low="80" high="95" optimum="0" value=(percent) aria-label="Quota use" {} " " (percent) "%" }
                div .quiet { (bytes(size)) " of " (bytes(quota)) }
            }
            None => { (bytes(size)) div .quiet { "quota unknown or disabled" } }
        }
        @if let Some(used) = member.db_size_in_use { div .quiet { (bytes(used)) " in use" } }
    }
}
