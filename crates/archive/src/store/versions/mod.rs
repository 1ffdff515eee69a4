//! Reads a versioned S3 bucket as it was before objects were deleted or overwritten.
//!
//! An archive's objects are never modified, so the first valid version of each is the right one. Only
//! the name of a restore point and a key generation can be deleted, and created with other content.
//!
//! Invariants: the versions are listed once, and no version is ever removed.

mod choose;
mod hidden;
mod history;
mod kind;
mod rules;
#[cfg(test)]
mod tests;
mod view;

pub(crate) use super::s3::versions::Version;
pub use hidden::HiddenObjects;
pub(crate) use history::History;
pub(super) use view::VersionView;

use super::keys::legacy_path;
use super::{ListedObject, Provider, Store, StoreError, StoreErrorKind};
use crate::format::TimelineId;
use crate::format::header::Moment;
use crate::names;
use bytes::Bytes;
use kind::Kind;
use object_store::ObjectStoreExt;
use object_store::path::Path;
use rekindle_etcd::Revision;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// Maximum size of a version that is restored with a single request, in bytes. An archive's storage
/// does not have to permit multipart uploads.
const MAX_SINGLE_PUT_BYTES: u64 = 128 << 20;
/// Size of each read of a large version, in bytes.
const CHUNK_BYTES: u64 = 16 << 20;

/// The reason why an object is left out of a store's earlier state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Omission {
    /// The object was deleted, and may contain records that an erasure removed.
    Erased,
    /// The object is a deleted base backup, and some of its data has expired.
    Incomplete,
    /// The object is a key file that was deleted while newer ones remained.
    Revoked,
    /// No version of the object has valid content.
    Invalid,
    /// The object is a deleted name, and its base backup is gone.
    NoBackup,
}

/// One use of the name of a restore point.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NameUse {
    /// The object name of the base backup.
    pub base: String,
    /// The time at which the backup got the name, by the store's clock.
    pub at: Moment,
}

impl NameUse {
    /// The last part of the backup's object name, which selects it as `ARCHIVE@NAME`.
    pub fn backup(&self) -> &str {
        self.base.rsplit('/').next().unwrap_or_default()
    }
}

/// A name that was given to more than one backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReusedName {
    /// The name.
    pub name: String,
    /// The use that counts.
    pub kept: NameUse,
    /// The last use for another backup.
    pub other: NameUse,
}

/// What the versions of a name select.
#[derive(Clone, Debug)]
pub(crate) struct PointName {
    pub kept: NameUse,
    pub other: Option<NameUse>,
}

/// The role of an object in a store's earlier state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// The object had this version.
    Show(Version),
    /// The object is left out for a reason that the user should know.
    Omit(Omission),
    /// The object did not exist, or is redundant.
    Absent,
    /// The object is a deletion mark or verification result that describes another state.
    Outdated,
    /// The object is temporary or unrelated. It is not shown, and never changed.
    Ignore,
}

/// An object's versions, and the choice among them.
#[derive(Clone, Debug)]
pub(crate) struct SelectedObject {
    pub history: History,
    pub decision: Decision,
}

impl SelectedObject {
    pub(crate) fn version(&self) -> Option<&Version> {
        match &self.decision {
            Decision::Show(version) => Some(version),
            _ => None,
        }
    }
}

/// A store's earlier state.
#[derive(Debug, Default)]
pub(crate) struct Selection {
    /// Every object that has versions, by name.
    pub objects: BTreeMap<String, SelectedObject>,
    /// Whether the store holds an archive, as opposed to plain snapshots.
    pub is_archive: bool,
    /// Whether the state is that before a cut-off time.
    pub has_cut_off: bool,
    /// The names of restore points that have a valid version, by their object names.
    pub point_names: BTreeMap<String, PointName>,
    /// The plain snapshots that have earlier versions, which only a cut-off time selects.
    pub overwritten_snapshots: Vec<String>,
    /// The last time at which an erasure rewrote an object.
    pub erased_at: Option<Moment>,
    /// The time of the last deletion mark that claims an erasure for which nothing was rewritten.
    pub unconfirmed_erasure: Option<Moment>,
}

