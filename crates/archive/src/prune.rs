//! Prunes an archive: deletes the base backups that retention does not keep, and later the objects
//! that only they needed.
//!
//! A writer reuses objects of a base backup that it has listed, and must finish within half of the
//! grace period. Data is therefore deleted in two steps. First, unneeded objects are listed in a
//! mark in `prune/`. They are deleted once the mark is as old as the grace period, by both the
//! store's clock and this host's, and no base backup needs them.
//!
//! Invariants:
//!
//! - The backups that retention always keeps are never deleted: a cluster's newest, its newest
//!   verified, its newest complete, and the newest of a timeline that reached a higher revision.
//! - Data that an existing or unfinished base backup may need is never deleted.
//! - Nothing is deleted while any base backup is unreadable, because its dependencies are unknown.

use crate::catalog::inventory::Inventory;
use crate::catalog::{
    Archive, BaseEntry, Listing, format_time, from_json, host_files, object, to_json,
};
use crate::error::Error;
use crate::format::base::{Base, Part, PartKind};
use crate::format::header::{MAX_HEADER_LEN, Moment};
use crate::format::{DigestDomain, ObjectFacts, ObjectKind, TimelineId, hex};
use crate::names;
use crate::plan::cover::{SegmentEntry, cover_from, subtract_ranges};
use crate::plan::log_needs::{Range, log_dependencies, restorable_log, restorable_revisions};
use crate::plan::retain::{LogAnchors, RetentionContext, newest_first, retain};
pub use crate::plan::retain::{RetentionPolicy, RetentionReason};
use crate::plan::verdict::VerificationLevel;
use crate::read::log_tail::LogRange;
use crate::read::read_base;
use crate::store::{ListedObject, Store, StoreErrorKind};
use crate::write::find_missing_in;
use rekindle_etcd::Revision;
use roaring::RoaringBitmap;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

/// The grace period between marking an unneeded object and deleting it, in milliseconds.
pub const GRACE_PERIOD_MS: i64 = 24 * 60 * 60 * 1000;
/// The maximum time by which the pruning host's clock may be ahead of the store's, in milliseconds.
const MAX_CLOCK_SKEW_MS: i64 = 60 * 60 * 1000;
/// Maximum size of a deletion mark, in bytes.
const MAX_MARK_BYTES: u64 = 256 << 20;
/// The format version of deletion marks.
const FORMAT_VERSION: u16 = 1;

/// The parameters of a prune.
#[derive(Clone, Debug)]
pub struct PruneRequest {
    /// The retention rules and limits.
    pub policy: RetentionPolicy,
    /// The maximum number of base backups to delete in one run. The oldest are deleted first.
    pub max_deletions: usize,
    /// The grace period in milliseconds. Always [`GRACE_PERIOD_MS`], except in tests.
    pub grace_ms: i64,
    /// The current time by this host's clock.
    pub now: Moment,
}

/// The changes that a prune will make.
#[derive(Clone, Debug)]
pub struct PrunePlan {
    /// Every base backup, oldest first, with the reason to keep or delete it.
    pub bases: Vec<(BaseEntry, RetentionReason)>,
    /// The number of base backups whose deletion is postponed to the next prune.
    pub postponed: usize,
    /// The objects that will be marked now and deleted after the grace period.
    pub marked: Vec<ListedObject>,
    /// The marked objects whose grace period has ended, and that will be deleted now.
    pub collected: Vec<ListedObject>,
    /// The revisions that will no longer be restorable.
    pub log: Vec<LogRange>,
    /// The revisions that a later base backup can still restore, but whose timestamps will be lost.
    pub undated: Vec<LogRange>,
    /// The host file backups that will be deleted because they predate all restore points.
    pub files: Vec<ListedObject>,
    /// The number of unfinished files in a directory store that are older than the grace period.
    pub staged: usize,
    /// The objects that any base backup needed when the plan was created.
    needed_before: BTreeSet<String>,
    /// The marks that list any of those objects, and are therefore void.
    void_marks: Vec<DeletionMark>,
    parts: PartsByBase,
    request: PruneRequest,
}

/// The result of a prune.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PruneSummary {
    /// The number of base backups deleted.
    pub bases: usize,
    /// The number of objects newly marked for deletion.
    pub marked: usize,
    /// The number of other objects deleted.
    pub collected: usize,
    /// The total size of those objects in bytes.
    pub collected_bytes: u64,
    /// The number of unfinished files deleted.
    pub staged: usize,
    /// The objects that the store refused to delete, with its reason.
    pub undeletable: Vec<(String, String)>,
}

/// The contents of a deletion mark, `prune/<id>.json`.
#[derive(Debug, Serialize, Deserialize)]
struct MarkFile {
    format: u16,
    requires: Vec<String>,
    /// The time of marking, by the marking host's clock.
    marked: String,
    objects: Vec<String>,
    /// Whether the objects contain erased records. Log retention never keeps such objects.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    erased: bool,
    /// A digest of the fields above. Without it, one changed character in a name would make erased
    /// data readable again.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    digest: String,
}

