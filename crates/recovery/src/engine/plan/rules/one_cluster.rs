//! No second cluster: before anything starts, every process that could found or continue another cluster
//! is stopped, or is stated to be gone. While a quorum serves, this covers only the hosts that are started.

use super::super::{Draft, Kind, Objection, Planner, Reason, Source, Step, Stop};
use crate::engine::goal::Intent;
use crate::engine::survey::SurveyedHost;
use crate::member::{MemberDataReport, StateAfterUndo, VoterSets, VotersAt};
use crate::plan::members::is_quorum;
use crate::plan::recover::Voter;
use crate::remedy::Action;
use rekindle_ops::runtime::error::Failure;
use rekindle_os::advice;
use std::collections::BTreeSet;

pub(super) fn check(planner: Planner<'_>, draft: &Draft) -> Result<(), Stop> {
    let Planner { survey, goal } = planner;
    // Each host refuses such a start itself, so that the others still return.
    if goal.intent == Intent::Abandon {
        return Ok(());
    }
    let unreached = survey.unreached(goal).len();
    let restores =
        planner.restores(draft) || goal.chosen_source().is_some_and(|source| source != "start");
    match &draft.kind {
        // A restore would drop the member of such a host. A start needs a quorum without it.
        Kind::Inspect | Kind::Start | Kind::Restore(_)
            if unreached > 0 && (restores || unreached >= survey.hosts.len()) =>
        {
            return Err(planner.unreached_objection().into());
        }
        Kind::Inspect
            if goal.options.allow_healthy_cluster || survey.reports().any(|it| it.is_running) =>
        {
            let listed = survey.first_cluster.voters().map(|member| member.identity.clone());
            no_quorum_is_left_out(planner, &[listed.collect()])?;
        }
        Kind::Restore(source) => {
            no_quorum_is_left_out(planner, &planner.voter_sets(source))?;
            no_member_is_left_out(planner)?;
        }
        // The survey has preferred another member list, so the available members may be a second cluster.
        Kind::Repair if goal.intent == Intent::Recover => {
            let mut members = survey.unreached(goal).into_iter().flat_map(|host| &host.member);
            if members.any(|member| survey.cluster.member_at(&member.peer_urls).is_none()) {
                return Err(planner.unreached_objection().into());
            }
        }
        Kind::Rollback if survey.restored_from().is_some() && survey.later_recovery.is_none() => {
            // A host that was not asked may have moved the restored data into place.
            let lists =
                [survey.restored_voters(), survey.participants(), survey.roster(goal).voters];
            let restored = lists.into_iter().find(|voters| !voters.is_empty());
            no_quorum_is_left_out(planner, restored.as_slice())?;
        }
        _ => {}
    }
    started_hosts(planner, draft).into_iter().try_for_each(|at| forces_no_new_cluster(planner, at))
}

/// The hosts that the draft starts, or stops and may start again, as members of several.
fn started_hosts(planner: Planner<'_>, draft: &Draft) -> Vec<usize> {
    let survey = planner.survey;
    let was_one_of_several = |host: &SurveyedHost| {
        let recorded = host.data.as_ref().map(|data| data.members.len() + data.learners.len());
        let is_learner = survey.cluster.member_at(&host.peer_urls).is_some_and(|it| !it.is_voter);
        is_learner
            || (host.is_unreadable() && survey.hosts.len() > 1)
            || recorded.or(host.evidence().map(|own| own.voters)).is_some_and(|members| members > 1)
    };
    let mut hosts = draft.replaced();
    for step in &draft.steps {
        match step {
            Step::Fence => {
                hosts.extend(survey.select(|host| host.is_running && was_one_of_several(host)));
            }
            Step::Activate(all) if survey.hosts.len() > 1 => hosts.extend(all),
            Step::Release(all) => {
                let starts = |(at, state): &&(usize, StateAfterUndo)| match state {
                    StateAfterUndo::Started => true,
                    StateAfterUndo::AsBefore => survey.hosts[*at].was_running == Some(true),
                    StateAfterUndo::Stopped => false,
                };
                let started = all.iter().filter(starts).map(|(at, _)| *at);
                hosts.extend(started.filter(|at| was_one_of_several(&survey.hosts[*at])));
            }
            Step::Start(at) => hosts.push(*at),
            Step::Join { .. } | Step::PutBack(_) => hosts.push(0),
            _ => {}
        }
    }
    hosts
}

