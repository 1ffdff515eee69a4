//! Workflows that query and maintain a running cluster.

pub mod defragment;
pub mod etcdctl;
pub mod live_keys;
