//! The ranges of revisions that each history can restore, and the gaps between them.

use super::catalog::Catalog;
use crate::error::Error;
use crate::format::TimelineId;
use crate::format::header::Moment;
use crate::plan::cover::{merge_ranges, subtract_ranges};
use crate::plan::entry::BaseEntry;
use crate::read::log_tail::LogRange;
use rekindle_etcd::Revision;
use std::collections::BTreeSet;

/// The first and the last revision of a range.
type Span = (Revision, Revision);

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
        let mut gaps = Vec::new();
        for gap in self.gaps_in_timelines()?.into_iter().chain(self.histories()?.gaps()) {
            let missing =
                subtract_ranges(&[(gap.first, gap.last)], &self.restorable(gap.timeline)?);
            gaps.extend(missing.into_iter().map(|(first, last)| LogRange { first, last, ..gap }));
        }
        Ok(gaps)
    }

    /// The ranges before, between and after the ranges of a change log that neither the log nor a
    /// base backup of its timeline can restore, up to the next restore point. Two base backups with
    /// no log between them are not a gap, because nothing was being captured.
    fn gaps_in_timelines(&self) -> Result<Vec<LogRange>, Error> {
        let timelines: BTreeSet<_> =
            self.restorable_ranges()?.iter().map(|range| range.timeline).collect();
        let mut gaps = Vec::new();
        for timeline in timelines {
            let logged = self.logged(&[timeline])?;
            let restorable = merge_ranges([self.saved(&[timeline]), logged.clone()].concat());
            for pair @ [before, after] in restorable.array_windows() {
                if logged.iter().any(|(first, _)| (before.0..=after.1).contains(first)) {
                    let between = subtract_ranges(&[(before.1, after.0)], pair).into_iter();
                    gaps.extend(between.map(|(first, last)| LogRange { timeline, first, last }));
                }
            }
        }
        Ok(gaps)
    }

    /// The ranges of the change log in a timeline's history, joined where base backups provide the
    /// revisions between them. Each range names the history's newest timeline.
    pub fn continuous_ranges(&self, timeline: TimelineId) -> Result<Vec<LogRange>, Error> {
        let histories = self.histories()?;
        let logged = self.logged(&histories.timelines_of(timeline))?;
        let from_first_logged = |(first, last): Span| {
            let starts = logged.iter().map(|(start, _)| *start);
            let first = starts.filter(|start| (first..=last).contains(start)).min()?;
            Some(LogRange { timeline: histories.newest_of(timeline), first, last })
        };
        Ok(self.restorable(timeline)?.into_iter().filter_map(from_first_logged).collect())
    }

    /// The number of revisions in `range` that no change log of its history has. Only base backups
    /// provide them, so they have no timestamps.
    pub fn count_unlogged(&self, range: &LogRange) -> Result<u64, Error> {
        let logged = merge_ranges(self.logged(&self.histories()?.timelines_of(range.timeline))?);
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

    /// The revisions that the change logs and base backups of a timeline's history can restore.
    fn restorable(&self, timeline: TimelineId) -> Result<Vec<Span>, Error> {
        let timelines = self.histories()?.timelines_of(timeline);
        Ok(merge_ranges([self.logged(&timelines)?, self.saved(&timelines)].concat()))
    }

    /// The revisions in the change logs of these timelines.
    fn logged(&self, timelines: &[TimelineId]) -> Result<Vec<Span>, Error> {
        let ranges = self.restorable_ranges()?.iter();
        let own = ranges.filter(|range| timelines.contains(&range.timeline));
        Ok(own.map(|range| (range.first, range.last)).collect())
    }

    /// The revisions in the base backups of these timelines.
    fn saved(&self, timelines: &[TimelineId]) -> Vec<Span> {
        let own = self.bases().iter().filter(|base| timelines.contains(&base.timeline()));
        own.map(|base| (base.header.facts.compact.unwrap_or_default(), base.revision())).collect()
    }
}
