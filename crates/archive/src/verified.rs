//! What verifications have found of restore points. A list shows it, a prune keeps the newest that was proven and the newest
//! that was read, and a base that is named here and gone is lost: the next is written in full, and a restore begins at
//! another one. Nobody signs it: where it is wrong, a prune may keep the wrong one, a base is written in full for nothing, and
//! the newest point has to be named; what is restored is checked all the same.

use crate::archive::{Archive, BaseEntry, FORMAT, from_json, now, shown, to_json};
use crate::error::Error;
use crate::format::header::Moment;
use crate::plan::verdict::{Level, Point, Verdict, Word};
use crate::store::StoreFaultKind;
use crate::{names, object, prune};
use rekindle_etcd::Revision;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Most bytes of what is kept: some hundred for each restore point.
const VERIFIED_MAX: u64 = 256 << 20;

/// So often a file is looked for that was listed: another verification may have put its own in the place of it.
const TRIES: usize = 3;

/// `verified/<id>.json`.
#[derive(Debug, Default, Serialize, Deserialize)]
struct VerifiedFile {
    format: u16,
    requires: Vec<String>,
    /// Files of which this one says all that still holds: the store may not let them go.
    #[serde(default)]
    replaces: Vec<String>,
    /// By the names of bases.
    points: BTreeMap<String, PointFile>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct PointFile {
    /// `read` or `proven`; none where it could not be brought back.
    level: Option<String>,
    at: String,
}

/// The most that verifications have found of a restore point since it could not be brought back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Verified {
    /// How much was known of it; none where it could not be brought back.
    pub level: Option<Level>,
    /// When.
    pub at: Moment,
}

impl Verified {
    /// What is known with what another one has found. That all can be read does not unsay that it was proven.
    fn with(self, other: Self) -> Self {
        let (before, later) = if other.at < self.at { (other, self) } else { (self, other) };
        match later.level {
            Some(level) if before.level > Some(level) => before,
            _ => later,
        }
    }
}

/// Names of the files, and what they say of restore points.
type Kept = (Vec<String>, BTreeMap<String, Verified>);

impl PointFile {
    fn parse(&self) -> Option<Verified> {
        let level = match self.level.as_deref() {
            None => None,
            Some("read") => Some(Level::Read),
            Some("proven") => Some(Level::Proven),
            Some(_) => return None,
        };
        let at = self.at.parse::<jiff::Timestamp>().ok()?;
        Some(Verified { level, at: Moment(at.as_millisecond()) })
    }
}

impl Archive {
    /// Whether the last verification could not bring a base back.
    pub(crate) fn was_found_damaged(&self, base: &str) -> bool {
        let verified = self.verified().unwrap_or_default();
        verified.get(base).is_some_and(|found| found.level.is_none())
    }

