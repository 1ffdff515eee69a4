//! One row for each command: its place in the help, its archive argument, and its other traits.

use ArchiveArgument::{
    BeforeDestination, BeforeKey, BeforeOptionalKey, EitherOfTwo, Flag, IfBackupIsChosen, Only,
    Second,
};
use Trait::{
    AcceptsAnyKey, ChangesCluster, ConnectsByConfig, ConnectsOnlyToLiveSource, IgnoresFingerprint,
    IgnoresFormat, IgnoresIdentity, NeedsArchiveNamed, ReadsSecondLocation, ResemblesLiveQuery,
    Restores, RestoresOldVersions, RunsInEachArchive, SearchesLog, TakesNoPoint, TakesOnlyObjects,
    TestsBackup, UsesDefaultConfig, Writes,
};

const BACK_UP: &str = "Back up";
const RESTORE: &str = "Restore and recover";
const INSPECT: &str = "Verify and inspect backups";
const MAINTAIN: &str = "Maintain backups";
const MONITOR: &str = "Monitor and maintain a cluster";
const ETCDCTL: &str = "As in etcdctl and etcdutl";
const OTHER: &str = "Other";

/// The headings of the top-level help, in order.
pub(super) const HEADINGS: [&str; 7] =
    [BACK_UP, RESTORE, INSPECT, MAINTAIN, MONITOR, ETCDCTL, OTHER];

