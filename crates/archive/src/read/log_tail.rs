//! Plans point-in-time restores from the tail: the change log after a base backup.

use super::fallback::{EpochScope, find_substitutes};
use super::frame::Frame;
use super::{forks, read_base};
use crate::catalog::index::{IndexedObject, RevisionSpan, is_large, read_segment_metas};
use crate::catalog::inventory::Inventory;
use crate::catalog::object::{self, OpenedRun};
use crate::catalog::{Archive, Listing, marks};
use crate::error::Error;
use crate::format::base::Base;
use crate::format::header::{Header, MAX_HEADER_LEN, Moment};
use crate::format::segment::RevisionTime;
use crate::format::{FormatError, ObjectKind, TimelineId};
use crate::names::{self, Epoch};
use crate::plan::cover::{
    LogRange, SegmentEntry, SegmentSlice, consistent_version, contiguous_ranges, cover, cover_from,
    subtract_ranges, superseded,
};
use crate::plan::entry::BaseEntry;
use crate::plan::log_needs::restorable_revisions;
use crate::plan::retain::is_erasure_pair;
use crate::store::ListedObject;
use rekindle_etcd::restore::KnownLeases;
use rekindle_etcd::schema::{self, is_kubernetes_record};
use rekindle_etcd::{KeyValue, Lease, RecordKey, Revision};
use std::collections::BTreeSet;

/// The revisions that one base backup contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BaseRevisions {
    /// The timeline of the base backup.
    pub timeline: TimelineId,
    /// The oldest revision, if etcd had compacted the earlier ones.
    pub compact: Option<Revision>,
    /// The revision of the base backup.
    pub last: Revision,
}

impl BaseRevisions {
    /// The revisions of a listed base backup.
    pub fn of(base: &BaseEntry) -> Self {
        let facts = &base.header.facts;
        Self { timeline: facts.timeline, compact: facts.compact, last: facts.last }
    }
}

/// The revisions of the change log that a restore applies after a base backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tail {
    /// The timeline that the revisions belong to.
    pub timeline: TimelineId,
    /// The first revision to apply.
    pub from: Revision,
    /// The last revision to apply.
    pub to: Revision,
    /// An upper bound on the number of records. Counts every overlapping segment, or the
    /// overlapping blocks of a large one.
    pub records: u64,
    /// An upper bound on the uncompressed size of the records in bytes, counted like `records`.
    pub bytes: u64,
    /// The time at which the cluster was at the last revision to apply.
    pub at: Moment,
    /// Whether `at` is estimated from surrounding observations rather than observed.
    pub is_estimated: bool,
    /// Whether records were erased from any of the segments.
    pub has_erased: bool,
    /// Leases that may have been granted since the base backup. A restore adds those that live keys
    /// use.
    pub leases: KnownLeases,
    /// The segments to read, each with its range of revisions.
    pub(crate) slices: Vec<TailSlice>,
}

impl Tail {
    /// A range of the change log that is only read, never restored: its size and time are not set.
    pub(crate) fn from_slices(timeline: TimelineId, pieces: Vec<TailSlice>) -> Self {
        Self {
            timeline,
            from: pieces.first().map(|piece| piece.from).unwrap_or_default(),
            to: pieces.last().map(|piece| piece.to).unwrap_or_default(),
            records: 0,
            bytes: 0,
            at: Moment::default(),
            is_estimated: false,
            has_erased: false,
            leases: KnownLeases::new(),
            slices: pieces,
        }
    }
}

impl Archive {
    /// Whether all segments of a tail (the log to apply after a base backup) still exist, and none
    /// was affected by an erasure since the tail was planned.
    pub fn has_tail(&self, tail: &Tail) -> Result<bool, Error> {
        let archive = self.uncached();
        let erased = ErasedObjects::read(&archive)?;
        let inventory = archive.inventory(std::iter::once(tail.timeline))?;
        let living = erased.live_segments(&inventory, tail.timeline);
        let names: BTreeSet<_> = living.iter().map(|segment| &segment.name).collect();
        Ok(tail.slices.iter().all(|piece| names.contains(&piece.name)))
    }
}

