//! Tests of `rekindle agent` against real servers: each scheduled job runs once and is reported and
//! recorded, even if processes are killed.

mod alert_hosts;
mod alerts;
mod at_rest;
mod away;
mod chart;
mod chat;
mod check;
mod cleanup;
mod common_causes;
mod dashboard;
mod defragment;
mod discovery;
mod drill_binary;
mod drills;
mod files;
mod fleet;
pub mod harness;
mod hour;
mod idle;
mod init;
mod inside;
mod logging;
mod one_cause;
mod protection;
mod repair;
mod requests;
mod rotation;
mod runbook;
mod samples;
mod schedules;
mod service_user;
mod several;
mod snapshots;
mod supervision;
mod terminal;
mod told;
