//! Finds conditions on this host that would keep etcd from being stopped and started again.

use super::LocalMember;
use crate::host::{KubeletState, ServiceManager, StartSettings, kubelet_state};
use rekindle_ops::error::Failure;
use rekindle_ops::local_etcd::manifest::{stray_etcd_manifests, stray_manifests};
use rekindle_os::exec::shell_quote;
use rustix::fs::{Access, access};
use serde::{Deserialize, Serialize};
use std::path::Path;

/// The settings that name a file without which etcd does not start.
const REQUIRED_FILES: [&str; 6] = [
    "cert-file",
    "key-file",
    "trusted-ca-file",
    "peer-cert-file",
    "peer-key-file",
    "peer-trusted-ca-file",
];

/// A condition on a host that a plan warns about.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Obstacle {
    /// The condition.
    pub message: String,
    /// The action that removes the condition.
    pub remedy: String,
    /// Whether etcd certainly could not be restarted. Only a dry run then continues.
    pub is_blocking: bool,
}

impl Obstacle {
    /// The obstacle as a line of a plan.
    pub(crate) fn warning(&self) -> String {
        format!("  warning: {}; {}\n", self.message, self.remedy)
    }

    /// Refuses if one of the obstacles is blocking.
    pub(crate) fn ensure_none_blocks<'a>(
        obstacles: impl IntoIterator<Item = &'a Self>,
    ) -> Result<(), Failure> {
        let blocking = obstacles.into_iter().find(|obstacle| obstacle.is_blocking);
        blocking.map_or(Ok(()), |it| Err(Failure::refused(&*it.message).remedy(&*it.remedy)))
    }
}

impl LocalMember {
    /// The obstacles to stopping etcd, replacing its data, and starting it with `settings`.
    pub(crate) fn obstacles(&self, settings: &StartSettings) -> Vec<Obstacle> {
        let mut found = Vec::new();
        let mut add = |message: String, remedy: &str, is_blocking| {
            let (message, remedy) = (format!("{}: {message}", self.name), remedy.to_owned());
            found.push(Obstacle { message, remedy, is_blocking });
        };
        for directory in self.host.written_directories(settings) {
            let existing = directory.ancestors().find(|path| path.exists());
            if let Some(Err(error)) = existing.map(|path| access(path, Access::WRITE_OK)) {
                let message = format!("cannot write to {}: {error}", directory.display());
                add(message, "run this command as root, with that file system writable", true);
            }
        }
        let etcd = self.etcd.as_ref();
        let files = REQUIRED_FILES.into_iter().filter_map(|it| Some((it, etcd?.path_flag(it)?)));
        for (flag, path) in files.filter(|(_, path)| is_missing(path)) {
            // A container or an `ExecStartPre` command may still provide the file.
            let message = format!("etcd's --{flag} {} does not exist", path.display());
            add(message, "restore that file if etcd needs it from this host", false);
        }
        if let ServiceManager::StaticPod { manifest } = &self.host {
            let of_etcd = stray_etcd_manifests(manifest);
            for path in stray_manifests(manifest) {
                let message = format!("stray manifest: the kubelet also runs {}", path.display());
                let remedy = format!("run `mv {} ~/`", shell_quote(&path.to_string_lossy()));
                add(message, &remedy, of_etcd.contains(&path));
            }
            let state = kubelet_state();
            if state != KubeletState::Running {
                let message = "no running kubelet was found, and only the kubelet can start etcd";
                let remedy = "run `systemctl start kubelet`";
                add(message.to_owned(), remedy, state == KubeletState::Stopped);
            }
        }
        found
    }
}

fn is_missing(path: &Path) -> bool {
    path.is_absolute() && path.try_exists().is_ok_and(|exists| !exists)
}
