//! The agent's metrics, in the Prometheus text format.

use super::overview::{How, proofs};
use crate::jobs::records::Outcome;
use crate::jobs::records::Record;
use crate::state::alert::Alarm;
use crate::state::health::Health;
use crate::state::{AgentState, ClusterState, JobState};
use jiff::Timestamp;
use rekindle_protocol::host_files::Certificate;
use std::collections::BTreeMap;
use std::fmt::Write;

/// Name, type and help text of every metric.
pub(crate) const METRICS: &[(&str, &str, &str)] = &[
    (
        "rekindle_agent_start_time_seconds",
        "gauge",
        "Start time of the agent, in seconds since the Unix epoch.",
    ),
    (
        "rekindle_config_good",
        "gauge",
        "1 if the configuration file is valid, 0 if the agent rejected a changed configuration.",
    ),
    ("rekindle_alarm", "gauge", "1 for each agent alert that is firing."),
    (
        "rekindle_notification_failures_total",
        "counter",
        "Number of failed attempts to deliver an alert or a heartbeat, by receiver.",
    ),
    ("rekindle_cluster_paused", "gauge", "1 while the cluster's scheduled jobs are paused."),
    (
        "rekindle_capture_running",
        "gauge",
        "1 while the continuous backup (capture) process is running.",
    ),
    (
        "rekindle_capture_starts_total",
        "counter",
        "Number of times the continuous backup (capture) process was started.",
    ),
    (
        "rekindle_head_revision",
        "gauge",
        "Latest revision that continuous backup has received from the cluster.",
    ),
    (
        "rekindle_behind_revisions",
        "gauge",
        "Number of the cluster's revisions that continuous backup has not received yet.",
    ),
    (
        "rekindle_histories_begun_total",
        "counter",
        "Number of new timelines started because the cluster was restored or replaced.",
    ),
    (
        "rekindle_heard_time_seconds",
        "gauge",
        "Time when continuous backup last had a response from the cluster, in seconds since the \
         Unix epoch.",
    ),
    (
        "rekindle_archive_revision",
        "gauge",
        "Latest revision that is durably stored in the archive.",
    ),
    (
        "rekindle_archive_lag_seconds",
        "gauge",
        "Seconds since the archive last contained all of the cluster's changes. A disaster now \
         would lose the changes of this period.",
    ),
    (
        "rekindle_archive_standing_by",
        "gauge",
        "1 while this agent is on standby because another host writes to the archive.",
    ),
    (
        "rekindle_archive_record_bytes_total",
        "counter",
        "Bytes that the current capture process has written to the archive's change log, before \
         compression.",
    ),
    (
        "rekindle_archive_stored_bytes_total",
        "counter",
        "Bytes that the current capture process has written to the archive's change log, as \
         stored after compression.",
    ),
    (
        "rekindle_archive_gap_revisions_total",
        "counter",
        "Number of revisions that are missing from the archive's change log and cannot be \
         restored.",
    ),
    ("rekindle_base_revision", "gauge", "Revision of the newest base backup."),
    (
        "rekindle_base_time_seconds",
        "gauge",
        "Time of the cluster state in the newest base backup, in seconds since the Unix epoch.",
    ),
    (
        "rekindle_base_proven_revision",
        "gauge",
        "Latest revision at which the archive was verified to match a snapshot of the cluster.",
    ),
    (
        "rekindle_archive_verified_time_seconds",
        "gauge",
        "Time when a verification or drill last read a backup in the archive and found it intact, \
         in seconds since the Unix epoch. Includes those of `rekindle init` and of administrators.",
    ),
    ("rekindle_bases_total", "counter", "Number of base backups attempted, by result."),
    ("rekindle_job_runs_total", "counter", "Number of runs of the job on this agent, by result."),
    ("rekindle_job_running", "gauge", "1 while the job is running."),
    (
        "rekindle_job_success_time_seconds",
        "gauge",
        "Time of the job's last success on any agent that shares the job, in seconds since the Unix \
         epoch.",
    ),
    (
        "rekindle_job_next_time_seconds",
        "gauge",
        "Time of the job's next scheduled run, in seconds since the Unix epoch.",
    ),
    (
        "rekindle_job_period_seconds",
        "gauge",
        "Interval between the job's scheduled runs, in seconds.",
    ),
    ("rekindle_job_duration_seconds", "gauge", "Duration of the job's last run, in seconds."),
    ("rekindle_job_bytes", "gauge", "Bytes written by the job's last run."),
    (
        "rekindle_restore_seconds",
        "gauge",
        "Duration of the last drill's restore, in seconds. Measured until etcd responded or, in a \
         drill without etcd, until the data was verified.",
    ),
    (
        "rekindle_archive_forks",
        "gauge",
        "Number of revision ranges for which the change log has conflicting data, as found by the \
         archive's last verification.",
    ),
    (
        "rekindle_check_time_seconds",
        "gauge",
        "Time of the last health check of the members, in seconds since the Unix epoch.",
    ),
    ("rekindle_voting_members", "gauge", "Number of voting members in the cluster."),
    (
        "rekindle_serving_members",
        "gauge",
        "Number of voting members that answered a linearizable read in the last health check.",
    ),
    ("rekindle_quorum_members", "gauge", "Number of voting members required for a quorum."),
    (
        "rekindle_member_serves",
        "gauge",
        "1 if the member answered a linearizable read in the last health check.",
    ),
    (
        "rekindle_member_read_seconds",
        "gauge",
        "Duration of the linearizable read from the member in the last health check, in seconds.",
    ),
    ("rekindle_member_revision", "gauge", "Current revision of the member."),
    (
        "rekindle_member_unapplied_entries",
        "gauge",
        "Number of raft log entries that the member has not yet applied to its database.",
    ),
    ("rekindle_member_db_bytes", "gauge", "Size of the member's database file, in bytes."),
    ("rekindle_member_db_in_use_bytes", "gauge", "Bytes in use in the member's database file."),
    (
        "rekindle_member_db_quota_bytes",
        "gauge",
        "Database quota of the member, in bytes. Reported by etcd 3.6 and later.",
    ),
    (
        "rekindle_member_clock_ahead_seconds",
        "gauge",
        "Seconds by which the member's clock is ahead of the agent's clock.",
    ),
    (
        "rekindle_member_certificate_expiry_time_seconds",
        "gauge",
        "Expiry time of the member's server certificate, in seconds since the Unix epoch.",
    ),
    (
        "rekindle_certificate_expiry_time_seconds",
        "gauge",
        "Earliest expiry time of the certificates in a backed-up host file, in seconds since the \
         Unix epoch.",
    ),
];

