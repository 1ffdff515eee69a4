//! Treats timelines that only a restart of capture separates as one history: joins their restorable
//! time ranges, and finds their gaps.

use crate::state::restore_points::{BasePoint, GapPeriod, Span};
use rekindle_archive::format::TimelineId;
use rekindle_archive::points::Catalog;
use rekindle_archive::{Archive, BaseRevisions, Error, Histories, ListedObject, LogRange, Survey};
use std::collections::{BTreeMap, BTreeSet};

/// The base backups of each timeline, oldest first.
pub(super) type BasesByTimeline = BTreeMap<TimelineId, Vec<BasePoint>>;

/// The timeline of the named object.
pub(super) fn timeline_of(name: &str) -> Option<TimelineId> {
    TimelineId::parse(name.split('/').nth(1)?)
}

/// Groups base backups by timeline. `objects` has their objects by [`BasePoint::id`].
pub(super) fn by_timeline(
    bases: &[BasePoint],
    objects: &BTreeMap<u64, ListedObject>,
) -> BasesByTimeline {
    let mut timelines = BasesByTimeline::new();
    for base in bases {
        if let Some(timeline) = objects.get(&base.id).and_then(|object| timeline_of(&object.name)) {
            timelines.entry(timeline).or_default().push(*base);
        }
    }
    timelines
}

/// The relations between an archive's timelines, cached between listings.
#[derive(Default)]
pub(super) struct Restarts {
    /// The first base backup of each timeline when `histories` was computed.
    first_bases: Vec<u64>,
    histories: Histories,
}

impl Restarts {
    /// Compares the timelines again if one has started or lost its first base backup.
    pub(super) fn refresh(
        &mut self,
        archive: &Archive,
        timelines: &BasesByTimeline,
        objects: &BTreeMap<u64, ListedObject>,
    ) -> Result<(), Error> {
        let first_bases: Vec<_> =
            timelines.values().filter_map(|bases| Some(bases.first()?.id)).collect();
        if timelines.len() < 2 {
            *self = Self::default();
            return Ok(());
        }
        if first_bases == self.first_bases {
            return Ok(());
        }
        let ends = timelines.values().flat_map(|bases| [bases.first(), bases.last()]).flatten();
        let ends: BTreeSet<_> = ends.map(|base| base.id).collect();
        let ends = ends.iter().filter_map(|id| objects.get(id)).cloned().collect();
        let histories =
            Catalog::new(archive, archive.read_base_headers(ends)?).histories()?.clone();
        *self = Self { first_bases, histories };
        Ok(())
    }

    /// Groups values by the history to which their timeline belongs.
    pub(super) fn by_history<T>(&self, values: Vec<(TimelineId, T)>) -> Vec<Vec<T>> {
        let (mut newest, mut groups) = (BTreeMap::new(), BTreeMap::<_, Vec<T>>::new());
        for (timeline, value) in values {
            let history =
                newest.entry(timeline).or_insert_with(|| self.histories.newest_of(timeline));
            groups.entry(*history).or_default().push(value);
        }
        groups.into_values().collect()
    }

    /// The archive's gaps. `bases` has the revisions of the base backups in `timelines`.
    pub(super) fn gaps(
        &self,
        survey: &Survey<'_>,
        timelines: &BasesByTimeline,
        bases: &BTreeMap<u64, BaseRevisions>,
    ) -> Vec<LogRange> {
        let usable = timelines.values().flatten().filter_map(|base| bases.get(&base.id));
        survey.gaps(usable.copied().collect(), &self.histories)
    }

    /// Dates each gap by the restore points around it in its own history. The result is sorted.
    pub(super) fn date(
        &self,
        gaps: &[LogRange],
        timelines: &BasesByTimeline,
        spans: &[(TimelineId, Span)],
    ) -> Vec<GapPeriod> {
        let date = |gap: &LogRange| {
            let (first, last) = (gap.first.get(), gap.last.get());
            let history = self.histories.timelines_of(gap.timeline);
            let bases = history.iter().filter_map(|timeline| timelines.get(timeline)).flatten();
            let bases = bases.map(|base| (base.revision, base.at));
            let spans = spans.iter().filter(|(timeline, _)| history.contains(timeline));
            let ends = bases.clone().chain(spans.map(|(_, span)| (span.last, span.to)));
            let (_, from) = ends.filter(|(revision, _)| *revision < first).max()?;
            let (_, to) = bases.filter(|(revision, _)| *revision > last).min()?;
            Some(GapPeriod { from: from.min(to), to, first, last })
        };
        let mut periods: Vec<_> = gaps.iter().filter_map(date).collect();
        periods.sort_by_key(|gap| (gap.from, gap.first));
        periods.dedup();
        periods
    }

    /// Joins the spans of timelines that continue each other without a gap. The result is sorted.
    pub(super) fn join(
        &self,
        timelines: &BasesByTimeline,
        mut spans: Vec<(TimelineId, Span)>,
        gaps: &[LogRange],
    ) -> Vec<Span> {
        let logged: BTreeSet<_> = spans.iter().map(|(timeline, _)| *timeline).collect();
        let bridge = |(timeline, bases): (&TimelineId, &Vec<BasePoint>)| {
            let link = self.histories.link(*timeline)?;
            let (before, after) = (timelines.get(&link.previous)?.last()?, bases.first()?);
            let history = self.histories.newest_of(*timeline);
            let has_gap = gaps.iter().any(|gap| {
                self.histories.newest_of(gap.timeline) == history
                    && (before.revision..=after.revision).contains(&gap.first.get())
            });
            // Otherwise the change log was pruned, and only the base backups remain.
            let is_covered = logged.contains(&link.previous)
                || logged.contains(timeline)
                || before.revision == after.revision;
            let span = Span {
                from: before.at,
                to: after.at,
                first: before.revision,
                last: after.revision,
            };
            (is_covered && !has_gap && span.from <= span.to).then_some((*timeline, span))
        };
        spans.extend(timelines.iter().filter_map(bridge));
        merge(spans.into_iter().map(|(it, span)| (self.histories.newest_of(it), span)).collect())
    }
}

/// Merges the spans of each history that touch in time and in revisions, and sorts the result.
fn merge(mut spans: Vec<(TimelineId, Span)>) -> Vec<Span> {
    spans.sort_by_key(|(history, span)| (*history, span.from));
    spans.dedup_by(|(history, next), (previous_history, previous)| {
        let touches =
            history == previous_history && next.from <= previous.to && next.first <= previous.last;
        if touches {
            (previous.to, previous.last) = (previous.to.max(next.to), previous.last.max(next.last));
        }
        touches
    });
    spans.sort_by_key(|(_, span)| span.from);
    spans.into_iter().map(|(_, span)| span).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::Timestamp;

    fn span((from, to): (i64, i64), (first, last): (i64, i64)) -> Span {
        let at = |second| Timestamp::from_second(second).unwrap();
        Span { from: at(from), to: at(to), first, last }
    }

    #[test]
    fn merges_only_touching_spans_of_one_history() {
        let [one, other] = [2, 1].map(|number| TimelineId([number; 16]));
        let after_gap = span((50, 60), (20, 30));
        let after_rollback = span((60, 70), (25, 40));
        let spans = vec![
            (one, span((20, 30), (7, 9))),
            (one, span((0, 10), (2, 5))),
            (one, span((0, 20), (2, 7))),
            (one, after_gap),
            (other, after_rollback),
        ];
        assert_eq!(merge(spans), [span((0, 30), (2, 9)), after_gap, after_rollback]);
    }
}
