//! Object storage backends: local directories, S3, Google Cloud Storage and Azure. Archive objects
//! are created once and never modified.
//!
//! Invariants: error messages never contain secrets, and an object is never visible before it is
//! complete.

mod azure;
mod clock;
mod codes;
mod cold;
mod copies;
mod create;
mod directory;
mod endpoint;
mod error;
mod expiry;
mod folders;
mod gcs;
mod head;
mod http;
mod keys;
mod listing;
mod location;
mod lock;
mod object_settings;
mod open;
mod prefix;
mod probe;
mod ranged;
mod read_ahead;
mod read_cache;
mod reader;
mod reload;
mod response;
mod retry;
mod root;
mod s3;
mod skipping;
mod staged;
mod throttle;
mod traffic;
mod typo;
mod upload;
mod variables;
pub(crate) mod versions;

pub(crate) use clock::StorageTime;
pub(crate) use copies::Copies;
pub use endpoint::endpoint_variables;
pub use error::{StoreError, StoreErrorKind};
pub use expiry::{Expiry, ExpiryCheck, ExpiryStatus};
pub use keys::decode_legacy_name;
pub use location::{Location, Provider};
pub(crate) use lock::Lock;
pub use lock::{Retention, RetentionMode};
pub use object_settings::{ObjectSettings, ServerSideEncryption};
pub use open::StoreOptions;
pub use probe::{Probe, ProbeFinding, StorageMode, StoreCapability};
pub use ranged::RangedObject;
pub(crate) use read_ahead::ReadAhead;
pub use reader::ObjectReader;
pub use traffic::Traffic;
pub use upload::Upload;
pub use variables::{check_credential, reads_variable};
pub use versions::{HiddenObjects, Omission};

use crate::buffer_pool::BufferPool;
use crate::format::header::Moment;
use bytes::Bytes;
use directory::DirectoryStore;
use error::classify_error;
use futures_util::{StreamExt, stream};
use keys::{PrefixedStore, object_path};
use object_store::memory::InMemory;
use object_store::{
    GetResult, GetResultPayload, ObjectMeta, ObjectStore, ObjectStoreExt, PutPayload,
};
use parking_lot::Mutex;
use rekindle_os::fs::Durability;
use std::fmt;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, Weak};
use tokio::runtime::Runtime;

/// Maximum number of concurrent requests in a batch.
const MAX_CONCURRENT_REQUESTS: usize = 48;
/// Number of names in one response of S3 and Google Cloud Storage.
const PAGE_LEN: usize = 1000;
/// Number of runtime threads that run requests, in addition to the callers' threads.
const WORKER_THREADS: usize = 2;
/// Maximum number of threads for file I/O. One thread per request would waste memory, because the
/// allocator retains each thread's peak usage.
const MAX_BLOCKING_THREADS: usize = 4;

/// A storage location that holds named objects. Its methods block, and must not be called from a
/// thread of an async runtime.
#[derive(Clone)]
pub struct Store {
    inner: StoreInner,
    runtime: Arc<Runtime>,
}

/// Returns the async runtime that all stores share. Its threads start with the first store and stop
/// when the last store is dropped.
fn shared_runtime() -> io::Result<Arc<Runtime>> {
    static SHARED: Mutex<Weak<Runtime>> = Mutex::new(Weak::new());
    let mut shared = SHARED.lock();
    if let Some(runtime) = shared.upgrade() {
        return Ok(runtime);
    }
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads(WORKER_THREADS).max_blocking_threads(MAX_BLOCKING_THREADS).enable_all();
    let runtime = Arc::new(builder.build()?);
    *shared = Arc::downgrade(&runtime);
    Ok(runtime)
}

