//! Corrects a view of old versions with the checks that need an archive's keys.

use super::{Archive, object};
use crate::catalog::inventory::Inventory;
use crate::error::Error;
use crate::format::base::{Base, Part, PartKind};
use crate::format::{ArchiveId, ObjectKind};
use crate::json::{MAX_JSON_BYTES, format_time};
use crate::keys::{self, GenerationKeys};
use crate::names::{self, KeyName};
use crate::store::versions::Version;
use crate::store::{Omission, Store, StoreError, StoreErrorKind};

/// Number of base backups that are read concurrently.
const CONCURRENT_READS: usize = 8;
/// Maximum size of a base backup that is checked, in bytes.
const MAX_BASE_BYTES: u64 = 1 << 30;

/// Loads the key generations after the first. A view of old versions shows only versions that the
/// previous generation has endorsed: anyone who can write to the bucket can add one.
pub(super) fn load_generations(
    store: &Store,
    id: ArchiveId,
    first: &GenerationKeys,
) -> Result<Vec<GenerationKeys>, Error> {
    if !store.is_read_only() {
        return keys::load_later_generations(store, id, first);
    }
    let mut later: Vec<GenerationKeys> = Vec::new();
    for found in store.list(names::KEYS)? {
        let Some(KeyName::Public(generation)) = names::parse_key(&found.name) else { continue };
        let before = later.last().unwrap_or(first);
        let is_next = generation == before.keys.generation.next();
        let chosen =
            if is_next { choose_generation(store, &found.name, id, before)? } else { None };
        if let Some((version, keys)) = chosen {
            store.show(&found.name, version);
            later.push(keys);
        } else {
            store.omit(&found.name, Omission::Invalid);
        }
    }
    Ok(later)
}

/// Chooses among the versions of a key generation. A key change that was undone and repeated has
/// created the generation twice. So could a removed recipient, so only a cut-off time decides.
fn choose_generation(
    store: &Store,
    name: &str,
    id: ArchiveId,
    before: &GenerationKeys,
) -> Result<Option<(Version, GenerationKeys)>, Error> {
    let mut endorsed = Vec::new();
    for lifetime in store.lifetimes(name)? {
        for version in lifetime {
            if version.bytes > Some(MAX_JSON_BYTES) {
                continue;
            }
            // A view reads only the version that it shows.
            store.show(name, version.clone());
            let bytes = store.read(name, MAX_JSON_BYTES)?;
            match keys::parse_generation(store.full_name(name), &bytes, id, before) {
                Err(Error::Unendorsed { .. } | Error::Json { .. } | Error::Misplaced { .. }) => {}
                keys => {
                    endorsed.push((version, keys?));
                    break;
                }
            }
        }
    }
    endorsed.dedup_by(|(_, one), (_, other)| one.fingerprint == other.fingerprint);
    if let [(_, first), .., (version, last)] = &endorsed[..]
        && first.fingerprint != last.fingerprint
        && !store.with_selection(|selection| selection.has_cut_off)?
    {
        return Err(Error::from(StoreError {
            doing: "reading old versions of",
            object: store.full_name(name),
            kind: StoreErrorKind::Other,
            cause: format!(
                "this encryption key file was deleted, and then replaced with a different one at \
                 {}. To use the earlier encryption keys, add --versions-before with a time at \
                 which the archive was still intact",
                format_time(version.created)
            ),
        }));
    }
    Ok(endorsed.pop())
}

impl Archive {
    /// Removes from a view of old versions the pruned base backups whose data has partly expired.
    /// Does nothing in an ordinary store, or without the keys to read base backups.
    pub(super) fn without_incomplete_bases(self) -> Result<Self, Error> {
        let store = &self.store;
        if !store.is_read_only() || !self.can_decrypt() {
            return Ok(self);
        }
        let inventory = Inventory::from_listing(store.list(names::TIMELINES)?);
        let exists = |part: &Part| match part.kind {
            PartKind::Pack { id, .. } => {
                inventory.packs.contains_key(&names::pack(part.timeline, id))
            }
            PartKind::Log { .. } => inventory.cover(part).is_ok(),
        };
        for batch in store.deleted_bases()?.chunks(CONCURRENT_READS) {
            let reads = batch.iter().map(|base| store.spawn_read(&base.name, MAX_BASE_BYTES));
            for (base, read) in batch.iter().zip(reads.collect::<Vec<_>>()) {
                // Verification reports a base backup that cannot be read.
                let Ok(bytes) = read.wait() else { continue };
                let Ok(opened) = object::open(&self, &base.name, ObjectKind::Base, bytes) else {
                    continue;
                };
                if Base::parse(&opened.content).is_ok_and(|it| !it.parts.iter().all(exists)) {
                    tracing::warn!("ignoring a deleted, incomplete base backup: {}", base.name);
                    store.omit(&base.name, Omission::Incomplete);
                }
            }
        }
        Ok(self)
    }
}
