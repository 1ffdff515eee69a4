//! Reads password, token, certificate and key files again when they change.
//!
//! A change is found by comparing the contents whenever a value is used. That needs no signal and no thread, and works
//! however the file is replaced: in place, by a rename, or through a symbolic link as in a Kubernetes volume.

use crate::fs::{read_small, read_small_text};
use parking_lot::Mutex;
use std::fmt::Display;
use std::hash::{BuildHasher, RandomState};
use std::path::{Path, PathBuf};

/// Detects changes to the contents of small files.
#[derive(Debug)]
pub struct FileWatch {
    paths: Vec<PathBuf>,
    hasher: RandomState,
    /// The hash of the contents at the last check.
    seen: Mutex<u64>,
}

impl FileWatch {
    /// Starts with the present contents of the files, which need not exist.
    pub fn new(paths: impl IntoIterator<Item = PathBuf>) -> Self {
        let paths = paths.into_iter().collect();
        let watch = Self { paths, hasher: RandomState::new(), seen: Mutex::default() };
        watch.take_change();
        watch
    }

    /// Whether a file has changed since the last call.
    pub fn take_change(&self) -> bool {
        // A pipe is not read, because that would consume its contents.
        let read = |path: &PathBuf| path.is_file().then(|| read_small(path).ok());
        let mut seen = self.seen.lock();
        let current = self.hasher.hash_one(self.paths.iter().map(read).collect::<Vec<_>>());
        std::mem::replace(&mut *seen, current) != current
    }
}

/// A value that is built from files, and built again when they change.
///
/// Files that belong together cannot be replaced at the same instant. While they are unusable, for example because a
/// certificate has arrived before its key, the previous value stays in use.
pub struct Reloading<T> {
    files: FileWatch,
    state: Mutex<State<T>>,
}

struct State<T> {
    /// The last value that was loaded successfully.
    value: Option<T>,
    /// Whether `value` was loaded from the present contents of the files.
    is_current: bool,
}

impl<T: Clone> Reloading<T> {
    /// A value that depends on these files. The first [`Self::get`] loads it.
    pub fn new(paths: impl IntoIterator<Item = PathBuf>) -> Self {
        let state = Mutex::new(State { value: None, is_current: false });
        Self { files: FileWatch::new(paths), state }
    }

    /// Sets the value that the caller has loaded from the files since [`Self::new`].
    #[must_use]
    pub fn starting_with(self, value: T) -> Self {
        Self { state: Mutex::new(State { value: Some(value), is_current: true }), ..self }
    }

    /// Returns the value, after calling `load` if a file has changed. A failed reload is logged once.
    ///
    /// # Errors
    /// The error of `load`, if no call has succeeded yet.
    pub fn get<E: Display>(&self, load: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
        let mut state = self.state.lock();
        let has_changed = self.files.take_change();
        state.is_current &= !has_changed;
        if let Some(value) = state.value.as_ref().filter(|_| state.is_current) {
            return Ok(value.clone());
        }
        match (load(), state.value.clone()) {
            (Ok(value), _) => {
                *state = State { value: Some(value.clone()), is_current: true };
                Ok(value)
            }
            (Err(error), Some(previous)) => {
                if has_changed {
                    tracing::warn!("cannot reload credentials; using the previous ones: {error}");
                }
                Ok(previous)
            }
            (Err(error), None) => Err(error),
        }
    }
}

/// Reads a secret from the first line of a file. A byte order mark is ignored.
///
/// # Errors
/// The file is unreadable or empty. The message never contains the secret.
pub fn read_secret_line(path: &Path) -> Result<String, String> {
    let shown = path.display();
    let text = read_small_text(path).map_err(|error| format!("reading {shown}: {error}"))?;
    match text.lines().next() {
        Some(line) if !line.is_empty() => Ok(line.to_owned()),
        _ => Err(format!("secret file {shown} is empty: write the value on its first line")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::symlink;

    #[test]
    fn a_kubernetes_volume_update_is_a_change() {
        let volume = tempfile::tempdir().unwrap();
        let path = |name: &str| volume.path().join(name);
        let publish = |version: &str, token: &str| {
            fs::create_dir(path(version)).unwrap();
            fs::write(path(version).join("token"), token).unwrap();
            symlink(version, path("..data_tmp")).unwrap();
            fs::rename(path("..data_tmp"), path("..data")).unwrap();
        };
        publish("..1", "one");
        symlink("..data/token", path("token")).unwrap();
        let watch = FileWatch::new([path("token")]);
        publish("..2", "one");
        assert!(!watch.take_change());
        publish("..3", "two");
        assert!(watch.take_change());
        assert!(!watch.take_change());
    }

    #[test]
    fn the_previous_value_is_used_while_the_file_is_unusable() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("password");
        let password = Reloading::new([path.clone()]);
        let get = || password.get(|| read_secret_line(&path));
        assert!(get().is_err());
        for (written, expected) in [("one", "one"), ("", "one"), ("two\n", "two")] {
            fs::write(&path, written).unwrap();
            assert_eq!(get().as_deref(), Ok(expected));
        }
        let unchanged = password.get(|| Ok::<_, String>("loaded again".to_owned()));
        assert_eq!(unchanged.as_deref(), Ok("two"));
    }
}
