//! JSON API handlers. The dashboard pages are built from the same views.

use super::Server;
use super::member::Member;
use super::request::ApiRequest;
use super::response::Reply;
use super::restore_commands::{ClusterCommands, Command};
use super::selection::Selection;
use crate::jobs::records::{self, Outcome, Record};
use crate::monitor::overview::{self, ClusterView, Standing};
use crate::state::alert::Alarm;
use crate::state::gaps::GapReason;
use crate::state::restore_points::{ArchivePoints, GapPeriod, Restorable, Span, Stored};
use crate::state::usage::DailyUsage;
use crate::state::{ClusterState, JobState};
use crate::supervisor::JobRequest;
use crate::text::command_line;
use jiff::{SignedDuration, Timestamp};
use rekindle_config::Archive;
use rekindle_protocol::health::Next;
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::BTreeMap;

/// Default number of base backups in a response.
const BASES_DEFAULT: usize = 1000;
pub(super) const BASES_MAX: usize = 50_000;
/// Default number of job runs in a response.
const RECORDS_DEFAULT: usize = 200;
pub(super) const RECORDS_MAX: usize = 5000;

/// Margin by which an archive's newest restore point must be ahead of that of an archive listed
/// earlier, for the archive to become the default.
const ARCHIVE_LEAD_MIN: SignedDuration = SignedDuration::from_secs(60);

type ApiResult = Result<Reply, Reply>;

/// Status of the agent, with the number of clusters in each state.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct Status {
    /// Rekindle version of the agent.
    pub version: &'static str,
    /// Name of the agent's host.
    pub host: String,
    /// Start time of the agent.
    pub began: Timestamp,
    /// Number of clusters in each state.
    pub clusters: BTreeMap<Standing, usize>,
    /// All alerts that are firing.
    pub alarms: Vec<Alarm>,
}

/// Restore points of one archive.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct PointsView {
    /// Name of the archive in the configuration.
    pub archive: String,
    /// Path or URL of the archive.
    pub place: String,
    /// Time when the agent last listed the archive. The response also includes changes that were
    /// backed up after that time.
    pub listed: Timestamp,
    /// The end of the listed backups. The route `moment` returns the point that a restore selects.
    pub newest: Option<Restorable>,
    /// Time ranges in which the cluster can be restored to any second.
    pub spans: Vec<Span>,
    /// Revisions that cannot be restored, as `rekindle archive list` shows them.
    pub gaps: Vec<Gap>,
    /// Base backups in the requested time range, oldest first.
    pub bases: Vec<BaseView>,
    /// Whether older base backups in the requested time range were omitted because of `limit`.
    pub more: bool,
}

/// A range of revisions that neither the change log nor a base backup contains.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Gap {
    /// Last restorable time before the gap.
    pub from: Timestamp,
    /// First restorable time after the gap.
    pub to: Timestamp,
    /// First missing revision.
    pub first: i64,
    /// Last missing revision.
    pub last: i64,
    /// Why the change log is missing.
    pub reason: GapReason,
}

/// A base backup.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct BaseView {
    /// Time of the cluster state in the base backup.
    pub at: Timestamp,
    /// Revision of the base backup.
    pub revision: i64,
    /// Size of the key versions in the base backup, in bytes before compression.
    pub size: u64,
    /// Bytes that the base backup added to the archive.
    pub new_bytes: u64,
    /// Whether keys were removed from the base backup by `rekindle archive forget`.
    pub erased: bool,
}

/// The restore point for a requested time, and the commands that restore it.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct MomentView {
    /// The restore point that would be restored.
    pub restorable: Restorable,
    /// The text after the `@` that selects exactly this restore point.
    pub point: String,
    /// The warnings of a restore from this point, and any failure of the storage.
    pub warnings: Vec<String>,
    /// Commands that use this restore point.
    pub commands: Vec<Command>,
}

/// Health of a cluster's members.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct MembersView {
    /// Time of the last health check.
    pub at: Option<Timestamp>,
    /// Error message, if the health check could not run.
    pub failure: Option<String>,
    /// Health of each member.
    pub members: Vec<Member>,
    /// Time and result of the last comparison of the members' HashKV values.
    pub compared: Option<(Timestamp, String)>,
    /// Recommended action, if one is needed.
    pub next: Option<Next>,
}

/// Status of a scheduled job.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct JobView {
    /// Name of the job.
    pub name: String,
    /// Start time of the current run, if the job is running.
    pub running: Option<Timestamp>,
    /// Time of the next scheduled run.
    pub next: Option<Timestamp>,
    /// Time of the last successful run.
    pub succeeded: Option<Timestamp>,
    /// Result of the last run.
    pub outcome: Option<Outcome>,
    /// Error message of the last run, if it did not succeed.
    pub reason: Option<String>,
}

