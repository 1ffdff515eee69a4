//! One snapshot for several destinations.
//!
//! Each destination has its own `save`, so that they fail independently. The first one that receives
//! an intact snapshot leaves it at a shared path, and the later ones read it instead of etcd. If that
//! is not possible, a destination takes its own snapshot. The caller removes the shared files.

use super::publish::UnpublishedSnapshot;
use super::recipients::DefaultEncryption;
use super::report::SavedSnapshot;
use super::{SaveAttempt, SaveOptions, SaveTarget};
use crate::access::spool::Spool;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::outcome::Outcome;
use crate::runtime::time::now;
use bytes::Bytes;
use jiff::Timestamp;
use rekindle_archive::Recipient;
use rekindle_capture::snapshot::{ReceiveError, Sinks, receive};
use rekindle_os::gentle::WriteLimit;
use rekindle_protocol::exit::Code;
use rekindle_protocol::jobs::SHARED_SPOOL_FILE;
use serde::{Deserialize, Serialize};
use std::fs::{self, DirBuilder, File};
use std::io::Read;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::time::Instant;

/// Name of the shared snapshot if it is also a destination's file, which must never be truncated.
const PUBLISHED_FILE: &str = "published.db";
/// Name of the shared snapshot's [`Origin`], which is written last.
const ORIGIN_FILE: &str = "origin.json";
/// Bytes that are read from the shared snapshot at once.
const CHUNK_BYTES: u64 = 2 << 20;

/// When and where the shared snapshot was taken.
#[derive(Serialize, Deserialize)]
struct Origin {
    /// The time in the snapshot's file names, in seconds since the Unix epoch.
    named_at: i64,
    endpoint: String,
    role: String,
    version: String,
}

/// The snapshot in the shared directory, if there is one.
fn shared_file(directory: &Path) -> Option<PathBuf> {
    [SHARED_SPOOL_FILE, PUBLISHED_FILE]
        .map(|name| directory.join(name))
        .into_iter()
        .find(|file| file.exists())
}

/// Leaves the verified snapshot `part` in `directory`, unless one is already there.
pub(super) fn offer(
    attempt: &SaveAttempt<'_>,
    directory: &Path,
    part: &Path,
    saved: &SavedSnapshot,
    named_at: Timestamp,
) -> Result<(), Failure> {
    let (file, origin_file) = (directory.join(SHARED_SPOOL_FILE), directory.join(ORIGIN_FILE));
    if shared_file(directory).is_some() {
        return Ok(());
    }
    let failed = |error| Failure::io("writing to", directory, &error);
    DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(failed)?;
    let link = if attempt.target.spool().is_some() { SHARED_SPOOL_FILE } else { PUBLISHED_FILE };
    if fs::hard_link(part, directory.join(link)).is_err() {
        Spool::new(attempt.context, Some(directory), SHARED_SPOOL_FILE)?.check_space(saved.size)?;
        let copy = || {
            let target = File::options().write(true).create_new(true).mode(0o600).open(&file)?;
            std::io::copy(&mut File::open(part)?, &mut WriteLimit::default().writer(&target))
        };
        if let Err(error) = copy() {
            let _ = fs::remove_file(&file);
            return Err(failed(error));
        }
    }
    let origin = Origin {
        named_at: named_at.as_second(),
        endpoint: saved.endpoint.clone(),
        role: saved.role.clone(),
        version: saved.version.clone(),
    };
    fs::write(origin_file, serde_json::to_vec(&origin).unwrap_or_default()).map_err(failed)
}

