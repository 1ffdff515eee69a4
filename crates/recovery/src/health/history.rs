//! Tracks health over consecutive checks, so that a single failure or success does not change a
//! member's state. Pure.

use super::finding::Finding;
use super::judge::{Health, Verdict};
use super::observe::ObservedCluster;
use crate::remedy::{check_silent_members, regain_quorum};
use jiff::{SignedDuration, Timestamp};
use rekindle_client::Membership;
use rekindle_protocol::health::{FindingKind, Severity};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const FORMAT_VERSION: u32 = Membership::STATE_FORMAT;
/// Number of leader changes within `ELECTION_WINDOW` that causes a warning.
const ELECTIONS_MAX: usize = 3;
const ELECTION_WINDOW: SignedDuration = SignedDuration::from_mins(10);
/// Time after which a cluster whose revision went backwards is accepted as it is.
const ROLLBACK_REPORT_DURATION: SignedDuration = SignedDuration::from_hours(24);
/// Key of the whole cluster in `streaks`. No member has an empty label.
const CLUSTER_KEY: &str = "";

/// Numbers of consecutive checks that are required to change a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Thresholds {
    /// Failed checks before a member counts as failed.
    pub failures: u32,
    /// Successful checks before a failed member counts as healthy.
    pub successes: u32,
}

impl Default for Thresholds {
    fn default() -> Self {
        Self { failures: 3, successes: 2 }
    }
}

/// A member's state after the thresholds are applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum DebouncedState {
    /// The member counts as healthy.
    #[default]
    Well,
    /// The member counts as failed.
    Fails,
}

/// The state of a member or cluster, with the run of checks that contradict it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Streak {
    /// The current state.
    #[serde(rename = "fate")]
    pub state: DebouncedState,
    /// Number of consecutive checks that contradicted the current state.
    pub against: u32,
    /// When the state last changed. `None` if it has never changed.
    pub since: Option<Timestamp>,
}

/// The state that is kept between health checks of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HealthHistory {
    format: u32,
    streaks: BTreeMap<String, Streak>,
    leader: Option<u64>,
    elections: Vec<Timestamp>,
    /// The last member list. Absent in files of earlier versions, which ignore it.
    #[serde(default)]
    pub membership: Membership,
    /// The cluster's last revision. Not updated during a rollback.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    revision: Option<i64>,
    /// Time since which the cluster has been below `revision` without a sign of a restore.
    #[serde(default, rename = "rolledBackSince", skip_serializing_if = "Option::is_none")]
    rolled_back_since: Option<Timestamp>,
    /// The cluster's ID, if it showed a restore at `revision`. That restore explains no later loss.
    #[serde(default, rename = "restoredCluster", skip_serializing_if = "Option::is_none")]
    restored_cluster: Option<u64>,
}

/// A cluster that has lost revisions, and that was not restored from a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rollback {
    /// The last revision before the loss.
    pub from: i64,
    /// The current revision.
    pub to: i64,
    /// When the loss was first seen.
    pub since: Timestamp,
    /// The restored cluster that had the revision `from`, if another cluster answers now.
    pub predecessor: Option<u64>,
}

impl Default for HealthHistory {
    fn default() -> Self {
        let (streaks, elections) = (BTreeMap::new(), Vec::new());
        Self {
            format: FORMAT_VERSION,
            streaks,
            leader: None,
            elections,
            membership: Membership::default(),
            revision: None,
            rolled_back_since: None,
            restored_cluster: None,
        }
    }
}

impl Streak {
    fn record(&mut self, fails: bool, thresholds: Thresholds, at: Timestamp) {
        let (seen, needed) = match fails {
            true => (DebouncedState::Fails, thresholds.failures),
            false => (DebouncedState::Well, thresholds.successes),
        };
        self.against = if seen == self.state { 0 } else { self.against.saturating_add(1) };
        if self.against >= needed.max(1) {
            *self = Self { state: seen, against: 0, since: Some(at) };
        }
    }
}

