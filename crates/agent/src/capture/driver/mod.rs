//! The loop that feeds events to the state machine and executes its actions.
//!
//! The loop never waits for the network. The tasks and threads from `start` do that, and `reports`
//! turns their results into events.

mod left;
mod reports;
mod start;

pub use left::journals_of;

use super::bases::{Bases, Before, Snapshots, Taken};
use super::watcher::Watcher;
use super::writing::Order;
use super::{
    Action, ArchiveStatus, Current, Ended, Error, Event, Histories, Machine, Now, Report, Reports,
    Signals, Status, Told,
};
use left::Aside;
use rekindle_archive::format::TimelineId;
use rekindle_archive::format::header::Moment;
use rekindle_archive::{Archive, Journal, LogEnd, MemberHash};
use rekindle_etcd::Revision;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio::sync::mpsc;

/// Maximum idle time before the state machine receives a tick.
const TICK: Duration = Duration::from_millis(50);
/// A loop iteration that takes this long means that the process was frozen or blocked on a disk.
/// The watch is then closed, because etcd would replay everything that it missed and block writes
/// meanwhile.
const ABSENCE: Duration = Duration::from_secs(10);
/// Interval between status reports.
const STATUS_EVERY: Duration = Duration::from_secs(1);

/// The driver's input channels.
struct Channels {
    reported: mpsc::UnboundedReceiver<Report>,
    saying: mpsc::Receiver<Report>,
}

/// The driver's state for one archive.
struct Destination {
    /// The opened archive, or `None` until it is first reached.
    archive: Option<Archive>,
    /// The cluster's timeline in this archive, as of the last check.
    current: Option<TimelineId>,
    /// Channel to the archive's writer thread.
    orders: Sender<Order>,
    /// Whether the base backup in progress starts a new timeline, and the cluster has not left that
    /// timeline since.
    begins: bool,
    /// The timeline being written.
    timeline: Option<TimelineId>,
    /// Timeline of the last base backup that this host wrote to the archive.
    based: Option<TimelineId>,
    /// The archive's status, except for the fields that the state machine tracks.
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

    /// Records that the change log was opened, and returns the age of the newest base backup.
    fn opened(&mut self, log: Option<LogEnd>, now: Moment) -> Duration {
        self.timeline = log.map(|log| log.timeline);
        self.status.stands_by = false;
        self.status.base = log.map(|log| (log.base, log.base_at));
        let age = log.map_or(0, |log| now.0.saturating_sub(log.base_at.0));
        Duration::from_millis(u64::try_from(age).unwrap_or(0))
    }
}

/// Executes the state machine's actions. Fields that use the runtime are declared before it, so
/// that they are dropped first.
struct Driver {
    machine: Machine,
    current: Current,
    journal: Journal,
    aside: Option<Aside>,
    histories: Histories,
    destinations: Vec<Destination>,
    snapshots: Snapshots,
    /// The snapshot from which base backups are currently started.
    snapshot: Option<Arc<Taken>>,
    bases: Bases,
    watcher: Watcher,
    /// The most recent member hashes.
    hashes: Arc<[MemberHash]>,
    /// Whether authentication is enabled, and the auth revision.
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
            // After a restart, only the journal knows which timeline was left.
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
                if let Some(settled) = self.status().settled() {
                    self.journal.forget_old(settled, (self.now)())?;
                }
                if self.journal.is_in_memory() && !was_full {
                    tell(Told::SpoolFull);
                }
            }
            Action::ClearJournal => {
                // Do this first, so that later changes never continue the archives' old timelines.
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
        // The driver owns the receiver, so this cannot fail.
        let _ = self.reports.send(Report::Event(event));
    }

    fn order(&self, archive: usize, order: Order) {
        if let Some(place) = self.destinations.get(archive) {
            // The writer thread runs until the sender is dropped.
            let _ = place.orders.send(order);
        }
    }
}