/// Renders all metrics for the `/metrics` endpoint.
#[must_use]
pub fn render(agent_state: &AgentState, alarms: &[Alarm], now: Timestamp) -> String {
    let mut samples = Samples::default();
    samples.add("rekindle_agent_start_time_seconds", &[], seconds(agent_state.started_at));
    samples.add("rekindle_config_good", &[], flag(agent_state.config_error.is_none()));
    for (receiver, count) in &agent_state.delivery_failures {
        let labels = [("receiver", &**receiver)];
        samples.add("rekindle_notification_failures_total", &labels, *count as f64);
    }
    for alarm in alarms {
        let labels = [
            ("name", alarm.name),
            ("severity", alarm.severity.name()),
            ("cluster", &*alarm.cluster),
            ("subject", &*alarm.subject),
        ];
        samples.add("rekindle_alarm", &labels, 1.0);
    }
    for (name, state) in &agent_state.clusters {
        let cluster = ("cluster", &**name);
        samples.add("rekindle_cluster_paused", &[cluster], flag(state.paused.is_some()));
        if let Some(capture) = &state.capture {
            let one = [cluster];
            samples.add("rekindle_capture_running", &one, flag(capture.is_running));
            samples.add("rekindle_capture_starts_total", &one, capture.starts as f64);
            samples.add_if("rekindle_head_revision", &one, capture.head.map(|it| it as f64));
            samples.add("rekindle_behind_revisions", &one, capture.lag_revisions as f64);
            let histories = capture.timeline_changes as f64;
            samples.add("rekindle_histories_begun_total", &one, histories);
            samples.add_if("rekindle_heard_time_seconds", &one, capture.last_contact.map(seconds));
            for (place, archive) in &state.archives {
                let two = [cluster, ("archive", &**place)];
                let line = &archive.status;
                let lag = archive.lag(capture.first_started_at, now).as_secs_f64();
                let number = |it: Option<i64>| it.map(|it| it as f64);
                samples.add_if("rekindle_archive_revision", &two, number(line.written));
                samples.add("rekindle_archive_lag_seconds", &two, lag);
                samples.add("rekindle_archive_standing_by", &two, flag(line.stands_by));
                let (records, stored) = (line.record_bytes as f64, line.stored_bytes as f64);
                samples.add("rekindle_archive_record_bytes_total", &two, records);
                samples.add("rekindle_archive_stored_bytes_total", &two, stored);
                let gap = archive.gap_revisions as f64;
                samples.add("rekindle_archive_gap_revisions_total", &two, gap);
                // On a standby, only the listing shows the writer's base backups.
                let listing = state.listings.get(place).filter(|_| line.stands_by);
                let listed = listing.and_then(|it| it.points.as_ref()?.1.bases.last());
                let base = listed.map(|it| (it.at, it.revision)).max(line.base_time.zip(line.base));
                samples.add_if(
                    "rekindle_base_revision",
                    &two,
                    number(base.map(|(_, revision)| revision)),
                );
                samples.add_if("rekindle_base_time_seconds", &two, base.map(|(at, _)| seconds(at)));
                samples.add_if("rekindle_base_proven_revision", &two, number(line.proven));
                for (result, count) in [("done", archive.bases), ("failed", archive.bases_failed)] {
                    let three = [two[0], two[1], ("result", result)];
                    samples.add("rekindle_bases_total", &three, count as f64);
                }
            }
        }
        add_verification_samples(&mut samples, cluster, state);
        add_health_samples(&mut samples, cluster, &state.health);
        for (job, state) in &state.jobs {
            add_job_samples(&mut samples, [cluster, ("job_name", &**job)], state);
        }
    }
    samples.render()
}

