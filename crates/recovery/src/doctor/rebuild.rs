//! Reports a rebuild of this host that has not finished.

use super::Examination;
use crate::health::{Finding, FindingKind, ObservedCluster, ObservedMember, Severity};
use crate::member::rebuild::{RebuildRecord, Stage};
use crate::remedy::Action;

impl Examination {
    /// Until the cluster runs, only the rebuild can repair it. Later steps may have been taken by hand.
    pub(super) fn check_rebuild(&mut self, observed: &ObservedCluster) {
        let record = RebuildRecord::read(self.local.as_ref().map(|local| &*local.paths.data_dir));
        let Some((left, record)) = record.and_then(|it| Some((it.what_is_left()?, it))) else {
            return;
        };
        let mut finding = Finding::new(FindingKind::UnfinishedRebuild, left, record.remedy());
        let is_serving = observed.members.iter().any(ObservedMember::is_serving);
        if record.holds_controllers || (record.progress.stage < Stage::Restored && !is_serving) {
            for other in self
                .findings
                .iter_mut()
                .filter(|it| it.remedy.actions().any(Action::changes_members))
            {
                other.remedy =
                    remedy![&*format!("first follow the advice for \"{}\"", finding.kind.title())];
            }
        } else {
            finding.severity = Severity::Warning;
        }
        self.findings.insert(0, finding);
    }
}
