//! Makes text from errors, etcd and users safe to send in an alert.

use rekindle_os::text::{escape_controls, join_lines, truncate};

/// Maximum length of a summary, in characters.
const SUMMARY_CHARS_MAX: usize = 1000;
const PRIVATE_KEY_PREFIX: &str = "AGE-SECRET-KEY-";

/// Joins the lines of `text`, and escapes unprintable characters.
pub(super) fn one_line(text: &str) -> String {
    escape_controls(&join_lines(text)).into_owned()
}

/// Like [`one_line`], but also removes private keys and the credentials and queries of URLs.
pub(super) fn without_secrets(text: &str) -> String {
    one_line(text).split(' ').map(redact).collect::<Vec<_>>().join(" ")
}

/// Like [`without_secrets`], but also limits the length. Do not use it for a remedy: a command that
/// has lost its last flags can do something else.
pub(super) fn sanitize(text: &str) -> String {
    truncate(&without_secrets(text), SUMMARY_CHARS_MAX)
}

fn redact(word: &str) -> String {
    if let Some(start) = word.to_ascii_uppercase().find(PRIVATE_KEY_PREFIX) {
        return format!("{}{PRIVATE_KEY_PREFIX}…", word.get(..start).unwrap_or_default());
    }
    let Some((scheme, rest)) = word.split_once("://") else { return word.to_owned() };
    let (rest, query) = rest.split_once('?').map_or((rest, ""), |(rest, _)| (rest, "?…"));
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let host = authority.rsplit('@').next().unwrap_or_default();
    format!("{scheme}://{host}{path}{query}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_is_one_line_without_secrets() {
        for (text, want) in [
            ("denied\n  by m\x1b[2J\n", r"denied; by m\x1b[2J"),
            ("GET https://me:pw@h/a@b?sig=1 failed", "GET https://h/a@b?… failed"),
            ("key=age-secret-key-1ABC is bad", "key=AGE-SECRET-KEY-… is bad"),
        ] {
            assert_eq!(sanitize(text), want);
        }
        assert_eq!(sanitize(&"ü".repeat(5000)).chars().count(), SUMMARY_CHARS_MAX + 1);
    }

    #[test]
    fn a_remedy_keeps_its_alternatives() {
        let remedy = "choose one:\n  - Wait\n  - Add --yes.\nThen retry";
        assert_eq!(sanitize(remedy), "choose one: Wait; Add --yes. Then retry");
    }
}
