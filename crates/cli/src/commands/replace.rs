//! `rekindle replace`.

use crate::args::member::MemberArgs;
use clap::Args as ClapArgs;
use rekindle_config::parse_duration;
use rekindle_ops::context::Context;
use rekindle_ops::error::Failure;
use rekindle_ops::options::ConnectOptions;
use rekindle_recovery::replace::{ReplaceOptions, replace};
use std::time::Duration;

/// Replace this host's failed etcd member while the other members have a quorum
///
/// Run the command on the failed member's host. It stops etcd, moves the data directory aside and
/// fences it, removes the member, and adds it again as a learner. It then starts etcd with an empty
/// data directory, and promotes the learner when it has caught up. No data is deleted.
///
/// If the command is interrupted, run it again to resume. It also continues with a learner that was
/// added by other means.
#[derive(Debug, ClapArgs)]
pub(crate) struct ReplaceArgs {
    #[command(flatten)]
    pub member: MemberArgs,
    /// Timeout for the new member to catch up with the cluster
    #[arg(long = "catch-up-timeout", alias = "catch-up", value_name = "DURATION", value_parser = parse_duration, default_value = "1h")]
    pub catch_up: Duration,
    /// Timeout for etcd to start, and for the member to become healthy after its promotion
    #[arg(long = "ready-timeout", alias = "serves-within", value_name = "DURATION", value_parser = parse_duration, default_value = "2m")]
    pub ready_timeout: Duration,
    /// Roll back an interrupted replacement and restart the member with its old data. Possible only
    /// while the cluster still lists the old member
    #[arg(long = "rollback", alias = "undo")]
    pub undo: bool,
    /// Print the plan and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    pub connect: ConnectOptions,
}

impl From<&ReplaceArgs> for ReplaceOptions {
    fn from(args: &ReplaceArgs) -> Self {
        let ReplaceArgs { member, catch_up, ready_timeout, undo, dry_run, yes, connect } = args;
        Self {
            member: member.into(),
            catch_up: *catch_up,
            ready_timeout: *ready_timeout,
            undo: *undo,
            dry_run: *dry_run,
            yes: *yes,
            connect: connect.clone(),
        }
    }
}

pub(crate) fn run(context: &Context, args: &ReplaceArgs) -> Result<(), Failure> {
    replace(context, &args.into())
}
