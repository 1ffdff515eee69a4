//! Finds the data that a restore would lose with the data directories that it replaces.

use super::prepared::PreparedRestore;
use crate::runtime::error::Failure;
use crate::source::{Omission, Omissions, Source, SourceKind, v2_keys};
use rekindle_archive::position::Relation;
use rekindle_datadir::Place;
use rekindle_os::advice;
use rekindle_os::command::quote_for_display;

/// The omissions of the source, and those of the replaced data directories.
pub(super) fn of_restore(
    source: &Source,
    prepared: &PreparedRestore<'_>,
) -> Result<Omissions, Failure> {
    let mut omissions = source.omissions()?;
    let replaced = prepared.targets.iter().zip(&prepared.replaced).filter(|(_, is)| **is);
    for (target, _) in replaced {
        omissions.extend(v2_keys::of_place(&target.place).filter(|_| !v2_keys::is_in(source)));
        omissions.extend(later_writes(source, &target.place));
    }
    Ok(omissions)
}

/// The writes with which the data in `place` continues the newest backup. Data that cannot be read, and
/// that of another history, is no omission: it is what a restore is meant to replace.
fn later_writes(source: &Source, place: &Place) -> Option<Omission> {
    if !source.is_newest_wanted {
        return None;
    }
    let wal_dir = place.wal.as_ref().map(|wal| wal.wal_dir.as_path());
    let existing = Source::open(&place.data_dir, wal_dir).ok()?;
    let (own, restored) = (existing.last_revision().ok()?, source.last_revision().ok()?);
    if own <= restored || is_only_bumped(&existing, own, restored) {
        return None;
    }
    let is_same_cluster = match (&existing.kind, &source.kind) {
        (SourceKind::DataDir(log), SourceKind::Base(point)) => {
            log.state.metadata.is_some_and(|own| own.cluster == point.entry.cluster())
        }
        _ => false,
    };
    let is_ahead = match existing.relation_to(source).unwrap_or_default() {
        Relation::Ahead => true,
        Relation::Unknown => is_same_cluster,
        Relation::Same | Relation::Behind | Relation::Forked { .. } => false,
    };
    let exact = match &source.kind {
        SourceKind::Base(point) if !source.is_temporary() => point.timeline_argument(),
        SourceKind::Base(_) => format!("--to-revision={restored}"),
        _ => source.path.display().to_string(),
    };
    let description = format!(
        "{} has writes up to revision {own}, but the newest backup ends at revision {restored}",
        place.data_dir.display()
    );
    let remedy = advice!(
        "To keep these writes, use ",
        advice::mention("recover"),
        format!(
            ". To return to the backup, select it exactly, on every host: {}",
            quote_for_display(&exact)
        )
    );
    is_ahead.then(|| Omission::new(description, remedy))
}

/// Whether an earlier restore has bumped the data from `restored` to `own`, and no client has written since.
fn is_only_bumped(existing: &Source, own: i64, restored: i64) -> bool {
    let facts = existing.backend().ok().and_then(|backend| backend.facts().ok());
    let compacted = facts.and_then(|facts| facts.compaction.finished);
    compacted.is_some_and(|compacted| compacted.get() == own)
        && existing.changed_after(restored).is_ok_and(|changed| {
            // A bump is recorded as a key version without a key.
            [changed.created, changed.deleted, changed.modified].iter().flatten().all(Vec::is_empty)
        })
}