    /// What is known of restore points, by the names of their bases.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub fn verified(&self) -> Result<BTreeMap<String, Verified>, Error> {
        Ok(self.read_verified()?.1)
    }

    /// Keeps what a verification has found. That all is listed says nothing new, and what the store does not hand out now
    /// says nothing at all.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub fn keep_verdict(&self, verdict: &Verdict, now: Moment) -> Result<(), Error> {
        let lost = verdict.findings.iter().filter(|found| found.word == Word::Lost);
        let lost: BTreeSet<_> = lost.flat_map(|found| &found.takes).collect();
        let says_anything = |point: &&Point| match point.level {
            Some(level) => level > Level::Listed,
            None => lost.contains(&point.entry.name),
        };
        let found: Vec<_> = verdict.points.iter().filter(says_anything).collect();
        if found.is_empty() {
            return Ok(());
        }
        self.amend_verified(|points| {
            for Point { entry, level } in &found {
                let found = Verified { level: *level, at: now };
                let known = points.entry(entry.name.clone()).or_insert(found);
                let is_contradicted = verdict.contradicted.contains(&entry.name);
                *known = if is_contradicted { found } else { known.with(found) };
            }
        })
    }

    /// Restore points that are not to be missed: they are about to go, or have gone.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub(crate) fn leave_out(&self, going: &BTreeSet<String>) -> Result<(), Error> {
        match going.is_empty() {
            true => Ok(()),
            false => self.amend_verified(|points| points.retain(|name, _| !going.contains(name))),
        }
    }

    /// What is known of a base holds of another one that was made of it, and was proven.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub(crate) fn hand_over(&self, old: &str, new: String) -> Result<(), Error> {
        self.amend_verified(|points| {
            let known = points.remove(old);
            points.extend(known.map(|known| (new, known)));
        })
    }

    fn amend_verified(
        &self,
        amend: impl FnOnce(&mut BTreeMap<String, Verified>),
    ) -> Result<(), Error> {
        let there = self.base_names()?;
        let (files, before) = self.read_verified()?;
        let mut points = before.clone();
        amend(&mut points);
        if points == before {
            return Ok(());
        }
        let written = self.write_verified(files, points.clone())?;
        // What a prune took meanwhile is missed by nobody.
        let left = self.base_names()?;
        let was_there = |name: &String| there.contains(name) || !before.contains_key(name);
        let is_gone = |name: &String| was_there(name) && !left.contains(name);
        if !points.keys().any(is_gone) {
            return Ok(());
        }
        points.retain(|name, _| !is_gone(name));
        self.write_verified(vec![written], points).map(drop)
    }

    /// Bases that a verification has seen, and that are gone though nobody has pruned them; and when they were seen.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub(crate) fn missed(&self) -> Result<Vec<(String, Moment)>, Error> {
        // Whoever prunes leaves them out before he removes them.
        let there = self.base_names()?;
        let known = self.verified()?.into_iter().filter(|(name, _)| !there.contains(name));
        Ok(known.map(|(name, verified)| (name, verified.at)).collect())
    }

    /// The same as far as anybody's word counts, and can be heard.
    #[must_use]
    pub fn missed_bases(&self) -> Vec<(String, Moment)> {
        let missed = if self.signers().is_empty() { self.missed().ok() } else { None };
        missed.unwrap_or_default()
    }

    /// The last revision that a history is known to have had behind one up to which it can be brought back, where something
    /// between is gone though nobody has pruned it.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub fn missing_behind(
        &self,
        entry: &BaseEntry,
        last: Revision,
    ) -> Result<Option<Revision>, Error> {
        let bases = names::bases(entry.header.facts.timeline);
        let missed = self.missed_bases().into_iter().filter(|(name, _)| name.starts_with(&bases));
        let missed = missed.filter_map(|(name, _)| names::parse_base(&name));
        let mut in_log = self.following(entry)?.furthest().filter(|furthest| *furthest > last);
        if in_log.is_some() {
            // A capture may be writing. All that comes before what one listing has is in the next one.
            let reached = self.following(entry)?.last();
            in_log = in_log.filter(|furthest| *furthest > reached);
        }
        Ok(missed.chain(in_log).filter(|revision| *revision > last).max())
    }

    fn base_names(&self) -> Result<BTreeSet<String>, Error> {
        Ok(self.bases_by_name()?.into_iter().map(|base| base.name).collect())
    }

    /// In the place of these files; its name.
    fn write_verified(
        &self,
        files: Vec<String>,
        points: BTreeMap<String, Verified>,
    ) -> Result<String, Error> {
        let point = |(name, Verified { level, at }): (String, Verified)| {
            let level = level.map(|level| if level == Level::Proven { "proven" } else { "read" });
            (name, PointFile { level: level.map(str::to_owned), at: shown(at) })
        };
        let points = points.into_iter().map(point).collect();
        let (requires, replaces) = (Vec::new(), files.clone());
        let file = VerifiedFile { format: FORMAT, requires, replaces, points };
        let name = names::verified(object::random_id()?);
        let replace = || files.iter().try_for_each(|name| prune::remove(self, name).map(drop));
        match self.store().create(&name, to_json(&file)) {
            // Whoever prunes makes room: what is known goes first then, and a verification finds it again.
            Err(fault) if fault.kind == StoreFaultKind::Full && !files.is_empty() => {
                replace()?;
                self.store().create(&name, to_json(&file))?;
            }
            created => created?,
        }
        replace()?;
        Ok(name)
    }

    fn read_verified(&self) -> Result<Kept, Error> {
        let mut files = BTreeMap::new();
        for _ in 0..TRIES {
            let (read, all) = self.read_verified_files()?;
            files = read;
            if all {
                break;
            }
        }
        let replaced: BTreeSet<_> = files.values().flat_map(|file| &file.replaces).collect();
        let valid = files.iter().filter(|(name, _)| !replaced.contains(name));
        let said = valid.flat_map(|(_, file)| &file.points);
        let said = said.filter_map(|(name, point)| Some((point.parse()?, name)));
        // What a clock that was ahead has dated would have the last word until then.
        let now = now();
        let dated = said.map(|(point, name)| (Verified { at: point.at.min(now), ..point }, name));
        let mut said: Vec<_> = dated.collect();
        said.sort_by_key(|(point, _)| point.at);
        let mut points = BTreeMap::new();
        for (point, name) in said {
            let known = points.entry(name.clone()).or_insert(point);
            *known = known.with(point);
        }
        Ok((files.into_keys().collect(), points))
    }

    /// What files say, by their names, and whether all that were listed were there still.
    fn read_verified_files(&self) -> Result<(BTreeMap<String, VerifiedFile>, bool), Error> {
        let (mut files, mut all) = (BTreeMap::new(), true);
        for found in self.store().list(names::VERIFIED)? {
            let bytes = match self.store().read(&found.name, VERIFIED_MAX) {
                Err(fault) if fault.kind == StoreFaultKind::NotFound => {
                    all = false;
                    continue;
                }
                read => read?,
            };
            match from_json(&self.store().full_name(&found.name), &bytes) {
                Err(Error::TooNew { .. } | Error::Requires { .. }) => {}
                // It is of no use to anybody, and keeps nobody from the rest.
                read => _ = files.insert(found.name, read.unwrap_or_default()),
            }
        }
        Ok((files, all))
    }
}