/// The store state that an async request needs. It must not own the runtime, or a request could
/// drop the runtime that it runs on.
#[derive(Clone)]
struct StoreInner {
    store: Arc<dyn ObjectStore>,
    location: Arc<str>,
    /// Secret values that are redacted from error messages.
    secrets: Arc<[String]>,
    /// The client for raw requests, if the store is an S3 bucket.
    s3: Option<s3::S3Client>,
    /// The bucket's settings, if the store is in Google Cloud Storage.
    gcs: Option<gcs::GcsBucket>,
    /// The objects that listings and responses have shown to be in cold storage.
    cold: Arc<cold::ColdObjects>,
    /// The view that `store` is, if the store shows old versions.
    view: Option<versions::VersionView>,
    /// The whole bucket, without the prefix, if it is reached through a custom endpoint.
    bucket_at_endpoint: Option<Arc<dyn ObjectStore>>,
    /// The expiry dates in the latest responses, if the store is a bucket.
    announcements: Option<Arc<expiry::Announcements>>,
    /// The time of the latest response, if the store is a bucket.
    server_clock: Option<Arc<clock::ServerClock>>,
    /// The storage class of new objects, if they cannot be read at once.
    offline_class: Option<Arc<str>>,
    /// The root directory, if the store is a local directory.
    root: Option<root::RootDir>,
    /// Whether objects are created without conditional writes; see [`create`].
    is_single_writer: bool,
    /// The copies that are read in place of missing small files.
    copies: Arc<Copies>,
    /// The objects and listings that this command has read.
    cache: Option<read_cache::ReadCache>,
    /// A pool of reusable buffers from earlier reads.
    buffers: BufferPool,
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Store").field(&self.location()).finish()
    }
}

/// An entry in an object listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedObject {
    /// The object's name, relative to the store.
    pub name: String,
    /// The object's size, in bytes.
    pub bytes: u64,
}

impl Store {
    /// Opens a local or mounted directory as a store. Every write is synced to disk before it
    /// succeeds.
    ///
    /// # Errors
    /// [`StoreErrorKind::NotFound`] if the directory does not exist.
    pub fn directory(path: &std::path::Path) -> Result<Self, StoreError> {
        Self::in_directory(path, Durability::Synced)
    }

    /// Opens a directory as a store for temporary data. Writes are not synced to disk.
    pub fn scratch(path: &std::path::Path) -> Result<Self, StoreError> {
        Self::in_directory(path, Durability::Cached)
    }

    fn in_directory(path: &std::path::Path, durability: Durability) -> Result<Self, StoreError> {
        let location = path.display().to_string();
        if path.metadata().is_ok_and(|found| !found.is_dir()) {
            let (kind, cause) =
                (StoreErrorKind::InvalidLocation, "the path is a file, not a directory".to_owned());
            return Err(StoreError { doing: "opening", object: location, kind, cause });
        }
        let directory = DirectoryStore::new(path, durability)
            .map_err(|error| classify_error("opening", location.clone(), &error))?;
        let objects = PrefixedStore::new(Arc::new(directory.clone()), "");
        let mut store = Self::new(Arc::new(objects), location, Vec::new(), None)?;
        store.inner.root = Some(root::RootDir::new(path, directory));
        Ok(store)
    }

    /// Creates an in-memory store, for tests.
    ///
    /// # Errors
    /// Fails if the runtime's threads cannot be started.
    pub fn memory() -> Result<Self, StoreError> {
        Self::from_backend(Arc::new(InMemory::new()), "memory")
    }

    /// Wraps any `object_store` backend, such as one that injects faults. `location` is shown in
    /// messages.
    ///
    /// # Errors
    /// Fails if the runtime's threads cannot be started.
    pub fn from_backend(objects: Arc<dyn ObjectStore>, location: &str) -> Result<Self, StoreError> {
        Self::new(objects, location.to_owned(), Vec::new(), None)
    }

    fn new(
        objects: Arc<dyn ObjectStore>,
        location: String,
        secrets: Vec<String>,
        s3: Option<s3::S3Client>,
    ) -> Result<Self, StoreError> {
        let runtime = shared_runtime().map_err(|error| StoreError {
            doing: "starting the I/O threads for",
            object: location.clone(),
            kind: StoreErrorKind::Other,
            cause: error.to_string(),
        })?;
        let (store, location, secrets) = (objects, location.into(), secrets.into());
        let objects = StoreInner {
            store,
            location,
            secrets,
            s3,
            gcs: None,
            cold: Arc::default(),
            view: None,
            bucket_at_endpoint: None,
            announcements: None,
            server_clock: None,
            offline_class: None,
            root: None,
            is_single_writer: false,
            copies: Arc::default(),
            cache: None,
            buffers: BufferPool::default(),
        };
        Ok(Self { inner: objects, runtime })
    }

