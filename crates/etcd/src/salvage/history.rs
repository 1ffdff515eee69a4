//! Collects the runs of the source and of the fill sources.

use super::age::LastRevisions;
use super::input::{Checksum, Input, SalvageError};
use super::merge::Files;
use super::ranges::{Position, Ranges};
use super::report::Origin;
use super::roots::Root;
use super::run::{Content, Run};
use super::survey::{LeafEntry, Survey};
use super::tree::{Tree, unreachable_runs};
use crate::backend::Backend;
use crate::ids::RaftIndex;
use crate::revision::Revision;
use rekindle_bolt::PageId;
use rekindle_bolt::salvage::BucketRoot;
use std::collections::BTreeSet;

/// All runs, and what is known about the history from their trees.
pub(super) struct History<'a> {
    /// Ordered by their start.
    pub runs: Vec<Run<'a>>,
    /// The latest compaction of any source.
    pub compact: Option<Revision>,
    /// Whether the source's current tree has finished that compaction.
    pub is_tree_compacted: bool,
    /// Number of places at which the source's tree is broken.
    pub holes: u64,
    /// The position up to which the source is known to have had records.
    pub known_until: Position,
    /// The position after the source's tree.
    pub tree_end: Position,
    /// The raft index and the revision of the source's tree, if they certainly belong together.
    pub applied: Option<(RaftIndex, i64)>,
    /// Whether the runs certainly reach the source's last revision.
    pub is_end_certain: bool,
    pub last_revisions: LastRevisions,
}

