//! The journal: a local buffer of recently captured changes, unencrypted and readable only by its
//! owner. Segments are written from it, and base backups are compared with it. It is not part of an
//! archive, and anything lost from it is recovered from a snapshot.

use super::journal_entry::{ENTRY_EXTENSION, JournalEntry, remove_spool_file, spool_error};
use super::journal_link::{ArchiveLink, WriterLink};
use super::journal_view::JournalView;
use super::segment_builder::PendingSegment;
use crate::catalog::marks::GRACE_PERIOD_MS;
use crate::catalog::object;
use crate::error::Error;
use crate::format::header::Moment;
use crate::format::{ArchiveId, ObjectId, TimelineId};
use rekindle_etcd::Revision;
use rekindle_os::directory::open_lock_file;
use rekindle_os::fs::{Durability, write_atomic};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

/// Extension of the file that names the archive timeline that this journal is written to.
const LINK_EXTENSION: &str = "feeds";
/// Extension of the file that names the archive timeline to which another host writes the same
/// changes.
const STANDBY_EXTENSION: &str = "beside";
/// Extension of the file that names the archive timeline that the cluster has left.
const ABANDONED_EXTENSION: &str = "left";
/// Extension of the temporary directory in which a new journal is prepared while the old one is
/// moved.
const NEXT_EXTENSION: &str = "next";
/// Name of the file that holds the writer ID.
const WRITER_FILE: &str = "writer";
/// Name of the file that holds the authentication status in the last base backup.
const AUTH_FILE: &str = "auth";
/// The file with a description of the members in the last base backup.
const MEMBERS_FILE: &str = "members";
/// Maximum bytes of recent entries kept in memory when the disk is full. Archives are then written
/// from memory.
const MAX_MEMORY_BYTES: u64 = 32 << 20;

/// The local buffer of one cluster's captured changes, with one file for each entry.
#[derive(Debug)]
pub struct Journal {
    directory: PathBuf,
    entries: VecDeque<JournalEntry>,
    bytes: u64,
    max_bytes: u64,
    /// The lock file, which keeps other processes from using the journal.
    _lock: File,
}

impl Journal {
    /// Opens or creates the journal in a directory. A corrupt file is deleted together with all
    /// older files.
    pub fn open(directory: &Path, max_bytes: u64) -> Result<Self, Error> {
        let path = directory.join("lock");
        let lock = open_lock_file(&path).map_err(|error| spool_error(&path, &error))?;
        if lock.try_lock().is_err() {
            let cause =
                "the journal is locked by another continuous backup process on this host, which is running \
                 or still shutting down"
                    .to_owned();
            return Err(Error::Spool { path: directory.display().to_string(), cause });
        }
        let paths = list_files(directory, ENTRY_EXTENSION)?;
        let mut journal = Self {
            directory: directory.to_owned(),
            entries: VecDeque::new(),
            bytes: 0,
            max_bytes,
            _lock: lock,
        };
        // From the newest entry backwards, keep contiguous entries, and entries before a gap that
        // an archive still needs.
        let waiting = journal.pending_limits()?;
        for path in paths.into_iter().rev() {
            let kept = JournalEntry::open(&path).filter(|kept| match journal.entries.front() {
                Some(next) => {
                    kept.last.later(1) == Some(next.first)
                        || kept.last < next.first && waiting.contains(&kept.last)
                }
                // The newest file may be incomplete if the host crashed while writing it.
                None => kept.read().is_ok(),
            });
            match kept {
                Some(kept) => {
                    journal.bytes += kept.bytes;
                    journal.entries.push_front(kept);
                }
                None => std::fs::remove_file(&path).map_err(|error| spool_error(&path, &error))?,
            }
        }
        if journal.newest().is_none() {
            // There is no evidence that the cluster still has the same history.
            journal.clear()?;
        }
        Ok(journal)
    }

