//! The entries of a WAL that were not overwritten, in bounded memory.

use super::request::{Kind, Request};
use crate::ids::{MemberId, RaftIndex};
use crate::log::LogState;
use crate::raft::Entry;
use crate::records::RecordsFault;
use std::collections::BTreeMap;
use std::ops::Range;

/// Limit of the entries that are kept in memory, in bytes.
const LOADED_BYTES_MAX: usize = if cfg!(test) { 32 << 20 } else { 256 << 20 };
/// Approximate memory that a loaded entry needs beyond its data, in bytes.
const ENTRY_OVERHEAD: usize = 64;

/// Passes every readable entry of a WAL to a function, in the order of the files. A later entry
/// replaces all earlier ones from its index on.
pub type ReadEntries<'a> = &'a dyn Fn(&mut dyn FnMut(&Entry<'_>)) -> Result<(), RecordsFault>;

/// Computes the bcrypt hash of a password, with a cost and a salt.
pub type HashPassword = fn(&[u8], u32, [u8; 16]) -> Option<String>;

/// The WAL of a stopped member.
#[derive(Clone, Copy)]
pub struct Wal<'a> {
    /// Reads the entries. It may be called several times.
    pub entries: ReadEntries<'a>,
    /// The raft state of the readable records.
    pub state: &'a LogState,
    /// Whether corruption hides entries after the readable ones.
    pub is_corrupt: bool,
    /// Hashes the passwords that etcd 3.4 writes to its WAL.
    pub hash_password: HashPassword,
}

impl Wal<'_> {
    /// Whether the WAL starts with the first entry of a cluster that started without data.
    pub(crate) fn has_origin(&self) -> bool {
        self.state.first_entry == Some(RaftIndex(1)) && !self.state.is_restored()
    }

    /// The last index that is known to be committed. `voters` are those at the index `consistent`.
    /// The only voter commits each entry by saving it, before it saves the commit index.
    pub(crate) fn committed(&self, consistent: RaftIndex, voters: &[Option<MemberId>]) -> u64 {
        let changes = |after| self.state.conf_changes(after).count();
        let own = self.state.metadata.map(|metadata| metadata.member);
        let is_only_voter = (own.is_some() && voters == [own] && changes(consistent) == 0)
            || (self.has_origin() && changes(RaftIndex(0)) == 1);
        if is_only_voter { u64::MAX } else { self.state.hard_state.commit.max(consistent).0 }
    }
}

/// The failure of [`Wal::entries`].
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct UnreadableWal(pub RecordsFault);

