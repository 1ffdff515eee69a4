//! Selects the cluster to restore if an archive contains several and the user names none. Each
//! restore creates a new cluster ID, and a later restore normally means that successor.

use super::point::PointSpec;
use crate::context::Context;
use crate::time::{format_time, now};
use rekindle_archive::format::header::Moment;
use rekindle_archive::{Archive, BaseEntry, Error, Listing};
use rekindle_etcd::{ClusterId, Revision};
use std::collections::BTreeMap;

/// Minimum time without a backup, in milliseconds, after which a cluster counts as retired while
/// others are still backed up. Two days allow a nightly backup to fail once.
const RETIRED_AFTER_MS: i64 = 2 * 24 * 3_600_000;

/// The period during which an archive has backups of one cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClusterSpan {
    pub cluster: ClusterId,
    /// Time of the cluster's first base backup.
    pub first_seen: Moment,
    /// Time at which the cluster was last seen.
    pub last_seen: Moment,
    /// The highest revision seen in the cluster.
    last_revision: Revision,
    /// The longest interval between two consecutive base backups, in milliseconds.
    max_interval_ms: i64,
}

impl ClusterSpan {
    /// Extends this period with a later base backup of the same cluster.
    fn extend(self, other: Self) -> Self {
        let since = other.first_seen.0.saturating_sub(self.last_seen.0);
        Self {
            max_interval_ms: self.max_interval_ms.max(since),
            first_seen: self.first_seen.min(other.first_seen),
            last_seen: self.last_seen.max(other.last_seen),
            last_revision: self.last_revision.max(other.last_revision),
            ..self
        }
    }

    /// Whether the cluster counts as retired at `now`. The threshold grows with the cluster's
    /// longest backup interval, so that a weekly backup does not look retired.
    fn is_retired(&self, now: Moment) -> bool {
        let since = now.0.saturating_sub(self.last_seen.0);
        since > RETIRED_AFTER_MS.max(self.max_interval_ms.saturating_mul(2))
    }
}

/// Adds the intended cluster ID to a time or `latest` restore point, if the choice is unambiguous.
pub(crate) fn infer_cluster(
    context: &Context,
    archive: &Archive,
    listing: &Listing,
    point: &PointSpec,
) -> Result<PointSpec, Error> {
    let at = match point {
        PointSpec::Latest => Moment(i64::MAX),
        PointSpec::Time(at) => *at,
        _ => return Ok(point.clone()),
    };
    let mut spans = cluster_spans(archive, listing)?;
    // Clamp future timestamps: one clock that ran ahead would make all other clusters look retired.
    spans.iter_mut().for_each(|span| span.last_seen = span.last_seen.min(now()));
    if spans.len() < 2 {
        return Ok(point.clone());
    }
    let describe = |span: &ClusterSpan| {
        format!(
            "{} (last seen {}, at revision {})",
            span.cluster,
            format_time(span.last_seen),
            span.last_revision
        )
    };
    let Some(selected) = active_cluster_at(&spans, at) else {
        // The lookup will be refused as ambiguous, so list the choices.
        let all: Vec<_> = spans.iter().map(describe).collect();
        context
            .info(format!("the archive contains backups of several clusters: {}", all.join(", ")));
        return Ok(point.clone());
    };
    let others = spans.iter().filter(|span| span.cluster != selected.cluster);
    let others: Vec<_> = others.map(describe).collect();
    context.info(format!(
        "using cluster {}; the archive also contains backups of {}",
        selected.cluster,
        others.join(", ")
    ));
    Ok(PointSpec::InCluster(selected.cluster, Box::new(point.clone())))
}

/// The clusters whose first base backup is later than the last base backup of `cluster`, oldest
/// first.
pub(crate) fn successors_of(listing: &Listing, cluster: ClusterId) -> Vec<ClusterSpan> {
    let mut spans = spans_from_bases(listing);
    let ended = spans.iter().find(|span| span.cluster == cluster).map(|span| span.last_seen);
    spans.retain(|span| ended.is_some_and(|ended| ended < span.first_seen));
    spans
}

