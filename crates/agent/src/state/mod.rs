//! The agent's in-memory view of its clusters. Metrics, alerts and the dashboard are derived from
//! it.

pub mod activity;
pub mod alert;
pub mod awaited_log;
pub mod cause;
mod clock_steps;
pub mod deletions;
pub mod disk;
pub mod evidence;
pub mod gaps;
pub mod health;
pub mod host_files;
pub mod mass_deletion;
pub mod restore_points;
pub(crate) mod shared_work;
pub mod trends;
pub mod usage;

use crate::jobs::Job;
use crate::jobs::records::{Outcome, Record};
use activity::Activity;
use alert::Alarm;
use clock_steps::ClockReading;
use health::Health;
use jiff::{SignedDuration, Timestamp};
use parking_lot::{Mutex, MutexGuard};
use rekindle_archive::{ArchiveCheck, ExpiryStatus, Loss};
use rekindle_config::risks::SetupRisk;
use rekindle_config::schedule::Schedule;
use rekindle_config::{Archive, Cluster, Http};
use rekindle_os::command::{Input, ShellCommand};
use rekindle_protocol::auto_recovery::Standing;
use rekindle_protocol::capture::{ArchiveLine, CaptureLine};
use rekindle_protocol::diagnostics::REMEDY_PREFIX;
use rekindle_protocol::failure_kind::FailureKind;
use rekindle_protocol::host_files::Certificate;
use restore_points::ArchivePoints;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use usage::DailyUsage;

/// Current state of the agent and all of its clusters.
#[derive(Clone, Debug)]
pub struct AgentState {
    /// Start time of the agent.
    pub started_at: Timestamp,
    /// State of each cluster, by cluster name.
    pub clusters: BTreeMap<String, ClusterState>,
    /// Start time and error message, while a changed configuration is invalid and the previous one
    /// stays in effect.
    pub config_error: Option<(Timestamp, String)>,
    /// Alerts that were firing at the last evaluation.
    pub alerts: Vec<Alarm>,
    /// Warnings that would be firing if the configuration did not accept them.
    pub accepted: Vec<Alarm>,
    /// Number of failed delivery attempts, by the name of the webhook or heartbeat.
    pub delivery_failures: BTreeMap<String, u64>,
    /// HTTP settings in effect, including access control.
    pub http: Arc<Http>,
    /// The setting `alerts.maxLag`.
    pub max_lag: Duration,
    /// The setting `alerts.missedRuns`.
    pub missed_runs: u32,
    /// The clocks when the state was last locked.
    pub(crate) clocks: Option<ClockReading>,
    /// The sum of the steps of the system clock that the sent notifications have not followed yet.
    pub(crate) clock_step: SignedDuration,
}

/// Current state of one cluster.
#[derive(Clone, Debug, Default)]
pub struct ClusterState {
    /// Configuration of the cluster. `None` until the agent starts working on it.
    pub cluster: Option<Arc<Cluster>>,
    /// Reason for the pause, while scheduled jobs are paused.
    pub paused: Option<String>,
    /// The pauses that `rekindle agent pause` has set.
    pub pause_files: disk::PauseFiles,
    /// Condition of the disk that holds the cluster's state directory.
    pub disk: disk::DiskStatus,
    /// Recent gaps in the change log of each archive, by configured URL.
    pub gaps: BTreeMap<String, gaps::GapTracker>,
    /// Time of the last step of the clock, or of the end of the last pause.
    pub resumed_at: Option<Timestamp>,
    /// State of continuous backup. `None` if the cluster has no continuous backup.
    pub capture: Option<CaptureState>,
    /// Puts and deletes over time, as continuous backup saw them.
    pub activity: Arc<Activity>,
    /// The newest mass deletion.
    pub mass_deletion: Option<rekindle_protocol::capture::MassDeletion>,
    /// Continuous backup progress of each archive, by configured URL.
    pub archives: BTreeMap<String, ArchiveState>,
    /// Last listing of each archive, by configured URL.
    pub listings: BTreeMap<String, ArchiveListing>,
    /// Verification results and keys of each archive, by configured URL.
    pub checks: BTreeMap<String, ArchiveChecks>,
    /// State of each scheduled job, by job name.
    pub jobs: BTreeMap<String, JobState>,
    /// Start time and error message, while the cluster's jobs cannot be started.
    pub start_error: Option<(Timestamp, String)>,
    /// Warnings about setups in which the backups would be lost together with the cluster.
    pub risks: Vec<SetupRisk>,
    /// Results of the members' health checks.
    pub health: Health,
    /// Status of automatic recovery. `None` if it is disabled or has not reported yet.
    pub auto_recovery: Option<Standing>,
    /// Time series for the dashboard's charts.
    pub trends: Arc<trends::Trends>,
    /// The latest outages of the storage and the cluster.
    pub outages: cause::Outages,
}

