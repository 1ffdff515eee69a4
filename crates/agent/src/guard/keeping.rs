//! Maintains the job history. A job run is saved on this host immediately, and in each archive as
//! soon as the archive is reachable.

use super::{Level, Ward};
use crate::records::{self, Record, now};
use crate::surroundings::{Look, other_owners, warnings};
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

/// Interval between retries of job runs that an archive has not received.
const DELIVER_EVERY: SignedDuration = SignedDuration::from_secs(30);
/// Interval between full synchronizations and cleanups of the job history.
const TIDY_EVERY: SignedDuration = SignedDuration::from_hours(6);
/// How far back a synchronization searches for undelivered job runs and for runs of other agents.
const BACK: SignedDuration = SignedDuration::from_hours(7 * 24);
/// Tolerated clock skew. Job runs of other hosts that are dated further in the future are ignored.
const CLOCKS_DIFFER: SignedDuration = SignedDuration::from_hours(1);
/// Maximum time for which an unresponsive archive is skipped.
const AWAY_MAX: Duration = Duration::from_secs(600);

/// For each archive URL, the earliest slot whose job runs the archive may not have.
#[derive(Debug, Default)]
pub(super) struct Owed(Mutex<BTreeMap<String, Timestamp>>);

impl Owed {
    fn all(&self) -> BTreeMap<String, Timestamp> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn add(&self, place: &str, slot: Timestamp) {
        let mut owed = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let first = owed.entry(place.to_owned()).or_insert(slot);
        *first = slot.min(*first);
    }

    /// Marks the job runs from `slot` onwards as delivered, unless an earlier slot was added in the
    /// meantime.
    fn remove(&self, place: &str, slot: Timestamp) {
        let mut owed = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if owed.get(place) == Some(&slot) {
            owed.remove(place);
        }
    }
}

/// Archives that failed to open, each with the error and the time until which it is skipped. The
/// delay is five times the duration of the failed attempt, up to [`AWAY_MAX`].
#[derive(Debug, Default)]
pub(super) struct Away(Mutex<BTreeMap<String, (String, Instant)>>);

impl Away {
    pub(super) fn why(&self, place: &str, now: Instant) -> Option<String> {
        let mut away = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        away.retain(|_, (_, until)| *until > now);
        away.get(place).map(|(why, _)| why.clone())
    }

    pub(super) fn add(&self, place: &str, why: &str, took: Duration, now: Instant) {
        let until = now + took.saturating_mul(5).min(AWAY_MAX);
        let mut away = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        away.insert(place.to_owned(), (why.to_owned(), until));
    }
}

/// Saves a job run on this host and in each archive. An archive that fails now is retried later.
pub(super) fn keep(ward: &Ward, record: &Record) {
    if let Err(fault) = records::put(&ward.own, record) {
        let text = format!("cannot save the job run in the local job history: {fault}");
        ward.say(Level::Warning, Some(&record.job), text);
    }
    for archive in &ward.cluster.archives {
        let kept = ward.open(archive).and_then(|archive| {
            records::put(archive.store(), record).map_err(|fault| fault.to_string())
        });
        if let Err(fault) = kept {
            ward.owed.add(&archive.place, record.slot);
            let text = format!(
                "cannot save the job run in archive {} (will retry): {fault}",
                archive.place
            );
            ward.say(Level::Info, Some(&record.job), text);
        }
    }
}

/// Job history retention in seconds. Shared by all clusters, so that a reload can change it while
/// they run.
#[derive(Clone, Debug)]
pub(super) struct HowLong(Arc<AtomicI64>);

impl HowLong {
    pub(super) fn new(time: Duration) -> Self {
        let this = Self(Arc::default());
        this.set(time);
        this
    }

    pub(super) fn set(&self, time: Duration) {
        let seconds = i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
        self.0.store(seconds, Ordering::Relaxed);
    }

    fn get(&self) -> SignedDuration {
        SignedDuration::from_secs(self.0.load(Ordering::Relaxed))
    }
}

/// Timers for the periodic maintenance of the job history.
#[derive(Debug, Default)]
pub(super) struct Keeping {
    delivered: Option<Timestamp>,
    /// Time of the last cleanup, and the retention that it used.
    tidied: Option<(Timestamp, SignedDuration)>,
}

impl Keeping {
    /// Runs the maintenance tasks that are due.
    pub(super) fn look_after(&mut self, ward: &Ward) {
        let now = now();
        let is_due = |last: Option<Timestamp>, every| {
            // A timestamp in the future, from a clock that was ahead, must not block maintenance.
            last.is_none_or(|at| at > now || now.duration_since(at) >= every)
        };
        if is_due(self.delivered, DELIVER_EVERY) {
            self.delivered = Some(now);
            deliver(ward);
        }
        let keep = ward.keep_records.get();
        let tidied = self.tidied.filter(|(_, kept)| *kept == keep);
        if is_due(tidied.map(|(at, _)| at), TIDY_EVERY) {
            self.tidied = Some((now, keep));
            look_around(ward);
            tidy(ward, now, keep);
        }
    }
}

