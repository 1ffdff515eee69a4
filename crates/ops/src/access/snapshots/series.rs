//! Finds the snapshots whose names match a date pattern.

use super::storage::marked_name;
use super::{SnapshotList, Storage};
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::StorageOptions;
use jiff::{SignedDuration, Timestamp};
use rekindle_archive::format::header::Moment;
use rekindle_archive::{Location, decode_legacy_name};
use rekindle_config::units::name_before_kept;
use rekindle_config::{fill_pattern, parse_date_from_name};
use rekindle_os::fs::is_system_directory;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

/// Maximum number of objects in a bounded listing.
const MAX_LISTED_OBJECTS: usize = 20_000;
/// No snapshot is older than 2013, when etcd appeared.
const EARLIEST: Timestamp = Timestamp::constant(1_356_998_400, 0);
/// How far ahead of this host's clock a snapshot can be dated.
const MAX_TIME_AHEAD: SignedDuration = SignedDuration::from_hours(366 * 24);

/// A snapshot with a date in its name.
pub(crate) struct DatedSnapshot {
    /// The name in its [`Storage`].
    pub name: String,
    /// Size in bytes.
    pub bytes: u64,
    /// The date in the name.
    pub at: Moment,
}

/// How much of an object store is listed.
#[derive(Clone, Copy)]
pub(crate) enum ListingScope {
    /// The whole folder.
    Complete,
    /// A limited number of objects. If there are more, no snapshot is found.
    Bounded,
    /// Like [`Self::Bounded`], and the rollback markers, whose names have another prefix.
    BoundedWithMarkers,
}

/// The snapshots of one date pattern.
pub(crate) struct Series {
    /// Where the snapshots are stored.
    pub storage: Storage,
    /// The snapshots, newest first.
    pub snapshots: Vec<DatedSnapshot>,
    /// Files of saves that are running or were killed. An object store has none.
    pub partial_files: Vec<String>,
    /// The copies of replaced snapshots that were kept because of a rollback, with the date in the
    /// original name if it has one.
    kept_copies: Vec<(Option<Moment>, String)>,
    /// The snapshots that have a rollback marker.
    marked: BTreeSet<String>,
}

impl Series {
    /// Finds all files or objects whose full name matches the pattern.
    pub(crate) fn find(
        context: &Context,
        pattern: &str,
        store: &StorageOptions,
        listing: ListingScope,
    ) -> Result<Self, Failure> {
        let mut series = Self {
            storage: Storage::Files,
            snapshots: Vec::new(),
            partial_files: Vec::new(),
            kept_copies: Vec::new(),
            marked: BTreeSet::new(),
        };
        if let Some((scheme, _)) = pattern.split_once("://").filter(|(scheme, _)| *scheme != "file")
        {
            let fixed = fixed_prefix(pattern);
            let location = Location::parse(fixed.trim_end_matches('/'))?;
            let (store, root) = (store.open(context, &location)?, location.to_string());
            let rest = pattern.strip_prefix(&format!("{root}/")).ok_or_else(|| {
                Failure::usage(format!(
                    "invalid snapshot pattern {pattern}: expected {scheme}://BUCKET/PREFIX/NAME \
                     with date fields in NAME"
                ))
            })?;
            let prefix = rest.split('%').next().unwrap_or_default();
            let listed = match listing {
                ListingScope::Complete => store.list("")?,
                ListingScope::Bounded => {
                    store.list_prefix(prefix, MAX_LISTED_OBJECTS)?.unwrap_or_default()
                }
                ListingScope::BoundedWithMarkers => {
                    let list = |prefix: &str| store.list_prefix(prefix, MAX_LISTED_OBJECTS);
                    let mut listed = list(prefix)?.unwrap_or_default();
                    if !prefix.is_empty() && prefix != rest {
                        listed.extend(list(&format!(".{prefix}"))?.unwrap_or_default());
                    }
                    listed
                }
            };
            for object in listed {
                let at = date_of(rest, &object.name)
                    .or_else(|| date_of(rest, &decode_legacy_name(&object.name)?));
                match at {
                    Some(at) => {
                        let (name, bytes) = (object.name, object.bytes);
                        series.snapshots.push(DatedSnapshot { name, bytes, at });
                    }
                    None => series.note_rollback(rest, object.name),
                }
            }
            series.storage = Storage::Objects(store);
        } else {
            // Refuses a mistyped URL.
            Location::parse(pattern)?;
            let mut pattern = pattern.strip_prefix("file://").unwrap_or(pattern).to_owned();
            // The names that a directory lists have no empty segments.
            while pattern.contains("//") {
                pattern = pattern.replace("//", "/");
            }
            walk(Path::new(fixed_prefix(&pattern)), &pattern, &mut series)?;
        }
        series.snapshots.sort_by(|a, b| (b.at, &b.name).cmp(&(a.at, &a.name)));
        Ok(series)
    }