impl MarkFile {
    fn digest(&self) -> String {
        let kind: &[u8] = if self.erased { b"erased" } else { b"pruned" };
        let names = self.objects.join("\n");
        hex(&DigestDomain::Statement.digest(&[kind, self.marked.as_bytes(), names.as_bytes()]))
    }
}

/// A deletion mark that was read from the archive.
#[derive(Clone, Debug)]
struct DeletionMark {
    name: String,
    /// The time of marking by the marking host's clock, and by the store's clock.
    marked_at: (Moment, Moment),
    objects: BTreeSet<String>,
    erased: bool,
}

impl DeletionMark {
    /// Whether half of the grace period has passed, so that a save that starts now may outlast the
    /// rest.
    fn is_past_half_grace(&self, now: Moment) -> bool {
        let (own, stores) = self.marked_at;
        age(now, own).max(age(now, stores)) >= GRACE_PERIOD_MS / 2
    }
}

/// Plans a prune, without changing the archive.
///
/// # Errors
/// Fails if any base backup or deletion mark cannot be read.
pub fn plan_prune(archive: &Archive, request: &PruneRequest) -> Result<PrunePlan, Error> {
    let look = PruneState::load(archive, request, PartsByBase::new())?;
    let mut reasons = retain(&look.bases, &request.policy, &look.retention, request.now);
    for (base, reason) in look.bases.iter().zip(&mut reasons) {
        if let RetentionReason::Duplicate { base: other } = &reason
            && !(is_settled(archive, other, request.now, request.grace_ms)?
                && restores_same_data(
                    archive,
                    base,
                    look.bases.iter().find(|base| base.name == *other),
                )?)
        {
            *reason = RetentionReason::Replaced;
        }
    }
    let mut left = request.max_deletions;
    let mut postponed = 0;
    for reason in reasons.iter_mut().filter(|reason| !reason.is_kept()) {
        match left.checked_sub(1) {
            Some(fewer) => left = fewer,
            None => {
                *reason = RetentionReason::Postponed;
                postponed += 1;
            }
        }
    }
    let bases: Vec<_> = look.bases.iter().cloned().zip(reasons).collect();
    let stays = |name: &String| bases.iter().any(|(base, it)| base.name == *name && it.is_kept());
    let needed_later = look.needed(stays);
    let before = look.needed(|_| true);
    // The plan uses this host's clock only. The store's clock is checked on execution.
    let is_expired = |mark: &DeletionMark| age(request.now, mark.marked_at.0) >= request.grace_ms;
    let (ripe, marked) = look.marked(&before, is_expired);
    let unneeded = |found: &&ListedObject| !needed_later.contains(&found.name);
    let marks =
        |found: &&ListedObject| !marked.contains(&found.name) && !ripe.contains(&found.name);
    let unneeded: Vec<_> = look.data.iter().filter(unneeded).collect();
    let marked = unneeded.iter().filter(|it| marks(it)).map(|it| (*it).clone()).collect();
    let ripe = unneeded.iter().filter(|it| ripe.contains(&it.name));
    let collected = ripe.map(|it| (*it).clone()).collect();
    let void = look.marks.iter().filter(|mark| !mark.objects.is_disjoint(&before));
    let void = void.cloned().collect();
    let staged = staged(archive, request)?.len();
    let files = archive.store().list(names::HOSTS)?;
    let kept = bases.iter().filter(|(_, reason)| reason.is_kept());
    let files =
        host_files::prunable(&files, kept.map(|(base, _)| base.header.facts.state_at).min());
    let log = look.lost_revisions(&needed_later, &stays, restorable_revisions);
    let undated = look.lost_revisions(&needed_later, &stays, |log, bases| {
        restorable_log(log, &bases.iter().map(|(_, last)| *last).collect())
    });
    let is_gone = |it: &LogRange| {
        log.iter().any(|gone| {
            gone.timeline == it.timeline && gone.last >= it.first && gone.first <= it.last
        })
    };
    let undated = undated.into_iter().filter(|it| it.first < it.last && !is_gone(it)).collect();
    let (parts, request) = (look.parts, request.clone());
    Ok(PrunePlan {
        bases,
        postponed,
        marked,
        collected,
        log,
        undated,
        files,
        staged,
        needed_before: before,
        void_marks: void,
        parts,
        request,
    })
}

