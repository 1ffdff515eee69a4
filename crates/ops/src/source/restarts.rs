//! Resolves restore points in a history that restarts of `capture` have split into timelines.

use super::point::{PointSpec, ResolvedPoint};
use crate::error::Failure;
use rekindle_archive::format::TimelineId;
use rekindle_archive::{Archive, Error, Histories, Listing};
use rekindle_etcd::Revision;
use rekindle_protocol::exit::Code;
use std::collections::BTreeSet;

/// Resolves a point without relating timelines to each other.
type Resolver<'a> = &'a dyn Fn(&PointSpec) -> Result<ResolvedPoint, Failure>;

/// Groups the given timelines into histories. Unlike [`Archive::histories`], it does not read the
/// timelines between them, so its cost does not grow with the number of restarts.
pub(super) fn histories_among(
    archive: &Archive,
    listing: &Listing,
    timelines: &[TimelineId],
) -> Result<Histories, Error> {
    let bases = listing.bases.iter().filter(|base| timelines.contains(&base.header.facts.timeline));
    archive.histories(&Listing { bases: bases.cloned().collect(), unreadable: Vec::new() })
}

/// The search for one restore point in the timelines of an archive.
pub(super) struct HistorySearch<'a> {
    pub archive: &'a Archive,
    pub listing: &'a Listing,
    pub point: &'a PointSpec,
    pub resolve: Resolver<'a>,
}

impl HistorySearch<'_> {
    /// Resolves the point. Timelines are compared only if the result depends on their relation.
    pub(super) fn run(&self) -> Result<ResolvedPoint, Failure> {
        let alone = (self.resolve)(self.point);
        let Some(timelines) = self.timelines() else { return alone };
        let is_selected = self.point.selects_timeline();
        let found = match (self.point.unscoped(), alone.as_ref().map_err(|failure| failure.code)) {
            (PointSpec::Revision(_), Err(Code::NotFound)) if is_selected => {
                self.in_earlier_timeline(&timelines)?
            }
            (PointSpec::Time(_), Err(Code::NotFound)) => self.in_earlier_timeline(&timelines)?,
            _ if is_selected => None,
            (PointSpec::Revision(_), Err(Code::Refused)) => self.shared_revision(&timelines)?,
            (PointSpec::Time(_), Err(Code::Refused)) => self.farthest(&timelines)?,
            (PointSpec::Latest, Ok(resolved)) if self.has_longer_log(&timelines, resolved)? => {
                self.farthest(&timelines)?
            }
            _ => None,
        };
        found.map_or(alone, Ok)
    }

    /// The timelines of the point's cluster, oldest first. `None` unless the point selects exactly
    /// one cluster, which has several timelines.
    fn timelines(&self) -> Option<Vec<TimelineId>> {
        let all = || self.listing.bases.iter();
        let mut in_scope = all().filter(|base| self.point.is_in_scope(base));
        let cluster = in_scope.next()?.header.facts.cluster;
        if self.point.selects_base() || in_scope.any(|base| base.header.facts.cluster != cluster) {
            return None;
        }
        let mut seen = BTreeSet::new();
        let own = all().map(|base| &base.header.facts).filter(|facts| facts.cluster == cluster);
        let timelines: Vec<_> =
            own.map(|facts| facts.timeline).filter(|timeline| seen.insert(*timeline)).collect();
        (timelines.len() > 1).then_some(timelines)
    }

    /// Resolves the point in each timeline that has it.
    fn in_each(&self, timelines: &[TimelineId]) -> Result<Vec<ResolvedPoint>, Failure> {
        let point = Box::new(self.point.unscoped().clone());
        let resolved = timelines
            .iter()
            .map(|timeline| (self.resolve)(&PointSpec::InTimeline(*timeline, point.clone())));
        resolved
            .filter(|it| !matches!(it, Err(failure) if failure.code == Code::NotFound))
            .collect()
    }

    /// Finds the point in the timelines that the selected or newest timeline continues.
    fn in_earlier_timeline(
        &self,
        timelines: &[TimelineId],
    ) -> Result<Option<ResolvedPoint>, Failure> {
        let newest = self.listing.bases.iter().rfind(|base| self.point.is_in_scope(base));
        let Some(own) = newest.map(|base| base.header.facts.timeline) else { return Ok(None) };
        let mut found = self.in_each(timelines)?;
        let related: Vec<_> = found.iter().map(timeline_of).chain([own]).collect();
        let histories = histories_among(self.archive, self.listing, &related)?;
        found.retain(|point| histories.back_from(own).any(|it| it == timeline_of(point)));
        Ok(best(found))
    }

    /// Finds a revision that several timelines have, if they are confirmed to be one history.
    fn shared_revision(&self, timelines: &[TimelineId]) -> Result<Option<ResolvedPoint>, Failure> {
        let found = self.in_each(timelines)?;
        Ok(if self.are_one_history(&found)? { best(found) } else { None })
    }

    /// Finds the highest revision that matches the point, if the timelines that overlap there are
    /// confirmed to be one history. They overlap if a `save` starts a timeline while `capture`
    /// extends the previous one.
    fn farthest(&self, timelines: &[TimelineId]) -> Result<Option<ResolvedPoint>, Failure> {
        let mut found = self.in_each(timelines)?;
        found.retain(|point| match self.point.unscoped() {
            PointSpec::Time(time) => point.entry.header.facts.state_at <= *time,
            _ => true,
        });
        let Some(newest) = found.last().map(timeline_of) else { return Ok(None) };
        let floor = found.last().map(revision_of);
        found.retain(|point| Some(revision_of(point)) > floor || timeline_of(point) == newest);
        let related: Vec<_> = found.iter().map(timeline_of).collect();
        let histories = histories_among(self.archive, self.listing, &related)?;
        found.retain(|point| histories.is_confirmed(timeline_of(point), newest));
        Ok(best(found).filter(|point| timeline_of(point) != newest))
    }

    fn are_one_history(&self, points: &[ResolvedPoint]) -> Result<bool, Error> {
        let related: Vec<_> = points.iter().map(timeline_of).collect();
        let histories = histories_among(self.archive, self.listing, &related)?;
        let mut pairs = related.iter().zip(related.iter().skip(1));
        Ok(pairs.all(|(one, next)| histories.is_confirmed(*one, *next)))
    }

    /// Whether the change log of one of `timelines` goes beyond a restore point.
    fn has_longer_log(
        &self,
        timelines: &[TimelineId],
        point: &ResolvedPoint,
    ) -> Result<bool, Error> {
        let mut ranges = self.archive.log_ranges()?.into_iter();
        Ok(ranges
            .any(|range| timelines.contains(&range.timeline) && range.last > revision_of(point)))
    }
}

/// Chooses the highest revision among points of one history, given oldest timeline first. Of equal
/// revisions, prefers the newest base backup at that revision, as within a timeline. Otherwise
/// prefers the oldest timeline, which knows when the revision was written.
fn best(points: Vec<ResolvedPoint>) -> Option<ResolvedPoint> {
    points.into_iter().reduce(|best, next| {
        let is_newer_base = revision_of(&next) == revision_of(&best) && next.target.is_none();
        if is_newer_base || revision_of(&next) > revision_of(&best) { next } else { best }
    })
}

fn timeline_of(point: &ResolvedPoint) -> TimelineId {
    point.entry.header.facts.timeline
}

fn revision_of(point: &ResolvedPoint) -> Revision {
    point.target.unwrap_or(point.entry.header.facts.last)
}
