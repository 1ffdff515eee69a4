//! The backup that a cluster can be recovered from.

use super::RecoverArgs;
use crate::ops::access::archive::parse_source;
use crate::ops::error::Failure;
use crate::ops::restore::KeepHistory;
use crate::ops::source::point::PointSpec;
use crate::ops::source::{AuthPolicy, Source, SourceKind, SourceOptions, find_database};
use crate::ops::time::format_time;
use crate::recovery::member::VotersAt;
use clap::ValueEnum;
use rekindle_archive::format::header::Moment;
use rekindle_etcd::{Changed, Revision};
use rekindle_recovery::plan::recover;
use std::ffi::OsString;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::sync::Arc;
use tempfile::TempPath;

/// A restore source, with the arguments that make each host restore it.
#[derive(Clone, Debug)]
pub(super) struct RecoveryBackup {
    pub name: String,
    pub revision: i64,
    /// The highest revision known to the source's archive, or the source's own revision.
    pub highest_revision: i64,
    /// Whether the user selected this exact source, so that it takes precedence over the hosts'
    /// data.
    pub is_explicit: bool,
    /// Time of the restore point. Only an archive has one.
    pub time: Option<Moment>,
    /// Later changes in the archive. `None` if there are too many to scan, or if the source is not
    /// an archive.
    pub later_changes: Option<Changed>,
    /// The compact revision that the change log has recorded for it, if that is above its base backup's.
    pub compact_revision: Option<i64>,
    pub restore_args: Vec<OsString>,
    /// The voters at the restore point, and at the archive's newest base backup.
    pub voters: Vec<VotersAt>,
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
}

/// Whether the arguments select a restore point other than the latest.
pub(super) fn selects_point(args: &RecoverArgs) -> Result<bool, Failure> {
    if args.source.is_none() && args.store.storage_provider.is_none() {
        return Ok(false);
    }
    let point = PointSpec::from_args(&args.point, crate::ops::time::now())?;
    let place = args.store.source_path(args.source.as_deref())?.display().to_string();
    let named = || Ok::<_, Failure>(parse_source(&place, &args.store)?.map(|it| it.1));
    let point = point.map_or_else(named, |point| Ok(Some(point)))?;
    Ok(point.is_some_and(|point| point != PointSpec::Latest))
}

/// The arguments of `restore` that select the same point on every host.
fn point_args(place: &str, base: &crate::ops::source::ArchivePoint) -> Vec<OsString> {
    if let Some(point) = &base.pinned_spec {
        return vec![format!("{place}@{point}").into()];
    }
    let revision = base.revision().get().to_string();
    let timeline = base.entry.header.facts.timeline.to_string();
    [place, "--to-revision", &revision, "--timeline", &timeline].map(OsString::from).to_vec()
}

impl super::Recovery<'_> {
    /// Opens the backup and inspects the hosts. Without a named backup, the configuration's only
    /// archive is used if no host has data.
    pub(super) fn find_sources(
        &self,
        source: Option<PathBuf>,
    ) -> Result<(Option<RecoveryBackup>, Vec<crate::recovery::member::HostReport>), Failure> {
        let backup = source.map(|path| RecoveryBackup::open(self.args, path)).transpose()?;
        let seen = self.inspect_hosts(backup.as_ref())?;
        self.is_activated
            .fetch_or(seen.iter().any(|it| it.opened), std::sync::atomic::Ordering::Relaxed);
        let has_nothing = backup.is_none() && seen.iter().all(|it| !it.runs && it.data.is_none());
        match crate::ops::configured::cluster().map(|cluster| &cluster.archives[..]) {
            Some([archive]) if has_nothing && self.args.from.is_none() => {
                self.find_sources(Some(archive.place.clone().into()))
            }
            _ => Ok((backup, seen)),
        }
    }
}

