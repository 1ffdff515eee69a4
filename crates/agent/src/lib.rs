//! The Rekindle agent: a daemon that schedules backups, supervises them and raises alerts.
//!
//! The agent does no backup or recovery work itself. It runs `rekindle` commands as child
//! processes, which isolates their crashes and memory use, and reads their JSON output through the
//! types of `rekindle_protocol`.
//!
//! Each module uses only those listed before it:
//!
//! - [`text`] and [`mod@log`]: formatting for display, and log messages.
//! - [`jobs`]: the jobs that a configuration implies, their coordination between agents, and the job
//!   history.
//! - [`state`]: the in-memory state of all clusters.
//! - [`monitor`]: alerts, notifications, metrics and summaries, all derived from that state.
//! - [`supervisor`]: the main loop and the threads that run the child processes.
//! - [`http`]: the dashboard and the API.

pub mod http;
pub mod jobs;
pub mod log;
pub mod monitor;
pub mod state;
pub mod supervisor;
pub mod text;
