//! Commands that have the names, columns and JSON of etcdctl 3.6 and etcdutl 3.6.

use super::restore::{self, RestoreArgs};
use super::save::{self, SaveArgs};
use super::status::{self, StatusArgs};
use crate::args::{ENVIRONMENT_HELP, OutputArgs};
use crate::output::{Format, print, print_json};
use clap::{Args as ClapArgs, Subcommand};
use rekindle_ops::cluster::etcdctl::cluster::{Consistency, alarm_list, member_list};
use rekindle_ops::cluster::etcdctl::defrag::{self, DefragOptions};
use rekindle_ops::cluster::etcdctl::endpoint::{endpoint_hashkv, endpoint_health, endpoint_status};
use rekindle_ops::cluster::etcdctl::report::{EtcdctlReport, QueryOptions};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;

#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    Save(Box<SaveArgs>),
    Status(Box<StatusArgs>),
    Restore(Box<RestoreArgs>),
}

#[derive(Debug, Subcommand)]
pub(crate) enum MemberCommand {
    /// List the members of the cluster.
    #[command(after_help = ENVIRONMENT_HELP)]
    List {
        /// Read consistency.
        #[arg(long, value_enum, default_value_t = Consistency::L)]
        consistency: Consistency,
        #[command(flatten)]
        query: Box<QueryArgs>,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum AlarmCommand {
    /// List the active alarms of the cluster (NOSPACE, CORRUPT).
    #[command(after_help = ENVIRONMENT_HELP)]
    List(Box<QueryArgs>),
}

#[derive(Debug, Subcommand)]
pub(crate) enum EndpointCommand {
    /// Print the status of each endpoint.
    #[command(after_help = ENVIRONMENT_HELP)]
    Status(Box<QueryArgs>),
    /// Check that each endpoint serves linearizable reads and has no alarm.
    #[command(after_help = ENVIRONMENT_HELP)]
    Health(Box<QueryArgs>),
    /// Print the HashKV of each endpoint.
    ///
    /// A member's writes wait while it computes the hash.
    #[command(after_help = ENVIRONMENT_HELP)]
    Hashkv {
        /// Hash the keys up to this revision; 0 means the latest.
        #[arg(long, default_value_t = 0, value_name = "REVISION")]
        rev: i64,
        #[command(flatten)]
        query: Box<QueryArgs>,
    },
}

/// Defragment the members at the given endpoints, as etcdctl does.
///
/// A member serves no requests while it is defragmented. Members are defragmented one at a time,
/// the leader last. Nothing starts unless every endpoint answers, and the first failure stops the
/// run. A member that is sending a snapshot is waited for. `rekindle defragment` selects the members
/// that need it and waits for each to catch up.
#[derive(Debug, ClapArgs)]
#[command(after_help = ENVIRONMENT_HELP)]
pub(crate) struct DefragArgs {
    #[command(flatten)]
    pub options: DefragOptions,
}

/// The flags of every command that queries a cluster.
#[derive(Debug, ClapArgs)]
pub(crate) struct QueryArgs {
    #[command(flatten)]
    pub options: QueryOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

impl QueryArgs {
    /// The output format. The default is etcdctl's.
    fn format(&self) -> Format {
        self.output.format_or(Format::Simple)
    }

    fn print(&self, report: EtcdctlReport) -> Result<(), Failure> {
        match self.format() {
            Format::Json => print_json(&report.render(Format::Json)),
            format => print(&report.render(format)),
        }
    }
}

pub(crate) fn member(context: &Context, command: &MemberCommand) -> Result<(), Failure> {
    let MemberCommand::List { consistency, query } = command;
    query.print(member_list(context, &query.options, *consistency)?)
}

pub(crate) fn alarm(context: &Context, command: &AlarmCommand) -> Result<(), Failure> {
    let AlarmCommand::List(query) = command;
    query.print(alarm_list(context, &query.options)?)
}

pub(crate) fn endpoint(context: &Context, command: &EndpointCommand) -> Result<(), Failure> {
    let (query, outcome) = match command {
        EndpointCommand::Status(query) => (query, endpoint_status(context, &query.options)?),
        EndpointCommand::Health(query) => {
            (query, endpoint_health(context, &query.options, query.format())?)
        }
        EndpointCommand::Hashkv { rev, query } => {
            (query, endpoint_hashkv(context, &query.options, *rev)?)
        }
    };
    query.print(outcome.report)?;
    outcome.status
}

pub(crate) fn defrag(context: &Context, args: &DefragArgs) -> Result<(), Failure> {
    defrag::defrag(context, &args.options)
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
