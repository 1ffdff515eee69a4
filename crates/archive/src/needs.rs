//! Checks that the objects of the newest restore point still exist, for periodic monitoring.
//!
//! The complete check needs only a listing. Between listings, a few objects stand for the rest: a
//! cleanup by age deletes the oldest one first.

use crate::catalog::Archive;
use crate::catalog::inventory::Inventory;
use crate::error::Error;
use crate::format::base::{Part, PartKind};
use crate::format::header::Moment;
use crate::names::{self, KeyName};
use crate::plan::cover::cover_from;
use crate::plan::entry::BaseEntry;
use crate::plan::verdict::{Finding, FindingKind, Verdict, VerificationLevel};
use crate::read::read_base;
use crate::store::{ListedObject, StoreErrorKind};
use crate::verify::{Verification, VerifyProgress, VerifyRequest};
use crate::write::parts_in_table;
use rekindle_etcd::ClusterId;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// The packs and ranges of the change log that one base backup needs.
#[derive(Clone, Debug)]
pub struct BaseNeeds {
    /// The base backup's object name.
    pub base: String,
    cluster: ClusterId,
    /// Empty if this host can neither decrypt the base backup, nor has written it.
    parts: Vec<Part>,
}

impl BaseNeeds {
    /// Reads the parts from the digest table in `spool`, if they are still unknown. Returns whether
    /// that has added any. A writer saves the table only after its base backup can be listed.
    pub fn complete(&mut self, archive: &Archive, spool: &Path) -> bool {
        if !self.parts.is_empty() {
            return false;
        }
        self.parts = parts_in_table(archive, self.cluster, &self.base, spool).unwrap_or_default();
        !self.parts.is_empty()
    }

    /// The first pack or range of the change log that the listing of all timelines lacks.
    pub fn find_missing(&self, timelines: &[ListedObject]) -> Option<String> {
        let inventory = Inventory::from_listing(timelines.iter().cloned());
        self.parts.iter().find_map(|part| match part.kind {
            PartKind::Pack { id, .. } => {
                Some(names::pack(part.timeline, id)).filter(|it| !inventory.packs.contains_key(it))
            }
            PartKind::Log { .. } => inventory.cover(part).err().map(|_| names::log(part.timeline)),
        })
    }

    /// An object that it needs, and that `archive` has found to be in cold storage.
    pub fn find_cold(&self, archive: &Archive, timelines: &[ListedObject]) -> Option<String> {
        let inventory = Inventory::from_listing(timelines.iter().cloned());
        let slices = self.parts.iter().filter(|part| matches!(part.kind, PartKind::Log { .. }));
        let slices = slices.filter_map(|part| inventory.cover(part).ok()).flatten();
        let segments = slices.map(|slice| slice.segment.name.clone());
        let mut needed = segments.chain(self.packs()).chain([self.base.clone()]);
        needed.find(|name| archive.store().is_cold(name))
    }

    fn packs(&self) -> BTreeSet<String> {
        let pack = |part: &Part| match part.kind {
            PartKind::Pack { id, .. } => Some(names::pack(part.timeline, id)),
            PartKind::Log { .. } => None,
        };
        self.parts.iter().filter_map(pack).collect()
    }

    /// The first segment that the base backup needs, or else the first one after it.
    fn first_segment(&self, timelines: &[ListedObject]) -> Option<String> {
        let inventory = Inventory::from_listing(timelines.iter().cloned());
        let range = self.parts.iter().find(|part| matches!(part.kind, PartKind::Log { .. }));
        let slices = match range {
            Some(part) => inventory.cover(part).ok()?,
            None => {
                let log = inventory.log(names::timeline_of(&self.base)?);
                cover_from(log, names::parse_base(&self.base)?.later(1)?)
            }
        };
        slices.first().map(|slice| slice.segment.name.clone())
    }
}

impl Archive {
    /// Reads what a base backup needs: from the digest table in `spool` if this host has written the
    /// backup, or else with the private key.
    ///
    /// # Errors
    /// [`Error::Store`], if a retry may help.
    pub fn needs_of(&self, entry: &BaseEntry, spool: &Path) -> Result<BaseNeeds, Error> {
        let mut needs =
            BaseNeeds { base: entry.name.clone(), cluster: entry.cluster(), parts: Vec::new() };
        if !needs.complete(self, spool) && self.can_decrypt() {
            match read_base(self, entry) {
                Ok(base) => needs.parts = base.parts,
                Err(Error::Store(error)) if !error.is_read_refused() => return Err(error.into()),
                // Verification reports a base backup that is corrupt.
                Err(_) => {}
            }
        }
        Ok(needs)
    }

