//! What can be wrong with a file, said with page and byte offset.

use crate::format::PageId;
use std::io;

/// Why a file could not be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The medium failed; the file itself may be sound.
    #[error("reading {len} bytes at offset {offset} failed: {}", os_text(*.kind, *.os))]
    Read {
        /// Byte offset in the file.
        offset: u64,
        /// Bytes that were asked for.
        len: usize,
        /// What sort of failure.
        kind: io::ErrorKind,
        /// The operating system's number for it, where there is one.
        os: Option<i32>,
    },
    /// Neither of the two metas is there: not a bbolt file, or one whose head is lost.
    #[error("not a bbolt database: {}{first}; no valid second meta page was found at any page size", looks_like_text(.looks_like))]
    NotBolt {
        /// What is wrong with the first meta.
        first: Damage,
        /// What the first bytes suggest that the file is instead.
        looks_like: Option<&'static str>,
    },
    /// The file has no bytes at all.
    #[error("the file is empty")]
    Empty,
    /// A page that is needed is damaged.
    #[error(transparent)]
    Damaged(#[from] Damage),
}

fn looks_like_text(what: &Option<&'static str>) -> String {
    what.map(|what| format!("this looks like {what}; ")).unwrap_or_default()
}

fn os_text(kind: io::ErrorKind, os: Option<i32>) -> String {
    os.map_or_else(|| kind.to_string(), |os| io::Error::from_raw_os_error(os).to_string())
}

impl Error {
    pub(crate) fn read(error: &io::Error, offset: u64, len: usize) -> Self {
        Self::Read { offset, len, kind: error.kind(), os: error.raw_os_error() }
    }
}

/// One thing that is wrong with one page.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("page {page} at offset {offset}: {reason}")]
pub struct Damage {
    /// The page.
    pub page: PageId,
    /// Byte offset in the file: of the page, or of the field in it that is wrong.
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
        /// Bytes in the file.
        have: u64,
        /// Bytes that the page would need.
        want: u64,
    },
    /// The meta's magic number is another one.
    #[error("invalid magic number in the meta page: found {got:#010x}, expected 0xed0cdaed")]
    MetaMagic {
        /// What stands there.
        got: u32,
    },
    /// A version of bbolt's format that there has never been.
    #[error("unsupported bbolt version in the meta page: found {got}, expected 2")]
    MetaVersion {
        /// What stands there.
        got: u32,
    },
    /// The meta's checksum does not fit its bytes.
    #[error("checksum mismatch in the meta page: stored {got:#018x}, computed {want:#018x}")]
    MetaChecksum {
        /// What stands there.
        got: u64,
        /// What the bytes give.
        want: u64,
    },
    /// The meta's page size is none, or is not where the meta was found.
    #[error("invalid page size in the meta page: {got}")]
    MetaPageSize {
        /// What stands there.
        got: u32,
    },
    /// The page header carries another page's number.
    #[error("corrupt database page: the page header has the wrong page ID ({got})")]
    PageId {
        /// What stands there.
        got: u64,
    },
    /// The page is of another kind than its place asks for.
    #[error("unexpected page type: found flags {got:#06x}, expected {want}")]
    PageKind {
        /// What stands there.
        got: u16,
        /// The kind in words.
        want: &'static str,
    },
    /// A page number outside the file's pages.
    #[error(
        "corrupt database page: a reference to page {got} is outside the valid range \
         2..{high_water}"
    )]
    PageOutside {
        /// The number.
        got: u64,
        /// The first page id that was never used.
        high_water: u64,
    },
    /// The page claims more overflow pages than the file has, or than any etcd writes.
    #[error(
        "invalid overflow count: {overflow} overflow pages do not fit into a database of \
         {high_water} pages"
    )]
    Overflow {
        /// What the header says.
        overflow: u32,
        /// The first page id that was never used.
        high_water: u64,
    },
    /// More elements than the page has room for.
    #[error("invalid element count: {count} elements do not fit into {room} bytes")]
    Elements {
        /// What the header says.
        count: usize,
        /// Bytes behind the header.
        room: usize,
    },
    /// An element's key or value lies outside the page or over another's.
    #[error(
        "corrupt database page: element {index} ({size} bytes at position {position}) is \
             outside the page or overlaps another element"
    )]
    ElementBounds {
        /// Its place in the page.
        index: usize,
        /// Offset of the key in the page.
        position: usize,
        /// Bytes of key and value.
        size: u64,
    },
    /// An element's flags are neither "value" nor "bucket".
    #[error("corrupt database page: element {index} has invalid flags {got:#x}")]
    ElementFlags {
        /// Its place in the page.
        index: usize,
        /// What stands there.
        got: u32,
    },
    /// A key without bytes.
    #[error("corrupt database page: element {index} has an empty key")]
    EmptyKey {
        /// Its place in the page.
        index: usize,
    },
    /// Keys do not ascend.
    #[error(
        "corrupt database page (keys out of order): the key of element {index} is not greater \
         than the previous key"
    )]
    KeyOrder {
        /// Its place in the page.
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
    /// A tree deeper than any file can need: a cycle.
    #[error(
        "corrupt database: the B+tree is more than {max} levels deep, so its pages probably form \
         a cycle"
    )]
    TooDeep {
        /// The limit.
        max: usize,
    },
    /// Buckets are nested more deeply than the supported limit.
    #[error("buckets are nested more than {max} levels deep")]
    NestedTooDeep {
        /// The limit.
        max: usize,
    },
    /// A second reference to the page.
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
    /// The freelist names a page twice or out of order.
    #[error(
        "corrupt list of free pages: entry {index} (page {got}) is not greater than the \
             previous entry"
    )]
    FreelistOrder {
        /// Its place in the list.
        index: u64,
        /// The page named.
        got: u64,
    },
    /// A bucket's value is too short for its header.
    #[error(
        "corrupt database page: element {index} is a bucket of {size} bytes, which is shorter \
         than a bucket header"
    )]
    BucketHeader {
        /// Its place in the page.
        index: usize,
        /// Bytes of the value.
        size: usize,
    },
    /// An inline bucket is damaged.
    #[error("corrupt inline bucket: {0}")]
    Inline(Box<Reason>),
    /// The root bucket holds a plain value.
    #[error(
        "corrupt database page: element {index} is a plain value, but the root bucket may contain \
         only buckets"
    )]
    PlainValueInRoot {
        /// Its place in the page.
        index: usize,
    },
}

impl Damage {
    pub(crate) fn new(page: PageId, offset: u64, reason: Reason) -> Self {
        Self { page, offset, reason }
    }
}
