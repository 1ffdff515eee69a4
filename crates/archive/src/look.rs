//! Looks up individual keys, or the changes between two revisions, without reading the whole
//! archive.
//!
//! Each block has a Bloom filter of its keys ([`crate::format::filter`]), and only matching blocks
//! are read. All returned records were verified against their digests.

use crate::archive::{Archive, BaseEntry};
use crate::error::Error;
use crate::forks;
use crate::format::base::Base;
use crate::format::block::Entry;
use crate::format::filter::{self, KeyHash};
use crate::format::header::Moment;
use crate::format::{FormatFault, TimelineId};
use crate::index::{Clip, Indexed, Indexes};
use crate::names;
use crate::plan::cover::{SegmentEntry, cover, superseded};
use crate::read::{BaseRecords, Source, Wanted, sources};
use crate::stand_in::{Whose, open_others};
use crate::store::{Listed, StoreFaultKind};
use crate::tail::{Erased, Tail, TailPiece};
use crate::verify::proof::of_fault;
use rekindle_etcd::{KeyValue, RecordKey, Records, Revision};
use std::collections::{BTreeMap, BTreeSet};

/// A record found by a lookup, exactly as etcd stored it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundRecord {
    /// The record's revision, sub-revision and tombstone flag.
    pub key: RecordKey,
    /// The record's encoded `KeyValue`.
    pub value: Vec<u8>,
}

/// The time at which a record was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    /// The write was observed at this time.
    Seen(Moment),
    /// The time is estimated from observations before and after the write.
    Reckoned(Moment),
    /// The record already existed at this time. Nothing more is known.
    NotAfter(Moment),
}

/// The versions of a key, with any reasons why the list may be incomplete or ambiguous.
#[derive(Debug, Default)]
pub struct Versions {
    /// The versions and their times, in revision order.
    pub found: Vec<(FoundRecord, When)>,
    /// Errors for objects that could not be read, and for conflicting histories.
    pub doubts: Vec<Error>,
}

/// The keys to look up, with their hashes.
struct Sought(BTreeMap<Vec<u8>, KeyHash>);

impl Sought {
    fn of<'a>(keys: impl IntoIterator<Item = &'a Vec<u8>>) -> Self {
        Self(keys.into_iter().map(|key| (key.clone(), KeyHash::of(key))).collect())
    }

    fn may_be_in(&self, filter: &[u8]) -> bool {
        self.0.values().any(|hash| filter::may_hold(filter, *hash))
    }
}

/// The lookup state within one part of a base backup: the newest live record of each key so far.
#[derive(Default)]
struct InPart {
    part: usize,
    /// The number of the part's records passed so far.
    records: u64,
    newest: BTreeMap<Vec<u8>, FoundRecord>,
}

impl Archive {
    /// Finds the newest record of each key in a base backup and the log after it, sorted by
    /// revision. Keys that do not exist are omitted.
    ///
    /// # Errors
    /// [`Error::LogMissing`]. Also fails if an object cannot be read.
    pub fn find(
        &self,
        entry: &BaseEntry,
        base: &Base,
        tail: Option<&Tail>,
        keys: &BTreeSet<Vec<u8>>,
    ) -> Result<Vec<FoundRecord>, Error> {
        if self.was_found_damaged(&entry.name) {
            // If only segments of another history remain, only a full read detects that through the
            // digests.
            return self.find_by_reading(entry, base, tail, keys);
        }
        match self.find_by_index(entry, base, tail, keys) {
            // As in a restore, a full read can substitute other segments for a corrupt one.
            Err(fault) if fault.is_damage() => self.find_by_reading(entry, base, tail, keys),
            found => found,
        }
    }

