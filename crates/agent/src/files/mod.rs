//! Backup and restore of host files, such as certificates and manifests.
//!
//! Invariants of a restore: no file is written outside the target directory, no existing file is
//! lost, and no secret is readable by other users at any point.

mod certificates;
mod collect;
mod put;

pub use certificates::{Certificate, certificates};
pub use collect::{Collected, USUAL, at_rest_config, collect, usual};
pub use put::{Difference, Put, PutFault, Putting, differences, put};
