//! Determines the type that YAML 1.1 gives to an unquoted scalar.

use jiff::civil::Date;
use serde_json::Number;

/// The words that go-yaml reads as null, a Boolean, NaN or infinity.
const WORDS: &[&str] = &[
    "", "~", "null", "Null", "NULL", "y", "Y", "yes", "Yes", "YES", "true", "True", "TRUE", "on",
    "On", "ON", "n", "N", "no", "No", "NO", "false", "False", "FALSE", "off", "Off", "OFF", ".nan",
    ".NaN", ".NAN", ".inf", ".Inf", ".INF", "+.inf", "+.Inf", "+.INF", "-.inf", "-.Inf", "-.INF",
];

/// Whether `text` is read as a string without quotes, and not as a number, time, Boolean or null.
pub(super) fn is_string(text: &str) -> bool {
    if WORDS.contains(&text) {
        return false;
    }
    match text.chars().next() {
        Some('.') => !is_float(text),
        Some('0'..='9' | '+' | '-') => {
            !(is_time(text) || is_number(&text.replace('_', "")) || is_base_60(text))
        }
        _ => true,
    }
}

fn is_number(text: &str) -> bool {
    let digits = text.trim_start_matches(['+', '-']);
    let sign = text.strip_suffix(digits).unwrap_or_default();
    let in_base = |names: [&str; 2], base| {
        let digits = names.iter().find_map(|name| digits.strip_prefix(name));
        let digits = digits.filter(|digits| !digits.starts_with('+') && sign.len() < 2);
        digits.is_some_and(|digits| match sign {
            "" => u64::from_str_radix(digits, base).is_ok(),
            sign => i64::from_str_radix(&format!("{sign}{digits}"), base).is_ok(),
        })
    };
    is_float(text)
        || in_base(["0x", "0X"], 16)
        || in_base(["0o", "0O"], 8)
        || in_base(["0b", "0B"], 2)
}

/// Whether `text` is a decimal number, including an integer, that fits into a double.
fn is_float(text: &str) -> bool {
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    digits.starts_with(|c: char| c.is_ascii_digit() || c == '.')
        && text.parse::<f64>().is_ok_and(f64::is_finite)
}

/// Whether `text` is a base-60 number, such as `12:30` or `190:20:30.15`.
fn is_base_60(text: &str) -> bool {
    let text = text.strip_prefix(['+', '-']).unwrap_or(text);
    let mut parts = text.split(':');
    let first = parts.next().unwrap_or_default();
    let mut rest: Vec<&str> = parts.collect();
    if let Some((last, fraction)) = rest.last().and_then(|last| last.split_once('.')) {
        if !fraction.chars().all(|c| c.is_ascii_digit() || c == '_') {
            return false;
        }
        rest.pop();
        rest.push(last);
    }
    let digits = |text: &str| !text.is_empty() && text.chars().all(|c| c.is_ascii_digit());
    let is_sixtieth =
        |text: &&str| text.len() <= 2 && digits(text) && text.parse::<u8>().is_ok_and(|n| n < 60);
    first.starts_with(|c: char| c.is_ascii_digit())
        && first.chars().all(|c| c.is_ascii_digit() || c == '_')
        && !rest.is_empty()
        && rest.iter().all(is_sixtieth)
}

/// Whether `text` is a date such as `2026-1-2`, with an optional time. A time after `T` needs a
/// time zone, and a time after a space must not have one.
fn is_time(text: &str) -> bool {
    let date_len = text.find(|c: char| !c.is_ascii_digit() && c != '-').unwrap_or(text.len());
    let (date, time) = text.split_at(date_len);
    if !is_date(date) {
        return false;
    }
    if let Some(time) = time.strip_prefix(['T', 't']) {
        let Some(zone) = time.find(['Z', '+', '-']) else { return false };
        let (clock, zone) = time.split_at(zone);
        let offset = zone.get(1..).unwrap_or_default();
        return is_clock(clock) && (zone == "Z" || (offset.len() == 5 && is_offset(offset)));
    }
    time.is_empty() || time.strip_prefix(' ').is_some_and(is_clock)
}

fn is_date(text: &str) -> bool {
    let parts: Vec<&str> = text.split('-').collect();
    let &[year, month, day] = parts.as_slice() else { return false };
    if year.len() != 4 || month.len() > 2 || day.len() > 2 {
        return false;
    }
    let (Ok(year), Ok(month), Ok(day)) = (year.parse(), month.parse(), day.parse()) else {
        return false;
    };
    Date::new(year, month, day).is_ok()
}

/// Whether `text` is a time of day such as `15:04:05`, with an optional fraction.
fn is_clock(text: &str) -> bool {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
    let parts: Vec<&str> = whole.split(':').collect();
    let below = |text: &str, limit: u8| {
        (1..=2).contains(&text.len()) && text.parse::<u8>().is_ok_and(|n| n < limit)
    };
    let &[hour, minute, second] = parts.as_slice() else { return false };
    let has_fraction = !fraction.is_empty() && fraction.chars().all(|c| c.is_ascii_digit());
    below(hour, 24) && below(minute, 60) && below(second, 60) && has_fraction
}

fn is_offset(text: &str) -> bool {
    text.split_once(':').is_some_and(|(hours, minutes)| {
        hours.parse::<u8>().is_ok_and(|n| n <= 24) && minutes.parse::<u8>().is_ok_and(|n| n < 60)
    })
}

/// Formats a number like Go's `%g`.
pub(super) fn number(value: &Number) -> String {
    let Some(float) = value.as_f64().filter(|_| value.is_f64()) else { return value.to_string() };
    let scientific = format!("{float:e}");
    let (digits, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    match exponent.parse::<i32>() {
        Ok(exponent) if !(-4..6).contains(&exponent) => {
            let sign = if exponent < 0 { '-' } else { '+' };
            format!("{digits}e{sign}{:02}", exponent.abs())
        }
        _ => float.to_string(),
    }
}
