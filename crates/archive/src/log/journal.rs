//! The journal: a local buffer of recently captured changes, unencrypted and readable only by its
//! owner. Segments are written from it, and base backups are compared with it. It is not part of an
//! archive, and anything lost from it is recovered from a snapshot.
//!
//! Each cut is one file with this layout (sizes in bytes):
//!
//! ```text
//! 16   "rekindle cut 1" and two zeros
//! 8    first revision
//! 8    last revision
//! 8    number of records
//! 8    uncompressed size
//! 8    number of leases
//! 8    time of the last revision, in milliseconds since 1970
//! 8    cluster ID
//! 8    member ID
//! 8    raft term
//! 8    length of the content
//! the content of a segment
//! 32   BLAKE3 of all preceding bytes
//! ```

use super::cut::{Cut, Witness};
use crate::error::Error;
use crate::format::cursor::Cursor;
use crate::format::header::Moment;
use crate::format::run::Run;
use crate::format::{ArchiveId, DIGEST, Domain, FormatFault, ObjectId, TimelineId, segment};
use crate::object;
use crate::prune::GRACE;
use rekindle_etcd::{ClusterId, MemberId, RaftTerm, RecordKey, Revision};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

const MAGIC: &[u8; 16] = b"rekindle cut 1\0\0";
/// The size of a journal file's header in bytes.
const HEAD: usize = MAGIC.len() + 10 * 8;
const WHAT: &str = "a journal file";
const EXTENSION: &str = "cut";
/// Extension of the file that names the archive timeline that this journal is written to.
const MARK: &str = "feeds";
/// Extension of the file that names the archive timeline to which another host writes the same
/// changes.
const BESIDE: &str = "beside";
/// Extension of the file that names the archive timeline that the cluster has left.
const LEFT: &str = "left";
/// Extension of the temporary directory in which a new journal is prepared while the old one is
/// moved.
const NEXT: &str = "next";
/// Name of the file that holds the writer ID.
const WRITER: &str = "writer";
/// Name of the file that holds the authentication status in the last base backup.
const AUTH: &str = "auth";
/// Maximum bytes of recent cuts kept in memory when the disk is full. Archives are then written
/// from memory.
const MEMORY_MAX: u64 = 32 << 20;

/// The local buffer of one cluster's captured changes, with one file for each cut.
#[derive(Debug)]
pub struct Journal {
    directory: PathBuf,
    kept: VecDeque<Kept>,
    bytes: u64,
    bytes_max: u64,
    /// The lock file, which keeps other processes from using the journal.
    _lock: File,
}

/// A cut stored in the journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Kept {
    path: Arc<Path>,
    /// The cut's first revision.
    pub first: Revision,
    /// The cut's last revision.
    pub last: Revision,
    /// The number of records in the cut.
    pub records: u64,
    /// The time at which the cluster was at the last revision.
    pub state: Moment,
    /// The member that reported the revisions.
    pub witness: Witness,
    logical_bytes: u64,
    leases: u64,
    /// The size of the cut's content in bytes.
    pub bytes: u64,
    /// The cut itself, if the disk was too full to store it.
    memory: Option<Arc<Cut>>,
}

