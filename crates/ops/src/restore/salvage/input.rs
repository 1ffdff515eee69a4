//! Opens and reads the sources of a salvage.

use super::SalvageOptions;
use crate::restore::data_dir::max_database_size;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::source::point::parse_source;
use crate::source::{
    AppliedState, AuthPolicy, Source, SourceKind, SourceOptions, WalFault, WalSummary,
    find_database, newest_valid_snapshot, read_required_wal,
};
use rekindle_archive::{BaseRecords, Location};
use rekindle_bolt::{Pair, ReadAt};
use rekindle_datadir::SnapshotDigest;
use rekindle_etcd::salvage::{Checksum, OpenRecords};
use rekindle_etcd::{RaftIndex, Records, RecordsFault};
use rekindle_os::advice;
use rekindle_os::command::ShellCommand;
use rekindle_protocol::exit::Code;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The open sources.
pub(super) struct Inputs {
    pub source: Source,
    pub fills: Vec<Source>,
    /// The WAL that `--wal-dir` names, if the source is a file.
    separate_wal: Option<WalSummary>,
}

impl Inputs {
    pub(super) fn open(context: &Context, options: &SalvageOptions) -> Result<Self, Failure> {
        let access = SourceOptions {
            store: &options.store,
            spool: options.spool.directory(),
            keys: &options.keys,
            point: None,
            auth_policy: AuthPolicy::Unchecked,
        };
        // This comes first, because opening a restore point can fail for other reasons.
        if let Some(text) = options.source.to_str()
            && let Some((archive, _)) = parse_source(context, text, &options.store)?
        {
            let verify =
                ShellCommand::rekindle("archive verify").location(archive.store().location());
            return Err(archive_error(&options.source).remedy(advice!(
                "find its intact restore points with ",
                verify.purpose("find the intact restore points"),
                ", and restore one with `rekindle restore`"
            )));
        }
        let wal_dir = options.wal_dir.as_deref();
        let (own_wal, separate_wal) = match options.source.is_dir() {
            true => (wal_dir, None),
            false => (None, wal_dir.map(read_required_wal).transpose()?),
        };
        let source = Source::open_lenient(context, &options.source, own_wal, &access)
            .map_err(|failure| suggest_snap_db(options, failure))?;
        if matches!(source.kind, SourceKind::Base(_)) {
            let restore = ShellCommand::rekindle("restore").location(options.source.display());
            let remedy = advice!("restore it with ", restore.purpose("restore the base backup"));
            return Err(archive_error(&options.source).remedy(remedy));
        }
        let open = |path: &PathBuf| Source::open_lenient(context, path, None, &access);
        let fills = options.fill_from.iter().map(open).collect::<Result<_, _>>()?;
        Ok(Self { source, fills, separate_wal })
    }

    /// The member's WAL, if it has any file.
    pub(super) fn wal(&self) -> Option<&WalSummary> {
        match (&self.separate_wal, &self.source.kind) {
            (None, SourceKind::DataDir(wal)) => Some(&**wal).filter(|wal| wal.segments > 0),
            (separate, _) => separate.as_ref(),
        }
    }

    /// Whether the source is a data directory.
    pub(super) fn is_data_dir(&self) -> bool {
        matches!(self.source.kind, SourceKind::DataDir(_))
    }

    /// The signs in the WAL and the raft snapshots that the member had later writes than its
    /// files have. `applied` is the database's consistent index.
    pub(super) fn end_doubts(&self, applied: Option<RaftIndex>) -> Vec<String> {
        let fault = match self.wal() {
            Some(wal) => {
                let facts = self.source.backend().ok().and_then(|backend| backend.facts().ok());
                let known = facts.as_ref().map(AppliedState::of).unwrap_or_default();
                wal.fault(&AppliedState { index: applied.unwrap_or_default(), ..known })
            }
            None => self.is_data_dir().then_some(WalFault::Missing),
        };
        let fault = fault.map(|fault| match fault {
            WalFault::Missing => format!("{fault}. If it is in another directory, set --wal-dir"),
            _ => fault.to_string(),
        });
        fault.into_iter().chain(applied.and_then(|applied| self.snapshot_doubt(applied))).collect()
    }

    /// Describes a raft snapshot that is newer than the database, unless the WAL has the entries
    /// between them.
    fn snapshot_doubt(&self, RaftIndex(applied): RaftIndex) -> Option<String> {
        let database = self.is_data_dir().then(|| find_database(&self.source.path))?.ok()?;
        let recorded =
            self.wal().and_then(|wal| wal.state.snapshot()).map_or(0, |mark| mark.index.0);
        let snapshot = newest_valid_snapshot(database.parent()?, u64::MAX).max(recorded);
        let is_in_wal = self.wal().is_some_and(|wal| {
            wal.state.first_entry.is_some_and(|first| first.0 <= applied.saturating_add(1))
                && wal.state.last_entry.is_some_and(|(_, last)| last.0 >= snapshot)
        });
        (applied < snapshot && !is_in_wal).then(|| {
            format!(
                "the database (consistent index {applied}) is older than the raft snapshot (index \
                 {snapshot})"
            )
        })
    }

