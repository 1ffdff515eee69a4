//! Scans one bucket in key order, leaf by leaf.
//!
//! Read-ahead is exact: a branch page lists its children, so nearby children are fetched in one
//! read, and the next ones are announced to the source. Memory use is one read window, plus two
//! branch pages per tree level.
//!
//! A scan returns nothing from a page until the entire page is validated, and never visits a page
//! twice. After an error, the next call continues after the corrupt page.

use crate::db::{Bucket, Db, Root};
use crate::error::{Damage, Error, Reason};
use crate::format::{self, PageId, page};
use crate::page::{Bounds, Branch, Header, Leaf, PageLocation};
use crate::pageset::PageSet;
use crate::read_ahead::{BATCH_BYTES, ReadAhead};
use crate::source::{Piece, ReadAt};
use std::ops::RangeInclusive;

/// A scan of one bucket.
#[derive(Debug)]
pub struct Scan<'a, S> {
    db: &'a Db<S>,
    bucket: &'a Bucket,
    target: Target<'a>,
    has_started: bool,
    stack: Vec<Frame>,
    window: Window,
    read_ahead: ReadAhead,
    reached: PageSet,
}

/// Which leaf a descent looks for. Only the first descent of a scan can have another target than
/// `First`.
#[derive(Clone, Copy, Debug)]
enum Target<'a> {
    First,
    Key(&'a [u8]),
    Last,
}

/// A branch on the path from the root to the current leaf, and the index of its next child.
#[derive(Debug)]
struct Frame {
    branch: Branch,
    place: PageLocation,
    next: usize,
}

/// The location of a validated leaf whose bytes are in the read window or in an inline bucket.
struct FoundLeaf {
    place: PageLocation,
    bytes: usize,
    count: usize,
}

impl<'a, S: ReadAt> Scan<'a, S> {
    /// Starts a scan of all leaves of `bucket`.
    pub fn new(db: &'a Db<S>, bucket: &'a Bucket) -> Self {
        Self::with(db, bucket, Target::First, PageSet::for_pages(db.pages()))
    }

    /// Starts a scan at the leaf that would contain `key`. That leaf's first pairs may sort before
    /// `key`.
    pub fn starting_at(db: &'a Db<S>, bucket: &'a Bucket, key: &'a [u8]) -> Self {
        Self::with(db, bucket, Target::Key(key), PageSet::for_pages(db.pages()))
    }

    /// Starts a scan at the last leaf of `bucket`.
    pub(crate) fn at_last_leaf(db: &'a Db<S>, bucket: &'a Bucket) -> Self {
        Self::with(db, bucket, Target::Last, PageSet::for_pages(db.pages()))
    }

    /// Starts a scan whose caller tracks the visited pages, through [`Self::next_leaf_tracked`].
    pub(crate) fn untracked(db: &'a Db<S>, bucket: &'a Bucket) -> Self {
        Self::with(db, bucket, Target::First, PageSet::default())
    }

    fn with(db: &'a Db<S>, bucket: &'a Bucket, target: Target<'a>, reached: PageSet) -> Self {
        let (stack, window, read_ahead) = (Vec::new(), Window::default(), ReadAhead::default());
        Self { db, bucket, target, has_started: false, stack, window, read_ahead, reached }
    }

