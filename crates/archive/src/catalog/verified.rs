//! Stores the verification results of restore points.
//!
//! Listings show the results, and prune keeps the newest backup verified at each level. A base
//! backup that is recorded here but missing counts as lost: the next backup is written in full, and
//! a restore starts from another one.
//!
//! The results are not signed. Forged results can make prune keep the wrong backup, cause a
//! needless full backup, or force the user to select the newest point explicitly. Restored data is
//! always verified regardless.

use super::loss::Loss;
use super::recorded_log::RecordedLog;
use super::{Archive, marks, now, object};
use crate::error::Error;
use crate::format::header::Moment;
use crate::json::{FORMAT_VERSION, format_time, from_json, to_json};
use crate::names;
use crate::plan::entry::BaseEntry;
use crate::plan::verdict::{FindingKind, PointResult, Verdict, VerificationLevel};
use crate::store::StoreErrorKind;
use rekindle_etcd::Revision;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum size of a verification results file, in bytes. Each restore point takes a few hundred.
const MAX_RESULTS_BYTES: u64 = 256 << 20;

/// The number of attempts to read the verification results, because a concurrent verification may
/// replace a listed file.
const MAX_READ_ATTEMPTS: usize = 3;

/// The contents of `verified/<id>.json`.
#[derive(Debug, Default, Serialize, Deserialize)]
struct VerifiedFile {
    format: u16,
    requires: Vec<String>,
    /// The verification results files that this file supersedes. They are listed because the store
    /// may refuse to delete them.
    #[serde(default)]
    replaces: Vec<String>,
    /// The verification result for each base backup, by object name.
    points: BTreeMap<String, PointFile>,
    /// The start time of the last passed check of each kind, by [`ArchiveCheck::name`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    passed: BTreeMap<String, String>,
    /// The data that is missing or corrupt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    loss: Option<Loss>,
    /// The last time when deleted small files were written back, in Unix milliseconds.
    #[serde(default, rename = "filesDeletedMs", skip_serializing_if = "Option::is_none")]
    files_deleted_ms: Option<i64>,
    /// The start time in Unix milliseconds, and the duration in milliseconds, of the last passed drill.
    #[serde(default, rename = "lastDrillMs", skip_serializing_if = "Option::is_none")]
    last_drill_ms: Option<(i64, u64)>,
    /// The change log that the archive must have.
    #[serde(default, skip_serializing_if = "RecordedLog::is_empty")]
    log: RecordedLog,
}

/// A check of an archive whose last success is stored in the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ArchiveCheck {
    /// A verification of the whole archive at [`VerificationLevel::Read`].
    Read,
    /// A verification of the whole archive at [`VerificationLevel::HashVerified`].
    HashVerified,
    /// A drill that checked the restored files without starting etcd.
    OfflineDrill,
    /// A drill that started etcd.
    Drill,
}

impl ArchiveCheck {
    const ALL: [Self; 4] = [Self::Read, Self::HashVerified, Self::OfflineDrill, Self::Drill];

    fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::HashVerified => "proven",
            Self::OfflineDrill => "restored",
            Self::Drill => "drilled",
        }
    }
}

/// The stored results of an archive's verifications and drills, by agents and users.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VerificationHistory {
    /// The result for each base backup, by object name.
    pub points: BTreeMap<String, VerificationRecord>,
    /// The start time of the last check of each kind that found no problem.
    pub passed: BTreeMap<ArchiveCheck, Moment>,
    /// The data that is missing or corrupt.
    pub loss: Option<Loss>,
    /// The last time when deleted small files were written back. A cleanup by age deletes the data
    /// of earlier backups next.
    pub files_deleted_at: Option<Moment>,
    /// The start time and the duration of the last passed drill that stored them.
    pub last_drill: Option<(Moment, Duration)>,
    /// The change log that the archive must have.
    pub log: RecordedLog,
}

