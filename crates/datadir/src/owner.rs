//! Gives new files to the user that etcd runs as.
//!
//! That user is inferred from the data that is replaced. etcd's files are better evidence than
//! their directory, which may belong to root and be open to others. Root counts only if there is no
//! other owner: an administrator may have copied a file by hand, and root can open any user's files.

use crate::disk::{Disk, Stat};
use crate::error::{At, Error};
use crate::paths::{Place, names_in};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

const ROOT: u32 = 0;
/// The permission bits that let a directory's group create files in it.
const GROUP_MAY_CREATE: u32 = 0o030;
/// The permission bits that let every user create files in a directory.
const OTHERS_MAY_CREATE: u32 = 0o003;

/// An existing path whose owner and SELinux label new files get.
#[derive(Clone, Debug)]
pub(crate) struct Owner {
    path: PathBuf,
    found: Stat,
    /// Whether `path` is a directory above the replaced data, and so only a guess at etcd's user.
    is_guess: bool,
}

/// The owners for the new directories of one member.
#[derive(Clone, Debug)]
pub(crate) struct Owners {
    /// The owner of the files in the data directory.
    pub data: Owner,
    /// The owner of the WAL files.
    pub wal: Owner,
}

impl Owners {
    /// Finds the owners of the old data. `swapped` and `wal_dir` are the present paths of the
    /// swapped directory and of the separate WAL directory.
    pub(crate) fn find(
        disk: &dyn Disk,
        place: &Place,
        swapped: &Path,
        wal_dir: Option<&Path>,
    ) -> Result<Self, Error> {
        let below = |path| swapped.join(place.strip(path));
        let mut data = vec![below("member/snap/db"), below("member/snap"), below("member/wal")];
        data.extend([below("member"), swapped.to_owned()]);
        let mut wal = Vec::new();
        if let Some(wal_dir) = wal_dir {
            let segment = names_in(disk, wal_dir)?.into_iter().find(|name| name.ends_with(".wal"));
            wal.extend(segment.map(|name| wal_dir.join(name)));
            wal.push(wal_dir.to_owned());
        }
        let mut data = existing(disk, &data)?;
        let mut wal = existing(disk, &wal)?;
        // If only `member` is swapped, the data directory is the last evidence.
        if data.is_empty() || !place.below.is_empty() {
            data.push(Owner::above(disk, swapped)?);
        }
        if let Some(wal_dir) = wal_dir.filter(|_| wal.is_empty()) {
            wal.push(Owner::above(disk, wal_dir)?);
        }
        let data_owner = best(&data, &wal).ok_or_else(not_found).at("inspecting", swapped)?;
        let wal_owner = wal_dir.and_then(|_| best(&wal, &data));
        Ok(Self { wal: wal_owner.unwrap_or_else(|| data_owner.clone()), data: data_owner })
    }
}

fn not_found() -> std::io::Error {
    ErrorKind::NotFound.into()
}

/// The owners of those paths that exist.
fn existing(disk: &dyn Disk, paths: &[PathBuf]) -> Result<Vec<Owner>, Error> {
    let mut owners = Vec::new();
    for path in paths {
        let found = disk.stat(path).at("inspecting", path)?;
        owners.extend(found.map(|found| Owner { path: path.clone(), found, is_guess: false }));
    }
    Ok(owners)
}

/// The first owner other than root, from the directory's own evidence or else from the member's
/// `other` directory. A guess comes last.
fn best(own: &[Owner], other: &[Owner]) -> Option<Owner> {
    let all = own.iter().chain(other.iter().filter(|owner| !owner.is_guess));
    all.min_by_key(|owner| (owner.found.user == ROOT, owner.is_guess)).cloned()
}

impl Owner {
    /// The owner of the nearest existing ancestor of `path`.
    fn above(disk: &dyn Disk, path: &Path) -> Result<Self, Error> {
        for above in path.ancestors().skip(1) {
            if let Some(found) = disk.stat(above).at("inspecting", above)? {
                return Ok(Self { path: above.to_owned(), found, is_guess: true });
            }
        }
        Err(not_found()).at("inspecting", path)
    }

    /// Gives a new file or directory to this owner.
    ///
    /// Only root can give files away. Any other user keeps them, unless that would lock out the
    /// user whose data is replaced.
    pub(crate) fn give(&self, disk: &dyn Disk, path: &Path) -> Result<(), Error> {
        match disk.adopt(path, &self.path) {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                let new = disk.stat(path).at("inspecting", path)?;
                let may_keep = new.is_some_and(|new| self.accepts(&new));
                if self.is_guess || may_keep { Ok(()) } else { Err(error) }
            }
            adopted => adopted,
        }
        .at("setting the owner of", path)
    }

    /// Whether `new` could not be given to this owner, but is usable anyway.
    fn accepts(&self, new: &Stat) -> bool {
        let is_given = (new.user, new.group) == (self.found.user, self.found.group);
        !is_given && [ROOT, new.user].contains(&self.found.user)
    }

    /// Sets the owner of a new directory that has the permissions of `old` and will replace it. It
    /// gets the owner of `old` if that lets this owner create files, and this owner otherwise.
    pub(crate) fn give_directory(
        &self,
        disk: &dyn Disk,
        path: &Path,
        old: &Path,
    ) -> Result<(), Error> {
        let is_open = |old: &Stat| {
            let allows = |bits| old.mode & bits == bits;
            old.user == self.found.user
                || allows(OTHERS_MAY_CREATE)
                || old.group == self.found.group && allows(GROUP_MAY_CREATE)
        };
        if disk.stat(old).at("inspecting", old)?.is_some_and(|old| is_open(&old)) {
            match disk.adopt(path, old) {
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
                adopted => return adopted.at("setting the owner of", path),
            }
        }
        self.give(disk, path)
    }

    /// Gives `path` and all below it to this owner, if `path` exists.
    pub(crate) fn give_tree(&self, disk: &dyn Disk, path: &Path) -> Result<(), Error> {
        if disk.stat(path).at("inspecting", path)?.is_none() {
            return Ok(());
        }
        for name in names_in(disk, path)? {
            self.give_tree(disk, &path.join(name))?;
        }
        self.give(disk, path)
    }
}
