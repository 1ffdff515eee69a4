//! Converts scalar values to the JSON that Go would produce.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use jiff::Timestamp;
use rekindle_etcd::wire::Fields;
use serde_json::Value;

use crate::Fault;
use crate::protobuf::text;

pub(crate) fn base64(bytes: &[u8]) -> String {
    BASE64_STANDARD.encode(bytes)
}

/// Converts a double to JSON. An integral value is written without a fraction.
pub(crate) fn number(value: f64) -> Value {
    // 2^53: up to this value, a double represents every integer exactly.
    const WHOLE_MAX: f64 = 9_007_199_254_740_992.0;
    if value.fract() == 0.0 && value.abs() <= WHOLE_MAX {
        return format!("{value:.0}").parse::<i64>().map_or(Value::Null, Value::from);
    }
    value.into()
}

/// Normalizes numbers as Go's JSON encoder does: `1.0` becomes `1`.
pub(crate) fn with_whole_numbers(mut value: Value) -> Value {
    make_whole(&mut value);
    value
}

fn make_whole(value: &mut Value) {
    match value {
        Value::Number(found) if found.is_f64() => {
            *value = number(found.as_f64().unwrap_or_default());
        }
        Value::Array(list) => list.iter_mut().for_each(make_whole),
        Value::Object(map) => map.values_mut().for_each(make_whole),
        _ => {}
    }
}

/// Parses the seconds and nanoseconds of a time. Returns `None` for Go's zero time.
fn timestamp(message: &[u8]) -> Result<Option<(i64, i32)>, Fault> {
    if message.is_empty() {
        return Ok(None);
    }
    let (mut seconds, mut nanos) = (0, 0);
    for field in Fields::of(message) {
        let field = field?;
        match field.number {
            1 => seconds = field.int64()?,
            2 => nanos = i32::try_from(field.int64()?).unwrap_or_default(),
            _ => {}
        }
    }
    Ok(Some((seconds, nanos)))
}

/// Decodes a metav1.Time, which has a precision of one second.
pub(crate) fn time(message: &[u8]) -> Result<Value, Fault> {
    let time = timestamp(message)?.and_then(|(seconds, _)| Timestamp::new(seconds, 0).ok());
    Ok(time.map_or(Value::Null, |time| time.to_string().into()))
}

/// Decodes a metav1.MicroTime, which has a precision of one microsecond.
pub(crate) fn micro_time(message: &[u8]) -> Result<Value, Fault> {
    let time = timestamp(message)?
        .and_then(|(seconds, nanos)| Timestamp::new(seconds, nanos / 1000 * 1000).ok());
    Ok(time.map_or(Value::Null, |time| format!("{time:.6}").into()))
}

/// A duration as Go writes it: `1h0m5s`, `1.5s`, `20ms`.
pub(crate) fn duration(message: &[u8]) -> Result<String, Fault> {
    let mut nanos = 0;
    for field in Fields::of(message) {
        nanos = field?.int64()?;
    }
    let sign = if nanos < 0 { "-" } else { "" };
    let all = nanos.unsigned_abs();
    let fraction = |unit: u64| {
        let digits = unit.ilog10() as usize;
        let text = format!(".{:0digits$}", all % unit);
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    };
    const SECOND: u64 = 1_000_000_000;
    let text = match all {
        0 => "0s".to_owned(),
        1..1_000 => format!("{all}ns"),
        1_000..1_000_000 => format!("{}{}µs", all / 1_000, fraction(1_000)),
        1_000_000..SECOND => format!("{}{}ms", all / 1_000_000, fraction(1_000_000)),
        _ => {
            let (hours, minutes) = (all / SECOND / 3600, all / SECOND / 60 % 60);
            let seconds = format!("{}{}s", all / SECOND % 60, fraction(SECOND));
            match (hours, minutes) {
                (0, 0) => seconds,
                (0, _) => format!("{minutes}m{seconds}"),
                _ => format!("{hours}h{minutes}m{seconds}"),
            }
        }
    };
    Ok(format!("{sign}{text}"))
}

/// A quantity's text, which API servers write in its canonical form.
pub(crate) fn quantity(message: &[u8]) -> Result<String, Fault> {
    let mut found = String::from("0");
    for field in Fields::of(message) {
        found = text(field?.bytes()?);
    }
    Ok(found)
}

/// Decodes an IntOrString. Field 1 selects between the integer in field 2 and the string in field
/// 3.
pub(crate) fn int_or_string(message: &[u8]) -> Result<Value, Fault> {
    let (mut is_text, mut number, mut string) = (false, 0, String::new());
    for field in Fields::of(message) {
        let field = field?;
        match field.number {
            1 => is_text = field.int64()? != 0,
            2 => number = field.int64()?,
            3 => string = text(field.bytes()?),
            _ => {}
        }
    }
    Ok(if is_text { string.into() } else { number.into() })
}