fn forces_no_new_cluster(planner: Planner<'_>, at: usize) -> Result<(), Stop> {
    let host = &planner.survey.hosts[at];
    if let Some(place) = &host.forces_new_cluster {
        let message = format!(
            "{}: etcd has --force-new-cluster in {place}, so it would drop all other members when it starts",
            host.name
        );
        let failure =
            Failure::refused(message).remedy("remove that flag, and run this command again");
        return Err(Objection::new(Reason::ForcesNewCluster, failure).into());
    }
    Ok(())
}

/// The data of members that were stopped for inspection may list hosts that the survey did not know.
fn no_member_is_left_out(planner: Planner<'_>) -> Result<(), Stop> {
    let Planner { survey, goal } = planner;
    let roster = survey.roster(goal);
    let options = &goal.options;
    let members = if goal.all_members() {
        [roster.voters, roster.learners].concat()
    } else if options.hosts.targets.is_empty() && options.lost.excluded.is_empty() && !options.copy
    {
        // The user has not chosen to leave any voter out.
        roster.voters
    } else {
        return Ok(());
    };
    let absent = survey.absent(&members).into_iter().filter(|voter| !goal.is_excluded(voter));
    let names: Vec<_> = absent.map(Voter::label).collect();
    if names.is_empty() {
        return Ok(());
    }
    let failure = Failure::refused(format!(
        "this recovery needs a host (--host) for every member. These members have none: {}",
        names.join(", ")
    ));
    Err(planner
        .without_hosts(
            Reason::MembersWithoutHosts,
            failure,
            "add the hosts of these members",
            names,
        )
        .into())
}

/// In each possible set of voters, those on other hosts must be fewer than a quorum.
fn no_quorum_is_left_out(planner: Planner<'_>, sets: &[Vec<Voter>]) -> Result<(), Stop> {
    let Planner { survey, goal } = planner;
    for voters in sets {
        let mut absent = survey.possibly_elsewhere(voters);
        let could_serve = is_quorum(absent.len(), voters.len());
        absent.retain(|voter| !goal.is_excluded(voter));
        if !is_quorum(absent.len(), voters.len()) {
            if could_serve {
                excluded_quorum_commits_nothing(planner, voters)?;
            }
            continue;
        }
        let mut names: Vec<_> = absent.iter().map(|voter| voter.label()).collect();
        names.sort_unstable();
        let mut failure = Failure::refused(format!(
            "two clusters could run at the same time: the old cluster can keep accepting writes. \
             Its members {} may be running on hosts that are not part of this recovery, and they \
             are a quorum ({} of {})",
            names.join(", "),
            absent.len(),
            voters.len()
        ));
        let ids = |set: &[Voter]| set.iter().map(|it| it.id).collect::<BTreeSet<_>>();
        if absent.iter().any(|voter| survey.hosts.iter().any(|host| host.has(voter))) {
            failure = failure.append(
                "a member has moved to a new address. Its old host does not answer, but may still \
                 run etcd\nif the old host is permanently switched off, add --exclude-member with \
                 the member's name to skip that host. The member will still be restored at its \
                 new address",
            );
        } else if absent.iter().any(|voter| survey.hosts.iter().any(|it| it.name == voter.name)) {
            let urls: Vec<_> = absent.iter().map(|voter| voter.peer_urls.join(",")).collect();
            failure = failure.append(&format!(
                "the hosts of this recovery have the same member names as the old cluster, but \
                 different peer URLs. The old cluster's members are at {}",
                urls.join(", ")
            ));
        }
        if sets.iter().any(|other| ids(other) != ids(voters)) {
            failure = failure.append(
                "the data directories or backups have different member lists. A member from any \
                 of these lists may still be running",
            );
        }
        if !goal.options.lost.excluded.is_empty()
            && absent.iter().any(|voter| voter.name.is_empty())
        {
            failure = failure.append(
                "the database does not have the names of these members, so --exclude-member needs \
                 their peer URLs or IDs",
            );
        }
        let mut objection = planner.without_hosts(
            Reason::QuorumLeftOut,
            failure,
            "add the hosts of the old cluster's members",
            names,
        );
        let options = &goal.options;
        let may_be_copy = !options.copy
            && !goal.all_members()
            && !options.data.unless_newer
            && options.source.is_some();
        if may_be_copy && goal.intent == Intent::Recover && absent.len() == voters.len() {
            let copy = goal.same_source().arg("--copy").purpose("restore a copy of the cluster");
            let or_copy = |advice: advice::Advice| {
                advice
                    .then(advice::alternative(
                        "\n  - To create a second cluster beside the original one, add --copy",
                    ))
                    .describing([copy])
            };
            objection.failure.remedy = objection.failure.remedy.map(or_copy);
        }
        return Err(objection.into());
    }
    Ok(())
}

