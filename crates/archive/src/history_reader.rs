//! Reads key versions and changes across the timelines of a history.

use crate::catalog::Archive;
use crate::error::Error;
use crate::format::base::Base;
use crate::format::{FormatError, TimelineId};
use crate::history::Histories;
use crate::plan::cover::cover_from;
use crate::plan::entry::BaseEntry;
use crate::points::Catalog;
use crate::read::log_tail::{ErasedObjects, TailSlice};
use crate::read::lookup::KeyVersions;
use crate::read::{ReadRange, read_base, sources};
use rekindle_etcd::{Changed, Changes, KeyValue, RecordKey, Revision};
use std::collections::BTreeMap;

/// Reads records from timelines that are joined into histories.
#[derive(Debug)]
pub struct HistoryReader<'a> {
    archive: &'a Archive,
    catalog: &'a Catalog<'a>,
    histories: &'a Histories,
}

/// Consecutive revisions that are read from one timeline's log or from one base backup.
struct Stretch {
    timeline: TimelineId,
    first: Revision,
    last: Revision,
    slices: Vec<TailSlice>,
}

impl Stretch {
    /// Returns `None` if `slices` is empty.
    fn new(timeline: TimelineId, slices: Vec<TailSlice>) -> Option<Self> {
        Some(Self { timeline, first: slices.first()?.from, last: slices.last()?.to, slices })
    }
}

impl<'a> HistoryReader<'a> {
    /// A reader of the timelines in a catalogue.
    pub fn new(catalog: &'a Catalog<'a>) -> Result<Self, Error> {
        Ok(Self { archive: catalog.archive(), catalog, histories: catalog.histories()? })
    }

    /// Finds all versions of a key up to revision `to`: in `timeline`, in the timelines that it
    /// continues, and in their ancestors up to each fork. `base` is the restore point's base backup.
    pub fn versions(
        &self,
        timeline: TimelineId,
        base: &Base,
        to: Revision,
        key: &[u8],
    ) -> Result<KeyVersions, Error> {
        self.archive.versions(&self.ancestry(timeline, base, to)?, key)
    }

    /// The timelines that [`Self::versions`] searches, each with its last relevant revision.
    ///
    /// # Errors
    /// Fails if a timeline's parent cannot be read.
    pub fn ancestry(
        &self,
        timeline: TimelineId,
        base: &Base,
        to: Revision,
    ) -> Result<Vec<(TimelineId, Revision)>, Error> {
        // A base backup may refer to the data of a timeline whose own base backups were pruned.
        let shared = base.parts.iter().map(|part| (part.timeline, part.last.revision.min(to)));
        let mut pending: Vec<_> = shared.chain([(timeline, to)]).collect();
        let mut limits = BTreeMap::new();
        while let Some((timeline, to)) = pending.pop() {
            if to <= limits.get(&timeline).copied().unwrap_or_default() {
                continue;
            }
            limits.insert(timeline, to);
            pending.extend(match self.histories.link(timeline) {
                Some(link) => Some((link.previous, to)),
                None => self.archive.parent_of(timeline)?.map(|(it, fork)| (it, fork.min(to))),
            });
        }
        Ok(Vec::from_iter(limits))
    }

    /// Calls `visit` for each record after revision `after` up to `to`, in order. Returns false
    /// without calling it if a revision is missing, or a base backup contradicts the change log.
    ///
    /// # Errors
    /// Fails if an object cannot be read or `visit` fails.
    pub fn for_each_change<E: From<Error>>(
        &self,
        timeline: TimelineId,
        after: Revision,
        to: Revision,
        visit: impl FnMut(RecordKey, &[u8]) -> Result<(), E>,
    ) -> Result<bool, E> {
        let stretches = self.stretches(timeline, after, to)?;
        if stretches.last().map_or(after, |stretch| stretch.last) < to {
            return Ok(false);
        }
        for Stretch { timeline, first, last, .. } in &stretches {
            if !self.archive.conflicts_in(*timeline, &[(*first, *last)])?.is_empty() {
                return Ok(false);
            }
        }
        let slices = stretches.into_iter().flat_map(|stretch| stretch.slices);
        self.archive.for_each_record_in(slices, visit).map(|()| true)
    }

