//! Selects the cluster to restore if an archive contains several and the user names none. Each
//! restore creates a new cluster ID, and a later restore normally means that successor.

use super::{Point, now, shown};
use rekindle_archive::format::header::Moment;
use rekindle_archive::{Archive, BaseEntry, Error, Listing};
use rekindle_etcd::{ClusterId, Revision};
use std::collections::BTreeMap;

/// Minimum time without a backup, in milliseconds, after which a cluster counts as retired while
/// others are still backed up. Two days allow a nightly backup to fail once.
const GONE_AFTER_MS: i64 = 2 * 24 * 3_600_000;

/// The period during which an archive has backups of one cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Life {
    pub cluster: ClusterId,
    /// Time of the cluster's first base backup.
    pub first: Moment,
    /// Time at which the cluster was last seen.
    pub until: Moment,
    /// The highest revision seen in the cluster.
    last: Revision,
    /// The longest interval between two consecutive base backups, in milliseconds.
    pause: i64,
}

impl Life {
    /// Extends this period with a later base backup of the same cluster.
    fn with(self, other: Self) -> Self {
        let since = other.first.0.saturating_sub(self.until.0);
        Self {
            pause: self.pause.max(since),
            first: self.first.min(other.first),
            until: self.until.max(other.until),
            last: self.last.max(other.last),
            ..self
        }
    }

    /// Whether the cluster counts as retired at `now`. The threshold grows with the cluster's
    /// longest backup interval, so that a weekly backup does not look retired.
    fn is_gone(&self, now: Moment) -> bool {
        let since = now.0.saturating_sub(self.until.0);
        since > GONE_AFTER_MS.max(self.pause.saturating_mul(2))
    }
}

/// Adds the intended cluster ID to a time or `latest` restore point, if the choice is unambiguous.
pub(super) fn settle(archive: &Archive, listing: &Listing, point: &Point) -> Result<Point, Error> {
    let at = match point {
        Point::Latest => Moment(i64::MAX),
        Point::Time(at) => *at,
        _ => return Ok(point.clone()),
    };
    let mut lives = lives(archive, listing)?;
    // Clamp future timestamps: one clock that ran ahead would make all other clusters look retired.
    lives.iter_mut().for_each(|life| life.until = life.until.min(now()));
    if lives.len() < 2 {
        return Ok(point.clone());
    }
    let told = |life: &Life| {
        format!("{} (last seen {}, at revision {})", life.cluster, shown(life.until), life.last)
    };
    let Some(meant) = meant(&lives, at) else {
        // The lookup will be refused as ambiguous, so list the choices.
        let all: Vec<_> = lives.iter().map(told).collect();
        eprintln!("the archive contains backups of several clusters: {}", all.join(", "));
        return Ok(point.clone());
    };
    let others = lives.iter().filter(|life| life.cluster != meant.cluster);
    let others: Vec<_> = others.map(told).collect();
    eprintln!(
        "using cluster {}; the archive also contains backups of {}",
        meant.cluster,
        others.join(", ")
    );
    Ok(Point::OfCluster(meant.cluster, Box::new(point.clone())))
}

/// The clusters whose first base backup is later than the last base backup of `cluster`, oldest
/// first.
pub(crate) fn came_after(listing: &Listing, cluster: ClusterId) -> Vec<Life> {
    let mut lives = by_bases(listing);
    let ended = lives.iter().find(|life| life.cluster == cluster).map(|life| life.until);
    lives.retain(|life| ended.is_some_and(|ended| ended < life.first));
    lives
}

/// The predecessor of `cluster`: the cluster whose base backups ended most recently before the
/// first one of `cluster`.
pub(crate) fn came_before(listing: &Listing, cluster: ClusterId) -> Option<ClusterId> {
    let lives = by_bases(listing);
    let began = lives.iter().find(|life| life.cluster == cluster)?.first;
    let ended = lives.iter().filter(|life| life.until < began);
    ended.max_by_key(|life| life.until).map(|life| life.cluster)
}

/// The period of each cluster according to its base backups alone, oldest first.
fn by_bases(listing: &Listing) -> Vec<Life> {
    let mut lives: BTreeMap<ClusterId, Life> = BTreeMap::new();
    let mut bases: Vec<_> = listing.bases.iter().map(|base| &base.header.facts).collect();
    bases.sort_by_key(|facts| facts.state);
    for facts in bases {
        let (cluster, first, last) = (facts.cluster, facts.state, facts.last);
        let life = Life { cluster, first, until: first, last, pause: 0 };
        lives.entry(cluster).and_modify(|known| *known = known.with(life)).or_insert(life);
    }
    let mut lives: Vec<_> = lives.into_values().collect();
    lives.sort_by_key(|life| (life.first, life.cluster));
    lives
}

