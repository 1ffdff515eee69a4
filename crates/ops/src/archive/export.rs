//! `rekindle archive export`: writes a restore point, or any other source, as a plain snapshot file.
//!
//! The file is written sequentially, then read back and verified before it gets its final name.

use crate::access::spool::free_space;
use crate::backup::save::{ensure_replaceable, missing_directories};
use crate::restore::data_dir::{
    CompactedSource, KeepHistory, max_database_size, page_layout, parse_bump,
};
use crate::restore::opening::{JournalUse, open_for_restore};
use crate::runtime::context::Context;
use crate::runtime::error::{Failure, FailureKind, suggest};
use crate::runtime::options::{
    PointOptions, ReadKeyOptions, SpoolOptions, StorageOptions, users_source_parser,
};
use crate::runtime::report::{Field, Output, Report};
use crate::runtime::text::{self, group_digits};
use crate::runtime::time::format_time;
use crate::source::{ArchivePoint, AuthPolicy, LossOptions, Source, SourceKind, SourceOptions};
use rekindle_archive::{Location, UsersSource};
use rekindle_datadir::{Database, FileSource, NewSnapshot, Progress, RealDisk, file_digest};
use rekindle_etcd::digest::Sha256Digest;
use rekindle_etcd::restore::{Bump, BumpRequest, UNKNOWN_LEASE_S, bump_above};
use rekindle_etcd::{Backend, HashKv, KeyCount, Revision};
use rekindle_os::advice;
use rekindle_protocol::exit::Code;
use serde::Serialize;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

/// The options of `rekindle archive export`.
#[derive(Clone, Debug, clap::Args)]
pub struct ExportOptions {
    /// ARCHIVE[@POINT], a snapshot or a stopped member's data directory. The default point is the
    /// newest.
    pub source: PathBuf,
    /// Snapshot file to write.
    pub file: PathBuf,
    /// Replace an existing file after the new one is complete.
    #[arg(long)]
    pub force: bool,
    /// Export only the current version of each key, mark all old revisions as compacted, and clear a NOSPACE alarm.
    #[arg(long)]
    pub compact: bool,
    /// Increase the revision by this amount, and export only the current version of each key; use
    /// with --mark-compacted. If another tool will restore the file, use 1000000000.
    #[arg(long, value_name = "AMOUNT")]
    pub bump_revision: Option<u64>,
    /// Mark all revisions before the bumped revision as compacted, so that watchers reload their
    /// data.
    #[arg(long)]
    pub mark_compacted: bool,
    /// Export a file that has no SHA-256, such as a db file copied from a data directory.
    #[arg(long)]
    pub skip_hash_check: bool,
    /// WAL directory of the source, if the source is a data directory with a separate WAL.
    #[arg(long, value_name = "DIR")]
    pub source_wal_dir: Option<PathBuf>,
    /// The losses that the user accepts.
    #[command(flatten)]
    pub loss: LossOptions,
    /// The staging directory for a snapshot that is downloaded, decrypted or unpacked.
    #[command(flatten)]
    pub spool: SpoolOptions,
    /// The restore point.
    #[command(flatten)]
    pub point: PointOptions,
    /// Which users, roles and passwords to export if the restore point would grant access that has
    /// since been revoked.
    #[arg(long, value_name = "WHICH", value_parser = users_source_parser())]
    pub accept_auth_from: Option<UsersSource>,
    /// Object storage settings.
    #[command(flatten)]
    pub store: StorageOptions,
    /// Private keys and the expected fingerprint.
    #[command(flatten)]
    pub keys: ReadKeyOptions,
}

