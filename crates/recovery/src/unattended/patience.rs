//! Decides when a cluster has been without a leader for long enough to recover it.

use std::time::Duration;

/// Minimum number of consecutive checks that must find no leader.
const TIMES_MIN: u32 = 10;

/// The result of one leader check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sight {
    /// The check is inconclusive, for example because a member rejects the query. The cluster may
    /// be serving other clients.
    Barred,
    /// The combined status of the members that answered. If none answered, there is no leader.
    Seen {
        /// Whether any member reports a leader.
        is_led: bool,
        /// The highest raft term that any member reports.
        term: u64,
        /// The highest commit index that any member reports.
        index: u64,
    },
}

/// Measures how long a cluster has had no leader. A cluster that still commits entries is never
/// stuck, however slow it is.
#[derive(Clone, Debug)]
pub struct Patience {
    after: Duration,
    /// Start of the current leaderless period, and the number of checks in it.
    still: Option<(Duration, u32)>,
    last: (u64, u64),
}

impl Patience {
    /// Creates a tracker with the leaderless timeout `after`.
    #[must_use]
    pub fn new(after: Duration) -> Self {
        Self { after, still: None, last: (0, 0) }
    }

    /// Records a check at the monotonic time `at`, and returns whether the cluster is stuck.
    pub fn look(&mut self, at: Duration, sight: Sight) -> bool {
        let Sight::Seen { is_led, term, index } = sight else {
            self.still = None;
            return false;
        };
        let (last_term, last_index) = self.last;
        self.last = (term.max(last_term), index.max(last_index));
        // A succession of leaders that commit nothing counts as no leader.
        let gets_nowhere = term > last_term && last_term > 0 && index <= last_index;
        if (is_led && !gets_nowhere) || (index > last_index && last_index > 0) {
            self.still = None;
            return false;
        }
        let (since, times) = self.still.map_or((at, 1), |(since, times)| (since, times + 1));
        self.still = Some((since, times));
        times >= TIMES_MIN && at.saturating_sub(since) >= self.after
    }

    /// Restarts the timeout at `at`, because this host's etcd was just started.
    pub fn begin_anew(&mut self, at: Duration) {
        self.still = Some((at, 0));
    }

    /// Length of the current leaderless period at the time `at`.
    #[must_use]
    pub fn still_for(&self, at: Duration) -> Duration {
        self.still.map_or(Duration::ZERO, |(since, _)| at.saturating_sub(since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOBODY: Sight = Sight::Seen { is_led: false, term: 0, index: 0 };

    fn seen(is_led: bool, term: u64, index: u64) -> Sight {
        Sight::Seen { is_led, term, index }
    }

    /// The second at which the cluster first counts as stuck, with one check per second.
    fn believed(sights: impl Iterator<Item = Sight>) -> Option<usize> {
        let mut patience = Patience::new(Duration::from_secs(30));
        let mut at = 0..;
        sights
            .take(200)
            .position(|sight| patience.look(Duration::from_secs(at.next().unwrap()), sight))
    }

    #[test]
    fn only_what_stands_still_for_long_is_stuck() {
        assert_eq!(believed(std::iter::repeat(NOBODY)), Some(30));
        assert_eq!(believed((0..).map(|at| seen(false, 5 + at, 9))), Some(30));
        // Leaders are elected, but commit nothing.
        assert_eq!(believed((0..).map(|at| seen(at % 2 == 0, 5 + at, 9))), Some(31));
        assert_eq!(believed(std::iter::repeat(seen(true, 5, 9))), None);
        assert_eq!(believed((0..).map(|at| seen(false, 5, 9 + at / 20))), None);
        assert_eq!(believed((0..).map(|at| seen(at % 25 == 0, 5, 9))), None);
        assert_eq!(believed(std::iter::repeat(Sight::Barred)), None);
        let barred = (0..).map(|at| if at % 25 == 24 { Sight::Barred } else { NOBODY });
        assert_eq!(believed(barred), None);
    }

    /// Without a new timeout, every restart would at once raise the alert that the cluster has no
    /// leader despite intact data.
    #[test]
    fn an_etcd_that_was_just_started_has_time_to_find_the_others() {
        let mut patience = Patience::new(Duration::from_secs(30));
        let mut look = |at| patience.look(Duration::from_secs(at), NOBODY);
        assert!((0..=30).fold(false, |_, at| look(at)));
        patience.begin_anew(Duration::from_secs(30));
        let mut look = |at| patience.look(Duration::from_secs(at), NOBODY);
        assert_eq!((31..100).find(|at| look(*at)), Some(60));
    }

    #[test]
    fn it_is_looked_often_enough() {
        let mut patience = Patience::new(Duration::from_secs(1));
        let looks = (0..20).map(|at| patience.look(Duration::from_secs(at * 60), NOBODY));
        assert_eq!(looks.filter(|stuck| !stuck).count(), 9);
    }
}
