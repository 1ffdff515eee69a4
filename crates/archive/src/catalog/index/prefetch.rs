//! Opens packs or segments in order, and requests the later ones before their turn.

use super::{IndexedObject, is_large};
use crate::catalog::Archive;
use crate::error::Error;
use crate::store::{ListedObject, ReadAhead};

/// Number of objects whose indexes are requested in one batch.
const BATCH_OBJECTS: usize = 32;

/// An iterator that opens objects. Each object has a tag, which is returned with its result.
pub(crate) struct IndexPrefetcher<'a, T> {
    archive: &'a Archive,
    pending: std::vec::IntoIter<(T, ListedObject)>,
    /// The downloads, if objects are read whole.
    whole: Option<ReadAhead<(T, ListedObject)>>,
    ready: std::vec::IntoIter<(T, Result<IndexedObject, Error>)>,
}

impl<'a, T> IndexPrefetcher<'a, T> {
    /// For a reader that needs few blocks. Only the indexes are requested, unless the objects are signed.
    pub(crate) fn open(archive: &'a Archive, objects: Vec<(T, ListedObject)>) -> Self {
        let whole = (!archive.signers().is_empty()).then(ReadAhead::default);
        Self { archive, pending: objects.into_iter(), whole, ready: Vec::new().into_iter() }
    }

    /// For a reader that needs most blocks. A bucket is asked for whole objects, unless they are large.
    pub(crate) fn open_whole(archive: &'a Archive, objects: Vec<(T, ListedObject)>) -> Self {
        let mut prefetcher = Self::open(archive, objects);
        if !archive.store().is_directory() {
            prefetcher.whole = Some(ReadAhead::default());
        }
        prefetcher
    }
}

impl<T> Iterator for IndexPrefetcher<'_, T> {
    type Item = (T, Result<IndexedObject, Error>);

    fn next(&mut self) -> Option<Self::Item> {
        let archive = self.archive;
        if let Some(downloads) = &mut self.whole {
            let is_whole = |it: &ListedObject| !is_large(it.bytes) || !archive.signers().is_empty();
            let ((tag, object), download) =
                downloads.next(archive.store(), &mut self.pending, |(_, object)| {
                    let read = || archive.store().spawn_read(&object.name, object.bytes);
                    (is_whole(object).then(read), object.bytes)
                })?;
            let opened = match download {
                Some(download) => (download.wait().map_err(Error::from))
                    .and_then(|bytes| IndexedObject::from_bytes(archive, object, bytes)),
                None if is_whole(&object) => IndexedObject::read_full(archive, &object),
                None => IndexedObject::open(archive, &object.name, object.bytes),
            };
            return Some((tag, opened));
        }
        if self.ready.len() == 0 {
            let (tags, objects): (Vec<_>, Vec<_>) =
                self.pending.by_ref().take(BATCH_OBJECTS).unzip();
            let opened = IndexedObject::open_batch(archive, objects);
            self.ready = Vec::from_iter(tags.into_iter().zip(opened)).into_iter();
        }
        self.ready.next()
    }
}
