//! Collects captured revisions into batches that each become one segment.

use crate::error::Error;
use crate::format::block::{self, BlockSettings};
use crate::format::header::Moment;
use crate::format::segment::{self, AuthState, Compaction, LeaseGrant, RevisionTimes, SegmentMeta};
use crate::format::{FormatError, run};
use rekindle_etcd::{ClusterId, KeyValue, MemberId, RaftTerm, RecordKey, Revision};
use std::collections::BTreeSet;
use std::io::{self, Write};

/// Revisions received within this many milliseconds share one timestamp. Merged segments use the
/// larger `MERGED_MARK_INTERVAL_MS`.
const MARK_INTERVAL_MS: i64 = 10;
const MERGED_MARK_INTERVAL_MS: i64 = 100;
/// A backward clock step of at most this many milliseconds is treated as a correction and ignored.
const MAX_CLOCK_CORRECTION_MS: i64 = 1000;

/// The etcd member that reported a batch of revisions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SourceMember {
    /// The ID of the member's cluster.
    pub cluster: ClusterId,
    /// The member's ID.
    pub member: MemberId,
    /// The member's raft term.
    pub term: RaftTerm,
}

/// One change of a transaction, as reported by a watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change<'a> {
    /// The new state of the key. For a delete, only the key is used.
    pub kv: KeyValue<'a>,
    /// Whether the change deletes the key.
    pub is_delete: bool,
}

impl Change<'_> {
    /// Encodes the record's value exactly as etcd stores it.
    pub fn encode_value(&self) -> Vec<u8> {
        match self.is_delete {
            true => KeyValue { key: self.kv.key, ..KeyValue::default() }.to_bytes(),
            false => self.kv.to_bytes(),
        }
    }
}

/// A batch of complete revisions that can be written as a segment to any archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingSegment {
    /// The first revision, or `last` + 1 if the segment is empty.
    pub first: Revision,
    /// The last revision.
    pub last: Revision,
    /// The number of records.
    pub records: u64,
    /// The uncompressed size of the blocks in bytes.
    pub logical_bytes: u64,
    /// The number of lease grants in the segment.
    pub leases: u64,
    /// A time at or before which the cluster had reached the last revision.
    pub state_at: Moment,
    /// The member that reported the revisions.
    pub source: SourceMember,
    /// The encoded content of the segment.
    pub content: Vec<u8>,
}

/// Accumulates revisions into pending segments. Uses a few megabytes of memory, or the size of one
/// revision if that is larger.
#[derive(Debug)]
pub struct SegmentBuilder {
    first: Revision,
    next: Revision,
    block: block::Builder,
    run: run::Builder,
    times: Vec<(Revision, Moment)>,
    /// The last revision and its time, if it has no entry in `times` yet.
    unmarked: Option<(Revision, Moment)>,
    /// The latest arrival time of any revision in the current segment.
    latest: Option<Moment>,
    mark_interval_ms: i64,
    block_settings: BlockSettings,
    leases: Vec<LeaseGrant>,
    unobserved: Vec<(Revision, Revision)>,
    auth: Option<AuthState>,
    compactions: BTreeSet<Compaction>,
}

impl SegmentBuilder {
    /// Creates a builder whose first revision is `next`.
    pub fn new(next: Revision) -> Self {
        Self {
            first: next,
            next,
            block: block::Builder::default(),
            run: run::Builder::default(),
            times: Vec::new(),
            unmarked: None,
            latest: None,
            mark_interval_ms: MARK_INTERVAL_MS,
            block_settings: BlockSettings::FAST,
            leases: Vec::new(),
            unobserved: Vec::new(),
            auth: None,
            compactions: BTreeSet::new(),
        }
    }

    /// Creates a builder for merging pending segments.
    pub(super) fn for_merge(next: Revision) -> Self {
        Self {
            mark_interval_ms: MERGED_MARK_INTERVAL_MS,
            block_settings: BlockSettings::DENSE,
            ..Self::new(next)
        }
    }

