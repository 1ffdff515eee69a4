//! Merges the segments written every few seconds into one per five minutes, hour and day, as
//! planned by [`crate::plan::merge`].
//!
//! Merged segments are built from the journal, so merging needs no private key. The input segments
//! remain until a prune has verified that the merged segment contains them.
//!
//! Invariants: segments of different epochs are never merged, journal data never replaces segments
//! written by another host, and a merged segment is never removed if it is the only copy.

use super::cut::{Cut, Cutter, Witness};
use super::journal::{Kept, LogView};
use super::writer::{Turn, Written};
use crate::error::Error;
use crate::format::header::{Facts, Moment};
use crate::index::is_large;
use crate::names::Epoch;
use crate::plan::cover::{SegmentEntry, cover, superseded};
use crate::plan::merge;
use rekindle_etcd::Revision;
use std::borrow::Cow;
use std::collections::BTreeSet;

/// Extra bytes reserved for a merged segment, so that its buffer does not grow during encryption.
const MARGIN: usize = 1 << 20;
/// Delay before retrying a merge after a storage failure, in milliseconds.
const PATIENCE: i64 = 60_000;

/// Tracks the segments written from a journal and their merge levels.
#[derive(Debug, Default)]
pub struct Merging {
    stretches: Vec<Stretch>,
    /// No merge is attempted before this time.
    not_before: Option<Moment>,
    is_signed: bool,
}

/// A segment together with the journal cuts that it was written from.
#[derive(Clone, Debug)]
struct Stretch {
    /// The segment. Its level is also raised when it had no neighbour to merge with.
    segment: SegmentEntry,
    /// The time of the segment's last revision.
    at: Moment,
    /// The journal cuts that hold the same revisions.
    kept: Vec<Kept>,
}

impl Stretch {
    /// Returns `None` if the journal lacks the cuts, or holds any in memory, where they would be
    /// pinned for a day.
    fn of(segment: SegmentEntry, kept: Vec<Kept>) -> Option<Self> {
        let at = kept.last()?.state;
        kept.iter().all(|kept| !kept.is_in_memory()).then_some(Self { segment, at, kept })
    }

    fn written(written: &Written, kept: Vec<Kept>) -> Option<Self> {
        Self::of(SegmentEntry::named(&written.name, written.bytes)?, kept)
    }
}

/// A group of segments to merge into one.
#[derive(Clone, Debug)]
pub struct Merge {
    epoch: Epoch,
    level: u8,
    first: Revision,
    last: Revision,
    /// The total size of the input segments in bytes.
    bytes: u64,
    /// The journal cuts of each input segment.
    parts: Vec<Vec<Kept>>,
    /// The object names of the input segments.
    names: Vec<String>,
}

impl Merge {
    /// Whether the merge needs tens of megabytes of memory.
    #[must_use]
    pub fn is_large(&self) -> bool {
        is_large(self.bytes)
    }

    /// Returns `None` for fewer than two segments.
    fn of(group: &[Stretch]) -> Option<Self> {
        let [Stretch { segment: first, .. }, .., Stretch { segment: last, .. }] = group else {
            return None;
        };
        Some(Self {
            epoch: first.epoch,
            level: first.level + 1,
            first: first.first,
            last: last.last,
            bytes: group.iter().map(|stretch| stretch.segment.bytes).sum(),
            parts: group.iter().map(|stretch| stretch.kept.clone()).collect(),
            names: group.iter().map(|stretch| stretch.segment.name.clone()).collect(),
        })
    }

    /// Builds the merged cut from the journal.
    fn cut(&self) -> Result<Cut, Error> {
        let room = usize::try_from(self.bytes).unwrap_or_default() + MARGIN;
        let mut cutter = Cutter::merging(self.first, room);
        self.parts.iter().flatten().try_for_each(|kept| cutter.add_cut(&kept.read()?))?;
        let last = self.parts.iter().flatten().next_back().ok_or(Error::Panicked)?;
        cutter.cut(last.witness, last.state)
    }
}

impl Merging {
    /// Registers a segment that was written from a journal cut.
    pub fn wrote(&mut self, kept: Kept, written: Written) {
        self.is_signed = written.is_signed;
        self.stretches.extend(Stretch::written(&written, vec![kept]));
    }

