//! `rekindle restore`: creates the data directories of a new cluster from a backup.

mod highest_revision;
mod history;
mod kubernetes;
mod peers;
pub(crate) mod quota;
mod report;
mod separate_hosts;
mod target;

use super::access::manifest::Manifest;
use super::access::spool::Spool;
use super::error::Failure;
use super::source::{AuthPolicy, Source, SourceKind, SourceOptions, read_wal};
use super::time;
use super::time::{format_time, now};
use crate::args::keys::ReadKeyArgs;
use crate::args::{Args, Command, RestoreArgs, StoreArgs};
use crate::{output, terminal};
use clap::Parser;
pub(crate) use history::{CompactedSource, KeepHistory};
pub(crate) use kubernetes::is_kubernetes;
use quota::Quota;
use rekindle_archive::JournalEntry;
use rekindle_bolt::{Layout, check};
use rekindle_capture::archive_journals;
use rekindle_datadir::{
    Disk, Job, Place, Progress, RealDisk, Restored, Target, check_resume, check_target,
    plan_roll_back, restore, resume, roll_back,
};
use rekindle_etcd::digest::{Sha256Digest, SnapshotDigest};
use rekindle_etcd::restore::{Plan, Request, SourceFacts, default_token, plan};
use rekindle_etcd::{Backend, Changed, Facts, Revision, wal};
use rekindle_protocol::exit::Code;
use report::PlanFormatter;
pub(crate) use report::format_key_sample;
use std::cell::RefCell;
use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{Scope, ScopedJoinHandle};
use target::{RestoreOptions, TargetDirectories};
pub(crate) use target::{mount_points, real_path, resolve_directories, unescape};

/// Target size of a leaf, in bytes. With values of a few kilobytes, this packs a database much more
/// densely than 4 KiB pages, and etcd starts no slower (see docs/benchmarks.md).
const LEAF_BYTES: usize = 16 << 10;
/// Maximum number of attempts if the restore point is pruned or replaced during the restore.
const MAX_ATTEMPTS: usize = 3;
/// Bytes reserved for directories, journals and other small files, in addition to the database and
/// WAL.
const SPACE_MARGIN: u64 = 16 << 20;
/// Age in milliseconds after which a journaled change that is missing from the archive no longer
/// counts as being uploaded.
const UPLOAD_GRACE_MS: i64 = 60_000;

pub(crate) fn run(args: &RestoreArgs) -> Result<(), Failure> {
    let manifest = args.from_manifest.as_deref().map(Manifest::read).transpose()?;
    let wanted = RestoreOptions::new(args, manifest.as_ref())?;
    if args.rollback || args.resume {
        return resume_or_roll_back(args, &wanted);
    }
    let mut tries_left = MAX_ATTEMPTS;
    loop {
        let source = open_source(args)?;
        tries_left -= 1;
        match restore_from(args, &source, &wanted) {
            Err(failure) if tries_left > 0 && source.is_removed_from_archive() => {
                eprintln!("warning: {}", failure.message);
                eprintln!(
                    "the restore point was pruned or replaced during the restore; planning \
                           the restore again"
                );
            }
            done => return done.map_err(|failure| source.suggest_intact_point(failure)),
        }
    }
}

fn open_source(args: &RestoreArgs) -> Result<Source, Failure> {
    let path = args.store.source_path(args.source.as_deref())?;
    let access = SourceOptions {
        store: &args.store,
        spool: args.spool.directory(),
        keys: &args.keys,
        point: Some(&args.point),
        auth_policy: AuthPolicy::Enforce(args.accept_auth_from.map(Into::into)),
    };
    Source::open_any(&path, args.source_wal_dir.as_deref(), &access)
}

