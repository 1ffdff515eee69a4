//! Formats sizes, numbers and tables for people.

use comfy_table::{CellAlignment, LineStyle, Table, presets};
use rekindle_k8s::ObjectKey;
pub use rekindle_os::text::{count, format_bytes, group_digits, revision_range};
use rekindle_os::text::{escape_controls, escape_controls_in_lines};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Maximum number of names that [`name_some`] shows.
const NAMES_SHOWN_MAX: usize = 5;
/// Maximum number of resources that [`object_counts`] shows.
const KINDS_SHOWN_MAX: usize = 6;

/// Lists the first few names, and counts the others.
pub(crate) fn name_some(names: &[impl AsRef<str>]) -> String {
    let shown: Vec<_> = names.iter().take(NAMES_SHOWN_MAX).map(AsRef::as_ref).collect();
    match names.len() - shown.len() {
        0 => shown.join(", "),
        more => format!("{} and {} more", shown.join(", "), group_digits(more)),
    }
}

/// Summarises counts of Kubernetes objects in one line, with the names that kubectl uses. `kinds` has
/// the counts by the path of the keys, such as `minions`. The resources in `first` precede the most
/// numerous ones.
pub fn object_counts(kinds: &BTreeMap<String, u64>, first: &[&str]) -> String {
    let named = |(path, objects): (&String, &u64)| {
        let key = ObjectKey::parse(format!("/{path}/name").as_bytes(), "")?;
        let group = key.group.as_ref().filter(|_| key.is_custom());
        let name = group.map_or(key.resource.clone(), |group| format!("{}.{group}", key.resource));
        let rank = first.iter().position(|it| *it == name).unwrap_or(first.len());
        (!name.is_empty()).then_some((rank, Reverse(*objects), name))
    };
    let mut all: Vec<_> = kinds.iter().filter_map(named).collect();
    all.sort();
    let shown = all.iter().take(KINDS_SHOWN_MAX).map(|(_, Reverse(objects), name)| {
        format!("{} {}", group_digits(*objects), escape_controls(name))
    });
    let shown = shown.collect::<Vec<_>>().join(", ");
    match all.len().saturating_sub(KINDS_SHOWN_MAX) {
        0 => shown,
        more => format!("{shown} and {}", count(more, "more kind")),
    }
}

/// A table as etcdutl draws it.
pub fn table(header: &[&str], rows: &[Vec<String>]) -> String {
    let mut table = Table::new();
    let rule = LineStyle::new('+', '-', '+', '+');
    let style = presets::ASCII_FULL_CONDENSED.header_separator(rule);
    table.load_style(style).set_header(header.iter().copied());
    for row in rows {
        table.add_row(row.iter().map(|cell| escape_controls_in_lines(cell).into_owned()));
    }
    for column in table.column_iter_mut().skip(1) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    format!("{table}\n")
}

/// Formats names and values as two aligned columns.
pub fn key_value_lines(rows: &[(&str, String)]) -> String {
    let width = rows.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    let mut text = String::new();
    for (name, value) in rows {
        for (index, line) in value.lines().enumerate() {
            let name = if index == 0 { name } else { "" };
            text += &format!("{name:<width$}  {line}\n");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_grouped() {
        for (number, want) in [(0, "0"), (999, "999"), (1000, "1,000"), (1_234_567, "1,234,567")] {
            assert_eq!(group_digits(number), want);
        }
    }

    #[test]
    fn tables_look_like_etcdutls() {
        let drawn = table(&["HASH", "REVISION"], &[vec!["d1d41bbe".into(), "401".into()]]);
        let want = "+----------+----------+\n\
                    | HASH     | REVISION |\n\
                    +----------+----------+\n\
                    | d1d41bbe |      401 |\n\
                    +----------+----------+\n";
        assert_eq!(drawn, want);
    }

    #[test]
    fn key_value_lines_are_aligned() {
        let text = key_value_lines(&[("a", "1".to_owned()), ("long", "2\n3".to_owned())]);
        assert_eq!(text, "a     1\nlong  2\n      3\n");
    }

    #[test]
    fn object_counts_are_few_and_have_the_names_of_kubectl() {
        let paths = ["minions", "secrets", "pods", "controllers", "ingress", "services/specs"];
        let paths = paths.into_iter().chain(["cert-manager.io/issuers", "masterleases", ""]);
        let kinds = paths.map(str::to_owned).zip(1..).collect();
        let text = object_counts(&kinds, &["nodes"]);
        let shown = "1 nodes, 7 issuers.cert-manager.io, 6 services, 5 ingresses, \
                     4 replicationcontrollers, 3 pods ";
        assert!(text.starts_with(shown) && !text.contains("secrets"), "{text}");
    }
}
