//! Decides whether a new base backup may refer to the change log after the timeline's last base
//! backup.
//!
//! A base backup is unrestorable if a log range that it refers to differs from its digest. It
//! therefore refers only to ranges that this host can compare with the snapshot: those written from
//! its own journal, or those it can decrypt. All other records are written as packs.

use super::BaseRequest;
use crate::catalog::{Archive, marks};
use crate::conflict::{FinalKeys, Junction, window_start};
use crate::error::{Contradiction, ContradictionKind, Error};
use crate::format::filter::KeyHash;
use crate::format::{ObjectFacts, TimelineId};
use crate::log::digest_row::{DigestRow, ValueHasher};
use crate::log::{JournalView, LogSource, ReadableLogRange, SourceMember, StoredSegment};
use crate::plan::cover::{SegmentEntry, contiguous_ranges, cover_earliest, cover_from};
use crate::plan::entry::BaseEntry;
use crate::read::{BaseRecords, from_records_error, log_tail, read_base};
use crate::store::StoreErrorKind;
use rekindle_bolt::{ReadAt, Scan};
use rekindle_etcd::restore::Records;
use rekindle_etcd::{Backend, RecordKey, Revision, read_record, schema};
use std::collections::BTreeMap;

/// The state of the change log after the last base backup.
pub(super) enum TailState {
    /// The log has no records after the base backup.
    Empty,
    /// The log has this range after the base backup, and this host can read it.
    Readable(ReadableLogRange),
    /// The log has records that this host cannot read or rely on.
    Unusable,
}

/// Inspects the log after revision `from` for a snapshot at revision `to`. Returns the log's state,
/// whether the snapshot continues the timeline, and whether the new base backup may refer to the
/// log. `followed` means that the cluster is already known to continue the timeline.
pub(super) fn inspect_tail(
    request: &BaseRequest<'_>,
    timeline: TimelineId,
    followed: bool,
    (from, to): (Revision, Revision),
) -> Result<(TailState, bool, bool), Error> {
    if has_left(request, timeline, to) {
        return Ok((TailState::Empty, false, true));
    }
    let archive = request.archive;
    let inventory = archive.inventory(std::iter::once(timeline))?;
    let is_after = |it: &&SegmentEntry| !it.is_empty() && it.last > from;
    let tail: Vec<_> = inventory.log(timeline).iter().filter(is_after).cloned().collect();
    let Some(end) = tail.iter().map(|segment| segment.last).max() else {
        return Ok((TailState::Empty, true, true));
    };
    let unknown = (TailState::Unusable, followed, false);
    let Some(first) = from.later(1).filter(|first| *first <= to) else { return Ok(unknown) };
    let Some((tail, stays)) = select_segments(request, tail)? else { return Ok(unknown) };
    let known = readable_range(request, timeline, &tail, (first, end.min(to)))?;
    Ok(match known {
        // Revisions after the snapshot were either written while it was taken, or the cluster was
        // rolled back.
        Some(range) => (TailState::Readable(range), followed || end <= to, stays),
        None => unknown,
    })
}

/// Whether a cluster at revision `to` is known to have left a timeline.
pub(super) fn has_left(request: &BaseRequest<'_>, timeline: TimelineId, to: Revision) -> bool {
    request.abandoned == Some(timeline) || is_rolled_back(request, timeline, to)
}

/// Whether the cluster was rolled back: the snapshot is up to date, but its revision `to` is lower
/// than the end that the log had before the snapshot was requested.
fn is_rolled_back(request: &BaseRequest<'_>, timeline: TimelineId, to: Revision) -> bool {
    let matching = request.prior_log.iter().filter(|range| range.timeline == timeline);
    request.origin.is_linearizable && matching.map(|range| range.last).max() > Some(to)
}