impl VerificationHistory {
    /// When a base backup last passed at `level`. A failure in the same run or a later one cancels
    /// the result.
    pub fn last_point_passed(&self, level: VerificationLevel) -> Option<Moment> {
        let last =
            |level| self.points.values().filter(|it| it.level == level).map(|it| it.at).max();
        last(Some(level)).filter(|at| Some(*at) > last(None))
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct PointFile {
    /// The verification level: `read` or `proven`, or `None` if the base backup was not restorable.
    level: Option<String>,
    at: String,
}

/// The highest verification level that a restore point has passed since its last failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VerificationRecord {
    /// The level that was passed, or `None` if the restore point was not restorable.
    pub level: Option<VerificationLevel>,
    /// The time of the verification.
    pub at: Moment,
}

impl VerificationRecord {
    /// Combines two verification results. The later one wins, except that passing a lower level
    /// does not replace a higher one.
    fn merge(self, other: Self) -> Self {
        let (before, later) = if other.at < self.at { (other, self) } else { (self, other) };
        match later.level {
            Some(level) if before.level > Some(level) => before,
            _ => later,
        }
    }
}

/// The names of the verification results files, and their combined contents.
type StoredResults = (Vec<String>, VerificationHistory);

/// The last time of each check in `files`. A time in the future is ignored until it has come.
fn last_passes<'a>(
    files: impl Iterator<Item = &'a VerifiedFile> + Clone,
) -> BTreeMap<ArchiveCheck, Moment> {
    let last = |check: ArchiveCheck| {
        let times = files.clone().filter_map(|file| file.passed.get(check.name())?.parse().ok());
        let times = times.map(|at: jiff::Timestamp| Moment(at.as_millisecond()));
        Some((check, times.filter(|at| *at <= now()).max()?))
    };
    ArchiveCheck::ALL.into_iter().filter_map(last).collect()
}

/// The last deletion in `files`. A time in the future is ignored until it has come.
fn last_deletion<'a>(files: impl Iterator<Item = &'a VerifiedFile>) -> Option<Moment> {
    files.filter_map(|file| file.files_deleted_ms.map(Moment)).filter(|at| *at <= now()).max()
}

/// The last drill in `files`. A time in the future is ignored until it has come.
fn last_drill<'a>(files: impl Iterator<Item = &'a VerifiedFile>) -> Option<(Moment, Duration)> {
    let drills = files.filter_map(|file| file.last_drill_ms);
    let drills = drills.map(|(at, duration)| (Moment(at), Duration::from_millis(duration)));
    drills.filter(|(at, _)| *at <= now()).max()
}

fn recorded_log<'a>(files: impl Iterator<Item = &'a VerifiedFile>) -> RecordedLog {
    files.fold(RecordedLog::default(), |log, file| log.merge(&file.log))
}

impl PointFile {
    fn parse(&self) -> Option<VerificationRecord> {
        let level = match self.level.as_deref() {
            None => None,
            Some("read") => Some(VerificationLevel::Read),
            Some("proven") => Some(VerificationLevel::HashVerified),
            Some(_) => return None,
        };
        let at = self.at.parse::<jiff::Timestamp>().ok()?;
        Some(VerificationRecord { level, at: Moment(at.as_millisecond()) })
    }
}

impl Archive {
    /// Whether the last verification found this base backup not restorable.
    pub(crate) fn failed_verification(&self, base: &str) -> bool {
        let verified = self.verified().unwrap_or_default();
        verified.get(base).is_some_and(|found| found.level.is_none())
    }

    /// Whether a backup built on `base` could inherit a loss, or share data that a cleanup will
    /// delete.
    pub(crate) fn has_loss_since(&self, base: &BaseEntry) -> bool {
        let history = self.verification_history().unwrap_or_default();
        let is_lost = |loss: Loss| loss.contains(&base.name) || base.time() <= loss.found_at();
        history.loss.is_some_and(is_lost) || Some(base.time()) <= history.files_deleted_at
    }

    /// Stores that something else has deleted small files, so that the next base backup of each
    /// host is written in full.
    pub(super) fn save_file_deletion(&self) -> Result<(), Error> {
        let files_deleted_at = Some(now());
        let history = VerificationHistory { files_deleted_at, ..VerificationHistory::default() };
        self.write_verified(Vec::new(), history).map(drop)
    }

