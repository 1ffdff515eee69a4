//! Creates files atomically, and never replaces one.

use crate::runtime::error::Failure;
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

/// Mode of a file that contains a secret.
pub(super) const PRIVATE_MODE: u32 = 0o600;
/// Mode of any other file. The service runs as another user than `init`.
pub(super) const PUBLIC_MODE: u32 = 0o644;

/// A file that the setup needs.
pub(super) struct PlannedFile {
    pub path: PathBuf,
    /// What the file contains, for the plan.
    pub purpose: String,
    pub mode: u32,
    /// The content to write, or `None` if the file exists and is kept.
    pub content: Option<Zeroizing<Vec<u8>>>,
}

impl PlannedFile {
    pub(super) fn new(path: PathBuf, purpose: &str, mode: u32, content: &[u8]) -> Self {
        let content = Some(Zeroizing::new(content.to_vec()));
        Self { path, purpose: purpose.to_owned(), mode, content }
    }

    /// A file for the `file:PATH` syntax of the configuration, which reads only the first line.
    pub(super) fn secret(path: PathBuf, purpose: &str, value: &str) -> Result<Self, Failure> {
        if value.is_empty() || value.contains(['\n', '\r']) {
            return Err(Failure::usage(format!("{purpose} is empty or contains a line break"))
                .remedy("set the value to a single line of text"));
        }
        let line = Zeroizing::new(format!("{value}\n"));
        Self::new(path, purpose, PRIVATE_MODE, line.as_bytes()).keep_if_identical()
    }

    /// Marks the file as existing.
    pub(super) fn into_existing(self) -> Self {
        Self { content: None, ..self }
    }

    /// Keeps an existing file that has the planned content, and refuses one that differs.
    pub(super) fn keep_if_identical(self) -> Result<Self, Failure> {
        let Some(found) = read_existing(&self.path)? else { return Ok(self) };
        if self.content.as_ref().is_some_and(|it| it.trim_ascii_end() == found.trim_ascii_end()) {
            return Ok(self.into_existing());
        }
        let (path, purpose) = (self.path.display(), &self.purpose);
        Err(Failure::refused(format!("{path} already exists and differs from the given {purpose}"))
            .remedy("remove the file if it is outdated, or pass another --keys-dir"))
    }

    /// Writes the file, unless it is kept. A crash leaves either the complete file or none.
    pub(super) fn write(&self) -> Result<(), Failure> {
        let Some(content) = &self.content else { return Ok(()) };
        let directory = self.path.parent().unwrap_or(Path::new("/"));
        create_directory(directory, 0o755)?;
        let write = || -> io::Result<()> {
            let mut file = tempfile::NamedTempFile::new_in(directory)?;
            file.write_all(content)?;
            file.as_file().set_permissions(Permissions::from_mode(self.mode))?;
            file.as_file().sync_all()?;
            rekindle_os::fs::rename_no_replace(file.path(), &self.path)?;
            File::open(directory)?.sync_all()
        };
        write().map_err(|error| Failure::io("creating", &self.path, &error))
    }
}

/// Reads a file. Returns `None` if it does not exist.
pub(super) fn read_existing(path: &Path) -> Result<Option<Zeroizing<Vec<u8>>>, Failure> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(Zeroizing::new(bytes))),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Failure::io("reading", path, &error)),
    }
}

/// Creates a directory with this mode, regardless of the umask. New parents get 0755, so that the service can reach it.
pub(super) fn create_directory(path: &Path, mode: u32) -> Result<(), Failure> {
    let Some(parent) = path.parent().filter(|_| !path.is_dir()) else { return Ok(()) };
    create_directory(parent, 0o755)?;
    fs::create_dir(path)
        .and_then(|()| fs::set_permissions(path, Permissions::from_mode(mode)))
        .and_then(|()| File::open(parent)?.sync_all())
        .map_err(|error| Failure::io("creating directory", path, &error))
}
