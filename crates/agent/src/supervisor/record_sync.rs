//! Maintains the job history. A job run is saved on this host immediately, and in each archive as
//! soon as the archive is reachable.

use super::context::ClusterContext;
use crate::jobs::records::{self, Record, now};
use crate::log::Level;
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use rekindle_archive::{Store, StoreError};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime};

/// Interval between retries of job runs that an archive has not received.
const DELIVERY_INTERVAL: SignedDuration = SignedDuration::from_secs(30);
/// Interval between full synchronizations and cleanups of the job history.
const SYNC_INTERVAL: SignedDuration = SignedDuration::from_hours(6);
/// How far back a synchronization searches for undelivered job runs and for runs of other agents.
pub(super) const SYNC_LOOKBACK: SignedDuration = SignedDuration::from_hours(7 * 24);
/// Tolerated clock skew. Job runs of other hosts that are dated further in the future are ignored.
const CLOCK_SKEW_MAX: SignedDuration = SignedDuration::from_hours(1);

/// One cluster's job history on this host.
pub(super) struct RecordStore {
    /// Job runs of this agent.
    pub local: Store,
    /// Copies of other agents' job runs. Used only for display, never for scheduling.
    remote: Store,
    /// Job runs of this agent that are not in the archives yet.
    pending: PendingRecords,
    retention: HistoryRetention,
}

impl RecordStore {
    /// Opens the job history in a cluster's state directory.
    pub(super) fn open(directory: &Path, retention: HistoryRetention) -> Result<Self, StoreError> {
        Ok(Self {
            local: Store::directory(directory)?,
            remote: Store::directory(&directory.join(records::REMOTE_RECORDS_DIR))?,
            pending: PendingRecords::default(),
            retention,
        })
    }

    /// Creates a job history in memory, for a cluster without a state directory.
    pub(super) fn in_memory(retention: HistoryRetention) -> Result<Self, StoreError> {
        let (local, remote) = (Store::memory()?, Store::memory()?);
        Ok(Self { local, remote, pending: PendingRecords::default(), retention })
    }
}

/// For each archive URL, the earliest scheduled time whose job runs the archive may not have.
#[derive(Debug, Default)]
struct PendingRecords(Mutex<BTreeMap<String, Timestamp>>);

impl PendingRecords {
    fn all(&self) -> BTreeMap<String, Timestamp> {
        self.0.lock().clone()
    }

    fn add(&self, place: &str, slot: Timestamp) {
        let mut pending = self.0.lock();
        let first = pending.entry(place.to_owned()).or_insert(slot);
        *first = slot.min(*first);
    }

    /// Marks the job runs scheduled from `slot` onwards as delivered to the archive at `place`,
    /// unless an earlier run was added in the meantime.
    fn remove(&self, place: &str, slot: Timestamp) {
        let mut pending = self.0.lock();
        if pending.get(place) == Some(&slot) {
            pending.remove(place);
        }
    }
}

/// Saves a job run on this host and in each archive. An archive that fails now is retried later.
pub(super) fn save_record(context: &ClusterContext, record: &Record) {
    if let Err(fault) = records::put(&context.records.local, record) {
        let text = format!("cannot save the job run in the local state directory: {fault}");
        context.log(Level::Warning, Some(&record.job), text);
    }
    for archive in &context.cluster.archives {
        let kept = context.archives.open(archive).and_then(|archive| {
            records::put(archive.store(), record).map_err(|fault| fault.to_string())
        });
        if let Err(fault) = kept {
            context.records.pending.add(&archive.place, record.slot);
            let text = format!(
                "cannot save the job run in archive {} (will retry): {fault}",
                archive.place
            );
            context.log(Level::Info, Some(&record.job), text);
        }
    }
}

/// Job history retention in seconds. Shared by all clusters, so that a reload can change it while
/// they run.
#[derive(Clone, Debug)]
pub(super) struct HistoryRetention(Arc<AtomicI64>);