impl Journal {
    /// Opens or creates the journal in a directory. A corrupt file is deleted together with all
    /// older files. A journal that received nothing for a day is cleared: by then, archives no
    /// longer record what was erased, and the journal must not reintroduce it.
    ///
    /// # Errors
    /// [`Error::Spool`].
    pub fn open(directory: &Path, bytes_max: u64, now: Moment) -> Result<Self, Error> {
        let failed = |error: io::Error| at(directory, &error);
        let mut builder = DirBuilder::new();
        builder.recursive(true).mode(0o700).create(directory).map_err(failed)?;
        let path = directory.join("lock");
        let mut options = OpenOptions::new();
        let lock = options.write(true).create(true).truncate(false).mode(0o600).open(&path);
        let lock = lock.map_err(|error| at(&path, &error))?;
        if lock.try_lock().is_err() {
            let cause =
                "the journal is locked by another capture process on this host, which is running \
                 or still shutting down"
                    .to_owned();
            return Err(Error::Spool { path: directory.display().to_string(), cause });
        }
        let paths = files(directory, EXTENSION)?;
        let mut journal = Self {
            directory: directory.to_owned(),
            kept: VecDeque::new(),
            bytes: 0,
            bytes_max,
            _lock: lock,
        };
        // From the newest cut backwards, keep contiguous cuts, and cuts before a gap that an
        // archive still needs.
        let waiting = journal.waiting()?;
        for path in paths.into_iter().rev() {
            let kept = Kept::open(&path).filter(|kept| match journal.kept.front() {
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
                    journal.kept.push_front(kept);
                }
                None => std::fs::remove_file(&path).map_err(|error| at(&path, &error))?,
            }
        }
        if journal.newest().is_none_or(|kept| kept.is_old(now)) {
            // There is no evidence that the cluster still has the same history.
            journal.clear()?;
        }
        Ok(journal)
    }

    /// The newest cut in a journal directory, read without the lock. `None` if there is none, or if
    /// opening would clear the journal.
    ///
    /// # Errors
    /// [`Error::Spool`].
    pub fn newest_in(directory: &Path, now: Moment) -> Result<Option<Kept>, Error> {
        let newest = files(directory, EXTENSION)?.into_iter().next_back();
        let newest = newest.and_then(|path| Kept::open(&path));
        Ok(newest.filter(|kept| !kept.is_old(now)))
    }

    /// The cuts in a directory, without locking or changing the journal. `None` if the directory cannot be listed.
    pub(crate) fn peek(directory: &Path, timeline: TimelineId) -> Option<LogView> {
        let paths = files(directory, EXTENSION).ok()?;
        let kept = paths.iter().filter_map(|path| Kept::open(path)).collect();
        Some(LogView { timeline, kept, next: None })
    }

    /// Whether the changes in a journal directory were written to `archive`, by this host or
    /// another. Does not take the lock.
    #[must_use]
    pub fn is_of(directory: &Path, archive: ArchiveId) -> bool {
        let fed = directory.join(format!("{archive}.{MARK}"));
        fed.exists() || beside(directory, archive).exists()
    }

    /// The timeline of `archive` that this journal continues. Set once this host has written a base
    /// backup to it, and until the cluster's history is found to have changed.
    #[must_use]
    pub fn feeds(&self, archive: ArchiveId) -> Option<TimelineId> {
        let text = std::fs::read_to_string(self.mark(archive)).ok()?;
        parse_mark(&text).filter(|(_, until)| until.is_none()).map(|(timeline, _)| timeline)
    }

    /// The timeline of `archive` that this journal continued only up to a revision, and that
    /// revision. Later revisions may belong to another history.
    #[must_use]
    pub fn fed_until(&self, archive: ArchiveId) -> Option<(TimelineId, Revision)> {
        let text = std::fs::read_to_string(self.mark(archive)).ok()?;
        let (timeline, until) = parse_mark(&text)?;
        Some((timeline, until?))
    }

    /// The revisions up to which cuts must still be written to archives that were unreachable.
    fn waiting(&self) -> Result<BTreeSet<Revision>, Error> {
        let marks = files(&self.directory, MARK)?.into_iter();
        let until = marks.filter_map(|path| parse_mark(&std::fs::read_to_string(path).ok()?)?.1);
        Ok(until.collect())
    }

    /// Records that this journal now continues `timeline` in `archive`.
    ///
    /// # Errors
    /// [`Error::Spool`].
    pub fn feed(&mut self, archive: ArchiveId, timeline: TimelineId) -> Result<(), Error> {
        self.put(&self.mark(archive), format!("{timeline}\n").as_bytes())?;
        self.has_begun(archive)
    }

    /// Records that the first base backup of the new timeline exists. Later base backups are
    /// compared with it instead of starting another timeline.
    ///
    /// # Errors
    /// [`Error::Spool`].
    pub fn has_begun(&mut self, archive: ArchiveId) -> Result<(), Error> {
        remove_if_there(&self.left(archive))
    }