/// The range of revisions to read from one segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TailSlice {
    /// The segment's object name. `bytes` is the object's size.
    pub name: String,
    pub bytes: u64,
    /// The first revision to read. `to` is the last one.
    pub from: Revision,
    pub to: Revision,
}

impl From<&SegmentSlice<'_>> for TailSlice {
    fn from(SegmentSlice { segment, from, to }: &SegmentSlice<'_>) -> Self {
        Self { name: segment.name.clone(), bytes: segment.bytes, from: *from, to: *to }
    }
}

/// The contiguous change log after a base backup.
pub struct LogAfterBase<'a> {
    pub(super) archive: &'a Archive,
    pub(super) entry: &'a BaseEntry,
    /// The segments that continue the base backup, in revision order.
    pub(super) segments: Vec<SegmentEntry>,
    /// The readable segments of the timeline, from a condensed listing.
    pub(super) log: Vec<SegmentEntry>,
}

impl Archive {
    /// The contiguous ranges of each timeline's log in order, taken from object names. The
    /// revisions between two ranges are a gap.
    pub fn log_ranges(&self) -> Result<Vec<LogRange>, Error> {
        Ok(ranges_of(&self.live_inventory(&ErasedObjects::listed(self)?, &BTreeSet::new())?))
    }

    /// Like [`Self::log_ranges`], for detecting a rollback before a base backup. It needs no
    /// permission to read the deletion marks.
    pub fn prior_log_ranges(&self) -> Result<Vec<LogRange>, Error> {
        let erased = ErasedObjects::read_to_compare(self)?;
        Ok(ranges_of(&self.live_inventory(&erased, &BTreeSet::new())?))
    }

    /// Like [`Self::log_ranges`], but only the ranges restorable from the listed base backups. After a
    /// prune, some segments are marked for deletion or have no base backup.
    pub(crate) fn restorable_log_ranges(&self, listing: &Listing) -> Result<Vec<LogRange>, Error> {
        let going = match marks::marked_objects(self) {
            Err(
                Error::Json { .. }
                | Error::UnsupportedVersion { .. }
                | Error::UnsupportedFeature { .. },
            ) => BTreeSet::new(),
            marked => marked?,
        };
        let inventory = self.live_inventory(&ErasedObjects::listed(self)?, &going)?;
        let bases: Vec<_> = listing.bases.iter().map(BaseRevisions::of).collect();
        Ok(restorable_ranges_of(&inventory, &bases))
    }

    /// A condensed listing of the packs and segments, except erased ones and those in `going`.
    fn live_inventory(
        &self,
        erased: &ErasedObjects,
        going: &BTreeSet<String>,
    ) -> Result<Inventory, Error> {
        let listed = self.list_condensed(names::TIMELINES, None)?.into_iter();
        Ok(Inventory::from_listing(
            listed.filter(|it| !going.contains(&it.name) && !erased.contains(&it.name)),
        ))
    }

    /// The latest time at which the range's last revision is known to have been current, if a
    /// segment records it.
    pub(crate) fn log_end_time(&self, range: &LogRange) -> Result<Option<Moment>, Error> {
        let erased = ErasedObjects::listed(self)?;
        let inventory = self.condensed_log([range.timeline])?;
        Ok(last_current_time(self, &erased.live_segments(&inventory, range.timeline), range.last))
    }

    /// Lists the change log after a base backup.
    pub fn log_after<'a>(&'a self, entry: &'a BaseEntry) -> Result<LogAfterBase<'a>, Error> {
        Ok(LogAfterBase::new(self, entry, self.readable_log(entry.timeline())?))
    }

