//! Turns the reports of threads and tasks into events for the state machine.

use super::api::Error;
use super::bases::SpooledSnapshot;
use super::early_bases::LogSinceBase;
use super::shared::WorkerReport;
use super::standby::BaseDemand;
use super::writer::{WriterCommand, requires_reopen};
use super::{ArchiveHandle, Driver, witness};
use crate::machine::events::{Event, WatchUpdate};
use crate::status::{CaptureEvent, Notice};
use rekindle_archive::{Archive, ClaimHandle, LogEnd, PublishedBase};
use rekindle_etcd::Revision;

impl Driver {
    /// Handles a report, and returns the event for the state machine, if any.
    pub(super) fn on_report(
        &mut self,
        report: WorkerReport,
        emit: &mut dyn FnMut(CaptureEvent),
    ) -> Result<Option<Event>, Error> {
        match report {
            WorkerReport::Event(event) => {
                if let Event::Watch { message: WatchUpdate::Started { witness, .. }, .. } = &event {
                    self.cluster_id.set(witness.cluster);
                }
                Ok(Some(event))
            }
            WorkerReport::Auth(auth) => {
                let now = (auth.enabled, auth.revision);
                let before = self.auth.replace(now);
                if before.is_some_and(|before| before != now) {
                    self.observed.lock().base_demand = Some(BaseDemand::auth_changed((self.now)()));
                }
                let follows = self.journal.newest().is_some();
                let is_known = bases_cover_auth(now, before, self.journal.auth(), follows);
                Ok(Some(Event::Auth { auth, wants_base: !is_known && before != Some(now) }))
            }
            WorkerReport::Polled { members, is_auth_unseen } => {
                let is_due = [self.on_members(members), self.is_base_due_early(is_auth_unseen)];
                Ok(is_due.contains(&true).then_some(Event::BaseRequested))
            }
            WorkerReport::Emit(event) => {
                if let CaptureEvent::StandingBy { archive, .. } = event {
                    self.on_standby(archive)?;
                }
                emit(event);
                Ok(None)
            }
            WorkerReport::Hashed(Err(reason)) => Ok(Some(self.on_no_hashes(reason, emit))),
            WorkerReport::Hashed(Ok(check)) => Ok(Some(self.on_hashes(check, emit))),
            WorkerReport::Stored { archive, entry, bytes: (records, stored) } => {
                if let Some(destination) = self.destinations.get_mut(archive) {
                    destination.log_since_base.add(records);
                    destination.status.record_bytes += records;
                    destination.status.stored_bytes += stored;
                    if let Some((archive, (timeline, entry))) =
                        destination.archive.as_ref().zip(entry)
                    {
                        self.journal.record_stored(archive.id(), timeline, &entry);
                    }
                }
                Ok(None)
            }
            WorkerReport::Reached { archive, handle, current } => {
                if let Some(destination) = self.destinations.get_mut(archive) {
                    (destination.archive, destination.current_timeline) = (Some(handle), current);
                }
                Ok(None)
            }
            WorkerReport::LogCompared { archive, is_continued } => {
                if let Some(destination) =
                    self.destinations.get_mut(archive).filter(|_| is_continued)
                {
                    destination.base_timeline = destination.timeline;
                }
                Ok(Some(Event::LogCompared { archive, is_continued }))
            }
            WorkerReport::Seen { archive, last } => {
                if let Some(destination) = self.destinations.get_mut(archive) {
                    destination.status.seen = last;
                }
                Ok(None)
            }
            WorkerReport::Refused(error) => Err(error.into()),
            WorkerReport::ClaimReleased { archive } => self.link_as_standby(archive).map(|()| None),
            WorkerReport::Opened { archive, log, claim } => {
                self.on_claimed(archive, claim, emit)?;
                Ok(self.on_opened(archive, log))
            }
            WorkerReport::Snapshot(taken) => {
                let SpooledSnapshot { revision, compact_revision: compact, .. } = *taken;
                self.snapshot = Some(taken);
                Ok(Some(Event::Snapshot { revision, compact }))
            }
            WorkerReport::Base { archive, result } => self.on_base(archive, result, emit),
        }
    }

    /// Records that another host writes to an archive.
    fn on_standby(&mut self, archive: usize) -> Result<(), Error> {
        if let Some(destination) = self.destinations.get_mut(archive) {
            destination.status.is_standby = true;
        }
        self.link_as_standby(archive)
    }

