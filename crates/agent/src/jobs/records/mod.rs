//! The job history: one record per job run, stored on this host and in the archives.
//!
//! ```text
//! records/<cluster>/<day>/<time>-<job>/<attempt>.claim (an agent started the run)
//! records/<cluster>/<day>/<time>-<job>/<attempt>-<agent>.claim (the same, in single-writer mode)
//! records/<cluster>/<day>/<time>-<job>/<attempt>-<agent>.json (result of the run)
//! ```
//!
//! The day and time are those of the slot (the scheduled time), in UTC. No backup data depends on
//! these objects.

mod record;

pub use record::{AgentIdentity, JobFailure, JobRun, Outcome, Record};

use super::claims::{Attempt, Attempts};
use jiff::{SignedDuration, Timestamp};
use record::FORMAT;
use rekindle_archive::{ListedObject, Store, StoreError, StoreErrorKind};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

const FOLDER: &str = "records";
/// Number of recent scheduled runs per job that are read to determine the job's status.
const RECENT_SLOTS: usize = 3;
/// Maximum number of days that one query searches.
const DAYS_MAX: usize = 400;
/// Maximum size of a stored record, in bytes.
const BYTES_MAX: u64 = 1 << 20;

/// Returns the current time, truncated to milliseconds.
pub fn now() -> Timestamp {
    let now = Timestamp::now();
    Timestamp::from_millisecond(now.as_millisecond()).unwrap_or(now)
}

#[derive(Serialize, Deserialize)]
struct ClaimFile {
    format: u32,
    agent: String,
    host: String,
    claimed: Timestamp,
}

impl Record {
    fn object_name(&self) -> String {
        let run = JobRun {
            cluster: self.cluster.clone(),
            job: self.job.clone(),
            slot: self.slot,
            attempt: self.attempt,
        };
        format!("{}/{}-{}.json", run.folder(), self.attempt, self.agent)
    }
}

impl JobRun {
    fn folder(&self) -> String {
        let at = self.slot.strftime("%Y%m%d/%H%M%S%.3f");
        format!("{FOLDER}/{}/{at}-{}", self.cluster, self.job)
    }

    /// Reserves the attempt for this agent by creating a claim object, which only one agent can
    /// create. Returns whether this agent owns the attempt.
    ///
    /// # Errors
    /// Fails if the claim cannot be written.
    pub fn claim(
        &self,
        store: &Store,
        agent: &AgentIdentity,
        now: Timestamp,
    ) -> Result<bool, StoreError> {
        let AgentIdentity { id, host } = agent.clone();
        let claim = ClaimFile { format: FORMAT, agent: id, host, claimed: now };
        if store.is_single_writer() {
            // The storage cannot decide a race for one name. Each agent writes its own claim and
            // then lists, so of two agents at least one sees the other and withdraws.
            let stem = format!("{}/{}-", self.folder(), self.attempt);
            let own = format!("{stem}{}.claim", agent.id);
            match store.create(&own, to_json(&claim)) {
                Err(fault) if fault.kind == StoreErrorKind::Exists => {}
                created => created?,
            }
            let is_rival = |it: &ListedObject| it.name.starts_with(&stem) && it.name != own;
            return Ok(!store.list(&self.folder())?.iter().any(is_rival));
        }
        let name = format!("{}/{}.claim", self.folder(), self.attempt);
        match store.create(&name, to_json(&claim)) {
            Err(fault) if fault.kind == StoreErrorKind::Exists => Ok(false),
            created => created.map(|()| true),
        }
    }
}

fn to_json(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = serde_json::to_vec_pretty(value).unwrap_or_default();
    bytes.push(b'\n');
    bytes
}

/// Reads the attempts that have the job and scheduled time of `run`. Objects that cannot be parsed
/// are skipped.
///
/// # Errors
/// Fails if the attempts cannot be listed or read.
pub(crate) fn attempts(store: &Store, run: &JobRun) -> Result<Attempts, StoreError> {
    read_attempts(store, &store.list(&run.folder())?)
}

