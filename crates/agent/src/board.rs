//! The agent's in-memory view of its clusters. Metrics, alerts and the dashboard are derived from
//! it.

use crate::alarms::Alarm;
use crate::config::{Archive, Cluster, Http};
use crate::files::Certificate;
use crate::health::Health;
use crate::jobs::Job;
use crate::lines::{ArchiveLine, Line};
use crate::points::Points;
use crate::records::{Outcome, Record};
use crate::schedule::Schedule;
use crate::surroundings::Warning;
use crate::unattended::Standing;
use crate::usage::Days;
use crate::words::REMEDY_PREFIX;
use jiff::{SignedDuration, Timestamp};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// Current state of the agent and all of its clusters.
#[derive(Clone, Debug)]
pub struct Board {
    /// Start time of the agent.
    pub began: Timestamp,
    /// State of each cluster, by cluster name.
    pub clusters: BTreeMap<String, ClusterState>,
    /// Start time and error message, while a changed configuration is invalid and the previous one
    /// stays in effect.
    pub config_fault: Option<(Timestamp, String)>,
    /// Alerts that were firing at the last evaluation.
    pub alarms: Vec<Alarm>,
    /// HTTP settings in effect, including access control.
    pub http: Arc<Http>,
}

/// Current state of one cluster.
#[derive(Clone, Debug, Default)]
pub struct ClusterState {
    /// Configuration of the cluster. `None` until the agent starts working on it.
    pub cluster: Option<Arc<Cluster>>,
    /// Reason for the pause, while scheduled jobs are paused.
    pub paused: Option<String>,
    /// End time of the last pause.
    pub resumed: Option<Timestamp>,
    /// State of continuous backup. `None` if the cluster has no continuous backup.
    pub capture: Option<CaptureState>,
    /// Continuous backup progress of each archive, by configured URL.
    pub archives: BTreeMap<String, ArchiveState>,
    /// Last listing of each archive, by configured URL.
    pub holdings: BTreeMap<String, Holding>,
    /// State of each scheduled job, by job name.
    pub jobs: BTreeMap<String, JobState>,
    /// Start time and error message, while the cluster's jobs cannot be started.
    pub unguarded: Option<(Timestamp, String)>,
    /// Warnings about setups in which the backups would be lost together with the cluster.
    pub surroundings: Vec<Warning>,
    /// Results of the members' health checks.
    pub health: Health,
    /// Status of automatic recovery. `None` if it is disabled or has not reported yet.
    pub unattended: Option<Standing>,
}

/// Cached listing of an archive's restore points and storage usage.
#[derive(Clone, Debug, Default)]
pub struct Holding {
    /// Time and result of the last successful listing.
    pub points: Option<(Timestamp, Arc<Points>)>,
    /// Start time and latest error message, while listing fails.
    pub failure: Option<(Timestamp, String)>,
    /// Storage usage of the archive per day.
    pub days: Arc<Days>,
}

impl ClusterState {
    /// Returns the time of an archive's last listing, and its restore points extended by the
    /// changes captured since.
    #[must_use]
    pub fn points(&self, place: &str) -> Option<(Timestamp, Points)> {
        let (listed, points) = self.holdings.get(place)?.points.as_ref()?;
        let written = self.archives.get(place).and_then(|it| it.line.written.zip(it.complete));
        let points = match written {
            Some((written, at)) => points.gone_on(written, at),
            None => (**points).clone(),
        };
        Some((*listed, points))
    }
}

/// State of the process that runs continuous backup for a cluster.
#[derive(Clone, Debug)]
pub struct CaptureState {
    /// Time when continuous backup was first started. Restarts of the process do not reset it.
    pub begun: Timestamp,
    /// Time when the process last started or exited.
    pub since: Timestamp,
    /// Whether the process is running.
    pub runs: bool,
    /// Number of times the process was started.
    pub starts: u64,
    /// Latest revision received from the cluster.
    pub head: Option<i64>,
    /// Number of the cluster's revisions that have not been received yet.
    pub behind: i64,
    /// Time of the last response from the cluster.
    pub heard: Option<Timestamp>,
    /// Samples of the cluster's revision over time, oldest first. Cleared when a new timeline
    /// starts.
    pub(crate) seen: VecDeque<(Timestamp, i64)>,
    /// Time and message of the last reported failure that was not specific to one archive.
    pub failure: Option<(Timestamp, String)>,
    /// Time and description of a HashKV mismatch between members. Cleared when they agree.
    pub differs: Option<(Timestamp, String)>,
    /// Time and result of the last HashKV comparison between members.
    pub compared: Option<(Timestamp, String)>,
    /// Time and description of the last timeline change, caused by a restored or replaced cluster.
    pub another_history: Option<(Timestamp, String)>,
    /// Number of timeline changes since continuous backup was first started.
    pub histories: u64,
}

