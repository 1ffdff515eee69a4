//! Following a cluster into its archives, revision by revision.
//!
//! [`Machine`] decides; this module does what it says: a task watches, a thread writes into each archive,
//! one takes snapshots, and one for each makes its bases. What has come is kept in a journal on this host
//! meanwhile.

mod bases;
mod change;
mod events;
mod left;
mod machine;
mod members;
mod roster;
mod state;
mod tail;
mod times;
mod told;
mod watcher;
mod witness;
mod writing;

pub use events::{Action, Event, From, Notice, Now, Said, Settings};
pub use left::journals_of;
pub use machine::Machine;
pub use tail::{Recent, Tail};
pub use told::{ArchiveStatus, Status, Told};
pub use witness::Disagreement;

use crate::snapshot::{Candidate, Strangers, ask_all_within, strangers};
use bases::{Bases, Before, Snapshots, Taken};
use left::{Aside, first_of};
use members::Members;
use rekindle_archive::format::header::Moment;
use rekindle_archive::format::segment::Auth;
use rekindle_archive::format::{ArchiveId, ObjectId, TimelineId};
use rekindle_archive::{Archive, BaseWritten, Journal, LogEnd, MemberHash};
use rekindle_client::Client;
use rekindle_etcd::{ClusterId, Revision};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio::sync::{mpsc, watch};
use watcher::Watcher;
use writing::{Order, Writing};

/// How long nothing may happen before the machine is asked.
const TICK: Duration = Duration::from_millis(50);
/// Whoever did nothing for so long was frozen, or waited for a disk. To a watch that is listened to again after that, etcd would
/// tell all that it has missed, and answer no put while it reads that.
const ABSENCE: Duration = Duration::from_secs(10);
/// So long another capture may have a journal of which it brings archives what they lack.
const BRINGS_FOR: Duration = Duration::from_secs(3);
/// Members that have not answered after so long are not waited for before anything is followed.
const LOOKED_AT_FIRST: Duration = Duration::from_secs(2);
/// How often the state is told.
const STATUS_EVERY: Duration = Duration::from_secs(1);
/// Messages of a watch that may wait.
const WAITING: usize = 16;

/// The cluster that is followed: whoever restores it makes it another one.
#[derive(Clone, Debug)]
struct Current(Arc<AtomicU64>);

impl Current {
    fn new(cluster: ClusterId) -> Self {
        Self(Arc::new(AtomicU64::new(cluster.0)))
    }

    fn get(&self) -> ClusterId {
        ClusterId(self.0.load(Ordering::SeqCst))
    }

    fn set(&self, cluster: ClusterId) {
        self.0.store(cluster.0, Ordering::SeqCst);
    }
}

/// Opens an archive. It is asked again whenever the archive cannot be used, so that what is wrong with one of them
/// keeps the cluster from none of the others. The error says why it cannot be had now.
pub type Reach = Box<dyn FnMut() -> Result<Archive, String> + Send>;

/// What is to be followed, and into what.
pub struct Capture {
    /// The cluster; members that it lists are asked, too.
    pub cluster: Arc<Client>,
    /// How the archives are come by.
    pub archives: Vec<Reach>,
    /// Where the journal and snapshots lie meanwhile; digest tables, too.
    pub spool: PathBuf,
    /// The most bytes of the journal.
    pub journal_max: u64,
    /// How it works.
    pub settings: Settings,
    /// This host, for people.
    pub host: String,
    /// The clock.
    pub now: fn() -> Moment,
}

/// What the outside wants of it.
#[derive(Clone, Copy, Debug)]
pub struct Signals<'a> {
    /// It is to end.
    pub stop: &'a AtomicBool,
    /// A base is to be made, once.
    pub base: &'a AtomicBool,
}

