//! Joins the timelines that hold one history.
//!
//! A writer that has no private key and no journal cannot read the change log, so it cannot tell a
//! restart from a rollback. It starts a new timeline in both cases. A reader has the key: it
//! compares the two timelines where they meet, and treats them as one history unless they differ.

use crate::catalog::{Archive, Listing};
use crate::conflict::{Junction, TimelineChecker};
use crate::error::Error;
use crate::format::{ObjectFacts, TimelineId};
use crate::plan::cover::LogRange;
use rekindle_etcd::Revision;
use std::collections::{BTreeMap, BTreeSet};

/// The relation of a timeline to the one that it continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimelineLink {
    /// The nearest earlier timeline of the history that has a base backup.
    pub previous: TimelineId,
    /// The last restorable revision of `previous`.
    pub previous_end: Revision,
    /// Whether the records of both timelines were compared and agree. If false, nothing contradicts
    /// the link, but there is no private key, or compaction has removed the evidence.
    pub is_confirmed: bool,
    /// The first revision that the later timeline can restore.
    first_restorable: Revision,
}

/// The timelines of an archive, grouped into histories. A history is a chain of timelines with no
/// restore or rollback between them.
#[derive(Clone, Debug, Default)]
pub struct Histories {
    /// The links by their later timeline. They form chains without branches or cycles.
    links: BTreeMap<TimelineId, TimelineLink>,
}

impl Histories {
    /// The newest timeline of a timeline's history. Its ID identifies the history to users.
    pub fn newest_of(&self, timeline: TimelineId) -> TimelineId {
        let next = |earlier: &TimelineId| {
            let found = self.links.iter().find(|(_, link)| link.previous == *earlier);
            found.map(|(later, _)| *later)
        };
        std::iter::successors(Some(timeline), next).last().unwrap_or(timeline)
    }

    /// All timelines of a timeline's history, oldest first.
    pub fn timelines_of(&self, timeline: TimelineId) -> Vec<TimelineId> {
        let mut chain: Vec<_> = self.back_from(self.newest_of(timeline)).collect();
        chain.reverse();
        chain
    }

    /// A timeline and the timelines that it continues, newest first.
    pub fn back_from(&self, timeline: TimelineId) -> impl Iterator<Item = TimelineId> {
        std::iter::successors(Some(timeline), |later| Some(self.link(*later)?.previous))
    }

    /// The link to the timeline that `timeline` continues. `None` if it starts a history.
    pub fn link(&self, timeline: TimelineId) -> Option<&TimelineLink> {
        self.links.get(&timeline)
    }

    /// Whether two timelines belong to one history, and all links between them are confirmed.
    pub fn is_confirmed(&self, one: TimelineId, other: TimelineId) -> bool {
        let previous = |later: &TimelineId| {
            self.link(*later).filter(|link| link.is_confirmed).map(|link| link.previous)
        };
        let first = |timeline| std::iter::successors(Some(timeline), previous).last();
        first(one) == first(other)
    }

    /// The revisions between linked timelines that etcd compacted before they were archived. Each
    /// range names the later timeline.
    pub fn gaps(&self) -> Vec<LogRange> {
        let gap = |(timeline, link): (&TimelineId, &TimelineLink)| {
            let first = link.previous_end.later(1)?;
            let last = Revision::new(link.first_restorable.get().checked_sub(1)?)?;
            (first <= last).then_some(LogRange { timeline: *timeline, first, last })
        };
        self.links.iter().filter_map(gap).collect()
    }

    /// The timelines that a later one continues, each with whether that is confirmed.
    pub(crate) fn continued(&self) -> BTreeMap<TimelineId, bool> {
        self.links.values().map(|link| (link.previous, link.is_confirmed)).collect()
    }

    /// Adds a link unless it would create a branch or a cycle. Only an altered `timeline.json` can
    /// ask for either.
    fn insert(&mut self, timeline: TimelineId, link: TimelineLink) {
        let is_branch = self.links.values().any(|other| other.previous == link.previous);
        if !is_branch && !self.back_from(link.previous).any(|earlier| earlier == timeline) {
            self.links.insert(timeline, link);
        }
    }
}

