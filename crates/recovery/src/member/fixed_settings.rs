//! The join of a member whose start-up settings cannot be changed.
//!
//! Its data directory gets a WAL with only the IDs of the learner and the cluster. etcd then ignores its
//! `initial-*` settings, and waits for the leader. `docs/internals/recovery.md` has the evidence.

use super::failed_join::FENCE_SUFFIX;
use super::steps::existing_cluster_settings;
use super::{LocalMember, MemberIdentity, data_dir};
use rekindle_datadir::{Fence, RealDisk, assemble_learner};
use rekindle_etcd::wal::Record;
use rekindle_ops::runtime::error::Failure;

/// What a learner has added to the WAL that it was given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Contact {
    /// Nothing.
    Waiting,
    /// What the leader has sent.
    Leader,
    /// The entry with which `--force-new-cluster` makes it the only voter.
    Forced,
}

impl LocalMember {
    /// Why etcd cannot be given the settings with which it joins, or may not get them.
    pub(super) fn fixed_settings(&self) -> Option<String> {
        let fence = self.unfinished_replacement().ok().flatten();
        if fence.is_some_and(|id| id.ends_with(FENCE_SUFFIX)) {
            return Some("etcd has ignored the settings of the last attempt".to_owned());
        }
        let own = self.peer_urls.iter().map(|url| format!("{}={url}", self.name));
        let settings = existing_cluster_settings(&Vec::from_iter(own).join(","));
        match self.static_pod() {
            Some(manifest) => {
                let takes = manifest.ensure_takes_flags();
                let applies = takes.and_then(|()| manifest.ensure_patch_applies(&settings));
                applies.err().map(|failure| failure.message)
            }
            None => self.host.settings_barrier(&settings),
        }
    }

    /// Replaces the fence with a directory for the learner `ids`. The directory is never empty in between.
    pub(super) fn open_as_learner(
        &self,
        fence: &Fence<'_>,
        ids: MemberIdentity,
    ) -> Result<(), Failure> {
        assemble_learner(&RealDisk, fence, ids.into())?;
        fence.guess_staged_owner(&RealDisk)?;
        self.chown_staged(fence)?;
        fence.open(&RealDisk)?;
        // An interrupted attempt may have installed its separate WAL directory already.
        Ok(fence.remove_staged(&RealDisk)?)
    }

    /// The IDs in a WAL that etcd has not written to yet.
    pub(crate) fn waiting_learner(&self) -> Option<MemberIdentity> {
        self.identity().filter(|_| self.contact() == Contact::Waiting)
    }

    pub(super) fn contact(&self) -> Contact {
        let first =
            data_dir::find_in_first_segment(&data_dir::wal_directory(&self.paths), |record| {
                match record {
                    // No leader has term 0.
                    Record::Entry(entry) if entry.term.0 == 0 => Some(Contact::Forced),
                    Record::Entry(_) | Record::HardState(_) => Some(Contact::Leader),
                    Record::Metadata(_) | Record::Snapshot(_) => None,
                }
            });
        first.unwrap_or(Contact::Waiting)
    }
}
