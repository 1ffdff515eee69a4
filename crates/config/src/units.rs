//! Parsers for durations, sizes and secrets.

use jiff::{Span, SpanRelativeTo};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::{Deserialize, Deserializer, Error as _};
use std::borrow::Cow;
use std::fmt;
use std::num::NonZeroU64;
use std::time::Duration;

/// Parses a duration in Go's syntax (`500ms`, `5s`, `1m30s`), with days of 24 hours (`7d`), weeks,
/// months of 30 days (`6mo`) and years of 365 days. The last unit may have a fraction (`1.5d`). `0`
/// needs no unit.
///
/// # Errors
/// The text is not a non-negative duration. The message shows valid examples.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    if text == "0" {
        return Ok(Duration::ZERO);
    }
    parse_span(text).or_else(|| parse_fractional_span(text)).ok_or_else(|| {
        format!("invalid duration \"{text}\": expected a value such as 500ms, 5s, 1m30s, 7d or 6mo")
    })
}

fn parse_span(text: &str) -> Option<Duration> {
    let span: Span = text.parse().ok()?;
    // ISO 8601 stays without months, because a restore point may be named `p1m`.
    let span = if text.starts_with(|it: char| it.is_ascii_digit()) {
        let days = i32::from(span.get_years()) * 365 + span.get_months() * 30 + span.get_days();
        span.years(0).months(0).try_days(days).ok()?
    } else {
        span
    };
    span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?.try_into().ok()
}

/// A span with a fraction of a day or of a longer unit, which jiff does not accept.
fn parse_fractional_span(text: &str) -> Option<Duration> {
    let is_digit = |it: char| it.is_ascii_digit();
    let number = text.trim_end_matches(char::is_alphabetic).trim_end();
    let unit = text.strip_prefix(number)?;
    let (whole, fraction) = number.split_once('.')?;
    if !whole.starts_with(is_digit) || !whole.ends_with(is_digit) {
        return None;
    }
    let nanoseconds = fraction_of(parse_span(&format!("1{unit}"))?.as_nanos(), fraction)?;
    parse_span(&format!("{whole}{unit}"))?.checked_add(Duration::from_nanos(nanoseconds))
}

/// The part of `unit` that the `digits` after a decimal point stand for, rounded up.
fn fraction_of(unit: u128, digits: &str) -> Option<u64> {
    let scale = 10_u128.checked_pow(digits.len().try_into().ok()?)?;
    let fraction: u128 = digits.parse().ok().filter(|_| !digits.starts_with('+'))?;
    unit.checked_mul(fraction)?.div_ceil(scale).try_into().ok()
}

/// Parses a number of seconds, or a duration that is one.
///
/// # Errors
/// The text is neither. The message shows valid examples.
pub fn parse_seconds(text: &str) -> Result<u64, String> {
    let whole = |duration: Duration| (duration.subsec_nanos() == 0).then_some(duration.as_secs());
    let seconds = text.parse().ok().or_else(|| whole(parse_duration(text).ok()?));
    seconds.ok_or_else(|| "expected whole seconds, such as 3600, 36h or 1.5d".to_owned())
}

/// Parses a size in bytes, such as `50MiB`, `2Gi` or `1.5GB`. As in Kubernetes, a fraction of a byte
/// is rounded up.
///
/// # Errors
/// The text is not a valid size. The message shows valid examples.
pub fn parse_bytes_or_zero(text: &str) -> Result<u64, String> {
    let parse = || {
        let number = text.trim_end_matches(char::is_alphabetic);
        let unit = text.strip_prefix(number)?;
        let unit = unit.strip_suffix('B').unwrap_or(unit);
        let (base, prefix) = unit.strip_suffix('i').map_or((1000_u64, unit), |it| (1024, it));
        let unit = base.pow(match prefix {
            "" if unit.is_empty() => return number.trim().parse().ok(),
            "K" | "k" => 1,
            "M" => 2,
            "G" => 3,
            "T" => 4,
            "P" => 5,
            _ => return None,
        });
        let (whole, fraction) = number.trim().split_once('.').unwrap_or((number.trim(), "0"));
        unit.checked_mul(whole.parse().ok()?)?.checked_add(fraction_of(unit.into(), fraction)?)
    };
    parse().ok_or_else(|| INVALID_SIZE.to_owned())
}

/// Like [`parse_bytes_or_zero`], for a size that must be positive.
///
/// # Errors
/// The text is not a valid size. The message shows valid examples.
pub fn parse_bytes(text: &str) -> Result<NonZeroU64, String> {
    NonZeroU64::new(parse_bytes_or_zero(text)?).ok_or_else(|| INVALID_SIZE.to_owned())
}