    /// Records that the cluster has left `timeline`, so that the next base backup in `archive`
    /// starts a new timeline.
    ///
    /// # Errors
    /// [`Error::Spool`].
    pub fn leave(&mut self, archive: ArchiveId, timeline: TimelineId) -> Result<(), Error> {
        self.put(&self.left(archive), format!("{timeline}\n").as_bytes())
    }

    /// Calls [`Self::leave`] for every archive that this journal's changes were written to.
    ///
    /// # Errors
    /// [`Error::Spool`].
    pub fn leave_all(&mut self) -> Result<(), Error> {
        self.fed()?.into_iter().try_for_each(|(archive, timeline)| self.leave(archive, timeline))
    }

    /// The timeline of `archive` that the cluster has left, unless this host has written a base
    /// backup since. Another host may already have started the next timeline.
    #[must_use]
    pub fn has_left(&self, archive: ArchiveId) -> Option<TimelineId> {
        TimelineId::parse(std::fs::read_to_string(self.left(archive)).ok()?.trim())
    }

    fn left(&self, archive: ArchiveId) -> PathBuf {
        self.directory.join(format!("{archive}.{LEFT}"))
    }

    /// Records that another host writes the same changes to `timeline` in `archive`. The first
    /// timeline recorded is kept until the journal is cleared, because a later one may belong to
    /// another history.
    ///
    /// # Errors
    /// [`Error::Spool`].
    pub fn stand_by(&mut self, archive: ArchiveId, timeline: TimelineId) -> Result<(), Error> {
        let path = beside(&self.directory, archive);
        match path.exists() {
            true => Ok(()),
            false => self.put(&path, format!("{timeline}\n").as_bytes()),
        }
    }

    /// Stops writing this journal to `archive` until the next base backup.
    ///
    /// # Errors
    /// [`Error::Spool`].
    pub fn feed_not(&mut self, archive: ArchiveId) -> Result<(), Error> {
        remove_if_there(&self.mark(archive))
    }

    /// Withholds future cuts from each archive until its next base backup. Existing cuts may still
    /// be written.
    ///
    /// # Errors
    /// [`Error::Spool`].
    pub fn feed_no_further(&mut self) -> Result<(), Error> {
        let Some(until) = self.last() else { return self.feed_none() };
        for path in files(&self.directory, MARK)? {
            let text = std::fs::read_to_string(&path).map_err(|error| at(&path, &error))?;
            if let Some((timeline, None)) = parse_mark(&text) {
                self.put(&path, format!("{timeline} {until}\n").as_bytes())?;
            }
        }
        Ok(())
    }

    /// Like [`Self::feed_no_further`] for one archive, in which another host now writes a different
    /// timeline.
    ///
    /// # Errors
    /// [`Error::Spool`].
    pub fn feed_one_no_further(&mut self, archive: ArchiveId) -> Result<(), Error> {
        match self.feeds(archive).zip(self.last()) {
            Some((timeline, until)) => {
                self.put(&self.mark(archive), format!("{timeline} {until}\n").as_bytes())
            }
            None => Ok(()),
        }
    }

    fn feed_none(&mut self) -> Result<(), Error> {
        for path in files(&self.directory, MARK)? {
            std::fs::remove_file(&path).map_err(|error| at(&path, &error))?;
        }
        Ok(())
    }

    /// The authentication status in the last base backup: whether it was enabled, and the revision
    /// of users and roles.
    #[must_use]
    pub fn auth(&self) -> Option<(bool, u64)> {
        let text = std::fs::read_to_string(self.directory.join(AUTH)).ok()?;
        let (enabled, revision) = text.trim().split_once(' ')?;
        Some((enabled.parse().ok()?, revision.parse().ok()?))
    }

    /// Stores the authentication status that [`Self::auth`] returns.
    ///
    /// # Errors
    /// [`Error::Spool`].
    pub fn know_auth(&mut self, (enabled, revision): (bool, u64)) -> Result<(), Error> {
        self.put(&self.directory.join(AUTH), format!("{enabled} {revision}\n").as_bytes())
    }