/// Writes and verifies the snapshot file.
pub fn run(context: &Context, options: &ExportOptions) -> Result<Output, Failure> {
    let request = parse_bump(options.bump_revision, options.mark_compacted)?;
    let (store, keys, point) = (&options.store, &options.keys, &options.point);
    let access = SourceOptions {
        store,
        spool: options.spool.directory(),
        keys,
        point: Some(point),
        auth_policy: AuthPolicy::Enforce(options.accept_auth_from),
    };
    let path = store.source_path(Some(&options.source))?;
    let wal_dir = options.source_wal_dir.as_deref();
    let source = open_for_restore(context, &path, wal_dir, &access, JournalUse::Omit)?
        .with_wal_applied(context, access.spool)?;
    let progress = Progress { stop: context.stop_flag()?, ..Progress::default() };
    // The export gets a new SHA-256, which would hide any corruption of the source.
    match source.kind {
        _ if options.skip_hash_check => {}
        SourceKind::Snapshot(_) => drop(source.verify_digest(&progress.stop)?),
        SourceKind::Database => return Err(source.missing_hash_error()),
        SourceKind::DataDir(_) | SourceKind::Base(_) => {}
    }
    let keep = KeepHistory::from_flags(options.compact, None);
    let facts = source.backend()?.facts()?;
    let omissions = source.omissions()?;
    source.ensure_accepted(omissions.clone(), options.loss)?;
    omissions.descriptions().for_each(|omitted| context.info(format!("accepted loss: {omitted}")));
    let bump = plan_bump(context, request, &source, facts.revision())?;
    let compact_revision = match bump {
        Some(bump) => Some(bump.to),
        None => keep.compact_revision(&source, &facts)?,
    };
    let history = CompactedSource::new(context, &source, compact_revision);
    check_target(options, &history)?;
    for directory in missing_directories(&options.file) {
        context.info(format!("creating directory {}", directory.display()));
    }
    let exported = export(context, &history, bump, &options.file, &progress);
    let exported = exported.map_err(|failure| source.suggest_intact_point(context, failure))?;
    Ok(Output::of(&exported))
}

/// The restore point, if the source is in an archive.
fn archive_point(source: &Source) -> Option<&ArchivePoint> {
    match &source.kind {
        SourceKind::Base(point) => Some(point),
        SourceKind::Snapshot(_) | SourceKind::Database | SourceKind::DataDir(_) => None,
    }
}

/// The bump that the flags request. Warns if the cluster has already been at the bumped revision.
fn plan_bump(
    context: &Context,
    request: BumpRequest,
    source: &Source,
    revision: Revision,
) -> Result<Option<Bump>, Failure> {
    let BumpRequest::By(amount) = request else { return Ok(None) };
    let bump = Bump::new(revision, amount).map_err(|error| Failure::usage(error.to_string()))?;
    let Some(point) = archive_point(source) else { return Ok(Some(bump)) };
    let highest = point.archive.highest_revision()?;
    if bump.to <= highest {
        context.warn(format!(
            "the cluster had already reached revision {highest}: clients that saw this revision \
             will miss changes until the restored cluster reaches it. Use --bump-revision {} to \
             prevent this",
            bump_above(revision, highest)
        ));
    }
    Ok(Some(bump))
}

/// Refuses a destination that must not be overwritten or has too little free space.
fn check_target(options: &ExportOptions, history: &CompactedSource<'_>) -> Result<(), Failure> {
    if options.file.to_string_lossy().contains("://") {
        let message = format!(
            "cannot export to {}: the destination must be a local file, not a URL",
            options.file.display()
        );
        return Err(Failure::usage(message).remedy("export to a local file, then upload the file"));
    }
    Location::check_not_mistyped(&options.file.to_string_lossy())?;
    if options.file.is_dir() || options.file.file_name().is_none() {
        let message = format!("{} is a directory", options.file.display());
        return Err(Failure::usage(message).remedy("specify a file name inside the directory"));
    }
    ensure_replaceable(&options.file)?;
    if options.file.exists() && !options.force {
        let message = format!("{} already exists", options.file.display());
        return Err(Failure::refused(message)
            .remedy("choose another file name, or add --force to overwrite the file"));
    }
    let file = std::path::absolute(&options.file)
        .map_err(|error| Failure::io("inspecting", &options.file, &error))?;
    let existing_dir =
        file.ancestors().skip(1).find(|path| path.exists()).unwrap_or(Path::new("/"));
    // Leaf pages are written densely, so half of a restore's estimate is enough.
    let (free, mut need) =
        (free_space(existing_dir)?, max_database_size(&history.source.backend()?) / 2);
    if free < need && history.compact_revision.is_some() {
        need = history.leaf_bytes()?;
    }
    if free < need {
        let (free, need) = (text::format_bytes(free), text::format_bytes(need));
        let message = format!(
            "not enough free space in {}: {free} is free, and the snapshot needs about {need}",
            existing_dir.display()
        );
        return Err(Failure::refused(message)
            .remedy("free up disk space, or export to another file system"));
    }
    Ok(())
}

