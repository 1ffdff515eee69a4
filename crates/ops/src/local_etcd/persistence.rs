//! Finds data that would not outlive etcd's container or unit. An `emptyDir` or a tmpfs is deliberate,
//! and is not reported.

use super::container::volumes::is_discarded_at_exit;
use super::host::Host;
use super::model::LocalEtcd;
use super::process::Process;
use crate::runtime::error::Failure;
use std::path::Path;

/// The settings that name a directory with etcd's data.
const DATA_FLAGS: [&str; 2] = ["data-dir", "wal-dir"];

impl LocalEtcd {
    /// How to make the data persistent.
    pub const PERSISTENCE_REMEDY: &str = "mount a volume at that directory, or point etcd to a \
        directory on its present volume. In a static pod's manifest, --data-dir must match a \
        `mountPath`, and the volume's `hostPath` selects the directory on the host";

    /// Refuses if the manifest or the running process proves that a restart discards etcd's data.
    pub fn ensure_persistent(&self) -> Result<(), Failure> {
        let found = self.outside_volumes().or_else(|| self.discarded_by_process(&Host::local()));
        let Some((flag, path)) = found else { return Ok(()) };
        let message = format!(
            "etcd's data is not on a volume: its --{flag} {path} exists only while its container or \
             unit runs, so a restart will discard the data (found in {})",
            self.origin
        );
        Err(Failure::refused(message).remedy(format!(
            "do not restart etcd before its data is saved. Then {}",
            Self::PERSISTENCE_REMEDY
        )))
    }

    /// The flag and the directory that no volume of the static pod covers.
    fn outside_volumes(&self) -> Option<(&'static str, String)> {
        let container = &self.manifest.as_ref()?.etcd;
        DATA_FLAGS.into_iter().find_map(|flag| {
            let path = self.setting(flag).ok()??;
            container.is_outside_volumes(Path::new(path)).then(|| (flag, path.to_owned()))
        })
    }

    /// The flag and the directory that the running process has on a temporary file system.
    fn discarded_by_process(&self, host: &Host) -> Option<(&'static str, String)> {
        let is_own = |process: &Process| {
            let is_equal = |flag| process.settings.value(flag) == self.flag(flag);
            process.shares_network(host) && is_equal("name") && is_equal("listen-client-urls")
        };
        let Process { pid, settings } = match self.pid {
            Some(pid) => Process::read(host, pid)?,
            None => self.manifest.as_ref().and(Process::all(host).into_iter().find(is_own))?,
        };
        let root = host.file_id(format!("/proc/{pid}/root"))?;
        // The host's own root may be an overlay too.
        let has_own_root = ["/", "/proc/1/root"].iter().all(|it| host.file_id(it) != Some(root));
        let mounts = host.read(format!("/proc/{pid}/mountinfo")).ok()?;
        let directory = host.link_target(format!("/proc/{pid}/cwd"))?;
        DATA_FLAGS.into_iter().find_map(|flag| {
            let path = directory.join(settings.value(flag).filter(|path| !path.is_empty())?);
            // The mount table decides only if no symbolic link leads to another mount.
            let inside = Path::new(&format!("/proc/{pid}/root")).join(path.strip_prefix("/").ok()?);
            let mut parts = inside.ancestors().take(path.components().count().saturating_sub(1));
            (!parts.any(|part| host.locate(part).is_symlink())
                && is_discarded_at_exit(&path, &mounts, has_own_root))
            .then(|| (flag, path.display().to_string()))
        })
    }
}