    /// Lists the segments of a timeline that are not erased and can be read together consistently.
    pub(crate) fn readable_log(&self, timeline: TimelineId) -> Result<Vec<SegmentEntry>, Error> {
        let erased = ErasedObjects::listed(self)?;
        Ok(erased.readable_segments(&self.condensed_log([timeline])?, timeline))
    }
}

/// The contiguous ranges of each timeline's log, in order.
pub(super) fn ranges_of(inventory: &Inventory) -> Vec<LogRange> {
    let of_timeline = |timeline| {
        let log = contiguous_ranges(inventory.log(timeline));
        log.map(move |(first, last)| LogRange { timeline, first, last })
    };
    inventory.timelines().flat_map(of_timeline).collect()
}

/// The parts of [`ranges_of`] that one of `bases` leads to.
pub(super) fn restorable_ranges_of(
    inventory: &Inventory,
    bases: &[BaseRevisions],
) -> Vec<LogRange> {
    let mut ranges = Vec::new();
    for timeline in inventory.timelines() {
        let own = bases.iter().filter(|base| base.timeline == timeline);
        let own: Vec<_> = own.map(|base| (base.compact, base.last)).collect();
        let log: Vec<_> = contiguous_ranges(inventory.log(timeline)).collect();
        let lost = subtract_ranges(&log, &restorable_revisions(inventory.log(timeline), &own));
        let left = subtract_ranges(&log, &lost).into_iter();
        ranges.extend(left.map(|(first, last)| LogRange { timeline, first, last }));
    }
    ranges
}

/// The objects that contain erased records and await deletion. They must never be restored.
pub(crate) struct ErasedObjects(marks::ErasedNames);

impl ErasedObjects {
    /// Reads the deletion marks. Call this before listing the log: replacements are written before
    /// their mark, so the listing then includes the replacement of every segment marked for
    /// deletion.
    ///
    /// If a mark is invalid, every segment counts as erased. Base backups remain restorable.
    pub(crate) fn read(archive: &Archive) -> Result<Self, Error> {
        marks::erased_names(archive).map(Self)
    }

    /// Like [`Self::read`], before a condensed listing. Both may come from a cached listing.
    pub(crate) fn listed(archive: &Archive) -> Result<Self, Error> {
        archive.listed_erasures().map(Self)
    }

    /// Like [`Self::read`], for a host that continues the log. If it may not read the marks, every
    /// segment counts as erased, so that it relies on none.
    pub(crate) fn read_to_continue(archive: &Archive) -> Result<Self, Error> {
        Ok(marks::unless_denied(Self::read(archive))?.unwrap_or(Self(None)))
    }

    /// Like [`Self::read`], for a host that only compares or reports the log. If it may not
    /// read the marks, no segment counts as erased, so that it still detects a rollback.
    pub(crate) fn read_to_compare(archive: &Archive) -> Result<Self, Error> {
        Ok(marks::unless_denied(Self::read(archive))?.unwrap_or(Self(Some(BTreeSet::new()))))
    }

    /// Whether the named object is in this set of erased objects, which must not be restored. True
    /// for every name if a deletion mark is invalid.
    pub(crate) fn contains(&self, name: &str) -> bool {
        self.0.as_ref().is_none_or(|erased| erased.contains(name))
    }

    /// The segments of a timeline that are not erased.
    pub(crate) fn live_segments(
        &self,
        inventory: &Inventory,
        timeline: TimelineId,
    ) -> Vec<SegmentEntry> {
        inventory
            .log(timeline)
            .iter()
            .filter(|segment| !self.contains(&segment.name))
            .cloned()
            .collect()
    }

    /// The segments of a timeline that are not erased and can be read together consistently.
    pub(crate) fn readable_segments(
        &self,
        inventory: &Inventory,
        timeline: TimelineId,
    ) -> Vec<SegmentEntry> {
        consistent_version(self.live_segments(inventory, timeline))
    }
}