/// A snapshot file that was written and verified.
struct ExportedSnapshot<'a> {
    source: &'a Source,
    /// The source's revision, before any bump.
    revision: Revision,
    path: &'a Path,
    database: Database,
    digest: Sha256Digest,
    hash: HashKv,
    is_compacted: bool,
    bump: Option<Bump>,
}

fn export<'a>(
    context: &Context,
    history: &CompactedSource<'a>,
    bump: Option<Bump>,
    path: &'a Path,
    progress: &Progress,
) -> Result<ExportedSnapshot<'a>, Failure> {
    let backend = history.source.backend()?;
    let layout = page_layout(backend.db().page_size())?;
    let mut snapshot = NewSnapshot::create(&RealDisk, path)?;
    let write = || {
        history.write(&backend, &progress.stop, |content| {
            Ok(snapshot.write_database(content, bump, layout, progress)?)
        })
    };
    let written = || progress.written.load(Ordering::Relaxed);
    let database = context.with_progress("exporting", None, written, write)?;
    snapshot.close()?;
    let part = snapshot.part().to_owned();
    let read = AtomicU64::new(0);
    let verify = || {
        std::thread::scope(|threads| {
            let proven = threads.spawn(|| verify_export(&part, history));
            let digest = file_digest(&part, &progress.stop, &read);
            let panicked = |_| {
                Err(Failure::new(
                    Code::Failed,
                    "internal error: the thread that verifies the snapshot panicked",
                ))
            };
            (digest, proven.join().unwrap_or_else(panicked))
        })
    };
    let position = || read.load(Ordering::Relaxed);
    let (digest, hash) = context.with_progress("verifying", Some(database.size), position, verify);
    let (digest, hash) = (digest?, hash?);
    snapshot.append_digest(&digest)?;
    snapshot.publish()?;
    Ok(ExportedSnapshot {
        source: history.source,
        revision: match archive_point(history.source) {
            Some(point) => point.revision(),
            None => backend.facts()?.revision(),
        },
        path,
        database,
        digest,
        hash,
        is_compacted: history.compact_revision.is_some(),
        bump,
    })
}

/// Checks every page and key version of the written file, and compares its HashKV with the
/// backup's.
fn verify_export(part: &Path, history: &CompactedSource<'_>) -> Result<HashKv, Failure> {
    let point = archive_point(history.source);
    let file = FileSource::open(part).map_err(|error| Failure::io("reading", part, &error))?;
    let backend = Backend::open(file)?;
    let status = backend.status(KeyCount::Computed)?;
    let hash = backend.hash_kv(&history.hash_request())?;
    let known = match point.filter(|_| history.compact_revision.is_none()) {
        None => Some(history.expected_hash()?.hash),
        // If no hash was recorded at this revision, only the structure can be checked.
        Some(point) => point.is_exactly_base().then_some(point.base.hash),
    };
    if status.is_sound() && known.is_none_or(|known| known == hash.hash) {
        return Ok(hash);
    }
    let message = format!(
        "verification of the exported snapshot failed: it is corrupt or differs from the backup \
         (HashKV {}{})",
        hash.hash,
        known.map_or_else(String::new, |known| format!(", expected {known}"))
    );
    let failure = Failure::new(Code::BadData, message);
    Err(match point {
        Some(_) => failure.remedy(advice!(
            "run ",
            suggest::verify_archive(),
            " to find the problem in the archive"
        )),
        None => failure.of_kind(FailureKind::CorruptDatabase).remedy("use another backup"),
    })
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ExportJson<'a> {
    file: String,
    object: Option<&'a str>,
    revision: i64,
    time: Option<String>,
    #[serde(rename = "reckoned")]
    is_time_estimated: bool,
    records: u64,
    unknown_leases: u64,
    total_size: u64,
    sha256: String,
    hash: u32,
    compact_revision: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    bumped_revision: Option<i64>,
}