    /// Like [`Self::find`], but reads all records instead of using the indexes.
    fn find_by_reading(
        &self,
        entry: &BaseEntry,
        base: &Base,
        tail: Option<&Tail>,
        keys: &BTreeSet<Vec<u8>>,
    ) -> Result<Vec<FoundRecord>, Error> {
        let mut records = BaseRecords::with_tail(self, entry, base, tail)?;
        let name = self.store().full_name(&entry.name);
        let mut newest = BTreeMap::new();
        while let Some(pair) = records.next_record().map_err(of_fault)? {
            let senseless =
                || Error::damaged(&name, FormatFault::Senseless { what: "a key version" });
            let key = RecordKey::parse(pair.key).map_err(|_| senseless())?;
            let kv = KeyValue::parse(pair.value).map_err(|_| senseless())?;
            if keys.contains(kv.key) {
                newest.insert(kv.key.to_vec(), FoundRecord { key, value: pair.value.to_vec() });
            }
        }
        let mut found: Vec<_> = newest.into_values().filter(|it| !it.key.tombstone).collect();
        found.sort_by_key(|record| record.key);
        Ok(found)
    }

    fn find_by_index(
        &self,
        entry: &BaseEntry,
        base: &Base,
        tail: Option<&Tail>,
        keys: &BTreeSet<Vec<u8>>,
    ) -> Result<Vec<FoundRecord>, Error> {
        let parts = Wanted::of(base, tail);
        let mut sources = sources(self, entry, &parts)?;
        // Search the newest part first. Each part is read from its start, because dead records are
        // indexed from there.
        sources.sort_by_key(|source| std::cmp::Reverse(source.part));
        let objects = sources.into_iter().map(|it| {
            let listed = Listed { name: it.name.clone(), bytes: it.bytes };
            (it, listed)
        });
        let (mut sought, mut found) = (Sought::of(keys), Vec::new());
        let mut current = InPart::default();
        for (source, opened) in Indexes::open(self, objects.collect()) {
            if source.part != current.part {
                sought.take(std::mem::take(&mut current).newest, &mut found);
                current.part = source.part;
            }
            if sought.0.is_empty() {
                break;
            }
            let opened = opened?;
            let part = parts.get(source.part);
            if !part.is_some_and(|part| part.is(&opened.header, &opened.run)) {
                return Err(opened.damaged(FormatFault::Foreign));
            }
            current.look_through(&opened, &source, part, &sought)?;
        }
        sought.take(current.newest, &mut found);
        found.sort_by_key(|record: &FoundRecord| record.key);
        Ok(found)
    }

    /// Finds all versions of a key up to revision `to`, in a timeline and its ancestors.
    ///
    /// # Errors
    /// [`Error::Store`] if a storage request fails. Corrupt, undecryptable or conflicting objects
    /// are reported in [`Versions::doubts`].
    pub fn versions(
        &self,
        timeline: TimelineId,
        to: Revision,
        key: &[u8],
    ) -> Result<Versions, Error> {
        let sought = Sought::of([&key.to_vec()]);
        let (mut all, mut doubts) = (BTreeMap::new(), Vec::new());
        let mut next = Some((timeline, to));
        let mut seen = BTreeSet::new();
        while let Some((timeline, to)) = next.filter(|(timeline, _)| seen.insert(*timeline)) {
            let (packs, log) = self.all_records_of(timeline)?;
            let segments = log.iter().map(|it| Listed { name: it.name.clone(), bytes: it.bytes });
            let objects = packs.into_iter().chain(segments).map(|object| ((), object));
            let mut found = BTreeMap::new();
            for (_, opened) in Indexes::open(self, objects.collect()) {
                let looked =
                    opened.and_then(|opened| versions_in(&opened, to, &sought, &mut found));
                match looked {
                    // The object was pruned concurrently.
                    Err(Error::Store(fault)) if fault.kind == StoreFaultKind::NotFound => {}
                    Err(Error::Missing { .. }) => {}
                    Err(Error::Store(fault)) => return Err(fault.into()),
                    Err(error) => doubts.push(error),
                    Ok(()) => {}
                }
            }
            doubts.extend(self.contradicted(&log, &found)?);
            let revisions: Vec<_> = found.keys().map(|key| (key.revision, key.revision)).collect();
            let conflicts = self.conflicts_in(timeline, &revisions)?;
            doubts.extend(conflicts.into_iter().map(|conflict| conflict.into_error(self)));
            for (key, (value, when)) in found {
                let known = all.entry(key).or_insert((value, when));
                known.1 = known.1.or(when);
            }
            next = self.parent_of(timeline)?.map(|(parent, fork)| (parent, fork.min(to)));
        }
        let found = all.into_iter().map(|(key, (value, when))| (FoundRecord { key, value }, when));
        Ok(Versions { found: found.collect(), doubts })
    }

