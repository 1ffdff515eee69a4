//! Imports plain snapshots from cron jobs, k3s, OpenShift or Talos. Each becomes one restore point.

use super::ImportArgs;
use super::into::Into;
use crate::archive::{ReadKeys, shown};
use crate::args::StoreArgs;
use crate::failure::{Code, Failure};
use crate::host;
use crate::output::{self, Output, grouped};
use crate::source::{Access, Source, Users, split_entry};
use crate::terminal;
use rekindle_archive::format::files::{FILES_MAX, FileEntry, FileKind, Files};
use rekindle_archive::format::header::{Facts, Moment};
use rekindle_archive::{Archive, Place, Store};
use rekindle_etcd::{ClusterId, MemberId};
use rekindle_import::{Packing, TarKind, Untarred, time_of_name, untar};
use std::collections::BTreeSet;
use std::io::{BufReader, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

/// Suffixes of files that are often stored next to snapshots: checksums, notes and partial saves.
const BESIDE: [&str; 11] = [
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
const FAR_MS: i64 = 2 * 24 * 3600 * 1000;
/// Name prefix of the tar file that OpenShift's `cluster-backup.sh` writes next to a snapshot.
/// `RESOURCES_OF` is the directory that its contents came from.
const RESOURCES: &str = "static_kuberesources";
const RESOURCES_OF: &str = "/etc/kubernetes";
/// The host name under which OpenShift's files are stored, because the backup does not record the
/// real one.
pub(super) const HOST: &str = "openshift";

/// A file or object that may be imported.
#[derive(Debug)]
struct Found {
    name: String,
    /// The full path or URL.
    path: PathBuf,
    /// Time at which the backup was taken.
    at: Moment,
    /// Whether the file was modified long after the time in its name, so that `at` comes from the
    /// name.
    is_copy: bool,
}

/// The importable files found at one location.
pub(super) struct Snapshots {
    store: Store,
    /// Snapshot candidates, oldest first.
    snapshots: Vec<Found>,
    /// OpenShift's `static_kuberesources` tar files.
    resources: Vec<Found>,
}

impl Snapshots {
    /// Lists snapshot candidates by name. Subdirectories are not searched, because they may belong
    /// to other clusters.
    pub(super) fn find(place: &Place, store: &StoreArgs) -> Result<Self, Failure> {
        let store = store.clone().read_only();
        let (store, names) = match place {
            Place::Directory(path) if path.is_file() => {
                let parent = path.parent().filter(|it| !it.as_os_str().is_empty());
                let parent = parent.unwrap_or(Path::new(".")).to_owned();
                (store.open(&Place::Directory(parent))?, file_name(path).into_iter().collect())
            }
            Place::Directory(path) => {
                let entries = std::fs::read_dir(path);
                let entries = entries.map_err(|error| Failure::io("listing", path, &error))?;
                let files = entries.filter_map(Result::ok).filter(|it| it.path().is_file());
                (store.open(place)?, files.filter_map(|it| file_name(&it.path())).collect())
            }
            Place::Bucket { .. } => {
                let below = store.open(place)?;
                let names: Vec<_> = below.list("")?.into_iter().map(|it| it.name).collect();
                match place.split_object() {
                    // The URL names a single object.
                    Some((folder, name)) if names.is_empty() => (store.open(&folder)?, vec![name]),
                    _ => (below, names.into_iter().filter(|it| !it.contains('/')).collect()),
                }
            }
        };
        let mut found: Vec<Found> = Vec::new();
        let names: Vec<String> = names.into_iter().filter(|name| may_be_one(name)).collect();
        // A timestamp that all names share cannot be the backup time.
        let snapshots = names.iter().filter(|name| !name.starts_with(RESOURCES));
        let times: Vec<_> = snapshots.map(|name| time_of_name(name)).collect();
        let is_own = times.len() == 1 || times.iter().collect::<BTreeSet<_>>().len() > 1;
        for name in names {
            let path = PathBuf::from(store.full_name(&name));
            let at = match place {
                Place::Directory(_) => written(&path)?,
                Place::Bucket { .. } => store.modified(&name)?,
            };
            let named = named(&name, at).filter(|_| is_own);
            found.push(Found { name, path, at: named.unwrap_or(at), is_copy: named.is_some() });
        }
        found.sort_by(|a, b| (a.at, &a.name).cmp(&(b.at, &b.name)));
        let (resources, snapshots) =
            found.into_iter().partition(|it| it.own_name().starts_with(RESOURCES));
        Ok(Self { store, snapshots, resources })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.snapshots.is_empty()
    }

    /// Formats the import plan for display.
    pub(super) fn plan(&self) -> String {
        let line = |it: &Found| {
            let how = if it.is_copy {
                "  (this file is a copy, so the backup time was read from its name)"
            } else {
                ""
            };
            format!("{}  {}{how}\n", shown(it.at), it.name)
        };
        let all: String = self.snapshots.iter().map(line).collect();
        format!("will import {} snapshots, oldest first:\n{all}", grouped(self.snapshots.len()))
    }

    /// Imports all snapshots, oldest first. A snapshot that is unreadable, or older than the
    /// archive's data, is skipped and reported.
    pub(super) fn import(&self, args: &ImportArgs, into: Into<'_>) -> Result<Imported, Failure> {
        let store = args.store.other(&args.other);
        let keys = ReadKeys { identities: args.identities.clone(), fingerprint: None };
        let mut imported = Imported::default();
        let mut before: Option<(ClusterId, BTreeSet<MemberId>)> = None;
        let (spool, no_keys) = (args.spool.directory(), ReadKeys::default());
        let plain =
            Access { store: &store, spool, keys: &no_keys, point: None, users: Users::OfPoint };
        for found in &self.snapshots {
            let path = match split_entry(&args.from) {
                (_, Some(entry)) => PathBuf::from(format!("{}#{entry}", found.path.display())),
                (_, None) => found.path.clone(),
            };
            let one = || {
                // Try `--identity` first. An unencrypted snapshot in the same directory rejects
                // keys, so retry without them.
                let named = Access { keys: &keys, ..plain };
                let source = match Source::open_any(&path, None, &named) {
                    Err(failure) if failure.code == Code::Usage && !keys.identities.is_empty() => {
                        Source::open_any(&path, None, &plain)?
                    }
                    opened => opened?,
                };
                let members = source.backend()?.facts()?.members;
                let members: BTreeSet<_> = members.iter().map(|it| it.id).collect();
                // Snapshots that share a member belong to the same cluster, which keeps its
                // original ID.
                let same = before.as_ref().filter(|(_, known)| !known.is_disjoint(&members));
                let cluster = into.cluster.or(same.map(|(id, _)| *id));
                let (base, is_new) = Into { cluster, ..into }.base_of(&source, found.at)?;
                Ok::<_, Failure>((base, is_new, members))
            };
            let position = || into.done.load(Ordering::Relaxed);
            match terminal::watching(&format!("importing {}", found.name), None, position, one) {
                Ok((base, is_new, members)) => {
                    before = Some((base.cluster, members));
                    imported.bases.push(base);
                    imported.new += usize::from(is_new);
                }
                Err(failure) if is_its_own(failure.code) => imported.leave_out(found, failure),
                Err(failure) => return Err(failure),
            }
        }
        if !self.resources.is_empty() && !into.archive.is_sealed() {
            eprintln!(
                "warning: skipped the {RESOURCES}* files, because host manifests and \
                       certificates can be stored only in an encrypted archive"
            );
            return Ok(imported);
        }
        for found in &self.resources {
            match self.keep_files(found, into.archive) {
                Ok(()) => imported.files += 1,
                Err(failure) if is_its_own(failure.code) => imported.leave_out(found, failure),
                Err(failure) => return Err(failure),
            }
        }
        Ok(imported)
    }

    /// Stores the manifests and certificates of an OpenShift tar file as host files.
    fn keep_files(&self, found: &Found, archive: &Archive) -> Result<(), Failure> {
        if archive.files()?.0.iter().any(|it| it.host == HOST && it.at == found.at) {
            return Ok(());
        }
        let damaged = |error: std::io::Error| Failure::new(Code::BadData, error.to_string());
        let bytes = self.store.read(&found.name, FILES_MAX as u64)?;
        let tar = Packing::Gzip.open(BufReader::new(&*bytes)).map_err(damaged)?;
        // The limit allows for tar headers and file names in addition to the contents.
        let tar = tar.take(4 * FILES_MAX as u64);
        let files = files(untar(tar, FILES_MAX as u64).map_err(damaged)?);
        let added = archive.add_files(&files, found.at);
        added.map(drop).map_err(|error| host::refused(&error).unwrap_or_else(|| error.into()))
    }
}

impl Found {
    fn own_name(&self) -> &str {
        self.name.rsplit('/').next().unwrap_or_default()
    }
}

fn written(path: &Path) -> Result<Moment, Failure> {
    let found = std::fs::metadata(path).map_err(|error| Failure::io("inspecting", path, &error))?;
    Ok(Moment(found.mtime().saturating_mul(1000).saturating_add(found.mtime_nsec() / 1_000_000)))
}

/// The time in `name`, if the file was written more than [`FAR_MS`] later and so is a copy.
fn named(name: &str, written: Moment) -> Option<Moment> {
    time_of_name(name).map(Moment).filter(|named| named.0.saturating_add(FAR_MS) < written.0)
}

fn file_name(path: &Path) -> Option<String> {
    path.file_name()?.to_str().map(str::to_owned)
}

fn may_be_one(name: &str) -> bool {
    let is_hidden = name.split('/').any(|part| part.starts_with('.'));
    !is_hidden && !BESIDE.iter().any(|end| name.ends_with(end))
}

/// Whether a failure probably concerns only one file, so that the import can continue with the
/// others.
fn is_its_own(code: Code) -> bool {
    matches!(code, Code::BadData | Code::Refused | Code::Usage)
}

/// Converts tar entries to host files at their original absolute paths.
fn files(found: Untarred) -> Files {
    let entries = found.entries.into_iter().map(|(path, entry)| FileEntry {
        path: format!("{RESOURCES_OF}/{path}"),
        mode: entry.mode,
        owner: entry.owner,
        group: entry.group,
        what: match entry.what {
            TarKind::Directory => FileKind::Directory,
            TarKind::File(bytes) => FileKind::File(bytes),
            TarKind::Link(to) => FileKind::Link(to),
        },
    });
    let entries: Vec<_> = entries.collect();
    let tops = entries.iter().filter_map(|it| it.path.split('/').nth(3));
    let tops: BTreeSet<_> = tops.map(|top| format!("{RESOURCES_OF}/{top}")).collect();
    let asked = tops.into_iter().collect();
    Files { host: HOST.to_owned(), asked, left_out: found.left_out, entries }
}

/// The result of importing plain snapshots.
#[derive(Default)]
pub(super) struct Imported {
    bases: Vec<Facts>,
    /// Number of base backups that were not in the archive before.
    new: usize,
    /// Number of OpenShift tar files stored as host files.
    files: usize,
    /// One line for each skipped file, with its name and the reason.
    left_out: Vec<String>,
}

impl Imported {
    fn leave_out(&mut self, found: &Found, failure: Failure) {
        let remedy = failure.remedy.map(|it| format!(" ({it})")).unwrap_or_default();
        self.left_out.push(format!("{}: {}{remedy}", found.name, failure.what));
    }

    pub(super) fn print(&self, archive: &Archive, args: &ImportArgs) -> Result<(), Failure> {
        let place = archive.store().place().to_owned();
        let revision = self.bases.iter().map(|it| it.last.get()).max().unwrap_or_default();
        let simple = format!("{place} has what was backed up, up to revision {revision}");
        let mut out = Output { simple, ..Output::default() };
        out.add("archive", "Archive", place.clone());
        out.add("revision", "Revision", revision);
        out.add("bases", "Bases", self.bases.len());
        out.json.insert("leftOut".to_owned(), self.left_out.clone().into());
        let mut lines = vec![("archive", place)];
        if let (Some(first), Some(last)) = (self.bases.first(), self.bases.last()) {
            let (count, new) = (grouped(self.bases.len()), grouped(self.new));
            lines.push(("imported", format!("{count} restore points ({new} new)")));
            lines.push(("oldest", format!("revision {} ({})", first.last, shown(first.state))));
            lines.push(("newest", format!("revision {} ({})", last.last, shown(last.state))));
            let clusters: BTreeSet<_> =
                self.bases.iter().map(|it| it.cluster.to_string()).collect();
            lines.push(("cluster", clusters.into_iter().collect::<Vec<_>>().join(", ")));
        }
        if self.files > 0 {
            let how = format!("rekindle restore-files {} --host {HOST}", args.archive);
            lines.push((
                "host files",
                format!(
                    "{} backup(s) of static pod manifests and certificates; to restore them, use \
                     {how}",
                    self.files
                ),
            ));
        }
        if !self.left_out.is_empty() {
            lines.push(("skipped", self.left_out.join("\n")));
        }
        out.text = output::lines(&lines);
        out.print(args.output.format())?;
        match self.left_out.len() {
            0 => Ok(()),
            count => {
                Err(Failure::new(Code::BadData, format!("{count} file(s) could not be imported"))
                    .remedy(
                        "see the reason for each skipped file above, and move files that are not \
                     snapshots to another directory",
                    ))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_is_as_old_as_its_name_says() {
        let day = 24 * 3600 * 1000;
        let check = |written: i64, want: Option<i64>| {
            let found = named("etcd-snapshot-n1-1700000000", Moment(written));
            assert_eq!(found.map(|it| it.0), want);
        };
        check(1_700_000_001_000, None);
        check(1_700_000_000_000 + day, None);
        check(1_700_000_000_000 + 3 * day, Some(1_700_000_000_000));
        // A cluster name can contain digits that look like a later date.
        check(1_700_000_000_000 - 3 * day, None);
    }

    #[test]
    fn what_lies_beside_snapshots_is_none() {
        let is = ["etcd-snapshot-n1-1700000000", "a/snapshot.db", "b.snap.zst.age", "c.zip"];
        assert!(is.iter().all(|name| may_be_one(name)));
        let is_not =
            ["snapshot.db.sha256", ".metadata/a", "a/.hidden.db", "b.db.part", "notes.txt"];
        assert!(!is_not.iter().any(|name| may_be_one(name)));
    }
}
