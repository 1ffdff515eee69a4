//! Feasible to the end: each step will work in the state that the earlier ones leave, and the data that the
//! plan relies on exists. A plan that would fail at its fourth step is refused before its first.

use super::super::{Draft, Kind, Objection, Planner, Reason, Source, Step, Stop, still_down};
use crate::engine::goal::{Intent, Statement};
use crate::engine::survey::Question;
use crate::etcd_calls::{ClusterView, MemberState, MemberView};
use crate::member::Obstacle;
use crate::plan::members::{is_quorum, quorum};
use crate::plan::recover::Voter;
use crate::remedy::Action;
use rekindle_ops::runtime::error::{Failure, FailureKind};
use rekindle_os::advice;
use rekindle_os::command::quote_for_display;
use rekindle_os::url::host_of;
use rekindle_protocol::suggestion::Suggestion;

pub(super) fn check(planner: Planner<'_>, draft: &Draft) -> Result<(), Stop> {
    let Planner { survey, goal } = planner;
    super::versions::check(planner, draft)?;
    if matches!(draft.kind, Kind::Inspect | Kind::Repair | Kind::Replace) {
        super::peer_ports::check(planner)?;
    }
    match &draft.kind {
        Kind::Inspect => {
            let is_running = survey.reports().any(|host| host.is_running);
            let moves_data = planner.restores(draft) || is_running;
            Obstacle::ensure_none_blocks(
                survey.reports().flat_map(|host| host.obstacles_if(moves_data)),
            )
            .map_err(Objection::passed_on)?;
            if planner.restores(draft) {
                can_be_decrypted(
                    planner,
                    survey.backup().and_then(|it| it.missing_key.as_deref()),
                )?;
            }
            // Each host checks that it could start on restored data, before any is stopped.
            if is_running && goal.chosen_source() != Some("start") {
                planner.ask(planner.restored_settings())?;
            }
        }
        Kind::Start if goal.options.compact => return Err(compact_without_restore(planner).into()),
        Kind::Restore(source) => {
            Obstacle::ensure_none_blocks(survey.reports().flat_map(|host| &host.obstacles))
                .map_err(Objection::passed_on)?;
            can_be_decrypted(planner, source.missing_key())?;
            planner.ask(planner.restored_settings())?;
            hosts_can_receive(planner)?;
            match source {
                Source::Backup(backup) if backup.is_archive() => {
                    _ = planner.ask(Question::Restorable)?;
                }
                Source::Host(at) => {
                    _ = planner.ask(Question::Fits(*at))?;
                }
                Source::Backup(_) => {}
            }
        }
        Kind::Resume => restored_data_is_a_quorum(planner, draft)?,
        Kind::Repair | Kind::Replace => {
            etcd_accepts_the_changes(planner, draft)?;
            super::fixed_settings::check(planner, draft)?;
        }
        Kind::Rollback if goal.intent == Intent::Rollback => old_data_can_return(planner)?,
        Kind::Start | Kind::Rollback | Kind::RollbackReplace => {}
    }
    for step in &draft.steps {
        let (at, joins) = match step {
            Step::Start(at) => (*at, None),
            Step::Replace(at) => (*at, Some(true)),
            Step::Join { has_data, .. } => (0, Some(!has_data)),
            _ => continue,
        };
        Obstacle::ensure_none_blocks(survey.hosts[at].obstacles_if(joins.is_some()))
            .map_err(Objection::passed_on)?;
        joins.map(|joins| planner.ask(planner.joining_settings(at, joins))).transpose()?;
    }
    Ok(())
}

/// Without the key of the restored values, etcd would run, but no API server would.
fn can_be_decrypted(planner: Planner<'_>, missing_key: Option<&str>) -> Result<(), Stop> {
    let goal = planner.goal;
    // A copy on other hosts has other API servers.
    let is_elsewhere = goal.options.copy && !goal.has_local_member;
    let Some(why) = missing_key.filter(|_| !goal.accepts_loss() && !is_elsewhere) else {
        return Ok(());
    };
    let failure = Failure::refused(why)
        .remedy("add the key, and run this command again. To restore without it, add --accept-loss")
        .or_again_with(["--accept-loss"], "restore values that cannot be decrypted");
    Err(Objection::new(Reason::MissingKey, failure).unless(Statement::AcceptLoss).into())
}

