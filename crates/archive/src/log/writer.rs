//! Writes the change log of a timeline, with one writer at a time.
//!
//! A writer claims the next epoch by creating `writers/<epoch>.json`, which succeeds only once. The
//! previous writer finds that claim after its next segment. It must not count that segment as
//! written, because the new writer may have listed the log before the segment appeared.
//!
//! A writer releases its claim by creating the next one with the flag `released`. A standby thus
//! polls a single name to learn of both a release and a takeover.

use super::end_guard::EndGuard;
use super::merge::Merger;
use super::segment_builder::{PendingSegment, SourceMember};
use crate::catalog::inventory::Inventory;
use crate::catalog::{Archive, Listing, marks, object};
use crate::error::Error;
use crate::format::header::{Header, Moment, ObjectFacts};
use crate::format::{ObjectId, ObjectKind, TimelineId};
use crate::json::{FORMAT_VERSION, MAX_JSON_BYTES, format_time, from_json, to_json};
use crate::names::{self, Epoch, SegmentName};
use crate::plan::cover::{SegmentEntry, cover_from};
use crate::plan::entry::BaseEntry;
use crate::read::log_tail::{ErasedObjects, headers};
use crate::store::{Lock, StoreErrorKind};
use rekindle_etcd::{ClusterId, RaftIndex, RaftTerm, Revision};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// The interval between the heartbeats of a writer whose cluster is idle. A base backup counts as a
/// heartbeat, so that an idle capture writes less than one object in five minutes.
pub const IDLE_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(6 * 60);

/// The number of recent writer claims to keep. A stalled writer with an older epoch finds that its
/// own claim is gone.
const RETAINED_CLAIMS: u64 = 16;

/// The contents of `writers/<epoch>.json`.
#[derive(Debug, Serialize, Deserialize)]
struct ClaimFile {
    format: u16,
    requires: Vec<String>,
    timeline: String,
    epoch: u64,
    /// The writer's ID. Unlike this ID, `host` is only informational.
    writer: String,
    host: String,
    claimed: String,
    /// Whether the writer has stopped, so that the next epoch may be claimed at once.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    released: bool,
}

/// A writer's claim on the change log of a timeline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The epoch that was claimed: the sequence number of this claim on the timeline's log.
    pub epoch: Epoch,
    /// The writer's ID, which `capture` stores in its spool.
    pub writer: ObjectId,
    /// The writer's host name, for messages only.
    pub host: String,
    /// The time of the claim, by the writer's clock.
    pub claimed_at: Moment,
    /// Whether the writer has stopped, so that the next epoch may be claimed at once.
    pub is_released: bool,
}

impl Claim {
    /// A claim whose file is unreadable.
    pub(super) fn unknown(epoch: Epoch) -> Self {
        let (writer, host) = (ObjectId([0; 16]), "an unknown host".to_owned());
        Self { epoch, writer, host, claimed_at: Moment::default(), is_released: false }
    }
}

/// The extent of a cluster's history in an archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogEnd {
    /// The cluster's timeline.
    pub timeline: TimelineId,
    /// The revision of the timeline's newest base backup.
    pub base: Revision,
    /// The time of the cluster state in the timeline's newest base backup.
    pub base_at: Moment,
    /// The last revision that the log reaches from the timeline's newest base backup without a gap.
    pub last: Revision,
    /// Whether part of the log after the newest base backup is missing or was erased. The missing
    /// revisions must not be rewritten from a journal, so only a new base backup can advance the
    /// archive.
    pub has_gap: bool,
    /// The last captured revision, if it precedes the newest base backup, for example after a
    /// separate `save`. The revisions in between may still be written from a journal. `None` if any
    /// of them was erased.
    pub last_captured: Option<Revision>,
    /// The raft term at the end of the timeline. A base backup of etcd 3.4 has no known term.
    pub term: RaftTerm,
    /// The last revision of the highest segment that a capture has written, and its time.
    pub(super) last_segment: Option<(Revision, Moment)>,
}

impl LogEnd {
    /// Whether the timeline ends with a base backup that no captured segment reaches.
    pub(super) fn is_base_backup(&self) -> bool {
        self.last_segment.is_none_or(|(last, _)| last < self.base)
    }

