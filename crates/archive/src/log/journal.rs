//! The journal: what was followed, kept on this host for a while, unsealed, readable by its owner only.
//! Archives are fed from it, and bases are compared with it. It is no part of an archive: what is lost
//! of it comes from a snapshot.
//!
//! ```text
//! 16   "rekindle cut 1" and two zeros
//! 8    first revision
//! 8    last revision
//! 8    records
//! 8    bytes before compression
//! 8    leases
//! 8    milliseconds since 1970 at which the cluster was at the last revision
//! 8    cluster
//! 8    member
//! 8    raft term
//! 8    bytes of the content
//! the content of a segment
//! 32   BLAKE3 of all before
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
/// Bytes before the content.
const HEAD: usize = MAGIC.len() + 10 * 8;
const WHAT: &str = "a journal file";
const EXTENSION: &str = "cut";
/// Of the file that says which timeline of an archive it feeds.
const MARK: &str = "feeds";
/// Of the file that says into which timeline of an archive another host writes the same.
const BESIDE: &str = "beside";
/// Of the file that says which timeline of an archive the cluster has left.
const LEFT: &str = "left";
/// Of the directory in which the next journal begins while this one moves.
const NEXT: &str = "next";
/// The file that has the id of whoever uses it.
const WRITER: &str = "writer";
/// Of the file that says what bases know of users.
const AUTH: &str = "auth";
/// So many bytes of the newest cuts are kept in memory where the disk has no room for any: archives are fed from there.
const MEMORY_MAX: u64 = 32 << 20;

/// The journal of a cluster. It has a file for each cut.
#[derive(Debug)]
pub struct Journal {
    directory: PathBuf,
    kept: VecDeque<Kept>,
    bytes: u64,
    bytes_max: u64,
    /// Held, so that nobody else uses it.
    _lock: File,
}

/// A cut that the journal has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Kept {
    path: Arc<Path>,
    /// The first revision.
    pub first: Revision,
    /// The last one.
    pub last: Revision,
    /// Records.
    pub records: u64,
    /// The cluster was at the last revision at this moment.
    pub state: Moment,
    /// Who told of it.
    pub witness: Witness,
    logical_bytes: u64,
    leases: u64,
    /// Bytes of its content.
    pub bytes: u64,
    /// Where the disk had no room for it.
    memory: Option<Arc<Cut>>,
}

