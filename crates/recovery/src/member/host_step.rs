//! The requests that a coordinating host sends to each host, and their execution.

use super::built;
use super::copies::{self, Marked};
use super::framing::{FrameWriter, echo};
use super::report::{Depth, InspectOptions, inspect_host, query_availability};
use super::steps::{self, FenceFacts, StateAfterUndo};
use super::{LocalMember, MemberOptions, salvage, step_lock};
use crate::{etcd_calls, host};
use clap::Subcommand;
use rekindle_config::parse_duration;
use rekindle_etcd::Revision;
use rekindle_ops::access::arguments::{Arguments, Audience, ToArgs};
use rekindle_ops::access::cluster;
use rekindle_ops::restore::data_dir::RestoreOptions;
use rekindle_ops::restore::journal::Journals;
use rekindle_ops::runtime::context::{Context, PartOf};
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::options::ConnectOptions;
use rekindle_protocol::exit::Code;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io::{Read, Write};
use std::path::PathBuf;
use std::time::Duration;

/// Default timeout for the etcd process to appear after a start.
const DEFAULT_START_TIMEOUT: &str = "60s";

/// One step of a cluster recovery on one host, as a subcommand of `rekindle on-host`.
///
/// `id` is always the ID of the recovery, and `initial_cluster` lists all members of the restored
/// cluster. [`run_step`] defines the replies.
#[derive(Clone, Debug, Subcommand)]
#[expect(missing_docs, reason = "a field's comment is its flag's help, and most have none")]
pub enum HostStep {
    /// Print the state of this host's member as JSON
    Look {
        /// ID of the recovery
        #[arg(long)]
        id: String,
        /// Also count the keys that changed after this revision
        #[arg(long)]
        since: Option<i64>,
        /// Inspect the data even if etcd is running, so that a plan can be shown without stopping
        /// etcd
        #[arg(long = "beside-etcd")]
        allow_running: bool,
    },
    /// Print, as JSON, the etcd flags that would change for this --initial-cluster
    Compare {
        #[arg(long)]
        initial_cluster: String,
        /// Check that etcd can join the cluster without data
        #[arg(long)]
        join: bool,
    },
    /// Make a request to etcd with this host's certificates, and print the reply as JSON
    Etcd {
        /// The request, as JSON
        #[arg(long)]
        request: String,
    },
    /// Print a part of the history of the member's data as JSON
    History {
        #[arg(long)]
        id: String,
        /// Read the restored data instead of the old data
        #[arg(long)]
        restored: bool,
        /// Read this copy, which a recovery has kept
        #[arg(long, conflicts_with = "restored")]
        kept: Option<PathBuf>,
        /// The request, as JSON
        #[arg(long)]
        request: String,
    },
    /// Write the changes that only this host's journal has to the configured archives
    Deliver,
    /// Stop etcd and fence its data directory, so that etcd cannot start on it
    Fence {
        #[arg(long)]
        id: String,
        /// The backup that the user chose
        #[arg(long)]
        chosen: Option<String>,
        /// The argument that selects that backup in its history
        #[arg(long, requires = "chosen")]
        point: Option<String>,
        /// The members that the recovery stops, as in --initial-cluster
        #[arg(long)]
        participants: Option<String>,
        /// Use the data that was staged beside etcd, and print the state of the old data as JSON
        #[arg(long, requires = "chosen")]
        prepared: bool,
        /// The member serves requests, so a rollback waits for it
        #[arg(long)]
        serving: bool,
    },
    /// Check that a restore of the member's data would fit the quota
    Measure {
        #[arg(long)]
        id: String,
        /// The restore keeps only the current version of each key
        #[arg(long)]
        compact: bool,
        /// The revision bump, unless it is the default
        #[arg(long)]
        bump_revision: Option<u64>,
        /// The quota, unless etcd's settings have one
        #[arg(long)]
        quota_backend_bytes: Option<u64>,
    },
    /// Write the member's old database to standard output, as a snapshot
    Send {
        #[arg(long)]
        id: String,
        /// Send this copy, which a recovery has kept
        #[arg(long)]
        kept: Option<PathBuf>,
        /// etcd binary for the entries of the WAL that Rekindle cannot apply itself
        #[arg(long)]
        etcd: Option<PathBuf>,
        /// Timeout for applying the write-ahead log (WAL) entries to the database
        #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = DEFAULT_START_TIMEOUT)]
        ready_timeout: Duration,
    },
    /// Salvage the member's corrupt data, and write the result to standard output, as a snapshot
    Salvage {
        #[arg(long)]
        id: String,
        /// Write the snapshot even if data is lost or uncertain
        #[arg(long)]
        accept_loss: bool,
    },
    /// Read a restored database from standard input into a staging directory
    Stage {
        #[arg(long)]
        id: String,
        /// Label of the backup being restored. A resumed recovery uses the label to check that the
        /// backup is the same
        #[arg(long)]
        from: String,
        #[arg(long)]
        initial_cluster: String,
        /// The source of the data, as JSON. The staged data is kept until `on-host discard` gives it up
        #[arg(long)]
        origin: String,
        /// etcd is still running, so leave disk space and disk time for it
        #[arg(long)]
        beside_etcd: bool,
    },
    /// Move the restored data into place and start etcd
    Open {
        #[arg(long)]
        id: String,
        #[arg(long)]
        initial_cluster: String,
        /// Timeout for the etcd process to start
        #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = DEFAULT_START_TIMEOUT)]
        ready_timeout: Duration,
    },
    /// Start etcd with its existing data, if that data is intact
    Start {
        /// Timeout for the etcd process to start
        #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = DEFAULT_START_TIMEOUT)]
        ready_timeout: Duration,
    },
    /// Restart the control-plane components that were stopped together with etcd
    Finish {
        #[arg(long)]
        id: String,
    },
    /// Roll back the recovery on this host
    Undo {
        #[arg(long)]
        id: String,
        /// State of etcd after the rollback
        #[arg(long, value_enum, default_value_t)]
        then: StateAfterUndo,
    },
    /// Give up a copy whose source can be read
    Discard {
        /// The directory of the copy
        #[arg(long)]
        kept: PathBuf,
    },
    /// Copy framed data from standard input to standard output, to test the connection
    Echo,
    /// Answer the request of a rebuild on standard input
    Rebuild,
    /// Restart the kubelet, and print as JSON whether this host has one that runs
    RestartKubelet,
    /// Print the fatal line of etcd's last start as JSON, if there is one
    LastExit,
    /// Wait until this host's kube-apiserver is ready, and print its state as JSON
    Readyz {
        /// Timeout for the API server to become ready
        #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
        ready_timeout: Duration,
    },
}

