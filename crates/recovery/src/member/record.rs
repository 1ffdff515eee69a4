//! What a recovery has done on this host. The record is kept as long as the recovery can be rolled back.

use super::steps::{StagedSummary, remove_marker, write_marker};
use rekindle_datadir::Fence;
use rekindle_ops::runtime::error::Failure;
use rekindle_protocol::exit::Code;
use serde::{Deserialize, Serialize};
use std::fmt::Display;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// The extensions of the files in which release 0.1 stores `was_running`, `chosen`, `summary` and `source`.
const OLD_EXTENSIONS: [&str; 4] = ["ran", "chosen", "proof", "from"];
/// The content of the first of them if etcd was running.
const OLD_WAS_RUNNING: &str = "it ran";

/// The content of [`Fence::record`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Record {
    /// Whether etcd was running when the recovery stopped it. `None` until then.
    pub was_running: Option<bool>,
    /// Whether the member served requests at that time.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub was_serving: bool,
    /// Whether the recovery has begun to stage data beside a running etcd.
    pub has_prepared: bool,
    /// The backup that the user chose, so that a resume from another host does not use other data.
    pub chosen: Option<String>,
    /// The members that the recovery stops, as in etcd's `--initial-cluster`. This host's data may list others.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub participants: Option<String>,
    /// The summary of the staged data, once that is complete.
    pub summary: Option<StagedSummary>,
    /// The label of the staged data's source. It is set only behind the fence, so a record with a source
    /// and no fence means that the data is in place.
    pub source: Option<String>,
}

impl Record {
    /// The record of this fence's operation. It is empty only if there is none.
    pub(super) fn read(fence: &Fence<'_>) -> Result<Self, Failure> {
        if let Some(record) = Self::read_file(&fence.record())? {
            return Ok(record);
        }
        let [ran, chosen, summary, source] = old_paths(fence).map(|path| read_text(&path));
        Ok(Self {
            was_running: ran?.map(|text| text == OLD_WAS_RUNNING),
            was_serving: false,
            has_prepared: false,
            chosen: chosen?,
            participants: None,
            summary: summary?.and_then(|text| serde_json::from_str(&text).ok()),
            source: source?,
        })
    }

    fn read_file(path: &Path) -> Result<Option<Self>, Failure> {
        let parse = |text: String| serde_json::from_str(&text).map_err(|it| unreadable(path, it));
        read_text(path)?.map(parse).transpose()
    }

    /// Changes the record durably. An empty record is removed.
    pub(super) fn update(fence: &Fence<'_>, change: impl FnOnce(&mut Self)) -> Result<(), Failure> {
        let before = Self::read(fence)?;
        let mut record = before.clone();
        change(&mut record);
        let is_empty = record == Self::default();
        // The time of the last change orders the recoveries of a host.
        if record != before {
            let text = serde_json::to_string(&record).unwrap_or_default() + "\n";
            write_marker(&fence.record(), &text)?;
        } else if !is_empty {
            return Ok(());
        }
        old_paths(fence).iter().try_for_each(|path| remove_marker(path))?;
        if is_empty { remove_marker(&fence.record()) } else { Ok(()) }
    }

    /// Whether data may be staged beside a running etcd, which the recovery has not stopped since.
    pub(super) fn is_only_prepared(&self) -> bool {
        self.has_prepared && self.was_running.is_none()
    }

    /// The records of all operations on this member, each with the time of its last change and its ID.
    pub(super) fn list(fence: &Fence<'_>) -> Vec<(SystemTime, String, Result<Self, Failure>)> {
        let prefix = |path: PathBuf, word: &str| {
            Some(path.file_name()?.to_str()?.split_once(word)?.0.to_owned() + word)
        };
        let (new, old) =
            (prefix(fence.record(), ".recovery-"), prefix(fence.staged_data_dir(), "staged-"));
        let entries = fence.exchanged().parent().and_then(|directory| directory.read_dir().ok());
        let read = |entry: std::fs::DirEntry| {
            let name = entry.file_name().into_string().ok()?;
            let id_in = |prefix: &Option<String>, suffix| {
                Some(name.strip_prefix(prefix.as_deref()?)?.strip_suffix(suffix)?.to_owned())
            };
            let (id, record) = match id_in(&new, ".json") {
                Some(id) => (id, Self::read_file(&entry.path()).transpose()?),
                None => {
                    let id = id_in(&old, ".from")?;
                    (id, read_text(&entry.path()).map(|source| Self { source, ..Self::default() }))
                }
            };
            Some((entry.metadata().ok()?.modified().ok()?, id, record))
        };
        entries.into_iter().flatten().flatten().filter_map(read).collect()
    }
}

/// `None` if the file does not exist.
fn read_text(path: &Path) -> Result<Option<String>, Failure> {
    match std::fs::read_to_string(path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(None)
        }
        text => text.map(Some).map_err(|error| unreadable(path, error)),
    }
}

fn unreadable(path: &Path, why: impl Display) -> Failure {
    let message = format!(
        "cannot read the recovery state in {}: {why}. Rekindle cannot tell which steps of the \
         recovery have run on this host",
        path.display()
    );
    Failure::new(Code::BadData, message).remedy(
        "repair the file:\n  - If its permissions are wrong, correct them\n  - If it is corrupt, \
         replace it with the same file from another member's host",
    )
}

fn old_paths(fence: &Fence<'_>) -> [PathBuf; 4] {
    OLD_EXTENSIONS.map(|extension| fence.staged_data_dir().with_added_extension(extension))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_datadir::Place;

    #[test]
    fn the_files_of_the_first_release_are_read_and_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let place = Place::new(&directory.path().join("etcd"), None, &[]);
        let fence = Fence::new(&place, "r1").unwrap();
        let summary = r#"{"revision":7,"compactRevision":-1,"hash":9,"kinds":{}}"#;
        for (extension, text) in [("ran", "it ran"), ("proof", summary), ("from", "a.db")] {
            let name = format!("etcd.staged-r1.{extension}");
            std::fs::write(directory.path().join(name), text).unwrap();
        }
        let names = || {
            let entries = directory.path().read_dir().unwrap();
            Vec::from_iter(entries.map(|entry| entry.unwrap().file_name()))
        };
        let old = Record::read(&fence).unwrap();
        assert_eq!((old.was_running, old.source.as_deref()), (Some(true), Some("a.db")));
        assert_eq!(old.summary.as_ref().unwrap().revision, 7);
        assert_eq!(Record::list(&fence)[0].1, "r1");

        Record::update(&fence, |record| record.source = None).unwrap();
        assert_eq!(names(), ["etcd.recovery-r1.json"]);
        assert_eq!(Record::read(&fence).unwrap(), Record { source: None, ..old });
        assert_eq!(Record::list(&fence)[0].1, "r1");

        Record::update(&fence, |record| *record = Record::default()).unwrap();
        assert!(names().is_empty());
    }
}
