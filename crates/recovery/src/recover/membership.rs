//! Completes the membership of a cluster that has a quorum: starts, removes and replaces members.

use super::absent::identify;
use super::addresses::is_listening;
use super::finish::{is_available, is_missing, member_at};
use super::{POLL_INTERVAL, Recovery};
use crate::acceptance::{clear_alarm_of_discarded, hashes_agree, serving_voters};
use crate::health::{ObservedCluster, ObservedMember, inconsistency_remedy};
use crate::member::{HostReport, HostStep};
use crate::plan::recover::Voter;
use crate::plan::replace::needs_all_voters;
use crate::replace::{ReplaceOptions, change_membership, replace};
use rekindle_client::{MemberInfo, Role};
use rekindle_etcd::Version;
use rekindle_ops::error::Failure;
use rekindle_os::advice;
use rekindle_os::text::escape_controls;
use rekindle_protocol::exit::Code;
use std::time::{Duration, Instant};

/// Timeout for a new member to catch up with the cluster. It is the default of `replace`.
const CATCH_UP_TIMEOUT: Duration = Duration::from_hours(1);

/// Whether etcd refuses a new member while any voter is down.
fn is_strict(observed: &ObservedCluster) -> bool {
    let statuses = observed.members.iter().filter_map(ObservedMember::status);
    statuses.filter_map(|status| Version::parse(&status.version)).any(needs_all_voters)
}

/// The learners that must be promoted before the members of the hosts `lost` are replaced.
/// Each new member is a learner at first, and by default etcd allows only one.
fn waiting_learners<'a>(
    observed: &'a ObservedCluster,
    reports: &[HostReport],
    lost: &[usize],
) -> Vec<&'a ObservedMember> {
    let is_lost = |it: &ObservedMember| {
        lost.iter().any(|at| identify(it).has_any_url(&reports[*at].peer_urls))
    };
    let learners = observed.members.iter().filter(|it| it.is_listed() && !it.is_voter);
    learners.filter(|it| !lost.is_empty() && !is_lost(it)).collect()
}

