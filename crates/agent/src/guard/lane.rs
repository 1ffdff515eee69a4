//! Runs the jobs of one lane of a cluster, one at a time.

use super::keeping::{self, Keeping};
use super::requests::{Request, Requests};
use super::{Level, Ward};
use crate::jobs::{Job, Lane, Shared, What};
use crate::lines::Line;
use crate::priority::give_way;
use crate::records::{self, Outcome, Record, Run, now};
use crate::turns::{Attempt, Attempts, Turn, turn};
use jiff::{SignedDuration, Timestamp};
use rekindle_archive::{Archive, Store};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::mpsc::RecvTimeoutError;
use std::time::{Duration, Instant};

/// Interval for checking whether a job is due.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Interval for recomputing due times, because the clock can be changed.
const RECKON_EVERY: Duration = Duration::from_secs(60);
/// Timeout of a job.
const JOB_MAX: Duration = Duration::from_secs(24 * 3600);
/// Minimum time for which a claim without a result is honoured, and the same limit in job periods.
const PATIENCE_MIN: Duration = Duration::from_secs(120);
const PATIENCE_PERIODS: u32 = 2;
/// Number of times that another agent's claim is checked for a result before it expires.
const LOOKS: u32 = 8;
/// Timeout of a base backup.
const BASE_MAX: Duration = Duration::from_secs(3600);
/// Time to wait for an unreachable archive. A request for a base backup retries it immediately.
const AWAY_AFTER: Duration = Duration::from_secs(10);

/// A job's position in its schedule.
struct Progress {
    /// The last slot that is finished.
    over: Timestamp,
    /// The job is not considered again before this time.
    next: Timestamp,
}

/// Runs the jobs of a lane until the agent stops.
pub(super) fn run(ward: &Arc<Ward>, lane: Lane) {
    give_way();
    let jobs: Vec<_> = ward.jobs.iter().filter(|job| job.lane == lane).collect();
    let mut worker = Worker {
        ward,
        progress: BTreeMap::new(),
        made: BTreeMap::new(),
        reckoned: Instant::now(),
        held: BTreeSet::new(),
        keeping: Keeping::default(),
    };
    worker.reckon(&jobs);
    while !ward.stop.wait(LOOK_EVERY) {
        if lane == Lane::Keep {
            worker.keeping.look_after(ward);
        }
        worker.serve_request(lane);
        if worker.reckoned.elapsed() >= RECKON_EVERY {
            worker.reckon(&jobs);
        }
        for job in &jobs {
            if ward.stop.is_set() {
                return;
            }
            worker.look_at(job);
        }
    }
}

struct Worker<'a> {
    ward: &'a Arc<Ward>,
    progress: BTreeMap<&'a str, Progress>,
    /// Each job's last slot and its attempts. Kept in memory because storing the job run can fail.
    made: BTreeMap<&'a str, (Timestamp, Attempts)>,
    reckoned: Instant,
    /// Jobs that are postponed until other agents can be reached.
    held: BTreeSet<&'a str>,
    keeping: Keeping,
}