fn read_attempts(store: &Store, listed: &[ListedObject]) -> Result<Attempts, StoreError> {
    let mut attempts = Attempts::new();
    for listed in listed {
        let stem = listed.name.rsplit('/').next().unwrap_or_default();
        let number = stem.split(['.', '-']).next().and_then(|number| number.parse().ok());
        let Some(number) = number.filter(|number| *number > 0) else { continue };
        let bytes = match store.read(&listed.name, BYTES_MAX) {
            Err(fault) if fault.kind == StoreErrorKind::NotFound => continue,
            read => read?,
        };
        let found = match stem.ends_with(".claim") {
            true => serde_json::from_slice(&bytes).ok().map(|claim: ClaimFile| Attempt {
                agent: claim.agent,
                claimed_at: claim.claimed,
                ended: None,
            }),
            false => serde_json::from_slice(&bytes).ok().map(|record: Record| Attempt {
                agent: record.agent,
                claimed_at: record.began,
                ended: Some((record.outcome, record.ended)),
            }),
        };
        if let Some(found) = found {
            let known = attempts.entry(number).or_insert_with(|| found.clone());
            // A record takes precedence over a claim, and a success over any other result.
            let is_more = |outcome| {
                !matches!(known.ended, Some((Outcome::Done, _))) || outcome == Outcome::Done
            };
            if found.ended.is_some_and(|(outcome, _)| is_more(outcome)) {
                *known = found;
            }
        }
    }
    Ok(attempts)
}

/// Selects the claims (agents' reservations of job runs) that [`find_unfinished`] considers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClaimWindow {
    /// Earliest scheduled time to search, in addition to the days from `since` onwards.
    pub first_slot: Timestamp,
    /// Job runs that were reserved (claimed) at or before this time are considered abandoned.
    pub since: Timestamp,
    /// The current time.
    pub now: Timestamp,
}

/// Finds another agent's attempt at the same job, for a different scheduled time, that has no
/// recorded result yet and so may still be running. Days between `claimed.first_slot` and
/// `claimed.since` are not searched, because no such attempt can be scheduled there.
///
/// # Errors
/// Fails if the job history cannot be listed or read.
pub(crate) fn find_unfinished(
    store: &Store,
    run: &JobRun,
    me: &str,
    claimed: ClaimWindow,
) -> Result<Option<Attempt>, StoreError> {
    let ClaimWindow { first_slot: first, since, now } = claimed;
    let day = SignedDuration::from_hours(24);
    // Search one day ahead, because another agent's clock may be ahead.
    let until = run.slot.max(now).checked_add(day).unwrap_or(Timestamp::MAX);
    let moments = std::iter::successors(Some(since), |at| at.checked_add(day).ok());
    let moments = moments.take_while(|at| *at <= until).chain([first, run.slot, until]);
    let days: BTreeSet<_> = moments.map(|at| at.strftime("%Y%m%d").to_string()).collect();
    let (own, mut slots) = (run.folder(), BTreeMap::<String, Vec<ListedObject>>::new());
    for day in days {
        for found in store.list(&format!("{FOLDER}/{}/{day}", run.cluster))? {
            let folder = folder_of(&found.name);
            let job = folder.rsplit('/').next().and_then(|name| name.split_once('-'));
            if folder != own && job.is_some_and(|(_, job)| job == run.job) {
                slots.entry(folder.to_owned()).or_default().push(found);
            }
        }
    }
    for listed in slots.values_mut() {
        let ended: BTreeSet<_> =
            listed.iter().filter_map(|it| record_attempt_number(&it.name)).collect();
        listed.retain(|it| {
            claim_attempt_number(&it.name).is_some_and(|attempt| !ended.contains(attempt))
        });
        let mut claims = read_attempts(store, listed)?.into_values();
        let found = claims.find(|it| it.agent != me && it.claimed_at > since);
        if found.is_some() {
            return Ok(found);
        }
    }
    Ok(None)
}

/// Returns the attempt number in the name of a claim object, with which an agent reserves a job
/// run.
fn claim_attempt_number(name: &str) -> Option<&str> {
    name.rsplit('/').next()?.strip_suffix(".claim")
}

/// Returns the attempt number in the name of a record object.
fn record_attempt_number(name: &str) -> Option<String> {
    let (attempt, _) = name.rsplit('/').next()?.strip_suffix(".json")?.split_once('-')?;
    Some(attempt.to_owned())
}

/// Like [`put`], but first checks whether the record exists, which is cheaper than writing it.
///
/// # Errors
/// Fails if the run's folder cannot be listed or the record cannot be written.
pub(crate) fn put_missing(store: &Store, record: &Record) -> Result<(), StoreError> {
    let name = record.object_name();
    let exists = store.list(folder_of(&name))?.iter().any(|found| found.name == name);
    if exists { Ok(()) } else { put(store, record) }
}

