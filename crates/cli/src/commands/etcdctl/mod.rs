//! Commands that have the names, columns and JSON of etcdctl 3.6 and etcdutl 3.6.

mod cluster;
pub(crate) mod defrag;
pub(crate) mod endpoint;
mod report;
mod targets;

pub(crate) use cluster::{AlarmCommand, MemberCommand, alarm, member};
pub(crate) use defrag::{DefragArgs, defrag};
pub(crate) use endpoint::{EndpointCommand, endpoint};

use super::status;
use crate::args::{Format, RestoreArgs, SaveArgs, StatusArgs};
use crate::ops::error::Failure;
use crate::ops::{restore, save};
use crate::output::print;
use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    Save(Box<SaveArgs>),
    Status(Box<StatusArgs>),
    Restore(Box<RestoreArgs>),
}

pub(crate) fn snapshot(command: SnapshotCommand) -> Result<(), Failure> {
    match command {
        SnapshotCommand::Save(args) => save::run(&args),
        SnapshotCommand::Status(mut args) => {
            args.output.format = Some(args.output.format_or(Format::Simple));
            status::run(&args)
        }
        SnapshotCommand::Restore(args) => restore::run(&args),
    }
}

pub(crate) fn version() -> Result<(), Failure> {
    print(&format!("rekindle version: {}\n", env!("CARGO_PKG_VERSION")))
}
