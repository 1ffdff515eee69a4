//! The newest copy: no step sets aside a copy that is ahead of the cluster that remains, unless the user
//! chose the source or accepted that loss. The archive is such a copy.

use super::super::{Draft, Kind, Objection, Planner, Reason, Source, Step, Stop};
use super::half_replaced;
use super::serving::{
    cluster_does_not_serve, no_second_cluster_is_stopped, restored_cluster_was_not_used,
    unknown_service,
};
use crate::advice::flags::flag;
use crate::engine::Backup;
use crate::engine::goal::{Intent, Statement};
use crate::engine::survey::{Answer, ArchiveComparison, CopyId, Question, Service, SurveyedHost};
use crate::etcd_calls::{Proof, Responder};
use crate::member::StateAfterUndo;
use crate::remedy::{Action, recover_cluster};
use rekindle_ops::access::arguments::ToArgs;
use rekindle_ops::runtime::error::Failure;
use rekindle_os::advice;
use rekindle_os::advice::Advice;
use rekindle_os::command::ShellCommand;
use std::collections::BTreeSet;

pub(super) fn check(planner: Planner<'_>, draft: &Draft) -> Result<(), Stop> {
    let Planner { survey, goal } = planner;
    match &draft.kind {
        Kind::Inspect => {
            cluster_does_not_serve(planner, draft)?;
            if planner.restores(draft) {
                nothing_is_omitted(
                    planner,
                    survey.backup().filter(|_| survey.is_backup_chosen(goal)),
                )?;
            }
            serving_history_is_the_backups(planner)
        }
        Kind::Start => {
            started_members_are_current(planner, draft)?;
            half_replaced::none_is_ahead(planner, draft)
        }
        Kind::Restore(source) => {
            no_source_may_be_newer(planner, source)?;
            nothing_is_omitted(planner, source.backup())?;
            every_disk_was_read(planner)?;
            half_replaced::none_is_ahead(planner, draft)?;
            if !goal.accepts_loss()
                && goal.chosen_source().is_none()
                && !survey.is_backup_chosen(goal)
            {
                no_server_is_left_out(planner, |_, revision| revision > draft.expected.revision)?;
                no_starting_server_is_left_out(planner)?;
            }
            planner.wal_loss(source).map_or(Ok(()), |objection| Err(objection.into()))
        }
        Kind::Repair | Kind::Replace | Kind::RollbackReplace => {
            cluster_is_not_behind(planner, draft)?;
            backup_has_no_other_history(planner, draft)?;
            no_second_cluster_is_stopped(planner, draft)
        }
        Kind::Rollback => restored_cluster_was_not_used(planner),
        Kind::Resume => recovery_is_unfinished(planner),
    }
}

/// Clients take a cluster that was emptied or set back past the revision of its backup.
fn backup_has_no_other_history(planner: Planner<'_>, draft: &Draft) -> Result<(), Stop> {
    match draft.losses.iter().find(|loss| loss.copy == CopyId::Backup).map(|loss| loss.kept) {
        Some(CopyId::Member(at)) => planner.ensure_no_fork(at, None),
        _ => Ok(()),
    }
}

/// A healthy cluster is not stopped only to be refused afterwards.
fn serving_history_is_the_backups(planner: Planner<'_>) -> Result<(), Stop> {
    let Planner { survey, goal } = planner;
    let Some(backup) = survey.backup().filter(|_| !survey.is_backup_chosen(goal)) else {
        return Ok(());
    };
    // A disk may turn out not to be comparable, and etcd can be asked only while it runs.
    planner.has_left_archive()?;
    let has_passed = |at: usize| {
        survey
            .member_of(at)
            .is_some_and(|it| it.is_serving() && it.revision >= Some(backup.revision))
    };
    if survey.hosts.is_empty()
        || survey.cluster.is_split
        || !(0..survey.hosts.len()).all(has_passed)
    {
        return Ok(());
    }
    planner.ensure_no_fork(0, Some("start"))
}

