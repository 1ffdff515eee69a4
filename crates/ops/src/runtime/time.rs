//! Parses the times that people type, and formats times for names.

use crate::runtime::error::Failure;
use jiff::civil::{Date, DateTime, Time};
use jiff::fmt::temporal::DateTimeParser;
use jiff::tz::{Disambiguation, TimeZone};
use jiff::{Span, Timestamp, Zoned};
use rekindle_archive::format::header::Moment;
pub use rekindle_archive::now;
use rekindle_config::parse_duration;

/// The ID of a new recovery or replacement: `PREFIX20261120T100000123Z`. It includes the milliseconds,
/// because an operation can end within a second, and another one with its ID would resume it.
pub fn new_operation_id(prefix: &str) -> String {
    format!("{prefix}{}", Timestamp::now().strftime("%Y%m%dT%H%M%S%3fZ"))
}

/// The current time as it is written in directory names: `20261120T100000Z`.
pub(crate) fn filename_timestamp() -> String {
    filename_timestamp_after(&[])
}

/// Like [`filename_timestamp`], but at least one second later than each of the `used` timestamps.
pub(crate) fn filename_timestamp_after(used: &[String]) -> String {
    const FORMAT: &str = "%Y%m%dT%H%M%SZ";
    let next = |text: &String| {
        let time = DateTime::strptime(FORMAT, text).ok()?.to_zoned(TimeZone::UTC).ok()?;
        time.timestamp().checked_add(Span::new().seconds(1)).ok()
    };
    used.iter().filter_map(next).fold(Timestamp::now(), Ord::max).strftime(FORMAT).to_string()
}

/// Parses an absolute or relative time. A time without a zone is in this host's zone.
pub fn parse_time(text: &str, now: Timestamp) -> Result<Timestamp, Failure> {
    parse_in(text, &now.to_zoned(TimeZone::system()))
}

/// States which zone a time without a zone is in. For errors about a time.
pub(crate) fn assumed_zone(at: Timestamp) -> String {
    zone_note(&at.to_zoned(TimeZone::system()))
}

fn zone_note(at: &Zoned) -> String {
    let zone = match at.time_zone().iana_name() {
        Some("UTC" | "Etc/UTC") => "UTC".to_owned(),
        Some(name) => format!("{name} (UTC{})", at.strftime("%:z")),
        None => format!("UTC{}", at.strftime("%:z")),
    };
    format!("times without a zone are read as {zone}")
}

/// Like [`parse_time`], in the time zone of `now`.
pub(crate) fn parse_in(text: &str, now: &Zoned) -> Result<Timestamp, Failure> {
    let text = text.trim();
    let plain = &normalize(text);
    let parsed = parse_rfc3339(text)
        .or_else(|| parse_calendar(plain, now))
        .or_else(|| parse_month_name(plain, now))
        .or_else(|| parse_time_of_day(text, now))
        .or_else(|| parse_relative(text, now).map(Ok));
    let cause = match parsed {
        Some(Ok(time)) => return Ok(time),
        Some(Err(cause)) => format!(": {cause}"),
        None => String::new(),
    };
    Err(Failure::usage(format!("invalid time {text:?}{cause}; {}", zone_note(now))).remedy(
        "use a time such as \"10 minutes ago\", yesterday, \"2026-11-20 10:00\", \
         \"2026-11-20 10:00 UTC\" or 2026-11-20T10:00:00+01:00",
    ))
}

/// Rewrites `2026/12/30` as `2026-12-30`, and `6pm` or `6:30 PM` as a time of the 24-hour clock.
/// Puts `yesterday` before its time.
fn normalize(text: &str) -> String {
    let mut words: Vec<String> = Vec::new();
    for word in text.split_whitespace().filter(|word| !word.eq_ignore_ascii_case("at")) {
        let joined = words.last().and_then(|last| parse_half_day(&format!("{last}{word}")));
        if joined.is_some() {
            words.pop();
        }
        let time = joined.or_else(|| parse_half_day(word)).map(|time| time.to_string());
        // With the year last, the order of day and month depends on the country.
        let date = Date::strptime("%Y-%m-%d", word.replace('/', "-")).ok();
        let date = date.filter(|_| word.find(['/', '-']) == Some(4));
        words.push(time.or(date.map(|date| date.to_string())).unwrap_or_else(|| word.to_owned()));
    }
    let is_day = |word: &String| ["today", "yesterday"].contains(&&*word.to_ascii_lowercase());
    if words.get(1).is_some_and(is_day) {
        words.swap(0, 1);
    }
    words.join(" ")
}

