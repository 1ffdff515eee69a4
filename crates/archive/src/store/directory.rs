//! The storage backend for a local or mounted directory.
//!
//! An object is written as `NAME#NUMBER` and then gets its name. It belongs to the owner of its
//! directory, also if root writes it.
//!
//! Invariant: a listing either contains every object or fails. A missing entry would make a restore
//! choose older data.

use super::keys::not_implemented;
use crate::names;
use async_trait::async_trait;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use object_store::local::LocalFileSystem;
use object_store::path::{Path, PathPart};
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, PutMode, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
    UploadPart,
};
use rekindle_os::directory::{Directory, Owner, PartialFile, split};
use rekindle_os::fs::{Durability, is_system_directory, metadata_if_exists};
use std::ffi::OsString;
use std::fs::Metadata;
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::{fmt, fs};

/// The objects in a directory.
#[derive(Clone, Debug)]
pub(super) struct DirectoryStore {
    root: Arc<std::path::Path>,
    durability: Durability,
    reader: LocalFileSystem,
}

/// The entries of one directory.
#[derive(Default)]
pub(super) struct FolderEntries {
    pub files: Vec<(Path, Metadata)>,
    pub folders: Vec<Path>,
}

impl DirectoryStore {
    /// Opens an existing directory.
    pub(super) fn new(path: &std::path::Path, durability: Durability) -> Result<Self> {
        let root = path.canonicalize().map_err(|error| to_store_error(&Path::default(), error))?;
        let reader = LocalFileSystem::new_with_prefix(&root)?;
        Ok(Self { root: root.into(), durability, reader })
    }

    /// Creates the temporary file of an object, and the directories above it.
    fn begin(&self, location: &Path) -> io::Result<ObjectWriter> {
        if is_temporary(location) {
            let message = "a file name in a directory store cannot end with # and a number";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        let (folder, name) = split(location.as_ref().as_ref())?;
        let directory = Directory::open_trusted(&self.root)?.create_below(folder, 0o777)?;
        let number = getrandom::u32().map_err(|error| io::Error::other(error.to_string()))?;
        let mut temporary = name.to_owned();
        temporary.push(format!("#{number}"));
        let file = PartialFile::create(directory, temporary, 0o666, Owner::Directory)?;
        Ok(ObjectWriter { file: Some(file), name: name.to_owned(), durability: self.durability })
    }

    /// Removes an object or a temporary file.
    fn remove(&self, location: &Path) -> io::Result<()> {
        let (folder, name) = split(location.as_ref().as_ref())?;
        Directory::open_trusted(&self.root)?.open_below(folder)?.remove_file_gently(name)
    }

    /// Reads one directory. It omits the names for which `is_wanted` is false, without inspecting
    /// them. A directory or file that does not exist, or was just removed, is no error.
    pub(super) fn read_folder(
        &self,
        folder: &Path,
        is_wanted: impl Fn(&Path, fs::FileType) -> bool,
    ) -> io::Result<FolderEntries> {
        let path = self.root.join(folder.as_ref());
        let mut found = FolderEntries::default();
        let entries = match fs::read_dir(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotADirectory => return Ok(found),
            // A link to a missing directory is an error, because its disk may be unmounted.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return metadata_if_exists(&path).map(|_| found).map_err(at(&path));
            }
            entries => entries.map_err(at(&path))?,
        };
        for entry in entries {
            let entry = entry.map_err(at(&path))?;
            let name = entry.file_name();
            // No object has a name that is not UTF-8 or has control characters.
            let Some(Ok(part)) = name.to_str().map(PathPart::parse) else { continue };
            let location = folder.clone().join(part);
            let kind = match entry.file_type() {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                kind => kind.map_err(at(&entry.path()))?,
            };
            if (!kind.is_file() && is_system_directory(&name)) || !is_wanted(&location, kind) {
                continue;
            }
            match metadata_if_exists(&entry.path()).map_err(at(&entry.path()))? {
                Some(metadata) if metadata.is_dir() => found.folders.push(location),
                Some(metadata) if metadata.is_file() => found.files.push((location, metadata)),
                _ => {}
            }
        }
        Ok(found)
    }

