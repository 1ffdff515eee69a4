//! Reports a rebuild of this host that has not finished, and offers a new host for a lost one.

use super::Examination;
use crate::health::{Finding, FindingKind, ObservedCluster, ObservedMember, Severity};
use crate::member::rebuild::{RebuildRecord, Stage};
use crate::remedy::Action;
use rekindle_ops::runtime::context::Context;

impl Examination {
    /// Adds `replace --host` to the advice for each other member that is down, if it has what that command needs.
    pub(super) fn offer_new_hosts(
        &mut self,
        cause: Option<&mut Finding>,
        context: &Context,
        observed: &ObservedCluster,
    ) {
        let mut archives = context.cluster().into_iter().flat_map(|cluster| &cluster.archives);
        if !archives.any(|archive| archive.host_files.is_some())
            || !observed.members.iter().any(ObservedMember::is_serving)
        {
            return;
        }
        let own = self.local.as_ref().map(|local| &local.name);
        for finding in
            self.findings.iter_mut().chain(cause).filter(|it| it.kind == FindingKind::Down)
        {
            let name = finding.member.as_ref().filter(|name| Some(*name) != own);
            if observed.members.iter().any(|it| it.is_listed() && Some(&it.name) == name) {
                let offer = remedy![
                    ". If the host is lost, set up a fresh one, and run ",
                    Action::ReplaceHost
                ];
                finding.remedy = finding.remedy.clone().then(offer);
            }
        }
    }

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
