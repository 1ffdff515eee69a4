//! The paths that a restore uses for a data directory.
//!
//! ```text
//! <data-dir>                 the directory that etcd uses
//! <data-dir>.part            the new directory, while it is being built
//! <data-dir>.before-<time>   the old directory after the restore; never deleted
//! <data-dir>.blocked         the blocker file, which replaces <data-dir> during the swap
//! <data-dir>.restore.json    the journal, which exists only while a restore is unfinished
//! ```
//!
//! A data directory cannot be renamed if it is a mount point, or if the user may not write to its
//! parent. One that holds other files must keep them. In these cases, `<data-dir>/member` replaces
//! `<data-dir>` in all of these paths. A separate WAL directory is swapped like the data directory.
//! If it is a mount point, its files are moved one by one.
//!
//! A directory with a mount point inside is never renamed. The mount would follow it, and return to
//! its old path at the next boot.

use crate::disk::Disk;
use crate::error::{At, Error};
use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// The subdirectory of a data directory that holds etcd's database and WAL.
const MEMBER: &str = "member";
/// Files that etcd (`--auto-tls`), a file system, k3s, RKE2 and OpenShift put beside [`MEMBER`].
const KNOWN_FILES: [&str; 6] =
    ["fixtures", "lost+found", "name", "config", "tombstone", "revision.json"];

/// The data directory and the WAL directory of one member, and the paths derived from them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    /// The path that etcd gets as `--data-dir`.
    pub data_dir: PathBuf,
    /// The path that a restore swaps: the data directory, or its `member` subdirectory.
    pub(crate) swapped: PathBuf,
    /// The path of `swapped` relative to the data directory: empty, or `member`.
    pub(crate) below: &'static str,
    /// Whether the data directory is a mount point.
    is_mount_point: bool,
    /// See [`Self::disposable`].
    is_disposable: bool,
    /// The active mount points inside the data directory and the WAL directory.
    inner_mounts: Vec<PathBuf>,
    /// The paths inside these directories at which the next boot mounts a file system.
    inner_boot_mounts: Vec<PathBuf>,
    /// The separate WAL directory, if the member has one.
    pub wal: Option<WalPlace>,
}

/// A WAL directory outside the data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalPlace {
    /// The path that etcd gets as `--wal-dir`.
    pub wal_dir: PathBuf,
    /// Whether the WAL directory is a mount point.
    pub is_mount_point: bool,
}

impl Place {
    /// The path that a restore swaps: the data directory, or its `member` subdirectory.
    pub fn exchanged(&self) -> &Path {
        &self.swapped
    }

    /// The paths for a data directory and an optional WAL directory. Both must be absolute and free
    /// of symbolic links. [`Self::for_restore`], [`Self::for_last_restore`] and
    /// [`Fence::locate`](crate::Fence::locate) adapt the result to the files that exist.
    pub fn new(data_dir: &Path, wal_dir: Option<&Path>, mount_points: &[PathBuf]) -> Self {
        let is_mount_point = |path: &Path| mount_points.iter().any(|mount| mount == path);
        let (swapped, below) = if is_mount_point(data_dir) {
            (data_dir.join(MEMBER), MEMBER)
        } else {
            (data_dir.to_owned(), "")
        };
        // etcd's default WAL location does not count as a separate directory.
        let wal_dir = wal_dir.filter(|wal_dir| *wal_dir != data_dir.join("member/wal"));
        let wal = wal_dir.map(|wal_dir| WalPlace {
            wal_dir: wal_dir.to_owned(),
            is_mount_point: is_mount_point(wal_dir),
        });
        let is_mount_point = is_mount_point(data_dir);
        let mut place = Self {
            data_dir: data_dir.to_owned(),
            swapped,
            below,
            is_mount_point,
            is_disposable: false,
            inner_mounts: Vec::new(),
            inner_boot_mounts: Vec::new(),
            wal,
        };
        place.inner_mounts = place.select_inner(mount_points);
        place
    }

    /// Adds the mount points of the next boot, which need not be mounted at present.
    #[must_use]
    pub fn with_boot_mounts(self, mount_points: &[PathBuf]) -> Self {
        Self { inner_boot_mounts: self.select_inner(mount_points), ..self }
    }

