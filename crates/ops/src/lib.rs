//! Backup and restore workflows.

pub mod access;
pub mod archive;
pub mod arguments;
pub mod at_rest;
pub mod browse;
pub mod calls;
pub mod capture;
pub mod completion;
pub mod configured;
pub mod context;
pub mod defragment;
pub mod drill;
pub mod error;
pub mod etcdctl;
#[cfg(test)]
mod fixtures;
pub mod hashkv;
pub mod history_records;
pub mod host_files;
pub mod import;
pub mod init;
pub mod journal;
pub mod kubernetes;
pub mod local_etcd;
pub mod old_versions;
pub mod options;
pub mod outcome;
pub mod point_names;
pub mod preflight;
pub mod prune_snapshots;
pub mod put_back;
pub mod recording;
pub mod report;
pub mod restore;
pub mod salvage;
pub mod save;
pub mod snapshots;
pub mod source;
pub mod status;
pub mod storage_check;
pub mod text;
pub mod time;
pub mod ui;
pub mod undelete;
pub mod undo;

pub use rekindle_capture::hashes as member_hashes;
