//! The Kubernetes operator, which deploys agents for backups that are declared as custom resources.
//!
//! [`resources`] defines the custom resources. [`mod@desired`] computes, without I/O, the objects that
//! they imply: [`workloads`] that run with an [`agent_config`]. [`controller`] applies those objects,
//! polls the agents, and writes the status that [`report`] and [`progress`] compute.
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
pub mod nodes;
pub mod progress;
pub mod report;
pub mod resources;
pub mod restore;
pub mod restore_message;
mod secret_hints;
pub mod settings;
mod typed;
pub mod url_policy;
pub mod workloads;
