//! Creates the data directories of a new cluster from a backup.

mod copy;
mod highest_revision;
mod history;
mod kubernetes;
pub mod later_changes;
mod local;
mod note;
mod omissions;
mod options;
pub mod peer_urls;
mod peers;
mod prepared;
mod preview;
pub mod quota;
mod report;
pub mod rosters;
mod separate_hosts;
mod target;
#[cfg(test)]
mod tests;
mod transfer;

use crate::local_etcd::LocalEtcd;
use crate::restore::opening::{JournalUse, open_for_restore, unarchived_revision};
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::time;
use crate::source::{AuthPolicy, Omission, Source, SourceKind, SourceOptions, at_rest};
pub use copy::Original;
pub use highest_revision::{highest_configured_revision, kubernetes_only_bump};
pub(crate) use history::CompactedSource;
pub use history::KeepHistory;
pub use kubernetes::{RESTART_ADVICE, RESTART_NODES_ADVICE, is_kubernetes};
pub use note::leave as leave_note;
pub use options::{RestoreOptions, RevisionOptions, SafetyCheckOptions, TargetOptions};
use prepared::PreparedRestore;
pub use prepared::max_database_size;
pub(crate) use prepared::page_layout;
pub use preview::{Preview, preview};
use quota::Quota;
use rekindle_datadir::{Place, RealDisk, check_resume, plan_roll_back, resume, roll_back};
use rekindle_etcd::restore::SourceFacts;
use rekindle_os::gentle::DiskUse;
use rekindle_os::private_sockets::PEER_URL;
use report::PlanFormatter;
pub use rosters::{distinct_voters, rosters};
use std::path::Path;
use target::{RestoreSettings, TargetDirectories};
pub use target::{is_same_path, parse_bump, real_path, resolve_directories};
pub use transfer::{BuiltDatabase, build_for_transfer, check_transfer, write_for_transfer};

/// Maximum number of attempts if the restore point is pruned or replaced during the restore.
const MAX_ATTEMPTS: usize = 3;

/// Restores a backup, or resumes or rolls back an earlier restore. Prints the plan and the result.
/// Returns the manual steps that remain after a restore. A caller that does them itself must not print them.
///
/// # Errors
/// The options conflict, the source is unusable, a safety check refuses the restore, the user
/// declines it, or the new directories cannot be written.
pub fn restore(context: &Context, options: &RestoreOptions) -> Result<Option<String>, Failure> {
    let local = local::select(context, options)?;
    let local = local.as_ref();
    let settings = RestoreSettings::new(context, options, local)?;
    if options.rollback || options.resume {
        return resume_or_roll_back(context, options, &settings, local).map(|()| None);
    }
    let urls = settings.initial_cluster.iter().flat_map(|(_, urls)| urls).filter(|_| !options.copy);
    let context = &context.with_peer_urls(urls.map(|url| url.as_str().to_owned()));
    let mut attempts_left = MAX_ATTEMPTS;
    loop {
        let source = open_source(context, options)?;
        attempts_left -= 1;
        separate_hosts::announce_moved_point(context, &source, &settings);
        match restore_from(context, options, &source, &settings, local) {
            Err(failure) if attempts_left > 0 && source.is_removed_from_archive() => {
                context.warn(&failure.message);
                context.info(
                    "the restore point was pruned or replaced during the restore; planning \
                           the restore again",
                );
            }
            result => {
                return result.map_err(|failure| source.suggest_intact_point(context, failure));
            }
        }
    }
}

fn open_source(context: &Context, options: &RestoreOptions) -> Result<Source, Failure> {
    let path = options.store.source_path(options.source.as_deref())?;
    let access = SourceOptions {
        store: &options.store,
        spool: options.spool.directory(),
        keys: &options.keys,
        point: Some(&options.point),
        auth_policy: AuthPolicy::Enforce(options.accept_auth_from),
    };
    let journal_use = JournalUse::of_restore(options.copy, options.dry_run);
    open_for_restore(context, &path, options.source_wal_dir.as_deref(), &access, journal_use)?
        .with_wal_applied(context, options.spool.directory())
}

