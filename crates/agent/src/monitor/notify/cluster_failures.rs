//! The chat messages of one agent with the default settings, while its cluster fails in steps.

use super::tracker::tests::at;
use super::tracker::{Policy, Tracker};
use crate::jobs::records::{AgentIdentity, JobRun, Outcome, Record};
use crate::monitor::alerts::{ConfigFiles, firing_alerts};
use crate::state::health::HealthThresholds;
use crate::state::{AgentState, ArchiveState, CaptureState, ClusterState};
use jiff::SignedDuration;
use rekindle_config::Config;
use rekindle_protocol::health::{Finding, HealthReport};
use std::path::Path;

const CHECK_INTERVAL: i64 = 30;
const NO_QUORUM: &[&str] = &["NoQuorum", "NoLeader", "m1 NotServing", "m2 Down", "m3 Down"];
const CHAT: Policy = Policy {
    repeat: SignedDuration::MAX,
    separates_severities: false,
    expires_alerts: false,
    groups_causes: true,
};

struct Agent {
    config: Config,
    state: AgentState,
    tracker: Tracker,
    second: i64,
    /// Whether the cluster answers continuous backup.
    is_capturing: bool,
    /// Whether each health check ends between the evaluation of the alerts and the notifications.
    is_check_late: bool,
}

impl Agent {
    fn start() -> Self {
        let yaml = "clusters: [{name: prod, endpoints: ['h:1'], archives: [{url: /a}]}]";
        let config = Config::parse(yaml).unwrap();
        let cluster = ClusterState {
            cluster: Some(config.clusters[0].clone().into()),
            capture: Some(CaptureState::new(at(0))),
            archives: [("/a".to_owned(), ArchiveState::default())].into(),
            ..ClusterState::default()
        };
        let clusters = [("prod".to_owned(), cluster)].into();
        let state = AgentState { clusters, ..AgentState::new(at(0)) };
        let mut agent = Self {
            config,
            state,
            tracker: Tracker::default(),
            second: 0,
            is_capturing: true,
            is_check_late: false,
        };
        agent.expect(&[], 601, &[]);
        agent
    }

    fn cluster(&mut self) -> &mut ClusterState {
        self.state.clusters.get_mut("prod").unwrap()
    }

    /// Runs for `seconds` with these findings, such as `m3 Down`, and compares the messages.
    #[track_caller]
    fn expect(&mut self, findings: &[&str], seconds: i64, want: &[&str]) {
        let finding = |text: &&str| -> Finding {
            let (member, name) = text.split_once(' ').map_or((None, *text), |(m, n)| (Some(m), n));
            let finding = serde_json::json!({"name": name, "member": member, "severity": "urgent"});
            serde_json::from_value(finding).unwrap()
        };
        let findings = findings.iter().map(finding).collect();
        let report = HealthReport { findings, ..HealthReport::default() };
        let mut messages = Vec::new();
        for second in self.second..self.second + seconds {
            let (now, is_capturing) = (at(second), self.is_capturing);
            let cluster = self.cluster();
            cluster.observe_base("/a", 1, at(0), now);
            if is_capturing {
                cluster.archives.get_mut("/a").unwrap().stored_revision = Some(2);
                cluster.capture.as_mut().unwrap().last_contact = Some(now);
                cluster.archives.get_mut("/a").unwrap().complete_at = Some(now);
            }
            let check = |agent: &mut Self, is_late: bool| {
                if second % CHECK_INTERVAL == 0 && agent.is_check_late == is_late {
                    let thresholds = HealthThresholds { failure: 3, success: 2 };
                    agent.cluster().health.apply_report(report.clone(), now, thresholds);
                }
            };
            check(self, false);
            self.state.observe_outages(self.config.alarms.behind.0, now);
            let files = ConfigFiles { original: Path::new("c"), copy: Path::new("c") };
            let alerts = firing_alerts(&self.state, &self.config, files, now);
            check(self, true);
            for sent in self.tracker.update_causes(&alerts, &self.state, CHAT, now) {
                let sign = if sent.is_resolved { '-' } else { '+' };
                let message = format!("{sign}{} {}", sent.alarm.name, sent.alarm.subject);
                messages.push(message.trim_end().to_owned());
            }
        }
        self.second += seconds;
        assert_eq!(messages, want);
    }
}

#[test]
fn effects_that_fire_before_a_lost_quorum_is_confirmed_wait_for_it() {
    [false, true].into_iter().for_each(lose_quorum_after_its_effects);
}

fn lose_quorum_after_its_effects(is_check_late: bool) {
    let mut agent = Agent { is_check_late, ..Agent::start() };
    agent.expect(&["m3 Down"], 30, &[]);
    agent.is_capturing = false;
    let failure = Some((at(agent.second), "snapshot failed".to_owned()));
    agent.cluster().archives.get_mut("/a").unwrap().base_failure = failure;
    agent.expect(NO_QUORUM, 900, &["+NoQuorum"]);
    agent.expect(&["NoQuorum", "m1 Down", "m2 Down", "m3 Down"], 900, &[]);
    agent.is_capturing = true;
    agent.expect(&["m3 NotServing"], 120, &[]);
    agent.expect(&[], 60, &[]);
    agent.cluster().archives.get_mut("/a").unwrap().base_failure = None;
    agent.expect(&[], 60, &["-NoQuorum"]);
}

#[test]
fn a_failure_that_gets_worse_or_partly_stays_is_reported() {
    let mut agent = Agent::start();
    agent.expect(&["m3 Down"], 900, &["+MemberUnwell m3 Down"]);
    agent.expect(NO_QUORUM, 900, &["+NoQuorum"]);
    agent.expect(&["m3 Down"], 120, &[]);
    agent.expect(NO_QUORUM, 120, &["+NoQuorum"]);
    agent.expect(&["m3 Down"], 900, &["+MemberUnwell m3 Down"]);
    agent.expect(&[], 120, &["-MemberUnwell m3 Down"]);
}

#[test]
fn a_member_that_is_down_hides_no_later_failure() {
    let mut agent = Agent::start();
    agent.expect(&["m5 Down"], 900, &["+MemberUnwell m5 Down"]);
    agent.expect(&["m4 Down", "m5 Down"], 900, &["+MemberUnwell m4 Down"]);
    let full = ["m4 Down", "m5 Down", "m1 NoSpace", "m1 Quota", "m2 Quota"];
    agent.expect(&full, 900, &["+MemberUnwell m1 NoSpace"]);
    agent.is_capturing = false;
    agent.expect(&full, 900, &["+NotFollowed"]);
}

#[test]
fn jobs_and_backups_that_stop_with_a_member_are_its_effects() {
    let mut agent = Agent::start();
    agent.is_capturing = false;
    let now = at(agent.second);
    let job = "defragment".to_owned();
    let run = JobRun { cluster: "prod".to_owned(), job, slot: now, attempt: 1 };
    let identity = AgentIdentity { id: "1".to_owned(), host: "h".to_owned() };
    let refused = Record::new(&run, &identity, now, now, Outcome::Refused);
    agent.cluster().jobs.entry(run.job).or_default().apply_record(refused, true);
    agent.expect(&["m1 Down"], 900, &["+MemberUnwell m1 Down"]);
}

#[test]
fn a_failed_automatic_repair_is_reported() {
    let mut agent = Agent::start();
    agent.expect(&["m1 Down"], 91, &["+MemberUnwell m1 Down"]);
    agent.cluster().health.repair_blocker = Some("automatic repair failed".to_owned());
    agent.expect(&["m1 Down"], 9, &["+MemberUnwell m1 Down"]);
}
