//! Backup and restore of host files, such as certificates and manifests.
//!
//! Invariants of a restore: no file is written outside the target directory, no existing file is
//! lost, and no secret is readable by other users at any point.

mod certificates;
mod collect;
mod put;

pub use certificates::{Certificate, certificates};
pub use collect::{CollectedFiles, DEFAULT_PATHS, at_rest_config, collect, default_paths};
pub use put::{
    Difference, FileRestoreError, FileRestoreOptions, RestoredFiles, differences, restore_files,
};
