//! Opens other tools' backups as a source.

pub(crate) mod ingest;
pub mod objects;

use super::Omission;
use super::point::explain_time;
use crate::access::spool::Spool;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::text;
use crate::runtime::time::{format_time, now};
use ingest::{ImportedSet, Importer};
use objects::BrctlBackups;
use rekindle_archive::format::header::Moment;
use rekindle_archive::points::{Position, Selector};
use rekindle_archive::{Archive, Store};
use rekindle_etcd::ClusterId;
use rekindle_etcd::restore::UNKNOWN_LEASE_S;
use rekindle_import::{ChainError, SnapshotChain, SnapshotKind, SnapshotName};
use rekindle_os::directory::Directory;
use rekindle_protocol::exit::Code;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use tempfile::TempDir;

/// A temporary archive in the staging directory. Dropping `directory` removes it.
pub(super) struct TemporaryArchive {
    pub archive: Archive,
    pub directory: TempDir,
    /// Whether the full snapshot that it was built from has no SHA-256.
    pub lacks_hash: bool,
    /// The changes before the restore point that the backups have, and the archive lacks.
    pub omission: Option<Omission>,
}

/// Imports the snapshots that `point` needs into a temporary archive.
pub(super) fn import_for_restore(
    context: &Context,
    objects: &BrctlBackups,
    point: &Selector,
    spool: Option<&Path>,
) -> Result<TemporaryArchive, Failure> {
    let set = choose_chain(objects, point)?;
    let omission = omission_at(point.at, objects, &set);
    let shared_spool = Spool::new(context, spool, "import.db")?;
    let parent = shared_spool.directory();
    let name = Directory::create(parent).and_then(|spool| spool.private_name("".as_ref()));
    let suffix = name.map_err(|error| Failure::io("creating", parent, &error))?;
    let directory = tempfile::Builder::new().prefix("import-").suffix(&suffix).tempdir_in(parent);
    let directory =
        directory.map_err(|error| Failure::io("creating a directory in", parent, &error))?;
    // Use a private spool, because other commands have no use for this import's files.
    let spool = Spool::new(context, Some(&directory.path().join("spool")), "import.db")?;
    let archive_dir = directory.path().join("archive");
    std::fs::create_dir(&archive_dir)
        .map_err(|error| Failure::io("creating", &archive_dir, &error))?;
    let archive = Archive::init_unencrypted(Store::scratch(&archive_dir)?, now())?;
    // The command decides whether it accepts a missing SHA-256: see `Source::require_hash`.
    let options = ChainOptions { cluster: None, skip_hash_check: true };
    let imported = import_sets(context, &archive, &objects.store, &[set], &spool, options)?;
    let leases = imported.iter().map(|it| it.unknown_leases).sum();
    if leases > 0 {
        context.warn(leases_line(leases));
    }
    let lacks_hash = imported.iter().any(|set| set.lacks_hash);
    Ok(TemporaryArchive { archive, directory, lacks_hash, omission })
}

/// The choices that apply to every imported full snapshot and its delta snapshots.
#[derive(Clone, Copy)]
pub(crate) struct ChainOptions {
    /// Overrides the cluster ID.
    pub cluster: Option<ClusterId>,
    /// Whether a snapshot without a SHA-256 is accepted.
    pub skip_hash_check: bool,
}

/// Imports full snapshots and their delta snapshots from `store`, and shows the progress.
pub(crate) fn import_sets(
    context: &Context,
    archive: &Archive,
    store: &Store,
    sets: &[SnapshotChain],
    spool: &Spool,
    ChainOptions { cluster, skip_hash_check }: ChainOptions,
) -> Result<Vec<ImportedSet>, Failure> {
    let (stop, done) = (context.stop_flag()?, AtomicU64::new(0));
    let importer = Importer {
        context,
        archive,
        spool,
        cluster,
        skip_hash_check,
        progress_bytes: &done,
        stop: &stop,
    };
    let work = || sets.iter().map(|set| importer.import_set(store, set)).collect();
    context.with_progress("importing", None, || done.load(Ordering::Relaxed), work)
}

/// Describes the TTL that `count` imported leases get.
pub(crate) fn leases_line(count: usize) -> String {
    format!(
        "the backups do not record the TTL of {}. After a restore, each such lease expires in \
         {UNKNOWN_LEASE_S} s unless a client renews it",
        text::count(count, "lease")
    )
}

/// The failure for backups that do not reach the requested revision.
pub(crate) fn set_failure(store: &Store, error: &ChainError) -> Failure {
    let remedy = match error {
        ChainError::NoFullSnapshot => "specify a location that also contains the full snapshots",
        ChainError::TooEarly { .. } => {
            "choose a later revision, or specify a location that also contains older snapshots"
        }
        _ => "choose an earlier revision, or omit the revision to use the newest restorable one",
    };
    Failure::new(Code::NotFound, format!("{}: {error}", store.location())).remedy(remedy)
}

/// Selects the full snapshot and the delta snapshots that `point` needs.
fn choose_chain(objects: &BrctlBackups, point: &Selector) -> Result<SnapshotChain, Failure> {
    if point.has_scope() {
        return Err(Failure::usage(
            "a cluster ID or timeline cannot be selected in etcdbrctl backups",
        )
        .remedy("select the restore point by revision, by time, or with --latest"));
    }
    let mut names = objects.names.clone();
    let mut to = None;
    match point.at {
        Position::Latest | Position::Base => {}
        Position::Revision(revision) => to = Some(revision),
        // Each change has its own timestamp. A full snapshot has only the time in its name.
        Position::Time(time) => {
            let made = |it: &SnapshotName| it.created_secs.saturating_mul(1000);
            let fulls = names.iter().filter(|it| it.kind == SnapshotKind::Full);
            let first = fulls.map(made).min().filter(|first| *first > time.0);
            if let Some(first) = first {
                let message = format!(
                    "no backup exists at the requested time: the oldest full snapshot is from {}",
                    format_time(Moment(first))
                );
                return Err(explain_time(point, Failure::new(Code::NotFound, message).remedy(
                    "choose a later time, or specify a location that also contains older snapshots",
                )));
            }
            names.retain(|it| it.kind == SnapshotKind::Delta || made(it) <= time.0);
        }
    }
    SnapshotChain::choose(&names, to).map_err(|error| set_failure(&objects.store, &error))
}

/// The changes before the position `at` that the backups show, and that `chain` does not reach.
fn omission_at(at: Position, objects: &BrctlBackups, chain: &SnapshotChain) -> Option<Omission> {
    let end_ms = chain.deltas.last().unwrap_or(&chain.full).created_secs.saturating_mul(1000);
    let is_after_chain = match at {
        Position::Latest => true,
        Position::Time(time) => time.0 > end_ms,
        Position::Base | Position::Revision(_) => false,
    };
    let description = objects.describe_unreachable(chain).filter(|_| is_after_chain)?;
    let last = chain.last_revision();
    let remedy = format!(
        "Add the missing file to the backups, or select the last complete state with --to-revision {last}"
    );
    Some(Omission::new(description, remedy))
}
