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
//! - A backup with a name that has not expired is never deleted. Nothing is deleted while such a
//!   name is corrupt or refers to no backup.
//! - A cluster counts as replaced only if its backups and those of its successor prove it.
//! - Data that an existing or unfinished base backup may need is never deleted.
//! - Nothing is deleted while any base backup is unreadable, because its dependencies are unknown.
//! - A base backup that the store refuses to delete keeps everything that it needs.

mod state;
mod successors;

use crate::catalog::marks::{
    DeletionMark, GRACE_PERIOD_MS, age, refusal_of, remove, remove_void_mark, write_mark,
};
use crate::catalog::point_names::NamedPoint;
use crate::catalog::recorded_log::removed_ranges;
use crate::catalog::{Archive, host_files, object};
use crate::error::Error;
use crate::format::base::Base;
use crate::format::header::Moment;
use crate::names;
use crate::plan::cover::LogRange;
use crate::plan::entry::BaseEntry;
use crate::plan::log_needs::{restorable_log, restorable_revisions};
use crate::plan::retain::retain;
pub use crate::plan::retain::{RetentionPolicy, RetentionReason};
use crate::read::read_base;
use crate::store::{ListedObject, Store, StoreError, StoreErrorKind};
use state::{PartsByBase, PruneState};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

/// The maximum time by which the pruning host's clock may be ahead of the store's, in milliseconds.
const MAX_CLOCK_SKEW_MS: i64 = 60 * 60 * 1000;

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
    /// The number of kept base backups that lack objects or have failed verification.
    pub kept_lost: usize,
    /// The objects that will be marked for deletion now and deleted after the grace period.
    pub marked: Vec<ListedObject>,
    /// The objects marked for deletion whose grace period has ended, and that will be deleted now.
    pub collected: Vec<ListedObject>,
    /// The revisions that will no longer be restorable.
    pub log: Vec<LogRange>,
    /// The revisions that a later base backup can still restore, but whose timestamps will be lost.
    pub undated: Vec<LogRange>,
    /// The host file backups that will be deleted because they predate all restore points.
    pub files: Vec<ListedObject>,
    /// The number of unfinished files in a directory store that are older than the grace period.
    pub staged: usize,
    /// The copies of small files that newer ones have replaced.
    copies: Vec<ListedObject>,
    /// The names that no longer keep their backups.
    expired_names: Vec<NamedPoint>,
    /// The objects that any base backup needed when the plan was created.
    needed_before: BTreeSet<String>,
    /// The deletion marks that list any object in `needed_before`, and are therefore void. Each
    /// comes with the base backups that need its objects.
    void_marks: Vec<(DeletionMark, BTreeSet<String>)>,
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
    /// The number of deleted objects other than base backups.
    pub collected: usize,
    /// The total size of the deleted objects other than base backups, in bytes.
    pub collected_bytes: u64,
    /// The number of unfinished files deleted.
    pub staged: usize,
    /// The objects that the store refused to delete, with the store's reason, except for `retained`.
    pub undeletable: Vec<(String, String)>,
    /// The objects that a retention policy or hold still protects, with the store's reason. A later
    /// prune deletes them.
    pub retained: Vec<(String, String)>,
    /// The number of objects in `retained` that contain erased records.
    pub retained_erased: usize,
}

impl PruneSummary {
    fn record_refusal(&mut self, name: &str, refusal: &StoreError) {
        let list = match refusal.kind {
            StoreErrorKind::Retained => &mut self.retained,
            _ => &mut self.undeletable,
        };
        list.push((name.to_owned(), refusal.cause.clone()));
    }

    /// Deletes objects other than base backups, and records the outcome.
    fn collect(&mut self, archive: &Archive, objects: &[&ListedObject]) -> Result<(), Error> {
        for (found, removed) in objects.iter().zip(archive.store().remove_each(objects)) {
            match refusal_of(removed)? {
                None => {
                    self.collected += 1;
                    self.collected_bytes += found.bytes;
                }
                Some(refusal) => self.record_refusal(&found.name, &refusal),
            }
        }
        Ok(())
    }
}

