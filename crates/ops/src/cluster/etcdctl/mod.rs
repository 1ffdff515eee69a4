//! The workflows that have the names, columns and JSON of etcdctl 3.6.

pub mod cluster;
pub mod defrag;
pub mod endpoint;
pub mod report;
mod targets;