    /// An estimate of the output's size in bytes, which is usually too high.
    pub(super) fn size(&self) -> u64 {
        let size = |source: &Source| match (&source.kind, source.backend()) {
            (SourceKind::Base(_), Ok(backend)) => max_database_size(&backend),
            _ => source.size(),
        };
        self.fills.iter().map(size).fold(self.source.size(), u64::saturating_add)
    }

    /// The files and directories on this host that hold the sources.
    pub(super) fn local_paths(&self) -> Vec<PathBuf> {
        let mut paths: Vec<_> = self.wal().map(|wal| wal.directory.clone()).into_iter().collect();
        for source in self.fills.iter().chain([&self.source]) {
            match &source.kind {
                SourceKind::Base(base) if !source.is_temporary() => {
                    if let Ok(Location::Directory(path)) =
                        Location::parse(base.archive.store().location())
                    {
                        paths.push(path);
                    }
                }
                // Each of these can be a symbolic link to another disk.
                SourceKind::DataDir(_) => paths.extend(
                    ["", "member", "member/snap", "member/wal", "snap", "wal"]
                        .map(|below| source.path.join(below)),
                ),
                _ => {
                    let file = source.path.canonicalize().unwrap_or_default();
                    let snap = file.parent().filter(|parent| parent.ends_with("member/snap"));
                    paths.push(snap.and_then(Path::parent).unwrap_or(&file).to_owned());
                }
            }
        }
        paths
    }
}

fn archive_error(path: &Path) -> Failure {
    Failure::usage(format!("cannot salvage {}: it is an archive, not a database", path.display()))
}

/// If a data directory has no usable `db`, advises to salvage the newest database that the member
/// received from its leader.
pub(super) fn suggest_snap_db(options: &SalvageOptions, failure: Failure) -> Failure {
    let list =
        |below| std::fs::read_dir(options.source.join(below)).into_iter().flatten().flatten();
    let files = ["member/snap", "snap"].into_iter().flat_map(list).map(|entry| entry.path());
    // The names are raft indexes of equal length.
    let newest = files.filter(|path| path.to_string_lossy().ends_with(".snap.db")).max();
    match newest.filter(|_| matches!(failure.code, Code::NotFound | Code::BadData)) {
        Some(file) => failure.remedy(advice!(
            "use the database that this member received from its leader: ",
            ShellCommand::rekindle("salvage")
                .location(file.display())
                .flag("--output", options.output.display())
                .purpose("salvage the database that the leader sent")
        )),
        None => failure,
    }
}

/// A source whose reads are counted, and fail once the user interrupts the command.
pub(super) struct Reader<'a> {
    pub source: &'a Source,
    pub stop: &'a AtomicBool,
    pub read: &'a AtomicU64,
}

impl Reader<'_> {
    pub(super) fn is_archive(&self) -> bool {
        matches!(self.source.kind, SourceKind::Base(_))
    }

    /// Verifies a snapshot's SHA-256. A read that fails or is interrupted counts as a mismatch.
    pub(super) fn checksum(&self) -> Checksum {
        match self.source.kind {
            SourceKind::Base(_) => Checksum::Valid,
            SourceKind::Database | SourceKind::DataDir(_) => Checksum::Absent,
            SourceKind::Snapshot(_) => {
                let mut digest = SnapshotDigest::new();
                let read = self.source.read_all(self.stop, |bytes| digest.update(bytes));
                if read.is_ok() && digest.finish().is_ok() {
                    Checksum::Valid
                } else {
                    Checksum::Invalid
                }
            }
        }
    }

    fn ensure_running(&self) -> io::Result<()> {
        match self.stop.load(Ordering::Relaxed) {
            true => Err(io::ErrorKind::Interrupted.into()),
            false => Ok(()),
        }
    }
}

impl OpenRecords for Reader<'_> {
    fn open_records(&self) -> Result<Box<dyn Records + '_>, RecordsFault> {
        let SourceKind::Base(point) = &self.source.kind else {
            return Err("not an archive".into());
        };
        let records =
            BaseRecords::with_tail(&point.archive, &point.entry, &point.base, point.tail.as_ref())?;
        Ok(Box::new(ArchiveRecords { records, reader: self }))
    }
}

impl ReadAt for Reader<'_> {
    fn size(&self) -> u64 {
        self.source.size()
    }

    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.ensure_running()?;
        self.read.fetch_add(buf.len() as u64, Ordering::Relaxed);
        self.source.read_exact_at(buf, offset)
    }
}

/// An archive's records, which fail once the user interrupts the command.
struct ArchiveRecords<'a> {
    records: BaseRecords,
    reader: &'a Reader<'a>,
}

impl Records for ArchiveRecords<'_> {
    fn next_record(&mut self) -> Result<Option<Pair<'_>>, RecordsFault> {
        self.reader.ensure_running()?;
        Records::next_record(&mut self.records)
    }
}
