//! The steps of a cluster recovery that run on one host. Each step is safe to repeat. The
//! coordinating host runs them on all hosts over the user's ssh.

use super::report::{HostReport, InspectOptions, inspect_host, query_availability};
use super::wal_replay::replay;
use super::{LocalMember, MemberArgs, data_dir};
use crate::args::{Args, Command, ConnectArgs, RestoreArgs};
use crate::ops::error::Failure;
use crate::ops::source::Source;
use crate::ops::time::parse_duration;
use crate::output;
use clap::{Args as ClapArgs, Parser, Subcommand, ValueEnum};
use rekindle_datadir::{Fence, Fenced, Place, RealDisk};
use rekindle_etcd::digest::SnapshotDigest;
use rekindle_etcd::restore::DEFAULT_QUOTA;
use rekindle_etcd::{Backend, HashRequest, Revision};
use rekindle_protocol::exit::Code;
use rekindle_recovery::host::StartSettings;
use rekindle_recovery::plan::replace::DataDirState;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Default timeout for the etcd process to appear after a start.
const DEFAULT_START_TIMEOUT: &str = "60s";
/// How long an undo waits to check the identity of a member that it has started. The caller waits until the cluster serves.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Run one recovery step on this host (used by `rekindle recover`, locally and over ssh)
#[derive(Debug, ClapArgs)]
pub(crate) struct OnHostArgs {
    #[command(subcommand)]
    pub step: HostStep,
    #[command(flatten)]
    pub member: MemberArgs,
    #[command(flatten)]
    pub connect: ConnectArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum HostStep {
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
        #[arg(long)]
        beside_etcd: bool,
    },
    /// Print, as JSON, the etcd flags that would change for this --initial-cluster
    Compare {
        #[arg(long)]
        initial_cluster: String,
    },
    /// Stop etcd and fence its data directory, so that etcd cannot start on it
    Fence {
        #[arg(long)]
        id: String,
    },
    /// Check that this host can open the backup
    Read {
        /// Source and flags for `rekindle restore`
        #[arg(last = true, allow_hyphen_values = true)]
        restore: Vec<OsString>,
    },
    /// Write the member's old database to standard output, as a snapshot
    Send {
        #[arg(long)]
        id: String,
        /// etcd binary that first applies the entries that are only in the WAL
        #[arg(long)]
        etcd: Option<PathBuf>,
        /// Timeout for applying the write-ahead log (WAL) entries to the database
        #[arg(long = "ready-timeout", alias = "serves-within", value_name = "DURATION", value_parser = parse_duration, default_value = DEFAULT_START_TIMEOUT)]
        serves_within: Duration,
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
        /// Source and flags for `rekindle restore`
        #[arg(last = true, allow_hyphen_values = true)]
        restore: Vec<OsString>,
    },
    /// Move the restored data into place and start etcd
    Open {
        #[arg(long)]
        id: String,
        #[arg(long)]
        initial_cluster: String,
        /// Timeout for the etcd process to start
        #[arg(long = "ready-timeout", alias = "serves-within", value_name = "DURATION", value_parser = parse_duration, default_value = DEFAULT_START_TIMEOUT)]
        serves_within: Duration,
    },
    /// Start etcd with its existing data, if that data is intact
    Start {
        /// Timeout for the etcd process to start
        #[arg(long = "ready-timeout", alias = "serves-within", value_name = "DURATION", value_parser = parse_duration, default_value = DEFAULT_START_TIMEOUT)]
        serves_within: Duration,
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
}

/// The state that etcd is left in after its old data is back in place.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum StateAfterUndo {
    /// Start etcd only if it was running before the recovery
    #[default]
    AsBefore,
    /// Start etcd
    Started,
    /// Keep etcd stopped, and prevent it from starting
    Stopped,
}

impl StateAfterUndo {
    /// The value of `--then` for this variant.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::AsBefore => "as-before",
            Self::Started => "started",
            Self::Stopped => "stopped",
        }
    }
}

