//! Decides which of the agents that share an archive runs a job for a slot.
//!
//! The agent that first creates an attempt's claim runs it, and writes a record when it ends. A
//! claim that has no record for too long is considered abandoned, and any agent may make the next
//! attempt. If clock skew or an inconsistent storage backend lets two agents run the same job, the
//! only effect is one extra backup.

use super::records::Outcome;
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of attempts at one scheduled run after a failure. Attempts that find the cluster
/// or storage unreachable are retried without limit.
const ATTEMPTS_MAX: u32 = 4;
/// Delay before the first retry. It doubles with each attempt, up to `RETRY_MAX`.
const RETRY_MIN: Duration = Duration::from_secs(10);
const RETRY_MAX: Duration = Duration::from_secs(600);

/// The known attempts at one scheduled run of a job, by attempt number starting at 1.
pub(crate) type Attempts = BTreeMap<u32, Attempt>;

/// One attempt to run a job for one scheduled time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Attempt {
    /// ID of the agent that claimed the attempt, reserving it for itself.
    pub agent: String,
    /// Time when an agent reserved (claimed) the attempt.
    pub claimed_at: Timestamp,
    /// Result and end time. `None` if the attempt has no recorded result yet.
    pub ended: Option<(Outcome, Timestamp)>,
}

/// An agent's next step for one scheduled run of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SlotAction {
    /// Reserve (claim) and run the attempt with this number.
    Run(u32),
    /// Do nothing until this time.
    Wait(Timestamp),
    /// The scheduled run has succeeded or will not be retried.
    Finished,
}

/// Decides the next step for agent `me`. `claim_timeout` is the time after which an attempt that
/// was reserved but has no recorded result is considered abandoned.
pub(crate) fn next_action(
    attempts: &Attempts,
    me: &str,
    now: Timestamp,
    claim_timeout: Duration,
) -> SlotAction {
    let Some((number, last)) = attempts.last_key_value() else { return SlotAction::Run(1) };
    let next = number.saturating_add(1);
    let at = match last.ended {
        Some((Outcome::Done | Outcome::Refused, _)) => return SlotAction::Finished,
        Some((Outcome::Failed, _)) if *number >= ATTEMPTS_MAX => return SlotAction::Finished,
        // An interruption is not a failure, so retry immediately.
        Some((Outcome::Interrupted, _)) => return SlotAction::Run(next),
        Some((Outcome::Failed | Outcome::Away, ended)) => {
            let doubled = RETRY_MIN.saturating_mul(1 << number.saturating_sub(1).min(16));
            add_saturating(ended, doubled.min(RETRY_MAX))
        }
        // This agent made the claim and then exited without writing a record.
        None if last.agent == me => return SlotAction::Run(next),
        None => add_saturating(last.claimed_at, claim_timeout),
    };
    if at <= now { SlotAction::Run(next) } else { SlotAction::Wait(at) }
}

fn add_saturating(at: Timestamp, time: Duration) -> Timestamp {
    let time = SignedDuration::try_from(time).unwrap_or(SignedDuration::MAX);
    at.checked_add(time).unwrap_or(Timestamp::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLAIM_TIMEOUT: Duration = Duration::from_secs(3600);

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(1_000_000 + second).unwrap()
    }

    fn action_for(attempts: &[(&str, Option<Outcome>)], now: i64) -> SlotAction {
        let attempt = |(agent, outcome): &(&str, Option<Outcome>)| Attempt {
            agent: (*agent).to_owned(),
            claimed_at: at(0),
            ended: outcome.map(|outcome| (outcome, at(100))),
        };
        let attempts = (1..).zip(attempts.iter().map(attempt)).collect();
        next_action(&attempts, "me", at(now), CLAIM_TIMEOUT)
    }

    #[test]
    fn one_agent_runs_and_abandoned_claim_is_taken_over() {
        assert_eq!(action_for(&[], 0), SlotAction::Run(1));
        assert_eq!(action_for(&[("other", None)], 0), SlotAction::Wait(at(3600)));
        assert_eq!(action_for(&[("other", None)], 3600), SlotAction::Run(2));
        assert_eq!(
            action_for(&[("me", None)], 1),
            SlotAction::Run(2),
            "this agent crashed and restarted"
        );
        assert_eq!(action_for(&[("other", Some(Outcome::Done))], 100), SlotAction::Finished);
        assert_eq!(action_for(&[("me", Some(Outcome::Interrupted))], 100), SlotAction::Run(2));
    }

    #[test]
    fn failures_are_retried_with_backoff() {
        let failed = ("other", Some(Outcome::Failed));
        assert_eq!(action_for(&[failed], 100), SlotAction::Wait(at(110)));
        assert_eq!(action_for(&[failed], 110), SlotAction::Run(2));
        assert_eq!(action_for(&[failed; 2], 110), SlotAction::Wait(at(120)));
        assert_eq!(action_for(&[failed; 4], 9999), SlotAction::Finished);
        // An unreachable target may return at any time, so retries never stop.
        let unreachable = ("other", Some(Outcome::Away));
        assert_eq!(action_for(&[unreachable; 20], 100), SlotAction::Wait(at(700)));
        assert_eq!(action_for(&[unreachable; 20], 700), SlotAction::Run(21));
        // A refused job would be refused again.
        assert_eq!(action_for(&[("other", Some(Outcome::Refused))], 100), SlotAction::Finished);
    }
}
