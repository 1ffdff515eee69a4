//! An object store with fault injection.
//!
//! [`FaultStore`] wraps any `object_store` backend and counts its operations. It can fail one
//! operation, or all from a given one on. Faults are returned immediately, including timeouts.
//!
//! ```
//! use object_store::memory::InMemory;
//! use rekindle_testkit::fault_store::{Fault, FaultStore, When};
//! use std::sync::Arc;
//!
//! let store = FaultStore::new(Arc::new(InMemory::new()));
//! store.fail(Fault::LostAnswer, When::Once(2));
//! // … give `store` (an `Arc`) to what is tested, look at `store.operations()`, then
//! store.heal();
//! ```

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, GetResultPayload, ListResult, MultipartUpload,
    ObjectMeta, ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
    UploadPart,
};
use tokio::sync::Notify;

/// Timeout for a held write whose releasing operation never arrives.
const HELD: Duration = Duration::from_secs(30);

/// An object store operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Op {
    /// Upload an object in one request.
    Put,
    /// Start a multipart upload.
    Begin,
    /// Upload a part.
    Part,
    /// Complete a multipart upload.
    Complete,
    /// Abort a multipart upload.
    Abort,
    /// Read an object, a range of it, or its metadata.
    Read,
    /// List objects.
    List,
    /// Delete one object.
    Remove,
    /// A copy within the store.
    Copy,
}

/// How an operation fails. A fault that does not apply to the operation acts as [`Fault::Error`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The operation fails without effect.
    Error,
    /// The operation times out without effect.
    Timeout,
    /// The operation takes effect, but its response is lost.
    LostAnswer,
    /// The request is rate-limited and has no effect.
    Throttled,
    /// Permission is denied. The operation has no effect.
    Denied,
    /// The credentials are no longer valid. The operation has no effect.
    Unauthenticated,
    /// Writes fail for lack of space. All other operations succeed.
    Full,
    /// A put reports that the object already exists, although it does not.
    Exists,
    /// A put takes effect but its response is lost, so the client's own retry finds that the object
    /// exists.
    Retried,
    /// A read reports that an existing object is missing.
    NotFound,
    /// A read returns half of the data, without an error.
    Truncated,
}

/// Which operations fail; they are counted from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum When {
    /// Only this operation.
    Once(u64),
    /// This operation and all later ones.
    From(u64),
}

impl When {
    fn hits(self, number: u64) -> bool {
        match self {
            Self::Once(at) => number == at,
            Self::From(at) => number >= at,
        }
    }
}

/// The fault-injecting wrapper. Pass it as an `Arc<dyn ObjectStore>`, and control it through a
/// clone.
#[derive(Debug, Clone)]
pub struct FaultStore {
    inner: Arc<dyn ObjectStore>,
    script: Arc<Mutex<Script>>,
    asked: Arc<Notify>,
}

#[derive(Debug, Default)]
struct Script {
    log: Vec<(Op, String)>,
    bytes_read: u64,
    plan: Option<(Fault, When)>,
    /// Listings omit objects written within this number of operations.
    lag: u64,
    put_at: BTreeMap<Path, u64>,
    held: Option<(String, String)>,
}

impl Script {
    fn holds(&self, name: &Path) -> bool {
        let has_come = |end: &str| self.log.iter().any(|(_, name)| name.ends_with(end));
        let held = self.held.as_ref();
        held.is_some_and(|(held, until)| name.as_ref().ends_with(held) && !has_come(until))
    }
}

impl FaultStore {
    /// Wraps `inner`, initially without faults.
    pub fn new(inner: Arc<dyn ObjectStore>) -> Arc<Self> {
        Arc::new(Self { inner, script: Arc::default(), asked: Arc::default() })
    }

    /// Wraps a new in-memory store.
    pub fn in_memory() -> Arc<Self> {
        Self::new(Arc::new(object_store::memory::InMemory::new()))
    }

    /// Schedules a fault, replacing any earlier one.
    pub fn fail(&self, fault: Fault, when: When) {
        self.script().plan = Some((fault, when));
    }

    /// Clears the fault. The operation count is not reset.
    pub fn heal(&self) {
        self.script().plan = None;
    }

    /// Makes listings omit objects written in the last `operations` operations.
    pub fn lag_listings(&self, operations: u64) {
        self.script().lag = operations;
    }

    /// Blocks writes to names ending in `end` until there is an operation on a name ending in
    /// `until`. The write fails if no such operation arrives.
    pub fn hold(&self, end: &str, until: &str) {
        self.script().held = Some((end.to_owned(), until.to_owned()));
    }

    /// The number of operations requested, including failed ones.
    pub fn operations(&self) -> u64 {
        self.script().log.len() as u64
    }

    /// How many bytes of objects were handed out without a fault.
    pub fn bytes_read(&self) -> u64 {
        self.script().bytes_read
    }

