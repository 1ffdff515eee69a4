//! The body of an object that stays in its store, read range by range.
//!
//! What may never happen here: bytes of a sealed body that come out before their tags were compared. Those of another one
//! are compared by whoever reads them.

use crate::archive::Archive;
use crate::error::Error;
use crate::format::FormatFault;
use crate::format::header::{FLAG_SEALED, Header};
use crate::keys::SealedBody;
use crate::object::unopened;
use crate::store::{Listed, Store};
use bytes::Bytes;
use std::ops::Range;

/// A body as it was before it was sealed.
pub(super) struct Ranged {
    store: Store,
    name: String,
    /// Where in the object it lies.
    body: Range<usize>,
    sealed: Option<SealedBody>,
    /// The first bytes of the object and its last ones, each with where they begin: these are not fetched again.
    ends: [(usize, Bytes); 2],
}

impl Ranged {
    /// Of an object with this header, of which the first bytes and the last ones were read.
    pub(super) fn of(
        archive: &Archive,
        object: &Listed,
        header: &Header,
        [start, end]: [Bytes; 2],
    ) -> Result<Self, Error> {
        let full_name = archive.store().full_name(&object.name);
        let is_whole = (header.size() as u64).checked_add(header.body_bytes) == Some(object.bytes);
        let Some(len) = usize::try_from(object.bytes).ok().filter(|_| is_whole) else {
            return Err(Error::damaged(&full_name, FormatFault::Ends { what: "the object body" }));
        };
        let body = header.size()..len;
        let unseal = || {
            let identity = archive.keys().secret(&full_name, header.generation)?;
            let head = start.get(body.start..).unwrap_or_default();
            SealedBody::of(identity, head, body.len()).map_err(|why| unopened(&full_name, why))
        };
        let sealed = (header.flags & FLAG_SEALED != 0).then(unseal).transpose()?;
        let ends = [(0, start), (len.saturating_sub(end.len()), end)];
        Ok(Self { store: archive.store().clone(), name: object.name.clone(), body, sealed, ends })
    }

    pub(super) fn len(&self) -> usize {
        self.sealed.as_ref().map_or(self.body.len(), SealedBody::len)
    }

    /// Its last bytes, or all where it has fewer.
    pub(super) fn read_last(&self, bytes: usize) -> Result<Bytes, Error> {
        self.read(self.len().saturating_sub(bytes)..self.len())
    }

    /// Some of its bytes, with one request at most.
    pub(super) fn read(&self, range: Range<usize>) -> Result<Bytes, Error> {
        let name = || self.store.full_name(&self.name);
        if range.end > self.len() {
            return Err(Error::damaged(&name(), FormatFault::Ends { what: "the object body" }));
        }
        match &self.sealed {
            _ if range.is_empty() => Ok(Bytes::new()),
            None => self.stored(range),
            Some(sealed) => {
                let pieces = self.stored(sealed.place_of(&range))?;
                sealed.open(&range, pieces).map_err(|why| unopened(&name(), why))
            }
        }
    }

    /// Bytes of the body as it is stored.
    fn stored(&self, range: Range<usize>) -> Result<Bytes, Error> {
        let (start, end) = (self.body.start + range.start, self.body.start + range.end);
        let known = self.ends.iter().find(|(at, bytes)| *at <= start && end <= at + bytes.len());
        if let Some((at, bytes)) = known {
            return Ok(bytes.slice(start - at..end - at));
        }
        let mut read = self.store.read_ranges(vec![(self.name.clone(), start as u64..end as u64)]);
        Ok(read.pop().transpose().map_err(Error::reading)?.unwrap_or_default())
    }
}
