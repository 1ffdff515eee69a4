//! Keeps the restore of a copy away from its original.

use super::peer_urls::is_same_peer;
use super::rosters::{base_roster, own_roster};
use crate::runtime::error::Failure;
use crate::source::{Source, SourceKind};
use rekindle_etcd::{ClusterId, Member, Roster};
use rekindle_os::text::escape_controls;
use rekindle_os::url::authority;
use std::collections::BTreeSet;

const REMEDY: &str = "a copy needs hosts, data directories and URLs of its own. To restore the \
                      original cluster itself, remove --copy";

/// The cluster that a backup was taken from, and the clusters that have succeeded it.
#[derive(Clone, Debug, Default)]
pub struct Original {
    /// A snapshot has no cluster ID.
    clusters: BTreeSet<u64>,
    members: Vec<Member>,
}

impl Original {
    /// Reads the original's IDs and members from a backup.
    ///
    /// # Errors
    /// The source's metadata cannot be read.
    pub fn of(source: &Source) -> Result<Self, Failure> {
        let mut rosters = vec![own_roster(source)?];
        let mut clusters = Vec::new();
        match &source.kind {
            SourceKind::Base(point) => {
                for newest in point.newest_of_each_generation() {
                    clusters.push(newest.cluster());
                    rosters.extend(base_roster(&point.archive, newest));
                }
            }
            SourceKind::DataDir(log) => clusters.extend(log.state.metadata.map(|it| it.cluster)),
            SourceKind::Snapshot(_) | SourceKind::Database => {}
        }
        let all = |Roster { members, alternatives, .. }| {
            members.into_iter().chain(alternatives.into_iter().flatten())
        };
        Ok(Self {
            clusters: clusters.into_iter().map(|cluster| cluster.0).collect(),
            members: rosters.into_iter().flat_map(all).collect(),
        })
    }

    pub(super) fn member_ids(&self) -> Vec<u64> {
        self.members.iter().map(|member| member.id.0).collect()
    }

    /// Whether these are the IDs of one of the original's members.
    fn has_ids(&self, cluster: u64, member: u64) -> bool {
        self.clusters.contains(&cluster) || self.members.iter().any(|it| it.id.0 == member)
    }

    /// Refuses if the member `name` of a copy has a peer URL of the original.
    ///
    /// # Errors
    /// [`Code::Refused`](rekindle_protocol::exit::Code::Refused).
    pub fn ensure_other_urls(&self, name: &str, peer_urls: &[String]) -> Result<(), Failure> {
        let own: BTreeSet<_> = self.members.iter().flat_map(|member| &member.peer_urls).collect();
        let is_taken = |url: &&String| {
            own.iter().any(|own| authority(own) == authority(url) || is_same_peer(own, url))
        };
        peer_urls.iter().find(is_taken).map_or(Ok(()), |url| {
            Err(refusal(&format!("member {name} has a peer URL of the original cluster ({url})")))
        })
    }

    /// Refuses if the data that a copy would replace on the host of `name` is the original's.
    ///
    /// # Errors
    /// As for [`Self::ensure_other_urls`].
    pub fn ensure_other_data(&self, name: &str, cluster: u64, member: u64) -> Result<(), Failure> {
        if !self.has_ids(cluster, member) {
            return Ok(());
        }
        let cluster = ClusterId(cluster);
        Err(refusal(&format!("member {name} has the data of the original cluster {cluster}")))
    }

    /// Refuses if the member that answers at an endpoint belongs to the original.
    ///
    /// # Errors
    /// As for [`Self::ensure_other_urls`].
    pub fn ensure_other_endpoint(
        &self,
        endpoint: &str,
        cluster: u64,
        member: u64,
    ) -> Result<(), Failure> {
        if !self.has_ids(cluster, member) {
            return Ok(());
        }
        let cluster = ClusterId(cluster);
        Err(refusal(&format!("endpoint {endpoint} reaches the original cluster {cluster}")).remedy(
            "set --endpoints to the client URLs of the new cluster, or set --config to \
                 the new cluster's Rekindle configuration file",
        ))
    }
}

fn refusal(reason: &str) -> Failure {
    Failure::refused(format!("cannot restore a copy: {}", escape_controls(reason))).remedy(REMEDY)
}