    /// Records in the journal which timeline another host writes, or wrote last.
    fn link_as_standby(&mut self, archive: usize) -> Result<(), Error> {
        let Some(destination) = self.destinations.get(archive) else { return Ok(()) };
        let there = destination.archive.as_ref().map(Archive::id).zip(destination.current_timeline);
        // The other host may not have noticed yet that the cluster has left this
        // timeline.
        if let Some((archive, timeline)) = there
            && self.journal.abandoned_timeline(archive) != Some(timeline)
        {
            self.journal.link_as_standby(archive, timeline)?;
            if self.journal.linked_timeline(archive) != Some(timeline) {
                self.journal.limit_link(archive)?;
            }
        }
        Ok(())
    }

    /// Returns whether the members have changed, also while capture was stopped.
    fn on_members(&mut self, members: Option<String>) -> bool {
        let Some(members) = members else { return false };
        let before = self.membership.replace(members.clone()).or_else(|| self.journal.members());
        // A new cluster gets a base backup anyway.
        let before = before.filter(|before| before.lines().next() == members.lines().next());
        // The journal of an earlier release has no members, and the next base backup may be a day away.
        let is_unknown = self.journal.newest().is_some() && !self.machine.has_pending_bases();
        before.map_or(is_unknown && self.has_early_bases, |before| before != members)
    }

    fn is_base_due_early(&mut self, is_auth_unseen: bool) -> bool {
        let head = self.observed.lock().head;
        let Some(head) = head.filter(|_| self.has_early_bases) else { return false };
        let mut is_due = false;
        for ArchiveHandle { status, log_since_base, .. } in &mut self.destinations {
            is_due |= log_since_base.take_due(status, head, is_auth_unseen, (self.now)());
        }
        is_due
    }

    /// Stores the claim on a newly opened archive, and moves the buffered changes to the journal.
    /// Another process may have archived them, and only the journal is compared with the archive.
    fn on_claimed(
        &mut self,
        archive: usize,
        claim: Option<ClaimHandle>,
        emit: &mut dyn FnMut(CaptureEvent),
    ) -> Result<(), Error> {
        let Some(destination) = self.destinations.get_mut(archive) else { return Ok(()) };
        destination.claim = claim;
        for action in self.machine.flush(self.event_time())? {
            self.execute(action, emit)?;
        }
        Ok(())
    }

    /// Compares a newly opened archive with the journal, and builds its `Opened` event.
    fn on_opened(&mut self, archive: usize, log: Option<LogEnd>) -> Option<Event> {
        let destination = self.destinations.get_mut(archive)?;
        let base_age = destination.on_opened(log, (self.now)());
        let id = destination.archive.as_ref().map(Archive::id);
        let link =
            id.zip(log).and_then(|(id, log)| self.journal.link_to(id).writer_of(log.timeline));
        let view = self.journal_view(archive, Revision::MAX);
        let until =
            link.and(view.as_ref().zip(log)).and_then(|(view, log)| view.continues_until(&log));
        let is_marked = until == Some(Revision::MAX);
        if let Some(view) = view {
            if !is_marked {
                self.send_command(archive, WriterCommand::Compare(view.clone()));
            }
            if self.journal.last().is_some() {
                self.send_command(archive, WriterCommand::ResumeMerging(view));
            }
        }
        let has_hole = log.is_some_and(|log| log.has_gap);
        // A base backup may have been saved by another process while this host could not write the
        // change log.
        let has_next = |end: &Revision| {
            end.later(1).and_then(|it| self.journal.entry_containing(it)).is_some()
        };
        let followed =
            log.and_then(|log| log.last_captured).filter(|end| !has_hole && has_next(end));
        let end = followed.or(log.map(|log| log.last));
        let backlog = until.filter(|_| !is_marked);
        Some(Event::Opened { archive, end, has_hole, is_marked, backlog, base_age })
    }

    /// Compares the member hashes, reports any disagreement, and records members that differ from
    /// the majority as suspect.
    fn on_hashes(
        &mut self,
        check: witness::HashCheckResult,
        emit: &mut dyn FnMut(CaptureEvent),
    ) -> Event {
        let witness::HashCheckResult { revision, hashes, lagging, source } = check;
        let members = hashes.len();
        let disagreement = witness::find_disagreement(&hashes);
        let judgement = witness::HashVerdict::from_hashes(&hashes);
        self.watcher.members().update_suspects(&judgement);
        emit(match disagreement {
            Some(disagreement) => CaptureEvent::Disagreement(disagreement),
            None => CaptureEvent::HashesMatch { members, revision, lagging },
        });
        self.hashes = hashes.into();
        Event::Hashed { revision, source, suspects: judgement.suspects }
    }