/// What an archive records about itself, apart from its restore points.
#[derive(Clone, Debug, Default)]
pub struct ArchiveChecks {
    /// Start time of the last passed check of each kind, whoever ran it.
    pub passed: BTreeMap<ArchiveCheck, Timestamp>,
    /// Start time and duration in seconds of the last passed drill, manual or scheduled.
    pub last_drill: Option<(Timestamp, f64)>,
    /// Time when any restore point last passed a verification, by the kind of that verification.
    pub point_passed: BTreeMap<ArchiveCheck, Timestamp>,
    /// Number of recipients whose private keys are not on this host, if known.
    pub other_recipients: Option<usize>,
    /// Start time and error message, while the configured private keys do not decrypt the archive.
    pub key_failure: Option<(Timestamp, String)>,
    /// The data that verification has found missing or corrupt.
    pub loss: Option<Arc<Loss>>,
    /// Time when deleted small files were last written back, by any host.
    pub files_deleted_at: Option<Timestamp>,
    /// Time when the storage last answered, once the verification results have been read.
    pub read_at: Option<Timestamp>,
    /// The storage's last answer on whether it will delete objects of the archive.
    pub expiry: ExpiryStatus,
    /// Time since which an expiry has been announced, if one is.
    pub expiry_since: Option<Timestamp>,
    /// The last check of the saved host files.
    pub host_files: Option<host_files::CheckedHostFiles>,
    /// Error message, while these cannot be read.
    pub failure: Option<String>,
    /// Start time of that failure.
    pub failing_since: Option<Timestamp>,
    /// Whether that failure is the storage's answer that the archive does not exist.
    pub is_missing: bool,
}

/// Cached listing of an archive's restore points and storage usage.
#[derive(Clone, Debug, Default)]
pub struct ArchiveListing {
    /// Time and result of the last successful listing.
    pub points: Option<(Timestamp, Arc<ArchivePoints>)>,
    /// Start time and latest error message, while listing fails.
    pub failure: Option<(Timestamp, String)>,
    /// Set if the listed change log had not reached the newest base backup.
    pub awaited_log: Option<awaited_log::AwaitedLog>,
    /// The lost data that `points` leaves out.
    pub loss: Option<Arc<Loss>>,
    /// Time since which the newest restore point has lacked revisions that the archive had.
    pub incomplete_since: Option<Timestamp>,
    /// The checks for objects that something else has deleted.
    pub deletions: deletions::Deletions,
    /// Storage usage of the archive per day.
    pub daily_usage: Arc<DailyUsage>,
}

/// State of the process that runs continuous backup for a cluster.
#[derive(Clone, Debug)]
pub struct CaptureState {
    /// Time when continuous backup was first started. Restarts of the process do not reset it.
    pub first_started_at: Timestamp,
    /// Time when the process last started or exited.
    pub since: Timestamp,
    /// Whether the process is running.
    pub is_running: bool,
    /// Number of times the process was started.
    pub starts: u64,
    /// Latest revision received from the cluster.
    pub head: Option<i64>,
    /// Number of the cluster's revisions that have not been received yet.
    pub lag_revisions: i64,
    /// Time of the last response from the cluster.
    pub last_contact: Option<Timestamp>,
    /// Samples of the cluster's revision over time, oldest first. Cleared when a new timeline
    /// starts.
    pub(crate) revision_samples: VecDeque<(Timestamp, i64)>,
    /// Time and message of the last reported failure that was not specific to one archive.
    pub failure: Option<(Timestamp, String)>,
    /// The kind of the failure with which the process exited, until the cluster responds again.
    pub exit_kind: FailureKind,
    /// Time and description of a HashKV mismatch between members. Cleared when they agree.
    pub hash_mismatch: Option<(Timestamp, String)>,
    /// Time and result of the last HashKV comparison between members.
    pub last_hash_check: Option<(Timestamp, String)>,
    /// Time and description of the last timeline change, caused by a restored or replaced cluster.
    pub timeline_change: Option<(Timestamp, String)>,
    /// Number of timeline changes since continuous backup was first started.
    pub timeline_changes: u64,
}

