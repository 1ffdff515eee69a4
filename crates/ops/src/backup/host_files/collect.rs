//! Reads host files for a backup.

use rekindle_archive::format::files::{FileEntry, FileKind, HostFilesBackup, MAX_FILES_BYTES};
use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Mask of the permission bits, including the set-ID and sticky bits.
const MODE_MASK: u32 = 0o7777;

/// Result of reading host files.
#[derive(Clone, Debug, Default)]
pub struct CollectedFiles {
    /// The entries that were read successfully.
    pub files: HostFilesBackup,
    /// Requested paths that do not exist.
    pub missing: Vec<String>,
    /// Paths that are unreadable or have an unsupported file type, each with the reason.
    pub skipped: Vec<(String, String)>,
}

/// Reads the given absolute paths recursively. A symbolic link is stored as a link, and its target
/// is also stored under the target's own path.
///
/// # Errors
/// Fails if the files exceed [`MAX_FILES_BYTES`] bytes in total.
pub fn collect(host: &str, requested: &[String]) -> Result<CollectedFiles, String> {
    collect_except(host, requested, &[])
}

/// Like [`collect`], but leaves out the `excluded` paths inside the requested directories.
pub(super) fn collect_except(
    host: &str,
    requested: &[String],
    excluded: &[PathBuf],
) -> Result<CollectedFiles, String> {
    let files = HostFilesBackup {
        host: host.to_owned(),
        requested: requested.to_vec(),
        ..HostFilesBackup::default()
    };
    let mut this = FileCollector {
        collected: CollectedFiles { files, ..CollectedFiles::default() },
        entries: BTreeMap::new(),
        bytes: 0,
        excluded,
    };
    for path in requested {
        match canonicalize_parent(path.trim_end_matches('/')) {
            Ok(path) => this.add(&path)?,
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                this.collected.skipped.push((path.clone(), error.to_string()));
            }
            Err(_) => this.collected.missing.push(path.clone()),
        }
    }
    this.collected.files.entries = this.entries.into_values().collect();
    let skipped = this.collected.skipped.iter().map(|(path, _)| path);
    this.collected.files.skipped = this.collected.missing.iter().chain(skipped).cloned().collect();
    Ok(this.collected)
}

/// Canonicalizes all but the last component of `path`, so that no stored path passes through a link
/// or contains `..`. Fails if the path does not exist or a parent directory is not searchable.
fn canonicalize_parent(path: &str) -> io::Result<String> {
    let path = Path::new(path);
    let canonical = match (path.parent(), path.file_name()) {
        (Some(parent), Some(name)) => fs::canonicalize(parent)?.join(name),
        _ => fs::canonicalize(path)?,
    };
    fs::symlink_metadata(&canonical)?;
    canonical.into_os_string().into_string().map_err(|_| io::ErrorKind::InvalidFilename.into())
}

struct FileCollector<'a> {
    collected: CollectedFiles,
    entries: BTreeMap<String, FileEntry>,
    bytes: usize,
    excluded: &'a [PathBuf],
}

impl FileCollector<'_> {
    fn add(&mut self, path: &str) -> Result<(), String> {
        if self.entries.contains_key(path) {
            return Ok(());
        }
        let read = fs::symlink_metadata(path).and_then(|found| Ok((read(path, &found)?, found)));
        let (what, found) = match read {
            Ok((Some(what), found)) => (what, found),
            Ok((None, _)) => {
                let why = "not a regular file, directory or symbolic link".to_owned();
                self.collected.skipped.push((path.to_owned(), why));
                return Ok(());
            }
            Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {
                return Err(too_large_message(path));
            }
            Err(error) => {
                self.collected.skipped.push((path.to_owned(), error.to_string()));
                return Ok(());
            }
        };
        if let FileKind::File(bytes) = &what {
            self.bytes += bytes.len();
            if self.bytes > MAX_FILES_BYTES {
                return Err(too_large_message(path));
            }
        }
        // Follow links, because a certificate directory is often a link to another disk.
        let leads_to = match what {
            FileKind::Link(_) => {
                fs::canonicalize(path).ok().and_then(|it| it.into_os_string().into_string().ok())
            }
            _ => None,
        };
        let is_directory = what == FileKind::Directory;
        let (mode, owner, group) = (found.mode() & MODE_MASK, found.uid(), found.gid());
        let entry = FileEntry { path: path.to_owned(), mode, uid: owner, gid: group, kind: what };
        self.entries.insert(path.to_owned(), entry);
        if is_directory {
            self.add_children(path)?;
        }
        leads_to.map_or(Ok(()), |path| self.add(&path))
    }

    fn add_children(&mut self, path: &str) -> Result<(), String> {
        let entries = match fs::read_dir(path) {
            Ok(entries) => entries,
            Err(error) => {
                self.collected.skipped.push((path.to_owned(), error.to_string()));
                return Ok(());
            }
        };
        for entry in entries.flatten() {
            if self.excluded.contains(&entry.path()) {
                continue;
            }
            match entry.file_name().into_string() {
                Ok(name) => self.add(&format!("{path}/{name}"))?,
                Err(name) => {
                    let shown = format!("{path}/{}", name.display());
                    self.collected
                        .skipped
                        .push((shown, "the file name is not valid UTF-8".to_owned()));
                }
            }
        }
        Ok(())
    }
}

