//! What the user has asked for and stated, and the commands that ask for it again. Pure.

use super::RecoverOptions;
use crate::advice::flags::flag;
use crate::member::BackupLabel;
use crate::plan::recover::Voter;
use crate::remedy::{Action, input};
use rekindle_ops::access::arguments::ToArgs;
use rekindle_os::command::{Input, ShellCommand};
use rekindle_protocol::suggestion::{Argument, Suggestion};
use std::time::Duration;

/// The default timeout for a new member to catch up with the cluster.
pub(super) const CATCH_UP_TIMEOUT: Duration = Duration::from_hours(1);

/// The value of `--from` that chooses the newest copy which an earlier recovery has kept.
pub(super) const FROM_KEPT: &str = "kept";

/// The result that the user wants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Intent {
    /// A cluster with the least loss, or with the data that the options choose.
    #[default]
    Recover,
    /// The pending hosts' members in the available cluster. It is the last part of other recoveries.
    Repair,
    /// The state before the recovery.
    Rollback,
    /// The state before a recovery that has only stopped etcd.
    Abandon,
    /// A new member on this host.
    Replace,
    /// This host's old member.
    RollbackReplace,
}

/// A command's intent, with the user's statements. A resume is the same goal with a later survey.
#[derive(Clone, Debug, Default)]
pub(crate) struct Goal {
    pub intent: Intent,
    /// The indexes of the hosts that [`Intent::Repair`] still has to repair.
    pub pending: Vec<usize>,
    /// The ID of the recovery.
    pub id: String,
    pub options: RecoverOptions,
    /// Whether the options select a restore point other than the latest.
    pub selects_point: bool,
    /// Whether the user named a restore point, which may be the latest.
    pub names_point: bool,
    /// Whether the options come from the record of an earlier run.
    pub is_recalled: bool,
    /// Whether that record says that the cluster served requests before the recovery.
    pub was_serving: bool,
    /// Whether the stored record of this operation has the default of version 0.4: only Kubernetes data is bumped.
    pub bumps_only_kubernetes: bool,
    /// Whether standard output is kept for a report, so that the text goes to standard error.
    pub prints_report: bool,
    /// Whether this is the restore of a rebuild. That has its own plan and result, and is never rolled back.
    pub is_rebuild: bool,
    /// The configured interval at which continuous backup writes to an archive.
    pub flush_interval: Option<Duration>,
    /// Whether this host has a member that takes part.
    pub has_local_member: bool,
    /// The locations of the configured archives.
    pub archives: Vec<String>,
    /// The members in `autoRecovery.hosts`.
    pub configured_members: Vec<Voter>,
    pub catch_up_timeout: Option<Duration>,
    /// The flags with which the user reached the cluster, the storage and the keys.
    pub inherited_flags: Vec<Argument>,
    /// The names and peer URLs of the members that are excluded because their replacement is unfinished.
    pub half_replaced: Vec<String>,
    /// etcdctl with the flags that reach the cluster, if they are known.
    pub etcdctl: Option<ShellCommand>,
}

/// Something that the user can state to get past an objection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Statement {
    AllowHealthyCluster,
    /// The members may be stopped even if they are available. The source is still that with the least loss.
    AllowStop,
    AllowWalLoss,
    AcceptLoss,
    /// The value of `--from`.
    From(String),
    /// The backup that hosts have noted under this label is to be restored.
    Backup(BackupLabel),
    /// These members are gone for good.
    Exclude(Vec<String>),
}

impl Goal {
    pub(super) fn with_intent(&self, intent: Intent) -> Self {
        Self { intent, ..self.clone() }
    }

    /// This goal after the user has made `statement`.
    pub(super) fn stating(&self, statement: &Statement) -> Self {
        let mut goal = self.clone();
        let options = &mut goal.options;
        match statement {
            Statement::AllowHealthyCluster => options.allow_healthy_cluster = true,
            Statement::AllowStop => {
                // `--allow-healthy-cluster` alone would choose a snapshot that the command names.
                options.data.unless_newer |=
                    options.source.is_some() && options.data.from.is_none();
                options.allow_healthy_cluster = true;
            }
            Statement::AllowWalLoss => options.data.allow_wal_loss = true,
            Statement::AcceptLoss => options.data.accept_loss = true,
            Statement::From(source) => options.data.from = Some(source.clone()),
            Statement::Backup(label) => {
                options.source = Some(label.location().into());
                options.data.from = Some("backup".to_owned());
                options.data.unless_newer = false;
            }
            Statement::Exclude(names) => options.lost.excluded.extend_from_slice(names),
        }
        goal
    }

