//! Recommends the next repair step from repeated health checks and the state of this host's member.

use crate::args::ConnectArgs;
use crate::failure::Code;
use crate::member::on_host::left_out;
use crate::member::{Here, MemberArgs, local};
use rekindle_datadir::{RealDisk, fence_at};
use rekindle_recovery::decide::{Decision, Member, Policy, Situation, State, Step, decide};
use rekindle_recovery::health::{Fate, Health, History, Observed, ObservedMember, Thresholds};
use rekindle_recovery::replace::Local;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Prefix of the fence IDs that `rekindle replace` creates.
const REPLACEMENT: &str = "replace-";
/// Restart limit for the decision. `check` always reports zero restarts, because the agent that
/// performs them keeps the count.
const RESTARTS_MAX: u32 = 1;

/// The recommended next step, printable as text or JSON.
pub(super) struct Next {
    decision: Decision,
    /// Whether the step concerns this host's member.
    is_here: bool,
}

/// Decides the next step, assuming that every repair that loses no data may run automatically.
pub(super) fn next(
    connect: &ConnectArgs,
    observed: &Observed,
    health: &Health,
    history: &History,
    thresholds: Thresholds,
) -> Next {
    if observed.may_serve_unseen() {
        let why = "no member is reachable from this host, but the cluster may still be available. Run \
             `rekindle check` on another member's host";
        return Next { decision: Decision::Wait(why), is_here: false };
    }
    // While no member answers, the member list is only a remembered one: no basis for acting on this host's member.
    let here = MemberArgs::default().find_place(connect).ok().filter(|_| !observed.is_silent());
    let found = |name: &str| health.findings.iter().any(|finding| finding.name == name);
    // A given endpoint that belongs to no listed member is a fault of the configuration, not a member to repair.
    let has_list = observed.members.iter().any(ObservedMember::is_listed);
    let listed = || observed.members.iter().filter(|member| member.is_listed() || !has_list);
    let all_checked_serve = listed().all(|member| member.serves() || member.unchecked);
    // A linearizable read needs a quorum, so members that do not answer here are running.
    let quorum_is_hidden = (1..health.quorum).contains(&health.serving);
    let members = listed().map(|member| {
        let streak = history.streak(&member.label());
        let times = match streak.fate {
            Fate::Fails => thresholds.fails,
            Fate::Well => streak.against,
        };
        let is_believed = times >= thresholds.fails;
        let own = here.as_ref().filter(|here| is_it(here, member));
        let state = match state(member, health, own.filter(|_| is_believed)) {
            State::Silent if member.unchecked && all_checked_serve => State::Serves,
            State::Silent if member.unchecked || quorum_is_hidden => State::Unseen,
            state => state,
        };
        Member { name: member.label(), votes: member.votes, state, times }
    });
    let mut members: Vec<_> = members.collect();
    members.extend(here.as_ref().and_then(|here| taken_out(here, observed, thresholds)));
    let versions: BTreeSet<_> =
        observed.members.iter().filter_map(|it| Some(&it.status()?.version)).collect();
    let situation = Situation {
        members,
        upgrading: versions.len() > 1,
        clocks_differ: found("Clock"),
        elections: found("Elections"),
        ..Situation::default()
    };
    let policy = Policy { automatic: true, times: thresholds.fails, restarts_max: RESTARTS_MAX };
    let decision = decide(&situation, policy);
    let subject = match &decision {
        Decision::Do(step) | Decision::Ask(_, step) => whose(step),
        Decision::Nothing | Decision::Wait(_) => None,
    };
    let is_here = here.is_some_and(|here| subject.is_some_and(|name| name == here.name));
    Next { decision, is_here }
}

fn is_it(here: &Here, member: &ObservedMember) -> bool {
    member.peer_urls.iter().any(|url| here.peer_urls.contains(url))
}

/// Returns this host's member if a replacement was interrupted after removing it and before adding
/// it again, so that the member list lacks it.
fn taken_out(here: &Here, observed: &Observed, thresholds: Thresholds) -> Option<Member> {
    let fence = fence_at(&RealDisk, &here.place).ok().flatten();
    let is_ours = fence.is_some_and(|id| id.starts_with(REPLACEMENT));
    let is_listed = observed.members.iter().any(|member| is_it(here, member));
    let is_it = is_ours && !is_listed && observed.unlisted.is_none();
    let (name, times) = (here.name.clone(), thresholds.fails);
    is_it.then_some(Member { name, votes: true, state: State::Lost, times })
}