    /// The objects in `folder` whose names sort after `after`, and the folders to list next.
    fn list_folder(&self, folder: &Path, scope: &ListingScope) -> io::Result<FolderListing> {
        let is_later = |name: &Path| scope.after.as_ref().is_none_or(|after| name > after);
        let is_own = |name: &Path| !scope.is_archive || names::is_archive_folder(name.as_ref());
        let is_object = |name: &Path| !is_temporary(name) && is_later(name);
        let FolderEntries { files, mut folders } = self.read_folder(folder, |name, kind| {
            if kind.is_dir() { is_own(name) } else { kind.is_symlink() || is_object(name) }
        })?;
        folders.retain(is_own);
        let mut objects = Vec::new();
        for (location, metadata) in files.into_iter().filter(|(name, _)| is_object(name)) {
            objects.push(ObjectMeta {
                location,
                last_modified: metadata.modified()?.into(),
                size: metadata.len(),
                e_tag: None,
                version: None,
            });
        }
        Ok((objects, folders))
    }

    /// Lists one directory at a time, so that a caller can stop early in a large tree.
    fn list_tree(
        &self,
        folder: Option<&Path>,
        after: Option<&Path>,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        let top = folder.cloned().unwrap_or_default();
        let scope = ListingScope {
            after: after.cloned(),
            is_archive: names::is_archive_folder(top.as_ref()),
        };
        let store = self.clone();
        let list_next = move |mut pending: Vec<Path>| {
            let store = store.clone();
            let scope = scope.clone();
            async move {
                let Some(folder) = pending.pop() else { return Ok::<_, Error>(None) };
                let (objects, folders) =
                    run_blocking(folder, move |folder| store.list_folder(folder, &scope)).await?;
                pending.extend(folders);
                Ok(Some((stream::iter(objects).map(Ok), pending)))
            }
        };
        stream::try_unfold(vec![top], list_next).try_flatten().boxed()
    }
}

/// The objects in one directory, and its subdirectories.
type FolderListing = (Vec<ObjectMeta>, Vec<Path>);

#[derive(Clone)]
struct ListingScope {
    after: Option<Path>,
    /// Whether a folder of an archive is listed, so that other subdirectories are left out.
    is_archive: bool,
}

/// Whether `location` has the name of a temporary file: `NAME#NUMBER`.
pub(super) fn is_temporary(location: &Path) -> bool {
    let number = location.filename().and_then(|name| name.rsplit_once('#'));
    number.is_some_and(|(_, number)| {
        !number.is_empty() && number.bytes().all(|digit| digit.is_ascii_digit())
    })
}

/// Adds the path to an error, because a listing's own message names only its top folder.
fn at(path: &std::path::Path) -> impl FnOnce(io::Error) -> io::Error + use<> {
    let path = PathBuf::from(path);
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

fn to_store_error(location: &Path, error: io::Error) -> Error {
    let path = location.to_string();
    match error.kind() {
        io::ErrorKind::AlreadyExists => Error::AlreadyExists { path, source: error.into() },
        io::ErrorKind::NotFound => Error::NotFound { path, source: error.into() },
        _ => Error::Generic { store: "directory", source: error.into() },
    }
}

async fn run_blocking<T: Send + 'static>(
    location: Path,
    work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> Result<T> {
    let work = move || work(&location).map_err(|error| to_store_error(&location, error));
    tokio::task::spawn_blocking(work).await?
}

fn empty_put_result() -> PutResult {
    PutResult { e_tag: None, version: None, extensions: Default::default() }
}

/// An object that is being written.
#[derive(Debug)]
struct ObjectWriter {
    /// `None` after the object was completed or aborted.
    file: Option<PartialFile>,
    name: OsString,
    durability: Durability,
}

impl ObjectWriter {
    fn write(&mut self, payload: &PutPayload) -> io::Result<()> {
        let file = self.file.as_mut().ok_or(io::ErrorKind::InvalidInput)?;
        payload.iter().try_for_each(|bytes| file.write_all(bytes))
    }

    fn publish(&mut self, mode: &PutMode) -> io::Result<PutResult> {
        let file = self.file.take().ok_or(io::ErrorKind::InvalidInput)?;
        match mode {
            PutMode::Overwrite => file.publish(&self.name, self.durability)?,
            PutMode::Create => file.publish_new(&self.name, self.durability)?,
            PutMode::Update(_) => return Err(io::ErrorKind::Unsupported.into()),
        }
        Ok(empty_put_result())
    }
}

/// Parts are written at once, on the thread of the blocking [`super::Upload`]. That keeps them in
/// order, which mounts of object storage require.
#[async_trait]
impl MultipartUpload for ObjectWriter {
    fn put_part(&mut self, data: PutPayload) -> UploadPart {
        let written = self.write(&data).map_err(|error| to_store_error(&Path::default(), error));
        Box::pin(std::future::ready(written))
    }

    async fn complete(&mut self) -> Result<PutResult> {
        self.publish(&PutMode::Overwrite).map_err(|error| to_store_error(&Path::default(), error))
    }

    async fn abort(&mut self) -> Result<()> {
        self.file = None;
        Ok(())
    }
}

impl fmt::Display for DirectoryStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.root.display().fmt(f)
    }
}

