//! Merging: what was written every few seconds becomes one segment for five minutes, an hour, a day, as
//! [`crate::plan::merge`] says.
//!
//! It is put together from the journal, so a host that cannot open the archive can do it. The segments that
//! it was merged of stay until a prune finds that they say nothing that the merged one does not.
//!
//! What may never happen here: segments of two turns in one; what the journal has in the place of what another
//! host has written; a merged one taken back that is all there is.

use super::cut::{Cut, Cutter, Witness};
use super::journal::{Kept, LogView};
use super::writer::{Turn, Written};
use crate::error::Error;
use crate::format::header::{Facts, Moment};
use crate::index::is_large;
use crate::names::Epoch;
use crate::plan::cover::{SegmentEntry, cover, superseded};
use crate::plan::merge;
use rekindle_etcd::Revision;
use std::borrow::Cow;
use std::collections::BTreeSet;

/// Memory of a merged segment beside that of what it is made of: it must not have to grow when it is sealed.
const MARGIN: usize = 1 << 20;
/// After a failure of the store, so many milliseconds nothing is tried.
const PATIENCE: i64 = 60_000;

/// What of the log was written from a journal, and how far it is merged.
#[derive(Debug, Default)]
pub struct Merging {
    stretches: Vec<Stretch>,
    /// Nothing before this.
    not_before: Option<Moment>,
    is_signed: bool,
}

/// A part of the log that is one segment.
#[derive(Clone, Debug)]
struct Stretch {
    /// Its level says how often it was merged, or had nothing to be merged with.
    segment: SegmentEntry,
    /// When its last revision came.
    at: Moment,
    /// What it is in the journal.
    kept: Vec<Kept>,
}

impl Stretch {
    /// None where the journal has nothing of it, or has it in memory: it would stay there for a day.
    fn of(segment: SegmentEntry, kept: Vec<Kept>) -> Option<Self> {
        let at = kept.last()?.state;
        kept.iter().all(|kept| !kept.is_in_memory()).then_some(Self { segment, at, kept })
    }

    fn written(written: &Written, kept: Vec<Kept>) -> Option<Self> {
        Self::of(SegmentEntry::named(&written.name, written.bytes)?, kept)
    }
}

/// Segments that become one.
#[derive(Clone, Debug)]
pub struct Merge {
    epoch: Epoch,
    level: u8,
    first: Revision,
    last: Revision,
    /// Bytes of them all.
    bytes: u64,
    /// What each of them is in the journal.
    parts: Vec<Vec<Kept>>,
    /// Their names.
    names: Vec<String>,
}

impl Merge {
    /// Whether it takes tens of megabytes of memory.
    #[must_use]
    pub fn is_large(&self) -> bool {
        is_large(self.bytes)
    }

    /// None of one alone.
    fn of(group: &[Stretch]) -> Option<Self> {
        let [Stretch { segment: first, .. }, .., Stretch { segment: last, .. }] = group else {
            return None;
        };
        Some(Self {
            epoch: first.epoch,
            level: first.level + 1,
            first: first.first,
            last: last.last,
            bytes: group.iter().map(|stretch| stretch.segment.bytes).sum(),
            parts: group.iter().map(|stretch| stretch.kept.clone()).collect(),
            names: group.iter().map(|stretch| stretch.segment.name.clone()).collect(),
        })
    }

    /// What they come to, out of the journal.
    fn cut(&self) -> Result<Cut, Error> {
        let room = usize::try_from(self.bytes).unwrap_or_default() + MARGIN;
        let mut cutter = Cutter::merging(self.first, room);
        self.parts.iter().flatten().try_for_each(|kept| cutter.add_cut(&kept.read()?))?;
        let last = self.parts.iter().flatten().next_back().ok_or(Error::Panicked)?;
        cutter.cut(last.witness, last.state)
    }
}

impl Merging {
    /// A piece of the journal is written.
    pub fn wrote(&mut self, kept: Kept, written: Written) {
        self.is_signed = written.is_signed;
        self.stretches.extend(Stretch::written(&written, vec![kept]));
    }