/// Copies undelivered job runs to archives that are reachable again.
fn deliver(ward: &Ward) {
    for (place, slot) in ward.owed.all() {
        let archive = ward.cluster.archives.iter().find(|archive| archive.place == place);
        let Some(Ok(archive)) = archive.map(|archive| ward.open(archive)) else { continue };
        let cluster = &ward.cluster.name;
        if let Ok(copied) = records::copy_missing(&ward.own, archive.store(), cluster, slot) {
            ward.owed.remove(&place, slot);
            if copied > 0 {
                ward.say(
                    Level::Info,
                    None,
                    format!("copied delayed job runs to archive {place}: {copied}"),
                );
            }
        }
    }
}

/// Copies missing job runs to the archives, imports the runs of other agents, and deletes expired
/// runs.
fn tidy(ward: &Ward, now: Timestamp, keep: SignedDuration) {
    let cluster = &ward.cluster.name;
    let back = |time| now.checked_sub(time).unwrap_or(Timestamp::UNIX_EPOCH);
    let (from, before) = (back(BACK), back(keep));
    let own = &ward.own;
    let mut tidied = records::remove_before(own, cluster, before).map(drop);
    tidied = tidied.and(records::remove_before(&ward.heard, cluster, before).map(drop));
    for archive in &ward.cluster.archives {
        let Ok(archive) = ward.open(archive) else { continue };
        let copied = records::copy_missing(own, archive.store(), cluster, from);
        tidied = tidied.and(copied.map(drop));
        tidied = tidied.and(records::remove_before(archive.store(), cluster, before).map(drop));
        match records::newest(archive.store(), cluster, from) {
            Ok(found) => found.into_iter().for_each(|record| hear(ward, record)),
            Err(fault) => tidied = tidied.and(Err(fault)),
        }
    }
    if let Err(error) = ward.requests.tidy(SystemTime::now()) {
        ward.say(
            Level::Info,
            None,
            format!("cannot remove old replies to on-demand job requests: {error}"),
        );
    }
    if let Err(fault) = tidied {
        ward.say(
            Level::Info,
            None,
            format!("cannot synchronize or clean up the job history: {fault}"),
        );
    }
}

/// Applies a job run of another agent, and caches it locally for the dashboard.
///
/// Anyone with write access to the archive controls the record. Its fields are therefore checked
/// before they become part of a local path, and its command and remedy are never offered in an
/// alert.
pub(super) fn hear(ward: &Ward, record: Record) {
    let now = now();
    let soon = now.checked_add(CLOCKS_DIFFER).unwrap_or(Timestamp::MAX);
    let is_plain = record.agent.bytes().all(|byte| byte.is_ascii_alphanumeric());
    let is_of_cluster = record.cluster == ward.cluster.name && is_plain;
    if record.agent == ward.agent.id || !is_of_cluster || record.slot.max(record.ended) > soon {
        return;
    }
    let is_known = ward.state(|state| match state.jobs.get_mut(&record.job) {
        Some(job) => {
            let reason = record.reason.as_deref().and_then(|why| why.lines().next());
            let reason = reason.map(|why| format!("{why} (reported by {})", record.host));
            let told = Record { reason, command: Vec::new(), ..record.clone() };
            job.hear(told.not_later_than(now), false);
            true
        }
        None => false,
    });
    if is_known {
        let _ = records::put_missing(&ward.heard, &record);
    }
}

fn look_around(ward: &Ward) {
    let at_rest = crate::files::at_rest_config();
    let other_owners = |archive: &_| other_owners(archive, || ward.open(archive).ok());
    let look = Look { at_rest: at_rest.as_deref(), other_owners: &other_owners, disk: &disk };
    let found = warnings(&ward.cluster, look);
    ward.state(|state| state.surroundings = found);
}

/// Returns the device ID of `path`, or of its nearest existing ancestor.
fn disk(path: &Path) -> Option<u64> {
    path.ancestors().find_map(|path| std::fs::metadata(path).ok()).map(|found| found.dev())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn whoever_has_hung_is_not_waited_for_again_so_soon() {
        let (away, now) = (Away::default(), Instant::now());
        let second = Duration::from_secs(1);
        away.add("/hangs", "why", 120 * second, now);
        away.add("/gone", "why", Duration::ZERO, now);
        assert_eq!(away.why("/gone", now), None);
        assert_eq!(away.why("/hangs", now + 599 * second).as_deref(), Some("why"));
        assert_eq!(away.why("/hangs", now + 600 * second), None);
    }

    #[test]
    fn what_is_owed_is_owed_from_the_first_slot_until_all_is_delivered() {
        let owed = Owed::default();
        owed.add("/a", at(5));
        owed.add("/a", at(7));
        owed.add("/b", at(7));
        let seen = owed.all();
        assert_eq!(seen["/a"], at(5));
        // A run of an earlier slot finishes during the delivery.
        owed.add("/a", at(3));
        seen.iter().for_each(|(place, slot)| owed.remove(place, *slot));
        assert_eq!(owed.all(), BTreeMap::from([("/a".to_owned(), at(3))]));
    }
}
