//! Finds and removes the temporary files that a killed process leaves in a directory store.
//!
//! `object_store` writes each object to `NAME#NUMBER` and then gives the file its final name. Its
//! listings never include these temporary files.

use super::{Store, StoreError, StoreErrorKind};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

impl Store {
    /// Lists the temporary files that were last modified before `before`. Only a directory store
    /// has any.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    pub(crate) fn list_staged(&self, before: SystemTime) -> Result<Vec<PathBuf>, StoreError> {
        let Some(root) = &self.inner.root else { return Ok(Vec::new()) };
        let (mut found, mut folders) = (Vec::new(), vec![root.path().to_owned()]);
        while let Some(folder) = folders.pop() {
            let looked = scan_folder(&folder, before, &mut folders, &mut found);
            // Another process may remove a folder concurrently.
            match looked {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(io_error("listing", &folder, &error));
                }
                _ => {}
            }
        }
        Ok(found)
    }

    /// Removes a file that [`Self::list_staged`] returned. Succeeds if the file no longer exists.
    ///
    /// # Errors
    /// [`StoreError`] if the file cannot be removed.
    pub(crate) fn remove_staged(&self, path: &Path) -> Result<(), StoreError> {
        match fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(io_error("removing", path, &error))
            }
            _ => Ok(()),
        }
    }
}

fn scan_folder(
    folder: &Path,
    before: SystemTime,
    folders: &mut Vec<PathBuf>,
    found: &mut Vec<PathBuf>,
) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let kind = entry.file_type()?;
        if kind.is_dir() {
            folders.push(entry.path());
        } else if kind.is_file()
            && is_staged(&entry.file_name().to_string_lossy())
            && entry.metadata()?.modified()? < before
        {
            found.push(entry.path());
        }
    }
    Ok(())
}

/// Whether `name` is an archive object's name followed by `#` and a number.
fn is_staged(name: &str) -> bool {
    let ends = [".pack", ".seg", ".base", ".witness", ".files", ".json", ".age"];
    name.rsplit_once('#').is_some_and(|(object, number)| {
        ends.iter().any(|end| object.ends_with(end))
            && !number.is_empty()
            && number.bytes().all(|digit| digit.is_ascii_digit())
    })
}

pub(super) fn io_error(operation: &'static str, path: &Path, error: &io::Error) -> StoreError {
    let kind = match error.kind() {
        io::ErrorKind::PermissionDenied => StoreErrorKind::Denied,
        _ => StoreErrorKind::Other,
    };
    let (object, cause) = (path.display().to_string(), error.to_string());
    StoreError { doing: operation, object, kind, cause }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_only_staged_archive_objects() {
        for name in ["a.pack#1", "0-1-2.seg#12", "archive.json#3"] {
            assert!(is_staged(name), "{name}");
        }
        for name in ["a.pack", "#1", "notes#1", "a.pack#", "a.pack#1x", "a#1.pack"] {
            assert!(!is_staged(name), "{name}");
        }
    }
}