    /// The oldest object of each kind that the restore points from a base backup on need, oldest
    /// first. `timelines` is a listing of that folder.
    pub fn oldest_needed(
        &self,
        needs: &BaseNeeds,
        timelines: &[ListedObject],
    ) -> Result<Vec<String>, Error> {
        let mut dated = Vec::new();
        let single = [names::ARCHIVE.to_owned(), needs.base.clone()];
        for name in single.into_iter().chain(needs.first_segment(timelines)) {
            match self.store().modified(&name) {
                Err(error) if error.kind == StoreErrorKind::NotFound => {}
                time => dated.push((time?, name)),
            }
        }
        if self.is_encrypted() {
            let is_needed = |name: &str| match names::parse_key(name) {
                Some(KeyName::Secret(generation, _)) => generation == self.generation(),
                key => key.is_some(),
            };
            let oldest = self.store().oldest(names::KEYS, is_needed)?;
            // A host that only saves may not ask for a key file.
            dated.extend(oldest.filter(|(_, name)| self.store().read_refusal(name).is_none()));
        }
        let packs = needs.packs();
        let folders: BTreeSet<_> = packs.iter().filter_map(|it| names::timeline_of(it)).collect();
        let mut oldest = Vec::new();
        for timeline in folders {
            oldest
                .extend(self.store().oldest(&names::packs(timeline), |name| packs.contains(name))?);
        }
        let oldest = oldest.into_iter().min();
        dated.extend(oldest.filter(|(_, name)| self.store().read_refusal(name).is_none()));
        dated.sort();
        Ok(dated.into_iter().map(|(_, name)| name).collect())
    }

    /// Confirms that the base backup of `needs` lacks data or is gone, or that change log was
    /// deleted, and stores the loss with the verification results. Returns whether there is one.
    ///
    /// With the private key, all restore points are checked, by listings only.
    pub fn record_deletion(&self, needs: &BaseNeeds, now: Moment) -> Result<bool, Error> {
        let mut verdict = Verdict::default();
        if self.can_decrypt() {
            let request = VerifyRequest { level: VerificationLevel::Listed, only: None, now };
            let progress =
                VerifyProgress { done: &AtomicU64::new(0), stop: &AtomicBool::new(false) };
            verdict = Verification::begin(self, &request)?.run(progress)?;
        }
        if !verdict.has(FindingKind::Lost)
            && let Some(object) = self.missing_for(needs)?
        {
            // Without the private key, each earlier base backup may share the missing object.
            let mut affected_bases = vec![needs.base.clone()];
            if !self.can_decrypt() {
                let earlier = self.list_base_objects()?.into_iter().map(|base| base.name);
                affected_bases.extend(earlier.filter(|name| {
                    names::timeline_of(name) == names::timeline_of(&needs.base)
                        && names::parse_base(name) <= names::parse_base(&needs.base)
                }));
            }
            verdict.findings.push(Finding {
                kind: FindingKind::Lost,
                object,
                reason: "the object is missing".to_owned(),
                revisions: None,
                affected_bases,
                is_gap: false,
            });
        }
        if !self.can_decrypt() {
            verdict.findings.extend(self.find_deleted_log()?);
        }
        if !verdict.has(FindingKind::Lost) {
            return Ok(false);
        }
        self.check_location()?;
        self.save_verdict(&verdict, now).map(|()| true)
    }

    /// What the base backup of `needs` lacks, unless a prune or an erasure may have removed it.
    fn missing_for(&self, needs: &BaseNeeds) -> Result<Option<String>, Error> {
        let listed = self.store().list(names::TIMELINES)?;
        if listed.iter().any(|object| object.name == needs.base) {
            return Ok(needs.find_missing(&listed));
        }
        // A prune keeps the newest base backup, and an erasure replaces it.
        let mut bases = listed.iter().filter_map(|object| names::parse_base(&object.name));
        Ok(bases.next().is_none().then(|| needs.base.clone()))
    }
}
