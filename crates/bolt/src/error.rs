//! Errors of a bbolt file. Corruption is reported with its page and byte offset.

use crate::format::PageId;
use std::io;

/// Why a file could not be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A read failed. The file itself may be intact.
    #[error("reading {len} bytes at offset {offset} failed: {}", os_text(*.kind, *.os))]
    Read {
        /// Byte offset in the file.
        offset: u64,
        /// Number of bytes requested.
        len: usize,
        /// The kind of the I/O error.
        kind: io::ErrorKind,
        /// The operating system's error code, if there is one.
        os: Option<i32>,
    },
    /// Neither meta page is valid: this is not a bbolt file, or its beginning is destroyed.
    #[error("not a bbolt database{}{first}; the second meta page is also invalid or missing", looks_like_text(.looks_like))]
    NotBolt {
        /// Why the first meta page is invalid.
        first: Damage,
        /// The file type that the first bytes suggest, such as gzip.
        looks_like: Option<&'static str>,
    },
    /// The file is empty.
    #[error("the file is empty")]
    Empty,
    /// A required page is corrupt.
    #[error(transparent)]
    Damaged(#[from] Damage),
}

fn looks_like_text(what: &Option<&'static str>) -> String {
    what.map_or_else(
        || ": ".to_owned(),
        |what| format!(" (etcd's file format). This looks like {what}. Details: "),
    )
}

fn os_text(kind: io::ErrorKind, os: Option<i32>) -> String {
    os.map_or_else(|| kind.to_string(), |os| io::Error::from_raw_os_error(os).to_string())
}

impl Error {
    pub(crate) fn read(error: &io::Error, offset: u64, len: usize) -> Self {
        Self::Read { offset, len, kind: error.kind(), os: error.raw_os_error() }
    }
}

/// One problem in one page.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("page {page} at offset {offset}: {reason}")]
pub struct Damage {
    /// The corrupt page.
    pub page: PageId,
    /// Byte offset in the file of the page, or of the invalid field in it.
    pub offset: u64,
    /// What is wrong.
    pub reason: Reason,
}

