//! The ranges of revisions that each history can restore, and the gaps between them.

use super::catalog::Catalog;
use crate::coverage::{RevisionCoverage, Span};
use crate::error::Error;
use crate::format::TimelineId;
use crate::format::header::Moment;
use crate::plan::cover::{LogRange, merge_ranges, subtract_ranges};
use crate::plan::entry::BaseEntry;
use crate::read::log_tail::BaseRevisions;
use std::collections::BTreeSet;

impl Catalog<'_> {
    /// The newest base backup of each history, oldest first.
    pub fn newest_bases(&self) -> Result<Vec<&BaseEntry>, Error> {
        let histories = self.histories()?;
        let mut seen = BTreeSet::new();
        let is_newest = |base: &&BaseEntry| {
            seen.insert(base.timeline()) && histories.newest_of(base.timeline()) == base.timeline()
        };
        let mut newest: Vec<_> = self.bases().iter().rev().filter(is_newest).collect();
        newest.reverse();
        Ok(newest)
    }

    /// The revisions that cannot be restored, within timelines and between linked ones.
    pub fn gaps(&self) -> Result<Vec<LogRange>, Error> {
        Ok(self.coverage()?.gaps())
    }

    /// The ranges of the change log in a timeline's history, joined where base backups provide the
    /// revisions between them. Each range names the history's newest timeline.
    pub fn continuous_ranges(&self, timeline: TimelineId) -> Result<Vec<LogRange>, Error> {
        let (histories, coverage) = (self.histories()?, self.coverage()?);
        let logged = coverage.logged(&histories.timelines_of(timeline));
        let from_first_logged = |(first, last): Span| {
            let starts = logged.iter().map(|(start, _)| *start);
            let first = starts.filter(|start| (first..=last).contains(start)).min()?;
            Some(LogRange { timeline: histories.newest_of(timeline), first, last })
        };
        Ok(coverage.restorable(timeline).into_iter().filter_map(from_first_logged).collect())
    }

    /// The number of revisions in `range` that no change log of its history has. Only base backups
    /// provide them, so they have no timestamps.
    pub fn count_unlogged(&self, range: &LogRange) -> Result<u64, Error> {
        let timelines = self.histories()?.timelines_of(range.timeline);
        let logged = merge_ranges(self.coverage()?.logged(&timelines));
        let unlogged = subtract_ranges(&[(range.first, range.last)], &logged).into_iter();
        Ok(unlogged.map(|(first, last)| last.get().abs_diff(first.get()) + 1).sum())
    }

    /// The latest time at which the range's last revision is known to have been current. An idle
    /// capture writes no heartbeat for a while after a base backup, so the base backups count too.
    pub fn last_current_time(&self, range: &LogRange) -> Result<Option<Moment>, Error> {
        let at_end =
            self.bases_of_timeline(range.timeline).filter(|base| base.revision() == range.last);
        Ok(self.archive().log_end_time(range)?.max(at_end.map(BaseEntry::time).max()))
    }

    fn coverage(&self) -> Result<RevisionCoverage<'_>, Error> {
        Ok(RevisionCoverage {
            log: self.restorable_ranges()?,
            bases: self.bases().iter().map(BaseRevisions::of).collect(),
            histories: self.histories()?,
        })
    }
}