impl PrunePlan {
    /// Whether the prune has nothing to do.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.bases_to_delete().next().is_none()
            && self.marked.is_empty()
            && self.collected.is_empty()
            && self.files.is_empty()
            && self.staged == 0
    }

    /// The base backups that will be deleted.
    pub fn bases_to_delete(&self) -> impl Iterator<Item = &BaseEntry> {
        self.bases.iter().filter(|(_, reason)| !reason.is_kept()).map(|(base, _)| base)
    }

    /// Executes the plan. The archive is listed again, so that backups written since planning are
    /// respected.
    ///
    /// # Errors
    /// [`Error::ClockAhead`], in which case nothing is deleted. Also fails if the archive cannot be
    /// read; completed deletions remain, and the next prune resumes the work.
    pub fn execute(self, archive: &Archive) -> Result<PruneSummary, Error> {
        let mut done = PruneSummary::default();
        // Read the store's time before listing, so that a slow listing does not age the marks.
        let told = store_time(archive.store(), self.request.now);
        let is_full =
            matches!(&told, Err(Error::Store(error)) if error.kind == StoreErrorKind::Full);
        let store_now = match told {
            Err(full) if is_full => self.full_store_time(archive, full)?,
            told => told?,
        };
        // Remove void marks first: once the base backups are deleted, nothing shows that these
        // marks were premature.
        for mark in &self.void_marks {
            remove_void_mark(archive, mark, &self.needed_before, self.request.now)?;
        }
        let going = self.bases_to_delete().map(|base| base.name.clone()).collect();
        if !is_full {
            archive.remove_verified(&going)?;
        }
        for (base, reason) in self.bases.iter().filter(|(_, reason)| !reason.is_kept()) {
            if let RetentionReason::Duplicate { base: other } = reason
                && !is_settled(archive, other, store_now, self.request.grace_ms)?
            {
                continue;
            }
            match remove(archive, &base.name)? {
                None => done.bases += 1,
                Some(reason) => done.undeletable.push((base.name.clone(), reason)),
            }
        }
        if !is_full {
            // A concurrent verification may have recorded the deleted backups again.
            archive.remove_verified(&going)?;
        }
        for found in &self.files {
            match remove(archive, &found.name)? {
                None => {
                    done.collected += 1;
                    done.collected_bytes += found.bytes;
                }
                Some(reason) => done.undeletable.push((found.name.clone(), reason)),
            }
        }
        let Self { parts, request, needed_before: before, .. } = self;
        let look = PruneState::load(archive, &request, parts)?;
        let needed = look.needed(|_| true);
        // A mark asserts that none of its objects was needed since. If one was, the grace period
        // restarts.
        let before: BTreeSet<_> = before.union(&needed).cloned().collect();
        let (_, still) = look.marked(&before, |_| false);
        let is_new = |it: &&ListedObject| !needed.contains(&it.name) && !still.contains(&it.name);
        let fresh: Vec<_> = look.data.iter().filter(is_new).map(|it| it.name.clone()).collect();
        look.remove_expired(
            archive,
            &before,
            (request.now, store_now, request.grace_ms),
            &mut done,
        )?;
        look.remove_marks(archive, &before)?;
        // The deletions have freed space by now.
        if is_full {
            archive.remove_verified(&going)?;
        }
        // Write the new mark last, when a full store has space for it.
        done.marked = fresh.len();
        if !fresh.is_empty() {
            write_mark(archive, fresh, false, request.now)?;
        }
        for file in staged(archive, &request)? {
            archive.store().remove_staged(&file)?;
            done.staged += 1;
        }
        Ok(done)
    }

    /// Substitutes for the time of a full store, which accepts neither a probe object nor a new
    /// base backup that could need pruned data. This host's clock is trusted up to one day after
    /// the last base backup. A clock that is further ahead could make every backup look old.
    fn full_store_time(&self, archive: &Archive, full: Error) -> Result<Moment, Error> {
        let newest = self.bases.iter().max_by_key(|(base, _)| base.header.facts.ended_at);
        let Some((newest, _)) = newest else { return Err(full) };
        match age(self.request.now, archive.store().modified(&newest.name)?) {
            ..=GRACE_PERIOD_MS => Ok(self.request.now),
            _ => Err(full),
        }
    }
}

/// Whether a rewritten base backup has existed for the grace period at `now`, so that the erasure
/// that wrote it can no longer withdraw it.
fn is_settled(archive: &Archive, base: &str, now: Moment, grace: i64) -> Result<bool, Error> {
    match archive.store().modified(base) {
        Err(error) if error.kind == StoreErrorKind::NotFound => Ok(false),
        // Clock skew can make the age negative.
        made => Ok(age(now, made?).max(0) >= grace),
    }
}

/// Whether two base backups with equal header fields also restore the same data.
fn restores_same_data(
    archive: &Archive,
    one: &BaseEntry,
    other: Option<&BaseEntry>,
) -> Result<bool, Error> {
    let Some(other) = other else { return Ok(false) };
    let (one, other) = (read_base(archive, one)?, read_base(archive, other)?);
    let content = |base: &Base| (base.hash, base.is_kubernetes, base.erased);
    Ok(content(&one) == content(&other) && one.frame == other.frame)
}

