//! Runs periodic health checks and, if configured, repairs the member on this host.

use super::context::ClusterContext;
use super::record_sync;
use super::state_dir::scratch_directory;
use crate::jobs::records::{self, AgentIdentity, JobRun, Outcome, Record, now};
use crate::log::Level;
use crate::state::alert::RECHECK_INTERVAL;
use crate::state::health::{CHECK_TIMEOUT, HealthThresholds};
use jiff::{SignedDuration, Timestamp};
use rekindle_archive::{Store, StoreError};
use rekindle_os::child::OnFreeze;
use rekindle_os::fs::{Durability, write_atomic};
use rekindle_protocol::assessment;
use rekindle_protocol::diagnostics::CommandFailure;
use rekindle_protocol::failure_kind::FailureKind;
use rekindle_protocol::health::{Decision, HealthReport, Next, STATE_FILE, Severity, Step};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::ScopedJoinHandle;
use std::time::{Duration, Instant};

/// Timeout for a comparison of the cluster with its archives. The storage's own timeouts are shorter.
const COMPARISON_TIMEOUT: Duration = Duration::from_mins(30);
/// Interval for looking whether the next check is needed early.
const WAKE_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for one repair. A member with a large database needs a long time to catch up.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(2 * 3600);
/// Minimum time before retrying a failed repair, and between replacements of the same member.
const REPAIR_COOLDOWN: Duration = Duration::from_secs(3600);
const HOUR: SignedDuration = SignedDuration::from_hours(1);
/// Maximum number of restarts per [`REPAIR_COOLDOWN`]. Restarting does not fix an etcd that crashes
/// more often.
const RESTARTS_MAX: usize = 3;
const JOB: &str = "repair";

pub(super) fn run(context: &Arc<ClusterContext>) {
    let mut repairer = Repairer { context, limits: RepairLimits::default() };
    let mut history = HistoryFile::load(&context.directory);
    // After the agent's start or a new timeline, a kept comparison may be about other data.
    let started_at = now().as_millisecond();
    let epoch = || {
        let timelines = context.with_state(|it| it.capture.as_ref().map(|it| it.timeline_changes));
        format!("--agent-epoch={started_at}.{}", timelines.unwrap_or_default())
    };
    std::thread::scope(|scope| {
        let mut comparison: Option<ScopedJoinHandle<'_, bool>> = None;
        loop {
            let (began, check, checked_epoch) = (Instant::now(), &context.cluster.check, epoch());
            let report = run_check(context, &mut history, &checked_epoch);
            let report = report.unwrap_or_default();
            // The comparison runs beside the checks, so that a slow storage delays no alert and no repair.
            if report.is_comparison_due && comparison.is_none() {
                let (path, flags) =
                    (history.path(context), [checked_epoch.clone(), "--compare-only".to_owned()]);
                comparison = Some(scope.spawn(move || compare(context, path.as_deref(), &flags)));
            }
            report.next.iter().for_each(|next| repairer.repair_if_allowed(next));
            // With automatic repair, check more often while a problem is unconfirmed, so that the
            // repair starts sooner.
            let waits = check.repair && report.next.is_some_and(|it| it.decision == Decision::Wait);
            let every = check.every.0 / if waits { check.fails_after.max(1) } else { 1 };
            let is_recovering = context.with_state(|state| state.health.is_recovering());
            let every = if is_recovering { every.min(RECHECK_INTERVAL) } else { every };
            // An early check would also count towards the failure threshold of a finding.
            let may_wake = report.findings.iter().all(|it| it.severity != Severity::Urgent);
            let is_unknown = report.assessment.verdict() == assessment::Outcome::Unknown;
            loop {
                let left = every.saturating_sub(began.elapsed());
                if context.stop.wait(left.clamp(Duration::from_millis(100), WAKE_INTERVAL)) {
                    return;
                }
                let ended = comparison.take_if(|it| it.is_finished());
                let has_result = ended.is_some_and(|it| it.join().unwrap_or_default());
                let has_news = (is_unknown && has_result) || epoch() != checked_epoch;
                if began.elapsed() >= every || (may_wake && has_news) {
                    break;
                }
            }
        }
    });
}

