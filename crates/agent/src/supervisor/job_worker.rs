//! Runs the jobs of one lane of a cluster, one at a time.

use super::context::ClusterContext;
use super::naming;
use super::record_sync::{self, RecordSync};
use super::requests::{JobRequest, RequestQueue};
use super::shared_snapshot::SharedSnapshot;
use crate::jobs::claims::{Attempt, Attempts, SlotAction, next_action};
use crate::jobs::records::{self, JobRun, Outcome, Record, now};
use crate::jobs::{Job, JobWork, Lane};
use crate::log::Level;
use jiff::{SignedDuration, Timestamp};
use rekindle_archive::{Archive, Store};
use rekindle_os::child::OnFreeze;
use rekindle_os::priority::lower_priority;
use rekindle_protocol::capture::CaptureLine;
use rekindle_protocol::jobs::{CapturedBase, CapturedBasesOutput, JobOutput, append_output};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::mpsc::RecvTimeoutError;
use std::time::{Duration, Instant};

/// Interval for checking whether a job is due.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval for recomputing due times, because the clock can be changed.
const RESCHEDULE_INTERVAL: Duration = Duration::from_secs(60);
/// Timeout of a job.
const JOB_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// Minimum time after which a job run that an agent reserved (claimed) but did not finish counts as
/// abandoned. The timeout is normally `CLAIM_TIMEOUT_PERIODS` intervals of the job's schedule.
const CLAIM_TIMEOUT_MIN: Duration = Duration::from_secs(120);
const CLAIM_TIMEOUT_PERIODS: u32 = 2;
/// Number of times that another agent's reservation (claim) of a job run is checked for a result
/// before the reservation expires.
const CLAIM_POLLS: u32 = 8;
/// Timeout of a base backup.
const BASE_TIMEOUT: Duration = Duration::from_secs(3600);
/// Time to wait for an unreachable archive. A request for a base backup retries it immediately.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// A job's position in its schedule.
struct JobProgress {
    /// The latest scheduled time whose run is finished.
    last_slot: Timestamp,
    /// The job is not considered again before this time.
    not_before: Timestamp,
}

/// The results of one base backup job in the cluster's archives.
#[derive(Default)]
struct BaseResults {
    /// The base backups that were written.
    written: Vec<CapturedBase>,
    /// The failed attempts, by the archive's URL.
    failed: BTreeMap<String, Record>,
}

impl BaseResults {
    fn covers(&self, place: &str) -> bool {
        self.failed.contains_key(place) || self.written.iter().any(|base| base.archive == place)
    }

    /// Combines the results into one job run. Returns `None` if there is no result.
    fn into_record(
        self,
        run: &JobRun,
        context: &ClusterContext,
        started_at: Timestamp,
    ) -> Option<Record> {
        let Self { written: bases, failed } = self;
        if bases.is_empty() && failed.is_empty() {
            return None;
        }
        let revision = bases.iter().map(|base| base.revision).max();
        let new_bytes = bases.iter().map(|base| base.new_bytes).sum();
        let output = serde_json::to_value(CapturedBasesOutput { revision, new_bytes, bases }).ok();
        let reasons: Vec<_> = failed.values().filter_map(|it| it.reason.as_deref()).collect();
        let reason = (!reasons.is_empty()).then(|| reasons.join("; "));
        let ended = now();
        let success = || Record::new(run, &context.agent, started_at, ended, Outcome::Done);
        let record = failed.into_values().next().unwrap_or_else(success);
        Some(Record { ended, reason, output, ..record })
    }
}

