//! Derives an earlier revision from a later base backup.
//!
//! A base backup has every record after its compact revision, plus the older records that
//! compaction kept. For any revision R from the compact revision to its own, its records up to R
//! are therefore the keyspace at R, with the same compact revision.

use super::fallback::open_piece;
use super::frame::Frame;
use super::log_tail::TailSlice;
use super::{object_matches_part, read_base};
use crate::catalog::Archive;
use crate::catalog::object::{self, OpenedRun};
use crate::error::Error;
use crate::format::base::{Base, Part, PartKind};
use crate::format::header::{Header, Moment, ObjectFacts};
use crate::format::segment::RevisionTime;
use crate::format::{FormatError, ObjectKind};
use crate::names;
use crate::plan::entry::BaseEntry;
use rekindle_etcd::{RecordKey, Revision, schema};

/// A base backup truncated to an earlier revision.
#[derive(Clone, Debug)]
pub struct TruncatedBase {
    /// The later base backup's entry, with its header fields adjusted to the earlier revision where
    /// they are known.
    pub entry: BaseEntry,
    /// The packs, log ranges and metadata buckets to restore. The HashKV is still that of the later
    /// base backup.
    pub base: Base,
    /// Whether the time of the revision was estimated rather than observed.
    pub is_estimated: bool,
}

/// The data found for the target revision in all parts (packs and log ranges) of a base backup.
#[derive(Default)]
struct TargetRevision {
    /// The index of the pack or log range that holds the target revision's last record, and the
    /// record itself.
    last: Option<(usize, LastRecord)>,
    /// The time of the target revision, if recorded.
    at: Option<RevisionTime>,
}

/// A record's index within its pack or log range, its key and its value.
type LastRecord = (u64, RecordKey, Vec<u8>);

/// The contents of one part (pack or log range) of a base backup, up to and including the target
/// revision.
#[derive(Default)]
struct PartPrefix {
    /// The number of records up to the target revision, including those that do not belong to the
    /// base backup.
    records: u64,
    /// The last record of the target revision, if this pack or log range holds it.
    last: Option<LastRecord>,
    /// The time of the target revision, if recorded.
    at: Option<RevisionTime>,
}

impl Archive {
    /// Truncates a base backup to the earlier revision `to`. Users, roles, passwords and alarms are
    /// taken from `before`, the newest base backup before that revision, if there is one.
    ///
    /// # Errors
    /// [`Error::LogMissing`] if the base backup lacks records of that revision. Also fails if an
    /// object cannot be read.
    pub fn truncate_base(
        &self,
        entry: &BaseEntry,
        base: Base,
        to: Revision,
        before: Option<&BaseEntry>,
    ) -> Result<TruncatedBase, Error> {
        let facts = &entry.header.facts;
        let missing =
            || Error::LogMissing { base: self.store().full_name(&entry.name), missing: to };
        if to >= facts.last || Some(to) < facts.compact {
            return Err(missing());
        }
        let (mut parts, mut found) = (Vec::new(), TargetRevision::default());
        for part in base.parts.iter().filter(|part| part.first.revision <= to) {
            let mut part = part.clone();
            if part.last.revision >= to {
                let up_to = self.read_part_prefix(entry, &part, to)?;
                let place = |number: u64| u32::try_from(number).unwrap_or(u32::MAX);
                part.dead.insert_range(place(up_to.records)..place(part.records));
                found.last = up_to.last.map(|last| (parts.len(), last)).or(found.last);
                found.at = up_to.at.or(found.at);
            }
            parts.push(part);
        }
        if found.at.is_none() {
            found.at = self.time_from_next_segment(entry, &base, to)?;
        }
        let (part, (number, key, value)) = found.last.ok_or_else(missing)?;
        // etcd reads its revision from the last record, so that record stays live even if it was
        // erased.
        if let (Some(part), Ok(number)) = (parts.get_mut(part), u32::try_from(number)) {
            part.dead.remove(number);
        }
        parts.retain(|part| part.live_records() > 0);
        let (mut frame, page_size) = Frame::parse(&base.frame)?;
        if let Some(before) = before {
            let theirs = Frame::parse(&read_base(self, before)?.frame)?.0;
            for bucket in [schema::AUTH, schema::AUTH_USERS, schema::AUTH_ROLES, schema::ALARM] {
                frame.replace(bucket, theirs.pairs(bucket).to_vec());
            }
            frame.add_missing(schema::LEASE, theirs)?;
        }
        frame.set_last_record(&key.to_bytes(), &value);
        let at = found.at.unwrap_or_else(|| estimate_time(before, facts, to));
        let base = Base { parts, frame: frame.to_file(page_size)?, ..base };
        let facts = ObjectFacts {
            first: facts.first.min(to),
            last: to,
            state_at: at.at,
            records: base.live_records().ok_or_else(missing)?,
            ..facts.clone()
        };
        let header = Header { facts, ..entry.header.clone() };
        Ok(TruncatedBase {
            entry: BaseEntry { header, ..entry.clone() },
            base,
            is_estimated: at.is_estimated,
        })
    }

