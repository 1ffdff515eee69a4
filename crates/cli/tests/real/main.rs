//! Tests of the built `rekindle` binary, most of them against real servers.
//!
//! They form one test binary, so that they are linked once and run in one pool of threads.

mod agent;
mod archive_keys;
mod bad_input;
mod capture;
mod compatibility;
mod differential;
mod harness;
mod hostile;
mod recovery;
mod restore;
mod save;
mod second_restore;
mod stores;
mod typed_input;
mod version;
