//! What the engine knows when it plans: the hosts, their data, the cluster and the backup.
//!
//! A survey is plain data. A fact is known, absent, or could not be asked, and "could not be asked"
//! never counts as absent. Costly facts are collected only when the planner asks a [`Question`].

mod archives;
mod collect;
mod compare;
mod doubt;
mod histories;
mod hosts;
mod kept;
mod member_ids;
mod questions;
mod roster;
mod service;

use super::backup::Backup;
use super::goal::{FROM_KEPT, Goal};
use super::world::Host;
use crate::etcd_calls::{ClusterView, MemberState, MemberView};
use crate::member::addresses::OldAddress;
use crate::member::data_dir::DataDirState;
use crate::member::{HostReport, MemberDataReport, REPLACE_FENCE_PREFIX};
use crate::plan::recover::{MemberData, Voter};
pub(super) use archives::{ArchiveComparison, Commits};
pub(super) use collect::{Relay, look_step};
pub(super) use compare::{Comparison, CopyId, Surplus};
pub(super) use doubt::Doubt;
pub(super) use hosts::incompatible_hosts;
pub(super) use questions::{Answer, Question};
use rekindle_archive::format::header::Moment;
use rekindle_ops::runtime::error::{Failure, FailureKind};
use rekindle_os::command::ShellCommand;
pub(super) use service::Service;
use std::ops::Deref;
use std::time::Duration;

/// The state from which the engine plans.
#[derive(Clone, Debug)]
pub(crate) struct Survey {
    /// The hosts that take part.
    pub hosts: Vec<SurveyedHost>,
    unreached: Vec<UnreachedHost>,
    /// The hosts that take no part, because their replacements are unfinished.
    pub half_replaced: Vec<SurveyedHost>,
    /// The members that do not vote, in the newest known member list.
    pub learners: Vec<Voter>,
    pub cluster: ClusterView,
    /// The host through which etcd is asked, because this one cannot.
    pub via: Option<Host>,
    /// The cluster before this run changed anything.
    pub first_cluster: ClusterView,
    /// What a server tells that the single member of `first_cluster` does not list.
    rival: ClusterView,
    /// The backup, if one was given or configured.
    pub backup: Result<Option<Backup>, Failure>,
    /// Why an archive or a journal that may have newer data was not read.
    pub unread: Vec<Failure>,
    /// Other facts that could not be had. The plan warns about them.
    pub doubts: Vec<Doubt>,
    /// When the survey began.
    pub time: Moment,
    /// When the cluster was last observed, on the world's clock.
    pub observed_at: Duration,
    /// The ID of a later recovery that has replaced the cluster of this one.
    pub later_recovery: Option<String>,
    answers: Vec<(Question, Result<Answer, Failure>)>,
    /// See [`Self::assume_hosts_are_fit`].
    skips_settings: bool,
}

/// A host, with its last report.
#[derive(Clone, Debug)]
pub(crate) struct SurveyedHost {
    pub host: Host,
    pub report: HostReport,
    /// Whether this run has started the host's etcd with its own data in an available cluster.
    pub was_started: bool,
}

/// A host that could not be asked. Its etcd may be running, and its data may be the newest.
#[derive(Clone, Debug)]
pub(crate) struct UnreachedHost {
    /// The host's member. `None` for a host that the user named.
    pub member: Option<Voter>,
    pub failure: Failure,
}

impl Deref for SurveyedHost {
    type Target = HostReport;

    fn deref(&self) -> &HostReport {
        &self.report
    }
}

impl SurveyedHost {
    /// The facts about the member's data, if it was read.
    pub(super) fn facts(&self) -> Option<MemberData> {
        self.data.as_ref().map(MemberDataReport::to_facts)
    }

    pub(super) fn has_corrupt_data(&self) -> bool {
        self.data.as_ref().is_some_and(|data| !data.sound)
    }

    /// Whether the host is this member's machine.
    pub(super) fn has(&self, member: &Voter) -> bool {
        member.is_at(&self.peer_urls, self.data.as_ref().map(|it| it.member), self.is_duplicate())
    }

    /// Whether the host's data is a copy of that of a running member.
    pub(super) fn is_duplicate(&self) -> bool {
        self.old_address == OldAddress::InUse
    }

