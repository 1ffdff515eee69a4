//! Undoes deletions and overwrites in a versioned bucket, by writing each object's original version
//! on top of it.
//!
//! Invariants: no version is ever removed, a run can be repeated or resumed by planning again, and
//! `archive.json` is restored last.

use crate::catalog::Archive;
use crate::error::Error;
use crate::format::Generation;
use crate::format::header::Moment;
use crate::keys::Identity;
use crate::names::{self, KeyName};
use crate::store::versions::{Decision, History, Selection, Version};
pub use crate::store::versions::{NameUse, ReusedName};
use crate::store::{Omission, Store};
use crate::verify::VerifyProgress;
use std::collections::BTreeMap;

/// Changes that are at most this many milliseconds apart count as one event.
const EVENT_GAP_MS: i64 = 60_000;
/// Number of objects that are restored concurrently.
const CONCURRENT_OBJECTS: usize = 4;

/// The parameters of an undelete.
#[derive(Clone, Copy, Default)]
pub struct UndeleteRequest<'a> {
    /// The time at which the incident began, by the store's clock. Earlier deletions stay in
    /// effect, and objects that were added since are removed.
    pub before: Option<Moment>,
    /// Optional private keys. They allow an exact check of whether a deleted base backup of an
    /// encrypted archive is still complete.
    pub identities: &'a [Identity],
}

/// What happened to an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    /// A delete marker hides the object.
    Deleted,
    /// A newer version with different content hides the object.
    Overwritten,
    /// The object does not belong in the archive. It gets a delete marker, and keeps its versions.
    Added,
}

/// A change to one object, which an undelete undoes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectChange {
    /// The object's name, relative to the store.
    pub name: String,
    /// What happened to the object.
    pub kind: ChangeKind,
    /// The time of the change, by the store's clock.
    pub at: Moment,
    /// The size of the version to restore, in bytes. Zero for an added object.
    pub bytes: u64,
    original: Option<Version>,
}

/// Changes that happened close together, such as one prune or one attack.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChangeGroup {
    /// The time of the first change.
    pub first: Moment,
    /// The time of the last change.
    pub last: Moment,
    /// The number of deleted objects.
    pub deleted: usize,
    /// The number of overwritten objects.
    pub overwritten: usize,
    /// The number of added objects.
    pub added: usize,
}

/// An object that an undelete does not restore, although a version of it may exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OmittedObject {
    /// The object's name, relative to the store.
    pub name: String,
    /// Why the object is not restored.
    pub reason: Omission,
    /// The time of its deletion or last change. For an erased, incomplete or revoked object, an
    /// [`UndeleteRequest::before`] that precedes the cause overrides the omission.
    pub at: Moment,
}

/// The changes that an undelete will undo.
#[derive(Clone, Debug, Default)]
pub struct UndeletePlan {
    /// The changes to undo, sorted by object name.
    pub changes: Vec<ObjectChange>,
    /// The objects that are not restored. Temporary objects and merged segments are not listed.
    pub omitted: Vec<OmittedObject>,
    /// The last time at which an erasure rewrote an object. Earlier deletions stay in effect.
    pub erased_at: Option<Moment>,
    /// The time of a deletion mark that claims an erasure for which nothing was rewritten. The mark
    /// may be forged, so it is ignored. If it is genuine, the erasure must be repeated.
    pub unconfirmed_erasure: Option<Moment>,
    /// The time of an erasure after [`UndeleteRequest::before`]. The erased records come back.
    pub undone_erasure: Option<Moment>,
    /// The time of a key change after [`UndeleteRequest::before`]. The earlier keys apply again.
    pub undone_rekey: Option<Moment>,
    /// The plain snapshots that have earlier versions, which only [`UndeleteRequest::before`]
    /// recovers.
    pub overwritten_snapshots: Vec<String>,
    /// The names that were given to more than one backup.
    pub reused_names: Vec<ReusedName>,
    /// The number of objects that need no change.
    pub intact: usize,
    /// Whether the location holds an archive, as opposed to plain snapshots.
    pub is_archive: bool,
    /// The objects that get a delete marker first: deletion marks and verification results, which the
    /// restored objects make outdated, and names and keys that return to an earlier meaning.
    outdated: Vec<String>,
}

/// The result of an undelete.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UndeleteSummary {
    /// The number of objects restored.
    pub restored: usize,
    /// The total size of the restored objects, in bytes.
    pub restored_bytes: u64,
    /// The number of added objects that got a delete marker.
    pub removed: usize,
}

impl UndeletePlan {
    /// Whether there is nothing to undo.
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// The total size of the objects to restore, in bytes.
    pub fn bytes(&self) -> u64 {
        self.changes.iter().fold(0, |sum, change| sum.saturating_add(change.bytes))
    }

