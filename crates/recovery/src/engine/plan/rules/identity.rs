//! Identity: a member joins only the cluster that its settings, its data and the command's endpoints
//! agree on. A source that says nothing is no contradiction.

use super::super::{Draft, Kind, Objection, Planner, Reason, Source, Stop};
use crate::engine::goal::{Intent, Statement};
use crate::engine::survey::{Question, SurveyedHost};
use crate::etcd_calls::MemberView;
use crate::member::data_dir::DataDirState;
use crate::plan::members::share_url;
use crate::remedy::{Action, renew_member_list, turn_host_off};
use rekindle_ops::restore::data_dir::Original;
use rekindle_ops::runtime::error::Failure;
use rekindle_os::advice;

pub(super) fn check(planner: Planner<'_>, draft: &Draft) -> Result<(), Stop> {
    let Planner { survey, goal } = planner;
    if goal.intent == Intent::Abandon {
        return Ok(());
    }
    same_recovery(planner, draft)?;
    if let Some(original) = survey.backup().and_then(|backup| backup.original.as_ref()) {
        copy_is_apart(planner, original).map_err(Objection::passed_on)?;
    }
    let mismatches: Vec<_> =
        survey.reports().filter_map(|host| host.settings_mismatch.as_deref()).collect();
    if !mismatches.is_empty() && !matches!(draft.kind, Kind::Rollback | Kind::RollbackReplace) {
        let remedy = "change `member` in that host's configuration, or the command's flags, to match \
                      etcd's own settings";
        return Err(Objection::new(
            Reason::SettingsMismatch,
            Failure::refused(mismatches.join("\n")).remedy(remedy),
        )
        .into());
    }
    if matches!(draft.kind, Kind::Repair | Kind::Replace) {
        for at in draft.replaced() {
            members_exist(planner)?;
            belongs_to_cluster(planner, draft, at)?;
        }
    }
    Ok(())
}

/// After a restore with etcd 3.4, an upgrade can list the earlier members again. etcd then
/// counts them, so that a change of the membership can cost the quorum.
fn members_exist(planner: Planner<'_>) -> Result<(), Stop> {
    let cluster = &planner.survey.cluster;
    let shares_url = |one: &MemberView| {
        let mut others = cluster.members.iter().filter(|it| it.identity.id != one.identity.id);
        others.any(|other| other.identity.has_any_url(&one.identity.peer_urls))
    };
    if !cluster.members.iter().any(shares_url) {
        return Ok(());
    }
    let failure = Failure::refused(format!(
        "cannot replace a member: the member list has {} entries, but some have the same peer URL. \
         A change of the membership could cost the quorum",
        cluster.members.len()
    ));
    Err(Objection::advising(Reason::StaleMemberEntries, failure, renew_member_list()).into())
}

/// A resume and a rollback concern the data that their recovery has restored, and no other.
fn same_recovery(planner: Planner<'_>, draft: &Draft) -> Result<(), Stop> {
    let Planner { survey, goal } = planner;
    if let Some(later) = &survey.later_recovery {
        let failure = Failure::refused(format!(
            "recovery {} is outdated, because recovery {later} has restored the cluster again",
            goal.id
        ));
        let remedy = match survey.holds_any_host() {
            true if goal.intent == Intent::Rollback => return Ok(()),
            true => {
                advice!(
                    "the outdated recovery still blocks etcd on some hosts. To cancel it there, run ",
                    planner.rollback_command(&goal.id)
                )
            }
            false => advice::alternative(format!("use --resume {later} instead")),
        };
        return Err(Objection::new(Reason::RecoveryOutdated, failure.remedy(remedy)).into());
    }
    // The stored restore point was the newest one only at that time.
    let has_begun = survey.reports().any(|host| host.was_running.is_some() || host.is_prepared);
    if goal.intent == Intent::Recover
        && goal.options.interrupted.source_label.is_some()
        && !has_begun
    {
        let again = goal.same_hosts().purpose(Action::Recover.purpose());
        let failure = Failure::refused(format!(
            "cannot resume recovery {}: that recovery was not found on any host",
            goal.id
        ));
        return Err(Objection::new(
            Reason::NothingToResume,
            failure.remedy(advice!("start a new recovery, as in ", again)),
        )
        .into());
    }
    let is_unchosen = goal.intent == Intent::Recover
        && !survey.is_activated()
        && !survey.is_backup_chosen(goal)
        && goal.chosen_source().is_none();
    if let Some(chosen) =
        survey.reports().find_map(|host| host.chosen_backup.as_ref()).filter(|_| is_unchosen)
    {
        let rollback = planner.rollback_command(&goal.id);
        let failure = Failure::refused(format!(
            "to resume recovery {}, the command must include the backup that the recovery started \
             with: {chosen}",
            goal.id
        ));
        let statement = Statement::Backup(chosen.clone());
        let resume =
            goal.stating(&statement).same_command().purpose(Action::RecoverResume.purpose());
        let remedy = advice!(
            "choose one:\n  - Resume the recovery on the host that started it\n  \
             - If this host can read that backup, resume here with ",
            resume,
            "\n  - To roll back, run ",
            rollback
        );
        return Err(Objection::new(Reason::BackupOmitted, failure.remedy(remedy))
            .unless(statement)
            .into());
    }
    let given = match &draft.kind {
        Kind::Resume => survey.backup(),
        Kind::Restore(Source::Backup(backup)) => Some(&**backup),
        _ => None,
    };
    match (given.filter(|backup| backup.is_explicit && !backup.is_salvaged), survey.restored_from())
    {
        (Some(backup), Some(before)) if *backup.name != *before => {
            let failure = Failure::refused(format!(
                "cannot resume with a different source: this recovery was started from {before}"
            ));
            let remedy = advice!(
                "give the same source again",
                advice::alternative(", or add --rollback"),
                ". If the restored data is already in place on a host, omit the restore point"
            );
            Err(Objection::new(Reason::DifferentSource, failure.remedy(remedy)).into())
        }
        _ => Ok(()),
    }
}

