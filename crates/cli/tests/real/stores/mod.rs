//! Tests of archives and snapshots on real object storage servers.

mod archives;
mod cold;
mod command;
mod destinations;
mod distant;
mod encrypted_snapshots;
mod errors;
mod expiry;
mod host_identity;
mod main_job;
mod mounts;
mod probe;
mod progress;
mod reached;
mod rights;
mod settings;
mod single_writer;
mod snapshots;
mod standard_s3;
mod two_archives;
mod undelete;
