//! Periodically lists the restore points of each archive and caches them in memory, so that the
//! dashboard never waits for storage.

use super::context::ClusterContext;
use super::deletions::{self, DeletionWatch, Target};
use super::early_base::EarlyBase;
use super::gaps;
use super::restarts::{BasesByTimeline, Restarts, by_timeline, timeline_of};
use crate::jobs::records::now;
use crate::jobs::{BASE_JOB, Job, Lane};
use crate::state::alert::RECHECK_INTERVAL;
use crate::state::evidence::is_bucket;
use crate::state::gaps::Extent;
use crate::state::restore_points::{ArchivePoints, BasePoint, Span, Stored};
use crate::state::usage::{DayUse, UsageHistory};
use crate::state::{ArchiveListing, ClusterState};
use jiff::Timestamp;
use parking_lot::Mutex;
use rekindle_archive::format::TimelineId;
use rekindle_archive::format::header::Moment;
use rekindle_archive::{
    Archive, BaseEntry, BaseRevisions, Error, ListedObject, LogCursor, LogRange, Loss,
};
use rekindle_protocol::protection::Lag;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Interval between listings of an archive that has no known changes. Object storage is listed less
/// often.
const LIST_INTERVAL: Duration = Duration::from_secs(300);
/// Minimum interval between such listings in object storage, which charges for each page. Exceeds
/// the default interval of base backups, each of which causes a listing on the host that takes it.
const BUCKET_LIST_INTERVAL: Duration = Duration::from_secs(65 * 60);
/// Number of objects in one page of a listing.
const PAGE_OBJECTS: usize = 1000;
/// Minimum ratio of the listing interval to the duration of a listing. Bounds the load for large
/// archives.
const LIST_PAUSE_RATIO: u32 = 20;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Time after which a base backup that no job run has reported causes a listing. The writer may be
/// a `capture` without an agent.
const UNREPORTED_BASE_DELAY: Duration = Duration::from_secs(40);
/// Unused bytes are computed only for archives with at most this many base backups.
const UNUSED_SCAN_BASES_MAX: usize = 1000;

/// Lists one archive until the agent stops. Each archive has its own thread, so that one that hangs
/// does not make the state of the others unknown.
pub(super) fn run(
    context: &ClusterContext,
    archive: &rekindle_config::Archive,
    usage: &Mutex<UsageHistory>,
) {
    let (mut looked, mut early_base) = (ListingCache::default(), EarlyBase::default());
    loop {
        follow_log(context, archive, &mut looked);
        let changes = change_counter(context, &archive.place)
            .saturating_add(gaps::needs_listing(context, &archive.place).into());
        let doubt = context.with_state(|state| Doubt::of(state, &archive.place));
        if looked.is_due(changes, doubt, Instant::now()) {
            let began = Instant::now();
            refresh_listing(context, archive, &mut looked, usage);
            looked.last = Some((began, began.elapsed(), changes));
        }
        if !context.stop.is_set() {
            early_base.poll(context, archive);
        }
        if context.stop.wait(POLL_INTERVAL) {
            return;
        }
    }
}

/// A reason to list an archive sooner than usual.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Doubt {
    /// The last listing is known to be wrong.
    Outdated,
    /// The last listing failed, or lacked data. The status is bad until a listing shows otherwise.
    Failing,
}

impl Doubt {
    fn of(state: &ClusterState, place: &str) -> Option<Self> {
        let listing = state.listings.get(place)?;
        let loss = state.checks.get(place).and_then(|checks| checks.loss.as_ref());
        let has_bases = listing.points.as_ref().is_some_and(|(_, it)| !it.bases.is_empty());
        if listing.failure.is_some() {
            Some(Self::Failing)
        } else if listing.loss.as_ref() != loss
            || listing.deletions.has_failed_probe
            || state.is_log_wait_over(place, now())
        {
            Some(Self::Outdated)
        } else {
            (listing.incomplete_since.is_some()
                || listing.deletions.lacks_files
                || !has_bases && state.capture.is_some())
            .then_some(Self::Failing)
        }
    }
}

