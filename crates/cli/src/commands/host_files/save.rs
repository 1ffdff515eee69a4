//! `rekindle save-files`: saves this host's files to an archive if they have changed.

use super::parse_host;
use crate::args::keys::WriteKeyArgs;
use crate::args::{OutputArgs, SpoolArgs, StoreArgs};
use crate::output::print_report;
use clap::Args as ClapArgs;
use rekindle_ops::context::Context;
use rekindle_ops::error::Failure;
use rekindle_ops::host_files::{self, SaveFilesOptions};
use std::path::PathBuf;

/// Save this host's certificates, manifests and configuration files to an encrypted archive
///
/// Without PATHS, the command saves the files needed to rebuild this host, if they exist:
/// /etc/kubernetes, Kubernetes' encryption-at-rest keys, the kubelet configuration, etcd's
/// settings, certificates and unit, and what the distribution's restore needs, such as the k3s
/// server token. Owners, permissions and symbolic links are preserved. Nothing is written if no
/// file has changed since the last save.
#[derive(Debug, ClapArgs)]
pub(crate) struct SaveFilesArgs {
    /// Path or URL of the archive, which must be encrypted
    pub archive: String,
    /// Files and directories to save [default: those of etcd and its distribution]
    pub paths: Vec<PathBuf>,
    /// Host name to save the files under [default: this host's name]
    #[arg(long, value_name = "NAME", value_parser = parse_host)]
    pub host: Option<String>,
    /// Save the files even if none has changed
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub spool: SpoolArgs,
    #[command(flatten)]
    pub store: StoreArgs,
    #[command(flatten)]
    pub keys: WriteKeyArgs,
    #[command(flatten)]
    pub output: OutputArgs,
}

impl From<&SaveFilesArgs> for SaveFilesOptions {
    fn from(args: &SaveFilesArgs) -> Self {
        let SaveFilesArgs { archive, paths, host, force, spool, store, keys, output: _ } = args;
        Self {
            archive: archive.clone(),
            paths: paths.clone(),
            host: host.clone(),
            force: *force,
            spool: spool.directory().map(Into::into),
            store: store.into(),
            keys: keys.into(),
        }
    }
}

pub(crate) fn run(context: &Context, args: &SaveFilesArgs) -> Result<(), Failure> {
    let outcome = host_files::save(context, &args.into())?;
    print_report(&outcome.report, args.output.format())?;
    outcome.status
}
