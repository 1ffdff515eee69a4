//! Edits files temporarily. A record that is written first lets a later run restore them.

use super::{HostError, io_error};
use rekindle_os::directory::Owner;
use rekindle_os::fs::{Durability, write_atomic_as};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};

#[derive(Serialize, Deserialize)]
struct Edit {
    path: PathBuf,
    original: String,
    edited: String,
}

/// Gives each file its new text. The edits of an earlier call must have been restored.
pub(super) fn apply(record: &Path, files: &BTreeMap<PathBuf, String>) -> Result<(), HostError> {
    let mut edits = Vec::new();
    for (path, edited) in files {
        let original = std::fs::read_to_string(path).map_err(io_error("reading", path))?;
        edits.push(Edit { path: path.clone(), original, edited: edited.clone() });
    }
    let json = serde_json::to_vec(&edits).map_err(std::io::Error::from);
    // The files may hold secrets.
    json.and_then(|json| write_atomic_as(Owner::Creator, record, &json, 0o600, Durability::Synced))
        .map_err(io_error("writing", record))?;
    edits.iter().try_for_each(|edit| replace(&edit.path, &edit.edited))
}

/// Restores the original texts. A file that someone has changed since keeps that change.
pub(super) fn restore(record: &Path) -> Result<(), HostError> {
    let json = match std::fs::read(record) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        json => json.map_err(io_error("reading", record))?,
    };
    let edits: Vec<Edit> =
        serde_json::from_slice(&json).map_err(|error| io_error("reading", record)(error.into()))?;
    for Edit { path, original, edited } in edits {
        if std::fs::read_to_string(&path).is_ok_and(|text| text == edited) {
            replace(&path, &original)?;
        } else {
            tracing::debug!("not restoring {}: it has changed since the edit", path.display());
        }
    }
    std::fs::remove_file(record).map_err(io_error("removing", record))
}

/// Replaces a file atomically, and keeps its owner, its mode and the links that lead to it.
fn replace(path: &Path, text: &str) -> Result<(), HostError> {
    let write = || {
        let path = path.canonicalize()?;
        let old = path.metadata()?;
        let mut file = tempfile::NamedTempFile::new_in(path.parent().unwrap_or(&path))?;
        file.write_all(text.as_bytes())?;
        fchown(file.as_file(), Some(old.uid()), Some(old.gid()))?;
        file.as_file().set_permissions(old.permissions())?;
        file.as_file().sync_all()?;
        file.persist(&path)?;
        Ok(())
    };
    write().map_err(io_error("writing", path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::{PermissionsExt, symlink};

    #[test]
    fn edits_are_restored_unless_the_file_has_changed() {
        let directory = tempfile::tempdir().unwrap();
        let [record, file, link] = ["record", "file", "link"].map(|it| directory.path().join(it));
        fs::write(&file, "old").unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o750)).unwrap();
        symlink(&file, &link).unwrap();
        for (change, want) in [(None, "old"), (Some("fixed"), "fixed")] {
            apply(&record, &[(link.clone(), "new".to_owned())].into()).unwrap();
            assert_eq!(fs::read_to_string(&file).unwrap(), "new");
            change.inspect(|text| fs::write(&file, text).unwrap());
            restore(&record).unwrap();
            restore(&record).unwrap();
            assert_eq!(fs::read_to_string(&link).unwrap(), want);
            assert_eq!(file.metadata().unwrap().mode() & 0o777, 0o750);
        }
    }
}
