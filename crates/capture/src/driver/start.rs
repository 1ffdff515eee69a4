//! Startup of a capture: identifies the cluster, opens its journal and starts the threads.

use super::api::{ArchiveUnlocker, Capture, CaptureOutcome, CaptureSignals, Error};
use super::bases::{self, BaseSpawner, SnapshotThread};
use super::members::MemberTracker;
use super::old_journals::Uploader;
use super::shared::{AbandonedTimelines, SharedClusterId, SharedOpener};
use super::watcher::Watcher;
use super::witness::HashCollector;
use super::writer::WriterThread;
use super::{ArchiveHandle, Channels, Driver, IDLE_TICK_INTERVAL, TICK_INTERVAL, journals};
use crate::machine::Machine;
use crate::machine::continuity::{RecentDigests, Tail};
use crate::machine::events::CaptureSettings;
use crate::snapshot::{Candidate, foreign_endpoints, query_statuses_within};
use crate::status::CaptureEvent;
use parking_lot::Mutex;
use rekindle_archive::Journal;
use rekindle_archive::format::header::Moment;
use rekindle_client::Client;
use rekindle_etcd::{ClusterId, Revision};
use rekindle_os::reload::FileWatch;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio::sync::{mpsc, watch};

/// Maximum wait for a journal that another capture holds while reading it.
const JOURNAL_LOCK_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for the members' first status response at startup.
const INITIAL_STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// Capacity of the channel for watch messages. With etcd's defaults, each has at most 2 MiB.
const WATCH_QUEUE_CAPACITY: usize = 8;

impl Capture {
    /// Backs up the cluster continuously until `signals.stop` is set, then flushes the received
    /// changes. Journals of ended timelines are uploaded in the background. If the cluster is
    /// unreachable at startup, capture waits for the most recently captured cluster and uploads its
    /// journal meanwhile.
    ///
    /// # Errors
    /// Fails on problems that this host cannot recover from. Later failures of the cluster or an
    /// archive are reported through `emit` and retried.
    pub fn run(
        self,
        signals: CaptureSignals<'_>,
        emit: &mut dyn FnMut(CaptureEvent),
    ) -> Result<CaptureOutcome, Error> {
        let Self {
            cluster,
            archives,
            unlock,
            credential_files,
            spool,
            journal_max,
            settings,
            host,
            now,
        } = self;
        let runtime = runtime()?;
        let answers: Arc<[_]> = block_on_unless_stopped(
            signals.stop,
            &runtime,
            query_statuses_within(&cluster, INITIAL_STATUS_TIMEOUT),
        )?
        .into();
        let strangers = foreign_endpoints(&cluster, &answers)?;
        let context = CaptureContext {
            cluster,
            statuses: answers,
            credential_files,
            spool,
            journal_max,
            settings,
            host,
            now,
        };
        let most = context.cluster.only(|endpoint| !strangers.contains(endpoint))?;
        let followed = journals::recent_journals(&context.spool, now()).into_iter().next();
        let cluster =
            match (block_on_unless_stopped(signals.stop, &runtime, most.header())?, followed) {
                (Ok(header), _) => ClusterId(header.cluster_id),
                (Err(error), Some((_, newest)))
                    if error.is_transient() && !error.is_refused_by_learners() =>
                {
                    emit(CaptureEvent::ClusterUnreachable {
                        cause: error.to_string(),
                        until: newest.last,
                    });
                    newest.source.cluster
                }
                (Err(error), _) => return Err(error.into()),
            };
        let openers = archives.into_iter().map(|reach| Arc::new(Mutex::new(reach)));
        let target = DriverTarget { cluster, openers: openers.collect(), unlock };
        context.capture_cluster(target, runtime, signals, emit)
    }
}

/// The parameters of a capture, without the archives.
struct CaptureContext {
    cluster: Arc<Client>,
    /// The endpoints' status responses at startup.
    statuses: Arc<[Candidate]>,
    credential_files: Vec<PathBuf>,
    spool: PathBuf,
    journal_max: u64,
    settings: CaptureSettings,
    host: String,
    now: fn() -> Moment,
}

impl CaptureContext {
    fn capture_cluster(
        &self,
        target: DriverTarget,
        runtime: Runtime,
        signals: CaptureSignals<'_>,
        emit: &mut dyn FnMut(CaptureEvent),
    ) -> Result<CaptureOutcome, Error> {
        let directory = journals::directory(&self.spool, target.cluster, (self.now)());
        let mut journal = self.open_journal(&directory)?;
        if journal.newest().is_some_and(|newest| newest.is_old((self.now)())) {
            let retired = journals::retired_directory(&directory, (self.now)());
            if let Some(until) = journal.retire_to(&retired)? {
                emit(CaptureEvent::BacklogTrimmed { until });
            }
        }
        let machine = Machine::new(self.settings, target.openers.len(), read_tail(&journal)?);
        let machine = machine.with_recent(read_recent(&journal));
        let (mut driver, channels) = self.start_driver(target, runtime, machine, journal)?;
        driver.watcher.members().apply_statuses(&self.cluster, &self.statuses);
        block_on_unless_stopped(signals.stop, &driver.runtime, driver.watcher.members().refresh())?;
        driver.watcher.spawn_cluster_poller(&driver.runtime);
        driver.run(channels, signals, emit)
    }

