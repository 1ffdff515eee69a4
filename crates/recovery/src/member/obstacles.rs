//! Finds conditions on this host that would keep etcd from being stopped and started again.

use super::LocalMember;
use crate::host::{KubeletState, ServiceManager, StartSettings, is_missing, kubelet_state};
use crate::remedy::Action;
use rekindle_datadir::{Error, Fence, RealDisk};
use rekindle_ops::local_etcd::LocalEtcd;
use rekindle_ops::local_etcd::hold::{hold_commands, lacks_data};
use rekindle_ops::local_etcd::manifest::{Manifest, stray_etcd_manifests, stray_manifests};
use rekindle_ops::runtime::error::Failure;
use rekindle_os::advice;
use rekindle_os::advice::Advice;
use rekindle_os::command::ShellCommand;
use rekindle_protocol::diagnostics::RemedyPart;
use rekindle_protocol::suggestion::Suggestion;
use rustix::fs::{Access, access};
use serde::{Deserialize, Serialize};
use std::path::Path;

/// The settings that name a file without which etcd does not start.
const REQUIRED_FILES: [&str; 8] = [
    "cert-file",
    "key-file",
    "trusted-ca-file",
    "peer-cert-file",
    "peer-key-file",
    "peer-trusted-ca-file",
    "peer-client-cert-file",
    "peer-client-key-file",
];
/// The settings with the URLs at which etcd uses `--cert-file`.
const CLIENT_LISTENERS: [&str; 3] =
    ["listen-client-urls", "listen-client-http-urls", "listen-metrics-urls"];

/// A condition on a host that a plan warns about.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Obstacle {
    /// The condition.
    pub message: String,
    /// The action that removes the condition.
    pub remedy: Vec<RemedyPart>,
    /// Whether etcd certainly could not be restarted.
    pub is_blocking: bool,
    /// Whether the condition matters only if the member's data is moved aside, and not if etcd is
    /// merely started.
    pub is_only_for_moves: bool,
    /// The commands of `remedy`.
    pub suggestions: Vec<Suggestion>,
}

impl Obstacle {
    pub(crate) fn new(message: String, remedy: &Advice, is_blocking: bool) -> Self {
        let suggestions = remedy.suggestions().cloned().collect();
        Self {
            message,
            remedy: remedy.to_remedy_parts(),
            is_blocking,
            is_only_for_moves: false,
            suggestions,
        }
    }

    /// The obstacle as a line of a plan.
    pub(crate) fn warning(&self) -> String {
        let remedy = self.advice().to_string();
        let separator = if remedy.is_empty() { "" } else { "\n    " };
        format!("  warning: {}{separator}{remedy}\n", self.message)
    }

    fn advice(&self) -> Advice {
        Advice::from_remedy_parts(self.remedy.clone()).describing(self.suggestions.clone())
    }

    /// Refuses if one of the obstacles is blocking.
    pub(crate) fn ensure_none_blocks<'a>(
        obstacles: impl IntoIterator<Item = &'a Self>,
    ) -> Result<(), Failure> {
        let Some(blocking) = obstacles.into_iter().find(|obstacle| obstacle.is_blocking) else {
            return Ok(());
        };
        Err(Failure::refused(&*blocking.message).remedy(blocking.advice()))
    }
}

impl LocalMember {
    /// The obstacles to stopping etcd, replacing its data, and starting it with `settings`.
    pub(crate) fn obstacles(&self, settings: &StartSettings) -> Vec<Obstacle> {
        let mut found = Vec::new();
        let mut add = |message: String, remedy: Advice, is_blocking| {
            found.push(Obstacle::new(format!("{}: {message}", self.name), &remedy, is_blocking));
        };
        let written = self.host.written_directories(settings);
        for directory in written.into_iter().chain(self.record_directory.clone()) {
            let existing = directory.ancestors().find(|path| path.exists());
            if let Some(Err(error)) = existing.map(|path| access(path, Access::WRITE_OK)) {
                let message = format!("cannot write to {}: {error}", directory.display());
                add(
                    message,
                    advice!("run this command as root, with that file system writable"),
                    true,
                );
            }
        }
        if let Some(etcd) = &self.etcd {
            let files = REQUIRED_FILES.into_iter().filter_map(|it| Some((it, etcd.path_flag(it)?)));
            for (flag, path) in files.filter(|(_, path)| is_missing(path)) {
                let message = format!("etcd's --{flag} {} does not exist", path.display());
                let is_blocking = self.needs_from_host(etcd, flag, &path);
                let remedy = if is_blocking {
                    advice!("restore that file; etcd cannot start without it")
                } else {
                    advice!("restore that file if etcd needs it from this host")
                };
                add(message, remedy, is_blocking);
            }
        }
        if let ServiceManager::StaticPod { manifest } = &self.host {
            let of_etcd = stray_etcd_manifests(manifest);
            for path in stray_manifests(manifest) {
                let message = format!("stray manifest: the kubelet also runs {}", path.display());
                let move_up = ShellCommand::new("mv")
                    .arg("--backup=numbered")
                    .location(path.display())
                    .location(path.with_file_name("..").display())
                    .purpose(Action::MoveManifest.purpose());
                add(message, advice!("run ", move_up), of_etcd.contains(&path));
            }
            let state = kubelet_state();
            if state != KubeletState::Running {
                let message = "no running kubelet was found, and only the kubelet can start etcd";
                add(
                    message.to_owned(),
                    self.start_kubelet_advice(manifest),
                    state == KubeletState::Stopped,
                );
            }
        }
        found.extend(self.mount_obstacle());
        found
    }

