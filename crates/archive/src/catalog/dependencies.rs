//! Determines the objects that the parts (packs and log ranges) of a base backup need, and whether
//! they exist.

use crate::catalog::inventory::Inventory;
use crate::catalog::{Archive, object};
use crate::error::Error;
use crate::format::ObjectKind;
use crate::format::base::{Part, PartKind};
use crate::format::header::MAX_HEADER_LEN;
use crate::names;
use crate::store::{ListedObject, StoreErrorKind};
use std::collections::{BTreeMap, BTreeSet};

/// The first object or log revision that a base backup's parts need and that is missing, has the
/// wrong size or is in cold storage.
pub(crate) fn find_missing(archive: &Archive, parts: &[Part]) -> Result<Option<String>, Error> {
    let inventory = archive.inventory(parts.iter().map(|part| part.timeline))?;
    find_missing_in(archive, &inventory, parts)
}

/// Like [`find_missing`], but uses an existing listing.
pub(crate) fn find_missing_in(
    archive: &Archive,
    inventory: &Inventory,
    parts: &[Part],
) -> Result<Option<String>, Error> {
    let mut segments = BTreeMap::new();
    for part in parts {
        match part.kind {
            PartKind::Pack { id, .. } => {
                let name = names::pack(part.timeline, id);
                if inventory.packs.get(&name) != Some(&part.bytes) || archive.store().is_cold(&name)
                {
                    return Ok(Some(name));
                }
            }
            PartKind::Log { .. } => match inventory.cover(part) {
                Ok(pieces) => segments.extend(
                    pieces.into_iter().map(|it| (it.segment.name.clone(), it.segment.bytes)),
                ),
                Err(lost) => return Ok(Some(format!("revision {lost} of the change log"))),
            },
        }
    }
    let segments: Vec<_> =
        segments.into_iter().map(|(name, bytes)| ListedObject { name, bytes }).collect();
    let starts = archive.store().read_starts(segments.clone(), MAX_HEADER_LEN as u64);
    for (found, start) in segments.into_iter().zip(starts) {
        let name = archive.store().full_name(&found.name);
        let start = match start {
            Err(error) if error.kind == StoreErrorKind::NotFound || error.is_cold() => {
                return Ok(Some(found.name));
            }
            start => start?,
        };
        let header = object::parse(archive, &name, ObjectKind::Segment, &start);
        let size = header.map(|it| (it.size() as u64).saturating_add(it.body_bytes));
        if size.ok() != Some(found.bytes) || archive.store().is_cold(&found.name) {
            return Ok(Some(found.name));
        }
    }
    Ok(None)
}

/// Whether the listing has the pack, or the segments of the log range.
pub(crate) fn is_listed(part: &Part, inventory: &Inventory) -> bool {
    match part.kind {
        PartKind::Pack { id, .. } => {
            inventory.packs.get(&names::pack(part.timeline, id)) == Some(&part.bytes)
        }
        PartKind::Log { .. } => inventory.cover(part).is_ok(),
    }
}

/// The names of the objects that a base backup's parts (packs and log ranges) need, including every
/// segment that overlaps a range of the log.
pub(crate) fn required_objects(parts: &[Part], inventory: &Inventory) -> BTreeSet<String> {
    let mut needs = BTreeSet::new();
    for part in parts {
        if let PartKind::Pack { id, .. } = part.kind {
            needs.insert(names::pack(part.timeline, id));
            continue;
        }
        needs.extend(inventory.overlapping(part).map(|segment| segment.name.clone()));
    }
    needs
}
