//! The thread that writes the change log of one archive.

use super::api::ArchiveUnlocker;
use super::merger::BackgroundMerger;
use super::shared::{
    AbandonedTimelines, ReportSender, SharedClusterId, SharedOpener, WorkerReport, WriterId,
};
use super::standby::{Observed, Standby};
use crate::machine::events::{CaptureSettings, Event, EventTime};
use crate::status::CaptureEvent;
use parking_lot::Mutex;
use rekindle_archive::format::TimelineId;
use rekindle_archive::format::header::Moment;
use rekindle_archive::{
    Archive, ClaimHandle, Epoch, Error, JournalEntry, JournalView, LivenessWriter, LogEnd,
    LogWriter, MemberHash, PendingSegment, StoreErrorKind, WriterActivity, WrittenSegment,
};
use rekindle_etcd::ClusterId;
use rekindle_os::backoff::Backoff;
use rekindle_os::reload::FileWatch;
use std::fs::File;
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

/// Maximum interval at which a standby reads the cluster's state from the driver.
const STANDBY_TICK: Duration = Duration::from_millis(100);
/// Initial and maximum backoff after a failure.
const RETRY_MIN: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(30);

/// A command for an archive's writer thread.
pub(super) enum WriterCommand {
    /// Look for segments of this journal view that were written earlier and not merged yet.
    ResumeMerging(JournalView),
    /// Check whether the journal continues the archive's change log.
    Compare(JournalView),
    /// Write a journal entry. Its file is already open.
    Write(JournalEntry, Option<File>),
    /// Write a heartbeat, which records that no changes have arrived.
    WriteHeartbeat(PendingSegment),
    /// Write a liveness marker for standby hosts.
    WriteLiveness,
    /// Store member hashes.
    StoreHashes(Arc<[MemberHash]>),
    /// Reopen the archive, because its timeline has changed.
    Reopen,
    /// Reopen the archive, because a base backup found that another host writes to it.
    StandBy,
    /// Release the claim and exit. The sender is dropped when nothing is left to wait for.
    Release(Sender<()>),
    /// Retry a failed operation without further delay.
    RetryNow,
}

/// Context of one archive's writer thread.
pub(super) struct WriterThread {
    pub index: usize,
    /// The files from which the open archive has its storage credentials and signing key.
    pub credential_files: FileWatch,
    pub cluster: SharedClusterId,
    pub abandoned: AbandonedTimelines,
    pub unlock: ArchiveUnlocker,
    pub writer: WriterId,
    pub host: String,
    pub settings: CaptureSettings,
    pub observed: Arc<Mutex<Observed>>,
    pub now: fn() -> Moment,
    pub reports: ReportSender,
}

/// The command channel is closed, so the thread must exit.
struct Shutdown;

/// State of a series of failures. The backoff grows with each.
struct FailureStreak {
    is_reported: bool,
    backoff: Backoff,
}

impl FailureStreak {
    fn new() -> Self {
        Self { is_reported: false, backoff: Backoff::new(RETRY_MIN, RETRY_MAX) }
    }
}

/// The reason why the write loop ended.
enum LoopExit {
    /// The archive must be reopened. `overtaken` means that another host is writing to it.
    Reopen {
        overtaken: bool,
    },
    Shutdown,
}

impl WriterThread {
    /// Starts the writer thread. It exits when the returned sender is dropped.
    pub(super) fn start(self, opener: SharedOpener) -> io::Result<Sender<WriterCommand>> {
        let (commands, receiver) = channel();
        let name = format!("archive {}", self.index);
        std::thread::Builder::new().name(name).spawn(move || {
            // This state outlives a reopen, for an archive that can be opened but not written to.
            let (mut failures, mut claim) = (FailureStreak::new(), None);
            loop {
                let turn = || match self.open(&opener, &receiver, &mut claim) {
                    Ok((archive, writer)) => self.serve(&archive, writer, &receiver, &mut failures),
                    // The driver has gone.
                    Err(Shutdown) => LoopExit::Shutdown,
                };
                let overtaken = match rekindle_os::panics::catch(turn) {
                    Ok(LoopExit::Shutdown) => return,
                    Ok(LoopExit::Reopen { overtaken }) => overtaken,
                    Err(_) => {
                        self.report_failure(Error::Panicked.to_string(), &mut FailureStreak::new());
                        if self.wait(&receiver, RETRY_MAX).is_err() {
                            return;
                        }
                        true
                    }
                };
                self.report(Event::Closed { archive: self.index, overtaken });
            }
        })?;
        Ok(commands)
    }

