//! Recommends the next repair step from repeated health checks and the state of this host's member.

use super::member::steps::excluded_marker_path;
use super::member::{LocalMember, MemberArgs, data_dir};
use crate::args::ConnectArgs;
use rekindle_datadir::{RealDisk, fence_at};
use rekindle_protocol::exit::Code;
use rekindle_recovery::health::{
    DebouncedState, Health, HealthHistory, ObservedCluster, ObservedMember, Thresholds,
};
use rekindle_recovery::plan::decide::{
    MemberFacts, MemberState, RepairDecision, RepairInputs, RepairPolicy, RepairStep, decide,
};
use rekindle_recovery::plan::replace::DataDirState;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Prefix of the fence IDs that `rekindle replace` creates.
const REPLACE_FENCE_PREFIX: &str = "replace-";
/// Restart limit for the decision. `check` always reports zero restarts, because the agent that
/// performs them keeps the count.
const RESTARTS_MAX: u32 = 1;

/// The recommended next step, printable as text or JSON.
pub(crate) struct Recommendation {
    decision: RepairDecision,
    /// Whether the step concerns this host's member.
    is_local: bool,
}

/// Decides the next step, assuming that every repair that loses no data may run automatically.
pub(crate) fn recommend(
    connect: &ConnectArgs,
    observed: &ObservedCluster,
    health: &Health,
    history: &HealthHistory,
    thresholds: Thresholds,
) -> Recommendation {
    if observed.may_serve_undetected() {
        let why = "no member is reachable from this host, but the cluster may still be available. Run \
             `rekindle check` on another member's host";
        return Recommendation { decision: RepairDecision::Wait(why), is_local: false };
    }
    // While no member answers, the member list is only a remembered one: no basis for acting on this host's member.
    let here =
        MemberArgs::default().resolve_paths(connect).ok().filter(|_| !observed.is_unreachable());
    let found = |name: &str| health.findings.iter().any(|finding| finding.name == name);
    // A given endpoint that belongs to no listed member is a fault of the configuration, not a member to repair.
    let has_list = observed.members.iter().any(ObservedMember::is_listed);
    let listed = || observed.members.iter().filter(|member| member.is_listed() || !has_list);
    let all_checked_serve = listed().all(|member| member.is_serving() || member.is_unchecked);
    // A linearizable read needs a quorum, so members that do not answer here are running.
    let quorum_is_hidden = (1..health.quorum).contains(&health.serving);
    let members = listed().map(|member| {
        let streak = history.streak(&member.label());
        let times = match streak.fate {
            DebouncedState::Fails => thresholds.failures,
            DebouncedState::Well => streak.against,
        };
        let is_believed = times >= thresholds.failures;
        let own = here.as_ref().filter(|here| is_local_member(here, member));
        let state = match member_state(member, health, own.filter(|_| is_believed)) {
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
            consecutive_checks: times,
        }
    });
    let mut members: Vec<_> = members.collect();
    members.extend(here.as_ref().and_then(|here| removed_local_member(here, observed, thresholds)));
    let versions: BTreeSet<_> =
        observed.members.iter().filter_map(|it| Some(&it.status()?.version)).collect();
    let situation = RepairInputs {
        members,
        is_upgrading: versions.len() > 1,
        has_clock_skew: found("Clock"),
        has_unstable_leader: found("Elections"),
        ..RepairInputs::default()
    };
    let policy = RepairPolicy {
        is_automatic: true,
        failure_threshold: thresholds.failures,
        restarts_max: RESTARTS_MAX,
    };
    let decision = decide(&situation, policy);
    let subject = match &decision {
        RepairDecision::Execute(step) | RepairDecision::NeedsApproval(_, step) => step_member(step),
        RepairDecision::NoAction | RepairDecision::Wait(_) => None,
    };
    let is_here = here.is_some_and(|here| subject.is_some_and(|name| name == here.name));
    Recommendation { decision, is_local: is_here }
}

fn is_local_member(here: &LocalMember, member: &ObservedMember) -> bool {
    member.peer_urls.iter().any(|url| here.peer_urls.contains(url))
}

/// Returns this host's member if a replacement was interrupted after removing it and before adding
/// it again, so that the member list lacks it.
fn removed_local_member(
    here: &LocalMember,
    observed: &ObservedCluster,
    thresholds: Thresholds,
) -> Option<MemberFacts> {
    let fence = fence_at(&RealDisk, &here.paths).ok().flatten();
    let is_ours = fence.is_some_and(|id| id.starts_with(REPLACE_FENCE_PREFIX));
    let is_listed = observed.members.iter().any(|member| is_local_member(here, member));
    let is_it = is_ours && !is_listed && observed.list_error.is_none();
    let (name, times) = (here.name.clone(), thresholds.failures);
    is_it.then_some(MemberFacts {
        name,
        is_voter: true,
        state: MemberState::DataLost,
        consecutive_checks: times,
    })
}

