//! Plans a restore, checks that it is safe, and builds the data directories.

use super::copy::Original;
use super::history::CompactedSource;
use super::kubernetes::is_kubernetes;
use super::options::RestoreOptions;
use super::quota::Quota;
use super::target::{RestoreSettings, TargetDirectories, resolve_directories};
use super::{highest_revision, peers, separate_hosts};
use crate::access::spool::free_space;
use crate::runtime::context::Context;
use crate::runtime::error::{Failure, FailureKind};
use crate::runtime::text::format_bytes;
use crate::source::{Source, SourceKind, WalSummary, read_wal};
use rekindle_bolt::{Layout, check};
use rekindle_datadir::{
    Disk, Job, Place, Progress, RealDisk, Restored, SnapshotDigest, Target, check_target, restore,
};
use rekindle_etcd::digest::Sha256Digest;
use rekindle_etcd::restore::{
    BumpRequest, Plan, Request, Source as Content, SourceFacts, default_token, plan,
};
use rekindle_etcd::{Backend, Facts, wal};
use rekindle_os::advice;
use rekindle_os::gentle::DiskUse;
use rekindle_protocol::exit::Code;
use std::cell::RefCell;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{Scope, ScopedJoinHandle};

/// Target size of a leaf, in bytes. With values of a few kilobytes, this packs a database much more
/// densely than 4 KiB pages, and etcd starts no slower (see docs/internals/benchmarks.md).
const LEAF_BYTES: usize = 16 << 10;
/// Bytes reserved for directories, journals and other small files, in addition to the database and
/// WAL.
const SPACE_MARGIN: u64 = 16 << 20;

/// A planned restore, with the results of its preflight checks.
pub(super) struct PreparedRestore<'a> {
    pub facts: Facts,
    pub plan: Plan,
    /// The token from which the plan's cluster ID is derived.
    pub token: String,
    pub history: CompactedSource<'a>,
    pub quota: Quota,
    pub targets: Vec<Target>,
    /// For each target, whether its data directory has contents that will be moved aside.
    pub replaced: Vec<bool>,
    pub checks_digest: bool,
    pub is_kubernetes: bool,
    /// A refusal that is returned only after the plan is printed.
    pub refusal: Option<Failure>,
}

impl<'a> PreparedRestore<'a> {
    /// Plans only the database.
    pub(super) fn without_targets(
        context: &Context,
        options: &RestoreOptions,
        source: &'a Source,
        settings: &RestoreSettings,
    ) -> Result<Self, Failure> {
        let at = |error| Failure::from(error).with_path(&source.path);
        let backend = source.backend()?;
        let checks_digest = match source.kind {
            SourceKind::Snapshot(_) => !options.skip_hash_check,
            SourceKind::Database if !options.skip_hash_check => {
                return Err(source.missing_hash_error());
            }
            SourceKind::Database | SourceKind::DataDir(_) | SourceKind::Base(_) => false,
        };
        let facts = backend.facts().map_err(at)?;
        let quota = Quota::for_source(settings.quota, source, &facts);
        let is_kubernetes = is_kubernetes(source, &backend)?;
        let (plan, token) = build_plan(context, source, &backend, &facts, settings)?;
        let compact_revision = match plan.bump {
            Some(bump) => Some(bump.to),
            None => settings.keep_history.compact_revision(source, &facts)?,
        };
        let history = CompactedSource::new(context, source, compact_revision);
        let (targets, replaced, refusal) = Default::default();
        Ok(Self {
            facts,
            plan,
            token,
            history,
            quota,
            targets,
            replaced,
            checks_digest,
            is_kubernetes,
            refusal,
        })
    }

