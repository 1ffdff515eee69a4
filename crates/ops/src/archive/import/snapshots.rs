//! Imports plain snapshots from cron jobs, k3s, OpenShift or Talos. Each becomes one restore point.

use super::ImportOptions;
use crate::runtime::context::Context;
use crate::runtime::error::{Failure, host_files_failure};
use crate::runtime::options::{ReadKeyOptions, StorageOptions};
use crate::runtime::report::Output;
use crate::runtime::text::{self, group_digits};
use crate::runtime::time::format_time;
use crate::source::folder::{backup_time, list_backups};
use crate::source::foreign::ingest::Importer;
use crate::source::{AuthPolicy, Source, SourceOptions, split_entry};
use rekindle_archive::format::files::{FileEntry, FileKind, HostFilesBackup, MAX_FILES_BYTES};
use rekindle_archive::format::header::{Moment, ObjectFacts};
use rekindle_archive::{Archive, Location, Store};
use rekindle_etcd::{ClusterId, MemberId};
use rekindle_import::{Codec, KOPS_META, TarContents, TarKind, time_from_name, untar};
use rekindle_os::command::ShellCommand;
use rekindle_protocol::exit::Code;
use std::collections::BTreeSet;
use std::io::{BufReader, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

/// Suffixes of files that are often stored next to snapshots: checksums, notes and partial saves.
const SIDECAR_SUFFIXES: [&str; 12] = [
    KOPS_META,
    ".sha256",
    ".sha256sum",
    ".sha1",
    ".md5",
    ".json",
    ".txt",
    ".log",
    ".yaml",
    ".yml",
    ".part",
    ".tmp",
];
/// Milliseconds by which a file must be newer than the time in its name to count as a copy. Two
/// days allow for names with no time of day, in any time zone.
const COPY_THRESHOLD_MS: i64 = 2 * 24 * 3600 * 1000;
/// Name prefix of the tar file that OpenShift's `cluster-backup.sh` writes next to a snapshot.
/// `RESOURCES_ROOT` is the directory that its contents came from.
const RESOURCES_PREFIX: &str = "static_kuberesources";
const RESOURCES_ROOT: &str = "/etc/kubernetes";
/// The host name under which OpenShift's files are stored, because the backup does not record the
/// real one.
pub(super) const OPENSHIFT_HOST: &str = "openshift";

/// A file or object that may be imported.
#[derive(Debug)]
struct ImportCandidate {
    name: String,
    /// The full path or URL.
    path: PathBuf,
    /// Time at which the backup was taken.
    taken_at: Moment,
    /// Whether the file was modified long after the time in its name, so that `taken_at` comes from the
    /// name.
    is_copy: bool,
}

/// The importable files found at one location.
pub(super) struct PlainSnapshots {
    store: Store,
    /// Snapshot candidates, oldest first.
    snapshots: Vec<ImportCandidate>,
    /// OpenShift's `static_kuberesources` tar files.
    resources: Vec<ImportCandidate>,
}

impl PlainSnapshots {
    /// Lists snapshot candidates by name. Subdirectories may belong to other clusters, so they are
    /// searched only for the backup folders of kOps and kubespray.
    pub(super) fn find(
        context: &Context,
        location: &Location,
        store: &StorageOptions,
    ) -> Result<Self, Failure> {
        let (options, (store, names)) = (store, Self::list(context, location, store)?);
        let mut names: Vec<_> = names.into_iter().filter(|name| may_be_snapshot(name)).collect();
        if names.is_empty() {
            names = list_backups(context, location, options)?;
        }
        let mut found: Vec<ImportCandidate> = Vec::new();
        // A timestamp that all names share cannot be the backup time.
        let snapshots = names.iter().filter(|name| !name.starts_with(RESOURCES_PREFIX));
        let times: Vec<_> = snapshots.map(|name| time_from_name(name)).collect();
        let is_own = times.len() == 1 || times.iter().collect::<BTreeSet<_>>().len() > 1;
        for name in names {
            let path = PathBuf::from(store.full_name(&name));
            let at = match location {
                Location::Directory(_) => modified_time(&path)?,
                Location::Bucket { .. } => store.modified(&name)?,
            };
            // OpenShift's files have the time of the snapshot that they were saved with.
            let snapshot = name.replace(RESOURCES_PREFIX, "snapshot");
            let snapshot =
                if snapshot == name { snapshot } else { snapshot.replace(".tar.gz", ".db") };
            let stated = backup_time(context, &store.full_name(&snapshot), options);
            let named = plausible_time(&name, at).filter(|_| is_own && stated.is_none());
            found.push(ImportCandidate {
                name,
                path,
                taken_at: stated.or(named).unwrap_or(at),
                is_copy: named.is_some(),
            });
        }
        found.sort_by(|a, b| (a.taken_at, &a.name).cmp(&(b.taken_at, &b.name)));
        let (resources, snapshots) =
            found.into_iter().partition(|it| it.base_name().starts_with(RESOURCES_PREFIX));
        Ok(Self { store, snapshots, resources })
    }

    /// The files directly in `location`, or the one file that it names.
    fn list(
        context: &Context,
        location: &Location,
        store: &StorageOptions,
    ) -> Result<(Store, Vec<String>), Failure> {
        let store = store.clone().read_only();
        Ok(match location {
            Location::Directory(path) if path.is_file() => {
                let parent = path.parent().filter(|it| !it.as_os_str().is_empty());
                let parent = parent.unwrap_or(Path::new(".")).to_owned();
                (
                    store.open(context, &Location::Directory(parent))?,
                    file_name(path).into_iter().collect(),
                )
            }
            Location::Directory(path) => {
                let failed = |error| Failure::io("listing", path, &error);
                let mut names = Vec::new();
                for entry in std::fs::read_dir(path).map_err(failed)? {
                    let file = entry.map_err(failed)?.path();
                    match file.metadata() {
                        Ok(found) if found.is_file() => names.extend(file_name(&file)),
                        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                            return Err(Failure::io("inspecting", &file, &error));
                        }
                        _ => {}
                    }
                }
                (store.open(context, location)?, names)
            }
            Location::Bucket { .. } => {
                let below = store.open(context, location)?;
                let names: Vec<_> = below.list("")?.into_iter().map(|it| it.name).collect();
                match location.split_object() {
                    // The URL names a single object.
                    Some((folder, name)) if names.is_empty() => {
                        (store.open(context, &folder)?, vec![name])
                    }
                    _ => (below, names.into_iter().filter(|it| !it.contains('/')).collect()),
                }
            }
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.snapshots.is_empty()
    }

    /// Formats the import plan for display.
    pub(super) fn plan_text(&self) -> String {
        let line = |it: &ImportCandidate| {
            let how = if it.is_copy {
                "  (this file is a copy, so the backup time was read from its name)"
            } else {
                ""
            };
            format!("{}  {}{how}\n", format_time(it.taken_at), it.name)
        };
        let all: String = self.snapshots.iter().map(line).collect();
        format!(
            "will import {}, oldest first:\n{all}",
            text::count(self.snapshots.len(), "snapshot")
        )
    }

    /// Imports all snapshots, oldest first. A snapshot that is unreadable, or older than the
    /// archive's data, is skipped and reported.
    pub(super) fn import(
        &self,
        context: &Context,
        options: &ImportOptions,
        importer: Importer<'_>,
    ) -> Result<ImportedSnapshots, Failure> {
        let store = options.store.for_second(&options.other).read_only();
        let keys = ReadKeyOptions { identities: options.identities.clone(), fingerprint: None };
        let mut imported = ImportedSnapshots::default();
        let mut before: Option<(ClusterId, BTreeSet<MemberId>)> = None;
        let (spool, no_keys) = (options.spool.directory(), ReadKeyOptions::default());
        let plain = SourceOptions {
            store: &store,
            spool,
            keys: &no_keys,
            point: None,
            auth_policy: AuthPolicy::Unchecked,
        };
        for found in &self.snapshots {
            let path = match split_entry(&options.from) {
                (_, Some(entry)) => PathBuf::from(format!("{}#{entry}", found.path.display())),
                (_, None) => found.path.clone(),
            };
            let one = || {
                // Try `--identity` first. An unencrypted snapshot in the same directory rejects
                // keys, so retry without them.
                let named = SourceOptions { keys: &keys, ..plain };
                let source = match Source::open_any(context, &path, None, &named) {
                    Err(failure) if failure.code == Code::Usage && !keys.identities.is_empty() => {
                        Source::open_any(context, &path, None, &plain)?
                    }
                    opened => opened?,
                };
                if let Some(omission) = source.omitted.first() {
                    return Err(Failure::refused(omission.description.clone()).remedy(
                        "unpack the file, and import the snapshots or the entry that you need",
                    ));
                }
                let members = source.backend()?.facts()?.members;
                let members: BTreeSet<_> = members.iter().map(|it| it.id).collect();
                // Snapshots that share a member belong to the same cluster, which keeps its
                // original ID.
                let same = before.as_ref().filter(|(_, known)| !known.is_disjoint(&members));
                let cluster = importer.cluster.or(same.map(|(id, _)| *id));
                let (base, is_new) =
                    Importer { cluster, ..importer }.import_base(&source, found.taken_at)?;
                Ok::<_, Failure>((base, is_new, members))
            };
            let position = || importer.progress_bytes.load(Ordering::Relaxed);
            match context.with_progress(&format!("importing {}", found.name), None, position, one) {
                Ok((base, is_new, members)) => {
                    before = Some((base.cluster, members));
                    imported.bases.push(base);
                    imported.new_bases += usize::from(is_new);
                }
                Err(failure) if is_per_file_error(failure.code) => imported.skip(found, failure),
                Err(failure) => return Err(failure),
            }
        }
        for found in &self.resources {
            match self.import_host_files(found, importer.archive) {
                Ok(()) => imported.file_sets += 1,
                Err(failure) if is_per_file_error(failure.code) => imported.skip(found, failure),
                Err(failure) => return Err(failure),
            }
        }
        Ok(imported)
    }

    /// Stores the manifests and certificates of an OpenShift tar file as host files.
    fn import_host_files(&self, found: &ImportCandidate, archive: &Archive) -> Result<(), Failure> {
        if !archive.is_encrypted() {
            return Err(Failure::refused(
                "manifests and certificates can be stored only in an encrypted archive",
            ));
        }
        if archive
            .list_host_files()?
            .0
            .iter()
            .any(|it| it.host == OPENSHIFT_HOST && it.saved_at == found.taken_at)
        {
            return Ok(());
        }
        let damaged = |error: std::io::Error| Failure::new(Code::BadData, error.to_string());
        let bytes = self.store.read(&found.name, MAX_FILES_BYTES as u64)?;
        let tar = Codec::Gzip.decompress(BufReader::new(&*bytes)).map_err(damaged)?;
        // The limit allows for tar headers and file names in addition to the contents.
        let tar = tar.take(4 * MAX_FILES_BYTES as u64);
        let files = to_host_files(untar(tar, MAX_FILES_BYTES as u64).map_err(damaged)?);
        let added = archive.add_host_files(&files, found.taken_at);
        added.map(drop).map_err(|error| host_files_failure(&error).unwrap_or_else(|| error.into()))
    }
}

impl ImportCandidate {
    fn base_name(&self) -> &str {
        self.name.rsplit('/').next().unwrap_or_default()
    }
}

fn modified_time(path: &Path) -> Result<Moment, Failure> {
    let found = std::fs::metadata(path).map_err(|error| Failure::io("inspecting", path, &error))?;
    Ok(Moment(found.mtime().saturating_mul(1000).saturating_add(found.mtime_nsec() / 1_000_000)))
}

/// The time in `name`, if the file was written more than [`COPY_THRESHOLD_MS`] later and so is a copy.
fn plausible_time(name: &str, written: Moment) -> Option<Moment> {
    time_from_name(name)
        .map(Moment)
        .filter(|named| named.0.saturating_add(COPY_THRESHOLD_MS) < written.0)
}

fn file_name(path: &Path) -> Option<String> {
    path.file_name()?.to_str().map(str::to_owned)
}

fn may_be_snapshot(name: &str) -> bool {
    let is_hidden = name.split('/').any(|part| part.starts_with('.'));
    !is_hidden && !SIDECAR_SUFFIXES.iter().any(|end| name.ends_with(end))
}

/// Whether a failure probably concerns only one file, so that the import can continue with the
/// others.
fn is_per_file_error(code: Code) -> bool {
    matches!(code, Code::BadData | Code::Refused | Code::Usage)
}

/// Converts tar entries to host files at their original absolute paths.
fn to_host_files(found: TarContents) -> HostFilesBackup {
    let entries = found.entries.into_iter().map(|(path, entry)| FileEntry {
        path: format!("{RESOURCES_ROOT}/{path}"),
        mode: entry.mode,
        uid: entry.uid,
        gid: entry.gid,
        kind: match entry.kind {
            TarKind::Directory => FileKind::Directory,
            TarKind::File(bytes) => FileKind::File(bytes),
            TarKind::Link(to) => FileKind::Link(to),
        },
    });
    let entries: Vec<_> = entries.collect();
    let tops = entries.iter().filter_map(|it| it.path.split('/').nth(3));
    let tops: BTreeSet<_> = tops.map(|top| format!("{RESOURCES_ROOT}/{top}")).collect();
    let asked = tops.into_iter().collect();
    HostFilesBackup {
        host: OPENSHIFT_HOST.to_owned(),
        requested: asked,
        skipped: found.skipped,
        entries,
    }
}

/// The result of importing plain snapshots.
#[derive(Default)]
pub(super) struct ImportedSnapshots {
    bases: Vec<ObjectFacts>,
    /// Number of base backups that were not in the archive before.
    new_bases: usize,
    /// Number of OpenShift tar files stored as host files.
    file_sets: usize,
    /// One line for each skipped file, with its name and the reason.
    skipped: Vec<String>,
}

impl ImportedSnapshots {
    fn skip(&mut self, found: &ImportCandidate, failure: Failure) {
        let remedy = failure.remedy.map(|it| format!(" ({it})")).unwrap_or_default();
        self.skipped.push(format!("{}: {}{remedy}", found.name, failure.message));
    }

    pub(super) fn report(&self, archive: &Archive, options: &ImportOptions) -> Output {
        let location = archive.store().location().to_owned();
        let revision = self.bases.iter().map(|it| it.last.get()).max().unwrap_or_default();
        let mut lines = vec![("archive", location.clone())];
        if let (Some(first), Some(last)) = (self.bases.first(), self.bases.last()) {
            let points = text::count(self.bases.len(), "restore point");
            let new = group_digits(self.new_bases);
            lines.push(("imported", format!("{points} ({new} new)")));
            lines.push((
                "oldest",
                format!("revision {} ({})", first.last, format_time(first.state_at)),
            ));
            lines.push((
                "newest",
                format!("revision {} ({})", last.last, format_time(last.state_at)),
            ));
            let clusters: BTreeSet<_> =
                self.bases.iter().map(|it| it.cluster.to_string()).collect();
            lines.push(("cluster", clusters.into_iter().collect::<Vec<_>>().join(", ")));
        }
        if self.file_sets > 0 {
            let how = ShellCommand::rekindle("restore-files")
                .location(&options.archive)
                .flag("--host", OPENSHIFT_HOST);
            lines.push((
                "host files",
                format!(
                    "{} of static pod manifests and certificates.\nIf you need these files, run \
                     `{how}`",
                    text::count(self.file_sets, "backup")
                ),
            ));
        }
        if !self.skipped.is_empty() {
            lines.push(("skipped", self.skipped.join("\n")));
        }
        Output::of(&super::ImportReport {
            archive: location,
            revision,
            bases: self.bases.len(),
            leases: None,
            left_out: Some(self.skipped.clone()),
            lines,
        })
    }

    pub(super) fn ensure_none_skipped(&self) -> Result<(), Failure> {
        match self.skipped.len() {
            0 => Ok(()),
            count => {
                let files = text::count(count, "file");
                Err(Failure::new(Code::BadData, format!("{files} could not be imported")).remedy(
                    "see the reason for each skipped file above. If a file is not a snapshot, \
                     move it to another directory. Otherwise, fix the cause and import the file \
                     again",
                ))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copied_file_is_dated_by_its_name() {
        let day = 24 * 3600 * 1000;
        let check = |written: i64, want: Option<i64>| {
            let found = plausible_time("etcd-snapshot-n1-1700000000", Moment(written));
            assert_eq!(found.map(|it| it.0), want);
        };
        check(1_700_000_001_000, None);
        check(1_700_000_000_000 + day, None);
        check(1_700_000_000_000 + 3 * day, Some(1_700_000_000_000));
        // A cluster name can contain digits that look like a later date.
        check(1_700_000_000_000 - 3 * day, None);
    }

    #[test]
    fn ignores_sidecar_files() {
        let is = ["etcd-snapshot-n1-1700000000", "a/snapshot.db", "b.snap.zst.age", "c.zip"];
        assert!(is.iter().all(|name| may_be_snapshot(name)));
        let is_not =
            ["snapshot.db.sha256", ".metadata/a", "a/.hidden.db", "b.db.part", "notes.txt"];
        assert!(!is_not.iter().any(|name| may_be_snapshot(name)));
    }
}
