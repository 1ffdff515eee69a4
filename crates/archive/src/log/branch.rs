//! Finds the revision at which a journal leaves a timeline, and starts a timeline there. Both
//! need the private key.
//!
//! The new timeline gets its own copy of the last common base backup object and of the segments
//! after it. It shares the packs with its parent.

use super::{JournalEntry, JournalView};
use crate::catalog::timeline::{RESTORED_REASON, TimelineOrigin};
use crate::catalog::{Archive, Listing, object};
use crate::error::Error;
use crate::format::header::Moment;
use crate::format::{ObjectFacts, ObjectKind, TimelineId};
use crate::names::{self, Epoch, SegmentName};
use crate::plan::cover::{SegmentEntry, cover_from};
use crate::plan::entry::BaseEntry;
use crate::read::read_base;
use rekindle_etcd::{KeyValue, RecordKey, Revision};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of key versions that are compared with the archive at one revision.
const MAX_RECORDS_COMPARED: usize = 100;

/// Compares the key versions of a journal with those of its timeline.
pub(super) struct Comparison<'a> {
    pub archive: &'a Archive,
    pub listing: &'a Listing,
    /// Entries without a gap.
    pub run: &'a JournalView,
}

impl Comparison<'_> {
    fn bases(&self) -> impl DoubleEndedIterator<Item = &BaseEntry> {
        self.listing.bases.iter().filter(|base| base.timeline() == self.run.timeline)
    }

    /// Whether the keys that the journal changed last up to `revision` have the same versions in the
    /// timeline. `None` if they cannot be compared. Equal deletions alone show nothing.
    pub(super) fn is_same_at(&self, revision: Revision) -> Result<Option<bool>, Error> {
        let link = self.run.link.writer_of(self.run.timeline);
        if Some(revision) <= link.and_then(|link| link.common) {
            return Ok(Some(true));
        }
        // An erased key differs from the journal, and must not return from it.
        let has_erased = self.bases().any(|base| base.header.facts.has_erased);
        if !self.archive.can_decrypt() || self.run.entry_containing(revision).is_none() {
            return Ok(None);
        }
        match self.compare_keys(revision) {
            Ok(Some(false)) if has_erased || self.has_erased_segments()? => Ok(None),
            Err(Error::Journal { .. } | Error::LogMissing { .. } | Error::Forked { .. }) => {
                Ok(None)
            }
            Err(error) if error.is_corrupt_or_missing() => Ok(None),
            compared => compared,
        }
    }

    fn has_erased_segments(&self) -> Result<bool, Error> {
        let inventory = self.archive.inventory(std::iter::once(self.run.timeline))?;
        Ok(inventory.log(self.run.timeline).iter().any(SegmentEntry::is_redacted))
    }

    fn compare_keys(&self, revision: Revision) -> Result<Option<bool>, Error> {
        let (mut keys, mut expected) = (BTreeSet::new(), BTreeMap::new());
        for (key, value) in last_records(&self.run.entries, revision)? {
            let Ok(name) = KeyValue::parse(&value).map(|kv| kv.key.to_vec()) else {
                return Ok(None);
            };
            if keys.insert(name) && !key.tombstone {
                expected.insert(key, value);
            }
        }
        let archive = self.archive;
        let earlier = self.bases().rfind(|base| base.revision() <= revision);
        let Some(entry) = earlier.or(self.bases().next()) else { return Ok(None) };
        let base = read_base(archive, entry)?;
        let found = if entry.revision() == revision {
            archive.find_keys(entry, &base, None, &keys)?
        } else if entry.revision() < revision {
            let (base, tail) = archive.log_after(entry)?.plan_restore(base, revision)?;
            archive.find_keys(entry, &base, Some(&tail), &keys)?
        } else if entry.header.facts.compact < Some(revision) {
            let earlier = archive.truncate_base(entry, base, revision, None)?;
            archive.find_keys(&earlier.entry, &earlier.base, None, &keys)?
        } else {
            return Ok(None);
        };
        let is_conclusive = !found.is_empty() || !expected.is_empty();
        let found = found.into_iter().map(|record| (record.key, record.value));
        Ok(is_conclusive.then_some(found.eq(expected)))
    }

    /// The first revision that differs, if `last` does.
    pub(super) fn first_difference(&self, last: Revision) -> Result<Option<Revision>, Error> {
        let Some(first) = self.run.entries.first().map(|entry| entry.first) else {
            return Ok(None);
        };
        if self.is_same_at(last)? != Some(false) {
            return Ok(None);
        }
        let (mut low, mut high) = (first, last);
        while low < high {
            let middle = low.later(low.get().abs_diff(high.get()) / 2).unwrap_or(low);
            if self.is_same_at(middle)? == Some(false) {
                high = middle;
            } else {
                low = middle.later(1).unwrap_or(high);
            }
        }
        Ok(Some(high))
    }

    /// Plans a timeline that the journal continues. `None` if nothing before `difference` is known
    /// to be common, or if the journal starts too late.
    pub(super) fn branch_before(
        &self,
        difference: Revision,
        kind: BranchKind,
    ) -> Result<Option<Branch>, Error> {
        let Some(common) = Revision::new(difference.get() - 1) else { return Ok(None) };
        let mut bases = self.bases().rev().filter(|base| base.revision() <= common);
        let start = bases.find_map(|base| Some((base, self.unused_origin(base, common, kind)?)));
        let Some((base, origin)) = start else { return Ok(None) };
        let log = self.archive.readable_log(self.run.timeline)?;
        let slices = base.revision().later(1).map(|next| cover_from(&log, next));
        let segments = slices.into_iter().flatten().map(|slice| slice.segment.clone());
        let segments: Vec<_> = segments.take_while(|segment| segment.last <= common).collect();
        let last = segments.last().map_or(base.revision(), |segment| segment.last);
        let has_next = last.later(1).is_some_and(|next| self.run.entry_containing(next).is_some());
        if !has_next || self.is_same_at(common)? != Some(true) {
            return Ok(None);
        }
        let base = base.clone();
        let began = self.run.received_at(difference)?;
        Ok(began.map(|began| Branch { origin, began, base, segments, last }))
    }

    /// The origin of a new timeline with a copy of `base`. The cluster may have returned to the same
    /// revision before, and an origin has one ID.
    fn unused_origin(
        &self,
        base: &BaseEntry,
        common: Revision,
        kind: BranchKind,
    ) -> Option<TimelineOrigin> {
        let is_unused = |origin: &TimelineOrigin| {
            let id = origin.id(base.cluster());
            self.listing.bases.iter().all(|other| other.timeline() != id)
        };
        let child = |fork_revision| TimelineOrigin {
            parent: Some(self.run.timeline),
            fork_revision,
            reason: RESTORED_REASON,
        };
        match kind {
            BranchKind::Child if base.is_detached() => None,
            BranchKind::Child => {
                (1..=common.get()).rev().filter_map(Revision::new).map(child).find(is_unused)
            }
            BranchKind::Detached => {
                Some(TimelineOrigin::detached(base.revision())).filter(is_unused)
            }
        }
    }
}

