//! The offset of every field in a bbolt file. A test compares the tables below with the constants.
//! All integers are little-endian. bbolt writes the host's byte order, so a big-endian file is not
//! portable, and is rejected because its magic number does not match.
//!
//! A file is a sequence of pages; page N begins at byte N x page size. A page may extend over
//! `overflow` further pages. Source: bbolt `internal/common/{page,meta,inode,bucket}.go`.
//!
//! ```text
//! page header (16 bytes)
//!    0  8  id
//!    8  2  flags
//!   10  2  count
//!   12  4  overflow
//! meta, after the page header (64 bytes)
//!    0  4  magic
//!    4  4  version
//!    8  4  page size
//!   12  4  flags
//!   16  8  root page
//!   24  8  root sequence
//!   32  8  freelist page
//!   40  8  high-water page
//!   48  8  transaction
//!   56  8  checksum
//! branch element (16 bytes)
//!    0  4  position
//!    4  4  key size
//!    8  8  child page
//! leaf element (16 bytes)
//!    0  4  flags
//!    4  4  position
//!    8  4  key size
//!   12  4  value size
//! bucket header (16 bytes)
//!    0  8  root page
//!    8  8  sequence
//! ```
//!
//! `position` counts from the start of its own element. A bucket header whose root page is 0 is
//! followed by the bucket's only page, inline, with page id 0.

use std::fmt;

/// The number of a page: its byte offset divided by the page size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PageId(pub u64);

impl fmt::Display for PageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The ID of a bbolt write transaction. Each commit increases it by one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TxId(pub u64);

