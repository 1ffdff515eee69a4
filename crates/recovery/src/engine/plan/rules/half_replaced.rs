//! The part of [the newest copy](super::newest_copy) that protects the data which an unfinished replacement
//! has moved aside.

use super::super::{Draft, Objection, Planner, Reason, Stop, member_source_label};
use crate::engine::goal::{Intent, Statement};
use crate::engine::survey::SurveyedHost;
use crate::remedy::Action;
use rekindle_ops::runtime::error::Failure;
use rekindle_os::advice;
use rekindle_os::advice::Advice;
use rekindle_os::command::ShellCommand;

/// A start or a restore leaves such members out. Whatever its history, it lacks their later revisions.
pub(super) fn none_is_ahead(planner: Planner<'_>, draft: &Draft) -> Result<(), Stop> {
    let Planner { survey, goal } = planner;
    if goal.accepts_loss() || goal.chosen_source().is_some() || survey.is_backup_chosen(goal) {
        return Ok(());
    }
    let intact = survey.hosts.iter().filter_map(SurveyedHost::facts).filter(|data| data.is_intact);
    let kept = intact.map(|data| data.revision).chain([draft.expected.revision]).max();
    let is_ahead = |host: &&SurveyedHost| {
        !host.is_founded_alone && host.evidence().map(|own| own.revision) > kept
    };
    let ahead = survey.half_replaced.iter().find(is_ahead);
    ahead.map_or(Ok(()), |host| Err(objection(planner, host).into()))
}

/// The objection to continuing without the data of `host`.
pub(in super::super) fn objection(planner: Planner<'_>, host: &SurveyedHost) -> Objection {
    let failure = Failure::refused(format!(
        "an unfinished replacement has moved {} to another directory. This old data has writes \
         that are not in the cluster",
        member_source_label(&host.name)
    ));
    // The configuration and the ssh options of this command are valid only on this host.
    let restore = if host.host.is_local() && planner.goal.intent != Intent::Replace {
        planner.goal.same_hosts()
    } else {
        ShellCommand::rekindle("recover").arg("--all-members")
    };
    let restore = restore.location(host.set_aside.display()).arg("--allow-healthy-cluster");
    let discard = ShellCommand::again().arg("--accept-loss");
    let remedy = advice!(
        format!(
            "choose one:\n  - To restore the whole cluster from the old data, go to the host of {} and run ",
            host.name
        ),
        host.host.locate(restore.purpose(Action::RecoverMember.purpose())),
        Advice::from("\n  - To continue without those writes, add --accept-loss")
            .describing([discard.purpose("continue without those writes")])
    );
    Objection::new(Reason::SetAsideDataIsAhead, failure.remedy(remedy))
        .naming([&host.name])
        .unless(Statement::AcceptLoss)
}