/// The predecessor of `cluster`: the cluster whose base backups ended most recently before the
/// first one of `cluster`.
pub(crate) fn predecessor_of(listing: &Listing, cluster: ClusterId) -> Option<ClusterId> {
    let spans = spans_from_bases(listing);
    let began = spans.iter().find(|span| span.cluster == cluster)?.first_seen;
    let ended = spans.iter().filter(|span| span.last_seen < began);
    ended.max_by_key(|span| span.last_seen).map(|span| span.cluster)
}

/// The period of each cluster according to its base backups alone, oldest first.
fn spans_from_bases(listing: &Listing) -> Vec<ClusterSpan> {
    let mut spans: BTreeMap<ClusterId, ClusterSpan> = BTreeMap::new();
    let mut bases: Vec<_> = listing.bases.iter().map(|base| &base.header.facts).collect();
    bases.sort_by_key(|facts| facts.state_at);
    for facts in bases {
        let (cluster, first, last) = (facts.cluster, facts.state_at, facts.last);
        let span = ClusterSpan {
            cluster,
            first_seen: first,
            last_seen: first,
            last_revision: last,
            max_interval_ms: 0,
        };
        spans.entry(cluster).and_modify(|known| *known = known.extend(span)).or_insert(span);
    }
    let mut spans: Vec<_> = spans.into_values().collect();
    spans.sort_by_key(|span| (span.first_seen, span.cluster));
    spans
}

/// Like [`spans_from_bases`], but if there are several clusters, extends their periods using the change
/// log.
fn cluster_spans(archive: &Archive, listing: &Listing) -> Result<Vec<ClusterSpan>, Error> {
    let mut spans = spans_from_bases(listing);
    if spans.len() < 2 {
        return Ok(spans);
    }
    let mut newest: BTreeMap<_, &BaseEntry> = BTreeMap::new();
    for base in &listing.bases {
        let known = newest.entry(base.header.facts.timeline).or_insert(base);
        if known.header.facts.last < base.header.facts.last {
            *known = base;
        }
    }
    for base in newest.into_values() {
        let (facts, following) = (&base.header.facts, archive.log_after(base)?);
        let (describe, _) = following.end_time_and_gap()?;
        let came = match following.newest() {
            Err(error @ Error::Store(_)) => return Err(error),
            // Corrupt data of one cluster must not block the restore of another.
            newest => newest.ok().flatten().map(|newest| newest.at),
        };
        let until = facts.state_at.max(describe.unwrap_or_default()).max(came.unwrap_or_default());
        // A prune may have deleted the first base backups, so use the timeline's recorded start.
        let began = archive.timeline_start(facts.timeline)?;
        for span in spans.iter_mut().filter(|span| span.cluster == facts.cluster) {
            span.first_seen = began.map_or(span.first_seen, |began| span.first_seen.min(began));
            span.last_seen = span.last_seen.max(until);
            span.last_revision = span.last_revision.max(following.last());
        }
    }
    spans.sort_by_key(|span| (span.first_seen, span.cluster));
    Ok(spans)
}