/// Reads the header of each segment.
pub(crate) fn headers(archive: &Archive, segments: &[SegmentEntry]) -> Vec<Result<Header, Error>> {
    let store = archive.store();
    let listed = |it: &SegmentEntry| ListedObject { name: it.name.clone(), bytes: it.bytes };
    let starts = store.read_starts(segments.iter().map(listed).collect(), MAX_HEADER_LEN as u64);
    let parse = |(segment, start): (&SegmentEntry, Result<bytes::Bytes, _>)| {
        object::parse(archive, &store.full_name(&segment.name), ObjectKind::Segment, &start?)
    };
    segments.iter().zip(starts).map(parse).collect()
}

/// The latest time at which revision `last` was still current, according to the segments that end
/// with it.
pub(crate) fn last_current_time(
    archive: &Archive,
    log: &[SegmentEntry],
    last: Revision,
) -> Option<Moment> {
    let telling: Vec<_> = log.iter().filter(|it| it.last == last).cloned().collect();
    let headers = headers(archive, &telling).into_iter().filter_map(Result::ok);
    headers.map(|header| header.facts.state_at).max()
}

impl<'a> LogAfterBase<'a> {
    pub(crate) fn new(archive: &'a Archive, entry: &'a BaseEntry, log: Vec<SegmentEntry>) -> Self {
        let next = entry.header.facts.last.later(1);
        let reached = next.map(|next| cover_from(&log, next)).unwrap_or_default();
        let segments = reached.into_iter().map(|piece| piece.segment.clone()).collect();
        Self { archive, entry, segments, log }
    }

    /// Runs `ask`, and retries without each segment found corrupt as long as other segments can
    /// substitute for it.
    pub(crate) fn with_substitutes<T>(
        &self,
        ask: impl Fn(&Self) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let (mut spared, mut corrupt) = (None::<Self>, BTreeSet::new());
        loop {
            let this = spared.as_ref().unwrap_or(self);
            match ask(this) {
                Err(error) if error.is_corrupt_or_missing() => {
                    match this.without_corrupt(&error, &mut corrupt) {
                        Some(less) => spared = Some(less),
                        None => return Err(error),
                    }
                }
                done => return done,
            }
        }
    }

    /// A copy of this log without the segment that caused `error`, if other segments cover its
    /// revisions after the base backup. `corrupt` collects the segments that were left out.
    fn without_corrupt(&self, error: &Error, corrupt: &mut BTreeSet<String>) -> Option<Self> {
        let object = error.object()?;
        let is_it = |it: &&SegmentEntry| self.archive.store().full_name(&it.name) == object;
        let damaged = self.log.iter().find(is_it)?;
        let next = self.entry.header.facts.last.later(1)?;
        let mut log = self.log.clone();
        // A condensed listing may lack the inputs of a merged segment.
        log.extend(self.unlisted_inputs(damaged).ok()?);
        log.retain(|it| it.name != damaged.name && !corrupt.contains(&it.name));
        corrupt.insert(damaged.name.clone());
        find_substitutes(
            &log,
            &damaged.name,
            (damaged.first.max(next), damaged.last),
            EpochScope::SameEpoch,
        )?;
        Some(Self::new(self.archive, self.entry, log))
    }

    /// The unmerged segments within `merged` that this log does not have.
    fn unlisted_inputs(&self, merged: &SegmentEntry) -> Result<Vec<SegmentEntry>, Error> {
        let archive = self.archive.uncached();
        let (erased, timeline) = (ErasedObjects::read(&archive)?, self.entry.timeline());
        let inventory = archive.inventory(std::iter::once(timeline))?;
        let known: BTreeSet<_> = self.log.iter().map(|it| &it.name).collect();
        let mut log = erased.readable_segments(&inventory, timeline);
        log.retain(|it| {
            let is_within = it.first >= merged.first && it.last <= merged.last;
            is_within && (it.level, it.epoch) == (0, merged.epoch) && !known.contains(&it.name)
        });
        Ok(log)
    }

    /// The last revision restorable from this base backup. The backup's own revision if no log
    /// follows.
    pub fn last(&self) -> Revision {
        self.segments.last().map_or(self.entry.header.facts.last, |segment| segment.last)
    }

