//! Healthy means equal: members are started, and a new one copies its data, only if they agree.
//!
//! A majority does not prove which side is right, so divergence alone never replaces a member.

use super::super::{Draft, Kind, Objection, Planner, Reason, Step, Stop, still_down};
use crate::engine::goal::Statement;
use crate::engine::survey::Question;
use crate::etcd_calls::{MemberView, Query};
use crate::health::inconsistency_remedy;
use crate::member::StateAfterUndo;
use crate::plan::members::is_quorum;
use crate::remedy::Action;
use rekindle_ops::runtime::error::Failure;
use rekindle_os::advice;
use rekindle_protocol::exit::Code;

pub(super) fn check(planner: Planner<'_>, draft: &Draft) -> Result<(), Stop> {
    let cluster = &planner.survey.cluster;
    if matches!(draft.kind, Kind::Start) {
        return started_members_agree(planner, draft);
    }
    if !matches!(draft.kind, Kind::Repair | Kind::Replace)
        || !draft.steps.iter().any(Step::is_for_one_member)
    {
        return Ok(());
    }
    let is_removed =
        |member: &MemberView| draft.steps.contains(&Step::Remove(member.identity.clone()));
    let serving = cluster.voters().filter(|member| member.is_serving());
    let staying = serving.clone().filter(|member| !is_removed(member));
    if cluster.has_corrupt_alarm && !draft.replaced().is_empty() && staying.clone().count() > 0 {
        // etcd may have compared a good member with a corrupt leader. Without a majority against the named
        // members, all must agree.
        let is_majority = is_quorum(staying.clone().count(), cluster.voters().count());
        let witnesses = serving.filter(|member| !is_majority || !is_removed(member));
        let endpoints = witnesses.filter_map(|member| member.endpoint.clone()).collect();
        if planner.is_true(Question::Etcd(endpoints, Query::HashesAgree))? {
            return Ok(());
        }
        let message = "cannot tell which data is correct: etcd has raised the CORRUPT alarm, and \
             too few voting members agree on the HashKV";
        // A member whose host could not be asked may complete a majority.
        let unclear = || {
            Objection::advising(
                Reason::CorruptAlarm,
                Failure::refused(message),
                inconsistency_remedy(),
            )
        };
        return Err(still_down(planner.survey, planner.goal).unwrap_or_else(unclear).into());
    }
    if planner.goal.accepts_loss() {
        return Ok(());
    }
    if let Some(divergence) = &cluster.divergence {
        let failure = Failure::refused(format!("cannot tell which data is correct: {divergence}"));
        let remedy =
            inconsistency_remedy().then(". To continue with the leader's data, add --accept-loss");
        return Err(Objection::advising(Reason::RunningMembersDiverged, failure, remedy)
            .unless(Statement::AcceptLoss)
            .into());
    }
    // A busy member answers, so it counts as compared.
    let is_uncompared = |member: &&MemberView| cluster.uncompared.contains(&member.identity.id);
    if let Some(member) = staying.clone().find(is_uncompared).filter(|_| staying.count() > 1) {
        let message = format!(
            "cannot compare the members' data: {} has stopped answering",
            member.identity.label()
        );
        let remedy = "run this command again when that member answers";
        return Err(Objection::new(
            Reason::MemberUncompared,
            Failure::new(Code::Transient, message).remedy(remedy),
        )
        .into());
    }
    Ok(())
}

/// All members apply one log, so one that has applied as many entries as another has no lower revision.
fn started_members_agree(planner: Planner<'_>, draft: &Draft) -> Result<(), Stop> {
    let Planner { survey, goal } = planner;
    if goal.chosen_source().is_some() || goal.accepts_loss() {
        return Ok(());
    }
    // Only the databases count. A WAL may end in entries that were never committed.
    let with_data = |at: usize| Some((&survey.hosts[at].name, survey.hosts[at].data.as_ref()?));
    let mut started: Vec<_> =
        draft.released(StateAfterUndo::Started).into_iter().filter_map(with_data).collect();
    started.sort_by_key(|(_, data)| (data.applied, std::cmp::Reverse(data.revision)));
    let Some([(ahead, own), (behind, other)]) =
        started.windows(2).find(|pair| pair[0].1.revision > pair[1].1.revision)
    else {
        return Ok(());
    };
    let failure = Failure::refused(format!(
        "cannot tell which data is correct: the members have diverged. {ahead} has revision {} at raft \
         index {}, but {behind} has only revision {} at index {}",
        own.revision, own.applied, other.revision, other.applied
    ));
    let from = |source: &str| goal.stating(&Statement::From(source.to_owned())).same_command();
    let remedy = advice!(
        "compare the two with `rekindle diff`. To restore all members from the higher revision, run ",
        from(ahead).purpose(Action::RecoverMember.purpose()),
        ". To start them as they are, run ",
        from("start").purpose("start the members with their data")
    );
    Err(Objection::new(Reason::StoppedMembersDiverged, failure.remedy(remedy)).into())
}