    /// The revision that must be added next.
    pub fn next(&self) -> Revision {
        self.next
    }

    /// Whether nothing was added since the last segment.
    pub fn is_empty(&self) -> bool {
        self.next == self.first
    }

    /// The approximate size, in bytes, of a segment with the revisions added so far.
    pub fn bytes(&self) -> usize {
        self.run.bytes() + self.block.bytes()
    }

    /// Adds the next revision. `changes` are all changes of its transaction, in order.
    ///
    /// # Errors
    /// Fails if the revision does not fit in a block.
    pub fn add(&mut self, changes: &[Change<'_>], at: Moment) -> Result<(), Error> {
        let revision = self.next;
        let record = |(change, sub): (&Change<'_>, i64)| {
            (RecordKey { revision, sub, tombstone: change.is_delete }, change.encode_value())
        };
        self.add_revision(&changes.iter().zip(0..).map(record).collect::<Vec<_>>())?;
        self.record_time(revision, at);
        self.latest = self.latest.max(Some(at));
        Ok(())
    }

    fn add_revision(&mut self, records: &[(RecordKey, Vec<u8>)]) -> Result<(), Error> {
        // A revision is never split across blocks.
        let bytes = records.iter().map(|(_, value)| value.len()).sum();
        if self.block.is_full_before(bytes, self.block_settings) {
            self.close_block()?;
        }
        for (key, value) in records {
            let failed = |error| Error::Record { record: key.to_string(), fault: error };
            let senseless = |_| FormatError::Invalid { what: "a key version" };
            let name = KeyValue::parse(value).map_err(senseless).map_err(failed)?.key;
            self.block.add(*key, value, name).map_err(failed)?;
        }
        self.next = self.next.later(1).ok_or(Error::Panicked)?;
        Ok(())
    }

    /// Appends a pending segment, which must start at the next revision.
    ///
    /// # Errors
    /// Fails if the segment starts at another revision or is corrupt.
    pub(super) fn add_segment(&mut self, pending: &PendingSegment) -> Result<(), Error> {
        let failed = |error| Error::Record {
            record: format!("at revision {}", pending.first),
            fault: error,
        };
        let (meta, content) = segment::parse(&pending.content).map_err(failed)?;
        let run = run::RunIndex::parse_index(content).map_err(failed)?;
        for (range, entry) in run.blocks() {
            if entry.is_incompressible() && entry.first.revision == self.next {
                self.close_block()?;
                self.run.add(
                    run::RunIndex::stored_block(content, &range).map_err(failed)?,
                    entry.clone(),
                );
                self.next = entry.last.revision.later(1).ok_or(Error::Panicked)?;
                continue;
            }
            let mut records = run::RunIndex::open_block(content, &range, entry).map_err(failed)?;
            let mut revision: Vec<(RecordKey, Vec<u8>)> = Vec::new();
            while let Some(key) = records.advance() {
                if revision.last().is_some_and(|(last, _)| last.revision < key.revision) {
                    self.add_next_revision(&revision)?;
                    revision.clear();
                }
                revision.push((key, records.value().to_vec()));
            }
            self.add_next_revision(&revision)?;
        }
        for (revision, at) in meta.times.marks {
            self.record_time(revision, at);
        }
        self.latest = self.latest.max(Some(pending.state_at));
        self.leases.extend(meta.leases);
        self.auth = meta.auth.or(self.auth);
        self.compactions.extend(meta.compactions);
        meta.unobserved.into_iter().for_each(|range| self.add_unobserved(range));
        match pending.last.later(1) == Some(self.next) {
            true => Ok(()),
            false => Err(failed(FormatError::Truncated { what: "a batch of changes" })),
        }
    }

    /// Writes the finished blocks to `out` and frees them. The content of the next segment lacks
    /// these blocks: they belong directly after its sections.
    pub(super) fn move_blocks_to(&mut self, out: &mut impl Write) -> io::Result<()> {
        out.write_all(&self.run.take_blocks())
    }

    /// Adds the records of one revision, after checking that it is the next revision.
    fn add_next_revision(&mut self, records: &[(RecordKey, Vec<u8>)]) -> Result<(), Error> {
        match records.first() {
            Some((key, _)) if key.revision == self.next => self.add_revision(records),
            first => {
                let record = first.map_or_else(String::new, |(key, _)| key.to_string());
                Err(Error::Record {
                    record,
                    fault: FormatError::Invalid { what: "a batch of changes" },
                })
            }
        }
    }

    /// Marks the last added revision as late: it existed before it was received, so its write time
    /// is unknown.
    pub fn mark_last_unobserved(&mut self) {
        if let Some(last) = self.next.get().checked_sub(1).and_then(Revision::new) {
            self.add_unobserved((last, last));
        }
    }

    fn add_unobserved(&mut self, (first, last): (Revision, Revision)) {
        match self.unobserved.last_mut() {
            Some((_, end)) if end.later(1) == Some(first) => *end = last,
            _ => self.unobserved.push((first, last)),
        }
    }

    /// Records the grant of a lease that keys in this segment are attached to.
    pub fn add_lease(&mut self, lease: LeaseGrant) {
        self.leases.push(lease);
    }

    /// Sets the authentication status that the next segment records.
    pub fn with_auth(&mut self, auth: Option<AuthState>) -> &mut Self {
        self.auth = auth;
        self
    }

    /// Records compactions of the cluster in the next segment.
    pub fn with_compactions(&mut self, compactions: &[Compaction]) -> &mut Self {
        self.compactions.extend(compactions);
        self
    }

    /// Returns the revisions added since the last segment. If there are none, returns an empty
    /// segment that records that nothing had changed until `at`.
    ///
    /// # Errors
    /// Fails if compression runs out of memory.
    pub fn take_segment(
        &mut self,
        source: SourceMember,
        at: Moment,
    ) -> Result<PendingSegment, Error> {
        self.close_block()?;
        let Self { mark_interval_ms: mark_every, block_settings: packing, auth, .. } = *self;
        let compactions = std::mem::take(&mut self.compactions).into_iter().collect();
        // Preallocate for a next segment of similar size, because growing in steps fragments
        // memory.
        let room = if packing == BlockSettings::FAST { self.run.bytes() * 17 / 16 } else { 0 };
        let run = run::Builder::with_buffer(Vec::with_capacity(room));
        let next = Self {
            run,
            mark_interval_ms: mark_every,
            block_settings: packing,
            ..Self::new(self.next)
        };
        let Self {
            first,
            next: end,
            run,
            mut times,
            unmarked,
            latest,
            leases,
            unobserved: unseen,
            ..
        } = std::mem::replace(self, next);
        times.extend(unmarked);
        let last = Revision::new(end.get() - 1).unwrap_or_default();
        let state = latest.unwrap_or(at);
        let (records, logical_bytes) =
            run.entries().iter().fold((0, 0), |(records, raw), entry| {
                (records + entry.records, raw + entry.raw_bytes as u64)
            });
        let told = leases.len() as u64;
        let meta = SegmentMeta {
            times: RevisionTimes { is_estimated: false, marks: times },
            leases,
            unobserved: unseen,
            auth,
            compactions,
        };
        let (mut content, _) = run.finish();
        content.splice(..0, segment::encode(&meta));
        Ok(PendingSegment {
            first,
            last,
            records,
            logical_bytes,
            leases: told,
            state_at: state,
            source,
            content,
        })
    }

    fn close_block(&mut self) -> Result<(), Error> {
        let Some(filled) = self.block.take() else { return Ok(()) };
        let failed = |error| Error::Record { record: "in a block".to_owned(), fault: error };
        let (stored, entry) = filled.compress(self.block_settings).map_err(failed)?;
        self.run.add(&stored, entry);
        Ok(())
    }

    /// Records the time at which a revision was received. If the clock was set back, both times are
    /// kept, because either may be the correct one.
    fn record_time(&mut self, revision: Revision, at: Moment) {
        let is_first = self.times.len() == 1;
        match self.times.last_mut() {
            Some((_, before)) if before.0.saturating_sub(at.0) > MAX_CLOCK_CORRECTION_MS => {
                self.times.push((revision, at));
                self.unmarked = None;
            }
            // The first entry marks the start of the segment, so revisions with the same time do
            // not overwrite it.
            Some((_, before)) if at <= *before && is_first => {
                let before = *before;
                self.times.push((revision, before));
                self.unmarked = None;
            }
            Some((marked, before)) if at <= *before => {
                *marked = revision;
                self.unmarked = None;
            }
            Some((_, before)) if at.0.saturating_sub(before.0) < self.mark_interval_ms => {
                self.unmarked = Some((revision, at));
            }
            _ => {
                // Keep the time of a revision received much earlier, or it would appear to have
                // arrived now.
                let is_earlier =
                    |it: &(_, Moment)| at.0.saturating_sub(it.1.0) >= self.mark_interval_ms;
                self.times.extend(self.unmarked.take().filter(is_earlier));
                self.times.push((revision, at));
            }
        }
    }
}

impl PendingSegment {
    /// Whether the segment is a heartbeat: it has no records and only states that nothing changed.
    pub fn is_empty(&self) -> bool {
        self.first > self.last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn revision(number: i64) -> Revision {
        Revision::new(number).unwrap()
    }

    fn put(key: &[u8]) -> Change<'_> {
        Change { kv: KeyValue { key, version: 1, ..KeyValue::default() }, is_delete: false }
    }

