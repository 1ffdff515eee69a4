//! Handles the messages of the watch, and decides when to open, probe or abandon it.

use super::Machine;
use super::change::{change_of, revision_of};
use super::continuity::{RecentDigests, Tail, TailMatch};
use super::events::{Action, EventTime, WatchStart, WatchUpdate};
use super::timeouts::{
    BURST_LAG_FACTOR, FIRST_PROGRESS_DELAY, IDLE_PROGRESS_INTERVAL, LEASES_MAX, MEMBER_LAG_MAX,
    PROGRESS_EXPIRY, PROGRESS_TIMEOUT, RETRY_MAX, RETRY_MIN, SHUTDOWN_PROGRESS_INTERVAL,
    SNAPSHOT_PROGRESS_INTERVAL, STALL_THRESHOLD,
};
use super::watch::WatchState;
use crate::status::Notice;
use rekindle_archive::{Error, SegmentBuilder, SourceMember};
use rekindle_client::Event as WatchEvent;
use rekindle_etcd::Revision;
use std::cmp::Ordering;
use std::time::Duration;

impl Machine {
    /// Detects a stall of this host or the member, after which arrival times are not write times.
    pub(super) fn detect_stall(&mut self, now: EventTime) {
        if matches!(self.watch, WatchState::Open { last_message: heard, .. } if now.elapsed >= heard + STALL_THRESHOLD)
        {
            self.delayed_until = now.elapsed + STALL_THRESHOLD;
        }
    }

    pub(super) fn on_watch(&mut self, message: WatchUpdate, now: EventTime) -> Result<(), Error> {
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

    pub(super) fn on_watch_started(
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
    pub(super) fn on_changes(
        &mut self,
        events: &[WatchEvent],
        now: EventTime,
    ) -> Result<(), Error> {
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
    pub(super) fn request_progress(&mut self, now: EventTime) {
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
    pub(super) fn pending_responses(&mut self, now: EventTime) -> u32 {
        self.progress_requests.retain(|asked| now.elapsed < *asked + PROGRESS_EXPIRY);
        u32::try_from(self.progress_requests.len()).unwrap_or(u32::MAX - 1)
    }

    /// Compares a replayed revision with its record while a new watch is being checked.
    pub(super) fn compare_replayed(
        &mut self,
        changes: &[WatchEvent],
        revision: Revision,
    ) -> TailMatch {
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

    pub(super) fn look_up_leases(&mut self, changes: &[WatchEvent]) {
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

    pub(super) fn on_progress(&mut self, revision: Revision, now: EventTime) -> Result<(), Error> {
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
    pub(super) fn observe_revision(&mut self, newest: Revision, now: EventTime) {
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
    pub(super) fn abandon_watch(&mut self) {
        let revisions = self.lag_revisions();
        self.actions.push_back(Action::Notify(Notice::WatchLagging { revisions }));
        self.end_watch(Duration::ZERO);
        self.restart_from_newest();
    }

    /// Restarts the watch because it skipped revisions, starting with `first`.
    pub(super) fn on_skipped_revisions(&mut self, first: Revision) {
        self.actions.push_back(Action::Notify(Notice::RevisionsSkipped { first }));
        self.end_watch(self.watch_started_at + self.watch_backoff);
        (self.watch_backoff, self.watch_failed) = ((self.watch_backoff * 2).min(RETRY_MAX), true);
    }

    pub(super) fn poll_watch(&mut self, now: EventTime) -> Result<(), Error> {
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
    pub(super) fn switch_member(&mut self, now: EventTime) {
        self.end_watch(now.elapsed);
        self.watch_failed = true;
    }

    /// Closes the watch, ignores its remaining messages, and schedules the next watch for `at`.
    pub(super) fn end_watch(&mut self, at: Duration) {
        self.actions.push_back(Action::EndWatch);
        self.watch_id += 1;
        self.watch = WatchState::Due { at };
    }
}
