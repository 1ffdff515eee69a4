//! Drafts the changes to single members of an available cluster. Nothing is restored.
//!
//! Each draft follows from the member list and the hosts' data, so an interrupted one continues with
//! a new survey. A member ID that has started is never started again on an empty directory.

use super::{Draft, Expected, Kind, Objection, Planner, Reason, Step, Stop, still_down};
use crate::engine::goal::Intent;
use crate::engine::survey::{Question, SurveyedHost};
use crate::etcd_calls::{MemberView, Query};
use crate::host::is_plain_value;
use crate::member::data_dir::DataDirState;
use crate::member::{REPLACE_FENCE_PREFIX, StateAfterUndo};
use crate::plan::recover::Voter;
use crate::remedy::Action;
use rekindle_ops::runtime::error::{Failure, FailureKind};
use rekindle_protocol::exit::Code;
use rekindle_protocol::restore_job::EmptyStart;
use std::collections::BTreeSet;

impl Planner<'_> {
    /// The repair of an available cluster that lacks members, unless the user wants other data.
    pub(super) fn repair_if_serving(&self) -> Result<Option<Draft>, Stop> {
        let Self { survey, goal } = *self;
        if !(goal.all_members() || survey.holds_any_host())
            || goal.options.allow_healthy_cluster
            || goal.chosen_source().is_some()
            || survey.is_backup_chosen(goal)
            || survey.cluster.revision.is_none()
            || survey.cluster.id.is_none()
        {
            return Ok(None);
        }
        if self.missing().is_empty() && self.gone_members(&[]).is_empty() {
            return still_down(survey, goal).map_or(Ok(None), |objection| Err(objection.into()));
        }
        self.ask(Question::LiveData)?;
        self.repair().map(Some)
    }

    /// Starts or replaces the hosts' members that the cluster lacks, and removes the excluded ones.
    pub(super) fn repair(&self) -> Result<Draft, Stop> {
        let survey = self.survey;
        self.ensure_members_are_listed()?;
        let (mut kept, mut lost) = (Vec::new(), Vec::new());
        for at in self.missing() {
            if self.can_keep_data(at)? {
                kept.push(at);
            } else {
                self.ensure_not_only_silent(at)?;
                lost.push(at);
            }
        }
        let mut steps = Vec::new();
        // An interrupted recovery may have stopped some members, which a quorum has done without.
        let mut held = survey.select(|host| host.is_held() && !survey.is_activated());
        // Nothing would lead to a stray member that keeps running after its removal. Empty members
        // can found a cluster as soon as this one no longer lists them.
        let must_stop = |at: &&usize| {
            let host = &survey.hosts[**at];
            let can_found = host.fault_kind() == Some(FailureKind::NotFound)
                && host.empty_start != EmptyStart::Joins
                && host.fenced_by.is_none()
                && host.was_running.is_none();
            can_found || (host.is_running && survey.is_stray(host))
        };
        held.extend(lost.iter().filter(must_stop).filter(|_| lost.len() > 1));
        if !held.is_empty() {
            let state = |at| {
                if lost.contains(&at) { StateAfterUndo::Stopped } else { StateAfterUndo::Started }
            };
            steps.push(Step::Release(held.iter().map(|at| (*at, state(*at))).collect()));
        }
        let moved = kept.iter().filter(|at| survey.member_of(**at).is_none());
        steps.extend(moved.copied().map(Step::UpdatePeerUrls));
        steps.extend(kept.iter().copied().map(Step::Start));
        let mut removed = self.gone_members(&lost);
        // `replace` removes only a member that is down, and then adds one at once. etcd refuses that while
        // too many others are down, and allows only one learner.
        let listed: Vec<_> = lost.iter().filter_map(|at| survey.member_of(*at)).collect();
        if lost.len() > 1 || listed.iter().any(|member| member.is_serving()) {
            removed.extend(&listed);
        }
        removed.sort_by_key(|member| member.is_serving());
        steps.extend(removed.iter().map(|member| Step::Remove(member.identity.clone())));
        let stays = |member: &&MemberView| !removed.contains(member) && !listed.contains(member);
        let learners = survey
            .cluster
            .members
            .iter()
            .filter(stays)
            .filter(|it| !it.is_voter && !lost.is_empty());
        steps.extend(learners.map(|member| Step::Promote(member.identity.clone())));
        steps.extend(lost.iter().copied().map(Step::Replace));
        let expected = self.expect_cluster(&survey.select(|_| true), &steps);
        Ok(Draft::new(Kind::Repair, steps, expected))
    }

    /// The hosts whose members are not in the cluster, are down, or are named by the CORRUPT alarm.
    fn missing(&self) -> Vec<usize> {
        let is_whole = |at| {
            self.survey.member_of(at).is_some_and(|it| it.is_available() && !it.is_named_corrupt)
        };
        let is_pending = |at| self.goal.intent != Intent::Repair || self.goal.pending.contains(&at);
        (0..self.survey.hosts.len()).filter(|at| is_pending(*at) && !is_whole(*at)).collect()
    }

    /// The members that are down, are at no host's address, and will not return. Either the user has
    /// excluded them, or one of the `lost` hosts has their unusable data at a new address.
    fn gone_members(&self, lost: &[usize]) -> Vec<&MemberView> {
        let Self { survey, goal } = *self;
        let is_lost = |member: &Voter| {
            lost.iter().map(|at| &survey.hosts[*at]).any(|host| {
                host.has(member) && host.data.as_ref().map(|it| it.cluster) == survey.cluster.id
            })
        };
        let is_gone = |member: &&MemberView| {
            (goal.is_excluded(&member.identity) || is_lost(&member.identity))
                && !member.is_available()
                && !survey.reports().any(|host| member.identity.has_any_url(&host.peer_urls))
        };
        survey.cluster.members.iter().filter(is_gone).collect()
    }

    /// Whether the host's member can return with its data. etcd exits if its disk was set back, because
    /// the leader knows which entries it has acknowledged.
    fn can_keep_data(&self, at: usize) -> Result<bool, Stop> {
        let (host, cluster) = (&self.survey.hosts[at], &self.survey.cluster);

        if host.has_exited()
            || host.is_left_out
            || self.survey.is_stray(host)
            || self.survey.member_of(at).is_some_and(|member| member.is_named_corrupt)
        {
            return Ok(false);
        }
        // The report of such a host describes the old data.
        if host.is_activated {
            return Ok(self.has_restored_data(host) && self.survey.member_of(at).is_some());
        }
        // An etcd that restarts in a loop may lock its data during the survey. The start verifies that data.
        if !host.is_running && host.fault_kind() == Some(FailureKind::DataDirInUse) {
            let listed = self.survey.member_of(at).map(|it| DataDirState::Member(it.identity.id));
            return Ok(listed.is_some() && host.contents == listed);
        }
        let serving = self.serving_data();
        let is_usable = host.facts().is_some_and(|data| {
            data.is_intact
                && Some(data.cluster) == cluster.id
                && cluster.members.iter().any(|member| member.identity.id == data.member)
                && (self.survey.member_of(at).is_none_or(|it| it.identity.id == data.member))
                && (serving.is_empty() || serving.iter().any(|other| data.fits_log_of(other)))
        });
        // etcd itself rejects data that does not fit, so a start needs no comparison.
        Ok(is_usable && !host.is_duplicate() && !self.has_own_writes(at)?)
    }

    /// Refuses to replace a voter that runs on its own data, and is only slow or rejects this client.
    fn ensure_not_only_silent(&self, at: usize) -> Result<(), Stop> {
        let (survey, host) = (self.survey, &self.survey.hosts[at]);
        let Some(member) = survey.member_of(at).filter(|it| it.is_voter && it.is_silent()) else {
            return Ok(());
        };
        let has_own_data = host.contents == Some(DataDirState::Member(member.identity.id))
            && host.evidence().is_none_or(|own| Some(own.cluster) == survey.cluster.id);
        let is_faulty = host.proof.is_some()
            || host.is_left_out
            || member.is_named_corrupt
            || survey.is_stray(host);
        if !host.is_running || !has_own_data || is_faulty {
            return Ok(());
        }
        if self.has_own_writes(at)? {
            return Ok(());
        }
        let failure = Failure::refused(format!(
            "member {} may be healthy, so Rekindle will not replace it. Its etcd is running, but is slow or rejects this client",
            host.name
        ));
        let remedy = remedy![
            "run ",
            Action::Check,
            " to see the cause\n  - To replace the member anyway, stop etcd on its host first"
        ];
        Err(Objection::advising(Reason::MemberMayBeHealthy, failure, remedy).into())
    }

    /// Replaces this host's member, which is the survey's only one.
    pub(super) fn replace(&self) -> Result<Draft, Stop> {
        self.ensure_members_are_listed()?;
        // Without a quorum no member serves, and a rule refuses for that reason.
        if self.survey.cluster.is_serving {
            self.ensure_not_only_silent(0)?;
        }
        let (host, listed) = (&self.survey.hosts[0], self.survey.member_of(0));
        let new = Voter { id: 0, name: host.name.clone(), peer_urls: host.peer_urls.clone() };
        let mut steps =
            Vec::from_iter((host.contents != Some(DataDirState::Fenced)).then_some(Step::SetAside));
        let join = |member: &Voter, has_data| {
            [Step::Join { id: member.id, has_data }, Step::Promote(member.clone())]
        };
        // A member that the alarm names keeps serving. It is replaced only where its etcd can be stopped.
        let is_corrupt = host.is_running && listed.is_some_and(|member| member.is_named_corrupt);
        match listed {
            Some(member) if member.is_voter && member.is_serving() && !is_corrupt => steps.clear(),
            Some(learner @ MemberView { is_voter: false, identity, .. })
                if has_data_of(host, learner) =>
            {
                steps = join(identity, true)[usize::from(host.is_running)..].to_vec();
            }
            Some(MemberView { is_voter: false, identity, client_urls, .. })
                if client_urls.is_empty() =>
            {
                steps.extend(join(identity, false));
            }
            // A learner that has lost entries which it acknowledged cannot keep its ID either.
            other => {
                steps.extend(other.map(|member| Step::Remove(member.identity.clone())));
                steps.push(Step::AddLearner);
                steps.extend(join(&new, false));
            }
        }
        if steps.is_empty() && !host.has_stopped_clients && !host.was_started {
            return Err(self.nothing_to_replace().into());
        }
        steps.push(Step::StartClients(vec![0]));
        let expected = Expected { are_voters: true, ..self.expect_cluster(&[0], &steps) };
        Ok(Draft::new(Kind::Replace, steps, expected))
    }

    /// The objection to replacing this host's member, which serves. During a CORRUPT alarm, it is
    /// healthy only if the alarm names another member.
    fn nothing_to_replace(&self) -> Objection {
        let (host, cluster) = (&self.survey.hosts[0], &self.survey.cluster);
        let is_culprit =
            |member: &MemberView| member.is_named_corrupt && !host.has(&member.identity);
        if cluster.has_corrupt_alarm && !cluster.members.iter().any(is_culprit) {
            let failure = Failure::refused(format!(
                "cannot tell whether the data of {} is correct: etcd has raised the CORRUPT alarm",
                host.name
            ));
            let remedy = remedy!["run ", Action::Doctor, " to compare the members"];
            return Objection::advising(Reason::CorruptAlarm, failure, remedy);
        }
        let message = format!("member {} is healthy and does not need to be replaced", host.name);
        let remedy = "stop etcd on this host first if you want to replace the member anyway";
        Objection::new(Reason::MemberIsHealthy, Failure::refused(message).remedy(remedy))
    }

    /// Puts back the data that a replacement has moved aside. This is impossible after the member was
    /// removed, because the cluster rejects a removed member ID forever.
    pub(super) fn rollback_replace(&self) -> Result<Draft, Stop> {
        let host = &self.survey.hosts[0];
        if !host.is_being_replaced() {
            let message =
                format!("{}: no unfinished replacement was found on this host", host.name);
            let remedy = remedy!["run ", Action::Check, " to see the state of the member"];
            return Err(Objection::advising(
                Reason::NoReplacement,
                Failure::new(Code::NotFound, message),
                remedy,
            )
            .into());
        }
        self.ensure_members_are_listed()?;
        let members = &self.survey.cluster.members;
        let own =
            host.evidence().filter(|own| members.iter().any(|it| it.identity.id == own.member));
        // A restored cluster may have the member IDs of its predecessor.
        let own = own.filter(|own| Some(own.cluster) == self.survey.cluster.id);
        // The founder of a cluster gets its old ID again if it starts empty.
        let own = own.filter(|_| !self.survey.is_stray(host));
        let Some(own) = own else {
            let message = format!(
                "{}: cannot roll back, because {} has no data of a member that the cluster still lists",
                host.name,
                host.set_aside.display()
            );
            let remedy = remedy![
                "run ",
                Action::Replace,
                " to finish the replacement. The new member copies all data from the other members"
            ];
            return Err(Objection::advising(
                Reason::MemberWasRemoved,
                Failure::refused(message),
                remedy,
            )
            .into());
        };
        let steps = vec![Step::PutBack(own.member), Step::StartClients(vec![0])];
        let expected = Expected { serving: vec![0], revision: 1, ..Expected::default() };
        Ok(Draft::new(Kind::RollbackReplace, steps, expected))
    }

    fn ensure_members_are_listed(&self) -> Result<(), Stop> {
        if self.survey.cluster.id.is_some() {
            return Ok(());
        }
        // No other member can answer later if there is none, or if a recovery has stopped them all.
        let is_final = |host: &SurveyedHost| {
            host.fenced_by.as_ref().is_some_and(|id| !id.starts_with(REPLACE_FENCE_PREFIX))
                || host.data.as_ref().is_some_and(|it| it.members.len() == 1)
        };
        let why = self.survey.cluster.problem.as_deref().unwrap_or_default();
        let failure = match self.answer(Question::Etcd(Vec::new(), Query::Reach))? {
            Err(failure) if failure.code != Code::Transient => {
                return Err(Objection::passed_on(failure.clone()).into());
            }
            Err(failure) => failure.clone(),
            Ok(_) => Failure::new(Code::Transient, format!("cannot get the member list: {why}")),
        };
        let failure = if self.survey.hosts.iter().all(is_final) {
            Failure::refused(failure.message)
        } else {
            failure
        };
        let remedy = remedy![
            "run ",
            Action::Check,
            " to see whether the cluster has a quorum. A member cannot be replaced without a quorum"
        ];
        Err(Objection::advising(Reason::NoMemberList, failure, remedy).into())
    }

    /// The available cluster, after `steps`, with the members of `hosts` available.
    fn expect_cluster(&self, hosts: &[usize], steps: &[Step]) -> Expected {
        let cluster = &self.survey.cluster;
        let is_on_host = |member: &Voter| hosts.iter().any(|at| self.survey.hosts[*at].has(member));
        let stays =
            |member: &Voter| !is_on_host(member) && !steps.contains(&Step::Remove(member.clone()));
        Expected {
            cluster: cluster.id,
            serving: hosts.to_vec(),
            listed: cluster.voters().map(|member| member.identity.clone()).filter(stays).collect(),
            revision: cluster.healthy().filter_map(|it| it.revision).min().unwrap_or(1),
            ..Expected::default()
        }
    }

    /// The `--initial-cluster` with which the host at index `at` joins the cluster.
    pub(super) fn join_settings(&self, at: usize) -> String {
        let host = &self.survey.hosts[at];
        let listed = self.survey.cluster.members.iter().map(|member| &member.identity);
        if listed.len() == 0 {
            return self.survey.initial_cluster();
        }
        let mut names = BTreeSet::from(["", &host.name]);
        let others =
            listed.filter(|member| !member.has_any_url(&host.peer_urls)).flat_map(|member| {
                // etcd ignores the other members' names, but takes equal names for one member.
                let is_usable = names.insert(&member.name) && is_plain_value(&member.name);
                let name =
                    if is_usable { member.name.clone() } else { format!("m{:x}", member.id) };
                member.peer_urls.iter().map(move |url| format!("{name}={url}"))
            });
        let own = host.peer_urls.iter().map(|url| format!("{}={url}", host.name));
        others.chain(own).collect::<Vec<_>>().join(",")
    }
}

/// Whether the host has the data of `learner`, and etcd runs or can start with it.
fn has_data_of(host: &SurveyedHost, learner: &MemberView) -> bool {
    // With fixed settings, the learner has no database until its first start, which may come at any moment.
    let is_waiting = host.fixed_settings.is_some()
        && matches!(host.fault_kind(), Some(FailureKind::NotFound | FailureKind::DataDirInUse));
    let is_empty = host.fault_kind() == Some(FailureKind::NotFound)
        || host.facts().is_some_and(|data| data.last_entry == (0, 0));
    // A learner that has published its client URLs has acknowledged entries. etcd exits without them.
    let has_lost_entries = is_empty && !learner.client_urls.is_empty();
    let can_start = (host.fault.is_none() || is_waiting) && !has_lost_entries;
    host.contents == Some(DataDirState::Member(learner.identity.id))
        && (host.is_running || (can_start && !host.has_exited() && !host.is_left_out))
}
