//! Simulated members, a month of measurements, and an outage.

use super::{MINUTES, ago, daily_usage_on};
use rekindle_agent::state::ClusterState;
use rekindle_agent::state::alert::{Alarm, AlertName, Severity};
use rekindle_agent::state::trends::Trends;
use rekindle_protocol::assessment::{Answer, Assessment};
use rekindle_protocol::health::{Finding, FindingKind, HealthReport, MemberHealth};
use std::sync::{Arc, LazyLock};

const QUOTA: u64 = 2 << 30;
/// Age of the current outage, in minutes.
const OUTAGE_AGE: i64 = 42;
const CAUSE: &str = "the quorum is lost: only 1 of 3 voting members respond";

static MONTH: LazyLock<Arc<Trends>> = LazyLock::new(|| Arc::new(measure(0)));

/// Returns a month of measurements of a cluster that has been down for `down` minutes.
fn measure(down: i64) -> Trends {
    let mut trends = Trends::default();
    for age in (0..=MINUTES).rev().step_by(5) {
        // The agent was stopped for most of a day.
        if (26_000..27_000).contains(&age) {
            continue;
        }
        let (at, minute) = (ago(age), (MINUTES - age).unsigned_abs());
        for (name, copies) in [("main", 10), ("far", 9)] {
            let stalled = match age {
                _ if age < down => down - age,
                // The remote storage was briefly unavailable.
                12_000..12_005 if name == "far" => 3,
                _ => 0,
            };
            let lag = 1000 + minute * 7919 % 2300 + stalled.unsigned_abs() * 60_000;
            trends.lag.entry(name.to_owned()).or_default().record(at, lag);
            let stored =
                daily_usage_on((MINUTES - age).min(MINUTES - 1) / 1440).stored * copies / 10;
            trends.stored.entry(name.to_owned()).or_default().record(at, stored);
        }
        // The database grows, and is defragmented every week.
        trends.db_size.record(at, (560 + minute / 240 + minute % 10_080 / 48) << 20);
        trends.quota.record(at, QUOTA);
    }
    trends
}

fn member(number: u64) -> MemberHealth {
    MemberHealth {
        name: format!("node-{number}"),
        id: Some(format!("{:x}", 0x8e9e_05c5_2164_694d_u64.wrapping_mul(number))),
        endpoint: Some(format!("https://10.0.0.{number}:2379")),
        peer_urls: vec![format!("https://10.0.0.{number}:2380")],
        votes: true,
        ..MemberHealth::default()
    }
}

/// Gives a cluster three healthy members and its charts.
pub(super) fn make_healthy(state: &mut ClusterState) {
    let serving = |number| MemberHealth {
        version: Some("3.6.16".to_owned()),
        serves: true,
        read_seconds: Some(0.002),
        revision: Some(5_185_000),
        raft_index: Some(6_000_000 + number / 3),
        applied_index: Some(6_000_000),
        db_size: Some(800 << 20),
        db_size_in_use: Some(410 << 20),
        db_size_quota: Some(QUOTA),
        certificate_expires: Some(ago(-200 * 1440)),
        ..member(number)
    };
    let (members, leader) = ((1..=3).map(serving).collect(), member(2).id);
    let passed = || Answer::passed("simulated");
    let assessment = Assessment {
        quorum: passed(),
        members: passed(),
        only_cluster: passed(),
        has_archived_writes: passed(),
        ..Assessment::default()
    };
    state.health.report = HealthReport {
        assessment,
        voters: 3,
        serving: 3,
        quorum: 2,
        members,
        leader,
        ..HealthReport::default()
    };
    state.health.checked_at = Some(ago(0));
    state.trends = Arc::clone(&MONTH);
}

/// Takes two members of a healthy cluster down, and returns the alerts that follow.
pub(super) fn lose_quorum(name: &str, state: &mut ClusterState) -> Vec<Alarm> {
    let report = &mut state.health.report;
    (report.serving, report.leader) = (0, None);
    for (number, it) in (1..).zip(&mut report.members) {
        let error = |text: &str| Some(text.to_owned());
        *it = match number {
            1 => MemberHealth {
                serves: false,
                read_seconds: None,
                error: error("etcdserver: no leader"),
                ..it.clone()
            },
            _ => MemberHealth { error: error("connection refused"), ..member(number) },
        };
    }
    let what = CAUSE.to_owned();
    let remedy = format!(
        "start the stopped members that still have their data. If the quorum does not return, run \
         `rekindle recover --all-members --config /etc/rekindle/config.yaml --config-cluster {name}`"
    );
    report.findings =
        vec![Finding { name: FindingKind::NoQuorum, what, remedy, ..Finding::default() }];
    state.archives.values_mut().for_each(|archive| archive.complete_at = Some(ago(OUTAGE_AGE)));
    for (_, points) in state.listings.values_mut().filter_map(|it| it.points.as_mut()) {
        let points = Arc::make_mut(points);
        Arc::make_mut(&mut points.bases).retain(|base| base.at < ago(OUTAGE_AGE));
        points.spans.iter_mut().for_each(|span| span.to = span.to.min(ago(OUTAGE_AGE)));
    }
    state.trends = Arc::new(measure(OUTAGE_AGE));
    let alerts = [
        (AlertName::NoQuorum, "", CAUSE),
        (
            AlertName::MemberUnwell,
            "node-2 Down",
            "member node-2 does not respond: connection refused",
        ),
        (
            AlertName::MemberUnwell,
            "node-3 Down",
            "member node-3 does not respond: connection refused",
        ),
        (AlertName::NotFollowed, "", "continuous backup gets no response from the cluster"),
    ];
    let alert = |(alert, subject, summary): (AlertName, &str, &str)| Alarm {
        name: alert,
        severity: Severity::Critical,
        cluster: name.to_owned(),
        subject: subject.to_owned(),
        summary: summary.to_owned(),
        remedy: "start the members that are down".to_owned(),
        since: ago(OUTAGE_AGE),
        muted: false,
        cause: None,
    };
    alerts.map(alert).into()
}