/// A page of the job history.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct RecordsView {
    /// Job runs, newest first.
    pub records: Vec<Record>,
    /// Whether older job runs also match the request.
    pub more: bool,
}

/// Storage usage of one archive.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct StorageView {
    /// Name of the archive in the configuration.
    pub archive: String,
    /// Path or URL of the archive.
    pub place: String,
    /// Stored bytes, by object type.
    pub stored: Stored,
    /// Size of the newest base backup, in bytes before compression.
    pub size: u64,
    /// Average growth of the change log, in bytes per hour before compression. Counts what this
    /// agent has written since its capture process started.
    pub log_bytes_per_hour: Option<u64>,
    /// Storage usage and base backups per day, oldest first.
    pub days: Vec<Day>,
}

/// Storage usage of an archive on one day.
#[derive(Debug, Default, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct Day {
    /// The date in UTC, as YYYY-MM-DD.
    pub day: String,
    /// Number of base backups created on the day.
    pub bases: usize,
    /// Bytes that the day's base backups added to the archive.
    pub new_bytes: u64,
    /// Size of the day's last base backup, in bytes before compression.
    pub size: u64,
    /// Stored bytes at the end of the day. Null if this agent did not list the archive on that day.
    pub stored: Option<u64>,
    /// Estimated stored bytes that no restore point uses any more. Null if unknown.
    pub dead: Option<u64>,
}

impl Server {
    /// Calls `access` with the state of the cluster in the request path, or returns 404.
    pub(super) fn with_cluster<T>(
        &self,
        req: &ApiRequest,
        access: impl FnOnce(&str, &ClusterState) -> T,
    ) -> Result<T, Reply> {
        let name = req.cluster.as_deref().unwrap_or_default();
        let agent_state = self.shared.lock();
        agent_state.clusters.get(name).map(|state| access(name, state)).ok_or_else(|| {
            Reply::error(
                404,
                format!("cluster {name} not found"),
                "see /api/v1/clusters for the list of clusters",
            )
        })
    }

