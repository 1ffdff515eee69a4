//! Compares this host's files with its last save. The host may have no private key, so it uses a
//! local record instead of the archive's contents.

use crate::runtime::error::Failure;
use crate::runtime::time::{format_time, now};
use rekindle_archive::format::files::HostFilesBackup;
use rekindle_archive::format::header::Moment;
use rekindle_archive::{Archive, ListedObject};
use rekindle_config::static_pod::{current_manifest_path, held_path};
use rekindle_datadir::SnapshotDigest;
use rekindle_os::directory::Directory;
use rekindle_os::fs::{Durability, write_atomic};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// The manifests that administrators move away to stop the control plane.
const CONTROL_PLANE: [&str; 4] =
    ["etcd.yaml", "kube-apiserver.yaml", "kube-controller-manager.yaml", "kube-scheduler.yaml"];

/// The archive object that holds the files, whether new or reused.
pub(super) struct SavedFiles {
    pub name: String,
    pub unchanged_since: Option<String>,
}

#[derive(Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
struct Record {
    digest: String,
    host: String,
    at: i64,
    /// After a key change, the files must be saved again with the new keys.
    fingerprint: String,
    /// The saved manifests of the control plane. Version 0.2 did not record them.
    manifests: Vec<PathBuf>,
}

pub(super) struct LastSave<'a> {
    archive: &'a Archive,
    path: PathBuf,
    /// The record of the last attempt. It is empty if the host has a later backup.
    last: Record,
    /// The backup that this attempt wrote, unless its upload failed.
    object: Option<String>,
}

impl<'a> LastSave<'a> {
    /// Reads the record in `directory`. `previous` is the newest backup of `host`.
    pub(super) fn read(
        directory: &Path,
        archive: &'a Archive,
        host: &str,
        previous: Option<&ListedObject>,
    ) -> Self {
        let path = directory.join(format!("{}.files", archive.id()));
        let bytes = std::fs::read(&path).unwrap_or_default();
        let record: Record = serde_json::from_slice(&bytes).unwrap_or_default();
        let saved_at = previous.and_then(|it| archive.host_files_time(it));
        if record.host != host || saved_at.is_none_or(|at| at.0 > record.at) {
            return Self { archive, path, last: Record::default(), object: None };
        }
        let object = previous.filter(|_| saved_at == Some(Moment(record.at)));
        Self { archive, path, last: record, object: object.map(|it| it.name.clone()) }
    }

    /// A saved manifest that is gone. A new backup would also lack the files that it names, such as
    /// the encryption-at-rest keys, and restores use the newest backup.
    pub(super) fn missing_manifest(&self) -> Option<&PathBuf> {
        self.last
            .manifests
            .iter()
            .find(|it| matches!(current_manifest_path(it).try_exists(), Ok(false)))
    }

    /// Saves `files`, unless the host's newest backup has the same.
    pub(super) fn save_if_changed(&self, files: &HostFilesBackup) -> Result<SavedFiles, Failure> {
        let mut digest = SnapshotDigest::new();
        digest.update(&files.encode());
        let paths = files.entries.iter().map(|entry| Path::new(&entry.path));
        let mut record = Record {
            digest: digest.of_all().to_string(),
            host: files.host.clone(),
            at: now().0,
            fingerprint: self.archive.fingerprint().to_string(),
            manifests: paths.filter_map(control_plane_manifest).collect(),
        };
        let known = &self.last;
        if let Some(name) = &self.object
            && (&known.digest, &known.fingerprint) == (&record.digest, &record.fingerprint)
        {
            record.at = known.at;
            if record != *known {
                self.write(&record)?;
            }
            let unchanged_since = Some(format_time(Moment(known.at)));
            return Ok(SavedFiles { name: name.clone(), unchanged_since });
        }
        // Write the record first: if that keeps failing, every run would upload the files again.
        self.write(&record)?;
        let name = self.archive.add_host_files(files, Moment(record.at))?;
        Ok(SavedFiles { name, unchanged_since: None })
    }

    fn write(&self, record: &Record) -> Result<(), Failure> {
        let failure = |error: std::io::Error| Failure::io("writing", &self.path, &error);
        self.path.parent().map(Directory::create).transpose().map_err(failure)?;
        let bytes = serde_json::to_vec(record).map_err(|error| failure(error.into()))?;
        write_atomic(&self.path, bytes, 0o600, Durability::Cached).map_err(failure)
    }
}

/// Where the kubelet reads `file`, if it is a manifest of the control plane. A recovery may be
/// holding it elsewhere.
fn control_plane_manifest(file: &Path) -> Option<PathBuf> {
    let name = CONTROL_PLANE.into_iter().find(|name| file.ends_with(name))?;
    let manifest = file.parent()?.with_file_name("manifests").join(name);
    (file == manifest || file == held_path(&manifest)).then_some(manifest)
}