/// Maximum number of revision samples. At one sample per `SEEN_EVERY`, they cover a day.
const SEEN_MAX: usize = 5760;
const SEEN_EVERY: SignedDuration = SignedDuration::from_secs(15);

/// Maximum number of unwritten revisions that are tracked for a lagging archive.
const AWAITED_MAX: usize = 512;

/// Progress of continuous backup into one archive.
#[derive(Clone, Debug, Default)]
pub struct ArchiveState {
    /// Latest status that the capture process reported for the archive.
    pub line: ArchiveLine,
    /// Latest time up to which the archive has all of the cluster's changes.
    pub complete: Option<Timestamp>,
    /// Revisions that the archive does not have yet, each with the time when the cluster was at
    /// that revision.
    pub(crate) awaited: VecDeque<(i64, Timestamp)>,
    /// Latest message from the capture process about the archive.
    pub words: String,
    /// Time and error message, while the archive cannot be written.
    pub failure: Option<(Timestamp, String)>,
    /// Time and description, if the last base backup differs from the archive's earlier data.
    pub contradicts: Option<(Timestamp, String)>,
    /// Number of revisions that are missing from the change log and cannot be restored.
    pub gap_revisions: i64,
    /// Number of successful base backups.
    pub bases: u64,
    /// Number of failed base backups.
    pub bases_failed: u64,
    /// Start time and latest error message, while base backups fail.
    pub base_failure: Option<(Timestamp, String)>,
}

/// Number of failed attempts at one slot after which a job counts as failing. Transient errors
/// usually clear sooner.
const TRIES: u32 = 3;
/// Maximum time for which pruning is suspended after a verification finds data loss in the archive.
const PRUNE_WAITS: SignedDuration = SignedDuration::from_hours(30 * 24);

/// Current state of one scheduled job.
#[derive(Clone, Debug, Default)]
pub struct JobState {
    /// Interval between scheduled runs.
    pub period: Duration,
    /// Schedule of the job.
    pub schedule: Option<Schedule>,
    /// Maximum random delay before a run starts.
    pub jitter: Duration,
    /// Time when this agent started scheduling the job.
    pub since: Option<Timestamp>,
    /// Time of the next scheduled run.
    pub next: Option<Timestamp>,
    /// Start time of the current run, if the job is running.
    pub running: Option<Timestamp>,
    /// Latest scheduled time (slot) for which the job has completed.
    pub slot: Option<Timestamp>,
    /// End time of the last successful run.
    pub succeeded: Option<Timestamp>,
    /// The most recently finished run.
    pub last: Option<Record>,
    /// Start time of the failure and the latest run that was refused or failed at least three
    /// attempts. Cleared when the job succeeds.
    pub failing: Option<(Timestamp, Record)>,
    /// Time when a verification first found data loss in the archive. Cleared by a verification
    /// that finds none.
    pub lost: Option<Timestamp>,
    /// Time when a snapshot last showed that the cluster was rolled back or replaced.
    pub went_back: Option<Timestamp>,
    /// Certificates that the last run found in the host files.
    pub certificates: Vec<Certificate>,
    /// Number of runs on this agent, by [`Outcome::name`].
    pub runs: BTreeMap<&'static str, u64>,
    /// Results of recent runs on any agent, by end time.
    pub ended: BTreeMap<Timestamp, Outcome>,
}

/// Maximum number of entries in [`JobState::ended`].
const ENDED_MAX: usize = 512;

impl Board {
    /// Creates an empty board for an agent that started at `began`.
    #[must_use]
    pub fn new(began: Timestamp) -> Self {
        Self {
            began,
            clusters: BTreeMap::new(),
            config_fault: None,
            alarms: Vec::new(),
            http: Arc::default(),
        }
    }
}

impl CaptureState {
    /// Creates the state of a capture process that has not been started yet.
    #[must_use]
    pub fn new(since: Timestamp) -> Self {
        Self {
            begun: since,
            since,
            runs: false,
            starts: 0,
            head: None,
            behind: 0,
            heard: None,
            seen: VecDeque::new(),
            failure: None,
            differs: None,
            compared: None,
            another_history: None,
            histories: 0,
        }
    }

