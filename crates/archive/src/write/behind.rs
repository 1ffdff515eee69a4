//! What the log of a timeline has behind its last base, and whether the next base may build on it.
//!
//! A base names ranges of the log, and is lost where they hold anything else than it says. So it names only
//! what this host knows to be what the cluster has: what it has fed from its own journal, or can read itself.
//! Of anything else it needs nothing: its records come in packs.

use super::table::{Marks, Row};
use super::{BaseRequest, Contradiction, ContradictionKind};
use crate::archive::{Archive, BaseEntry};
use crate::error::Error;
use crate::format::filter::KeyHash;
use crate::format::{Facts, TimelineId};
use crate::log::{LogRange, LogSource, LogView, Stored, Witness};
use crate::plan::cover::{SegmentEntry, cover_earliest, ranges_of, reach};
use crate::prune;
use crate::read::{BaseRecords, read_base};
use crate::store::StoreFaultKind;
use crate::tail;
use crate::verify::proof::of_fault;
use rekindle_bolt::{ReadAt, Scan};
use rekindle_etcd::restore::Records;
use rekindle_etcd::{Backend, RecordKey, Revision, read_record, schema};
use std::collections::BTreeMap;

/// What the log has there.
pub(super) enum Behind {
    /// Nothing.
    Nothing,
    /// These records.
    Known(LogRange),
    /// Something, of which nobody here can say what.
    Unknown,
}

/// What the log of a timeline has behind a revision, and whether the timeline goes on with a base at revision
/// `to`. It does where the cluster is known to have been `followed` into it. The last answer is whether the base may
/// name that log.
pub(super) fn look(
    request: &BaseRequest<'_>,
    timeline: TimelineId,
    followed: bool,
    (from, to): (Revision, Revision),
) -> Result<(Behind, bool, bool), Error> {
    if request.leaves == Some(timeline) || went_back(request, timeline, to) {
        return Ok((Behind::Nothing, false, true));
    }
    let archive = request.archive;
    let stock = archive.stock(std::iter::once(timeline))?;
    let is_behind = |it: &&SegmentEntry| !it.is_empty() && it.last > from;
    let behind: Vec<_> = stock.log(timeline).iter().filter(is_behind).cloned().collect();
    let Some(end) = behind.iter().map(|segment| segment.last).max() else {
        return Ok((Behind::Nothing, true, true));
    };
    let unknown = (Behind::Unknown, followed, false);
    let Some(first) = from.later(1).filter(|first| *first <= to) else { return Ok(unknown) };
    let Some((behind, stays)) = to_compare(request, behind)? else { return Ok(unknown) };
    let known = known(request, timeline, &behind, (first, end.min(to)))?;
    Ok(match known {
        // What came behind the snapshot came while it was taken, or the cluster went back.
        Some(range) => (Behind::Known(range), followed || end <= to, stays),
        None => unknown,
    })
}

/// Whether a snapshot of what the cluster agrees on is behind what its log had before.
fn went_back(request: &BaseRequest<'_>, timeline: TimelineId, to: Revision) -> bool {
    let of_it = request.logged.iter().filter(|range| range.timeline == timeline);
    request.origin.current && of_it.map(|range| range.last).max() > Some(to)
}

/// What a snapshot says of the log.
pub(super) enum Verdict {
    /// It has the same records, or there are none.
    Same,
    /// The snapshot has compacted the whole range, and none of the remaining records differs.
    Compacted {
        /// A record of the range's last revision remains.
        has_last: bool,
    },
    /// The records cannot be read.
    Unknown,
    /// It has something else.
    Differs(Contradiction),
}

impl Behind {
    /// Holds it against a snapshot. What cannot be read is put down.
    pub(super) fn compare<S: ReadAt>(
        self,
        backend: &Backend<S>,
        unreadable: &mut Vec<Error>,
    ) -> Result<Verdict, Error> {
        let log = match self {
            Self::Known(log) => log,
            Self::Nothing => return Ok(Verdict::Same),
            Self::Unknown => return Ok(Verdict::Unknown),
        };
        compare(backend, log).or_else(|error| match error {
            Error::Journal { .. } => {
                unreadable.push(error);
                Ok(Verdict::Unknown)
            }
            error => Err(error),
        })
    }
}