/// The reasons for a [`Damage`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Reason {
    /// The file ends inside the page.
    #[error("unexpected end of file: the file has {have} bytes, but the page requires {want}")]
    FileEnds {
        /// The size of the file, in bytes.
        have: u64,
        /// The file size that the page requires, in bytes.
        want: u64,
    },
    /// The meta page has the wrong magic number.
    #[error("invalid magic number in the meta page: found {got:#010x}, expected 0xed0cdaed")]
    MetaMagic {
        /// The stored magic number.
        got: u32,
    },
    /// The meta page has an unknown format version.
    #[error("unsupported bbolt version in the meta page: found {got}, expected 2")]
    MetaVersion {
        /// The stored version.
        got: u32,
    },
    /// The checksum of the meta page does not match its content.
    #[error("checksum mismatch in the meta page: stored {got:#018x}, computed {want:#018x}")]
    MetaChecksum {
        /// The stored checksum.
        got: u64,
        /// The computed checksum.
        want: u64,
    },
    /// The page size in a meta page is invalid, or differs from that in the other meta page.
    #[error("invalid page size in the meta page: {got}")]
    MetaPageSize {
        /// The stored page size.
        got: u32,
    },
    /// The page header has the ID of another page.
    #[error("corrupt database page: the page header has the wrong page ID ({got})")]
    PageId {
        /// The stored page ID.
        got: u64,
    },
    /// The page has another type than expected.
    #[error("unexpected page type: found flags {got:#06x}, expected {want}")]
    PageKind {
        /// The stored page flags.
        got: u16,
        /// A description of the expected type.
        want: &'static str,
    },
    /// A reference points outside the file's data pages.
    #[error(
        "corrupt database page: a reference to page {got} is outside the valid range \
         2..{high_water}"
    )]
    PageOutside {
        /// The referenced page ID.
        got: u64,
        /// The first page id that was never used.
        high_water: u64,
    },
    /// The overflow pages extend past the last page, or exceed [`crate::format::PAGE_BYTES_MAX`].
    #[error(
        "invalid overflow count: {overflow} overflow pages do not fit into a database of \
         {high_water} pages"
    )]
    Overflow {
        /// The overflow count in the page header.
        overflow: u32,
        /// The first page id that was never used.
        high_water: u64,
    },
    /// The page header counts more elements than fit into the page.
    #[error("invalid element count: {count} elements do not fit into {room} bytes")]
    Elements {
        /// The stored element count.
        count: usize,
        /// Bytes available after the header.
        room: usize,
    },
    /// An element's key or value is outside the page, or overlaps another element's.
    #[error(
        "corrupt database page: element {index} ({size} bytes at position {position}) is \
             outside the page or overlaps another element"
    )]
    ElementBounds {
        /// The index of the element in the page.
        index: usize,
        /// Offset of the key in the page.
        position: usize,
        /// The size of the key and the value together, in bytes.
        size: u64,
    },
    /// An element's flags are neither "value" nor "bucket".
    #[error("corrupt database page: element {index} has invalid flags {got:#x}")]
    ElementFlags {
        /// The index of the element in the page.
        index: usize,
        /// The stored flags.
        got: u32,
    },
    /// An element has an empty key.
    #[error("corrupt database page: element {index} has an empty key")]
    EmptyKey {
        /// The index of the element in the page.
        index: usize,
    },
    /// A key is not greater than the previous key.
    #[error(
        "corrupt database page (keys out of order): the key of element {index} is not greater \
         than the previous key"
    )]
    KeyOrder {
        /// The index of the element in the page.
        index: usize,
    },
    /// The first key is below the separator in the parent page.
    #[error(
        "corrupt database page (keys out of order): the first key is below the key range that \
             the parent page gives this page"
    )]
    BelowSeparator,
    /// A key is not below the next separator in the parent page.
    #[error(
        "corrupt database page (keys out of order): the last key is above the key range that \
             the parent page gives this page"
    )]
    AboveSeparator,
    /// A branch page without children.
    #[error("corrupt database page: the branch page has no child pages")]
    EmptyBranch,
    /// A leaf page without keys that is not a bucket's root.
    #[error(
        "corrupt database page: the leaf page has no keys, but only the root page of a bucket may \
         be empty"
    )]
    EmptyLeaf,
    /// A tree is deeper than any valid file needs, which suggests a cycle.
    #[error(
        "corrupt database: the B+tree is more than {max} levels deep, so its pages probably form \
         a cycle"
    )]
    TooDeep {
        /// The maximum depth.
        max: usize,
    },
    /// Buckets are nested more deeply than the supported limit.
    #[error("buckets are nested more than {max} levels deep")]
    NestedTooDeep {
        /// The maximum nesting.
        max: usize,
    },
    /// The page is referenced more than once.
    #[error("corrupt database: the page is referenced twice")]
    ReachedTwice,
    /// The page is both in use and on the freelist.
    #[error("corrupt database: the page is in use, but is also on the list of free pages")]
    ReachedButFree,
    /// The page is neither in use nor free.
    #[error(
        "corrupt database: the page is unreachable (neither in use nor on the list of free pages)"
    )]
    Lost,
    /// The freelist has a duplicate entry, or its entries are out of order.
    #[error(
        "corrupt list of free pages: entry {index} (page {got}) is not greater than the \
             previous entry"
    )]
    FreelistOrder {
        /// The index of the entry in the freelist.
        index: u64,
        /// The page ID in that entry.
        got: u64,
    },
    /// A bucket's value is too short for its header.
    #[error(
        "corrupt database page: element {index} is a bucket of {size} bytes, which is shorter \
         than a bucket header"
    )]
    BucketHeader {
        /// The index of the element in the page.
        index: usize,
        /// The size of the value, in bytes.
        size: usize,
    },
    /// An inline bucket is corrupt.
    #[error("corrupt inline bucket: {0}")]
    Inline(Box<Reason>),
    /// The root bucket holds a plain value.
    #[error(
        "corrupt database page: element {index} is a plain value, but the root bucket may contain \
         only buckets"
    )]
    PlainValueInRoot {
        /// The index of the element in the page.
        index: usize,
    },
}

impl Damage {
    pub(crate) fn new(page: PageId, offset: u64, reason: Reason) -> Self {
        Self { page, offset, reason }
    }
}