    /// Records a sample of the cluster's revision, at most one per [`SEEN_EVERY`].
    fn see(&mut self, revision: i64, at: Timestamp) {
        let is_new = |(last, _): &(Timestamp, i64)| at.duration_since(*last) >= SEEN_EVERY;
        if !self.seen.back().is_none_or(is_new) {
            return;
        }
        // For an idle period, keep only the first and last sample.
        if self.seen.iter().rev().take(2).filter(|(_, it)| *it == revision).count() == 2 {
            self.seen.pop_back();
        }
        self.seen.push_back((at, revision));
        if self.seen.len() > SEEN_MAX {
            self.seen.pop_front();
        }
    }

    /// Returns the nearest sampled revisions before and after `moment`, if there are any.
    #[must_use]
    pub fn around(&self, moment: Timestamp) -> (Option<i64>, Option<i64>) {
        let behind = self.seen.partition_point(|(at, _)| *at <= moment);
        let revision = |place: usize| self.seen.get(place).map(|(_, revision)| *revision);
        (behind.checked_sub(1).and_then(revision), revision(behind))
    }
}

impl ClusterState {
    /// Carries over infrequently refreshed data from the state before a configuration reload, so
    /// that it stays visible until the next refresh.
    #[must_use]
    pub fn after(mut self, before: &mut Self) -> Self {
        self.surroundings = std::mem::take(&mut before.surroundings);
        let mut holdings = std::mem::take(&mut before.holdings);
        let archives = self.cluster.iter().flat_map(|cluster| &cluster.archives);
        let known = archives.filter_map(|archive| holdings.remove_entry(&archive.place));
        self.holdings = known.collect();
        for (name, job) in &mut self.jobs {
            if let Some(before) = before.jobs.get_mut(name) {
                job.certificates = std::mem::take(&mut before.certificates);
                job.runs = std::mem::take(&mut before.runs);
            }
        }
        self
    }

    /// Returns the time when data loss was first found in the archive, if the last verification
    /// still found it.
    #[must_use]
    pub fn lost(&self, archive: &Archive) -> Option<Timestamp> {
        self.jobs.get(&format!("verify-{}", archive.name))?.lost
    }

    /// Returns the error and remedy if `job` is a prune that must not run now.
    ///
    /// Retention rules count a lost restore point like an intact one, so pruning a corrupt archive
    /// could delete the last intact ones. Pruning resumes after 30 days regardless: a repair is
    /// unlikely by then, and the archive keeps growing.
    #[must_use]
    pub fn hindrance(&self, job: &Job, now: Timestamp) -> Option<String> {
        let archives = &self.cluster.as_ref().filter(|_| job.removes)?.archives;
        let archive = archives.iter().find(|archive| archive.place == job.place)?;
        let (at, place) = (self.lost(archive)?, &archive.place);
        let until = at.checked_add(PRUNE_WAITS).ok().filter(|until| now < *until)?;
        Some(format!(
            "pruning is suspended: the verification at {at} found missing or corrupt data in \
             archive {place}\n{REMEDY_PREFIX}run `rekindle archive repair {place} --from COPY`. \
             Pruning resumes when the next scheduled verification confirms the repair. Without a \
             repair, pruning resumes at {until}"
        ))
    }

