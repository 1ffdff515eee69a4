//! The command that undoes a mass deletion.

use jiff::Timestamp;
use rekindle_os::command::ShellCommand;

/// Limits an `undo` command to the bursts that removed keys between two times. It also covers what
/// those bursts delete later.
pub fn undo_between(undo: ShellCommand, first: Timestamp, last: Timestamp) -> ShellCommand {
    // Kubernetes starts to empty a namespace 5 s after its deletion.
    let second =
        |time: Timestamp, offset| Timestamp::from_second(time.as_second() + offset).unwrap_or(time);
    undo.flag("--since", second(first, -9)).flag("--until", second(last, 2)).arg("--whole-burst")
}