/// Checks that this host can read the source, and that the result is expected to fit the quota.
pub(crate) fn check_source(args: &RestoreArgs) -> Result<(), Failure> {
    let source = open_source(args)?;
    let (backend, wanted) = (source.backend()?, RestoreOptions::new(args, None)?);
    let facts = backend.facts()?;
    let (highest, kubernetes) = (facts.revision(), is_kubernetes(&source, &backend)?);
    let own = SourceFacts { facts: &facts, kubernetes, highest };
    let keep = if wanted.parse_bump.amount(&own).is_some() {
        KeepHistory::LiveOnly
    } else {
        wanted.keep_history
    };
    let history = CompactedSource::new(&source, keep.compact_revision(&source, &facts)?);
    Quota::for_source(wanted.quota, &source, &facts).check_estimate(&history)
}

fn restore_from(
    args: &RestoreArgs,
    source: &Source,
    wanted: &RestoreOptions,
) -> Result<(), Failure> {
    let now = time::filename_timestamp();
    separate_hosts::check(args, source, wanted)?;
    let prepared = PreparedRestore::new(args, source, wanted)?;
    let changed = match &source.kind {
        SourceKind::Base(base) => base.changed_since().map_err(|error| error.to_string()),
        _ => Ok(Some(Changed::default())),
    };
    let reads = match &source.kind {
        SourceKind::Base(base) => Some(base.describe_downloads()?),
        _ => None,
    };
    let text = PlanFormatter {
        source,
        facts: &prepared.facts,
        options: wanted,
        plan: &prepared.plan,
        targets: &prepared.resolve_targets,
        replaced: &prepared.replaced,
        time: &now,
        checks_digest: prepared.checks_digest,
        changed,
        downloads: reads,
        history: &prepared.history,
        quota: prepared.quota,
    };
    output::print(&text.render())?;
    let has_newer = warn_if_journal_is_newer(args, source);
    if let Some(refusal) = prepared.refusal {
        return Err(refusal);
    }
    if !args.allow_live_peers {
        let reuses_ids = report::reuses_ids(&prepared.facts, &prepared.plan);
        peers::check(
            &prepared.plan.cluster,
            reuses_ids,
            &prepared.resolve_targets,
            wanted,
            source,
        )?;
    }
    if args.dry_run {
        return Ok(());
    }
    if prepared.replaced.contains(&true) && !args.yes {
        terminal::confirm(
            "The existing data directory will be renamed and replaced with the restored data.",
        )?;
    } else if has_newer && !args.yes {
        terminal::confirm("Changes that exist only in this host's journal will not be restored.")?;
    }
    let restored = prepared.execute(source, &now)?;
    output::print(&report::result_text(
        source,
        &prepared.plan,
        &prepared.resolve_targets,
        &restored,
    ))
}

/// Warns if this host's journal has newer changes than the archive, as happens if the archive was
/// unreachable when the cluster was lost. Returns whether the user must confirm leaving them out.
fn warn_if_journal_is_newer(args: &RestoreArgs, source: &Source) -> bool {
    let (SourceKind::Base(base), Ok(spool)) =
        (&source.kind, Spool::new(args.spool.directory(), "any"))
    else {
        return false;
    };
    let cluster = base.entry.header.facts.cluster;
    let is_newer = |it: &JournalEntry| it.source.cluster == cluster && it.last > base.revision();
    let journals = archive_journals(spool.directory(), base.archive.id(), now()).into_iter();
    let lacking = journals.filter(is_newer).max_by_key(|it| it.last);
    let lacking = lacking.filter(|_| base.describe_later_changes().is_none());
    if let Some(newest) = &lacking {
        eprintln!(
            "warning: this host's journal has changes up to revision {} ({}) that were not yet \
             uploaded to the archive. To include them, run rekindle capture --archive {} before \
             you restore. That command works even if the cluster is down",
            newest.last,
            format_time(newest.state_at),
            base.archive.store().location()
        );
    }
    // Very recent changes may still be uploading, and need no confirmation.
    lacking.is_some_and(|it| now().0.saturating_sub(it.state_at.0) > UPLOAD_GRACE_MS)
}