/// One row of a layout table: the offset, size and name of a field.
pub type Row = (usize, usize, &'static str);

/// Byte offsets of the fields of the header that starts every page.
pub mod page {
    /// Offset of the page ID. The ID is 0 in an inline page.
    pub const ID: usize = 0;
    /// Offset of the flags. Exactly one of the `FLAG_*` bits is set.
    pub const FLAGS: usize = ID + 8;
    /// Offset of the number of elements.
    pub const COUNT: usize = FLAGS + 2;
    /// Offset of the number of overflow pages that follow the page.
    pub const OVERFLOW: usize = COUNT + 2;
    /// The size of the header, in bytes.
    pub const SIZE: usize = OVERFLOW + 4;
    /// The layout, as shown in the documentation of [`crate::format`].
    pub const TABLE: [super::Row; 4] = [
        (ID, FLAGS - ID, "id"),
        (FLAGS, COUNT - FLAGS, "flags"),
        (COUNT, OVERFLOW - COUNT, "count"),
        (OVERFLOW, SIZE - OVERFLOW, "overflow"),
    ];
    const _: () = assert!(SIZE == 16);

    /// Marks a branch page: an inner node of a tree.
    pub const FLAG_BRANCH: u16 = 0x01;
    /// Marks a leaf page, which holds keys and values.
    pub const FLAG_LEAF: u16 = 0x02;
    /// Marks one of the two meta pages.
    pub const FLAG_META: u16 = 0x04;
    /// Marks the page that lists the free pages.
    pub const FLAG_FREELIST: u16 = 0x10;
}

/// Byte offsets of the fields of a meta page, counted from the end of the page header.
pub mod meta {
    /// Offset of the magic number, [`MAGIC_VALUE`].
    pub const MAGIC: usize = 0;
    /// Offset of the format version, [`VERSION_VALUE`].
    pub const VERSION: usize = MAGIC + 4;
    /// Offset of the page size in bytes.
    pub const PAGE_SIZE: usize = VERSION + 4;
    /// Offset of the flags, which are unused and 0.
    pub const FLAGS: usize = PAGE_SIZE + 4;
    /// Offset of the root bucket's root page ID.
    pub const ROOT: usize = FLAGS + 4;
    /// Offset of the root bucket's sequence number.
    pub const SEQUENCE: usize = ROOT + 8;
    /// Offset of the freelist's page ID, which may be [`NO_FREELIST`].
    pub const FREELIST: usize = SEQUENCE + 8;
    /// Offset of the high-water mark: the first page ID that was never used, and so the logical
    /// size of the file in pages.
    pub const HIGH_WATER: usize = FREELIST + 8;
    /// Offset of the ID of the transaction that wrote the meta page.
    pub const TXID: usize = HIGH_WATER + 8;
    /// Offset of the checksum: the 64-bit FNV-1a of the preceding fields.
    pub const CHECKSUM: usize = TXID + 8;
    /// The size of the meta structure, in bytes.
    pub const SIZE: usize = CHECKSUM + 8;
    /// The layout, as shown in the documentation of [`crate::format`].
    pub const TABLE: [super::Row; 10] = [
        (MAGIC, VERSION - MAGIC, "magic"),
        (VERSION, PAGE_SIZE - VERSION, "version"),
        (PAGE_SIZE, FLAGS - PAGE_SIZE, "page size"),
        (FLAGS, ROOT - FLAGS, "flags"),
        (ROOT, SEQUENCE - ROOT, "root page"),
        (SEQUENCE, FREELIST - SEQUENCE, "root sequence"),
        (FREELIST, HIGH_WATER - FREELIST, "freelist page"),
        (HIGH_WATER, TXID - HIGH_WATER, "high-water page"),
        (TXID, CHECKSUM - TXID, "transaction"),
        (CHECKSUM, SIZE - CHECKSUM, "checksum"),
    ];
    const _: () = assert!(SIZE == 64);

    /// The magic number of a bbolt file.
    pub const MAGIC_VALUE: u32 = 0xED0C_DAED;
    /// The only format version that bbolt has written.
    pub const VERSION_VALUE: u32 = 2;
    /// The freelist page ID of a file that stores no freelist, as with etcd on Linux. bbolt then
    /// rebuilds the freelist when it opens the file.
    pub const NO_FREELIST: u64 = u64::MAX;
}

/// Byte offsets of the fields of a branch element.
pub mod branch {
    /// Offset of the key's position, which is counted from the start of the element.
    pub const POSITION: usize = 0;
    /// Offset of the key's size in bytes.
    pub const KEY_SIZE: usize = POSITION + 4;
    /// Offset of the child's page ID.
    pub const CHILD: usize = KEY_SIZE + 4;
    /// The size of a branch element, in bytes.
    pub const SIZE: usize = CHILD + 8;
    /// The layout, as shown in the documentation of [`crate::format`].
    pub const TABLE: [super::Row; 3] = [
        (POSITION, KEY_SIZE - POSITION, "position"),
        (KEY_SIZE, CHILD - KEY_SIZE, "key size"),
        (CHILD, SIZE - CHILD, "child page"),
    ];
    const _: () = assert!(SIZE == 16);
}

/// Byte offsets of the fields of a leaf element. The value is stored directly after its key.
pub mod leaf {
    /// Offset of the flags, which are [`FLAG_BUCKET`] or 0.
    pub const FLAGS: usize = 0;
    /// Offset of the key's position, which is counted from the start of the element.
    pub const POSITION: usize = FLAGS + 4;
    /// Offset of the key's size in bytes.
    pub const KEY_SIZE: usize = POSITION + 4;
    /// Offset of the value's size in bytes.
    pub const VALUE_SIZE: usize = KEY_SIZE + 4;
    /// The size of a leaf element, in bytes.
    pub const SIZE: usize = VALUE_SIZE + 4;
    /// The layout, as shown in the documentation of [`crate::format`].
    pub const TABLE: [super::Row; 4] = [
        (FLAGS, POSITION - FLAGS, "flags"),
        (POSITION, KEY_SIZE - POSITION, "position"),
        (KEY_SIZE, VALUE_SIZE - KEY_SIZE, "key size"),
        (VALUE_SIZE, SIZE - VALUE_SIZE, "value size"),
    ];
    const _: () = assert!(SIZE == 16);

    /// Marks an element whose value is a bucket.
    pub const FLAG_BUCKET: u32 = 0x01;
}

/// Byte offsets of the fields of a bucket header, which starts the value of a bucket.
pub mod bucket {
    /// Offset of the bucket's root page ID. The ID is 0 for an inline bucket.
    pub const ROOT: usize = 0;
    /// Offset of the bucket's sequence number, which etcd leaves at 0.
    pub const SEQUENCE: usize = ROOT + 8;
    /// The size of the bucket header, in bytes.
    pub const SIZE: usize = SEQUENCE + 8;
    /// The layout, as shown in the documentation of [`crate::format`].
    pub const TABLE: [super::Row; 2] =
        [(ROOT, SEQUENCE - ROOT, "root page"), (SEQUENCE, SIZE - SEQUENCE, "sequence")];
    const _: () = assert!(SIZE == 16);
}

/// The smallest page size that bbolt detects (`db.go`, getPageSizeFromSecondMeta).
pub const PAGE_SIZE_MIN: usize = 1024;
/// The largest page size that bbolt detects.
pub const PAGE_SIZE_MAX: usize = 1024 << 14;
/// A page holds fewer elements than this (bbolt `node.go`, write).
pub const ELEMENTS_MAX: usize = 0xFFFF;
/// Longest key that bbolt accepts (bbolt `bucket.go`, MaxKeySize).
pub const KEY_SIZE_MAX: usize = 32768;
/// Longest value that bbolt accepts (bbolt `bucket.go`, MaxValueSize).
pub const VALUE_SIZE_MAX: usize = (1 << 31) - 2;
/// The first page after the two meta pages.
pub const FIRST_DATA_PAGE: PageId = PageId(2);

/// Maximum supported tree depth. A deeper tree would need more than 2^32 pages, even with only two
/// children per branch.
pub const DEPTH_MAX: usize = 32;
/// Maximum supported nesting of buckets. etcd uses one level below the root.
pub const NESTING_MAX: usize = 8;
/// Maximum size of a page with its overflow pages, in bytes. etcd limits a request to 1.5 MiB by
/// default, and bbolt splits a leaf after two large records.
pub const PAGE_BYTES_MAX: u64 = 512 << 20;

/// The 64-bit FNV-1a hash, which is the checksum of a meta page.
pub(crate) fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documented_layout_matches_the_constants() {
        let tables: [(&str, usize, &[Row]); 5] = [
            ("page header", page::SIZE, &page::TABLE),
            ("meta, after the page header", meta::SIZE, &meta::TABLE),
            ("branch element", branch::SIZE, &branch::TABLE),
            ("leaf element", leaf::SIZE, &leaf::TABLE),
            ("bucket header", bucket::SIZE, &bucket::TABLE),
        ];
        let mut text = String::from("//! ```text\n");
        for (name, size, rows) in tables {
            text += &format!("//! {name} ({size} bytes)\n");
            for (offset, size, field) in rows {
                text += &format!("//! {offset:>4} {size:>2}  {field}\n");
            }
        }
        text += "//! ```\n";
        let source = include_str!("format.rs");
        assert!(source.contains(&text), "the module documentation should contain\n{text}");
    }

    #[test]
    fn fnv1a_of_known_vectors() {
        // http://www.isthe.com/chongo/tech/comp/fnv/ test vectors.
        assert_eq!(fnv1a(b""), 0xcbf2_9ce4_8422_2325);
        assert_eq!(fnv1a(b"a"), 0xaf63_dc4c_8601_ec8c);
        assert_eq!(fnv1a(b"foobar"), 0x8594_4171_f739_67e8);
    }
}
