//! Keeps the ages in the agent's state right when the system clock is set.
//!
//! An age is the difference of two readings of that clock. After a step, the times that the agent has
//! observed itself are moved by the same amount. Times that are stored in an archive stay as they are.

use super::{AgentState, ClusterState};
use jiff::{SignedDuration, Timestamp};
use std::time::{Duration, Instant};

/// The smallest change of the system clock that counts as a step.
const STEP_MIN: Duration = Duration::from_secs(2);

/// The system clock and the monotonic clock at one moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClockReading {
    pub system: Timestamp,
    monotonic: Instant,
}

impl ClockReading {
    /// Returns `None` if the thread was suspended between the two clocks.
    pub(super) fn take() -> Option<Self> {
        let monotonic = Instant::now();
        let system = Timestamp::now();
        (monotonic.elapsed() < STEP_MIN / 2).then_some(Self { system, monotonic })
    }

    /// The amount by which the system clock was set since `earlier`, if it was.
    pub(super) fn step_since(self, earlier: Self) -> Option<SignedDuration> {
        let elapsed = SignedDuration::try_from(self.monotonic - earlier.monotonic).ok()?;
        let step = self.system.duration_since(earlier.system) - elapsed;
        (step.unsigned_abs() >= STEP_MIN).then_some(step)
    }
}

impl AgentState {
    /// Moves the observed times by `step`. `now` is the time after the step.
    pub(super) fn follow_clock_step(&mut self, step: SignedDuration, now: Timestamp) {
        self.clock_step += step;
        let mut times = vec![&mut self.started_at];
        for state in self.clusters.values_mut() {
            // A paused machine sees a step too, and its backups are as old as the clock says. So a
            // success never becomes more recent, and each job gets the time for another run.
            state.resumed_at = Some(now);
            for job in state.jobs.values_mut() {
                job.last_success = job.last_success.map(|at| at.min(now));
                // A run in the future would hide the results of the next ones.
                job.last_run = job.last_run.take().map(|run| run.not_later_than(now));
                job.failing = job
                    .failing
                    .take()
                    .map(|(since, run)| (since.min(now), run.not_later_than(now)));
            }
            state.collect_observed_times(&mut times);
        }
        for time in times {
            *time = time.saturating_add(step).unwrap_or(*time);
        }
    }
}

impl ClusterState {
    fn collect_observed_times<'a>(&'a mut self, times: &mut Vec<&'a mut Timestamp>) {
        fn since<T>(dated: &mut Option<(Timestamp, T)>) -> Option<&mut Timestamp> {
            dated.as_mut().map(|(since, _)| since)
        }
        let Self { capture, archives, listings, checks, jobs, health, outages, disk, .. } = self;
        let mut optional = vec![
            disk.busy_since.as_mut(),
            since(&mut disk.failure),
            health.checked_at.as_mut(),
            health.unknown_since.as_mut(),
            since(&mut health.failure),
            since(&mut health.needed_action),
        ];
        times.extend(health.problems.values_mut().map(|problem| &mut problem.since));
        if let Some(capture) = capture {
            times.extend([&mut capture.first_started_at, &mut capture.since]);
            times.extend(capture.revision_samples.iter_mut().map(|(at, _)| at));
            optional.extend([capture.last_contact.as_mut(), since(&mut capture.timeline_change)]);
        }
        for archive in archives.values_mut() {
            times.extend(archive.pending_revisions.iter_mut().map(|(_, at)| at));
            optional.extend([archive.complete_at.as_mut(), since(&mut archive.base_failure)]);
        }
        for listing in listings.values_mut() {
            optional.extend([since(&mut listing.failure), listing.incomplete_since.as_mut()]);
        }
        for checks in checks.values_mut() {
            optional.extend([checks.read_at.as_mut(), checks.failing_since.as_mut()]);
            optional.push(since(&mut checks.key_failure));
        }
        for job in jobs.values_mut() {
            optional.extend([job.since.as_mut(), job.running_since.as_mut()]);
        }
        for outage in outages.values_mut() {
            optional.extend([Some(&mut outage.since), outage.until.as_mut()]);
        }
        times.extend(optional.into_iter().flatten());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::records::{AgentIdentity, JobRun, Outcome, Record};
    use crate::state::JobState;

    #[test]
    fn a_failure_from_a_clock_that_was_ahead_ends_with_the_next_success() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let run = |second, outcome| {
            let run = JobRun { cluster: "a".into(), job: "j".into(), slot: at(second), attempt: 1 };
            let agent = AgentIdentity { id: "id".into(), host: "host".into() };
            Record::new(&run, &agent, at(second), at(second), outcome)
        };
        let (mut agent, mut job) = (AgentState::new(at(0)), JobState::default());
        job.apply_record(run(700, Outcome::Refused), true);
        agent.clusters.entry("a".into()).or_default().jobs.insert("j".into(), job);
        agent.follow_clock_step(SignedDuration::from_secs(-600), at(101));
        let mut job = agent.clusters["a"].jobs["j"].clone();
        job.apply_record(run(102, Outcome::Done), true);
        assert_eq!(job.failing, None);
    }
}