impl Selection {
    fn version(&self, name: &str) -> Option<&Version> {
        self.objects.get(name)?.version()
    }

    pub(crate) fn shown(&self) -> impl Iterator<Item = (&String, &Version)> {
        self.objects.iter().filter_map(|(name, object)| Some((name, object.version()?)))
    }

    /// The shown objects that were deleted, each with the times of its creation and deletion.
    fn deleted(&self) -> impl Iterator<Item = (&String, Moment, Moment)> {
        self.objects.iter().filter_map(|(name, object)| {
            Some((name, object.version()?.created, object.history.deleted_at()?))
        })
    }

    /// The objects that were first written after the cut-off time, even if they were deleted since.
    pub(crate) fn added(&self) -> impl Iterator<Item = (&String, &Version)> {
        let added = self.objects.iter().filter(|(_, it)| it.history.contents().next().is_none());
        added.filter_map(|(name, it)| Some((name, it.history.first_ignored_content.as_deref()?)))
    }

    /// The shown names that were given to more than one backup.
    pub(crate) fn reused_names(&self) -> Vec<ReusedName> {
        let shown = self.point_names.iter().filter(|(object, _)| self.version(object).is_some());
        let reused = shown.filter_map(|(object, PointName { kept, other })| {
            let name = names::parse_point_name(object)?.to_owned();
            Some(ReusedName { name, kept: kept.clone(), other: other.clone()? })
        });
        reused.collect()
    }

    fn set(&mut self, name: &str, decision: Decision) {
        if let Some(object) = self.objects.get_mut(name) {
            object.decision = decision;
        }
    }

    /// Logs the choices that a reader of the view may not expect.
    fn warn(&self) {
        let count = |matches: &dyn Fn(&SelectedObject) -> bool| {
            self.objects.values().filter(|object| matches(object)).count()
        };
        let invalid = count(&|it| it.decision == Decision::Omit(Omission::Invalid));
        if invalid > 0 {
            tracing::warn!("objects without a valid version are ignored: {invalid}");
        }
        let erased = count(&|it| it.decision == Decision::Omit(Omission::Erased));
        if erased > 0 {
            tracing::warn!("deleted objects that may contain erased keys are ignored: {erased}");
        }
        for ReusedName { name, kept, other } in self.reused_names() {
            tracing::warn!(
                "several backups are named \"{name}\". Using the backup {} instead of {}",
                kept.backup().escape_debug(),
                other.backup().escape_debug()
            );
        }
        if !self.overwritten_snapshots.is_empty() {
            tracing::warn!(
                "some snapshots were overwritten, and their newest version is read. Select an earlier \
                 version with --versions-before"
            );
        }
    }
}

fn refusal(cause: String) -> object_store::Error {
    object_store::Error::Generic { store: "S3", source: cause.into() }
}

impl Store {
    /// Whether the store shows old versions, so that every write fails.
    pub fn is_read_only(&self) -> bool {
        self.inner.view.is_some()
    }

    /// Looks for deleted or overwritten objects that pruning does not explain, with a bounded number
    /// of requests. Returns `None` if there are none, or if the store already shows old versions.
    ///
    /// # Errors
    /// [`StoreError`] if the versions cannot be listed or read.
    pub fn hidden_objects(&self) -> Result<Option<HiddenObjects>, StoreError> {
        let Some(s3) = self.inner.s3.as_ref().filter(|_| !self.is_read_only()) else {
            return Ok(None);
        };
        let found = self.runtime.block_on(hidden::find(&*self.inner.store, s3));
        found.map_err(|error| self.inner.error("listing the versions in", "", &error))
    }

