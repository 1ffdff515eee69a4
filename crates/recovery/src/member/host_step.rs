//! The requests that a coordinating host sends to each host, and their execution.

use super::built;
use super::copies::{self, Marked};
use super::framing::{FrameWriter, echo};
use super::report::{Depth, InspectOptions, inspect_host, query_availability};
use super::steps::{self, FenceFacts, StateAfterUndo};
use super::{LocalMember, MemberOptions, salvage, step_lock};
use crate::{etcd_calls, host};
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches, Subcommand, value_parser};
use rekindle_config::parse_duration;
use rekindle_etcd::Revision;
use rekindle_ops::access::arguments::{Arguments, Audience, ToArgs};
use rekindle_ops::access::cluster;
use rekindle_ops::restore::data_dir::{
    RestoreOptions, RevisionOptions, SafetyCheckOptions, check_source,
};
use rekindle_ops::restore::journal::Journals;
use rekindle_ops::runtime::context::{Context, PartOf};
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::options::ConnectOptions;
use rekindle_protocol::exit::Code;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::ffi::OsString;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The source argument that stands for the received database.
pub(crate) const RECEIVED_SOURCE: &str = "-";
/// The steps that are sent only to a host whose report lists them.
pub(super) const OPTIONAL_STEPS: [&str; 4] = ["echo", "restart-kubelet", "readyz", "last-exit"];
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
    /// Print a part of the history of the member's data as JSON. Older releases do not know this step.
    History {
        #[arg(long)]
        id: String,
        /// Read the restored data instead of the old data
        #[arg(long)]
        restored: bool,
        /// Read this copy, which a recovery has kept. Older releases do not know this flag.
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
        /// The backup that the user chose. Older releases do not know this flag.
        #[arg(long)]
        chosen: Option<String>,
        /// The argument that selects that backup in its history. Older releases do not know this flag.
        #[arg(long, requires = "chosen")]
        point: Option<String>,
        /// The members that the recovery stops, as in --initial-cluster. Older releases do not know this flag.
        #[arg(long)]
        participants: Option<String>,
        /// Use the data that was staged beside etcd, and print the state of the old data as JSON. Older
        /// releases do not know this flag.
        #[arg(long, requires = "chosen")]
        prepared: bool,
        /// The member serves requests, so a rollback waits for it. Older releases do not know this flag.
        #[arg(long)]
        serving: bool,
    },
    /// Check that this host can open the backup
    Read {
        #[command(flatten)]
        restore: StepRestore,
    },
    /// Check that a restore of the member's data would fit the quota. Older releases do not know this step.
    Measure {
        #[arg(long)]
        id: String,
        #[command(flatten)]
        restore: StepRestore,
    },
    /// Write the member's old database to standard output, as a snapshot
    Send {
        #[arg(long)]
        id: String,
        /// Send this copy, which a recovery has kept. Older releases do not know this flag.
        #[arg(long)]
        kept: Option<PathBuf>,
        /// etcd binary for the entries of the WAL that Rekindle cannot apply itself
        #[arg(long)]
        etcd: Option<PathBuf>,
        /// Timeout for applying the write-ahead log (WAL) entries to the database
        #[arg(long, alias = "serves-within", value_name = "DURATION", value_parser = parse_duration, default_value = DEFAULT_START_TIMEOUT)]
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
    /// Read a database from standard input, and keep it for the `stage` step
    Receive {
        #[arg(long)]
        id: String,
    },
    /// Restore into a staging directory next to the fenced data directory
    Stage {
        #[arg(long)]
        id: String,
        /// Label of the backup being restored. A resumed recovery uses the label to check that the
        /// backup is the same
        #[arg(long)]
        from: String,
        #[arg(long)]
        initial_cluster: String,
        #[command(flatten)]
        options: StageOptions,
        #[command(flatten)]
        restore: StepRestore,
    },
    /// Move the restored data into place and start etcd
    Open {
        #[arg(long)]
        id: String,
        #[arg(long)]
        initial_cluster: String,
        /// Timeout for the etcd process to start
        #[arg(long, alias = "serves-within", value_name = "DURATION", value_parser = parse_duration, default_value = DEFAULT_START_TIMEOUT)]
        ready_timeout: Duration,
    },
    /// Start etcd with its existing data, if that data is intact
    Start {
        /// Timeout for the etcd process to start
        #[arg(long, alias = "serves-within", value_name = "DURATION", value_parser = parse_duration, default_value = DEFAULT_START_TIMEOUT)]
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
    /// Give up a copy whose source can be read. Older releases do not know this step.
    Discard {
        /// The directory of the copy
        #[arg(long)]
        kept: PathBuf,
    },
    /// Copy framed data from standard input to standard output, to test the connection
    Echo,
    /// Answer the request of a rebuild on standard input. Older releases do not know this step.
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
        let args = self.to_args(Audience::OtherHost);
        args.first().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default()
    }

    /// Whether the step keeps other steps waiting until it ends.
    fn holds_lock(&self) -> bool {
        // A transfer changes no member, and blocks for good if its coordinator loses power.
        let is_transfer =
            matches!(self, Self::Send { .. } | Self::Salvage { .. } | Self::Receive { .. })
                || matches!(self, Self::Stage { options, .. } if options.built);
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

/// The flags of `on-host stage` that older releases do not know.
#[derive(Clone, Debug, Default, Args)]
pub struct StageOptions {
    /// Read the finished database from standard input, instead of restoring one
    #[arg(long)]
    pub built: bool,
    /// etcd is still running, so leave disk space and disk time for it
    #[arg(long, requires = "built")]
    pub beside_etcd: bool,
    /// The source of the data, as JSON. The staged data is then kept until `on-host discard` gives it up
    #[arg(long)]
    pub origin: Option<String>,
}

/// The flags keep their released names for every audience.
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
            Self::Read { restore } => args.arg("read").group(restore),
            Self::Measure { id, restore } => args.arg("measure").flag("--id", id).group(restore),
            Self::Send { id, kept, etcd, ready_timeout } => args
                .arg("send")
                .flag("--id", id)
                .path("--kept", kept.as_ref())
                .path("--etcd", etcd.as_ref())
                .duration("--serves-within", etcd.as_ref().map(|_| *ready_timeout)),
            Self::Salvage { id, accept_loss } => {
                args.arg("salvage").flag("--id", id).switch("--accept-loss", *accept_loss)
            }
            Self::Receive { id } => args.arg("receive").flag("--id", id),
            Self::Stage { id, from, initial_cluster, options, restore } => args
                .arg("stage")
                .flag("--id", id)
                .flag("--from", from)
                .flag("--initial-cluster", initial_cluster)
                .switch("--built", options.built)
                .switch("--beside-etcd", options.beside_etcd)
                .optional("--origin", options.origin.as_ref())
                .group(restore),
            Self::Open { id, initial_cluster, ready_timeout } => args
                .arg("open")
                .flag("--id", id)
                .flag("--initial-cluster", initial_cluster)
                .duration("--serves-within", Some(*ready_timeout)),
            Self::Start { ready_timeout } => {
                args.arg("start").duration("--serves-within", Some(*ready_timeout))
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

/// What a host restores. A step receives it after `--`, as the arguments of `rekindle restore`.
/// Without a source, the received database is restored.
#[derive(Clone, Debug)]
pub struct StepRestore(pub Box<RestoreOptions>);

impl StepRestore {
    const ARGUMENT: &str = "restore";
}

impl ToArgs for StepRestore {
    fn write_args(&self, args: &mut Arguments) {
        let RestoreOptions {
            accept_auth_from,
            source,
            point,
            skip_hash_check,
            keys,
            store,
            revisions,
            checks,
            copy,
            // The host sets these for its own member, or a recovery keeps their defaults.
            spool: _,
            target: _,
            source_wal_dir: _,
            loss: _,
            dry_run: _,
            yes: _,
            rollback: _,
            resume: _,
            leases: _,
            root_password_hash: _,
        } = &*self.0;
        let RevisionOptions {
            highest_revision,
            compact,
            compact_revision,
            bump_revision,
            mark_compacted,
        } = revisions;
        let SafetyCheckOptions { quota_backend_bytes, allow_live_peers, skip_space_check: _ } =
            checks;
        args.arg("--")
            .arg(source.as_deref().unwrap_or(Path::new(RECEIVED_SOURCE)))
            .group(point)
            .group(accept_auth_from)
            .switch("--skip-hash-check", *skip_hash_check)
            .group(keys)
            .group(store)
            .switch("--compact", *compact)
            .optional("--quota-backend-bytes", *quota_backend_bytes)
            .optional("--compact-revision", *compact_revision)
            .optional("--bump-revision", *bump_revision)
            .switch("--mark-compacted", *mark_compacted)
            .optional("--highest-revision", *highest_revision)
            .switch("--allow-live-peers", *allow_live_peers)
            .switch("--copy", *copy);
    }
}

impl Args for StepRestore {
    fn augment_args(command: Command) -> Command {
        command.arg(
            Arg::new(Self::ARGUMENT)
                .help("Source and flags for `rekindle restore`")
                .value_name("RESTORE")
                .value_parser(value_parser!(OsString))
                .num_args(1..)
                .action(ArgAction::Append)
                .last(true)
                .allow_hyphen_values(true),
        )
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for StepRestore {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        // A released coordinator sends no arguments when it resumes a recovery.
        let Some(arguments) = matches.get_many::<OsString>(Self::ARGUMENT) else {
            return Ok(Self(Box::default()));
        };
        let restore = Command::new("rekindle restore").no_binary_name(true);
        let matches = RestoreOptions::augment_args(restore).try_get_matches_from(arguments)?;
        let mut options = RestoreOptions::from_arg_matches(&matches)?;
        options.source.take_if(|source| source == Path::new(RECEIVED_SOURCE));
        Ok(Self(Box::new(options)))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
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
    is_framed: bool,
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
        HostStep::Read { restore } => {
            check_source(context, &steps::with_host_defaults(&local, &restore.0))
        }
        HostStep::Measure { id, restore } => steps::check_quota(context, &local, id, &restore.0),
        HostStep::Send { kept: Some(path), .. } => {
            let copy = Marked::at(&local.paths, path)?;
            write_data(&local, is_framed, output, |output| steps::send_copy(&copy, output))
        }
        HostStep::Send { id, kept: None, etcd, ready_timeout } => {
            write_data(&local, is_framed, output, |output| {
                steps::send(context, &local, id, etcd.as_deref(), *ready_timeout, output)
            })
        }
        HostStep::Salvage { id, accept_loss } => write_data(&local, is_framed, output, |output| {
            salvage::send(context, &local, id, *accept_loss, output)
        }),
        HostStep::Receive { id } => steps::receive(&local, id, input),
        HostStep::Stage { id, from, initial_cluster, options, restore } => {
            let origin = options.origin.as_deref().map(|json| parse_flag("--origin", json));
            let origin = origin.transpose()?;
            let summary = if options.built {
                let from = (!options.beside_etcd).then_some(&**from);
                built::stage(context, &local, id, from, origin, initial_cluster, input)
            } else {
                steps::stage(context, &local, id, from, origin, initial_cluster, &restore.0)
            };
            print_reply(context, &summary?)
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

/// Lets `write` write a database to `output`, in frames if the coordinator asked for them.
fn write_data(
    local: &LocalMember,
    is_framed: bool,
    mut output: impl Write,
    write: impl FnOnce(&mut dyn Write) -> Result<(), Failure>,
) -> Result<(), Failure> {
    if !is_framed {
        return write(&mut output);
    }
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
