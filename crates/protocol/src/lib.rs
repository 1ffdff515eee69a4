//! The messages and files that Rekindle processes exchange.
//!
//! The writer and the reader share each type, so a renamed field fails to compile. Serialised names
//! are a released interface.

pub mod assessment;
pub mod auto_recovery;
pub mod capture;
pub mod diagnostics;
pub mod escape;
pub mod exit;
pub mod failure_kind;
pub mod health;
pub mod host_files;
pub mod jobs;
pub mod pause;
pub mod protection;
pub mod restore_job;
pub mod restore_point;
pub mod suggestion;