/// The unfinished files older than the grace period, by file modification time. No save takes that
/// long.
fn staged(archive: &Archive, request: &PruneRequest) -> Result<Vec<PathBuf>, Error> {
    let grace = Duration::from_millis(request.grace_ms.unsigned_abs());
    let before = SystemTime::now().checked_sub(grace);
    Ok(archive.store().list_staged(before.unwrap_or(SystemTime::UNIX_EPOCH))?)
}

fn age(now: Moment, at: Moment) -> i64 {
    now.0.saturating_sub(at.0)
}

/// Deletes an object. Returns the store's reason if it denies the deletion.
pub(crate) fn remove(archive: &Archive, name: &str) -> Result<Option<String>, Error> {
    match archive.store().remove(name) {
        Err(error) if error.kind == StoreErrorKind::Denied => Ok(Some(error.cause)),
        removed => Ok(removed.map(|()| None)?),
    }
}

/// Writes a deletion mark for `objects`, and returns the mark's name.
pub(crate) fn write_mark(
    archive: &Archive,
    objects: Vec<String>,
    erased: bool,
    now: Moment,
) -> Result<String, Error> {
    let name = names::mark(object::random_id()?);
    let (requires, marked) = (Vec::new(), format_time(now));
    let (format, digest) = (FORMAT_VERSION, String::new());
    let file = MarkFile { format, requires, marked, objects, erased, digest };
    let file = MarkFile { digest: file.digest(), ..file };
    archive.store().create(&name, to_json(&file))?;
    Ok(name)
}

/// The names of all objects marked for deletion.
pub(crate) fn marked_objects(archive: &Archive) -> Result<BTreeSet<String>, Error> {
    Ok(marks(archive)?.into_iter().flat_map(|mark| mark.objects).collect())
}

/// The names of the objects that a prune may delete before a base backup started now is published.
/// Their mark is older than half the grace period and lists nothing in `needed`.
pub(crate) fn soon_deleted_objects(
    archive: &Archive,
    needed: &BTreeSet<String>,
    now: Moment,
) -> Result<BTreeSet<String>, Error> {
    let is_so =
        |mark: &DeletionMark| mark.is_past_half_grace(now) && mark.objects.is_disjoint(needed);
    Ok(marks(archive)?.into_iter().filter(is_so).flat_map(|mark| mark.objects).collect())
}

/// The names of the objects marked by an erasure, and of the other objects that a prune may delete
/// before a base backup started now is published.
pub(crate) fn erased_and_soon_deleted(
    archive: &Archive,
    now: Moment,
) -> Result<[BTreeSet<String>; 2], Error> {
    let (erased, others): (Vec<_>, Vec<_>) =
        marks(archive)?.into_iter().partition(|mark| mark.erased);
    let going = others.into_iter().filter(|mark| mark.is_past_half_grace(now)).collect();
    let objects =
        |marks: Vec<DeletionMark>| marks.into_iter().flat_map(|mark| mark.objects).collect();
    Ok([erased, going].map(objects))
}

/// The names of the objects marked for deletion because they contain erased records.
pub(crate) fn erased_objects(archive: &Archive) -> Result<BTreeSet<String>, Error> {
    let erased = marks(archive)?.into_iter().filter(|mark| mark.erased);
    Ok(erased.flat_map(|mark| mark.objects).collect())
}

/// Removes the marks that list any object in `needed`. Call this before deleting the base backup
/// that needs them, which is the only evidence that those marks are void.
pub(crate) fn remove_void_marks(
    archive: &Archive,
    needed: &BTreeSet<String>,
    now: Moment,
) -> Result<(), Error> {
    for mark in marks(archive)?.iter().filter(|mark| !mark.objects.is_disjoint(needed)) {
        remove_void_mark(archive, mark, needed, now)?;
    }
    Ok(())
}

/// Removes a void mark. If an erasure wrote it, its unneeded objects are marked again, so that they
/// stay flagged as erased.
fn remove_void_mark(
    archive: &Archive,
    mark: &DeletionMark,
    needed: &BTreeSet<String>,
    now: Moment,
) -> Result<(), Error> {
    let rest: Vec<_> = mark.objects.difference(needed).cloned().collect();
    if mark.erased && !rest.is_empty() {
        write_mark(archive, rest, true, now)?;
    }
    remove(archive, &mark.name).map(drop)
}