    /// The next leaf; `None` at the end. An empty bucket may yield one empty leaf.
    ///
    /// # Errors
    /// [`Error::Damaged`] describes the first problem in a page; the next call continues after that
    /// page. [`Error::Read`] if a read fails.
    pub fn next_leaf(&mut self) -> Result<Option<Leaf<'_>>, Error> {
        let mut reached = std::mem::take(&mut self.reached);
        let found = self.find(&mut reached);
        self.reached = reached;
        Ok(found?.and_then(|found| self.leaf(&found)))
    }

    /// Like [`Self::next_leaf`], but records the visited pages in the caller's set.
    pub(crate) fn next_leaf_tracked(
        &mut self,
        reached: &mut PageSet,
    ) -> Result<Option<Leaf<'_>>, Error> {
        let found = self.find(reached)?;
        Ok(found.and_then(|found| self.leaf(&found)))
    }

    fn leaf(&self, found: &FoundLeaf) -> Option<Leaf<'_>> {
        let bytes = match &self.bucket.root {
            Root::Inline(bytes, _) => bytes,
            Root::Page(_) => self.window.get(found.place.offset, found.bytes)?,
        };
        Some(Leaf::trusted(bytes, found.count, found.place))
    }

    /// Walks the tree to the next leaf.
    fn find(&mut self, reached: &mut PageSet) -> Result<Option<FoundLeaf>, Error> {
        let has_started = std::mem::replace(&mut self.has_started, true);
        let found = match &self.bucket.root {
            Root::Inline(..) if has_started => Ok(None),
            Root::Inline(bytes, place) => inline_leaf(bytes, *place).map(Some),
            Root::Page(_) if has_started => self.advance(reached),
            Root::Page(root) => match self.enter(*root, None, reached) {
                Ok(None) => self.advance(reached),
                done => done,
            },
        };
        self.target = Target::First;
        found
    }

    fn advance(&mut self, reached: &mut PageSet) -> Result<Option<FoundLeaf>, Error> {
        while let Some(frame) = self.stack.last_mut() {
            let index = frame.next;
            frame.next += 1;
            match frame.branch.child(index) {
                Some(child) => {
                    if let Some(found) = self.enter(child, Some(index), reached)? {
                        return Ok(Some(found));
                    }
                }
                None => drop(self.stack.pop()),
            }
        }
        Ok(None)
    }

    /// Reads a page, and returns it if it is a leaf. A branch is pushed onto the stack. `index` is
    /// the page's index in the branch on top of the stack, or `None` for the root.
    fn enter(
        &mut self,
        id: PageId,
        index: Option<usize>,
        reached: &mut PageSet,
    ) -> Result<Option<FoundLeaf>, Error> {
        let place = self.db.place(id);
        let header = self.load(id, place, index, reached)?;
        let bytes = self.page_bytes(header);
        let page = self.window.get(place.offset, bytes).unwrap_or_default();
        let top = index.and_then(|index| Some((self.stack.last()?, index)));
        let bounds = Bounds {
            lower: top.and_then(|(frame, index)| frame.branch.key(index)),
            upper: self.stack.iter().rev().find_map(|frame| frame.branch.key(frame.next)),
        };
        if header.flags == page::FLAG_LEAF {
            let leaf = Leaf::parse(page, place, bounds)?;
            if leaf.is_empty() && index.is_some() {
                return Err(place.damage(Reason::EmptyLeaf).into());
            }
            return Ok(Some(FoundLeaf { place, bytes, count: leaf.len() }));
        }
        let branch = Branch::parse(page, place, bounds)?;
        if self.stack.len() >= format::DEPTH_MAX {
            return Err(place.damage(Reason::TooDeep { max: format::DEPTH_MAX }).into());
        }
        let next = match self.target {
            Target::First => 0,
            Target::Key(key) => branch.position(key),
            Target::Last => branch.count().saturating_sub(1),
        };
        self.stack.push(Frame { branch, place, next });
        Ok(None)
    }

    /// Reads a page and its overflow into the window, and validates its header. A page that was
    /// visited before is never read again, valid or not, because a corrupt branch can refer to one
    /// page a million times.
    fn load(
        &mut self,
        id: PageId,
        place: PageLocation,
        index: Option<usize>,
        reached: &mut PageSet,
    ) -> Result<Header, Error> {
        self.check_id(id, place)?;
        self.mark_visited(id..=id, reached)?;
        let page_size = self.db.page_size();
        let missing = !self.window.seek(place.offset, page_size);
        if missing {
            self.fill(place, index)?;
        }
        let bytes = self.window.get(place.offset, page_size).unwrap_or_default();
        let header = Header::parse(bytes)
            .ok_or_else(|| place.damage(Reason::FileEnds { have: 0, want: page::SIZE as u64 }))?;
        self.check_header(id, place, header)?;
        self.mark_visited(PageId(id.0.saturating_add(1))..=last_page(id, header), reached)?;
        let whole = self.page_bytes(header);
        if !self.window.seek(place.offset, whole) {
            self.window
                .fill_oversized(self.db.source(), Piece { offset: place.offset, len: whole })?;
        }
        if header.flags == page::FLAG_LEAF {
            self.read_ahead.record_leaf_size(whole);
            if missing && matches!(self.target, Target::First) {
                let path = self.stack.iter().map(|frame| (&frame.branch, frame.next));
                self.read_ahead.announce(self.db, path);
            }
        }
        Ok(header)
    }

    /// Reads a page into the window: a branch alone, a leaf together with the following leaves. If
    /// the batch cannot be read, the page is read alone, so that an unreadable neighbour is not
    /// reported as an error of this page.
    fn fill(&mut self, place: PageLocation, index: Option<usize>) -> Result<(), Error> {
        let source = self.db.source();
        if let Some((frame, index)) = self.stack.last().zip(index)
            && self.read_ahead.has_leaves_at(self.stack.len())
        {
            let batch = self.read_ahead.batch(self.db, &frame.branch, index, place.offset);
            if self.window.fill(source, &batch).is_ok() {
                return Ok(());
            }
        }
        self.window.fill(source, &[Piece { offset: place.offset, len: self.db.page_size() }])
    }

    fn check_id(&self, id: PageId, place: PageLocation) -> Result<(), Damage> {
        let PageId(high_water) = self.db.meta().high_water;
        if id < format::FIRST_DATA_PAGE || id.0 >= high_water {
            let from = self.stack.last().map_or(place, |frame| frame.place);
            return Err(from.damage(Reason::PageOutside { got: id.0, high_water }));
        }
        if id.0 >= self.db.pages() {
            let want = place.offset.saturating_add(self.db.page_size() as u64);
            let have = self.db.source().size();
            return Err(place.damage(Reason::FileEnds { have, want }));
        }
        Ok(())
    }

    fn check_header(&self, id: PageId, place: PageLocation, header: Header) -> Result<(), Damage> {
        if header.id != id.0 {
            return Err(place.damage(Reason::PageId { got: header.id }));
        }
        if header.flags != page::FLAG_LEAF && header.flags != page::FLAG_BRANCH {
            let want = "branch (0x0001) or leaf (0x0002)";
            return Err(place.damage(Reason::PageKind { got: header.flags, want }));
        }
        if last_page(id, header).0 >= self.db.pages()
            || self.page_bytes(header) as u64 > format::PAGE_BYTES_MAX
        {
            let (overflow, high_water) = (header.overflow, self.db.pages());
            return Err(place.damage(Reason::Overflow { overflow, high_water }));
        }
        Ok(())
    }

    /// Marks `pages` as visited. Fails if one of them was visited before.
    fn mark_visited(
        &self,
        pages: RangeInclusive<PageId>,
        reached: &mut PageSet,
    ) -> Result<(), Damage> {
        for page in (pages.start().0..=pages.end().0).map(PageId) {
            if !reached.insert(page) {
                return Err(self.db.place(page).damage(Reason::ReachedTwice));
            }
        }
        Ok(())
    }

    /// The size of a page with its overflow pages, in bytes.
    fn page_bytes(&self, header: Header) -> usize {
        (header.overflow as usize).saturating_add(1).saturating_mul(self.db.page_size())
    }
}