/// Time without a response from the cluster after which continuous backup counts as stopped. Allows
/// for restarts of the capture process.
const CAPTURE_GRACE_PERIOD: SignedDuration = SignedDuration::from_secs(60);

/// Maximum number of revision samples. At one sample per `SAMPLE_INTERVAL`, they cover a day.
const SAMPLES_MAX: usize = 5760;
const SAMPLE_INTERVAL: SignedDuration = SignedDuration::from_secs(15);

/// Maximum number of unwritten revisions that are tracked for a lagging archive.
const PENDING_REVISIONS_MAX: usize = 512;

/// Progress of continuous backup into one archive.
#[derive(Clone, Debug, Default)]
pub struct ArchiveState {
    /// Latest status that the capture process reported for the archive.
    pub status: ArchiveLine,
    /// Latest revision that the storage has acknowledged, or that a standby has seen there.
    pub stored_revision: Option<i64>,
    /// Latest time up to which that revision covers all of the cluster's changes.
    pub complete_at: Option<Timestamp>,
    /// Revisions that the archive does not have yet, each with the time when the cluster was at
    /// that revision.
    pub(crate) pending_revisions: VecDeque<(i64, Timestamp)>,
    /// Latest message from the capture process about the archive.
    pub last_message: String,
    /// Time and error message, while the archive cannot be written.
    pub failure: Option<(Timestamp, String)>,
    /// Time and description, if the last base backup differs from the archive's earlier data.
    pub base_conflict: Option<(Timestamp, String)>,
    /// Time and description, if the members had diverged at the last base backup.
    pub base_divergence: Option<(Timestamp, String)>,
    /// Number of revisions that are missing from the change log and cannot be restored.
    pub gap_revisions: i64,
    /// Number of successful base backups.
    pub bases: u64,
    /// Number of failed base backups.
    pub bases_failed: u64,
    /// Start time and latest error message, while base backups fail.
    pub base_failure: Option<(Timestamp, String)>,
    /// Time of the newest base backup that the archive is known to have from any host.
    pub last_base_at: Option<Timestamp>,
}

/// Number of failed attempts at one scheduled run after which a job counts as failing. Transient
/// errors usually clear sooner.
const FAILING_AFTER_ATTEMPTS: u32 = 3;
/// Maximum time for which pruning is suspended after a verification finds data loss in the archive.
const PRUNE_SUSPENSION_MAX: SignedDuration = SignedDuration::from_hours(30 * 24);

/// Current state of one scheduled job.
#[derive(Clone, Debug, Default)]
pub struct JobState {
    /// URL of the job's archive or snapshot destination. Empty if it has none of its own.
    pub location: String,
    /// Interval between scheduled runs.
    pub period: Duration,
    /// Schedule of the job.
    pub schedule: Option<Schedule>,
    /// Maximum random delay before a run starts.
    pub jitter: Duration,
    /// Time when this agent started scheduling the job.
    pub since: Option<Timestamp>,
    /// Whether another agent can do the job in place of this one.
    pub is_shared: bool,
    /// Set from the start until the agent has looked for other agents' runs of a shared job.
    pub awaits_shared_runs: bool,
    /// Time of the next scheduled run.
    pub next_run: Option<Timestamp>,
    /// Start time of the current run, if the job is running.
    pub running_since: Option<Timestamp>,
    /// Latest scheduled time (slot) for which the job has completed.
    pub slot: Option<Timestamp>,
    /// End time of the last successful run.
    pub last_success: Option<Timestamp>,
    /// The most recently finished run.
    pub last_run: Option<Record>,
    /// Start time of the failure and the latest run that was refused or failed at least three
    /// attempts. Cleared when the job succeeds.
    pub failing: Option<(Timestamp, Record)>,
    /// Time when a verification first found data loss in the archive. Cleared by a verification
    /// that finds none.
    pub data_loss_since: Option<Timestamp>,
    /// Time when a snapshot last showed that the cluster was rolled back or replaced.
    pub rolled_back_at: Option<Timestamp>,
    /// End time of the last successful save, and the snapshot that it recommends for a restore.
    pub recommended_snapshot: Option<(Timestamp, String)>,
    /// The last attempt to find that snapshot in its storage.
    pub snapshot_check: Option<evidence::SnapshotCheck>,
    /// Certificates that the last run found in the host files.
    pub certificates: Vec<Certificate>,
    /// Number of runs on this agent, by [`Outcome::name`].
    pub run_counts: BTreeMap<&'static str, u64>,
    /// Results of recent runs on any agent, by end time.
    pub recent_outcomes: BTreeMap<Timestamp, Outcome>,
}

