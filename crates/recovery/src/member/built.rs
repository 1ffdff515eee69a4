//! A database that the coordinating host builds once, while every member's host writes it to its disk.
//!
//! The input of `on-host stage` is two sequences of [frames](super::framing): the pages of the
//! database, and a [`Trailer`]. The coordinator sends the trailer only after it has verified its source.

use super::copies::Origin;
use super::drain::own_process;
use super::framing::{FrameWriter, read_frames};
use super::record::Record;
use super::steps::{self, StagedSummary};
use super::voters::VoterSets;
use super::{LocalMember, data_dir, step_lock};
use rekindle_archive::RestoreNote;
use rekindle_datadir::{Disk, Fence, Fenced, FileSource, NewFile, RealDisk, assemble, free_space};
use rekindle_etcd::restore::DEFAULT_QUOTA;
use rekindle_etcd::wal::SEGMENT_BYTES;
use rekindle_etcd::{Backend, InitialCluster};
use rekindle_ops::restore::data_dir::quota::parse_setting;
use rekindle_ops::restore::data_dir::{BuiltDatabase, leave_note};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::{Failure, FailureKind};
use rekindle_ops::runtime::text::format_bytes;
use rekindle_ops::source::find_database;
use rekindle_protocol::exit::Code;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, IoSlice, Read, Write};
use std::path::Path;
use std::time::Instant;

/// Number of bytes that are written between two checks of the free space. Beside etcd, they are also
/// synced together, so a sync of etcd's WAL waits for at most that many.
const BATCH_BYTES: usize = 4 << 20;
/// The size of each write call. Larger ones can be much slower in a virtual machine.
const WRITE_BYTES: usize = 64 << 10;
/// The space for the restored member's WAL, which etcd extends by one segment at its start.
const NEW_WAL_BYTES: u64 = 2 * SEGMENT_BYTES + (16 << 20);
/// The space by which the WAL of a running etcd may grow.
const WAL_GROWTH_BYTES: u64 = 8 * SEGMENT_BYTES;
const TRAILER_BYTES_MAX: usize = 4 << 20;

/// What follows the pages.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Trailer {
    /// The BLAKE3 hash of the pages and then the meta pages, in hexadecimal.
    digest: String,
    metas: Vec<u8>,
    token: String,
    member_token: Option<String>,
    note: RestoreNote,
}

/// Sends a database to one output.
pub(crate) struct Sender<W> {
    frames: FrameWriter<W>,
    digest: blake3::Hasher,
}

impl<W: Write> Sender<W> {
    pub(crate) fn start(output: W) -> io::Result<Self> {
        Ok(Self { frames: FrameWriter::start(output)?, digest: blake3::Hasher::new() })
    }

    /// Marks the database as complete.
    pub(crate) fn finish(mut self, built: BuiltDatabase) -> io::Result<()> {
        let BuiltDatabase { metas, token, member_token, note } = built;
        let digest = self.digest.update(&metas).finalize().to_string();
        let mut frames = FrameWriter::start(self.frames.finish()?)?;
        let trailer = Trailer { digest, metas, token, member_token, note };
        frames.write_all(&serde_json::to_vec(&trailer)?)?;
        frames.finish().map(drop)
    }
}

impl<W: Write> Write for Sender<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.frames.write_all(bytes)?;
        self.digest.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.frames.flush()
    }
}

/// The reply to `on-host fence --prepared`: the state in which etcd has left the old data.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Stopped {
    /// The summary of the prepared data. `None` if it is gone.
    pub staged: Option<StagedSummary>,
    /// The revision of the old data, or 0.
    pub revision: i64,
    /// The IDs of the members in the old data.
    pub members: BTreeSet<u64>,
}

/// The free space that a running etcd will not need, even if its database grows to the quota.
pub(super) fn spare_bytes(local: &LocalMember) -> u64 {
    let wal = free_space(&data_dir::wal_directory(&local.paths)).unwrap_or_default();
    let data = free_space(&local.paths.data_dir).unwrap_or_default();
    if wal < WAL_GROWTH_BYTES + NEW_WAL_BYTES {
        0
    } else {
        data.saturating_sub(reserve_for_etcd(local))
    }
}

/// Whether a new member would lack the space for its WAL.
pub(super) fn is_disk_full(local: &LocalMember) -> bool {
    free_space(&data_dir::wal_directory(&local.paths)).is_ok_and(|free| free < NEW_WAL_BYTES)
}

