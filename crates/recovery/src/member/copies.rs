//! Restored data that etcd does not use, and that may be the last copy of its source.
//!
//! Invariant: complete staged data has an [`ORIGIN_FILE`], and is deleted only by [`discard`]. The caller of that
//! function has just read the source.

use super::data_dir::member_directory;
use super::history::{HistoryReply, HistoryRequest};
use super::record::Record;
use super::steps::{remove_marker, write_marker};
use super::voters::VoterSets;
use crate::plan::recover::Voter;
use rekindle_archive::points::MemberEvidence;
use rekindle_datadir::{Fence, FileSource, ORIGIN_FILE, Place, RealDisk, fence_at};
use rekindle_etcd::{Backend, HashRequest};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::options::{ReadKeyOptions, StorageOptions};
use rekindle_ops::source::{AuthPolicy, Source, SourceOptions};
use rekindle_protocol::exit::Code;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// The source of restored data. Hosts exchange and store it as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Origin {
    /// The source's name for people.
    pub label: String,
    /// The source's own revision, without the bump of the restore.
    pub revision: i64,
    /// The name of the member, if the source is its intact data.
    pub member: Option<String>,
    /// The argument that selects the source, if that is a backup.
    pub location: Option<String>,
    /// What the source shows about its cluster. A snapshot shows nothing.
    pub evidence: Option<MemberEvidence>,
}

impl Origin {
    /// The origin of data that is restored from the backup at `location`.
    pub(crate) fn of_backup(location: &str, revision: i64) -> Self {
        let label = location.to_owned();
        Self { location: Some(label.clone()), label, revision, ..Self::default() }
    }

    /// The ID of the source's cluster, if that is known.
    pub(crate) fn cluster(&self) -> Option<u64> {
        self.evidence.as_ref().map(|evidence| evidence.cluster).filter(|id| *id != 0)
    }

    /// Whether the source is a backup that still has its revision, and of which everything can be read.
    pub(crate) fn is_readable_backup(
        &self,
        context: &Context,
        store: &StorageOptions,
        keys: &ReadKeyOptions,
        spool: Option<&Path>,
    ) -> bool {
        let Some(location) = &self.location else { return false };
        let access =
            SourceOptions { store, spool, keys, point: None, auth_policy: AuthPolicy::Unchecked };
        let read = || {
            let source = Source::open_any(context, Path::new(location), None, &access)?;
            source.read_through()?;
            source.last_revision()
        };
        read().is_ok_and(|revision| revision == self.revision)
    }
}

/// How restored data came to be unused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum CopyState {
    /// It has not been moved into place yet.
    Staged,
    /// Its recovery was rolled back, or has staged other data.
    Kept,
    /// It was in place, and was rolled back before it got a write.
    Undone,
}

/// A complete copy of a source, in a host's report.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RestoredCopy {
    pub path: PathBuf,
    /// The ID of the recovery that has staged the copy.
    pub id: String,
    pub state: CopyState,
    pub origin: Origin,
    /// The members of that recovery.
    pub voters: Vec<Voter>,
}

/// The content of [`ORIGIN_FILE`].
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct OriginFile {
    /// The ID of the recovery.
    pub id: String,
    pub origin: Origin,
    /// The revision of the restored data, after its bump.
    pub revision: i64,
    /// The HashKV of the restored data.
    pub hash: u32,
}

impl OriginFile {
    /// Marks the staged data of `fence` as complete.
    pub(crate) fn write(&self, fence: &Fence<'_>) -> Result<(), Failure> {
        let text = serde_json::to_string(self).unwrap_or_default() + "\n";
        write_marker(&origin_path(&fence.staged_data_dir()), &text)
    }
}

/// A directory that has an [`OriginFile`].
pub(crate) struct Marked {
    pub path: PathBuf,
    pub state: CopyState,
    pub file: OriginFile,
    marked_at: SystemTime,
}

fn origin_path(directory: &Path) -> PathBuf {
    member_directory(directory).join(ORIGIN_FILE)
}

