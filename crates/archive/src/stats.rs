//! Computes storage statistics from headers and base backups, without reading records.

use crate::catalog::Archive;
use crate::error::Error;
use crate::format::base::PartKind;
use crate::format::header::{MAX_HEADER_LEN, Moment};
use crate::format::{Header, ObjectId, ObjectKind, TimelineId};
use crate::names;
use crate::read::read_base;
use crate::store::{ListedObject, StoreErrorKind};
use rekindle_etcd::RecordKey;
use roaring::RoaringBitmap;
use std::collections::BTreeMap;

/// The storage statistics of an archive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Usage for each kind of object.
    pub kinds: Vec<KindUsage>,
    /// Usage for each age group, newest first.
    pub ages: Vec<AgeUsage>,
    /// The total uncompressed record bytes of all base backups, which separate snapshots would
    /// need.
    pub bases_bytes: u64,
    /// The number of objects that cannot be read.
    pub unreadable: u64,
}

/// The storage used by one kind of object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KindUsage {
    /// The kind of object.
    pub kind: ObjectKind,
    /// The number of objects.
    pub objects: u64,
    /// The stored size in bytes.
    pub stored: u64,
    /// The uncompressed size of the records in bytes. Zero for base backups, which only refer to
    /// records.
    pub logical: u64,
    /// The estimated stored bytes of records that no base backup contains any more.
    pub dead: u64,
}

/// The storage used by the objects in one age group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AgeUsage {
    /// The group's upper age limit in days, or `None` for the oldest group.
    pub max_days: Option<u32>,
    /// The number of base backups.
    pub bases: u64,
    /// The uncompressed record bytes of the base backups in this age group.
    pub bases_bytes: u64,
    /// The stored bytes of all objects in the group.
    pub stored: u64,
}

impl Stats {
    /// The total stored size in bytes.
    pub fn stored(&self) -> u64 {
        self.kinds.iter().map(|kind| kind.stored).sum()
    }

    /// The uncompressed size of the records in packs and segments, in bytes.
    pub fn logical(&self) -> u64 {
        self.kinds.iter().map(|kind| kind.logical).sum()
    }

    /// The estimated stored bytes of records that no base backup contains any more.
    pub fn dead(&self) -> u64 {
        self.kinds.iter().map(|kind| kind.dead).sum()
    }
}

/// The upper limits of the age groups, in days. A final group holds all older objects.
const AGE_GROUP_DAYS: [u32; 3] = [1, 7, 30];
const DAY_MS: i64 = 24 * 60 * 60 * 1000;

/// Computes statistics by reading every object's header and every base backup.
///
/// # Errors
/// [`Error::Store`] if the archive cannot be listed.
pub fn stats(archive: &Archive, now: Moment) -> Result<Stats, Error> {
    let kind = |kind| KindUsage { kind, objects: 0, stored: 0, logical: 0, dead: 0 };
    let age = |days_max| AgeUsage { max_days: days_max, bases: 0, bases_bytes: 0, stored: 0 };
    let mut stats = Stats {
        kinds: [
            ObjectKind::Pack,
            ObjectKind::Segment,
            ObjectKind::Base,
            ObjectKind::Witness,
            ObjectKind::Files,
        ]
        .map(kind)
        .to_vec(),
        ages: AGE_GROUP_DAYS.map(Some).into_iter().chain([None]).map(age).collect(),
        ..Stats::default()
    };
    let mut listed = archive.store().list(names::TIMELINES)?;
    listed.extend(archive.store().list(names::HOSTS)?);
    let listed: Vec<_> = listed
        .into_iter()
        .filter(|it| ![".json", ".alive"].iter().any(|end| it.name.ends_with(end)))
        .collect();
    let starts = archive.store().read_starts(listed.clone(), MAX_HEADER_LEN as u64);
    for (found, start) in listed.iter().zip(starts) {
        match start.map(|start| Header::parse(&start)) {
            Ok(Ok(header)) => stats.add(found, &header, now),
            // The object was deleted after the listing.
            Err(error) if error.kind == StoreErrorKind::NotFound => {}
            _ => stats.unreadable += 1,
        }
    }
    for (kind, dead) in dead_bytes(archive, &|| false, &mut stats.unreadable)? {
        if let Some(it) = stats.kinds.iter_mut().find(|it| it.kind == kind) {
            it.dead = dead.min(it.stored);
        }
    }
    Ok(stats)
}

