//! The hosts of a cluster at a restore point, as their saved files describe them.

mod host;
mod objects;

pub use host::OldHost;
pub use objects::SiteObjects;

use super::check::{ClusterFacts, Contents, SavedHost, judge, keys_to_read, members};
use super::needs::MemberIdentity;
use crate::local_etcd::{DISTRIBUTIONS, Distribution};
use crate::runtime::error::Failure;
use crate::source::at_rest::{EncryptedSamples, keys_in_backup};
use crate::source::{ArchivePoint, Source};
use rekindle_archive::HostFilesEntry;
use rekindle_archive::format::files::HostFilesBackup;
use rekindle_k8s::Keys;
use rekindle_protocol::host_files::Gap;
use std::collections::BTreeMap;
use std::path::Path;

/// What an archive knows about the hosts of one restore point.
#[derive(Debug, Default)]
pub struct Site {
    /// The members' hosts, by name.
    pub hosts: Vec<OldHost>,
    /// The members whose hosts have saved no files.
    pub unsaved: Vec<MemberIdentity>,
    /// The faults of the saved files.
    pub gaps: Vec<Gap>,
    /// The names of the backups of host files that are corrupt.
    pub corrupt: Vec<String>,
    /// The distribution that manages etcd's membership, if any.
    pub owner: Option<&'static Distribution>,
    /// Empty unless a host has run a Kubernetes API server.
    pub objects: SiteObjects,
}

impl Site {
    /// Reads the files that the hosts of `members` had at the time of `point`.
    ///
    /// # Errors
    /// The archive cannot be listed or read.
    pub fn read(point: &ArchivePoint, members: &[MemberIdentity]) -> Result<Self, Failure> {
        let (listed, corrupt) = point.archive.list_host_files()?;
        let mut backups = Vec::new();
        for entry in nearest(&listed, point) {
            backups.push((entry, point.archive.read_host_files(entry)?));
        }
        let describe = |(entry, files): &(&HostFilesEntry, HostFilesBackup)| SavedHost {
            name: entry.host.clone(),
            contents: Contents::from(files.clone()),
        };
        let saved: Vec<_> = backups.iter().map(describe).collect();
        let mut site = Self { corrupt, ..Self::default() };
        for member in members {
            let name = members::host_of_member(&saved, member).map(|host| &host.name);
            // Only one member of a host can be rebuilt, because its files go to one new host.
            match backups.iter().position(|(entry, _)| Some(&entry.host) == name) {
                Some(at) => {
                    let (entry, files) = backups.swap_remove(at);
                    site.hosts.push(OldHost::new(files, entry.saved_at, member.clone()));
                }
                None => site.unsaved.push(member.clone()),
            }
        }
        // The files of such a distribution may not show the host's member.
        let unassigned = backups.iter().map(|(_, files)| files).filter(|_| site.hosts.is_empty());
        site.owner = site.hosts.iter().map(|host| &host.files).chain(unassigned).find_map(owner);
        site.hosts.sort_by(|a, b| a.name().cmp(b.name()));
        let mut facts = ClusterFacts { members: members.to_vec(), values: None };
        if site.hosts.iter().any(|host| host.etcd_prefix().is_some()) {
            let source = Source::of_point(point);
            site.find_keys(point, &listed, &EncryptedSamples::read(&source)?)?;
            let (objects, values) = SiteObjects::read(&source, &site.hosts, &keys_to_read(&saved))?;
            site.objects = objects;
            facts.values = Some(values);
        }
        site.gaps = judge(&saved, &facts, None).gaps;
        Ok(site)
    }

    /// A key for encryption at rest is in use before the next backup of its file. That backup then applies.
    fn find_keys(
        &mut self,
        point: &ArchivePoint,
        listed: &[HostFilesEntry],
        samples: &EncryptedSamples,
    ) -> Result<(), Failure> {
        for host in self.hosts.iter_mut().filter(|host| host.etcd_prefix().is_some()) {
            let missing = samples.missing_from(&at_rest_keys(&host.files));
            host.missing_keys = missing.into_iter().map(str::to_owned).collect();
            let next =
                listed.iter().find(|it| it.host == host.name() && it.saved_at > host.saved_at);
            let Some(next) = next.filter(|_| !host.missing_keys.is_empty()) else { continue };
            let files = point.archive.read_host_files(next)?;
            if samples.missing_from(&at_rest_keys(&files)).is_empty() {
                *host = OldHost::new(files, next.saved_at, host.member.clone());
            }
        }
        Ok(())
    }
}

/// Each host's last backup before the point, or else its first. The one that fits best is last.
fn nearest<'a>(listed: &'a [HostFilesEntry], point: &ArchivePoint) -> Vec<&'a HostFilesEntry> {
    let time = point.time();
    let mut hosts = BTreeMap::new();
    for entry in listed {
        if entry.saved_at <= time || !hosts.contains_key(&entry.host) {
            hosts.insert(&entry.host, entry);
        }
    }
    let mut entries: Vec<_> = hosts.into_values().collect();
    entries
        .sort_by_key(|it| (it.saved_at <= time, std::cmp::Reverse(it.saved_at.0.abs_diff(time.0))));
    entries
}

fn at_rest_keys(files: &HostFilesBackup) -> Keys {
    let mut keys = Keys::default();
    keys_in_backup(files).for_each(|found| keys.extend(found));
    keys
}

fn owner(files: &HostFilesBackup) -> Option<&'static Distribution> {
    let is_saved =
        |marker: &&str| files.entries.iter().any(|it| Path::new(&it.path).starts_with(marker));
    DISTRIBUTIONS.iter().find(|known| known.owns_membership && known.markers.iter().any(is_saved))
}