/// Whether a snapshot has what a base has last, record by record, as far as neither was compacted. True where nothing can be
/// compared: the base may be sealed or damaged, or records may have been erased from it.
pub(super) fn goes_on_from<S: ReadAt>(
    archive: &Archive,
    entry: &BaseEntry,
    backend: &Backend<S>,
) -> Result<bool, Error> {
    if !archive.can_open() || entry.header.facts.erased {
        return Ok(true);
    }
    match has_last_of(archive, entry, backend) {
        Err(error @ Error::Source(_)) => Err(error),
        Err(Error::Store(fault)) if fault.kind != StoreFaultKind::NotFound => Err(fault.into()),
        // Whatever it has lost says nothing of the cluster.
        Err(_) => Ok(true),
        compared => compared,
    }
}

fn has_last_of<S: ReadAt>(
    archive: &Archive,
    entry: &BaseEntry,
    backend: &Backend<S>,
) -> Result<bool, Error> {
    let (facts, own) = (&entry.header.facts, backend.facts()?);
    let base = read_base(archive, entry)?;
    let (Some(part), Some(bucket)) = (base.parts.last(), backend.bucket(schema::KEY)?) else {
        return Ok(true);
    };
    // A part may begin within a revision.
    let floor = facts.compact.max(own.compaction.revision()).max(Some(part.first.revision));
    let Some(first) = floor.and_then(|floor| floor.later(1)) else { return Ok(true) };
    let compared = first..=facts.last.min(own.revision());
    let is_compared =
        |key: &[u8]| RecordKey::parse(key).is_ok_and(|key| compared.contains(&key.revision));
    let mut records = BaseRecords::of_log(archive, entry, vec![part.clone()])?;
    let mut comes_next = |pair: Option<(&[u8], &[u8])>| loop {
        match records.next_record().map_err(of_fault)? {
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

/// Compares a range of the log with a snapshot, which may lack what compaction could take. What is left of that alone does not
/// show that both are of one history.
pub(super) fn compare<S: ReadAt>(backend: &Backend<S>, range: LogRange) -> Result<Verdict, Error> {
    let (revisions, marks) = ((range.first, range.last), Marks::random()?);
    let mut rows = range.rows(marks);
    compare_rows(backend, revisions, marks, || rows.next_row())
}

/// Compares a snapshot with the rows of all records in a range of revisions.
pub(super) fn compare_rows<S: ReadAt>(
    backend: &Backend<S>,
    (first, last): (Revision, Revision),
    marks: Marks,
    mut next_row: impl FnMut() -> Result<Option<Row>, Error>,
) -> Result<Verdict, Error> {
    let compact = backend.facts()?.compaction.revision().unwrap_or_default();
    let Some(bucket) = backend.bucket(schema::KEY)? else { return Ok(Verdict::Unknown) };
    let (start, mut has_last) = (RecordKey::first_of(first).to_bytes(), false);
    // The next row that is the record, or that the snapshot has to have.
    let mut next = |record: Option<RecordKey>| loop {
        match next_row()? {
            Some(row) if row.key.revision <= compact && record.is_none_or(|it| row.key < it) => {}
            row => break Ok::<_, Error>(row),
        }
    };
    let differs = |record, kind| Verdict::Differs(Contradiction { record, kind });
    let mut scan = Scan::starting_at(backend.db(), &bucket, &start);
    'range: while let Some(leaf) = scan.next_leaf().map_err(rekindle_etcd::Error::from)? {
        for pair in leaf.pairs().filter(|pair| pair.key >= start.as_slice()) {
            let Ok((key, kv)) = read_record(pair) else { return Ok(Verdict::Unknown) };
            if key.revision > last {
                break 'range;
            }
            has_last = key.revision == last;
            let own =
                Row { key, number: 0, name: KeyHash::of(kv.key), value: marks.of(pair.value) };
            return Ok(match next(Some(key))? {
                Some(row) if (Row { number: 0, ..row }) == own => continue,
                Some(row) if row.key == key => differs(key, ContradictionKind::Changed),
                Some(row) if row.key < key => differs(row.key, ContradictionKind::Missing),
                _ => differs(key, ContradictionKind::Added),
            });
        }
    }
    Ok(match next(None)? {
        Some(row) => differs(row.key, ContradictionKind::Missing),
        None if compact >= last => Verdict::Compacted { has_last },
        None => Verdict::Same,
    })
}

/// The log without what a prune may take before the base is there; or all of it, and false, where that is needed. None
/// where any of it waits for a prune because it has what was erased, for a base that names it would keep it; or was written
/// anew without that.
fn to_compare(
    request: &BaseRequest<'_>,
    behind: Vec<SegmentEntry>,
) -> Result<Option<(Vec<SegmentEntry>, bool)>, Error> {
    // These were listed before: what was erased since then is marked by now.
    let [erased, going] = match prune::erased_and_going(request.archive, (request.now)()) {
        Err(Error::Json { .. } | Error::TooNew { .. } | Error::Requires { .. }) => return Ok(None),
        marked => marked?,
    };
    if behind.iter().any(|segment| segment.is_redacted() || erased.contains(&segment.name)) {
        return Ok(None);
    }
    let staying = behind.iter().filter(|segment| !going.contains(&segment.name));
    let staying: Vec<_> = staying.cloned().collect();
    Ok(Some(match ranges_of(&staying).eq(ranges_of(&behind)) {
        true => (staying, true),
        false => (behind, false),
    }))
}

/// The log as far as it goes, if this host knows all of it, and nothing lies beyond a gap.
fn known(
    request: &BaseRequest<'_>,
    timeline: TimelineId,
    behind: &[SegmentEntry],
    (first, to): (Revision, Revision),
) -> Result<Option<LogRange>, Error> {
    let end = behind.iter().map(|segment| segment.last).max();
    if reach(behind, first).last().map(|piece| piece.to) != end {
        return Ok(None);
    }
    // Those that are read for the base afterwards.
    let Ok(pieces) = cover_earliest(behind, first, to) else { return Ok(None) };
    let facts = facts_of(request.archive, behind)?;
    let fed = request.log.filter(|log| {
        let is_fed =
            |it: &SegmentEntry| facts.get(&it.name).is_some_and(|facts| is_fed(log, it, facts));
        log.timeline == timeline && behind.iter().all(is_fed)
    });
    let segments = pieces.into_iter().map(|piece| piece.segment);
    let sources = match fed {
        Some(log) => {
            let kept = segments.flat_map(|it| log.pieces(it.first, it.last));
            kept.cloned().map(LogSource::Kept).collect()
        }
        None if request.archive.can_open() => {
            let stored = |segment: &SegmentEntry| {
                let facts = facts.get(&segment.name)?.clone();
                let (archive, segment) = (request.archive.clone(), segment.clone());
                Some(LogSource::Stored(Box::new(Stored { archive, segment, facts })))
            };
            let Some(sources) = segments.map(stored).collect() else { return Ok(None) };
            sources
        }
        None => return Ok(None),
    };
    Ok(Some(LogRange { first, last: to, sources }))
}

/// What the headers of segments say, by their names; none of one that is damaged.
pub(super) fn facts_of(
    archive: &Archive,
    segments: &[SegmentEntry],
) -> Result<BTreeMap<String, Facts>, Error> {
    let mut facts = BTreeMap::new();
    for (segment, header) in segments.iter().zip(tail::headers(archive, segments)) {
        match header {
            Ok(header) => _ = facts.insert(segment.name.clone(), header.facts),
            Err(Error::Store(fault)) => return Err(fault.into()),
            Err(_) => {}
        }
    }
    Ok(facts)
}

/// Whether a segment was made of pieces of a journal. What two hosts have followed, or what one has followed of
/// two histories, did not come to them at the same milliseconds.
pub(super) fn is_fed(log: &LogView, segment: &SegmentEntry, facts: &Facts) -> bool {
    let pieces = log.pieces(segment.first, segment.last);
    let Some(last) = pieces.last() else { return false };
    let records: u64 = pieces.iter().map(|kept| kept.records).sum();
    let witness = Witness { cluster: facts.cluster, member: facts.member, term: facts.term };
    let state = pieces.iter().map(|kept| kept.state).max();
    (records, last.witness, state) == (facts.records, witness, Some(facts.state))
}
