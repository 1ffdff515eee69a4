//! The loop that feeds events to the state machine and executes its actions.
//!
//! The loop never waits for the network. The tasks and threads from `start` do that, and `reports`
//! turns their results into events.

pub(crate) mod api;
mod bases;
mod cluster_choice;
mod compactions;
mod early_bases;
mod journals;
mod members;
mod memory;
mod merger;
mod old_journals;
mod reports;
mod shared;
mod standby;
mod start;
mod watcher;
mod witness;
mod writer;

pub use journals::journals_in;

use crate::machine::Machine;
use crate::machine::events::{Action, Event, EventTime};
use crate::status::{ArchiveStatus, CaptureEvent, CaptureStatus, Notice, WriteActivity};
use api::{CaptureOutcome, CaptureSignals, Error};
use bases::{BaseSpawner, PriorArchiveState, SnapshotThread, SpooledSnapshot};
use early_bases::LogSinceBase;
use old_journals::OldJournals;
use parking_lot::Mutex;
use rekindle_archive::format::TimelineId;
use rekindle_archive::format::header::Moment;
use rekindle_archive::{Archive, ClaimHandle, Journal, JournalView, LogEnd, MemberHash};
use rekindle_etcd::Revision;
use shared::{AbandonedTimelines, ReportSender, SharedClusterId, WorkerReport};
use standby::{BaseDemand, Observed};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Sender, channel};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use watcher::Watcher;
use witness::HashCollector;
use writer::WriterCommand;

/// Maximum idle time before the state machine receives a tick.
const TICK_INTERVAL: Duration = Duration::from_millis(50);
/// The same for an idle cluster. Each tick wakes two threads, and one agent may capture a hundred
/// clusters.
const IDLE_TICK_INTERVAL: Duration = Duration::from_millis(500);
/// Time without a new revision after which a cluster is idle.
const IDLE_AFTER: Duration = Duration::from_secs(10);
/// A loop iteration that takes this long means that the process was frozen or blocked on a disk.
/// The watch is then closed, because etcd would replay everything that it missed and block writes
/// meanwhile.
const FREEZE_THRESHOLD: Duration = Duration::from_secs(10);
/// Interval between status reports.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum wait at exit for the release of the claims, and for the upload of old journals.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

/// The driver's input channels.
struct Channels {
    report_rx: mpsc::UnboundedReceiver<WorkerReport>,
    watch_rx: mpsc::Receiver<WorkerReport>,
}

/// The driver's state for one archive.
struct ArchiveHandle {
    /// The opened archive, or `None` until it is first reached.
    archive: Option<Archive>,
    /// The cluster's timeline in this archive, as of the last check.
    current_timeline: Option<TimelineId>,
    /// Channel to the archive's writer thread.
    commands: Sender<WriterCommand>,
    /// Whether the base backup in progress starts a new timeline, and the cluster has not left the
    /// new timeline since.
    starts_timeline: bool,
    /// The divergence of the members in the snapshot of the base backup in progress.
    divergence: Option<String>,
    /// The timeline being written.
    timeline: Option<TimelineId>,
    /// This host's most recent claim on the timeline being written.
    claim: Option<ClaimHandle>,
    /// Timeline of the last base backup that this host wrote to the archive.
    base_timeline: Option<TimelineId>,
    /// The archive's status, except for the fields that the state machine tracks.
    status: ArchiveStatus,
    log_since_base: LogSinceBase,
}

impl ArchiveHandle {
    fn new(commands: Sender<WriterCommand>) -> Self {
        Self {
            archive: None,
            current_timeline: None,
            starts_timeline: false,
            divergence: None,
            commands,
            timeline: None,
            claim: None,
            base_timeline: None,
            status: ArchiveStatus::default(),
            log_since_base: LogSinceBase::default(),
        }
    }

    /// Records that the change log was opened, and returns the age of the newest base backup.
    fn on_opened(&mut self, log: Option<LogEnd>, now: Moment) -> Duration {
        self.timeline = log.map(|log| log.timeline);
        self.status.is_standby = false;
        self.status.seen = None;
        self.status.base = log.map(|log| (log.base, log.base_at));
        self.log_since_base =
            log.map(|log| LogSinceBase::existing(log.base, log.last)).unwrap_or_default();
        let age = log.map_or(0, |log| now.0.saturating_sub(log.base_at.0));
        Duration::from_millis(u64::try_from(age).unwrap_or(0))
    }
}

