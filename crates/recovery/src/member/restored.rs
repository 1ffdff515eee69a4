//! What has become of the data that a recovery moved into place on this host.

use super::LocalMember;
use super::steps::{StagedSummary, source_label_path, summary_path};
use super::voters::VoterSets;
use crate::plan::recover::Voter;
use rekindle_datadir::{Fence, Fenced, FileSource, RealDisk};
use rekindle_etcd::Backend;
use serde::{Deserialize, Serialize};
use std::path::Path;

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
    pub(super) fn read(local: &LocalMember, fence: &Fence<'_>) -> Self {
        let file = FileSource::open(&local.paths.data_dir.join("member/snap/db")).ok();
        let backend = file.and_then(|file| Backend::open(file).ok());
        let facts = backend.as_ref().and_then(|it| it.facts().ok());
        let revision = facts.as_ref().map(|it| it.revision().get());
        // A restored log has one entry for each member.
        let has_applied = facts
            .is_some_and(|it| it.consistent_index.unwrap_or_default().0 > it.members.len() as u64);
        let roster = backend.and_then(|backend| backend.roster().ok());
        let summary = std::fs::read(summary_path(fence)).ok();
        let staged = summary.and_then(|text| serde_json::from_slice::<StagedSummary>(&text).ok());
        let has_writes = staged.is_some_and(|staged| revision != Some(staged.revision));
        Self {
            voters: roster.map(|it| VoterSets::from_roster(&it).likely).unwrap_or_default(),
            has_writes,
            has_served: has_writes || has_applied,
            lacks_old_data: matches!(fence.state(&RealDisk), Ok(Fenced::No)),
            later_recovery: later_recovery(&source_label_path(fence)),
        }
    }
}

/// The ID in the name of the newest source label beside `own`, if that is another one.
fn later_recovery(own: &Path) -> Option<String> {
    let (prefix, _) = own.file_name()?.to_str()?.rsplit_once("staged-")?;
    let since = own.metadata().ok()?.modified().ok()?;
    let labels = own.parent()?.read_dir().ok()?.flatten().filter_map(|entry| {
        let name = entry.file_name().into_string().ok()?;
        let id = name.strip_prefix(prefix)?.strip_prefix("staged-")?.strip_suffix(".from")?;
        Some((entry.metadata().ok()?.modified().ok()?, id.to_owned()))
    });
    labels.filter(|(written, _)| *written > since).max().map(|(_, id)| id)
}
