//! Compares the recovered values with the puts in the WAL, which have a checksum.
//!
//! An entry makes at most one revision, so the *offset* between the index of an entry and its
//! revision never decreases. A put that is unique in both the WAL and the records gives one offset.
//! The offsets before and after any other record confine its entry to a few indexes.

use super::align::digest;
use super::input::SalvageError;
use super::merge::{Merged, ValueState};
use super::ranges::Position;
use super::report::Origin;
use crate::kv::KeyValue;
use crate::replay::Wal;
use crate::replay::entries::Log;
use crate::replay::request::{Kind, Request};
use crate::revision::RecordKey;
use std::collections::{BTreeMap, HashMap};
use std::ops::RangeInclusive;

/// One pass over all recovered records, ascending.
pub(super) type VisitMerged<'a> =
    &'a dyn Fn(&mut dyn FnMut(&Merged<'_>, RecordKey, &KeyValue<'_>)) -> Result<(), SalvageError>;

/// What the WAL shows about the value of a record.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Finding {
    /// The value was in doubt, and is right.
    Confirmed,
    /// The value is wrong. This is the record with the right one.
    Corrected(Vec<u8>),
    /// The value differs from the WAL's, but the entry that wrote it is not certain.
    Contradicted,
}

/// The findings, by record. Most records have none.
pub(super) type Findings = BTreeMap<Position, Finding>;

impl Finding {
    /// `record` in the light of this finding.
    pub(super) fn amend<'m>(&'m self, mut record: Merged<'m>) -> Merged<'m> {
        record.value = match self {
            Self::Confirmed => ValueState::Plausible,
            Self::Corrected(message) => {
                record.pair.value = message;
                ValueState::Replaced
            }
            Self::Contradicted => ValueState::Corrupt,
        };
        record
    }
}

/// The digest of a key and the length of its value, which wrong bytes in the value do not change.
/// `None` stands for a put that keeps the value.
fn outline(key: &[u8], value: Option<&[u8]>) -> u64 {
    digest((key, value.map(<[u8]>::len)))
}

fn content(key: &[u8], value: &[u8]) -> u64 {
    digest((key, value))
}

/// Pairs of a digest and the index of an entry, each with more about that put.
type ByDigest<T> = BTreeMap<(u64, u64), T>;

fn within<'a, T>(
    puts: &'a ByDigest<T>,
    digest: u64,
    indexes: &RangeInclusive<u64>,
) -> impl Iterator<Item = (u64, &'a T)> + use<'a, T> {
    let range = (digest, *indexes.start())..=(digest, *indexes.end());
    (!indexes.is_empty())
        .then(|| puts.range(range))
        .into_iter()
        .flatten()
        .map(|(at, put)| (at.1, put))
}

const ANY_INDEX: RangeInclusive<u64> = 0..=u64::MAX;

/// The puts of all entries.
#[derive(Default)]
struct Puts {
    /// By [`content`], with whether the put has a condition.
    contents: ByDigest<bool>,
    /// By [`outline`], with the [`content`]; `None` if the entry has several, or keeps the value.
    outlines: ByDigest<Option<u64>>,
}

impl Puts {
    fn add(&mut self, request: &Request<'_>) {
        for (key, value, _) in request.puts() {
            let content = value.map(|value| content(key, value));
            let known = self.outlines.entry((outline(key, value), request.index));
            known.or_insert(content).take_if(|known| Some(*known) != content);
            let is_conditional = request.kind != Kind::Simple;
            self.contents.extend(content.map(|content| ((content, request.index), is_conditional)));
        }
    }
}

/// A record whose outline is in the WAL.
struct Stored {
    position: Position,
    outline: u64,
    content: u64,
    /// The outline of a put of its key that keeps the value.
    kept: u64,
    is_first_version: bool,
    is_from_fill: bool,
    value: ValueState,
}

/// A revision, and the offset of its entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Anchor {
    revision: i64,
    offset: i128,
    /// Whether the entry may be a refused repetition of an older one. Clients repeat transactions
    /// that create a key unless it exists.
    is_weak: bool,
}

impl Anchor {
    /// The index that `revision` has at this offset.
    fn index_of(self, revision: i64) -> u64 {
        u64::try_from((self.offset + i128::from(revision)).max(0)).unwrap_or(u64::MAX)
    }
}

/// The anchors of the unique puts. Of those that contradict each other, the majority is kept.
fn anchors(puts: &Puts, stored: &[Stored]) -> Vec<Anchor> {
    let mut copies = HashMap::<u64, u64>::new();
    for record in stored {
        *copies.entry(record.content).or_default() += 1;
    }
    let anchor = |record: &Stored| {
        let mut entries = within(&puts.contents, record.content, &ANY_INDEX);
        let (index, is_conditional) = entries.next()?;
        let revision = record.position.revision;
        let is_unique = entries.next().is_none()
            && copies.get(&record.content) == Some(&1)
            && within(&puts.outlines, record.kept, &ANY_INDEX).next().is_none();
        is_unique.then(|| Anchor {
            revision,
            offset: i128::from(index) - i128::from(revision),
            is_weak: *is_conditional && record.is_first_version,
        })
    };
    longest_chain(&stored.iter().filter_map(anchor).collect::<Vec<_>>())
}

