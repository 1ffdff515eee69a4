//! The steps of a cluster recovery that run on one host. Each step is safe to repeat. The
//! coordinating host runs them on all hosts over the user's ssh.

use super::LocalMember;
use super::copies::{Marked, Origin, OriginFile};
use super::data_dir::{self, DataDirState};
use super::drain::without_drain;
use super::record::Record;
use super::wal_replay::replay;
use crate::host::{ServiceManager, StartSettings};
use crate::remedy::Action;
use clap::ValueEnum;
use rekindle_datadir::{Disk, Fence, Fenced, Place, RealDisk, SnapshotDigest, fence_at};
use rekindle_etcd::restore::DEFAULT_QUOTA;
use rekindle_etcd::{Backend, HashRequest, Revision};
use rekindle_ops::local_etcd::LocalEtcd;
use rekindle_ops::local_etcd::hold::{hold_unit, lacks_data};
use rekindle_ops::restore::data_dir::{RestoreOptions, TargetOptions, check_data_dir, restore};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::{Failure, FailureKind};
use rekindle_ops::source::Source;
use rekindle_os::advice;
use rekindle_os::command::ShellCommand;
use rekindle_os::directory::Owner;
use rekindle_os::fs::{Durability, remove_if_exists, write_atomic_as};
use rekindle_protocol::exit::Code;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How long an undo waits to check the identity of a member that it has started. The caller waits until the cluster serves.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Buffer size for sending and receiving a database.
const TRANSFER_BYTES: usize = 1 << 20;

/// The state that etcd is left in after its old data is back in place.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum StateAfterUndo {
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
    pub fn as_str(self) -> &'static str {
        match self {
            Self::AsBefore => "as-before",
            Self::Started => "started",
            Self::Stopped => "stopped",
        }
    }
}

/// Moves the restored data into place and starts etcd.
pub(crate) fn activate(
    local: &LocalMember,
    id: &str,
    initial_cluster: &str,
    ready_timeout: Duration,
) -> Result<(), Failure> {
    Fence::locate(&RealDisk, &local.paths, id)?.open(&RealDisk)?;
    clear_excluded_marker(&local.paths)?;
    let settings = local.settings_with_data(existing_cluster_settings(initial_cluster));
    start(local, &settings, ready_timeout)
}

/// Startup settings of a member that was restored together with all other members.
pub(crate) fn existing_cluster_settings(initial_cluster: &str) -> StartSettings {
    StartSettings::from([
        ("initial-cluster", initial_cluster.to_owned()),
        ("initial-cluster-state", "existing".to_owned()),
    ])
}

/// The ID of an unfinished replacement, or else `id`. The data behind that fence may still be the newest copy.
pub(super) fn holder_id(local: &LocalMember, id: &str) -> Result<String, Failure> {
    let present = fence_at(&RealDisk, &local.paths)?;
    let replacement = present.filter(|other| other.starts_with(super::REPLACE_FENCE_PREFIX));
    Ok(replacement.unwrap_or_else(|| id.to_owned()))
}

/// The member's data directory and WAL directory: in place, or where this recovery moved them.
pub(crate) fn data_paths(
    local: &LocalMember,
    fence: &Fence<'_>,
) -> Result<(PathBuf, Option<PathBuf>), Failure> {
    Ok(match fence.state(&RealDisk)? {
        Fenced::No => {
            (local.paths.data_dir.clone(), local.paths.wal.as_ref().map(|wal| wal.wal_dir.clone()))
        }
        Fenced::Yes | Fenced::Opened => (fence.set_aside(), fence.set_aside_wal()),
    })
}

/// Summary of the data restored on one host. It must be equal on all hosts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StagedSummary {
    /// The revision of the restored data.
    pub revision: i64,
    /// The compact revision, or -1 if nothing is compacted, as etcd reports it.
    pub compact_revision: i64,
    /// The HashKV that etcd will report for the restored data.
    pub hash: u32,
    /// Number of keys by Kubernetes kind.
    pub kinds: BTreeMap<String, u64>,
}

impl StagedSummary {
    /// Whether the data has Kubernetes objects.
    pub(crate) fn is_kubernetes(&self) -> bool {
        self.kinds.keys().any(|kind| !kind.is_empty())
    }
}