    /// Declares that etcd's start script may delete the whole data directory. The old data must then
    /// not stay inside it, so the files beside `member` are moved aside too, if that is possible.
    #[must_use]
    pub fn disposable(self) -> Self {
        let holds_wal =
            self.wal.as_ref().is_some_and(|wal| is_inside(&wal.wal_dir, &self.data_dir));
        Self { is_disposable: self.inner_mounts.is_empty() && !holds_wal, ..self }
    }

    fn select_inner(&self, mount_points: &[PathBuf]) -> Vec<PathBuf> {
        let is_inner = |mount: &&PathBuf| {
            is_inside(mount, &self.data_dir)
                || self.wal.as_ref().is_some_and(|wal| is_inside(mount, &wal.wal_dir))
        };
        mount_points.iter().filter(is_inner).cloned().collect()
    }

    /// Fails if moving the current data aside would take a mount along.
    pub(crate) fn check_movable(&self) -> Result<(), Error> {
        self.check_none_is_moved(&self.inner_mounts)
    }

    /// Like [`Self::check_movable`], and also fails if the next boot would hide new data below a
    /// mount.
    pub(crate) fn check_replaceable(&self) -> Result<(), Error> {
        self.check_movable()?;
        self.check_none_is_moved(&self.inner_boot_mounts)
    }

    fn check_none_is_moved(&self, mount_points: &[PathBuf]) -> Result<(), Error> {
        let renamed_wal = self.wal.as_ref().filter(|wal| !wal.is_mount_point);
        let is_moved = |mount: &&PathBuf| {
            mount.starts_with(&self.swapped)
                || renamed_wal.is_some_and(|wal| mount.starts_with(&wal.wal_dir))
        };
        let moved = mount_points.iter().find(is_moved);
        moved.map_or(Ok(()), |mount| Err(Error::MountInside { mount_point: mount.clone() }))
    }

    /// The place for a new restore: only `member` is exchanged if the data directory holds anything
    /// else that must stay, or if this user may not rename it.
    pub fn for_restore(&self, disk: &dyn Disk) -> Result<Self, Error> {
        let mut has_other_files = names_in(disk, &self.data_dir)?.iter().any(|name| name != MEMBER);
        if has_other_files && self.is_disposable {
            // A fence that began on `member` stays there.
            let member = self.data_dir.join(MEMBER);
            let found = disk.stat(&member).at("inspecting", &member)?;
            has_other_files = found.is_some_and(|found| !found.is_directory);
        }
        let found = disk.stat(&self.data_dir).at("inspecting", &self.data_dir)?;
        let is_fixed =
            found.is_some_and(|found| found.is_directory) && !disk.may_rename(&self.data_dir);
        Ok(if has_other_files || is_fixed { self.member_only() } else { self.clone() })
    }

    /// The place for resuming or rolling back the last restore, judged by its journal or by the data
    /// that it moved aside.
    pub fn for_last_restore(&self, disk: &dyn Disk) -> Result<Self, Error> {
        let (current, journal) = (self.for_restore(disk)?, self.journal());
        if current == *self || disk.stat(&journal).at("inspecting", &journal)?.is_some() {
            return Ok(self.clone());
        }
        let journal = current.journal();
        let is_interrupted = disk.stat(&journal).at("inspecting", &journal)?.is_some();
        let inside = current.newest_before(disk)?.map(|(_, time)| time);
        let is_whole = match self.newest_before(disk)? {
            // An interrupted rollback can leave the directory from which it took `member`.
            Some((path, time)) => Some(time) > inside && !is_empty_directory(disk, &path)?,
            None => false,
        };
        Ok(if is_whole && !is_interrupted { self.clone() } else { current })
    }