fn too_large_message(path: &str) -> String {
    format!(
        "the host files exceed the limit of {} at {path}: select fewer paths",
        crate::runtime::text::format_bytes(MAX_FILES_BYTES as u64)
    )
}

fn read(path: &str, found: &fs::Metadata) -> io::Result<Option<FileKind>> {
    let kind = found.file_type();
    if kind.is_dir() {
        return Ok(Some(FileKind::Directory));
    }
    if kind.is_symlink() {
        let target = fs::read_link(Path::new(path))?.into_os_string().into_string();
        return Ok(target.ok().map(FileKind::Link));
    }
    if !kind.is_file() {
        return Ok(None);
    }
    let mut bytes = Vec::new();
    fs::File::open(path)?.take(MAX_FILES_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    match bytes.len() > MAX_FILES_BYTES {
        true => Err(io::ErrorKind::FileTooLarge.into()),
        false => Ok(Some(FileKind::File(bytes))),
    }
}

#[cfg(test)]
mod tests {
    /// Paths that pass through a link or contain `..` must be normalized, or the saved files cannot
    /// be parsed.
    #[test]
    fn normalizes_requested_paths() {
        let directory = tempfile::tempdir().unwrap();
        let (real, link) = (directory.path().join("real"), directory.path().join("link"));
        fs::create_dir(&real).unwrap();
        fs::write(real.join("enc.yaml"), "keys").unwrap();
        symlink(&real, &link).unwrap();
        let text = |path: &Path| path.display().to_string();
        let up = text(&real.join("../real/enc.yaml"));
        for requested in [
            vec![text(&link), text(&link.join("enc.yaml"))],
            vec![up],
            vec![text(&real.join(".."))],
        ] {
            let found = collect("h", &requested).unwrap();
            let back = HostFilesBackup::parse(&found.files.encode()).unwrap();
            assert!(
                back.entries.iter().any(|it| it.path.ends_with("real/enc.yaml")),
                "{requested:?}"
            );
        }
    }

    use super::*;
    use std::os::unix::fs::{PermissionsExt, symlink};

    #[test]
    fn collects_recursively_with_link_targets() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name).display().to_string();
        fs::create_dir_all(path("pki/etcd")).unwrap();
        fs::write(path("pki/etcd/ca.key"), "secret").unwrap();
        fs::set_permissions(path("pki/etcd/ca.key"), fs::Permissions::from_mode(0o600)).unwrap();
        fs::write(path("elsewhere"), "x").unwrap();
        symlink(path("elsewhere"), path("pki/link")).unwrap();
        // A link cycle and a dangling link.
        symlink(path("pki"), path("pki/etcd/up")).unwrap();
        symlink("none", path("pki/nowhere")).unwrap();
        let _socket = std::os::unix::net::UnixListener::bind(path("pki/socket")).unwrap();
        let requested = [path("pki/"), path("pki/etcd"), path("none")];
        let found = collect("h", &requested).unwrap();
        assert_eq!(found.missing, [path("none")]);
        assert_eq!(found.skipped.len(), 1, "{:?}", found.skipped);
        let paths: Vec<_> = found.files.entries.iter().map(|it| it.path.clone()).collect();
        let want = [
            "elsewhere",
            "pki",
            "pki/etcd",
            "pki/etcd/ca.key",
            "pki/etcd/up",
            "pki/link",
            "pki/nowhere",
        ];
        assert_eq!(paths, want.map(path));
        let key = &found.files.entries[3];
        assert_eq!((key.mode, &key.kind), (0o600, &FileKind::File(b"secret".to_vec())));
        assert_eq!(found.files.entries[5].kind, FileKind::Link(path("elsewhere")));
        let again = HostFilesBackup::parse(&found.files.encode()).unwrap();
        assert_eq!(again, found.files);
    }
}