/// Stops etcd and fences its data directory, even if the fence `id` was opened before. `why` is written into the
/// fence for administrators.
pub fn fence(local: &LocalMember, id: &str, why: &str) -> Result<(), Failure> {
    let fence = Fence::locate(&RealDisk, &local.paths, id)?;
    let state = fence.state(&RealDisk)?;
    let is_half_put = !fence.exchanged().exists() && Record::read(&fence)?.source.is_none();
    if state == Fenced::Opened && is_half_put {
        // An earlier attempt has ended between the move of the data and the creation of the fence.
        return local.fence(id, why);
    }
    if state != Fenced::Yes {
        fence.retire(&RealDisk)?;
        Record::update(&fence, |record| (record.summary, record.source) = (None, None))?;
    }
    fence_for(local, id, why, FenceFacts::default())
}

/// What a coordinator tells a host that it fences.
#[derive(Clone, Copy, Default)]
pub(super) struct FenceFacts<'a> {
    /// The backup that the user chose. The member's data is then no source, so etcd need not exit cleanly.
    pub chosen: Option<&'a str>,
    /// See [`Record::participants`].
    pub participants: Option<&'a str>,
    /// Whether the member serves requests.
    pub is_serving: bool,
}

/// Stops etcd, fences its data directory, and records `facts`. Restored data that is in place keeps running.
pub(super) fn fence_for(
    local: &LocalMember,
    id: &str,
    why: &str,
    facts: FenceFacts<'_>,
) -> Result<(), Failure> {
    let FenceFacts { chosen, participants, is_serving } = facts;
    let fence = Fence::locate(&RealDisk, &local.paths, id)?;
    if fence.state(&RealDisk)? == Fenced::Opened {
        return Ok(());
    }
    let was_running = match Record::read(&fence)?.was_running {
        Some(was_running) => was_running,
        None => local
            .host
            .should_be_running()?
            .map_or_else(|| data_dir::is_running(&local.paths), Ok)?,
    };
    create_parent(local, &fence)?;
    Record::update(&fence, |record| {
        record.was_running = Some(was_running);
        record.was_serving |= is_serving;
        record.chosen = chosen.map(str::to_owned).or(record.chosen.take());
        record.participants = participants.map(str::to_owned);
    })?;
    create_missing_dirs(local, &fence)?;
    match chosen {
        Some(_) => without_drain(local, || local.fence(id, why)),
        None => local.fence(id, why),
    }
}

/// Creates the directory that holds the record and the staged data, if it was lost too.
pub(super) fn create_parent(local: &LocalMember, fence: &Fence<'_>) -> Result<(), Failure> {
    fence.exchanged().parent().map_or(Ok(()), |parent| create_missing_dir(local, parent))
}

/// Creates empty directories in place of missing ones. Otherwise a rollback would take the restored
/// data for the original data, and keep it.
fn create_missing_dirs(local: &LocalMember, fence: &Fence<'_>) -> Result<(), Failure> {
    let wal = local.paths.wal.as_ref().map(|wal| wal.wal_dir.as_path());
    for path in std::iter::once(fence.exchanged()).chain(wal) {
        create_missing_dir(local, path)?;
    }
    Ok(())
}

/// Creates a directory and its missing parents for etcd's user, who may not be allowed to.
pub(crate) fn create_missing_dir(local: &LocalMember, path: &Path) -> Result<(), Failure> {
    let Some(top) = path.ancestors().take_while(|it| !it.exists()).last() else { return Ok(()) };
    let mut directory = std::fs::DirBuilder::new();
    std::os::unix::fs::DirBuilderExt::mode(directory.recursive(true), 0o700);
    directory.create(path).map_err(|error| Failure::io("creating", path, &error))?;
    Ok(local.host.chown_to_etcd(top)?)
}

/// Path of the marker file for a member that was left stopped because its data has a different
/// history from the cluster's.
pub(crate) fn excluded_marker_path(paths: &Place) -> PathBuf {
    paths.exchanged().with_added_extension("left-out")
}

pub(crate) fn write_excluded_marker(paths: &Place) -> Result<(), Failure> {
    let why = "Rekindle left this member stopped, because its data has a different history from \
         the cluster's.\nRun `rekindle replace` on this host to add the member to the cluster \
         again.\n";
    write_marker(&excluded_marker_path(paths), why)
}

pub(crate) fn clear_excluded_marker(paths: &Place) -> Result<(), Failure> {
    remove_marker(&excluded_marker_path(paths))
}

