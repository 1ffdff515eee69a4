//! Tests of the built `rekindle` binary, most of them against real servers.
//!
//! They form one test binary, so that they are linked once.

mod agent;
mod archive_keys;
mod bad_input;
mod capture;
mod compatibility;
mod differential;
mod harness;
mod help;
mod hostile;
mod recovery;
mod restore;
mod save;
mod second_restore;
mod stores;
mod typed_input;
mod version;
