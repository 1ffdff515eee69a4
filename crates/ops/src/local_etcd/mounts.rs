//! Maps the paths that a systemd unit sees to the host.

use super::host::Host;
use super::settings::HostPath;
use std::path::{Path, PathBuf};

/// The properties of a unit that mount something in its own view of the file system.
const MOUNT_PROPERTIES: [&str; 4] =
    ["TemporaryFileSystem", "MountImages", "BindReadOnlyPaths", "BindPaths"];

struct Mount {
    property: &'static str,
    target: PathBuf,
    /// The host's directory, if the mount has one.
    source: Option<PathBuf>,
}

/// A unit's view of the file system.
pub(super) struct Mounts<'a> {
    host: &'a Host,
    mounts: Vec<Mount>,
    /// The property because of which no path can be mapped, if any.
    unmappable: Option<&'static str>,
}

impl<'a> Mounts<'a> {
    /// `property` returns a value as `systemctl show` prints it.
    pub(super) fn new(host: &'a Host, property: impl Fn(&'static str) -> String) -> Self {
        let is_set = |name: &&'static str| !["", "no"].contains(&property(name).trim());
        let mut mounts = Vec::new();
        if is_set(&"PrivateTmp") {
            let private = |path| Mount { property: "PrivateTmp", target: path, source: None };
            mounts.extend(["/tmp", "/var/tmp"].map(PathBuf::from).map(private));
        }
        for name in MOUNT_PROPERTIES {
            mounts.extend(property(name).split_whitespace().filter_map(|it| parse(host, name, it)));
        }
        let unmappable = ["RootDirectory", "RootImage", "DynamicUser"].into_iter().find(is_set);
        Self { host, mounts, unmappable }
    }

    /// Translates a path that is already resolved against the working directory.
    pub(super) fn map(&self, inside: HostPath) -> HostPath {
        let unmapped = |property: &str| {
            let doubt = format!(
                "the unit sets {property}, so {} may be another path on the host",
                inside.path.display()
            );
            HostPath { path: inside.path.clone(), doubt: Some(doubt) }
        };
        if inside.doubt.is_some() {
            return inside;
        }
        let real = self.follow_links(&inside.path);
        let is_inside = |mount: &&Mount| mount.target != real && mount.target.starts_with(&real);
        if let Some(mount) = self.mounts.iter().find(is_inside) {
            return unmapped(mount.property);
        }
        let covering = self.mounts.iter().filter(|mount| real.starts_with(&mount.target));
        let mapped = match covering.max_by_key(|mount| mount.target.components().count()) {
            Some(Mount { source: Some(source), target, .. }) => {
                let below = real.components().skip(target.components().count());
                source.components().chain(below).collect()
            }
            Some(mount) => return unmapped(mount.property),
            None => inside.path.clone(),
        };
        HostPath { path: mapped, doubt: self.unmappable.and_then(|name| unmapped(name).doubt) }
    }

    /// Follows the host's symbolic links in `path`, except those that a mount hides.
    fn follow_links(&self, path: &Path) -> PathBuf {
        let mut real = PathBuf::new();
        for part in path {
            real.push(part);
            if !self.mounts.iter().any(|mount| real.starts_with(&mount.target)) {
                real = canonical(self.host, &real);
            }
        }
        real
    }
}

/// Parses `PATH[:OPTIONS]` or `[-]SOURCE[:TARGET[:OPTIONS]]`. systemd skips a mount with `-` if its
/// source is missing.
fn parse(host: &Host, property: &'static str, entry: &str) -> Option<Mount> {
    let mut parts = entry.trim_start_matches(['-', '+']).split(':');
    let first = parts.next()?;
    if entry.starts_with('-') && !host.exists(first) {
        return None;
    }
    let target = parts.next().filter(|_| property != "TemporaryFileSystem").unwrap_or(first);
    let source = property.starts_with("Bind").then(|| first.into());
    target.starts_with('/').then(|| Mount {
        property,
        target: canonical(host, Path::new(target)),
        source,
    })
}

/// `path` without symbolic links, or unchanged if it does not exist.
fn canonical(host: &Host, path: &Path) -> PathBuf {
    let real = host.locate(path).canonicalize().ok();
    let below = real.as_deref().and_then(|real| real.strip_prefix(&host.root).ok());
    below.map_or_else(|| path.to_owned(), |below| Path::new("/").join(below))
}
