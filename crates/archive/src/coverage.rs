//! Which revisions an archive can restore, and where it has gaps. Pure.
//!
//! `archive list` and the dashboard both take their gaps from [`RevisionCoverage::gaps`].

use crate::format::TimelineId;
use crate::history::Histories;
use crate::plan::cover::{LogRange, merge_ranges, subtract_ranges};
use crate::read::log_tail::BaseRevisions;
use crate::read::survey::Survey;
use rekindle_etcd::Revision;
use std::collections::BTreeSet;

/// The first and the last revision of a range.
pub(crate) type Span = (Revision, Revision);

impl Survey<'_> {
    /// As [`Catalog::gaps`](crate::points::Catalog::gaps) for these base backups, without a request.
    pub fn gaps(&self, bases: Vec<BaseRevisions>, histories: &Histories) -> Vec<LogRange> {
        RevisionCoverage { log: &self.restorable_ranges(&bases), bases, histories }.gaps()
    }
}

/// The revisions in an archive's change logs and base backups.
pub(crate) struct RevisionCoverage<'a> {
    /// The ranges of the change logs that a base backup leads to.
    pub log: &'a [LogRange],
    pub bases: Vec<BaseRevisions>,
    pub histories: &'a Histories,
}

impl RevisionCoverage<'_> {
    /// The revisions that cannot be restored, within timelines and between linked ones.
    pub(crate) fn gaps(&self) -> Vec<LogRange> {
        let mut gaps = Vec::new();
        for gap in self.gaps_in_timelines().into_iter().chain(self.histories.gaps()) {
            let missing = subtract_ranges(&[(gap.first, gap.last)], &self.restorable(gap.timeline));
            gaps.extend(missing.into_iter().map(|(first, last)| LogRange { first, last, ..gap }));
        }
        gaps
    }

    /// The ranges before, between and after the ranges of a change log that neither the log nor a
    /// base backup of its timeline can restore, up to the next restore point. Two base backups with
    /// no log between them are not a gap, because nothing was being captured.
    fn gaps_in_timelines(&self) -> Vec<LogRange> {
        let timelines: BTreeSet<_> = self.log.iter().map(|range| range.timeline).collect();
        let mut gaps = Vec::new();
        for timeline in timelines {
            let logged = self.logged(&[timeline]);
            let restorable = merge_ranges([self.saved(&[timeline]), logged.clone()].concat());
            for pair @ [before, after] in restorable.array_windows() {
                if logged.iter().any(|(first, _)| (before.0..=after.1).contains(first)) {
                    let between = subtract_ranges(&[(before.1, after.0)], pair).into_iter();
                    gaps.extend(between.map(|(first, last)| LogRange { timeline, first, last }));
                }
            }
        }
        gaps
    }

    /// The revisions that the change logs and base backups of a timeline's history can restore.
    pub(crate) fn restorable(&self, timeline: TimelineId) -> Vec<Span> {
        let timelines = self.histories.timelines_of(timeline);
        merge_ranges([self.logged(&timelines), self.saved(&timelines)].concat())
    }

    /// The revisions in the change logs of these timelines.
    pub(crate) fn logged(&self, timelines: &[TimelineId]) -> Vec<Span> {
        let own = self.log.iter().filter(|range| timelines.contains(&range.timeline));
        own.map(|range| (range.first, range.last)).collect()
    }

    /// The revisions in the base backups of these timelines.
    fn saved(&self, timelines: &[TimelineId]) -> Vec<Span> {
        let own = self.bases.iter().filter(|base| timelines.contains(&base.timeline));
        own.map(|base| (base.compact.unwrap_or_default(), base.last)).collect()
    }
}
