//! Maps object names to the keys of a bucket. A key is the prefix and the name exactly as written.
//!
//! Release 474910f percent-encoded `~`, `%`, non-ASCII letters and some other characters in
//! keys. Objects under such legacy keys are still found. A name without those characters costs no
//! additional request.
//!
//! Invariant: all objects of an archive are under one prefix.

use super::error::classify_error;
use super::s3::S3Client;
use super::{Provider, StoreErrorKind, StoreOptions};
use async_trait::async_trait;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use object_store::path::{Path, PathPart};
use object_store::{
    Attribute, Attributes, CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload,
    ObjectMeta, ObjectStore, ObjectStoreExt, PutMultipartOptions, PutOptions, PutPayload,
    PutResult, Result,
};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use tokio::sync::OnceCell;

/// Suffix of the empty objects with which Hadoop and Amazon EMR mark a folder.
const FOLDER_SUFFIX: &str = "_$folder$";
/// Extension of the empty objects that an idle writer leaves in an archive.
const HEARTBEAT_EXTENSION: &str = "alive";
/// Maximum length of a key in S3 and Google Cloud Storage, in bytes.
const MAX_KEY_BYTES: usize = 1024;
/// Maximum length of a path segment in a file system and in MinIO, in bytes.
const MAX_SEGMENT_BYTES: usize = 255;

type Listing = BoxStream<'static, Result<ObjectMeta>>;

/// Converts a name to a path without encoding it. Only a segment that no path can hold, such as
/// `..`, is encoded.
pub(super) fn object_path(name: &str) -> Path {
    name.split('/').map(|part| PathPart::parse(part).unwrap_or_else(|_| part.into())).collect()
}

/// The name under which release 474910f stored `name`.
pub(super) fn legacy_path(name: &str) -> Path {
    Path::from(name)
}

/// The name that release 474910f stored as `stored`. Returns `None` if it cannot have written
/// that name.
pub fn decode_legacy_name(stored: &str) -> Option<String> {
    let name = Path::from_url_path(stored).ok()?;
    (legacy_path(name.as_ref()).as_ref() == stored).then(|| name.into())
}

/// The keys that hold the objects of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Layout {
    /// An archive under the prefix as written.
    Literal,
    /// An archive under the legacy prefix. New objects are added there.
    Legacy,
    /// Independent objects, such as snapshots. New objects get the literal key, which takes
    /// precedence over the legacy key.
    Mixed,
}

/// The part of a bucket or directory that a store's prefix selects.
#[derive(Clone, Debug)]
pub(super) struct PrefixedStore {
    bucket: Arc<dyn ObjectStore>,
    prefix: Path,
    legacy_prefix: Path,
    layout: Arc<OnceCell<Layout>>,
    /// The client for raw S3 requests, which must use the same prefix.
    s3: Option<S3Client>,
    /// The attributes of every new object.
    attributes: Attributes,
    /// Whether an empty object may be a directory according to its metadata, as in Azure.
    has_directory_blobs: bool,
}

impl PrefixedStore {
    pub(super) fn new(bucket: Arc<dyn ObjectStore>, prefix: &str) -> Self {
        Self {
            bucket,
            prefix: object_path(prefix),
            legacy_prefix: legacy_path(prefix),
            layout: Arc::default(),
            s3: None,
            attributes: Attributes::new(),
            has_directory_blobs: false,
        }
    }

    /// Like [`Self::new`], with the settings that depend on the provider.
    pub(super) fn in_bucket(
        bucket: Arc<dyn ObjectStore>,
        prefix: &str,
        provider: Provider,
        options: &StoreOptions,
        s3: Option<S3Client>,
    ) -> Self {
        Self {
            s3,
            attributes: options.new_objects.attributes(provider),
            has_directory_blobs: provider == Provider::Azure,
            ..Self::new(bucket, prefix)
        }
    }

    /// Finds the layout on first use, and passes the prefix on to the S3 client.
    async fn layout(&self) -> Result<Layout> {
        if self.prefix == self.legacy_prefix {
            return Ok(Layout::Mixed);
        }
        match self.layout.get_or_try_init(|| self.find_layout()).await {
            Ok(layout) => Ok(*layout),
            // Credentials may allow only writing. The result is not kept, because an archive may
            // appear when access is granted.
            Err(error) if kind(&error) == StoreErrorKind::Denied => Ok(Layout::Mixed),
            Err(error) => Err(error),
        }
    }

