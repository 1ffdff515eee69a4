//! Builds, installs and rolls back etcd data directories, and writes snapshot files.
//!
//! - [`Disk`] is the file system interface, and [`RealDisk`] its real implementation.
//! - [`restore()`] builds a new data directory next to the old one, and swaps them. [`resume`] and
//!   [`roll_back`] finish or undo an interrupted restore.
//! - [`Fence`] keeps etcd from starting on a directory until the fence is removed.
//! - [`NewSnapshot`] is a snapshot file that gets its name only when it is complete.
//!
//! This crate guarantees three things. An old data directory is never deleted or modified. A new
//! directory is installed only when it is complete and durable. etcd cannot start while old and new
//! files are mixed.

mod assemble;
mod digest;
mod disk;
mod error;
mod fence;
mod files;
mod journal;
mod owner;
mod paths;
mod read_ahead;
mod real;
pub mod restore;
mod snapshot;
mod source;
mod swap;

pub use assemble::{assemble, assemble_learner};
pub use digest::SnapshotDigest;
pub use disk::{Disk, Identity, Lock, NewFile, Stat};
pub use error::Error;
pub use fence::{Fence, Fenced, ORIGIN_FILE, fence_at};
pub use paths::{Place, WalPlace};
pub use real::{RealDisk, free_space};
pub use restore::{
    Ended, Job, Progress, ProgressWriter, Restored, Target, Undo, check_resume, check_target,
    plan_roll_back, restore, resume, roll_back,
};
pub use snapshot::{Database, NewSnapshot, file_digest, is_in_use};
pub use source::FileSource;