    /// The last time at which a base backup or segment found the cluster in this timeline.
    pub(super) fn time(&self) -> Moment {
        self.last_segment.map_or(self.base_at, |(_, at)| at.max(self.base_at))
    }
}

/// Writes the change log of a timeline for as long as its claim is the newest.
#[derive(Clone, Debug)]
pub struct LogWriter {
    tenure: WriterTenure,
    end: EndGuard,
    /// The last segment created, while it is not yet confirmed as part of the log.
    unconfirmed: Option<((Revision, Revision, Moment), WrittenSegment)>,
    /// The name of the latest heartbeat segment.
    last_heartbeat: Option<String>,
    /// The object lock that the log and its base backup were last extended to.
    extended_to: Option<Lock>,
}

/// Writes liveness markers, which show that the writer is running while it writes no segments.
#[derive(Debug)]
pub struct LivenessWriter {
    tenure: WriterTenure,
    /// The name of the latest liveness marker.
    last: Option<String>,
}

/// Checks or releases a [`LogWriter`]'s claim from another thread, or after the writer is dropped.
#[derive(Clone, Debug)]
pub struct ClaimHandle {
    tenure: WriterTenure,
}

/// One writer's turn on the change log of a timeline, numbered by its epoch.
#[derive(Clone, Debug)]
pub(super) struct WriterTenure {
    pub(super) archive: Archive,
    pub(super) timeline: TimelineId,
    pub(super) epoch: Epoch,
    writer: ObjectId,
}

impl Archive {
    /// The extent of the cluster's current timeline. `None` if the archive has no base backup of
    /// the cluster.
    ///
    /// # Errors
    /// [`Error::Store`]. Also fails if the location no longer holds this archive.
    pub fn log_end(&self, cluster: ClusterId) -> Result<Option<LogEnd>, Error> {
        self.check_location()?;
        let listing = self.list()?;
        match self.current_timeline(&listing, cluster)? {
            Some(current) => self.timeline_end(&listing, current),
            None => Ok(None),
        }
    }

    /// The cluster's current timeline. `None` if the archive has no base backup of the cluster.
    pub fn current_timeline_of(&self, cluster: ClusterId) -> Result<Option<TimelineId>, Error> {
        self.current_timeline(&self.list()?, cluster)
    }

    /// The extent of a timeline. `None` if the timeline has no base backup.
    pub fn timeline_end(
        &self,
        listing: &Listing,
        timeline: TimelineId,
    ) -> Result<Option<LogEnd>, Error> {
        let matching = |base: &&BaseEntry| base.header.facts.timeline == timeline;
        let Some(newest) = listing.bases.iter().rev().find(matching) else { return Ok(None) };
        let facts = &newest.header.facts;
        let (timeline, base, base_at) = (facts.timeline, facts.last, facts.state_at);
        let erased = ErasedObjects::read_to_continue(self)?;
        let inventory = self.inventory(std::iter::once(timeline))?;
        let living = erased.live_segments(&inventory, timeline);
        let reached = base.later(1).map(|next| cover_from(&living, next)).unwrap_or_default();
        let last = reached.last().map_or(base, |piece| piece.to);
        let names: BTreeSet<_> = living.iter().map(|segment| &segment.name).collect();
        let is_erased = |it: &SegmentEntry| it.last > base && !names.contains(&it.name);
        let has_hole = inventory.log(timeline).iter().any(is_erased)
            || living.iter().any(|it| !it.is_empty() && it.last > last);
        let is_followed = |it: &&SegmentEntry| it.epoch != Epoch::NONE && !it.is_empty();
        let highest = living.iter().filter(is_followed).max_by_key(|it| (it.last, it.epoch));
        let followed = highest.map(|it| it.last).filter(|end| *end < base && last == base);
        let (time, term) = match headers(self, highest.map_or(&[], std::slice::from_ref)).pop() {
            Some(Ok(header)) => (header.facts.state_at, header.facts.term),
            Some(Err(error)) if !error.is_corrupt_or_missing() => return Err(error),
            _ => (Moment::default(), RaftTerm::default()),
        };
        // Journals still hold records that were erased from a later base backup or segment, and
        // must not restore them.
        let is_whole = |end: &Revision| {
            let bases = listing.bases.iter().filter(matching).map(|base| &base.header.facts);
            let log = inventory.log(timeline).iter().filter(|it| it.last > *end);
            bases.filter(|base| base.last > *end).all(|base| !base.has_erased)
                && log.into_iter().all(|it| !it.is_redacted() && names.contains(&it.name))
        };
        let followed = followed.filter(is_whole);
        Ok(Some(LogEnd {
            timeline,
            base,
            base_at,
            last,
            has_gap: has_hole,
            last_captured: followed,
            term: if highest.is_some_and(|it| it.last >= base) {
                term.max(facts.term)
            } else {
                facts.term
            },
            last_segment: highest.map(|segment| (segment.last, time)),
        }))
    }

