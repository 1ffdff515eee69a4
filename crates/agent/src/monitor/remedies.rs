//! The advice for each cause. Alerts and the dashboard both take it from here.
//!
//! Commands that repair the cluster come from `rekindle check`, and are only selected here.

use crate::state::ClusterState;
use crate::state::alert::{Alarm, AlertName};
use crate::state::cause::{Cause, Component};
use rekindle_os::command::ShellCommand;
use rekindle_protocol::auto_recovery::{Phase, Standing};
use rekindle_protocol::failure_kind::FailureKind;
use rekindle_protocol::health::{Finding, FindingKind, Next};
use std::path::Path;

/// The advice if etcd or a storage cannot be reached, or rejects the agent's credentials.
pub(crate) fn test_connections(config: &Path) -> String {
    let check = ShellCommand::rekindle("agent --check").flag("--config", config.display());
    format!("run `{check}` to test the connections and credentials for etcd and the storage")
}

/// Chooses the advice for one cluster.
#[derive(Clone, Copy)]
pub(crate) struct Remedies<'a> {
    /// The configuration file that the commands name.
    pub config: &'a Path,
    /// Name of the cluster.
    pub cluster: &'a str,
    pub state: &'a ClusterState,
}

impl Remedies<'_> {
    /// The advice that replaces an alert's own, so that the alerts of one cause agree.
    pub(crate) fn of_cause(&self, alarm: &Alarm) -> Option<String> {
        let cause = alarm.cause.as_ref()?;
        if let Some(failure) = self.state.health.cluster_failure(cause) {
            return Some(self.of_cluster_failure(failure));
        }
        let is_of_job = matches!(
            alarm.name,
            AlertName::JobFailed | AlertName::JobOverdue | AlertName::BaseFailed
        );
        let is_storage_down = cause.is_outage() && cause.kind != FailureKind::NoArchive;
        let is_rejected = matches!(cause.kind, FailureKind::EtcdDenied | FailureKind::EtcdTls);
        (is_of_job && (is_storage_down || is_rejected)).then(|| test_connections(self.config))
    }

    /// The advice for a failure of the whole cluster.
    pub(crate) fn of_cluster_failure(&self, failure: &Finding) -> String {
        let is_active = |it: &&Standing| matches!(it.phase, Phase::AtWork | Phase::Asks);
        let recovery = self.state.auto_recovery.as_ref().filter(is_active);
        match (&failure.name, recovery) {
            (FindingKind::NoSpace, _) => failure.remedy.clone(),
            (_, Some(recovery)) => self.of_auto_recovery(recovery),
            (FindingKind::NoQuorum, _) if self.lacks_private_key() => format!(
                "{}. This host has no private key for the archive. If the backup is needed, add \
                 `--identity` and the key file",
                failure.remedy
            ),
            (FindingKind::Unreached, _) => {
                let next = self.next_step(failure);
                let next = next.map(|next| {
                    format!(". If the test finds no wrong setting: {}", self.of_step(next))
                });
                let otherwise = || ". If etcd is stopped, start it".to_owned();
                test_connections(self.config) + &next.unwrap_or_else(otherwise)
            }
            _ => failure.remedy.clone(),
        }
    }

    /// The advice for a finding of the health check.
    pub(crate) fn of_finding(&self, finding: &Finding) -> String {
        let is_of_login = matches!(finding.name, FindingKind::Unasked | FindingKind::Unlisted);
        match self.next_step(finding) {
            Some(next) => self.of_step(next),
            None if is_of_login && self.state.health.rejects_login() => {
                test_connections(self.config)
            }
            None => finding.remedy.clone(),
        }
    }

    /// The repair that the health check recommends for `finding`.
    pub(crate) fn next_step(&self, finding: &Finding) -> Option<&Next> {
        let (_, next) = self.state.health.needed_action.as_ref()?;
        let availability = Cause::new(Component::Etcd, "", FailureKind::Unknown);
        let is_repaired = Cause::of_finding(&finding.name)?.is_same(&availability);
        (is_repaired && (next.member.is_none() || next.member == finding.member)).then_some(next)
    }

    /// The advice for a repair that the health check recommends.
    pub(crate) fn of_step(&self, next: &Next) -> String {
        let command = next.command.clone().unwrap_or_default();
        if self.repairs_automatically(next) {
            format!("wait for the automatic repair. If the member stays down, {command}")
        } else {
            command
        }
    }

    /// Whether this agent performs `next` without an administrator.
    pub(crate) fn repairs_automatically(&self, next: &Next) -> bool {
        let is_enabled = self.state.cluster.as_ref().is_some_and(|cluster| cluster.check.repair);
        is_enabled && next.is_automatic_here() && self.state.health.repair_blocker.is_none()
    }

    /// The advice while automatic recovery is active or unavailable.
    pub(crate) fn of_auto_recovery(&self, standing: &Standing) -> String {
        match (&standing.remedy, standing.phase) {
            (Some(remedy), _) => remedy.clone(),
            (None, Phase::AtWork) => format!(
                "wait for automatic recovery to finish; `{}` shows the progress",
                self.command("check")
            ),
            (None, _) => format!(
                "fix the reported problem. Until then, a failed cluster must be recovered \
                 manually. `{}` prints the steps",
                self.command("runbook")
            ),
        }
    }

    fn command(&self, subcommand: &'static str) -> ShellCommand {
        let command = ShellCommand::rekindle(subcommand).flag("--config", self.config.display());
        command.flag("--config-cluster", self.cluster)
    }

    /// Whether the cluster has archives, and this host can decrypt none of them.
    fn lacks_private_key(&self) -> bool {
        let archives = self.state.cluster.as_ref().map_or(&[][..], |cluster| &cluster.archives);
        !archives.is_empty() && archives.iter().all(|archive| self.state.lacks_key_for(archive))
    }
}

impl ClusterState {
    /// Whether `archive` is encrypted, and the configuration has no private key for it.
    pub(crate) fn lacks_key_for(&self, archive: &rekindle_config::Archive) -> bool {
        let listed = self.listings.get(&archive.place).and_then(|listing| listing.points.as_ref());
        archive.identities.is_empty() && listed.is_some_and(|(_, points)| points.is_encrypted)
    }
}
