//! Formats times, sizes and commands for display.

use jiff::{SignedDuration, Timestamp};
use rekindle_os::exec::shell_quote;
pub use rekindle_os::text::{format_bytes as bytes, group_digits};

/// Formats a time relative to `now`, such as "5 min ago". Must match `ages` in `http/script.js`.
///
/// A past event can be stamped by a clock that is slightly ahead, so a time less than 100 s in the
/// future reads as "just now". A larger difference is shown, because it reveals a wrong clock.
pub fn format_age(at: Timestamp, now: Timestamp) -> String {
    let seconds = now.duration_since(at).as_secs();
    match seconds {
        ..=-100 => format!("in {}", format_duration(seconds.unsigned_abs())),
        -99..=-1 => "just now".to_owned(),
        _ => format!("{} ago", format_duration(seconds.unsigned_abs())),
    }
}

/// Formats a duration in seconds, minutes, hours or days, depending on its size.
pub(crate) fn format_duration(seconds: u64) -> String {
    match seconds {
        0..100 => format!("{seconds} s"),
        100..6000 => format!("{} min", seconds / 60),
        6000..172_800 => format!("{} h", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// Formats the duration of a run, with tenths of a second below 100 s.
pub(crate) fn format_elapsed(time: SignedDuration) -> String {
    let seconds = time.as_secs_f64().max(0.0);
    if seconds < 100.0 {
        format!("{seconds:.1} s")
    } else {
        format_duration(time.as_secs().unsigned_abs())
    }
}

/// Formats a time in UTC, with second precision.
pub fn format_utc(at: Timestamp) -> String {
    at.strftime("%Y-%m-%d %H:%M:%S").to_string()
}

/// Formats a time as RFC 3339 with second precision, for commands and URLs.
pub(crate) fn format_rfc3339(at: Timestamp) -> String {
    at.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

/// Joins arguments into a command line, with shell quoting if needed.
pub fn command_line<T: AsRef<str>>(args: &[T]) -> String {
    args.iter().map(|word| shell_quote(word.as_ref())).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_times_and_sizes() {
        let at = |second: i64| Timestamp::from_second(1_000_000 + second).unwrap();
        let told = |seconds| format_age(at(0), at(seconds));
        assert_eq!([told(0), told(99), told(100)], ["0 s ago", "99 s ago", "1 min ago"]);
        assert_eq!([told(7200), told(200_000)], ["2 h ago", "2 days ago"]);
        assert_eq!(
            [group_digits(1_234_567), group_digits(-12), group_digits(123)],
            ["1,234,567", "-12", "123"]
        );
        assert_eq!([bytes(1023), bytes(1536), bytes(5 << 40)], ["1.0 kB", "1.5 kB", "5.5 TB"]);
        assert_eq!(format_rfc3339(at(0)), "1970-01-12T13:46:40Z");
        assert_eq!(format_elapsed(SignedDuration::from_millis(4_250)), "4.2 s");
    }

    #[test]
    fn a_time_slightly_in_the_future_is_just_now() {
        let ahead = |second: i64| {
            format_age(Timestamp::from_second(second).unwrap(), Timestamp::UNIX_EPOCH)
        };
        assert_eq!([1, 18, 99].map(ahead), ["just now"; 3]);
        assert_eq!([100, 200_000].map(ahead), ["in 1 min", "in 2 days"]);
    }

    #[test]
    fn command_lines_are_shell_quoted() {
        let args = ["rekindle", "restore", "/a b/c@2026-11-20T10:00:00Z", "it's", "", "$HOME"];
        let want = r"rekindle restore '/a b/c@2026-11-20T10:00:00Z' 'it'\''s' '' '$HOME'";
        assert_eq!(command_line(&args), want);
    }
}
