//! Preserves the intact revisions of a large corrupt segment.
//!
//! A restore reads a large segment in slices, so it fails only if it needs a corrupt block. The
//! revisions in the other blocks become segments of their own.

use crate::catalog::index::{IndexedObject, is_large};
use crate::catalog::{Archive, object};
use crate::error::Error;
use crate::format::block::{self, BlockSettings};
use crate::format::segment::{self, SegmentMeta};
use crate::format::{FormatError, ObjectFacts, ObjectKind, run};
use crate::names::{self, SegmentName};
use crate::plan::cover::{SegmentEntry, merge_ranges, subtract_ranges};
use crate::verify::VerifyProgress;
use rekindle_etcd::KeyValue;

/// The intact ranges of a corrupt segment. Each has the name and the size of that segment.
pub(super) fn intact_slices(
    archive: &Archive,
    corrupt: &SegmentEntry,
    progress: VerifyProgress<'_>,
) -> Result<Vec<SegmentEntry>, Error> {
    if !is_large(corrupt.bytes) {
        return Ok(Vec::new());
    }
    let opened = IndexedObject::open(archive, &corrupt.name, corrupt.bytes);
    let opened = match opened.and_then(|opened| opened.segment_meta().map(|_| opened)) {
        Err(error) if error.is_corrupt_or_missing() => return Ok(Vec::new()),
        opened => opened?,
    };
    let facts = &opened.header.facts;
    let is_own = names::timeline_of(&corrupt.name) == Some(facts.timeline)
        && (facts.kind, facts.first, facts.last)
            == (ObjectKind::Segment, corrupt.first, corrupt.last);
    if !is_own {
        return Ok(Vec::new());
    }
    let mut lost = Vec::new();
    for (place, block) in opened.run.blocks() {
        progress.check_stop()?;
        match opened.records((place, block)) {
            Err(error) if error.is_corrupt_or_missing() => {
                lost.push((block.first.revision, block.last.revision));
            }
            read => drop(read?),
        }
    }
    let intact = subtract_ranges(&[(corrupt.first, corrupt.last)], &merge_ranges(lost)).into_iter();
    Ok(intact.map(|(first, last)| SegmentEntry { first, last, ..corrupt.clone() }).collect())
}

/// Stores one of the [`intact_slices`] as a segment with the same merge level and writer epoch.
pub(super) fn publish(archive: &Archive, slice: &SegmentEntry) -> Result<(), Error> {
    archive.check_writable()?;
    let opened = IndexedObject::open(archive, &slice.name, slice.bytes)?;
    let SegmentEntry { level, epoch, first, last, .. } = *slice;
    let mut run = run::Builder::default();
    for (place, entry) in opened.run.blocks() {
        if entry.last.revision < first || entry.first.revision > last {
            continue;
        }
        let records = opened.records((place, entry))?;
        add_block(&mut run, records, slice).map_err(|error| opened.corrupt(error))?;
    }
    let mut meta = opened.segment_meta()?;
    let whole = &opened.header.facts;
    // No revision may get an earlier time than it had.
    let next_mark = meta.times.marks.iter().find(|(revision, _)| *revision >= last);
    let facts = ObjectFacts {
        id: object::random_id()?,
        first,
        last,
        state_at: next_mark.filter(|_| last < whole.last).map_or(whole.state_at, |(_, at)| *at),
        records: run.entries().iter().map(|entry| entry.records).sum(),
        logical_bytes: run.entries().iter().map(|entry| entry.raw_bytes as u64).sum(),
        ..whole.clone()
    };
    clip(&mut meta, &facts, whole);
    let object = object::build(archive, &facts, &[&segment::encode(&meta), &run.finish().0])?;
    let name = names::segment(facts.timeline, SegmentName { level, epoch, first, last }, facts.id);
    Ok(archive.store().create(&name, object.bytes)?)
}

/// Adds those of a block's records that belong to `slice`.
fn add_block(
    run: &mut run::Builder,
    mut records: block::Records,
    slice: &SegmentEntry,
) -> Result<(), FormatError> {
    let mut block = block::Builder::default();
    while let Some(key) = records.advance() {
        if (slice.first..=slice.last).contains(&key.revision) {
            let value = records.value();
            let kv = KeyValue::parse(value)
                .map_err(|_| FormatError::Invalid { what: "a key version" })?;
            block.add(key, value, kv.key)?;
        }
    }
    if let Some(filled) = block.take() {
        let (stored, entry) = filled.compress(BlockSettings::DENSE)?;
        run.add(&stored, entry);
    }
    Ok(())
}

/// Limits the metadata of the segment `whole` to the revisions of `slice`.
fn clip(meta: &mut SegmentMeta, slice: &ObjectFacts, whole: &ObjectFacts) {
    let (first, last) = (slice.first, slice.last);
    let marks = &mut meta.times.marks;
    marks.retain(|(revision, _)| revision.get() >= first.get() - 1 && *revision <= last);
    if marks.last().is_none_or(|(revision, _)| *revision < last) {
        marks.push((last, slice.state_at));
    }
    meta.unobserved.retain_mut(|(from, to)| {
        *from = first.max(*from);
        *to = last.min(*to);
        from <= to
    });
    meta.compactions.retain(|compaction| compaction.seen_at <= last);
    meta.auth.take_if(|_| last < whole.last);
}
