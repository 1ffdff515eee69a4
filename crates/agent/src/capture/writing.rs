//! The thread that writes the change log of one archive.

use super::events::Event;
use super::{Current, Histories, Report, Reports, SharedReach, Told, WriterId};
use crate::priority::give_way;
use rekindle_archive::format::TimelineId;
use rekindle_archive::format::header::Moment;
use rekindle_archive::{
    Archive, Cut, Error, Kept, LogEnd, LogView, LogWriter, MemberHash, Merge, Merging, Signs,
    StoreFaultKind, Written,
};
use std::fs::File;
use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Number of consecutive checks without activity after which a standby takes over. It checks twice
/// per flush interval, so it takes over within three intervals.
const SILENT_LOOKS: u32 = 5;
/// Initial and maximum backoff after a failure.
const RETRY_MIN: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(30);

/// Serialises large merges. They become due in all archives at once, and there is memory for only
/// one.
static LARGE_MERGE: Mutex<()> = Mutex::new(());
/// Maximum wait for another archive's large merge, whose storage may hang.
const LARGE_MERGE_WAIT: Duration = Duration::from_secs(60);

/// A command for an archive's writer thread.
pub(super) enum Order {
    /// Look for segments of this journal view that were written earlier and not merged yet.
    MergeOn(LogView),
    /// Check whether the journal continues the archive's change log.
    Compare(LogView),
    /// Write a piece of the journal. The file is already open.
    Write(Kept, Option<File>),
    /// Write a heartbeat, which records that no changes have arrived.
    Beat(Cut),
    /// Write a liveness marker for standby hosts.
    ShowLife,
    /// Store member hashes.
    Testify(Arc<[MemberHash]>),
    /// Reopen the archive, because its timeline has changed.
    OpenAgain,
    /// Retry a failed operation without further delay.
    TryNow,
}

/// Context of one archive's writer thread.
pub(super) struct Writing {
    pub number: usize,
    pub cluster: Current,
    pub histories: Histories,
    pub writer: WriterId,
    pub host: String,
    pub flush_every: Duration,
    pub now: fn() -> Moment,
    pub reports: Reports,
}

/// The command channel is closed, so the thread must exit.
struct Over;

/// State of a series of failures. Only the first is reported, and the backoff grows with each.
struct Trouble {
    told: bool,
    retry: Duration,
}

impl Trouble {
    fn none() -> Self {
        Self { told: false, retry: RETRY_MIN }
    }

    /// Returns the next delay and doubles the backoff.
    fn wait(&mut self) -> Duration {
        let retry = self.retry;
        self.retry = (retry * 2).min(RETRY_MAX);
        retry
    }
}

/// The reason why the write loop ended.
enum Left {
    /// The archive must be reopened. `overtaken` means that another host is writing to it.
    Again {
        overtaken: bool,
    },
    Over,
}

impl Writing {
    /// Starts the writer thread. It exits when the returned sender is dropped.
    pub(super) fn start(self, reach: SharedReach) -> io::Result<Sender<Order>> {
        let (orders, ordered) = channel();
        let name = format!("archive {}", self.number);
        std::thread::Builder::new().name(name).spawn(move || {
            // This state outlives a reopen, for an archive that can be opened but not written to.
            let mut trouble = Trouble::none();
            loop {
                let turn = || match self.open(&reach, &ordered) {
                    Ok((archive, writer)) => self.serve(&archive, writer, &ordered, &mut trouble),
                    // The driver has gone.
                    Err(Over) => Left::Over,
                };
                let overtaken = match crate::panics::catch(turn) {
                    Ok(Left::Over) => return,
                    Ok(Left::Again { overtaken }) => overtaken,
                    Err(_) => {
                        self.tell_failure(Error::Panicked.to_string(), &mut Trouble::none());
                        if self.wait(&ordered, RETRY_MAX).is_err() {
                            return;
                        }
                        true
                    }
                };
                self.report(Event::Closed { archive: self.number, overtaken });
            }
        })?;
        Ok(orders)
    }

    fn report(&self, event: Event) {
        let _ = self.reports.send(Report::Event(event));
    }

    fn tell(&self, told: Told) {
        let _ = self.reports.send(Report::Told(told));
    }

