//! Writes an archive's restore point as a snapshot, which other hosts restore without the archive.

use super::target::RestoreSettings;
use super::{RestoreOptions, max_database_size, open_source, page_layout, planned_history};
use crate::access::spool::Spool;
use crate::context::Context;
use crate::error::Failure;
use crate::restore::CompactedSource;
use rekindle_datadir::{NewSnapshot, Progress, file_digest};
use std::sync::atomic::{AtomicU64, Ordering};

/// Name of the snapshot in the staging directory.
const FILE_NAME: &str = "recover.db";

/// Checks everything that [`write_for_transfer`] needs, and writes nothing.
///
/// # Errors
/// The source is unusable, the database would exceed the quota, or the spool is too small.
pub fn check_transfer(context: &Context, options: &RestoreOptions) -> Result<(), Failure> {
    let source = open_source(context, options)?;
    let settings = RestoreSettings::new(context, options, None)?;
    spool_for(context, options, &planned_history(context, &source, &settings)?).map(drop)
}

/// Writes the history that a restore with `options` would keep into the spool. The file is at
/// [`NewSnapshot::part`] until the result is dropped.
///
/// # Errors
/// As for [`check_transfer`], or the archive is corrupt.
pub fn write_for_transfer(
    context: &Context,
    options: &RestoreOptions,
) -> Result<NewSnapshot<'static>, Failure> {
    let source = open_source(context, options)?;
    let settings = RestoreSettings::new(context, options, None)?;
    let history = planned_history(context, &source, &settings)?;
    let mut snapshot = NewSnapshot::staged(&spool_for(context, options, &history)?.file)?;
    let backend = source.backend()?;
    let layout = page_layout(backend.db().page_size())?;
    let progress = Progress { stop: context.stop_flag()?, ..Progress::default() };
    let write = || {
        history.write(&backend, &progress.stop, |content| {
            Ok(snapshot.write_database(content, None, layout, &progress)?)
        })
    };
    let position = || progress.written.load(Ordering::Relaxed);
    let written = context.with_progress("reading the archive", None, position, write);
    written.map_err(|failure| source.suggest_intact_point(context, failure))?;
    snapshot.close()?;
    let digest = file_digest(snapshot.part(), &progress.stop, &AtomicU64::new(0))?;
    snapshot.append_digest(&digest)?;
    Ok(snapshot)
}

fn spool_for(
    context: &Context,
    options: &RestoreOptions,
    history: &CompactedSource<'_>,
) -> Result<Spool, Failure> {
    // Two recoveries on one host must not share the file.
    let name = format!("{}-{FILE_NAME}", std::process::id());
    let spool = Spool::new(context, options.spool.directory(), &name)?;
    // Leaf pages are written densely, so half of a restore's estimate is enough.
    let whole = max_database_size(&history.source.backend()?) / 2;
    if spool.ensure_space(whole).is_err() {
        spool.ensure_space(history.leaf_bytes()?)?;
    }
    Ok(spool)
}
