//! A read-only `ObjectStore` that shows the selected version of each object.

use super::{Selection, Version, choose, history, refusal};
use crate::format::header::Moment;
use crate::store::keys::legacy_path;
use crate::store::s3::S3Client;
use async_trait::async_trait;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use parking_lot::Mutex;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use tokio::sync::OnceCell;

/// A view of a bucket's old versions. The first request lists them, and clones share that listing.
#[derive(Clone, Debug)]
pub(in crate::store) struct VersionView {
    store: Arc<dyn ObjectStore>,
    s3: S3Client,
    before: Option<Moment>,
    selection: Arc<OnceCell<Mutex<Selection>>>,
}

impl VersionView {
    pub(super) fn new(store: Arc<dyn ObjectStore>, s3: S3Client, before: Option<Moment>) -> Self {
        Self { store, s3, before, selection: Arc::default() }
    }

    pub(super) async fn selection(&self) -> Result<&Mutex<Selection>> {
        let load = || async {
            let (histories, _) =
                history::list(&*self.store, &self.s3, self.before, usize::MAX).await?;
            let selection = choose::select(&*self.store, histories, self.before).await?;
            selection.warn();
            Ok(Mutex::new(selection))
        };
        self.selection.get_or_try_init(load).await
    }

    /// The selection, if a request has loaded it.
    pub(super) fn loaded(&self) -> Option<&Mutex<Selection>> {
        self.selection.get()
    }
}

fn read_only() -> Error {
    refusal("the storage is read-only, because old versions are being read".to_owned())
}

fn metadata(name: &str, version: &Version) -> Option<ObjectMeta> {
    let since_epoch = Duration::from_millis(u64::try_from(version.created.0).unwrap_or_default());
    Some(ObjectMeta {
        location: Path::parse(name).ok()?,
        last_modified: UNIX_EPOCH.checked_add(since_epoch)?.into(),
        size: version.bytes?,
        e_tag: version.e_tag.as_deref().map(str::to_owned),
        version: Some(version.id.to_string()),
    })
}

impl fmt::Display for VersionView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "old versions of {}", self.store)
    }
}

#[async_trait]
impl ObjectStore for VersionView {
    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        let selection = self.selection().await?;
        // Release 474910f encoded the names of snapshots. The store tries both keys.
        let legacy = legacy_path(location.as_ref());
        let find =
            |name: &Path| selection.lock().version(name.as_ref()).map(|it| it.id.to_string());
        let version = find(location).or_else(|| find(&legacy));
        if version.is_none() {
            let source = "the object has no usable version".into();
            return Err(Error::NotFound { path: location.to_string(), source });
        }
        self.store.get_opts(location, GetOptions { version, ..options }).await
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let prefix = prefix.map(Path::to_string).filter(|prefix| !prefix.is_empty());
        let (view, prefix) = (self.clone(), prefix.map_or_else(String::new, |it| it + "/"));
        let listed = async move {
            let selection = view.selection().await?.lock();
            let inside = selection.objects.range(prefix.clone()..);
            let inside = inside.take_while(|(name, _)| name.starts_with(&prefix));
            let found = inside.filter_map(|(name, object)| metadata(name, object.version()?));
            Ok::<_, Error>(stream::iter(found.map(Ok).collect::<Vec<Result<_>>>()))
        };
        stream::once(listed).try_flatten().boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        let found: Vec<_> = self.list(prefix).try_collect().await?;
        let depth = prefix.map_or(0, |prefix| prefix.parts().count()) + 1;
        let (objects, deeper): (Vec<_>, Vec<_>) =
            found.into_iter().partition(|object| object.location.parts().count() == depth);
        let mut common_prefixes: Vec<Path> =
            deeper.iter().map(|object| object.location.parts().take(depth).collect()).collect();
        common_prefixes.dedup();
        Ok(ListResult { common_prefixes, objects, extensions: http::Extensions::new() })
    }

    async fn put_opts(&self, _: &Path, _: PutPayload, _: PutOptions) -> Result<PutResult> {
        Err(read_only())
    }

    async fn put_multipart_opts(
        &self,
        _: &Path,
        _: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        Err(read_only())
    }

    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        locations.map(|_| Err(read_only())).boxed()
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        Err(read_only())
    }
}
