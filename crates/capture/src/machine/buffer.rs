//! Buffers received changes until they are moved to the journal.

use super::events::{Action, CaptureSettings, EventTime};
use super::timeouts::{LEASE_LOOKUP_WAIT, LEASES_MAX};
use rekindle_archive::format::header::Moment;
use rekindle_archive::format::segment::{AuthState, Compaction, LeaseGrant};
use rekindle_archive::{Error, PendingSegment, SegmentBuilder, SourceMember};
use rekindle_client::Event as WatchEvent;
use rekindle_etcd::Revision;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

/// The received changes that are not in the journal yet, and the metadata stored with them.
#[derive(Debug, Default)]
pub(super) struct SegmentBuffer {
    /// The segment in progress. `None` until a watch has started.
    pub builder: Option<SegmentBuilder>,
    /// Arrival time of the oldest change in `builder`.
    pub since: Option<Duration>,
    /// The last revision in the journal.
    pub last_journaled: Option<Revision>,
    /// The last revision stored in the journal, including those from before the watch restarted
    /// without a known revision.
    pub journal_end: Option<Revision>,
    /// The cluster, member and raft term that serve the watch.
    pub witness: SourceMember,
    /// The last known authentication state.
    pub auth: Option<AuthState>,
    /// Compactions to record in the next journal entry, in ascending order: the newest one up to
    /// the previous entry, and all later ones.
    compactions: Vec<Compaction>,
    /// Leases for which a lookup has been requested.
    known_leases: BTreeSet<i64>,
    /// Leases whose lookup has not finished.
    pending_leases: BTreeSet<i64>,
}

impl SegmentBuffer {
    /// Creates an empty buffer for a journal that ends at `journal_end`.
    pub(super) fn new(journal_end: Option<Revision>) -> Self {
        Self { last_journaled: journal_end, journal_end, ..Self::default() }
    }

    /// Requests the TTL of each lease that `changes` use for the first time.
    pub(super) fn look_up_leases(
        &mut self,
        changes: &[WatchEvent],
        actions: &mut VecDeque<Action>,
    ) {
        for lease in changes.iter().filter_map(|event| Some(event.kv.as_ref()?.lease)) {
            if lease != 0 && self.known_leases.insert(lease) {
                self.pending_leases.insert(lease);
                actions.push_back(Action::LookUpLease { lease });
            }
        }
        if self.known_leases.len() > LEASES_MAX {
            self.known_leases.clear();
        }
    }

    pub(super) fn on_lease(&mut self, id: i64, ttl_s: Option<u64>) {
        self.pending_leases.remove(&id);
        match (&mut self.builder, ttl_s) {
            (Some(builder), Some(ttl_s)) => builder.add_lease(LeaseGrant { id, ttl_s }),
            // If the lease does exist, the next key attached to it triggers another lookup.
            _ => _ = self.known_leases.remove(&id),
        }
    }

    /// Records a compaction, unless a later one is known. Returns whether the compaction is new.
    pub(super) fn record_compaction(&mut self, compaction: Compaction) -> bool {
        let is_new =
            self.compactions.last().is_none_or(|known| known.revision < compaction.revision);
        if is_new {
            self.compactions.push(compaction);
        }
        is_new
    }

    /// Whether the buffered changes are old or large enough to be moved to the journal.
    pub(super) fn is_due(&self, settings: &CaptureSettings, now: EventTime) -> bool {
        let Some(builder) = &self.builder else { return false };
        // Wait briefly for pending lease lookups, so that the leases are stored with their keys.
        let wait = if self.pending_leases.is_empty() { Duration::ZERO } else { LEASE_LOOKUP_WAIT };
        let is_old =
            self.since.is_some_and(|since| now.elapsed >= since + settings.flush_interval + wait);
        is_old || builder.bytes() >= settings.flush_bytes
    }

    /// Takes the buffered changes for the journal. Returns `None` if there are none.
    pub(super) fn cut(&mut self, now: EventTime) -> Result<Option<PendingSegment>, Error> {
        self.since = None;
        let Some(builder) = self.builder.as_mut().filter(|builder| !builder.is_empty()) else {
            return Ok(None);
        };
        builder.with_auth(self.auth).with_compactions(&self.compactions);
        let cut = builder.take_segment(self.witness, now.wall)?;
        let current = self.compactions.iter().rposition(|known| known.seen_at <= cut.last);
        self.compactions.drain(..current.unwrap_or(0));
        (self.last_journaled, self.journal_end) = (Some(cut.last), Some(cut.last));
        Ok(Some(cut))
    }

    /// Whether no revision after `end` has been received.
    pub(super) fn is_empty_after(&self, end: Revision) -> bool {
        self.builder
            .as_ref()
            .is_some_and(|builder| builder.is_empty() && Some(builder.next()) == end.later(1))
    }

    /// Builds an empty segment, which records that `end` was still the last revision at time `at`.
    pub(super) fn heartbeat(&self, end: Revision, at: Moment) -> Result<PendingSegment, Error> {
        let mut builder = SegmentBuilder::new(end.later(1).unwrap_or(end));
        builder.with_auth(self.auth).with_compactions(&self.compactions);
        builder.take_segment(self.witness, at)
    }

    /// Discards the state that belongs to a timeline that has ended.
    pub(super) fn leave_timeline(&mut self) {
        (self.builder, self.since) = (None, None);
        (self.last_journaled, self.journal_end) = (None, None);
        self.auth = None;
        self.compactions.clear();
    }
}