impl HealthHistory {
    /// Parses a state file. `None` if it is corrupt or has another format version.
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let read: Self = serde_json::from_slice(bytes).ok()?;
        (read.format == FORMAT_VERSION).then_some(read)
    }

    /// Serializes the history for a state file.
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec_pretty(self).unwrap_or_default()
    }

    /// Forgets the cluster's revision, because the endpoints may lead to another cluster.
    pub(crate) fn forget_revision(&mut self) {
        (self.revision, self.rolled_back_since) = (None, None);
    }

    /// Records the cluster's revision. A lower one is a rollback until the cluster is restored from
    /// a backup or has caught up, and at most for [`ROLLBACK_REPORT_DURATION`].
    pub(crate) fn record_revision(&mut self, observed: &ObservedCluster) -> Option<Rollback> {
        let serving = observed.members.iter().filter(|member| member.is_serving());
        let statuses = serving.filter_map(|member| member.status());
        let own =
            statuses.filter(|it| observed.cluster.is_none_or(|id| id == it.header.cluster_id));
        let status = own.max_by_key(|status| status.header.revision)?;
        let to = status.header.revision;
        let restored_cluster = observed.shows_restore(status).then_some(status.header.cluster_id);
        let is_new_restore = restored_cluster.is_some_and(|id| self.restored_cluster != Some(id));
        if let Some(from) = self.revision.filter(|from| to < *from && !is_new_restore) {
            let since = *self.rolled_back_since.get_or_insert(observed.at);
            if observed.at.duration_since(since).abs() < ROLLBACK_REPORT_DURATION {
                let predecessor =
                    self.restored_cluster.filter(|id| *id != status.header.cluster_id);
                return Some(Rollback { from, to, since, predecessor });
            }
        }
        self.revision = Some(to);
        self.rolled_back_since = None;
        self.restored_cluster = restored_cluster;
        None
    }

    /// Records a check, adds findings that need several checks, and adjusts the verdict to the
    /// thresholds.
    pub(crate) fn record(
        &mut self,
        observed: &ObservedCluster,
        health: &mut Health,
        thresholds: Thresholds,
    ) {
        let at = observed.at;
        let has_served = self.leader.is_some();
        if health.verdict == Verdict::Unreached && has_served && !observed.may_serve_undetected() {
            health.mark_previously_reached(observed);
        }
        let is_down = matches!(health.verdict, Verdict::NoQuorum | Verdict::Unreached);
        let mut seen = BTreeMap::from([(CLUSTER_KEY.to_owned(), is_down)]);
        for member in &observed.members {
            let label = member.label();
            let is_bad = |finding: &&Finding| {
                finding.severity == Severity::Urgent && finding.member.as_ref() == Some(&label)
            };
            let fails = health.findings.iter().any(|finding| is_bad(&finding));
            seen.insert(label, fails);
        }
        // Forget members that have left the cluster.
        self.streaks.retain(|name, _| seen.contains_key(name));
        for (name, fails) in seen {
            self.streaks.entry(name).or_default().record(fails, thresholds, at);
        }
        self.record_leader(health, at);
        let of_cluster =
            |finding: &Finding| finding.severity == Severity::Urgent && finding.member.is_none();
        let fails = |name: &str| self.streak(name).state == DebouncedState::Fails;
        let degraded = self.streaks.keys().any(|name| name != CLUSTER_KEY && fails(name));
        health.verdict = match (fails(CLUSTER_KEY), health.verdict) {
            (_, Verdict::Unreached) => Verdict::Unreached,
            (true, _) => Verdict::NoQuorum,
            // The loss of quorum has not reached the failure threshold yet.
            (false, Verdict::NoQuorum) => Verdict::Degraded,
            _ if degraded || health.findings.iter().any(of_cluster) => Verdict::Degraded,
            _ => Verdict::Healthy,
        };
    }

    fn record_leader(&mut self, health: &mut Health, at: Timestamp) {
        let is_recent = |when: &Timestamp| at.duration_since(*when) < ELECTION_WINDOW;
        self.elections.retain(is_recent);
        let Some(leader) = health.leader else { return };
        if self.leader.replace(leader).is_some_and(|before| before != leader) {
            self.elections.push(at);
        }
        if self.elections.len() >= ELECTIONS_MAX {
            let minutes = ELECTION_WINDOW.as_mins();
            health.findings.push(Finding::new(
                FindingKind::Elections,
                format!("the leader changed {} times in {minutes} min", self.elections.len()),
                "check the members' disks, the network between them, and etcd's heartbeat interval",
            ));
        }
    }

    /// The state of the member with this label.
    pub(crate) fn streak(&self, member: &str) -> Streak {
        self.streaks.get(member).cloned().unwrap_or_default()
    }
}

