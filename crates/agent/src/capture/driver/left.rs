//! Journals of ended timelines. They hold the only copy of changes that an unreachable archive has
//! not received.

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

/// Prefix of a journal's directory name. The cluster ID follows it.
const PREFIX: &str = "journal-";
/// Extension of a journal directory whose timeline the cluster has left.
const ASIDE: &str = "left";
/// Initial and maximum delay before retrying unreachable archives.
const PAUSE_MIN: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// Returns the journal directory for `cluster`: the one that was last used for it, even if that is
/// named after an earlier cluster ID.
pub(super) fn directory(spool: &Path, cluster: ClusterId, now: Moment) -> PathBuf {
    let all = directories(spool).into_iter().filter(|it| !is_aside(it));
    let newest = |directory: &PathBuf| Journal::newest_in(directory, now).ok().flatten();
    let known = all.filter_map(|it| Some((newest(&it)?, it)));
    let own = known.filter(|(newest, _)| newest.witness.cluster == cluster);
    let last = own.max_by_key(|(newest, _)| newest.state).map(|(_, directory)| directory);
    last.unwrap_or_else(|| spool.join(format!("{PREFIX}{cluster}")))
}

/// Returns the newest piece of each journal in `spool` that belongs to `archive`, whichever host
/// wrote to the archive. Only pieces from the last day count. The archive may not have them yet.
#[must_use]
pub fn journals_of(spool: &Path, archive: ArchiveId, now: Moment) -> Vec<Kept> {
    let of_it = directories(spool).into_iter().filter(|it| Journal::is_of(it, archive));
    of_it.filter_map(|it| Journal::newest_in(&it, now).ok().flatten()).collect()
}

/// Lists the clusters that have a journal in `spool`, each with its newest piece from the last day.
/// The most recently captured cluster comes first.
pub(super) fn journals(spool: &Path, now: Moment) -> Vec<(ClusterId, Kept)> {
    let newest = |directory: PathBuf| Journal::newest_in(&directory, now).ok().flatten();
    let mut found: Vec<_> = directories(spool).into_iter().filter_map(newest).collect();
    found.sort_by_key(|newest| std::cmp::Reverse(newest.state));
    found.into_iter().map(|newest| (newest.witness.cluster, newest)).collect()
}

/// Lists all journal directories in `spool`.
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

/// The journal of a timeline that the cluster has left, kept for archives that have not received
/// all of it.
pub(super) struct Aside {
    pub journal: Journal,
    /// Indexes of the archives that may still need changes from this journal.
    pub waiting: BTreeSet<usize>,
    /// Last revision in this journal.
    pub last: Revision,
}

impl Aside {
    /// Opens the old timeline's journal that an earlier run left next to `journal`, if there is
    /// one.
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

    /// Returns the timeline that each archive must be opened at first.
    pub(super) fn histories(&self) -> Result<Histories, Error> {
        Ok(Arc::new(first_of(&self.journal, None)?.into()))
    }
}

/// Returns, for each archive, the timeline that must first receive the journal's changes up to
/// `until`. If `until` is `None`, the archive stays on that timeline until the driver moves it.
pub(super) fn first_of(
    journal: &Journal,
    until: Option<Revision>,
) -> Result<BTreeMap<ArchiveId, First>, Error> {
    let first = |(archive, timeline)| {
        // Revisions after that point were not meant for this archive.
        let ended = journal.fed_until(archive).filter(|_| until.is_some());
        (archive, First { timeline, until: ended.map(|(_, ended)| ended).or(until) })
    };
    Ok(journal.fed()?.into_iter().map(first).collect())
}

impl Driver {
    /// Moves an archive to the current timeline once its previous timeline has everything that the
    /// journal held at startup.
    pub(super) fn look_after_first(&mut self) {
        let mut histories = self.histories.lock().unwrap_or_else(PoisonError::into_inner);
        if self.aside.is_some() || histories.is_empty() {
            return;
        }
        for (number, place) in self.destinations.iter().enumerate() {
            let id = place.archive.as_ref().map(Archive::id);
            let first = id.and_then(|id| Some((id, *histories.get(&id)?)));
            let Some(((id, first), timeline)) = first.zip(place.timeline) else { continue };
            // Without an end revision, `look_after_aside` decides when the archive is complete.
            let Some(until) = first.until else { continue };
            if timeline != first.timeline || self.machine.written(number) >= Some(until) {
                histories.remove(&id);
                if place.current != Some(timeline) {
                    // The following changes belong to a different timeline.
                    self.machine.close(number);
                    let _ = place.orders.send(Order::OpenAgain);
                }
            }
        }
    }

    /// Starts a new journal. Changes that an archive still needs exist nowhere else, so the old
    /// journal is renamed and kept. If an earlier timeline's journal is already kept, that one
    /// stays and this one is discarded.
    pub(super) fn clear_journal(&mut self, tell: &mut dyn FnMut(Told)) -> Result<(), Error> {
        let archives = 0..self.destinations.len();
        let waiting: BTreeSet<_> = archives.filter(|it| self.machine.has_backlog(*it)).collect();
        if let (None, Some(last), false) = (&self.aside, self.journal.last(), waiting.is_empty()) {
            let directory = self.journal.directory().with_extension(ASIDE);
            match self.journal.set_aside(&directory, (self.now)()) {
                Ok(journal) => self.keep_aside(journal, waiting.clone(), last)?,
                // The spool may be full.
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
        // Changes of the new timeline must not be mistaken for another archive's backlog.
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
            // Archives without a backlog continue immediately, also after a restart.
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

    /// Reports that an archive has permanently lost the revisions up to `last`, unless another host
    /// writes to it.
    fn tell_of_lost(&self, archive: usize, last: Revision, tell: &mut dyn FnMut(Told)) {
        let stands_by = self.destinations.get(archive).is_some_and(|it| it.status.stands_by);
        // For an archive that was never reached, assume that the whole journal is missing.
        let end = self.machine.written(archive).and_then(|end| end.later(1));
        let first = end.or(self.journal.first());
        if let Some(first) = first.filter(|first| *first <= last && !stands_by) {
            tell(Told::Notice(Notice::Gap { archive, first, last }));
        }
    }

    /// Returns the kept journal that an archive may still need, and the ID of that timeline in the
    /// archive.
    pub(super) fn aside_of(&self, archive: usize) -> Option<(&Aside, TimelineId)> {
        let aside = self.aside.as_ref().filter(|aside| aside.waiting.contains(&archive))?;
        let id = self.destinations.get(archive)?.archive.as_ref()?.id();
        let histories = self.histories.lock().unwrap_or_else(PoisonError::into_inner);
        Some((aside, histories.get(&id)?.timeline))
    }

    /// Moves archives that have caught up to the current timeline. Deletes the kept journal when no
    /// archive needs it or it has expired.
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
            // If this fails, the next start removes the mark.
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
    /// Uploads the journals of clusters that are no longer captured, until `over` is set.
    /// Unreachable archives are retried.
    pub(super) fn bring_all(&self, own: &Path, reaches: &[SharedReach], over: &AtomicBool) {
        let (mut done, mut pause) = (BTreeSet::new(), PAUSE_MIN);
        while !over.load(Ordering::Relaxed) {
            let aside = own.with_extension(ASIDE);
            let mut left = directories(&self.spool);
            left.retain(|it| it != own && *it != aside && !done.contains(it));
            let mut is_lacking = false;
            for directory in left {
                // A failed journal does not block the others.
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

    /// Uploads one journal to its archives. Returns whether all of them are now complete.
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
        // Another capture on this host may need this journal at any moment, so hold it only
        // briefly.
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
