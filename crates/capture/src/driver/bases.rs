//! Takes snapshots and writes base backups from them.

use super::api::ArchiveUnlocker;
use super::members::MemberTracker;
use super::memory;
use super::shared::{ReportSender, WorkerReport};
use crate::machine::events::Event;
use crate::snapshot::{
    NoMemberError, ReceivedSnapshot, Sinks, next_batch, pick, query_statuses, receive,
};
use crate::status::CaptureEvent;
use rekindle_archive::format::TimelineId;
use rekindle_archive::format::header::Moment;
use rekindle_archive::{
    Archive, BaseComparison, BaseRequest, ClaimHandle, Error, JournalView, PublishedBase,
    SnapshotOrigin, WriteProgress, prepare_base,
};
use rekindle_client::{Member, Status};
use rekindle_datadir::{FileSource, NewSnapshot, free_space};
use rekindle_etcd::{Backend, ClusterId, Crc32c, MemberId, Revision};
use rekindle_os::gentle::WorkFile;
use rekindle_os::priority::lower_priority;
use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;

/// Time that lagging members get to catch up before a snapshot.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// Bytes that must stay free in the spool in addition to the snapshot.
const SPACE_MARGIN: u64 = 64 << 20;

/// Context of the snapshot thread: the cluster to read and the spool to write to.
pub(super) struct SnapshotWorker {
    /// Cluster ID at startup, used in the snapshot's file name.
    pub cluster: ClusterId,
    pub members: Arc<MemberTracker>,
    pub spool: PathBuf,
    pub now: fn() -> Moment,
    pub reports: ReportSender,
    pub runtime: Handle,
    /// Becomes true when capture shuts down.
    pub shutdown: watch::Receiver<bool>,
}

/// A snapshot in the spool, which exists as long as this value does. One archive may read it for
/// hours while others use a later snapshot. The file is already unlinked, so a killed process
/// leaves nothing behind.
pub(super) struct SpooledSnapshot {
    file: FileSource,
    /// Frees the file. Its drop must not hold up the watch.
    _contents: Option<WorkFile>,
    /// Path of the file before it was unlinked, for error messages.
    path: PathBuf,
    /// Revision of the snapshot.
    pub revision: Revision,
    /// Compact revision of the snapshot.
    pub compact_revision: Option<Revision>,
    origin: SnapshotOrigin,
    /// CRC-32C of the received bytes.
    crc: u32,
    /// Whether only one member was able to provide a snapshot.
    is_sole_source: bool,
    /// How the members differed just before the snapshot, if they had diverged.
    pub divergence: Option<String>,
}

/// Handle to the snapshot thread. Dropping it joins the thread, which uses the runtime until then.
pub(super) struct SnapshotThread {
    requests: Option<Sender<()>>,
    shutdown: watch::Sender<bool>,
    thread: Option<JoinHandle<()>>,
}

impl SnapshotThread {
    pub(super) fn start(worker: SnapshotWorker, shutdown: watch::Sender<bool>) -> io::Result<Self> {
        let (requests, receiver) = channel();
        let thread = std::thread::Builder::new().name("snapshots".to_owned());
        let thread = thread.spawn(move || {
            lower_priority();
            worker.serve(&receiver);
        })?;
        Ok(Self { requests: Some(requests), shutdown, thread: Some(thread) })
    }

    pub(super) fn request_snapshot(&self) {
        if let Some(requests) = &self.requests {
            let _ = requests.send(());
        }
    }
}

