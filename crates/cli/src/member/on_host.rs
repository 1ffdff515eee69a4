//! The steps of a cluster recovery that run on one host. Each step is safe to repeat. The
//! coordinating host runs them on all hosts over the user's ssh.

use super::replay::replay;
use super::seen::{Look, Seen, ask, look};
use super::{Here, MemberArgs, local};
use crate::args::{Args, Command, ConnectArgs, RestoreArgs};
use crate::failure::{Code, Failure};
use crate::output;
use crate::source::Source;
use crate::time::parse_duration;
use clap::{Args as ClapArgs, Parser, Subcommand, ValueEnum};
use rekindle_datadir::{Fence, Fenced, Place, RealDisk};
use rekindle_etcd::digest::SnapshotDigest;
use rekindle_etcd::restore::DEFAULT_QUOTA;
use rekindle_etcd::{Backend, HashRequest, Revision};
use rekindle_recovery::host::Settings;
use rekindle_recovery::replace::Local;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Default timeout for the etcd process to appear after a start.
const STARTS_WITHIN: &str = "60s";
/// How long an undo waits to check the identity of a member that it has started. The caller waits until the cluster serves.
const IDENTIFIED_WITHIN: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_millis(100);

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
        #[arg(long = "ready-timeout", alias = "serves-within", value_name = "DURATION", value_parser = parse_duration, default_value = STARTS_WITHIN)]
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
        #[arg(long = "ready-timeout", alias = "serves-within", value_name = "DURATION", value_parser = parse_duration, default_value = STARTS_WITHIN)]
        serves_within: Duration,
    },
    /// Start etcd with its existing data, if that data is intact
    Start {
        /// Timeout for the etcd process to start
        #[arg(long = "ready-timeout", alias = "serves-within", value_name = "DURATION", value_parser = parse_duration, default_value = STARTS_WITHIN)]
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
        then: Then,
    },
}

/// The state that etcd is left in after its old data is back in place.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Then {
    /// Start etcd only if it was running before the recovery
    #[default]
    AsBefore,
    /// Start etcd
    Started,
    /// Keep etcd stopped, and prevent it from starting
    Stopped,
}

impl Then {
    /// The value of `--then` for this variant.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::AsBefore => "as-before",
            Self::Started => "started",
            Self::Stopped => "stopped",
        }
    }
}

pub(crate) fn run(args: &OnHostArgs) -> Result<(), Failure> {
    let here = args.member.find(&args.connect)?;
    match &args.step {
        HostStep::Look { id, since, beside_etcd } => {
            let (since, beside_etcd) = (since.and_then(Revision::new), *beside_etcd);
            let seen = look(&here, Look { id, since, beside_etcd })?;
            let asked = seen.runs.then(|| ask(&args.connect)).transpose()?;
            say(&Seen { asked, ..seen })
        }
        HostStep::Compare { initial_cluster } => {
            here.check_it_is_told_so()?;
            say(&here.ensure_can_start(&existing(initial_cluster))?)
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
            crate::restore::check_it_opens(&*restore_args(
                &here,
                words.chain(restore.iter().cloned()),
            )?)
        }
        HostStep::Send { id, etcd, serves_within } => {
            send(&here, id, etcd.as_deref(), *serves_within)
        }
        HostStep::Receive { id } => receive(&here, id),
        HostStep::Stage { id, from, initial_cluster, restore } => {
            say(&stage(&here, id, from, initial_cluster, restore)?)
        }
        HostStep::Open { id, initial_cluster, serves_within } => {
            open(&here, id, initial_cluster, *serves_within)?;
            say(&here.identity())
        }
        HostStep::Start { serves_within } => start_again(&here, *serves_within),
        HostStep::Finish { id } => finish(&here, id),
        HostStep::Undo { id, then } => undo(&here, id, *then),
    }
}

/// Moves the restored data into place and starts etcd.
pub(crate) fn open(
    here: &Here,
    id: &str,
    initial_cluster: &str,
    serves_within: Duration,
) -> Result<(), Failure> {
    Fence::new(&here.place, id)?.open(&RealDisk)?;
    no_longer_left_out(&here.place)?;
    start(here, &existing(initial_cluster), serves_within)
}