#[async_trait]
impl ObjectStore for DirectoryStore {
    async fn put_opts(
        &self,
        location: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        let store = self.clone();
        run_blocking(location.clone(), move |location| {
            let mut writer = store.begin(location)?;
            writer.write(&payload)?;
            writer.publish(&options.mode)
        })
        .await
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        _: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        let store = self.clone();
        Ok(Box::new(run_blocking(location.clone(), move |location| store.begin(location)).await?))
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        self.reader.get_opts(location, options).await
    }

    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let store = self.clone();
        let delete = move |location| {
            let store = store.clone();
            run_blocking(location, move |location| {
                store.remove(location).map(|()| location.clone())
            })
        };
        locations.and_then(delete).boxed()
    }

    fn list(&self, folder: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.list_tree(folder, None)
    }

    fn list_with_offset(
        &self,
        folder: Option<&Path>,
        after: &Path,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        self.list_tree(folder, Some(after))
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
    use std::fs;
    use std::os::unix::fs::symlink;

    const TIMELINE: &str = "timelines/0123456789abcdef0123456789abcdef";

    fn store_with_base() -> (tempfile::TempDir, Store) {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::directory(directory.path()).unwrap();
        store.create(&format!("{TIMELINE}/bases/1.base"), b"base".to_vec()).unwrap();
        (directory, store)
    }

    /// A link to itself or to nothing makes stat(2) fail, as a stale NFS handle does.
    #[test]
    fn an_entry_that_cannot_be_inspected_fails_the_listing() {
        for (name, target) in
            [("bases/2.base", "2.base"), ("bases/2.base", "gone"), ("log", "gone")]
        {
            let (directory, store) = store_with_base();
            symlink(target, directory.path().join(TIMELINE).join(name)).unwrap();
            let error = store.list("timelines").unwrap_err();
            assert!(error.cause.contains(name), "{error}");
            assert_ne!(error.kind, super::super::StoreErrorKind::NotFound);
        }
    }

    #[test]
    fn a_listing_enters_only_the_folders_of_the_archive() {
        let (directory, store) = store_with_base();
        let in_timeline = ["notes", "bases/.snapshot", "bases/old", "log/copy"];
        let in_timeline = in_timeline.map(|name| format!("{TIMELINE}/{name}"));
        for foreign in
            in_timeline.iter().map(String::as_str).chain(["timelines/copy", "lost+found"])
        {
            let folder = directory.path().join(foreign);
            fs::create_dir_all(&folder).unwrap();
            symlink("unreadable", folder.join("unreadable")).unwrap();
        }
        fs::write(directory.path().join(TIMELINE).join("bases/2.base#7"), "partial").unwrap();
        assert_eq!(store.list("timelines").unwrap().len(), 1);
        let later = std::time::SystemTime::now() + std::time::Duration::from_secs(60);
        assert_eq!(store.list_staged(later).unwrap().len(), 1);
    }

    #[test]
    fn a_new_file_system_counts_as_empty() {
        let directory = tempfile::tempdir().unwrap();
        for name in ["lost+found", ".snapshot/hourly.0", "@eaDir"] {
            fs::create_dir_all(directory.path().join(name)).unwrap();
            fs::write(directory.path().join(name).join("file"), "").unwrap();
        }
        assert_eq!(Store::directory(directory.path()).unwrap().is_empty(), Ok(true));
    }
}
