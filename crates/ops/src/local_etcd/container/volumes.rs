//! Maps a path on a container's volume to the host, where it exists while the container is stopped.

use std::path::{Path, PathBuf};

/// A line of a mount table (proc_pid_mountinfo(5)).
struct Mount<'a> {
    device: &'a str,
    /// The mounted directory, as a path in its file system.
    root: PathBuf,
    target: PathBuf,
}

fn parse(line: &str) -> Option<Mount<'_>> {
    let mut fields = line.split(' ').skip(2);
    let device = fields.next()?;
    let mut paths = fields.map(|field| PathBuf::from(field.replace("\\040", " ")));
    Some(Mount { device, root: paths.next()?, target: paths.next()? })
}

fn rebase(path: &Path, from: &Path, to: &Path) -> Option<PathBuf> {
    Some(to.components().chain(path.strip_prefix(from).ok()?.components()).collect())
}

/// The host's possible paths for a container's `path`, from the mount tables of both. The container's
/// root directory is no volume, because it is unmounted when the container stops.
pub(in crate::local_etcd) fn paths_on_host(
    path: &Path,
    container: &str,
    host: &str,
) -> Vec<PathBuf> {
    let volume = container
        .lines()
        .filter_map(parse)
        .filter(|mount| mount.target.parent().is_some() && path.starts_with(&mount.target))
        .max_by_key(|mount| mount.target.components().count());
    let Some(volume) = volume else { return Vec::new() };
    let Some(stored) = rebase(path, &volume.target, &volume.root) else { return Vec::new() };
    let mounts = host.lines().filter_map(parse).filter(|mount| mount.device == volume.device);
    mounts.filter_map(|mount| rebase(&stored, &mount.root, &mount.target)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_volume_has_a_path_on_the_host() {
        let container = "7 6 0:50 / / rw\n8 7 8:2 /my\\040etcd /data rw";
        let host = "1 0 8:1 / / rw\n2 1 8:2 / /srv rw\n3 1 0:50 / /run/rootfs rw";
        let map = |path: &str| paths_on_host(Path::new(path), container, host);
        assert_eq!(map("/data/m1"), [PathBuf::from("/srv/my etcd/m1")]);
        assert!(map("/default.etcd").is_empty());
    }
}