    pub(super) fn new(
        context: &Context,
        options: &RestoreOptions,
        source: &'a Source,
        settings: &RestoreSettings,
    ) -> Result<Self, Failure> {
        let database = Self::without_targets(context, options, source, settings)?;
        let (Self { plan, history, quota, .. }, backend) = (&database, source.backend()?);
        let mut targets = resolve_targets(plan, &settings.directories)?;
        for Target { place, .. } in &mut targets {
            // `check_target` refuses any other directory that is not empty as a mistyped path.
            if settings.has_local_etcd || place.may_be_data_dir(&RealDisk)? {
                *place = place.for_restore(&RealDisk)?;
            }
        }
        let mut refusal = None;
        for target in &targets {
            ensure_not_source(source, &target.place)?;
            match check_target(&RealDisk, &target.place) {
                // A dry run prints the plan even while etcd runs, so that the user sees what would
                // be lost before stopping the cluster.
                Err(running @ rekindle_datadir::Error::InUse { .. }) if options.dry_run => {
                    refusal = Some(running.into());
                }
                checked => checked?,
            }
            ensure_never_joined(plan, target)?;
        }
        match quota.check_estimate(history) {
            Err(too_large) if too_large.code == Code::Refused => refusal = Some(too_large),
            Err(failure) => return Err(failure),
            Ok(()) if options.checks.skip_space_check => {}
            Ok(()) => check_space(&backend, history, &targets)?,
        }
        let replaced = targets.iter().map(|target| has_contents(&target.place));
        let replaced = replaced.collect::<Result<_, _>>()?;
        Ok(Self { targets, replaced, refusal, ..database })
    }

    /// Refuses a copy whose members have a peer URL or the data of its original.
    pub(super) fn ensure_apart_from(&self, original: &Original) -> Result<(), Failure> {
        for member in &self.plan.cluster.members {
            original.ensure_other_urls(&member.name, &member.peer_urls)?;
        }
        for Target { member, place } in &self.targets {
            if let Some(found) = existing_wal(place).and_then(|log| log.state.metadata) {
                original.ensure_other_data(&member.name, found.cluster.0, found.member.0)?;
            }
        }
        Ok(())
    }

    /// Builds the data directories. Nothing is moved into place until the source is verified.
    pub(super) fn execute(
        &self,
        context: &Context,
        now: &str,
        disk_use: DiskUse,
    ) -> Result<Restored, Failure> {
        self.write(context, |content, layout, progress, verify| {
            let job = Job { plan: &self.plan, layout, targets: &self.targets, time: now, disk_use };
            restore(&RealDisk, content, &job, progress, verify)
        })
    }

