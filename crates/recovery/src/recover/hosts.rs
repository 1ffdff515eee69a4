//! Finds the hosts of a recovery: those that the user named, and those of the other members.

use super::absent::{identify, voters_of_cluster};
use super::addresses::is_listening;
use super::options::HostOptions;
use super::routes::{LocalSettings, Routes};
use super::source::RecoveryBackup;
use super::transport::Transport;
use super::{Recovery, host_facts, in_parallel};
use crate::advice::flags::PeerList;
use crate::auto_recovery;
use crate::health::ObservedMember;
use crate::member::{HostReport, HostStep, LocalMember, MemberOptions, data_dir, recorded_peers};
use crate::plan::recover::{Voter, can_form_quorum, omitted_voters};
use rekindle_ops::context::Context;
use rekindle_ops::error::{Failure, FailureKind};
use rekindle_ops::options::ConnectOptions;
use rekindle_os::advice;
use rekindle_os::hosts::{LOCAL_HOST, MemberHost, destinations};
use rekindle_protocol::exit::Code;
use std::time::Duration;

/// How long a test of the hosts waits for a connection.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// A host that could not be asked. Its etcd may be running, and its data may be the newest.
#[derive(Clone, Debug)]
pub(super) struct UnsurveyedHost {
    /// The host's member. `None` for a host that the user named.
    pub member: Option<Voter>,
    pub failure: Failure,
}

impl UnsurveyedHost {
    /// A line that names the member and the reason.
    pub(super) fn describe(&self) -> String {
        let member = self.member.as_ref().map(|voter| format!(" of {}", voter.label()));
        let member = member.unwrap_or_default();
        format!("the host{member} could not be asked ({})", self.failure.message)
    }
}

/// The best knowledge of the cluster's members.
struct Roster {
    voters: Vec<Voter>,
    learners: Vec<Voter>,
    /// Whether only the backup lists them. It may belong to another cluster.
    is_from_backup: bool,
}

/// The members among `peers` whose hosts `recover --all-members` could not use, with the reasons.
pub(crate) fn probe_hosts(
    context: &Context,
    connect: &ConnectOptions,
    member: &MemberOptions,
    peers: &PeerList,
) -> Vec<(String, Failure)> {
    let resolved = member.resolve_paths(context, connect).ok();
    let resolved = resolved.as_ref();
    let local =
        LocalSettings { member, connect, resolved, forwarded_etcd: forwarded_etcd(connect) };
    let Ok(mut routes) = Routes::new(context, &HostOptions::default(), local) else {
        return Vec::new();
    };
    routes.connect_timeout = PROBE_TIMEOUT;
    let voter = |(name, peer_urls): (String, Vec<String>)| Voter { id: 0, name, peer_urls };
    let voters: Vec<_> = peers.iter().cloned().map(voter).collect();
    let others = voters.iter().filter(|voter| !is_local(resolved, voter));
    let others: Vec<_> = others.cloned().collect();
    let look = HostStep::Look { id: "probe".to_owned(), since: None, allow_running: false };
    let found = in_parallel(&others, |_, voter| {
        connect_to_member(&routes, resolved, &voters, voter, &look)
    });
    let failed = others.iter().zip(found);
    failed.filter_map(|(voter, found)| Some((voter.label(), found.err()?))).collect()
}

/// The value of `--local-etcd` that means the same on other hosts. A process ID does not.
pub(super) fn forwarded_etcd(connect: &ConnectOptions) -> Option<&str> {
    connect.local_etcd.as_deref().filter(|which| which.parse::<u32>().is_err())
}

fn is_local(local: Option<&LocalMember>, voter: &Voter) -> bool {
    local.is_some_and(|local| voter.has_any_url(&local.peer_urls))
}

