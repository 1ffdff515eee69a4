//! Opens the archive that an argument names.

use super::store;
use crate::runtime::context::{ArchiveUse, Context};
use crate::runtime::error::Failure;
use crate::runtime::error::suggest;
use crate::runtime::options::StorageOptions;
use rekindle_archive::{Archive, Error, Location, Store, StoreErrorKind};
use rekindle_os::advice;
use rekindle_protocol::exit::Code;
use std::io::ErrorKind;

/// The object that identifies a location as an archive.
const ARCHIVE_MARKER: &str = "archive.json";

/// Opens the archive named by an argument or by etcdbrctl's storage flags.
pub fn open_archive(
    context: &Context,
    argument: &str,
    store: &StorageOptions,
) -> Result<Archive, Failure> {
    open_archive_at(context, &store.location(Some(argument))?, store)
}

/// Opens the archive at a path or URL.
pub fn open_archive_at(
    context: &Context,
    location: &str,
    store: &StorageOptions,
) -> Result<Archive, Failure> {
    let store = store.open(context, &Location::parse(location)?)?;
    context.record_archive(store.location());
    open_and_record(context, &store).map_err(|error| match error {
        Error::NoArchive { place: location }
            if Archive::has_timelines(&store).is_ok_and(|has| has) =>
        {
            let message = format!("{location} contains backups, but its archive.json is missing");
            Failure::new(Code::NotFound, message).remedy(advice!(
                "copy archive.json from a copy of the archive, then run ",
                suggest::repair_archive(),
                " to restore other missing objects"
            ))
        }
        error => error.into(),
    })
}

/// Opens an archive, and records its store so that a failure can mention old object versions.
fn open_and_record(context: &Context, store: &Store) -> Result<Archive, Error> {
    let opened = Archive::open(store.clone());
    match &opened {
        Ok(archive) => {
            if archive.lacks_archive_json() {
                context.warn(format!(
                    "archive.json is missing or unreadable in {}, so its copy is used. Something else changes \
                     files there, such as a cleanup job or a lifecycle rule of the bucket",
                    store.location()
                ));
            }
            context.record_store(store, ArchiveUse::Opened);
        }
        Err(Error::Store(error)) if error.kind != StoreErrorKind::TooLarge => {}
        Err(_) => context.record_store(store, ArchiveUse::NotOpened),
    }
    opened
}

/// Opens an archive that the configuration lists.
pub fn open_configured(archive: &rekindle_config::Archive) -> Result<Archive, Failure> {
    let store = store::open_configured(&archive.store, &Location::parse(&archive.place)?)?;
    Ok(Archive::open(store)?)
}

/// Like [`open_configured`], for a command that only reads. See [`Store::with_read_cache`].
pub fn read_configured(archive: &rekindle_config::Archive) -> Result<Archive, Failure> {
    let store = store::open_configured(&archive.store, &Location::parse(&archive.place)?)?;
    Ok(Archive::open(store.with_read_cache())?)
}

/// Opens the archive at a path or URL. Returns `None` only after a definite "not found".
pub fn try_open_archive(
    context: &Context,
    location: &str,
    store: &StorageOptions,
) -> Result<Option<Archive>, Failure> {
    open_if_archive(context, location, store, |_| false)
}

/// Like [`try_open_archive`], for a location that may name a snapshot object instead. A host that
/// only handles snapshots may lack the permission to list, and S3 then denies it access to a
/// missing `archive.json`.
pub fn try_open_archive_or_snapshot(
    context: &Context,
    location: &str,
    store: &StorageOptions,
) -> Result<Option<Archive>, Failure> {
    let names_object = !location.ends_with('/')
        && Location::parse(location).is_ok_and(|location| location.split_object().is_some());
    open_if_archive(context, location, store, |store| {
        names_object
            && store.is_empty().unwrap_or_else(|error| error.kind == StoreErrorKind::Denied)
            && store.is_concealed(ARCHIVE_MARKER)
    })
}

/// After access was denied, `is_absent` decides whether the store counts as having no archive.
fn open_if_archive(
    context: &Context,
    location: &str,
    store: &StorageOptions,
    is_absent: impl FnOnce(&Store) -> bool,
) -> Result<Option<Archive>, Failure> {
    if location.is_empty() {
        return Ok(None);
    }
    let location = Location::parse(location)?;
    if let Location::Directory(path) = &location {
        match std::fs::metadata(path) {
            Ok(found) if found.is_dir() => {}
            Ok(_) => return Ok(None),
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                return Ok(None);
            }
            Err(error) => return Err(Failure::io("opening", path, &error)),
        }
    }
    let store = store.open(context, &location)?;
    let opened = open_and_record(context, &store);
    match opened.inspect(|archive| context.record_archive(archive.store().location())) {
        Ok(archive) => Ok(Some(archive)),
        Err(Error::NoArchive { .. }) => Ok(None),
        Err(Error::Store(error)) if error.kind == StoreErrorKind::Denied && is_absent(&store) => {
            Ok(None)
        }
        Err(error) => Err(error.into()),
    }
}