/// The result of comparing the log with a snapshot.
pub(super) enum LogComparison {
    /// The log's and the snapshot's records are equal, or there are none.
    Same,
    /// The snapshot has compacted the whole range, and none of the remaining records differs.
    Compacted {
        /// Whether the snapshot still has a record of the log range's last revision.
        has_last: bool,
    },
    /// The log's records cannot be read.
    Unreadable,
    /// The log and the snapshot differ.
    Differs(Contradiction),
}

impl TailState {
    /// Compares the log with a snapshot. Errors from reading the log are appended to `unreadable`.
    pub(super) fn compare<S: ReadAt>(
        self,
        backend: &Backend<S>,
        unreadable: &mut Vec<Error>,
    ) -> Result<LogComparison, Error> {
        let log = match self {
            Self::Readable(log) => log,
            Self::Empty => return Ok(LogComparison::Same),
            Self::Unusable => return Ok(LogComparison::Unreadable),
        };
        compare(backend, log).or_else(|error| match error {
            Error::Journal { .. } => {
                unreadable.push(error);
                Ok(LogComparison::Unreadable)
            }
            error => Err(error),
        })
    }
}

/// Whether a snapshot has the same records as the last part (pack or log range) of a base backup,
/// in the revisions that neither has compacted. Also true if no comparison is possible, because the
/// backup is undecryptable, corrupt, in cold storage or has erased records.
pub(super) fn continues_base<S: ReadAt>(
    archive: &Archive,
    entry: &BaseEntry,
    backend: &Backend<S>,
) -> Result<bool, Error> {
    if !archive.can_decrypt() || entry.header.facts.has_erased {
        return Ok(true);
    }
    match matches_last_part(archive, entry, backend) {
        Err(error @ Error::InvalidSnapshot(_)) => Err(error),
        Err(Error::Store(fault)) if fault.kind != StoreErrorKind::NotFound && !fault.is_cold() => {
            Err(fault.into())
        }
        // Corruption in the base backup says nothing about the cluster.
        Err(_) => Ok(true),
        compared => compared,
    }
}

fn matches_last_part<S: ReadAt>(
    archive: &Archive,
    entry: &BaseEntry,
    backend: &Backend<S>,
) -> Result<bool, Error> {
    let (facts, own) = (&entry.header.facts, backend.facts()?);
    let base = read_base(archive, entry)?;
    let (Some(part), Some(bucket)) = (base.parts.last(), backend.bucket(schema::KEY)?) else {
        return Ok(true);
    };
    // A part may start in the middle of a revision.
    let floor = facts.compact.max(own.compaction.revision()).max(Some(part.first.revision));
    let Some(first) = floor.and_then(|floor| floor.later(1)) else { return Ok(true) };
    let compared = first..=facts.last.min(own.revision());
    let is_compared =
        |key: &[u8]| RecordKey::parse(key).is_ok_and(|key| compared.contains(&key.revision));
    let mut records = BaseRecords::from_log_parts(archive, entry, vec![part.clone()])?;
    let mut comes_next = |pair: Option<(&[u8], &[u8])>| loop {
        match records.next_record().map_err(from_records_error)? {
            Some(record) if !is_compared(record.key) => {}
            next => break Ok::<_, Error>(next.map(|it| (it.key, it.value)) == pair),
        }
    };
    let start = RecordKey::first_of(first).to_bytes();
    let mut scan = Scan::starting_at(backend.db(), &bucket, &start);
    while let Some(leaf) = scan.next_leaf().map_err(rekindle_etcd::Error::from)? {
        for pair in leaf.pairs().filter(|pair| is_compared(pair.key)) {
            if !comes_next(Some((pair.key, pair.value)))? {
                return Ok(false);
            }
        }
    }
    comes_next(None)
}

/// Compares a range of the log with a snapshot, which may lack compacted records. If the whole
/// range was compacted, the remaining records alone do not prove a common history.
pub(super) fn compare<S: ReadAt>(
    backend: &Backend<S>,
    range: ReadableLogRange,
) -> Result<LogComparison, Error> {
    if let Some(contradiction) = compare_surviving_keys(backend, &range)? {
        return Ok(LogComparison::Differs(contradiction));
    }
    let (revisions, hasher) = ((range.first, range.last), ValueHasher::random()?);
    let mut rows = range.into_rows(hasher);
    compare_rows(backend, revisions, hasher, || rows.next_row())
}

