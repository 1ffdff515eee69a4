//! Recommends the next repair step from repeated health checks and the state of this host's member.

use crate::advice::{Advisor, Topic};
use crate::deployment::runbook_remedy;
use crate::engine::{RealWorld, Replacement};
use crate::health::{
    DebouncedState, FindingKind, Health, HealthHistory, ObservedCluster, ObservedMember, Thresholds,
};
use crate::member::REPLACE_FENCE_PREFIX;
use crate::member::data_dir::DataDirState;
use crate::member::steps::excluded_marker_path;
use crate::member::{LocalMember, MemberOptions, data_dir};
use crate::plan::decide::{
    MemberFacts, MemberState, RepairDecision, RepairInputs, RepairStep, decide,
};
use crate::remedy::{Action, Host, Remedy};
use jiff::SignedDuration;
use rekindle_client::Client;
use rekindle_datadir::{RealDisk, fence_at};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::options::ConnectOptions;
use rekindle_os::advice;
use rekindle_os::advice::Advice;
use rekindle_os::text::escape_controls;
use rekindle_protocol::exit::Code;
use rekindle_protocol::health::{Decision, Next, Step};
use std::collections::BTreeSet;

/// How long the restart of a failed member waits for the comparison of its data with an available cluster.
/// The comparison may never succeed, and intact data must start in the end.
const COMPARISON_WAIT: SignedDuration = SignedDuration::from_mins(5);

/// The recommended next step, printable as text or JSON.
pub(crate) struct Recommendation {
    decision: RepairDecision,
    /// Whether the step concerns this host's member.
    is_local: bool,
    /// Whether a distribution owns the membership.
    is_owned: bool,
    /// Whether this host sees too little of the cluster to judge it.
    is_cut_off: bool,
}

/// Decides the next step, assuming that every repair that loses no data may run automatically.
pub(crate) fn recommend(
    context: &Context,
    connect: &ConnectOptions,
    client: &Client,
    observed: &ObservedCluster,
    health: &Health,
    history: &HealthHistory,
    thresholds: Thresholds,
) -> Recommendation {
    if observed.may_serve_undetected() {
        let why = "no member is reachable from this host, but the cluster may still be available";
        return Recommendation {
            is_cut_off: true,
            ..Recommendation::new(RepairDecision::Wait(why))
        };
    }
    if let Some(finding) = health.findings.iter().find(|finding| finding.kind.is_contradiction()) {
        return Recommendation::new(RepairDecision::Wait(match finding.kind {
            FindingKind::Split | FindingKind::WentBack => {
                "an administrator must decide which data to keep"
            }
            _ => "a repair would fail until an administrator has corrected the cause",
        }));
    }
    if observed.is_behind_proxy() || observed.has_only_learners() {
        let decision = match health.serving {
            0 => RepairDecision::Wait(
                "the members are unknown. Set --endpoints to the client URLs of voting members",
            ),
            _ => RepairDecision::NoAction,
        };
        return Recommendation::new(decision);
    }
    // While no member answers, the member list comes from the cache and may be outdated, so it
    // does not justify acting on this host's member.
    let local = MemberOptions::default()
        .resolve_paths(context, connect)
        .ok()
        .filter(|_| !observed.is_unreachable());
    let has_finding =
        |kind: FindingKind| health.findings.iter().any(|finding| finding.kind == kind);
    let mut members = listed_member_facts(observed, health, history, thresholds, local.as_ref());
    members
        .extend(local.as_ref().and_then(|local| removed_local_member(local, observed, thresholds)));
    let versions: BTreeSet<_> =
        observed.members.iter().filter_map(|member| Some(&member.status()?.version)).collect();
    let inputs = RepairInputs {
        members,
        is_upgrading: versions.len() > 1,
        has_clock_skew: has_finding(FindingKind::Clock),
        has_unstable_leader: has_finding(FindingKind::Elections),
    };
    let decision = match decide(&inputs, thresholds.failures) {
        RepairDecision::NeedsApproval(_, RepairStep::Recover)
            if observed.describe_silence().is_some() =>
        {
            let why = "some members do not answer, but may still have a quorum. Check first \
                 whether they are stalled, switched off, or cut off from this host";
            RepairDecision::NeedsApproval(why, RepairStep::Recover)
        }
        decision => decision,
    };
    let subject = match &decision {
        RepairDecision::Execute(step) | RepairDecision::NeedsApproval(_, step) => step_member(step),
        RepairDecision::NoAction | RepairDecision::Wait(_) => None,
    };
    let Some(local) = local.filter(|local| subject == Some(&local.name)) else {
        return Recommendation::new(decision);
    };
    let failed_at = history.streak(&local.name).since.unwrap_or(observed.at);
    let may_wait =
        health.serving > 0 && observed.at.duration_since(failed_at).abs() < COMPARISON_WAIT;
    let is_hung = matches!(decision, RepairDecision::NeedsApproval(..))
        && data_dir::is_running(&local.paths).unwrap_or(false);
    let preview = || match RealWorld::preview_replacement(context, &local, client, observed) {
        // `replace` refuses a hung member until it is stopped, which the administrator decides.
        Replacement::Refused if is_hung => Replacement::Possible,
        replacement => replacement,
    };
    match planner_objection(&decision, may_wait, preview) {
        Some(instead) => Recommendation::new(instead),
        None => Recommendation { is_local: true, ..Recommendation::new(decision) },
    }
}

