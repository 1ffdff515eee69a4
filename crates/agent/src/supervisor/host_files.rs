//! Follows the check of an archive's host files.
//!
//! `save-files` checks the files of all hosts, and leaves its result in the state directory, whether
//! the agent, `init` or an administrator has run it. This thread reads that result, and requests the
//! job early if the result may be out of date.

use super::context::ClusterContext;
use super::requests::JobRequest;
use crate::jobs::records::now;
use crate::state::evidence::is_bucket;
use crate::state::host_files::CheckedHostFiles;
use jiff::Timestamp;
use rekindle_config::{Archive, is_same_location};
use rekindle_os::fs::read_small;
use rekindle_protocol::host_files::HostFilesCheck;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// Interval for reading the result, and for listing the host files in a directory.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// While there is a gap, object storage is listed at intervals of the gap's age divided by this
/// value. A gap that stays therefore costs about 20 requests, and then none besides the job's.
const LIST_AGE_DIVISOR: u32 = 4;
const LIST_INTERVAL_MIN: Duration = Duration::from_secs(20);
const LIST_INTERVAL_MAX: Duration = Duration::from_secs(15 * 60);
/// Two hosts whose files differ at every save would make each other save without end. So the pause
/// after a change doubles, until no change has followed it for [`QUIET_TIME`].
const PAUSE_MIN: Duration = Duration::from_millis(500);
const QUIET_TIME: Duration = Duration::from_secs(60);

/// Follows the check until the agent stops.
pub(super) fn watch(context: &ClusterContext, archive: &Archive) {
    let mut watcher = Watcher {
        context,
        archive,
        job: format!("files-{}", archive.name),
        started_at: now(),
        opened: None,
        listed_at: Instant::now(),
        listed: None,
        last_change: None,
        members: BTreeSet::new(),
        has_requested: false,
    };
    loop {
        watcher.poll();
        if context.stop.wait(POLL_INTERVAL) {
            return;
        }
    }
}

struct Watcher<'a> {
    context: &'a ClusterContext,
    archive: &'a Archive,
    job: String,
    started_at: Timestamp,
    opened: Option<rekindle_archive::Archive>,
    listed_at: Instant,
    /// The hosts' newest objects in the last listing.
    listed: Option<Vec<String>>,
    /// When a listing last showed a change, and the pause until the next listing.
    last_change: Option<(Instant, Duration)>,
    /// The peer URLs in the last member list that a health check found.
    members: BTreeSet<String>,
    has_requested: bool,
}

impl Watcher<'_> {
    fn read_result(&self, has_run: bool) -> Option<CheckedHostFiles> {
        let (context, place) = (self.context, &self.archive.place);
        let bytes = read_small(HostFilesCheck::path(&context.directory, &self.archive.name)).ok();
        let check = bytes.and_then(|bytes| serde_json::from_slice::<HostFilesCheck>(&bytes).ok());
        let check =
            check.filter(|it| is_same_location(&it.archive, place) && !context.stop.is_set());
        // Other hosts may have closed a gap since, for example after `init` on the first host.
        let check =
            check.filter(|it| it.gaps.is_empty() || has_run || it.checked_at >= self.started_at);
        context.with_state(|state| {
            if let Some(check) = check {
                state.apply_host_files(place, check);
            }
            state.checked_host_files(place).cloned()
        })
    }

    fn poll(&mut self) {
        let (is_busy, has_run, period, members) = self.context.with_state(|state| {
            let job = state.jobs.get(&self.job);
            (
                state.paused.is_some() || job.is_none_or(|job| job.running_since.is_some()),
                job.is_some_and(|job| !job.run_counts.is_empty()),
                job.map_or(Duration::MAX, |job| job.period),
                state
                    .health
                    .report
                    .members
                    .iter()
                    .flat_map(|it| it.peer_urls.clone())
                    .collect::<BTreeSet<_>>(),
            )
        });
        let known = self.read_result(has_run);
        if is_busy {
            return;
        }
        let have_members_changed =
            !members.is_empty() && !self.members.is_empty() && self.members != members;
        if !members.is_empty() {
            self.members = members;
        }
        let is_old = known.as_ref().is_none_or(|it| age(it.check.checked_at) > period);
        let needs_first_run = is_old && !has_run && !self.has_requested;
        let have_files_changed = known.is_some_and(|known| self.have_files_changed(&known, period));
        if (needs_first_run || have_members_changed || have_files_changed)
            && !self.context.stop.is_set()
        {
            let request =
                JobRequest { asked: now(), job: Some(self.job.clone()), ..JobRequest::default() };
            // A failing disk has its own alert, and the job still runs on its schedule.
            self.has_requested |= request.submit(&self.context.directory).is_ok();
        }
    }

    /// Whether a listing that is due shows for the first time that a host has saved since the check.
    fn have_files_changed(&mut self, known: &CheckedHostFiles, period: Duration) -> bool {
        if self.last_change.is_some_and(|(at, pause)| at.elapsed() < pause) {
            return false;
        }
        if is_bucket(&self.archive.place) {
            let interval = list_interval(age(known.since), period);
            if known.check.gaps.is_empty()
                || interval.is_none_or(|it| self.listed_at.elapsed() < it)
            {
                return false;
            }
        }
        self.listed_at = Instant::now();
        let opened = self.opened.take().or_else(|| self.context.archives.open(self.archive).ok());
        // The jobs and the listing of the restore points report an unreachable archive.
        let Some(Ok(newest)) = opened.as_ref().map(rekindle_archive::Archive::newest_host_files)
        else {
            return false;
        };
        self.opened = opened;
        let objects: Vec<_> = newest.into_values().map(|object| object.name).collect();
        let is_news = objects != known.check.objects && self.listed.as_ref() != Some(&objects);
        // A prune keeps each host's newest files, so something else has deleted them.
        if is_news && objects.len() < known.check.objects.len() {
            self.context.with_state(|state| {
                let listing = state.listings.entry(self.archive.place.clone()).or_default();
                listing.deletions.has_failed_probe = true;
            });
        }
        self.listed = Some(objects);
        if is_news {
            let recent = self.last_change.filter(|(at, pause)| at.elapsed() < *pause + QUIET_TIME);
            let pause = recent.map_or(PAUSE_MIN, |(_, pause)| (pause * 2).min(LIST_INTERVAL_MAX));
            self.last_change = Some((Instant::now(), pause));
        }
        is_news
    }
}

fn age(time: Timestamp) -> Duration {
    Duration::try_from(now().duration_since(time)).unwrap_or_default()
}

/// The interval between listings of object storage for a gap of this age. `None` once the job's own
/// `period` is as good.
fn list_interval(age: Duration, period: Duration) -> Option<Duration> {
    let interval = (age / LIST_AGE_DIVISOR).clamp(LIST_INTERVAL_MIN, LIST_INTERVAL_MAX);
    (interval < period).then_some(interval)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_that_stays_costs_few_listings_with_the_default_schedule() {
        let period = Duration::from_secs(15 * 60);
        let next = |age: &Duration| Some(*age + list_interval(*age, period)?);
        let listings = std::iter::successors(Some(Duration::ZERO), next).take(100).count();
        assert!((10..=25).contains(&listings), "{listings}");
    }
}
