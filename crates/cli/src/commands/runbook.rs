//! `rekindle runbook`: prints recovery instructions for a cluster.

use clap::Args as ClapArgs;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_recovery::runbook::{RunbookOptions, runbook};

/// Print a disaster recovery runbook for the configured cluster or this host's etcd, to keep on paper
///
/// The runbook lists the members' names and URLs, the locations of backups and keys, the version
/// and checksum of this program, and the exact recovery commands for this cluster. If a
/// distribution manages etcd, the commands are those of its own procedure. The runbook contains no
/// secrets. Details that cannot be queried now are left blank for you to fill in. Print it again
/// after members, archives or keys change.
#[derive(Debug, ClapArgs)]
pub(crate) struct RunbookArgs {
    #[command(flatten)]
    pub options: RunbookOptions,
}

pub(crate) fn run(context: &Context, args: &RunbookArgs) -> Result<(), Failure> {
    context.print(&runbook(context, &args.options)?)
}