/// The hosts' own data was given up when the source was chosen, so a resume compares no copies. That is
/// wrong for a restored cluster that has served and has failed again, because its disks may have been set back.
fn recovery_is_unfinished(planner: Planner<'_>) -> Result<(), Stop> {
    let Planner { survey, goal } = planner;
    let has_served = survey.reports().flat_map(|it| &it.restored).any(|it| it.has_served);
    if survey.holds_any_host() || !has_served {
        return Ok(());
    }
    let again = goal.same_hosts().purpose(Action::Recover.purpose());
    // An emptied member founds another cluster in the place of the restored one.
    let clusters: BTreeSet<_> = survey.reports().filter_map(|it| it.restored_cluster).collect();
    let has_failed = if clusters.len() > 1 {
        true
    } else if survey.cluster.healthy().count() > 0
        || matches!(survey.service(goal), Ok(Service::Serves(_)))
    {
        lacks_archived_writes(planner)?.is_some()
    } else if let Ok(Service::Unknown(silent)) = survey.service(goal) {
        planner.ask(Question::Service)?;
        let remedy = advice!(
            "check etcd on each host that did not answer\n  \
             1. Wait a minute, and run this command again\n  \
             2. If there is still no answer, start a new recovery with ",
            again
        );
        return Err(unknown_service(&silent, remedy).into());
    } else {
        survey.is_unavailable(goal)
    };
    if !has_failed {
        return Ok(());
    }
    let failure = Failure::refused(format!(
        "cannot resume {}: that recovery has finished, and the cluster has failed again since then",
        goal.id
    ));
    Err(Objection::new(
        Reason::RecoveryFinished,
        failure.remedy(advice!("start a new recovery with ", again)),
    )
    .into())
}

/// How the available cluster relates to its backups. `recover` compares an opened backup with the disk of a
/// serving member instead, if it has read one. That shows more than etcd's API.
fn compare_with_backups(planner: Planner<'_>) -> Result<ArchiveComparison, Stop> {
    let opened = planner.survey.backup().filter(|_| !planner.survey.is_activated());
    let mut found = ArchiveComparison::default();
    if (opened.is_none() || planner.serving_host().is_none())
        && let Answer::Archived(comparison) = planner.ask(Question::Archived)?
    {
        found = *comparison;
    }
    found.expected_revision = opened.map(|backup| backup.revision).or(found.expected_revision);
    Ok(found)
}

/// The objection to keeping an available cluster that lacks writes of its backups.
fn lacks_archived_writes(planner: Planner<'_>) -> Result<Option<Objection>, Stop> {
    let ArchiveComparison { expected_revision, left } = compare_with_backups(planner)?;
    if let Some(expected) = expected_revision
        && let Some(revision) = planner.cluster_revision_below(expected)?
    {
        return Ok(Some(planner.outdated_cluster(
            Reason::BackupIsAhead,
            revision,
            "the backup",
            expected,
        )));
    }
    let Some(left) = left else { return Ok(None) };
    let failure = Failure::refused(format!(
        "the backup (up to revision {}) has writes that are not in the running cluster. The \
         cluster was started empty or from older data. It has also accepted new writes since then",
        left.revision
    ));
    let discard = ShellCommand::again().arg("--accept-loss");
    let remedy = remedy![
        "choose one:\n  - To get the command that restores the backup, run ",
        Action::Doctor,
        Advice::from(
            "\n  - To continue without the writes that exist only in the backup, add \
             --accept-loss"
        )
        .describing([discard.purpose("continue without those writes")])
    ];
    Ok(Some(
        Objection::advising(Reason::BackupHasOtherWrites, failure, remedy)
            .unless(Statement::AcceptLoss),
    ))
}

/// Neither a host nor the archive may have writes that the members who stay lack.
fn cluster_is_not_behind(planner: Planner<'_>, draft: &Draft) -> Result<(), Stop> {
    let Planner { survey, goal } = planner;
    let is_rollback = matches!(draft.kind, Kind::RollbackReplace);
    // Without a quorum, another rule objects.
    if goal.accepts_loss() || survey.cluster.healthy().count() == 0 || is_rollback {
        return Ok(());
    }
    let mut ahead = Vec::new();
    for at in draft.replaced() {
        ahead.extend(planner.objection_to_discarding(at)?.map(|it| (&survey.hosts[at], it)));
    }
    // A learner keeps its data. It is ahead only if the disks of the voters were set back.
    if matches!(draft.steps[..], [Step::Promote(_), ..] | [Step::Join { has_data: true, .. }, ..])
        && matches!(draft.kind, Kind::Replace)
        && let Some(own) = survey.hosts[0].evidence().map(|it| it.revision)
        && let Some(cluster) = planner.cluster_revision_below(own)?
    {
        ahead.push((&survey.hosts[0], planner.higher_revision(&survey.hosts[0], own, cluster)));
    }
    let newest = ahead.into_iter().max_by_key(|(host, _)| host.evidence().map(|it| it.revision));
    let is_next_step = goal.intent == Intent::Repair
        || (goal.intent == Intent::Replace && draft.replaced().is_empty());
    // The newest copy is named, because --accept-loss gives up all of them.
    if !is_next_step {
        let archived = compare_with_backups(planner)?.expected_revision;
        let is_newest = |host: &SurveyedHost| {
            !host.has_corrupt_data()
                && host.evidence().is_some_and(|own| Some(own.revision) >= archived)
        };
        if newest.as_ref().is_none_or(|(host, _)| !is_newest(host))
            && let Some(objection) = lacks_archived_writes(planner)?
        {
            return Err(objection.into());
        }
    }
    if let Some((_, objection)) = newest {
        return Err(objection.into());
    }
    if is_next_step {
        return Ok(());
    }
    let cluster = &survey.cluster;
    // A removed member exits. One that keeps running has not heard of this cluster, which has only its ID.
    no_server_is_left_out(planner, |server, revision| match cluster.id {
        Some(id) if id == server.cluster => {
            revision > 1 && cluster.members.iter().all(|it| it.identity.id != server.member)
        }
        _ => !cluster.is_restored && Some(revision) > cluster.revision,
    })
}