/// Estimates the stored bytes of records that no base backup contains any more. Returns `None` if a
/// base backup is corrupt or cannot be decrypted, or if `stop` returns true before all were read.
///
/// # Errors
/// [`Error::Store`] if the archive cannot be listed.
pub fn dead(archive: &Archive, stop: &dyn Fn() -> bool) -> Result<Option<u64>, Error> {
    if !archive.can_decrypt() {
        return Ok(None);
    }
    let mut unreadable = 0;
    let found = dead_bytes(archive, stop, &mut unreadable)?.into_iter().map(|(_, dead)| dead);
    Ok(Some(found.fold(0, u64::saturating_add)).filter(|_| unreadable == 0))
}

impl Stats {
    fn add(&mut self, found: &ListedObject, header: &Header, now: Moment) {
        let facts = &header.facts;
        let is_base = facts.kind == ObjectKind::Base;
        let logical = if is_base { 0 } else { facts.logical_bytes };
        if let Some(kind) = self.kinds.iter_mut().find(|kind| kind.kind == facts.kind) {
            kind.objects += 1;
            kind.stored += found.bytes;
            kind.logical = kind.logical.saturating_add(logical);
        }
        let days = now.0.saturating_sub(facts.ended_at.0) / DAY_MS;
        let fits = |age: &&mut AgeUsage| age.max_days.is_none_or(|max| days < i64::from(max));
        let Some(age) = self.ages.iter_mut().find(fits) else { return };
        age.stored += found.bytes;
        if is_base {
            age.bases += 1;
            age.bases_bytes = age.bases_bytes.saturating_add(facts.logical_bytes);
            self.bases_bytes = self.bases_bytes.saturating_add(facts.logical_bytes);
        }
    }
}

/// A pack or log range that one or more base backups refer to.
struct SharedPart {
    kind: ObjectKind,
    records: u64,
    bytes: u64,
    /// The indices of the records that belong to none of the base backups that share this pack or
    /// log range.
    dead: RoaringBitmap,
}

/// Estimates, from record counts, the stored bytes of records that belong to none of the base
/// backups that refer to their pack or log range.
fn dead_bytes(
    archive: &Archive,
    stop: &dyn Fn() -> bool,
    unreadable: &mut u64,
) -> Result<Vec<(ObjectKind, u64)>, Error> {
    let mut parts: BTreeMap<(TimelineId, RecordKey, RecordKey, Option<ObjectId>), SharedPart> =
        BTreeMap::new();
    for entry in archive.list()?.bases {
        let base = if stop() { None } else { read_base(archive, &entry).ok() };
        let Some(base) = base else {
            *unreadable += 1;
            continue;
        };
        for part in base.parts {
            let (kind, id) = match part.kind {
                PartKind::Pack { id, .. } => (ObjectKind::Pack, Some(id)),
                PartKind::Log { .. } => (ObjectKind::Segment, None),
            };
            let key = (part.timeline, part.first, part.last, id);
            match parts.get_mut(&key) {
                Some(shared) => shared.dead &= &part.dead,
                None => {
                    let (records, bytes, dead) = (part.records, part.bytes, part.dead);
                    parts.insert(key, SharedPart { kind, records, bytes, dead });
                }
            }
        }
    }
    let dead = |kind: ObjectKind| {
        let of_kind = parts.values().filter(|shared| shared.kind == kind);
        (kind, of_kind.map(SharedPart::dead_bytes).fold(0, u64::saturating_add))
    };
    Ok([ObjectKind::Pack, ObjectKind::Segment].map(dead).to_vec())
}

impl SharedPart {
    fn dead_bytes(&self) -> u64 {
        let product = u128::from(self.bytes) * u128::from(self.dead.len());
        u64::try_from(product / u128::from(self.records.max(1))).unwrap_or(u64::MAX)
    }
}