    async fn find_layout(&self) -> Result<Layout> {
        let is_literal = match self.holds_archive(&self.prefix).await {
            Err(error) if kind(&error) != StoreErrorKind::Denied => return Err(error),
            is_literal => is_literal,
        };
        let is_legacy = match self.holds_archive(&self.legacy_prefix).await {
            Err(error) if is_absent(&error, &self.legacy_prefix) => false,
            is_legacy => is_legacy?,
        };
        if matches!(is_literal, Ok(true)) {
            if is_legacy {
                tracing::warn!(
                    "two archives match the prefix {}: using the one with exactly this prefix. To \
                     use the one that an earlier release wrote, specify the prefix {}",
                    self.prefix,
                    self.legacy_prefix
                );
            }
            return Ok(Layout::Literal);
        }
        if !is_legacy && !self.has_deleted_legacy_archive().await {
            return is_literal.map(|_| Layout::Mixed);
        }
        if let Some(s3) = &self.s3 {
            s3.set_prefix(self.legacy_prefix.as_ref());
        }
        Ok(Layout::Legacy)
    }

    /// Whether there is an archive under `prefix`, even one that has lost its `archive.json`.
    async fn holds_archive(&self, prefix: &Path) -> Result<bool> {
        match self.bucket.get(&prefix.clone().join(crate::names::ARCHIVE)).await {
            Err(error) if kind(&error) == StoreErrorKind::NotFound => {}
            found => return found.map(|_| true),
        }
        let timelines = prefix.clone().join(crate::names::TIMELINES);
        Ok(self.bucket.list(Some(&timelines)).try_next().await?.is_some())
    }

    /// Whether delete markers hide an archive under the legacy prefix. A store may refuse to list
    /// versions.
    async fn has_deleted_legacy_archive(&self) -> bool {
        let Some(s3) = &self.s3 else { return false };
        let key = self.legacy_prefix.clone().join(crate::names::ARCHIVE);
        s3.has_versions_of(key.as_ref()).await.unwrap_or_default()
    }

    /// The key that `name` is written to, and another key that it may be read from.
    async fn keys(&self, name: &Path) -> Result<(Path, Option<Path>)> {
        let literal = join(&self.prefix, name);
        let legacy = join(&self.legacy_prefix, &legacy_path(name.as_ref()));
        Ok(match self.layout().await? {
            Layout::Legacy => (legacy, None),
            Layout::Mixed if legacy != literal => (literal, Some(legacy)),
            Layout::Literal | Layout::Mixed => (literal, None),
        })
    }

    /// The key from which `name` is read.
    async fn existing_key(&self, name: &Path) -> Result<Path> {
        let (key, legacy) = self.keys(name).await?;
        let Some(legacy) = legacy else { return Ok(key) };
        let is_legacy = self.is_missing(&key).await && !self.is_missing(&legacy).await;
        Ok(if is_legacy { legacy } else { key })
    }

    async fn is_missing(&self, key: &Path) -> bool {
        self.bucket.get(key).await.is_err_and(|error| is_absent(&error, key))
    }

    /// Lists `folder` under the literal or the legacy prefix, without folder markers.
    fn list_under(&self, is_legacy: bool, folder: &Path, after: Option<&Path>) -> Listing {
        let prefix = if is_legacy { self.legacy_prefix.clone() } else { self.prefix.clone() };
        let key = |name: &Path| match is_legacy {
            true => join(&prefix, &legacy_path(name.as_ref())),
            false => join(&prefix, name),
        };
        let mut listed = match after {
            None => self.bucket.list(Some(&key(folder))),
            Some(after) => self.bucket.list_with_offset(Some(&key(folder)), &key(after)),
        };
        if self.has_directory_blobs {
            let bucket = Arc::clone(&self.bucket);
            let keep = move |found| unless_directory_blob(Arc::clone(&bucket), found);
            listed = listed.try_filter_map(keep).boxed();
        }
        let relative = move |found: ObjectMeta| {
            let mut location: Path = found.location.prefix_match(&prefix)?.collect();
            if is_legacy {
                location = object_path(&decode_legacy_name(location.as_ref())?);
            }
            let is_marker = found.size == 0 && location.as_ref().ends_with(FOLDER_SUFFIX);
            (!is_marker && !location.is_root()).then_some(ObjectMeta { location, ..found })
        };
        listed.try_filter_map(move |found| std::future::ready(Ok(relative(found)))).boxed()
    }

    /// Lists `folder` under both prefixes, in the order of the names.
    async fn list_both(&self, folder: &Path, after: Option<&Path>) -> Result<Listing> {
        let literal: Vec<_> = self.list_under(false, folder, after).try_collect().await?;
        let legacy: Vec<_> = match self.list_under(true, folder, None).try_collect().await {
            Err(error) if is_absent(&error, &self.legacy_prefix) => Vec::new(),
            legacy => legacy?,
        };
        let all = legacy.into_iter().chain(literal);
        let all = all.filter(|found| after.is_none_or(|after| found.location > *after));
        let by_name: BTreeMap<_, _> = all.map(|found| (found.location.clone(), found)).collect();
        Ok(stream::iter(by_name.into_values().map(Ok)).boxed())
    }