/// Executes the state machine's actions. Fields that use the runtime are declared before it, so
/// that they are dropped first.
struct Driver {
    machine: Machine,
    cluster_id: SharedClusterId,
    journal: Journal,
    old_journals: OldJournals,
    abandoned: AbandonedTimelines,
    destinations: Vec<ArchiveHandle>,
    snapshots: SnapshotThread,
    /// The snapshot from which base backups are currently started.
    snapshot: Option<Arc<SpooledSnapshot>>,
    bases: BaseSpawner,
    watcher: Watcher,
    hash_collector: Arc<HashCollector>,
    /// Whether the user has been told that a scan was skipped.
    has_reported_skipped_scan: bool,
    /// The most recent member hashes.
    hashes: Arc<[MemberHash]>,
    /// Whether authentication is enabled, and the auth revision.
    auth: Option<(bool, u64)>,
    /// A description of the cluster's members.
    membership: Option<String>,
    /// See [`CaptureSettings::has_early_bases`](crate::CaptureSettings::has_early_bases).
    has_early_bases: bool,
    /// [`IDLE_TICK_INTERVAL`], or less if standbys expect a sign of life more often.
    idle_tick: Duration,
    /// The cluster's state, for the writer threads that stand by.
    observed: Arc<Mutex<Observed>>,
    reports: ReportSender,
    started_at: Instant,
    now: fn() -> Moment,
    runtime: Runtime,
}

impl Driver {
    fn run(
        &mut self,
        Channels { mut report_rx, mut watch_rx }: Channels,
        CaptureSignals { stop, base }: CaptureSignals<'_>,
        emit: &mut dyn FnMut(CaptureEvent),
    ) -> Result<CaptureOutcome, Error> {
        let (mut status, mut here, mut stopping) = (Instant::now(), Instant::now(), false);
        let (mut head, mut changed_at) = (None, Instant::now());
        loop {
            if std::mem::replace(&mut head, self.machine.head()) != head {
                changed_at = Instant::now();
            }
            let is_idle =
                changed_at.elapsed() >= IDLE_AFTER && !stopping && self.snapshot.is_none();
            let tick = if is_idle { self.idle_tick } else { TICK_INTERVAL };
            let next = async {
                tokio::select! {
                    biased;
                    report = report_rx.recv() => report,
                    report = watch_rx.recv() => report,
                    () = tokio::time::sleep(tick) => None,
                }
            };
            let event = match self.runtime.block_on(next) {
                Some(report) => self.on_report(report, emit)?,
                None => Some(Event::Tick),
            };
            let absence = std::mem::replace(&mut here, Instant::now()).elapsed();
            let broken_off = if absence < FREEZE_THRESHOLD { None } else { self.watcher.abort() };
            let stopped = stop.load(Ordering::Relaxed).then_some(Event::Stop);
            let ends = stopped.is_some() && !std::mem::replace(&mut stopping, true);
            if ends {
                emit(CaptureEvent::Stopping);
            }
            let wanted = base.swap(false, Ordering::Relaxed).then_some(Event::BaseRequested);
            if wanted.is_some() {
                self.observed.lock().base_demand = Some(BaseDemand::signalled((self.now)()));
            }
            if ends || wanted.is_some() {
                (0..self.destinations.len())
                    .for_each(|archive| self.send_command(archive, WriterCommand::RetryNow));
            }
            let mut ended = false;
            for event in broken_off.into_iter().chain(event).chain(wanted).chain(stopped) {
                for action in self.machine.step(event, self.event_time())? {
                    ended |= action == Action::Exit;
                    self.execute(action, emit)?;
                }
            }
            self.publish_observed();
            if ended {
                self.release_claims();
                return Ok(self.outcome());
            }
            if status.elapsed() >= STATUS_INTERVAL {
                status = Instant::now();
                let activity = self.machine.take_activity(self.event_time());
                emit(CaptureEvent::CaptureStatus(CaptureStatus { activity, ..self.status() }));
            }
        }
    }

    fn event_time(&self) -> EventTime {
        EventTime { wall: (self.now)(), elapsed: self.started_at.elapsed() }
    }

    /// Tells the writer threads which timelines the cluster has left.
    fn publish_abandoned(&self) {
        let archives =
            self.destinations.iter().filter_map(|it| it.archive.as_ref().map(Archive::id));
        let left = archives.filter_map(|id| Some((id, self.journal.abandoned_timeline(id)?)));
        *self.abandoned.lock() = left.collect();
    }