pub(crate) fn run(args: &OnHostArgs) -> Result<(), Failure> {
    let here = args.member.resolve(&args.connect)?;
    match &args.step {
        HostStep::Look { id, since, beside_etcd } => {
            let (since, beside_etcd) = (since.and_then(Revision::new), *beside_etcd);
            let seen =
                inspect_host(&here, InspectOptions { id, since, allow_running: beside_etcd })?;
            let asked = seen.runs.then(|| query_availability(&args.connect)).transpose()?;
            print_reply(&HostReport { asked, ..seen })
        }
        HostStep::Compare { initial_cluster } => {
            here.ensure_settings_match()?;
            print_reply(&here.ensure_can_start(&existing_cluster_settings(initial_cluster))?)
        }
        HostStep::Fence { id } => {
            let why = format!(
                "A recovery of the cluster is in progress. If it was interrupted, run the same \
                 `rekindle recover` command with `--resume {id}` to continue, or with `--resume \
                 {id} --rollback` to roll it back."
            );
            fence(&here, id, &why)
        }
        HostStep::Read { restore } => {
            let words = ["rekindle", "restore"].map(OsString::from).into_iter();
            crate::ops::restore::check_source(&*restore_args(
                &here,
                words.chain(restore.iter().cloned()),
            )?)
        }
        HostStep::Send { id, etcd, serves_within } => {
            send(&here, id, etcd.as_deref(), *serves_within)
        }
        HostStep::Receive { id } => receive(&here, id),
        HostStep::Stage { id, from, initial_cluster, restore } => {
            print_reply(&stage(&here, id, from, initial_cluster, restore)?)
        }
        HostStep::Open { id, initial_cluster, serves_within } => {
            activate(&here, id, initial_cluster, *serves_within)?;
            print_reply(&here.identity())
        }
        HostStep::Start { serves_within } => restart(&here, *serves_within),
        HostStep::Finish { id } => finish(&here, id),
        HostStep::Undo { id, then } => undo(&here, id, *then),
    }
}

/// Moves the restored data into place and starts etcd.
pub(crate) fn activate(
    here: &LocalMember,
    id: &str,
    initial_cluster: &str,
    serves_within: Duration,
) -> Result<(), Failure> {
    Fence::new(&here.paths, id)?.open(&RealDisk)?;
    clear_excluded_marker(&here.paths)?;
    start(here, &existing_cluster_settings(initial_cluster), serves_within)
}

/// Startup settings of a member that was restored together with all other members.
pub(crate) fn existing_cluster_settings(initial_cluster: &str) -> StartSettings {
    StartSettings::from([
        ("initial-cluster", initial_cluster.to_owned()),
        ("initial-cluster-state", "existing".to_owned()),
    ])
}

/// The member's data directory and WAL directory: in place, or where this recovery moved them.
pub(crate) fn data_paths(
    here: &LocalMember,
    fence: &Fence<'_>,
) -> Result<(PathBuf, Option<PathBuf>), Failure> {
    Ok(match fence.state(&RealDisk)? {
        Fenced::No => {
            (here.paths.data_dir.clone(), here.paths.wal.as_ref().map(|wal| wal.wal_dir.clone()))
        }
        Fenced::Yes | Fenced::Opened => (fence.set_aside(), fence.set_aside_wal()),
    })
}

/// Prints a reply as one line of JSON.
fn print_reply(what: &impl Serialize) -> Result<(), Failure> {
    let text = serde_json::to_string(what);
    let failed = |error: serde_json::Error| Failure::new(Code::Failed, error.to_string());
    output::print(&format!("{}\n", text.map_err(failed)?))
}

/// Summary of the data restored on one host. It must be equal on all hosts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct StagedSummary {
    pub revision: i64,
    /// -1 if nothing is compacted, as etcd reports it.
    pub compact_revision: i64,
    /// The HashKV that etcd will report for the restored data.
    pub hash: u32,
    /// Number of keys by Kubernetes kind.
    pub kinds: BTreeMap<String, u64>,
}

/// Stops etcd and fences its data directory. `why` is written into the fence for administrators.
pub(crate) fn fence(here: &LocalMember, id: &str, why: &str) -> Result<(), Failure> {
    let fence = Fence::new(&here.paths, id)?;
    match fence.state(&RealDisk)? {
        Fenced::Opened => Ok(()),
        Fenced::No | Fenced::Yes => {
            let note = was_running_path(&fence);
            if !note.exists() {
                let runs = match here.host.should_be_running()? {
                    Some(runs) => runs,
                    None => data_dir::is_running(&here.paths)?,
                };
                std::fs::write(&note, if runs { WAS_RUNNING } else { "" })
                    .map_err(|error| Failure::io("writing", &note, &error))?;
            }
            create_missing_dirs(here)?;
            here.fence(id, why)
        }
    }
}