fn add_verification_samples(samples: &mut Samples, cluster: (&str, &str), state: &ClusterState) {
    let mut proofs = proofs(state);
    proofs.retain(|proof| matches!(proof.how, How::Drilled | How::Proven | How::Read));
    proofs.sort_by_key(|proof| proof.at);
    let newest: BTreeMap<_, _> = proofs.iter().map(|proof| (&*proof.place, proof.at)).collect();
    for (place, at) in newest {
        let two = [cluster, ("archive", place)];
        samples.add("rekindle_archive_verified_time_seconds", &two, seconds(at));
    }
}

fn add_health_samples(samples: &mut Samples, cluster: (&str, &str), health: &Health) {
    let Some(at) = health.checked_at else { return };
    let report = &health.report;
    samples.add("rekindle_check_time_seconds", &[cluster], seconds(at));
    samples.add("rekindle_voting_members", &[cluster], report.voters as f64);
    samples.add("rekindle_serving_members", &[cluster], report.serving as f64);
    samples.add("rekindle_quorum_members", &[cluster], report.quorum as f64);
    for member in report.members.iter().filter(|it| !it.name.is_empty() && !it.unchecked) {
        let two = [cluster, ("member", &*member.name)];
        let bytes = |bytes: Option<u64>| bytes.map(|bytes| bytes as f64);
        samples.add("rekindle_member_serves", &two, flag(member.serves));
        samples.add_if("rekindle_member_read_seconds", &two, member.read_seconds);
        samples.add_if("rekindle_member_revision", &two, member.revision.map(|it| it as f64));
        let lag = member.raft_index.zip(member.applied_index);
        let lag = lag.map(|(last, applied)| last.saturating_sub(applied));
        samples.add_if("rekindle_member_unapplied_entries", &two, bytes(lag));
        samples.add_if("rekindle_member_db_bytes", &two, bytes(member.db_size));
        samples.add_if("rekindle_member_db_in_use_bytes", &two, bytes(member.db_size_in_use));
        samples.add_if("rekindle_member_db_quota_bytes", &two, bytes(member.db_size_quota));
        samples.add_if("rekindle_member_clock_ahead_seconds", &two, member.clock_ahead_seconds);
        let expiry = member.certificate_expires.map(seconds);
        samples.add_if("rekindle_member_certificate_expiry_time_seconds", &two, expiry);
    }
}