fn member_state(
    member: &ObservedMember,
    health: &Health,
    own: Option<&LocalMember>,
) -> MemberState {
    let label = member.label();
    let found = |name: &str| {
        let mut findings = health.findings.iter();
        findings.any(|it| it.name == name && it.member.as_ref() == Some(&label))
    };
    let own = || own.and_then(local_state);
    match member.is_serving() {
        _ if found("Corrupt") => MemberState::Corrupt,
        true if found("Slow") => MemberState::Slow,
        true => MemberState::Serving,
        false if found("NotStarted") => own().unwrap_or(MemberState::NeverStarted),
        false => own().unwrap_or(MemberState::Unresponsive),
    }
}

/// The member's state according to its local data. `None` if etcd is running or an administrator
/// seems to be working on the host.
fn local_state(here: &LocalMember) -> Option<MemberState> {
    if data_dir::is_running(&here.paths).ok()? {
        return None;
    }
    let lies = data_dir::classify(&here.paths).ok()?;
    if excluded_marker_path(&here.paths).exists() {
        return Some(MemberState::DataLost);
    }
    // A manual stop or an unmounted disk is deliberate, so it must not trigger a repair.
    if lies != DataDirState::Fenced
        && (here.host.is_stopped_manually().ok()?
            || data_dir::is_mount_missing(&here.paths.data_dir))
    {
        return None;
    }
    Some(match lies {
        DataDirState::Member(_) => match data_dir::verify_data(&here.paths) {
            Ok(()) => MemberState::Crashed { here: Some(0) },
            Err(fault) if fault.code == Code::BadData => MemberState::DataLost,
            // For example, etcd has started in the meantime.
            Err(_) => return None,
        },
        DataDirState::Unreadable | DataDirState::Empty => MemberState::DataLost,
        // Only a replacement's fence counts as lost data. Other fences belong to other operations.
        DataDirState::Fenced => {
            let fence = fence_at(&RealDisk, &here.paths).ok()??;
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
    pub(crate) fn json(&self) -> Value {
        let (word, why, step) = match &self.decision {
            RepairDecision::NoAction => ("nothing", None, None),
            RepairDecision::Wait(why) => ("wait", Some(*why), None),
            RepairDecision::Execute(step) => ("do", None, Some(step)),
            RepairDecision::NeedsApproval(why, step) => ("ask", Some(*why), Some(step)),
        };
        let verb = step.map(|step| match step {
            RepairStep::Restart(_) => "restart",
            RepairStep::Replace(_) | RepairStep::FinishReplacement(_) => "replace",
            RepairStep::Remove(_) => "remove",
            RepairStep::Compare(_) => "compare",
            RepairStep::Recover => "recover",
        });
        json!({
            "decision": word, "why": why, "step": verb, "member": step.and_then(step_member),
            "here": self.is_local, "command": step.map(|step| self.command(step)),
        })
    }

    /// Describes the command for `step` and the host to run it on.
    fn command(&self, step: &RepairStep) -> String {
        let on = |name: &str| match self.is_local {
            true => "on this host: ".to_owned(),
            false => format!("on the host of {name}: "),
        };
        match step {
            RepairStep::Restart(name) => {
                format!("{}restart etcd with its existing data", on(name))
            }
            RepairStep::Replace(name) | RepairStep::FinishReplacement(name) => {
                format!("{}rekindle replace", on(name))
            }
            RepairStep::Remove(name) => {
                format!(
                    "run `etcdctl member remove ID`, with the ID of {name} from `rekindle check \
                     -w json`"
                )
            }
            RepairStep::Compare(name) => format!(
                "run `rekindle save FILE` with only the endpoint of {name}, then `rekindle diff \
                 ARCHIVE FILE`. Replace the member only if the comparison shows that the member \
                 is missing data"
            ),
            RepairStep::Recover => {
                "run `rekindle recover ARCHIVE --host ...` (add --dry-run to see the data loss \
                 first)"
                    .to_owned()
            }
        }
    }

    /// Formats the recommendation. Empty if no action is needed.
    pub(crate) fn text(&self) -> String {
        match &self.decision {
            RepairDecision::NoAction => String::new(),
            RepairDecision::Wait(why) => format!("no action yet: {why}\n"),
            RepairDecision::Execute(step) => format!("next step: {}\n", self.command(step)),
            RepairDecision::NeedsApproval(why, step) => {
                format!("your decision is needed: {why}\nsuggested step: {}\n", self.command(step))
            }
        }
    }
}
