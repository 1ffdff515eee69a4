//! The state machine of continuous backup. It decides when and where to watch, when to cut a
//! segment, which archive to write to and when to take a snapshot. It is pure: it takes timestamped
//! events and returns actions.
//!
//! - Revisions arrive from the watch in order and are cut into the journal. Each archive is fed
//!   from the journal independently, so a slow or unreachable archive, or a long base backup, does
//!   not delay the others.
//! - If the watch cannot provide revisions (after a slow start, an outage, or for an archive that
//!   is too far behind), a base backup from a snapshot does. The watch is opened before the
//!   snapshot is taken, so there is no gap between them.
//! - A new watch replays the last known revision, which is compared with the record. This detects a
//!   restored cluster that has kept its IDs.
//!
//! Invariants: a revision is never skipped silently. A lagging watch is never left open, because
//! etcd would repeatedly scan its history for it and delay other clients.

mod archives;
mod bases;
mod change;
pub(crate) mod continuity;
mod destination;
pub(crate) mod events;
mod shutdown;
mod timeline;
mod timeouts;
mod watch;
mod watching;
mod witnesses;

use bases::SnapshotJob;
use continuity::{RecentDigests, Tail};
use destination::Destination;
use events::{Action, CaptureSettings, Event, EventTime};
use rekindle_archive::format::segment::{AuthState, Compaction, LeaseGrant};
use rekindle_archive::{Error, SegmentBuilder, SourceMember};
use rekindle_etcd::Revision;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;
use timeouts::{
    FIRST_WITNESS_DELAY, LEASE_LOOKUP_WAIT, RETRY_MIN, SILENCE_THRESHOLD, WITNESS_RETRY,
};
use watch::WatchState;
use witnesses::HashCheck;

/// The capture state machine: [`step`](Self::step) takes an event and returns the actions to
/// execute.
#[derive(Debug)]
pub struct Machine {
    settings: CaptureSettings,
    watch: WatchState,
    watch_id: u64,
    /// Backoff to apply after the next watch failure.
    watch_backoff: Duration,
    watch_failed: bool,
    /// Time of the last message from the cluster.
    last_contact: Option<Duration>,
    /// Times of the unanswered progress requests. Some etcd versions drop a response, for example
    /// on a watch that has just started.
    progress_requests: VecDeque<Duration>,
    /// The last known revision, at which the next watch starts.
    tail: Option<Tail>,
    /// Digests of the last revisions, which the next watch replays.
    recent: RecentDigests,
    /// Whether the watch must still confirm that it continues from `tail`.
    is_verifying_tail: bool,
    /// Time at which the watch started or was requested.
    watch_started_at: Duration,
    /// Whether the watch started without a known revision and has delivered nothing yet.
    is_cold_start: bool,
    builder: Option<SegmentBuilder>,
    /// First revision of the current gapless run.
    run_start: Option<Revision>,
    /// The cluster's revision when the watch started. Revisions up to it were not observed live.
    live_after: Option<Revision>,
    /// Events received before this time may have been delayed by a stall, so their arrival time is
    /// not their write time.
    delayed_until: Duration,
    /// Arrival time of the oldest change in the cutter.
    buffered_since: Option<Duration>,
    /// The last revision in the journal.
    last_journaled: Option<Revision>,
    /// The last revision stored in the journal, including those from before the watch restarted
    /// without a known revision.
    journal_end: Option<Revision>,
    /// First and last revision of the journal at startup. Cleared once the watch is no longer known
    /// to continue them.
    initial_journal: Option<(Revision, Revision)>,
    /// A revision that a member has reported but the watch has not delivered yet, and when it was
    /// seen.
    member_revision: Option<(Revision, Duration)>,
    /// A committed revision from a linearizable read, and the time of the read. It is kept until
    /// the watch reaches it.
    committed: Option<(Revision, Duration)>,
    /// The last time at which the watch was known to be up to date.
    caught_up_at: Option<EventTime>,
    witness: SourceMember,
    auth: Option<AuthState>,
    /// Compactions for the next cut, ascending: the newest one up to the last cut, and all later ones.
    compactions: Vec<Compaction>,
    /// Leases that have been looked up. `looking_up` holds those whose result is pending.
    known_leases: BTreeSet<i64>,
    pending_leases: BTreeSet<i64>,
    archives: Vec<Destination>,
    snapshot_job: Option<SnapshotJob>,
    /// Earliest time for the next snapshot.
    next_snapshot: Duration,
    /// Number of consecutive failed snapshots.
    snapshot_failures: u32,
    hash_check: Option<HashCheck>,
    /// Earliest time for the next HashKV check.
    next_witness: Duration,
    /// Time at which shutdown was requested.
    stop_requested_at: Option<Duration>,
    /// Number of progress responses that shutdown still waits for. `None` until the final request
    /// is sent.
    final_responses: Option<u32>,
    /// Whether the changes received before shutdown have been cut into the journal.
    is_drained: bool,
    /// Whether the machine only uploads an existing journal, without watching a cluster.
    is_upload_only: bool,
    has_exited: bool,
    actions: VecDeque<Action>,
}

