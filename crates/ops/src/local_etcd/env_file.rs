//! Reads environment files, in the syntax of systemd's `EnvironmentFile=`.

use super::config_file;
use super::host::Host;
use super::settings::{HostPath, SettingSource, Settings, Variables};
use crate::runtime::error::Failure;
use rekindle_config::etcd_flags::flags_from_args;
use rekindle_launch::is_name;
use std::iter::Peekable;
use std::path::Path;
use std::str::Chars;

/// The variables that systemd takes from a file. It ignores lines that start with `export`.
pub(super) fn systemd_variables(host: &Host, path: &Path) -> Result<Variables, Failure> {
    let source = SettingSource::File(path.to_owned());
    let assignments = parse(&host.read(path)?).into_iter().filter(|(name, _)| is_name(name));
    Ok(assignments.map(|(name, value)| (name, (value, source.clone()))).collect())
}

/// The variables of a file that a shell may read. A value with a reference is marked as unknown.
pub(super) fn shell_variables(host: &Host, path: &Path) -> Result<Variables, Failure> {
    let variable = |(name, value): (String, String)| {
        let name = name.strip_prefix("export ").unwrap_or(&name).trim().to_owned();
        let value = if value.contains(['$', '`']) { format!("$({name})") } else { value };
        is_name(&name).then(|| (name, (value, SettingSource::File(path.to_owned()))))
    };
    Ok(parse(&host.read(path)?).into_iter().filter_map(variable).collect())
}

/// The settings of an environment file, without the unit or the script that loads it.
pub(super) fn read(host: &Host, path: &Path) -> Result<Settings, Failure> {
    let variables = shell_variables(host, path)?;
    let map = |path: &Path| HostPath::resolve(path, None);
    let mut settings = Settings { files: vec![path.to_owned()], ..Settings::default() };
    settings.add_variables(&variables, &map);
    if let Some((arguments, source)) = variables.get("DAEMON_ARGS") {
        settings.add_flags(&flags_from_args(arguments.split_whitespace()), source, &map);
    }
    if settings.value("name").is_none() || settings.value("data-dir").is_none() {
        settings.incomplete = Some("the command that starts etcd may set this flag".to_owned());
    }
    config_file::follow(host, &mut settings, &map);
    if !settings.values.is_empty() {
        settings.apply_defaults(&map);
    }
    Ok(settings)
}

/// The assignments in the text of an environment file.
pub(crate) fn parse(text: &str) -> Vec<(String, String)> {
    let (mut assignments, mut chars) = (Vec::new(), text.chars().peekable());
    loop {
        while chars.next_if(|c| c.is_whitespace()).is_some() {}
        let Some(&first) = chars.peek() else { return assignments };
        let is_comment = first == '#' || first == ';';
        let in_name = |c: &char| *c != '\n' && (is_comment || *c != '=');
        let name: String = std::iter::from_fn(|| chars.next_if(in_name)).collect();
        if chars.next() == Some('=') {
            assignments.push((name.trim_end().to_owned(), parse_value(&mut chars)));
        }
    }
}

/// Reads to the end of a value. Quotes count only before the first unquoted character.
fn parse_value(chars: &mut Peekable<Chars<'_>>) -> String {
    let (mut value, mut kept_bytes, mut is_bare) = (String::new(), 0, false);
    while let Some(c) = chars.next().filter(|c| *c != '\n') {
        match c {
            '\'' if !is_bare => value.extend(chars.by_ref().take_while(|c| *c != '\'')),
            '"' if !is_bare => {
                while let Some(c) = chars.next().filter(|c| *c != '"') {
                    match chars.next_if(|next| c == '\\' && "\"\\`$\n".contains(*next)) {
                        Some('\n') => {}
                        escaped => value.push(escaped.unwrap_or(c)),
                    }
                }
            }
            _ if c.is_whitespace() => {
                value.extend(is_bare.then_some(c));
                continue;
            }
            _ => {
                is_bare = true;
                value.extend(if c == '\\' { chars.next().filter(|c| *c != '\n') } else { Some(c) });
            }
        }
        kept_bytes = value.len();
    }
    value.truncate(kept_bytes);
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_read_as_systemd_reads_them() {
        for (text, want) in [
            ("A=b", "b"),
            ("# A=x\n; A=y\nnoise\n  A = b c \r\n", "b c"),
            ("A=\"b \\\"c\\\" \\n\"", "b \"c\" \\n"),
            ("A='b\nc $d'", "b\nc $d"),
            ("A=b,\\\nc", "b,c"),
            ("A=b\"c\" # d", "b\"c\" # d"),
            ("A=", ""),
        ] {
            assert_eq!(parse(text), [("A".to_owned(), want.to_owned())], "{text}");
        }
    }
}
