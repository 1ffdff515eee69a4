//! Finds the keys that changed after a revision. A restore to that revision loses these changes.

use crate::backend::Backend;
use crate::error::{Error, RecordDamage};
use crate::keytable::KeyTable;
use crate::revision::{RecordKey, Revision};
use crate::schema::KUBERNETES_PREFIXES;
use crate::status::read_record;
use crate::{KeyValue, schema};
use rekindle_bolt::{Pair, ReadAt, Scan};
use std::collections::BTreeMap;

/// The keys that changed after a revision.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changed {
    /// The last revision that the comparison covers.
    pub to: Revision,
    /// The keys that exist at the end and did not exist at the start, in ascending order.
    pub created: Vec<Vec<u8>>,
    /// The keys that existed at the start and do not exist at the end, in ascending order.
    pub deleted: Vec<Vec<u8>>,
    /// The keys that existed throughout and were modified, in ascending order.
    pub modified: Vec<Vec<u8>>,
}

impl Changed {
    /// Whether nothing was changed.
    pub fn is_empty(&self) -> bool {
        self.created.is_empty() && self.deleted.is_empty() && self.modified.is_empty()
    }
}

/// Whether a changed key existed at the start, and whether it exists now.
struct ChangedKey {
    existed: bool,
    exists: bool,
}

/// Collects changed keys from records in revision order. Each changed key is held in memory.
pub struct Changes {
    after: Revision,
    keys: BTreeMap<Vec<u8>, ChangedKey>,
}

impl Changes {
    /// Starts tracking the changes after `revision`.
    pub fn after(revision: Revision) -> Self {
        Self { after: revision, keys: BTreeMap::new() }
    }

    /// Adds the next record. Records up to the start revision are ignored.
    pub fn add(&mut self, key: RecordKey, kv: &KeyValue<'_>) {
        // The record of a revision bump and an erased record have no key.
        if key.revision <= self.after || kv.key.is_empty() {
            return;
        }
        let exists = !key.tombstone;
        if let Some(known) = self.keys.get_mut(kv.key) {
            known.exists = exists;
            return;
        }
        let existed = key.tombstone || kv.create_revision <= self.after.get();
        self.keys.insert(kv.key.to_vec(), ChangedKey { existed, exists });
    }

    /// Returns the changes. `to` is the last revision that the records covered.
    pub fn finish(self, to: Revision) -> Changed {
        let mut changed = Changed { to, ..Changed::default() };
        for (name, key) in self.keys {
            match (key.existed, key.exists) {
                (false, true) => changed.created.push(name),
                (true, false) => changed.deleted.push(name),
                (true, true) => changed.modified.push(name),
                (false, false) => {}
            }
        }
        changed
    }
}

impl<S: ReadAt> Backend<S> {
    /// The keys that changed after `revision`. A deletion that has been compacted is not detected.
    ///
    /// # Errors
    /// [`Error::Bolt`] or [`Error::Record`] if the database is corrupt.
    pub fn changed_after(&self, revision: Revision) -> Result<Changed, Error> {
        let mut changes = Changes::after(revision);
        let first = RecordKey::first_of(revision.later(1).unwrap_or(revision)).to_bytes();
        self.for_each_record(&first, |key, kv| {
            changes.add(key, &kv);
            Ok::<_, Error>(())
        })?;
        Ok(changes.finish(self.facts()?.revision()))
    }

    /// Counts the live keys of each Kubernetes resource ([`kind_of`]). Needs about 22 bytes of
    /// memory per key.
    ///
    /// # Errors
    /// [`Error::Bolt`] or [`Error::Record`] if the database is corrupt; [`Error::TooManyRecords`].
    pub fn keys_by_kind(&self) -> Result<BTreeMap<String, u64>, Error> {
        let (mut keys, mut kinds, mut names) = (KeyTable::new(), BTreeMap::new(), Vec::new());
        self.for_each_record(&[], |key, kv| {
            if key.tombstone {
                keys.remove(kv.key);
            } else if !kv.key.is_empty() {
                let name = kind_of(kv.key);
                let kind = *kinds.entry(name.clone()).or_insert_with(|| {
                    names.push(name);
                    names.len() as u64 - 1
                });
                keys.insert(kv.key, kind).map_err(|_| Error::TooManyRecords)?;
            }
            Ok::<_, Error>(())
        })?;
        let mut counts = BTreeMap::new();
        for kind in keys.ordinals() {
            if let Some(name) = usize::try_from(kind).ok().and_then(|at| names.get(at)) {
                *counts.entry(name.clone()).or_default() += 1;
            }
        }
        Ok(counts)
    }

