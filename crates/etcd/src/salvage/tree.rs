//! Walks trees of the `key` bucket past their corrupt pages, and turns leaves into runs.

use super::input::SalvageError;
use super::ranges::Position;
use super::report::Origin;
use super::roots::Root;
use super::run::{Content, Run};
use super::survey::{LeafEntry, Survey, children_of, entries_of};
use crate::backend::Compaction;
use crate::bits::Bits;
use crate::revision::Revision;
use rekindle_bolt::format::DEPTH_MAX;
use rekindle_bolt::salvage::{BucketRoot, Page};
use rekindle_bolt::{Bucket, Leaf, PageId};
use std::cmp::Reverse;
use std::collections::{BTreeSet, HashSet};

/// Limits on the unreachable runs that overlap at one position, which the merge holds in memory
/// together. Further ones are left out.
const OVERLAP_RUNS_MAX: usize = 64;
const OVERLAP_BYTES_MAX: u64 = 64 << 20;
/// How often, on average, each leaf may be visited in the search for unreachable subtrees.
const SUBTREE_VISITS: usize = 16;

/// The readable parts of one tree.
#[derive(Default)]
pub(super) struct Tree<'a> {
    pub runs: Vec<Run<'a>>,
    /// Number of places at which the tree is broken.
    pub holes: u64,
    /// Whether the tree refers to a valid page that does not belong there. Either a write was lost,
    /// or the tree is old and its pages have been reused.
    pub has_foreign_page: bool,
    /// Whether the last run reaches the end of the tree.
    pub has_end: bool,
    /// The tree had a record at the position before this one.
    pub known_until: Position,
    /// The last record of the last run.
    pub last: Position,
    branches: HashSet<PageId>,
}

/// A walk through one tree, from left to right.
struct Walk<'s, 'a> {
    survey: &'s Survey<'a>,
    origin: Origin,
    /// The scheduled and the finished compaction of the tree, or 0.
    compacted: (i64, i64),
    /// Pages that are treated as corrupt.
    excluded: &'s dyn Fn(PageId) -> bool,
    tree: Tree<'a>,
    /// The start and the leaves of the current run.
    open: Option<(Position, Vec<usize>)>,
    /// The last record of the current run.
    last: Position,
}

impl<'a> Tree<'a> {
    /// Walks the `key` bucket of `root`.
    pub(super) fn of(
        survey: &Survey<'a>,
        root: &Root,
        origin: Origin,
        outdated: &BTreeSet<PageId>,
    ) -> Result<Self, SalvageError> {
        let excluded = |page| outdated.contains(&page);
        let mut walk = Walk::new(survey, origin, root.compaction, &excluded);
        let (scheduled, finished) = walk.compacted;
        walk.open = Some((Position::START, Vec::new()));
        match root.key.as_ref().and_then(Bucket::locate) {
            Some(BucketRoot::Page(top)) => walk.visit(top, None, Position::END, 0)?,
            Some(BucketRoot::Inline(leaf)) => walk.inline(&leaf),
            None => walk.hole(None),
        }
        walk.tree.has_end |= walk.open.is_some();
        walk.tree.last = walk.last;
        // If later records exist, the last page may be from another transaction, and may end in the
        // middle of a revision.
        let end = Position::after(walk.last.revision.max(scheduled));
        let has_later = survey.index.last >= walk.last.next().max(Position::after(scheduled));
        walk.close(if has_later && walk.last.revision > scheduled {
            walk.last.next()
        } else {
            end
        });
        // Compaction removes records in ascending order, so an unfinished one keeps every record
        // that supersedes a remaining one. That helps only if all of them can be read.
        let mut tree = walk.tree;
        let reaches_compaction = |run: &Run<'_>| {
            run.span.start == Position::START && run.span.end >= Position::after(scheduled)
        };
        let live_at =
            if tree.runs.first().is_some_and(reaches_compaction) { scheduled } else { finished };
        tree.runs.iter_mut().for_each(|run| run.live_at = live_at);
        Ok(tree)
    }

    /// An intact tree whose records are stored elsewhere.
    pub(super) fn whole(run: Run<'a>) -> Self {
        Self { runs: vec![run], has_end: true, ..Self::default() }
    }

    /// A tree whose top page is unusable.
    pub(super) fn lost() -> Self {
        Self { holes: 1, has_foreign_page: true, ..Self::default() }
    }

    /// The position after the tree's last readable record.
    pub(super) fn end(&self) -> Position {
        self.runs.last().map_or(Position::START, |run| run.span.end)
    }

    fn leaves(&self) -> impl Iterator<Item = usize> {
        self.runs.iter().flat_map(leaves_of).copied()
    }
}