/// Compares the cluster with its archives, and leaves the result beside `history`. Returns whether it has.
fn compare(context: &ClusterContext, history: Option<&Path>, flags: &[String]) -> bool {
    let result = check_once(context, history, flags, COMPARISON_TIMEOUT);
    if let Some(failure) = result.as_ref().err().filter(|_| !context.stop.is_set()) {
        let text = format!("cannot compare the cluster with its archives: {}", failure.reason());
        context.log(Level::Warning, None, text);
    }
    result.is_ok() && history.is_some()
}

/// Chooses the file in which `rekindle check` keeps its results. While the state disk fails, that
/// is a temporary file.
struct HistoryFile {
    scratch: Option<tempfile::TempDir>,
    /// The file's contents after the last check, which move with it.
    contents: Option<Vec<u8>>,
}

impl HistoryFile {
    /// Starts with the results of the agent's previous run, which a full disk can still provide.
    /// Without them, a confirmed problem would count as unconfirmed, and its alert would resolve.
    fn load(directory: &Path) -> Self {
        Self { scratch: None, contents: std::fs::read(directory.join(STATE_FILE)).ok() }
    }

    /// Returns `None` if no directory is writable.
    fn path(&mut self, context: &ClusterContext) -> Option<PathBuf> {
        let is_failing = context.with_state(|state| state.disk.problem(now()).is_some());
        let has_moved = is_failing != self.scratch.is_some();
        if has_moved {
            self.scratch = if is_failing { Some(scratch_directory().ok()?) } else { None };
        }
        let directory = self.scratch.as_ref().map_or(&*context.directory, tempfile::TempDir::path);
        let path = directory.join(STATE_FILE);
        if let Some(contents) = self.contents.as_ref().filter(|_| has_moved) {
            let _ = write_atomic(&path, contents, 0o600, Durability::Cached);
        }
        Some(path)
    }
}

fn run_check(
    context: &ClusterContext,
    history: &mut HistoryFile,
    epoch: &str,
) -> Option<HealthReport> {
    let (mut path, flags) = (history.path(context), [epoch.to_owned()]);
    let mut result = check_once(context, path.as_deref(), &flags, CHECK_TIMEOUT);
    let state_file = context.directory.join(STATE_FILE).display().to_string();
    if let Err(failure) = &result
        && failure.path.as_ref().is_some_and(|path| path.starts_with(&state_file))
    {
        let cause = failure.message.clone();
        context.with_state(|state| state.disk.record_failure(cause, now()));
        path = history.path(context);
        result = check_once(context, path.as_deref(), &flags, CHECK_TIMEOUT);
    }
    if context.stop.is_set() {
        return None;
    }
    match result {
        Ok(report) => {
            let check = &context.cluster.check;
            let thresholds =
                HealthThresholds { failure: check.fails_after, success: check.well_after };
            context
                .with_state(|state| state.health.apply_report(report.clone(), now(), thresholds));
            history.contents = path.and_then(|path| std::fs::read(path).ok());
            Some(report)
        }
        Err(failure) => {
            let cause = failure.reason();
            let before = context.with_state(|state| state.health.failure.clone());
            if before.is_none_or(|(_, before)| before != cause) {
                context.log(Level::Warning, None, format!("health check failed: {cause}"));
            }
            context.with_state(|state| {
                state.health.record_failure(cause, now());
                state.health.failure_kind = failure.kind;
            });
            None
        }
    }
}

