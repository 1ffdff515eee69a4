//! Finds the hosts of a recovery: those that the user named, and those of the other members.

use super::roster::{Roster, voter_at};
use super::{Doubt, Survey, SurveyedHost, UnreachedHost, look_step};
use crate::engine::backup::Backup;
use crate::engine::goal::Goal;
use crate::engine::world::{Host, Target, World, for_each};
use crate::etcd_calls::MemberState;
use crate::member::{Availability, HostReport, MemberDataReport};
use crate::plan::members::share_url;
use crate::plan::recover::{MemberData, Voter};
use rekindle_ops::runtime::error::{Failure, FailureKind};
use rekindle_os::advice;
use rekindle_os::hosts::LOCAL_HOST;
use std::collections::BTreeSet;

impl Survey {
    /// Connects to the hosts of `--host`. Without any, that is this host, if it has a member.
    pub(super) fn connect_to_named_hosts(
        &mut self,
        world: &dyn World,
        goal: &Goal,
    ) -> Result<(), Failure> {
        let mut targets = goal.options.hosts.targets.clone();
        if targets.is_empty() && goal.has_local_member {
            targets.push(LOCAL_HOST.to_owned());
        }
        let (look, mut incompatible) = (look_step(goal, false), Vec::new());
        for found in for_each(world, &targets, |target| world.connect(Target::Named(target), &look))
        {
            match found {
                Ok(found) => self.add_host(found),
                // The planner decides whether the recovery can do without it.
                Err(failure) if failure.kind == FailureKind::HostUnreachable => {
                    self.unreached.push(UnreachedHost { member: None, failure });
                }
                Err(failure) if failure.kind == FailureKind::IncompatibleHost => {
                    incompatible.push(failure);
                }
                Err(failure) => return Err(failure),
            }
        }
        incompatible_hosts(incompatible).map_or_else(|| self.ensure_distinct(), Err)
    }

    fn add_host(&mut self, (host, report): (Host, HostReport)) {
        self.hosts.push(SurveyedHost { host, report, was_started: false });
    }

    fn ensure_distinct(&self) -> Result<(), Failure> {
        let names: BTreeSet<_> = self.reports().map(|report| &report.name).collect();
        if names.len() == self.hosts.len() {
            return Ok(());
        }
        Err(Failure::usage("duplicate member: two hosts report the same member name")
            .remedy("check member.name and member.peerUrls in the configuration of each host"))
    }

    /// Whether a command without `--host` means all members. That is so if this host's cluster has other
    /// voters, because they may have newer data, or may form a second cluster.
    pub(super) fn implies_all_members(
        &self,
        world: &dyn World,
        goal: &Goal,
        backup: Option<&Backup>,
    ) -> bool {
        let options = &goal.options;
        if !options.hosts.targets.is_empty()
            || options.copy
            || goal.chosen_source() == Some("start")
            || (options.interrupted.id.is_none() && !options.lost.excluded.is_empty())
        {
            return false;
        }
        let roster = self.roster_or_peers(world, goal, backup);
        let absent = self.absent(&roster.voters).len();
        let is_foreign = roster.is_from_backup && absent == roster.voters.len();
        // Every member takes part in a recovery that has begun.
        let has_begun = self.reports().any(|report| report.was_running.is_some());
        let is_unknown = has_begun && !goal.is_recalled && options.source.is_none();
        is_unknown || (!is_foreign && absent > 0)
    }