/// Plans a prune, without changing the archive.
///
/// # Errors
/// Fails if any base backup or deletion mark cannot be read.
pub fn plan_prune(archive: &Archive, request: &PruneRequest) -> Result<PrunePlan, Error> {
    let mut state = PruneState::load(archive, request, PartsByBase::new())?;
    state.load_histories(archive, request)?;
    let mut reasons = retain(&state.bases, &request.policy, &state.retention, request.now);
    for (base, reason) in state.bases.iter().zip(&mut reasons) {
        if let RetentionReason::Duplicate { base: other } = &reason
            && !(is_settled(archive, other, request.now, request.grace_ms)?
                && restores_same_data(
                    archive,
                    base,
                    state.bases.iter().find(|base| base.name == *other),
                )?)
        {
            *reason = RetentionReason::Replaced;
        }
    }
    let (expired_names, named): (Vec<_>, Vec<_>) =
        archive.named_points()?.into_iter().partition(|point| point.has_expired(request.now));
    for point in named {
        let base = point.find(&state.bases);
        if base.is_none() {
            // The named backup may be newer than the listing.
            let listed = archive.list_base_objects()?;
            point.ensure_backup_exists(archive, listed.iter().map(|it| &*it.name), request.now)?;
        }
        let index =
            state.bases.iter().position(|other| Some(&other.name) == base.map(|it| &it.name));
        if let Some(reason) = index
            .and_then(|index| reasons.get_mut(index))
            .filter(|it| **it != RetentionReason::Replaced)
        {
            *reason = RetentionReason::Named(point.name);
        }
    }
    let postponed = postpone_excess(&mut reasons, request.max_deletions);
    let bases: Vec<_> = state.bases.iter().cloned().zip(reasons).collect();
    let stays = |name: &String| bases.iter().any(|(base, it)| base.name == *name && it.is_kept());
    let kept_lost = state.retention.lost.iter().filter(|name| stays(name)).count();
    let needed_later = state.needed(stays);
    let before = state.needed(|_| true);
    // The plan uses this host's clock only. The store's clock is checked on execution.
    let is_expired = |mark: &DeletionMark| age(request.now, mark.marked_at.0) >= request.grace_ms;
    let (ripe, marked) = state.marked(&before, is_expired);
    let unneeded = |found: &&ListedObject| !needed_later.contains(&found.name);
    let marks =
        |found: &&ListedObject| !marked.contains(&found.name) && !ripe.contains(&found.name);
    let unneeded: Vec<_> = state.data.iter().filter(unneeded).collect();
    let marked = unneeded.iter().filter(|it| marks(it)).map(|it| (*it).clone()).collect();
    let ripe = unneeded.iter().filter(|it| ripe.contains(&it.name));
    let collected = ripe.map(|it| (*it).clone()).collect();
    let void = state.marks.iter().filter(|mark| !mark.objects.is_disjoint(&before));
    let void = void.map(|mark| (mark.clone(), state.bases_needing(&mark.objects))).collect();
    let staged = staged(archive, request)?.len();
    let files = archive.store().list(names::HOSTS)?;
    let kept = bases.iter().filter(|(_, reason)| reason.is_kept());
    let files =
        host_files::prunable(&files, kept.map(|(base, _)| base.header.facts.state_at).min());
    let log = state.lost_revisions(&needed_later, &stays, restorable_revisions);
    let undated = state.lost_revisions(&needed_later, &stays, |log, bases| {
        restorable_log(log, &bases.iter().map(|(_, last)| *last).collect())
    });
    let is_gone = |it: &LogRange| {
        log.iter().any(|gone| {
            gone.timeline == it.timeline && gone.last >= it.first && gone.first <= it.last
        })
    };
    let undated = undated.into_iter().filter(|it| it.first < it.last && !is_gone(it)).collect();
    let (parts, request) = (state.parts, request.clone());
    Ok(PrunePlan {
        bases,
        postponed,
        kept_lost,
        marked,
        collected,
        log,
        undated,
        files,
        staged,
        copies: archive.surplus_copies()?,
        expired_names,
        needed_before: before,
        void_marks: void,
        parts,
        request,
    })
}

/// Postpones all deletions after the first `max_deletions`, and returns their number.
fn postpone_excess(reasons: &mut [RetentionReason], max_deletions: usize) -> usize {
    let mut left = max_deletions;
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
    postponed
}