/// Creates empty directories in place of missing ones. Otherwise a rollback would take the restored
/// data for the original data, and keep it.
fn create_missing_dirs(here: &LocalMember) -> Result<(), Failure> {
    let wal = here.paths.wal.as_ref().map(|wal| wal.wal_dir.as_path());
    for path in std::iter::once(here.paths.exchanged()).chain(wal) {
        if !path.exists() {
            let mut directory = std::fs::DirBuilder::new();
            std::os::unix::fs::DirBuilderExt::mode(directory.recursive(true), 0o700);
            directory.create(path).map_err(|error| Failure::io("creating", path, &error))?;
            here.host.chown_to_etcd(path)?;
        }
    }
    Ok(())
}

/// Path of the marker file for a member that was left stopped because its data has a different
/// history from the cluster's.
pub(crate) fn excluded_marker_path(place: &Place) -> PathBuf {
    place.exchanged().with_added_extension("left-out")
}

pub(crate) fn clear_excluded_marker(place: &Place) -> Result<(), Failure> {
    remove_if_exists(&excluded_marker_path(place))
}

fn remove_if_exists(path: &Path) -> Result<(), Failure> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(Failure::io("removing", path, &error))
        }
        _ => Ok(()),
    }
}

/// Path of the file that records whether etcd was running before the recovery. It contains [`WAS_RUNNING`]
/// if so, and is empty otherwise.
pub(super) fn was_running_path(fence: &Fence<'_>) -> PathBuf {
    fence.staged_data_dir().with_added_extension("ran")
}

pub(super) const WAS_RUNNING: &str = "it ran";

/// Path of the file that holds the [`StagedSummary`] summary.
fn summary_path(fence: &Fence<'_>) -> PathBuf {
    fence.staged_data_dir().with_added_extension("proof")
}

/// Path of the file that holds the label of the restore source.
pub(super) fn source_label_path(fence: &Fence<'_>) -> PathBuf {
    fence.staged_data_dir().with_added_extension("from")
}

/// Path of a database received from the coordinating host.
fn received_db_path(fence: &Fence<'_>) -> PathBuf {
    fence.staged_data_dir().with_added_extension("db")
}

/// Writes the database to standard output with a SHA-256 trailer, like a snapshot, so that the
/// receiver can detect a bad transfer.
fn send(
    here: &LocalMember,
    id: &str,
    etcd: Option<&Path>,
    serves_within: Duration,
) -> Result<(), Failure> {
    let fence = Fence::new(&here.paths, id)?;
    let (data, wal) = data_paths(here, &fence)?;
    let replayed = etcd.map(|etcd| replay(&data, wal.as_deref(), etcd, serves_within));
    let replayed = replayed.transpose()?;
    let path = data.join("member/snap/db");
    let path = if path.exists() { path } else { data.join("snap/db") };
    let path = replayed.as_ref().map_or(path, |replayed| replayed.database.clone());
    let mut file =
        std::fs::File::open(&path).map_err(|error| Failure::io("opening", &path, &error))?;
    let (mut digest, mut bytes) = (SnapshotDigest::new(), vec![0; 1 << 20]);
    let mut out = std::io::stdout().lock();
    let failed = |error| Failure::io("sending", &path, &error);
    loop {
        match file.read(&mut bytes).map_err(failed)? {
            0 => break,
            read => {
                digest.update(&bytes[..read]);
                out.write_all(&bytes[..read]).map_err(failed)?;
            }
        }
    }
    out.write_all(&digest.of_all().0).and_then(|()| out.flush()).map_err(failed)
}

fn receive(here: &LocalMember, id: &str) -> Result<(), Failure> {
    let path = received_db_path(&Fence::new(&here.paths, id)?);
    let failed = |error| Failure::io("writing", &path, &error);
    let mut options = std::fs::OpenOptions::new();
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let mut file = options.write(true).create(true).truncate(true).open(&path).map_err(failed)?;
    std::io::copy(&mut std::io::stdin().lock(), &mut file).map_err(failed)?;
    file.sync_all().map_err(failed)
}

/// The summary of the staged data, if it was restored from the source labelled `from`.
pub(crate) fn staged_from(
    here: &LocalMember,
    id: &str,
    from: &str,
) -> Result<Option<StagedSummary>, Failure> {
    let fence = Fence::new(&here.paths, id)?;
    let is_it = std::fs::read_to_string(source_label_path(&fence)).is_ok_and(|text| text == from);
    Ok(std::fs::read(summary_path(&fence))
        .ok()
        .filter(|_| is_it)
        .and_then(|text| serde_json::from_slice(&text).ok()))
}