    pub(super) fn read_claim(&self, timeline: TimelineId, epoch: Epoch) -> Result<Claim, Error> {
        let name = names::claim(timeline, epoch);
        let bytes = self.store().read(&name, MAX_JSON_BYTES)?;
        let object = self.store().full_name(&name);
        let file: ClaimFile = from_json(&object, &bytes)?;
        let writer = ObjectId::parse(&file.writer);
        let is_own = file.timeline == timeline.to_string() && file.epoch == epoch.0;
        match writer.filter(|_| is_own) {
            Some(writer) => {
                let claimed = file.claimed.parse::<jiff::Timestamp>();
                let claimed_at = claimed.map(|at| Moment(at.as_millisecond())).unwrap_or_default();
                Ok(Claim { epoch, writer, host: file.host, claimed_at, is_released: file.released })
            }
            None => Err(Error::Json {
                object,
                fault: "invalid writer claim: the file should record which host writes this \
                        change log, but its content is not valid"
                    .to_owned(),
            }),
        }
    }

    /// Claims the next writer epoch of a timeline's change log. The caller must list the log only
    /// after this call.
    ///
    /// # Errors
    /// [`Error::WriterSuperseded`] if another writer claimed the epoch first; [`Error::Store`].
    pub fn claim(
        &self,
        timeline: TimelineId,
        writer: ObjectId,
        host: &str,
        now: Moment,
    ) -> Result<LogWriter, Error> {
        self.claim_after(timeline, None, writer, host, now)
    }

    /// Like [`Self::claim`], but only if no claim is newer than the `observed` epoch. Of two standbys
    /// that saw the same writer fail, only one succeeds.
    pub fn claim_after(
        &self,
        timeline: TimelineId,
        observed: Option<Epoch>,
        writer: ObjectId,
        host: &str,
        now: Moment,
    ) -> Result<LogWriter, Error> {
        self.check_writable()?;
        self.check_location()?;
        let listed = self.store().list(&names::claims(timeline))?;
        let newest = listed.iter().filter_map(|it| names::parse_claim(&it.name)).max();
        if let Some(newest) = newest.filter(|it| observed.is_some_and(|observed| observed < *it)) {
            return Err(self.superseded_error(timeline, newest));
        }
        // Epochs must keep growing after a cleanup has deleted the claims.
        let newest = newest.map_or_else(|| self.last_log_epoch(timeline), Ok)?;
        let epoch = newest.next().ok_or(Error::Panicked)?;
        let host = host.to_owned();
        self.create_claim(
            timeline,
            Claim { epoch, writer, host, claimed_at: now, is_released: false },
        )?;
        // Remove old claims and the liveness markers of earlier writers.
        let is_over = |name: &str| {
            let claimed = names::parse_claim(name);
            names::parse_liveness_marker(name).is_some()
                || claimed.is_some_and(|it| it.0.saturating_add(RETAINED_CLAIMS) <= epoch.0)
        };
        for over in listed.iter().filter(|it| is_over(&it.name)) {
            // The later ones are younger, and trying them all would delay the takeover.
            if self.store().remove_unless_retained(&over.name) == Ok(false) {
                break;
            }
        }
        let tenure = WriterTenure { archive: self.clone(), timeline, epoch, writer };
        let end = EndGuard::default();
        Ok(LogWriter { tenure, end, unconfirmed: None, last_heartbeat: None, extended_to: None })
    }