    /// The newest entry in a journal directory, read without the lock.
    pub fn newest_in(directory: &Path) -> Result<Option<JournalEntry>, Error> {
        // The newest file is incomplete while it is being written, and after a crash.
        let paths = list_files(directory, ENTRY_EXTENSION)?;
        Ok(paths.iter().rev().find_map(|path| JournalEntry::open(path)))
    }

    /// The entries in a directory, without locking or changing the journal. `None` if the directory
    /// cannot be listed.
    pub(crate) fn peek(directory: &Path, timeline: TimelineId) -> Option<JournalView> {
        Some(JournalView::new(timeline, Self::entries_in(directory).ok()?))
    }

    /// The complete entries in a directory, in order, read without the lock.
    fn entries_in(directory: &Path) -> Result<Vec<JournalEntry>, Error> {
        let paths = list_files(directory, ENTRY_EXTENSION)?;
        Ok(paths.iter().filter_map(|path| JournalEntry::open(path)).collect())
    }

    /// The timeline of `archive` to which this host writes the journal. Set once this host has
    /// written a base backup to it, and until the cluster's history is found to have changed.
    pub fn linked_timeline(&self, archive: ArchiveId) -> Option<TimelineId> {
        let link = self.link_to(archive).writer?;
        link.until.is_none().then_some(link.timeline)
    }

    /// What this journal has recorded about the timelines of `archive`.
    pub fn link_to(&self, archive: ArchiveId) -> ArchiveLink {
        Self::link_in(&self.directory, archive)
    }

    /// Like [`Self::link_to`] for the journal in `directory`. Does not take the lock.
    fn link_in(directory: &Path, archive: ArchiveId) -> ArchiveLink {
        let standby = WriterLink::read(&standby_path(directory, archive));
        ArchiveLink {
            writer: WriterLink::read(&link_path(directory, archive)),
            standby: standby.map(|link| link.timeline),
        }
    }

    /// The revisions up to which journal entries must still be written to archives that were
    /// unreachable.
    fn pending_limits(&self) -> Result<BTreeSet<Revision>, Error> {
        let links = list_files(&self.directory, LINK_EXTENSION)?.into_iter();
        Ok(links.filter_map(|path| WriterLink::read(&path)?.until).collect())
    }

    /// Records that this journal now continues `timeline` in `archive`, and that both have the same
    /// history up to revision `common`.
    pub fn link(
        &mut self,
        archive: ArchiveId,
        timeline: TimelineId,
        common: Option<Revision>,
    ) -> Result<(), Error> {
        self.write_link(&self.link_path(archive), WriterLink { timeline, until: None, common })?;
        self.mark_timeline_started(archive)
    }

    /// Records that `archive` has stored one of this journal's entries in `timeline`. If the record
    /// cannot be written, the entry itself still shows that.
    pub fn record_stored(&self, archive: ArchiveId, timeline: TimelineId, entry: &JournalEntry) {
        let link = self.link_to(archive).writer.filter(|link| link.timeline == timeline);
        if let Some(link) = link.filter(|_| self.entry_containing(entry.last) == Some(entry)) {
            let link = WriterLink { common: link.common.max(Some(entry.last)), ..link };
            let _ = write_small(&self.link_path(archive), link.to_string().as_bytes());
        }
    }

    fn write_link(&mut self, path: &Path, link: WriterLink) -> Result<(), Error> {
        self.write_state_file(path, link.to_string().as_bytes())
    }

    /// Records that the first base backup of the new timeline exists. Later base backups are
    /// compared with the first one instead of starting another timeline.
    pub fn mark_timeline_started(&mut self, archive: ArchiveId) -> Result<(), Error> {
        remove_spool_file(&self.abandoned_path(archive))
    }

    /// Records that the cluster has left `timeline`, so that the next base backup in `archive`
    /// starts a new timeline.
    pub(crate) fn abandon_timeline(
        &mut self,
        archive: ArchiveId,
        timeline: TimelineId,
    ) -> Result<(), Error> {
        self.write_state_file(&self.abandoned_path(archive), format!("{timeline}\n").as_bytes())
    }