/// Returns a counter that changes when the archive may have changed: on a base backup, gap, new
/// timeline, takeover or finished job run.
fn change_counter(context: &ClusterContext, place: &str) -> u64 {
    let is_free = !is_bucket(place);
    let is_relevant = |job: &&Job| {
        is_free || job.location == place && (job.lane != Lane::Maintenance || job.is_destructive)
    };
    context.with_state(|state| {
        let told = state.archives.get(place).map_or(0, |it| {
            let events = it.bases.saturating_add(it.gap_revisions.unsigned_abs());
            let base = state.jobs.get(BASE_JOB).filter(|_| it.status.stands_by);
            let is_late = base.is_some_and(|job| job.is_late(UNREPORTED_BASE_DELAY, now()));
            let last = base.and(it.last_base_at).map_or(0, |at| at.as_second().unsigned_abs());
            [it.status.stands_by.into(), is_late.into(), last]
                .into_iter()
                .fold(events, u64::saturating_add)
        });
        let histories = state.capture.as_ref().map_or(0, |it| it.timeline_changes);
        let jobs = context.jobs.iter().filter(is_relevant);
        let runs = jobs.filter_map(|job| state.jobs.get(&job.name)).map(|job| {
            // Only the time of the last success shows the runs of other agents.
            let succeeded = job.last_success.map_or(0, |at| at.as_second().unsigned_abs());
            job.run_counts.values().sum::<u64>().saturating_add(succeeded)
        });
        runs.fold(told.saturating_add(histories), u64::saturating_add)
    })
}

/// Extends the restore points by the segments that another host has added. A writer needs this too:
/// while its uploads fail, it does not notice a takeover. `capture` usually reports the segments
/// sooner, so this sends no request unless the archive is about to count as behind.
fn follow_log(
    context: &ClusterContext,
    archive: &rekindle_config::Archive,
    looked: &mut ListingCache,
) {
    let (place, max_lag) = (&*archive.place, context.shared.lock().max_lag);
    let Some(log) = &mut looked.log else { return };
    let interval = context.with_state(|state| {
        state.listings.get(place).filter(|listing| listing.incomplete_since.is_none())?;
        let (capture, cluster) = state.capture.as_ref().zip(state.latest_point())?;
        let age = |at: Timestamp| cluster.at.duration_since(at).unsigned_abs();
        match state.lag(place)? {
            Lag::CompleteAt(at) => (age(at) >= max_lag - max_lag / 3).then_some(max_lag / 6),
            // After the agent's start, the status is unknown until the archive has caught up once.
            Lag::Since(_) if age(capture.first_started_at) < max_lag => {
                Some(RECHECK_INTERVAL.min(max_lag / 6))
            }
            Lag::Since(_) => Some(max_lag / 6),
        }
    });
    if interval.is_none_or(|interval| log.checked_at.elapsed() < interval) {
        return;
    }
    log.checked_at = Instant::now();
    let reached = log.archive.advance(&mut log.cursor).ok().flatten();
    let reached = reached.and_then(|(last, at)| Some((last.get(), time_of(at)?)));
    // The writer may have left a gap or started a timeline, which only a listing shows.
    log.has_stalled = reached.is_none();
    let Some((last, at)) = reached else { return };
    looked.points = Arc::new(looked.points.extended_to(last, at));
    context.with_state(|state| {
        let listed = state.listings.get_mut(place).and_then(|listing| listing.points.as_mut());
        if let Some((_, points)) = listed {
            *points = Arc::clone(&looked.points);
        }
    });
}

/// The end of the newest change log of an archive.
struct FollowedLog {
    archive: Archive,
    cursor: LogCursor,
    /// Time of the last listing of the archive or of the log's end.
    checked_at: Instant,
    /// Whether the last look at the log's end found nothing new.
    has_stalled: bool,
}

/// Data cached between the listings of one archive.
#[derive(Default)]
struct ListingCache {
    /// Start time and duration of the last listing, and the value of [`change_counter`] at that
    /// time.
    last: Option<(Instant, Duration, u64)>,
    points: Arc<ArchivePoints>,
    /// End times of change log ranges, by timeline and last revision. Cached so that an unchanged
    /// range is not read again.
    range_ends: BTreeMap<(TimelineId, i64), Timestamp>,
    restarts: Restarts,
    deletions: DeletionWatch,
    /// The revisions that each base backup can restore, by [`BasePoint::id`].
    base_revisions: BTreeMap<u64, BaseRevisions>,
    /// `None` while the archive has no base backup or cannot be listed.
    log: Option<FollowedLog>,
    /// Number of objects in the last listing, if the storage charges for them.
    charged_objects: usize,
}

