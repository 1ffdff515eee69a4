//! The thread that uploads the journals of ended timelines. They may hold the only copy of changes
//! that an unreachable archive has not received, so one is deleted only when its archives have them.

use super::api::ArchiveUnlocker;
use super::journals::{is_retired, journal_directories};
use super::shared::{ReportSender, SharedOpener, WorkerReport};
use crate::machine::events::CaptureSettings;
use crate::status::CaptureEvent;
use parking_lot::Mutex;
use rekindle_archive::format::ArchiveId;
use rekindle_archive::format::header::Moment;
use rekindle_archive::{Archive, Backlog, Error, Journal, JournalContents, WriterActivity};
use rekindle_etcd::Revision;
use rekindle_os::backoff::Backoff;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

/// Maximum delay before an upload is retried.
const RETRY_MAX: Duration = Duration::from_secs(30);
/// Interval between searches for old journals, while no upload is pending.
const SEARCH_INTERVAL: Duration = Duration::from_secs(600);
/// Interval at which a journal that cannot be uploaded is compared and reported again.
const KEPT_INTERVAL: Duration = Duration::from_secs(3600);

/// The context of the thread.
pub(super) struct Uploader {
    pub spool: PathBuf,
    pub journal_max: u64,
    /// The directory of the journal that capture is using, and its contents at startup.
    pub own: (PathBuf, JournalContents),
    pub openers: Vec<SharedOpener>,
    pub unlock: ArchiveUnlocker,
    pub settings: CaptureSettings,
    pub host: String,
    pub now: fn() -> Moment,
    pub reports: ReportSender,
}

/// Handle to the thread, which exits when this is dropped. It is never joined: an archive may hang,
/// and the next run uploads whatever remains.
pub(super) struct OldJournals {
    /// Requests an attempt. The thread drops the enclosed sender afterwards.
    requests: Sender<Sender<()>>,
    /// The indexes of the archives that may lack changes of a retired journal.
    incomplete: Arc<Mutex<BTreeSet<usize>>>,
    archives: usize,
    has_retired: bool,
}

impl OldJournals {
    /// Starts the upload of a journal that was just retired.
    pub(super) fn on_retired(&mut self) {
        self.has_retired = true;
        self.incomplete.lock().extend(0..self.archives);
        let _ = self.requests.send(channel().0);
    }

    /// Makes a last attempt, and returns the archives that may still lack changes.
    pub(super) fn finish(&self, timeout: Duration) -> BTreeSet<usize> {
        let (pending, done) = channel();
        let has_work = self.has_retired || !self.incomplete.lock().is_empty();
        if has_work && self.requests.send(pending).is_ok() {
            let _ = done.recv_timeout(timeout);
        }
        self.incomplete.lock().clone()
    }
}

/// The state of one journal in one archive.
#[derive(Default)]
enum Upload {
    #[default]
    Pending,
    /// Another writer has the claim. It was last seen to be active at this time.
    Waiting(Box<WriterActivity>, Instant),
    /// At this time, the archive lacked changes that were not known to continue a timeline.
    Kept(Instant),
    /// The archive with this ID needs nothing from the journal.
    Complete(ArchiveId),
}

impl Upload {
    fn is_open(&self) -> bool {
        matches!(self, Self::Pending | Self::Waiting(..))
    }

    fn is_due(&self) -> bool {
        self.is_open() || matches!(self, Self::Kept(at) if at.elapsed() >= KEPT_INTERVAL)
    }
}

/// The state of each journal, by its directory and the index of the archive.
type Uploads = BTreeMap<PathBuf, BTreeMap<usize, Upload>>;

impl Uploader {
    pub(super) fn start(self) -> io::Result<OldJournals> {
        let (requests, receiver) = channel();
        let incomplete = Arc::<Mutex<BTreeSet<usize>>>::default();
        let (archives, shared) = (self.openers.len(), Arc::clone(&incomplete));
        let thread = std::thread::Builder::new().name("old journals".to_owned());
        thread.spawn(move || self.serve(&receiver, &shared))?;
        Ok(OldJournals { requests, incomplete, archives, has_retired: false })
    }