    /// The store's location (a path or a URL), for display.
    pub fn location(&self) -> &str {
        &self.inner.location
    }

    /// The region that an S3 server has named for the bucket, if it differs from the one that was tried first.
    pub fn discovered_region(&self) -> Option<String> {
        let s3 = self.inner.s3.as_ref()?;
        Some(s3.target().region).filter(|region| *region != s3.settings().target.region)
    }

    /// Whether the store is a local or mounted directory.
    pub(crate) fn is_directory(&self) -> bool {
        self.inner.root.is_some()
    }

    /// The object's name prefixed with the store's location, for display.
    pub fn full_name(&self, name: &str) -> String {
        self.inner.full_name(name)
    }

    /// Creates an object. Succeeds if an identical object already exists, because the response to
    /// an earlier attempt may have been lost.
    ///
    /// # Errors
    /// [`StoreErrorKind::Exists`] if a different object has this name.
    pub fn create(&self, name: &str, bytes: Vec<u8>) -> Result<(), StoreError> {
        self.spawn_create(name, bytes).wait()
    }

    /// Starts creating an object in the background; see [`Self::create`].
    pub(crate) fn spawn_create(&self, name: &str, bytes: Vec<u8>) -> PendingRequest<()> {
        let (objects, name) = (self.inner.clone(), name.to_owned());
        let object = self.full_name(&name);
        self.spawn_request(object, async move {
            let bytes = Bytes::from(bytes);
            let created = objects.create(&name, bytes.clone()).await;
            objects.recycle(bytes);
            created
        })
    }

    /// Returns an empty buffer with capacity for `bytes` bytes, for use with
    /// [`Self::spawn_create`].
    pub(crate) fn take_buffer(&self, bytes: usize) -> Vec<u8> {
        self.inner.buffers.take(bytes)
    }

    /// Reads an entire object of at most `max_bytes` bytes.
    ///
    /// # Errors
    /// [`StoreError`] if the read fails or the object is too large.
    pub fn read(&self, name: &str, max_bytes: u64) -> Result<Bytes, StoreError> {
        self.spawn_read(name, max_bytes).wait()
    }

    /// Starts reading an entire object in the background; see [`Self::read`].
    pub(crate) fn spawn_read(&self, name: &str, max_bytes: u64) -> PendingRequest<Bytes> {
        let (objects, name) = (self.inner.clone(), name.to_owned());
        let object = self.full_name(&name);
        self.spawn_request(object, async move { objects.get_or_copy(&name, max_bytes).await })
    }

    /// Reads several entire objects concurrently. The results are in the order of `objects`.
    pub(crate) fn read_each(
        &self,
        objects: &[ListedObject],
        max_bytes: u64,
    ) -> Vec<Result<Bytes, StoreError>> {
        let reads = stream::iter(objects).map(|it| self.inner.get_or_copy(&it.name, max_bytes));
        self.runtime.block_on(reads.buffered(MAX_CONCURRENT_REQUESTS).collect())
    }

    /// Returns the buffer of a finished read to the pool, unless other references to it exist.
    pub(crate) fn recycle(&self, bytes: Bytes) {
        self.inner.recycle(bytes);
    }

    /// Deletes an object. Succeeds if the object does not exist.
    ///
    /// # Errors
    /// [`StoreError`] if the request fails.
    pub fn remove(&self, name: &str) -> Result<(), StoreError> {
        self.runtime.block_on(self.inner.remove(name))
    }

