//! Health checks, diagnosis and recovery decisions for an etcd cluster.
//!
//! - [`health`] queries every member ([`health::observe`]), evaluates the responses
//!   ([`health::judge`], pure), and tracks results over time ([`health::History`], pure).
//! - [`mod@decide`] chooses the next repair step (pure).
//! - [`doctor`] diagnoses problems on a member's host (pure).
//! - [`replace`] plans the replacement of one member (pure).
//! - [`recover`] chooses the source for recovering a whole cluster (pure).
//! - [`reconfigure`] decides how etcd must start (pure).
//! - [`unattended`] is the protocol for automatic recovery (pure).
//! - [`host`] starts and stops this host's etcd.

pub mod doctor;
pub mod health;
pub mod host;
pub mod plan;