/// Writes a marker file so that a power loss leaves it complete or absent.
pub(super) fn write_marker(path: &Path, text: &str) -> Result<(), Failure> {
    write_atomic_as(Owner::Creator, path, text.as_bytes(), 0o600, Durability::Synced)
        .map_err(|error| Failure::io("writing", path, &error))
}

/// Removes a marker file so that it does not return after a power loss.
pub(super) fn remove_marker(path: &Path) -> Result<(), Failure> {
    let Some(directory) = path.parent().filter(|_| path.exists()) else { return Ok(()) };
    remove_if_exists(path)
        .and_then(|()| RealDisk.sync_directory(directory))
        .map_err(|error| Failure::io("removing", path, &error))
}

/// Path of a database received from the coordinating host.
pub(super) fn received_db_path(fence: &Fence<'_>) -> PathBuf {
    fence.staged_data_dir().with_added_extension("db")
}

/// Refuses if a restore of the member's data is expected to exceed the quota. etcd may be running.
pub(super) fn check_quota(
    context: &Context,
    local: &LocalMember,
    id: &str,
    options: &RestoreOptions,
) -> Result<(), Failure> {
    let (data, wal) = data_paths(local, &Fence::locate(&RealDisk, &local.paths, id)?)?;
    let options = with_host_defaults(local, options);
    // The check copies the database, so it is left out if there is clearly enough room.
    let size = data.join("member/snap/db").metadata().map_or(0, |it| it.len());
    if options.checks.quota_backend_bytes.is_none_or(|quota| size < quota / 4 * 3) {
        return Ok(());
    }
    let source = Source::open_unlocked(&data, wal.as_deref());
    match source.and_then(|source| check_data_dir(context, source, &options)) {
        Err(failure) if failure.kind == FailureKind::QuotaExceeded => Err(failure),
        // A concurrent write looks like corruption. The restore reports any real fault.
        _ => Ok(()),
    }
}

/// Writes the database with the entries of its WAL to `output`. It has a SHA-256 trailer, like a
/// snapshot, so that the receiver can detect a bad transfer.
pub(super) fn send(
    context: &Context,
    local: &LocalMember,
    id: &str,
    etcd: Option<&Path>,
    ready_timeout: Duration,
    output: impl Write,
) -> Result<(), Failure> {
    let fence = Fence::locate(&RealDisk, &local.paths, id)?;
    let (data, wal) = data_paths(local, &fence)?;
    let database = replay(context, &data, wal.as_deref(), etcd, ready_timeout)?;
    send_database(&database.path, output)
}

/// Like [`send`], for a copy that a recovery has kept.
pub(super) fn send_copy(copy: &Marked, output: impl Write) -> Result<(), Failure> {
    copy.verify()?;
    send_database(&copy.database(), output)
}

fn send_database(path: &Path, mut output: impl Write) -> Result<(), Failure> {
    let mut file =
        std::fs::File::open(path).map_err(|error| Failure::io("opening", path, &error))?;
    let (mut digest, mut bytes) = (SnapshotDigest::new(), vec![0; TRANSFER_BYTES]);
    let failed = |error| Failure::io("sending", path, &error);
    loop {
        match file.read(&mut bytes).map_err(failed)? {
            0 => break,
            read => {
                digest.update(&bytes[..read]);
                output.write_all(&bytes[..read]).map_err(failed)?;
            }
        }
    }
    output.write_all(&digest.of_all().0).and_then(|()| output.flush()).map_err(failed)
}

/// The summary of the staged data, if it was restored from the source labelled `from`.
pub(crate) fn staged_from(
    local: &LocalMember,
    id: &str,
    from: &str,
) -> Result<Option<StagedSummary>, Failure> {
    let record = Record::read(&Fence::locate(&RealDisk, &local.paths, id)?)?;
    Ok(record.summary.filter(|_| record.source.as_deref() == Some(from)))
}

