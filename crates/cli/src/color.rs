//! Colour for errors, warnings and status words on a terminal.

use anstyle::{AnsiColor, Style};
use rekindle_ops::runtime::report::Tone;
use rekindle_protocol::diagnostics::{ERROR_PREFIX, REMEDY_PREFIX, WARNING_PREFIX};
use std::io::IsTerminal;

/// Prefixes that are highlighted in all output for people.
const PREFIXES: [(&str, Tone); 3] =
    [(ERROR_PREFIX, Tone::Bad), (WARNING_PREFIX, Tone::Warning), (REMEDY_PREFIX, Tone::Label)];

/// Wraps the text in escape sequences.
pub(crate) fn paint(tone: Tone, text: &str) -> String {
    let color = match tone {
        Tone::Good => Some(AnsiColor::Green),
        Tone::Warning => Some(AnsiColor::Yellow),
        Tone::Bad => Some(AnsiColor::Red),
        Tone::Label => None,
    };
    let style = Style::new().bold().fg_color(color.map(Into::into));
    format!("{style}{text}{style:#}")
}

/// Whether a stream is a terminal that understands escape sequences.
pub(crate) fn is_capable(stream: &impl IsTerminal) -> bool {
    stream.is_terminal() && std::env::var_os("TERM").is_none_or(|term| term != "dumb")
}

/// Whether to use colour on a stream. Follows <https://no-color.org>.
pub(crate) fn is_enabled(stream: &impl IsTerminal) -> bool {
    is_capable(stream)
        && std::env::var_os("TERM").is_some()
        && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

/// Colours the standard prefixes and `words` in text that is already laid out, so columns stay
/// aligned. A word is coloured only at the start of a line, a column or a table cell, never inside
/// a sentence.
pub(crate) fn highlight(text: &str, words: &[(String, Tone)]) -> String {
    let prefixes = PREFIXES.map(|(prefix, tone)| (prefix.trim_end(), tone));
    let words = words.iter().map(|(word, tone)| (word.as_str(), *tone));
    let words: Vec<_> = words.chain(prefixes).filter(|(word, _)| !word.is_empty()).collect();
    let mut painted = String::new();
    let mut rest = text;
    while let Some(next) = rest.chars().next() {
        let is_start =
            painted.is_empty() || ["\n", "  ", "| "].iter().any(|gap| painted.ends_with(gap));
        let found = words.iter().filter(|_| is_start).find_map(|(word, tone)| {
            let after = rest.strip_prefix(word)?;
            let is_complete = after.chars().next().is_none_or(|c| " \n:,;".contains(c));
            is_complete.then(|| (paint(*tone, word), after))
        });
        if let Some((word, after)) = found {
            painted += &word;
            rest = after;
        } else {
            painted.push(next);
            rest = rest.get(next.len_utf8()..).unwrap_or_default();
        }
    }
    painted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_words_that_start_a_line_or_column_are_coloured() {
        let words = [("OK".to_owned(), Tone::Good)];
        for (text, want) in [
            ("OK", "<OK>"),
            ("verdict  OK\nOK: é", "verdict  <OK>\n<OK>: é"),
            ("| OK | OKAY |", "| <OK> | OKAY |"),
            ("not OK, an error: x", "not OK, an error: x"),
        ] {
            let want = want.replace("<OK>", &paint(Tone::Good, "OK"));
            assert_eq!(highlight(text, &words), want);
        }
        assert_eq!(highlight("error: x", &[]), "\x1b[1m\x1b[31merror:\x1b[0m x");
    }
}
