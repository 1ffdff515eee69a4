//! Maps a path on a container's volume to the host, where it exists while the container is stopped.

use std::path::{Path, PathBuf};

/// A line of a mount table (proc_pid_mountinfo(5)).
struct Mount<'a> {
    device: &'a str,
    /// The mounted directory, as a path in its file system.
    root: PathBuf,
    target: PathBuf,
    file_system: &'a str,
}

fn parse(line: &str) -> Option<Mount<'_>> {
    let mut fields = line.split(' ').skip(2);
    let device = fields.next()?;
    let mut paths = fields.map(|field| PathBuf::from(field.replace("\\040", " ")));
    let file_system = line.split_once(" - ").and_then(|(_, rest)| rest.split(' ').next());
    let file_system = file_system.unwrap_or_default();
    Some(Mount { device, root: paths.next()?, target: paths.next()?, file_system })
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

/// Whether the data in `path` is deleted after the process with this mount table has exited. That is so
/// in a unit's private `/tmp`, and in the writable layer of a container, which has its own root.
pub(in crate::local_etcd) fn is_discarded_at_exit(
    path: &Path,
    mounts: &str,
    has_own_root: bool,
) -> bool {
    let database = path.join("member/snap");
    let covering = mounts.lines().filter_map(parse).filter(|it| database.starts_with(&it.target));
    covering.max_by_key(|mount| mount.target.components().count()).is_some_and(|mount| {
        let is_layer = mount.target.parent().is_none() && mount.file_system.contains("overlay");
        (has_own_root && is_layer) || mount.root.to_string_lossy().contains("/systemd-private-")
    })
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

    #[test]
    fn only_a_layer_or_a_private_tmp_is_discarded() {
        let mounts = "7 6 0:50 / / rw - overlay overlay rw\n\
                      8 7 8:2 /etcd /data rw - ext4 /dev/sda2 rw\n\
                      9 7 0:51 / /memory rw shared:1 - tmpfs tmpfs rw\n\
                      10 7 8:2 /tmp/systemd-private-1-etcd.service-a/tmp /tmp rw - ext4 /dev/sda2 rw";
        for (path, has_own_root, want) in [
            ("/default.etcd", true, true),
            ("/data-restored", true, true),
            ("/default.etcd", false, false),
            ("/data/m1", true, false),
            ("/memory", true, false),
            ("/tmp/etcd", false, true),
        ] {
            assert_eq!(is_discarded_at_exit(Path::new(path), mounts, has_own_root), want, "{path}");
        }
    }
}
