//! Merges runs by position, and compares the copies of each record.

use super::input::{Checksum, SalvageError};
use super::ranges::Position;
use super::report::Origin;
use super::run::{Content, Run};
use super::survey::Survey;
use crate::kv::KeyValue;
use crate::records::Records;
use crate::revision::{RecordKey, Revision};
use rekindle_bolt::salvage::{BLANK_BYTES, Page};
use rekindle_bolt::{PageId, Pair};
use std::collections::VecDeque;
use std::ops::Range;

/// Maximum number of consecutive values that may differ through corruption: those of one leaf.
const CORRUPT_VALUES_MAX: u32 = 4;

/// A surveyed file, and the result of verifying it.
pub(super) struct File<'a> {
    pub survey: Survey<'a>,
    pub checksum: Checksum,
}

/// The files that runs refer to.
pub(super) struct Files<'a> {
    pub source: File<'a>,
    pub fills: Vec<File<'a>>,
}

impl<'a> Files<'a> {
    fn of(&self, origin: Origin) -> &File<'a> {
        fill_index(origin).and_then(|index| self.fills.get(index)).unwrap_or(&self.source)
    }
}

fn fill_index(origin: Origin) -> Option<usize> {
    match origin {
        Origin::Fill(index) => Some(index),
        _ => None,
    }
}

/// The best copy of a record, and what the runs say about it.
#[derive(Clone, Copy)]
pub(super) struct Merged<'m> {
    pub pair: Pair<'m>,
    pub position: Position,
    /// The lowest origin that has the record.
    pub origin: Origin,
    /// The lowest origin that spans the record's position and lacks it.
    pub absent_from: Option<Origin>,
    /// The greatest [`Run::live_at`] of the runs that have it, and at least its own revision.
    pub live_at: i64,
    /// The page that holds it in [`Origin::Tree`].
    pub tree_page: Option<PageId>,
    pub value: ValueState,
}

/// What is known about the bytes of a value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ValueState {
    /// The value comes from a fill source or a WAL with a valid checksum.
    Verified,
    /// Like [`Self::Verified`], but the source has a different copy.
    Replaced,
    /// There is no evidence of corruption.
    Plausible,
    /// The value has only one copy, which is stored in overflow pages.
    Unchecked,
    /// The value has a zeroed page, or its copies differ.
    Corrupt,
}

/// Reads one run, a leaf at a time.
struct Cursor<'m> {
    run: &'m Run<'m>,
    is_verified: bool,
    /// Index of the next leaf or pair of the run's content.
    next: usize,
    archive: Option<Box<dyn Records + 'm>>,
    /// The keys and values of the current leaf.
    data: Vec<u8>,
    records: VecDeque<(Position, Range<usize>, Range<usize>)>,
    page: Option<PageId>,
    has_overflow: bool,
    has_blank_overflow: bool,
}

impl<'m> Cursor<'m> {
    fn new(run: &'m Run<'m>, files: &Files<'_>) -> Self {
        let is_verified = match run.origin {
            Origin::Fill(_) => files.of(run.origin).checksum == Checksum::Valid,
            origin => origin == Origin::Wal,
        };
        Self {
            run,
            is_verified,
            next: 0,
            archive: None,
            data: Vec::new(),
            records: VecDeque::new(),
            page: None,
            has_overflow: false,
            has_blank_overflow: false,
        }
    }

    fn position(&self) -> Option<Position> {
        self.records.front().map(|(position, ..)| *position)
    }

