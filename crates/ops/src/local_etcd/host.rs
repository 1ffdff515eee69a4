//! Access to this host's files and to systemd. Tests substitute a directory and canned replies.

use super::properties::Properties;
use crate::runtime::context::PartOf;
use crate::runtime::error::Failure;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

/// Size limit of a file with settings, in bytes.
const MAX_FILE_BYTES: u64 = 1 << 20;
/// Maximum number of components that are followed in a path, which ends a loop of links.
const PATH_STEPS_MAX: usize = 256;
/// Timeout for one `systemctl` query.
const SYSTEMCTL_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs `systemctl` with arguments. Returns its output, or the reason why it failed.
pub(super) type Systemctl = Box<dyn Fn(&[&str]) -> Result<String, String>>;

/// The host that is searched.
pub(super) struct Host {
    /// The directory below which absolute paths are looked up.
    pub root: PathBuf,
    pub systemctl: Systemctl,
    /// The recovery for which the host is searched.
    pub part_of: PartOf,
}

impl Host {
    pub(super) fn local() -> Self {
        Self::during(PartOf::Nothing)
    }

    pub(super) fn during(part_of: PartOf) -> Self {
        Self { root: PathBuf::from("/"), systemctl: Box::new(run_systemctl), part_of }
    }

    /// A node of which a container sees only some directories, below `root`.
    pub(super) fn mounted_at(root: &Path) -> Self {
        Self {
            root: root.to_owned(),
            systemctl: Box::new(|_| Err("systemd is not visible".to_owned())),
            part_of: PartOf::Nothing,
        }
    }

    pub(super) fn locate(&self, path: impl AsRef<Path>) -> PathBuf {
        let path = path.as_ref();
        let Ok(below) = path.strip_prefix("/") else { return path.to_owned() };
        let located = self.root.join(below);
        // The links in /proc are read, not followed.
        if self.root.parent().is_none() || below.starts_with("proc") || located.exists() {
            return located;
        }
        self.follow_links(path).unwrap_or(located)
    }

    /// Resolves symbolic links with `root` as the root directory. `None` if the file is missing.
    pub(super) fn follow_links(&self, path: &Path) -> Option<PathBuf> {
        let (mut resolved, mut rest) = (self.root.clone(), path.to_owned());
        for _ in 0..PATH_STEPS_MAX {
            let mut parts = rest.components();
            match parts.next() {
                None => return resolved.exists().then_some(resolved),
                Some(Component::RootDir) => resolved.clone_from(&self.root),
                Some(Component::ParentDir) if resolved != self.root => _ = resolved.pop(),
                Some(Component::Normal(name)) => resolved.push(name),
                Some(_) => {}
            }
            rest = match fs::read_link(&resolved) {
                Ok(target) if resolved.pop() => target.join(parts),
                _ => parts.collect(),
            };
        }
        None
    }

    pub(super) fn exists(&self, path: impl AsRef<Path>) -> bool {
        self.locate(path).exists()
    }

    /// Whether a file is known not to exist. One in a directory that this user cannot read may exist.
    pub(super) fn is_missing(&self, path: &Path) -> bool {
        self.locate(path).try_exists().is_ok_and(|exists| !exists)
    }

    pub(super) fn is_readable(&self, path: &Path) -> bool {
        let path = self.locate(path);
        path.is_file() && File::open(path).is_ok()
    }

    /// The device and inode of a file.
    pub(super) fn file_id(&self, path: impl AsRef<Path>) -> Option<(u64, u64)> {
        fs::metadata(self.locate(path)).ok().map(|found| (found.dev(), found.ino()))
    }

    pub(super) fn link_target(&self, path: impl AsRef<Path>) -> Option<PathBuf> {
        fs::read_link(self.locate(path)).ok()
    }

    /// The sorted names in a directory. Empty if it cannot be read.
    pub(super) fn list(&self, directory: impl AsRef<Path>) -> Vec<String> {
        let entries = fs::read_dir(self.locate(directory)).into_iter().flatten().flatten();
        let mut names: Vec<_> =
            entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
        names.sort();
        names
    }

    /// The paths that match a pattern with one `*` in its file name, each with the text that the
    /// `*` stands for. A path without `*` is returned as it is.
    pub(super) fn expand_wildcard(&self, pattern: &str) -> Vec<(PathBuf, String)> {
        let (directory, name) = pattern.rsplit_once('/').unwrap_or((".", pattern));
        let Some((prefix, suffix)) = name.split_once('*') else {
            return vec![(pattern.into(), String::new())];
        };
        let matching = |name: String| {
            let part = name.strip_prefix(prefix)?.strip_suffix(suffix)?;
            Some((Path::new(directory).join(&name), part.to_owned()))
        };
        self.list(directory).into_iter().filter_map(matching).collect()
    }

    /// Reads a regular file of limited size.
    pub(super) fn read(&self, path: impl AsRef<Path>) -> Result<String, Failure> {
        let path = path.as_ref();
        read_limited(&self.locate(path)).map_err(|error| {
            let failure = Failure::io("reading etcd's settings from", path, &error);
            match error.kind() {
                io::ErrorKind::PermissionDenied => failure.remedy(
                    "run the command as root. To only connect to etcd, you can instead set \
                     --endpoints, --cacert, --cert and --key",
                ),
                _ => failure,
            }
        })
    }

    /// The text of an executable that starts with `#!`.
    pub(super) fn read_script(&self, path: &str) -> Option<String> {
        self.read(path).ok().filter(|text| text.starts_with("#!"))
    }
}

fn read_limited(path: &Path) -> io::Result<String> {
    let found = fs::metadata(path)?;
    if !found.is_file() || found.len() > MAX_FILE_BYTES {
        return Err(io::Error::other("not a regular file of at most 1.0 MB"));
    }
    let mut bytes = Vec::new();
    File::open(path)?.take(MAX_FILE_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// The comma-separated `properties` of a unit. Empty if systemd cannot be asked.
pub(crate) fn unit_properties(unit: &str, properties: &str) -> Properties {
    Properties(run_systemctl(&["show", unit, "--property", properties]).unwrap_or_default())
}

pub(super) fn run_systemctl(arguments: &[&str]) -> Result<String, String> {
    let mut command = Command::new("systemctl");
    command.args(arguments).stdin(Stdio::null());
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || drop(sender.send(command.output())));
    let output = receiver
        .recv_timeout(SYSTEMCTL_TIMEOUT)
        .map_err(|_| "systemctl timed out".to_owned())?
        .map_err(|error| format!("cannot run systemctl: {error}"))?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(String::from_utf8_lossy(&output.stderr).trim().replace('\n', " ")),
    }
}
