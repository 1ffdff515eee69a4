//! The stored data of every release opens, and the interfaces in the manual of 0.5.0 still work. Each
//! directory in `tests/golden` has a README that describes its files.

mod agent;
mod archives;
mod golden;
mod interrupted_recovery;
mod recovery;
mod resources;
mod restore_journal;
mod schema;
mod sessions;
mod spool;
mod webhooks;

pub use recovery::assert_kubeadm_report;