/// The database travels through the standard input and output of the ssh command.
fn hosts_can_receive(planner: Planner<'_>) -> Result<(), Stop> {
    let survey = planner.survey;
    let refuse = |why: &str| {
        let failure = Failure::refused(format!("cannot transfer the database over ssh\n{why}"));
        let failure = failure.remedy(
            "remove -t and -n from --ssh\n  \
             - If --ssh is a script, make it pass standard input and output unchanged\n  \
             - If sudo needs a terminal, turn off its `requiretty` for this user",
        );
        Err(Stop::from(Objection::new(Reason::CannotTransfer, failure)))
    };
    if let Some(host) = survey.hosts.iter().find(|host| host.has_terminal) {
        return refuse(&format!(
            "{}: the ssh session uses a terminal (TTY), which corrupts binary data",
            host.host.name()
        ));
    }
    let remote = survey.select(|host| !host.host.is_local());
    if remote.is_empty() {
        return Ok(());
    }
    match planner.answer(Question::Carries(remote))? {
        Ok(_) => Ok(()),
        Err(failure) if failure.kind == FailureKind::HostUnreachable => {
            Err(Objection::passed_on(failure.clone()).into())
        }
        Err(failure) => refuse(&failure.message),
    }
}

/// Applies the steps to a copy of the member list, with etcd's own rules for each change.
fn etcd_accepts_the_changes(planner: Planner<'_>, draft: &Draft) -> Result<(), Stop> {
    let survey = planner.survey;
    let mut cluster = survey.cluster.clone();
    let is_on = |member: &MemberView, at: usize| survey.hosts[at].has(&member.identity);
    for step in &draft.steps {
        match step {
            Step::Start(at) => {
                let started = cluster.members.iter_mut().filter(|member| is_on(member, *at));
                started.for_each(|member| member.state = MemberState::Serving);
            }
            Step::Remove(member) => remove(planner, &mut cluster, |it| it.identity == *member)?,
            Step::Promote(learner) => {
                for member in
                    cluster.members.iter_mut().filter(|member| member.identity == *learner)
                {
                    if matches!(draft.kind, Kind::Repair) && !member.is_available() {
                        return Err(cannot_add(planner, &survey.cluster, learner).into());
                    }
                    (member.is_voter, member.state) = (true, MemberState::Serving);
                }
            }
            Step::Replace(at) => {
                let urls = &survey.hosts[*at].peer_urls;
                remove(planner, &mut cluster, |member| member.identity.has_any_url(urls))?;
                add(planner, &mut cluster, *at)?;
            }
            Step::AddLearner => add(planner, &mut cluster, 0)?,
            _ => {}
        }
    }
    Ok(())
}

fn remove(
    planner: Planner<'_>,
    cluster: &mut ClusterView,
    is_it: impl Fn(&MemberView) -> bool,
) -> Result<(), Stop> {
    let Some(at) = cluster.members.iter().position(is_it) else { return Ok(()) };
    let voters = cluster.voters().count();
    let removed = cluster.members.remove(at);
    let others = connected(cluster);
    // A member that is down cannot help to commit its own removal.
    let needed = if removed.is_serving() && removed.is_voter { voters - 1 } else { voters };
    if is_quorum(others, needed) {
        return Ok(());
    }
    if !removed.is_serving() {
        return Err(no_quorum(others, voters).into());
    }
    let failure = Failure::refused("no quorum would remain after the removal of a running member")
        .remedy("start the members that are down, and run this command again");
    let objection = Objection::new(Reason::NoQuorumAfterRemoval, failure);
    Err(still_down(planner.survey, planner.goal).unwrap_or(objection).into())
}

/// Adds the member of the host at index `at`, first as a learner and then as a voter.
fn add(planner: Planner<'_>, cluster: &mut ClusterView, at: usize) -> Result<(), Stop> {
    let host = &planner.survey.hosts[at];
    let (voters, up) = (cluster.voters().count(), connected(cluster));
    if !is_quorum(up, voters) {
        return Err(no_quorum(up, voters).into());
    }
    // A new member counts as down, except as the second one.
    let needed = if cluster.needs_all_voters || voters == 1 { voters } else { quorum(voters + 1) };
    if let Some(down) = cluster.voters().find(|member| up < needed && !member.is_available()) {
        return Err(cannot_add(planner, cluster, &down.identity).into());
    }
    let learners = cluster.members.len() - voters;
    let learners_max =
        host.flags.as_ref().and_then(|flags| flags.get("max-learners")?.parse().ok());
    if learners >= learners_max.unwrap_or(1) {
        let failure = Failure::refused(format!(
            "cannot replace {}: the cluster already has a learner, and etcd does not allow another one",
            host.name
        ));
        let remedy = remedy![
            "promote or remove the other learner, and run this command again. ",
            Action::Recover,
            " promotes that learner, and then replaces this member"
        ];
        return Err(Objection::advising(Reason::OtherLearner, failure, remedy).into());
    }
    super::peer_ports::can_be_joined(cluster, host)?;
    enough_peers_are_reachable(planner, cluster, up.saturating_sub(needed))?;
    let identity = Voter { id: 0, name: host.name.clone(), peer_urls: host.peer_urls.clone() };
    cluster.members.push(MemberView {
        identity,
        is_voter: true,
        state: MemberState::Serving,
        ..MemberView::default()
    });
    Ok(())
}

