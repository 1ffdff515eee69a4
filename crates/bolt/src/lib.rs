//! Reads, checks and bulk-writes bbolt files. This crate knows nothing about etcd.
//!
//! - [`Db`] opens a file through [`ReadAt`], and finds its page size and newest meta page.
//! - [`Scan`] walks one bucket in key order. It validates each page before using it. After an
//!   error, the next call continues after the corrupt page.
//! - [`check()`] walks all buckets and reports every problem.
//! - [`salvage`] finds the valid pages of a file whose tree or meta pages are corrupt.
//! - [`BulkWriter`] writes a new file sequentially from sorted pairs.
//!
//! Whatever a file contains, this crate does not panic, does not allocate memory based only on a
//! size in the file, and does not follow two references to the same page. It never modifies an
//! existing file.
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

mod bulk;
pub mod check;
mod db;
mod error;
pub mod format;
mod meta;
mod page;
mod pageset;
mod read_ahead;
pub mod salvage;
mod scan;
mod source;

pub use bulk::{BucketWriter, BulkError, BulkWriter, Finished, Layout};
pub use check::{Halt, Part, Report, Usage, Visit, check};
pub use db::{Bucket, Db};
pub use error::{Damage, Error, Reason};
pub use format::{PageId, TxId};
pub use meta::Meta;
pub use page::{Branch, Leaf, Pair};
pub use scan::Scan;
pub use source::{Piece, ReadAt, read_one_by_one};