/// What the threads and tasks report.
enum Report {
    /// To the machine.
    Event(Event),
    /// An archive was reached, and has the cluster in that timeline now.
    Reached { archive: usize, is: Archive, current: Option<TimelineId> },
    /// Its log can be written; none: it needs a base first.
    Opened { archive: usize, log: Option<LogEnd> },
    /// Whether what came here goes on from its log, whoever has written that.
    Seen { archive: usize, goes_on: bool },
    /// Something is in its log for good.
    Stored {
        archive: usize,
        /// Bytes before compression.
        records: u64,
        /// Bytes in the store.
        bytes: u64,
    },
    /// A snapshot is there.
    Snapshot(Arc<Taken>),
    /// A base was made or not.
    Base { archive: usize, result: Result<Box<BaseWritten>, rekindle_archive::Error> },
    /// Members have said their HashKV, or why none has.
    Hashed(Result<witness::Said, String>),
    /// Users and roles were looked at.
    Auth(Auth),
    /// To whoever looks on.
    Told(Told),
}

type Reports = mpsc::UnboundedSender<Report>;

/// Why capture does not go on.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The cluster does not even say which one it is.
    #[error(transparent)]
    Cluster(#[from] rekindle_client::Error),
    /// The journal, or what came of the cluster.
    #[error(transparent)]
    Archive(#[from] rekindle_archive::Error),
    /// Endpoints of two clusters were given.
    #[error(transparent)]
    Strangers(#[from] Strangers),
    /// It was stopped before it followed anything.
    #[error("stopped before anything was followed")]
    Stopped,
    /// The machine gives no threads.
    #[error("starting threads: {0}")]
    Threads(#[from] std::io::Error),
}

/// How it ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ended {
    /// How far it was.
    pub status: Status,
    /// The cluster has answered at last that this was all.
    pub complete: bool,
    /// Archives that this host writes into and that have not everything that came; the journal has it.
    pub lacking: Vec<usize>,
}

impl Capture {
    /// Follows the cluster until `stop`, and then writes what has come. Beside that, archives get what the journals of other
    /// clusters have for them. Where the cluster does not answer, the one that was followed last is waited for, and archives
    /// get what came of it.
    ///
    /// # Errors
    /// What this host cannot go on without. What fails of the cluster or of an archive is told, and tried
    /// again.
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
        // It is not waited for: an archive may hang, and what it has not brought lies there for the next run.
        let bring = move || beside.bring_all(&except, &others, &is_over);
        std::thread::Builder::new().name("bring".to_owned()).spawn(bring)?;
        here.follow(cluster, &own, runtime, &reaches, signals, tell)
    }
}

/// Ends what goes on beside a capture with that, however it ends.
struct Over(Arc<AtomicBool>);

impl Drop for Over {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// All of a capture but its archives, which are shared.
#[derive(Clone)]
struct Here {
    cluster: Arc<Client>,
    /// What its endpoints said at first.
    answers: Arc<[Candidate]>,
    spool: PathBuf,
    journal_max: u64,
    settings: Settings,
    host: String,
    now: fn() -> Moment,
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
            // Somebody may have begun another one since: what only the journal has of this one comes first.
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

    /// Opens the journal of a cluster. Another capture may look through it for a moment.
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

    /// Begins with all threads that a machine needs.
    fn driver(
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

/// What is written, and into which archives.
struct Place<'a> {
    cluster: ClusterId,
    reaches: &'a [SharedReach],
    histories: Histories,
}

/// Histories that archives get more of before they go on with that in which the cluster is now.
type Histories = Arc<Mutex<BTreeMap<ArchiveId, First>>>;

/// One of them.
#[derive(Clone, Copy, Debug)]
struct First {
    timeline: TimelineId,
    /// That is all of it. Without that, whoever waits for it says when it is.
    until: Option<Revision>,
}

/// A way to an archive that is gone again.
type SharedReach = Arc<Mutex<Reach>>;

/// What comes to a driver.
struct Channels {
    reported: mpsc::UnboundedReceiver<Report>,
    saying: mpsc::Receiver<Report>,
}

fn runtime() -> std::io::Result<Runtime> {
    tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()
}

/// What is followed goes on from there.
fn tail_of(journal: &Journal) -> Result<Option<Tail>, Error> {
    let Some(kept) = journal.newest() else { return Ok(None) };
    let first = journal.unbroken().unwrap_or(kept.first);
    Ok(Some(Tail::new((first, kept.last), kept.witness, kept.last_records()?)))
}

/// What the journal knows of the last revisions, as far as it can be read.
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

/// Whether bases know users as they are `now`. The last of them has what the journal remembers; where nothing was followed
/// before this began, the first is still to come when it is looked first.
fn bases_know(
    now: (bool, u64),
    before: Option<(bool, u64)>,
    remembered: Option<(bool, u64)>,
    follows: bool,
) -> bool {
    remembered == Some(now) || before.is_none() && !follows
}

/// What a call comes to, unless all is to stop before.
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

/// An archive that is written into.
struct Destination {
    /// Once it was reached.
    archive: Option<Archive>,
    /// The timeline in which it had the cluster when it was looked last.
    current: Option<TimelineId>,
    /// To its thread.
    orders: Sender<Order>,
    /// The base that is being made begins a history, and the cluster has not become another one since.
    begins: bool,
    /// The history that is written.
    timeline: Option<TimelineId>,
    /// That of the last base that was made of it here.
    based: Option<TimelineId>,
    /// All of it but what the machine knows.
    status: ArchiveStatus,
}

impl Destination {
    fn new(orders: Sender<Order>) -> Self {
        Self {
            archive: None,
            current: None,
            begins: false,
            orders,
            timeline: None,
            based: None,
            status: ArchiveStatus::default(),
        }
    }

    /// Its log was opened; how old its newest base is.
    fn opened(&mut self, log: Option<LogEnd>, now: Moment) -> Duration {
        self.timeline = log.map(|log| log.timeline);
        self.status.stands_by = false;
        self.status.base = log.map(|log| (log.base, log.base_at));
        let age = log.map_or(0, |log| now.0.saturating_sub(log.base_at.0));
        Duration::from_millis(u64::try_from(age).unwrap_or(0))
    }
}

/// Does what the machine says. What uses the runtime goes before it.
struct Driver {
    machine: Machine,
    current: Current,
    journal: Journal,
    aside: Option<Aside>,
    histories: Histories,
    destinations: Vec<Destination>,
    snapshots: Snapshots,
    /// The one that bases are made of now.
    snapshot: Option<Arc<Taken>>,
    bases: Bases,
    watcher: Watcher,
    /// What members have said last.
    hashes: Arc<[MemberHash]>,
    /// Whether anybody is asked for a password, and the revision of users and roles.
    auth: Option<(bool, u64)>,
    reports: Reports,
    began: Instant,
    now: fn() -> Moment,
    runtime: Runtime,
}

impl Driver {
    fn run(
        &mut self,
        Channels { mut reported, mut saying }: Channels,
        Signals { stop, base }: Signals<'_>,
        tell: &mut dyn FnMut(Told),
    ) -> Result<Ended, Error> {
        let (mut status, mut here, mut stopping) = (Instant::now(), Instant::now(), false);
        loop {
            let next = async {
                tokio::select! {
                    biased;
                    report = reported.recv() => report,
                    report = saying.recv() => report,
                    () = tokio::time::sleep(TICK) => None,
                }
            };
            let event = match self.runtime.block_on(next) {
                Some(report) => self.event(report, tell)?,
                None => Some(Event::Tick),
            };
            let absence = std::mem::replace(&mut here, Instant::now()).elapsed();
            let broken_off = if absence < ABSENCE { None } else { self.watcher.break_off() };
            let stopped = stop.load(Ordering::Relaxed).then_some(Event::Stop);
            let ends = stopped.is_some() && !std::mem::replace(&mut stopping, true);
            if ends {
                tell(Told::Stopping);
            }
            let wanted = base.swap(false, Ordering::Relaxed).then_some(Event::BaseWanted);
            if ends || wanted.is_some() {
                (0..self.destinations.len()).for_each(|archive| self.order(archive, Order::TryNow));
            }
            let mut ended = false;
            for event in broken_off.into_iter().chain(event).chain(wanted).chain(stopped) {
                let now = Now { wall: (self.now)(), passed: self.began.elapsed() };
                for action in self.machine.step(event, now)? {
                    ended |= action == Action::End;
                    self.act(action, tell)?;
                }
            }
            self.look_after_aside(tell);
            self.look_after_first();
            if ended {
                return Ok(self.ended());
            }
            if status.elapsed() >= STATUS_EVERY {
                status = Instant::now();
                tell(Told::Status(self.status()));
            }
        }
    }

    fn status(&self) -> Status {
        let status = |(number, place): (usize, &Destination)| {
            // After a new start the journal alone knows it.
            let left = place.archive.as_ref().and_then(|it| self.journal.has_left(it.id()));
            let written = self.machine.followed_into(number);
            let written = written.filter(|_| left.is_none() || left != place.timeline);
            ArchiveStatus { written, ..place.status.clone() }
        };
        Status {
            head: self.machine.head(),
            behind: self.machine.behind(),
            behind_for: self.machine.behind_for(self.began.elapsed()),
            silent_for: self.machine.silent_for(self.began.elapsed()),
            is_silent: self.machine.is_silent(self.began.elapsed()),
            archives: self.destinations.iter().enumerate().map(status).collect(),
        }
    }

    fn ended(&self) -> Ended {
        let (status, kept) = (self.status(), self.machine.kept());
        let lacks = |(number, archive): &(usize, &ArchiveStatus)| {
            !archive.stands_by && (archive.written.is_none() || archive.written < kept)
                || self.aside_of(*number).is_some()
        };
        let lacking = status.archives.iter().enumerate().filter(lacks);
        let lacking = lacking.map(|(number, _)| number).collect();
        Ended { status, complete: self.machine.is_complete(), lacking }
    }

    /// What a report is to the machine.
    fn event(
        &mut self,
        report: Report,
        tell: &mut dyn FnMut(Told),
    ) -> Result<Option<Event>, Error> {
        match report {
            Report::Event(event) => {
                if let Event::Watch { said: Said::Began { witness, .. }, .. } = &event {
                    self.current.set(witness.cluster);
                }
                Ok(Some(event))
            }
            Report::Auth(auth) => {
                let now = (auth.enabled, auth.revision);
                let before = self.auth.replace(now);
                let follows = self.journal.newest().is_some();
                let is_known = bases_know(now, before, self.journal.auth(), follows);
                Ok(Some(Event::Auth { auth, wants_base: !is_known && before != Some(now) }))
            }
            Report::Told(told) => {
                if let Told::StandingBy { archive, .. } = told
                    && let Some(place) = self.destinations.get_mut(archive)
                {
                    place.status.stands_by = true;
                    let there = place.archive.as_ref().map(Archive::id).zip(place.current);
                    // The other one may not have noticed yet that the cluster has left that.
                    if let Some((archive, timeline)) = there
                        && self.journal.has_left(archive) != Some(timeline)
                    {
                        self.journal.stand_by(archive, timeline)?;
                        if self.journal.feeds(archive) != Some(timeline) {
                            self.journal.feed_one_no_further(archive)?;
                        }
                    }
                }
                tell(told);
                Ok(None)
            }
            Report::Hashed(Err(cause)) => {
                tell(Told::NoWitness { cause });
                Ok(Some(Event::NotHashed))
            }
            Report::Hashed(Ok(said)) => Ok(Some(self.hear_hashes(said, tell))),
            Report::Stored { archive, records, bytes } => {
                if let Some(Destination { status, .. }) = self.destinations.get_mut(archive) {
                    status.record_bytes += records;
                    status.stored_bytes += bytes;
                }
                Ok(None)
            }
            Report::Reached { archive, is, current } => {
                if let Some(place) = self.destinations.get_mut(archive) {
                    (place.archive, place.current) = (Some(is), current);
                }
                Ok(None)
            }
            Report::Seen { archive, goes_on } => {
                if let Some(place) = self.destinations.get_mut(archive).filter(|_| goes_on) {
                    place.based = place.timeline;
                }
                Ok(Some(Event::Seen { archive, goes_on }))
            }
            Report::Opened { archive, log } => Ok(self.hear_opened(archive, log)),
            Report::Snapshot(taken) => {
                let Taken { revision, compact, .. } = *taken;
                self.snapshot = Some(taken);
                Ok(Some(Event::Snapshot { revision, compact }))
            }
            Report::Base { archive, result } => self.hear_base(archive, result, tell),
        }
    }

    /// What an archive has, and what the journal has for it.
    fn hear_opened(&mut self, archive: usize, log: Option<LogEnd>) -> Option<Event> {
        let place = self.destinations.get_mut(archive)?;
        let timeline = log.map(|log| log.timeline);
        let base_age = place.opened(log, (self.now)());
        let id = place.archive.as_ref().map(Archive::id);
        let left = self.aside_of(archive);
        let journal = left.map_or(&self.journal, |(aside, _)| &aside.journal);
        let ours = timeline.is_some() && id.and_then(|id| self.journal.feeds(id)) == timeline;
        if let Some((timeline, last)) = timeline.zip(journal.last()) {
            let view = journal.view(timeline, last);
            if !ours && left.is_none() {
                self.order(archive, Order::Compare(view.clone()));
            }
            self.order(archive, Order::MergeOn(view));
        }
        let has_hole = log.is_some_and(|log| log.has_hole);
        // Somebody may have saved the cluster while this host could not write what came.
        let has_next = |end: &Revision| end.later(1).and_then(|it| journal.having(it)).is_some();
        let followed = log.and_then(|log| log.followed).filter(|end| !has_hole && has_next(end));
        let end = followed.or(log.map(|log| log.last));
        let before = left.map(|(aside, timeline)| (timeline, aside.last));
        let fed = before.or_else(|| self.journal.fed_until(id?));
        let backlog = fed.filter(|(fed, _)| Some(*fed) == timeline).map(|(_, until)| until);
        Some(Event::Opened { archive, end, has_hole, ours, backlog, base_age })
    }

    /// What members have said of their keyspaces.
    fn hear_hashes(&mut self, said: witness::Said, tell: &mut dyn FnMut(Told)) -> Event {
        let witness::Said { revision, hashes, lagging, took } = said;
        let members = hashes.len();
        let disagreement = witness::disagreement(&hashes);
        let judgement = witness::Judgement::of(&hashes);
        self.watcher.members().judge(&judgement);
        tell(match disagreement {
            Some(disagreement) => Told::Disagreement(disagreement),
            None => Told::Witnesses { members, revision, lagging },
        });
        self.hashes = hashes.into();
        Event::Hashed { revision, took, suspects: judgement.suspects }
    }

    /// What came of a base.
    fn hear_base(
        &mut self,
        archive: usize,
        result: Result<Box<BaseWritten>, rekindle_archive::Error>,
        tell: &mut dyn FnMut(Told),
    ) -> Result<Option<Event>, Error> {
        let Some(place) = self.destinations.get_mut(archive) else { return Ok(None) };
        let (mut base, mut moved) = (None, false);
        let begins = std::mem::take(&mut place.begins);
        match result {
            Ok(written) => {
                if begins {
                    self.journal.has_begun(written.facts.archive)?;
                }
                let (timeline, revision) = (Some(written.facts.timeline), written.facts.last);
                (place.based, place.current) = (timeline, timeline);
                place.status.base = Some((revision, written.facts.state));
                place.status.proven = written.comparison.is_proof().then_some(revision);
                (base, moved) = (Some(revision), place.timeline != timeline);
                if moved {
                    let _ = place.orders.send(Order::OpenAgain);
                }
                tell(Told::Base { archive, written });
            }
            Err(rekindle_archive::Error::Overtaken { host, .. }) => {
                // Another one has begun there meanwhile: it is waited for its turn.
                place.status.stands_by = true;
                let _ = place.orders.send(Order::OpenAgain);
                tell(Told::StandingBy { archive, host });
            }
            Err(error) => tell(Told::BaseFailed { archive, error }),
        }
        Ok(Some(Event::Base { archive, revision: base, moved }))
    }

    fn act(&mut self, action: Action, tell: &mut dyn FnMut(Told)) -> Result<(), Error> {
        match action {
            Action::Watch { watch, from, elsewhere } => {
                self.watcher.watch(&self.runtime, watch, from, elsewhere);
            }
            Action::EndWatch => self.watcher.end(),
            Action::AskProgress => self.watcher.ask_progress(),
            Action::LookUp { lease } => self.watcher.look_up(&self.runtime, lease),
            Action::Keep(cut) => {
                let was_full = self.journal.is_in_memory();
                self.journal.add(&cut)?;
                if let Some(settled) = self.settled() {
                    self.journal.forget_old(settled, (self.now)())?;
                }
                if self.journal.is_in_memory() && !was_full {
                    tell(Told::SpoolFull);
                }
            }
            Action::ClearJournal => {
                // First of all: what comes of it later must not go on from what is there.
                self.journal.leave_all()?;
                self.destinations.iter_mut().for_each(|place| place.begins = false);
                self.clear_journal(tell)?;
            }
            Action::UnmarkAll => self.journal.feed_no_further()?,
            Action::Unmark { archive } => {
                if let Some(archive) = self.archive(archive).map(Archive::id) {
                    self.journal.feed_not(archive)?;
                }
            }
            Action::Mark { archive } => {
                let based = self.destinations.get(archive).and_then(|place| place.based);
                if let Some((archive, timeline)) = self.archive(archive).zip(based) {
                    let archive = archive.id();
                    self.journal.feed(archive, timeline)?;
                }
                if let Some(auth) = self.auth.filter(|_| !self.machine.owes_bases()) {
                    self.journal.know_auth(auth)?;
                }
            }
            Action::Write { archive, from } => {
                let left = self.aside_of(archive).filter(|_| self.machine.has_backlog(archive));
                let journal = left.map_or(&self.journal, |(aside, _)| &aside.journal);
                match journal.having(from).cloned() {
                    Some(kept) => {
                        let file = kept.file();
                        self.order(archive, Order::Write(kept, file));
                    }
                    None => self.report(Event::Missing { archive }),
                }
            }
            Action::ShowLife { archive } => self.order(archive, Order::ShowLife),
            Action::Beat { archive, cut } => self.order(archive, Order::Beat(cut)),
            Action::TakeSnapshot => self.snapshots.take(),
            Action::MakeBase { archive, end, followed } => {
                self.make_base(archive, end, followed)?;
            }
            Action::DropSnapshot => self.snapshot = None,
            Action::AskMembers => self.watcher.ask_members(&self.runtime, self.now),
            Action::Testify { archive } => {
                self.order(archive, Order::Testify(Arc::clone(&self.hashes)));
            }
            Action::Tell(notice) => tell(Told::Notice(notice)),
            Action::End => {}
        }
        Ok(())
    }

    /// The last revision that every archive has, in a base and all before that.
    fn settled(&self) -> Option<Revision> {
        let settled = |(number, place): (usize, &Destination)| {
            Some(place.status.base?.0.min(self.machine.written(number)?))
        };
        let all: Option<Vec<_>> = self.destinations.iter().enumerate().map(settled).collect();
        all?.into_iter().min()
    }

    fn make_base(
        &mut self,
        number: usize,
        end: Option<Revision>,
        followed: bool,
    ) -> Result<(), Error> {
        let place = self.destinations.get(number);
        let archive = self.archive(number);
        let Some(((place, archive), snapshot)) = place.zip(archive).zip(self.snapshot.clone())
        else {
            self.report(Event::Base { archive: number, revision: None, moved: false });
            return Ok(());
        };
        let log = end.zip(place.timeline);
        let log = log.map(|(end, timeline)| self.journal.view(timeline, end));
        let leaves = self.journal.has_left(archive.id());
        let before = Before { log, leaves, followed, first: end.is_none() };
        self.bases.make(number, archive, snapshot, before, self.reports.clone())?;
        if let Some(place) = self.destinations.get_mut(number) {
            place.begins = leaves.is_some();
        }
        Ok(())
    }

    fn archive(&self, number: usize) -> Option<&Archive> {
        self.destinations.get(number)?.archive.as_ref()
    }

    fn report(&self, event: Event) {
        // The other end is ours.
        let _ = self.reports.send(Report::Event(event));
    }

    fn order(&self, archive: usize, order: Order) {
        if let Some(place) = self.destinations.get(archive) {
            // It goes on until nobody gives orders.
            let _ = place.orders.send(order);
        }
    }
}

/// What follows clusters on this host, by the id that its claims have.
type WriterId = ObjectId;

#[cfg(test)]
mod tests {
    use super::bases_know;

    /// Where nothing had been written since the first base, users that changed were in none for an hour.
    #[test]
    fn users_that_change_are_news_in_a_quiet_cluster_too() {
        let (old, new) = (Some((false, 1)), (true, 2));
        assert!(bases_know(new, None, None, false), "the first base is to come");
        assert!(!bases_know(new, old, None, false));
        assert!(!bases_know(new, old, old, false));
        assert!(!bases_know(new, None, old, true), "they changed while nobody followed");
        assert!(bases_know(new, None, Some(new), true));
    }
}
