//! Tests of `rekindle capture` against real servers: every captured revision is restorable, even if
//! processes are killed. Also tests the inspection of archives and other sources.

pub mod api_server;
mod bases;
mod clusters;
mod compactions;
mod equality;
mod faults;
mod following;
pub mod harness;
mod hashes;
mod hostile;
mod lies;
mod looking;
mod merges;
mod named;
mod others;
mod put_back;
mod ranges;
mod restarts;
mod reverts;
mod rollback;
mod shared_etcd;
mod undo;
mod undo_incident;
mod undo_routine;
mod undo_services;
mod users;
mod workload;