impl PrunePlan {
    /// Whether the prune has nothing to do.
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
        let probed = store_time(archive.store(), self.request.now);
        let is_full =
            matches!(&probed, Err(Error::Store(error)) if error.kind == StoreErrorKind::Full);
        let store_now = match probed {
            Err(full) if is_full => self.full_store_time(archive, full)?,
            probed => probed?,
        };
        let deleted = self.remove_bases(archive, store_now, is_full, &mut done)?;
        done.collect(archive, &Vec::from_iter(&self.files))?;
        self.remove_copies(archive)?;
        for point in &self.expired_names {
            // A new backup may have taken the name since planning.
            if archive.named_point(&point.name)?.as_ref() == Some(point) {
                remove(archive, &names::point_name(&point.name))?;
            }
        }
        let Self { parts, request, needed_before: before, .. } = self;
        let state = PruneState::load(archive, &request, parts)?;
        let needed = state.needed(|_| true);
        // A mark asserts that none of its objects was needed since. If one was, the grace period
        // restarts.
        let before: BTreeSet<_> = before.union(&needed).cloned().collect();
        let (_, still) = state.marked(&before, |_| false);
        let is_new = |it: &&ListedObject| !needed.contains(&it.name) && !still.contains(&it.name);
        let fresh: Vec<_> = state.data.iter().filter(is_new).map(|it| it.name.clone()).collect();
        let removed = removed_ranges(&state.data, |name| needed.contains(name));
        if !is_full {
            archive.release_log(&removed)?;
        }
        state.remove_expired(
            archive,
            &before,
            (request.now, store_now, request.grace_ms),
            &mut done,
        )?;
        state.remove_marks(archive, &before)?;
        // The deletions have freed space by now.
        if is_full {
            archive.remove_verified(&deleted)?;
            archive.release_log(&removed)?;
        }
        // Write the new mark last, when a full store has space for it.
        done.marked = fresh.len();
        if !fresh.is_empty() {
            write_mark(archive, fresh, false, request.now)?;
        }
        for file in staged(archive, &request)? {
            archive.store().remove(&file)?;
            done.staged += 1;
        }
        Ok(done)
    }

    /// Deletes the replaced copies of small files. They hold no data, so they are not reported.
    fn remove_copies(&self, archive: &Archive) -> Result<(), Error> {
        self.copies.iter().try_for_each(|copy| remove(archive, &copy.name).map(drop))?;
        let folders: BTreeSet<_> =
            self.copies.iter().filter_map(|it| it.name.split('/').nth(1)).collect();
        Ok(archive.store().remove_empty_folders(names::COPIES, |name| folders.contains(name))?)
    }

    /// Deletes the base backups, and returns the names of those that are gone. Their verification
    /// results are removed first, unless the store is full, and put back for a backup that stays.
    fn remove_bases(
        &self,
        archive: &Archive,
        store_now: Moment,
        is_full: bool,
        done: &mut PruneSummary,
    ) -> Result<BTreeSet<String>, Error> {
        let pinned = self.remove_void_marks(archive)?;
        let going = self.bases_to_delete().map(|base| base.name.clone()).collect();
        let mut results =
            if is_full { BTreeMap::new() } else { archive.remove_verified(&going)? };
        let mut deleted = BTreeSet::new();
        for (base, reason) in self.bases.iter().filter(|(_, reason)| !reason.is_kept()) {
            if let RetentionReason::Duplicate { base: other } = reason
                && !is_settled(archive, other, store_now, self.request.grace_ms)?
            {
                continue;
            }
            if let Some(refusal) = pinned.get(&base.name) {
                done.record_refusal(&base.name, refusal);
                continue;
            }
            match remove(archive, &base.name)? {
                None => {
                    deleted.insert(base.name.clone());
                }
                Some(refusal) => done.record_refusal(&base.name, &refusal),
            }
        }
        done.bases = deleted.len();
        results.retain(|name, _| !deleted.contains(name));
        archive.restore_verified(results)?;
        if !is_full {
            // A concurrent verification may have recorded the deleted backups again.
            archive.remove_verified(&deleted)?;
        }
        Ok(deleted)
    }

    /// Removes the void marks. This must come first: once the base backups are deleted, nothing
    /// shows that these marks were premature. Returns the base backups that must therefore stay
    /// because the store refuses to delete such a mark.
    fn remove_void_marks(&self, archive: &Archive) -> Result<BTreeMap<String, StoreError>, Error> {
        let mut pinned = BTreeMap::new();
        for (mark, bases) in &self.void_marks {
            let refusal = remove_void_mark(archive, mark, &self.needed_before, self.request.now)?;
            if let Some(refusal) = refusal {
                let cause = format!("{} must be deleted first: {}", mark.name, refusal.cause);
                let refusal = StoreError { cause, ..refusal };
                pinned.extend(bases.iter().map(|base| (base.clone(), refusal.clone())));
            }
        }
        Ok(pinned)
    }

    /// The time to use if the store is full, so that no probe object can be created to read its
    /// clock. A full store also accepts no new base backup that could need pruned data. This host's
    /// clock is trusted up to one day after the last base backup. A clock that is further ahead
    /// could make every backup look old.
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
fn staged(archive: &Archive, request: &PruneRequest) -> Result<Vec<String>, Error> {
    let grace = Duration::from_millis(request.grace_ms.unsigned_abs());
    let before = SystemTime::now().checked_sub(grace);
    Ok(archive.store().list_staged(before.unwrap_or(SystemTime::UNIX_EPOCH))?)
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
    let is_retained = !store.remove_unless_retained(&name)?;
    let (at, place) = (at?, store.location().to_owned());
    if is_retained {
        remove_old_probes(store, at);
    }
    match age(now, at) {
        ahead if ahead > MAX_CLOCK_SKEW_MS => Err(Error::ClockAhead { place, ahead }),
        _ => Ok(at),
    }
}

/// Deletes the test objects that earlier commands had to leave in a bucket with a retention policy.
/// Nothing depends on them, so failures are ignored.
fn remove_old_probes(store: &Store, store_now: Moment) {
    for found in store.list("probe").unwrap_or_default() {
        if store.modified(&found.name).is_ok_and(|at| age(store_now, at) >= GRACE_PERIOD_MS) {
            let _ = store.remove(&found.name);
        }
    }
}
