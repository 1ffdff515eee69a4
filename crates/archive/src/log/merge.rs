//! Merges the segments written every few seconds into one per five minutes, hour and day, as
//! planned by [`crate::plan::merge`].
//!
//! Merged segments are built from the journal, so merging needs no private key. The input segments
//! remain until a prune has verified that the merged segment contains them.
//!
//! Invariants: segments of different epochs are never merged, journal data never replaces segments
//! written by another host, and a merged segment is never removed if it is the only copy.

use super::journal_entry::JournalEntry;
use super::journal_view::JournalView;
use super::merged_segment::MergedSegment;
use super::segment_builder::SourceMember;
use super::writer::{WriterTenure, WrittenSegment};
use crate::error::Error;
use crate::format::header::{Moment, ObjectFacts};
use crate::names::Epoch;
use crate::plan::cover::{SegmentEntry, cover, superseded};
use crate::plan::merge;
use rekindle_etcd::Revision;
use std::collections::BTreeSet;

/// The uncompressed size of its inputs above which a merge counts as large, in bytes.
const LARGE_MERGE_BYTES: u64 = 2 << 20;
/// Delay before retrying a merge after a storage or spool failure, in milliseconds.
const RETRY_DELAY_MS: i64 = 60_000;

/// Tracks the segments written from a journal and their merge levels.
#[derive(Debug, Default)]
pub struct MergeScheduler {
    candidates: Vec<MergeCandidate>,
    /// No merge is attempted before this time.
    not_before: Option<Moment>,
    is_signed: bool,
}

/// A segment together with the journal entries that it was written from.
#[derive(Clone, Debug)]
struct MergeCandidate {
    /// The segment to merge. Its merge level is also raised when it had no neighbour to merge with.
    segment: SegmentEntry,
    /// The time of the segment's last revision.
    at: Moment,
    /// The journal entries that hold the same revisions.
    entries: Vec<JournalEntry>,
}

impl MergeCandidate {
    /// Pairs a segment with its journal entries. Returns `None` if the journal lacks the entries,
    /// or holds any in memory, where they would be pinned for a day.
    fn new(segment: SegmentEntry, kept: Vec<JournalEntry>) -> Option<Self> {
        let at = kept.last()?.state_at;
        kept.iter().all(|kept| !kept.is_in_memory()).then_some(Self { segment, at, entries: kept })
    }

    fn from_written(written: &WrittenSegment, kept: Vec<JournalEntry>) -> Option<Self> {
        Self::new(SegmentEntry::from_name(&written.name, written.bytes)?, kept)
    }
}

/// A group of segments to merge into one.
#[derive(Clone, Debug)]
pub struct MergeJob {
    epoch: Epoch,
    level: u8,
    first: Revision,
    last: Revision,
    /// The journal entries of each input segment.
    parts: Vec<Vec<JournalEntry>>,
    /// The object names of the input segments.
    names: Vec<String>,
}

impl MergeJob {
    /// Whether the merge may need tens of megabytes of memory.
    pub fn is_large(&self) -> bool {
        let entries = self.parts.iter().flatten();
        entries.map(|entry| entry.logical_bytes).sum::<u64>() > LARGE_MERGE_BYTES
    }

    /// Creates the job that merges `group`. Returns `None` for fewer than two segments.
    fn from_group(group: &[MergeCandidate]) -> Option<Self> {
        let [MergeCandidate { segment: first, .. }, .., MergeCandidate { segment: last, .. }] =
            group
        else {
            return None;
        };
        Some(Self {
            epoch: first.epoch,
            level: first.level + 1,
            first: first.first,
            last: last.last,
            parts: group.iter().map(|stretch| stretch.entries.clone()).collect(),
            names: group.iter().map(|stretch| stretch.segment.name.clone()).collect(),
        })
    }
}

impl MergeScheduler {
    /// Registers a segment that was written from a journal entry.
    pub fn record_segment(&mut self, kept: JournalEntry, written: WrittenSegment) {
        self.is_signed = written.is_signed;
        self.candidates.extend(MergeCandidate::from_written(&written, vec![kept]));
    }

    /// Finds unmerged segments of earlier writer epochs whose entries are still in the journal. A
    /// restarted writer does not know them otherwise.
    pub fn load_unmerged(
        &mut self,
        Merger { tenure: turn }: &Merger,
        log: &JournalView,
    ) -> Result<(), Error> {
        self.is_signed = turn.is_signed();
        let living = turn.live_segments()?;
        let merged: BTreeSet<_> = superseded(&living).into_iter().map(|it| &it.0.name).collect();
        let is_left = |it: &&SegmentEntry| it.epoch < turn.epoch && !merged.contains(&it.name);
        let left = living.iter().filter(is_left);
        let stretch = |it: &SegmentEntry| {
            MergeCandidate::new(it.clone(), log.exact_entries(it.first, it.last).to_vec())
        };
        let mut left: Vec<_> = left.filter_map(stretch).collect();
        left.sort_by_key(|stretch| (stretch.segment.epoch, stretch.segment.first));
        self.candidates.splice(0..0, left);
        Ok(())
    }

