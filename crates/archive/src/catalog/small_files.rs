//! Keeps young copies of the small files that restore points need, and writes missing and corrupt ones back.
//!
//! The small files are `archive.json`, the keys, each `timeline.json` and the history records. Each
//! base backup gets copies that are no older than its data, so no cleanup by age can delete them and
//! leave the backup complete.

use super::Archive;
use crate::error::Error;
use crate::format::TimelineId;
use crate::json::MAX_JSON_BYTES;
use crate::keys;
use crate::names::{self, KeyName};
use crate::store::{Copies, ListedObject};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The number of copies of each file that a prune keeps.
const COPIES_KEPT: usize = 2;

/// The contents of an archive's small files, by name.
#[derive(Clone, Debug, Default)]
pub struct SmallFiles(BTreeMap<String, Bytes>);

/// Whether a local directory has an archive's `archive.json`, or a copy of it.
pub fn is_archive_directory(path: &Path) -> bool {
    let mut copies = std::fs::read_dir(path.join(names::COPIES)).into_iter().flatten().flatten();
    path.join(names::ARCHIVE).exists() || copies.any(|it| it.path().join(names::ARCHIVE).exists())
}

/// See [`crate::store::Store::with_copies`].
pub(super) fn is_well_formed(name: &str, bytes: &[u8]) -> bool {
    match names::parse_key(name) {
        Some(KeyName::Secret(..)) => keys::check_key_file(name, bytes).is_ok(),
        _ if names::is_history_record(name) => super::history_record::matches_name(name, bytes),
        _ => serde_json::from_slice::<serde::de::IgnoredAny>(bytes).is_ok(),
    }
}

impl Archive {
    /// This archive with the copies that exist now.
    fn with_current_copies(&self) -> Result<Self, Error> {
        Ok(self.with_copies(Copies::list(&self.store)?))
    }

    fn with_copies(&self, copies: Copies) -> Self {
        self.with_store(self.store.clone().with_copies(copies, is_well_formed))
    }

    /// Overwrites the corrupt originals of `files`, which this handle has read. Returns their number.
    fn replace_corrupt(&self, files: &SmallFiles) -> Result<usize, Error> {
        let names = self.store.corrupt_originals();
        let corrupt: Vec<_> = files.in_order().filter(|(name, _)| names.contains(*name)).collect();
        for (name, bytes) in &corrupt {
            self.store.replace(name, Bytes::clone(bytes))?;
            tracing::warn!(
                "replaced the corrupt file {} with its copy",
                self.store.full_name(name)
            );
        }
        Ok(corrupt.len())
    }

    /// The names of the small files, with the files of these timelines only.
    fn small_file_names(&self, timelines: &BTreeSet<TimelineId>) -> Result<Vec<String>, Error> {
        let keys = if self.is_encrypted() { self.store.list(names::KEYS)? } else { Vec::new() };
        let listed = keys.into_iter().chain(self.store.list(names::HISTORY_RECORDS)?);
        let listed = listed.map(|object| object.name).filter(|name| names::is_small_file(name));
        let timelines = timelines.iter().map(|timeline| names::timeline(*timeline));
        Ok(listed.chain(timelines).chain([names::ARCHIVE.to_owned()]).collect())
    }

    /// Reads the valid small files or their copies, with the files of these timelines only. Files
    /// in `known` are not read again.
    ///
    /// # Errors
    /// [`Error::Store`], also if this host may not read one of them.
    pub fn read_small_files(
        &self,
        timelines: &BTreeSet<TimelineId>,
        known: &SmallFiles,
    ) -> Result<SmallFiles, Error> {
        let mut files = SmallFiles::default();
        for name in self.small_file_names(timelines)? {
            let read = || self.store.read(&name, MAX_JSON_BYTES);
            match known.0.get(&name).cloned().map_or_else(read, Ok).map_err(Error::from) {
                Ok(bytes) if self.is_valid_small_file(&name, &bytes) => {
                    files.0.insert(name, Bytes::copy_from_slice(&bytes));
                }
                Err(error) if !error.is_corrupt_or_missing() => return Err(error),
                // Verification reports the file, and its earlier copies stay the newest.
                _ => {}
            }
        }
        Ok(files)
    }

    fn is_valid_small_file(&self, name: &str, bytes: &[u8]) -> bool {
        match names::parse_key(name) {
            Some(KeyName::Secret(..)) => keys::check_key_file(name, bytes).is_ok(),
            // Opening the archive has checked the generations that it knows.
            Some(KeyName::Public(generation)) => generation <= self.generation(),
            None if name == names::ARCHIVE => true,
            None if names::is_history_record(name) => {
                self.parse_history_record(name, bytes).is_ok()
            }
            None => self.check_timeline(name, bytes).is_ok(),
        }
    }