    /// Opens the archive, retrying until it is reachable and no other host is writing to it.
    fn open(
        &self,
        reach: &SharedReach,
        orders: &Receiver<Order>,
    ) -> Result<(Archive, Option<Box<LogWriter>>), Over> {
        let (archive, mut trouble) = (self.number, Trouble::none());
        loop {
            let reached = reach.lock().unwrap_or_else(PoisonError::into_inner)();
            let opened = reached.and_then(|is| {
                match self.try_open(&is, orders) {
                    // Another host claimed the archive first, so stand by.
                    Err(Error::Overtaken { host, .. }) => {
                        self.tell(Told::StandingBy { archive, host });
                        Ok(None)
                    }
                    opened => opened.map_err(|error| error.to_string()).map(|it| Some((is, it))),
                }
            });
            match opened {
                Ok(None) => {}
                Ok(Some((is, Opened::Yes { writer, end }))) => {
                    if trouble.told {
                        self.tell(Told::ArchiveBack { archive });
                    }
                    if writer.is_some() {
                        self.tell(Told::Writing { archive });
                    }
                    let _ = self.reports.send(Report::Opened { archive, log: end });
                    return Ok((is, writer));
                }
                Ok(Some((_, Opened::Over))) => return Err(Over),
                Err(cause) => {
                    self.tell_failure(cause, &mut trouble);
                    self.report(Event::Away { archive });
                    self.wait(orders, trouble.wait())?;
                }
            }
        }
    }

    fn tell_failure(&self, cause: String, trouble: &mut Trouble) {
        if !std::mem::replace(&mut trouble.told, true) {
            self.tell(Told::ArchiveFailed { archive: self.number, cause });
        }
    }

    /// Waits for the full `time`, discarding any commands.
    fn wait_out(&self, orders: &Receiver<Order>, time: Duration) -> Result<(), Over> {
        let until = Instant::now() + time;
        while let left = until.saturating_duration_since(Instant::now())
            && !left.is_zero()
        {
            self.wait(orders, left)?;
        }
        Ok(())
    }

    /// Waits for `time`, or until a command arrives.
    fn wait(&self, orders: &Receiver<Order>, time: Duration) -> Result<(), Over> {
        match orders.recv_timeout(time) {
            Err(RecvTimeoutError::Disconnected) => Err(Over),
            // A discarded command is sent again once the archive is open.
            Ok(_) | Err(RecvTimeoutError::Timeout) => Ok(()),
        }
    }

    fn try_open(&self, archive: &Archive, orders: &Receiver<Order>) -> Result<Opened, Error> {
        let (end, current) = self.end(archive)?;
        let (number, is) = (self.number, archive.clone());
        let _ = self.reports.send(Report::Reached { archive: number, is, current });
        let Some(end) = end else {
            // The first base backup creates the timeline.
            archive.check_writable()?;
            return Ok(Opened::Yes { writer: None, end: None });
        };
        if self.wait_for_turn(archive, &end, orders)?.is_none() {
            return Ok(Opened::Over);
        }
        let writer = archive.claim(end.timeline, self.writer, &self.host, (self.now)())?;
        // Read the end again: after the claim, only this host can extend the change log.
        let (end, _) = self.end(archive)?;
        match end.filter(|end| end.timeline == writer.timeline()) {
            Some(end) => {
                let writer = Some(Box::new(writer));
                Ok(Opened::Yes { writer, end: Some(end) })
            }
            // A new timeline has started in the meantime.
            None => self.try_open(archive, orders),
        }
    }

    /// Returns the end of the change log to write next, and the cluster's current timeline in the
    /// archive.
    fn end(&self, archive: &Archive) -> Result<(Option<LogEnd>, Option<TimelineId>), Error> {
        let histories = self.histories.lock().unwrap_or_else(PoisonError::into_inner);
        let first = histories.get(&archive.id()).copied();
        drop(histories);
        let newest = archive.log_end(self.cluster.get())?;
        let current = newest.map(|end| end.timeline);
        let first = first.filter(|first| Some(first.timeline) != current);
        let before = match first {
            Some(first) => archive.timeline_end(&archive.list()?, first.timeline)?,
            None => None,
        };
        let lacks = |end: &LogEnd| first.is_some_and(|it| it.until.is_none_or(|it| end.last < it));
        Ok((before.filter(lacks).or(newest), current))
    }