/// A time of the 12-hour clock, such as `2am` or `6:30PM`.
fn parse_half_day(word: &str) -> Option<Time> {
    let word = word.to_ascii_lowercase();
    let halves = [("am", 0), ("pm", 12)];
    let (clock, first_hour) =
        halves.into_iter().find_map(|(name, hour)| Some((word.strip_suffix(name)?, hour)))?;
    let minutes = if clock.contains(':') { "" } else { ":00" };
    let time =
        parse_clock(&format!("{clock}{minutes}")).filter(|it| (1..=12).contains(&it.hour()))?;
    time.with().hour(first_hour + time.hour() % 12).build().ok()
}

/// RFC 3339, optionally with a zone name in brackets.
fn parse_rfc3339(text: &str) -> Option<Result<Timestamp, String>> {
    if let Ok(time) = text.parse() {
        return Some(Ok(time));
    }
    let parser = DateTimeParser::new().disambiguation(Disambiguation::Reject);
    let zoned = text.contains('[').then(|| parser.parse_zoned(text))?;
    Some(zoned.map(|zoned| zoned.timestamp()).map_err(|error| error.to_string()))
}

/// `now`, `10m`, `10 minutes ago` or `an hour ago`.
fn parse_relative(text: &str, now: &Zoned) -> Option<Timestamp> {
    let text = text.to_ascii_lowercase();
    if text == "now" {
        return Some(now.timestamp());
    }
    let length = text.strip_suffix(" ago").unwrap_or(&text).trim_end();
    let one = length.strip_prefix("a ").or_else(|| length.strip_prefix("an "));
    let length = one.map_or_else(|| length.to_owned(), |unit| format!("1 {unit}"));
    // Months and years ago follow the calendar.
    let in_months =
        length.parse::<Span>().ok().filter(|it| it.get_months() != 0 || it.get_years() != 0);
    let time = match in_months.filter(|_| text.ends_with(" ago")) {
        Some(span) => now.checked_sub(span).ok()?.timestamp(),
        None => now.timestamp().checked_sub(parse_duration(&length).ok()?).ok()?,
    };
    (time < now.timestamp()).then_some(time)
}

/// `[WEEKDAY] DAY [TIME] [ZONE]`, as systemd and Go print it. DAY is a date, `today` or
/// `yesterday`. A day without a time means its start, as in journalctl.
fn parse_calendar(text: &str, now: &Zoned) -> Option<Result<Timestamp, String>> {
    let mut words: Vec<_> = text.split_whitespace().collect();
    if is_weekday(words.first()?) {
        words.remove(0);
    }
    let is_zone = |word: &&str| !word.starts_with(|c: char| c.is_ascii_digit());
    let zone_at = words.iter().skip(1).position(is_zone).map_or(words.len(), |index| index + 1);
    let (zone, named) = match words.split_off(zone_at)[..] {
        [] => (Some(now.time_zone().clone()), None),
        [name] => (parse_zone(name), Some(name)),
        // Go prints both: "+0100 CET".
        [offset, _] if offset.starts_with(['+', '-']) => (Some(parse_zone(offset)?), None),
        _ => return None,
    };
    let today = now.with_time_zone(zone.clone().unwrap_or(now.time_zone().clone())).date();
    let day = |word: &str| match &*word.to_ascii_lowercase() {
        "today" => Some(today),
        "yesterday" => today.yesterday().ok(),
        // Eight digits alone are a revision.
        _ => word.parse::<Date>().ok().filter(|_| word.len() == "2026-11-20".len()),
    };
    let at = |date: &str, time: &str| Some(day(date)?.to_datetime(parse_clock(time)?));
    let civil = match words[..] {
        [date, time] => at(date, time)?,
        [word] => match (day(word), &zone) {
            (Some(day), Some(zone)) => {
                return Some(Ok(day.to_zoned(zone.clone()).ok()?.timestamp()));
            }
            (Some(day), None) => day.into(),
            (None, _) => word.split_once(['T', 't']).and_then(|(date, time)| at(date, time))?,
        },
        _ => return None,
    };
    Some(match zone {
        Some(zone) => zone.to_ambiguous_timestamp(civil).unambiguous().map_err(|_| {
            "this local time occurred twice or not at all, because the clocks changed".to_owned()
        }),
        None => in_local_zone(civil, named?, now.time_zone()),
    })
}

fn is_weekday(word: &str) -> bool {
    ["Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"].contains(&word.trim_end_matches(','))
}

