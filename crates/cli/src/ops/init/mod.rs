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

use super::error::Failure;
use crate::args::{ConnectArgs, ENVIRONMENT_HELP, Format, OutputArgs, StoreArgs};
use crate::output::print;
use crate::terminal;
use clap::Args as ClapArgs;
use plan::SetupPlan;
use rekindle_archive::Recipient;
use std::path::{Path, PathBuf};

/// Set up encrypted continuous backup and take the first backup
///
/// Connects to etcd, tests the storage, and creates an encrypted archive with its private keys. Then writes the agent's
/// configuration, takes and verifies the first backup, and prints how to start the agent. Passwords and storage credentials
/// are copied to files with mode 0600. No file is overwritten, and the command can be run again after a failure.
#[derive(Debug, ClapArgs)]
#[command(after_help = ENVIRONMENT_HELP)]
pub(crate) struct SetupArgs {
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
    /// Print the plan and exit without changing anything
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    pub store: StoreArgs,
    #[command(flatten)]
    pub connect: ConnectArgs,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Runs the command. The global `--config` and `--config-cluster` name the file and the cluster to create.
pub(crate) fn run(
    args: &SetupArgs,
    config: Option<&Path>,
    cluster: Option<&str>,
) -> Result<(), Failure> {
    if args.write_config.as_deref().zip(config).is_some_and(|(one, other)| one != other) {
        return Err(Failure::usage("--write-config and --config name different files")
            .remedy("remove --config"));
    }
    let name = args.cluster_name.as_deref().or(cluster).unwrap_or("main");
    let plan = SetupPlan::new(args, args.write_config.as_deref().or(config), name)?;
    let format = args.output.format();
    if args.dry_run {
        return report::output(&plan, None).print(format);
    }
    match format {
        Format::Table => print(&report::plan_text(&plan))?,
        _ => eprint!("{}", report::plan_text(&plan)),
    }
    if !args.yes && plan.changes_anything() {
        terminal::confirm("Set up backups as described?")?;
    }
    let outcome = execute::execute(&plan, &args.store)?;
    report::output(&plan, Some(&outcome)).print(format)
}
