//! Reads host files for a backup.

use super::exclude::{Exclusion, Exclusions, Interest};
use super::needs::paths::is_system;
use super::tree::{SETTINGS_BYTES_MAX, resolve};
use rekindle_archive::format::files::{
    FileEntry, FileKind, HostFilesBackup, MAX_FILES_BYTES, Note,
};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Metadata};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Mask of the permission bits, including the set-ID and sticky bits.
const MODE_MASK: u32 = 0o7777;
/// Size limit of each list of paths that were left out, in bytes.
const PATH_LIST_BYTES_MAX: usize = 128 << 10;
/// Size limit of the entries, in bytes. The rest of a backup is for its lists of paths.
const ENTRIES_BYTES_MAX: u64 = MAX_FILES_BYTES as u64 - (1 << 20);
/// Upper bound of the bytes that an entry takes besides its path and contents.
const ENTRY_OVERHEAD_BYTES: u64 = 32;

/// What to save. All paths are absolute.
#[derive(Debug, Default)]
pub(super) struct Selection {
    /// The files and directories that must exist.
    pub listed: Vec<String>,
    /// The files that a component needs. They are saved first.
    pub needed: BTreeSet<String>,
    /// Files and directories that are saved if they exist.
    pub used: BTreeSet<String>,
    pub exclusions: Exclusions,
}

impl Selection {
    /// Selects only `paths`.
    pub(super) fn of(paths: &[String]) -> Self {
        Self { listed: paths.to_vec(), ..Self::default() }
    }
}

/// Result of reading host files.
#[derive(Clone, Debug, Default)]
pub(super) struct CollectedFiles {
    /// The entries that were read successfully.
    pub files: HostFilesBackup,
    /// Listed paths that do not exist.
    pub missing: Vec<String>,
    /// Paths that are unreadable, each with the reason.
    pub unreadable: Vec<(String, String)>,
    /// Paths that did not fit within the size limit.
    pub too_large: Vec<String>,
    /// Paths that were left out on purpose.
    pub excluded: Vec<(String, Exclusion)>,
}

/// Reads the selected paths recursively, up to [`MAX_FILES_BYTES`]. A symbolic link is stored as a
/// link, and its target is also stored under the target's own path.
pub(super) fn collect(host: &str, selection: &Selection) -> CollectedFiles {
    let mut search = Search {
        exclusions: &selection.exclusions,
        candidates: BTreeMap::new(),
        visited: BTreeSet::new(),
        result: CollectedFiles::default(),
    };
    let mut absent = Vec::new();
    // A needed file comes before a needed directory that contains it.
    for path in selection.needed.iter().rev() {
        absent
            .extend(search.add_path(Path::new(path), Interest::Needed).err().map(|_| path.clone()));
    }
    for path in &selection.listed {
        match search.add_path(Path::new(path), Interest::Listed) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                search.result.unreadable.push((path.clone(), error.to_string()));
            }
            Err(_) => search.result.missing.push(path.clone()),
        }
    }
    let mut requested = selection.listed.clone();
    let is_new = |path: &&String| !selection.listed.contains(path);
    requested.extend(selection.needed.iter().filter(is_new).cloned());
    for path in &selection.used {
        // `restore-files --diff` searches the requested paths, so only those that exist count.
        if search.add_path(Path::new(path), Interest::Used).is_ok() && !requested.contains(path) {
            requested.push(path.clone());
        }
    }
    let Search { candidates, mut result, .. } = search;
    let entries = read_within_limit(candidates, &mut result);
    let unreadable = result.unreadable.iter().map(|(path, _)| path);
    let skipped = absent.iter().chain(&result.missing).chain(unreadable).chain(&result.too_large);
    let skipped = shortened(skipped).into_iter().cloned().collect();
    result.files = HostFilesBackup { host: host.to_owned(), requested, skipped, entries };
    let recorded = result.excluded.iter().filter(|(_, why)| why.is_recorded());
    for path in shortened(recorded.map(|(path, _)| path)) {
        result.files.add_note(Note::Excluded(path));
    }
    result
}

