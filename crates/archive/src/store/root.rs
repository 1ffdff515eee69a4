//! Detects that a store's directory was removed, replaced or unmounted. Unmounting leaves an empty
//! directory on the parent disk, and backups must not be written there.

use super::directory::DirectoryStore;
use super::{StoreError, StoreErrorKind, StoreInner};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

/// A store's root directory, with the identity that it had when the store was opened.
#[derive(Clone, Debug)]
pub(super) struct RootDir {
    path: Arc<Path>,
    identity: Option<DirIdentity>,
    pub backend: DirectoryStore,
}

/// The device and inode numbers of a directory, as reported by stat(2).
type DirIdentity = (u64, u64);

impl RootDir {
    pub(super) fn new(path: &Path, backend: DirectoryStore) -> Self {
        Self { path: path.into(), identity: dir_identity(path), backend }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }
}

fn dir_identity(path: &Path) -> Option<DirIdentity> {
    path.metadata().ok().map(|found| (found.dev(), found.ino()))
}

impl StoreInner {
    /// Fails if the root directory is no longer the one that was opened. Otherwise a write would
    /// recreate it, and a listing would show unrelated content.
    pub(super) fn check_root(&self, operation: &'static str, name: &str) -> Result<(), StoreError> {
        let Some(RootDir { path, identity: known, .. }) = &self.root else { return Ok(()) };
        let found = dir_identity(path);
        if found.is_some() && found == *known {
            return Ok(());
        }
        let is = if found.is_none() {
            "no longer exists"
        } else {
            "was unmounted or replaced after it was opened"
        };
        Err(StoreError {
            doing: operation,
            object: self.full_name(name),
            kind: StoreErrorKind::Unmounted,
            cause: format!("{} {is}", path.display()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Store, StoreErrorKind};
    use std::fs;

    #[test]
    fn creates_nothing_after_root_is_removed() {
        let directory = tempfile::tempdir().unwrap();
        let (here, away) = (directory.path().join("here"), directory.path().join("away"));
        fs::create_dir(&here).unwrap();
        let store = Store::directory(&here).unwrap();
        store.create("a/1", b"x".to_vec()).unwrap();
        let check = |want: &str| {
            let faults = [
                store.create("b/1", b"x".to_vec()).unwrap_err(),
                store.replace("b/1", b"x".to_vec().into()).unwrap_err(),
                store.list("a").unwrap_err(),
                store.is_empty().unwrap_err(),
            ];
            for error in faults {
                assert_eq!(error.kind, StoreErrorKind::Unmounted, "{error}");
                assert!(error.cause.ends_with(want), "{error}");
            }
        };
        // Simulate unmounting the file system, then mounting a different one.
        fs::rename(&here, &away).unwrap();
        check("no longer exists");
        assert!(!here.exists());
        fs::create_dir(&here).unwrap();
        check("was unmounted or replaced after it was opened");
        assert_eq!(fs::read_dir(&here).unwrap().count(), 0);
        fs::remove_dir(&here).unwrap();
        fs::rename(&away, &here).unwrap();
        store.create("b/1", b"x".to_vec()).unwrap();
        assert_eq!(store.list("a").unwrap().len(), 1);
    }
}