    fn list_after(&self, folder: Option<&Path>, after: Option<&Path>) -> Listing {
        let (this, folder) = (self.clone(), folder.cloned().unwrap_or_default());
        let after = after.cloned();
        let listed = async move {
            match this.layout().await? {
                Layout::Mixed if this.prefix != this.legacy_prefix => {
                    this.list_both(&folder, after.as_ref()).await
                }
                layout => Ok(this.list_under(layout == Layout::Legacy, &folder, after.as_ref())),
            }
        };
        stream::once(listed).try_flatten().boxed()
    }

    fn add_attributes(&self, attributes: &mut Attributes) {
        for (name, value) in &self.attributes {
            attributes.insert(name.clone(), value.clone());
        }
    }
}

fn join(prefix: &Path, name: &Path) -> Path {
    prefix.parts().chain(name.parts()).collect()
}

fn kind(error: &Error) -> StoreErrorKind {
    classify_error("", String::new(), error).kind
}

/// Whether `error` means that these credentials cannot have stored an object under `key`. Encoding
/// can make a key longer than the store accepts.
pub(super) fn is_absent(error: &Error, key: &Path) -> bool {
    use StoreErrorKind as K;
    match kind(error) {
        K::NotFound | K::Denied => true,
        K::Unavailable | K::Throttled | K::Unreachable => false,
        _ => {
            key.as_ref().len() > MAX_KEY_BYTES
                || key.parts().any(|part| part.as_ref().len() > MAX_SEGMENT_BYTES)
        }
    }
}

/// Returns `None` for an empty blob that stands for a directory. A listing does not show the
/// metadata that says so. Heartbeats are empty too, and can be numerous, so they are not checked.
async fn unless_directory_blob(
    bucket: Arc<dyn ObjectStore>,
    found: ObjectMeta,
) -> Result<Option<ObjectMeta>> {
    if found.size > 0 || found.location.extension() == Some(HEARTBEAT_EXTENSION) {
        return Ok(Some(found));
    }
    let options = GetOptions { head: true, ..GetOptions::default() };
    let is_directory = bucket.get_opts(&found.location, options).await.is_ok_and(|blob| {
        let value = blob.attributes.get(&Attribute::Metadata("hdi_isfolder".into()));
        value.is_some_and(|value| value.eq_ignore_ascii_case("true"))
    });
    Ok((!is_directory).then_some(found))
}

pub(super) fn not_implemented(operation: &str) -> Error {
    Error::NotImplemented { operation: operation.to_owned(), implementer: "Rekindle".to_owned() }
}

impl fmt::Display for PrefixedStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.bucket, self.prefix)
    }
}

#[async_trait]
impl ObjectStore for PrefixedStore {
    async fn put_opts(
        &self,
        name: &Path,
        payload: PutPayload,
        mut options: PutOptions,
    ) -> Result<PutResult> {
        self.add_attributes(&mut options.attributes);
        self.bucket.put_opts(&self.keys(name).await?.0, payload, options).await
    }

    async fn put_multipart_opts(
        &self,
        name: &Path,
        mut options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.add_attributes(&mut options.attributes);
        self.bucket.put_multipart_opts(&self.keys(name).await?.0, options).await
    }

    async fn get_opts(&self, name: &Path, options: GetOptions) -> Result<GetResult> {
        let (key, legacy) = self.keys(name).await?;
        let mut found = match (self.bucket.get_opts(&key, options.clone()).await, legacy) {
            (Err(error), Some(legacy)) if is_absent(&error, &key) => {
                match self.bucket.get_opts(&legacy, options).await {
                    Err(second) if is_absent(&second, &legacy) => return Err(error),
                    found => found?,
                }
            }
            (found, _) => found?,
        };
        found.meta.location = name.clone();
        Ok(found)
    }

    fn delete_stream(
        &self,
        names: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let this = self.clone();
        let delete = move |name: Path| {
            let this = this.clone();
            async move {
                this.bucket.delete(&this.existing_key(&name).await?).await?;
                Ok(name)
            }
        };
        names.and_then(delete).boxed()
    }

    fn list(&self, folder: Option<&Path>) -> Listing {
        self.list_after(folder, None)
    }

    fn list_with_offset(&self, folder: Option<&Path>, after: &Path) -> Listing {
        self.list_after(folder, Some(after))
    }

    async fn list_with_delimiter(&self, _: Option<&Path>) -> Result<ListResult> {
        Err(not_implemented("listing with a delimiter"))
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        Err(not_implemented("copying"))
    }
}

