//! Parses the AWS `config` and `credentials` files.
//!
//! The format is INI with nested settings: indented lines under a key without a value. As in the AWS
//! CLI, a comment takes a whole line, and quotes are part of a value.

use std::collections::BTreeMap;

/// The settings of a section. A nested setting is named `PARENT.NAME`.
pub(super) type Section = BTreeMap<String, String>;

/// The sections of a file by their headers, such as `default` or `profile backup`.
pub(super) type Sections = BTreeMap<String, Section>;

/// Parses a file. An error gives the line number, but not the line, which may contain a secret.
pub(super) fn parse(text: &str) -> Result<Sections, String> {
    let mut sections = Sections::new();
    let mut header = None;
    // The indentation and name of the last setting that is not nested.
    let mut parent: Option<(usize, String)> = None;
    for (index, raw) in rekindle_os::text::without_bom(text).lines().enumerate() {
        let invalid = |expected: &str| format!("line {}: expected {expected}", index + 1);
        let (line, indent) = (raw.trim(), raw.len() - raw.trim_start().len());
        if line.is_empty() || line.starts_with(['#', ';']) {
            continue;
        }
        if let Some(rest) = line.strip_prefix('[') {
            let (name, _) = rest.split_once(']').ok_or_else(|| invalid("[SECTION]"))?;
            let words = shlex::split(name).map_or_else(|| name.to_owned(), |words| words.join(" "));
            sections.entry(words.clone()).or_default();
            (header, parent) = (Some(words), None);
            continue;
        }
        let section = header.as_ref().and_then(|header| sections.get_mut(header));
        let section = section.ok_or_else(|| invalid("[SECTION]"))?;
        let outer = parent.as_ref().filter(|(outer, _)| indent > *outer).map(|(_, name)| name);
        if let Some(value) = outer.and_then(|name| section.get_mut(name))
            && !value.is_empty()
        {
            value.push('\n');
            value.push_str(line);
            continue;
        }
        let (name, value) = line.split_once(['=', ':']).ok_or_else(|| invalid("NAME = VALUE"))?;
        let (name, value) = (name.trim().to_ascii_lowercase(), value.trim().to_owned());
        if let Some(outer) = outer {
            section.insert(format!("{outer}.{name}"), value);
        } else {
            section.insert(name.clone(), value);
            parent = Some((indent, name));
        }
    }
    Ok(sections)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_nested_settings_and_quoted_names() {
        let text = "\u{feff}# note\r\n[ profile  \"a b\" ] ; note\r\n  Region=x\r\n  s3 =\r\n    \
                    addressing_style = path\r\n  key = a#b=c\r\n    more\r\n[empty]";
        let sections = parse(text).unwrap();
        let section = &sections["profile a b"];
        assert_eq!(section["region"], "x");
        assert_eq!(section["s3.addressing_style"], "path");
        assert_eq!(section["key"], "a#b=c\nmore");
        assert!(sections["empty"].is_empty());
    }

    #[test]
    fn errors_do_not_quote_the_line() {
        assert_eq!(parse("a = canary").unwrap_err(), "line 1: expected [SECTION]");
        assert_eq!(parse("[canary").unwrap_err(), "line 1: expected [SECTION]");
        assert_eq!(parse("[a]\n\ncanary").unwrap_err(), "line 3: expected NAME = VALUE");
    }
}
