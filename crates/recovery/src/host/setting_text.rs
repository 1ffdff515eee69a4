//! Replaces the value of one of etcd's settings in a command line, a script or a configuration file.
//! Pure.

use super::StartSettings;
use serde_json::{Map, Value};

/// Replaces the value of `--flag=VALUE` and `--flag VALUE`. `None` if the text has no such flag.
pub(super) fn replace_flag(text: &str, flag: &str, value: &str) -> Option<String> {
    replace_values(text, &format!("-{flag}"), value, |before, after| {
        let starts_word = !before.strip_suffix('-').unwrap_or(before).ends_with(is_name_char);
        let gap = after.len() - skip_blanks(after).len();
        let gap = if after.starts_with('=') { 1 } else { gap };
        (starts_word && gap > 0 && !is_in_other_command(before)).then_some(gap)
    })
}

/// Replaces the value of `VARIABLE=VALUE`. `None` if the text has no such assignment.
pub(super) fn replace_variable(text: &str, variable: &str, value: &str) -> Option<String> {
    replace_values(text, &format!("{variable}="), value, |before, _| {
        (!before.ends_with(|c| is_name_char(c) || c == '{')).then_some(0)
    })
}

/// Replaces the word after each `name` outside comments. `gap` gets the text before and after the
/// name, and returns the distance to the value, or `None` to skip this occurrence.
fn replace_values(
    text: &str,
    name: &str,
    value: &str,
    gap: impl Fn(&str, &str) -> Option<usize>,
) -> Option<String> {
    let (mut replaced, mut copied) = (String::new(), 0);
    for (at, _) in text.match_indices(name) {
        let (before, after) = (&text[..at], &text[at + name.len()..]);
        let line = before.rsplit('\n').next().unwrap_or_default();
        let is_comment = line.trim_start().starts_with('#') || line.contains(" # ");
        let Some(gap) = gap(before, after).filter(|_| !is_comment && at >= copied) else {
            continue;
        };
        let start = at + name.len() + gap;
        replaced.extend([&text[copied..start], value]);
        copied = start + word_len(&text[start..]);
    }
    (copied > 0).then(|| replaced + &text[copied..])
}

/// Whether the command that `before` ends in is one of those that share flags with etcd.
fn is_in_other_command(before: &str) -> bool {
    let joined = before.replace("\\\n", " ");
    let command = joined.rsplit(['\n', ';', '&', '|']).next().unwrap_or_default();
    [" snapshot restore ", " reconfigure "].iter().any(|words| command.contains(words))
}

fn is_name_char(c: char) -> bool {
    c.is_alphanumeric() || c == '_' || c == '-'
}

/// Skips spaces and line continuations.
fn skip_blanks(text: &str) -> &str {
    let rest = text.trim_start_matches([' ', '\t']);
    rest.strip_prefix("\\\n").map_or(rest, skip_blanks)
}

/// The length of the shell word at the start of `text`. The word may be inside a quoted string, whose
/// closing quote is not part of it.
fn word_len(text: &str) -> usize {
    let ends_word = |c: char| c.is_whitespace() || ";&|)".contains(c);
    let mut at = 0;
    while let Some(c) = text[at..].chars().next() {
        let rest = &text[at..];
        let pairs =
            [("\\\"", "\\\""), ("\"", "\""), ("'", "'"), ("`", "`"), ("$(", ")"), ("${", "}")];
        at += match pairs.into_iter().find(|(open, _)| rest.starts_with(open)) {
            Some((open, close)) => {
                let inner = &rest[open.len()..];
                let is_closing = open == close && inner.chars().next().is_none_or(ends_word);
                match inner.find(close).filter(|_| !is_closing) {
                    Some(len) => open.len() + len + close.len(),
                    None => break,
                }
            }
            // A list can continue on the next line.
            None if rest.starts_with("\\\n") && text[..at].ends_with(',') => 2,
            None if ends_word(c) || c == '\\' => break,
            None => c.len_utf8(),
        };
    }
    at
}

/// Sets top-level keys of etcd's configuration file. Comments are kept unless the layout is unusual.
pub(super) fn set_config_keys(text: &str, settings: &StartSettings) -> Result<String, String> {
    let parse = |text: &str| serde_saphyr::from_str::<Map<String, Value>>(text);
    let mut want = parse(text).map_err(|_| "the file is not a valid YAML mapping".to_owned())?;
    want.extend(settings.iter().map(|(key, value)| ((*key).to_owned(), value.as_str().into())));
    let mut is_replaced = false;
    let kept = text.lines().filter(|line| {
        if !line.is_empty() && !line.starts_with([' ', '\t']) {
            is_replaced = line.split_once(':').is_some_and(|(key, _)| settings.contains_key(key));
        }
        !is_replaced
    });
    let added = settings.iter().map(|(key, value)| format!("{key}: \"{value}\"\n"));
    let edited: String = kept.map(|line| format!("{line}\n")).chain(added).collect();
    match parse(&edited).is_ok_and(|found| found == want) {
        true => Ok(edited),
        // etcd reads JSON as YAML.
        false => Ok(format!("{:#}\n", Value::Object(want))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_value_of_a_flag_is_replaced() {
        for (text, want) in [
            ("etcd --c=a=http://h:1 --c-state new", Some("etcd --c=X --c-state new")),
            ("etcd -c a \\\n --d", Some("etcd -c X \\\n --d")),
            ("etcd --c \\\n  a,\\\nb\\\n --d", Some("etcd --c \\\n  X\\\n --d")),
            ("sh -ec \"etcd --c=a\"\nb=\"c\"", Some("sh -ec \"etcd --c=X\"\nb=\"c\"")),
            ("sh -ec \"etcd --c \\\"a b\\\"\"", Some("sh -ec \"etcd --c X\"")),
            ("etcd --c \"$A\" \"$@\"", Some("etcd --c X \"$@\"")),
            ("etcd --c=$(hostname -s)=\"${B}\":1; b", Some("etcd --c=X; b")),
            ("A=('--c=a' '--d')", Some("A=('--c=X' '--d')")),
            ("etcdutl snapshot restore f \\\n --c=a\netcd", None),
            ("# etcd --c=a\netcd --c-state=new --b-c=é", None),
        ] {
            assert_eq!(replace_flag(text, "c", "X").as_deref(), want, "{text}");
        }
    }

    #[test]
    fn only_the_value_of_a_variable_is_replaced() {
        for (text, want) in [
            ("export C=\"a b\"\nC_STATE=new", Some("export C=X\nC_STATE=new")),
            ("env C= etcd", Some("env C=X etcd")),
            ("-e \"C=a\" -e \"D=b\"", Some("-e \"C=X\" -e \"D=b\"")),
            ("#C=a\nMY_C=a", None),
        ] {
            assert_eq!(replace_variable(text, "C", "X").as_deref(), want, "{text}");
        }
    }

    #[test]
    fn keys_of_a_configuration_file_are_set() {
        let settings = StartSettings::from([("c", "X".to_owned())]);
        for (text, want) in [
            ("# own\nc: >-\n  a,\n  b\nc-state: new", "# own\nc-state: new\nc: \"X\"\n"),
            ("tls:\n  c: a\n", "tls:\n  c: a\nc: \"X\"\n"),
            ("{\"c\": \"a\", \"n\": 1}", "{\n  \"c\": \"X\",\n  \"n\": 1\n}\n"),
        ] {
            assert_eq!(set_config_keys(text, &settings).unwrap(), want);
        }
        assert!(set_config_keys("- a", &settings).is_err());
    }
}