/// Reads the store's clock by creating an empty object. Call this before deleting anything by age.
///
/// # Errors
/// [`Error::ClockAhead`] if `now` is more than an hour later, because a wrong clock could make
/// every backup look old; [`Error::Store`].
pub fn store_time(store: &Store, now: Moment) -> Result<Moment, Error> {
    let name = format!("probe/{}", object::random_id()?);
    store.create(&name, Vec::new())?;
    let at = store.modified(&name);
    store.remove(&name)?;
    let (at, place) = (at?, store.location().to_owned());
    match age(now, at) {
        ahead if ahead > MAX_CLOCK_SKEW_MS => Err(Error::ClockAhead { place, ahead }),
        _ => Ok(at),
    }
}

/// The parts of each base backup, by name. Parts never change and can be cached, unlike the
/// segments that hold them, which are merged.
type PartsByBase = BTreeMap<String, Vec<Part>>;

/// The state of the archive as a prune sees it.
struct PruneState {
    bases: Vec<BaseEntry>,
    parts: PartsByBase,
    /// The objects that each base backup needs, by the backup's name.
    needs: BTreeMap<String, BTreeSet<String>>,
    /// All packs, segments and member hashes.
    data: Vec<ListedObject>,
    /// The segments within the point-in-time recovery window, and those needed to restore them.
    log: BTreeSet<String>,
    retention: RetentionContext,
    /// The segments after the last base backup of each timeline and after the newest complete one,
    /// by the backup's name. They hold the newest data, so they are kept as long as that backup.
    tails: BTreeMap<String, BTreeSet<String>>,
    marks: Vec<DeletionMark>,
}

impl PruneState {
    /// Lists the archive, and reads the base backups whose parts are not in `known`.
    fn load(
        archive: &Archive,
        request: &PruneRequest,
        mut known: PartsByBase,
    ) -> Result<Self, Error> {
        // List data before base backups, so that the objects of a backup that starts in between are
        // not listed.
        let listed = archive.store().list(names::TIMELINES)?;
        let data: Vec<_> = listed.into_iter().filter(|it| is_data_name(&it.name)).collect();
        let mut listing = archive.list()?;
        if let Some(unreadable) = listing.unreadable.pop() {
            return Err(unreadable);
        }
        let inventory = Inventory::from_listing(data.iter().cloned());
        let (mut parts, mut needs) = (PartsByBase::new(), BTreeMap::new());
        for entry in &listing.bases {
            let of_base = match known.remove(&entry.name) {
                Some(of_base) => of_base,
                None => {
                    let all = read_base(archive, entry)?.parts.into_iter();
                    all.map(|part| Part { dead: RoaringBitmap::new(), ..part }).collect()
                }
            };
            needs.insert(entry.name.clone(), required_objects(&of_base, &inventory));
            parts.insert(entry.name.clone(), of_base);
        }
        let (mut log, marks) =
            (retained_log(archive, request, (&inventory, &listing.bases))?, marks(archive)?);
        let current = current_timelines(archive, &listing)?;
        let verified = archive.verified()?;
        let found = |is_it: &dyn Fn(Option<VerificationLevel>) -> bool| -> BTreeSet<String> {
            let found = verified.iter().filter(|(_, found)| is_it(found.level));
            found.map(|(name, _)| name.clone()).collect()
        };
        let (proven, read) =
            (found(&|it| it == Some(VerificationLevel::HashVerified)), found(&|it| it.is_some()));
        let lost = found(&|it| it.is_none());
        let not_lost = |base: &&BaseEntry| !lost.contains(&base.name);
        // Verification results are unsigned, so also keep the backups that would be kept without
        // them.
        let mut whole =
            newest_complete_bases(archive, &listing.bases, &current, (&inventory, |_| true))?;
        whole.extend(newest_complete_bases(
            archive,
            &listing.bases,
            &current,
            (&inventory, not_lost),
        )?);
        let mut tails = tails(&listing.bases, &whole, &current, &inventory);
        let is_erased =
            |name: &str| marks.iter().any(|mark| mark.erased && mark.objects.contains(name));
        let logs = tails.values_mut().chain([&mut log]);
        logs.for_each(|names| names.retain(|name| !is_erased(name)));
        let superseded = inventory.superseded(is_erased, |merged| is_intact(archive, merged))?;
        // Determine the retained log's dependencies among the segments that will remain.
        let lives = |it: &&ListedObject| !is_erased(&it.name) && !superseded.contains(&it.name);
        let living = Inventory::from_listing(data.iter().filter(lives).cloned());
        let good: Vec<_> = listing.bases.iter().filter(not_lost).cloned().collect();
        let mut standing = anchor_log(&listing.bases, &living, &mut log);
        standing.extend(anchor_log(&good, &living, &mut log));
        let all = needs.values_mut().chain(tails.values_mut()).chain([&mut log]);
        all.for_each(|names| names.retain(|name| !superseded.contains(name)));
        let reached = last_restorable_revisions(&listing.bases, &inventory);
        let known = RetentionContext {
            anchors: standing,
            current,
            last_restorable: reached,
            newest_complete: whole,
            verified: [proven, read],
        };
        Ok(Self { bases: listing.bases, parts, needs, data, log, retention: known, tails, marks })
    }