/// Checks that this host can read the source, and that the result is expected to fit the quota.
///
/// # Errors
/// The source is unusable, the options conflict, or the database would exceed the quota.
pub fn check_source(context: &Context, options: &RestoreOptions) -> Result<(), Failure> {
    let source = open_source(context, options)?;
    planned_history(context, &source, &RestoreSettings::new(context, options, None)?).map(drop)
}

/// Like [`check_source`], for a data directory that the caller has opened.
///
/// # Errors
/// The source is unusable, the options conflict, or the database would exceed the quota.
pub fn check_data_dir(
    context: &Context,
    source: Source,
    options: &RestoreOptions,
) -> Result<(), Failure> {
    let source = source.with_wal_applied(context, options.spool.directory())?;
    planned_history(context, &source, &RestoreSettings::new(context, options, None)?).map(drop)
}

/// The history that a restore would keep. It is expected to fit the quota.
fn planned_history<'a>(
    context: &Context,
    source: &'a Source,
    settings: &RestoreSettings,
) -> Result<CompactedSource<'a>, Failure> {
    let facts = source.backend()?.facts()?;
    let own = SourceFacts { facts: &facts, highest: facts.revision() };
    let keep = if settings.bump.amount(&own).is_some() {
        KeepHistory::LiveOnly
    } else {
        settings.keep_history
    };
    let history = CompactedSource::new(context, source, keep.compact_revision(source, &facts)?);
    Quota::for_source(settings.quota, source, &facts).check_estimate(&history)?;
    Ok(history)
}

fn restore_from(
    context: &Context,
    options: &RestoreOptions,
    source: &Source,
    settings: &RestoreSettings,
    local: Option<&LocalEtcd>,
) -> Result<Option<String>, Failure> {
    separate_hosts::check(options, source, settings, local)?;
    let prepared = PreparedRestore::new(context, options, source, settings)?;
    let original = options.copy.then(|| Original::of(source)).transpose()?;
    original.iter().try_for_each(|original| prepared.ensure_apart_from(original))?;
    let now = unused_time(prepared.targets.iter().map(|target| &target.place))?;
    let later_changes = match &source.kind {
        SourceKind::Base(base) => later_changes::describe(context, base),
        _ => Vec::new(),
    };
    let downloads = match &source.kind {
        SourceKind::Base(base) => Some(base.describe_downloads()?),
        _ => None,
    };
    let mut host_warnings = local::warnings(context, options, settings, local);
    if let (SourceKind::Base(point), false) = (&source.kind, source.is_newest_wanted) {
        let last = unarchived_revision(context, point, options.spool.directory());
        host_warnings.extend(last.map(|last| {
            format!(
                "this host's journal has later changes, up to revision {last}. To include them, \
                 select @latest instead of this restore point"
            )
        }));
    }
    let mut omissions = omissions::of_restore(source, &prepared)?;
    let missing_key = at_rest::restore_warning(context, source);
    // A directory that replaces none may be for another API server than this host's.
    if local.is_some() || prepared.replaced.contains(&true) {
        let remedy = "Add the key, and run this command again";
        omissions.extend(missing_key.map(|finding| Omission::new(finding, remedy)));
    } else {
        host_warnings.extend(missing_key);
    }
    let formatter = PlanFormatter {
        source,
        facts: &prepared.facts,
        settings,
        plan: &prepared.plan,
        targets: &prepared.targets,
        replaced: &prepared.replaced,
        time: &now,
        checks_digest: prepared.checks_digest,
        later_changes,
        downloads,
        history: &prepared.history,
        quota: prepared.quota,
        host_warnings,
        omissions: &omissions,
    };
    context.print(&formatter.render())?;
    if let Some(refusal) = prepared.refusal {
        return Err(refusal);
    }
    source.ensure_accepted(omissions, options.loss)?;
    if !options.checks.allow_live_peers {
        let reuses_ids = report::reuses_ids(&prepared.facts, &prepared.plan);
        peers::check(&prepared.plan.cluster, reuses_ids, &prepared.targets, settings, source)?;
    }
    if options.dry_run {
        return Ok(None);
    }
    if prepared.replaced.contains(&true) && !options.yes {
        context.confirm(
            "The existing data directory will be renamed and replaced with the restored data.",
        )?;
    }
    let places = prepared.targets.iter().map(|target| &target.place);
    let written: Vec<_> = places.flat_map(local::written_directories).collect();
    let restored = prepared.execute(context, &now, DiskUse::Full)?;
    note::leave(
        context,
        options.spool.directory(),
        &note::of(source, &prepared, original.as_ref()),
    );
    context.print(&report::result_text(&prepared.plan, &prepared.targets, &restored))?;
    local::chown_to_unit_user(local.filter(|_| options.target.members.is_none()), &written)?;
    local::release_held_etcd(context, settings, local)?;
    let mut steps = report::next_steps(source, &prepared.plan, &prepared.targets);
    if prepared.is_kubernetes {
        steps += &format!("then: {RESTART_ADVICE}\n");
    }
    Ok(Some(steps))
}