/// Maximum number of entries in [`JobState::recent_outcomes`].
const RECENT_OUTCOMES_MAX: usize = 512;

impl AgentState {
    /// Creates an empty state for an agent that started at `began`.
    pub fn new(began: Timestamp) -> Self {
        Self {
            started_at: began,
            clusters: BTreeMap::new(),
            config_error: None,
            alerts: Vec::new(),
            accepted: Vec::new(),
            delivery_failures: BTreeMap::new(),
            http: Arc::default(),
            max_lag: rekindle_config::Alarms::default().behind.0,
            missed_runs: rekindle_config::Alarms::default().missed_runs,
            clocks: None,
            clock_step: SignedDuration::ZERO,
        }
    }
}

impl CaptureState {
    /// Creates the state of a capture process that has not been started yet.
    pub fn new(since: Timestamp) -> Self {
        Self {
            first_started_at: since,
            since,
            is_running: false,
            starts: 0,
            head: None,
            lag_revisions: 0,
            last_contact: None,
            revision_samples: VecDeque::new(),
            failure: None,
            exit_kind: FailureKind::Unknown,
            hash_mismatch: None,
            last_hash_check: None,
            timeline_change: None,
            timeline_changes: 0,
        }
    }

    /// The time of the cluster's last response. A process that keeps restarting gets none either, so
    /// it counts from its first start.
    pub(crate) fn silent_since(&self) -> Timestamp {
        self.last_contact.unwrap_or(self.first_started_at)
    }

    pub(crate) fn is_silent(&self, now: Timestamp) -> bool {
        now.duration_since(self.silent_since()) >= CAPTURE_GRACE_PERIOD
    }

    /// Records a sample of the cluster's revision, at most one per [`SAMPLE_INTERVAL`].
    fn sample_revision(&mut self, revision: i64, at: Timestamp) {
        let is_new =
            |(last, _): &(Timestamp, i64)| at.duration_since(*last).abs() >= SAMPLE_INTERVAL;
        if !self.revision_samples.back().is_none_or(is_new) {
            return;
        }
        // For an idle period, keep only the first and last sample.
        if self.revision_samples.iter().rev().take(2).filter(|(_, it)| *it == revision).count() == 2
        {
            self.revision_samples.pop_back();
        }
        self.revision_samples.push_back((at, revision));
        if self.revision_samples.len() > SAMPLES_MAX {
            self.revision_samples.pop_front();
        }
    }
}

impl ClusterState {
    /// Carries over infrequently refreshed data from the state before a configuration reload, so
    /// that it stays visible until the next refresh.
    #[must_use]
    pub(crate) fn carry_over_from(mut self, before: &mut Self) -> Self {
        self.risks = std::mem::take(&mut before.risks);
        self.checks = std::mem::take(&mut before.checks);
        self.trends = std::mem::take(&mut before.trends);
        if before.start_error.is_some() {
            self.health = std::mem::take(&mut before.health);
        }
        if !before.activity.is_empty() {
            self.activity = std::mem::take(&mut before.activity);
        }
        self.mass_deletion = before.mass_deletion;
        self.outages = std::mem::take(&mut before.outages);
        let mut holdings = std::mem::take(&mut before.listings);
        let archives = self.cluster.iter().flat_map(|cluster| &cluster.archives);
        let known = archives.filter_map(|archive| holdings.remove_entry(&archive.place));
        self.listings = known.collect();
        self.checks.retain(|place, _| self.listings.contains_key(place));
        for (name, job) in &mut self.jobs {
            if let Some(before) = before.jobs.get_mut(name) {
                job.certificates = std::mem::take(&mut before.certificates);
                job.snapshot_check = before.snapshot_check.take();
                job.run_counts = std::mem::take(&mut before.run_counts);
            }
        }
        self
    }

