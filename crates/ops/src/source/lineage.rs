//! Selects the cluster to restore if an archive contains several and the user names none. Each
//! restore creates a new cluster ID, and a later restore normally means that successor.

use super::candidates::{Candidate, Candidates, ClusterSpan};
use super::point::PointSpec;
use crate::context::Context;
use crate::time::format_time;
use rekindle_archive::format::header::Moment;
use rekindle_archive::{Archive, Error, Listing};
use rekindle_etcd::ClusterId;
use std::collections::BTreeSet;

/// Adds the intended cluster ID to a restore point that has none, if the choice is unambiguous.
pub(crate) fn infer_cluster(
    context: &Context,
    archive: &Archive,
    listing: &Listing,
    point: &PointSpec,
) -> Result<PointSpec, Error> {
    let at = match point {
        PointSpec::Latest | PointSpec::Revision(_) => Moment(i64::MAX),
        PointSpec::Time(at) => *at,
        _ => return Ok(point.clone()),
    };
    let spans = spans_from_bases(listing);
    if spans.len() < 2 {
        return Ok(point.clone());
    }
    // etcd on an emptied directory has the ID of the original cluster again. That ID then seems to
    // run beside the clusters that were restored in between, but its histories do not.
    let candidates = match any_concurrent(spans.iter()) {
        true => Candidates::of_histories(archive, listing, &archive.histories(listing)?)?,
        false => Candidates::of_clusters(archive, listing)?,
    };
    let choices = candidates.matching(point)?;
    let is_unrelated =
        |later: &Candidate, earlier: &Candidate| candidates.is_unrelated(later, earlier);
    let Some(selected) = current_at(&choices, at, is_unrelated) else { return Ok(point.clone()) };
    let cluster = selected.span.cluster;
    let others: Vec<_> = choices.iter().filter(|it| it.span.cluster != cluster).collect();
    if let PointSpec::Revision(revision) = point {
        if !selected.is_restored || others.is_empty() {
            return Ok(point.clone());
        }
        let others: Vec<_> = others.iter().map(|it| candidates.argument(it, point)).collect();
        context.warn(format!(
            "using revision {revision} of the restored cluster {cluster}. For that revision as it \
             was before the restore, use {}",
            others.join(" or ")
        ));
    } else {
        let describe = |it: &&&Candidate| {
            let ClusterSpan { cluster, last_seen, last_revision, .. } = it.span;
            format!("{cluster} (last seen {}, at revision {last_revision})", format_time(last_seen))
        };
        let others = others.iter().map(describe).collect::<Vec<_>>().join(", ");
        context.info(format!(
            "using cluster {cluster}; the archive also contains backups of {others}"
        ));
    }
    Ok(PointSpec::InCluster(cluster, Box::new(point.clone())))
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
    let clusters: BTreeSet<_> = listing.bases.iter().map(|it| it.header.facts.cluster).collect();
    let span = |cluster| {
        ClusterSpan::of_bases(listing.bases.iter().filter(|it| it.header.facts.cluster == cluster))
    };
    let mut spans: Vec<_> = clusters.into_iter().filter_map(span).collect();
    spans.sort_by_key(|span| (span.first_seen, span.cluster));
    spans
}

fn any_concurrent<'a>(spans: impl Iterator<Item = &'a ClusterSpan> + Clone) -> bool {
    spans.clone().any(|one| spans.clone().any(|other| one.runs_beside(other)))
}