    /// The next merge that is due, given that all changes before `until` are written. While an
    /// archive catches up, `until` must lag the current time, or each segment would be treated as
    /// the only one of its period.
    pub fn next_due(&mut self, until: Moment) -> Option<MergeJob> {
        if self.not_before.is_some_and(|moment| until < moment) {
            return None;
        }
        loop {
            self.candidates.retain(|stretch| stretch.segment.level < merge::LAST_LEVEL);
            let log: Vec<_> = self.candidates.iter().map(|it| (&it.segment, it.at)).collect();
            let places = merge::next(&log, until, self.is_signed)?;
            match self.candidates.get_mut(places)? {
                [alone] => alone.segment.level += 1,
                group => return MergeJob::from_group(group),
            }
        }
    }

    /// Records the result of a merge. A storage or spool failure is retried later. After any other
    /// failure, such as missing entries or an erasure, the segments stay unmerged.
    pub fn record_result(
        &mut self,
        merge: &MergeJob,
        result: Result<WrittenSegment, Error>,
        now: Moment,
    ) {
        let is_of = |stretch: &MergeCandidate| merge.names.contains(&stretch.segment.name);
        let Some(at) = self.candidates.iter().position(is_of) else { return };
        if let Err(Error::Store(_) | Error::Spool { .. }) = result {
            self.not_before = Some(Moment(now.0.saturating_add(RETRY_DELAY_MS)));
            return;
        }
        // Forget unmergeable segments, which would block their neighbours at the next level.
        self.candidates.retain(|stretch| !is_of(stretch));
        let merged = result
            .ok()
            .and_then(|written| MergeCandidate::from_written(&written, merge.parts.concat()));
        self.candidates.splice(at..at, merged);
    }
}

/// Merges the segments of the current writer epoch and of earlier epochs.
#[derive(Clone, Debug)]
pub struct Merger {
    tenure: WriterTenure,
}

impl Merger {
    pub(super) fn new(turn: WriterTenure) -> Self {
        Self { tenure: turn }
    }

    /// Builds and writes a merged segment. Needs memory for a few blocks, and space for two copies
    /// of the result in the journal's directory.
    ///
    /// # Errors
    /// [`Error::Journal`] if the journal lacks the entries or has different ones;
    /// [`Error::Vanished`] if an input was erased concurrently; [`Error::WriterSuperseded`];
    /// [`Error::Spool`]; [`Error::Store`].
    pub fn merge(
        &self,
        merge: &MergeJob,
        now: impl Fn() -> Moment,
    ) -> Result<WrittenSegment, Error> {
        self.tenure.check()?;
        if merge.epoch != self.tenure.epoch {
            self.check_written_from_journal(merge)?;
        }
        // Do not recreate data that a prune is about to delete.
        if let Some(object) = self.tenure.first_marked(&merge.names)? {
            return Err(Error::Vanished { object });
        }
        let segment = MergedSegment::build(&merge.parts.iter().flatten().collect::<Vec<_>>())?;
        let merged = self.tenure.create_with(
            (merge.level, merge.epoch),
            &segment.pending,
            now(),
            |archive, facts, name| segment.store(archive, facts, name),
        )?;
        // An erasure searches again after writing its mark, so either it finds the merged segment
        // or this check finds the mark.
        if let Some(object) = self.tenure.first_missing(&merge.names)? {
            if !self.is_covered_without_merge(merge)? {
                return Ok(merged);
            }
            self.tenure.remove(&merged.name)?;
            return Err(Error::Vanished { object });
        }
        Ok(merged)
    }

    /// Whether the log covers the merged range without the merged segment. False if this host
    /// stalled, and meanwhile a prune deleted the input segments because the merged segment
    /// existed.
    fn is_covered_without_merge(&self, merge: &MergeJob) -> Result<bool, Error> {
        let living = self.tenure.live_segments()?;
        let is_other = |it: &&SegmentEntry| {
            it.epoch == merge.epoch && (it.level < merge.level || it.is_redacted())
        };
        Ok(cover(living.iter().filter(is_other), merge.first, merge.last).is_ok())
    }

    /// Checks that segments of an earlier writer epoch were written from this journal. Another host
    /// may have split the log at the same revisions, but its timestamps would differ.
    fn check_written_from_journal(&self, merge: &MergeJob) -> Result<(), Error> {
        let headers = self.tenure.headers(&merge.names)?;
        for (header, pieces) in headers.into_iter().zip(&merge.parts) {
            let ObjectFacts { records, state_at: state, cluster, member, term, .. } = header?.facts;
            let Some(last) = pieces.last() else { continue };
            let kept: u64 = pieces.iter().map(|kept| kept.records).sum();
            let latest = pieces.iter().map(|kept| kept.state_at).max();
            let told = (records, Some(state), SourceMember { cluster, member, term });
            if told != (kept, latest, last.source) {
                return Err(last.corrupt(
                    &"the archive already has a change-log segment for these revisions, and that segment \
                     does not come from this host's journal (local buffer of changes)",
                ));
            }
        }
        Ok(())
    }
}