    /// Opens a journal, retrying briefly because another capture may be holding it.
    fn open_journal(&self, directory: &Path) -> Result<Journal, Error> {
        let until = Instant::now() + JOURNAL_LOCK_TIMEOUT;
        loop {
            match Journal::open(directory, self.journal_max) {
                Err(rekindle_archive::Error::Spool { .. }) if Instant::now() < until => {
                    std::thread::sleep(TICK_INTERVAL);
                }
                opened => return Ok(opened?),
            }
        }
    }

    /// Starts the threads that `machine` needs, and returns its driver.
    fn start_driver(
        &self,
        DriverTarget { cluster, openers, unlock }: DriverTarget,
        runtime: Runtime,
        machine: Machine,
        journal: Journal,
    ) -> Result<(Driver, Channels), Error> {
        let writer = journal.writer_id()?;
        let (reports, reported) = mpsc::unbounded_channel();
        let (message, saying) = mpsc::channel(WATCH_QUEUE_CAPACITY);
        let members = Arc::new(MemberTracker::new(
            cluster,
            Arc::clone(&self.cluster),
            self.spool.clone(),
            reports.clone(),
        ));
        let (is_over, over) = watch::channel(false);
        let current = SharedClusterId::new(cluster);
        let place = bases::SnapshotWorker {
            cluster,
            members: Arc::clone(&members),
            spool: self.spool.clone(),
            now: self.now,
            reports: reports.clone(),
            runtime: runtime.handle().clone(),
            shutdown: over,
        };
        let snapshots = SnapshotThread::start(place, is_over)?;
        let (mut destinations, observed) = (Vec::new(), Arc::default());
        let abandoned = AbandonedTimelines::default();
        for (number, reach) in openers.iter().enumerate() {
            let writing = WriterThread {
                index: number,
                credential_files: FileWatch::new(self.credential_files.clone()),
                cluster: current.clone(),
                abandoned: Arc::clone(&abandoned),
                unlock: Arc::clone(&unlock),
                writer,
                host: self.host.clone(),
                settings: self.settings,
                observed: Arc::clone(&observed),
                now: self.now,
                reports: reports.clone(),
            };
            destinations.push(ArchiveHandle::new(writing.start(Arc::clone(reach))?));
        }
        let uploader = Uploader {
            spool: self.spool.clone(),
            journal_max: self.journal_max,
            own: (journal.directory().to_owned(), journal.contents()?),
            openers,
            unlock: Arc::clone(&unlock),
            settings: self.settings,
            host: self.host.clone(),
            now: self.now,
            reports: reports.clone(),
        };
        let bases = BaseSpawner {
            unlock,
            members: Arc::clone(&members),
            spool: self.spool.clone(),
            now: self.now,
        };
        let watcher =
            Watcher::new(members, self.settings.max_lag_revisions, message, reports.clone());
        let driver = Driver {
            machine,
            cluster_id: current,
            journal,
            old_journals: uploader.start()?,
            abandoned,
            destinations,
            snapshots,
            snapshot: None,
            bases,
            watcher,
            hash_collector: Arc::new(HashCollector::new(self.settings.force_hash_scan, self.now)),
            has_reported_skipped_scan: false,
            hashes: Vec::new().into(),
            auth: None,
            membership: None,
            has_early_bases: self.settings.has_early_bases,
            idle_tick: IDLE_TICK_INTERVAL.min(self.settings.flush_interval / 10).max(TICK_INTERVAL),
            observed,
            reports,
            started_at: Instant::now(),
            now: self.now,
            runtime,
        };
        Ok((driver, Channels { report_rx: reported, watch_rx: saying }))
    }
}

/// The cluster that a driver handles, and the archives that it writes to.
struct DriverTarget {
    cluster: ClusterId,
    openers: Vec<SharedOpener>,
    unlock: ArchiveUnlocker,
}

fn runtime() -> std::io::Result<Runtime> {
    tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()
}

/// Returns the journal's last revision, from which the watch resumes.
fn read_tail(journal: &Journal) -> Result<Option<Tail>, Error> {
    let Some(kept) = journal.newest() else { return Ok(None) };
    let first = journal.contiguous_start().unwrap_or(kept.first);
    Ok(Some(Tail::new((first, kept.last), kept.source, kept.last_records()?)))
}

/// Reads digests of the journal's last revisions, stopping at an unreadable entry.
fn read_recent(journal: &Journal) -> RecentDigests {
    let (mut recent, mut next) = (RecentDigests::default(), journal.last());
    while let Some(kept) =
        next.and_then(|next| journal.entry_containing(next)).filter(|_| !recent.is_full())
        && let Ok(records) = kept.records()
    {
        let mut piece = RecentDigests::default();
        for changes in records.chunk_by(|(one, _), (next, _)| one.revision == next.revision) {
            let revision = changes.first().map(|(key, _)| key.revision).unwrap_or_default();
            let values = changes.iter().map(|(key, value)| (key.tombstone, value.as_slice()));
            piece.add(revision, values);
        }
        recent = recent.appended_to(piece);
        next = Revision::new(kept.first.get() - 1);
    }
    recent
}

/// Blocks on `call`. Fails with [`Error::Stopped`] if `stop` is set first.
fn block_on_unless_stopped<T>(
    stop: &AtomicBool,
    runtime: &Runtime,
    call: impl Future<Output = T>,
) -> Result<T, Error> {
    let stopped = async {
        while !stop.load(Ordering::Relaxed) {
            tokio::time::sleep(TICK_INTERVAL).await;
        }
    };
    runtime.block_on(async {
        tokio::select! {
            answer = call => Ok(answer),
            () = stopped => Err(Error::Stopped),
        }
    })
}
