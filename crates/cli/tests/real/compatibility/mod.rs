//! The interfaces and the stored data of the released versions still work. Each directory in
//! `tests/golden` has a README that describes its files.

mod agent;
mod golden;
mod interrupted_recovery;
mod recovery;
mod resources;
mod restore_journal;
mod schema;
mod sessions;
mod spool;
mod webhooks;
