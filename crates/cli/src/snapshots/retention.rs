//! Keeps the last snapshot from before a rollback of the cluster, regardless of the retention
//! rules.

use super::{Dated, Storage};
use crate::failure::Failure;
use rekindle_archive::Reason;
use rekindle_archive::format::header::Moment;
use rekindle_etcd::{Lineage, Revision};

/// A snapshot whose lineage was read.
struct Examined<'a> {
    /// Its index in the series.
    index: usize,
    name: &'a str,
    lineage: Lineage,
    /// Whether the next readable snapshot belongs to another timeline.
    is_abandoned: bool,
}

/// Markers to maintain when the plan is executed, by snapshot name.
#[derive(Default)]
pub(crate) struct Markers<'a> {
    /// To be created before anything is removed.
    pub missing: Vec<&'a str>,
    /// To be removed after their snapshots.
    pub expired: Vec<&'a str>,
}

/// Changes the `reasons` of the snapshots that must be kept although the rules would remove them.
pub(crate) fn keep_abandoned_histories<'a>(
    storage: &Storage,
    newest_first: &'a [Dated],
    reasons: &mut [Reason],
    now: Moment,
) -> Result<Markers<'a>, Failure> {
    let mut markers = Markers::default();
    // The highest revision of the later snapshots that were read.
    let mut highest: Option<Revision> = None;
    for snapshot in examine(storage, newest_first, reasons)?.into_iter().rev() {
        let Some(reason) = reasons.get_mut(snapshot.index) else { continue };
        let revision = snapshot.lineage.revision();
        let is_relevant = snapshot.is_abandoned || !reason.stays();
        let marked_at = if is_relevant { storage.marked_at(snapshot.name)? } else { None };
        if snapshot.is_abandoned && marked_at.is_none() {
            markers.missing.push(snapshot.name);
        }
        if !reason.stays() {
            let noticed = marked_at.or(snapshot.is_abandoned.then_some(now));
            let kept = match highest {
                None => Some(Reason::NewestReadable),
                Some(highest) => {
                    noticed.and_then(|at| Reason::of_abandoned(revision, highest, at, now))
                }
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
    storage: &Storage,
    newest_first: &'a [Dated],
    reasons: &[Reason],
) -> Result<Vec<Examined<'a>>, Failure> {
    let goes = |index: usize| reasons.get(index).is_some_and(|reason| !reason.stays());
    let mut examined: Vec<Examined<'a>> = Vec::new();
    // Whether no snapshot was skipped since the last one in `examined`.
    let mut is_adjacent = false;
    for (index, Dated { name, .. }) in newest_first.iter().enumerate().rev() {
        let has_any = !examined.is_empty();
        let previous = examined.last_mut().filter(|_| is_adjacent);
        let is_wanted = goes(index)
            || index.checked_sub(1).map_or(has_any, goes)
            || previous.as_ref().is_some_and(|previous| goes(previous.index));
        if !is_wanted {
            is_adjacent = false;
            continue;
        }
        let earlier = previous.as_ref().map(|previous| &previous.lineage);
        let Some(stored) = storage.inspect(name, earlier)? else { continue };
        let Some(lineage) = stored.lineage else {
            eprintln!(
                "warning: cannot check snapshot {} for a cluster rollback: the file is corrupt, \
                 compressed, or was encrypted by another program",
                storage.location(name)
            );
            continue;
        };
        if let Some(previous) = previous {
            previous.is_abandoned = previous.lineage.is_abandoned_by(&lineage);
        }
        examined.push(Examined { index, name, lineage, is_abandoned: false });
        is_adjacent = true;
    }
    Ok(examined)
}
