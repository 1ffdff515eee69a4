//! The agent's metrics, in the Prometheus text format.

use super::destinations::Backups;
use super::metric::{Metric, MetricDefinition};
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

/// Renders all metrics for the `/metrics` endpoint.
pub fn render(agent_state: &AgentState, alarms: &[Alarm], now: Timestamp) -> String {
    let mut samples = Samples::default();
    samples.add(Metric::AgentStartTimeSeconds, &[], seconds(agent_state.started_at));
    samples.add(Metric::ConfigGood, &[], flag(agent_state.config_error.is_none()));
    for (receiver, count) in &agent_state.delivery_failures {
        let labels = [("receiver", &**receiver)];
        samples.add(Metric::NotificationFailuresTotal, &labels, *count as f64);
    }
    for alarm in alarms {
        let cause = alarm.cause_label();
        let mut labels = vec![
            ("name", alarm.name.as_str()),
            ("severity", alarm.severity.name()),
            ("cluster", &*alarm.cluster),
            ("subject", &*alarm.subject),
        ];
        labels.extend(cause.as_deref().map(|cause| ("cause", cause)));
        samples.add(Metric::Alarm, &labels, 1.0);
    }
    for (name, state) in &agent_state.clusters {
        let cluster = ("cluster", &**name);
        samples.add(Metric::ClusterPaused, &[cluster], flag(state.paused.is_some()));
        let backups = Backups::of(state, agent_state, now);
        samples.add(Metric::Protected, &[cluster], flag(backups.protection.is_protected));
        if let Some(capture) = &state.capture {
            let one = [cluster];
            samples.add(Metric::CaptureRunning, &one, flag(capture.is_running));
            samples.add(Metric::CaptureStartsTotal, &one, capture.starts as f64);
            samples.add_if(Metric::HeadRevision, &one, capture.head.map(|it| it as f64));
            samples.add(Metric::BehindRevisions, &one, capture.lag_revisions as f64);
            let histories = capture.timeline_changes as f64;
            samples.add(Metric::HistoriesBegunTotal, &one, histories);
            samples.add_if(Metric::HeardTimeSeconds, &one, capture.last_contact.map(seconds));
            for (place, archive) in &state.archives {
                let two = [cluster, ("archive", &**place)];
                let line = &archive.status;
                let destination = backups.destinations.iter().find(|it| it.place == *place);
                let complete_at = destination.map(|it| it.complete_at(state, agent_state));
                let lag = complete_at.map(|at| now.duration_since(at).as_secs_f64().max(0.0));
                let number = |it: Option<i64>| it.map(|it| it as f64);
                samples.add_if(Metric::ArchiveRevision, &two, number(line.written));
                samples.add_if(Metric::ArchiveLagSeconds, &two, lag);
                samples.add(Metric::ArchiveStandingBy, &two, flag(line.stands_by));
                let (records, stored) = (line.record_bytes as f64, line.stored_bytes as f64);
                samples.add(Metric::ArchiveRecordBytesTotal, &two, records);
                samples.add(Metric::ArchiveStoredBytesTotal, &two, stored);
                let gap = archive.gap_revisions as f64;
                samples.add(Metric::ArchiveGapRevisionsTotal, &two, gap);
                // On a standby, only the listing shows the writer's base backups.
                let listing = state.listings.get(place).filter(|_| line.stands_by);
                let listed = listing.and_then(|it| it.points.as_ref()?.1.bases.last());
                let base = listed.map(|it| (it.at, it.revision)).max(line.base_time.zip(line.base));
                samples.add_if(
                    Metric::BaseRevision,
                    &two,
                    number(base.map(|(_, revision)| revision)),
                );
                samples.add_if(Metric::BaseTimeSeconds, &two, base.map(|(at, _)| seconds(at)));
                samples.add_if(Metric::BaseProvenRevision, &two, number(line.proven));
                for (result, count) in [("done", archive.bases), ("failed", archive.bases_failed)] {
                    let three = [two[0], two[1], ("result", result)];
                    samples.add(Metric::BasesTotal, &three, count as f64);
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
        samples.add(Metric::ArchiveVerifiedTimeSeconds, &two, seconds(at));
    }
}

fn add_health_samples(samples: &mut Samples, cluster: (&str, &str), health: &Health) {
    let Some(at) = health.checked_at else { return };
    let report = &health.report;
    samples.add(Metric::CheckTimeSeconds, &[cluster], seconds(at));
    samples.add(Metric::VotingMembers, &[cluster], report.voters as f64);
    samples.add(Metric::ServingMembers, &[cluster], report.serving as f64);
    samples.add(Metric::QuorumMembers, &[cluster], report.quorum as f64);
    for member in report.members.iter().filter(|it| !it.name.is_empty() && !it.unchecked) {
        let two = [cluster, ("member", &*member.name)];
        let bytes = |bytes: Option<u64>| bytes.map(|bytes| bytes as f64);
        samples.add(Metric::MemberServes, &two, flag(member.serves));
        samples.add_if(Metric::MemberReadSeconds, &two, member.read_seconds);
        samples.add_if(Metric::MemberRevision, &two, member.revision.map(|it| it as f64));
        let lag = member.raft_index.zip(member.applied_index);
        let lag = lag.map(|(last, applied)| last.saturating_sub(applied));
        samples.add_if(Metric::MemberUnappliedEntries, &two, bytes(lag));
        samples.add_if(Metric::MemberDbBytes, &two, bytes(member.db_size));
        samples.add_if(Metric::MemberDbInUseBytes, &two, bytes(member.db_size_in_use));
        samples.add_if(Metric::MemberDbQuotaBytes, &two, bytes(member.db_size_quota));
        samples.add_if(Metric::MemberClockAheadSeconds, &two, member.clock_ahead_seconds);
        let expiry = member.certificate_expires.map(seconds);
        samples.add_if(Metric::MemberCertificateExpiryTimeSeconds, &two, expiry);
    }
}

fn add_job_samples(samples: &mut Samples, two: [(&str, &str); 2], state: &JobState) {
    let outcomes =
        [Outcome::Done, Outcome::Failed, Outcome::Refused, Outcome::Away, Outcome::Interrupted];
    for outcome in outcomes.map(Outcome::name) {
        let count = state.run_counts.get(outcome).copied().unwrap_or_default();
        let three = [two[0], two[1], ("result", outcome)];
        samples.add(Metric::JobRunsTotal, &three, count as f64);
    }
    samples.add(Metric::JobRunning, &two, flag(state.running_since.is_some()));
    let succeeded = state.last_success.map(seconds);
    samples.add_if(Metric::JobSuccessTimeSeconds, &two, succeeded);
    samples.add_if(Metric::JobNextTimeSeconds, &two, state.next_run.map(seconds));
    samples.add(Metric::JobPeriodSeconds, &two, state.period.as_secs_f64());
    let last = state.last_run.as_ref();
    let took = last.map(|it| it.ended.duration_since(it.began).as_secs_f64());
    samples.add_if(Metric::JobDurationSeconds, &two, took);
    let bytes = last.and_then(Record::bytes).map(|it| it as f64);
    samples.add_if(Metric::JobBytes, &two, bytes);
    let drilled = last.and_then(|record| record.drills().next()).map(|drill| drill.seconds);
    samples.add_if(Metric::RestoreSeconds, &two, drilled);
    let findings = last.and_then(Record::verification).map(|verification| verification.findings);
    let forks = findings.map(|all| all.iter().filter(|it| it.found == "FORKED").count() as f64);
    samples.add_if(Metric::ArchiveForks, &two, forks);
    let mut expiry = BTreeMap::<_, Timestamp>::new();
    for Certificate { path, not_after, .. } in &state.certificates {
        let soonest = expiry.entry(path).or_insert(*not_after);
        *soonest = (*soonest).min(*not_after);
    }
    for (path, not_after) in expiry {
        let three = [two[0], two[1], ("path", &**path)];
        samples.add(Metric::CertificateExpiryTimeSeconds, &three, seconds(not_after));
    }
}

fn flag(is_so: bool) -> f64 {
    f64::from(u8::from(is_so))
}

fn seconds(at: Timestamp) -> f64 {
    at.as_millisecond() as f64 / 1000.0
}

/// Rendered sample lines, grouped by metric.
#[derive(Default)]
struct Samples(BTreeMap<Metric, String>);

impl Samples {
    fn add(&mut self, metric: Metric, labels: &[(&str, &str)], value: f64) {
        let text = self.0.entry(metric).or_default();
        text.push_str(metric.definition().name);
        let labels: Vec<_> = labels
            .iter()
            .map(|(name, value)| format!("{name}=\"{}\"", escape_label(value)))
            .collect();
        if !labels.is_empty() {
            let _ = write!(text, "{{{}}}", labels.join(","));
        }
        let _ = writeln!(text, " {value}");
    }

    fn add_if(&mut self, metric: Metric, labels: &[(&str, &str)], value: Option<f64>) {
        if let Some(value) = value {
            self.add(metric, labels, value);
        }
    }

    fn render(&self) -> String {
        let mut page = String::new();
        for (metric, samples) in &self.0 {
            let MetricDefinition { name, kind, help } = metric.definition();
            let _ = write!(page, "# HELP {name} {help}\n# TYPE {name} {kind}\n{samples}");
        }
        page
    }
}

/// Escapes a label value for the Prometheus text format.
fn escape_label(value: &str) -> String {
    value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n")
}

/// Renders all metrics as a Markdown table for the configuration reference.
pub fn reference() -> String {
    let mut page = "\n## Metrics\n\n| Metric | Type | Description |\n|---|---|---|\n".to_owned();
    for metric in Metric::ALL {
        let MetricDefinition { name, kind, help } = metric.definition();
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
        let yaml = "clusters: [{name: a, endpoints: ['h:1'], archives: [{url: '/a \"b\"'}]}]";
        ClusterState {
            cluster: Some(rekindle_config::Config::parse(yaml).unwrap().clusters.remove(0).into()),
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
            name: crate::state::alert::AlertName::Paused,
            severity: crate::state::alert::Severity::Warning,
            cluster: "a".to_owned(),
            subject: String::new(),
            summary: String::new(),
            remedy: String::new(),
            since: at(5),
            muted: false,
            cause: None,
        };
        let page = render(&agent_state, &[alarm], at(10));
        for metric in Metric::ALL {
            let MetricDefinition { name, kind, help } = metric.definition();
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