    /// Applies a status line from the capture process.
    pub fn hear(&mut self, line: Line, now: Timestamp) {
        let Some(capture) = &mut self.capture else { return };
        match line {
            Line::Status { head, behind, silent_seconds, archives, .. } => {
                (capture.head, capture.behind) = (head, behind);
                let ago = silent_seconds.map(SignedDuration::try_from_secs_f64);
                let ago = ago.and_then(Result::ok);
                capture.heard = ago.and_then(|ago| now.checked_sub(ago).ok()).or(capture.heard);
                // Revisions that have not been received yet already existed at the cluster's last
                // response.
                let newest = head.map(|head| head.saturating_add(behind.max(0)));
                // Sample only the received revision, because later ones will be timestamped when
                // they arrive.
                if let Some((revision, at)) = head.zip(capture.heard) {
                    capture.see(revision, at);
                }
                for line in archives {
                    let place = line.archive.clone();
                    let state = self.archives.entry(place).or_default();
                    state.hear(line, newest.zip(capture.heard));
                }
            }
            Line::Base { archive, revision, contradicts, text, .. } => {
                let state = self.archives.entry(archive).or_default();
                match revision {
                    Some(_) => {
                        state.bases += 1;
                        state.base_failure = None;
                        state.contradicts = contradicts.then_some((now, text));
                    }
                    None => {
                        state.bases_failed += 1;
                        let since = state.base_failure.as_ref().map_or(now, |(since, _)| *since);
                        state.base_failure = Some((since, text));
                    }
                }
            }
            Line::Members { differ, text } => {
                capture.differs = differ.then(|| (now, text.clone()));
                capture.compared = Some((now, text));
            }
            Line::Gap { archive, first, last, .. } => {
                let state = self.archives.entry(archive).or_default();
                state.gap_revisions += last.saturating_sub(first).saturating_add(1).max(0);
            }
            Line::AnotherHistory { text } => {
                capture.seen.clear();
                capture.histories += 1;
                capture.another_history = Some((now, text));
            }
            Line::Note { failed, archive: Some(archive), text } => {
                let state = self.archives.entry(archive).or_default();
                state.words.clone_from(&text);
                state.failure = failed.then_some((now, text));
            }
            Line::Note { failed: true, archive: None, text } => capture.failure = Some((now, text)),
            Line::Note { failed: false, .. } => {}
        }
    }
}

impl ArchiveState {
    /// Applies the archive's status. `newest` is the cluster's latest revision and the time when it
    /// was observed.
    fn hear(&mut self, line: ArchiveLine, newest: Option<(i64, Timestamp)>) {
        self.line = line;
        if self.line.stands_by {
            // The host that writes to the archive also takes the base backups now.
            self.base_failure = None;
        }
        let Some((newest, at)) = newest else { return };
        let has = |revision: i64| self.line.written.is_some_and(|written| written >= revision);
        if self.line.stands_by || has(newest) {
            self.complete = Some(at);
            self.awaited.clear();
            return;
        }
        while let Some((_, then)) = self.awaited.pop_front_if(|(revision, _)| has(*revision)) {
            self.complete = Some(then);
        }
        if self.awaited.back().is_none_or(|(last, _)| *last < newest) {
            self.awaited.push_back((newest, at));
        }
        if self.awaited.len() > AWAITED_MAX {
            // During a long lag, drop every second entry. Half the precision is enough.
            let mut is_kept = false;
            self.awaited.retain(|_| {
                is_kept = !is_kept;
                is_kept
            });
        }
    }

    /// Returns the time since the archive last had all of the cluster's changes, or since `since`
    /// if it never had.
    #[must_use]
    pub fn lag(&self, since: Timestamp, now: Timestamp) -> Duration {
        let complete = self.complete.unwrap_or(since);
        Duration::try_from(now.duration_since(complete)).unwrap_or_default()
    }
}

impl JobState {
    /// Records the result of a run in [`Self::ended`]. Interrupted runs are ignored.
    pub(crate) fn remember(&mut self, record: &Record) {
        if record.outcome != Outcome::Interrupted {
            self.ended.insert(record.ended, record.outcome);
        }
        if self.ended.len() > ENDED_MAX {
            self.ended.pop_first();
        }
    }

    /// Applies a finished run. `made` is true if this agent ran it, and false if another agent did.
    pub fn hear(&mut self, record: Record, made: bool) {
        if made {
            *self.runs.entry(record.outcome.name()).or_default() += 1;
            self.running = None;
        }
        self.remember(&record);
        if record.outcome == Outcome::Done {
            self.succeeded = self.succeeded.max(Some(record.ended));
        }
        if record.went_back() {
            self.went_back = self.went_back.max(Some(record.ended));
        }
        if self.last.as_ref().is_some_and(|last| last.ended > record.ended) {
            return;
        }
        match record.outcome {
            Outcome::Done => self.failing = None,
            Outcome::Failed | Outcome::Away if record.attempt < TRIES => {}
            Outcome::Refused | Outcome::Failed | Outcome::Away => {
                let since = self.failing.as_ref().map_or(record.ended, |(since, _)| *since);
                self.failing = Some((since, record.clone()));
            }
            Outcome::Interrupted => {}
        }
        match record.verdict() {
            Some("LOST") => self.lost = self.lost.or(Some(record.ended)),
            // Objects that the storage backend did not return may still be lost.
            Some("DELAYED") | None => {}
            Some(_) => self.lost = None,
        }
        self.last = Some(record);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(1_000_000 + second).unwrap()
    }

