//! Startup of a capture: identifies the cluster, opens its journal and starts the threads.

use super::left::{self, Aside, first_of};
use super::{Channels, Destination, Driver, TICK};
use crate::capture::bases::{self, Bases, Snapshots};
use crate::capture::members::Members;
use crate::capture::watcher::Watcher;
use crate::capture::writing::Writing;
use crate::capture::{
    Capture, Current, Ended, Error, Histories, Machine, Recent, Settings, SharedReach, Signals,
    Tail, Told,
};
use crate::snapshot::{Candidate, ask_all_within, strangers};
use rekindle_archive::Journal;
use rekindle_archive::format::header::Moment;
use rekindle_client::Client;
use rekindle_etcd::{ClusterId, Revision};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio::sync::{mpsc, watch};

/// Maximum wait for a journal that another capture holds while uploading it.
const BRINGS_FOR: Duration = Duration::from_secs(3);
/// Timeout for the members' first status response at startup.
const LOOKED_AT_FIRST: Duration = Duration::from_secs(2);
/// Capacity of the channel for watch messages.
const WAITING: usize = 16;

impl Capture {
    /// Backs up the cluster continuously until `stop` is set, then flushes the received changes.
    /// Journals of other clusters are uploaded in the background. If the cluster is unreachable at
    /// startup, capture waits for the most recently captured cluster and uploads its journal
    /// meanwhile.
    ///
    /// # Errors
    /// Fails on problems that this host cannot recover from. Later failures of the cluster or an
    /// archive are reported through `tell` and retried.
    pub fn run(self, signals: Signals<'_>, tell: &mut dyn FnMut(Told)) -> Result<Ended, Error> {
        let Self { cluster, archives, spool, journal_max, settings, host, now } = self;
        let runtime = runtime()?;
        let answers: Arc<[_]> =
            unless(signals.stop, &runtime, ask_all_within(&cluster, LOOKED_AT_FIRST))?.into();
        let strangers = strangers(&cluster, &answers)?;
        let here = Here { cluster, answers, spool, journal_max, settings, host, now };
        let most = here.cluster.only(|endpoint| !strangers.contains(endpoint))?;
        let followed = left::journals(&here.spool, now()).into_iter().next();
        let cluster = match (unless(signals.stop, &runtime, most.header())?, followed) {
            (Ok(header), _) => ClusterId(header.cluster_id),
            (Err(error), Some((cluster, newest))) if error.is_transient() => {
                tell(Told::ClusterAway { cause: error.to_string(), until: newest.last });
                cluster
            }
            (Err(error), _) => return Err(error.into()),
        };
        let reaches = archives.into_iter().map(|reach| Arc::new(Mutex::new(reach)));
        let reaches: Vec<_> = reaches.collect();
        let own = left::directory(&here.spool, cluster, now());
        let over = Over(Arc::new(AtomicBool::new(false)));
        let (beside, others, is_over) = (here.clone(), reaches.clone(), Arc::clone(&over.0));
        let except = own.clone();
        // This thread is never joined: an archive may hang, and the next run uploads whatever
        // remains.
        let bring = move || beside.bring_all(&except, &others, &is_over);
        std::thread::Builder::new().name("bring".to_owned()).spawn(bring)?;
        here.follow(cluster, &own, runtime, &reaches, signals, tell)
    }
}

/// Stops the background upload when dropped, however the capture ends.
struct Over(Arc<AtomicBool>);

impl Drop for Over {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// The parameters of a capture, without the archives, which are shared between threads.
#[derive(Clone)]
pub(super) struct Here {
    cluster: Arc<Client>,
    /// The endpoints' status responses at startup.
    answers: Arc<[Candidate]>,
    pub spool: PathBuf,
    pub journal_max: u64,
    pub settings: Settings,
    host: String,
    pub now: fn() -> Moment,
}

impl Here {
    fn follow(
        &self,
        cluster: ClusterId,
        directory: &Path,
        runtime: Runtime,
        reaches: &[SharedReach],
        signals: Signals<'_>,
        tell: &mut dyn FnMut(Told),
    ) -> Result<Ended, Error> {
        let journal = self.journal(directory)?;
        let aside = Aside::found(&journal, self.journal_max, reaches.len(), (self.now)());
        let histories = match &aside {
            Some(aside) => aside.histories()?,
            // Another process may have started a new timeline since. Changes that only the journal
            // has are written to the old timeline first.
            None => Arc::new(first_of(&journal, journal.last())?.into()),
        };
        let machine = Machine::new(self.settings, reaches.len(), tail_of(&journal)?);
        let machine = machine.knowing(recent_of(&journal));
        let place = Place { cluster, reaches, histories };
        let (mut driver, channels) = self.driver(place, runtime, machine, journal)?;
        driver.aside = aside;
        driver.watcher.members().hear(&self.cluster, &self.answers);
        unless(signals.stop, &driver.runtime, driver.watcher.members().list())?;
        driver.watcher.look_around(&driver.runtime);
        driver.run(channels, signals, tell)
    }

