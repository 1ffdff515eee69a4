//! Finds and removes the temporary files that a killed process leaves in a directory store.
//!
//! Listings never include these files.

use super::directory::is_temporary;
use super::{Store, StoreError, StoreErrorKind};
use crate::names;
use std::fs::FileType;
use std::io;
use std::path::Path;
use std::time::SystemTime;

type ObjectPath = object_store::path::Path;

impl Store {
    /// Lists the temporary files of an archive that were last modified before `before`. Only a
    /// directory store has any.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    pub(crate) fn list_staged(&self, before: SystemTime) -> Result<Vec<String>, StoreError> {
        let Some(root) = &self.inner.root else { return Ok(Vec::new()) };
        let is_wanted = |name: &ObjectPath, kind: FileType| {
            if kind.is_dir() {
                names::is_archive_folder(name.as_ref())
            } else {
                kind.is_file() && is_staged(name)
            }
        };
        let mut found = Vec::new();
        let mut folders = vec![ObjectPath::default()];
        while let Some(folder) = folders.pop() {
            let entries = root.backend.read_folder(&folder, is_wanted);
            let entries = entries.map_err(|error| io_error("listing", root.path(), &error))?;
            folders.extend(entries.folders);
            for (name, metadata) in entries.files {
                if metadata.modified().is_ok_and(|modified| modified < before) {
                    found.push(name.to_string());
                }
            }
        }
        Ok(found)
    }
}

/// Whether `name` is an archive object's name followed by `#` and a number.
fn is_staged(name: &ObjectPath) -> bool {
    let ends = [".pack", ".seg", ".base", ".witness", ".files", ".json", ".age"];
    let object = name.as_ref().rsplit_once('#').map_or("", |(object, _)| object);
    is_temporary(name) && ends.iter().any(|end| object.ends_with(end))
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
            assert!(is_staged(&ObjectPath::parse(name).unwrap()), "{name}");
        }
        for name in ["a.pack", "#1", "notes#1", "a.pack#", "a.pack#1x", "a#1.pack"] {
            assert!(!is_staged(&ObjectPath::parse(name).unwrap()), "{name}");
        }
    }
}