    /// The highest epoch of a timeline's segments, or [`Epoch::NONE`].
    pub(crate) fn last_log_epoch(&self, timeline: TimelineId) -> Result<Epoch, Error> {
        let listed = self.store().list(&names::log(timeline))?;
        let epochs = listed.iter().filter_map(|it| Some(names::parse_segment(&it.name)?.epoch));
        Ok(epochs.max().unwrap_or_default())
    }

    fn create_claim(&self, timeline: TimelineId, claim: Claim) -> Result<(), Error> {
        let file = ClaimFile {
            format: FORMAT_VERSION,
            requires: Vec::new(),
            timeline: timeline.to_string(),
            epoch: claim.epoch.0,
            writer: claim.writer.to_string(),
            host: claim.host,
            claimed: format_time(claim.claimed_at),
            released: claim.is_released,
        };
        match self.store().create(&names::claim(timeline, claim.epoch), to_json(&file)) {
            Err(error) if error.kind == StoreErrorKind::Exists => {
                Err(self.superseded_error(timeline, claim.epoch))
            }
            created => Ok(created?),
        }
    }

    fn superseded_error(&self, timeline: TimelineId, epoch: Epoch) -> Error {
        let host = self.read_claim(timeline, epoch).unwrap_or_else(|_| Claim::unknown(epoch)).host;
        Error::WriterSuperseded { place: self.store().location().to_owned(), host }
    }
}

impl LogWriter {
    /// The timeline whose log this writer writes.
    pub fn timeline(&self) -> TimelineId {
        self.tenure.timeline
    }

    /// Sets the time without a segment after which a standby takes over. After such a pause, the end
    /// of the log is listed before the next segment.
    pub fn set_takeover_timeout(&mut self, timeout: Duration) {
        self.end.max_pause = timeout.try_into().unwrap_or(self.end.max_pause);
    }

    /// Writes a pending segment to the log. The segment is durably part of the log only if this
    /// call succeeds. After a storage failure, the same segment may be appended again.
    ///
    /// # Errors
    /// [`Error::WriterSuperseded`]; [`Error::KeysChanged`], in which case nothing was written;
    /// [`Error::Store`].
    pub fn append(
        &mut self,
        pending: &PendingSegment,
        now: Moment,
    ) -> Result<WrittenSegment, Error> {
        let own = (pending.first, pending.last, pending.state_at);
        let created = self.unconfirmed.take().filter(|(created, _)| *created == own);
        let written = match created {
            // The earlier attempt may have written under the mount point while the file system was
            // unmounted.
            Some((_, created)) if self.tenure.exists(&created.name)? => created,
            _ => self.create(pending, now)?,
        };
        self.unconfirmed = Some((own, written.clone()));
        self.extend_locks(pending.first)?;
        if !self.tenure.archive.store().has_server() {
            self.tenure.check_own_claim()?;
        }
        self.tenure.check_next_claim()?;
        self.unconfirmed = None;
        // The new segment supersedes the previous heartbeat.
        let beat = pending.is_empty().then(|| written.name.clone());
        if let Some(before) = std::mem::replace(&mut self.last_heartbeat, beat) {
            let _ = self.tenure.archive.store().remove(&before);
        }
        self.end.on_written(&self.tenure);
        Ok(written)
    }

    /// Creates a segment, unless the log has another end than this writer knows.
    fn create(&mut self, pending: &PendingSegment, now: Moment) -> Result<WrittenSegment, Error> {
        let Self { tenure, end, .. } = self;
        // A server cannot be unmounted, so the claim is read first. The response has its time.
        if tenure.archive.store().has_server() {
            tenure.check_own_claim()?;
        }
        if !end.admits(tenure, pending)? {
            return Err(tenure.archive.superseded_error(tenure.timeline, tenure.epoch));
        }
        tenure.create(pending, now)
    }

    /// Extends the object lock of everything that the restore points from `first` on need. Sends
    /// requests only once per step of the lock's expiry time.
    fn extend_locks(&mut self, first: Revision) -> Result<(), Error> {
        let WriterTenure { archive, timeline, .. } = &self.tenure;
        let lock = archive.store().current_lock()?;
        if lock != self.extended_to && archive.lock_log(*timeline, first)? {
            self.extended_to = lock;
        }
        Ok(())
    }

    /// Returns a handle that shows other hosts that this writer is alive, even during a slow
    /// upload.
    pub fn liveness_writer(&self) -> LivenessWriter {
        LivenessWriter { tenure: self.tenure.clone(), last: None }
    }

