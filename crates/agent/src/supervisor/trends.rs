//! Samples a cluster's state for the dashboard's charts.

use super::context::ClusterContext;
use crate::jobs::records::now;
use crate::monitor::destinations::{Backups, Destination};
use crate::state::trends::{TRENDS_FILE, Trends};
use crate::state::{AgentState, ClusterState};
use jiff::Timestamp;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between writes of the file, which is also written when the agent stops.
const SAVE_INTERVAL: Duration = Duration::from_secs(3600);

pub(super) fn run(context: &Arc<ClusterContext>) {
    let path = context.directory.join(TRENDS_FILE);
    let mut saved = Arc::new(Trends::read(&path));
    context.with_state(|state| {
        // After a reload, the series in memory are newer than the file if the disk is full.
        if *state.trends == Trends::default() {
            state.trends = Arc::clone(&saved);
        }
    });
    let mut attempted_at = Instant::now();
    loop {
        let is_stopping = context.stop.wait(SAMPLE_INTERVAL);
        let lags = lags(&context.shared.lock(), &context.cluster.name, now());
        let trends = context.with_state(|state| {
            sample(state, &lags, now());
            Arc::clone(&state.trends)
        });
        // The state of a removed cluster is empty, and must not replace the file.
        let is_new = trends != saved && *trends != Trends::default();
        if is_new && (is_stopping || attempted_at.elapsed() >= SAVE_INTERVAL) {
            attempted_at = Instant::now();
            match trends.write(&path) {
                Ok(()) => saved = trends,
                Err(error) => tracing::debug!("cannot write {}: {error}", path.display()),
            }
        }
        if is_stopping {
            return;
        }
    }
}

/// The lag of each archive with continuous backup in milliseconds, by the archive's name.
fn lags(agent: &AgentState, cluster: &str, now: Timestamp) -> BTreeMap<String, u64> {
    let Some(state) = agent.clusters.get(cluster).filter(|state| state.capture.is_some()) else {
        return BTreeMap::new();
    };
    let archives =
        Backups::of(state, agent, now).destinations.into_iter().filter(|it| it.is_archive);
    let lag = |archive: Destination| {
        let lag = now.duration_since(archive.complete_at(state, agent)).as_millis();
        (archive.name, u64::try_from(lag).unwrap_or_default())
    };
    archives.map(lag).collect()
}

/// Records the values that are known at `now`. A value whose source is failing is left out.
fn sample(state: &mut ClusterState, lags: &BTreeMap<String, u64>, now: Timestamp) {
    let Some(cluster) = &state.cluster else { return };
    let trends = Arc::make_mut(&mut state.trends);
    for series in [&mut trends.lag, &mut trends.stored] {
        series.retain(|name, _| cluster.archives.iter().any(|archive| archive.name == *name));
    }
    for archive in &cluster.archives {
        if let Some(lag) = lags.get(&archive.name) {
            trends.lag.entry(archive.name.clone()).or_default().record(now, *lag);
        }
        let listing = state.listings.get(&archive.place).filter(|it| it.failure.is_none());
        if let Some((_, points)) = listing.and_then(|listing| listing.points.as_ref()) {
            let series = trends.stored.entry(archive.name.clone()).or_default();
            series.record(now, points.stored.total());
        }
    }
    if state.health.failure.is_some() {
        return;
    }
    let members = || state.health.report.members.iter();
    if let Some(size) = members().filter_map(|member| member.db_size).max() {
        trends.db_size.record(now, size);
    }
    // A quota of 0 is disabled or unknown.
    let quotas = members().filter_map(|member| member.db_size_quota);
    if let Some(quota) = quotas.filter(|quota| *quota > 0).min() {
        trends.quota.record(now, quota);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_config::Config;
    use rekindle_protocol::health::MemberHealth;

    #[test]
    fn an_unknown_value_is_not_recorded_as_zero() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let yaml = "clusters:\n- {name: a, endpoints: ['h:1'], archives: [{place: /a}]}\n";
        let cluster = Some(Arc::new(Config::parse(yaml).unwrap().clusters.remove(0)));
        let mut state = ClusterState { cluster, ..ClusterState::default() };
        state.health.report.members = vec![MemberHealth::default()];
        sample(&mut state, &BTreeMap::new(), at(0));
        assert_eq!(*state.trends, Trends::default());
        let member = &mut state.health.report.members[0];
        (member.db_size, member.db_size_quota) = (Some(7), Some(0));
        sample(&mut state, &BTreeMap::new(), at(300));
        state.health.record_failure("timed out".to_owned(), at(600));
        sample(&mut state, &BTreeMap::new(), at(600));
        assert_eq!(state.trends.db_size.points(), [(300, 7)]);
        assert!(state.trends.quota.points().is_empty());
    }
}