fn reserve_for_etcd(local: &LocalMember) -> u64 {
    let size = local.paths.data_dir.join("member/snap/db").metadata().map_or(0, |it| it.len());
    // Without a known limit, the database may grow by the default quota.
    let of_process = || parse_setting(own_process(local)?.flags.get("quota-backend-bytes")?);
    let quota = local.quota().or_else(of_process).unwrap_or(DEFAULT_QUOTA);
    let growth = quota.checked_sub(size).filter(|_| quota < u64::MAX).unwrap_or(DEFAULT_QUOTA);
    growth.saturating_add(WAL_GROWTH_BYTES + NEW_WAL_BYTES)
}

/// Stages the database from `input` for this member of `initial_cluster`. Without the label `from`, the
/// member is not fenced yet, and [`adopt`] completes the step.
pub(super) fn stage(
    context: &Context,
    local: &LocalMember,
    id: &str,
    from: Option<&str>,
    origin: Origin,
    initial_cluster: &str,
    input: impl Read,
) -> Result<StagedSummary, Failure> {
    let fence = Fence::locate(&RealDisk, &local.paths, id)?;
    let path = steps::received_db_path(&fence);
    let failed = |error| Failure::io("writing", &path, &error);
    let identity = || RealDisk.stat(&path).ok().flatten().map(|found| found.identity);
    let (file, own) = {
        let _lock = step_lock::acquire(context, local)?;
        if let Some(in_place) = steps::discard_staged(&fence)? {
            // The other hosts need the rest.
            return io::copy(&mut { input }, &mut io::sink()).map(|_| in_place).map_err(failed);
        }
        discard_abandoned(local, &fence)?;
        steps::create_parent(local, &fence)?;
        Record::update(&fence, |record| record.has_prepared |= from.is_none())?;
        rekindle_os::fs::remove_if_exists(&path).map_err(failed)?;
        (RealDisk.create_files(&[&path], 0o600).map_err(failed)?, identity())
    };
    // The open file keeps its inode number from being used again.
    let _open = std::fs::File::open(&path).map_err(failed)?;
    // The transfer blocks for good if its coordinator loses power, so it does not hold the lock.
    let reserve = if from.is_some() { NEW_WAL_BYTES } else { reserve_for_etcd(local) };
    let writer = DatabaseWriter { file, path: &path, reserve, is_paced: from.is_none() };
    let received = writer.receive(BufReader::new(input));
    let _lock = step_lock::acquire(context, local)?;
    if identity() != own {
        return Err(Failure::refused(
            "another command has replaced or rolled back this recovery during the transfer",
        ));
    }
    let staged = received.and_then(|Trailer { token, member_token, note, .. }| {
        let members = InitialCluster::parse(initial_cluster).map_err(invalid_cluster)?;
        let cluster =
            members.with_tokens(&token, member_token.as_deref()).map_err(invalid_cluster)?;
        let member = cluster.member(&local.name).filter(|_| cluster.id == note.cluster);
        let member = member.ok_or_else(|| {
            invalid_cluster("the transferred database has a different member list")
        })?;
        if from.is_some() {
            ensure_stopped(local, &fence)?;
        }
        assemble(&RealDisk, &fence, &path, &cluster, member)?;
        leave_note(context, None, &note);
        steps::record_staged(local, &fence, from, origin)
    });
    if staged.is_err() {
        let _ = (std::fs::remove_file(&path), fence.clear_staged(&RealDisk));
    }
    staged
}

fn invalid_cluster(why: impl std::fmt::Display) -> Failure {
    Failure::usage(format!("invalid --initial-cluster: {why}"))
}

/// Makes the data that was staged beside etcd that of the fenced member. `from` labels its source.
pub(super) fn adopt(local: &LocalMember, id: &str, from: &str) -> Result<Stopped, Failure> {
    let fence = Fence::locate(&RealDisk, &local.paths, id)?;
    ensure_stopped(local, &fence)?;
    let is_staged = find_database(&fence.staged_data_dir()).is_ok();
    let staged = Record::read(&fence)?.summary.filter(|_| is_staged);
    Record::update(&fence, |record| record.source = staged.as_ref().map(|_| from.to_owned()))?;
    let read = || {
        let file = FileSource::open(&find_database(&fence.set_aside()).ok()?).ok()?;
        let backend = Backend::open(file).ok()?;
        let VoterSets { likely, learners, .. } = VoterSets::from_roster(&backend.roster().ok()?);
        let members = likely.iter().chain(&learners).map(|member| member.id).collect();
        Some((backend.facts().ok()?.revision().get(), members))
    };
    let (revision, members) = read().unwrap_or_default();
    Ok(Stopped { staged, revision, members })
}