/// Connects to the host at the address of `voter`, which is one of `all`.
fn connect_to_member(
    routes: &Routes,
    local: Option<&LocalMember>,
    all: &[Voter],
    voter: &Voter,
    look: &HostStep,
) -> Result<(Transport, HostReport), Failure> {
    let members = all.iter().map(|voter| MemberHost {
        name: &voter.name,
        urls: &voter.peer_urls,
        is_local: is_local(local, voter),
    });
    let targets = destinations(&members.collect::<Vec<_>>());
    let target =
        all.iter().zip(targets).find_map(|(other, target)| target.filter(|_| other == voter));
    let target = target.ok_or_else(|| {
        Failure::new(Code::NotFound, "the member's peer URL names no host").remedy("add --host")
    })?;
    routes.connect(&target, look, |report| {
        let data = report.data.as_ref();
        voter.has_any_url(&report.peer_urls)
            || data.is_some_and(|data| data.to_facts().member == voter.id)
    })
}

impl Recovery<'_> {
    /// Connects to the hosts of `--host`. Without any, that is this host, if it has a member.
    pub(super) fn connect_to_named_hosts(&mut self) -> Result<Vec<HostReport>, Failure> {
        let mut targets = self.options.hosts.targets.clone();
        if targets.is_empty() && self.local.is_some() {
            targets.push(LOCAL_HOST.to_owned());
        }
        let look = self.look_step(None, false);
        let found = in_parallel(&targets, |_, target| self.routes.connect(target, &look, |_| true));
        let mut reports = Vec::new();
        for found in found {
            match found {
                Ok((host, report)) => {
                    self.hosts.push(host);
                    reports.push(report);
                }
                // A host that lost its power must not keep the others fenced.
                Err(failure)
                    if self.options.interrupted.rollback
                        && failure.kind == FailureKind::HostUnreachable =>
                {
                    self.unsurveyed.push(UnsurveyedHost { member: None, failure });
                }
                Err(failure) => return Err(failure),
            }
        }
        Ok(reports)
    }

    /// Whether a command without `--host` means all members. That is so if this host alone would be
    /// refused, because the others could form a quorum.
    pub(super) fn implies_all_members(
        &self,
        reports: &[HostReport],
        backup: Option<&RecoveryBackup>,
    ) -> Result<bool, Failure> {
        let options = &self.options;
        let is_restored = reports.iter().any(|report| report.is_activated);
        if !options.hosts.targets.is_empty()
            || options.copy
            || !options.lost.excluded.is_empty()
            || options.data.from.as_deref() == Some("start")
            || (options.interrupted.id.is_some() && !options.interrupted.rollback && is_restored)
        {
            return Ok(false);
        }
        let roster = self.roster(reports, backup)?;
        let omitted = omitted_voters(&host_facts(reports), &roster.voters, is_listening).len();
        let is_foreign = roster.is_from_backup && omitted == roster.voters.len();
        Ok(!is_foreign && can_form_quorum(omitted, roster.voters.len()))
    }

    /// Adds the hosts of the members that `reports` lacks. A host's data may list further ones, so
    /// the search repeats until it finds none.
    pub(super) fn connect_to_other_members(
        &mut self,
        reports: &mut Vec<HostReport>,
        backup: Option<&RecoveryBackup>,
    ) -> Result<(), Failure> {
        let named = reports.len();
        self.unsurveyed.retain(|host| host.member.is_none());
        let mut tried: Vec<Voter> = Vec::new();
        let voters = loop {
            let Roster { mut voters, learners, is_from_backup } = self.roster(reports, backup)?;
            self.learners.clone_from(&learners);
            voters.extend(learners);
            if is_from_backup {
                // A member may have joined since the last base backup.
                let mut configured = auto_recovery::configured_members(self.context);
                configured.retain(|it| {
                    !voters
                        .iter()
                        .any(|voter| voter.has_any_url(&it.peer_urls) || voter.name == it.name)
                });
                voters.extend(configured);
            }
            let mut missing = omitted_voters(&host_facts(reports), &voters, is_listening);
            if voters.is_empty() || (is_from_backup && named > 0 && missing.len() == voters.len()) {
                return self.ensure_hosts_are_named();
            }
            missing.retain(|voter| {
                !self.is_excluded(voter) && !tried.iter().any(|it| it.has_any_url(&voter.peer_urls))
            });
            let missing: Vec<_> =
                missing.into_iter().filter(|it| !tried.contains(it)).cloned().collect();
            if missing.is_empty() {
                break voters;
            }
            let look = self.look_step(backup, false);
            let found = in_parallel(&missing, |_, voter| {
                connect_to_member(&self.routes, self.local.as_ref(), &voters, voter, &look)
            });
            for (voter, found) in missing.iter().zip(found) {
                match found {
                    Ok((_, report))
                        if reports.iter().any(|it| it.peer_urls == report.peer_urls) => {}
                    Ok((host, report)) => {
                        self.hosts.push(host);
                        reports.push(report);
                    }
                    Err(failure) => {
                        self.unsurveyed
                            .push(UnsurveyedHost { member: Some(voter.clone()), failure });
                    }
                }
            }
            tried.extend(missing);
        };
        // An outdated list may have led to members that were removed since.
        self.unsurveyed.retain(|host| {
            let is_listed = |member: &Voter| {
                voters.iter().any(|voter| voter == member || voter.has_any_url(&member.peer_urls))
            };
            host.member.as_ref().is_none_or(is_listed)
        });
        for at in (named..reports.len()).rev() {
            let host = host_facts(&reports[at..=at]);
            if omitted_voters(&host, &voters, is_listening).len() == voters.len() {
                reports.remove(at);
                self.hosts.remove(at);
            }
        }
        Ok(())
    }

    /// If nothing tells the members of this host's cluster, only the user can.
    fn ensure_hosts_are_named(&self) -> Result<(), Failure> {
        if !self.options.hosts.targets.is_empty() {
            return Ok(());
        }
        Err(Failure::refused(
            "cannot find the hosts: no member answers, and neither this host's data nor the backup \
             lists the members of this host's cluster",
        )
        .remedy(advice!(
            "name the host of each member, and `here` for this one: ",
            self.with_named_hosts()
        )))
    }

    /// The newest list of members in the running cluster, the hosts' data and the backup.
    fn roster(
        &self,
        reports: &[HostReport],
        backup: Option<&RecoveryBackup>,
    ) -> Result<Roster, Failure> {
        let observed = self.first_observation()?;
        let learners = observed.members.iter().filter(|it| it.is_listed() && !it.is_voter);
        let roster = |voters: &[Voter], learners: &[Voter], is_from_backup| Roster {
            voters: voters.to_vec(),
            learners: learners.to_vec(),
            is_from_backup,
        };
        let listed =
            roster(&voters_of_cluster(observed), &Vec::from_iter(learners.map(identify)), false);
        // A single member may have started empty, as a cluster of its own.
        if listed.voters.len() > 1 && observed.members.iter().any(ObservedMember::is_serving) {
            return Ok(listed);
        }
        let statuses = observed.members.iter().filter_map(|member| member.status());
        let running = statuses.map(|status| status.header.revision).max().unwrap_or_default();
        let of_backup = backup.into_iter().flat_map(|backup| &backup.voters).map(|at| {
            ((at.revision, (0, 0)), roster(&at.voters.likely, &at.voters.learners, true))
        });
        let of_hosts = reports.iter().filter_map(|report| report.data.as_ref()).map(|data| {
            let age = (data.revision, data.to_facts().last_entry);
            (age, roster(&data.members, &data.learners, false))
        });
        let lists = of_backup.chain(of_hosts).chain([((running, (u64::MAX, 0)), listed)]);
        let newest = lists.filter(|(_, it)| !it.voters.is_empty()).max_by_key(|(age, _)| *age);
        Ok(newest.map_or_else(|| roster(&self.peers_in_damaged_data(), &[], false), |(_, it)| it))
    }

    /// The members that this host's data still names, if it is too damaged for a report.
    fn peers_in_damaged_data(&self) -> Vec<Voter> {
        let Some(LocalMember { paths, .. }) = &self.local else { return Vec::new() };
        let urls = recorded_peers::read(&paths.data_dir, &data_dir::wal_directory(paths));
        let voter = |url| Voter { id: 0, name: String::new(), peer_urls: vec![url] };
        urls.into_iter().map(voter).collect()
    }
}