/// A host that is cut off takes the others for dead. Their backups show that they are not.
fn excluded_quorum_commits_nothing(planner: Planner<'_>, voters: &[Voter]) -> Result<(), Stop> {
    let Planner { survey, goal } = planner;
    let Some(evidence) = planner.live_quorum().map_err(Stop::Ask)? else { return Ok(()) };
    let mut names: Vec<_> =
        survey.possibly_elsewhere(voters).into_iter().map(Voter::label).collect();
    names.sort_unstable();
    let failure = Failure::refused(format!(
        "two clusters could run at the same time: {evidence}. This host may be cut off from {}",
        names.join(", ")
    ));
    let anyway = goal.same_command().arg("--allow-live-peers");
    let remedy = remedy![
        "run ",
        Action::Check,
        " to see which members this host cannot reach. Then choose one:\n  - Repair the network",
        advice!(
            format!("\n  - Stop etcd on {}", names.join(", ")),
            "\n  - To create a second cluster anyway, run ",
            anyway.purpose("recover although the excluded members are running")
        )
    ];
    Err(Objection::advising(Reason::ExcludedQuorumCommits, failure, remedy).into())
}

impl Planner<'_> {
    /// Every set of voters that the hosts' data and the backup allow.
    pub(in super::super) fn voter_sets(&self, source: &Source) -> Vec<Vec<Voter>> {
        let survey = self.survey;
        let startable = survey.intact_histories().into_iter().next().unwrap_or_default();
        let good = startable.iter().filter_map(|at| survey.hosts[*at].data.as_ref());
        let last = good
            .filter(|data| !data.members.is_empty())
            .max_by_key(|it| (it.last_term, it.last_index));
        // The best data directory overrules only what is not newer: its host may have been emptied, or down for a long time.
        let overrules_until = last.map(|it| it.revision);
        let backup = match source {
            Source::Backup(backup) => Some(&**backup),
            Source::Host(_) => survey.backup(),
        };
        let of_hosts = survey.reports().filter_map(|host| host.data.as_ref()).map(voters_of);
        let of_backup = backup.into_iter().flat_map(|backup| backup.voters.iter().cloned());
        let newer = of_hosts.chain(of_backup).filter(|at| Some(at.revision) > overrules_until);
        let evidence: Vec<_> = last.map(voters_of).into_iter().chain(newer).collect();
        // A database may lack a name that the running cluster has listed.
        let named = |voter: &Voter| {
            let mut listed = survey.first_cluster.voters().map(|member| &member.identity);
            listed.find(|it| it.id == voter.id && voter.name.is_empty()).unwrap_or(voter).clone()
        };
        evidence
            .iter()
            .flat_map(|at| at.voters.sets())
            .map(|it| it.iter().map(named).collect())
            .collect()
    }
}

fn voters_of(data: &MemberDataReport) -> VotersAt {
    let alternatives = data.alternatives.clone();
    let voters = VoterSets { likely: data.members.clone(), alternatives, learners: Vec::new() };
    VotersAt { revision: data.revision, voters }
}
