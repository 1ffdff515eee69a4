//! `rekindle init`: sets up encrypted continuous backup in one command.
//!
//! [`plan`] inspects etcd, the storage and this host without changing them, and [`execute`] carries the plan out. Nothing is
//! overwritten, and every step accepts what an earlier run has left, so the command can be repeated after a failure.

mod config_file;
mod etcd;
mod execute;
mod files;
mod paths;
mod plan;
mod report;
mod storage;
mod systemd;

use crate::context::Context;
use crate::error::Failure;
use crate::options::{ConnectOptions, StorageOptions};
use crate::report::Output;
use plan::SetupPlan;
use rekindle_archive::Recipient;
use std::path::PathBuf;

/// Default path of the configuration file.
pub const DEFAULT_CONFIG_PATH: &str = "/etc/rekindle/config.yaml";

/// Settings of [`run`].
#[derive(Clone, Debug, Default)]
pub struct SetupOptions {
    /// Location of the archive, unless the storage options give it.
    pub archive: Option<String>,
    /// Configuration file to create, if not the default.
    pub write_config: Option<PathBuf>,
    /// Directory for secrets, if not that of the configuration file.
    pub keys_dir: Option<PathBuf>,
    /// The agent's state directory, if not the default.
    pub state_dir: Option<PathBuf>,
    /// Name of the cluster, if not `main`.
    pub cluster_name: Option<String>,
    /// Address of the dashboard, or `off`.
    pub listen: String,
    /// Public keys that replace the generated recovery key.
    pub recipients: Vec<Recipient>,
    /// Create the archive in single-writer mode.
    pub single_writer: bool,
    /// Return the plan and change nothing.
    pub dry_run: bool,
    /// Do not ask for confirmation.
    pub yes: bool,
    /// Object storage settings.
    pub store: StorageOptions,
    /// Connection to etcd.
    pub connect: ConnectOptions,
    /// Keep the plan out of standard output, which a program reads.
    pub plan_to_stderr: bool,
}

/// Sets up backups and returns the result, or the plan of a dry run.
pub fn run(context: &Context, options: &SetupOptions) -> Result<Output, Failure> {
    let plan = SetupPlan::new(context, options)?;
    if options.dry_run {
        return Ok(report::output(&plan, None));
    }
    match options.plan_to_stderr {
        true => context.show(&report::plan_text(&plan)),
        false => context.print(&report::plan_text(&plan))?,
    }
    if !options.yes && plan.changes_anything() {
        context.confirm("Set up backups as described?")?;
    }
    let outcome = execute::execute(context, &plan, options)?;
    Ok(report::output(&plan, Some(&outcome)))
}
