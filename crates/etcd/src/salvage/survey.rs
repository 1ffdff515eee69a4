//! An index of the `key` bucket's pages, from one scan of the file.

use super::input::SalvageError;
use super::ranges::Position;
use super::roots::{self, Candidates, Roots};
use crate::revision::RecordKey;
use crate::status::read_record;
use rekindle_bolt::salvage::{Page, Pages};
use rekindle_bolt::{Branch, Leaf, PageId, Pair, ReadAt};
use std::collections::BTreeMap;
use std::ops::Range;

/// Valid records that follow each other in one leaf. Normally these are all its records.
#[derive(Clone, Debug)]
pub(super) struct LeafEntry {
    pub page: PageId,
    /// The indexes of the records in the leaf.
    pub pairs: Range<u16>,
    pub is_whole: bool,
    /// The total size of the keys and values, in bytes.
    pub bytes: u32,
    pub first: Position,
    pub last: Position,
    /// The position from which no revision is skipped.
    pub contiguous_from: Position,
    /// The revision of the first tombstone, or `i64::MAX`.
    pub first_tombstone: i64,
}

impl LeafEntry {
    fn new(page: PageId, index: u16, first: Position) -> Self {
        Self {
            page,
            pairs: index..index,
            is_whole: false,
            bytes: 0,
            first,
            last: first,
            contiguous_from: first,
            first_tombstone: i64::MAX,
        }
    }

    fn push(&mut self, key: RecordKey, pair: Pair<'_>) {
        let position = Position::from(key);
        if !self.pairs.is_empty() && !position.follows(self.last) {
            self.contiguous_from = position;
        }
        if key.tombstone {
            self.first_tombstone = self.first_tombstone.min(position.revision);
        }
        let bytes = u32::try_from(pair.key.len() + pair.value.len()).unwrap_or(u32::MAX);
        self.bytes = self.bytes.saturating_add(bytes);
        (self.pairs.end, self.last) = (self.pairs.end.saturating_add(1), position);
    }

    /// The revision up to which a compaction must have run to leave this leaf.
    pub(super) fn compacted_until(&self) -> i64 {
        match self.contiguous_from == self.first {
            true => 0,
            false => self.contiguous_from.revision_before(),
        }
    }
}

/// What a scan found in a file. All lists are ordered by page.
pub(super) struct Survey<'a> {
    pub pages: Pages<&'a dyn ReadAt>,
    pub roots: Roots,
    pub index: Index,
}

/// The valid pages of a file.
#[derive(Default)]
pub(super) struct Index {
    pub leaves: Vec<LeafEntry>,
    /// The branches of the `key` bucket, with their first and last separators.
    pub branches: Vec<(PageId, Position, Position)>,
    /// The last record of any leaf.
    pub last: Position,
    /// The pages of other buckets.
    pub others: Vec<PageId>,
    /// Whether any transaction has several changes.
    pub has_transactions: bool,
    /// For each revision that is split between leaves, the last sub-revision that starts a leaf.
    pub split_revisions: BTreeMap<i64, i64>,
}

impl<'a> Survey<'a> {
    pub(super) fn of(file: &'a dyn ReadAt) -> Result<Self, SalvageError> {
        let pages = Pages::open(file)?;
        let (mut index, mut candidates) = (Index::default(), Candidates::default());
        pages.scan(|id, page| {
            let has_records = match &page {
                Page::Branch(branch) => index.add_branch(id, branch),
                Page::Leaf { leaf, has_overflow, .. } => index.add_leaf(leaf, *has_overflow),
            };
            if !has_records {
                index.others.push(id);
                candidates.add(id, &page);
            }
        })?;
        index.leaves.shrink_to_fit();
        let roots = roots::find(&pages, candidates)?;
        Ok(Self { pages, roots, index })
    }
}

impl Index {
    /// Returns whether the branch belongs to the `key` bucket.
    fn add_branch(&mut self, id: PageId, branch: &Branch) -> bool {
        let Some(children) = children_of(branch) else { return false };
        let edges = children.first().zip(children.last());
        self.branches.extend(edges.map(|((first, _), (last, _))| (id, *first, *last)));
        children.into_iter().for_each(|(separator, _)| self.note_leaf_start(separator));
        true
    }

    /// Returns whether the leaf has records.
    fn add_leaf(&mut self, leaf: &Leaf<'_>, has_overflow: bool) -> bool {
        let entries = entries_of(leaf, has_overflow);
        let before = self.leaves.len();
        for entry in entries {
            self.note_leaf_start(entry.first);
            self.last = self.last.max(entry.last);
            self.leaves.push(entry);
        }
        let has_records = self.leaves.len() > before;
        if has_records && !self.has_transactions {
            let is_later_change =
                |pair: Pair<'_>| RecordKey::parse(pair.key).is_ok_and(|key| key.sub > 0);
            self.has_transactions = leaf.pairs().any(is_later_change);
        }
        has_records
    }

    fn note_leaf_start(&mut self, start: Position) {
        if start.sub > 0 {
            self.has_transactions = true;
            let last = self.split_revisions.entry(start.revision).or_default();
            *last = start.sub.max(*last);
        }
    }

    /// The index of the page's entry in [`Self::leaves`], if all its records are valid.
    pub(super) fn whole_leaf(&self, page: PageId) -> Option<(usize, &LeafEntry)> {
        let at = self.leaves.binary_search_by_key(&page, |leaf| leaf.page).ok()?;
        self.leaves.get(at).filter(|leaf| leaf.is_whole).map(|leaf| (at, leaf))
    }

    /// The first and the last separator of a branch of the `key` bucket.
    pub(super) fn branch(&self, page: PageId) -> Option<(Position, Position)> {
        let at = self.branches.binary_search_by_key(&page, |(page, ..)| *page).ok()?;
        self.branches.get(at).map(|(_, first, last)| (*first, *last))
    }
}

/// The children of a branch of the `key` bucket; `None` for any other branch.
pub(super) fn children_of(branch: &Branch) -> Option<Vec<(Position, PageId)>> {
    let parse = |(key, child)| Some((RecordKey::parse(key).ok()?.into(), child));
    branch.children().map(parse).collect()
}

/// Splits a leaf at its invalid records. The corruption may have begun in the value before an
/// invalid record, so that one is left out too. A leaf with overflow pages is used only as a whole.
pub(super) fn entries_of(leaf: &Leaf<'_>, has_overflow: bool) -> Vec<LeafEntry> {
    let mut previous = None;
    let mut valid_key = |pair: Pair<'_>| {
        let (key, kv) = read_record(pair).ok()?;
        let position = Position::from(key);
        let is_bump = pair.value.is_empty() && !key.tombstone;
        let is_plausible = (is_bump || !kv.key.is_empty())
            && (Position::START..Position::END).contains(&position)
            && previous.replace(position) < Some(position);
        is_plausible.then_some(key)
    };
    let mut records =
        leaf.pairs().map(|pair| Some((valid_key(pair)?, pair))).zip(0..u16::MAX).peekable();
    let (mut entries, mut open) = (Vec::new(), None::<LeafEntry>);
    while let Some((record, index)) = records.next() {
        let precedes_invalid = matches!(records.peek(), Some((None, _)));
        match record.filter(|_| !precedes_invalid) {
            Some((key, pair)) => open
                .get_or_insert_with(|| LeafEntry::new(leaf.page(), index, key.into()))
                .push(key, pair),
            None if has_overflow => return Vec::new(),
            None => entries.extend(open.take()),
        }
    }
    entries.extend(open.map(|it| LeafEntry { is_whole: it.pairs.len() == leaf.len(), ..it }));
    entries
}
