//! The backup that a cluster can be recovered from.

use super::RecoverOptions;
use crate::member::restore_source::{exact_point, storage_for_restore};
use crate::member::{ReplayReport, VotersAt};
use crate::plan::recover;
use rekindle_archive::format::header::Moment;
use rekindle_archive::points::Selector;
use rekindle_etcd::Revision;
use rekindle_ops::context::Context;
use rekindle_ops::error::Failure;
use rekindle_ops::options::PointOptions;
use rekindle_ops::restore::later_changes;
use rekindle_ops::restore::{KeepHistory, Original, RestoreOptions};
use rekindle_ops::source::point::{parse_source, selector_from_options};
use rekindle_ops::source::{
    ArchivePoint, AuthPolicy, Source, SourceKind, SourceOptions, WalFault, find_database,
};
use rekindle_ops::time::format_time;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::sync::Arc;
use tempfile::TempPath;

/// A restore source, with the options that make each host restore it.
#[derive(Clone, Debug)]
pub(super) struct RecoveryBackup {
    pub name: String,
    pub revision: i64,
    /// The cluster ID. Only an archive has one.
    cluster: Option<u64>,
    /// The highest revision known to the source's archive, or the source's own revision.
    pub highest_revision: i64,
    /// Whether the user selected this exact source, so that it takes precedence over the hosts'
    /// data.
    pub is_explicit: bool,
    /// Whether the backup was made from a member's corrupt data.
    pub is_salvaged: bool,
    /// Time of the restore point. Only an archive has one.
    pub time: Option<Moment>,
    /// Later changes in the archive. `None` if there are too many to scan, or if the source is not
    /// an archive.
    pub later_changes: Vec<String>,
    /// The compact revision that the change log has recorded for the restore point, if it is above
    /// that of the base backup.
    pub compact_revision: Option<i64>,
    /// The options that select this backup. They have no source if `file` is sent to the hosts.
    pub restore: RestoreOptions,
    /// The voters at the restore point, and at the archive's newest base backup.
    pub voters: Vec<VotersAt>,
    /// The original, if a copy is restored. Its members are then not among `voters`.
    pub original: Option<Original>,
    /// A local file that must be sent to the other hosts.
    pub file: Option<PathBuf>,
    /// The data directory that contains `file`, if the source is a data directory.
    pub directory: Option<SourceDataDir>,
    /// Keeps `file` alive.
    _file_guard: Option<Arc<FileGuard>>,
}

/// A file that exists only as long as this value does.
#[derive(Debug)]
#[expect(dead_code, reason = "only held to keep the file alive")]
enum FileGuard {
    /// A temporary file fetched from a host.
    Fetched(TempPath),
    /// The open source file. It has no path if it was unpacked, decrypted or downloaded.
    Opened(File),
}

/// A stopped member's data directory, such as one that a fence moved aside.
#[derive(Clone, Debug)]
pub(super) struct SourceDataDir {
    pub path: PathBuf,
    pub wal: Option<PathBuf>,
    /// Number of WAL entries that are not in the database.
    pub unapplied_entries: u64,
    /// What a replay without etcd achieves on them.
    pub replay: Option<ReplayReport>,
    /// The fault of the WAL, if it may have destroyed writes that the database lacks.
    pub wal_loss: Option<WalFault>,
}

/// Whether the options select a restore point other than the latest.
pub(super) fn selects_point(context: &Context, options: &RecoverOptions) -> Result<bool, Failure> {
    if options.source.is_none() && options.store.storage_provider.is_none() {
        return Ok(false);
    }
    let point = selector_from_options(&options.point, rekindle_ops::time::now())?;
    let location = options.store.source_path(options.source.as_deref())?.display().to_string();
    let named =
        || Ok::<_, Failure>(parse_source(context, &location, &options.store)?.map(|it| it.1));
    let point = point.map_or_else(named, |point| Ok(Some(point)))?;
    Ok(point.is_some_and(|point| point != Selector::default()))
}

/// Whether the user named a restore point, which may be the latest.
pub(super) fn names_point(context: &Context, options: &RecoverOptions) -> Result<bool, Failure> {
    let source = options.source.as_ref().filter(|source| !source.exists());
    let names_latest = source.is_some_and(|source| source.to_string_lossy().ends_with("@latest"));
    Ok(names_latest || options.point.moment.latest || selects_point(context, options)?)
}

/// The options that restore the same point of the archive at `location` on every host.
fn archive_restore_options(
    options: &RecoverOptions,
    location: &str,
    base: &ArchivePoint,
) -> RestoreOptions {
    let (source, point) = match &base.pinned_spec {
        Some(spec) => (format!("{location}@{spec}"), PointOptions::default()),
        None => (
            location.to_owned(),
            exact_point(base.revision().get(), base.entry.header.facts.timeline),
        ),
    };
    RestoreOptions {
        source: Some(source.into()),
        point,
        accept_auth_from: options.accept_auth_from,
        skip_hash_check: options.data.skip_hash_check,
        store: storage_for_restore(&options.store),
        keys: options.keys.clone(),
        ..RestoreOptions::default()
    }
}

impl RecoveryBackup {
    /// Opens the backup at `path`. Its `name` is stored on the hosts and compared
    /// when a recovery resumes, so that format must not change.
    pub(super) fn open(
        context: &Context,
        options: &RecoverOptions,
        path: PathBuf,
    ) -> Result<Self, Failure> {
        let mut backup = Self::open_path(context, options, path)?;
        backup.is_explicit &= !options.data.unless_newer;
        if let Some(label) = &options.interrupted.source_label {
            backup.name.clone_from(label);
        }
        Ok(backup)
    }