/// Startup settings of a member that was restored together with all other members.
pub(crate) fn existing(initial_cluster: &str) -> Settings {
    Settings::from([
        ("initial-cluster", initial_cluster.to_owned()),
        ("initial-cluster-state", "existing".to_owned()),
    ])
}

/// The member's data directory and WAL directory: in place, or where this recovery moved them.
pub(crate) fn data_of(
    here: &Here,
    fence: &Fence<'_>,
) -> Result<(PathBuf, Option<PathBuf>), Failure> {
    Ok(match fence.state(&RealDisk)? {
        Fenced::No => {
            (here.place.data_dir.clone(), here.place.wal.as_ref().map(|wal| wal.wal_dir.clone()))
        }
        Fenced::Yes | Fenced::Opened => (fence.set_aside(), fence.set_aside_wal()),
    })
}

/// Prints a reply as one line of JSON.
fn say(what: &impl Serialize) -> Result<(), Failure> {
    let text = serde_json::to_string(what);
    let failed = |error: serde_json::Error| Failure::new(Code::Failed, error.to_string());
    output::print(&format!("{}\n", text.map_err(failed)?))
}

/// Summary of the data restored on one host. It must be equal on all hosts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Staged {
    pub revision: i64,
    /// -1 if nothing is compacted, as etcd reports it.
    pub compact_revision: i64,
    /// The HashKV that etcd will report for the restored data.
    pub hash: u32,
    /// Number of keys by Kubernetes kind.
    pub kinds: BTreeMap<String, u64>,
}

/// Stops etcd and fences its data directory. `why` is written into the fence for administrators.
pub(crate) fn fence(here: &Here, id: &str, why: &str) -> Result<(), Failure> {
    let fence = Fence::new(&here.place, id)?;
    match fence.state(&RealDisk)? {
        Fenced::Opened => Ok(()),
        Fenced::No | Fenced::Yes => {
            let note = ran(&fence);
            if !note.exists() {
                let runs = match here.host.is_to_run()? {
                    Some(runs) => runs,
                    None => local::runs(&here.place)?,
                };
                std::fs::write(&note, if runs { RAN } else { "" })
                    .map_err(|error| Failure::io("writing", &note, &error))?;
            }
            have_something_to_set_aside(here)?;
            here.fence(id, why)
        }
    }
}

/// Creates empty directories in place of missing ones. Otherwise a rollback would take the restored
/// data for the original data, and keep it.
fn have_something_to_set_aside(here: &Here) -> Result<(), Failure> {
    let wal = here.place.wal.as_ref().map(|wal| wal.wal_dir.as_path());
    for path in std::iter::once(here.place.exchanged()).chain(wal) {
        if !path.exists() {
            let mut directory = std::fs::DirBuilder::new();
            std::os::unix::fs::DirBuilderExt::mode(directory.recursive(true), 0o700);
            directory.create(path).map_err(|error| Failure::io("creating", path, &error))?;
            here.host.give(path)?;
        }
    }
    Ok(())
}

/// Path of the marker file for a member that was left stopped because its data has a different
/// history from the cluster's.
pub(crate) fn left_out(place: &Place) -> PathBuf {
    place.exchanged().with_added_extension("left-out")
}

pub(super) fn no_longer_left_out(place: &Place) -> Result<(), Failure> {
    remove(&left_out(place))
}

fn remove(path: &Path) -> Result<(), Failure> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(Failure::io("removing", path, &error))
        }
        _ => Ok(()),
    }
}

/// Path of the file that records whether etcd was running before the recovery. It contains [`RAN`]
/// if so, and is empty otherwise.
pub(super) fn ran(fence: &Fence<'_>) -> PathBuf {
    fence.staged_data_dir().with_added_extension("ran")
}

pub(super) const RAN: &str = "it ran";

/// Path of the file that holds the [`Staged`] summary.
fn proof(fence: &Fence<'_>) -> PathBuf {
    fence.staged_data_dir().with_added_extension("proof")
}

/// Path of the file that holds the label of the restore source.
pub(super) fn note(fence: &Fence<'_>) -> PathBuf {
    fence.staged_data_dir().with_added_extension("from")
}