    /// Calls `take` for each record from the record key `first` on, in order. An empty `first`
    /// selects all records.
    ///
    /// # Errors
    /// [`Error::Bolt`] or [`Error::Record`] if the database is corrupt, or the error of `take`.
    pub fn for_each_record<E: From<Error>>(
        &self,
        first: &[u8],
        mut take: impl FnMut(RecordKey, KeyValue<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let Some(bucket) = self.bucket(schema::KEY)? else { return Ok(()) };
        let damaged =
            |pair: Pair<'_>, fault| Error::from(RecordDamage { key: pair.key.to_vec(), fault });
        let mut scan = Scan::starting_at(self.db(), &bucket, first);
        while let Some(leaf) = scan.next_leaf().map_err(Error::from)? {
            for pair in leaf.pairs().filter(|pair| pair.key >= first) {
                let (key, kv) = read_record(pair).map_err(|fault| damaged(pair, fault))?;
                take(key, kv)?;
            }
        }
        Ok(())
    }
}

/// [`kind_of`] truncates a name to this many bytes.
const KIND_BYTES_MAX: usize = 128;

/// The Kubernetes resource of a key, with its API group if the key has one: `pods`,
/// `services/specs` or `cert-manager.io/certificates`. Empty for a key that is not Kubernetes'.
pub fn kind_of(key: &[u8]) -> String {
    let rest = KUBERNETES_PREFIXES.iter().find_map(|prefix| key.strip_prefix(*prefix));
    let Some(rest) = rest else { return String::new() };
    let mut parts = rest.split(|byte| *byte == b'/');
    let first = parts.next().unwrap_or_default();
    // A group name contains a dot. `services` has two subdirectories, `specs` and `endpoints`.
    let kind = match (first == b"services" || first.contains(&b'.'), parts.next()) {
        (true, Some(second)) => [first, b"/", second].concat(),
        _ => first.to_vec(),
    };
    let kind = kind.get(..KIND_BYTES_MAX).unwrap_or(&kind);
    String::from_utf8_lossy(kind).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_classified_as_created_deleted_or_modified() {
        let mut changes = Changes::after(Revision::new(10).unwrap());
        let mut add = |revision, tombstone, name: &str, created| {
            let revision = Revision::new(revision).unwrap();
            let key = RecordKey { revision, sub: 0, tombstone };
            let kv =
                KeyValue { key: name.as_bytes(), create_revision: created, ..KeyValue::default() };
            changes.add(key, &kv);
        };
        add(10, false, "before", 10);
        add(11, false, "new", 11);
        add(12, false, "written", 3);
        add(13, true, "gone", 0);
        add(14, false, "for a while", 14);
        add(15, true, "for a while", 0);
        add(16, true, "came back", 0);
        add(17, false, "came back", 17);
        add(18, false, "", 0);
        let changed = changes.finish(Revision::new(18).unwrap());
        assert_eq!(changed.created, [b"new"]);
        assert_eq!(changed.deleted, [b"gone"]);
        assert_eq!(changed.modified.len(), 2);
    }

    #[test]
    fn kind_is_the_kubernetes_resource_of_a_key() {
        let of = |key: &str| kind_of(key.as_bytes());
        assert_eq!(of("/registry/pods/default/web"), "pods");
        assert_eq!(of("/registry/services/specs/default/web"), "services/specs");
        assert_eq!(of("/registry/stable.example.com/crontabs/ns/a"), "stable.example.com/crontabs");
        assert_eq!(of("/kubernetes.io/secrets/ns/a"), "secrets");
        assert_eq!(of("/registry/health"), "health");
        assert_eq!(of("/a.b"), "");
        assert_eq!(kind_of(&[b"/registry/".as_slice(), &[0xff; 500]].concat()).len(), 384);
    }
}
