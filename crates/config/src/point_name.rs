//! The names that users give to restore points.

use crate::parse_duration;

/// Maximum length of a name, in bytes.
const LENGTH_MAX: usize = 63;
/// Words that select a restore point.
const RESERVED: [&str; 4] = ["latest", "now", "today", "yesterday"];
/// A hexadecimal number with this many digits is read as an ID.
const ID_DIGITS_MIN: usize = 14;

/// Checks that `text` can name a restore point, and cannot be read as a time, a revision or an ID.
///
/// # Errors
/// The reason why the name is invalid.
pub fn parse_point_name(text: &str) -> Result<String, String> {
    let is_allowed = |it: char| it.is_ascii_lowercase() || it.is_ascii_digit() || ".-".contains(it);
    let has_form =
        text.starts_with(|it: char| it.is_ascii_lowercase()) && text.chars().all(is_allowed);
    if !has_form || text.len() > LENGTH_MAX {
        return Err(format!(
            "a name must start with a letter. Use only a-z, 0-9, dots and hyphens, and at most \
             {LENGTH_MAX} characters"
        ));
    }
    let is_id = text.len() >= ID_DIGITS_MIN && text.chars().all(|it| it.is_ascii_hexdigit());
    let is_time = ["todayt", "yesterdayt"].iter().any(|day| {
        text.strip_prefix(day).is_some_and(|rest| rest.starts_with(|it: char| it.is_ascii_digit()))
    });
    if RESERVED.contains(&text) {
        return Err(format!(
            "this name is reserved, because @{text} has another meaning. Choose another name"
        ));
    }
    if is_id || is_time || text.ends_with(".base") || parse_duration(text).is_ok() {
        return Err(
            "this name is reserved, because it looks like a time, a revision or an ID".into()
        );
    }
    Ok(text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_never_another_restore_point() {
        assert!(["before-1.34", "a", "cafe"].iter().all(|name| parse_point_name(name).is_ok()));
        for name in ["", "latest", "10m", "4711", "cf4dadd9dd0de35c", "x.base", "../a", "A", "a b"]
        {
            assert!(parse_point_name(name).is_err(), "{name}");
        }
    }
}