    /// Adds the hosts of the members that are missing. A host's data may list further ones, so the
    /// search repeats until it finds none.
    pub(super) fn connect_to_other_members(
        &mut self,
        world: &dyn World,
        goal: &Goal,
        backup: Option<&Backup>,
    ) -> Result<(), Failure> {
        let named = self.hosts.len();
        self.unreached.retain(|host| host.member.is_none());
        let mut tried: Vec<Voter> = Vec::new();
        let mut may_lack_peers = true;
        let members = loop {
            self.read_strangers(world, goal, backup)?;
            let Roster { voters: mut members, learners, is_from_backup } =
                self.roster_or_peers(world, goal, backup);
            self.learners.clone_from(&learners);
            members.extend(learners);
            // A member may have joined since the last base backup.
            for configured in goal.configured_members.iter().filter(|_| is_from_backup) {
                let is_it = |it: &Voter| {
                    it.has_any_url(&configured.peer_urls) || it.name == configured.name
                };
                if !members.iter().any(is_it) {
                    members.push(configured.clone());
                }
            }
            let mut missing: Vec<_> = self.absent(&members).into_iter().cloned().collect();
            if members.is_empty() || (is_from_backup && named > 0 && missing.len() == members.len())
            {
                return ensure_hosts_are_named(goal);
            }
            missing.retain(|member| {
                let is_it = |it: &Voter| it == member || it.has_any_url(&member.peer_urls);
                !goal.is_excluded(member) && !tried.iter().any(is_it)
            });
            if missing.is_empty() {
                if let [only] = &*members
                    && std::mem::take(&mut may_lack_peers)
                {
                    self.connect_to_dropped_peers(world, goal, backup, only)?;
                    continue;
                }
                break members;
            }
            let look = look_step(goal, false);
            let found =
                for_each(world, &missing, |it| world.connect(Target::Member(it, &members), &look));
            for (member, found) in missing.iter().zip(found) {
                match found {
                    Ok((_, new))
                        if self.reports().any(|it| share_url(&it.peer_urls, &new.peer_urls)) => {}
                    Ok(found) => self.add_host(found),
                    Err(failure) => {
                        self.unreached
                            .push(UnreachedHost { member: Some(member.clone()), failure });
                    }
                }
            }
            tried.extend(missing);
        };
        // An outdated list may have led to members that were removed since.
        self.unreached.retain(|host| {
            let is_listed =
                |it: &Voter| members.iter().any(|m| m == it || m.has_any_url(&it.peer_urls));
            host.member.as_ref().is_none_or(is_listed)
        });
        let found = self.hosts.split_off(named);
        let takes_part = |host: &SurveyedHost| {
            host.was_running.is_some() || members.iter().any(|it| host.has(it))
        };
        // The disk of a removed member is still the best source if all others were set back.
        let revision = |host: &SurveyedHost| {
            host.facts().filter(|data| data.is_intact).map(|data| data.revision)
        };
        let of_members =
            self.hosts.iter().chain(found.iter().filter(|it| takes_part(it))).filter_map(revision);
        let newest = of_members.chain(backup.map(|it| it.revision)).max();

        let (kept, removed): (Vec<_>, Vec<_>) = found.into_iter().partition(|host| {
            takes_part(host) || (self.cluster.id.is_none() && revision(host) > newest)
        });
        self.hosts.extend(kept);
        // Only a member's own data may have told of its removal.
        let listed = self.roster_with(goal, backup).voters;
        self.hosts.extend(removed.into_iter().filter(|host| listed.iter().any(|it| host.has(it))));
        self.ensure_distinct()
    }

    /// Adds the hosts that list the cluster's `only` member, and have other data or have started empty. If a member
    /// starts empty with `--force-new-cluster`, its own list looks like that of a cluster that was reduced.
    fn connect_to_dropped_peers(
        &mut self,
        world: &dyn World,
        goal: &Goal,
        backup: Option<&Backup>,
        only: &Voter,
    ) -> Result<(), Failure> {
        let Some(at) = self.hosts.iter().position(|host| host.has(only)) else { return Ok(()) };
        if self.first_cluster.is_restored || self.is_activated() {
            return Ok(());
        }
        let of_backup = backup.iter().flat_map(|it| &it.voters).flat_map(|at| &at.voters.likely);
        let of_settings = self.reports().flat_map(|it| &it.initial_peers).cloned();
        let earlier = world.earlier_peer_lists().into_iter().filter(|urls| only.has_any_url(urls));
        let mut peers = Vec::<Voter>::new();
        for peer in of_backup.cloned().chain(of_settings.chain(earlier.flatten()).map(voter_at)) {
            if !peers.iter().any(|it| it.has_any_url(&peer.peer_urls)) {
                peers.push(peer);
            }
        }
        peers.retain(|peer| !goal.is_excluded(peer) && !self.hosts.iter().any(|it| it.has(peer)));
        if peers.is_empty() {
            return Ok(());
        }
        let look = look_step(goal, true);
        if self.hosts[at].is_running {
            self.look_at(world, &[at], &look)?;
        }
        let Some(own) = self.hosts[at].facts().filter(MemberData::has_started_empty) else {
            return Ok(());
        };
        let is_other = |data: &MemberDataReport| {
            let facts = data.to_facts();
            data.members.iter().any(|it| it.has_any_url(&only.peer_urls))
                && (facts.revision == 1
                    || facts.revision > own.revision
                    || !facts.fits_log_of(&own))
        };
        let found = for_each(world, &peers, |it| world.connect(Target::Member(it, &peers), &look));
        for (peer, found) in peers.iter().zip(found) {
            match found {
                Ok(found) if found.1.data.as_ref().is_some_and(is_other) => self.add_host(found),
                Ok(_) => {}
                Err(failure) => self
                    .doubts
                    .push(Doubt::FormerMember { member: peer.label(), cause: failure.message }),
            }
        }
        Ok(())
    }