/// Restores the member next to its fenced data directory, without a coordinator. `from` labels the source, so
/// that a resumed recovery can compare it.
pub(crate) fn stage(
    context: &Context,
    local: &LocalMember,
    id: &str,
    from: &str,
    origin: Origin,
    initial_cluster: &str,
    options: &RestoreOptions,
) -> Result<StagedSummary, Failure> {
    let fence = Fence::locate(&RealDisk, &local.paths, id)?;
    if let Some(in_place) = discard_staged(&fence)? {
        return Ok(in_place);
    }
    let mut options = with_host_defaults(local, options);
    options.loss = rekindle_ops::source::LossOptions::DECIDED;
    options.target = TargetOptions {
        name: Some(local.name.clone()),
        initial_cluster: Some(initial_cluster.to_owned()),
        initial_cluster_token: Some(id.to_owned()),
        data_dir: Some(fence.staged_data_dir()),
        wal_dir: fence.staged_wal_dir(),
        members: None,
        ..options.target
    };
    restore(context, &options)?;
    record_staged(local, &fence, Some(from), origin)
}

/// Makes room for new staged data. Returns the summary of the earlier data instead if that is in place.
pub(super) fn discard_staged(fence: &Fence<'_>) -> Result<Option<StagedSummary>, Failure> {
    if fence.state(&RealDisk)? == Fenced::Opened {
        let lost = || {
            let message = format!("{} is missing or invalid", fence.record().display());
            Failure::new(Code::BadData, message)
        };
        return Record::read(fence)?.summary.map(Some).ok_or_else(lost);
    }
    // The record changes first, so that partial data never counts as staged.
    Record::update(fence, |record| (record.summary, record.source) = (None, None))?;
    fence.clear_staged(&RealDisk)?;
    Ok(None)
}

/// Records that the staged data is complete, with the label of its `source` if it is behind the fence.
pub(super) fn record_staged(
    local: &LocalMember,
    fence: &Fence<'_>,
    source: Option<&str>,
    origin: Origin,
) -> Result<StagedSummary, Failure> {
    let staged = summarize_staged(fence)?;
    let StagedSummary { revision, hash, .. } = staged;
    OriginFile { id: fence.id().to_owned(), origin, revision, hash }.write(fence)?;
    local.chown_staged(fence)?;
    Record::update(fence, |record| {
        (record.summary, record.source) = (Some(staged.clone()), source.map(str::to_owned));
    })?;
    Ok(staged)
}

