//! `rekindle runbook`: prints recovery instructions for the configured cluster.

use crate::ops::context::Context;
use crate::ops::error::Failure;
use crate::recovery::runbook::runbook;
use clap::Args as ClapArgs;

/// Print a disaster recovery runbook for the configured cluster, to keep on paper
///
/// The runbook lists the members' names and URLs, the locations of backups and keys, the version
/// and checksum of this program, and the exact recovery commands for this cluster. It contains no
/// secrets. Details that cannot be queried now are left blank for you to fill in. Print it again
/// after members, archives or keys change.
#[derive(Debug, ClapArgs)]
pub(crate) struct RunbookArgs {}

pub(crate) fn run(context: &Context, _: &RunbookArgs) -> Result<(), Failure> {
    context.print(&runbook(context)?)
}
