//! Publishes the status of automatic recovery to the agent and to `rekindle check`.

use super::memory;
use crate::configured;
use crate::failure::{Code, Failure};
use jiff::{SignedDuration, Timestamp};
use rekindle_agent::unattended::{FILE, Phase, Standing};
use rekindle_recovery::unattended::{Own, Question, Seen, Step};
use std::collections::BTreeSet;
use std::io::Write;
use std::path::PathBuf;

const REPLACE: &str = "run `rekindle replace` on this host";

/// Time within which hosts that start together are expected to have registered.
const SETTLES_WITHIN: SignedDuration = SignedDuration::from_mins(5);

pub(super) struct Telling {
    path: PathBuf,
    last: Option<Standing>,
}

/// The status that this host's automatic recovery process last published.
pub(crate) fn told() -> Option<Standing> {
    configured::cluster()?.unattended.as_ref()?;
    let text = std::fs::read_to_string(configured::state()?.join(FILE)).ok()?;
    Standing::parse(&text)
}

impl Telling {
    pub(super) fn new() -> Result<Self, Failure> {
        Ok(Self { path: memory::directory()?.join(FILE), last: None })
    }

    /// Whether the status is ready, or has been unchanged for so long that frequent polling is
    /// pointless.
    pub(super) fn is_settled(&self) -> bool {
        self.last.as_ref().is_some_and(|last| {
            let age = Timestamp::now().duration_since(last.since);
            last.phase == Phase::Ready || age > SETTLES_WITHIN
        })
    }

    /// Whether the last published status was a recovery in progress.
    pub(super) fn is_at_work(&self) -> bool {
        self.last.as_ref().is_some_and(|last| last.phase == Phase::AtWork)
    }

    pub(super) fn say(&mut self, phase: Phase, what: &str, remedy: Option<&str>) {
        let (what, remedy) = (what.to_owned(), remedy.map(str::to_owned));
        let is_same =
            |last: &Standing| (last.phase, &last.what, &last.remedy) == (phase, &what, &remedy);
        if self.last.as_ref().is_some_and(is_same) {
            return;
        }
        tracing::debug!(?phase, "{what}");
        let standing = Standing { phase, what, remedy, since: Timestamp::now() };
        let text = standing.print();
        // A closed pipe to the agent must not stop the recovery.
        let _ = writeln!(std::io::stdout(), "{text}");
        if let Err(failure) = memory::write(&self.path, text.as_bytes()) {
            eprintln!("warning: {}", failure.what);
        }
        self.last = Some(standing);
    }

    /// Publishes a failure. The caller retries the step.
    pub(super) fn failed(&mut self, failure: &Failure, is_idle: bool) {
        let phase = match (failure.code, is_idle) {
            (_, true) => Phase::NotReady,
            (Code::Refused | Code::BadData | Code::Usage, false) => Phase::Asks,
            _ => Phase::AtWork,
        };
        self.say(
            phase,
            &format!("the last step failed and will be retried: {}", failure.what),
            failure.remedy.as_deref(),
        );
    }

    /// Publishes the status that corresponds to the next step.
    pub(super) fn of(
        &mut self,
        step: &Step<String>,
        own: &Own<String>,
        seen: &Seen<String>,
        hindrance: Option<&str>,
    ) {
        match step {
            Step::Ask(Question::WhyItDoesNotServe) => self.say(
                Phase::Asks,
                "the cluster still has no leader, although a quorum of members has intact data \
                 and was restarted",
                Some(
                    "check certificates, addresses and the network: run `rekindle doctor` on \
                      each host",
                ),
            ),
            Step::Ask(Question::WhereAre(missing)) => self.ask_for(missing, own),
            Step::Join if own.fenced.is_none() && own.is_stuck && !seen.unheard().is_empty() => {
                self.ask_for(&seen.unheard(), own);
            }
            Step::Ask(Question::FromWhat) => self.say(
                Phase::Asks,
                "no usable data or backup was found, or the cluster has members that are not in \
                 autoRecovery.hosts",
                Some(
                    "run `rekindle agent pause`, then `rekindle recover` with --from or with a \
                      restore point of an archive",
                ),
            ),
            Step::Join => self.say(
                Phase::Asks,
                "the cluster was recovered without this host's member",
                Some(REPLACE),
            ),
            Step::Wait if own.fenced.is_none() && !own.is_stuck => match hindrance {
                Some(why) => self.say(Phase::NotReady, why, None),
                None => self.say(
                    Phase::Ready,
                    "the cluster has a leader, and all hosts are registered for automatic recovery",
                    None,
                ),
            },
            _ => {
                let open = seen.open();
                let round = seen.rounds.get(usize::from(open.0));
                let said = |count: Option<usize>| count.unwrap_or_default();
                let what = format!(
                    "recovering the cluster (attempt {}). Hosts: {}, reporting no leader: {}, \
                     voted for recovery: {}",
                    open.0,
                    seen.bound().len(),
                    said(round.map(|round| round.suspects.len())),
                    said(round.map(|round| round.votes.len())),
                );
                self.say(Phase::AtWork, &what, None);
            }
        }
    }

    /// Alerts an administrator about hosts that have not reported. They are either off, or serving
    /// without this host.
    fn ask_for(&mut self, missing: &BTreeSet<String>, own: &Own<String>) {
        let names: Vec<_> = missing.iter().map(String::as_str).collect();
        let mut remedy = format!(
            "make sure that `rekindle agent` is running on those hosts. If they are permanently \
             off, run `rekindle recover --declare-dead {} --reason TEXT`",
            names.join(",")
        );
        if own.data.is_none() {
            remedy +=
                &format!(". If they are healthy and only this host cannot reach them, {REPLACE}");
        }
        let what = format!(
            "the cluster has no leader, and these hosts have not reported their state: {}",
            names.join(", ")
        );
        self.say(Phase::Asks, &what, Some(&remedy));
    }
}