const INVALID_SIZE: &str =
    "invalid size: expected a positive number of bytes, such as 1048576, 512KiB or 50MiB";

/// A duration, such as `5s` or `7d`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Period(pub Duration);

impl fmt::Display for Period {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const UNITS: [(u128, &str); 4] =
            [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1000, "s")];
        let ms = self.0.as_millis();
        let whole = UNITS.iter().find(|(unit, _)| ms > 0 && ms.is_multiple_of(*unit));
        match whole {
            Some((unit, name)) => write!(f, "{}{name}", ms / unit),
            None if ms == 0 => f.write_str("0s"),
            None => write!(f, "{ms}ms"),
        }
    }
}

/// A number of bytes, such as `50MiB`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bytes(pub NonZeroU64);

impl fmt::Display for Bytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const UNITS: [(u64, &str); 3] = [(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
        let bytes = self.0.get();
        match UNITS.iter().find(|(unit, _)| bytes.is_multiple_of(*unit)) {
            Some((unit, name)) => write!(f, "{}{name}", bytes / unit),
            None => write!(f, "{bytes}"),
        }
    }
}

/// Implements serialization and a JSON schema for a newtype that is written as a string.
macro_rules! as_text {
    ($name:ident, $parse:expr, $format:literal) => {
        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text = String::deserialize(deserializer)?;
                $parse(&text).map(Self).map_err(D::Error::custom)
            }
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl JsonSchema for $name {
            fn inline_schema() -> bool {
                true
            }

            fn schema_name() -> Cow<'static, str> {
                stringify!($name).into()
            }

            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                json_schema!({ "type": "string", "format": $format })
            }
        }
    };
}

as_text!(Period, parse_duration, "time");
as_text!(Bytes, parse_bytes, "bytes");

/// A value that is never printed. It is written literally, as `${NAME}` for an environment
/// variable, or as `file:PATH` for the first line of a file.
#[derive(Clone, PartialEq, Eq, serde::Deserialize)]
#[serde(transparent)]
pub struct Secret(String);

impl Secret {
    /// The value, if the configuration contains it literally.
    pub(super) fn literal(&self) -> Option<&str> {
        let is_elsewhere = self.0.starts_with("file:") || self.0.starts_with("${");
        (!is_elsewhere).then_some(&*self.0)
    }

    /// The file that holds the value, if there is one.
    pub fn file(&self) -> Option<&std::path::Path> {
        self.0.strip_prefix("file:").map(AsRef::as_ref)
    }

    /// Resolves the value. `env` looks up environment variables. A byte order mark in a file is
    /// ignored.
    ///
    /// # Errors
    /// The variable is not set, or the file is unreadable or empty. The message never contains the
    /// secret.
    pub fn reveal(&self, env: &dyn Fn(&str) -> Option<String>) -> Result<String, String> {
        if let Some(name) = self.0.strip_prefix("${").and_then(|rest| rest.strip_suffix('}')) {
            return env(name).ok_or_else(|| format!("environment variable {name} is not set"));
        }
        self.file().map_or_else(|| Ok(self.0.clone()), rekindle_os::reload::read_secret_line)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}

impl JsonSchema for Secret {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "Secret".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "string", "format": "secret" })
    }
}

/// Whether a destination contains a date pattern such as `%Y`.
pub fn is_dated(place: &str) -> bool {
    place.replace("%%", "").contains('%')
}

/// Separates the name of a replaced snapshot from the time and revision in the name of its copy.
pub const KEPT_INFIX: &str = ".kept-";

