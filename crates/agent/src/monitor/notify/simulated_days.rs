//! Runs three agents with the default settings against one job history, on a simulated clock.

use super::Notifier;
use super::tracker::{Policy, Tracker};
use crate::jobs::records::{
    self, AgentIdentity, JobFailure, JobRun, Outcome, Record, RecordReader,
};
use crate::jobs::{Job, JobWork, jobs_of};
use crate::monitor::alerts::{ConfigFiles, firing_alerts};
use crate::monitor::causes::group_by_cause;
use crate::monitor::overview::{Standing, view};

use crate::state::{AgentState, CaptureState, ClusterState, JobState};
use jiff::{SignedDuration, Timestamp};
use rekindle_archive::Store;
use rekindle_config::Config;
use rekindle_protocol::capture::{ArchiveLine, CaptureLine};
use rekindle_protocol::failure_kind::FailureKind;
use serde_json::json;
use std::path::Path;
use std::sync::{Arc, mpsc};

const ARCHIVE: &str = "s3://backup/etcd";

struct Agent {
    identity: AgentIdentity,
    state: AgentState,
    jobs: Vec<Job>,
    reader: RecordReader,
    notifier: Notifier,
    heartbeats: mpsc::Receiver<()>,
    /// A chat webhook, and the messages that it has received.
    chat: (Tracker, Vec<String>),
}

impl Agent {
    fn start(config: &Config, id: &str, now: Timestamp) -> Self {
        let cluster = &config.clusters[0];
        let mut jobs = jobs_of(cluster).unwrap();
        jobs.iter_mut().for_each(|job| job.jitter_seed += id);
        let new_job = |job: &Job| {
            let state = JobState::new(job, cluster, now);
            (job.name.clone(), JobState { slot: Some(now), awaits_shared_runs: false, ..state })
        };
        let cluster = ClusterState {
            cluster: Some(Arc::new(cluster.clone())),
            capture: Some(CaptureState::new(now)),
            jobs: jobs.iter().map(new_job).collect(),
            ..ClusterState::default()
        };
        let clusters = [("prod".to_owned(), cluster)].into();
        let state = AgentState { clusters, ..AgentState::new(now) };
        let mut notifier = Notifier::start(config, Arc::new(|_| ())).unwrap();
        let (requests, heartbeats) = mpsc::sync_channel(1);
        notifier.heartbeat.as_mut().unwrap().requests = requests;
        let identity = AgentIdentity { id: id.to_owned(), host: id.to_owned() };
        Self {
            identity,
            state,
            jobs,
            reader: RecordReader::default(),
            notifier,
            heartbeats,
            chat: Default::default(),
        }
    }

    /// Reports the progress of continuous backup, runs the due jobs that no other agent has
    /// claimed, and looks for the runs that it misses.
    fn work(&mut self, store: &Store, is_writer: bool, now: Timestamp) {
        let state = self.state.clusters.get_mut("prod").unwrap();
        let (archive, written) = (ARCHIVE.to_owned(), is_writer.then_some(7));
        let line = ArchiveLine {
            archive,
            written,
            seen: Some(7),
            stands_by: !is_writer,
            ..Default::default()
        };
        let status = CaptureLine::Status {
            head: Some(7),
            behind: 0,
            behind_seconds: 0.0,
            silent_seconds: Some(0.0),
            archives: vec![line],
            activity: None,
        };
        state.apply_line(status, now);
        state.health.observe_healthy(now);
        state.archives.get_mut(ARCHIVE).unwrap().failure = None;
        // The cluster is idle, so its only restore point grows old.
        state.observe_base(ARCHIVE, 7, self.state.started_at, now);
        for job in &self.jobs {
            let own = state.jobs.get_mut(&job.name).unwrap();
            let Some(slot) = job.due_slot(own.slot.unwrap(), now) else { continue };
            own.slot = Some(slot);
            let run = JobRun { cluster: "prod".into(), job: job.name.clone(), slot, attempt: 1 };
            let mut record = Record::new(&run, &self.identity, now, now, Outcome::Done);
            let is_own = match job.work {
                JobWork::Base => {
                    let base = json!({"archive": ARCHIVE, "revision": 7, "newBytes": 1});
                    record.output = Some(json!({"revision": 7, "newBytes": 1, "bases": [base]}));
                    is_writer
                }
                _ => job.coordination.is_none() || run.claim(store, &self.identity, now).unwrap(),
            };
            if is_own {
                records::put(store, &record).unwrap();
                own.apply_record(record, true);
            }
        }
        let awaited: Vec<_> = self.jobs.iter().filter(|it| state.awaits_success(it, now)).collect();
        if awaited.is_empty() {
            return;
        }
        let names: Vec<_> = awaited.iter().map(|job| job.name.as_str()).collect();
        let from = now - SignedDuration::from_hours(24);
        for record in self.reader.read_new(store, "prod", &names, from).unwrap() {
            let job = awaited.iter().find(|job| job.name == record.job).unwrap();
            state.apply_shared_run(job, ARCHIVE, record);
        }
    }