/// Like [`by_bases`], but if there are several clusters, extends their periods using the change
/// log.
fn lives(archive: &Archive, listing: &Listing) -> Result<Vec<Life>, Error> {
    let mut lives = by_bases(listing);
    if lives.len() < 2 {
        return Ok(lives);
    }
    let mut newest: BTreeMap<_, &BaseEntry> = BTreeMap::new();
    for base in &listing.bases {
        let known = newest.entry(base.header.facts.timeline).or_insert(base);
        if known.header.facts.last < base.header.facts.last {
            *known = base;
        }
    }
    for base in newest.into_values() {
        let (facts, following) = (&base.header.facts, archive.following(base)?);
        let (told, _) = following.end()?;
        let came = match following.newest() {
            Err(error @ Error::Store(_)) => return Err(error),
            // Corrupt data of one cluster must not block the restore of another.
            newest => newest.ok().flatten().map(|newest| newest.at),
        };
        let until = facts.state.max(told.unwrap_or_default()).max(came.unwrap_or_default());
        // A prune may have deleted the first base backups, so use the timeline's recorded start.
        let began = archive.began(facts.timeline)?;
        for life in lives.iter_mut().filter(|life| life.cluster == facts.cluster) {
            life.first = began.map_or(life.first, |began| life.first.min(began));
            life.until = life.until.max(until);
            life.last = life.last.max(following.last());
        }
    }
    lives.sort_by_key(|life| (life.first, life.cluster));
    Ok(lives)
}

/// The cluster that was current at time `at`, if each cluster started after the previous one ended.
/// Retired clusters, such as an abandoned restore, are ignored.
///
/// Returns `None` if an earlier cluster reached a higher revision. etcd started on an empty
/// directory creates a nearly empty cluster, which is unlikely to be the one to restore.
fn meant(lives: &[Life], at: Moment) -> Option<Life> {
    // The latest time at which any cluster was seen, up to `then`.
    let seen = |then: Moment| {
        let begun = lives.iter().filter(|life| life.first <= then);
        begun.map(|life| life.until.min(then)).max().unwrap_or_default()
    };
    let (now, at_last) = (seen(at), seen(Moment(i64::MAX)));
    let is_there = |life: &&Life| !life.is_gone(if life.first <= at { now } else { at_last });
    let there: Vec<_> = lives.iter().filter(is_there).collect();
    let is_succession = there.windows(2).all(|pair| match pair {
        [before, after] => before.until < after.first,
        _ => false,
    });
    let meant = there.into_iter().rfind(|life| life.first <= at).filter(|_| is_succession)?;
    let mut before = lives.iter().take_while(|life| life.cluster != meant.cluster);
    before.all(|life| life.last <= meant.last).then_some(*meant)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn life(cluster: u64, first: i64, until: i64, last: i64) -> Life {
        let (first, until) = (Moment(first), Moment(until));
        let last = Revision::new(last).unwrap();
        Life { cluster: ClusterId(cluster), first, until, last, pause: 0 }
    }

    fn check(lives: &[Life], at: i64, want: Option<u64>) {
        let meant = meant(lives, Moment(at)).map(|life| life.cluster.0);
        assert_eq!(meant, want, "{lives:?} at {at}");
    }

    /// A restored cluster is selected without an explicit cluster ID.
    #[test]
    fn a_cluster_that_took_the_place_of_another_is_meant() {
        let restored = [life(1, 10, 20, 500), life(2, 30, 40, 600), life(3, 50, 50, 600)];
        for (at, want) in [(i64::MAX, 3), (50, 3), (49, 2), (30, 2), (29, 1), (10, 1)] {
            check(&restored, at, Some(want));
        }
        check(&restored, 9, None);
        check(&[], 9, None);
        check(&restored[..1], 9, None);
        check(&restored[..1], 10, Some(1));
    }

    #[test]
    fn clusters_that_live_side_by_side_and_empty_ones_are_not_guessed() {
        check(&[life(1, 10, 31, 500), life(2, 30, 40, 600)], i64::MAX, None);
        check(&[life(1, 10, 30, 500), life(2, 30, 40, 600)], i64::MAX, None);
        let empty = [life(1, 10, 20, 500), life(2, 30, 40, 7)];
        check(&empty, i64::MAX, None);
        check(&empty, 29, Some(1));
    }

    /// After `restore --rollback`, the original cluster is selected once the restored one has
    /// retired.
    #[test]
    fn a_cluster_that_was_given_up_is_not_meant() {
        const DAY: i64 = 24 * 3_600_000;
        let given_up = [life(1, 0, 20 * DAY, 500), life(2, 10 * DAY, 10 * DAY + 9, 1_000_000_500)];
        for (at, want) in [(i64::MAX, Some(1)), (13 * DAY, Some(1)), (5 * DAY, Some(1))] {
            check(&given_up, at, want);
        }
        // The restored cluster may still be in use.
        check(&given_up, 11 * DAY, None);
        // The old cluster briefly overlapped with its successor.
        let slow = [life(1, 0, 10 * DAY + 9, 500), life(2, 10 * DAY, 20 * DAY, 600)];
        check(&slow, i64::MAX, Some(2));
        let nightly = [life(1, 0, 20 * DAY, 500), life(2, 9, 19 * DAY, 600)];
        check(&nightly, i64::MAX, None);
        let weekly = nightly.map(|life| Life { pause: 7 * DAY, ..life });
        let [one, other] = weekly;
        check(&[one, Life { until: Moment(16 * DAY), ..other }], i64::MAX, None);
    }
}
