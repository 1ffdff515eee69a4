//! Saves round trips to a distant storage within one command.
//!
//! A store with a cache reads a small object once, and can request objects and listings before they are
//! needed. Objects never change, so only listings get out of date. They are dropped when a listed object
//! turns out to be missing, and when the store writes.
//!
//! Invariant: no error is cached. A reader that needs the result asks again, and gets the error itself.

use super::{
    ListedObject, MAX_CONCURRENT_REQUESTS, PAGE_LEN, Store, StoreError, StoreInner, object_path,
};
use crate::names;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use tokio::sync::{OnceCell, Semaphore};

/// Maximum size of a cached object, in bytes. Such an object arrives about as fast as its header.
const MAX_OBJECT_BYTES: u64 = 256 << 10;
/// Maximum size of all cached objects, in bytes.
const MAX_TOTAL_BYTES: u64 = 24 << 20;

/// A listing that fits in one page, once it has arrived.
type Listing = Arc<OnceCell<Option<Vec<ListedObject>>>>;

/// The cache of a store.
#[derive(Clone)]
pub(super) struct ReadCache {
    objects: Arc<Mutex<Objects>>,
    /// The listings, by folder.
    listings: Arc<Mutex<BTreeMap<String, Listing>>>,
    requests: Arc<Semaphore>,
}

#[derive(Default)]
struct Objects {
    /// The size of each listed object, in bytes.
    sizes: HashMap<String, u64>,
    contents: HashMap<String, Arc<OnceCell<Bytes>>>,
    total_bytes: u64,
}

impl ReadCache {
    /// The place of a listed object and its size, unless it is too large or the cache is full.
    fn entry(&self, name: &str) -> Option<(Arc<OnceCell<Bytes>>, u64)> {
        let mut objects = self.objects.lock();
        let size = *objects.sizes.get(name).filter(|size| **size <= MAX_OBJECT_BYTES)?;
        if !objects.contents.contains_key(name) {
            objects.total_bytes =
                Some(objects.total_bytes + size).filter(|it| *it <= MAX_TOTAL_BYTES)?;
        }
        Some((Arc::clone(objects.contents.entry(name.to_owned()).or_default()), size))
    }

    pub(super) fn record_sizes(&self, listed: &[ListedObject]) {
        self.objects.lock().sizes.extend(listed.iter().map(|it| (it.name.clone(), it.bytes)));
    }

    /// Drops the listings if they have an object that is missing.
    pub(super) fn record_missing(&self, name: &str) {
        if self.objects.lock().sizes.contains_key(name) {
            self.listings.lock().clear();
        }
    }

    /// Drops what a write or a deletion of this object makes wrong.
    pub(super) fn record_change(&self, name: &str) {
        let mut objects = self.objects.lock();
        objects.sizes.remove(name);
        objects.contents.remove(name);
        self.listings.lock().retain(|folder, _| !is_in(folder, name));
    }
}

/// Whether `name` is `folder`, or is below it.
fn is_in(folder: &str, name: &str) -> bool {
    name.strip_prefix(folder).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Whether most commands read the object: it describes backups, and has none of their data.
fn is_metadata(name: &str) -> bool {
    names::is_small_file(name)
        || names::parse_base(name).is_some()
        || [names::PRUNE, names::VERIFIED, names::POINT_NAMES].iter().any(|it| is_in(it, name))
}

impl Store {
    /// This store with a cache, for one command that reads. A directory and a view of old versions get none.
    #[must_use]
    pub fn with_read_cache(mut self) -> Self {
        if self.inner.root.is_none() && self.inner.view.is_none() {
            self.inner.cache.get_or_insert_with(|| ReadCache {
                objects: Arc::default(),
                listings: Arc::default(),
                requests: Arc::new(Semaphore::new(MAX_CONCURRENT_REQUESTS)),
            });
        }
        self
    }

    pub(crate) fn has_read_cache(&self) -> bool {
        self.inner.cache.is_some()
    }

    /// This store with its cached objects, but with listings of its own.
    pub(crate) fn with_new_listings(&self) -> Self {
        let mut store = self.clone();
        store.inner.cache.iter_mut().for_each(|cache| cache.listings = Arc::default());
        store
    }

    /// Makes the next listings come from the storage.
    pub(crate) fn drop_listings(&self) {
        self.inner.cache.iter().for_each(|cache| cache.listings.lock().clear());
    }

    /// Starts to list these folders, and then to read their metadata. These listings replace the cached
    /// ones. Does nothing without a cache.
    pub(crate) fn list_ahead(&self, folders: &[&'static str]) {
        let Some(cache) = &self.inner.cache else { return };
        for &folder in folders {
            let (store, listing) = (self.inner.clone(), Listing::default());
            cache.listings.lock().insert(folder.to_owned(), Arc::clone(&listing));
            self.runtime.spawn(async move { _ = store.listing_in(&listing, folder).await });
        }
    }

    /// The objects in `folder`, if a cached listing has them all.
    pub(super) fn cached_listing(&self, folder: &str) -> Option<Vec<ListedObject>> {
        let listings = self.inner.cache.as_ref()?.listings.lock().clone();
        let (listed, listing) = listings.into_iter().find(|(listed, _)| is_in(listed, folder))?;
        let all = self.runtime.block_on(self.inner.listing_in(&listing, &listed)).as_ref()?;
        Some(all.iter().filter(|object| is_in(folder, &object.name)).cloned().collect())
    }

    /// Starts to read those of the listed objects that fit in the cache.
    pub(crate) fn read_ahead<'a>(&self, names: impl IntoIterator<Item = &'a str>) {
        let _runtime = self.runtime.enter();
        self.inner.read_ahead(names);
    }
}

impl StoreInner {
    async fn listing_in<'a>(
        &self,
        listing: &'a Listing,
        folder: &str,
    ) -> &'a Option<Vec<ListedObject>> {
        let list = async || {
            let page = self.store.list(Some(&object_path(folder))).take(PAGE_LEN);
            let page: Vec<_> =
                page.map_ok(|object| self.listed(object)).try_collect().await.ok()?;
            self.cache.as_ref()?.record_sizes(&page);
            self.read_ahead(
                page.iter().map(|it| it.name.as_str()).filter(|name| is_metadata(name)),
            );
            Some(page).filter(|page| page.len() < PAGE_LEN)
        };
        listing.get_or_init(list).await
    }

    fn read_ahead<'a>(&self, names: impl IntoIterator<Item = &'a str>) {
        let Some(cache) = &self.cache else { return };
        for name in names {
            let is_new = !cache.objects.lock().contents.contains_key(name);
            if is_new && cache.entry(name).is_some() {
                let (store, name) = (self.clone(), name.to_owned());
                tokio::spawn(async move { store.get_cached(&name).await });
            }
        }
    }

    /// A listed object through the cache. `None` if it has no place there.
    pub(super) async fn get_cached(&self, name: &str) -> Option<Result<Bytes, StoreError>> {
        let cache = self.cache.as_ref()?;
        let (entry, size) = cache.entry(name)?;
        let read = async || {
            let _permit = cache.requests.acquire().await;
            // The response may share a much larger buffer.
            Ok(Bytes::copy_from_slice(&self.get_uncached(name, size).await?))
        };
        Some(entry.get_or_try_init(read).await.cloned())
    }
}
