//! Runs periodic health checks and, if configured, repairs the member on this host.

use super::keeping;
use super::{Level, Ward};
use crate::health::{Next, Report, STATE_FILE, Times};
use crate::records::{self, Outcome, Record, Run, now};
use jiff::{SignedDuration, Timestamp};
use rekindle_archive::{Store, StoreFault};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Timeout for one `rekindle check` process, which normally finishes within seconds.
const LOOK_MAX: Duration = Duration::from_secs(60);
/// Timeout for one repair. A member with a large database needs a long time to catch up.
const REPAIR_MAX: Duration = Duration::from_secs(2 * 3600);
/// Minimum time before retrying a failed repair, and between replacements of the same member.
const REPAIR_EVERY: Duration = Duration::from_secs(3600);
const HOUR: SignedDuration = SignedDuration::from_hours(1);
/// Maximum number of restarts per [`REPAIR_EVERY`]. Restarting does not fix an etcd that crashes
/// more often.
const RESTARTS_MAX: usize = 3;
const JOB: &str = "repair";

pub(super) fn run(ward: &Arc<Ward>) {
    let mut repairing = Repairing { ward, restarts: Vec::new(), failed: None };
    loop {
        let (began, check) = (Instant::now(), &ward.cluster.check);
        let next = look(ward);
        next.iter().for_each(|next| repairing.consider(next));
        // With automatic repair, check more often while a problem is unconfirmed, so that the
        // repair starts sooner.
        let waits = check.repair && next.is_some_and(|next| next.decision == "wait");
        let every = check.every.0 / if waits { check.fails_after.max(1) } else { 1 };
        if ward.stop.wait(every.saturating_sub(began.elapsed()).max(Duration::from_millis(100))) {
            return;
        }
    }
}

fn look(ward: &Ward) -> Option<Next> {
    let check = &ward.cluster.check;
    let words = [
        "check".to_owned(),
        format!("--state={}", ward.directory.join(STATE_FILE).display()),
        format!("--failure-threshold={}", check.fails_after),
        format!("--success-threshold={}", check.well_after),
    ];
    let ended = ward.program.run(&words, &ward.stop, LOOK_MAX, |_| ());
    if ward.stop.is_set() {
        return None;
    }
    let fault = match ended {
        Ok(ended) => match serde_json::from_str::<Report>(ended.stdout.trim()) {
            Ok(report) => {
                let times = Times { fails: check.fails_after, well: check.well_after };
                let next = report.next.clone();
                ward.state(|state| state.health.hear(report, now(), times));
                return Some(next);
            }
            Err(_) if ended.too_long => "`rekindle check` timed out".to_owned(),
            Err(error) => ended.failure.map_or_else(|| error.to_string(), |it| it.reason()),
        },
        Err(error) => format!("cannot start `rekindle check`: {error}"),
    };
    ward.state(|state| state.health.fail(fault, now()));
    None
}

struct Repairing<'a> {
    ward: &'a Arc<Ward>,
    restarts: Vec<Instant>,
    failed: Option<Instant>,
}