    /// Reports why a HashKV check has no result.
    fn on_no_hashes(
        &mut self,
        reason: witness::NoHashes,
        emit: &mut dyn FnMut(CaptureEvent),
    ) -> Event {
        match reason {
            witness::NoHashes::Failed(cause) => {
                emit(CaptureEvent::HashCheckFailed { cause });
                Event::HashFailed
            }
            witness::NoHashes::Compacted => Event::HashUnavailable,
            witness::NoHashes::ScanTooLong { awaits_compactions } => {
                if !std::mem::replace(&mut self.has_reported_skipped_scan, true) {
                    emit(CaptureEvent::HashScanSkipped { awaits_compactions });
                }
                Event::HashUnavailable
            }
        }
    }

    /// Handles the result of a base backup.
    fn on_base(
        &mut self,
        archive: usize,
        result: Result<Box<PublishedBase>, rekindle_archive::Error>,
        emit: &mut dyn FnMut(CaptureEvent),
    ) -> Result<Option<Event>, Error> {
        let Some(destination) = self.destinations.get_mut(archive) else { return Ok(None) };
        let (mut base, mut moved) = (None, false);
        let begins = std::mem::take(&mut destination.starts_timeline);
        match result {
            Ok(written) => {
                if begins {
                    self.journal.mark_timeline_started(written.facts.archive)?;
                }
                let (timeline, revision) = (Some(written.facts.timeline), written.facts.last);
                (destination.base_timeline, destination.current_timeline) = (timeline, timeline);
                destination.status.base = Some((revision, written.facts.state_at));
                destination.log_since_base = LogSinceBase::default();
                destination.status.verified =
                    written.comparison.is_fully_verified().then_some(revision);
                (base, moved) = (Some(revision), destination.timeline != timeline);
                if moved {
                    let _ = destination.commands.send(WriterCommand::Reopen);
                }
                // Without a journal, a rollback is noticed only by the base backup.
                if written.has_diverged && !begins {
                    emit(CaptureEvent::Notice(Notice::Diverged { at: revision }));
                }
                let is_unconfirmed = written.is_unconfirmed;
                let divergence = destination.divergence.take();
                emit(CaptureEvent::BaseWritten { archive, written, divergence });
                if let Some(timeline) = timeline.filter(|_| moved && destination.timeline.is_some())
                {
                    let notice = Notice::NewTimeline { archive, timeline, is_unconfirmed };
                    emit(CaptureEvent::Notice(notice));
                }
            }
            Err(rekindle_archive::Error::WriterSuperseded { host, .. }) => {
                // Another host has started writing to the archive, so this host stands by.
                destination.status.is_standby = true;
                let _ = destination.commands.send(WriterCommand::StandBy);
                emit(CaptureEvent::StandingBy { archive, host });
            }
            Err(rekindle_archive::Error::KeysChanged { .. }) => {
                // The base backup is retried with the new keys. If they are refused, the writer reports that.
                let _ = destination.commands.send(WriterCommand::Reopen);
            }
            Err(error) => {
                // Before the first base backup, no write to the change log notices stale credentials.
                if destination.claim.is_none() && requires_reopen(&error) {
                    let _ = destination.commands.send(WriterCommand::Reopen);
                }
                emit(CaptureEvent::BaseFailed { archive, error });
            }
        }
        Ok(Some(Event::Base { archive, revision: base, is_new_timeline: moved }))
    }
}

/// Whether the base backups have, or will have, the auth state `now`. `remembered` is the state in
/// the last base backup. On the first check of a new capture, the first base backup is still to
/// come.
fn bases_cover_auth(
    now: (bool, u64),
    before: Option<(bool, u64)>,
    remembered: Option<(bool, u64)>,
    follows: bool,
) -> bool {
    remembered == Some(now) || before.is_none() && !follows
}

#[cfg(test)]
mod tests {
    use super::bases_cover_auth;

    /// An auth change must trigger a base backup even if no key was written since the first one.
    #[test]
    fn auth_change_triggers_base_in_idle_cluster() {
        let (old, new) = (Some((false, 1)), (true, 2));
        assert!(bases_cover_auth(new, None, None, false), "the first base is to come");
        assert!(!bases_cover_auth(new, old, None, false));
        assert!(!bases_cover_auth(new, old, old, false));
        assert!(
            !bases_cover_auth(new, None, old, true),
            "the users changed while capture was stopped"
        );
        assert!(bases_cover_auth(new, None, Some(new), true));
    }
}