    /// Opens a journal, retrying briefly because another capture may be holding it.
    fn journal(&self, directory: &Path) -> Result<Journal, Error> {
        let until = Instant::now() + BRINGS_FOR;
        loop {
            match Journal::open(directory, self.journal_max, (self.now)()) {
                Err(rekindle_archive::Error::Spool { .. }) if Instant::now() < until => {
                    std::thread::sleep(TICK);
                }
                opened => return Ok(opened?),
            }
        }
    }

    /// Starts the threads that `machine` needs, and returns its driver.
    pub(super) fn driver(
        &self,
        Place { cluster, reaches, histories }: Place<'_>,
        runtime: Runtime,
        machine: Machine,
        journal: Journal,
    ) -> Result<(Driver, Channels), Error> {
        let writer = journal.writer()?;
        let (reports, reported) = mpsc::unbounded_channel();
        let (said, saying) = mpsc::channel(WAITING);
        let members = Arc::new(Members::of(cluster, Arc::clone(&self.cluster), reports.clone()));
        let (is_over, over) = watch::channel(false);
        let current = Current::new(cluster);
        let place = bases::Place {
            cluster,
            members: Arc::clone(&members),
            spool: self.spool.clone(),
            now: self.now,
            reports: reports.clone(),
            runtime: runtime.handle().clone(),
            over,
        };
        let snapshots = Snapshots::start(place, is_over)?;
        let mut destinations = Vec::new();
        for (number, reach) in reaches.iter().enumerate() {
            let writing = Writing {
                number,
                cluster: current.clone(),
                histories: Arc::clone(&histories),
                writer,
                host: self.host.clone(),
                flush_every: self.settings.flush_every,
                now: self.now,
                reports: reports.clone(),
            };
            destinations.push(Destination::new(writing.start(Arc::clone(reach))?));
        }
        let bases =
            Bases { members: Arc::clone(&members), spool: self.spool.clone(), now: self.now };
        let watcher = Watcher::new(members, self.settings.behind_max, said, reports.clone());
        let driver = Driver {
            machine,
            current,
            journal,
            aside: None,
            histories,
            destinations,
            snapshots,
            snapshot: None,
            bases,
            watcher,
            hashes: Vec::new().into(),
            auth: None,
            reports,
            began: Instant::now(),
            now: self.now,
            runtime,
        };
        Ok((driver, Channels { reported, saying }))
    }
}

/// The cluster that a driver handles, and the archives that it writes to.
pub(super) struct Place<'a> {
    pub cluster: ClusterId,
    pub reaches: &'a [SharedReach],
    pub histories: Histories,
}

pub(super) fn runtime() -> std::io::Result<Runtime> {
    tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()
}

/// Returns the journal's last revision, from which the watch resumes.
pub(super) fn tail_of(journal: &Journal) -> Result<Option<Tail>, Error> {
    let Some(kept) = journal.newest() else { return Ok(None) };
    let first = journal.unbroken().unwrap_or(kept.first);
    Ok(Some(Tail::new((first, kept.last), kept.witness, kept.last_records()?)))
}

/// Reads digests of the journal's last revisions, stopping at an unreadable piece.
fn recent_of(journal: &Journal) -> Recent {
    let (mut recent, mut next) = (Recent::default(), journal.last());
    while let Some(kept) = next.and_then(|next| journal.having(next)).filter(|_| !recent.is_full())
        && let Ok(records) = kept.records()
    {
        let mut piece = Recent::default();
        for changes in records.chunk_by(|(one, _), (next, _)| one.revision == next.revision) {
            let revision = changes.first().map(|(key, _)| key.revision).unwrap_or_default();
            let values = changes.iter().map(|(key, value)| (key.tombstone, value.as_slice()));
            piece.add(revision, values);
        }
        recent = recent.behind(piece);
        next = Revision::new(kept.first.get() - 1);
    }
    recent
}

/// Blocks on `call`. Fails with [`Error::Stopped`] if `stop` is set first.
fn unless<T>(
    stop: &AtomicBool,
    runtime: &Runtime,
    call: impl Future<Output = T>,
) -> Result<T, Error> {
    let stopped = async {
        while !stop.load(Ordering::Relaxed) {
            tokio::time::sleep(TICK).await;
        }
    };
    runtime.block_on(async {
        tokio::select! {
            answer = call => Ok(answer),
            () = stopped => Err(Error::Stopped),
        }
    })
}