/// The cluster that was current at time `at`, if each cluster started after the previous one ended.
/// Retired clusters, such as an abandoned restore, are ignored.
///
/// Returns `None` if an earlier cluster reached a higher revision. etcd started on an empty
/// directory creates a nearly empty cluster, which is unlikely to be the one to restore.
fn active_cluster_at(spans: &[ClusterSpan], at: Moment) -> Option<ClusterSpan> {
    // The latest time at which any cluster was seen, up to `then`.
    let seen = |then: Moment| {
        let begun = spans.iter().filter(|span| span.first_seen <= then);
        begun.map(|span| span.last_seen.min(then)).max().unwrap_or_default()
    };
    let (now, at_last) = (seen(at), seen(Moment(i64::MAX)));
    let is_active =
        |span: &&ClusterSpan| !span.is_retired(if span.first_seen <= at { now } else { at_last });
    let active: Vec<_> = spans.iter().filter(is_active).collect();
    let is_succession = active.windows(2).all(|pair| match pair {
        [before, after] => before.last_seen < after.first_seen,
        _ => false,
    });
    let selected =
        active.into_iter().rfind(|span| span.first_seen <= at).filter(|_| is_succession)?;
    let mut before = spans.iter().take_while(|span| span.cluster != selected.cluster);
    before.all(|span| span.last_revision <= selected.last_revision).then_some(*selected)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster_span(cluster: u64, first: i64, until: i64, last: i64) -> ClusterSpan {
        let (first, until) = (Moment(first), Moment(until));
        let last = Revision::new(last).unwrap();
        ClusterSpan {
            cluster: ClusterId(cluster),
            first_seen: first,
            last_seen: until,
            last_revision: last,
            max_interval_ms: 0,
        }
    }

    fn check(spans: &[ClusterSpan], at: i64, want: Option<u64>) {
        let selected = active_cluster_at(spans, Moment(at)).map(|span| span.cluster.0);
        assert_eq!(selected, want, "{spans:?} at {at}");
    }

    /// A restored cluster is selected without an explicit cluster ID.
    #[test]
    fn selects_successor_cluster() {
        let restored = [
            cluster_span(1, 10, 20, 500),
            cluster_span(2, 30, 40, 600),
            cluster_span(3, 50, 50, 600),
        ];
        for (at, want) in [(i64::MAX, 3), (50, 3), (49, 2), (30, 2), (29, 1), (10, 1)] {
            check(&restored, at, Some(want));
        }
        check(&restored, 9, None);
        check(&[], 9, None);
        check(&restored[..1], 9, None);
        check(&restored[..1], 10, Some(1));
    }

    #[test]
    fn does_not_select_concurrent_or_empty_clusters() {
        check(&[cluster_span(1, 10, 31, 500), cluster_span(2, 30, 40, 600)], i64::MAX, None);
        check(&[cluster_span(1, 10, 30, 500), cluster_span(2, 30, 40, 600)], i64::MAX, None);
        let empty = [cluster_span(1, 10, 20, 500), cluster_span(2, 30, 40, 7)];
        check(&empty, i64::MAX, None);
        check(&empty, 29, Some(1));
    }

    /// After `restore --rollback`, the original cluster is selected once the restored one has
    /// retired.
    #[test]
    fn ignores_retired_cluster() {
        const DAY: i64 = 24 * 3_600_000;
        let given_up = [
            cluster_span(1, 0, 20 * DAY, 500),
            cluster_span(2, 10 * DAY, 10 * DAY + 9, 1_000_000_500),
        ];
        for (at, want) in [(i64::MAX, Some(1)), (13 * DAY, Some(1)), (5 * DAY, Some(1))] {
            check(&given_up, at, want);
        }
        // The restored cluster may still be in use.
        check(&given_up, 11 * DAY, None);
        // The old cluster briefly overlapped with its successor.
        let slow =
            [cluster_span(1, 0, 10 * DAY + 9, 500), cluster_span(2, 10 * DAY, 20 * DAY, 600)];
        check(&slow, i64::MAX, Some(2));
        let nightly = [cluster_span(1, 0, 20 * DAY, 500), cluster_span(2, 9, 19 * DAY, 600)];
        check(&nightly, i64::MAX, None);
        let weekly = nightly.map(|span| ClusterSpan { max_interval_ms: 7 * DAY, ..span });
        let [one, other] = weekly;
        check(&[one, ClusterSpan { last_seen: Moment(16 * DAY), ..other }], i64::MAX, None);
    }
}
