//! Restores host files, and compares them with the files on disk.

use crate::runtime::text;
use rekindle_archive::format::files::{FileEntry, FileKind, HostFilesBackup};
use rekindle_os::fs::remove_if_exists;
use std::fs::{self, DirBuilder, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{
    DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, chown, lchown, symlink,
};
use std::path::{Path, PathBuf};

/// How a path on disk differs from the backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Difference {
    /// The path does not exist on disk.
    Missing,
    /// The content or the file type differs.
    Changed,
    /// The owner, group or permissions differ.
    Permissions,
    /// The path exists on disk but not in the backup.
    Added,
}

impl Difference {
    /// The difference as used in JSON output.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Missing => "missing",
            Self::Changed => "changed",
            Self::Permissions => "rights",
            Self::Added => "added",
        }
    }

    /// The difference as shown in tables. [`Self::as_str`] is the value for programs.
    pub fn label(self) -> &'static str {
        match self {
            Self::Permissions => "permissions",
            other => other.as_str(),
        }
    }
}

/// Options for restoring host files.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FileRestoreOptions<'a> {
    /// Directory under which the files are restored.
    pub root: &'a Path,
    /// Whether to rename existing files whose content differs. If false, any such file aborts the
    /// restore before anything is written.
    pub replace: bool,
    /// Suffix appended to the names of replaced files.
    pub backup_suffix: &'a str,
}

/// Result of restoring host files.
#[derive(Clone, Debug, Default)]
pub(crate) struct RestoredFiles {
    /// Paths that were written.
    pub written: Vec<PathBuf>,
    /// Number of entries that already matched the backup.
    pub unchanged: usize,
    /// New paths of the existing files that were renamed.
    pub renamed: Vec<PathBuf>,
    /// Number of entries whose owner could not be set, which requires root.
    pub chown_failures: usize,
}

/// Compares each backed-up entry with the same path under `root`. Extra files on disk are not
/// reported.
///
/// # Errors
/// Fails if a file cannot be read.
pub fn differences(files: &HostFilesBackup, root: &Path) -> io::Result<Vec<(String, Difference)>> {
    let mut found = Vec::new();
    for entry in &files.entries {
        if let Some(difference) = difference(entry, &path_under(root, &entry.path))? {
            found.push((entry.path.clone(), difference));
        }
    }
    Ok(found)
}

/// Reason why a restore of host files failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FileRestoreError {
    /// An existing file or link is in the way. Nothing was written.
    Conflict(String),
    /// An I/O operation failed. Files that were already restored are kept.
    Failed(String),
}

/// An entry, its path on disk, and how that differs.
type Compared<'a> = (&'a FileEntry, PathBuf, Option<Difference>);

fn io_error(path: &Path, error: &io::Error) -> FileRestoreError {
    FileRestoreError::Failed(format!("restoring {}: {error}", path.display()))
}

/// Compares the entries with the disk, and fails if [`restore_files`] would meet a conflict.
pub(super) fn check_conflicts<'a>(
    files: &'a HostFilesBackup,
    options: FileRestoreOptions<'_>,
) -> Result<Vec<Compared<'a>>, FileRestoreError> {
    let FileRestoreOptions { root, replace, .. } = options;
    let mut found = Vec::new();
    for entry in &files.entries {
        let path = path_under(root, &entry.path);
        if let Some(link) = outermost_symlink(root, &path) {
            let message = format!(
                "{} is a symbolic link, which could point outside {}",
                link.display(),
                root.display()
            );
            return Err(FileRestoreError::Conflict(format!("{message}; nothing was written")));
        }
        let is = difference(entry, &path).map_err(|error| io_error(&path, &error))?;
        found.push((entry, path, is));
    }
    let ways: Vec<_> = found.iter().filter(is_in_the_way).collect();
    if let (Some((_, path, _)), false) = (ways.first(), replace) {
        let others = match ways.len() {
            1 => " already exists".to_owned(),
            count => format!(" and {} already exist", text::count(count - 1, "more file")),
        };
        let message =
            format!("{}{others} with different content; nothing was written", path.display());
        return Err(FileRestoreError::Conflict(message));
    }
    Ok(found)
}

fn is_in_the_way((_, _, difference): &&Compared<'_>) -> bool {
    *difference == Some(Difference::Changed)
}