    fn report(&self, event: Event) {
        let _ = self.reports.send(WorkerReport::Event(event));
    }

    fn emit(&self, event: CaptureEvent) {
        let _ = self.reports.send(WorkerReport::Emit(event));
    }

    /// Opens the archive, retrying until it is reachable and no other host is writing to it.
    /// `claim` is this thread's most recent claim.
    fn open(
        &self,
        opener: &SharedOpener,
        commands: &Receiver<WriterCommand>,
        claim: &mut Option<ClaimHandle>,
    ) -> Result<(Archive, Option<Box<LogWriter>>), Shutdown> {
        let (archive, mut failures) = (self.index, FailureStreak::new());
        loop {
            self.credential_files.take_change();
            let reached = opener.lock()();
            let opened = reached.and_then(|is| {
                match self.try_open(&is, commands, claim) {
                    // Another host claimed the archive first, so stand by.
                    Err(Error::WriterSuperseded { host, .. }) => {
                        self.emit(CaptureEvent::StandingBy { archive, host });
                        Ok(None)
                    }
                    Err(error @ Error::SecondWriter { .. }) => {
                        let _ = self.reports.send(WorkerReport::Refused(error));
                        Ok(Some((is, OpenOutcome::Shutdown)))
                    }
                    opened => opened.map_err(|error| error.to_string()).map(|it| Some((is, it))),
                }
            });
            match opened {
                Ok(None | Some((_, OpenOutcome::Retry))) => {}
                Ok(Some((is, OpenOutcome::Ready { writer, end }))) => {
                    if failures.is_reported {
                        self.emit(CaptureEvent::ArchiveRecovered { archive });
                    }
                    if writer.is_some() {
                        self.emit(CaptureEvent::BecameWriter { archive });
                    }
                    let claim = writer.as_ref().map(|writer| writer.claim_handle());
                    let _ = self.reports.send(WorkerReport::Opened { archive, log: end, claim });
                    return Ok((is, writer));
                }
                Ok(Some((_, OpenOutcome::Shutdown))) => return Err(Shutdown),
                Err(cause) => {
                    self.report_failure(cause, &mut failures);
                    self.report(Event::Unreachable { archive });
                    self.wait(commands, failures.backoff.next_delay())?;
                }
            }
        }
    }

    /// Reports every failed attempt, because reopening the archive may have reported a recovery.
    fn report_failure(&self, cause: String, failures: &mut FailureStreak) {
        failures.is_reported = true;
        self.emit(CaptureEvent::ArchiveFailed { archive: self.index, cause });
    }

    /// Waits for `time`, or until a command arrives.
    fn wait(&self, commands: &Receiver<WriterCommand>, time: Duration) -> Result<(), Shutdown> {
        match commands.recv_timeout(time) {
            Err(RecvTimeoutError::Disconnected) => Err(Shutdown),
            // A discarded command is sent again once the archive is open.
            Ok(_) | Err(RecvTimeoutError::Timeout) => Ok(()),
        }
    }

    fn try_open(
        &self,
        archive: &Archive,
        commands: &Receiver<WriterCommand>,
        claim: &mut Option<ClaimHandle>,
    ) -> Result<OpenOutcome, Error> {
        let cluster = self.cluster.get();
        let end = archive.log_end(cluster)?;
        let current = end.map(|end| end.timeline);
        let (number, is) = (self.index, archive.clone());
        let _ = self.reports.send(WorkerReport::Reached { archive: number, handle: is, current });
        // The release tells standby hosts to look for the new timeline.
        if let Some(left) = claim.take_if(|claim| Some(claim.timeline()) != current) {
            self.release(left);
        }
        let Some(end) = end else {
            // The first base backup creates the timeline.
            archive.check_writable()?;
            return Ok(OpenOutcome::Ready { writer: None, end: None });
        };
        let activity = archive.activity(end.timeline)?;
        let epoch = match activity.claim.as_ref().filter(|claim| claim.writer != self.writer) {
            None => activity.epoch(),
            Some(claim) if claim.is_released => {
                let _ = self.reports.send(WorkerReport::ClaimReleased { archive: number });
                activity.epoch()
            }
            Some(_) => match self.stand_by(archive, activity, (end, cluster), commands)? {
                ControlFlow::Continue(epoch) => epoch,
                ControlFlow::Break(outcome) => return Ok(outcome),
            },
        };
        let now = (self.now)();
        let mut writer =
            archive.claim_after(end.timeline, Some(epoch), self.writer, &self.host, now)?;
        writer.set_takeover_timeout(self.settings.takeover_timeout());
        *claim = Some(writer.claim_handle());
        // Read the end again: after the claim, only this host can extend the change log.
        let end = archive.log_end(self.cluster.get())?;
        let latest = end.map(|end| end.timeline);
        if latest != current {
            let (handle, current) = (archive.clone(), latest);
            let _ = self.reports.send(WorkerReport::Reached { archive: number, handle, current });
        }
        Ok(match end.filter(|end| end.timeline == writer.timeline()) {
            Some(end) => OpenOutcome::Ready { writer: Some(Box::new(writer)), end: Some(end) },
            // A new timeline has started in the meantime.
            None => OpenOutcome::Retry,
        })
    }