/// A time without a date or zone, such as `09:30:00.5` or `9:30`.
fn parse_clock(text: &str) -> Option<Time> {
    // jiff's civil types would silently drop an offset.
    let is_plain = text.chars().all(|c| c.is_ascii_digit() || ":.,".contains(c));
    let padding = if text.find(':') == Some(1) { "0" } else { "" };
    format!("{padding}{text}").parse().ok().filter(|_| is_plain)
}

/// A time with the name of a month: `Fri Nov 20 10:00:00 UTC 2026` from `date`, whose order of words
/// depends on the locale and the flags, or `Nov 20 10:00:00` from journalctl.
fn parse_month_name(text: &str, now: &Zoned) -> Option<Result<Timestamp, String>> {
    const MONTHS: [&str; 12] =
        ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];
    /// Removes the first word that `parse` accepts.
    fn take<T>(words: &mut Vec<&str>, parse: impl Fn(&str) -> Option<T>) -> Option<T> {
        let (index, value) =
            words.iter().enumerate().find_map(|(index, word)| Some((index, parse(word)?)))?;
        words.remove(index);
        Some(value)
    }
    let is_number = |word: &str| word.bytes().all(|byte| byte.is_ascii_digit());
    let mut words: Vec<_> = text.split_whitespace().filter(|word| !is_weekday(word)).collect();
    let (month, _) = take(&mut words, |word| {
        (1..).zip(MONTHS).find(|(_, name)| word.eq_ignore_ascii_case(name))
    })?;
    let day =
        take(&mut words, |word| word.parse().ok().filter(|_| is_number(word) && word.len() <= 2))?;
    let year =
        take(&mut words, |word| word.parse().ok().filter(|_| is_number(word) && word.len() == 4));
    let time = take(&mut words, |word| parse_clock(word).filter(|_| word.contains(':')))?;
    let date = if let Some(year) = year {
        Date::new(year, month, day).ok()?
    } else {
        // The last such day. It can be tomorrow, in the log of a host in another time zone.
        let limit = now.date().tomorrow().ok()?;
        let years = [limit.year(), limit.year() - 1].into_iter();
        years.filter_map(|year| Date::new(year, month, day).ok()).find(|date| *date <= limit)?
    };
    parse_calendar(&format!("{date} {time} {}", words.join(" ")), now)
}

/// Whether `text` is a time without a date, with or without a zone.
pub(crate) fn is_time_of_day(text: &str) -> bool {
    let is_clock = |word: &str| word.contains(':') && parse_clock(word).is_some();
    match normalize(text).split(' ').collect::<Vec<_>>()[..] {
        [clock] => is_clock(clock),
        [clock, zone] => {
            is_clock(clock) && (parse_zone(zone).is_some() || zone.chars().all(char::is_uppercase))
        }
        _ => false,
    }
}

/// A time of today. One that is still to come is an error, because it may mean yesterday or
/// another time zone.
fn parse_time_of_day(text: &str, now: &Zoned) -> Option<Result<Timestamp, String>> {
    let today = is_time_of_day(text)
        .then(|| parse_calendar(&format!("today {}", normalize(text)), now))??;
    Some(today.and_then(|time| {
        let is_past = time <= now.timestamp();
        is_past.then_some(time).ok_or_else(|| {
            format!(
                "this time is still in the future today. Add the day, as in \"yesterday {text}\""
            )
        })
    }))
}

/// `UTC`, an offset such as `+0100`, or an IANA name such as `Europe/Berlin`.
fn parse_zone(name: &str) -> Option<TimeZone> {
    if ["UTC", "GMT", "Z"].iter().any(|utc| name.eq_ignore_ascii_case(utc)) {
        return Some(TimeZone::UTC);
    }
    let is_exact = name.starts_with(['+', '-']) || name.contains('/');
    DateTimeParser::new().parse_time_zone(name).ok().filter(|_| is_exact)
}

/// Interprets a time with a zone abbreviation. Abbreviations such as `CST` have several meanings,
/// so only those of the host's zone are accepted.
fn in_local_zone(civil: DateTime, name: &str, zone: &TimeZone) -> Result<Timestamp, String> {
    let times = zone.to_ambiguous_timestamp(civil);
    let candidates = [times.earlier(), times.later()].into_iter().flatten();
    let mut matching = candidates.filter(|time| zone.to_offset_info(*time).abbreviation() == name);
    matching.next().ok_or_else(|| format!("unknown time zone {name:?}"))
}

