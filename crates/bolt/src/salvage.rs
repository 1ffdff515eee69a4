//! Reads the pages of a corrupt file without relying on its meta pages or its tree.
//!
//! A page is accepted if its header has the page's own number and its elements are consistent.
//! That says nothing about its age: a freed page stays valid until it is reused.

use crate::db::{Bucket, Db, Root, read_meta};
use crate::error::Error;
use crate::format::{self, PageId, page};
use crate::meta::Meta;
use crate::page::{Bounds, Branch, Header, Leaf, PageLocation};
use crate::source::ReadAt;
use std::io;

/// Size of each read of a sequential scan, in bytes.
const WINDOW_BYTES: usize = 1 << 20;
/// Maximum size of a page with its overflow, in bytes. A leaf holds up to four large values, and
/// etcd advises against requests of more than 10 MiB.
const PAGE_BYTES_MAX: usize = 64 << 20;
/// Minimum number of zeros that make an overflow page blank. A value may well end with a few.
pub const BLANK_BYTES: usize = 16;
/// Number of positions at which each possible page size is tested.
const SIZE_SAMPLES: u64 = 4096;
/// Maximum page size that is detected without a meta page. Linux has none that is larger.
const DETECTED_SIZE_MAX: usize = 64 << 10;

/// A valid page of a tree.
#[derive(Clone, Debug)]
pub enum Page<'a> {
    /// A branch page.
    Branch(Branch),
    /// A page of keys and values.
    Leaf {
        /// The validated leaf.
        leaf: Leaf<'a>,
        /// Whether the leaf has overflow pages, which have no header that could be checked.
        has_overflow: bool,
        /// Whether an overflow page holds only zeros, or cannot be read.
        has_blank_overflow: bool,
    },
}

/// Where the content of a bucket is stored.
#[derive(Clone, Copy, Debug)]
pub enum BucketRoot<'a> {
    /// The bucket's tree has its root at this page.
    Page(PageId),
    /// The bucket is stored inline in its parent's leaf.
    Inline(Leaf<'a>),
}

impl Bucket {
    /// Locates the bucket's content; `None` if it is inline and corrupt.
    pub fn locate(&self) -> Option<BucketRoot<'_>> {
        match &self.root {
            Root::Page(page) => Some(BucketRoot::Page(*page)),
            Root::Inline(bytes, place) => {
                Header::parse(bytes).filter(|header| header.flags == page::FLAG_LEAF)?;
                Leaf::parse(bytes, *place, Bounds::default()).ok().map(BucketRoot::Inline)
            }
        }
    }
}

/// A file that is read page by page. Pages that the disk cannot read count as corrupt; only
/// [`io::ErrorKind::Interrupted`] ends an operation.
#[derive(Debug)]
pub struct Pages<S> {
    source: S,
    page_size: usize,
    metas: Vec<Meta>,
}

impl<S: ReadAt> Pages<S> {
    /// Takes the page size from a meta page, or else from the numbers in the page headers.
    ///
    /// # Errors
    /// The error of [`Db::open`], if the file has no page at all.
    pub fn open(source: S) -> Result<Self, Error> {
        let page_size = match Db::open(&source) {
            Ok(db) => db.page_size(),
            Err(error) => detect_page_size(&source).ok_or(error)?,
        };
        let read = |slot: u64| read_meta(&source, slot, slot * page_size as u64).ok()?.ok();
        let mut metas: Vec<Meta> = [0, 1].into_iter().filter_map(read).collect();
        metas.retain(|meta| meta.page_size == page_size);
        metas.sort_by_key(|meta| std::cmp::Reverse(meta.txid));
        Ok(Self { source, page_size, metas })
    }

    /// The valid meta pages, newest first.
    pub fn metas(&self) -> &[Meta] {
        &self.metas
    }

    /// Size of a page, in bytes.
    pub fn page_size(&self) -> usize {
        self.page_size
    }

    /// Number of whole pages in the file.
    pub fn count(&self) -> u64 {
        self.source.size() / self.page_size as u64
    }

