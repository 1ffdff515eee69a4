//! Listings for readers, which leave out most unmerged segments.
//!
//! The inputs of a merge stay for up to three days, until a prune deletes them. They then fill 50
//! pages of a listing, although a reader uses the merged segments instead.
//!
//! Invariant: a condensed listing has every revision of every writer epoch. It lacks only unmerged
//! segments and heartbeats within merged segments of their own epoch, and none that an erasure
//! concerns. Code that writes, deletes, copies or verifies segments needs a complete listing.

use super::Archive;
use super::cached_listing::{join, spawn};
use super::inventory::Inventory;
use crate::error::Error;
use crate::format::TimelineId;
use crate::names::{self, Epoch};
use crate::plan::cover::{SegmentEntry, contiguous_ranges};
use crate::store::ListedObject;
use rekindle_etcd::Revision;
use std::collections::BTreeSet;

/// Maximum number of timelines that are listed concurrently.
const CONCURRENT_LISTINGS: usize = 8;

impl Archive {
    /// Lists `folder`, for a caller that needs no unmerged segment.
    pub(crate) fn list_without_unmerged(&self, folder: &str) -> Result<Vec<ListedObject>, Error> {
        Ok(self.store().list_skipping(folder, None, names::after_unmerged)?)
    }

    /// A condensed listing of `folder`, in no particular order. It has every segment that contains
    /// the revision `around` or the next one.
    pub(crate) fn list_condensed(
        &self,
        folder: &str,
        around: Option<Revision>,
    ) -> Result<Vec<ListedObject>, Error> {
        if let Some(cached) =
            self.cached_objects(folder).filter(|it| is_complete_around(it, around))
        {
            return Ok(cached);
        }
        // The merged segments decide what can be skipped, but their names sort last.
        let mut unfinished = Vec::new();
        let mut listed = self.store().list_skipping(folder, None, |name| {
            let next = names::after_unmerged(name)?;
            unfinished.push((names::timeline_of(name)?, name.to_owned()));
            Some(next)
        })?;
        for batch in unfinished.chunks(CONCURRENT_LISTINGS) {
            let rest = std::thread::scope(|scope| {
                let start = |(timeline, last): &'_ (TimelineId, String)| {
                    let own =
                        listed.iter().filter(|it| names::timeline_of(&it.name) == Some(*timeline));
                    let (merged, timeline, last) =
                        (replacing(segments(own), around), *timeline, last.clone());
                    spawn(scope, move || self.list_unmerged_after(timeline, last, &merged))
                };
                let threads = batch.iter().map(start).collect::<Result<Vec<_>, _>>()?;
                threads.into_iter().map(join).collect::<Result<Vec<_>, _>>()
            })?;
            listed.extend(rest.into_iter().flatten());
        }
        Ok(listed)
    }

    /// Lists the unmerged segments after the name `last`, without most of the inputs of `merged`.
    fn list_unmerged_after(
        &self,
        timeline: TimelineId,
        last: String,
        merged: &[SegmentEntry],
    ) -> Result<Vec<ListedObject>, Error> {
        let skip = |name: &str| {
            let segment = names::parse_segment(name)?;
            let first = last_merged_start(merged, segment.epoch, segment.first)?;
            Some(names::unmerged_list_start(timeline, segment.epoch, first))
        };
        let after = skip(&last).filter(|next| *next > last).unwrap_or(last);
        Ok(self.store().list_skipping(&names::unmerged_dir(timeline), Some(&after), skip)?)
    }

    /// The segments of these timelines, from condensed listings.
    pub(crate) fn condensed_log(
        &self,
        timelines: impl IntoIterator<Item = TimelineId>,
    ) -> Result<Inventory, Error> {
        let mut listed = Vec::new();
        for timeline in BTreeSet::from_iter(timelines) {
            listed.extend(self.list_condensed(&names::log(timeline), None)?);
        }
        Ok(Inventory::from_listing(listed))
    }
}

fn segments<'a>(listed: impl Iterator<Item = &'a ListedObject>) -> Vec<SegmentEntry> {
    listed.filter_map(|it| SegmentEntry::from_name(&it.name, it.bytes)).collect()
}