    fn pair(&self) -> Pair<'_> {
        let bytes = |range: &Range<usize>| self.data.get(range.clone()).unwrap_or_default();
        let record = self.records.front().map(|(_, key, value)| (bytes(key), bytes(value)));
        let (key, value) = record.unwrap_or_default();
        Pair { key, value, is_bucket: false }
    }

    /// Whether a part of the current value seems to have been zeroed.
    fn is_blank(&self) -> bool {
        self.has_blank_overflow && {
            let is_zero = |bytes: &[u8]| bytes.iter().all(|byte| *byte == 0);
            let value = KeyValue::parse(self.pair().value).unwrap_or_default().value;
            value.windows(BLANK_BYTES).any(is_zero) && !is_zero(value)
        }
    }

    fn push(&mut self, pair: Pair<'_>) -> Result<(), SalvageError> {
        let key = RecordKey::parse(pair.key).map_err(|_| SalvageError::Changed)?;
        let (start, middle) = (self.data.len(), self.data.len() + pair.key.len());
        self.data.extend_from_slice(pair.key);
        self.data.extend_from_slice(pair.value);
        self.records.push_back((key.into(), start..middle, middle..self.data.len()));
        Ok(())
    }

    /// Loads the next records of the run, if there are any.
    fn load(&mut self, files: &Files<'_>, buffer: &mut Vec<u8>) -> Result<(), SalvageError> {
        self.data.clear();
        let at = self.next;
        self.next += 1;
        match &self.run.content {
            Content::Pairs(pairs) => pairs
                .get(at)
                .map_or(Ok(()), |(key, value)| self.push(Pair { key, value, is_bucket: false })),
            Content::Archive(archive) => {
                let index = fill_index(self.run.origin).unwrap_or_default();
                let failed = |cause| SalvageError::Fill { index, cause };
                let records = self.archive.take().map_or_else(|| archive.open_records(), Ok);
                let mut records = records.map_err(failed)?;
                let pair = records.next_record().map_err(failed)?;
                pair.map_or(Ok(()), |pair| self.push(pair))?;
                self.archive = Some(records);
                Ok(())
            }
            Content::Leaves(leaves) => {
                let File { survey, checksum } = files.of(self.run.origin);
                let Some(entry) = leaves.get(at).and_then(|at| survey.index.leaves.get(*at)) else {
                    return Ok(());
                };
                let Some(Page::Leaf { leaf, has_overflow, has_blank_overflow }) =
                    survey.pages.read(entry.page, buffer)?
                else {
                    return Err(SalvageError::Changed);
                };
                (self.page, self.has_overflow) = (Some(entry.page), has_overflow);
                self.has_blank_overflow = has_blank_overflow && *checksum != Checksum::Valid;
                entry.pairs.clone().try_for_each(|index| {
                    self.push(leaf.get(index.into()).ok_or(SalvageError::Changed)?)
                })
            }
        }
    }
}

/// How a fill source compares with the source so far.
#[derive(Clone, Copy, Default)]
struct Agreement {
    equal: u64,
    /// Number of values that have differed since the last equal record.
    differing: u32,
    /// The revision of the first of them.
    differs_from: i64,
}

impl Agreement {
    fn different_history(self, index: usize) -> SalvageError {
        let revision = Revision::new(self.differs_from).unwrap_or_default();
        SalvageError::DifferentHistory { index, revision }
    }
}

/// One pass over all runs.
pub(super) struct Merge<'m> {
    files: &'m Files<'m>,
    /// The runs that have not started, ordered by their start.
    waiting: &'m [Run<'m>],
    /// The runs whose span has started, ordered by origin.
    cursors: Vec<Cursor<'m>>,
    current: Option<Position>,
    agreements: Vec<Agreement>,
    buffer: Vec<u8>,
}