/// Formats a time as RFC 3339 in UTC. It keeps the milliseconds, so that the printed time selects
/// the same restore point.
pub fn format_time(moment: Moment) -> String {
    let at = Timestamp::from_millisecond(moment.0).unwrap_or_default();
    at.strftime("%Y-%m-%dT%H:%M:%S%.3fZ").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<String, Failure> {
        let now: Zoned = "2026-07-20T14:00[Europe/Berlin]".parse().unwrap();
        parse_in(text, &now).map(|time| time.to_string())
    }

    #[test]
    fn parses_common_time_formats() {
        for (expected, texts) in [
            ("2026-07-20T12:00:00Z", &["now", "Now", "2026-07-20 14:00", "today 14:00"][..]),
            ("2026-07-20T11:50:00Z", &["10m", "10 minutes ago", "10m ago", "10 min ago"]),
            ("2026-07-20T11:00:00Z", &["an hour ago", "1 hour ago", " 1H AGO "]),
            ("2026-06-20T12:00:00Z", &["1 month ago"]),
            ("2026-07-18T22:00:00Z", &["yesterday", "2026-07-19"]),
            ("2026-07-19T00:00:00Z", &["2026-07-19 UTC", "yesterday UTC"]),
            (
                "2026-07-19T10:00:00Z",
                &[
                    "yesterday 12:00",
                    "2026-07-19T12:00",
                    "2026-07-19 10:00 UTC",
                    "2026-07-19T10:00:00 utc",
                    "2026-07-19 10:00:00+0000",
                    "2026-07-19 10:00:00 +0000",
                    "2026-07-19 05:00:00 -05:00",
                    "2026-07-19 10:00:00 +0000 UTC",
                    "Sun 2026-07-19 12:00:00 CEST",
                    "2026-07-19 19:00 Asia/Tokyo",
                    "2026-07-19T19:00[Asia/Tokyo]",
                    "Sun Jul 19 12:00:00 CEST 2026",
                    "Sun Jul 19 10:00:00 AM UTC 2026",
                    "Sun 19 Jul 2026 12:00:00 PM CEST",
                    "Sun 19 Jul 07:00:00 -03 2026",
                    "Sun, 19 Jul 2026 10:00:00 +0000",
                    "Sun Jul 19 11:00:00 2026 +0100",
                    "Jul 19 12:00:00",
                    "Jul 19 12:00:00.000000",
                ],
            ),
            ("2026-07-03T00:30:00Z", &["Fri Jul  3 12:30:00 AM UTC 2026", "Jul 03 02:30:00"]),
            ("2025-12-31T22:00:00Z", &["Dec 31 23:00:00", "Wed Dec 31 11:00:00 PM CET 2025"]),
            ("2026-07-20T22:30:00Z", &["Jul 21 00:30:00"]),
            ("2026-07-20T07:30:00Z", &["09:30", "9:30", "09:30:00", "07:30 UTC", "9:30 CEST"]),
            ("2026-07-20T00:00:00Z", &["2am", "2 AM", "2:00am", "today 2am", "12am UTC"]),
            (
                "2026-07-19T16:00:00Z",
                &[
                    "yesterday 6pm",
                    "2026/07/19 18:00",
                    "2026/7/19 6 PM",
                    "Jul 19 6pm",
                    "6pm yesterday",
                    "yesterday at 6pm",
                    "2026-7-19 18:00",
                ],
            ),
            ("2026-10-25T01:30:00Z", &["2026-10-25 02:30 CET"]),
        ] {
            for text in texts {
                assert_eq!(parse(text).unwrap(), expected, "{text}");
            }
        }
    }

    #[test]
    fn an_unclear_time_is_an_error_that_names_the_assumed_zone() {
        for text in [
            "",
            "tomorrow",
            "0s",
            "-10m",
            "2026-02-30",
            "2026-10-25 02:30",
            "2026-03-29 02:30",
            "2026-07-19 12:00 PST",
            "2026-07-19 13:00 pm",
            "0am",
            "3pm",
            "07/08/2026 10:00",
            "yesterday 12:00+09:00",
            "2026-07-20T12:00[Nowhere/Else]",
            "99999999999 years ago",
            "14:01",
            "13:00 UTC",
            "10",
            "Jul 19",
            "Feb 30 10:00:00",
            "Jul 19 13:00:00 PM",
            "Jul 19 20 10:00:00",
            "Sun Jul 19 12:00:00 PST 2026",
        ] {
            let failure = parse(text).unwrap_err();
            assert!(failure.message.contains("Europe/Berlin (UTC+02:00)"), "{text}: {failure:?}");
        }
    }
}
