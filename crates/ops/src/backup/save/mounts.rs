//! Refuses to save below a mount point that is not mounted, because the backup would land on the
//! host's own disk and be lost with the host. Mount points are known from fstab and from earlier
//! saves.

use crate::access::mounts::{FSTAB, fstab_mount_points, mount_points};
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use rekindle_os::advice;
use rekindle_os::command::ShellCommand;
use rekindle_os::directory::Directory;
use rekindle_os::fs::{Durability, write_atomic};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// File in the staging directory that lists known mount points, one per line.
const MOUNTS_FILE: &str = "mounts";

/// Returns the device number of the file system that holds a path.
type DeviceLookup<'a> = &'a dyn Fn(&Path) -> Option<u64>;

/// Refuses a file below a known mount point that is not mounted.
pub(super) fn check(spool: &Path, file: &Path) -> Result<(), Failure> {
    check_with(spool, file, &device_id)?;
    let fstab = fs::read_to_string(FSTAB).unwrap_or_default();
    // If the active mounts cannot be read, the fstab check is skipped.
    mount_points().map_or(Ok(()), |mounted| check_fstab(&fstab, file, &mounted))
}

/// Records the mount point of a saved file. A failure is only a warning.
pub(super) fn remember(context: &Context, spool: &Path, file: &Path) {
    if let Err(error) = remember_with(spool, file, &device_id) {
        let (path, file) = (spool.join(MOUNTS_FILE), file.display());
        context.warn(format!(
            "cannot record the mount point of {file} in {}: {error}",
            path.display()
        ));
    }
}

fn device_id(path: &Path) -> Option<u64> {
    fs::metadata(path).ok().map(|found| found.dev())
}

fn check_with(spool: &Path, file: &Path, device: DeviceLookup<'_>) -> Result<(), Failure> {
    let canonical = canonical_path(file);
    let is_unmounted = |mount: &&PathBuf| canonical.starts_with(mount) && !is_mount(mount, device);
    let Some(mount) = read_known_mounts(spool).into_iter().find(|mount| is_unmounted(&mount))
    else {
        return Ok(());
    };
    let mount = mount.display();
    let message = format!(
        "{mount} is not mounted, but it was a mount point when this host last saved there; \
         nothing was written"
    );
    let known = spool.join(MOUNTS_FILE);
    Err(Failure::refused(message).remedy(format!(
        "mount the file system. If {mount} is no longer a mount point, remove its line from {}",
        known.display()
    )))
}

/// Uses the list of active mounts, because a bind mount can have the same device number as its
/// parent.
fn check_fstab(fstab: &str, file: &Path, mounted: &[PathBuf]) -> Result<(), Failure> {
    let canonical = canonical_path(file);
    let is_unmounted = |mount: &PathBuf| canonical.starts_with(mount) && !mounted.contains(mount);
    let Some(mount) = fstab_mount_points(fstab).find(is_unmounted) else { return Ok(()) };
    let mount = mount.display();
    let message = format!("{mount} is listed in {FSTAB} but is not mounted; nothing was written");
    Err(Failure::refused(message).remedy(advice!(
        "run ",
        ShellCommand::new("mount").location(mount).purpose("mount the destination"),
        ", or choose another destination"
    )))
}

fn remember_with(spool: &Path, file: &Path, device: DeviceLookup<'_>) -> io::Result<()> {
    let canonical = canonical_path(file);
    let mut above = canonical.ancestors().skip(1);
    let mount = above.find(|path| path.parent().is_some() && is_mount(path, device));
    let known = read_known_mounts(spool);
    let Some(mount) = mount.filter(|mount| !known.iter().any(|it| it == mount)) else {
        return Ok(());
    };
    let lines = known.iter().map(PathBuf::as_path).chain([mount]);
    let text: String = lines.map(|mount| format!("{}\n", mount.display())).collect();
    Directory::create(spool)?;
    write_atomic(&spool.join(MOUNTS_FILE), text, 0o666, Durability::Cached)
}

fn read_known_mounts(spool: &Path) -> Vec<PathBuf> {
    let text = fs::read_to_string(spool.join(MOUNTS_FILE)).unwrap_or_default();
    text.lines().filter(|line| line.starts_with('/')).map(PathBuf::from).collect()
}

fn is_mount(path: &Path, device: DeviceLookup<'_>) -> bool {
    let above = path.parent().and_then(device);
    device(path).is_some_and(|its| Some(its) != above)
}

/// The absolute path, with symbolic links resolved in the part that exists.
fn canonical_path(file: &Path) -> PathBuf {
    let path = std::path::absolute(file).unwrap_or_else(|_| file.to_owned());
    let known = path.ancestors().find_map(|above| Some((fs::canonicalize(above).ok()?, above)));
    let canonical =
        known.and_then(|(canonical, above)| Some(canonical.join(path.strip_prefix(above).ok()?)));
    canonical.unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_protocol::exit::Code;

    #[test]
    fn refuses_previously_mounted_directory() {
        let directory = tempfile::tempdir().unwrap();
        let root = fs::canonicalize(directory.path()).unwrap();
        let (spool, mount) = (root.join("spool"), root.join("backup"));
        let file = mount.join("etcd/2026/snapshot.db");
        let root_only = |path: &Path| path.exists().then_some(1);
        let mounted = |path: &Path| path.exists().then(|| 1 + u64::from(path.starts_with(&mount)));
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        let check = |device: DeviceLookup<'_>| check_with(&spool, &file, device);
        // The root file system is not recorded.
        remember_with(&spool, &file, &root_only).unwrap();
        assert!(!spool.exists());
        check(&root_only).unwrap();
        for _ in 0..2 {
            remember_with(&spool, &file, &mounted).unwrap();
        }
        assert_eq!(read_known_mounts(&spool), std::slice::from_ref(&mount));
        check(&mounted).unwrap();
        let refused = check(&root_only).unwrap_err();
        assert_eq!(refused.code, Code::Refused);
        assert!(refused.message.contains(&mount.display().to_string()), "{refused}");
        fs::remove_dir_all(&mount).unwrap();
        check(&root_only).unwrap_err();
        // Paths outside the mount point are not affected.
        check_with(&spool, &root.join("backups/snapshot.db"), &root_only).unwrap();
    }

    /// A host's first backup has no recorded mount points, so only fstab can protect it.
    #[test]
    fn refuses_unmounted_fstab_entry() {
        let fstab = "# /dev/sda1 /backup/old ext4\n/dev/sda1 / ext4 defaults 0 1\nUUID=1 none swap sw 0 0\n\n\
                     nas:/etcd\t/no/back\\040up nfs rw\n";
        let expected: Vec<_> = fstab_mount_points(fstab).collect();
        assert_eq!(expected, [PathBuf::from("/no/back up")]);
        let (root_only, file) = ([PathBuf::from("/")], Path::new("/no/back up/etcd/snapshot.db"));
        let refused = check_fstab(fstab, file, &root_only).unwrap_err();
        assert!(refused.message.contains("/no/back up is listed in /etc/fstab"), "{refused}");
        check_fstab(fstab, file, &expected).unwrap();
        check_fstab(fstab, Path::new("/no/back/snapshot.db"), &root_only).unwrap();
    }
}
