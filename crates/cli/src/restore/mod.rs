//! `rekindle restore`: creates the data directories of a new cluster from a backup.

mod highest;
mod history;
mod kubernetes;
mod peers;
pub(crate) mod quota;
mod request;
mod separate_hosts;
mod text;

use crate::archive::{ReadKeys, now, shown};
use crate::args::{Args, Command, RestoreArgs, StoreArgs};
use crate::failure::{Code, Failure};
use crate::manifest::Manifest;
use crate::output;
use crate::source::{Access, Kind, Source, Users, read_log};
use crate::spool::Spool;
use crate::{terminal, time};
use clap::Parser;
pub(crate) use history::{History, Keep};
pub(crate) use kubernetes::is_kubernetes;
use quota::Quota;
use rekindle_agent::capture::journals_of;
use rekindle_archive::Kept;
use rekindle_bolt::{Layout, check};
use rekindle_datadir::{
    Disk, Job, Place, Progress, RealDisk, Restored, Target, check_resume, check_target,
    plan_roll_back, restore, resume, roll_back,
};
use rekindle_etcd::digest::{Sha256Digest, SnapshotDigest};
use rekindle_etcd::restore::{Plan, Request, SourceFacts, default_token, plan};
use rekindle_etcd::{Backend, Changed, Facts, Revision, wal};
use request::{Directories, Wanted};
pub(crate) use request::{mount_points, real_path, resolve, unescape};
use std::cell::RefCell;
use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{Scope, ScopedJoinHandle};
use text::PlanText;
pub(crate) use text::some_of;

/// Target size of a leaf, in bytes. With values of a few kilobytes, this packs a database much more
/// densely than 4 KiB pages, and etcd starts no slower (see docs/benchmarks.md).
const LEAF_BYTES: usize = 16 << 10;
/// Maximum number of attempts if the restore point is pruned or replaced during the restore.
const TRIES: usize = 3;
/// Bytes reserved for directories, journals and other small files, in addition to the database and
/// WAL.
const SPACE_MARGIN: u64 = 16 << 20;
/// Age in milliseconds after which a journaled change that is missing from the archive no longer
/// counts as being uploaded.
const ON_ITS_WAY: i64 = 60_000;

pub(crate) fn run(args: &RestoreArgs) -> Result<(), Failure> {
    let manifest = args.from_manifest.as_deref().map(Manifest::read).transpose()?;
    let wanted = Wanted::new(args, manifest.as_ref())?;
    if args.rollback || args.resume {
        return end_earlier(args, &wanted);
    }
    let mut tries_left = TRIES;
    loop {
        let source = open(args)?;
        tries_left -= 1;
        match restore_from(args, &source, &wanted) {
            Err(failure) if tries_left > 0 && source.is_withdrawn() => {
                eprintln!("warning: {}", failure.what);
                eprintln!(
                    "the restore point was pruned or replaced during the restore; planning \
                           the restore again"
                );
            }
            done => return done.map_err(|failure| source.with_what_remains(failure)),
        }
    }
}

fn open(args: &RestoreArgs) -> Result<Source, Failure> {
    let path = args.store.source(args.source.as_deref())?;
    let access = Access {
        store: &args.store,
        spool: args.spool.directory(),
        keys: &args.keys,
        point: Some(&args.point),
        users: Users::Accepted(args.accept_auth_from.map(Into::into)),
    };
    Source::open_any(&path, args.source_wal_dir.as_deref(), &access)
}

/// Checks that this host can read the source, and that the result is expected to fit the quota.
pub(crate) fn check_it_opens(args: &RestoreArgs) -> Result<(), Failure> {
    let source = open(args)?;
    let (backend, wanted) = (source.backend()?, Wanted::new(args, None)?);
    let facts = backend.facts()?;
    let (highest, kubernetes) = (facts.revision(), is_kubernetes(&source, &backend)?);
    let own = SourceFacts { facts: &facts, kubernetes, highest };
    let keep = if wanted.bump.amount(&own).is_some() { Keep::LiveOnly } else { wanted.keep };
    let history = History::new(&source, keep.compact_revision(&source, &facts)?);
    Quota::of(wanted.quota, &source, &facts).check_estimate(&history)
}