impl Archive {
    /// Groups the timelines of the listed base backups into histories. Without a private key, only
    /// object headers are compared, and no link is confirmed.
    ///
    /// # Errors
    /// [`Error::Store`]. Corrupt objects only leave a link unconfirmed.
    pub(crate) fn histories(&self, listing: &Listing) -> Result<Histories, Error> {
        let mut by_cluster: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for facts in listing.bases.iter().map(|base| &base.header.facts) {
            by_cluster.entry(facts.cluster.0).or_default().insert(facts.timeline);
        }
        let mut histories = Histories::default();
        for timelines in by_cluster.values().filter(|timelines| timelines.len() > 1) {
            for &timeline in timelines {
                if let Some(previous) = self.possible_predecessor(timeline, timelines)?
                    && let Some(link) = self.link_timelines(listing, previous, timeline)?
                {
                    histories.insert(timeline, link);
                }
            }
        }
        Ok(histories)
    }

    /// The nearest ancestor of a timeline among `listed`, if no writer saw a restore or a rollback
    /// in between.
    fn possible_predecessor(
        &self,
        mut timeline: TimelineId,
        listed: &BTreeSet<TimelineId>,
    ) -> Result<Option<TimelineId>, Error> {
        let mut seen = BTreeSet::new();
        while seen.insert(timeline) {
            let file = self.timeline_file(timeline)?;
            match file.and_then(|file| file.unconfirmed_parent()) {
                Some(parent) if listed.contains(&parent) => return Ok(Some(parent)),
                Some(parent) => timeline = parent,
                None => break,
            }
        }
        Ok(None)
    }

    /// Compares two timelines where they meet. Returns `None` if they hold different histories.
    fn link_timelines(
        &self,
        listing: &Listing,
        previous: TimelineId,
        timeline: TimelineId,
    ) -> Result<Option<TimelineLink>, Error> {
        let open = |timeline| TimelineChecker::open(self, &listing.bases, timeline, &|| Ok(()));
        let (earlier, later) = (open(previous)?, open(timeline)?);
        let Some((earlier_end, later_end)) = earlier.end()?.zip(later.end()?) else {
            return Ok(None);
        };
        if went_back(&earlier_end, &later_end) {
            return Ok(None);
        }
        let junction = match self.can_decrypt() {
            true => earlier.compare_with(&later, earlier_end.last.min(later_end.last))?,
            false => Junction::Unknown,
        };
        // The cluster may have passed its old revision since the later timeline's first base backup.
        let first = listing.bases.iter().find(|base| base.timeline() == timeline);
        let began_lower = first.is_some_and(|base| went_back(&earlier_end, &base.header.facts));
        let is_continued = match junction {
            Junction::Agrees => true,
            Junction::Unknown => !began_lower,
            Junction::Differs => false,
        };
        Ok(is_continued.then(|| TimelineLink {
            previous,
            previous_end: earlier_end.last,
            is_confirmed: junction == Junction::Agrees,
            first_restorable: later.first_restorable(),
        }))
    }
}

/// Whether the headers at the ends of two timelines show a rollback: the later timeline has a lower
/// revision or raft term, although it was written after the earlier one had ended. A `capture` may
/// still extend the earlier timeline after a `save` has started the later one.
fn went_back(earlier: &ObjectFacts, later: &ObjectFacts) -> bool {
    let has_lower_term = later.term.is_known() && later.term < earlier.term;
    let is_concurrent = earlier.last > later.last && earlier.state_at > later.state_at;
    !is_concurrent && (later.last < earlier.last || has_lower_term && later.last > earlier.last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forged_parents_create_no_branch_or_cycle() {
        let [a, b, c, d] = [1, 2, 3, 4].map(|number| TimelineId([number; 16]));
        let mut histories = Histories::default();
        for (timeline, previous, is_confirmed) in
            [(b, a, true), (c, b, false), (a, c, true), (d, a, true), (d, d, true)]
        {
            let (previous_end, first_restorable) = (Revision::FIRST, Revision::FIRST);
            let link = TimelineLink { previous, previous_end, is_confirmed, first_restorable };
            histories.insert(timeline, link);
        }
        assert_eq!(histories.timelines_of(b), [a, b, c]);
        assert_eq!(histories.timelines_of(d), [d]);
        assert!(histories.is_confirmed(b, a) && !histories.is_confirmed(a, c));
    }
}