    /// Writes a small state file, deleting the oldest cuts if the disk is full. If that does not
    /// free enough space, the file is removed. A restarted capture then lacks this state and takes
    /// a base backup.
    fn put(&mut self, path: &Path, bytes: &[u8]) -> Result<(), Error> {
        let part = path.with_extension("part");
        loop {
            let written = std::fs::write(&part, bytes).and_then(|()| std::fs::rename(&part, path));
            match written {
                Err(error) if is_full(&error) && self.has_files() => self.forget_oldest()?,
                Err(error) if is_full(&error) => {
                    remove_if_there(&part)?;
                    return remove_if_there(path);
                }
                written => return written.map_err(|error| at(path, &error)),
            }
        }
    }

    fn mark(&self, archive: ArchiveId) -> PathBuf {
        self.directory.join(format!("{archive}.{MARK}"))
    }

    /// The ID that identifies this journal's owner in writer claims. Created on first use.
    ///
    /// # Errors
    /// [`Error::Spool`]; [`Error::Machine`] if random bytes are unavailable.
    pub fn writer(&self) -> Result<ObjectId, Error> {
        let path = self.directory.join(WRITER);
        let there = std::fs::read_to_string(&path).ok();
        if let Some(id) = there.and_then(|text| ObjectId::parse(text.trim())) {
            return Ok(id);
        }
        let id = object::random_id()?;
        std::fs::write(&path, format!("{id}\n")).map_err(|error| at(&path, &error))?;
        Ok(id)
    }

    /// The first revision in the journal.
    #[must_use]
    pub fn first(&self) -> Option<Revision> {
        self.kept.front().map(|kept| kept.first)
    }

    /// The last revision in the journal.
    #[must_use]
    pub fn last(&self) -> Option<Revision> {
        self.kept.back().map(|kept| kept.last)
    }

    /// The first revision from which the journal has no gap up to its end.
    #[must_use]
    pub fn unbroken(&self) -> Option<Revision> {
        let mut kept = self.kept.iter().rev();
        let newest = kept.next()?.first;
        Some(
            kept.fold((newest, true), |(first, goes_on), before| {
                let goes_on = goes_on && before.last.later(1) == Some(first);
                (if goes_on { before.first } else { first }, goes_on)
            })
            .0,
        )
    }

    /// The newest cut in the journal.
    #[must_use]
    pub fn newest(&self) -> Option<&Kept> {
        self.kept.back()
    }

    /// The directory that holds the journal's files.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The cut that contains `revision`.
    #[must_use]
    pub fn having(&self, revision: Revision) -> Option<&Kept> {
        let place = self.kept.partition_point(|kept| kept.last < revision);
        self.kept.get(place).filter(|kept| kept.first <= revision)
    }

    /// Appends a cut. If it overlaps the last cut, the journal is cleared first. The oldest cuts
    /// are deleted when the journal exceeds its limit or the disk is full. If the new cut still
    /// does not fit on disk, it is kept in memory.
    ///
    /// # Errors
    /// [`Error::Spool`].
    pub fn add(&mut self, cut: &Cut) -> Result<(), Error> {
        if self.last().is_some_and(|last| cut.first <= last) {
            self.clear()?;
        }
        let kept = loop {
            match Kept::write(&self.directory, cut) {
                Ok(kept) => break kept,
                Err((_, error)) if is_full(&error) && self.has_files() => self.forget_oldest()?,
                Err((path, error)) if is_full(&error) => break Kept::in_memory(path, cut),
                Err((path, error)) => return Err(at(&path, &error)),
            }
        };
        self.bytes += kept.bytes;
        self.kept.push_back(kept);
        while self.is_too_much() && self.kept.len() > 1 {
            self.forget_oldest()?;
        }
        Ok(())
    }