    /// Builds commands for the cluster in the request path. Returns `None` if the agent has not
    /// started working on the cluster.
    pub(super) fn suggest<T>(
        &self,
        req: &ApiRequest,
        build: impl FnOnce(ClusterCommands<'_>) -> Option<T>,
    ) -> Result<Option<T>, Reply> {
        self.with_cluster(req, |_, state| ClusterCommands::new(self, state).and_then(build))
    }

    /// Returns the requested archive with its listing time and restore points. Defaults to the
    /// archive with the newest restore point.
    pub(super) fn select_archive(
        &self,
        req: &ApiRequest,
    ) -> Result<(Archive, Timestamp, ArchivePoints), Reply> {
        let found = self.with_cluster(req, |_, state| {
            let archives = state.cluster.iter().flat_map(|cluster| &cluster.archives);
            let named = req.field("archive");
            let wanted = archives.filter(|archive| named.is_none_or(|name| archive.name == name));
            let points = wanted.map(|archive| match state.restore_points(&archive.place) {
                Some((listed, points)) => Ok((archive.clone(), listed, points)),
                None => {
                    let holding = state.listings.get(&archive.place);
                    let why =
                        holding.and_then(|it| it.failure.as_ref()).map(|(_, why)| why.clone());
                    Err(why.unwrap_or_else(|| {
                        "the agent has not finished reading the list of backups yet".to_owned()
                    }))
                }
            });
            let newest = |it: &Result<(_, _, ArchivePoints), _>| {
                it.as_ref().ok().and_then(|(_, _, points)| points.newest()).map(|it| it.at)
            };
            // Archives always differ slightly, so prefer the first one unless another is clearly
            // newer.
            let is_ahead = |next: Option<Timestamp>, one| match (next, one) {
                (Some(next), Some(one)) => next.duration_since(one) > ARCHIVE_LEAD_MIN,
                (next, one) => next > one,
            };
            points.reduce(
                |one, next| {
                    if is_ahead(newest(&next), newest(&one)) { next } else { one }
                },
            )
        })?;
        match found {
            Some(Ok(found)) => Ok(found),
            Some(Err(why)) => Err(Reply::error(
                503,
                format!("cannot list the archive: {why}"),
                "fix the reported error, if any; the agent retries automatically",
            )),
            None => Err(Reply::error(
                404,
                "archive not found",
                "see the cluster's overview page for its archives",
            )),
        }
    }

    /// Returns the locally known job runs that match the request. `default_limit` applies if the
    /// request sets no limit.
    pub(super) fn query_records(
        &self,
        req: &ApiRequest,
        default_limit: usize,
    ) -> Result<RecordsView, Reply> {
        let name = self.with_cluster(req, |name, _| name.to_owned())?;
        let outcome = |text: &str| {
            serde_json::from_value::<Outcome>(serde_json::Value::String(text.to_owned())).ok()
        };
        let wanted = records::RecordFilter {
            job: req.field("job").map(str::to_owned),
            outcome: req.parse_field(
                "outcome",
                outcome,
                "one of done, failed, refused, away or interrupted",
            )?,
            from: req.time("from")?.unwrap_or_else(|| {
                let month = SignedDuration::from_hours(31 * 24);
                req.now.checked_sub(month).unwrap_or(Timestamp::UNIX_EPOCH)
            }),
            to: req.time("to")?.unwrap_or(req.now),
            limit: req.number("limit", RECORDS_MAX)?.unwrap_or(default_limit),
        };
        let directory = self.settings.state.join("clusters").join(&name);
        let found = records::query_merged(&directory, &name, &wanted);
        let (records, more) = found.map_err(|fault| {
            Reply::error(
                503,
                format!("cannot read the job runs: {fault}"),
                "check the agent's state directory and its disk",
            )
        })?;
        Ok(RecordsView { records, more })
    }
}

pub(super) fn status(server: &Server, req: &ApiRequest) -> ApiResult {
    let mut clusters = BTreeMap::new();
    for view in server.clusters(req) {
        *clusters.entry(view.standing).or_default() += 1;
    }
    let began = server.shared.lock().started_at;
    Ok(Reply::json(&Status {
        version: env!("CARGO_PKG_VERSION"),
        host: server.settings.host.clone(),
        began,
        clusters,
        alarms: server.alerts(),
    }))
}

pub(super) fn clusters(server: &Server, req: &ApiRequest) -> ApiResult {
    Ok(Reply::json(&server.clusters(req)))
}

/// Returns the summary of the cluster in the request path.
pub(super) fn cluster_view(server: &Server, req: &ApiRequest) -> Result<ClusterView, Reply> {
    server.with_cluster(req, |_, _| ())?;
    let agent_state = server.shared.lock();
    let name = req.cluster.as_deref().unwrap_or_default();
    let state = agent_state.clusters.get(name).ok_or_else(Reply::internal_error)?;
    Ok(overview::view(name, state, &agent_state, req.now))
}

pub(super) fn cluster(server: &Server, req: &ApiRequest) -> ApiResult {
    cluster_view(server, req).map(|view| Reply::json(&view))
}

pub(super) fn points(server: &Server, req: &ApiRequest) -> ApiResult {
    let (archive, listed, points) = server.select_archive(req)?;
    let from = req.time("from")?.unwrap_or(Timestamp::MIN);
    let to = req.time("to")?.unwrap_or(Timestamp::MAX);
    let limit = req.number("limit", BASES_MAX)?.unwrap_or(BASES_DEFAULT);
    let within = points.bases_within(from, to);
    let shown = within.get(within.len().saturating_sub(limit)..).unwrap_or_default();
    let base = |it: &crate::state::restore_points::BasePoint| BaseView {
        at: it.at,
        revision: it.revision,
        size: it.size,
        new_bytes: it.new_bytes,
        erased: it.erased,
    };
    let gap = |&GapPeriod { from, to, first, last }: &GapPeriod| Gap {
        from,
        to,
        first,
        last,
        reason: GapReason::of(&archive, to, req.now),
    };
    let is_within = |span: &&Span| span.to >= from && span.from <= to;
    Ok(Reply::json(&PointsView {
        newest: points.newest(),
        spans: points.spans.iter().filter(is_within).copied().collect(),
        gaps: points.gaps.iter().map(gap).collect(),
        bases: shown.iter().map(base).collect(),
        more: shown.len() < within.len(),
        archive: archive.name,
        place: archive.place,
        listed,
    }))
}

pub(super) fn moment(server: &Server, req: &ApiRequest) -> ApiResult {
    let selection = Selection::of(server, req)?;
    let resolved = selection.resolve(server, req)?;
    let (_, _, points) = server.select_archive(req)?;
    // Without the private key, the listing bounds what the resolver cannot determine.
    let listed = points.at(req.time("at")?.unwrap_or(Timestamp::MAX));
    let restorable = Restorable {
        at: resolved.time.or(listed.map(|listed| listed.at)).unwrap_or_default(),
        revision: resolved.revision.or(listed.map(|listed| listed.revision)).unwrap_or_default(),
        revision_max: resolved
            .revision
            .or(listed.map(|listed| listed.revision_max))
            .unwrap_or_default(),
        continuous: listed.is_some_and(|listed| listed.continuous),
    };
    let commands = selection.commands(server, req, &resolved)?;
    let warnings = selection.storage_failure.into_iter().chain(resolved.warnings).collect();
    Ok(Reply::json(&MomentView { restorable, point: resolved.point, warnings, commands }))
}

pub(super) fn members_view(server: &Server, req: &ApiRequest) -> Result<MembersView, Reply> {
    server.with_cluster(req, |_, state| MembersView {
        at: state.health.checked_at,
        failure: state.health.failure.as_ref().map(|(_, why)| why.clone()),
        members: Member::all_of(&state.health.report),
        compared: state.capture.as_ref().and_then(|capture| capture.last_hash_check.clone()),
        next: state.health.needed_action.as_ref().map(|(_, next)| next.clone()),
    })
}

pub(super) fn members(server: &Server, req: &ApiRequest) -> ApiResult {
    members_view(server, req).map(|view| Reply::json(&view))
}

pub(super) fn job_views(server: &Server, req: &ApiRequest) -> Result<Vec<JobView>, Reply> {
    let view = |(name, job): (&String, &JobState)| {
        let last = job.last_run.as_ref();
        JobView {
            name: name.clone(),
            running: job.running_since,
            next: job.next_run.filter(|next| *next < Timestamp::MAX),
            succeeded: job.last_success,
            outcome: last.map(|last| last.outcome),
            reason: last.and_then(|last| last.reason.clone()),
        }
    };
    server.with_cluster(req, |_, state| state.jobs.iter().map(view).collect())
}

pub(super) fn jobs(server: &Server, req: &ApiRequest) -> ApiResult {
    job_views(server, req).map(|view| Reply::json(&view))
}

/// Name prefixes of the jobs that can be run on demand. Jobs that delete data are excluded.
const ON_DEMAND_JOBS: [&str; 4] = ["base", "snapshot-", "verify-", "drill-"];

/// Whether a job can be run on demand.
pub(super) fn is_on_demand(job: &str) -> bool {
    ON_DEMAND_JOBS.iter().any(|begin| job.starts_with(begin))
}

/// An accepted request to run a job now.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct RunView {
    /// Name of the job.
    pub job: String,
    /// Time of the request. The resulting job run has this time as its `slot`.
    pub asked: Timestamp,
}