/// Runs the jobs of one queue (lane) until the agent stops.
pub(super) fn run(context: &Arc<ClusterContext>, lane: Lane) {
    lower_priority();
    let jobs: Vec<_> = context.jobs.iter().filter(|job| job.lane == lane).collect();
    let mut worker = JobWorker {
        context,
        progress: BTreeMap::new(),
        last_attempts: BTreeMap::new(),
        started_at: now(),
        rescheduled_at: Instant::now(),
        postponed: BTreeSet::new(),
        record_sync: RecordSync::default(),
        shared: SharedSnapshot::new(&context.archives.spool, lane),
    };
    worker.reschedule(&jobs);
    while !context.stop.wait(POLL_INTERVAL) {
        if lane == Lane::Maintenance {
            worker.record_sync.run_due(context);
            worker.save_changed_at_rest_keys(&jobs);
        }
        if lane == Lane::Base {
            super::capture::save_unrequested_bases(context);
        }
        worker.serve_request(lane);
        if worker.rescheduled_at.elapsed() >= RESCHEDULE_INTERVAL {
            worker.reschedule(&jobs);
        }
        worker.run_due(&jobs);
    }
}

struct JobWorker<'a> {
    context: &'a Arc<ClusterContext>,
    progress: BTreeMap<&'a str, JobProgress>,
    /// Each job's last scheduled time, and the attempts at that run. Kept in memory because storing
    /// the job run can fail.
    last_attempts: BTreeMap<&'a str, (Timestamp, Attempts)>,
    started_at: Timestamp,
    rescheduled_at: Instant,
    /// Jobs that are postponed until other agents can be reached.
    postponed: BTreeSet<&'a str>,
    record_sync: RecordSync,
    shared: SharedSnapshot,
}

