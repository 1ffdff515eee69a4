//! Decides which of the agents that share an archive runs a job for a slot.
//!
//! The agent that first creates an attempt's claim runs it, and writes a record when it ends. A
//! claim that has no record for too long is considered abandoned, and any agent may make the next
//! attempt. If clock skew or an inconsistent storage backend lets two agents run the same job, the
//! only effect is one extra backup.

use crate::records::Outcome;
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of attempts at a slot after a failure. Attempts that find the cluster or storage
/// unreachable are retried without limit.
const ATTEMPTS_MAX: u32 = 4;
/// Delay before the first retry. It doubles with each attempt, up to `RETRY_MAX`.
const RETRY_MIN: Duration = Duration::from_secs(10);
const RETRY_MAX: Duration = Duration::from_secs(600);

/// The known attempts at a slot, by attempt number starting at 1.
pub type Attempts = BTreeMap<u32, Attempt>;

/// One attempt to run a job for a slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// ID of the agent that claimed the attempt.
    pub agent: String,
    /// Time when the attempt was claimed.
    pub claimed: Timestamp,
    /// Result and end time. `None` if the attempt has no record yet.
    pub ended: Option<(Outcome, Timestamp)>,
}

/// An agent's next step for a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    /// Claim and run the attempt with this number.
    Make(u32),
    /// Do nothing until this time.
    Wait(Timestamp),
    /// The slot has succeeded or will not be retried.
    Over,
}

/// Decides the next step for agent `me`. `patience` is the time after which a claim without a
/// record is considered abandoned.
#[must_use]
pub fn turn(attempts: &Attempts, me: &str, now: Timestamp, patience: Duration) -> Turn {
    let Some((number, last)) = attempts.last_key_value() else { return Turn::Make(1) };
    let next = number.saturating_add(1);
    let at = match last.ended {
        Some((Outcome::Done | Outcome::Refused, _)) => return Turn::Over,
        Some((Outcome::Failed, _)) if *number >= ATTEMPTS_MAX => return Turn::Over,
        // An interruption is not a failure, so retry immediately.
        Some((Outcome::Interrupted, _)) => return Turn::Make(next),
        Some((Outcome::Failed | Outcome::Away, ended)) => {
            let doubled = RETRY_MIN.saturating_mul(1 << number.saturating_sub(1).min(16));
            later(ended, doubled.min(RETRY_MAX))
        }
        // This agent made the claim and then exited without writing a record.
        None if last.agent == me => return Turn::Make(next),
        None => later(last.claimed, patience),
    };
    if at <= now { Turn::Make(next) } else { Turn::Wait(at) }
}

fn later(at: Timestamp, time: Duration) -> Timestamp {
    let time = SignedDuration::try_from(time).unwrap_or(SignedDuration::MAX);
    at.checked_add(time).unwrap_or(Timestamp::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Duration = Duration::from_secs(3600);

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(1_000_000 + second).unwrap()
    }

    fn what(attempts: &[(&str, Option<Outcome>)], now: i64) -> Turn {
        let attempt = |(agent, outcome): &(&str, Option<Outcome>)| Attempt {
            agent: (*agent).to_owned(),
            claimed: at(0),
            ended: outcome.map(|outcome| (outcome, at(100))),
        };
        let attempts = (1..).zip(attempts.iter().map(attempt)).collect();
        turn(&attempts, "me", at(now), PATIENCE)
    }

    #[test]
    fn one_does_it_and_who_dies_is_followed() {
        assert_eq!(what(&[], 0), Turn::Make(1));
        assert_eq!(what(&[("other", None)], 0), Turn::Wait(at(3600)));
        assert_eq!(what(&[("other", None)], 3600), Turn::Make(2));
        assert_eq!(what(&[("me", None)], 1), Turn::Make(2), "this agent crashed and restarted");
        assert_eq!(what(&[("other", Some(Outcome::Done))], 100), Turn::Over);
        assert_eq!(what(&[("me", Some(Outcome::Interrupted))], 100), Turn::Make(2));
    }

    #[test]
    fn what_fails_is_tried_again_later_and_later() {
        let failed = ("other", Some(Outcome::Failed));
        assert_eq!(what(&[failed], 100), Turn::Wait(at(110)));
        assert_eq!(what(&[failed], 110), Turn::Make(2));
        assert_eq!(what(&[failed; 2], 110), Turn::Wait(at(120)));
        assert_eq!(what(&[failed; 4], 9999), Turn::Over);
        // An unreachable target may return at any time, so retries never stop.
        let away = ("other", Some(Outcome::Away));
        assert_eq!(what(&[away; 20], 100), Turn::Wait(at(700)));
        assert_eq!(what(&[away; 20], 700), Turn::Make(21));
        // A refused job would be refused again.
        assert_eq!(what(&[("other", Some(Outcome::Refused))], 100), Turn::Over);
    }
}