    /// Like [`Self::remove`] for several objects. The results are in the order of `objects`. A bucket gets
    /// concurrent requests. It gets no further ones once the caller stops taking results.
    pub(crate) fn remove_each<'a>(
        &'a self,
        objects: &'a [&'a ListedObject],
    ) -> impl Iterator<Item = Result<(), StoreError>> {
        let at_once = if self.is_directory() { 1 } else { MAX_CONCURRENT_REQUESTS };
        let mut removals =
            stream::iter(objects).map(|it| self.inner.remove(&it.name)).buffered(at_once);
        std::iter::from_fn(move || self.runtime.block_on(removals.next()))
    }

    /// Like [`Self::remove`], but returns `false` if a retention policy or hold protects the object.
    ///
    /// # Errors
    /// [`StoreError`] if the request fails for another reason.
    pub fn remove_unless_retained(&self, name: &str) -> Result<bool, StoreError> {
        match self.remove(name) {
            Err(fault) if fault.kind == StoreErrorKind::Retained => Ok(false),
            removed => removed.map(|()| true),
        }
    }

    /// Reads at most the first `len` bytes of each object. The results are in the order of `names`.
    pub fn read_starts(
        &self,
        names: Vec<ListedObject>,
        len: u64,
    ) -> Vec<Result<Bytes, StoreError>> {
        self.read_ranges(names.into_iter().map(|it| (it.name, 0..len.min(it.bytes))).collect())
    }

    /// Reads byte ranges of several objects concurrently. The results are in the order of `ranges`.
    pub(crate) fn read_ranges(
        &self,
        ranges: Vec<(String, Range<u64>)>,
    ) -> Vec<Result<Bytes, StoreError>> {
        let read = |(name, range): (String, Range<u64>)| async move {
            if range.is_empty() {
                // An empty range cannot be requested.
                return Ok(Bytes::new());
            }
            let len = range.end - range.start;
            let cached = self.inner.get_cached(&name).await.and_then(Result::ok);
            if let Some(all) = cached.filter(|all| range.end <= all.len() as u64) {
                let offset = |at: u64| usize::try_from(at).unwrap_or_default();
                return Ok(all.slice(offset(range.start)..offset(range.end)));
            }
            let found =
                self.inner.or_copy(&name, |name| self.inner.get_chunk(name, range.clone(), None));
            self.inner.read_body(&name, found.await?, len).await
        };
        self.runtime
            .block_on(stream::iter(ranges).map(read).buffered(MAX_CONCURRENT_REQUESTS).collect())
    }

    /// The objects whose names begin with `folder/`, sorted by name.
    pub fn list(&self, folder: &str) -> Result<Vec<ListedObject>, StoreError> {
        let mut listed = self.list_skipping(folder, None, |_| None)?;
        self.inner.copies.complete(folder, &mut listed);
        Ok(listed)
    }

    /// Like [`Self::list`], but returns only names that sort after `after`, which must be inside
    /// `folder`. Many stores can skip the earlier names on the server.
    pub fn list_after(&self, folder: &str, after: &str) -> Result<Vec<ListedObject>, StoreError> {
        self.list_skipping(folder, Some(after), |_| None)
    }

    /// The time at which an object was created, by the store's clock.
    ///
    /// # Errors
    /// [`StoreError`] if the request fails.
    pub fn modified(&self, name: &str) -> Result<Moment, StoreError> {
        let head = self.runtime.block_on(self.inner.head(name))?;
        Ok(Moment(head.last_modified.timestamp_millis()))
    }

    /// Whether an object exists that is expected to be missing. Makes one request, whereas
    /// [`Self::modified`] needs two to confirm a missing object.
    pub(crate) fn has_appeared(&self, name: &str) -> Result<bool, StoreError> {
        match self.read(name, 0) {
            Err(error) if error.kind == StoreErrorKind::NotFound => Ok(false),
            Err(error) if error.kind != StoreErrorKind::TooLarge => Err(error),
            _ => Ok(true),
        }
    }

    /// The store's error if it refuses to hand out this object, which a retry will not change.
    pub fn read_refusal(&self, name: &str) -> Option<StoreError> {
        self.read(name, 0).err().filter(StoreError::is_read_refused)
    }

    /// Whether the store contains no objects.
    ///
    /// # Errors
    /// [`StoreError`] if the listing fails.
    pub fn is_empty(&self) -> Result<bool, StoreError> {
        self.all_names_match(|_| false)
    }

    /// Whether the name of every object in the store matches `predicate`.
    pub(crate) fn all_names_match(
        &self,
        predicate: impl Fn(&str) -> bool,
    ) -> Result<bool, StoreError> {
        self.inner.check_root("listing", "")?;
        let other = |found: &object_store::Result<ObjectMeta>| {
            std::future::ready(!found.as_ref().is_ok_and(|it| predicate(it.location.as_ref())))
        };
        let mut others = self.inner.store.list(None).filter(other);
        match self.runtime.block_on(others.next()) {
            None => Ok(true),
            Some(Ok(_)) => Ok(false),
            Some(Err(error)) => Err(self.inner.listing_error("", &error)),
        }
    }

    fn spawn_request<T: Send + 'static>(
        &self,
        object: String,
        work: impl Future<Output = Result<T, StoreError>> + Send + 'static,
    ) -> PendingRequest<T> {
        let (send, answer) = sync_channel(1);
        self.runtime.spawn(async move {
            // The caller may have dropped the receiver.
            let _ = send.send(work.await);
        });
        PendingRequest { result: answer, object }
    }
}