    /// The highest revision in any segment, including heartbeats and segments after a gap.
    pub(crate) fn highest_revision(&self) -> Option<Revision> {
        self.log.iter().map(|segment| segment.last).max()
    }

    /// The names of the segments needed to restore revision `to`.
    pub fn segment_names(&self, to: Revision) -> impl Iterator<Item = &str> {
        let needed = self.segments.iter().take_while(move |segment| segment.first <= to);
        needed.map(|segment| segment.name.as_str())
    }

    /// The last restorable revision and its time. `None` if no log follows the base backup.
    ///
    /// # Errors
    /// Fails if a segment cannot be read.
    pub fn newest(&self) -> Result<Option<RevisionTime>, Error> {
        Ok(self.last_header()?.as_ref().map(end_of))
    }

    /// The header of the last segment with records, if there is one.
    pub(crate) fn last_header(&self) -> Result<Option<Header>, Error> {
        self.with_substitutes(|this| {
            let last = this.segments.last().map(std::slice::from_ref).unwrap_or_default();
            Ok(this.headers(last)?.pop())
        })
    }

    /// The last revision before the segment with this full object name. `None` if the change log
    /// after the base backup does not need that object.
    pub fn last_before_segment(&self, object: &str) -> Option<Revision> {
        let store = self.archive.store();
        let named =
            self.segments.iter().find(|segment| store.full_name(&segment.name) == object)?;
        let before = Revision::new(named.first.get().checked_sub(1)?);
        before.max(Some(self.entry.header.facts.last))
    }

    /// Returns the latest time at which [`Self::last`] is known to have been current, and the first
    /// logged revision after a gap, if any.
    pub fn end_time_and_gap(&self) -> Result<(Option<Moment>, Option<Revision>), Error> {
        let last = self.last();
        let until = last_current_time(self.archive, &self.log, last);
        let after = self.log.iter().filter(|it| !it.is_empty() && it.first > last);
        Ok((until, after.map(|segment| segment.first).min()))
    }

    /// Whether the log ends with at least `flushes` captured segments from after `since`, and no
    /// heartbeat shows that the writes then paused.
    pub fn ends_with_writes(&self, flushes: usize, since: Moment) -> bool {
        let is_flush = |segment: &&SegmentEntry| segment.level == 0 && segment.epoch != Epoch::NONE;
        let mut newest: Vec<_> = self.log.iter().filter(is_flush).collect();
        newest.sort_by_key(|segment| std::cmp::Reverse(segment.first));
        let Some([last, .., first]) = newest.get(..flushes) else { return false };
        let header = || headers(self.archive, std::slice::from_ref(*first)).pop();
        last.last == self.last()
            && !last.is_empty()
            && header().and_then(Result::ok).is_some_and(|header| header.facts.state_at > since)
    }

    /// Plans a restore to revision `to`. Returns the base backup with an updated frame (its
    /// metadata buckets), and the log to apply after it.
    ///
    /// # Errors
    /// [`Error::LogMissing`]; [`Error::Forked`]. Also fails if a segment cannot be read.
    pub fn plan_restore(&self, base: Base, to: Revision) -> Result<(Base, Tail), Error> {
        self.with_substitutes(|this| this.plan(base.clone(), to))
    }