    /// Like [`Self::work`], while the storage is down. Every agent tries the jobs that are due.
    fn fail(&mut self, is_writer: bool, now: Timestamp) {
        let (state, why) = (self.state.clusters.get_mut("prod").unwrap(), "connection refused");
        state.capture.as_mut().unwrap().last_contact = Some(now);
        state.health.observe_healthy(now);
        let checks = state.checks.entry(ARCHIVE.to_owned()).or_default();
        checks.failure = Some(why.to_owned());
        checks.failing_since.get_or_insert(now);
        let archive = state.archives.get_mut(ARCHIVE).unwrap();
        if is_writer {
            archive.failure = Some((now, why.to_owned()));
        }
        for job in self.jobs.iter().filter(|job| job.work != JobWork::Base) {
            let own = state.jobs.get_mut(&job.name).unwrap();
            let Some(slot) = job.due_slot(own.slot.unwrap(), now) else { continue };
            own.slot = Some(slot);
            let run = JobRun { cluster: "prod".into(), job: job.name.clone(), slot, attempt: 3 };
            // A drill stands for the runs of a released version, which have no kind.
            let failure =
                JobFailure { kind: FailureKind::StorageUnavailable, subject: ARCHIVE.into() };
            let failure = Some(failure).filter(|_| !job.name.starts_with("drill"));
            let record = Record::new(&run, &self.identity, now, now, Outcome::Away);
            own.apply_record(Record { reason: Some(why.to_owned()), failure, ..record }, true);
        }
    }

    /// Returns the firing alerts, and whether a heartbeat was sent.
    fn evaluate(&mut self, config: &Config, now: Timestamp) -> (Vec<String>, bool) {
        let files = ConfigFiles { original: Path::new("c"), copy: Path::new("c") };
        self.state.observe_outages(config.alarms.behind.0, now);
        let alerts = firing_alerts(&self.state, config, files, now);
        let repeat = SignedDuration::MAX;
        let policy = Policy {
            repeat,
            separates_severities: false,
            expires_alerts: false,
            groups_causes: true,
        };
        for sent in self.chat.0.update_causes(&alerts, &self.state, policy, now) {
            self.chat.1.push(
                if sent.is_resolved { "resolved" } else { sent.alarm.severity.name() }.to_owned(),
            );
        }
        self.state.alerts.clone_from(&alerts);
        self.notifier.send_heartbeat(&alerts, &self.state, now);
        let names = alerts.iter().map(|alert| format!("{} {}", alert.name, alert.subject));
        (names.collect(), self.heartbeats.try_recv().is_ok())
    }
}

fn default_config(directory: &Path) -> Config {
    Config::parse(&format!(
        "stateDir: {}
heartbeat: {{url: 'http://127.0.0.1:1'}}
clusters:
- name: prod
  endpoints: ['127.0.0.1:1']
  archives: [{{url: '{ARCHIVE}', identityFiles: [/k], prune: {{}}, verify: {{}}, drill: {{}}, hostFiles: {{}}}}]
",
        directory.display())).unwrap()
}

#[test]
fn an_outage_of_the_storage_is_one_message_and_one_card() {
    let directory = tempfile::tempdir().unwrap();
    let (config, store) = (default_config(directory.path()), Store::memory().unwrap());
    let start: Timestamp = "2026-11-21T02:10:00Z".parse().unwrap();
    let mut agents = ["a", "b", "c"].map(|id| Agent::start(&config, id, start));
    // The outage lasts for two periods of the weekly verification, and the next one ends its effects.
    for hour in 0..24 * 24 {
        let now = start + SignedDuration::from_hours(hour);
        for (number, agent) in agents.iter_mut().enumerate() {
            if (24..24 * 16).contains(&hour) {
                agent.fail(number == 0, now);
            } else {
                agent.work(&store, number == 0, now);
            }
            let (alerts, _) = agent.evaluate(&config, now);
            assert!(group_by_cause(&agent.state.alerts).len() <= 1, "{alerts:?}");
            if hour == 24 * 16 - 1 {
                let view = view("prod", &agent.state.clusters["prod"], &agent.state, now);
                assert!(alerts.len() >= 8 && view.standing == Standing::Urgent, "{alerts:?}");
            }
        }
    }
    assert_eq!(agents.map(|agent| agent.chat.1), [["critical", "resolved"]; 3]);
}

#[test]
fn three_healthy_agents_raise_no_alert_and_keep_their_heartbeats() {
    let directory = tempfile::tempdir().unwrap();
    let config = default_config(directory.path());
    // The first 52 hours pass minute by minute, and the rest of the 30 days in longer steps.
    let start: Timestamp = "2026-11-21T02:10:00Z".parse().unwrap();
    let hours = |count| start + SignedDuration::from_hours(count);
    let store = Store::memory().unwrap();
    let mut agents = ["a", "b", "c"].map(|id| Agent::start(&config, id, start));
    let (mut now, mut heartbeats) = (start, [0; 3]);
    while now < hours(30 * 24) {
        let writer = usize::from(now >= hours(20));
        for (number, agent) in agents.iter_mut().enumerate() {
            agent.work(&store, number == writer, now);
            let (alerts, has_sent) = agent.evaluate(&config, now);
            assert_eq!(alerts, [""; 0], "agent {number} at {now}");
            let view = view("prod", &agent.state.clusters["prod"], &agent.state, now);
            assert!(
                view.standing == Standing::Well && !view.destinations[0].is_outdated,
                "{view:?}"
            );
            heartbeats[number] += i32::from(has_sent && now < hours(52));
        }
        now += SignedDuration::from_mins(if now < hours(52) { 1 } else { 20 });
    }
    assert_eq!(heartbeats, [52 * 60; 3]);

    // Without a writer, the base backups are overdue on every agent.
    for agent in &mut agents {
        agent.work(&store, false, hours(30 * 24 + 3));
        let (alerts, has_sent) = agent.evaluate(&config, hours(30 * 24 + 3));
        assert_eq!((alerts, has_sent), (vec!["JobOverdue base".to_owned()], false));
    }
}
