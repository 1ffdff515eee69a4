//! Formats sizes, numbers and tables for people.

use comfy_table::{CellAlignment, LineStyle, Table, presets};
use rekindle_os::text::escape_controls_in_lines;
pub use rekindle_os::text::{count, format_bytes, group_digits, revision_range};

/// Maximum number of names that [`name_some`] shows.
const NAMES_SHOWN_MAX: usize = 5;

/// Lists the first few names, and counts the others.
pub(crate) fn name_some(names: &[impl AsRef<str>]) -> String {
    let shown: Vec<_> = names.iter().take(NAMES_SHOWN_MAX).map(AsRef::as_ref).collect();
    match names.len() - shown.len() {
        0 => shown.join(", "),
        more => format!("{} and {} more", shown.join(", "), group_digits(more)),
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
}
