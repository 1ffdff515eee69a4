//! Checks the host files in the configured archives.

use super::Examination;
use super::checks::check_host_files;
use super::report::note;
use crate::health::FindingKind;
use rekindle_ops::backup::host_files::{check_configured, gap_advice};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::options::ReadKeyOptions;
use rekindle_protocol::protection::CheckResult;

impl Examination {
    /// Adds a finding for each gap, and a note for each part that could not be checked.
    pub(super) fn check_host_files(&mut self, context: &Context, keys: &ReadKeyOptions) {
        let archives = context.cluster().into_iter().flat_map(|cluster| &cluster.archives);
        for archive in archives.filter(|archive| archive.host_files.is_some()) {
            let place = &archive.place;
            // Do not wait a second time for an archive that does not answer.
            if self.findings.iter().any(|finding| {
                finding.kind == FindingKind::ArchiveAway && finding.subject.as_ref() == Some(place)
            }) {
                continue;
            }
            let reasons = match check_configured(context, archive, keys, None) {
                Ok(check) => {
                    let advise = |gap: &_| gap_advice(context, place, gap);
                    self.findings.extend(check_host_files(&check, advise));
                    let result = match (check.gaps.is_empty(), &check.unread) {
                        (false, _) => CheckResult::Failed,
                        (true, None) => CheckResult::Passed,
                        (true, Some(_)) => CheckResult::NotChecked,
                    };
                    if let Some(protection) = &mut self.protection {
                        protection.host_files = protection.host_files.max(result);
                    }
                    check.unread.map_or(check.not_checked, |why| vec![why])
                }
                Err(failure) => vec![failure.message],
            };
            let consequence = format!("the host files in {place} were not fully checked");
            self.notes.extend(reasons.iter().map(|why| note(&consequence, why)));
        }
    }
}