impl ListingCache {
    fn is_due(&self, changes: u64, doubt: Option<Doubt>, now: Instant) -> bool {
        let Some((last, took, known)) = self.last else { return true };
        let rest = took.saturating_mul(LIST_PAUSE_RATIO);
        let pages = u32::try_from(self.charged_objects.div_ceil(PAGE_OBJECTS)).unwrap_or(u32::MAX);
        let is_followed = pages > 0 && self.log.as_ref().is_some_and(|log| !log.has_stalled);
        // Object storage is usually asked for at most one page per `LIST_INTERVAL`.
        let unchanged = if is_followed {
            BUCKET_LIST_INTERVAL.max(LIST_INTERVAL.saturating_mul(pages))
        } else {
            LIST_INTERVAL
        };
        let every = if changes == known { unchanged.max(rest) } else { rest };
        let soon = match doubt {
            Some(Doubt::Outdated) => took,
            Some(Doubt::Failing) => {
                took.saturating_mul(2) + RECHECK_INTERVAL.saturating_mul(pages.max(1))
            }
            None => every,
        };
        now.duration_since(last) >= every.min(soon).max(POLL_INTERVAL)
    }
}

/// The result of a listing.
struct Listed {
    points: ArchivePoints,
    /// The extents of each history, including the base backups that are lost.
    histories: Vec<Vec<Extent>>,
    /// Whether the newest restore point lacks data, or later revisions cannot be restored.
    lacks_data: bool,
    /// Whether objects of the known loss are missing.
    has_lost_objects: bool,
}

fn refresh_listing(
    context: &ClusterContext,
    archive: &rekindle_config::Archive,
    looked: &mut ListingCache,
    usage: &Mutex<UsageHistory>,
) {
    let (place, started_at) = (&archive.place, now());
    let written = gaps::written(context, place);
    let (stored, loss) = context.with_state(|state| {
        let stored = state.archives.get(place).and_then(|it| it.stored_revision);
        (stored, state.checks.get(place).and_then(|checks| checks.loss.clone()))
    });
    let progress = context.with_state(|state| state.log_progress(place, started_at));
    let opened = context.archives.open(archive);
    let target = Target { context, config: archive };
    if opened.is_err() {
        // The listing's own failure is reported.
        let _ = looked.deletions.check_unopened(target);
    }
    let mut found = opened.as_ref().map_err(Clone::clone).and_then(|opened| {
        list_restore_points(target, opened, looked, loss.as_deref())
            .map_err(|error| rekindle_os::text::join_lines(&error.to_string()))
    });
    if let Ok(listed) = &mut found {
        gaps::update(context, archive, std::mem::take(&mut listed.histories), written);
    }
    let (is_listed, now) = (found.is_ok(), now());
    looked.log.take_if(|_| !is_listed);
    if !is_listed || !is_bucket(place) {
        looked.charged_objects = 0;
    }
    let known_loss = context.with_state(|state| state.listings.get(place)?.loss.clone());
    if found.as_ref().is_ok_and(|it| it.has_lost_objects) && known_loss != loss {
        deletions::save_host_files(context, archive);
    }
    context.with_state(|state| {
        let listing: &mut ArchiveListing = state.listings.entry(place.clone()).or_default();
        match found {
            Ok(Listed { mut points, lacks_data, has_lost_objects, .. }) => {
                listing.awaited_log = progress.and_then(|it| it.await_log(&mut points));
                let ends = points.spans.iter().map(|span| span.last);
                let highest = ends.chain(points.bases.iter().map(|base| base.revision)).max();
                let is_incomplete =
                    lacks_data || highest < stored || (highest.is_none() && loss.is_some());
                listing.incomplete_since =
                    is_incomplete.then(|| listing.incomplete_since.unwrap_or(now));
                looked.points = Arc::new(points);
                listing.points = Some((now, Arc::clone(&looked.points)));
                listing.deletions.has_lost_objects = has_lost_objects;
                listing.deletions.deleted_file.take_if(|_| has_lost_objects);
                listing.loss = loss;
                listing.failure = None;
                if !listing.deletions.probes.is_empty() {
                    state.confirm_intact(place);
                }
                if let Some(base) = looked.points.bases.last().filter(|base| base.at <= now) {
                    state.record_base(place, base.at);
                }
            }
            Err(why) => {
                let since = listing.failure.as_ref().map_or(started_at, |(since, _)| *since);
                listing.failure = Some((since, why));
            }
        }
    });
    if let (true, Ok(opened)) = (is_listed, opened) {
        record_usage(context, place, &opened, looked, usage);
    }
}