/// The marked directories beside the data directory and inside it, sorted by path.
pub(crate) fn find(place: &Place) -> Vec<Marked> {
    let data_dir = &place.data_dir;
    let beside = format!("{}.", data_dir.file_name().unwrap_or_default().to_string_lossy());
    let read = |path: PathBuf| {
        let name = path.file_name()?.to_str()?;
        let suffix = if path.starts_with(data_dir) {
            name.trim_start_matches("member.")
        } else {
            name.strip_prefix(&beside)?
        };
        let state = match suffix.split_once('-')?.0 {
            "staged" => CopyState::Staged,
            "kept" => CopyState::Kept,
            "undone" => CopyState::Undone,
            _ => return None,
        };
        let marker = origin_path(&path);
        let file = serde_json::from_slice(&std::fs::read(&marker).ok()?).ok()?;
        Some(Marked { path, state, file, marked_at: marker.metadata().ok()?.modified().ok()? })
    };
    let listings = data_dir.ancestors().take(2).filter_map(|directory| directory.read_dir().ok());
    let mut found: Vec<_> =
        listings.flatten().flatten().filter_map(|entry| read(entry.path())).collect();
    found.sort_by(|one, other| one.path.cmp(&other.path));
    found
}

/// The copies that the recovery `id` may use. A copy is outdated once a later recovery has put other data in place.
pub(super) fn list(place: &Place, id: &str) -> Result<Vec<RestoredCopy>, Failure> {
    let holder = fence_at(&RealDisk, place)?;
    let records = Record::list(&Fence::locate(&RealDisk, place, id)?);
    let activated = records.iter().filter(|(_, other, record)| {
        holder.as_ref() != Some(other) && record.as_ref().is_ok_and(|it| it.source.is_some())
    });
    let last_activation = activated.map(|(time, ..)| *time).max();
    let describe = |marked: Marked| {
        let is_foreign = marked.file.id != id && holder.as_ref() == Some(&marked.file.id);
        if is_foreign || Some(marked.marked_at) <= last_activation {
            return None;
        }
        let backend = FileSource::open(&marked.database()).ok();
        let backend = backend.and_then(|file| Backend::open(file).ok());
        let facts = backend.as_ref().and_then(|backend| backend.facts().ok());
        let is_unchanged = facts.is_some_and(|it| it.revision().get() == marked.file.revision);
        if marked.state == CopyState::Undone && !is_unchanged {
            return None;
        }
        let roster = backend.and_then(|backend| backend.roster().ok());
        let voters = roster.map(|it| VoterSets::from_roster(&it).likely).unwrap_or_default();
        let Marked { path, state, file: OriginFile { id, origin, .. }, .. } = marked;
        Some(RestoredCopy { path, id, state, origin, voters })
    };
    Ok(find(place).into_iter().filter_map(describe).collect())
}

impl Marked {
    /// The copy in the directory `path`.
    pub(super) fn at(place: &Place, path: &Path) -> Result<Self, Failure> {
        find(place).into_iter().find(|marked| marked.path == path).ok_or_else(|| {
            let message = format!("{} is not a kept copy of this member's data", path.display());
            Failure::new(Code::NotFound, message)
        })
    }

    /// The copy's database. A restored WAL has no writes.
    pub(super) fn database(&self) -> PathBuf {
        member_directory(&self.path).join("snap/db")
    }

    /// Fails unless the database still has the data that was restored.
    pub(super) fn verify(&self) -> Result<(), Failure> {
        let source = Source::open(&self.database(), None)?.with_read_ahead();
        let found = source.hash_kv(&HashRequest::default())?;
        if (found.revision.get(), found.hash) == (self.file.revision, self.file.hash) {
            return Ok(());
        }
        let message = format!("HashKV mismatch: {} is corrupt", self.path.display());
        Err(Failure::new(Code::BadData, message))
    }

    /// Answers for the copy's source. Only a verified copy has a revision.
    pub(super) fn answer(&self, request: HistoryRequest) -> Result<HistoryReply, Failure> {
        if request != HistoryRequest::Revision {
            return request.answer(&Source::open(&self.database(), None)?);
        }
        self.verify()?;
        Ok(HistoryReply { revision: self.file.origin.revision, ..HistoryReply::default() })
    }
}

/// Ends the protection of a copy whose source can be read. A kept copy is deleted. Staged data is left to its
/// recovery, and data that has been in place is never deleted.
pub(crate) fn discard(copy: &Marked) -> Result<(), Failure> {
    remove_marker(&origin_path(&copy.path))?;
    if copy.state != CopyState::Kept {
        return Ok(());
    }
    std::fs::remove_dir_all(&copy.path).map_err(|error| Failure::io("removing", &copy.path, &error))
}