    /// Waits until the current writer shows no activity. Returns `None` if capture ends first.
    fn wait_for_turn(
        &self,
        archive: &Archive,
        end: &LogEnd,
        orders: &Receiver<Order>,
    ) -> Result<Option<()>, Error> {
        let mut seen = archive.activity(end.timeline)?;
        let (mut silent, mut told) = (0, false);
        while silent < SILENT_LOOKS {
            let Some(claim) = seen.claim.as_ref().filter(|claim| claim.writer != self.writer)
            else {
                break;
            };
            if !std::mem::replace(&mut told, true) {
                let host = claim.host.clone();
                self.tell(Told::StandingBy { archive: self.number, host });
            }
            if self.wait_out(orders, self.flush_every / 2).is_err() {
                return Ok(None);
            }
            let now = archive.activity_since(&seen)?;
            silent = if now == seen { silent + 1 } else { 0 };
            seen = now;
        }
        Ok(Some(()))
    }

    fn serve(
        &self,
        archive: &Archive,
        mut writer: Option<Box<LogWriter>>,
        orders: &Receiver<Order>,
        trouble: &mut Trouble,
    ) -> Left {
        let mut merging = Background::new(self.now);
        let mut signs = writer.as_ref().map(|writer| writer.signs());
        let life =
            writer.as_ref().and_then(|it| Life::start(it.signs(), self.flush_every / 2).ok());
        loop {
            let Ok(order) = orders.recv() else { return Left::Over };
            let Some((writer, signs)) = writer.as_mut().zip(signs.as_mut()) else {
                match order {
                    Order::OpenAgain => return Left::Again { overtaken: false },
                    // Other commands do not apply before the first base backup.
                    _ => continue,
                }
            };
            let (cut, kept) = match order {
                Order::OpenAgain => return Left::Again { overtaken: false },
                Order::TryNow => continue,
                Order::MergeOn(log) => {
                    merging.before = Some(log);
                    continue;
                }
                Order::Compare(log) => {
                    // If the check fails, a base backup decides.
                    let goes_on = archive.has_seen(&log).unwrap_or_default();
                    let _ = self.reports.send(Report::Seen { archive: self.number, goes_on });
                    continue;
                }
                Order::ShowLife => {
                    // Any other failure is reported by the segment write.
                    if let Err(Error::Overtaken { host, .. }) = signs.show() {
                        self.tell(Told::StandingBy { archive: self.number, host });
                        return Left::Again { overtaken: true };
                    }
                    self.report(Event::LifeShown { archive: self.number });
                    continue;
                }
                Order::Testify(hashes) => {
                    self.testify(archive, writer.timeline(), &hashes);
                    continue;
                }
                Order::Beat(cut) => (cut, None),
                Order::Write(kept, file) => match kept.read_from(file) {
                    Ok(cut) => {
                        // This host cannot decrypt the archive, so the journal is the only evidence
                        // that the archive belongs to this cluster.
                        if archive.is_sealed() {
                            kept.sync();
                        }
                        (cut, Some(kept))
                    }
                    Err(_) => {
                        self.report(Event::Missing { archive: self.number });
                        continue;
                    }
                },
            };
            match self.append((writer, life.as_ref()), &cut, orders, trouble) {
                Ok(written) => {
                    self.report(Event::Written { archive: self.number, last: cut.last });
                    let (archive, records) = (self.number, cut.logical_bytes);
                    let _ = self.reports.send(Report::Stored {
                        archive,
                        records,
                        bytes: written.bytes,
                    });
                    merging.wrote(kept, written);
                }
                Err(left) => return left,
            }
            merging.go_on(writer, cut.state);
        }
    }

    fn testify(&self, archive: &Archive, timeline: TimelineId, hashes: &[MemberHash]) {
        for hash in hashes {
            if let Err(error) = archive.add_witness(timeline, hash, (self.now)()) {
                self.tell(Told::WitnessFailed { archive: self.number, error });
                return;
            }
        }
    }

