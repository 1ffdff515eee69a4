//! Periodically lists the restore points of each archive and caches them in memory, so that the
//! dashboard never waits for storage.

use super::context::ClusterContext;
use crate::jobs::records::now;
use crate::state::ArchiveListing;
use crate::state::restore_points::{ArchivePoints, BasePoint, Span, Stored};
use crate::state::usage::{DayUse, UsageHistory};
use jiff::Timestamp;
use rekindle_archive::format::header::Moment;
use rekindle_archive::{Archive, BaseEntry, Error, ListedObject, LogRange};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Interval between listings of an archive that has no known changes.
const LIST_INTERVAL: Duration = Duration::from_secs(300);
/// Minimum ratio of the listing interval to the duration of a listing. Bounds the load for large
/// archives.
const LIST_PAUSE_RATIO: u32 = 20;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Unused bytes are computed only for archives with at most this many base backups.
const UNUSED_SCAN_BASES_MAX: usize = 1000;

/// Prefix of the archive objects that belong to timelines.
const TIMELINES: &str = "timelines";

pub(super) fn run(context: &Arc<ClusterContext>) {
    let mut looked: BTreeMap<&str, ListingCache> = BTreeMap::new();
    let mut usage = UsageHistory::read(context.directory.join("usage.json"));
    loop {
        for archive in &context.cluster.archives {
            let looked = looked.entry(&archive.place).or_default();
            let changes = change_counter(context, &archive.place);
            if looked.is_due(changes, Instant::now()) {
                let began = Instant::now();
                refresh_listing(context, archive, looked, &mut usage);
                looked.last = Some((began, began.elapsed(), changes));
            }
            if context.stop.is_set() {
                return;
            }
        }
        if context.stop.wait(POLL_INTERVAL) {
            return;
        }
    }
}

/// Returns a counter that changes when the archive may have changed: on a base backup, gap, new
/// timeline or finished job run.
fn change_counter(context: &ClusterContext, place: &str) -> u64 {
    context.with_state(|state| {
        let told = state
            .archives
            .get(place)
            .map_or(0, |it| it.bases.saturating_add(it.gap_revisions.unsigned_abs()));
        let histories = state.capture.as_ref().map_or(0, |it| it.timeline_changes);
        let runs = state.jobs.values().flat_map(|job| job.run_counts.values()).sum::<u64>();
        told.saturating_add(histories).saturating_add(runs)
    })
}

/// Data cached between the listings of one archive.
#[derive(Default)]
struct ListingCache {
    /// Start time and duration of the last listing, and the value of [`change_counter`] at that
    /// time.
    last: Option<(Instant, Duration, u64)>,
    points: Arc<ArchivePoints>,
    /// End times of change log ranges, by last revision. Cached so that an unchanged range is not
    /// read again.
    range_ends: BTreeMap<i64, Timestamp>,
}

impl ListingCache {
    fn is_due(&self, changes: u64, now: Instant) -> bool {
        let Some((last, took, known)) = self.last else { return true };
        let rest = took.saturating_mul(LIST_PAUSE_RATIO);
        let every = if changes == known { LIST_INTERVAL.max(rest) } else { rest };
        now.duration_since(last) >= every.max(POLL_INTERVAL)
    }
}

fn refresh_listing(
    context: &ClusterContext,
    archive: &rekindle_config::Archive,
    looked: &mut ListingCache,
    usage: &mut UsageHistory,
) {
    let opened = context.archives.open(archive);
    let found = opened.as_ref().map_err(Clone::clone).and_then(|opened| {
        list_restore_points(opened, looked).map_err(|error| error.to_string().replace('\n', "; "))
    });
    let (is_listed, now) = (found.is_ok(), now());
    context.with_state(|state| {
        let holding: &mut ArchiveListing = state.listings.entry(archive.place.clone()).or_default();
        match found {
            Ok(points) => {
                looked.points = Arc::new(points);
                holding.points = Some((now, Arc::clone(&looked.points)));
                holding.failure = None;
            }
            Err(why) => {
                let since = holding.failure.as_ref().map_or(now, |(since, _)| *since);
                holding.failure = Some((since, why));
            }
        }
    });
    if let (true, Ok(opened)) = (is_listed, opened) {
        record_usage(context, &archive.place, &opened, looked, usage);
    }
}