#[expect(clippy::result_large_err, reason = "returned once for each child process")]
fn check_once(
    context: &ClusterContext,
    history: Option<&Path>,
    flags: &[String],
    timeout: Duration,
) -> Result<HealthReport, CommandFailure> {
    let check = &context.cluster.check;
    let mut args = vec!["check".to_owned()];
    args.extend(history.map(|path| format!("--state={}", path.display())));
    args.extend_from_slice(flags);
    args.push(format!("--failure-threshold={}", check.fails_after));
    args.push(format!("--success-threshold={}", check.well_after));
    let ended = context.program.run(&args, &context.stop, timeout, |_| ());
    let ended = ended
        .map_err(|error| CommandFailure::new(format!("cannot start `rekindle check`: {error}")))?;
    serde_json::from_str(ended.stdout.trim()).map_err(|error| match &ended.failure {
        _ if ended.timed_out => CommandFailure::new("`rekindle check` timed out"),
        Some(failure) => failure.clone(),
        None if ended.code.is_none() => CommandFailure::new("the process was killed by a signal"),
        None => CommandFailure::new(error.to_string()),
    })
}

/// The rules that hold back a repair on this host. [`claim_replacement`] adds those that concern
/// all hosts.
#[derive(Default)]
struct RepairLimits {
    restarts: Vec<Instant>,
    last_failure: Option<Instant>,
}

/// The reason why a recommended repair does not run.
#[derive(Debug, PartialEq, Eq)]
enum Blocker {
    Paused,
    RecentFailure,
    RestartLimit,
}

impl RepairLimits {
    /// Allows `step` to start at `now`, and counts it if it is a restart.
    fn admit(&mut self, step: &Step, is_paused: bool, now: Instant) -> Result<(), Blocker> {
        let is_recent = |at: &Instant| now.duration_since(*at) < REPAIR_COOLDOWN;
        if is_paused {
            return Err(Blocker::Paused);
        }
        if self.last_failure.as_ref().is_some_and(is_recent) {
            return Err(Blocker::RecentFailure);
        }
        if *step == Step::Restart {
            self.restarts.retain(is_recent);
            if self.restarts.len() >= RESTARTS_MAX {
                return Err(Blocker::RestartLimit);
            }
            self.restarts.push(now);
        }
        Ok(())
    }
}

/// Executes the repairs that `rekindle check` recommends for this host's member.
struct Repairer<'a> {
    context: &'a Arc<ClusterContext>,
    limits: RepairLimits,
}

