//! Journals of ended timelines. They hold the only copy of changes that an unreachable archive has
//! not received.

use super::Driver;
use super::api::{CaptureSignals, Error};
use super::shared::{PriorTimeline, PriorTimelines, SharedOpener};
use super::start::{CaptureContext, DriverTarget, read_tail, runtime};
use super::writer::WriterCommand;
use crate::machine::Machine;
use crate::status::{CaptureEvent, Notice};
use rekindle_archive::format::header::Moment;
use rekindle_archive::format::{ArchiveId, TimelineId};
use rekindle_archive::{Archive, Journal, JournalEntry};
use rekindle_etcd::{ClusterId, Revision};
use rekindle_os::backoff::Backoff;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Prefix of a journal's directory name. The cluster ID follows it.
const PREFIX: &str = "journal-";
/// Extension of a journal directory whose timeline the cluster has left.
const RETIRED_EXTENSION: &str = "left";
/// Initial and maximum delay before retrying unreachable archives.
const RETRY_MIN: Duration = Duration::from_secs(5);
const RETRY_MAX: Duration = Duration::from_secs(600);

/// Returns the journal directory for `cluster`: the one that was last used for it, even if that is
/// named after an earlier cluster ID.
pub(super) fn directory(spool: &Path, cluster: ClusterId, now: Moment) -> PathBuf {
    let all = journal_directories(spool).into_iter().filter(|it| !is_retired(it));
    let newest = |directory: &PathBuf| Journal::newest_in(directory, now).ok().flatten();
    let known = all.filter_map(|it| Some((newest(&it)?, it)));
    let own = known.filter(|(newest, _)| newest.source.cluster == cluster);
    let last = own.max_by_key(|(newest, _)| newest.state_at).map(|(_, directory)| directory);
    last.unwrap_or_else(|| spool.join(format!("{PREFIX}{cluster}")))
}

/// Returns the newest entry of each journal in `spool` that belongs to `archive`, whichever host
/// wrote to the archive. Only entries from the last day count. The archive may not have them yet.
pub fn archive_journals(spool: &Path, archive: ArchiveId, now: Moment) -> Vec<JournalEntry> {
    let of_it =
        journal_directories(spool).into_iter().filter(|it| Journal::belongs_to(it, archive));
    of_it.filter_map(|it| Journal::newest_in(&it, now).ok().flatten()).collect()
}

/// Lists the journal directories in `spool` that have an entry from the last day, each with its
/// newest entry. The most recently written journal comes first.
pub fn recent_journals(spool: &Path, now: Moment) -> Vec<(PathBuf, JournalEntry)> {
    let with_newest = |directory: PathBuf| {
        let newest = Journal::newest_in(&directory, now).ok()??;
        Some((directory, newest))
    };
    let mut found: Vec<_> =
        journal_directories(spool).into_iter().filter_map(with_newest).collect();
    found.sort_by_key(|(_, newest)| std::cmp::Reverse(newest.state_at));
    found
}

/// Lists all journal directories in `spool`.
fn journal_directories(spool: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(spool).into_iter().flatten().flatten();
    let is_it = |path: &PathBuf| {
        path.file_name().and_then(|name| name.to_str()).is_some_and(|it| it.starts_with(PREFIX))
    };
    entries.map(|entry| entry.path()).filter(is_it).collect()
}

fn is_retired(directory: &Path) -> bool {
    directory.extension().is_some_and(|it| it == RETIRED_EXTENSION)
}

/// The journal of a timeline that the cluster has left, kept for archives that have not received
/// all of it.
pub(super) struct RetiredJournal {
    pub journal: Journal,
    /// Indexes of the archives that may still need changes from this journal.
    pub waiting: BTreeSet<usize>,
    /// Last revision in this journal.
    pub last: Revision,
}

impl RetiredJournal {
    /// Opens the old timeline's journal that an earlier run left next to `journal`, if there is
    /// one.
    pub(super) fn open_existing(
        journal: &Journal,
        bytes_max: u64,
        archives: usize,
        now: Moment,
    ) -> Option<Self> {
        let directory = journal.directory().with_extension(RETIRED_EXTENSION);
        let journal =
            directory.exists().then(|| Journal::open(&directory, bytes_max, now).ok())??;
        let last = journal.last();
        let retired = last.map(|last| Self { waiting: (0..archives).collect(), last, journal });
        if retired.is_none() {
            let _ = std::fs::remove_dir_all(&directory);
        }
        retired
    }

    /// Returns the timeline that each archive must be opened at first.
    pub(super) fn prior_timelines(&self) -> Result<PriorTimelines, Error> {
        Ok(Arc::new(prior_timelines_of(&self.journal, None)?.into()))
    }
}