    /// The packs and segments of a timeline, except erased objects and segments contained in a
    /// merged one.
    fn all_records_of(
        &self,
        timeline: TimelineId,
    ) -> Result<(Vec<Listed>, Vec<SegmentEntry>), Error> {
        let erased = Erased::read(self)?;
        let stock = self.stock(std::iter::once(timeline))?;
        let mut log = erased.log_to_read(&stock, timeline);
        let merged = superseded(&log).into_iter().map(|it| it.0.name.clone());
        let merged: BTreeSet<String> = merged.collect();
        log.retain(|it| !it.is_empty() && !merged.contains(&it.name));
        let prefix = names::packs(timeline);
        let packs = stock.packs.iter().filter(|(name, _)| name.starts_with(&prefix));
        let packs = packs.filter(|(name, _)| !erased.has(name));
        let packs = packs.map(|(name, bytes)| Listed { name: name.clone(), bytes: *bytes });
        Ok((packs.collect(), log))
    }

    /// Reports segments that conflict at or before the revision of a version that was found.
    fn contradicted(
        &self,
        log: &[SegmentEntry],
        found: &BTreeMap<RecordKey, (Vec<u8>, When)>,
    ) -> Result<Vec<Error>, Error> {
        let has = |segment: &SegmentEntry| {
            found.keys().any(|it| is_in(it.revision, (segment.first, segment.last)))
        };
        let telling: Vec<_> = log.iter().filter(|segment| has(segment)).collect();
        let Some(newest) = found.keys().next_back().map(|key| key.revision) else {
            return Ok(Vec::new());
        };
        let forks = forks::find(self, telling, || Ok(()))?.into_iter();
        let forks = forks.filter(|fork| fork.revision <= newest);
        Ok(forks.map(|fork| fork.into_error(self)).collect())
    }

    /// Calls `show` for each logged record after revision `after` up to `to`, in order. Returns
    /// false without calling it if the log is incomplete or a base backup contradicts it.
    ///
    /// # Errors
    /// Fails if a segment cannot be read or `show` fails.
    pub fn between<E: From<Error>>(
        &self,
        timeline: TimelineId,
        after: Revision,
        to: Revision,
        mut show: impl FnMut(RecordKey, &[u8]) -> Result<(), E>,
    ) -> Result<bool, E> {
        let Some(first) = after.later(1).filter(|first| *first <= to) else { return Ok(true) };
        let erased = Erased::read(self)?;
        let log = erased.log_to_read(&self.stock(std::iter::once(timeline))?, timeline);
        let Ok(pieces) = cover(&log, first, to) else { return Ok(false) };
        if !self.conflicts_in(timeline, &[(first, to)])?.is_empty() {
            return Ok(false);
        }
        let objects = pieces.iter().map(TailPiece::from).map(|piece| {
            let listed = Listed { name: piece.name.clone(), bytes: piece.bytes };
            (piece, listed)
        });
        let mut shown = None;
        for (piece, opened) in Indexes::open(self, objects.collect()) {
            let clip = (piece.from, piece.to);
            match opened.and_then(|opened| show_piece(&opened, clip, &mut shown, &mut show)) {
                Ok(done) => done?,
                Err(fault) => {
                    let others = open_others(self, &piece, (fault, Whose::SameTurn), |other| {
                        let listed = Listed { name: other.name.clone(), bytes: other.bytes };
                        Ok(((other.from, other.to), Indexed::whole(self, &listed)?))
                    })?;
                    for (clip, opened) in others {
                        show_piece(&opened, clip, &mut shown, &mut show)??;
                    }
                }
            }
        }
        Ok(true)
    }
}

/// Calls `show` for a segment's records in `clip` that come after the record `shown`. The inner
/// error is from `show`.
fn show_piece<E>(
    opened: &Indexed,
    clip: Clip,
    shown: &mut Option<RecordKey>,
    show: &mut impl FnMut(RecordKey, &[u8]) -> Result<(), E>,
) -> Result<Result<(), E>, Error> {
    for (from, to) in opened.slices(clip) {
        let slice = opened.slice((from, to))?;
        let mut records = slice.within(from, to);
        while let Some(key) = records.advance().map_err(|fault| opened.damaged(fault))? {
            if shown.is_none_or(|shown| shown < key) {
                if let Err(error) = show(key, records.value()) {
                    return Ok(Err(error));
                }
                *shown = Some(key);
            }
        }
    }
    Ok(Ok(()))
}