fn add_job_samples(samples: &mut Samples, two: [(&str, &str); 2], state: &JobState) {
    let outcomes =
        [Outcome::Done, Outcome::Failed, Outcome::Refused, Outcome::Away, Outcome::Interrupted];
    for outcome in outcomes.map(Outcome::name) {
        let count = state.run_counts.get(outcome).copied().unwrap_or_default();
        let three = [two[0], two[1], ("result", outcome)];
        samples.add("rekindle_job_runs_total", &three, count as f64);
    }
    samples.add("rekindle_job_running", &two, flag(state.running_since.is_some()));
    let succeeded = state.last_success.map(seconds);
    samples.add_if("rekindle_job_success_time_seconds", &two, succeeded);
    samples.add_if("rekindle_job_next_time_seconds", &two, state.next_run.map(seconds));
    samples.add("rekindle_job_period_seconds", &two, state.period.as_secs_f64());
    let last = state.last_run.as_ref();
    let took = last.map(|it| it.ended.duration_since(it.began).as_secs_f64());
    samples.add_if("rekindle_job_duration_seconds", &two, took);
    let bytes = last.and_then(Record::bytes).map(|it| it as f64);
    samples.add_if("rekindle_job_bytes", &two, bytes);
    let drilled = last.and_then(|record| record.drills().next()).map(|drill| drill.seconds);
    samples.add_if("rekindle_restore_seconds", &two, drilled);
    let findings = last.and_then(Record::verification).map(|verification| verification.findings);
    let forks = findings.map(|all| all.iter().filter(|it| it.found == "FORKED").count() as f64);
    samples.add_if("rekindle_archive_forks", &two, forks);
    let mut expiry = BTreeMap::<_, Timestamp>::new();
    for Certificate { path, not_after, .. } in &state.certificates {
        let soonest = expiry.entry(path).or_insert(*not_after);
        *soonest = (*soonest).min(*not_after);
    }
    for (path, not_after) in expiry {
        let three = [two[0], two[1], ("path", &**path)];
        samples.add("rekindle_certificate_expiry_time_seconds", &three, seconds(not_after));
    }
}

fn flag(is_so: bool) -> f64 {
    f64::from(u8::from(is_so))
}

fn seconds(at: Timestamp) -> f64 {
    at.as_millisecond() as f64 / 1000.0
}