impl Machine {
    /// Creates a machine for `archives` archives. It resumes from `tail`, the journal's last
    /// revision.
    #[must_use]
    pub fn new(settings: CaptureSettings, archives: usize, tail: Option<Tail>) -> Self {
        Self {
            settings,
            watch: WatchState::Due { at: Duration::ZERO },
            watch_id: 0,
            watch_backoff: RETRY_MIN,
            watch_failed: false,
            progress_requests: VecDeque::new(),
            last_journaled: tail.as_ref().map(Tail::revision),
            journal_end: tail.as_ref().map(Tail::revision),
            initial_journal: tail.as_ref().map(Tail::journal_range),
            tail,
            recent: RecentDigests::default(),
            is_verifying_tail: false,
            watch_started_at: Duration::ZERO,
            is_cold_start: false,
            builder: None,
            run_start: None,
            live_after: None,
            delayed_until: Duration::ZERO,
            buffered_since: None,
            member_revision: None,
            committed: None,
            caught_up_at: None,
            witness: SourceMember::default(),
            auth: None,
            compactions: Vec::new(),
            known_leases: BTreeSet::new(),
            pending_leases: BTreeSet::new(),
            archives: (0..archives).map(|_| Destination::default()).collect(),
            snapshot_job: None,
            next_snapshot: Duration::ZERO,
            snapshot_failures: 0,
            last_contact: None,
            hash_check: None,
            next_witness: settings.witness_interval.unwrap_or_default().min(FIRST_WITNESS_DELAY),
            stop_requested_at: None,
            final_responses: None,
            is_drained: false,
            is_upload_only: false,
            has_exited: false,
            actions: VecDeque::new(),
        }
    }

    /// Adds digests of the journal's last revisions, which the next watch must match.
    #[must_use]
    pub fn with_recent(self, recent: RecentDigests) -> Self {
        Self { recent, ..self }
    }

    /// Creates a machine that only uploads the journal. It ends when the archives are complete, or
    /// after a timeout.
    #[must_use]
    pub fn upload_only(settings: CaptureSettings, archives: usize, tail: Tail) -> Self {
        // Allow time for the previous writer's claim to lapse.
        let (stopping, last_answers) = (Some(settings.flush_interval * 4), Some(0));
        Self {
            stop_requested_at: stopping,
            final_responses: last_answers,
            is_upload_only: true,
            ..Self::new(settings, archives, Some(tail))
        }
    }

    /// Returns the last revision received.
    #[must_use]
    pub fn head(&self) -> Option<Revision> {
        let next = self.builder.as_ref().map(SegmentBuilder::next);
        let come = next.and_then(|next| Revision::new(next.get() - 1));
        come.or(self.tail.as_ref().map(Tail::revision))
    }

    /// Returns the last revision that is durably stored in an archive.
    #[must_use]
    pub fn written(&self, archive: usize) -> Option<Revision> {
        self.archives.get(archive)?.end
    }

    /// Returns the archive's last revision if it can belong to the watched timeline. An archive
    /// that is ahead of the watch counts as another timeline until a base backup shows otherwise.
    #[must_use]
    pub fn end_on_timeline(&self, archive: usize) -> Option<Revision> {
        let archive = self.archives.get(archive)?;
        let may_be_of_it = |end: &Revision| {
            archive.is_trusted
                || !archive.is_old_timeline && self.head().is_none_or(|head| *end < head)
        };
        archive.end.filter(may_be_of_it)
    }

