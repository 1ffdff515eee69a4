//! Identifies a database from the first bytes of a file or stream.

use rekindle_bolt::Db;

/// Number of bytes that hold both meta pages, for page sizes up to 64 KiB.
pub const HEAD_BYTES: usize = 128 << 10;

/// bbolt's magic number and its offset in a meta page (bbolt `db.go`).
const MAGIC: [u8; 4] = 0xED0C_DAED_u32.to_le_bytes();
const MAGIC_OFFSET: usize = 16;
/// Number of bytes that hold the page header and the fields of one meta page.
const META_BYTES: usize = 128;

/// Whether `head` has bbolt's magic number at its usual offset.
pub fn has_magic(head: &[u8]) -> bool {
    head.get(MAGIC_OFFSET..).is_some_and(|rest| rest.starts_with(&MAGIC))
}

/// Whether `head` is the start of a file that age encrypted, in binary form or with ASCII armor.
pub fn is_age_file(head: &[u8]) -> bool {
    head.starts_with(b"age-encryption.org/")
        || head.trim_ascii_start().starts_with(b"-----BEGIN AGE ENCRYPTED FILE-----")
}

/// The size of the database in bytes, according to the meta pages in `head`. A snapshot's SHA-256
/// is at this offset.
///
/// # Errors
/// `head` has no valid meta page.
pub fn declared_size(head: &[u8]) -> Result<u64, rekindle_bolt::Error> {
    Db::open(head.to_vec()).map(|db| db.size())
}

/// Bytes that precede a database, such as a banner or a log line from the command that copied it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the database is preceded by {count} {}{}",
    if *.count == 1 { "byte" } else { "bytes" },
    if *.is_text { " of text" } else { "" }
)]
pub struct LeadingBytes {
    /// The offset at which the database begins.
    pub count: usize,
    /// Whether the bytes are UTF-8 text.
    pub is_text: bool,
}

impl LeadingBytes {
    /// Finds a database that begins after the start of `head`.
    pub fn find(head: &[u8]) -> Option<Self> {
        let is_start = |meta: &[u8]| has_magic(meta) && declared_size(meta).is_ok();
        let count = head.windows(META_BYTES).position(is_start).filter(|count| *count > 0)?;
        let is_text = str::from_utf8(head.get(..count)?).is_ok_and(|text| !text.contains('\0'));
        Some(Self { count, is_text })
    }
}