/// Refuses unless the member is fenced, and its peer URLs are free for the restored member.
fn ensure_stopped(local: &LocalMember, fence: &Fence<'_>) -> Result<(), Failure> {
    if fence.state(&RealDisk)? != Fenced::Yes {
        return Err(Failure::refused(
            "the data directory is not fenced by this recovery, so etcd could still use it",
        ));
    }
    if !local.is_listening() {
        return Ok(());
    }
    let message = format!(
        "peer URL {} is in use: member {} needs it, but another server is running there",
        local.peer_urls.join(","),
        local.name
    );
    Err(Failure::refused(message).remedy("stop that server, and run this command again"))
}

/// Ends the recoveries that were killed before they stopped etcd.
fn discard_abandoned(local: &LocalMember, fence: &Fence<'_>) -> Result<(), Failure> {
    let records = Record::list(fence);
    for (_, id, _) in
        records.iter().filter(|(.., it)| it.as_ref().is_ok_and(Record::is_only_prepared))
    {
        let abandoned = Fence::locate(&RealDisk, &local.paths, id)?;
        abandoned.remove_staged(&RealDisk)?;
        let _ = std::fs::remove_file(steps::received_db_path(&abandoned));
        Record::update(&abandoned, |record| *record = Record::default())?;
    }
    Ok(())
}

/// Writes the received pages.
struct DatabaseWriter<'a> {
    file: Box<dyn NewFile + 'a>,
    path: &'a Path,
    /// Number of bytes that must stay free.
    reserve: u64,
    /// Whether the disk is left to etcd for half of the time.
    is_paced: bool,
}

impl DatabaseWriter<'_> {
    /// Writes the database, verifies it, and makes it durable.
    fn receive(mut self, mut input: impl BufRead) -> Result<Trailer, Failure> {
        let path = self.path;
        let failed = |error| Failure::io("writing", path, &error);
        let cut = |error| {
            Failure::new(
                Code::Failed,
                format!("the transfer of the database ended too early ({error})"),
            )
        };
        let (mut digest, mut batch) = (blake3::Hasher::new(), 0);
        read_frames(&mut input, cut, |pages| {
            digest.update(pages);
            let pieces: Vec<_> = pages.chunks(WRITE_BYTES).map(IoSlice::new).collect();
            batch += self.file.write_vectored(&pieces).map_err(failed)?;
            if batch >= BATCH_BYTES { self.end_batch().map(|()| batch = 0) } else { Ok(()) }
        })?;
        let mut text = Vec::new();
        read_frames(&mut input, cut, |part| {
            text.extend(part.iter().take(TRAILER_BYTES_MAX - text.len()));
            Ok(())
        })?;
        let trailer = serde_json::from_slice::<Trailer>(&text).ok();
        let trailer =
            trailer.filter(|it| digest.update(&it.metas).finalize().to_string() == it.digest);
        let trailer = trailer.ok_or_else(|| {
            Failure::new(
                Code::BadData,
                "checksum mismatch. The copy of the database was damaged \
             on its way to the host",
            )
            .remedy(
                "if the ssh command has -t, remove -t. Check that no script around ssh \
                 changes binary data",
            )
        })?;
        self.file.write_at(&trailer.metas, 0).and_then(|()| self.file.close()).map_err(failed)?;
        Ok(trailer)
    }

    fn end_batch(&mut self) -> Result<(), Failure> {
        let failed = |error| Failure::io("writing", self.path, &error);
        if self.is_paced {
            let began = Instant::now();
            self.file.sync().map_err(failed)?;
            std::thread::sleep(began.elapsed());
        }
        if free_space(self.path).map_err(failed)? >= self.reserve {
            return Ok(());
        }
        let message = format!(
            "not enough free space for {}: {} must stay free for etcd",
            self.path.display(),
            format_bytes(self.reserve)
        );
        Err(Failure::refused(message)
            .of_kind(FailureKind::NoSpace)
            .remedy("free some space, or use a larger disk"))
    }
}
