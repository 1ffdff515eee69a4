//! Workflows that restore data: into data directories, a running cluster or a temporary etcd.

pub mod data_dir;
pub mod drill;
pub mod history_records;
pub mod journal;
pub mod opening;
pub mod put_back;
pub mod salvage;
pub mod undo;