/// A member at a new address keeps serving, but etcd counts it as down. It can do without `spare` voters.
fn enough_peers_are_reachable(
    planner: Planner<'_>,
    cluster: &ClusterView,
    spare: usize,
) -> Result<(), Stop> {
    // A member publishes its client URLs at each start, but not its peer URLs.
    let may_have_moved = |it: &MemberView| {
        let has_client_url =
            |peer: &String| it.client_urls.iter().any(|client| host_of(client) == host_of(peer));
        cluster.needs_all_voters || !it.identity.peer_urls.iter().any(has_client_url)
    };
    let is_elsewhere = |it: &&MemberView| {
        it.is_serving() && !planner.survey.hosts.iter().any(|host| host.has(&it.identity))
    };
    let mut unreachable = Vec::new();
    for member in cluster.voters().filter(is_elsewhere).filter(|it| may_have_moved(it)) {
        if !planner.is_true(Question::Listening(member.identity.peer_urls.clone()))? {
            unreachable.push(&member.identity);
        }
    }
    let Some(member) = unreachable.get(spare) else { return Ok(()) };
    let failure = Failure::refused(format!(
        "cannot add a member: {} is not reachable at its peer URL, so etcd counts it as down. {}",
        member.label(),
        rule_for_adding(cluster)
    ));
    let remedy = remedy!["check the network. If that host has a new address, run "];
    let command = match planner.goal.intent {
        Intent::Replace => Action::Recover.into(),
        _ => remedy![advice!(planner.goal.with_named_hosts())],
    };
    Err(Objection::advising(Reason::PeerUnreachable, failure, remedy.then(command)).into())
}

/// Why etcd adds no member while a voter is down.
fn rule_for_adding(cluster: &ClusterView) -> &'static str {
    if cluster.needs_all_voters {
        "Adding a member while a voting member is down needs etcd 3.5.30+ or 3.6.11+"
    } else {
        "With one more member, too few members would be running for a quorum"
    }
}

/// The number of available voters. If any is available, those that cannot be checked from here count too.
fn connected(cluster: &ClusterView) -> usize {
    cluster.voters().filter(|member| cluster.is_serving && member.is_available()).count()
}

fn no_quorum(serving: usize, voters: usize) -> Objection {
    let failure = Failure::refused(format!(
        "no quorum: cannot replace a member, because too few other members are available \
         (available: {serving}, quorum: {})",
        quorum(voters)
    ));
    let remedy = remedy![
        "restart the crashed members that have intact data first. If that is not possible, run ",
        Action::Recover
    ];
    Objection::advising(Reason::NoQuorum, failure, remedy)
}

/// The objection to a new member while the member `down` is listed.
fn cannot_add(planner: Planner<'_>, cluster: &ClusterView, down: &Voter) -> Objection {
    if let Some(mut objection) = still_down(planner.survey, planner.goal) {
        objection.failure = objection.failure.append(&format!(
            "no member can be added or replaced until {} is started or removed",
            down.label()
        ));
        return objection;
    }
    let failure = Failure::refused(format!(
        "cannot add a member: member {:x} ({}) is down too. {}",
        down.id,
        down.label(),
        rule_for_adding(cluster)
    ))
    .remedy(advice!(
        format!(
            "do one of these, then run this command again:\n  - Start {0}\n  \
             - If the host or the data of {0} is lost, remove the member with ",
            down.label()
        ),
        planner.remove_command(down)
    ));
    Objection::new(Reason::OtherMemberDown, failure)
}