impl Drop for SnapshotThread {
    fn drop(&mut self) {
        self.shutdown.send_replace(true);
        self.requests = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl SnapshotWorker {
    fn serve(&self, requests: &Receiver<()>) {
        for () in requests {
            let panicked = |_| Err("internal error: the snapshot thread panicked".to_owned());
            let report = match rekindle_os::panics::catch(|| self.take_snapshot())
                .unwrap_or_else(panicked)
            {
                Ok(taken) => WorkerReport::Snapshot(Arc::new(taken)),
                Err(cause) => {
                    let _ = self
                        .reports
                        .send(WorkerReport::Emit(CaptureEvent::SnapshotFailed { cause }));
                    WorkerReport::Event(Event::SnapshotFailed)
                }
            };
            let _ = self.reports.send(report);
        }
    }

    /// Blocks on a call to the cluster. Fails early if capture shuts down.
    fn block_on<T, E: std::fmt::Display>(
        &self,
        call: impl Future<Output = Result<T, E>>,
    ) -> Result<T, String> {
        let mut shutdown = self.shutdown.clone();
        self.runtime.block_on(async {
            tokio::select! {
                answer = call => answer.map_err(|error| error.to_string()),
                _ = shutdown.wait_for(|shutdown| *shutdown) => Err("continuous backup is shutting down".to_owned()),
            }
        })
    }

    /// Takes a snapshot from the first suitable member.
    fn take_snapshot(&self) -> Result<SpooledSnapshot, String> {
        let client = self.members.client();
        let floor = self.block_on(client.linearizable_revision())?;
        let (candidates, divergence) = self.block_on(async {
            Ok::<_, NoMemberError>(tokio::join!(
                query_statuses(&client),
                client.describe_divergence()
            ))
        })?;
        let mut failures = Vec::new();
        let mut picked = self.block_on(pick(&client, candidates, floor, CATCH_UP_TIMEOUT))?;
        picked.sort_by_key(|(_, status)| {
            self.members.conflicts().should_try_last(MemberId(status.header.member_id))
        });
        let able: BTreeSet<_> = picked.iter().map(|(_, status)| status.header.member_id).collect();
        let is_alone = able.len() == 1;
        for (member, status) in picked {
            if !self.members.is_captured_cluster(status.header) {
                failures.push(format!(
                    "{}: the member belongs to a different cluster",
                    member.endpoint()
                ));
                continue;
            }
            if self.members.is_suspect(MemberId(status.header.member_id)) {
                failures.push(format!(
                    "{}: the member's HashKV differs from the HashKV of most members",
                    member.endpoint()
                ));
                continue;
            }
            match self.take_from(&member, &status, floor) {
                Ok(taken) => {
                    return Ok(SpooledSnapshot { is_sole_source: is_alone, divergence, ..taken });
                }
                Err(cause) => failures.push(format!("{}: {cause}", member.endpoint())),
            }
        }
        Err(failures.join("; "))
    }

    fn take_from(
        &self,
        member: &Member,
        status: &Status,
        floor: i64,
    ) -> Result<SpooledSnapshot, String> {
        let path = self.spool.join(format!("capture-{}.db", self.cluster));
        // Do this before the space check, because it removes the file of a killed run.
        let mut snapshot = NewSnapshot::staged(&path).map_err(|it| it.to_string())?.gentle();
        self.check_space(status.db_size)?;
        let mut stream = self.block_on(member.guarded_snapshot(status.header.into()))?;
        let sinks = Sinks { snapshot: &mut snapshot, upload: None };
        let next = move || self.block_on(next_batch(&mut stream));
        let received = receive(next, self.now, sinks, &AtomicU64::new(0));
        let ReceivedSnapshot { crc, state_time: state, .. } =
            received.map_err(|fault| fault.to_string())?;
        snapshot.close().map_err(|error| error.to_string())?;
        let path = snapshot.part().to_owned();
        let file = FileSource::open(&path).map_err(|error| spool(&path, &error).to_string())?;
        let contents = snapshot.unlink().map(WorkFile::without_waiting);
        let (revision, compact) =
            read_revisions(file.shared()).map_err(|error| error.to_string())?;
        if revision.get() < floor {
            return Err(format!(
                "the member's snapshot is out of date: it is at revision {revision}, but the \
                 cluster had reached {floor}"
            ));
        }
        let origin = SnapshotOrigin {
            cluster: ClusterId(status.header.cluster_id),
            member: MemberId(status.header.member_id),
            etcd_version: status.version.clone(),
            state_at: state,
            is_linearizable: true,
        };
        Ok(SpooledSnapshot {
            file,
            _contents: contents,
            path,
            revision,
            compact_revision: compact,
            origin,
            crc,
            is_sole_source: false,
            divergence: None,
        })
    }

    fn check_space(&self, snapshot: u64) -> Result<(), String> {
        let free = free_space(&self.spool).map_err(|error| error.to_string())?;
        let need = snapshot.saturating_add(SPACE_MARGIN);
        match free >= need {
            true => Ok(()),
            false => Err(format!(
                "not enough free space in {}: {} is free, and the snapshot may need {}. Free some \
                 space, or choose another directory with --spool (for the agent: stateDir)",
                self.spool.display(),
                rekindle_os::text::format_bytes(free),
                rekindle_os::text::format_bytes(need)
            )),
        }
    }
}

/// Returns a snapshot's revision and compact revision.
fn read_revisions(file: FileSource) -> Result<(Revision, Option<Revision>), Error> {
    let facts = Backend::open(file)?.facts()?;
    Ok((facts.revision(), facts.compaction.revision()))
}

fn spool(path: &Path, error: &io::Error) -> Error {
    Error::Spool { path: path.display().to_string(), cause: error.to_string() }
}

/// State of an archive before a base backup is written to it.
pub(super) struct PriorArchiveState {
    /// The part of the archive's change log that the journal also has.
    pub log: Option<JournalView>,
    /// The timeline that the cluster has left.
    pub left_timeline: Option<TimelineId>,
    /// Whether the archive's change log is known to belong to the cluster's current timeline.
    pub is_same_timeline: bool,
    /// Whether this is the archive's first base backup.
    pub is_first_base: bool,
    /// This host's claim on the archive's change log.
    pub claim: Option<ClaimHandle>,
}

/// Shared context for writing base backups.
pub(super) struct BaseSpawner {
    pub unlock: ArchiveUnlocker,
    pub members: Arc<MemberTracker>,
    pub spool: PathBuf,
    pub now: fn() -> Moment,
}

impl BaseSpawner {
    /// Starts writing a base backup on a new thread, which sends the result to `reports`.
    pub(super) fn spawn(
        &self,
        number: usize,
        archive: &Archive,
        snapshot: Arc<SpooledSnapshot>,
        before: PriorArchiveState,
        reports: ReportSender,
    ) -> io::Result<()> {
        let (archive, spool, now) = (archive.clone(), self.spool.clone(), self.now);
        let (members, unlock) = (Arc::clone(&self.members), Arc::clone(&self.unlock));
        let thread = std::thread::Builder::new().name(format!("base {number}"));
        thread.spawn(move || {
            lower_priority();
            let unreadable = |error: &Error| {
                let cause = error.to_string();
                let _ = reports
                    .send(WorkerReport::Emit(CaptureEvent::Unreadable { archive: number, cause }));
            };
            let (archive, snapshot, members, spool) = (&archive, &*snapshot, &*members, &*spool);
            let base = BaseTask { archive, snapshot, members, spool, prior: before, unlock, now };
            let made = || {
                let _turn = memory::base_turn();
                base.write(unreadable)
            };
            let result = rekindle_os::panics::catch(made).unwrap_or(Err(Error::Panicked));
            let result = result.map(Box::new);
            let _ = reports.send(WorkerReport::Base { archive: number, result });
        })?;
        Ok(())
    }
}

/// The inputs of one base backup.
struct BaseTask<'a> {
    archive: &'a Archive,
    snapshot: &'a SpooledSnapshot,
    members: &'a MemberTracker,
    spool: &'a Path,
    prior: PriorArchiveState,
    unlock: ArchiveUnlocker,
    now: fn() -> Moment,
}

impl BaseTask<'_> {
    fn write(&self, unreadable: impl Fn(&Error)) -> Result<PublishedBase, Error> {
        let origin = &self.snapshot.origin;
        let backend = Backend::open(self.snapshot.file.shared().reading_ahead())?;
        let (walked, stop) = (AtomicU64::new(0), AtomicBool::new(false));
        let progress = WriteProgress { bytes_done: &walked, stop: &stop };
        let plain = BaseRequest::new(self.archive, origin, &self.now, progress);
        let PriorArchiveState {
            log,
            left_timeline: leaves,
            is_same_timeline: followed,
            is_first_base: first,
            claim,
        } = &self.prior;
        // An idle writer may not have noticed yet that it was replaced.
        if let Some(Err(error @ Error::WriterSuperseded { .. })) =
            claim.as_ref().map(ClaimHandle::check)
        {
            return Err(error);
        }
        let request = BaseRequest {
            table_dir: Some(self.spool),
            journal: log.as_ref(),
            abandoned: *leaves,
            is_continuous: *followed,
            expects_first: *first,
            unlock: &*self.unlock,
            // An unwatched cluster may have been restored. If it has other members, a second
            // snapshot must confirm that first.
            allows_fork: leaves.is_some()
                || !followed && self.snapshot.is_sole_source
                || self.members.conflicts().is_confirmed(origin.state_at),
            ..plain
        };
        let (prepared, checked) = std::thread::scope(|threads| {
            let check = threads.spawn(|| self.verify_spool_file());
            let prepared = prepare_base(&request, &backend);
            (prepared, check.join().unwrap_or(Err(Error::Panicked)))
        });
        checked?;
        let prepared = prepared.map_err(|error| self.record_conflict(error))?;
        let status = prepared.status();
        let finding = status.report.findings.first().map(ToString::to_string);
        if status.report.content_damage > 0 || status.record_damage_total > 0 {
            let cause =
                format!("the member's snapshot is corrupt: {}", finding.unwrap_or_default());
            return Err(Error::Spool { path: self.snapshot.path.display().to_string(), cause });
        }
        prepared.unreadable().iter().for_each(unreadable);
        let written = prepared.publish((self.now)())?;
        let contradicts = matches!(written.comparison, BaseComparison::Contradicted { .. });
        self.members.conflicts().record_base(origin.member, contradicts);
        // The next base backup tries again, and no restore point depends on the record.
        let _ = self.archive.record_origin(&[self.spool.to_owned()], &written.facts);
        Ok(written)
    }

