//! The cluster that is left when one host is replaced, as the surviving host sees it.

use super::old_site::{OldSite, addresses};
use super::outdated::Update;
use crate::engine::survey::{Relay, Survey};
use crate::engine::{RealWorld, World};
use crate::etcd_calls::{ClusterView, MemberState, MemberView};
use crate::member::rebuild::LostMember;
use crate::plan::recover::Voter;
use rekindle_archive::format::header::Moment;
use rekindle_ops::backup::host_files::{
    MemberIdentity, OldHost, is_local_address, local_hostname, read_local,
};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_os::fs::read_small_text;
use rekindle_os::url::{host_of, is_loopback_host};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// The remedy for an old host that answers.
pub(super) const NOT_LOST: &str = "to repair the member, run `rekindle doctor` on its host. To move it, \
    switch that host off, and run this command again";

/// What a replacement knows beyond the lost host's files.
#[derive(Default)]
pub(crate) struct Survivors {
    pub cluster: ClusterView,
    /// This host with its present files, if it runs one of the members.
    pub(super) here: Option<OldHost>,
    /// The keys, passwords and tokens of this host's agent. They are the same for all agents.
    pub(super) secrets: BTreeMap<PathBuf, String>,
    /// The private key with which this host's agent reads the archive.
    pub(super) identity: Option<PathBuf>,
    /// Whether this host gives etcd a user and a password. The new host then gets them too.
    pub(super) has_login: bool,
    /// The names of the Nodes now. The archive may lack the newest.
    pub(super) nodes: BTreeSet<String>,
    /// What the lost host's files have taken from this host's.
    pub(super) update: Update,
    /// The peer URLs of the other members that accept connections from this host.
    pub(super) open_peer_urls: Vec<String>,
}

pub(crate) fn observe(world: &dyn World) -> Result<ClusterView, Failure> {
    let mut survey = Survey::of_cluster(world, ClusterView::default());
    survey.observe(world, Relay::Known).map(|()| survey.cluster)
}

impl Survivors {
    /// `location` is one of the configured archives.
    pub(super) fn take(
        world: &RealWorld,
        context: &Context,
        location: &str,
    ) -> Result<Self, Failure> {
        let cluster = observe(world)?;
        let files = read_local(context, &local_hostname(), &[]);
        let here = OldHost::new(files, Moment::default(), MemberIdentity::default());
        let own = addresses(&here);
        let mut peer_urls = cluster.members.iter().flat_map(|it| &it.identity.peer_urls);
        let is_member = peer_urls.any(|url| own.contains(host_of(url)));
        let mut secrets = BTreeMap::new();
        if let Some((config, _)) = context.config() {
            let is_shared = |path: &&_| config.http.tls.iter().all(|tls| tls.key != *path);
            let read = |path: &std::path::Path| {
                let text = read_small_text(path).ok()?;
                Some((path.to_owned(), text.strip_suffix('\n').unwrap_or(&text).to_owned()))
            };
            secrets.extend(config.secret_files().into_iter().filter(is_shared).filter_map(read));
        }
        let archive = context.cluster().and_then(|it| it.archive(location));
        let mut identities = archive.into_iter().flat_map(|it| &it.identities);
        // Without a quorum, the planner refuses.
        let prefix = here.etcd_prefix().filter(|_| is_member && cluster.has_quorum());
        Ok(Self {
            has_login: world.has_login(),
            nodes: prefix.map(|prefix| world.node_names(prefix)).transpose()?.unwrap_or_default(),
            identity: identities.find(|path| secrets.contains_key(*path)).cloned(),
            here: is_member.then_some(here),
            cluster,
            secrets,
            ..Self::default()
        })
    }

    /// The listed member with this name.
    pub(super) fn named(&self, name: &str) -> Option<MemberIdentity> {
        let mut members = self.cluster.members.iter().map(|member| &member.identity);
        members.find(|member| member.name == name).map(identity)
    }

    /// The member of the host `old`, which the user has called `name`.
    pub(super) fn lost_member(&self, name: &str, old: &OldHost) -> LostMember {
        let members = || self.cluster.members.iter().map(|member| &member.identity);
        let by_files = members().find(|member| old.member.describes(&identity(member)));
        let listed = members().find(|member| member.name == name).or(by_files);
        LostMember { name: name.to_owned(), id: listed.map(|member| member.id) }
    }

    /// The members that stay.
    pub(super) fn others(&self, lost: &LostMember) -> impl Iterator<Item = &MemberView> {
        let id = lost.id;
        self.cluster.members.iter().filter(move |member| Some(member.identity.id) != id)
    }

    /// The addresses of the members that stay. One may have taken over that of a former member.
    pub(super) fn addresses(&self, lost: &LostMember) -> BTreeSet<&str> {
        self.others(lost).flat_map(|it| &it.identity.peer_urls).map(|url| host_of(url)).collect()
    }

    /// Refuses if the host to be replaced is this one.
    pub(super) fn ensure_is_elsewhere(
        &self,
        lost: &LostMember,
        old: &OldSite,
    ) -> Result<(), Failure> {
        let taken = self.addresses(lost);
        let urls = old.site.hosts.iter().flat_map(|host| &host.member.peer_urls);
        let mut hosts = urls.map(|url| host_of(url)).filter(|host| !taken.contains(host));
        if !hosts.any(|host| !is_loopback_host(host) && is_local_address(host)) {
            return Ok(());
        }
        Err(Failure::refused(format!("this is the host of member {}, so it is not lost", lost.name))
            .remedy("to replace the member on this host, remove --name and --host. To move it, switch this host off, and run the command on another member's host"))
    }
}

impl LostMember {
    pub(super) fn listed<'a>(&self, cluster: &'a ClusterView) -> Option<&'a MemberView> {
        cluster.members.iter().find(|member| Some(member.identity.id) == self.id)
    }

    /// Refuses unless `cluster` shows that the member is down, or no longer lists it.
    pub(crate) fn ensure_is_silent(&self, cluster: &ClusterView) -> Result<(), Failure> {
        let Some(member) = self.listed(cluster) else { return Ok(()) };
        let label = member.identity.label();
        Err(match member.state {
            MemberState::Down => return Ok(()),
            MemberState::Serving | MemberState::Responding => {
                Failure::refused(format!("member {label} answers, so its host is not lost"))
                    .remedy(NOT_LOST)
            }
            MemberState::Unchecked => Failure::refused(format!(
                "member {label} cannot be checked from this host"
            ))
            .remedy(format!(
                "try again in a minute, because the others may be electing a leader. If this \
                     error stays, remove member {:x} with etcdctl first",
                member.identity.id
            )),
        })
    }
}

fn identity(member: &Voter) -> MemberIdentity {
    MemberIdentity { name: member.name.clone(), peer_urls: member.peer_urls.clone() }
}
