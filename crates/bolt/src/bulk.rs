//! The bulk writer, which turns sorted pairs into a complete bbolt file in one sequential pass.
//!
//! Pages are appended in the order in which they fill, children before parents, and are never
//! modified. Only the two meta pages at the start are written last, from [`Finished`]. Memory use
//! is one open page per tree level. The result has no free pages, and stores an empty freelist:
//! without one, bbolt would walk the entire tree when it first opens the file.
//!
//! A file without meta pages is not a database, so an interrupted write cannot be mistaken for one.

use crate::format::{self, PageId, TxId, branch, bucket, leaf, page};
use crate::meta::Meta;
use std::io::{self, Write};

/// The page size and the leaf size of the output file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    page_size: usize,
    leaf_bytes: usize,
}

impl Layout {
    /// Returns `None` unless both sizes are valid.
    ///
    /// `page_size` must be a power of two from 1 KiB to 16 MiB. A leaf is filled up to
    /// `leaf_bytes`, using overflow pages. `leaf_bytes` must be a multiple of the page size, and at
    /// most 1 MiB or one page, whichever is larger.
    pub fn new(page_size: usize, leaf_bytes: usize) -> Option<Self> {
        let possible = format::PAGE_SIZE_MIN..=format::PAGE_SIZE_MAX;
        let is_valid = page_size.is_power_of_two()
            && possible.contains(&page_size)
            && leaf_bytes >= page_size
            && leaf_bytes.is_multiple_of(page_size)
            && leaf_bytes <= page_size.max(1 << 20);
        is_valid.then_some(Self { page_size, leaf_bytes })
    }

    /// The page size, in bytes.
    pub fn page_size(&self) -> usize {
        self.page_size
    }
}