    /// Calls `write` while another thread verifies the SHA-256. `write` reports its progress, and calls
    /// its last argument to check the source and the size before the result is used.
    pub(super) fn write<T>(
        &self,
        context: &Context,
        write: impl FnOnce(
            Content<'_, &Source>,
            Layout,
            &Progress,
            &dyn Fn() -> Result<(), Failure>,
        ) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let source = self.history.source;
        let backend = source.backend()?;
        let layout = page_layout(backend.db().page_size())?;
        let progress = Progress { stop: context.stop_flag()?, ..Progress::default() };
        std::thread::scope(|threads| {
            let digest = DigestCheck::start(threads, self.checks_digest, source, &progress.stop);
            let written = || progress.written.load(Ordering::Relaxed);
            let verify =
                || digest.verdict().and_then(|()| self.quota.check(written(), &self.history));
            let work = || {
                self.history.write(&backend, &progress.stop, |content| {
                    write(content, layout, &progress, &verify)
                })
            };
            let result = context.with_progress("restoring", None, written, work);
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
///
/// # Errors
/// The page size is invalid.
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
        is_requested: bool,
        source: &'env Source,
        stop: &'env AtomicBool,
    ) -> Self {
        let verify = || source.verify_digest(stop).map(drop);
        let thread = is_requested.then(|| threads.spawn(verify));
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
        _ => source.replayed.as_ref().map_or_else(|| backend.identity(), |wal| wal.identity),
    }
}

fn build_plan(
    context: &Context,
    source: &Source,
    backend: &Backend<&Source>,
    facts: &Facts,
    settings: &RestoreSettings,
) -> Result<(Plan, String), Failure> {
    let own = SourceFacts { facts, highest: facts.revision() };
    // The highest known revision matters only if the revision is bumped.
    let highest = match settings.bump.amount(&own) {
        Some(_) => highest_revision::known_revision(context, source, facts, settings)?,
        None => own.highest,
    };
    let plan_above =
        |highest| plan_cluster(source, backend, &SourceFacts { highest, ..own }, settings);
    let planned = plan_above(highest)?;
    let Err(refusal) = highest_revision::ensure_consistent_bump(&planned.0, highest, settings)
    else {
        return Ok(planned);
    };
    // The members that were restored first may have raised the highest revision with their backups.
    // If they are running, their cluster ID shows which bump they have.
    let running = peers::running_clusters(settings)?;
    for earlier in highest_revision::steps_up_to(facts.revision(), highest) {
        let candidate = plan_above(earlier)?;
        if running.contains(&candidate.0.cluster.id) {
            return Ok(candidate);
        }
    }
    Err(refusal)
}

/// The plan, and the token from which its cluster ID is derived.
fn plan_cluster(
    source: &Source,
    backend: &Backend<&Source>,
    source_facts: &SourceFacts<'_>,
    settings: &RestoreSettings,
) -> Result<(Plan, String), Failure> {
    let facts = source_facts.facts;
    let bump = settings.bump.amount(source_facts);
    let token = settings.token.clone().map(|mut token| {
        // Another host can compute a different bump, or decline it. An amount that the user gives
        // leaves the token as it is, as with etcdutl.
        if let Some(amount) = bump.filter(|_| settings.bump == BumpRequest::Automatic) {
            token = format!("{token}+{amount}");
        }
        match &source.kind {
            // A relative time or `latest` can select a different revision on another host. Add the
            // revision so that such members cannot join one cluster.
            SourceKind::Base(base) => format!("{token}@{}", base.revision()),
            _ => token,
        }
    });
    let token = token.unwrap_or_else(|| {
        let identity = source_identity(source, backend);
        let members = separate_hosts::members_for_token(&settings.initial_cluster, &facts.members);
        default_token(&identity, facts.revision(), bump, settings.leases, &members)
    });
    let cluster = settings
        .initial_cluster
        .with_tokens(&token, settings.member_token.as_deref())
        .map_err(|fault| Failure::usage(format!("invalid --initial-cluster: {fault}")))?;
    let request = Request { cluster, bump: settings.bump, leases: settings.leases };
    let plan = plan(source_facts, &request).map_err(|error| Failure::usage(error.to_string()))?;
    Ok((Plan { root_password_hash: settings.root_password_hash.clone(), ..plan }, token))
}

/// An upper bound of the restored database's size in bytes, computed without reading the records.
pub fn max_database_size(backend: &Backend<&Source>) -> u64 {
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
    // An unreadable WAL is moved aside with the rest of the directory.
    let Some(log) = existing_wal(place) else { return Ok(()) };
    let is_same = log.state.metadata.is_some_and(|found| found.cluster == plan.cluster.id);
    match log.state.last_entry {
        Some((_, index)) if is_same && index > plan.index() => {
            let message = format!(
                "cannot restore {} again with the same cluster ID. Member {} was already started \
                 in cluster {}, and would lose its newer writes (its WAL would go back from entry \
                 {index} to {})",
                place.data_dir.display(),
                target.member.name,
                plan.cluster.id,
                plan.index()
            );
            Err(Failure::refused(message).remedy(advice!(
                "choose one:",
                advice::alternative(
                    "\n  - To restore the whole cluster, choose a new --initial-cluster-token, and \
                     use it on all members."
                ),
                "\n  - To recover only this member, remove it from the cluster and add it again."
            )))
        }
        _ => Ok(()),
    }
}

/// The WAL that the restore would move aside, if it is readable.
fn existing_wal(place: &Place) -> Option<WalSummary> {
    let default_wal_dir = place.data_dir.join("member/wal");
    let log_dir = place.wal.as_ref().map_or(default_wal_dir, |wal| wal.wal_dir.clone());
    log_dir.is_dir().then(|| read_wal(&log_dir).ok())?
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
                format_bytes(free),
                format_bytes(need)
            );
            return Err(Failure::refused(message).of_kind(FailureKind::NoSpace).remedy(advice!(
                "free some space, or use a larger disk",
                advice::alternative(
                    ". The estimate is an upper bound, so you can also try --skip-space-check"
                ),
                ". If the data does not fit, nothing is changed"
            )));
        }
    }
    Ok(())
}