/// Restores a single-member cluster for a drill, with a private peer URL and no printed plan.
/// Returns the database size in bytes.
pub(crate) fn restore_for_drill(
    history: &CompactedSource<'_>,
    quota: u64,
    data_dir: &Path,
    peer: &str,
) -> Result<u64, Failure> {
    let source = history.source;
    let cluster = format!("drill={peer}");
    let argv = ["rekindle", "restore", "-", "--name=drill", "--bump-revision=0", "--data-dir"];
    let mut argv: Vec<_> = argv.iter().map(OsStr::new).collect();
    argv.extend([data_dir.as_os_str(), OsStr::new("--initial-cluster"), OsStr::new(&cluster)]);
    if !matches!(source.kind, SourceKind::Snapshot(_)) {
        argv.push(OsStr::new("--skip-hash-check"));
    }
    let parsed = Args::try_parse_from(argv).map_err(|error| Failure::usage(error.to_string()))?;
    let Command::Restore(args) = parsed.command else {
        return Err(Failure::usage("internal error: the drill built an invalid restore command"));
    };
    let keep =
        history.compact_revision.map_or(KeepHistory::From(Revision::default()), KeepHistory::From);
    let wanted = RestoreOptions {
        keep_history: keep,
        quota: Some(quota),
        ..RestoreOptions::new(&args, None)?
    };
    let prepared = PreparedRestore::new(&args, source, &wanted)?;
    match prepared.refusal {
        Some(refusal) => Err(refusal),
        None => Ok(prepared.execute(source, &time::filename_timestamp())?.size),
    }
}

/// Appends the storage and key flags that another `rekindle` process needs to open the same
/// archive. The process may be an older release on another host, so the flags keep their old
/// spellings.
pub(crate) fn append_archive_flags(
    store: &StoreArgs,
    keys: &ReadKeyArgs,
    argv: &mut Vec<OsString>,
) {
    for identity in &keys.identities {
        argv.extend(["--identity".into(), identity.clone().into_os_string()]);
    }
    if let Some(fingerprint) = keys.fingerprint {
        argv.extend(["--fingerprint".into(), fingerprint.to_string().into()]);
    }
    let flags = [("--endpoint-url", &store.endpoint_url), ("--region", &store.region)];
    for (flag, value) in flags {
        argv.extend(value.iter().flat_map(|value| [flag.into(), value.into()]));
    }
    if let Some(path) = &store.store_ca {
        argv.extend(["--store-ca".into(), path.clone().into_os_string()]);
    }
    if store.virtual_host_style {
        argv.push("--virtual-host-style".into());
    }
}

/// Runs `--resume` or `--rollback` on an earlier restore.
fn resume_or_roll_back(args: &RestoreArgs, wanted: &RestoreOptions) -> Result<(), Failure> {
    let TargetDirectories::One { data_dir, wal_dir, .. } = &wanted.directories else {
        return Err(Failure::usage(
            "--resume and --rollback apply to a single data directory; specify it with --data-dir",
        ));
    };
    let place = resolve_directories(data_dir, wal_dir.as_deref())?;
    let now = unused_suffix(&place, &time::filename_timestamp());
    if args.resume {
        if args.dry_run {
            check_resume(&RealDisk, &place)?;
            return output::print(&report::resume_plan(&place));
        }
        let ended = resume(&RealDisk, &place)?;
        return output::print(&report::completion_text(&place, &ended));
    }
    let undo = plan_roll_back(&RealDisk, &place)?;
    output::print(&report::rollback_plan(&place, &undo, &now))?;
    if args.dry_run {
        return Ok(());
    }
    if !args.yes {
        terminal::confirm("The current data directory will be moved aside.")?;
    }
    let ended = roll_back(&RealDisk, &place, &now)?;
    output::print(&report::completion_text(&place, &ended))
}