    /// Each operation and its object, in order.
    pub fn log(&self) -> Vec<(Op, String)> {
        self.script().log.clone()
    }

    fn script(&self) -> MutexGuard<'_, Script> {
        self.script.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts an operation and returns the fault to inject, if any.
    fn begin(&self, op: Op, name: &Path) -> Option<Fault> {
        let mut script = self.script();
        script.log.push((op, name.to_string()));
        self.asked.notify_waiters();
        let number = script.log.len() as u64;
        if matches!(op, Op::Put | Op::Complete) {
            script.put_at.insert(name.clone(), number);
        }
        let plan = script.plan.filter(|(_, when)| when.hits(number)).map(|(fault, _)| fault);
        plan.filter(|fault| *fault != Fault::Full || fault.fits(op))
    }

    /// Waits until a name is not held any more.
    async fn let_go(&self, name: &Path) {
        loop {
            let asked = self.asked.notified();
            if !self.script().holds(name) {
                return;
            }
            asked.await;
        }
    }

    /// Does something that changes the store, or fails as planned.
    async fn change<T>(
        &self,
        op: Op,
        name: &Path,
        work: impl Future<Output = Result<T>> + Send,
    ) -> Result<T> {
        match self.begin(op, name) {
            None => work.await,
            Some(fault @ (Fault::LostAnswer | Fault::Retried)) => {
                work.await?;
                Err(fault.error(op, name))
            }
            Some(fault) => Err(fault.error(op, name)),
        }
    }
}

impl Fault {
    /// Whether this fault applies to `op`. If not, it acts as [`Fault::Error`].
    pub fn fits(self, op: Op) -> bool {
        match self {
            Self::Full => matches!(op, Op::Put | Op::Begin | Op::Part | Op::Complete | Op::Copy),
            Self::Exists | Self::Retried => op == Op::Put,
            Self::NotFound | Self::Truncated => op == Op::Read,
            Self::LostAnswer => !matches!(op, Op::Read | Op::List),
            _ => true,
        }
    }

    fn error(self, op: Op, name: &Path) -> Error {
        let source = |kind: io::ErrorKind| {
            let text = format!("injected: {self:?} in {op:?} of {name}");
            Box::new(io::Error::new(kind, text))
        };
        let path = name.to_string();
        match self {
            Self::Denied => {
                Error::PermissionDenied { path, source: source(io::ErrorKind::PermissionDenied) }
            }
            Self::Unauthenticated => {
                Error::Unauthenticated { path, source: source(io::ErrorKind::PermissionDenied) }
            }
            Self::Exists | Self::Retried if op == Op::Put => {
                Error::AlreadyExists { path, source: source(io::ErrorKind::AlreadyExists) }
            }
            Self::NotFound if op == Op::Read => {
                Error::NotFound { path, source: source(io::ErrorKind::NotFound) }
            }
            Self::Timeout | Self::LostAnswer | Self::Retried => {
                Error::Generic { store: "fault", source: source(io::ErrorKind::TimedOut) }
            }
            Self::Full => {
                Error::Generic { store: "fault", source: source(io::ErrorKind::StorageFull) }
            }
            Self::Throttled => {
                Error::Generic { store: "fault", source: source(io::ErrorKind::ResourceBusy) }
            }
            _ => Error::Generic { store: "fault", source: source(io::ErrorKind::Other) },
        }
    }
}

impl fmt::Display for FaultStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "faulty {}", self.inner)
    }
}

#[async_trait]
impl ObjectStore for FaultStore {
    async fn put_opts(&self, name: &Path, data: PutPayload, opts: PutOptions) -> Result<PutResult> {
        if self.script().holds(name) && tokio::time::timeout(HELD, self.let_go(name)).await.is_err()
        {
            return Err(Fault::Timeout.error(Op::Put, name));
        }
        self.change(Op::Put, name, self.inner.put_opts(name, data, opts)).await
    }

    async fn put_multipart_opts(
        &self,
        name: &Path,
        opts: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        let begun = self.inner.put_multipart_opts(name, opts);
        let inner = self.change(Op::Begin, name, begun).await?;
        Ok(Box::new(FaultyUpload { inner, store: self.clone(), name: name.clone() }))
    }

    async fn get_opts(&self, name: &Path, options: GetOptions) -> Result<GetResult> {
        match self.begin(Op::Read, name) {
            None => {
                let found = self.inner.get_opts(name, options).await?;
                self.script().bytes_read += found.range.end - found.range.start;
                Ok(found)
            }
            Some(Fault::Truncated) => cut(self.inner.get_opts(name, options).await?).await,
            Some(fault) => Err(fault.error(Op::Read, name)),
        }
    }