impl Recovery<'_> {
    /// Starts the members of the hosts at the indexes `kept`, removes the excluded members, and
    /// replaces those of the hosts `lost`. Returns the resulting cluster.
    pub(super) fn complete_membership(
        &self,
        reports: &[HostReport],
        kept: &[usize],
        mut lost: Vec<usize>,
    ) -> Result<ObservedCluster, Failure> {
        self.update_peer_urls(reports, &lost)?;
        let exited = self.start_kept_members(reports, kept)?;
        let mut expected = kept.to_vec();
        expected.retain(|at| !exited.contains(at));
        lost.extend(exited);
        let mut observed = self.wait_until_serving(reports, &expected)?;
        self.ensure_members_can_be_added(&observed, &lost)?;
        let removed = self.removed_first(&observed, reports, &lost);
        self.ensure_remaining_suffice(&observed, &removed, &lost)?;
        if removed.is_empty() && lost.is_empty() {
            return Ok(observed);
        }
        // The cluster no longer lists a removed member, so the command must name its host.
        let keeps_serving = |failure: Failure| {
            let again = self.with_present_hosts();
            let remedy = match failure.remedy.clone().filter(|_| failure.code != Code::Transient) {
                Some(remedy) => advice!(remedy, ". Then continue with ", again),
                None => advice!("continue with ", again),
            };
            failure.remedy(remedy).with_progress("the other members keep serving requests")
        };
        if !removed.is_empty() {
            self.remove_members(&observed, &removed).map_err(keeps_serving)?;
            observed = self.wait_until_serving(reports, &expected)?;
        }
        for learner in waiting_learners(&observed, reports, &lost) {
            self.promote(&observed, learner).map_err(keeps_serving)?;
        }
        for at in &lost {
            self.context.info(format!("{}: replacing the member", self.hosts[*at].name()));
            self.run_replace(*at, &observed, false).map_err(keeps_serving)?;
        }
        expected.extend(lost);
        self.wait_until_serving(reports, &expected)
    }

    /// Checks what can be known about [`Self::complete_membership`] before it changes anything.
    pub(super) fn check_membership_changes(
        &self,
        observed: &ObservedCluster,
        reports: &[HostReport],
        kept: &[usize],
        lost: &[usize],
    ) -> Result<(), Failure> {
        self.ensure_members_can_be_added(observed, lost)?;
        // The other checks depend on the members that will be running by then.
        if !kept.is_empty() {
            return Ok(());
        }
        let removed = self.removed_first(observed, reports, lost);
        self.ensure_remaining_suffice(observed, &removed, lost)?;
        // `replace` judges the present member list, so it can check only if that will stay.
        if removed.is_empty() {
            lost.iter().try_for_each(|at| self.run_replace(*at, observed, true))?;
        }
        Ok(())
    }

    fn ensure_members_can_be_added(
        &self,
        observed: &ObservedCluster,
        lost: &[usize],
    ) -> Result<(), Failure> {
        let has_lost_learner = self
            .unsurveyed_down(observed)
            .iter()
            .any(|host| host.member.as_ref().is_some_and(|it| self.learners.contains(it)));
        if lost.is_empty() || !(is_strict(observed) || has_lost_learner) {
            return Ok(());
        }
        self.ensure_unsurveyed_serve(observed).map_err(|failure| {
            failure.append("etcd adds no member until that one is running or removed")
        })?;
        // A member at a new address serves requests, but etcd counts it as down too.
        let members = self.unsurveyed.iter().filter_map(|host| host.member.as_ref());
        let is_serving = |it: &&Voter| {
            member_at(observed, &it.peer_urls).is_some_and(ObservedMember::is_serving)
        };
        let moved: Vec<_> =
            members.filter(is_serving).filter(|it| !is_listening(it)).map(Voter::label).collect();
        if moved.is_empty() {
            return Ok(());
        }
        Err(Failure::refused(format!(
            "cannot add a member: the peer URL of {} is not reachable",
            moved.join(", ")
        ))
        .remedy(advice!(
            "check the network. If a host has a new address, run ",
            self.with_named_hosts()
        )))
    }

    /// The members that are not `removed` must have a quorum. During a CORRUPT alarm, their data must
    /// also be proven, because the new members copy it.
    fn ensure_remaining_suffice(
        &self,
        observed: &ObservedCluster,
        removed: &[&ObservedMember],
        lost: &[usize],
    ) -> Result<(), Failure> {
        let voters = observed.members.iter().filter(|it| it.is_listed() && it.is_voter);
        let remaining = voters.clone().filter(|member| removed.iter().all(|it| it.id != member.id));
        let serving = remaining.clone().filter(|member| member.is_serving()).count();
        if removed.iter().any(|it| it.is_serving()) && serving <= remaining.clone().count() / 2 {
            self.ensure_unsurveyed_serve(observed)?;
            return Err(Failure::refused(
                "no quorum would remain after the removal of a running member",
            )
            .remedy("start the members that are down, and run this command again"));
        }
        if lost.is_empty() || !observed.has_corrupt_alarm() {
            return Ok(());
        }
        // etcd may have compared a good member with a corrupt leader. Without a majority against
        // the named members, all must agree.
        let is_majority = serving > voters.clone().count() / 2;
        let witnesses: Vec<_> = if is_majority { remaining.collect() } else { voters.collect() };
        let witnesses = serving_voters(&self.client, witnesses.into_iter())?;
        if self.calls.wait(hashes_agree(&witnesses))? {
            return Ok(());
        }
        let message = "cannot tell which data is correct: etcd has raised the CORRUPT alarm, and no \
                       majority of the voting members has the same HashKV";
        Err(Failure::refused(message).remedy(self.advise(&inconsistency_remedy())))
    }

    /// The members that the user has excluded, and that are down and on none of the hosts.
    pub(super) fn excluded_members<'a>(
        &self,
        observed: &'a ObservedCluster,
        reports: &[HostReport],
    ) -> Vec<&'a ObservedMember> {
        let is_gone = |member: &&ObservedMember| {
            let known = identify(member);
            self.is_excluded(&known)
                && !is_available(member)
                && !reports.iter().any(|report| known.has_any_url(&report.peer_urls))
        };
        observed.members.iter().filter(|member| member.is_listed()).filter(is_gone).collect()
    }

    /// The members that must leave before `replace` can run on the hosts `lost`, those that are
    /// down first. `replace` removes only a member that is down, and then adds one at once. Older
    /// versions of etcd refuse that while another voter is down, and all allow only one learner.
    fn removed_first<'a>(
        &self,
        observed: &'a ObservedCluster,
        reports: &[HostReport],
        lost: &[usize],
    ) -> Vec<&'a ObservedMember> {
        let lost: Vec<_> =
            lost.iter().filter_map(|at| member_at(observed, &reports[*at].peer_urls)).collect();
        let is_in_the_way = |member: &&ObservedMember| {
            member.is_serving() || (lost.len() > 1 && (is_strict(observed) || !member.is_voter))
        };
        let mut removed = self.excluded_members(observed, reports);
        if lost.iter().any(is_in_the_way) {
            removed.extend(lost);
        }
        removed.sort_by_key(|member| member.is_serving());
        removed
    }

    fn remove_members(
        &self,
        observed: &ObservedCluster,
        removed: &[&ObservedMember],
    ) -> Result<(), Failure> {
        let stays = |member: &&ObservedMember| removed.iter().all(|it| it.id != member.id);
        let remaining = observed.members.iter().filter(stays);
        let client = serving_voters(&self.client, remaining.clone())?;
        for member in removed {
            let Some(id) = member.id else { continue };
            self.context.info(format!("removing member {}", escape_controls(&member.label())));
            change_membership(
                &self.calls,
                || self.calls.wait(client.member_remove(id)),
                || Ok(self.calls.wait(client.member_list())?.members.iter().all(|it| it.id != id)),
            )?;
        }
        if remaining.filter(|member| member.is_voter).all(ObservedMember::is_serving) {
            for id in observed.corrupt_minority() {
                // If the leader was removed, requests are lost until a new one is elected.
                let clear = || self.calls.wait(clear_alarm_of_discarded(&client, id)).map(drop);
                change_membership(&self.calls, clear, || Ok(false))?;
            }
        }
        Ok(())
    }

    /// Tells the cluster the new addresses of the members that keep their data.
    fn update_peer_urls(&self, reports: &[HostReport], lost: &[usize]) -> Result<(), Failure> {
        let moved =
            reports.iter().enumerate().filter(|(at, it)| it.has_moved && !lost.contains(at));
        for (_, report) in moved {
            let Some(id) = report.data.as_ref().map(|data| data.to_facts().member) else {
                continue;
            };
            let client = serving_voters(
                &self.client,
                self.wait_until_serving(reports, &[])?.members.iter(),
            )?;
            self.context
                .info(format!("updating the peer URLs of {}", escape_controls(&report.name)));
            let is_updated = |it: &MemberInfo| it.id == id && it.peer_urls == report.peer_urls;
            change_membership(
                &self.calls,
                || self.calls.wait(client.member_update(id, report.peer_urls.clone())),
                || Ok(self.calls.wait(client.member_list())?.members.iter().any(is_updated)),
            )?;
        }
        Ok(())
    }

    /// With authentication, older versions of etcd accept this request only on the leader.
    fn promote(&self, observed: &ObservedCluster, learner: &ObservedMember) -> Result<(), Failure> {
        let id = learner.id.unwrap_or_default();
        self.context.info(format!("promoting member {}", escape_controls(&learner.label())));
        let is_leader =
            |it: &&ObservedMember| it.status().is_some_and(|status| Some(status.leader) == it.id);
        let leader = serving_voters(&self.client, observed.members.iter().filter(is_leader))
            .or_else(|_| serving_voters(&self.client, observed.members.iter()))?;
        let is_voter = |it: &MemberInfo| it.id == id && it.role == Role::Voter;
        change_membership(
            &self.calls,
            || self.calls.wait(leader.member_promote(id)),
            || Ok(self.calls.wait(leader.member_list())?.members.iter().any(is_voter)),
        )
    }

    /// Starts the members of these hosts, and returns the hosts on which etcd exits again. It does
    /// so if its disk was set back, because the leader knows which entries it has acknowledged.
    fn start_kept_members(
        &self,
        reports: &[HostReport],
        kept: &[usize],
    ) -> Result<Vec<usize>, Failure> {
        let ready_timeout = self.options.ready_timeout;
        let deadline = Instant::now() + ready_timeout;
        let look = self.look_step(None, false);
        let (mut waiting, mut started, mut exited) = (kept.to_vec(), Vec::new(), Vec::new());
        while !waiting.is_empty() && Instant::now() < deadline {
            let (observed, _) = self.filter_started_cluster(self.observe()?.0);
            waiting.retain(|at| {
                let report = &reports[*at];
                member_at(&observed, &report.peer_urls).is_some() && is_missing(&observed, report)
            });
            for at in waiting.clone() {
                let host = &self.hosts[at];
                if host.look(&look)?.is_running {
                    continue;
                }
                if started.contains(&at) {
                    self.context.info(format!("{}: etcd has exited", host.name()));
                    waiting.retain(|other| *other != at);
                    exited.push(at);
                } else {
                    self.context.info(format!("{}: starting etcd", host.name()));
                    host.run(&HostStep::Start { ready_timeout }, None)?;
                    started.push(at);
                }
            }
            self.calls.sleep(POLL_INTERVAL)?;
        }
        Ok(exited)
    }

    /// A warning for each learner that takes part, and for each member at a new address.
    pub(super) fn membership_warnings(&self, reports: &[HostReport]) -> Vec<String> {
        let moved =
            reports.iter().filter(|it| it.has_moved && self.options.hosts.all_members).map(|it| {
                format!(
                    "{} has a new address, which will become its peer URL",
                    escape_controls(&it.name)
                )
            });
        let learners = self.learners.iter().filter(|it| !self.is_excluded(it)).map(|learner| {
            format!(
                "{} is a learner. It will become a voting member if any member is restored or \
                 replaced",
                escape_controls(&learner.label())
            )
        });
        learners.chain(moved).collect()
    }

    /// Runs `replace` on a host. It checks the quorum and etcd's rules for membership changes.
    fn run_replace(
        &self,
        at: usize,
        observed: &ObservedCluster,
        dry_run: bool,
    ) -> Result<(), Failure> {
        let serving = observed.members.iter().filter(|member| member.is_serving());
        let urls: Vec<_> = serving.flat_map(|member| member.client_urls.clone()).collect();
        let endpoints = urls.join(",");
        let ready_timeout = self.options.ready_timeout;
        let host = &self.hosts[at];
        if host.is_local() {
            let mut connect = self.options.connect.clone();
            connect.endpoints.get_or_insert(endpoints);
            let member = self.options.member.clone();
            let catch_up = CATCH_UP_TIMEOUT;
            let options = ReplaceOptions {
                member,
                catch_up,
                ready_timeout,
                undo: false,
                dry_run,
                yes: true,
                connect,
            };
            return replace(self.context, &options);
        }
        // Every release knows these names of the flags.
        let args = [
            format!("--endpoints={endpoints}"),
            format!("--serves-within={}ms", ready_timeout.as_millis()),
            (if dry_run { "--dry-run" } else { "--yes" }).to_owned(),
        ];
        let printed = host.run_command("replace", &args, !dry_run)?;
        for line in String::from_utf8_lossy(&printed).lines().filter(|_| dry_run) {
            self.context.print(&format!("  {}: {}\n", host.name(), escape_controls(line)))?;
        }
        Ok(())
    }
}