/// Whether a condensed listing is certain to have every segment around a revision, because no
/// merged segment there has replaced any.
fn is_complete_around(listed: &[ListedObject], around: Option<Revision>) -> bool {
    let merged = |around| replacing(segments(listed.iter()), around).len();
    around.is_none() || merged(around) == merged(None)
}

/// The merged segments of a log whose inputs need not be listed.
fn replacing(mut log: Vec<SegmentEntry>, around: Option<Revision>) -> Vec<SegmentEntry> {
    let redacted = log.iter().filter(|it| it.is_redacted()).map(|it| (it.first, it.last));
    let around = around.map(|revision| (revision, revision.later(1).unwrap_or(revision)));
    let needed: Vec<_> = redacted.chain(around).collect();
    log.retain(|it| {
        let is_needed = needed.iter().any(|(first, last)| it.first <= *last && it.last >= *first);
        it.level > 0 && it.epoch != Epoch::NONE && !it.is_empty() && !is_needed
    });
    log
}

/// The start of the last merged segment that follows revision `from` without a gap. The inputs of
/// that segment are listed, because the newest flushes show whether writes have paused.
fn last_merged_start(merged: &[SegmentEntry], epoch: Epoch, from: Revision) -> Option<Revision> {
    let own: Vec<_> = merged.iter().filter(|it| it.epoch == epoch).cloned().collect();
    let (_, end) = contiguous_ranges(&own).find(|(first, last)| (first..=last).contains(&&from))?;
    own.iter().map(|it| it.first).filter(|first| *first <= end).max()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::ObjectId;
    use crate::format::header::Moment;
    use crate::names::SegmentName;
    use crate::store::Store;

    const TIMELINE: TimelineId = TimelineId([1; 16]);

    fn name(level: u8, epoch: u64, first: i64, last: i64) -> String {
        let [first, last] = [first, last].map(|it| Revision::new(it).unwrap());
        let segment = SegmentName { level, epoch: Epoch(epoch), first, last };
        names::segment(TIMELINE, segment, ObjectId([2; 16]))
    }

    /// An archive with a flush for each revision up to 10,000, merged up to 9,900, and with `more`.
    fn archive(unmerged: std::ops::Range<i64>, more: &[String]) -> Archive {
        let archive = Archive::init_unencrypted(Store::memory().unwrap(), Moment(0)).unwrap();
        let flushes = (1..=10_000).map(|it| name(0, 1, it, it));
        let starts = (1..9900).step_by(100).filter(|it| !unmerged.contains(it));
        for name in flushes.chain(starts.map(|it| name(1, 1, it, it + 99))).chain(more.to_vec()) {
            archive.store().create(&name, vec![1]).unwrap();
        }
        archive
    }

    #[track_caller]
    fn check(archive: &Archive, around: Option<i64>, needed: &[String]) {
        let listed = archive.list_condensed(names::TIMELINES, around.and_then(Revision::new));
        let listed = listed.unwrap();
        let unique: BTreeSet<_> = listed.iter().map(|it| &it.name).collect();
        assert!(unique.len() == listed.len() && listed.len() < 3500, "{}", listed.len());
        for name in needed.iter().chain(&[name(0, 1, 9801, 9801), name(0, 1, 10_000, 10_000)]) {
            assert!(unique.contains(name), "{name}");
        }
    }

    #[test]
    fn segments_without_a_merged_segment_are_listed() {
        let others = [name(0, 0, 7000, 7100), name(0, 2, 5000, 5000), name(0, 1, 10_001, 10_000)];
        let gap = (4001..=4200).map(|it| name(0, 1, it, it));
        check(&archive(4001..4200, &others), None, &gap.chain(others.clone()).collect::<Vec<_>>());
    }

    #[test]
    fn segments_around_a_revision_are_listed() {
        let heartbeat = name(0, 1, 5001, 5000);
        let archive = archive(0..0, std::slice::from_ref(&heartbeat));
        check(&archive, Some(5000), &[heartbeat, name(0, 1, 5000, 5000), name(0, 1, 5001, 5001)]);
    }

    #[test]
    fn segments_beside_an_erasure_are_listed() {
        let archive = archive(0..0, &[name(names::REDACTED, 1, 6050, 6050)]);
        check(&archive, None, &(6001..=6100).map(|it| name(0, 1, it, it)).collect::<Vec<_>>());
    }
}
