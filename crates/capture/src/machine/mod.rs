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

mod bases;
mod change;
pub(crate) mod continuity;
mod destination;
pub(crate) mod events;
mod state;
mod timeouts;
mod witnesses;

use change::{change_of, revision_of};
use continuity::{RecentDigests, Tail, TailMatch};
use events::{
    Action, CaptureSettings, Event, EventTime, Notice, SNAPSHOT_RETRY, WatchStart, WatchUpdate,
};
use rekindle_archive::format::segment::{AuthState, Compaction, LeaseGrant};
use rekindle_archive::{Error, SegmentBuilder, SourceMember};
use rekindle_client::Event as WatchEvent;
use rekindle_etcd::Revision;
use state::{Destination, HashCheck, SnapshotJob, WatchState};
use std::cmp::Ordering;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;
use timeouts::{
    BURST_LAG_FACTOR, DRAIN_TIMEOUT, FINAL_ATTEMPT_TIMEOUT, FIRST_PROGRESS_DELAY,
    FIRST_WITNESS_DELAY, IDLE_PROGRESS_INTERVAL, LEASE_LOOKUP_WAIT, LEASES_MAX, MEMBER_LAG_MAX,
    PROGRESS_EXPIRY, PROGRESS_TIMEOUT, RETRY_MAX, RETRY_MIN, SHUTDOWN_PROGRESS_INTERVAL,
    SHUTDOWN_TIMEOUT, SILENCE_THRESHOLD, SNAPSHOT_PROGRESS_INTERVAL, STALL_THRESHOLD,
    WITNESS_RETRY,
};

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

    /// Detects a stall of this host or the member, after which arrival times are not write times.
    fn detect_stall(&mut self, now: EventTime) {
        if matches!(self.watch, WatchState::Open { last_message: heard, .. } if now.elapsed >= heard + STALL_THRESHOLD)
        {
            self.delayed_until = now.elapsed + STALL_THRESHOLD;
        }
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

    /// Starts the shutdown. Unreachable archives get one more attempt.
    fn on_stop(&mut self, now: EventTime) {
        if self.stop_requested_at.is_none() {
            self.archives.iter_mut().for_each(|it| it.is_final_attempt = it.is_unreachable);
        }
        self.stop_requested_at =
            self.stop_requested_at.filter(|_| !std::mem::take(&mut self.is_upload_only));
        self.stop_requested_at.get_or_insert(now.elapsed);
        self.request_final_progress(now);
    }

    /// Sends the final progress request. All changes made before it arrive before its response.
    fn request_final_progress(&mut self, now: EventTime) {
        if self.stop_requested_at.is_some()
            && self.final_responses.is_none()
            && matches!(self.watch, WatchState::Open { .. })
        {
            self.final_responses = Some(self.pending_responses(now) + 1);
            self.request_progress(now);
        }
    }

    /// Whether `revision` is part of the current gapless run, so that later changes continue from
    /// it.
    fn is_in_run(&self, revision: Revision) -> bool {
        self.run_start.is_some_and(|run| run <= revision) && Some(revision) <= self.head()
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

    fn on_watch(&mut self, message: WatchUpdate, now: EventTime) -> Result<(), Error> {
        if let WatchState::Open { last_message: heard, last_request: asked } = &mut self.watch {
            (*heard, *asked) = (now.elapsed, None);
        }
        if !self.is_verifying_tail
            && matches!(message, WatchUpdate::Changes { .. } | WatchUpdate::Progress { .. })
        {
            // Reset the backoff only now, because etcd replays the known revisions for every watch,
            // even one that fails at once.
            self.watch_backoff = RETRY_MIN;
        }
        self.last_contact =
            Some(now.elapsed).filter(|_| !message.has_ended()).or(self.last_contact);
        match message {
            WatchUpdate::Started { from, witness, newest } => {
                self.watch = WatchState::Open { last_message: now.elapsed, last_request: None };
                self.progress_requests.clear();
                self.mark_snapshot_stale();
                self.watch_failed = false;
                self.on_watch_started(from, witness, newest, now)?;
                self.request_final_progress(now);
                Ok(())
            }
            WatchUpdate::Changes { events, witness, newest } => {
                self.witness = witness;
                self.on_changes(&events, now)?;
                self.observe_revision(newest, now);
                Ok(())
            }
            WatchUpdate::Progress { revision } => self.on_progress(revision, now),
            WatchUpdate::Ended { compacted } => {
                self.watch_id += 1;
                self.final_responses = self.final_responses.filter(|answers| *answers == 0);
                self.watch = WatchState::Due { at: self.watch_started_at + self.watch_backoff };
                (self.watch_backoff, self.watch_failed) =
                    ((self.watch_backoff * 2).min(RETRY_MAX), true);
                let last = self.tail.as_ref().map(Tail::revision);
                let began = self.recent.first().or(last);
                match compacted {
                    // The last known revision may still exist, so retry from there.
                    true if began < last && !self.tail.as_ref().is_some_and(Tail::has_mismatch) => {
                        self.recent = RecentDigests::default();
                    }
                    true => self.restart_from_newest(),
                    false => {}
                }
                Ok(())
            }
        }
    }

    fn on_watch_started(
        &mut self,
        from: Revision,
        witness: SourceMember,
        newest: Revision,
        now: EventTime,
    ) -> Result<(), Error> {
        (self.is_verifying_tail, self.watch_started_at) = (self.tail.is_some(), now.elapsed);
        self.live_after = Some(newest);
        if let Some(tail) = &self.tail
            && (tail.contradicts(witness) || newest < tail.revision())
        {
            let at = tail.revision().min(newest);
            return self.leave_timeline(at, now);
        }
        self.witness = witness;
        if self.builder.is_none() {
            // If etcd was compacted at the watch's start revision, that revision's deletes may be
            // missing.
            let next = self.tail.as_ref().map_or(from, Tail::revision).later(1);
            let first =
                self.initial_journal.filter(|_| self.tail.is_some()).map(|(first, _)| first);
            (self.builder, self.run_start) = (next.map(SegmentBuilder::new), first.or(next));
        }
        if let Some(last) = self.tail.as_ref().map(Tail::revision) {
            self.distrust_beyond(last);
        }
        self.is_cold_start = self.tail.is_none();
        if self.tail.is_none() {
            // There is no evidence that this watch continues any archive or the journal.
            let until = self.journal_end;
            if until > Some(from) {
                self.actions.push_back(Action::ClearJournal);
                self.journal_end = None;
            }
            self.distrust(until);
            self.last_journaled = None;
        }
        let from = self.builder.as_ref().map_or(from, SegmentBuilder::next);
        self.actions.push_back(Action::Notify(Notice::WatchStarted { from }));
        self.member_revision = None;
        self.observe_revision(newest, now);
        // This limit applies only at the start. A busy cluster briefly exceeds it later, when the
        // time limit applies first.
        if self.tail.is_some() && self.lag_revisions() > self.settings.max_lag_revisions {
            self.abandon_watch();
        }
        Ok(())
    }

    /// Processes watch events, one revision at a time.
    fn on_changes(&mut self, events: &[WatchEvent], now: EventTime) -> Result<(), Error> {
        for changes in events.chunk_by(|one, next| revision_of(one) == revision_of(next)) {
            let revision = changes.first().map(revision_of).unwrap_or_default();
            match self.compare_replayed(changes, revision) {
                TailMatch::Same | TailMatch::Before => {}
                TailMatch::Mismatch => return self.on_mismatch(revision, now),
                TailMatch::Compacted => {
                    // There is no evidence that this is the same timeline, so restart without a
                    // known revision.
                    self.end_watch(Duration::ZERO);
                    self.restart_from_newest();
                    return Ok(());
                }
            }
            self.is_cold_start = false;
            let Some(builder) = &mut self.builder else { return Ok(()) };
            if revision < builder.next() {
                // This revision is a replay.
                continue;
            }
            if revision > builder.next() {
                let first = builder.next();
                self.on_skipped_revisions(first);
                return Ok(());
            }
            let records: Vec<_> = changes.iter().filter_map(change_of).collect();
            builder.add(&records, now.wall)?;
            // A member whose disk stalls still answers, with its old revision.
            let is_late = self
                .committed
                .is_some_and(|(it, at)| revision <= it && now.elapsed >= at + STALL_THRESHOLD);
            if Some(revision) <= self.live_after || now.elapsed < self.delayed_until || is_late {
                builder.mark_last_unobserved();
            }
            self.buffered_since.get_or_insert(now.elapsed);
            let tail = Tail::from_changes(revision, self.witness, &records);
            self.recent.add(revision, tail.records());
            self.tail = Some(tail);
            self.look_up_leases(changes);
        }
        Ok(())
    }

    /// Requests a progress notification, unless the watch has only just started. Callers that need
    /// a response ask again.
    fn request_progress(&mut self, now: EventTime) {
        if (self.is_verifying_tail || self.is_cold_start)
            && now.elapsed < self.watch_started_at + FIRST_PROGRESS_DELAY
        {
            return;
        }
        let WatchState::Open { last_request: asked, .. } = &mut self.watch else { return };
        asked.get_or_insert(now.elapsed);
        self.progress_requests.push_back(now.elapsed);
        self.actions.push_back(Action::RequestProgress);
    }

    /// Returns the number of progress responses that may still arrive.
    fn pending_responses(&mut self, now: EventTime) -> u32 {
        self.progress_requests.retain(|asked| now.elapsed < *asked + PROGRESS_EXPIRY);
        u32::try_from(self.progress_requests.len()).unwrap_or(u32::MAX - 1)
    }

    /// Compares a replayed revision with its record while a new watch is being checked.
    fn compare_replayed(&mut self, changes: &[WatchEvent], revision: Revision) -> TailMatch {
        let Some(tail) = self.tail.as_mut().filter(|_| self.is_verifying_tail) else {
            return TailMatch::Same;
        };
        let records: Vec<_> = changes.iter().filter_map(change_of).collect();
        if self.recent.contradicts(revision, &records) {
            return TailMatch::Mismatch;
        }
        let found = tail.compare(revision, &records);
        if found == TailMatch::Same {
            tail.confirm();
        }
        self.is_verifying_tail = matches!(found, TailMatch::Before | TailMatch::Mismatch);
        found
    }

    fn look_up_leases(&mut self, changes: &[WatchEvent]) {
        for lease in changes.iter().filter_map(|event| Some(event.kv.as_ref()?.lease)) {
            if lease != 0 && self.known_leases.insert(lease) {
                self.pending_leases.insert(lease);
                self.actions.push_back(Action::LookUpLease { lease });
            }
        }
        if self.known_leases.len() > LEASES_MAX {
            self.known_leases.clear();
        }
    }

    fn on_progress(&mut self, revision: Revision, now: EventTime) -> Result<(), Error> {
        self.progress_requests.pop_front();
        self.final_responses = self.final_responses.map(|answers| answers.saturating_sub(1));
        if let Some(job) =
            self.snapshot_job.as_mut().filter(|it| it.revision.is_some() && !self.is_verifying_tail)
        {
            job.responses_needed = job.responses_needed.saturating_sub(1);
        }
        if let Some(members) = self.hash_check.as_mut().filter(|it| it.revision.is_some()) {
            members.responses_needed = members.responses_needed.saturating_sub(1);
        }
        self.is_cold_start = false;
        let head = self.head().unwrap_or_default();
        if self.is_verifying_tail {
            // The last known revision should have been replayed before this notification.
            let is_due = |tail: &&Tail| !tail.may_be_compacted() && revision >= tail.revision();
            if let Some(at) = self.tail.as_ref().filter(is_due).map(Tail::revision) {
                return self.on_mismatch(at, now);
            }
            // The revision may have been compacted, or the notification may have overtaken it. The
            // next event decides, or a base backup if no event arrives.
            let is_all = |tail: &&mut Tail| tail.may_be_compacted() && revision == tail.revision();
            if self.tail.as_mut().filter(is_all).is_some_and(Tail::record_mismatch) {
                self.is_verifying_tail = false;
                self.distrust(self.journal_end);
            }
        }
        match revision.cmp(&head) {
            Ordering::Greater => self.on_skipped_revisions(head.later(1).unwrap_or(head)),
            Ordering::Equal => (self.caught_up_at, self.member_revision) = (Some(now), None),
            Ordering::Less => {}
        }
        Ok(())
    }

    /// Records that a member is at revision `newest`, and abandons the watch if it lags too far.
    fn observe_revision(&mut self, newest: Revision, now: EventTime) {
        let head = self.head().unwrap_or_default();
        if self.member_revision.is_none_or(|(ahead, _)| ahead <= head) {
            self.member_revision = (newest > head).then_some((newest, now.elapsed));
        }
        if newest <= head {
            self.caught_up_at = Some(now);
        }
        if self.lag_revisions() > self.settings.max_lag_revisions.saturating_mul(BURST_LAG_FACTOR) {
            self.abandon_watch();
        }
    }

    /// Abandons a watch that is too far behind. A snapshot provides the missing revisions.
    fn abandon_watch(&mut self) {
        let revisions = self.lag_revisions();
        self.actions.push_back(Action::Notify(Notice::WatchLagging { revisions }));
        self.end_watch(Duration::ZERO);
        self.restart_from_newest();
    }

    /// Restarts the watch because it skipped revisions, starting with `first`.
    fn on_skipped_revisions(&mut self, first: Revision) {
        self.actions.push_back(Action::Notify(Notice::RevisionsSkipped { first }));
        self.end_watch(self.watch_started_at + self.watch_backoff);
        (self.watch_backoff, self.watch_failed) = ((self.watch_backoff * 2).min(RETRY_MAX), true);
    }

    /// Handles a member whose data differs from the record. Its disk may be faulty, so a second
    /// member must confirm the difference.
    fn on_mismatch(&mut self, at: Revision, now: EventTime) -> Result<(), Error> {
        if self.tail.as_mut().is_none_or(Tail::record_mismatch) {
            return self.leave_timeline(at, now);
        }
        self.switch_member(now);
        Ok(())
    }

    /// Ends the current timeline and discards all state about it.
    fn leave_timeline(&mut self, at: Revision, now: EventTime) -> Result<(), Error> {
        // Changes already received are still valid restore points.
        self.cut(now)?;
        let until = self.journal_end;
        self.actions.push_back(Action::Notify(Notice::Diverged { at }));
        self.end_watch(Duration::ZERO);
        self.actions.push_back(Action::ClearJournal);
        // The new timeline cannot be restored until it has a base backup.
        self.next_snapshot = self.next_snapshot.min(now.elapsed + SNAPSHOT_RETRY);
        (self.last_journaled, self.journal_end, self.builder, self.buffered_since) =
            (None, None, None, None);
        // These belong to the timeline that ended.
        self.auth = None;
        self.compactions.clear();
        self.snapshot_job.iter_mut().for_each(|job| job.waiting.clear());
        self.distrust(until);
        self.archives.iter_mut().for_each(|it| it.is_old_timeline = true);
        self.restart_from_newest();
        Ok(())
    }

    /// Marks a snapshot as stale if the watch ended while it was in progress, because it may belong
    /// to another timeline. Its base backup is still written, and another must follow. For a
    /// cluster whose watches never last, these are the only backups.
    fn mark_snapshot_stale(&mut self) {
        if let Some(job) =
            self.snapshot_job.as_mut().filter(|job| job.responses_needed > 0 && !job.is_stale)
        {
            job.is_stale = true;
        }
    }

    /// Requires a new base backup in every archive, because its timeline may not be the watched
    /// one. Journal pieces up to `until` still belong to the archives' timelines.
    fn distrust(&mut self, until: Option<Revision>) {
        self.initial_journal = None;
        self.actions.push_back(Action::UnmarkAll);
        for archive in &mut self.archives {
            let is_fed = archive.is_trusted && !archive.has_hole && archive.end.is_some();
            let backlog = if is_fed { until } else { archive.backlog };
            archive.backlog = backlog.filter(|until| archive.end < Some(*until));
            (archive.needs_base, archive.is_trusted, archive.base) = (true, false, None);
            // A base backup in progress is finished, but confirms nothing.
            archive.running_base.iter_mut().for_each(|making| making.is_stale = true);
        }
        self.snapshot_job.iter_mut().for_each(|job| job.is_stale = true);
    }

    /// Distrusts archives and snapshots that are ahead of `last`, where a new watch resumes. There
    /// is no evidence that the watch continues them.
    fn distrust_beyond(&mut self, last: Revision) {
        for (number, archive) in self.archives.iter_mut().enumerate() {
            if archive.is_trusted && archive.end.max(archive.base) > Some(last) {
                (archive.needs_base, archive.is_trusted, archive.base) = (true, false, None);
                self.actions.push_back(Action::Unmark { archive: number });
            }
            let making = archive.running_base.iter_mut().filter(|making| making.revision > last);
            making.for_each(|making| making.is_stale = true);
        }
        let job = self.snapshot_job.iter_mut().filter(|job| job.revision > Some(last));
        job.for_each(|job| job.is_stale = true);
    }

    /// Makes the next watch start at the cluster's newest revision instead of the last known one.
    fn restart_from_newest(&mut self) {
        (self.tail, self.is_verifying_tail, self.member_revision, self.caught_up_at) =
            (None, false, None, None);
        (self.recent, self.committed) = (RecentDigests::default(), None);
    }

    fn poll_watch(&mut self, now: EventTime) -> Result<(), Error> {
        if self.is_watch_finished(now) {
            return Ok(());
        }
        let flush = self.settings.flush_interval;
        match &mut self.watch {
            WatchState::Due { at } if *at <= now.elapsed => {
                if self.tail.is_none() {
                    // The next watch does not continue the buffered changes.
                    self.cut(now)?;
                    self.builder = None;
                }
                let tail = self.tail.as_ref().map(Tail::revision);
                let tail =
                    tail.map(|tail| WatchStart::Revision(self.recent.first().unwrap_or(tail)));
                let (watch, from) = (self.watch_id, tail.unwrap_or(WatchStart::Newest));
                self.actions.push_back(Action::Watch {
                    watch,
                    from,
                    switch_member: self.watch_failed,
                });
                (self.watch, self.watch_started_at) =
                    (WatchState::Opening { since: now.elapsed }, now.elapsed);
            }
            WatchState::Opening { since } if now.elapsed >= *since + PROGRESS_TIMEOUT * 3 => {
                self.switch_member(now)
            }
            WatchState::Open { last_request: Some(asked), .. }
                if now.elapsed >= *asked + PROGRESS_TIMEOUT =>
            {
                self.actions.push_back(Action::Notify(Notice::MemberUnresponsive {
                    member: self.witness.member,
                }));
                self.switch_member(now);
            }
            WatchState::Open { last_message: heard, last_request: asked } => {
                let is_last = self.stop_requested_at.is_some()
                    && self
                        .progress_requests
                        .back()
                        .is_none_or(|last| now.elapsed >= *last + SHUTDOWN_PROGRESS_INTERVAL);
                let is_quiet =
                    asked.is_none() && now.elapsed >= *heard + IDLE_PROGRESS_INTERVAL.min(flush);
                // A busy watch gets no other progress requests.
                let job = self
                    .snapshot_job
                    .as_mut()
                    .filter(|job| job.revision.is_some() && job.responses_needed > 0);
                let job = job.filter(|job| {
                    now.elapsed >= job.last_request + flush.min(SNAPSHOT_PROGRESS_INTERVAL)
                });
                if is_quiet || is_last || job.is_some() {
                    if let Some(job) = job {
                        job.last_request = now.elapsed;
                    }
                    self.request_progress(now);
                }
            }
            _ => {}
        }
        let late =
            self.member_revision.filter(|(_, at)| now.elapsed >= *at + self.settings.max_lag_time);
        let late = late.filter(|_| !self.is_cold_start);
        if let (Some(_), WatchState::Open { .. }) = (late, &self.watch) {
            self.abandon_watch();
        }
        // The member does not know that it lags, or it would have reported a newer revision.
        let head = self.head();
        let missing =
            self.committed.filter(|(agreed, _)| Some(*agreed) > head && !self.is_cold_start);
        if let (Some((cluster, at)), WatchState::Open { .. }) = (missing, &self.watch)
            && now.elapsed >= at + MEMBER_LAG_MAX
        {
            self.actions.push_back(Action::Notify(Notice::MemberLagging { cluster }));
            self.committed = None;
            self.switch_member(now);
        }
        Ok(())
    }

    /// Switches the watch to another member, because this one is unresponsive or disagrees with the
    /// others.
    fn switch_member(&mut self, now: EventTime) {
        self.end_watch(now.elapsed);
        self.watch_failed = true;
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

    /// Cuts the received changes at shutdown. A snapshot in progress keeps the watch open.
    /// Otherwise the watch is closed, or the archives would never catch up with a busy cluster.
    fn drain(&mut self, now: EventTime) -> Result<(), Error> {
        if !self.is_watch_finished(now) {
            return Ok(());
        }
        if self.snapshot_job.is_none() && !matches!(self.watch, WatchState::Due { .. }) {
            self.end_watch(Duration::MAX);
        }
        let is_first = !std::mem::replace(&mut self.is_drained, true);
        match is_first || self.snapshot_job.is_none() {
            true => self.cut(now),
            false => Ok(()),
        }
    }

    /// Closes the watch, ignores its remaining messages, and schedules the next watch for `at`.
    fn end_watch(&mut self, at: Duration) {
        self.actions.push_back(Action::EndWatch);
        self.watch_id += 1;
        self.watch = WatchState::Due { at };
    }

    /// Whether shutdown was requested and all earlier changes have arrived, or the wait for them
    /// has timed out.
    fn is_watch_finished(&self, now: EventTime) -> bool {
        let is_late = |at| now.elapsed >= at + DRAIN_TIMEOUT;
        self.stop_requested_at.is_some_and(|at| self.is_complete() || is_late(at))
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

    /// Sends each idle archive its next journal piece, a heartbeat or a liveness marker.
    fn feed_archives(&mut self, now: EventTime) -> Result<(), Error> {
        for (number, archive) in self.archives.iter_mut().enumerate() {
            let Some(end) = archive.end.filter(|_| archive.is_open && !archive.is_writing) else {
                continue;
            };
            if archive.needs_base {
                if let Some(from) = end.later(1).filter(|from| Some(*from) <= archive.backlog) {
                    (archive.is_writing, archive.is_appending) = (true, true);
                    self.actions.push_back(Action::Write { archive: number, from });
                    continue;
                }
                archive.backlog = None;
                // Keep standby hosts from taking over while this host waits for a base backup.
                let is_fresh =
                    self.caught_up_at.is_some_and(|fresh| fresh.elapsed > archive.last_write);
                if is_fresh && now.elapsed >= archive.last_write + self.settings.flush_interval {
                    (archive.is_writing, archive.is_appending) = (true, false);
                    self.actions.push_back(Action::WriteLiveness { archive: number });
                }
                continue;
            }
            if let Some(from) = end.later(1).filter(|_| self.last_journaled > Some(end)) {
                (archive.is_writing, archive.is_appending) = (true, true);
                self.actions.push_back(Action::Write { archive: number, from });
                continue;
            }
            let Some(fresh) = self.caught_up_at.filter(|fresh| fresh.elapsed > archive.last_write)
            else {
                continue;
            };
            let is_due = now.elapsed >= archive.last_write + self.settings.flush_interval;
            let is_all = self
                .builder
                .as_ref()
                .is_some_and(|builder| builder.is_empty() && Some(builder.next()) == end.later(1));
            if is_due && is_all && self.stop_requested_at.is_none() {
                (archive.is_writing, archive.is_appending) = (true, false);
                let next = end.later(1).unwrap_or(end);
                let mut builder = SegmentBuilder::new(next);
                builder.with_auth(self.auth).with_compactions(&self.compactions);
                let cut = builder.take_segment(self.witness, fresh.wall)?;
                self.actions.push_back(Action::WriteHeartbeat { archive: number, cut });
            } else if now.elapsed >= archive.last_write + self.settings.flush_interval * 3 / 2 {
                // Changes that arrived just before a heartbeat was due wait for their own flush. A
                // standby must not mistake that delay for a failure.
                (archive.is_writing, archive.is_appending) = (true, false);
                self.actions.push_back(Action::WriteLiveness { archive: number });
            }
        }
        Ok(())
    }

    fn exit_if_done(&mut self, now: EventTime) {
        let Some(stopping) =
            self.stop_requested_at.filter(|_| !self.has_exited && self.is_watch_finished(now))
        else {
            return;
        };
        let has_all = |archive: &Destination| {
            if self.is_upload_only
                && (!archive.is_open || archive.needs_base && !archive.is_compared)
            {
                // The pending comparison may still show that the journal continues this archive.
                return false;
            }
            if archive.is_final_attempt && now.elapsed < stopping + FINAL_ATTEMPT_TIMEOUT {
                return false;
            }
            let waits = archive.is_open && archive.end.is_some() && !archive.needs_base;
            let has_backlog = archive.is_open && archive.backlog.is_some();
            let has_come = !waits || archive.end >= self.last_journaled;
            !archive.is_writing && archive.running_base.is_none() && !has_backlog && has_come
        };
        let is_whole = self.snapshot_job.is_none()
            && self.buffered_since.is_none()
            && self.archives.iter().all(has_all);
        if is_whole || now.elapsed >= stopping + SHUTDOWN_TIMEOUT {
            self.has_exited = true;
            self.actions.push_back(Action::EndWatch);
            self.actions.push_back(Action::Exit);
        }
    }
}