impl Repairing<'_> {
    /// Performs the recommended repair if it may run automatically, or records why it cannot.
    fn consider(&mut self, next: &Next) {
        let is_ours = next.decision == "do" && next.here;
        if !is_ours || !self.ward.cluster.check.repair {
            return;
        }
        let hindrance = match next.step.as_deref() {
            _ if self.ward.state(|state| state.paused.is_some()) => {
                Some("automatic repair is paused".to_owned())
            }
            _ if self.failed.is_some_and(|at| at.elapsed() < REPAIR_EVERY) => return,
            Some("restart") => self.restart(),
            Some("replace") => self.replace(),
            _ => return,
        };
        self.ward.state(|state| state.health.hindrance = hindrance);
    }

    fn restart(&mut self) -> Option<String> {
        self.restarts.retain(|at| at.elapsed() < REPAIR_EVERY);
        if self.restarts.len() >= RESTARTS_MAX {
            return Some(format!(
                "etcd was already restarted {RESTARTS_MAX} times in the last hour"
            ));
        }
        self.restarts.push(Instant::now());
        self.make(&self.run_of(now()), &["on-host", "start"])
    }

    /// Replaces this host's member. Only one agent may do so at a time, so the archive must be
    /// reachable for coordination.
    fn replace(&mut self) -> Option<String> {
        let Some(archive) = self.ward.cluster.archives.first() else {
            return Some(
                "automatic member replacement requires an archive, which agents use to coordinate"
                    .to_owned(),
            );
        };
        let claimed = self.ward.open(archive).and_then(|archive| {
            self.claim(archive.store(), now()).map_err(|fault| fault.to_string())
        });
        match claimed {
            Ok(Ok(run)) => self.make(&run, &["replace", "--yes"]),
            Ok(Err(why)) => Some(why),
            Err(fault) => Some(format!("cannot coordinate with the other agents: {fault}")),
        }
    }

    /// Claims the right to replace a member. The inner error gives the reason for a refusal:
    /// another replacement is in progress, or this member was replaced in the last hour.
    fn claim(&self, store: &Store, now: Timestamp) -> Result<Result<Run, String>, StoreFault> {
        let (hour_before, own) = (now.checked_sub(HOUR).unwrap_or(now), &self.ward.agent.id);
        let mut run = self.run_of(hour(now));
        for slot in [hour(hour_before), run.slot] {
            let of_slot = records::attempts(store, &self.run_of(slot))?;
            if slot == run.slot {
                run.attempt =
                    of_slot.last_key_value().map_or(1, |(last, _)| last.saturating_add(1));
            }
            for attempt in of_slot.into_values().filter(|it| it.claimed > hour_before) {
                if attempt.agent == *own {
                    return Ok(Err(
                        "the member on this host was already replaced in the last hour".to_owned(),
                    ));
                }
                if attempt.ended.is_none() {
                    let why = format!("agent {} is already replacing a member", attempt.agent);
                    return Ok(Err(why));
                }
            }
        }
        let is_ours = run.claim(store, &self.ward.agent, now)?;
        Ok(if is_ours {
            Ok(run)
        } else {
            Err("another agent started a member replacement first".to_owned())
        })
    }

    fn run_of(&self, slot: Timestamp) -> Run {
        Run { cluster: self.ward.cluster.name.clone(), job: JOB.to_owned(), slot, attempt: 1 }
    }

    /// Runs a repair command and saves the job run. Returns the error message if the repair failed.
    fn make(&mut self, run: &Run, words: &[&str]) -> Option<String> {
        let (ward, began) = (self.ward, now());
        ward.say(
            Level::Warning,
            Some(JOB),
            format!("starting automatic repair: rekindle {}", words.join(" ")),
        );
        let words: Vec<_> = words.iter().map(|word| (*word).to_owned()).collect();
        let program = ward.program.plain();
        let heard = Arc::clone(ward);
        let hear = move |message| heard.relay(Some(JOB), message);
        let ended = program.run(&words, &ward.stop, REPAIR_MAX, hear);
        let (outcome, why) = match ended {
            Ok(ended) if ended.code == Some(0) => (Outcome::Done, None),
            Ok(_) if ward.stop.is_set() => (Outcome::Interrupted, None),
            Ok(ended) => (Outcome::of_code(ended.code), ended.failure.map(|it| it.reason())),
            Err(error) => (Outcome::Failed, Some(error.to_string())),
        };
        let command = [vec!["rekindle".to_owned()], words, program.also].concat();
        let record = Record::new(run, &ward.agent, began, now(), outcome);
        let record = Record { command, reason: why.clone(), ..record };
        keeping::keep(ward, &record);
        if outcome == Outcome::Failed || outcome == Outcome::Refused {
            self.failed = Some(Instant::now());
            let why = why.unwrap_or_else(|| "no error message was printed".to_owned());
            ward.say(Level::Warning, Some(JOB), &*why);
            return Some(format!("automatic repair failed: {why}"));
        }
        ward.say(Level::Info, Some(JOB), format!("automatic repair ended: {}", outcome.label()));
        None
    }
}

/// Rounds a time down to the full hour.
fn hour(at: Timestamp) -> Timestamp {
    let over = at.as_second().rem_euclid(i64::try_from(REPAIR_EVERY.as_secs()).unwrap_or(1));
    let whole = at.checked_sub(SignedDuration::from_secs(over)).unwrap_or(at);
    Timestamp::from_second(whole.as_second()).unwrap_or(whole)
}