    /// The highest revision in deleted backups that are newer than the latest restore point, which
    /// is `latest` in `timeline`. Needs one bounded listing. Returns `None` if it finds none, or if
    /// the store already shows old versions.
    ///
    /// # Errors
    /// [`StoreError`] if the versions cannot be listed.
    pub fn deleted_revision_after(
        &self,
        timeline: TimelineId,
        latest: Revision,
    ) -> Result<Option<Revision>, StoreError> {
        let Some(s3) = &self.inner.s3 else { return Ok(None) };
        let skip =
            |listed: &history::Histories| hidden::skip_earlier_segments(listed, (timeline, latest));
        let listed = history::list_skipping(&*self.inner.store, s3, None, hidden::MAX_PAGES, &skip);
        let listed = self.runtime.block_on(listed);
        let (histories, is_complete) =
            listed.map_err(|error| self.inner.error("listing the versions in", "", &error))?;
        Ok(hidden::deleted_revision_after(&histories, is_complete, (timeline, latest)))
    }

    /// Whether an S3 bucket has any version of the object `name`, even under a delete marker.
    ///
    /// # Errors
    /// [`StoreError`] if the versions cannot be listed.
    pub fn has_versions_of(&self, name: &str) -> Result<bool, StoreError> {
        let Some(s3) = &self.inner.s3 else { return Ok(false) };
        let key = s3.key(name);
        let legacy = legacy_path(&format!("{}/{name}", s3.settings().prefix));
        let find = async {
            Ok(s3.has_versions_of(&key).await?
                || (legacy.as_ref() != key
                    && s3.has_versions_of(legacy.as_ref()).await.unwrap_or_default()))
        };
        let found = self.runtime.block_on(find);
        found.map_err(|error| self.inner.error("listing the versions in", "", &error))
    }

    /// A read-only view of this store's old versions. No request is sent yet.
    pub(crate) fn with_old_versions(&self, before: Option<Moment>) -> Result<Self, StoreError> {
        let Some(s3) = self.inner.s3.clone().filter(|_| !self.is_read_only()) else {
            return Err(self.no_versions());
        };
        let view = VersionView::new(Arc::clone(&self.inner.store), s3, before);
        let mut store = self.clone();
        store.inner.store = Arc::new(view.clone());
        store.inner.view = Some(view);
        // Raw requests would bypass the view, for example to extend locks.
        store.inner.s3 = None;
        Ok(store)
    }

    fn no_versions(&self) -> StoreError {
        let advice = match Provider::of_url(self.location()) {
            _ if self.is_read_only() => "This location is already open for reading old versions",
            Some(Provider::S3) => "Open this location for reading old versions first",
            Some(Provider::Gcs) => {
                "Restore soft-deleted objects with `gcloud storage restore`, or list noncurrent \
                 ones with `gcloud storage ls --all-versions` and copy them back with `gcloud \
                 storage cp`"
            }
            Some(Provider::Azure) => {
                "Restore soft-deleted blobs with `az storage blob undelete`, or the state at an \
                 earlier time with `az storage blob restore`"
            }
            None => "Restore the directory from a snapshot of its file system",
        };
        StoreError {
            doing: "reading old versions in",
            object: self.location().to_owned(),
            kind: StoreErrorKind::InvalidOption,
            cause: format!("old versions are supported only for S3 buckets. {advice}"),
        }
    }

    /// Calls `read` with the state that this view shows.
    pub(crate) fn with_selection<T>(
        &self,
        read: impl FnOnce(&Selection) -> T,
    ) -> Result<T, StoreError> {
        let view = self.inner.view.as_ref().ok_or_else(|| self.no_versions())?;
        let selection = self.runtime.block_on(view.selection());
        let selection =
            selection.map_err(|error| self.inner.error("listing the versions in", "", &error))?;
        Ok(read(&selection.lock()))
    }

    /// Removes an object from this view of old versions.
    pub(crate) fn omit(&self, name: &str, reason: Omission) {
        if let Some(selection) = self.inner.view.as_ref().and_then(VersionView::loaded) {
            selection.lock().set(name, Decision::Omit(reason));
        }
    }

    /// Shows another version of an object in this view of old versions.
    pub(crate) fn show(&self, name: &str, version: Version) {
        if let Some(selection) = self.inner.view.as_ref().and_then(VersionView::loaded) {
            selection.lock().set(name, Decision::Show(version));
        }
    }

