//! Provides a source for other hosts, which need neither its storage nor its keys: as the database of the
//! restored cluster, or as a snapshot that each of them restores.

use super::prepared::PreparedRestore;
use super::target::RestoreSettings;
use super::{
    Original, RestoreOptions, max_database_size, note, open_source, page_layout, planned_history,
};
use crate::access::spool::Spool;
use crate::restore::data_dir::CompactedSource;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use rekindle_archive::RestoreNote;
use rekindle_datadir::{Error, NewSnapshot, Progress, ProgressWriter, file_digest};
use rekindle_etcd::restore::rebuild;
use std::io::Write;
use std::sync::atomic::{AtomicU64, Ordering};

/// Name of the snapshot in the staging directory.
const FILE_NAME: &str = "recover.db";

/// What completes the pages that [`build_for_transfer`] has written.
#[derive(Debug)]
pub struct BuiltDatabase {
    /// The meta pages, which belong at the start of the file.
    pub metas: Vec<u8>,
    /// The token from which the IDs of the cluster and its members are derived.
    pub token: String,
    /// The token from which the member IDs are derived instead.
    pub member_token: Option<String>,
    /// What the first backup of the cluster records about its origin.
    pub note: RestoreNote,
}

/// Writes the pages of the database that every member of `--initial-cluster` starts with to `out`.
///
/// # Errors
/// The source is unusable or corrupt, the database exceeds the quota, or `out` fails. The pages that
/// were written must then be discarded.
pub fn build_for_transfer(
    context: &Context,
    options: &RestoreOptions,
    out: impl Write,
) -> Result<BuiltDatabase, Failure> {
    let source = open_source(context, options)?;
    let settings = RestoreSettings::new(context, options, None)?;
    let prepared = PreparedRestore::without_targets(context, options, &source, &settings)?;
    let original = options.copy.then(|| Original::of(&source)).transpose()?;
    original.iter().try_for_each(|original| prepared.ensure_apart_from(original))?;
    prepared.quota.check_estimate(&prepared.history)?;
    let metas = prepared.write(context, |content, layout, progress, verify| {
        let rebuilt = rebuild(content, &prepared.plan, layout, ProgressWriter { out, progress });
        if progress.stop.load(Ordering::Relaxed) {
            return Err(Error::Interrupted.into());
        }
        let metas = rebuilt.map_err(Error::from)?.file.metas;
        verify().map(|()| metas)
    });
    let metas = metas.map_err(|failure| source.suggest_intact_point(context, failure))?;
    let note = note::of(&source, &prepared, original.as_ref());
    Ok(BuiltDatabase {
        metas,
        token: prepared.token.clone(),
        member_token: settings.member_token.clone(),
        note,
    })
}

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
