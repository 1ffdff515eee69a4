//! Backup and restore workflows.

pub(crate) mod access;
pub(crate) mod browse;
pub(crate) mod calls;
pub(crate) mod capture;
pub(crate) mod configured;
pub(crate) mod context;
pub mod defragment;
pub(crate) mod drill;
pub(crate) mod error;
#[cfg(test)]
mod fixtures;
pub mod host_files;
pub(crate) mod import;
pub(crate) mod init;
pub(crate) mod options;
pub(crate) mod outcome;
pub(crate) mod preflight;
pub(crate) mod prune_snapshots;
pub(crate) mod put_back;
pub(crate) mod recording;
pub(crate) mod report;
pub(crate) mod restore;
pub(crate) mod save;
pub(crate) mod snapshots;
pub(crate) mod source;
pub(crate) mod status;
pub(crate) mod storage_check;
pub(crate) mod text;
pub(crate) mod time;
pub(crate) mod ui;
