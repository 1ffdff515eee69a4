//! Tells the archives what a recovery has decided, and keeps a copy away from its original.

use super::Recovery;
use super::report::member_source_label;
use super::source::RecoveryBackup;
use crate::member::restore_source::storage_for_restore;
use crate::member::{HostReport, evidence};
use rekindle_archive::HistoryEvent;
use rekindle_archive::points::{Decision, DecisionSource, MemberEvidence};
use rekindle_etcd::ClusterId;
use rekindle_ops::error::Failure;
use rekindle_ops::history_records;
use rekindle_ops::restore::{Original, RestoreOptions};

impl Recovery<'_> {
    /// Records that `cluster` was restored from `backup`. A resumed recovery may have none.
    pub(super) fn record_restore(
        &self,
        cluster: Option<u64>,
        reports: &[HostReport],
        backup: Option<&RecoveryBackup>,
    ) {
        let label = backup.map(|backup| &backup.name);
        let label = label.or_else(|| reports.iter().find_map(|it| it.restored_from.as_ref()));
        let host = reports.iter().find(|it| label == Some(&member_source_label(&it.name)));
        let directory = backup.and_then(|backup| backup.directory.as_ref());
        let data = directory.map(|it| evidence::of_data_dir(&it.path, it.wal.as_deref()));
        let data = data.or(host.map(HostReport::evidence));
        let event = if self.options.copy { HistoryEvent::Copy } else { HistoryEvent::Restore };
        let decision = Decision {
            source: data.map(|data| DecisionSource::Member(data.unwrap_or_default())),
            replaced: reports.iter().filter_map(HostReport::evidence).collect(),
            ..self.decision(event, cluster)
        };
        let Some(backup) = backup.filter(|backup| backup.is_archive()) else {
            return self.record(&decision);
        };
        // Other hosts succeed the backup's members only if the user has declared those stopped.
        let may_be_copy = !self.options.copy && self.options.lost.excluded.is_empty();
        let hosts = reports.iter().filter(|_| may_be_copy && decision.source.is_none());
        let urls: Vec<_> = hosts.flat_map(|report| report.peer_urls.clone()).collect();
        history_records::record_at(self.context, &decision, &backup.restore, &urls);
    }

    /// Records that the cluster was kept, if one of the hosts at the indexes `lost` had other data.
    pub(super) fn record_start(&self, reports: &[HostReport], lost: &[usize]) {
        let (lost, kept): (Vec<_>, Vec<_>) =
            reports.iter().enumerate().partition(|(at, _)| lost.contains(at));
        let replaced: Vec<_> = lost.iter().filter_map(|(_, it)| it.evidence()).collect();
        let kept = newest(kept.into_iter().map(|(_, report)| report));
        if !replaced.is_empty() && kept.revision > 0 {
            let decision = self.decision(HistoryEvent::Start, Some(kept.cluster));
            let source = Some(DecisionSource::Member(kept));
            self.record(&Decision { source, replaced, ..decision });
        }
    }

    /// Records that the restored cluster was rolled back to the old data in `reports`.
    pub(super) fn record_rollback(&self, reports: &[HostReport]) {
        let started = self.started.lock().first().map(|member| member.cluster);
        let cluster = reports.iter().find_map(|report| report.restored_cluster).or(started);
        let source = Some(DecisionSource::Member(newest(reports.iter())));
        self.record(&Decision { source, ..self.decision(HistoryEvent::Rollback, cluster) });
    }

    fn decision(&self, event: HistoryEvent, cluster: Option<u64>) -> Decision {
        Decision::new(event, &self.id, cluster.map(ClusterId))
    }

    /// Records a decision in the archives that the options and the configuration name.
    fn record(&self, decision: &Decision) {
        let options = &self.options;
        let backup = RestoreOptions {
            source: options.store.source_path(options.source.as_deref()).ok(),
            point: options.point.clone(),
            store: storage_for_restore(&options.store),
            keys: options.keys.clone(),
            ..RestoreOptions::default()
        };
        history_records::record(self.context, decision, &backup);
    }

    /// Refuses a copy whose hosts or endpoints belong to its original.
    pub(super) fn ensure_apart_from(
        &self,
        original: &Original,
        reports: &[HostReport],
    ) -> Result<(), Failure> {
        for report in reports {
            original.ensure_other_urls(&report.name, &report.peer_urls)?;
            if let Some(data) = report.evidence() {
                original.ensure_other_data(&report.name, data.cluster, data.member)?;
            }
        }
        let members = &self.first_observation()?.members;
        for probe in members.iter().flat_map(|member| &member.probes) {
            if let Some(found) = &probe.identity {
                original.ensure_other_endpoint(&probe.endpoint, found.cluster, found.member)?;
            }
        }
        Ok(())
    }
}

/// The evidence of the host with the highest revision. It is empty if no host has data.
fn newest<'a>(reports: impl Iterator<Item = &'a HostReport>) -> MemberEvidence {
    reports.filter_map(HostReport::evidence).max_by_key(|it| it.revision).unwrap_or_default()
}
