//! Journals of histories that have gone: what an archive was away for lies there, and nowhere else.

use super::start::{Here, Place, runtime, tail_of};
use super::{Driver, TICK};
use crate::capture::writing::Order;
use crate::capture::{Error, First, Histories, Machine, Notice, SharedReach, Signals, Told};
use rekindle_archive::format::header::Moment;
use rekindle_archive::format::{ArchiveId, TimelineId};
use rekindle_archive::{Archive, Journal, Kept};
use rekindle_etcd::{ClusterId, Revision};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

/// What its directory is called before the cluster's id.
const PREFIX: &str = "journal-";
/// And behind that where what is followed is another history.
const ASIDE: &str = "left";
/// How long is waited before archives are tried again that were away, at first and at most.
const PAUSE_MIN: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// Where the journal of a cluster lies: where it was followed last, under whatever id it began.
pub(super) fn directory(spool: &Path, cluster: ClusterId, now: Moment) -> PathBuf {
    let all = directories(spool).into_iter().filter(|it| !is_aside(it));
    let newest = |directory: &PathBuf| Journal::newest_in(directory, now).ok().flatten();
    let known = all.filter_map(|it| Some((newest(&it)?, it)));
    let own = known.filter(|(newest, _)| newest.witness.cluster == cluster);
    let last = own.max_by_key(|(newest, _)| newest.state).map(|(_, directory)| directory);
    last.unwrap_or_else(|| spool.join(format!("{PREFIX}{cluster}")))
}

/// The newest that each journal of a spool has which went into an archive, from here or from another host, of the last day: it
/// may lack that.
#[must_use]
pub fn journals_of(spool: &Path, archive: ArchiveId, now: Moment) -> Vec<Kept> {
    let of_it = directories(spool).into_iter().filter(|it| Journal::is_of(it, archive));
    of_it.filter_map(|it| Journal::newest_in(&it, now).ok().flatten()).collect()
}

/// The clusters that a spool has journals of, each with the newest that one has of the last day; the one that was followed
/// last comes first.
pub(super) fn journals(spool: &Path, now: Moment) -> Vec<(ClusterId, Kept)> {
    let newest = |directory: PathBuf| Journal::newest_in(&directory, now).ok().flatten();
    let mut found: Vec<_> = directories(spool).into_iter().filter_map(newest).collect();
    found.sort_by_key(|newest| std::cmp::Reverse(newest.state));
    found.into_iter().map(|newest| (newest.witness.cluster, newest)).collect()
}

/// Where journals lie.
fn directories(spool: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(spool).into_iter().flatten().flatten();
    let is_it = |path: &PathBuf| {
        path.file_name().and_then(|name| name.to_str()).is_some_and(|it| it.starts_with(PREFIX))
    };
    entries.map(|entry| entry.path()).filter(is_it).collect()
}

fn is_aside(directory: &Path) -> bool {
    directory.extension().is_some_and(|it| it == ASIDE)
}

/// What came of a history that the cluster has left, for archives that had not got it.
pub(super) struct Aside {
    pub journal: Journal,
    /// Archives that may still lack something of it, by their numbers.
    pub waiting: BTreeSet<usize>,
    /// Its last revision.
    pub last: Revision,
}

impl Aside {
    /// What an earlier run has left beside the journal of a cluster.
    pub(super) fn found(
        journal: &Journal,
        bytes_max: u64,
        archives: usize,
        now: Moment,
    ) -> Option<Self> {
        let directory = journal.directory().with_extension(ASIDE);
        let journal =
            directory.exists().then(|| Journal::open(&directory, bytes_max, now).ok())??;
        let last = journal.last();
        let aside = last.map(|last| Self { waiting: (0..archives).collect(), last, journal });
        if aside.is_none() {
            let _ = std::fs::remove_dir_all(&directory);
        }
        aside
    }

    /// The history that each archive has to be opened at first.
    pub(super) fn histories(&self) -> Result<Histories, Error> {
        Ok(Arc::new(first_of(&self.journal, None)?.into()))
    }
}

/// The histories that archives get first what a journal has of them, up to a revision; without one until they are told to go on.
pub(super) fn first_of(
    journal: &Journal,
    until: Option<Revision>,
) -> Result<BTreeMap<ArchiveId, First>, Error> {
    let first = |(archive, timeline)| {
        // What came behind that was not for it.
        let ended = journal.fed_until(archive).filter(|_| until.is_some());
        (archive, First { timeline, until: ended.map(|(_, ended)| ended).or(until) })
    };
    Ok(journal.fed()?.into_iter().map(first).collect())
}

