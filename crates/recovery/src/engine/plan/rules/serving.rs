//! The part of [the newest copy](super::newest_copy) that protects a cluster which serves, or may serve.

use super::super::{Draft, Objection, Planner, Reason, Stop};
use crate::engine::goal::{Intent, Statement};
use crate::engine::survey::{Question, Service, SurveyedHost};
use crate::plan::members::is_quorum;
use crate::remedy::{Action, Host};
use rekindle_ops::runtime::error::Failure;
use rekindle_os::advice;
use rekindle_os::advice::Advice;
use rekindle_os::command::ShellCommand;
use std::collections::BTreeSet;

/// The data of an available cluster is the newest, unless the user says otherwise.
pub(super) fn cluster_does_not_serve(planner: Planner<'_>, draft: &Draft) -> Result<(), Stop> {
    let Planner { survey, goal } = planner;
    if goal.options.allow_healthy_cluster {
        return Ok(());
    }
    let revision = match survey.service(goal).map_err(Objection::passed_on)? {
        Service::Serves(revision) => revision,
        Service::Unavailable => return Ok(()),
        Service::Unknown(silent) => return Err(may_be_serving(planner, &silent).into()),
    };
    if let Some(backup) = survey.backup().filter(|it| !goal.options.copy && it.revision > revision)
    {
        let objection = planner.outdated_cluster(
            Reason::BackupIsAhead,
            revision,
            "the backup",
            backup.revision,
        );
        // No member needs a repair, so --accept-loss would have nothing to continue.
        let restore = goal.stating(&Statement::AllowHealthyCluster).same_command();
        let restore =
            Advice::from("add --allow-healthy-cluster to restore the cluster from the backup")
                .describing([restore.purpose(Action::RecoverNewest.purpose())]);
        return Err(Objection { failure: objection.failure.remedy(restore), ..objection }.into());
    }
    let failure = Failure::refused(format!(
        "cannot recover while the cluster is serving requests (revision {revision})"
    ));
    if survey.cluster.is_split && goal.all_members() {
        let failure = failure
            .append("its members follow different leaders. Some may have formed a second cluster")
            .remedy("if that persists, add --allow-healthy-cluster to stop all members and compare their data")
            .or_again_with(["--allow-healthy-cluster"], "stop all members and compare their data");
        return Err(Objection::new(Reason::ClusterServes, failure)
            .unless(Statement::AllowHealthyCluster)
            .into());
    }
    if survey.holds_any_host() && goal.options.interrupted.id.is_some() {
        let remedy = advice!(
            "roll the recovery back with ",
            planner.rollback_command(&goal.id),
            ". To replace the cluster's data anyway, add --allow-healthy-cluster"
        );
        return Err(Objection::new(Reason::ClusterServes, failure.remedy(remedy))
            .unless(Statement::AllowHealthyCluster)
            .into());
    }
    // Only a user who chose the source wants to replace a healthy cluster.
    if planner.restores(draft) || goal.chosen_source().is_some() {
        let failure = failure
            .remedy("add --allow-healthy-cluster to replace the cluster's data anyway")
            .or_again_with(["--allow-healthy-cluster"], "replace the cluster's data");
        return Err(Objection::new(Reason::ClusterServes, failure)
            .unless(Statement::AllowHealthyCluster)
            .into());
    }
    let remedy = if goal.all_members() {
        remedy!["choose one:\n  - To see whether a problem remains, run ", Action::Doctor]
    } else {
        remedy![
            "choose one:\n  - If only one member is lost, run ",
            Action::ReplaceOther.on(Host::OfMember),
            ". A replacement loses no data"
        ]
    };
    Err(Objection::advising(
        Reason::ClusterServes,
        failure,
        remedy.then("\n  - To restore from a backup anyway, add --allow-healthy-cluster"),
    )
    .into())
}

