//! The integration tests of the archive that run real object stores.

#[path = "../keyspaces/mod.rs"]
mod keyspaces;
#[path = "../store_check/mod.rs"]
mod store_check;

mod aws_profiles;
mod mocked;
mod old_versions;
mod real_object_lock;
mod real_stores;
mod retention_policy;
mod reverted_writer;
