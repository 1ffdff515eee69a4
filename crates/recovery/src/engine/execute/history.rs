//! Tells the archives and automatic recovery what a recovery has decided.

use super::Executor;
use crate::engine::plan::{Expected, Kind, Plan, Source, Step, member_source_label};
use crate::engine::survey::Survey;
use crate::engine::world::Note;
use crate::member::HostReport;
use rekindle_archive::HistoryEvent;
use rekindle_archive::points::{Decision, DecisionSource, MemberEvidence};
use rekindle_etcd::ClusterId;

impl Executor<'_> {
    /// Records the steps of `plan` for the whole cluster. `before` is the survey that it was made from.
    pub(super) fn record_history(&self, plan: &Plan, before: &Survey, expected: &Expected) {
        let options = &self.goal.options;
        let decision = |event, cluster: Option<u64>| {
            Decision::new(event, &self.goal.id, cluster.map(ClusterId))
        };
        match &plan.kind {
            Kind::Restore(_) | Kind::Resume => {
                let event = if options.copy { HistoryEvent::Copy } else { HistoryEvent::Restore };
                self.record_restore(
                    decision(event, expected.cluster.or(self.survey.cluster.id)),
                    plan,
                    before,
                );
            }
            Kind::Start | Kind::Repair => {
                // Only data that is given up makes the choice of this cluster a decision.
                let is_lost = |at: usize| plan.steps.iter().any(|step| step.gives_up(at));
                let (lost, kept): (Vec<_>, Vec<_>) =
                    before.reports().enumerate().partition(|(at, _)| is_lost(*at));
                let replaced: Vec<_> = lost.iter().filter_map(|(_, it)| it.evidence()).collect();
                let kept = newest(kept.into_iter().map(|(_, report)| report));
                if !replaced.is_empty() && kept.revision > 0 {
                    let started = decision(HistoryEvent::Start, Some(kept.cluster));
                    let source = Some(DecisionSource::Member(kept));
                    self.world.note(Note::Decided(
                        &Decision { source, replaced, ..started },
                        None,
                        &[],
                    ));
                }
            }
            // A recovery that reuses an ID gets the cluster ID of the earlier one, whose backups must stay valid.
            Kind::Rollback
                if before.backup().is_some_and(|it| {
                    it.cluster.is_some() && it.cluster == before.restored_cluster()
                }) => {}
            Kind::Rollback if before.is_activated() => {
                let source = Some(DecisionSource::Member(newest(
                    before.reports().filter(|it| it.was_running.is_some()),
                )));
                let rolled_back = decision(HistoryEvent::Rollback, before.restored_cluster());
                self.world.note(Note::Decided(&Decision { source, ..rolled_back }, None, &[]));
            }
            Kind::Inspect | Kind::Replace | Kind::Rollback | Kind::RollbackReplace => {}
        }
        // The agents of a copy's original would stop that cluster if the copy were registered.
        let mut configured = self.goal.configured_members.iter();
        let is_own =
            !options.copy || configured.any(|it| before.hosts.iter().any(|host| host.has(it)));
        if is_own && matches!(plan.kind, Kind::Start | Kind::Restore(_) | Kind::Resume) {
            self.world.note(Note::Recovered);
        }
        let is_complete = match plan.kind {
            Kind::Rollback => before.missed_by_rollback(&self.goal).is_empty(),
            _ => before.unreached(&self.goal).iter().all(|host| host.member.is_some()),
        };
        if is_complete && matches!(plan.kind, Kind::Start | Kind::Repair | Kind::Rollback) {
            self.world.note(Note::Ended);
        }
    }

    /// A resumed recovery knows only the label of its source.
    fn record_restore(&self, decision: Decision, plan: &Plan, before: &Survey) {
        let is_named =
            |host: &&HostReport| before.restored_from() == Some(&member_source_label(&host.name));
        let (data, backup) = match plan.source() {
            Some(Source::Host(at)) => {
                (Some(before.hosts[*at].evidence().unwrap_or_default()), None)
            }
            Some(Source::Backup(backup)) => {
                (backup.origin().evidence.filter(|_| !backup.is_archive()), Some(&**backup))
            }
            None => {
                (before.reports().find(is_named).map(|it| it.evidence().unwrap_or_default()), None)
            }
        };
        let decision = Decision {
            source: data.map(DecisionSource::Member),
            replaced: before.reports().filter_map(HostReport::evidence).collect(),
            ..decision
        };
        let archive = backup.filter(|backup| backup.is_archive());
        // Other hosts succeed the backup's members only if the user has declared those stopped.
        let options = &self.goal.options;
        let may_be_copy = archive.is_some() && !options.copy && options.lost.excluded.is_empty();
        let urls: Vec<_> =
            before.reports().filter(|_| may_be_copy).flat_map(|it| it.peer_urls.clone()).collect();
        self.world.note(Note::Decided(&decision, archive, &urls));
    }
}

impl Step {
    /// Whether the cluster continues without the data of the host at index `at`.
    fn gives_up(&self, at: usize) -> bool {
        match self {
            Self::Release(hosts) => hosts.contains(&(at, crate::member::StateAfterUndo::Stopped)),
            Self::Replace(host) => *host == at,
            _ => false,
        }
    }
}

/// The evidence of the host with the highest revision. It is empty if no host has data.
fn newest<'a>(reports: impl Iterator<Item = &'a HostReport>) -> MemberEvidence {
    reports.filter_map(HostReport::evidence).max_by_key(|it| it.revision).unwrap_or_default()
}
