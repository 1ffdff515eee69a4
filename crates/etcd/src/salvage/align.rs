//! Finds the WAL entries that belong to a revision. An entry does not name its revision, so it is
//! identified by a put that no other entry has.

use super::input::SalvageError;
use super::ranges::{Position, Ranges};
use crate::kv::KeyValue;
use crate::replay::entries::Log;
use crate::replay::keyspace::Record;
use crate::replay::request::{Kind, Op, Request};
use crate::revision::RecordKey;
use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;

/// Number of revisions on each side of a gap in which a unique put is looked for.
const SEARCHED_REVISIONS: i64 = 64;
/// Number of surviving puts on each side of a compacted gap that are looked for. One alone may have
/// a corrupt value, or may precede the WAL and be repeated in it.
const NEAREST_PUTS: usize = 2;

/// One pass over all recovered records, ascending, each with whether its value is corrupt.
pub(super) type VisitRecords<'a> =
    &'a dyn Fn(&mut dyn FnMut(RecordKey, &KeyValue<'_>, bool)) -> Result<(), SalvageError>;

pub(super) fn digest(content: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    content.hash(&mut hasher);
    hasher.finish()
}

/// A known alignment: the entries from `index` on produced the revisions from `revision` on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Anchor {
    pub index: u64,
    pub revision: i64,
}

/// One record of a known revision. A put is preferred to a tombstone.
struct Witness {
    key: Vec<u8>,
    /// The digest of key and value; `None` for a tombstone.
    put: Option<u64>,
}

impl Witness {
    fn of(key: RecordKey, kv: &KeyValue<'_>) -> Self {
        let put = (!key.tombstone).then(|| digest((kv.key, Some(kv.value))));
        Self { key: kv.key.to_vec(), put }
    }

    fn can_come_from(&self, request: &Request<'_>) -> bool {
        let matches = |op: &Op<'_>| match (*op, self.put) {
            (Op::Put { key, value, .. }, Some(put)) => {
                key == self.key && (value.is_none() || digest((key, value)) == put)
            }
            (Op::Delete { key, .. }, None) => *key <= *self.key && op.span().1.is_after(&self.key),
            _ => false,
        };
        match request.kind {
            Kind::Unknown => true,
            Kind::Revoke(_) => self.put.is_none(),
            _ => request.ops.iter().any(matches),
        }
    }

    /// The digest of a put of this key that keeps the value.
    fn wildcard(&self) -> u64 {
        digest((self.key.as_slice(), None::<&[u8]>))
    }
}

/// The result of matching the known revisions with WAL entries, from an anchor up to a gap.
pub(super) enum Walk {
    /// The gap starts here. If ambiguous, it may also start at a later entry.
    Reached { start: Anchor, is_ambiguous: bool },
    /// The entries end before the known revisions do.
    Exhausted,
    /// The entries do not match the known revisions.
    Mismatch,
}

/// What is known about the revisions around the gaps.
#[derive(Default)]
pub(super) struct Evidence {
    witnesses: BTreeMap<i64, Witness>,
    /// The digests of the records directly before and after each gap.
    edges: BTreeMap<Position, Option<u64>>,
    /// For the digest of a put: the first and the last entry that has it.
    producers: BTreeMap<u64, Option<(u64, u64)>>,
    /// The index of the first entry that can produce a revision.
    first_writer: Option<u64>,
}