    /// Checks that no newer writer claim on the log exists. Also checks this writer's own claim,
    /// because after an unmount the directory under the mount point accepts all writes.
    ///
    /// # Errors
    /// [`Error::WriterSuperseded`]; [`Error::ClaimMissing`]; [`Error::Store`] if the claims cannot be read.
    pub fn check_claim(&self) -> Result<(), Error> {
        self.tenure.check()
    }

    /// Returns a handle to this writer's claim.
    pub fn claim_handle(&self) -> ClaimHandle {
        ClaimHandle { tenure: self.tenure.clone() }
    }

    /// Returns a merger for the segments of this writer's epoch and of earlier ones.
    pub fn merger(&self) -> Merger {
        Merger::new(self.tenure.clone())
    }
}

impl ClaimHandle {
    /// The timeline whose log is claimed.
    pub fn timeline(&self) -> TimelineId {
        self.tenure.timeline
    }

    /// Checks that the claim is still the newest.
    pub fn check(&self) -> Result<(), Error> {
        self.tenure.check()
    }

    /// Releases the claim, so that the next writer need not wait. The claim's writer can append
    /// nothing afterwards.
    pub fn release(self, host: &str, now: Moment) -> Result<(), Error> {
        self.tenure.check()?;
        let WriterTenure { archive, timeline, epoch, writer } = self.tenure;
        let (epoch, host) = (epoch.next().ok_or(Error::Panicked)?, host.to_owned());
        archive.create_claim(
            timeline,
            Claim { epoch, writer, host, claimed_at: now, is_released: true },
        )
    }
}

impl LivenessWriter {
    /// Writes a liveness marker and removes the previous one.
    pub fn write_marker(&mut self) -> Result<(), Error> {
        let WriterTenure { archive, timeline, epoch, .. } = &self.tenure;
        let name = names::liveness_marker(*timeline, *epoch, object::random_id()?);
        self.tenure.check()?;
        archive.store().create(&name, Vec::new())?;
        if let Some(before) = self.last.replace(name) {
            let _ = archive.store().remove(&before);
        }
        Ok(())
    }

    /// Removes the latest liveness marker, if any, so that a standby does not mistake it for a
    /// recent one later.
    pub fn remove_marker(&mut self) {
        if let Some(name) = self.last.take() {
            let _ = self.tenure.remove(&name);
        }
    }
}

impl WriterTenure {
    pub(super) fn is_signed(&self) -> bool {
        !self.archive.signers().is_empty()
    }

    fn exists(&self, name: &str) -> Result<bool, Error> {
        match self.archive.store().modified(name) {
            Err(error) if error.kind == StoreErrorKind::NotFound => Ok(false),
            looked => Ok(looked.map(|_| true)?),
        }
    }

    /// Creates an unmerged segment.
    fn create(&self, pending: &PendingSegment, now: Moment) -> Result<WrittenSegment, Error> {
        self.create_with((0, self.epoch), pending, now, |archive, facts, name| {
            let built = object::build(archive, facts, &[&pending.content])?;
            let bytes = built.bytes.len() as u64;
            archive.store().create(name, built.bytes)?;
            Ok(bytes)
        })
    }

    /// Creates a segment with the given merge level and writer epoch. A merged segment keeps the
    /// epoch of its inputs. `store` stores the object under the given name, and returns its size.
    pub(super) fn create_with(
        &self,
        (level, epoch): (u8, Epoch),
        pending: &PendingSegment,
        now: Moment,
        store: impl FnOnce(&Archive, &ObjectFacts, &str) -> Result<u64, Error>,
    ) -> Result<WrittenSegment, Error> {
        self.archive.check_newest_keys()?;
        let SourceMember { cluster, member, term } = pending.source;
        let facts = ObjectFacts {
            kind: ObjectKind::Segment,
            archive: self.archive.id(),
            timeline: self.timeline,
            id: object::random_id()?,
            first: pending.first,
            last: pending.last,
            compact: None,
            term,
            index: RaftIndex::default(),
            state_at: pending.state_at,
            ended_at: now,
            records: pending.records,
            keys: pending.leases,
            logical_bytes: pending.logical_bytes,
            new_bytes: 0,
            cluster,
            member,
            etcd_version: String::new(),
            has_erased: false,
        };
        let (first, last) = (facts.first, facts.last);
        let place = SegmentName { level, epoch, first, last };
        let name = names::segment(self.timeline, place, facts.id);
        let bytes = store(&self.archive, &facts, &name)?;
        Ok(WrittenSegment { name, bytes, is_signed: self.is_signed() })
    }