/// Reads the records that have the job and scheduled time of `run`. Unreadable records are skipped.
///
/// # Errors
/// Fails if the run's folder cannot be listed.
pub(crate) fn read_slot(store: &Store, run: &JobRun) -> Result<Vec<Record>, StoreError> {
    let mut listed = store.list(&run.folder())?;
    listed.retain(|found| found.name.ends_with(".json"));
    let read = store.read_starts(listed, BYTES_MAX).into_iter();
    Ok(read.filter_map(|bytes| serde_json::from_slice(&bytes.ok()?).ok()).collect())
}

/// Stores a record, unless the same run is already stored.
///
/// # Errors
/// Fails if the record cannot be written.
pub fn put(store: &Store, record: &Record) -> Result<(), StoreError> {
    match store.create(&record.object_name(), to_json(record)) {
        // The run is already stored with different content. Keep the existing record.
        Err(fault) if fault.kind == StoreErrorKind::Exists => Ok(()),
        created => created,
    }
}

/// Reads the records of runs scheduled from `from` onwards, oldest first, for one cluster or for
/// all.
///
/// # Errors
/// Fails if the job history cannot be listed or read.
pub fn since(
    store: &Store,
    cluster: Option<&str>,
    from: Timestamp,
) -> Result<Vec<Record>, StoreError> {
    let folder = cluster.map_or(FOLDER.to_owned(), |cluster| format!("{FOLDER}/{cluster}"));
    let mut listed = store.list(&folder)?;
    let first = from.strftime("%Y%m%d").to_string();
    listed.retain(|found| {
        found.name.ends_with(".json") && day_of(&found.name).is_some_and(|day| day >= &*first)
    });
    let mut records = Vec::new();
    for read in store.read_starts(listed, BYTES_MAX) {
        let bytes = match read {
            Err(fault) if fault.kind == StoreErrorKind::NotFound => continue,
            read => read?,
        };
        let record: Option<Record> = serde_json::from_slice(&bytes).ok();
        records.extend(record.filter(|it| it.format == FORMAT && it.slot >= from));
    }
    records.sort_by(|a, b| (a.slot, &a.job, a.attempt).cmp(&(b.slot, &b.job, b.attempt)));
    Ok(records)
}

/// Filter for a query of the job history.
#[derive(Clone, Debug)]
pub(crate) struct RecordFilter {
    /// Name of the job. A value that ends with a hyphen matches as a prefix.
    pub job: Option<String>,
    /// Required result of the run.
    pub outcome: Option<Outcome>,
    /// Earliest scheduled time, inclusive.
    pub from: Timestamp,
    /// Latest scheduled time, inclusive.
    pub to: Timestamp,
    /// Maximum number of records to return.
    pub limit: usize,
}

/// Returns a cluster's matching records, newest first, and whether more exist. Unreadable records
/// are skipped. Days are read one at a time until the limit is reached.
///
/// # Errors
/// Fails if the job history cannot be listed.
pub(crate) fn newest_first(
    store: &Store,
    cluster: &str,
    filter: &RecordFilter,
) -> Result<(Vec<Record>, bool), StoreError> {
    let is_job = |name: &str| match &filter.job {
        Some(job) if job.ends_with('-') => name.starts_with(&**job),
        Some(job) => name == job,
        None => true,
    };
    let fits = |record: &Record| {
        let is_then = (filter.from..=filter.to).contains(&record.slot);
        is_then && filter.outcome.is_none_or(|outcome| record.outcome == outcome)
    };
    let folder = format!("{FOLDER}/{cluster}");
    let first = filter.from.strftime("%Y%m%d").to_string();
    let mut found = Vec::new();
    let day_before = |at: &Timestamp| at.checked_sub(SignedDuration::from_hours(24)).ok();
    let days = std::iter::successors(Some(filter.to), day_before).take(DAYS_MAX);
    let days = days.map(|at| at.strftime("%Y%m%d").to_string());
    for day in days.take_while(|day| *day >= first) {
        let mut listed = store.list(&format!("{folder}/{day}"))?;
        listed.retain(|it| {
            let slot = folder_of(&it.name).rsplit('/').next().and_then(|name| name.split_once('-'));
            it.name.ends_with(".json") && slot.is_some_and(|(_, job)| is_job(job))
        });
        listed.reverse();
        for some in listed.chunks(filter.limit.max(1)) {
            let read = store.read_starts(some.to_vec(), BYTES_MAX).into_iter();
            let read = read.filter_map(|it| serde_json::from_slice::<Record>(&it.ok()?).ok());
            found.extend(read.filter(fits));
            if found.len() > filter.limit {
                found.truncate(filter.limit);
                return Ok((found, true));
            }
        }
    }
    Ok((found, false))
}

