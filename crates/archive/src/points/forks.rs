//! Finds the writes that a cluster has lost because it was emptied or set back, whatever revision it
//! has reached since.

use super::candidates::{Candidate, Candidates};
use super::catalog::{Catalog, ClusterSpan};
use super::standing::Standing;
use super::view::END_OF_TIME;
use crate::error::Error;
use crate::format::TimelineId;
use crate::format::header::Moment;
use crate::plan::entry::BaseEntry;
use crate::position::{Position, Relation, Window};
use rekindle_etcd::{ClusterId, Revision};

/// The number of a cluster's newest timelines whose key versions are searched for a rollback that no
/// writer has noticed. It bounds the cost of many restarts of `capture`.
const COMPARED_TIMELINES: usize = 3;

/// Two histories with one cluster ID, of which each has writes that the other lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fork {
    /// The history that the cluster has left.
    pub earlier: ClusterSpan,
    /// The newest timeline of `earlier`.
    pub timeline: TimelineId,
    /// The first backup of the history that began on an empty or outdated data directory.
    pub since: Moment,
    /// The last revision that both are known to share, if any.
    pub shared: Option<i64>,
}

impl Catalog<'_> {
    /// Whether two of a cluster's histories have forked, even if one of them was chosen since.
    ///
    /// # Errors
    /// A storage request fails.
    pub fn has_forked(&self, cluster: ClusterId, now: Moment) -> Result<bool, Error> {
        let candidates = Candidates::of_histories(self, now)?;
        let undecided = Standing::of_records(&candidates, &[]);
        for history in candidates.of_cluster(cluster) {
            if candidates.fork_before(history, &undecided)?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The fork with which the history of a timeline began, unless a record has decided it. The
    /// members' evidence decides nothing: they run the later history in any case.
    pub(super) fn undecided_fork(
        &self,
        cluster: ClusterId,
        timeline: TimelineId,
        now: Moment,
    ) -> Result<Option<Fork>, Error> {
        if !self.may_have_forked(cluster)? {
            return Ok(None);
        }
        let candidates = Candidates::of_histories(self, now)?;
        let Some(history) = candidates.with_timeline(timeline) else { return Ok(None) };
        let standing = Standing::of_records(&candidates, &self.records()?.valid);
        // A wrong clock may have dated the start of a history before that of its parent.
        let later = candidates.of_cluster(cluster).skip_while(|other| *other != history).skip(1);
        let is_undecided = !history.is_restored && !standing.is_kept(history);
        let mut parents = later.filter(|other| {
            is_undecided && !standing.is_given_up(other) && candidates.is_parent(other, history)
        });
        candidates.fork_before(parents.next().unwrap_or(history), &standing)
    }

    /// The fork with which the history of `base` began, if a wrong clock has dated that base backup
    /// before the timeline that it has left, and that timeline had begun by `time`.
    pub(super) fn misdated_fork(
        &self,
        base: &BaseEntry,
        time: Moment,
        now: Moment,
    ) -> Result<Option<Fork>, Error> {
        if self.timelines_of(base.cluster()).len() < 2 {
            return Ok(None);
        }
        let Some((parent, _)) = self.archive().parent_of(base.timeline())? else { return Ok(None) };
        if self.timeline_start(parent)?.is_none_or(|began| !(base.time()..=time).contains(&began)) {
            return Ok(None);
        }
        let candidates = Candidates::of_histories(self, now)?;
        let pair = candidates.with_timeline(parent).zip(candidates.with_timeline(base.timeline()));
        Ok(pair.filter(|(earlier, later)| earlier != later).map(|(earlier, later)| {
            let since = later.span.first_seen;
            Fork { earlier: earlier.span, timeline: earlier.id, since, shared: None }
        }))
    }

    pub(super) fn may_have_forked(&self, cluster: ClusterId) -> Result<bool, Error> {
        let timelines = self.timelines_of(cluster);
        if timelines.len() < 2 || self.knows_histories() {
            return Ok(timelines.len() > 1);
        }
        for timeline in &timelines {
            let file = self.archive().timeline_file(*timeline)?;
            if file.is_some_and(|it| it.parent().is_some() && it.unconfirmed_parent().is_none()) {
                return Ok(true);
            }
        }
        let newest: Vec<_> = timelines.into_iter().rev().take(COMPARED_TIMELINES).collect();
        let histories = self.histories_among(newest.iter().copied())?;
        let mut pairs = newest.array_windows();
        Ok(pairs.any(|[one, other]| histories.newest_of(*one) != histories.newest_of(*other)))
    }
}

impl Candidates<'_> {
    /// The longest of the earlier histories that `history` has forked from since the last decision.
    /// A restore is a decision.
    pub(super) fn fork_before(
        &self,
        history: &Candidate,
        standing: &Standing,
    ) -> Result<Option<Fork>, Error> {
        let own: Vec<_> = self.of_cluster(history.span.cluster).collect();
        let end = own.iter().position(|other| *other == history).unwrap_or_default();
        let pairs = own.get(..=end).unwrap_or_default().array_windows().rev();
        let is_decided = |it: &Candidate| it.is_restored || standing.is_kept(it);
        // Until a restored cluster has a backup, its source is the only copy of its writes.
        let origin = standing.origin_at(END_OF_TIME);
        let origin = origin.and_then(|(_, point)| self.with_timeline(point.timeline));
        let mut forks = Vec::new();
        for &[earlier, next] in pairs.take_while(|[_, next]| !is_decided(next)) {
            if (standing.is_given_up(earlier) && origin != Some(earlier))
                || earlier.span.last_revision <= Revision::FIRST
                || self.is_disputed_by(earlier, next)?
            {
                continue;
            }
            match self.relation(history, earlier)? {
                // The cluster has returned to this history from the accidents in between.
                Relation::Same | Relation::Ahead => {
                    forks.retain(|(other, _): &(&Candidate, _)| other.is_restored);
                }
                Relation::Forked { at } => forks.push((earlier, Some(at).filter(|at| *at > 1))),
                // A writer has seen the rollback, or the headers show it.
                Relation::Unknown if self.is_parent(earlier, next) => forks.push((earlier, None)),
                Relation::Unknown | Relation::Behind => {}
            }
        }
        let longest = forks.into_iter().max_by_key(|(earlier, _)| earlier.span.last_revision);
        Ok(longest.map(|(other, shared)| {
            // A wrong clock may have dated a history before the one that it has left.
            let is_misdated = self.is_parent(history, other);
            let [earlier, later] = if is_misdated { [history, other] } else { [other, history] };
            Fork {
                earlier: earlier.span,
                timeline: earlier.id,
                since: later.span.first_seen,
                shared,
            }
        }))
    }

    /// Whether `next` began because the change log of `earlier` was wrong, and not after a rollback.
    fn is_disputed_by(&self, earlier: &Candidate, next: &Candidate) -> Result<bool, Error> {
        Ok(self.catalog.disputes()?.iter().any(|dispute| {
            earlier.timelines.contains(&dispute.timeline)
                && next.timelines.contains(&dispute.disputed_by)
        }))
    }

    /// Compares the last revisions that both histories have reached. Locating an older fork exactly
    /// would read the whole change log.
    fn relation(&self, one: &Candidate, other: &Candidate) -> Result<Relation, Error> {
        let archive = self.catalog.archive();
        let end = one.span.last_revision.min(other.span.last_revision);
        let window = Window::ending_at(end.get());
        let first = Revision::new(window.after.saturating_add(1)).unwrap_or_default();
        let position = |history: &Candidate| {
            let mut position = Position::at(history.span.last_revision.get());
            if archive.can_decrypt() {
                let timelines: Vec<_> = history.timelines.iter().map(|id| (*id, end)).collect();
                // A corrupt object only leaves its revisions out of the comparison.
                let is_wanted = |_: &[u8]| true;
                archive.scan_versions(&timelines, first, is_wanted, |key, kv, _| {
                    position.add(window, key, kv);
                })?;
            }
            Ok::<_, Error>(position)
        };
        Ok(position(one)?.compare(&position(other)?))
    }
}
