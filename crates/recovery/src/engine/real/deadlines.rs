//! Decides how long a command on a host may be silent, and how long it may make no progress.

use crate::engine::goal::CATCH_UP_TIMEOUT;
use crate::member::HostStep;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a host that should send heartbeats may be silent.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 2 } else { 60 });
/// How long a step may run without progress, in addition to `--ready-timeout`. It exceeds the host's own
/// timeouts for stopping and starting etcd, so that the host can report the cause.
const STALL_TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 4 } else { 300 });

/// The limits of one command.
#[derive(Clone, Copy, Debug)]
pub(super) struct Deadlines {
    /// The longest time without any output. After the first heartbeat, it applies to every command.
    silence: Duration,
    /// Whether the host is expected to send heartbeats from the start.
    expects_heartbeats: bool,
    /// The longest time in which the command prints only heartbeats, and takes no input.
    stall: Duration,
}

impl Deadlines {
    /// The limits of `step`, or without it those of `rekindle replace`.
    pub(super) fn of(
        step: Option<&HostStep>,
        ready_timeout: Duration,
        expects_heartbeats: bool,
    ) -> Self {
        // These work on a whole database, and may print nothing until they are done.
        let is_long = step.is_none_or(|step| {
            matches!(
                step,
                HostStep::Deliver
                    | HostStep::Measure { .. }
                    | HostStep::Send { .. }
                    | HostStep::Salvage { .. }
            )
        });
        let work = if is_long { STALL_TIMEOUT + CATCH_UP_TIMEOUT } else { STALL_TIMEOUT };
        Self {
            silence: SILENCE_TIMEOUT.max(ready_timeout / 2),
            expects_heartbeats,
            stall: work.saturating_add(ready_timeout),
        }
    }

    /// The reason to give the command up, if there is one.
    pub(super) fn exceeded(&self, activity: &Activity) -> Option<String> {
        let state = activity.0.lock();
        let is_silent = state.heard_at.elapsed() >= self.silence;
        if is_silent && (self.expects_heartbeats || state.has_heartbeat) {
            return Some(format!(
                "no reply for {} s from the Rekindle process on that host",
                self.silence.as_secs()
            ));
        }
        let is_stalled = state.progress_at.is_some_and(|at| at.elapsed() >= self.stall);
        is_stalled.then(|| format!("the step has made no progress for {} s", self.stall.as_secs()))
    }
}

/// When a command last showed that it runs, and that it advances. Clones share their state.
#[derive(Clone, Debug)]
pub(super) struct Activity(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    heard_at: Instant,
    has_heartbeat: bool,
    /// `None` while the command waits for input from this host.
    progress_at: Option<Instant>,
}

impl Activity {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        let state = State { heard_at: now, has_heartbeat: false, progress_at: Some(now) };
        Self(Arc::new(Mutex::new(state)))
    }

    pub(super) fn record_heartbeat(&self) {
        let mut state = self.0.lock();
        state.heard_at = Instant::now();
        state.has_heartbeat = true;
    }

    pub(super) fn has_heartbeat(&self) -> bool {
        self.0.lock().has_heartbeat
    }

    pub(super) fn record_output(&self) {
        let mut state = self.0.lock();
        state.heard_at = Instant::now();
        state.progress_at = state.progress_at.map(|_| Instant::now());
    }

    /// Excuses a lack of progress until [`Self::expect_progress`].
    pub(super) fn await_input(&self) {
        self.0.lock().progress_at = None;
    }

    pub(super) fn expect_progress(&self) {
        self.0.lock().progress_at = Some(Instant::now());
    }
}