    /// The stored verification result of each base backup, by object name.
    pub fn verified(&self) -> Result<BTreeMap<String, VerificationRecord>, Error> {
        Ok(self.verification_history()?.points)
    }

    /// All stored results of verifications and drills.
    pub fn verification_history(&self) -> Result<VerificationHistory, Error> {
        Ok(self.read_verified()?.1)
    }

    /// Stores that a check which started at `started_at` found no problem, and how long it took if it
    /// was a drill.
    pub fn save_passed_check(
        &self,
        check: ArchiveCheck,
        started_at: Moment,
        drill_duration: Option<Duration>,
    ) -> Result<(), Error> {
        // Results of base backups are not rewritten, because a concurrent prune may be removing
        // some. A file that supersedes such results must stay for as long as they do.
        let (mut files, _) = self.uncached().read_verified_files()?;
        let with_points =
            files.iter().filter(|(_, file)| !file.points.is_empty() || file.loss.is_some());
        let with_points: BTreeSet<_> = with_points.map(|(name, _)| name.clone()).collect();
        files.retain(|name, file| {
            !file.replaces.iter().chain([name]).any(|name| with_points.contains(name))
        });
        let mut passed = last_passes(files.values());
        let last = passed.entry(check).or_insert(started_at);
        *last = started_at.max(*last);
        let files_deleted_at = last_deletion(files.values());
        let last_drill = last_drill(files.values()).max(Some(started_at).zip(drill_duration));
        let log = recorded_log(files.values());
        let history =
            VerificationHistory { passed, files_deleted_at, last_drill, log, ..Default::default() };
        self.write_verified(files.into_keys().collect(), history).map(drop)
    }

    /// Stores the results of a verification. Passing only [`VerificationLevel::Listed`] and temporary storage
    /// failures are not recorded.
    pub fn save_verdict(&self, verdict: &Verdict, now: Moment) -> Result<(), Error> {
        let lost = verdict.findings.iter().filter(|found| found.kind == FindingKind::Lost);
        let lost: BTreeSet<_> = lost.flat_map(|found| &found.affected_bases).collect();
        let says_anything = |point: &&PointResult| match point.level {
            Some(level) => level > VerificationLevel::Listed,
            None => lost.contains(&point.entry.name),
        };
        let found: Vec<_> = verdict.points.iter().filter(says_anything).collect();
        self.amend_verified(|VerificationHistory { points, loss, .. }| {
            *loss = Loss::after(loss.as_ref(), verdict, now);
            for PointResult { entry, level } in &found {
                let found = VerificationRecord { level: *level, at: now };
                let known = points.entry(entry.name.clone()).or_insert(found);
                let is_contradicted = verdict.contradicted.contains(&entry.name);
                *known = if is_contradicted { found } else { known.merge(found) };
            }
        })
    }

    /// Removes the verification results of base backups that are being deleted, so that they are
    /// not reported as lost. Returns the removed results.
    pub(crate) fn remove_verified(
        &self,
        going: &BTreeSet<String>,
    ) -> Result<BTreeMap<String, VerificationRecord>, Error> {
        let mut removed = BTreeMap::new();
        if !going.is_empty() {
            self.amend_verified(|VerificationHistory { points, .. }| {
                removed.extend(going.iter().filter_map(|name| points.remove_entry(name)));
            })?;
        }
        Ok(removed)
    }

    /// Puts back the removed verification results of base backups that were not deleted after all.
    pub(crate) fn restore_verified(
        &self,
        results: BTreeMap<String, VerificationRecord>,
    ) -> Result<(), Error> {
        if results.is_empty() {
            return Ok(());
        }
        self.amend_verified(|VerificationHistory { points, .. }| {
            for (name, result) in results {
                points
                    .entry(name)
                    .and_modify(|known| *known = known.merge(result))
                    .or_insert(result);
            }
        })
    }