    fn status(head: i64, written: i64) -> Line {
        let archive = ArchiveLine {
            archive: "/a".to_owned(),
            written: Some(written),
            ..ArchiveLine::default()
        };
        Line::Status {
            head: Some(head),
            behind: 0,
            behind_seconds: 0.0,
            silent_seconds: Some(0.0),
            archives: vec![archive],
        }
    }

    fn followed() -> ClusterState {
        ClusterState { capture: Some(CaptureState::new(at(0))), ..ClusterState::default() }
    }

    fn lag(state: &ClusterState, now: i64) -> u64 {
        state.archives["/a"].lag(at(0), at(now)).as_secs()
    }

    #[test]
    fn an_archive_lags_by_what_it_has_not_and_not_by_what_goes_on() {
        let mut state = followed();
        state.hear(status(10, 10), at(0));
        assert_eq!(lag(&state, 0), 0);
        // Continuous writes, with the archive 5 s behind.
        for second in 1..60 {
            state.hear(status(10 + second, 10 + (second - 5).max(0)), at(second));
            assert!(lag(&state, second) <= 6, "{second}: {}", lag(&state, second));
        }
        // The archive stops accepting writes.
        for second in 60..2000 {
            state.hear(status(10 + second, 64), at(second));
        }
        assert_eq!(lag(&state, 1999), 1945);
        assert!(state.archives["/a"].awaited.len() <= AWAITED_MAX);
        // The archive catches up partly, and its revision determines the lag.
        state.hear(status(2010, 1010), at(2000));
        assert!((1000..1010).contains(&lag(&state, 2000)), "{}", lag(&state, 2000));
        state.hear(status(2011, 2011), at(2001));
        assert_eq!(lag(&state, 2001), 0);
    }

    /// An agent on standby writes nothing, so any lag belongs to the writing agent.
    #[test]
    fn whoever_stands_by_does_not_lag() {
        let mut state = followed();
        let Line::Status { mut archives, head, behind, behind_seconds, silent_seconds } =
            status(10, 1)
        else {
            unreachable!()
        };
        archives[0].stands_by = true;
        let stands_by = Line::Status { archives, head, behind, behind_seconds, silent_seconds };
        state.hear(status(10, 1), at(0));
        assert_eq!(lag(&state, 90), 90);
        state.hear(stands_by, at(100));
        assert_eq!(lag(&state, 100), 0);
    }

    #[test]
    fn it_is_remembered_at_which_revision_the_cluster_was() {
        let mut capture = CaptureState::new(at(0));
        assert_eq!(capture.around(at(5)), (None, None));
        // One minute of writes, two idle hours, then another write.
        for second in 0..60 {
            capture.see(100 + second, at(second));
        }
        for second in 60..7260 {
            capture.see(160, at(second));
        }
        capture.see(200, at(7300));
        assert_eq!(capture.around(at(20)), (Some(115), Some(130)));
        assert_eq!(capture.around(at(3600)), (Some(160), Some(160)));
        assert_eq!(capture.around(at(7299)), (Some(160), Some(200)));
        assert_eq!(capture.around(at(9000)), (Some(200), None));
        assert!(capture.seen.len() < 10, "{:?}", capture.seen);
    }

    #[test]
    fn where_the_cluster_is_silent_nothing_is_complete() {
        let mut state = followed();
        state.hear(status(10, 10), at(0));
        let Line::Status { head, behind, behind_seconds, archives, .. } = status(10, 10) else {
            unreachable!()
        };
        let silent =
            Line::Status { head, behind, behind_seconds, silent_seconds: Some(100.0), archives };
        state.hear(silent, at(100));
        assert_eq!(lag(&state, 100), 100);
        assert_eq!(state.capture.unwrap().heard, Some(at(0)));
    }

    #[test]
    fn a_job_fails_until_it_succeeds() {
        let mut job = JobState::default();
        let mut hear = |outcome, slot: i64, attempt| {
            let (cluster, name) = ("a".to_owned(), "j".to_owned());
            let run = crate::records::Run { cluster, job: name, slot: at(slot), attempt };
            let agent = crate::records::Agent { id: "1".to_owned(), host: "h".to_owned() };
            let ended = at(slot + i64::from(attempt));
            job.hear(Record::new(&run, &agent, ended, ended, outcome), true);
            job.failing.as_ref().map(|(since, last)| (*since, last.ended))
        };
        assert_eq!(hear(Outcome::Failed, 10, 1), None);
        assert_eq!(hear(Outcome::Away, 10, 2), None);
        assert_eq!(hear(Outcome::Failed, 10, 3), Some((at(13), at(13))));
        // The first attempts at the next slot neither update nor clear the failure.
        assert_eq!(hear(Outcome::Failed, 20, 1), Some((at(13), at(13))));
        assert_eq!(hear(Outcome::Interrupted, 20, 2), Some((at(13), at(13))));
        assert_eq!(hear(Outcome::Refused, 30, 1), Some((at(13), at(31))));
        assert_eq!(hear(Outcome::Done, 40, 1), None);
        assert_eq!(hear(Outcome::Refused, 50, 1), Some((at(51), at(51))));
        // An older success of another agent that becomes known later does not clear the failure.
        assert_eq!(hear(Outcome::Done, 45, 1), Some((at(51), at(51))));
    }

