//! `rekindle init`: sets up encrypted continuous backup in one command.

use crate::args::{ENVIRONMENT_HELP, OutputArgs};
use crate::output::{Format, print_report};
use clap::Args as ClapArgs;
use rekindle_ops::backup::init::{self, SetupOptions};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use std::path::Path;

/// Set up encrypted continuous backup and take the first backup
///
/// Connects to etcd, tests the storage, and creates an encrypted archive with its private keys. Then writes the agent's
/// configuration, takes and verifies the first backup, and prints how to start the agent. Passwords and storage credentials
/// are copied to files with mode 0600. No file is overwritten, and the command can be run again after a failure.
///
/// On a host that is set up already, adds the location as a further archive, with the same keys and jobs. The previous
/// configuration is kept beside the new one.
#[derive(Debug, ClapArgs)]
#[command(after_help = ENVIRONMENT_HELP)]
pub(crate) struct SetupArgs {
    #[command(flatten)]
    pub options: SetupOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Runs the command. The global `--config` and `--config-cluster` name the file and the cluster to
/// create.
pub(crate) fn run(
    context: &Context,
    args: &SetupArgs,
    config: Option<&Path>,
    cluster: Option<&str>,
) -> Result<(), Failure> {
    if args.options.write_config.as_deref().zip(config).is_some_and(|(one, other)| one != other) {
        return Err(Failure::usage("--write-config and --config name different files")
            .remedy("remove --config"));
    }
    let mut options = args.options.clone();
    options.plan_to_stderr = args.output.format() != Format::Table;
    options.write_config = options.write_config.or(config.map(Path::to_owned));
    options.cluster_name = options.cluster_name.or(cluster.map(str::to_owned));
    print_report(&init::run(context, &options)?, args.output.format())
}