fn state(member: &ObservedMember, health: &Health, own: Option<&Here>) -> State {
    let label = member.label();
    let found = |name: &str| {
        let mut findings = health.findings.iter();
        findings.any(|it| it.name == name && it.member.as_ref() == Some(&label))
    };
    let own = || own.and_then(here_state);
    match member.serves() {
        _ if found("Corrupt") => State::Corrupt,
        true if found("Slow") => State::Slow,
        true => State::Serves,
        false if found("NotStarted") => own().unwrap_or(State::NeverStarted),
        false => own().unwrap_or(State::Silent),
    }
}

/// The member's state according to its local data. `None` if etcd is running or an administrator
/// seems to be working on the host.
fn here_state(here: &Here) -> Option<State> {
    if local::runs(&here.place).ok()? {
        return None;
    }
    let lies = local::look(&here.place).ok()?;
    if left_out(&here.place).exists() {
        return Some(State::Lost);
    }
    // A manual stop or an unmounted disk is deliberate, so it must not trigger a repair.
    if lies != Local::Fenced
        && (here.host.is_stopped_by_hand().ok()? || local::lacks_its_mount(&here.place.data_dir))
    {
        return None;
    }
    Some(match lies {
        Local::Member(_) => match local::check(&here.place) {
            Ok(()) => State::Crashed { here: Some(0) },
            Err(fault) if fault.code == Code::BadData => State::Lost,
            // For example, etcd has started in the meantime.
            Err(_) => return None,
        },
        Local::Unreadable | Local::Nothing => State::Lost,
        // Only a replacement's fence counts as lost data. Other fences belong to other operations.
        Local::Fenced => {
            let fence = fence_at(&RealDisk, &here.place).ok()??;
            fence.starts_with(REPLACEMENT).then_some(State::Lost)?
        }
    })
}

fn whose(step: &Step) -> Option<&str> {
    match step {
        Step::Restart(name)
        | Step::Replace(name)
        | Step::Finish(name)
        | Step::Remove(name)
        | Step::Compare(name) => Some(name),
        Step::Recover => None,
    }
}

impl Next {
    pub(super) fn json(&self) -> Value {
        let (word, why, step) = match &self.decision {
            Decision::Nothing => ("nothing", None, None),
            Decision::Wait(why) => ("wait", Some(*why), None),
            Decision::Do(step) => ("do", None, Some(step)),
            Decision::Ask(why, step) => ("ask", Some(*why), Some(step)),
        };
        let verb = step.map(|step| match step {
            Step::Restart(_) => "restart",
            Step::Replace(_) | Step::Finish(_) => "replace",
            Step::Remove(_) => "remove",
            Step::Compare(_) => "compare",
            Step::Recover => "recover",
        });
        json!({
            "decision": word, "why": why, "step": verb, "member": step.and_then(whose),
            "here": self.is_here, "command": step.map(|step| self.command(step)),
        })
    }

    /// Describes the command for `step` and the host to run it on.
    fn command(&self, step: &Step) -> String {
        let on = |name: &str| match self.is_here {
            true => "on this host: ".to_owned(),
            false => format!("on the host of {name}: "),
        };
        match step {
            Step::Restart(name) => {
                format!("{}restart etcd with its existing data", on(name))
            }
            Step::Replace(name) | Step::Finish(name) => format!("{}rekindle replace", on(name)),
            Step::Remove(name) => {
                format!(
                    "run `etcdctl member remove ID`, with the ID of {name} from `rekindle check \
                     -w json`"
                )
            }
            Step::Compare(name) => format!(
                "run `rekindle save FILE` with only the endpoint of {name}, then `rekindle diff \
                 ARCHIVE FILE`. Replace the member only if the comparison shows that the member \
                 is missing data"
            ),
            Step::Recover => {
                "run `rekindle recover ARCHIVE --host ...` (add --dry-run to see the data loss \
                 first)"
                    .to_owned()
            }
        }
    }

    /// Formats the recommendation. Empty if no action is needed.
    pub(super) fn text(&self) -> String {
        match &self.decision {
            Decision::Nothing => String::new(),
            Decision::Wait(why) => format!("no action yet: {why}\n"),
            Decision::Do(step) => format!("next step: {}\n", self.command(step)),
            Decision::Ask(why, step) => {
                format!("your decision is needed: {why}\nsuggested step: {}\n", self.command(step))
            }
        }
    }
}