impl Repairer<'_> {
    /// Performs the recommended repair if it may run automatically, or records why it cannot.
    fn repair_if_allowed(&mut self, next: &Next) {
        let Some(step) = &next.step else { return };
        if !next.is_automatic_here() || !self.context.cluster.check.repair {
            return;
        }
        let is_paused = self.context.with_state(|state| state.paused.is_some());
        let blocker = match (self.limits.admit(step, is_paused, Instant::now()), step) {
            (Ok(()), Step::Restart) => self.restart(),
            (Ok(()), Step::Replace) => self.replace(),
            (Err(Blocker::Paused), _) => Some("automatic repair is paused".to_owned()),
            (Err(Blocker::RestartLimit), _) => {
                Some(format!("etcd was already restarted {RESTARTS_MAX} times in the last hour"))
            }
            // After a failure, its error remains the recorded reason.
            (Err(Blocker::RecentFailure) | Ok(()), _) => return,
        };
        self.context.with_state(|state| state.health.repair_blocker = blocker);
    }

    fn restart(&mut self) -> Option<String> {
        self.run_repair(&run_of(&self.context.cluster.name, now()), &["on-host", "start"])
    }

    /// Replaces this host's member. Only one agent may do so at a time, so the archive must be
    /// reachable for coordination.
    fn replace(&mut self) -> Option<String> {
        let Some(archive) = self.context.cluster.archives.first() else {
            return Some(
                "automatic member replacement requires an archive, because the agents coordinate through it"
                    .to_owned(),
            );
        };
        let claimed = self.context.archives.open(archive).and_then(|archive| {
            claim_replacement(
                archive.store(),
                &self.context.cluster.name,
                &self.context.agent,
                now(),
            )
            .map_err(|message| message.to_string())
        });
        match claimed {
            Ok(Ok(run)) => self.run_repair(&run, &["replace", "--yes"]),
            Ok(Err(why)) => Some(why),
            Err(message) => Some(format!("cannot coordinate with the other agents: {message}")),
        }
    }

    /// Runs a repair command and saves the job run. Returns the error message if the repair failed.
    fn run_repair(&mut self, run: &JobRun, args: &[&str]) -> Option<String> {
        let (context, began) = (self.context, now());
        context.log(
            Level::Warning,
            Some(JOB),
            format!("starting automatic repair: rekindle {}", args.join(" ")),
        );
        let args: Vec<_> = args.iter().map(|word| (*word).to_owned()).collect();
        let program = context.program.without_output_flag();
        let log_context = Arc::clone(context);
        let on_message = move |message| log_context.relay(Some(JOB), message);
        let ended =
            program.run_with(&args, &context.stop, REPAIR_TIMEOUT, OnFreeze::Continue, on_message);
        let (outcome, why) = match ended {
            Ok(ended) if ended.code == Some(0) => (Outcome::Done, None),
            // The member was replaced, and another repair would not help the API server.
            Ok(ended)
                if ended
                    .failure
                    .as_ref()
                    .is_some_and(|it| it.kind == FailureKind::KubernetesNotReady) =>
            {
                let why = ended.failure.map(|failure| failure.reason());
                why.iter().for_each(|why| context.log(Level::Warning, Some(JOB), &**why));
                (Outcome::Done, why)
            }
            Ok(_) if context.stop.is_set() => (Outcome::Interrupted, None),
            Ok(ended) => (Outcome::from_exit_code(ended.code), ended.failure.map(|it| it.reason())),
            Err(error) => (Outcome::Failed, Some(error.to_string())),
        };
        let command = [vec!["rekindle".to_owned()], args, program.extra_args].concat();
        let record = Record::new(run, &context.agent, began, now(), outcome);
        let record = Record { command, reason: why.clone(), ..record };
        record_sync::save_record(context, &record);
        if outcome == Outcome::Failed || outcome == Outcome::Refused {
            self.limits.last_failure = Some(Instant::now());
            let why = why.unwrap_or_else(|| "no error message was printed".to_owned());
            context.log(Level::Warning, Some(JOB), &*why);
            return Some(format!("automatic repair failed: {why}"));
        }
        context.log(Level::Info, Some(JOB), format!("automatic repair ended: {}", outcome.label()));
        None
    }
}

/// Claims the right to replace a member. The inner error gives the reason for a refusal:
/// another replacement is in progress, or this member was replaced in the last hour.
fn claim_replacement(
    store: &Store,
    cluster: &str,
    agent: &AgentIdentity,
    now: Timestamp,
) -> Result<Result<JobRun, String>, StoreError> {
    if store.is_single_writer() {
        return Ok(Err(format!(
            "automatic member replacement cannot be coordinated through the single-writer \
             archive {}; run `rekindle replace`",
            store.location()
        )));
    }
    let (hour_before, own) = (now.checked_sub(HOUR).unwrap_or(now), &agent.id);
    let mut run = run_of(cluster, truncate_to_hour(now));
    for slot in [truncate_to_hour(hour_before), run.slot] {
        let of_slot = records::attempts(store, &run_of(cluster, slot))?;
        if slot == run.slot {
            run.attempt = of_slot.last_key_value().map_or(1, |(last, _)| last.saturating_add(1));
        }
        for attempt in of_slot.into_values().filter(|it| it.claimed_at > hour_before) {
            if attempt.agent == *own {
                return Ok(Err(
                    "the member on this host was already replaced in the last hour".to_owned()
                ));
            }
            if attempt.ended.is_none() {
                let why = format!("agent {} is already replacing a member", attempt.agent);
                return Ok(Err(why));
            }
        }
    }
    let is_ours = run.claim(store, agent, now)?;
    Ok(if is_ours {
        Ok(run)
    } else {
        Err("another agent started a member replacement first".to_owned())
    })
}