    fn delete_stream(
        &self,
        names: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let store = self.clone();
        let remove = move |name: Result<Path>| {
            let store = store.clone();
            async move {
                let name = name?;
                let one = stream::iter([Ok(name.clone())]).boxed();
                let mut removed = store.inner.delete_stream(one);
                let work = async { removed.next().await.unwrap_or(Ok(name.clone())) };
                store.change(Op::Remove, &name, work).await
            }
        };
        names.then(remove).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let name = prefix.cloned().unwrap_or_default();
        if let Some(fault) = self.begin(Op::List, &name) {
            return stream::iter([Err(fault.error(Op::List, &name))]).boxed();
        }
        let script = self.script();
        let (lag, now) = (script.lag, script.log.len() as u64);
        let put_at = script.put_at.clone();
        drop(script);
        let is_seen = move |found: &ObjectMeta| {
            put_at.get(&found.location).is_none_or(|at| at.saturating_add(lag) < now)
        };
        let listed = self.inner.list(prefix);
        listed
            .filter(move |found| {
                let seen = found.as_ref().map_or(true, &is_seen);
                async move { seen }
            })
            .boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        let name = prefix.cloned().unwrap_or_default();
        self.change(Op::List, &name, self.inner.list_with_delimiter(prefix)).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.change(Op::Copy, to, self.inner.copy_opts(from, to, options)).await
    }
}

/// Half of what was read.
async fn cut(found: GetResult) -> Result<GetResult> {
    let (meta, range) = (found.meta.clone(), found.range.clone());
    let (attributes, extensions) = (found.attributes.clone(), found.extensions.clone());
    let mut bytes = found.bytes().await?;
    bytes.truncate(bytes.len() / 2);
    let payload = GetResultPayload::Stream(stream::iter([Ok::<Bytes, Error>(bytes)]).boxed());
    Ok(GetResult { payload, meta, range, attributes, extensions })
}

#[derive(Debug)]
struct FaultyUpload {
    inner: Box<dyn MultipartUpload>,
    store: FaultStore,
    name: Path,
}

#[async_trait]
impl MultipartUpload for FaultyUpload {
    fn put_part(&mut self, data: PutPayload) -> UploadPart {
        let (store, name) = (self.store.clone(), self.name.clone());
        let part = self.inner.put_part(data);
        Box::pin(async move { store.change(Op::Part, &name, part).await })
    }

    async fn complete(&mut self) -> Result<PutResult> {
        let work = self.inner.complete();
        self.store.change(Op::Complete, &self.name, work).await
    }

    async fn abort(&mut self) -> Result<()> {
        let work = self.inner.abort();
        self.store.change(Op::Abort, &self.name, work).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use object_store::ObjectStoreExt;
    use object_store::memory::InMemory;

    fn run<T>(work: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(work)
    }

    #[test]
    fn the_nth_operation_fails_once_or_from_then_on() {
        run(async {
            let store = FaultStore::new(Arc::new(InMemory::new()));
            let put = |name: &'static str| store.put_opts_of(name);
            store.fail(Fault::Error, When::Once(2));
            put("a").await.unwrap();
            put("b").await.unwrap_err();
            put("c").await.unwrap();
            store.fail(Fault::LostAnswer, When::From(4));
            put("d").await.unwrap_err();
            store.get(&Path::from("a")).await.unwrap_err();
            store.heal();
            store.get(&Path::from("b")).await.unwrap_err();
            store.get(&Path::from("d")).await.expect("it was done, only its answer was lost");
            assert_eq!(store.operations(), 7);
            assert_eq!(store.log()[3], (Op::Put, "d".to_owned()));
        });
    }

    #[test]
    fn reads_are_cut_and_listings_lag() {
        run(async {
            let store = FaultStore::new(Arc::new(InMemory::new()));
            store.put_opts_of("a").await.unwrap();
            store.fail(Fault::Truncated, When::Once(2));
            let cut = store.get(&Path::from("a")).await.unwrap();
            assert_eq!(cut.meta.size, 4);
            assert_eq!(cut.bytes().await.unwrap(), "by");
            store.put_opts_of("b").await.unwrap();
            store.lag_listings(2);
            let listed = async || store.list(None).count().await;
            assert_eq!(listed().await, 1);
            assert_eq!(listed().await, 1);
            assert_eq!(listed().await, 2);
        });
    }

    #[test]
    fn uploads_fail_in_every_step() {
        run(async {
            let store = FaultStore::new(Arc::new(InMemory::new()));
            store.fail(Fault::Error, When::Once(2));
            let name = Path::from("a");
            let mut upload = store.put_multipart(&name).await.unwrap();
            upload.put_part("part".into()).await.unwrap_err();
            upload.abort().await.unwrap();
            let ops: Vec<_> = store.log().into_iter().map(|(op, _)| op).collect();
            assert_eq!(ops, [Op::Begin, Op::Part, Op::Abort]);
            store.get(&name).await.unwrap_err();
        });
    }

    impl FaultStore {
        async fn put_opts_of(&self, name: &str) -> Result<PutResult> {
            self.put(&Path::from(name), "byte".into()).await
        }
    }
}
