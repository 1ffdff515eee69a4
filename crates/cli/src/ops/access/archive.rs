//! Opens the archive, and parses the restore point, that an argument names.

use super::store;
use crate::args::StoreArgs;
use crate::ops::error::Failure;
use crate::ops::source::point::PointSpec;
use crate::ops::source::split_entry;
use crate::ops::time::now;
use rekindle_archive::{Archive, Error, Location};
use rekindle_protocol::exit::Code;
use std::io::ErrorKind;
use std::path::Path;

/// Opens the archive named by an argument or by etcdbrctl's storage flags.
pub(crate) fn open_archive(argument: &str, store: &StoreArgs) -> Result<Archive, Failure> {
    open_archive_at(&store.location(Some(argument))?, store)
}

/// Opens the archive at a path or URL.
pub(crate) fn open_archive_at(location: &str, store: &StoreArgs) -> Result<Archive, Failure> {
    let store = store.open(&Location::parse(location)?)?;
    Archive::open(store.clone()).map_err(|error| match error {
        Error::NoArchive { place: location }
            if Archive::has_timelines(&store).is_ok_and(|has| has) =>
        {
            let message = format!("{location} contains backups, but its archive.json is missing");
            Failure::new(Code::NotFound, message).remedy(
                "copy archive.json from a copy of the archive, then run rekindle archive repair \
                 to restore other missing objects",
            )
        }
        error => error.into(),
    })
}

/// Opens an archive that the configuration lists.
pub(crate) fn open_configured(archive: &rekindle_config::Archive) -> Result<Archive, Failure> {
    let store = store::open_configured(&archive.store, &Location::parse(&archive.place)?)?;
    Ok(Archive::open(store)?)
}

/// Opens the archive at a path or URL. Returns `None` only after a definite "not found".
pub(crate) fn try_open_archive(
    location: &str,
    store: &StoreArgs,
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
    match Archive::open(store.open(&location)?) {
        Ok(archive) => Ok(Some(archive)),
        Err(Error::NoArchive { .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Parses `ARCHIVE[@POINT]`. Returns `None` if the argument does not name an archive.
pub(crate) fn parse_source(
    text: &str,
    store: &StoreArgs,
) -> Result<Option<(Archive, PointSpec)>, Failure> {
    if split_entry(text).1.is_some() {
        return Ok(None);
    }
    let is_url = text.contains("://");
    // A file name may contain @. Bucket names and archive object names do not.
    if !(is_url && text.contains('@'))
        && let Some(archive) = try_open_archive(text, store)?
    {
        return Ok(Some((archive, PointSpec::Latest)));
    }
    // An existing file with the full name takes precedence.
    let exists = || !is_url && Path::new(text).exists();
    let Some((location, point)) = text.rsplit_once('@').filter(|_| !exists()) else {
        return Ok(None);
    };
    match try_open_archive(location, store)? {
        Some(archive) => Ok(Some((archive, PointSpec::parse(point, now())?))),
        None if is_url => Ok(Some((open_archive_at(location, store)?, PointSpec::Latest))),
        None => Ok(None),
    }
}
