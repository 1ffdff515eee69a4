//! Read access to a host's files, either on this host or in a backup.

use rekindle_archive::format::files::{FileKind, HostFilesBackup};
use std::fs;
use std::path::{Component, Path, PathBuf};

/// Size limit of a file with settings, certificates or keys, in bytes.
pub(super) const SETTINGS_BYTES_MAX: u64 = 1 << 20;
/// Maximum number of components that are followed in a path, which ends a loop of links.
const PATH_STEPS_MAX: usize = 256;

/// The files of one host. Paths are absolute, and links are followed.
pub(super) trait FileTree {
    /// The contents of a regular file of at most [`SETTINGS_BYTES_MAX`].
    fn read(&self, path: &Path) -> Option<Vec<u8>>;

    /// The sorted paths in a directory.
    fn list(&self, directory: &Path) -> Vec<PathBuf>;

    fn read_text(&self, path: &Path) -> Option<String> {
        let text = String::from_utf8(self.read(path)?).ok()?;
        Some(rekindle_os::text::without_bom(&text).to_owned())
    }
}

/// The files of this host.
pub(super) struct LocalTree;

impl FileTree for LocalTree {
    fn read(&self, path: &Path) -> Option<Vec<u8>> {
        let found = fs::metadata(path).ok()?;
        (found.is_file() && found.len() <= SETTINGS_BYTES_MAX).then(|| fs::read(path).ok())?
    }

    fn list(&self, directory: &Path) -> Vec<PathBuf> {
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        let mut paths: Vec<_> = entries.map(|entry| entry.path()).collect();
        paths.sort();
        paths
    }
}

/// The files in a backup.
#[derive(Clone, Copy)]
pub(super) struct SavedTree<'a>(pub &'a HostFilesBackup);

impl<'a> SavedTree<'a> {
    /// The entry at exactly this path.
    pub(super) fn entry(self, path: &Path) -> Option<&'a FileKind> {
        let (entries, path) = (&self.0.entries, path.to_str()?);
        let at = entries.binary_search_by(|entry| entry.path.as_str().cmp(path)).ok()?;
        entries.get(at).map(|entry| &entry.kind)
    }

    /// `path` after the saved links, whether or not the backup has it.
    pub(super) fn resolve(self, path: &Path) -> Option<PathBuf> {
        resolve(path, |step| match self.entry(step) {
            Some(FileKind::Link(target)) => Some(target.into()),
            _ => None,
        })
    }

    /// The file or directory that `path` leads to.
    pub(super) fn get(self, path: &Path) -> Option<&'a FileKind> {
        self.entry(&self.resolve(path)?)
    }
}

impl FileTree for SavedTree<'_> {
    fn read(&self, path: &Path) -> Option<Vec<u8>> {
        match self.get(path)? {
            FileKind::File(bytes) if bytes.len() as u64 <= SETTINGS_BYTES_MAX => {
                Some(bytes.clone())
            }
            _ => None,
        }
    }

    fn list(&self, directory: &Path) -> Vec<PathBuf> {
        let Some(real) = self.resolve(directory) else { return Vec::new() };
        let paths = self.0.entries.iter().map(|entry| Path::new(&entry.path));
        // A directory above a requested path has no entry of its own.
        let mut children: Vec<_> = paths
            .filter_map(|path| Some(directory.join(path.strip_prefix(&real).ok()?.iter().next()?)))
            .collect();
        children.sort();
        children.dedup();
        children
    }
}

/// Removes the links and `..` from an absolute path. `link_target` is called for each step, and
/// returns the target if that is a link. `None` for a loop of links.
pub(super) fn resolve(
    path: &Path,
    mut link_target: impl FnMut(&Path) -> Option<PathBuf>,
) -> Option<PathBuf> {
    let mut resolved = PathBuf::from("/");
    let mut rest = path.to_owned();
    for _ in 0..PATH_STEPS_MAX {
        let mut parts = rest.components();
        let mut target = None;
        match parts.next() {
            None => return Some(resolved),
            Some(Component::RootDir) => resolved = PathBuf::from("/"),
            Some(Component::ParentDir) => _ = resolved.pop(),
            Some(Component::Normal(name)) => {
                resolved.push(name);
                target = link_target(&resolved);
            }
            Some(_) => {}
        }
        rest = match target {
            Some(target) if resolved.pop() => target.join(parts),
            _ => parts.collect(),
        };
    }
    None
}

/// The last component of a path. Empty if there is none, or if it is not valid UTF-8.
pub(super) fn file_name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}