impl StoreInner {
    fn full_name(&self, name: &str) -> String {
        format!("{}/{name}", self.location.trim_end_matches('/'))
    }

    fn error(
        &self,
        operation: &'static str,
        name: &str,
        error: &object_store::Error,
    ) -> StoreError {
        let fault = classify_error(operation, self.full_name(name), error);
        if let (Some(cache), StoreErrorKind::NotFound) = (&self.cache, fault.kind) {
            cache.record_missing(name);
        }
        self.cold.record_error(name, &fault);
        StoreError { cause: redact(&self.secrets, &fault.cause), ..fault }
    }

    /// Keeps what a response announces, so that [`ExpiryCheck`] notices a change without a request.
    fn record_response(&self, name: &str, response: &GetResult) {
        self.cold.record_response(name, response);
        if let Some(announcements) = &self.announcements {
            announcements.record(name, response);
        }
    }

    fn record_change(&self, name: &str) {
        self.cache.iter().for_each(|cache| cache.record_change(name));
    }

    /// Converts an entry of a listing, and keeps what it says about the storage class.
    fn listed(&self, object: ObjectMeta) -> ListedObject {
        self.cold.record_listed(&object);
        ListedObject { name: object.location.into(), bytes: object.size }
    }

    async fn remove(&self, name: &str) -> Result<(), StoreError> {
        self.record_change(name);
        let removed = self.store.delete(&object_path(name)).await;
        match removed.map_err(|error| self.error("removing", name, &error)) {
            Err(fault) if fault.kind == StoreErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    fn recycle(&self, mut bytes: Bytes) {
        if self.root.is_some() && bytes.is_unique() {
            // Truncate first, so that the conversion to a Vec copies nothing.
            bytes.truncate(0);
            self.buffers.recycle(bytes.into());
        }
    }

    async fn create(&self, name: &str, bytes: Bytes) -> Result<(), StoreError> {
        let len = bytes.len() as u64;
        self.check_root("creating", name)?;
        self.record_change(name);
        // Some stores check their retention policy before the request's condition.
        let failed = |fault: StoreError| match fault.kind {
            StoreErrorKind::Retained => StoreError { kind: StoreErrorKind::Exists, ..fault },
            _ => fault,
        };
        match self.put_new(name, &bytes).await.map_err(failed) {
            Err(fault) if fault.kind == StoreErrorKind::Exists => match self
                .or_copy(name, |name| self.get(name, len))
                .await
            {
                Ok(existing) if existing == bytes => Ok(()),
                Ok(_) => Err(fault),
                Err(unread) if unread.kind == StoreErrorKind::TooLarge => Err(fault),
                // The existing object may be ours: the client may have retried after a lost
                // response.
                Err(unread) => {
                    let cause =
                        format!("cannot read the existing object to compare it: {}", unread.cause);
                    Err(StoreError { kind: StoreErrorKind::Other, cause, ..fault })
                }
            },
            put => put,
        }
    }

    async fn get(&self, name: &str, max_bytes: u64) -> Result<Bytes, StoreError> {
        // A read without bytes asks whether the object is there now.
        let cached = if max_bytes > 0 { self.get_cached(name).await } else { None };
        match cached {
            Some(Ok(bytes)) if bytes.len() as u64 <= max_bytes => Ok(bytes),
            Some(Err(error)) if error.kind != StoreErrorKind::TooLarge => Err(error),
            _ => self.get_uncached(name, max_bytes).await,
        }
    }

    async fn get_uncached(&self, name: &str, max_bytes: u64) -> Result<Bytes, StoreError> {
        let failed = |error| self.error("reading", name, &error);
        let found = self.store.get(&object_path(name)).await.map_err(failed)?;
        self.record_response(name, &found);
        let size = found.meta.size;
        if size > max_bytes {
            return Err(StoreError {
                doing: "reading",
                object: self.full_name(name),
                kind: StoreErrorKind::TooLarge,
                cause: format!("the object is too large: {size} bytes (maximum: {max_bytes})"),
            });
        }
        self.read_body(name, found, size).await
    }

    /// Reads the `want` bytes of a response.
    async fn read_body(
        &self,
        name: &str,
        found: GetResult,
        want: u64,
    ) -> Result<Bytes, StoreError> {
        let bytes = match found.payload {
            // Read the file directly, because `object_store` would first fill the buffer with
            // zeros.
            GetResultPayload::File(file, _) => {
                let memory = self.buffers.take(usize::try_from(want).unwrap_or_default());
                read_file(file, found.range, memory).await
            }
            payload => GetResult { payload, ..found }.bytes().await,
        };
        self.check_length(name, bytes.map_err(|error| self.error("reading", name, &error))?, want)
    }

    /// Checks the length of a read, because a store can return truncated data without an error.
    fn check_length(&self, name: &str, bytes: Bytes, want: u64) -> Result<Bytes, StoreError> {
        let got = bytes.len() as u64;
        if got == want {
            return Ok(bytes);
        }
        Err(StoreError {
            doing: "reading",
            object: self.full_name(name),
            kind: StoreErrorKind::Other,
            cause: format!("incomplete read: received {got} bytes, expected {want}"),
        })
    }
}

/// Size in bytes of each write to a local store. Larger writes use 2 MiB page cache allocations. In
/// a virtual machine, the hypervisor may have reclaimed those while they were free, which makes
/// them several times slower.
const WRITE_CHUNK_BYTES: usize = 64 << 10;

fn chunked_payload(bytes: &Bytes) -> PutPayload {
    let starts = (0..bytes.len()).step_by(WRITE_CHUNK_BYTES);
    starts.map(|start| bytes.slice(start..bytes.len().min(start + WRITE_CHUNK_BYTES))).collect()
}

/// Reads a range of a file into `bytes`, which must already have enough capacity.
async fn read_file(
    mut file: File,
    range: Range<u64>,
    mut bytes: Vec<u8>,
) -> object_store::Result<Bytes> {
    let read = tokio::task::spawn_blocking(move || {
        file.seek(SeekFrom::Start(range.start))?;
        file.take(range.end - range.start).read_to_end(&mut bytes).map(|_| bytes.into())
    });
    let read = read.await.unwrap_or_else(|panicked| Err(io::Error::other(panicked)));
    read.map_err(|error| object_store::Error::Generic {
        store: "directory",
        source: Box::new(error),
    })
}

/// The future result of a storage request that runs in the background.
#[derive(Debug)]
pub(crate) struct PendingRequest<T> {
    result: Receiver<Result<T, StoreError>>,
    object: String,
}

impl<T> PendingRequest<T> {
    /// Blocks until the request has finished.
    ///
    /// # Errors
    /// [`StoreError`] if the request failed.
    pub(crate) fn wait(self) -> Result<T, StoreError> {
        self.result.recv().unwrap_or_else(|_| {
            Err(StoreError {
                doing: "waiting for",
                object: self.object,
                kind: StoreErrorKind::Other,
                cause: "internal error: the storage request was dropped before it finished. This \
                        is a bug in Rekindle"
                    .to_owned(),
            })
        })
    }
}

/// Replaces each of `secrets` in `text` with `***`.
fn redact(secrets: &[String], text: &str) -> String {
    secrets.iter().fold(text.to_owned(), |text, secret| text.replace(secret, "***"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_testkit::fault_store::{Fault, FaultStore, When};

    pub(super) fn faulty_store() -> (Arc<FaultStore>, Store) {
        let objects = FaultStore::new(Arc::new(InMemory::new()));
        let store = Store::from_backend(objects.clone(), "faulty").unwrap();
        (objects, store)
    }

    /// A missing fsync would only show after a power loss, so the setting is checked directly.
    #[test]
    fn a_directory_is_synced() {
        let location = tempfile::tempdir().unwrap();
        let syncs =
            |store: Store| format!("{:?}", store.inner.store).contains("durability: Synced");
        assert!(syncs(Store::directory(location.path()).unwrap()));
        assert!(!syncs(Store::scratch(location.path()).unwrap()));
    }

    #[test]
    fn rejects_truncated_read() {
        let (objects, store) = faulty_store();
        store.create("a/1", b"object".to_vec()).unwrap();
        objects.fail(Fault::Truncated, When::From(2));
        let cut = store.read("a/1", 100).unwrap_err();
        assert_eq!(
            cut.to_string(),
            "reading faulty/a/1: incomplete read: received 3 bytes, expected 6"
        );
        let starts = store.read_starts(vec![ListedObject { name: "a/1".to_owned(), bytes: 6 }], 4);
        let cut = starts.into_iter().next().unwrap().unwrap_err();
        assert_eq!(
            cut.to_string(),
            "reading faulty/a/1: incomplete read: received 2 bytes, expected 4"
        );
    }

    #[test]
    fn classifies_store_errors() {
        let check = |error: Fault, want: StoreErrorKind| {
            let (objects, store) = faulty_store();
            objects.fail(error, When::From(1));
            assert_eq!(store.read("a", 100).unwrap_err().kind, want, "{error:?}");
        };
        check(Fault::Denied, StoreErrorKind::Denied);
        check(Fault::NotFound, StoreErrorKind::NotFound);
        check(Fault::Unauthenticated, StoreErrorKind::InvalidCredentials);
        check(Fault::Throttled, StoreErrorKind::Throttled);
        check(Fault::Timeout, StoreErrorKind::Unavailable);
        check(Fault::Error, StoreErrorKind::Other);
    }

    #[test]
    fn create_succeeds_after_lost_response() {
        let (objects, store) = faulty_store();
        objects.fail(Fault::LostAnswer, When::Once(1));
        store.create("a", b"object".to_vec()).unwrap_err();
        store.create("a", b"object".to_vec()).expect("it is the same");
        objects.fail(Fault::Exists, When::Once(4));
        let unknown = store.create("b", b"object".to_vec()).unwrap_err();
        assert!(unknown.may_have_succeeded(), "what is there was not seen: {unknown:?}");
        let exists = store.create("a", b"another".to_vec()).unwrap_err();
        assert!(exists.kind == StoreErrorKind::Exists && !exists.may_have_succeeded());
    }

    /// Mistaking our own object for a conflicting one would make the writer delete the packs of a
    /// stored base backup.
    #[test]
    fn unreadable_existing_object_is_not_a_conflict() {
        let (objects, store) = faulty_store();
        objects.fail(Fault::Retried, When::Once(1));
        store.create("a", b"object".to_vec()).expect("it is the same");
        objects.fail(Fault::Retried, When::From(3));
        let unknown = store.create("b", b"object".to_vec()).unwrap_err();
        assert!(unknown.may_have_succeeded(), "{unknown:?}");
    }
}
