//! Date patterns in snapshot names: formats a name, and finds the time that a name was made for.
//!
//! `strptime` cannot read everything that `strftime` writes, such as `%Z` or `%-d%H`. A name is
//! therefore cut into fields, and matches only if the time that they spell formats to the same name.

use jiff::Timestamp;
use jiff::fmt::strtime;
use jiff::tz::TimeZone;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// Times among which every field has its shortest and its longest text: 1970-01-01T00:00:00,
/// 2000-05-01T01:01:01, and the last nanoseconds of 2099-09-30 (a Wednesday) and of 2099-12-31.
const EXTREMES: [Timestamp; 4] = [
    Timestamp::UNIX_EPOCH,
    Timestamp::constant(957_142_861, 0),
    Timestamp::constant(4_094_495_999, 999_999_999),
    Timestamp::constant(4_102_444_799, 999_999_999),
];
/// Maximum number of steps in matching one name. Adjacent fields without padding multiply them.
const STEPS_MAX: usize = 1000;

/// Expands the date patterns (`%Y`, `%m`, …) in a name, in UTC.
///
/// # Errors
/// A pattern is invalid.
pub fn fill_pattern(name: &str, now: Timestamp) -> Result<String, String> {
    let fill = |text: &str| strtime::format(text, &now.to_zoned(TimeZone::UTC));
    fill(name).map_err(|_| {
        let mut splits = name.rmatch_indices('%').map(|(at, _)| name.split_at(at));
        let rest = splits.find(|(before, _)| fill(before).is_ok()).map_or(name, |(_, rest)| rest);
        format!("unknown date field at the start of {rest:?}")
    })
}

/// The inverse of [`fill_pattern`]: returns a time for which `pattern` expands to exactly `name`.
/// Returns `None` if there is none, or if the pattern does not determine the day.
pub fn parse_date_from_name(pattern: &str, name: &str) -> Option<Timestamp> {
    let tokens = tokenize(pattern)?;
    Matcher { pattern, name, fields: BTreeMap::new(), steps: 0 }.find(&tokens, name)
}

enum Token<'a> {
    Literal(&'a str),
    /// A specifier's last character, and the lengths that its text can have.
    Field(char, RangeInclusive<usize>),
}

fn tokenize(pattern: &str) -> Option<Vec<Token<'_>>> {
    let (mut tokens, mut rest) = (Vec::new(), pattern);
    while let Some(start) = rest.find('%') {
        let (literal, from) = rest.split_at(start);
        tokens.push(Token::Literal(literal));
        let is_last = |(_, c): &(usize, char)| c.is_ascii_alphabetic() || *c == '%';
        let (end, letter) = from.char_indices().skip(1).find(is_last)?;
        let (specifier, after) = from.split_at(end + 1);
        rest = after;
        if let Some(parts) = expand_composite(letter) {
            tokens.extend(tokenize(parts)?);
            continue;
        }
        let lengths = EXTREMES.map(|at| fill_pattern(specifier, at).ok().map(|text| text.len()));
        let (shortest, longest) = (lengths.into_iter().min()??, lengths.into_iter().max()??);
        tokens.push(Token::Field(letter, shortest..=longest));
    }
    tokens.push(Token::Literal(rest));
    Some(tokens)
}

/// The fields of a specifier that stands for several.
fn expand_composite(letter: char) -> Option<&'static str> {
    Some(match letter {
        'F' => "%Y-%m-%d",
        'D' => "%m/%d/%y",
        'T' | 'X' => "%H:%M:%S",
        'R' => "%H:%M",
        'r' => "%-I:%M:%S %p",
        'x' => "%Y M%m %-d",
        'c' => "%Y M%m %-d, %a %H:%M:%S",
        _ => return None,
    })
}

struct Matcher<'a> {
    pattern: &'a str,
    name: &'a str,
    /// The text of each field, by its specifier's letter.
    fields: BTreeMap<char, &'a str>,
    steps: usize,
}

impl<'a> Matcher<'a> {
    /// Tries each way to cut `rest` into `tokens`, longer fields first.
    fn find(&mut self, tokens: &[Token<'_>], rest: &'a str) -> Option<Timestamp> {
        self.steps += 1;
        match tokens.split_first() {
            _ if self.steps > STEPS_MAX => None,
            None => rest.is_empty().then(|| self.matching_time())?,
            Some((Token::Literal(text), tokens)) => self.find(tokens, rest.strip_prefix(text)?),
            Some((Token::Field(letter, lengths), tokens)) => {
                lengths.clone().rev().find_map(|length| {
                    let (field, rest) = rest.split_at_checked(length)?;
                    self.fields.insert(*letter, field.trim_start_matches([' ', '.']));
                    self.find(tokens, rest)
                })
            }
        }
    }

    /// The text of the first of `letters` that the pattern has.
    fn text(&self, letters: &str) -> Option<&'a str> {
        letters.chars().find_map(|letter| self.fields.get(&letter).copied())
    }

    fn number(&self, letters: &str) -> Option<i64> {
        self.text(letters)?.parse().ok()
    }

    /// The time that the fields spell, if it formats to the name.
    fn matching_time(&self) -> Option<Timestamp> {
        let nanoseconds = format!("{:0<9.9}", self.text("Nf").unwrap_or_default()).parse().ok()?;
        let confirm = |second: i64| {
            let at = Timestamp::new(second, nanoseconds).ok()?;
            (fill_pattern(self.pattern, at).ok()? == self.name).then_some(at)
        };
        if let Some(second) = self.number("s") {
            return confirm(second);
        }
        let small = |letters| self.text(letters).map_or(Some(0), |it| it.parse::<u8>().ok());
        let in_hour = i64::from(small("M")?) * 60 + i64::from(small("S")?);
        let start = self.midnight()? + in_hour;
        // Trying each hour covers the 12-hour clock, with or without AM and PM.
        (0..24).find_map(|hour| confirm(start + hour * 3600))
    }