/// Restores host files under `options.root`.
pub(crate) fn restore_files(
    files: &HostFilesBackup,
    options: FileRestoreOptions<'_>,
) -> Result<RestoredFiles, FileRestoreError> {
    let aside = options.backup_suffix;
    let mut found = check_conflicts(files, options)?;
    // Entries under a path that will be renamed were compared through that path, so they must be
    // written again.
    let replaced: Vec<_> =
        found.iter().filter(is_in_the_way).map(|(_, path, _)| path.clone()).collect();
    for (_, path, is) in &mut found {
        if replaced.iter().any(|above| path.starts_with(above) && path != above) {
            *is = Some(Difference::Missing);
        }
    }
    let mut done = RestoredFiles::default();
    for (entry, path, is) in &found {
        match is {
            None => done.unchanged += 1,
            Some(_) => {
                write(entry, path, aside, &mut done).map_err(|error| io_error(path, &error))?;
            }
        }
    }
    // Set directory permissions last, because they may forbid creating files.
    let directories = found.iter().rev().filter(|(entry, ..)| entry.kind == FileKind::Directory);
    for (entry, path, _) in directories {
        set_ownership_and_mode(entry, path, &mut done).map_err(|error| io_error(path, &error))?;
    }
    Ok(done)
}

/// Returns the outermost symbolic link among the directories between `root` and `path`. If `root`
/// is `/`, links belong to the host and are allowed.
fn outermost_symlink(root: &Path, path: &Path) -> Option<PathBuf> {
    if root == Path::new("/") {
        return None;
    }
    let above =
        path.ancestors().skip(1).take_while(|above| *above != root && above.starts_with(root));
    let is_link = |path: &&Path| fs::symlink_metadata(path).is_ok_and(|found| found.is_symlink());
    above.filter(is_link).last().map(Path::to_owned)
}

fn path_under(root: &Path, path: &str) -> PathBuf {
    root.join(path.trim_start_matches('/'))
}

fn difference(entry: &FileEntry, path: &Path) -> io::Result<Option<Difference>> {
    let found = match fs::symlink_metadata(path) {
        Err(error)
            if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) =>
        {
            return Ok(Some(Difference::Missing));
        }
        found => found?,
    };
    let kind = found.file_type();
    let is_same = match &entry.kind {
        FileKind::Directory => kind.is_dir(),
        FileKind::File(bytes) => {
            kind.is_file() && found.len() == bytes.len() as u64 && fs::read(path)? == *bytes
        }
        FileKind::Link(target) => kind.is_symlink() && fs::read_link(path)? == Path::new(target),
    };
    if !is_same {
        return Ok(Some(Difference::Changed));
    }
    let owners = (found.uid(), found.gid()) == (entry.uid, entry.gid);
    let is_link = kind.is_symlink();
    let rights = owners && (is_link || found.mode() & 0o7777 == entry.mode);
    Ok((!rights).then_some(Difference::Permissions))
}

fn write(entry: &FileEntry, path: &Path, aside: &str, done: &mut RestoredFiles) -> io::Result<()> {
    // A differing file can exist here only if `replace` is set.
    let exists = fs::symlink_metadata(path).is_ok();
    if exists && difference(entry, path)? == Some(Difference::Changed) {
        let name = unused_name(path, aside);
        fs::rename(path, &name)?;
        done.renamed.push(name);
    }
    let exists = fs::symlink_metadata(path).is_ok();
    if let Some(parent) = path.parent() {
        // Parent directories outside the backup have no saved permissions, so they get the host's
        // defaults.
        DirBuilder::new().recursive(true).create(parent)?;
    }
    match &entry.kind {
        FileKind::Directory if exists => return Ok(()),
        FileKind::Directory => DirBuilder::new().mode(0o700).create(path)?,
        FileKind::Link(target) if !exists => symlink(target, path)?,
        FileKind::File(bytes) if !exists => create_private(path, bytes)?,
        _ => {}
    }
    done.written.push(path.to_owned());
    match entry.kind {
        FileKind::Directory => Ok(()),
        _ => set_ownership_and_mode(entry, path, done),
    }
}

/// Appends `suffix` to `path`, and a number if an earlier restore has used that name.
fn unused_name(path: &Path, suffix: &str) -> PathBuf {
    let mut first = path.to_owned();
    first.as_mut_os_string().push(suffix);
    let mut name = first.clone();
    let mut number = 1_u64;
    while fs::symlink_metadata(&name).is_ok() {
        number += 1;
        name = first.with_added_extension(number.to_string());
    }
    name
}

/// Creates a file atomically with mode 0600. The caller sets the saved permissions afterwards.
fn create_private(path: &Path, bytes: &[u8]) -> io::Result<()> {
    // A temporary file left by an interrupted run must not block this one.
    let mut part = path.as_os_str().to_owned();
    part.push(format!(".{}.part", std::process::id()));
    let part = PathBuf::from(part);
    remove_if_exists(&part)?;
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&part)?;
    let written = file.write_all(bytes).and_then(|()| file.sync_all());
    // Another process may have created the path in the meantime.
    let named = written.and_then(|()| rekindle_os::fs::rename_no_replace(&part, path));
    named.inspect_err(|_| drop(fs::remove_file(&part)))
}