    pub(super) fn is_excluded(&self, voter: &Voter) -> bool {
        self.half_replaced.contains(&voter.name)
            || (voter.name.is_empty() && voter.has_any_url(&self.half_replaced))
            || self.options.lost.excluded.iter().any(|name| voter.matches_name(name))
    }

    pub(super) fn all_members(&self) -> bool {
        self.options.hosts.all_members
    }

    pub(super) fn accepts_loss(&self) -> bool {
        self.options.data.accept_loss
    }

    pub(super) fn chosen_source(&self) -> Option<&str> {
        self.options.data.from.as_deref()
    }

    /// The name of the member whose data the user has chosen.
    pub(super) fn chosen_member(&self) -> Option<&str> {
        self.chosen_source().filter(|from| !matches!(*from, "start" | "backup" | FROM_KEPT))
    }

    pub(super) fn chooses_kept_copy(&self) -> bool {
        self.chosen_source() == Some(FROM_KEPT)
    }

    pub(super) fn catch_up(&self) -> Duration {
        self.catch_up_timeout.unwrap_or(CATCH_UP_TIMEOUT)
    }

    /// A `recover` command for the same hosts, without a source.
    pub(super) fn same_hosts(&self) -> ShellCommand {
        let command = ShellCommand::rekindle("recover").args(self.options.host_flags());
        command.inputs(self.inherited_flags.iter().cloned())
    }

    /// The current command, without `--from`, `--resume` and `--yes`.
    pub(super) fn same_source(&self) -> ShellCommand {
        let sources = self.options.source.iter().map(|source| source.display());
        sources
            .fold(self.same_hosts(), ShellCommand::location)
            .args(self.options.point.suggested_flags())
            .args(self.options.policy_flags())
    }

    /// The current command, without `--yes`.
    pub(super) fn same_command(&self) -> ShellCommand {
        let options = &self.options;
        if self.intent == Intent::Rollback {
            let consents = [
                options.allow_healthy_cluster.then_some("--allow-healthy-cluster"),
                self.accepts_loss().then_some("--accept-loss"),
            ];
            return self
                .same_hosts()
                .args(self.resume_flag())
                .arg("--rollback")
                .args(consents.iter().flatten());
        }
        self.with_source(self.chosen_source())
    }

    /// The current command with this value of `--from`, and without `--yes`.
    pub(super) fn with_source(&self, from: Option<&str>) -> ShellCommand {
        let from = from.map(|source| flag("from", source));
        self.same_source().args(from).args(self.resume_flag())
    }

    pub(super) fn resume_flag(&self) -> Option<String> {
        self.options.interrupted.id.as_ref().map(|id| flag("resume", id))
    }

    /// The current command, for hosts that the user names.
    pub(super) fn with_named_hosts(&self) -> Suggestion {
        let mut goal = self.clone();
        goal.options.hosts.targets.clear();

        let command = goal.same_command().input_flag("--host", input::HOSTS);
        command.purpose("recover the members on these hosts")
    }

    pub(super) fn with_backup(&self) -> Suggestion {
        self.same_hosts().input(Input::BACKUP).purpose("recover the cluster from a backup")
    }

    /// The commands that resume the recovery `id`, and that roll it back.
    pub(super) fn resume_or_rollback(&self, id: &str) -> [Suggestion; 2] {
        let resume = self.same_source().optional_flag("--from", self.chosen_source());
        let rollback = self.same_hosts().arg(flag("resume", id)).arg("--rollback");
        [
            resume.arg(flag("resume", id)).purpose(Action::RecoverResume.purpose()),
            rollback.purpose(Action::RecoverRollback.purpose()),
        ]
    }
}
