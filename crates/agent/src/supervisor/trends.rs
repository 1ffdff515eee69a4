//! Samples a cluster's state for the dashboard's charts.

use super::context::ClusterContext;
use crate::jobs::records::now;
use crate::state::ClusterState;
use crate::state::trends::{TRENDS_FILE, Trends};
use jiff::Timestamp;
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
        let trends = context.with_state(|state| {
            sample(state, now());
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

/// Records the values that are known at `now`. A value whose source is failing is left out.
fn sample(state: &mut ClusterState, now: Timestamp) {
    let Some(cluster) = &state.cluster else { return };
    let trends = Arc::make_mut(&mut state.trends);
    for series in [&mut trends.lag, &mut trends.stored] {
        series.retain(|name, _| cluster.archives.iter().any(|archive| archive.name == *name));
    }
    for archive in &cluster.archives {
        // A standby does not know the lag of the host that writes.
        let written = state.archives.get(&archive.place).filter(|it| !it.status.stands_by);
        if let Some((written, capture)) = written.zip(state.capture.as_ref()) {
            let lag = written.lag(capture.first_started_at, now).as_millis();
            let series = trends.lag.entry(archive.name.clone()).or_default();
            series.record(now, u64::try_from(lag).unwrap_or(u64::MAX));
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
        sample(&mut state, at(0));
        assert_eq!(*state.trends, Trends::default());
        let member = &mut state.health.report.members[0];
        (member.db_size, member.db_size_quota) = (Some(7), Some(0));
        sample(&mut state, at(300));
        state.health.record_failure("timed out".to_owned(), at(600));
        sample(&mut state, at(600));
        assert_eq!(state.trends.db_size.points(), [(300, 7)]);
        assert!(state.trends.quota.points().is_empty());
    }
}