    /// The start of the day that the fields spell, in seconds since the epoch.
    fn midnight(&self) -> Option<i64> {
        let year = |full, short| {
            self.number(full).or_else(|| {
                let year = self.number(short)?;
                let century = self.number("C").unwrap_or(if year < 69 { 20 } else { 19 });
                century.checked_mul(100)?.checked_add(year)
            })
        };
        let numeric = |letter, number: Option<i64>| Some((letter, number?.to_string()));
        let named = |letter, letters| Some((letter, self.text(letters)?.get(..3)?.to_owned()));
        let month = numeric('m', self.number("m")).or_else(|| named('b', "bhB"));
        let weekday = numeric('u', self.number("u")).or_else(|| numeric('w', self.number("w")));
        let weekday = weekday.or_else(|| named('a', "aA"));
        let week = numeric('U', self.number("U")).or_else(|| numeric('W', self.number("W")));
        let calendar_year = numeric('Y', year("Y", "y"));
        let spellings = [
            vec![calendar_year.clone(), month, numeric('d', self.number("de"))],
            vec![calendar_year.clone(), numeric('j', self.number("j"))],
            vec![numeric('G', year("G", "g")), numeric('V', self.number("V")), weekday.clone()],
            vec![calendar_year, week, weekday],
        ];
        let fields: Vec<_> =
            spellings.into_iter().find_map(|it| it.into_iter().collect::<Option<_>>())?;
        let (mut format, mut text) = (String::new(), String::new());
        for (letter, value) in fields {
            format.extend(['%', letter, '/']);
            text.extend([value.as_str(), "/"]);
        }
        let date = strtime::parse(format, text).ok()?.to_date().ok()?;
        Some(date.to_zoned(TimeZone::UTC).ok()?.timestamp().as_second())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn times() -> [Timestamp; 4] {
        [
            "2026-01-02T03:04:05Z",
            "2027-01-01T00:00:00.05Z",
            "2026-09-30T12:30:59.123456789Z",
            "2028-12-31T23:59:59.9Z",
        ]
        .map(|text| text.parse().unwrap())
    }

    #[test]
    fn fills_and_parses_date_patterns() {
        let now: Timestamp = "2026-11-20T09:05:03Z".parse().unwrap();
        let filled = |name| fill_pattern(name, now);
        assert_eq!(filled("snap.db").as_deref(), Ok("snap.db"));
        assert_eq!(filled("b/%Y-%m-%d/%H%M%S.db").as_deref(), Ok("b/2026-11-20/090503.db"));
        assert_eq!(filled("100%%.db").as_deref(), Ok("100%.db"));
        for (name, rest) in [("%!", "%!"), ("%Y-%%%é-%d", "%é-%d"), ("%Y%", "%")] {
            assert!(filled(name).unwrap_err().ends_with(&format!(" \"{rest}\"")), "{name}");
        }
    }

    #[test]
    fn every_specifier_that_formats_also_parses() {
        let letters = ('a'..='z').chain('A'..='Z').chain(['%']);
        let flags = ["", "-", "_", "0", "^", "#", "3", "12", ":", "::", ":::", ".", ".3"];
        for specifier in letters.flat_map(|letter| flags.map(|flag| format!("%{flag}{letter}"))) {
            let pattern = format!("é/{specifier}%F_%T{specifier}.db");
            for at in times() {
                let Ok(name) = fill_pattern(&pattern, at) else { continue };
                let parsed = parse_date_from_name(&pattern, &name).map(Timestamp::as_second);
                assert_eq!(parsed, Some(at.as_second()), "{pattern} {name}");
            }
        }
    }

    #[test]
    fn every_spelling_of_a_time_parses() {
        for pattern in [
            "%s",
            "%s%N",
            "%c",
            "%x %r",
            "%D%X",
            "%y%j%k%M%S",
            "%C%y%b%e%l%M%S%P",
            "%-d%B%Y_%R:%S",
            "%G-W%V-%u_%T",
            "%g%V%a%T",
            "%Y%U%w%T",
            "%Y%W%A%T",
            "%Y%m%d%H%M%S%3N%Z",
        ] {
            for at in times() {
                let name = fill_pattern(pattern, at).unwrap();
                let parsed = parse_date_from_name(pattern, &name).map(Timestamp::as_second);
                assert_eq!(parsed, Some(at.as_second()), "{pattern} {name}");
            }
        }
    }

    #[test]
    fn a_name_that_the_pattern_cannot_produce_does_not_match() {
        for (pattern, name) in [
            ("%F_%Z", "2026-01-02_CET"),
            ("%F%z", "2026-01-02+0100"),
            ("%F", "2026-02-30"),
            ("%F", "2026-01-02.bak"),
            ("%Y-%m-%-d", "2026-01-02"),
            ("%F-%a", "2026-01-02-Mon"),
            ("%F/%F", "2026-01-02/2026-01-03"),
            ("%F_%R", "2026-01-02_10:61"),
            ("%s", "007"),
            ("%Y%m", "202601"),
            ("%F%", "2026-01-02%"),
        ] {
            assert_eq!(parse_date_from_name(pattern, name), None, "{pattern} {name}");
        }
    }
}