    /// Reads one page into `buffer`; `None` if it is not a valid page of a tree.
    ///
    /// # Errors
    /// [`Error::Read`] if the read was interrupted.
    pub fn read<'a>(&self, id: PageId, buffer: &'a mut Vec<u8>) -> Result<Option<Page<'a>>, Error> {
        if id.0 >= self.count() || !self.load(id, self.page_size, buffer)? {
            return Ok(None);
        }
        let Some(length) = self.length(id, buffer) else { return Ok(None) };
        if length > self.page_size {
            self.load_window(id, length / self.page_size, buffer)?;
        }
        Ok(self.parse(id, buffer))
    }

    /// Calls `visit` with every valid branch and leaf, in the order of the file.
    ///
    /// # Errors
    /// [`Error::Read`] if a read was interrupted.
    pub fn scan(&self, mut visit: impl FnMut(PageId, Page<'_>)) -> Result<(), Error> {
        let size = self.page_size;
        let (mut window, mut buffer) = (Vec::new(), Vec::new());
        // The last header, if its overflow has not ended yet, with its length in bytes.
        let mut open: Option<(PageId, usize)> = None;
        let mut next = format::FIRST_DATA_PAGE.0;
        while next < self.count() {
            let left = usize::try_from(self.count() - next).unwrap_or(usize::MAX);
            let (first, pages) = (next, left.min((WINDOW_BYTES / size).max(1)));
            self.load_window(PageId(first), pages, &mut window)?;
            for bytes in window.chunks(size) {
                let id = PageId(next);
                next += 1;
                // A header inside an overflow means that the older page was partly overwritten.
                if has_header(id, bytes) {
                    open = self.length(id, bytes).map(|length| (id, length));
                }
                let is_complete = |(start, length): &mut (PageId, usize)| {
                    (next - start.0) * size as u64 == *length as u64
                };
                let Some((start, length)) = open.take_if(is_complete) else { continue };
                let at = start.0.checked_sub(first).and_then(|at| usize::try_from(at).ok());
                let page = match at.and_then(|at| window.get(at * size..at * size + length)) {
                    Some(bytes) => self.parse(start, bytes),
                    None => self.read(start, &mut buffer)?,
                };
                page.into_iter().for_each(|page| visit(start, page));
            }
        }
        Ok(())
    }

    /// Reads `pages` pages, with zeros in place of those that the disk cannot read.
    fn load_window(&self, first: PageId, pages: usize, window: &mut Vec<u8>) -> Result<(), Error> {
        if self.load(first, pages * self.page_size, window)? {
            return Ok(());
        }
        let mut one = Vec::new();
        for (id, bytes) in (first.0..).zip(window.chunks_mut(self.page_size)) {
            match self.load(PageId(id), self.page_size, &mut one)? {
                true => bytes.copy_from_slice(&one),
                false => bytes.fill(0),
            }
        }
        Ok(())
    }

    /// Returns whether the disk could read the bytes.
    fn load(&self, id: PageId, length: usize, buffer: &mut Vec<u8>) -> Result<bool, Error> {
        let offset = self.place(id).offset;
        match buffer.capacity() < length {
            true => *buffer = vec![0; length],
            false => buffer.resize(length, 0),
        }
        match self.source.read_exact_at(buffer, offset) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {
                Err(Error::read(&error, offset, length))
            }
            result => Ok(result.is_ok()),
        }
    }

    /// The length of the page with its overflow, if its header is valid and it ends in the file.
    fn length(&self, id: PageId, bytes: &[u8]) -> Option<usize> {
        let pages = u64::from(Header::parse(bytes).filter(|_| has_header(id, bytes))?.overflow) + 1;
        let length = usize::try_from(pages).ok()?.checked_mul(self.page_size)?;
        (length <= PAGE_BYTES_MAX && id.0 + pages <= self.count()).then_some(length)
    }

    fn parse<'a>(&self, id: PageId, bytes: &'a [u8]) -> Option<Page<'a>> {
        let overflow = || (id.0..).zip(bytes.chunks(self.page_size)).skip(1);
        if overflow().any(|(id, bytes)| has_header(PageId(id), bytes)) {
            return None;
        }
        let (place, bounds) = (self.place(id), Bounds::default());
        match Header::parse(bytes)?.flags {
            page::FLAG_BRANCH => Branch::parse(bytes, place, bounds).ok().map(Page::Branch),
            page::FLAG_LEAF => {
                let leaf = Leaf::parse(bytes, place, bounds).ok()?;
                // bbolt may allocate one page more than the leaf needs.
                let used = bytes.get(..leaf.used_bytes())?;
                let is_blank =
                    |part: &[u8]| part.len() >= BLANK_BYTES && part.iter().all(|byte| *byte == 0);
                let has_blank_overflow = used.chunks(self.page_size).skip(1).any(is_blank);
                let has_overflow = used.len() > self.page_size;
                Some(Page::Leaf { leaf, has_overflow, has_blank_overflow })
            }
            _ => None,
        }
    }

    fn place(&self, page: PageId) -> PageLocation {
        PageLocation { page, offset: page.0.saturating_mul(self.page_size as u64) }
    }
}

fn has_header(id: PageId, bytes: &[u8]) -> bool {
    let kinds = [page::FLAG_BRANCH, page::FLAG_LEAF, page::FLAG_FREELIST];
    Header::parse(bytes).is_some_and(|header| header.id == id.0 && kinds.contains(&header.flags))
}

/// The page size for which the most sampled headers have the number of their position.
fn detect_page_size<S: ReadAt>(source: &S) -> Option<usize> {
    let votes = |size: usize| {
        let pages = source.size() / size as u64;
        // An odd step does not stay in phase with leaves that all have two pages.
        let step = usize::try_from(pages / SIZE_SAMPLES).unwrap_or(usize::MAX) | 1;
        let is_page = |id: &u64| {
            let mut header = [0; page::SIZE];
            source.read_exact_at(&mut header, id * size as u64).is_ok()
                && has_header(PageId(*id), &header)
        };
        (format::FIRST_DATA_PAGE.0..pages).step_by(step).filter(is_page).count()
    };
    let sizes = std::iter::successors(Some(format::PAGE_SIZE_MIN), |size| Some(size * 2));
    let sizes = sizes.take_while(|size| *size <= DETECTED_SIZE_MAX);
    let (votes, size) = sizes.map(|size| (votes(size), size)).max()?;
    (votes > 0).then_some(size)
}

#[cfg(test)]
mod tests;