#[cfg(test)]
mod tests {
    use super::super::Store;
    use super::*;
    use object_store::memory::InMemory;
    use rekindle_testkit::fault_store::FaultStore;

    /// A bucket with empty objects under exactly these keys.
    fn bucket(keys: &[&str]) -> (Arc<FaultStore>, Store) {
        let objects = FaultStore::new(Arc::new(InMemory::new()));
        let whole = Store::from_backend(objects.clone(), "bucket").unwrap();
        keys.iter().for_each(|key| whole.create(key, Vec::new()).unwrap());
        (objects, whole)
    }

    fn open(objects: &Arc<FaultStore>, prefix: &str) -> Store {
        Store::from_backend(Arc::new(PrefixedStore::new(objects.clone(), prefix)), prefix).unwrap()
    }

    fn names(store: &Store) -> Vec<String> {
        store.list("").unwrap().into_iter().map(|object| object.name).collect()
    }

    #[test]
    fn decodes_only_what_the_first_release_encoded() {
        let stored = "z%C3%BCrich%7E1/a%5B1%5D%2A%25b c+d";
        assert_eq!(decode_legacy_name(stored).as_deref(), Some("zürich~1/a[1]*%b c+d"));
        for foreign in ["a%20b", "a%7eb", "100%", "%FF", "ü"] {
            assert_eq!(decode_legacy_name(foreign), None, "{foreign}");
        }
    }

    #[test]
    fn archive_stays_under_one_prefix() {
        let check = |existing: &[&str], want: &str, listed: usize| {
            let (objects, whole) = bucket(existing);
            let store = open(&objects, "a~");
            store.create("new", Vec::new()).unwrap();
            assert!(whole.read(want, 0).is_ok(), "{existing:?}");
            assert_eq!(names(&store).len(), listed, "{existing:?}");
        };
        check(&[], "a~/new", 1);
        check(&["a%7E/archive.json", "a~/other"], "a%7E/new", 2);
        check(&["a%7E/timelines/1/x"], "a%7E/new", 2);
        check(&["a%7E/archive.json", "a%7E/other", "a~/archive.json"], "a~/new", 2);
    }

    #[test]
    fn snapshots_are_found_under_both_keys() {
        let (objects, whole) = bucket(&["a%7E/%C3%A91.db", "a%7E/%C3%A92.db", "a%7E/x"]);
        let store = open(&objects, "a~");
        store.replace("é2.db", "new".into()).unwrap();
        assert_eq!(names(&store), ["x", "é1.db", "é2.db"]);
        assert_eq!(store.list_prefix("é", 9).unwrap().unwrap().len(), 2);
        assert_eq!(store.read("é1.db", 9).unwrap(), "");
        assert_eq!(store.read("é2.db", 9).unwrap(), "new");
        store.remove("é1.db").unwrap();
        assert_eq!(names(&whole), ["a%7E/%C3%A92.db", "a%7E/x", "a~/é2.db"]);

        let (objects, _) = bucket(&["a/%C3%A91.db", "a/x", "a/é2.db"]);
        let store = open(&objects, "a");
        assert_eq!(store.list_prefix("é", 9).unwrap().unwrap().len(), 2);
        assert!(store.read("é1.db", 0).is_ok());
    }

    #[test]
    fn plain_name_costs_one_request() {
        let (objects, _) = bucket(&[]);
        let store = open(&objects, "a/b c");
        store.read("missing", 0).unwrap_err();
        store.remove("missing").unwrap();
        assert_eq!((names(&store).len(), objects.log().len()), (0, 3));
    }

    #[test]
    fn directory_uses_names_as_written() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("ü~[1]#a.db"), "x").unwrap();
        std::fs::write(directory.path().join("keys_$folder$"), "").unwrap();
        let store = Store::directory(directory.path()).unwrap();
        assert_eq!(names(&store), ["ü~[1]#a.db"]);
        assert_eq!(store.read("ü~[1]#a.db", 1).unwrap(), "x");
        assert_eq!(store.read(&"ü".repeat(100), 1).unwrap_err().kind, StoreErrorKind::NotFound);
    }

    #[test]
    fn directory_blobs_are_not_listed() {
        let (objects, whole) = bucket(&["a/empty"]);
        let attributes =
            Attributes::from_iter([(Attribute::Metadata("hdi_isfolder".into()), "true")]);
        let path = object_path("a/keys");
        let put = objects.put_opts(&path, PutPayload::new(), attributes.into());
        whole.runtime.block_on(put).unwrap();
        let azure = PrefixedStore { has_directory_blobs: true, ..PrefixedStore::new(objects, "a") };
        assert_eq!(names(&Store::from_backend(Arc::new(azure), "a").unwrap()), ["empty"]);
    }
}
