//! Finds out why this host's etcd has exited.

mod cause;
mod fatal_line;
mod logs;
mod no_start;

pub(crate) use cause::{ExitCause, V2_REMEDY};
pub(super) use logs::keep_output;

use super::ServiceManager;
use fatal_line::FatalLine;
use rekindle_ops::runtime::error::Failure;
use rekindle_os::advice;
use rekindle_os::text::escape_controls;
use rekindle_protocol::exit::Code;
use serde::{Deserialize, Serialize};
use std::time::{Duration, SystemTime};

/// Time for which a wait continues after an exit that every start would repeat.
const SHORT_PATIENCE: Duration = Duration::from_secs(1);
/// The same after any other exit. A supervisor may wait 15 s before it restarts etcd.
const LONG_PATIENCE: Duration = Duration::from_secs(17);
/// The time by which a file's timestamp or a log's may be off.
const CLOCK_SLACK: Duration = Duration::from_millis(50);
/// Time for which an exit describes an etcd that its supervisor has started again.
const RESTART_LOOP: Duration = Duration::from_secs(5);

/// The end of etcd's last failed start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EtcdExit {
    /// The fatal line, without its time and stack trace.
    pub line: String,
    /// The time since then, by the clock of etcd's host.
    pub age: Duration,
    /// Whether etcd has started again since.
    pub is_followed: bool,
}

impl ServiceManager {
    /// The last fatal line of etcd's log. One from before `data_changed` may concern other data.
    pub(crate) fn last_exit(&self, data_changed: Option<SystemTime>) -> Option<EtcdExit> {
        let lines = logs::of(self).into_iter().filter_map(|log| fatal_line::find(&log.read()?));
        let FatalLine { at, text, is_followed } = lines.max_by_key(|line| line.at)?;
        let exit = EtcdExit { line: text, age: at.elapsed().unwrap_or_default(), is_followed };
        (is_followed || at.checked_add(CLOCK_SLACK) >= data_changed).then_some(exit)
    }

    /// Whether etcd's log has grown in the last second, so that a fatal line may follow.
    pub(crate) fn may_be_exiting(&self) -> bool {
        let mut ends = logs::of(self).into_iter().filter_map(|log| log.read()?.pop());
        ends.any(|(at, _)| at.elapsed().is_ok_and(|age| age < Duration::from_secs(1)))
    }
}

impl EtcdExit {
    pub(crate) fn cause(&self) -> Option<&'static ExitCause> {
        ExitCause::of(&self.line)
    }

    /// The cause, if it is known and a new member on this host would have it too.
    pub(crate) fn cause_outside_data(&self) -> Option<&'static ExitCause> {
        self.cause().filter(|cause| !cause.is_in_data())
    }

    /// Whether etcd is still down for this reason, or restarts in a loop.
    pub(crate) fn is_current(&self) -> bool {
        !self.is_followed || self.age < RESTART_LOOP
    }

    /// Whether this is the end of a start that began `time` ago.
    pub(crate) fn is_within(&self, time: Duration) -> bool {
        self.age <= time + CLOCK_SLACK
    }

    pub(crate) fn describe(&self) -> String {
        let because =
            self.cause().map(|it| format!(", because {}", it.summary)).unwrap_or_default();
        format!("etcd exited{because}. It logged: {}", escape_controls(&self.line))
    }

    pub(crate) fn remedy(&self) -> &'static str {
        self.cause().map_or("correct the problem that this log line reports", |cause| cause.remedy)
    }

    /// The failure of a command that has started the member `name`.
    pub(crate) fn failure(&self, name: &str) -> Failure {
        let is_in_data = self.cause().is_some_and(ExitCause::is_in_data);
        let again = (!is_in_data).then(advice::run_again);
        Failure::new(Code::Failed, format!("{name}: {}", self.describe()))
            .remedy(advice!(self.remedy(), again.unwrap_or_default()))
    }
}

/// The failure for a member that has not started on a full disk. etcd cannot log that if its log is there too.
pub(crate) fn full_disk_failure(name: &str) -> Failure {
    Failure::new(Code::Failed, format!("{name}: etcd is not running, and its disk is full"))
        .remedy(advice!(cause::FULL_DISK_REMEDY, advice::run_again()))
}

/// Decides when a wait for one etcd has become useless.
#[derive(Clone, Debug, Default)]
pub(crate) struct ExitWatch {
    /// The time from the start to the first exit that was seen.
    first: Option<Duration>,
}

impl ExitWatch {
    /// Takes the last exit of an etcd that was started `waited` ago. Returns it if etcd will not run.
    pub(crate) fn add(&mut self, exit: Option<EtcdExit>, waited: Duration) -> Option<EtcdExit> {
        let exit = exit.filter(|exit| exit.is_current() && exit.is_within(waited))?;
        let first = *self.first.get_or_insert(waited.saturating_sub(exit.age));
        let repeats = exit.cause().is_some_and(ExitCause::repeats);
        (waited >= first + if repeats { SHORT_PATIENCE } else { LONG_PATIENCE }).then_some(exit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second at which a wait ends, if the exit has the `age` that belongs to each second.
    fn end_of_wait(line: &str, age: impl Fn(u64) -> u64) -> Option<u64> {
        let mut watch = ExitWatch::default();
        (1..120).find(|second| {
            let exit = EtcdExit {
                line: line.to_owned(),
                age: Duration::from_secs(age(*second)),
                is_followed: false,
            };
            watch.add(Some(exit), Duration::from_secs(*second)).is_some()
        })
    }

    #[test]
    fn a_wait_ends_only_for_exits_of_its_own_start() {
        let flag = "flag provided but not defined: -x";
        assert_eq!(end_of_wait(flag, |second| second + 1), None);
        assert_eq!(end_of_wait(flag, |second| second - 1), Some(2));
        assert_eq!(end_of_wait(flag, |_| 0), Some(2));
        assert_eq!(end_of_wait("bind: address already in use", |_| 0), Some(18));
        assert_eq!(end_of_wait("something new", |_| 0), Some(18));
    }
}