/// All commands, in the order of the top-level help. The steps of `on-host` share its row.
pub(super) const COMMANDS: &[Row] = &[
    Row::listed("init", BACK_UP, "Set up encrypted backups and take the first one")
        .traits(&[Writes]),
    Row::listed("agent", BACK_UP, "Run scheduled and continuous backups, with monitoring")
        .traits(&[ConnectsByConfig]),
    Row::new("agent pause"),
    Row::new("agent resume"),
    Row::new("agent backup-now"),
    Row::new("agent test-alert"),
    Row::listed("save", BACK_UP, "Save a snapshot to a file, a URL or an archive")
        .archive(Only)
        .traits(&[RunsInEachArchive, Writes, TakesNoPoint, IgnoresIdentity]),
    Row::listed("capture", BACK_UP, "Back up every revision continuously")
        .archive(Flag)
        .traits(&[Writes, IgnoresIdentity]),
    Row::listed("save-files", BACK_UP, "Back up this host's certificates and configuration")
        .archive(Only)
        .traits(&[RunsInEachArchive, Writes, TakesNoPoint, IgnoresIdentity]),
    Row::listed("operator", BACK_UP, "Run or control the Kubernetes operator")
        .traits(&[ConnectsByConfig]),
    Row::new("operator manifests"),
    Row::new("operator backup"),
    Row::new("operator drill"),
    Row::new("operator restore"),
    Row::new("operator pod"),
    Row::new("operator discovery"),
    Row::new("operator restore-job"),
    Row::listed("undo", RESTORE, "Undo a deletion in a running cluster")
        .archive(BeforeOptionalKey)
        .traits(&[UsesDefaultConfig, ChangesCluster, SearchesLog, TakesOnlyObjects]),
    Row::listed("restore", RESTORE, "Restore a backup into new data directories")
        .archive(Only)
        .traits(&[Restores]),
    Row::listed("recover", RESTORE, "Recover a cluster that has lost members or data")
        .archive(IfBackupIsChosen)
        .traits(&[UsesDefaultConfig, ChangesCluster]),
    Row::listed("replace", RESTORE, "Replace a failed member or a lost host")
        .traits(&[UsesDefaultConfig, ChangesCluster]),
    Row::listed("rebuild", RESTORE, "Rebuild a lost site on fresh hosts")
        .archive(Only)
        .traits(&[Restores]),
    Row::listed("salvage", RESTORE, "Recover what is readable from a corrupt database"),
    Row::listed("put-back", RESTORE, "Restore single objects or keys into a running cluster")
        .archive(BeforeOptionalKey)
        .traits(&[UsesDefaultConfig, ChangesCluster]),
    Row::listed("restore-files", RESTORE, "Restore a host's certificates and configuration")
        .archive(Only)
        .traits(&[TakesNoPoint]),
    Row::listed("reconfigure", RESTORE, "Prepare this host's member before etcd starts")
        .traits(&[Writes]),
    Row::listed("unattended", RESTORE, "Run or control automatic recovery"),
    Row::listed("runbook", RESTORE, "Print recovery instructions for a cluster")
        .traits(&[UsesDefaultConfig]),
    Row::listed("status", INSPECT, "Check a snapshot, data directory or restore point")
        .archive(Only)
        .traits(&[UsesDefaultConfig, TestsBackup, ResemblesLiveQuery]),
    Row::listed("drill", INSPECT, "Test a restore with a temporary etcd").archive(Only).traits(&[
        RunsInEachArchive,
        UsesDefaultConfig,
        TestsBackup,
    ]),
    Row::listed("hashkv", INSPECT, "Compute the HashKV of a backup").archive(Only).traits(&[
        UsesDefaultConfig,
        TestsBackup,
        ResemblesLiveQuery,
    ]),
    Row::listed("keys", INSPECT, "List the keys in a backup or a cluster")
        .archive(BeforeOptionalKey)
        .traits(&[UsesDefaultConfig, ConnectsOnlyToLiveSource, ResemblesLiveQuery, AcceptsAnyKey]),
    Row::listed("get", INSPECT, "Print a value or a Kubernetes object")
        .archive(BeforeOptionalKey)
        .traits(&[UsesDefaultConfig, ConnectsOnlyToLiveSource]),
    Row::listed("history", INSPECT, "Show the versions of a key, or all changes")
        .archive(BeforeOptionalKey)
        .traits(&[UsesDefaultConfig, SearchesLog, ConnectsOnlyToLiveSource]),
    Row::listed("diff", INSPECT, "Compare two backups, or a backup and a cluster")
        .archive(EitherOfTwo)
        .traits(&[UsesDefaultConfig, ConnectsOnlyToLiveSource]),
    Row::listed("archive", MAINTAIN, "Create, list, verify, copy and prune archives"),
    Row::new("archive init").archive(Only).traits(&[
        Writes,
        TakesNoPoint,
        IgnoresIdentity,
        IgnoresFingerprint,
    ]),
    Row::new("archive probe").archive(Only).traits(&[
        RunsInEachArchive,
        Writes,
        IgnoresIdentity,
        IgnoresFingerprint,
    ]),
    Row::new("archive list").archive(Only).traits(&[RunsInEachArchive, UsesDefaultConfig]),
    Row::new("archive verify").archive(Only).traits(&[
        RunsInEachArchive,
        UsesDefaultConfig,
        TestsBackup,
    ]),
    Row::new("archive export").archive(BeforeDestination),
    Row::new("archive stats").archive(Only).traits(&[RunsInEachArchive, UsesDefaultConfig]),
    Row::new("archive copy").archive(BeforeDestination).traits(&[NeedsArchiveNamed]),
    Row::new("archive repair").archive(Only).traits(&[NeedsArchiveNamed, ReadsSecondLocation]),
    Row::new("archive undelete").archive(Only).traits(&[NeedsArchiveNamed, RestoresOldVersions]),
    Row::new("archive rekey").archive(Only).traits(&[Writes]),
    Row::new("archive prune").archive(Only).traits(&[Writes]),
    Row::new("archive remove-name").archive(BeforeKey).traits(&[
        Writes,
        IgnoresIdentity,
        IgnoresFingerprint,
        IgnoresFormat,
    ]),
    Row::new("archive forget").archive(BeforeKey).traits(&[Writes]),
    Row::new("archive import").archive(Second).traits(&[Writes, TakesNoPoint]),
    Row::new("archive resolve").traits(&[IgnoresFormat]),
    Row::listed("prune-snapshots", MAINTAIN, "Delete old snapshot files").traits(&[Writes]),
    Row::listed("records", MAINTAIN, "Show the results of the agents' jobs")
        .traits(&[UsesDefaultConfig, IgnoresIdentity]),
    Row::listed("convert", MAINTAIN, "Convert another backup tool's settings"),
    Row::listed("check", MONITOR, "Check the health of a cluster"),
    Row::listed("doctor", MONITOR, "Diagnose the cluster, this host and the backups")
        .traits(&[UsesDefaultConfig]),
    Row::listed("top", MONITOR, "Watch the status of an agent's clusters"),
    Row::listed("defragment", MONITOR, "Defragment the members that need it, one at a time"),
    Row::listed("snapshot", ETCDCTL, "snapshot save, snapshot status, snapshot restore"),
    Row::new("snapshot save").archive(Only).traits(&[
        RunsInEachArchive,
        Writes,
        TakesNoPoint,
        IgnoresIdentity,
    ]),
    Row::new("snapshot status").archive(Only).traits(&[TestsBackup, ResemblesLiveQuery]),
    Row::new("snapshot restore").archive(Only).traits(&[Restores, IgnoresFormat]),
    Row::listed("member", ETCDCTL, "member list"),
    Row::new("member list"),
    Row::listed("endpoint", ETCDCTL, "endpoint status, endpoint health, endpoint hashkv"),
    Row::new("endpoint status"),
    Row::new("endpoint health"),
    Row::new("endpoint hashkv"),
    Row::listed("alarm", ETCDCTL, "alarm list"),
    Row::new("alarm list"),
    Row::listed("defrag", ETCDCTL, "Defragment the given endpoints").traits(&[IgnoresFormat]),
    Row::listed("help", OTHER, "Show the help of a command: rekindle help COMMAND"),
    Row::listed("version", OTHER, "Print the version").traits(&[IgnoresFormat]),
    Row::listed("completion", OTHER, "Print a shell completion script"),
    Row::new("manual"),
    Row::new("on-host"),
];