/// Records the archive's storage usage for today.
fn record_usage(
    context: &ClusterContext,
    place: &str,
    archive: &Archive,
    looked: &ListingCache,
    usage: &mut UsageHistory,
) {
    let (today, points) = (now().strftime("%Y-%m-%d").to_string(), &looked.points);
    // Computing unused bytes reads every restore point, so try at most once a day, and only for
    // small enough archives.
    let dead = match usage.for_archive(place).get(&today) {
        Some(day) => day.dead,
        None if points.bases.len() > UNUSED_SCAN_BASES_MAX => None,
        None => rekindle_archive::dead(archive, &|| context.stop.is_set()).ok().flatten(),
    };
    let size = points.bases.last().map_or(0, |base| base.size);
    // If the file cannot be written, the usage stays in memory until the agent exits.
    let _ = usage.record(place, &today, DayUse { stored: points.stored.total(), size, dead });
    context.with_state(|state| {
        state.listings.entry(place.to_owned()).or_default().daily_usage =
            Arc::new(usage.for_archive(place));
    });
}

/// Lists an archive's restore points. Only base backups that are new since the last listing are
/// read.
fn list_restore_points(
    archive: &Archive,
    looked: &mut ListingCache,
) -> Result<ArchivePoints, Error> {
    let listed = archive.store().list(TIMELINES)?;
    let mut stored = Stored::default();
    listed.iter().for_each(|found| stored.add(&found.name, found.bytes));
    let names: BTreeMap<u64, ListedObject> = listed
        .into_iter()
        .filter(|found| found.name.ends_with(".base"))
        .map(|found| (id_of(&found.name), found))
        .collect();
    let mut bases: Vec<_> =
        looked.points.bases.iter().filter(|base| names.contains_key(&base.id)).copied().collect();
    let known: std::collections::BTreeSet<_> = bases.iter().map(|base| base.id).collect();
    let new = names.iter().filter(|(id, _)| !known.contains(id)).map(|(_, found)| found.clone());
    let new = archive.read_base_headers(new.collect())?;
    bases.extend(new.bases.iter().map(point_of));
    bases.sort_by_key(|base| (base.at, base.revision));
    let mut ends = BTreeMap::new();
    let mut spans = Vec::new();
    for range in archive.log_ranges()? {
        let Some((first, last)) = within(&bases, &range) else { continue };
        let revision = range.last.get().max(last.revision);
        let to = match looked.range_ends.get(&revision) {
            Some(to) => *to,
            None => log_end_time(archive, names.get(&last.id))?.unwrap_or(last.at),
        };
        ends.insert(revision, to);
        let to = to.max(last.at);
        spans.push(Span { from: first.at, to, first: first.revision, last: revision });
    }
    spans.sort_by_key(|span| span.from);
    looked.range_ends = ends;
    let (unreadable, sealed) = (new.unreadable.len(), archive.is_encrypted());
    let bases = Arc::new(bases);
    Ok(ArchivePoints { bases, spans, stored, unreadable, is_encrypted: sealed })
}

/// Returns the first and last base backup from which the change log `range` continues.
fn within(bases: &[BasePoint], range: &LogRange) -> Option<(BasePoint, BasePoint)> {
    let before = range.first.get().saturating_sub(1);
    let mut within =
        bases.iter().filter(|base| (before..=range.last.get()).contains(&base.revision));
    let first = *within.next()?;
    Some((first, within.next_back().copied().unwrap_or(first)))
}

/// Returns the time of the last revision in the change log that follows `base`.
fn log_end_time(
    archive: &Archive,
    base: Option<&ListedObject>,
) -> Result<Option<Timestamp>, Error> {
    let Some(base) = base else { return Ok(None) };
    let listing = archive.read_base_headers(vec![base.clone()])?;
    let Some(entry) = listing.bases.first() else { return Ok(None) };
    let newest = archive.log_after(entry)?.newest()?;
    Ok(newest.and_then(|newest| time_of(newest.at)))
}

fn point_of(base: &BaseEntry) -> BasePoint {
    let facts = &base.header.facts;
    BasePoint {
        id: id_of(&base.name),
        at: time_of(facts.state_at).unwrap_or_default(),
        revision: facts.last.get(),
        size: facts.logical_bytes,
        new_bytes: facts.new_bytes.saturating_add(base.bytes),
        erased: facts.has_erased,
    }
}

/// Hashes an object name to a short ID, to save memory for archives with many base backups.
fn id_of(name: &str) -> u64 {
    let digest = blake3::hash(name.as_bytes());
    let (first, _) = digest.as_bytes().split_first_chunk().unwrap_or((&[0; 8], &[]));
    u64::from_le_bytes(*first)
}

fn time_of(moment: Moment) -> Option<Timestamp> {
    Timestamp::from_millisecond(moment.0).ok()
}