impl Health {
    /// Changes `Unreached` to `NoQuorum`. The endpoints answered earlier, so they are correct and
    /// the alert must fire.
    fn mark_previously_reached(&mut self, observed: &ObservedCluster) {
        self.verdict = Verdict::NoQuorum;
        for finding in
            self.findings.iter_mut().filter(|finding| finding.kind == FindingKind::Unreached)
        {
            finding.kind = FindingKind::NoQuorum;
            let down =
                "no endpoint responds any more: all members are down or unreachable from this host";
            (finding.what, finding.remedy) = match observed.describe_silence() {
                Some(silence) => (silence, check_silent_members()),
                None => (down.to_owned(), regain_quorum()),
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::ObservedMember;

    fn at(minute: i64) -> Timestamp {
        Timestamp::from_second(1_800_000_000 + minute * 60).unwrap()
    }

    /// Checks the verdict after each check of a single-member cluster. `x` is a failed member, and
    /// `-` is a lost quorum.
    #[track_caller]
    fn check(checks: &str, want: &str) {
        let mut history = HealthHistory::default();
        let member = ObservedMember {
            id: Some(1),
            name: "m1".to_owned(),
            is_voter: true,
            ..ObservedMember::default()
        };
        let mut believed = String::new();
        for (minute, look) in (0..).zip(checks.chars()) {
            let finding = Finding {
                member: Some("m1".to_owned()),
                ..Finding::new(FindingKind::Down, "", "")
            };
            let findings = if look == '.' { Vec::new() } else { vec![finding] };
            let verdict = match look {
                '.' => Verdict::Healthy,
                'x' => Verdict::Degraded,
                _ => Verdict::NoQuorum,
            };
            let mut health =
                Health { verdict, voters: 1, serving: 1, quorum: 1, leader: Some(1), findings };
            let members = vec![member.clone()];
            let observed =
                ObservedCluster { members, at: at(minute), ..ObservedCluster::default() };
            history = HealthHistory::parse(&history.to_bytes()).unwrap();
            history.record(&observed, &mut health, Thresholds { failures: 3, successes: 2 });
            believed.push(match health.verdict {
                Verdict::Healthy => '.',
                Verdict::Unknown | Verdict::Degraded => 'x',
                Verdict::NoQuorum | Verdict::Unreached => '-',
            });
        }
        assert_eq!(believed, want, "{checks}");
    }

    #[test]
    fn state_changes_only_after_threshold() {
        check("......", "......");
        check("xx.xx.", "......");
        check("xxx.", "..xx");
        check("xxx..", "..xx.");
        check("xxx.x.x..", "..xxxxxx.");
        // A lost quorum is reported as degraded until it reaches the threshold.
        check("---..", "xx--.");
        check("--.--.", "xx.xx.");
    }

    #[test]
    fn warns_about_frequent_elections() {
        let mut history = HealthHistory::default();
        let mut names = Vec::new();
        for (minute, leader) in [(0, 1), (1, 2), (2, 1), (3, 2), (20, 2)] {
            let mut health = Health {
                verdict: Verdict::Healthy,
                voters: 1,
                serving: 1,
                quorum: 1,
                leader: Some(leader),
                findings: Vec::new(),
            };
            let observed = ObservedCluster { at: at(minute), ..ObservedCluster::default() };
            history.record(&observed, &mut health, Thresholds::default());
            names.push(health.findings.first().map(|finding| finding.kind.clone()));
        }
        assert_eq!(names, [None, None, None, Some(FindingKind::Elections), None]);
    }

    #[test]
    fn previously_reached_cluster_counts_as_down() {
        let unreached = || Health {
            verdict: Verdict::Unreached,
            voters: 1,
            serving: 0,
            quorum: 1,
            leader: None,
            findings: vec![Finding::new(FindingKind::Unreached, "", "")],
        };
        let thresholds = Thresholds { failures: 1, successes: 1 };
        let mut history = HealthHistory::default();
        let mut look = |mut health: Health| {
            history.record(
                &ObservedCluster { at: at(0), ..ObservedCluster::default() },
                &mut health,
                thresholds,
            );
            (health.verdict, health.findings.first().map(|finding| finding.kind.clone()))
        };
        assert_eq!(look(unreached()), (Verdict::Unreached, Some(FindingKind::Unreached)));
        let well =
            Health { verdict: Verdict::Healthy, leader: Some(1), findings: vec![], ..unreached() };
        assert_eq!(look(well), (Verdict::Healthy, None));
        assert_eq!(look(unreached()), (Verdict::NoQuorum, Some(FindingKind::NoQuorum)));
    }

    #[test]
    fn lost_revisions_are_reported_until_a_restore_or_for_a_day() {
        let mut history = HealthHistory::default();
        let mut lost_from = |minute, revision, raft_index| {
            let header = rekindle_client::Header { revision, ..Default::default() };
            let probe = crate::health::EndpointProbe {
                status: Ok(rekindle_client::Status { header, raft_index, ..Default::default() }),
                read: Ok(std::time::Duration::ZERO),
                ..crate::health::EndpointProbe::failed(String::new(), String::new())
            };
            let members = vec![ObservedMember { probes: vec![probe], ..Default::default() }];
            let observed = ObservedCluster { members, at: at(minute), ..Default::default() };
            history = HealthHistory::parse(&history.to_bytes()).unwrap();
            history.record_revision(&observed).map(|rollback| rollback.from)
        };
        assert_eq!(lost_from(0, 100, 110), None);
        assert_eq!(lost_from(1, 1, 4), Some(100));
        assert_eq!(lost_from(2, 20, 24), Some(100));
        // A restore keeps the revisions and starts a new raft log.
        assert_eq!(lost_from(3, 80, 4), None);
        // The restored cluster is set back to an image of its disk.
        assert_eq!(lost_from(4, 70, 4), Some(80));
        assert_eq!(lost_from(5, 80, 4), None);
        assert_eq!(lost_from(10, 1, 4), Some(80));
        assert_eq!(lost_from(1449, 2, 5), Some(80));
        assert_eq!(lost_from(1450, 2, 5), None);
    }

    #[test]
    fn a_file_without_a_member_list_still_opens() {
        let released = br#"{"format": 1, "streaks": {}, "leader": 5, "elections": []}"#;
        assert_eq!(
            HealthHistory::parse(released),
            Some(HealthHistory { leader: Some(5), ..HealthHistory::default() })
        );
    }

    #[test]
    fn discards_state_of_another_format_version() {
        assert_eq!(HealthHistory::parse(b"{}"), None);
        let other = String::from_utf8(HealthHistory::default().to_bytes()).unwrap();
        assert_eq!(HealthHistory::parse(other.replace("1", "2").as_bytes()), None);
    }
}
