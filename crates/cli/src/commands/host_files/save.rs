//! `rekindle save-files`: saves this host's files to an archive if they have changed.

use crate::args::OutputArgs;
use crate::output::print_verdict;
use clap::Args as ClapArgs;
use rekindle_ops::backup::host_files::{self, SaveFilesOptions};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;

/// Save this host's certificates, manifests and configuration files to an encrypted archive
///
/// Without PATHS, the command saves the files needed to rebuild this host: /etc/kubernetes, the
/// settings and units of etcd and the kubelet, every file that a manifest, unit or kubeconfig names,
/// and what the distribution's restore needs, such as the k3s server token. Logs, executables,
/// copies of etcd's data and Rekindle's own keys are left out. Owners, permissions and symbolic
/// links are preserved. Nothing is written if no file has changed since the last save. If the
/// configuration has a private key, the command then checks the saved files of all hosts.
#[derive(Debug, ClapArgs)]
pub(crate) struct SaveFilesArgs {
    #[command(flatten)]
    pub options: SaveFilesOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

pub(crate) fn run(context: &Context, args: &SaveFilesArgs) -> Result<(), Failure> {
    let outcome = host_files::save(context, &args.options)?;
    print_verdict(&outcome.report, args.output.format(), outcome.status)
}