/// A timestamp suffix that no rolled-back directory uses yet. Two rollbacks can happen within one
/// second.
fn unused_suffix(place: &Place, now: &str) -> String {
    let mut name = now.to_owned();
    let mut number = 2;
    while place.undone(&name).exists() {
        name = format!("{now}-{number}");
        number += 1;
    }
    name
}

/// A planned restore, with the results of its preflight checks.
struct PreparedRestore<'a> {
    facts: Facts,
    plan: Plan,
    history: CompactedSource<'a>,
    quota: Quota,
    resolve_targets: Vec<Target>,
    /// For each target, whether its data directory has contents that will be moved aside.
    replaced: Vec<bool>,
    checks_digest: bool,
    /// A refusal that is returned only after the plan is printed.
    refusal: Option<Failure>,
}

impl<'a> PreparedRestore<'a> {
    fn new(
        args: &RestoreArgs,
        source: &'a Source,
        wanted: &RestoreOptions,
    ) -> Result<Self, Failure> {
        let at = |error| Failure::from(error).with_path(&source.path);
        let backend = source.backend()?;
        let checks_digest = match source.kind {
            SourceKind::Snapshot(_) => !args.skip_hash_check,
            SourceKind::Database if !args.skip_hash_check => {
                return Err(missing_digest_error(source));
            }
            SourceKind::Database | SourceKind::DataDir(_) | SourceKind::Base(_) => false,
        };
        let facts = backend.facts().map_err(at)?;
        let quota = Quota::for_source(wanted.quota, source, &facts);
        let plan = build_plan(source, &backend, &facts, wanted)?;
        let compact_revision = match plan.bump {
            Some(bump) => Some(bump.to),
            None => wanted.keep_history.compact_revision(source, &facts)?,
        };
        let history = CompactedSource::new(source, compact_revision);
        let targets = resolve_targets(&plan, &wanted.directories)?;
        let mut refusal = None;
        for target in &targets {
            ensure_not_source(source, &target.place)?;
            match check_target(&RealDisk, &target.place) {
                // A dry run prints the plan even while etcd runs, so that the user sees what would
                // be lost before stopping the cluster.
                Err(running @ rekindle_datadir::Error::InUse { .. }) if args.dry_run => {
                    refusal = Some(running.into());
                }
                checked => checked?,
            }
            ensure_never_joined(&plan, target)?;
        }
        match quota.check_estimate(&history) {
            Err(too_large) if too_large.code == Code::Refused => refusal = Some(too_large),
            Err(failure) => return Err(failure),
            Ok(()) if args.allow_little_space => {}
            Ok(()) => check_space(&backend, &history, &targets)?,
        }
        let replaced = targets.iter().map(|target| has_contents(&target.place));
        let replaced = replaced.collect::<Result<_, _>>()?;
        Ok(Self {
            facts,
            plan,
            history,
            quota,
            resolve_targets: targets,
            replaced,
            checks_digest,
            refusal,
        })
    }

    /// Builds the data directories while another thread verifies the SHA-256. Nothing is moved into
    /// place until both succeed.
    fn execute(&self, source: &Source, now: &str) -> Result<Restored, Failure> {
        let backend = source.backend()?;
        let db = backend.db();
        let layout = page_layout(db.page_size())?;
        let job = Job { plan: &self.plan, layout, targets: &self.resolve_targets, time: now };
        let progress = Progress { stop: terminal::stop_flag()?, ..Progress::default() };
        std::thread::scope(|threads| {
            let digest = DigestCheck::start(threads, self.checks_digest, source, &progress.stop);
            let written = || progress.written.load(Ordering::Relaxed);
            let prove =
                || digest.verdict().and_then(|()| self.quota.check(written(), &self.history));
            let work = || {
                self.history.write(&backend, &progress.stop, |content| {
                    restore(&RealDisk, content, &job, &progress, prove)
                })
            };
            let result = terminal::watching("restoring", None, written, work);
            result.map_err(|failure: Failure| {
                if failure.code != Code::BadData {
                    // The checksum cannot explain this failure, so stop computing it.
                    progress.stop.store(true, Ordering::Relaxed);
                    return failure;
                }
                // For corrupt data, also report whether the file changed after it was saved.
                let failure_at = |failure: Failure| match source.kind {
                    SourceKind::Base(_) => failure,
                    _ => failure.with_path(&source.path),
                };
                match digest.verdict() {
                    Err(bad) if bad != failure => failure_at(failure).append(&bad.message),
                    Err(_) => failure,
                    Ok(()) => failure_at(failure),
                }
            })
        })
    }
}