    fn plan(&self, base: Base, to: Revision) -> Result<(Base, Tail), Error> {
        let facts = &self.entry.header.facts;
        let name = self.archive.store().full_name(&self.entry.name);
        let missing = |missing| Error::LogMissing { base: name.clone(), missing };
        let from = facts.last.later(1).filter(|from| *from <= to).ok_or_else(|| missing(to))?;
        let pieces = cover(&self.segments, from, to).map_err(missing)?;
        self.check_epochs_agree(from, to)?;
        if base.erased == 0 && pieces.iter().any(|piece| piece.segment.is_redacted()) {
            self.check_not_replaced()?;
        }
        let needed: Vec<_> = pieces.iter().map(|piece| piece.segment.clone()).collect();
        let headers = self.headers(&needed)?;
        let (records, bytes) = self.estimate_size(&pieces, &headers)?;
        let Some(last) = pieces.last() else { return Err(missing(to)) };
        let opened = self.open(last.segment)?;
        let clip = opened.slices((last.from, to)).pop().unwrap_or((to, to));
        let end =
            RevisionEnd::find(&opened.slice(clip)?, clip).map_err(|error| opened.corrupt(error))?;
        let at = opened.segment_meta()?.times.time_of(to).unwrap_or(RevisionTime {
            revision: to,
            at: opened.header.facts.state_at,
            is_estimated: true,
        });
        let (mut frame, page_size) = Frame::parse(&base.frame)?;
        let leases = self.later_leases(&needed, &headers, to)?;
        frame.set_last_record(&end.key.to_bytes(), &end.value);
        let kubernetes = base.is_kubernetes || end.is_kubernetes;
        let frame = frame.to_file(page_size)?;
        let tail = Tail {
            timeline: facts.timeline,
            from,
            to,
            records,
            bytes,
            at: at.at,
            is_estimated: at.is_estimated,
            has_erased: headers.iter().any(|header| header.facts.has_erased),
            leases,
            slices: pieces.iter().map(TailSlice::from).collect(),
        };
        Ok((Base { frame, is_kubernetes: kubernetes, ..base }, tail))
    }