    /// Returns the time when data loss was first found in the archive, if the last verification
    /// still found it.
    pub(crate) fn data_loss_since(&self, archive: &Archive) -> Option<Timestamp> {
        let stored = self.checks.get(&archive.place).and_then(|checks| checks.loss.as_ref());
        let of_job =
            self.jobs.get(&format!("verify-{}", archive.name)).and_then(|job| job.data_loss_since);
        of_job.or_else(|| Timestamp::from_millisecond(stored?.since().0).ok())
    }

    /// Returns the error and remedy if `job` is a prune that must not run now.
    ///
    /// A prune could delete lost restore points that a copy can still repair. Pruning resumes after
    /// 30 days regardless: a repair is unlikely by then, and the archive keeps growing.
    pub(crate) fn prune_blocker(
        &self,
        job: &Job,
        config_args: &[String],
        now: Timestamp,
    ) -> Option<String> {
        let archives = &self.cluster.as_ref().filter(|_| job.is_destructive)?.archives;
        let archive = archives.iter().find(|archive| archive.place == job.location)?;
        let (at, place) = (self.data_loss_since(archive)?, &archive.place);
        let until = at.checked_add(PRUNE_SUSPENSION_MAX).ok().filter(|until| now < *until)?;
        let repair = ShellCommand::rekindle("archive repair").args(config_args);
        Some(format!(
            "pruning is suspended: the verification at {at} found missing or corrupt data in \
             archive {place}\n{REMEDY_PREFIX}{}. Pruning resumes when a verification finds no loss, \
             or at {until}",
            self.advise_on_loss(repair, place)
        ))
    }

    /// The advice that ends the loss of data in the archive at `place`. `repair` is
    /// `rekindle archive repair` with the flags that select the configuration.
    pub(crate) fn advise_on_loss(&self, repair: ShellCommand, place: &str) -> String {
        let mut accept = repair.clone().location(place).arg("--accept-loss");
        let mut restore = repair.location(place).input_flag("--from", Input::COPY);
        let archive = self.cluster.as_ref().and_then(|cluster| cluster.archive(place));
        if archive.is_some_and(|archive| self.lacks_key_for(archive)) {
            accept = accept.input_flag("--identity", Input::IDENTITY_FILE);
            restore = restore.input_flag("--identity", Input::IDENTITY_FILE);
        }
        format!(
            "run `{accept}`. It shows what is lost, and gives that up after you confirm. If you have \
             a copy of the archive (COPY), first run `{restore}`"
        )
    }

