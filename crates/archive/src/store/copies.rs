//! Reads a copy of a small file if the original is missing, corrupt or in cold storage.
//!
//! A cleanup by age deletes `archive.json` and the keys first, because they are the oldest files.
//! Every reader sees a copy under the original's name, and so checks it like the original.

use super::{ListedObject, Store, StoreError, StoreErrorKind, StoreInner};
use crate::format::Generation;
use crate::names::{self, KeyName};
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The copies of an archive's small files, as one listing found them.
#[derive(Debug, Default)]
pub(crate) struct Copies {
    /// The copies of each original, newest first.
    by_original: BTreeMap<String, Vec<ListedObject>>,
    /// The highest number of any copy.
    last_number: u64,
    is_well_formed: Option<IsWellFormed>,
    /// The corrupt originals for which a copy was read.
    corrupt: Mutex<BTreeSet<String>>,
}

/// Whether these bytes can be the small file of this name. It needs no key, and says nothing about trust.
pub(crate) type IsWellFormed = fn(&str, &[u8]) -> bool;

/// The generation whose secret key the named file has.
fn key_generation(name: &str) -> Option<Generation> {
    match names::parse_key(name)? {
        KeyName::Secret(generation, _) => Some(generation),
        KeyName::Public(_) => None,
    }
}

impl Copies {
    pub(crate) fn list(store: &Store) -> Result<Self, StoreError> {
        let mut copies = Self::default();
        for object in store.list(names::COPIES)?.into_iter().rev() {
            if let Some((number, original)) = names::parse_copy(&object.name) {
                copies.last_number = copies.last_number.max(number);
                copies.by_original.entry(original.to_owned()).or_default().push(object);
            }
        }
        Ok(copies)
    }

    /// The number for new copies.
    pub(crate) fn next_number(&self) -> u64 {
        self.last_number.saturating_add(1)
    }

    /// The copies of a file, newest first.
    pub(crate) fn of(&self, original: &str) -> &[ListedObject] {
        self.by_original.get(original).map_or(&[], Vec::as_slice)
    }

    /// The names of the files that have copies.
    pub(crate) fn originals(&self) -> impl Iterator<Item = &str> {
        self.by_original.keys().map(String::as_str)
    }

    fn newest_number(&self, original: &str) -> Option<u64> {
        Some(names::parse_copy(&self.of(original).first()?.name)?.0)
    }

    /// Whether a missing key file was deleted on its own, which is how a removed recipient's access
    /// is revoked. Another key file of its generation then exists, or was copied later.
    fn is_revoked(&self, name: &str, listed: &[ListedObject]) -> bool {
        let is_sibling = |other: &str| key_generation(other) == key_generation(name);
        let is_newer = |other: &str| self.newest_number(other) > self.newest_number(name);
        key_generation(name).is_some()
            && (listed.iter().any(|other| is_sibling(&other.name))
                || self.originals().any(|other| is_sibling(other) && is_newer(other)))
    }

    /// Whether a copy may stand in for a corrupt original. Emptying one of several key files may
    /// revoke a recipient's access, as deleting it does.
    fn replaces_corrupt(&self, name: &str) -> bool {
        let is_sibling =
            |other: &str| other != name && key_generation(other) == key_generation(name);
        !self.of(name).is_empty()
            && (key_generation(name).is_none() || !self.originals().any(is_sibling))
    }

    /// Adds to the listing of `folder` the missing files that have a copy.
    pub(super) fn complete(&self, folder: &str, listed: &mut Vec<ListedObject>) {
        let is_missing = |name: &&str| {
            name.strip_prefix(folder).is_some_and(|rest| rest.starts_with('/'))
                && listed.binary_search_by(|it| it.name.as_str().cmp(name)).is_err()
                && !self.is_revoked(name, listed)
        };
        let object = |name: &str| {
            Some(ListedObject { name: name.to_owned(), bytes: self.of(name).first()?.bytes })
        };
        let missing: Vec<_> = self.originals().filter(is_missing).filter_map(object).collect();
        if !missing.is_empty() {
            listed.extend(missing);
            listed.sort_by(|a, b| a.name.cmp(&b.name));
        }
    }
}

impl Store {
    /// This store, in which `copies` stand in for missing and corrupt originals.
    pub(crate) fn with_copies(mut self, copies: Copies, is_well_formed: IsWellFormed) -> Self {
        self.inner.copies = Arc::new(Copies { is_well_formed: Some(is_well_formed), ..copies });
        self
    }

    /// The corrupt originals for which this store has read a copy.
    pub(crate) fn corrupt_originals(&self) -> BTreeSet<String> {
        self.inner.copies.corrupt.lock().clone()
    }

    /// This store, in which a missing original is missing.
    pub(crate) fn without_copies(&self) -> Self {
        let mut store = self.clone();
        store.inner.copies = Arc::default();
        store
    }
}

impl StoreInner {
    /// Reads an entire object, or the newest well-formed copy if the object is not well-formed.
    pub(super) async fn get_or_copy(
        &self,
        name: &str,
        max_bytes: u64,
    ) -> Result<Bytes, StoreError> {
        let found = self.or_copy(name, |name| self.get(name, max_bytes)).await?;
        let test = self.copies.is_well_formed.filter(|_| self.copies.replaces_corrupt(name));
        let Some(is_well_formed) = test.filter(|test| !test(name, &found)) else {
            return Ok(found);
        };
        for copy in self.copies.of(name) {
            match self.get(&copy.name, max_bytes).await {
                Ok(bytes) if is_well_formed(name, &bytes) => {
                    self.copies.corrupt.lock().insert(name.to_owned());
                    return Ok(bytes);
                }
                Err(error) if error.may_have_succeeded() => return Err(error),
                _ => {}
            }
        }
        Ok(found)
    }

    /// Calls `read` with `name`, and then with the name of each copy, until it finds an object.
    pub(super) async fn or_copy<'a, T, F: Future<Output = Result<T, StoreError>>>(
        &'a self,
        name: &'a str,
        read: impl Fn(&'a str) -> F,
    ) -> Result<T, StoreError> {
        let missing = match read(name).await {
            Err(error) if error.kind == StoreErrorKind::NotFound || error.is_cold() => error,
            result => return result,
        };
        for copy in self.copies.of(name) {
            match read(&copy.name).await {
                // A host that only saves may not read the copies, which include the key files.
                Err(error) if error.kind == StoreErrorKind::NotFound || error.is_read_refused() => {
                }
                result => return result,
            }
        }
        Err(missing)
    }
}