    /// Upper bounds on the records and bytes of the segment slices. A restore requires this much
    /// free space, so a small slice of a large segment is measured by its blocks.
    fn estimate_size(
        &self,
        pieces: &[SegmentSlice<'_>],
        headers: &[Header],
    ) -> Result<(u64, u64), Error> {
        let mut sizes = Vec::new();
        for (&SegmentSlice { segment, from, to }, header) in pieces.iter().zip(headers) {
            if is_large(segment.bytes) && (from, to) != (segment.first, segment.last) {
                let (_, part) = self.open(segment)?.run.select_blocks((from, to));
                sizes.extend(
                    part.blocks().map(|(_, block)| (block.records, block.raw_bytes as u64)),
                );
            } else {
                sizes.push((header.facts.records, header.facts.logical_bytes));
            }
        }
        let add = |sum: (u64, u64), (records, bytes)| {
            (sum.0.saturating_add(records), sum.1.saturating_add(bytes))
        };
        Ok(sizes.into_iter().fold((0, 0), add))
    }

    /// Checks that no erasure has replaced this base backup. Combining the original with the erased
    /// log would produce a state that the cluster never had.
    fn check_not_replaced(&self) -> Result<(), Error> {
        let facts = &self.entry.header.facts;
        let listing = self.archive.list()?;
        let by = listing.bases.iter().find(|other| {
            let theirs = &other.header.facts;
            let is_same = (theirs.state_at, theirs.ended_at, theirs.last)
                == (facts.state_at, facts.ended_at, facts.last);
            is_same && theirs.has_erased && is_erasure_pair(theirs, facts)
        });
        let name = |name: &str| self.archive.store().full_name(name);
        match by {
            Some(by) => Err(Error::Replaced { base: name(&self.entry.name), by: name(&by.name) }),
            None => Ok(()),
        }
    }

    /// Checks that all writers of these revisions wrote the same records.
    fn check_epochs_agree(&self, from: Revision, to: Revision) -> Result<(), Error> {
        let has_any = |it: &&SegmentEntry| !it.is_empty() && it.first <= to && it.last >= from;
        let epochs = self.log.iter().filter(has_any).map(|segment| segment.epoch);
        if epochs.collect::<BTreeSet<_>>().len() < 2 {
            return Ok(());
        }
        // A merged segment represents its inputs, which have the same epoch.
        let merged: BTreeSet<_> = superseded(&self.log).into_iter().map(|it| &it.0.name).collect();
        let all = self.log.iter().filter(has_any).filter(|it| !merged.contains(&it.name));
        let forks = forks::find(self.archive, all.collect(), || Ok(()))?;
        let first = forks.into_iter().filter(|fork| fork.revision <= to);
        match first.min_by_key(|fork| fork.revision) {
            Some(fork) => Err(fork.into_error(self.archive)),
            None => Ok(()),
        }
    }

    /// The leases that `capture` saw attached to keys in these segments, and those of the first base
    /// backup at or after revision `to`.
    fn later_leases(
        &self,
        segments: &[SegmentEntry],
        headers: &[Header],
        to: Revision,
    ) -> Result<KnownLeases, Error> {
        let mut leases = KnownLeases::new();
        if let Some(later) = self.next_base(to)? {
            leases.extend(Frame::parse(&later.frame)?.0.pairs(schema::LEASE).iter().cloned());
        }
        let having = segments.iter().zip(headers).filter(|(_, it)| it.facts.keys > 0);
        let having = having.map(|(it, _)| ListedObject { name: it.name.clone(), bytes: it.bytes });
        for meta in read_segment_metas(self.archive, having.collect()) {
            for granted in &meta?.leases {
                let ttl_s = i64::try_from(granted.ttl_s).unwrap_or(i64::MAX);
                let lease = Lease { id: granted.id, ttl_s };
                leases.insert(lease.key().to_vec(), lease.to_bytes());
            }
        }
        Ok(leases)
    }

    /// The first base backup at or after revision `to`. `None` if there is none or it is corrupt.
    fn next_base(&self, to: Revision) -> Result<Option<Base>, Error> {
        let timeline = self.entry.header.facts.timeline;
        let mut later = self.archive.listed_bases(&names::bases(timeline))?;
        later.retain(|base| names::parse_base(&base.name) >= Some(to));
        let later = self.archive.read_base_headers(later)?.bases.into_iter();
        let first = later.min_by_key(|base| (base.header.facts.last, base.header.facts.index));
        match first.map(|entry| read_base(self.archive, &entry)).transpose() {
            Err(Error::Store(error)) => Err(error.into()),
            read => Ok(read.ok().flatten()),
        }
    }

    fn headers(&self, segments: &[SegmentEntry]) -> Result<Vec<Header>, Error> {
        headers(self.archive, segments).into_iter().collect()
    }

    /// The segments that continue the base backup, in order. Consecutive segments may overlap.
    pub(crate) fn segments(&self) -> &[SegmentEntry] {
        &self.segments
    }

    pub(crate) fn open(&self, segment: &SegmentEntry) -> Result<IndexedObject, Error> {
        IndexedObject::open(self.archive, &segment.name, segment.bytes)
    }
}

/// A segment's last revision, with a time at or after its write.
pub(super) fn end_of(segment: &Header) -> RevisionTime {
    RevisionTime { revision: segment.facts.last, at: segment.facts.state_at, is_estimated: false }
}

/// The last record of a revision, and whether Kubernetes keys were seen before it.
struct RevisionEnd {
    key: RecordKey,
    value: Vec<u8>,
    is_kubernetes: bool,
}

impl RevisionEnd {
    fn find(opened: &OpenedRun, (from, to): RevisionSpan) -> Result<Self, FormatError> {
        let (mut last, mut kubernetes) = (None, false);
        let mut records = opened.records_within(from, to);
        while let Some(key) = records.advance()? {
            let value = records.value();
            let kv = KeyValue::parse(value)
                .map_err(|_| FormatError::Invalid { what: "a key version" })?;
            kubernetes |= is_kubernetes_record(&kv);
            if key.revision == to {
                last = Some((key, value.to_vec()));
            }
        }
        // A valid segment contains every revision in its range.
        let (key, value) = last.ok_or(FormatError::Invalid { what: "a segment" })?;
        Ok(Self { key, value, is_kubernetes: kubernetes })
    }
}