/// Restores a single-member cluster for a drill, with a private peer URL and no printed plan.
/// Returns the database size in bytes.
pub(crate) fn restore_for_drill(
    context: &Context,
    history: &CompactedSource<'_>,
    quota: u64,
    data_dir: &Path,
) -> Result<u64, Failure> {
    let source = history.source;
    let options = RestoreOptions {
        target: TargetOptions {
            name: Some("drill".to_owned()),
            initial_cluster: Some(format!("drill={PEER_URL}")),
            data_dir: Some(data_dir.to_owned()),
            ..TargetOptions::default()
        },
        skip_hash_check: !matches!(source.kind, SourceKind::Snapshot(_)),
        revisions: RevisionOptions {
            bump_revision: Some(0),
            compact_revision: Some(history.compact_revision.unwrap_or_default().get()),
            ..RevisionOptions::default()
        },
        checks: SafetyCheckOptions {
            quota_backend_bytes: Some(quota),
            ..SafetyCheckOptions::default()
        },
        ..RestoreOptions::default()
    };
    let settings = RestoreSettings::new(context, &options, None)?;
    let prepared = PreparedRestore::new(context, &options, source, &settings)?;
    match prepared.refusal {
        Some(refusal) => Err(refusal),
        None => Ok(prepared.execute(context, &time::filename_timestamp(), DiskUse::Gentle)?.size),
    }
}

/// Runs `--resume` or `--rollback` on an earlier restore.
fn resume_or_roll_back(
    context: &Context,
    options: &RestoreOptions,
    settings: &RestoreSettings,
    local: Option<&LocalEtcd>,
) -> Result<(), Failure> {
    let TargetDirectories::One { data_dir, wal_dir, .. } = &settings.directories else {
        return Err(Failure::usage(
            "--resume and --rollback apply to a single data directory; specify it with --data-dir",
        ));
    };
    let place = resolve_directories(data_dir, wal_dir.as_deref())?.for_last_restore(&RealDisk)?;
    let now = unused_time([&place])?;
    if options.resume {
        if options.dry_run {
            check_resume(&RealDisk, &place)?;
            return context.print(&report::resume_plan(&place));
        }
        let ended = resume(&RealDisk, &place)?;
        context.print(&report::completion_text(&place, &ended))?;
        local::chown_to_unit_user(local, &local::written_directories(&place))?;
        return local::release_held_etcd(context, settings, local);
    }
    let undo = plan_roll_back(&RealDisk, &place)?;
    context.print(&report::rollback_plan(&place, &undo, &now))?;
    if options.dry_run {
        return Ok(());
    }
    if !options.yes {
        context.confirm("The current data directory will be moved aside.")?;
    }
    let ended = roll_back(&RealDisk, &place, &now)?;
    context.print(&report::completion_text(&place, &ended))
}

/// The timestamp for the names of what is moved aside. It is later than all that `places` already
/// have, even within one second or after the clock was set back.
fn unused_time<'a>(places: impl IntoIterator<Item = &'a Place>) -> Result<String, Failure> {
    let mut used = Vec::new();
    for place in places {
        used.extend(place.used_times(&RealDisk)?);
    }
    Ok(time::filename_timestamp_after(&used))
}