    /// Whether an unfinished replacement has moved the member's data aside.
    pub(super) fn is_being_replaced(&self) -> bool {
        // `replace` reports that fence as its own.
        let is_own = || {
            self.contents == Some(DataDirState::Fenced)
                && self
                    .set_aside
                    .to_string_lossy()
                    .contains(&format!(".fenced-{REPLACE_FENCE_PREFIX}"))
        };
        self.fenced_by.as_ref().map_or_else(is_own, |id| id.starts_with(REPLACE_FENCE_PREFIX))
    }

    /// Whether the member's data lists no other member. Learners are known only if the data was read.
    pub(super) fn is_alone(&self) -> bool {
        self.evidence().is_some_and(|own| own.voters == 1)
            && self.data.as_ref().is_none_or(|data| data.learners.is_empty())
    }

    /// Whether the data that the recovery moved aside on this host has been deleted.
    pub(super) fn lacks_old_data(&self) -> bool {
        self.restored.as_ref().is_some_and(|it| it.lacks_old_data)
    }

    /// Whether this run has started etcd with the member's data, and etcd has exited.
    pub(super) fn has_exited(&self) -> bool {
        self.was_started && !self.is_running
    }

    /// Whether this recovery has stopped etcd here, and has put no restored data in place.
    pub(super) fn is_held(&self) -> bool {
        self.was_running.is_some() && !self.is_activated
    }
}

impl UnreachedHost {
    /// A line that names the member and the reason.
    pub(super) fn describe(&self) -> String {
        let host = self.member.as_ref().map(|voter| format!("the host of {}", voter.label()));
        let host = host.as_deref().unwrap_or("a host");
        format!("{host} could not be inspected. Cause: {}", self.failure.message)
    }
}

impl Survey {
    pub(super) fn reports(&self) -> impl Iterator<Item = &HostReport> + Clone {
        self.hosts.iter().map(|host| &host.report)
    }

    /// The indexes of the hosts that pass `test`.
    pub(super) fn select(&self, test: impl Fn(&SurveyedHost) -> bool) -> Vec<usize> {
        (0..self.hosts.len()).filter(|at| test(&self.hosts[*at])).collect()
    }

    /// The hosts that could not be asked, except those that the user has stated to be gone.
    pub(super) fn unreached(&self, goal: &Goal) -> Vec<&UnreachedHost> {
        // A named host tells no member, so it is gone if all members without a host are.
        let named = self.unreached.iter().filter(|host| host.member.is_none()).count();
        let are_named_gone = (named <= goal.options.lost.excluded.len() || goal.is_recalled)
            && self.absent(&self.roster(goal).voters).iter().all(|it| goal.is_excluded(it));
        // A member at a new address is recognised only when its data has been read.
        let is_accounted_for =
            |member: &Voter| goal.is_excluded(member) || self.hosts.iter().any(|it| it.has(member));
        let is_gone =
            |host: &&UnreachedHost| host.member.as_ref().map_or(are_named_gone, is_accounted_for);
        self.unreached.iter().filter(|host| !is_gone(host)).collect()
    }

    /// The hosts that could not be asked, unless the other hosts show that they have no part in this recovery.
    pub(super) fn missed_by_rollback(&self, goal: &Goal) -> Vec<&UnreachedHost> {
        let participants = self.participants();
        let restored = self.restored_voters();
        let has_part = |member: &Voter| {
            let mut known = participants.iter().chain(&restored);
            participants.is_empty() || known.any(|it| it.has_any_url(&member.peer_urls))
        };
        let mut hosts = self.unreached(goal);
        hosts.retain(|host| host.member.as_ref().is_none_or(has_part));
        hosts
    }

    /// Whether every known member is on one of the hosts, and is stopped.
    pub(super) fn are_all_stopped(&self, goal: &Goal) -> bool {
        goal.all_members()
            && goal.options.lost.excluded.is_empty()
            && self.unreached(goal).is_empty()
            && self.reports().all(|host| !host.is_running)
    }

    /// The listed members that are down, and whose hosts should have taken part. Each has its host, if
    /// that was asked in vain.
    pub(super) fn absent_down(&self, goal: &Goal) -> Vec<(&Voter, Option<&UnreachedHost>)> {
        let unreached = self.unreached(goal);
        let down =
            self.cluster.members.iter().filter(|it| !it.is_available()).map(|it| &it.identity);
        let absent =
            down.filter(|it| !goal.is_excluded(it) && !self.hosts.iter().any(|host| host.has(it)));
        let host_of = |member: &Voter| {
            let is_it = |host: &&UnreachedHost| {
                host.member.as_ref().is_some_and(|it| it.has_any_url(&member.peer_urls))
            };
            unreached.iter().copied().find(is_it)
        };
        let with_hosts = absent.map(|member| (member, host_of(member)));
        with_hosts.filter(|(_, host)| host.is_some() || goal.all_members()).collect()
    }