    /// Releases a claim. After a failure, the next writer waits for the takeover timeout.
    fn release(&self, claim: ClaimHandle) {
        let _ = claim.release(&self.host, (self.now)());
    }

    /// Waits until the claim of another host may be taken over, and returns that claim's epoch.
    fn stand_by(
        &self,
        archive: &Archive,
        activity: WriterActivity,
        (end, cluster): (LogEnd, ClusterId),
        commands: &Receiver<WriterCommand>,
    ) -> Result<ControlFlow<OpenOutcome, Epoch>, Error> {
        let started = Instant::now();
        let now = || EventTime { wall: (self.now)(), elapsed: started.elapsed() };
        let (first_seen, mut checked_at) = (activity.clone(), started);
        let (mut standby, mut reported) = (Standby::new(self.settings, activity, end.last), None);
        let mut seen = None;
        loop {
            if let Some(claim) = standby.claim().filter(|claim| reported != Some(claim.writer)) {
                reported = Some(claim.writer);
                self.emit(CaptureEvent::StandingBy {
                    archive: self.index,
                    host: claim.host.clone(),
                });
            }
            if self.wait(commands, STANDBY_TICK.min(self.settings.flush_interval / 4)).is_err() {
                return Ok(ControlFlow::Break(OpenOutcome::Shutdown));
            }
            let is_check_due = checked_at.elapsed() >= self.settings.flush_interval;
            if archive.store().is_single_writer() && is_check_due {
                archive.ensure_writer_silent(&first_seen)?;
                checked_at = Instant::now();
            }
            let observed = *self.observed.lock();
            if observed.cluster.is_some_and(|watched| watched != cluster) {
                return Ok(ControlFlow::Break(OpenOutcome::Retry));
            }
            let has_ended = self.abandoned.lock().get(&archive.id()) == Some(&end.timeline);
            if let Some(epoch) = standby.poll(archive, observed, has_ended, now())? {
                return Ok(ControlFlow::Continue(epoch));
            }
            let last = standby.archived();
            if seen.replace(last) != Some(last) {
                let _ = self.reports.send(WorkerReport::Seen { archive: self.index, last });
            }
        }
    }

    /// Waits for the next command. An idle writer checks its claim meanwhile, because no write
    /// would show that it was replaced or that the archive has become unreachable.
    fn next_command(
        &self,
        writer: Option<&LogWriter>,
        commands: &Receiver<WriterCommand>,
        failures: &mut FailureStreak,
    ) -> Result<WriterCommand, LoopExit> {
        let mut has_failed = false;
        loop {
            match commands.recv_timeout(self.settings.takeover_timeout()) {
                Ok(command) => return Ok(command),
                Err(RecvTimeoutError::Disconnected) => return Err(LoopExit::Shutdown),
                Err(RecvTimeoutError::Timeout) => self.check_credentials()?,
            }
            match writer.map_or(Ok(()), LogWriter::check_claim) {
                Ok(()) if std::mem::take(&mut has_failed) => self.report_recovery(failures),
                Ok(()) => {}
                Err(Error::WriterSuperseded { host, .. }) => return Err(self.on_superseded(host)),
                Err(error) => {
                    has_failed = true;
                    self.report_failure(error.to_string(), failures);
                    if requires_reopen(&error) {
                        return Err(LoopExit::Reopen { overtaken: false });
                    }
                }
            }
        }
    }

    /// Ends the write loop if the archive must be reopened with changed credentials.
    fn check_credentials(&self) -> Result<(), LoopExit> {
        if self.credential_files.take_change() {
            return Err(LoopExit::Reopen { overtaken: false });
        }
        Ok(())
    }