/// Several members that were emptied or set back can be a quorum of their own, which clients may use.
pub(super) fn no_second_cluster_is_stopped(
    planner: Planner<'_>,
    draft: &Draft,
) -> Result<(), Stop> {
    let Planner { survey, goal } = planner;
    if goal.accepts_loss() || goal.intent == Intent::Repair {
        return Ok(());
    }
    let may_serve = |host: &SurveyedHost| {
        host.evidence().filter(|_| host.is_running && host.proof.is_none() && !host.is_activated)
    };
    let on_hosts = survey.hosts.iter().filter_map(may_serve).map(|own| (own.cluster, own.member));
    let responding = survey.cluster.responders.iter().map(|server| (server.cluster, server.member));
    // Founders that start empty get the cluster's ID again, but may no longer be listed.
    let is_foreign = |(cluster, member): &(u64, u64)| {
        Some(*cluster) != survey.cluster.id
            || survey.cluster.members.iter().all(|listed| listed.identity.id != *member)
    };
    let running: BTreeSet<_> = on_hosts.chain(responding).filter(is_foreign).collect();
    let is_in_other_quorum = |host: &&SurveyedHost| {
        let own = may_serve(host).filter(|own| is_foreign(&(own.cluster, own.member)));
        own.is_some_and(|own| {
            let members = running.iter().filter(|(cluster, _)| *cluster == own.cluster);
            own.voters > 1 && is_quorum(members.count(), own.voters)
        })
    };
    let replaced = draft.replaced().into_iter().map(|at| &survey.hosts[at]);
    let names: Vec<_> = replaced.filter(is_in_other_quorum).map(|host| &*host.name).collect();
    if names.is_empty() {
        return Ok(());
    }
    let failure = Failure::refused(format!(
        "a second cluster is running on {}, and clients may be using it. Its members were started \
         empty or from older data",
        names.join(", ")
    ))
    .remedy("add --accept-loss to stop the second cluster. Its writes will remain in the old data directories")
    .or_again_with(["--accept-loss"], "continue without those writes");
    Err(Objection::new(Reason::SecondClusterServes, failure)
        .naming(names)
        .unless(Statement::AcceptLoss)
        .into())
}

pub(super) fn unknown_service(silent: &[String], remedy: Advice) -> Objection {
    let failure = Failure::refused(format!(
        "cannot determine whether the cluster is serving requests: {} did not answer, but may be \
         running. Possible causes are a slow disk, a defragmentation or a network fault",
        silent.join(", ")
    ));
    Objection::new(Reason::ServiceUnknown, failure.remedy(remedy)).naming(silent)
}

/// The objection to stopping members that may be a serving majority.
fn may_be_serving(planner: Planner<'_>, silent: &[String]) -> Objection {
    let Planner { survey, goal } = planner;
    let is_chosen = survey.is_backup_chosen(goal) || goal.intent == Intent::Rollback;
    let statement = if is_chosen { Statement::AllowHealthyCluster } else { Statement::AllowStop };
    let remedy = advice!(
        "check etcd on each host that did not answer\n  - Wait a minute, and run this command \
         again\n  - To continue even if this stops a working cluster, run ",
        goal.stating(&statement)
            .same_command()
            .purpose("stop the members even if they are available")
    );
    unknown_service(silent, remedy).unless(statement)
}

/// A rollback sets aside all writes since the recovery, even if the restored cluster is down now. It also
/// lowers the revision that clients have seen.
pub(super) fn restored_cluster_was_not_used(planner: Planner<'_>) -> Result<(), Stop> {
    let Planner { survey, goal } = planner;
    if !survey.is_activated() || goal.options.allow_healthy_cluster {
        return Ok(());
    }
    let has_finished = goal.options.interrupted.rollback && !survey.holds_any_host();
    let may_be_used = |host: &SurveyedHost| {
        host.restored.as_ref().is_some_and(|it| it.has_writes || (it.has_served && has_finished))
    };
    let (state, flag, statement) = match survey.service(goal).map_err(Objection::passed_on)? {
        Service::Unknown(silent) => return Err(may_be_serving(planner, &silent).into()),
        Service::Serves(revision) => (
            format!("the cluster is serving requests (revision {revision})"),
            "--allow-healthy-cluster",
            Statement::AllowHealthyCluster,
        ),
        Service::Unavailable if goal.accepts_loss() => return Ok(()),
        Service::Unavailable
            if survey.hosts.iter().any(may_be_used)
                || (has_finished && planner.is_true(Question::RestoredWasSetBack)?) =>
        {
            (
                "clients may have used the recovered cluster".to_owned(),
                "--accept-loss",
                Statement::AcceptLoss,
            )
        }
        Service::Unavailable => return Ok(()),
    };
    let failure = Failure::refused(format!(
        "{state}. A rollback would lose all writes made since the recovery. It would also lower the \
         revision, so clients that watch keys would miss changes"
    ));
    // Programs select the suggestion by its flag, so the rollback is the first one that has it.
    let again = ShellCommand::again().arg(flag).purpose(Action::RecoverRollback.purpose());
    let restore = planner.restore_old_data();
    let remedy = advice!(
        Advice::from("choose one:").describing([again]),
        restore.map(|it| advice!("\n  - To keep the clients working, ", it)).unwrap_or_default(),
        format!("\n  - To roll back anyway, add {flag}. Then restart all clients that watch keys")
    );
    let failure = failure.remedy(remedy);
    Err(Objection::new(Reason::RollbackLosesWrites, failure).unless(statement).into())
}