    /// The place for the fence `id`. A fence stays where it began, whatever files have appeared in
    /// the data directory since.
    pub(crate) fn for_fence(&self, disk: &dyn Disk, id: &str) -> Result<Self, Error> {
        if self.is_disposable
            && names_in(disk, &self.data_dir)?.contains(&format!("{MEMBER}.fenced-{id}"))
        {
            return Ok(self.member_only());
        }
        let current = self.for_restore(disk)?;
        if current == *self {
            return Ok(current);
        }
        let name = file_name(&self.data_dir).to_string_lossy().into_owned();
        let stems =
            ["fenced", "staged", "undone", "recovery"].map(|word| format!("{name}.{word}-{id}"));
        let is_of_fence = |sibling: &String| {
            let mut rests = stems.iter().filter_map(|stem| sibling.strip_prefix(stem));
            rests.any(|rest| rest.is_empty() || rest.starts_with('.'))
        };
        let has_begun = names_beside(disk, &self.data_dir)?.iter().any(is_of_fence);
        Ok(if has_begun { self.clone() } else { current })
    }

    /// Whether the data directory is missing, is empty, or holds a file that suggests that etcd has
    /// used it.
    pub fn may_be_data_dir(&self, disk: &dyn Disk) -> Result<bool, Error> {
        let is_known = |name: &String| {
            name.split(['.', '-', '_']).next() == Some(MEMBER) || KNOWN_FILES.contains(&&**name)
        };
        let names = names_in(disk, &self.data_dir)?;
        Ok(names.is_empty() || names.iter().any(is_known))
    }

    fn member_only(&self) -> Self {
        Self { swapped: self.data_dir.join(MEMBER), below: MEMBER, ..self.clone() }
    }

    /// The place that exchanges the whole data directory, if this one does not and that is possible.
    pub(crate) fn whole(&self) -> Option<Self> {
        let whole = || Self { swapped: self.data_dir.clone(), below: "", ..self.clone() };
        (!self.below.is_empty() && !self.is_mount_point).then(whole)
    }

    /// The same as [`Self::exchanged`].
    pub fn swapped(&self) -> &Path {
        &self.swapped
    }

    pub(crate) fn part(&self) -> PathBuf {
        with_suffix(&self.swapped, ".part")
    }

    pub(crate) fn blocked(&self) -> PathBuf {
        with_suffix(&self.swapped, ".blocked")
    }

    /// The path of the restore journal.
    pub fn journal(&self) -> PathBuf {
        with_suffix(&self.swapped, ".restore.json")
    }

    /// The path to which a restore at `time` moves the old data.
    pub fn before(&self, time: &str) -> PathBuf {
        with_suffix(&self.swapped, &format!(".before-{time}"))
    }

    /// The path to which a rollback at `time` moves the restored data.
    pub fn undone(&self, time: &str) -> PathBuf {
        with_suffix(&self.swapped, &format!(".undone-{time}"))
    }

    /// The path of the database in `swapped`, which is an old or new version of the swapped
    /// directory.
    pub(crate) fn database_in(&self, swapped: &Path) -> PathBuf {
        swapped.join(self.strip("member/snap/db"))
    }

    /// Converts a path relative to the data directory into one relative to the swapped directory.
    pub(crate) fn strip<'a>(&self, path: &'a str) -> &'a Path {
        let path = Path::new(path);
        path.strip_prefix(self.below).unwrap_or(path)
    }

    /// The newest directory that an earlier restore moved aside, and the timestamp in its name.
    pub(crate) fn newest_before(
        &self,
        disk: &dyn Disk,
    ) -> Result<Option<(PathBuf, String)>, Error> {
        let mut found = self.moved_aside(disk)?;
        // If a whole data directory was moved aside and holds only `member`, that can be restored
        // alone.
        for (path, time) in self.whole().map_or(Ok(Vec::new()), |whole| whole.moved_aside(disk))? {
            if names_in(disk, &path)? == [MEMBER] {
                found.insert(0, (path.join(MEMBER), time));
            }
        }
        Ok(found.into_iter().max_by(|(_, one), (_, other)| one.cmp(other)))
    }

    /// The directories that restores of this place moved aside, with their timestamps.
    fn moved_aside(&self, disk: &dyn Disk) -> Result<Vec<(PathBuf, String)>, Error> {
        let times = times_after(disk, &self.before(""))?;
        Ok(times.into_iter().map(|time| (self.before(&time), time)).collect())
    }

    /// The timestamps in the names of all that restores and rollbacks have moved aside. The next
    /// one needs a later timestamp, because the names must differ and give the order for rollbacks.
    pub fn used_times(&self, disk: &dyn Disk) -> Result<Vec<String>, Error> {
        let mut stems = Vec::new();
        for place in self.whole().iter().chain([self]) {
            stems.extend([place.before(""), place.undone("")]);
        }
        stems.extend(self.wal.iter().flat_map(|wal| [wal.before(""), wal.undone("")]));
        let mut times = Vec::new();
        for stem in stems {
            times.extend(times_after(disk, &stem)?);
        }
        Ok(times)
    }
}

