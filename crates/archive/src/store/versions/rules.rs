//! Decides which objects belong to a store's earlier state, without I/O.
//!
//! A deletion does not show who made it. Without a cut-off time, every deleted object therefore
//! comes back, unless it is temporary, redundant, erased or part of an incomplete backup.

use super::history::{Histories, History};
use super::kind::{Content, Kind};
use super::{Decision, Omission, SelectedObject, Selection, Version};
use crate::format::header::Moment;
use crate::names;
use std::collections::{BTreeMap, BTreeSet};

/// The time that prune waits before it deletes a merged segment's inputs, and the longest time that
/// an erasure takes to write its deletion mark, in milliseconds.
const DAY_MS: i64 = 24 * 60 * 60 * 1000;

/// The content of the deletion marks and of the objects that an erasure wrote, by name.
pub(super) type Evidence = BTreeMap<String, Content>;

/// Makes the decisions that need no object's content.
pub(super) fn select_by_name(histories: Histories, has_cut_off: bool) -> Selection {
    let is_archive = histories.keys().any(|name| name == names::ARCHIVE || is_backup(name));
    let root = format!("/{}", names::ARCHIVE);
    let nested = histories.keys().filter_map(|name| name.strip_suffix(&root));
    let nested = nested.filter(|folder| !is_archive || !is_archive_folder(folder));
    let nested: BTreeSet<_> = nested.map(str::to_owned).collect();
    let decide = |name: &str, history: &History| {
        let mut folders = name.match_indices('/').filter_map(|(index, _)| name.get(..index));
        let kind = Kind::of(name);
        let chosen = match (is_archive && !is_plain_file(name), has_cut_off) {
            (_, true) if !history.exists() => None,
            // A plain snapshot may have been overwritten on purpose.
            (false, false) if !history.current.is_delete_marker() => Some(&history.current),
            (false, _) => history.contents().next_back(),
            (true, _) => candidates(kind, history).first().copied(),
        };
        match (kind, chosen) {
            _ if folders.any(|folder| nested.contains(folder)) => Decision::Ignore,
            (Kind::Temporary, _) => Decision::Ignore,
            (Kind::Verified, _) if is_archive => Decision::Outdated,
            // A later copy would stand in for a later key generation or marker, which is removed.
            (Kind::Copy, None) => Decision::Outdated,
            (Kind::Copy, Some(_)) => Decision::Ignore,
            (Kind::Foreign, _) if is_archive && is_archive_folder(name) => Decision::Ignore,
            (Kind::Foreign, None) => Decision::Ignore,
            (_, None) => Decision::Absent,
            (_, Some(version)) => Decision::Show(version.clone()),
        }
    };
    let objects = histories.into_iter().map(|(name, history)| {
        let decision = decide(&name, &history);
        (name, SelectedObject { history, decision })
    });
    let mut selection =
        Selection { objects: objects.collect(), is_archive, has_cut_off, ..Selection::default() };
    if !has_cut_off {
        let plain = selection.objects.iter().filter(|(name, _)| !is_archive || is_plain_file(name));
        let overwritten = plain.filter(|(_, it)| {
            it.version().is_some_and(|shown| it.history.contents().any(|old| !old.is_same(shown)))
        });
        selection.overwritten_snapshots = overwritten.map(|(name, _)| name.clone()).collect();
    }
    selection
}

/// The versions of an archive's object, in the order of preference. An overwrite never wins. Only a
/// name has a new meaning after a deletion, so its last lifetime comes first.
pub(super) fn candidates(kind: Kind, history: &History) -> Vec<&Version> {
    if kind == Kind::PointName {
        history.lifetimes().rev().flatten().collect()
    } else {
        history.contents().collect()
    }
}

/// Whether a file only shares its prefix with an archive, as a snapshot can.
fn is_plain_file(name: &str) -> bool {
    let folder = name.rsplit_once('/').map_or("", |(folder, _)| folder);
    Kind::of(name) == Kind::Foreign && !names::is_archive_folder(folder)
}

fn is_backup(name: &str) -> bool {
    Kind::of(name) == Kind::Base && names::timeline_of(name).is_some()
}

fn is_archive_folder(name: &str) -> bool {
    let folder = name.split('/').next().unwrap_or_default();
    [names::TIMELINES, names::KEYS, names::HOSTS, names::PRUNE, names::VERIFIED, names::COPIES]
        .contains(&folder)
}

/// Keeps those of Rekindle's own deletions that must not be undone.
pub(super) fn keep_own_deletions(selection: &mut Selection, evidence: &Evidence) {
    let incomplete = incomplete_bases(selection, evidence);
    for name in merged_inputs(selection) {
        selection.set(&name, Decision::Absent);
    }
    let erasure_marks = omit_erased(selection, evidence);
    for name in incomplete {
        selection.set(&name, Decision::Omit(Omission::Incomplete));
    }
    // Readers skip the objects that an erasure marked. All other marks only permit deletions.
    let marks = selection.shown().filter(|(name, _)| Kind::of(name) == Kind::Mark);
    let outdated = marks.filter(|(name, _)| {
        let listed = evidence.get(*name).filter(|_| erasure_marks.contains(*name));
        !listed.is_some_and(|mark| mark.objects.iter().any(|it| selection.version(it).is_some()))
    });
    for name in outdated.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
        selection.set(&name, Decision::Outdated);
    }
}

