//! Alerts, metrics and the overview, derived from the agent's state.

pub mod alerts;
pub mod causes;
pub(crate) mod destinations;
mod host_files;
mod metric;
pub mod metrics;
pub mod notify;
pub mod overview;
pub(crate) mod remedies;
mod summary;