impl Journal {
    /// Opens the journal that lies in a directory, or begins one. What is damaged of it is taken away,
    /// with all that is older. One to which nothing came for a day begins anew: by then nothing of an archive
    /// shows what was erased from it meanwhile, and must not come back.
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
        // From the newest on, as far as one goes on from the other; and what lies before a gap and waits for an archive.
        let waiting = journal.waiting()?;
        for path in paths.into_iter().rev() {
            let kept = Kept::open(&path).filter(|kept| match journal.kept.front() {
                Some(next) => {
                    kept.last.later(1) == Some(next.first)
                        || kept.last < next.first && waiting.contains(&kept.last)
                }
                // One that was being written when the host went down has not all its bytes.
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
            // Nothing shows that the cluster is still the same.
            journal.clear()?;
        }
        Ok(journal)
    }

    /// The newest cut that lies in a directory, whoever uses it; none of one that would begin anew.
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

    /// Whether what lies in a directory went into an archive, from here or from another host, whoever uses it.
    #[must_use]
    pub fn is_of(directory: &Path, archive: ArchiveId) -> bool {
        let fed = directory.join(format!("{archive}.{MARK}"));
        fed.exists() || beside(directory, archive).exists()
    }

    /// The timeline of an archive that goes on from what this journal has: a base of it was made from
    /// here, and nothing has shown since that the cluster became another one.
    #[must_use]
    pub fn feeds(&self, archive: ArchiveId) -> Option<TimelineId> {
        let text = std::fs::read_to_string(self.mark(archive)).ok()?;
        parse_mark(&text).filter(|(_, until)| until.is_none()).map(|(timeline, _)| timeline)
    }

    /// The timeline of an archive that went on from what this journal has up to a revision, and that one: what comes behind it
    /// may be of another cluster.
    #[must_use]
    pub fn fed_until(&self, archive: ArchiveId) -> Option<(TimelineId, Revision)> {
        let text = std::fs::read_to_string(self.mark(archive)).ok()?;
        let (timeline, until) = parse_mark(&text)?;
        Some((timeline, until?))
    }

    /// Up to where what it has was to go into archives that were not there.
    fn waiting(&self) -> Result<BTreeSet<Revision>, Error> {
        let marks = files(&self.directory, MARK)?.into_iter();
        let until = marks.filter_map(|path| parse_mark(&std::fs::read_to_string(path).ok()?)?.1);
        Ok(until.collect())
    }

    /// From now on it feeds that timeline of an archive.
    ///
    /// # Errors
    /// [`Error::Spool`].
    pub fn feed(&mut self, archive: ArchiveId, timeline: TimelineId) -> Result<(), Error> {
        self.put(&self.mark(archive), format!("{timeline}\n").as_bytes())?;
        self.has_begun(archive)
    }

    /// The base that begins the history is there: those that follow are compared with it, and begin no other.
    ///
    /// # Errors
    /// [`Error::Spool`].
    pub fn has_begun(&mut self, archive: ArchiveId) -> Result<(), Error> {
        remove_if_there(&self.left(archive))
    }

    /// The cluster is another one than what that timeline of an archive has: its next base does not go on from that.
    ///
    /// # Errors
    /// [`Error::Spool`].
    pub fn leave(&mut self, archive: ArchiveId, timeline: TimelineId) -> Result<(), Error> {
        self.put(&self.left(archive), format!("{timeline}\n").as_bytes())
    }

    /// The same of every archive that what it has went into.
    ///
    /// # Errors
    /// [`Error::Spool`].
    pub fn leave_all(&mut self) -> Result<(), Error> {
        self.fed()?.into_iter().try_for_each(|(archive, timeline)| self.leave(archive, timeline))
    }

    /// The timeline of an archive that the cluster has left, if no base of it was made from here since. Somebody else may have
    /// begun the next one.
    #[must_use]
    pub fn has_left(&self, archive: ArchiveId) -> Option<TimelineId> {
        TimelineId::parse(std::fs::read_to_string(self.left(archive)).ok()?.trim())
    }

    fn left(&self, archive: ArchiveId) -> PathBuf {
        self.directory.join(format!("{archive}.{LEFT}"))
    }

    /// Another host writes into that timeline of an archive what comes here, too. The first one that is told stays, until all
    /// begins anew: a later one may be of what the cluster became.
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

    /// From now on it does not feed this archive, until a base of it was made.
    ///
    /// # Errors
    /// [`Error::Spool`].
    pub fn feed_not(&mut self, archive: ArchiveId) -> Result<(), Error> {
        remove_if_there(&self.mark(archive))
    }

    /// With what comes from now on it feeds none, until a base of each was made.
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

    /// The same of one archive: another host writes it now, and the cluster is in another timeline there.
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

    /// What bases know of the cluster's users: whether it asked for passwords, and the revision of users and roles.
    #[must_use]
    pub fn auth(&self) -> Option<(bool, u64)> {
        let text = std::fs::read_to_string(self.directory.join(AUTH)).ok()?;
        let (enabled, revision) = text.trim().split_once(' ')?;
        Some((enabled.parse().ok()?, revision.parse().ok()?))
    }

    /// From now on that is it.
    ///
    /// # Errors
    /// [`Error::Spool`].
    pub fn know_auth(&mut self, (enabled, revision): (bool, u64)) -> Result<(), Error> {
        self.put(&self.directory.join(AUTH), format!("{enabled} {revision}\n").as_bytes())
    }

    /// Writes a small file; where there is no room, the oldest of what is kept makes it. Where even that does not help there is
    /// none in the end: whoever begins anew then knows less, and makes a base.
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

    /// The id that the claims of whoever uses it have.
    ///
    /// # Errors
    /// [`Error::Spool`]; the machine gives no randomness.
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

    /// The first revision that it has.
    #[must_use]
    pub fn first(&self) -> Option<Revision> {
        self.kept.front().map(|kept| kept.first)
    }

    /// The last one.
    #[must_use]
    pub fn last(&self) -> Option<Revision> {
        self.kept.back().map(|kept| kept.last)
    }

    /// The first revision from which on each cut goes on from the one before.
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

    /// The newest cut.
    #[must_use]
    pub fn newest(&self) -> Option<&Kept> {
        self.kept.back()
    }

    /// Where it lies.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The cut that has a revision.
    #[must_use]
    pub fn having(&self, revision: Revision) -> Option<&Kept> {
        let place = self.kept.partition_point(|kept| kept.last < revision);
        self.kept.get(place).filter(|kept| kept.first <= revision)
    }

    /// Adds a cut behind the last one; where it begins before that one's end, all that was there goes.
    /// What is too much goes from the front, and what the disk has no room for. Where it has none for the new one alone, that
    /// is kept in memory.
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

    /// Forgets what is older than two days, up to a revision that all archives have in a base: whoever steals this host is not to
    /// read more. What is merged into a day is read once more when that is over.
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

    /// Whether the disk had no room for the newest cut.
    #[must_use]
    pub fn is_in_memory(&self) -> bool {
        self.newest().is_some_and(|kept| kept.memory.is_some())
    }

    fn forget_oldest(&mut self) -> Result<(), Error> {
        let Some(oldest) = self.kept.pop_front() else { return Ok(()) };
        self.bytes -= oldest.bytes;
        oldest.remove()
    }

    /// Takes all of it away: the cluster is another one.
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

    /// Begins anew as well, and puts what it has into a journal of its own, in place of what is there: archives may have still to
    /// get that. All of it moves at once.
    ///
    /// # Errors
    /// [`Error::Spool`]. All is as it was then.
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

    /// A journal that has nothing but what stays true of whoever uses it.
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

    /// The archives that what it has went into, from here or from another host, with their timelines.
    ///
    /// # Errors
    /// [`Error::Spool`].
    pub fn fed(&self) -> Result<BTreeMap<ArchiveId, TimelineId>, Error> {
        // What was written from here counts more.
        let marks = files(&self.directory, BESIDE)?.into_iter();
        let marks = marks.chain(files(&self.directory, MARK)?);
        let parse = |path: PathBuf| {
            let archive = ArchiveId::parse(path.file_stem()?.to_str()?)?;
            Some((archive, parse_mark(&std::fs::read_to_string(path).ok()?)?.0))
        };
        Ok(marks.filter_map(parse).collect())
    }

    /// What it has up to a revision, for a base of a timeline.
    #[must_use]
    pub fn view(&self, timeline: TimelineId, last: Revision) -> LogView {
        let kept = self.kept.iter().filter(|kept| kept.first <= last).cloned().collect();
        let next = self.kept.iter().find(|kept| kept.last > last).cloned();
        LogView { timeline, kept, next }
    }
}

impl Kept {
    /// The disk had no room for it.
    pub(super) fn is_in_memory(&self) -> bool {
        self.memory.is_some()
    }

