//! The Job history and Drills pages.

use super::super::{Server, api};
use super::parts::{absolute_time, command, recorded_command, table};
use super::{Page, Part};
use crate::http::request::ApiRequest;
use crate::http::response::Reply;
use crate::jobs::records::{Outcome, Record};
use crate::text::{bytes, format_elapsed, format_rfc3339};
use maud::{Markup, html};
use rekindle_os::command::ShellCommand;
use rekindle_protocol::jobs::DrillOutput;

/// Default number of job runs per page.
const PAGE_SIZE: usize = 100;
/// The start of the name of every drill job.
const DRILL_JOB_PREFIX: &str = "drill-";
const OUTCOMES: [Outcome; 5] =
    [Outcome::Done, Outcome::Failed, Outcome::Refused, Outcome::Away, Outcome::Interrupted];

pub(in super::super) fn records(server: &Server, request: &ApiRequest) -> Result<Page, Reply> {
    let jobs = api::job_views(server, request)?;
    let view = server.query_records(request, PAGE_SIZE)?;
    let name = request.cluster.clone().unwrap_or_default();
    let names: Vec<_> = jobs.iter().map(|job| &*job.name).collect();
    let all_hosts =
        server.suggest(request, |it| Some(it.configured(ShellCommand::rekindle("records"))))?;
    let older = view.records.last().filter(|_| view.more).map(|last| last.slot);
    let html = html! {
        section {
            h1 { "Job runs" }
            (filters(request, &names))
            @if view.records.is_empty() { p { "No job runs match the filters." } }
            @else { (list(&view.records)) }
            p .choices {
                @if let Some(older) = older { a .button href=(query_with(request, "to", &format_rfc3339(older))) { "Show older runs" } }
                a .button href={ "/api/v1/clusters/" (name) "/records.csv" (query_with(request, "limit", "")) } { "Download as CSV" }
            }
            p .quiet { "This page lists the job runs of this host and the runs that other agents \
                        reported, by default for the last 31 days. This command lists the runs of all hosts:" }
            @if let Some(all_hosts) = &all_hosts { (command(all_hosts)) }
        }
    };
    let parts = vec![Part { id: "records", html }];
    Ok(Page { title: format!("Job runs of {name}"), tab: Some("/records"), parts })
}

/// Returns the current query string with one parameter replaced, or removed if `value` is empty.
fn query_with(request: &ApiRequest, name: &str, value: &str) -> String {
    let mut link = form_urlencoded::Serializer::new("?".to_owned());
    let kept = request.fields.iter().filter(|(field, value)| field != name && !value.is_empty());
    link.extend_pairs(kept);
    if !value.is_empty() {
        link.append_pair(name, value);
    }
    link.finish()
}

fn filters(request: &ApiRequest, jobs: &[&str]) -> Markup {
    let time = |name: &str| {
        let at = request.time(name).ok().flatten();
        at.map(|at| at.strftime("%Y-%m-%dT%H:%M").to_string())
    };
    html! {
        form .filters method="get" {
            div { label for="job" { "Job" }
                select #job name="job" {
                    option value="" { "All jobs" }
                    @for job in jobs { option selected[request.field("job") == Some(job)] { (job) } }
                } }
            div { label for="outcome" { "Result" }
                select #outcome name="outcome" {
                    option value="" { "All results" }
                    @for outcome in OUTCOMES {
                        option value=(outcome.name()) selected[request.field("outcome") == Some(outcome.name())] { (outcome.label()) }
                    }
                } }
            div { label for="from" { "From (UTC)" } input #from type="datetime-local" name="from" value=[time("from")]; }
            div { label for="to" { "To (UTC)" } input #to type="datetime-local" name="to" value=[time("to")]; }
            button { "Show" }
        }
    }
}

fn list(records: &[Record]) -> Markup {
    let head = ["Scheduled time", "Job", "Result", "Output", "Size", "Duration", "Details"];
    let row = |record: &Record| {
        let time = record.ended.duration_since(record.began);
        vec![
            absolute_time(record.slot),
            html! { (record.job) @if record.attempt > 1 { " (attempt " (record.attempt) ")" } },
            outcome(record.outcome),
            html! { (record.summary().unwrap_or_else(|| "–".to_owned())) },
            html! { (record.bytes().map_or("–".to_owned(), bytes)) },
            html! { span .short { (format_elapsed(time)) } },
            html! { details {
                summary { (record.reason.as_deref().and_then(|why| why.lines().next()).unwrap_or("Show details")) }
                @for line in record.reason.iter().flat_map(|why| why.lines()).skip(1) { p { (line) } }
                p .quiet { "Ran on host " (record.host) " from " (absolute_time(record.began)) " to " (absolute_time(record.ended)) }
                (recorded_command(&record.command))
            } },
        ]
    };
    table("Job runs, newest first", &head, records.iter().map(row).collect())
}