pub(crate) fn stage(
    here: &LocalMember,
    id: &str,
    from: &str,
    initial_cluster: &str,
    restore: &[OsString],
) -> Result<StagedSummary, Failure> {
    let fence = Fence::new(&here.paths, id)?;
    if fence.state(&RealDisk)? == Fenced::Opened {
        let path = summary_path(&fence);
        let proof = std::fs::read(&path).map_err(|error| Failure::io("reading", &path, &error))?;
        return serde_json::from_slice(&proof)
            .map_err(|error| Failure::new(Code::BadData, format!("{}: {error}", path.display())));
    }
    // Remove the source label first, so that partial data never counts as staged.
    let _ = std::fs::remove_file(source_label_path(&fence));
    fence.clear_staged(&RealDisk)?;
    let mut words: Vec<OsString> = ["rekindle", "restore"].map(OsString::from).to_vec();
    let received = received_db_path(&fence);
    let (source, flags) = match restore.split_first() {
        Some((source, flags)) if source != "-" => (source.clone(), flags),
        Some((_, flags)) => (received.clone().into(), flags),
        None => (received.clone().into(), restore),
    };
    words.push(source);
    words.extend_from_slice(flags);
    let mut add = |flag: &str, value: &std::ffi::OsStr| {
        words.extend([OsString::from(flag), value.to_owned()]);
    };
    add("--name", here.name.as_ref());
    add("--initial-cluster", initial_cluster.as_ref());
    add("--initial-cluster-token", id.as_ref());
    add("--data-dir", fence.staged_data_dir().as_os_str());
    if let Some(wal) = fence.staged_wal_dir() {
        add("--wal-dir", wal.as_os_str());
    }
    crate::ops::restore::run(&*restore_args(here, words)?)?;
    if !fence.set_aside().exists() {
        here.host.chown_to_etcd(&fence.staged_data_dir())?;
        fence.staged_wal_dir().map(|wal| here.host.chown_to_etcd(&wal)).transpose()?;
    }
    let staged = summarize_staged(&fence)?;
    let text = serde_json::to_string(&staged).unwrap_or_default() + "\n";
    // The source label is written last, because it marks the restore as complete.
    for (path, text) in [(summary_path(&fence), &*text), (source_label_path(&fence), from)] {
        std::fs::write(&path, text).map_err(|error| Failure::io("writing", &path, &error))?;
    }
    let _ = std::fs::remove_file(received);
    Ok(staged)
}

/// Parses a coordinator's restore flags, and adds this host's quota.
fn restore_args(
    here: &LocalMember,
    words: impl IntoIterator<Item = OsString>,
) -> Result<Box<RestoreArgs>, Failure> {
    let parsed = Args::try_parse_from(words).map_err(|error| Failure::usage(error.to_string()))?;
    match parsed.command {
        Command::Restore(mut args) => {
            let default = here.cluster_wide_flags().map(|_| DEFAULT_QUOTA);
            // A quota in etcd's own settings is the one that counts.
            args.quota_backend_bytes = here.quota().or(args.quota_backend_bytes).or(default);
            // All hosts must restore the same history, and older hosts do not compact.
            args.compact_revision.get_or_insert(0);
            Ok(args)
        }
        _ => Err(Failure::usage("internal error: the arguments are not a restore command")),
    }
}

/// Reads the staged data as etcd would, and summarises it.
fn summarize_staged(fence: &Fence<'_>) -> Result<StagedSummary, Failure> {
    let source = Source::open(&fence.staged_data_dir(), fence.staged_wal_dir().as_deref())?;
    let source = source.with_read_ahead();
    let backend = Backend::open(&source).map_err(Failure::from)?;
    let hash = source.hash_kv(&HashRequest::default())?;
    Ok(StagedSummary {
        revision: hash.revision.get(),
        compact_revision: hash.compact_revision.map_or(-1, Revision::get),
        hash: hash.hash,
        kinds: backend.keys_by_kind().map_err(Failure::from)?,
    })
}

fn start(here: &LocalMember, settings: &StartSettings, timeout: Duration) -> Result<(), Failure> {
    if data_dir::is_running(&here.paths)? {
        return Ok(());
    }
    if start_and_identify(here, settings, timeout)? {
        return Ok(());
    }
    let what = format!("{}: etcd did not start within {timeout:?}", here.name);
    Err(here.stop_if_unidentified(
        Failure::new(Code::Failed, what).remedy("check etcd's log on that host"),
    ))
}