/// What to do instead, if the recovery planner would not take the step of `decision` for this host's member.
/// `may_wait` says whether a restart can be put off.
fn planner_objection(
    decision: &RepairDecision,
    may_wait: bool,
    preview: impl Fn() -> Replacement,
) -> Option<RepairDecision> {
    let (RepairDecision::Execute(step) | RepairDecision::NeedsApproval(_, step)) = decision else {
        return None;
    };
    let replaces = matches!(step, RepairStep::Replace(_));
    if !replaces && !matches!(step, RepairStep::Restart(_)) {
        return None;
    }
    let recover = |why| Some(RepairDecision::NeedsApproval(why, RepairStep::Recover));
    match preview() {
        Replacement::WouldLose { .. } => {
            recover("this host's member has writes that are not in the cluster")
        }
        Replacement::NameIsTaken => {
            Some(RepairDecision::Wait("another host has replaced this one"))
        }
        Replacement::Refused | Replacement::Unknown(_) if replaces => {
            recover("this host's member cannot be replaced on its own")
        }
        Replacement::Unknown(_) if may_wait => Some(RepairDecision::Wait(
            "the data of this host's member could not be compared with the cluster, and may be newer",
        )),
        Replacement::Refused | Replacement::Unknown(_) | Replacement::Possible => None,
    }
}

/// The state of each member in the member list.
fn listed_member_facts(
    observed: &ObservedCluster,
    health: &Health,
    history: &HealthHistory,
    thresholds: Thresholds,
    local: Option<&LocalMember>,
) -> Vec<MemberFacts> {
    // An endpoint that belongs to no listed member is a configuration error, and not a member to
    // repair.
    let has_list = observed.members.iter().any(ObservedMember::is_listed);
    let listed = || observed.members.iter().filter(|member| member.is_listed() || !has_list);
    let all_checked_serve = listed().all(|member| member.is_serving() || member.is_unchecked);
    // A linearizable read needs a quorum, so members that do not answer here are running.
    let quorum_is_hidden = (1..health.quorum).contains(&health.serving);
    let members = listed().map(|member| {
        let streak = history.streak(&member.label());
        let checks = match streak.state {
            DebouncedState::Fails => thresholds.failures,
            DebouncedState::Well => streak.against,
        };
        let is_confirmed = checks >= thresholds.failures;
        let own = local.filter(|local| is_local_member(local, member));
        let state = match member_state(member, health, own.filter(|_| is_confirmed)) {
            MemberState::Unresponsive if member.is_unchecked && all_checked_serve => {
                MemberState::Serving
            }
            MemberState::Unresponsive if member.is_unchecked || quorum_is_hidden => {
                MemberState::UnreachableFromHere
            }
            state => state,
        };
        MemberFacts {
            name: member.label(),
            is_voter: member.is_voter,
            state,
            consecutive_checks: checks,
        }
    });
    members.collect()
}

fn is_local_member(local: &LocalMember, member: &ObservedMember) -> bool {
    member.peer_urls.iter().any(|url| local.peer_urls.contains(url))
}

/// Returns this host's member if a replacement was interrupted after removing it and before adding
/// it again, so that the member list lacks it.
fn removed_local_member(
    local: &LocalMember,
    observed: &ObservedCluster,
    thresholds: Thresholds,
) -> Option<MemberFacts> {
    let fence = fence_at(&RealDisk, &local.paths).ok().flatten();
    let is_replacing = fence.is_some_and(|id| id.starts_with(REPLACE_FENCE_PREFIX));
    let is_listed = observed.members.iter().any(|member| is_local_member(local, member));
    let was_removed = is_replacing && !is_listed && observed.list_error.is_none();
    let (name, checks) = (local.name.clone(), thresholds.failures);
    was_removed.then_some(MemberFacts {
        name,
        is_voter: true,
        state: MemberState::DataLost,
        consecutive_checks: checks,
    })
}