    #[test]
    fn records_keep_revision_order() {
        let mut builder = SegmentBuilder::new(revision(7));
        assert!(builder.is_empty());
        let delete = Change { is_delete: true, ..put(b"b") };
        builder.add(&[put(b"z"), delete, put(b"a")], Moment(1000)).unwrap();
        builder.add(&[put(b"z")], Moment(1003)).unwrap();
        builder.add(&[put(b"z")], Moment(1020)).unwrap();
        builder.add(&[put(b"z")], Moment(900)).unwrap();
        builder.add_lease(LeaseGrant { id: 5, ttl_s: 60 });
        let pending = builder.take_segment(SourceMember::default(), Moment(2000)).unwrap();
        assert_eq!((pending.first, pending.last), (revision(7), revision(10)));
        assert_eq!((pending.records, pending.leases, pending.state_at), (6, 1, Moment(1020)));
        let (meta, rest) = segment::parse(&pending.content).unwrap();
        // A revision within 10 ms of the previous one gets its own timestamp only if a longer pause
        // follows.
        let marks = [(7, 1000), (8, 1003), (10, 1020)];
        let marks = marks.map(|(number, at)| (revision(number), Moment(at))).to_vec();
        assert_eq!(meta.times, RevisionTimes { is_estimated: false, marks });
        assert_eq!(meta.leases, [LeaseGrant { id: 5, ttl_s: 60 }]);
        let run = run::RunIndex::parse_index(rest).unwrap();
        let mut keys = Vec::new();
        for (range, entry) in run.blocks() {
            let mut records = run::RunIndex::open_block(rest, &range, entry).unwrap();
            while let Some(key) = records.advance() {
                keys.push((key.to_string(), records.value().to_vec()));
            }
        }
        let shown: Vec<_> = keys.iter().map(|(key, _)| key.as_str()).collect();
        assert_eq!(shown, ["7/0", "7/1 (delete)", "7/2", "8/0", "9/0", "10/0"]);
        assert_eq!(keys[1].1, KeyValue { key: b"b", ..KeyValue::default() }.to_bytes());
    }