    /// Summarises the changes after `revision`, up to the first gap. Returns `None` if more than
    /// about `max_bytes` bytes would have to be read.
    ///
    /// # Errors
    /// Fails if an object cannot be read.
    pub fn changes_after(
        &self,
        timeline: TimelineId,
        revision: Revision,
        max_bytes: u64,
    ) -> Result<Option<Changed>, Error> {
        let stretches = self.stretches(timeline, revision, Revision::MAX)?;
        // Only a small part of each stretch's first object may be needed.
        let whole = stretches.iter().flat_map(|stretch| stretch.slices.iter().skip(1));
        if whole.map(|slice| slice.bytes).fold(0, u64::saturating_add) > max_bytes {
            return Ok(None);
        }
        let last = stretches.last().map_or(revision, |stretch| stretch.last);
        let mut changes = Changes::after(revision);
        let slices = stretches.into_iter().flat_map(|stretch| stretch.slices);
        self.archive.for_each_record_in(slices, |key, value| {
            let invalid = FormatError::Invalid { what: "a key version" };
            let corrupt = |_| Error::corrupt(self.archive.store().location(), invalid);
            KeyValue::parse(value).map(|kv| changes.add(key, &kv)).map_err(corrupt)
        })?;
        Ok(Some(changes.finish(last)))
    }

    /// The objects with the revisions after `after`, up to `to` or the first gap. Only timelines
    /// that are confirmed to share the history of `own` are used.
    fn stretches(
        &self,
        own: TimelineId,
        after: Revision,
        to: Revision,
    ) -> Result<Vec<Stretch>, Error> {
        let erased = ErasedObjects::listed(self.archive)?;
        let mut stretches: Vec<Stretch> = Vec::new();
        let next = |stretches: &[Stretch]| {
            stretches.last().map_or(after, |it| it.last).later(1).filter(|next| *next <= to)
        };
        let timelines = self.histories.timelines_of(own).into_iter();
        for timeline in timelines.filter(|it| self.histories.is_confirmed(own, *it)) {
            let Some(first) = next(&stretches) else { break };
            stretches.extend(Stretch::new(timeline, self.missed_changes(timeline, first, to)?));
            let Some(first) = next(&stretches) else { break };
            let inventory = self.archive.condensed_log([timeline])?;
            let log = erased.readable_segments(&inventory, timeline);
            let needed = cover_from(&log, first).into_iter().take_while(|slice| slice.from <= to);
            let slices = needed.map(|it| TailSlice { to: it.to.min(to), ..TailSlice::from(&it) });
            stretches.extend(Stretch::new(timeline, slices.collect()));
        }
        Ok(stretches)
    }

    /// The objects with the revisions from `first` that were written while no capture was running.
    /// Only the first base backup of the next timeline has them.
    fn missed_changes(
        &self,
        timeline: TimelineId,
        first: Revision,
        to: Revision,
    ) -> Result<Vec<TailSlice>, Error> {
        let entry = self
            .histories
            .link(timeline)
            .and_then(|_| self.catalog.bases_of_timeline(timeline).next());
        let has_first = |entry: &&BaseEntry| {
            let facts = &entry.header.facts;
            !facts.has_erased && facts.compact < Some(first) && first <= facts.last
        };
        let Some(entry) = entry.filter(has_first) else { return Ok(Vec::new()) };
        let mut parts = read_base(self.archive, entry)?.parts;
        parts.retain(|part| part.first.revision <= to && first <= part.last.revision);
        let ranges: Vec<_> = parts.iter().cloned().map(ReadRange::Part).collect();
        let slices = sources(self.archive, entry, &ranges)?.into_iter().filter_map(|source| {
            let part = parts.get(source.part)?;
            let span = source.span.unwrap_or((part.first.revision, part.last.revision));
            let (from, to) = (span.0.max(first), span.1.min(to));
            (from <= to).then_some(TailSlice { name: source.name, bytes: source.bytes, from, to })
        });
        Ok(slices.collect())
    }
}