/// The name that a snapshot had before it was replaced, if `name` is that of the copy that was kept.
pub fn name_before_kept(name: &str) -> Option<&str> {
    let (original, suffix) = name.rsplit_once(KEPT_INFIX)?;
    suffix.chars().all(|it| it.is_ascii_digit() || "TZ-r".contains(it)).then_some(original)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_go_durations() {
        let parsed = |text| parse_duration(text).ok();
        assert_eq!(parsed("5s"), Some(Duration::from_secs(5)));
        assert_eq!(
            [parsed("6mo"), parsed("1y"), parsed("6m")],
            ["180d", "365d", "360s"].map(parsed)
        );
        assert_eq!(parsed("500ms"), Some(Duration::from_millis(500)));
        assert_eq!(parsed("1m30s"), Some(Duration::from_secs(90)));
        assert_eq!(parsed("7d"), Some(Duration::from_secs(7 * 86_400)));
        // Help texts show a bare 0, so it must be accepted.
        assert_eq!(parsed("0"), Some(Duration::ZERO));
        assert_eq!(parsed("1w 2h"), Some(Duration::from_secs(7 * 86_400 + 7200)));
        for bad in ["", "5", "-5s", "five", "p1m", "1mo ago", "19998y 99999mo 7304484d"] {
            assert_eq!(parsed(bad), None, "{bad}");
        }
    }

    #[test]
    fn the_last_unit_of_a_duration_may_have_a_fraction() {
        for (text, same) in [
            ("1.5d", "36h"),
            ("0.1 days", "144m"),
            ("1w0.5d", "180h"),
            ("1.5w", "252h"),
            ("0.5mo", "15d"),
            ("1.2y", "438d"),
            ("1.5h", "90m"),
        ] {
            assert_eq!(parse_duration(text), Ok(parse_duration(same).unwrap()), "{text}");
        }
        let long = format!("1.{}d", "9".repeat(38));
        let bad = ["1.5", "0.5", ".5d", "1.d", "1.+5d", "1.5.5d", "-0.5d", "0.5d ago", "1m.5s"];
        for bad in bad.into_iter().chain(["p1.5d", "1.5é", "99999999999999999999.5d", &long]) {
            assert!(parse_duration(bad).is_err(), "{bad}");
        }
        let seconds = ["60", "1.5d", "500ms"].map(|text| parse_seconds(text).ok());
        assert_eq!(seconds, [Some(60), Some(129_600), None]);
    }

    #[test]
    fn durations_display_as_written() {
        for text in ["5s", "90s", "7d", "36h", "250ms", "0s", "1m"] {
            assert_eq!(Period(parse_duration(text).unwrap()).to_string(), text);
        }
    }

    #[test]
    fn parses_sizes_with_units() {
        let parsed = |text| parse_bytes(text).ok().map(NonZeroU64::get);
        assert_eq!(parsed("1000"), Some(1000));
        assert_eq!(parsed("50MiB"), Some(50 << 20));
        assert_eq!(parsed("5 KB"), Some(5000));
        assert_eq!(["2Gi", "1.5GiB", "0.25Ti"].map(parsed), [2 << 30, 3 << 29, 1 << 38].map(Some));
        assert_eq!(
            ["1.5 kB", "2M", "1.1Ki", "7B"].map(parsed),
            [1500, 2_000_000, 1127, 7].map(Some)
        );
        // A floating-point number would lose the last digit.
        assert_eq!(parsed("9.007199254740993PB"), Some((1 << 53) + 1));
        assert_eq!(parse_bytes_or_zero("0"), Ok(0));
        let huge = ["99999999999GiB", "16384Pi", "18446.9P"];
        let bad = ["", "0", "0.0Gi", "MiB", "-1", "1.5", "1.5B", "1.Gi", "1.5.5Gi", "5iB", "500m"];
        for bad in bad.into_iter().chain(huge) {
            assert_eq!(parsed(bad), None, "{bad}");
        }
        assert_eq!(Bytes(parse_bytes("2048MiB").unwrap()).to_string(), "2GiB");
        assert_eq!(Bytes(parse_bytes("1000").unwrap()).to_string(), "1000");
    }

    #[test]
    fn secrets_resolve_and_are_redacted() {
        let env = |name: &str| (name == "TOKEN").then(|| "canary".to_owned());
        let secret = |text: &str| Secret(text.to_owned());
        assert_eq!(secret("${TOKEN}").reveal(&env).as_deref(), Ok("canary"));
        assert_eq!(secret("$x").reveal(&env).as_deref(), Ok("$x"));
        let missing = secret("${OTHER}").reveal(&env).unwrap_err();
        assert_eq!(missing, "environment variable OTHER is not set");
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("token");
        std::fs::write(&path, "canary\n").unwrap();
        let file = secret(&format!("file:{}", path.display()));
        assert_eq!(file.reveal(&env).as_deref(), Ok("canary"));
        std::fs::write(&path, "\u{feff}canary\r\n").unwrap();
        assert_eq!(file.reveal(&env).as_deref(), Ok("canary"));
        for empty in ["", "\n", "\u{feff}"] {
            std::fs::write(&path, empty).unwrap();
            assert!(file.reveal(&env).unwrap_err().contains("is empty"));
        }
        std::fs::remove_file(&path).unwrap();
        assert!(file.reveal(&env).unwrap_err().contains("No such file"));
        assert_eq!(format!("{:?}", secret("canary")), "Secret(…)");
    }
}
