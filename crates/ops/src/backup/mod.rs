//! Workflows that set up and take backups.

pub mod capture;
pub mod host_files;
pub mod init;
pub mod preflight;
pub mod prune_snapshots;
pub mod save;
