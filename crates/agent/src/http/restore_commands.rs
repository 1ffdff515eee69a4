//! Builds the restore commands that the dashboard shows for a cluster, archive and time.

use crate::text::{command_line, format_rfc3339};
use jiff::Timestamp;
use rekindle_config::{Archive, Cluster};
use schemars::JsonSchema;
use serde::Serialize;
use std::path::Path;

/// Placeholder for the private key file, whose path only the user knows.
const IDENTITY_PLACEHOLDER: &str = "IDENTITY-FILE";

/// A command line with its description.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub(super) struct Command {
    /// Description of what the command does.
    pub does: &'static str,
    /// The command line, quoted for a shell.
    pub command: String,
}

/// The configured archive that the commands read from.
#[derive(Clone, Copy, Debug)]
pub(super) struct RestoreSource<'a> {
    pub config: &'a Path,
    pub cluster: &'a Cluster,
    pub archive: &'a Archive,
    /// Whether the archive is encrypted, so that reading it requires a private key.
    pub is_encrypted: bool,
    /// Names of the cluster's members. Empty if unknown.
    pub members: &'a [String],
}

impl RestoreSource<'_> {
    /// Returns the commands that restore the state at `at`, or the newest restore point if `at` is
    /// `None`.
    pub(super) fn commands(&self, at: Option<Timestamp>) -> Vec<Command> {
        let at = at.map_or_else(|| "latest".to_owned(), format_rfc3339);
        let point = format!("{}@{at}", self.archive.place);
        let whole = |does, args: &[&str]| Command { does, command: self.command_line(args) };
        let hosts = self.host_flags();
        let mut recover = vec!["recover", &*point];
        recover.extend(hosts.iter().map(|host| &**host));
        let look = [&*recover, &["--dry-run"]].concat();
        vec![
            whole(
                "Preview the recovery and the data that would be lost. This changes nothing.",
                &look,
            ),
            whole(
                "Recover the entire cluster. The command prints its plan and asks for \
                 confirmation.",
                &recover,
            ),
            whole(
                "Restore deleted Kubernetes objects: an entire namespace, or only named objects \
                 such as deploy/web. Other objects are not changed.",
                &["put-back", &point, "--namespace", "NAMESPACE"],
            ),
            whole(
                "Restore one member's data directory, from which etcd can start.",
                &["restore", &point, "--data-dir", "DIRECTORY"],
            ),
            whole(
                "Export this restore point as a snapshot file, for etcdutl or for inspection.",
                &["archive", "export", &point, "snapshot.db"],
            ),
        ]
    }

    /// Formats a shell command, adding the flags needed to open the archive.
    pub(super) fn command_line(&self, args: &[&str]) -> String {
        let (config, name) = (self.config.display().to_string(), &*self.cluster.name);
        let mut args: Vec<_> = ["rekindle"].iter().chain(args).copied().collect();
        if self.is_encrypted && self.archive.identities.is_empty() {
            args.extend(["--identity", IDENTITY_PLACEHOLDER]);
        }
        args.extend(["--config", &config, "--config-cluster", name]);
        command_line(&args)
    }

    /// Returns `--host` flags with placeholders, because only the user knows the members' SSH host
    /// names.
    fn host_flags(&self) -> Vec<String> {
        if self.members.len() < 2 {
            return Vec::new();
        }
        let others = self.members.iter().skip(1).map(|name| format!("--host=HOST-OF-{name}"));
        std::iter::once("--host=here".to_owned()).chain(others).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_config::Config;

    #[test]
    fn commands_name_cluster_and_archive() {
        let yaml =
            "clusters:\n- {name: prod, endpoints: ['h:1'], archives: [{place: '/my backup'}]}\n";
        let config = Config::parse(yaml).unwrap();
        let cluster = &config.clusters[0];
        let members = ["m1", "m2"].map(str::to_owned);
        let source = RestoreSource {
            config: Path::new("/etc/rekindle/config.yaml"),
            cluster,
            archive: &cluster.archives[0],
            is_encrypted: true,
            members: &members,
        };
        let rendered = source.commands("2026-11-20T10:00:00.5Z".parse().ok());
        let rendered: Vec<_> = rendered.iter().map(|it| &*it.command).collect();
        let also =
            "--identity IDENTITY-FILE --config /etc/rekindle/config.yaml --config-cluster prod";
        let point = "'/my backup@2026-11-20T10:00:00Z'";
        let recover =
            "rekindle recover '/my backup@2026-11-20T10:00:00Z' --host=here --host=HOST-OF-m2";
        assert_eq!(
            rendered,
            [
                format!("{recover} --dry-run {also}"),
                format!("{recover} {also}"),
                format!("rekindle put-back {point} --namespace NAMESPACE {also}"),
                format!("rekindle restore {point} --data-dir DIRECTORY {also}"),
                format!(
                    "rekindle archive export '/my backup@2026-11-20T10:00:00Z' snapshot.db {also}"
                ),
            ]
        );
    }
}
