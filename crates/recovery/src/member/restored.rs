//! What has become of the data that a recovery moved into place on this host.

use super::LocalMember;
use super::record::Record;
use super::voters::VoterSets;
use crate::plan::recover::Voter;
use rekindle_datadir::{Fence, Fenced, FileSource, RealDisk};
use rekindle_etcd::Backend;
use serde::{Deserialize, Serialize};

/// The facts that a resume or a rollback needs, possibly days after the recovery.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct RestoredData {
    /// The voters according to the data that is in place now.
    pub voters: Vec<Voter>,
    /// Whether the cluster has accepted writes since the recovery. Data that is lost may have had some.
    pub has_writes: bool,
    /// Whether the cluster has had a leader since the recovery. Data that is lost may have had one.
    pub has_served: bool,
    /// Whether the data that the recovery moved aside has been deleted.
    pub lacks_old_data: bool,
    /// The ID of a later recovery that has restored this host again.
    pub later_recovery: Option<String>,
}

impl RestoredData {
    /// Reads a few pages of the database, also while etcd is running.
    pub(super) fn read(local: &LocalMember, fence: &Fence<'_>, id: &str) -> Self {
        let file = FileSource::open(&local.paths.data_dir.join("member/snap/db")).ok();
        let backend = file.and_then(|file| Backend::open(file).ok());
        let facts = backend.as_ref().and_then(|it| it.facts().ok());
        let revision = facts.as_ref().map(|it| it.revision().get());
        // A restored log has one entry for each member.
        let has_applied = facts
            .is_some_and(|it| it.consistent_index.unwrap_or_default().0 > it.members.len() as u64);
        let roster = backend.and_then(|backend| backend.roster().ok());
        let staged = Record::read(fence).summary;
        let has_writes = staged.is_some_and(|staged| revision != Some(staged.revision));
        Self {
            voters: roster.map(|it| VoterSets::from_roster(&it).likely).unwrap_or_default(),
            has_writes,
            has_served: has_writes || has_applied,
            lacks_old_data: matches!(fence.state(&RealDisk), Ok(Fenced::No)),
            later_recovery: later_recovery(fence, id),
        }
    }
}

/// The ID of the last recovery that has restored this member, if that was after the recovery `id`.
fn later_recovery(fence: &Fence<'_>, id: &str) -> Option<String> {
    let records = Record::list(fence);
    let (since, ..) = records.iter().find(|(_, other, _)| other == id)?;
    let later = records.iter().filter(|(time, _, record)| time > since && record.source.is_some());
    later.map(|(time, id, _)| (time, id)).max().map(|(_, id)| id.clone())
}