    fn on_superseded(&self, host: String) -> LoopExit {
        self.emit(CaptureEvent::StandingBy { archive: self.index, host });
        LoopExit::Reopen { overtaken: true }
    }

    fn report_recovery(&self, failures: &mut FailureStreak) {
        if std::mem::replace(failures, FailureStreak::new()).is_reported {
            self.emit(CaptureEvent::ArchiveRecovered { archive: self.index });
        }
    }

    fn serve(
        &self,
        archive: &Archive,
        mut writer: Option<Box<LogWriter>>,
        commands: &Receiver<WriterCommand>,
        failures: &mut FailureStreak,
    ) -> LoopExit {
        let mut merging = BackgroundMerger::new(self.now);
        let mut markers = writer.as_ref().map(|writer| writer.liveness_writer());
        let liveness = writer.as_ref().and_then(|it| {
            LivenessThread::start(it.liveness_writer(), self.settings.flush_interval / 2).ok()
        });
        loop {
            let command = match self.next_command(writer.as_deref(), commands, failures) {
                Ok(command) => command,
                Err(exit) => return exit,
            };
            let Some((writer, markers)) = writer.as_mut().zip(markers.as_mut()) else {
                match command {
                    WriterCommand::Reopen | WriterCommand::StandBy => {
                        return LoopExit::Reopen { overtaken: false };
                    }
                    // Other commands do not apply before the first base backup.
                    _ => continue,
                }
            };
            let (cut, entry) = match command {
                WriterCommand::Reopen => return LoopExit::Reopen { overtaken: false },
                WriterCommand::StandBy => return LoopExit::Reopen { overtaken: true },
                WriterCommand::Release(_pending) => {
                    self.release(writer.claim_handle());
                    return LoopExit::Shutdown;
                }
                WriterCommand::RetryNow => continue,
                WriterCommand::ResumeMerging(log) => {
                    merging.initial_journal = Some(log);
                    continue;
                }
                WriterCommand::Compare(log) => {
                    self.compare_log(archive, &log);
                    continue;
                }
                WriterCommand::WriteLiveness => {
                    // Any other failure is reported by the segment write.
                    if let Err(Error::WriterSuperseded { host, .. }) = markers.write_marker() {
                        return self.on_superseded(host);
                    }
                    self.report(Event::LivenessWritten { archive: self.index });
                    continue;
                }
                WriterCommand::StoreHashes(hashes) => {
                    self.store_hashes(archive, writer.timeline(), &hashes);
                    continue;
                }
                WriterCommand::WriteHeartbeat(cut) => (cut, None),
                WriterCommand::Write(entry, file) => match self.read_piece(archive, &entry, file) {
                    Some(cut) => (cut, Some(entry)),
                    None => continue,
                },
            };
            let written = match self.append((writer, liveness.as_ref()), &cut, commands, failures) {
                Ok(written) => written,
                Err(exit) => return exit,
            };
            self.report_written(&cut, entry.clone().map(|it| (writer.timeline(), it)), &written);
            markers.remove_marker();
            merging.on_written(entry, written);
            merging.poll(writer, cut.state_at);
        }
    }

    /// Reports whether the journal continues the archive's change log.
    fn compare_log(&self, archive: &Archive, log: &JournalView) {
        // If the check fails, a base backup decides.
        let is_continued = archive.has_observed_log_end(log, &*self.unlock).unwrap_or_default();
        let _ = self.reports.send(WorkerReport::LogCompared { archive: self.index, is_continued });
    }

    /// Reads a journal entry, or reports that it is missing.
    fn read_piece(
        &self,
        archive: &Archive,
        entry: &JournalEntry,
        file: Option<File>,
    ) -> Option<PendingSegment> {
        let Ok(cut) = entry.read_from(file) else {
            self.report(Event::PieceMissing { archive: self.index });
            return None;
        };
        // This host cannot decrypt the archive, so the journal is the only evidence that the archive
        // belongs to this cluster.
        if archive.is_encrypted() {
            entry.sync();
        }
        Some(cut)
    }

    fn report_written(
        &self,
        cut: &PendingSegment,
        entry: Option<(TimelineId, JournalEntry)>,
        written: &WrittenSegment,
    ) {
        let (archive, bytes) = (self.index, (cut.logical_bytes, written.bytes));
        let _ = self.reports.send(WorkerReport::Stored { archive, entry, bytes });
        self.report(Event::Written { archive, last: cut.last });
    }