/// Records the archive's storage usage for today.
fn record_usage(
    context: &ClusterContext,
    place: &str,
    archive: &Archive,
    looked: &ListingCache,
    usage: &Mutex<UsageHistory>,
) {
    let (today, points) = (now().strftime("%Y-%m-%d").to_string(), &looked.points);
    // Computing unused bytes reads every restore point, so try at most once a day, and only for
    // small enough archives.
    let known = usage.lock().for_archive(place);
    let dead = match known.get(&today) {
        Some(day) => day.dead,
        None if points.bases.len() > UNUSED_SCAN_BASES_MAX => None,
        None => rekindle_archive::dead(archive, &|| context.stop.is_set()).ok().flatten(),
    };
    let size = points.bases.last().map_or(0, |base| base.size);
    // If the file cannot be written, the usage stays in memory until the agent exits.
    let mut usage = usage.lock();
    let _ = usage.record(place, &today, DayUse { stored: points.stored.total(), size, dead });
    context.with_state(|state| {
        state.listings.entry(place.to_owned()).or_default().daily_usage =
            Arc::new(usage.for_archive(place));
    });
}

/// Lists an archive's restore points, without those that `loss` affects. Only base backups that are
/// new since the last listing are read.
fn list_restore_points(
    target: Target<'_>,
    archive: &Archive,
    looked: &mut ListingCache,
    loss: Option<&Loss>,
) -> Result<Listed, Error> {
    let survey = archive.survey(loss)?;
    let mut stored = Stored::default();
    survey.objects.iter().for_each(|found| stored.add(&found.name, found.bytes));
    let names: BTreeMap<u64, ListedObject> = survey
        .objects
        .iter()
        .filter(|found| found.name.ends_with(".base"))
        .map(|found| (id_of(&found.name, found.bytes), found.clone()))
        .collect();
    let mut bases: Vec<_> =
        looked.points.bases.iter().filter(|base| names.contains_key(&base.id)).copied().collect();
    let known: std::collections::BTreeSet<_> = bases.iter().map(|base| base.id).collect();
    let new = names.iter().filter(|(id, _)| !known.contains(id)).map(|(_, found)| found.clone());
    let mut new = archive.read_base_headers(new.collect())?;
    new.bases.retain(|base| !base.is_detached());
    bases.extend(new.bases.iter().map(point_of));
    looked.base_revisions.retain(|id, _| names.contains_key(id));
    for base in &new.bases {
        looked.base_revisions.insert(id_of(&base.name, base.bytes), BaseRevisions::of(base));
    }
    bases.sort_by_key(|base| (base.at, base.revision));
    let name_of = |base: &BasePoint| names.get(&base.id).map(|object| &*object.name);
    let latest = bases.last().and_then(name_of);
    let listed_timelines = by_timeline(&bases, &names);
    bases.retain(|base| {
        let at = Moment(base.at.as_millisecond());
        !loss.zip(name_of(base)).is_some_and(|(loss, name)| loss.affects_base(name, at))
    });
    let timelines = by_timeline(&bases, &names);
    looked.restarts.refresh(archive, &timelines, &names)?;
    let mut ends = BTreeMap::new();
    let mut spans = Vec::new();
    let log = survey.log_ranges();
    let histories = extents(looked, &listed_timelines, &log);
    for range in log {
        let own = timelines.get(&range.timeline);
        let Some((first, last)) = own.and_then(|own| within(own, &range)) else { continue };
        let revision = range.last.get().max(last.revision);
        let to = match looked.range_ends.get(&(range.timeline, revision)) {
            Some(to) => *to,
            None => survey.log_end_time(&range).and_then(time_of).unwrap_or(last.at),
        };
        ends.insert((range.timeline, revision), to);
        let to = to.max(last.at);
        let span = Span { from: first.at, to, first: first.revision, last: revision };
        spans.push((range.timeline, span));
    }
    let missing = looked.restarts.gaps(&survey, &timelines, &looked.base_revisions);
    let gaps = looked.restarts.date(&missing, &timelines, &spans);
    let spans = looked.restarts.join(&timelines, spans, &missing);
    looked.range_ends = ends;
    let newest_base = bases.last().and_then(name_of);
    let cursor = newest_base.and_then(|base| survey.cursor_after(base));
    let has_hole = latest.is_some_and(|latest| {
        let is_usable = newest_base.is_some_and(|base| timeline_of(base) == timeline_of(latest));
        cursor.filter(|_| is_usable).map(|cursor| cursor.last()) < survey.highest_revision(latest)
    });
    let newest_base = bases.last().and_then(|base| names.get(&base.id));
    let listing = deletions::Listing { archive, survey: &survey, newest_base, has_hole };
    let lacks_data = looked.deletions.check(target, &listing)?;
    let has_lost_objects = loss.is_some_and(|loss| survey.lacks_object_of(loss));
    looked.charged_objects = survey.objects.len();
    looked.log = cursor.map(|cursor| FollowedLog {
        archive: archive.clone(),
        cursor,
        checked_at: Instant::now(),
        has_stalled: false,
    });
    let points = ArchivePoints {
        spans,
        gaps,
        names: archive.named_points().unwrap_or_default(),
        stored,
        unreadable: new.unreadable.len(),
        is_encrypted: archive.is_encrypted(),
        bases: Arc::new(bases),
    };
    Ok(Listed { points, histories, lacks_data, has_lost_objects })
}

