//! One listing that answers all questions of a command about a restore point.
//!
//! A restore plan runs about ten checks, and each needs the base backups, the change log or the
//! erasure marks. In object storage, listing them for each check takes seconds.
//!
//! Invariant: this listing serves only readers: [`Archive::listed_bases`], [`Archive::list_condensed`]
//! and [`Archive::listed_erasures`]. A complete listing comes from the store, whose own cache has small
//! ones. A second look must use [`Archive::uncached`].

use super::Archive;
use super::index::IndexedObject;
use super::marks::ErasedNames;
use crate::error::Error;
use crate::names;
use crate::store::ListedObject;
use parking_lot::Mutex;
use std::sync::Arc;
use std::thread::{self, Scope, ScopedJoinHandle};

/// The contents of an archive at one time.
#[derive(Debug)]
pub(super) struct CachedListing {
    erased: ErasedNames,
    bases: Vec<ListedObject>,
    /// A condensed listing of all timelines.
    timelines: Vec<ListedObject>,
    /// The large segment that was opened last. Most checks open the one with the restore point, and
    /// reading its index takes three requests.
    last_index: Mutex<Option<IndexedObject>>,
}

impl Archive {
    /// Lists the archive, and returns a handle on which readers use this listing instead of making
    /// their own. They do not see later backups, so the handle serves one operation. A handle that has a
    /// listing keeps it.
    ///
    /// # Errors
    /// [`Error::Store`] if the timelines cannot be listed.
    pub fn with_cached_listing(&self) -> Result<Self, Error> {
        if self.has_cached_listing() {
            return Ok(self.clone());
        }
        let archive = Self { store: self.store.clone().with_read_cache(), ..self.clone() };
        // Segments are written before the base backup or the mark that depends on them. The log is
        // listed last, so that it has all of those.
        let (erased, bases) = thread::scope(|scope| {
            let erased = spawn(scope, || archive.listed_erasures())?;
            let bases = archive.list_base_objects();
            Ok::<_, Error>((join(erased), bases?))
        })?;
        // A base backup is restorable without the marks, so only a reader that needs them may fail.
        let Ok(erased) = erased else { return Ok(archive) };
        archive.store.list_ahead(&[names::TIMELINES, names::HISTORY_RECORDS, names::VERIFIED]);
        let timelines = archive.list_condensed(names::TIMELINES, None)?;
        let cached = CachedListing { erased, bases, timelines, last_index: Mutex::default() };
        Ok(Self { cached: Some(Arc::new(cached)), ..archive })
    }

    /// This archive without a cached listing, so that readers see the store's present contents.
    pub fn uncached(&self) -> Self {
        Self { cached: None, store: self.store.with_new_listings(), ..self.clone() }
    }

    /// Whether this handle comes from [`Self::with_cached_listing`].
    pub fn has_cached_listing(&self) -> bool {
        self.cached.is_some()
    }

    pub(super) fn last_index(&self) -> Option<&Mutex<Option<IndexedObject>>> {
        self.cached.as_ref().map(|cached| &cached.last_index)
    }

    /// The names and sizes of the base backups in or below `folder`, for a reader.
    pub(crate) fn listed_bases(&self, folder: &str) -> Result<Vec<ListedObject>, Error> {
        match &self.cached {
            Some(cached) => Ok(within(&cached.bases, folder)),
            None => self.list_bases_in(folder),
        }
    }

    /// The objects that an erasure has marked, for a reader. Call this before listing the log.
    pub(crate) fn listed_erasures(&self) -> Result<ErasedNames, Error> {
        match &self.cached {
            Some(cached) => Ok(cached.erased.clone()),
            None => super::marks::erased_names(self),
        }
    }

    /// The part of the cached listing of the timelines that is in or below `folder`.
    pub(super) fn cached_objects(&self, folder: &str) -> Option<Vec<ListedObject>> {
        self.cached.as_ref().map(|cached| within(&cached.timelines, folder))
    }
}

fn within(listed: &[ListedObject], folder: &str) -> Vec<ListedObject> {
    let prefix = format!("{folder}/");
    listed.iter().filter(|object| object.name.starts_with(&prefix)).cloned().collect()
}

/// Starts a listing on a thread of its own.
pub(super) fn spawn<'scope, T: Send + 'scope>(
    scope: &'scope Scope<'scope, '_>,
    list: impl FnOnce() -> T + Send + 'scope,
) -> Result<ScopedJoinHandle<'scope, T>, Error> {
    let started = thread::Builder::new().name("list".to_owned()).spawn_scoped(scope, list);
    started.map_err(|error| Error::Os { what: "starting a thread", cause: error.to_string() })
}

pub(super) fn join<T>(thread: ScopedJoinHandle<'_, Result<T, Error>>) -> Result<T, Error> {
    thread.join().unwrap_or(Err(Error::Panicked))
}
