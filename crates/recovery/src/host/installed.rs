//! Finds the version of the etcd that the next start will run.

use super::command::run;
use super::unit::{is_isolator, words};
use super::{ServiceManager, StartCommand, current_manifest_path, is_etcd, systemd};
use rekindle_etcd::Version;
use rekindle_ops::local_etcd::manifest::Manifest;
use rekindle_ops::local_etcd::programs::file_name;
use std::collections::BTreeSet;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(5);

impl ServiceManager {
    /// `None` unless the manifest, the unit or the start command names exactly one etcd.
    pub(crate) fn etcd_version(&self) -> Option<Version> {
        match self {
            Self::StaticPod { manifest } => {
                let manifest = Manifest::read(&current_manifest_path(manifest)).ok()?;
                let (_, tag) = manifest.image()?.split('@').next()?.rsplit_once(':')?;
                Version::parse(tag).filter(|version| version.major == 3)
            }
            Self::Pod { version, .. } => *version,
            Self::Systemd { unit } => version_among(&systemd::load(unit).ok()?.words()),
            Self::Command { start, .. } => {
                version_among(&Vec::from_iter(words(&StartCommand::read(start).0)))
            }
        }
    }
}

fn version_among(words: &[&str]) -> Option<Version> {
    // In a container, a path means another file.
    if words.iter().any(|word| is_isolator(file_name(word))) {
        return None;
    }
    let paths = words.iter().filter(|it| it.starts_with('/')).flat_map(std::fs::canonicalize);
    let mut programs: BTreeSet<_> = paths
        .filter(|path| path.to_str().is_some_and(is_etcd) && is_trusted_binary(path))
        .collect();
    version_of(&programs.pop_first().filter(|_| programs.is_empty())?)
}

/// A script may ignore its arguments and start etcd. Another user's program must not run with this user's rights.
fn is_trusted_binary(path: &Path) -> bool {
    let (users, mut magic) = ([0, rustix::process::geteuid().as_raw()], [0; 4]);
    path.metadata().is_ok_and(|file| file.is_file() && users.contains(&file.uid()))
        && std::fs::File::open(path).and_then(|mut file| file.read_exact(&mut magic)).is_ok()
        && magic == *b"\x7fELF"
}

/// The version that an etcd binary reports.
pub(crate) fn version_of(program: &Path) -> Option<Version> {
    is_trusted_binary(program).then_some(())?;
    let mut command = Command::new(program);
    command.arg("--version").env_clear();
    let output = run(command, "etcd", TIMEOUT).ok()?;
    Version::parse(output.lines().next()?.strip_prefix("etcd Version:")?)
}