    /// Writes new copies of the small files that a base backup in `timeline` needs, and of the files
    /// of other timelines that have none. Without `timeline`, copies the files of all timelines.
    ///
    /// A failure is only logged, because no backup depends on the copies yet. A host that only saves
    /// may not read the key files.
    pub fn copy_small_files(&self, timeline: Option<TimelineId>) {
        let archive = self.uncached();
        archive.store.list_ahead(&[
            names::COPIES,
            names::TIMELINES,
            names::KEYS,
            names::HISTORY_RECORDS,
        ]);
        match archive.try_copy_small_files(timeline) {
            Err(Error::Store(error)) if error.is_read_refused() => tracing::debug!("{error}"),
            Err(error) => tracing::warn!("cannot copy archive.json and the key files: {error}"),
            Ok(()) => {}
        }
    }

    fn try_copy_small_files(&self, own: Option<TimelineId>) -> Result<(), Error> {
        let copies = Copies::list(&self.store)?;
        let mut timelines = self.timelines_with_bases()?;
        timelines.retain(|it| own.is_none() || copies.of(&names::timeline(*it)).is_empty());
        timelines.extend(own);
        let number = copies.next_number();
        let archive = self.with_copies(copies);
        let files = archive.read_small_files(&timelines, &SmallFiles::default())?;
        // Without `archive.json`, the archive has been deleted.
        if files.0.contains_key(names::ARCHIVE) {
            for (name, bytes) in files.in_order() {
                self.store.create(&names::copy(number, name), bytes.to_vec())?;
            }
        }
        archive.replace_corrupt(&files).map(drop)
    }

    fn timelines_with_bases(&self) -> Result<BTreeSet<TimelineId>, Error> {
        Ok(self.list_base_objects()?.iter().filter_map(|it| names::timeline_of(&it.name)).collect())
    }

    /// The names of those of `files` whose originals are missing. `timelines` is a listing of that
    /// folder.
    pub fn missing_small_files(
        &self,
        files: &SmallFiles,
        timelines: &[ListedObject],
    ) -> Result<Vec<String>, Error> {
        let store = self.store.without_copies();
        let mut existing = BTreeSet::new();
        for folder in [names::KEYS, names::HISTORY_RECORDS] {
            if files.0.keys().any(|name| name.starts_with(folder)) {
                existing.extend(store.list(folder)?.into_iter().map(|object| object.name));
            }
        }
        if store.has_appeared(names::ARCHIVE)? {
            existing.insert(names::ARCHIVE.to_owned());
        }
        let is_listed = |name: &String| timelines.binary_search_by(|it| it.name.cmp(name)).is_ok();
        let missing = files.0.keys().filter(|name| !existing.contains(*name) && !is_listed(name));
        Ok(missing.cloned().collect())
    }

    /// Creates the originals of the `missing` files. Nothing is overwritten. The next base backup is
    /// then written in full.
    ///
    /// # Errors
    /// [`Error::Store`], also if another file has taken the name.
    pub fn write_back(&self, files: &SmallFiles, missing: &[String]) -> Result<(), Error> {
        for (name, bytes) in files.in_order().filter(|(name, _)| missing.contains(name)) {
            self.store.create(name, bytes.to_vec())?;
        }
        if missing.is_empty() { Ok(()) } else { self.save_file_deletion() }
    }

    /// Writes back the missing and corrupt small files that have a copy, and returns their number.
    pub fn write_back_from_copies(&self) -> Result<usize, Error> {
        let archive = self.with_current_copies()?;
        let files =
            archive.read_small_files(&self.timelines_with_bases()?, &SmallFiles::default())?;
        let listed = self.store.without_copies().list(names::TIMELINES)?;
        let missing = self.missing_small_files(&files, &listed)?;
        self.write_back(&files, &missing)?;
        Ok(missing.len() + archive.replace_corrupt(&files)?)
    }

    /// The copies that a prune deletes: all but the newest of each file, and those of revoked key
    /// files.
    pub(crate) fn surplus_copies(&self) -> Result<Vec<ListedObject>, Error> {
        let copies = Copies::list(&self.store)?;
        let keys = self.with_current_copies()?.store.list(names::KEYS)?;
        let surplus = |name: &str| {
            let is_revoked =
                names::parse_key(name).is_some() && keys.iter().all(|it| it.name != name);
            copies.of(name).iter().skip(if is_revoked { 0 } else { COPIES_KEPT }).cloned()
        };
        Ok(copies.originals().flat_map(surplus).collect())
    }
}

impl SmallFiles {
    /// The files in the order of writing. Data may be encrypted to a public key once that exists,
    /// and `archive.json` makes all others count.
    fn in_order(&self) -> impl Iterator<Item = (&String, &Bytes)> {
        let mut files: Vec<_> = self.0.iter().collect();
        files.sort_by_key(|(name, _)| {
            (*name == names::ARCHIVE, matches!(names::parse_key(name), Some(KeyName::Public(_))))
        });
        files.into_iter()
    }
}