impl Evidence {
    /// Reads the records around `gaps` and in `extra`, and finds their puts in the log.
    pub(super) fn collect(
        gaps: &[Range<Position>],
        extra: Range<Position>,
        log: &Log<'_>,
        records: VisitRecords<'_>,
    ) -> Result<Self, SalvageError> {
        let mut this = Self::default();
        let mut wanted = vec![extra];
        for Range { start, end } in gaps {
            let first = start.revision.saturating_sub(SEARCHED_REVISIONS + 1);
            wanted.push(Position::first_of(first)..*start);
            wanted.push(*end..Position::after(end.revision.saturating_add(SEARCHED_REVISIONS)));
            this.edges.extend([(Position { sub: start.sub - 1, ..*start }, None), (*end, None)]);
        }
        let wanted: Ranges = wanted.into_iter().collect();
        records(&mut |key, kv, _| {
            let position = Position::from(key);
            if !wanted.overlaps(&(position..position.next())) {
                return;
            }
            if let Some(edge) = this.edges.get_mut(&position) {
                *edge = Some(digest(kv.to_bytes()));
            }
            if this.witnesses.get(&position.revision).is_none_or(|known| known.put.is_none()) {
                this.add(position.revision, Witness::of(key, kv));
            }
        })?;
        this.find_producers(log)?;
        Ok(this)
    }

    /// Reads the puts that are nearest to `gaps`, however far away, and finds them in the log.
    pub(super) fn collect_nearest(
        gaps: &[Range<Position>],
        log: &Log<'_>,
        records: VisitRecords<'_>,
    ) -> Result<Self, SalvageError> {
        let (mut this, mut gaps) = (Self::default(), gaps.iter().peekable());
        let (mut before, mut wanted_after) = (VecDeque::new(), 0);
        records(&mut |key, kv, _| {
            if key.tombstone || kv.key.is_empty() {
                return;
            }
            while gaps.next_if(|gap| gap.end <= Position::from(key)).is_some() {
                before.drain(..).for_each(|(revision, witness)| this.add(revision, witness));
                wanted_after = NEAREST_PUTS;
            }
            if wanted_after > 0 {
                wanted_after -= 1;
                this.add(key.revision.get(), Witness::of(key, kv));
            } else if gaps.peek().is_some() {
                before.truncate(NEAREST_PUTS - 1);
                before.push_front((key.revision.get(), Witness::of(key, kv)));
            }
        })?;
        before.into_iter().for_each(|(revision, witness)| this.add(revision, witness));
        this.find_producers(log)?;
        Ok(this)
    }

    fn add(&mut self, revision: i64, witness: Witness) {
        let digests = witness.put.into_iter().chain([witness.wildcard()]);
        self.producers.extend(digests.map(|digest| (digest, None)));
        self.witnesses.insert(revision, witness);
    }

    fn find_producers(&mut self, log: &Log<'_>) -> Result<(), SalvageError> {
        log.visit(|entry| {
            let request = Request::of(entry);
            if request.records_max > 0 {
                self.first_writer.get_or_insert(request.index);
            }
            for (key, value, _) in request.puts() {
                if let Some(found) = self.producers.get_mut(&digest((key, value))) {
                    *found = Some((found.map_or(request.index, |(first, _)| first), request.index));
                }
            }
        })?;
        Ok(())
    }

    /// The range of indexes that encloses the entries of a compacted gap, found from the nearest
    /// puts. It ends at `limit` if the WAL has no later put. Returns `None` if the gap precedes the
    /// WAL, which is impossible if the WAL starts at the cluster's first entry (`has_origin`).
    pub(super) fn enclose(
        &self,
        gap: &Range<Position>,
        limit: u64,
        has_origin: bool,
    ) -> Option<Range<u64>> {
        let find = |(revision, _): (&i64, &Witness)| self.producers(*revision);
        let before = self.witnesses.range(..=gap.start.revision).rev();
        let before: Vec<_> = before.take(NEAREST_PUTS).map(find).collect();
        let after = self.witnesses.range(gap.end.revision..);
        let after: Vec<_> = after.take(NEAREST_PUTS).map(find).collect();
        let start = before.iter().map(|found| found.map_or(0, |(first, _)| first)).min();
        let start = start.unwrap_or(0);
        if let Some((_, last)) = after.iter().flatten().next() {
            return Some(start..last.saturating_add(1));
        }
        let may_be_in_wal = has_origin || after.is_empty() || before.iter().any(Option::is_some);
        may_be_in_wal.then_some(start..limit)
    }