/// Queues a job. The agent starts it within a second, or after the job that is currently running.
pub(super) fn run_now(server: &Server, req: &ApiRequest) -> Result<RunView, Reply> {
    let job = req.field("job").unwrap_or_default().to_owned();
    let found = server.with_cluster(req, |name, state| {
        state.jobs.get(&job).map(|job| (name.to_owned(), job.running_since.is_some()))
    })?;
    let Some((name, runs)) = found.filter(|_| is_on_demand(&job)) else {
        let remedy = "choose a base backup, snapshot, verification or drill job from the cluster's list of \
             jobs";
        return Err(Reply::error(404, "the job does not exist or cannot be run on demand", remedy));
    };
    if runs {
        return Err(Reply::error(
            409,
            "the job is already running",
            "wait for the job to finish, then check its result on the Job runs page",
        ));
    }
    let request =
        JobRequest { asked: records::now(), job: Some(job.clone()), ..JobRequest::default() };
    let state = server.settings.state.join("clusters").join(name);
    request.submit(&state).map_err(|error| {
        Reply::error(
            503,
            format!("cannot queue the job: {error}"),
            "check the agent's state directory and its disk",
        )
    })?;
    Ok(RunView { job, asked: request.asked })
}

pub(super) fn run(server: &Server, req: &ApiRequest) -> ApiResult {
    run_now(server, req).map(|view| Reply::json(&view).with_status(202))
}

pub(super) fn records(server: &Server, req: &ApiRequest) -> ApiResult {
    server.query_records(req, RECORDS_DEFAULT).map(|view| Reply::json(&view))
}

pub(super) fn drills(server: &Server, req: &ApiRequest) -> ApiResult {
    let mut req = req.clone();
    req.fields.insert(0, ("job".to_owned(), "drill-".to_owned()));
    records(server, &req)
}