    /// Records `name` if it is a marker or a kept copy of a snapshot of the pattern.
    fn note_rollback(&mut self, pattern: &str, name: String) {
        if let Some(marked) = marked_name(&name).filter(|it| date_of(pattern, it).is_some()) {
            self.marked.insert(marked);
        } else if let Some(original) = name_before_kept(&name) {
            let at = date_of(pattern, original);
            if at.is_some() || original == pattern {
                self.kept_copies.push((at, name));
            }
        }
    }

    /// The snapshots and their kept copies, as the list from which one is selected.
    pub(crate) fn into_list(self) -> SnapshotList {
        let Self { storage, snapshots, kept_copies, mut marked, .. } = self;
        marked.extend(kept_copies.iter().map(|(_, name)| name.clone()));
        // A copy is older than the snapshot that replaced it.
        let copies = kept_copies.into_iter().map(|(at, name)| (at, false, name));
        let current =
            snapshots.into_iter().map(|snapshot| (Some(snapshot.at), true, snapshot.name));
        let sorted: BTreeSet<_> = copies.chain(current).collect();
        let names = sorted.into_iter().rev().map(|(_, _, name)| name).collect();
        SnapshotList { storage, names, marked }
    }
}

/// Returns the path or URL of the snapshot to restore: the newest one that matches a date pattern.
///
/// # Errors
/// The pattern is invalid, its folder cannot be listed, or an earlier snapshot reached further.
pub fn newest_snapshot(context: &Context, pattern: &str) -> Result<Option<String>, Failure> {
    let store = StorageOptions::default().read_only();
    let series = Series::find(context, pattern, &store, ListingScope::Complete)?;
    if series.snapshots.is_empty() {
        return Ok(None);
    }
    let newest = series.into_list().newest(context, None)?;
    newest.map(|newest| newest.refusal.map_or(Ok(newest.location), Err)).transpose()
}

/// The leading directories of a pattern that contain no date field.
fn fixed_prefix(pattern: &str) -> &str {
    let date = pattern.find('%').unwrap_or(pattern.len());
    let end = pattern.get(..date).and_then(|fixed| fixed.rfind('/')).map_or(0, |slash| slash + 1);
    match pattern.get(..end).unwrap_or_default() {
        "" => ".",
        fixed => fixed,
    }
}

fn walk(folder: &Path, pattern: &str, series: &mut Series) -> Result<(), Failure> {
    let failure = |error| Failure::io("reading directory", folder, &error);
    let entries = match std::fs::read_dir(folder) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(failure)?,
    };
    let depth = |path: &Path| {
        path.components().filter(|it| !matches!(it, std::path::Component::CurDir)).count()
    };
    // A field such as %D expands to several directories.
    let sample = fill_pattern(pattern, Timestamp::UNIX_EPOCH).unwrap_or_default();
    for entry in entries {
        let entry = entry.map_err(failure)?;
        let (path, kind) = (entry.path(), entry.file_type().map_err(failure)?);
        if kind.is_dir() && depth(&path) < depth(Path::new(&sample)) {
            let name = entry.file_name();
            if !is_system_directory(&name) || could_match(&name, &sample) {
                walk(&path, pattern, series)?;
            }
        } else if kind.is_file() {
            let name = match path.strip_prefix(".") {
                Ok(rest) if !pattern.starts_with("./") => rest.to_owned(),
                _ => PathBuf::from(&path),
            };
            let name = name.display().to_string();
            if let Some(at) = date_of(pattern, &name) {
                let bytes = entry.metadata().map_err(failure)?.len();
                series.snapshots.push(DatedSnapshot { name, bytes, at });
            } else if name.strip_suffix(".part").is_some_and(|it| date_of(pattern, it).is_some()) {
                series.partial_files.push(name);
            } else {
                series.note_rollback(pattern, name);
            }
        }
    }
    Ok(())
}