/// Intact data may be outdated, although no other intact data shows it.
fn started_members_are_current(planner: Planner<'_>, draft: &Draft) -> Result<(), Stop> {
    let Planner { survey, goal } = planner;
    let started = draft.released(StateAfterUndo::Started);
    let kept = started.iter().filter_map(|at| survey.hosts[*at].facts());
    let Some(kept) = kept.max_by_key(|data| data.revision) else { return Ok(()) };
    if goal.accepts_loss() || (goal.chosen_source().is_some() && !goal.all_members()) {
        return Ok(());
    }
    if kept.voters.len() == 1 && started.iter().all(|at| survey.hosts[*at].is_left_out) {
        let failure = Failure::refused(
            "acknowledged writes could be lost: the member that would \
             be started was left out of an earlier recovery, which kept other data",
        )
        .remedy(advice!(
            "name the hosts of all members, as in ",
            goal.with_named_hosts(),
            ". To start this member anyway, add --accept-loss"
        ));
        return Err(Objection::new(Reason::MemberWasLeftOut, failure)
            .unless(Statement::AcceptLoss)
            .into());
    }
    // Such data would be refused only after the start, when its member is replaced.
    for host in survey.hosts.iter().filter(|host| host.has_corrupt_data()) {
        if let Some(own) = host.data.as_ref().filter(|data| data.cluster == kept.cluster)
            && own.revision > kept.revision_max()
        {
            return Err(planner.higher_revision(host, own.revision, kept.revision).into());
        }
    }
    Ok(())
}

/// A restore loses what only an unread source has, so the user must then choose the source exactly.
fn no_source_may_be_newer(planner: Planner<'_>, source: &Source) -> Result<(), Stop> {
    let Planner { survey, goal } = planner;
    let mut reasons: Vec<_> = survey.unread.iter().map(|failure| failure.message.clone()).collect();

    let command = goal.same_hosts().args(goal.options.policy_flags()).args(goal.resume_flag());
    let (is_chosen, command, statement) = match source {
        Source::Host(at) => {
            let best = &survey.hosts[*at];
            reasons.extend(
                survey
                    .hosts
                    .iter()
                    .filter(|_| goal.all_members())
                    .filter_map(|it| newer_corrupt_data(it, best)),
            );
            (
                goal.chosen_source().is_some(),
                command.arg(flag("from", &best.name)),
                Some(Statement::From(best.name.clone())),
            )
        }
        Source::Backup(backup) if backup.is_salvaged => (
            goal.accepts_loss(),
            goal.same_command().arg("--accept-loss"),
            Some(Statement::AcceptLoss),
        ),
        Source::Backup(backup) if !backup.is_archive() => (
            survey.is_backup_chosen(goal),
            goal.with_source(Some(backup.choice())),
            Some(Statement::From(backup.choice().to_owned())),
        ),
        Source::Backup(backup) => {
            let sources = backup.restore.source.iter().map(|source| source.display());
            let command = sources
                .fold(command, ShellCommand::location)
                .args(backup.restore.point.suggested_flags());
            (goal.selects_point, command, None)
        }
    };
    if reasons.is_empty() || is_chosen {
        return Ok(());
    }
    let fix = survey.unread.iter().find_map(|failure| failure.remedy.clone());
    let failure = Failure::refused(format!(
        "acknowledged writes could be lost, because another backup or member may have newer data\n{}",
        reasons.join("\n")
    ))
    .remedy(advice!(
        fix.unwrap_or_else(|| "fix the errors above and run this command again".into()),
        "\n  - To continue and risk losing newer writes, run ",
        command.purpose("recover the cluster from the source in the plan")
    ));
    Err(Objection { statement, ..Objection::new(Reason::SourceMayBeNewer, failure) }.into())
}