    /// Finds what earlier turns have left to be merged, as far as the journal has it: whoever begins anew knows
    /// of none.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub fn find_left(&mut self, Merger { turn }: &Merger, log: &LogView) -> Result<(), Error> {
        self.is_signed = turn.is_signed();
        let living = turn.living()?;
        let merged: BTreeSet<_> = superseded(&living).into_iter().map(|it| &it.0.name).collect();
        let is_left = |it: &&SegmentEntry| it.epoch < turn.epoch && !merged.contains(&it.name);
        let left = living.iter().filter(is_left);
        let stretch =
            |it: &SegmentEntry| Stretch::of(it.clone(), log.pieces(it.first, it.last).to_vec());
        let mut left: Vec<_> = left.filter_map(stretch).collect();
        left.sort_by_key(|stretch| (stretch.segment.epoch, stretch.segment.first));
        self.stretches.splice(0..0, left);
        Ok(())
    }

    /// What is to be merged now that all is written which came before `until`. That is not the time of day while an archive
    /// catches up: each piece would be all there is of a time that is over.
    pub fn due(&mut self, until: Moment) -> Option<Merge> {
        if self.not_before.is_some_and(|moment| until < moment) {
            return None;
        }
        loop {
            self.stretches.retain(|stretch| stretch.segment.level < merge::LAST);
            let log: Vec<_> = self.stretches.iter().map(|it| (&it.segment, it.at)).collect();
            let places = merge::next(&log, until, self.is_signed)?;
            match self.stretches.get_mut(places)? {
                [alone] => alone.segment.level += 1,
                group => return Merge::of(group),
            }
        }
    }

    /// What became of it. Where the journal has it no more, or some of it was erased, it stays as it is; where
    /// the store has failed, it is tried again later.
    pub fn done(&mut self, merge: &Merge, result: Result<Written, Error>, now: Moment) {
        let is_of = |stretch: &Stretch| merge.names.contains(&stretch.segment.name);
        let Some(at) = self.stretches.iter().position(is_of) else { return };
        if let Err(Error::Store(_)) = result {
            self.not_before = Some(Moment(now.0.saturating_add(PATIENCE)));
            return;
        }
        // What cannot be merged would keep its neighbours from it at the next level.
        self.stretches.retain(|stretch| !is_of(stretch));
        let merged =
            result.ok().and_then(|written| Stretch::written(&written, merge.parts.concat()));
        self.stretches.splice(at..at, merged);
    }
}

/// Merges segments of a turn, and of those before it.
#[derive(Clone, Debug)]
pub struct Merger {
    turn: Turn,
}

impl Merger {
    pub(super) fn new(turn: Turn) -> Self {
        Self { turn }
    }

    /// Puts segments together and writes what they come to. Takes memory of that, once, and of a few blocks.
    ///
    /// # Errors
    /// [`Error::Journal`] where it has them no more, or something else; [`Error::Vanished`] where one was erased meanwhile;
    /// [`Error::Overtaken`]; [`Error::Store`].
    pub fn merge(&self, merge: &Merge, now: impl Fn() -> Moment) -> Result<Written, Error> {
        self.turn.check()?;
        if merge.epoch != self.turn.epoch {
            self.check_is_of_journal(merge)?;
        }
        // What a prune is about to take is not made anew.
        if let Some(object) = self.turn.pruned(&merge.names)? {
            return Err(Error::Vanished { object });
        }
        let cut = Cow::Owned(merge.cut()?);
        let merged = self.turn.create((merge.level, merge.epoch), cut, now())?;
        // Whoever erases looks again after he has said what goes: he finds these, or is found here.
        if let Some(object) = self.turn.gone(&merge.names)? {
            if !self.has_others(merge)? {
                return Ok(merged);
            }
            self.turn.remove(&merged.name)?;
            return Err(Error::Vanished { object });
        }
        Ok(merged)
    }

    /// Whether the log has all of it without what was merged. It has not where this host was frozen meanwhile, and a prune
    /// took what was merged because there was one that stands for it.
    fn has_others(&self, merge: &Merge) -> Result<bool, Error> {
        let living = self.turn.living()?;
        let is_other = |it: &&SegmentEntry| {
            it.epoch == merge.epoch && (it.level < merge.level || it.is_redacted())
        };
        Ok(cover(living.iter().filter(is_other), merge.first, merge.last).is_ok())
    }

    /// Whether segments that were only listed are what the journal has. Another host may have cut the log at the
    /// same revisions, but has not seen them at the same moments.
    fn check_is_of_journal(&self, merge: &Merge) -> Result<(), Error> {
        let headers = self.turn.headers(&merge.names)?;
        for (header, pieces) in headers.into_iter().zip(&merge.parts) {
            let Facts { records, state, cluster, member, term, .. } = header?.facts;
            let Some(last) = pieces.last() else { continue };
            let kept: u64 = pieces.iter().map(|kept| kept.records).sum();
            let latest = pieces.iter().map(|kept| kept.state).max();
            let told = (records, Some(state), Witness { cluster, member, term });
            if told != (kept, latest, last.witness) {
                return Err(last.damaged(
                    &"the archive's segment for these revisions was not written from this journal",
                ));
            }
        }
        Ok(())
    }
}