/// Checks that the keys of a snapshot can descend from the log's last changes, if etcd has compacted
/// the revisions after the log. An unreadable log contradicts nothing.
pub(super) fn compare_surviving_keys<S: ReadAt>(
    backend: &Backend<S>,
    range: &ReadableLogRange,
) -> Result<Option<Contradiction>, Error> {
    if backend.facts()?.compaction.revision() <= Some(range.last) {
        return Ok(None);
    }
    let first = range.first.max(window_start(range.last));
    let mut keys = FinalKeys::new(Revision::new(first.get() - 1).unwrap_or(first), range.last);
    if range.for_each(first, |record, kv| keys.add(record, kv)).is_err() {
        return Ok(None);
    }
    backend.for_each_record(&[], |record, kv| {
        keys.check(record, &kv);
        Ok::<_, Error>(())
    })?;
    let record = RecordKey::first_of(range.last);
    let contradiction = Contradiction { record, kind: ContradictionKind::Changed };
    Ok((keys.verdict() == Junction::Differs).then_some(contradiction))
}

/// Compares a snapshot with the digest rows of all records in a range of revisions.
pub(super) fn compare_rows<S: ReadAt>(
    backend: &Backend<S>,
    (first, last): (Revision, Revision),
    hasher: ValueHasher,
    mut next_row: impl FnMut() -> Result<Option<DigestRow>, Error>,
) -> Result<LogComparison, Error> {
    let compact = backend.facts()?.compaction.revision().unwrap_or_default();
    let Some(bucket) = backend.bucket(schema::KEY)? else { return Ok(LogComparison::Unreadable) };
    let (start, mut has_last) = (RecordKey::first_of(first).to_bytes(), false);
    // Returns the next row that matches the record or that compaction cannot have removed.
    let mut next = |record: Option<RecordKey>| loop {
        match next_row()? {
            Some(row) if row.key.revision <= compact && record.is_none_or(|it| row.key < it) => {}
            row => break Ok::<_, Error>(row),
        }
    };
    let differs = |record, kind| LogComparison::Differs(Contradiction { record, kind });
    let mut scan = Scan::starting_at(backend.db(), &bucket, &start);
    'range: while let Some(leaf) = scan.next_leaf().map_err(rekindle_etcd::Error::from)? {
        for pair in leaf.pairs().filter(|pair| pair.key >= start.as_slice()) {
            let Ok((key, kv)) = read_record(pair) else { return Ok(LogComparison::Unreadable) };
            if key.revision > last {
                break 'range;
            }
            has_last = key.revision == last;
            let own = DigestRow {
                key,
                index: 0,
                key_hash: KeyHash::of(kv.key),
                value_hash: hasher.hash(pair.value),
            };
            return Ok(match next(Some(key))? {
                Some(row) if (DigestRow { index: 0, ..row }) == own => continue,
                Some(row) if row.key == key => differs(key, ContradictionKind::Changed),
                Some(row) if row.key < key => differs(row.key, ContradictionKind::Missing),
                _ => differs(key, ContradictionKind::Added),
            });
        }
    }
    Ok(match next(None)? {
        Some(row) => differs(row.key, ContradictionKind::Missing),
        None if compact >= last => LogComparison::Compacted { has_last },
        None => LogComparison::Same,
    })
}

