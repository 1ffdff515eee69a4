//! The integration tests of the archive that need neither a server nor their own process.

#[path = "../keyspaces/mod.rs"]
mod keyspaces;
#[path = "../store_check/mod.rs"]
mod store_check;

mod every_fault;
mod forget;
mod golden;
mod histories;
mod host_files;
mod interleaved;
mod log;
mod prune;
mod replaced;
mod round_trip;
mod sealed;
mod second_bases;
mod stores;
mod tail;
mod verify;