/// The restored data lacks nothing that `backup` or a host visibly has.
fn nothing_is_omitted(planner: Planner<'_>, backup: Option<&Backup>) -> Result<(), Stop> {
    planner.omissions(backup).ensure_accepted(planner.goal.accepts_loss()).map_err(|failure| {
        Objection::new(Reason::Omission, failure).unless(Statement::AcceptLoss).into()
    })
}

/// A disk that cannot be read now may have the newest data.
fn every_disk_was_read(planner: Planner<'_>) -> Result<(), Stop> {
    let Planner { survey, goal } = planner;
    let (names, reasons): (Vec<_>, Vec<_>) =
        planner.unreadable_disks().map(|(name, doubt)| (name, doubt.to_string())).unzip();
    let is_chosen = goal.chosen_source().is_some() || survey.is_backup_chosen(goal);
    if reasons.is_empty() || is_chosen || goal.accepts_loss() {
        return Ok(());
    }
    let failure =
        Failure::refused(format!("acknowledged writes could be lost: {}", reasons.join("\n")));
    let without = goal.stating(&Statement::AcceptLoss).same_command();
    let remedy = advice!(
        "check that the disk is mounted and readable, and run this command again\n  \
         - If the disk is lost, mount an empty one in its place\n  \
         - To continue and lose any newer writes on the disk, run ",
        without.purpose("recover without that disk")
    );
    Err(Objection::new(Reason::UnreadableDisk, failure.remedy(remedy))
        .naming(names)
        .unless(Statement::AcceptLoss)
        .into())
}

/// No endpoint may lead to a member that is on none of the hosts, and that `is_ahead`.
fn no_server_is_left_out(
    planner: Planner<'_>,
    is_ahead: impl Fn(&Responder, i64) -> bool,
) -> Result<(), Stop> {
    let survey = planner.survey;
    let own: Vec<_> = survey.reports().filter_map(crate::member::HostReport::evidence).collect();
    for server in &survey.cluster.responders {
        let is_on_host =
            own.iter().any(|it| (it.cluster, it.member) == (server.cluster, server.member));
        let Some(revision) = server.revision.filter(|it| !is_on_host && is_ahead(server, *it))
        else {
            continue;
        };
        let state = format!("has data up to revision {revision}");
        return Err(left_out_server(planner, &server.endpoint, &state).into());
    }
    Ok(())
}

/// A server that waits for its first quorum tells neither its members nor its revision.
fn no_starting_server_is_left_out(planner: Planner<'_>) -> Result<(), Stop> {
    let Planner { survey, goal } = planner;
    if !survey.are_all_stopped(goal) {
        return Ok(());
    }
    let starting = survey.cluster.proofs.iter().find(|(_, proof)| *proof == Proof::Starting);
    let Some((endpoint, _)) = starting else { return Ok(()) };
    Err(left_out_server(planner, endpoint, "is waiting for a quorum").into())
}

/// The objection to a plan without the member at `endpoint`, which is in this `state`.
fn left_out_server(planner: Planner<'_>, endpoint: &str, state: &str) -> Objection {
    let failure = Failure::refused(format!(
        "acknowledged writes could be lost: the member at {endpoint} {state}, and is not part of the plan"
    ));
    let remedy = match planner.goal.intent {
        Intent::Replace => recover_cluster(),
        _ => advice!("name its host, as in ", planner.goal.with_named_hosts()).into(),
    };
    let remedy =
        remedy.then(". To continue without its data, stop that member, or add --accept-loss");
    Objection::advising(Reason::ServerLeftOut, failure, remedy).unless(Statement::AcceptLoss)
}

/// A sentence if the corrupt data of `host` is ahead of the data of `source`.
fn newer_corrupt_data(host: &SurveyedHost, source: &SurveyedHost) -> Option<String> {
    let (own, best) = host.data.as_ref().zip(source.data.as_ref())?;
    (host.fault.is_some() && own.cluster == best.cluster && own.revision > best.replayed_revision())
        .then(|| {
            format!(
                "the corrupt data of {} reaches revision {}, which is newer than the data in \
                 this plan. `rekindle salvage` may recover some of the newer writes",
                host.name, own.revision
            )
        })
}