/// Whether a directory of the expanded pattern `sample` starts with the same character as `name`.
fn could_match(name: &OsStr, sample: &str) -> bool {
    let folders = sample.rsplit('/').skip(1).filter(|folder| ![".", ".."].contains(folder));
    folders
        .map(|folder| folder.as_bytes().first())
        .any(|first| first == name.as_encoded_bytes().first())
}

/// Parses the date in a name that matches the pattern. A name with an implausible date belongs to
/// another series: `%s` reads the month 202612 as a time in 1970, and the hour 2026122612 as 2034.
fn date_of(pattern: &str, name: &str) -> Option<Moment> {
    let at = parse_date_from_name(pattern, name)?;
    let is_plausible = at >= EARLIEST && at.duration_since(Timestamp::now()) <= MAX_TIME_AHEAD;
    is_plausible.then(|| Moment(at.as_millisecond()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::time::format_time;

    #[test]
    fn finds_only_names_matching_the_pattern() {
        let date = |pattern, name| date_of(pattern, name).map(format_time);
        let pattern = "/b/etcd-%Y%m%dT%H%M%SZ.db";
        let found = date(pattern, "/b/etcd-20261120T090503Z.db");
        assert_eq!(found.as_deref(), Some("2026-11-20T09:05:03.000Z"));
        for other in [
            "/b/etcd-20261120T090503Z.db.part",
            "/b/etcd-2026.db",
            "/b/notes",
            "/b/etcd-20261320T000000Z.db",
        ] {
            assert_eq!(date(pattern, other), None, "{other}");
        }
        let daily = date("/b/%Y/%m/%d.db", "/b/2026/11/20.db");
        assert_eq!(daily.as_deref(), Some("2026-11-20T00:00:00.000Z"));
        assert_eq!(date("/b/%Y-%j.db", "/b/2026-999.db"), None);
        let seconds = date("/b/%s.db", "/b/1700000000.db");
        assert_eq!(seconds.as_deref(), Some("2023-11-14T22:13:20.000Z"));
        assert_eq!(date("/b/%H.db", "/b/09.db"), None);
    }

    #[test]
    fn a_name_with_an_implausible_date_is_not_in_the_series() {
        let in_days = |days: i64| (Timestamp::now().as_second() + days * 86_400).to_string();
        for (pattern, name, matches) in [
            ("%s", "202612", false),
            ("%s", "20261226", false),
            ("%s", "1356998399", false),
            ("%s", "1356998400", true),
            ("%s", in_days(1).as_str(), true),
            ("%s", in_days(400).as_str(), false),
            ("%s%3N", "1798300000", false),
            ("%Y%m%d", "01021203", false),
            ("%Y%m%d", "99991201", false),
            ("%y%m%d", "991201", false),
        ] {
            assert_eq!(date_of(pattern, name).is_some(), matches, "{pattern} {name}");
        }
    }

    #[test]
    fn fixed_prefix_ends_before_date_pattern() {
        assert_eq!(fixed_prefix("/b/%Y/%m.db"), "/b/");
        assert_eq!(fixed_prefix("/b/x-%Y.db"), "/b/");
        assert_eq!(fixed_prefix("x-%Y.db"), ".");
        assert_eq!(fixed_prefix("s3://bucket/a/x-%Y.db"), "s3://bucket/a/");
    }
}