/// Rendered sample lines, grouped by metric name.
#[derive(Default)]
struct Samples(BTreeMap<&'static str, String>);

impl Samples {
    fn add(&mut self, metric: &'static str, labels: &[(&str, &str)], value: f64) {
        let text = self.0.entry(metric).or_default();
        text.push_str(metric);
        let labels: Vec<_> = labels
            .iter()
            .map(|(name, value)| format!("{name}=\"{}\"", escape_label(value)))
            .collect();
        if !labels.is_empty() {
            let _ = write!(text, "{{{}}}", labels.join(","));
        }
        let _ = writeln!(text, " {value}");
    }

    fn add_if(&mut self, metric: &'static str, labels: &[(&str, &str)], value: Option<f64>) {
        if let Some(value) = value {
            self.add(metric, labels, value);
        }
    }

    fn render(&self) -> String {
        let mut page = String::new();
        for (name, kind, help) in METRICS {
            if let Some(samples) = self.0.get(name) {
                let _ = write!(page, "# HELP {name} {help}\n# TYPE {name} {kind}\n{samples}");
            }
        }
        page
    }
}

/// Escapes a label value for the Prometheus text format.
fn escape_label(value: &str) -> String {
    value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n")
}

/// Renders [`METRICS`] as a Markdown table for the configuration reference.
#[must_use]
pub fn reference() -> String {
    let mut page = "\n## Metrics\n\n| Metric | Type | Description |\n|---|---|---|\n".to_owned();
    for (name, kind, help) in METRICS {
        let _ = writeln!(page, "| `{name}` | {kind} | {help} |");
    }
    page
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{ArchiveChecks, ArchiveState, CaptureState};
    use rekindle_protocol::capture::ArchiveLine;
    use rekindle_protocol::health::{HealthReport, MemberHealth};

    fn health(at: Timestamp) -> Health {
        let member = MemberHealth {
            name: "m1".to_owned(),
            version: None,
            serves: true,
            unchecked: false,
            read_seconds: Some(0.5),
            revision: Some(7),
            raft_index: Some(9),
            applied_index: Some(7),
            db_size: Some(5),
            db_size_in_use: Some(4),
            db_size_quota: Some(6),
            certificate_expires: Some(at),
            clock_ahead_seconds: Some(0.25),
            ..MemberHealth::default()
        };
        let report = HealthReport { members: vec![member], ..Default::default() };
        Health { report, checked_at: Some(at), ..Health::default() }
    }

    #[test]
    fn gaps_are_counted() {
        let (mut state, at) = (ClusterState::default(), Timestamp::UNIX_EPOCH);
        state.capture = Some(CaptureState::new(at));
        for (first, last) in [(5, 7), (20, 20)] {
            let (archive, text) = ("/a".to_owned(), String::new());
            state.apply_line(
                rekindle_protocol::capture::CaptureLine::Gap { archive, first, last, text },
                at,
            );
        }
        let mut agent_state = AgentState::new(at);
        agent_state.clusters.insert("a".to_owned(), state);
        let page = render(&agent_state, &[], at);
        assert!(page.contains("gap_revisions_total{cluster=\"a\",archive=\"/a\"} 4\n"), "{page}");
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    /// A cluster that has a value for every metric.
    fn busy_cluster() -> ClusterState {
        let capture =
            CaptureState { head: Some(7), last_contact: Some(at(9)), ..CaptureState::new(at(5)) };
        let mut state = ClusterState { capture: Some(capture), ..ClusterState::default() };
        let text = "another history".to_owned();
        state.apply_line(rekindle_protocol::capture::CaptureLine::AnotherHistory { text }, at(9));
        let line = ArchiveLine {
            written: Some(7),
            base: Some(6),
            base_time: Some(at(8)),
            proven: Some(6),
            ..ArchiveLine::default()
        };
        let archive = ArchiveState { status: line, ..ArchiveState::default() };
        let run = crate::jobs::records::JobRun {
            cluster: "a".to_owned(),
            job: "j".to_owned(),
            slot: at(6),
            attempt: 1,
        };
        let agent =
            crate::jobs::records::AgentIdentity { id: "1".to_owned(), host: "h".to_owned() };
        let job_with = |output| {
            let record = Record::new(&run, &agent, at(6), at(8), Outcome::Done);
            let mut job = JobState { next_run: Some(at(60)), ..JobState::default() };
            job.apply_record(Record { output: Some(output), ..record }, true);
            job
        };
        let snapshot = job_with(serde_json::json!({ "file": "/a.db", "fileSize": 12 }));
        let drill = job_with(serde_json::json!({ "booted": true, "seconds": 1.5 }));
        let mut job = job_with(serde_json::json!({
            "verdict": "FORKED",
            "findings": [{ "found": "FORKED" }, { "found": "ORPHAN" }, { "found": "FORKED" }],
        }));
        let (path, subject) = ("/etc/a".to_owned(), "CN=a".to_owned());
        job.certificates = vec![Certificate { path, subject, not_after: at(70) }];
        let health = health(at(9));
        let passed = [(rekindle_archive::ArchiveCheck::Read, at(9))].into();
        ClusterState {
            health,
            checks: [("/a".to_owned(), ArchiveChecks { passed, ..ArchiveChecks::default() })]
                .into(),
            archives: [("/a \"b\"".to_owned(), archive)].into(),
            jobs: [("j".to_owned(), job), ("s".to_owned(), snapshot), ("d".to_owned(), drill)]
                .into(),
            ..state
        }
    }

    #[test]
    fn every_metric_is_shown_with_its_help() {
        let mut agent_state = AgentState::new(at(5));
        agent_state.clusters.insert("a".to_owned(), busy_cluster());
        agent_state.delivery_failures.insert("webhooks[0]".to_owned(), 0);
        let alarm = Alarm {
            name: "Paused",
            severity: crate::state::alert::Severity::Warning,
            cluster: "a".to_owned(),
            subject: String::new(),
            summary: String::new(),
            remedy: String::new(),
            since: at(5),
            muted: false,
        };
        let page = render(&agent_state, &[alarm], at(10));
        for (name, kind, help) in METRICS {
            assert!(
                page.contains(&format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{name}")),
                "{name}"
            );
        }
        assert!(
            page.contains("rekindle_archive_revision{cluster=\"a\",archive=\"/a \\\"b\\\"\"} 7\n")
        );
        assert!(
            page.contains(
                "rekindle_job_runs_total{cluster=\"a\",job_name=\"j\",result=\"done\"} 1\n"
            )
        );
        let two = "cluster=\"a\",member=\"m1\"";
        assert!(page.contains(&format!("rekindle_member_unapplied_entries{{{two}}} 2\n")));
        assert!(page.contains(&format!("rekindle_member_serves{{{two}}} 1\n")));
        assert!(page.contains("rekindle_archive_forks{cluster=\"a\",job_name=\"j\"} 2\n"));
        assert!(page.contains("rekindle_histories_begun_total{cluster=\"a\"} 1\n"));
        assert!(page.contains("rekindle_job_duration_seconds{cluster=\"a\",job_name=\"j\"} 2\n"));
    }
}