/// The last overflow page of page `id`, or `id` if it has none.
fn last_page(id: PageId, header: Header) -> PageId {
    PageId(id.0.saturating_add(u64::from(header.overflow)))
}

/// Validates the only page of an inline bucket (bbolt `bucket.go`, `openBucket`).
fn inline_leaf(bytes: &[u8], place: PageLocation) -> Result<FoundLeaf, Error> {
    let inline = |reason| place.damage(Reason::Inline(Box::new(reason)));
    let header = Header::parse(bytes).ok_or_else(|| {
        inline(Reason::FileEnds { have: bytes.len() as u64, want: page::SIZE as u64 })
    })?;
    if header.flags != page::FLAG_LEAF {
        let (got, want) = (header.flags, "leaf (0x0002)");
        return Err(inline(Reason::PageKind { got, want }).into());
    }
    if header.id != 0 || header.overflow != 0 {
        return Err(inline(Reason::PageId { got: header.id }).into());
    }
    let leaf = Leaf::parse(bytes, place, Bounds::default());
    let leaf = leaf.map_err(|damage| inline(damage.reason))?;
    Ok(FoundLeaf { place, bytes: bytes.len(), count: leaf.len() })
}

/// The pieces of the file that are in memory. They are consumed in order.
#[derive(Debug, Default)]
struct Window {
    pieces: Vec<Piece>,
    /// The content of `pieces`, concatenated.
    bytes: Vec<u8>,
    /// The index of the current piece, and its offset in `bytes`.
    current: (usize, usize),
    /// A page that was read separately, because its overflow extends past its piece.
    oversized: Option<(Piece, Vec<u8>)>,
}