/// The longest subsequence whose offsets never decrease.
fn longest_chain(anchors: &[Anchor]) -> Vec<Anchor> {
    // For each length, the lowest last offset of a chain, and the place of that anchor.
    let mut ends: Vec<(i128, usize)> = Vec::new();
    let mut previous = Vec::new();
    for (place, anchor) in anchors.iter().enumerate() {
        let length = ends.partition_point(|(offset, _)| *offset <= anchor.offset);
        previous.push(ends.get(length.wrapping_sub(1)).map(|(_, place)| *place));
        match ends.get_mut(length) {
            Some(end) => *end = (anchor.offset, place),
            None => ends.push((anchor.offset, place)),
        }
    }
    let last = ends.last().map(|(_, place)| *place);
    let places = std::iter::successors(last, |place| *previous.get(*place)?);
    let mut chain: Vec<_> = places.filter_map(|place| anchors.get(place).copied()).collect();
    chain.reverse();
    chain
}

/// Compares the values. `consistent_index` is that of the source, or 0 if it is unknown.
pub(super) fn compare(
    wal: &Wal<'_>,
    consistent_index: u64,
    records: VisitMerged<'_>,
) -> Result<Findings, SalvageError> {
    let log = Log::open(*wal, None)?;
    let mut puts = Puts::default();
    log.visit(|entry| puts.add(&Request::of(entry)))?;
    let stored = read_stored(&puts, records)?;
    let origin = Anchor { revision: 0, offset: -1, is_weak: false };
    let origin = wal.has_origin().then_some(origin);
    let anchors: Vec<_> = origin.into_iter().chain(anchors(&puts, &stored)).collect();
    let first_strong = anchors.iter().find(|anchor| !anchor.is_weak).map(|anchor| anchor.revision);
    let has_end = !wal.is_corrupt && consistent_index < log.end;

    let (mut findings, mut right_contents) = (Findings::new(), BTreeMap::new());
    let mut equal = 0;
    for record in &stored {
        let revision = record.position.revision;
        let before = anchors.partition_point(|anchor| anchor.revision <= revision).checked_sub(1);
        let after = anchors.partition_point(|anchor| anchor.revision < revision);
        let first = before.and_then(|at| anchors.get(at)).map(|anchor| anchor.index_of(revision));
        let last = anchors.get(after).map(|anchor| anchor.index_of(revision));
        let last = last.or((has_end && !record.is_from_fill).then(|| log.end - 1));
        let Some((first, last)) =
            first.zip(last).filter(|(first, last)| log.run_end(*first) > *last)
        else {
            continue;
        };
        let indexes = first..=last;
        if within(&puts.contents, record.content, &indexes).next().is_some() {
            equal += 1;
            if matches!(record.value, ValueState::Unchecked | ValueState::Corrupt) {
                findings.insert(record.position, Finding::Confirmed);
            }
            continue;
        }
        let is_verified = matches!(record.value, ValueState::Verified | ValueState::Replaced);
        let may_be_kept = within(&puts.outlines, record.kept, &indexes).next().is_some();
        let mut candidates = within(&puts.outlines, record.outline, &indexes);
        let Some((_, right)) = candidates.next().filter(|_| !is_verified && !may_be_kept) else {
            continue;
        };
        findings.insert(record.position, Finding::Contradicted);
        let is_certain = first_strong.is_some_and(|strong| strong <= revision)
            && candidates.all(|(_, other)| other == right);
        right_contents.extend(right.filter(|_| is_certain).map(|right| (record.position, right)));
    }
    // If most values differ, the WAL may be that of another history.
    if (1..=equal).contains(&right_contents.len()) {
        correct(&mut findings, &right_contents, &log, records)?;
    }
    Ok(findings)
}

fn read_stored(puts: &Puts, records: VisitMerged<'_>) -> Result<Vec<Stored>, SalvageError> {
    let mut stored = Vec::new();
    records(&mut |record, key, kv| {
        let own = outline(kv.key, Some(kv.value));
        if !key.tombstone && within(&puts.outlines, own, &ANY_INDEX).next().is_some() {
            stored.push(Stored {
                position: record.position,
                outline: own,
                content: content(kv.key, kv.value),
                kept: outline(kv.key, None),
                is_first_version: kv.version == 1,
                is_from_fill: matches!(record.origin, Origin::Fill(_)),
                value: record.value,
            });
        }
    })?;
    Ok(stored)
}

/// Gives each record in `right_contents` the value that has that [`content`].
fn correct(
    findings: &mut Findings,
    right_contents: &BTreeMap<Position, u64>,
    log: &Log<'_>,
    records: VisitMerged<'_>,
) -> Result<(), SalvageError> {
    let mut values: HashMap<u64, Option<Vec<u8>>> =
        right_contents.values().map(|content| (*content, None)).collect();
    log.visit(|entry| {
        for (key, value, _) in Request::of(entry).puts() {
            if let Some(wanted) = value.and_then(|value| values.get_mut(&content(key, value))) {
                *wanted = value.map(<[u8]>::to_vec);
            }
        }
    })?;
    records(&mut |record, _, kv| {
        let right = right_contents.get(&record.position);
        if let Some(value) = right.and_then(|content| values.get(content)?.as_deref()) {
            let message = KeyValue { value, ..*kv }.to_bytes();
            findings.insert(record.position, Finding::Corrected(message));
        }
    })
}
