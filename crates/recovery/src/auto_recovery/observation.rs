//! This host's observations of the cluster since the process started. They are not saved.

use super::leader_probe::LeaderTracker;
use crate::plan::auto_recovery::{Epoch, LeaderCheck, LeaderlessTimer};
use std::time::{Duration, Instant, SystemTime};

/// This host's progress in the current recovery attempt. Any change restarts the timeout for
/// waiting for the other hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WaitState {
    pub epoch: Epoch,
    /// Whether this host has reported that the cluster has no leader.
    pub has_suspected: bool,
    pub is_fenced: bool,
    pub has_voted: bool,
}

/// The timers and the results of earlier checks.
pub(super) struct Observation {
    /// The origin of the clock that `leaderless` uses.
    started_at: Instant,
    leaderless: LeaderlessTimer,
    /// When this host began to wait for the other hosts, and in which state.
    waiting_since: Option<(Instant, WaitState)>,
    /// Modification time of the local database at the last check.
    db_modified: Option<SystemTime>,
    pub leaders: LeaderTracker,
    /// A new value for `DurableState::maintenance` (a membership change or upgrade in progress) that has
    /// not been saved yet.
    pub pending_maintenance: Option<Option<String>>,
}

impl Observation {
    pub(super) fn new(leaderless_timeout: Duration) -> Self {
        Self {
            started_at: Instant::now(),
            leaderless: LeaderlessTimer::new(leaderless_timeout),
            waiting_since: None,
            db_modified: None,
            leaders: LeaderTracker::default(),
            pending_maintenance: None,
        }
    }

    /// Records a leader check, and returns whether the leaderless timeout has expired.
    pub(super) fn record_check(&mut self, check: LeaderCheck) -> bool {
        self.leaderless.record(self.started_at.elapsed(), check)
    }

    /// Restarts the leaderless timeout, because etcd was just started.
    pub(super) fn reset_leaderless(&mut self) {
        self.leaderless.reset(self.started_at.elapsed());
    }

    pub(super) fn leaderless_for(&self) -> Duration {
        self.leaderless.leaderless_for(self.started_at.elapsed())
    }

    /// Records the local database's modification time, and returns whether it has changed.
    pub(super) fn record_db_modified(&mut self, modified: Option<SystemTime>) -> bool {
        let before = std::mem::replace(&mut self.db_modified, modified);
        modified.is_some() && before.is_some() && modified != before
    }

    /// Records this host's progress. The host counts as waiting only while it is fenced or has
    /// reported that the cluster has no leader.
    pub(super) fn record_wait(&mut self, state: WaitState) {
        self.waiting_since = match self.waiting_since {
            _ if !state.has_suspected && !state.is_fenced => None,
            Some((since, before)) if before == state => Some((since, state)),
            _ => Some((Instant::now(), state)),
        };
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.waiting_since.is_some()
    }

    /// Whether this host has waited for the other hosts in its current state for at least
    /// `timeout`.
    pub(super) fn has_waited_for(&self, timeout: Duration) -> bool {
        self.waiting_since.is_some_and(|(since, _)| since.elapsed() >= timeout)
    }
}