impl ExportedSnapshot<'_> {
    fn compact_revision(&self) -> i64 {
        self.hash.compact_revision.map_or(-1, Revision::get)
    }

    /// What the HashKV of the file was compared with.
    fn describe_hash_check(&self) -> String {
        let Some(point) = archive_point(self.source) else {
            return "matches the source".to_owned();
        };
        if self.is_compacted {
            let compact = self.compact_revision();
            format!("OK: matches the archive's data; compact revision {compact}")
        } else if !point.is_exactly_base() {
            "not compared with etcd's own HashKV, which was not recorded at this revision. This \
             is not an error"
                .to_owned()
        } else if point.base.erased > 0 {
            "differs from the hash of the original snapshot, because etcd keys were erased"
                .to_owned()
        } else {
            "matches the original snapshot".to_owned()
        }
    }
}

impl Report for ExportedSnapshot<'_> {
    const FIELDS: &'static [Field] = &[
        ("file", "File"),
        ("object", "Object"),
        ("revision", "Revision"),
        ("time", "Time"),
        ("reckoned", "Reckoned"),
        ("records", "Records"),
        ("unknownLeases", "Unknown leases"),
        ("totalSize", "Size"),
        ("sha256", "SHA-256"),
        ("hash", "Hash"),
        ("compactRevision", "Compact revision"),
        ("bumpedRevision", "Bumped revision"),
    ];

    fn json(&self) -> impl Serialize {
        let point = archive_point(self.source);
        ExportJson {
            file: self.path.display().to_string(),
            object: point.map(|point| &*point.entry.name),
            revision: self.revision.get(),
            time: point.map(ArchivePoint::time).or(self.source.taken_at).map(format_time),
            is_time_estimated: point.is_some_and(|point| point.is_time_estimated),
            records: self.database.records,
            unknown_leases: self.database.unknown_leases,
            total_size: self.database.size,
            sha256: self.digest.to_string(),
            hash: self.hash.hash,
            compact_revision: self.compact_revision(),
            bumped_revision: self.bump.map(|bump| bump.to.get()),
        }
    }

    fn simple(&self) -> String {
        format!("Snapshot exported to {}", self.path.display())
    }

    fn text(&self) -> String {
        let revision = match archive_point(self.source) {
            Some(point) => format!("{}, as of {}", self.revision, point.describe_time()),
            None => self.revision.to_string(),
        };
        let mut lines = vec![
            ("exported", self.path.display().to_string()),
            ("revision", revision),
            ("key versions", group_digits(self.database.records)),
            ("size", text::format_bytes(self.database.size)),
            ("SHA-256", self.digest.to_string()),
            ("HashKV", format!("{} ({})", self.hash.hash, self.describe_hash_check())),
        ];
        if self.database.unknown_leases > 0 {
            let leases = group_digits(self.database.unknown_leases);
            let text = format!(
                "{leases} with an unknown TTL, which will expire {UNKNOWN_LEASE_S} s after etcd \
                 starts"
            );
            lines.push(("leases", text));
        }
        if let Some(Bump { amount, to }) = self.bump {
            let amount = group_digits(amount);
            let text =
                format!("by {amount} to {to}; all earlier revisions are marked as compacted");
            lines.insert(2, ("bumped", text));
        }
        text::key_value_lines(&lines)
    }
}