/// Returns the job history as CSV. Cells are escaped so that spreadsheets do not evaluate them as
/// formulas.
pub(super) fn records_csv(server: &Server, req: &ApiRequest) -> ApiResult {
    let view = server.query_records(req, RECORDS_MAX)?;
    let mut out =
        "due,began,ended,job,outcome,made,bytes,host,attempt,reason,command\r\n".to_owned();
    for record in &view.records {
        let bytes = record.bytes().map(|bytes| bytes.to_string());
        let cells = [
            record.slot.to_string(),
            record.began.to_string(),
            record.ended.to_string(),
            record.job.clone(),
            record.outcome.name().to_owned(),
            record.summary().unwrap_or_default(),
            bytes.unwrap_or_default(),
            record.host.clone(),
            record.attempt.to_string(),
            record.reason.clone().unwrap_or_default(),
            command_line(&record.command),
        ];
        out += &cells.map(|cell| escape_csv(&cell)).join(",");
        out += "\r\n";
    }
    let name = req.cluster.as_deref().unwrap_or_default();
    let file = format!("attachment; filename=\"{name}-records.csv\"");
    let reply = Reply::bytes("text/csv; charset=utf-8", out);
    Ok(reply.with_header(axum::http::header::CONTENT_DISPOSITION, file))
}

fn escape_csv(cell: &str) -> String {
    let guarded = if cell.starts_with(['=', '+', '-', '@', '\t', '\r']) { "'" } else { "" };
    match cell.contains([',', '"', '\n', '\r']) || !guarded.is_empty() {
        true => format!("\"{guarded}{}\"", cell.replace('"', "\"\"")),
        false => cell.to_owned(),
    }
}

pub(super) fn storage_views(server: &Server, req: &ApiRequest) -> Result<Vec<StorageView>, Reply> {
    server.with_cluster(req, |_, state| {
        let archives = state.cluster.iter().flat_map(|cluster| &cluster.archives);
        let view = |archive: &Archive| {
            let (_, points) = state.restore_points(&archive.place)?;
            let line = state.archives.get(&archive.place).map(|it| it.status.record_bytes);
            let since = state.capture.as_ref().map(|capture| capture.since);
            let hours = since.map(|since| req.now.duration_since(since).as_secs_f64() / 3600.0);
            let rate = line.zip(hours.filter(|hours| *hours > 0.01));
            Some(StorageView {
                archive: archive.name.clone(),
                place: archive.place.clone(),
                stored: points.stored,
                size: points.bases.last().map_or(0, |base| base.size),
                log_bytes_per_hour: rate.map(|(bytes, hours)| (bytes as f64 / hours) as u64),
                days: days(&points, &state.listings.get(&archive.place)?.daily_usage),
            })
        };
        archives.filter_map(view).collect()
    })
}

fn days(points: &ArchivePoints, usage: &DailyUsage) -> Vec<Day> {
    let mut days: BTreeMap<String, Day> = BTreeMap::new();
    let day_of = |at: Timestamp| at.as_second().div_euclid(86_400);
    for of_day in points.bases.chunk_by(|one, next| day_of(one.at) == day_of(next.at)) {
        let Some(last) = of_day.last() else { continue };
        let day = days.entry(last.at.strftime("%Y-%m-%d").to_string()).or_default();
        day.bases = of_day.len();
        day.new_bytes = of_day.iter().map(|base| base.new_bytes).fold(0, u64::saturating_add);
        day.size = last.size;
    }
    for (name, found) in usage {
        let day = days.entry(name.clone()).or_default();
        (day.stored, day.dead, day.size) = (Some(found.stored), found.dead, found.size);
    }
    days.into_iter().map(|(name, day)| Day { day: name, ..day }).collect()
}

pub(super) fn storage(server: &Server, req: &ApiRequest) -> ApiResult {
    storage_views(server, req).map(|view| Reply::json(&view))
}

pub(super) fn metrics(server: &Server, req: &ApiRequest) -> ApiResult {
    let page = {
        let agent_state = server.shared.lock();
        crate::monitor::metrics::render(&agent_state, &agent_state.alerts, req.now)
    };
    // Content type of the Prometheus text format.
    Ok(Reply::bytes("text/plain; version=0.0.4; charset=utf-8", page))
}

pub(super) fn healthz(_: &Server, _: &ApiRequest) -> ApiResult {
    Ok(Reply::bytes("text/plain; charset=utf-8", "ok\n"))
}

pub(super) fn description(_: &Server, _: &ApiRequest) -> ApiResult {
    Ok(Reply::json(&super::openapi::description()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn csv_cells_escape_formulas() {
        assert_eq!(escape_csv("plain text"), "plain text");
        assert_eq!(escape_csv("a \"b\", c"), "\"a \"\"b\"\", c\"");
        assert_eq!(escape_csv("=cmd()"), "\"'=cmd()\"");
    }
}