/// The revisions that the base backups and the change log contain, by history.
fn extents(
    cache: &ListingCache,
    timelines: &BasesByTimeline,
    log: &[LogRange],
) -> Vec<Vec<Extent>> {
    let mut extents = Vec::new();
    for range in log {
        let (first, last) = (range.first.get(), range.last.get());
        extents.push((range.timeline, Extent { first, last, base_at: None }));
    }
    for (timeline, bases) in timelines {
        for base in bases {
            let compact = cache.base_revisions.get(&base.id).and_then(|base| base.compact);
            let first = compact.unwrap_or_default().get();
            extents
                .push((*timeline, Extent { first, last: base.revision, base_at: Some(base.at) }));
        }
    }
    cache.restarts.by_history(extents)
}

/// Returns the first and last base backup from which the change log `range` continues.
fn within(bases: &[BasePoint], range: &LogRange) -> Option<(BasePoint, BasePoint)> {
    let before = range.first.get().saturating_sub(1);
    let mut within =
        bases.iter().filter(|base| (before..=range.last.get()).contains(&base.revision));
    let first = *within.next()?;
    Some((first, within.next_back().copied().unwrap_or(first)))
}

fn point_of(base: &BaseEntry) -> BasePoint {
    let facts = &base.header.facts;
    BasePoint {
        id: id_of(&base.name, base.bytes),
        at: time_of(facts.state_at).unwrap_or_default(),
        revision: facts.last.get(),
        size: facts.logical_bytes,
        new_bytes: facts.new_bytes.saturating_add(base.bytes),
        erased: facts.has_erased,
    }
}

/// Hashes an object's name and size to a short ID, to save memory for archives with many base
/// backups. An object whose size has changed is read again.
fn id_of(name: &str, bytes: u64) -> u64 {
    let digest = blake3::hash(format!("{name} {bytes}").as_bytes());
    let (first, _) = digest.as_bytes().split_first_chunk().unwrap_or((&[0; 8], &[]));
    u64::from_le_bytes(*first)
}

fn time_of(moment: Moment) -> Option<Timestamp> {
    Timestamp::from_millisecond(moment.0).ok()
}
