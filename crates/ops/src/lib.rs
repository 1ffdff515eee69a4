//! Backup and restore workflows, grouped by what the user does.

pub mod access;
pub mod archive;
pub mod backup;
pub mod cluster;
#[cfg(test)]
mod fixtures;
pub mod inspect;
pub mod local_etcd;
pub mod restore;
pub mod runtime;
pub mod source;

pub use rekindle_capture::hashes as member_hashes;