    /// Applies a status line from the capture process.
    pub(crate) fn apply_line(&mut self, line: CaptureLine, now: Timestamp) {
        let Some(capture) = &mut self.capture else { return };
        match line {
            CaptureLine::Status { head, behind, silent_seconds, archives, activity, .. } => {
                if let Some(line) = activity {
                    Arc::make_mut(&mut self.activity).record(&line);
                    self.mass_deletion = self.mass_deletion.max(line.mass_deletion);
                }
                (capture.head, capture.lag_revisions) = (head, behind);
                let ago = silent_seconds.map(SignedDuration::try_from_secs_f64);
                let ago = ago.and_then(Result::ok);
                if ago.is_some() {
                    capture.exit_kind = FailureKind::Unknown;
                }
                capture.last_contact =
                    ago.and_then(|ago| now.checked_sub(ago).ok()).or(capture.last_contact);
                // Revisions that have not been received yet already existed at the cluster's last
                // response.
                let newest = head.map(|head| head.saturating_add(behind.max(0)));
                // Sample only the received revision, because later ones will be timestamped when
                // they arrive.
                if let Some((revision, at)) = head.zip(capture.last_contact) {
                    capture.sample_revision(revision, at);
                }
                for line in archives {
                    let place = line.archive.clone();
                    let state = self.archives.entry(place).or_default();
                    state.apply_status(line, newest.zip(capture.last_contact));
                }
                // Only a writer compares the members, so a standby would never see them agree.
                capture
                    .hash_mismatch
                    .take_if(|_| self.archives.values().all(|it| it.status.stands_by));
            }
            CaptureLine::Base { archive, revision, contradicts, divergence, text, .. } => {
                let state = self.archives.entry(archive).or_default();
                match revision {
                    Some(_) => {
                        state.bases += 1;
                        state.base_failure = None;
                        state.base_conflict = contradicts.then_some((now, text));
                        let since = state.base_divergence.as_ref().map_or(now, |(since, _)| *since);
                        state.base_divergence = divergence.map(|why| (since, why));
                    }
                    None => {
                        state.bases_failed += 1;
                        let since = state.base_failure.as_ref().map_or(now, |(since, _)| *since);
                        state.base_failure = Some((since, text));
                    }
                }
            }
            CaptureLine::Members { differ, text } => {
                let since = capture.hash_mismatch.as_ref().map_or(now, |(since, _)| *since);
                capture.hash_mismatch = differ.then(|| (since, text.clone()));
                capture.last_hash_check = Some((now, text));
            }
            CaptureLine::Gap { archive, first, last, .. } => {
                let state = self.archives.entry(archive).or_default();
                state.gap_revisions += last.saturating_sub(first).saturating_add(1).max(0);
            }
            CaptureLine::AnotherHistory { text } => {
                Arc::make_mut(&mut self.activity).record_restore(now, None);
                capture.revision_samples.clear();
                capture.timeline_changes += 1;
                capture.timeline_change = Some((now, text));
            }
            CaptureLine::Note { failed, archive: Some(archive), text } => {
                let state = self.archives.entry(archive).or_default();
                state.last_message.clone_from(&text);
                state.failure = failed.then_some((now, text));
            }
            CaptureLine::Note { failed: true, archive: None, text } => {
                capture.failure = Some((now, text));
            }
            CaptureLine::Note { failed: false, .. } => {}
        }
    }
}

impl ArchiveState {
    /// Applies the archive's status. `newest` is the cluster's latest revision and the time when it
    /// was observed.
    fn apply_status(&mut self, line: ArchiveLine, newest: Option<(i64, Timestamp)>) {
        self.status = line;
        if self.status.stands_by {
            // The host that writes to the archive also takes the base backups now.
            self.base_failure = None;
        }
        let stored = if self.status.stands_by { self.status.seen } else { self.status.written };
        self.stored_revision = stored.or(self.stored_revision);
        let Some((newest, at)) = newest else { return };
        let has = |revision: i64| stored >= Some(revision);
        if has(newest) {
            self.complete_at = Some(at);
            self.pending_revisions.clear();
            return;
        }
        while let Some((_, then)) =
            self.pending_revisions.pop_front_if(|(revision, _)| has(*revision))
        {
            self.complete_at = Some(then);
        }
        if self.pending_revisions.back().is_none_or(|(last, _)| *last < newest) {
            self.pending_revisions.push_back((newest, at));
        }
        if self.pending_revisions.len() > PENDING_REVISIONS_MAX {
            // During a long lag, drop every second entry. Half the precision is enough.
            let mut is_kept = false;
            self.pending_revisions.retain(|_| {
                is_kept = !is_kept;
                is_kept
            });
        }
    }
}

impl JobState {
    /// The state of a job that this agent starts to schedule at `now`.
    pub(crate) fn new(job: &Job, cluster: &Cluster, now: Timestamp) -> Self {
        let is_shared = cluster.archives.iter().any(|it| job.is_shared_through(cluster, &it.place));
        Self {
            location: job.location.clone(),
            period: job.schedule.period(now),
            schedule: Some(job.schedule.clone()),
            jitter: job.jitter,
            since: Some(now),
            is_shared,
            awaits_shared_runs: is_shared,
            ..Self::default()
        }
    }