/// The first of `paths` that fit within [`PATH_LIST_BYTES_MAX`], without repetitions.
fn shortened<'a>(paths: impl Iterator<Item = &'a String>) -> Vec<&'a String> {
    let mut seen = BTreeSet::new();
    let mut bytes = 0;
    let fits = |path: &&String| {
        bytes += path.len() + ENTRY_OVERHEAD_BYTES as usize;
        bytes <= PATH_LIST_BYTES_MAX
    };
    paths.filter(|path| seen.insert(*path)).take_while(fits).collect()
}

/// A path that will be saved if it fits.
struct Candidate {
    metadata: Metadata,
    interest: Interest,
}

/// Reads the needed files first, and then the others from the smallest to the largest.
fn read_within_limit(
    candidates: BTreeMap<String, Candidate>,
    result: &mut CollectedFiles,
) -> Vec<FileEntry> {
    let size = |metadata: &Metadata| if metadata.is_dir() { 0 } else { metadata.len() };
    let mut candidates: Vec<_> = candidates.into_iter().collect();
    candidates.sort_by_key(|(_, it)| (it.interest != Interest::Needed, size(&it.metadata)));
    let mut entries = Vec::new();
    let mut room = ENTRIES_BYTES_MAX;
    for (path, Candidate { metadata, .. }) in candidates {
        let overhead = path.len() as u64 + ENTRY_OVERHEAD_BYTES;
        let most = room.checked_sub(overhead).filter(|most| size(&metadata) <= *most);
        let most = most.ok_or_else(|| io::Error::from(io::ErrorKind::FileTooLarge));
        match most.and_then(|most| read(&path, &metadata, most)) {
            Ok((kind, bytes)) => {
                room = room.saturating_sub(overhead + bytes);
                let (mode, uid, gid) =
                    (metadata.mode() & MODE_MASK, metadata.uid(), metadata.gid());
                entries.push(FileEntry { path, mode, uid, gid, kind });
            }
            Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {
                result.too_large.push(path);
            }
            Err(error) => result.unreadable.push((path, error.to_string())),
        }
    }
    entries.sort_by(|a, b| a.path.cmp(&b.path));
    entries
}

/// Reads an entry of at most `most` bytes, and returns it with its size.
fn read(path: &str, metadata: &Metadata, most: u64) -> io::Result<(FileKind, u64)> {
    if metadata.is_dir() {
        return Ok((FileKind::Directory, 0));
    }
    if metadata.is_symlink() {
        let target = fs::read_link(path)?.into_os_string().into_string();
        let target = target.map_err(|_| io::Error::other("the target is not valid UTF-8"))?;
        return Ok((FileKind::Link(target), metadata.len()));
    }
    let mut contents = Vec::new();
    let bytes = fs::File::open(path)?.take(most + 1).read_to_end(&mut contents)? as u64;
    if bytes > most {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    Ok((FileKind::File(contents), bytes))
}

struct Search<'a> {
    exclusions: &'a Exclusions,
    candidates: BTreeMap<String, Candidate>,
    /// The canonical paths that were examined. Paths are added in the order of their interest.
    visited: BTreeSet<PathBuf>,
    result: CollectedFiles,
}