    /// The time of revision `to`, if the segment that starts right after it records that time.
    fn time_from_next_segment(
        &self,
        entry: &BaseEntry,
        base: &Base,
        to: Revision,
    ) -> Result<Option<RevisionTime>, Error> {
        let is_after = |part: &&Part| {
            matches!(part.kind, PartKind::Log { .. }) && Some(part.first.revision) == to.later(1)
        };
        let Some(part) = base.parts.iter().find(is_after) else { return Ok(None) };
        let inventory = self.condensed_log([part.timeline])?;
        let missing =
            |missing| Error::LogMissing { base: self.store().full_name(&entry.name), missing };
        let pieces = inventory.cover(part).map_err(missing)?;
        let Some(first) = pieces.first() else { return Ok(None) };
        let opened = open_piece(self, &TailSlice::from(first))?;
        Ok(opened.first().and_then(|(_, opened)| opened.meta.times.time_of(to)))
    }

    fn read_part_prefix(
        &self,
        entry: &BaseEntry,
        part: &Part,
        to: Revision,
    ) -> Result<PartPrefix, Error> {
        let store = self.store();
        let mut up_to = PartPrefix::default();
        if let PartKind::Pack { id, .. } = part.kind {
            let name = names::pack(part.timeline, id);
            let full_name = store.full_name(&name);
            let bytes = store.read(&name, part.bytes)?;
            let opened = object::open_run(self, &full_name, ObjectKind::Pack, bytes)?;
            let damaged = |error| Error::corrupt(&full_name, error);
            return match object_matches_part(part, &opened) {
                true => up_to.add(&opened, (part.first.revision, to), to).map_err(damaged),
                false => Err(damaged(FormatError::BodyMismatch)),
            };
        }
        let inventory = self.condensed_log([part.timeline])?;
        let pieces = inventory
            .cover(part)
            .map_err(|missing| Error::LogMissing { base: store.full_name(&entry.name), missing })?;
        for piece in pieces.iter().filter(|piece| piece.from <= to) {
            for (piece, opened) in open_piece(self, &TailSlice::from(piece))? {
                let damaged = |error| Error::corrupt(&store.full_name(&piece.name), error);
                up_to = up_to.add(&opened, (piece.from, piece.to.min(to)), to).map_err(damaged)?;
                up_to.at = opened.meta.times.time_of(to).filter(|_| piece.to >= to).or(up_to.at);
            }
        }
        Ok(up_to)
    }
}

impl PartPrefix {
    /// Adds the records of a pack or segment from revision `first` to `last`. Objects must be added
    /// in order.
    fn add(
        mut self,
        opened: &OpenedRun,
        (first, last): (Revision, Revision),
        to: Revision,
    ) -> Result<Self, FormatError> {
        let mut records = opened.records_within(first, last);
        while let Some(key) = records.advance()? {
            if key.revision == to {
                self.last = Some((self.records, key, records.value().to_vec()));
            }
            self.records += 1;
        }
        Ok(self)
    }
}

/// Estimates the time of revision `to`, assuming a constant write rate between the two base
/// backups.
fn estimate_time(before: Option<&BaseEntry>, later: &ObjectFacts, to: Revision) -> RevisionTime {
    let (from, since) = before.map_or((later.last, later.state_at), |before| {
        (before.header.facts.last, before.header.facts.state_at)
    });
    let whole = i128::from(later.last.get()) - i128::from(from.get());
    let part = i128::from(to.get()) - i128::from(from.get());
    let time = i128::from(later.state_at.0) - i128::from(since.0);
    let after = i64::try_from(time.saturating_mul(part) / whole.max(1)).unwrap_or_default();
    let at = if whole > 0 { Moment(since.0.saturating_add(after)) } else { later.state_at };
    RevisionTime { revision: to, at, is_estimated: true }
}