impl<'a> Worker<'a> {
    /// Recomputes when each job is due.
    fn reckon(&mut self, jobs: &[&'a Job]) {
        self.reckoned = Instant::now();
        let now = now();
        for job in jobs {
            let known = self.ward.state(|state| state.jobs.get(&job.name).and_then(|it| it.slot));
            let over = self.progress.get(&*job.name).map(|it| it.over).or(known).unwrap_or(now);
            // A slot in the future, from a clock that was ahead, must not block the job.
            let over = over.min(now);
            self.wait_for(job, over, next_of(job, over));
        }
    }

    fn wait_for(&mut self, job: &'a Job, over: Timestamp, next: Timestamp) {
        self.progress.insert(&job.name, Progress { over, next });
        self.ward.state(|state| {
            if let Some(state) = state.jobs.get_mut(&job.name) {
                (state.next, state.slot) = (Some(next), Some(over));
            }
        });
    }

    fn look_at(&mut self, job: &'a Job) {
        let now = now();
        let Some(progress) = self.progress.get(&*job.name) else { return };
        let over = progress.over;
        if now < progress.next || self.ward.state(|state| state.paused.is_some()) {
            return;
        }
        let Some(slot) = job.due(over, now) else {
            self.wait_for(job, over, next_of(job, over));
            return;
        };
        if job.what == What::Base && !self.writes_any() {
            // The host that writes to the archives takes the base backups.
            self.wait_for(job, slot, next_of(job, slot));
            return;
        }
        let (archive, unasked) = match self.coordinator(job).transpose() {
            Ok(archive) => (archive, None),
            Err(fault) if job.needs_agreement => return self.hold(job, over, &unheard(fault)),
            Err(fault) => (None, Some(fault)),
        };
        let (cluster, name) = (self.ward.cluster.name.clone(), job.name.clone());
        let mut run = Run { cluster, job: name, slot, attempt: 1 };
        let mut attempts = self.attempts(&run, archive.as_ref());
        if let Some((_, made)) = self.made.get(&*job.name).filter(|(of, _)| *of == slot) {
            attempts.extend(made.clone());
        }
        let patience = patience(job, now);
        match turn(&attempts, &self.ward.agent.id, now, patience) {
            Turn::Over => {
                self.held.remove(&*job.name);
                self.hear_of_others(&run, archive.as_ref());
                self.wait_for(job, slot, next_of(job, slot));
            }
            Turn::Wait(until) => {
                self.hear_of_others(&run, archive.as_ref());
                // The other agent may finish before its claim expires, and the next slot supersedes
                // this one.
                let soon = (patience / LOOKS).clamp(LOOK_EVERY, RECKON_EVERY);
                let soon = SignedDuration::try_from(soon).unwrap_or(SignedDuration::ZERO);
                let soon = now.checked_add(soon).unwrap_or(until);
                match next_of(job, slot) {
                    next if next <= now => self.wait_for(job, slot, next),
                    next => self.wait_for(job, over, until.min(soon).min(next)),
                }
            }
            Turn::Make(attempt) => {
                run.attempt = attempt;
                if let Some(fault) = unasked {
                    let text =
                        format!("running the job without coordinating with other agents: {fault}");
                    self.ward.say(Level::Warning, Some(&job.name), text);
                }
                self.claim_and_make(job, &run, archive.as_ref(), over);
            }
        }
    }

    fn claim_and_make(
        &mut self,
        job: &'a Job,
        run: &Run,
        archive: Option<&Archive>,
        over: Timestamp,
    ) {
        if let Some(why) = self.still_runs(job, run, archive) {
            return self.hold(job, over, &why);
        }
        if !self.claim(job, run, archive) {
            return;
        }
        // If two agents claimed different slots at the same time, at least one now sees the other's
        // claim.
        let made = match self.still_runs(job, run, archive) {
            Some(why) => Some(self.withdraw(run, why)),
            None => {
                self.held.remove(&*job.name);
                self.make(job, run)
            }
        };
        // The next check of the job decides whether to retry.
        self.remember(job, run.slot, made);
    }

    /// Returns why an exclusive job must wait: another agent is still running it for another slot,
    /// or the claims cannot be read.
    fn still_runs(&self, job: &Job, run: &Run, archive: Option<&Archive>) -> Option<String> {
        let store = archive.filter(|_| job.needs_agreement)?.store();
        let now = now();
        let patience = SignedDuration::try_from(patience(job, now)).unwrap_or(SignedDuration::MAX);
        let since = now.checked_sub(patience).unwrap_or(Timestamp::UNIX_EPOCH);
        // Claims on earlier slots have expired.
        let first = job.schedule.latest(Timestamp::UNIX_EPOCH, since).unwrap_or(since);
        let me = &self.ward.agent.id;
        match records::unfinished(store, run, me, records::Claimed { first, since, now }) {
            Ok(None) => None,
            Ok(Some(Attempt { agent, claimed, .. })) => Some(format!(
                "job postponed: agent {agent} has been running the same job since {claimed}"
            )),
            Err(fault) => Some(unheard(fault)),
        }
    }

    /// Records a claimed run as interrupted, without running it.
    fn withdraw(&self, run: &Run, why: String) -> Record {
        let now = now();
        let record = Record::new(run, &self.ward.agent, now, now, Outcome::Interrupted);
        let record = Record { reason: Some(why), ..record };
        keeping::keep(self.ward, &record);
        self.tell(&record);
        record
    }

    /// Postpones a job that must not run on two agents at once.
    fn hold(&mut self, job: &'a Job, over: Timestamp, why: &str) {
        if self.held.insert(&job.name) {
            self.ward.say(Level::Warning, Some(&job.name), why);
        }
        let again = job.schedule.period(now()).clamp(LOOK_EVERY, RECKON_EVERY);
        let again = SignedDuration::try_from(again).unwrap_or(SignedDuration::ZERO);
        self.wait_for(job, over, now().checked_add(again).unwrap_or(Timestamp::MAX));
    }

    fn remember(&mut self, job: &'a Job, slot: Timestamp, made: Option<Record>) {
        // `capture` retries a failed base backup by itself.
        let Some(record) = made.filter(|_| job.what != What::Base) else {
            return self.wait_for(job, slot, next_of(job, slot));
        };
        let (_, attempts) = self
            .made
            .entry(&job.name)
            .and_modify(|known| {
                if known.0 != slot {
                    *known = (slot, Attempts::new());
                }
            })
            .or_insert_with(|| (slot, Attempts::new()));
        let ended = Some((record.outcome, record.ended));
        attempts
            .insert(record.attempt, Attempt { agent: record.agent, claimed: record.began, ended });
    }

    /// Opens the archive in which agents coordinate a job. Returns `None` if the job is not shared.
    fn coordinator(&self, job: &Job) -> Option<Result<Archive, String>> {
        let archives = &self.ward.cluster.archives;
        let archive = match job.shared.as_ref()? {
            Shared::Archive(place) => archives.iter().find(|archive| archive.place == *place),
            Shared::Cluster => archives.first(),
        };
        archive.map(|archive| self.ward.open(archive))
    }

    fn attempts(&self, run: &Run, archive: Option<&Archive>) -> Attempts {
        let mut attempts = records::attempts(&self.ward.own, run).unwrap_or_default();
        let theirs = archive.map(|archive| records::attempts(archive.store(), run));
        for (number, theirs) in theirs.and_then(Result::ok).into_iter().flatten() {
            let own = attempts.entry(number).or_insert_with(|| theirs.clone());
            if own.ended.is_none() {
                *own = theirs;
            }
        }
        attempts
    }

    /// Tries to claim a run. If the storage is unreachable, the claim succeeds unless the job is
    /// exclusive.
    fn claim(&self, job: &Job, run: &Run, archive: Option<&Archive>) -> bool {
        let now = now();
        let unasked = !job.needs_agreement;
        let claim = |store: &Store| run.claim(store, &self.ward.agent, now).unwrap_or(unasked);
        archive.is_none_or(|archive| claim(archive.store())) && claim(&self.ward.own)
    }

    fn hear_of_others(&self, run: &Run, archive: Option<&Archive>) {
        let Some(archive) = archive else { return };
        for record in records::of_slot(archive.store(), run).unwrap_or_default() {
            keeping::hear(self.ward, record);
        }
    }

    /// Runs a job, and stores its result on this host and in the archives.
    fn make(&self, job: &Job, run: &Run) -> Option<Record> {
        let began = now();
        self.ward.state(|state| {
            state.jobs.entry(job.name.clone()).or_default().running = Some(began);
        });
        if job.lane == Lane::Base {
            self.share_nothing_lost();
        }
        let record = match &job.what {
            What::Commands(commands) => Some(self.commands(job, run, commands, began)),
            What::Base => self.base(run, began),
        };
        let Some(mut record) = record else {
            self.ward.state(|state| {
                state.jobs.entry(job.name.clone()).or_default().running = None;
            });
            return None;
        };
        let certificates = record.take_certificates();
        keeping::keep(self.ward, &record);
        self.tell(&record);
        self.ward.state(|state| {
            let state = state.jobs.entry(job.name.clone()).or_default();
            state.certificates = certificates.unwrap_or(std::mem::take(&mut state.certificates));
            state.hear(record.clone(), true);
        });
        Some(record)
    }

    /// A base backup depends on the objects that it shares with older ones. If an archive has lost
    /// data since this host's last base backup there, the next one is written in full.
    fn share_nothing_lost(&self) {
        for archive in &self.ward.cluster.archives {
            let Some(at) = self.ward.state(|state| state.lost(archive)) else { continue };
            let Ok(opened) = self.ward.open(archive) else { continue };
            let place = &archive.place;
            match opened.share_nothing(&self.ward.spool, at.into()) {
                Ok(false) => {}
                Ok(true) => {
                    let text = format!(
                        "archive {place} has missing or corrupt objects, so its next base backup \
                         will be written in full"
                    );
                    self.ward.say(Level::Info, None, text);
                }
                Err(error) => {
                    let text = format!(
                        "the next base backup in {place} may depend on missing or corrupt objects \
                         ({error}); to write a full backup, run `rekindle save --full {place}`"
                    );
                    self.ward.say(Level::Warning, None, text);
                }
            }
        }
    }

    fn tell(&self, record: &Record) {
        let took = record.ended.duration_since(record.began);
        let made = record.made().map(|made| format!(", {made}")).unwrap_or_default();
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
        self.ward.say(level, Some(&record.job), text);
    }

    fn commands(&self, job: &Job, run: &Run, commands: &[Vec<String>], began: Timestamp) -> Record {
        let new = |outcome| Record::new(run, &self.ward.agent, began, now(), outcome);
        let typed = |words: &[String]| {
            [&["rekindle".to_owned()][..], words, &self.ward.program.also].concat()
        };
        let mut output: Option<Value> = None;
        let mut ran = Vec::new();
        if let Some(why) = self.ward.state(|state| state.hindrance(job, now())) {
            let command = commands.first().map(|words| typed(words)).unwrap_or_default();
            return Record { command, reason: Some(why), ..new(Outcome::Refused) };
        }
        for words in commands {
            ran = typed(words);
            let (ward, name) = (Arc::clone(self.ward), job.name.clone());
            let hear = move |message| ward.relay(Some(&name), message);
            let ended = match self.ward.program.run(words, &self.ward.stop, JOB_MAX, hear) {
                Ok(ended) => ended,
                Err(error) => {
                    let reason = Some(format!("cannot start the job's command: {error}"));
                    return Record { command: ran, reason, output, ..new(Outcome::Failed) };
                }
            };
            add_output(&mut output, serde_json::from_str(ended.stdout.trim()).ok());
            let outcome = match (self.ward.stop.is_set(), ended.too_long) {
                (_, true) => Outcome::Failed,
                (true, _) if ended.code != Some(0) => Outcome::Interrupted,
                _ => Outcome::of_code(ended.code),
            };
            if outcome != Outcome::Done {
                let too_long = || format!("the job timed out after {} h", JOB_MAX.as_secs() / 3600);
                let code = || match ended.code {
                    Some(code) => format!("the job's command exited with code {code}"),
                    None => "the job's command was killed by a signal".to_owned(),
                };
                let reason = ended.failure.filter(|_| !ended.too_long).map(|it| it.reason());
                let reason = reason.or_else(|| ended.too_long.then(too_long)).unwrap_or_else(code);
                return Record { command: ran, reason: Some(reason), output, ..new(outcome) };
            }
        }
        Record { command: ran, output, ..new(Outcome::Done) }
    }

    /// The archives that this host writes to.
    fn written(&self) -> Vec<String> {
        self.ward.state(|state| {
            let writes = |(place, it): (&String, &crate::board::ArchiveState)| {
                let is_known = !it.line.archive.is_empty();
                (is_known && !it.line.stands_by).then(|| place.clone())
            };
            state.archives.iter().filter_map(writes).collect()
        })
    }

    /// The archives that are currently not writable, with the reason.
    fn away(&self) -> BTreeMap<String, String> {
        self.ward.state(|state| {
            let failing =
                state.archives.iter().filter_map(|(place, it)| Some((place, it.failure.as_ref()?)));
            failing.map(|(place, (_, why))| (place.clone(), why.clone())).collect()
        })
    }

    fn writes_any(&self) -> bool {
        !self.written().is_empty()
    }

    /// Takes a base backup in each archive that this host writes to. Returns `None` if there is no
    /// such archive.
    fn base(&self, run: &Run, began: Timestamp) -> Option<Record> {
        let told = self.ward.following.want_base();
        let patience = Instant::now() + AWAY_AFTER;
        let mut missing = self.written();
        while missing.is_empty() && Instant::now() < patience && !self.ward.stop.is_set() {
            self.ward.stop.wait(LOOK_EVERY);
            missing = self.written();
        }
        if missing.is_empty() {
            return None;
        }
        let until = Instant::now() + BASE_MAX;
        let (mut made, mut faults) = (Vec::new(), Vec::new());
        while !missing.is_empty() && Instant::now() < until && !self.ward.stop.is_set() {
            match told.recv_timeout(LOOK_EVERY) {
                Ok(Line::Base { archive, revision, new_bytes, text, .. }) => {
                    missing.retain(|place| *place != archive);
                    match revision {
                        Some(revision) => made.push(json!({
                            "archive": archive, "revision": revision, "newBytes": new_bytes,
                        })),
                        None => faults.push(text),
                    }
                }
                Ok(_) | Err(RecvTimeoutError::Timeout) => {
                    let (still, away) = (self.written(), self.away());
                    missing.retain(|place| still.contains(place));
                    if Instant::now() < patience {
                        continue;
                    }
                    // `capture` takes the base backup by itself once the archive is writable again.
                    missing.retain(|place| match away.get(place) {
                        Some(why) => {
                            faults.push(why.clone());
                            false
                        }
                        None => true,
                    });
                }
                Err(RecvTimeoutError::Disconnected) => break,
            }
        }
        faults.extend(
            missing.iter().map(|place| format!("timed out waiting for a base backup in {place}")),
        );
        if made.is_empty() && faults.is_empty() {
            faults.push(
                "another host has taken over writing to the archives; request the backup on that \
                 host"
                    .to_owned(),
            );
        }
        let outcome = match (self.ward.stop.is_set() && !missing.is_empty(), faults.is_empty()) {
            (true, _) => Outcome::Interrupted,
            (false, true) => Outcome::Done,
            (false, false) => Outcome::Away,
        };
        let revision = made.iter().filter_map(|it| it["revision"].as_i64()).max();
        let bytes: u64 = made.iter().filter_map(|it| it["newBytes"].as_u64()).sum();
        let output = json!({ "revision": revision, "newBytes": bytes, "bases": made });
        let record = Record::new(run, &self.ward.agent, began, now(), outcome);
        let reason = (!faults.is_empty()).then(|| faults.join("; "));
        Some(Record { reason, output: Some(output), ..record })
    }

    /// Runs a job that was requested on demand, regardless of the schedule.
    fn serve_request(&mut self, lane: Lane) {
        let jobs = self.ward.jobs.iter();
        let named = |name: &str| self.ward.jobs.iter().find(|job| job.name == *name);
        // A request for a job that no longer exists gets an empty answer.
        let lane_of = |request: &Request| {
            request.job.as_deref().and_then(named).map_or(Lane::Base, |job| job.lane)
        };
        let found = self.ward.requests.first(|request| lane_of(request) == lane);
        let Some((path, request)) = found else { return };
        let is_backup = |job: &&Job| job.lane == Lane::Base;
        let mut wanted: Vec<_> = match &request.job {
            Some(name) => named(name).filter(|job| !job.needs_agreement).into_iter().collect(),
            None => jobs.clone().filter(is_backup).collect(),
        };
        if wanted.is_empty() && request.job.is_none() {
            wanted = jobs.filter(|job| job.lane == Lane::Save).collect();
        }
        let mut done = Vec::new();
        for job in wanted {
            let (cluster, name) = (self.ward.cluster.name.clone(), job.name.clone());
            let run = Run { cluster, job: name, slot: request.asked, attempt: 1 };
            let made = self.make(job, &run);
            done.push(made.unwrap_or_else(|| {
                // The same request can succeed on the host that writes to the archives.
                let why = self.ward.state(|state| {
                    let words: Vec<_> =
                        state.archives.values().map(|it| it.words.clone()).collect();
                    words.into_iter().filter(|it| !it.is_empty()).collect::<Vec<_>>().join("; ")
                });
                let record = Record::new(&run, &self.ward.agent, now(), now(), Outcome::Away);
                let why = if why.is_empty() {
                    "no archive has been reachable so far".to_owned()
                } else {
                    why
                };
                Record {
                    reason: Some(format!("this host is not writing to any archive: {why}")),
                    ..record
                }
            }));
        }
        Requests::answer(&path, &done);
    }
}

/// Merges the JSON output of a job's commands. The output of later commands goes into the `also`
/// array of the first.
fn add_output(output: &mut Option<Value>, printed: Option<Value>) {
    match (output, printed) {
        (output @ None, printed) => *output = printed,
        (Some(Value::Object(first)), Some(printed)) => {
            if let Value::Array(also) = first.entry("also").or_insert_with(|| json!([])) {
                also.push(printed);
            }
        }
        _ => {}
    }
}

/// Time for which a claim without a result is honoured. For an exclusive job, this is the job
/// timeout.
fn patience(job: &Job, now: Timestamp) -> Duration {
    if job.needs_agreement {
        return JOB_MAX;
    }
    let patience = job.schedule.period(now).saturating_mul(PATIENCE_PERIODS);
    patience.clamp(PATIENCE_MIN, JOB_MAX)
}

fn unheard(fault: impl std::fmt::Display) -> String {
    format!("job postponed: cannot coordinate with other agents: {fault}")
}

/// Start time of the slot after `over`.
fn next_of(job: &Job, over: Timestamp) -> Timestamp {
    let slot = job.schedule.next(over);
    slot.map_or(Timestamp::MAX, |slot| job.begins(slot))
}