    /// Records the result of a run in [`Self::recent_outcomes`]. Interrupted runs are ignored.
    pub(crate) fn record_outcome(&mut self, record: &Record) {
        if record.outcome != Outcome::Interrupted {
            self.recent_outcomes.insert(record.ended, record.outcome);
        }
        if self.recent_outcomes.len() > RECENT_OUTCOMES_MAX {
            self.recent_outcomes.pop_first();
        }
    }

    /// Applies a finished run. `made` is true if this agent ran it, and false if another agent did.
    pub fn apply_record(&mut self, record: Record, made: bool) {
        if made {
            *self.run_counts.entry(record.outcome.name()).or_default() += 1;
            self.running_since = None;
        }
        self.record_outcome(&record);
        if record.outcome == Outcome::Done {
            self.last_success = self.last_success.max(Some(record.ended));
            let recommended = record.recommended_snapshot().map(|file| (record.ended, file));
            self.recommended_snapshot = self.recommended_snapshot.take().max(recommended);
        }
        if record.shows_rollback() {
            self.rolled_back_at = self.rolled_back_at.max(Some(record.ended));
        }
        if self.last_run.as_ref().is_some_and(|last| last.ended > record.ended) {
            return;
        }
        if self.last_success <= Some(record.ended) {
            self.apply_result(&record);
        }
        self.last_run = Some(record);
    }

    /// Records that the job's work was done at `at`, although not by a run that this agent knows.
    pub(crate) fn record_success(&mut self, at: Timestamp) {
        self.last_success = self.last_success.max(Some(at));
        if self.failing.as_ref().is_none_or(|(_, last)| last.ended < at) {
            self.failing = None;
            self.data_loss_since.take_if(|since| *since < at);
        }
    }

    /// The time by which the job must succeed again after `since`, if it may miss `runs` scheduled
    /// runs and a success may take `delay` to become known.
    pub(crate) fn deadline(
        &self,
        since: Timestamp,
        runs: u32,
        delay: Duration,
    ) -> Option<Timestamp> {
        let due = self.schedule.as_ref()?.overdue_at(since, runs)?;
        // Jitter can delay the next run more than the previous one.
        due.checked_add(self.jitter.saturating_add(delay)).ok()
    }

    /// Updates the failure and the data loss from the job's latest result.
    fn apply_result(&mut self, record: &Record) {
        match record.outcome {
            Outcome::Done => self.failing = None,
            Outcome::Failed | Outcome::Away if record.attempt < FAILING_AFTER_ATTEMPTS => {}
            Outcome::Refused | Outcome::Failed | Outcome::Away => {
                let since = self.failing.as_ref().map_or(record.ended, |(since, _)| *since);
                self.failing = Some((since, record.clone()));
            }
            Outcome::Interrupted => {}
        }
        match record.verification().as_ref().map(|verification| &*verification.verdict) {
            Some("LOST") => self.data_loss_since = self.data_loss_since.or(Some(record.ended)),
            // Objects that the storage backend did not return may still be lost.
            Some("DELAYED") | None => {}
            Some(_) => self.data_loss_since = None,
        }
    }
}

/// The agent's state, shared between threads.
#[derive(Clone, Debug)]
pub struct SharedState(Arc<Mutex<AgentState>>);

impl SharedState {
    /// Wraps the state for sharing.
    pub fn new(agent_state: AgentState) -> Self {
        Self(Arc::new(Mutex::new(agent_state)))
    }

    /// Locks the state. Its times follow a step of the system clock before anyone reads or adds one.
    pub fn lock(&self) -> MutexGuard<'_, AgentState> {
        let mut state = self.0.lock();
        if let Some(clocks) = ClockReading::take()
            && let Some(step) = state.clocks.replace(clocks).and_then(|it| clocks.step_since(it))
        {
            state.follow_clock_step(step, clocks.system);
        }
        state
    }

    /// Runs `access` on a cluster's state, which is created if it is missing.
    pub(crate) fn with_cluster<T>(
        &self,
        cluster: &str,
        access: impl FnOnce(&mut ClusterState) -> T,
    ) -> T {
        access(self.lock().clusters.entry(cluster.to_owned()).or_default())
    }
}

#[cfg(test)]
mod tests;