    /// Calls [`Self::abandon_timeline`] for every archive that this journal's changes were written to.
    pub fn abandon_all_timelines(&mut self) -> Result<(), Error> {
        let links = JournalContents::new(&self.directory, Vec::new())?.links.into_iter();
        let mut timelines = links.filter_map(|(archive, link)| Some((archive, link.timeline()?)));
        timelines.try_for_each(|(archive, timeline)| self.abandon_timeline(archive, timeline))
    }

    /// The timeline of `archive` that the cluster has left, unless this host has written a base
    /// backup since. Another host may already have started the next timeline.
    pub fn abandoned_timeline(&self, archive: ArchiveId) -> Option<TimelineId> {
        TimelineId::parse(std::fs::read_to_string(self.abandoned_path(archive)).ok()?.trim())
    }

    fn abandoned_path(&self, archive: ArchiveId) -> PathBuf {
        self.directory.join(format!("{archive}.{ABANDONED_EXTENSION}"))
    }

    /// Records that another host writes the same changes to `timeline` in `archive`. The first
    /// timeline recorded is kept until the journal is cleared, because a later one may belong to
    /// another history.
    pub fn link_as_standby(
        &mut self,
        archive: ArchiveId,
        timeline: TimelineId,
    ) -> Result<(), Error> {
        let path = standby_path(&self.directory, archive);
        match path.exists() {
            true => Ok(()),
            false => self.write_state_file(&path, format!("{timeline}\n").as_bytes()),
        }
    }

    /// Stops writing this journal to `archive` until the next base backup.
    pub fn unlink(&mut self, archive: ArchiveId) -> Result<(), Error> {
        remove_spool_file(&self.link_path(archive))
    }

    /// Withholds future journal entries from each archive until its next base backup. Existing
    /// entries may still be written.
    pub fn limit_all_links(&mut self) -> Result<(), Error> {
        let Some(until) = self.last() else { return self.unlink_all() };
        let paths = list_files(&self.directory, LINK_EXTENSION)?;
        paths.iter().try_for_each(|path| self.limit_link_at(path, until))
    }

    /// Like [`Self::limit_all_links`] for one archive, in which another host now writes a different
    /// timeline.
    pub fn limit_link(&mut self, archive: ArchiveId) -> Result<(), Error> {
        self.last().map_or(Ok(()), |until| self.limit_link_at(&self.link_path(archive), until))
    }

    fn limit_link_at(&mut self, path: &Path, until: Revision) -> Result<(), Error> {
        match WriterLink::read(path).filter(|link| link.until.is_none()) {
            Some(link) => self.write_link(path, WriterLink { until: Some(until), ..link }),
            None => Ok(()),
        }
    }

    fn unlink_all(&mut self) -> Result<(), Error> {
        for path in list_files(&self.directory, LINK_EXTENSION)? {
            std::fs::remove_file(&path).map_err(|error| spool_error(&path, &error))?;
        }
        Ok(())
    }

    /// The authentication status in the last base backup: whether it was enabled, and the revision
    /// of users and roles.
    pub fn auth(&self) -> Option<(bool, u64)> {
        let text = std::fs::read_to_string(self.directory.join(AUTH_FILE)).ok()?;
        let (enabled, revision) = text.trim().split_once(' ')?;
        Some((enabled.parse().ok()?, revision.parse().ok()?))
    }

    /// Stores the authentication status that [`Self::auth`] returns.
    pub fn set_auth(&mut self, (enabled, revision): (bool, u64)) -> Result<(), Error> {
        self.write_state_file(
            &self.directory.join(AUTH_FILE),
            format!("{enabled} {revision}\n").as_bytes(),
        )
    }