/// What the parser knows about a command apart from its flags.
#[derive(Clone, Copy, Debug)]
pub(super) struct Row {
    /// The command and its subcommand, separated by a space.
    pub name: &'static str,
    /// The heading and the summary in the top-level help.
    pub listing: Option<(&'static str, &'static str)>,
    /// `None` if `--config` never supplies a missing argument.
    pub archive: Option<ArchiveArgument>,
    traits: &'static [Trait],
}

/// Where a command takes the archive that `--config` can supply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ArchiveArgument {
    /// It is the only required argument.
    Only,
    /// It comes before a key or an object, which may be left out.
    BeforeOptionalKey,
    /// It comes before a required key.
    BeforeKey,
    /// It comes before the location that the command writes to.
    BeforeDestination,
    /// It is the second of two arguments.
    Second,
    /// Both arguments are required, and either may be `@POINT`.
    EitherOfTwo,
    /// Each archive is a value of `--archive`.
    Flag,
    /// It is optional, and is supplied only if other flags select a backup.
    IfBackupIsChosen,
}

/// A property of a command that changes how its command line is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trait {
    /// It has the storage flags, and always writes to, or deletes from, its location.
    Writes,
    /// It writes to its first location, so `--old-versions` applies to the second.
    ReadsSecondLocation,
    /// The arguments after its archive are Kubernetes objects, and never keys.
    TakesOnlyObjects,
    /// It makes old object versions current, so the commands that it suggests do not read old ones.
    RestoresOldVersions,
    /// It refuses connection flags unless one of its sources is `live`.
    ConnectsOnlyToLiveSource,
    /// Its first argument is never `@POINT`.
    TakesNoPoint,
    /// It repairs or inspects a cluster, or reads its backups. See [`super::default_config`].
    UsesDefaultConfig,
    /// Its success says that a backup can be read with the private key that the user gave.
    TestsBackup,
    /// It succeeds for any key, so its only argument is a backup. Otherwise it would hide a missing backup.
    AcceptsAnyKey,
    /// With several archives and no restore point, it runs once in each.
    RunsInEachArchive,
    /// With several archives, the user must name one, as for a command that [`Writes`].
    NeedsArchiveNamed,
    /// It searches the change log.
    SearchesLog,
    /// It creates a data directory.
    Restores,
    /// It may write to a running cluster.
    ChangesCluster,
    /// With `--endpoints`, its result could be mistaken for that of the running cluster.
    ResemblesLiveQuery,
    /// It and its subcommands connect to etcd as a configuration says, so connection flags are
    /// refused instead of ignored.
    ConnectsByConfig,
    /// It writes to or lists an archive without decrypting it.
    IgnoresIdentity,
    /// Its archive has no keys yet to compare a fingerprint with.
    IgnoresFingerprint,
    /// As in etcdctl, it accepts a format and prints the same text with each.
    IgnoresFormat,
}

impl Row {
    const fn new(name: &'static str) -> Self {
        Self { name, listing: None, archive: None, traits: &[] }
    }

    const fn listed(name: &'static str, heading: &'static str, summary: &'static str) -> Self {
        Self { listing: Some((heading, summary)), ..Self::new(name) }
    }

    const fn archive(self, archive: ArchiveArgument) -> Self {
        Self { archive: Some(archive), ..self }
    }

    const fn traits(self, traits: &'static [Trait]) -> Self {
        Self { traits, ..self }
    }

    /// The row of a command. A command that only etcdctl has gets a row without traits.
    pub(super) fn of(name: &str) -> Self {
        COMMANDS.iter().find(|row| row.name == name).copied().unwrap_or(Self::new(""))
    }

    pub(super) fn has(self, wanted: Trait) -> bool {
        self.traits.contains(&wanted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command_line::definition;

    #[test]
    fn every_command_has_exactly_one_row() {
        let mut commands = vec!["help".to_owned()];
        for command in definition().get_subcommands() {
            let name = command.get_name();
            commands.push(name.to_owned());
            if name != "on-host" {
                let below = command.get_subcommands();
                commands.extend(below.map(|below| format!("{name} {}", below.get_name())));
            }
        }
        let mut rows: Vec<_> = COMMANDS.iter().map(|row| row.name).collect();
        commands.sort_unstable();
        rows.sort_unstable();
        assert_eq!(rows, commands);
    }

    #[test]
    fn the_first_tier_of_tests_runs_every_command() {
        // These need a Kubernetes API server or a pod, which only `cargo xtask operator` has.
        const IN_KUBERNETES: [&str; 5] = [
            "operator backup",
            "operator drill",
            "operator restore",
            "operator pod",
            "operator discovery",
        ];
        let list = include_str!("../../../../xtask/first-tier.txt");
        let lines = list.lines().filter_map(|line| line.strip_prefix("  "));
        let covered = Vec::from_iter(lines.flat_map(|line| line.split(", ")));

        // A group such as `archive` is covered by its subcommands.
        let is_covered = |name: &str| {
            covered.iter().any(|command| format!("{command} ").starts_with(&format!("{name} ")))
        };
        let names = COMMANDS.iter().map(|row| row.name);
        assert_eq!(Vec::from_iter(names.filter(|name| !is_covered(name))), IN_KUBERNETES);
    }
}
