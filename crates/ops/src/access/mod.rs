//! Access to the cluster, storage, archives and keys.

pub mod agent;
pub mod archive;
pub mod cluster;
mod credentials;
pub mod discovery;
pub mod host_pins;
pub mod key_files;
pub mod key_pin;
pub mod mounts;
pub mod spool;
pub mod store;
pub mod topology;