/// The page layout of a new database with the given page size.
pub(crate) fn page_layout(page_size: usize) -> Result<Layout, Failure> {
    Layout::new(page_size, LEAF_BYTES.max(page_size)).ok_or_else(|| {
        Failure::new(Code::BadData, format!("invalid database page size: {page_size} bytes"))
    })
}

/// The background SHA-256 verification and its cached result.
struct DigestCheck<'scope> {
    thread: RefCell<Option<ScopedJoinHandle<'scope, Result<(), Failure>>>>,
    verdict: RefCell<Result<(), Failure>>,
}

impl<'scope> DigestCheck<'scope> {
    fn start<'env>(
        threads: &'scope Scope<'scope, 'env>,
        wanted: bool,
        source: &'env Source,
        stop: &'env AtomicBool,
    ) -> Self {
        let verify = || source.verify_digest(stop).map(drop);
        let thread = wanted.then(|| threads.spawn(verify));
        Self { thread: RefCell::new(thread), verdict: RefCell::new(Ok(())) }
    }

    /// Waits for the verification and returns its result; may be called repeatedly. Returns `Ok` if
    /// no verification was requested.
    fn verdict(&self) -> Result<(), Failure> {
        if let Some(thread) = self.thread.take() {
            let panicked = |_| {
                Err(Failure::new(
                    Code::Failed,
                    "internal error: the SHA-256 verification thread panicked",
                ))
            };
            *self.verdict.borrow_mut() = thread.join().unwrap_or_else(panicked);
        }
        self.verdict.borrow().clone()
    }
}

fn missing_digest_error(source: &Source) -> Failure {
    let message = format!(
        "{} has no SHA-256 checksum: it is a db file or a truncated snapshot",
        source.path.display()
    );
    Failure::new(Code::BadData, message).remedy(
        "fetch the snapshot again, or add --skip-hash-check if it is a db file copied from a \
         stopped member",
    )
}

/// A digest that identifies the source identically on every host that restores it.
///
/// A snapshot uses its SHA-256. A database uses its header, which holds the transaction ID and root
/// page. An archive uses the base backup and the buckets other than `key`, because the restored
/// leases and users depend on the flags and on when the restore runs.
fn source_identity(source: &Source, backend: &Backend<&Source>) -> Sha256Digest {
    match source.kind {
        SourceKind::Snapshot(digest) => digest,
        SourceKind::Base(ref base) => {
            let mut digest = SnapshotDigest::new();
            // A temporary archive has object names that differ on each host.
            if !source.is_temporary() {
                digest.update(&base.entry.header.body_digest);
            }
            digest.update(&base.base.frame);
            digest.of_all()
        }
        _ => backend.identity(),
    }
}