    /// Deletes cuts older than two days, up to `settled`, a revision that every archive has in a
    /// base backup. This limits the data exposed if the host is compromised. Two days are needed
    /// because the daily merge reads the cuts after the day has ended.
    ///
    /// # Errors
    /// [`Error::Spool`].
    pub fn forget_old(&mut self, settled: Revision, now: Moment) -> Result<(), Error> {
        let is_old = |kept: &Kept| now.0.saturating_sub(kept.state.0) >= 2 * GRACE;
        while self.kept.len() > 1
            && self.kept.front().is_some_and(|kept| kept.last <= settled && is_old(kept))
        {
            self.forget_oldest()?;
        }
        Ok(())
    }

    fn has_files(&self) -> bool {
        self.kept.iter().any(|kept| kept.memory.is_none())
    }

    fn is_too_much(&self) -> bool {
        let in_memory = self.kept.iter().filter(|kept| kept.memory.is_some());
        self.bytes > self.bytes_max || in_memory.map(|kept| kept.bytes).sum::<u64>() > MEMORY_MAX
    }

    /// Whether the newest cut is only in memory because the disk was full.
    #[must_use]
    pub fn is_in_memory(&self) -> bool {
        self.newest().is_some_and(|kept| kept.memory.is_some())
    }

    fn forget_oldest(&mut self) -> Result<(), Error> {
        let Some(oldest) = self.kept.pop_front() else { return Ok(()) };
        self.bytes -= oldest.bytes;
        oldest.remove()
    }

    /// Deletes all cuts and the links to archives, because the cluster's history has changed.
    ///
    /// # Errors
    /// [`Error::Spool`].
    pub fn clear(&mut self) -> Result<(), Error> {
        self.feed_none()?;
        for path in files(&self.directory, BESIDE)? {
            remove_if_there(&path)?;
        }
        while let Some(kept) = self.kept.pop_front() {
            kept.remove()?;
        }
        self.bytes = 0;
        Ok(())
    }

    /// Moves the contents to `directory` with a single rename, replacing anything there, and
    /// continues with an empty journal. Returns the moved journal, whose cuts archives may still
    /// need.
    ///
    /// # Errors
    /// [`Error::Spool`]. This journal is unchanged after an error.
    pub fn set_aside(&mut self, directory: &Path, now: Moment) -> Result<Self, Error> {
        let next = directory.with_extension(NEXT);
        for old in [directory, &next] {
            match std::fs::remove_dir_all(old) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(at(old, &error));
                }
                _ => {}
            }
        }
        let begun = self.begin_next(&next, now).inspect_err(|_| _ = std::fs::remove_dir_all(&next));
        let mut begun = begun?;
        let own = self.directory.clone();
        let moved = std::fs::rename(&own, directory).and_then(|()| {
            let begins = std::fs::rename(&next, &own);
            begins.inspect_err(|_| _ = std::fs::rename(directory, &own))
        });
        moved.map_err(|error| at(&own, &error))?;
        begun.directory = own;
        let mut aside = std::mem::replace(self, begun);
        directory.clone_into(&mut aside.directory);
        for kept in &mut aside.kept {
            kept.path = directory.join(kept.path.file_name().unwrap_or_default()).into();
        }
        Ok(aside)
    }

    /// Creates an empty journal that keeps the writer ID, the authentication status and the
    /// timelines that were left.
    fn begin_next(&self, directory: &Path, now: Moment) -> Result<Self, Error> {
        let next = Self::open(directory, self.bytes_max, now)?;
        let mut small = files(&self.directory, LEFT)?;
        small.extend([WRITER, AUTH].map(|name| self.directory.join(name)));
        for path in small.iter().filter(|path| path.exists()) {
            let to = directory.join(path.file_name().unwrap_or_default());
            std::fs::copy(path, &to).map_err(|error| at(&to, &error))?;
        }
        Ok(next)
    }

    /// The archives and timelines that this journal's changes were written to, by this host or
    /// another.
    ///
    /// # Errors
    /// [`Error::Spool`].
    pub fn fed(&self) -> Result<BTreeMap<ArchiveId, TimelineId>, Error> {
        // This host's own entries come last, so that they take precedence.
        let marks = files(&self.directory, BESIDE)?.into_iter();
        let marks = marks.chain(files(&self.directory, MARK)?);
        let parse = |path: PathBuf| {
            let archive = ArchiveId::parse(path.file_stem()?.to_str()?)?;
            Some((archive, parse_mark(&std::fs::read_to_string(path).ok()?)?.0))
        };
        Ok(marks.filter_map(parse).collect())
    }

    /// A view of the cuts up to revision `last`, for writing a base backup to `timeline`.
    #[must_use]
    pub fn view(&self, timeline: TimelineId, last: Revision) -> LogView {
        let kept = self.kept.iter().filter(|kept| kept.first <= last).cloned().collect();
        let next = self.kept.iter().find(|kept| kept.last > last).cloned();
        LogView { timeline, kept, next }
    }
}