    /// Excludes the members that were being replaced in a cluster that has no quorum, or will be replaced.
    /// Their replacements can continue only afterwards.
    pub(super) fn exclude_half_replaced(&mut self, goal: &mut Goal) {
        let has_no_cluster = goal.options.allow_healthy_cluster || self.is_unavailable(goal);
        if has_no_cluster && !self.hosts.iter().all(SurveyedHost::is_being_replaced) {
            self.half_replaced = self.hosts.extract_if(.., |it| it.is_being_replaced()).collect();
            goal.half_replaced.extend(self.half_replaced.iter().map(|host| host.name.clone()));
            // A learner that has never started has no name.
            goal.half_replaced
                .extend(self.half_replaced.iter().flat_map(|host| host.peer_urls.clone()));
        }
    }

    /// Reads the data of each running etcd that does not answer for the listed member at its address. Only
    /// that data tells who it is, as for a host at a new address, and which members it knows.
    fn read_strangers(
        &mut self,
        world: &dyn World,
        goal: &Goal,
        backup: Option<&Backup>,
    ) -> Result<(), Failure> {
        let voters = self.roster_or_peers(world, goal, backup).voters;
        let is_stranger = |host: &SurveyedHost| match self.cluster.id {
            Some(_) => self
                .cluster
                .member_at(&host.peer_urls)
                .is_none_or(|it| it.state == MemberState::Down),
            None => {
                let is_silent =
                    host.availability == Some(Availability::Silent) && host.proof.is_none();
                // The list of a corrupt WAL ends at the damage.
                let may_know_more = host.evidence().is_some_and(|own| own.voters > voters.len())
                    || self.reports().any(|it| it.fault_kind() == Some(FailureKind::CorruptWal));
                is_silent || may_know_more || !voters.iter().any(|it| host.has(it))
            }
        };
        let hosts = self.select(|host| {
            host.is_running && host.data.is_none() && !host.is_activated && is_stranger(host)
        });
        self.look_at(world, &hosts, &look_step(goal, true))
    }
}

/// One refusal for the `failures` of all hosts that lack this version of Rekindle, if there are any.
pub(crate) fn incompatible_hosts(failures: impl IntoIterator<Item = Failure>) -> Option<Failure> {
    let failures = Vec::from_iter(failures);
    let version = env!("CARGO_PKG_VERSION");
    let refusal = Failure::refused(format!("a recovery needs Rekindle {version} on every host"));
    let refusal = failures.iter().fold(refusal, |all, failure| all.append(&failure.message));
    let steps = failures.iter().flat_map(|failure| failure.remedy.clone());
    let remedy = steps.fold(advice!("do this, and then run this command again:"), |all, step| {
        advice!(all, "\n  - ", step)
    });
    (!failures.is_empty()).then(|| refusal.of_kind(FailureKind::IncompatibleHost).remedy(remedy))
}

/// If nothing tells the members of this host's cluster, only the user can.
fn ensure_hosts_are_named(goal: &Goal) -> Result<(), Failure> {
    if !goal.options.hosts.targets.is_empty() {
        return Ok(());
    }
    Err(Failure::refused(
        "cannot find the hosts: no member answers, and neither this host's data nor the backup \
         lists the members of this host's cluster",
    )
    .remedy(advice!(
        "name the host of each member, and `here` for this one: ",
        goal.with_named_hosts()
    )))
}
