//! Decides whether the snapshot of a one-off `save` continues a timeline.
//!
//! `capture` knows that from its watch. A `save` has no watch and may have no private key, so it needs other evidence that the
//! cluster still has the history in the change log. In order of preference:
//!
//! 1. The log's records equal the snapshot's. They are read from the journal in this host's spool, or from the archive.
//! 2. The records cannot be compared, but there was no election since the newest base backup, and the newest segments have the
//!    sizes that the snapshot gives them. An etcd that restarts from an older disk holds an election.
//! 3. A running `capture` extends the log after the snapshot was taken. It does so promptly only if the cluster has changes to write.

use super::BaseRequest;
use super::digest_table::DigestTable;
use super::last_base::table_path;
use super::log_reuse::{self, LogComparison, compare_rows, is_from_journal, read_facts};
use super::sizes::has_same_size;
use super::timeline::{may_have_restarted_before, newest_base};
use crate::catalog::index::RevisionSpan;
use crate::catalog::{Archive, Listing};
use crate::error::{Contradiction, Error};
use crate::format::header::Moment;
use crate::format::{ObjectFacts, TimelineId};
use crate::log::{Journal, LogSource, ReadableLogRange, StoredSegment};
use crate::names::Epoch;
use crate::plan::cover::{SegmentEntry, contiguous_ranges, cover};
use crate::read::log_tail::ErasedObjects;
use rekindle_bolt::ReadAt;
use rekindle_etcd::{Backend, Revision};
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Minimum number of revisions at the end of the log that a host without a digest table compares
/// with its snapshot.
const RECENT_REVISIONS: i64 = 10_000;
/// Number of newest segments whose sizes are compared with the snapshot's records, as evidence that
/// the snapshot continues the log. They also give the estimate of `capture`'s flush interval.
const RECENT_SEGMENTS: usize = 8;
/// Upper limit of the wait for a `capture` with a long flush interval to extend the log.
const MAX_CAPTURE_WAIT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Options for a writer that does not watch the cluster. The writer uses them to confirm that its
/// snapshot continues a timeline.
#[derive(Clone, Copy)]
pub struct ContinuityOptions<'a> {
    /// The archive, opened with a private key if this host has one.
    pub reader: &'a Archive,
    /// Minimum time to wait for a running `capture`, if no other evidence is available.
    pub wait: Duration,
    /// Receives the notices to show to the user.
    pub notify: &'a (dyn Fn(ContinuityNotice) + Sync),
}

/// An event during the check that a snapshot continues a timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ContinuityNotice {
    /// The writer waits at most this long for a running `capture`.
    Waiting(Duration),
    /// Nothing shows that the cluster continues this timeline, so the base backup starts a new one.
    Unconfirmed(TimelineId),
    /// The snapshot differs from this timeline's newest base backup, so it starts a new timeline.
    Diverged(TimelineId),
}

/// The result of the check that a snapshot continues a timeline.
pub(super) enum ContinuityDecision {
    Continues,
    Unconfirmed,
    /// The snapshot differs from the newest base backup at an unknown revision.
    Diverged,
    /// The snapshot differs from the archive.
    Differs {
        contradiction: Contradiction,
        /// Whether the revision before the contradiction is known to be common to both histories.
        is_fork_known: bool,
    },
}

/// The check that one snapshot continues a timeline.
pub(super) struct ContinuityCheck<'a, S> {
    pub request: &'a BaseRequest<'a>,
    pub continuity: ContinuityOptions<'a>,
    pub backend: &'a Backend<S>,
    pub listing: &'a Listing,
    pub timeline: TimelineId,
    /// The revision of the base backup whose digest table the snapshot will be compared with.
    pub table_revision: Option<Revision>,
}