/// The timestamps that give an existing path when they are appended to `stem`.
fn times_after(disk: &dyn Disk, stem: &Path) -> Result<Vec<String>, Error> {
    let prefix = file_name(stem).to_string_lossy().into_owned();
    let names = names_beside(disk, stem)?;
    let times = names.iter().filter_map(|name| name.strip_prefix(&prefix));
    Ok(times.filter(|time| is_time(time)).map(str::to_owned).collect())
}

/// The names in the parent directory of `path`; none if this user may not list it.
fn names_beside(disk: &dyn Disk, path: &Path) -> Result<Vec<String>, Error> {
    match names_in(disk, &parent(path)) {
        Err(Error::Io { error, .. }) if error.kind() == ErrorKind::PermissionDenied => {
            Ok(Vec::new())
        }
        names => names,
    }
}

fn is_inside(path: &Path, directory: &Path) -> bool {
    path != directory && path.starts_with(directory)
}

/// The names in a directory; none if `path` is not a directory.
pub(crate) fn names_in(disk: &dyn Disk, path: &Path) -> Result<Vec<String>, Error> {
    match disk.stat(path).at("inspecting", path)? {
        Some(found) if found.is_directory => disk.list(path).at("listing", path),
        _ => Ok(Vec::new()),
    }
}

pub(crate) fn is_empty_directory(disk: &dyn Disk, path: &Path) -> Result<bool, Error> {
    let is_directory = disk.stat(path).at("inspecting", path)?.is_some_and(|it| it.is_directory);
    Ok(is_directory && disk.list(path).at("listing", path)?.is_empty())
}

impl WalPlace {
    pub(crate) fn part(&self) -> PathBuf {
        if self.is_mount_point {
            self.wal_dir.join("restore.part")
        } else {
            with_suffix(&self.wal_dir, ".part")
        }
    }

    /// The path to which a restore at `time` moves the old WAL.
    pub fn before(&self, time: &str) -> PathBuf {
        self.aside("before", time)
    }

    pub(crate) fn undone(&self, time: &str) -> PathBuf {
        self.aside("undone", time)
    }

    fn aside(&self, word: &str, time: &str) -> PathBuf {
        if self.is_mount_point {
            self.wal_dir.join(format!("{word}-{time}"))
        } else {
            with_suffix(&self.wal_dir, &format!(".{word}-{time}"))
        }
    }
}

/// Whether `text` is a timestamp as a restore writes it, such as `20261120T101112Z`.
fn is_time(text: &str) -> bool {
    let pattern = b"00000000T000000Z";
    text.len() == pattern.len()
        && text.bytes().zip(pattern).all(|(byte, model)| match model {
            b'0' => byte.is_ascii_digit(),
            letter => byte == *letter,
        })
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = file_name(path);
    name.push(suffix);
    path.with_file_name(name)
}

fn file_name(path: &Path) -> OsString {
    path.file_name().unwrap_or_default().to_owned()
}

pub(crate) fn parent(path: &Path) -> PathBuf {
    match path.parent() {
        Some(parent) if parent.as_os_str().is_empty() => PathBuf::from("."),
        Some(parent) => parent.to_owned(),
        None => PathBuf::from("/"),
    }
}