/// Subdirectory that caches the job runs of other agents. It is used only for display, never for
/// scheduling.
pub(crate) const REMOTE_RECORDS_DIR: &str = "heard";

/// Like [`newest_first`], but merges this host's records in `directory` with the cached records of
/// other agents.
///
/// # Errors
/// Fails if a directory cannot be opened or listed.
pub(crate) fn query_merged(
    directory: &Path,
    cluster: &str,
    filter: &RecordFilter,
) -> Result<(Vec<Record>, bool), StoreError> {
    let (mut found, mut has_more) = newest_first(&Store::directory(directory)?, cluster, filter)?;
    let remote_dir = directory.join(REMOTE_RECORDS_DIR);
    if remote_dir.is_dir() {
        let (theirs, more) = newest_first(&Store::directory(&remote_dir)?, cluster, filter)?;
        found.extend(theirs);
        found.sort_by_key(|record| Reverse((record.slot, record.ended)));
        has_more |= more || found.len() > filter.limit;
        found.truncate(filter.limit);
    }
    Ok((found, has_more))
}

/// Returns the records that determine each job's status: those of its newest [`RECENT_SLOTS`]
/// scheduled runs, and older ones back to its last success. They are sorted by end time. Unreadable
/// records are skipped.
///
/// # Errors
/// Fails if the job history cannot be listed.
pub fn latest_per_job(
    store: &Store,
    cluster: &str,
    from: Timestamp,
) -> Result<Vec<Record>, StoreError> {
    let first = from.strftime("%Y%m%d").to_string();
    let mut listed = list_from_day(store, cluster, from)?;
    listed.retain(|found| day_of(&found.name).is_some_and(|day| day >= &*first));
    let (mut records, _) = read_back_to_success(store, group_by_job(listed));
    records.sort_by_key(|record| record.ended);
    Ok(records)
}

/// Reads the new records of some jobs from one store, without reading a record twice.
#[derive(Debug, Default)]
pub(crate) struct RecordReader {
    /// Names of the objects that the last call has covered.
    seen: BTreeSet<String>,
}

impl RecordReader {
    /// Like [`latest_per_job`], for the records of `jobs` that the last call did not cover.
    ///
    /// # Errors
    /// Fails if the job history cannot be listed or read.
    pub(crate) fn read_new(
        &mut self,
        store: &Store,
        cluster: &str,
        jobs: &[&str],
        from: Timestamp,
    ) -> Result<Vec<Record>, StoreError> {
        let mut listed = group_by_job(list_from_day(store, cluster, from)?);
        listed.retain(|job, _| jobs.contains(&job.as_str()));
        let mut new: Vec<_> =
            listed.into_values().flat_map(BTreeMap::into_values).flatten().collect();
        let names = new.iter().map(|found| found.name.clone()).collect();
        new.retain(|found| !self.seen.contains(&found.name));
        let (mut records, unread) = read_back_to_success(store, group_by_job(new));
        unread.map_or(Ok(()), Err)?;
        self.seen = names;
        records.sort_by_key(|record| record.ended);
        Ok(records)
    }
}

/// Lists a cluster's job history from the day of `from` onwards.
fn list_from_day(
    store: &Store,
    cluster: &str,
    from: Timestamp,
) -> Result<Vec<ListedObject>, StoreError> {
    let folder = format!("{FOLDER}/{cluster}");
    store.list_after(&folder, &format!("{folder}/{}", from.strftime("%Y%m%d")))
}

/// Record objects by job name and by the folder of each scheduled run. These folders sort
/// chronologically.
type RecordsByJob = BTreeMap<String, BTreeMap<String, Vec<ListedObject>>>;

fn group_by_job(listed: Vec<ListedObject>) -> RecordsByJob {
    let mut jobs = RecordsByJob::new();
    for found in listed.into_iter().filter(|found| found.name.ends_with(".json")) {
        let folder = folder_of(&found.name).to_owned();
        let job = folder.rsplit('/').next().and_then(|name| name.split_once('-'));
        let Some((_, job)) = job else { continue };
        jobs.entry(job.to_owned()).or_default().entry(folder).or_default().push(found);
    }
    jobs
}