impl<S: ReadAt> ContinuityCheck<'_, S> {
    pub(super) fn run(&self) -> Result<ContinuityDecision, Error> {
        let decision = self.decide()?;
        let notify = self.continuity.notify;
        match decision {
            ContinuityDecision::Unconfirmed => notify(ContinuityNotice::Unconfirmed(self.timeline)),
            ContinuityDecision::Diverged => notify(ContinuityNotice::Diverged(self.timeline)),
            ContinuityDecision::Continues | ContinuityDecision::Differs { .. } => {}
        }
        Ok(decision)
    }

    fn decide(&self) -> Result<ContinuityDecision, Error> {
        let Some(newest) = newest_base(self.listing, self.timeline) else {
            return Ok(ContinuityDecision::Continues);
        };
        let (base, snapshot) = (&newest.header.facts, self.backend.facts()?);
        if self.table_revision < Some(base.last)
            && !log_reuse::continues_base(self.continuity.reader, newest, self.backend)?
        {
            return Ok(ContinuityDecision::Diverged);
        }
        let log = self.captured_log()?;
        let is_comparable =
            self.table_revision >= Some(base.last) || self.continuity.reader.can_decrypt();
        if !is_comparable
            && log.iter().all(|segment| segment.last <= base.last)
            && may_have_restarted_before(self.request, newest, &snapshot)?
        {
            return Ok(ContinuityDecision::Unconfirmed);
        }
        let Some((first, last)) = contiguous_ranges(&log).last() else {
            return Ok(ContinuityDecision::Continues);
        };
        let last = last.min(snapshot.revision());
        let recent = Revision::new(last.get() - RECENT_REVISIONS).unwrap_or_default();
        let after = self.table_revision.unwrap_or(base.last.min(recent));
        let first = first.max(after.later(1).unwrap_or(after));
        let (verdict, first) = self.compare_log(&log, (first, last))?;
        let has_no_election = base.term.is_known() && snapshot.term == Some(base.term);
        let is_confirmed = match verdict {
            LogComparison::Differs(contradiction) => {
                let agreed = Some(contradiction.last_agreed());
                let is_fork_known =
                    agreed >= Some(first) && agreed > snapshot.compaction.revision();
                return Ok(ContinuityDecision::Differs { contradiction, is_fork_known });
            }
            LogComparison::Same => true,
            LogComparison::Compacted { has_last } => has_last || has_no_election,
            LogComparison::Unreadable => has_no_election && self.sizes_agree(&log)?,
        };
        // A log that ends before the newest base backup is not what this snapshot would continue.
        Ok(match is_confirmed || last <= base.last || self.wait_for_capture(&log)? {
            true => ContinuityDecision::Continues,
            false => ContinuityDecision::Unconfirmed,
        })
    }

    /// The segments that `capture` wrote, including heartbeats.
    fn captured_log(&self) -> Result<Vec<SegmentEntry>, Error> {
        let archive = self.request.archive;
        let erased = ErasedObjects::read_to_compare(archive)?;
        let inventory = archive.inventory(std::iter::once(self.timeline))?;
        let mut log = erased.live_segments(&inventory, self.timeline);
        log.retain(|segment| segment.epoch != Epoch::NONE);
        Ok(log)
    }

    /// Compares a range of the log with the snapshot. Also returns the first revision that was available.
    fn compare_log(
        &self,
        log: &[SegmentEntry],
        range: RevisionSpan,
    ) -> Result<(LogComparison, Revision), Error> {
        if range.0 > range.1 {
            return Ok((LogComparison::Unreadable, range.0));
        }
        for source in [Self::read_archive, Self::read_journal] {
            let Some(records) = source(self, log, range)? else { continue };
            let first = records.first;
            match log_reuse::compare(self.backend, records) {
                Ok(LogComparison::Unreadable) | Err(Error::Journal { .. }) => {}
                verdict => return Ok((verdict?, first)),
            }
        }
        Ok((LogComparison::Unreadable, range.0))
    }

    /// Reads a range of the log from the archive. If records were erased from a segment, the result
    /// starts after the last such segment.
    fn read_archive(
        &self,
        log: &[SegmentEntry],
        (first, last): RevisionSpan,
    ) -> Result<Option<ReadableLogRange>, Error> {
        let archive = self.continuity.reader;
        let redacted = log.iter().filter(|segment| segment.is_redacted());
        let first = redacted.filter_map(|segment| segment.last.later(1)).fold(first, Ord::max);
        if !archive.can_decrypt() || first > last {
            return Ok(None);
        }
        let Ok(pieces) = cover(log, first, last) else { return Ok(None) };
        let segments: Vec<_> = pieces.into_iter().map(|piece| piece.segment.clone()).collect();
        let facts = read_facts(archive, &segments)?;
        let stored = |segment: SegmentEntry| {
            let facts = facts.get(&segment.name)?.clone();
            Some(LogSource::Archived(Box::new(StoredSegment {
                archive: archive.clone(),
                segment,
                facts,
            })))
        };
        let sources: Option<_> = segments.into_iter().map(stored).collect();
        Ok(sources.map(|sources| ReadableLogRange { first, last, sources }))
    }

    /// Reads a range of the log from the local journal that the log's last segment was written
    /// from. If the journal lacks the start of the range, the result starts later.
    fn read_journal(
        &self,
        log: &[SegmentEntry],
        (first, last): RevisionSpan,
    ) -> Result<Option<ReadableLogRange>, Error> {
        let with_records = log.iter().filter(|segment| !segment.is_empty());
        let Some(end) = with_records.max_by_key(|segment| (segment.last, segment.first)) else {
            return Ok(None);
        };
        let facts = read_facts(self.request.archive, std::slice::from_ref(end))?;
        let spool = self.request.table_dir.and_then(|spool| std::fs::read_dir(spool).ok());
        let directories = spool.into_iter().flatten().flatten();
        let mut journals = directories.filter_map(|it| Journal::peek(&it.path(), self.timeline));
        Ok(journals.find_map(|journal| {
            facts.get(&end.name).filter(|facts| is_from_journal(&journal, end, facts))?;
            let first = first.max(journal.contiguous_start(end.last)?);
            let pieces = journal.entries_covering(first, last).filter(|_| first <= last)?;
            let sources = pieces.iter().cloned().map(LogSource::Journal).collect();
            Some(ReadableLogRange { first, last, sources })
        }))
    }

    /// Waits for a new segment or heartbeat from after the snapshot. Either shows that the cluster
    /// was not rolled back, because `capture` leaves the timeline after a rollback.
    ///
    /// Gives up once the log ends at the snapshot's revision: `capture` then has nothing to write
    /// until its next heartbeat, which is minutes away.
    fn wait_for_capture(&self, log: &[SegmentEntry]) -> Result<bool, Error> {
        let revision = self.backend.facts()?.revision();
        let is_idle = |log: &[SegmentEntry]| log.iter().map(|it| it.last).max() == Some(revision);
        if self.is_extended_since_snapshot(log)? {
            return Ok(true);
        }
        if is_idle(log) {
            return Ok(false);
        }
        let wait = self.flush_interval(log)?.saturating_mul(3).min(MAX_CAPTURE_WAIT);
        let wait = wait.max(self.continuity.wait);
        (self.continuity.notify)(ContinuityNotice::Waiting(wait));
        let mut seen: BTreeSet<_> = log.iter().map(|segment| segment.name.clone()).collect();
        let started = Instant::now();
        loop {
            let mut new = self.captured_log()?;
            let has_caught_up = is_idle(&new);
            new.retain(|segment| seen.insert(segment.name.clone()));
            if self.has_state_after_snapshot(&new)? {
                return Ok(true);
            }
            if self.request.progress.stop.load(Ordering::Relaxed) {
                return Err(Error::Interrupted);
            }
            if has_caught_up || started.elapsed() >= wait {
                return Ok(false);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Whether `capture` extended the log while the snapshot was being received. An earlier segment
    /// is no evidence, whatever its time: a rollback can also set the clock back.
    fn is_extended_since_snapshot(&self, log: &[SegmentEntry]) -> Result<bool, Error> {
        let prior = self.request.prior_log.iter().filter(|range| range.timeline == self.timeline);
        let Some(prior) = prior.map(|range| range.last).max() else { return Ok(false) };
        let new: Vec<_> = log.iter().filter(|segment| segment.last > prior).cloned().collect();
        self.has_state_after_snapshot(&new)
    }

    fn has_state_after_snapshot(&self, segments: &[SegmentEntry]) -> Result<bool, Error> {
        let facts = read_facts(self.request.archive, segments)?;
        Ok(facts.values().any(|facts| facts.state_at >= self.request.origin.state_at))
    }

    /// The headers of the newest segments that hold records and are not merged.
    fn recent_flushes(&self, log: &[SegmentEntry]) -> Result<Vec<ObjectFacts>, Error> {
        let is_flush = |segment: &&SegmentEntry| segment.level == 0 && !segment.is_empty();
        let mut recent: Vec<_> = log.iter().filter(is_flush).cloned().collect();
        recent.sort_by_key(|segment| std::cmp::Reverse(segment.last));
        recent.truncate(RECENT_SEGMENTS);
        Ok(read_facts(self.request.archive, &recent)?.into_values().collect())
    }

    /// Whether the newest segments have the same sizes as the snapshot's records of the same
    /// revisions. A segment is skipped unless the snapshot has all its records.
    fn sizes_agree(&self, log: &[SegmentEntry]) -> Result<bool, Error> {
        let snapshot = self.backend.facts()?;
        for segment in self.recent_flushes(log)? {
            let is_complete = Some(segment.first) > snapshot.compaction.revision()
                && segment.last <= snapshot.revision();
            if is_complete && !has_same_size(self.backend, &segment)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Estimates the flush interval as the shortest time between the most recent segments with records.
    fn flush_interval(&self, log: &[SegmentEntry]) -> Result<Duration, Error> {
        let written: BTreeSet<Moment> =
            self.recent_flushes(log)?.iter().map(|facts| facts.ended_at).collect();
        let gaps = written.iter().zip(written.iter().skip(1)).map(|(a, b)| a.0.abs_diff(b.0));
        Ok(Duration::from_millis(gaps.min().unwrap_or_default()))
    }
}

/// Compares a snapshot with this host's digest table when the new base backup does not build on the
/// table, as with `--full`.
pub(super) fn compare_unused_table<S: ReadAt>(
    request: &BaseRequest<'_>,
    backend: &Backend<S>,
    listing: &Listing,
    timeline: TimelineId,
) -> Result<Option<Contradiction>, Error> {
    let Some(table) = table_path(request).and_then(|path| DigestTable::open(&path).ok().flatten())
    else {
        return Ok(None);
    };
    let base = listing.bases.iter().find(|base| base.name == table.base);
    let base = base.map(|base| &base.header.facts).filter(|base| base.timeline == timeline);
    let Some(base) = base else { return Ok(None) };
    let Some(first) = base.compact.unwrap_or_default().later(1) else { return Ok(None) };
    let last = base.last.min(backend.facts()?.revision());
    let mut rows = table.into_rows();
    let hasher = rows.hasher;
    let next_row = || loop {
        match rows.next_row()? {
            Some(row) if row.key.revision < first => {}
            row => break Ok(row.filter(|row| row.key.revision <= last)),
        }
    };
    Ok(match compare_rows(backend, (first, last), hasher, next_row)? {
        LogComparison::Differs(contradiction) => Some(contradiction),
        _ => None,
    })
}
