//! Reports the gaps in an archive's host files.

use crate::health::{Finding, FindingKind};
use rekindle_os::advice::Advice;
use rekindle_protocol::host_files::{Gap, HostFilesCheck};

/// Returns a finding for each gap, with the remedy that `advise` gives.
pub(crate) fn check_host_files(
    check: &HostFilesCheck,
    advise: impl Fn(&Gap) -> Advice,
) -> Vec<Finding> {
    let place = &check.archive;
    let finding = |gap: &Gap| {
        let message =
            format!("archive {place} is not enough to rebuild the hosts: {}", gap.message);
        Finding::new(FindingKind::HostFilesIncomplete, message, advise(gap)).about(place)
    };
    check.gaps.iter().map(finding).collect()
}