    /// Records a snapshot that conflicts with the change log, so that another member is tried first
    /// next time.
    fn record_conflict(&self, error: Error) -> Error {
        let Error::Contradiction(contradiction) = error else { return error };
        let SnapshotOrigin { member, state_at: state, .. } = self.snapshot.origin;
        self.members.conflicts().record_conflict(member, state);
        let cause = format!(
            "the snapshot of member {member} conflicts with the changes that were backed up: \
             {contradiction}. The next snapshot will show which data is correct. It will be taken from \
             another member if possible. To compare the members, run `rekindle check --deep \
             --force-hash-scan`"
        );
        Error::Spool { path: self.snapshot.path.display().to_string(), cause }
    }

    /// Checks that the spool file equals the received bytes, so that local corruption is neither
    /// archived nor blamed on a member.
    fn verify_spool_file(&self) -> Result<(), Error> {
        let SpooledSnapshot { file, path, .. } = self.snapshot;
        let (mut crc, mut buffer, mut offset) = (Crc32c::new(), vec![0; 1 << 20], 0);
        loop {
            let read = file.file().read_at(&mut buffer, offset);
            let read = read.map_err(|error| spool(path, &error))?;
            crc.update(buffer.get(..read).unwrap_or_default());
            offset += read as u64;
            if read == 0 {
                break;
            }
        }
        match crc.value() == self.snapshot.crc {
            true => Ok(()),
            false => {
                let cause = "checksum mismatch: the snapshot file differs from the data that was \
                     received, so this host's disk or memory may be faulty";
                Err(Error::Spool { path: path.display().to_string(), cause: cause.to_owned() })
            }
        }
    }
}