    /// The description of the members in the last base backup.
    pub fn members(&self) -> Option<String> {
        std::fs::read_to_string(self.directory.join(MEMBERS_FILE)).ok()
    }

    /// Stores the description that [`Self::members`] returns.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn set_members(&mut self, members: &str) -> Result<(), Error> {
        self.write_state_file(&self.directory.join(MEMBERS_FILE), members.as_bytes())
    }

    /// Writes a small state file, deleting the oldest entries if the disk is full. If that does not
    /// free enough space, the file is removed. A restarted capture then lacks this state and takes
    /// a base backup.
    fn write_state_file(&mut self, path: &Path, bytes: &[u8]) -> Result<(), Error> {
        loop {
            match write_small(path, bytes) {
                Err(error) if is_disk_full(&error) && self.has_files() => self.evict_oldest()?,
                Err(error) if is_disk_full(&error) => return remove_spool_file(path),
                written => return written.map_err(|error| spool_error(path, &error)),
            }
        }
    }

    fn link_path(&self, archive: ArchiveId) -> PathBuf {
        link_path(&self.directory, archive)
    }

    /// The ID that identifies this journal's owner in writer claims on a change log. Created on
    /// first use.
    ///
    /// # Errors
    /// [`Error::Spool`]; [`Error::Os`] if random bytes are unavailable.
    pub fn writer_id(&self) -> Result<ObjectId, Error> {
        let path = self.directory.join(WRITER_FILE);
        let existing = std::fs::read_to_string(&path).ok();
        if let Some(id) = existing.and_then(|text| ObjectId::parse(text.trim())) {
            return Ok(id);
        }
        let id = object::random_id()?;
        write_small(&path, format!("{id}\n").as_bytes())
            .map_err(|error| spool_error(&path, &error))?;
        Ok(id)
    }

    /// The first revision in the journal.
    pub fn first(&self) -> Option<Revision> {
        self.entries.front().map(|kept| kept.first)
    }

    /// The last revision in the journal.
    pub fn last(&self) -> Option<Revision> {
        self.entries.back().map(|kept| kept.last)
    }

    /// The first revision from which the journal has no gap up to its end.
    pub fn contiguous_start(&self) -> Option<Revision> {
        let mut kept = self.entries.iter().rev();
        let newest = kept.next()?.first;
        Some(
            kept.fold((newest, true), |(first, goes_on), before| {
                let goes_on = goes_on && before.last.later(1) == Some(first);
                (if goes_on { before.first } else { first }, goes_on)
            })
            .0,
        )
    }

    /// The newest entry in the journal.
    pub fn newest(&self) -> Option<&JournalEntry> {
        self.entries.back()
    }

    /// The directory that holds the journal's files.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The entry that contains `revision`.
    pub fn entry_containing(&self, revision: Revision) -> Option<&JournalEntry> {
        let place = self.entries.partition_point(|kept| kept.last < revision);
        self.entries.get(place).filter(|kept| kept.first <= revision)
    }

    /// Appends a pending segment. If it overlaps the last entry, the journal is cleared first. The
    /// oldest entries are deleted when the journal exceeds its limit or the disk is full. If the
    /// new entry still does not fit on disk, it is kept in memory.
    pub fn add(&mut self, pending: &PendingSegment) -> Result<(), Error> {
        if self.last().is_some_and(|last| pending.first <= last) {
            self.clear()?;
        }
        let kept = loop {
            match JournalEntry::write(&self.directory, pending) {
                Ok(kept) => break kept,
                Err((_, error)) if is_disk_full(&error) && self.has_files() => {
                    self.evict_oldest()?;
                }
                Err((path, error)) if is_disk_full(&error) => {
                    break JournalEntry::in_memory(path, pending);
                }
                Err((path, error)) => return Err(spool_error(&path, &error)),
            }
        };
        self.bytes += kept.bytes;
        self.entries.push_back(kept);
        while self.is_over_limit() && self.entries.len() > 1 {
            self.evict_oldest()?;
        }
        Ok(())
    }

    /// Deletes entries older than two days, up to `settled`, a revision that every archive has in a
    /// base backup. This limits the data exposed if the host is compromised. Two days are needed
    /// because the daily merge reads the entries after the day has ended.
    pub fn evict_old(&mut self, settled: Revision, now: Moment) -> Result<(), Error> {
        let is_old =
            |kept: &JournalEntry| now.0.saturating_sub(kept.state_at.0) >= 2 * GRACE_PERIOD_MS;
        while self.entries.len() > 1
            && self.entries.front().is_some_and(|kept| kept.last <= settled && is_old(kept))
        {
            self.evict_oldest()?;
        }
        Ok(())
    }

    fn has_files(&self) -> bool {
        self.entries.iter().any(|kept| kept.memory.is_none())
    }

    fn is_over_limit(&self) -> bool {
        let in_memory = self.entries.iter().filter(|kept| kept.memory.is_some());
        self.bytes > self.max_bytes
            || in_memory.map(|kept| kept.bytes).sum::<u64>() > MAX_MEMORY_BYTES
    }

    /// Whether the newest entry is only in memory because the disk was full.
    pub fn is_in_memory(&self) -> bool {
        self.newest().is_some_and(|kept| kept.memory.is_some())
    }

    fn evict_oldest(&mut self) -> Result<(), Error> {
        let Some(oldest) = self.entries.pop_front() else { return Ok(()) };
        self.bytes -= oldest.bytes;
        oldest.remove()
    }

    /// Deletes all entries and the links to archives, because the cluster's history has changed.
    pub fn clear(&mut self) -> Result<(), Error> {
        self.unlink_all()?;
        for path in list_files(&self.directory, STANDBY_EXTENSION)? {
            remove_spool_file(&path)?;
        }
        while let Some(kept) = self.entries.pop_front() {
            kept.remove()?;
        }
        self.bytes = 0;
        Ok(())
    }

    /// Moves the contents to `directory`, replacing anything there, and continues with an empty
    /// journal. A full disk must not prevent new backups, so the oldest entries are deleted until the
    /// move succeeds. Returns the last revision that was deleted, or that was only in memory.
    pub fn retire_to(&mut self, directory: &Path) -> Result<Option<Revision>, Error> {
        let mut lost = self.entries.iter().rfind(|it| it.is_in_memory()).map(|it| it.last);
        while self.rotate_to(directory).is_err() {
            let Some(oldest) = self.entries.front() else { return self.clear().map(|()| lost) };
            lost = lost.max(Some(oldest.last));
            self.evict_oldest()?;
        }
        Ok(lost)
    }

    /// Moves the contents with a single rename. This journal is unchanged after an error.
    fn rotate_to(&mut self, directory: &Path) -> Result<(), Error> {
        let next = self.directory.with_extension(NEXT_EXTENSION);
        for old in [directory, &next] {
            match std::fs::remove_dir_all(old) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(spool_error(old, &error));
                }
                _ => {}
            }
        }
        let begun =
            self.create_successor(&next).inspect_err(|_| _ = std::fs::remove_dir_all(&next));
        let mut begun = begun?;
        let own = self.directory.clone();
        let moved = std::fs::rename(&own, directory).and_then(|()| {
            let begins = std::fs::rename(&next, &own);
            begins.inspect_err(|_| _ = std::fs::rename(directory, &own))
        });
        moved.map_err(|error| spool_error(&own, &error))?;
        begun.directory = own;
        *self = begun;
        Ok(())
    }

    /// Creates an empty journal that keeps the writer ID, the authentication status and the
    /// timelines that were left.
    fn create_successor(&self, directory: &Path) -> Result<Self, Error> {
        let next = Self::open(directory, self.max_bytes)?;
        let mut small = list_files(&self.directory, ABANDONED_EXTENSION)?;
        small.extend([WRITER_FILE, AUTH_FILE, MEMBERS_FILE].map(|name| self.directory.join(name)));
        for path in small.iter().filter(|path| path.exists()) {
            let to = directory.join(path.file_name().unwrap_or_default());
            std::fs::read(path)
                .and_then(|bytes| write_small(&to, &bytes))
                .map_err(|error| spool_error(&to, &error))?;
        }
        Ok(next)
    }

    /// A view of the journal entries up to revision `last`, for comparing them with `timeline`.
    pub fn view(&self, timeline: TimelineId, last: Revision) -> JournalView {
        let entries = self.entries.iter().filter(|entry| entry.first <= last).cloned().collect();
        let next = self.entries.iter().find(|entry| entry.last > last).cloned();
        JournalView::new(timeline, entries).with_next(next)
    }

    /// The journal's present entries and links.
    pub fn contents(&self) -> Result<JournalContents, Error> {
        JournalContents::new(&self.directory, self.entries.iter().cloned().collect())
    }
}

