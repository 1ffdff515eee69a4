//! Decides whether the saved host files are enough to rebuild the hosts. Pure.

mod authority;
mod files;
mod keys;
pub(super) mod members;
mod rebuild;
#[cfg(test)]
mod tests;

use super::needs::{MemberIdentity, Needs};
use super::tree::SavedTree;
use crate::source::at_rest::keys_in_backup;
use rekindle_archive::format::files::HostFilesBackup;
use rekindle_archive::format::header::Moment;
use rekindle_k8s::{Decoder, Keys};
use rekindle_protocol::host_files::{Gap, GapKind};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// One host's backup.
#[derive(Debug)]
pub struct SavedHost {
    /// The name under which the host saves its files.
    pub name: String,
    /// The contents of the backup.
    pub contents: Contents,
}

/// What was read of a host's backup.
#[derive(Debug)]
pub enum Contents {
    /// The files.
    Read(Box<SavedFiles>),
    /// The backup exists, but may not be read or decrypted here.
    Locked,
    /// The backup is corrupt.
    Corrupt,
}

/// A host's saved files, with what their settings name.
#[derive(Debug)]
pub struct SavedFiles {
    backup: HostFilesBackup,
    needs: Needs,
}

impl From<HostFilesBackup> for Contents {
    fn from(backup: HostFilesBackup) -> Self {
        let needs = Needs::of(&SavedTree(&backup));
        Self::Read(Box::new(SavedFiles { backup, needs }))
    }
}

impl SavedFiles {
    fn tree(&self) -> SavedTree<'_> {
        SavedTree(&self.backup)
    }
}

impl SavedHost {
    fn files(&self) -> Option<&SavedFiles> {
        match &self.contents {
            Contents::Read(files) => Some(files),
            Contents::Locked | Contents::Corrupt => None,
        }
    }

    fn gap(&self, kind: GapKind, path: &Path, message: String) -> Gap {
        Gap { kind, host: self.name.clone(), path: Some(path.display().to_string()), message }
    }

    /// The etcd key of the host's Node, if the host runs an API server.
    fn node_key(&self) -> Option<String> {
        let needs = &self.files()?.needs;
        let name = needs.node_name.clone().unwrap_or_else(|| self.name.to_lowercase());
        Some(format!("{}/minions/{name}", needs.etcd_prefix.as_ref()?))
    }
}

/// What the files are compared with.
#[derive(Clone, Debug, Default)]
pub struct ClusterFacts {
    /// The members that have started. Empty if they are unknown.
    pub members: Vec<MemberIdentity>,
    /// The values of those [`keys_to_read`] that exist. `None` if the data could not be read.
    pub values: Option<BTreeMap<String, Vec<u8>>>,
    /// The time at which the certificates must be valid.
    pub time: Moment,
}

/// The result of [`judge`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Judgement {
    /// What a rebuild would lack.
    pub gaps: Vec<Gap>,
    /// The parts that could not be checked, each with the reason.
    pub not_checked: Vec<String>,
    /// The certificates of kubeadm's CAs whose keys a host does not have.
    pub external_authorities: BTreeSet<PathBuf>,
}

/// The etcd keys whose values [`judge`] needs.
pub fn keys_to_read(hosts: &[SavedHost]) -> BTreeSet<String> {
    let nodes = hosts.iter().filter_map(SavedHost::node_key);
    authority::keys(hosts).into_iter().chain(rebuild::keys(hosts)).chain(nodes).collect()
}

/// Whether only the existence of this one of the [`keys_to_read`] matters, and not its value.
pub fn is_node_key(key: &str) -> bool {
    key.contains("/minions/")
}

/// Checks the backups of the hosts that the cluster has now, and that of the host named `also`.
/// `hosts` has one backup of each host, from the oldest to the newest.
pub fn judge(hosts: &[SavedHost], cluster: &ClusterFacts, also: Option<&str>) -> Judgement {
    let assignment = members::assign(hosts, &cluster.members);
    let mut result = assignment.judgement();
    let has_node =
        |host: &SavedHost| Some(cluster.values.as_ref()?.contains_key(&host.node_key()?));
    // If no host has a Node of its name, the names differ, and a missing Node proves nothing.
    let are_nodes_named_alike = hosts.iter().any(|host| has_node(host) == Some(true));
    let is_current = |host: &&SavedHost| {
        let has_left = are_nodes_named_alike && has_node(host) == Some(false);
        let serves_api = host.node_key().is_some() && members::identities(host).is_empty();
        assignment.may_have_member(host)
            || (serves_api && !has_left)
            || also == Some(host.name.as_str())
    };
    let mut current: Vec<_> = hosts.iter().filter(is_current).collect();
    current.sort_by_key(|host| &host.name);
    for host in &current {
        match &host.contents {
            Contents::Read(saved) => {
                result.gaps.extend(files::missing_files(host, saved));
                result.gaps.extend(keys::mismatched_keys(host, saved));
            }
            Contents::Locked => {}
            Contents::Corrupt => result.gaps.push(Gap {
                kind: GapKind::Corrupt,
                host: host.name.clone(),
                path: None,
                message: format!("the newest files of host {} are corrupt", host.name),
            }),
        }
    }
    match authority::other_authorities(hosts, &current, cluster) {
        Ok(gaps) => result.gaps.extend(gaps),
        Err(why) => result.not_checked.push(format!("Kubernetes's CA: {why}")),
    }
    rebuild::check(hosts, cluster, &mut result);
    result
}

/// One field of the ConfigMap at `key`, which may be encrypted at rest.
fn config_map_field(
    hosts: &[SavedHost],
    key: &str,
    value: &[u8],
    field: &str,
) -> Result<Option<String>, String> {
    let mut keys = Keys::default();
    for saved in hosts.iter().rev().filter_map(SavedHost::files) {
        keys_in_backup(&saved.backup).for_each(|found| keys.extend(found));
    }
    let decoded = Decoder::default().with_keys(keys).decode(key.as_bytes(), value, 0);
    let object = decoded.map_err(|fault| format!("cannot read {key}: {fault}"))?;
    Ok(object.value["data"][field].as_str().map(str::to_owned))
}
