//! Finds the histories of an archive that started with a restore of another of its clusters.

use crate::ancestry::{descends_from, shows_restore};
use crate::catalog::Archive;
use crate::catalog::inventory::Inventory;
use crate::error::Error;
use crate::format::TimelineId;
use crate::format::header::Moment;
use crate::history::Histories;
use crate::plan::entry::BaseEntry;
use crate::plan::succession::Successor;
use crate::read::log_tail::headers;
use rekindle_etcd::ClusterId;
use std::collections::{BTreeMap, BTreeSet};

/// The time of a segment that is corrupt, or that a running `capture` has replaced since it was
/// listed. It counts as later than everything else.
const UNKNOWN_TIME: Moment = Moment(i64::MAX);

/// The last backups of a timeline.
struct TimelineEnd<'a> {
    /// The newest base backup, in raft order.
    base: &'a BaseEntry,
    /// The time of the end of the change log, if there is one.
    log: Option<Moment>,
}

/// Every proven restore among `bases`, which must be sorted by time. Whatever is corrupt, compacted
/// or dated in the future proves nothing.
pub(super) fn find_successors(
    archive: &Archive,
    (bases, inventory): (&[BaseEntry], &Inventory),
    histories: &Histories,
    now: Moment,
) -> Result<Vec<Successor>, Error> {
    let mut last_seen = BTreeMap::<ClusterId, Moment>::new();
    let mut by_history = BTreeMap::<_, Vec<_>>::new();
    let mut ends = BTreeMap::new();
    for base in bases {
        let facts = &base.header.facts;
        let seen = last_seen.entry(facts.cluster).or_insert(facts.state_at);
        *seen = facts.state_at.max(*seen);
        by_history.entry(histories.newest_of(facts.timeline)).or_default().push(base);
        ends.insert(facts.timeline, TimelineEnd { base, log: None });
    }
    if last_seen.len() < 2 {
        return Ok(Vec::new());
    }
    for (timeline, end) in &mut ends {
        end.log = log_end_time(archive, inventory, *timeline)?;
        let seen = last_seen.entry(end.base.header.facts.cluster).or_default();
        *seen = end.log.map_or(*seen, |log| log.max(*seen));
    }

    let mut found = Vec::new();
    for (history, own) in by_history {
        let Some((first, newest)) = own.first().zip(own.last()) else { continue };
        if !shows_restore(archive, first) {
            continue;
        }
        let facts = &first.header.facts;
        let began = history_start(archive, first)?;
        let own_ends = histories.back_from(history).filter_map(|timeline| ends.get(&timeline));
        let times = own_ends.flat_map(|end| [Some(end.base.header.facts.state_at), end.log]);
        let Some(own_last_seen) = times.flatten().filter(|time| *time <= now).max() else {
            continue;
        };
        // A cluster that was seen after the restore was only copied, or has come back.
        for (&original, _) in last_seen.iter().filter(|(_, seen)| **seen < began) {
            let candidates = ends.values().map(|end| end.base);
            let candidates = candidates.filter(|base| base.header.facts.cluster == original);
            let Some(source) = find_source(archive, first, candidates.collect())? else { continue };
            found.push(Successor {
                original,
                cluster: facts.cluster,
                history,
                first_seen: facts.state_at,
                last_seen: own_last_seen,
                has_keys: newest.header.facts.keys > 0,
                evidence: [source.name.clone(), first.name.clone()],
            });
        }
    }
    Ok(found)
}

/// The newest of `candidates` that `restored` has inherited records from. The very newest may be of
/// an etcd that was started on an emptied directory.
fn find_source<'a>(
    archive: &Archive,
    restored: &BaseEntry,
    mut candidates: Vec<&'a BaseEntry>,
) -> Result<Option<&'a BaseEntry>, Error> {
    candidates.sort_by_key(|base| base.header.facts.state_at);
    for candidate in candidates.into_iter().rev() {
        if descends_from(archive, restored, candidate)? {
            return Ok(Some(candidate));
        }
    }
    Ok(None)
}

/// The earliest time at which the history of a base backup may have started. Its first base backups,
/// and whole timelines, may have been pruned.
fn history_start(archive: &Archive, base: &BaseEntry) -> Result<Moment, Error> {
    let facts = &base.header.facts;
    let (mut start, mut seen, mut next) = (facts.state_at, BTreeSet::new(), Some(facts.timeline));
    while let Some(timeline) = next.filter(|timeline| seen.insert(*timeline)) {
        start = archive.timeline_start(timeline)?.map_or(start, |began| began.min(start));
        next = archive.timeline_file(timeline)?.and_then(|file| file.unconfirmed_parent());
    }
    Ok(start)
}

/// The last time at which `capture` saw a timeline, including heartbeats and segments after a gap.
fn log_end_time(
    archive: &Archive,
    inventory: &Inventory,
    timeline: TimelineId,
) -> Result<Option<Moment>, Error> {
    let mut segments = inventory.log(timeline).to_vec();
    let last = segments.iter().map(|segment| segment.last).max();
    segments.retain(|segment| Some(segment.last) == last);
    let mut end = None;
    for header in headers(archive, &segments) {
        end = end.max(match header {
            Ok(header) => Some(header.facts.state_at),
            Err(error) if error.is_corrupt_or_missing() => Some(UNKNOWN_TIME),
            Err(error) => return Err(error),
        });
    }
    Ok(end)
}