    /// The objects needed by the `wanted` base backups and by the retained log.
    fn needed(&self, wanted: impl Fn(&String) -> bool) -> BTreeSet<String> {
        let needs = self.needs.iter().chain(&self.tails);
        let of_bases = needs.filter(|(name, _)| wanted(name)).flat_map(|(_, it)| it);
        let bases = self.bases.iter().filter(|base| wanted(&base.name));
        let oldest = oldest_of_timelines(bases);
        let witnesses = self.data.iter().map(|it| &it.name).filter(|name| {
            // Keep a member hash while its revision is not older than the timeline's oldest base
            // backup.
            let oldest = names::timeline_of(name).and_then(|timeline| oldest.get(&timeline));
            oldest.is_some_and(|oldest| names::parse_witness(name) >= Some(*oldest))
        });
        of_bases.chain(&self.log).chain(witnesses).cloned().collect()
    }

    /// The revisions that are restorable now, but not once only the `needed` objects and the kept
    /// base backups remain. `brought_back` defines which revisions count as restorable.
    fn lost_revisions(
        &self,
        needed: &BTreeSet<String>,
        stays: &dyn Fn(&String) -> bool,
        restorable_fn: RestorableFn,
    ) -> Vec<LogRange> {
        let going: BTreeSet<_> = self.marks.iter().flat_map(|mark| &mark.objects).collect();
        let existing = self.data.iter().filter(|it| !going.contains(&it.name));
        let existing = Inventory::from_listing(existing.cloned());
        let left = Inventory::from_listing(
            self.data.iter().filter(|it| needed.contains(&it.name)).cloned(),
        );
        let of_timeline = |timeline| {
            let can = |inventory: &Inventory, stays: &dyn Fn(&BaseEntry) -> bool| {
                let own = |base: &&BaseEntry| base.header.facts.timeline == timeline && stays(base);
                let bases = self.bases.iter().filter(own).map(|base| &base.header.facts);
                let bases: Vec<_> = bases.map(|facts| (facts.compact, facts.last)).collect();
                restorable_fn(inventory.log(timeline), &bases)
            };
            let gone =
                subtract_ranges(&can(&existing, &|_| true), &can(&left, &|base| stays(&base.name)));
            gone.into_iter().map(move |(first, last)| LogRange { timeline, first, last })
        };
        existing.timelines().flat_map(of_timeline).collect()
    }

    /// The marked objects whose grace period has ended, and those whose has not. A mark that lists
    /// any needed object is ignored.
    fn marked(
        &self,
        needed: &BTreeSet<String>,
        is_expired: impl Fn(&DeletionMark) -> bool,
    ) -> (BTreeSet<String>, BTreeSet<String>) {
        let (mut ripe, mut unripe) = (BTreeSet::new(), BTreeSet::new());
        for mark in self.marks.iter().filter(|mark| mark.objects.is_disjoint(needed)) {
            let names = if is_expired(mark) { &mut ripe } else { &mut unripe };
            names.extend(mark.objects.iter().cloned());
        }
        (ripe, unripe)
    }

    /// Deletes the objects whose grace period has ended by both this host's clock and the store's.
    fn remove_expired(
        &self,
        archive: &Archive,
        needed: &BTreeSet<String>,
        (now, store_now, grace): (Moment, Moment, i64),
        done: &mut PruneSummary,
    ) -> Result<(), Error> {
        let (ripe, _) = self.marked(needed, |mark| {
            let (own, stores) = mark.marked_at;
            age(now, own).min(age(store_now, stores)).max(0) >= grace
        });
        for found in self.data.iter().filter(|it| ripe.contains(&it.name)) {
            match remove(archive, &found.name)? {
                None => {
                    done.collected += 1;
                    done.collected_bytes += found.bytes;
                }
                Some(reason) => done.undeletable.push((found.name.clone(), reason)),
            }
        }
        Ok(())
    }

    /// Removes the marks that are void or whose objects are all deleted.
    fn remove_marks(&self, archive: &Archive, needed: &BTreeSet<String>) -> Result<(), Error> {
        let existing = archive.store().list(names::TIMELINES)?;
        let existing: BTreeSet<_> = existing.into_iter().map(|it| it.name).collect();
        for mark in &self.marks {
            if !mark.objects.is_disjoint(needed) || mark.objects.is_disjoint(&existing) {
                remove(archive, &mark.name)?;
            }
        }
        Ok(())
    }
}

/// Computes the restorable revisions from a log and from base backups, each given as compact
/// revision and revision.
type RestorableFn = fn(&[SegmentEntry], &[(Option<Revision>, Revision)]) -> Vec<Range>;

/// The names of the objects that these parts need, including every segment that overlaps a range of
/// the log.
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

