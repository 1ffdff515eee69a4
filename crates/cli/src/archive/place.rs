//! Opens the archive, and parses the restore point, that an argument names.

use super::{Point, now};
use crate::args::StoreArgs;
use crate::failure::{Code, Failure};
use crate::source::split_entry;
use crate::stores;
use rekindle_agent::config;
use rekindle_archive::{Archive, Error, Place};
use std::io::ErrorKind;
use std::path::Path;

/// Opens the archive named by an argument or by etcdbrctl's storage flags.
pub(crate) fn open(named: &str, store: &StoreArgs) -> Result<Archive, Failure> {
    open_at(&store.place(Some(named))?, store)
}

/// Opens the archive at a path or URL.
pub(crate) fn open_at(place: &str, store: &StoreArgs) -> Result<Archive, Failure> {
    let store = store.open(&Place::parse(place)?)?;
    Archive::open(store.clone()).map_err(|error| match error {
        Error::NoArchive { place } if Archive::has_histories(&store).is_ok_and(|has| has) => {
            let what = format!("{place} contains backups, but its archive.json is missing");
            Failure::new(Code::NotFound, what).remedy(
                "copy archive.json from a copy of the archive, then run rekindle archive repair \
                 to restore other missing objects",
            )
        }
        error => error.into(),
    })
}

/// Opens an archive that the configuration lists.
pub(crate) fn open_configured(archive: &config::Archive) -> Result<Archive, Failure> {
    let store = stores::open_configured(&archive.store, &Place::parse(&archive.place)?)?;
    Ok(Archive::open(store)?)
}

/// Opens the archive at a path or URL. Returns `None` only after a definite "not found".
pub(crate) fn find(place: &str, store: &StoreArgs) -> Result<Option<Archive>, Failure> {
    if place.is_empty() {
        return Ok(None);
    }
    let place = Place::parse(place)?;
    if let Place::Directory(path) = &place {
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
    match Archive::open(store.open(&place)?) {
        Ok(archive) => Ok(Some(archive)),
        Err(Error::NoArchive { .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Parses `ARCHIVE[@POINT]`. Returns `None` if the argument does not name an archive.
pub(crate) fn parse_source(
    text: &str,
    store: &StoreArgs,
) -> Result<Option<(Archive, Point)>, Failure> {
    if split_entry(text).1.is_some() {
        return Ok(None);
    }
    let is_url = text.contains("://");
    // A file name may contain @. Bucket names and archive object names do not.
    if !(is_url && text.contains('@'))
        && let Some(archive) = find(text, store)?
    {
        return Ok(Some((archive, Point::Latest)));
    }
    // An existing file with the full name takes precedence.
    let is_there = || !is_url && Path::new(text).exists();
    let Some((place, point)) = text.rsplit_once('@').filter(|_| !is_there()) else {
        return Ok(None);
    };
    match find(place, store)? {
        Some(archive) => Ok(Some((archive, Point::parse(point, now())?))),
        None if is_url => Ok(Some((open_at(place, store)?, Point::Latest))),
        None => Ok(None),
    }
}
