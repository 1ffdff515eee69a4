//! Which of an archive's clusters is meant where nobody names one. A restore makes another cluster, and whoever restores
//! again a week later means that one.

use super::{Point, now, shown};
use rekindle_archive::format::header::Moment;
use rekindle_archive::{Archive, BaseEntry, Error, Listing};
use rekindle_etcd::{ClusterId, Revision};
use std::collections::BTreeMap;

/// A cluster that is gone was not seen for more than so many milliseconds, while others were: one that is saved once a night may
/// miss one.
const GONE_AFTER_MS: i64 = 2 * 24 * 3_600_000;

/// What an archive knows of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Life {
    pub cluster: ClusterId,
    /// When its first base was made.
    pub first: Moment,
    /// When it was seen last.
    pub until: Moment,
    /// The last revision that it was seen at.
    last: Revision,
    /// So many milliseconds nothing was seen of it at most, and then it was there again.
    pause: i64,
}

impl Life {
    /// With what another base of it tells.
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

    /// Whether nothing was seen of it for long, by what it did before: one that is saved once a week is there.
    fn is_gone(&self, now: Moment) -> bool {
        let since = now.0.saturating_sub(self.until.0);
        since > GONE_AFTER_MS.max(self.pause.saturating_mul(2))
    }
}

/// A point with the cluster named that is meant, where one can only be.
pub(super) fn settle(archive: &Archive, listing: &Listing, point: &Point) -> Result<Point, Error> {
    let at = match point {
        Point::Latest => Moment(i64::MAX),
        Point::Time(at) => *at,
        _ => return Ok(point.clone()),
    };
    let mut lives = lives(archive, listing)?;
    // By a clock that was ahead once all others would be gone.
    lives.iter_mut().for_each(|life| life.until = life.until.min(now()));
    if lives.len() < 2 {
        return Ok(point.clone());
    }
    let told = |life: &Life| {
        format!("{} (last seen {}, at revision {})", life.cluster, shown(life.until), life.last)
    };
    let Some(meant) = meant(&lives, at) else {
        // Whoever asked is refused, and has to choose.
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

/// The clusters of which there is no base before the last one of this, in the order in which they began.
pub(crate) fn came_after(listing: &Listing, cluster: ClusterId) -> Vec<Life> {
    let mut lives = by_bases(listing);
    let ended = lives.iter().find(|life| life.cluster == cluster).map(|life| life.until);
    lives.retain(|life| ended.is_some_and(|ended| ended < life.first));
    lives
}

/// The cluster of which the last base is the newest one from before the first of this.
pub(crate) fn came_before(listing: &Listing, cluster: ClusterId) -> Option<ClusterId> {
    let lives = by_bases(listing);
    let began = lives.iter().find(|life| life.cluster == cluster)?.first;
    let ended = lives.iter().filter(|life| life.until < began);
    ended.max_by_key(|life| life.until).map(|life| life.cluster)
}

/// All clusters as far as bases tell, in the order in which they began.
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

/// The same with what the log tells, where there are several.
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
            // What is damaged of one cluster keeps nobody from another.
            newest => newest.ok().flatten().map(|newest| newest.at),
        };
        let until = facts.state.max(told.unwrap_or_default()).max(came.unwrap_or_default());
        // A prune may have taken its first bases: it was there all the same.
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

/// The one that was there at a moment, if each began when the one before it had ended; those that are gone do not count, such as
/// one that was restored and given up again. None where one that began before it has got further: an etcd that is started on an
/// emptied directory begins a cluster with next to nothing in it, and that is not what anybody wants back.
fn meant(lives: &[Life], at: Moment) -> Option<Life> {
    // When any of them was seen last, as far as that was known at a moment.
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

    /// After a restore every restore wanted the cluster named.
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

    /// After `restore --rollback` every restore wanted the cluster named, for good.
    #[test]
    fn a_cluster_that_was_given_up_is_not_meant() {
        const DAY: i64 = 24 * 3_600_000;
        let given_up = [life(1, 0, 20 * DAY, 500), life(2, 10 * DAY, 10 * DAY + 9, 1_000_000_500)];
        for (at, want) in [(i64::MAX, Some(1)), (13 * DAY, Some(1)), (5 * DAY, Some(1))] {
            check(&given_up, at, want);
        }
        // It may go on yet.
        check(&given_up, 11 * DAY, None);
        // The old one was seen for a while beside the one that took its place.
        let slow = [life(1, 0, 10 * DAY + 9, 500), life(2, 10 * DAY, 20 * DAY, 600)];
        check(&slow, i64::MAX, Some(2));
        let nightly = [life(1, 0, 20 * DAY, 500), life(2, 9, 19 * DAY, 600)];
        check(&nightly, i64::MAX, None);
        let weekly = nightly.map(|life| Life { pause: 7 * DAY, ..life });
        let [one, other] = weekly;
        check(&[one, Life { until: Moment(16 * DAY), ..other }], i64::MAX, None);
    }
}