    /// Moves the verification result of a base backup to its verified replacement.
    pub(crate) fn move_verified(&self, old: &str, new: String) -> Result<(), Error> {
        self.amend_verified(|VerificationHistory { points, .. }| {
            let known = points.remove(old);
            points.extend(known.map(|known| (new, known)));
        })
    }

    pub(super) fn amend_verified(
        &self,
        amend: impl FnOnce(&mut VerificationHistory),
    ) -> Result<(), Error> {
        self.store().drop_listings();
        let existing = self.base_names()?;
        let (files, before) = self.read_verified()?;
        let mut history = before.clone();
        amend(&mut history);
        // Never add the result of a backup that was pruned since it was read, not even briefly.
        // Another host would take the backup for lost, and copy the result into its own file.
        history
            .points
            .retain(|name, _| existing.contains(name) || before.points.contains_key(name));
        history.log.retain(|id| existing.iter().any(|base| names::timeline_of(base) == Some(id)));
        if history == before {
            return Ok(());
        }
        let written = self.write_verified(files, history.clone())?;
        // Drop the backups that were pruned concurrently, so that they are not reported as lost.
        let left = self.base_names()?;
        let is_gone = |name: &String| existing.contains(name) && !left.contains(name);
        if !history.points.keys().any(is_gone) {
            return Ok(());
        }
        history.points.retain(|name, _| !is_gone(name));
        self.write_verified(vec![written], history).map(drop)
    }

    /// The verified base backups that are missing although they were not pruned, each with the time
    /// of its verification.
    pub(crate) fn find_lost_bases(&self) -> Result<Vec<(String, Moment)>, Error> {
        // List the backups first: prune removes a result before it deletes the backup.
        let existing = self.listed_bases(names::TIMELINES)?;
        let existing: BTreeSet<_> = existing.into_iter().map(|base| base.name).collect();
        let lost = self.verified()?.into_iter().filter(|(name, _)| !existing.contains(name));
        let lost: Vec<_> = lost.map(|(name, verified)| (name, verified.at)).collect();
        // A base backup may have been written and verified after the cached listing.
        if !lost.is_empty() && self.has_cached_listing() {
            return self.uncached().find_lost_bases();
        }
        Ok(lost)
    }

    /// The verified base backups that are missing although they were not pruned. Empty if the
    /// results cannot be read, or if the archive requires signatures, because the results are
    /// unsigned.
    pub fn known_lost_bases(&self) -> Vec<(String, Moment)> {
        let missed = if self.signers().is_empty() { self.find_lost_bases().ok() } else { None };
        missed.unwrap_or_default()
    }

    /// The highest revision that the timeline is known to have reached after `last`, its last
    /// restorable revision. Returns a revision only if data after `last` is missing and was not
    /// pruned.
    pub fn lost_revision_after(
        &self,
        entry: &BaseEntry,
        last: Revision,
    ) -> Result<Option<Revision>, Error> {
        let bases = names::bases(entry.header.facts.timeline);
        let missed =
            self.known_lost_bases().into_iter().filter(|(name, _)| name.starts_with(&bases));
        let missed = missed.filter_map(|(name, _)| names::parse_base(&name));
        let mut in_log =
            self.log_after(entry)?.highest_revision().filter(|furthest| *furthest > last);
        if in_log.is_some() {
            // A listing may miss a segment that `capture` writes concurrently. A second listing
            // includes everything before the end of the first.
            let reached = self.uncached().log_after(entry)?.last();
            in_log = in_log.filter(|furthest| *furthest > reached);
        }
        Ok(missed.chain(in_log).filter(|revision| *revision > last).max())
    }

    fn base_names(&self) -> Result<BTreeSet<String>, Error> {
        Ok(self.list_base_objects()?.into_iter().map(|base| base.name).collect())
    }

