//! Restores a database as a new cluster. [`plan()`] makes the decisions, [`rebuild()`] writes the
//! new database, and [`directory()`] lists the other files. [`copy()`] writes a database without
//! changes.

mod compact;
mod directory;
pub mod plan;
mod rebuild;
mod unknown_leases;

pub use crate::records::{Records, RecordsFault};
pub use compact::{Compactor, Survivors};
pub use directory::{Content, Directory, PlannedFile, Root, directory, learner_wal};
pub use plan::{
    AlarmAction, Bump, BumpRequest, DEFAULT_BUMP, DEFAULT_QUOTA, LeaseAction, Plan, Request,
    SourceFacts, bump_above, default_token, plan,
};
pub use rebuild::{RebuildError, Rebuilt, Source, copy, rebuild};
pub use unknown_leases::{KnownLeases, UNKNOWN_LEASE_S};
