//! Restore notes. A restore does not write to an archive, so it leaves a note in the host's spool.
//! The first backup from that host turns the note into a history record.

use crate::catalog::Archive;
use crate::catalog::history_record::{HistoryEvent, HistoryPoint, HistoryRecord};
use crate::error::Error;
use crate::format::ObjectFacts;
use crate::format::header::Moment;
use crate::json::{self, FORMAT_VERSION, from_json, to_json};
use crate::plan::entry::BaseEntry;
use rekindle_etcd::{ClusterId, Revision};
use rekindle_os::directory::Directory;
use rekindle_os::fs::{Durability, read_small, write_atomic};
use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

const EXTENSION: &str = "restored";
/// The age at which a note is deleted by the next restore.
const MAX_AGE: Duration = Duration::from_hours(30 * 24);

/// How a cluster was restored on this host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreNote {
    /// The restored cluster.
    #[serde(with = "json::cluster_id")]
    pub cluster: ClusterId,
    /// The time of the restore.
    #[serde(with = "json::time")]
    pub time: Moment,
    /// The revision at which the cluster starts.
    #[serde(with = "json::revision")]
    pub revision: Revision,
    /// The ID of the source's archive, and the restore point in it.
    pub source: Option<(String, HistoryPoint)>,
    /// If the cluster is a copy, the member IDs of its original.
    pub copy_of: Option<Vec<u64>>,
}

/// The contents of `<cluster id>.restored`.
#[derive(Serialize, Deserialize)]
struct NoteFile {
    format: u16,
    #[serde(flatten)]
    note: RestoreNote,
}

fn path(spool: &Path, cluster: ClusterId) -> PathBuf {
    spool.join(format!("{cluster}.{EXTENSION}"))
}

impl RestoreNote {
    /// Stores the note in a spool, and deletes the old notes there.
    ///
    /// # Errors
    /// Any file system error.
    pub fn write(&self, spool: &Path) -> io::Result<()> {
        let directory = Directory::create(spool)?;
        for entry in std::fs::read_dir(spool)?.flatten() {
            let age = entry.metadata().and_then(|it| it.modified()).map(|at| at.elapsed());
            let is_note = entry.path().extension().is_some_and(|found| found == EXTENSION);
            if is_note && matches!(age, Ok(Ok(age)) if age > MAX_AGE) {
                directory.remove_file(&entry.file_name())?;
            }
        }
        let file = NoteFile { format: FORMAT_VERSION, note: self.clone() };
        write_atomic(&path(spool, self.cluster), to_json(&file), 0o600, Durability::Synced)
    }

    /// The newest valid note about a cluster in these spools.
    pub fn find(spools: &[PathBuf], cluster: ClusterId) -> Option<Self> {
        let read = |spool: &PathBuf| {
            from_json::<NoteFile>("", &read_small(path(spool, cluster)).ok()?).ok()
        };
        spools.iter().filter_map(read).map(|file| file.note).max_by_key(|note| note.time)
    }

    /// Whether the cluster is a copy, and `bases` has backups of its original.
    fn has_original_in(&self, archive: &Archive, bases: &[BaseEntry]) -> bool {
        self.copy_of.as_ref().is_some_and(|members| {
            self.source_in(archive).is_some()
                || bases.iter().any(|base| members.contains(&base.header.facts.member.0))
        })
    }

    fn source_in(&self, archive: &Archive) -> Option<HistoryPoint> {
        let source = self.source.as_ref().filter(|(id, _)| *id == archive.id().to_string());
        source.map(|(_, point)| *point)
    }
}

impl Archive {
    /// Records where the history of a new base backup began, if a note in `spools` tells and no
    /// record does yet. The record gives nothing up.
    ///
    /// # Errors
    /// [`Error::Store`]; [`Error::NoSigningKey`].
    pub fn record_origin(&self, spools: &[PathBuf], base: &ObjectFacts) -> Result<(), Error> {
        // An etcd that started empty may have the ID that the restore gave its cluster.
        let note = RestoreNote::find(spools, base.cluster).filter(|it| it.revision <= base.last);
        let Some(note) = note else { return Ok(()) };
        // A repeated offline restore creates the same cluster ID again.
        let is_known = |record: &HistoryRecord| {
            record.cluster == note.cluster
                && (record.first_timeline.is_none() || record.time >= note.time)
        };
        if self.history_records()?.valid.iter().any(is_known) {
            return Ok(());
        }
        let is_copy = note.has_original_in(self, &self.list()?.bases);
        self.add_history_record(&HistoryRecord {
            event: if is_copy { HistoryEvent::Copy } else { HistoryEvent::Origin },
            cluster: note.cluster,
            time: note.time,
            operation: String::new(),
            continues_from: note.source_in(self),
            first_timeline: Some(base.timeline),
            given_up: Vec::new(),
        })
    }
}
