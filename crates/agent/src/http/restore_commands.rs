//! Builds the commands that the dashboard shows, for the current state of a cluster.

use super::Server;
use crate::monitor::overview::Destination;
use crate::state::ClusterState;
use jiff::Timestamp;
use rekindle_config::{Archive, Cluster};
use rekindle_os::command::ShellCommand;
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

/// Builds commands for one cluster. They run on the agent's host.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClusterCommands<'a> {
    config: &'a Path,
    cluster: &'a Cluster,
    state: &'a ClusterState,
}

impl<'a> ClusterCommands<'a> {
    /// Returns `None` until the agent starts working on the cluster.
    pub(super) fn new(server: &'a Server, state: &'a ClusterState) -> Option<Self> {
        Some(Self { config: &server.settings.config, cluster: state.cluster.as_ref()?, state })
    }

    /// Adds the flags that select the configuration and the cluster.
    pub(super) fn configured(&self, command: ShellCommand) -> ShellCommand {
        command.flag("--config", self.config.display()).flag("--config-cluster", &self.cluster.name)
    }

    /// Adds the flags that a command needs to read `archive`.
    pub(super) fn reading(&self, archive: &Archive, command: ShellCommand) -> ShellCommand {
        let lacks_key = self.state.lacks_key_for(archive);
        self.configured(
            command.optional_flag("--identity", lacks_key.then_some(IDENTITY_PLACEHOLDER)),
        )
    }

    /// Returns a subcommand whose only argument is the archive with this name.
    pub(super) fn on_archive(&self, subcommand: &'static str, name: &str) -> Option<ShellCommand> {
        let archive = self.cluster.archives.iter().find(|archive| archive.name == name)?;
        Some(self.reading(archive, ShellCommand::rekindle(subcommand).location(&archive.place)))
    }

    /// Returns the drill of a snapshot destination, if it has a snapshot.
    pub(super) fn drill_snapshot(&self, destination: &Destination) -> Option<ShellCommand> {
        let snapshot = destination.restore_source(self.state)?;
        Some(self.configured(ShellCommand::rekindle("drill").location(snapshot)))
    }

    /// Returns `rekindle recover` for a backup location.
    fn recover(&self, source: &str) -> ShellCommand {
        let command = ShellCommand::rekindle("recover --all-members").location(source);
        match self.state.health.outage() {
            Some(_) => command,
            None => command.arg("--allow-healthy-cluster"),
        }
    }

    /// Returns the command that undoes the incident that `began` at this time. It needs a
    /// cluster that is serving requests.
    pub(super) fn undo(&self, archive: &Archive, began: Timestamp) -> Option<Command> {
        let undo = ShellCommand::rekindle("undo").location(&archive.place);
        let undo = crate::state::mass_deletion::undo_between(undo, began, began);
        let does = "Undo only this deletion, without downtime. Other keys are not changed. The \
                    command prints its plan and asks for confirmation.";
        let command = self.reading(archive, undo).to_string();
        self.state.health.outage().is_none().then_some(Command { does, command })
    }

    /// Returns the commands for a resolved restore point. `is_newest` if the user selected none.
    pub(super) fn restore(&self, archive: &Archive, point: &str, is_newest: bool) -> Vec<Command> {
        let point = format!("{}@{point}", archive.place);
        let shown =
            |does, command| Command { does, command: self.reading(archive, command).to_string() };
        let on_point = |subcommand| ShellCommand::rekindle(subcommand).location(&point);
        let is_down = self.state.health.outage().is_some();
        let (source, does) = match (is_down, is_newest) {
            // Without a point, `recover` prefers the members' own data if it is newer.
            (true, true) => (
                &archive.place,
                "Recover the cluster from the members' data or from this backup, whichever loses \
                 less. The command prints its plan and asks for confirmation.",
            ),
            (true, false) => (
                &point,
                "Recover the entire cluster to this point, even if a member has newer data. The \
                 command prints its plan and asks for confirmation.",
            ),
            (false, _) => (
                &point,
                "Roll back the entire cluster. --allow-healthy-cluster lets the command stop a \
                 cluster that is serving requests and discard every later write. The command \
                 prints its plan and asks for confirmation.",
            ),
        };
        let recover = self.recover(source);
        let preview = "Preview the recovery and the data that would be lost. This changes nothing.";
        let mut commands =
            vec![shown(preview, recover.clone().arg("--dry-run")), shown(does, recover)];
        if !is_down {
            commands.push(shown(
                "Restore deleted Kubernetes objects: an entire namespace, or only named objects \
                 such as deploy/web. Other objects are not changed.",
                on_point("put-back").flag("--namespace", "NAMESPACE"),
            ));
        }
        commands.push(shown(
            "Restore a scratch copy for inspection: the data directory of a new, separate cluster \
             with one member. The existing cluster is not changed. Start the copy on another host \
             or on other ports.",
            on_point("restore").flag("--data-dir", "restored.etcd").arg("--allow-live-peers"),
        ));
        commands.push(shown(
            "Export this restore point as a snapshot file, for etcdutl or for inspection.",
            on_point("archive export").arg("snapshot.db"),
        ));
        commands
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::ArchiveListing;
    use crate::state::restore_points::ArchivePoints;
    use rekindle_config::Config;
    use rekindle_protocol::health::{Finding, FindingKind};
    use std::sync::Arc;

    /// Returns the commands for an encrypted archive.
    fn commands(is_down: bool) -> Vec<String> {
        let yaml = "clusters:\n- {name: prod, endpoints: ['a:1', 'b:1'], archives: [{place: '/my backup'}]}\n";
        let cluster = &Config::parse(yaml).unwrap().clusters[0];
        let mut state = ClusterState::default();
        let points = ArchivePoints { is_encrypted: true, ..ArchivePoints::default() };
        let points = Some((Timestamp::UNIX_EPOCH, Arc::new(points)));
        state.listings.insert(
            "/my backup".to_owned(),
            ArchiveListing { points, ..ArchiveListing::default() },
        );
        let lost = Finding { name: FindingKind::NoQuorum, ..Finding::default() };
        state.health.report.findings.extend(is_down.then_some(lost));
        let commands = ClusterCommands { config: Path::new("/c.yaml"), cluster, state: &state };
        let commands = commands.restore(&cluster.archives[0], "x.base:7", true);
        commands.into_iter().map(|shown| shown.command).collect()
    }

    #[test]
    fn commands_fit_the_state_of_the_cluster() {
        let also = "--identity IDENTITY-FILE --config /c.yaml --config-cluster prod";
        let point = "'/my backup@x.base:7'";
        assert_eq!(
            commands(false),
            [
                format!(
                    "rekindle recover --all-members {point} --allow-healthy-cluster --dry-run {also}"
                ),
                format!("rekindle recover --all-members {point} --allow-healthy-cluster {also}"),
                format!("rekindle put-back {point} --namespace NAMESPACE {also}"),
                format!(
                    "rekindle restore {point} --data-dir restored.etcd --allow-live-peers {also}"
                ),
                format!("rekindle archive export {point} snapshot.db {also}"),
            ]
        );
        let down = commands(true);
        assert_eq!(down[1], format!("rekindle recover --all-members '/my backup' {also}"));
        assert!(!down.concat().contains("put-back"));
    }
}