/// The entries of a journal and its links to archives, as they were at one time.
#[derive(Clone, Debug)]
pub struct JournalContents {
    pub(super) entries: Vec<JournalEntry>,
    links: BTreeMap<ArchiveId, ArchiveLink>,
}

impl JournalContents {
    /// Reads the journal in `directory` without its lock.
    pub fn read(directory: &Path) -> Result<Self, Error> {
        Self::new(directory, Journal::entries_in(directory)?)
    }

    fn new(directory: &Path, entries: Vec<JournalEntry>) -> Result<Self, Error> {
        let mut paths = list_files(directory, STANDBY_EXTENSION)?;
        paths.append(&mut list_files(directory, LINK_EXTENSION)?);
        let archives =
            paths.iter().filter_map(|path| ArchiveId::parse(path.file_stem()?.to_str()?));
        let links = archives.map(|archive| (archive, Journal::link_in(directory, archive)));
        Ok(Self { entries, links: links.collect() })
    }

    /// The newest entry.
    pub fn newest(&self) -> Option<&JournalEntry> {
        self.entries.last()
    }

    /// The time at which this host received the revision after `revision`, if the journal has it.
    pub fn first_time_after(&self, revision: Revision) -> Result<Option<Moment>, Error> {
        let next = self.entries.iter().find(|entry| entry.last > revision);
        next.zip(revision.later(1)).map_or(Ok(None), |(entry, next)| entry.received_at(next))
    }

