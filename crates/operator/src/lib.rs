//! The Kubernetes operator: the custom resources (`resources`), the desired state that follows from
//! them (`desired`, pure), and the loop that applies it (`controller`).
//!
//! Invariants:
//! - The operator never deletes a backup.
//! - An agent never stops because a configuration became invalid, or because the API server or the
//!   operator is down.
//! - No command, image or hook is ever taken from a resource.

pub mod agent_config;
pub mod agent_status;
pub mod controller;
pub mod desired;
pub mod fleet;
pub mod manifests;
pub mod progress;
pub mod report;
pub mod resources;
pub mod settings;
pub mod url_policy;
pub mod workloads;