    /// The `members` that are on none of the hosts, and that the engine therefore cannot stop.
    pub(super) fn absent<'a>(&self, members: &'a [Voter]) -> Vec<&'a Voter> {
        members.iter().filter(|member| !self.hosts.iter().any(|host| host.has(member))).collect()
    }

    /// The `members` that may run on a machine which is none of the hosts.
    pub(super) fn possibly_elsewhere<'a>(&self, members: &'a [Voter]) -> Vec<&'a Voter> {
        let is_on = |member: &Voter, host: &SurveyedHost| {
            member.has_any_url(&host.peer_urls)
                || (host.has(member) && host.old_address == OldAddress::Unused)
        };
        members.iter().filter(|member| !self.hosts.iter().any(|host| is_on(member, host))).collect()
    }

    /// Whether a member list lacks one of the hosts. The next survey may follow that list, and miss the host.
    pub(super) fn has_unlisted_host(&self) -> bool {
        let is_unlisted = |host: &SurveyedHost| {
            let lacks_it = |data: &MemberDataReport| {
                !data.members.is_empty()
                    && !data.members.iter().chain(&data.learners).any(|it| host.has(it))
            };
            (self.cluster.id.is_some() && self.cluster.member_at(&host.peer_urls).is_none())
                || self.reports().flat_map(|it| &it.data).any(lacks_it)
        };
        self.hosts.iter().filter(|host| !host.host.is_local()).any(is_unlisted)
    }

    /// The endpoints of the members whose data stands for the cluster.
    pub(super) fn healthy_endpoints(&self) -> Vec<String> {
        self.cluster.healthy().filter_map(|member| member.endpoint.clone()).collect()
    }

    /// The listed member at the address of the host at index `at`.
    pub(super) fn member_of(&self, at: usize) -> Option<&MemberView> {
        self.cluster.member_at(&self.hosts[at].peer_urls)
    }

    /// Whether the cluster lists a member at the host's address, but the host's data is that of a cluster
    /// of its own.
    pub(super) fn is_stray(&self, host: &SurveyedHost) -> bool {
        let cluster = &self.cluster;
        let has_no_learners = host.data.is_some() || host.is_founded_alone;
        let is_missed = |member: &MemberView| {
            cluster.voters().count() > 1
                || (cluster.members.len() > 1
                    && has_no_learners
                    && member.state == MemberState::Down)
        };
        host.is_alone() && cluster.member_at(&host.peer_urls).is_some_and(is_missed)
    }

    /// Whether this recovery has stopped a host that has no restored data in place.
    pub(super) fn holds_any_host(&self) -> bool {
        self.hosts.iter().any(SurveyedHost::is_held)
    }

    /// `goal`, for exactly the hosts that take part now.
    pub(super) fn with_present_hosts(&self, goal: &Goal) -> Goal {
        let mut goal = goal.clone();
        goal.options.hosts.targets = self.hosts.iter().map(|it| it.host.target.clone()).collect();
        goal
    }

    /// The backup, if it could be opened.
    pub(super) fn backup(&self) -> Option<&Backup> {
        self.backup.as_ref().ok()?.as_ref()
    }

    /// The failure to open a backup that may have data.
    pub(super) fn unopened_backup(&self) -> Option<&Failure> {
        self.backup.as_ref().err().filter(|failure| !is_empty_archive(failure))
    }

    /// Whether the user chose the backup, whatever data the hosts have.
    pub(super) fn is_backup_chosen(&self, goal: &Goal) -> bool {
        let is_explicit = self.backup().is_some_and(|backup| backup.is_explicit);
        goal.chosen_source().map_or(is_explicit, |from| matches!(from, "backup" | FROM_KEPT))
    }

    /// Whether the hosts get their data while the cluster still serves.
    pub(super) fn prepares(&self, goal: &Goal) -> bool {
        self.lack_of_room(goal).is_some_and(|hosts| hosts.is_empty())
    }

    /// The hosts that lack room for that, each with the missing bytes. `None` if something else is against it:
    /// the user must have chosen the backup, and a cluster that is behind it was emptied or set back.
    pub(super) fn lack_of_room(&self, goal: &Goal) -> Option<Vec<(&str, u64)>> {
        let backup = self.backup().filter(|it| it.directory.is_none() && it.kept.is_none());
        let backup = backup.filter(|_| self.is_backup_chosen(goal))?;
        let revision = self.served_revision()?;
        if (revision < backup.revision && !goal.options.copy) || self.holds_any_host() {
            return None;
        }
        let mut hosts = Vec::new();
        for report in self.reports() {
            let missing = backup.size_max.saturating_sub(report.spare_bytes);
            hosts.extend((missing > 0).then_some((&*report.name, missing)));
        }
        Some(hosts)
    }

    /// Whether this host writes an archive's restore point to its spool before it stops any etcd, so that a
    /// corrupt object costs no downtime.
    pub(super) fn exports_archive(&self, goal: &Goal) -> bool {
        self.hosts.iter().any(|host| !host.host.is_local())
            && self.reports().any(|report| report.is_running)
            && !self.prepares(goal)
    }

    /// The label of the source that this recovery has already restored on some host.
    pub(super) fn restored_from(&self) -> Option<&str> {
        self.reports().find_map(|report| report.restored_from.as_deref())
    }

    /// Whether this recovery has put restored data in place on some host.
    pub(super) fn is_activated(&self) -> bool {
        self.reports().any(|report| report.is_activated)
    }

    /// The ID of the cluster that this recovery has restored. Hosts that have lost its data do not report it.
    pub(super) fn restored_cluster(&self) -> Option<u64> {
        let activated = self.reports().filter(|report| report.is_activated);
        let mut old = activated.clone().filter_map(|report| report.data.as_ref());
        // A host that has lost the restored data is still listed.
        let mut members = activated.clone().filter(|it| it.is_running || self.cluster.is_restored);
        let answers = members.any(|it| self.cluster.member_at(&it.peer_urls).is_some());
        let observed = self.cluster.id.filter(|id| answers && old.all(|it| it.cluster != *id));
        activated.filter_map(|report| report.restored_cluster).next().or(observed)
    }

    /// All hosts' members in the format of etcd's `--initial-cluster`.
    pub(super) fn initial_cluster(&self) -> String {
        let pairs = self
            .reports()
            .flat_map(|it| it.peer_urls.iter().map(move |url| format!("{}={url}", it.name)));
        pairs.collect::<Vec<_>>().join(",")
    }

    /// Leaves out whatever would keep the hosts from stopping and starting etcd.
    pub(super) fn assume_hosts_are_fit(&mut self) {
        self.skips_settings = true;
        for SurveyedHost { report, .. } in &mut self.hosts {
            (report.obstacles, report.settings_mismatch, report.forces_new_cluster) =
                Default::default();
        }
    }

    /// Leaves out the comparison with the archives, whose storage may be slow.
    pub(super) fn assume_archives_agree(&mut self) {
        self.answers.push((Question::Archived, Ok(Answer::Archived(ArchiveComparison::default()))));
    }

    /// Adds a host that does not exist yet. It will have the name and the address of `member`, and no data.
    pub(super) fn add_future_host(&mut self, member: Voter) {
        let mut report = HostReport::default();
        (report.name, report.peer_urls) = (member.name, member.peer_urls);
        report.contents = Some(DataDirState::Empty);
        let (target, program) = (report.name.clone(), ShellCommand::new("rekindle"));
        let host = Host { connection: 0, target, program, member_flags: Vec::new() };
        self.hosts.push(SurveyedHost { host, report, was_started: false });
        self.assume_hosts_are_fit();
    }

    /// The failure of a query to etcd that the planner has asked for.
    pub(super) fn failed_query(&self) -> Option<&Failure> {
        let queries = self.answers.iter().filter(|(asked, _)| matches!(asked, Question::Etcd(..)));
        { queries }.find_map(|(_, answer)| answer.as_ref().err())
    }

    /// The answer to `question`, if it has been asked.
    pub(super) fn answer(&self, question: &Question) -> Option<&Result<Answer, Failure>> {
        self.answers.iter().find(|(asked, _)| asked == question).map(|(_, answer)| answer)
    }
}

/// Whether the failure only says that an archive has no base backup.
fn is_empty_archive(failure: &Failure) -> bool {
    failure.kind == FailureKind::NotFound && failure.path.is_none()
}
