//! The backup folders of kOps, OpenShift, kubespray and k0s, on disk or in object storage.

use super::{AuthPolicy, Omission, find_database};
use crate::access::snapshots::{NewestSnapshot, SnapshotList, Storage, Unpack};
use crate::runtime::context::Context;
use crate::runtime::error::{Failure, FailureKind};
use crate::runtime::options::StorageOptions;
use crate::runtime::time::now;
use rekindle_archive::Location;
use rekindle_archive::format::header::Moment;
use rekindle_datadir::FileSource;
use rekindle_etcd::{Backend, Error};
use rekindle_import::{BackupLayout, KOPS_META, kops_time, time_from_name};
use rekindle_os::command::quote_for_display;
use rekindle_os::fs::metadata_if_exists;
use rekindle_protocol::exit::Code;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::Path;

/// Size limit for the metadata file of a kOps backup.
const MAX_META_BYTES: u64 = 64 << 10;
/// The folders between a cluster's kOps state store and its backups.
const KOPS_FOLDERS: [&str; 5] = ["backups", "etcd", "main", "events", "cilium"];
/// Number of folders in `backups/etcd/main/TIME`, the deepest layout.
const MAX_DEPTH: usize = 4;
/// The suffixes of a backup that was compressed or encrypted after it was written.
const PACKED_SUFFIXES: [&str; 6] = [".age", ".gz", ".zst", ".xz", ".bz2", ".zip"];

/// The newest backup of a folder.
#[derive(Debug)]
pub(super) struct NewestBackup {
    /// The path or URL.
    pub location: String,
    /// A later file that may be a snapshot, but is not a complete backup of the folder's kind.
    pub omission: Option<Omission>,
}

/// Lists the snapshots in a backup folder by their relative names, oldest first.
///
/// # Errors
/// The folder cannot be listed, or holds the backups of several etcd clusters.
pub(crate) fn list_backups(
    context: &Context,
    folder: &Location,
    store: &StorageOptions,
) -> Result<Vec<String>, Failure> {
    backups_among(folder, &list_files(context, folder, store)?)
}

fn list_files(
    context: &Context,
    folder: &Location,
    store: &StorageOptions,
) -> Result<BTreeSet<String>, Failure> {
    Ok(match folder {
        Location::Directory(path) if is_data_directory(path) => BTreeSet::new(),
        Location::Directory(path) => list_directory(path, MAX_DEPTH)?,
        Location::Bucket { .. } => {
            let listed = store.clone().read_only().open(context, folder)?.list("")?;
            listed.into_iter().map(|object| object.name).collect()
        }
    })
}

fn backups_among(folder: &Location, names: &BTreeSet<String>) -> Result<Vec<String>, Failure> {
    let mut backups: Vec<_> =
        names.iter().filter(|name| is_backup(unpacked_name(name), names)).collect();
    if backups.iter().any(|name| !name.contains('/')) {
        backups.retain(|name| !name.contains('/'));
    }
    let clusters: BTreeSet<_> =
        backups.iter().map(|name| name.rsplitn(3, '/').nth(2).unwrap_or_default()).collect();
    if clusters.len() > 1 {
        let line = |cluster: &&str| format!("\n  {}", quote_for_display(&join(folder, cluster)));
        let message = format!("{folder} contains the backups of more than one etcd cluster");
        return Err(Failure::refused(message).remedy(format!(
            "specify one of these folders (kOps keeps Kubernetes objects in main, and only events \
             in events):{}",
            clusters.iter().map(line).collect::<String>()
        )));
    }
    // Of two copies of one backup, the plain one is preferred.
    backups.sort_by_cached_key(|name| {
        let plain = unpacked_name(name);
        (named_time(plain), plain.to_owned(), Reverse(name.len()))
    });
    Ok(backups.into_iter().cloned().collect())
}

