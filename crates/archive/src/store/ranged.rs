//! Random access to an object, for reading a few pages of a large snapshot without downloading it.

use super::keys::object_path;
use super::{Store, StoreError, StoreErrorKind};
use crate::format::header::Moment;
use bytes::Bytes;
use object_store::GetOptions;
use rekindle_bolt::{Piece, ReadAt, read_one_by_one};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;

/// Bytes per request.
const BLOCK_BYTES: u64 = 64 << 10;

/// An object that is read in blocks on demand. Every block that was read stays in memory.
#[derive(Debug)]
pub struct RangedObject {
    store: Store,
    name: String,
    size: u64,
    modified: Moment,
    blocks: RefCell<BTreeMap<u64, Bytes>>,
    error: RefCell<Option<StoreError>>,
}

impl Store {
    /// Opens an object for random access. Returns `None` if it does not exist or is empty.
    pub fn open_ranged(&self, name: &str) -> Result<Option<RangedObject>, StoreError> {
        let options = GetOptions { range: Some((0..1).into()), ..GetOptions::default() };
        let found = self.runtime.block_on(self.inner.store.get_opts(&object_path(name), options));
        match found.map_err(|error| self.inner.error("reading", name, &error)) {
            Ok(found) => Ok(Some(RangedObject {
                store: self.clone(),
                name: name.to_owned(),
                size: found.meta.size,
                modified: Moment(found.meta.last_modified.timestamp_millis()),
                blocks: RefCell::default(),
                error: RefCell::default(),
            })),
            Err(fault) if fault.kind == StoreErrorKind::NotFound => Ok(None),
            // No range of an empty object is valid.
            Err(fault) if fault.kind == StoreErrorKind::Other && self.read(name, 0).is_ok() => {
                Ok(None)
            }
            Err(fault) => Err(fault),
        }
    }
}

impl RangedObject {
    /// When the object was written, by the store's clock.
    pub fn modified(&self) -> Moment {
        self.modified
    }

    /// Takes the error of a failed read. [`ReadAt`] cannot report the storage error in detail.
    pub fn take_error(&self) -> Option<StoreError> {
        self.error.take()
    }

    /// Fetches the missing blocks of these byte ranges in parallel.
    fn fetch(&self, pieces: &[Piece]) -> io::Result<()> {
        let mut blocks = self.blocks.borrow_mut();
        let mut missing = BTreeSet::new();
        for piece in pieces {
            let end = piece.offset.checked_add(piece.len as u64).filter(|end| *end <= self.size);
            let end = end.ok_or(io::ErrorKind::UnexpectedEof)?;
            let numbers = piece.offset / BLOCK_BYTES..end.div_ceil(BLOCK_BYTES);
            missing.extend(numbers.filter(|number| !blocks.contains_key(number)));
        }
        let range = |number: &u64| {
            let start = number * BLOCK_BYTES;
            (self.name.clone(), start..start.saturating_add(BLOCK_BYTES).min(self.size))
        };
        let results = self.store.read_ranges(missing.iter().map(range).collect());
        for (number, result) in missing.into_iter().zip(results) {
            match result {
                Ok(bytes) => blocks.insert(number, bytes),
                Err(error) => {
                    self.error.replace(Some(error));
                    return Err(io::ErrorKind::Other.into());
                }
            };
        }
        Ok(())
    }
}

impl ReadAt for RangedObject {
    fn size(&self) -> u64 {
        self.size
    }

    fn read_exact_at(&self, mut buf: &mut [u8], mut offset: u64) -> io::Result<()> {
        self.fetch(&[Piece { offset, len: buf.len() }])?;
        let blocks = self.blocks.borrow();
        while !buf.is_empty() {
            let within = usize::try_from(offset % BLOCK_BYTES).unwrap_or_default();
            let rest = blocks.get(&(offset / BLOCK_BYTES)).and_then(|block| block.get(within..));
            let rest = rest.filter(|rest| !rest.is_empty()).ok_or(io::ErrorKind::UnexpectedEof)?;
            offset += io::Write::write(&mut buf, rest)? as u64;
        }
        Ok(())
    }

    fn read_pieces(&self, buf: &mut Vec<u8>, pieces: &[Piece]) -> io::Result<()> {
        self.fetch(pieces)?;
        read_one_by_one(self, buf, pieces)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::faulty_store;
    use super::*;
    use rekindle_testkit::fault_store::{Fault, When};

    #[test]
    fn reads_span_blocks_and_report_store_faults() {
        let (objects, store) = faulty_store();
        let bytes: Vec<u8> = (0..4 * BLOCK_BYTES + 5).map(|at| (at % 251) as u8).collect();
        store.create("object", bytes.clone()).unwrap();
        assert!(store.open_ranged("missing").unwrap().is_none());
        let object = store.open_ranged("object").unwrap().unwrap();
        let mut read = vec![0; 2 * BLOCK_BYTES as usize + 9];
        object.read_exact_at(&mut read, 2 * BLOCK_BYTES - 4).unwrap();
        assert!(bytes.ends_with(&read));
        let beyond = object.read_exact_at(&mut read, 2 * BLOCK_BYTES).unwrap_err();
        assert_eq!(beyond.kind(), io::ErrorKind::UnexpectedEof);
        objects.fail(Fault::Denied, When::From(1));
        object.read_exact_at(&mut read, 0).unwrap_err();
        assert_eq!(object.take_error().unwrap().kind, StoreErrorKind::Denied);
    }
}
