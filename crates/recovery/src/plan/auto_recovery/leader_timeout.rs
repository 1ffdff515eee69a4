//! Decides when a cluster has been without a leader for long enough to recover it.

use std::time::Duration;

/// Minimum number of consecutive checks that must find no leader before a cluster counts as stuck.
const CHECKS_MIN: u32 = 10;

/// The result of one leader check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaderCheck {
    /// The check is inconclusive, for example because a member rejects the query. The cluster may
    /// be serving other clients.
    Inconclusive,
    /// The combined status of the members that answered. If none answered, there is no leader.
    Status {
        /// Whether any member reports a leader.
        has_leader: bool,
        /// The highest raft term that any member reports.
        term: u64,
        /// The highest commit index that any member reports.
        index: u64,
    },
}

/// Measures how long a cluster has had no leader. A cluster that still commits entries is never
/// stuck, however slow it is.
#[derive(Clone, Debug)]
pub(crate) struct LeaderlessTimer {
    timeout: Duration,
    /// Start of the current leaderless period, and the number of checks in it.
    leaderless_since: Option<(Duration, u32)>,
    last_progress: (u64, u64),
}

impl LeaderlessTimer {
    /// Creates a timer that reports the cluster as stuck once it has had no leader for `after`.
    pub(crate) fn new(after: Duration) -> Self {
        Self { timeout: after, leaderless_since: None, last_progress: (0, 0) }
    }

    /// Records a leader check at the monotonic time `at`, and returns whether the cluster has made
    /// no progress and had no leader for the whole timeout.
    pub(crate) fn record(&mut self, at: Duration, check: LeaderCheck) -> bool {
        let LeaderCheck::Status { has_leader, term, index } = check else {
            self.leaderless_since = None;
            return false;
        };
        let (last_term, last_index) = self.last_progress;
        self.last_progress = (term.max(last_term), index.max(last_index));
        // A succession of leaders that commit nothing counts as no leader.
        let gets_nowhere = term > last_term && last_term > 0 && index <= last_index;
        if (has_leader && !gets_nowhere) || (index > last_index && last_index > 0) {
            self.leaderless_since = None;
            return false;
        }
        let (since, times) =
            self.leaderless_since.map_or((at, 1), |(since, times)| (since, times + 1));
        self.leaderless_since = Some((since, times));
        times >= CHECKS_MIN && at.saturating_sub(since) >= self.timeout
    }

    /// Restarts the timeout at `at`, because this host's etcd was just started.
    pub(crate) fn reset(&mut self, at: Duration) {
        self.leaderless_since = Some((at, 0));
    }

    /// Length of the current leaderless period at the time `at`.
    pub(crate) fn leaderless_for(&self, at: Duration) -> Duration {
        self.leaderless_since.map_or(Duration::ZERO, |(since, _)| at.saturating_sub(since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NO_RESPONSE: LeaderCheck = LeaderCheck::Status { has_leader: false, term: 0, index: 0 };

    fn status(has_leader: bool, term: u64, index: u64) -> LeaderCheck {
        LeaderCheck::Status { has_leader, term, index }
    }

    /// The second at which the cluster first counts as stuck, with one check per second.
    fn first_stuck_second(checks: impl Iterator<Item = LeaderCheck>) -> Option<usize> {
        let mut patience = LeaderlessTimer::new(Duration::from_secs(30));
        let mut at = 0..;
        checks
            .take(200)
            .position(|check| patience.record(Duration::from_secs(at.next().unwrap()), check))
    }

    #[test]
    fn stuck_only_after_timeout_without_progress() {
        assert_eq!(first_stuck_second(std::iter::repeat(NO_RESPONSE)), Some(30));
        assert_eq!(first_stuck_second((0..).map(|at| status(false, 5 + at, 9))), Some(30));
        // Leaders are elected, but commit nothing.
        assert_eq!(first_stuck_second((0..).map(|at| status(at % 2 == 0, 5 + at, 9))), Some(31));
        assert_eq!(first_stuck_second(std::iter::repeat(status(true, 5, 9))), None);
        assert_eq!(first_stuck_second((0..).map(|at| status(false, 5, 9 + at / 20))), None);
        assert_eq!(first_stuck_second((0..).map(|at| status(at % 25 == 0, 5, 9))), None);
        assert_eq!(first_stuck_second(std::iter::repeat(LeaderCheck::Inconclusive)), None);
        let rejected =
            (0..).map(|at| if at % 25 == 24 { LeaderCheck::Inconclusive } else { NO_RESPONSE });
        assert_eq!(first_stuck_second(rejected), None);
    }

    /// Without a new timeout, every restart would at once raise the alert that the cluster has no
    /// leader despite intact data.
    #[test]
    fn restart_resets_the_timeout() {
        let mut patience = LeaderlessTimer::new(Duration::from_secs(30));
        let mut look = |at| patience.record(Duration::from_secs(at), NO_RESPONSE);
        assert!((0..=30).fold(false, |_, at| look(at)));
        patience.reset(Duration::from_secs(30));
        let mut look = |at| patience.record(Duration::from_secs(at), NO_RESPONSE);
        assert_eq!((31..100).find(|at| look(*at)), Some(60));
    }

    #[test]
    fn requires_minimum_number_of_checks() {
        let mut patience = LeaderlessTimer::new(Duration::from_secs(1));
        let looks = (0..20).map(|at| patience.record(Duration::from_secs(at * 60), NO_RESPONSE));
        assert_eq!(looks.filter(|stuck| !stuck).count(), 9);
    }
}