impl Driver {
    /// Sends archives on that have of the history before all that the journal had of it at the beginning.
    pub(super) fn look_after_first(&mut self) {
        let mut histories = self.histories.lock().unwrap_or_else(PoisonError::into_inner);
        if self.aside.is_some() || histories.is_empty() {
            return;
        }
        for (number, place) in self.destinations.iter().enumerate() {
            let id = place.archive.as_ref().map(Archive::id);
            let first = id.and_then(|id| Some((id, *histories.get(&id)?)));
            let Some(((id, first), timeline)) = first.zip(place.timeline) else { continue };
            // Whoever waits for all of one says himself when that is there.
            let Some(until) = first.until else { continue };
            if timeline != first.timeline || self.machine.written(number) >= Some(until) {
                histories.remove(&id);
                if place.current != Some(timeline) {
                    // What comes next is not of that history.
                    self.machine.close(number);
                    let _ = place.orders.send(Order::OpenAgain);
                }
            }
        }
    }

    /// Begins the journal anew. What an archive has not got of it lies nowhere else, and is put aside for that. Where some of
    /// an earlier history waits there already, that stays, and this one goes.
    pub(super) fn clear_journal(&mut self, tell: &mut dyn FnMut(Told)) -> Result<(), Error> {
        let archives = 0..self.destinations.len();
        let waiting: BTreeSet<_> = archives.filter(|it| self.machine.has_backlog(*it)).collect();
        if let (None, Some(last), false) = (&self.aside, self.journal.last(), waiting.is_empty()) {
            let directory = self.journal.directory().with_extension(ASIDE);
            match self.journal.set_aside(&directory, (self.now)()) {
                Ok(journal) => self.keep_aside(journal, waiting.clone(), last)?,
                // There may be no room for it.
                Err(_) => {
                    for archive in &waiting {
                        self.tell_of_lost(*archive, last, tell);
                    }
                }
            }
        }
        if self.aside.is_none() {
            self.histories.lock().unwrap_or_else(PoisonError::into_inner).clear();
        }
        // What is followed from now on must not be taken for what others lack.
        let served = self.aside.as_ref().map(|aside| aside.waiting.clone()).unwrap_or_default();
        waiting.difference(&served).for_each(|archive| self.machine.forget_backlog(*archive));
        Ok(self.journal.clear()?)
    }

    fn keep_aside(
        &mut self,
        mut journal: Journal,
        waiting: BTreeSet<usize>,
        last: Revision,
    ) -> Result<(), Error> {
        let all = self.destinations.iter().enumerate();
        for (_, place) in all.clone().filter(|(number, _)| !waiting.contains(number)) {
            // Those that lack nothing go on at once, also after a new start.
            let id = place.archive.as_ref().map(Archive::id);
            id.map_or(Ok(()), |id| journal.feed_not(id))?;
        }
        let mut first = first_of(&journal, None)?;
        for (_, place) in all.filter(|(number, _)| !waiting.contains(number)) {
            place.archive.as_ref().and_then(|archive| first.remove(&archive.id()));
        }
        *self.histories.lock().unwrap_or_else(PoisonError::into_inner) = first;
        self.aside = Some(Aside { journal, waiting, last });
        Ok(())
    }

    /// What an archive lacks up to a revision will never come, unless another host writes there.
    fn tell_of_lost(&self, archive: usize, last: Revision, tell: &mut dyn FnMut(Told)) {
        let stands_by = self.destinations.get(archive).is_some_and(|it| it.status.stands_by);
        // Of one that was not reached nobody knows how much of it it has.
        let end = self.machine.written(archive).and_then(|end| end.later(1));
        let first = end.or(self.journal.first());
        if let Some(first) = first.filter(|first| *first <= last && !stands_by) {
            tell(Told::Notice(Notice::Gap { archive, first, last }));
        }
    }

    /// What an archive may still lack of a history that was left, and which one that is there.
    pub(super) fn aside_of(&self, archive: usize) -> Option<(&Aside, TimelineId)> {
        let aside = self.aside.as_ref().filter(|aside| aside.waiting.contains(&archive))?;
        let id = self.destinations.get(archive)?.archive.as_ref()?.id();
        let histories = self.histories.lock().unwrap_or_else(PoisonError::into_inner);
        Some((aside, histories.get(&id)?.timeline))
    }