impl Kept {
    /// Whether the cut is only in memory because the disk was full.
    pub(super) fn is_in_memory(&self) -> bool {
        self.memory.is_some()
    }

    /// Syncs the cut's file so that it survives a host crash. Errors are ignored.
    pub fn sync(&self) {
        // A lost cut is recovered from the next snapshot.
        let _ = File::open(&self.path).and_then(|file| file.sync_all());
    }

    /// Writes a cut to a new file. The file is removed on failure.
    fn write(directory: &Path, cut: &Cut) -> Result<Self, (Arc<Path>, io::Error)> {
        let (first, last) = (cut.first, cut.last);
        let name = format!("{:020}-{:020}.{EXTENSION}", first.get(), last.get());
        let path: Arc<Path> = directory.join(name).into();
        let mut head = Vec::with_capacity(HEAD);
        head.extend_from_slice(MAGIC);
        for number in [first.get(), last.get()] {
            head.extend_from_slice(&number.to_le_bytes());
        }
        for number in [cut.records, cut.logical_bytes, cut.leases] {
            head.extend_from_slice(&number.to_le_bytes());
        }
        head.extend_from_slice(&cut.state.0.to_le_bytes());
        let Witness { cluster, member, term } = cut.witness;
        for number in [cluster.0, member.0, term.0, cut.content.len() as u64] {
            head.extend_from_slice(&number.to_le_bytes());
        }
        let digest = Domain::Table.digest(&[&head, &cut.content]);
        // Write the content without copying it: it may be many megabytes, and capture is blocked
        // meanwhile.
        let parts: [&[u8]; 3] = [&head, &cut.content, &digest];
        let _ = std::fs::remove_file(&path);
        let mut options = OpenOptions::new();
        let file = options.write(true).create_new(true).mode(0o600).open(&path);
        // The file is not synced: changes lost in a crash are recovered from a snapshot. See
        // [`Kept::sync`].
        let write = |mut file: File| parts.iter().try_for_each(|part| file.write_all(part));
        if let Err(error) = file.and_then(write) {
            let _ = std::fs::remove_file(&path);
            return Err((path, error));
        }
        Ok(Self::of(path, cut))
    }

    fn in_memory(path: Arc<Path>, cut: &Cut) -> Self {
        Self { memory: Some(Arc::new(cut.clone())), ..Self::of(path, cut) }
    }

    fn of(path: Arc<Path>, cut: &Cut) -> Self {
        Self {
            path,
            first: cut.first,
            last: cut.last,
            records: cut.records,
            state: cut.state,
            witness: cut.witness,
            logical_bytes: cut.logical_bytes,
            leases: cut.leases,
            bytes: cut.content.len() as u64,
            memory: None,
        }
    }

    /// Whether the cut is at least a day old. By then, an archive may no longer record which of its
    /// keys were erased.
    #[must_use]
    pub fn is_old(&self, now: Moment) -> bool {
        now.0.saturating_sub(self.state.0) >= GRACE
    }

    /// Reads the header of a journal file. Returns `None` if the file is invalid or has the wrong
    /// size.
    fn open(path: &Path) -> Option<Self> {
        let mut head = [0; HEAD];
        let mut file = File::open(path).ok()?;
        file.read_exact(&mut head).ok()?;
        let kept = Self::parse(path, &head).ok()?;
        let len = (HEAD + DIGEST) as u64;
        let whole = file.metadata().ok()?.len() == len.saturating_add(kept.bytes);
        Some(kept).filter(|_| whole)
    }