    fn store_hashes(&self, archive: &Archive, timeline: TimelineId, hashes: &[MemberHash]) {
        if let Err(error) = archive.add_new_witnesses(timeline, hashes, (self.now)()) {
            self.emit(CaptureEvent::HashWriteFailed { archive: self.index, error });
        }
    }

    /// Appends a segment, retrying until it is stored or the archive must be reopened.
    fn append(
        &self,
        (writer, liveness): (&mut LogWriter, Option<&LivenessThread>),
        cut: &PendingSegment,
        commands: &Receiver<WriterCommand>,
        failures: &mut FailureStreak,
    ) -> Result<WrittenSegment, LoopExit> {
        loop {
            self.check_credentials()?;
            let mut append = || writer.append(cut, (self.now)());
            // After repeated failures, stop writing liveness markers so that a standby can take
            // over.
            let appended = match liveness.filter(|_| failures.backoff.delay() <= RETRY_MIN * 2) {
                Some(liveness) => liveness.during(append),
                None => append(),
            };
            match appended {
                Ok(written) => {
                    self.report_recovery(failures);
                    return Ok(written);
                }
                Err(Error::WriterSuperseded { host, .. }) => return Err(self.on_superseded(host)),
                Err(error) if requires_reopen(&error) => {
                    // The archive must be reopened.
                    self.report_failure(error.to_string(), failures);
                    return match self.wait(commands, failures.backoff.next_delay()) {
                        Ok(()) => Err(LoopExit::Reopen { overtaken: false }),
                        Err(Shutdown) => Err(LoopExit::Shutdown),
                    };
                }
                Err(error) => {
                    self.report_failure(error.to_string(), failures);
                    match commands.recv_timeout(failures.backoff.next_delay()) {
                        Ok(WriterCommand::Reopen) => {
                            return Err(LoopExit::Reopen { overtaken: false });
                        }
                        Err(RecvTimeoutError::Disconnected) => return Err(LoopExit::Shutdown),
                        _ => {}
                    }
                }
            }
        }
    }
}

/// Whether `error` means that the archive or its credentials have changed, so that the open handle
/// is useless.
pub(super) fn requires_reopen(error: &Error) -> bool {
    use StoreErrorKind as K;
    match error {
        Error::ClaimMissing { .. } | Error::KeysChanged { .. } => true,
        Error::Store(fault) => matches!(
            fault.kind,
            K::Unmounted
                | K::Denied
                | K::InvalidCredentials
                | K::WrongSecret
                | K::UploadDenied
                | K::Kms
                | K::Certificate
                | K::AccountDisabled
                | K::Firewall
                | K::NoCredentials
                | K::CredentialProcess
                | K::ExpiredCredentials
        ),
        _ => false,
    }
}

/// Handle to a thread that writes liveness markers during a slow segment upload.
struct LivenessThread(Sender<bool>);

impl LivenessThread {
    fn start(mut markers: LivenessWriter, interval: Duration) -> io::Result<Self> {
        let (sender, receiver) = channel();
        let thread = std::thread::Builder::new().name("life".to_owned());
        thread.spawn(move || {
            let mut is_busy = false;
            loop {
                let waited = match is_busy {
                    true => receiver.recv_timeout(interval),
                    false => receiver.recv().map_err(RecvTimeoutError::from),
                };
                match waited {
                    Ok(true) => is_busy = true,
                    Ok(false) => {
                        is_busy = false;
                        markers.remove_marker();
                    }
                    // Any other failure is reported by the segment write.
                    Err(RecvTimeoutError::Timeout) => drop(markers.write_marker()),
                    Err(RecvTimeoutError::Disconnected) => return,
                }
            }
        })?;
        Ok(Self(sender))
    }

    fn during<T>(&self, work: impl FnOnce() -> T) -> T {
        let _ = self.0.send(true);
        let done = work();
        let _ = self.0.send(false);
        done
    }
}

/// The result of opening an archive.
enum OpenOutcome {
    /// The archive is open. `writer` is `None` if it needs a base backup first.
    Ready { writer: Option<Box<LogWriter>>, end: Option<LogEnd> },
    /// The cluster has another timeline by now, so the archive must be opened again.
    Retry,
    /// Capture ended before the archive was opened.
    Shutdown,
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_archive::format::ObjectId;
    use rekindle_archive::{Change, Journal, SegmentBuilder, SourceMember, Store};
    use rekindle_etcd::{KeyValue, Revision};
    use rekindle_testkit::fault_store::FaultStore;
    use tokio::sync::mpsc;