/// The members that have the restored data must be able to serve, so that the others can join them.
fn restored_data_is_a_quorum(planner: Planner<'_>, draft: &Draft) -> Result<(), Stop> {
    let Planner { survey, goal } = planner;
    let Some(Step::Activate(hosts)) = draft.steps.first() else { return Ok(()) };
    let later =
        (0..survey.hosts.len()).filter(|at| !hosts.contains(at) && planner.serves_restored(*at));
    let known = survey.restored_voters().len();
    let voters =
        if known > 0 { known } else { survey.hosts.len() + goal.options.lost.excluded.len() };
    // A host that takes no part may have started its member already.
    let absent = voters.saturating_sub(
        survey.hosts.len() + survey.unreached(goal).len() + goal.options.lost.excluded.len(),
    );
    let serves = survey.cluster.has_quorum() && survey.cluster.id == survey.restored_cluster();
    if serves || is_quorum(hosts.len() + later.count() + absent, voters) {
        return Ok(());
    }
    if !survey.unreached(goal).is_empty() {
        return Err(planner.unreached_objection().into());
    }
    let failure = Failure::refused(format!(
        "cannot resume {}: the restored data is left on only {} of {voters} members",
        goal.id,
        hosts.len()
    ));
    let [_, rollback] = goal.resume_or_rollback(&goal.id);
    let remedy = if survey.holds_any_host() {
        advice!("roll the recovery back with ", rollback, ", and then recover again")
    } else {
        advice!("start a new recovery with ", goal.same_hosts().purpose(Action::Recover.purpose()))
    };
    Err(Objection::new(Reason::RestoredDataLost, failure.remedy(remedy)).into())
}

fn old_data_can_return(planner: Planner<'_>) -> Result<(), Stop> {
    let Planner { survey, goal } = planner;
    let id = &goal.id;
    let (lacking, intact): (Vec<_>, Vec<_>) = survey
        .hosts
        .iter()
        .filter(|host| host.was_running.is_some())
        .partition(|host| host.lacks_old_data());
    if !lacking.is_empty() && !is_quorum(intact.len(), intact.len() + lacking.len()) {
        let names: Vec<_> = lacking.iter().map(|host| &*host.name).collect();
        let message = format!(
            "cannot roll back {id}: the old data (*.fenced-{id}) of {} was deleted",
            names.join(", ")
        );
        let remedy = remedy![
            "choose one:\n  - Keep the recovered cluster\n  \
             - To restore an earlier state, replace POINT with a time or revision, and run ",
            Action::RecoverPoint
        ];
        return Err(
            Objection::advising(Reason::OldDataDeleted, Failure::refused(message), remedy).into()
        );
    }
    for old in
        survey.reports().filter_map(|host| host.data.as_ref()).filter(|_| survey.is_activated())
    {
        if planner.is_true(Question::Superseded(old.cluster))? {
            let failure = Failure::refused(format!(
                "cannot roll back {id}: automatic recovery is enabled for the new cluster, so the \
                 Rekindle agents would stop any etcd that starts with the old data"
            ));
            let remedy = planner.restore_old_data().unwrap_or_default();
            return Err(Objection::new(Reason::OldClusterSuperseded, failure.remedy(remedy)).into());
        }
    }
    Ok(())
}

fn compact_without_restore(planner: Planner<'_>) -> Objection {
    let intact = planner.survey.reports().filter(|host| host.fault.is_none());
    let newest = intact.max_by_key(|host| host.data.as_ref().map(|data| data.revision));
    let failure = Failure::refused(
        "--compact has no effect: a quorum of members has intact data, so they would be restarted, not restored",
    )
    .remedy(format!(
        "add --from={} to restore all members from that member's data, or remove --compact",
        quote_for_display(newest.map_or("backup", |host| &host.name))
    ));
    Objection::new(Reason::CompactWithoutRestore, failure)
}

impl Planner<'_> {
    /// The question whether all hosts can start as the members of a restored cluster.
    pub(in super::super) fn restored_settings(&self) -> Question {
        let hosts = self.survey.select(|_| true);
        Question::Settings { hosts, initial_cluster: self.survey.initial_cluster(), joins: false }
    }

    /// The question whether a host can start as a learner. With `joins`, it has no data.
    pub(in super::super) fn joining_settings(&self, at: usize, joins: bool) -> Question {
        // Fixed settings stay as they are in both cases.
        let joins = joins || self.survey.hosts[at].fixed_settings.is_some();
        Question::Settings { hosts: vec![at], initial_cluster: self.join_settings(at), joins }
    }

    /// The command that removes a member that is gone.
    pub(super) fn remove_command(&self, member: &Voter) -> Suggestion {
        let command = match &self.goal.etcdctl {
            Some(etcdctl) => {
                etcdctl.clone().args(["member", "remove", &format!("{:x}", member.id)])
            }
            None => self.goal.same_command().flag("--exclude-member", member.label()),
        };
        command.purpose(Action::MemberRemove.purpose())
    }
}