impl Window {
    /// Advances to the piece that contains the given range. Returns `false` if there is none.
    fn seek(&mut self, offset: u64, len: usize) -> bool {
        let (mut index, mut start) = self.current;
        while let Some(piece) = self.pieces.get(index) {
            if within(*piece, offset, len).is_some() {
                self.current = (index, start);
                return true;
            }
            (index, start) = (index + 1, start + piece.len);
        }
        false
    }

    /// The bytes of a range that [`Self::seek`] has found or [`Self::fill_oversized`] has read.
    fn get(&self, offset: u64, len: usize) -> Option<&[u8]> {
        if let Some((piece, bytes)) = &self.oversized
            && let Some(from) = within(*piece, offset, len)
        {
            return bytes.get(from..)?.get(..len);
        }
        let (index, start) = self.current;
        let from = within(*self.pieces.get(index)?, offset, len)?;
        self.bytes.get(start..)?.get(from..)?.get(..len)
    }

    fn fill<S: ReadAt>(&mut self, source: &S, pieces: &[Piece]) -> Result<(), Error> {
        // Release the memory that a very large page needed.
        if self.bytes.capacity() > 4 * BATCH_BYTES {
            self.bytes = Vec::new();
        }
        (self.current, self.oversized) = ((0, 0), None);
        self.pieces.clear();
        read(source, &mut self.bytes, pieces)?;
        self.pieces.extend_from_slice(pieces);
        Ok(())
    }

    fn fill_oversized<S: ReadAt>(&mut self, source: &S, piece: Piece) -> Result<(), Error> {
        let (_, mut bytes) = self.oversized.take().unwrap_or_default();
        read(source, &mut bytes, &[piece])?;
        self.oversized = Some((piece, bytes));
        Ok(())
    }
}

/// The offset of the range in `piece`, if the piece contains all of it.
fn within(piece: Piece, offset: u64, len: usize) -> Option<usize> {
    let from = usize::try_from(offset.checked_sub(piece.offset)?).ok()?;
    (from.checked_add(len)? <= piece.len).then_some(from)
}

fn read<S: ReadAt>(source: &S, bytes: &mut Vec<u8>, pieces: &[Piece]) -> Result<(), Error> {
    source.read_pieces(bytes, pieces).map_err(|error| {
        let (offset, len) = pieces.first().map_or((0, 0), |piece| (piece.offset, piece.len));
        Error::read(&error, offset, len)
    })
}
