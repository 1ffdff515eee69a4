//! Tests of `rekindle save` against real servers: what it saves, from which member, and what a
//! failure leaves behind.

mod archives;
pub mod cleanup;
mod clusters;
mod command;
mod disk_use;
mod errors;
mod etcdctl;
mod faults;
mod history;
mod pipes;
