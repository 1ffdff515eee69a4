//! Reports the risks in the backup configuration, and what the comparison of the archives has left out.

use super::Examination;
use crate::assessment::ArchiveFacts;
use crate::health::{Finding, FindingKind, Severity};
use crate::remedy::Action;
use rekindle_config::risks::{
    HostInfo, RiskKind, SetupRisk, at_rest_config, find_risks, other_recipients,
};
use rekindle_ops::runtime::context::Context;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

impl Examination {
    pub(super) fn check_backup_setup(&mut self, context: &Context, read: &[ArchiveFacts]) {
        let Some(cluster) = context.cluster() else { return };
        let lacks_key = |it: &mut Finding| {
            it.kind == FindingKind::Encrypted && it.severity == Severity::Warning
        };
        self.locked = self.findings.extract_if(.., lacks_key).collect();
        for (archive, facts) in cluster.archives.iter().zip(read) {
            let is_checked = facts.verified_at.is_some() || facts.loss.is_some();
            if facts.newest.is_some() && archive.verify.is_none() && !is_checked {
                self.notes.push(format!(
                    "the data in archive {} was not checked for corruption, because the configuration \
                     has no `verify` setting for it",
                    archive.place
                ));
            }
        }
        if !cluster.snapshots.is_empty() {
            let note = "the snapshot files were not checked. `rekindle top` shows whether the agent finds them";
            self.notes.push(note.to_owned());
        }
        let device = |path: &Path| {
            path.ancestors()
                .find_map(|path| std::fs::metadata(path).ok())
                .map(|metadata| metadata.dev())
        };
        let at_rest = at_rest_config();
        let others = |archive: &rekindle_config::Archive| {
            let facts = read.iter().find(|it| it.location == archive.place)?;
            other_recipients(archive, |keys| facts.opened.clone()?.with_identities(keys).ok())
        };
        let host =
            HostInfo { at_rest: at_rest.as_deref(), other_recipients: &others, device_id: &device };
        self.findings.extend(find_risks(cluster, host).into_iter().map(risk_finding));
    }
}

fn risk_finding(risk: SetupRisk) -> Finding {
    let (kind, remedy) = match risk.kind {
        RiskKind::OneDestination => (FindingKind::OneDestination, risk.remedy.into()),
        RiskKind::ArchiveInCluster => (FindingKind::ArchiveInCluster, risk.remedy.into()),
        RiskKind::AtRestKeysUnsaved => (FindingKind::AtRestKeysUnsaved, risk.remedy.into()),
        RiskKind::IdentitiesOnHost => (
            FindingKind::IdentitiesOnHost,
            remedy![
                "move recovery-key.txt (created by `rekindle init`) to another host. Or run ",
                Action::ArchiveRekey,
                " with a public key whose private key is stored elsewhere"
            ],
        ),
    };
    Finding::new(kind, risk.summary, remedy).about(&risk.subject)
}