    const START_TIME: Moment = Moment(1_790_000_000_000);

    fn writer_thread(flush_every: Duration) -> WriterThread {
        WriterThread {
            index: 0,
            abandoned: Arc::default(),
            unlock: Arc::new(|archive| archive),
            credential_files: FileWatch::new([]),
            cluster: SharedClusterId::new(ClusterId(1)),
            writer: ObjectId([2; 16]),
            host: "here".to_owned(),
            settings: CaptureSettings { flush_interval: flush_every, ..CaptureSettings::default() },
            observed: Arc::default(),
            now: || Moment(START_TIME.0 + 600_000),
            reports: mpsc::unbounded_channel().0,
        }
    }

    /// A standby must not take over while a segment upload lasts longer than the takeover timeout.
    #[test]
    fn slow_upload_writes_liveness_markers() {
        let objects = FaultStore::in_memory();
        let store = Store::from_backend(objects.clone(), "slow").unwrap();
        let archive = Archive::init_unencrypted(store, START_TIME).unwrap();
        let writer =
            archive.claim(TimelineId([1; 16]), ObjectId([2; 16]), "here", START_TIME).unwrap();
        objects.hold(".seg", ".alive");
        let (commands, receiver) = channel();
        let beat = SegmentBuilder::new(Revision::new(2).unwrap())
            .take_segment(SourceMember::default(), START_TIME)
            .unwrap();
        commands.send(WriterCommand::WriteHeartbeat(beat)).unwrap();
        drop(commands);
        let writing = writer_thread(Duration::from_millis(1));
        writing.serve(&archive, Some(Box::new(writer)), &receiver, &mut FailureStreak::new());
        let listed = archive.store().list("timelines").unwrap();
        assert!(listed.iter().any(|it| it.name.ends_with(".seg")), "it waited for a sign in vain");
    }

    /// Segments written before an archive was reopened must still be merged.
    #[test]
    fn merges_segments_from_before_reopen() {
        let (spool, timeline) = (tempfile::tempdir().unwrap(), TimelineId([1; 16]));
        let archive = Archive::init_unencrypted(Store::memory().unwrap(), START_TIME).unwrap();
        let claim = || archive.claim(timeline, ObjectId([2; 16]), "here", START_TIME).unwrap();
        let (mut journal, mut before) = (Journal::open(spool.path(), 1 << 20).unwrap(), claim());
        let mut builder = SegmentBuilder::new(Revision::new(2).unwrap());
        for _ in 0..10 {
            let kv = KeyValue { key: b"key", ..KeyValue::default() };
            builder.add(&[Change { kv, is_delete: false }], START_TIME).unwrap();
            let cut = builder.take_segment(SourceMember::default(), START_TIME).unwrap();
            journal.add(&cut).unwrap();
            before.append(&cut, START_TIME).unwrap();
        }
        let writing = writer_thread(Duration::from_secs(1));
        let (commands, receiver) = channel();
        let log = journal.view(timeline, journal.last().unwrap());
        let beat = builder.take_segment(SourceMember::default(), (writing.now)()).unwrap();
        commands.send(WriterCommand::ResumeMerging(log)).unwrap();
        commands.send(WriterCommand::WriteHeartbeat(beat)).unwrap();
        drop(commands);
        writing.serve(&archive, Some(Box::new(claim())), &receiver, &mut FailureStreak::new());
        let merged = || {
            let listed = archive.store().list("timelines").unwrap();
            listed.iter().any(|it| it.name.contains("/log/1/"))
        };
        let began = Instant::now();
        while !merged() {
            assert!(began.elapsed() < Duration::from_secs(60), "it was not merged");
            std::thread::yield_now();
        }
    }

    /// Reopening reads the credentials again, which may have been replaced.
    #[test]
    fn reopens_after_errors_that_other_credentials_can_fix() {
        use StoreErrorKind as K;
        for (kind, want) in [(K::WrongSecret, true), (K::Kms, true), (K::Other, false)] {
            let (object, cause) = (String::new(), String::new());
            let fault = rekindle_archive::StoreError { doing: "creating", object, kind, cause };
            assert_eq!(requires_reopen(&Error::Store(fault)), want, "{kind:?}");
        }
    }
}