    /// Whether the replayed records `made` contain the known record at `position`, next to a gap.
    pub(super) fn has_edge(&self, made: &[Record], position: Position) -> bool {
        let record = made.iter().find(|(key, _)| Position::from(*key) == position);
        record.is_some_and(|(_, value)| self.edges.get(&position) == Some(&Some(digest(value))))
    }

    pub(super) fn knows(&self, revision: i64) -> bool {
        self.witnesses.contains_key(&revision)
    }

    pub(super) fn can_come_from(&self, revision: i64, request: &Request<'_>) -> bool {
        self.witnesses.get(&revision).is_some_and(|witness| witness.can_come_from(request))
    }

    /// The first and the last entry that could have written the put of `revision`.
    fn producers(&self, revision: i64) -> Option<(u64, u64)> {
        let witness = self.witnesses.get(&revision)?;
        let digests = [witness.put?, witness.wildcard()];
        let found = digests.into_iter().filter_map(|put| *self.producers.get(&put)?);
        found.reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)))
    }

    /// The entry that produced `revision`, if there is only one candidate.
    fn producer(&self, revision: i64) -> Option<Anchor> {
        let (index, _) = self.producers(revision).filter(|(first, last)| first == last)?;
        // The real entry may be outside the WAL, and this entry may only repeat its put. In that
        // case, the put of the previous revision is unlikely to precede this entry.
        let before = revision.saturating_sub(1);
        let is_plausible = self.witnesses.get(&before).is_none_or(|known| known.put.is_none())
            || self.first_writer == Some(index)
            || self.producers(before).is_some_and(|(first, _)| first < index);
        is_plausible.then_some(Anchor { index, revision })
    }

    /// The nearest anchor from which all revisions up to `start` are known. `given` are anchors
    /// that need no search.
    pub(super) fn anchor_before(&self, start: Position, given: &[Anchor]) -> Option<Anchor> {
        let mut revision = start.revision_before();
        loop {
            let next = revision.saturating_add(1);
            let found = given.iter().copied().find(|anchor| anchor.revision == next);
            let found = found.or_else(|| self.producer(revision));
            if found.is_some() || !self.knows(revision) {
                return found;
            }
            revision -= 1;
        }
    }

    /// An index that is above all entries with records before `end`.
    pub(super) fn index_after(&self, end: Position) -> Option<u64> {
        let mut revisions = end.revision..end.revision.saturating_add(SEARCHED_REVISIONS);
        let anchor = revisions.find_map(|revision| self.producer(revision))?;
        Some(anchor.index.saturating_add(u64::from(anchor.revision == end.revision_before())))
    }

    /// Matches each known revision from `anchor` to `start` with the first entry that could have
    /// produced it. `must_run` identifies the requests that cannot have failed.
    pub(super) fn walk(
        &self,
        log: &Log<'_>,
        anchor: Anchor,
        (start, until): (Position, u64),
        must_run: impl Fn(&Request<'_>) -> bool,
    ) -> Walk {
        let mut requests = log.requests(log.usable(anchor.index..until));
        let (mut next, mut is_exact) = (anchor, true);
        let last = start.revision_before();
        for revision in anchor.revision..=last {
            let Some(witness) = self.witnesses.get(&revision) else { return Walk::Mismatch };
            let mut at_end = Walk::Exhausted;
            let request = loop {
                let Some(request) = requests.next() else { return at_end };
                if witness.can_come_from(&request) {
                    break request;
                } else if must_run(&request) && request.puts().next().is_some() {
                    return Walk::Mismatch;
                } else if request.puts().any(|(key, ..)| key == witness.key) {
                    // The known value may be corrupt.
                    at_end = Walk::Mismatch;
                }
            };
            is_exact &= must_run(&request) || self.producer(revision).is_some();
            next = if revision == start.revision && request.records_max > start.sub {
                Anchor { index: request.index, revision }
            } else {
                Anchor {
                    index: request.index.saturating_add(1),
                    revision: revision.saturating_add(1),
                }
            };
        }
        let is_ambiguous = !is_exact && requests.any(|request| self.can_come_from(last, &request));
        Walk::Reached { start: next, is_ambiguous }
    }
}
