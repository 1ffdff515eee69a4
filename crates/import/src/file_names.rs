//! Extracts a snapshot's time from its file name.

use jiff::civil::DateTime;
use jiff::tz::TimeZone;

/// Number of digits in a Unix timestamp between the years 2001 and 2286.
const UNIX_DIGITS: usize = 10;

/// Returns the time in a snapshot's name, in milliseconds since 1970. k3s and rke2 append a Unix
/// timestamp (`etcd-snapshot-n1-1700000000`). OpenShift, Talos and scripts use a date with an
/// optional time, which is read as UTC and may therefore be off by half a day.
pub fn time_from_name(name: &str) -> Option<i64> {
    let own = name.rsplit('/').next()?;
    let mut numbers = own.split(|c: char| !c.is_ascii_digit());
    if let Some(seconds) = numbers.find(|it| it.len() == UNIX_DIGITS && it.starts_with('1')) {
        return seconds.parse::<i64>().ok()?.checked_mul(1000);
    }
    let mut rest = own;
    while let Some(begins) = rest.find(|c: char| c.is_ascii_digit()) {
        rest = rest.get(begins..)?;
        if let Some(time) = parse_date(rest) {
            return Some(time);
        }
        rest = rest.trim_start_matches(|c: char| c.is_ascii_digit());
    }
    None
}

/// Parses a date at the start of `text`, in the order of `20260102030405` with optional separators.
fn parse_date(text: &str) -> Option<i64> {
    let is_separator = |c: char| "-_:.T".contains(c);
    let own = text.chars().take_while(|c| c.is_ascii_digit() || is_separator(*c));
    let digits: String = own.filter(char::is_ascii_digit).collect();
    let part = |from: usize, to: usize| digits.get(from..to)?.parse::<i8>().ok();
    let year: i16 = digits.get(..4).filter(|it| it.starts_with("20"))?.parse().ok()?;
    let of_day = (part(8, 10).unwrap_or(0), part(10, 12).unwrap_or(0), part(12, 14).unwrap_or(0));
    let (hour, minute, second) = of_day;
    let time = DateTime::new(year, part(4, 6)?, part(6, 8)?, hour, minute, second, 0).ok()?;
    Some(time.to_zoned(TimeZone::UTC).ok()?.timestamp().as_millisecond())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_found_in_names() {
        let check = |name: &str, want: &str| {
            let time =
                time_from_name(name).map(|it| jiff::Timestamp::from_millisecond(it).unwrap());
            assert_eq!(time.map_or("none".to_owned(), |it| it.to_string()), want, "{name}");
        };
        check("a/etcd-snapshot-ip-20-23-10-11-1700000000.zip", "2023-11-14T22:13:20Z");
        check("snapshot_2026-01-02_030405.db", "2026-01-02T03:04:05Z");
        check("main-2026-01-02T03:04:05Z.snap.age", "2026-01-02T03:04:05Z");
        check("etcd7-20260102.db.gz", "2026-01-02T00:00:00Z");
        check("snapshot-etcd-20260102-0304.tar", "2026-01-02T03:04:00Z");
        for other in ["", "snapshot.db", "etcd-3.5.12", "20261332.db", "202601", "2026-01.db", "é2"]
        {
            check(other, "none");
        }
    }
}