/// The candidate that was current at time `at`, if it has replaced the earlier clusters. Retired
/// clusters, such as an abandoned restore, are ignored.
///
/// Only a restore explains a lower revision than that of an earlier cluster. Otherwise etcd was
/// probably started on an empty directory, and that cluster is unlikely to be the one to restore.
fn current_at<'a>(
    all: &[&'a Candidate],
    at: Moment,
    is_unrelated: impl Fn(&Candidate, &Candidate) -> bool,
) -> Option<&'a Candidate> {
    // The latest time at which any cluster was seen, up to `then`.
    let seen = |then: Moment| {
        let begun = all.iter().filter(|it| it.span.first_seen <= then);
        begun.map(|it| it.span.last_seen.min(then)).max().unwrap_or_default()
    };
    let (now, at_last) = (seen(at), seen(Moment(i64::MAX)));
    let is_active =
        |it: &&Candidate| !it.span.is_retired(if it.span.first_seen <= at { now } else { at_last });
    let mut active = all.iter().copied().filter(is_active);
    let selected = active.clone().rfind(|it| it.span.first_seen <= at)?;
    if active.any(|other| other.span.runs_beside(&selected.span)) {
        return None;
    }
    let is_other = |it: &&Candidate| it.span.cluster != selected.span.cluster;
    let mut earlier: Vec<_> = all.iter().copied().take_while(|it| *it != selected).collect();
    // A retired cluster between two histories of the selected one is an abandoned restore.
    let began = all.iter().find(|it| !is_other(it))?.span.first_seen;
    earlier.retain(|it| is_other(it) && (is_active(it) || it.span.first_seen <= began));
    let recent: Vec<_> = earlier.iter().copied().filter(is_active).collect();
    let went_back = earlier.iter().any(|it| it.span.last_revision > selected.span.last_revision);
    let is_related = |other: &&Candidate| !is_unrelated(selected, other);
    let has_replaced = if any_concurrent(recent.iter().map(|it| &it.span)) {
        selected.is_restored && recent.iter().all(is_related)
    } else if went_back {
        selected.is_restored && earlier.iter().rev().any(is_related)
    } else {
        recent.is_empty() || earlier.iter().rev().any(is_related)
    };
    has_replaced.then_some(selected)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::source::candidates::tests::{born, restored};

    /// Checks the selected cluster ID. IDs from 100 on are unrelated to those below.
    #[track_caller]
    fn check(all: &[Candidate], at: i64, want: Option<u64>) {
        let family = |it: &Candidate| it.span.cluster.0 / 100;
        let choices: Vec<_> = all.iter().collect();
        let selected = current_at(&choices, Moment(at), |a, b| family(a) != family(b));
        assert_eq!(selected.map(|it| it.span.cluster.0), want, "{all:?} at {at}");
    }

    #[test]
    fn follows_restores_to_lower_revisions() {
        let mut all = vec![born(1, 10, 20, 500), restored(2, 30, 40, 90), restored(3, 50, 60, 70)];
        check(&all, i64::MAX, Some(3));
        // etcd is emptied, and has the ID of the original cluster again.
        all.push(born(1, 70, 80, 1));
        for (at, want) in [(i64::MAX, None), (65, Some(3)), (35, Some(2)), (15, Some(1))] {
            check(&all, at, want);
        }
        all.push(restored(4, 90, 95, 70));
        check(&all, i64::MAX, Some(4));
        // The first restore was rolled back.
        check(
            &[born(1, 10, 50, 500), restored(2, 30, 40, 90), restored(3, 60, 70, 80)],
            99,
            Some(3),
        );
    }

    #[test]
    fn does_not_follow_copies_or_unrelated_clusters() {
        let original = born(1, 10, 20, 500);
        for later in [
            vec![restored(2, 15, 40, 90)],
            vec![restored(100, 30, 40, 90)],
            vec![born(100, 30, 40, 900)],
            vec![born(100, 12, 22, 900), restored(2, 30, 40, 90)],
        ] {
            check(&[vec![original.clone()], later].concat(), i64::MAX, None);
        }
    }

    /// A restored cluster is selected without an explicit cluster ID.
    #[test]
    fn selects_successor_cluster() {
        let chain = [born(1, 10, 20, 500), born(2, 30, 40, 600), born(3, 50, 50, 600)];
        for (at, want) in [(i64::MAX, 3), (50, 3), (49, 2), (30, 2), (29, 1), (10, 1)] {
            check(&chain, at, Some(want));
        }
        check(&chain, 9, None);
        check(&[], 9, None);
        check(&chain[..1], 9, None);
        check(&chain[..1], 10, Some(1));
    }

    #[test]
    fn does_not_select_concurrent_or_empty_clusters() {
        check(&[born(1, 10, 31, 500), born(2, 30, 40, 600)], i64::MAX, None);
        check(&[born(1, 10, 30, 500), born(2, 30, 40, 600)], i64::MAX, None);
        let empty = [born(1, 10, 20, 500), born(2, 30, 40, 7)];
        check(&empty, i64::MAX, None);
        check(&empty, 29, Some(1));
    }

    /// After `restore --rollback`, the original cluster is selected once the restored one has
    /// retired.
    #[test]
    fn ignores_retired_cluster() {
        const DAY: i64 = 24 * 3_600_000;
        let given_up = [born(1, 0, 20 * DAY, 500), born(2, 10 * DAY, 10 * DAY + 9, 1_000_000_500)];
        for (at, want) in [(i64::MAX, Some(1)), (13 * DAY, Some(1)), (5 * DAY, Some(1))] {
            check(&given_up, at, want);
        }
        // The restored cluster may still be in use.
        check(&given_up, 11 * DAY, None);
        // The old cluster briefly overlapped with its successor.
        let slow = [born(1, 0, 10 * DAY + 9, 500), born(2, 10 * DAY, 20 * DAY, 600)];
        check(&slow, i64::MAX, Some(2));
        let nightly = [born(1, 0, 20 * DAY, 500), born(2, 9, 19 * DAY, 600)];
        check(&nightly, i64::MAX, None);
        let mut weekly = [born(1, 0, 20 * DAY, 500), born(2, 9, 16 * DAY, 600)];
        weekly.iter_mut().for_each(|it| it.span.max_interval_ms = 7 * DAY);
        check(&weekly, i64::MAX, None);
    }
}