    /// The changes grouped by time, oldest first.
    pub fn groups(&self) -> Vec<ChangeGroup> {
        let mut changes: Vec<_> = self.changes.iter().collect();
        changes.sort_by_key(|change| change.at);
        let group = |changes: &[&ObjectChange]| {
            let count = |kind| changes.iter().filter(|change| change.kind == kind).count();
            Some(ChangeGroup {
                first: changes.first()?.at,
                last: changes.last()?.at,
                deleted: count(ChangeKind::Deleted),
                overwritten: count(ChangeKind::Overwritten),
                added: count(ChangeKind::Added),
            })
        };
        let events = changes.chunk_by(|a, b| b.at.0.saturating_sub(a.at.0) <= EVENT_GAP_MS);
        events.filter_map(group).collect()
    }
}

/// Plans an undelete, without changing the bucket. `store` must have been opened without
/// [`StoreOptions::old_versions`](crate::StoreOptions::old_versions).
///
/// # Errors
/// [`Error::Store`] if the store has no versions to list, or if several archives were stored at
/// this location and the request does not select one; the errors of [`Archive::open`] and
/// [`Archive::with_identities`].
pub fn plan(store: &Store, request: &UndeleteRequest<'_>) -> Result<UndeletePlan, Error> {
    let view = store.with_old_versions(request.before)?;
    let mut revoked = Vec::new();
    if view.with_selection(|selection| selection.is_archive)? {
        // Opening the archive omits forged key generations and incomplete base backups.
        let mut archive = Archive::open(view.clone())?;
        if !request.identities.is_empty() {
            archive = archive.with_identities(request.identities)?;
        }
        let newest = archive.generation();
        revoked = view.with_selection(|selection| revoked_key_files(selection, newest))?;
    }
    revoked.iter().for_each(|name| view.omit(name, Omission::Revoked));
    for name in view.with_selection(names_without_backup)? {
        view.omit(&name, Omission::NoBackup);
    }
    let (mut plan, uncertain) = view.with_selection(decide)?;
    plan.undone_erasure = store.erasure_after(&view)?;
    // Equal content can have different entity tags, for example with SSE-KMS.
    for (change, current) in uncertain {
        let Some(original) = &change.original else { continue };
        match store.versions_are_equal(&change.name, original, &current)? {
            true => plan.intact += 1,
            false => plan.changes.push(change),
        }
    }
    plan.changes.sort_by(|a, b| a.name.cmp(&b.name));
    if plan.is_archive && request.before.is_some() {
        // Without a delete marker, the next undelete would take the copy for an overwrite.
        let overwritten = plan.changes.iter().filter(|it| it.kind == ChangeKind::Overwritten);
        let reusable = overwritten.filter(|change| is_reusable(&change.name));
        plan.outdated.extend(reusable.map(|change| change.name.clone()));
    }
    Ok(plan)
}

/// Whether an object can be deleted, and created again with other content.
fn is_reusable(name: &str) -> bool {
    names::parse_point_name(name).is_some()
        || matches!(names::parse_key(name), Some(KeyName::Public(_)))
}

/// The deleted names whose base backups do not return. Such a name would make every prune fail.
fn names_without_backup(selection: &Selection) -> Vec<String> {
    let bases = selection.shown().map(|(name, _)| name).filter(|name| name.ends_with(".base"));
    let bases: Vec<_> = bases.collect();
    let orphans = selection.point_names.iter().filter(|(name, point)| {
        selection.objects.get(*name).is_some_and(|it| it.history.current.is_delete_marker())
            && !bases.iter().any(|base| names::is_same_backup(&point.kept.base, base))
    });
    orphans.map(|(name, _)| name.clone()).collect()
}

/// The deleted key files that a newer key file outlived. They were deleted on their own, which is
/// how a removed recipient's access is revoked.
fn revoked_key_files(selection: &Selection, newest: Generation) -> Vec<String> {
    let files = selection.objects.iter().filter_map(|(name, object)| {
        match (names::parse_key(name)?, &object.decision) {
            (KeyName::Secret(generation, _), Decision::Show(version)) if generation <= newest => {
                Some((name, (generation, version.created), &object.history))
            }
            _ => None,
        }
    });
    let files: Vec<_> = files.collect();
    let is_revoked = |order, history: &History| {
        let Some(deleted) = history.deleted_at() else { return false };
        files.iter().any(|(_, other @ (_, created), successor)| {
            let mut changes = successor.versions.iter().skip(1);
            let was_hit_too =
                changes.any(|it| it.created.0.abs_diff(deleted.0) <= EVENT_GAP_MS.unsigned_abs());
            let remained = successor.deleted_at().is_none_or(|at| at > deleted) && !was_hit_too;
            *other > order && *created <= deleted && remained
        })
    };
    let revoked = files.iter().filter(|(_, order, history)| is_revoked(*order, history));
    revoked.map(|(name, ..)| (*name).clone()).collect()
}

