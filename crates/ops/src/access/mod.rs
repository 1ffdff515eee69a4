//! Access to the cluster, storage, archives and keys.

pub mod agent;
pub mod archive;
pub mod arguments;
pub mod cluster;
mod credentials;
pub mod discovery;
pub mod expected_cluster;
pub mod expiry;
pub mod host_pins;
pub mod key_files;
pub mod key_pin;
pub mod kubernetes;
pub mod mounts;
pub mod old_versions;
pub mod snapshots;
pub mod spool;
pub mod storage_check;
pub mod store;
pub mod topology;