impl Sought {
    /// Moves the records to `found`, except tombstones, and stops searching for their keys.
    fn take(&mut self, newest: BTreeMap<Vec<u8>, FoundRecord>, found: &mut Vec<FoundRecord>) {
        for (key, record) in newest {
            self.0.remove(&key);
            if !record.key.tombstone {
                found.push(record);
            }
        }
    }
}

impl InPart {
    fn look_through(
        &mut self,
        opened: &Indexed,
        source: &Source,
        part: Option<&Wanted>,
        sought: &Sought,
    ) -> Result<(), Error> {
        let clip = source.clip.unwrap_or((Revision::default(), Revision::MAX));
        let is_dead = |number: u64| match (part, u32::try_from(number)) {
            (Some(Wanted::Part(part)), Ok(number)) => part.dead.contains(number),
            _ => false,
        };
        for block in opened.run.blocks().filter(|(_, entry)| entry.overlaps(clip)) {
            let entry = block.1;
            let is_whole = is_in(entry.first.revision, clip) && is_in(entry.last.revision, clip);
            if is_whole && !sought.may_be_in(&entry.filter) {
                self.records += entry.records;
                continue;
            }
            let mut records = opened.records(block)?;
            while let Some(key) = records.advance() {
                if !is_in(key.revision, clip) {
                    continue;
                }
                let name = name_of(opened, records.value())?;
                if sought.0.contains_key(name) && !is_dead(self.records) {
                    let record = FoundRecord { key, value: records.value().to_vec() };
                    self.newest.insert(name.to_vec(), record);
                }
                self.records += 1;
            }
        }
        Ok(())
    }
}

fn versions_in(
    opened: &Indexed,
    to: Revision,
    sought: &Sought,
    found: &mut BTreeMap<RecordKey, (Vec<u8>, When)>,
) -> Result<(), Error> {
    let may_be_in = |entry: &Entry| entry.first.revision <= to && sought.may_be_in(&entry.filter);
    let mut hits = Vec::new();
    for block in opened.run.blocks().filter(|(_, entry)| may_be_in(entry)) {
        let mut records = opened.records(block)?;
        while let Some(key) = records.advance() {
            if key.revision <= to && sought.0.contains_key(name_of(opened, records.value())?) {
                hits.push((key, records.value().to_vec()));
            }
        }
    }
    if hits.is_empty() {
        return Ok(());
    }
    let notes = opened.notes()?;
    for (key, value) in hits {
        let when = match notes.times.of(key.revision) {
            Some(instant) if notes.unseen_with(key.revision).is_some() => {
                When::NotAfter(instant.at)
            }
            Some(instant) if instant.reckoned => When::Reckoned(instant.at),
            Some(instant) => When::Seen(instant.at),
            None => When::NotAfter(opened.header.facts.state),
        };
        let known = found.entry(key).or_insert_with(|| (value, when));
        known.1 = known.1.or(when);
    }
    Ok(())
}

impl When {
    /// Returns the more precise of two times.
    fn or(self, other: Self) -> Self {
        match (self, other) {
            (Self::Seen(_), _) | (Self::Reckoned(_), Self::Reckoned(_) | Self::NotAfter(_)) => self,
            (Self::NotAfter(one), Self::NotAfter(other)) => Self::NotAfter(one.min(other)),
            _ => other,
        }
    }
}

/// The etcd key of a record. Empty for an erased record.
fn name_of<'a>(opened: &Indexed, value: &'a [u8]) -> Result<&'a [u8], Error> {
    let kv = KeyValue::parse(value);
    kv.map(|kv| kv.key)
        .map_err(|_| opened.damaged(FormatFault::Senseless { what: "a key version" }))
}

fn is_in(revision: Revision, (from, to): Clip) -> bool {
    revision >= from && revision <= to
}