    /// Sends archives on that have got what they lacked, and forgets what nobody lacks or nobody may get any more.
    pub(super) fn look_after_aside(&mut self, tell: &mut dyn FnMut(Told)) {
        let Some(aside) = &mut self.aside else { return };
        let done = aside.waiting.extract_if(.., |archive| !self.machine.has_backlog(*archive));
        for archive in done.collect::<Vec<_>>() {
            let Some(place) = self.destinations.get(archive) else { continue };
            let Some(id) = place.archive.as_ref().map(Archive::id) else { continue };
            let mut histories = self.histories.lock().unwrap_or_else(PoisonError::into_inner);
            if histories.remove(&id).is_none() {
                continue;
            }
            // A mark that stays is looked after by the next start.
            let _ = aside.journal.feed_not(id);
            if self.machine.written(archive) >= Some(aside.last) {
                let cluster = aside.journal.newest().map(|newest| newest.witness.cluster);
                let cluster = cluster.unwrap_or_default();
                tell(Told::Brought { archive, cluster, until: aside.last });
            }
            self.machine.close(archive);
            let _ = place.orders.send(Order::OpenAgain);
        }
        let is_old = aside.journal.newest().is_none_or(|newest| newest.is_old((self.now)()));
        if aside.waiting.is_empty() || is_old {
            aside.waiting.iter().for_each(|archive| self.machine.forget_backlog(*archive));
            let directory = aside.journal.directory().to_owned();
            self.histories.lock().unwrap_or_else(PoisonError::into_inner).clear();
            self.aside = None;
            let _ = std::fs::remove_dir_all(directory);
        }
    }
}

impl Here {
    /// Gives archives what the journals of other clusters have that nobody follows any more, until `over`. Those that are away
    /// are tried again.
    pub(super) fn bring_all(&self, own: &Path, reaches: &[SharedReach], over: &AtomicBool) {
        let (mut done, mut pause) = (BTreeSet::new(), PAUSE_MIN);
        while !over.load(Ordering::Relaxed) {
            let aside = own.with_extension(ASIDE);
            let mut left = directories(&self.spool);
            left.retain(|it| it != own && *it != aside && !done.contains(it));
            let mut is_lacking = false;
            for directory in left {
                // What fails keeps none of the others.
                match self.bring(&directory, reaches, over) {
                    Ok(true) => _ = done.insert(directory),
                    Ok(false) | Err(_) => is_lacking = true,
                }
            }
            pause = if is_lacking { (pause * 2).min(PAUSE_MAX) } else { PAUSE_MIN };
            let until = Instant::now() + pause;
            while Instant::now() < until && !over.load(Ordering::Relaxed) {
                std::thread::sleep(TICK);
            }
        }
    }

    /// Gives archives what one has. Whether none of those that it went into lacks anything any more.
    fn bring(
        &self,
        directory: &Path,
        reaches: &[SharedReach],
        over: &AtomicBool,
    ) -> Result<bool, Error> {
        let (mut fed, mut is_away) = (Vec::new(), false);
        for reach in reaches {
            if over.load(Ordering::Relaxed) {
                return Ok(false);
            }
            match reach.lock().unwrap_or_else(PoisonError::into_inner)() {
                Ok(archive) if Journal::is_of(directory, archive.id()) => {
                    fed.push(Arc::clone(reach));
                }
                Ok(_) => {}
                Err(_) => is_away = true,
            }
        }
        if fed.is_empty() {
            return Ok(!is_away);
        }
        // Another capture on this host may follow it, and begin any moment: it is not kept from that for long.
        let journal = Journal::open(directory, self.journal_max, (self.now)())?;
        let Some((tail, last)) = tail_of(&journal)?.zip(journal.last()) else { return Ok(true) };
        let machine = Machine::bringing(self.settings, fed.len(), tail);
        let histories = Arc::new(first_of(&journal, None)?.into());
        let cluster = journal.newest().map(|newest| newest.witness.cluster).unwrap_or_default();
        let place = Place { cluster, reaches: &fed, histories };
        let (mut driver, channels) = self.driver(place, runtime()?, machine, journal)?;
        let signals = Signals { stop: over, base: &AtomicBool::new(false) };
        driver.run(channels, signals, &mut |_| {})?;
        let has_all = |archive: usize| driver.machine.written(archive) >= Some(last);
        Ok(!is_away && (0..fed.len()).all(has_all))
    }
}