/// Selects the segments to compare with the snapshot, and returns whether the base backup may refer
/// to them. Segments that a prune may soon delete are dropped; if that leaves a gap, all are
/// returned with false. Returns `None` if an erasure rewrote any of them or marked any for
/// deletion, because a backup that refers to them would keep erased data.
fn select_segments(
    request: &BaseRequest<'_>,
    tail: Vec<SegmentEntry>,
) -> Result<Option<(Vec<SegmentEntry>, bool)>, Error> {
    // The segments were listed first, so any erasure since then has a mark by now.
    let marked = marks::erased_and_soon_deleted(request.archive, (request.now)());
    let marked = match marks::unless_denied(marked) {
        Err(
            Error::Json { .. }
            | Error::UnsupportedVersion { .. }
            | Error::UnsupportedFeature { .. },
        ) => None,
        marked => marked?,
    };
    let Some([erased, going]) = marked else { return Ok(None) };
    if tail.iter().any(|segment| segment.is_redacted() || erased.contains(&segment.name)) {
        return Ok(None);
    }
    let staying = tail.iter().filter(|segment| !going.contains(&segment.name));
    let staying: Vec<_> = staying.cloned().collect();
    Ok(Some(match contiguous_ranges(&staying).eq(contiguous_ranges(&tail)) {
        true => (staying, true),
        false => (tail, false),
    }))
}

/// The log from `first` to `to`, if it has no gap and this host can read all of it.
fn readable_range(
    request: &BaseRequest<'_>,
    timeline: TimelineId,
    tail: &[SegmentEntry],
    (first, to): (Revision, Revision),
) -> Result<Option<ReadableLogRange>, Error> {
    let end = tail.iter().map(|segment| segment.last).max();
    if cover_from(tail, first).last().map(|piece| piece.to) != end {
        return Ok(None);
    }
    // Use the same segments that a restore of the base backup will read.
    let Ok(pieces) = cover_earliest(tail, first, to) else { return Ok(None) };
    let facts = read_facts(request.archive, tail)?;
    let fed = request.journal.filter(|log| {
        let is_fed = |it: &SegmentEntry| {
            facts.get(&it.name).is_some_and(|facts| is_from_journal(log, it, facts))
        };
        log.timeline == timeline && tail.iter().all(is_fed)
    });
    let segments = pieces.into_iter().map(|piece| piece.segment);
    let sources = match fed {
        Some(log) => {
            let kept = segments.flat_map(|it| log.exact_entries(it.first, it.last));
            kept.cloned().map(LogSource::Journal).collect()
        }
        None if request.archive.can_decrypt() => {
            let stored = |segment: &SegmentEntry| {
                let facts = facts.get(&segment.name)?.clone();
                let (archive, segment) = (request.archive.clone(), segment.clone());
                Some(LogSource::Archived(Box::new(StoredSegment { archive, segment, facts })))
            };
            let Some(sources) = segments.map(stored).collect() else { return Ok(None) };
            sources
        }
        None => return Ok(None),
    };
    Ok(Some(ReadableLogRange { first, last: to, sources }))
}

/// Reads the header fields of segments, by name. Corrupt and cold segments are omitted.
pub(super) fn read_facts(
    archive: &Archive,
    segments: &[SegmentEntry],
) -> Result<BTreeMap<String, ObjectFacts>, Error> {
    let mut facts = BTreeMap::new();
    for (segment, header) in segments.iter().zip(log_tail::headers(archive, segments)) {
        match header {
            _ if archive.store().is_cold(&segment.name) => {}
            Ok(header) => _ = facts.insert(segment.name.clone(), header.facts),
            Err(Error::Store(error)) if !error.is_cold() => return Err(error.into()),
            Err(_) => {}
        }
    }
    Ok(facts)
}

/// Whether a segment was written from this journal's entries. Captures on two hosts, or of two
/// histories, never have the same timestamps to the millisecond.
pub(super) fn is_from_journal(
    log: &JournalView,
    segment: &SegmentEntry,
    facts: &ObjectFacts,
) -> bool {
    let pieces = log.exact_entries(segment.first, segment.last);
    let Some(last) = pieces.last() else { return false };
    let records: u64 = pieces.iter().map(|kept| kept.records).sum();
    let witness = SourceMember { cluster: facts.cluster, member: facts.member, term: facts.term };
    let state = pieces.iter().map(|kept| kept.state_at).max();
    (records, last.source, state) == (facts.records, witness, Some(facts.state_at))
}
