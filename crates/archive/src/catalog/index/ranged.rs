//! Range reads from the body of an object, without downloading the entire object.
//!
//! Invariant: bytes of an encrypted body are returned only after their authentication tags are
//! verified. For an unencrypted body, the caller must verify the digests.

use crate::catalog::Archive;
use crate::catalog::object::decryption_error;
use crate::error::Error;
use crate::format::FormatError;
use crate::format::header::{FLAG_ENCRYPTED, Header};
use crate::keys::RangeDecryptor;
use crate::store::{ListedObject, Store};
use bytes::Bytes;
use std::ops::Range;

/// Random access to the plaintext of an object's body.
pub(super) struct RangedBody {
    store: Store,
    name: String,
    /// Byte range of the body within the stored object.
    body: Range<usize>,
    decryptor: Option<RangeDecryptor>,
    /// The cached first and last bytes of the object, each with its offset. They are not fetched
    /// again.
    ends: [(usize, Bytes); 2],
}

impl RangedBody {
    /// Opens the body of an object, given its header and its first and last bytes.
    pub(super) fn open(
        archive: &Archive,
        object: &ListedObject,
        header: &Header,
        [start, end]: [Bytes; 2],
    ) -> Result<Self, Error> {
        let full_name = archive.store().full_name(&object.name);
        let is_whole = (header.size() as u64).checked_add(header.body_bytes) == Some(object.bytes);
        let Some(len) = usize::try_from(object.bytes).ok().filter(|_| is_whole) else {
            return Err(Error::corrupt(
                &full_name,
                FormatError::Truncated { what: "the object body" },
            ));
        };
        let body = header.size()..len;
        let unseal = || {
            let identity = archive.keys().secret(&full_name, header.generation)?;
            let head = start.get(body.start..).unwrap_or_default();
            RangeDecryptor::new(identity, head, body.len())
                .map_err(|why| decryption_error(&full_name, why))
        };
        let sealed = (header.flags & FLAG_ENCRYPTED != 0).then(unseal).transpose()?;
        let ends = [(0, start), (len.saturating_sub(end.len()), end)];
        Ok(Self {
            store: archive.store().clone(),
            name: object.name.clone(),
            body,
            decryptor: sealed,
            ends,
        })
    }

    pub(super) fn len(&self) -> usize {
        self.decryptor.as_ref().map_or(self.body.len(), RangeDecryptor::len)
    }

    /// Reads the last `bytes` bytes of the plaintext, or all of it if it is shorter.
    pub(super) fn read_last(&self, bytes: usize) -> Result<Bytes, Error> {
        self.read(self.len().saturating_sub(bytes)..self.len())
    }

    /// Reads a range of the plaintext, with at most one request.
    pub(super) fn read(&self, range: Range<usize>) -> Result<Bytes, Error> {
        let name = || self.store.full_name(&self.name);
        if range.end > self.len() {
            return Err(Error::corrupt(
                &name(),
                FormatError::Truncated { what: "the object body" },
            ));
        }
        match &self.decryptor {
            _ if range.is_empty() => Ok(Bytes::new()),
            None => self.read_stored(range),
            Some(sealed) => {
                let pieces = self.read_stored(sealed.ciphertext_range(&range))?;
                sealed.decrypt_range(&range, pieces).map_err(|why| decryption_error(&name(), why))
            }
        }
    }

    /// Reads a range of the stored body, without decrypting it.
    fn read_stored(&self, range: Range<usize>) -> Result<Bytes, Error> {
        let (start, end) = (self.body.start + range.start, self.body.start + range.end);
        let known = self.ends.iter().find(|(at, bytes)| *at <= start && end <= at + bytes.len());
        if let Some((at, bytes)) = known {
            return Ok(bytes.slice(start - at..end - at));
        }
        let mut read = self.store.read_ranges(vec![(self.name.clone(), start as u64..end as u64)]);
        Ok(read.pop().transpose().map_err(Error::from_read_error)?.unwrap_or_default())
    }
}
