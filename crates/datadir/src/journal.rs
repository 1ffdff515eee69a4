//! The restore journal: a file next to the data directory that records an unfinished restore.

use crate::disk::{Disk, Identity};
use crate::error::{At, Error};
use crate::paths::parent;
use crate::swap::Step;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// The version of the journal's format.
const FORMAT: u32 = 1;

/// The content of a restore journal file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Journal {
    format: u32,
    pub state: State,
    /// The paths that the restore created and may remove: its new directories and the blocker file.
    pub made: Vec<Made>,
}

/// A file or directory that the restore created.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Made {
    pub path: PathBuf,
    pub identity: Identity,
}

/// The phase of a restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum State {
    /// The new directories are being written. Nothing else has been changed.
    Building,
    /// The new directories are complete, and these steps install them.
    Swapping { steps: Vec<Step> },
}

/// The extension of the journal's temporary file while it is written.
const PART: &str = "json.part";

impl Journal {
    pub(crate) fn building(made: Vec<Made>) -> Self {
        Self { format: FORMAT, state: State::Building, made }
    }

    pub(crate) fn swapping(steps: Vec<Step>, made: Vec<Made>) -> Self {
        Self { format: FORMAT, state: State::Swapping { steps }, made }
    }

    pub(crate) fn read(disk: &dyn Disk, path: &Path) -> Result<Option<Self>, Error> {
        let Some(bytes) = disk.read(path).at("reading", path)? else { return Ok(None) };
        let fault = |reason: String| Error::Journal { journal: path.to_owned(), reason };
        let journal: Self =
            serde_json::from_slice(&bytes).map_err(|error| fault(error.to_string()))?;
        if journal.format != FORMAT {
            return Err(fault(format!(
                "unsupported format version {} (expected {FORMAT})",
                journal.format
            )));
        }
        Ok(Some(journal))
    }

    /// Removes the temporary file that a crash during [`Self::write`] may have left.
    pub(crate) fn remove_part(disk: &dyn Disk, path: &Path) -> Result<(), Error> {
        let new = path.with_extension(PART);
        match disk.stat(&new).at("inspecting", &new)? {
            Some(_) => disk.remove_file(&new).at("removing", &new),
            None => Ok(()),
        }
    }

    /// Writes the journal atomically and durably, replacing an earlier one.
    pub(crate) fn write(&self, disk: &dyn Disk, path: &Path) -> Result<(), Error> {
        let new = path.with_extension(PART);
        let bytes = serde_json::to_vec_pretty(self)
            .map_err(|error| Error::Journal { journal: new.clone(), reason: error.to_string() })?;
        Self::remove_part(disk, path)?;
        let mut file = disk.create_files(&[&new], 0o600).at("creating", &new)?;
        file.write_all(&bytes).at("writing", &new)?;
        file.sync().at("syncing", &new)?;
        drop(file);
        disk.rename(&new, path).at("renaming", &new)?;
        sync_parent(disk, path)
    }

    pub(crate) fn remove(disk: &dyn Disk, path: &Path) -> Result<(), Error> {
        if disk.stat(path).at("inspecting", path)?.is_some() {
            disk.remove_file(path).at("removing", path)?;
            sync_parent(disk, path)?;
        }
        Ok(())
    }

    /// Removes what the restore created. A path that now holds a different file is left alone.
    pub(crate) fn remove_made(&self, disk: &dyn Disk) -> Result<(), Error> {
        for made in &self.made {
            match disk.stat(&made.path).at("inspecting", &made.path)? {
                Some(found) if found.identity != made.identity => {}
                Some(found) if found.is_directory => {
                    disk.remove_tree(&made.path).at("removing", &made.path)?;
                }
                Some(_) => disk.remove_file(&made.path).at("removing", &made.path)?,
                None => {}
            }
        }
        Ok(())
    }
}

fn sync_parent(disk: &dyn Disk, path: &Path) -> Result<(), Error> {
    let parent = parent(path);
    disk.sync_directory(&parent).at("syncing", &parent)
}