    fn open_path(
        context: &Context,
        options: &RecoverOptions,
        path: PathBuf,
    ) -> Result<Self, Failure> {
        let access = SourceOptions {
            store: &options.store,
            spool: options.spool.directory(),
            keys: &options.keys,
            point: Some(&options.point),
            auth_policy: AuthPolicy::Enforce(options.accept_auth_from),
        };
        let wal = options.data.source_wal_dir.clone();
        let source = Source::open_any(context, &path, wal.as_deref(), &access)?;
        if !options.data.skip_hash_check {
            source.require_hash()?;
        }
        let facts = source.backend()?.facts().map_err(Failure::from)?;
        let original = options.copy.then(|| Original::of(&source)).transpose()?;
        let voters = if options.copy { Vec::new() } else { VotersAt::from_source(&source)? };
        if let Some(warning) = rekindle_ops::at_rest::restore_warning(context, &source) {
            context.warn(warning);
        }
        let name = path.display().to_string();
        if let SourceKind::Base(base) = &source.kind {
            let location = name.rsplit_once('@').map_or(&*name, |it| it.0);
            let (revision, time) = (base.revision().get(), base.time());
            return Ok(Self {
                name: format!("{location}@{revision} of {}", format_time(time)),
                revision,
                cluster: Some(base.entry.cluster().0),
                highest_revision: base.archive.highest_revision()?.get(),
                is_explicit: names_point(context, options)?,
                is_salvaged: false,
                time: Some(time),
                later_changes: later_changes::describe(context, base),
                compact_revision: KeepHistory::AsInCluster
                    .compact_revision(&source, &facts)?
                    .map(Revision::get),
                restore: archive_restore_options(options, location, base),
                voters,
                original,
                file: None,
                directory: None,
                _file_guard: None,
            });
        }
        let revision = facts.revision().get();
        let skip_hash_check = !matches!(source.kind, SourceKind::Snapshot(_));
        let restore = RestoreOptions { skip_hash_check, ..RestoreOptions::default() };
        let SourceKind::DataDir(log) = &source.kind else {
            let opened = source.file().map(File::try_clone).transpose();
            let opened = opened.map_err(|error| Failure::io("opening", &path, &error))?;
            // The open file is a plain snapshot, however the source was packed.
            let fd = opened.as_ref().map(|file| format!("/proc/self/fd/{}", file.as_raw_fd()));
            let (file, _file_guard) =
                (fd.map(PathBuf::from), opened.map(|it| Arc::new(FileGuard::Opened(it))));
            // With this flag, the user wants the snapshot instead of the data of the cluster.
            let is_explicit = options.allow_healthy_cluster;
            return Ok(Self {
                is_explicit,
                restore,
                voters,
                original,
                file,
                _file_guard,
                ..Self::new(name, revision)
            });
        };
        if log.segments == 0 {
            let message =
                format!("no WAL found for {name}: writes that are only in the WAL would be lost");
            return Err(Failure::refused(message).remedy(
                "add --source-wal-dir DIR. If the WAL is lost, restore only the database: \
                 DIR/member/snap/db --skip-hash-check",
            ));
        }
        let applied = facts.consistent_index.unwrap_or_default();
        let file = Some(find_database(&path)?);
        let replay = ReplayReport::of(&source)?;
        let revision = replay.as_ref().map_or(revision, |replay| replay.revision);
        let unapplied_entries = log.state.beyond(applied);
        let wal_loss = log.loss(applied);
        let directory = Some(SourceDataDir { path, wal, unapplied_entries, replay, wal_loss });
        // Giving a data directory always means that exactly this data should be restored.
        Ok(Self {
            is_explicit: true,
            restore,
            voters,
            original,
            file,
            directory,
            ..Self::new(name, revision)
        })
    }

    /// A backup made of a host's database, which was fetched into `file`.
    pub(super) fn from_host(name: String, revision: i64, file: TempPath) -> Self {
        let path = file.to_path_buf();
        let _file_guard = Some(Arc::new(FileGuard::Fetched(file)));
        Self { file: Some(path), _file_guard, ..Self::new(name, revision) }
    }

    /// A backup made of a host's salvaged data, which was fetched into `file`.
    pub(super) fn from_salvage(name: String, file: TempPath) -> Result<Self, Failure> {
        let source = Source::open(&file, None)?;
        let revision = source.backend()?.facts()?.revision().get();
        let voters = VotersAt::from_source(&source)?;
        Ok(Self {
            is_explicit: true,
            is_salvaged: true,
            voters,
            ..Self::from_host(name, revision, file)
        })
    }

    pub(super) fn is_archive(&self) -> bool {
        self.file.is_none()
    }

    /// Makes `options` select exactly this backup, whatever reaches its archive later.
    pub(super) fn pin(&self, options: &mut RecoverOptions) {
        options.data.from = Some("backup".to_owned());
        options.data.unless_newer = false;
        if self.is_archive() {
            options.source.clone_from(&self.restore.source);
            options.point = self.restore.point.clone();
            options.store = self.restore.store.clone();
        }
    }

    fn new(name: String, revision: i64) -> Self {
        Self {
            name,
            revision,
            cluster: None,
            highest_revision: revision,
            is_explicit: false,
            is_salvaged: false,
            time: None,
            later_changes: Vec::new(),
            compact_revision: None,
            restore: RestoreOptions::default(),
            voters: Vec::new(),
            original: None,
            file: None,
            directory: None,
            _file_guard: None,
        }
    }

    pub(super) fn facts(&self) -> recover::BackupFacts {
        let Self { revision, cluster, is_explicit, .. } = *self;
        recover::BackupFacts { revision, cluster, is_explicit }
    }
}