fn restore_from(args: &RestoreArgs, source: &Source, wanted: &Wanted) -> Result<(), Failure> {
    let now = time::for_names();
    separate_hosts::check(args, source, wanted)?;
    let prepared = Prepared::new(args, source, wanted)?;
    let changed = match &source.kind {
        Kind::Base(base) => base.changed_since().map_err(|error| error.to_string()),
        _ => Ok(Some(Changed::default())),
    };
    let reads = match &source.kind {
        Kind::Base(base) => Some(base.to_be_read()?),
        _ => None,
    };
    let text = PlanText {
        source,
        facts: &prepared.facts,
        wanted,
        plan: &prepared.plan,
        targets: &prepared.targets,
        replaced: &prepared.replaced,
        time: &now,
        checks_digest: prepared.checks_digest,
        changed,
        reads,
        history: &prepared.history,
        quota: prepared.quota,
    };
    output::print(&text.text())?;
    let has_newer = tell_of_journal(args, source);
    if let Some(refusal) = prepared.refusal {
        return Err(refusal);
    }
    if !args.allow_live_peers {
        let reuses_ids = text::reuses_ids(&prepared.facts, &prepared.plan);
        peers::check(&prepared.plan.cluster, reuses_ids, &prepared.targets, wanted, source)?;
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
    let restored = prepared.carry_out(source, &now)?;
    output::print(&text::result_text(source, &prepared.plan, &prepared.targets, &restored))
}

/// Warns if this host's journal has newer changes than the archive, as happens if the archive was
/// unreachable when the cluster was lost. Returns whether the user must confirm leaving them out.
fn tell_of_journal(args: &RestoreArgs, source: &Source) -> bool {
    let (Kind::Base(base), Ok(spool)) = (&source.kind, Spool::new(args.spool.directory(), "any"))
    else {
        return false;
    };
    let cluster = base.entry.header.facts.cluster;
    let is_newer = |it: &Kept| it.witness.cluster == cluster && it.last > base.revision();
    let journals = journals_of(spool.directory(), base.archive.id(), now()).into_iter();
    let lacking = journals.filter(is_newer).max_by_key(|it| it.last);
    let lacking = lacking.filter(|_| base.left_out().is_none());
    if let Some(newest) = &lacking {
        eprintln!(
            "warning: this host's journal has changes up to revision {} ({}) that were not yet \
             uploaded to the archive. To include them, run rekindle capture --archive {} before \
             you restore. That command works even if the cluster is down",
            newest.last,
            shown(newest.state),
            base.archive.store().place()
        );
    }
    // Very recent changes may still be uploading, and need no confirmation.
    lacking.is_some_and(|it| now().0.saturating_sub(it.state.0) > ON_ITS_WAY)
}

/// Restores a single-member cluster for a drill, with a private peer URL and no printed plan.
/// Returns the database size in bytes.
pub(crate) fn into_directory(
    history: &History<'_>,
    quota: u64,
    data_dir: &Path,
    peer: &str,
) -> Result<u64, Failure> {
    let source = history.source;
    let cluster = format!("drill={peer}");
    let words = ["rekindle", "restore", "-", "--name=drill", "--bump-revision=0", "--data-dir"];
    let mut words: Vec<_> = words.iter().map(OsStr::new).collect();
    words.extend([data_dir.as_os_str(), OsStr::new("--initial-cluster"), OsStr::new(&cluster)]);
    if !matches!(source.kind, Kind::Snapshot(_)) {
        words.push(OsStr::new("--skip-hash-check"));
    }
    let parsed = Args::try_parse_from(words).map_err(|error| Failure::usage(error.to_string()))?;
    let Command::Restore(args) = parsed.command else {
        return Err(Failure::usage("internal error: the drill built an invalid restore command"));
    };
    let keep = history.compact_revision.map_or(Keep::From(Revision::default()), Keep::From);
    let wanted = Wanted { keep, quota: Some(quota), ..Wanted::new(&args, None)? };
    let prepared = Prepared::new(&args, source, &wanted)?;
    match prepared.refusal {
        Some(refusal) => Err(refusal),
        None => Ok(prepared.carry_out(source, &time::for_names())?.size),
    }
}

/// Appends the storage and key flags that another `rekindle` process needs to open the same
/// archive. The process may be an older release on another host, so the flags keep their old
/// spellings.
pub(crate) fn for_words(store: &StoreArgs, keys: &ReadKeys, words: &mut Vec<OsString>) {
    for identity in &keys.identities {
        words.extend(["--identity".into(), identity.clone().into_os_string()]);
    }
    if let Some(fingerprint) = keys.fingerprint {
        words.extend(["--fingerprint".into(), fingerprint.to_string().into()]);
    }
    let flags = [("--endpoint-url", &store.endpoint_url), ("--region", &store.region)];
    for (flag, value) in flags {
        words.extend(value.iter().flat_map(|value| [flag.into(), value.into()]));
    }
    if let Some(path) = &store.store_ca {
        words.extend(["--store-ca".into(), path.clone().into_os_string()]);
    }
    if store.virtual_host_style {
        words.push("--virtual-host-style".into());
    }
}

/// Runs `--resume` or `--rollback` on an earlier restore.
fn end_earlier(args: &RestoreArgs, wanted: &Wanted) -> Result<(), Failure> {
    let Directories::One { data_dir, wal_dir, .. } = &wanted.directories else {
        return Err(Failure::usage(
            "--resume and --rollback apply to a single data directory; specify it with --data-dir",
        ));
    };
    let place = resolve(data_dir, wal_dir.as_deref())?;
    let now = free_name(&place, &time::for_names());
    if args.resume {
        if args.dry_run {
            check_resume(&RealDisk, &place)?;
            return output::print(&text::resume_plan(&place));
        }
        let ended = resume(&RealDisk, &place)?;
        return output::print(&text::ended_text(&place, &ended));
    }
    let undo = plan_roll_back(&RealDisk, &place)?;
    output::print(&text::roll_back_plan(&place, &undo, &now))?;
    if args.dry_run {
        return Ok(());
    }
    if !args.yes {
        terminal::confirm("The current data directory will be moved aside.")?;
    }
    let ended = roll_back(&RealDisk, &place, &now)?;
    output::print(&text::ended_text(&place, &ended))
}

/// A timestamp suffix that no rolled-back directory uses yet. Two rollbacks can happen within one
/// second.
fn free_name(place: &Place, now: &str) -> String {
    let mut name = now.to_owned();
    let mut number = 2;
    while place.undone(&name).exists() {
        name = format!("{now}-{number}");
        number += 1;
    }
    name
}

/// A planned restore, with the results of its preflight checks.
struct Prepared<'a> {
    facts: Facts,
    plan: Plan,
    history: History<'a>,
    quota: Quota,
    targets: Vec<Target>,
    /// For each target, whether its data directory has contents that will be moved aside.
    replaced: Vec<bool>,
    checks_digest: bool,
    /// A refusal that is returned only after the plan is printed.
    refusal: Option<Failure>,
}

