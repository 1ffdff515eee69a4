//! Verifies that each timeline holds one history.

use super::VerifyProgress;
use crate::catalog::Archive;
use crate::conflict::{ConsistencyReport, SkippedComparison, TimelineChecker};
use crate::error::Error;
use crate::plan::entry::BaseEntry;
use crate::plan::verdict::{Finding, FindingKind, Verdict};
use std::collections::BTreeSet;

/// Compares every intact base backup of the verdict with the change log that leads up to it, and
/// with the previous base backup.
pub(super) fn compare(
    archive: &Archive,
    bases: &[BaseEntry],
    verdict: &mut Verdict,
    progress: VerifyProgress<'_>,
) -> Result<(), Error> {
    let intact = || verdict.points.iter().filter(|point| point.level.is_some()).map(|it| &it.entry);
    let timelines: BTreeSet<_> = intact().map(|base| base.header.facts.timeline).collect();
    let (go_on, mut found) = (|| progress.check_stop(), ConsistencyReport::default());
    for id in timelines {
        let timeline = TimelineChecker::open(archive, bases, id, &go_on)?;
        for base in intact().filter(|base| base.header.facts.timeline == id) {
            timeline.check_base(base, &mut found)?;
        }
    }
    verdict.add_consistency(found);
    Ok(())
}

impl Verdict {
    /// Adds the results of comparing base backups with the rest of their timelines.
    pub fn add_consistency(&mut self, found: ConsistencyReport) {
        let finding = |word, object, reason, revisions| Finding {
            kind: word,
            object,
            reason,
            revisions,
            affected_bases: Vec::new(),
            is_gap: false,
        };
        for conflict in found.conflicts {
            let (reason, revisions) =
                (conflict.to_string(), (conflict.revision, conflict.revision));
            self.findings.push(finding(
                FindingKind::Forked,
                conflict.base.name,
                reason,
                Some(revisions),
            ));
        }
        for SkippedComparison { base, error } in found.not_compared {
            let reason = match &error {
                Some(error) => error.to_string(),
                None => "the base backup and the change log have no key version in common. etcd \
                     compacted those versions, or their keys were erased"
                    .to_owned(),
            };
            let is_transient =
                |error: Error| matches!(error, Error::Store(_)) && !error.is_corrupt_or_missing();
            if error.is_some_and(is_transient) && !self.has(FindingKind::Unavailable) {
                self.findings.push(finding(
                    FindingKind::Unavailable,
                    base.clone(),
                    reason.clone(),
                    None,
                ));
            }
            self.not_compared.insert(base, reason);
        }
        self.sort();
        self.findings.dedup();
    }
}
