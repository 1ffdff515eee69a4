//! The Rekindle agent: continuous backup, scheduled jobs, health checks and alerts.
//!
//! - [`capture`]: continuous backup of every revision of a cluster into its archives.
//! - [`snapshot`]: choosing a member and downloading its snapshot.
//! - [`mod@defragment`]: which members to defragment, and whether it is safe.
//! - [`files`]: backup and restore of host files, such as certificates and manifests.
//! - [`config`]: the configuration of clusters, destinations and schedules.
//! - [`guard`]: the agent's main loop. It runs [`jobs`], which are ordinary `rekindle` commands, on
//!   a [`schedule`]. It coordinates with other agents through [`turns`], and keeps the job history
//!   in [`records`].
//! - [`lock`]: the agent's current state, from which [`mod@alarms`] and [`metrics`] are derived.
//!   [`notify`] delivers the alerts.
//! - [`mod@overview`]: a summary per cluster of its newest restore point, estimated restore time
//!   and verifications. [`http`] serves the summary from memory, as a dashboard and an API.

pub mod http;
pub mod jobs;
pub mod log;
pub mod monitor;
pub mod state;
pub mod supervisor;
pub mod text;