    /// How to start the kubelet so that it does not start a second cluster.
    fn start_kubelet_advice(&self, manifest: &Path) -> Advice {
        let start = ShellCommand::new("systemctl").args(["start", "kubelet"]);
        let is_harmful = lacks_data(&self.paths.data_dir) || self.forces_new_cluster().is_some();
        if !is_harmful || !manifest.exists() {
            return advice!("run ", start.purpose("start the kubelet"));
        }
        let mut commands = hold_commands(manifest, manifest);
        commands.push(start);
        advice!(
            "run ",
            Advice::sequence(commands, "start the kubelet without etcd"),
            ". The manifest must be moved first, or the kubelet could start etcd as a new, empty \
             cluster"
        )
    }

    /// A file system that is mounted inside the data that a fence would move aside.
    fn mount_obstacle(&self) -> Option<Obstacle> {
        let error = Fence::check_possible(&RealDisk, &self.paths).err();
        let failure = Failure::from(error.filter(|it| matches!(it, Error::MountInside { .. }))?);
        let message = format!("{}: {}", self.name, failure.message);
        let obstacle = Obstacle::new(message, &failure.remedy.unwrap_or_default(), true);
        Some(Obstacle { is_only_for_moves: true, ..obstacle })
    }

    /// Whether etcd certainly reads the file of `flag` from `path`, and nothing creates it first.
    fn needs_from_host(&self, etcd: &LocalEtcd, flag: &str, path: &Path) -> bool {
        let has_tls = |name: &&str| {
            etcd.flag(name).is_some_and(|urls| urls.contains("https://") || urls.contains("unixs:"))
        };
        // etcd loads the peer files even if no peer URL uses TLS.
        let is_used = flag.starts_with("peer-") || CLIENT_LISTENERS.iter().any(has_tls);
        // The path is not exact behind a wrapper that runs other commands, or outside a hostPath volume.
        is_used
            && etcd.directory(flag).is_ok_and(|exact| exact.is_some())
            && !etcd.manifest().is_some_and(Manifest::has_init_containers)
            && !self.host.may_supply(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::MemberOptions;
    use crate::test_host::TestHost;
    use rekindle_ops::runtime::options::ConnectOptions;
    use rekindle_ops::runtime::recording::{Answer, RecordingUi};

    #[test]
    fn a_missing_certificate_blocks_if_etcd_needs_it_from_the_host() {
        let init = "initContainers: [{name: fetch}]";
        for (flags, more, want) in [
            ("--cert-file=/pki/a, '--listen-client-urls=https://127.0.0.1:1'", "", true),
            ("--trusted-ca-file=/pki/a, '--listen-metrics-urls=https://127.0.0.1:1'", "", true),
            ("--cert-file=/pki/a, '--listen-client-urls=http://127.0.0.1:1'", "", false),
            ("--peer-key-file=/pki/a", "", true),
            ("--peer-key-file=/pki/a", init, false),
            ("--peer-key-file=/in-image/a", "", false),
        ] {
            let host = TestHost::new();
            let (manifest, pki) = (host.path("etcd.yaml"), host.path("pki"));
            let yaml = format!(
                "kind: Pod\nspec:\n  {more}\n  containers:\n  - name: etcd\n    \
                 command: [etcd, {flags}]\n    volumeMounts: [{{name: pki, mountPath: /pki}}]\n  \
                 volumes: [{{name: pki, hostPath: {{path: '{}'}}}}]\n",
                pki.display()
            );
            std::fs::write(&manifest, yaml).unwrap();
            let (_, context) = RecordingUi::with_context(Answer::No);
            let connect = ConnectOptions { from_manifest: Some(manifest), ..host.connect() };
            let pod = MemberOptions { start_command: None, ..host.member() };
            // A start command may create any file.
            for (member, want) in [(pod, want), (host.member(), false)] {
                let local = member.resolve(&context, &connect, "replace").unwrap();
                let found = local.obstacles(&StartSettings::new());
                let missing = found.iter().find(|it| it.message.ends_with("does not exist"));
                assert_eq!(missing.map(|it| it.is_blocking), Some(want), "{flags} {more}");
            }
        }
    }
}
