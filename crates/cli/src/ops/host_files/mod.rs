//! Backup and restore of host files, such as certificates and manifests.
//!
//! Invariants of a restore: no file is written outside the target directory, no existing file is
//! lost, and no secret is readable by other users at any point.

pub(crate) mod certificates;
pub mod collect;
mod write;

pub use certificates::certificates;
pub use collect::{CollectedFiles, collect, default_paths};
pub use write::{
    Difference, FileRestoreError, FileRestoreOptions, RestoredFiles, differences, restore_files,
};
