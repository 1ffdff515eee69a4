//! Publishes the status of automatic recovery to the agent and to `rekindle check`.

use super::advice::{add_commands, advise, advise_about};
use super::local_state;
use crate::plan::auto_recovery::{Escalation, LedgerView, OwnState, Step};
use crate::remedy::{Action, Host, Remedy};
use jiff::{SignedDuration, Timestamp};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_os::advice::Advice;
use rekindle_protocol::auto_recovery::{Phase, STATUS_FILE, Standing};
use rekindle_protocol::exit::Code;
use std::collections::BTreeSet;
use std::path::PathBuf;

/// Time within which hosts that start together are expected to have registered.
const REGISTRATION_TIMEOUT: SignedDuration = SignedDuration::from_mins(5);

pub(super) struct StatusPublisher {
    context: Context,
    path: PathBuf,
    last: Option<Standing>,
}

/// The status that this host's automatic recovery process last published.
pub(crate) fn read_status(context: &Context) -> Option<Standing> {
    local_state::auto_recovery(context)?;
    let text = std::fs::read_to_string(context.state_dir()?.join(STATUS_FILE)).ok()?;
    Standing::parse(&text)
}

/// [`advice_for_administrator`] from this host. The status of a process that has ended is out of date.
pub(crate) fn current_advice(context: &Context) -> Option<Advice> {
    advice_for_administrator(&read_status(context)?)
        .filter(|_| local_state::is_process_running(context))
}

/// The step that replaces the advice for a manual recovery, which would interfere with the agents.
pub(crate) fn advice_for_administrator(standing: &Standing) -> Option<Advice> {
    let mut words = standing.suggestions.iter().flat_map(|suggestion| &suggestion.argv).peekable();
    // The agents may leave the diagnosis to `doctor`.
    let has_repair = words.peek().is_some() && words.all(|word| *word != "doctor".into());
    match (standing.phase, &standing.remedy) {
        (Phase::AtWork, _) => Some(Advice::from(
            "wait for automatic recovery, which is in progress, and run this command again",
        )),
        (Phase::Asks, Some(remedy)) if has_repair => {
            Some(Advice::from(remedy).describing(standing.suggestions.clone()))
        }
        _ => None,
    }
}

impl StatusPublisher {
    pub(super) fn new(context: &Context) -> Result<Self, Failure> {
        let path = local_state::state_dir(context)?.join(STATUS_FILE);
        Ok(Self { context: context.clone(), path, last: None })
    }

    /// Whether the status is ready, or has been unchanged for so long that frequent polling is
    /// pointless.
    pub(super) fn is_settled(&self) -> bool {
        self.last.as_ref().is_some_and(|last| {
            let age = Timestamp::now().duration_since(last.since);
            last.phase == Phase::Ready || age > REGISTRATION_TIMEOUT
        })
    }

    /// Whether the last published status was a recovery in progress.
    pub(super) fn is_recovering(&self) -> bool {
        self.last.as_ref().is_some_and(|last| last.phase == Phase::AtWork)
    }

    pub(super) fn publish(&mut self, phase: Phase, message: &str, remedy: Option<Remedy>) {
        let advice = remedy.map(|remedy| advise(&self.context, &remedy));
        let message = message.to_owned();
        let remedy = advice.as_ref().map(Advice::to_string);
        let is_same =
            |last: &Standing| (last.phase, &last.what, &last.remedy) == (phase, &message, &remedy);
        if self.last.as_ref().is_some_and(is_same) {
            return;
        }
        tracing::debug!(?phase, "{message}");
        let suggestions = advice.iter().flat_map(Advice::suggestions).cloned().collect();
        let standing =
            Standing { phase, what: message, remedy, since: Timestamp::now(), suggestions };
        let text = standing.to_json();
        // A closed pipe to the agent must not stop the recovery.
        let _ = self.context.print(&format!("{text}\n"));
        if let Err(failure) = local_state::write_durably(&self.path, text.as_bytes()) {
            self.context.warn(&failure.message);
        }
        self.last = Some(standing);
    }

    /// Publishes a failure. The caller retries the step.
    pub(super) fn publish_failure(&mut self, failure: &Failure, is_idle: bool) {
        let phase = match (failure.code, is_idle) {
            (_, true) => Phase::NotReady,
            (Code::Refused | Code::BadData | Code::Usage, false) => Phase::Asks,
            _ => Phase::AtWork,
        };
        self.publish(
            phase,
            &format!(
                "a step of automatic recovery failed and will be retried: {}",
                failure.message
            ),
            add_commands(&self.context, failure.clone()).remedy.map(Remedy::from),
        );
    }