fn member_state(
    member: &ObservedMember,
    health: &Health,
    own: Option<&LocalMember>,
) -> MemberState {
    let label = member.label();
    let has_finding = |kind: FindingKind| {
        let mut findings = health.findings.iter();
        findings.any(|finding| finding.kind == kind && finding.member.as_ref() == Some(&label))
    };
    let own = || own.and_then(local_state);
    match member.is_serving() {
        _ if has_finding(FindingKind::Corrupt) => MemberState::Corrupt,
        true if has_finding(FindingKind::Slow) => MemberState::Slow,
        true => MemberState::Serving,
        false if has_finding(FindingKind::NotStarted) => own().unwrap_or(MemberState::NeverStarted),
        false => own().unwrap_or(MemberState::Unresponsive),
    }
}

/// The member's state according to its local data. `None` if etcd is running or an administrator
/// seems to be working on the host.
fn local_state(local: &LocalMember) -> Option<MemberState> {
    if data_dir::is_running(&local.paths).ok()? {
        return None;
    }
    let state = data_dir::classify(&local.paths).ok()?;
    if state != DataDirState::Fenced && excluded_marker_path(&local.paths).exists() {
        return Some(MemberState::DataLost);
    }
    // A manual stop or an unmounted disk is deliberate, so it must not trigger a repair.
    if state != DataDirState::Fenced
        && (local.host.is_stopped_manually().ok()?
            || data_dir::is_mount_missing(&local.paths.data_dir))
    {
        return None;
    }
    Some(match state {
        DataDirState::Member(_) => match data_dir::verify_data(&local.paths) {
            Ok(()) => MemberState::Crashed,
            Err(failure) if failure.code == Code::BadData => MemberState::DataLost,
            // For example, etcd has started in the meantime.
            Err(_) => return None,
        },
        DataDirState::Unreadable | DataDirState::Empty => MemberState::DataLost,
        // Only a replacement's fence counts as lost data. Other fences belong to other operations.
        DataDirState::Fenced => {
            let fence = fence_at(&RealDisk, &local.paths).ok()??;
            fence.starts_with(REPLACE_FENCE_PREFIX).then_some(MemberState::DataLost)?
        }
    })
}

fn step_member(step: &RepairStep) -> Option<&str> {
    match step {
        RepairStep::Restart(name)
        | RepairStep::Replace(name)
        | RepairStep::FinishReplacement(name)
        | RepairStep::Remove(name)
        | RepairStep::Compare(name) => Some(name),
        RepairStep::Recover => None,
    }
}

impl Recommendation {
    fn new(decision: RepairDecision) -> Self {
        Self { decision, is_local: false, is_owned: false, is_cut_off: false }
    }

    /// The recommendation for a cluster that a distribution owns. No step runs automatically.
    pub(crate) fn left_to_distribution(self) -> Self {
        let decision = match self.decision {
            RepairDecision::Execute(step) => {
                RepairDecision::NeedsApproval("the distribution manages etcd", step)
            }
            decision => decision,
        };
        Self { decision, is_owned: true, ..self }
    }

    /// The recommendation as `check` reports it.
    pub(crate) fn report(&self, advisor: &Advisor<'_>, health: &Health) -> Next {
        let (decision, why, step) = match &self.decision {
            RepairDecision::NoAction => (Decision::Nothing, None, None),
            RepairDecision::Wait(why) => (Decision::Wait, Some(*why), None),
            RepairDecision::Execute(step) => (Decision::Do, None, Some(step)),
            RepairDecision::NeedsApproval(why, step) => (Decision::Ask, Some(*why), Some(step)),
        };
        let verb = step.map(|step| match step {
            RepairStep::Restart(_) => Step::Restart,
            RepairStep::Replace(_) | RepairStep::FinishReplacement(_) => Step::Replace,
            RepairStep::Remove(_) => Step::Remove,
            RepairStep::Compare(_) => Step::Compare,
            RepairStep::Recover => Step::Recover,
        });
        let member = step.and_then(step_member);
        let mut why = why.map(Advice::from);
        if self.is_cut_off {
            let check =
                remedy![". Run ", Action::Check.on(Host::OfMember), " on another member's host"];
            why = why.map(|why| why.then(advisor.advise(&check, Topic::default())));
        }
        let command = step.map(|step| self.command(advisor, step, health));
        let cause = health
            .findings
            .iter()
            .find(|finding| member.is_none() || finding.member.as_deref() == member);
        Next {
            kind: cause.filter(|_| decision != Decision::Nothing).map(|cause| cause.kind.clone()),
            decision,
            why: why.as_ref().map(Advice::to_string),
            step: verb,
            member: member.map(str::to_owned),
            here: self.is_local,
            by_distribution: self.is_owned,
            command: command.as_ref().map(Advice::to_string),
            suggestions: why
                .iter()
                .chain(&command)
                .flat_map(Advice::suggestions)
                .cloned()
                .collect(),
        }
    }