fn outcome(outcome: Outcome) -> Markup {
    let class = match outcome {
        Outcome::Done => "well",
        Outcome::Failed | Outcome::Refused => "bad",
        Outcome::Away | Outcome::Interrupted => "warn",
    };
    html! { span .state .(class) { (outcome.label()) } }
}

pub(in super::super) fn drills(server: &Server, request: &ApiRequest) -> Result<Page, Reply> {
    let mut request = request.clone();
    request.fields.insert(0, ("job".to_owned(), DRILL_JOB_PREFIX.to_owned()));
    let view = server.query_records(&request, PAGE_SIZE)?;
    let name = request.cluster.clone().unwrap_or_default();
    let jobs = api::job_views(server, &request)?;
    let destinations = api::cluster_view(server, &request)?.destinations;
    let drill_now = server.suggest(&request, |commands| {
        destinations.iter().find_map(|it| match it.is_archive {
            true => commands.on_archive("drill", &it.name),
            false => commands.drill_snapshot(it),
        })
    })?;
    let html = html! {
        section {
            h1 { "Drills" }
            p { "A drill is a test restore. It restores the newest restore point and a random one \
                 into a temporary etcd, and checks that the data is complete." }
            @if view.records.is_empty() {
                p { strong { "No agent has run a drill in the last 31 days." } " Only a drill verifies that a backup \
                                                                        can really be restored. To run one now, \
                                                                        use this command on the agent's host:" }
                @if let Some(drill_now) = &drill_now { (command(drill_now)) }
                (drill_schedule(&jobs))
            }
            @for record in &view.records { (drill(record)) }
        }
    };
    let parts = vec![Part { id: "drills", html }];
    Ok(Page { title: format!("Drills of {name}"), tab: Some("/drills"), parts })
}

/// Says that drills are scheduled, or how to schedule them.
fn drill_schedule(jobs: &[api::JobView]) -> Markup {
    let is_scheduled = jobs.iter().any(|job| job.name.starts_with(DRILL_JOB_PREFIX));
    html! {
        @if is_scheduled {
            p { "Drills are scheduled. The Overview page shows the next run." }
        } @else {
            p { "To schedule drills, add " code { "drill: {}" } " to the archive in the configuration." }
        }
    }
}

fn drill(record: &Record) -> Markup {
    html! {
        article .drill {
            h2 { (absolute_time(record.began)) " " (outcome(record.outcome)) }
            @if let Some(why) = &record.reason { p .wrong { (why) } }
            @for report in record.drills() { (drill_report(&report)) }
            @if !record.command.is_empty() { details { summary { "Command" } (recorded_command(&record.command)) } }
        }
    }
}

fn drill_report(report: &DrillOutput) -> Markup {
    let seconds = |seconds: f64| format!("{seconds:.1} s");
    html! {
        dl .facts {
            div { dt { "Revision" } dd { (crate::text::group_digits(report.revision)) } }
            div { dt { "Result" } dd { (report.verdict) " (level: " (report.level) ")" } }
            div { dt { "HashKV" } dd { (report.hash) } }
            div { dt { "Restore time" } dd { (seconds(report.restore_seconds)) } }
            div { dt { "Total duration" } dd { (seconds(report.seconds)) } }
            @for probe in &report.probes {
                div {
                    dt { code { (probe.prefix) } }
                    dd { (probe.keys) " keys" }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn advice_with_job(name: &str) -> String {
        let job = api::JobView {
            name: name.to_owned(),
            running: None,
            next: None,
            succeeded: None,
            outcome: None,
            reason: None,
        };
        drill_schedule(&[job]).into_string()
    }

    #[test]
    fn a_drill_is_advised_only_if_none_is_scheduled() {
        assert!(advice_with_job("prune-main").contains("To schedule drills"));
        let text = advice_with_job("drill-main");
        assert!(text.contains("Drills are scheduled") && !text.contains("drill: {}"), "{text}");
    }
}