/// Why a bulk write failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BulkError {
    /// Writing to the output failed.
    #[error(transparent)]
    Write(#[from] io::Error),
    /// A bucket name or a key is not greater than the previous one.
    #[error("{what} {} is out of order: bbolt requires unique names in ascending order", hex(.key))]
    Order {
        /// "bucket" or "key".
        what: &'static str,
        /// The name or key that is out of order.
        key: Vec<u8>,
    },
    /// A key or bucket name is empty, or longer than bbolt allows.
    #[error("invalid key size: {size} bytes (bbolt allows 1 to {max})")]
    KeySize {
        /// The size of the key, in bytes.
        size: usize,
        /// The maximum size, in bytes.
        max: usize,
    },
    /// There are more buckets than one root page can hold.
    #[error("too many buckets: the maximum is 65,533")]
    TooManyBuckets,
    /// A value is larger than bbolt allows.
    #[error("value too large: {size} bytes (bbolt allows at most {max})")]
    ValueSize {
        /// The size of the value, in bytes.
        size: usize,
        /// The maximum size, in bytes.
        max: usize,
    },
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Writes a bbolt file, one bucket after another.
#[derive(Debug)]
pub struct BulkWriter<W> {
    pages: Pages<W>,
    /// The only leaf of the root bucket. It maps bucket names to bucket headers.
    root: OpenPage,
}

/// A file that is complete except for its two meta pages.
#[derive(Debug)]
pub struct Finished<W> {
    /// The output, with all pages written.
    pub out: W,
    /// The two meta pages. The caller writes them at offset 0, after all other pages are durable.
    pub metas: Vec<u8>,
    /// The size of the file in bytes, a multiple of the page size.
    pub size: u64,
}

impl<W: Write> BulkWriter<W> {
    /// Starts a file at the beginning of `out`, with two zeroed pages in place of the meta pages.
    pub fn new(out: W, layout: Layout) -> Result<Self, BulkError> {
        let mut pages = Pages { out, layout, next: format::FIRST_DATA_PAGE, head: Vec::new() };
        pages.out.write_all(&vec![0; layout.page_size * 2])?;
        Ok(Self { pages, root: OpenPage::new(Kind::Leaf) })
    }

    /// Starts the next bucket. Buckets must be added in ascending order of their names.
    pub fn bucket(mut self, name: &[u8]) -> Result<BucketWriter<W>, BulkError> {
        check_key("bucket", name, &self.root.last_key)?;
        self.root.last_key = name.to_vec();
        let levels = vec![OpenPage::new(Kind::Leaf)];
        Ok(BucketWriter { writer: self, name: name.to_vec(), levels })
    }

    /// Writes the root bucket and the empty freelist, and returns the meta pages.
    pub fn finish(mut self) -> Result<Finished<W>, BulkError> {
        let root = self.pages.append(&mut self.root)?;
        let freelist = self.pages.append(&mut OpenPage::new(Kind::Freelist))?;
        let meta = |txid| Meta {
            page_size: self.pages.layout.page_size,
            root,
            freelist: Some(freelist),
            high_water: self.pages.next,
            txid: TxId(txid),
        };
        // bbolt stores transaction T on meta page T mod 2. This is the state after two commits.
        let mut metas = meta(2).to_page(0);
        metas.extend(meta(1).to_page(1));
        let size = self.pages.next.0.saturating_mul(self.pages.layout.page_size as u64);
        Ok(Finished { out: self.pages.out, metas, size })
    }
}

/// Writes the pairs of one bucket.
#[derive(Debug)]
pub struct BucketWriter<W> {
    writer: BulkWriter<W>,
    name: Vec<u8>,
    /// The page that is being filled at each tree level. Index 0 is the leaf level.
    levels: Vec<OpenPage>,
}

impl<W: Write> BucketWriter<W> {
    /// Adds a key and its value. Keys must be added in ascending order.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), BulkError> {
        if value.len() > format::VALUE_SIZE_MAX {
            let (size, max) = (value.len(), format::VALUE_SIZE_MAX);
            return Err(BulkError::ValueSize { size, max });
        }
        let limit = self.writer.pages.layout.leaf_bytes;
        let Some(leaf) = self.levels.first_mut() else {
            return Ok(());
        };
        check_key("key", key, &leaf.last_key)?;
        if leaf.count() > 0 && !leaf.has_room(key.len() + value.len(), limit) {
            self.close_page(0)?;
        }
        if let Some(leaf) = self.levels.first_mut() {
            leaf.push(key, value, 0)?;
            leaf.last_key.clear();
            leaf.last_key.extend_from_slice(key);
        }
        Ok(())
    }

    /// Finishes the bucket and returns the writer of the file. A small bucket is stored inline in
    /// the root bucket, as in bbolt (`bucket.go`, `inlineable`).
    pub fn finish(mut self) -> Result<BulkWriter<W>, BulkError> {
        let inline_max = self.writer.pages.layout.page_size / 4;
        let mut value = vec![0; bucket::SIZE];
        match self.levels.as_mut_slice() {
            [leaf] if leaf.used() <= inline_max => {
                leaf.head(PageId(0), 0, &mut value);
                value.extend_from_slice(&leaf.data);
            }
            _ => {
                let root = self.close_tree()?;
                value.clear();
                value.extend_from_slice(&root.0.to_le_bytes());
                value.extend_from_slice(&0_u64.to_le_bytes());
            }
        }
        let root = &mut self.writer.root;
        if !root.has_room(0, usize::MAX) {
            return Err(BulkError::TooManyBuckets);
        }
        root.push(&self.name, &value, leaf::FLAG_BUCKET.into())?;
        Ok(self.writer)
    }

    /// Writes the open page of every level, and returns the root page of the tree.
    fn close_tree(&mut self) -> Result<PageId, BulkError> {
        let mut level = 0;
        loop {
            let is_top = level + 1 == self.levels.len();
            match self.levels.get_mut(level) {
                // A top branch with only one child is dropped, and the child becomes the root.
                Some(top) if is_top => match top.only_child() {
                    Some(child) => return Ok(child),
                    None => return self.writer.pages.append(top),
                },
                Some(_) => self.close_page(level)?,
                None => return Ok(PageId(0)),
            }
            level += 1;
        }
    }

    /// Writes the open page of `level`, and adds it as a child to the level above.
    fn close_page(&mut self, level: usize) -> Result<(), BulkError> {
        let Some(open) = self.levels.get_mut(level) else {
            return Ok(());
        };
        let first_key = open.first_key().to_vec();
        let id = self.writer.pages.append(open)?;
        if level + 1 == self.levels.len() {
            self.levels.push(OpenPage::new(Kind::Branch));
        }
        let limit = self.writer.pages.layout.page_size;
        let is_full =
            |parent: &OpenPage| parent.count() > 1 && !parent.has_room(first_key.len(), limit);
        if self.levels.get(level + 1).is_some_and(is_full) {
            self.close_page(level + 1)?;
        }
        match self.levels.get_mut(level + 1) {
            Some(parent) => parent.push(&first_key, &[], id.0),
            None => Ok(()),
        }
    }
}

fn check_key(what: &'static str, key: &[u8], previous: &[u8]) -> Result<(), BulkError> {
    if key.is_empty() || key.len() > format::KEY_SIZE_MAX {
        return Err(BulkError::KeySize { size: key.len(), max: format::KEY_SIZE_MAX });
    }
    if key <= previous {
        return Err(BulkError::Order { what, key: key.to_vec() });
    }
    Ok(())
}

/// Appends pages to the output and numbers them.
#[derive(Debug)]
struct Pages<W> {
    out: W,
    layout: Layout,
    next: PageId,
    /// A reusable buffer for the header and the elements of the page that is being appended.
    head: Vec<u8>,
}