fn build_plan(
    source: &Source,
    backend: &Backend<&Source>,
    facts: &Facts,
    wanted: &RestoreOptions,
) -> Result<Plan, Failure> {
    let kubernetes = is_kubernetes(source, backend)?;
    let own = SourceFacts { facts, kubernetes, highest: facts.revision() };
    // The highest known revision matters only if the revision is bumped.
    let highest = match wanted.parse_bump.amount(&own) {
        Some(_) => highest_revision::known_revision(source, facts, wanted)?,
        None => own.highest,
    };
    let source_facts = SourceFacts { highest, ..own };
    let token = wanted.token.as_ref().map(|token| match &source.kind {
        // A relative time or `latest` can select a different revision on another host. Add the
        // revision so that such members cannot join one cluster.
        SourceKind::Base(base) => format!("{token}@{}", base.revision()),
        _ => token.clone(),
    });
    let token = token.unwrap_or_else(|| {
        let (revision, raised_by) = (facts.revision(), wanted.parse_bump.amount(&source_facts));
        let identity = source_identity(source, backend);
        let members = separate_hosts::members_for_token(&wanted.initial_cluster, &facts.members);
        default_token(&identity, revision, raised_by, wanted.leases, &members)
    });
    let cluster = wanted
        .initial_cluster
        .with_token(&token)
        .map_err(|fault| Failure::usage(format!("invalid --initial-cluster: {fault}")))?;
    let request = Request { cluster, bump: wanted.parse_bump, leases: wanted.leases };
    let plan = plan(&source_facts, &request).map_err(|error| Failure::usage(error.to_string()))?;
    highest_revision::ensure_consistent_bump(&plan, highest, wanted)?;
    Ok(plan)
}

/// An upper bound of the restored database's size in bytes, computed without reading the records.
pub(crate) fn max_database_size(backend: &Backend<&Source>) -> u64 {
    match &backend.db().source().kind {
        // Each record adds an 18-byte key and a 16-byte element header, and leaves may be half
        // empty.
        SourceKind::Base(base) => {
            let (records, bytes) = base.max_size();
            let content = bytes.saturating_add(records.saturating_mul(40));
            content.saturating_mul(2).saturating_add(backend.db().size())
        }
        _ => backend.db().size(),
    }
}

/// Bytes in use: what a defragmented copy needs at most. Walks the whole database.
fn bytes_in_use(backend: &Backend<&Source>) -> Result<u64, rekindle_etcd::Error> {
    if matches!(backend.db().source().kind, SourceKind::Base(_)) {
        return Ok(max_database_size(backend));
    }
    match check(backend.db(), &mut ()) {
        Ok(report) => Ok(report.usage.in_use_bytes()),
        Err(rekindle_bolt::Halt::Read(error)) => Err(error.into()),
        Err(rekindle_bolt::Halt::Stopped(never)) => match never {},
    }
}

fn resolve_targets(plan: &Plan, directories: &TargetDirectories) -> Result<Vec<Target>, Failure> {
    match directories {
        TargetDirectories::One { name, data_dir, wal_dir } => {
            let member = plan.cluster.member(name).cloned().ok_or_else(|| {
                Failure::usage(format!("--name {name} is not in --initial-cluster"))
            })?;
            Ok(vec![Target { member, place: resolve_directories(data_dir, wal_dir.as_deref())? }])
        }
        TargetDirectories::All(directory) => plan
            .cluster
            .members
            .iter()
            .map(|member| {
                if member.name.contains('/') || [".", ".."].contains(&member.name.as_str()) {
                    let message = format!(
                        "member name \"{}\" cannot be used as a directory name",
                        member.name
                    );
                    return Err(Failure::usage(message));
                }
                let place = resolve_directories(&directory.join(&member.name), None)?;
                Ok(Target { member: member.clone(), place })
            })
            .collect(),
    }
}

/// Refuses to replace the data directory that is also the source, because it is read during the
/// restore.
fn ensure_not_source(source: &Source, place: &Place) -> Result<(), Failure> {
    let same = |path: &Path| path.canonicalize().is_ok_and(|path| path == place.data_dir);
    if matches!(source.kind, SourceKind::DataDir(_)) && same(&source.path) {
        let message = format!(
            "cannot restore {} onto itself: it is both the source and the target data directory",
            source.path.display()
        );
        let remedy = "rename the directory (mv DIR DIR.old), and use the new name as the source";
        return Err(Failure::refused(message).remedy(remedy));
    }
    Ok(())
}