    fn parse(path: &Path, head: &[u8]) -> Result<Self, FormatFault> {
        let mut cursor = Cursor::new(head, WHAT);
        if cursor.array()? != *MAGIC {
            return Err(FormatFault::NotOurs);
        }
        let mut number = || cursor.array().map(u64::from_le_bytes);
        let mut next = || -> Result<Revision, FormatFault> {
            let revision = Revision::new(number()?.cast_signed());
            revision.ok_or(FormatFault::Senseless { what: WHAT })
        };
        let (first, last) = (next()?, next()?);
        let (records, logical_bytes, leases) = (number()?, number()?, number()?);
        let state = Moment(number()?.cast_signed());
        let (cluster, member) = (ClusterId(number()?), MemberId(number()?));
        let witness = Witness { cluster, member, term: RaftTerm(number()?) };
        let (path, bytes) = (path.into(), number()?);
        match first <= last {
            true => Ok(Self {
                path,
                first,
                last,
                records,
                state,
                witness,
                logical_bytes,
                leases,
                bytes,
                memory: None,
            }),
            false => Err(FormatFault::Senseless { what: WHAT }),
        }
    }

    /// Opens the cut's file, so that it stays readable if the journal is moved. `None` if there is
    /// no file.
    #[must_use]
    pub fn file(&self) -> Option<File> {
        File::open(&self.path).ok()
    }

    /// Reads and verifies the cut.
    ///
    /// # Errors
    /// [`Error::Journal`].
    pub fn read(&self) -> Result<Cut, Error> {
        self.read_from(self.file())
    }

    /// Reads and verifies the cut from a handle returned by [`Self::file`].
    ///
    /// # Errors
    /// [`Error::Journal`].
    pub fn read_from(&self, file: Option<File>) -> Result<Cut, Error> {
        if let Some(cut) = &self.memory {
            return Ok(Cut::clone(cut));
        }
        let damaged = |fault| self.damaged(&fault);
        let mut bytes = Vec::new();
        let read = file.ok_or(io::ErrorKind::NotFound.into());
        let read = read.and_then(|mut file| file.read_to_end(&mut bytes));
        read.map_err(|error: io::Error| self.damaged(&error))?;
        let end = bytes.len().checked_sub(DIGEST).filter(|end| *end >= HEAD);
        let end = end.ok_or_else(|| damaged(FormatFault::Ends { what: WHAT }))?;
        let (whole, digest) = bytes.split_at(end);
        if Domain::Table.digest(&[whole]) != *digest {
            return Err(damaged(FormatFault::Digest { what: WHAT }));
        }
        if Self::parse(&self.path, whole).map_err(damaged)? != *self {
            return Err(damaged(FormatFault::Foreign));
        }
        // Trim in place, because the content may be many megabytes.
        bytes.truncate(end);
        bytes.drain(..HEAD);
        Ok(Cut {
            first: self.first,
            last: self.last,
            records: self.records,
            logical_bytes: self.logical_bytes,
            leases: self.leases,
            state: self.state,
            witness: self.witness,
            content: bytes,
        })
    }

    /// The time at which one of the cut's revisions was received.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub(crate) fn seen(&self, revision: Revision) -> Result<Option<Moment>, Error> {
        let cut = self.read()?;
        let (notes, _) = segment::parse(&cut.content).map_err(|fault| self.damaged(&fault))?;
        Ok(notes.times.of(revision).map(|seen| seen.at))
    }

    /// The records of the cut's last revision.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn last_records(&self) -> Result<Vec<(RecordKey, Vec<u8>)>, Error> {
        self.records_from(self.last)
    }

    /// All records of the cut, in order.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn records(&self) -> Result<Vec<(RecordKey, Vec<u8>)>, Error> {
        self.records_from(self.first)
    }

    fn records_from(&self, first: Revision) -> Result<Vec<(RecordKey, Vec<u8>)>, Error> {
        let cut = self.read()?;
        let find = || -> Result<_, FormatFault> {
            let (_, content) = segment::parse(&cut.content)?;
            let run = Run::parse_index(content)?;
            let mut found = Vec::new();
            for (range, entry) in run.blocks().filter(|(_, it)| it.last.revision >= first) {
                let mut records = Run::open(content, &range, entry)?;
                while let Some(key) = records.advance() {
                    if key.revision >= first {
                        found.push((key, records.value().to_vec()));
                    }
                }
            }
            Ok(found)
        };
        find().map_err(|fault| self.damaged(&fault))
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn damaged(&self, why: &dyn std::fmt::Display) -> Error {
        Error::Journal { path: self.path.display().to_string(), cause: why.to_string() }
    }

    fn remove(&self) -> Result<(), Error> {
        remove_if_there(&self.path)
    }
}