/// Completes restore options with this host's quota.
fn with_host_defaults(local: &LocalMember, options: &RestoreOptions) -> RestoreOptions {
    let default_quota = local.cluster_wide_flags().map(|_| DEFAULT_QUOTA);
    let mut options = options.clone();
    // A quota in etcd's own settings takes precedence.
    let quota = local.quota().or(options.checks.quota_backend_bytes);
    options.checks.quota_backend_bytes = quota.or(default_quota);
    // The ledger of automatic recovery has the HashKV of data that is not compacted further.
    options.revisions.compact_revision.get_or_insert(0);
    options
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

fn start(local: &LocalMember, settings: &StartSettings, timeout: Duration) -> Result<(), Failure> {
    if data_dir::is_running(&local.paths)? {
        return Ok(());
    }
    start_and_identify(local, settings, timeout)?.map_err(|it| local.stop_if_unidentified(it))
}

/// Starts etcd. The inner result is a failure unless it has run in time as the member that its data directory
/// holds. It may have exited again, which the caller's wait for the cluster detects.
fn start_and_identify(
    local: &LocalMember,
    settings: &StartSettings,
    timeout: Duration,
) -> Result<Result<(), Failure>, Failure> {
    let expected = local.identity();
    // etcd writes to its database at each start, even if it exits before a poll sees it.
    let database = local.paths.data_dir.join("member/snap/db");
    let modified = || database.metadata().and_then(|it| it.modified()).ok();
    let before = modified();
    let mut check_exit = local.start_and_watch(settings)?;
    let deadline = Instant::now() + timeout;
    while !expected
        .map_or_else(|| data_dir::is_running(&local.paths), |it| local.is_running_as(it))?
    {
        let has_run =
            modified().is_some_and(|now| Some(now) != before) && local.identity() == expected;
        if has_run && !data_dir::is_running(&local.paths)? {
            break;
        }
        if let exited @ Err(_) = check_exit() {
            return Ok(exited);
        }
        if Instant::now() >= deadline {
            return Ok(Err(local.host.start_timeout(&local.name, timeout)));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(Ok(()))
}

/// Starts etcd with its existing data, if that data is intact and belongs to the cluster.
pub fn restart(context: &Context, local: &LocalMember, timeout: Duration) -> Result<(), Failure> {
    match data_dir::classify(&local.paths)? {
        DataDirState::Member(_) => {}
        DataDirState::Empty | DataDirState::Unreadable | DataDirState::Fenced => {
            return Err(Failure::refused(format!(
                "{}: cannot start etcd, because the data directory has no usable member data",
                local.name
            )));
        }
    }
    if excluded_marker_path(&local.paths).exists() {
        let message = format!(
            "{}: cannot start etcd, because the member's data has a different history from the \
             cluster's",
            local.name
        );
        let replace = context.suggest(ShellCommand::rekindle("replace"));
        let replace = replace.purpose(Action::Replace.purpose());
        return Err(Failure::refused(message).remedy(advice!("run ", replace, " on this host")));
    }
    if !data_dir::is_running(&local.paths)? {
        data_dir::verify_data(&local.paths)?;
        local.ensure_start_keeps_members(context)?;
    }
    start(local, &StartSettings::new(), timeout)
}

/// Restarts the components that were stopped together with etcd.
pub fn finish(local: &LocalMember, id: &str) -> Result<(), Failure> {
    // Fails if another operation has fenced this member.
    Fence::locate(&RealDisk, &local.paths, id)?.state(&RealDisk)?;
    local.finish()
}

/// Allows a later start of etcd, but not on an empty data directory, unless `rekindle reconfigure`
/// guards the start.
fn leave_stopped(local: &LocalMember) -> Result<(), Failure> {
    match &local.host {
        ServiceManager::Systemd { unit }
            if lacks_data(&local.paths.data_dir)
                && !local.etcd.as_ref().is_some_and(LocalEtcd::has_start_guard) =>
        {
            hold_unit(unit, Some(&local.paths.data_dir))?;
            Ok(local.host.finish()?)
        }
        host => Ok(host.unblock_start()?),
    }
}

/// Moves the old data back into place, and leaves etcd in the state `then`.
pub fn undo(
    context: &Context,
    local: &LocalMember,
    id: &str,
    then: StateAfterUndo,
) -> Result<(), Failure> {
    let fence = Fence::locate(&RealDisk, &local.paths, id)?;
    let Record { was_running: ran, was_serving, .. } = Record::read(&fence)?;
    let is_foreign = fence_at(&RealDisk, &local.paths)?.is_some_and(|other| other != id);
    if ran.is_none() && then == StateAfterUndo::AsBefore && is_foreign {
        // Another operation fenced this host first.
        return Ok(());
    }
    match fence.state(&RealDisk)? {
        // etcd is running on the restored data.
        Fenced::Opened => local.stop_then(id, || fence.undo(&RealDisk))?,
        Fenced::No | Fenced::Yes => fence.undo(&RealDisk)?,
    }
    let _ = std::fs::remove_file(received_db_path(&fence));
    Record::update(&fence, |record| {
        *record = Record { was_running: ran, was_serving, ..Record::default() };
    })?;
    let runs = match (then, ran) {
        (StateAfterUndo::Started, _) | (StateAfterUndo::AsBefore, Some(true)) => true,
        (StateAfterUndo::Stopped, _) => {
            local.remember(id)?;
            local.host.stop()?;
            write_excluded_marker(&local.paths)?;
            false
        }
        (StateAfterUndo::AsBefore, Some(false)) => {
            leave_stopped(local)?;
            false
        }
        // This recovery changed nothing on this host.
        (StateAfterUndo::AsBefore, None) => return Ok(()),
    };
    local.host.restore_settings()?;
    let has_data = matches!(
        data_dir::classify(&local.paths)?,
        DataDirState::Member(_) | DataDirState::Unreadable
    );
    if runs && has_data {
        if !data_dir::is_running(&local.paths)? {
            local.ensure_start_keeps_members(context)?;
        }
        clear_excluded_marker(&local.paths)?;
        match then {
            StateAfterUndo::Started => {
                _ = start_and_identify(local, &StartSettings::new(), IDENTIFY_TIMEOUT)?;
            }
            // The original unit or manifest is back, so no identity check is needed.
            StateAfterUndo::AsBefore | StateAfterUndo::Stopped => {
                local.host.start(&StartSettings::new())?;
                local.release_record()?;
            }
        }
        local.host.finish()?;
    } else if runs {
        leave_stopped(local)?;
        context.info(format!(
            "{} was not started, because it has no data, and would start an empty cluster. Run \
             `rekindle doctor` on its host for the next step",
            local.name
        ));
    }
    // The record is removed last, because it shows that there is something to roll back.
    Record::update(&fence, |record| *record = Record::default())
}
