//! Protects the previous snapshot when a new one shows that the cluster was rolled back.

use crate::access::snapshots::{
    LastSnapshot, ListingScope, Series, SnapshotHistory, SnapshotMetadata, Storage,
};
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::StorageOptions;
use crate::runtime::time::now;
use rekindle_archive::Recipient;
use rekindle_config::units::is_dated;
use rekindle_etcd::Lineage;

/// Maximum number of snapshots that are tried in the search for a readable previous one.
const SEARCH_DEPTH: usize = 3;

/// The snapshot that precedes the one being saved.
///
/// It must be read before the cluster's revision is. Otherwise another host could store a newer snapshot in between, which
/// would look like a rollback.
pub(super) struct PreviousSnapshot {
    storage: Storage,
    name: String,
    stored: SnapshotMetadata,
    /// Whether the new snapshot replaces this one under the same name.
    is_replaced: bool,
}

impl PreviousSnapshot {
    /// The snapshot that a save to `name` will replace, if there is one.
    pub(super) fn replaced_by(
        context: &Context,
        storage: Storage,
        name: &str,
    ) -> Result<Option<Self>, Failure> {
        if let Storage::Objects(store) = &storage
            && let Err(fault) = store.open_ranged(name)
            && fault.is_read_refused()
        {
            // Without the right to list, S3 also denies reading an object that does not exist.
            if store.modified(name).is_ok() {
                context.warn(format!(
                    "cannot check whether the cluster was rolled back since the previous \
                     snapshot: permission to read {} was denied: {}",
                    fault.object, fault.cause
                ));
            }
            return Ok(None);
        }
        let stored = storage.inspect(name, None)?;
        Ok(stored.map(|stored| Self { storage, name: name.to_owned(), stored, is_replaced: true }))
    }

    /// The newest snapshot of a date pattern. Errors are ignored: nothing is replaced, and `prune-snapshots` checks again
    /// before it removes anything.
    pub(super) fn newest_in_series(
        context: &Context,
        pattern: &str,
        store: &StorageOptions,
    ) -> Option<Self> {
        if !is_dated(pattern) {
            return None;
        }
        let Series { storage, snapshots, .. } =
            Series::find(context, pattern, store, ListingScope::Bounded).ok()?;
        let now = now();
        let past = snapshots.into_iter().filter(|snapshot| snapshot.at <= now);
        let (name, stored) = past.take(SEARCH_DEPTH).find_map(|snapshot| {
            let stored = storage.inspect(&snapshot.name, None).ok()??;
            stored.lineage.is_some().then_some((snapshot.name, stored))
        })?;
        Some(Self { storage, name, stored, is_replaced: false })
    }

    /// The location of this snapshot, if it is encrypted and the new one replaces it or follows it in object storage.
    pub(super) fn requires_encryption(&self) -> Option<String> {
        let is_exposed = self.is_replaced || matches!(self.storage, Storage::Objects(_));
        (self.stored.is_encrypted && is_exposed).then(|| self.storage.location(&self.name))
    }

    pub(super) fn lineage(&self) -> Option<&Lineage> {
        self.stored.lineage.as_ref()
    }

    /// Keeps this snapshot if `new` does not continue its history, and returns the path or URL at which it is kept.
    pub(super) fn keep_if_abandoned(
        &self,
        context: &Context,
        new: &Lineage,
        recipients: &[Recipient],
    ) -> Result<Option<String>, Failure> {
        let preserve = || {
            let copy = self.storage.preserve(&self.name, &self.stored, recipients)?;
            Ok::<_, Failure>(self.storage.location(&copy))
        };
        let old = match self.lineage() {
            Some(old) if old.is_abandoned_by(new) => old,
            None if self.stored.is_encrypted => {
                let copy = preserve()?;
                context.warn(format!(
                    "the previous snapshot is encrypted and cannot be checked for a cluster rollback, so \
                     it is kept as {copy}"
                ));
                return Ok(None);
            }
            _ => return Ok(None),
        };
        let kept = if self.is_replaced {
            preserve()?
        } else {
            if let Err(failure) = self.storage.mark(&self.name) {
                context.warn(&failure.message);
            }
            self.storage.location(&self.name)
        };
        context.warn(format!(
            "etcd was emptied, restored or replaced, and may have lost data: this snapshot has \
             revision {}, and the previous one has revision {}. The previous snapshot is kept as \
             {kept}",
            new.revision(),
            old.revision()
        ));
        Ok(Some(kept))
    }
}

/// The snapshot of `pattern` to restore instead of the one that was just `saved`. Errors are ignored,
/// because the save has succeeded.
pub(super) fn recommended_snapshot(
    context: &Context,
    pattern: &str,
    store: &StorageOptions,
    saved: SnapshotHistory,
) -> Option<LastSnapshot> {
    let mut series =
        Series::find(context, pattern, store, ListingScope::BoundedWithMarkers).ok()?;
    let now = now();
    series.snapshots.retain(|snapshot| snapshot.at <= now);
    series.into_list().recommended_instead_of(context, saved)
}