    /// Whether an archive may still need journal pieces from before the current run.
    #[must_use]
    pub fn has_backlog(&self, archive: usize) -> bool {
        self.archives.get(archive).is_some_and(|it| !it.is_open || it.backlog.is_some())
    }

    /// Discards an archive's backlog, which is no longer available, so that its next base backup
    /// can start.
    pub fn discard_backlog(&mut self, archive: usize) {
        self.update_archive(archive, |it| it.backlog = None);
    }

    /// Marks an archive as closed before it is reopened, so that no changes are sent to its old
    /// timeline.
    pub fn close(&mut self, archive: usize) {
        self.update_archive(archive, |it| it.is_open = false);
    }

    /// Returns the last revision that was added to the journal.
    #[must_use]
    pub fn last_journaled(&self) -> Option<Revision> {
        self.last_journaled
    }

    /// Whether any archive is still waiting for a requested base backup.
    #[must_use]
    pub fn has_pending_bases(&self) -> bool {
        self.archives.iter().any(|archive| archive.base_requested)
    }

    /// Whether the watch has confirmed, after the shutdown request, that all changes were
    /// delivered.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.final_responses == Some(0)
    }

    /// Returns the number of revisions by which the watch lags behind the cluster.
    #[must_use]
    pub fn lag_revisions(&self) -> i64 {
        let head = self.head().unwrap_or_default().get();
        self.member_revision.map_or(0, |(newest, _)| newest.get().saturating_sub(head).max(0))
    }

    /// Returns the time since the cluster's last message, or `None` if there has been no message.
    #[must_use]
    pub fn silent_for(&self, elapsed: Duration) -> Option<Duration> {
        self.last_contact.map(|heard| elapsed.saturating_sub(heard))
    }

    /// Whether a message from the cluster is overdue, counting from its last message or from
    /// startup.
    #[must_use]
    pub fn is_silent(&self, elapsed: Duration) -> bool {
        elapsed
            >= self.last_contact.unwrap_or_default()
                + SILENCE_THRESHOLD.max(self.settings.flush_interval * 3)
    }

    /// Returns a lower bound on how long the watch has been lagging.
    #[must_use]
    pub fn lag_duration(&self, elapsed: Duration) -> Duration {
        let since =
            self.member_revision.filter(|_| self.lag_revisions() > 0).map(|(_, since)| since);
        since.map_or(Duration::ZERO, |since| elapsed.saturating_sub(since))
    }

    /// Processes one event and returns the actions to execute.
    ///
    /// # Errors
    /// Fails if a revision cannot be stored in a segment, or if memory runs out.
    pub fn step(&mut self, event: Event, now: EventTime) -> Result<VecDeque<Action>, Error> {
        self.detect_stall(now);
        self.on_event(event, now)?;
        self.poll_watch(now)?;
        self.cut_if_due(now)?;
        self.drain(now)?;
        self.feed_archives(now)?;
        self.poll_bases(now);
        self.poll_witnesses(now);
        self.exit_if_done(now);
        Ok(std::mem::take(&mut self.actions))
    }

    fn on_event(&mut self, event: Event, now: EventTime) -> Result<(), Error> {
        match event {
            Event::Tick => {}
            Event::Watch { watch, message } if watch == self.watch_id => {
                self.on_watch(message, now)?
            }
            Event::Watch { .. } => {}
            Event::Committed { revision } => {
                let head = self.head();
                if self.committed.is_none_or(|(before, _)| Some(before) <= head) {
                    self.committed = Some((revision, now.elapsed));
                }
            }
            Event::Lease { id, ttl_s } => self.on_lease(id, ttl_s),
            Event::Opened { archive, end, has_hole, is_marked: ours, backlog, base_age } => {
                let base_due = now.elapsed + self.settings.base_interval.saturating_sub(base_age);
                self.update_archive(archive, |it| {
                    it.backlog =
                        backlog.filter(|until| !has_hole && end.is_some_and(|end| end < *until));
                });
                self.on_opened(archive, end, (ours, has_hole), base_due, now);
            }
            Event::LogCompared { archive, is_continued } => {
                self.on_log_compared(archive, is_continued)
            }
            Event::Unreachable { archive } => {
                self.update_archive(archive, |it| {
                    (it.is_unreachable, it.is_final_attempt) = (true, false);
                });
            }
            Event::Closed { archive, overtaken } => {
                self.update_archive(archive, |it| {
                    (it.is_open, it.is_writing, it.is_trusted) =
                        (false, false, it.is_trusted && !overtaken);
                });
                if overtaken {
                    // When the archive is reopened, it may contain another host's data.
                    self.actions.push_back(Action::Unmark { archive });
                }
            }
            Event::Written { archive, last } => self.update_archive(archive, |it| {
                (it.is_writing, it.last_write) = (false, now.elapsed);
                // A heartbeat's last revision precedes its first, so never move `end` backwards.
                it.end = it.end.max(Some(last));
            }),
            Event::LivenessWritten { archive } => self.update_archive(archive, |it| {
                (it.is_writing, it.last_write) = (false, now.elapsed);
            }),
            Event::PieceMissing { archive } => self.on_piece_missing(archive),
            Event::Snapshot { revision, compact } => self.on_snapshot(revision, compact, now),
            Event::SnapshotFailed => {
                self.snapshot_job = None;
                let wants_base = self.archives.iter().any(|it| it.needs_base);
                let patience = self.settings.retry_delay(self.snapshot_failures, wants_base);
                self.next_snapshot = now.elapsed + patience;
                self.snapshot_failures += 1;
            }
            Event::Base { archive, revision, is_new_timeline: moved } => {
                self.on_base(archive, revision, moved, now);
            }
            Event::Hashed { revision, took, suspects } => {
                self.on_hashed(revision, took, now);
                if suspects.contains(&self.witness.member) {
                    self.switch_member(now);
                }
            }
            Event::HashFailed => {
                self.hash_check = None;
                self.next_witness = now.elapsed + WITNESS_RETRY;
            }
            Event::Auth { auth, wants_base } => self.on_auth(auth, wants_base, now),
            Event::Compacted { watch, compaction } => self.record_compaction(watch, compaction),
            Event::BaseRequested => self.request_bases(now),
            Event::Stop => self.on_stop(now),
        }
        Ok(())
    }

    fn update_archive(&mut self, archive: usize, change: impl FnOnce(&mut Destination)) {
        if let Some(archive) = self.archives.get_mut(archive) {
            change(archive);
        }
    }

    /// Ignores a report from an earlier watch, which may belong to another timeline.
    fn record_compaction(&mut self, watch: u64, compaction: Compaction) {
        let is_new = |known: &Compaction| known.revision < compaction.revision;
        if watch == self.watch_id && self.compactions.last().is_none_or(is_new) {
            self.compactions.push(compaction);
        }
    }

    fn on_lease(&mut self, id: i64, ttl_s: Option<u64>) {
        self.pending_leases.remove(&id);
        match (&mut self.builder, ttl_s) {
            (Some(builder), Some(ttl_s)) => builder.add_lease(LeaseGrant { id, ttl_s }),
            // If the lease does exist, the next key attached to it triggers another lookup.
            _ => _ = self.known_leases.remove(&id),
        }
    }

    fn cut_if_due(&mut self, now: EventTime) -> Result<(), Error> {
        let Some(builder) = &self.builder else { return Ok(()) };
        // Wait briefly for pending lease lookups, so that the leases are stored with their keys.
        let wait = if self.pending_leases.is_empty() { Duration::ZERO } else { LEASE_LOOKUP_WAIT };
        let due = self.buffered_since.map(|since| since + self.settings.flush_interval + wait);
        let is_old = due.is_some_and(|due| now.elapsed >= due);
        let is_full = builder.bytes() >= self.settings.flush_bytes;
        match is_old || is_full {
            true => self.cut(now),
            false => Ok(()),
        }
    }

    /// Moves the buffered changes into the journal.
    fn cut(&mut self, now: EventTime) -> Result<(), Error> {
        self.buffered_since = None;
        let Some(builder) = self.builder.as_mut().filter(|builder| !builder.is_empty()) else {
            return Ok(());
        };
        builder.with_auth(self.auth).with_compactions(&self.compactions);
        let cut = builder.take_segment(self.witness, now.wall)?;
        let current = self.compactions.iter().rposition(|known| known.seen_at <= cut.last);
        self.compactions.drain(..current.unwrap_or(0));
        (self.last_journaled, self.journal_end) = (Some(cut.last), Some(cut.last));
        self.actions.push_back(Action::AppendJournal(cut));
        Ok(())
    }
}
