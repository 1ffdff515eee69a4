//! `rekindle init`: sets up encrypted continuous backup in one command.
//!
//! [`plan`] inspects etcd, the storage and this host without changing them, and [`execute`] carries the plan out. Nothing is
//! overwritten, and every step accepts what an earlier run has left, so the command can be repeated after a failure.
//! On a host that has a configuration, [`addition`] adds another archive to it.

mod addition;
mod config_edit;
mod config_file;
mod etcd;
mod execute;
mod files;
mod paths;
mod plan;
mod report;
mod service;
mod sharing;
mod storage;
mod systemd;
mod unit;

use crate::access::cluster::env_var;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::{ConnectOptions, StorageOptions};
use crate::runtime::report::Output;
use addition::Addition;
use clap::Args;
use paths::SetupPaths;
use plan::SetupPlan;
use rekindle_archive::{Location, Recipient};
pub use service::{agent_inputs, prepare_service};
use std::path::PathBuf;
pub(crate) use unit::installed_unit;

/// Default path of the configuration file.
pub const DEFAULT_CONFIG_PATH: &str = "/etc/rekindle/config.yaml";

/// Settings of [`run`].
#[derive(Clone, Debug, Default, Args)]
pub struct SetupOptions {
    /// Location of the archive: a directory, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX
    #[arg(required_unless_present = "storage_provider")]
    pub archive: Option<String>,
    /// Configuration file to create [default: /etc/rekindle/config.yaml for root, otherwise ~/.config/rekindle/config.yaml]
    #[arg(long, value_name = "FILE")]
    pub write_config: Option<PathBuf>,
    /// Directory for private keys and other secrets [default: the directory of the configuration file]
    #[arg(long, value_name = "DIR")]
    pub keys_dir: Option<PathBuf>,
    /// Directory for the agent's state [default: /var/lib/rekindle for root, otherwise ~/.local/state/rekindle]
    #[arg(long, value_name = "DIR")]
    pub state_dir: Option<PathBuf>,
    /// Name of the cluster in metrics and alerts [default: main]
    #[arg(long, value_name = "NAME")]
    pub cluster_name: Option<String>,
    /// Address of the agent's dashboard and metrics, or off
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:8379")]
    pub listen: String,
    /// Also encrypt to this age public key (age1...) instead of generating a recovery key; can be repeated
    #[arg(long = "recipient", value_name = "PUBLIC-KEY")]
    pub recipients: Vec<Recipient>,
    /// Declare that only this host writes to the archive, for storage without conditional writes
    #[arg(long)]
    pub single_writer: bool,
    /// Print the plan and exit without changing anything
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
    /// Object storage settings.
    #[command(flatten)]
    pub store: StorageOptions,
    /// Connection to etcd.
    #[command(flatten)]
    pub connect: ConnectOptions,
    /// Keep the plan out of standard output, which a program reads.
    #[arg(skip)]
    pub plan_to_stderr: bool,
}

/// Sets up backups and returns the result, or the plan of a dry run.
pub fn run(context: &Context, options: &SetupOptions) -> Result<Output, Failure> {
    let paths = SetupPaths::new(options, rustix::process::geteuid().is_root(), &env_var)?;
    let location = match Location::parse(&options.store.location(options.archive.as_deref())?)? {
        Location::Directory(path) => Location::Directory(paths::absolute(&path)?),
        bucket => bucket,
    };
    paths.check(plan::directory_of(&location))?;
    let show = |plan: &str| {
        if options.plan_to_stderr {
            context.show(plan);
            return Ok(());
        }
        context.print(plan)
    };
    if let Some(addition) = Addition::plan(context, options, &paths, &location)? {
        if !options.dry_run {
            show(&addition.plan_text())?;
            if !options.yes {
                context.confirm("Add the archive as described?")?;
            }
            addition.execute(context, options)?;
        }
        return Ok(addition.output(!options.dry_run));
    }
    let plan = SetupPlan::new(context, options, paths, location)?;
    if options.dry_run {
        return Ok(report::output(&plan, None));
    }
    show(&report::plan_text(&plan))?;
    if !options.yes && plan.changes_anything() {
        context.confirm("Set up backups as described?")?;
    }
    let outcome = execute::execute(context, &plan, options)?;
    Ok(report::output(&plan, Some(&outcome)))
}