/// The newest snapshot in a backup folder; `None` if `folder` is not one.
///
/// If an earlier snapshot reached further, a restore is refused; other commands only warn.
pub(super) fn newest_backup(
    context: &Context,
    folder: &Location,
    store: &StorageOptions,
    policy: AuthPolicy,
    unpack: Option<Unpack<'_>>,
) -> Result<Option<NewestBackup>, Failure> {
    let files = list_files(context, folder, store)?;
    let backups = backups_among(folder, &files)?;
    let Some(name) = backups.last() else { return Ok(None) };
    let names = backups.iter().rev();
    let (storage, names) = match folder {
        Location::Directory(_) => (Storage::Files, names.map(|name| join(folder, name)).collect()),
        Location::Bucket { .. } => {
            let store = store.clone().read_only().open(context, folder)?;
            (Storage::Objects(store), names.cloned().collect())
        }
    };
    let list = SnapshotList { storage, names, marked: BTreeSet::new() };
    let Some(NewestSnapshot { location, refusal }) = list.newest(context, unpack)? else {
        return Ok(None);
    };
    match refusal {
        Some(refusal) if matches!(policy, AuthPolicy::Enforce(_)) => return Err(refusal),
        Some(refusal) => context.warn(refusal.message),
        None => {}
    }
    context.info(match backups.len() {
        1 => format!("note: using the file {name} inside {folder}"),
        count => format!("note: using {name}, the newest of {count} backups inside {folder}"),
    });
    let is_later = |file: &&String| !backups.contains(file) && file_time(file) > file_time(name);
    let mut later: Vec<_> = files.iter().filter(is_later).collect();
    later.sort_by_cached_key(|file| Reverse(file_time(file)));
    let later = later.into_iter().map(|file| join(folder, file));
    let omission = unpack.map_or(Ok(None), |unpack| omission_among(later, &location, unpack))?;
    Ok(Some(NewestBackup { location, omission }))
}

/// Finds the newest of the `later` files that is or may be a snapshot. It is an omission, unless
/// the `used` backup has reached its revision.
fn omission_among(
    later: impl Iterator<Item = String>,
    used: &str,
    unpack: Unpack<'_>,
) -> Result<Option<Omission>, Failure> {
    let revision = |file: &str| unpack(file).map(|history| history.lineage.revision());
    for file in later {
        let description = match revision(&file) {
            Ok(own) if own <= revision(used)? => break,
            Ok(own) => format!(
                "{file} is newer (revision {own}), but is not one of the folder's regular backups"
            ),
            Err(failure) if failure.code == Code::Interrupted => return Err(failure),
            // The file is no snapshot, or its upload did not finish.
            Err(failure)
                if failure.code == Code::BadData && failure.kind != FailureKind::WrongKey =>
            {
                continue;
            }
            Err(failure) => {
                format!("{file} may be a newer snapshot, but cannot be read: {}", failure.message)
            }
        };
        let [file, used] = [file.as_str(), used].map(quote_for_display);
        let remedy = format!("Specify one file as the source: {file} or {used}");
        return Ok(Some(Omission::new(description, remedy)));
    }
    Ok(None)
}

/// The time in the name of a file, or else in that of its folder.
fn file_time(name: &str) -> Option<i64> {
    name.rsplit('/').take(2).find_map(time_from_name)
}

/// The name that a backup had before it was compressed or encrypted. Other names are unchanged.
fn unpacked_name(name: &str) -> &str {
    let mut names = std::iter::successors(Some(name), |name| {
        PACKED_SUFFIXES.iter().find_map(|suffix| name.strip_suffix(suffix))
    });
    names.find(|name| BackupLayout::of(name).is_some()).unwrap_or(name)
}

/// The time at which the snapshot at the path or URL `file` was taken, if its backup states one.
pub(crate) fn backup_time(context: &Context, file: &str, store: &StorageOptions) -> Option<Moment> {
    let location = match Location::parse(file).ok()? {
        // The name of the current directory may hold the time.
        Location::Directory(path) => Location::Directory(std::path::absolute(path).ok()?),
        object => object,
    };
    let recorded = match BackupLayout::of(file)? {
        BackupLayout::Kops => read_kops_meta(context, &location, store),
        _ => None,
    };
    let time = recorded.and_then(|meta| kops_time(&meta));
    let time = time.or_else(|| named_time(&location.to_string())).map(Moment);
    // A name in local time can seem to be from the future.
    time.filter(|time| *time <= now())
}

fn read_kops_meta(
    context: &Context,
    snapshot: &Location,
    store: &StorageOptions,
) -> Option<Vec<u8>> {
    if let Location::Directory(path) = snapshot {
        let mut meta = Vec::new();
        let file = File::open(path.with_file_name(KOPS_META)).ok()?;
        return file.take(MAX_META_BYTES).read_to_end(&mut meta).ok().map(|_| meta);
    }
    let folder = store.clone().read_only().open(context, &snapshot.split_object()?.0).ok()?;
    Some(folder.read(KOPS_META, MAX_META_BYTES).ok()?.to_vec())
}

fn named_time(path: &str) -> Option<i64> {
    BackupLayout::of(path)?.time(path)
}

fn join(folder: &Location, name: &str) -> String {
    format!("{}/{name}", folder.to_string().trim_end_matches('/'))
}