    /// Lists the timeline's segments, except those that an erasure has marked for deletion.
    pub(super) fn live_segments(&self) -> Result<Vec<SegmentEntry>, Error> {
        let erased = ErasedObjects::read(&self.archive)?;
        let inventory = self.archive.inventory(std::iter::once(self.timeline))?;
        Ok(erased.live_segments(&inventory, self.timeline))
    }

    /// Like [`Self::live_segments`], but lists each level only from the first of `names` on. Merges
    /// concern the end of the log, which fits in one page of a listing.
    fn live_segments_from(&self, names: &[String]) -> Result<Vec<SegmentEntry>, Error> {
        let erased = ErasedObjects::read(&self.archive)?;
        let mut sorted: Vec<_> = names.iter().filter_map(|name| name.rsplit_once('/')).collect();
        sorted.sort_unstable();
        sorted.dedup_by_key(|(level, _)| *level);
        let mut listed = Vec::new();
        for (level, first) in sorted {
            let after = format!("{level}/{}", first.trim_end_matches(".seg"));
            listed.append(&mut self.archive.store().list_after(level, &after)?);
        }
        Ok(erased.live_segments(&Inventory::from_listing(listed), self.timeline))
    }

    /// The first of `names` that is missing or that an erasure marked for deletion.
    pub(super) fn first_missing(&self, names: &[String]) -> Result<Option<String>, Error> {
        let living = self.live_segments_from(names)?;
        let is_living = |name: &String| living.iter().any(|segment| segment.name == *name);
        Ok(names.iter().find(|name| !is_living(name)).cloned())
    }

    /// The first of `names` that is marked for deletion.
    pub(super) fn first_marked(&self, names: &[String]) -> Result<Option<String>, Error> {
        let marked = marks::marked_objects(&self.archive)?;
        Ok(names.iter().find(|name| marked.contains(*name)).cloned())
    }

    /// Reads the header of each named segment.
    pub(super) fn headers(&self, names: &[String]) -> Result<Vec<Result<Header, Error>>, Error> {
        let living = self.live_segments_from(names)?;
        let named = |name: &String| {
            let found = living.iter().find(|segment| segment.name == *name);
            found.cloned().ok_or_else(|| Error::Vanished { object: name.clone() })
        };
        Ok(headers(&self.archive, &names.iter().map(named).collect::<Result<Vec<_>, _>>()?))
    }

    pub(super) fn remove(&self, name: &str) -> Result<(), Error> {
        Ok(self.archive.store().remove(name)?)
    }

    pub(super) fn check(&self) -> Result<(), Error> {
        self.check_own_claim()?;
        self.check_next_claim()
    }

    fn check_own_claim(&self) -> Result<(), Error> {
        match self.archive.read_claim(self.timeline, self.epoch) {
            Ok(claim) if claim.writer == self.writer => Ok(()),
            Err(Error::Store(error)) if error.kind != StoreErrorKind::NotFound => Err(error.into()),
            _ => {
                let own = names::claim(self.timeline, self.epoch);
                Err(Error::ClaimMissing { object: self.archive.store().full_name(&own) })
            }
        }
    }

    pub(super) fn check_next_claim(&self) -> Result<(), Error> {
        let next = self.epoch.next().ok_or(Error::Panicked)?;
        match self.archive.store().read(&names::claim(self.timeline, next), MAX_JSON_BYTES) {
            Err(error) if error.kind == StoreErrorKind::NotFound => Ok(()),
            Err(error) if error.kind != StoreErrorKind::TooLarge => Err(error.into()),
            _ => Err(self.archive.superseded_error(self.timeline, next)),
        }
    }
}

/// A segment that was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WrittenSegment {
    /// The object name, relative to the archive.
    pub(super) name: String,
    pub(super) is_signed: bool,
    /// The stored size of the segment in bytes.
    pub bytes: u64,
}
