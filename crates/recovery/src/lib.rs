//! Diagnoses an etcd cluster and recovers it.
//!
//! - [`health`] queries and evaluates the members, and
//!   [`plan`] decides what to do. [`host`] stops and starts this host's etcd.
//! - [`member`] has the steps that run on one host.
//! - [`recover`], [`replace`] and [`reconfigure`] execute the plans. [`auto_recovery`] does so
//!   automatically, together with the other hosts.
//! - [`volume_restore`] has the tasks of the operator's restore Jobs.
//! - [`check`], [`doctor`] and [`runbook`] report and change nothing.

// The other modules use its macro, so it comes first.
#[macro_use]
mod remedy;

pub(crate) mod acceptance;
pub(crate) mod advice;
pub mod auto_recovery;
pub mod check;
pub(crate) mod deployment;
pub mod doctor;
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
#[cfg(test)]
mod test_host;
pub mod volume_restore;
