//! Diagnoses an etcd cluster and recovers it.
//!
//! - [`health`] queries and evaluates the members. [`host`] stops and starts this host's etcd, and
//!   [`member`] has the steps that run on one host.
//! - `engine` surveys, plans and executes for [`recover`], [`replace`] and [`rebuild`]. [`doctor`] and [`check`] advise
//!   from its planner. Those two and [`runbook`] change nothing.
//! - [`auto_recovery`] and [`reconfigure`] act without a coordinating host. [`plan`] has their pure decisions.
//! - [`volume_restore`] has the tasks of the operator's restore Jobs.

// The other modules use its macro, so it comes first.
#[macro_use]
mod remedy;

pub(crate) mod acceptance;
pub(crate) mod advice;
pub(crate) mod archived;
pub(crate) mod assessment;
pub mod auto_recovery;
pub mod check;
pub(crate) mod deployment;
pub mod doctor;
pub(crate) mod engine;
pub(crate) mod etcd_calls;
pub mod health;
pub(crate) mod health_report;
pub mod host;
pub mod member;
pub mod plan;
pub(crate) mod prompts;
pub mod reconfigure;
pub mod recover;
pub mod replace;
pub mod runbook;
pub(crate) mod share;
#[cfg(test)]
mod test_history;
#[cfg(test)]
mod test_host;
pub mod volume_restore;

pub use engine::{NewHostOptions, RebuildOptions, RebuildReport, rebuild};
