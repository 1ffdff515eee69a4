//! `rekindle init`: sets up encrypted continuous backup in one command.

use crate::args::{ConnectArgs, ENVIRONMENT_HELP, OutputArgs, StoreArgs};
use crate::output::{Format, print_report};
use clap::Args as ClapArgs;
use rekindle_archive::Recipient;
use rekindle_ops::context::Context;
use rekindle_ops::error::Failure;
use rekindle_ops::init::{self, SetupOptions};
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
    /// Declare that only this host writes to the archive, for storage without conditional writes
    #[arg(long)]
    pub single_writer: bool,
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

impl From<&SetupArgs> for SetupOptions {
    fn from(args: &SetupArgs) -> Self {
        let SetupArgs {
            archive,
            write_config,
            keys_dir,
            state_dir,
            cluster_name,
            listen,
            recipients,
            single_writer,
            dry_run,
            yes,
            store,
            connect,
            output,
        } = args;
        Self {
            archive: archive.clone(),
            write_config: write_config.clone(),
            keys_dir: keys_dir.clone(),
            state_dir: state_dir.clone(),
            cluster_name: cluster_name.clone(),
            listen: listen.clone(),
            recipients: recipients.clone(),
            single_writer: *single_writer,
            dry_run: *dry_run,
            yes: *yes,
            store: store.into(),
            connect: connect.into(),
            plan_to_stderr: output.format() != Format::Table,
        }
    }
}

/// Runs the command. The global `--config` and `--config-cluster` name the file and the cluster to
/// create.
pub(crate) fn run(
    context: &Context,
    args: &SetupArgs,
    config: Option<&Path>,
    cluster: Option<&str>,
) -> Result<(), Failure> {
    if args.write_config.as_deref().zip(config).is_some_and(|(one, other)| one != other) {
        return Err(Failure::usage("--write-config and --config name different files")
            .remedy("remove --config"));
    }
    let mut options = SetupOptions::from(args);
    options.write_config = options.write_config.or(config.map(Path::to_owned));
    options.cluster_name = options.cluster_name.or(cluster.map(str::to_owned));
    print_report(&init::run(context, &options)?, args.output.format())
}