/// Compares the selected versions with the current ones. Also returns the overwrites that kept the
/// object's size, each with the current version, because only the content can confirm them.
fn decide(selection: &Selection) -> (UndeletePlan, Vec<(ObjectChange, Version)>) {
    let Selection { is_archive, erased_at, unconfirmed_erasure, .. } = *selection;
    let mut plan =
        UndeletePlan { is_archive, erased_at, unconfirmed_erasure, ..UndeletePlan::default() };
    let added_keys = selection.added().filter(|(name, _)| names::parse_key(name).is_some());
    plan.undone_rekey = added_keys.map(|(_, version)| version.created).min();
    plan.overwritten_snapshots.clone_from(&selection.overwritten_snapshots);
    plan.reused_names = selection.reused_names();
    let mut uncertain = Vec::new();
    for (name, object) in &selection.objects {
        let (history, current) = (&object.history, &object.history.current);
        let at =
            if is_archive { history.changed_at(object.version()) } else { history.first_ignored };
        let at = at.unwrap_or(current.created);
        let change = |kind, original: Option<&Version>| ObjectChange {
            name: name.clone(),
            kind,
            at,
            bytes: original.and_then(|version| version.bytes).unwrap_or_default(),
            original: original.cloned(),
        };
        match &object.decision {
            Decision::Show(version) if version.is_same(current) => plan.intact += 1,
            Decision::Show(version) if current.is_delete_marker() => {
                plan.changes.push(change(ChangeKind::Deleted, Some(version)));
            }
            Decision::Show(version) if version.bytes == current.bytes => {
                uncertain.push((change(ChangeKind::Overwritten, Some(version)), current.clone()));
            }
            Decision::Show(version) => {
                plan.changes.push(change(ChangeKind::Overwritten, Some(version)));
            }
            Decision::Omit(reason) => {
                plan.omitted.push(OmittedObject { name: name.clone(), reason: *reason, at });
                if !current.is_delete_marker() {
                    plan.changes.push(change(ChangeKind::Added, None));
                }
            }
            _ if current.is_delete_marker() => {}
            Decision::Absent if is_archive => plan.changes.push(change(ChangeKind::Added, None)),
            Decision::Outdated => plan.outdated.push(name.clone()),
            Decision::Absent | Decision::Ignore => {}
        }
    }
    (plan, uncertain)
}

/// The step in which an object is restored. Each object follows those that it depends on.
fn step(name: &str) -> u8 {
    match name {
        names::ARCHIVE => 5,
        _ if names::parse_point_name(name).is_some() => 4,
        _ if name.ends_with(".base") => 3,
        _ if matches!(names::parse_key(name), Some(KeyName::Public(_))) => 2,
        _ if name.starts_with(names::KEYS) || name.starts_with(names::PRUNE) => 0,
        _ => 1,
    }
}

/// Executes a plan. New versions are written with the store's lock and encryption settings.
/// `progress` counts the restored bytes.
///
/// # Errors
/// [`Error::Store`], or the error of a stop request. The objects restored so far remain, and a new
/// plan covers the rest.
pub fn execute(
    store: &Store,
    plan: &UndeletePlan,
    progress: VerifyProgress<'_>,
) -> Result<UndeleteSummary, Error> {
    let mut summary = UndeleteSummary::default();
    if plan.is_empty() {
        return Ok(summary);
    }
    // Remove old deletion marks first, so that they cannot apply to restored objects.
    plan.outdated.iter().try_for_each(|name| store.remove(name))?;
    let mut steps: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for change in &plan.changes {
        progress.check_stop()?;
        match &change.original {
            Some(version) => steps.entry(step(&change.name)).or_default().push((change, version)),
            None => {
                store.remove(&change.name)?;
                summary.removed += 1;
            }
        }
    }
    for objects in steps.values() {
        let restore = |share: &[(&ObjectChange, &Version)]| {
            share.iter().try_for_each(|(change, version)| -> Result<(), Error> {
                progress.check_stop()?;
                store.restore_version(&change.name, version)?;
                progress.add(usize::try_from(change.bytes).unwrap_or_default());
                Ok(())
            })
        };
        std::thread::scope(|scope| {
            let shares = objects.chunks(objects.len().div_ceil(CONCURRENT_OBJECTS));
            let threads: Vec<_> = shares.map(|share| scope.spawn(move || restore(share))).collect();
            let results = threads.into_iter().map(|it| it.join().unwrap_or(Err(Error::Panicked)));
            results.fold(Ok(()), Result::and)
        })?;
        summary.restored += objects.len();
    }
    summary.restored_bytes = plan.bytes();
    Ok(summary)
}