/// Parses a `.feeds` file: the timeline, and the last revision to write to it if there is a limit.
fn parse_mark(text: &str) -> Option<(TimelineId, Option<Revision>)> {
    let Some((timeline, until)) = text.trim().split_once(' ') else {
        return Some((TimelineId::parse(text.trim())?, None));
    };
    Some((TimelineId::parse(timeline)?, Some(Revision::new(until.parse().ok()?)?)))
}

fn beside(directory: &Path, archive: ArchiveId) -> PathBuf {
    directory.join(format!("{archive}.{BESIDE}"))
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

fn remove_if_there(path: &Path) -> Result<(), Error> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(at(path, &error)),
        _ => Ok(()),
    }
}

/// The files with this extension in a directory, sorted by name.
fn files(directory: &Path, extension: &str) -> Result<Vec<PathBuf>, Error> {
    let failed = |error: io::Error| at(directory, &error);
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

fn at(path: &Path, error: &io::Error) -> Error {
    Error::Spool { path: path.display().to_string(), cause: error.to_string() }
}

/// A view of the journal for writing a base backup. Segments that were written from these cuts can
/// be compared without reading the archive.
#[derive(Clone, Debug)]
pub struct LogView {
    /// The timeline that the cuts belong to.
    pub timeline: TimelineId,
    kept: Vec<Kept>,
    /// The first cut with revisions after the view's last revision.
    pub(crate) next: Option<Kept>,
}

impl LogView {
    /// The first revision from which the journal has no gap up to `last`.
    pub(crate) fn unbroken_before(&self, last: Revision) -> Option<Revision> {
        let mut runs = self.kept.chunk_by(|one, next| one.last.later(1) == Some(next.first));
        let run =
            runs.find(|run| run.iter().any(|kept| (kept.first..=kept.last).contains(&last)))?;
        run.first().map(|kept| kept.first)
    }

    /// Contiguous cuts that cover a range of revisions. The first and last may extend beyond it.
    pub(crate) fn around(&self, first: Revision, last: Revision) -> Option<&[Kept]> {
        let begin = self.kept.partition_point(|kept| kept.last < first);
        let end = self.kept.partition_point(|kept| kept.first <= last);
        let pieces = self.kept.get(begin..end)?;
        let goes_on = pieces.is_sorted_by(|one, next| one.last.later(1) == Some(next.first));
        let ends = (pieces.first()?.first <= first, pieces.last()?.last >= last);
        (goes_on && ends == (true, true)).then_some(pieces)
    }

    /// The contiguous cuts that cover exactly this range of revisions. Empty if there are none.
    pub(crate) fn pieces(&self, first: Revision, last: Revision) -> &[Kept] {
        let begin = self.kept.partition_point(|kept| kept.first < first);
        let end = self.kept.partition_point(|kept| kept.last <= last);
        let pieces = self.kept.get(begin..end).unwrap_or_default();
        let goes_on = pieces.windows(2).all(|pair| match pair {
            [one, next] => one.last.later(1) == Some(next.first),
            _ => true,
        });
        let ends = pieces.first().map(|kept| kept.first).zip(pieces.last().map(|kept| kept.last));
        if goes_on && ends == Some((first, last)) { pieces } else { &[] }
    }
}
