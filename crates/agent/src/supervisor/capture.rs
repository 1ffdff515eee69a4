//! Supervises the `capture` process of a cluster.

use super::context::ClusterContext;
use super::respawn::{self, SupervisedProcess};
use parking_lot::Mutex;
use rekindle_os::child::RunningChild;
use rekindle_protocol::capture::CaptureLine;
use rekindle_protocol::diagnostics::CommandFailure;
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
}

impl CaptureControl {
    /// Requests a base backup. The returned channel receives the result for each archive.
    pub(super) fn request_base(&self) -> Receiver<CaptureLine> {
        let (tell, told) = channel();
        self.subscribers.lock().push(tell);
        self.base_requested.store(true, Ordering::Release);
        told
    }

    fn broadcast(&self, line: &CaptureLine) {
        let mut waiting = self.subscribers.lock();
        waiting.retain(|tell| tell.send(line.clone()).is_ok());
    }
}

/// The supervised `capture` process.
struct CaptureProcess<'a>(&'a ClusterContext);

/// Keeps `capture` running until the agent stops.
pub(super) fn run(context: &Arc<ClusterContext>) {
    respawn::run(context, &CaptureProcess(context));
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
        let period = |job: &crate::jobs::Job| job.schedule.period(crate::jobs::records::now());
        let bases =
            context.jobs.iter().find(|job| job.work == crate::jobs::JobWork::Base).map(period);
        // The schedule triggers base backups. This longer interval is a fallback in case it does
        // not.
        let bases = bases.unwrap_or_default().saturating_mul(2).max(Duration::from_secs(60));
        for (flag, value) in [
            ("flush-interval", capture.flush_interval.to_string()),
            ("base-interval", format!("{}s", bases.as_secs().min(365 * 86_400))),
            ("witness-interval", capture.witness_interval.to_string()),
            ("journal", capture.journal.to_string()),
        ] {
            args.push(format!("--{flag}={value}"));
        }
        args.extend(capture.force_hash_scan.then(|| "--force-hash-scan".to_owned()));
        args
    }

    fn on_state_change(&self, is_running: bool, failure: Option<CommandFailure>) {
        let now = crate::jobs::records::now();
        self.0.with_state(|state| {
            let Some(capture) = &mut state.capture else { return };
            if capture.is_running != is_running {
                (capture.is_running, capture.since) = (is_running, now);
            }
            capture.starts += u64::from(is_running);
            if let Some(failure) = failure {
                capture.failure = Some((now, failure.reason()));
            }
        });
    }

    fn on_line(&self, line: &str) {
        let Self(context) = self;
        if let Some(line) = CaptureLine::parse(line) {
            context.capture.broadcast(&line);
            context.with_state(|state| state.apply_line(line, crate::jobs::records::now()));
        }
    }

    fn on_poll(&self, running: &RunningChild) {
        if self.0.capture.base_requested.swap(false, Ordering::AcqRel) {
            running.signal(Signal::USR1);
        }
    }
}