    /// Publishes the status that corresponds to the next step.
    pub(super) fn publish_step(
        &mut self,
        step: &Step<String>,
        own: &OwnState<String>,
        view: &LedgerView<String>,
        blocker: Option<&str>,
        sees_leader: bool,
    ) {
        match step {
            Step::Escalate(Escalation::NoLeaderAfterRestart) => self.publish(
                Phase::Asks,
                "the cluster still has no leader, although a quorum of members has intact data \
                 and was restarted",
                Some(remedy![
                    "check certificates, addresses and the network: run ",
                    Action::Doctor.on(Host::Each),
                    " on each host"
                ]),
            ),
            Step::Escalate(Escalation::MissingHosts(missing)) => {
                self.alert_missing_hosts(missing, own);
            }
            Step::Join
                if own.fenced_epoch.is_none()
                    && own.is_stuck
                    && !view.unreported_hosts().is_empty() =>
            {
                self.alert_missing_hosts(&view.unreported_hosts(), own);
            }
            Step::Escalate(Escalation::NoUsableSource) => self.publish(
                Phase::Asks,
                if has_forked(view) {
                    "a member's data and the archive each have writes that the other lacks. etcd was \
                     started with an empty or old data directory"
                } else {
                    "no usable data or backup was found, or the cluster has members that are not in \
                     autoRecovery.hosts"
                },
                Some(remedy![
                    "run ",
                    Action::PauseAgent,
                    ", then ",
                    Action::RecoverMember,
                    " to keep one member's data, or ",
                    Action::RecoverPoint,
                    " to restore a backup"
                ]),
            ),
            Step::Join => self.publish(
                Phase::Asks,
                "the cluster was recovered without this host's member",
                // `replace` needs an available cluster.
                Some(match sees_leader {
                    true => remedy!["run ", Action::Replace, " on this host"],
                    false => crate::remedy::recover_cluster(),
                }),
            ),
            Step::Wait if own.fenced_epoch.is_none() && !own.is_stuck => match blocker {
                Some(why) => self.publish(Phase::NotReady, why, None),
                None => self.publish(
                    Phase::Ready,
                    "the cluster has a leader, and all hosts are registered for automatic recovery",
                    None,
                ),
            },
            _ => {
                let open = view.open_epoch();
                let round = view.rounds.get(usize::from(open.0));
                let count_or_zero = |count: Option<usize>| count.unwrap_or_default();
                let message = format!(
                    "recovering the cluster (attempt {}). Required hosts: {}. Hosts that see no \
                     leader: {}. Hosts that have stopped etcd and reported their data: {}",
                    open.0,
                    view.required_hosts().len(),
                    count_or_zero(round.map(|round| round.suspects.len())),
                    count_or_zero(round.map(|round| round.votes.len())),
                );
                self.publish(Phase::AtWork, &message, None);
            }
        }
    }

    /// Alerts an administrator about hosts that have not reported the loss of the leader. They are
    /// either off, or serving without this host.
    fn alert_missing_hosts(&mut self, missing: &BTreeSet<String>, own: &OwnState<String>) {
        let names: Vec<_> = missing.iter().map(String::as_str).collect();
        let mut remedy = remedy![
            "make sure that the agent is running on those hosts. If they are permanently off, run ",
            Action::DeclareDead
        ];
        if own.data.is_none() {
            remedy = remedy![
                remedy,
                ". If they are healthy and only this host cannot reach them, run ",
                Action::Replace,
                " on this host"
            ];
        }
        let advice = advise_about(&self.context, &remedy, Some(&names.join(",")));
        let message = format!(
            "the cluster has no leader, and these hosts have not reported their state: {}",
            names.join(", ")
        );
        self.publish(Phase::Asks, &message, Some(advice.into()));
    }
}

/// Whether a vote of the current recovery attempt conflicts with an archive.
fn has_forked(view: &LedgerView<String>) -> bool {
    let round = view.rounds.get(usize::from(view.open_epoch().0));
    round.is_some_and(|round| round.votes.values().flatten().any(|it| it.conflicts_with_archive))
}