impl<W: Write> Pages<W> {
    /// Writes `open` to the output, empties it, and returns its page ID.
    fn append(&mut self, open: &mut OpenPage) -> Result<PageId, BulkError> {
        let page_size = self.layout.page_size;
        let used = open.used();
        let pages = used.div_ceil(page_size);
        let id = self.next;
        self.head.clear();
        open.head(id, pages.saturating_sub(1), &mut self.head);
        self.out.write_all(&self.head)?;
        self.out.write_all(&open.data)?;
        let padding = pages.saturating_mul(page_size).saturating_sub(used);
        // `io::repeat` writes one byte at a time if the calling crate is optimised for size.
        self.out.write_all(&vec![0; padding])?;
        open.clear();
        self.next = PageId(id.0.saturating_add(pages as u64));
        Ok(id)
    }
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    Leaf,
    Branch,
    /// The freelist of a new file, which is always empty.
    Freelist,
}

/// A page that is being filled. In the file, the elements precede the keys and values, but their
/// number is known only when the page is full. They are therefore collected separately.
#[derive(Debug)]
struct OpenPage {
    kind: Kind,
    slots: Vec<Slot>,
    data: Vec<u8>,
    /// The greatest key added so far. It is not reset when the page is written.
    last_key: Vec<u8>,
}

/// One element of an open page. The sizes have 32 bits, as in bbolt.
#[derive(Clone, Copy, Debug)]
struct Slot {
    /// Offset of the key in [`OpenPage::data`].
    start: u32,
    key: u32,
    value: u32,
    /// The flags of a leaf element, or the child page ID of a branch element.
    tag: u64,
}

impl OpenPage {
    fn new(kind: Kind) -> Self {
        Self { kind, slots: Vec::new(), data: Vec::new(), last_key: Vec::new() }
    }

    fn count(&self) -> usize {
        self.slots.len()
    }

    /// The current size of the page, in bytes. Leaf and branch elements have the same size.
    fn used(&self) -> usize {
        page::SIZE + self.slots.len() * leaf::SIZE + self.data.len()
    }

    /// Whether one more element with `data` bytes of key and value fits within `limit` bytes.
    fn has_room(&self, data: usize, limit: usize) -> bool {
        let bytes = self.used().saturating_add(leaf::SIZE).saturating_add(data);
        bytes <= limit && self.slots.len() + 1 < format::ELEMENTS_MAX
    }

    fn push(&mut self, key: &[u8], value: &[u8], tag: u64) -> Result<(), BulkError> {
        let narrow = |size: usize| {
            let max = format::VALUE_SIZE_MAX;
            u32::try_from(size).map_err(|_| BulkError::ValueSize { size, max })
        };
        self.slots.push(Slot {
            start: narrow(self.data.len())?,
            key: narrow(key.len())?,
            value: narrow(value.len())?,
            tag,
        });
        self.data.extend_from_slice(key);
        self.data.extend_from_slice(value);
        Ok(())
    }

    fn first_key(&self) -> &[u8] {
        let size = self.slots.first().map_or(0, |slot| slot.key as usize);
        self.data.get(..size).unwrap_or_default()
    }

    /// The child page, if this is a branch with exactly one child.
    fn only_child(&self) -> Option<PageId> {
        match (self.kind, self.slots.as_slice()) {
            (Kind::Branch, [slot]) => Some(PageId(slot.tag)),
            _ => None,
        }
    }

    /// Appends the page header and the elements to `out`, without the keys and values.
    fn head(&self, id: PageId, overflow: usize, out: &mut Vec<u8>) {
        let flags = match self.kind {
            Kind::Leaf => page::FLAG_LEAF,
            Kind::Branch => page::FLAG_BRANCH,
            Kind::Freelist => page::FLAG_FREELIST,
        };
        // Neither conversion can fail: `has_room` limits the count, and `push` limits the size.
        let count = u16::try_from(self.slots.len()).unwrap_or(u16::MAX);
        let overflow = u32::try_from(overflow).unwrap_or(u32::MAX);
        out.extend_from_slice(&id.0.to_le_bytes());
        out.extend_from_slice(&flags.to_le_bytes());
        out.extend_from_slice(&count.to_le_bytes());
        out.extend_from_slice(&overflow.to_le_bytes());
        let mut array = u32::from(count) * ELEMENT_SIZE;
        for slot in &self.slots {
            let position = array.saturating_add(slot.start);
            match self.kind {
                Kind::Leaf => {
                    let flags = u32::try_from(slot.tag).unwrap_or_default();
                    for field in [flags, position, slot.key, slot.value] {
                        out.extend_from_slice(&field.to_le_bytes());
                    }
                }
                Kind::Branch | Kind::Freelist => {
                    out.extend_from_slice(&position.to_le_bytes());
                    out.extend_from_slice(&slot.key.to_le_bytes());
                    out.extend_from_slice(&slot.tag.to_le_bytes());
                }
            }
            array = array.saturating_sub(ELEMENT_SIZE);
        }
    }

    fn clear(&mut self) {
        self.slots.clear();
        self.data.clear();
        // Release the memory that a very large value needed.
        self.data.shrink_to(1 << 20);
    }
}

/// The size of a leaf element and of a branch element, in bytes.
const ELEMENT_SIZE: u32 = 16;
const _: () = assert!(leaf::SIZE == ELEMENT_SIZE as usize && branch::SIZE == leaf::SIZE);