    /// Appends a segment, retrying until it is stored or the archive must be reopened.
    fn append(
        &self,
        (writer, life): (&mut LogWriter, Option<&Life>),
        cut: &Cut,
        orders: &Receiver<Order>,
        trouble: &mut Trouble,
    ) -> Result<Written, Left> {
        let archive = self.number;
        loop {
            let mut append = || writer.append(cut, (self.now)());
            // After repeated failures, stop writing liveness markers so that a standby can take
            // over.
            let appended = match life.filter(|_| trouble.retry <= RETRY_MIN * 2) {
                Some(life) => life.during(append),
                None => append(),
            };
            match appended {
                Ok(written) => {
                    if std::mem::replace(trouble, Trouble::none()).told {
                        self.tell(Told::ArchiveBack { archive });
                    }
                    return Ok(written);
                }
                Err(Error::Overtaken { host, .. }) => {
                    self.tell(Told::StandingBy { archive, host });
                    return Err(Left::Again { overtaken: true });
                }
                Err(error) if is_of_its_place(&error) => {
                    // The archive must be reopened.
                    self.tell_failure(error.to_string(), trouble);
                    return match self.wait(orders, trouble.wait()) {
                        Ok(()) => Err(Left::Again { overtaken: false }),
                        Err(Over) => Err(Left::Over),
                    };
                }
                Err(error) => {
                    self.tell_failure(error.to_string(), trouble);
                    match orders.recv_timeout(trouble.wait()) {
                        Ok(Order::OpenAgain) => return Err(Left::Again { overtaken: false }),
                        Err(RecvTimeoutError::Disconnected) => return Err(Left::Over),
                        _ => {}
                    }
                }
            }
        }
    }
}

/// Whether `error` means that the archive or its credentials have changed, so that the open handle
/// is useless.
fn is_of_its_place(error: &Error) -> bool {
    use StoreFaultKind as K;
    match error {
        Error::ClaimGone { .. } | Error::KeysChanged { .. } => true,
        Error::Store(fault) => matches!(
            fault.kind,
            K::Unmounted | K::Denied | K::Credentials | K::NoCredentials | K::Expired
        ),
        _ => false,
    }
}

/// Handle to a thread that writes liveness markers during a slow segment upload.
struct Life(Sender<bool>);

impl Life {
    fn start(mut signs: Signs, every: Duration) -> io::Result<Self> {
        let (says, said) = channel();
        let thread = std::thread::Builder::new().name("life".to_owned());
        thread.spawn(move || {
            let mut is_busy = false;
            loop {
                let waited = match is_busy {
                    true => said.recv_timeout(every),
                    false => said.recv().map_err(RecvTimeoutError::from),
                };
                match waited {
                    Ok(says) => is_busy = says,
                    // Any other failure is reported by the segment write.
                    Err(RecvTimeoutError::Timeout) => drop(signs.show()),
                    Err(RecvTimeoutError::Disconnected) => return,
                }
            }
        })?;
        Ok(Self(says))
    }

    fn during<T>(&self, work: impl FnOnce() -> T) -> T {
        let _ = self.0.send(true);
        let done = work();
        let _ = self.0.send(false);
        done
    }
}

/// Merges segments on a separate thread, so that new changes do not wait.
struct Background {
    merging: Merging,
    /// The journal's contents when the archive was opened. Cleared once its unmerged segments have
    /// been found.
    before: Option<LogView>,
    running: Option<(Merge, JoinHandle<Result<Written, Error>>)>,
    now: fn() -> Moment,
}

impl Background {
    fn new(now: fn() -> Moment) -> Self {
        Self { merging: Merging::default(), before: None, running: None, now }
    }

    fn wrote(&mut self, kept: Option<Kept>, written: Written) {
        if let Some(kept) = kept {
            self.merging.wrote(kept, written);
        }
    }

    /// Collects the last merge's result, and starts the next merge if one is due. A failed merge is
    /// harmless, because it affects only the number of objects. `until` is the time up to which the
    /// change log is written.
    fn go_on(&mut self, writer: &LogWriter, until: Moment) {
        if let Some((merge, thread)) = self.running.take_if(|(_, thread)| thread.is_finished()) {
            let result = thread.join().unwrap_or(Err(Error::Panicked));
            self.merging.done(&merge, result, (self.now)());
        }
        if let Some(log) = self.before.take()
            && self.merging.find_left(&writer.merger(), &log).is_err()
        {
            self.before = Some(log);
        }
        if self.running.is_none()
            && let Some(merge) = self.merging.due(until)
        {
            let (merger, now, theirs) = (writer.merger(), self.now, merge.clone());
            let thread = std::thread::Builder::new().name("merge".to_owned());
            let thread = thread.spawn(move || {
                give_way();
                let _alone = theirs.is_large().then(|| lock_within(&LARGE_MERGE, LARGE_MERGE_WAIT));
                crate::panics::catch(|| merger.merge(&theirs, now)).unwrap_or(Err(Error::Panicked))
            });
            self.running = thread.ok().map(|thread| (merge, thread));
        }
    }
}

