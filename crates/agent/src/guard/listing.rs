//! Periodically lists the restore points of each archive and caches them on the board, so that the
//! dashboard never waits for storage.

use super::Ward;
use crate::board::Holding;
use crate::config;
use crate::points::{BasePoint, Points, Span, Stored};
use crate::records::now;
use crate::usage::{DayUse, Usage};
use jiff::Timestamp;
use rekindle_archive::format::header::Moment;
use rekindle_archive::{Archive, BaseEntry, Error, Listed, LogRange};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Interval between listings of an archive that has no known changes.
const EVERY: Duration = Duration::from_secs(300);
/// Minimum ratio of the listing interval to the duration of a listing. Bounds the load for large
/// archives.
const PART: u32 = 20;
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Unused bytes are computed only for archives with at most this many base backups.
const DEAD_OF_MAX: usize = 1000;

/// Prefix of the archive objects that belong to timelines.
const TIMELINES: &str = "timelines";

pub(super) fn run(ward: &Arc<Ward>) {
    let mut looked: BTreeMap<&str, Looked> = BTreeMap::new();
    let mut usage = Usage::read(ward.directory.join("usage.json"));
    loop {
        for archive in &ward.cluster.archives {
            let looked = looked.entry(&archive.place).or_default();
            let heard = heard(ward, &archive.place);
            if looked.is_due(heard, Instant::now()) {
                let began = Instant::now();
                look(ward, archive, looked, &mut usage);
                looked.last = Some((began, began.elapsed(), heard));
            }
            if ward.stop.is_set() {
                return;
            }
        }
        if ward.stop.wait(LOOK_EVERY) {
            return;
        }
    }
}

/// Returns a counter that changes when the archive may have changed: on a base backup, gap, new
/// timeline or finished job run.
fn heard(ward: &Ward, place: &str) -> u64 {
    ward.state(|state| {
        let told = state
            .archives
            .get(place)
            .map_or(0, |it| it.bases.saturating_add(it.gap_revisions.unsigned_abs()));
        let histories = state.capture.as_ref().map_or(0, |it| it.histories);
        let runs = state.jobs.values().flat_map(|job| job.runs.values()).sum::<u64>();
        told.saturating_add(histories).saturating_add(runs)
    })
}

/// Data cached between the listings of one archive.
#[derive(Default)]
struct Looked {
    /// Start time and duration of the last listing, and the [`heard`] counter at that time.
    last: Option<(Instant, Duration, u64)>,
    points: Arc<Points>,
    /// End times of change log ranges, by last revision. Cached so that an unchanged range is not
    /// read again.
    ends: BTreeMap<i64, Timestamp>,
}

impl Looked {
    fn is_due(&self, heard: u64, now: Instant) -> bool {
        let Some((last, took, known)) = self.last else { return true };
        let rest = took.saturating_mul(PART);
        let every = if heard == known { EVERY.max(rest) } else { rest };
        now.duration_since(last) >= every.max(LOOK_EVERY)
    }
}

fn look(ward: &Ward, archive: &config::Archive, looked: &mut Looked, usage: &mut Usage) {
    let opened = ward.open(archive);
    let found = opened.as_ref().map_err(Clone::clone).and_then(|opened| {
        read(opened, looked).map_err(|error| error.to_string().replace('\n', "; "))
    });
    let (is_listed, now) = (found.is_ok(), now());
    ward.state(|state| {
        let holding: &mut Holding = state.holdings.entry(archive.place.clone()).or_default();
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
        remember(ward, &archive.place, &opened, looked, usage);
    }
}

/// Records the archive's storage usage for today.
fn remember(ward: &Ward, place: &str, archive: &Archive, looked: &Looked, usage: &mut Usage) {
    let (today, points) = (now().strftime("%Y-%m-%d").to_string(), &looked.points);
    // Computing unused bytes reads every restore point, so try at most once a day, and only for
    // small enough archives.
    let dead = match usage.of(place).get(&today) {
        Some(day) => day.dead,
        None if points.bases.len() > DEAD_OF_MAX => None,
        None => rekindle_archive::dead(archive, &|| ward.stop.is_set()).ok().flatten(),
    };
    let size = points.bases.last().map_or(0, |base| base.size);
    // If the file cannot be written, the usage stays in memory until the agent exits.
    let _ = usage.note(place, &today, DayUse { stored: points.stored.total(), size, dead });
    ward.state(|state| {
        state.holdings.entry(place.to_owned()).or_default().days = Arc::new(usage.of(place));
    });
}

/// Lists an archive's restore points. Only base backups that are new since the last listing are
/// read.
fn read(archive: &Archive, looked: &mut Looked) -> Result<Points, Error> {
    let listed = archive.store().list(TIMELINES)?;
    let mut stored = Stored::default();
    listed.iter().for_each(|found| stored.add(&found.name, found.bytes));
    let names: BTreeMap<u64, Listed> = listed
        .into_iter()
        .filter(|found| found.name.ends_with(".base"))
        .map(|found| (id_of(&found.name), found))
        .collect();
    let mut bases: Vec<_> =
        looked.points.bases.iter().filter(|base| names.contains_key(&base.id)).copied().collect();
    let known: std::collections::BTreeSet<_> = bases.iter().map(|base| base.id).collect();
    let new = names.iter().filter(|(id, _)| !known.contains(id)).map(|(_, found)| found.clone());
    let new = archive.list_of(new.collect())?;
    bases.extend(new.bases.iter().map(point_of));
    bases.sort_by_key(|base| (base.at, base.revision));
    let mut ends = BTreeMap::new();
    let mut spans = Vec::new();
    for range in archive.log()? {
        let Some((first, last)) = within(&bases, &range) else { continue };
        let revision = range.last.get().max(last.revision);
        let to = match looked.ends.get(&revision) {
            Some(to) => *to,
            None => end_of(archive, names.get(&last.id))?.unwrap_or(last.at),
        };
        ends.insert(revision, to);
        let to = to.max(last.at);
        spans.push(Span { from: first.at, to, first: first.revision, last: revision });
    }
    spans.sort_by_key(|span| span.from);
    looked.ends = ends;
    let (unreadable, sealed) = (new.unreadable.len(), archive.is_sealed());
    let bases = Arc::new(bases);
    Ok(Points { bases, spans, stored, unreadable, sealed })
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
fn end_of(archive: &Archive, base: Option<&Listed>) -> Result<Option<Timestamp>, Error> {
    let Some(base) = base else { return Ok(None) };
    let listing = archive.list_of(vec![base.clone()])?;
    let Some(entry) = listing.bases.first() else { return Ok(None) };
    let newest = archive.following(entry)?.newest()?;
    Ok(newest.and_then(|newest| time_of(newest.at)))
}

fn point_of(base: &BaseEntry) -> BasePoint {
    let facts = &base.header.facts;
    BasePoint {
        id: id_of(&base.name),
        at: time_of(facts.state).unwrap_or_default(),
        revision: facts.last.get(),
        size: facts.logical_bytes,
        new_bytes: facts.new_bytes.saturating_add(base.bytes),
        erased: facts.erased,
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