/// The current timeline of each cluster.
fn current_timelines(archive: &Archive, listing: &Listing) -> Result<BTreeSet<TimelineId>, Error> {
    let clusters = listing.bases.iter().map(|base| base.header.facts.cluster);
    let clusters: BTreeMap<_, _> = clusters.map(|cluster| (cluster.0, cluster)).collect();
    let current = clusters.into_values().map(|it| archive.current_timeline(listing, it));
    current.filter_map(Result::transpose).collect()
}

/// The name of each cluster's newest base backup that passes `is_good` and whose objects all exist
/// with the expected size. Contents are not read here, so `is_good` supplies the result of the last
/// verification.
fn newest_complete_bases(
    archive: &Archive,
    bases: &[BaseEntry],
    current: &BTreeSet<TimelineId>,
    (inventory, is_good): (&Inventory, impl Fn(&&BaseEntry) -> bool),
) -> Result<BTreeSet<String>, Error> {
    let mut whole = BTreeSet::new();
    for places in newest_first(bases, current).into_values() {
        for base in places.into_iter().filter_map(|place| bases.get(place)).filter(&is_good) {
            if find_missing_in(archive, inventory, &read_base(archive, base)?.parts)?.is_none() {
                whole.insert(base.name.clone());
                break;
            }
        }
    }
    Ok(whole)
}

/// Whether a segment matches its digests. Needs no private key.
fn is_intact(archive: &Archive, segment: &SegmentEntry) -> Result<bool, Error> {
    let name = archive.store().full_name(&segment.name);
    let bytes = match archive.store().read(&segment.name, segment.bytes) {
        Err(error) if matches!(error.kind, StoreErrorKind::NotFound | StoreErrorKind::TooLarge) => {
            return Ok(false);
        }
        read => read?,
    };
    let header = object::parse(archive, &name, ObjectKind::Segment, &bytes);
    Ok(header.is_ok_and(|header| header.body(&bytes).is_ok()))
}

fn oldest_of_timelines<'a>(
    bases: impl Iterator<Item = &'a BaseEntry>,
) -> BTreeMap<TimelineId, Revision> {
    let mut oldest = BTreeMap::new();
    for facts in bases.map(|base| &base.header.facts) {
        let revision = oldest.entry(facts.timeline).or_insert(facts.last);
        *revision = facts.last.min(*revision);
    }
    oldest
}

/// The revisions of base backups, grouped by timeline.
fn revisions_of<'a>(
    bases: impl IntoIterator<Item = &'a BaseEntry>,
) -> BTreeMap<TimelineId, BTreeSet<Revision>> {
    let mut revisions: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for base in bases {
        let facts = &base.header.facts;
        revisions.entry(facts.timeline).or_default().insert(facts.last);
    }
    revisions
}

/// Returns the base backups that the retained log needs, and adds the connecting segments to `log`.
fn anchor_log(bases: &[BaseEntry], living: &Inventory, log: &mut BTreeSet<String>) -> LogAnchors {
    let mut all = LogAnchors::new();
    for (timeline, revisions) in revisions_of(bases) {
        let existing = living.log(timeline);
        let kept: Vec<_> = existing.iter().filter(|it| log.contains(&it.name)).cloned().collect();
        let found = log_dependencies(existing, &kept, &revisions);
        all.extend(found.bases.into_iter().map(|base| (timeline, base)));
        log.extend(found.segments);
    }
    all
}

/// The names of the segments after each timeline's last base backup and after each backup in
/// `whole`, from which the log is restored if the newest is incomplete. In an abandoned timeline,
/// segments after a gap are excluded, because no future base backup can make them restorable.
fn tails(
    bases: &[BaseEntry],
    whole: &BTreeSet<String>,
    current: &BTreeSet<TimelineId>,
    inventory: &Inventory,
) -> BTreeMap<String, BTreeSet<String>> {
    let tail = |base: &BaseEntry| {
        let ObjectFacts { timeline, last, .. } = base.header.facts;
        let log = inventory.log(timeline);
        let until = match current.contains(&timeline) {
            true => Revision::MAX,
            false => last_restorable_from(base, inventory),
        };
        let log = log.iter().filter(|it| !it.is_empty());
        let after = log.filter(|it| it.last > last && it.first <= until);
        (base.name.clone(), after.map(|segment| segment.name.clone()).collect())
    };
    let whole = bases.iter().filter(|base| whole.contains(&base.name));
    newest_of_timelines(bases).into_values().chain(whole).map(tail).collect()
}

/// The base backup with the highest revision in each timeline.
fn newest_of_timelines(bases: &[BaseEntry]) -> BTreeMap<TimelineId, &BaseEntry> {
    let mut bases: Vec<_> = bases.iter().collect();
    bases.sort_by_key(|base| base.header.facts.last);
    bases.into_iter().map(|base| (base.header.facts.timeline, base)).collect()
}