/// Starts etcd, and returns whether it runs in time as the member that its data directory holds.
fn start_and_identify(
    here: &LocalMember,
    settings: &StartSettings,
    timeout: Duration,
) -> Result<bool, Failure> {
    let expected = here.identity();
    here.host.start(settings)?;
    let until = Instant::now() + timeout;
    while !expected
        .map_or_else(|| data_dir::is_running(&here.paths), |it| here.is_running_as(it))?
    {
        if Instant::now() >= until {
            return Ok(false);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(true)
}

pub(crate) fn restart(here: &LocalMember, timeout: Duration) -> Result<(), Failure> {
    match data_dir::classify(&here.paths)? {
        DataDirState::Member(_) => {}
        DataDirState::Empty | DataDirState::Unreadable | DataDirState::Fenced => {
            return Err(Failure::refused(format!(
                "{}: cannot start etcd, because the data directory has no usable member data",
                here.name
            )));
        }
    }
    if excluded_marker_path(&here.paths).exists() {
        let what = format!(
            "{}: cannot start etcd, because the member's data has a different history from the \
             cluster's",
            here.name
        );
        return Err(Failure::refused(what).remedy("run `rekindle replace` on this host"));
    }
    if !data_dir::is_running(&here.paths)? {
        data_dir::verify_data(&here.paths)?;
    }
    start(here, &StartSettings::new(), timeout)
}

pub(crate) fn finish(here: &LocalMember, id: &str) -> Result<(), Failure> {
    // Fails if another operation has fenced this member.
    Fence::new(&here.paths, id)?.state(&RealDisk)?;
    Ok(here.host.finish()?)
}

pub(crate) fn undo(here: &LocalMember, id: &str, then: StateAfterUndo) -> Result<(), Failure> {
    let fence = Fence::new(&here.paths, id)?;
    let ran_note = was_running_path(&fence);
    let ran = std::fs::read_to_string(&ran_note).ok().map(|text| text == WAS_RUNNING);
    match fence.state(&RealDisk)? {
        // etcd is running on the restored data.
        Fenced::Opened => here.stop_then(|| fence.undo(&RealDisk))?,
        Fenced::No | Fenced::Yes => fence.undo(&RealDisk)?,
    }
    for path in [source_label_path(&fence), summary_path(&fence), received_db_path(&fence)] {
        let _ = std::fs::remove_file(path);
    }
    let runs = match (then, ran) {
        (StateAfterUndo::Started, _) | (StateAfterUndo::AsBefore, Some(true)) => true,
        (StateAfterUndo::Stopped, _) => {
            here.host.stop()?;
            let path = excluded_marker_path(&here.paths);
            let why = "Rekindle left this member stopped, because its data has a different history from \
                 the cluster's.\nRun `rekindle replace` on this host to add the member to the \
                 cluster again.\n";
            std::fs::write(&path, why).map_err(|error| Failure::io("writing", &path, &error))?;
            false
        }
        (StateAfterUndo::AsBefore, Some(false)) => {
            here.host.unblock_start()?;
            false
        }
        // This recovery changed nothing on this host.
        (StateAfterUndo::AsBefore, None) => return Ok(()),
    };
    here.host.restore_settings()?;
    let has_data = matches!(
        data_dir::classify(&here.paths)?,
        DataDirState::Member(_) | DataDirState::Unreadable
    );
    if runs && has_data {
        clear_excluded_marker(&here.paths)?;
        match then {
            StateAfterUndo::Started => {
                _ = start_and_identify(here, &StartSettings::new(), IDENTIFY_TIMEOUT)?
            }
            // The original unit or manifest is back, so no identity check is needed.
            StateAfterUndo::AsBefore | StateAfterUndo::Stopped => {
                here.host.start(&StartSettings::new())?
            }
        }
        here.host.finish()?;
    } else if runs {
        // Without data, etcd would form a new cluster, unless `rekindle reconfigure` guards its
        // start.
        here.host.unblock_start()?;
        let (_, starts) = here.host.describe_actions();
        eprintln!(
            "{} was not started, because it has no data. To start it later: {starts}",
            here.name
        );
    }
    // Removed last, because this file marks that there is something to roll back.
    remove_if_exists(&ran_note)
}