impl<'a> Prepared<'a> {
    fn new(args: &RestoreArgs, source: &'a Source, wanted: &Wanted) -> Result<Self, Failure> {
        let at = |error| Failure::from(error).at(&source.path);
        let backend = source.backend()?;
        let checks_digest = match source.kind {
            Kind::Snapshot(_) => !args.skip_hash_check,
            Kind::Database if !args.skip_hash_check => return Err(no_digest(source)),
            Kind::Database | Kind::DataDir(_) | Kind::Base(_) => false,
        };
        let facts = backend.facts().map_err(at)?;
        let quota = Quota::of(wanted.quota, source, &facts);
        let plan = decide(source, &backend, &facts, wanted)?;
        let compact_revision = match plan.bump {
            Some(bump) => Some(bump.to),
            None => wanted.keep.compact_revision(source, &facts)?,
        };
        let history = History::new(source, compact_revision);
        let targets = targets(&plan, &wanted.directories)?;
        let mut refusal = None;
        for target in &targets {
            check_is_not_source(source, &target.place)?;
            match check_target(&RealDisk, &target.place) {
                // A dry run prints the plan even while etcd runs, so that the user sees what would
                // be lost before stopping the cluster.
                Err(running @ rekindle_datadir::Error::InUse { .. }) if args.dry_run => {
                    refusal = Some(running.into());
                }
                checked => checked?,
            }
            check_took_no_part(&plan, target)?;
        }
        match quota.check_estimate(&history) {
            Err(too_large) if too_large.code == Code::Refused => refusal = Some(too_large),
            Err(failure) => return Err(failure),
            Ok(()) if args.allow_little_space => {}
            Ok(()) => check_space(&backend, &history, &targets)?,
        }
        let replaced = targets.iter().map(|target| holds_something(&target.place));
        let replaced = replaced.collect::<Result<_, _>>()?;
        Ok(Self { facts, plan, history, quota, targets, replaced, checks_digest, refusal })
    }

    /// Builds the data directories while another thread verifies the SHA-256. Nothing is moved into
    /// place until both succeed.
    fn carry_out(&self, source: &Source, now: &str) -> Result<Restored, Failure> {
        let backend = source.backend()?;
        let db = backend.db();
        let layout = layout(db.page_size())?;
        let job = Job { plan: &self.plan, layout, targets: &self.targets, time: now };
        let progress = Progress { stop: terminal::stop_flag()?, ..Progress::default() };
        std::thread::scope(|threads| {
            let digest = Digest::start(threads, self.checks_digest, source, &progress.stop);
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
                    Kind::Base(_) => failure,
                    _ => failure.at(&source.path),
                };
                match digest.verdict() {
                    Err(bad) if bad != failure => failure_at(failure).and(&bad.what),
                    Err(_) => failure,
                    Ok(()) => failure_at(failure),
                }
            })
        })
    }
}