/// A WAL, and those of its entries that have been loaded.
pub(crate) struct Log<'a> {
    wal: Wal<'a>,
    /// The entries that overwrite earlier ones, each as its ordinal in the files and its raft
    /// index. Both numbers ascend.
    rewinds: Vec<(u64, u64)>,
    /// The ranges of indexes that have an entry, in ascending order.
    runs: Vec<Range<u64>>,
    loaded: BTreeMap<u64, Vec<u8>>,
    /// The first index that exceeded the memory limit.
    loaded_end: u64,
    /// The index after the last one that the member is known to have reached.
    pub end: u64,
    /// Upper bound of the number of revisions that the entries after the applied index produced.
    pub later_revisions: i64,
    /// The data-changing entries of the tail that exceeded the memory limit: their number, and the
    /// index and description of the first.
    pub unloaded: (u64, Option<(u64, &'static str)>),
}

impl<'a> Log<'a> {
    pub(crate) fn open(wal: Wal<'a>, applied: Option<u64>) -> Result<Self, UnreadableWal> {
        let (mut rewinds, mut runs) = (Vec::<(u64, u64)>::new(), Vec::<Range<u64>>::new());
        let (mut place, mut later_revisions) = (0, 0);
        (wal.entries)(&mut |entry| {
            let index = entry.index.0;
            place += 1;
            if runs.last().is_some_and(|run| run.end > index) {
                while rewinds.pop_if(|rewind| rewind.1 >= index).is_some() {}
                while runs.pop_if(|run| run.start >= index).is_some() {}
                rewinds.push((place, index));
            }
            match runs.last_mut().filter(|run| run.end >= index) {
                Some(run) => run.end = index.saturating_add(1),
                None => runs.push(index..index.saturating_add(1)),
            }
            if applied.is_some_and(|applied| index > applied) {
                later_revisions += i64::from(Request::of(entry).records_max > 0);
            }
        })
        .map_err(UnreadableWal)?;
        let end = wal.state.hard_state.commit.0.saturating_add(1);
        let end = end.max(runs.last().map_or(0, |run| run.end));
        let (loaded, unloaded) = (BTreeMap::new(), (0, None));
        Ok(Self {
            wal,
            rewinds,
            runs,
            loaded,
            loaded_end: u64::MAX,
            end,
            later_revisions,
            unloaded,
        })
    }

    /// Passes the entries to `visit`, ascending.
    pub(crate) fn visit(&self, mut visit: impl FnMut(&Entry<'_>)) -> Result<(), UnreadableWal> {
        let (mut place, mut rewinds) = (0, self.rewinds.iter().peekable());
        (self.wal.entries)(&mut |entry| {
            place += 1;
            rewinds.next_if(|rewind| rewind.0 <= place);
            if rewinds.peek().is_none_or(|rewind| entry.index.0 < rewind.1) {
                visit(entry);
            }
        })
        .map_err(UnreadableWal)
    }

    /// Loads the entries in `windows`, and those from the index `tail` on.
    pub(crate) fn load(
        &mut self,
        mut windows: Vec<Range<u64>>,
        tail: u64,
    ) -> Result<(), UnreadableWal> {
        if windows.is_empty() && tail >= self.end {
            return Ok(());
        }
        windows.sort_unstable_by_key(|window| std::cmp::Reverse(window.start));
        let (mut loaded, mut loaded_end, mut unloaded) = (BTreeMap::new(), u64::MAX, (0, None));
        let mut bytes = 0_usize;
        self.visit(|entry| {
            let index = entry.index.0;
            while windows.pop_if(|window| window.end <= index).is_some() {}
            let is_wanted = index >= tail || windows.last().is_some_and(|next| next.start <= index);
            let request = is_wanted.then(|| Request::of(entry));
            let Some(request) = request.filter(|request| request.kind != Kind::Harmless) else {
                return;
            };
            bytes = bytes.saturating_add(entry.data.len() + ENTRY_OVERHEAD);
            if bytes <= LOADED_BYTES_MAX {
                loaded.insert(index, entry.data.to_vec());
                return;
            }
            loaded_end = loaded_end.min(index);
            if index >= tail && !matches!(request.kind, Kind::Compact(_)) {
                unloaded.0 += 1;
                unloaded.1.get_or_insert((index, request.name()));
            }
        })?;
        (self.loaded, self.loaded_end, self.unloaded) = (loaded, loaded_end, unloaded);
        Ok(())
    }

    /// The first index from `start` on that has no entry.
    pub(crate) fn run_end(&self, start: u64) -> u64 {
        let run = self.runs.get(self.runs.partition_point(|run| run.end <= start));
        run.filter(|run| run.start <= start).map_or(start, |run| run.end)
    }

    /// The part of a loaded window before the first index jump and the memory limit.
    pub(crate) fn usable(&self, window: Range<u64>) -> Range<u64> {
        window.start..window.end.min(self.run_end(window.start)).min(self.loaded_end)
    }

    /// The loaded requests in `window`, without the harmless ones.
    pub(crate) fn requests(&self, window: Range<u64>) -> impl Iterator<Item = Request<'_>> {
        let entries = self.loaded.range(window.start..window.end.max(window.start));
        entries.map(|(index, data)| Request::parse(*index, data))
    }
}