/// Refuses a copy whose hosts or endpoints belong to its original.
fn copy_is_apart(planner: Planner<'_>, original: &Original) -> Result<(), Failure> {
    for host in planner.survey.reports() {
        original.ensure_other_urls(&host.name, &host.peer_urls)?;
        if let Some(data) = host.evidence() {
            original.ensure_other_data(&host.name, data.cluster, data.member)?;
        }
    }
    let mut responders = planner.survey.first_cluster.responders.iter();
    responders
        .try_for_each(|it| original.ensure_other_endpoint(&it.endpoint, it.cluster, it.member))
}

/// Checks a host that will join the cluster, which does not list it.
fn belongs_to_cluster(planner: Planner<'_>, draft: &Draft, at: usize) -> Result<(), Stop> {
    let Planner { survey, goal } = planner;
    let (host, cluster) = (&survey.hosts[at], &survey.cluster);
    if survey.member_of(at).is_some() {
        return Ok(());
    }
    let own = host.evidence();
    let was_removed = own.as_ref().is_some_and(|own| {
        Some(own.cluster) == cluster.id
            && cluster.members.iter().all(|it| it.identity.id != own.member)
    });
    let mut named = cluster.members.iter().filter(|it| it.identity.name == host.name);
    // A replacement that has begun may have removed one of several members with this name.
    if let Some(successor) = named.find(|it| it.is_available() || was_removed)
        && host.contents != Some(DataDirState::Fenced)
    {
        let failure = Failure::refused(format!(
            "cannot replace {}: member {:x} at {} has this name",
            host.name,
            successor.identity.id,
            successor.identity.peer_urls.join(",")
        ));
        let remedy =
            remedy![turn_host_off(), ". To add it as a further member, give it another name"];
        return Err(Objection::advising(Reason::NameIsTaken, failure, remedy).into());
    }
    let mut down =
        cluster.members.iter().filter(|it| !it.is_serving() && !goal.is_excluded(&it.identity));
    if let Some(old) = down
        .find(|it| it.identity.name == host.name)
        .filter(|_| matches!(draft.kind, Kind::Replace))
    {
        let failure = Failure::refused(format!(
            "cannot replace {}: the cluster lists member {:x} with this name at another address",
            host.name, old.identity.id
        ));
        let remove = planner.remove_command(&old.identity);
        let remedy = advice!(
            "if this host takes that member's place, remove the member with ",
            remove,
            ", then run this command again"
        );
        return Err(Objection::new(Reason::NameAtOtherAddress, failure.remedy(remedy)).into());
    }
    // A replacement that has begun has passed this check, and has removed the old member since.
    let is_healthy = |host: &SurveyedHost| cluster.healthy().any(|it| host.has(&it.identity));
    if goal.accepts_loss()
        || goal.intent == Intent::Repair
        || host.contents == Some(DataDirState::Fenced)
        || own.as_ref().is_some_and(|own| {
            Some(own.cluster) == cluster.id
                || survey
                    .hosts
                    .iter()
                    .any(|it| is_healthy(it) && it.predecessors.contains(&own.cluster))
        })
    {
        return Ok(());
    }
    let lists_any =
        |urls: &[String]| cluster.members.iter().any(|it| share_url(&it.identity.peer_urls, urls));
    // The cluster may be a successor on some of the same hosts.
    let mut recorded = host.data.iter().flat_map(|data| &data.members);
    if lists_any(&host.initial_peers) || recorded.any(|member| lists_any(&member.peer_urls)) {
        return Ok(());
    }
    // A successor on other addresses is known only from the archive.
    if let Some(own) = own.as_ref().filter(|_| cluster.id.is_some())
        && planner.is_true(Question::Succeeded { cluster: own.cluster, by: cluster.id })?
    {
        return Ok(());
    }
    let contradiction = match own.filter(|own| own.revision > 1) {
        Some(own) => format!("the member's data belongs to cluster {:x}", own.cluster),
        None if host.is_unreadable() => "the member's data cannot be read".to_owned(),
        None if host.initial_peers.is_empty() => return Ok(()),
        None => {
            format!(
                "the member's --initial-cluster names other members ({})",
                host.initial_peers.join(",")
            )
        }
    };
    let failure = Failure::refused(format!(
        "{} does not belong to the cluster at the endpoints (ID {:x}). That cluster does \
         not list this member, and {contradiction}",
        host.name,
        cluster.id.unwrap_or_default()
    ))
    .remedy(
        "choose one:\n  - Set --endpoints to this member's own cluster\n  \
         - To give up this member's data and join the cluster at the current endpoints, add --accept-loss",
    );
    Err(Objection::new(Reason::ForeignCluster, failure).unless(Statement::AcceptLoss).into())
}