fn run_of(cluster: &str, slot: Timestamp) -> JobRun {
    JobRun { cluster: cluster.to_owned(), job: JOB.to_owned(), slot, attempt: 1 }
}

/// Rounds a time down to the full hour.
fn truncate_to_hour(at: Timestamp) -> Timestamp {
    let over = at.as_second().rem_euclid(i64::try_from(REPAIR_COOLDOWN.as_secs()).unwrap_or(1));
    let whole = at.checked_sub(SignedDuration::from_secs(over)).unwrap_or(at);
    Timestamp::from_second(whole.as_second()).unwrap_or(whole)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_pause_blocks_every_repair_and_uses_up_no_restart() {
        let mut limits = RepairLimits::default();
        for step in [Step::Restart, Step::Replace] {
            assert_eq!(limits.admit(&step, true, Instant::now()), Err(Blocker::Paused));
        }
        assert!(limits.restarts.is_empty());
    }

    #[test]
    fn restarts_are_limited_in_each_hour() {
        let mut limits = RepairLimits::default();
        let start = Instant::now();
        let mut admit = |step, elapsed| limits.admit(&step, false, start + elapsed);
        for second in 0..3 {
            assert_eq!(admit(Step::Restart, SECOND * second), Ok(()));
        }
        assert_eq!(admit(Step::Restart, SECOND * 3599), Err(Blocker::RestartLimit));
        assert_eq!(admit(Step::Replace, SECOND * 3599), Ok(()));
        assert_eq!(admit(Step::Restart, SECOND * 3600), Ok(()));
        assert_eq!(admit(Step::Restart, SECOND * 3600), Err(Blocker::RestartLimit));
    }

    #[test]
    fn a_failed_repair_delays_the_next_by_an_hour() {
        let failed = Instant::now();
        let mut limits = RepairLimits { last_failure: Some(failed), restarts: Vec::new() };
        for step in [Step::Restart, Step::Replace] {
            let early = limits.admit(&step, false, failed + SECOND * 3599);
            assert_eq!(early, Err(Blocker::RecentFailure));
            assert_eq!(limits.admit(&step, false, failed + SECOND * 3600), Ok(()));
        }
    }

    #[test]
    fn agents_replace_one_member_at_a_time_and_each_member_once_an_hour() {
        let store = Store::memory().unwrap();
        let agent = |id: &str| AgentIdentity { id: id.to_owned(), host: id.to_owned() };
        // The first replacement runs across the end of an hour.
        let at = |minute: i64| Timestamp::from_second(1_800_000_000 + minute * 60).unwrap();
        let claim = |id, minute| claim_replacement(&store, "prod", &agent(id), at(minute)).unwrap();
        let first = claim("a", 58).unwrap();
        assert!(claim("b", 59).is_err());
        assert!(claim("b", 61).is_err());
        let record = Record::new(&first, &agent("a"), at(58), at(62), Outcome::Done);
        records::put(&store, &record).unwrap();
        assert!(claim("a", 63).is_err());
        assert!(claim("b", 63).is_ok());
        assert!(claim("a", 124).is_ok());
    }

    #[test]
    fn replacement_is_refused_with_a_single_writer_archive() {
        let agent = AgentIdentity { id: "a".to_owned(), host: "host".to_owned() };
        let claim = |store: &Store| claim_replacement(store, "prod", &agent, now()).unwrap();
        let store = Store::memory().unwrap();
        let refusal = claim(&store.clone().with_single_writer(true)).unwrap_err();
        assert!(refusal.contains("single-writer archive"), "{refusal}");
        // A claim left by the refusal would block this one.
        assert_eq!(claim(&store).unwrap().attempt, 1);
    }
}