impl<'a> History<'a> {
    /// Collects the runs. `outdated` lists leaves of the source to exclude from its trees.
    pub(super) fn of(
        files: &Files<'a>,
        fills: &[Input<'a>],
        outdated: &BTreeSet<PageId>,
    ) -> Result<Self, SalvageError> {
        let survey = &files.source.survey;
        let (roots, trees): (Vec<_>, Vec<_>) = source_trees(survey, outdated)?.into_iter().unzip();
        let newest = survey.roots.list.first();
        let mut compact = newest.and_then(|root| root.compaction.revision());
        if !survey.roots.is_current {
            let evidence = survey.index.leaves.iter().map(LeafEntry::compacted_until).max();
            compact = compact.max(evidence.filter(|it| *it > 0).and_then(Revision::new));
        }
        let mut fill_trees = Vec::new();
        for (index, (file, input)) in files.fills.iter().zip(fills).enumerate() {
            let (root, tree) = fill_tree(&file.survey, input, index)?;
            compact = compact.max(root.compaction.revision());
            fill_trees.push((root, tree));
        }

        let empty = Tree::default();
        let (root, tree) = (roots.first(), trees.first().unwrap_or(&empty));
        let is_current =
            survey.roots.is_current && root.map(|it| it.page) == newest.map(|it| it.page);
        let is_intact = is_current && tree.holes == 0;
        // While a snapshot is sent, etcd writes later revisions into its free pages.
        let mut runs = match is_intact && files.source.checksum == Checksum::Valid {
            true => Vec::new(),
            false => unreachable_runs(survey, &trees, compact, !is_intact)?,
        };
        let own_end = runs.iter().map(|run| run.span.end).chain(trees.iter().map(Tree::end)).max();
        let is_last = own_end <= Some(tree.end());
        let index = root.filter(|root| root.is_named).and_then(|root| root.consistent_index);
        let reaches_end = |(root, fill): &(&Root, Tree<'_>)| {
            let own_index = newest.and_then(|root| root.consistent_index);
            let is_ahead = own_index.is_some() && root.consistent_index >= own_index;
            is_ahead && fill.has_end && Some(fill.end()) >= own_end
        };
        let source = own_end.unwrap_or(Position::START).revision_before();
        let last_revisions = LastRevisions {
            root: root.map_or(0, |root| revision_of_root(survey, root, tree, source)),
            source,
            fills: fill_trees.iter().map(|(_, tree)| tree.end().revision_before()).collect(),
        };
        let mut history = Self {
            runs: Vec::new(),
            compact,
            is_tree_compacted: is_current
                && root.is_some_and(|it| it.compaction.finished == compact),
            holes: tree.holes,
            known_until: tree.known_until,
            tree_end: if is_current { tree.end() } else { Position::START },
            applied: index
                .filter(|_| tree.has_end && is_last)
                .map(|index| (index, tree.end().revision_before())),
            is_end_certain: (is_current && tree.has_end && is_last)
                || (survey.roots.is_current && fill_trees.iter().any(reaches_end)),
            last_revisions,
        };
        let all = trees.into_iter().chain(fill_trees.into_iter().map(|(_, tree)| tree));
        runs.extend(all.flat_map(|tree| tree.runs));
        history.add(runs);
        Ok(history)
    }

    pub(super) fn add(&mut self, mut runs: Vec<Run<'a>>) {
        runs.append(&mut self.runs);
        runs.sort_unstable_by_key(|run| (run.span.start, run.origin));
        self.runs = runs;
    }
}

/// The last revision that the source's newest root is known to have reached, or 0. `tree` is the
/// newest usable tree, and belongs to `root`. `last` is the last revision in any page.
fn revision_of_root(survey: &Survey<'_>, root: &Root, tree: &Tree<'_>, last: i64) -> i64 {
    let roots = &survey.roots;
    // The pages of a root that no meta page names may have been reused for later revisions.
    if !root.is_named || roots.list.first().is_none_or(|newest| newest.page != root.page) {
        return 0;
    }
    let is_last_transaction = roots.is_current
        && roots.list.iter().all(|other| other.consistent_index <= root.consistent_index);
    if is_last_transaction && !tree.has_end { last } else { tree.end().revision_before() }
}

/// The newest usable tree of the source and, if it covers more, an older one.
fn source_trees<'s, 'a>(
    survey: &'s Survey<'a>,
    outdated: &BTreeSet<PageId>,
) -> Result<Vec<(&'s Root, Tree<'a>)>, SalvageError> {
    let mut trees: Vec<(&Root, Tree<'a>)> = Vec::new();
    let mut uncovered = Ranges::of(Position::START..Position::END);
    for (rank, root) in survey.roots.list.iter().enumerate() {
        let origin = if trees.is_empty() { Origin::Tree } else { Origin::OlderTree };
        let tree = Tree::of(survey, root, origin, outdated)?;
        let tree = if is_plausible(survey, root, &tree) { tree } else { Tree::lost() };
        let is_first_choice = rank == 0 && root.is_named;
        if !is_first_choice && !tree.runs.iter().any(|run| uncovered.overlaps(&run.span)) {
            continue;
        }
        let end = tree.has_end.then(|| tree.end()..Position::END);
        uncovered =
            uncovered.without(&tree.runs.iter().map(|it| it.span.clone()).chain(end).collect());
        trees.push((root, tree));
        if trees.len() == 2 || uncovered.iter().next().is_none() {
            break;
        }
    }
    Ok(trees)
}

/// Whether `tree` really is the tree of `root`. A top page has no separator to check it against, so
/// a lost write or a reused free page can put any other page of the bucket in its place.
fn is_plausible(survey: &Survey<'_>, root: &Root, tree: &Tree<'_>) -> bool {
    let index = &survey.index;
    let top_of = |root: &Root| match root.key.as_ref()?.locate()? {
        BucketRoot::Page(page) => {
            index.branch(page).or(index.whole_leaf(page).map(|(_, leaf)| (leaf.first, leaf.last)))
        }
        BucketRoot::Inline(_) => None,
    };
    let Some((first, _)) = top_of(root) else { return root.is_named || tree.holes == 0 };
    // Between two compactions, all trees have the same records up to the compact revision.
    let is_settled = root.compaction.revision() == root.compaction.finished;
    let is_peer = |other: &&Root| {
        is_settled && other.page != root.page && other.compaction == root.compaction
    };
    let peers: Vec<_> = survey.roots.list.iter().filter(is_peer).filter_map(top_of).collect();
    let compacted = Position::after(root.compaction.revision().map_or(0, Revision::get));
    let is_last = tree.has_end && index.last < tree.end();
    let starts_right = match peers.iter().map(|(first, _)| *first).min() {
        Some(known) if known <= first => known == first,
        // It starts before all its peers and has foreign pages, so it predates the compaction.
        Some(_) if tree.has_foreign_page => false,
        _ => (root.is_named && is_last) || index.leaves.iter().all(|leaf| leaf.last >= first),
    };
    let ends_early = tree.has_end
        && tree.last < compacted
        && (!is_last || peers.iter().any(|(_, last)| *last > tree.last));
    // If a freed tree has reused or unreadable pages, then even those that fit are suspect.
    let is_unchanged = root.is_named || (!tree.has_foreign_page && (tree.holes == 0 || is_last));
    starts_right && !ends_early && is_unchanged
}

/// The tree of a fill source. Its unreachable pages are not used.
fn fill_tree<'s, 'a>(
    survey: &'s Survey<'a>,
    input: &Input<'a>,
    index: usize,
) -> Result<(&'s Root, Tree<'a>), SalvageError> {
    let origin = Origin::Fill(index);
    let failed = |cause| SalvageError::Fill { index, cause };
    let root = survey.roots.list.first().filter(|root| root.is_named);
    let root =
        root.ok_or_else(|| failed("the database's meta pages or root page are corrupt".into()))?;
    let Some(open) = input.records else {
        return Ok((root, Tree::of(survey, root, origin, &BTreeSet::new())?));
    };
    let facts = Backend::open(input.file).and_then(|frame| frame.facts());
    let facts = facts.map_err(|error| failed(error.into()))?;
    let live_at = facts.compaction.revision().map_or(0, Revision::get);
    let (span, complete_from) =
        (Position::START..Position::after(facts.revision().get()), Position::after(live_at));
    let run = Run { origin, span, complete_from, live_at, content: Content::Archive(open) };
    Ok((root, Tree::whole(run)))
}
