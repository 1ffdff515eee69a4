//! Access to the cluster, storage, archives and keys.

pub(crate) mod archive;
pub(crate) mod cluster;
mod credentials;
pub(crate) mod discovery;
pub(crate) mod key_files;
pub(crate) mod key_pin;
pub(crate) mod manifest;
pub(crate) mod mounts;
pub(crate) mod spool;
pub(crate) mod store;