/// Reads each job's scheduled runs from the newest back to its last success. Also returns the first
/// read error other than NotFound.
fn read_back_to_success(
    store: &Store,
    mut left: RecordsByJob,
) -> (Vec<Record>, Option<StoreError>) {
    let (mut records, mut unread, mut slots) = (Vec::new(), None, RECENT_SLOTS);
    while !left.is_empty() {
        let newest = |of: &mut BTreeMap<String, Vec<ListedObject>>| {
            std::iter::from_fn(|| of.pop_last()).take(slots).flat_map(|it| it.1).collect::<Vec<_>>()
        };
        let asked = left.values_mut().flat_map(newest).collect();
        for read in store.read_starts(asked, BYTES_MAX) {
            let bytes = match read {
                Ok(bytes) => bytes,
                Err(fault) => {
                    unread =
                        unread.or(Some(fault).filter(|it| it.kind != StoreErrorKind::NotFound));
                    continue;
                }
            };
            let record: Option<Record> = serde_json::from_slice(&bytes).ok();
            let Some(record) = record.filter(|it| it.format == FORMAT) else { continue };
            if record.outcome == Outcome::Done {
                left.remove(&record.job);
            }
            records.push(record);
        }
        left.retain(|_, of| !of.is_empty());
        // Double the batch size, so that a job that has failed for weeks needs few round trips.
        slots *= 2;
    }
    (records, unread)
}

/// Copies the records that `to` does not have, such as those of runs while it was unreachable.
/// Returns their number.
///
/// # Errors
/// Fails if either store cannot be listed, read or written.
pub(crate) fn copy_missing(
    from: &Store,
    to: &Store,
    cluster: &str,
    since_slot: Timestamp,
) -> Result<usize, StoreError> {
    let own = since(from, Some(cluster), since_slot)?;
    if own.is_empty() {
        return Ok(0);
    }
    let there = list_from_day(to, cluster, since_slot)?;
    let exists = |record: &Record| {
        let name = record.object_name();
        there.binary_search_by(|found| found.name.cmp(&name)).is_ok()
    };
    let missing: Vec<_> = own.iter().filter(|record| !exists(record)).collect();
    missing.iter().try_for_each(|record| put(to, record))?;
    Ok(missing.len())
}

/// Deletes the job history of days earlier than the day of `before`, and returns the number of
/// deleted objects. Each job's last successful run is kept regardless of age, because it determines
/// whether the job is overdue and which scheduled runs were missed.
///
/// # Errors
/// Fails on a storage error. If the last successes cannot be read, nothing is deleted.
pub(crate) fn remove_before(
    store: &Store,
    cluster: &str,
    before: Timestamp,
) -> Result<usize, StoreError> {
    let first = before.strftime("%Y%m%d").to_string();
    let folder = format!("{FOLDER}/{cluster}");
    let listed = store.list(&folder)?;
    let is_old = |found: &&ListedObject| day_of(&found.name).is_some_and(|day| day < &*first);
    let old: Vec<_> = listed.iter().filter(is_old).cloned().collect();
    let mut jobs = group_by_job(listed);
    let of_old = group_by_job(old.clone());
    jobs.retain(|job, _| of_old.contains_key(job));
    let (records, unread) = read_back_to_success(store, jobs);
    if let Some(fault) = unread {
        return Err(fault);
    }
    let mut kept = BTreeMap::new();
    for record in records.iter().filter(|it| it.outcome == Outcome::Done) {
        let newest = kept.entry(&*record.job).or_insert(record);
        *newest = if record.slot > newest.slot { record } else { *newest };
    }
    let kept: Vec<_> = kept.values().map(|it| folder_of(&it.object_name()).to_owned()).collect();
    let mut removed = 0;
    for found in old.iter().filter(|it| !kept.iter().any(|kept| folder_of(&it.name) == kept)) {
        if store.remove_unless_retained(&found.name)? {
            removed += 1;
        }
    }
    // Removing these folders is safe, because no agent writes to days this old.
    store.remove_empty_folders(&folder, |day| day.len() == 8 && day < &*first)?;
    Ok(removed)
}

/// Returns the folder of the scheduled run that an object belongs to.
fn folder_of(name: &str) -> &str {
    name.rsplit_once('/').map_or("", |(folder, _)| folder)
}