impl HistoryRetention {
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
pub(super) struct RecordSync {
    last_delivery: Option<Timestamp>,
    /// Time of the last cleanup, and the retention that it used.
    last_cleanup: Option<(Timestamp, SignedDuration)>,
}

impl RecordSync {
    /// Runs the maintenance tasks that are due.
    pub(super) fn run_due(&mut self, context: &ClusterContext) {
        let now = now();
        let is_due = |last: Option<Timestamp>, every| {
            // A timestamp in the future, from a clock that was ahead, must not block maintenance.
            last.is_none_or(|at| at > now || now.duration_since(at) >= every)
        };
        if is_due(self.last_delivery, DELIVERY_INTERVAL) {
            self.last_delivery = Some(now);
            deliver_pending(context);
        }
        let keep = context.records.retention.get();
        let tidied = self.last_cleanup.filter(|(_, kept)| *kept == keep);
        if is_due(tidied.map(|(at, _)| at), SYNC_INTERVAL) {
            self.last_cleanup = Some((now, keep));
            sync_and_expire(context, now, keep);
        }
    }
}

/// Copies undelivered job runs to archives that are reachable again.
fn deliver_pending(context: &ClusterContext) {
    for (place, slot) in context.records.pending.all() {
        let archive = context.cluster.archives.iter().find(|archive| archive.place == place);
        let Some(Ok(archive)) = archive.map(|archive| context.archives.open(archive)) else {
            continue;
        };
        let cluster = &context.cluster.name;
        if let Ok(copied) =
            records::copy_missing(&context.records.local, archive.store(), cluster, slot)
        {
            context.records.pending.remove(&place, slot);
            if copied > 0 {
                context.log(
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
fn sync_and_expire(context: &ClusterContext, now: Timestamp, keep: SignedDuration) {
    let cluster = &context.cluster.name;
    let back = |time| now.checked_sub(time).unwrap_or(Timestamp::UNIX_EPOCH);
    let (from, before) = (back(SYNC_LOOKBACK), back(keep));
    let own = &context.records.local;
    let mut tidied = records::remove_before(own, cluster, before).map(drop);
    tidied = tidied.and(records::remove_before(&context.records.remote, cluster, before).map(drop));
    for archive in &context.cluster.archives {
        let place = &archive.place;
        let Ok(archive) = context.archives.open(archive) else { continue };
        let copied = records::copy_missing(own, archive.store(), cluster, from);
        tidied = tidied.and(copied.map(drop));
        tidied = tidied.and(records::remove_before(archive.store(), cluster, before).map(drop));
        match records::latest_per_job(archive.store(), cluster, from) {
            Ok(found) => found.into_iter().for_each(|record| import_record(context, place, record)),
            Err(fault) => tidied = tidied.and(Err(fault)),
        }
    }
    if let Err(error) = context.requests.remove_stale(SystemTime::now()) {
        context.log(
            Level::Info,
            None,
            format!("cannot remove old replies to on-demand job requests: {error}"),
        );
    }
    if let Err(fault) = tidied {
        context.log(
            Level::Info,
            None,
            format!("cannot synchronize or clean up the stored job runs: {fault}"),
        );
    }
}

/// Applies another agent's job run from the archive at `place`, and caches it locally for the
/// dashboard.
///
/// Anyone with write access to the archive controls the record. Its fields are therefore checked
/// before they become part of a local path, and its command and remedy are never offered in an
/// alert.
pub(super) fn import_record(context: &ClusterContext, place: &str, record: Record) {
    let now = now();
    let soon = now.checked_add(CLOCK_SKEW_MAX).unwrap_or(Timestamp::MAX);
    let is_plain = record.agent.bytes().all(|byte| byte.is_ascii_alphanumeric());
    let is_of_cluster = record.cluster == context.cluster.name && is_plain;
    if record.agent == context.agent.id || !is_of_cluster || record.slot.max(record.ended) > soon {
        return;
    }
    let Some(job) = context.jobs.iter().find(|job| job.name == record.job) else { return };
    let _ = records::put_missing(&context.records.remote, &record);
    let reason = record.reason.as_deref().and_then(|why| why.lines().next());
    let reason = reason.map(|why| format!("{why} (reported by {})", record.host));
    let record = Record { reason, command: Vec::new(), ..record }.not_later_than(now);
    context.with_state(|state| state.apply_shared_run(job, place, record));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn pending_records_track_earliest_slot() {
        let pending = PendingRecords::default();
        pending.add("/a", at(5));
        pending.add("/a", at(7));
        pending.add("/b", at(7));
        let seen = pending.all();
        assert_eq!(seen["/a"], at(5));
        // A run of an earlier slot finishes during the delivery.
        pending.add("/a", at(3));
        seen.iter().for_each(|(place, slot)| pending.remove(place, *slot));
        assert_eq!(pending.all(), BTreeMap::from([("/a".to_owned(), at(3))]));
    }
}