    fn publish_observed(&self) {
        let mut observed = self.observed.lock();
        observed.cluster = Some(self.cluster_id.get());
        observed.head = self.machine.head();
        observed.is_watching = self.machine.is_watch_verified();
    }

    /// Releases the claims of this host, so that the next capture writes at once.
    fn release_claims(&self) {
        let (pending, done) = channel();
        for destination in &self.destinations {
            let _ = destination.commands.send(WriterCommand::Release(pending.clone()));
        }
        drop(pending);
        let _ = done.recv_timeout(RELEASE_TIMEOUT);
    }

    fn status(&self) -> CaptureStatus {
        let status = |(number, destination): (usize, &ArchiveHandle)| {
            // After a restart, only the journal knows which timeline was left.
            let left = destination
                .archive
                .as_ref()
                .and_then(|it| self.journal.abandoned_timeline(it.id()));
            let written = self.machine.end_on_timeline(number);
            let written = written.filter(|_| left.is_none() || left != destination.timeline);
            ArchiveStatus { written, ..destination.status.clone() }
        };
        CaptureStatus {
            head: self.machine.head(),
            lag_revisions: self.machine.lag_revisions(),
            lag_duration: self.machine.lag_duration(self.started_at.elapsed()),
            silent_for: self.machine.silent_for(self.started_at.elapsed()),
            is_silent: self.machine.is_silent(self.started_at.elapsed()),
            archives: self.destinations.iter().enumerate().map(status).collect(),
            activity: WriteActivity::default(),
        }
    }

    fn outcome(&self) -> CaptureOutcome {
        let (status, kept) = (self.status(), self.machine.last_journaled());
        let incomplete = self.old_journals.finish(RELEASE_TIMEOUT);
        let lacks = |(number, archive): &(usize, &ArchiveStatus)| {
            !archive.is_standby && (archive.written.is_none() || archive.written < kept)
                || incomplete.contains(number)
        };
        let lacking = status.archives.iter().enumerate().filter(lacks);
        let lacking = lacking.map(|(number, _)| number).collect();
        CaptureOutcome {
            status,
            is_complete: self.machine.is_complete(),
            incomplete_archives: lacking,
        }
    }

    fn execute(&mut self, action: Action, emit: &mut dyn FnMut(CaptureEvent)) -> Result<(), Error> {
        match action {
            Action::Watch { watch, from, switch_member } => {
                self.watcher.watch(&self.runtime, watch, from, switch_member);
            }
            Action::EndWatch => self.watcher.end(),
            Action::RequestProgress => self.watcher.request_progress(),
            Action::LookUpLease { lease } => self.watcher.look_up_lease(&self.runtime, lease),
            Action::AppendJournal(cut) => {
                let was_full = self.journal.is_in_memory();
                self.journal.add(&cut)?;
                if let Some(settled) = self.status().covered_revision() {
                    self.journal.evict_old(settled, (self.now)())?;
                }
                if self.journal.is_in_memory() && !was_full {
                    emit(CaptureEvent::SpoolFull);
                }
            }
            Action::ClearJournal => {
                // Do this first, so that later changes never continue the archives' old timelines.
                self.journal.abandon_all_timelines()?;
                self.publish_abandoned();
                self.destinations
                    .iter_mut()
                    .for_each(|destination| destination.starts_timeline = false);
                self.retire_journal(emit)?;
            }
            Action::UnmarkAll => self.journal.limit_all_links()?,
            Action::Unmark { archive } => {
                if let Some(archive) = self.archive(archive).map(Archive::id) {
                    self.journal.unlink(archive)?;
                }
            }
            Action::Mark { archive } => self.link_journal(archive)?,
            Action::Write { archive, from } => self.write_piece(archive, from),
            Action::WriteLiveness { archive } => {
                self.send_command(archive, WriterCommand::WriteLiveness);
            }
            Action::WriteHeartbeat { archive, cut } => {
                self.send_command(archive, WriterCommand::WriteHeartbeat(cut));
            }
            Action::TakeSnapshot => self.snapshots.request_snapshot(),
            Action::WriteBase { archive, end, is_same_timeline } => {
                self.start_base(archive, end, is_same_timeline)?;
            }
            Action::DropSnapshot => self.snapshot = None,
            Action::RequestHashes { compactions } => {
                let collector = Arc::clone(&self.hash_collector);
                self.watcher.request_hashes(&self.runtime, collector, compactions);
            }
            Action::StoreHashes { archive } => {
                self.send_command(archive, WriterCommand::StoreHashes(Arc::clone(&self.hashes)));
            }
            Action::Notify(notice) => emit(CaptureEvent::Notice(notice)),
            Action::Exit => {}
        }
        Ok(())
    }