/// The last key versions up to `revision`, newest first.
fn last_records(
    entries: &[JournalEntry],
    revision: Revision,
) -> Result<Vec<(RecordKey, Vec<u8>)>, Error> {
    let mut recent = Vec::new();
    for entry in entries.iter().rev().filter(|entry| entry.first <= revision) {
        let records = entry.records()?.into_iter().rev();
        let records = records.filter(|(key, _)| key.revision <= revision);
        recent.extend(records.take(MAX_RECORDS_COMPARED - recent.len()));
        if recent.len() == MAX_RECORDS_COMPARED {
            break;
        }
    }
    Ok(recent)
}

/// How a new timeline relates to the one that its journal differs from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BranchKind {
    /// The cluster has left that timeline for the new one.
    Child,
    /// That timeline remains the cluster's history. See [`BaseEntry::is_detached`].
    Detached,
}

/// A new timeline that starts with the common past of its parent and a journal.
#[derive(Debug)]
pub(super) struct Branch {
    origin: TimelineOrigin,
    began: Moment,
    base: BaseEntry,
    /// The parent's segments after `base`, up to revision `last`.
    segments: Vec<SegmentEntry>,
    last: Revision,
}

impl Branch {
    /// The new timeline, and its last revision before the journal is written.
    pub(super) fn end(&self) -> (TimelineId, Revision) {
        (self.origin.id(self.base.header.facts.cluster), self.last)
    }

    /// Creates the timeline. Its base backup is written last, which makes it visible.
    pub(super) fn create(&self, archive: &Archive) -> Result<(), Error> {
        let cluster = self.base.header.facts.cluster;
        let timeline = archive.ensure_timeline(cluster, self.origin, self.began)?;
        let copy = |name: &str, bytes, kind| {
            let stored = archive.store().read(name, bytes)?;
            let opened = object::open(archive, &archive.store().full_name(name), kind, stored)?;
            let id = object::random_id()?;
            let mut facts = ObjectFacts { timeline, id, new_bytes: 0, ..opened.header.facts };
            let name = if kind == ObjectKind::Base {
                // Timelines are ordered by their base backups. A child follows its parent's end, and
                // the copy in a detached timeline precedes its original.
                let next = if self.origin.parent.is_some() { self.began } else { facts.state_at };
                facts.state_at = Moment(next.0.saturating_sub(1));
                facts.ended_at = facts.state_at;
                names::base(timeline, facts.last, facts.index, id)
            } else {
                let (first, last) = (facts.first, facts.last);
                let name = SegmentName { level: 0, epoch: Epoch::NONE, first, last };
                names::segment(timeline, name, id)
            };
            archive.check_newest_keys()?;
            let built = object::build(archive, &facts, &[&opened.content])?;
            Ok::<_, Error>(archive.store().create(&name, built.bytes)?)
        };
        for segment in &self.segments {
            copy(&segment.name, segment.bytes, ObjectKind::Segment)?;
        }
        archive.copy_small_files(Some(timeline));
        copy(&self.base.name, self.base.bytes, ObjectKind::Base)
    }
}