impl HostStep {
    /// The name of the subcommand.
    pub(crate) fn name(&self) -> String {
        let args = self.to_args(Audience::Child);
        args.first().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default()
    }

    /// Whether the step keeps other steps waiting until it ends.
    fn holds_lock(&self) -> bool {
        // A transfer changes no member, and blocks for good if its coordinator loses power.
        let is_transfer =
            matches!(self, Self::Send { .. } | Self::Salvage { .. } | Self::Stage { .. });
        !is_transfer && !matches!(self, Self::Echo | Self::LastExit | Self::Readyz { .. })
    }

    /// A recovery sends other steps only to a host that has answered its `look`.
    fn part_of(&self) -> PartOf {
        match self {
            Self::Look { id, .. } => PartOf::Recovery(id.clone()),
            _ => PartOf::AnyRecovery,
        }
    }
}

impl ToArgs for HostStep {
    fn write_args(&self, args: &mut Arguments) {
        match self {
            Self::Look { id, since, allow_running } => args
                .arg("look")
                .switch("--beside-etcd", *allow_running)
                .flag("--id", id)
                .optional("--since", *since),
            Self::Compare { initial_cluster, join } => args
                .arg("compare")
                .flag("--initial-cluster", initial_cluster)
                .switch("--join", *join),
            Self::Etcd { request } => args.arg("etcd").flag("--request", request),
            Self::History { id, restored, kept, request } => args
                .arg("history")
                .flag("--id", id)
                .switch("--restored", *restored)
                .path("--kept", kept.as_ref())
                .flag("--request", request),
            Self::Deliver => args.arg("deliver"),
            Self::Fence { id, chosen, point, participants, prepared, serving } => args
                .arg("fence")
                .flag("--id", id)
                .optional("--chosen", chosen.as_ref())
                .optional("--point", point.as_ref())
                .optional("--participants", participants.as_ref())
                .switch("--prepared", *prepared)
                .switch("--serving", *serving),
            Self::Measure { id, compact, bump_revision, quota_backend_bytes } => args
                .arg("measure")
                .flag("--id", id)
                .switch("--compact", *compact)
                .optional("--bump-revision", *bump_revision)
                .optional("--quota-backend-bytes", *quota_backend_bytes),
            Self::Send { id, kept, etcd, ready_timeout } => args
                .arg("send")
                .flag("--id", id)
                .path("--kept", kept.as_ref())
                .path("--etcd", etcd.as_ref())
                .duration("--ready-timeout", etcd.as_ref().map(|_| *ready_timeout)),
            Self::Salvage { id, accept_loss } => {
                args.arg("salvage").flag("--id", id).switch("--accept-loss", *accept_loss)
            }
            Self::Stage { id, from, initial_cluster, origin, beside_etcd } => args
                .arg("stage")
                .flag("--id", id)
                .flag("--from", from)
                .flag("--initial-cluster", initial_cluster)
                .flag("--origin", origin)
                .switch("--beside-etcd", *beside_etcd),
            Self::Open { id, initial_cluster, ready_timeout } => args
                .arg("open")
                .flag("--id", id)
                .flag("--initial-cluster", initial_cluster)
                .duration("--ready-timeout", Some(*ready_timeout)),
            Self::Start { ready_timeout } => {
                args.arg("start").duration("--ready-timeout", Some(*ready_timeout))
            }
            Self::Finish { id } => args.arg("finish").flag("--id", id),
            Self::Undo { id, then } => {
                args.arg("undo").flag("--id", id).flag("--then", then.as_str())
            }
            Self::Discard { kept } => args.arg("discard").path("--kept", Some(kept)),
            Self::Echo => args.arg("echo"),
            Self::Rebuild => args.arg("rebuild"),
            Self::LastExit => args.arg("last-exit"),
            Self::RestartKubelet => args.arg("restart-kubelet"),
            Self::Readyz { ready_timeout } => {
                args.arg("readyz").duration("--ready-timeout", Some(*ready_timeout))
            }
        };
    }
}