    /// Makes it outlast a host that goes down, where the disk can do that.
    pub fn sync(&self) {
        // What does not last is read from a snapshot again.
        let _ = File::open(&self.path).and_then(|file| file.sync_all());
    }

    /// Nothing of it is left where that fails.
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
        // The content, which may have many megabytes, is not copied: nothing is followed meanwhile.
        let parts: [&[u8]; 3] = [&head, &cut.content, &digest];
        let _ = std::fs::remove_file(&path);
        let mut options = OpenOptions::new();
        let file = options.write(true).create_new(true).mode(0o600).open(&path);
        // It is not synced: what a host loses that goes down comes from a snapshot. See [`Kept::sync`].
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

    /// It is from more than a day ago: nothing of an archive shows any more what was erased meanwhile.
    #[must_use]
    pub fn is_old(&self, now: Moment) -> bool {
        now.0.saturating_sub(self.state.0) >= GRACE
    }

    /// What the head of a file says, if the file has all its bytes.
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

    /// Its file, for who reads it later: by then the journal may have been put aside. None where it has none.
    #[must_use]
    pub fn file(&self) -> Option<File> {
        File::open(&self.path).ok()
    }

    /// The cut itself.
    ///
    /// # Errors
    /// [`Error::Journal`].
    pub fn read(&self) -> Result<Cut, Error> {
        self.read_from(self.file())
    }

    /// The same of its [`Self::file`].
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
        // In place: the content may have many megabytes.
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

    /// When the cluster was seen at one of its revisions.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub(crate) fn seen(&self, revision: Revision) -> Result<Option<Moment>, Error> {
        let cut = self.read()?;
        let (notes, _) = segment::parse(&cut.content).map_err(|fault| self.damaged(&fault))?;
        Ok(notes.times.of(revision).map(|seen| seen.at))
    }

    /// The records of its last revision.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn last_records(&self) -> Result<Vec<(RecordKey, Vec<u8>)>, Error> {
        self.records_from(self.last)
    }

    /// All of its records, in order.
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

/// The timeline of an archive that is fed; and where that has ended, the last revision that was to go there.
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

/// The files of a directory with that extension, by their names.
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

/// What a journal has for a base that is to be made: the archive's log may be what was fed from it.
#[derive(Clone, Debug)]
pub struct LogView {
    /// The history that it belongs to.
    pub timeline: TimelineId,
    kept: Vec<Kept>,
    /// The first piece with anything behind its last revision.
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

    /// The pieces that have all revisions of a range between them, of which the first and the last may have more.
    pub(crate) fn around(&self, first: Revision, last: Revision) -> Option<&[Kept]> {
        let begin = self.kept.partition_point(|kept| kept.last < first);
        let end = self.kept.partition_point(|kept| kept.first <= last);
        let pieces = self.kept.get(begin..end)?;
        let goes_on = pieces.is_sorted_by(|one, next| one.last.later(1) == Some(next.first));
        let ends = (pieces.first()?.first <= first, pieces.last()?.last >= last);
        (goes_on && ends == (true, true)).then_some(pieces)
    }

    /// What it has of the same: the pieces from the first revision to the last one of a segment, if those are
    /// whole pieces without a gap.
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