impl<'m> Merge<'m> {
    /// `runs` must be ordered by their start.
    pub(super) fn new(files: &'m Files<'m>, runs: &'m [Run<'m>]) -> Self {
        let agreements = vec![Agreement::default(); files.fills.len()];
        let (cursors, buffer) = (Vec::new(), Vec::new());
        Self { files, waiting: runs, cursors, current: None, agreements, buffer }
    }

    /// Moves to the next record, and returns whether there is one.
    pub(super) fn advance(&mut self) -> Result<bool, SalvageError> {
        for cursor in &mut self.cursors {
            if self.current.is_some() && cursor.position() == self.current {
                cursor.records.pop_front();
                if cursor.records.is_empty() {
                    cursor.load(self.files, &mut self.buffer)?;
                }
            }
        }
        self.current = self.cursors.iter().filter_map(Cursor::position).min();
        while let Some((run, rest)) = self.waiting.split_first()
            && self.current.is_none_or(|current| run.span.start <= current)
        {
            let mut cursor = Cursor::new(run, self.files);
            cursor.load(self.files, &mut self.buffer)?;
            self.current = self.current.into_iter().chain(cursor.position()).min();
            let at = self.cursors.partition_point(|other| other.run.origin <= run.origin);
            self.cursors.insert(at, cursor);
            self.waiting = rest;
        }
        let Some(current) = self.current else { return Ok(false) };
        self.cursors.retain(|cursor| cursor.position().is_some() || current < cursor.run.span.end);
        if !self.agreements.is_empty() {
            self.compare_fills(current)?;
        }
        Ok(true)
    }

    fn copies(&self) -> impl Iterator<Item = &Cursor<'m>> + Clone {
        self.cursors.iter().filter(|cursor| cursor.position() == self.current)
    }

    /// The current record.
    pub(super) fn record(&self) -> Option<Merged<'_>> {
        let (position, first) = (self.current?, self.copies().next()?);
        // The source is the file that is known to be corrupt.
        let is_own = |copy: &Cursor<'_>| fill_index(copy.run.origin).is_none();
        let best = self.copies().min_by_key(|it| (!it.is_verified, it.is_blank(), is_own(it)))?;
        let others = self.copies().filter(|copy| !std::ptr::eq(*copy, best));
        let differs = |copy: &Cursor<'_>| copy.pair() != best.pair();
        let is_same_page =
            |copy: &Cursor<'_>| is_own(copy) && is_own(best) && copy.page == best.page;
        let value = if best.is_verified {
            if differs(first) { ValueState::Replaced } else { ValueState::Verified }
        } else if best.is_blank() || others.clone().any(|copy| !copy.is_blank() && differs(copy)) {
            ValueState::Corrupt
        } else if best.has_overflow && others.clone().all(is_same_page) {
            ValueState::Unchecked
        } else {
            ValueState::Plausible
        };
        let lacks = |cursor: &&Cursor<'_>| {
            cursor.position() != self.current && cursor.run.span.contains(&position)
        };
        Some(Merged {
            pair: best.pair(),
            position,
            origin: first.run.origin,
            absent_from: self.cursors.iter().find(lacks).map(|cursor| cursor.run.origin),
            live_at: self.copies().map(|copy| copy.run.live_at).fold(position.revision, i64::max),
            tree_page: first.page.filter(|_| first.run.origin == Origin::Tree),
            value,
        })
    }

    /// Compares the fill sources' copies with the source's, or else with each other. A value may
    /// differ because its overflow pages are corrupt, but not many in a row.
    fn compare_fills(&mut self, position: Position) -> Result<(), SalvageError> {
        let copies = self.cursors.iter().filter(|cursor| cursor.position() == Some(position));
        let own = copies.clone().find(|copy| fill_index(copy.run.origin).is_none());
        let Some(reference) = own.or(copies.clone().next()) else { return Ok(()) };
        for copy in copies.filter(|copy| !std::ptr::eq(*copy, reference)) {
            let Some(index) = fill_index(copy.run.origin) else { continue };
            let Some(agreement) = self.agreements.get_mut(index) else { continue };
            if copy.pair() == reference.pair() {
                agreement.equal += u64::from(own.is_some());
                agreement.differing = 0;
            } else if !copy.is_blank() && !reference.is_blank() {
                if agreement.differing == 0 {
                    agreement.differs_from = position.revision;
                }
                agreement.differing += 1;
                if agreement.differing > CORRUPT_VALUES_MAX || !may_be_corrupt_copy(copy, reference)
                {
                    return Err(agreement.different_history(index));
                }
            }
        }
        Ok(())
    }

    /// After the last record, fails if a fill source has nothing in common with the source, or
    /// ends with several values that differ, as a fork does.
    pub(super) fn require_common_history(&self) -> Result<(), SalvageError> {
        self.agreements.iter().enumerate().try_for_each(|(index, agreement)| match agreement {
            Agreement { differing: 2.., .. } => Err(agreement.different_history(index)),
            Agreement { equal: 0, .. } => Err(SalvageError::NoCommonHistory { index }),
            _ => Ok(()),
        })
    }
}

/// Whether two copies differ only in value bytes that no header or checksum protects.
fn may_be_corrupt_copy(one: &Cursor<'_>, other: &Cursor<'_>) -> bool {
    fn outline<'c>(copy: &'c Cursor<'_>) -> (&'c [u8], usize, Option<KeyValue<'c>>) {
        let Pair { key, value, .. } = copy.pair();
        (key, value.len(), KeyValue::parse(value).ok().map(|kv| KeyValue { value: &[], ..kv }))
    }
    let is_exposed = |copy: &Cursor<'_>| copy.has_overflow && !copy.is_verified;
    (is_exposed(one) || is_exposed(other)) && outline(one) == outline(other)
}
