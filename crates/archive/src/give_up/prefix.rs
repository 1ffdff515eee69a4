//! Preserves the restore points that a lost base backup still provides.
//!
//! A base backup restores each uncompacted revision from the parts (packs and log ranges) up to that
//! revision. If only a later part is lost, the earlier parts become a base backup of their own.

use crate::catalog::dependencies::find_missing;
use crate::catalog::{Archive, object};
use crate::error::Error;
use crate::format::ObjectFacts;
use crate::format::base::{Base, Part};
use crate::format::header::Header;
use crate::names;
use crate::plan::entry::BaseEntry;
use crate::verify::proof::compute_hash;
use crate::verify::{VerifyProgress, object_state};
use rekindle_etcd::Revision;

/// A base backup that consists of the intact first parts of a lost one. It is not stored yet.
#[derive(Clone, Debug)]
pub(super) struct IntactPrefix {
    pub entry: BaseEntry,
    base: Base,
}

/// The last revision whose records all precede the first lost part. `None` if no part or the first
/// part is lost.
pub(super) fn last_intact_revision(
    parts: &[Part],
    is_intact: impl Fn(&Part) -> bool,
) -> Option<Revision> {
    let (intact, rest) = parts.split_at(parts.iter().position(|part| !is_intact(part))?);
    let before_loss = Revision::new(rest.first()?.first.revision.get() - 1)?;
    Some(intact.last()?.last.revision.min(before_loss))
}

impl IntactPrefix {
    /// Cuts a lost base backup back to revision `to`, as a restore of that revision does. `before` is
    /// the previous base backup. Returns `None` if the revision cannot be restored.
    pub(super) fn cut(
        archive: &Archive,
        (lost, mut base): (&BaseEntry, Base),
        to: Revision,
        before: Option<&BaseEntry>,
        progress: VerifyProgress<'_>,
    ) -> Result<Option<Self>, Error> {
        base.parts.retain(|part| part.first.revision <= to);
        let cut = archive.truncate_base(lost, base, to, before).and_then(|cut| {
            // The records are compared with the digests that the original snapshot gave.
            let hash = compute_hash(archive, &cut.entry, &cut.base, progress)?;
            Ok((cut.entry, Base { hash, ..cut.base }))
        });
        let (entry, base) = match cut {
            Ok(cut) => cut,
            Err(error @ Error::Store(_)) if !error.is_corrupt_or_missing() => return Err(error),
            Err(error) => return object_state(Err(error)).map(|_| None),
        };
        // The number of keys is unknown, and the size stays an upper bound.
        let facts =
            ObjectFacts { id: object::random_id()?, keys: 0, new_bytes: 0, ..entry.header.facts };
        let name = names::base(facts.timeline, facts.last, facts.index, facts.id);
        let entry = BaseEntry { name, bytes: 0, header: Header { facts, ..entry.header } };
        Ok(Some(Self { entry, base }))
    }

    /// Stores the base backup.
    pub(super) fn publish(&self, archive: &Archive) -> Result<(), Error> {
        let (store, name) = (archive.store(), &self.entry.name);
        archive.check_writable()?;
        let content =
            self.base.encode().map_err(|error| Error::corrupt(&store.full_name(name), error))?;
        let object = object::build(archive, &self.entry.header.facts, &[&content])?;
        archive.lock_base(self.entry.timeline(), &self.base.parts)?;
        store.create(name, object.bytes)?;
        match find_missing(archive, &self.base.parts)? {
            None => Ok(()),
            Some(object) => {
                store.remove(name)?;
                Err(Error::Vanished { object })
            }
        }
    }
}
