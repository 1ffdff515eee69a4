//! Read-ahead for tree walks: which pages to read in one batch, and which to prefetch.
//!
//! A branch page lists its children, so the upcoming leaves are known until the branch ends. The
//! following branches are read early, and their leaves are announced to the source. The forecast is
//! only a hint: any irregularity ends it, and the walk itself reports the corruption.

use crate::db::Db;
use crate::format::{PageId, page};
use crate::page::{Bounds, Branch, Header};
use crate::source::{Piece, ReadAt};
use std::collections::VecDeque;

/// Approximate size of one batch of pages, in bytes. It is small enough for a CPU core's cache.
pub(crate) const BATCH_BYTES: usize = 128 << 10;
/// The largest gap between two needed pages that is cheaper to read than to skip, in bytes.
const GAP_BYTES_MAX: u64 = 32 << 10;
/// Number of batches that are announced to the source before they are read.
const ANNOUNCED_BATCHES: usize = 3;

/// Consecutive children of a branch that are read together.
#[derive(Debug)]
pub(crate) struct Batch {
    /// The parts of the file to read. The first piece starts at the first child.
    pub pieces: Vec<Piece>,
    /// The index of the first child after the batch.
    next: usize,
}

impl Batch {
    /// Forms a batch of the children from `index` on.
    ///
    /// A child's size is known only from its header, so it is estimated. If the next child follows
    /// within [`GAP_BYTES_MAX`] bytes, everything up to that child is read. Otherwise `estimate` bytes are
    /// read.
    fn of<S: ReadAt>(db: &Db<S>, branch: &Branch, index: usize, estimate: usize) -> Self {
        let page_size = db.page_size();
        let in_file = db.pages().saturating_mul(page_size as u64);
        let estimate =
            (estimate as u64).clamp(page_size as u64, GAP_BYTES_MAX.max(page_size as u64));
        let mut batch = Self { pieces: Vec::new(), next: index };
        let mut bytes = 0;
        let mut here = branch.child(index).map(|child| db.place(child).offset);
        while let Some(offset) = here.filter(|offset| bytes < BATCH_BYTES && *offset < in_file) {
            batch.next += 1;
            here = branch.child(batch.next).map(|child| db.place(child).offset);
            let close =
                here.filter(|next| (1..=GAP_BYTES_MAX).contains(&next.saturating_sub(offset)));
            let end = close.unwrap_or(offset.saturating_add(estimate)).min(in_file);
            let len = usize::try_from(end - offset).unwrap_or(usize::MAX);
            bytes += len;
            match batch.pieces.last_mut() {
                Some(last) if last.end() == offset => last.len += len,
                _ => batch.pieces.push(Piece { offset, len }),
            }
        }
        batch
    }

    fn starts_at(&self, offset: u64) -> bool {
        self.pieces.first().is_some_and(|first| first.offset == offset)
    }
}

/// The read-ahead state of one scan.
#[derive(Debug, Default)]
pub(crate) struct ReadAhead {
    /// The path from the root to the next batch: each branch, and the index of its next child.
    /// Empty at the end of the tree. `None` before the first leaf, and after a wrong forecast.
    branches: Option<Vec<(Branch, usize)>>,
    /// Number of branch levels above the leaves; `None` before the first leaf.
    depth: Option<usize>,
    /// The batches that were announced to the source and have not been read yet.
    announced: VecDeque<Batch>,
    /// The index, in the parent branch, of the first child after the batch that was read last.
    next_unread: Option<usize>,
    /// The size of the most recent leaf, in bytes.
    estimate: usize,
}

impl ReadAhead {
    /// Whether the leaves are `depth` branch levels below the root.
    pub(crate) fn has_leaves_at(&self, depth: usize) -> bool {
        self.depth == Some(depth)
    }

    /// The pieces to read for child `index` of `branch`, which is at `offset`. This is the next
    /// announced batch if it starts there. Otherwise it is a new batch, and the forecast restarts.
    pub(crate) fn batch<S: ReadAt>(
        &mut self,
        db: &Db<S>,
        branch: &Branch,
        index: usize,
        offset: u64,
    ) -> Vec<Piece> {
        let announced = self.announced.pop_front().filter(|announced| announced.starts_at(offset));
        let batch = announced.unwrap_or_else(|| {
            self.announced.clear();
            self.branches = None;
            Batch::of(db, branch, index, self.estimate)
        });
        self.next_unread = Some(batch.next);
        batch.pieces
    }

    /// Records the size in bytes of the most recent leaf, as an estimate for the following leaves.
    pub(crate) fn record_leaf_size(&mut self, bytes: usize) {
        self.estimate = bytes;
    }

    /// Announces to the source the batches that follow the last read. `path` leads from the root to
    /// the current leaf, with the index of each branch's next child.
    pub(crate) fn announce<'b, S: ReadAt>(
        &mut self,
        db: &Db<S>,
        path: impl ExactSizeIterator<Item = (&'b Branch, usize)>,
    ) {
        let depth = path.len();
        let next_unread = self.next_unread.take();
        if self.branches.is_none() || self.depth != Some(depth) {
            self.depth = Some(depth);
            self.announced.clear();
            let mut branches: Vec<_> = path.map(|(branch, next)| (branch.clone(), next)).collect();
            if let Some(((_, next), next_unread)) = branches.last_mut().zip(next_unread) {
                *next = next_unread;
            }
            self.branches = Some(branches);
        }
        while self.announced.len() < ANNOUNCED_BATCHES {
            let Some(batch) = self.next(db) else {
                break;
            };
            db.source().will_read(&batch.pieces);
            self.announced.push_back(batch);
        }
    }

    fn next<S: ReadAt>(&mut self, db: &Db<S>) -> Option<Batch> {
        let branches = self.branches.as_mut()?;
        loop {
            let depth = branches.len();
            let (branch, next) = branches.last_mut()?;
            if *next >= branch.count() {
                branches.pop();
            } else if Some(depth) == self.depth {
                let batch = Batch::of(db, branch, *next, self.estimate);
                *next = batch.next;
                return (!batch.pieces.is_empty()).then_some(batch);
            } else {
                let child = branch.child(*next)?;
                *next += 1;
                branches.push((read_branch(db, child)?, 0));
            }
        }
    }
}

/// Reads a branch page. Returns `None` for any other page, and for a branch with overflow pages,
/// which the scan reads itself.
fn read_branch<S: ReadAt>(db: &Db<S>, id: PageId) -> Option<Branch> {
    let place = db.place(id);
    let mut bytes = vec![0; db.page_size()];
    db.source().read_exact_at(&mut bytes, place.offset).ok()?;
    let header = Header::parse(&bytes)?;
    let plain = header.flags == page::FLAG_BRANCH && header.overflow == 0;
    plain.then(|| Branch::parse(&bytes, place, Bounds::default()).ok())?
}
