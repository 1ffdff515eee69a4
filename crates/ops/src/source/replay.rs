//! Applies the entries that are only in a stopped member's WAL to a copy of its database.

use super::download::unnamed_file;
use super::{Source, SourceBytes, SourceKind};
use crate::access::spool::Spool;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use rekindle_datadir::{FileSource, SnapshotDigest};
use rekindle_etcd::digest::Sha256Digest;
use rekindle_etcd::replay::{Outcome, Replay};
use rekindle_os::advice;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

/// Size of each write to the copy, in bytes.
const WRITE_BYTES: usize = 1 << 20;

/// The replay that a source includes.
#[derive(Debug)]
pub(crate) struct ReplayedWal {
    pub outcome: Outcome,
    /// Identifies the member's database together with the applied entries.
    pub identity: Sha256Digest,
    /// The member's own database, which stays locked while a copy is read instead.
    _original: Option<SourceBytes>,
}

impl Source {
    /// Replays the WAL in memory. `None` unless the source is a data directory whose WAL has entries
    /// that the database lacks.
    pub fn replay_wal(&self) -> Result<Option<Replay>, Failure> {
        let SourceKind::DataDir(log) = &self.kind else { return Ok(None) };
        let backend = self.backend()?;
        let replay = || -> Result<_, Failure> {
            let applied = backend.facts()?.consistent_index.unwrap_or_default();
            let replay = || log.with_entries(|wal| Replay::of(&backend, wal));
            Ok((log.state.beyond(applied) > 0).then(replay).transpose()?)
        };
        replay().map_err(|failure| failure.with_path(&self.path))
    }

    /// Writes the database with the changes of `replay` into the empty `file`, which is at `path`.
    pub fn write_replayed(&self, replay: &Replay, file: &File, path: &Path) -> Result<(), Failure> {
        let written = replay.write(&self.backend()?, BufWriter::with_capacity(WRITE_BYTES, file));
        let mut written = written.map_err(rekindle_datadir::Error::from)?;
        let finished = written.out.flush().and_then(|()| file.write_all_at(&written.metas, 0));
        finished.map_err(|error| Failure::io("writing", path, &error))
    }

    /// The source with as much of its WAL applied as possible. If that changes the database, a copy
    /// is staged in the spool.
    pub(crate) fn with_wal_applied(
        self,
        context: &Context,
        spool: Option<&Path>,
    ) -> Result<Self, Failure> {
        let Some(replay) = self.replay_wal()? else { return Ok(self) };
        let (outcome, identity) = (replay.outcome, self.backend()?.identity());
        if !replay.has_changes() {
            let replayed = Some(ReplayedWal { outcome, identity, _original: None });
            return Ok(Self { replayed, ..self });
        }
        let copy = self.stage_replayed(context, &replay, spool).map_err(|failure| {
            failure.remedy(advice::alternative(
                "use --spool to choose a directory with room for a copy of the database",
            ))
        })?;
        let mut digest = SnapshotDigest::new();
        digest.update(&identity.0);
        digest.update(&outcome.applied.to_be_bytes());
        let replayed =
            Some(ReplayedWal { outcome, identity: digest.of_all(), _original: Some(self.bytes) });
        let copy = Self::new(&self.path, self.kind, SourceBytes::File(copy));
        Ok(Self { replayed, omitted: self.omitted, ..copy })
    }

    fn stage_replayed(
        &self,
        context: &Context,
        replay: &Replay,
        spool: Option<&Path>,
    ) -> Result<FileSource, Failure> {
        let name = format!("replay-{}.db", std::process::id());
        let staged = Spool::new(context, spool, &name)
            .and_then(|spool| Ok((unnamed_file(&spool)?, spool.file)));
        let (file, path) = match staged {
            // etcd's own user often has no home directory, and so no default spool.
            Err(failure) if spool.is_none() => {
                (tempfile::tempfile().map_err(|_| failure)?, std::env::temp_dir())
            }
            staged => staged?,
        };
        self.write_replayed(replay, &file, &path)?;
        FileSource::of(file).map_err(|error| Failure::io("opening", &path, &error))
    }
}
