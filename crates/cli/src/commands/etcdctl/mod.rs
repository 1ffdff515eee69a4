//! Commands that have the names, columns and JSON of etcdctl 3.6 and etcdutl 3.6.

mod cluster;
mod defrag;
mod endpoint;
mod report;
mod targets;

pub(crate) use cluster::{AlarmCommand, MemberCommand, alarm, member};
pub(crate) use defrag::{DefragArgs, defrag};
pub(crate) use endpoint::{EndpointCommand, endpoint};

use super::restore::{self, RestoreArgs};
use super::save::{self, SaveArgs};
use super::status::{self, StatusArgs};
use crate::output::{Format, print};
use clap::Subcommand;
use rekindle_ops::context::Context;
use rekindle_ops::error::Failure;

#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    Save(Box<SaveArgs>),
    Status(Box<StatusArgs>),
    Restore(Box<RestoreArgs>),
}

pub(crate) fn snapshot(context: &Context, command: SnapshotCommand) -> Result<(), Failure> {
    match command {
        SnapshotCommand::Save(args) => save::run(context, &args),
        SnapshotCommand::Status(mut args) => {
            args.output.format = Some(args.output.format_or(Format::Simple));
            status::run(context, &args)
        }
        SnapshotCommand::Restore(args) => restore::run(context, &args),
    }
}

pub(crate) fn version() -> Result<(), Failure> {
    print(&format!("rekindle version: {}\n", env!("CARGO_PKG_VERSION")))
}
