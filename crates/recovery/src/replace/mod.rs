//! `rekindle replace`: replaces this host's member, or a lost host, while the other members keep the quorum.

#[cfg(test)]
mod tests;

use crate::engine::{
    self, Goal, Intent, NewHostOptions, RealWorld, RebuildReport, RecoverOptions, RecoveryReport,
};
use crate::member::MemberOptions;
use clap::Args;
use rekindle_config::parse_duration;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::options::ConnectOptions;
use std::time::Duration;

/// The inputs of [`replace`].
#[derive(Clone, Debug, Args)]
#[cfg_attr(test, derive(Default))]
pub struct ReplaceOptions {
    /// This host's member.
    #[command(flatten)]
    pub member: MemberOptions,
    /// Timeout for the new member to catch up with the cluster
    #[arg(long = "catch-up-timeout", value_name = "DURATION", value_parser = parse_duration, default_value = "1h")]
    pub catch_up: Duration,
    /// Timeout for etcd to start, and for the member to become healthy after its promotion
    #[arg(long = "ready-timeout", value_name = "DURATION", value_parser = parse_duration, default_value = "2m")]
    pub ready_timeout: Duration,
    /// Roll back an interrupted replacement and restart the member with its old data. Possible only
    /// while the cluster still lists the old member
    #[arg(long = "rollback")]
    pub undo: bool,
    /// Continue even if the member or the archive has writes that the cluster lacks, or if the member's
    /// data or settings belong to another cluster
    #[arg(long)]
    pub accept_loss: bool,
    /// Print the plan and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
    /// The fresh host that takes the place of a lost one.
    #[command(flatten)]
    pub new_host: NewHostOptions,
    /// How to reach the cluster.
    #[command(flatten)]
    pub connect: ConnectOptions,
}

/// Prepares a fresh host with the saved files of a lost one, and replaces that host's member. With
/// `prints_report`, the plan goes to standard error.
///
/// # Errors
/// The replacement is unsafe, is declined, or a step fails. The same command then continues it.
pub fn replace_host(
    context: &Context,
    options: &ReplaceOptions,
    prints_report: bool,
) -> Result<RebuildReport, Failure> {
    engine::replace_host(
        context,
        Goal { prints_report, ..options.clone().into() },
        &options.new_host,
    )
}

/// Replaces this host's member with a new one, or resumes an interrupted replacement. With
/// `prints_report`, nothing is printed to standard output.
///
/// # Errors
/// The member is healthy or is ahead of the cluster, the others have no quorum, the user declines, or a
/// step fails.
pub fn replace(
    context: &Context,
    options: &ReplaceOptions,
    prints_report: bool,
) -> Result<RecoveryReport, Failure> {
    RealWorld::replace(context, Goal { prints_report, ..options.clone().into() })
}

impl From<ReplaceOptions> for Goal {
    fn from(given: ReplaceOptions) -> Self {
        let ReplaceOptions {
            member,
            new_host: _,
            catch_up,
            ready_timeout,
            undo,
            accept_loss,
            dry_run,
            yes,
            connect,
        } = given;
        let mut options = RecoverOptions {
            member,
            ready_timeout,
            dry_run,
            yes,
            connect,
            ..RecoverOptions::default()
        };
        options.data.accept_loss = accept_loss;
        let intent = if undo { Intent::RollbackReplace } else { Intent::Replace };
        Self { intent, options, catch_up_timeout: Some(catch_up), ..Self::default() }
    }
}