    /// The versions of an object in this view, with one list for each time that it was created.
    pub(crate) fn lifetimes(&self, name: &str) -> Result<Vec<Vec<Version>>, StoreError> {
        self.with_selection(|selection| {
            let history = selection.objects.get(name).map(|object| &object.history);
            history.into_iter().flat_map(History::lifetimes).map(<[_]>::to_vec).collect()
        })
    }

    /// The base backups in this view that a prune may have deleted: all deleted ones but the newest.
    pub(crate) fn deleted_bases(&self) -> Result<Vec<ListedObject>, StoreError> {
        self.with_selection(|selection| {
            let is_base = |name: &str| Kind::of(name) == Kind::Base;
            let bases = selection.shown().filter(|(name, _)| is_base(name));
            let newest = bases.map(|(name, version)| (version.created, name)).max();
            let older = selection
                .deleted()
                .filter(|(name, created, _)| is_base(name) && Some((*created, *name)) < newest);
            let listed = older.filter_map(|(name, ..)| {
                Some(ListedObject { name: name.clone(), bytes: selection.version(name)?.bytes? })
            });
            listed.collect()
        })
    }

    /// The time of an erasure that `view` leaves out, because it followed the cut-off time.
    pub(crate) fn erasure_after(&self, view: &Self) -> Result<Option<Moment>, StoreError> {
        let may_be_erased = |name: &str| {
            matches!(Kind::of(name), Kind::Mark | Kind::Base)
                || names::parse_segment(name).is_some_and(|it| it.level == names::REDACTED)
        };
        let added = view.with_selection(|selection| {
            let added = selection.added().filter(|(name, _)| may_be_erased(name));
            added.map(|(name, version)| (name.clone(), version.clone())).collect::<Vec<_>>()
        })?;
        for (name, version) in added {
            let content = kind::inspect(&*self.inner.store, &name, &version, false);
            let content = self.runtime.block_on(content);
            let content =
                content.map_err(|error| self.inner.error("reading a version of", &name, &error))?;
            if content.is_some_and(|it| it.erased) {
                return Ok(Some(version.created));
            }
        }
        Ok(None)
    }

    fn read_version(
        &self,
        name: &str,
        version: &Version,
        range: Range<u64>,
    ) -> Result<Bytes, StoreError> {
        let len = range.end - range.start;
        let read = self.runtime.block_on(kind::read(&*self.inner.store, name, version, range));
        let read = read.map_err(|error| self.inner.error("reading a version of", name, &error))?;
        self.inner.check_length(name, read, len)
    }

    /// Whether two versions of the same size have the same content.
    pub(crate) fn versions_are_equal(
        &self,
        name: &str,
        one: &Version,
        other: &Version,
    ) -> Result<bool, StoreError> {
        for range in chunks(one) {
            if self.read_version(name, one, range.clone())?
                != self.read_version(name, other, range)?
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Writes a copy of `version` as the object's current version.
    pub(crate) fn restore_version(&self, name: &str, version: &Version) -> Result<(), StoreError> {
        let size = version.bytes.unwrap_or_default();
        if size > MAX_SINGLE_PUT_BYTES {
            let mut upload = self.upload(name);
            for range in chunks(version) {
                upload.write(self.read_version(name, version, range)?)?;
            }
            return upload.complete();
        }
        let bytes = self.read_version(name, version, 0..size)?;
        let put = async { self.inner.store.put(&Path::parse(name)?, bytes.into()).await };
        let put = self.runtime.block_on(put);
        put.map(drop).map_err(|error| self.inner.error("restoring", name, &error))
    }
}

fn chunks(version: &Version) -> impl Iterator<Item = Range<u64>> + use<> {
    let size = version.bytes.unwrap_or_default();
    let starts = (0..size.div_ceil(CHUNK_BYTES)).map(|number| number * CHUNK_BYTES);
    starts.map(move |start| start..size.min(start.saturating_add(CHUNK_BYTES)))
}
