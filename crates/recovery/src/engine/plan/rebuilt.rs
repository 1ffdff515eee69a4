//! What a recovery must know about hosts that a rebuild has set up.

use super::{Objection, Planner, Reason, Stop};
use crate::engine::Backup;
use crate::member::rebuild::RebuildRecord;
use rekindle_ops::runtime::error::Failure;
use rekindle_os::command::ShellCommand;
use rekindle_os::text::escape_controls;
use std::collections::{BTreeMap, BTreeSet};

impl Planner<'_> {
    /// The hosts' records, unless this is the rebuild's own restore.
    fn rebuilds(&self) -> impl Iterator<Item = &RebuildRecord> {
        let records = self.survey.reports().filter_map(|host| host.rebuild.as_ref());
        records.filter(|_| !self.goal.is_rebuild)
    }

    /// Refuses while the controllers wait for a rebuild. etcd would run, but Kubernetes would not.
    pub(super) fn ensure_no_rebuild_waits(&self) -> Result<(), Stop> {
        // After the replacement of one host, the others run the controllers.
        let mut waiting = self
            .rebuilds()
            .filter(|it| it.holds_controllers && it.progress.choices.replaces.is_none());
        let Some((left, record)) = waiting.find_map(|it| Some((it.what_is_left()?, it))) else {
            return Ok(());
        };
        let failure = Failure::refused(left).remedy(record.remedy());
        Err(Objection::new(Reason::UnfinishedRebuild, failure).into())
    }

    pub(super) fn unfinished_rebuild_warning(&self) -> Option<String> {
        let (left, record) = self.rebuilds().find_map(|it| Some((it.what_is_left()?, it)))?;
        Some(escape_controls(&format!("{left}. Afterwards, {}", record.remedy())).into_owned())
    }

    /// What returns with a `backup` from before a rebuild, and the steps that remove it again.
    pub(super) fn before_rebuild_warning(&self, backup: &Backup) -> Option<String> {
        let is_control_plane = self.survey.reports().any(|host| host.restarts_control_plane);
        let records = self.rebuilds().filter(|_| is_control_plane);
        let records = BTreeMap::from_iter(records.map(|it| (&it.progress.choices.id, it)));
        let warnings = records.into_values().filter_map(|it| self.what_returns(backup, it));
        warnings.reduce(|all, next| format!("{all}\n  warning: {next}"))
    }

    fn what_returns(&self, backup: &Backup, record: &RebuildRecord) -> Option<String> {
        // A snapshot has no time.
        let mut voters = backup.voters.iter().take(1).flat_map(|at| &at.voters.likely).peekable();
        let has_other_members = voters.peek().is_some()
            && !voters.any(|voter| self.survey.hosts.iter().any(|host| host.has(voter)));
        let is_earlier = backup.time.zip(record.began()).map(|(time, began)| time < began);
        if !is_earlier.unwrap_or(has_other_members) {
            return None;
        }
        let (progress, places) = (&record.progress, &record.progress.choices.hosts);
        let new: Vec<_> = places.iter().map(|place| &place.name).collect();
        // Version 0.3.0 has recorded only the choices.
        let renamed = places.iter().map(|place| place.old_host.to_lowercase());
        let mut old = BTreeSet::from_iter(renamed.filter(|name| !new.contains(&name)));
        old.extend(progress.deleted_nodes.iter().cloned());
        let endpoint = progress.new_endpoint.as_ref().or(progress.choices.endpoint.as_ref());
        let kubectl = |verb| ShellCommand::new("kubectl").args([verb, "node"]);
        let (mut returns, mut steps) = (Vec::new(), Vec::new());
        if !old.is_empty() {
            returns.push("Nodes");
            let delete = kubectl("delete").args(&old).arg("--ignore-not-found");
            let label = kubectl("label")
                .args(new)
                .args(["--overwrite", "node-role.kubernetes.io/control-plane="]);
            steps.push(format!(
                "Run `{delete}`. Then restart the kubelet on each control-plane host"
            ));
            steps.push(format!("Run `{label}`, and add your other labels and taints"));
        }
        if let Some(endpoint) = endpoint {
            returns.push("control plane endpoint");
            steps.push(format!(
                "Set the endpoint {} in the ConfigMaps kube-system/kubeadm-config, \
                 kube-system/kube-proxy and kube-public/cluster-info",
                escape_controls(endpoint)
            ));
        }
        steps.first()?;
        Some(format!(
            "this backup is from before {}, so the old {} will return. Afterwards:\n    - {}",
            escape_controls(&progress.choices.id),
            returns.join(" and the old "),
            steps.join("\n    - ")
        ))
    }
}