impl<'s, 'a> Walk<'s, 'a> {
    fn new(
        survey: &'s Survey<'a>,
        origin: Origin,
        compaction: Compaction,
        excluded: &'s dyn Fn(PageId) -> bool,
    ) -> Self {
        let number = |revision: Option<Revision>| revision.map_or(0, Revision::get);
        let compacted = (number(compaction.revision()), number(compaction.finished));
        let (tree, last) = (Tree::default(), Position::default());
        Self { survey, origin, compacted, excluded, tree, open: None, last }
    }

    /// Visits a page whose first key must be `first`, and whose keys must be below `end`.
    fn visit(
        &mut self,
        page: PageId,
        first: Option<Position>,
        end: Position,
        depth: usize,
    ) -> Result<(), SalvageError> {
        let index = &self.survey.index;
        let starts_right = |start| first.is_none_or(|first| first == start);
        if (self.excluded)(page) || depth > DEPTH_MAX {
            self.hole(first);
        } else if let Some((at, leaf)) = index.whole_leaf(page) {
            match starts_right(leaf.first) && leaf.last < end && self.fits_compaction(leaf) {
                true => self.leaf(at, leaf),
                false => self.foreign_page(first),
            }
        } else if let Some((start, last)) = index.branch(page) {
            if !starts_right(start) || last >= end {
                self.foreign_page(first);
                return Ok(());
            }
            let children = read_children(self.survey, page)?;
            self.tree.branches.insert(page);
            let had_foreign_page = std::mem::take(&mut self.tree.has_foreign_page);
            let ends = children.iter().skip(1).map(|(separator, _)| *separator).chain([end]);
            for ((separator, child), end) in children.iter().zip(ends) {
                self.visit(*child, Some(*separator), end, depth + 1)?;
            }
            // The branch itself may be the outdated page, and lack its later children.
            if self.tree.has_foreign_page && end != Position::END {
                self.close(self.last.next());
            }
            self.tree.has_foreign_page |= had_foreign_page;
        } else if index.others.binary_search(&page).is_ok() {
            self.foreign_page(first);
        } else {
            self.hole(first);
        }
        Ok(())
    }

    /// Whether the leaf is neither older nor newer than the tree's compaction.
    fn fits_compaction(&self, leaf: &LeafEntry) -> bool {
        let (scheduled, finished) = self.compacted;
        leaf.compacted_until() <= scheduled && leaf.first_tombstone >= finished
    }

    fn leaf(&mut self, at: usize, leaf: &LeafEntry) {
        let complete_from = Position::after(self.compacted.0);
        // An outdated page ends too early, but at the end of a transaction.
        if self.open.is_some() && leaf.first > complete_from && !leaf.first.follows(self.last) {
            self.close(Position::after(self.last.revision).min(leaf.first));
            self.tree.holes += 1;
            self.tree.has_foreign_page = true;
        }
        self.open.get_or_insert_with(|| (leaf.first, Vec::new())).1.push(at);
        self.last = leaf.last;
    }

    /// Takes a `key` bucket that is stored in the root page.
    fn inline(&mut self, leaf: &Leaf<'_>) {
        let entry = entries_of(leaf, false).pop().filter(|entry| entry.is_whole);
        if entry.is_none() && !leaf.is_empty() {
            return self.hole(None);
        }
        let last = entry.map_or(0, |entry| entry.last.revision).max(self.compacted.0);
        let pairs = leaf.pairs().map(|pair| (pair.key.to_vec(), pair.value.to_vec())).collect();
        self.open = None;
        self.push_run(Position::START..Position::after(last), Content::Pairs(pairs));
        self.tree.has_end = true;
    }

    fn foreign_page(&mut self, first: Option<Position>) {
        self.tree.has_foreign_page = true;
        self.hole(first);
    }

    /// Ends the current run at an unusable page whose first key was `first`.
    fn hole(&mut self, first: Option<Position>) {
        let Some(first) = first else {
            (self.open, self.tree.holes) = (None, self.tree.holes + 1);
            return;
        };
        let is_connected = first <= Position::after(self.compacted.0) || first.follows(self.last);
        self.close(if is_connected { first } else { Position::after(self.last.revision) });
        self.tree.holes += 1;
        self.tree.known_until = first.next();
    }

    fn close(&mut self, end: Position) {
        if let Some((start, leaves)) = self.open.take() {
            self.push_run(start..end, Content::Leaves(leaves));
        }
    }

    fn push_run(&mut self, span: std::ops::Range<Position>, content: Content<'a>) {
        let (origin, complete_from) = (self.origin, Position::after(self.compacted.0));
        if !span.is_empty() {
            self.tree.runs.push(Run { origin, span, complete_from, live_at: 0, content });
        }
    }
}

fn read_children(
    survey: &Survey<'_>,
    page: PageId,
) -> Result<Vec<(Position, PageId)>, SalvageError> {
    match survey.pages.read(page, &mut Vec::new())? {
        Some(Page::Branch(branch)) => children_of(&branch).ok_or(SalvageError::Changed),
        _ => Err(SalvageError::Changed),
    }
}