    /// Finds unmerged segments of earlier epochs whose cuts are still in the journal. A restarted
    /// writer does not know them otherwise.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub fn find_left(&mut self, Merger { turn }: &Merger, log: &LogView) -> Result<(), Error> {
        self.is_signed = turn.is_signed();
        let living = turn.living()?;
        let merged: BTreeSet<_> = superseded(&living).into_iter().map(|it| &it.0.name).collect();
        let is_left = |it: &&SegmentEntry| it.epoch < turn.epoch && !merged.contains(&it.name);
        let left = living.iter().filter(is_left);
        let stretch =
            |it: &SegmentEntry| Stretch::of(it.clone(), log.pieces(it.first, it.last).to_vec());
        let mut left: Vec<_> = left.filter_map(stretch).collect();
        left.sort_by_key(|stretch| (stretch.segment.epoch, stretch.segment.first));
        self.stretches.splice(0..0, left);
        Ok(())
    }

    /// The next merge that is due, given that all changes before `until` are written. While an
    /// archive catches up, `until` must lag the current time, or each segment would be treated as
    /// the only one of its period.
    pub fn due(&mut self, until: Moment) -> Option<Merge> {
        if self.not_before.is_some_and(|moment| until < moment) {
            return None;
        }
        loop {
            self.stretches.retain(|stretch| stretch.segment.level < merge::LAST);
            let log: Vec<_> = self.stretches.iter().map(|it| (&it.segment, it.at)).collect();
            let places = merge::next(&log, until, self.is_signed)?;
            match self.stretches.get_mut(places)? {
                [alone] => alone.segment.level += 1,
                group => return Merge::of(group),
            }
        }
    }

    /// Records the result of a merge. A storage failure is retried later. After any other failure,
    /// such as missing cuts or an erasure, the segments stay unmerged.
    pub fn done(&mut self, merge: &Merge, result: Result<Written, Error>, now: Moment) {
        let is_of = |stretch: &Stretch| merge.names.contains(&stretch.segment.name);
        let Some(at) = self.stretches.iter().position(is_of) else { return };
        if let Err(Error::Store(_)) = result {
            self.not_before = Some(Moment(now.0.saturating_add(PATIENCE)));
            return;
        }
        // Forget unmergeable segments, which would block their neighbours at the next level.
        self.stretches.retain(|stretch| !is_of(stretch));
        let merged =
            result.ok().and_then(|written| Stretch::written(&written, merge.parts.concat()));
        self.stretches.splice(at..at, merged);
    }
}

/// Merges the segments of the current epoch and of earlier epochs.
#[derive(Clone, Debug)]
pub struct Merger {
    turn: Turn,
}

impl Merger {
    pub(super) fn new(turn: Turn) -> Self {
        Self { turn }
    }

    /// Builds and writes a merged segment. Needs memory for one copy of the result and a few
    /// blocks.
    ///
    /// # Errors
    /// [`Error::Journal`] if the journal lacks the cuts or has different ones; [`Error::Vanished`]
    /// if an input was erased concurrently; [`Error::Overtaken`]; [`Error::Store`].
    pub fn merge(&self, merge: &Merge, now: impl Fn() -> Moment) -> Result<Written, Error> {
        self.turn.check()?;
        if merge.epoch != self.turn.epoch {
            self.check_is_of_journal(merge)?;
        }
        // Do not recreate data that a prune is about to delete.
        if let Some(object) = self.turn.pruned(&merge.names)? {
            return Err(Error::Vanished { object });
        }
        let cut = Cow::Owned(merge.cut()?);
        let merged = self.turn.create((merge.level, merge.epoch), cut, now())?;
        // An erasure searches again after writing its mark, so either it finds the merged segment
        // or this check finds the mark.
        if let Some(object) = self.turn.gone(&merge.names)? {
            if !self.has_others(merge)? {
                return Ok(merged);
            }
            self.turn.remove(&merged.name)?;
            return Err(Error::Vanished { object });
        }
        Ok(merged)
    }

    /// Whether the log covers the range without the merged segment. It does not if this host
    /// stalled and a prune deleted the inputs because the merged segment existed.
    fn has_others(&self, merge: &Merge) -> Result<bool, Error> {
        let living = self.turn.living()?;
        let is_other = |it: &&SegmentEntry| {
            it.epoch == merge.epoch && (it.level < merge.level || it.is_redacted())
        };
        Ok(cover(living.iter().filter(is_other), merge.first, merge.last).is_ok())
    }

    /// Checks that segments of an earlier epoch were written from this journal. Another host may
    /// have cut the log at the same revisions, but its timestamps would differ.
    fn check_is_of_journal(&self, merge: &Merge) -> Result<(), Error> {
        let headers = self.turn.headers(&merge.names)?;
        for (header, pieces) in headers.into_iter().zip(&merge.parts) {
            let Facts { records, state, cluster, member, term, .. } = header?.facts;
            let Some(last) = pieces.last() else { continue };
            let kept: u64 = pieces.iter().map(|kept| kept.records).sum();
            let latest = pieces.iter().map(|kept| kept.state).max();
            let told = (records, Some(state), Witness { cluster, member, term });
            if told != (kept, latest, last.witness) {
                return Err(last.damaged(
                    &"the archive already has a change-log segment for these revisions, and that \
                      segment was not written from this local journal",
                ));
            }
        }
        Ok(())
    }
}
