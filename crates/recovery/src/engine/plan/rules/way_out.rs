//! A way out: from every interrupted state there is a plan, if the user's statements are true.
//!
//! Operations therefore never interleave, and a host that has died can be excluded at any time.

use super::super::{Draft, Kind, Objection, Planner, Reason, Stop};
use crate::advice::flags::flag;
use crate::engine::goal::{Intent, Statement};
use crate::engine::survey::SurveyedHost;
use crate::member::REPLACE_FENCE_PREFIX;
use crate::member::join::can_take_over;
use crate::plan::auto_recovery;
use crate::plan::members::is_quorum;
use crate::plan::recover::Voter;
use crate::remedy::{Action, do_not_intervene};
use rekindle_ops::runtime::error::Failure;
use rekindle_os::advice;
use rekindle_os::advice::Advice;
use rekindle_protocol::exit::Code;

pub(super) fn check(planner: Planner<'_>, draft: &Draft) -> Result<(), Stop> {
    let Planner { survey, goal } = planner;
    if goal.intent == Intent::Abandon {
        return Ok(());
    }
    named_hosts_answer(planner, draft)?;
    records_are_readable(planner)?;
    let replaced = draft.replaced();
    for (at, host) in survey.hosts.iter().enumerate() {
        let Some(id) = &host.fenced_by else { continue };
        // A replacement continues its own fence, and a rollback leaves other operations' hosts alone.
        let is_continued =
            replaced.contains(&at) && !matches!(draft.kind, Kind::Start) && can_take_over(id);
        if !(is_continued || matches!(draft.kind, Kind::Rollback) && host.was_running.is_none()) {
            return Err(foreign_fence(planner, host, id).into());
        }
    }
    Ok(())
}

/// A host that the user named must answer, or be stated to be gone. A rollback must not keep the others
/// fenced because of a minority.
fn named_hosts_answer(planner: Planner<'_>, draft: &Draft) -> Result<(), Stop> {
    let Planner { survey, goal } = planner;
    let mut named = survey.unreached(goal);
    named.retain(|host| host.member.is_none());
    let Some(first) = named.first() else { return Ok(()) };
    if matches!(draft.kind, Kind::Rollback)
        && !is_quorum(named.len(), named.len() + survey.hosts.len())
    {
        return Ok(());
    }
    let roster = survey.roster(goal).voters;
    let absent = survey.absent(&roster).into_iter().filter(|voter| !goal.is_excluded(voter));
    let names: Vec<_> = absent.map(Voter::label).collect();
    let failure = first.failure.clone();
    // Without any host, an exclusion would leave nothing to recover.
    if roster.is_empty() || survey.hosts.is_empty() {
        return Err(Objection::passed_on(failure).into());
    }
    if names.is_empty() {
        let without = planner.survey.with_present_hosts(goal).same_command();
        let remedy = advice!(
            failure.remedy.clone().unwrap_or_default(),
            ". If the host has no member, run ",
            without.purpose("recover without that host")
        );
        return Err(Objection::new(Reason::NamedHostUnreached, failure.remedy(remedy)).into());
    }
    let without = goal.same_command().args(names.iter().map(|name| flag("exclude-member", name)));
    let listed = names.join(", ");
    let hosts = match names.len() {
        1 => format!("the host of {listed} is"),
        _ => format!("the hosts of {listed} are"),
    };
    let remedy = advice!(
        failure.remedy.clone().unwrap_or_default(),
        format!("\n  - Only if {hosts} permanently switched off, continue without {listed}: "),
        without.purpose("recover without these members")
    );
    Err(Objection::new(Reason::NamedHostUnreached, failure.remedy(remedy))
        .unless(Statement::Exclude(names))
        .into())
}

/// A host that cannot read its record of this recovery is alive, and may run the restored data.
fn records_are_readable(planner: Planner<'_>) -> Result<(), Stop> {
    let unreached = planner.survey.unreached(planner.goal);
    let is_resumed = planner.goal.options.interrupted.id.is_some();
    let damaged = unreached.iter().find(|host| is_resumed && host.failure.code == Code::BadData);
    let Some((host, member)) = damaged.and_then(|host| Some((host, host.member.as_ref()?))) else {
        return Ok(());
    };
    let statement = Statement::Exclude(vec![member.label()]);
    let without = planner.goal.stating(&statement).same_command();
    let remedy = advice!(
        host.failure.remedy.clone().unwrap_or_default(),
        "\n  - If you cannot repair it, stop that host's etcd permanently, and run ",
        without.purpose("continue without that member")
    );
    Err(Objection::new(Reason::CorruptRecord, host.failure.clone().remedy(remedy))
        .unless(statement)
        .into())
}

/// The data that another operation has moved aside would count as lost.
fn foreign_fence(planner: Planner<'_>, host: &SurveyedHost, id: &str) -> Objection {
    let failure = Failure::refused(format!(
        "an earlier recovery or replacement (ID {id}) is unfinished. It has blocked etcd from \
         starting on {}",
        host.name
    ));
    if id.starts_with(auto_recovery::FENCE_PREFIX) {
        return Objection::advising(Reason::ForeignFence, failure, do_not_intervene());
    }
    let mut hosts = planner.survey.hosts.iter();
    let is_interleaved =
        hosts.any(|it| it.is_held() || it.fenced_by.as_ref().is_some_and(|other| other != id));
    let remedy = if id.starts_with(REPLACE_FENCE_PREFIX) {
        advice!(
            "finish the replacement first: run ",
            host.host.suggest("replace", Action::Replace),
            " on that member's host"
        )
    } else if is_interleaved {
        // Neither recovery can be resumed while the other has a fence.
        let rollback = planner.rollback_command(id);
        advice!("roll that recovery back first: ", rollback)
    } else {
        let text = format!(
            "choose one:\n  - To continue, run `rekindle recover` with `--resume {id}`\n  \
             - To roll back, run it with `--resume {id} --rollback`"
        );
        let by_id = Advice::from(text).describing(planner.goal.resume_or_rollback(id));
        by_id.then(without_coordinator(planner, host, id))
    };
    Objection::new(Reason::ForeignFence, failure.remedy(remedy))
}

/// The complete commands for the recovery `id`, if the host that started it may be among those that are gone.
fn without_coordinator(planner: Planner<'_>, host: &SurveyedHost, id: &str) -> Advice {
    let Planner { survey, goal } = planner;
    let unreached = survey.unreached(goal);
    let names: Vec<_> = unreached.iter().flat_map(|it| &it.member).map(Voter::label).collect();
    if names.is_empty() {
        return Advice::default();
    }
    let text = format!(
        "\n  - The host of {} could not be inspected. You may leave it out only if it is \
         permanently switched off:\n    - Continue with ",
        names.join(", ")
    );
    let backup = host.backup_of_fence.clone().map(Statement::Backup);
    let stated = goal.stating(&Statement::Exclude(names));
    let stated = backup.iter().fold(stated, |goal, backup| goal.stating(backup));
    let [resume, rollback] = stated.resume_or_rollback(id);
    advice!(text, resume, "\n    - Or roll back with ", rollback)
}
