//! Recommends the next repair step from repeated health checks and the state of this host's member.

use crate::advice::{Advisor, Topic};
use crate::deployment::RUNBOOK_REMEDY;
use crate::doctor::REPLACE_FENCE_PREFIX;
use crate::health::{
    DebouncedState, FindingKind, Health, HealthHistory, ObservedCluster, ObservedMember, Thresholds,
};
use crate::member::steps::excluded_marker_path;
use crate::member::{LocalMember, MemberOptions, data_dir};
use crate::plan::decide::{
    MemberFacts, MemberState, RepairDecision, RepairInputs, RepairStep, decide,
};
use crate::plan::replace::DataDirState;
use rekindle_datadir::{RealDisk, fence_at};
use rekindle_ops::context::Context;
use rekindle_ops::options::ConnectOptions;
use rekindle_os::text::escape_controls;
use rekindle_protocol::exit::Code;
use rekindle_protocol::health::{Decision, Next, Step};
use std::collections::BTreeSet;

/// The recommended next step, printable as text or JSON.
pub(crate) struct Recommendation {
    decision: RepairDecision,
    /// Whether the step concerns this host's member.
    is_local: bool,
    /// Whether a distribution owns the membership.
    is_owned: bool,
}

/// Decides the next step, assuming that every repair that loses no data may run automatically.
pub(crate) fn recommend(
    context: &Context,
    connect: &ConnectOptions,
    observed: &ObservedCluster,
    health: &Health,
    history: &HealthHistory,
    thresholds: Thresholds,
) -> Recommendation {
    if observed.may_serve_undetected() {
        let why = "no member is reachable from this host, but the cluster may still be available. Run \
             `{check}` on another member's host";
        return Recommendation {
            decision: RepairDecision::Wait(why),
            is_local: false,
            is_owned: false,
        };
    }
    if health.findings.iter().any(|finding| finding.kind.is_replaced_cluster()) {
        let decision = RepairDecision::Wait("an administrator must decide which data to keep");
        return Recommendation { decision, is_local: false, is_owned: false };
    }
    if observed.is_behind_proxy() || observed.has_only_learners() {
        let decision = match health.serving {
            0 => RepairDecision::Wait(
                "the members are unknown. Set --endpoints to the client URLs of voting members",
            ),
            _ => RepairDecision::NoAction,
        };
        return Recommendation { decision, is_local: false, is_owned: false };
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
    let decision = decide(&inputs, thresholds.failures);
    let subject = match &decision {
        RepairDecision::Execute(step) | RepairDecision::NeedsApproval(_, step) => step_member(step),
        RepairDecision::NoAction | RepairDecision::Wait(_) => None,
    };
    let is_local = local.is_some_and(|local| subject.is_some_and(|name| name == local.name));
    Recommendation { decision, is_local, is_owned: false }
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
        let checks = match streak.fate {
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
    if excluded_marker_path(&local.paths).exists() {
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

    /// The recommendation as `check` prints it in JSON.
    pub(crate) fn json(&self, advisor: &Advisor<'_>) -> Next {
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
        Next {
            decision,
            why: why.map(|why| advisor.fill(why, Topic::default())),
            step: verb,
            member: step.and_then(step_member).map(str::to_owned),
            here: self.is_local,
            command: step.map(|step| self.command(advisor, step)),
        }
    }

    /// Describes the command for `step` and the host to run it on.
    fn command(&self, advisor: &Advisor<'_>, step: &RepairStep) -> String {
        let (template, is_on_its_host) = self.template(step);
        let member = step_member(step);
        let host = match member.filter(|_| is_on_its_host) {
            Some(_) if self.is_local => "on this host: ".to_owned(),
            Some(name) => format!("on the host of {}: ", escape_controls(name)),
            None => String::new(),
        };
        host + &advisor.fill(template, Topic { member, ..Topic::default() })
    }

    /// The advice for `step`, and whether it applies on the member's own host.
    fn template(&self, step: &RepairStep) -> (&'static str, bool) {
        match step {
            RepairStep::Restart(_) if self.is_owned => ("restart the distribution's service", true),
            RepairStep::Restart(_) => ("restart etcd with its existing data", true),
            RepairStep::Compare(_) => (
                "run `{save-member}`, then `{diff}`. Replace the member only if the comparison \
                 shows that the member is missing data",
                false,
            ),
            _ if self.is_owned => (RUNBOOK_REMEDY, false),
            RepairStep::Replace(_) | RepairStep::FinishReplacement(_) => ("{replace}", true),
            RepairStep::Remove(_) => ("run `{member-remove}`", false),
            RepairStep::Recover => {
                ("run `{recover}` (add --dry-run to see the data loss first)", false)
            }
        }
    }

    /// Formats the recommendation. Empty if no action is needed.
    pub(crate) fn text(&self, advisor: &Advisor<'_>) -> String {
        match &self.decision {
            RepairDecision::NoAction => String::new(),
            RepairDecision::Wait(why) => {
                format!("no action yet: {}\n", advisor.fill(why, Topic::default()))
            }
            RepairDecision::Execute(step) => {
                format!("next step: {}\n", self.command(advisor, step))
            }
            RepairDecision::NeedsApproval(why, step) => {
                format!(
                    "your decision is needed: {why}\nsuggested step: {}\n",
                    self.command(advisor, step)
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_owned_member_is_never_repaired_automatically() {
        for step in [RepairStep::Replace("a".to_owned()), RepairStep::Recover] {
            let decision = RepairDecision::Execute(step);
            let next = Recommendation { decision, is_local: true, is_owned: false };
            let next = next.left_to_distribution();
            let RepairDecision::NeedsApproval(_, step) = &next.decision else { panic!() };
            assert_eq!(next.template(step).0, RUNBOOK_REMEDY);
        }
    }
}