impl RecoveryBackup {
    /// Opens the backup at `path`. Its `name` is stored on the hosts and compared
    /// when a recovery resumes, so that format must not change.
    pub(super) fn open(args: &RecoverArgs, path: PathBuf) -> Result<Self, Failure> {
        let access = SourceOptions {
            store: &args.store,
            spool: args.spool.directory(),
            keys: &args.keys,
            point: Some(&args.point),
            auth_policy: AuthPolicy::Enforce(args.accept_auth_from.map(Into::into)),
        };
        let wal = args.source_wal_dir.clone();
        let source = Source::open_any(&path, wal.as_deref(), &access)?;
        if !args.skip_hash_check {
            source.require_hash()?;
        }
        let facts = source.backend()?.facts().map_err(Failure::from)?;
        let voters = VotersAt::from_source(&source)?;
        let name = path.display().to_string();
        let mut words: Vec<OsString> = Vec::new();
        if let SourceKind::Base(base) = &source.kind {
            let place = name.rsplit_once('@').map_or(&*name, |it| it.0);
            let (revision, time) = (base.revision().get(), base.time());
            words.extend(point_args(place, base));
            if let Some(which) = args.accept_auth_from.and_then(|it| it.to_possible_value()) {
                words.extend(["--accept-auth-from".into(), which.get_name().into()]);
            }
            words.extend(args.skip_hash_check.then(|| "--skip-hash-check".into()));
            crate::ops::restore::append_archive_flags(&args.store, &args.keys, &mut words);
            return Ok(Self {
                name: format!("{place}@{revision} of {}", format_time(time)),
                revision,
                highest_revision: base.archive.highest_revision()?.get(),
                is_explicit: selects_point(args)?,
                time: Some(time),
                // The later changes are informative only, so an error is ignored.
                later_changes: base.changed_since().ok().flatten(),
                compact_revision: KeepHistory::AsInCluster
                    .compact_revision(&source, &facts)?
                    .map(Revision::get),
                restore_args: words,
                voters,
                file: None,
                directory: None,
                _file_guard: None,
            });
        }
        let revision = facts.revision().get();
        words.push("-".into());
        let skip = !matches!(source.kind, SourceKind::Snapshot(_));
        words.extend(skip.then(|| "--skip-hash-check".into()));
        let SourceKind::DataDir(log) = &source.kind else {
            let opened = source.file().map(File::try_clone).transpose();
            let opened = opened.map_err(|error| Failure::io("opening", &path, &error))?;
            // The open file is a plain snapshot, however the source was packed.
            let fd = opened.as_ref().map(|file| format!("/proc/self/fd/{}", file.as_raw_fd()));
            let (file, _file_guard) =
                (fd.map(PathBuf::from), opened.map(|it| Arc::new(FileGuard::Opened(it))));
            return Ok(Self {
                restore_args: words,
                voters,
                file,
                _file_guard,
                ..Self::new(name, revision)
            });
        };
        if log.segments == 0 {
            let what =
                format!("no WAL found for {name}: writes that are only in the WAL would be lost");
            return Err(Failure::refused(what).remedy(
                "add --source-wal-dir DIR. If the WAL is lost, restore only the database: \
                 DIR/member/snap/db --skip-hash-check",
            ));
        }
        let beyond = log.state.beyond(facts.consistent_index.unwrap_or_default());
        let file = Some(find_database(&path)?);
        let directory = Some(SourceDataDir { path, wal, unapplied_entries: beyond });
        // Giving a data directory always means that exactly this data should be restored.
        Ok(Self {
            is_explicit: true,
            restore_args: words,
            voters,
            file,
            directory,
            ..Self::new(name, revision)
        })
    }

    /// A backup made of a host's database, which was fetched into `file`.
    pub(super) fn from_host(name: String, revision: i64, file: TempPath) -> Self {
        let (words, path) = (vec!["-".into()], file.to_path_buf());
        let _file_guard = Some(Arc::new(FileGuard::Fetched(file)));
        Self { restore_args: words, file: Some(path), _file_guard, ..Self::new(name, revision) }
    }

    fn new(name: String, revision: i64) -> Self {
        let (is_named, time, changed) = (false, None, None);
        let (words, voters) = (Vec::new(), Vec::new());
        let (file, directory, _file_guard) = (None, None, None);
        let highest = revision;
        Self {
            name,
            revision,
            highest_revision: highest,
            is_explicit: is_named,
            time,
            later_changes: changed,
            compact_revision: None,
            restore_args: words,
            voters,
            file,
            directory,
            _file_guard,
        }
    }

    pub(super) fn facts(&self) -> recover::BackupFacts {
        recover::BackupFacts { revision: self.revision, is_explicit: self.is_explicit }
    }
}
