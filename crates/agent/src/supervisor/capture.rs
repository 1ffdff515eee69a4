//! Supervises the `capture` process of a cluster.

use super::context::ClusterContext;
use super::record_sync;
use super::respawn::{self, SupervisedProcess};
use crate::jobs::BASE_JOB;
use crate::jobs::records::{JobRun, Outcome, Record, now};
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use rekindle_os::child::RunningChild;
use rekindle_protocol::capture::CaptureLine;
use rekindle_protocol::diagnostics::CommandFailure;
use rekindle_protocol::jobs::{CapturedBase, CapturedBasesOutput};
use rustix::process::Signal;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

/// Requests from job threads to the `capture` process.
#[derive(Debug, Default)]
pub(super) struct CaptureControl {
    /// Set when a base backup is requested, and cleared when the process is signalled.
    base_requested: AtomicBool,
    /// Channels of the jobs that wait for a base backup.
    subscribers: Mutex<Vec<std::sync::mpsc::Sender<CaptureLine>>>,
    /// Runs of base backups that no job requested, until they are saved in the job history.
    unsaved_runs: Mutex<Vec<Record>>,
    /// Scheduled time of the last such run. It identifies a run, so no two may be equal.
    last_slot: Mutex<Timestamp>,
}

impl CaptureControl {
    /// Requests a base backup. The returned channel receives the result for each archive.
    pub(super) fn request_base(&self) -> Receiver<CaptureLine> {
        let (tell, told) = channel();
        self.subscribers.lock().push(tell);
        self.base_requested.store(true, Ordering::Release);
        told
    }

    /// Passes a line to the waiting jobs. Returns whether there are any.
    fn broadcast(&self, line: &CaptureLine) -> bool {
        let mut waiting = self.subscribers.lock();
        waiting.retain(|tell| tell.send(line.clone()).is_ok());
        !waiting.is_empty()
    }
}

/// The supervised `capture` process.
struct CaptureProcess<'a>(&'a ClusterContext);

/// Keeps `capture` running until the agent stops.
pub(super) fn run(context: &Arc<ClusterContext>) {
    respawn::run(context, &CaptureProcess(context));
    save_unrequested_bases(context);
}

/// Adds the base backups that `capture` took by itself to the job history.
pub(super) fn save_unrequested_bases(context: &ClusterContext) {
    let runs = std::mem::take(&mut *context.capture.unsaved_runs.lock());
    for record in runs {
        record_sync::save_record(context, &record);
        context.with_state(|state| {
            // A success in one archive must not resolve the job's alerts about another.
            let is_partial = state.archives.values().any(|archive| archive.failure.is_some());
            if let Some(job) = state.jobs.get_mut(BASE_JOB).filter(|_| !is_partial) {
                job.apply_record(record, true);
            }
        });
    }
}

/// The job run for a line that reports a base backup. Of consecutive failures, only the first has
/// one.
fn base_run(context: &ClusterContext, line: &CaptureLine) -> Option<Record> {
    let CaptureLine::Base { archive, object, revision, time, new_bytes, text, .. } = line.clone()
    else {
        return None;
    };
    let failing = context.with_state(|state| state.archives.get(&archive)?.base_failure.clone());
    if revision.is_none() && failing.is_some() {
        return None;
    }
    let (ended, mut slot) = (now(), context.capture.last_slot.lock());
    let began = time.map_or(ended, |time| time.min(ended));
    *slot = began.max(slot.checked_add(SignedDuration::from_millis(1)).ok()?);
    let (cluster, job) = (context.cluster.name.clone(), BASE_JOB.to_owned());
    let run = JobRun { cluster, job, slot: *slot, attempt: 1 };
    let record = |outcome| Record::new(&run, &context.agent, began, ended, outcome);
    let Some(revision) = revision else {
        return Some(Record { reason: Some(text), ..record(Outcome::Failed) });
    };
    let bases = vec![CapturedBase { archive, object, revision, new_bytes }];
    let output = CapturedBasesOutput { revision: Some(revision), new_bytes, bases };
    Some(Record { output: serde_json::to_value(output).ok(), ..record(Outcome::Done) })
}

impl SupervisedProcess for CaptureProcess<'_> {
    fn down_message(&self) -> &'static str {
        "continuous backup is not running"
    }

    fn args(&self) -> Vec<String> {
        let Self(context) = self;
        let capture = &context.cluster.capture;
        let mut args = vec!["capture".to_owned()];
        for archive in &context.cluster.archives {
            args.extend(["--archive".to_owned(), archive.place.clone()]);
        }
        let period = |job: &crate::jobs::Job| job.schedule.period(now());
        let bases =
            context.jobs.iter().find(|job| job.work == crate::jobs::JobWork::Base).map(period);
        // The schedule triggers base backups. This longer interval is a fallback in case it does
        // not.
        let bases = bases.unwrap_or_default().saturating_mul(2).max(Duration::from_secs(60));
        let bases = if capture.bases == rekindle_config::Capture::AUTO {
            capture.bases.clone()
        } else {
            format!("{}s", bases.as_secs().min(365 * 86_400))
        };
        for (flag, value) in [
            ("flush-interval", capture.flush_interval.to_string()),
            ("base-interval", bases),
            ("hash-check-interval", capture.witness_interval.to_string()),
            ("journal", capture.journal.to_string()),
        ] {
            args.push(format!("--{flag}={value}"));
        }
        args.extend(capture.force_hash_scan.then(|| "--force-hash-scan".to_owned()));
        args
    }

    fn on_state_change(&self, is_running: bool, failure: Option<CommandFailure>) {
        let now = now();
        self.0.with_state(|state| {
            let Some(capture) = &mut state.capture else { return };
            if capture.is_running != is_running {
                (capture.is_running, capture.since) = (is_running, now);
            }
            capture.starts += u64::from(is_running);
            if let Some(failure) = failure {
                capture.failure = Some((now, failure.reason()));
                capture.exit_kind = failure.kind;
            }
        });
    }

    fn on_line(&self, line: &str) {
        let Self(context) = self;
        if let Some(line) = CaptureLine::parse(line) {
            if !context.capture.broadcast(&line) {
                let run = base_run(context, &line);
                context.capture.unsaved_runs.lock().extend(run);
            }
            context.with_state(|state| state.apply_line(line, now()));
        }
    }

    fn is_periodic(&self, line: &str) -> bool {
        matches!(CaptureLine::parse(line), Some(CaptureLine::Status { .. }))
    }

    fn on_poll(&self, running: &RunningChild) {
        if self.0.capture.base_requested.swap(false, Ordering::AcqRel) {
            running.signal(Signal::USR1);
        }
    }
}