/// Returns, for each archive, the timeline that must first receive the journal's changes up to
/// `until`. If `until` is `None`, the archive stays on that timeline until the driver moves it.
pub(super) fn prior_timelines_of(
    journal: &Journal,
    until: Option<Revision>,
) -> Result<BTreeMap<ArchiveId, PriorTimeline>, Error> {
    let first = |(archive, timeline)| {
        // Revisions after that point were not meant for this archive.
        let ended = journal.link_limit(archive).filter(|_| until.is_some());
        (archive, PriorTimeline { timeline, until: ended.map(|(_, ended)| ended).or(until) })
    };
    Ok(journal.linked_timelines()?.into_iter().map(first).collect())
}

impl Driver {
    /// Moves an archive to the current timeline once its previous timeline has everything that the
    /// journal held at startup.
    pub(super) fn finish_prior_timelines(&mut self) {
        let mut histories = self.prior_timelines.lock();
        if self.retired.is_some() || histories.is_empty() {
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
                if place.current_timeline != Some(timeline) {
                    // The following changes belong to a different timeline.
                    self.machine.close(number);
                    let _ = place.commands.send(WriterCommand::Reopen);
                }
            }
        }
    }

    /// Starts a new journal. Changes that an archive still needs exist nowhere else, so the old
    /// journal is renamed and kept. If an earlier timeline's journal is already kept, the earlier
    /// journal stays and the current one is discarded.
    pub(super) fn clear_journal(
        &mut self,
        emit: &mut dyn FnMut(CaptureEvent),
    ) -> Result<(), Error> {
        let archives = 0..self.destinations.len();
        let waiting: BTreeSet<_> = archives.filter(|it| self.machine.has_backlog(*it)).collect();
        if let (None, Some(last), false) = (&self.retired, self.journal.last(), waiting.is_empty())
        {
            let directory = self.journal.directory().with_extension(RETIRED_EXTENSION);
            match self.journal.rotate_to(&directory, (self.now)()) {
                Ok(journal) => self.retire_journal(journal, waiting.clone(), last)?,
                // The spool may be full.
                Err(_) => {
                    for archive in &waiting {
                        self.report_lost_revisions(*archive, last, emit);
                    }
                }
            }
        }
        if self.retired.is_none() {
            self.prior_timelines.lock().clear();
        }
        // Changes of the new timeline must not be mistaken for another archive's backlog.
        let served =
            self.retired.as_ref().map(|retired| retired.waiting.clone()).unwrap_or_default();
        waiting.difference(&served).for_each(|archive| self.machine.discard_backlog(*archive));
        Ok(self.journal.clear()?)
    }

    fn retire_journal(
        &mut self,
        mut journal: Journal,
        waiting: BTreeSet<usize>,
        last: Revision,
    ) -> Result<(), Error> {
        let all = self.destinations.iter().enumerate();
        for (_, place) in all.clone().filter(|(number, _)| !waiting.contains(number)) {
            // Archives without a backlog continue immediately, also after a restart.
            let id = place.archive.as_ref().map(Archive::id);
            id.map_or(Ok(()), |id| journal.unlink(id))?;
        }
        let mut first = prior_timelines_of(&journal, None)?;
        for (_, place) in all.filter(|(number, _)| !waiting.contains(number)) {
            place.archive.as_ref().and_then(|archive| first.remove(&archive.id()));
        }
        *self.prior_timelines.lock() = first;
        self.retired = Some(RetiredJournal { journal, waiting, last });
        Ok(())
    }

    /// Reports that an archive has permanently lost the revisions up to `last`, unless another host
    /// writes to it.
    fn report_lost_revisions(
        &self,
        archive: usize,
        last: Revision,
        emit: &mut dyn FnMut(CaptureEvent),
    ) {
        let stands_by = self.destinations.get(archive).is_some_and(|it| it.status.is_standby);
        // For an archive that was never reached, assume that the whole journal is missing.
        let end = self.machine.written(archive).and_then(|end| end.later(1));
        let first = end.or(self.journal.first());
        if let Some(first) = first.filter(|first| *first <= last && !stands_by) {
            emit(CaptureEvent::Notice(Notice::Gap { archive, first, last }));
        }
    }

    /// Returns the journal of an ended timeline that an archive may still need, and the ID of the
    /// ended timeline in the archive.
    pub(super) fn retired_journal_for(
        &self,
        archive: usize,
    ) -> Option<(&RetiredJournal, TimelineId)> {
        let retired = self.retired.as_ref().filter(|retired| retired.waiting.contains(&archive))?;
        let id = self.destinations.get(archive)?.archive.as_ref()?.id();
        let histories = self.prior_timelines.lock();
        Some((retired, histories.get(&id)?.timeline))
    }

    /// Moves archives that have caught up to the current timeline. Deletes the ended timeline's
    /// journal when no archive needs it or it has expired.
    pub(super) fn poll_retired_journal(&mut self, emit: &mut dyn FnMut(CaptureEvent)) {
        let Some(retired) = &mut self.retired else { return };
        let done = retired.waiting.extract_if(.., |archive| !self.machine.has_backlog(*archive));
        for archive in done.collect::<Vec<_>>() {
            let Some(place) = self.destinations.get(archive) else { continue };
            let Some(id) = place.archive.as_ref().map(Archive::id) else { continue };
            let mut histories = self.prior_timelines.lock();
            if histories.remove(&id).is_none() {
                continue;
            }
            // If this fails, the next start removes the mark.
            let _ = retired.journal.unlink(id);
            if self.machine.written(archive) >= Some(retired.last) {
                let cluster = retired.journal.newest().map(|newest| newest.source.cluster);
                let cluster = cluster.unwrap_or_default();
                emit(CaptureEvent::BacklogUploaded { archive, cluster, until: retired.last });
            }
            self.machine.close(archive);
            let _ = place.commands.send(WriterCommand::Reopen);
        }
        let is_old = retired.journal.newest().is_none_or(|newest| newest.is_old((self.now)()));
        if retired.waiting.is_empty() || is_old {
            retired.waiting.iter().for_each(|archive| self.machine.discard_backlog(*archive));
            let directory = retired.journal.directory().to_owned();
            self.prior_timelines.lock().clear();
            self.retired = None;
            let _ = std::fs::remove_dir_all(directory);
        }
    }
}