/// The deleted segments that a merged segment had contained for the grace period.
fn merged_inputs(selection: &Selection) -> Vec<String> {
    let parse = |name: &str| names::timeline_of(name).zip(names::parse_segment(name));
    let mut merged: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
    for (name, version) in selection.shown() {
        if let Some((timeline, it)) = parse(name)
            && (1..names::REDACTED).contains(&it.level)
        {
            let level = merged.entry((timeline, it.epoch, it.level)).or_default();
            level.insert(it.first, (it.last, version.created));
        }
    }
    let inputs = selection.deleted().filter(|(name, _, deleted)| {
        let Some((timeline, it)) = parse(name).filter(|(_, it)| it.first <= it.last) else {
            return false;
        };
        let above =
            (timeline, it.epoch, it.level.saturating_add(1))..=(timeline, it.epoch, u8::MAX);
        let mut around =
            merged.range(above).filter_map(|(_, of)| of.range(..=it.first).next_back());
        around.any(|(_, (last, at))| *last >= it.last && deleted.0.saturating_sub(at.0) >= DAY_MS)
    });
    inputs.map(|(name, ..)| name.clone()).collect()
}

/// Omits the deleted objects that may contain erased records: those that an erasure replaced or
/// marked, and those that were deleted before it and so escaped its search. Returns the marks of
/// the erasures. A mark counts only if an object was rewritten for it, because anyone can write one.
fn omit_erased(selection: &mut Selection, evidence: &Evidence) -> BTreeSet<String> {
    let erased = evidence.iter().filter(|(_, content)| content.erased);
    let erased = erased.filter_map(|(name, it)| Some((name, selection.version(name)?.created, it)));
    let (marks, rewritten): (Vec<_>, Vec<_>) =
        erased.partition(|(name, ..)| Kind::of(name) == Kind::Mark);
    let (marks, unconfirmed): (Vec<_>, Vec<_>) = marks.into_iter().partition(|(_, marked, _)| {
        rewritten.iter().any(|(_, at, _)| (0..=DAY_MS).contains(&marked.0.saturating_sub(at.0)))
    });
    let marked: BTreeSet<_> = marks.iter().flat_map(|(_, _, mark)| &mark.objects).collect();
    let erased_at = rewritten.iter().map(|(_, at, _)| *at).max();
    let is_replaced = |name: &str, created: Moment| {
        let (point, _) = name.rsplit_once('-').unwrap_or_default();
        // Of two equal times, the replacement's is the one of an object that an erasure wrote.
        let own = (created, evidence.contains_key(name));
        let mut newer = rewritten.iter().filter(|(_, at, _)| (*at, true) > own);
        newer.any(|(other, ..)| other.rsplit_once('-').is_some_and(|(it, _)| it == point))
    };
    let omitted = selection.deleted().filter(|(name, created, deleted)| match Kind::of(name) {
        Kind::Base => Some(*deleted) <= erased_at || is_replaced(name, *created),
        Kind::Data => Some(*deleted) <= erased_at || marked.contains(name),
        _ => false,
    });
    for name in omitted.map(|(name, ..)| name.clone()).collect::<Vec<_>>() {
        selection.set(&name, Decision::Omit(Omission::Erased));
    }
    selection.erased_at = erased_at;
    selection.unconfirmed_erasure = unconfirmed.iter().map(|(_, at, _)| *at).max();
    marks.into_iter().map(|(name, ..)| name.clone()).collect()
}

/// The base backups that were deleted before a prune marked an object that has expired since.
fn incomplete_bases(selection: &Selection, evidence: &Evidence) -> Vec<String> {
    let bases = selection.shown().filter(|(name, _)| Kind::of(name) == Kind::Base);
    let lifetimes = bases.filter_map(|(name, version)| {
        Some((name, version.created, selection.objects.get(name)?.history.deleted_at()))
    });
    let lifetimes: Vec<_> = lifetimes.collect();
    // Prune always keeps a base backup, so a mark that was written without one is not genuine.
    let had_backup = |at: Moment| {
        lifetimes.iter().any(|(_, from, to)| *from <= at && to.is_none_or(|to| to > at))
    };
    let has_expired = |name: &String| {
        let object = selection.objects.get(name);
        Kind::of(name) == Kind::Data
            && object.is_none_or(|object| object.history.contents().next().is_none())
    };
    let marks = evidence.iter().filter(|(_, mark)| mark.objects.iter().any(has_expired));
    let times = marks.filter_map(|(name, _)| Some(selection.version(name)?.created));
    let last = times.filter(|at| had_backup(*at)).max();
    let pruned = lifetimes.iter().filter(|(_, _, deleted)| deleted.is_some() && *deleted <= last);
    pruned.map(|(name, ..)| (*name).clone()).collect()
}