    /// Starts a new journal. The old one may have changes that exist nowhere else, so it is kept
    /// for [`OldJournals`].
    fn retire_journal(&mut self, emit: &mut dyn FnMut(CaptureEvent)) -> Result<(), Error> {
        let Some(first) = self.journal.first() else { return Ok(self.journal.clear()?) };
        let directory = journals::retired_directory(self.journal.directory(), (self.now)());
        let lost = self.journal.retire_to(&directory)?;
        self.old_journals.on_retired();
        let Some(last) = lost else { return Ok(()) };
        // An archive that was never reached may lack the whole journal.
        for (archive, destination) in self.destinations.iter().enumerate() {
            let first = self.machine.written(archive).and_then(|end| end.later(1)).unwrap_or(first);
            if first <= last && !destination.status.is_standby {
                emit(CaptureEvent::Notice(Notice::Gap { archive, first, last }));
            }
        }
        Ok(())
    }

    /// Returns the journal up to revision `last`, with the evidence that it continues the timeline
    /// of an archive.
    fn journal_view(&self, archive: usize, last: Revision) -> Option<JournalView> {
        let destination = self.destinations.get(archive)?;
        let link = self.journal.link_to(destination.archive.as_ref()?.id());
        let view = self.journal.view(destination.timeline?, last).with_link(link);
        Some(view.with_watched(self.machine.watched_period()))
    }

    /// Records that the journal continues an archive's timeline.
    fn link_journal(&mut self, archive: usize) -> Result<(), Error> {
        if let Some(destination) = self.destinations.get(archive)
            && let Some((opened, timeline)) =
                destination.archive.as_ref().zip(destination.base_timeline)
        {
            let base = destination.status.base.map(|(revision, _)| revision);
            self.journal.link(opened.id(), timeline, self.machine.written(archive).max(base))?;
        }
        if let Some(auth) = self.auth.filter(|_| !self.machine.has_pending_bases()) {
            self.journal.set_auth(auth)?;
        }
        if let Some(members) =
            self.membership.as_ref().filter(|_| !self.machine.has_pending_bases())
        {
            self.journal.set_members(members)?;
        }
        Ok(())
    }

    /// Sends the journal entry that contains `from` to an archive's writer thread.
    fn write_piece(&self, archive: usize, from: Revision) {
        match self.journal.entry_containing(from).cloned() {
            Some(kept) => {
                let file = kept.open_file();
                self.send_command(archive, WriterCommand::Write(kept, file));
            }
            None => self.report(Event::PieceMissing { archive }),
        }
    }

    fn start_base(
        &mut self,
        number: usize,
        end: Option<Revision>,
        is_same_timeline: bool,
    ) -> Result<(), Error> {
        let destination = self.destinations.get(number);
        let archive = self.archive(number);
        let Some(((destination, archive), snapshot)) =
            destination.zip(archive).zip(self.snapshot.clone())
        else {
            self.report(Event::Base { archive: number, revision: None, is_new_timeline: false });
            return Ok(());
        };
        let log = end.and_then(|end| self.journal_view(number, end));
        let leaves = self.journal.abandoned_timeline(archive.id());
        let before = PriorArchiveState {
            log,
            left_timeline: leaves,
            is_same_timeline,
            is_first_base: end.is_none(),
            claim: destination.claim.clone(),
        };
        let divergence = snapshot.divergence.clone();
        self.bases.spawn(number, archive, snapshot, before, self.reports.clone())?;
        if let Some(destination) = self.destinations.get_mut(number) {
            destination.starts_timeline = leaves.is_some();
            destination.divergence = divergence;
        }
        Ok(())
    }

    fn archive(&self, number: usize) -> Option<&Archive> {
        self.destinations.get(number)?.archive.as_ref()
    }

    fn report(&self, event: Event) {
        // The driver owns the receiver, so this cannot fail.
        let _ = self.reports.send(WorkerReport::Event(event));
    }

    fn send_command(&self, archive: usize, command: WriterCommand) {
        if let Some(destination) = self.destinations.get(archive) {
            // The writer thread runs until the sender is dropped.
            let _ = destination.commands.send(command);
        }
    }
}