    /// Describes the command for `step` and the host to run it on.
    fn command(&self, advisor: &Advisor<'_>, step: &RepairStep, health: &Health) -> Advice {
        let member = step_member(step);
        let topic = Topic { member, ..Topic::default() };
        // Nothing can run on a host that is lost.
        let mut own = health.findings.iter().filter(|it| it.member.as_deref() == member);
        if let Some(lost) = own.find(|it| it.remedy.actions().next() == Some(Action::ReplaceHost)) {
            return advisor.advise(&lost.remedy, topic);
        }
        let advice = advisor.advise(&self.remedy(step), topic);
        let host = match member {
            Some(name) if !self.is_local => format!("on the host of {}: ", escape_controls(name)),
            _ => "on this host: ".to_owned(),
        };
        match step {
            RepairStep::Restart(_) => advice!(host, advice),
            // The member may only have stopped, as during a reboot.
            RepairStep::Replace(_)
                if matches!(self.decision, RepairDecision::NeedsApproval(..)) =>
            {
                let repair = if self.is_owned {
                    advice
                } else {
                    advisor.advise(&remedy!["run ", Action::Replace.on(self.host())], topic)
                };
                let start = "start etcd if it has stopped and still has its data. Only if its \
                     data is lost or corrupt, ";
                advice!(host, start, repair)
            }
            // The command ends the line, so it needs no backticks.
            RepairStep::Replace(_) | RepairStep::FinishReplacement(_) if !self.is_owned => {
                advice!(host, advisor.command(Action::Replace, topic).to_string(), advice)
            }
            _ => advice,
        }
    }

    /// The host of the member that the step concerns.
    fn host(&self) -> Host {
        if self.is_local { Host::Here } else { Host::OfMember }
    }

    fn remedy(&self, step: &RepairStep) -> Remedy {
        let host = self.host();
        match step {
            RepairStep::Restart(_) if self.is_owned => {
                remedy!["restart the distribution's service"]
            }
            RepairStep::Restart(_) => {
                remedy!["restart etcd with its existing data", Action::StartMember.described(host)]
            }
            RepairStep::Compare(_) => remedy![
                "run ",
                Action::SaveMember,
                ", then ",
                Action::Diff,
                ". Replace the member only if the comparison shows that the member is missing data"
            ],
            _ if self.is_owned => runbook_remedy(),
            RepairStep::Replace(_) | RepairStep::FinishReplacement(_) => {
                Action::Replace.described(host)
            }
            RepairStep::Remove(_) => remedy!["run ", Action::MemberRemove],
            RepairStep::Recover => remedy![
                "run ",
                Action::Recover,
                " (add --dry-run to see the data loss first)",
                Action::RecoverDryRun.described(Host::Here)
            ],
        }
    }
}

/// Formats a recommendation. Empty if no action is needed.
pub(crate) fn text(next: &Next) -> String {
    let why = next.why.as_deref().unwrap_or_default();
    let command = next.command.as_deref().unwrap_or_default();
    match next.decision {
        Decision::Nothing | Decision::Unknown(_) => String::new(),
        Decision::Wait => format!("no action yet: {why}\n"),
        Decision::Do => format!("next step: {command}\n"),
        Decision::Ask => format!("your decision is needed: {why}\nsuggested step: {command}\n"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_comparison_delays_a_restart_and_prevents_a_replacement() {
        let instead = |step, may_wait| {
            let preview = || Replacement::Unknown(String::new());
            planner_objection(&RepairDecision::Execute(step), may_wait, preview)
        };
        let restart = RepairStep::Restart("a".to_owned());
        assert!(matches!(instead(restart.clone(), true), Some(RepairDecision::Wait(_))));
        assert_eq!(instead(restart, false), None);
        let replacement = instead(RepairStep::Replace("a".to_owned()), false);
        assert!(matches!(replacement, Some(RepairDecision::NeedsApproval(..))));
    }

    #[test]
    fn an_owned_member_is_never_repaired_automatically() {
        for step in [RepairStep::Replace("a".to_owned()), RepairStep::Recover] {
            let decision = RepairDecision::Execute(step);
            let next = Recommendation { is_local: true, ..Recommendation::new(decision) };
            let next = next.left_to_distribution();
            let RepairDecision::NeedsApproval(_, step) = &next.decision else { panic!() };
            assert_eq!(next.remedy(step), runbook_remedy());
        }
    }
}
