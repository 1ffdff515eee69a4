//! The binary format of archive objects. JSON objects are defined elsewhere.
//!
//! An object is an unencrypted [`Header`] followed by a body. The plaintext body starts with a
//! digest of the header's facts, so a body cannot be moved under a different header. See [`run`]
//! and [`base`] for the contents of bodies. docs/internals/format.md has the layout tables, and a test
//! compares them with the constants here.
//!
//! Invariants: this module does no I/O, reads no clock and uses no randomness. It never panics on
//! any input, never allocates an unbounded size taken from the input, and never accepts an unknown
//! version, kind or flag.
#![cfg_attr(
    not(test),
    deny(
        clippy::indexing_slicing,
        clippy::unwrap_used,
        clippy::expect_used,
        clippy::panic,
        clippy::cast_possible_truncation,
        clippy::cast_possible_wrap,
        clippy::cast_sign_loss
    )
)]

pub mod base;
pub mod block;
pub(crate) mod cursor;
mod digest;
mod error;
pub mod files;
pub mod filter;
pub mod header;
mod id;
pub mod keys;
pub mod run;
pub mod segment;
pub mod witness;

pub(crate) use cursor::{Cursor, EncodeExt};
pub use digest::{DIGEST_LEN, DigestDomain, Hasher};
pub(crate) use digest::{LogDigest, ValueDigester};
pub use error::FormatError;
pub use header::{Header, ObjectFacts, ObjectKind};
pub use id::{ArchiveId, ObjectId, TimelineId};
pub(crate) use id::{hex, parse_hex};
pub use keys::{Fingerprint, Generation};

/// One row of a layout table: offset, size in bytes, and field name.
pub type LayoutRow = (usize, usize, &'static str);