/// The last revision that the log reaches from a base backup without a gap.
fn last_restorable_from(base: &BaseEntry, inventory: &Inventory) -> Revision {
    let ObjectFacts { timeline, last, .. } = base.header.facts;
    let reached =
        || cover_from(inventory.log(timeline), last.later(1)?).last().map(|piece| piece.to);
    reached().unwrap_or(last)
}

/// The last restorable revision of each timeline.
fn last_restorable_revisions(
    bases: &[BaseEntry],
    inventory: &Inventory,
) -> BTreeMap<TimelineId, Revision> {
    let newest = newest_of_timelines(bases).into_iter();
    newest.map(|(timeline, base)| (timeline, last_restorable_from(base, inventory))).collect()
}

/// The names of the segments within the point-in-time recovery window.
fn retained_log(
    archive: &Archive,
    request: &PruneRequest,
    (inventory, bases): (&Inventory, &[BaseEntry]),
) -> Result<BTreeSet<String>, Error> {
    let Some(kept) = request.policy.pitr_window else { return Ok(BTreeSet::new()) };
    let listed = |it: &SegmentEntry| ListedObject { name: it.name.clone(), bytes: it.bytes };
    let segments: Vec<_> = inventory.segments().map(listed).collect();
    let starts = archive.store().read_starts(segments.clone(), MAX_HEADER_LEN as u64);
    let dated = |facts: &ObjectFacts| (facts.timeline, Reverse(facts.last), facts.state_at);
    let mut seen: Vec<_> = bases.iter().map(|it| (dated(&it.header.facts), None)).collect();
    // A segment with a corrupt header has an unknown age. It is kept, and does not fail the prune.
    let mut log = BTreeSet::new();
    for (found, start) in segments.into_iter().zip(starts) {
        let name = archive.store().full_name(&found.name);
        let is_empty = names::parse_segment(&found.name).is_some_and(|it| it.first > it.last);
        let start = match start {
            // The writer deletes superseded heartbeats at any time.
            Err(fault) if fault.kind == StoreErrorKind::NotFound && is_empty => continue,
            start => start?,
        };
        match object::parse(archive, &name, ObjectKind::Segment, &start) {
            Ok(header) => seen.push((dated(&header.facts), Some(found.name))),
            Err(error) if error.is_corrupt_or_missing() => _ = log.insert(found.name),
            Err(error) => return Err(error),
        }
    }
    seen.sort();
    let mut after = None;
    for ((timeline, _, state), name) in seen {
        // For a timestamp in the future, use the time of the next object. Otherwise the segment
        // would be kept until that date.
        let is_to_come = age(request.now, state) < -MAX_CLOCK_SKEW_MS;
        let next = after.filter(|(it, _)| *it == timeline).map(|(_, next)| next);
        let state = next.filter(|_| is_to_come).unwrap_or(state);
        if !is_to_come {
            after = Some((timeline, state));
        }
        log.extend(name.filter(|_| age(request.now, state) <= kept));
    }
    Ok(log)
}

/// Reads all deletion marks.
fn marks(archive: &Archive) -> Result<Vec<DeletionMark>, Error> {
    let store = archive.store();
    let mut marks = Vec::new();
    for found in store.list(names::PRUNE)? {
        let object = store.full_name(&found.name);
        let bytes = match store.read(&found.name, MAX_MARK_BYTES) {
            // Another prune removed the mark, so it no longer permits any deletion.
            Err(fault) if fault.kind == StoreErrorKind::NotFound => continue,
            read => read?,
        };
        let file: MarkFile = from_json(&object, &bytes)?;
        if !file.digest.is_empty() && file.digest != file.digest() {
            return Err(Error::Json {
                object,
                fault: "checksum mismatch: the deletion mark (the list of objects to delete) was \
                        modified after it was written"
                    .to_owned(),
            });
        }
        let marked = file
            .marked
            .parse::<jiff::Timestamp>()
            .map_err(|error| Error::Json { object: object.clone(), fault: error.to_string() })?;
        let created = match store.modified(&found.name) {
            Err(fault) if fault.kind == StoreErrorKind::NotFound => continue,
            created => created?,
        };
        let marked = (Moment(marked.as_millisecond()), created);
        let objects = file.objects.into_iter().filter(|name| is_data_name(name)).collect();
        marks.push(DeletionMark {
            name: found.name,
            marked_at: marked,
            objects,
            erased: file.erased,
        });
    }
    Ok(marks)
}

/// Whether a mark may list this name. Marks are untrusted, and must only ever delete packs,
/// segments and member hashes.
fn is_data_name(name: &str) -> bool {
    let is_below = name.starts_with(names::TIMELINES) && !name.contains("..");
    is_below && [".pack", ".seg", ".witness"].iter().any(|end| name.ends_with(end))
}