fn leaves_of<'r>(run: &'r Run<'_>) -> &'r [usize] {
    match &run.content {
        Content::Leaves(leaves) => leaves,
        _ => &[],
    }
}

/// Makes runs of the leaves that none of `trees` reaches. With `join`, the leaves of an unreachable
/// subtree form one run, which shows that nothing is missing between them.
pub(super) fn unreachable_runs<'a>(
    survey: &Survey<'a>,
    trees: &[Tree<'a>],
    compact: Option<Revision>,
    join: bool,
) -> Result<Vec<Run<'a>>, SalvageError> {
    let mut used = Bits::default();
    trees.iter().flat_map(Tree::leaves).for_each(|leaf| used.set(leaf as u64, true));
    let mut groups: Vec<Vec<usize>> = Vec::new();
    if join {
        for run in subtrees(survey, trees, compact)?.iter().flat_map(|tree| &tree.runs) {
            let parts = leaves_of(run).split(|leaf| used.contains(*leaf as u64));
            groups.extend(parts.filter(|part| !part.is_empty()).map(<[usize]>::to_vec));
            leaves_of(run).iter().for_each(|leaf| used.set(*leaf as u64, true));
        }
    }
    let leaves = &survey.index.leaves;
    groups.extend((0..leaves.len()).filter(|at| !used.contains(*at as u64)).map(|at| vec![at]));
    let after_compaction = Position::after(compact.map_or(0, Revision::get));
    let to_run = |group: Vec<usize>| {
        let (first, last) = (leaves.get(*group.first()?)?, leaves.get(*group.last()?)?);
        Some(Run {
            origin: Origin::UnreachablePages,
            span: first.first..last.last.next(),
            complete_from: first.contiguous_from.max(after_compaction),
            live_at: 0,
            content: Content::Leaves(group),
        })
    };
    let mut runs: Vec<_> = groups.into_iter().filter_map(to_run).collect();
    limit_overlap(&mut runs, leaves);
    Ok(runs)
}

/// The unreachable subtrees whose pages have not been reused, newest first.
fn subtrees<'a>(
    survey: &Survey<'a>,
    trees: &[Tree<'a>],
    compact: Option<Revision>,
) -> Result<Vec<Tree<'a>>, SalvageError> {
    let is_reached = |page| trees.iter().any(|tree| tree.branches.contains(&page));
    let mut tops: Vec<_> = survey.index.branches.iter().map(|(page, ..)| *page).collect();
    tops.retain(|page| !is_reached(*page));
    let mut sized = Vec::new();
    for page in tops {
        let children = read_children(survey, page)?;
        let is_branch = |child: &(Position, PageId)| survey.index.branch(child.1).is_some();
        let reach = children.first().zip(children.last()).map(|(a, b)| b.0.revision - a.0.revision);
        sized.push((Reverse((children.iter().any(is_branch), reach)), page));
    }
    // Parents come before their children, which then need no walk of their own.
    sized.sort_unstable();
    let (mut found, mut walked) = (Vec::new(), HashSet::new());
    let mut budget = survey.index.leaves.len().saturating_mul(SUBTREE_VISITS);
    for (_, top) in sized {
        if budget == 0 || walked.contains(&top) {
            continue;
        }
        let compaction = Compaction { scheduled: compact, finished: None };
        let mut walk = Walk::new(survey, Origin::UnreachablePages, compaction, &is_reached);
        walk.visit(top, None, Position::END, 0)?;
        walk.close(walk.last.next());
        let holes = usize::try_from(walk.tree.holes).unwrap_or(usize::MAX);
        budget = budget.saturating_sub(walk.tree.leaves().count()).saturating_sub(holes);
        if !walk.tree.has_foreign_page {
            walked.extend(walk.tree.branches.drain());
            found.push(walk.tree);
        }
    }
    found.sort_by_key(|tree| Reverse(tree.end()));
    Ok(found)
}

fn limit_overlap(runs: &mut Vec<Run<'_>>, leaves: &[LeafEntry]) {
    runs.sort_unstable_by_key(|run| (run.span.start, Reverse(run.span.end)));
    let mut open: Vec<(Position, u64)> = Vec::new();
    runs.retain(|run| {
        let sizes = leaves_of(run).iter().filter_map(|at| leaves.get(*at)).map(|leaf| leaf.bytes);
        let bytes = u64::from(sizes.max().unwrap_or(0));
        open.retain(|(end, _)| *end > run.span.start);
        let held: u64 = open.iter().map(|(_, bytes)| bytes).sum();
        let fits = open.len() < OVERLAP_RUNS_MAX && held + bytes <= OVERLAP_BYTES_MAX;
        if fits {
            open.push((run.span.end, bytes));
        }
        fits
    });
}