/// Executes a step on this host, and prints its reply as one line of JSON. `input` and `output`
/// carry only a database.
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
    if let HostStep::Rebuild = step {
        // The host may have no member yet.
        return super::rebuild::answer(context, input);
    }
    let context = &context.as_part_of(step.part_of());
    let local = member.resolve(context, connect, "recover")?;
    let _lock = step.holds_lock().then(|| step_lock::acquire(context, &local)).transpose()?;
    if matches!(step, HostStep::Fence { .. } | HostStep::Stage { .. }) {
        local.end_failed_join()?;
    }
    match step {
        HostStep::Look { id, since, allow_running } => {
            let since = since.and_then(Revision::new);
            let depth = if *allow_running { Depth::Always } else { Depth::Stopped };
            let mut report = inspect_host(&local, InspectOptions { id, since, depth })?;
            local.report_failed_join(id, &mut report)?;
            let connect = &local.connect_options(context, connect);
            if report.is_running {
                query_availability(context, connect, &local, &mut report)?;
            }
            report.has_journal = Journals::find(context).has_undelivered();
            print_reply(context, &report)
        }
        HostStep::Compare { initial_cluster, join } => {
            print_reply(context, &local.preview_start(initial_cluster, *join)?)
        }
        HostStep::Etcd { request } => {
            let request = parse_flag("--request", request)?;
            let client =
                cluster::connect(context, &local.connect_options(context, connect))?.client;
            print_reply(context, &etcd_calls::call(&context.calls()?, &client, &request)?)
        }
        HostStep::History { id, restored, kept, request } => {
            let request: super::history::HistoryRequest = parse_flag("--request", request)?;
            let reply = match kept {
                Some(path) => Marked::at(&local.paths, path)?.answer(request),
                None => request.answer_on_host(&local, id, *restored),
            };
            print_reply(context, &reply?)
        }
        HostStep::Deliver => Journals::find(context).deliver().ensure_complete(),
        HostStep::Fence { id, chosen, point, participants, prepared, serving } => {
            let facts = FenceFacts {
                chosen: point.as_deref().or(chosen.as_deref()),
                participants: participants.as_deref(),
                is_serving: *serving,
            };
            steps::fence_for(&local, id, &fence_reason(id), facts)?;
            match chosen.as_ref().filter(|_| *prepared) {
                Some(from) => print_reply(context, &built::adopt(&local, id, from)?),
                None => Ok(()),
            }
        }
        HostStep::Measure { id, compact, bump_revision, quota_backend_bytes } => {
            let mut options = RestoreOptions::default();
            options.revisions.compact = *compact;
            bump_revision.inspect(|amount| options.revisions.set_bump(*amount));
            options.checks.quota_backend_bytes = *quota_backend_bytes;
            steps::check_quota(context, &local, id, &options)
        }
        HostStep::Send { kept: Some(path), .. } => {
            let copy = Marked::at(&local.paths, path)?;
            write_data(&local, output, |output| steps::send_copy(&copy, output))
        }
        HostStep::Send { id, kept: None, etcd, ready_timeout } => {
            write_data(&local, output, |output| {
                steps::send(context, &local, id, etcd.as_deref(), *ready_timeout, output)
            })
        }
        HostStep::Salvage { id, accept_loss } => write_data(&local, output, |output| {
            salvage::send(context, &local, id, *accept_loss, output)
        }),
        HostStep::Stage { id, from, initial_cluster, origin, beside_etcd } => {
            let (from, origin) =
                ((!beside_etcd).then_some(&**from), parse_flag("--origin", origin)?);
            let summary = built::stage(context, &local, id, from, origin, initial_cluster, input)?;
            print_reply(context, &summary)
        }
        HostStep::Open { id, initial_cluster, ready_timeout } => {
            steps::activate(&local, id, initial_cluster, *ready_timeout)?;
            print_reply(context, &local.identity())
        }
        HostStep::Start { ready_timeout } => steps::restart(context, &local, *ready_timeout),
        HostStep::Finish { id } => steps::finish(&local, id),
        HostStep::Undo { id, then } => steps::undo(context, &local, id, *then),
        HostStep::Discard { kept } => copies::discard(&Marked::at(&local.paths, kept)?),
        HostStep::Echo => {
            echo(input, output).map_err(|error| Failure::new(Code::Failed, error.to_string()))
        }
        HostStep::Rebuild => Ok(()),
        // A reply is an object or an array.
        HostStep::RestartKubelet => print_reply(context, &[host::restart_kubelet()?]),
        HostStep::LastExit => print_reply(context, &Vec::from_iter(local.awaited_exit())),
        HostStep::Readyz { ready_timeout } => {
            let readiness = host::wait_until_ready(&context.calls()?, &local.host, *ready_timeout)?;
            print_reply(context, &readiness)
        }
    }
}

/// The explanation that is written into the fence of the recovery `id`.
fn fence_reason(id: &str) -> String {
    format!(
        "A recovery of the cluster is in progress. If it was interrupted, run `rekindle recover \
         --resume {id}` on the host that started it. To roll it back, add --rollback."
    )
}

fn parse_flag<T: DeserializeOwned>(flag: &str, json: &str) -> Result<T, Failure> {
    serde_json::from_str(json).map_err(|error| Failure::usage(format!("invalid {flag}: {error}")))
}

/// Lets `write` write a database to `output`, in frames.
fn write_data(
    local: &LocalMember,
    output: impl Write,
    write: impl FnOnce(&mut dyn Write) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let failed = |error| Failure::io("sending", &local.paths.data_dir, &error);
    let mut frames = FrameWriter::start(output).map_err(failed)?;
    write(&mut frames)?;
    frames.finish().map(drop).map_err(failed)
}

pub(super) fn print_reply(context: &Context, reply: &impl Serialize) -> Result<(), Failure> {
    let line = serde_json::to_string(reply);
    let line = line.map_err(|error| Failure::new(Code::Failed, error.to_string()))?;
    context.print_data(&format!("{line}\n"))
}