    /// The last writes before a pause must keep their own time after merging. Otherwise a restore
    /// to a time during the pause omits them.
    #[test]
    fn merging_shifts_times_by_at_most_the_mark_interval() {
        let came = [0, 37, 66, 90, 20_000, 20_050, 20_120, 20_500].map(|at| Moment(1_000 + at));
        let mut merging = SegmentBuilder::for_merge(revision(7));
        for (at, number) in came.iter().zip(7..) {
            let mut builder = SegmentBuilder::new(revision(number));
            builder.add(&[put(b"a")], *at).unwrap();
            merging
                .add_segment(&builder.take_segment(SourceMember::default(), *at).unwrap())
                .unwrap();
        }
        let merged = merging.take_segment(SourceMember::default(), Moment(30_000)).unwrap();
        let (meta, _) = segment::parse(&merged.content).unwrap();
        for (at, number) in came.iter().zip(7..) {
            let told = meta.times.time_of(revision(number)).unwrap().at;
            assert!((at.0..at.0 + MERGED_MARK_INTERVAL_MS).contains(&told.0), "{number}: {told:?}");
        }
        assert!(meta.times.marks.len() < came.len());
    }

    /// After the clock is set back, revisions get the new time instead of the highest time seen.
    #[test]
    fn uses_new_time_after_clock_is_set_back() {
        let mut builder = SegmentBuilder::new(revision(7));
        for at in [10_000, 3_000, 3_020] {
            builder.add(&[put(b"a")], Moment(at)).unwrap();
        }
        let pending = builder.take_segment(SourceMember::default(), Moment(4_000)).unwrap();
        // The segment's time is never earlier than the arrival of any of its revisions.
        assert_eq!(pending.state_at, Moment(10_000));
        let (meta, _) = segment::parse(&pending.content).unwrap();
        let want = [(7, 10_000), (8, 3_000), (9, 3_020)];
        assert_eq!(meta.times.marks, want.map(|(number, at)| (revision(number), Moment(at))));
    }

