//! The backup that a cluster may be brought back from.

use super::RecoverArgs;
use crate::archive::{Point, parse_source, shown};
use crate::failure::Failure;
use crate::member::VotersAt;
use crate::restore::Keep;
use crate::source::{Access, Kind, Source, Users, database_in};
use clap::ValueEnum;
use rekindle_archive::format::header::Moment;
use rekindle_etcd::{Changed, Revision};
use rekindle_recovery::recover;
use std::ffi::OsString;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::sync::Arc;
use tempfile::TempPath;

/// It, and the words with which each host restores it.
#[derive(Clone, Debug)]
pub(super) struct Backup {
    pub name: String,
    pub revision: i64,
    /// The highest revision that is known where it comes from.
    pub highest: i64,
    /// Somebody has named this very point of an archive.
    pub is_named: bool,
    /// When it was so, of an archive's.
    pub time: Option<Moment>,
    /// What the archive itself has behind it; none where that is too much to look at, or it is no archive's.
    pub changed: Option<Changed>,
    /// The compact revision that the change log has recorded for it, if that is above its base backup's.
    pub compact_revision: Option<i64>,
    pub words: Vec<OsString>,
    /// The voters at the restore point, and at the archive's newest base backup.
    pub voters: Vec<VotersAt>,
    /// It is a file, which other hosts have not got.
    pub file: Option<PathBuf>,
    /// The data directory that the file lies in, if it does.
    pub directory: Option<Directory>,
    /// What the file goes with.
    _held: Option<Arc<Held>>,
}

/// What is there as long as somebody holds it.
#[derive(Debug)]
#[expect(dead_code, reason = "only held to keep the file alive")]
enum Held {
    /// A file that was brought here from a host.
    Brought(TempPath),
    /// The file that was looked at. Where it was packed, sealed or in a store it has no name.
    Opened(File),
}

/// A stopped member's data directory: what a fence has set aside, say.
#[derive(Clone, Debug)]
pub(super) struct Directory {
    pub path: PathBuf,
    pub wal: Option<PathBuf>,
    /// So many entries of its log are not in its database.
    pub beyond: u64,
}

/// Another point of an archive than the newest is named.
pub(super) fn names_a_point(args: &RecoverArgs) -> Result<bool, Failure> {
    if args.source.is_none() && args.store.storage_provider.is_none() {
        return Ok(false);
    }
    let point = Point::of(&args.point, crate::archive::now())?;
    let place = args.store.source(args.source.as_deref())?.display().to_string();
    let named = || Ok::<_, Failure>(parse_source(&place, &args.store)?.map(|it| it.1));
    let point = point.map_or_else(named, |point| Ok(Some(point)))?;
    Ok(point.is_some_and(|point| point != Point::Latest))
}

/// The arguments of `restore` that select the same point on every host.
fn point_words(place: &str, base: &crate::source::ArchivedBase) -> Vec<OsString> {
    if let Some(point) = &base.pinned {
        return vec![format!("{place}@{point}").into()];
    }
    let revision = base.revision().get().to_string();
    let timeline = base.entry.header.facts.timeline.to_string();
    [place, "--to-revision", &revision, "--timeline", &timeline].map(OsString::from).to_vec()
}

impl Backup {
    /// What the command was told to take.
    pub(super) fn find(args: &RecoverArgs) -> Result<Self, Failure> {
        let path = args.store.source(args.source.as_deref())?;
        let access = Access {
            store: &args.store,
            spool: args.spool.directory(),
            keys: &args.keys,
            point: Some(&args.point),
            users: Users::Accepted(args.accept_auth_from.map(Into::into)),
        };
        let wal = args.source_wal_dir.clone();
        let source = Source::open_any(&path, wal.as_deref(), &access)?;
        if !args.skip_hash_check {
            source.require_hash()?;
        }
        let facts = source.backend()?.facts().map_err(Failure::from)?;
        let voters = VotersAt::of_source(&source)?;
        let name = path.display().to_string();
        let mut words: Vec<OsString> = Vec::new();
        if let Kind::Base(base) = &source.kind {
            let place = name.rsplit_once('@').map_or(&*name, |it| it.0);
            let (revision, time) = (base.revision().get(), base.time());
            words.extend(point_words(place, base));
            if let Some(which) = args.accept_auth_from.and_then(|it| it.to_possible_value()) {
                words.extend(["--accept-auth-from".into(), which.get_name().into()]);
            }
            words.extend(args.skip_hash_check.then(|| "--skip-hash-check".into()));
            crate::restore::for_words(&args.store, &args.keys, &mut words);
            return Ok(Self {
                name: format!("{place}@{revision} of {}", shown(time)),
                revision,
                highest: base.archive.highest_revision()?.get(),
                is_named: names_a_point(args)?,
                time: Some(time),
                // What it costs is good to know, and no condition.
                changed: base.changed_since().ok().flatten(),
                compact_revision: Keep::AsCluster
                    .compact_revision(&source, &facts)?
                    .map(Revision::get),
                words,
                voters,
                file: None,
                directory: None,
                _held: None,
            });
        }
        let revision = facts.revision().get();
        words.push("-".into());
        let skip = !matches!(source.kind, Kind::Snapshot(_));
        words.extend(skip.then(|| "--skip-hash-check".into()));
        let Kind::DataDir(log) = &source.kind else {
            let opened = source.file().map(File::try_clone).transpose();
            let opened = opened.map_err(|error| Failure::io("opening", &path, &error))?;
            // Whatever it was packed in, this is a snapshot.
            let fd = opened.as_ref().map(|file| format!("/proc/self/fd/{}", file.as_raw_fd()));
            let (file, _held) =
                (fd.map(PathBuf::from), opened.map(|it| Arc::new(Held::Opened(it))));
            return Ok(Self { words, voters, file, _held, ..Self::named(name, revision) });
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
        let file = Some(database_in(&path)?);
        let directory = Some(Directory { path, wal, beyond });
        // Nobody names a directory that was set aside but to have that back.
        Ok(Self { is_named: true, words, voters, file, directory, ..Self::named(name, revision) })
    }

    /// The data of a host, which are in a file now.
    pub(super) fn of_host(name: String, revision: i64, file: TempPath) -> Self {
        let (words, path) = (vec!["-".into()], file.to_path_buf());
        let _held = Some(Arc::new(Held::Brought(file)));
        Self { words, file: Some(path), _held, ..Self::named(name, revision) }
    }

    fn named(name: String, revision: i64) -> Self {
        let (is_named, time, changed) = (false, None, None);
        let (words, voters) = (Vec::new(), Vec::new());
        let (file, directory, _held) = (None, None, None);
        let highest = revision;
        Self {
            name,
            revision,
            highest,
            is_named,
            time,
            changed,
            compact_revision: None,
            words,
            voters,
            file,
            directory,
            _held,
        }
    }

    pub(super) fn facts(&self) -> recover::Backup {
        recover::Backup { revision: self.revision, is_named: self.is_named }
    }
}