/// Refuses to restore a member that has already run in the cluster that this restore creates. The
/// member would forget its votes and acknowledged writes, on which the other members rely.
fn ensure_never_joined(plan: &Plan, target: &Target) -> Result<(), Failure> {
    let place = &target.place;
    let beside = place.data_dir.join("member/wal");
    let log_dir = place.wal.as_ref().map_or(beside, |wal| wal.wal_dir.clone());
    if !log_dir.is_dir() {
        return Ok(());
    }
    // An unreadable WAL is moved aside with the rest of the directory.
    let Ok(log) = read_wal(&log_dir) else { return Ok(()) };
    let is_same = log.state.metadata.is_some_and(|found| found.cluster == plan.cluster.id);
    match log.state.last_entry {
        Some((_, index)) if is_same && index > plan.index() => {
            let message = format!(
                "cannot restore {} again: member {} has already run in cluster {}, which this \
                 restore would create. Its WAL has reached entry {index}, and the restore would \
                 reset it to entry {}",
                place.data_dir.display(),
                target.member.name,
                plan.cluster.id,
                plan.index()
            );
            Err(Failure::refused(message).remedy(
                "restore every member with a new --initial-cluster-token to create a new cluster. \
                 To recover only this member, remove it from the cluster and add it again",
            ))
        }
        _ => Ok(()),
    }
}

/// Whether the data directory has contents that the restore would move aside.
fn has_contents(place: &Place) -> Result<bool, Failure> {
    let path = place.swapped();
    match RealDisk.stat(path).map_err(|error| Failure::io("inspecting", path, &error))? {
        None => Ok(false),
        Some(_) => {
            let names = RealDisk.list(path);
            Ok(!names.map_err(|error| Failure::io("listing", path, &error))?.is_empty())
        }
    }
}

/// Checks that the new data directories fit on disk while the old ones still exist.
fn check_space(
    backend: &Backend<&Source>,
    history: &CompactedSource<'_>,
    targets: &[Target],
) -> Result<(), Failure> {
    let need = |size: u64| {
        let each = size.saturating_add(wal::SEGMENT_BYTES + SPACE_MARGIN);
        each.saturating_mul(targets.len() as u64)
    };
    for target in targets {
        let mut existing_dir = target.place.data_dir.as_path();
        while !existing_dir.exists() {
            existing_dir = existing_dir.parent().unwrap_or(Path::new("/"));
        }
        let free = free_space(existing_dir)?;
        // Try the cheap upper bound first. The exact size requires reading the whole database.
        if free >= need(max_database_size(backend)) {
            continue;
        }
        let need = need(match history.compact_revision {
            // Half of each leaf may stay empty.
            Some(_) => history.leaf_bytes()?.saturating_mul(2),
            None => bytes_in_use(backend)?,
        });
        if free < need {
            let message = format!(
                "not enough free space in {}: {} is free, and the restore needs up to {}",
                existing_dir.display(),
                super::text::format_bytes(free),
                super::text::format_bytes(need)
            );
            return Err(Failure::refused(message).remedy(
                "free some space, or choose another --data-dir. The estimate is an upper bound, \
                 so you can also try --skip-space-check; if the data does not fit, nothing is \
                 changed",
            ));
        }
    }
    Ok(())
}

pub(crate) fn free_space(path: &Path) -> Result<u64, Failure> {
    rekindle_datadir::free_space(path).map_err(|error| Failure::io("inspecting", path, &error))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two rollbacks within one second must not move data to the same directory name.
    #[test]
    fn rollbacks_in_one_second_use_distinct_directories() {
        let directory = tempfile::tempdir().unwrap();
        let place = resolve_directories(&directory.path().join("etcd"), None).unwrap();
        assert_eq!(unused_suffix(&place, "T"), "T");
        for name in ["T", "T-2"] {
            std::fs::create_dir(place.undone(name)).unwrap();
        }
        assert_eq!(unused_suffix(&place, "T"), "T-3");
    }
}