/// Creates the missing parent directories of `path`, durably.
pub(crate) fn make_parents(disk: &dyn Disk, path: &Path) -> Result<(), Error> {
    let parent = parent(path);
    if parent == path || disk.stat(&parent).at("inspecting", &parent)?.is_some() {
        return Ok(());
    }
    make_parents(disk, &parent)?;
    disk.create_directory(&parent, 0o700).at("creating", &parent)?;
    let above = self::parent(&parent);
    disk.sync_directory(&above).at("syncing", &above)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(data: &str, wal: Option<&str>, mounts: &[&str], want: &[(&str, &str)]) {
        let mounts: Vec<_> = mounts.iter().map(PathBuf::from).collect();
        let place = Place::new(Path::new(data), wal.map(Path::new), &mounts);
        let mut got = vec![
            ("swapped", place.swapped.clone()),
            ("part", place.part()),
            ("before", place.before("T")),
            ("journal", place.journal()),
            ("database", place.database_in(&place.part())),
        ];
        if let Some(wal) = &place.wal {
            got.extend([("wal part", wal.part()), ("wal before", wal.before("T"))]);
        }
        let got: Vec<_> = got.iter().map(|(name, path)| (*name, path.to_str().unwrap())).collect();
        assert_eq!(got, want);
    }

    #[test]
    fn a_plain_directory() {
        check(
            "/var/lib/etcd",
            None,
            &["/", "/var"],
            &[
                ("swapped", "/var/lib/etcd"),
                ("part", "/var/lib/etcd.part"),
                ("before", "/var/lib/etcd.before-T"),
                ("journal", "/var/lib/etcd.restore.json"),
                ("database", "/var/lib/etcd.part/member/snap/db"),
            ],
        );
    }

    #[test]
    fn a_mount_point_with_the_log_on_another() {
        check(
            "/var/lib/etcd",
            Some("/wal"),
            &["/var/lib/etcd", "/wal"],
            &[
                ("swapped", "/var/lib/etcd/member"),
                ("part", "/var/lib/etcd/member.part"),
                ("before", "/var/lib/etcd/member.before-T"),
                ("journal", "/var/lib/etcd/member.restore.json"),
                ("database", "/var/lib/etcd/member.part/snap/db"),
                ("wal part", "/wal/restore.part"),
                ("wal before", "/wal/before-T"),
            ],
        );
    }

    #[test]
    fn a_log_beside_the_data_and_one_in_it() {
        check(
            "/d/etcd",
            Some("/w/log"),
            &[],
            &[
                ("swapped", "/d/etcd"),
                ("part", "/d/etcd.part"),
                ("before", "/d/etcd.before-T"),
                ("journal", "/d/etcd.restore.json"),
                ("database", "/d/etcd.part/member/snap/db"),
                ("wal part", "/w/log.part"),
                ("wal before", "/w/log.before-T"),
            ],
        );
        let place = Place::new(Path::new("/d"), Some(Path::new("/d/member/wal")), &[]);
        assert_eq!(place.wal, None);
    }

    #[test]
    fn a_mount_point_must_not_be_moved() {
        for (wal, mounts, is_movable) in [
            (None, &["/", "/d", "/d2/member"][..], true),
            (None, &["/d", "/d/backups", "/d/member.before-T/wal"], true),
            (Some("/w"), &["/w", "/w/other"], true),
            (None, &["/d/member"], false),
            (None, &["/d", "/d/member/snap"], false),
            (Some("/d/member/wal"), &["/d/member/wal"], false),
            (Some("/w"), &["/w/0.wal"], false),
        ] {
            let mounts: Vec<_> = mounts.iter().map(PathBuf::from).collect();
            let place = Place::new(Path::new("/d"), wal.map(Path::new), &mounts);
            assert_eq!(place.check_movable().is_ok(), is_movable, "{mounts:?}");
        }
    }

    #[test]
    fn a_mount_of_the_next_boot_prevents_a_restore_but_no_rollback() {
        let place = Place::new(Path::new("/d"), None, &[]).with_boot_mounts(&["/d/member".into()]);
        assert!(matches!(place.check_replaceable(), Err(Error::MountInside { .. })));
        place.check_movable().unwrap();
    }

    #[test]
    fn only_timestamps_identify_previous_directories() {
        assert!(is_time("20261120T101112Z"));
        for other in ["upgrade-3.7.tgz", "", "20261120T101112Zx", "2026112xT101112Z"] {
            assert!(!is_time(other), "{other}");
        }
    }
}
