//! The interfaces and the stored data of the released version still work. `tests/golden/474910f/README.md` describes the
//! recorded files.

mod agent;
mod golden;
mod resources;
mod restore_journal;
mod schema;
mod sessions;
mod spool;