    fn serve(&self, requests: &Receiver<Sender<()>>, incomplete: &Mutex<BTreeSet<usize>>) {
        let mut backoff = Backoff::new(self.settings.flush_interval.min(RETRY_MAX), RETRY_MAX);
        let (mut uploads, mut request) = (Uploads::new(), None);
        loop {
            let directories = journal_directories(&self.spool);
            uploads.retain(|directory, _| directories.contains(directory));
            for directory in &directories {
                let states = uploads.entry(directory.clone()).or_default();
                // A failed journal does not block the others.
                let upload = || self.upload(directory, states);
                if rekindle_os::panics::catch(upload).is_ok_and(|is_done| is_done == Ok(true)) {
                    uploads.remove(directory);
                }
            }
            let open = |is_relevant: fn(&Path) -> bool| -> BTreeSet<usize> {
                let journals = uploads.iter().filter(|(directory, _)| is_relevant(directory));
                let states = journals.flat_map(|(_, states)| states);
                states.filter(|(_, it)| it.is_open()).map(|(archive, _)| *archive).collect()
            };
            *incomplete.lock() = open(is_retired);
            drop(request.take());
            let is_waiting =
                uploads.values().flatten().any(|(_, it)| matches!(it, Upload::Waiting(..)));
            if is_waiting {
                backoff.reset();
            }
            let delay =
                if open(|_| true).is_empty() { SEARCH_INTERVAL } else { backoff.next_delay() };
            match requests.recv_timeout(delay) {
                Ok(pending) => {
                    request = Some(pending);
                    backoff.reset();
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    /// Uploads one journal to the archives that it belongs to. Returns whether it was deleted.
    fn upload(&self, directory: &Path, states: &mut BTreeMap<usize, Upload>) -> Result<bool, ()> {
        let (own_directory, own) = &self.own;
        let is_own = directory == own_directory;
        // Another capture on this host may be using the journal.
        let open = || Journal::open(directory, self.journal_max).map_err(drop);
        let contents = if is_own { own.clone() } else { open()?.contents().map_err(drop)? };
        let mut remaining: BTreeSet<_> = contents.archives().collect();
        let linked = remaining.len();
        let mut is_complete = true;
        for (index, opener) in
            self.openers.iter().enumerate().filter(|_| contents.newest().is_some())
        {
            let state = states.entry(index).or_default();
            if state.is_due() {
                let task = Task { uploader: self, index, directory, contents: &contents, is_own };
                let opened = opener.lock()();
                let result = opened.map(|archive| task.run(archive, std::mem::take(state)));
                *state = result.ok().and_then(Result::ok).unwrap_or_default();
            }
            match state {
                Upload::Complete(archive) => _ = remaining.remove(archive),
                _ => is_complete = false,
            }
        }
        let Some(newest) = contents.newest() else {
            return Ok(is_retired(directory) && std::fs::remove_dir_all(directory).is_ok());
        };
        // A link may name an archive that is no longer configured. A journal with only such links
        // belongs to another capture.
        let is_own_archive = linked == 0 || remaining.len() < linked;
        let has_expired = newest.is_old((self.now)()) && is_complete && is_own_archive;
        if is_retired(directory) {
            let is_useless = has_expired || linked > 0 && remaining.is_empty();
            return Ok(is_useless && std::fs::remove_dir_all(directory).is_ok());
        }
        Ok(has_expired && !is_own && open()?.clear().is_ok())
    }
}

/// One attempt to upload a journal to an archive.
struct Task<'a> {
    uploader: &'a Uploader,
    index: usize,
    directory: &'a Path,
    contents: &'a JournalContents,
    /// Whether capture is using the journal, and so writes it to the current timeline itself.
    is_own: bool,
}

impl Task<'_> {
    fn run(&self, archive: Archive, before: Upload) -> Result<Upload, Error> {
        let Uploader { unlock, settings, host, now, .. } = self.uploader;
        let complete = Upload::Complete(archive.id());
        let Some(newest) = self.contents.newest() else { return Ok(complete) };
        let (cluster, until) = (newest.source.cluster, newest.last);
        let written = self.contents.link_to(archive.id()).writer.map(|link| link.timeline);
        // Another process may have started a timeline while capture was stopped.
        if self.is_own && (written.is_none() || archive.current_timeline_of(cluster)? == written) {
            return Ok(complete);
        }
        // A journal has no link before its first base backup, which may never have been written.
        let belongs = match self.contents.archives().next() {
            Some(_) => self.contents.archives().any(|id| id == archive.id()),
            None => archive.current_timeline_of(cluster)?.is_some(),
        };
        if !belongs {
            return Ok(complete);
        }
        let is_relevant = |backlog: &Backlog| {
            backlog.is_deliverable() && (!self.is_own || Some(backlog.timeline()) == written)
        };
        let find = |archive| Backlog::find(archive, self.contents, now());
        if self.is_own && find(&archive)?.filter(is_relevant).is_none() {
            return Ok(complete);
        }
        // Only the private key tells two histories apart whose times and sizes are alike.
        let archive = unlock(archive.clone());
        let backlog = match find(&archive)?.filter(|it| is_relevant(it) && !it.is_assumed()) {
            None if self.is_own || Backlog::is_empty(&archive, self.contents)? => {
                return Ok(complete);
            }
            None => Backlog::detach(&archive, self.contents, now())?.filter(is_relevant),
            found => found,
        };
        let Some(backlog) = backlog else { return Ok(self.keep(&archive, until)) };
        // A writer that is still running has the same changes, and must not be disturbed.
        let activity = archive.activity(backlog.timeline())?;
        if activity.claim.as_ref().is_some_and(|claim| !claim.is_released) {
            let since = match before {
                Upload::Waiting(seen, since)
                    if (seen.last, seen.epoch()) == (activity.last, activity.epoch()) =>
                {
                    since
                }
                _ => Instant::now(),
            };
            if since.elapsed() < settings.takeover_timeout() {
                return Ok(Upload::Waiting(Box::new(activity), since));
            }
        }
        let reached = backlog.deliver(&archive, host, *now)?;
        if reached > backlog.archived() {
            let (archive, timeline) = (self.index, backlog.timeline());
            self.emit(CaptureEvent::BacklogUploaded { archive, cluster, timeline, until: reached });
        }
        // What follows a gap in the journal may continue another timeline.
        Ok(match reached {
            reached if reached >= until => complete,
            reached if reached > backlog.archived() => Upload::Pending,
            _ if self.is_own => complete,
            _ => self.keep(&archive, until),
        })
    }

    /// Reports that the journal stays in the spool.
    fn keep(&self, archive: &Archive, until: Revision) -> Upload {
        let (directory, has_key) = (self.directory.to_owned(), archive.can_decrypt());
        self.emit(CaptureEvent::BacklogKept { archive: self.index, directory, until, has_key });
        Upload::Kept(Instant::now())
    }

    fn emit(&self, event: CaptureEvent) {
        let _ = self.uploader.reports.send(WorkerReport::Emit(event));
    }
}