    /// Pruning a corrupt archive must not delete the intact restore points and keep the
    /// unrestorable ones.
    #[test]
    fn an_archive_was_pruned_that_had_lost_something() {
        let yaml = "clusters:
- name: a
  endpoints: [127.0.0.1:2379]
  archives: [{place: /a, prune: {}, verify: {}}, {name: far, place: /b, prune: {}, verify: {}}]
";
        let cluster = crate::config::Config::parse(yaml).unwrap().clusters.remove(0);
        let jobs = crate::jobs::jobs_of(&cluster).unwrap();
        let states = jobs.iter().map(|job| (job.name.clone(), JobState::default())).collect();
        let cluster = Some(Arc::new(cluster));
        let mut state = ClusterState { cluster, jobs: states, ..ClusterState::default() };
        let mut waiting = |second, verdict: Option<&str>| {
            let (cluster, job) = ("a".to_owned(), "verify-main".to_owned());
            let run = crate::records::Run { cluster, job, slot: at(second), attempt: 1 };
            let agent = crate::records::Agent { id: "1".to_owned(), host: "h".to_owned() };
            let record = Record::new(&run, &agent, at(second), at(second), Outcome::Refused);
            let output = verdict.map(|verdict| serde_json::json!({ "verdict": verdict }));
            let job = state.jobs.get_mut("verify-main").unwrap();
            job.hear(Record { output, ..record }, true);
            let waits = |days: i64| {
                let now = at(second) + SignedDuration::from_hours(24 * days);
                let waiting = jobs.iter().filter(|job| state.hindrance(job, now).is_some());
                waiting.map(|job| &*job.name).collect::<Vec<_>>()
            };
            assert!(waits(31).is_empty(), "pruning must resume even without a repair");
            waits(1)
        };
        assert!(waiting(1, Some("OK")).is_empty());
        assert_eq!(waiting(2, Some("LOST")), ["prune-main"]);
        // An unreachable or partly readable storage backend does not show that the loss was
        // repaired.
        assert_eq!(waiting(3, None), ["prune-main"]);
        assert_eq!(waiting(4, Some("DELAYED")), ["prune-main"]);
        assert!(waiting(5, Some("OK")).is_empty());
    }

    #[test]
    fn each_archive_has_failures_of_its_own() {
        let mut state = followed();
        let note = |failed, archive: Option<&str>| Line::Note {
            failed,
            archive: archive.map(str::to_owned),
            text: "words".to_owned(),
        };
        state.hear(note(true, Some("/a")), at(1));
        state.hear(note(true, None), at(2));
        assert_eq!(state.archives["/a"].failure, Some((at(1), "words".to_owned())));
        assert_eq!(state.capture.as_ref().unwrap().failure, Some((at(2), "words".to_owned())));
        state.hear(note(false, Some("/a")), at(3));
        assert_eq!(state.archives["/a"].failure, None);
    }

    #[test]
    fn a_good_base_ends_what_a_bad_one_began() {
        let mut state = followed();
        let base = |revision, contradicts| Line::Base {
            archive: "/a".to_owned(),
            revision,
            time: None,
            new_bytes: 0,
            contradicts,
            text: "words".to_owned(),
        };
        state.hear(base(None, false), at(1));
        state.hear(base(None, false), at(2));
        assert_eq!(state.archives["/a"].base_failure, Some((at(1), "words".to_owned())));
        state.hear(base(Some(7), true), at(3));
        let archive = &state.archives["/a"];
        assert_eq!((archive.bases, archive.bases_failed), (1, 2));
        assert!(archive.base_failure.is_none() && archive.contradicts.is_some());
        state.hear(base(Some(8), false), at(4));
        assert!(state.archives["/a"].contradicts.is_none());
    }
}