/// Path of a database received from the coordinating host.
fn received(fence: &Fence<'_>) -> PathBuf {
    fence.staged_data_dir().with_added_extension("db")
}

/// Writes the database to standard output with a SHA-256 trailer, like a snapshot, so that the
/// receiver can detect a bad transfer.
fn send(
    here: &Here,
    id: &str,
    etcd: Option<&Path>,
    serves_within: Duration,
) -> Result<(), Failure> {
    let fence = Fence::new(&here.place, id)?;
    let (data, wal) = data_of(here, &fence)?;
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

fn receive(here: &Here, id: &str) -> Result<(), Failure> {
    let path = received(&Fence::new(&here.place, id)?);
    let failed = |error| Failure::io("writing", &path, &error);
    let mut options = std::fs::OpenOptions::new();
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let mut file = options.write(true).create(true).truncate(true).open(&path).map_err(failed)?;
    std::io::copy(&mut std::io::stdin().lock(), &mut file).map_err(failed)?;
    file.sync_all().map_err(failed)
}

/// The summary of the staged data, if it was restored from the source labelled `from`.
pub(crate) fn staged_from(here: &Here, id: &str, from: &str) -> Result<Option<Staged>, Failure> {
    let fence = Fence::new(&here.place, id)?;
    let is_it = std::fs::read_to_string(note(&fence)).is_ok_and(|text| text == from);
    Ok(std::fs::read(proof(&fence))
        .ok()
        .filter(|_| is_it)
        .and_then(|text| serde_json::from_slice(&text).ok()))
}

pub(crate) fn stage(
    here: &Here,
    id: &str,
    from: &str,
    initial_cluster: &str,
    restore: &[OsString],
) -> Result<Staged, Failure> {
    let fence = Fence::new(&here.place, id)?;
    if fence.state(&RealDisk)? == Fenced::Opened {
        let path = proof(&fence);
        let proof = std::fs::read(&path).map_err(|error| Failure::io("reading", &path, &error))?;
        return serde_json::from_slice(&proof)
            .map_err(|error| Failure::new(Code::BadData, format!("{}: {error}", path.display())));
    }
    // Remove the source label first, so that partial data never counts as staged.
    let _ = std::fs::remove_file(note(&fence));
    fence.clear_staged(&RealDisk)?;
    let mut words: Vec<OsString> = ["rekindle", "restore"].map(OsString::from).to_vec();
    let received = received(&fence);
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
    crate::restore::run(&*restore_args(here, words)?)?;
    if !fence.set_aside().exists() {
        here.host.give(&fence.staged_data_dir())?;
        fence.staged_wal_dir().map(|wal| here.host.give(&wal)).transpose()?;
    }
    let staged = staged(&fence)?;
    let text = serde_json::to_string(&staged).unwrap_or_default() + "\n";
    // The source label is written last, because it marks the restore as complete.
    for (path, text) in [(proof(&fence), &*text), (note(&fence), from)] {
        std::fs::write(&path, text).map_err(|error| Failure::io("writing", &path, &error))?;
    }
    let _ = std::fs::remove_file(received);
    Ok(staged)
}

/// Parses a coordinator's restore flags, and adds this host's quota.
fn restore_args(
    here: &Here,
    words: impl IntoIterator<Item = OsString>,
) -> Result<Box<RestoreArgs>, Failure> {
    let parsed = Args::try_parse_from(words).map_err(|error| Failure::usage(error.to_string()))?;
    match parsed.command {
        Command::Restore(mut args) => {
            let default = here.flags().map(|_| DEFAULT_QUOTA);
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
fn staged(fence: &Fence<'_>) -> Result<Staged, Failure> {
    let source = Source::open(&fence.staged_data_dir(), fence.staged_wal_dir().as_deref())?;
    let source = source.reading_ahead();
    let backend = Backend::open(&source).map_err(Failure::from)?;
    let hash = source.hash_kv(&HashRequest::default())?;
    Ok(Staged {
        revision: hash.revision.get(),
        compact_revision: hash.compact_revision.map_or(-1, Revision::get),
        hash: hash.hash,
        kinds: backend.keys_by_kind().map_err(Failure::from)?,
    })
}

fn start(here: &Here, settings: &Settings, within: Duration) -> Result<(), Failure> {
    if local::runs(&here.place)? {
        return Ok(());
    }
    if start_and_identify(here, settings, within)? {
        return Ok(());
    }
    let what = format!("{}: etcd did not start within {within:?}", here.name);
    Err(here.stop_if_unidentified(
        Failure::new(Code::Failed, what).remedy("check etcd's log on that host"),
    ))
}

/// Starts etcd, and returns whether it runs in time as the member that its data directory holds.
fn start_and_identify(here: &Here, settings: &Settings, within: Duration) -> Result<bool, Failure> {
    let expected = here.identity();
    here.host.start(settings)?;
    let until = Instant::now() + within;
    while !expected.map_or_else(|| local::runs(&here.place), |it| here.runs_as(it))? {
        if Instant::now() >= until {
            return Ok(false);
        }
        std::thread::sleep(LOOK_EVERY);
    }
    Ok(true)
}

pub(crate) fn start_again(here: &Here, within: Duration) -> Result<(), Failure> {
    match local::look(&here.place)? {
        Local::Member(_) => {}
        Local::Nothing | Local::Unreadable | Local::Fenced => {
            return Err(Failure::refused(format!(
                "{}: cannot start etcd, because the data directory has no usable member data",
                here.name
            )));
        }
    }
    if left_out(&here.place).exists() {
        let what = format!(
            "{}: cannot start etcd, because the member's data has a different history from the \
             cluster's",
            here.name
        );
        return Err(Failure::refused(what).remedy("run `rekindle replace` on this host"));
    }
    if !local::runs(&here.place)? {
        local::check(&here.place)?;
    }
    start(here, &Settings::new(), within)
}

pub(crate) fn finish(here: &Here, id: &str) -> Result<(), Failure> {
    // Fails if another operation has fenced this member.
    Fence::new(&here.place, id)?.state(&RealDisk)?;
    Ok(here.host.finish()?)
}

pub(crate) fn undo(here: &Here, id: &str, then: Then) -> Result<(), Failure> {
    let fence = Fence::new(&here.place, id)?;
    let ran_note = ran(&fence);
    let ran = std::fs::read_to_string(&ran_note).ok().map(|text| text == RAN);
    match fence.state(&RealDisk)? {
        // etcd is running on the restored data.
        Fenced::Opened => here.once_ended(|| fence.undo(&RealDisk))?,
        Fenced::No | Fenced::Yes => fence.undo(&RealDisk)?,
    }
    for path in [note(&fence), proof(&fence), received(&fence)] {
        let _ = std::fs::remove_file(path);
    }
    let runs = match (then, ran) {
        (Then::Started, _) | (Then::AsBefore, Some(true)) => true,
        (Then::Stopped, _) => {
            here.host.stop()?;
            let path = left_out(&here.place);
            let why = "Rekindle left this member stopped, because its data has a different history from \
                 the cluster's.\nRun `rekindle replace` on this host to add the member to the \
                 cluster again.\n";
            std::fs::write(&path, why).map_err(|error| Failure::io("writing", &path, &error))?;
            false
        }
        (Then::AsBefore, Some(false)) => {
            here.host.let_go()?;
            false
        }
        // This recovery changed nothing on this host.
        (Then::AsBefore, None) => return Ok(()),
    };
    here.host.restore_settings()?;
    let has_data = matches!(local::look(&here.place)?, Local::Member(_) | Local::Unreadable);
    if runs && has_data {
        no_longer_left_out(&here.place)?;
        match then {
            Then::Started => _ = start_and_identify(here, &Settings::new(), IDENTIFIED_WITHIN)?,
            // The original unit or manifest is back, so no identity check is needed.
            Then::AsBefore | Then::Stopped => here.host.start(&Settings::new())?,
        }
        here.host.finish()?;
    } else if runs {
        // Without data, etcd would form a new cluster, unless `rekindle reconfigure` guards its
        // start.
        here.host.let_go()?;
        let (_, starts) = here.host.words();
        eprintln!(
            "{} was not started, because it has no data. To start it later: {starts}",
            here.name
        );
    }
    // Removed last, because this file marks that there is something to roll back.
    remove(&ran_note)
}
