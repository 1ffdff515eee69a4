//! Finds the highest revision that the cluster is known to have reached. A revision bump must
//! exceed it.

use super::target::{RestoreSettings, TargetDirectories};
use super::{RestoreOptions, is_kubernetes, open_source};
use crate::access::archive::open_configured;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::text::group_digits;
use crate::source::{Source, SourceKind, find_database};
use rekindle_archive::Archive;
use rekindle_datadir::FileSource;
use rekindle_etcd::restore::{BumpRequest, DEFAULT_BUMP, Plan, bump_above};
use rekindle_etcd::{Backend, Facts, Revision};
use std::fs::DirEntry;
use std::path::Path;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

/// Maximum number of earlier bumps that are compared with a running cluster. Each restore adds one.
const MAX_STEPS: usize = 1000;

/// The time after which an archive that has not been opened counts as unreachable.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

/// The highest revision in the archives that this host is configured with. A restore from a file must also work
/// while their storage is down, so an archive that cannot be read is left out. One that answers is awaited.
pub fn highest_configured_revision(context: &Context) -> Revision {
    let clusters = context.for_host_clusters();
    let configured = clusters.iter().filter_map(Context::cluster).flat_map(|it| &it.archives);
    let open = |archive: &rekindle_config::Archive| {
        let (archive, (answer, opened)) = (archive.clone(), channel());
        std::thread::spawn(move || drop(answer.send(open_configured(&archive))));
        opened
    };
    let opening: Vec<_> = configured.map(open).collect();
    let deadline = Instant::now() + OPEN_TIMEOUT;
    let read = |opened: Receiver<Result<Archive, Failure>>| {
        let left = deadline.saturating_duration_since(Instant::now());
        opened.recv_timeout(left).ok()?.ok()?.highest_revision().ok()
    };
    opening.into_iter().filter_map(read).max().unwrap_or_default()
}

/// The highest revision in the source, in its archive or else in this host's, and in the data directories being replaced.
/// The revision that a recovery has found takes precedence.
pub(super) fn known_revision(
    context: &Context,
    source: &Source,
    facts: &Facts,
    settings: &RestoreSettings,
) -> Result<Revision, Failure> {
    if let Some(given) = settings.highest_revision {
        return Ok(given);
    }
    let archived = match &source.kind {
        SourceKind::Base(base) => base.archive.highest_revision()?,
        SourceKind::Snapshot(_) | SourceKind::Database | SourceKind::DataDir(_) => {
            highest_configured_revision(context)
        }
    };
    let replaced = match &settings.directories {
        TargetDirectories::One { data_dir, .. } => highest_served_revision(data_dir),
        TargetDirectories::All(directory) => {
            let names = settings.initial_cluster.iter().map(|(name, _)| name);
            names.filter_map(|name| highest_served_revision(&directory.join(name))).max()
        }
    };
    Ok(archived.max(replaced.unwrap_or_default()).max(facts.revision()))
}

/// The automatic bump if the source is Kubernetes data, and otherwise 0.
///
/// # Errors
/// The source is unusable, or the options conflict.
pub fn kubernetes_only_bump(context: &Context, options: &RestoreOptions) -> Result<u64, Failure> {
    let source = open_source(context, options)?;
    let backend = source.backend()?;
    if !is_kubernetes(&source, &backend)? {
        return Ok(0);
    }
    let facts = backend.facts()?;
    let settings = RestoreSettings::new(context, options, None)?;
    Ok(bump_above(facts.revision(), known_revision(context, &source, &facts, &settings)?))
}

/// For each automatic bump that data at `revision` can have got, a highest revision that gives that bump.
pub(super) fn steps_up_to(revision: Revision, highest: Revision) -> impl Iterator<Item = Revision> {
    let steps = std::iter::successors(Some(revision), |step| step.later(DEFAULT_BUMP));
    steps.take_while(move |step| *step <= highest).take(MAX_STEPS)
}

/// The highest revision that clients may have seen from `data_dir`, including its directories that
/// earlier restores and rollbacks moved aside.
fn highest_served_revision(data_dir: &Path) -> Option<Revision> {
    // A restore swaps either the data directory or its `member` subdirectory.
    let swapped = [data_dir.to_owned(), data_dir.join("member")];
    let aside = swapped.iter().flat_map(|swapped| {
        let parent = swapped.parent().filter(|parent| !parent.as_os_str().is_empty());
        let entries = std::fs::read_dir(parent.unwrap_or(Path::new("."))).ok();
        let name = swapped.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let prefixes = [".undone-", ".before-"].map(|kind| name.clone() + kind);
        let entries = entries.into_iter().flatten().flatten();
        let is_moved_aside = move |entry: &DirEntry| {
            let name = entry.file_name().to_string_lossy().into_owned();
            prefixes.iter().any(|prefix| name.starts_with(prefix))
        };
        entries.filter(is_moved_aside).map(|entry| entry.path())
    });
    aside.chain([data_dir.to_owned()]).filter_map(|directory| served_revision(&directory)).max()
}

/// The revision of a data directory; `None` if it is missing or corrupt. Also `None` if it was
/// restored but never started: no client has seen that revision, and the restore must be
/// repeatable.
pub(super) fn served_revision(data_dir: &Path) -> Option<Revision> {
    let file = FileSource::open(&find_database(data_dir).ok()?).ok()?;
    let facts = Backend::open(file).ok()?.facts().ok()?;
    // A restored WAL starts with one entry for each member.
    let initial_entries = facts.members.len() as u64;
    let was_started = facts.consistent_index.is_none_or(|index| index.0 > initial_entries);
    was_started.then(|| facts.revision())
}

/// Refuses an automatic bump above the default if members are restored on separate hosts. All hosts
/// must use the same bump, but each sees only its own disk, so the user must pass the amount to all
/// of them.
pub(super) fn ensure_consistent_bump(
    plan: &Plan,
    highest: Revision,
    settings: &RestoreSettings,
) -> Result<(), Failure> {
    let is_alone = match settings.directories {
        TargetDirectories::One { .. } => plan.cluster.members.len() == 1,
        TargetDirectories::All(_) => true,
    };
    let is_explicit =
        settings.bump != BumpRequest::Automatic || settings.highest_revision.is_some();
    match plan.bump {
        Some(bump) if bump.amount > DEFAULT_BUMP && !is_alone && !is_explicit => {
            let message = format!(
                "the default revision bump is too small, so clients could miss changes. The old \
                 cluster had already reached revision {highest}. The restored cluster must start \
                 at a much higher revision. The default adds only {} to revision {}",
                group_digits(DEFAULT_BUMP),
                plan.revision
            );
            let amount = bump.amount.to_string();
            let remedy = format!(
                "restore every host with --bump-revision {amount} --mark-compacted. This includes \
                 the hosts that you have just restored.\nIf their etcd already serves clients, leave \
                 it running. Run this command again when this host can reach their peer URLs"
            );
            Err(Failure::refused(message).remedy(remedy).or_again_with(
                ["--bump-revision", &amount, "--mark-compacted"],
                "restore with a larger revision bump; use the same flags on every host",
            ))
        }
        _ => Ok(()),
    }
}