impl Search<'_> {
    /// Adds `path`, the links on the way to it, and its target. Fails if `path` does not exist or a
    /// parent directory is not searchable.
    fn add_path(&mut self, path: &Path, interest: Interest) -> io::Result<()> {
        let path: PathBuf = path.components().collect();
        fs::symlink_metadata(&path)?;
        let mut links = Vec::new();
        let target = resolve(&path, |step| {
            let target = fs::read_link(step).ok()?;
            links.push(step.to_owned());
            Some(target)
        });
        // A new host has its own links such as /lib.
        for link in links.iter().filter(|link| !is_system(link)) {
            self.add(link, interest);
        }
        let is_wanted = |target: &PathBuf| {
            (interest == Interest::Listed && links.is_empty()) || !is_system(target)
        };
        if let Some(target) = target.filter(|target| is_wanted(target) && target.exists()) {
            self.add(&target, interest);
        }
        Ok(())
    }

    /// Adds a canonical path. A link is not followed.
    fn add(&mut self, path: &Path, interest: Interest) {
        if !self.visited.insert(path.to_owned()) {
            return;
        }
        if let Err(error) = self.examine(path, interest) {
            self.result.unreadable.push((path.display().to_string(), error.to_string()));
        }
    }

    fn examine(&mut self, path: &Path, interest: Interest) -> io::Result<()> {
        let name = path.to_str().ok_or_else(|| io::Error::other("the name is not valid UTF-8"))?;
        let metadata = match fs::symlink_metadata(path) {
            // The file was deleted after its directory was listed.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            metadata => metadata?,
        };
        let is_directory = metadata.is_dir();
        let exclusion = if is_directory {
            self.exclusions.of_directory(path)
        } else if metadata.is_file() {
            self.exclusions.of_file(path, metadata.len(), interest)?
        } else {
            (!metadata.is_symlink()).then_some(Exclusion::Special)
        };
        if let Some(why) = exclusion {
            self.result.excluded.push((name.to_owned(), why));
            return Ok(());
        }
        self.candidates.insert(name.to_owned(), Candidate { metadata, interest });
        if is_directory {
            let children = fs::read_dir(path)?.map(|entry| Ok(entry?.path()));
            for child in children.collect::<io::Result<BTreeSet<_>>>()? {
                // Follow links, because a certificate directory is often a link to another disk.
                if !child.is_symlink() || self.add_path(&child, Interest::Found).is_err() {
                    self.add(&child, Interest::Found);
                }
            }
        }
        Ok(())
    }
}

/// Whether a file, or a directory with all that it contains, is small enough to hold only settings.
/// False if it cannot be read.
pub(super) fn has_size_of_settings(path: &Path) -> bool {
    /// Cost of an entry, which limits a directory to a few hundred.
    const ENTRY_BYTES: u64 = 4096;
    let mut pending = Vec::from_iter(fs::canonicalize(path));
    let mut bytes = 0;
    while let Some(path) = pending.pop().filter(|_| bytes <= SETTINGS_BYTES_MAX) {
        let Ok(metadata) = fs::symlink_metadata(&path) else { return false };
        bytes += metadata.len().max(ENTRY_BYTES);
        if metadata.is_dir() {
            let Ok(entries) = fs::read_dir(&path) else { return false };
            pending.extend(entries.flatten().map(|entry| entry.path()));
        } else if metadata.is_file() && fs::File::open(&path).is_err() {
            return false;
        }
    }
    (1..=SETTINGS_BYTES_MAX).contains(&bytes)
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
            let found = collect("h", &Selection::of(&requested));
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
        let found = collect("h", &Selection::of(&requested));
        assert_eq!(found.missing, [path("none")]);
        assert_eq!(found.excluded, [(path("pki/socket"), Exclusion::Special)]);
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

    #[test]
    fn needed_and_small_files_come_first_within_the_limit() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name).display().to_string();
        for (name, mebibytes) in [("a-large", 30), ("b-huge", 100), ("needed", 40), ("z-small", 1)]
        {
            fs::File::create(path(name)).unwrap().set_len(mebibytes << 20).unwrap();
        }
        let mut selection = Selection::of(&[path("")]);
        selection.needed.insert(path("needed"));
        let found = collect("h", &selection);
        assert_eq!(found.too_large, [path("a-large"), path("b-huge")]);
        assert_eq!(found.files.skipped, found.too_large);
        assert_eq!(found.files.entries.len(), 3);
        assert!(found.files.encode().len() <= MAX_FILES_BYTES);
    }
}
