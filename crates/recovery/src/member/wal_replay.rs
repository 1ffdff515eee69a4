//! Applies the WAL entries that a database lacks to a copy of it. If the replayer stops early, etcd is
//! started once on a copy of the data.

use super::data_dir::{member_directory, wal_directory_of};
use rekindle_etcd::raft::{Entry, EntryKind, HardState, promotion};
use rekindle_etcd::replay::Replay;
use rekindle_etcd::wal::Record;
use rekindle_etcd::{MemberId, RaftIndex};
use rekindle_ops::access::cluster::connect_without_tls;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::{Failure, FailureKind};
use rekindle_ops::runtime::options::ConnectOptions;
use rekindle_ops::source::{Source, SourceKind, find_database, read_wal};
use rekindle_os::child::command_tied_to_parent;
use rekindle_os::private_sockets::SocketDirectory;
use rekindle_protocol::exit::Code;
use std::fs::{File, Permissions};
use std::io::{Seek, SeekFrom, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Minimum timeout for etcd to apply the WAL entries. The caller may allow more.
const REPLAY_TIMEOUT_MIN: Duration = Duration::from_secs(300);
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const OTHER_ETCD_REMEDY: &str = "choose one:\n  - Add --etcd FILE with an etcd binary of the \
     cluster's version\n  - To continue and lose these WAL entries, do all of these:\n    1. Add \
     --allow-wal-loss, and do not use --etcd\n    2. On the member's host, make sure that no etcd \
     binary is in $PATH";

/// A member's database with the entries of its WAL.
#[derive(Debug)]
pub struct ReplayedDatabase {
    /// The temporary directory of a copy; `None` if the member's own database needs no change.
    _directory: Option<TempDir>,
    /// Path of the database.
    pub path: PathBuf,
}

struct EtcdChild(Child);

impl Drop for EtcdChild {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Applies the WAL of the data directory `data`, which stays unchanged. Without `etcd`, the entries
/// that only etcd can apply are left out.
pub fn replay(
    context: &Context,
    data: &Path,
    wal: Option<&Path>,
    etcd: Option<&Path>,
    ready_timeout: Duration,
) -> Result<ReplayedDatabase, Failure> {
    let source = Source::open(data, wal)?.with_read_ahead();
    let replay = source.replay_wal()?;
    let stops_early = replay.as_ref().is_some_and(|replay| replay.outcome.stop.is_some());
    if let Some(etcd) = etcd.filter(|_| stops_early) {
        return replay_with_etcd(context, &source, wal, etcd, ready_timeout);
    }
    let Some(replay) = replay.filter(Replay::has_changes) else {
        return Ok(ReplayedDatabase { path: find_database(data)?, _directory: None });
    };
    let directory = temporary_directory(data)?;
    let path = directory.path().join("db");
    let file = File::create_new(&path).map_err(|error| Failure::io("creating", &path, &error))?;
    source.write_replayed(&replay, &file, &path)?;
    Ok(ReplayedDatabase { path, _directory: Some(directory) })
}

/// A private directory next to `data`. If that disk is read-only, it is in the system's directory.
fn temporary_directory(data: &Path) -> Result<TempDir, Failure> {
    let parent = data.parent().unwrap_or(Path::new("/"));
    let mut builder = tempfile::Builder::new();
    builder.prefix("rekindle-replay-").permissions(Permissions::from_mode(0o700));
    let created = builder.tempdir_in(parent).or_else(|error| builder.tempdir().or(Err(error)));
    created.map_err(|error| Failure::io("creating a directory in", parent, &error))
}

/// The ID of the data directory's member, if it may be a learner.
fn learner_id(source: &Source) -> Result<Option<MemberId>, Failure> {
    let SourceKind::DataDir(log) = &source.kind else { return Ok(None) };
    let backend = source.backend()?;
    let applied = backend.facts()?.consistent_index.unwrap_or_default();
    let members = backend.roster_with_log(&log.state, applied)?.members;
    let is_voter = |id| members.iter().any(|member| member.id == id && !member.is_learner);
    Ok(log.state.metadata.map(|metadata| metadata.member).filter(|id| !is_voter(*id)))
}

fn replay_with_etcd(
    context: &Context,
    source: &Source,
    wal: Option<&Path>,
    etcd: &Path,
    ready_timeout: Duration,
) -> Result<ReplayedDatabase, Failure> {
    let data = source.path.as_path();
    let directory = temporary_directory(data)?;
    let copy = directory.path().join("data");
    copy_files(&member_directory(data).join("snap"), &copy.join("member/snap"))?;
    copy_files(&wal_directory_of(data, wal), &copy.join("member/wal"))?;
    let last = commit_all(&copy.join("member/wal"), learner_id(source)?)?;
    let sockets = SocketDirectory::open(directory.path())
        .map_err(|error| Failure::io("opening", directory.path(), &error))?;
    let (mut child, client_url) = start(etcd, &copy, directory.path(), &sockets)?;
    let deadline = Instant::now() + ready_timeout.max(REPLAY_TIMEOUT_MIN);
    wait_until_serving(context, &mut child, client_url, directory.path(), deadline)?;
    terminate(&mut child)?;
    let path = copy.join("member/snap/db");
    ensure_applied(&path, last)?;
    Ok(ReplayedDatabase { path, _directory: Some(directory) })
}

/// Fails unless the database has all entries up to `last`. An answer of etcd does not prove that.
fn ensure_applied(database: &Path, last: RaftIndex) -> Result<(), Failure> {
    let reached = Source::open(database, None)?.backend()?.facts()?.consistent_index;
    let reached = reached.unwrap_or_default();
    if reached >= last {
        return Ok(());
    }
    let message = format!(
        "cannot apply the WAL: a temporary etcd stopped at raft index {reached}, but had to reach \
         index {last}. It ran on a copy of the data, so the original data is unchanged"
    );
    Err(Failure::new(Code::Failed, message).remedy(OTHER_ETCD_REMEDY))
}

/// Marks all WAL entries as committed. The cluster may have acknowledged entries that this member
/// never saw committed, and `--force-new-cluster` would drop them. It also removes all other
/// members, so a `learner` is promoted first. Returns the index of the member's last entry.
fn commit_all(directory: &Path, learner: Option<MemberId>) -> Result<RaftIndex, Failure> {
    let log = read_wal(directory)?;
    if let Some(corruption) = log.corruption() {
        // etcd may take the corruption for the end of the log, and start without the rest.
        let message = format!("cannot apply the WAL, because it is corrupt: {corruption}");
        return Err(Failure::new(Code::BadData, message).of_kind(FailureKind::CorruptWal));
    }
    let (Some((segment, end)), Some((term, last))) = (log.end, log.state.last_entry) else {
        return Ok(RaftIndex::default());
    };
    let term = term.max(log.state.hard_state.term);
    let commit = RaftIndex(last.0.saturating_add(u64::from(learner.is_some())));
    let promotion = learner.map(promotion);
    let entry =
        |data| Record::Entry(Entry { kind: EntryKind::ConfChange, term, index: commit, data });
    let mut records = Vec::from_iter(promotion.as_deref().map(entry));
    records.push(Record::HardState(HardState { term, commit, ..log.state.hard_state }));
    let path = directory.join(segment.to_string());
    let write = || {
        let mut file = File::options().write(true).open(&path)?;
        file.set_len(end.offset)?;
        file.seek(SeekFrom::End(0))?;
        file.write_all(&end.with_records(&records))
    };
    write().map_err(|error| Failure::io("writing", &path, &error))?;
    Ok(last)
}

fn copy_files(from: &Path, to: &Path) -> Result<(), Failure> {
    std::fs::create_dir_all(to).map_err(|error| Failure::io("creating", to, &error))?;
    let entries = std::fs::read_dir(from).map_err(|error| Failure::io("listing", from, &error))?;
    for entry in entries {
        let path = entry.map_err(|error| Failure::io("listing", from, &error))?.path();
        if path.is_file()
            && let Some(name) = path.file_name()
        {
            std::fs::copy(&path, to.join(name))
                .map_err(|error| Failure::io("copying", &path, &error))?;
        }
    }
    Ok(())
}

/// Starts etcd, and returns its client URL.
fn start(
    etcd: &Path,
    data: &Path,
    directory: &Path,
    sockets: &SocketDirectory,
) -> Result<(EtcdChild, String), Failure> {
    // etcd has another working directory. A program without a directory is found in PATH.
    let absolute =
        |path| std::path::absolute(path).map_err(|error| Failure::io("resolving", path, &error));
    let program = if etcd.components().count() > 1 { absolute(etcd)? } else { etcd.to_owned() };
    let path = directory.join("log");
    let log = File::create(&path).map_err(|error| Failure::io("creating", &path, &error))?;
    let mut command = command_tied_to_parent(&program);
    let client = sockets.configure(command.env_clear(), "replay");
    // etcd 3.4 records its applied index only with a changed key or a raft snapshot.
    command.env("ETCD_SNAPSHOT_COUNT", "1");
    command.args(["--force-new-cluster", "--data-dir"]).arg(absolute(data)?);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
    let child = command.spawn().map_err(|error| Failure::io("starting", etcd, &error))?;
    Ok((EtcdChild(child), client))
}

fn wait_until_serving(
    context: &Context,
    etcd: &mut EtcdChild,
    client_url: String,
    directory: &Path,
    deadline: Instant,
) -> Result<(), Failure> {
    let calls = context.calls()?;
    let endpoints = Some(client_url);
    let client =
        connect_without_tls(context, &ConnectOptions { endpoints, ..ConnectOptions::default() })?;
    loop {
        let response =
            calls.wait(async { Ok::<_, Failure>(client.linearizable_revision().await) })?;
        match response {
            Ok(_) => return Ok(()),
            // etcd is ready, and rejects the request because authentication is enabled.
            Err(error) if !error.is_transient() => return Ok(()),
            Err(_) => {}
        }
        if let Ok(Some(status)) = etcd.0.try_wait() {
            let etcd_log = std::fs::read_to_string(directory.join("log")).unwrap_or_default();
            let last = etcd_log.lines().last().unwrap_or_default().to_owned();
            return Err(Failure::new(
                Code::Failed,
                format!(
                    "cannot apply the WAL: etcd failed to start on a copy of the data ({status}): \
                     {last}"
                ),
            )
            .remedy(OTHER_ETCD_REMEDY));
        }
        if Instant::now() >= deadline {
            return Err(Failure::new(
                Code::Failed,
                "cannot apply the WAL: timed out waiting for etcd to become ready on a copy of \
                 the data",
            ));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Stops etcd with SIGTERM, so that it flushes the applied entries to the database.
fn terminate(etcd: &mut EtcdChild) -> Result<(), Failure> {
    let failed = |error: std::io::Error| {
        Failure::new(
            Code::Failed,
            format!("cannot stop the temporary etcd that applied the WAL: {error}"),
        )
    };
    let pid = i32::try_from(etcd.0.id()).ok().and_then(rustix::process::Pid::from_raw);
    if let Some(pid) = pid {
        let signalled = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
        signalled.map_err(|error| failed(error.into()))?;
    }
    let deadline = Instant::now() + EXIT_TIMEOUT;
    while etcd.0.try_wait().map_err(failed)?.is_none() {
        if Instant::now() >= deadline {
            return Err(Failure::new(
                Code::Failed,
                "the temporary etcd that applied the WAL did not stop in time",
            ));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}