/// The page layout of a new database with the given page size.
pub(crate) fn layout(page_size: usize) -> Result<Layout, Failure> {
    Layout::new(page_size, LEAF_BYTES.max(page_size)).ok_or_else(|| {
        Failure::new(Code::BadData, format!("invalid database page size: {page_size} bytes"))
    })
}

/// The background SHA-256 verification and its cached result.
struct Digest<'scope> {
    thread: RefCell<Option<ScopedJoinHandle<'scope, Result<(), Failure>>>>,
    verdict: RefCell<Result<(), Failure>>,
}

impl<'scope> Digest<'scope> {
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

fn no_digest(source: &Source) -> Failure {
    let what = format!(
        "{} has no SHA-256 checksum: it is a db file or a truncated snapshot",
        source.path.display()
    );
    Failure::new(Code::BadData, what).remedy(
        "fetch the snapshot again, or add --skip-hash-check if it is a db file copied from a \
         stopped member",
    )
}

/// A digest that identifies the source identically on every host that restores it.
///
/// A snapshot uses its SHA-256. A database uses its header, which holds the transaction ID and root
/// page. An archive uses the base backup and the buckets other than `key`, because the restored
/// leases and users depend on the flags and on when the restore runs.
fn identity(source: &Source, backend: &Backend<&Source>) -> Sha256Digest {
    match source.kind {
        Kind::Snapshot(digest) => digest,
        Kind::Base(ref base) => {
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

fn decide(
    source: &Source,
    backend: &Backend<&Source>,
    facts: &Facts,
    wanted: &Wanted,
) -> Result<Plan, Failure> {
    let kubernetes = is_kubernetes(source, backend)?;
    let own = SourceFacts { facts, kubernetes, highest: facts.revision() };
    // The highest known revision matters only if the revision is bumped.
    let highest = match wanted.bump.amount(&own) {
        Some(_) => highest::known(source, facts, wanted)?,
        None => own.highest,
    };
    let source_facts = SourceFacts { highest, ..own };
    let token = wanted.token.as_ref().map(|token| match &source.kind {
        // A relative time or `latest` can select a different revision on another host. Add the
        // revision so that such members cannot join one cluster.
        Kind::Base(base) => format!("{token}@{}", base.revision()),
        _ => token.clone(),
    });
    let token = token.unwrap_or_else(|| {
        let (revision, raised_by) = (facts.revision(), wanted.bump.amount(&source_facts));
        let identity = identity(source, backend);
        let members = separate_hosts::for_token(&wanted.initial_cluster, &facts.members);
        default_token(&identity, revision, raised_by, wanted.leases, &members)
    });
    let cluster = wanted
        .initial_cluster
        .with_token(&token)
        .map_err(|fault| Failure::usage(format!("invalid --initial-cluster: {fault}")))?;
    let request = Request { cluster, bump: wanted.bump, leases: wanted.leases };
    let plan = plan(&source_facts, &request).map_err(|error| Failure::usage(error.to_string()))?;
    highest::check_others_know(&plan, highest, wanted)?;
    Ok(plan)
}

/// An upper bound of the restored database's size in bytes, computed without reading the records.
pub(crate) fn largest_size(backend: &Backend<&Source>) -> u64 {
    match &backend.db().source().kind {
        // Each record adds an 18-byte key and a 16-byte element header, and leaves may be half
        // empty.
        Kind::Base(base) => {
            let (records, bytes) = base.size_at_most();
            let content = bytes.saturating_add(records.saturating_mul(40));
            content.saturating_mul(2).saturating_add(backend.db().size())
        }
        _ => backend.db().size(),
    }
}

/// Bytes in use: what a defragmented copy needs at most. Walks the whole database.
fn in_use(backend: &Backend<&Source>) -> Result<u64, rekindle_etcd::Error> {
    if matches!(backend.db().source().kind, Kind::Base(_)) {
        return Ok(largest_size(backend));
    }
    match check(backend.db(), &mut ()) {
        Ok(report) => Ok(report.usage.in_use_bytes()),
        Err(rekindle_bolt::Halt::Read(error)) => Err(error.into()),
        Err(rekindle_bolt::Halt::Stopped(never)) => match never {},
    }
}

fn targets(plan: &Plan, directories: &Directories) -> Result<Vec<Target>, Failure> {
    match directories {
        Directories::One { name, data_dir, wal_dir } => {
            let member = plan.cluster.member(name).cloned().ok_or_else(|| {
                Failure::usage(format!("--name {name} is not in --initial-cluster"))
            })?;
            Ok(vec![Target { member, place: resolve(data_dir, wal_dir.as_deref())? }])
        }
        Directories::All(directory) => plan
            .cluster
            .members
            .iter()
            .map(|member| {
                if member.name.contains('/') || [".", ".."].contains(&member.name.as_str()) {
                    let what = format!(
                        "member name \"{}\" cannot be used as a directory name",
                        member.name
                    );
                    return Err(Failure::usage(what));
                }
                let place = resolve(&directory.join(&member.name), None)?;
                Ok(Target { member: member.clone(), place })
            })
            .collect(),
    }
}

/// Refuses to replace the data directory that is also the source, because it is read during the
/// restore.
fn check_is_not_source(source: &Source, place: &Place) -> Result<(), Failure> {
    let same = |path: &Path| path.canonicalize().is_ok_and(|path| path == place.data_dir);
    if matches!(source.kind, Kind::DataDir(_)) && same(&source.path) {
        let what = format!(
            "cannot restore {} onto itself: it is both the source and the target data directory",
            source.path.display()
        );
        let remedy = "rename the directory (mv DIR DIR.old), and use the new name as the source";
        return Err(Failure::refused(what).remedy(remedy));
    }
    Ok(())
}

/// Refuses to restore a member that has already run in the cluster that this restore creates. The
/// member would forget its votes and acknowledged writes, on which the other members rely.
fn check_took_no_part(plan: &Plan, target: &Target) -> Result<(), Failure> {
    let place = &target.place;
    let beside = place.data_dir.join("member/wal");
    let log_dir = place.wal.as_ref().map_or(beside, |wal| wal.wal_dir.clone());
    if !log_dir.is_dir() {
        return Ok(());
    }
    // An unreadable WAL is moved aside with the rest of the directory.
    let Ok(log) = read_log(&log_dir) else { return Ok(()) };
    let is_same = log.state.metadata.is_some_and(|found| found.cluster == plan.cluster.id);
    match log.state.last_entry {
        Some((_, index)) if is_same && index > plan.index() => {
            let what = format!(
                "cannot restore {} again: member {} has already run in cluster {}, which this \
                 restore would create. Its WAL has reached entry {index}, and the restore would \
                 reset it to entry {}",
                place.data_dir.display(),
                target.member.name,
                plan.cluster.id,
                plan.index()
            );
            Err(Failure::refused(what).remedy(
                "restore every member with a new --initial-cluster-token to create a new cluster. \
                 To recover only this member, remove it from the cluster and add it again",
            ))
        }
        _ => Ok(()),
    }
}

/// Whether the data directory has contents that the restore would move aside.
fn holds_something(place: &Place) -> Result<bool, Failure> {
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
    history: &History<'_>,
    targets: &[Target],
) -> Result<(), Failure> {
    let need = |size: u64| {
        let each = size.saturating_add(wal::SEGMENT_BYTES + SPACE_MARGIN);
        each.saturating_mul(targets.len() as u64)
    };
    for target in targets {
        let mut there = target.place.data_dir.as_path();
        while !there.exists() {
            there = there.parent().unwrap_or(Path::new("/"));
        }
        let free = free_space(there)?;
        // Try the cheap upper bound first. The exact size requires reading the whole database.
        if free >= need(largest_size(backend)) {
            continue;
        }
        let need = need(match history.compact_revision {
            // Half of each leaf may stay empty.
            Some(_) => history.leaf_bytes()?.saturating_mul(2),
            None => in_use(backend)?,
        });
        if free < need {
            let what = format!(
                "not enough free space in {}: {} is free, and the restore needs up to {}",
                there.display(),
                output::bytes(free),
                output::bytes(need)
            );
            return Err(Failure::refused(what).remedy(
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
    fn two_rollbacks_in_a_second_go_to_two_places() {
        let directory = tempfile::tempdir().unwrap();
        let place = resolve(&directory.path().join("etcd"), None).unwrap();
        assert_eq!(free_name(&place, "T"), "T");
        for name in ["T", "T-2"] {
            std::fs::create_dir(place.undone(name)).unwrap();
        }
        assert_eq!(free_name(&place, "T"), "T-3");
    }
}