/// Saves the shared snapshot. Returns `None` if there is none that this destination can use.
pub(super) fn save(
    context: &Context,
    options: &SaveOptions,
    pattern: &str,
    requested: Option<&[Recipient]>,
) -> Result<Option<Outcome>, Failure> {
    let Some(directory) = &options.shared_directory else { return Ok(None) };
    let origin = fs::read(directory.join(ORIGIN_FILE)).unwrap_or_default();
    let Ok(origin) = serde_json::from_slice::<Origin>(&origin) else { return Ok(None) };
    let Ok(named_at) = Timestamp::from_second(origin.named_at) else { return Ok(None) };
    let Some(file) = shared_file(directory) else { return Ok(None) };
    let target = SaveTarget::new(
        context,
        options,
        pattern.to_owned(),
        requested.unwrap_or_default(),
        named_at,
    )?;
    if matches!(target, SaveTarget::Archive(_)) {
        return Ok(None);
    }
    let previous = target.protected_snapshot(context, pattern, options)?;
    let default = DefaultEncryption {
        context,
        options,
        target: &target,
        pattern,
        previous: previous.as_ref(),
        cluster_id: None,
    };
    let recipients =
        requested.map_or_else(|| default.recipients(), |requested| Ok(requested.to_vec()))?;
    let attempt = SaveAttempt {
        context,
        target: &target,
        recipients: &recipients,
        previous: previous.as_ref(),
        pattern,
        store: &options.store,
        min_revision: 0,
        calls: &context.calls()?,
        met_defragmentation: false.into(),
        sharing: None,
    };
    let (new, saved) = match attempt.read_shared(&file, origin)? {
        Ok(read) => read,
        Err(failure) => {
            attempt.calls.check_interrupted()?;
            context.warn(format!(
                "cannot use the snapshot of the other destinations, so a new one is taken: {}",
                failure.message
            ));
            // The files may be corrupt, or occupy the space that the new snapshot needs.
            for path in [directory.join(ORIGIN_FILE), file] {
                let _ = fs::remove_file(path);
            }
            return Ok(None);
        }
    };
    // Another host may have stored a newer snapshot since this one was taken. Only a new snapshot
    // can tell that from a rollback of the cluster.
    if let Some(stored) = previous.as_ref().and_then(|previous| previous.lineage())
        && stored.is_abandoned_by(&attempt.lineage(new.snapshot.part())?)
    {
        return Ok(None);
    }
    attempt.publish(new, saved).map(Some)
}

impl SaveAttempt<'_> {
    /// Receives and verifies the file `path` like a member's stream. The outer error is a problem
    /// with the destination, and the inner one a problem with the file or the spool.
    fn read_shared(
        &self,
        path: &Path,
        origin: Origin,
    ) -> Result<Result<(UnpublishedSnapshot, SavedSnapshot), Failure>, Failure> {
        let failed = |error| Failure::io("reading", path, &error);
        let opened = File::open(path).and_then(|file| Ok((file.metadata()?.len(), file)));
        let opened = opened.map_err(failed).and_then(|(size, file)| {
            self.target.spool().map_or(Ok(()), |spool| spool.check_space(size))?;
            Ok((size, file))
        });
        let (size, file) = match opened {
            Ok(opened) => opened,
            Err(failure) => return Ok(Err(failure)),
        };
        let started = Instant::now();
        let (mut snapshot, mut upload) = (self.create_file()?, self.start_upload());
        let next = || {
            self.calls.check_interrupted()?;
            let mut chunk = Vec::new();
            (&file).take(CHUNK_BYTES).read_to_end(&mut chunk).map_err(failed)?;
            Ok::<_, Failure>(if chunk.is_empty() { Vec::new() } else { vec![Bytes::from(chunk)] })
        };
        let sinks = Sinks { snapshot: &mut snapshot, upload: upload.as_mut() };
        let received = match receive(next, now, sinks, &AtomicU64::new(0)) {
            Ok(received) => received,
            Err(ReceiveError::Stream(failure)) => return Ok(Err(failure)),
            Err(ReceiveError::Corrupt(why)) => return Ok(Err(Failure::new(Code::BadData, why))),
            Err(error) => return Err(error.into()),
        };
        let stream_duration = started.elapsed();
        snapshot.close()?;
        let checked = self.check(&snapshot)?;
        let (Origin { endpoint, role, version, .. }, digest) = (origin, received.digest);
        let saved =
            SavedSnapshot { digest, checked, size, stream_duration, endpoint, role, version };
        Ok(Ok((UnpublishedSnapshot { snapshot, upload, crc: received.crc }, saved)))
    }
}
