//! The requests that a coordinating host sends to each host, and their execution.

use super::MemberOptions;
use super::report::{InspectOptions, inspect_host, query_availability};
use super::steps::{self, StateAfterUndo, existing_cluster_settings};
use rekindle_etcd::Revision;
use rekindle_ops::context::Context;
use rekindle_ops::error::Failure;
use rekindle_ops::options::ConnectOptions;
use rekindle_ops::restore::{RestoreOptions, check_source};
use rekindle_protocol::exit::Code;
use serde::Serialize;
use std::io::{Read, Write};
use std::path::PathBuf;
use std::time::Duration;

/// One step of a cluster recovery on one host. Variants are named after the subcommands of
/// `rekindle on-host`, which carries them between hosts.
#[derive(Clone, Debug)]
pub enum HostStep {
    /// Replies with a [`HostReport`].
    Look {
        /// ID of the recovery.
        id: String,
        /// Also counts the keys that changed after this revision.
        since: Option<i64>,
        /// Inspects the data even if etcd is running.
        allow_running: bool,
    },
    /// Replies with the lines of etcd's manifest that would change.
    Compare {
        /// All members of the restored cluster.
        initial_cluster: String,
    },
    /// Stops etcd and fences its data directory.
    Fence {
        /// ID of the recovery.
        id: String,
    },
    /// Checks that the host can open the backup.
    Read {
        /// The backup, and how it will be restored.
        restore: Box<RestoreOptions>,
    },
    /// Writes the member's old database to the output, as a snapshot.
    Send {
        /// ID of the recovery.
        id: String,
        /// An etcd binary that first applies the entries that are only in the WAL.
        etcd: Option<PathBuf>,
        /// Timeout for applying the entries that are only in the WAL.
        ready_timeout: Duration,
    },
    /// Reads a database from the input, and keeps it for [`Self::Stage`].
    Receive {
        /// ID of the recovery.
        id: String,
    },
    /// Restores next to the fenced data directory, and replies with a summary of the data.
    Stage {
        /// ID of the recovery.
        id: String,
        /// Label of the source. A resumed recovery must have the same one.
        from: String,
        /// All members of the restored cluster.
        initial_cluster: String,
        /// What to restore. Without a source, the received database is restored.
        restore: Box<RestoreOptions>,
    },
    /// Moves the restored data into place, starts etcd, and replies with the member's IDs.
    Open {
        /// ID of the recovery.
        id: String,
        /// All members of the restored cluster.
        initial_cluster: String,
        /// Timeout for the etcd process to start.
        ready_timeout: Duration,
    },
    /// Starts etcd with its existing data.
    Start {
        /// Timeout for the etcd process to start.
        ready_timeout: Duration,
    },
    /// Restarts the components that were stopped together with etcd.
    Finish {
        /// ID of the recovery.
        id: String,
    },
    /// Rolls back the recovery on the host.
    Undo {
        /// ID of the recovery.
        id: String,
        /// The state of etcd afterwards.
        then: StateAfterUndo,
    },
}

/// Executes a step on this host, and prints its reply as one line of JSON. `input` and `output`
/// carry only the database of [`HostStep::Receive`] and [`HostStep::Send`].
///
/// # Errors
/// The member cannot be determined, or the step fails. Every step is safe to repeat.
pub fn run_step(
    context: &Context,
    member: &MemberOptions,
    connect: &ConnectOptions,
    step: &HostStep,
    input: impl Read,
    output: impl Write,
) -> Result<(), Failure> {
    let local = member.resolve(context, connect, "recover")?;
    match step {
        HostStep::Look { id, since, allow_running } => {
            let (since, allow_running) = (since.and_then(Revision::new), *allow_running);
            let mut report = inspect_host(&local, InspectOptions { id, since, allow_running })?;
            let connect = &local.connect_options(context, connect);
            report.asked = report.runs.then(|| query_availability(context, connect)).transpose()?;
            print_reply(context, &report)
        }
        HostStep::Compare { initial_cluster } => {
            local.ensure_settings_match()?;
            let changes = local.ensure_can_start(&existing_cluster_settings(initial_cluster))?;
            print_reply(context, &changes)
        }
        HostStep::Fence { id } => {
            let why = format!(
                "A recovery of the cluster is in progress. If it was interrupted, run the same \
                 `rekindle recover` command with `--resume {id}` to continue, or with `--resume \
                 {id} --rollback` to roll it back."
            );
            steps::fence(&local, id, &why)
        }
        HostStep::Read { restore } => {
            check_source(context, &steps::with_host_defaults(&local, restore))
        }
        HostStep::Send { id, etcd, ready_timeout } => {
            steps::send(context, &local, id, etcd.as_deref(), *ready_timeout, output)
        }
        HostStep::Receive { id } => steps::receive(&local, id, input),
        HostStep::Stage { id, from, initial_cluster, restore } => {
            let summary = steps::stage(context, &local, id, from, initial_cluster, restore)?;
            print_reply(context, &summary)
        }
        HostStep::Open { id, initial_cluster, ready_timeout } => {
            steps::activate(&local, id, initial_cluster, *ready_timeout)?;
            print_reply(context, &local.identity())
        }
        HostStep::Start { ready_timeout } => steps::restart(context, &local, *ready_timeout),
        HostStep::Finish { id } => steps::finish(&local, id),
        HostStep::Undo { id, then } => steps::undo(context, &local, id, *then),
    }
}

fn print_reply(context: &Context, reply: &impl Serialize) -> Result<(), Failure> {
    let line = serde_json::to_string(reply);
    let line = line.map_err(|error| Failure::new(Code::Failed, error.to_string()))?;
    context.print_data(&format!("{line}\n"))
}