    #[test]
    fn idle_period_yields_heartbeat() {
        let mut builder = SegmentBuilder::new(revision(7));
        let pending = builder.take_segment(SourceMember::default(), Moment(5)).unwrap();
        assert!(pending.is_empty());
        assert_eq!(
            (pending.first, pending.last, pending.state_at),
            (revision(7), revision(6), Moment(5))
        );
        builder.add(&[put(b"a")], Moment(6)).unwrap();
        let pending = builder.take_segment(SourceMember::default(), Moment(7)).unwrap();
        assert_eq!(
            (pending.first, pending.last, pending.state_at),
            (revision(7), revision(7), Moment(6))
        );
        assert_eq!(builder.next(), revision(8));
    }

    #[test]
    fn records_unobserved_revisions() {
        let mut builder = SegmentBuilder::new(revision(7));
        let mut segments = Vec::new();
        for number in 7..13 {
            builder.add(&[put(b"a")], Moment(number)).unwrap();
            if [8, 9, 10, 12].contains(&number) {
                builder.mark_last_unobserved();
            }
            if number % 3 == 0 {
                segments
                    .push(builder.take_segment(SourceMember::default(), Moment(number)).unwrap());
            }
        }
        let mut merged = SegmentBuilder::for_merge(revision(7));
        segments.iter().for_each(|pending| merged.add_segment(pending).unwrap());
        let merged = merged.take_segment(SourceMember::default(), Moment(0)).unwrap();
        let meta = segment::parse(&merged.content).unwrap().0;
        let of =
            [7, 8, 10, 11, 12].map(|it| meta.unobserved_range_end(revision(it)).map(Revision::get));
        assert_eq!(of, [None, Some(10), Some(10), None, Some(12)]);
        assert_eq!(meta.unobserved.len(), 2);
    }

    #[test]
    fn no_block_ends_within_a_revision() {
        let mut builder = SegmentBuilder::new(revision(2));
        let key = vec![b'k'; 300_000];
        for _ in 0..4 {
            builder.add(&[put(&key), put(&key)], Moment(0)).unwrap();
        }
        let pending = builder.take_segment(SourceMember::default(), Moment(0)).unwrap();
        let (_, rest) = segment::parse(&pending.content).unwrap();
        let run = run::RunIndex::parse_index(rest).unwrap();
        assert_eq!(run.blocks().len(), 4);
        for (_, entry) in run.blocks() {
            assert_eq!((entry.first.sub, entry.last.sub), (0, 1));
        }
    }
}