    /// Writes a verification results file that replaces `files`, and returns its name.
    fn write_verified(
        &self,
        files: Vec<String>,
        VerificationHistory { points, passed, loss, files_deleted_at, last_drill, log }: VerificationHistory,
    ) -> Result<String, Error> {
        let point =
            |(name, VerificationRecord { level, at }): (String, VerificationRecord)| {
                let level = level.map(|level| {
                    if level == VerificationLevel::HashVerified { "proven" } else { "read" }
                });
                (name, PointFile { level: level.map(str::to_owned), at: format_time(at) })
            };
        let points = points.into_iter().map(point).collect();
        let pass = |(check, at): (ArchiveCheck, Moment)| (check.name().to_owned(), format_time(at));
        let passed = passed.into_iter().map(pass).collect();
        let file = VerifiedFile {
            format: FORMAT_VERSION,
            requires: Vec::new(),
            replaces: files.clone(),
            points,
            passed,
            loss,
            log,
            files_deleted_ms: files_deleted_at.map(|at| at.0),
            last_drill_ms: last_drill
                .and_then(|(at, duration)| Some((at.0, duration.as_millis().try_into().ok()?))),
        };
        let name = names::verified(object::random_id()?);
        let replace = || files.iter().try_for_each(|name| marks::remove(self, name).map(drop));
        match self.store().create(&name, to_json(&file)) {
            // The store is full, and prune must be able to free space. Delete the old results
            // first: a verification can recreate them.
            Err(error) if error.kind == StoreErrorKind::Full && !files.is_empty() => {
                replace()?;
                self.store().create(&name, to_json(&file))?;
            }
            created => created?,
        }
        replace()?;
        Ok(name)
    }

    fn read_verified(&self) -> Result<StoredResults, Error> {
        let mut files = BTreeMap::new();
        for _ in 0..MAX_READ_ATTEMPTS {
            let (read, all) = self.read_verified_files()?;
            files = read;
            if all {
                break;
            }
        }
        let replaced: BTreeSet<_> = files.values().flat_map(|file| &file.replaces).collect();
        let valid = files.iter().filter(|(name, _)| !replaced.contains(name));
        let losses = valid.clone().filter_map(|(_, file)| file.loss.clone());
        let records = valid.flat_map(|(_, file)| &file.points);
        let records = records.filter_map(|(name, point)| Some((point.parse()?, name)));
        // Cap future timestamps, or a result from a fast clock would override newer ones until that
        // time.
        let now = now();
        let dated = records
            .map(|(point, name)| (VerificationRecord { at: point.at.min(now), ..point }, name));
        let mut records: Vec<_> = dated.collect();
        records.sort_by_key(|(point, _)| point.at);
        let mut points = BTreeMap::new();
        for (point, name) in records {
            let known = points.entry(name.clone()).or_insert(point);
            *known = known.merge(point);
        }
        let passed = last_passes(files.values());
        let lost = points.iter().filter(|(_, point)| point.level.is_none());
        let loss = losses.max_by_key(Loss::found_at).map(|loss| loss.not_later_than(now));
        let loss = loss.or_else(|| Loss::of_bases(lost.map(|(name, point)| (name, point.at))));
        let files_deleted_at = last_deletion(files.values());
        let last_drill = last_drill(files.values());
        let log = recorded_log(files.values());
        let history =
            VerificationHistory { points, passed, loss, files_deleted_at, last_drill, log };
        Ok((files.into_keys().collect(), history))
    }

    /// Reads the verification results files by name. Also returns whether every listed file still
    /// existed.
    fn read_verified_files(&self) -> Result<(BTreeMap<String, VerifiedFile>, bool), Error> {
        let (mut files, mut all) = (BTreeMap::new(), true);
        for found in self.store().list(names::VERIFIED)? {
            let bytes = match self.store().read(&found.name, MAX_RESULTS_BYTES) {
                Err(error) if error.kind == StoreErrorKind::NotFound => {
                    all = false;
                    continue;
                }
                // Like an invalid file, it is replaced by the next results.
                Err(error) if error.is_cold() => bytes::Bytes::new(),
                read => read?,
            };
            match from_json(&self.store().full_name(&found.name), &bytes) {
                Err(Error::UnsupportedVersion { .. } | Error::UnsupportedFeature { .. }) => {}
                // Treat an invalid file as empty, so that the other files remain usable.
                read => _ = files.insert(found.name, read.unwrap_or_default()),
            }
        }
        Ok((files, all))
    }
}
