//! Pure planning functions. They decide from listings and perform no I/O.

pub(crate) mod cover;
pub(crate) mod entry;
pub(crate) mod log_needs;
pub(crate) mod merge;
pub(crate) mod order;
pub(crate) mod retain;
pub(crate) mod reuse;
pub(crate) mod succession;
pub(crate) mod verdict;