/// Returns the revision after which a journal may extend a timeline, or `None` if it is unknown.
fn captured_end(archive: &Archive, timeline: TimelineId) -> Option<Revision> {
    let end = archive.timeline_end(&archive.list().ok()?, timeline).ok()??;
    Some(end.last_captured.unwrap_or(end.last))
}

impl CaptureContext {
    /// Uploads the journals of clusters that are no longer captured, until `over` is set.
    /// Unreachable archives are retried.
    pub(super) fn upload_old_journals(
        &self,
        own: &Path,
        openers: &[SharedOpener],
        over: &AtomicBool,
    ) {
        let (mut done, mut backoff) = (BTreeSet::new(), Backoff::new(RETRY_MIN, RETRY_MAX));
        while !over.load(Ordering::Relaxed) {
            let retired = own.with_extension(RETIRED_EXTENSION);
            let mut left = journal_directories(&self.spool);
            left.retain(|it| it != own && *it != retired && !done.contains(it));
            let mut is_lacking = false;
            for directory in left {
                // A failed journal does not block the others.
                match self.upload_journal(&directory, openers, over) {
                    Ok(true) => _ = done.insert(directory),
                    Ok(false) | Err(_) => is_lacking = true,
                }
            }
            match is_lacking {
                true => _ = backoff.next_delay(),
                false => backoff.reset(),
            }
            std::thread::sleep(backoff.delay());
        }
    }

    /// Uploads one journal to its archives. Returns whether all those archives are now complete.
    fn upload_journal(
        &self,
        directory: &Path,
        openers: &[SharedOpener],
        over: &AtomicBool,
    ) -> Result<bool, Error> {
        let (mut fed, mut is_away) = (Vec::new(), false);
        for reach in openers {
            if over.load(Ordering::Relaxed) {
                return Ok(false);
            }
            match reach.lock()() {
                Ok(archive) if Journal::belongs_to(directory, archive.id()) => {
                    fed.push((archive, Arc::clone(reach)));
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
        let Some((tail, last)) = read_tail(&journal)?.zip(journal.last()) else { return Ok(true) };
        // Claim only the archives that lack changes, because an idle writer may hold the claim.
        let linked = journal.linked_timelines()?;
        fed.retain(|(archive, _)| {
            linked.get(&archive.id()).is_none_or(|it| captured_end(archive, *it) < Some(last))
        });
        let fed: Vec<_> = fed.into_iter().map(|(_, opener)| opener).collect();
        if fed.is_empty() {
            return Ok(!is_away);
        }
        let machine = Machine::upload_only(self.settings, fed.len(), tail);
        let histories = Arc::new(prior_timelines_of(&journal, None)?.into());
        let cluster = journal.newest().map(|newest| newest.source.cluster).unwrap_or_default();
        let place = DriverTarget { cluster, openers: &fed, prior_timelines: histories };
        let (mut driver, channels) = self.start_driver(place, runtime()?, machine, journal)?;
        let signals = CaptureSignals { stop: over, base: &AtomicBool::new(false) };
        driver.run(channels, signals, &mut |_| {})?;
        let has_all = |archive: usize| driver.machine.written(archive) >= Some(last);
        Ok(!is_away && (0..fed.len()).all(has_all))
    }
}
