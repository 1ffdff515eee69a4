//! Workflows that read a backup or a cluster, and change nothing.

pub mod browse;
pub mod hashkv;
pub mod status;