/// Whether `name`, one of a folder's `names`, is the snapshot of a backup.
fn is_backup(name: &str, names: &BTreeSet<String>) -> bool {
    match (BackupLayout::of(name), name.rsplit_once('/')) {
        (Some(_), None) => true,
        (Some(BackupLayout::Kops), Some((parent, _))) => {
            names.contains(&format!("{parent}/{KOPS_META}"))
        }
        (Some(layout), Some(_)) => layout.has_own_folder() && layout.time(name).is_some(),
        (None, _) => false,
    }
}

/// Whether `path` holds a member's database, which takes precedence over a snapshot that was left
/// next to it. The `member` directory of a kubespray backup has a database without a `key` bucket.
fn is_data_directory(path: &Path) -> bool {
    let Ok(database) = find_database(path) else { return false };
    let is_stub = |file| {
        Backend::open(file).is_err_and(|error| error == Error::NotEtcd || error.is_empty_database())
    };
    !FileSource::open(&database).is_ok_and(is_stub)
}

/// Lists the files of backups in `path` and in the folders that may hold backups, so that a mistyped
/// path does not cause a listing of a whole disk. A backup that cannot be inspected is an error,
/// because an older one would be taken for the newest.
fn list_directory(path: &Path, depth: usize) -> Result<BTreeSet<String>, Failure> {
    let failed = |error| Failure::io("listing", path, &error);
    let mut names = BTreeSet::new();
    let entries = match std::fs::read_dir(path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            return Ok(names);
        }
        entries => entries.map_err(failed)?,
    };
    for entry in entries {
        let entry = entry.map_err(failed)?;
        let Ok(name) = entry.file_name().into_string() else { continue };
        let is_folder_name =
            depth > 0 && (KOPS_FOLDERS.contains(&&*name) || time_from_name(&name).is_some());
        if !is_folder_name && name != KOPS_META && BackupLayout::of(unpacked_name(&name)).is_none()
        {
            continue;
        }
        let path = entry.path();
        let found = metadata_if_exists(&path);
        match found.map_err(|error| Failure::io("inspecting", &path, &error))? {
            Some(found) if found.is_file() => drop(names.insert(name)),
            Some(_) if is_folder_name => {
                let below = list_directory(&path, depth - 1)?;
                names.extend(below.iter().map(|file| format!("{name}/{file}")));
            }
            // A link to a disk that is not mounted must not make an older backup the newest.
            None if path.is_symlink() => drop(names.insert(name)),
            _ => {}
        }
    }
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::snapshot;
    use crate::runtime::recording::test_context;

    #[test]
    fn selects_the_newest_complete_backup_of_one_cluster() {
        let root = tempfile::tempdir().unwrap();
        let (meta, database) = (br#"{"timestamp":"1700000000"}"#, snapshot(3));
        for (name, bytes) in [
            ("kops/main/2023-11-13T00:00:00Z-000009/etcd.backup.gz", &b""[..]),
            ("kops/main/2023-11-13T00:00:00Z-000009/_etcd_backup.meta", b"{}"),
            ("kops/main/2023-11-14T22:13:25Z-000001/etcd.backup.gz", b""),
            ("kops/main/2023-11-14T22:13:25Z-000001/_etcd_backup.meta", meta),
            ("kops/main/2023-11-15T00:00:00Z-000002/etcd.backup.gz", b""),
            ("kops/events/2023-11-16T00:00:00Z-000001/etcd.backup.gz", b""),
            ("kops/events/2023-11-16T00:00:00Z-000001/_etcd_backup.meta", b"{}"),
            ("openshift/snapshot_2023-11-13_000000.db", b""),
            ("openshift/snapshot_2023-11-14_221320.db", b""),
            ("openshift/static_kuberesources_2023-11-14_221320.tar.gz", b""),
            ("etcd-2023-11-14_22:13:20/snapshot.db", b""),
            ("etcd-2023-11-14_22:13:20/member/snap/db", b""),
            ("data/snapshot.db", b""),
            ("data/member/snap/db", &database),
        ] {
            let path = root.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, bytes).unwrap();
        }
        let (context, store) = (test_context(), StorageOptions::default());
        let newest = |name| {
            let folder = Location::Directory(root.path().join(name));
            newest_backup(&context, &folder, &store, AuthPolicy::Enforce(None), None)
        };
        for folder in ["kops/main", "openshift", "etcd-2023-11-14_22:13:20"] {
            let file = newest(folder).unwrap().unwrap().location;
            assert_eq!(backup_time(&context, &file, &store), Some(Moment(1_700_000_000_000)));
        }
        assert_eq!(newest("kops").unwrap_err().code, Code::Refused);
        assert!(newest("data").unwrap().is_none());
    }
}