impl<'a> JobWorker<'a> {
    /// Recomputes when each job is due.
    fn reschedule(&mut self, jobs: &[&'a Job]) {
        self.rescheduled_at = Instant::now();
        let now = now();
        for job in jobs {
            let known =
                self.context.with_state(|state| state.jobs.get(&job.name).and_then(|it| it.slot));
            let last_slot =
                self.progress.get(&*job.name).map(|it| it.last_slot).or(known).unwrap_or(now);
            // A slot in the future, from a clock that was ahead, must not block the job.
            let last_slot = last_slot.min(now);
            self.schedule_next(job, last_slot, next_start(job, last_slot));
        }
    }

    fn schedule_next(&mut self, job: &'a Job, last_slot: Timestamp, next: Timestamp) {
        self.progress.insert(&job.name, JobProgress { last_slot, not_before: next });
        self.context.with_state(|state| {
            if let Some(state) = state.jobs.get_mut(&job.name) {
                (state.next_run, state.slot) = (Some(next), Some(last_slot));
            }
        });
    }

    /// Runs the jobs that are due now as one group.
    fn run_due(&mut self, jobs: &[&'a Job]) {
        let due_at = now();
        let is_due =
            |job: &&Job| self.progress.get(&*job.name).is_some_and(|it| it.not_before <= due_at);
        let due: Vec<&'a Job> = jobs.iter().copied().filter(is_due).collect();
        if due.is_empty() {
            return;
        }
        self.shared.begin(&due);
        for job in due {
            if !self.context.stop.is_set() {
                // A shared snapshot must not stand in for a slot that comes after it.
                self.poll_job(job, if job.lane == Lane::Snapshot { due_at } else { now() });
            }
        }
        self.shared.end();
    }

    /// Runs the latest slot of `job` that is due at `due_at`, unless another agent does.
    fn poll_job(&mut self, job: &'a Job, due_at: Timestamp) {
        let now = now();
        let Some(progress) = self.progress.get(&*job.name) else { return };
        let last_slot = progress.last_slot;
        if self.context.with_state(|state| state.paused.is_some()) {
            return;
        }
        let Some(slot) = job.due_slot(last_slot, due_at) else {
            self.schedule_next(job, last_slot, next_start(job, last_slot));
            return;
        };
        if job.work == JobWork::Base && !self.writes_any() {
            // The host that writes to the archives takes the base backups.
            self.schedule_next(job, slot, next_start(job, slot));
            return;
        }
        let (archive, coordinator_error) = match self.coordinator(job).transpose() {
            Ok(archive) => (archive, None),
            Err(cause) if job.is_exclusive => {
                return self.postpone(job, last_slot, &coordination_error(cause));
            }
            Err(cause) => (None, Some(cause)),
        };
        let (cluster, name) = (self.context.cluster.name.clone(), job.name.clone());
        let mut run = JobRun { cluster, job: name, slot, attempt: 1 };
        if let Some(why) = archive.as_ref().and_then(|it| self.sharing_refusal(job, &run, it)) {
            self.context.log(Level::Warning, Some(&job.name), why);
            return self.schedule_next(job, slot, next_start(job, slot));
        }
        let mut attempts = self.attempts(&run, archive.as_ref());
        if let Some((_, made)) = self.last_attempts.get(&*job.name).filter(|(of, _)| *of == slot) {
            attempts.extend(made.clone());
        }
        let patience = claim_timeout(job, now);
        match next_action(&attempts, &self.context.agent.id, now, patience) {
            SlotAction::Finished => {
                self.postponed.remove(&*job.name);
                self.import_remote_records(job, &run, archive.as_ref());
                self.schedule_next(job, slot, next_start(job, slot));
            }
            SlotAction::Wait(until) => {
                self.import_remote_records(job, &run, archive.as_ref());
                // The other agent may finish before its claim expires, and the next slot supersedes
                // this one.
                let soon = (patience / CLAIM_POLLS).clamp(POLL_INTERVAL, RESCHEDULE_INTERVAL);
                let soon = SignedDuration::try_from(soon).unwrap_or(SignedDuration::ZERO);
                let soon = now.checked_add(soon).unwrap_or(until);
                match next_start(job, slot) {
                    next if next <= now => self.schedule_next(job, slot, next),
                    next => self.schedule_next(job, last_slot, until.min(soon).min(next)),
                }
            }
            SlotAction::Run(attempt) => {
                run.attempt = attempt;
                if let Some(cause) = coordinator_error {
                    let text =
                        format!("running the job without coordinating with other agents: {cause}");
                    self.context.log(Level::Warning, Some(&job.name), text);
                }
                self.claim_and_run(job, &run, archive.as_ref(), last_slot);
            }
        }
    }

    /// Returns why this agent must leave a job to another agent that uses the same single-writer
    /// archive. A claim from before this agent started may be that of a host that is gone.
    fn sharing_refusal(&self, job: &Job, run: &JobRun, archive: &Archive) -> Option<String> {
        let store = Some(archive.store()).filter(|store| store.is_single_writer())?;
        let just_before = run.slot.checked_sub(SignedDuration::from_millis(1)).ok()?;
        let previous = job.schedule.latest(Timestamp::UNIX_EPOCH, just_before);
        let last_attempt =
            |slot| records::attempts(store, &JobRun { slot, ..run.clone() }).ok()?.pop_last();
        let (_, last) = std::iter::once(run.slot).chain(previous).find_map(last_attempt)?;
        (last.agent != self.context.agent.id && last.claimed_at > self.started_at).then(|| {
            format!(
                "job refused: agent {} also runs it, and agents cannot share schedules through the \
                 single-writer archive {}. Stop one of the agents",
                last.agent,
                store.location()
            )
        })
    }

    fn claim_and_run(
        &mut self,
        job: &'a Job,
        run: &JobRun,
        archive: Option<&Archive>,
        last_slot: Timestamp,
    ) {
        if let Some(why) = self.concurrent_run_blocker(job, run, archive) {
            return self.postpone(job, last_slot, &why);
        }
        if !self.claim(job, run, archive) {
            return;
        }
        // If two agents claimed different slots at the same time, at least one now sees the other's
        // claim.
        let made = match self.concurrent_run_blocker(job, run, archive) {
            Some(why) => Some(self.withdraw_claim(run, why)),
            None => {
                self.postponed.remove(&*job.name);
                self.run_job(job, run, None)
            }
        };
        // The next check of the job decides whether to retry.
        self.record_attempt(job, run.slot, made);
    }

    /// Returns why an exclusive job must wait: another agent is still running it for another
    /// scheduled time, or the agents' reservations (claims) cannot be read.
    fn concurrent_run_blocker(
        &self,
        job: &Job,
        run: &JobRun,
        archive: Option<&Archive>,
    ) -> Option<String> {
        let store = archive.filter(|_| job.is_exclusive)?.store();
        let now = now();
        let patience =
            SignedDuration::try_from(claim_timeout(job, now)).unwrap_or(SignedDuration::MAX);
        let since = now.checked_sub(patience).unwrap_or(Timestamp::UNIX_EPOCH);
        // Claims on earlier slots have expired.
        let first = job.schedule.latest(Timestamp::UNIX_EPOCH, since).unwrap_or(since);
        let me = &self.context.agent.id;
        match records::find_unfinished(
            store,
            run,
            me,
            records::ClaimWindow { first_slot: first, since, now },
        ) {
            Ok(None) => None,
            Ok(Some(Attempt { agent, claimed_at: claimed, .. })) => Some(format!(
                "job postponed: agent {agent} has been running the same job since {claimed}"
            )),
            Err(cause) => Some(coordination_error(cause)),
        }
    }

    /// Gives up a run that this agent reserved: records it as interrupted, without running it.
    fn withdraw_claim(&self, run: &JobRun, why: String) -> Record {
        let now = now();
        let record = Record::new(run, &self.context.agent, now, now, Outcome::Interrupted);
        let record = Record { reason: Some(why), ..record };
        record_sync::save_record(self.context, &record);
        self.log_record(&record);
        record
    }

    /// Postpones a job that must not run on two agents at once.
    fn postpone(&mut self, job: &'a Job, last_slot: Timestamp, why: &str) {
        if self.postponed.insert(&job.name) {
            self.context.log(Level::Warning, Some(&job.name), why);
        }
        let again = job.schedule.period(now()).clamp(POLL_INTERVAL, RESCHEDULE_INTERVAL);
        let again = SignedDuration::try_from(again).unwrap_or(SignedDuration::ZERO);
        self.schedule_next(job, last_slot, now().checked_add(again).unwrap_or(Timestamp::MAX));
    }

    fn record_attempt(&mut self, job: &'a Job, slot: Timestamp, made: Option<Record>) {
        // `capture` retries a failed base backup by itself.
        let Some(record) = made.filter(|_| job.work != JobWork::Base) else {
            return self.schedule_next(job, slot, next_start(job, slot));
        };
        let (_, attempts) = self
            .last_attempts
            .entry(&job.name)
            .and_modify(|known| {
                if known.0 != slot {
                    *known = (slot, Attempts::new());
                }
            })
            .or_insert_with(|| (slot, Attempts::new()));
        let ended = Some((record.outcome, record.ended));
        attempts.insert(
            record.attempt,
            Attempt { agent: record.agent, claimed_at: record.began, ended },
        );
    }

    /// Opens the archive in which agents coordinate a job. Returns `None` if the job is not shared.
    fn coordinator(&self, job: &Job) -> Option<Result<Archive, String>> {
        job.coordinator(&self.context.cluster).map(|archive| self.context.archives.open(archive))
    }

    fn attempts(&self, run: &JobRun, archive: Option<&Archive>) -> Attempts {
        let mut attempts = records::attempts(&self.context.records.local, run).unwrap_or_default();
        let theirs = archive.map(|archive| records::attempts(archive.store(), run));
        for (number, theirs) in theirs.and_then(Result::ok).into_iter().flatten() {
            let own = attempts.entry(number).or_insert_with(|| theirs.clone());
            if own.ended.is_none() {
                *own = theirs;
            }
        }
        attempts
    }

    /// Tries to reserve (claim) a run for this agent. If the storage is unreachable, the claim
    /// succeeds unless the job must never run on two agents at once.
    fn claim(&self, job: &Job, run: &JobRun, archive: Option<&Archive>) -> bool {
        let now = now();
        let may_run_unclaimed = !job.is_exclusive;
        let claim =
            |store: &Store| run.claim(store, &self.context.agent, now).unwrap_or(may_run_unclaimed);
        archive.is_none_or(|archive| claim(archive.store())) && claim(&self.context.records.local)
    }

    fn import_remote_records(&self, job: &Job, run: &JobRun, archive: Option<&Archive>) {
        let Some((archive, coordinator)) = archive.zip(job.coordinator(&self.context.cluster))
        else {
            return;
        };
        for record in records::read_slot(archive.store(), run).unwrap_or_default() {
            record_sync::import_record(self.context, &coordinator.place, record);
        }
    }

    /// Runs a job, and stores its result on this host and in the archives. Returns `None` for a
    /// scheduled base backup that is left to the host that writes to the archives.
    fn run_job(&self, job: &Job, run: &JobRun, request: Option<&JobRequest>) -> Option<Record> {
        if job.lane == Lane::Snapshot {
            self.wait_for_new_name(job);
        }
        let started_at = now();
        self.context.with_state(|state| {
            state.jobs.entry(job.name.clone()).or_default().running_since = Some(started_at);
        });
        let record = match &job.work {
            JobWork::Commands(commands) => Some(self.run_commands(job, run, commands, started_at)),
            JobWork::Base if request.is_some() => self.run_requested_base(job, run, started_at),
            JobWork::Base => {
                self.capture_bases(run, started_at, None).into_record(run, self.context, started_at)
            }
        };
        let Some(mut record) = record else {
            self.context.with_state(|state| {
                state.jobs.entry(job.name.clone()).or_default().running_since = None;
            });
            return None;
        };
        if let Some(name) = request.and_then(|request| request.name.as_ref()) {
            record = naming::name_backups(self.context, job, name, record);
        }
        let certificates = record.take_certificates();
        record_sync::save_record(self.context, &record);
        self.log_record(&record);
        self.context.with_state(|state| {
            let state = state.jobs.entry(job.name.clone()).or_default();
            state.certificates = certificates.unwrap_or(std::mem::take(&mut state.certificates));
            state.apply_record(record.clone(), true);
        });
        Some(record)
    }

    /// Waits for the next second if the job has run in this one, because its snapshot would get the
    /// name of that run's snapshot and replace it.
    fn wait_for_new_name(&self, job: &Job) {
        let ended = self
            .context
            .with_state(|state| Some(state.jobs.get(&job.name)?.last_run.as_ref()?.ended));
        let now = Timestamp::now();
        if ended.is_some_and(|ended| ended.as_second() == now.as_second()) {
            let elapsed = Duration::from_nanos(now.subsec_nanosecond().unsigned_abs().into());
            self.context.stop.wait(Duration::from_secs(1).saturating_sub(elapsed));
        }
    }

    fn log_record(&self, record: &Record) {
        let took = record.ended.duration_since(record.began);
        let made = record.summary().map(|made| format!(", {made}")).unwrap_or_default();
        let why = record.reason.as_ref().map(|why| format!(": {why}")).unwrap_or_default();
        let took = took.as_secs_f64();
        let outcome = match record.outcome {
            Outcome::Done => "job succeeded",
            Outcome::Failed => "job failed",
            Outcome::Refused => "job was refused",
            Outcome::Away => "job failed temporarily",
            Outcome::Interrupted => "job was interrupted",
        };
        let text = format!("{outcome} after {took:.1} s{made}{why}");
        let level = match record.outcome {
            Outcome::Done | Outcome::Interrupted => Level::Info,
            _ => Level::Warning,
        };
        self.context.log(level, Some(&record.job), text);
    }

    fn run_commands(
        &self,
        job: &Job,
        run: &JobRun,
        commands: &[Vec<String>],
        started_at: Timestamp,
    ) -> Record {
        let new = |outcome| Record::new(run, &self.context.agent, started_at, now(), outcome);
        let typed = |words: &[String]| {
            [&["rekindle".to_owned()][..], words, &self.context.program.extra_args].concat()
        };
        let mut output: Option<Value> = None;
        let mut ran = Vec::new();
        let config_args = self.context.program.without_output_flag().extra_args;
        // etcd continues a defragmentation whose client was killed, so a retry could block a second
        // member.
        let on_freeze = if job.is_exclusive { OnFreeze::Continue } else { OnFreeze::Kill };
        if let Some(why) =
            self.context.with_state(|state| state.prune_blocker(job, &config_args, now()))
        {
            let command = commands.first().map(|words| typed(words)).unwrap_or_default();
            let kind = rekindle_protocol::failure_kind::FailureKind::CorruptArchive;
            let failure = Some(records::JobFailure { kind, subject: job.location.clone() });
            return Record { command, reason: Some(why), failure, ..new(Outcome::Refused) };
        }
        for words in commands {
            ran = typed(words);
            let (context, name) = (Arc::clone(self.context), job.name.clone());
            let on_message = move |message| context.relay(Some(&name), message);
            let ended = match self.context.program.run_with(
                &self.shared.arguments(job, words),
                &self.context.stop,
                JOB_TIMEOUT,
                on_freeze,
                on_message,
            ) {
                Ok(ended) => ended,
                Err(error) => {
                    let reason = Some(format!("cannot start the job's command: {error}"));
                    return Record { command: ran, reason, output, ..new(Outcome::Failed) };
                }
            };
            append_output(&mut output, serde_json::from_str(ended.stdout.trim()).ok());
            let outcome = match (self.context.stop.is_set(), ended.timed_out) {
                (_, true) => Outcome::Failed,
                (true, _) if ended.code != Some(0) => Outcome::Interrupted,
                _ => Outcome::from_exit_code(ended.code),
            };
            if outcome != Outcome::Done {
                let too_long =
                    || format!("the job timed out after {} h", JOB_TIMEOUT.as_secs() / 3600);
                let code = || match ended.code {
                    Some(code) => format!("the job's command exited with code {code}"),
                    None => "the job's command was killed by a signal".to_owned(),
                };
                let reported = ended.failure.filter(|_| !ended.timed_out);
                let failure =
                    reported.as_ref().map(|it| records::JobFailure::new(it, &job.location));
                let reason = reported.map(|it| it.reason());
                let reason = reason.or_else(|| ended.timed_out.then(too_long)).unwrap_or_else(code);
                return Record {
                    command: ran,
                    reason: Some(reason),
                    failure,
                    output,
                    ..new(outcome)
                };
            }
        }
        Record { command: ran, output, ..new(Outcome::Done) }
    }

    /// The archives that this host writes to.
    fn written_archives(&self) -> Vec<String> {
        self.context.with_state(|state| {
            let writes = |(place, it): (&String, &crate::state::ArchiveState)| {
                let is_known = !it.status.archive.is_empty();
                (is_known && !it.status.stands_by).then(|| place.clone())
            };
            state.archives.iter().filter_map(writes).collect()
        })
    }

    /// The archives that are currently not writable, with the reason.
    fn unreachable_archives(&self) -> BTreeMap<String, String> {
        self.context.with_state(|state| {
            let failing =
                state.archives.iter().filter_map(|(place, it)| Some((place, it.failure.as_ref()?)));
            failing.map(|(place, (_, why))| (place.clone(), why.clone())).collect()
        })
    }

    fn writes_any(&self) -> bool {
        !self.written_archives().is_empty()
    }

    /// Whether other hosts are known to write to all archives.
    fn stands_by_for_all(&self) -> bool {
        self.context.with_state(|state| state.archives.values().all(|it| it.status.stands_by))
    }

    /// Takes a base backup in every archive: with `capture` if this host writes to the archive, and
    /// otherwise with `save`, which needs nothing from the host that does.
    fn run_requested_base(&self, job: &Job, run: &JobRun, started_at: Timestamp) -> Option<Record> {
        let mut results = self.capture_bases(run, started_at, Some(started_at));
        for place in self.context.cluster.archives.iter().map(|archive| &archive.place) {
            if results.covers(place) {
                continue;
            }
            let save = vec!["save".to_owned(), place.clone()];
            let saved = self.run_commands(job, run, &[save], started_at);
            if let Some(JobOutput::Base(base)) = saved.decoded_output() {
                results.written.push(CapturedBase {
                    archive: place.clone(),
                    object: Some(base.object),
                    revision: base.revision,
                    new_bytes: base.new_bytes,
                });
            }
            if saved.outcome != Outcome::Done {
                results.failed.insert(place.clone(), saved);
            }
        }
        results.into_record(run, self.context, started_at)
    }

    /// Makes `capture` take a base backup in each archive that this host writes to. The other
    /// archives have no result. A backup of a time before `not_before` does not count.
    fn capture_bases(
        &self,
        run: &JobRun,
        started_at: Timestamp,
        not_before: Option<Timestamp>,
    ) -> BaseResults {
        let mut results = BaseResults::default();
        // A standby that is signalled expects a base backup from the writer, and takes over without.
        if self.stands_by_for_all() {
            return results;
        }
        let told = self.context.capture.request_base();
        let patience = Instant::now() + RECONNECT_TIMEOUT;
        let mut missing = self.written_archives();
        while missing.is_empty()
            && !self.stands_by_for_all()
            && Instant::now() < patience
            && !self.context.stop.wait(POLL_INTERVAL)
        {
            missing = self.written_archives();
        }
        let failure = |outcome, why| {
            let record = Record::new(run, &self.context.agent, started_at, now(), outcome);
            Record { reason: Some(why), ..record }
        };
        let until = Instant::now() + BASE_TIMEOUT;
        while !missing.is_empty() && Instant::now() < until && !self.context.stop.is_set() {
            match told.recv_timeout(POLL_INTERVAL) {
                // This backup was in progress already, so `capture` takes another one.
                Ok(CaptureLine::Base { time: Some(time), .. }) if Some(time) < not_before => {}
                Ok(CaptureLine::Base { archive, object, revision, new_bytes, text, .. })
                    if !results.covers(&archive) =>
                {
                    missing.retain(|place| *place != archive);
                    if let Some(revision) = revision {
                        results.written.push(CapturedBase { archive, object, revision, new_bytes });
                    } else {
                        results.failed.insert(archive, failure(Outcome::Away, text));
                    }
                }
                Ok(_) | Err(RecvTimeoutError::Timeout) => {
                    let (still, away) = (self.written_archives(), self.unreachable_archives());
                    missing.retain(|place| still.contains(place));
                    if Instant::now() < patience {
                        continue;
                    }
                    // `capture` takes the base backup by itself once the archive is writable again.
                    for (place, why) in away {
                        if missing.contains(&place) {
                            missing.retain(|other| *other != place);
                            results.failed.insert(place, failure(Outcome::Away, why));
                        }
                    }
                }
                Err(RecvTimeoutError::Disconnected) => break,
            }
        }
        let outcome = if self.context.stop.is_set() { Outcome::Interrupted } else { Outcome::Away };
        for place in missing {
            let why = format!("timed out waiting for a base backup in {place}");
            results.failed.insert(place, failure(outcome, why));
        }
        results
    }

    /// Saves the host's files at once if Kubernetes' at-rest keys have changed since the last attempt.
    /// A backup of values under a new key is useless without it.
    fn save_changed_at_rest_keys(&self, jobs: &[&Job]) {
        let mut jobs = jobs.iter().filter(|job| job.name.starts_with("files-")).peekable();
        let path = jobs.peek().and_then(|_| rekindle_config::risks::at_rest_config());
        let modified = path.and_then(|path| std::fs::metadata(path).ok()?.modified().ok());
        let modified = modified.and_then(|time| Timestamp::try_from(time).ok());
        let Some(modified) = modified.filter(|time| *time < now()) else { return };
        for job in jobs {
            let is_saved = self.context.with_state(|state| {
                let last = state.jobs.get(&job.name).and_then(|it| it.last_run.as_ref());
                state.paused.is_some() || last.is_some_and(|record| record.began > modified)
            });
            if !is_saved {
                let cluster = self.context.cluster.name.clone();
                self.run_job(
                    job,
                    &JobRun { cluster, job: job.name.clone(), slot: now(), attempt: 1 },
                    None,
                );
            }
        }
    }

    /// Runs a job that was requested on demand, regardless of the schedule.
    fn serve_request(&mut self, lane: Lane) {
        let context = self.context;
        let jobs = context.jobs.iter();
        let named = |name: &str| context.jobs.iter().find(|job| job.name == *name);
        // A request for a job that no longer exists gets an empty answer.
        let lane_of = |request: &JobRequest| {
            request.job_names().find_map(named).map_or(Lane::Base, |job| job.lane)
        };
        let found = self.context.requests.oldest_matching(|request| lane_of(request) == lane);
        let Some((path, request)) = found else { return };
        let is_backup = |job: &&Job| job.lane == Lane::Base;
        let is_any_backup = request.job_names().next().is_none();
        let mut wanted: Vec<_> = match is_any_backup {
            false => {
                request.job_names().filter_map(named).filter(|job| !job.is_exclusive).collect()
            }
            true => jobs.clone().filter(is_backup).collect(),
        };
        if wanted.is_empty() && is_any_backup {
            wanted = jobs.filter(|job| job.lane == Lane::Snapshot).collect();
        }
        let mut done = Vec::new();
        self.shared.begin(&wanted);
        for job in wanted {
            let (cluster, name) = (self.context.cluster.name.clone(), job.name.clone());
            let mut run = JobRun { cluster, job: name, slot: request.asked, attempt: 1 };
            // The job history may have a repeated request, or another one with the same time.
            let earlier = self.attempts(&run, None).pop_last();
            run.attempt = earlier.map_or(1, |(number, _)| number.saturating_add(1));
            // A mistake in the request is not a failure of the job, so it is only replied to.
            if let Some(why) =
                request.name.as_ref().and_then(|it| naming::refusal(context, job, it))
            {
                context.log(Level::Warning, Some(&job.name), format!("request refused: {why}"));
                let record = Record::new(&run, &context.agent, now(), now(), Outcome::Refused);
                done.push(Record { reason: Some(why), ..record });
                continue;
            }
            done.extend(self.run_job(job, &run, Some(&request)));
        }
        self.shared.end();
        // A named request stays queued when the agent stops, and is repeated when it starts again.
        let has_failed = done.iter().any(|record| record.outcome != Outcome::Done);
        if request.jobs.is_empty() || !(has_failed && self.context.stop.is_set()) {
            RequestQueue::reply(&path, &done);
        }
    }
}

/// Time after which a job run that an agent reserved (claimed) but did not finish counts as
/// abandoned. For an exclusive job, this is the job timeout.
fn claim_timeout(job: &Job, now: Timestamp) -> Duration {
    if job.is_exclusive {
        return JOB_TIMEOUT;
    }
    let patience = job.schedule.period(now).saturating_mul(CLAIM_TIMEOUT_PERIODS);
    patience.clamp(CLAIM_TIMEOUT_MIN, JOB_TIMEOUT)
}

fn coordination_error(cause: impl std::fmt::Display) -> String {
    format!("job postponed: cannot coordinate with other agents: {cause}")
}

/// Start time, including jitter, of the next run after the one scheduled for `last_slot`.
fn next_start(job: &Job, last_slot: Timestamp) -> Timestamp {
    let slot = job.schedule.next(last_slot);
    slot.map_or(Timestamp::MAX, |slot| job.start_time(slot))
}
