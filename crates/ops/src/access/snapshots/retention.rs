//! Keeps the last snapshot from before a rollback of the cluster, regardless of the retention
//! rules.

use super::newest::Unpack;
use super::{DatedSnapshot, Storage};
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use rekindle_archive::RetentionReason;
use rekindle_archive::format::header::Moment;
use rekindle_etcd::{Lineage, Revision};
use rekindle_protocol::exit::Code;

/// A snapshot whose lineage (a summary that identifies its history) was read.
struct ExaminedSnapshot<'a> {
    /// The snapshot's index in the series.
    index: usize,
    name: &'a str,
    lineage: Lineage,
    /// Whether the next readable snapshot belongs to another timeline.
    is_abandoned: bool,
}

/// Changes to the marker files that flag a snapshot as the last one before a rollback, by snapshot
/// name. They are applied with the prune plan.
#[derive(Default)]
pub(crate) struct MarkerChanges<'a> {
    /// Snapshots whose rollback marker must be created before any snapshot is removed.
    pub missing: Vec<&'a str>,
    /// Snapshots whose rollback marker is removed after the snapshot itself.
    pub expired: Vec<&'a str>,
}

/// Changes the `reasons` of the snapshots that must be kept although the rules would remove them.
pub(crate) fn keep_abandoned_histories<'a>(
    context: &Context,
    (storage, unpack): (&Storage, Unpack<'_>),
    newest_first: &'a [DatedSnapshot],
    reasons: &mut [RetentionReason],
    now: Moment,
) -> Result<MarkerChanges<'a>, Failure> {
    let mut markers = MarkerChanges::default();
    // The highest revision of the later snapshots that were read.
    let mut highest: Option<Revision> = None;
    for snapshot in examine(context, (storage, unpack), newest_first, reasons)?.into_iter().rev() {
        let Some(reason) = reasons.get_mut(snapshot.index) else { continue };
        let revision = snapshot.lineage.revision();
        let is_relevant = snapshot.is_abandoned || !reason.is_kept();
        let marked_at = if is_relevant { storage.marked_at(snapshot.name)? } else { None };
        if snapshot.is_abandoned && marked_at.is_none() {
            markers.missing.push(snapshot.name);
        }
        if !reason.is_kept() {
            let noticed = marked_at.or(snapshot.is_abandoned.then_some(now));
            let kept = match highest {
                None => Some(RetentionReason::NewestReadable),
                Some(highest) => noticed
                    .and_then(|at| RetentionReason::for_abandoned(revision, highest, at, now)),
            };
            match kept {
                Some(kept) => *reason = kept,
                None => markers.expired.extend(marked_at.map(|_| snapshot.name)),
            }
        }
        highest = highest.max(Some(revision));
    }
    Ok(markers)
}

/// Reads the snapshots that the rules would remove, their neighbours and the newest one; oldest first. A regular prune
/// therefore reads only a few, however many are kept.
fn examine<'a>(
    context: &Context,
    (storage, unpack): (&Storage, Unpack<'_>),
    newest_first: &'a [DatedSnapshot],
    reasons: &[RetentionReason],
) -> Result<Vec<ExaminedSnapshot<'a>>, Failure> {
    let is_removed = |index: usize| reasons.get(index).is_some_and(|reason| !reason.is_kept());
    let mut examined: Vec<ExaminedSnapshot<'a>> = Vec::new();
    // Whether no snapshot was skipped since the last one in `examined`.
    let mut is_adjacent = false;
    for (index, DatedSnapshot { name, .. }) in newest_first.iter().enumerate().rev() {
        let has_any = !examined.is_empty();
        let previous = examined.last_mut().filter(|_| is_adjacent);
        let is_wanted = is_removed(index)
            || index.checked_sub(1).map_or(has_any, is_removed)
            || previous.as_ref().is_some_and(|previous| is_removed(previous.index));
        if !is_wanted {
            is_adjacent = false;
            continue;
        }
        let earlier = previous.as_ref().map(|previous| &previous.lineage);
        let Some(stored) = storage.inspect(name, earlier)? else { continue };
        let lineage = match stored.lineage {
            None if !stored.is_encrypted => match unpack(&storage.location(name)) {
                Ok(history) => Some(history.lineage),
                Err(failure) if matches!(failure.code, Code::BadData | Code::Usage) => None,
                Err(failure) => return Err(failure),
            },
            lineage => lineage,
        };
        let Some(lineage) = lineage else {
            context.warn(format!(
                "cannot read snapshot {}, so it was not compared with the other snapshots. The \
                 file is corrupt, or another program has encrypted it",
                storage.location(name)
            ));
            continue;
        };
        if let Some(previous) = previous {
            previous.is_abandoned = previous.lineage.is_abandoned_by(&lineage);
        }
        examined.push(ExaminedSnapshot { index, name, lineage, is_abandoned: false });
        is_adjacent = true;
    }
    Ok(examined)
}
