//! Removes empty folders from a directory store. Object storage has no real folders, only name
//! prefixes.
//!
//! Invariant: neither a non-empty folder nor the store's root directory is ever removed.

use super::{Store, StoreError};
use std::fs;
use std::io;
use std::path::Path;

impl Store {
    /// Removes the empty subfolders of `folder` whose names match `predicate`, including nested
    /// empty folders. No other process may be about to create objects in them.
    ///
    /// # Errors
    /// Fails if `folder` cannot be read.
    pub fn remove_empty_folders(
        &self,
        folder: &str,
        predicate: impl Fn(&str) -> bool,
    ) -> Result<(), StoreError> {
        let Some(root) = &self.inner.root else { return Ok(()) };
        self.inner.check_root("removing empty directories in", folder)?;
        let path = root.path().join(folder);
        let removed = folders_in(&path).map(|found| {
            let name = |it: &fs::DirEntry| it.file_name().to_str().is_some_and(&predicate);
            found.iter().filter(|it| name(it)).for_each(|it| remove_empty(&it.path()));
        });
        match removed {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(|error| {
                super::staged::io_error("removing empty directories in", &path, &error)
            }),
        }
    }
}

/// Lists the subdirectories of `path`, excluding symbolic links.
fn folders_in(path: &Path) -> io::Result<Vec<fs::DirEntry>> {
    let entries = fs::read_dir(path)?.collect::<io::Result<Vec<_>>>()?;
    Ok(entries.into_iter().filter(|it| it.file_type().is_ok_and(|kind| kind.is_dir())).collect())
}

/// Removes a tree of empty directories. Failures are ignored, because a leftover directory is
/// harmless.
fn remove_empty(path: &Path) {
    folders_in(path).unwrap_or_default().iter().for_each(|inner| remove_empty(&inner.path()));
    let _ = fs::remove_dir(path);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_root_and_non_empty_folders() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let store = Store::directory(directory.path()).unwrap();
        for name in ["a/1/x", "a/1/y", "a/2", "a/other", "b/1"] {
            fs::create_dir_all(path(name)).unwrap();
        }
        fs::write(path("a/1/y/file"), "").unwrap();
        std::os::unix::fs::symlink(path("b"), path("a/3")).unwrap();
        store.remove_empty_folders("a", |name| name.len() == 1).unwrap();
        let exists = |name: &str| path(name).symlink_metadata().is_ok();
        for (name, want) in [
            ("a/1/x", false),
            ("a/1/y/file", true),
            ("a/2", false),
            ("a/3", true),
            ("a/other", true),
            ("b/1", true),
        ] {
            assert_eq!(exists(name), want, "{name}");
        }
        store.remove_empty_folders("b", |_| true).unwrap();
        assert!(exists("b") && !exists("b/1"));
        store.remove_empty_folders("nothing", |_| true).unwrap();
        Store::memory().unwrap().remove_empty_folders("a", |_| true).unwrap();
    }
}
