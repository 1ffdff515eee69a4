//! Detects a frozen child process from the kernel's accounting.
//!
//! Time is counted in samples, so a period in which the observer was itself suspended counts as
//! one sample. A slow process is never frozen, as long as it or a descendant is scheduled.

use std::fmt;
use std::fs;
use std::time::{Duration, Instant};

/// Minimum interval between samples.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// Time after which a process that a signal has stopped is frozen.
const STOPPED_MAX: Duration = Duration::from_secs(10);
/// Time after which a process that owes a progress report is frozen.
const SILENCE_MAX: Duration = Duration::from_secs(300);

/// The evidence that a process is frozen, with its duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freeze {
    /// A signal such as SIGSTOP has stopped the process.
    Stopped(Duration),
    /// No thread of the process or of its descendants was scheduled.
    Inactive(Duration),
    /// The process stopped reporting its progress.
    Silent(Duration),
}

impl fmt::Display for Freeze {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (evidence, time) = match self {
            Self::Stopped(time) => ("stopped by a signal", time),
            Self::Inactive(time) => ("no activity", time),
            Self::Silent(time) => ("no progress report", time),
        };
        write!(f, "{evidence} for {} s", time.as_secs())
    }
}

/// The state of a process at one time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Sample {
    is_stopped: bool,
    /// CPU time of the process and its descendants, in clock ticks.
    ticks: u64,
    /// Context switches of their threads. Zero if the kernel does not count them.
    switches: u64,
}

impl Sample {
    fn take(pid: u32) -> Self {
        let (mut sample, mut pending) = (Self::default(), vec![pid]);
        let number = |text: &str| text.trim().parse::<u64>().ok();
        while let Some(process) = pending.pop() {
            let stat = fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default();
            // The fields of proc(5) from the third on follow the command name.
            let fields = stat.rsplit_once(") ").map_or("", |(_, fields)| fields);
            sample.is_stopped |= process == pid && fields.starts_with('T');
            sample.ticks += fields.split(' ').skip(11).take(4).filter_map(number).sum::<u64>();
            let threads = fs::read_dir(format!("/proc/{process}/task"));
            for thread in threads.into_iter().flatten().flatten() {
                let read = |name| fs::read_to_string(thread.path().join(name)).unwrap_or_default();
                let (status, children) = (read("status"), read("children"));
                let counts = status.lines().filter_map(|line| line.split_once("ctxt_switches:"));
                sample.switches += counts.filter_map(|(_, count)| number(count)).sum::<u64>();
                pending.extend(children.split(' ').filter_map(|pid| pid.parse::<u32>().ok()));
            }
        }
        sample
    }
}

/// Watches one process.
#[derive(Debug)]
pub struct Watchdog {
    inactive_max: Duration,
    sampled_at: Instant,
    last: Sample,
    /// Observed time for which the samples have been equal to `last`.
    unchanged: Duration,
    /// Observed time since the last progress report. `None` if no report is expected.
    silence: Option<Duration>,
}

impl Watchdog {
    /// Creates a watchdog for a process that is never inactive for `inactive_max` while it works.
    pub fn new(inactive_max: Duration) -> Self {
        let (last, unchanged) = (Sample::default(), Duration::ZERO);
        Self { inactive_max, sampled_at: Instant::now(), last, unchanged, silence: None }
    }

    /// Records output of the process. After a periodic progress report, more output must follow.
    pub fn record_output(&mut self, is_periodic: bool) {
        self.silence = is_periodic.then_some(Duration::ZERO);
    }

    /// Samples the process if that is due. Reports a lasting freeze again after the same time.
    pub fn poll(&mut self, pid: u32) -> Option<Freeze> {
        if self.sampled_at.elapsed() < SAMPLE_INTERVAL {
            return None;
        }
        self.sampled_at = Instant::now();
        self.observe(Sample::take(pid))
    }

    fn observe(&mut self, sample: Sample) -> Option<Freeze> {
        let is_unchanged = std::mem::replace(&mut self.last, sample) == sample;
        self.unchanged =
            if is_unchanged { self.unchanged + SAMPLE_INTERVAL } else { Duration::ZERO };
        self.silence = self.silence.map(|silence| silence + SAMPLE_INTERVAL);
        let freeze = if sample.is_stopped && self.unchanged >= STOPPED_MAX {
            Freeze::Stopped(self.unchanged)
        } else if sample.switches > 0 && self.unchanged >= self.inactive_max {
            Freeze::Inactive(self.unchanged)
        } else {
            Freeze::Silent(self.silence.filter(|silence| *silence >= SILENCE_MAX)?)
        };
        (self.unchanged, self.silence) = (Duration::ZERO, self.silence.map(|_| Duration::ZERO));
        Some(freeze)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::child::{OnFreeze, Program};

    fn first_freeze(is_periodic: bool, sample: fn(u64) -> (bool, u64)) -> Option<String> {
        let mut watchdog = Watchdog::new(Duration::from_secs(120));
        watchdog.record_output(is_periodic);
        let mut samples = (1..1000).map(sample);
        let freeze = samples.find_map(|(is_stopped, switches)| {
            watchdog.observe(Sample { is_stopped, ticks: 0, switches })
        });
        freeze.map(|freeze| freeze.to_string())
    }

    #[test]
    fn only_a_process_without_progress_is_frozen() {
        assert_eq!(first_freeze(false, |_| (true, 1)).unwrap(), "stopped by a signal for 10 s");
        assert_eq!(first_freeze(false, |_| (false, 1)).unwrap(), "no activity for 120 s");
        assert_eq!(first_freeze(true, |at| (false, at)).unwrap(), "no progress report for 300 s");
        // Slow, throttled with SIGSTOP and SIGCONT, and without accounting.
        assert_eq!(first_freeze(false, |at| (false, 1 + at / 20)), None);
        assert_eq!(first_freeze(false, |at| (true, at)), None);
        assert_eq!(first_freeze(false, |_| (false, 0)), None);
    }

    #[test]
    fn a_stopped_child_is_killed_unless_it_must_continue() {
        let shell = Program {
            path: "/bin/sh".into(),
            extra_args: vec!["-c".to_owned(), "kill -STOP $$".to_owned()],
            env: Vec::new(),
        };
        for (on_freeze, want) in [(OnFreeze::Kill, None), (OnFreeze::Continue, Some(0))] {
            let mut child = shell.start(&[], |_| ()).unwrap();
            let (mut watchdog, began) = (Watchdog::new(Duration::MAX), Instant::now());
            while child.try_wait().unwrap().is_none() {
                assert!(began.elapsed() < Duration::from_secs(60));
                watchdog.sampled_at = began - SAMPLE_INTERVAL;
                child.handle_freeze(&mut watchdog, || on_freeze);
            }
            assert_eq!(child.try_wait().unwrap(), Some(want));
            let is_reported = child.failure().is_some_and(|it| it.message.contains("frozen"));
            assert_eq!(is_reported, on_freeze == OnFreeze::Kill);
        }
    }
}
