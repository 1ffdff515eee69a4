//! Supervises the `capture` process of a cluster.

use super::Ward;
use super::staying::{self, Stays};
use crate::child::Running;
use crate::diagnostics::CommandFailure;
use crate::lines::Line;
use rustix::process::Signal;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// Requests from job threads to the `capture` process.
#[derive(Debug, Default)]
pub(super) struct Following {
    /// Set when a base backup is requested, and cleared when the process is signalled.
    base_wanted: AtomicBool,
    /// Channels of the jobs that wait for a base backup.
    waiting: Mutex<Vec<std::sync::mpsc::Sender<Line>>>,
}

impl Following {
    /// Requests a base backup. The returned channel receives the result for each archive.
    pub(super) fn want_base(&self) -> Receiver<Line> {
        let (tell, told) = channel();
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner).push(tell);
        self.base_wanted.store(true, Ordering::Release);
        told
    }

    fn tell(&self, line: &Line) {
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        waiting.retain(|tell| tell.send(line.clone()).is_ok());
    }
}

/// The supervised `capture` process.
struct Capture<'a>(&'a Ward);

/// Keeps `capture` running until the agent stops.
pub(super) fn run(ward: &Arc<Ward>) {
    staying::run(ward, &Capture(ward));
}

impl Stays for Capture<'_> {
    fn lacks(&self) -> &'static str {
        "continuous backup is not running"
    }

    fn command(&self) -> Vec<String> {
        let Self(ward) = self;
        let capture = &ward.cluster.capture;
        let mut words = vec!["capture".to_owned()];
        for archive in &ward.cluster.archives {
            words.extend(["--archive".to_owned(), archive.place.clone()]);
        }
        let period = |job: &crate::jobs::Job| job.schedule.period(crate::records::now());
        let bases = ward.jobs.iter().find(|job| job.what == crate::jobs::What::Base).map(period);
        // The schedule triggers base backups. This longer interval is a fallback in case it does
        // not.
        let bases = bases.unwrap_or_default().saturating_mul(2).max(Duration::from_secs(60));
        for (flag, value) in [
            ("flush-interval", capture.flush_interval.to_string()),
            ("base-interval", format!("{}s", bases.as_secs().min(365 * 86_400))),
            ("witness-interval", capture.witness_interval.to_string()),
            ("journal", capture.journal.to_string()),
        ] {
            words.push(format!("--{flag}={value}"));
        }
        words
    }

    fn runs(&self, runs: bool, failure: Option<CommandFailure>) {
        let now = crate::records::now();
        self.0.state(|state| {
            let Some(capture) = &mut state.capture else { return };
            if capture.runs != runs {
                (capture.runs, capture.since) = (runs, now);
            }
            capture.starts += u64::from(runs);
            if let Some(failure) = failure {
                capture.failure = Some((now, failure.reason()));
            }
        });
    }

    fn hear(&self, line: &str) {
        let Self(ward) = self;
        if let Some(line) = Line::parse(line) {
            ward.following.tell(&line);
            ward.state(|state| state.hear(line, crate::records::now()));
        }
    }

    fn look(&self, running: &Running) {
        if self.0.following.base_wanted.swap(false, Ordering::AcqRel) {
            running.signal(Signal::USR1);
        }
    }
}