/// Locks `mutex`, or returns `None` after waiting for `time`.
fn lock_within(mutex: &Mutex<()>, time: Duration) -> Option<MutexGuard<'_, ()>> {
    let until = Instant::now() + time;
    loop {
        match mutex.try_lock() {
            Ok(guard) => return Some(guard),
            Err(TryLockError::Poisoned(poisoned)) => return Some(poisoned.into_inner()),
            Err(TryLockError::WouldBlock) if Instant::now() >= until => return None,
            Err(TryLockError::WouldBlock) => std::thread::sleep(RETRY_MIN),
        }
    }
}

/// The result of opening an archive.
enum Opened {
    /// The archive is open. `writer` is `None` if it needs a base backup first.
    Yes { writer: Option<Box<LogWriter>>, end: Option<LogEnd> },
    /// Capture ended before the archive was opened.
    Over,
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_archive::format::ObjectId;
    use rekindle_archive::{Change, Cutter, Journal, Store, Witness};
    use rekindle_etcd::{ClusterId, KeyValue, Revision};
    use rekindle_testkit::fault_store::FaultStore;
    use tokio::sync::mpsc;

    const BEGAN: Moment = Moment(1_790_000_000_000);

    fn writing(flush_every: Duration) -> Writing {
        Writing {
            histories: Histories::default(),
            number: 0,
            cluster: Current::new(ClusterId(1)),
            writer: ObjectId([2; 16]),
            host: "here".to_owned(),
            flush_every,
            now: || Moment(BEGAN.0 + 600_000),
            reports: mpsc::unbounded_channel().0,
        }
    }

    /// A standby must not take over while a segment upload lasts longer than three flush intervals.
    #[test]
    fn whoever_writes_for_long_shows_that_he_is_there() {
        let objects = FaultStore::in_memory();
        let store = Store::from_objects(objects.clone(), "slow").unwrap();
        let archive = Archive::init_unencrypted(store, BEGAN).unwrap();
        let writer = archive.claim(TimelineId([1; 16]), ObjectId([2; 16]), "here", BEGAN).unwrap();
        objects.hold(".seg", ".alive");
        let (orders, ordered) = channel();
        let beat = Cutter::new(Revision::new(2).unwrap()).cut(Witness::default(), BEGAN).unwrap();
        orders.send(Order::Beat(beat)).unwrap();
        drop(orders);
        let writing = writing(Duration::from_millis(1));
        writing.serve(&archive, Some(Box::new(writer)), &ordered, &mut Trouble::none());
        let listed = archive.store().list("timelines").unwrap();
        assert!(listed.iter().any(|it| it.name.ends_with(".seg")), "it waited for a sign in vain");
    }

    /// An archive whose mount hangs during a large merge must not block the merges of other
    /// archives.
    #[test]
    fn a_merge_that_hangs_is_not_waited_for_without_end() {
        let large = Mutex::new(());
        let hanging = lock_within(&large, Duration::ZERO);
        assert!(hanging.is_some());
        assert!(lock_within(&large, Duration::from_millis(1)).is_none());
    }

    /// Segments written before an archive was reopened must still be merged.
    #[test]
    fn what_was_written_before_the_archive_was_opened_is_merged() {
        let (spool, timeline) = (tempfile::tempdir().unwrap(), TimelineId([1; 16]));
        let archive = Archive::init_unencrypted(Store::memory().unwrap(), BEGAN).unwrap();
        let claim = || archive.claim(timeline, ObjectId([2; 16]), "here", BEGAN).unwrap();
        let (mut journal, mut before) =
            (Journal::open(spool.path(), 1 << 20, BEGAN).unwrap(), claim());
        let mut cutter = Cutter::new(Revision::new(2).unwrap());
        for _ in 0..10 {
            let kv = KeyValue { key: b"key", ..KeyValue::default() };
            cutter.add(&[Change { kv, is_delete: false }], BEGAN).unwrap();
            let cut = cutter.cut(Witness::default(), BEGAN).unwrap();
            journal.add(&cut).unwrap();
            before.append(&cut, BEGAN).unwrap();
        }
        let writing = writing(Duration::from_secs(1));
        let (orders, ordered) = channel();
        let log = journal.view(timeline, journal.last().unwrap());
        let beat = cutter.cut(Witness::default(), (writing.now)()).unwrap();
        orders.send(Order::MergeOn(log)).unwrap();
        orders.send(Order::Beat(beat)).unwrap();
        drop(orders);
        writing.serve(&archive, Some(Box::new(claim())), &ordered, &mut Trouble::none());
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
}