fn day_of(name: &str) -> Option<&str> {
    name.split('/').nth(2).filter(|day| day.len() == 8)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_testkit::fault_store::{Fault, FaultStore, When};

    fn at(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    fn run(slot: &str, attempt: u32) -> JobRun {
        let (cluster, job) = ("prod".to_owned(), "snapshot-daily".to_owned());
        JobRun { cluster, job, slot: at(slot), attempt }
    }

    fn agent(id: &str) -> AgentIdentity {
        AgentIdentity { id: id.to_owned(), host: format!("host of {id}") }
    }

    fn record(slot: &str, attempt: u32, id: &str, outcome: Outcome) -> Record {
        let (began, ended) = (at("2026-11-20T10:00:01Z"), at("2026-11-20T10:00:09Z"));
        Record::new(&run(slot, attempt), &agent(id), began, ended, outcome)
    }

    const TEN: &str = "2026-11-20T10:00:00Z";

    #[test]
    fn single_writer_claim_yields_to_another_agent() {
        let store = Store::memory().unwrap().with_single_writer(true);
        assert!(run(TEN, 1).claim(&store, &agent("a"), now()).unwrap());
        assert!(!run(TEN, 1).claim(&store, &agent("b"), now()).unwrap());
        assert_eq!(attempts(&store, &run(TEN, 1)).unwrap().len(), 1);
        assert!(run(TEN, 2).claim(&store, &agent("b"), now()).unwrap());
    }

    #[test]
    fn only_first_claim_succeeds() {
        let store = Store::memory().unwrap();
        let (now, first) = (at("2026-11-20T10:00:01Z"), run(TEN, 1));
        assert!(first.claim(&store, &agent("a"), now).unwrap());
        assert!(!first.claim(&store, &agent("b"), now).unwrap());
        assert!(
            first.claim(&store, &agent("a"), now).unwrap(),
            "repeating an own claim must succeed, because the first reply may have been lost"
        );
        let seen = attempts(&store, &first).unwrap();
        assert_eq!((&*seen[&1].agent, seen[&1].ended), ("a", None));
        put(&store, &record(TEN, 1, "a", Outcome::Away)).unwrap();
        assert!(run(TEN, 2).claim(&store, &agent("b"), now).unwrap());
        let seen = attempts(&store, &first).unwrap();
        assert_eq!(seen[&1].ended.unwrap().0, Outcome::Away);
        assert_eq!((&*seen[&2].agent, seen[&2].ended), ("b", None));
        let other = JobRun { job: "snapshot-daily-2".to_owned(), ..run(TEN, 1) };
        assert_eq!(attempts(&store, &other).unwrap(), Attempts::new());
    }

    /// A job that runs longer than its interval is not started again for the next scheduled time.
    #[test]
    fn finds_unfinished_run_of_another_slot() {
        let store = Store::memory().unwrap();
        let claimed = |since: &str| ClaimWindow {
            first_slot: at("2026-11-01T00:00:00Z"),
            since: at(since),
            now: at("2026-11-20T10:20:00Z"),
        };
        let next = run("2026-11-20T10:20:00Z", 1);
        let seen =
            |me: &str, since: &str| find_unfinished(&store, &next, me, claimed(since)).unwrap();
        let (yesterday, later) = ("2026-11-19T10:20:00Z", "2026-11-20T10:10:00Z");
        let other = JobRun { job: "other".to_owned(), ..run(TEN, 1) };
        for run in [&other, &next] {
            assert!(run.claim(&store, &agent("a"), at("2026-11-20T10:00:01Z")).unwrap());
        }
        assert_eq!(
            seen("b", yesterday),
            None,
            "claims for another job or for this slot do not count"
        );
        assert!(run(TEN, 1).claim(&store, &agent("a"), at("2026-11-20T10:00:01Z")).unwrap());
        assert_eq!(seen("b", yesterday).unwrap().agent, "a");
        assert_eq!(seen("a", yesterday), None, "an agent's own claims do not count");
        assert_eq!(seen("b", later), None, "an old claim is abandoned");
        put(&store, &record(TEN, 1, "a", Outcome::Failed)).unwrap();
        assert_eq!(seen("b", yesterday), None);
        // A late run for a slot that was missed.
        let missed = run("2026-11-01T00:00:00Z", 1);
        assert!(missed.claim(&store, &agent("a"), at("2026-11-20T10:00:01Z")).unwrap());
        assert_eq!(seen("b", yesterday).unwrap().agent, "a");
    }

    #[test]
    fn keeps_both_records_of_duplicate_attempt() {
        let store = Store::memory().unwrap();
        for (id, outcome) in [("a", Outcome::Done), ("b", Outcome::Failed)] {
            put(&store, &record(TEN, 1, id, outcome)).unwrap();
        }
        assert_eq!(since(&store, Some("prod"), at(TEN)).unwrap().len(), 2);
        let seen = attempts(&store, &run(TEN, 1)).unwrap();
        assert_eq!(seen[&1].ended.unwrap().0, Outcome::Done);
    }

    #[test]
    fn records_are_found_by_time_copied_and_removed_by_days() {
        let (own, archive) = (Store::memory().unwrap(), Store::memory().unwrap());
        let slots = ["2026-11-18T23:00:00Z", "2026-11-19T01:00:00Z", TEN];
        for slot in slots {
            put(&own, &record(slot, 1, "a", Outcome::Done)).unwrap();
        }
        put(&archive, &record(TEN, 1, "a", Outcome::Done)).unwrap();
        let copied = copy_missing(&own, &archive, "prod", at("2026-11-19T00:00:00Z")).unwrap();
        assert_eq!(copied, 1);
        assert_eq!(copy_missing(&own, &archive, "prod", Timestamp::UNIX_EPOCH).unwrap(), 1);
        let found = since(&archive, None, Timestamp::UNIX_EPOCH).unwrap();
        assert_eq!(found.iter().map(|it| it.slot).collect::<Vec<_>>(), slots.map(at));
        assert_eq!(since(&archive, Some("other"), Timestamp::UNIX_EPOCH).unwrap(), []);
        assert_eq!(since(&archive, None, at("2026-11-19T02:00:00Z")).unwrap().len(), 1);
        assert_eq!(remove_before(&archive, "prod", at(TEN)).unwrap(), 2);
        assert_eq!(since(&archive, None, Timestamp::UNIX_EPOCH).unwrap().len(), 1);
    }

    /// A monthly job must not become overdue because the job history is kept for only a week.
    #[test]
    fn last_success_survives_retention() {
        let objects = FaultStore::in_memory();
        let store = Store::from_backend(objects.clone(), "faulty").unwrap();
        let slots = ["2026-09-01T00:00:00Z", "2026-10-01T00:00:00Z", "2026-11-01T00:00:00Z"];
        let outcomes = [Outcome::Done, Outcome::Done, Outcome::Failed];
        for (slot, outcome) in slots.into_iter().zip(outcomes) {
            assert!(run(slot, 1).claim(&store, &agent("a"), at(slot)).unwrap());
            put(&store, &record(slot, 1, "a", outcome)).unwrap();
            // This job has a recent success, so none of its old records are needed.
            let other = Record { job: "other".to_owned(), ..record(slot, 1, "a", outcome) };
            put(&store, &other).unwrap();
        }
        let other = Record {
            job: "other".to_owned(),
            ..record("2026-11-20T09:00:00Z", 1, "a", Outcome::Done)
        };
        put(&store, &other).unwrap();
        // Fail the reads that follow the listing.
        objects.fail(Fault::Error, When::From(objects.operations() + 2));
        remove_before(&store, "prod", at(TEN)).unwrap_err();
        objects.heal();
        assert_eq!(remove_before(&store, "prod", at(TEN)).unwrap(), 2 * 2 + 3);
        assert_eq!(remove_before(&store, "prod", at(TEN)).unwrap(), 0);
        let known = latest_per_job(&store, "prod", Timestamp::UNIX_EPOCH).unwrap();
        let known: Vec<_> = known.iter().map(|it| (&*it.job, it.slot)).collect();
        assert_eq!(known, [("other", other.slot), ("snapshot-daily", at(slots[1]))]);
        let claimed = attempts(&store, &run(slots[1], 1)).unwrap();
        assert_eq!(claimed[&1].ended.unwrap().0, Outcome::Done);
    }

    /// A job that runs every minute would otherwise leave over a thousand empty folders a day.
    #[test]
    fn days_that_are_removed_leave_no_folders() {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::directory(directory.path()).unwrap();
        for slot in ["2026-11-18T23:00:00Z", "2026-11-19T01:00:00Z", TEN] {
            put(&store, &record(slot, 1, "a", Outcome::Done)).unwrap();
        }
        assert_eq!(remove_before(&store, "prod", at(TEN)).unwrap(), 2);
        let days = std::fs::read_dir(directory.path().join("records/prod")).unwrap();
        let days: Vec<_> = days.map(|day| day.unwrap().file_name()).collect();
        assert_eq!(days, ["20261120"]);
    }

    #[test]
    fn query_returns_newest_first_up_to_limit() {
        let store = Store::memory().unwrap();
        for hour in 0..48 {
            let slot = format!("2026-11-{}T{:02}:00:00Z", 19 + hour / 24, hour % 24);
            let outcome = if hour % 12 == 0 { Outcome::Failed } else { Outcome::Done };
            put(&store, &record(&slot, 1, "a", outcome)).unwrap();
            let other = Record { job: "drill-main".to_owned(), ..record(&slot, 1, "a", outcome) };
            put(&store, &other).unwrap();
        }
        let all = RecordFilter {
            job: None,
            outcome: None,
            from: Timestamp::UNIX_EPOCH,
            to: at("2026-11-20T23:30:00Z"),
            limit: 100,
        };
        let find = |filter: RecordFilter| {
            let (found, more) = newest_first(&store, "prod", &filter).unwrap();
            assert!(found.is_sorted_by(|a, b| a.slot >= b.slot));
            (found.len(), more, found.last().map(|it| it.slot))
        };
        let oldest = Some(at("2026-11-19T00:00:00Z"));
        assert_eq!(find(all.clone()), (96, false, oldest));
        let of = |job: &str| RecordFilter { job: Some(job.to_owned()), ..all.clone() };
        assert_eq!(find(of("drill-")).0, 48);
        assert_eq!(find(of("drill")).0, 0);
        let failed = RecordFilter { outcome: Some(Outcome::Failed), ..of("drill-main") };
        assert_eq!(find(failed), (4, false, oldest));
        let few = RecordFilter { limit: 3, ..of("snapshot-daily") };
        assert_eq!(find(few), (3, true, Some(at("2026-11-20T21:00:00Z"))));
        let hours = RecordFilter {
            from: at("2026-11-19T22:00:00Z"),
            to: at("2026-11-20T01:00:00Z"),
            ..all
        };
        assert_eq!(find(hours).0, 8);
    }

    /// After a restart, the last success must be found behind many failures, because it determines
    /// whether the job is overdue.
    #[test]
    fn reads_back_to_last_success() {
        let store = Store::memory().unwrap();
        let slot = |number: usize| format!("2026-11-20T{:02}:{:02}:00Z", number / 60, number % 60);
        for number in 0..100 {
            let done = number < 20;
            let outcome = if done { Outcome::Done } else { Outcome::Failed };
            put(&store, &record(&slot(number), 1, "a", outcome)).unwrap();
            let other = Record {
                job: "other".to_owned(),
                outcome: Outcome::Done,
                ..record(&slot(number), 1, "a", outcome)
            };
            put(&store, &other).unwrap();
        }
        let found = latest_per_job(&store, "prod", at(TEN).min(Timestamp::UNIX_EPOCH)).unwrap();
        let of = |job: &str| found.iter().filter(|it| it.job == job).collect::<Vec<_>>();
        assert_eq!(of("other").len(), RECENT_SLOTS);
        let failing = of("snapshot-daily");
        let done = failing.iter().filter(|it| it.outcome == Outcome::Done).map(|it| it.slot).max();
        assert_eq!(done, Some(at(&slot(19))));
        assert!(failing.iter().any(|it| it.slot == at(&slot(99))) && failing.len() > 80);
    }

    #[test]
    fn merges_remote_and_local_records() {
        let directory = tempfile::tempdir().unwrap();
        let remote_dir = directory.path().join(REMOTE_RECORDS_DIR);
        let all = RecordFilter {
            job: None,
            outcome: None,
            from: Timestamp::UNIX_EPOCH,
            to: at("2026-11-21T00:00:00Z"),
            limit: 3,
        };
        let own = Store::directory(directory.path()).unwrap();
        put(&own, &record(TEN, 1, "a", Outcome::Done)).unwrap();
        assert_eq!(query_merged(directory.path(), "prod", &all).unwrap().0.len(), 1);
        std::fs::create_dir(&remote_dir).unwrap();
        let theirs = Store::directory(&remote_dir).unwrap();
        for hour in 9..12 {
            let slot = format!("2026-11-20T{hour:02}:30:00Z");
            put(&theirs, &record(&slot, 1, "b", Outcome::Done)).unwrap();
        }
        let (found, has_more) = query_merged(directory.path(), "prod", &all).unwrap();
        let agents: Vec<_> = found.iter().map(|it| &*it.agent).collect();
        assert_eq!((agents, has_more), (vec!["b", "b", "a"], true));
        assert_eq!(attempts(&own, &run("2026-11-20T11:30:00Z", 1)).unwrap(), Attempts::new());
    }
}