fn set_ownership_and_mode(
    entry: &FileEntry,
    path: &Path,
    done: &mut RestoredFiles,
) -> io::Result<()> {
    let (owner, group) = (Some(entry.uid), Some(entry.gid));
    let owned = match entry.kind {
        FileKind::Link(_) => lchown(path, owner, group),
        _ => chown(path, owner, group),
    };
    match owned {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => done.chown_failures += 1,
        owned => owned?,
    }
    // Set the mode after the owner, because chown clears the set-ID bits.
    match entry.kind {
        FileKind::Link(_) => Ok(()),
        _ => fs::set_permissions(path, Permissions::from_mode(entry.mode)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::host_files::collect::collect;

    /// A backup of some test files, and a directory to restore them into.
    struct Fixture {
        directory: tempfile::TempDir,
        files: HostFilesBackup,
    }

    impl Fixture {
        fn new() -> Self {
            let directory = tempfile::tempdir().unwrap();
            let from = directory.path().join("from");
            fs::create_dir_all(from.join("pki/deep")).unwrap();
            fs::write(from.join("pki/ca.key"), "secret").unwrap();
            fs::set_permissions(from.join("pki/ca.key"), Permissions::from_mode(0o600)).unwrap();
            fs::write(from.join("pki/deep/ca.crt"), "public").unwrap();
            symlink("ca.key", from.join("pki/link")).unwrap();
            fs::set_permissions(from.join("pki/deep"), Permissions::from_mode(0o555)).unwrap();
            let asked = [from.join("pki").display().to_string()];
            let files = collect("h", &super::super::collect::Selection::of(&asked)).files;
            Self { directory, files }
        }

        fn target(&self) -> PathBuf {
            self.directory.path().join("to")
        }

        fn target_path(&self, name: &str) -> PathBuf {
            path_under(&self.target(), &format!("{}/{name}", self.files.requested[0]))
        }

        fn restore_files(&self, replace: bool) -> Result<RestoredFiles, FileRestoreError> {
            restore_files(
                &self.files,
                FileRestoreOptions { root: &self.target(), replace, backup_suffix: ".before" },
            )
        }

        fn differences(&self) -> Vec<&'static str> {
            let found = differences(&self.files, &self.target()).unwrap();
            found.iter().map(|(_, is)| is.as_str()).collect()
        }
    }

    #[test]
    fn restores_files_unchanged() {
        let fixture = Fixture::new();
        assert_eq!(fixture.differences(), ["missing"; 5]);
        let done = fixture.restore_files(false).unwrap();
        assert_eq!((done.written.len(), done.unchanged), (5, 0));
        assert_eq!(fixture.differences(), [""; 0]);
        assert_eq!(fs::read_to_string(fixture.target_path("link")).unwrap(), "secret");
        assert_eq!(fs::metadata(fixture.target_path("ca.key")).unwrap().mode() & 0o777, 0o600);
        assert_eq!(fs::metadata(fixture.target_path("deep")).unwrap().mode() & 0o777, 0o555);
        // A second restore changes nothing.
        assert_eq!(fixture.restore_files(false).unwrap().unchanged, 5);
    }

    /// chown clears the set-ID bits, and on a link it would change the owner of the target.
    #[test]
    fn restores_owners_and_set_id_bits() {
        let mut fixture = Fixture::new();
        let may_give = rustix::process::geteuid().is_root();
        for entry in &mut fixture.files.entries {
            if let FileKind::File(_) = entry.kind {
                entry.mode = 0o4750;
            }
            if may_give {
                (entry.uid, entry.gid) = (12, 34);
            }
            if let (FileKind::Link(_), true) = (&entry.kind, may_give) {
                (entry.uid, entry.gid) = (56, 78);
            }
        }
        let done = fixture.restore_files(false).unwrap();
        assert_eq!((fixture.differences(), done.chown_failures), (Vec::new(), 0));
        assert_eq!(fs::metadata(fixture.target_path("ca.key")).unwrap().mode() & 0o7777, 0o4750);
    }

    #[test]
    fn existing_files_are_preserved() {
        let fixture = Fixture::new();
        fixture.restore_files(false).unwrap();
        fs::write(fixture.target_path("ca.key"), "mine").unwrap();
        fs::remove_file(fixture.target_path("link")).unwrap();
        fs::set_permissions(fixture.target_path("deep/ca.crt"), Permissions::from_mode(0o640))
            .unwrap();
        assert_eq!(fixture.differences(), ["changed", "rights", "missing"]);
        let FileRestoreError::Conflict(refused) = fixture.restore_files(false).unwrap_err() else {
            unreachable!()
        };
        assert!(refused.contains("ca.key") && refused.contains("nothing was written"), "{refused}");
        assert!(!fixture.target_path("link").exists());
        let done = fixture.restore_files(true).unwrap();
        assert_eq!(done.renamed, [fixture.target_path("ca.key.before")]);
        assert_eq!(fs::read_to_string(fixture.target_path("ca.key.before")).unwrap(), "mine");
        assert_eq!(fixture.differences(), [""; 0]);
    }

    /// A saved directory was replaced by a link to identical files. When the link is renamed, the
    /// files under it must be restored.
    #[test]
    fn restores_children_of_replaced_link() {
        let fixture = Fixture::new();
        fixture.restore_files(false).unwrap();
        let (pki, elsewhere) =
            (fixture.target_path(""), fixture.directory.path().join("elsewhere"));
        let pki = pki.to_str().unwrap().trim_end_matches('/').to_owned();
        fs::rename(&pki, &elsewhere).unwrap();
        symlink(&elsewhere, &pki).unwrap();
        let mut files = fixture.files.clone();
        // Restore to `/`, where links in parent directories are allowed.
        files.entries.retain(|entry| !matches!(entry.kind, FileKind::Link(_)));
        let root = Path::new("/");
        let moved = |entry: &mut FileEntry| {
            entry.path = format!("{}{}", fixture.target().display(), entry.path);
        };
        files.entries.iter_mut().for_each(moved);
        let done = restore_files(
            &files,
            FileRestoreOptions { root, replace: true, backup_suffix: ".before" },
        )
        .unwrap();
        assert_eq!(done.unchanged, 0);
        assert_eq!(fs::read_to_string(fixture.target_path("ca.key")).unwrap(), "secret");
        assert!(!fs::symlink_metadata(&pki).unwrap().is_symlink());
        assert_eq!(fs::read_to_string(elsewhere.join("ca.key")).unwrap(), "secret");
    }

    #[test]
    fn restores_with_the_same_suffix_keep_every_replaced_file() {
        let fixture = Fixture::new();
        fixture.restore_files(false).unwrap();
        let contents = ["first", "second", "third"];
        let renamed = contents.map(|content| {
            fs::write(fixture.target_path("ca.key"), content).unwrap();
            fixture.restore_files(true).unwrap().renamed.remove(0)
        });
        assert_eq!(renamed.map(|path| fs::read_to_string(path).unwrap()), contents);
    }

    #[test]
    fn leftovers_do_not_block_restore() {
        let fixture = Fixture::new();
        fs::create_dir_all(fixture.target_path("")).unwrap();
        fs::write(fixture.target_path("ca.key.part"), "half").unwrap();
        fs::write(fixture.target_path(&format!("ca.key.{}.part", std::process::id())), "half")
            .unwrap();
        fixture.restore_files(false).unwrap();
        assert_eq!(fs::read_to_string(fixture.target_path("ca.key")).unwrap(), "secret");
    }

    #[test]
    fn refuses_symlink_out_of_root() {
        let fixture = Fixture::new();
        let outside = fixture.directory.path().join("outside");
        fs::create_dir(&outside).unwrap();
        let way = fixture.target_path("").parent().unwrap().to_owned();
        fs::create_dir_all(way.parent().unwrap()).unwrap();
        symlink(&outside, &way).unwrap();
        for replace in [false, true] {
            let refused = fixture.restore_files(replace).unwrap_err();
            assert!(
                matches!(&refused, FileRestoreError::Conflict(message) if message.contains("is a symbolic link")),
                "{refused:?}"
            );
        }
        assert_eq!(fs::read_dir(&outside).unwrap().count(), 0);
        // A link higher up is also refused, even if all directories under it exist.
        let fixture = Fixture::new();
        let outside = fixture.directory.path().join("outside");
        let asked = fixture.files.requested[0].trim_start_matches('/').to_owned();
        let (first, rest) = asked.split_once('/').unwrap();
        fs::create_dir_all(outside.join(rest).join("deep")).unwrap();
        fs::create_dir(fixture.target()).unwrap();
        symlink(&outside, fixture.target().join(first)).unwrap();
        let refused = fixture.restore_files(true).unwrap_err();
        assert!(matches!(&refused, FileRestoreError::Conflict(_)), "{refused:?}");
        assert!(fs::read_dir(outside.join(rest).join("deep")).unwrap().next().is_none());
    }
}