    /// The archives that the journal's changes were written to, by this host or another.
    pub fn archives(&self) -> impl Iterator<Item = ArchiveId> {
        self.links.keys().copied()
    }

    /// What the journal has recorded about the timelines of `archive`.
    pub fn link_to(&self, archive: ArchiveId) -> ArchiveLink {
        self.links.get(&archive).copied().unwrap_or_default()
    }
}

fn link_path(directory: &Path, archive: ArchiveId) -> PathBuf {
    directory.join(format!("{archive}.{LINK_EXTENSION}"))
}

fn standby_path(directory: &Path, archive: ArchiveId) -> PathBuf {
    directory.join(format!("{archive}.{STANDBY_EXTENSION}"))
}

fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// The files with this extension in a directory, sorted by name.
fn list_files(directory: &Path, extension: &str) -> Result<Vec<PathBuf>, Error> {
    let failed = |error: io::Error| spool_error(directory, &error);
    let mut paths = Vec::new();
    for found in std::fs::read_dir(directory).map_err(failed)? {
        let path = found.map_err(failed)?.path();
        if path.extension().is_some_and(|it| it == extension) {
            paths.push(path);
        }
    }
    paths.sort();
    Ok(paths)
}

fn write_small(path: &Path, bytes: &[u8]) -> io::Result<()> {
    write_atomic(path, bytes, 0o600, Durability::Cached)
}
