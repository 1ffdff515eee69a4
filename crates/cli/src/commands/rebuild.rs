//! `rekindle rebuild`.

use crate::args::OutputArgs;
use crate::output::{self, Format};
use clap::Args as ClapArgs;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_recovery::{RebuildOptions, rebuild};

/// Rebuild a cluster on fresh hosts, after all of its hosts were lost
///
/// Runs on any machine with ssh access to the new hosts. Without --host, lists the old hosts and
/// what the new ones need, and changes nothing.
///
/// Checks every host, shows a plan, and asks for confirmation. Then writes each old host's saved
/// files to its new host, restores all members, and starts the agents with a new key. The recovery
/// key stays on this machine. With kubeadm, the names, the addresses and the control plane endpoint
/// may change. An etcd under systemd needs its old addresses, or new certificates and settings.
///
/// Only fresh hosts are changed. After an interruption or a failure, the same command continues.
#[derive(Debug, ClapArgs)]
pub(crate) struct RebuildArgs {
    #[command(flatten)]
    pub options: RebuildOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

pub(crate) fn run(context: &Context, args: &RebuildArgs) -> Result<(), Failure> {
    let format = args.output.format.unwrap_or_default();
    let report = rebuild(context, &args.options, format != Format::Table)?;
    output::print_report(&report, format)?;
    report.status()
}
